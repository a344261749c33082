//! The voters of ranges, as the runtime of ranges describes them to the health rules.

use std::collections::BTreeMap;

use raft_log::{GroupId, NodeId};

/// A set of members of which a range needs a majority.
pub(crate) struct Quorum {
    pub(crate) range: GroupId,
    /// Before and after the move in progress. The directory does not say which of the two is in force.
    pub(crate) voters: [Vec<NodeId>; 2],
}

/// The ranges of one keyspace.
pub(crate) struct KeyspaceQuorums {
    pub(crate) name: String,
    /// The voters that each range should have, given the available stores. None if every voter of the cluster holds every range.
    pub(crate) wanted: Option<usize>,
    pub(crate) ranges: Vec<Quorum>,
}

/// The state of the ranged keyspaces, apart from their voters.
#[derive(Clone, Debug, Default)]
pub(crate) struct RangedCondition {
    /// The keyspaces that have reached their quota.
    pub(crate) full: Vec<String>,
    /// The disk space that large transactions will still take on this member.
    pub(crate) fold_bytes: u64,
    /// Of the members that have one.
    pub(crate) zones: BTreeMap<NodeId, String>,
    /// The ranges whose replicas differ: a name for each, and the members that a majority has outvoted. Without a majority there are none.
    pub(crate) mismatches: Vec<(String, Vec<NodeId>)>,
}

/// The ranged keyspaces, as the health rules need them.
#[derive(Default)]
pub(crate) struct Summary {
    pub(crate) quorums: Vec<KeyspaceQuorums>,
    pub(crate) condition: RangedCondition,
    /// The keyspaces whose restore has not finished.
    pub(crate) restoring: Vec<String>,
    pub(crate) lacks_restored_keyspaces: bool,
}
