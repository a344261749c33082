//! The datacenters that a server has for Consul's clients, beside etcd's keyspaces and on the same threads.
//!
//! All of them make one front end, since its clients may ask each one for every other. So it begins when the last one is there, and when this
//! member has the name of its node in each. The thread `flotilla-consul` waits for that, and sees to it that the name stays this member's.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

pub use flotilla_consul::configuration::{self, Configuration};
pub use flotilla_consul::{Agent, Limits, Ports, Scripts, log_layer};

use flotilla_consul::compiled::{self, Local};
use flotilla_consul::{Consul, dns};
use flotilla_http::{Endpoint, Endpoints};
use flotilla_keyspace::consul::{ConsulKeyspace as _, Operation, Operations};
use flotilla_keyspace::mvcc::CommandResult;
use flotilla_keyspace::sha256::Sha256;
use flotilla_keyspace::{Keyspace as _, LocalState, ScanPool};
use flotilla_proto::command::command::Op;
use multiraft::sockets::local_addr;
use multiraft::tls::Listener;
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

/// The same with the listeners of each datacenter.
pub(crate) type Listening = (ConsulSetup, Vec<Vec<Listener>>);

/// The parts of the server that serve them.
pub(crate) struct Beside {
    pub(crate) endpoints: Endpoints,
    pub(crate) scans: Arc<ScanPool>,
    pub(crate) options: ServerOptions,
    pub(crate) peer_urls: Vec<String>,
}

/// Datacenters by name, each with its group.
type Fronts = BTreeMap<String, (GroupId, Local)>;

enum Event {
    /// A datacenter is there.
    Here(String, Box<Front>),
    /// The files were read again.
    Load(Box<Configuration>),
}

