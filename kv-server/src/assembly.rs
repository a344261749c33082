//! A whole server: a node, and the front end that serves its keyspaces to etcd's clients.
//!
//! [`Server::start`] brings the parts up in the order that they need, and [`Server::stop`] ends them in theirs. It reads no flags,
//! binds no sockets and hears no signals: the caller does.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use flotilla_http::Protocol;
use multiraft::sockets::local_addr;
use multiraft::tls::Listener;
use tonic::service::Routes;
use tracing::{info, warn};

use crate::api::{Api as _, ApiOptions, EtcdApi, ScanPool};
use crate::auth::{Authenticator, COST_DEFAULT, TTL_DEFAULT, Tokens};
use crate::consul::{
    Beside, Configuration, ConsulSetup, Datacenters, Entrance, Listening, PreparedConsul,
};
use crate::health::{self, AllMetrics, Expected, Live};
use crate::locate::{self, LocateResponse};
use crate::node::health::Monitor;
use crate::node::{
    Front, GroupReplica, KeyspaceKind, Node, NodeConfig, NodeError, NodeOptions, NodeView,
    Observers, Ranges, Serve, WantedKeyspace, cluster_of,
};
use crate::pb::etcdserverpb::watch_server::WatchServer;
use crate::server::{
    BrowserRules, Doors, Metrics, PageOptions, ServerHandle, ServerOptions, ServerParts,
    UnaryMethod, WatchOptions, WatchService, access_of, serve_extended,
};
use flotilla_ranges::{AdminServer, EXECUTE, Identify, RangedServer, RangedService};

/// Threads for reads of ranges.
const SCAN_THREADS: usize = 2;
/// How long a start waits until its URLs are known to all members.
const PUBLISH_WAIT: Duration = Duration::from_secs(5);
/// Reads of ranges that wait for one of them; more are refused.
const SCANS_QUEUED_MAX: usize = 1_024;
/// Those of them that the watches of one keyspace may take.
const SCANS_OF_WATCHES_MAX: usize = 4;
const UNSERVED: &str = "starting the server threads";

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
}

impl Default for SqlSetup {
    fn default() -> Self {
        Self {
            is_enabled: true,
            sessions_max: 1_000,
        }
    }
}

/// Serves a keyspace of a node that runs in this process already, with `election_ms` as the node has it. The default keyspace also
/// serves `ranges` and SQL, whose users are its own. Close the keyspace's watches before [`ServerHandle::shutdown`], so that they end
/// with a status.
///
/// # Errors
/// Nothing is served then.
pub fn serve_front(
    front: Front,
    ranges: Ranges,
    listeners: Vec<Listener>,
    setup: FrontSetup,
    election_ms: u64,
) -> Result<ServerHandle, StartError> {
    let serving = Serving::start(&front, setup, election_ms, 0)?;
    let authenticator = Arc::clone(&serving.authenticator);
    let is_default = front.is_default;
    let metrics = Arc::new(Metrics::new());
    let sql = SqlSetup {
        is_enabled: is_default,
        ..SqlSetup::default()
    };
    let sql = serving.sql(sql, &front, &ranges, &metrics);
    let mut parts = serving.parts(front, metrics, authenticator);
    if is_default {
        let (ranged, admin, _) = ranged(ranges, &parts.api, &serving.setup.options);
        parts.services = parts.services.add_service(ranged).add_service(admin);
    }
    let browsers = serving.setup.browsers;
    serve_extended((listeners, Vec::new()), parts, browsers, Vec::new(), sql)
        .map_err(StartError::io(UNSERVED))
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

/// Why a server does not start.
#[derive(Debug)]
#[non_exhaustive]
pub enum StartError {
    /// The node does not.
    Node(NodeError),
    /// Something else failed.
    Failed {
        /// The step that failed.
        doing: &'static str,
        /// The cause.
        cause: String,
    },
    /// The node did not end well either, which often names the cause.
    Stopping {
        /// Why the start ended.
        first: Box<StartError>,
        /// The error at the end of the node.
        next: NodeError,
    },
}

impl StartError {
    fn io(doing: &'static str) -> impl FnOnce(io::Error) -> Self {
        move |error| Self::Failed {
            doing,
            cause: error.to_string(),
        }
    }
}

impl fmt::Display for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(error) => error.fmt(f),
            Self::Failed { doing, cause } => write!(f, "{doing}: {cause}"),
            Self::Stopping { first, next } => write!(f, "{first}; while stopping: {next}"),
        }
    }
}

