//! The way of every call with one answer: its message is read, the service asked, and the answer encoded in one piece. Streams are
//! tonic's.
//!
//! Most messages come whole and are decoded where they lie; tonic's decoder reads the others.

use std::pin::Pin;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use http::header::CONTENT_TYPE;
use http::request::Parts;
use http::{HeaderMap, HeaderValue};
use http_body_util::{BodyExt, Full};
use prost::Message;
use tonic::body::Body;
use tonic::codec::{DecodeBuf, Decoder};
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Request, Response, Status, Streaming};

use super::calls;
use super::deadline::Deadline;
use super::grpc::Front;
use super::items;
use super::limit::Limited;
use super::methods::Call;
use super::recipes::Recipes;
use crate::codec::{self, HEAD_BYTES};
use crate::pb::etcdserverpb as pb;
use crate::pb::v3electionpb::election_server::Election;
use crate::pb::v3lockpb::lock_server::Lock;
use flotilla_http::Content;
use pb::auth_server::Auth;
use pb::cluster_server::Cluster;
use pb::kv_server::Kv;
use pb::lease_server::Lease;
use pb::maintenance_server::Maintenance;

/// The content type of an answer.
const GRPC: HeaderValue = HeaderValue::from_static("application/grpc");

/// An answer under way: its message as a frame of gRPC, and what the service says of it.
pub(super) type Answer = Pin<Box<dyn Future<Output = Result<Response<Bytes>, Status>> + Send>>;

/// Asks the services; the type of their api is erased.
pub(super) trait Unary: Send + Sync {
    /// Answers a call that has one answer.
    fn call(&self, call: Call, asked: Asked) -> Answer;
}

/// The services that have such calls.
pub(super) struct Services {
    pub(super) front: Arc<Front>,
    pub(super) recipes: Arc<Recipes>,
}

impl Unary for Services {
    fn call(&self, call: Call, asked: Asked) -> Answer {
        macro_rules! ask {
            ($service:ident.$method:ident) => {{
                let service = Arc::clone(&self.$service);
                answer(asked, async move |request| service.$method(request).await)
            }};
        }
        match call {
            Call::Range => ask!(front.range),
            Call::Put => ask!(front.put),
            Call::Txn => ask!(front.txn),
            Call::DeleteRange => ask!(front.delete_range),
            Call::Compact => ask!(front.compact),
            Call::LeaseGrant => ask!(front.lease_grant),
            Call::LeaseRevoke => ask!(front.lease_revoke),
            Call::LeaseTimeToLive => ask!(front.lease_time_to_live),
            Call::LeaseLeases => ask!(front.lease_leases),
            Call::MemberList => ask!(front.member_list),
            Call::MemberAdd => ask!(front.member_add),
            Call::MemberRemove => ask!(front.member_remove),
            Call::MemberUpdate => ask!(front.member_update),
            Call::MemberPromote => ask!(front.member_promote),
            Call::Alarm => ask!(front.alarm),
            Call::Status => ask!(front.status),
            Call::Defragment => ask!(front.defragment),
            Call::HashKV => ask!(front.hash_kv),
            Call::Hash => ask!(front.hash),
            Call::Downgrade => ask!(front.downgrade),
            Call::MoveLeader => ask!(front.move_leader),
            Call::Lock => ask!(recipes.lock),
            Call::Unlock => ask!(recipes.unlock),
            Call::Campaign => ask!(recipes.campaign),
            Call::Proclaim => ask!(recipes.proclaim),
            Call::Leader => ask!(recipes.leader),
            Call::Resign => ask!(recipes.resign),
            Call::AuthEnable => ask!(front.auth_enable),
            Call::AuthDisable => ask!(front.auth_disable),
            Call::AuthStatus => ask!(front.auth_status),
            Call::Authenticate => ask!(front.authenticate),
            Call::UserAdd => ask!(front.user_add),
            Call::UserGet => ask!(front.user_get),
            Call::UserList => ask!(front.user_list),
            Call::UserDelete => ask!(front.user_delete),
            Call::UserChangePassword => ask!(front.user_change_password),
            Call::UserGrantRole => ask!(front.user_grant_role),
            Call::UserRevokeRole => ask!(front.user_revoke_role),
            Call::RoleAdd => ask!(front.role_add),
            Call::RoleGet => ask!(front.role_get),
            Call::RoleList => ask!(front.role_list),
            Call::RoleDelete => ask!(front.role_delete),
            Call::RoleGrantPermission => ask!(front.role_grant_permission),
            Call::RoleRevokePermission => ask!(front.role_revoke_permission),
            Call::Watch
            | Call::RangeStream
            | Call::LeaseKeepAlive
            | Call::Snapshot
            | Call::Observe => unreachable!("a stream is not asked for one answer"),
        }
    }
}

/// How long a call may take, by its headers.
///
/// # Errors
/// A time that is none, and messages that are compressed.
pub(super) fn deadline_of(headers: &HeaderMap) -> Result<Deadline, Status> {
    let mut deadline = Deadline::Never;
    // There are few: to look at each takes less than to look one up.
    for (name, value) in headers {
        match name.as_str() {
            "grpc-encoding" if value != "identity" => return Err(compressed(value)),
            "grpc-timeout" => deadline = Deadline::within(value)?,
            _ => {}
        }
    }
    Ok(deadline)
}

