//! The services of one keyspace, and the threads that all keyspaces share.

use std::path::PathBuf;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use flotilla_http::Protocol;
use flotilla_ranges::{AdminServer, EXECUTE, Identify, RangedServer, RangedService};
use multiraft::tls::Listener;
use tonic::service::Routes;

use super::error::{StartError, UNSERVED};
use super::setup::FrontSetup;
use crate::backup::WholeCluster;
use crate::health::{AllMetrics, Live};
use flotilla_etcd::api::{AllKeyspaces, ApiOptions, EtcdApi, ScanPool};
use flotilla_etcd::auth::{Authenticator, Tokens};
use flotilla_etcd::pb::etcdserverpb::watch_server::WatchServer;
use flotilla_etcd::server::{
    Metrics, ServerHandle, ServerOptions, ServerParts, UnaryMethod, WatchOptions, WatchService,
    access_of, serve,
};
use flotilla_node::backup::Backups;
use flotilla_node::{Front, Ranges};

/// Threads for reads of ranges.
const SCAN_THREADS: usize = 2;
/// Reads of ranges that wait for one of them; more are refused.
const SCANS_QUEUED_MAX: usize = 1_024;
/// Those of them that the watches of one keyspace may take.
const SCANS_OF_WATCHES_MAX: usize = 4;

/// The server for PostgreSQL's clients, and the routes from which the web page reads about it.
type Sql = (Arc<dyn Protocol>, axum::Router<Arc<EtcdApi>>);

/// Serves a keyspace of a node that runs in this process already, with `election_ms` as the node has it. The default keyspace also
/// serves `ranges` and SQL, whose users are its own; those of `default` protect any other that has none. Close the keyspace's watches before [`ServerHandle::shutdown`], so that they end
/// with a status.
///
/// # Errors
/// Nothing is served then.
pub fn serve_front(
    front: Front,
    default: &Front,
    (ranges, backups): (Ranges, Backups),
    listeners: Vec<Listener>,
    setup: FrontSetup,
    election_ms: u64,
) -> Result<ServerHandle, StartError> {
    let mut serving = Serving::start(&front, backups, setup, election_ms, 0)?;
    let authenticator = Arc::clone(&serving.authenticator);
    let is_default = front.is_default;
    if !is_default {
        let tokens = Tokens::Simple(Arc::clone(&default.keyspace.tokens));
        let api = serving.api(default, Arc::new(authenticator.beside(tokens)));
        serving.default = Some(Arc::new(api));
    }
    let metrics = Arc::new(Metrics::new());
    serving.setup.serves_sql &= is_default;
    let sql = serving.sql(None, std::env::temp_dir(), &front, &ranges, &metrics);
    let sql = sql.map(|(protocol, _)| protocol);
    let mut parts = serving.parts(front, metrics, authenticator);
    if is_default {
        let (ranged, admin, _) = ranged(ranges, &parts.api, &serving.setup.options);
        parts.services = parts.services.add_service(ranged).add_service(admin);
    }
    let browsers = serving.setup.browsers;
    serve((listeners, Vec::new()), parts, browsers, Vec::new(), sql)
        .map_err(StartError::io(UNSERVED))
}

