//! Numbers about an open database.

use std::time::Duration;

use crate::{Db, Result};

/// Numbers about a database at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stats {
    /// The newest revision.
    pub revision: i64,
    /// Revisions before this one cannot be read any more.
    pub compacted: i64,
    /// How many keys there are, including those of maps.
    pub keys: u64,
    /// Bytes of keys and values with their history.
    pub bytes: u64,
    /// The part of `bytes` that is history, to within 256 KiB. If it is the larger part, pass [`Keep::Bytes`](crate::Keep::Bytes) or
    /// [`Keep::None`](crate::Keep::None) to [`Options::history`](crate::Options::history).
    pub history_bytes: u64,
    /// Bytes that the tables of all databases of the directory take on disk, without the log.
    pub disk_bytes: u64,
    /// Bytes in the caches of the directory, and in memory on their way to its tables: see [`Options::memory`](crate::Options::memory).
    pub memory_bytes: u64,
    /// The age of the oldest [`Snapshot`](crate::Snapshot) of the directory that is still held, also by a range or a transaction. The
    /// tables that it reads stay on disk, beside `disk_bytes`.
    pub oldest_snapshot: Option<Duration>,
    /// How often the disk was waited for since the directory was opened.
    pub syncs: u64,
    /// The longest of these waits.
    pub longest_sync: Duration,
}

impl Db {
    /// Numbers about this database. It reads all keys, and may read their values.
    ///
    /// ```
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let db = flotilla::Db::open(dir.path())?;
    /// let revision = db.put("a", "1")?;
    /// let stats = db.stats()?;
    /// assert_eq!((stats.revision, stats.keys), (revision, 1));
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// As for [`Db::get`].
    pub fn stats(&self) -> Result<Stats> {
        let (syncs, longest_sync) = self.syncs();
        let shared = self.shared();
        shared.check()?;
        let (disk_bytes, memory_bytes) =
            (shared.data.engine.disk_bytes(), shared.data.memory_bytes());
        let oldest_snapshot = shared.snapshots.longest();
        let bytes = match self.store().counted_bytes() {
            Some(bytes) => bytes,
            None => self.store().count_bytes()?.1,
        };
        Ok(Stats {
            revision: self.store().revision(),
            compacted: self.store().compact_revision().max(0),
            keys: self.raw().count(..)?,
            bytes,
            history_bytes: self.store().history_size(u64::MAX),
            disk_bytes,
            memory_bytes,
            oldest_snapshot,
            syncs,
            longest_sync,
        })
    }
}
