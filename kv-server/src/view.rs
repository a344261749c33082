//! The deprecated trait [`View`], for programs written against release `eb54525`.
//!
//! The server does not use it. Every method is `#[inline]`, so that only programs that call it compile it to machine code.
#![expect(deprecated, reason = "this module implements the deprecated API")]

use std::sync::Arc;

use bytes::Bytes;
use flotilla_etcd::ApiError;
use flotilla_keyspace::DataSize;
use flotilla_keyspace::auth::AuthState;
use flotilla_keyspace::lease::Renewal;
use flotilla_keyspace::mvcc::{self, Backup, LeaseInfo, ListShare, RangePart};
use flotilla_node::NodeView;
use flotilla_proto::etcdserverpb as pb;
use flotilla_proto::mvccpb::KeyValue;
use raft_log::{NodeId, Term};

/// Reads the state that this member has applied, without a read barrier or a permission check. Response headers carry only the revision.
///
/// `EtcdApi::new` accepts a [`NodeView`], but no other implementation of this trait. To serve your own storage, implement
/// [`LinearKeyspace`](flotilla_keyspace::LinearKeyspace) and call [`EtcdApi::over`](flotilla_etcd::api::EtcdApi::over).
///
/// [`Cluster`](flotilla_keyspace::Cluster) has five methods of the same names, which `NodeView` also has as inherent methods.
#[deprecated(note = "use `api::Cluster`, and the `store` and `lessor` of `node::Keyspace`")]
pub trait View: Send + Sync + 'static {
    /// Validates a range request.
    fn check_range(&self, request: &pb::RangeRequest) -> Result<(), ApiError>;

    /// Validates a put request.
    fn check_put(&self, request: &pb::PutRequest) -> Result<(), ApiError>;

    /// Validates a delete request.
    fn check_delete(&self, request: &pb::DeleteRangeRequest) -> Result<(), ApiError>;

    /// Validates a transaction, including its number of operations.
    fn check_txn(&self, request: &pb::TxnRequest, max_txn_ops: usize) -> Result<(), ApiError>;

    /// Reads a key or a range.
    fn range(&self, request: &pb::RangeRequest) -> Result<pb::RangeResponse, ApiError>;

    /// See [`mvcc::Store::range_at_once`].
    fn range_at_once(&self, request: &pb::RangeRequest) -> Option<pb::RangeResponse>;

    /// See [`mvcc::Store::list_in_shares`].
    fn list_in_shares(&self, request: &pb::RangeRequest) -> Option<[ListShare; 2]>;

    /// See [`mvcc::Store::list`].
    fn list(
        &self,
        request: &pb::RangeRequest,
        write: &mut dyn FnMut(KeyValue),
    ) -> Result<pb::RangeResponse, ApiError>;

    /// See [`mvcc::Store::range_part`].
    fn range_part(
        &self,
        request: &pb::RangeRequest,
        keys_max: usize,
        bytes_max: usize,
    ) -> Result<RangePart, ApiError>;

    /// Runs a read-only transaction on one snapshot.
    fn read_txn(&self, request: &pb::TxnRequest) -> Result<pb::TxnResponse, ApiError>;

    /// The current revision.
    fn revision(&self) -> i64;

    /// The compacted revision. Reads below it fail.
    fn compact_revision(&self) -> i64;

    /// The revision of the last compaction that has finished removing history.
    fn finished_compact_revision(&self) -> i64;

    /// The lease with this id, if it exists.
    fn lease(&self, id: i64) -> Option<LeaseInfo>;

    /// The remaining TTL of a lease in seconds, if this member knows its deadline.
    fn lease_remaining(&self, id: i64) -> Option<i64>;

    /// True if this member tracks lease deadlines as the leader of `term`.
    fn lease_leads_in(&self, term: u64) -> bool;

    /// Renews a lease; see [`crate::lease::Lessor::renew`].
    fn lease_renew(&self, id: i64, settled: u64) -> Renewal;

    /// Requests a checkpoint of the remaining TTLs of all leases.
    fn lease_record_rests(&self);

    /// True once that checkpoint is applied.
    fn lease_rests_recorded(&self) -> bool;

    /// The ids of all leases.
    fn leases(&self) -> Vec<i64>;

    /// The keys attached to a lease, sorted.
    fn lease_keys(&self, id: i64) -> Result<Vec<Bytes>, ApiError>;

    /// A hash of all applied state.
    fn state_hash(&self) -> Result<u64, ApiError>;

    /// A snapshot of all applied state, to be written as a backup.
    fn backup(&self) -> Result<Backup, ApiError>;

    /// A hash of all versions up to `revision`; 0 means the current revision.
    fn hash_kv(&self, revision: i64) -> Result<pb::HashKvResponse, ApiError>;

    /// The members, sorted by id.
    fn members(&self) -> Vec<pb::Member>;

    /// True if the member is promoted to voter automatically once it has caught up.
    fn joins_as_voter(&self, id: u64) -> bool;

    /// The size of the keyspace on this member.
    fn data_size(&self) -> DataSize;

    /// The storage quota in bytes; 0 means no quota.
    fn quota_bytes(&self) -> u64;

    /// Fails if this member has no space for about `bytes` more bytes.
    fn check_space(&self, bytes: usize) -> Result<(), ApiError>;

    /// Fails while a corruption alarm is raised for this member or for the cluster.
    fn check_sound(&self) -> Result<(), ApiError>;

    /// The raised alarms, plus `NOSPACE` if this member's disk is full.
    fn alarms(&self) -> Vec<pb::AlarmMember>;

    /// True if authentication is enabled. The default is false.
    fn auth_enabled(&self) -> bool {
        false
    }

    /// The users and roles. The default is none.
    fn auth(&self) -> Arc<AuthState> {
        Arc::default()
    }
}

