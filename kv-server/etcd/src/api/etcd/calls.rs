//! The calls: checks before a request, and what is asked of keyspace and cluster for it.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::sleep;

use super::{
    CommandResult, EtcdApi, Op, RangeCursor, STORAGE_VERSION, VERSION, downgrade, expect_output,
};
use crate::ApiError;
use crate::api::admission::LEADER_LOST_LOOKS;
use crate::api::{Details, Gauges, Proofs, SnapshotParts};
use crate::auth::Caller;
use crate::codec::{KeyWriter, WrittenKeys};
use crate::pb::command::SetAlarm;
use crate::pb::etcdserverpb as pb;
use crate::pb::peer::member_call;
use flotilla_keyspace::mvcc::{self, BackupSource};
use pb::request_op::Request as OpKind;

/// How often a physical compaction, or a defragmentation, looks whether it is done.
const COMPACT_POLL: Duration = Duration::from_millis(10);

impl EtcdApi {
    /// Refuses a range before anything is read.
    fn check_range(&self, request: &pb::RangeRequest) -> Result<(), ApiError> {
        check_sort(request)?;
        mvcc::check_range(request)?;
        Ok(self.keyspace().check_sound()?)
    }

    /// Reads a point or a range.
    pub async fn range(&self, request: pb::RangeRequest) -> Result<pb::RangeResponse, ApiError> {
        self.check_range(&request)?;
        if !request.serializable {
            self.linearizable().await?;
        }
        let mut response = self.as_caller().await?.range(request).await?;
        self.complete(&mut response.header);
        Ok(response)
    }

    /// As [`Self::range`]; the keys of a long list are written out, and not in the answer.
    pub(crate) async fn range_list(
        &self,
        request: pb::RangeRequest,
    ) -> Result<(pb::RangeResponse, WrittenKeys), ApiError> {
        self.check_range(&request)?;
        if !request.serializable {
            self.linearizable().await?;
        }
        let listed = self.as_caller().await?.list::<KeyWriter>(request).await;
        let (mut response, keys) = listed?;
        self.complete(&mut response.header);
        Ok((response, keys.finish()))
    }

    /// Begins a range that is answered in parts, all as of the revision at which the first is read.
    pub(crate) async fn range_begin(
        &self,
        request: pb::RangeRequest,
    ) -> Result<RangeCursor, ApiError> {
        self.check_range(&request)?;
        let (serializable, target) = (request.serializable, self.options.max_request_bytes);
        let mut cursor = RangeCursor::new(request, target)?;
        if !serializable {
            self.linearizable().await?;
        }
        cursor.begin(self.access().await?)?;
        Ok(cursor)
    }

    /// The next part of such a range, and where it goes on. The header is complete in the last one, and none is
    /// in those before; so are `more` and `count`.
    pub(crate) async fn range_next(
        &self,
        cursor: RangeCursor,
    ) -> Result<(pb::RangeResponse, Option<RangeCursor>), ApiError> {
        self.keyspace().check_sound()?;
        let (mut response, cursor) = cursor.next(self.keyspace()).await?;
        if response.header.is_some() {
            self.complete(&mut response.header);
        }
        Ok((response, cursor))
    }

    /// Refuses a caller who may not read everything. While there are no users, everybody may.
    pub async fn check_root(&self) -> Result<(), ApiError> {
        Ok(self.access().await?.root()?)
    }

    /// Writes a key.
    pub async fn put(&self, request: pb::PutRequest) -> Result<pb::PutResponse, ApiError> {
        mvcc::check_put(&request)?;
        self.keyspace().check_sound()?;
        expect_output!(self, self.propose(Op::Put(request)).await?, Put)
    }

    /// Deletes a point or a range.
    pub async fn delete_range(
        &self,
        request: pb::DeleteRangeRequest,
    ) -> Result<pb::DeleteRangeResponse, ApiError> {
        mvcc::check_delete(&request)?;
        self.keyspace().check_sound()?;
        let output = self.propose(Op::DeleteRange(request)).await?;
        expect_output!(self, output, DeleteRange)
    }

