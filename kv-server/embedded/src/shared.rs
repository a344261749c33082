//! The driver that all handles of an open directory share, and why it stopped.

use std::path::PathBuf;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use flotilla_keyspace::mvcc::Store;
use flotilla_local::health::Monitor;
use flotilla_local::membership::levels::Level;
use flotilla_local::membership::roster::Roster;
use flotilla_local::{DataDir, Local};
use flotilla_machine::{HostError, Reply};
#[cfg(feature = "sharding")]
use flotilla_node::Node;
use raft_log::{GroupId, Log};
use tempfile::TempDir;

use crate::held::Held;
use crate::keyspaces::{DEFAULT, Keyspace, Keyspaces};
use crate::options::{OnFailure, Options};
use crate::{Error, ErrorKind, Result};

/// The owner of the directory's keyspaces.
pub(crate) enum Backend {
    /// With its health, from the first question on.
    Local(Arc<Local>, Option<Arc<Monitor>>),
    #[cfg(feature = "sharding")]
    Node(Box<Node>),
}

impl Backend {
    pub(crate) fn dir(&self) -> &Arc<DataDir> {
        match self {
            Self::Local(local, _) => local.dir(),
            #[cfg(feature = "sharding")]
            Self::Node(node) => node.dir(),
        }
    }

    pub(crate) fn default_keyspace(&self) -> Keyspace {
        match self {
            Self::Local(local, _) => Keyspace::lone(local, DEFAULT, local.default_keyspace()),
            #[cfg(feature = "sharding")]
            Self::Node(node) => Keyspace::hosted(&node.front(), node.proposer()),
        }
    }

    /// The state of a keyspace beside the default one, if it has been started.
    pub(crate) fn store_of(&self, group: GroupId) -> Option<Arc<Store>> {
        match self {
            Self::Local(local, _) => Some(Arc::clone(&local.replica(group)?.keyspace().store)),
            #[cfg(feature = "sharding")]
            Self::Node(node) => node.store_of(group),
        }
    }

    /// Calls `done` when the state of a keyspace has all acknowledged writes.
    pub(crate) fn read_barrier(&self, group: GroupId, done: Reply<()>) {
        match self {
            Self::Local(local, _) => {
                done(local.replica(group).map_or(Ok(()), |it| it.check_current()))
            }
            #[cfg(feature = "sharding")]
            Self::Node(node) => node.handle.read_barrier(group, done),
        }
    }

    pub(crate) fn monitor(&mut self) -> Arc<Monitor> {
        match self {
            Self::Local(local, monitor) => {
                Arc::clone(monitor.get_or_insert_with(|| Arc::new(local.monitor())))
            }
            #[cfg(feature = "sharding")]
            Self::Node(node) => Arc::clone(node.monitor()),
        }
    }

    /// Makes all members record a protocol level.
    pub(crate) fn require_level(&self, level: Level) -> Pin<Box<dyn Future<Output = bool>>> {
        match self {
            Self::Local(local, _) => {
                let DataDir { peers, member, .. } = &**local.dir();
                let roster = Roster::of(&local.default_keyspace().keyspace().store, peers);
                Box::pin(std::future::ready(
                    peers.settle_level(level, &roster, *member).is_ok(),
                ))
            }
            #[cfg(feature = "sharding")]
            Self::Node(node) => {
                let settled = node.require_level(level);
                Box::pin(async { settled.await.is_ok() })
            }
        }
    }

    fn close(self) -> Result<()> {
        match self {
            Self::Local(local, _) => Ok(local.close()?),
            #[cfg(feature = "sharding")]
            Self::Node(node) => {
                node.hand_over();
                node.close_watches();
                Ok(node.stop()?)
            }
        }
    }
}

