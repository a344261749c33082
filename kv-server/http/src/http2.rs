//! One HTTP/2 connection of a client, over the crate h2.
//!
//! Each stream is a request. Most are short calls, whose request is there as a whole when the stream begins, and whose answer is in one
//! piece: an answer that need not wait is made where the request is read, without a task, and goes out without a body. Other answers
//! have bodies that are read as their client makes room. Used by `threads`.

use std::future::{Future, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::Bytes;
use h2::server::{Builder, Connection, SendResponse};
use h2::{Ping, PingPong, Reason, RecvStream, SendStream};
use http::header::CONTENT_LENGTH;
use http::{HeaderMap, Request, Response};
use hyper::body::Body;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::client::Client;
use super::gathered::Gathered;
use super::pings::Policed;
use super::service::{BoxError, Content, Received, Service};

/// Streams of one connection at most. A client puts all its watches on one connection: a usual 200 would hang the next.
const STREAMS_MAX: u32 = 1_000_000;
/// Streams that a client may reset before we look at them; cancelled calls in bulk are normal.
const RESETS_MAX: usize = 10_000;
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 4 << 20;
/// Above it a request is refused by HTTP alone; `client` refuses shorter ones in words.
const HEADER_LIST_BYTES_MAX: u32 = 256 << 10;
/// What a stream buffers of an answer before it waits for its client.
const SEND_BUFFER_BYTES: usize = 400 << 10;

/// Calls that are taken from a connection before they are begun, so that answers which are there at once go out together.
const CALLS_AT_ONCE: usize = 64;

/// Limits of a connection over HTTP/2, and the pings on it, as etcd's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionOptions {
    /// Calls under way at a time; default, and at most, a million.
    pub streams_max: u32,
    /// The shortest time between two pings of a client that has a call under way; default 5 s. A client that sends more is cut
    /// off with `too_many_pings`.
    pub ping_min_time: Duration,
    /// The time between two pings of ours; default 2 h.
    pub ping_interval: Duration,
    /// How long a client has to answer one; default 20 s.
    pub ping_timeout: Duration,
}

impl Default for ConnectionOptions {
    fn default() -> Self {
        Self {
            streams_max: STREAMS_MAX,
            ping_min_time: Duration::from_secs(5),
            ping_interval: Duration::from_secs(2 * 3_600),
            ping_timeout: Duration::from_secs(20),
        }
    }
}

type Responding = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A [`Client`] without the type of its service, so that h2 compiles once for all services.
pub(super) trait Handler: Send + Sync {
    fn respond(
        self: Arc<Self>,
        request: Request<RecvStream>,
        respond: SendResponse<Bytes>,
    ) -> Responding;
}

impl<S: Service> Handler for Client<S> {
    fn respond(
        self: Arc<Self>,
        request: Request<RecvStream>,
        respond: SendResponse<Bytes>,
    ) -> Responding {
        Box::pin(answer(self, request, respond))
    }
}

/// What happens next on a connection.
enum Next {
    Calls,
    End(Result<(), h2::Error>),
    Stop,
    Silent,
}