/// As tonic says it.
fn compressed(encoding: &HeaderValue) -> Status {
    let encoding = String::from_utf8_lossy(encoding.as_bytes());
    let text = format!("Content is compressed with `{encoding}` which isn't supported");
    let mut status = Status::unimplemented(text);
    let known = MetadataValue::from_static("identity");
    status.metadata_mut().insert("grpc-accept-encoding", known);
    status
}

/// What a client asks.
pub(super) struct Asked {
    pub(super) head: Parts,
    pub(super) message: Given,
    /// The longest message that is taken.
    pub(super) bytes_max: usize,
    /// The limit on the items of all its lists.
    pub(super) items_max: usize,
}

/// The message of a request.
pub(super) enum Given {
    /// The whole body.
    Whole(Bytes),
    /// Still to be read.
    Body(Body),
}

impl Asked {
    /// The message, if it arrived in one piece, as most do.
    fn whole(&self) -> Option<Bytes> {
        match &self.message {
            Given::Whole(body) => only_message(body, self.bytes_max),
            Given::Body(_) => None,
        }
    }

    /// Reads the first message of any other body, adds its trailers to the headers, and continues with `respond`.
    #[inline(never)]
    fn read(mut self, respond: Box<dyn FnOnce(Self, Bytes) -> Answer + Send>) -> Answer {
        Box::pin(async move {
            let body = match std::mem::replace(&mut self.message, Given::Whole(Bytes::new())) {
                Given::Whole(body) => Body::new(Full::new(body)),
                Given::Body(body) => body,
            };
            let body = Limited::new(body, self.bytes_max);
            let mut messages = Streaming::new_request(Undecoded, body, None, Some(self.bytes_max));
            let message = messages.message().await?;
            let message = message.ok_or_else(|| Status::internal("Missing request message."))?;
            if let Some(trailers) = messages.trailers().await? {
                self.head.headers.extend(trailers.into_headers());
            }
            respond(self, message).await
        })
    }

    /// Checks the size of the message, and returns the request without it.
    fn check(self, message: &Bytes) -> Result<Request<()>, Status> {
        items::check_message(self.head.uri.path(), message, self.items_max)?;
        let metadata = MetadataMap::from_headers(self.head.headers);
        Ok(Request::from_parts(metadata, self.head.extensions, ()))
    }
}

#[inline(never)]
fn refused(status: Status) -> Answer {
    Box::pin(std::future::ready(Err(status)))
}

#[inline(never)]
fn undecodable(error: prost::DecodeError) -> Answer {
    refused(Status::internal(error.to_string()))
}

/// Lets tonic find the messages of a body without decoding them.
struct Undecoded;

impl Decoder for Undecoded {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, message: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(message.copy_to_bytes(message.remaining())))
    }
}

/// The message of a body, if that is one of at most so many bytes, not compressed, and nothing else.
fn only_message(body: &Bytes, bytes_max: usize) -> Option<Bytes> {
    let (head, message) = body.split_first_chunk::<HEAD_BYTES>()?;
    let [compressed, length @ ..] = *head;
    let is_whole = u32::from_be_bytes(length) as usize == message.len();
    (compressed == 0 && is_whole && message.len() <= bytes_max).then(|| body.slice(HEAD_BYTES..))
}

/// Each method has an instance of this function, so it leaves all that does not depend on the messages to others.
pub(super) fn answer<Q, P, F>(
    asked: Asked,
    call: impl FnOnce(Request<Q>) -> F + Send + 'static,
) -> Answer
where
    Q: Message + Default + 'static,
    P: Message,
    F: Future<Output = calls::Answer<P>> + Send,
{
    let respond = |asked: Asked, message: Bytes| -> Answer {
        let request = match asked.check(&message) {
            Ok(request) => request,
            Err(status) => return refused(status),
        };
        let request = match Q::decode(message) {
            Ok(message) => request.map(|()| message),
            Err(error) => return undecodable(error),
        };
        Box::pin(async move {
            let (metadata, message, extensions) = call(request).await?.into_parts();
            let frame = codec::frame(&message)?;
            Ok(Response::from_parts(metadata, frame, extensions))
        })
    };
    match asked.whole() {
        Some(message) => respond(asked, message),
        None => asked.read(Box::new(respond)),
    }
}

/// The trailers of a call that succeeded.
fn success() -> HeaderMap {
    let mut trailers = HeaderMap::with_capacity(1);
    trailers.insert(Status::GRPC_STATUS, HeaderValue::from_static("0"));
    trailers
}

/// An answer that is sent at once.
pub(super) fn whole(answer: Response<Bytes>) -> http::Response<Content<Body>> {
    let (metadata, message, _) = answer.into_parts();
    let mut whole = http::Response::new(Content::Whole(message, Some(success())));
    *whole.headers_mut() = metadata.into_headers();
    whole.headers_mut().insert(CONTENT_TYPE, GRPC);
    whole
}

/// An answer with a body, which whatever bounds long answers can do its work on.
pub(super) fn framed(answer: Response<Bytes>) -> http::Response<Body> {
    let (metadata, message, extensions) = answer.into_parts();
    let trailers = async { Some(Ok(success())) };
    let mut framed = http::Response::new(Body::new(Full::new(message).with_trailers(trailers)));
    *framed.headers_mut() = metadata.into_headers();
    framed.headers_mut().insert(CONTENT_TYPE, GRPC);
    *framed.extensions_mut() = extensions;
    framed
}
