//! The voters of ranges, as the runtime of ranges describes them to the health rules.

use std::collections::BTreeMap;

use raft_log::{GroupId, NodeId};

/// A set of members of which a range needs a majority.
pub struct Quorum {
    /// The range.
    pub range: GroupId,
    /// Before and after the move in progress. The directory does not say which of the two is in force.
    pub voters: [Vec<NodeId>; 2],
}

/// The ranges of one keyspace.
pub struct KeyspaceQuorums {
    /// Its name.
    pub name: String,
    /// The voters that each range should have, given the available stores. None if every voter of the cluster holds every range.
    pub wanted: Option<usize>,
    /// The voters of each range.
    pub ranges: Vec<Quorum>,
}

/// The state of the ranged keyspaces, apart from their voters.
#[derive(Clone, Debug, Default)]
pub struct RangedCondition {
    /// The keyspaces that have reached their quota.
    pub full: Vec<String>,
    /// The disk space that large transactions will still take on this member.
    pub fold_bytes: u64,
    /// Of the members that have one.
    pub zones: BTreeMap<NodeId, String>,
    /// The ranges whose replicas differ: a name for each, and the members that a majority has outvoted. Without a majority there are none.
    pub mismatches: Vec<(String, Vec<NodeId>)>,
}

/// The ranged keyspaces, as the health rules need them.
#[derive(Default)]
pub struct Summary {
    /// The voters of each keyspace.
    pub quorums: Vec<KeyspaceQuorums>,
    /// All else that the rules need.
    pub condition: RangedCondition,
    /// The keyspaces whose restore has not finished.
    pub restoring: Vec<String>,
    /// The cluster was restored without its ranged keyspaces.
    pub lacks_restored_keyspaces: bool,
}
