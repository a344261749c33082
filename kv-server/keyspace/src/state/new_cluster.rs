//! The cluster into which a backup is restored.

use std::collections::BTreeMap;

use flotilla_proto::command::Keyspace;

use super::backup::RestoreChange;

/// The differences between the cluster of a backup and the one that restores it.
#[derive(Clone, Debug)]
pub struct NewCluster {
    /// Members and revisions.
    pub change: RestoreChange,
    /// The keyspaces that this one registers, if it is the default one.
    pub keyspaces: Vec<Keyspace>,
    /// The members that take over Consul's nodes, by the ids of the old ones.
    pub successors: BTreeMap<u64, u64>,
}
