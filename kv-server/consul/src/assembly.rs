//! A server put together from its parts: the routes of all modules, access control, and the agent.
//!
//! Handlers know [`Consul`], and this file knows the handlers, so nothing else in the crate imports it.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, OnceLock, RwLock};

use flotilla_keyspace::Cluster;
use flotilla_keyspace::consul::ConsulKeyspace;

use crate::acl::Tokens;
use crate::agent_state::heartbeats::Heartbeats;
use crate::agent_state::local::Local;
use crate::archive::Archives;
use crate::configuration::Configuration;
use crate::live::Live;
use crate::network;
use crate::permission::Authority;
use crate::probe::Runner;
use crate::relay::Relays;
use crate::server::{Agent, Consul, Datacenter};
use crate::service::Front;

impl<K: ConsulKeyspace> Consul<K> {
    /// Serves keyspaces as datacenters of these names. The first one has the tokens of all: it has to be the same on all members, and for
    /// good. `membership` is the default keyspace, of which only the leader is asked: to remove members.
    #[must_use]
    pub fn new(
        agent: Agent,
        datacenters: impl IntoIterator<Item = (String, K)>,
        cluster: Arc<dyn Cluster>,
        membership: K,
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

    /// Registers the services and checks of files in a datacenter, and removes those that files defined before and do no longer. To be
    /// called after each time that the files are read; it needs a leader.
    ///
    /// # Errors
    /// Each definition that is wrong, with its file, or what else went wrong. The other definitions are registered.
    pub async fn load(&self, datacenter: &str, files: &Configuration) -> Result<(), String> {
        let named = self.datacenter(datacenter);
        let datacenter = named.ok_or_else(|| format!("there is no datacenter {datacenter}"))?;
        self.of_files.get_or_init(|| Arc::clone(datacenter));
        self.define(files);
        crate::agent::load_all(self).await
    }

    /// The service for listeners of a datacenter: requests that name no other are for it. None if there is no such datacenter.
    #[must_use]
    pub fn front(self: &Arc<Self>, datacenter: &str) -> Option<Front<K>> {
        let datacenter = Arc::clone(self.datacenter(datacenter)?);
        Some(Front::new(Arc::clone(self), datacenter))
    }
}
