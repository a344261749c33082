//! The seam to the storage engine: one ordered key space per store.
//!
//! The log is the truth. An engine keeps batches atomic and in order, and after a crash it is at exactly some earlier
//! batch; the log is replayed from the applied index of that batch. It has no journal of its own.
//!
//! One thread writes; any number of threads read, each on a snapshot that costs next to nothing.
//!
//! This crate is an internal part of Flotilla: its interface may change in any release.

#[cfg(test)]
mod conformance;
mod encoded;
pub mod expiry;
mod legacy;
pub mod lsm;
#[cfg(any(test, feature = "memory"))]
pub mod memory;
mod seeker;
mod staged;
mod trouble;

use std::collections::BTreeMap;
use std::fmt;
use std::ops::{Bound, RangeInclusive};
use std::sync::Arc;

use bytes::Bytes;
use raft_log::{GroupId, Index};

pub use self::encoded::{Encoded, KEY_BYTES_MAX};
pub use self::seeker::Seeker;
pub use self::staged::{Staged, StagedRows};
pub(crate) use self::trouble::Patience;
pub use self::trouble::Trouble;

/// What a batch does to one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Insert or replace.
    Put(Bytes),
    /// Remove; removing a missing key is fine.
    Delete,
}

impl Change {
    fn of(value: Option<&[u8]>) -> Self {
        value.map_or(Self::Delete, |value| {
            Self::Put(Bytes::copy_from_slice(value))
        })
    }

    #[inline]
    fn value(&self) -> Option<&[u8]> {
        match self {
            Self::Put(value) => Some(value),
            Self::Delete => None,
        }
    }
}

/// Where a batch brings a group: in the place of where the batch before brought it, and visible and durable with the batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mark {
    /// The group.
    pub group: GroupId,
    /// Its applied index.
    pub index: Index,
    /// Whatever else whoever writes has to find at that index. It is kept apart from the key space, since it is replaced
    /// by almost every batch.
    pub record: Bytes,
}

/// Changes that become visible, and durable, together. A key occurs at most once.
#[derive(Clone, Debug, Default)]
pub struct EngineBatch {
    /// Sorted by key, because engines like it and tests can compare it.
    pub changes: BTreeMap<Bytes, Change>,
    /// The mark of a group; a batch without one leaves it where it is.
    pub mark: Option<Mark>,
}

/// An error of the engine. The store stops on it: what it holds can be rebuilt from the log.
#[derive(Debug)]
pub struct EngineError {
    /// What was being done, to which file where there is one.
    pub context: String,
    /// Why it failed.
    pub source: Box<dyn std::error::Error + Send + Sync>,
}

impl EngineError {
    fn new(
        context: impl Into<String>,
        source: impl Into<Box<dyn std::error::Error + Send + Sync>>,
    ) -> Self {
        Self {
            context: context.into(),
            source: source.into(),
        }
    }

    /// An error that says nothing about the files. With a plain text as its source, it would count as damage.
    fn other(context: &str, text: impl Into<String>) -> Self {
        Self::new(context, std::io::Error::other(text.into()))
    }

    /// Whether a part of one table is damaged. The engine keeps running, and serves all other rows.
    #[must_use]
    pub fn is_table_damage(&self) -> bool {
        self.source.is::<trouble::TableDamage>()
    }

    /// What to make of it.
    #[must_use]
    pub fn trouble(&self) -> Trouble {
        Trouble::of(self.source.as_ref())
    }
}

impl fmt::Display for EngineError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "storage engine: {}: {}", self.context, self.source)
    }
}

impl std::error::Error for EngineError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(self.source.as_ref())
    }
}

/// A key with its value.
pub type Pair = (Bytes, Bytes);

/// Pairs in key order, from either end.
pub type PairIter<'a> = Box<dyn DoubleEndedIterator<Item = Result<Pair, EngineError>> + Send + 'a>;

