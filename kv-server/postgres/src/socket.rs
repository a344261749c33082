//! A client's socket: frames in, buffers out. Every wait ends when the connection has to, and every future here may be dropped.
//!
//! The socket is also read while a statement waits. Otherwise a client that disconnects during a wait for a lock would keep its own locks.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use flotilla_http::Counted;
use flotilla_sql::Charge;
use flotilla_sql_types::{Error, Result, code};
use multiraft_net::tls::TlsStream;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::yield_now;
use tokio::time::{Sleep, sleep, timeout};

use crate::decode::{HEADER_BYTES, frame_bytes};
use crate::encode::Output;
use crate::keepalive::Keepalive;
use crate::registry::{Handle, lock};

/// The size of each buffer of an idle session.
const BUFFER_BYTES: usize = 16 << 10;
/// A read needs this much free space, or the buffer grows first.
const READ_BYTES_MIN: usize = 1 << 10;
/// After this much of a long message, the thread serves its other clients.
const READ_BYTES_MAX: usize = 128 << 10;
/// How much is read ahead of a running statement. A disconnect behind more is noticed when the statement ends.
const READ_AHEAD_BYTES_MAX: usize = 1 << 20;
/// How long statements continue after the end of the input. Some clients send a last statement and close without waiting.
const CLOSED_GRACE: Duration = Duration::from_millis(500);
/// How long the last message may wait for the socket.
const FAREWELL_MAX: Duration = Duration::from_secs(1);

pub(crate) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {
    fn tcp(&self) -> &TcpStream;
}

impl Stream for TcpStream {
    fn tcp(&self) -> &TcpStream {
        self
    }
}

impl Stream for TlsStream<Box<dyn Stream>> {
    fn tcp(&self) -> &TcpStream {
        self.get_ref().0.tcp()
    }
}

impl Stream for TlsStream<Counted<TcpStream>> {
    fn tcp(&self) -> &TcpStream {
        self.get_ref().0.get_ref()
    }
}

pub(crate) struct Socket {
    /// The statement locks it, and so does the watch beside it.
    io: Mutex<Io>,
    pub(crate) handle: Arc<Handle>,
}

struct Io {
    stream: Box<dyn Stream>,
    keepalive: Keepalive,
    input: BytesMut,
    /// The allocation behind `input` is larger than [`BUFFER_BYTES`].
    has_grown: bool,
    /// Runs from the end of the input.
    closed: Option<Pin<Box<Sleep>>>,
    /// Counts a long message from its arrival until the next one is asked for.
    memory: Option<Charge>,
    /// The type of a message for which there is no memory, and how many of its bytes are still to be discarded.
    skipped: Option<(u8, usize)>,
    /// The reason for the last such message.
    refusal: Option<Error>,
}

pub(crate) fn disconnected() -> Error {
    Error::new(code::CONNECTION_FAILURE, "connection to client lost")
}

impl Io {
    /// Reads once. False at the end of the input.
    fn poll_read(&mut self, task: &mut Context<'_>) -> Poll<bool> {
        if self.closed.is_some() {
            return Poll::Ready(false);
        }
        let input = &mut self.input;
        if input.is_empty() && std::mem::take(&mut self.has_grown) {
            *input = BytesMut::new();
        }
        if input.capacity() - input.len() < READ_BYTES_MIN {
            // It grows with the bytes that arrive, not with the length that a client announces.
            self.has_grown |= !input.is_empty();
            input.reserve(BUFFER_BYTES.max(input.len() / 2));
        }
        let mut room = input.limit(READ_BYTES_MAX);
        if let Ok(1..) = ready!(pin!(self.stream.read_buf(&mut room)).poll(task)) {
            return Poll::Ready(true);
        }
        self.closed = Some(Box::pin(sleep(CLOSED_GRACE)));
        Poll::Ready(false)
    }

    /// Takes the next message if all of it has arrived. Of one that was discarded, only the type is left.
    fn take_frame(&mut self, is_typed: bool, bytes_max: usize) -> Result<Option<Bytes>> {
        if self.skipped.is_none() {
            let length = frame_bytes(&self.input, is_typed, bytes_max)?;
            // The buffer can be twice as large as its content.
            let held = length
                .filter(|length| *length > BUFFER_BYTES)
                .map_or(0, |length| 2 * length.min(self.input.len()));
            match (
                length,
                self.memory.as_mut().map(|memory| memory.resize(held)),
            ) {
                (Some(length), Some(Err(error))) => {
                    (self.skipped, self.refusal) = (Some((self.input[0], length)), Some(error))
                }
                (Some(length), _) if length <= self.input.len() => {
                    return Ok(Some(self.input.split_to(length).freeze()));
                }
                _ => {}
            }
        }
        if let Some((_, left)) = &mut self.skipped {
            let count = self.input.len().min(*left);
            self.input.advance(count);
            *left -= count;
        }
        Ok(self
            .skipped
            .take_if(|(_, left)| *left == 0)
            .map(|(kind, _)| Bytes::from(vec![kind])))
    }

    fn poll_write(&mut self, task: &mut Context<'_>, output: &mut Output) -> Poll<Result<()>> {
        while output.sent < output.bytes.len() {
            match ready!(Pin::new(&mut self.stream).poll_write(task, &output.bytes[output.sent..]))
            {
                Ok(written @ 1..) => output.sent += written,
                _ => return Poll::Ready(Err(disconnected())),
            }
        }
        output.bytes.clear();
        output.sent = 0;
        Pin::new(&mut self.stream)
            .poll_flush(task)
            .map_err(|_| disconnected())
    }
}

