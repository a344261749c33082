//! How a directory is opened.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use flotilla_keyspace::mvcc::KEY_BYTES_MAX;

#[cfg(feature = "cluster")]
use crate::cluster::PeerOptions;
use crate::{Db, Error, ErrorKind, Result};

/// Bytes of one write, unless told otherwise.
const BATCH_BYTES: usize = 16 << 20;
/// The longest entry of the log, without the room that the command around a batch takes.
pub(crate) const BATCH_BYTES_MAX: usize = (64 << 20) - 2 * KEY_BYTES_MAX;

/// How much history a database keeps for [`Db::at`], [`Db::history`] and watches that begin in the past.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Keep {
    /// All of it: the directory grows with each write.
    All,
    /// At least so many of the newest revisions. What is older is removed in the background; the newest value of each key stays.
    Revisions(u64),
    /// The newest revisions whose replaced values and changed keys fit into about so many bytes, in each keyspace. Older ones are removed in
    /// the background. While a watch is open the limit is at least 32 MiB, so that the watch may lag by that much.
    Bytes(u64),
    /// No history, which is the default: the same as `Bytes(0)`. Snapshots, transactions and watches still work.
    None,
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
    pub(crate) read_only: bool,
    pub(crate) in_memory: bool,
    pub(crate) wait_for_lock: Duration,
    pub(crate) sync_every: Duration,
    pub(crate) history: Option<Keep>,
    pub(crate) memory: Option<u64>,
    pub(crate) compression: bool,
    pub(crate) quota: u64,
    pub(crate) batch_bytes_max: usize,
    pub(crate) on_failure: Option<OnFailure>,
    #[cfg(feature = "cluster")]
    pub(crate) peers: PeerOptions,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            create: true,
            read_only: false,
            in_memory: false,
            wait_for_lock: Duration::ZERO,
            sync_every: Duration::ZERO,
            history: None,
            memory: None,
            compression: false,
            quota: 0,
            batch_bytes_max: BATCH_BYTES,
            on_failure: None,
            #[cfg(feature = "cluster")]
            peers: PeerOptions::default(),
        }
    }
}

impl std::fmt::Debug for Options {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Options")
            .field("create", &self.create)
            .field("read_only", &self.read_only)
            .field("history", &self.history)
            .field("memory", &self.memory)
            .finish_non_exhaustive()
    }
}

impl Options {
    pub(crate) fn has_peers(&self) -> bool {
        #[cfg(feature = "cluster")]
        return self.peers.has_peers();
        #[cfg(not(feature = "cluster"))]
        false
    }

    /// Whether a database is created where there is none. Default yes.
    pub fn create(mut self, create: bool) -> Self {
        self.create = create;
        self
    }

    /// Opens an existing database without changing any file, so the directory needs no write permission. Default no.
    ///
    /// Reads see every acknowledged write, also after a crash. Writes fail with [`ErrorKind::ReadOnly`], and leases do not expire.
    /// Any number of readers can share a directory, but not with a writer. [`Options::create`], [`Options::history`] and [`Options::quota`]
    /// have no effect. The directory of a member of a multi-node cluster is refused, because it may lack acknowledged writes.
    ///
    /// Crash recovery and the migration of an older format happen in memory and in a temporary file. Without a usable `TMPDIR`, the
    /// open fails if they need more than 256 MiB, or [`Options::memory`] if that is more.
    ///
    /// ```
    /// # let dir = tempfile::tempdir().unwrap();
    /// use flotilla::{Db, ErrorKind};
    /// Db::open(dir.path())?.put("a", "1")?;
    /// let db = Db::options().read_only(true).open(dir.path())?;
    /// assert_eq!(db.get("a")?, Some("1".into()));
    /// assert_eq!(db.put("a", "2").unwrap_err().kind(), ErrorKind::ReadOnly);
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    pub fn read_only(mut self, read_only: bool) -> Self {
        self.read_only = read_only;
        self
    }

