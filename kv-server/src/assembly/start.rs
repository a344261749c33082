//! The steps from a node that runs to a server that serves all its keyspaces.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use flotilla_http::Protocol;
use flotilla_keyspace::auth::protection::Configured;
use multiraft::sockets::local_addr;
use multiraft::tls::Listener;
use tracing::{info, warn};

use super::error::{StartError, UNSERVED};
use super::front::{Serving, ranged};
use super::setup::{Listeners, OnFailure, ServerSetup};
use crate::consul::{Beside, Datacenters, Entrance, Listening};
use crate::exposure::{Exposure, Role, verifies};
use crate::health::{self, Expected, Live};
use crate::locate::{self, LocateResponse};
use flotilla_etcd::server::{self, Doors, Metrics, ServerHandle, ShowPage};
use flotilla_node::{Front, KeyspaceKind, Node, NodeView, Serve, WantedKeyspace, cluster_of};

/// How long a start waits until its URLs are known to all members.
const PUBLISH_WAIT: Duration = Duration::from_secs(5);

/// The front end, those that follow the health of the member, and how often a backup is expected.
pub(super) type Served = (
    ServerHandle,
    Arc<Live>,
    Arc<Expected>,
    Option<Datacenters>,
    Option<Arc<dyn Protocol>>,
    Arc<Exposure>,
);

