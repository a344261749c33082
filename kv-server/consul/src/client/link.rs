//! The client agent's connection to a server: one HTTP/2 connection for heartbeats and all requests.
//!
//! Because they share it, an answered heartbeat proves that blocking queries would have received their responses too.

use std::error::Error;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use flotilla_http::Content;
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri};
use http_body_util::{BodyExt, Limited};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use multiraft::sockets::Resolver;
use multiraft::tls::{ClientTls, Connection};
use multiraft::transport::PeerAccess;
use multiraft::urls::host_of;
use tokio::net::TcpStream;
use tokio::sync::Notify;

use crate::answer::Stream;
use crate::gossip_key::{self, CHALLENGE, PROOF};

/// Consul's ports for RPC and gossip, which its files often have in `retry_join`.
const FOREIGN_PORTS: [u16; 2] = [8300, 8301];
const HTTP_PORT: u16 = 8500;
const HTTPS_PORT: u16 = 8501;
/// Bytes of a response that the agent buffers for a client that does not read.
const STREAM_WINDOW: u32 = 1 << 20;
/// So large that such clients never stall the others, or the heartbeat.
const CONNECTION_WINDOW: u32 = (1 << 31) - 1;
const CHALLENGE_BYTES_MAX: usize = 4 << 10;
/// Pings end a connection that the heartbeat has left, but that still has a download.
const PING_AFTER: Duration = Duration::from_secs(10);

/// How the agent protects its connections.
#[derive(Clone, Debug)]
pub struct Tls {
    /// The CA, and the agent's own certificate.
    pub client: ClientTls,
    /// The names of which a server's certificate must have one. An empty name stands for the host of the server's URL.
    pub names: Vec<String>,
}

/// The URL of an entry of `retry_join`.
///
/// # Errors
/// The entry is not an address, or is plain HTTP although the agent must use TLS.
pub fn server_url(entry: &str, needs_tls: bool) -> Result<String, String> {
    if entry.contains("provider=") {
        // The entry may have credentials, so the message does not quote it.
        return Err("cloud discovery (provider=) is not supported; list the servers' addresses, or a DNS name for them".to_owned());
    }
    let entry = entry.trim().trim_end_matches('/');
    let (scheme, port) = if needs_tls {
        ("https", HTTPS_PORT)
    } else {
        ("http", HTTP_PORT)
    };
    let url = match (entry.parse::<IpAddr>(), entry.rsplit_once(':')) {
        _ if entry.contains("://") => entry.to_owned(),
        (Ok(ip), _) => format!("{scheme}://{}", SocketAddr::new(ip, port)),
        (_, Some((host, given))) if !entry.ends_with(']') => match given.parse() {
            Ok(given) if FOREIGN_PORTS.contains(&given) => format!("{scheme}://{host}:{port}"),
            _ => format!("{scheme}://{entry}"),
        },
        _ => format!("{scheme}://{entry}:{port}"),
    };
    if host_of(&url).is_none() || url.parse::<Uri>().is_err() {
        return Err(format!(
            "{entry:?} is not a host, HOST:PORT, or a URL such as http://HOST:8500"
        ));
    }
    if needs_tls && !url.starts_with("https://") {
        return Err(format!(
            "{entry:?} is plain HTTP, but verify_outgoing requires TLS; use the server's HTTPS port"
        ));
    }
    Ok(url)
}

/// An open connection. It closes when it is dropped and its responses are complete.
pub(super) struct Link {
    pub(super) url: String,
    base: Uri,
    sender: SendRequest<Plain>,
    /// The value of [`PROOF`].
    proof: HeaderValue,
}

/// A body with a concrete error type. The compiler cannot prove that a future is `Send` if it has a body with a boxed error.
pub(super) struct Plain(pub(super) Content<Stream>);

impl Body for Plain {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        Pin::new(&mut self.0)
            .poll_frame(context)
            .map_err(io::Error::other)
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.size_hint()
    }
}

/// A request without a response.
pub(super) struct Broken {
    pub(super) text: String,
    /// The server has certainly not executed it.
    pub(super) is_unsent: bool,
}

/// An error with all its causes.
pub(super) fn explain(error: &(dyn Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |error| (*error).source());
    causes
        .map(ToString::to_string)
        .collect::<Vec<_>>()
        .join(": ")
}

