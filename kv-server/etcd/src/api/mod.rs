//! etcd's rules for requests in front of one keyspace.
//!
//! [`EtcdApi`] has a method for each call, over a [`LocalKeyspace`] and the [`Cluster`] around it. It opens no socket, and it streams
//! nothing: watches have their own way, and a stream of keepalives, or of the parts of a range, is a call for each of its messages.

pub(crate) mod admission;
mod etcd;
mod proofs;
#[cfg(test)]
pub(crate) mod testing;

use tokio::sync::mpsc;

use crate::ApiError;
use crate::pb::etcdserverpb as pb;
use flotilla_keyspace::mvcc::Tally;

pub(crate) use etcd::RangeCursor;
pub(crate) use etcd::is_sorted;
pub use etcd::{AllKeyspaces, ApiOptions, EtcdApi, IsManagementToken, STORAGE_VERSION, VERSION};
pub use flotilla_keyspace::ids::{cluster_id, member_id, restored_cluster_id};
pub use flotilla_keyspace::{Cluster, DataSize, LocalKeyspace, LocalState, Replica, ScanPool};
pub use proofs::Proofs;

/// The parts of a backup, as they are made.
pub type SnapshotParts = mpsc::Receiver<Result<pb::SnapshotResponse, ApiError>>;

/// Facts of a member that are not among its [`Gauges`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Details {
    /// Its id.
    pub member: u64,
    /// The bytes that the disk has left for the data, where that is known.
    pub room_bytes: Option<u64>,
    /// How many operations it has seen.
    pub tally: Tally,
    /// Linearizable reads that timed out while they waited for a quorum.
    pub slow_read_indexes: u64,
    /// Linearizable reads whose wait for a quorum failed for another reason.
    pub failed_read_indexes: u64,
}

/// Numbers about the group and the store at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Gauges {
    /// A leader is known.
    pub has_leader: bool,
    /// This member leads.
    pub is_leader: bool,
    /// This member has no vote.
    pub is_learner: bool,
    /// How often a leader was seen to begin.
    pub leader_changes: u64,
    /// The commit index.
    pub committed: u64,
    /// The applied index.
    pub applied: u64,
    /// Proposals that wait for an answer.
    pub proposals_pending: u64,
    /// Proposals that got no answer of the state machine.
    pub proposals_failed: u64,
    /// The bytes of the data.
    pub data_size: DataSize,
    /// The bound of its bytes; 0 for no quota.
    pub quota_bytes: u64,
    /// The alarm of that kind is raised, whoever it is of.
    pub no_space: bool,
    /// The same.
    pub corrupt: bool,
    /// The newest revision.
    pub revision: i64,
    /// The compaction floor.
    pub compact_revision: i64,
    /// The log was begun anew after damage, and has not caught up.
    pub guarded: bool,
}
