//! Takes the place of `sharding` in a lean build: a member that is alone, and refuses a directory with ranges.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use multiraft::HostHandle;
use multiraft::forward::CallReply;
use raft_log::snapshot::SnapshotStore;
use raft_log::{GroupId, Log, NodeId};
use raft_node::driver::Group;

use crate::error::NodeError;
use crate::health::Counters;
use crate::health::quorum::Summary;
use crate::keyspaces::keyspace::NodeContext;
use crate::keyspaces::requests::Requests;
use crate::membership::bootstrap::GroupBootstrap;
use crate::membership::levels::{Level, LevelError};
use crate::membership::peers::PeerBook;
use crate::membership::roster::Roster;
use flotilla_engine::{Engine, EngineError};
use flotilla_keyspace::MAP_GROUP;
use flotilla_keyspace::mvcc::{KvStateMachine, Store};

type Opened = Group<KvStateMachine>;
pub(crate) type Opening = Sharding;

#[derive(Clone)]
pub(crate) struct Sharding {
    me: NodeId,
    registry: Arc<Store>,
    peers: Arc<PeerBook>,
}

fn refusal() -> NodeError {
    let text = "the data directory has ranged keyspaces or SQL databases, or once had: enable the feature `sharding` of flotilla-db to open it";
    NodeError::Initial(text.to_owned())
}

pub(crate) fn missing_ranges(
    _: NodeId,
    log: &Log,
    _: Arc<dyn Engine>,
    _: &SnapshotStore,
) -> Result<Vec<(String, GroupId)>, NodeError> {
    Sharding::check_log(log).map(|()| Vec::new())
}

impl Sharding {
    pub(crate) fn check_log(log: &Log) -> Result<(), NodeError> {
        log.group(MAP_GROUP).map_or(Ok(()), |_| Err(refusal()))
    }

    pub(crate) fn convert(_: &NodeContext) -> Result<(), EngineError> {
        Ok(())
    }

    pub(crate) fn new(
        context: &NodeContext,
        registry: &Arc<Store>,
        peers: &Arc<PeerBook>,
        _: &Counters,
        _: Box<dyn Requests>,
    ) -> io::Result<Self> {
        let (me, registry, peers) = (context.member, Arc::clone(registry), Arc::clone(peers));
        Ok(Self {
            me,
            registry,
            peers,
        })
    }

    pub(crate) fn open(
        &mut self,
        _: GroupId,
        _: Option<GroupBootstrap>,
    ) -> Result<Opened, NodeError> {
        Err(refusal())
    }

    pub(crate) fn start(self, _: &HostHandle<KvStateMachine>, _: Duration) -> Self {
        self
    }

    pub(crate) fn call(&self, _: GroupId, _: Bytes, reply: CallReply) {
        reply(None);
    }

    pub(crate) fn open_directory(
        &self,
        _: GroupId,
        _: GroupBootstrap,
    ) -> Result<(Opened, fn()), NodeError> {
        Err(refusal())
    }

    pub(crate) fn members_changed(&self) {}

    pub(crate) fn follows_cluster(&self, _: GroupId) -> bool {
        false
    }

    pub(crate) fn summary(&self) -> Summary {
        Summary::default()
    }

    pub(crate) fn names(&self) -> Box<dyn Fn() -> Vec<String> + Send + Sync> {
        Box::new(Vec::new)
    }

    pub(crate) fn verify(&self, _: GroupId) -> Result<Option<(String, bool)>, NodeError> {
        Err(refusal())
    }

    pub(crate) async fn require_level(self, level: Level) -> Result<(), LevelError> {
        let roster = Roster::of(&self.registry, &self.peers);
        self.peers.settle_level(level, &roster, self.me)
    }

    pub(crate) fn close_feeds(&self) {}

    pub(crate) fn stop(&self) {}
}
