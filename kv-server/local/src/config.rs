//! The settings of a data directory, and what follows from them for its log.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use flotilla_engine::Engine;
use flotilla_keyspace::upkeep::AutoCompaction;
use raft_log::vfs::SharedVfs;
use raft_log::vfs::real::SyncObserver;
use raft_log::{GroupId, IoMode, LogOptions, StoreId};

use crate::files::history::HistoryConfig;
use crate::membership::initial::InitialCluster;

/// The group that holds the default keyspace.
pub const DATA_GROUP: GroupId = GroupId(1);

/// Entries that stay in the log below the applied index, so that a member that lags needs no snapshot.
pub const CATCH_UP_ENTRIES: u64 = 5_000;

/// Bytes that the log is kept to: that of a member alone whole, as a damaged engine is rebuilt from it, that of others for members
/// that lag.
pub const LOG_BYTES: u64 = 64 << 20;

/// The least budget of an embedded database's log. A smaller one would cause a flush for every segment.
const LOG_BYTES_MIN: u64 = 3 << 20;

/// The default interval between the heartbeats of a leader, in milliseconds.
pub const HEARTBEAT_MS: u64 = 100;
/// The default election timeout, in milliseconds.
pub const ELECTION_MS: u64 = 1_000;

/// The settings of a data directory. By default its member has the name and the URL that `flotilla server` has without flags, so either can
/// continue with the other's directory.
#[derive(Clone)]
pub struct Config {
    /// The data directory; created when missing. It has no usable default.
    pub data_dir: PathBuf,
    /// The member's name.
    pub name: String,
    /// The first configuration; counts when the directory is new, as the next two do.
    pub initial: InitialCluster,
    /// Tells clusters apart that have the same URLs.
    pub initial_token: String,
    /// The peer URLs of this member.
    pub peer_urls: Vec<String>,
    /// Applied entries between two requests to make the engine durable.
    pub snapshot_entries: u64,
    /// Accept that the very last batch of the log may be damaged, after its report was read.
    pub accept_suspect_tail: bool,
    /// What the member does on its own.
    pub upkeep: UpkeepConfig,
    /// Bytes that caches and memtables take together when they are full, at least 4 MiB; 144 MiB if none. Requests in flight come on top.
    pub memory: Option<u64>,
    /// Compress all new tables, and not only those with history.
    pub compresses: bool,
    /// Remove old history as the directory says, and not as `upkeep` does.
    pub history: Option<HistoryConfig>,
    /// Refuse a data directory whose member belongs to a cluster of several. For programs that never call `Node::connect`: such a
    /// member would wait for the others for ever.
    pub alone: bool,
    /// Above zero, acknowledge writes before their sync, which starts within this time. It has an effect only with `alone`.
    pub sync_interval: Duration,
    /// Change no file: recovery and migration happen in memory, and other read-only starts may share the directory. Leases do not expire,
    /// and ranged transactions cannot write. The caller must propose no other writes, because they would be lost. Implies `alone`.
    pub read_only: bool,
    /// The file that a read-only start takes for `IDENTITY`: for a salvage that verifies its copy.
    pub identity_file: Option<&'static str>,
    /// Keep all files in memory, starting with none. Implies `alone`.
    pub in_memory: bool,
    /// No lease expires and no history is compacted: for a restore that runs the node only to fill it.
    pub frozen: bool,
    /// Another file system for all but the files of the engine, such as one with faults.
    pub disk: Option<MakeVfs>,
    /// For tests: a file system and an engine that they can crash. The log and the tasks then use no thread.
    pub simulated: Option<(SharedVfs, Arc<dyn Engine>)>,
}

/// What a member does on its own.
#[derive(Clone, Debug, Default)]
pub struct UpkeepConfig {
    /// Which history is kept. Default all.
    pub auto_compaction: AutoCompaction,
    /// Bytes that each keyspace of this member may take. Default 0: no bound but the disk's.
    pub quota_bytes: u64,
    /// How often the members' states are compared. Default never.
    pub check_interval: Option<Duration>,
}

impl Default for Config {
    fn default() -> Self {
        let name = "default".to_owned();
        let peer_urls = vec!["http://localhost:2380".to_owned()];
        Self {
            data_dir: PathBuf::new(),
            initial: InitialCluster::of_one(&name, &peer_urls),
            name,
            initial_token: "etcd-cluster".to_owned(),
            peer_urls,
            snapshot_entries: 100_000,
            accept_suspect_tail: false,
            upkeep: UpkeepConfig::default(),
            memory: None,
            compresses: false,
            history: None,
            alone: false,
            sync_interval: Duration::ZERO,
            read_only: false,
            identity_file: None,
            in_memory: false,
            frozen: false,
            disk: None,
            simulated: None,
        }
    }
}

impl Config {
    /// The defaults for a data directory.
    #[must_use]
    pub fn new(data_dir: impl Into<PathBuf>) -> Self {
        Self {
            data_dir: data_dir.into(),
            ..Self::default()
        }
    }

    pub(crate) fn deferred_syncs(&self) -> Option<Duration> {
        Some(self.sync_interval).filter(|interval| !interval.is_zero() && self.is_embedded())
    }

    /// Whether a program writes to the directory without peers.
    pub fn is_embedded(&self) -> bool {
        self.stays_alone() && !self.read_only
    }

    /// Whether all writes reach the directory through the node's own file system.
    pub(crate) fn writes_real_files(&self) -> bool {
        !self.read_only && !self.in_memory && self.disk.is_none() && self.simulated.is_none()
    }

    /// Whether the program has excluded peers.
    pub fn stays_alone(&self) -> bool {
        self.alone || self.read_only || self.in_memory
    }
}

/// Makes a file system, which tells the observer how long its syncs take.
pub type MakeVfs = Arc<dyn Fn(SyncObserver) -> SharedVfs + Send + Sync>;

/// Who sees how long the disk takes.
#[derive(Clone)]
pub struct Observers {
    /// Each sync of the log.
    pub sync: Arc<dyn Fn(Duration) + Send + Sync>,
    /// Each flush of the engine.
    pub flush: Arc<dyn Fn(Duration) + Send + Sync>,
}

impl Default for Observers {
    fn default() -> Self {
        Self {
            sync: Arc::new(drop),
            flush: Arc::new(drop),
        }
    }
}

/// The bytes of entries that the log of an embedded database may hold. It stays whole while most of its entries are still data.
pub fn log_budget(data_bytes: u64, quota_bytes: u64) -> u64 {
    let most = match quota_bytes {
        0 => LOG_BYTES,
        quota => LOG_BYTES.min(quota / 4),
    };
    (data_bytes + data_bytes / 2).min(most).max(LOG_BYTES_MIN)
}

pub(crate) fn log_options(config: &Config, store: StoreId, cache_bytes: u64) -> LogOptions {
    let mut options = LogOptions::new(config.data_dir.join("log"), store);
    options.cache_bytes = usize::try_from(cache_bytes).unwrap_or(usize::MAX);
    options.io = IoMode::Thread;
    options.accept_suspect_tail = config.accept_suspect_tail;
    options
}
