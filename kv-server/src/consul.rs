//! The datacenters that a server has for Consul's clients, beside etcd's keyspaces and on the same threads.
//!
//! All of them make one front end, since its clients may ask each one for every other. So it begins when the last one is there, and when this
//! member has the name of its node in each. The thread `flotilla-consul` waits for that, and sees to it that the name stays this member's.
//!
//! The sockets are bound before the start, and served after the definitions of the files are registered. A client that connects earlier
//! waits in the backlog. Without a leader they are served all the same, and the definitions follow.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

pub use flotilla_consul::configuration::{self, Configuration};
pub use flotilla_consul::{Agent, Limits, Ports, Scripts, log_layer};
#[doc(hidden)]
pub use flotilla_consul::{client, compiled::serve_unformed};

use flotilla_consul::compiled::{self, Local, Process, Warnings};
use flotilla_consul::configuration::Checked;
use flotilla_consul::{Consul, dns};
use flotilla_http::{Endpoint, Endpoints};
use flotilla_keyspace::consul::liveness::{agent_id, is_alive, release};
use flotilla_keyspace::consul::{ConsulKeyspace as _, Kind, Operation, Operations};
use flotilla_keyspace::mvcc::CommandResult;
use flotilla_keyspace::sha256::Sha256;
use flotilla_keyspace::{Keyspace as _, LocalState, ScanPool};
use flotilla_proto::command::command::Op;
use multiraft::sockets::local_addr;
use multiraft::tls::Listener;
use multiraft::transport::TransportWatcher;
use multiraft::urls::host_of;
use raft_log::{GroupId, NodeId};
use tokio::runtime::Builder;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;
use tokio::time::timeout;
use tracing::{error, info, warn};

use crate::node::{Front, KeyspaceKind, NameTaken, Node, NodeView, WantedKeyspace, claim};
use crate::server::ServerOptions;
use crate::services::Services;

/// How often it is looked whether the name of the node is still this member's, and tried again what failed.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// A claim that fails at once is tried again sooner: most often there is no leader yet.
const TRY_AGAIN: Duration = Duration::from_millis(50);
/// How often a caller that waits for the start is asked whether to continue.
const POLL_EVERY: Duration = Duration::from_millis(20);
/// How long it waits for the datacenters. A new one needs all members.
const DATACENTERS_WAIT: Duration = Duration::from_secs(30);
/// How long a caller waits for a reload, which then continues in the background.
const RELOAD_WAIT: Duration = Duration::from_secs(10);

/// What Consul's clients are served.
pub struct ConsulSetup {
    /// The datacenters, with the URLs that clients are told.
    pub datacenters: Vec<WantedKeyspace>,
    /// This member as a node of them. An empty id or address, and ports of listeners, are filled in.
    pub agent: Agent,
    /// Where the DNS is served, by UDP and TCP.
    pub dns: Vec<SocketAddr>,
    /// Consul's own configuration: its services and checks, which belong to the datacenter that it names or to the first one, and the
    /// settings of the DNS.
    pub configuration: Configuration,
}

/// A [`ConsulSetup`] with its validated files, and with the sockets of its DNS server bound.
pub struct PreparedConsul {
    setup: ConsulSetup,
    files: Checked,
    dns: Option<(dns::Sockets, dns::Options)>,
}

impl PreparedConsul {
    /// Binds the sockets of the DNS server. The server obeys `files` in place of [`ConsulSetup::configuration`], and reloads their sources.
    ///
    /// # Errors
    /// A socket cannot be bound, or the domain is not a name.
    pub fn new(setup: ConsulSetup, files: Checked) -> Result<Self, String> {
        let mut dns = None;
        if !setup.dns.is_empty() {
            let own = own_datacenter(&setup.datacenters, &files.configuration);
            let options = dns::Options::of(&files.configuration, &own, &setup.agent.node)?;
            let sockets = dns::Sockets::bind(&setup.dns);
            let sockets =
                sockets.map_err(|error| format!("cannot serve Consul's DNS at {error}"))?;
            dns = Some((sockets, options));
        }
        Ok(Self { setup, files, dns })
    }

