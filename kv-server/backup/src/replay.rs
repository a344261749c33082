//! Turns the base and the tail of one keyspace into its state.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;
use std::sync::Arc;

use flotilla_engine::Engine;
use flotilla_engine::lsm::{LsmEngine, LsmOptions};
use flotilla_keyspace::mvcc::NewCluster;
use flotilla_keyspace::mvcc::RestoreChange;
use flotilla_keyspace::replay::Replay;
use flotilla_proto::command::KeyspaceKind;
use flotilla_proto::v1::{CreateRequest, KeyChange};
use flotilla_sql_store::GARBAGE_STORAGE;
use raft_log::{Entry, EntryKind, Index, Term};

use crate::archive::moment_name;
use crate::objects::Records;
use crate::pb::record::Is;
use crate::pb::{Entries, Keyspace, Kind};
use crate::plan::{Part, Plan, label};
use crate::{Error, News, Observer, Result};

/// The start of the name of a temporary engine's directory.
pub(crate) const SCRATCH_PREFIX: &str = "flotilla-replay-";

fn scratch_engine() -> LsmOptions {
    let usual = LsmOptions::default();
    let memtable_bytes = crate::share_of_memory(64, usual.memtable_bytes);
    LsmOptions {
        memtable_bytes,
        unpersisted_bytes_max: 4 * memtable_bytes,
        cache_bytes: 2 * memtable_bytes,
        ..usual
    }
}

pub(crate) fn kind_of(keyspace: &Keyspace) -> KeyspaceKind {
    match keyspace.kind() {
        Kind::Consul => KeyspaceKind::Consul,
        _ => KeyspaceKind::Etcd,
    }
}

/// Writes a replayed state with its revisions, and without members.
pub(crate) fn write_unchanged(replay: &Replay, out: &mut dyn Write) -> Result<()> {
    let unchanged = NewCluster {
        change: RestoreChange {
            membership: Default::default(),
            bump_revision: 0,
            mark_compacted: false,
        },
        keyspaces: Vec::new(),
        successors: BTreeMap::new(),
    };
    let written = replay
        .write_restored(&unchanged, out)
        .and_then(|()| out.flush());
    written.map_err(Error::io("read the replayed state"))
}

/// Receives a ranged keyspace.
pub(crate) trait RangedTarget {
    fn begin(&mut self, settings: CreateRequest) -> Result<()>;

    /// Later changes override earlier ones.
    fn change(&mut self, change: KeyChange) -> Result<()>;
}

impl Plan {
    /// Replays an etcd or Consul keyspace in a temporary engine below `scratch`, and passes it to `consume`.
    pub(crate) fn replay_log<T>(
        &self,
        part: &Part,
        scratch: &Path,
        observer: Observer<'_>,
        consume: impl FnOnce(&Replay) -> Result<T>,
    ) -> Result<T> {
        let doing = format!("replay {} in {}", label(&part.keyspace), scratch.display());
        let dir = tempfile::Builder::new()
            .prefix(SCRATCH_PREFIX)
            .tempdir_in(scratch);
        let dir = dir.map_err(Error::io(&doing))?;
        let engine = LsmEngine::open(dir.path(), scratch_engine());
        let engine: Arc<dyn Engine> = Arc::new(
            engine.map_err(|error| Error::Io(doing.clone(), std::io::Error::other(error)))?,
        );
        let replay = || {
            let (base, at) = (
                self.records(part.base.stream),
                part.base.at.unwrap_or_default(),
            );
            let task = format!("loading {}", label(&part.keyspace));
            observer(News::Progress(&task, 0, Some(base.progress.1)));
            let (kind, applied) = (kind_of(&part.keyspace), (Index(at.index), Term(at.term)));
            let replay = Replay::open(Arc::clone(&engine), kind, applied, Box::new(base));
            let mut replay = replay.map_err(Error::io(&doing))?;
            self.apply_tail(part, &mut replay, &doing, observer)?;
            consume(&replay)
        };
        let result = replay();
        // Its content is of no use any more.
        drop(engine.close());
        result
    }

