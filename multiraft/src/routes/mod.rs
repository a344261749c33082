//! Link-state routing between members: which links are down or lossy, and which members relay messages around them.
//!
//! Each member grades its own links by the beats that arrive on them (`monitor.rs`), and floods the grades as an [`Advert`] when they
//! change. So a healthy cluster sends nothing for routing. All connected members hold the same adverts, and compute the cheapest paths
//! from them (`graph.rs`). A link is as bad as the worse of its two grades, so both ends leave it together.
//!
//! A member first sends only its beats on a detour. Its other messages follow once the peer's beats arrive on a detour too. A dead peer
//! therefore never looks reachable, and a command for it still fails before it leaves. Beats also stay on the direct link, where they show
//! its recovery.
//!
//! Relaying happens below the host. The receiver sees the original sender, so a relay never counts in a quorum, and relayed beats count as
//! contact. A relay may lose a message, as any network may, and reports nothing to the sender.
//!
//! A member of an older version sends no adverts. It does not relay, and is reached only directly.
//!
//! A [`Router`] does no IO and reads no clock. The transport and the simulator call [`Router::tick`] once per beat interval.

mod graph;
mod monitor;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use raft_log::NodeId;

use graph::{Graph, pair};
use monitor::Monitor;

/// The rounds for which a link is bad before it is reported. The links of a starting member come up one after another.
const REPORT_ROUNDS: u32 = 30;

/// One member's view of its link to a peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Grade {
    /// Frames arrive on it.
    pub is_up: bool,
    /// It has recently stalled or failed while the peer was running.
    pub is_lossy: bool,
    /// It is lossy, and the last incident was only moments ago. A lossy link without this may have recovered.
    pub is_unsteady: bool,
}

/// The grades of one member's links. The greater of two adverts replaces the other.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Advert {
    /// The member.
    pub member: NodeId,
    /// Grows with each change.
    pub version: u64,
    /// By peer.
    pub links: BTreeMap<NodeId, Grade>,
}

impl Advert {
    pub(crate) fn new(
        member: NodeId,
        version: u64,
        grades: impl IntoIterator<Item = (NodeId, Grade)>,
    ) -> Self {
        // `collect` would compile a sort.
        let mut links = BTreeMap::new();
        links.extend(grades);
        Self {
            member,
            version,
            links,
        }
    }
}

/// A bad link between two running members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BadLink {
    /// The lower id first.
    pub ends: [NodeId; 2],
    /// It carries nothing at the moment. Otherwise it is lossy.
    pub is_down: bool,
}

#[derive(Debug, Default)]
struct Peer {
    monitor: Monitor,
    /// The relays, followed by the peer.
    detour: Option<Vec<NodeId>>,
    /// The members whose newest adverts the peer may lack.
    unsent: BTreeSet<NodeId>,
}

/// Delays the start and the end of a link's report.
#[derive(Debug, Default)]
struct Suspicion {
    rounds: u32,
    is_reported: bool,
    is_down: bool,
}

/// The routes of one member.
#[derive(Debug)]
pub struct Router {
    me: NodeId,
    peers: BTreeMap<NodeId, Peer>,
    /// Of this member and its peers.
    adverts: BTreeMap<NodeId, Advert>,
    /// The adverts have changed since `graph` was computed.
    is_stale: bool,
    graph: Graph,
    suspicions: BTreeMap<[NodeId; 2], Suspicion>,
}

impl Router {
    /// A router without peers.
    #[must_use]
    pub fn new(me: NodeId) -> Self {
        let mut adverts = BTreeMap::new();
        adverts.insert(me, Advert::new(me, 0, []));
        Self {
            me,
            peers: BTreeMap::new(),
            adverts,
            is_stale: false,
            graph: Graph::default(),
            suspicions: BTreeMap::new(),
        }
    }

    /// Sets the other members.
    pub fn set_peers(&mut self, peers: &[NodeId]) {
        let is_member = |id: &NodeId| *id == self.me || peers.contains(id);
        self.peers.retain(|id, _| is_member(id));
        self.adverts.retain(|id, _| is_member(id));
        self.suspicions.retain(|ends, _| ends.iter().all(is_member));
        for id in peers {
            self.peers.entry(*id).or_default();
        }
    }

    /// Records a frame on the direct link, with its size, and the epoch of its beat if it has one.
    pub fn received(&mut self, from: NodeId, bytes: usize, beat_epoch: Option<u64>) {
        if let Some(peer) = self.peers.get_mut(&from) {
            peer.monitor.received(bytes, beat_epoch);
        }
    }

    /// Records a frame that `from` has sent on a detour.
    pub fn received_relayed(&mut self, from: NodeId) {
        if let Some(peer) = self.peers.get_mut(&from) {
            peer.monitor.received_relayed();
        }
    }

    /// Records that the connection to a peer broke.
    pub(crate) fn disconnected(&mut self, from: NodeId) {
        if let Some(peer) = self.peers.get_mut(&from) {
            peer.monitor.penalize();
        }
    }

    /// Sends all adverts to a peer again. Call it whenever frames to that peer may have been lost.
    pub fn resend(&mut self, to: NodeId) {
        if let Some(peer) = self.peers.get_mut(&to) {
            peer.unsent.extend(self.adverts.keys());
        }
    }