    /// The datacenters that this member serves, in the order of their listeners.
    pub(crate) fn datacenters(&self) -> &[WantedKeyspace] {
        &self.setup.datacenters
    }

    /// The node id that this member will have.
    pub(crate) fn node_id(&self, cluster: u64, member: NodeId) -> String {
        match self.setup.agent.id.as_str() {
            "" => node_id(cluster, member),
            id => id.to_owned(),
        }
    }

    /// The domain of Consul's DNS names.
    pub(crate) fn domain(&self) -> &str {
        let configured = self.files.configuration.domain.as_deref();
        configured.unwrap_or("consul")
    }

    /// For a program that has only a [`Configuration`].
    pub(crate) fn of(setup: ConsulSetup) -> Result<Self, String> {
        let files = Checked::of(setup.configuration.clone(), &setup.agent.files);
        files.log();
        Self::new(setup, files)
    }
}

/// The datacenter of what the files define, and of DNS names without one.
fn own_datacenter(served: &[WantedKeyspace], files: &Configuration) -> String {
    let named = served
        .iter()
        .find(|one| Some(&one.name) == files.datacenter.as_ref());
    let own = named.or(served.first());
    own.map(|one| one.name.clone()).unwrap_or_default()
}

/// The same with the listeners of each datacenter.
pub(crate) type Listening = (PreparedConsul, Vec<Vec<Listener>>);

/// The parts of the server that serve them.
pub(crate) struct Beside {
    pub(crate) endpoints: Endpoints,
    pub(crate) scans: Arc<ScanPool>,
    pub(crate) options: ServerOptions,
    pub(crate) peer_urls: Vec<String>,
    pub(crate) data_dir: PathBuf,
}

/// Datacenters by name, each with its group.
type Fronts = BTreeMap<String, (GroupId, Local)>;

enum Event {
    /// A datacenter is there.
    Here(String, Box<Front>),
    /// A program has replaced the definitions.
    Load(Box<Configuration>),
    /// The files are to be read again. The sender is dropped when that is done.
    Reload(SyncSender<()>),
}

/// The thread, and what it serves.
pub(crate) struct Datacenters {
    wanted: Vec<WantedKeyspace>,
    events: UnboundedSender<Event>,
    /// What the page for browsers shows.
    shown: Arc<Services>,
    warnings: Warnings,
    /// Receives a message when the definitions are being registered, and is disconnected when the start is over.
    starting: Mutex<Receiver<()>>,
    stop: oneshot::Sender<()>,
    thread: JoinHandle<()>,
}

/// Where datacenters come in once they are there.
#[derive(Clone)]
pub(crate) struct Entrance {
    events: UnboundedSender<Event>,
    shown: Arc<Services>,
}

impl Entrance {
    pub(crate) fn take(&self, name: &str, front: &Front) {
        self.shown.add(name, &front.keyspace.store);
        // A server that stops serves nothing more.
        let _ = self
            .events
            .send(Event::Here(name.to_owned(), Box::new(front.clone())));
    }
}

