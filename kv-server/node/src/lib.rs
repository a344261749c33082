//! A member of a cluster, or a server: Raft groups for the keyspaces of a data directory, ranges, and the links to the other members.
//!
//! [`Node::start`] lets `flotilla_local` open the directory, and joins each state machine to its Raft group. [`Node::take_over`] does the same
//! with a directory that a program has open already.
//!
//! The links to other members come last: `Node::connect`, with the default feature `net`. It opens no socket itself; the binary
//! does. Without the feature a node runs a member that is alone, and brings neither tokio nor TLS.
//!
//! This crate is an internal part of Flotilla: its interface may change in any release.

pub mod backup;
pub mod health;
mod keyspaces;
mod membership;
#[cfg(feature = "net")]
mod net;
#[cfg(not(feature = "net"))]
#[path = "net/alone.rs"]
mod net;
pub mod ranged;
mod recovery;
mod sharding;
mod startup;
mod upkeep;
pub mod words;

use std::sync::{Arc, mpsc};
use std::time::SystemTime;

use multiraft::{HostHandle, Proposer};
use raft_log::Log;
use raft_log::snapshot::SnapshotStore;

use flotilla_engine::Engine;
use flotilla_keyspace::mvcc::{self, KvStateMachine};
use health::{Health, Monitor};
use keyspaces::keyspace::NodeContext;
use keyspaces::reconciler::Event;
use membership::calls::NodeCalls;
use startup::running::Running;

pub use flotilla_local::support::restored_name;
pub use flotilla_local::support::testing;
pub use flotilla_proto::command::KeyspaceKind;
pub use keyspaces::datacenter::{NameTaken, claim};
#[cfg(feature = "net")]
pub use membership::forming;
pub use recovery::archive::restore_keyspaces;
pub use recovery::salvage;
pub use recovery::unfinished::{read as unfinished_restore, remove as end_restore};

pub use flotilla_local::config::{Config, DATA_GROUP, MakeVfs, Observers, UpkeepConfig};
pub use flotilla_local::error::NodeError;
pub use flotilla_local::files::engine::survey;
pub use flotilla_local::files::history::HistoryConfig;
pub use flotilla_local::files::identity::{FORMAT_VERSION, Identity, IdentityError};
pub use flotilla_local::membership::bootstrap::cluster_of;
pub use flotilla_local::membership::initial::{InitialCluster, InitialState};
pub use flotilla_local::membership::levels::{Level, LevelError};
pub use flotilla_local::membership::peers::{PeerBook, known_members};
pub use flotilla_local::recovery::restore::{OpenBackup, RestoreOptions, restore_backup};
pub use flotilla_local::recovery::restore::{
    RestoredKeyspace, WriteKeyspace, WriteRestored, check_restore, restore_from,
};
pub use flotilla_local::support::memory_limit::{
    hard_memory_limit, is_memory_exhausted, memory_limit,
};
pub use flotilla_local::support::random::random_id;
pub use keyspaces::keyspace::Keyspace;
pub use keyspaces::reconciler::{Front, Serve, WantedKeyspace};
pub use keyspaces::replica::GroupReplica;
pub use keyspaces::view::NodeView;
pub use membership::refusals::refusal;
pub use ranged::Ranges;
pub use recovery::recover::{
    RecoverOptions, RecoveredGroup, Recovery, pending as pending_recovery, recover,
};
pub use startup::config::{ChangeRules, NodeConfig};

/// A node that runs. Front ends use the parts; [`Node::stop`] ends it. So does dropping it, which tells nobody of failures: either
/// way its threads have ended then, and the data directory can be opened again, also by this process.
pub struct Node {
    /// The member, and its cluster.
    pub identity: Identity,
    /// Proposals and reads.
    pub handle: HostHandle<KvStateMachine>,
    /// The default keyspace.
    pub keyspace: Keyspace,
    /// The engine, for its size and its space.
    pub engine: Arc<dyn Engine>,
    /// The log, for its statistics.
    pub log: Log,
    /// The snapshots that members get and give.
    pub snapshots: SnapshotStore,
    /// The other members, as far as they are known.
    pub peers: Arc<PeerBook>,
    config: NodeConfig,
    running: Running,
    context: Arc<NodeContext>,
    monitor: Arc<Monitor>,
    #[cfg_attr(
        not(feature = "net"),
        expect(dead_code, reason = "only members with others need it")
    )]
    known: Arc<health::Known>,
    calls: Arc<NodeCalls>,
    /// The way to the thread that keeps the other keyspaces, until that runs.
    others: (mpsc::Sender<Event>, Option<mpsc::Receiver<Event>>),
}

