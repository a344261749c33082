//! The side that takes connections.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustls::ServerConfig;
use rustls::pki_types::UnixTime;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tracing::warn;

use super::authorities::{Authorities, Purpose, reason};
use super::callers::{Names, has};
use super::certificate::{NameRules, ShownCertificate, end_of};
use super::files::{certificates, identity};
use super::reload::Reloaded;
use super::revoked::Revoked;
use super::verifier::Verifier;
use super::{KeyPairFiles, Protocol};
use crate::Boxed;

/// How long a handshake may take: who connects and says nothing holds a descriptor no longer.
const HANDSHAKE: Duration = Duration::from_secs(10);

/// How long it may take to look up whether a certificate is for the address that it comes from.
const LOOK_UP: Duration = Duration::from_secs(10);

/// The ALPN name of PostgreSQL's protocol.
pub const POSTGRESQL: &[u8] = b"postgresql";

/// A connection whose handshake is done.
pub type TlsStream<S> = tokio_rustls::server::TlsStream<S>;

/// What [`ServerTls`] is made from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerTlsOptions {
    /// What this side shows.
    pub identity: KeyPairFiles,
    /// Authorities, in PEM. With them each client has to show a certificate that one of them has signed, or that is one of
    /// them; without, none is asked for.
    pub client_ca: Option<PathBuf>,
    /// Certificates that their authority took back: lists in PEM, or one in DER.
    pub revoked: Option<PathBuf>,
    /// Which of the clients' certificates are let in.
    pub names: NameRules,
    /// A client's certificate that is for hosts or addresses has to be for the address that it comes from. One with a
    /// wildcard is for the addresses whose names fit it.
    pub check_address: bool,
    /// What is spoken.
    pub protocol: Protocol,
}

/// Takes connections. Cheap to clone.
#[derive(Clone)]
pub struct ServerTls(Arc<Inner>);

struct Inner {
    names: NameRules,
    verifies_clients: bool,
    check_address: bool,
    callers: Names,
    shown: Reloaded<Shown>,
}

/// What is shown to who connects.
struct Shown {
    config: Arc<ServerConfig>,
    expires: Duration,
    authority_expires: Option<Duration>,
}

impl std::fmt::Debug for ServerTls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ServerTls").finish_non_exhaustive()
    }
}

impl ServerTls {
    /// Reads the files.
    ///
    /// # Errors
    /// The file that cannot be used, and why; or what of the options is wrong.
    pub fn open(options: ServerTlsOptions) -> Result<Self, String> {
        if options.client_ca.is_none() && (options.names.are_given() || options.revoked.is_some()) {
            return Err("rules for client certificates require the CA that signs them".to_owned());
        }
        let files = [&options.identity.cert, &options.identity.key]
            .into_iter()
            .chain(&options.client_ca)
            .chain(&options.revoked)
            .cloned()
            .collect();
        let missing = options.protocol.missing_suites();
        if !missing.is_empty() {
            warn!(
                suites = missing.join(", "),
                "ignoring unknown or insecure cipher suites"
            );
        }
        let (names, check_address) = (options.names.clone(), options.check_address);
        let verifies_clients = options.client_ca.is_some();
        let make = move || {
            Ok(Shown {
                config: Arc::new(config(&options)?),
                expires: expires(&options.identity)?,
                authority_expires: options.client_ca.as_deref().and_then(authority_expires),
            })
        };
        let shown = Reloaded::new(files, Box::new(make))?;
        Ok(Self(Arc::new(Inner {
            names,
            verifies_clients,
            check_address,
            callers: Names::default(),
            shown,
        })))
    }

    /// When the certificate that it shows ends, or one of those that lead to its authority, if that is sooner: time since
    /// 1970. Of the newest files that could be used.
    #[must_use]
    pub fn expires(&self) -> Duration {
        self.0.shown.get().expires
    }

    /// When the next of the trusted authorities ends: time since 1970.
    #[must_use]
    pub fn authority_expires(&self) -> Option<Duration> {
        self.0.shown.get().authority_expires
    }

    /// Whether each client must present a certificate.
    #[must_use]
    pub fn verifies_clients(&self) -> bool {
        self.0.verifies_clients
    }

    /// Shakes hands on a new connection from `from`. Ends by itself after some seconds.
    ///
    /// # Errors
    /// Why the connection is refused.
    pub async fn accept<S>(
        &self,
        socket: S,
        from: SocketAddr,
    ) -> Result<(TlsStream<S>, Option<ShownCertificate>), String>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let acceptor = TlsAcceptor::from(Arc::clone(&self.0.shown.get().config));
        let stream = timeout(HANDSHAKE, acceptor.accept(socket))
            .await
            .map_err(|_| "the TLS handshake timed out".to_owned())?
            .map_err(|error| describe(&error))?;
        let chain = stream.get_ref().1.peer_certificates();
        let Some(certificate) = chain.and_then(|chain| chain.first()) else {
            return Ok((stream, None));
        };
        let shown = ShownCertificate::parse(certificate)?;
        self.0.names.check(certificate, &shown)?;
        if self.0.check_address {
            let from = from.ip().to_canonical();
            timeout(LOOK_UP, check_address(&shown, from, &self.0.callers))
                .await
                .map_err(|_| {
                    format!(
                        "looking up the hosts in its certificate took longer than {} s; check the name servers, or skip this \
                         verification with --peer-skip-client-san-verification",
                        LOOK_UP.as_secs()
                    )
                })??;
        }
        Ok((stream, Some(shown)))
    }
}