/// Lends the pairs of an interval in one direction, without copying them. It holds what it reads, and outlives its snapshot.
pub trait Cursor: Send {
    /// Shows the following pairs to `see` until it returns false, and returns whether it did. The next call continues after the pair that
    /// was shown last. After an error the cursor must not be used again.
    fn visit(&mut self, see: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<bool, EngineError>;
}

/// A cursor over copies, for engines that cannot lend.
struct PairCursor {
    pairs: PairIter<'static>,
    is_backward: bool,
}

impl Cursor for PairCursor {
    fn visit(&mut self, see: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<bool, EngineError> {
        loop {
            let next = match self.is_backward {
                true => self.pairs.next_back(),
                false => self.pairs.next(),
            };
            let Some((key, value)) = next.transpose()? else {
                return Ok(false);
            };
            if !see(&key, &value) {
                return Ok(true);
            }
        }
    }
}

/// A consistent view. Holding one keeps superseded values from being reclaimed: let it go soon.
pub trait Snapshot: Send + Sync {
    /// The value of a key.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError>;

    /// The pairs between two bounds. The iterator holds what it reads, and outlives the snapshot.
    fn range(&self, from: Bound<&[u8]>, to: Bound<&[u8]>) -> PairIter<'static>;

    /// Shows the value of a key to `see` without copying it; false if there is none.
    fn get_with(&self, key: &[u8], see: &mut dyn FnMut(&[u8])) -> Result<bool, EngineError> {
        Ok(self.get(key)?.map(|value| see(&value)).is_some())
    }

    /// Shows the values of the keys that exist, each with the position of its key, in any order. For keys that are about to change.
    fn get_many(
        &self,
        keys: &[&[u8]],
        see: &mut dyn FnMut(usize, &[u8]),
    ) -> Result<(), EngineError> {
        for (nth, key) in keys.iter().enumerate() {
            self.get_with(key, &mut |value| see(nth, value))?;
        }
        Ok(())
    }

    /// A cursor over the keys from `from` up to, but not including, `to`.
    fn cursor(&self, from: &[u8], to: &[u8], is_backward: bool) -> Box<dyn Cursor> {
        let pairs = self.range(Bound::Included(from), Bound::Excluded(to));
        Box::new(PairCursor { pairs, is_backward })
    }

    /// A view of the same batch that may lack expiring rows with numbers up to `until`, and is faster for it. None if it would be no faster
    /// between the two keys. It must be read only there.
    fn without_history(&self, from: &[u8], to: &[u8], until: u64) -> Option<Arc<dyn Snapshot>> {
        let _ = (from, to, until);
        None
    }

    /// A reader of ascending keys from `from` up to, but not including, `to`.
    fn seeker(&self, from: &[u8], to: &[u8]) -> Box<dyn Seeker + '_> {
        let _ = (from, to);
        Box::new(seeker::Restarting(self))
    }
}

/// An ordered key space with atomic batches.
///
/// A method has a default only where that differs in speed alone, so a wrapper cannot forget one that matters.
pub trait Engine: Send + Sync + 'static {
    /// Makes all changes of a batch visible at once. Called by one thread at a time, never concurrently.
    fn write(&self, batch: EngineBatch) -> Result<(), EngineError>;

    /// As [`Engine::write`], for changes that the caller has encoded while it had time.
    fn write_encoded(&self, changes: Encoded, mark: Option<Mark>) -> Result<(), EngineError> {
        let changes = changes.decode();
        self.write(EngineBatch { changes, mark })
    }

    /// Starts a batch that does not fit into memory. None if the engine keeps all its data there.
    fn stage(&self) -> Option<Box<dyn Staged>>;

    /// As [`Engine::persist`], but it fails instead of waiting for disk space.
    fn try_persist(&self) -> Result<(), EngineError>;

    /// True while the disk is full and the memtables are near their limit, beyond which a write fails.
    fn is_saturated(&self) -> bool;

    /// True while flushes lag so far that writes will soon have to wait. Bulk work should pause.
    fn is_behind(&self) -> bool;

    /// A lower estimate of the tombstones that a scan of an interval has to pass. It reads no file.
    fn tombstones(&self, from: &[u8], to: &[u8]) -> u64;

    /// Tells the engine where marks have their floors; see [`expiry`]. Only the first call counts. False if rows never expire here.
    fn expire_intervals_by(&self, floor_of: expiry::IntervalsOf) -> bool;

    /// The value of a key in the newest batch; the same as `snapshot().get(key)`, without its cost.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError>;

    /// As [`Snapshot::get_with`], in the newest batch.
    fn get_with(&self, key: &[u8], see: &mut dyn FnMut(&[u8])) -> Result<bool, EngineError> {
        Ok(self.get(key)?.map(|value| see(&value)).is_some())
    }

