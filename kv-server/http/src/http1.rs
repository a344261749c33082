//! What Go's HTTP/1 server accepts and hyper does not. Used by `threads`.
//!
//! - A request target may contain `"`, `<`, `>` and a backtick. [`Lenient`] percent-encodes them.
//! - A client may close its sending side after the request, and still gets the response. hyper drops the request when it reads the end
//!   of the input, so [`Lenient`] holds the end back until the response is sent. hyper's own option would keep every watch and every wait
//!   for a lock alive after its client has gone, because the two kinds of close look alike.

mod framing;

use std::convert::Infallible;
use std::future::Future;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes};
use http::{Request, Response};
use http_body_util::BodyExt;
use http_body_util::combinators::UnsyncBoxBody;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

use super::client::Client;
use super::service::{BoxError, Content, Received, Service};
use framing::Framing;

/// How long a response may take after its client has closed the sending side.
const HALF_CLOSED_MAX: Duration = Duration::from_secs(30);

/// No response is owed to a client that has closed its sending side.
const SETTLED: u8 = 0;
/// The service is producing a response.
const OWED: u8 = 1;
/// hyper has the response in its buffer.
const BUFFERED: u8 = 2;

/// Wraps both sides of a connection for hyper.
pub(super) fn adapt<T>(socket: T, client: Arc<dyn Handler>) -> (Lenient<T>, Http1) {
    let response = Arc::new(AtomicU8::new(SETTLED));
    let service = Http1 {
        client,
        response: Arc::clone(&response),
    };
    let socket = Lenient {
        socket,
        framing: Framing::default(),
        encoded: Bytes::new(),
        response,
        half_closed: None,
    };
    (socket, service)
}

/// A socket; see the module.
pub(super) struct Lenient<T> {
    socket: T,
    framing: Framing,
    /// Input that hyper has not read yet.
    encoded: Bytes,
    /// [`SETTLED`], [`OWED`] or [`BUFFERED`]. Only the connection's task uses it.
    response: Arc<AtomicU8>,
    /// The deadline, once the end of the input is held back.
    half_closed: Option<Pin<Box<Sleep>>>,
}

impl<T> Lenient<T> {
    fn poll_end(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.response.load(Ordering::Relaxed) == SETTLED || !self.framing.is_between_requests() {
            return Poll::Ready(());
        }
        let start = || Box::pin(sleep(HALF_CLOSED_MAX));
        self.half_closed
            .get_or_insert_with(start)
            .as_mut()
            .poll(context)
    }
}

fn percent_encode(bytes: &[u8], positions: &[usize]) -> Bytes {
    let (mut encoded, mut copied) = (Vec::new(), 0);
    for &at in positions {
        encoded.extend_from_slice(&bytes[copied..at]);
        encoded.extend_from_slice(format!("%{:02X}", bytes[at]).as_bytes());
        copied = at + 1;
    }
    encoded.extend_from_slice(&bytes[copied..]);
    encoded.into()
}

impl<T: AsyncRead + Unpin> AsyncRead for Lenient<T> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.encoded.is_empty() {
            let before = out.filled().len();
            ready!(Pin::new(&mut this.socket).poll_read(context, out))?;
            let read = &out.filled()[before..];
            if read.is_empty() {
                return this.poll_end(context).map(Ok);
            }
            let refused = this.framing.scan(read);
            if refused.is_empty() {
                return Poll::Ready(Ok(()));
            }
            this.encoded = percent_encode(read, &refused);
            out.set_filled(before);
        }
        let length = this.encoded.len().min(out.remaining());
        out.put_slice(&this.encoded[..length]);
        this.encoded.advance(length);
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Lenient<T> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().socket).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().socket).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    /// hyper calls this when its buffer is empty.
    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        ready!(Pin::new(&mut this.socket).poll_flush(context))?;
        if this.response.load(Ordering::Relaxed) == BUFFERED {
            this.response.store(SETTLED, Ordering::Relaxed);
            if this.half_closed.is_some() {
                context.waker().wake_by_ref();
            }
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().socket).poll_shutdown(context)
    }
}

/// A response that is owed, until this is dropped.
struct Owed(Arc<AtomicU8>);

impl Drop for Owed {
    fn drop(&mut self) {
        self.0.store(BUFFERED, Ordering::Relaxed);
    }
}

/// The body of a response.
pub(super) struct Sent {
    content: Content<UnsyncBoxBody<Bytes, BoxError>>,
    _owed: Option<Owed>,
}

impl Body for Sent {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        Pin::new(&mut self.get_mut().content).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.content.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.content.size_hint()
    }
}

type Answering = Pin<Box<dyn Future<Output = Result<Response<Sent>, Infallible>> + Send>>;

/// The service of one connection.
pub(super) struct Http1 {
    client: Arc<dyn Handler>,
    response: Arc<AtomicU8>,
}

impl hyper::service::Service<Request<Incoming>> for Http1 {
    type Response = Response<Sent>;
    type Error = Infallible;
    type Future = Answering;

    fn call(&self, request: Request<Incoming>) -> Answering {
        Arc::clone(&self.client).respond(request, &self.response)
    }
}

/// A [`Client`] without the type of its service, so that hyper compiles once for all services.
pub(super) trait Handler: Send + Sync {
    /// `state` is the connection's [`Lenient::response`].
    fn respond(self: Arc<Self>, request: Request<Incoming>, state: &Arc<AtomicU8>) -> Answering;
}

impl<S: Service> Handler for Client<S> {
    fn respond(self: Arc<Self>, request: Request<Incoming>, state: &Arc<AtomicU8>) -> Answering {
        let owed = (!self.waits(request.uri())).then(|| {
            state.store(OWED, Ordering::Relaxed);
            Owed(Arc::clone(state))
        });
        Box::pin(async move {
            let response = self.call(request.map(Received::from)).await;
            Ok(response.map(|content| {
                let content = match content {
                    Content::Whole(bytes, trailers) => Content::Whole(bytes, trailers),
                    stream @ Content::Stream(_) => Content::Stream(stream.boxed_unsync()),
                };
                // A stream of unknown length may never end.
                let _owed = owed.filter(|_| content.size_hint().exact().is_some());
                Sent { content, _owed }
            }))
        })
    }
}
