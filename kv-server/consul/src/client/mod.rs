//! Consul's client agent: a node of the catalog that runs its host's checks, and forwards everything else to the servers.
//!
//! It has no log, engine or gossip. The servers validate registrations and decide on permissions; their side is `agent::clients`.
//!
//! | module | its part |
//! |---|---|
//! | `front` | the HTTP API |
//! | `proxy`, `link` | forwarding and retries; the connection to a server |
//! | `heartbeat` | keeps the node alive, and chooses the server |
//! | `changes`, `registry`, `journal` | registrations: requests and files, memory and the runner, the disk |
//! | `repair` | anti-entropy, and the results of checks |
//! | `results` | saves the results of TTL checks for the next start |
//! | `tokens` | the agent's tokens, and permission checks |
//! | `dns` | DNS and `recursors` |
//!
//! Requests, heartbeats and the connection share one thread, so a forwarded request wakes no other. Checks and DNS each have their own.

mod changes;
mod dns;
mod front;
mod heartbeat;
mod journal;
mod link;
mod proxy;
mod registry;
mod repair;
mod results;
mod stateless;
mod tokens;

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use flotilla_http::{BrowserRules, Endpoint, Server};
use multiraft::sockets::local_addr;
use multiraft::tls::Listener;
use raft_log::vfs::{RealFs, SharedVfs};
use tokio::sync::{Notify, watch};
use tokio::time::timeout;
use tracing::{info, warn};

use self::dns::Dns;
use self::front::Front;
use self::heartbeat::{LEARNED, Servers};
use self::journal::{Found, Journal};
pub use self::link::{Tls, server_url};
use self::registry::{Registry, in_background, to_json};
pub(crate) use self::stateless::Stateless;
use self::tokens::{TOKENS, Tokens};
use crate::answer::Failure;
use crate::configuration::Checked;
use crate::live::{Live, Process, lock};
use crate::network::{self, Network};
use crate::probe::Runner;
use crate::server::{Agent, LEADER_WAIT};

/// The folder of the journal in the data directory.
pub(crate) const DIRECTORY: &str = "client-agent";
/// The name of the record of the node's id.
const NODE_ID: &str = "node-id";
/// How long requests in flight may take at a stop.
const DRAIN: Duration = Duration::from_secs(1);
/// How often a start that waits for the servers asks whether to continue.
const POLL_EVERY: Duration = Duration::from_millis(20);

/// The settings and sockets of a client agent.
pub struct Setup {
    /// The node. An empty id is taken from the journal, or generated.
    pub agent: Agent,
    /// The name of its datacenter.
    pub datacenter: String,
    /// It holds the journal, in `DIRECTORY`.
    pub data_dir: PathBuf,
    /// The URLs from `retry_join`; see [`server_url`].
    pub servers: Vec<String>,
    /// For `https` URLs.
    pub tls: Option<Tls>,
    /// Consul's configuration.
    pub files: Checked,
    /// `acl.enable_token_persistence`.
    pub keeps_tokens: bool,
    /// Of the HTTP API.
    pub listeners: Vec<Listener>,
    /// The rules for `Host` and `Origin`.
    pub browsers: BrowserRules,
    /// Where to serve DNS.
    pub dns: Vec<SocketAddr>,
}

impl fmt::Debug for Setup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Setup").finish_non_exhaustive()
    }
}

/// The state that all parts share.
struct Client {
    /// As at the start.
    agent: Agent,
    datacenter: String,
    /// The configuration of the start, and of the last reload.
    start: Arc<Checked>,
    files: Mutex<Arc<Checked>>,
    live: Live,
    networks: Result<Vec<Network>, String>,
    /// Other hosts can reach the HTTP API.
    is_exposed: bool,
    dns: Dns,
    tokens: Tokens,
    keeps_tokens: bool,
    servers: Servers,
    registry: Registry,
    /// Held while the journal and the catalog may differ because of a change, and while `repair` compares them.
    changing: tokio::sync::Mutex<()>,
    /// Held during a reload, so that the one that reads the files last wins.
    reloading: tokio::sync::Mutex<()>,
    needs_repair: AtomicBool,
    wake_repair: Notify,
    /// The registrations that the servers refused at the last repair.
    refused: Mutex<Vec<String>>,
    /// The last status of each check in the log.
    logged: Mutex<BTreeMap<String, String>>,
    /// A heartbeat has been answered, and the first repair is over.
    is_ready: watch::Sender<bool>,
    /// Blocking queries in flight.
    waiting: AtomicUsize,
}

impl Client {
    /// The node, with the metadata of the last reload.
    fn agent(&self) -> Agent {
        let mut agent = self.agent.clone();
        agent
            .meta
            .retain(|key, _| !self.start.configuration.node_meta.contains_key(key));
        agent
            .meta
            .extend(lock(&self.files).configuration.node_meta.clone());
        agent
    }