impl Error for StartError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        match self {
            Self::Node(error) => error.source(),
            Self::Failed { .. } => None,
            Self::Stopping { first, .. } => Some(first.as_ref()),
        }
    }
}

impl From<NodeError> for StartError {
    fn from(error: NodeError) -> Self {
        Self::Node(error)
    }
}

/// Lets the metrics of a server see how long the disk of its node takes.
#[must_use]
pub fn observers(metrics: &Arc<Metrics>) -> Observers {
    // The metrics own the log and the engine, through the transport and the watchdog. Strong references would close a cycle.
    let (for_syncs, for_flushes) = (Arc::downgrade(metrics), Arc::downgrade(metrics));
    Observers {
        sync: Arc::new(move |took| {
            if let Some(metrics) = for_syncs.upgrade() {
                metrics.observe_wal_fsync(took);
            }
        }),
        flush: Arc::new(move |took| {
            if let Some(metrics) = for_flushes.upgrade() {
                metrics.observe_backend_commit(took);
            }
        }),
    }
}

/// A callback for fatal errors that can be cloned behind a `Box`.
trait OnFailure: Fn(&str) + Send {
    fn boxed(&self) -> Box<dyn OnFailure>;
}

impl<F: Fn(&str) + Clone + Send + 'static> OnFailure for F {
    fn boxed(&self) -> Box<dyn OnFailure> {
        Box::new(self.clone())
    }
}

impl Clone for Box<dyn OnFailure> {
    fn clone(&self) -> Self {
        (**self).boxed()
    }
}

/// A server that runs.
pub struct Server {
    node: Node,
    handle: ServerHandle,
    live: Arc<Live>,
    backup_every: Arc<Expected>,
    consul: Option<Datacenters>,
    sql: Option<Arc<dyn Protocol>>,
}

impl Server {
    /// As [`Self::start_with`], without Consul's clients.
    ///
    /// # Errors
    /// Nothing runs then.
    pub fn start(
        setup: ServerSetup,
        listeners: impl FnOnce(&Metrics) -> Result<Listeners, StartError>,
        is_told: &mut dyn FnMut() -> bool,
        on_failure: impl Fn(&str) + Clone + Send + 'static,
    ) -> Result<Option<Self>, StartError> {
        let listeners = |metrics: &Metrics| Ok((listeners(metrics)?, Vec::new()));
        Self::start_with(setup, None, listeners, is_told, on_failure)
    }

    /// Brings a data directory up and serves it. `listeners` gives those of etcd's clients and members, and those of each of Consul's
    /// datacenters in the order of their setup. It is asked once the directory is this process's: certificates may lie
    /// there. A start that waits for a leader asks `is_told` now and then whether to go on, and is `None` when it was told to end.
    /// `on_failure` is called when the server cannot go on; the first call names the cause.
    ///
    /// # Errors
    /// Nothing runs then.
    pub fn start_with(
        setup: ServerSetup,
        consul: Option<ConsulSetup>,
        listeners: impl FnOnce(&Metrics) -> Result<(Listeners, Vec<Vec<Listener>>), StartError>,
        is_told: &mut dyn FnMut() -> bool,
        on_failure: impl Fn(&str) + Clone + Send + 'static,
    ) -> Result<Option<Self>, StartError> {
        let consul = consul.map(prepare).transpose()?;
        Self::start_prepared(setup, consul, listeners, is_told, on_failure)
    }

    /// As [`Self::start_with`], with all settings of Consul's configuration files.
    ///
    /// # Errors
    /// Nothing runs then.
    pub fn start_prepared(
        setup: ServerSetup,
        consul: Option<PreparedConsul>,
        listeners: impl FnOnce(&Metrics) -> Result<(Listeners, Vec<Vec<Listener>>), StartError>,
        is_told: &mut dyn FnMut() -> bool,
        on_failure: impl Fn(&str) + Clone + Send + 'static,
    ) -> Result<Option<Self>, StartError> {
        let options = NodeOptions::default();
        Self::start_with_options(setup, options, consul, listeners, is_told, on_failure)
    }

