//! Takes the place of `net` without that feature: a member that is alone, and stays so.

use multiraft::Outbox;
use raft_log::vfs::SharedVfs;
use raft_log::{GroupId, NodeId};
use raft_node::core::Message;

use crate::membership::calls::MemberCalls;
use crate::startup::config::NodeConfig;
use flotilla_local::error::NodeError;
use flotilla_local::files::identity::Identity;
use flotilla_local::membership::peers::PeerBook;

/// No links.
pub(crate) struct Network;

impl Network {
    pub(crate) fn new(_: &NodeConfig) -> Self {
        Self
    }

    pub(crate) fn outbox(&self) -> Box<dyn Outbox> {
        Box::new(Nowhere)
    }

    pub(crate) fn changed(&self) -> Box<dyn Fn() + Send + Sync> {
        Box::new(|| ())
    }

    pub(crate) fn member_calls(&self) -> MemberCalls {
        Box::new(|_, reply| reply(None))
    }

    pub(crate) fn linked(&self) -> Vec<NodeId> {
        Vec::new()
    }

    pub(crate) fn stop(&mut self) {}
}

/// There is nobody to send to.
struct Nowhere;

impl Outbox for Nowhere {
    fn send(&mut self, _: GroupId, _: NodeId, _: Message) {}
}

/// A new member has to ask the others who it is.
pub(crate) fn join(_: &SharedVfs, _: &NodeConfig) -> Result<(Identity, PeerBook), NodeError> {
    Err(NodeError::Initial(
        "this program cannot join a cluster: it was built without peer networking".to_owned(),
    ))
}
