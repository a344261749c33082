//! The gRPC services over an [`EtcdApi`]: KV, Cluster, Maintenance and health. They translate and count, nothing else. The
//! Lease service, which streams, has a file of its own, and so has the Auth service.

use std::pin::Pin;
use std::sync::Arc;

use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderName};
use prost::Message;
use tokio::sync::SemaphorePermit;
use tokio::time::Instant;
use tokio_stream::{Stream, StreamExt};
use tonic::{Code, Request, Response, Status};

use super::calls::{Answer, Calls, Outcome};
use super::methods::Call;
use super::range::Chunks;
use super::series::RequestType;
use super::snapshot::Parts;
use super::ui::Read;
use crate::ApiError;
use crate::api::admission::Needs;
use crate::api::{EtcdApi, is_sorted};
use crate::auth::Caller;
use crate::codec::WrittenKeys;
use crate::pb::etcdserverpb as pb;
use crate::pb::health::health_check_response::ServingStatus;
use crate::pb::health::health_server::Health;
use crate::pb::health::{HealthCheckRequest, HealthCheckResponse};
use flotilla_http::{ConnectionInfo, Transport};
use pb::request_op::Request as OpKind;

// Names that each call is asked for; a name that is made once is found for a fraction of what a text costs.
static TOKEN: HeaderName = HeaderName::from_static("token");
static GATEWAY_ACCEPT: HeaderName = HeaderName::from_static("grpcgateway-accept");
static HAS_LEADER: HeaderName = HeaderName::from_static("hasleader");

/// What a request says of who sent it: a token in the metadata, where etcd's clients and its gateway put theirs, and the
/// certificate of the connection. A gateway's certificate is not that of who uses it.
pub(super) fn caller_of<T>(request: &Request<T>) -> Caller {
    let headers: &HeaderMap = request.metadata().as_ref();
    let text = |name: &HeaderName| headers.get(name).and_then(|value| value.to_str().ok());
    let token = text(&TOKEN).or_else(|| {
        let token = text(&AUTHORIZATION)?;
        Some(token.strip_prefix("Bearer ").unwrap_or(token))
    });
    let connection = request.extensions().get::<ConnectionInfo>();
    let name = connection.and_then(|connection| connection.common_name.clone());
    Caller {
        token: token.map(Arc::from),
        common_name: name.filter(|_| !headers.contains_key(&GATEWAY_ACCEPT)),
    }
}

/// One api as gRPC services.
pub(super) struct Front {
    pub(super) api: Arc<EtcdApi>,
    pub(super) calls: Arc<Calls>,
}

/// True when the caller asks for a leader.
pub(super) fn wants_leader<T>(request: &Request<T>) -> bool {
    let headers: &HeaderMap = request.metadata().as_ref();
    headers
        .get(&HAS_LEADER)
        .is_some_and(|value| value == "true")
}

impl Front {
    pub(super) fn new(api: Arc<EtcdApi>, calls: Arc<Calls>) -> Self {
        Self { api, calls }
    }

    /// For calls that a learner does not serve.
    pub(super) fn admit<T>(&self, call: Call, request: Request<T>) -> Result<(EtcdApi, T), Status> {
        let (voter, leader) = (true, wants_leader(&request));
        self.admit_where(call, Needs { voter, leader }, request)
    }

    /// For what a learner serves as well.
    fn admit_at_learner<T>(&self, call: Call, request: Request<T>) -> Result<(EtcdApi, T), Status> {
        let (voter, leader) = (false, wants_leader(&request));
        self.admit_where(call, Needs { voter, leader }, request)
    }

    /// For calls that no leader is needed for.
    fn admit_voter<T>(&self, call: Call, request: Request<T>) -> Result<(EtcdApi, T), Status> {
        let (voter, leader) = (true, false);
        self.admit_where(call, Needs { voter, leader }, request)
    }

    fn admit_where<T>(
        &self,
        call: Call,
        needs: Needs,
        request: Request<T>,
    ) -> Result<(EtcdApi, T), Status> {
        // The clients of a store's ranges have to log in and to list the members.
        let is_exempt =
            || matches!(call, Call::Authenticate | Call::MemberList) && self.api.is_store();
        match needs.check(
            || self.api.is_learner() && !is_exempt(),
            || self.api.has_leader(),
        ) {
            Ok(()) => Ok(self.called(request)),
            Err(error) => self.calls.done(call, Err(error)).map(Response::into_inner),
        }
    }

