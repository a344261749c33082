//! Protocols other than HTTP on the RPC threads. One whose clients begin with a zero byte, as PostgreSQL's do, can share a port with
//! HTTP: neither a TLS handshake nor an HTTP request begins with that byte. A client that starts with TLS chooses it by ALPN instead.

use std::net::SocketAddr;
use std::pin::Pin;

use multiraft_net::tls::{ServerTls, ShownCertificate, TlsStream};
use tokio::net::TcpStream;
use tokio::sync::watch;

use crate::traffic::Counted;

/// A connection from which nothing has been read.
pub struct Incoming {
    /// A TCP or Unix socket.
    pub socket: TcpStream,
    /// The client's address; a loopback address for a Unix socket.
    pub from: SocketAddr,
    /// The listener's TLS settings. The protocol starts the handshake.
    pub tls: Option<ServerTls>,
    /// Changes when the server stops. The connection is aborted after the drain time.
    pub stopped: watch::Receiver<bool>,
}

/// A connection whose TLS handshake has chosen the protocol.
pub struct Negotiated {
    /// Nothing has been read from it.
    pub stream: TlsStream<Counted<TcpStream>>,
    /// The client's certificate.
    pub shown: Option<ShownCertificate>,
    /// The client's address.
    pub from: SocketAddr,
    /// As in [`Incoming`].
    pub stopped: watch::Receiver<bool>,
}

/// The server side of a protocol.
pub trait Protocol: Send + Sync {
    /// Serves one connection to its end.
    fn serve(&self, incoming: Incoming) -> Pin<Box<dyn Future<Output = ()> + Send>>;

    /// Serves a connection that began with TLS. The default closes it.
    fn serve_negotiated(
        &self,
        _connection: Negotiated,
    ) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(async {})
    }
}
