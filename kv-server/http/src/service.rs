//! What a front end is to the connections of its clients: a [`Service`].

use std::error::Error;
use std::future::{Future, poll_fn};
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use h2::RecvStream;
use http::request::Parts;
use http::{HeaderMap, Request, Response, StatusCode, Uri};
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use tokio::runtime::Handle;
use tokio::time::timeout;

/// So much of a request that was answered early is read on, and for so long.
const READ_ON_MAX: usize = 16 << 20;
const READ_ON_FOR: Duration = Duration::from_secs(30);

/// Any error.
pub type BoxError = Box<dyn Error + Send + Sync>;

/// Answers the requests of connections. One that a browser may not make, or whose headers are too long, does not get here.
pub trait Service: Send + Sync + 'static {
    /// An answer that is sent as its client takes it.
    type Body: Body<Data = Bytes, Error: Into<BoxError>> + Send + Unpin + 'static;

    /// Answers a request. It is dropped when the client gives up.
    fn call(
        &self,
        request: Request<Received>,
    ) -> impl Future<Output = Response<Content<Self::Body>>> + Send;

    /// Whether a request may wait for other clients, as one for a lock does. Over HTTP/1 it is dropped as soon as its client closes the
    /// sending side. Other requests still get their response then.
    fn waits(&self, target: &Uri) -> bool {
        let _ = target;
        false
    }

    /// Whether a request needs a [`Transport`], which costs an allocation.
    fn needs_transport(&self, _path: &str) -> bool {
        false
    }

    /// Answers a request that was refused, in a way that its client understands. Usually that is a page for people.
    fn refuse(&self, request: &Parts, refusal: Refusal) -> Response<Content<Self::Body>> {
        let _ = request;
        let text = format!("{}\n", refusal.text);
        let mut answer = Response::new(Content::Whole(text.into(), None));
        *answer.status_mut() = refusal.status;
        answer
    }
}

/// Why a request does not get to its service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// `403 Forbidden`, or `431 Request Header Fields Too Large`.
    pub status: StatusCode,
    /// For people: the reason, and what allows it.
    pub text: String,
}

/// What is known of a connection. Each request on it has this among its extensions, if there is anything to say.
#[derive(Clone, Debug, Default)]
pub struct ConnectionInfo {
    /// The common name of the client's certificate. To be set only where that was verified, and where the server was told to
    /// know clients by their certificates.
    pub common_name: Option<Arc<str>>,
}

/// The address of the client. Each request has it among its extensions where the [endpoint](crate::Endpoint::tells_address) wants to know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientAddress(pub IpAddr);

/// What the transport proves about a client. A request has it among its extensions if [`Service::needs_transport`] says so.
#[derive(Clone, Copy, Debug, Default)]
pub struct Transport {
    /// The client uses loopback or a Unix socket.
    pub is_local: bool,
    /// The listener has verified the client's certificate.
    pub is_certified: bool,
}

impl Transport {
    /// Whether the client gets SQL's data while authentication is disabled.
    #[must_use]
    pub fn is_trusted(self) -> bool {
        self.is_local || self.is_certified
    }
}

/// The body of an answer.
#[derive(Debug)]
pub enum Content<B> {
    /// All of it, with the trailers behind it. It does not wait for its client to make room, so it should be short.
    Whole(Bytes, Option<HeaderMap>),
    /// Sent as the client takes it.
    Stream(B),
}

impl<B> Default for Content<B> {
    fn default() -> Self {
        Self::Whole(Bytes::new(), None)
    }
}

impl<B: Body<Data = Bytes, Error: Into<BoxError>> + Unpin> Body for Content<B> {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        match self.get_mut() {
            Self::Whole(bytes, _) if !bytes.is_empty() => {
                Poll::Ready(Some(Ok(Frame::data(std::mem::take(bytes)))))
            }
            Self::Whole(_, trailers) => Poll::Ready(trailers.take().map(Frame::trailers).map(Ok)),
            Self::Stream(body) => {
                let frame = ready!(Pin::new(body).poll_frame(context));
                Poll::Ready(frame.map(|frame| frame.map_err(Into::into)))
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Whole(bytes, trailers) => bytes.is_empty() && trailers.is_none(),
            Self::Stream(body) => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            // A length that is known leaves no room for trailers in HTTP/1.
            Self::Whole(_, Some(_)) => SizeHint::default(),
            Self::Whole(bytes, None) => SizeHint::with_exact(bytes.len() as u64),
            Self::Stream(body) => body.size_hint(),
        }
    }
}