impl Datacenters {
    /// Starts the thread. `listeners` are those of each datacenter. `on_failure` is called when they cannot be served.
    pub(crate) fn start(
        node: &Node,
        (prepared, listeners): Listening,
        beside: Beside,
        on_failure: impl Fn(&str) + Send + 'static,
    ) -> io::Result<Self> {
        let ConsulSetup {
            datacenters,
            mut agent,
            dns,
            ..
        } = prepared.setup;
        let identity = &node.identity;
        if agent.id.is_empty() {
            agent.id = node_id(identity.cluster, identity.member);
        }
        if agent.address.is_empty() {
            let host = beside.peer_urls.iter().find_map(|url| host_of(url));
            agent.address = host.unwrap_or("127.0.0.1").to_owned();
        }
        complete(&mut agent, listeners.iter().flatten())?;
        let names = datacenters.iter().map(|one| one.name.clone());
        let files = prepared.files;
        let own = own_datacenter(&datacenters, &files.configuration);
        let acl = &files.configuration.acl;
        let has_token = acl.dns.is_some() || !agent.default_token.is_empty();
        if is_protected(&agent) && !dns.is_empty() && !has_token {
            warn!(
                "DNS queries use the anonymous token, and find only what it may read: set acl.tokens.dns"
            );
        }
        let warnings = Warnings::default();
        warnings.set(files.problems());
        let process = Process {
            data_dir: Some(beside.data_dir.clone()),
            dns,
            warnings: warnings.clone(),
        };
        let (started, starting) = sync_channel(1);
        let shown = Arc::new(Services::new(agent.acl.is_some()));
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let work = Work {
            listeners: names.zip(listeners).collect(),
            member: identity.member,
            members: node.view(),
            default: node.front(),
            links: node.link_watcher(),
            agent,
            dns: prepared.dns,
            own,
            files,
            process,
            to_load: None,
            must_reload: false,
            beside,
        };
        // Each datacenter comes once, and the files when somebody asks for them.
        let (events, received) = unbounded_channel();
        let (stop, stopped) = oneshot::channel();
        let thread = std::thread::Builder::new()
            .name("flotilla-consul".to_owned())
            .spawn(move || {
                // It outlives `on_failure`, so that a failed start is not taken for a finished one.
                let mut started = Some(started);
                let ended = runtime.block_on(async {
                    tokio::select! {
                        biased;
                        _ = stopped => Ok(()),
                        ended = work.run(received, &mut started) => ended,
                    }
                });
                if let Err(reason) = ended {
                    on_failure(&reason);
                }
            })?;
        Ok(Self {
            wanted: datacenters,
            events,
            shown,
            warnings,
            starting: Mutex::new(starting),
            stop,
            thread,
        })
    }

    /// Where datacenters come in.
    pub(crate) fn entrance(&self) -> Entrance {
        Entrance {
            events: self.events.clone(),
            shown: Arc::clone(&self.shown),
        }
    }

    /// Their services and locks, for the page for browsers.
    pub(crate) fn shown(&self) -> Arc<Services> {
        Arc::clone(&self.shown)
    }

    /// Asks for the datacenters.
    pub(crate) fn ask(&self, node: &Node) {
        for wanted in &self.wanted {
            node.want_keyspace_of(KeyspaceKind::Consul, wanted.clone());
        }
    }

    /// Registers services and checks anew, as Consul's files have them now.
    pub(crate) fn load(&self, configuration: Configuration) {
        // A server that stops registers nothing more.
        let _ = self.events.send(Event::Load(Box::new(configuration)));
    }

    /// Reads the files again, and waits for a limited time until their definitions are registered.
    pub(crate) fn reload(&self) {
        let (done, finished) = sync_channel(0);
        // A server that stops reloads nothing more.
        let _ = self.events.send(Event::Reload(done));
        let _ = finished.recv_timeout(RELOAD_WAIT);
    }

    /// What the operator should correct in the files.
    pub(crate) fn warnings(&self) -> Warnings {
        self.warnings.clone()
    }

    /// See [`Server::wait_for_consul`](crate::assembly::Server::wait_for_consul).
    pub(crate) fn wait(&self, is_told: &mut dyn FnMut() -> bool) {
        let starting = self.starting.lock().unwrap_or_else(PoisonError::into_inner);
        let (mut waited, mut is_loading) = (Duration::ZERO, false);
        while is_loading || waited < DATACENTERS_WAIT {
            let received = starting.recv_timeout(POLL_EVERY);
            if is_told() || received == Err(RecvTimeoutError::Disconnected) {
                return;
            }
            is_loading |= received.is_ok();
            waited += POLL_EVERY;
        }
        warn!(
            "Consul's datacenters are not available yet; their clients are served as soon as they are"
        );
    }

