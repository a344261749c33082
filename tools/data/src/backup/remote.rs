//! The calls of a backup over gRPC. After a failed call, the next one connects and logs in again, to the next endpoint first.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use flotilla_backup::pb::request::Op;
use flotilla_backup::pb::{Record, Request};
use flotilla_backup::{CallError, Cluster, Sink};
use flotilla_cli_common::connect::{ConnectArgs, Connection, Connector, explain};
use flotilla_cli_common::failure::Cause;
use flotilla_etcd::ApiError;
use http::uri::PathAndQuery;
use kv_server::backup::{FAILED, PATH};
use tokio::runtime::Handle;
use tonic::client::Grpc;
use tonic::{Code, Status};
use tonic_prost::ProstCodec;

use super::background::Background;
use crate::failure::{Failure, warn};

const CONNECT: Duration = Duration::from_secs(5);
/// A follower that waits for a slow login doubles its timeout up to this.
const LOGIN_MAX: Duration = Duration::from_secs(40);
const CONNECT_PAUSE: Duration = Duration::from_secs(1);
/// A record may hold a log entry of the greatest size.
const RECORD_BYTES_MAX: usize = 80 << 20;

pub(super) struct Remote {
    runtime: Handle,
    connector: Connector,
    /// A base has a connection of its own, because its unread records would use up the flow control of the other calls.
    connections: [Mutex<Slot>; 2],
}

#[derive(Default)]
struct Slot {
    connection: Option<Connection>,
    failed: Option<String>,
}

/// The longest wait for the next record.
fn silence_max(op: &Op) -> Duration {
    Duration::from_secs(match op {
        Op::Upload(upload) if !upload.sha256.is_empty() => 6 * 3_600,
        Op::Base(_) | Op::Upload(_) | Op::Create(_) | Op::Fill(_) | Op::Open(_) => 120,
        _ => 12,
    })
}

fn error_of(url: &str, status: &Status) -> CallError {
    let is_of_call = status.metadata().contains_key(FAILED);
    match status.code() {
        Code::Unimplemented => CallError::Refused(format!(
            "{url} does not support `flotilla backup`: use the client URL of its default keyspace"
        )),
        Code::PermissionDenied => CallError::Refused(format!(
            "{url}: {}; backups need the role root, or the credentials of each protected keyspace",
            status.message()
        )),
        Code::Unavailable if is_of_call => CallError::Unavailable(status.message().to_owned()),
        _ if is_of_call => CallError::Refused(status.message().to_owned()),
        _ if ApiError::of(status) == ApiError::UserEmpty => {
            CallError::Refused(format!("{url}: {}", explain(status)))
        }
        _ => CallError::Unavailable(format!("{url}: {}", explain(status))),
    }
}

/// Whether another attempt to connect would fail in the same way.
fn is_permanent(failure: &Failure) -> bool {
    !matches!(
        failure,
        Failure::Failed(_) | Failure::Because(Cause::NoLogin, _)
    )
}

impl Remote {
    /// Reads the TLS files and the password, and does not connect yet.
    pub(super) fn new(args: &ConnectArgs, background: &Background) -> Result<Self, Failure> {
        Ok(Self {
            runtime: background.handle.clone(),
            connector: Connector {
                call_timeout: None,
                ..args.open(CONNECT)?
            },
            connections: Default::default(),
        })
    }

    /// Connects, and retries an unavailable cluster until `gives_up`. A wrong password is not retried.
    pub(super) fn connect(mut self, gives_up: &dyn Fn() -> bool) -> Result<Self, Failure> {
        let mut warning = String::new();
        let connection = loop {
            let failure = match self.runtime.block_on(self.connector.connect()) {
                Err(failure) if !is_permanent(&failure) && !gives_up() => failure,
                connection => break connection?,
            };
            if failure.text() != warning {
                failure.text().clone_into(&mut warning);
                warn(&format!("waiting for the cluster: {warning}"));
            }
            if failure.cause() == Some(Cause::NoLogin) {
                self.connector.timeout = LOGIN_MAX.min(2 * self.connector.timeout);
            }
            std::thread::sleep(CONNECT_PAUSE);
        };
        self.connections[0] = Mutex::new(Slot {
            connection: Some(connection),
            failed: None,
        });
        Ok(self)
    }

    fn reconnect(&self, failed: Option<&String>) -> Result<Connection, CallError> {
        let mut connector = self.connector.clone();
        let place = connector.urls.iter().position(|url| Some(url) == failed);
        connector
            .urls
            .rotate_left(place.map_or(0, |place| place + 1));
        let connection = self.runtime.block_on(connector.connect());
        connection.map_err(|failure| CallError::Unavailable(failure.text().to_owned()))
    }

    fn stream(&self, connection: &Connection, op: Op, sink: Sink<'_>) -> Result<(), CallError> {
        let (url, wait) = (&connection.url, silence_max(&op));
        let mut grpc = Grpc::new(connection.owner()).max_decoding_message_size(RECORD_BYTES_MAX);
        let mut records = self.within(url, wait, async {
            grpc.ready()
                .await
                .map_err(|error| Status::from_error(error.into()))?;
            let (request, codec) = (
                tonic::Request::new(Request { op: Some(op) }),
                ProstCodec::<Request, Record>::default(),
            );
            let response = grpc
                .server_streaming(request, PathAndQuery::from_static(PATH), codec)
                .await;
            response.map(tonic::Response::into_inner)
        })?;
        while let Some(record) = self.within(url, wait, records.message())? {
            sink(record)?;
        }
        Ok(())
    }

    fn within<T>(
        &self,
        url: &str,
        wait: Duration,
        work: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, CallError> {
        match self
            .runtime
            .block_on(async { tokio::time::timeout(wait, work).await })
        {
            Ok(result) => result.map_err(|status| error_of(url, &status)),
            Err(_) => Err(CallError::Unavailable(format!(
                "{url}: no response in {} s",
                wait.as_secs()
            ))),
        }
    }
}

impl Cluster for Remote {
    fn call(&self, op: Op, sink: Sink<'_>) -> Result<(), CallError> {
        let slot = &self.connections[usize::from(matches!(op, Op::Base(_)))];
        let mut slot = slot.lock().unwrap_or_else(PoisonError::into_inner);
        let connection = match slot.connection.take() {
            Some(connection) => connection,
            None => self.reconnect(slot.failed.as_ref())?,
        };
        let result = self.stream(&connection, op, sink);
        match result {
            Ok(()) => slot.connection = Some(connection),
            Err(_) => slot.failed = Some(connection.url),
        }
        result
    }
}