/// The directory is closed with the last handle.
pub(crate) struct Shared {
    backend: Mutex<Option<Backend>>,
    /// Set once there is a node.
    #[cfg(feature = "sharding")]
    pub(crate) host: OnceLock<multiraft::HostHandle<flotilla_keyspace::mvcc::KvStateMachine>>,
    pub(crate) data: Arc<DataDir>,
    pub(crate) dir: PathBuf,
    pub(crate) log: Log,
    /// Removes the directory of a temporary database, after it is closed.
    temporary: Mutex<Option<TempDir>>,
    pub(crate) is_read_only: bool,
    #[cfg(any(feature = "cluster", feature = "sql"))]
    pub(crate) is_in_memory: bool,
    /// All members have the protocol level `SAFE_DEFAULTS`.
    pub(crate) knows_layouts: AtomicBool,
    /// When this member last failed to settle that level with the others.
    pub(crate) level_refused: Mutex<Option<Instant>>,
    pub(crate) batch_bytes_max: usize,
    pub(crate) failing: Failing,
    pub(crate) syncs: Arc<Syncs>,
    /// Of ranged keyspaces.
    #[cfg(feature = "sharding")]
    pub(crate) turns: crate::turns::Turns,
    pub(crate) snapshots: Held,
    /// The caches of the SQL sessions, for as long as one is open.
    #[cfg(feature = "sql")]
    pub(crate) sql: Mutex<std::sync::Weak<flotilla_sql::Engine>>,
    #[cfg(feature = "sql")]
    pub(crate) memory: Option<u64>,
    is_closed: AtomicBool,
}

/// Takes the failures of the parts of a node: the first one is what the program hears of.
#[derive(Clone)]
pub(crate) struct Failing {
    first: Arc<OnceLock<String>>,
    keyspaces: Keyspaces,
    told: Option<OnFailure>,
}

impl Failing {
    pub(crate) fn new(keyspaces: Keyspaces, told: Option<OnFailure>) -> Self {
        Self {
            first: Arc::default(),
            keyspaces,
            told,
        }
    }

    pub(crate) fn report(&self, cause: &str) {
        if self.first.set(cause.to_owned()).is_err() {
            return;
        }
        self.keyspaces.close_watches();
        if let Some(told) = &self.told {
            tell(Arc::clone(told), cause.to_owned());
        }
    }
}

/// Calls the program on a thread of its own: it may close the database, which waits for the thread that failed.
fn tell(told: OnFailure, cause: String) {
    let builder = thread::Builder::new().name("on-failure".to_owned());
    if let Err(error) = builder.spawn(move || told(&cause)) {
        tracing::error!(%error, "the database failed, but no thread could be started to run the failure callback");
    }
}

/// How often the disk was waited for, and for how long.
#[derive(Debug, Default)]
pub(crate) struct Syncs {
    pub(crate) count: AtomicU64,
    pub(crate) longest_us: AtomicU64,
}

impl Syncs {
    pub(crate) fn observe(&self, took: Duration) {
        let took = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        self.count.fetch_add(1, Ordering::Relaxed);
        self.longest_us.fetch_max(took, Ordering::Relaxed);
    }
}

impl Shared {
    pub(crate) fn new(
        backend: Backend,
        temporary: Option<TempDir>,
        options: &Options,
        failing: Failing,
        syncs: Arc<Syncs>,
    ) -> Self {
        let data = Arc::clone(backend.dir());
        Self {
            #[cfg(feature = "sharding")]
            host: match &backend {
                Backend::Local(..) => OnceLock::new(),
                Backend::Node(node) => node.handle.clone().into(),
            },
            backend: Mutex::new(Some(backend)),
            log: data.log.clone(),
            dir: data.config.data_dir.clone(),
            data,
            temporary: Mutex::new(temporary),
            is_read_only: options.read_only,
            #[cfg(any(feature = "cluster", feature = "sql"))]
            is_in_memory: options.in_memory,
            knows_layouts: AtomicBool::new(false),
            level_refused: Mutex::default(),
            batch_bytes_max: options.batch_bytes_max,
            failing,
            syncs,
            #[cfg(feature = "sharding")]
            turns: Default::default(),
            snapshots: Held::default(),
            #[cfg(feature = "sql")]
            sql: Mutex::default(),
            #[cfg(feature = "sql")]
            memory: options.memory,
            is_closed: AtomicBool::new(false),
        }
    }

    /// Those that are open.
    pub(crate) fn keyspaces(&self) -> &Keyspaces {
        &self.failing.keyspaces
    }

    fn lock(&self) -> MutexGuard<'_, Option<Backend>> {
        self.backend.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs `work` with the backend, unless the database has ended.
    pub(crate) fn with_backend<T>(
        &self,
        work: impl FnOnce(&mut Backend) -> Result<T>,
    ) -> Result<T> {
        self.check()?;
        match &mut *self.lock() {
            Some(backend) => work(backend),
            None => Err(self.ended()),
        }
    }

    /// Refuses everything once the database is closed, or has failed.
    pub(crate) fn check(&self) -> Result<()> {
        match self.is_open() {
            true => Ok(()),
            false => Err(self.ended()),
        }
    }