    /// As [`Self::start_prepared`], with options for the node, such as [`NodeOptions::join`].
    ///
    /// # Errors
    /// Nothing runs then.
    pub fn start_with_options(
        setup: ServerSetup,
        options: NodeOptions,
        consul: Option<PreparedConsul>,
        listeners: impl FnOnce(&Metrics) -> Result<(Listeners, Vec<Vec<Listener>>), StartError>,
        is_told: &mut dyn FnMut() -> bool,
        on_failure: impl Fn(&str) + Clone + Send + 'static,
    ) -> Result<Option<Self>, StartError> {
        let setup = (setup, SqlSetup::default());
        Self::start_with_sql(setup, options, consul, listeners, is_told, on_failure)
    }

    /// As [`Self::start_with_options`], with settings for SQL.
    ///
    /// # Errors
    /// Nothing runs then.
    pub fn start_with_sql(
        setup: (ServerSetup, SqlSetup),
        options: NodeOptions,
        consul: Option<PreparedConsul>,
        listeners: impl FnOnce(&Metrics) -> Result<(Listeners, Vec<Vec<Listener>>), StartError>,
        is_told: &mut dyn FnMut() -> bool,
        on_failure: impl Fn(&str) + Clone + Send + 'static,
    ) -> Result<Option<Self>, StartError> {
        let metrics = Arc::new(Metrics::new());
        let failed = Box::new(on_failure.clone());
        let node = Node::start_with(&setup.0.node, options, failed, observers(&metrics))?;
        let listeners = listeners(&metrics);
        let (node, on_failure) = ((node, metrics), Box::new(on_failure));
        Self::serve_node(node, setup, Ok(consul), listeners, is_told, on_failure)
    }

    /// As [`Self::start_with`], around a node that was started with the setup's configuration and with [`observers`] of these metrics. So a
    /// program can look at the node before it serves, or start it with options.
    ///
    /// # Errors
    /// Nothing runs then.
    pub fn around(
        node: (Node, Arc<Metrics>),
        setup: ServerSetup,
        consul: Option<ConsulSetup>,
        listeners: impl FnOnce(&Metrics) -> Result<(Listeners, Vec<Vec<Listener>>), StartError>,
        is_told: &mut dyn FnMut() -> bool,
        on_failure: impl Fn(&str) + Clone + Send + 'static,
    ) -> Result<Option<Self>, StartError> {
        let listeners = listeners(&node.1);
        Self::serve_node(
            node,
            (setup, SqlSetup::default()),
            consul.map(prepare).transpose(),
            listeners,
            is_told,
            Box::new(on_failure),
        )
    }

    /// Not generic, so that the front ends are compiled once, in this crate, and not again for each caller.
    fn serve_node(
        (mut node, metrics): (Node, Arc<Metrics>),
        (setup, sql): (ServerSetup, SqlSetup),
        consul: Result<Option<PreparedConsul>, StartError>,
        listeners: Result<(Listeners, Vec<Vec<Listener>>), StartError>,
        is_told: &mut dyn FnMut() -> bool,
        on_failure: Box<dyn OnFailure>,
    ) -> Result<Option<Self>, StartError> {
        let served = listeners.and_then(|(listeners, of_datacenters)| {
            let consul = consul?.map(|consul| (consul, of_datacenters));
            let setup = (setup, sql, consul);
            serve(&mut node, setup, listeners, metrics, is_told, on_failure)
        });
        match served {
            Ok(Some((handle, live, backup_every, consul, sql))) => Ok(Some(Self {
                node,
                handle,
                live,
                backup_every,
                consul,
                sql,
            })),
            Ok(None) => {
                info!("stopping before serving any client");
                node.stop()?;
                Ok(None)
            }
            Err(first) => Err(match node.stop() {
                Ok(()) => first,
                Err(next) => StartError::Stopping {
                    first: Box::new(first),
                    next,
                },
            }),
        }
    }

