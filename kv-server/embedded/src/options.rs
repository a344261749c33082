//! How a directory is opened.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use flotilla_keyspace::mvcc::KEY_BYTES_MAX;

use crate::cluster::PeerOptions;
use crate::{Db, Result};

/// Bytes of one write, unless told otherwise.
const BATCH_BYTES: usize = 16 << 20;
/// The longest entry of the log, without the room that the command around a batch takes.
const BATCH_BYTES_MAX: usize = (64 << 20) - 2 * KEY_BYTES_MAX;

/// How much history a database keeps for [`Db::at`], [`Db::history`] and watches that begin in the past.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Keep {
    /// All of it: the directory grows with each write.
    All,
    /// At least so many of the newest revisions. What is older is removed in the background; the newest value of each key stays.
    Revisions(u64),
}

/// Called once, with the first error, when the database cannot go on.
pub(crate) type OnFailure = Arc<dyn Fn(&str) + Send + Sync>;

/// How a directory is opened. Made by [`Db::options`].
///
/// ```
/// # let dir = tempfile::tempdir().unwrap();
/// use flotilla::{Db, Keep};
/// let db = Db::options().history(Keep::Revisions(1_000)).memory(32 << 20).open(dir.path())?;
/// # Ok::<(), flotilla::Error>(())
/// ```
#[derive(Clone)]
#[must_use = "`open` opens the directory"]
pub struct Options {
    pub(crate) create: bool,
    pub(crate) wait_for_lock: Duration,
    pub(crate) history: Option<Keep>,
    pub(crate) memory: Option<u64>,
    pub(crate) quota: u64,
    pub(crate) batch_bytes_max: usize,
    pub(crate) on_failure: Option<OnFailure>,
    pub(crate) peers: PeerOptions,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            create: true,
            wait_for_lock: Duration::ZERO,
            history: None,
            memory: None,
            quota: 0,
            batch_bytes_max: BATCH_BYTES,
            on_failure: None,
            peers: PeerOptions::default(),
        }
    }
}

impl std::fmt::Debug for Options {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Options")
            .field("create", &self.create)
            .field("history", &self.history)
            .field("memory", &self.memory)
            .finish_non_exhaustive()
    }
}

impl Options {
    /// Whether a database is created where there is none. Default yes.
    pub fn create(mut self, create: bool) -> Self {
        self.create = create;
        self
    }

    /// How long to wait for another process that has the directory open. Default not at all.
    pub fn wait_for_lock(mut self, at_most: Duration) -> Self {
        self.wait_for_lock = at_most;
        self
    }

    /// How much history to keep, from now on: the directory remembers it. A database that this library creates keeps 10,000
    /// revisions unless this is called, and one that a server made keeps all.
    pub fn history(mut self, keep: Keep) -> Self {
        self.history = Some(keep);
        self
    }

    /// About the bytes of memory that caches and what waits for the disk may take. Default 64 MiB.
    pub fn memory(mut self, bytes: u64) -> Self {
        self.memory = Some(bytes);
        self
    }

    /// Bytes that the data may take on disk; writes that would add more are refused with [`ErrorKind::NoSpace`](crate::ErrorKind).
    /// Default 0: no limit but the disk's.
    ///
    /// Before it refuses a write, the database compacts the history that [`Options::history`] does not ask for. [`Db::submit`] does not
    /// wait for that, so retry a write that it refuses.
    pub fn quota(mut self, bytes: u64) -> Self {
        self.quota = bytes;
        self
    }

    /// Bytes of one write in the log: keys, values, and the reads of a transaction. Default 16 MiB, at most about 64 MiB.
    pub fn batch_bytes_max(mut self, bytes: usize) -> Self {
        self.batch_bytes_max = bytes.min(BATCH_BYTES_MAX);
        self
    }

    /// Calls this once when the database stops after an error, with the first cause. All calls give it from then on.
    pub fn on_failure(mut self, call: impl Fn(&str) + Send + Sync + 'static) -> Self {
        self.on_failure = Some(Arc::new(call));
        self
    }

    /// Opens the directory.
    ///
    /// # Errors
    /// As for [`Db::open`].
    pub fn open(self, dir: impl AsRef<Path>) -> Result<Db> {
        Db::open_with(dir.as_ref(), self)
    }
}
