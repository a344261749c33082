//! The listeners that accept callers without credentials although some access control is on. The log and `flotilla status` list them.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use flotilla_keyspace::Cluster as _;
use flotilla_keyspace::auth::protection::Protections;
use multiraft::sockets::local_addr;
use multiraft::tls::{Listener, ServerTls};
use tracing::warn;

use flotilla_keyspace::mvcc::Store;
use flotilla_node::NodeView;

/// What a listener serves.
#[derive(Clone)]
pub(crate) enum Role {
    Client,
    Sql,
    /// An etcd keyspace beside the default one, with its name.
    Keyspace(String, Arc<Store>),
    /// Consul's API, without a default policy of `deny` or with a default token.
    Consul,
    Dns,
    Metrics,
    Peer,
}

impl Role {
    /// What strangers can do there, and the remedy; `None` if users protect the listener.
    fn risk(&self, on: Protections) -> Option<String> {
        let text = match self {
            Self::Client | Self::Sql | Self::Keyspace(..) if on.users => return None,
            Self::Sql if on.sql_password => return None,
            Self::Consul | Self::Dns if on.users && !on.acls => return None,
            Self::Keyspace(_, store) if store.auth_enabled() => return None,
            Self::Keyspace(name, _) => {
                return Some(format!(
                    "(keyspace {name}): anybody can read and write its keys; it has its own users, so run `flotilla auth enable` there"
                ));
            }
            Self::Client if on.sql_password => {
                "(etcd): anybody can read and write its keys; run `flotilla auth enable`"
            }
            Self::Client => {
                "(etcd and SQL): anybody can read and write its keys, and local clients its tables; run `flotilla auth enable`"
            }
            Self::Sql => {
                "(SQL): any local client can read and write all tables; run `flotilla auth enable`, or use https with --trusted-ca-file"
            }
            Self::Consul => {
                "(Consul): requests need no token; set acl.enabled and acl.default_policy = \"deny\", without acl.tokens.default"
            }
            Self::Dns => {
                "(DNS): anybody can look up the nodes and services that the DNS token may read"
            }
            Self::Metrics => "(metrics): anybody can read health and metrics",
            Self::Peer => {
                "(peers): whoever can intercept the traffic of the members can read and change everything; use https with --peer-trusted-ca-file"
            }
        };
        Some(text.to_owned())
    }
}

/// Whether each caller must present a certificate.
pub(crate) fn verifies(listener: &Listener) -> bool {
    listener
        .tls
        .as_ref()
        .is_some_and(ServerTls::verifies_clients)
}

/// The listeners of a server that require no certificate.
pub(crate) struct Exposure {
    view: NodeView,
    listeners: Mutex<Vec<(Role, SocketAddr)>>,
    logged: Mutex<Vec<String>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Exposure {
    pub(crate) fn new(view: NodeView) -> Self {
        Self {
            view,
            listeners: Mutex::default(),
            logged: Mutex::default(),
        }
    }

    pub(crate) fn add(&self, role: &Role, listeners: &[Listener]) {
        let open = listeners.iter().filter(|listener| !verifies(listener));
        // A socket without an address fails when it is served.
        for address in open.flat_map(|listener| local_addr(&listener.socket)) {
            self.add_address(role, address);
        }
    }

    pub(crate) fn add_address(&self, role: &Role, address: SocketAddr) {
        lock(&self.listeners).push((role.clone(), address));
    }

    /// A line for each open listener; none while no access control is on.
    pub(crate) fn open(&self) -> Vec<String> {
        let protections = self.view.protections();
        let line = |(role, address): &(Role, SocketAddr)| {
            let risk = role.risk(protections)?;
            Some(match address.port() {
                0 => format!("a Unix socket {risk}"),
                _ => format!("{address} {risk}"),
            })
        };
        match protections.any() {
            true => lock(&self.listeners).iter().filter_map(line).collect(),
            false => Vec::new(),
        }
    }

    /// Logs the open listeners that the previous call did not find.
    pub(crate) fn log(&self) {
        let mut logged = lock(&self.logged);
        let open = self.open();
        for line in open.iter().filter(|line| !logged.contains(line)) {
            warn!("access control is on, but a listener stays open: {line}");
        }
        *logged = open;
    }
}
