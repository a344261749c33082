//! `flotilla server`: from flags to a running server, and its exit code.
//!
//! Sockets are bound first: a port in use must not touch the data directory. They are served last: whoever connects
//! meanwhile waits in the backlog until the node has replayed its log.

mod certificates;
mod signals;

use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;

use clap::ArgMatches;
use flotilla_cli_data::allocator::purge_in_background;
use flotilla_consul::configuration::Checked;
use flotilla_etcd::api::VERSION;
use flotilla_etcd::auth::{Jwt, JwtOptions, Tokens};
use flotilla_etcd::server::{BrowserRules, Metrics, PageOptions, ServerOptions};
use flotilla_etcd::urls::host_of;
use flotilla_node::forming::Plan;
use flotilla_node::{ChangeRules, NodeConfig, UpkeepConfig, WantedKeyspace};
use kv_server::assembly::{FrontSetup, Listeners, Server, ServerSetup, StartError};
use multiraft::sockets::FILES_MIN;
use multiraft::tls::{ClientTls, Listener};
use rustix::process::{Resource, getrlimit};
use tokio::sync::mpsc;
use tracing::{info, warn};

use crate::config::{self, AuthToken, ServerConfig, Settings};
use crate::consul;
use crate::failure::{Failure, failure_of, print};
use crate::files;
use crate::forming::Membership;
use crate::listen::{ListenAddress, SocketFiles};
use crate::logging;
use crate::systemd::Manager;
pub(crate) use certificates::protect;
use certificates::{Protected, listeners_of};
pub(crate) use signals::Signals;

/// Open files without which no client is served: those of a server at rest, and those that connections leave free.
const FILES_NEEDED: u64 = 88;
pub(crate) const SETTING_UP_TLS: &str = "setting up TLS";

/// The version in the words of `etcd --version`, with our own below.
fn version() -> String {
    // As Go names them.
    let arch = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    format!(
        "etcd Version: {VERSION}\nGit SHA: Not provided\nGo Version: none\nGo OS/Arch: {}/{arch}\nFlotilla Version: {}\n",
        std::env::consts::OS,
        crate::version::VERSION
    )
}

/// Reads the configuration and serves until told to stop.
pub(crate) fn run(flags: &ArgMatches) -> Result<(), Failure> {
    if flags.get_flag("version") {
        return print(&version());
    }
    let variables = std::env::vars_os().filter(|(_, value)| !value.is_empty());
    config::refuse_misspelt_variables(variables.map(|(name, _)| name)).map_err(Failure::Usage)?;
    let mut files = SocketFiles::default();
    let settings = config::load_with(flags, &mut |preferred| files.reserve(preferred));
    let mut settings = settings.map_err(Failure::Usage)?;
    let _temporary = config::temporary_directory(&mut settings).map_err(Failure::Usage)?;
    let config = ServerConfig::new(&settings).map_err(Failure::Usage)?;
    config::volume::refuse_beside_etcd(&settings, Path::new(".")).map_err(Failure::Usage)?;
    let configuration = consul::read(&config, &settings)?;
    let plan = consul::plan_to_rejoin(&configuration);
    serve_on(
        files,
        &config,
        &settings,
        configuration,
        plan,
        Hangup::Terminates,
    )
}

/// What SIGHUP does outside a service manager. Under one it always reloads.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Hangup {
    /// As in etcd.
    Terminates,
    /// As in Consul.
    Reloads,
}

/// Serves until told to stop. `configuration` is for Consul's clients, and `plan` finds the cluster of a new directory.
pub(crate) fn serve(
    config: &ServerConfig,
    settings: &Settings,
    configuration: Checked,
    plan: Plan,
    hangup: Hangup,
) -> Result<(), Failure> {
    let files = SocketFiles::default();
    serve_on(files, config, settings, configuration, plan, hangup)
}

/// As [`serve`], with sockets that may be reserved already.
fn serve_on(
    files: SocketFiles,
    config: &ServerConfig,
    settings: &Settings,
    configuration: Checked,
    plan: Plan,
    hangup: Hangup,
) -> Result<(), Failure> {
    let mut membership = Membership::new(plan);
    let outcome = start_and_serve(
        files,
        config,
        settings,
        configuration,
        &mut membership,
        hangup,
    );
    membership.conclude(&config.data_dir, outcome)
}

