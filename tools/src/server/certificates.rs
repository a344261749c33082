//! The certificates of a server's listeners.

use std::net::TcpListener;
use std::path::Path;

use multiraft::tls::{Listener, ServerTls};
use tracing::{info, warn};

use crate::config::{self, TlsConfig};
use crate::listen::ListenAddress;

/// What protects the two addresses, where something does.
pub(super) struct Protected {
    pub(super) client: Option<ServerTls>,
    pub(super) peer: Option<ServerTls>,
}

impl Protected {
    /// With the certificates that there are.
    pub(super) fn open(config: &TlsConfig) -> Result<Self, String> {
        Ok(Self {
            client: config.client.open()?,
            peer: config.peer.open()?,
        })
    }

    /// And those that the data directory keeps.
    pub(super) fn or_made(self, config: &TlsConfig, data_dir: &Path) -> Result<Self, String> {
        let made = |opened: Option<ServerTls>, protection: &config::Protection| match opened {
            Some(opened) => Ok(Some(opened)),
            None => protection.open_in(data_dir),
        };
        Ok(Self {
            client: made(self.client, &config.client)?,
            peer: made(self.peer, &config.peer)?,
        })
    }

    /// Looks for files that changed now, not when the next client connects; the log says which were read.
    pub(super) fn look(&self) {
        for tls in [&self.client, &self.peer].into_iter().flatten() {
            let _ = tls.expires();
        }
        info!(
            target: "flotilla::server",
            "received SIGHUP and checked for changed certificates; changing an option requires a restart"
        );
    }
}

pub(super) fn listeners_of(
    sockets: Vec<TcpListener>,
    addresses: &[ListenAddress],
    tls: &Option<ServerTls>,
) -> Vec<Listener> {
    if tls.is_some() && !addresses.iter().any(|address| address.is_protected) {
        warn!(
            target: "flotilla::server",
            addresses = ?addresses.iter().map(|listen| &listen.place).collect::<Vec<_>>(),
            "certificates are configured, but no listen URL uses https: connections are not encrypted"
        );
    }
    protect(sockets, addresses, tls)
}

/// What protects the client or the peer address protects the https ones of these.
pub(crate) fn protect(
    sockets: Vec<TcpListener>,
    addresses: &[ListenAddress],
    tls: &Option<ServerTls>,
) -> Vec<Listener> {
    let protect = |(socket, address): (TcpListener, &ListenAddress)| Listener {
        socket,
        tls: tls.clone().filter(|_| address.is_protected),
    };
    sockets.into_iter().zip(addresses).map(protect).collect()
}