    /// Serves only PostgreSQL's clients on additional listeners, and returns their addresses.
    ///
    /// # Errors
    /// Of the sockets; SQL is disabled.
    pub fn listen_for_sql(&self, listeners: Vec<Listener>) -> io::Result<Vec<SocketAddr>> {
        let sql = self
            .sql
            .clone()
            .ok_or_else(|| io::Error::other("SQL is disabled"))?;
        self.handle.endpoints().open_protocol(listeners, sql)
    }

    /// Raises an alert when no backup was read to its end for so long.
    pub fn expect_backups(&self, every: Duration) {
        // Less than a second is none.
        self.backup_every.store(every.as_secs(), Ordering::Relaxed);
    }

    /// The member.
    #[must_use]
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// The health of the member.
    #[must_use]
    pub fn monitor(&self) -> &Arc<Monitor> {
        self.node.monitor()
    }

    /// Registers services and checks for Consul's clients anew, as its configuration files have them now.
    pub fn load_definitions(&self, configuration: Configuration) {
        if let Some(consul) = &self.consul {
            consul.load(configuration);
        }
    }

    /// Reads Consul's configuration files again, as `PUT /v1/agent/reload` does. The log has the outcome.
    pub fn reload_consul(&self) {
        if let Some(consul) = &self.consul {
            consul.reload();
        }
    }

    /// Waits until the definitions of Consul's files are registered and its clients are served, or until `is_told` returns true. If the
    /// datacenters are not available within 30 seconds, it logs a warning and returns.
    pub fn wait_for_consul(&self, is_told: &mut dyn FnMut() -> bool) {
        if let Some(consul) = &self.consul {
            consul.wait(is_told);
        }
    }

    /// Hands leadership over, ends watches and calls, and closes the data directory.
    ///
    /// # Errors
    /// Of the node; what was acknowledged is in its log.
    pub fn stop(self) -> Result<(), NodeError> {
        self.node.hand_over();
        // Watches end with a status of their own before connections are drained.
        self.node.close_watches();
        self.live.close();
        if let Some(consul) = self.consul {
            consul.stop();
        }
        self.handle.shutdown();
        self.node.stop()
    }
}

fn prepare(consul: ConsulSetup) -> Result<PreparedConsul, StartError> {
    PreparedConsul::of(consul).map_err(|cause| StartError::Failed {
        doing: "starting Consul's datacenters",
        cause,
    })
}

/// The front end, those that follow the health of the member, and how often a backup is expected.
type Served = (
    ServerHandle,
    Arc<Live>,
    Arc<Expected>,
    Option<Datacenters>,
    Option<Arc<dyn Protocol>>,
);