    /// Compares, then runs one of two lists, at one revision.
    pub async fn txn(&self, request: pb::TxnRequest) -> Result<pb::TxnResponse, ApiError> {
        mvcc::check_txn(&request, self.options.max_txn_ops)?;
        self.keyspace().check_sound()?;
        let Some(serializable) = read_only(&request)? else {
            return expect_output!(self, self.propose(Op::Txn(request)).await?, Txn);
        };
        if !serializable {
            self.linearizable().await?;
        }
        let mut response = self.as_caller().await?.read_txn(request).await?;
        self.complete(&mut response.header);
        Ok(response)
    }

    /// Drops history.
    pub async fn compact(
        &self,
        request: pb::CompactionRequest,
    ) -> Result<pb::CompactionResponse, ApiError> {
        self.keyspace().check_sound()?;
        self.access().await?.root()?;
        let (revision, physical) = (request.revision, request.physical);
        let output = self.propose(Op::Compact(request)).await?;
        // The caller's deadline bounds this wait: a connection that ends drops it.
        while physical && self.keyspace().revisions().removed < revision {
            sleep(COMPACT_POLL).await;
        }
        expect_output!(self, output, Compact)
    }

    /// Ends a lease and its keys.
    pub async fn lease_revoke(
        &self,
        request: pb::LeaseRevokeRequest,
    ) -> Result<pb::LeaseRevokeResponse, ApiError> {
        self.keyspace().check_sound()?;
        self.access().await?.known()?;
        let output = self.propose(Op::LeaseRevoke(request)).await?;
        expect_output!(self, output, LeaseRevoke)
    }

    /// All leases.
    pub(crate) async fn lease_leases(
        &self,
        _request: pb::LeaseLeasesRequest,
    ) -> Result<pb::LeaseLeasesResponse, ApiError> {
        self.linearizable().await?;
        let leases = self.as_caller().await?.leases().await?;
        let leases = leases.into_iter().map(|id| pb::LeaseStatus { id });
        Ok(pb::LeaseLeasesResponse {
            header: self.header(),
            leases: leases.collect(),
        })
    }

    /// The members.
    pub async fn member_list(
        &self,
        request: pb::MemberListRequest,
    ) -> Result<pb::MemberListResponse, ApiError> {
        if request.linearizable {
            self.linearizable().await?;
        }
        self.access().await?.known()?;
        Ok(pb::MemberListResponse {
            header: self.header_at(0),
            members: self.cluster.members(),
        })
    }

    /// A new member, a learner or one that votes as soon as it holds the log.
    pub(crate) async fn member_add(
        &self,
        request: pb::MemberAddRequest,
    ) -> Result<pb::MemberAddResponse, ApiError> {
        self.learn_protections().await?;
        let permit = self.permit().await?;
        self.add_member(permit, request).await
    }

    /// A member leaves, for ever.
    pub(crate) async fn member_remove(
        &self,
        request: pb::MemberRemoveRequest,
    ) -> Result<pb::MemberRemoveResponse, ApiError> {
        let permit = self.permit().await?;
        let remove = member_call::Op::Remove(request.id);
        let members = self.change_members(permit, remove).await?;
        let header = self.header_at(0);
        Ok(pb::MemberRemoveResponse { header, members })
    }

    /// Other peer URLs of a member.
    pub(crate) async fn member_update(
        &self,
        request: pb::MemberUpdateRequest,
    ) -> Result<pb::MemberUpdateResponse, ApiError> {
        let permit = self.permit().await?;
        self.update_member(permit, request).await
    }

    /// A learner becomes a voter.
    pub(crate) async fn member_promote(
        &self,
        request: pb::MemberPromoteRequest,
    ) -> Result<pb::MemberPromoteResponse, ApiError> {
        let permit = self.permit().await?;
        let promote = member_call::Op::Promote(request.id);
        let members = self.change_members(permit, promote).await?;
        let header = self.header_at(0);
        Ok(pb::MemberPromoteResponse { header, members })
    }

