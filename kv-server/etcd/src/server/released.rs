//! Thin wrappers that keep the interface of earlier releases.

use std::io;
use std::pin::Pin;
use std::sync::Arc;

use multiraft::tls::Listener;
use tonic::{Request, Response, Status};

use super::extension::UnaryMethod;
use super::handle::{ServerHandle, serve_extended};
use super::options::ServerParts;
use crate::api::Api;
use flotilla_http::BrowserRules;
use flotilla_keyspace::ranged::Answer;
use flotilla_proto::v1::ExecuteRequest;

/// Executes a transaction on a ranged keyspace.
pub type Execute = Arc<dyn Fn(Request<ExecuteRequest>) -> Executed + Send + Sync>;

/// The future of an [`Execute`].
pub type Executed = Pin<Box<dyn Future<Output = Result<Response<Answer>, Status>> + Send>>;

/// Like [`serve_to`](super::serve_to), and also serves transactions on ranged keyspaces. Their other RPCs are among the services of
/// `parts`.
///
/// # Errors
/// A socket fails, or a thread cannot be started.
pub fn serve_with<A: Api>(
    listeners: (Vec<Listener>, Vec<Listener>),
    parts: ServerParts<A>,
    browsers: BrowserRules,
    execute: Option<Execute>,
) -> io::Result<ServerHandle> {
    let method = |execute: Execute| {
        UnaryMethod::new("/flotilla.v1.Ranged/Execute", move |request| {
            execute(request)
        })
    };
    serve_extended(
        listeners,
        parts,
        browsers,
        execute.map(method).into_iter().collect(),
        None,
    )
}