/// Links the node, waits until it has caught up with its log or has no leader, and serves it.
pub(super) fn serve(
    node: &mut Node,
    mut setup: ServerSetup,
    mut listeners: Listeners,
    metrics: Arc<Metrics>,
    is_told: &mut dyn FnMut() -> bool,
    on_failure: OnFailure,
) -> Result<Option<Served>, StartError> {
    let links_failed = Arc::clone(&on_failure);
    let on_failure = move |error: &str| on_failure(multiraft::Fatal::Other(error.to_owned()));
    let of_datacenters = std::mem::take(&mut listeners.datacenters);
    let consul = setup.consul.take().map(|consul| (consul, of_datacenters));
    if let Some((consul, _)) = &consul {
        setup.front.browsers.accept_domain(consul.domain());
    }
    if uses_tcp(&listeners, consul.as_ref())? {
        node.check_may_serve()?;
    }
    let configured = configured(&setup, &listeners, consul.as_ref());
    let view = node.front().view.protected_by(configured);
    let exposure = exposure(view.clone(), &listeners, consul.as_ref());
    node.connect_protected(listeners.peers, configured, move |error| {
        links_failed(error)
    })?;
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
        // As in etcd, a serving member has published its URLs. After a timeout the node continues in the background.
        let _ = published.recv_timeout(PUBLISH_WAIT);
    }
    let front = Front {
        view: view.clone(),
        ..node.front()
    };
    let (election_ms, others) = (setup.node.election_ms, setup.keyspaces.len());
    let mut serving = Serving::start(&front, node.backups(), setup.front, election_ms, others)?;
    let browsers = serving.setup.browsers.clone();
    let authenticator = Arc::clone(&serving.authenticator);
    let (cluster, member) = (front.cluster, front.member);
    let sql = serving.sql(
        setup.node.memory,
        node.data_dir().to_owned(),
        &front,
        node.ranges(),
        &metrics,
    );
    let (sql, sql_page) = sql.unzip();
    let mut parts = serving.parts(front, Arc::clone(&metrics), authenticator);
    let api = Arc::clone(&parts.api);
    serving.default = Some(Arc::clone(&api));
    let (ranged, admin, execute) = ranged(node.ranges().clone(), &api, &serving.setup.options);
    parts.services = parts.services.add_service(ranged).add_service(admin);
    let backups = crate::backup::routes(node.backups(), Arc::clone(&api));
    parts.services = parts.services.into_axum_router().merge(backups).into();
    if let Some(routes) = sql_page.filter(|_| serving.setup.page.show != ShowPage::Never) {
        let routes = routes.with_state(Arc::clone(&api));
        parts.services = parts.services.into_axum_router().merge(routes).into();
    }
    metrics.show_ranges(node.ranges().counter());
    metrics.show_log(node.log.bytes_written_source());
    metrics.show_series("oracle", node.ranges().oracle_series());
    metrics.show_series("range checks", node.ranges().check_series());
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
    live.show_exposure(&exposure);
    exposure.log();
    let located = locations(
        node,
        &addresses,
        &setup.keyspaces,
        &listeners.keyspaces,
        consul.as_ref(),
    )?;
    let locator = locate::method(located, Arc::clone(&node.keyspace.store), Arc::clone(&api));
    let handle = server::serve(
        (listeners.calls, listeners.http),
        parts,
        browsers,
        vec![execute, locator],
        sql.clone(),
    )
    .map_err(StartError::io(UNSERVED))?;
    let of_page = Arc::clone(&metrics);
    let opened = handle
        .doors()
        .open_pages(listeners.pages, Arc::clone(&api), metrics);
    for address in opened.map_err(StartError::io(UNSERVED))? {
        info!(%address, "serving health and metrics");
    }
    let consul = consul.map(|consul| {
        let beside = Beside {
            view,
            api,
            exposure: Arc::clone(&exposure),
            endpoints: handle.endpoints().clone(),
            scans: Arc::clone(&serving.scans),
            options: serving.setup.options,
            peer_urls: setup.node.local.peer_urls,
            data_dir: node.data_dir().to_owned(),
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
        Arc::clone(&exposure),
        Box::new(on_failure),
    )?;
    if let Some(consul) = &consul {
        consul.ask(node);
    }
    Ok(Some((handle, live, backup_every, consul, sql, exposure)))
}

/// Whether a listener for clients is not a Unix socket, which has no port.
fn uses_tcp(listeners: &Listeners, consul: Option<&Listening>) -> Result<bool, StartError> {
    let of_consul = consul.into_iter().flat_map(|(_, listeners)| listeners);
    let own = [&listeners.calls, &listeners.http];
    for listeners in of_consul.chain(&listeners.keyspaces).chain(own) {
        if addresses_of(listeners)?.iter().any(|at| at.port() != 0) {
            return Ok(true);
        }
    }
    Ok(consul.is_some_and(|(consul, _)| consul.serves_dns()))
}

/// The access control in a server's settings.
fn configured(
    setup: &ServerSetup,
    listeners: &Listeners,
    consul: Option<&Listening>,
) -> Configured {
    let of_consul = consul.into_iter().flat_map(|(_, listeners)| listeners);
    let all = of_consul
        .chain(&listeners.keyspaces)
        .chain([&listeners.calls, &listeners.http]);
    Configured {
        acls: consul.map(|(consul, _)| consul.has_acls()),
        certificates: setup.front.options.client_cert_auth || all.flatten().any(verifies),
    }
}

/// Registers the listeners that do not wait for a keyspace.
fn exposure(view: NodeView, listeners: &Listeners, consul: Option<&Listening>) -> Arc<Exposure> {
    let exposure = Exposure::new(view);
    exposure.add(&Role::Client, &listeners.calls);
    exposure.add(&Role::Client, &listeners.http);
    exposure.add(&Role::Metrics, &listeners.pages);
    exposure.add(&Role::Peer, &listeners.peers);
    let open = consul.filter(|(consul, _)| !consul.requires_token());
    for listeners in open.into_iter().flat_map(|(_, listeners)| listeners) {
        exposure.add(&Role::Consul, listeners);
    }
    Arc::new(exposure)
}

/// Lets the node keep the keyspaces beside the default one, and serves those that were asked for once they are there.
fn serve_keyspaces(
    node: &mut Node,
    (doors, serving, consul): (Doors, Serving, Option<Entrance>),
    keyspaces: Vec<WantedKeyspace>,
    listeners: Vec<Vec<Listener>>,
    exposure: Arc<Exposure>,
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
        let store = Arc::clone(&front.keyspace.store);
        exposure.add(&Role::Keyspace(name.to_owned(), store), &listeners);
        exposure.log();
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
                takes_login: consul.is_some_and(|(consul, _)| !consul.has_acls()),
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
