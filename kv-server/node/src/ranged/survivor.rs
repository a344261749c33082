//! The ranges that a member lacks which is to go on alone after a lost majority. Its server is stopped, and its state is left as it is.

use std::io::Cursor;
use std::sync::Arc;

use bytes::Bytes;
use multiraft::{SnapshotState as _, restore};
use raft_log::snapshot::SnapshotStore;
use raft_log::{EntryKind, GroupId, Index, Log, NodeId, SnapshotRef};
use raft_node::core::Membership;
use raft_node::driver::{OpenError, newest_membership};
use raft_node::{ApplyError, StateMachine as _};

use super::map::Map;
use crate::error::NodeError;
use flotilla_engine::Engine;
use flotilla_engine::memory::MemoryEngine;
use flotilla_keyspace::mvcc::range::{MAP_GROUP, RangeMachine};

/// Bytes of entries that are read at a time.
const READ_BYTES: usize = 1 << 20;

/// The ranges of which a member has no replica that votes, each with the name of its keyspace.
pub(crate) fn missing_ranges(
    me: NodeId,
    log: &Log,
    engine: Arc<dyn Engine>,
    snapshots: &SnapshotStore,
) -> Result<Vec<(String, GroupId)>, NodeError> {
    missing_of(&newest_map(log, engine, snapshots)?, me, log)
}

fn missing_of(map: &Map, me: NodeId, log: &Log) -> Result<Vec<(String, GroupId)>, NodeError> {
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
            if !is_begun || !newest_membership(log, group)?.is_voter(me) {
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
    Ok(Map::read(&store).map_err(|error| ApplyError(Box::new(error)))?)
}

#[cfg(test)]
mod tests {
    use raft_log::vfs::SimFs;
    use raft_log::{Incarnation, IoMode, LogOptions, Record, StoreId, WriteBatch};
    use raft_node::driver::bootstrap;

    use super::*;
    use flotilla_proto::range::{Move, Range, Replica};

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
        let missing = || missing_of(&map, me, &log).unwrap().len();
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
