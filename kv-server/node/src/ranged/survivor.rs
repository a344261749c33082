//! The ranges that a member lacks which is to go on alone after a lost majority. Its server is stopped, and its state is left as it is.

use std::io::Cursor;
use std::sync::Arc;

use bytes::Bytes;
use multiraft::ranged::View as _;
use multiraft::{SnapshotState as _, restore};
use raft_log::snapshot::SnapshotStore;
use raft_log::{EntryKind, GroupId, Index, Log, NodeId, SnapshotRef};
use raft_node::core::Membership;
use raft_node::driver::{OpenError, newest_membership};
use raft_node::{ApplyError, StateMachine as _};

use super::map::Map;
use flotilla_engine::Engine;
use flotilla_engine::memory::MemoryEngine;
use flotilla_keyspace::mvcc::range::{MAP_GROUP, RangeMachine};
use flotilla_keyspace::ranged::merge;
use flotilla_local::error::NodeError;

/// Bytes of entries that are read at a time.
const READ_BYTES: usize = 1 << 20;

/// The ranges of which a member has no replica that votes, each with the name of its keyspace.
pub(crate) fn missing_ranges(
    me: NodeId,
    log: &Log,
    engine: Arc<dyn Engine>,
    snapshots: &SnapshotStore,
) -> Result<Vec<(String, GroupId)>, NodeError> {
    let map = newest_map(log, Arc::clone(&engine), snapshots)?;
    missing_of(&map, me, log, &engine)
}

/// Whether the state or the log of a merged range has all of its rows.
fn is_loaded(group: GroupId, log: &Log, engine: &Arc<dyn Engine>) -> Result<bool, NodeError> {
    let view = RangeMachine::open(Arc::clone(engine), group)?.1.view();
    let mut is_loaded = view.is_ok_and(|view| view.standing().has_begun);
    let ends = log
        .group(group)
        .map(|info| (info.base.index, info.last_index));
    let (mut read, last) = ends.unwrap_or_default();
    while !is_loaded && read < last {
        let entries = log.entries(group, read.next()..last.next(), READ_BYTES)?;
        is_loaded = entries.iter().any(merge::completes);
        read = entries.last().map_or(last, |entry| entry.index);
    }
    Ok(is_loaded)
}

fn missing_of(
    map: &Map,
    me: NodeId,
    log: &Log,
    engine: &Arc<dyn Engine>,
) -> Result<Vec<(String, GroupId)>, NodeError> {
    let mut missing = Vec::new();
    for (name, row) in &map.keyspaces {
        for range in row.ranges.values().filter(|one| !one.replicas.is_empty()) {
            let group = GroupId(range.number);
            let is_begun = log.group(group).is_some_and(|info| {
                let has_state = range.parent == 0 || info.last_index > Index::ZERO;
                // Until a target has caught up its log names the first members of the range, which it may have been one of.
                let is_target = range.r#move.is_some_and(|wish| wish.to == me.0);
                let is_filling = is_target && info.incarnation.guarded;
                has_state && !is_filling && row.creation_on(group, me) == Some(info.base.creation)
            });
            let may_be_merged =
                range.parent == range.number || map.is_retired(GroupId(range.parent));
            if !is_begun
                || !newest_membership(log, group)?.is_voter(me)
                || (may_be_merged && !is_loaded(group, log, engine)?)
            {
                missing.push((name.clone(), group));
            }
        }
    }
    Ok(missing)
}