/// The services of ranged keyspaces, whose users are those of the default keyspace.
pub(super) fn ranged(
    ranges: Ranges,
    api: &Arc<EtcdApi>,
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
pub(super) struct Serving {
    pub(super) setup: FrontSetup,
    election_ms: u64,
    whole_cluster: Arc<dyn AllKeyspaces>,
    pub(super) scans: Arc<ScanPool>,
    pub(super) authenticator: Arc<Authenticator>,
    pub(super) metrics: AllMetrics,
    /// For the pages of the other keyspaces; those of the default one have it by themselves.
    pub(super) live: Option<Arc<Live>>,
    /// The default keyspace, once it is served. Its users protect the others.
    pub(super) default: Option<Arc<EtcdApi>>,
}

impl Serving {
    /// Starts the threads that read and hash, for a keyspace and so many others.
    pub(super) fn start(
        front: &Front,
        backups: Backups,
        setup: FrontSetup,
        election_ms: u64,
        others: usize,
    ) -> Result<Self, StartError> {
        let queued = SCANS_QUEUED_MAX + others * SCANS_OF_WATCHES_MAX;
        let scans = ScanPool::start("flotilla-scan", SCAN_THREADS, queued)
            .map_err(StartError::io("starting the scan threads"))?;
        front.keyspace.tokens.keep_for(setup.token_ttl);
        let remembered = || Tokens::Simple(Arc::clone(&front.keyspace.tokens));
        let tokens = setup.signed.clone().unwrap_or_else(remembered);
        let authenticator = Authenticator::start(tokens, setup.bcrypt_cost)
            .map_err(StartError::io("starting the threads that hash passwords"))?;
        Ok(Self {
            setup,
            election_ms,
            whole_cluster: Arc::new(WholeCluster(backups)),
            scans: Arc::new(scans),
            authenticator: Arc::new(authenticator),
            metrics: AllMetrics::default(),
            live: None,
            default: None,
        })
    }

    /// The server for PostgreSQL's clients, whose users are those of `front`. The memory of statements follows from the node's
    /// `cache_bytes`.
    #[cfg(feature = "sql")]
    pub(super) fn sql(
        &self,
        cache_bytes: Option<u64>,
        spill_directory: PathBuf,
        front: &Front,
        ranges: &Ranges,
        metrics: &Metrics,
    ) -> Option<Sql> {
        let (scans, authenticator) = (Arc::clone(&self.scans), Arc::clone(&self.authenticator));
        let users = crate::sql::KeyspaceUsers::new(front, scans, authenticator, self.election_ms);
        let options = flotilla_postgres::Options {
            sessions_max: self.setup.sql_sessions_max,
            client_cert_auth: self.setup.options.client_cert_auth,
        };
        self.setup.serves_sql.then(|| {
            crate::sql::protocol(
                spill_directory,
                cache_bytes,
                ranges,
                users,
                options,
                metrics,
            )
        })
    }

    #[cfg(not(feature = "sql"))]
    pub(super) fn sql(
        &self,
        _: Option<u64>,
        _: PathBuf,
        _: &Front,
        _: &Ranges,
        _: &Metrics,
    ) -> Option<Sql> {
        None
    }

    fn api(&self, front: &Front, authenticator: Arc<Authenticator>) -> EtcdApi {
        let options = ApiOptions {
            max_request_bytes: self.setup.options.max_request_bytes,
            max_txn_ops: self.setup.txn_ops_max,
            election_ms: self.election_ms,
            changes_members: front.is_default,
            ..ApiOptions::new(front.cluster, front.member)
        };
        let keyspace = front.local(Arc::clone(&self.scans));
        let api = EtcdApi::new(keyspace, Arc::new(front.view.clone()), options);
        let api = api.with_authenticator(authenticator);
        let api = api.with_all_keyspaces(front.is_default.then(|| Arc::clone(&self.whole_cluster)));
        match &self.default {
            Some(default) => api.guarded_by(Arc::clone(default)),
            None => api,
        }
    }

    /// The services of a keyspace.
    pub(super) fn parts(
        &self,
        front: Front,
        metrics: Arc<Metrics>,
        authenticator: Arc<Authenticator>,
    ) -> ServerParts {
        let api = self.api(&front, authenticator);
        let Front {
            cluster,
            member,
            keyspace,
            ..
        } = front;
        let setup = &self.setup;
        metrics.show_page(setup.page.clone());
        let election_ms = self.election_ms;
        let watches = WatchOptions {
            election: Duration::from_millis(election_ms),
            progress_interval: setup.progress_interval,
            ..WatchOptions::new(cluster, member)
        };
        let watches = WatchService::new(&api, &metrics, watches);
        let mut all = self.metrics.lock().unwrap_or_else(PoisonError::into_inner);
        all.push(Arc::clone(&metrics));
        drop(all);
        if let Some(live) = &self.live {
            metrics.show_health(Arc::<Live>::clone(live));
        }
        ServerParts {
            api: Arc::new(api),
            hub: keyspace.local.hub,
            metrics,
            services: Routes::new(WatchServer::new(watches)),
            options: setup.options,
        }
    }

    /// The services of a keyspace beside the default one: its users are its own.
    pub(super) fn parts_of(&self, name: &str, front: Front) -> ServerParts {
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