    /// Ends the thread. Requests end with the threads that serve them.
    pub(crate) fn stop(self) {
        // A thread that has ended hears nothing.
        let _ = self.stop.send(());
        if self.thread.join().is_err() {
            error!("the thread that serves Consul's clients panicked");
        }
    }
}

struct Work {
    /// Of each datacenter.
    listeners: BTreeMap<String, Vec<Listener>>,
    member: NodeId,
    members: NodeView,
    /// The default keyspace, which has the members.
    default: Front,
    /// Receives the requests of servers that want to join.
    links: Option<TransportWatcher>,
    agent: Agent,
    dns: Option<(dns::Sockets, dns::Options)>,
    /// The datacenter of what the files define, and of names without one.
    own: String,
    /// As at the start. The front end takes them.
    files: Checked,
    process: Process,
    /// Definitions that the front end has not received yet.
    to_load: Option<Configuration>,
    must_reload: bool,
    beside: Beside,
}

impl Work {
    /// Drops `started` when the start is over: clients are served, or the operator has to act first.
    async fn run(
        mut self,
        mut events: UnboundedReceiver<Event>,
        started: &mut Option<SyncSender<()>>,
    ) -> Result<(), String> {
        let mut fronts = BTreeMap::new();
        while fronts.len() < self.listeners.len() {
            match events.recv().await {
                Some(Event::Here(name, front)) => {
                    let keyspace = self.local(&front);
                    fronts.insert(name, (front.keyspace.group, keyspace));
                }
                Some(Event::Load(files)) => self.to_load = Some(*files),
                Some(Event::Reload(_)) => self.must_reload = true,
                None => return Ok(()),
            }
        }
        // The threads of the front end and of its DNS server end with these.
        let mut consul = None;
        let mut _dns = None;
        let mut told = None;
        let mut wrong = None;
        let mut reloading = None;
        loop {
            let claimed = self.claim(&fronts).await;
            let is_new = claimed.is_ok() && consul.is_none();
            if is_new {
                consul = Some(self.start(&fronts)?);
                // The channel has room for this one message.
                let _ = started.as_ref().map(|started| started.try_send(()));
            }
            if let Some(consul) = &consul {
                if std::mem::take(&mut self.must_reload) {
                    compiled::reload(consul);
                }
                if let Some(files) = self.to_load.take() {
                    compiled::define(consul, &files);
                }
            }
            let pause = match claimed {
                Ok(()) => {
                    let consul = consul.as_ref().expect("the first claim has started it");
                    let loaded = compiled::register(consul).await.err();
                    if loaded.is_some() && wrong != loaded {
                        let reason = loaded.as_deref();
                        warn!(
                            reason,
                            "cannot register the services and checks from Consul's configuration files; retrying"
                        );
                    }
                    wrong = loaded;
                    if is_new {
                        _dns = self.serve(consul)?;
                        *started = None;
                    }
                    LOOK_EVERY
                }
                Err(Unclaimed::Taken(text)) => {
                    if told.as_ref() != Some(&text) {
                        error!("{text}");
                    }
                    told = Some(text);
                    *started = None;
                    LOOK_EVERY
                }
                Err(Unclaimed::Failed(reason)) => {
                    if told.is_none() {
                        warn!(
                            reason,
                            "cannot register this member as a node in its datacenters yet; retrying"
                        );
                    }
                    told.get_or_insert(reason);
                    TRY_AGAIN
                }
            };
            drop(reloading.take());
            match timeout(pause, events.recv()).await {
                Err(_) | Ok(Some(Event::Here(..))) => {}
                Ok(Some(Event::Load(files))) => self.to_load = Some(*files),
                Ok(Some(Event::Reload(done))) => (self.must_reload, reloading) = (true, Some(done)),
                Ok(None) => return Ok(()),
            }
        }
    }