    /// Waits for a turn where the answer could have any size.
    async fn turn(
        &self,
        call: Call,
        any_size: bool,
    ) -> Result<Option<SemaphorePermit<'_>>, Status> {
        if !any_size {
            return Ok(None);
        }
        match self.calls.large.turn().await {
            Ok(turn) => Ok(Some(turn)),
            Err(error) => {
                let refused = self.calls.done(call, Err(error));
                refused.map(Response::into_inner)
            }
        }
    }

    /// Counts an answer and its bytes, `written` of which it does not have itself. What has been changed is answered in any
    /// case.
    fn counted<T: Message>(
        &self,
        call: Call,
        result: Result<T, ApiError>,
        written: usize,
        turn: Option<SemaphorePermit<'_>>,
        in_any_case: bool,
    ) -> Answer<T> {
        let mut answer = match result {
            Ok(answer) => Response::new(answer),
            Err(error) => return self.calls.done(call, Err(error)),
        };
        let counted = self.calls.large.count(&mut answer, written, in_any_case);
        drop(turn);
        match counted {
            Ok(()) => {
                self.calls.count(call, Code::Ok);
                Ok(answer)
            }
            Err(error) => self.calls.done(call, Err(error)),
        }
    }

    /// The api on behalf of who calls, and what is asked of it.
    fn called<T>(&self, request: Request<T>) -> (EtcdApi, T) {
        (on_behalf_of(&self.api, &request), request.into_inner())
    }
}

/// The API on behalf of the sender of a request.
pub fn on_behalf_of<T>(api: &EtcdApi, request: &Request<T>) -> EtcdApi {
    let mut api = api.called_by(caller_of(request));
    let transport = request.extensions().get::<Transport>().copied();
    let proofs = crate::api::Proofs::of(request.metadata());
    api.set_evidence(transport.unwrap_or_default(), proofs);
    api
}

/// True for a transaction that could read a range of any size.
fn has_range(txn: &pb::TxnRequest) -> bool {
    let mut ops = txn.success.iter().chain(&txn.failure);
    ops.any(|op| match &op.request {
        Some(OpKind::RequestRange(range)) => !range.range_end.is_empty() && !range.count_only,
        Some(OpKind::RequestDeleteRange(delete)) => delete.prev_kv && !delete.range_end.is_empty(),
        Some(OpKind::RequestTxn(inner)) => has_range(inner),
        Some(OpKind::RequestPut(_)) | None => false,
    })
}

#[tonic::async_trait]
impl pb::kv_server::Kv for Front {
    type RangeStreamStream = Chunks;

    async fn range(&self, request: Request<pb::RangeRequest>) -> Answer<pb::RangeResponse> {
        let serializable = request.get_ref().serializable;
        let (api, request) = if serializable {
            self.admit_at_learner(Call::Range, request)?
        } else {
            self.admit(Call::Range, request)?
        };
        let any_size = !request.range_end.is_empty() && !request.count_only;
        let limit = request.limit;
        let turn = self.turn(Call::Range, any_size).await?;
        let begun = Instant::now();
        let (listed, keys) = match api.range_list(request).await {
            Ok((listed, keys)) => (Ok(listed), keys),
            Err(error) => (Err(error), WrittenKeys::default()),
        };
        let took = begun.elapsed();
        self.calls.durations.range(took, listed.is_ok());
        let written = keys.bytes();
        if let Ok(listed) = &listed {
            let read = || Some(Read::of(listed, limit, written));
            self.calls.slow.took(Call::Range, took, read);
        }
        let mut answer = self.counted(Call::Range, listed, written, turn, any_size)?;
        if !keys.is_empty() {
            answer.extensions_mut().insert(keys);
        }
        Ok(answer)
    }

