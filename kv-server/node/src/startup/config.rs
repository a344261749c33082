//! What a node is started with, and what follows from it for its parts.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use multiraft::liveness::{Liveness, LivenessConfig};
#[cfg(feature = "net")]
use multiraft::tls::ClientTls;
#[cfg(feature = "net")]
use multiraft::transport::{Between, PeerAccess};
use raft_log::vfs::SharedVfs;
use raft_log::vfs::real::SyncObserver;
use raft_log::{GroupId, IoMode, LogOptions, NodeId, StoreId};
use raft_node::core::{Config, ValidConfig};

use crate::error::NodeError;
use crate::files::history::HistoryConfig;
use crate::membership::initial::{InitialCluster, InitialState};
use crate::support::random::random_u64;
use crate::upkeep::UpkeepConfig;

/// The group that holds the default keyspace.
pub const DATA_GROUP: GroupId = GroupId(1);

/// Entries that stay in the log below the applied index, so that a member that lags needs no snapshot.
pub(crate) const CATCH_UP_ENTRIES: u64 = 5_000;
/// Bytes that the log is kept to: that of a member alone whole, as a damaged engine is rebuilt from it, that of others for members
/// that lag.
pub(crate) const LOG_BYTES: u64 = 64 << 20;
/// The least budget of an embedded database's log. A smaller one would cause a flush for every segment.
const LOG_BYTES_MIN: u64 = 3 << 20;
/// Bytes proposed and not committed. With what an inbox holds it stays below what the engine takes in memory after its
/// disk became full, so that what was accepted can always be applied.
const UNCOMMITTED_BYTES_MAX: usize = 32 << 20;

/// Nothing protects links where there are none.
#[cfg(not(feature = "net"))]
#[derive(Clone, Debug)]
pub enum ClientTls {}

/// The settings of a node. By default it has the name and the URL that `flotilla server` has without flags, so either can continue with the
/// other's directory.
#[derive(Clone)]
pub struct NodeConfig {
    /// The data directory; created when missing. It has no usable default.
    pub data_dir: PathBuf,
    /// The member's name.
    pub name: String,
    /// The first configuration; counts when the directory is new, as the next three do.
    pub initial: InitialCluster,
    /// Whether that configuration is new.
    pub initial_state: InitialState,
    /// Tells clusters apart that have the same URLs.
    pub initial_token: String,
    /// The peer URLs of this member.
    pub peer_urls: Vec<String>,
    /// Milliseconds between heartbeats of a leader.
    pub heartbeat_ms: u64,
    /// Milliseconds without a leader until a member campaigns.
    pub election_ms: u64,
    /// Applied entries between two requests to make the engine durable.
    pub snapshot_entries: u64,
    /// How changes of the members are checked.
    pub change_rules: ChangeRules,
    /// Accept that the very last batch of the log may be damaged, after its report was read.
    pub accept_suspect_tail: bool,
    /// What the member does on its own.
    pub upkeep: UpkeepConfig,
    /// Protects calls to members whose URLs begin with `https`.
    pub peer_tls: Option<ClientTls>,
    /// The secret that peers must prove, and their networks. Default none.
    #[cfg(feature = "net")]
    pub peer_access: PeerAccess,
    /// The peer URL of a member whose cluster a new directory joins, in place of `initial`. That cluster must have added `peer_urls`.
    pub join: Option<String>,
    /// The failure domain of this member, over which the replicas of ranges are spread.
    pub zone: Option<String>,
    /// Between two comparisons of the replicas of each range that this member leads; never if it is zero. Default one day.
    pub range_check_interval: Duration,
    /// Bytes that caches and memtables take together when they are full, at least 4 MiB; 144 MiB if none. Requests in flight come on top.
    pub memory: Option<u64>,
    /// Compress all new tables, and not only those with history.
    pub compresses: bool,
    /// Remove old history as the directory says, and not as `upkeep` does.
    pub history: Option<HistoryConfig>,
    /// Refuse a data directory whose member belongs to a cluster of several. For programs that never call `Node::connect`: such a
    /// member would wait for the others for ever. Without the feature `net` it is always refused.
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
    /// Stands between the node and its network, for example to inject faults.
    #[cfg(feature = "net")]
    pub network: Option<Arc<dyn Between>>,
}

/// Makes a file system, which tells the observer how long its syncs take.
pub type MakeVfs = Arc<dyn Fn(SyncObserver) -> SharedVfs + Send + Sync>;

