//! Reads of a keyspace that cannot apply its log, because of damage or a full disk.
//!
//! The writes that wait may have been acknowledged, so the read barrier fails. Keys that none of them changes are current all the same.

use std::error::Error as _;
use std::sync::{Mutex, PoisonError};

use flotilla_keyspace::mvcc::Footprint;
use flotilla_machine::HostError;
use raft_log::Index;

use crate::keys::Keys;
use crate::{Db, Error, ErrorKind, Result, Snapshot};

const READ_BYTES: usize = 1 << 20;

/// The keys that the entries after the first index, up to the second, may change.
#[derive(Default)]
pub(crate) struct Waiting(Mutex<(Index, Index, Footprint)>);

impl Db {
    /// As [`Db::fresh`], for a read of one key.
    #[inline]
    pub(crate) fn fresh_key(&self, key: &[u8]) -> Result<()> {
        (self.fresh()).or_else(|error| self.check_unchanged(error, &Keys::one(key)))
    }

    /// A snapshot that is current for these keys.
    pub(crate) fn snapshot_of(&self, keys: &Keys) -> Result<Snapshot> {
        (self.fresh()).or_else(|error| self.check_unchanged(error, keys))?;
        self.local_snapshot()
    }

    /// Returns the barrier's error, unless the keyspace is stuck before writes that change only other keys.
    #[cold]
    fn check_unchanged(&self, error: Error, keys: &Keys) -> Result<()> {
        let cause = error.source().and_then(|cause| cause.downcast_ref());
        let keyspace = self.keyspace_parts();
        if !cause.is_some_and(HostError::is_stuck) {
            return Err(error);
        }
        let (status, log) = (keyspace.replica().status(), &self.shared().log);
        let mut waiting = (keyspace.waiting.0.lock()).unwrap_or_else(PoisonError::into_inner);
        if waiting.0 != status.applied {
            *waiting = (status.applied, status.applied, Footprint::default());
        }
        let (_, last, footprint) = &mut *waiting;
        while *last < status.commit {
            let entries = log.entries(
                keyspace.group,
                last.next()..status.commit.next(),
                READ_BYTES,
            );
            for entry in entries.map_err(|error| Error::caused(ErrorKind::Failed, error))? {
                footprint.add(&entry, &keyspace.store)?;
                *last = entry.index;
            }
        }
        match footprint.overlaps(&keys.from, keys.to.as_deref()) {
            true => Err(error),
            false => keyspace.check_sound(),
        }
    }
}