/// The thread, and what it serves.
pub(crate) struct Datacenters {
    wanted: Vec<WantedKeyspace>,
    events: UnboundedSender<Event>,
    /// What the page for browsers shows.
    shown: Arc<Services>,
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
            dns,
            configuration,
        } = setup;
        let identity = &node.identity;
        if agent.id.is_empty() {
            agent.id = node_id(identity.cluster, identity.member);
        }
        if agent.address.is_empty() {
            let host = beside.peer_urls.iter().find_map(|url| host_of(url));
            agent.address = host.unwrap_or("127.0.0.1").to_owned();
        }
        for tag in tags_of(&agent.address) {
            let address = agent.address.clone();
            agent.tagged_addresses.entry(tag).or_insert(address);
        }
        let mut addresses = Vec::new();
        for listener in listeners.iter().flatten() {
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
        if let Some(warning) = exposure(&agent, &addresses).map_err(io::Error::other)? {
            warn!("{warning}");
        }
        let names = datacenters.iter().map(|one| one.name.clone());
        let named = configuration.datacenter.as_ref();
        let own = names.clone().find(|name| Some(name) == named);
        let own = own.or_else(|| names.clone().next()).unwrap_or_default();
        let shown = Arc::new(Services::new(agent.acl.is_some()));
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let work = Work {
            listeners: names.zip(listeners).collect(),
            member: identity.member,
            members: node.view(),
            default: node.front(),
            agent,
            dns,
            own,
            settings: configuration.clone(),
            to_load: Some(configuration),
            beside,
        };
        // Each datacenter comes once, and the files when somebody asks for them.
        let (events, received) = unbounded_channel();
        let (stop, stopped) = oneshot::channel();
        let thread = std::thread::Builder::new()
            .name("flotilla-consul".to_owned())
            .spawn(move || {
                let ended = runtime.block_on(async {
                    tokio::select! {
                        biased;
                        _ = stopped => Ok(()),
                        ended = work.run(received) => ended,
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
    agent: Agent,
    dns: Vec<SocketAddr>,
    /// The datacenter of what the files define, and of names without one.
    own: String,
    /// As at the start.
    settings: Configuration,
    /// The definitions that are not registered yet.
    to_load: Option<Configuration>,
    beside: Beside,
}

/// The front end, and its DNS where there is one. Their threads end with it.
struct Serving {
    consul: Arc<Consul<Local>>,
    _dns: Option<dns::Server>,
}

impl Work {
    async fn run(mut self, mut events: UnboundedReceiver<Event>) -> Result<(), String> {
        let mut fronts = BTreeMap::new();
        while fronts.len() < self.listeners.len() {
            match events.recv().await {
                Some(Event::Here(name, front)) => {
                    let keyspace = self.local(&front);
                    fronts.insert(name, (front.keyspace.group, keyspace));
                }
                Some(Event::Load(files)) => self.to_load = Some(*files),
                None => return Ok(()),
            }
        }
        let mut served = None;
        let mut told = None;
        let mut wrong = None;
        loop {
            let pause = match self.claim(&fronts).await {
                Ok(()) => {
                    let serving = match served.take() {
                        Some(serving) => serving,
                        None => self.serve(&fronts)?,
                    };
                    let loaded = self.load(&serving.consul).await.err();
                    if loaded.is_some() && wrong != loaded {
                        let reason = loaded.as_deref();
                        warn!(
                            reason,
                            "cannot register the services and checks from Consul's configuration files; retrying"
                        );
                    }
                    (wrong, served) = (loaded, Some(serving));
                    LOOK_EVERY
                }
                Err(Unclaimed::Taken(text)) => {
                    if told.as_ref() != Some(&text) {
                        error!("{text}");
                    }
                    told = Some(text);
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
            match timeout(pause, events.recv()).await {
                Err(_) | Ok(Some(Event::Here(..))) => {}
                Ok(Some(Event::Load(files))) => self.to_load = Some(*files),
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
            let ops = claim(&keyspace.catalog(), node, self.member).map_err(taken)?;
            if ops.is_empty() {
                continue;
            }
            let operations = ops.into_iter().map(|op| Operation { op: Some(op) });
            let operations = operations.collect();
            let command = Op::Consul(Operations { operations });
            match keyspace.commit(command).await {
                Ok(CommandResult::Consul(Ok(_))) => {}
                // Another member came first: the next look says so.
                Ok(_) => {
                    let reason = "the node was changed by another member";
                    return Err(Unclaimed::Failed(reason.to_owned()));
                }
                Err(error) => return Err(Unclaimed::Failed(error.to_string())),
            }
        }
        Ok(())
    }

    /// Registers the services and checks of files, if that is still to be done.
    async fn load(&mut self, consul: &Consul<Local>) -> Result<(), String> {
        if let Some(files) = &self.to_load {
            compiled::load(consul, &self.own, files).await?;
            self.to_load = None;
        }
        Ok(())
    }

    fn serve(&mut self, fronts: &Fronts) -> Result<Serving, String> {
        // The first one that was registered has the tokens of all.
        let mut fronts: Vec<_> = fronts.iter().collect();
        fronts.sort_by_key(|(_, (group, _))| *group);
        let datacenters = fronts.into_iter();
        let datacenters = datacenters.map(|(name, (_, keyspace))| (name.clone(), keyspace.clone()));
        let members = Arc::new(self.members.clone());
        let started = compiled::start(
            self.agent.clone(),
            datacenters.collect(),
            members,
            self.local(&self.default),
        );
        let consul =
            started.map_err(|error| format!("starting the thread of Consul's agent: {error}"))?;
        for (name, listeners) in std::mem::take(&mut self.listeners) {
            let front = consul.front(&name).expect("each datacenter has a front");
            let endpoint = Endpoint {
                connections: self.beside.options.connections,
                tells_address: !self.agent.allow_write_http_from.is_empty(),
                ..Endpoint::new(front)
            };
            let opened: io::Result<Vec<SocketAddr>> =
                self.beside.endpoints.open(listeners, endpoint);
            for address in opened.map_err(|error| format!("the datacenter {name}: {error}"))? {
                info!(%address, datacenter = name, node = self.agent.node, "ready to serve Consul's clients");
            }
        }
        let dns = self.serve_names(&consul)?;
        Ok(Serving { consul, _dns: dns })
    }

    fn serve_names(&self, consul: &Arc<Consul<Local>>) -> Result<Option<dns::Server>, String> {
        if self.dns.is_empty() {
            return Ok(None);
        }
        let options = dns::Options::of(&self.settings, &self.own, &self.agent.node)?;
        let resolver = compiled::resolver(options, Arc::clone(consul));
        let server = dns::Server::start(&self.dns, resolver);
        let server =
            server.map_err(|error| format!("serving Consul's DNS at {:?}: {error}", self.dns))?;
        for address in server.addresses() {
            info!(%address, "serving Consul's DNS");
        }
        Ok(Some(server))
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

/// Why this member does not have the name of its node.
enum Unclaimed {
    /// Another one has it; the text says what to do.
    Taken(String),
    /// It can be tried again.
    Failed(String),
}

/// Judges the addresses of the API at a start. Gives a warning if other hosts can use it without a token.
///
/// # Errors
/// They could run programs here.
fn exposure(agent: &Agent, addresses: &[SocketAddr]) -> Result<Option<String>, String> {
    let is_protected = agent.acl.as_ref().is_some_and(|acl| !acl.allows_by_default);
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
