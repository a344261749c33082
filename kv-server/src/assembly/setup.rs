//! The settings and the sockets with which a server starts.

use std::sync::Arc;
use std::time::Duration;

use multiraft::Fatal;
use multiraft::tls::Listener;

use super::error::StartError;
use crate::consul::ConsulSetup;
use flotilla_etcd::auth::{COST_DEFAULT, TTL_DEFAULT, Tokens};
use flotilla_etcd::server::{BrowserRules, Metrics, PageOptions, ServerOptions};
use flotilla_node::{NodeConfig, WantedKeyspace};

/// Called when the server cannot continue. The first call names the cause.
pub type OnFailure = Arc<dyn Fn(Fatal) + Send + Sync>;

/// Supplies the listeners. The server calls it once it has locked the data directory, because certificates may be stored there.
pub type Listen<'a> = Box<dyn FnOnce(&Metrics) -> Result<Listeners, StartError> + 'a>;

/// The settings of a server.
pub struct ServerSetup {
    /// The data directory, and the member that it belongs to.
    pub node: NodeConfig,
    /// Compare the state with the other members' before anybody is served.
    pub initial_check: bool,
    /// Where clients are told to connect. Port 0 stands for that of the listener at the same place.
    pub client_urls: Vec<String>,
    /// The keyspaces to serve beside the default one.
    pub keyspaces: Vec<WantedKeyspace>,
    /// How they are served.
    pub front: FrontSetup,
    /// The datacenters for Consul's clients, if there are any.
    pub consul: Option<ConsulSetup>,
}

/// How keyspaces are served. By default as etcd serves its own.
#[derive(Clone)]
pub struct FrontSetup {
    /// Tokens that are signed; none for simple ones, which the node remembers.
    pub signed: Option<Tokens>,
    /// How long a simple token lives unused.
    pub token_ttl: Duration,
    /// The cost of bcrypt, from 4 to 31.
    pub bcrypt_cost: u32,
    /// Operations in one transaction.
    pub txn_ops_max: usize,
    /// How often watchers that ask for it are told of progress.
    pub progress_interval: Duration,
    /// Limits of requests and connections.
    pub options: ServerOptions,
    /// Which web sites may call.
    pub browsers: BrowserRules,
    /// The page for browsers; by default there is none.
    pub page: PageOptions,
    /// Whether the default keyspace's listeners also serve PostgreSQL's clients; default true. It needs the feature `sql`.
    pub serves_sql: bool,
    /// SQL sessions at a time; default 1,000.
    pub sql_sessions_max: usize,
}

impl Default for FrontSetup {
    fn default() -> Self {
        Self {
            signed: None,
            token_ttl: TTL_DEFAULT,
            bcrypt_cost: COST_DEFAULT,
            txn_ops_max: 128,
            progress_interval: Duration::from_secs(600),
            options: ServerOptions::default(),
            browsers: BrowserRules::default(),
            page: PageOptions::default(),
            serves_sql: true,
            sql_sessions_max: 1_000,
        }
    }
}

/// The sockets of a server, bound and protected.
#[derive(Default)]
pub struct Listeners {
    /// Those of other members.
    pub peers: Vec<Listener>,
    /// Those of clients: for everything, or for gRPC alone where there are some for HTTP.
    pub calls: Vec<Listener>,
    /// Pages and the JSON gateway.
    pub http: Vec<Listener>,
    /// Health and metrics.
    pub pages: Vec<Listener>,
    /// Those of each further keyspace, in the order of [`ServerSetup::keyspaces`].
    pub keyspaces: Vec<Vec<Listener>>,
    /// Those of each of Consul's datacenters, in the order of their setup.
    pub datacenters: Vec<Vec<Listener>>,
    /// How the log calls the sockets of `calls`, then of `http`, that are files and have no port.
    pub files: Vec<Option<String>>,
}
