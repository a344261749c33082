//! The service `flotilla.v1.Admin`.

use flotilla_keyspace::ranged::RangedKeyspaces;
use multiraft::ranged::Span;
use raft_log::GroupId;
use tonic::{Request, Response, Status};

use crate::error::{invalid, of_error};
use crate::pb::admin_server::Admin;
use crate::pb::operation::Op;
use crate::pb::restore_request::Step;
use crate::pb::{
    ConfigureRequest, ExecuteRequest, FinishUpgradeRequest, FinishUpgradeResponse,
    ListDatabasesRequest, ListDatabasesResponse, ListRestoresRequest, ListRestoresResponse,
    MeasureRequest, MeasureResponse, MergeRequest, Operation, OverviewRequest, OverviewResponse,
    RangesResponse, RestoreKeys, RestoreRequest, RestoreResponse,
};
use crate::request;
use crate::service::{RangedService, denied};

impl<R: RangedKeyspaces> RangedService<R> {
    async fn fill(&self, keys: RestoreKeys) -> Result<(), Status> {
        if keys.puts.is_empty() {
            return Ok(());
        }
        let operation = |put| Operation {
            op: Some(Op::Put(put)),
        };
        // A row of a SQL database may be longer than a request, and then comes alone.
        let bytes_max = match keys.puts.len() {
            1 => crate::RESTORE_BYTES_MAX,
            _ => request::REQUEST_BYTES_MAX,
        };
        let request = ExecuteRequest {
            keyspace: keys.keyspace,
            operations: keys.puts.into_iter().map(operation).collect(),
            ..ExecuteRequest::default()
        };
        let transaction = request::transaction_within(request, bytes_max)?;
        let filled = self.keyspaces.fill(keys.restore, transaction).await;
        filled.map_err(of_error)
    }
}

#[tonic::async_trait]
impl<R: RangedKeyspaces> Admin for RangedService<R> {
    async fn restore(
        &self,
        request: Request<RestoreRequest>,
    ) -> Result<Response<RestoreResponse>, Status> {
        let (_place, access, request) = self.admit(request).await?;
        access.root().map_err(denied)?;
        match request.step {
            Some(Step::Begin(settings)) => {
                let begun = self.keyspaces.begin_restore(settings).await;
                return begun.map(Response::new).map_err(of_error);
            }
            Some(Step::Fill(keys)) => self.fill(keys).await?,
            Some(Step::Finish(keys)) => {
                if !keys.puts.is_empty() {
                    return Err(invalid("`finish` takes no keys; send them with `fill`"));
                }
                let database = Some(keys.database.as_str()).filter(|name| !name.is_empty());
                if database.is_some() {
                    access.databases().map_err(denied)?;
                }
                let finished =
                    self.keyspaces
                        .finish_restore(&keys.keyspace, keys.restore, database);
                finished.await.map_err(of_error)?;
            }
            None => return Err(invalid("the request names no step of the restore")),
        }
        Ok(Response::new(RestoreResponse::default()))
    }

    async fn list_restores(
        &self,
        request: Request<ListRestoresRequest>,
    ) -> Result<Response<ListRestoresResponse>, Status> {
        let (_place, access, _) = self.admit(request).await?;
        access.known().map_err(denied)?;
        let keyspaces = self.keyspaces.restoring();
        Ok(Response::new(ListRestoresResponse { keyspaces }))
    }

    async fn list_databases(
        &self,
        request: Request<ListDatabasesRequest>,
    ) -> Result<Response<ListDatabasesResponse>, Status> {
        let (_place, access, _) = self.admit(request).await?;
        access.known().map_err(denied)?;
        let databases = self.keyspaces.databases().await.map_err(of_error)?;
        Ok(Response::new(ListDatabasesResponse { databases }))
    }

    async fn overview(
        &self,
        request: Request<OverviewRequest>,
    ) -> Result<Response<OverviewResponse>, Status> {
        let (_place, access, _) = self.admit(request).await?;
        access.known().map_err(denied)?;
        let overview = self.keyspaces.overview().await;
        overview.map(Response::new).map_err(of_error)
    }

    async fn configure(
        &self,
        request: Request<ConfigureRequest>,
    ) -> Result<Response<RangesResponse>, Status> {
        let (_place, access, request) = self.admit(request).await?;
        access.root().map_err(denied)?;
        let name = request.keyspace.clone();
        self.check_reader(&access, &name)?;
        self.keyspaces.configure(request).await.map_err(of_error)?;
        let keyspaces = self.keyspaces.list(&name).await.map_err(of_error)?;
        Ok(self.respond(&access, keyspaces))
    }

    async fn merge(
        &self,
        request: Request<MergeRequest>,
    ) -> Result<Response<RangesResponse>, Status> {
        let (
            _place,
            access,
            MergeRequest {
                keyspace,
                start,
                end,
            },
        ) = self.admit(request).await?;
        access.root().map_err(denied)?;
        self.check_reader(&access, &keyspace)?;
        self.keyspaces
            .merge(&keyspace, Span { start, end })
            .await
            .map_err(of_error)?;
        let keyspaces = self.keyspaces.list(&keyspace).await.map_err(of_error)?;
        Ok(self.respond(&access, keyspaces))
    }

    async fn measure(
        &self,
        request: Request<MeasureRequest>,
    ) -> Result<Response<MeasureResponse>, Status> {
        let (_place, access, request) = self.admit(request).await?;
        access.root().map_err(denied)?;
        let measured = self.keyspaces.measure(GroupId(request.range)).await;
        let bytes = measured.map_err(of_error)?;
        Ok(Response::new(MeasureResponse { bytes }))
    }

    async fn finish_upgrade(
        &self,
        request: Request<FinishUpgradeRequest>,
    ) -> Result<Response<FinishUpgradeResponse>, Status> {
        let (_place, access, _) = self.admit(request).await?;
        access.root().map_err(denied)?;
        let protocol_version = self.keyspaces.finish_upgrade().await.map_err(of_error)?;
        Ok(Response::new(FinishUpgradeResponse { protocol_version }))
    }
}
