//! What another front end needs to share etcd's port: its users, and its fast path for unary RPCs.
//!
//! `Metrics::show_series` adds its metrics. The JSON gateway needs no registration: it serves every method of the package `flotilla.v1`.
//! A method with its own limit on requests is listed in `flotilla_proto::SELF_LIMITED_PATHS`.

use std::time::Duration;

use prost::Message;
use tonic::{Request, Response, Status};

use super::grpc::caller_of;
use super::unary::{self, Answer, Asked};
use crate::api::EtcdApi;
use flotilla_http::Transport;
use flotilla_keyspace::auth::Access;

/// A unary RPC of another service, served on the same path as etcd's own, which costs less than tonic's.
pub struct UnaryMethod {
    pub(super) path: &'static str,
    pub(super) call: Box<dyn Fn(Asked) -> Answer + Send + Sync>,
}

impl UnaryMethod {
    /// Serves the gRPC path `/package.Service/Method` with `handler`.
    pub fn new<Q, P, F>(
        path: &'static str,
        handler: impl FnOnce(Request<Q>) -> F + Clone + Send + Sync + 'static,
    ) -> Self
    where
        Q: Message + Default + 'static,
        P: Message,
        F: Future<Output = Result<Response<P>, Status>> + Send,
    {
        let call = Box::new(move |asked| unary::answer(asked, handler.clone()));
        Self { path, call }
    }
}

/// How long a token may take to be known here that another member gave out.
const PATIENCE: Duration = Duration::from_secs(1);

/// Finds out on whose behalf a call to another service is made.
///
/// # Errors
/// A token that is not known.
pub async fn access_of(api: &EtcdApi, request: &Request<()>) -> Result<Access, Status> {
    let caller = caller_of(request);
    let admission = api.admission();
    admission.catch_up(&caller, PATIENCE).await;
    let access = admission.access(&caller)?;
    let users = api.keyspace().users();
    if users.is_enabled() {
        return Ok(access);
    }
    let transport = request.extensions().get::<Transport>();
    Ok(Access::anonymous(
        &users,
        transport.is_some_and(|it| it.is_trusted()),
    ))
}