/// Links the node, waits until it has caught up with its log or has no leader, and serves it.
fn serve(
    node: &mut Node,
    (mut setup, sql, consul): (ServerSetup, SqlSetup, Option<Listening>),
    listeners: Listeners,
    metrics: Arc<Metrics>,
    is_told: &mut dyn FnMut() -> bool,
    on_failure: Box<dyn OnFailure>,
) -> Result<Option<Served>, StartError> {
    if let Some((consul, _)) = &consul {
        setup.front.browsers.accept_domain(consul.domain());
    }
    node.connect(listeners.peers, on_failure.clone())?;
    let Some(has_leader) = node.wait_until_serving_unless(is_told)? else {
        return Ok(None);
    };
    if !has_leader {
        warn!("there is no leader yet; writes and linearizable reads will fail until there is one");
    }
    if has_leader && setup.initial_check {
        node.check_initial_state()?;
    }
    let addresses = addresses_of(&listeners.calls)?;
    if let Some(watcher) = node.link_watcher() {
        metrics.show_links(watcher);
    }
    let published = node.publish(advertised(&setup.client_urls, &addresses))?;
    if has_leader {
        // As etcd: who serves can be found. It goes on by itself when this takes too long.
        let _ = published.recv_timeout(PUBLISH_WAIT);
    }
    let front = node.front();
    let (election_ms, others) = (setup.node.election_ms, setup.keyspaces.len());
    let mut serving = Serving::start(&front, setup.front, election_ms, others)?;
    let browsers = serving.setup.browsers.clone();
    let authenticator = Arc::clone(&serving.authenticator);
    let (cluster, member) = (front.cluster, front.member);
    let sql = serving.sql(sql, &front, node.ranges(), &metrics);
    let mut parts = serving.parts(front, Arc::clone(&metrics), authenticator);
    let api = Arc::clone(&parts.api);
    let (ranged, admin, execute) = ranged(node.ranges().clone(), &api, &serving.setup.options);
    parts.services = parts.services.add_service(ranged).add_service(admin);
    metrics.show_ranges(node.ranges().counter());
    let backup_every = Arc::<Expected>::default();
    let for_rules = Arc::clone(&api);
    let live = health::join(
        node,
        &metrics,
        Arc::clone(&serving.metrics),
        Arc::clone(&backup_every),
        move || for_rules.gauges().proposals_failed,
    );
    serving.live = Some(Arc::clone(&live));
    let located = locations(
        node,
        &addresses,
        &setup.keyspaces,
        &listeners.keyspaces,
        consul.as_ref(),
    )?;
    let locator = locate::method(located, Arc::clone(&node.keyspace.store), Arc::clone(&api));
    let handle = serve_extended(
        (listeners.calls, listeners.http),
        parts,
        browsers,
        vec![execute, locator],
        sql.clone(),
    )
    .map_err(StartError::io(UNSERVED))?;
    let of_page = Arc::clone(&metrics);
    let opened = handle.doors().open_pages(listeners.pages, api, metrics);
    for address in opened.map_err(StartError::io(UNSERVED))? {
        info!(%address, "serving health and metrics");
    }
    let consul = consul.map(|consul| {
        let beside = Beside {
            endpoints: handle.endpoints().clone(),
            scans: Arc::clone(&serving.scans),
            options: serving.setup.options,
            peer_urls: setup.node.peer_urls,
            data_dir: setup.node.data_dir,
        };
        Datacenters::start(node, consul, beside, on_failure.clone())
    });
    let consul = (consul.transpose()).map_err(StartError::io("starting Consul's datacenters"))?;
    if let Some(consul) = &consul {
        live.show_warnings(consul.warnings());
    }
    let files = listeners.files.into_iter().chain(std::iter::repeat(None));
    for (address, file) in handle.local_addrs().iter().zip(files) {
        info!(
            address = %file.unwrap_or_else(|| address.to_string()),
            cluster_id = format!("{cluster:x}"),
            member_id = format!("{member:x}"),
            revision = node.keyspace.store.revision(),
            "ready to serve client requests"
        );
    }
    let served = consul.as_ref().map(Datacenters::entrance);
    if let Some(shown) = consul.as_ref().map(Datacenters::shown) {
        of_page.show_services(move || shown.tell());
    }
    serve_keyspaces(
        node,
        (handle.doors(), serving, served),
        setup.keyspaces,
        listeners.keyspaces,
        Box::new(on_failure),
    )?;
    if let Some(consul) = &consul {
        consul.ask(node);
    }
    Ok(Some((handle, live, backup_every, consul, sql)))
}

/// The services of ranged keyspaces, whose users are those of the default keyspace.
fn ranged(
    ranges: Ranges,
    api: &Arc<EtcdApi<GroupReplica, NodeView>>,
    options: &ServerOptions,
) -> (
    RangedServer<RangedService<Ranges>>,
    AdminServer<RangedService<Ranges>>,
    UnaryMethod,
) {
    let api = Arc::clone(api);
    let identify: Identify = Arc::new(move |request| {
        let api = Arc::clone(&api);
        Box::pin(async move { access_of(&api, &request).await })
    });
    let service = Arc::new(RangedService::new(ranges, identify));
    let all = RangedServer::from_arc(Arc::clone(&service));
    // It has a limit of its own, so that a lower `--max-request-bytes` cannot prevent a restore.
    let admin = AdminServer::from_arc(Arc::clone(&service))
        .max_decoding_message_size(flotilla_ranges::RESTORE_BYTES_MAX);
    let execute = UnaryMethod::new(EXECUTE, async move |request| {
        service.transact(request).await
    });
    (
        all.max_decoding_message_size(options.message_bytes_max()),
        admin,
        execute,
    )
}