    /// Makes the node's name this member's in all datacenters.
    async fn claim(&self, fronts: &Fronts) -> Result<(), Unclaimed> {
        let node = &self.agent.node;
        for (datacenter, (_, keyspace)) in fronts {
            let taken = |NameTaken(other)| {
                Unclaimed::Taken(format!(
                    "member {other} already uses the node name {node:?} in the datacenter {datacenter:?}, so this member does not \
                     serve Consul's clients: set a different node_name in a --consul-config file"
                ))
            };
            let catalog = keyspace.catalog();
            let held = catalog.document(Kind::Member, node.as_bytes());
            if let Some(held) = held.filter(|held| agent_id(held).is_some()) {
                if is_alive(&catalog, node) {
                    return Err(Unclaimed::Taken(format!(
                        "a client agent uses the node name {node:?} in the datacenter {datacenter:?}, so this member does not serve \
                         Consul's clients: stop that agent, or set a different node_name"
                    )));
                }
                commit(keyspace, release(node, held).into()).await?;
                return Err(Unclaimed::Failed(
                    "removed a failed client agent of the same name".to_owned(),
                ));
            }
            let next = || claim(&keyspace.catalog(), node, self.member).map_err(taken);
            // Each command moves some services from a former node name, so the loop ends.
            while !next()?.is_empty() {
                // The log may not be replayed yet, and a service that the catalog lacks would be deleted with the former node.
                let fresh = keyspace.fresh().await;
                fresh.map_err(|error| Unclaimed::Failed(error.to_string()))?;
                let ops = next()?;
                if ops.is_empty() {
                    break;
                }
                let former = removed_node(&ops);
                commit(keyspace, ops).await?;
                if let Some(former) = former {
                    warn!(
                        datacenter,
                        former,
                        node,
                        "the node name has changed: its services and checks were moved, and its sessions were invalidated"
                    );
                }
            }
        }
        Ok(())
    }

    /// Starts the front end, which serves no listener yet.
    fn start(&mut self, fronts: &Fronts) -> Result<Arc<Consul<Local>>, String> {
        // The first one that was registered has the tokens of all.
        let mut fronts: Vec<_> = fronts.iter().collect();
        fronts.sort_by_key(|(_, (group, _))| *group);
        let datacenters = fronts.into_iter();
        let datacenters = datacenters.map(|(name, (_, keyspace))| (name.clone(), keyspace.clone()));
        let default: &LocalState = self.default.view.as_ref();
        if self.agent.acl.is_some() && !default.store.auth_enabled() {
            warn!(
                "Consul's ACLs do not protect the etcd port, whose clients can add a member and so copy all data; enable etcd's authentication"
            );
        }
        let members = Arc::new(self.members.clone());
        let started = compiled::start(
            self.agent.clone(),
            datacenters.collect(),
            members,
            self.local(&self.default),
        );
        let consul =
            started.map_err(|error| format!("starting the thread of Consul's agent: {error}"))?;
        if let Some(links) = &self.links {
            let (store, by_certificate) = (
                Arc::clone(&default.store),
                self.beside.options.client_cert_auth,
            );
            links.admit_with(
                consul.admission(Arc::new(move || by_certificate || store.auth_enabled())),
            );
        }
        let files = std::mem::take(&mut self.files);
        compiled::configure(&consul, &self.own, files, self.process.clone());
        Ok(consul)
    }

