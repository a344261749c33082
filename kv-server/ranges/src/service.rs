//! The service: one call at a time, from its message to its answer.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use flotilla_keyspace::Error;
use flotilla_keyspace::auth::Access;
use flotilla_keyspace::mvcc::range::Answer;
use flotilla_keyspace::ranged::RangedKeyspaces;
use raft_log::{GroupId, NodeId};
use tokio::sync::{Semaphore, SemaphorePermit};
use tonic::codegen::BoxStream;
use tonic::{Code, Request, Response, Status};

use crate::error::{busy, invalid, of_error, status};
use crate::pb::change_request::Change;
use crate::pb::execute_response::Status as Outcome;
use crate::pb::ranged_server::Ranged;
use crate::pb::{
    ChangeRequest, CreateRequest, ExecuteRequest, ExecuteResponse, ListRequest, MoveReplica,
    RangedKeyspace, RangesResponse, WatchRequest, WatchResponse,
};
use crate::request;
use crate::turn::Turn;
use crate::watch::WATCHES_MAX;

/// Requests that one member carries out at a time.
const REQUESTS_MAX: usize = 4_096;

/// Finds out on whose behalf a call is made, by its metadata and its connection.
pub type Identify = Arc<
    dyn Fn(Request<()>) -> Pin<Box<dyn Future<Output = Result<Access, Status>> + Send>>
        + Send
        + Sync,
>;

/// `flotilla.v1.Ranged` over the ranged keyspaces of a cluster.
pub struct RangedService<R> {
    pub(crate) keyspaces: R,
    pub(crate) identify: Identify,
    places: Semaphore,
    pub(crate) watches: Arc<Semaphore>,
}

impl<R> RangedService<R> {
    /// For callers whom `identify` knows.
    pub fn new(keyspaces: R, identify: Identify) -> Self {
        Self {
            keyspaces,
            identify,
            places: Semaphore::new(REQUESTS_MAX),
            watches: Arc::new(Semaphore::new(WATCHES_MAX)),
        }
    }

    pub(crate) async fn admit<T>(
        &self,
        request: Request<T>,
    ) -> Result<(SemaphorePermit<'_>, Access, T), Status> {
        let place = self.places.try_acquire().map_err(|_| busy())?;
        let (metadata, extensions, message) = request.into_parts();
        let head = Request::from_parts(metadata, extensions, ());
        let access = (self.identify)(head).await?;
        Ok((place, access, message))
    }
}

impl<R: RangedKeyspaces> RangedService<R> {
    /// `Execute`, for a server that reads the request itself.
    ///
    /// # Errors
    /// Those of the call.
    pub async fn transact(
        &self,
        request: Request<ExecuteRequest>,
    ) -> Result<Response<Answer>, Status> {
        let turn = Turn::of(request.metadata())?;
        let (_place, access, request) = self.admit(request).await?;
        let mut transaction = request::transaction(request)?;
        let checked = match access.is_free() {
            true => {
                transaction.may_use_all = true;
                None
            }
            false => {
                let name = request::permission_name(&self.keyspaces, &transaction.keyspace);
                request::check_access(&access, &name, &mut transaction).map_err(denied)?;
                Some((name, transaction.clone()))
            }
        };
        let _last = match turn {
            Some(turn) => Box::pin(turn.take(&self.keyspaces, &access, &transaction)).await?,
            None => None,
        };
        let (done, mut affected) = self
            .keyspaces
            .execute(transaction)
            .await
            .map_err(of_error)?;
        if let Some((checked, mut transaction)) = checked {
            // The keyspace may have turned out to be a database, which the transaction has only read.
            let name = request::permission_name(&self.keyspaces, &transaction.keyspace);
            let only_reads = (transaction.operations.iter()).all(|one| one.writes_from().is_none());
            if name != checked && only_reads {
                request::check_access(&access, &name, &mut transaction).map_err(denied)?;
            }
            // The boundaries of ranges are keys, which the caller may have no right to see.
            if request::check_whole(&access, &name).is_err() {
                for range in &mut affected {
                    range.start.clear();
                    range.end.clear();
                }
            }
        }
        let outcome = match done.is_committed {
            true => Outcome::Committed,
            false => Outcome::CheckFailed,
        };
        let head = ExecuteResponse {
            status: outcome.into(),
            timestamp: done.at.0,
            replayed: done.is_replayed,
            results: Vec::new(),
            affected,
        };
        let outcomes = done.outcomes;
        Ok(Response::new(Answer { head, outcomes }))
    }

    /// Refuses a caller who may not read all keys of a keyspace.
    pub(crate) fn check_reader(&self, access: &Access, keyspace: &str) -> Result<(), Status> {
        let name = request::permission_name(&self.keyspaces, keyspace);
        request::check_whole(access, &name).map_err(denied)
    }

