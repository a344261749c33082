//! An etcd keyspace on a server, through gRPC.

use std::cell::RefCell;
use std::error::Error as _;
use std::thread::sleep;
use std::time::Duration;

use bytes::Bytes;
use flotilla_cli_common::connect::{Connection, Connector};
use flotilla_etcd::ApiError;
use flotilla_etcd::pb::etcdserverpb as pb;
use flotilla_etcd::pb::mvccpb::KeyValue;
use flotilla_etcd::pb::mvccpb::event::EventType;
use pb::kv_client::KvClient;
use pb::lease_client::LeaseClient;
use pb::watch_client::WatchClient;
use pb::watch_request::RequestUnion;
use tokio::runtime::Runtime;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Response, Status};

use super::out::note;
use super::record::Record;
use super::store::{
    Event, Expiry, Kind, Notify, Store, Visit, Watch, WriteError, end_of, outcome_unknown,
};
use crate::failure::Failure;
use crate::user::Caller;

/// Keys of a page, from a server that has no `RangeStream`.
const PAGE_KEYS: i64 = 256;
/// Retries of a request that a busy server refused, and of a watch that lost its server.
pub(super) const RETRIES_MAX: u32 = 60;
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(500);

pub(super) struct Etcd {
    connector: Connector,
    connection: RefCell<Connection>,
    runtime: Runtime,
    /// The revision that is read; 0 for the newest.
    revision: i64,
}

/// The end of one watch stream.
enum Ended {
    /// Another stream can resume the watch.
    Lost(Failure),
    Final(Result<(), Failure>),
}

/// How far a watch has come.
struct Position {
    /// The first revision that was not delivered; 0 for the server's next one.
    revision: i64,
    /// Streams that were lost since the last progress.
    losses: u32,
    /// The cluster that answered first.
    cluster: Option<u64>,
    /// The newest revision that the store is known to have had.
    reached: i64,
}

impl Etcd {
    pub(super) fn new(runtime: Runtime, connector: Connector, connection: Connection) -> Self {
        Self {
            connector,
            connection: RefCell::new(connection),
            runtime,
            revision: 0,
        }
    }

    fn caller(&self) -> Caller {
        self.connection.borrow().caller()
    }

    fn reconnect(&self) -> Result<(), Failure> {
        let connection = self.runtime.block_on(self.connector.connect())?;
        self.connection.replace(connection);
        Ok(())
    }

    /// Sends a request. Repeats it only after a refusal that had no effect: the token has expired, or the server is busy.
    fn call<T>(
        &self,
        send: &dyn Fn(KvClient<Caller>) -> Result<Response<T>, Status>,
    ) -> Result<T, Status> {
        let mut retries = 0;
        loop {
            let client = KvClient::new(self.caller()).max_decoding_message_size(usize::MAX);
            let status = match send(client) {
                Ok(response) => return Ok(response.into_inner()),
                Err(status) => status,
            };
            if ApiError::of(&status) == ApiError::TooManyRequests && retries < RETRIES_MAX {
                sleep(RETRY_PAUSE);
            } else if status.code() != Code::Unauthenticated
                || retries > 0
                || self.reconnect().is_err()
            {
                return Err(status);
            }
            retries += 1;
        }
    }

    fn range(&self, request: &pb::RangeRequest) -> Result<pb::RangeResponse, Failure> {
        let response = self.call(&|mut kv| self.runtime.block_on(kv.range(request.clone())));
        response.map_err(|status| self.failed(&status))
    }

    fn failed(&self, status: &Status) -> Failure {
        let advice = match ApiError::of(status) {
            ApiError::Compacted if self.revision == 0 => {
                "; the server compacted the snapshot while it was being read, so run the command again"
            }
            _ => "",
        };
        let failure = self.connection.borrow().failed(status);
        failure.map(|text| text + advice)
    }

    fn write_failed(&self, status: &Status) -> Failure {
        match is_interruption(status) {
            true => outcome_unknown(self.failed(status)),
            false => self.failed(status),
        }
    }

