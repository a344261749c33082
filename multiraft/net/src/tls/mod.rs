//! TLS for clients and members: certificates in files, which are read again when they change.
//!
//! - [`ServerTls`] takes connections: one certificate, and the authorities whose clients it lets in.
//! - [`ClientTls`] makes them.
//! - [`self_signed`] keeps a certificate that nobody else signed, for `--auto-tls`.
//!
//! Nothing here knows what goes over a connection. A handshake that fails is an error of that connection alone; files that
//! cannot be read while it runs leave the last good ones in use (`reload.rs`).

mod authorities;
mod callers;
mod certificate;
mod client;
mod files;
mod parts;
mod refusals;
mod reload;
mod revoked;
mod self_signed;
mod server;
mod verifier;

use std::net::TcpListener;
use std::path::PathBuf;
use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::version::{TLS12, TLS13};
use rustls::{SupportedCipherSuite, SupportedProtocolVersion};
use tokio::io::{AsyncRead, AsyncWrite};

pub use certificate::{NameRules, ShownCertificate};
pub use client::is_protected;
pub use client::{ClientTls, ClientTlsOptions, connect, connect_url, open};
pub use refusals::Refusals;
pub use self_signed::self_signed;
pub use server::POSTGRESQL;
pub use server::{ServerTls, ServerTlsOptions, TlsStream};

/// A connection, whatever protects it.
pub trait Connection: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Connection for S {}

/// A socket that listens, and what protects the connections that it takes.
#[derive(Debug)]
pub struct Listener {
    /// The socket.
    pub socket: TcpListener,
    /// Plain text without.
    pub tls: Option<ServerTls>,
}

impl From<TcpListener> for Listener {
    fn from(socket: TcpListener) -> Self {
        Self { socket, tls: None }
    }
}

/// A certificate with those that lead to its authority, and its private key: two files in PEM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyPairFiles {
    /// The certificate, its own first.
    pub cert: PathBuf,
    /// The key: PKCS#8, PKCS#1 or SEC1.
    pub key: PathBuf,
}

/// What is spoken.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Protocol {
    /// The oldest version; none for 1.2.
    pub min: Option<Version>,
    /// The newest version; none for 1.3.
    pub max: Option<Version>,
    /// Names of cipher suites, as IANA or Go has them; empty for all that are safe. Those that are unknown or not safe are
    /// left out. As in Go, a list without one of TLS 1.3 is for 1.2 alone, and 1.3 has all of its own.
    pub cipher_suites: Vec<String>,
}

/// A version of the protocol. Older ones are not spoken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Version {
    /// 1.2
    V12,
    /// 1.3
    V13,
}

impl Protocol {
    /// Fails for a list of suites none of which can be used.
    pub(super) fn provider(&self) -> Result<Arc<CryptoProvider>, String> {
        let mut provider = rustls::crypto::ring::default_provider();
        if !self.cipher_suites.is_empty() {
            let known = provider.cipher_suites;
            let named = self.cipher_suites.iter();
            provider.cipher_suites = named.filter_map(|name| suite(&known, name)).collect();
            if provider.cipher_suites.is_empty() {
                let names: Vec<_> = known.iter().map(suite_name).collect();
                return Err(format!(
                    "the cipher suites {} are unknown or insecure; the supported ones are {}",
                    self.cipher_suites.join(", "),
                    names.join(", ")
                ));
            }
            let is_new = |suite: &SupportedCipherSuite| suite.tls13().is_some();
            if !provider.cipher_suites.iter().any(is_new) {
                let all_new = known.into_iter().filter(is_new);
                provider.cipher_suites.extend(all_new);
            }
        }
        Ok(Arc::new(provider))
    }

    /// Those of the list that are left out.
    pub(super) fn missing_suites(&self) -> Vec<&str> {
        let known = rustls::crypto::ring::default_provider().cipher_suites;
        let names = self.cipher_suites.iter().map(String::as_str);
        names.filter(|name| suite(&known, name).is_none()).collect()
    }

    pub(super) fn versions(&self) -> Result<Vec<&'static SupportedProtocolVersion>, String> {
        let (min, max) = (
            self.min.unwrap_or(Version::V12),
            self.max.unwrap_or(Version::V13),
        );
        let all = [(Version::V12, &TLS12), (Version::V13, &TLS13)];
        let spoken = all.into_iter().filter(|(v, _)| (min..=max).contains(v));
        let versions: Vec<_> = spoken.map(|(_, version)| version).collect();
        if versions.is_empty() {
            return Err("the minimum TLS version is higher than the maximum".to_owned());
        }
        Ok(versions)
    }
}

/// As IANA has it, and Go: the library says `TLS13_` where they say `TLS_`.
fn suite_name(suite: &SupportedCipherSuite) -> String {
    format!("{:?}", suite.suite()).replacen("TLS13_", "TLS_", 1)
}

fn suite(known: &[SupportedCipherSuite], name: &str) -> Option<SupportedCipherSuite> {
    // Go's older names of two suites end before the hash.
    let is_named = |suite: &&SupportedCipherSuite| {
        let full = suite_name(suite);
        full == name || full.strip_suffix("_SHA256") == Some(name) && name.ends_with("_POLY1305")
    };
    known.iter().find(is_named).copied()
}
