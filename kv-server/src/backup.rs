//! The RPC of `flotilla backup`. It needs the right to all keyspaces, and runs each call on a thread of its own, as fast as the client reads.
//!
//! It also lets etcd's Snapshot call save all keyspaces.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request as HttpRequest;
use flotilla_proto::backup::{Record, Request as Call};
use tokio::runtime::Builder;
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::codegen::BoxFuture;
use tonic::server::{Grpc, ServerStreamingService};
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;

use flotilla_etcd::api::{AllKeyspaces, EtcdApi};
use flotilla_etcd::server::on_behalf_of;
use flotilla_node::backup::{Backups, CallError};

/// The gRPC path.
pub const PATH: &str = "/flotilla.cli.Backup/Call";
/// The metadata key that marks an error of the call itself, and not of the transport or the login.
pub const FAILED: &str = "flotilla-backup-failed";
/// The longest request: a fill with one row of a SQL database.
const REQUEST_BYTES_MAX: usize = flotilla_ranges::RESTORE_BYTES_MAX + (2 << 20);
/// Calls at a time; more are refused.
const CALLS_MAX: usize = 16;
/// Records that wait for the client.
const RECORDS_QUEUED_MAX: usize = 4;
/// How long a client may leave them waiting.
const STALLED: Duration = Duration::from_secs(600);

#[derive(Clone)]
struct Service {
    backups: Backups,
    api: Arc<EtcdApi>,
    calls: Arc<Semaphore>,
}

fn status(error: CallError) -> Status {
    let mut status = match error {
        // The client then tries another member.
        CallError::Unavailable(text) | CallError::Damaged(text) => Status::unavailable(text),
        CallError::Refused(text) => Status::failed_precondition(text),
    };
    status.metadata_mut().insert(FAILED, 1.into());
    status
}

type Records = ReceiverStream<Result<Record, Status>>;

impl Service {
    async fn start(self, request: Request<Call>) -> Result<Response<Records>, Status> {
        let (metadata, extensions, Call { op }) = request.into_parts();
        let caller = on_behalf_of(&self.api, &Request::from_parts(metadata, extensions, ()));
        caller.check_owner().await?;
        let op =
            op.ok_or_else(|| Status::unimplemented("the member does not know this request"))?;
        let busy = |why: String| {
            status(CallError::Unavailable(format!(
                "the member cannot start the request: {why}"
            )))
        };
        let permit = self.calls.try_acquire_owned();
        let permit = permit.map_err(|_| busy(format!("it runs {CALLS_MAX} others")))?;
        let (sender, receiver) = mpsc::channel(RECORDS_QUEUED_MAX);
        let work = move || {
            let _permit = permit;
            let send = |timer: &tokio::runtime::Runtime, item| {
                let sent = timer.block_on(sender.send_timeout(item, STALLED));
                sent.map_err(|_| CallError::Unavailable("the client stopped reading".to_owned()))
            };
            let timer = match Builder::new_current_thread().enable_time().build() {
                Ok(timer) => timer,
                Err(error) => return drop(sender.try_send(Err(busy(error.to_string())))),
            };
            // A stream that just ends is a success, so a panic has to become an error too.
            let call = || {
                self.backups
                    .call(op, &mut |record| send(&timer, Ok(record)))
            };
            let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(call));
            let panicked = || CallError::Unavailable("the member failed; see its log".to_owned());
            if let Err(error) = result.unwrap_or_else(|_| Err(panicked())) {
                // A client that went away needs no reason.
                drop(send(&timer, Err(status(error))));
            }
        };
        let thread = std::thread::Builder::new().name("flotilla-backup".to_owned());
        thread
            .spawn(work)
            .map_err(|error| busy(error.to_string()))?;
        Ok(Response::new(ReceiverStream::new(receiver)))
    }
}

impl ServerStreamingService<Call> for Service {
    type Response = Record;
    type ResponseStream = Records;
    type Future = BoxFuture<Response<Records>, Status>;

    fn call(&mut self, request: Request<Call>) -> Self::Future {
        Box::pin(self.clone().start(request))
    }
}

pub(crate) fn routes(backups: Backups, api: Arc<EtcdApi>) -> axum::Router {
    let calls = Arc::new(Semaphore::new(CALLS_MAX));
    let service = Service {
        backups,
        api,
        calls,
    };
    let serve = move |request: HttpRequest| async move {
        let mut grpc = Grpc::new(ProstCodec::<Record, Call>::default())
            .max_decoding_message_size(REQUEST_BYTES_MAX);
        grpc.server_streaming(service, request).await.map(Body::new)
    };
    axum::Router::new().route(PATH, axum::routing::post(serve))
}

/// The source of a snapshot with all keyspaces.
pub(crate) struct WholeCluster(pub(crate) Backups);

impl AllKeyspaces for WholeCluster {
    fn has_others(&self) -> bool {
        self.0.has_other_keyspaces()
    }

    fn has_databases(&self) -> BoxFuture<bool, flotilla_keyspace::ranged::RangedError> {
        let backups = self.0.clone();
        Box::pin(async move { backups.has_databases().await })
    }

    fn write(&self, out: &mut dyn Write) -> io::Result<Box<dyn FnOnce()>> {
        let backups = self.0.clone();
        let moment = flotilla_backup::write_file(&backups, out, &|| false).map_err(|error| {
            io::Error::other(format!(
                "{error}; `flotilla snapshot save --keyspace-only` saves the default keyspace alone"
            ))
        })?;
        Ok(Box::new(move || {
            if let Err(error) = flotilla_backup::report_file(&backups, &moment) {
                tracing::warn!(%error, "the alert backup-old does not count this backup");
            }
        }))
    }
}
