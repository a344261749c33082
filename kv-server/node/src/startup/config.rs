//! What a node is started with, and what follows from it for its parts.

use std::ops::{Deref, DerefMut};
use std::path::PathBuf;
#[cfg(feature = "net")]
use std::sync::Arc;
use std::time::Duration;

use flotilla_local::config::{Config, ELECTION_MS, HEARTBEAT_MS};
use flotilla_local::error::NodeError;
use flotilla_local::membership::initial::InitialState;
use flotilla_local::support::random::random_u64;
use multiraft::liveness::{Liveness, LivenessConfig};
#[cfg(feature = "net")]
use multiraft::tls::ClientTls;
#[cfg(feature = "net")]
use multiraft::transport::{Between, PeerAccess};
use raft_log::{GroupId, NodeId};
use raft_node::core::{self, ValidConfig};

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
    /// Those of its data directory.
    pub local: Config,
    /// Whether that configuration is new.
    pub initial_state: InitialState,
    /// Milliseconds between heartbeats of a leader.
    pub heartbeat_ms: u64,
    /// Milliseconds without a leader until a member campaigns.
    pub election_ms: u64,
    /// How changes of the members are checked.
    pub change_rules: ChangeRules,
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
    /// Stands between the node and its network, for example to inject faults.
    #[cfg(feature = "net")]
    pub network: Option<Arc<dyn Between>>,
}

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
        Self {
            local: Config::default(),
            initial_state: InitialState::New,
            heartbeat_ms: HEARTBEAT_MS,
            election_ms: ELECTION_MS,
            change_rules: ChangeRules::default(),
            peer_tls: None,
            #[cfg(feature = "net")]
            peer_access: PeerAccess::default(),
            join: None,
            zone: None,
            range_check_interval: Duration::from_secs(24 * 3_600),
            #[cfg(feature = "net")]
            network: None,
        }
    }
}

impl From<Config> for NodeConfig {
    fn from(local: Config) -> Self {
        Self {
            local,
            ..Self::default()
        }
    }
}

impl Deref for NodeConfig {
    type Target = Config;

    fn deref(&self) -> &Config {
        &self.local
    }
}

impl DerefMut for NodeConfig {
    fn deref_mut(&mut self) -> &mut Config {
        &mut self.local
    }
}

impl NodeConfig {
    /// The defaults for a data directory.
    #[must_use]
    pub fn new(data_dir: impl Into<PathBuf>) -> Self {
        Config::new(data_dir).into()
    }

    pub(crate) fn range_checks(&self) -> Option<Duration> {
        Some(self.range_check_interval)
            .filter(|interval| !interval.is_zero() && !self.stays_alone())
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
    let core = core::Config {
        id,
        group,
        seed: random_u64()?,
        boot,
        heartbeat_ticks: config.heartbeat_ms.div_ceil(multiraft::TICK_MS),
        uncommitted_bytes_max: UNCOMMITTED_BYTES_MAX,
        election_ticks: election_ticks(config),
        ..core::Config::default()
    };
    core.validate()
        .map_err(|error| NodeError::Config(error.to_string()))
}
