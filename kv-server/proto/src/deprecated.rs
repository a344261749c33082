//! Deprecated methods of generated messages, for programs written against release `eb54525`.

use raft_log::{GroupId, NodeId};
use raft_node::core::Membership;

use crate::command::Keyspace;

impl Keyspace {
    /// The Raft group that holds this keyspace.
    #[deprecated(note = "use `kv_server::mvcc::group_of`")]
    #[inline]
    #[must_use]
    pub fn group(&self) -> GroupId {
        GroupId(self.group)
    }

    /// The initial membership of that group.
    #[deprecated(note = "use `kv_server::mvcc::first_members`")]
    #[inline]
    #[must_use]
    pub fn first(&self) -> Membership {
        let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
        Membership {
            learners: ids(&self.learners),
            ..Membership::of_voters(ids(&self.voters))
        }
    }
}