    /// Serves all sockets, and then logs that they are ready.
    fn serve(&mut self, consul: &Arc<Consul<Local>>) -> Result<Option<dns::Server>, String> {
        let dns = self.dns.take().map(|(sockets, options)| {
            let resolver = compiled::resolver(options, Arc::clone(consul));
            dns::Server::serve(sockets, resolver)
        });
        let dns = (dns.transpose()).map_err(|error| format!("serving Consul's DNS: {error}"))?;
        let mut addresses = Vec::new();
        for (name, listeners) in std::mem::take(&mut self.listeners) {
            let front = consul.front(&name).expect("each datacenter has a front");
            let endpoint = Endpoint {
                connections: self.beside.options.connections,
                tells_address: !self.agent.allow_write_http_from.is_empty(),
                ..Endpoint::new(front)
            };
            let opened: io::Result<Vec<SocketAddr>> =
                self.beside.endpoints.open(listeners, endpoint);
            let opened = opened.map_err(|error| format!("the datacenter {name}: {error}"))?;
            addresses.extend(opened.into_iter().map(|address| (name.clone(), address)));
        }
        for (name, address) in addresses {
            info!(%address, datacenter = name, node = self.agent.node, "ready to serve Consul's clients");
        }
        for address in dns.iter().flat_map(dns::Server::addresses) {
            info!(%address, "serving Consul's DNS");
        }
        Ok(dns)
    }

    /// A keyspace for the front end.
    fn local(&self, front: &Front) -> Local {
        let state: &LocalState = front.view.as_ref();
        let scans = Arc::clone(&self.beside.scans);
        let mut local = Local::new(
            Arc::new(front.replica.clone()),
            self.member,
            state.clone(),
            scans,
        );
        local.read_keys_with(Arc::clone(&front.keyspace.readers));
        local
    }
}

async fn commit(
    keyspace: &Local,
    ops: Vec<flotilla_keyspace::consul::Op>,
) -> Result<(), Unclaimed> {
    let operations = ops.into_iter().map(|op| Operation { op: Some(op) });
    let operations = operations.collect();
    match keyspace.commit(Op::Consul(Operations { operations })).await {
        Ok(CommandResult::Consul(Ok(_))) => Ok(()),
        // Another member may have taken the name: the next attempt reports that.
        Ok(refused) => Err(Unclaimed::Failed(format!("{refused:?}"))),
        Err(error) => Err(Unclaimed::Failed(error.to_string())),
    }
}

/// The name of the node that these operations remove.
fn removed_node(ops: &[flotilla_keyspace::consul::Op]) -> Option<String> {
    use flotilla_keyspace::consul::{Op, Verb};
    ops.iter().find_map(|op| match op {
        Op::Node(op) if op.verb() == Verb::Delete => Some(op.node.as_ref()?.name.clone()),
        _ => None,
    })
}

/// Why this member does not have the name of its node.
enum Unclaimed {
    /// Another one has it; the text says what to do.
    Taken(String),
    /// It can be tried again.
    Failed(String),
}

/// Fills in an agent's tagged addresses and ports, and validates where it listens.
///
/// # Errors
/// Of the sockets; or other hosts could run programs on this one.
#[doc(hidden)]
pub fn complete<'a>(
    agent: &mut Agent,
    listeners: impl Iterator<Item = &'a Listener>,
) -> io::Result<()> {
    for tag in tags_of(&agent.address) {
        let address = agent.address.clone();
        agent.tagged_addresses.entry(tag).or_insert(address);
    }
    let mut addresses = Vec::new();
    for listener in listeners {
        let address = local_addr(&listener.socket)?;
        addresses.push(address);
        let port = address.port();
        let known = match listener.tls {
            Some(_) => &mut agent.ports.https,
            None => &mut agent.ports.http,
        };
        if *known == 0 {
            *known = port;
        }
    }
    if let Some(warning) = exposure(agent, &addresses).map_err(io::Error::other)? {
        warn!("{warning}");
    }
    Ok(())
}

/// Whether a request without a token is denied by default.
fn is_protected(agent: &Agent) -> bool {
    agent.acl.as_ref().is_some_and(|acl| !acl.allows_by_default)
}

