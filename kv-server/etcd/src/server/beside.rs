//! Other services on etcd's port: its users are theirs.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tonic::{Request, Response, Status};

use super::grpc::caller_of;
use crate::api::EtcdApi;
use flotilla_keyspace::auth::Access;
use flotilla_keyspace::mvcc::range::Answer;
use flotilla_keyspace::{Cluster, LinearKeyspace};
use flotilla_proto::v1::ExecuteRequest;

/// The path of transactions on ranged keyspaces.
pub(super) const EXECUTE: &str = "/flotilla.v1.Ranged/Execute";

/// Answers those on the way of etcd's own calls with one answer, which costs less than tonic's.
pub type Execute = Arc<dyn Fn(Request<ExecuteRequest>) -> Executed + Send + Sync>;

/// The answer of an [`Execute`].
pub type Executed = Pin<Box<dyn Future<Output = Result<Response<Answer>, Status>> + Send>>;

/// How long a token may take to be known here that another member gave out.
const PATIENCE: Duration = Duration::from_secs(1);

/// Finds out on whose behalf a call to another service is made.
///
/// # Errors
/// A token that is not known.
pub async fn access_of<K: LinearKeyspace, C: Cluster>(
    api: &EtcdApi<K, C>,
    request: &Request<()>,
) -> Result<Access, Status> {
    let caller = caller_of(request);
    let admission = api.admission();
    admission.catch_up(&caller, PATIENCE).await;
    Ok(admission.access(&caller)?)
}
