//! The calls of a front end, as a trait, and etcd's rules for requests in front of one keyspace.
//!
//! Front ends (`server`) are generic over [`Api`]; [`EtcdApi`] implements it over a [`LinearKeyspace`] and the [`Cluster`] around it. It
//! opens no socket, and it streams nothing: watches have their own way, and a stream of keepalives, or of the parts of a range, is a
//! call for each of its messages.

pub(crate) mod admission;
mod etcd;
mod proofs;
#[cfg(test)]
pub(crate) mod testing;

use std::future::Future;

use tokio::sync::mpsc;

use crate::ApiError;
use crate::auth::Caller;
use crate::codec::WrittenKeys;
use crate::pb::etcdserverpb as pb;
use flotilla_keyspace::mvcc::Tally;

pub(crate) use etcd::is_sorted;
pub use etcd::{
    AllKeyspaces, ApiOptions, EtcdApi, IsManagementToken, RangeCursor, STORAGE_VERSION, VERSION,
};
pub use flotilla_keyspace::ids::{cluster_id, member_id, restored_cluster_id};
pub use flotilla_keyspace::{
    Cluster, DataSize, Keyspace, LinearKeyspace, LocalKeyspace, LocalState, Replica, ScanPool,
};
pub use proofs::Proofs;

/// The parts of a backup, as they are made.
pub type SnapshotParts = mpsc::Receiver<Result<pb::SnapshotResponse, ApiError>>;

