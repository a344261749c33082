//! A client's socket on which pings are counted, as gRPC's server for Go does, which etcd has.
//!
//! A ping that comes sooner after the one before than the policy allows is a strike; the third one ends the connection,
//! with a GOAWAY that says `too_many_pings`, from which clients learn to ping half as often. While no call is
//! under way a client has no reason to ask at all. Headers and data that the server sends clear the strikes, and forgive the next
//! ping: clients measure the bandwidth with pings while they read. h2 answers pings by itself and shows
//! them to nobody, and it has no GOAWAY with a text, so both are done here, on what passes. Used by `http2`.

use std::io;
use std::pin::Pin;
use std::sync::Weak;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use h2::Reason;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;

use super::frames::{ACK, DATA, FrameHead, FrameWalk, GOAWAY, HEADERS, PING, PREFACE};

/// The shortest time between two pings of a client that has no call under way.
const IDLE_MIN_TIME: Duration = Duration::from_secs(2 * 3_600);
/// A stream's number, without the bit that is reserved.
const STREAM_BITS: u32 = u32::MAX >> 1;
const STRIKES_MAX: u32 = 2;
const TOO_MANY_PINGS: &[u8] = b"too_many_pings";

/// A socket; see the module.
pub(super) struct Policed<S, C: ?Sized> {
    socket: S,
    received: FrameWalk,
    sent: FrameWalk,
    policy: Policy<C>,
    /// What has yet to be sent of the last frame, once it has its turn: nothing else is sent from then on.
    farewell: Option<Vec<u8>>,
}

struct Policy<C: ?Sized> {
    /// The shortest time between two pings of a client that has a call under way.
    min_time: Duration,
    /// Held by the connection once, and by each call that is under way.
    calls: Weak<C>,
    /// A call has come, and may not be under way yet.
    is_opening: bool,
    /// The stream of the latest call.
    last_stream: u32,
    /// Headers or data were sent since the last ping.
    has_answered: bool,
    last_ping: Option<Instant>,
    strikes: u32,
}

impl<S, C: ?Sized> Policed<S, C> {
    /// Of a socket on which the client is about to send the preface.
    pub(super) fn new(socket: S, min_time: Duration, calls: Weak<C>) -> Self {
        Self {
            socket,
            received: FrameWalk::after(PREFACE.len()),
            sent: FrameWalk::default(),
            policy: Policy {
                min_time,
                calls,
                is_opening: false,
                last_stream: 0,
                has_answered: false,
                last_ping: None,
                strikes: 0,
            },
            farewell: None,
        }
    }
}

impl<C: ?Sized> Policy<C> {
    fn received(&mut self, head: &FrameHead) {
        match head.kind {
            HEADERS => {
                self.is_opening = true;
                self.last_stream = self.last_stream.max(head.stream & STREAM_BITS);
            }
            PING if head.flags & ACK == 0 => self.ping(Instant::now()),
            _ => {}
        }
    }

    fn ping(&mut self, now: Instant) {
        let last = self.last_ping.replace(now);
        if std::mem::take(&mut self.has_answered) {
            self.strikes = 0;
            return;
        }
        let min_time = if self.has_calls() {
            self.min_time
        } else {
            IDLE_MIN_TIME
        };
        if last.is_some_and(|last| now.duration_since(last) < min_time) {
            self.strikes += 1;
        }
    }

    fn has_calls(&self) -> bool {
        self.is_opening || self.calls.strong_count() > 1
    }

    fn is_broken(&self) -> bool {
        self.strikes > STRIKES_MAX
    }

    fn farewell(&self) -> Vec<u8> {
        let head = FrameHead {
            length: 8 + TOO_MANY_PINGS.len(),
            kind: GOAWAY,
            flags: 0,
            stream: 0,
        };
        let mut frame = Vec::new();
        head.write(&mut frame);
        frame.extend_from_slice(&self.last_stream.to_be_bytes());
        frame.extend_from_slice(&u32::from(Reason::ENHANCE_YOUR_CALM).to_be_bytes());
        frame.extend_from_slice(TOO_MANY_PINGS);
        frame
    }
}

impl<S: AsyncRead + Unpin, C: ?Sized> AsyncRead for Policed<S, C> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let policed = self.get_mut();
        let before = out.filled().len();
        let Poll::Ready(read) = Pin::new(&mut policed.socket).poll_read(context, out) else {
            // Whatever has come so far is begun before anything else is read.
            policed.policy.is_opening = false;
            return Poll::Pending;
        };
        read?;
        let bytes = &out.filled()[before..];
        policed
            .received
            .walk(bytes, |head| policed.policy.received(head));
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin, C: ?Sized> Policed<S, C> {
    /// Sends the last frame, if it can follow what was sent; then it is an error to send anything.
    fn poll_farewell<T>(&mut self, context: &mut Context<'_>) -> Poll<io::Result<T>> {
        let farewell = self.farewell.get_or_insert_with(|| {
            if self.sent.is_between() {
                self.policy.farewell()
            } else {
                Vec::new()
            }
        });
        while !farewell.is_empty() {
            let n = ready!(Pin::new(&mut self.socket).poll_write(context, farewell))?;
            if n == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            farewell.drain(..n);
        }
        ready!(Pin::new(&mut self.socket).poll_flush(context))?;
        Poll::Ready(Err(io::Error::other("the client sent pings too often")))
    }
}