impl Link {
    /// Connects to a server. `closed` is notified if the connection fails.
    pub(super) async fn open(
        url: &str,
        tls: Option<&Tls>,
        access: &PeerAccess,
        closed: Arc<Notify>,
    ) -> Result<Self, String> {
        let base: Uri = url.parse().map_err(|error| explain(&error))?;
        let (host, port) = host_of(url)
            .zip(base.port_u16())
            .ok_or("the URL has no port")?;
        let socket: Box<dyn Connection> = match tls.filter(|_| url.starts_with("https://")) {
            Some(tls) => protected(host, port, tls).await?,
            None => Box::new(connect(host, port).await?),
        };
        let mut builder = Builder::new(TokioExecutor::new());
        builder
            .timer(TokioTimer::new())
            .keep_alive_interval(PING_AFTER)
            .keep_alive_timeout(PING_AFTER)
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW);
        let opened = builder.handshake(TokioIo::new(socket)).await;
        let (sender, connection) = opened.map_err(|error| explain(&error))?;
        tokio::spawn(async move {
            if connection.await.is_err() {
                closed.notify_one();
            }
        });
        let mut link = Self {
            url: url.to_owned(),
            base,
            sender,
            proof: HeaderValue::from_static(""),
        };
        if access.secret.is_some() {
            link.prove(access).await?;
        }
        Ok(link)
    }

    async fn prove(&mut self, access: &PeerAccess) -> Result<(), String> {
        let nonce = gossip_key::nonce()?;
        let target = PathAndQuery::try_from(format!("{CHALLENGE}?nonce={nonce}"));
        let head = (
            &Method::GET,
            &target.expect("it is escaped"),
            &HeaderMap::new(),
        );
        let sent = self.send(head, Content::Whole(Bytes::new(), None)).await;
        let (parts, body) = sent.map_err(|broken| broken.text)?.into_parts();
        let body = Limited::new(body, CHALLENGE_BYTES_MAX).collect().await;
        let body = body.map_err(|error| error.to_string())?.to_bytes();
        let text = String::from_utf8_lossy(&body);
        match parts.status {
            StatusCode::OK => self.proof = gossip_key::prove(access, &nonce, &text)?,
            // An older server neither proves the key nor asks for it.
            StatusCode::NOT_FOUND => {}
            _ => return Err(text.into_owned()),
        }
        Ok(())
    }

    pub(super) fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }

    /// Sends a request, and waits for the head of the response. Dropping the future cancels the request at the server.
    pub(super) async fn send(
        &self,
        (method, target, headers): (&Method, &PathAndQuery, &HeaderMap),
        body: Content<Stream>,
    ) -> Result<Response<Incoming>, Broken> {
        let mut uri = self.base.clone().into_parts();
        uri.path_and_query = Some(target.clone());
        let mut request = Request::new(Plain(body));
        *request.uri_mut() =
            Uri::from_parts(uri).expect("it has a scheme, an authority and a path");
        *request.method_mut() = method.clone();
        *request.headers_mut() = headers.clone();
        request.headers_mut().insert(PROOF, self.proof.clone());
        let sent = self.sender.clone().try_send_request(request).await;
        sent.map_err(|mut error| {
            let is_returned = error.take_message().is_some();
            let error = error.into_error();
            // RFC 9113, 8.7: a server has not processed streams that it refuses, or that its GOAWAY excludes.
            let cause = error
                .source()
                .and_then(|cause| cause.downcast_ref::<h2::Error>());
            let is_refused = cause.is_some_and(|cause| {
                let reason = if cause.is_go_away() {
                    h2::Reason::NO_ERROR
                } else {
                    h2::Reason::REFUSED_STREAM
                };
                cause.is_remote() && cause.reason() == Some(reason)
            });
            Broken {
                text: explain(&error),
                is_unsent: is_returned || is_refused,
            }
        })
    }
}

/// Tries the addresses of a name in random order, so that one that drops packets does not fail every attempt.
async fn connect(host: &str, port: u16) -> Result<TcpStream, String> {
    static RESOLVER: Resolver = Resolver::system();
    let mut addresses = RESOLVER
        .resolve(host, port)
        .await
        .map_err(|error| error.to_string())?;
    shuffle(&mut addresses);
    let socket = TcpStream::connect(&addresses[..]).await;
    let socket = socket.and_then(|socket| socket.set_nodelay(true).map(|()| socket));
    socket.map_err(|error| error.to_string())
}

async fn protected(host: &str, port: u16, tls: &Tls) -> Result<Box<dyn Connection>, String> {
    let mut errors = Vec::new();
    for name in &tls.names {
        let name = if name.is_empty() { host } else { name };
        match tls
            .client
            .protect(name, connect(host, port).await?, &[b"h2"])
            .await
        {
            Ok(socket) => return Ok(socket),
            Err(error) => errors.push(format!("the TLS handshake for {name} failed: {error}")),
        }
    }
    Err(errors.join("; "))
}

pub(super) fn shuffle<T>(items: &mut [T]) {
    // Without random numbers the order stays, which only balances worse.
    items.sort_by_cached_key(|_| getrandom::u32().unwrap_or_default());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_of_retry_join_become_urls_of_the_http_api() {
        for (entry, url) in [
            ("a.example", "http://a.example:8500"),
            ("10.0.0.1:8301", "http://10.0.0.1:8500"),
            (" 10.0.0.1:9000", "http://10.0.0.1:9000"),
            ("::1", "http://[::1]:8500"),
            ("[::1]", "http://[::1]:8500"),
            ("[::1]:8300", "http://[::1]:8500"),
            ("https://a:8301/", "https://a:8301"),
        ] {
            assert_eq!(server_url(entry, false).as_deref(), Ok(url));
        }
        assert_eq!(server_url("a", true).as_deref(), Ok("https://a:8501"));
        for wrong in [
            "",
            "a:b",
            "a b",
            "ftp://a:1",
            "http://a",
            "http://a:1/v1",
            "provider=aws secret=s",
        ] {
            assert!(
                !server_url(wrong, false).unwrap_err().contains("secret"),
                "{wrong}"
            );
        }
        assert!(
            server_url("http://a:1", true)
                .unwrap_err()
                .contains("verify_outgoing")
        );
    }
}