macro_rules! unary_calls {
    ($($(#[$doc:meta])* $name:ident: $request:ident -> $response:ident;)*) => {
        /// The calls of etcd v3 that give one answer. Each answer's header is complete.
        pub trait Api: AuthApi {
            $($(#[$doc])*
            fn $name(
                &self,
                request: pb::$request,
            ) -> impl Future<Output = Result<pb::$response, ApiError>> + Send;)*

            /// The same, on behalf of a caller. Without one, calls are of nobody.
            #[must_use]
            fn called_by(&self, caller: Caller) -> Self
            where
                Self: Sized;

            /// Notes what the connection proves about the caller, and the caller's credentials for other keyspaces.
            #[doc(hidden)]
            fn set_evidence(&mut self, _transport: flotilla_http::Transport, _proofs: Option<std::sync::Arc<Proofs>>) {}

            /// Fails if only the users of another keyspace may administer the server.
            #[doc(hidden)]
            fn check_server_scope(&self) -> Result<(), ApiError> {
                Ok(())
            }

            /// True when this member is a learner, which serves next to nothing.
            fn is_learner(&self) -> bool;

            /// True when this member has joined as a store.
            #[doc(hidden)]
            fn is_store(&self) -> bool {
                false
            }

            /// True when a leader is known: calls that carry `hasleader` are refused otherwise.
            fn has_leader(&self) -> bool;

            /// Ends once no leader was known for about three election timeouts: streams that carry `hasleader` are
            /// ended then.
            fn leader_lost(&self) -> impl Future<Output = ()> + Send;

            /// As [`Self::range`]; the keys of a long list are written out, and not in the answer.
            fn range_list(
                &self,
                request: pb::RangeRequest,
            ) -> impl Future<Output = Result<(pb::RangeResponse, WrittenKeys), ApiError>> + Send;

            /// Begins a range that is answered in parts, all as of the revision at which the first is read.
            fn range_begin(
                &self,
                request: pb::RangeRequest,
            ) -> impl Future<Output = Result<RangeCursor, ApiError>> + Send;

            /// The next part of such a range, and where it goes on. The header is complete in the last one, and none is
            /// in those before; so are `more` and `count`.
            fn range_next(
                &self,
                cursor: RangeCursor,
            ) -> impl Future<Output = Result<(pb::RangeResponse, Option<RangeCursor>), ApiError>> + Send;

            /// Refuses a caller who may not read everything. While there are no users, everybody may; without an implementation nobody.
            fn check_root(&self) -> impl Future<Output = Result<(), ApiError>> + Send {
                async { Err(ApiError::PermissionDenied) }
            }

            /// A backup, part by part, and the keyspaces that it leaves out. That of the default keyspace leaves out none, unless the caller
            /// wants only this keyspace. Whoever does not read for a minute gets no more.
            fn snapshot(
                &self,
                is_keyspace_only: bool,
            ) -> impl Future<Output = Result<(SnapshotParts, Vec<String>), ApiError>> + Send;

            /// The limit on the operations in one list of a transaction. Without an implementation there is none.
            #[doc(hidden)]
            fn txn_ops_max(&self) -> usize {
                usize::MAX
            }

            /// The alarms, as this member knows them.
            fn alarms(&self) -> Vec<pb::AlarmMember>;

            /// False while the data of this member, or of the cluster, is known to be damaged.
            fn is_sound(&self) -> bool;

            /// The numbers of `/metrics`.
            fn gauges(&self) -> Gauges;

            /// Further numbers of `/metrics`. Without an implementation there are none.
            fn details(&self) -> Details {
                Details::default()
            }
        }
    };
}

unary_calls! {
    /// Reads a point or a range.
    range: RangeRequest -> RangeResponse;
    /// Writes a key.
    put: PutRequest -> PutResponse;
    /// Deletes a point or a range.
    delete_range: DeleteRangeRequest -> DeleteRangeResponse;
    /// Compares, then runs one of two lists, at one revision.
    txn: TxnRequest -> TxnResponse;
    /// Drops history.
    compact: CompactionRequest -> CompactionResponse;
    /// Creates a lease.
    lease_grant: LeaseGrantRequest -> LeaseGrantResponse;
    /// Ends a lease and its keys.
    lease_revoke: LeaseRevokeRequest -> LeaseRevokeResponse;
    /// Renews a lease, at the leader; the answer's TTL is 0 when there is no such lease.
    lease_keep_alive: LeaseKeepAliveRequest -> LeaseKeepAliveResponse;
    /// The rest of a lease's time; -1 for one that does not exist.
    lease_time_to_live: LeaseTimeToLiveRequest -> LeaseTimeToLiveResponse;
    /// All leases.
    lease_leases: LeaseLeasesRequest -> LeaseLeasesResponse;
    /// The members.
    member_list: MemberListRequest -> MemberListResponse;
    /// A new member, a learner or one that votes as soon as it holds the log.
    member_add: MemberAddRequest -> MemberAddResponse;
    /// A member leaves, for ever.
    member_remove: MemberRemoveRequest -> MemberRemoveResponse;
    /// Other peer URLs of a member.
    member_update: MemberUpdateRequest -> MemberUpdateResponse;
    /// A learner becomes a voter.
    member_promote: MemberPromoteRequest -> MemberPromoteResponse;
    /// This member, without consensus.
    status: StatusRequest -> StatusResponse;
    /// The alarms.
    alarm: AlarmRequest -> AlarmResponse;
    /// Nothing to do: space is reclaimed online.
    defragment: DefragmentRequest -> DefragmentResponse;
    /// A hash of all keys with their history, as of a revision.
    hash_kv: HashKvRequest -> HashKvResponse;
    /// A hash of all applied state.
    hash: HashRequest -> HashResponse;
    /// This version cannot become an older one, and says so.
    downgrade: DowngradeRequest -> DowngradeResponse;
    /// Hands leadership over to a voter; answered once that one leads.
    move_leader: MoveLeaderRequest -> MoveLeaderResponse;
}

macro_rules! auth_calls {
    ($($(#[$doc:meta])* $name:ident: $request:ident -> $response:ident;)*) => {
        /// The calls of etcd's Auth service. Each answer's header is complete.
        pub trait AuthApi: Send + Sync + 'static {
            $($(#[$doc])*
            fn $name(
                &self,
                request: pb::$request,
            ) -> impl Future<Output = Result<pb::$response, ApiError>> + Send;)*
        }
    };
}

auth_calls! {
    /// Every call needs a user from now on.
    auth_enable: AuthEnableRequest -> AuthEnableResponse;
    /// No call does any more.
    auth_disable: AuthDisableRequest -> AuthDisableResponse;
    /// Which of the two, and the revision of users and roles.
    auth_status: AuthStatusRequest -> AuthStatusResponse;
    /// A token for a name and a password.
    authenticate: AuthenticateRequest -> AuthenticateResponse;
    /// A new user.
    user_add: AuthUserAddRequest -> AuthUserAddResponse;
    /// The roles of a user.
    user_get: AuthUserGetRequest -> AuthUserGetResponse;
    /// All users.
    user_list: AuthUserListRequest -> AuthUserListResponse;
    /// A user is none any more.
    user_delete: AuthUserDeleteRequest -> AuthUserDeleteResponse;
    /// Another password; tokens of the user count no more.
    user_change_password: AuthUserChangePasswordRequest -> AuthUserChangePasswordResponse;
    /// A user gets a role.
    user_grant_role: AuthUserGrantRoleRequest -> AuthUserGrantRoleResponse;
    /// A user loses a role.
    user_revoke_role: AuthUserRevokeRoleRequest -> AuthUserRevokeRoleResponse;
    /// A new role.
    role_add: AuthRoleAddRequest -> AuthRoleAddResponse;
    /// The permissions of a role.
    role_get: AuthRoleGetRequest -> AuthRoleGetResponse;
    /// All roles.
    role_list: AuthRoleListRequest -> AuthRoleListResponse;
    /// A role is none any more, of nobody.
    role_delete: AuthRoleDeleteRequest -> AuthRoleDeleteResponse;
    /// A role gets a permission, or another kind of one that it has.
    role_grant_permission: AuthRoleGrantPermissionRequest -> AuthRoleGrantPermissionResponse;
    /// A role loses a permission.
    role_revoke_permission: AuthRoleRevokePermissionRequest -> AuthRoleRevokePermissionResponse;
}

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