    /// Identifies this agent's log streams.
    fn number(&self) -> usize {
        std::ptr::from_ref(self).addr()
    }

    /// Runs the background work until the thread ends.
    async fn work(&self) {
        tokio::join!(
            self.beat(),
            self.servers.expire(),
            self.repair_forever(),
            self.report_forever(),
            self.follow_aliases(),
            self.registry.save_results_forever()
        );
    }

    /// Reads the files again.
    ///
    /// # Errors
    /// 500 with the reasons, if the files are refused or a definition is not registered.
    async fn reload(&self) -> Result<(), Failure> {
        let _reloading = self.reloading.lock().await;
        let next = self.start.read_again().map_err(|reasons| {
            for reason in reasons.lines() {
                warn!(
                    "Consul's configuration: the reload was refused and changed nothing: {reason}"
                );
            }
            Failure::internal(reasons)
        })?;
        next.log();
        let next = Arc::new(next);
        *lock(&self.files) = Arc::clone(&next);
        self.live.block(&next);
        self.tokens.configure(&next.configuration.acl);
        let mut problems = self.define(&next).await;
        if self.keeps_tokens {
            let _changing = self.changing.lock().await;
            let json = to_json(&*lock(&self.tokens.of_api));
            let kept = in_background(&self.registry.journal, move |journal| {
                journal.put(TOKENS, &json)
            })
            .await;
            problems.extend(kept.err().map(|failure| failure.to_string()));
        }
        info!("reloaded Consul's configuration");
        // The heartbeat has the node's metadata and the agent's token.
        self.servers.verify().await;
        match self.repair().await {
            Ok(refused) => problems.extend(refused),
            Err(failure) => problems.push(format!(
                "the agent will register the definitions later: {failure}"
            )),
        }
        if problems.is_empty() {
            return Ok(());
        }
        problems.push("the rest of the configuration was applied".to_owned());
        Err(Failure::internal(problems.join("\n")))
    }
}

/// The node id of this data directory.
fn node_id(journal: &Journal, found: &Found) -> Result<String, String> {
    let stored = found
        .records
        .get(NODE_ID)
        .and_then(|json| serde_json::from_slice(json).ok());
    if let Some(id) = stored {
        return Ok(id);
    }
    let id = crate::uuid::draw().map_err(|failure| failure.to_string())?;
    journal.put(NODE_ID, &to_json(&id))?;
    Ok(id)
}

/// A running client agent.
pub struct ClientAgent {
    client: Arc<Client>,
    http: Server,
    dns: Option<crate::dns::Server>,
    _runner: Runner,
}

impl fmt::Debug for ClientAgent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientAgent").finish_non_exhaustive()
    }
}

impl ClientAgent {
    /// Opens the journal, registers the node, and serves the sockets. Without a server it serves them after seven seconds, or as soon as
    /// `should_stop` returns true. `on_failure` is called if the agent cannot continue.
    ///
    /// # Errors
    /// The reason, with the file or the address.
    pub fn start(
        mut setup: Setup,
        should_stop: &mut dyn FnMut() -> bool,
        on_failure: Box<dyn FnOnce(&str) + Send>,
    ) -> Result<Self, String> {
        let failed = |error: std::io::Error| format!("cannot start the agent: {error}");
        let sockets = crate::dns::Sockets::bind(&setup.dns);
        let sockets = sockets.map_err(|error| format!("cannot serve Consul's DNS at {error}"))?;
        let runner = Runner::new(setup.agent.scripts);
        let listeners = std::mem::take(&mut setup.listeners);
        let http = Server::start(1, DRAIN, std::mem::take(&mut setup.browsers)).map_err(failed)?;
        let is_open = |listener: &Listener| {
            !local_addr(&listener.socket).is_ok_and(|at| at.ip().is_loopback())
        };
        let client = Arc::new(Self::open(setup, listeners.iter().any(is_open), &runner)?);
        runner.start(Vec::new()).map_err(failed)?;
        let mut agent = Self {
            client,
            http,
            dns: None,
            _runner: runner,
        };
        let ready = agent.spawn(|client| async move {
            client.define(&client.start).await;
            let mut is_ready = client.is_ready.subscribe();
            let working = Arc::clone(&client);
            let work = tokio::spawn(boxed(async move { working.work().await }));
            tokio::spawn(async move {
                if work.await.is_err_and(|error| error.is_panic()) {
                    on_failure("the task that sends heartbeats and results has panicked");
                }
            });
            if timeout(LEADER_WAIT, is_ready.wait_for(|is_ready| *is_ready))
                .await
                .is_err()
            {
                warn!("serving clients before the servers have this node and its services");
            }
        });
        while ready.recv_timeout(POLL_EVERY) == Err(RecvTimeoutError::Timeout) && !should_stop() {}

        let client = Arc::clone(&agent.client);
        if !client
            .live
            .process()
            .is_some_and(|process| process.dns.is_empty())
        {
            let resolve = move |message, way| {
                let client = Arc::clone(&client);
                Box::pin(async move { client.resolve(message, way).await }) as _
            };
            agent.dns =
                Some(crate::dns::Server::forward(sockets, Box::new(resolve)).map_err(failed)?);
        }
        let client = &agent.client;
        let endpoint = Endpoint {
            tells_address: !client.agent.allow_write_http_from.is_empty(),
            ..Endpoint::new(Stateless::ClientAgent(Front(Arc::clone(client))))
        };
        for address in agent
            .http
            .endpoints()
            .open(listeners, endpoint)
            .map_err(failed)?
        {
            info!(%address, datacenter = client.datacenter, node = client.agent.node, "ready to serve Consul's clients");
        }
        for address in agent.dns.iter().flat_map(crate::dns::Server::addresses) {
            info!(%address, "serving Consul's DNS");
        }
        Ok(agent)
    }