    #[inline]
    pub(crate) fn is_open(&self) -> bool {
        !self.is_closed.load(Ordering::Acquire) && self.failing.first.get().is_none()
    }

    /// Refuses a change to a database that is open read-only.
    pub(crate) fn check_writable(&self) -> Result<()> {
        if !self.is_read_only {
            return Ok(());
        }
        let dir = self.dir.display();
        let text = format!(
            "{dir} is open read-only; open it without `Options::read_only` to change or serve it"
        );
        Err(Error::new(ErrorKind::ReadOnly, text))
    }

    fn take_temporary(&self) -> Option<TempDir> {
        let temporary = self.temporary.lock();
        temporary.unwrap_or_else(PoisonError::into_inner).take()
    }

    /// The first failure. Callers that were waiting for the host get here before the host reports its own.
    fn failure(&self) -> Option<&str> {
        let reported = self.failing.first.get().map(String::as_str);
        #[cfg(feature = "sharding")]
        let reported = reported.or_else(|| self.host.get()?.failure());
        reported
    }

    fn ended(&self) -> Error {
        let dir = self.dir.display();
        match self.failure() {
            Some(cause) => Error::new(
                ErrorKind::Failed,
                format!("{dir} stopped after an error: {cause}"),
            ),
            None if self.is_closed.load(Ordering::Acquire) => {
                Error::new(ErrorKind::Closed, format!("{dir} was closed"))
            }
            // Callers hear of it a moment before the cause is known here.
            None => Error::new(
                ErrorKind::Failed,
                format!("{dir} stopped after an error; the next call reports the cause"),
            ),
        }
    }

    /// The program's error for one of the host.
    pub(crate) fn explain(&self, error: HostError) -> Error {
        match error {
            HostError::Stopped | HostError::NoGroup => self.ended(),
            HostError::OutcomeUnknown => {
                let cause = self.failure().map(|cause| format!(": {cause}"));
                let text = "the write may or may not have been applied; read the key to find out";
                let text = format!("{text}{}", cause.unwrap_or_default());
                Error::new(ErrorKind::OutcomeUnknown, text)
            }
            HostError::NeedsSpace(_) if self.is_read_only => Error::from(error).after(
                "a read-only database has only memory for that, so open it for writing once",
            ),
            other => other.into(),
        }
    }

    /// Closes the directory. What all handles ask from then on is refused.
    pub(crate) fn close(&self) -> Result<()> {
        self.is_closed.store(true, Ordering::Release);
        // Held to the end: for another call the directory is free when it returns, too.
        let mut held = self.lock();
        let Some(backend) = held.take() else {
            return Ok(());
        };
        end(backend, self.take_temporary())
    }
}

fn end(backend: Backend, temporary: Option<TempDir>) -> Result<()> {
    backend.close()?;
    temporary.map_or(Ok(()), TempDir::close).map_err(|error| {
        let text = format!("cannot remove the temporary directory: {error}");
        Error::new(ErrorKind::Failed, text)
    })
}

/// Directories of this process that are being closed in the background.
static CLOSING: AtomicUsize = AtomicUsize::new(0);

/// Whether a directory or a port that is in use may be about to be released.
pub(crate) fn is_any_closing() -> bool {
    CLOSING.load(Ordering::Acquire) > 0
}

/// Counts in [`CLOSING`] until it is dropped.
struct Closing;

impl Closing {
    fn begin() -> Self {
        CLOSING.fetch_add(1, Ordering::AcqRel);
        Self
    }
}

impl Drop for Closing {
    fn drop(&mut self) {
        CLOSING.fetch_sub(1, Ordering::AcqRel);
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        let backend = self.lock().take();
        let Some(backend) = backend else { return };
        let temporary = self.take_temporary();
        // Failures are logged by the node; all that was acknowledged is in its log.
        let end = move || drop(end(backend, temporary));
        // A waker may drop the last handle, on a thread of the node that cannot wait for its own end. A program's thread may have such a
        // name too, so the next `open` waits for the close.
        let own = thread::current();
        if own.name().is_some_and(|name| name.starts_with("flotilla-")) {
            let builder = thread::Builder::new().name("flotilla-close".to_owned());
            let closing = Closing::begin();
            let end = move || {
                end();
                drop(closing);
            };
            if let Err(error) = builder.spawn(end) {
                tracing::error!(%error, "the directory stays open: no thread could be started to close it");
            }
        } else {
            end();
        }
    }
}