    /// As [`Engine::get`], for a value that is likely to fill a page. It may share its memory with the cache.
    fn get_long(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.get(key)
    }

    /// A view of the newest batch.
    fn snapshot(&self) -> Arc<dyn Snapshot>;

    /// The same, and the record of a group's mark as of that batch; none before its first.
    fn snapshot_of(&self, group: GroupId) -> (Arc<dyn Snapshot>, Option<Bytes>);

    /// The newest mark of each group, durable or not.
    fn marks(&self) -> Vec<Mark>;

    /// Asks that everything written so far becomes durable, in the background. Cheap when nothing changed.
    fn request_persist(&self) -> Result<(), EngineError>;

    /// Waits until everything written so far is durable.
    fn persist(&self) -> Result<(), EngineError>;

    /// The newest applied index of a group whose batch would survive a crash now; zero when none would. An index found
    /// at open counts only after the files that hold it were synced in this run.
    fn durable_index(&self, group: GroupId) -> Index;

    /// Removes keys from `from` up to, but not including, `to`, and frees their space. The engine on disk first makes all earlier batches
    /// durable, and then removes every key that they wrote in the range; later batches and open snapshots are not affected. Another engine may
    /// remove fewer keys, so the caller deletes what is left. Not part of any batch.
    fn drop_range(&self, from: &[u8], to: &[u8]) -> Result<(), EngineError>;

    /// Bytes on disk.
    fn disk_bytes(&self) -> u64;

    /// Bytes on disk, and in memory on their way there.
    fn data_bytes(&self) -> u64;

    /// The part of [`Engine::data_bytes`] that is known to hold no key whose first byte is in `excluded`. An engine that cannot tell
    /// returns all of it.
    fn data_bytes_without(&self, excluded: RangeInclusive<u8>) -> u64;

    /// Bytes in its cache, in memory on their way to the disk, and in memory for old snapshots.
    fn memory_bytes(&self) -> u64;

    /// The part of those bytes that waits for a flush, or an upper bound.
    fn unflushed_bytes(&self) -> u64 {
        self.memory_bytes()
    }

    /// Asks that the space of what was removed is given back, in the background: tables with garbage are rewritten. An
    /// engine that gives space back at once has nothing to do.
    fn request_reclaim(&self) -> Result<(), EngineError>;

    /// True until what was asked of [`Engine::request_reclaim`] last is done.
    ///
    /// # Errors
    /// The disk had no room for it; a later request tries again.
    fn is_reclaiming(&self) -> Result<bool, EngineError>;

    /// True while the disk is full, apart from the space that the engine needs for deletions.
    fn out_of_space(&self) -> bool;

    /// The bytes that one write may still add to the disk; none if that is unknown. It makes a system call.
    fn room_for_writes(&self) -> Option<u64>;

    /// The same for a deletion, which may use more of the disk. On a full disk the engine releases its reserve for it.
    fn room_for_deletes(&self) -> Option<u64>;

    /// Reacts to other programs that fill the disk; to be called now and then. The engine releases its reserve for a log that cannot write.
    fn watch_space(&self, is_log_blocked: bool);

    /// From now on, a read that meets a damaged page tries to correct it, which may take a second for each page. For a caller that
    /// cannot do without the page.
    fn correct_pages(&self);

    /// From now on the engine compresses all tables that it writes, and not only those with history.
    fn compress_tables(&self);

    /// Says that the owner refuses writes when [`Engine::data_bytes`] reaches this size. Near it, the engine does not trade space for speed.
    fn set_quota(&self, bytes: u64);

    /// Describes the damage that this run has found in a table that is still in use.
    fn damage(&self) -> Option<String>;

    /// Says that [`Engine::close`] comes soon: from now on a call that would wait for a full disk ends with an error, and so does
    /// [`Engine::is_reclaiming`].
    fn begin_close(&self);

    /// Persists, and stops the background work. What a full disk has no room for is left to the log. Idempotent.
    fn close(&self) -> Result<(), EngineError>;

    /// Stops the background work, and leaves all that is not durable yet to the replay of the log. Idempotent.
    ///
    /// # Errors
    /// The engine has failed earlier.
    fn close_without_flush(&self) -> Result<(), EngineError>;
}
