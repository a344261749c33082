//! The side that makes connections.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tonic::codegen::http::Uri;
use tonic::transport::{Channel, Endpoint};
use tower::service_fn;

use super::authorities::{Authorities, reason};
use super::certificate::{NameRules, ShownCertificate};
use super::files::identity;
use super::reload::Reloaded;
use super::revoked::Revoked;
use super::verifier::Verifier;
use super::{Connection, KeyPairFiles, Protocol};
use crate::Boxed;
use crate::resolver::Resolver;

/// Looks up the hosts of outgoing connections.
static RESOLVER: Resolver = Resolver::system();
use crate::sockets::{connect_to, file_of};

/// What [`ClientTls`] is made from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientTlsOptions {
    /// Authorities, in PEM, one of which has to have signed the server's certificate, or be it.
    pub ca: Option<PathBuf>,
    /// Without a file of authorities: those that the system trusts. Default false, because it lets outside authorities decide
    /// which servers are trusted. If the system has none, each connection fails, not [`ClientTls::open`].
    pub system_authorities: bool,
    /// What this side shows when it is asked.
    pub identity: Option<KeyPairFiles>,
    /// Takes any certificate. Danger: whoever is in between reads and changes everything.
    pub skip_verification: bool,
    /// Accepts a certificate of the authority for any host, as libpq's `verify-ca` does.
    pub skip_host_name: bool,
    /// Which of the servers' certificates are trusted.
    pub names: NameRules,
    /// What is spoken.
    pub protocol: Protocol,
}

/// Makes connections. Cheap to clone.
#[derive(Clone)]
pub struct ClientTls {
    inner: Arc<Inner>,
    /// Replaces the host in every handshake.
    server_name: Option<Arc<str>>,
}

struct Inner {
    names: NameRules,
    config: Reloaded<ClientConfig>,
}

impl std::fmt::Debug for ClientTls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClientTls").finish_non_exhaustive()
    }
}

impl ClientTls {
    /// Reads the files.
    ///
    /// # Errors
    /// The file that cannot be used, and why; or what of the options is wrong.
    pub fn open(options: ClientTlsOptions) -> Result<Self, String> {
        let identity = options.identity.iter();
        let files = identity
            .flat_map(|pair| [&pair.cert, &pair.key])
            .chain(&options.ca)
            .cloned()
            .collect();
        let names = options.names.clone();
        let config = Reloaded::new(files, Box::new(move || config(&options)))?;
        Ok(Self {
            inner: Arc::new(Inner { names, config }),
            server_name: None,
        })
    }

    /// Requires certificates for this name, whichever host it connects to.
    #[must_use]
    pub fn expecting(self, server_name: &str) -> Self {
        let server_name = Some(server_name.into());
        Self {
            server_name,
            ..self
        }
    }

    /// Protects a connection to a host that the caller has made, for protocols by their names in ALPN.
    ///
    /// # Errors
    /// Of the handshake.
    pub async fn protect(
        &self,
        host: &str,
        socket: TcpStream,
        protocols: &[&[u8]],
    ) -> io::Result<Box<dyn Connection>> {
        self.protect_boxed(host, socket, protocols).await
    }

    #[inline(never)]
    fn protect_boxed<'a>(
        &'a self,
        host: &'a str,
        socket: TcpStream,
        protocols: &'a [&'a [u8]],
    ) -> Boxed<'a, io::Result<Box<dyn Connection>>> {
        Box::pin(async move {
            let host = self.server_name.as_deref().unwrap_or(host);
            let name = ServerName::try_from(host.to_owned())
                .map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
            let connector = TlsConnector::from(self.inner.config.get());
            let protocols = protocols.iter().map(|name| name.to_vec()).collect();
            let connected = connector.with_alpn(protocols).connect(name, socket).await;
            let stream = connected.map_err(|error| {
                let inner = error.get_ref().and_then(|inner| inner.downcast_ref());
                match inner.map(reason) {
                    Some(reason) => io::Error::new(error.kind(), reason),
                    None => error,
                }
            })?;
            if self.inner.names.are_given() {
                let chain = stream.get_ref().1.peer_certificates();
                let certificate = chain.and_then(|chain| chain.first());
                let checked = match certificate {
                    Some(certificate) => ShownCertificate::parse(certificate)
                        .and_then(|shown| self.inner.names.check(certificate, &shown)),
                    None => Err("it presented no certificate".to_owned()),
                };
                checked.map_err(io::Error::other)?;
            }
            Ok(Box::new(stream) as Box<dyn Connection>)
        })
    }
}

/// Opens a connection to where a URL points, protected if it begins with `https`.
///
/// # Errors
/// Also when there is nothing to protect it with.
pub async fn open(uri: &Uri, tls: Option<&ClientTls>) -> io::Result<Box<dyn Connection>> {
    open_boxed(uri, tls).await
}