/// The threads and settings that all keyspaces share.
struct Serving {
    setup: FrontSetup,
    election_ms: u64,
    scans: Arc<ScanPool>,
    authenticator: Arc<Authenticator>,
    metrics: AllMetrics,
    /// For the pages of the other keyspaces; those of the default one have it by themselves.
    live: Option<Arc<Live>>,
}

impl Serving {
    /// Starts the threads that read and hash, for a keyspace and so many others.
    fn start(
        front: &Front,
        setup: FrontSetup,
        election_ms: u64,
        others: usize,
    ) -> Result<Self, StartError> {
        let queued = SCANS_QUEUED_MAX + others * SCANS_OF_WATCHES_MAX;
        let scans = ScanPool::start(SCAN_THREADS, queued)
            .map_err(StartError::io("starting the scan threads"))?;
        front.keyspace.tokens.keep_for(setup.token_ttl);
        let remembered = || Tokens::Simple(Arc::clone(&front.keyspace.tokens));
        let tokens = setup.signed.clone().unwrap_or_else(remembered);
        let authenticator = Authenticator::start(tokens, setup.bcrypt_cost)
            .map_err(StartError::io("starting the threads that hash passwords"))?;
        Ok(Self {
            setup,
            election_ms,
            scans: Arc::new(scans),
            authenticator: Arc::new(authenticator),
            metrics: AllMetrics::default(),
            live: None,
        })
    }

    /// The server for PostgreSQL's clients, whose users are those of `front`.
    #[cfg(feature = "sql")]
    fn sql(
        &self,
        setup: SqlSetup,
        front: &Front,
        ranges: &Ranges,
        metrics: &Metrics,
    ) -> Option<Arc<dyn Protocol>> {
        let (scans, authenticator) = (Arc::clone(&self.scans), Arc::clone(&self.authenticator));
        let users = crate::sql::KeyspaceUsers::new(front, scans, authenticator, self.election_ms);
        let options = flotilla_postgres::Options {
            sessions_max: setup.sessions_max,
            client_cert_auth: self.setup.options.client_cert_auth,
        };
        (setup.is_enabled).then(|| crate::sql::protocol(ranges, users, options, metrics))
    }

    #[cfg(not(feature = "sql"))]
    fn sql(&self, _: SqlSetup, _: &Front, _: &Ranges, _: &Metrics) -> Option<Arc<dyn Protocol>> {
        None
    }

    /// The services of a keyspace.
    fn parts(
        &self,
        front: Front,
        metrics: Arc<Metrics>,
        authenticator: Arc<Authenticator>,
    ) -> ServerParts<EtcdApi<GroupReplica, NodeView>> {
        let Front {
            is_default,
            cluster,
            member,
            keyspace,
            replica,
            view,
        } = front;
        let setup = &self.setup;
        metrics.show_page(setup.page.clone());
        let election_ms = self.election_ms;
        let options = ApiOptions {
            max_request_bytes: setup.options.max_request_bytes,
            max_txn_ops: setup.txn_ops_max,
            election_ms,
            changes_members: is_default,
            ..ApiOptions::new(cluster, member)
        };
        let scans = Arc::clone(&self.scans);
        let api = EtcdApi::new(replica, Arc::new(view), scans, options);
        let api = api.with_key_readers(keyspace.readers);
        let api = api.with_authenticator(authenticator);
        let watches = WatchOptions {
            election: Duration::from_millis(election_ms),
            progress_interval: setup.progress_interval,
            ..WatchOptions::new(cluster, member)
        };
        let watches = WatchService::beside(&api, &metrics, watches);
        let mut all = self.metrics.lock().unwrap_or_else(PoisonError::into_inner);
        all.push(Arc::clone(&metrics));
        drop(all);
        if let Some(live) = &self.live {
            metrics.show_health(Arc::<Live>::clone(live));
        }
        ServerParts {
            api: Arc::new(api),
            hub: keyspace.hub,
            metrics,
            services: Routes::new(WatchServer::new(watches)),
            options: setup.options,
        }
    }

