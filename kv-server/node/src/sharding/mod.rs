//! The node's interface to ranges. The rest of the node uses only [`Opening`] and [`Sharding`]; `backup` belongs to sharding too.
//!
//! `member` is the other direction: it shows the node to the ranges.

mod ages;
mod member;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use multiraft::HostHandle;
use multiraft::forward::{CallReply, Calls as _};
use raft_log::{GroupId, NodeId};
use raft_node::driver::Group;

use crate::health::Counters;
use crate::health::quorum::Summary;
use crate::keyspaces::keyspace::NodeContext;
use crate::keyspaces::requests::Requests;
use crate::ranged::{Beginning, Disk, Executor, Ranges, Timing};
use flotilla_engine::EngineError;
use flotilla_keyspace::mvcc::{KvStateMachine, Store};
use flotilla_keyspace::ranged::{RangeStore, RangedKeyspaces as _};
use flotilla_local::error::NodeError;
use flotilla_local::membership::bootstrap::GroupBootstrap;
use flotilla_local::membership::peers::PeerBook;
use member::RangedMember;

pub(crate) use crate::ranged::missing_ranges;

/// Starts the log of the range directory, which is the only range that the list of keyspaces names.
fn bootstrap(disk: &Disk, group: GroupId, how: GroupBootstrap) -> Result<(), NodeError> {
    let (creation, first, later) = (how.creation, how.first, None);
    disk.begin(&[(
        group,
        Beginning {
            creation,
            first,
            later,
        },
    )])
}

/// The ranges of a node whose host does not run yet.
pub(crate) struct Opening {
    disk: Disk,
    executor: Arc<Executor>,
    opened: Vec<(GroupId, Arc<RangeStore>)>,
}

impl Opening {
    /// Converts the rows of an older format. Call it before any thread writes to the engine.
    pub(crate) fn convert(context: &NodeContext) -> Result<(), EngineError> {
        flotilla_keyspace::ranged::convert(context.engine.as_ref())
    }

    /// `registry` is the default keyspace, and `events` leads to the keyspace reconciler.
    pub(crate) fn new(
        context: &Arc<NodeContext>,
        registry: &Arc<Store>,
        peers: &Arc<PeerBook>,
        counters: &Arc<Counters>,
        events: Box<dyn Requests>,
    ) -> io::Result<Self> {
        let member = Arc::new(RangedMember {
            context: Arc::clone(context),
            registry: Arc::clone(registry),
            peers: Arc::clone(peers),
            zone: context.config.zone.clone(),
            counters: Arc::clone(counters),
            check_interval: context.config.range_checks(),
            events,
        });
        let disk = Disk {
            log: context.log.clone(),
            engine: Arc::clone(&context.engine),
            snapshots: context.snapshots.clone(),
            member,
        };
        let (executor, opened) = (Arc::new(Executor::new()?), Vec::new());
        Ok(Self {
            disk,
            executor,
            opened,
        })
    }

    /// Opens a range for the host. `new` is present if it has no log yet.
    pub(crate) fn open(
        &mut self,
        group: GroupId,
        new: Option<GroupBootstrap>,
    ) -> Result<Group<KvStateMachine>, NodeError> {
        new.map_or(Ok(()), |how| bootstrap(&self.disk, group, how))?;
        let (opened, store) = self.disk.open_at_start(group)?;
        self.opened.push((group, store));
        Ok(opened)
    }

    pub(crate) fn start(self, host: &HostHandle<KvStateMachine>, election: Duration) -> Sharding {
        let (executor, timing) = (self.executor, Timing::new(election));
        let ranges = Ranges::start(host, self.disk, executor.clone(), timing, self.opened);
        Sharding { ranges, executor }
    }
}

/// The ranges of a running node, and their threads. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Sharding {
    /// For [`Node::ranges`](crate::Node::ranges) alone.
    pub(crate) ranges: Ranges,
    executor: Arc<Executor>,
}

impl Sharding {
    /// Serves a call of another member.
    pub(crate) fn call(&self, group: GroupId, payload: Bytes, reply: CallReply) {
        self.ranges.call(group, payload, reply);
    }

    /// Starts the range directory. Once the group has joined the host, the caller runs the returned function.
    pub(crate) fn open_directory(
        &self,
        group: GroupId,
        how: GroupBootstrap,
    ) -> Result<(Group<KvStateMachine>, impl FnOnce() + use<>), NodeError> {
        let ranges = self.ranges.clone();
        bootstrap(ranges.disk(), group, how)?;
        let (opened, store) = ranges.disk().open(group)?;
        Ok((opened, move || ranges.add_map(&store)))
    }

    pub(crate) fn members_changed(&self) {
        self.ranges.members_changed();
    }

    /// Whether the members of a range are to be those of the cluster now.
    pub(crate) fn follows_cluster(&self, range: GroupId) -> bool {
        self.ranges.follows_cluster(range)
    }

    /// The error advises to drain the member first.
    #[cfg_attr(
        not(feature = "net"),
        expect(dead_code, reason = "only members with others need it")
    )]
    pub(crate) fn check_removal(&self, member: NodeId) -> Result<(), String> {
        self.ranges.check_removal(member)
    }

    pub(crate) fn summary(&self) -> Summary {
        Summary {
            quorums: self.ranges.quorums(),
            condition: self.ranges.condition(),
            restoring: self.ranges.restoring(),
            lacks_restored_keyspaces: self.ranges.lacks_restored_keyspaces(),
        }
    }

    /// A function that lists the keyspaces, and does not keep the ranges alive.
    pub(crate) fn names(&self) -> Box<dyn Fn() -> Vec<String> + Send + Sync> {
        self.ranges.names()
    }

    /// Reads a whole range of a salvaged copy. Returns the name of its keyspace, and whether that is a SQL database.
    pub(crate) fn verify(&self, range: GroupId) -> Result<Option<(String, bool)>, NodeError> {
        Ok(self.ranges.verify(range)?)
    }

    pub(crate) async fn require_level(self, level: crate::Level) -> Result<(), crate::LevelError> {
        self.ranges.ensure_level(level).await
    }

    pub(crate) fn close_feeds(&self) {
        self.ranges.close_feeds();
    }

    pub(crate) fn stop(&self) {
        self.executor.stop();
    }
}