/// Judges the addresses of the API at a start. Gives a warning if other hosts can use it without a token.
///
/// # Errors
/// They could run programs here.
fn exposure(agent: &Agent, addresses: &[SocketAddr]) -> Result<Option<String>, String> {
    let is_protected = is_protected(agent);
    agent.scripts.check_exposure(is_protected, addresses)?;
    let open = addresses.iter().find(|address| !address.ip().is_loopback());
    Ok(open.filter(|_| !is_protected).map(|address| {
        format!(
            "Consul's API at {address} needs no token, so its clients can read all keys and register checks that call other hosts: \
             set acl.enabled and acl.default_policy = \"deny\", or listen on loopback only"
        )
    }))
}

/// The tags under which clients look for an address, which all stand for the same one here.
fn tags_of(address: &str) -> impl Iterator<Item = String> + use<> {
    let kind = match address.parse() {
        Ok(IpAddr::V4(_)) => Some("ipv4"),
        Ok(IpAddr::V6(_)) => Some("ipv6"),
        Err(_) => None,
    };
    ["lan", "wan"].into_iter().flat_map(move |place| {
        let precise = kind.map(|kind| format!("{place}_{kind}"));
        [place.to_owned()].into_iter().chain(precise)
    })
}

/// A UUID that stays the same for a member, and is no other one's.
fn node_id(cluster: u64, member: NodeId) -> String {
    let mut hasher = Sha256::new();
    hasher.update(&cluster.to_be_bytes());
    hasher.update(&member.0.to_be_bytes());
    let digest = hasher.finalize();
    let mut id: [u8; 16] = *digest.first_chunk().expect("a digest has 32 bytes");
    // The marks of a random one, which is what clients expect.
    id[6] = (id[6] & 0x0f) | 0x40;
    id[8] = (id[8] & 0x3f) | 0x80;
    let id = u128::from_be_bytes(id);
    let hex = format!("{id:032x}");
    let parts = [
        &hex[..8],
        &hex[8..12],
        &hex[12..16],
        &hex[16..20],
        &hex[20..],
    ];
    parts.join("-")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_have_the_tags_of_consul() {
        let tags = |address| tags_of(address).collect::<Vec<_>>();
        assert_eq!(tags("10.0.0.1"), ["lan", "lan_ipv4", "wan", "wan_ipv4"]);
        assert_eq!(tags("::1"), ["lan", "lan_ipv6", "wan", "wan_ipv6"]);
        assert_eq!(tags("a.example"), ["lan", "wan"]);
    }

    #[test]
    fn open_listener_without_need_of_a_token_is_warned_of_and_refused_with_scripts() {
        let addresses = ["127.0.0.1:1", "0.0.0.0:2"].map(|text| text.parse().unwrap());
        for (allows, is_open) in [(None, true), (Some(true), true), (Some(false), false)] {
            let acl = allows.map(|allows_by_default| flotilla_consul::acl::Options {
                allows_by_default,
                ..Default::default()
            });
            let mut agent = Agent {
                acl,
                ..Agent::default()
            };
            assert_eq!(exposure(&agent, &addresses).unwrap().is_some(), is_open);
            agent.scripts = Scripts::Always;
            assert_eq!(exposure(&agent, &addresses).is_err(), is_open);
            assert_eq!(exposure(&agent, &addresses[..1]), Ok(None));
        }
    }

    #[test]
    fn node_id_is_a_uuid_of_the_member_alone() {
        let id = node_id(1, NodeId(2));
        let lengths: Vec<_> = id.split('-').map(str::len).collect();
        assert_eq!(lengths, [8, 4, 4, 4, 12], "{id}");
        assert_eq!(&id[14..15], "4", "{id}");
        assert_eq!(id, node_id(1, NodeId(2)));
        assert_ne!(id, node_id(2, NodeId(2)));
        assert_ne!(id, node_id(1, NodeId(3)));
    }
}