    async fn range_stream(
        &self,
        request: Request<pb::RangeRequest>,
    ) -> Answer<Self::RangeStreamStream> {
        let (api, request) = if request.get_ref().serializable {
            self.admit_at_learner(Call::RangeStream, request)?
        } else {
            self.admit(Call::RangeStream, request)?
        };
        // A list in another order than that of the keys comes in one part, and is bounded as the answer to a `Range`.
        let is_whole = is_sorted(&request) && !request.count_only;
        let turn = self.turn(Call::RangeStream, is_whole).await?;
        let outcome = Outcome::new(&self.calls, Call::RangeStream);
        let (chunks, bytes) = Chunks::begin(Arc::new(api), request, outcome).await?;
        let mut answer = Response::new(());
        if is_whole {
            self.calls.large.count(&mut answer, bytes, true)?;
        }
        drop(turn);
        Ok(answer.map(|()| chunks))
    }

    async fn put(&self, request: Request<pb::PutRequest>) -> Answer<pb::PutResponse> {
        let (api, request) = self.admit(Call::Put, request)?;
        let done = self
            .calls
            .timed(RequestType::Put, Instant::now(), api.put(request).await);
        self.calls.done(Call::Put, done)
    }

    async fn delete_range(
        &self,
        request: Request<pb::DeleteRangeRequest>,
    ) -> Answer<pb::DeleteRangeResponse> {
        let (api, request) = self.admit(Call::DeleteRange, request)?;
        let any_size = request.prev_kv && !request.range_end.is_empty();
        let turn = self.turn(Call::DeleteRange, any_size).await?;
        let deleted = self.calls.timed(
            RequestType::DeleteRange,
            Instant::now(),
            api.delete_range(request).await,
        );
        self.counted(Call::DeleteRange, deleted, 0, turn, true)
    }

    async fn txn(&self, request: Request<pb::TxnRequest>) -> Answer<pb::TxnResponse> {
        let (api, request) = self.admit(Call::Txn, request)?;
        let turn = self.turn(Call::Txn, has_range(&request)).await?;
        let mut ops = request.success.iter().chain(&request.failure);
        let kind = match ops.all(|op| matches!(op.request, Some(OpKind::RequestRange(_)))) {
            true => RequestType::ReadonlyTxn,
            false => RequestType::Txn,
        };
        let done = self
            .calls
            .timed(kind, Instant::now(), api.txn(request).await);
        self.counted(Call::Txn, done, 0, turn, true)
    }

    async fn compact(
        &self,
        request: Request<pb::CompactionRequest>,
    ) -> Answer<pb::CompactionResponse> {
        let (api, request) = self.admit(Call::Compact, request)?;
        let done = self.calls.timed(
            RequestType::Compaction,
            Instant::now(),
            api.compact(request).await,
        );
        self.calls.done(Call::Compact, done)
    }
}

#[tonic::async_trait]
impl pb::cluster_server::Cluster for Front {
    async fn member_list(
        &self,
        request: Request<pb::MemberListRequest>,
    ) -> Answer<pb::MemberListResponse> {
        let (api, request) = self.admit(Call::MemberList, request)?;
        self.calls
            .done(Call::MemberList, api.member_list(request).await)
    }

    async fn member_add(
        &self,
        request: Request<pb::MemberAddRequest>,
    ) -> Answer<pb::MemberAddResponse> {
        let (api, request) = self.admit(Call::MemberAdd, request)?;
        self.calls
            .done(Call::MemberAdd, api.member_add(request).await)
    }

    async fn member_remove(
        &self,
        request: Request<pb::MemberRemoveRequest>,
    ) -> Answer<pb::MemberRemoveResponse> {
        let (api, request) = self.admit(Call::MemberRemove, request)?;
        self.calls
            .done(Call::MemberRemove, api.member_remove(request).await)
    }

    async fn member_update(
        &self,
        request: Request<pb::MemberUpdateRequest>,
    ) -> Answer<pb::MemberUpdateResponse> {
        let (api, request) = self.admit(Call::MemberUpdate, request)?;
        self.calls
            .done(Call::MemberUpdate, api.member_update(request).await)
    }

