//! Requests to a ranged keyspace. All are calls of `Execute`, without a request id, as etcd's have none.

use std::sync::Arc;

use bytes::Bytes;
use flotilla_etcd::codec::HEAD_BYTES;
use flotilla_ranges::pb::{self, operation::Op};
use prost::Message;
use tonic::Status;

use super::client::{self, Answer, Method, framed};
use super::page::Page;

/// A transaction, ready to send.
pub(super) fn request(keyspace: &str, operations: impl IntoIterator<Item = Op>) -> Bytes {
    request_at(keyspace, 0, operations)
}

fn request_at(keyspace: &str, at: u64, operations: impl IntoIterator<Item = Op>) -> Bytes {
    let operation = |op| pb::Operation { op: Some(op) };
    framed(&pb::ExecuteRequest {
        keyspace: keyspace.to_owned(),
        at,
        operations: operations.into_iter().map(operation).collect(),
        ..pb::ExecuteRequest::default()
    })
}

pub(super) fn put((key, value): (Bytes, Bytes)) -> Op {
    Op::Put(pb::Put { key, value })
}

pub(super) fn get(key: Bytes) -> Op {
    Op::Get(pb::Get { key })
}

pub(super) fn scan(start: Bytes, end: Bytes, limit: i64) -> Op {
    let limit = u32::try_from(limit).unwrap_or(u32::MAX);
    Op::Scan(pb::Scan { start, end, limit })
}

pub(super) fn exists(key: Bytes) -> Op {
    let (end, is) = (Bytes::new(), Some(pb::check::Is::Present(true)));
    Op::Check(pb::Check { key, end, is })
}

fn decode(message: Bytes) -> Result<pb::ExecuteResponse, Status> {
    let wrong = |error| Status::internal(format!("invalid response: {error}"));
    pb::ExecuteResponse::decode(message).map_err(wrong)
}

/// The timestamp of a write, which orders it as a revision does; none if a check failed.
pub(super) fn revision(message: Bytes) -> Result<Option<i64>, Status> {
    let answer = decode(message)?;
    let wrote = answer.status() == pb::execute_response::Status::Committed;
    Ok(wrote.then_some(answer.timestamp.cast_signed()))
}

/// A connection to one keyspace; clones share it.
#[derive(Clone)]
pub(super) struct Connection {
    pub(super) grpc: client::Connection,
    pub(super) keyspace: Arc<str>,
}

impl Connection {
    pub(super) async fn call(
        &self,
        method: Method,
        message: Bytes,
        keeps: bool,
    ) -> Result<Answer, Status> {
        match method {
            Method::Range => self.scan(message).await,
            _ => self.grpc.call(Method::Execute, message, keeps).await,
        }
    }

    /// Reads all pages of a scan as of one moment, so that it counts as much as a Range of etcd. Keys are counted, not decoded.
    async fn scan(&self, mut message: Bytes) -> Result<Answer, Status> {
        let asked = pb::ExecuteRequest::decode(message.slice(HEAD_BYTES..));
        let Some(Op::Scan(mut scan)) = asked.ok().and_then(|mut asked| asked.operations.pop()?.op)
        else {
            unreachable!("the workload sends a scan as a range");
        };
        let mut whole = Answer::default();
        loop {
            let mut page = Page::default();
            let mut pieces = self.grpc.call_in_pieces(Method::Execute, message).await?;
            while let Some(piece) = pieces.data().await? {
                page.push(&piece);
            }
            whole.bytes += page.bytes;
            let Some(pairs) = page.pairs else {
                return Err(Status::internal(
                    "the response to a scan has no scan result",
                ));
            };
            if page.next.is_empty() || (1..=pairs).contains(&scan.limit) {
                return Ok(whole);
            }
            scan.limit = scan.limit.saturating_sub(pairs);
            scan.start = page.next.into();
            message = request_at(&self.keyspace, page.at, [Op::Scan(scan.clone())]);
        }
    }

    /// The values of keys just before a timestamp; 0 is now.
    pub(super) async fn values(
        &self,
        keys: Vec<Bytes>,
        at: u64,
    ) -> Result<Vec<Option<Bytes>>, Status> {
        let count = keys.len();
        let request = request_at(&self.keyspace, at, keys.into_iter().map(get));
        let answer = decode(self.call(Method::Get, request, true).await?.message)?;
        if answer.results.len() != count {
            return Err(Status::internal(
                "the response has fewer keys than requested",
            ));
        }
        let value = |result: pb::Result| match result.is? {
            pb::result::Is::Found(mut found) => Some(found.pairs.pop()?.value),
            _ => None,
        };
        Ok(answer.results.into_iter().map(value).collect())
    }
}