fn start_and_serve(
    mut files: SocketFiles,
    config: &ServerConfig,
    settings: &Settings,
    configuration: Checked,
    membership: &mut Membership,
    hangup: Hangup,
) -> Result<(), Failure> {
    logging::init(config.log_level, config.log_format, config.log_output);
    for name in config::unknown_variables(std::env::vars_os().map(|(name, _)| name)) {
        warn!(
            name,
            "ignoring an environment variable that matches no option"
        );
    }
    for (option, why) in config::without_effect(settings) {
        warn!(option, why, "an option has no effect");
    }
    configuration.log();
    raise_file_limit()?;
    warn_of_small_address_space();
    purge_in_background().map_err(|error| Failure::failed("starting a thread", error))?;
    info!(version = crate::version::VERSION, data_dir = %config.data_dir.display(), "starting");

    let tokens = signed_tokens(&config.auth_token)?;

    // Before anything can take long: a signal that comes during the start is not lost, and not deadly.
    let manager = Manager::from_env();
    manager.starting();
    let mut signals = Signals::new(manager.is_there() || hangup == Hangup::Reloads)?;
    config::volume::refuse_outer_directory(&config.data_dir).map_err(Failure::Usage)?;
    let listeners = files.bind(&config.listen_client, "--listen-client-urls")?;
    let http = files.bind(&config.listen_http, "--listen-client-http-urls")?;
    let keyspaces = config.keyspaces.iter();
    let keyspaces = keyspaces.map(|one| files.bind(&one.listen, "--keyspace"));
    let keyspaces = keyspaces.collect::<Result<Vec<_>, _>>()?;
    let datacenters = config.consul.datacenters.iter();
    let access = consul::SocketAccess::of_api(config, &configuration).map_err(Failure::Usage)?;
    let restrict = |path: &Path| access.apply(path);
    let datacenters =
        datacenters.map(|one| files.bind_restricted(&one.listen, "--consul", &restrict));
    let datacenters = datacenters.collect::<Result<Vec<_>, _>>()?;
    let peer_access = configuration.peer_access.clone();
    let consul = consul::setup(config, configuration)?;
    let pages = files.bind(&config.listen_metrics, "--listen-metrics-urls")?;
    let sql_sockets = files.bind(&config.listen_sql, "--listen-sql-urls")?;
    let peer_listeners = files.bind(&config.listen_peer, "--listen-peer-urls")?;
    let (failed, mut failure) = mpsc::channel(4);
    // Nobody is left to tell when the process ends anyway; the first failure is told.
    let on_failure = move |error| drop(failed.try_send(error));
    let unusable = |error: String| Failure::failed(SETTING_UP_TLS, error);
    // Before the data directory is touched, as far as that goes.
    let peer_tls = config.tls.open_calls().map_err(unusable)?;
    let opened = Protected::open(&config.tls).map_err(unusable)?;
    let of_peers = copies(peer_listeners.iter())?;
    let mut of_consul = Some(copies(datacenters.iter().flatten())?);
    let mut unformed = None;
    let mut for_forming = || {
        let open = |side: &config::Protection| side.open_in(&config.data_dir).map_err(unusable);
        if let Some(sockets) = of_consul.take() {
            let datacenters = config.consul.datacenters.iter();
            let places = Vec::from_iter(datacenters.flat_map(|one| one.listen.clone()));
            let listeners = protect(sockets, &places, &open(&config.tls.client)?);
            let served = flotilla_consul::serve_unformed(listeners, browser_rules(config));
            unformed =
                Some(served.map_err(|error| Failure::failed("serving Consul's API", error))?);
        }
        let sockets = copies(of_peers.iter())?;
        Ok(protect(
            sockets,
            &config.listen_peer,
            &open(&config.tls.peer)?,
        ))
    };
    let mut protected = None;
    let protect_all = |metrics: &Metrics| {
        let made = opened.or_made(&config.tls, &config.data_dir);
        let made = made.map_err(|cause| StartError::Failed {
            doing: SETTING_UP_TLS,
            cause,
        })?;
        let Protected { client, peer } = protected.insert(made);
        let peers = listeners_of(peer_listeners, &config.listen_peer, peer);
        // Consul's listeners may be the only ones that the certificates are for.
        let mut of_consul = config.consul.datacenters.iter().flat_map(|one| &one.listen);
        let calls = match of_consul.any(|listen| listen.is_protected) {
            true => protect(listeners, &config.listen_client, client),
            false => listeners_of(listeners, &config.listen_client, client),
        };
        let pages = protect(pages, &config.listen_metrics, client);
        for (address, listeners) in [("client", &calls), ("peer", &peers)] {
            if let Some(tls) = listeners.iter().find_map(|listener| listener.tls.clone()) {
                metrics.show_certificate(address, tls);
            }
        }
        let keyspaces = keyspaces.into_iter().zip(&config.keyspaces);
        let datacenters = datacenters.into_iter().zip(&config.consul.datacenters);
        let datacenters =
            datacenters.map(|(sockets, one)| listeners_of(sockets, &one.listen, client));
        let places = config.listen_client.iter().chain(&config.listen_http);
        Ok(Listeners {
            peers,
            calls,
            http: protect(http, &config.listen_http, client),
            pages,
            keyspaces: keyspaces
                .map(|(sockets, one)| listeners_of(sockets, &one.listen, client))
                .collect(),
            datacenters: datacenters.collect(),
            files: places.map(|listen| listen.place.file()).collect(),
        })
    };
    // A start that waits for a leader ends when it is told to, and then there is an outcome already.
    let mut told = None;
    let mut is_told = || {
        told = signals.look(&mut failure);
        told.is_some()
    };
    let page = PageOptions {
        show: config.show_page,
        settings: Arc::new(config::for_page(settings)),
        data_dir: Some(config.data_dir.clone()),
    };
    let mut setup = setup(config, peer_tls, tokens, page);
    let Some(admission) = membership.admit(
        config,
        &mut setup.node,
        &of_peers,
        &mut for_forming,
        &mut is_told,
    )?
    else {
        info!("stopped before joining the cluster");
        return told.unwrap_or(Ok(()));
    };
    drop((unformed, of_consul, of_peers));
    (setup.node.join, setup.node.peer_access) = (admission.join_url(), peer_access);
    setup.consul = consul;
    let (listen, on_failure) = (Box::new(protect_all), Arc::new(on_failure));
    match Server::start(setup, listen, &mut is_told, on_failure) {
        Ok(Some(server)) => {
            if config.is_dev {
                print_endpoints(&server);
            }
            server.expect_backups(config.backup_every);
            if manager.is_there() {
                server.wait_for_consul(&mut is_told);
            }
            let outcome = told.unwrap_or_else(|| {
                let tls = protected.as_ref().and_then(|tls| tls.client.clone());
                let listeners = protect(sql_sockets, &config.listen_sql, &tls);
                listen_for_sql(&server, listeners, &config.listen_sql)?;
                manager.ready();
                signals.wait(&mut failure, || {
                    manager.reloading();
                    protected.iter().for_each(Protected::look);
                    server.reload_consul();
                    manager.ready();
                })
            });
            manager.stopping();
            match (outcome, server.stop().map_err(failure_of)) {
                // The end of the node often names the cause of what came before it.
                (Err(first), Err(next)) => return Err(first.then(&next)),
                (outcome, stopped) => outcome.and(stopped)?,
            }
        }
        Ok(None) => told.unwrap_or(Ok(()))?,
        Err(error) => {
            admission.withdraw(&config.data_dir);
            let error = not_started(error);
            return Err(match told {
                Some(Err(first)) => first.then(&error),
                _ => error,
            });
        }
    }
    info!("stopped");
    Ok(())
}