    fn open(setup: Setup, is_exposed: bool, runner: &Runner) -> Result<Client, String> {
        let Setup {
            mut agent,
            datacenter,
            files,
            keeps_tokens,
            ..
        } = setup;
        let dns = Dns {
            options: crate::dns::Options::of(&files.configuration, &datacenter, &agent.node)?,
            recursors: recursors(&files)?,
        };
        let peer_access = files.peer_access.clone();
        let networks = Ok(network::read(&agent.allow_write_http_from)?);
        let vfs: SharedVfs = Arc::new(RealFs::default());
        let (journal, found) = Journal::open(vfs, &setup.data_dir.join(DIRECTORY))?;
        if agent.id.is_empty() {
            agent.id = node_id(&journal, &found)?;
        }
        let tokens = Tokens::default();
        tokens.configure(&files.configuration.acl);
        if let Some(json) = found.records.get(TOKENS).filter(|_| keeps_tokens) {
            *lock(&tokens.of_api) = serde_json::from_slice(json).unwrap_or_default();
        }
        let learned = found
            .records
            .get(LEARNED)
            .and_then(|json| serde_json::from_slice(json).ok());
        let (files, live) = (Arc::new(files), Live::default());
        live.start_client(
            &files,
            Process {
                dns: setup.dns,
                ..Process::default()
            },
        );
        Ok(Client {
            agent,
            datacenter,
            files: Mutex::new(Arc::clone(&files)),
            start: files,
            live,
            networks,
            is_exposed,
            dns,
            tokens,
            keeps_tokens,
            servers: Servers::new(setup.servers, learned, setup.tls, peer_access),
            registry: Registry::load(Arc::new(journal), &found, runner),
            changing: tokio::sync::Mutex::default(),
            reloading: tokio::sync::Mutex::default(),
            needs_repair: AtomicBool::new(false),
            wake_repair: Notify::new(),
            refused: Mutex::default(),
            logged: Mutex::default(),
            is_ready: watch::Sender::new(false),
            waiting: AtomicUsize::new(0),
        })
    }

    /// Runs work on the thread of the requests. The receiver is disconnected when the work is done.
    fn spawn<F: Future + Send + 'static>(
        &self,
        work: impl FnOnce(Arc<Client>) -> F,
    ) -> Receiver<()> {
        let (done, finished) = sync_channel(0);
        let work = work(Arc::clone(&self.client));
        self.http.runtime().spawn(boxed(async move {
            work.await;
            drop(done);
        }));
        finished
    }

    /// Reads the configuration files again, and waits for a limited time until that is done. The log has the outcome.
    pub fn reload(&self) {
        let _ = self
            .spawn(|client| async move { client.reload().await })
            .recv_timeout(LEADER_WAIT);
    }

    /// Stops the agent. With `leaves` it removes its node first; otherwise the leader marks the node as failed.
    pub fn stop(self, leaves: bool) {
        // A failure is logged, and the leader then marks the node as failed.
        let _ = self
            .spawn(|client| async move { client.disconnect(leaves).await })
            .recv();
        crate::tap::close(self.client.number());
        self.http.shutdown();
        if let Err(error) = self.client.registry.save_results() {
            warn!(
                error,
                "TTL checks may be critical after the next start, until they are updated"
            );
        }
    }
}

/// Erases the type of a task, because tokio compiles several kilobytes for each one.
fn boxed<T>(
    task: impl Future<Output = T> + Send + 'static,
) -> Pin<Box<dyn Future<Output = T> + Send>> {
    Box::pin(task)
}

/// The addresses of `recursors`.
///
/// # Errors
/// An entry is not an address.
pub fn recursors(files: &Checked) -> Result<Vec<SocketAddr>, String> {
    files
        .recursors
        .iter()
        .map(|entry| dns::recursor(entry))
        .collect()
}
