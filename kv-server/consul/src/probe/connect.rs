//! Connections of probes: where a name leads, whether a check may go there, and what protects it.

use std::future::{Future, poll_fn};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::pin::pin;
use std::sync::OnceLock;
use std::task::Poll;

use multiraft::tls::{ClientTls, ClientTlsOptions, Connection};
use tokio::net::TcpStream;

use super::{Tls, guard};

/// Makes connections for all probes.
pub(super) struct Connector {
    /// Says why an address is refused.
    refusal: fn(IpAddr) -> Option<String>,
    /// They read the system's authorities, which takes a while: made when first needed.
    verifying: OnceLock<Result<ClientTls, String>>,
    trusting: OnceLock<Result<ClientTls, String>>,
}

impl Default for Connector {
    fn default() -> Self {
        Self::new(guard::refusal)
    }
}

impl Connector {
    /// With a judge of addresses.
    pub(super) fn new(refusal: fn(IpAddr) -> Option<String>) -> Self {
        Self {
            refusal,
            verifying: OnceLock::new(),
            trusting: OnceLock::new(),
        }
    }

    /// Connects to the first address of a host that takes it. Says why none does.
    pub(super) async fn connect(&self, host: &str, port: u16) -> Result<TcpStream, String> {
        let mut failure = format!("{host} has no address");
        for address in resolve(host, port).await? {
            if let Some(refusal) = (self.refusal)(address.ip()) {
                failure = refusal;
                continue;
            }
            match TcpStream::connect(address).await {
                Ok(socket) => return Ok(socket),
                Err(error) => failure = format!("cannot connect to {address}: {error}"),
            }
        }
        Err(failure)
    }

    /// As [`connect`](Self::connect), protected where it is to be, for protocols by their names in ALPN.
    pub(super) async fn open(
        &self,
        host: &str,
        port: u16,
        tls: Option<&Tls>,
        protocols: &[&[u8]],
    ) -> Result<Box<dyn Connection>, String> {
        let socket = self.connect(host, port).await?;
        let Some(tls) = tls else {
            return Ok(Box::new(socket));
        };
        // A handshake is several small writes.
        let set = socket.set_nodelay(true);
        set.map_err(|error| error.to_string())?;
        let client = self.client(tls.skip_verification)?;
        let protected = client.protect(tls.name(host), socket, protocols).await;
        protected.map_err(|error| format!("the TLS handshake failed: {error}"))
    }

    fn client(&self, skip_verification: bool) -> Result<&ClientTls, String> {
        let client = if skip_verification {
            &self.trusting
        } else {
            &self.verifying
        };
        let client = client.get_or_init(|| {
            ClientTls::open(ClientTlsOptions {
                system_authorities: !skip_verification,
                skip_verification,
                ..ClientTlsOptions::default()
            })
        });
        client.as_ref().map_err(Clone::clone)
    }
}

/// The addresses of a host. Of names only `localhost` is known here, which spares most checks a thread that asks the system.
async fn resolve(host: &str, port: u16) -> Result<Vec<SocketAddr>, String> {
    let known = if host.eq_ignore_ascii_case("localhost") {
        vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()]
    } else {
        host.parse().into_iter().collect::<Vec<IpAddr>>()
    };
    if !known.is_empty() {
        let known = known.into_iter();
        return Ok(known.map(|address| (address, port).into()).collect());
    }
    static RESOLVER: multiraft::sockets::Resolver = multiraft::sockets::Resolver::system();
    let found = RESOLVER.resolve(host, port).await;
    found.map_err(|error| format!("cannot look up {host}: {error}"))
}

/// Does an exchange over a connection that has to be driven meanwhile, without a task for it.
pub(super) async fn driven<T>(connection: impl Future, exchange: impl Future<Output = T>) -> T {
    let (mut connection, mut exchange) = (pin!(connection), pin!(exchange));
    let mut is_over = false;
    poll_fn(|context| {
        is_over = is_over || connection.as_mut().poll(context).is_ready();
        match exchange.as_mut().poll(context) {
            Poll::Ready(done) => Poll::Ready(done),
            Poll::Pending => Poll::Pending,
        }
    })
    .await
}