/// Further handles of sockets, which a server uses while it waits for its cluster.
fn copies<'a>(sockets: impl Iterator<Item = &'a TcpListener>) -> Result<Vec<TcpListener>, Failure> {
    let copies: Result<_, _> = sockets.map(TcpListener::try_clone).collect();
    copies.map_err(|error| Failure::failed("copying the listening sockets", error))
}

fn listen_for_sql(
    server: &Server,
    listeners: Vec<Listener>,
    places: &[ListenAddress],
) -> Result<(), Failure> {
    if listeners.is_empty() {
        return Ok(());
    }
    let opened = server.listen_for_sql(listeners);
    let addresses = opened.map_err(|error| Failure::failed("serving --listen-sql-urls", error))?;
    for (address, listen) in addresses.iter().zip(places) {
        let address = listen.place.file().unwrap_or_else(|| address.to_string());
        info!(%address, "serving SQL");
    }
    Ok(())
}

/// Prints the client URLs for scripts, because `--dev` may have chosen the ports.
fn print_endpoints(server: &Server) {
    let node = server.node();
    let member = node.keyspace.store.member(node.identity.member);
    let urls = member.unwrap_or_default().client_urls.join(",");
    if let Err(failure) = print(&format!("FLOTILLA_ENDPOINTS={urls}\n")) {
        warn!(error = failure.text(), "cannot print the client URLs");
    }
}

fn not_started(error: StartError) -> Failure {
    match error {
        StartError::Node(error) => failure_of(error),
        StartError::Stopping { first, next } => not_started(*first).then(&failure_of(next)),
        error => Failure::Failed(error.to_string()),
    }
}