/// How changes are checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChangeRules {
    /// Refuse what could cost the quorum. Default true.
    pub strict: bool,
    /// Learners at a time. Default 1.
    pub learners_max: usize,
}

impl Default for ChangeRules {
    fn default() -> Self {
        let strict = true;
        Self {
            strict,
            learners_max: 1,
        }
    }
}

impl Default for NodeConfig {
    fn default() -> Self {
        let name = "default".to_owned();
        let peer_urls = vec!["http://localhost:2380".to_owned()];
        Self {
            data_dir: PathBuf::new(),
            initial: InitialCluster::of_one(&name, &peer_urls),
            name,
            initial_state: InitialState::New,
            initial_token: "etcd-cluster".to_owned(),
            peer_urls,
            heartbeat_ms: 100,
            election_ms: 1_000,
            snapshot_entries: 100_000,
            change_rules: ChangeRules::default(),
            accept_suspect_tail: false,
            upkeep: UpkeepConfig::default(),
            peer_tls: None,
            #[cfg(feature = "net")]
            peer_access: PeerAccess::default(),
            join: None,
            zone: None,
            range_check_interval: Duration::from_secs(24 * 3_600),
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
            #[cfg(feature = "net")]
            network: None,
        }
    }
}

impl NodeConfig {
    /// The defaults for a data directory.
    #[must_use]
    pub fn new(data_dir: impl Into<PathBuf>) -> Self {
        Self {
            data_dir: data_dir.into(),
            ..Self::default()
        }
    }

    pub(crate) fn range_checks(&self) -> Option<Duration> {
        Some(self.range_check_interval).filter(|interval| !interval.is_zero() && !self.is_alone())
    }

    pub(crate) fn deferred_syncs(&self) -> Option<Duration> {
        Some(self.sync_interval).filter(|interval| !interval.is_zero() && self.is_embedded())
    }

    /// Whether a program writes to the directory without peers.
    pub(crate) fn is_embedded(&self) -> bool {
        self.stays_alone() && !self.read_only
    }

    /// Whether all writes reach the directory through the node's own file system.
    pub(crate) fn writes_real_files(&self) -> bool {
        !self.read_only && !self.in_memory && self.disk.is_none()
    }

    /// Whether the program has excluded peers.
    pub(crate) fn stays_alone(&self) -> bool {
        self.alone || self.read_only || self.in_memory
    }

    /// Whether the program or the build has.
    pub(crate) fn is_alone(&self) -> bool {
        self.stays_alone() || cfg!(not(feature = "net"))
    }
}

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

pub(crate) fn election_ticks(config: &NodeConfig) -> u64 {
    config.election_ms.div_ceil(multiraft::TICK_MS)
}

/// A store that was silent for an election timeout is dead, as a leader is.
pub(crate) fn liveness(config: &NodeConfig, store: raft_log::StoreId, boot: u64) -> Liveness {
    let settings = LivenessConfig::default();
    let settings = LivenessConfig {
        timeout_ticks: election_ticks(config).max(3 * settings.interval_ticks),
        ..settings
    };
    Liveness::new(store, boot, settings)
}

pub(crate) fn core_config(
    config: &NodeConfig,
    group: GroupId,
    id: NodeId,
    boot: u64,
) -> Result<ValidConfig, NodeError> {
    let core = Config {
        id,
        group,
        seed: random_u64()?,
        boot,
        heartbeat_ticks: config.heartbeat_ms.div_ceil(multiraft::TICK_MS),
        uncommitted_bytes_max: UNCOMMITTED_BYTES_MAX,
        election_ticks: election_ticks(config),
        ..Config::default()
    };
    Ok(core.validate()?)
}

/// The bytes of entries that the log of an embedded database may hold. It stays whole while most of its entries are still data.
pub(crate) fn log_budget(data_bytes: u64, quota_bytes: u64) -> u64 {
    let most = match quota_bytes {
        0 => LOG_BYTES,
        quota => LOG_BYTES.min(quota / 4),
    };
    (data_bytes + data_bytes / 2).min(most).max(LOG_BYTES_MIN)
}

pub(crate) fn log_options(config: &NodeConfig, store: StoreId, cache_bytes: u64) -> LogOptions {
    let mut options = LogOptions::new(config.data_dir.join("log"), store);
    options.cache_bytes = usize::try_from(cache_bytes).unwrap_or(usize::MAX);
    options.io = IoMode::Thread;
    options.accept_suspect_tail = config.accept_suspect_tail;
    options
}