fn describe(error: &std::io::Error) -> String {
    use rustls::{Error, InvalidMessage};
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref());
    match inner {
        Some(Error::InvalidMessage(InvalidMessage::InvalidContentType)) => {
            "it sent plain text, but this address requires TLS: use https://".to_owned()
        }
        Some(Error::NoCertificatesPresented) => {
            "it presented no certificate, but this address requires one".to_owned()
        }
        Some(error) => reason(error),
        None => error.to_string(),
    }
}

fn config(options: &ServerTlsOptions) -> Result<ServerConfig, String> {
    let provider = options.protocol.provider()?;
    let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&options.protocol.versions()?)
        .map_err(|error| error.to_string())?;
    let authorities = options.client_ca.as_ref().map(|path| {
        let revoked = options.revoked.as_deref().map(Revoked::open).transpose()?;
        Authorities::open(path, revoked.unwrap_or_default())
    });
    let authorities = authorities.transpose()?;
    let asks = authorities.is_some();
    let builder = match authorities {
        None => builder.with_client_cert_verifier(WebPkiClientVerifier::no_client_auth()),
        Some(authorities) => {
            for (authority, reason) in authorities.useless(Purpose::Client, UnixTime::now()) {
                warn!(
                    authority,
                    reason, "certificates signed by this CA are refused"
                );
            }
            let algorithms = provider.signature_verification_algorithms;
            let verifier = Verifier::new(Some(authorities), algorithms);
            builder.with_client_cert_verifier(Arc::new(verifier))
        }
    };
    let mut config = builder.with_cert_resolver(identity(&options.identity, &provider)?);
    // The handshake fails if a client offers only other names. libpq offers its own since version 17.
    config.alpn_protocols = [&b"h2"[..], b"http/1.1", POSTGRESQL]
        .map(<[u8]>::to_vec)
        .into();
    if asks {
        // A session that is taken up again is not verified again, and its certificate may have ended meanwhile.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
    }
    Ok(config)
}

fn expires(identity: &KeyPairFiles) -> Result<Duration, String> {
    let mut first = Duration::MAX;
    for certificate in certificates(&identity.cert)? {
        first = first.min(end_of(&certificate)?);
    }
    Ok(first)
}

/// Bundles often keep authorities that have ended. Those count only if no other is left.
fn authority_expires(path: &Path) -> Option<Duration> {
    let all = certificates(path).ok()?;
    let ends = all.iter().filter_map(|authority| end_of(authority).ok());
    let now = UnixTime::now().as_secs();
    let next = ends.clone().filter(|end| end.as_secs() > now).min();
    next.or_else(|| ends.max())
}

/// As etcd's: a certificate without hosts and addresses is good from everywhere. Others are for the address that calls, for a
/// host that has it, or for a name that the address has.
#[inline(never)]
fn check_address<'a>(
    shown: &'a ShownCertificate,
    from: IpAddr,
    callers: &'a Names,
) -> Boxed<'a, Result<(), String>> {
    Box::pin(async move {
        if shown.addresses.is_empty() && shown.host_names.is_empty() {
            return Ok(());
        }
        if shown.addresses.contains(&from) {
            return Ok(());
        }
        let wildcard = |host: &String| host.starts_with("*.");
        for host in shown.host_names.iter().filter(|host| !wildcard(host)) {
            if has(host, from).await {
                return Ok(());
            }
        }
        let found = match shown.host_names.is_empty() {
            true => Ok(Vec::new()),
            false => callers.of(from).await,
        };
        let names = found.as_deref().unwrap_or_default();
        let fits = |host: &String| {
            let host = host.to_lowercase();
            names.iter().any(|name| match host.strip_prefix('*') {
                Some(domain) if domain.starts_with('.') => name.ends_with(domain),
                _ => *name == host,
            })
        };
        if shown.host_names.iter().any(fits) {
            return Ok(());
        }
        let named = match &found {
            Ok(names) if names.is_empty() => String::new(),
            Ok(names) => format!(" ({})", names.join(", ")),
            Err(error) => format!(" (its names cannot be looked up: {error})"),
        };
        Err(format!(
            "it connected from {from}{named}, but its certificate is for {}; --peer-skip-client-san-verification skips this verification",
            shown
                .addresses
                .iter()
                .map(IpAddr::to_string)
                .chain(shown.host_names.iter().cloned())
                .collect::<Vec<_>>()
                .join(", ")
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn certificate_with_a_wildcard_is_good_from_addresses_whose_names_fit_it() {
        let dir = tempfile::tempdir().unwrap();
        let hosts = dir.path().join("hosts");
        let text =
            "10.1.2.3 one other.test A.Cluster.Test\n10.1.2.4 cluster.test b.cluster.test.other\n";
        #[expect(
            clippy::disallowed_methods,
            reason = "a file of a test, which is no data of a store"
        )]
        std::fs::write(&hosts, text).unwrap();
        let names = Names::of_files(hosts, dir.path().join("none"), 0);
        let shown = |host: &str| ShownCertificate {
            host_names: vec![host.to_owned()],
            ..ShownCertificate::default()
        };
        for (host, from, is_good) in [
            ("*.cluster.test", "10.1.2.3", true),
            ("*.CLUSTER.test", "10.1.2.3", true),
            ("other.test", "10.1.2.3", true),
            ("*.cluster.test", "10.1.2.4", false),
            ("*.cluster.test", "10.1.2.5", false),
            ("*", "10.1.2.3", false),
        ] {
            let checked = check_address(&shown(host), from.parse().unwrap(), &names).await;
            assert_eq!(checked.is_ok(), is_good, "{host} {from}: {checked:?}");
        }
    }
}