    /// This member, without consensus.
    pub async fn status(
        &self,
        _request: pb::StatusRequest,
    ) -> Result<pb::StatusResponse, ApiError> {
        self.access().await?.known()?;
        let group = self.keyspace().status();
        let size = self.cluster.data_size();
        let number = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
        let mut errors = Vec::new();
        if group.leader.is_none() {
            errors.push(ApiError::NoLeader.to_string());
        }
        errors.extend(self.cluster.alarms().into_iter().map(|raised| {
            let alarm = raised.alarm().as_str_name();
            format!("memberID:{} alarm:{alarm} ", raised.member_id)
        }));
        Ok(pb::StatusResponse {
            header: self.header(),
            version: VERSION.to_owned(),
            db_size: number(size.bytes),
            leader: group.leader.map_or(0, |leader| leader.0),
            raft_index: group.commit.0,
            raft_term: group.term.0,
            raft_applied_index: group.applied.0,
            errors,
            // JSON leaves out what is 0, and scripts look for this also where there is no key yet.
            db_size_in_use: number(size.in_use.max(1)),
            is_learner: self.is_learner(),
            storage_version: STORAGE_VERSION.to_owned(),
            db_size_quota: number(self.cluster.quota_bytes()),
            downgrade_info: Some(pb::DowngradeInfo::default()),
        })
    }

    /// The alarms.
    pub async fn alarm(&self, request: pb::AlarmRequest) -> Result<pb::AlarmResponse, ApiError> {
        let access = self.access().await?;
        // Consul's API has no alarms, so this one also stands for the same alarm of the datacenters.
        let of_cluster = pb::AlarmMember {
            member_id: 0,
            alarm: pb::AlarmType::Corrupt.into(),
        };
        if request.action != i32::from(pb::alarm_request::AlarmAction::Get) {
            access.root()?;
            let command = SetAlarm {
                request: Some(request),
                automatic: false,
            };
            let output = self.propose(Op::SetAlarm(command)).await?;
            let mut response: pb::AlarmResponse = expect_output!(self, output, Alarm)?;
            if request.action() == pb::alarm_request::AlarmAction::Deactivate
                && (request.member_id, request.alarm) == (of_cluster.member_id, of_cluster.alarm)
            {
                let disarmed = self.cluster.disarm_datacenters();
                let disarmed = tokio::time::timeout(self.options.request_timeout(), disarmed);
                if super::in_time(disarmed.await)? {
                    response.alarms = vec![of_cluster];
                }
            }
            return Ok(response);
        }
        access.known()?;
        self.linearizable().await?;
        let mut alarms = self.cluster.alarms();
        if self.cluster.has_corrupt_datacenter() && !alarms.contains(&of_cluster) {
            alarms.push(of_cluster);
        }
        alarms.retain(|raised| [raised.alarm, pb::AlarmType::None.into()].contains(&request.alarm));
        Ok(pb::AlarmResponse {
            header: self.header(),
            alarms,
        })
    }

    /// A hash of all keys with their history, as of a revision.
    pub(crate) async fn hash_kv(
        &self,
        request: pb::HashKvRequest,
    ) -> Result<pb::HashKvResponse, ApiError> {
        self.access().await?.root()?;
        let mut response = self.keyspace().hash_kv(request.revision).await?;
        self.complete(&mut response.header);
        // That of nothing is 0, which JSON leaves out.
        response.hash = response.hash.max(1);
        Ok(response)
    }

    /// A hash of all applied state.
    pub async fn hash(&self, _request: pb::HashRequest) -> Result<pb::HashResponse, ApiError> {
        self.access().await?.root()?;
        let hash = self.keyspace().state_hash().await?;
        Ok(pb::HashResponse {
            header: self.header(),
            // Both halves count.
            hash: (hash ^ (hash >> 32)) as u32,
        })
    }

    /// This version cannot become an older one, and says so.
    pub(crate) async fn downgrade(
        &self,
        request: pb::DowngradeRequest,
    ) -> Result<pb::DowngradeResponse, ApiError> {
        self.access().await?.root()?;
        self.linearizable().await?;
        Err(downgrade::refusal(&request))
    }