    /// Reads pages at the revision of the first one.
    fn scan_pages(&self, mut request: pb::RangeRequest, visit: Visit<'_>) -> Result<(), Failure> {
        request.limit = PAGE_KEYS;
        loop {
            let page = self.range(&request)?;
            if request.revision == 0 {
                request.revision = page.header.map_or(0, |header| header.revision);
            }
            let last = page.kvs.last().filter(|_| page.more);
            let next = last.map(|last| [&last.key[..], &[0]].concat());
            for kv in page.kvs {
                visit(record(kv))?;
            }
            match next {
                Some(next) => request.key = next.into(),
                None => return Ok(()),
            }
        }
    }

    fn lost(&self, status: &Status) -> Ended {
        match is_interruption(status) || status.code() == Code::Unauthenticated {
            true => Ended::Lost(self.failed(status)),
            false => Ended::Final(Err(self.failed(status))),
        }
    }

    /// Ends the watch if a new stream comes from a store that does not continue the history of the earlier ones.
    async fn check_history(
        &self,
        watch: &Watch,
        position: &mut Position,
        header: pb::ResponseHeader,
    ) -> Option<Ended> {
        let replaced = |evidence: String| {
            Some(Ended::Final(Err(Failure::Failed(format!(
                "{evidence}, so the store was replaced or restored; read the keys again, and start a new watch"
            )))))
        };
        let (first, cluster) = (
            *position.cluster.get_or_insert(header.cluster_id),
            header.cluster_id,
        );
        if first != cluster {
            return replaced(format!(
                "the cluster id changed from {first:x} to {cluster:x}"
            ));
        }
        let reached = position.reached;
        if header.revision >= reached {
            return None;
        }
        // This member may only lag behind the previous one. A linearizable read does not.
        let request = pb::RangeRequest {
            key: span(&watch.key, watch.is_prefix).0,
            count_only: true,
            ..pb::RangeRequest::default()
        };
        let mut client = KvClient::new(self.caller());
        let revision = match client.range(request).await {
            Ok(response) => response
                .into_inner()
                .header
                .map_or(0, |header| header.revision),
            Err(status) => return Some(self.lost(&status)),
        };
        if revision >= reached {
            return None;
        }
        replaced(format!(
            "the revision went back from {reached} to {revision}"
        ))
    }

    /// Delivers the changes of one stream.
    async fn follow(&self, watch: &Watch, position: &mut Position, notify: Notify<'_>) -> Ended {
        let (key, range_end) = span(&watch.key, watch.is_prefix);
        let (sender, requests) = mpsc::channel(2);
        let send = |request: RequestUnion| {
            let request_union = Some(request);
            // A server that reads no requests is found out by its silence.
            let _ = sender.try_send(pb::WatchRequest { request_union });
        };
        send(RequestUnion::CreateRequest(pb::WatchCreateRequest {
            key,
            range_end,
            start_revision: position.revision,
            ..pb::WatchCreateRequest::default()
        }));
        let mut request = Request::new(ReceiverStream::new(requests));
        // A member that is cut off from the leader then ends the stream, instead of delivering nothing.
        let yes = MetadataValue::from_static("true");
        request.metadata_mut().insert("hasleader", yes);
        let mut client = WatchClient::new(self.caller()).max_decoding_message_size(usize::MAX);
        let mut responses = match client.watch(request).await {
            Ok(response) => response.into_inner(),
            Err(status) => return self.lost(&status),
        };
        let mut was_silent = false;
        loop {
            let response = match timeout(self.connector.timeout, responses.message()).await {
                Ok(Ok(Some(response))) => response,
                Ok(Ok(None)) => return self.lost(&Status::unavailable("the stream ended")),
                Ok(Err(status)) => return self.lost(&status),
                Err(_) if was_silent => return self.lost(&Status::unavailable("no response")),
                Err(_) => {
                    was_silent = true;
                    send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
                    continue;
                }
            };
            was_silent = false;
            let header = response.header.unwrap_or_default();
            if response.created
                && !response.canceled
                && let Some(ended) = self.check_history(watch, position, header).await
            {
                return ended;
            }
            position.reached = position.reached.max(header.revision);
            match deliver(response, position, notify) {
                Ok(true) => {}
                ended => return Ended::Final(ended.map(drop)),
            }
        }
    }
}

