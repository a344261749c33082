//! The datacenters that a server has for Consul's clients, beside etcd's keyspaces and on the same threads.
//!
//! All of them make one front end, since its clients may ask each one for every other. So it begins when the last one is there, and when this
//! member has the name of its node in each. The thread `flotilla-consul` waits for that, and sees to it that the name stays this member's.
//!
//! The sockets are bound before the start, and served after the definitions of the files are registered. A client that connects earlier
//! waits in the backlog. Without a leader they are served all the same, and the definitions follow.

mod node_name;
mod setup;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

pub use setup::ConsulSetup;
pub use setup::complete;

use flotilla_consul::configuration::Checked;
use flotilla_consul::{Agent, Consul, Process, Warnings, dns};
use flotilla_http::{Endpoint, Endpoints};
use flotilla_keyspace::ScanPool;
use multiraft::tls::Listener;
use multiraft::transport::TransportWatcher;
use multiraft::urls::host_of;
use raft_log::NodeId;
use raft_log::sort::ColdSort;
use tokio::runtime::Builder;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;
use tokio::time::timeout;
use tracing::{error, info, warn};

use crate::exposure::{Exposure, Role};
use crate::services::Services;
use flotilla_etcd::api::EtcdApi;
use flotilla_etcd::auth::Caller;
use flotilla_etcd::server::ServerOptions;
use flotilla_node::{Front, KeyspaceKind, Node, NodeView, WantedKeyspace};
use node_name::{Fronts, Unclaimed, claim_name};
use setup::{is_protected, node_id, own_datacenter};

/// How often it is looked whether the name of the node is still this member's, and tried again what failed.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// A claim that fails at once is tried again sooner: most often there is no leader yet.
const TRY_AGAIN: Duration = Duration::from_millis(50);
/// How often a caller that waits for the start is asked whether to continue.
const POLL_EVERY: Duration = Duration::from_millis(20);
/// How long it waits for the datacenters.
const DATACENTERS_WAIT: Duration = Duration::from_secs(30);
/// How long a caller waits for a reload, which then continues in the background.
const RELOAD_WAIT: Duration = Duration::from_secs(10);

/// A [`ConsulSetup`] with the listeners of each datacenter.
pub(crate) type Listening = (ConsulSetup, Vec<Vec<Listener>>);

/// The parts of the server that serve them.
pub(crate) struct Beside {
    /// The members, and the access control that protects them.
    pub(crate) view: NodeView,
    /// The default keyspace, whose users protect the datacenters while they have no ACLs.
    pub(crate) api: Arc<EtcdApi>,
    pub(crate) exposure: Arc<Exposure>,
    pub(crate) endpoints: Endpoints,
    pub(crate) scans: Arc<ScanPool>,
    pub(crate) options: ServerOptions,
    pub(crate) peer_urls: Vec<String>,
    pub(crate) data_dir: PathBuf,
}

enum Event {
    /// A datacenter is there.
    Here(String, Box<Front>),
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
        (setup, listeners): Listening,
        beside: Beside,
        on_failure: impl Fn(&str) + Send + 'static,
    ) -> io::Result<Self> {
        let ConsulSetup {
            datacenters,
            mut agent,
            files,
            dns_addresses,
            dns,
        } = setup;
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
        let own = own_datacenter(&datacenters, &files.configuration);
        let acl = &files.configuration.acl;
        let has_token = acl.dns.is_some() || !agent.default_token.is_empty();
        if is_protected(&agent) && dns.is_some() && !has_token {
            warn!(
                "DNS queries use the anonymous token, and find only what it may read: set acl.tokens.dns"
            );
        }
        let warnings = Warnings::default();
        warnings.set(files.problems());
        let process = Process {
            data_dir: Some(beside.data_dir.clone()),
            dns: dns_addresses,
            warnings: warnings.clone(),
        };
        let (started, starting) = sync_channel(1);
        let shown = Arc::new(Services::new(agent.acl.is_some()));
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let work = Work {
            listeners: names.zip(listeners).collect(),
            member: identity.member,
            default: node.front(),
            links: node.link_watcher(),
            agent,
            dns,
            own,
            files,
            process,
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
            node.want_keyspace(KeyspaceKind::Consul, wanted.clone());
        }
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
                    let keyspace = front.local(Arc::clone(&self.beside.scans));
                    fronts.insert(name, (front.keyspace.group, keyspace));
                }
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
            let claimed = claim_name(&fronts, &self.agent.node, self.member).await;
            let is_new = claimed.is_ok() && consul.is_none();
            if is_new {
                consul = Some(self.start(&fronts)?);
                // The channel has room for this one message.
                let _ = started.as_ref().map(|started| started.try_send(()));
            }
            if let Some(consul) = &consul
                && std::mem::take(&mut self.must_reload)
            {
                // The log and the warnings name the reasons of a refusal.
                let _ = consul.read_files();
            }
            let pause = match claimed {
                Ok(()) => {
                    let consul = consul.as_ref().expect("the first claim has started it");
                    let loaded = consul.register().await.err();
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
                Ok(Some(Event::Reload(done))) => (self.must_reload, reloading) = (true, Some(done)),
                Ok(None) => return Ok(()),
            }
        }
    }

    /// Starts the front end, which serves no listener yet.
    fn start(&mut self, fronts: &Fronts) -> Result<Arc<Consul>, String> {
        // The first one that was registered has the tokens of all.
        let mut fronts: Vec<_> = fronts.iter().collect();
        fronts.cold_sort_by_key(|(_, (group, _))| *group);
        let datacenters = fronts.into_iter();
        let datacenters = datacenters.map(|(name, (_, keyspace))| (name.clone(), keyspace.clone()));
        let members = Arc::new(self.beside.view.clone());
        let default = self.default.local(Arc::clone(&self.beside.scans));
        let consul = Consul::new(self.agent.clone(), datacenters.collect(), members, default);
        let started = consul.start();
        started.map_err(|error| format!("starting the thread of Consul's agent: {error}"))?;
        share_credentials(&consul, &self.beside.api);
        if let Some(links) = &self.links {
            links.admit_with(consul.admission());
        }
        let files = std::mem::take(&mut self.files);
        consul.configure(&self.own, files, self.process.clone());
        Ok(consul)
    }

    /// Serves all sockets, and then logs that they are ready.
    fn serve(&mut self, consul: &Arc<Consul>) -> Result<Option<dns::Server>, String> {
        let dns = self.dns.take().map(|(sockets, options)| {
            let resolver = dns::Resolver::new(options, Arc::clone(consul));
            dns::Server::serve(sockets, resolver)
        });
        let dns = (dns.transpose()).map_err(|error| format!("serving Consul's DNS: {error}"))?;
        for address in dns.iter().flat_map(dns::Server::addresses) {
            self.beside.exposure.add_address(&Role::Dns, *address);
        }
        self.beside.exposure.log();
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
}

/// Lets Consul's API accept a login of root, and etcd's API a management token.
fn share_credentials(consul: &Arc<Consul>, api: &Arc<EtcdApi>) {
    // A strong reference would close a cycle.
    let weak = Arc::downgrade(consul);
    api.accept_consul_tokens(Box::new(move |secret| match weak.upgrade() {
        Some(consul) => consul.is_management_token(secret),
        None => Box::pin(async { false }),
    }));
    let api = Arc::clone(api);
    consul.accept_root(Box::new(move |token| {
        let caller = api.called_by(Caller {
            token: Some(token),
            common_name: None,
        });
        Box::pin(async move { caller.check_root().await.is_ok() })
    }));
}
