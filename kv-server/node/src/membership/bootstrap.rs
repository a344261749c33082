//! The first members of a group, which `PEERS` records before the group's log starts.

use raft_node::core::Membership;

use flotilla_keyspace::mvcc::first_members;
use flotilla_proto::command::{self as pb, KeyspaceKind};

/// With what a group begins that is not in the log yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GroupBootstrap {
    pub(crate) creation: u64,
    pub(crate) first: Membership,
    pub(crate) kind: KeyspaceKind,
}

impl GroupBootstrap {
    /// Of a keyspace that is registered.
    pub(crate) fn of(known: &pb::Keyspace) -> Self {
        Self {
            creation: known.creation,
            first: first_members(known),
            kind: known.kind(),
        }
    }
}
