//! A server put together from its parts: the routes of all modules, access control, and the agent.
//!
//! Handlers know [`Consul`], and this file knows the handlers, so nothing else in the crate imports it.

use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, OnceLock, RwLock};
use std::time::Duration;

use flotilla_http::{BrowserRules, Endpoint, Server};
use flotilla_keyspace::{Cluster, LocalKeyspace};
use multiraft::tls::Listener;

use crate::acl::Tokens;
use crate::agent_state::heartbeats::Heartbeats;
use crate::agent_state::local::Local;
use crate::archive::Archives;
use crate::client::Stateless;
use crate::live::Live;
use crate::network;
use crate::permission::{Access, Authority, IsRoot, Resource};
use crate::probe::Runner;
use crate::relay::Relays;
use crate::server::{Agent, Consul, Datacenter};
use crate::service::Front;

impl Consul {
    /// Serves keyspaces as datacenters of these names. The first one has the tokens of all: it has to be the same on all members, and for
    /// good. `membership` is the default keyspace, of which only the leader is asked: to remove members.
    #[must_use]
    pub fn new(
        agent: Agent,
        datacenters: Vec<(String, LocalKeyspace)>,
        cluster: Arc<dyn Cluster>,
        membership: LocalKeyspace,
    ) -> Arc<Self> {
        let runner = Runner::new(agent.scripts);
        let datacenters = datacenters.into_iter().map(|(name, keyspace)| {
            Arc::new(Datacenter {
                name,
                keyspace,
                relays: Relays::default(),
                local: Local::new(&agent.node, &runner),
                heartbeats: Heartbeats::default(),
                node_meta: RwLock::default(),
            })
        });
        let datacenters: Vec<_> = datacenters.collect();
        let home = datacenters.first().expect("a server has a datacenter");
        let authority = agent.acl.clone().map(|options| {
            let tokens = Tokens::new(home.keyspace.clone(), &home.name, &agent.node, options);
            Box::new(tokens) as Box<dyn Authority>
        });
        Arc::new(Self {
            default_token: RwLock::new(agent.default_token.as_str().into()),
            networks: network::read(&agent.allow_write_http_from),
            datacenters,
            agent,
            of_files: OnceLock::new(),
            cluster,
            membership,
            runner,
            table: crate::service::table(),
            authority,
            is_root: OnceLock::new(),
            live: Live::default(),
            waiting: AtomicUsize::new(0),
            archives: Archives::default(),
            queries: Arc::default(),
            is_stopping: AtomicBool::new(false),
        })
    }

    /// Registers this member as a node of each datacenter, and runs its health checks from now on, until this is dropped.
    ///
    /// # Errors
    /// The thread for it cannot be started, or the agent has an option that is wrong.
    pub fn start(&self) -> io::Result<()> {
        if let Err(reason) = &self.networks {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, reason.clone()));
        }
        crate::agent::start(self)
    }

    /// Registers this member's node, and the definitions that are still pending. Cheap if there are none.
    ///
    /// The future fails if it has to be called again, for example because there is no leader.
    pub fn register(&self) -> Pin<Box<dyn Future<Output = Result<(), String>> + Send + '_>> {
        Box::pin(crate::agent::load(self))
    }

    /// Admits root while the cluster has authentication enabled and Consul has no ACLs. Only the first call has an effect.
    pub fn accept_root(&self, is_root: IsRoot) {
        self.is_root.get_or_init(|| is_root);
    }

    /// Looks up whether a secret is a token that may read the secrets of all tokens. Without a leader an unknown one is none.
    #[must_use]
    pub fn is_management_token(
        self: Arc<Self>,
        secret: String,
    ) -> Pin<Box<dyn Future<Output = bool> + Send>> {
        Box::pin(async move {
            let caller = self.caller(secret.into(), &self.home().name).await;
            caller.is_ok_and(|caller| caller.may(Resource::Acl, "", Access::Write))
        })
    }

    /// The service for listeners of a datacenter: requests that name no other are for it. None if there is no such datacenter.
    #[must_use]
    pub fn front(self: &Arc<Self>, datacenter: &str) -> Option<Front> {
        let datacenter = Arc::clone(self.datacenter(datacenter)?);
        Some(Front::new(Arc::clone(self), datacenter))
    }
}

/// Responds on `listeners` that there is no cluster yet, until the result is dropped.
///
/// # Errors
/// Of the sockets, and of starting threads.
pub fn serve_unformed(listeners: Vec<Listener>, browsers: BrowserRules) -> io::Result<Server> {
    let server = Server::start(1, Duration::from_secs(1), browsers)?;
    let endpoint = Endpoint::new(Stateless::Unformed);
    server.endpoints().open(listeners, endpoint)?;
    Ok(server)
}