impl Node {
    /// The default keyspace, for who answers requests.
    #[must_use]
    pub fn front(&self) -> Front {
        let (hosted, handle) = (self.running.hosted.clone(), self.handle.clone());
        let datacenters = Arc::new(move || hosted.datacenters(&handle));
        let (hosted, handle) = (self.running.hosted.clone(), self.handle.clone());
        let (registry, me) = (Arc::clone(&self.keyspace.store), self.identity.member);
        let replicas = Arc::new(move || hosted.replicas(&registry, me, &handle));
        let hosted = self.running.hosted.clone();
        let view = self.view().with_datacenters(datacenters);
        Front {
            is_default: true,
            cluster: self.identity.cluster,
            member: self.identity.member.0,
            keyspace: self.keyspace.clone(),
            replica: self.keyspace.replica(&self.handle),
            view: view.with_cluster(
                self.identity.cluster,
                Arc::new(move || hosted.stores()),
                replicas,
            ),
        }
    }

    /// A keyspace beside the default one, if this member has started its group.
    #[must_use]
    pub fn front_of(&self, name: &str) -> Option<Front> {
        let registry = &self.keyspace.store;
        let keyspace =
            (self.running.hosted).get(mvcc::group_of(registry.keyspaces().get(name)?))?;
        Some(
            self.context
                .named_front(name, keyspace, registry, &self.handle),
        )
    }

    /// Its data directory.
    #[must_use]
    pub fn dir(&self) -> &Arc<flotilla_local::DataDir> {
        &self.context.dir
    }

    /// As [`Self::handle`], for threads that wait for their writes: see [`Proposer`].
    #[must_use]
    pub fn proposer(&self) -> Proposer<KvStateMachine> {
        let host = self.running.host.as_ref();
        host.expect("it runs until the node ends").proposer()
    }

    /// Bytes in the caches of the log, the engine and the keyspaces, and in memory on their way to the engine's tables.
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        self.context.memory_bytes()
    }

    /// Call it before serving clients at a TCP address.
    ///
    /// # Errors
    /// A salvage has lost data of this directory, and no operator has checked its access control yet.
    pub fn check_may_serve(&self) -> Result<(), NodeError> {
        flotilla_local::files::salvaged::refuse_network(self.context.vfs.as_ref(), self.data_dir())
    }

    /// The data directory, without symbolic links.
    #[must_use]
    pub fn data_dir(&self) -> &std::path::Path {
        &self.config.data_dir
    }

    /// Whether this member and its cluster are well, as of the last second. A member that is alone and linked to nobody looks when it is
    /// asked: for it, conditions that have to hold for a while count from the first question on.
    #[must_use]
    pub fn health(&self) -> Arc<Health> {
        self.monitor.health()
    }

    /// What happened after a moment, the oldest first.
    #[must_use]
    pub fn events(&self, since: SystemTime) -> Vec<health::Event> {
        self.monitor.events(since)
    }

    /// The same for front ends, which add what they know.
    #[must_use]
    pub fn monitor(&self) -> &Arc<Monitor> {
        &self.monitor
    }

    /// The applied state of a keyspace beside the default one; none until this member has started its group.
    #[must_use]
    pub fn store_of(&self, group: raft_log::GroupId) -> Option<Arc<mvcc::Store>> {
        Some(self.running.hosted.get(group)?.local.store)
    }

    /// All ranged keyspaces of the cluster.
    #[must_use]
    pub fn ranges(&self) -> &Ranges {
        &self.running.sharding.ranges
    }

    /// Makes all members record a level, unless this one has.
    pub fn require_level(
        &self,
        level: Level,
    ) -> impl Future<Output = Result<(), LevelError>> + Send + use<> {
        self.running.sharding.clone().require_level(level)
    }

    /// The applied state of the default keyspace.
    #[must_use]
    pub fn view(&self) -> NodeView {
        let store = &self.keyspace.store;
        self.context.view(&self.keyspace, store, &self.peers)
    }

    /// Ends all watches, each with a status of its own, and calls that wait for the engine.
    pub fn close_watches(&self) {
        self.engine.begin_close();
        self.keyspace.close_watches();
        self.running.sharding.close_feeds();
        self.running.hosted.close();
    }

    /// Finishes what is under way, makes the engine durable, closes the log.
    pub fn stop(mut self) -> Result<(), NodeError> {
        self.running.end()
    }
}