    async fn member_promote(
        &self,
        request: Request<pb::MemberPromoteRequest>,
    ) -> Answer<pb::MemberPromoteResponse> {
        let (api, request) = self.admit(Call::MemberPromote, request)?;
        let done = api.member_promote(request).await;
        // Only etcd's own errors have a fixed text, which bounds the number of labels.
        let reason = (done.as_ref().err()).map(|error| error.etcd_text().unwrap_or("other"));
        self.calls.durations.promotion(reason);
        self.calls.done(Call::MemberPromote, done)
    }
}

#[tonic::async_trait]
impl pb::maintenance_server::Maintenance for Front {
    type SnapshotStream = Parts;

    async fn alarm(&self, request: Request<pb::AlarmRequest>) -> Answer<pb::AlarmResponse> {
        let (api, request) = self.admit_voter(Call::Alarm, request)?;
        self.calls.done(Call::Alarm, api.alarm(request).await)
    }

    async fn status(&self, request: Request<pb::StatusRequest>) -> Answer<pb::StatusResponse> {
        let (api, request) = self.called(request);
        self.calls.done(Call::Status, api.status(request).await)
    }

    async fn defragment(
        &self,
        request: Request<pb::DefragmentRequest>,
    ) -> Answer<pb::DefragmentResponse> {
        let (api, request) = self.admit_voter(Call::Defragment, request)?;
        let _running = self.calls.durations.defragmentation();
        self.calls
            .done(Call::Defragment, api.defragment(request).await)
    }

    async fn hash(&self, request: Request<pb::HashRequest>) -> Answer<pb::HashResponse> {
        let (api, request) = self.admit_voter(Call::Hash, request)?;
        self.calls.done(Call::Hash, api.hash(request).await)
    }

    async fn hash_kv(&self, request: Request<pb::HashKvRequest>) -> Answer<pb::HashKvResponse> {
        let (api, request) = self.admit_voter(Call::HashKV, request)?;
        self.calls.done(Call::HashKV, api.hash_kv(request).await)
    }

    async fn snapshot(
        &self,
        request: Request<pb::SnapshotRequest>,
    ) -> Answer<Self::SnapshotStream> {
        let is_keyspace_only = request.metadata().contains_key(Parts::KEYSPACE_ONLY);
        let (api, _) = self.called(request);
        let outcome = Outcome::new(&self.calls, Call::Snapshot);
        Parts::respond(api.snapshot(is_keyspace_only).await, outcome)
    }

    async fn move_leader(
        &self,
        request: Request<pb::MoveLeaderRequest>,
    ) -> Answer<pb::MoveLeaderResponse> {
        let (api, request) = self.admit_voter(Call::MoveLeader, request)?;
        self.calls
            .done(Call::MoveLeader, api.move_leader(request).await)
    }

    async fn downgrade(
        &self,
        request: Request<pb::DowngradeRequest>,
    ) -> Answer<pb::DowngradeResponse> {
        let (api, request) = self.admit_voter(Call::Downgrade, request)?;
        self.calls
            .done(Call::Downgrade, api.downgrade(request).await)
    }
}

/// The gRPC health protocol: the server as a whole, under the empty name, serves while it runs.
pub(super) struct HealthService;

#[tonic::async_trait]
impl Health for HealthService {
    type WatchStream =
        Pin<Box<dyn Stream<Item = Result<HealthCheckResponse, Status>> + Send + 'static>>;

    async fn check(&self, request: Request<HealthCheckRequest>) -> Answer<HealthCheckResponse> {
        if !request.get_ref().service.is_empty() {
            return Err(Status::not_found("unknown service"));
        }
        Ok(Response::new(HealthCheckResponse {
            status: ServingStatus::Serving.into(),
        }))
    }

    async fn watch(&self, request: Request<HealthCheckRequest>) -> Answer<Self::WatchStream> {
        let known = request.get_ref().service.is_empty();
        let status = if known {
            ServingStatus::Serving
        } else {
            ServingStatus::ServiceUnknown
        };
        let first = tokio_stream::once(Ok(HealthCheckResponse {
            status: status.into(),
        }));
        // It does not change while the server runs; the stream stays open until one side goes.
        Ok(Response::new(Box::pin(
            first.chain(tokio_stream::pending()),
        )))
    }
}