    /// The adverts to send with the next beat on the direct link.
    pub fn take_adverts(&mut self, to: NodeId) -> Vec<Advert> {
        let peer = self.peers.get_mut(&to);
        let unsent = peer.map(|peer| std::mem::take(&mut peer.unsent));
        let unsent = unsent.iter().flatten();
        unsent
            .filter_map(|id| self.adverts.get(id).cloned())
            .collect()
    }

    /// Accepts an advert from any peer.
    pub fn learn(&mut self, advert: Advert) {
        let known = self.adverts.get(&advert.member);
        if known.is_some_and(|known| *known >= advert) {
            return;
        }
        if advert.member == self.me {
            // An earlier process of this member sent it.
            self.advertise(advert.version);
        } else if self.peers.contains_key(&advert.member) {
            // The peer has ignored the adverts of members that it did not know yet.
            if known.is_none_or(|known| !known.links.keys().eq(advert.links.keys())) {
                self.resend(advert.member);
            }
            self.flood(advert);
        }
    }

    fn grades(&self) -> impl Iterator<Item = (NodeId, Grade)> {
        (self.peers.iter()).map(|(id, peer)| (*id, peer.monitor.grade()))
    }

    fn advertise(&mut self, after_version: u64) {
        let advert = Advert::new(self.me, after_version.saturating_add(1), self.grades());
        self.flood(advert);
    }

    fn flood(&mut self, advert: Advert) {
        for peer in self.peers.values_mut() {
            peer.unsent.insert(advert.member);
        }
        self.adverts.insert(advert.member, advert);
        self.is_stale = true;
    }

    /// Ends a round. A caller that was stalled must not make up for the rounds that it missed.
    pub fn tick(&mut self) {
        for peer in self.peers.values_mut() {
            peer.monitor.tick();
        }
        let own = &self.adverts[&self.me];
        let advertised = own.links.iter().map(|(id, grade)| (*id, *grade));
        if !advertised.eq(self.grades()) {
            self.advertise(own.version);
        }
        if std::mem::take(&mut self.is_stale) {
            self.graph = Graph::new(self.me, &self.adverts);
        }
        for (id, peer) in &mut self.peers {
            match self.graph.paths.get(id) {
                Some(path) if path.hops.len() > 1 && self.adverts.contains_key(id) => {
                    peer.detour = Some(path.hops.clone());
                }
                // A short stall of the peer or of a relay does not end a working detour.
                None if peer.detour.is_some() && peer.monitor.hears_relayed() => {}
                _ => {
                    peer.detour = None;
                    peer.monitor.forget_relayed();
                }
            }
        }
        self.update_suspicions();
    }

    fn update_suspicions(&mut self) {
        let bad = &self.graph.bad;
        for link in bad {
            let suspicion = self.suspicions.entry(link.ends).or_default();
            suspicion.rounds = (suspicion.rounds + 1).min(REPORT_ROUNDS);
            suspicion.is_reported |= suspicion.rounds == REPORT_ROUNDS;
            suspicion.is_down = link.is_down;
        }
        self.suspicions.retain(|ends, suspicion| {
            suspicion.rounds -= u32::from(bad.iter().all(|link| link.ends != *ends));
            suspicion.rounds > 0
        });
    }

    /// The path on which a peer gets a second copy of each beat: the relays, followed by the peer.
    #[must_use]
    pub fn detour(&self, to: NodeId) -> Option<&[NodeId]> {
        self.peers.get(&to)?.detour.as_deref()
    }

    /// The detour, if all messages to the peer take it.
    #[must_use]
    pub fn confirmed_detour(&self, to: NodeId) -> Option<&[NodeId]> {
        let is_confirmed = self.peers.get(&to)?.monitor.hears_relayed();
        self.detour(to).filter(|_| is_confirmed)
    }

    /// Whether a transfer on `hops` should restart, because it crosses a reported link and a sound detour exists.
    #[must_use]
    pub(crate) fn should_leave(&self, hops: &[NodeId]) -> bool {
        let mut links = std::iter::once(&self.me).chain(hops).zip(hops);
        let has_better = |to: &NodeId| {
            self.confirmed_detour(*to).is_some_and(|new| new != hops)
                && self.graph.paths.get(to).is_some_and(|path| path.lossy == 0)
        };
        hops.last().is_some_and(has_better)
            && links.any(|(a, b)| self.bad_links().any(|link| link.ends == pair(*a, *b)))
    }

    /// Whether sound links connect a peer with a majority of the members, while this member reaches it only over a lossy link.
    #[must_use]
    pub fn is_better_connected(&self, peer: NodeId) -> bool {
        self.graph.better_connected.contains(&peer)
    }

    /// The links of the whole cluster that have been bad for some time.
    pub fn bad_links(&self) -> impl Iterator<Item = BadLink> {
        let reported = self.suspicions.iter().filter(|(_, one)| one.is_reported);
        reported.map(|(ends, one)| BadLink {
            ends: *ends,
            is_down: one.is_down,
        })
    }
}
