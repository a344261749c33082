//! The log store and the state machine of openraft on Flotilla's maps, for any type config. Copy this file; it needs the crates
//! `flotilla-db` with its feature `postcard`, `futures-util`, `openraft` with its feature `serde`, and `postcard`.
//!
//! Both can share a keyspace.
//!
//! # Limits
//!
//! - Each call reads, writes and syncs on the calling task. `openraft_log.rs` has a log store that does not block, and is faster.
//! - A snapshot is one buffer in memory while it is built, sent or installed.
//! - postcard is not self-describing. For types that need that, such as `serde_json::Value`, replace `Postcard` by `Json`.

use std::fmt::Debug;
use std::io::{self, Read};
use std::marker::PhantomData;
use std::ops::{Bound, RangeBounds};

use flotilla::{BlobMap, Db, Map, Postcard, RowsMut, Txn};
use futures_util::{Stream, TryStreamExt};
use openraft::entry::RaftEntry;
use openraft::storage::{
    EntryResponder, IOFlushed, LogState, RaftLogStorage, RaftStateMachine, Snapshot,
};
use openraft::type_config::alias::{
    LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf, VoteOf,
};
use openraft::{
    OptionalSend, RaftLogReader, RaftSnapshotBuilder, RaftTypeConfig, StoredMembership,
};

/// The application's data. Read it with [`Db::map`].
pub const DATA: Map<Vec<u8>, Vec<u8>> = Map::new("data");
const SNAPSHOT: BlobMap<()> = BlobMap::new("raft snapshot");

/// How many entries one transaction of the state machine applies.
const APPLIED_ENTRIES_MAX: usize = 1_024;

/// A map with one row.
type Cell<T> = Map<'static, (), Postcard<T>>;

/// The maps whose types depend on the type config.
struct Maps<C>(PhantomData<C>);

impl<C: RaftTypeConfig> Maps<C> {
    const ENTRIES: Map<'static, u64, Postcard<C::Entry>> = Map::new("raft entries");
    const VOTE: Cell<VoteOf<C>> = Map::new("raft vote");
    const COMMITTED: Cell<Option<LogIdOf<C>>> = Map::new("raft committed");
    const PURGED: Cell<LogIdOf<C>> = Map::new("raft purged");
    const APPLIED: Cell<SnapshotMetaOf<C>> = Map::new("raft applied");
    const SNAPSHOT_META: Cell<SnapshotMetaOf<C>> = Map::new("raft snapshot meta");
}

fn read<T>(db: &Db, run: impl FnOnce(flotilla::Snapshot) -> flotilla::Result<T>) -> io::Result<T> {
    db.snapshot().and_then(run).map_err(io::Error::other)
}

fn write<T>(db: &Db, run: impl FnOnce(&mut Txn) -> flotilla::Result<T>) -> io::Result<T> {
    db.update(run).map_err(io::Error::other)
}

/// The log store of one Raft node. A clone is its reader.
#[derive(Clone)]
pub struct LogStore<C> {
    db: Db,
    config: PhantomData<C>,
}

impl<C> LogStore<C> {
    /// Uses the keyspace of `db`, which no other node may use.
    pub fn new(db: Db) -> Self {
        let config = PhantomData;
        Self { db, config }
    }
}

impl<C: RaftTypeConfig> RaftLogReader<C> for LogStore<C> {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<C::Entry>>
    where
        R: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        read(&self.db, |now| {
            let entries = now.map(Maps::<C>::ENTRIES)?;
            let rows = entries.range((range.start_bound(), range.end_bound()));
            rows.map(|row| Ok(row?.1)).collect()
        })
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<C>>> {
        read(&self.db, |now| now.map(Maps::<C>::VOTE)?.get(()))
    }
}

impl<C: RaftTypeConfig> RaftLogStorage<C> for LogStore<C> {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<C>> {
        read(&self.db, |now| {
            let purged = now.map(Maps::<C>::PURGED)?.get(())?;
            let last = now.map(Maps::<C>::ENTRIES)?.last()?;
            Ok(LogState {
                last_log_id: last.map(|(_, entry)| entry.log_id()).or(purged.clone()),
                last_purged_log_id: purged,
            })
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<C>) -> io::Result<()> {
        write(&self.db, |txn| txn.map(Maps::<C>::VOTE)?.put((), vote))
    }

    async fn save_committed(&mut self, committed: Option<LogIdOf<C>>) -> io::Result<()> {
        write(&self.db, |txn| {
            txn.map(Maps::<C>::COMMITTED)?.put((), &committed)
        })
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogIdOf<C>>> {
        read(&self.db, |now| now.map(Maps::<C>::COMMITTED)?.get(())).map(Option::flatten)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<C>) -> io::Result<()>
    where
        I: IntoIterator<Item = C::Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        write(&self.db, |txn| {
            let (log, mut entries) = (txn.map(Maps::<C>::ENTRIES)?, entries.into_iter());
            entries.try_for_each(|entry| log.put(entry.index(), &entry))
        })?;
        callback.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogIdOf<C>>) -> io::Result<()> {
        let start = last_log_id.map_or(Bound::Unbounded, |id| Bound::Excluded(id.index()));
        write(&self.db, |txn| {
            let log = txn.map(Maps::<C>::ENTRIES)?;
            log.delete_range((start, Bound::Unbounded))
        })
    }

    async fn purge(&mut self, log_id: LogIdOf<C>) -> io::Result<()> {
        write(&self.db, |txn| {
            let (log, purged) = (txn.map(Maps::<C>::ENTRIES)?, txn.map(Maps::<C>::PURGED)?);
            log.delete_range(..=log_id.index())?;
            match purged.get(())? {
                Some(former) if former > log_id => Ok(()),
                _ => purged.put((), &log_id),
            }
        })
    }
}

/// Applies an entry of any kind to [`DATA`], and returns the client's response. It must be deterministic. An error stops the node.
pub type Apply<C> = fn(
    &RowsMut<'_, Vec<u8>, Vec<u8>>,
    &<C as RaftTypeConfig>::Entry,
) -> flotilla::Result<<C as RaftTypeConfig>::R>;

/// A state machine whose data and last log id change in one transaction, so that a restart repeats no entry. A clone builds its snapshots.
#[derive(Clone)]
pub struct Machine<C: RaftTypeConfig> {
    db: Db,
    apply: Apply<C>,
}

impl<C: RaftTypeConfig> Machine<C> {
    /// Uses the keyspace of `db`, which no other node may use.
    pub fn new(db: Db, apply: Apply<C>) -> Self {
        Self { db, apply }
    }