/// h2 flushes after whole frames.
impl<S: AsyncWrite + Unpin, C: ?Sized> AsyncWrite for Policed<S, C> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let policed = self.get_mut();
        if policed.farewell.is_some() {
            return policed.poll_farewell(context);
        }
        let n = ready!(Pin::new(&mut policed.socket).poll_write(context, bytes))?;
        policed.sent.walk(&bytes[..n], |head| {
            policed.policy.has_answered |= matches!(head.kind, DATA | HEADERS);
        });
        Poll::Ready(Ok(n))
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let policed = self.get_mut();
        if policed.policy.is_broken() {
            return policed.poll_farewell(context);
        }
        Pin::new(&mut policed.socket).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().socket).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

    use super::*;

    const MIN_TIME: Duration = Duration::from_secs(5);
    const JUST_SOONER: Duration = Duration::from_millis(4_990);

    /// A server's side of a connection, its client's, and what the calls of it hold.
    struct Pair {
        server: Policed<DuplexStream, ()>,
        client: DuplexStream,
        calls: Arc<()>,
    }

    impl Pair {
        async fn new() -> Self {
            let (near, client) = duplex(1 << 12);
            let calls = Arc::new(());
            let mut pair = Self {
                server: Policed::new(near, MIN_TIME, Arc::downgrade(&calls)),
                client,
                calls,
            };
            pair.receive(PREFACE).await;
            pair
        }

        async fn receive(&mut self, bytes: &[u8]) {
            self.client.write_all(bytes).await.unwrap();
            self.server
                .read_exact(&mut vec![0; bytes.len()])
                .await
                .unwrap();
        }

        /// What a flush after this ping says.
        async fn ping(&mut self) -> io::Result<()> {
            self.receive(&frame(PING, 0, 0, 8)).await;
            self.server.flush().await
        }

        async fn send(&mut self, kind: u8) {
            self.server.write_all(&frame(kind, 0, 1, 3)).await.unwrap();
            self.client.read_exact(&mut [0; 12]).await.unwrap();
        }
    }

    fn frame(kind: u8, flags: u8, stream: u32, length: usize) -> Vec<u8> {
        let mut bytes = Vec::new();
        let head = FrameHead {
            length,
            kind,
            flags,
            stream,
        };
        head.write(&mut bytes);
        bytes.resize(bytes.len() + length, 0);
        bytes
    }

    /// How many of the pings that come this long after each other are allowed.
    async fn allowed(apart: Duration, has_call: bool) -> usize {
        let pair = Pair::new().await;
        let mut policy = pair.server.policy;
        let _call = has_call.then(|| Arc::clone(&pair.calls));
        let begin = Instant::now();
        (0..20)
            .take_while(|n| {
                policy.ping(begin + apart * *n);
                !policy.is_broken()
            })
            .count()
    }

    #[tokio::test]
    async fn three_strikes_are_too_many() {
        assert_eq!(allowed(MIN_TIME, true).await, 20);
        assert_eq!(allowed(JUST_SOONER, true).await, 3);
        assert_eq!(allowed(Duration::ZERO, true).await, 3);
    }

    #[tokio::test]
    async fn client_without_a_call_has_no_reason_to_ping() {
        assert_eq!(allowed(IDLE_MIN_TIME, false).await, 20);
        assert_eq!(allowed(IDLE_MIN_TIME / 2, false).await, 3);
    }

    #[tokio::test]
    async fn client_that_pings_too_often_is_told_so() {
        let mut pair = Pair::new().await;
        pair.receive(&frame(HEADERS, 0, 7, 0)).await;
        for _ in 0..3 {
            pair.ping().await.unwrap();
        }
        let error = pair.ping().await.unwrap_err();
        assert_eq!(error.to_string(), "the client sent pings too often");
        assert!(pair.server.write_all(b"more").await.is_err());
        drop(pair.server);
        let mut read = Vec::new();
        pair.client.read_to_end(&mut read).await.unwrap();
        let expected = b"\0\0\x16\x07\0\0\0\0\0\0\0\0\x07\0\0\0\x0btoo_many_pings";
        assert_eq!(read, expected);
    }

    /// It is not under way yet: whoever reads has not looked at it.
    #[tokio::test]
    async fn call_that_comes_with_a_ping_is_a_reason() {
        let mut pair = Pair::new().await;
        assert!(!pair.server.policy.has_calls());
        pair.receive(&frame(HEADERS, 0, 1, 4)).await;
        assert!(pair.server.policy.has_calls());
        let mut byte = [0];
        let nothing = tokio::time::timeout(Duration::ZERO, pair.server.read(&mut byte));
        assert!(nothing.await.is_err());
        assert!(!pair.server.policy.has_calls());
    }

    #[tokio::test]
    async fn answers_clear_the_strikes() {
        let mut pair = Pair::new().await;
        for kind in [HEADERS, DATA] {
            for _ in 0..3 {
                pair.ping().await.unwrap();
            }
            pair.send(kind).await;
        }
        for _ in 0..3 {
            pair.send(4).await;
            pair.ping().await.unwrap();
        }
        assert!(pair.ping().await.is_err());
    }

    #[tokio::test]
    async fn pings_that_answer_do_not_count() {
        let mut pair = Pair::new().await;
        for _ in 0..10 {
            pair.receive(&frame(PING, ACK, 0, 8)).await;
            pair.server.flush().await.unwrap();
        }
    }
}