    /// Every list of ranges passes here, because their boundaries are keys, and those of a database contain values of its rows.
    pub(crate) fn respond(
        &self,
        access: &Access,
        mut keyspaces: Vec<RangedKeyspace>,
    ) -> Response<RangesResponse> {
        keyspaces.retain_mut(|one| {
            if self.check_reader(access, &one.name).is_ok() {
                return true;
            }
            // A caller who may drain a member has to see which ranges it still holds.
            if access.root().is_ok() {
                for range in &mut one.ranges {
                    range.start.clear();
                    range.end.clear();
                }
                return true;
            }
            // A client with a permission on some keys needs the settings of their keyspace.
            one.ranges.clear();
            self.keyspaces.database_of(&one.name).is_none()
        });
        let drained = self.keyspaces.drained().iter().map(|id| id.0).collect();
        Response::new(RangesResponse { keyspaces, drained })
    }
}

pub(crate) fn denied(error: Error) -> Status {
    let code = match error {
        Error::UserEmpty => Code::Unauthenticated,
        _ => Code::PermissionDenied,
    };
    status("DENIED", code, error)
}

#[tonic::async_trait]
impl<R: RangedKeyspaces> Ranged for RangedService<R> {
    async fn execute(
        &self,
        request: Request<ExecuteRequest>,
    ) -> Result<Response<ExecuteResponse>, Status> {
        Ok(self.transact(request).await?.map(Into::into))
    }

    async fn watch(
        &self,
        request: Request<WatchRequest>,
    ) -> Result<Response<BoxStream<WatchResponse>>, Status> {
        self.open_watch(request).await.map(Response::new)
    }

    async fn create(
        &self,
        request: Request<CreateRequest>,
    ) -> Result<Response<RangesResponse>, Status> {
        let (_place, access, request) = self.admit(request).await?;
        access.root().map_err(denied)?;
        let created = self.keyspaces.create(request).await.map_err(of_error)?;
        let keyspaces = vec![created];
        Ok(self.respond(&access, keyspaces))
    }

    async fn list(
        &self,
        request: Request<ListRequest>,
    ) -> Result<Response<RangesResponse>, Status> {
        let reports_backup = crate::backup::is_report(&request);
        let (_place, access, request) = self.admit(request).await?;
        access.known().map_err(denied)?;
        let name = request.keyspace.as_str();
        let keyspaces = self.keyspaces.list(name).await.map_err(of_error)?;
        if !name.is_empty() && (reports_backup || self.keyspaces.database_of(name).is_some()) {
            self.check_reader(&access, name)?;
            if reports_backup {
                self.keyspaces.backup_read(name);
            }
        }
        Ok(self.respond(&access, keyspaces))
    }

    async fn change(
        &self,
        request: Request<ChangeRequest>,
    ) -> Result<Response<RangesResponse>, Status> {
        let (_place, access, request) = self.admit(request).await?;
        access.root().map_err(denied)?;
        let (keyspaces, name) = (&self.keyspaces, request.keyspace.as_str());
        self.check_reader(&access, name)?;
        let changed = match request.change {
            Some(Change::Split(key)) => keyspaces.split(name, key).await,
            Some(Change::Lead(lead)) => {
                keyspaces
                    .lead(name, GroupId(lead.range), NodeId(lead.to))
                    .await
            }
            Some(Change::Move(MoveReplica { range, from, to })) => {
                let (range, from, to) = (GroupId(range), NodeId(from), NodeId(to));
                keyspaces.move_replica(name, range, from, to).await
            }
            Some(Change::Drain(member)) => keyspaces.drain(NodeId(member), true).await,
            Some(Change::Undrain(member)) => keyspaces.drain(NodeId(member), false).await,
            Some(Change::Drop(named)) if named == name => {
                keyspaces.drop_keyspace(name).await.map_err(of_error)?;
                return Ok(self.respond(&access, Vec::new()));
            }
            Some(Change::Drop(_)) => {
                return Err(invalid("`drop` must repeat the name of the keyspace"));
            }
            None => return Err(invalid("the request does not say what to change")),
        };
        changed.map_err(of_error)?;
        let keyspaces = keyspaces.list(name).await.map_err(of_error)?;
        Ok(self.respond(&access, keyspaces))
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use super::*;

    #[test]
    fn request_behind_the_bound_is_busy_until_another_one_has_ended() {
        let anybody: Identify = Arc::new(|_| Box::pin(async { Ok(Access::default()) }));
        let service = RangedService::new((), anybody);
        let admit = || {
            let admitted = pin!(service.admit(Request::new(())));
            match admitted.poll(&mut Context::from_waker(Waker::noop())) {
                Poll::Ready(admitted) => admitted,
                Poll::Pending => panic!("a request waits for its place"),
            }
        };
        let mut places: Vec<_> = (0..4_096).map(|_| admit().unwrap()).collect();
        assert_eq!(admit().unwrap_err().message(), busy().message());
        places.pop();
        assert!(admit().is_ok());
    }
}