    fn apply_tail(
        &self,
        part: &Part,
        replay: &mut Replay,
        doing: &str,
        observer: Observer<'_>,
    ) -> Result<()> {
        let (mut tail, at, name) = (self.records(part.tail), part.at(), label(&part.keyspace));
        let is_there = |replay: &Replay| match part.revision {
            Some(revision) => replay.revision() >= revision,
            None => replay.applied().0.0 >= at.index,
        };
        while !is_there(replay) {
            let entries = match tail.next()? {
                Some(Is::Entries(entries)) => entries,
                Some(_) => return Err(tail.unexpected()),
                None => break,
            };
            let end = entries.end.unwrap_or_default();
            let entries = numbered(entries, replay.applied().0, &tail)?;
            let wanted = &entries[..entries.partition_point(|entry| entry.index.0 <= at.index)];
            for entries in wanted.chunks(if part.revision.is_some() { 1 } else { 1_024 }) {
                if !is_there(replay) {
                    replay.apply(entries).map_err(Error::io(doing))?;
                }
            }
            let revision = replay.revision();
            if replay.applied().0.0 == end.index && ![0, revision].contains(&end.revision) {
                return Err(tail.damaged(&format!(
                    "takes {name} to the revision {revision}, but the cluster had {}; use the version of flotilla that the cluster ran",
                    end.revision
                )));
            }
            observer(News::Progress(
                &format!("replaying {name}"),
                tail.progress.0,
                Some(tail.progress.1),
            ));
        }
        let is_exact =
            part.revision.is_some() || replay.applied() == (Index(at.index), Term(at.term));
        match is_there(replay) && is_exact {
            true => Ok(()),
            false => Err(self.archive.damaged(
                &moment_name(self.moment.number),
                &format!("needs entries of {name} that the archive lacks"),
            )),
        }
    }

    /// Passes the keys of a ranged keyspace's base to the target, and then the changes of its tail.
    pub(crate) fn replay_ranged(
        &self,
        part: &Part,
        target: &mut dyn RangedTarget,
        observer: Observer<'_>,
    ) -> Result<()> {
        let (mut base, mut tail) = (self.records(part.base.stream), self.records(part.tail));
        let (task, all) = (
            format!("filling {}", label(&part.keyspace)),
            Some(base.progress.1 + tail.progress.1),
        );
        let Some(Is::Settings(at_base)) = base.next()? else {
            return Err(base.unexpected());
        };
        target.begin(CreateRequest {
            ranges: at_base.ranges,
            split_keys: at_base.split_keys,
            ..part.keyspace.settings.clone().unwrap_or_default()
        })?;
        loop {
            match base.next()? {
                Some(Is::Pairs(page)) => {
                    for pair in page.pairs {
                        let (key, value, deleted) = (pair.key, pair.value, false);
                        target.change(KeyChange {
                            key,
                            value,
                            deleted,
                        })?;
                    }
                }
                Some(Is::Done(_)) => break,
                _ => return Err(base.unexpected()),
            }
            observer(News::Progress(&task, base.progress.0, all));
        }
        let wanted = part.base.at.unwrap_or_default().index..part.at().index;
        let mut fragmented = None;
        while let Some(record) = tail.next()? {
            let Is::Changes(changes) = record else {
                return Err(tail.unexpected());
            };
            for transaction in changes.transactions {
                if changes.fragment {
                    fragmented = Some(transaction.timestamp);
                }
                let is_part = fragmented == Some(transaction.timestamp);
                if wanted.contains(&transaction.timestamp)
                    && (is_part || !ends_erasing(&part.keyspace, &transaction.changes))
                {
                    transaction
                        .changes
                        .into_iter()
                        .try_for_each(|change| target.change(change))?;
                }
            }
            observer(News::Progress(
                &task,
                base.progress.0 + tail.progress.0,
                all,
            ));
        }
        Ok(())
    }
}

/// The entries of a record that follow `applied`.
fn numbered(record: Entries, applied: Index, tail: &Records) -> Result<Vec<Entry>> {
    let before = record
        .end
        .unwrap_or_default()
        .index
        .checked_sub(record.entries.len() as u64);
    let before = before.filter(|before| *before <= applied.0);
    let before = before
        .ok_or_else(|| tail.damaged(&format!("does not continue the log after entry {applied}")))?;
    let entries = record
        .entries
        .into_iter()
        .zip(before + 1..)
        .map(|(entry, index)| Entry {
            index: Index(index),
            term: Term(entry.term),
            kind: if entry.is_config {
                EntryKind::Config
            } else {
                EntryKind::Normal
            },
            payload: entry.payload,
        });
    Ok(entries.filter(|entry| entry.index > applied).collect())
}

/// Whether a transaction only says that the rows of a dropped table were erased. The base may still have them, so the restored database
/// has to erase them again.
fn ends_erasing(keyspace: &Keyspace, changes: &[KeyChange]) -> bool {
    let is_entry = |change: &KeyChange| {
        change.deleted && change.key.starts_with(&GARBAGE_STORAGE.to_be_bytes())
    };
    !keyspace.database.is_empty() && matches!(changes, [only] if is_entry(only))
}
