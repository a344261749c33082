//! Connections that members open, until they can be served: accepted, and protected where the listener says so.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tonic::transport::server::Connected;
use tonic::{Request, Status};

use super::access::PeerAccess;
use super::proof::Session;
use crate::sockets::Acceptor;
use crate::tls::{Connection, Refusals, ServerTls};

const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// Handshakes of TLS at a time; who else calls waits.
const HANDSHAKES_MAX: usize = 64;

/// A connection of a member, and where it comes from.
pub(super) struct Stream(Box<dyn Connection>, Address);

/// Where a connection comes from.
#[derive(Clone, Debug)]
pub(super) struct Address {
    pub(super) from: SocketAddr,
    /// The caller has presented a certificate of the trusted CA.
    pub(super) is_verified: bool,
    pub(super) session: Arc<Session>,
}

impl Address {
    fn new(from: SocketAddr, is_verified: bool) -> Self {
        Self {
            from,
            is_verified,
            session: Arc::default(),
        }
    }

    /// The connection of a request.
    pub(super) fn of<T>(request: &Request<T>) -> Result<Self, Status> {
        let address = request.extensions().get().cloned();
        address.ok_or_else(|| Status::internal("the request has no connection"))
    }
}

impl Connected for Stream {
    type ConnectInfo = Address;

    fn connect_info(&self) -> Address {
        self.1.clone()
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, out)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}

/// Accepts for as long as somebody serves. A failed accept is no reason to stop: most often no descriptor is left.
pub(super) async fn accept(
    mut listener: Acceptor,
    tls: Option<ServerTls>,
    access: &PeerAccess,
    streams: mpsc::Sender<io::Result<Stream>>,
) {
    let mut handshakes = JoinSet::new();
    let refusals = Refusals::default();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept(), if handshakes.len() < HANDSHAKES_MAX => accepted,
            Some(shaken) = handshakes.join_next(), if !handshakes.is_empty() => {
                let refused = shaken.unwrap_or_else(|error| Some(error.to_string()));
                if let Some(reason) = refused.filter(|reason| refusals.is_news(reason, Instant::now())) {
                    tracing::warn!(reason, "refused a connection to the peer address");
                }
                continue;
            }
        };
        let accepted = accepted.and_then(|(socket, from)| Ok((TcpStream::from_std(socket)?, from)));
        let (socket, from) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "cannot accept a member's connection");
                sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        if !access.allows_source(from.ip()) {
            let reason = format!("{}: it is outside serf_lan_allowed_cidrs", from.ip());
            if refusals.is_news(&reason, Instant::now()) {
                tracing::warn!(reason, "refused a connection to the peer address");
            }
            continue;
        }
        match &tls {
            None => {
                if streams
                    .send(Ok(Stream(Box::new(socket), Address::new(from, false))))
                    .await
                    .is_err()
                {
                    return;
                }
            }
            Some(tls) => {
                handshakes.spawn(protect(tls.clone(), socket, from, streams.clone()));
            }
        }
    }
}

/// Shakes hands; says why the connection is refused.
async fn protect(
    tls: ServerTls,
    socket: TcpStream,
    from: SocketAddr,
    streams: mpsc::Sender<io::Result<Stream>>,
) -> Option<String> {
    match tls.accept(socket, from).await {
        Ok((stream, certificate)) => {
            // A listener without a CA asks for no certificate.
            let is_verified = certificate.is_some();
            // It fails when nobody serves any more.
            let _ = streams
                .send(Ok(Stream(
                    Box::new(stream),
                    Address::new(from, is_verified),
                )))
                .await;
            None
        }
        Err(reason) => Some(format!("{}: {reason}", from.ip())),
    }
}