#[inline(never)]
fn open_boxed<'a>(
    uri: &'a Uri,
    tls: Option<&'a ClientTls>,
) -> Boxed<'a, io::Result<Box<dyn Connection>>> {
    Box::pin(async move {
        let invalid = |text: String| io::Error::new(io::ErrorKind::InvalidInput, text);
        let host = uri
            .host()
            .ok_or_else(|| invalid(format!("{uri} has no host")))?;
        // An IPv6 address is in brackets there.
        let host = host.trim_start_matches('[').trim_end_matches(']');
        let protects = uri.scheme_str() == Some("https");
        let port = uri.port_u16().unwrap_or(if protects { 443 } else { 80 });
        let tls = protection(protects, tls)?;
        let addresses = RESOLVER.resolve(host, port).await?;
        let socket = TcpStream::connect(&addresses[..]).await?;
        socket.set_nodelay(true)?;
        begin(socket, host, tls).await
    })
}

/// Whether connections to a URL are protected.
pub fn is_protected(url: &str) -> bool {
    url.starts_with("https://") || url.starts_with("unixs://")
}

/// TLS for a connection that it has to protect. Checked before connecting, so that the server sees no connection that ends at
/// once.
fn protection(protects: bool, tls: Option<&ClientTls>) -> io::Result<Option<&ClientTls>> {
    if protects && tls.is_none() {
        let text = "an https URL requires the CA that signed the server's certificate";
        return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
    }
    Ok(tls.filter(|_| protects))
}

async fn begin(
    socket: TcpStream,
    host: &str,
    tls: Option<&ClientTls>,
) -> io::Result<Box<dyn Connection>> {
    match tls {
        Some(tls) => tls.protect(host, socket, &[b"h2", b"http/1.1"]).await,
        None => Ok(Box::new(socket)),
    }
}

/// Connects a channel for gRPC.
///
/// # Errors
/// As [`open`], and tonic's.
pub async fn connect(
    endpoint: &Endpoint,
    tls: Option<&ClientTls>,
) -> Result<Channel, tonic::transport::Error> {
    channel(endpoint, None, tls.cloned()).await
}

/// Connects a channel for gRPC to a URL, also to a Unix socket, which `unix://PATH` names, or `unixs://PATH` if it is protected. Its
/// certificate has to be for `localhost`.
///
/// # Errors
/// As [`connect`].
pub async fn connect_url(
    url: &str,
    tls: Option<&ClientTls>,
    configure: impl FnOnce(Endpoint) -> Endpoint,
) -> Result<Channel, tonic::transport::Error> {
    let Some(path) = file_of(url) else {
        let endpoint = Endpoint::from_shared(url.to_owned())?;
        return connect(&configure(endpoint), tls).await;
    };
    let endpoint = configure(Endpoint::from_static("http://localhost"));
    let file = (path.to_owned(), is_protected(url));
    channel(&endpoint, Some(file), tls.cloned()).await
}

/// Connects to the endpoint's URL, or to `file`: the path of a Unix socket, and whether it needs TLS.
#[inline(never)]
fn channel(
    endpoint: &Endpoint,
    file: Option<(PathBuf, bool)>,
    tls: Option<ClientTls>,
) -> Boxed<'_, Result<Channel, tonic::transport::Error>> {
    let connector = service_fn(move |uri: Uri| {
        let (file, tls) = (file.clone(), tls.clone());
        async move {
            let Some((path, protects)) = file else {
                return open(&uri, tls.as_ref()).await.map(TokioIo::new);
            };
            let tls = protection(protects, tls.as_ref())?;
            let socket = connect_to(&path).await?;
            begin(socket, "localhost", tls).await.map(TokioIo::new)
        }
    });
    Box::pin(endpoint.connect_with_connector(connector))
}

fn config(options: &ClientTlsOptions) -> Result<ClientConfig, String> {
    let provider = options.protocol.provider()?;
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&options.protocol.versions()?)
        .map_err(|error| error.to_string())?;
    let authorities = match &options.ca {
        _ if options.skip_verification => None,
        Some(path) => Some(Authorities::open(path, Revoked::default())?),
        None if options.system_authorities => Some(Authorities::of_system()),
        None => {
            return Err("no CA is configured to verify server certificates".to_owned());
        }
    };
    let mut verifier = Verifier::new(authorities, provider.signature_verification_algorithms);
    verifier.checks_host_name &= !options.skip_host_name;
    // The library calls each verifier dangerous that is not its own.
    let builder = builder
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    Ok(match &options.identity {
        None => builder.with_no_client_auth(),
        Some(files) => builder.with_client_cert_resolver(identity(files, &provider)?),
    })
}