/// The body of a request, as it comes. A service may answer before it has read all.
///
/// A body that breaks off yields an error, never a regular end.
pub struct Received {
    /// A piece that was looked at before.
    first: Option<Bytes>,
    source: Source,
}

enum Source {
    /// Nothing follows the first piece.
    Given,
    Http1(Incoming),
    Http2(RecvStream),
}

/// A body that is there already, as in tests of a service.
impl From<Bytes> for Received {
    fn from(body: Bytes) -> Self {
        Self {
            first: Some(body).filter(|body| !body.is_empty()),
            source: Source::Given,
        }
    }
}

impl From<Incoming> for Received {
    fn from(body: Incoming) -> Self {
        let source = Source::Http1(body);
        Self {
            first: None,
            source,
        }
    }
}

impl From<RecvStream> for Received {
    fn from(stream: RecvStream) -> Self {
        let source = Source::Http2(stream);
        Self {
            first: None,
            source,
        }
    }
}

impl Received {
    /// The body, if its first piece is all of it; else that piece is left to be read again. Over HTTP/1 it is always left.
    pub async fn whole(&mut self) -> Option<Bytes> {
        let Source::Http2(stream) = &mut self.source else {
            return None;
        };
        let first = poll_fn(|context| poll_data(stream, context));
        let first = first.await?.ok()?;
        if stream.is_end_stream() {
            return Some(first);
        }
        self.first = Some(first);
        None
    }
}

impl Drop for Received {
    /// Reads on over HTTP/1: a connection whose request is not read to its end is closed, and a client that still writes, or sends its next
    /// request, sees that in place of an answer.
    fn drop(&mut self) {
        let Source::Http1(body) = std::mem::replace(&mut self.source, Source::Given) else {
            return;
        };
        if let (false, Ok(runtime)) = (body.is_end_stream(), Handle::try_current()) {
            runtime.spawn(timeout(READ_ON_FOR, read_on(body)));
        }
    }
}

async fn read_on(mut body: Incoming) {
    let mut left = READ_ON_MAX;
    while let Some(Ok(frame)) = body.frame().await {
        let length = frame.data_ref().map_or(0, Bytes::len);
        let Some(rest) = left.checked_sub(length) else {
            return;
        };
        left = rest;
    }
}

/// The client may send as much again.
fn poll_data(
    stream: &mut RecvStream,
    context: &mut Context<'_>,
) -> Poll<Option<Result<Bytes, h2::Error>>> {
    let data = ready!(stream.poll_data(context));
    if let Some(Ok(data)) = &data {
        // It fails for a stream that has ended, which needs no room.
        drop(stream.flow_control().release_capacity(data.len()));
    }
    Poll::Ready(data)
}

impl Body for Received {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if let Some(first) = self.first.take() {
            return Poll::Ready(Some(Ok(Frame::data(first))));
        }
        let stream = match &mut self.source {
            Source::Given => return Poll::Ready(None),
            Source::Http1(body) => {
                let frame = ready!(Pin::new(body).poll_frame(context));
                return Poll::Ready(frame.map(|frame| frame.map_err(Into::into)));
            }
            Source::Http2(stream) => stream,
        };
        match ready!(poll_data(stream, context)) {
            Some(Ok(data)) => Poll::Ready(Some(Ok(Frame::data(data)))),
            // Only END_STREAM ends a body (RFC 9113, 8.1). A reset is an error whatever its code, even NO_ERROR.
            Some(Err(error)) => Poll::Ready(Some(Err(error.into()))),
            None => {
                let trailers = ready!(stream.poll_trailers(context)).transpose();
                let trailers = trailers.map(|trailers| trailers.map(Frame::trailers));
                Poll::Ready(trailers.map(|trailers| trailers.map_err(Into::into)))
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        let ended = match &self.source {
            Source::Given => true,
            Source::Http1(body) => body.is_end_stream(),
            Source::Http2(stream) => stream.is_end_stream(),
        };
        self.first.is_none() && ended
    }

    fn size_hint(&self) -> SizeHint {
        match &self.source {
            Source::Given => SizeHint::with_exact(self.first.as_ref().map_or(0, Bytes::len) as u64),
            Source::Http1(body) => body.size_hint(),
            Source::Http2(_) => SizeHint::default(),
        }
    }
}