/// Reads the keys of signed tokens; none for simple ones, which the node remembers.
fn signed_tokens(config: &AuthToken) -> Result<Option<Tokens>, Failure> {
    let AuthToken::Jwt {
        sign_method,
        public_key,
        private_key,
        ttl,
    } = config
    else {
        return Ok(None);
    };
    let read = |path: &Option<String>| {
        let content = path.as_ref().map(|path| {
            std::fs::read(path)
                .map_err(|error| Failure::Usage(format!("--auth-token: reading {path}: {error}")))
        });
        content.transpose()
    };
    let jwt = Jwt::new(&JwtOptions {
        sign_method: sign_method.clone(),
        public_key: read(public_key)?,
        private_key: read(private_key)?,
        ttl: *ttl,
    });
    let jwt = jwt.map_err(|error| Failure::Usage(format!("--auth-token: {error}")))?;
    Ok(Some(Tokens::Jwt(Arc::new(jwt))))
}

pub(crate) fn setup(
    config: &ServerConfig,
    peer_tls: Option<ClientTls>,
    signed: Option<Tokens>,
    page: PageOptions,
) -> ServerSetup {
    let keyspaces = config.keyspaces.iter().map(|one| WantedKeyspace {
        name: one.name.clone(),
        client_urls: one.urls.clone(),
    });
    ServerSetup {
        node: node_config(config, peer_tls),
        initial_check: config.initial_check,
        client_urls: config.advertise_client_urls.clone(),
        keyspaces: keyspaces.collect(),
        front: FrontSetup {
            signed,
            token_ttl: config.auth_token_ttl,
            bcrypt_cost: config.bcrypt_cost,
            txn_ops_max: config.txn_ops_max,
            progress_interval: config.progress_interval,
            options: ServerOptions {
                max_request_bytes: config.request_bytes_max,
                client_cert_auth: config.client_cert_auth,
                json_gateway: config.json_gateway,
                connections: config.connections,
                ..ServerOptions::default()
            },
            browsers: browser_rules(config),
            page,
            serves_sql: config.serves_sql,
            sql_sessions_max: config.sql_sessions_max,
        },
        consul: None,
    }
}

fn node_config(config: &ServerConfig, peer_tls: Option<ClientTls>) -> NodeConfig {
    NodeConfig {
        local: flotilla_node::Config {
            data_dir: config.data_dir.clone(),
            name: config.name.clone(),
            initial: config.initial_cluster.clone(),
            initial_token: config.cluster_token.clone(),
            peer_urls: config.peer_urls.clone(),
            snapshot_entries: config.snapshot_entries,
            accept_suspect_tail: config.accept_suspect_tail,
            upkeep: UpkeepConfig {
                auto_compaction: config.auto_compaction,
                quota_bytes: config.quota_bytes,
                check_interval: config.check_interval,
            },
            memory: Some(config.cache_bytes),
            compresses: config.compression,
            ..flotilla_node::Config::default()
        },
        initial_state: config.initial_state,
        heartbeat_ms: config.heartbeat_ms,
        election_ms: config.election_ms,
        change_rules: ChangeRules {
            strict: config.strict_changes,
            learners_max: config.learners_max,
        },
        peer_tls,
        range_check_interval: config.range_check_interval,
        zone: config.zone.clone(),
        ..NodeConfig::default()
    }
}

/// The names in all URLs that clients are told are the server's.
pub(crate) fn browser_rules(config: &ServerConfig) -> BrowserRules {
    let keyspaces = config.keyspaces.iter().chain(&config.consul.datacenters);
    let of_keyspaces = keyspaces.flat_map(|one| &one.urls);
    let own = config.advertise_client_urls.iter().chain(of_keyspaces);
    BrowserRules::new(
        config.cors.iter().map(String::as_str),
        config.hosts.iter().map(String::as_str),
        own.filter_map(|url| host_of(url)),
    )
}

fn warn_of_small_address_space() {
    const ADDRESS_SPACE_MIN: u64 = 384 << 20;
    let limit = getrlimit(Resource::As).current;
    if limit.is_some_and(|bytes| bytes < ADDRESS_SPACE_MIN) {
        warn!(
            "the address space is limited to less than {} MiB, so the server may fail to start its threads, or abort under load: raise \
             `ulimit -v` or LimitAS=, or limit the memory with a control group instead",
            ADDRESS_SPACE_MIN >> 20
        );
    }
}

/// Refuses a limit of open files that leaves none to clients.
pub(crate) fn raise_file_limit() -> Result<(), Failure> {
    if let Err(error) = files::raise_limit() {
        warn!(%error, limit = files::limit(), "cannot raise the limit of open files");
    }
    match files::limit() {
        Some(files) if files < FILES_MIN => {
            let text = format!(
                "the limit of open files is {files}, but a server should have at least {FILES_MIN}: raise the limit with `ulimit -n \
                 65536`, or with LimitNOFILE=65536 in the systemd unit"
            );
            if files < FILES_NEEDED {
                return Err(Failure::Failed(text));
            }
            warn!("{text}");
            Ok(())
        }
        _ => Ok(()),
    }
}