impl View for NodeView {
    #[inline]
    fn check_range(&self, request: &pb::RangeRequest) -> Result<(), ApiError> {
        Ok(mvcc::check_range(request)?)
    }

    #[inline]
    fn check_put(&self, request: &pb::PutRequest) -> Result<(), ApiError> {
        Ok(mvcc::check_put(request)?)
    }

    #[inline]
    fn check_delete(&self, request: &pb::DeleteRangeRequest) -> Result<(), ApiError> {
        Ok(mvcc::check_delete(request)?)
    }

    #[inline]
    fn check_txn(&self, request: &pb::TxnRequest, max_txn_ops: usize) -> Result<(), ApiError> {
        Ok(mvcc::check_txn(request, max_txn_ops)?)
    }

    #[inline]
    fn range(&self, request: &pb::RangeRequest) -> Result<pb::RangeResponse, ApiError> {
        Ok(self.as_ref().store.range(request)?)
    }

    #[inline]
    fn range_at_once(&self, request: &pb::RangeRequest) -> Option<pb::RangeResponse> {
        self.as_ref().store.range_at_once(request)
    }

    #[inline]
    fn list_in_shares(&self, request: &pb::RangeRequest) -> Option<[ListShare; 2]> {
        self.as_ref().store.list_in_shares(request)
    }

    #[inline]
    fn list(
        &self,
        request: &pb::RangeRequest,
        write: &mut dyn FnMut(KeyValue),
    ) -> Result<pb::RangeResponse, ApiError> {
        Ok(self.as_ref().store.list(request, write)?)
    }

    #[inline]
    fn range_part(
        &self,
        request: &pb::RangeRequest,
        keys_max: usize,
        bytes_max: usize,
    ) -> Result<RangePart, ApiError> {
        Ok(self
            .as_ref()
            .store
            .range_part(request, keys_max, bytes_max)?)
    }

    #[inline]
    fn read_txn(&self, request: &pb::TxnRequest) -> Result<pb::TxnResponse, ApiError> {
        Ok(self.as_ref().store.read_txn(request)?)
    }

    #[inline]
    fn revision(&self) -> i64 {
        self.as_ref().store.revision()
    }

    #[inline]
    fn compact_revision(&self) -> i64 {
        self.as_ref().store.compact_revision()
    }

    #[inline]
    fn finished_compact_revision(&self) -> i64 {
        self.as_ref().store.finished_compact_revision()
    }

    #[inline]
    fn lease(&self, id: i64) -> Option<LeaseInfo> {
        self.as_ref().store.lease(id)
    }

    #[inline]
    fn lease_remaining(&self, id: i64) -> Option<i64> {
        let (_, remaining) = self.as_ref().lessor.time_to_live(id)?;
        Some(remaining)
    }

    #[inline]
    fn lease_leads_in(&self, term: u64) -> bool {
        self.as_ref().lessor.leads_in(Term(term))
    }

    #[inline]
    fn lease_renew(&self, id: i64, settled: u64) -> Renewal {
        self.as_ref().lessor.renew(id, settled)
    }

    #[inline]
    fn lease_record_rests(&self) {
        self.as_ref().lessor.record_rests();
    }

    #[inline]
    fn lease_rests_recorded(&self) -> bool {
        self.as_ref().lessor.are_rests_recorded()
    }

    #[inline]
    fn leases(&self) -> Vec<i64> {
        let leases = self.as_ref().store.leases();
        leases.into_iter().map(|lease| lease.id).collect()
    }

    #[inline]
    fn lease_keys(&self, id: i64) -> Result<Vec<Bytes>, ApiError> {
        Ok(self.as_ref().store.lease_keys(id)?)
    }

    #[inline]
    fn state_hash(&self) -> Result<u64, ApiError> {
        Ok(self.as_ref().store.state_hash()?)
    }

    #[inline]
    fn backup(&self) -> Result<Backup, ApiError> {
        Ok(self.as_ref().store.backup()?)
    }

    #[inline]
    fn hash_kv(&self, revision: i64) -> Result<pb::HashKvResponse, ApiError> {
        Ok(self.as_ref().store.hash_kv(revision)?)
    }

    #[inline]
    fn members(&self) -> Vec<pb::Member> {
        flotilla_keyspace::Cluster::members(self)
    }

    #[inline]
    fn joins_as_voter(&self, id: u64) -> bool {
        let member = self.as_ref().members.member(NodeId(id));
        member.is_some_and(|member| member.joins_as_voter)
    }

    #[inline]
    fn data_size(&self) -> DataSize {
        flotilla_keyspace::Cluster::data_size(self)
    }

    #[inline]
    fn quota_bytes(&self) -> u64 {
        flotilla_keyspace::Cluster::quota_bytes(self)
    }

    #[inline]
    fn check_space(&self, bytes: usize) -> Result<(), ApiError> {
        Ok(flotilla_keyspace::Cluster::check_space(self, bytes)?)
    }

    #[inline]
    fn check_sound(&self) -> Result<(), ApiError> {
        match self.as_ref().store.is_corrupt(self.member_id()) {
            true => Err(ApiError::Corrupt),
            false => Ok(()),
        }
    }

    #[inline]
    fn alarms(&self) -> Vec<pb::AlarmMember> {
        flotilla_keyspace::Cluster::alarms(self)
    }

    #[inline]
    fn auth_enabled(&self) -> bool {
        self.as_ref().store.auth_enabled()
    }

    #[inline]
    fn auth(&self) -> Arc<AuthState> {
        self.as_ref().store.auth()
    }
}