/// The map as of the last entry of its log, made in memory.
fn newest_map(
    log: &Log,
    engine: Arc<dyn Engine>,
    snapshots: &SnapshotStore,
) -> Result<Map, NodeError> {
    let (known, _) = RangeMachine::open(engine, MAP_GROUP)?;
    let (mut copy, store) = RangeMachine::open(Arc::new(MemoryEngine::new()), MAP_GROUP)?;
    let applied = known.applied();
    if applied.index > Index::ZERO {
        let mut content = Vec::new();
        let written = known.cut().write(&mut content);
        written.map_err(|error| ApplyError(Box::new(error)))?;
        let snapshot = SnapshotRef {
            index: applied.index,
            term: applied.term,
            // No file has this one.
            number: u64::from(u32::MAX - 1),
            content_len: content.len() as u64,
            content_crc: 0,
            membership: Bytes::new(),
        };
        copy.begin_install(&snapshot, Box::new(Cursor::new(content)))?;
        while !copy.install_step()? {}
    }
    restore(&mut copy, log, snapshots, MAP_GROUP)?;
    let last = log
        .group(MAP_GROUP)
        .map_or(Index::ZERO, |info| info.last_index);
    while copy.applied().index < last {
        let from = copy.applied().index.next();
        for entry in log.entries(MAP_GROUP, from..last.next(), READ_BYTES)? {
            let members =
                (entry.kind == EntryKind::Config).then(|| Membership::decode(&entry.payload));
            let members = members.transpose();
            let members = members.map_err(|_| OpenError::Membership(MAP_GROUP, entry.index))?;
            copy.apply(&[entry], members.as_ref(), &mut Vec::new())?;
        }
    }
    let map = store.view().and_then(|view| Map::read(&view));
    Ok(map.map_err(|error| ApplyError(Box::new(error)))?)
}

#[cfg(test)]
mod tests {
    use flotilla_proto::range::command::Step;
    use raft_log::vfs::SimFs;
    use raft_log::{Incarnation, IoMode, LogOptions, Record, StoreId, WriteBatch};
    use raft_node::driver::bootstrap;

    use super::*;
    use flotilla_proto::range::{Move, Range, Replica};

    #[test]
    fn merged_range_is_missing_until_its_log_has_all_rows() {
        let (me, group) = (NodeId(1), GroupId(1 << 32));
        let mut options = LogOptions::new("/log", StoreId(5));
        options.io = IoMode::Inline;
        let (log, _) = Log::open(SimFs::new(1).shared(), options).unwrap();
        let range = Range {
            number: group.0,
            parent: group.0,
            replicas: crate::ranged::map::first_replicas(&[me]),
            ..Range::default()
        };
        let map = Map::of_ranges(3, &[range], &[].into());
        let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::new());
        bootstrap(&log, group, group.0, &Membership::of_voters([me])).unwrap();
        let term = raft_log::Term(1);
        for (index, step, missing) in [
            (1, Step::Load(Default::default()), 1),
            (2, Step::Loaded(Default::default()), 0),
        ] {
            let entry = raft_log::Entry {
                index: Index(index),
                term,
                kind: EntryKind::Normal,
                payload: merge::encode(term, step),
            };
            let mut batch = WriteBatch::new();
            batch.push(group, Record::Entries(vec![entry]));
            log.write(batch).unwrap();
            assert_eq!(missing_of(&map, me, &log, &engine).unwrap().len(), missing);
        }
    }

    #[test]
    fn replica_that_came_back_to_a_first_member_is_missing_while_it_is_filled() {
        let (me, group, number) = (NodeId(1), GroupId(1 << 32), 77);
        let mut options = LogOptions::new("/log", StoreId(5));
        options.io = IoMode::Inline;
        let (log, _) = Log::open(SimFs::new(1).shared(), options).unwrap();
        let range = Range {
            number: group.0,
            replicas: vec![Replica {
                member: me.0,
                number,
                ..Replica::default()
            }],
            r#move: Some(Move {
                from: 4,
                to: me.0,
                called_off: false,
            }),
            ..Range::default()
        };
        let map = Map::of_ranges(3, &[range], &[].into());
        let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::new());
        let missing = || missing_of(&map, me, &log, &engine).unwrap().len();
        assert_eq!(missing(), 1);
        bootstrap(
            &log,
            group,
            number,
            &Membership::of_voters([1, 2, 3].map(NodeId)),
        )
        .unwrap();
        for guarded in [true, false] {
            let mut batch = WriteBatch::new();
            batch.push(group, Record::Incarnation(Incarnation { number, guarded }));
            log.write(batch).unwrap();
            assert_eq!(missing(), usize::from(guarded));
        }
    }
}