    fn apply_all(&self, entries: Vec<EntryResponder<C>>) -> io::Result<()> {
        let responses = write(&self.db, |txn| {
            let (data, applied) = (txn.map(DATA)?, txn.map(Maps::<C>::APPLIED)?);
            let (mut state, mut responses) = (applied.get(())?.unwrap_or_default(), Vec::new());
            for (entry, _) in &entries {
                state.last_log_id = Some(entry.log_id());
                if let Some(members) = entry.get_membership() {
                    state.last_membership = StoredMembership::new(Some(entry.log_id()), members);
                }
                responses.push((self.apply)(&data, entry)?);
            }
            applied.put((), &state).map(|()| responses)
        })?;
        for ((_, responder), response) in entries.into_iter().zip(responses) {
            if let Some(responder) = responder {
                responder.send(response);
            }
        }
        Ok(())
    }

    fn save_snapshot(txn: &Txn, meta: &SnapshotMetaOf<C>, data: &[u8]) -> flotilla::Result<()> {
        txn.blobs(SNAPSHOT)?.put_from((), data)?;
        txn.map(Maps::<C>::SNAPSHOT_META)?.put((), meta)
    }
}

impl<C: RaftTypeConfig> RaftStateMachine<C> for Machine<C> {
    type SnapshotData = Vec<u8>;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogIdOf<C>>, StoredMembershipOf<C>)> {
        let state = read(&self.db, |now| now.map(Maps::<C>::APPLIED)?.get(()))?;
        let state = state.unwrap_or_default();
        Ok((state.last_log_id, state.last_membership))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<C>>> + Unpin + OptionalSend,
    {
        let mut batch = Vec::new();
        while let Some(entry) = entries.try_next().await? {
            if batch.len() == APPLIED_ENTRIES_MAX {
                self.apply_all(std::mem::take(&mut batch))?;
            }
            batch.push(entry);
        }
        self.apply_all(batch)
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<C>,
        snapshot: Vec<u8>,
    ) -> io::Result<()> {
        let rows: Vec<(&[u8], &[u8])> =
            postcard::from_bytes(&snapshot).map_err(io::Error::other)?;
        write(&self.db, |txn| {
            let data = txn.map(DATA)?;
            data.clear()?;
            (rows.into_iter()).try_for_each(|(key, value)| data.put(key, value))?;
            txn.map(Maps::<C>::APPLIED)?.put((), meta)?;
            Self::save_snapshot(txn, meta, &snapshot)
        })
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<C, Vec<u8>>>> {
        let stored = read(&self.db, |now| {
            let meta = now.map(Maps::<C>::SNAPSHOT_META)?.get(())?;
            Ok(meta.zip(now.blobs(SNAPSHOT)?.reader(())?))
        })?;
        let Some((meta, mut blob)) = stored else {
            return Ok(None);
        };
        let mut snapshot = Vec::new();
        blob.read_to_end(&mut snapshot)?;
        Ok(Some(Snapshot { meta, snapshot }))
    }
}

impl<C: RaftTypeConfig> RaftSnapshotBuilder<C> for Machine<C> {
    type SnapshotData = Vec<u8>;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<C, Vec<u8>>> {
        let (meta, rows) = read(&self.db, |now| {
            let meta = now.map(Maps::<C>::APPLIED)?.get(())?.unwrap_or_default();
            Ok((meta, now.map(DATA)?.iter().collect::<Result<Vec<_>, _>>()?))
        })?;
        let snapshot = postcard::to_stdvec(&rows).map_err(io::Error::other)?;
        write(&self.db, |txn| {
            match txn.map(Maps::<C>::SNAPSHOT_META)?.get(())? {
                // A newer one was installed meanwhile.
                Some(current) if current.last_log_id > meta.last_log_id => Ok(()),
                _ => Self::save_snapshot(txn, &meta, &snapshot),
            }
        })?;
        Ok(Snapshot { meta, snapshot })
    }
}
