//! The links of a node to the other members of its cluster.

use std::sync::Arc;
use std::time::Duration;

use flotilla_keyspace::auth::protection::{Configured, Protections};
use multiraft::Fatal;
use multiraft::forward::ForwardLimits;
use multiraft::store_members::is_store;
use multiraft::tls::Listener;
use multiraft::transport::{
    Inbound, Me, SNAPSHOT_BYTES_PER_SECOND, SnapshotInbound, SnapshotInbox, Transport,
    TransportSetup, TransportWatcher,
};
use tracing::warn;

use super::directory::{MemberDirectory, MemberGate};
use super::membership::{self, Event, IsProtected, MembershipReconciler};
use super::reports::{Reached, Receiver};
use super::{moved, superseded};
use crate::Node;
use crate::health::Keeper;
use crate::net::book::MemberBook;
use crate::startup::config::election_ticks;
use flotilla_local::config::DATA_GROUP;
use flotilla_local::error::NodeError;
use flotilla_local::membership::roster::Roster;
use flotilla_local::support::random::random_u64;

impl Node {
    /// Links this member to the others, which call on `listeners`, and lets it follow the members: also one that is alone,
    /// for it may get others. `on_failure` is called once or twice when that cannot go on.
    pub fn connect(
        &mut self,
        listeners: Vec<Listener>,
        on_failure: impl Fn(Fatal) + Clone + Send + 'static,
    ) -> Result<(), NodeError> {
        self.connect_protected(listeners, Configured::default(), on_failure)
    }

    /// As [`Self::connect`], for a server whose settings may turn access control on.
    pub fn connect_protected(
        &mut self,
        listeners: Vec<Listener>,
        configured: Configured,
        on_failure: impl Fn(Fatal) + Clone + Send + 'static,
    ) -> Result<(), NodeError> {
        superseded::check(&self.peers)?;
        let is_protected = self.is_protected(configured);
        let mut inbound: Arc<dyn Inbound> = Arc::new(Receiver {
            handle: self.handle.clone(),
            heard: Arc::clone(&self.known.heard),
        });
        let mut snapshots: Arc<dyn SnapshotInbound> = Arc::new(SnapshotInbox {
            handle: self.handle.clone(),
            log: self.log.clone(),
            store: self.snapshots.clone(),
        });
        if let Some(between) = &self.running.network.between {
            inbound = between.inbound(inbound);
            snapshots = between.snapshots(snapshots);
        }
        let for_book = self.running.network.events.clone();
        self.peers.on_failed_sync(Box::new(move |reason| {
            // A node that stops ends anyway.
            let _ = for_book.send(Event::Failed(reason));
        }));
        // The members are in `PEERS` before the first link is accepted, so that a restart knows them too; the reconciler
        // continues, and retries a write that found no room.
        let roster = Roster::of(&self.keyspace.store, &self.peers);
        if !self.peers.is_ahead_of(roster.table.index)
            && let Err(error) = self.peers.keep(&roster)
        {
            warn!(%error, "cannot save the member list yet");
        }
        let own_urls = moved::own_urls(&self.config, &listeners);
        let moved = moved::new_addresses(&self.config, &roster, self.identity.member);
        let others = membership::others(&roster, &self.peers, self.identity.member, &moved);
        self.running.network.links.update(&others);
        let info = self.log.group(DATA_GROUP);
        // All groups of a log begin anew together, and this one is there for as long as the directory.
        let log_incarnation = (info.as_ref()).map_or(0, |info| info.incarnation.number);
        let directory = MemberDirectory {
            cluster: self.identity.cluster,
            creation: info.map_or(0, |info| info.base.creation),
            store: Arc::clone(&self.keyspace.store),
            peers: Arc::clone(&self.peers),
        };
        let gate = MemberGate {
            store: Arc::clone(&self.keyspace.store),
            peers: Arc::clone(&self.peers),
            access: self.running.network.access.clone(),
            is_protected: Arc::clone(&is_protected),
            events: self.running.network.events.clone(),
        };
        let setup = TransportSetup {
            me: Me {
                cluster: self.identity.cluster,
                member: self.identity.member,
                store: self.identity.store,
                boot: self.identity.boot,
                log_incarnation,
            },
            inbound,
            gate: Arc::new(gate),
            directory: Some(Arc::new(directory)),
            snapshots: Some(snapshots),
            snapshot_bytes_per_second: SNAPSHOT_BYTES_PER_SECOND,
            seed: random_u64()?,
            tls: self.config.peer_tls.clone(),
        };
        let network = &mut self.running.network;
        let links = network.links.clone();
        let links_failed = Box::new(on_failure.clone());
        let transport = Transport::start(listeners, links.clone(), setup, links_failed);
        let dir = &self.config.data_dir;
        let transport = transport.map_err(|error| {
            NodeError::io("cannot start the peer transport thread for", dir, error)
        })?;
        let reached = Reached {
            links: links.clone(),
            watcher: transport.watcher(),
        };
        self.known.reach_by(Box::new(reached), own_urls);
        let forward = ForwardLimits::new(election_ticks(&self.config));
        let parts = membership::Parts {
            me: self.identity.member,
            handle: self.handle.clone(),
            store: Arc::clone(&self.keyspace.store),
            peers: Arc::clone(&self.peers),
            links,
            watcher: transport.watcher(),
            events: Arc::clone(&self.context.events),
            sharding: self.running.sharding.clone(),
            moved,
            is_first_run: self.identity.boot == 1,
            is_protected,
            rules: self.config.change_rules,
            patience: Duration::from_millis(forward.timeout_ticks * multiraft::TICK_MS),
        };
        network.transport = Some(transport);
        let received = network.received.take();
        let received = received.expect("a node is connected once");
        let events = (network.events.clone(), received);
        let reconciler = MembershipReconciler::start(parts, events, Box::new(on_failure));
        network.reconciler = Some(reconciler.map_err(|error| {
            NodeError::io("cannot start the membership thread for", dir, error)
        })?);
        let keeper = Keeper::start(&self.monitor, Arc::clone(&self.known));
        self.running.keeper = Some(keeper.map_err(|error| {
            NodeError::io("cannot start the health monitor thread for", dir, error)
        })?);
        Ok(())
    }

    fn is_protected(&self, configured: Configured) -> IsProtected {
        let (store, hosted) = (
            Arc::clone(&self.keyspace.store),
            self.running.hosted.clone(),
        );
        // A store cannot see the users of other keyspaces, or Consul's ACLs.
        let always =
            self.running.network.access.requires_secret() || is_store(self.identity.member);
        let peers = Arc::clone(&self.peers);
        Arc::new(move || {
            // Nor can a member that has not caught up with its own addition.
            let is_behind = peers.is_ahead_of(store.members().index);
            always || is_behind || Protections::of(&store, &hosted.stores(), configured).any()
        })
    }

    /// How the links to the others are doing, once there are some.
    #[must_use]
    pub fn link_watcher(&self) -> Option<TransportWatcher> {
        self.running
            .network
            .transport
            .as_ref()
            .map(Transport::watcher)
    }
}
