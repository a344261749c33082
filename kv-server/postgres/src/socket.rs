//! A client's socket: frames in, buffers out. Every wait ends when the connection has to, and every future here may be dropped.
//!
//! The socket is also read while a statement waits. Otherwise a client that disconnects during a wait for a lock would keep its own locks.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use flotilla_sql::types::{Error, Result, code};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{Sleep, sleep, timeout};

use crate::decode::frame_bytes;
use crate::encode::Output;
use crate::registry::{Handle, lock};

/// The size of each buffer of an idle session.
const BUFFER_BYTES: usize = 16 << 10;
/// A read needs this much free space, or the buffer grows first.
const READ_BYTES_MIN: usize = 1 << 10;
/// How much is read ahead of a running statement. A disconnect behind more is noticed when the statement ends.
const READ_AHEAD_BYTES_MAX: usize = 1 << 20;
/// How long statements continue after the end of the input. Some clients send a last statement and close without waiting.
const CLOSED_GRACE: Duration = Duration::from_millis(500);
/// How long the last message may wait for the socket.
const FAREWELL_MAX: Duration = Duration::from_secs(1);

pub(crate) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

pub(crate) struct Socket {
    /// Only the connection's task locks it: for the statement, and for the watch beside it.
    io: Mutex<Io>,
    pub(crate) handle: Arc<Handle>,
}

struct Io {
    stream: Box<dyn Stream>,
    input: BytesMut,
    /// The allocation behind `input` is larger than [`BUFFER_BYTES`].
    has_grown: bool,
    /// Runs from the end of the input.
    closed: Option<Pin<Box<Sleep>>>,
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
        if let Ok(1..) = ready!(pin!(self.stream.read_buf(input)).poll(task)) {
            return Poll::Ready(true);
        }
        self.closed = Some(Box::pin(sleep(CLOSED_GRACE)));
        Poll::Ready(false)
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
            input: BytesMut::new(),
            has_grown: false,
            closed: None,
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
        loop {
            match frame_bytes(&io.input, is_typed, bytes_max) {
                Ok(Some(bytes)) if bytes <= io.input.len() => {
                    return Poll::Ready(Ok(io.input.split_to(bytes).freeze()));
                }
                Ok(_) if ready!(io.poll_read(task)) => {}
                Ok(_) => return Poll::Ready(Err(self.handle.end(disconnected()))),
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
            lock(&self.io)
                .poll_write(task, output)
                .map_err(|error| self.handle.end(error))
        })
        .await
    }

    /// Runs a call of the session to its end, and interrupts it if the client disconnects.
    pub(crate) async fn watch<T>(&self, mut call: Pin<&mut impl Future<Output = T>>) -> T {
        poll_fn(|task| {
            let polled = call.as_mut().poll(task);
            if polled.is_pending() {
                self.read_ahead(task);
            }
            polled
        })
        .await
    }

    fn read_ahead(&self, task: &mut Context<'_>) {
        let mut io = lock(&self.io);
        let before = (io.input.len(), io.closed.is_some());
        while io.input.len() < READ_AHEAD_BYTES_MAX && io.poll_read(task) == Poll::Ready(true) {}
        if before != (io.input.len(), io.closed.is_some()) {
            // COPY may be waiting for just this.
            task.waker().wake_by_ref();
        }
        if let Some(grace) = &mut io.closed
            && grace.as_mut().poll(task).is_ready()
            && self.handle.check().is_ok()
        {
            self.handle.end(disconnected());
        }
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
