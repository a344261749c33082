//! Hashes by which members compare their data: of all applied state, of which every member takes a view at the same entry, and
//! of the keys at a revision.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use raft_log::Index;

use super::canonical;
use super::codec::{self, Meta, PREFIX, TABLES, TableKind, VERSION};
use super::opened::Opened;
use super::store::Store;
use crate::Error;
use crate::mvcc::read::{Fail, check_revision, header};
use flotilla_engine::EngineError;
use flotilla_proto::etcdserverpb::HashKvResponse;

/// Takes the cuts. Called by the applying thread: it must not block, and may let one go.
pub trait CheckSink: Send + Sync {
    /// The state as of an entry that asked for it.
    fn cut(&self, cut: StateCut);
}

/// All applied state as of one index. Holding it keeps superseded values from being reclaimed.
pub struct StateCut(Opened);

impl fmt::Debug for StateCut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("StateCut").field(&self.index()).finish()
    }
}

impl StateCut {
    /// All that is applied now.
    pub(crate) fn open(store: &Store) -> Result<Self, EngineError> {
        store.open().map(Self)
    }

    /// The applied index.
    #[must_use]
    pub fn index(&self) -> Index {
        self.0.meta.index
    }

    /// A hash over the logical state: live keys, history above the compaction floor, leases, membership, alarms, users
    /// and roles, which forwarded commands were applied, revision. Replicas at the same applied index have the same one, however far
    /// compaction has come. None when it was stopped before it was done.
    ///
    /// # Errors
    /// An internal error when the engine fails.
    pub fn hash(&self, stop: &AtomicBool) -> Result<Option<u64>, Error> {
        Ok(self.hash_all(stop).map_err(Fail::Engine)?)
    }

    fn hash_all(&self, stop: &AtomicBool) -> Result<Option<u64>, EngineError> {
        let Opened {
            meta,
            snapshot,
            keys,
            ..
        } = &self.0;
        let mut hash = Fnv::default();
        let logical = Meta {
            compact_finished: 0,
            ..meta.shared()
        };
        hash.add(&logical.encode());
        for_each_version(&self.0, meta.revision, meta.compact, |key, record| {
            hash.add(key);
            hash.add(record);
            !stop.load(Ordering::Relaxed)
        })?;
        let compared = TABLES
            .iter()
            .filter(|(_, kind)| *kind != TableKind::History);
        for (table, _) in compared {
            for pair in canonical::rows(snapshot, *keys, meta.expired(), *table) {
                let (key, record) = pair?;
                hash.add(&[*table]);
                hash.add(&key[PREFIX..]);
                hash.add(&record);
                if stop.load(Ordering::Relaxed) {
                    return Ok(None);
                }
            }
        }
        Ok((!stop.load(Ordering::Relaxed)).then_some(hash.0))
    }
}

impl Store {
    /// A hash of what is there at `revision` (0: the newest). For comparing members of one cluster with each other, whatever
    /// history each of them still has; [`Store::state_hash`] counts that as well.
    ///
    /// # Errors
    /// A compacted or future revision; an internal error when the engine fails.
    pub fn hash_kv(&self, revision: i64) -> Result<HashKvResponse, Error> {
        let answer = || -> Result<HashKvResponse, Fail> {
            let opened = self.open()?;
            let meta = &opened.meta;
            check_revision(revision, meta.revision, meta.compact)?;
            let at = if revision > 0 {
                revision
            } else {
                meta.revision
            };
            let mut hash = crc32fast::Hasher::new();
            for_each_version(&opened, at, at, |key, record| {
                hash.update(key);
                hash.update(record);
                true
            })?;
            Ok(HashKvResponse {
                header: header(meta.revision),
                hash: hash.finalize(),
                compact_revision: meta.compact,
                hash_revision: at,
            })
        };
        Ok(answer()?)
    }

    /// A hash over the logical state: live keys, history above the compaction floor, leases, membership, alarms, users and
    /// roles, which forwarded commands were applied, revision.
    /// Replicas at the same applied index have the same one, however far compaction has come.
    ///
    /// # Errors
    /// An internal error when the engine fails.
    pub fn state_hash(&self) -> Result<u64, Error> {
        let cut = StateCut::open(self).map_err(Fail::Engine)?;
        let hash = cut.hash(&AtomicBool::new(false))?;
        Ok(hash.expect("nobody stops it"))
    }
}

/// Calls `see` with each version up to `revision`, until it says no: its key without group and generation, and its
/// record. Of what lies at or below `floor` only the newest version of a key counts, and only if it is live: that is
/// what compaction leaves.
fn for_each_version(
    opened: &Opened,
    revision: i64,
    floor: i64,
    mut see: impl FnMut(&[u8], &Bytes) -> bool,
) -> Result<(), EngineError> {
    let mut covered = None;
    for pair in canonical::rows(
        &opened.snapshot,
        opened.keys,
        opened.meta.expired(),
        VERSION,
    ) {
        let (at, record) = pair?;
        let (key, modified) = codec::split_version(&at)?;
        if modified > revision {
            continue;
        }
        if modified <= floor {
            if covered.as_ref() == Some(&key) {
                continue;
            }
            covered = Some(key);
            if codec::is_tombstone(&record)? {
                continue;
            }
        }
        if !see(&at[PREFIX..], &record) {
            break;
        }
    }
    Ok(())
}

/// FNV-1a over length-prefixed pieces: stable across runs and machines.
struct Fnv(u64);

impl Default for Fnv {
    fn default() -> Self {
        Self(0xcbf2_9ce4_8422_2325)
    }
}

impl Fnv {
    fn add(&mut self, bytes: &[u8]) {
        for byte in (bytes.len() as u64).to_le_bytes().iter().chain(bytes) {
            self.0 = (self.0 ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }
}