/// Returns whether the watch continues.
fn deliver(
    response: pb::WatchResponse,
    position: &mut Position,
    notify: Notify<'_>,
) -> Result<bool, Failure> {
    if response.compact_revision != 0 {
        return Err(Failure::Failed(format!(
            "the changes from revision {} on have been compacted; the history begins at revision {}",
            position.revision, response.compact_revision
        )));
    }
    if response.canceled {
        let reason = response.cancel_reason;
        return Err(Failure::failed("the server canceled the watch", reason));
    }
    let next = response.header.map_or(0, |header| header.revision) + 1;
    if response.created {
        if position.revision == 0 {
            position.revision = next;
        }
        note(&format!("watching from revision {}", position.revision));
        return Ok(true);
    }
    position.losses = 0;
    if response.events.is_empty() {
        position.revision = position.revision.max(next);
    }
    // A response has all events of its revisions.
    for event in response.events {
        let is_delete = event.r#type() == EventType::Delete;
        let kv = event.kv.unwrap_or_default();
        position.revision = kv.mod_revision + 1;
        let event = Event {
            revision: kv.mod_revision.unsigned_abs(),
            is_last: None,
            is_delete,
            record: record(kv),
        };
        if !notify(event)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Whether a request ended without the server's verdict on it.
fn is_interruption(status: &Status) -> bool {
    status.source().is_some()
        || matches!(
            status.code(),
            Code::Unavailable | Code::Cancelled | Code::DeadlineExceeded | Code::Unknown
        )
}

/// etcd's `key` and `range_end`. In both, a zero byte stands for no bound.
fn span(key: &Bytes, is_prefix: bool) -> (Bytes, Bytes) {
    let bound = |bound: Bytes| match bound.is_empty() {
        true => Bytes::from_static(&[0]),
        false => bound,
    };
    match is_prefix {
        true => (bound(key.clone()), bound(end_of(key))),
        false => (key.clone(), Bytes::new()),
    }
}

fn record(kv: KeyValue) -> Record {
    Record::leased(kv.key, kv.value, kv.lease)
}

fn put(record: &Record) -> pb::PutRequest {
    pb::PutRequest {
        key: record.key.clone(),
        value: record.value.clone(),
        ..pb::PutRequest::default()
    }
}

impl Store for Etcd {
    fn kind(&self) -> Kind {
        Kind::Etcd
    }

    fn read_at(&mut self, revision: i64) -> Result<(), Failure> {
        self.revision = revision;
        Ok(())
    }

    fn write_expiring(&self, record: &Record, expiry: Expiry) -> Result<(), Failure> {
        let lease = match expiry {
            Expiry::Lease(id) => id,
            Expiry::Seconds(seconds) => {
                let (mut client, ttl) = (LeaseClient::new(self.caller()), seconds.into());
                let granted = self
                    .runtime
                    .block_on(client.lease_grant(pb::LeaseGrantRequest { ttl, id: 0 }));
                granted
                    .map_err(|status| self.failed(&status))?
                    .into_inner()
                    .id
            }
        };
        let request = pb::PutRequest {
            lease,
            ..put(record)
        };
        let response = self.call(&|mut kv| self.runtime.block_on(kv.put(request.clone())));
        if let (Err(status), Expiry::Seconds(_)) = (&response, expiry)
            && !is_interruption(status)
        {
            // If this fails too, the lease still ends by itself.
            let mut client = LeaseClient::new(self.caller());
            drop(
                self.runtime
                    .block_on(client.lease_revoke(pb::LeaseRevokeRequest { id: lease })),
            );
        }
        response
            .map(drop)
            .map_err(|status| self.write_failed(&status))
    }

    fn get(&self, key: &Bytes) -> Result<Option<Record>, Failure> {
        let request = pb::RangeRequest {
            revision: self.revision,
            key: key.clone(),
            ..pb::RangeRequest::default()
        };
        Ok(self.range(&request)?.kvs.pop().map(record))
    }

    /// The server pins a stream to one revision, and bounds each part by its size.
    fn scan(&self, prefix: &Bytes, visit: Visit<'_>) -> Result<(), Failure> {
        let (key, range_end) = span(prefix, true);
        let request = pb::RangeRequest {
            key,
            range_end,
            revision: self.revision,
            ..pb::RangeRequest::default()
        };
        let open =
            |mut kv: KvClient<Caller>| self.runtime.block_on(kv.range_stream(request.clone()));
        let mut parts = match self.call(&open) {
            Ok(parts) => parts,
            Err(status) if status.code() == Code::Unimplemented => {
                return self.scan_pages(request, visit);
            }
            Err(status) => return Err(self.failed(&status)),
        };
        // Only the last part has a header.
        let mut is_complete = false;
        loop {
            let next = async { timeout(self.connector.timeout, parts.message()).await };
            let next = self.runtime.block_on(next);
            let part = match next.unwrap_or_else(|_| Err(Status::unavailable("no response"))) {
                Ok(Some(part)) => part.range_response.unwrap_or_default(),
                Ok(None) if is_complete => return Ok(()),
                Ok(None) => return Err(self.failed(&Status::unavailable("the stream ended early"))),
                Err(status) => return Err(self.failed(&status)),
            };
            is_complete = part.header.is_some();
            for kv in part.kvs {
                visit(record(kv))?;
            }
        }
    }

    fn write(&self, records: &[Record]) -> Result<(), WriteError> {
        let written = if let [record] = records {
            // A transaction adds bytes, so a value at the size limit would not fit into one.
            let response = self.call(&|mut kv| self.runtime.block_on(kv.put(put(record))));
            response.map(drop)
        } else {
            let operation = |record: &Record| pb::RequestOp {
                request: Some(pb::request_op::Request::RequestPut(put(record))),
            };
            let request = pb::TxnRequest {
                success: records.iter().map(operation).collect(),
                ..pb::TxnRequest::default()
            };
            let response = self.call(&|mut kv| self.runtime.block_on(kv.txn(request.clone())));
            response.map(drop)
        };
        written.map_err(|status| {
            let is_too_large = match ApiError::of(&status) {
                ApiError::RequestTooLarge | ApiError::TooManyOps => true,
                // gRPC's own refusal has a code that stands for other errors too.
                ApiError::Other(Code::ResourceExhausted, text) => text.contains("larger than max"),
                _ => false,
            };
            let advice = match is_too_large && records.len() == 1 {
                true => "; the server's --max-request-bytes sets the limit",
                false => "",
            };
            let failure = self.write_failed(&status).map(|text| text + advice);
            WriteError::new(is_too_large, failure)
        })
    }

    fn delete(&self, key: &Bytes, is_prefix: bool) -> Result<u64, Failure> {
        let (key, range_end) = span(key, is_prefix);
        let request = pb::DeleteRangeRequest {
            key,
            range_end,
            ..pb::DeleteRangeRequest::default()
        };
        let response = self.call(&|mut kv| self.runtime.block_on(kv.delete_range(request.clone())));
        let response = response.map_err(|status| self.write_failed(&status))?;
        Ok(response.deleted.unsigned_abs())
    }

    /// Resumes after a lost connection, so that no change is missed or repeated.
    fn watch(&self, request: &Watch, notify: Notify<'_>) -> Result<(), Failure> {
        let mut position = Position {
            revision: request.from_revision.unwrap_or(0),
            losses: 0,
            cluster: None,
            reached: 0,
        };
        loop {
            let followed = self.follow(request, &mut position, notify);
            let mut failure = match self.runtime.block_on(followed) {
                Ended::Final(result) => return result,
                Ended::Lost(failure) => failure,
            };
            note(&format!("warning: {}; reconnecting", failure.text()));
            loop {
                position.losses += 1;
                if position.losses > RETRIES_MAX {
                    let revision = position.revision.max(1);
                    return Err(failure
                        .map(|text| format!("{text}; resume with --from-revision {revision}")));
                }
                sleep(RETRY_PAUSE);
                match self.reconnect() {
                    Ok(()) => break,
                    Err(next) => failure = next,
                }
            }
        }
    }
}
