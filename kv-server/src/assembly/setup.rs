//! The settings and the sockets with which a server starts.

use std::time::Duration;

use multiraft::tls::Listener;

use crate::auth::{COST_DEFAULT, TTL_DEFAULT, Tokens};
use crate::node::{NodeConfig, WantedKeyspace};
use crate::server::{BrowserRules, PageOptions, ServerOptions};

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
        }
    }
}

/// How PostgreSQL's clients are served. Without the feature `sql` they are not.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct SqlSetup {
    /// Serve them on the client listeners of the default keyspace; default true.
    pub is_enabled: bool,
    /// Sessions at a time; default 1,000.
    pub sessions_max: usize,
    /// The size of the node's caches, from which the memory of statements follows.
    #[cfg_attr(not(feature = "sql"), allow(dead_code, reason = "only SQL reads it"))]
    pub(super) cache_bytes: Option<u64>,
}

impl Default for SqlSetup {
    fn default() -> Self {
        Self {
            is_enabled: true,
            sessions_max: 1_000,
            cache_bytes: None,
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
    /// How the log calls the sockets of `calls`, then of `http`, that are files and have no port.
    pub files: Vec<Option<String>>,
}