    /// Hands leadership over to a voter; answered once that one leads.
    pub(crate) async fn move_leader(
        &self,
        request: pb::MoveLeaderRequest,
    ) -> Result<pb::MoveLeaderResponse, ApiError> {
        self.access().await?.root()?;
        self.hand_over(request.target_id).await?;
        Ok(pb::MoveLeaderResponse {
            header: self.header(),
        })
    }

    /// Reclaims the space of removed data, and waits until that is done.
    pub async fn defragment(
        &self,
        _request: pb::DefragmentRequest,
    ) -> Result<pb::DefragmentResponse, ApiError> {
        self.access().await?.root()?;
        // All keyspaces share the engine.
        if !self.keyspace().auth_enabled() {
            self.check_server_scope()?;
        }
        self.cluster.request_reclaim()?;
        // As for a compaction, the caller's deadline bounds the wait.
        while self.cluster.is_reclaiming()? {
            sleep(COMPACT_POLL).await;
        }
        // As etcd's, without a header.
        Ok(pb::DefragmentResponse::default())
    }

    /// The same, on behalf of a caller. Without one, calls are of nobody.
    #[must_use]
    pub fn called_by(&self, caller: Caller) -> Self {
        Self {
            shared: Arc::clone(&self.shared),
            caller,
            transport: self.transport,
            proofs: self.proofs.clone(),
        }
    }

    /// Notes what the connection proves about the caller, and the caller's credentials for other keyspaces.
    pub(crate) fn set_evidence(
        &mut self,
        transport: flotilla_http::Transport,
        proofs: Option<Arc<Proofs>>,
    ) {
        (self.transport, self.proofs) = (transport, proofs);
    }

    /// Fails if only the users of another keyspace may administer the server.
    pub(crate) fn check_server_scope(&self) -> Result<(), ApiError> {
        if self.options.changes_members || !self.cluster.protections().users {
            return Ok(());
        }
        let text = "flotilla: this request concerns the whole server; send it to the default keyspace, as root";
        Err(ApiError::Other(
            tonic::Code::PermissionDenied,
            text.to_owned(),
        ))
    }

    /// True when this member has joined as a store.
    #[must_use]
    pub(crate) fn is_store(&self) -> bool {
        multiraft::store_members::is_store(self.keyspace().status().node)
    }

    /// True when this member is a learner, which serves next to nothing.
    #[must_use]
    pub fn is_learner(&self) -> bool {
        self.keyspace().is_learner()
    }

    /// True when a leader is known: calls that carry `hasleader` are refused otherwise.
    #[must_use]
    pub(crate) fn has_leader(&self) -> bool {
        self.admission.has_leader()
    }

    /// Ends once no leader was known for about three election timeouts: streams that carry `hasleader` are
    /// ended then.
    pub(crate) async fn leader_lost(&self) {
        let mut looks = 0;
        while looks < LEADER_LOST_LOOKS {
            sleep(Duration::from_millis(self.options.election_ms)).await;
            looks = if self.has_leader() { 0 } else { looks + 1 };
        }
    }