    /// The services of a keyspace beside the default one: its users are its own.
    fn parts_of(&self, name: &str, front: Front) -> ServerParts<EtcdApi<GroupReplica, NodeView>> {
        let remembered = &front.keyspace.tokens;
        remembered.keep_for(self.setup.token_ttl);
        let tokens = match &self.setup.signed {
            Some(Tokens::Jwt(jwt)) => Tokens::Jwt(Arc::new(jwt.of_keyspace(name))),
            _ => Tokens::Simple(Arc::clone(remembered)),
        };
        let authenticator = Arc::new(self.authenticator.beside(tokens));
        self.parts(front, Arc::new(Metrics::new()), authenticator)
    }
}

/// Lets the node keep the keyspaces beside the default one, and serves those that were asked for once they are there.
fn serve_keyspaces(
    node: &mut Node,
    (doors, serving, consul): (Doors, Serving, Option<Entrance>),
    keyspaces: Vec<WantedKeyspace>,
    listeners: Vec<Vec<Listener>>,
    on_failure: Box<dyn FnOnce(&str) + Send>,
) -> Result<(), StartError> {
    let mut wanted = Vec::new();
    let mut waiting = BTreeMap::new();
    for (listeners, one) in listeners.into_iter().zip(&keyspaces) {
        let addresses = addresses_of(&listeners)?;
        wanted.push(WantedKeyspace {
            name: one.name.clone(),
            client_urls: advertised(&one.client_urls, &addresses),
        });
        waiting.insert(one.name.clone(), listeners);
    }
    let serve: Serve = Box::new(move |name, front| {
        if front.keyspace.kind == KeyspaceKind::Consul {
            consul.iter().for_each(|consul| consul.take(name, &front));
            return Ok(());
        }
        let listeners = waiting.remove(name).unwrap_or_default();
        let (cluster, revision) = (front.cluster, front.keyspace.store.revision());
        let parts = serving.parts_of(name, front);
        let addresses = doors
            .open(listeners, parts)
            .map_err(|error| error.to_string())?;
        for address in addresses {
            info!(
                %address,
                keyspace = name,
                cluster_id = format!("{cluster:x}"),
                revision,
                "ready to serve client requests"
            );
        }
        Ok(())
    });
    Ok(node.keep_keyspaces(wanted, serve, on_failure)?)
}

/// Where this member listens for each keyspace beside the default one, whose sockets have `addresses`.
fn locations(
    node: &Node,
    addresses: &[SocketAddr],
    keyspaces: &[WantedKeyspace],
    listeners: &[Vec<Listener>],
    consul: Option<&Listening>,
) -> Result<BTreeMap<String, LocateResponse>, StartError> {
    let of_consul = consul.map(|(consul, sockets)| (true, consul.datacenters(), &sockets[..]));
    let kinds = of_consul.into_iter().chain([(false, keyspaces, listeners)]);
    let (cluster, member) = (node.identity.cluster, node.identity.member);
    let node_id = consul.map(|(consul, _)| consul.node_id(cluster, member));
    let mut located = BTreeMap::new();
    for (is_consul, keyspaces, listeners) in kinds {
        for (one, listeners) in keyspaces.iter().zip(listeners) {
            let location = LocateResponse {
                is_consul,
                urls: advertised(&one.client_urls, &addresses_of(listeners)?),
                client_ports: addresses.iter().map(|at| u32::from(at.port())).collect(),
                cluster_id: cluster_of(cluster, &one.name),
                node_id: node_id.clone().unwrap_or_default(),
            };
            located.insert(one.name.clone(), location);
        }
    }
    Ok(located)
}

fn addresses_of(listeners: &[Listener]) -> Result<Vec<SocketAddr>, StartError> {
    let addresses = listeners
        .iter()
        .map(|listener| local_addr(&listener.socket));
    let addresses: io::Result<_> = addresses.collect();
    addresses.map_err(StartError::io("reading the address of a socket"))
}

/// The URLs that clients are told, with the port that the system chose where none was given.
fn advertised(urls: &[String], addresses: &[SocketAddr]) -> Vec<String> {
    let with_port = |(at, url): (usize, &String)| match (url.strip_suffix(":0"), addresses.get(at))
    {
        (Some(host), Some(address)) => format!("{host}:{}", address.port()),
        _ => url.clone(),
    };
    urls.iter().enumerate().map(with_port).collect()
}