/// Serves a connection whose client is about to send the preface, until it ends, or until the calls that are under way at a
/// stop are answered.
///
/// # Errors
/// What the client did wrong, or the socket.
pub(super) async fn serve<T>(
    socket: T,
    client: Arc<dyn Handler>,
    options: ConnectionOptions,
    mut stopped: watch::Receiver<bool>,
) -> Result<(), h2::Error>
where
    T: AsyncRead + AsyncWrite + Unpin,
{
    let socket = Gathered::new(socket);
    let policed = Policed::new(
        socket.clone(),
        options.ping_min_time,
        Arc::downgrade(&client),
    );
    let shaken = tokio::select! {
        shaken = socket.drive(builder(options.streams_max).handshake(policed)) => shaken,
        _ = stopped.changed() => return Ok(()),
    };
    let mut connection: Connection<Policed<Gathered<T>, dyn Handler>, Bytes> = shaken?;
    let ping_pong = connection
        .ping_pong()
        .expect("nobody else has asked for it");
    let mut silent = pin!(silence(ping_pong, options));
    let mut stop = pin!(stopped.changed());
    let mut stopping = false;
    let mut calls = Vec::new();
    loop {
        let next = poll_fn(|context| {
            while let Poll::Ready(accepted) = connection.poll_accept(context) {
                match accepted {
                    Some(Ok(call)) => calls.push(call),
                    Some(Err(error)) => return Poll::Ready(Next::End(Err(error))),
                    None => return Poll::Ready(Next::End(Ok(()))),
                }
                if calls.len() == CALLS_AT_ONCE {
                    break;
                }
            }
            if !calls.is_empty() {
                return Poll::Ready(Next::Calls);
            }
            if !stopping && stop.as_mut().poll(context).is_ready() {
                return Poll::Ready(Next::Stop);
            }
            if silent.as_mut().poll(context).is_ready() {
                return Poll::Ready(Next::Silent);
            }
            Poll::Pending
        });
        let next = socket.drive(next).await;
        for (request, respond) in calls.drain(..) {
            begin(Arc::clone(&client).respond(request, respond));
        }
        match next {
            Next::Calls => {}
            Next::End(result) => {
                // The reason, if it could not be sent at once. Whoever does not read it has as long as for a ping.
                let _ = timeout(options.ping_timeout, socket.finish()).await;
                return result;
            }
            Next::Stop => {
                stopping = true;
                connection.graceful_shutdown();
            }
            Next::Silent => {
                connection.abrupt_shutdown(Reason::NO_ERROR);
                // Who answers no ping may not read either, and then it cannot be told so.
                let told = async {
                    let ended = poll_fn(|context| connection.poll_closed(context));
                    drop(socket.drive(ended).await);
                    drop(socket.finish().await);
                };
                let _ = timeout(options.ping_timeout, told).await;
                return Ok(());
            }
        }
    }
}

fn builder(streams_max: u32) -> Builder {
    let mut builder = Builder::new();
    builder
        .max_concurrent_streams(streams_max.min(STREAMS_MAX))
        .max_pending_accept_reset_streams(RESETS_MAX)
        .max_local_error_reset_streams(Some(RESETS_MAX))
        .initial_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_header_list_size(HEADER_LIST_BYTES_MAX)
        .max_send_buffer_size(SEND_BUFFER_BYTES);
    builder
}

/// Ends when the client answers no ping.
async fn silence(mut ping_pong: PingPong, options: ConnectionOptions) {
    loop {
        sleep(options.ping_interval).await;
        let answered = timeout(options.ping_timeout, ping_pong.ping(Ping::opaque())).await;
        if !matches!(answered, Ok(Ok(_))) {
            return;
        }
    }
}

/// Begins a call, and ends it too if it need not wait.
fn begin(mut call: Responding) {
    // A task looks again at once, so that nothing is missed that comes in between.
    let mut context = Context::from_waker(Waker::noop());
    match catch_unwind(AssertUnwindSafe(|| call.as_mut().poll(&mut context))) {
        Ok(Poll::Ready(())) => {}
        Ok(Poll::Pending) => drop(tokio::spawn(call)),
        // As in a task: it costs its own stream, which is reset.
        Err(_) => tracing::error!("a call panicked on an rpc thread"),
    }
}

async fn answer<S: Service>(
    client: Arc<Client<S>>,
    request: Request<RecvStream>,
    mut respond: SendResponse<Bytes>,
) {
    let answer = {
        // Pinned here: a future that is passed by value is stored twice, and copied with this one.
        let call = pin!(client.call(request.map(Received::from)));
        unless_reset(&mut respond, call).await
    };
    let Some(answer) = answer else {
        return;
    };
    let (head, content) = answer.into_parts();
    let head = Response::from_parts(head, ());
    let sent = match content {
        Content::Whole(bytes, trailers) => send_whole(respond, head, bytes, trailers),
        // Boxed, so that short calls need not have room for it.
        Content::Stream(body) => Box::pin(send(respond, head, body)).await,
    };
    if let Err(error) = sent {
        tracing::debug!(%error, "cannot send a response");
    }
}