    /// A backup, part by part, and the keyspaces that it leaves out. That of the default keyspace leaves out none, unless the caller
    /// wants only this keyspace. Whoever does not read for a minute gets no more.
    pub async fn snapshot(
        &self,
        is_keyspace_only: bool,
    ) -> Result<(SnapshotParts, Vec<String>), ApiError> {
        self.check_known_protections().await?;
        // The default keyspace alone has the hashes of SQL's passwords.
        if self.options.changes_members && self.keyspace().users().postgres_has_password() {
            self.check_databases().await?;
        }
        self.keyspace().check_sound()?;
        let all = self.all_keyspaces.clone().filter(|_| !is_keyspace_only);
        if let Some(all) = all.filter(|all| all.has_others()) {
            self.check_owner().await?;
            return Ok((self.snapshots.start_all(all)?, Vec::new()));
        }
        let group = self.keyspace().status();
        if group.leader.is_none() && group.applied < group.last_index {
            // Which of those were acknowledged only a leader can tell.
            return Err(ApiError::Other(
                tonic::Code::Unavailable,
                format!(
                    "flotilla: cannot take a backup: there is no leader, and this member may lack acknowledged writes: its log ends \
                     with entry {}, and it has applied {}; start the other members, or see `flotilla recover` if they are permanently \
                     lost",
                    group.last_index, group.applied
                ),
            ));
        }
        let source = BackupSource {
            cluster: self.options.cluster_id,
            member: self.options.member_id,
        };
        let keyspace = self.keyspace().clone();
        let cluster = Arc::clone(&self.cluster);
        let read = move || cluster.backup_read();
        let guardian = self.admission.guardian().map(|one| one.keyspace.clone());
        let take = move || match guardian {
            Some(default) => Ok(keyspace.backup()?.guarded_by(default.backup()?)),
            None => keyspace.backup(),
        };
        let parts = self.snapshots.start(take, source, read)?;
        Ok((parts, self.cluster.other_keyspaces()))
    }

    /// The limit on the operations in one list of a transaction.
    #[must_use]
    pub(crate) fn txn_ops_max(&self) -> usize {
        self.options.max_txn_ops
    }

    /// The alarms, as this member knows them.
    #[must_use]
    pub fn alarms(&self) -> Vec<pb::AlarmMember> {
        self.cluster.alarms()
    }

    /// False while the data of this member, or of the cluster, is known to be damaged.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        match self.keyspace().check_sound() {
            Err(flotilla_keyspace::Error::Refused(_)) => self.is_store(),
            checked => checked.is_ok(),
        }
    }

    /// The numbers of `/metrics`.
    #[must_use]
    pub fn gauges(&self) -> Gauges {
        let group = self.keyspace().status();
        let revisions = self.keyspace().revisions();
        let alarms = self.cluster.alarms();
        let raised = |kind| alarms.iter().any(|raised| raised.alarm() == kind);
        Gauges {
            has_leader: group.leader.is_some(),
            is_leader: group.leader == Some(group.node),
            is_learner: group.learners.contains(&group.node),
            leader_changes: group.leader_changes,
            no_space: raised(pb::AlarmType::Nospace),
            corrupt: raised(pb::AlarmType::Corrupt),
            committed: group.commit.0,
            applied: group.applied.0,
            proposals_pending: self.pending.load(Ordering::Relaxed),
            proposals_failed: self.failed.load(Ordering::Relaxed),
            data_size: self.cluster.data_size(),
            quota_bytes: self.cluster.quota_bytes(),
            revision: revisions.newest,
            compact_revision: revisions.compacted,
            guarded: group.guarded,
        }
    }

    /// Further numbers of `/metrics`.
    #[must_use]
    pub(crate) fn details(&self) -> Details {
        Details {
            member: self.options.member_id,
            room_bytes: self.cluster.room_bytes(),
            tally: self.keyspace().tally(),
            slow_read_indexes: self.slow_read_indexes.load(Ordering::Relaxed),
            failed_read_indexes: self.failed_read_indexes.load(Ordering::Relaxed),
        }
    }
}

fn check_sort(request: &pb::RangeRequest) -> Result<(), ApiError> {
    use pb::range_request::{SortOrder, SortTarget};
    let known = SortOrder::try_from(request.sort_order).is_ok()
        && SortTarget::try_from(request.sort_target).is_ok();
    if known {
        Ok(())
    } else {
        Err(ApiError::InvalidSortOption)
    }
}

/// For a transaction of ranges only, whether all of them may be stale; none for one that may write. A nested
/// transaction counts as a write.
fn read_only(request: &pb::TxnRequest) -> Result<Option<bool>, ApiError> {
    let (mut serializable, mut reads) = (true, true);
    for op in request.success.iter().chain(&request.failure) {
        match &op.request {
            Some(OpKind::RequestRange(range)) => {
                check_sort(range)?;
                serializable &= range.serializable;
            }
            _ => reads = false,
        }
    }
    Ok(reads.then_some(serializable))
}