impl Output {
    /// Frees the space that a large result needed.
    pub(crate) fn shrink(&mut self) {
        self.bytes.shrink_to(BUFFER_BYTES);
    }
}

impl Socket {
    pub(crate) fn new(stream: Box<dyn Stream>, handle: Arc<Handle>) -> Self {
        let io = Mutex::new(Io {
            stream,
            keepalive: Keepalive::new(),
            input: BytesMut::new(),
            has_grown: false,
            closed: None,
            memory: None,
            skipped: None,
            refusal: None,
        });
        Self { io, handle }
    }

    /// The stream, for a TLS handshake. Buffered input is dropped.
    pub(crate) fn into_stream(self) -> Box<dyn Stream> {
        self.io
            .into_inner()
            .unwrap_or_else(PoisonError::into_inner)
            .stream
    }

    /// Those of the client and of the server.
    pub(crate) fn addresses(&self) -> [Option<std::net::SocketAddr>; 2] {
        let io = lock(&self.io);
        [
            io.stream.tcp().peer_addr().ok(),
            io.stream.tcp().local_addr().ok(),
        ]
    }

    /// Applies [`flotilla_sql::Session::tcp_settings`].
    pub(crate) fn keep_alive(&self, settings: [u32; 4]) {
        let io = &mut *lock(&self.io);
        io.keepalive.configure(io.stream.tcp(), settings);
    }

    /// From now on long messages count as memory of the session.
    pub(crate) fn count_input(&self, memory: Charge) {
        lock(&self.io).memory = Some(memory);
    }

    /// The body of the last message, or 53200 if there was no memory for it.
    pub(crate) fn body<'a>(&self, frame: &'a [u8]) -> Result<&'a [u8]> {
        frame.get(HEADER_BYTES..).ok_or_else(|| {
            lock(&self.io)
                .refusal
                .take()
                .expect("a discarded message has a reason")
        })
    }

    /// Inspects the input that has arrived and has not been taken.
    pub(crate) fn peek<T>(&self, inspect: impl FnOnce(&[u8]) -> T) -> T {
        inspect(&lock(&self.io).input)
    }

    /// The next message with its header. An error ends the connection.
    pub(crate) fn poll_frame(
        &self,
        task: &mut Context<'_>,
        is_typed: bool,
        bytes_max: usize,
    ) -> Poll<Result<Bytes>> {
        self.handle.check()?;
        let mut io = lock(&self.io);
        let pause_at = io.input.len() + READ_BYTES_MAX;
        loop {
            if io.input.len() >= pause_at {
                ready!(pin!(yield_now()).poll(task));
            }
            match io.take_frame(is_typed, bytes_max) {
                Ok(Some(frame)) => return Poll::Ready(Ok(frame)),
                Ok(_) => match io.poll_read(task) {
                    Poll::Ready(true) => io.keepalive.has_request = true,
                    Poll::Pending if !self.has_vanished(&mut io) => return Poll::Pending,
                    _ => return Poll::Ready(Err(self.handle.end(disconnected()))),
                },
                Err(error) => return Poll::Ready(Err(self.handle.end(error))),
            }
        }
    }

    pub(crate) async fn frame(&self, is_typed: bool, bytes_max: usize) -> Result<Bytes> {
        poll_fn(|task| self.poll_frame(task, is_typed, bytes_max)).await
    }

    /// Sends all of `output`. An error ends the connection.
    pub(crate) async fn send(&self, output: &mut Output) -> Result<()> {
        poll_fn(|task| {
            self.handle.check()?;
            let io = &mut *lock(&self.io);
            io.keepalive.before_write(
                io.stream.tcp(),
                output.bytes.len() - output.sent,
                self.handle.blocks_others(),
            );
            let written = io.poll_write(task, output);
            if self.has_vanished(io) {
                return Poll::Ready(Err(self.handle.end(disconnected())));
            }
            written.map_err(|error| self.handle.end(error))
        })
        .await
    }

    /// Comes before each wait.
    fn has_vanished(&self, io: &mut Io) -> bool {
        io.keepalive
            .has_vanished(io.stream.tcp(), &self.handle.waker)
    }

    /// Runs a call of the session to its end, and interrupts it if the client disconnects.
    pub(crate) async fn watch<T>(&self, mut call: Pin<&mut impl Future<Output = T>>) -> T {
        poll_fn(|task| {
            let polled = call.as_mut().poll(task);
            // COPY may be waiting for just this input.
            if polled.is_pending() && self.read_ahead() {
                task.waker().wake_by_ref();
            }
            polled
        })
        .await
    }

    /// Returns whether input has arrived or ended. Later input wakes the connection's task, which is free even while a statement computes.
    pub(crate) fn read_ahead(&self) -> bool {
        let task = &mut Context::from_waker(&self.handle.waker);
        let mut io = lock(&self.io);
        let before = (io.input.len(), io.closed.is_some());
        while io.input.len() < READ_AHEAD_BYTES_MAX && io.poll_read(task) == Poll::Ready(true) {}

        let is_closed = io
            .closed
            .as_mut()
            .is_some_and(|grace| grace.as_mut().poll(task).is_ready());
        if (is_closed || self.has_vanished(&mut io)) && self.handle.check().is_ok() {
            self.handle.end(disconnected());
        }
        before != (io.input.len(), io.closed.is_some())
    }

    /// Sends the last messages if the client accepts them soon, and closes.
    pub(crate) async fn close(self, output: &Output) {
        let mut stream = self.into_stream();
        let farewell = async {
            stream.write_all(&output.bytes[output.sent..]).await?;
            stream.shutdown().await
        };
        // Nobody is left to report a failure to.
        let _ = timeout(FAREWELL_MAX, farewell).await;
    }
}
