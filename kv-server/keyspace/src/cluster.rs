//! The cluster around a keyspace as front ends see it: its members, and the disk of this one.

use std::pin::Pin;
use std::sync::Arc;

use flotilla_proto::etcdserverpb::{AlarmMember, Member};

use crate::auth::AuthState;
use crate::auth::protection::Protections;
use crate::{DataSize, Error};

/// The members of a cluster, and what this one has room for.
pub trait Cluster: Send + Sync + 'static {
    /// The members, ascending by id.
    fn members(&self) -> Vec<Member>;

    /// The alarms that are raised, and this member's own about its disk.
    fn alarms(&self) -> Vec<AlarmMember>;

    /// Whether a Consul datacenter is under the CORRUPT alarm of the whole cluster. Consul's API has no alarms, so the default keyspace
    /// lists and clears that alarm. For other keyspaces the result is false.
    fn has_corrupt_datacenter(&self) -> bool;

    /// Clears the alarms that [`Self::has_corrupt_datacenter`] reports, and returns whether there were any. After an error some may remain.
    fn disarm_datacenters(&self) -> Pin<Box<dyn Future<Output = Result<bool, Error>> + Send>>;

    /// The id of the cluster, if it is known.
    fn cluster_id(&self) -> Option<u64>;

    /// The kinds of access control that are on, in any keyspace or front end.
    fn protections(&self) -> Protections;

    /// Waits until this member has applied what the other etcd and Consul keyspaces have committed, so that [`Self::protections`] is
    /// current. It fails if one of them has not started here, or has no leader.
    fn catch_up_others(&self) -> Pin<Box<dyn Future<Output = Result<(), Error>> + Send>>;

    /// The users of each other etcd keyspace that has authentication enabled.
    fn other_users(&self) -> Vec<Arc<AuthState>>;

    /// Records durably that this member is about to request its own removal, or with `false` that the request was refused. Blocks.
    ///
    /// # Errors
    /// The record cannot be written.
    fn note_leaving(&self, is_leaving: bool) -> Result<(), Error>;

    /// The bytes of the keyspace on this member.
    fn data_size(&self) -> DataSize;

    /// The quota that these may not pass; 0 for none.
    fn quota_bytes(&self) -> u64;

    /// The bytes that the disk has left for the data, if that is known.
    fn room_bytes(&self) -> Option<u64>;

    /// Whether this member's log has no room for another segment, or the disk of the only member is full.
    fn lacks_room_for_logins(&self) -> bool;

    /// A client has read a backup of this keyspace to its end.
    fn backup_read(&self);

    /// A client has read a backup of a Consul datacenter to its end.
    fn datacenter_backup_read(&self, name: &str);

    /// The keyspaces that a backup of this one leaves out, as messages name them: `staging`, `dc1 (Consul)`, `bank (ranged)`.
    fn other_keyspaces(&self) -> Vec<String>;

    /// Asks that the space of removed data is given back.
    ///
    /// # Errors
    /// [`Error::Full`] on a disk without room for it.
    fn request_reclaim(&self) -> Result<(), Error>;

    /// True until that is done.
    ///
    /// # Errors
    /// As for [`Self::request_reclaim`].
    fn is_reclaiming(&self) -> Result<bool, Error>;
}
