//! The first members of a group, which `PEERS` records before the group's log starts.

use flotilla_machine::Membership;

use flotilla_keyspace::mvcc::first_members;
use flotilla_keyspace::sha256::Sha256;
use flotilla_proto::command::{self as pb, KeyspaceKind};

/// With what a group begins that is not in the log yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupBootstrap {
    /// Tells this group from an earlier one with the same id.
    pub creation: u64,
    /// Its first members.
    pub first: Membership,
    /// The kind of its keyspace.
    pub kind: KeyspaceKind,
}

impl GroupBootstrap {
    /// Of a keyspace that is registered.
    pub fn of(known: &pb::Keyspace) -> Self {
        Self {
            creation: known.creation,
            first: first_members(known),
            kind: known.kind(),
        }
    }
}

/// The id of the cluster that a keyspace is to its clients: no two keyspaces have one in common.
#[must_use]
pub fn cluster_of(cluster: u64, name: &str) -> u64 {
    let mut hasher = Sha256::new();
    hasher.update(&cluster.to_be_bytes());
    hasher.update(name.as_bytes());
    let digest = hasher.finalize();
    u64::from_be_bytes(*digest.first_chunk().expect("a digest has 32 bytes"))
}

/// The command that creates a keyspace beside the default one.
#[must_use]
pub fn registration(
    cluster: u64,
    first: &Membership,
    name: &str,
    kind: KeyspaceKind,
) -> pb::command::Op {
    pb::command::Op::RegisterKeyspace(pb::RegisterKeyspace {
        creation: cluster_of(cluster, name),
        first_voters: first.voters.iter().map(|id| id.0).collect(),
        name: name.to_owned(),
        kind: kind.into(),
    })
}