    /// Lets writes return before they are on disk. A sync starts at most `interval` after a write, or when you call [`Db::sync`]. By default,
    /// and with zero, each write waits for its sync. The directory does not remember this option.
    ///
    /// A write that has returned survives a crash of the program. **A power loss or a crash of the operating system can take the writes since the
    /// last sync.** It takes a suffix of them, over all keyspaces, and never part of one. The database opens as it was before the first lost write,
    /// and uses the lost revisions again.
    ///
    /// Watches, [`Db::history`] and backups show only synced writes; they start a sync when they need one. While `Db::serve` runs, each write waits
    /// for its sync. A member of a cluster cannot use this option, and `Cluster::listen` ends it.
    ///
    /// ```
    /// # let dir = tempfile::tempdir().unwrap();
    /// let db = flotilla::Db::options().sync_every(std::time::Duration::from_secs(1)).open(dir.path())?;
    /// db.put("a", "1")?; // survives a crash of the program
    /// db.sync()?; // and now a power loss
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    pub fn sync_every(mut self, interval: Duration) -> Self {
        self.sync_every = interval;
        self
    }

    /// How long to wait for another process that has the directory open. Default not at all.
    pub fn wait_for_lock(mut self, at_most: Duration) -> Self {
        self.wait_for_lock = at_most;
        self
    }

    /// How much history to keep, from now on: the directory remembers it. A database that this library creates has
    /// [`Keep::None`] unless this is called, and one that a server made keeps all.
    pub fn history(mut self, keep: Keep) -> Self {
        self.history = Some(keep);
        self
    }

    /// About the bytes of memory that caches and what waits for the disk may take. Default 64 MiB.
    pub fn memory(mut self, bytes: u64) -> Self {
        self.memory = Some(bytes);
        self
    }

    /// Compresses the data files that are written from now on, with LZ4. Default no; history is always compressed.
    ///
    /// Text and JSON shrink to about two fifths, and a read that misses the cache takes longer. Data that does not shrink is stored as it is,
    /// and so is a value of 2 MiB or more. The directory does not remember the option, and opens with either setting.
    pub fn compression(mut self, compression: bool) -> Self {
        self.compression = compression;
        self
    }

    /// Bytes that the data may take on disk; writes that would add more are refused with [`ErrorKind::NoSpace`].
    /// Default 0: no limit but the disk's.
    ///
    /// Before it refuses a write, the database compacts the history that [`Options::history`] does not ask for. [`Db::submit`] does not
    /// wait for that, so retry a write that it refuses.
    pub fn quota(mut self, bytes: u64) -> Self {
        self.quota = bytes;
        self
    }

    /// The most bytes of keys and values in one put, batch or [`Db::transact`]. Default 16 MiB; a number above 64 MiB means 64 MiB.
    /// [`Db::update`] has no such limit.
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
        Db::open_with(dir.as_ref(), self, None)
    }

    /// As [`Db::in_memory`], with these options. [`Options::quota`] limits its data.
    ///
    /// ```
    /// let cache = flotilla::Db::options().quota(256 << 20).open_in_memory()?;
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`] together with [`Options::read_only`], `create(false)` or the options of a cluster.
    pub fn open_in_memory(mut self) -> Result<Db> {
        if self.read_only || !self.create || self.has_peers() {
            let text = "a database in memory starts empty and has no peers: remove `Options::read_only`, `create`, `listen` and `join`";
            return Err(Error::new(ErrorKind::Invalid, text));
        }
        self.in_memory = true;
        Db::open_with(Path::new("(in memory)"), self, None)
    }

    /// As [`Db::temporary`], with these options.
    ///
    /// # Errors
    /// As for [`Db::temporary`].
    pub fn open_temporary(self) -> Result<Db> {
        let mut builder = tempfile::Builder::new();
        if let Some(private) = raft_log::vfs::os::private_permissions() {
            builder.permissions(private);
        }
        let made = builder.prefix("flotilla-").tempdir();
        let dir = made.map_err(|error| {
            let text = format!("cannot create a temporary directory; check TMPDIR: {error}");
            Error::new(ErrorKind::Failed, text)
        })?;
        let path = dir.path().to_owned();
        Db::open_with(&path, self, Some(dir))
    }
}