/// Sends an answer that is in one piece.
fn send_whole(
    mut respond: SendResponse<Bytes>,
    head: Response<()>,
    bytes: Bytes,
    trailers: Option<HeaderMap>,
) -> Result<(), h2::Error> {
    if bytes.is_empty() && trailers.is_none() {
        return respond.send_response(head, true).map(drop);
    }
    let mut stream = respond.send_response(head, false)?;
    stream.send_data(bytes, trailers.is_none())?;
    trailers.map_or(Ok(()), |trailers| stream.send_trailers(trailers))
}

/// Sends any other answer, as its client makes room.
async fn send<B>(
    mut respond: SendResponse<Bytes>,
    mut head: Response<()>,
    body: B,
) -> Result<(), h2::Error>
where
    B: Body<Data = Bytes, Error: Into<BoxError>> + Unpin,
{
    if let Some(bytes) = body.size_hint().exact() {
        let headers = head.headers_mut();
        headers
            .entry(CONTENT_LENGTH)
            .or_insert_with(|| bytes.into());
    }
    let ended = body.is_end_stream();
    let stream = respond.send_response(head, ended)?;
    if ended {
        return Ok(());
    }
    send_body(stream, body).await
}

async fn send_body<B>(mut stream: SendStream<Bytes>, mut body: B) -> Result<(), h2::Error>
where
    B: Body<Data = Bytes, Error: Into<BoxError>> + Unpin,
{
    loop {
        let frame = poll_fn(|context| {
            if let Poll::Ready(reason) = stream.poll_reset(context)? {
                return Poll::Ready(Err(h2::Error::from(reason)));
            }
            Pin::new(&mut body).poll_frame(context).map(Ok)
        });
        let frame = match frame.await? {
            Some(Ok(frame)) => frame,
            Some(Err(error)) => {
                let error: BoxError = error.into();
                tracing::debug!(%error, "a response was aborted");
                stream.send_reset(Reason::INTERNAL_ERROR);
                return Ok(());
            }
            None => return stream.send_data(Bytes::new(), true),
        };
        match frame.into_data() {
            Ok(data) => {
                let ended = body.is_end_stream();
                if !data.is_empty() {
                    room(&mut stream).await?;
                }
                stream.send_data(data, ended)?;
                if ended {
                    return Ok(());
                }
            }
            Err(frame) => {
                let Ok(trailers) = frame.into_trailers() else {
                    continue;
                };
                stream.reserve_capacity(0);
                return stream.send_trailers(trailers);
            }
        }
    }
}

/// Waits until the client takes more of a stream. A byte of room is enough: h2 asks for as much as it has been given.
async fn room(stream: &mut SendStream<Bytes>) -> Result<(), h2::Error> {
    stream.reserve_capacity(1);
    poll_fn(|context| {
        if let Poll::Ready(reason) = stream.poll_reset(context)? {
            return Poll::Ready(Err(h2::Error::from(reason)));
        }
        loop {
            if stream.capacity() > 0 {
                return Poll::Ready(Ok(()));
            }
            match ready!(stream.poll_capacity(context)) {
                Some(granted) => granted.map(drop)?,
                None => return Poll::Ready(Err(Reason::CANCEL.into())),
            }
        }
    })
    .await
}

/// What a call answers; none once its client has reset the stream.
async fn unless_reset<F: Future>(
    respond: &mut SendResponse<Bytes>,
    mut call: Pin<&mut F>,
) -> Option<F::Output> {
    poll_fn(|context| {
        if let Poll::Ready(answer) = call.as_mut().poll(context) {
            return Poll::Ready(Some(answer));
        }
        respond.poll_reset(context).map(|_| None)
    })
    .await
}
