//! What the transport asks of a node: which members there are, and whether one comes with the disk that it always had.

use std::sync::Arc;
use std::sync::mpsc::Sender;

use multiraft::transport::{
    ClusterView, Denial, Directory, Evidence, Key, ListedMember, PeerAccess, StoreGate,
};
use raft_log::{NodeId, StoreId};

use super::book::MemberBook;
use super::book::other_disk;
use super::keys::KeyBook;
use super::membership::{Event, IsProtected};
use flotilla_keyspace::mvcc::Store;
use flotilla_local::membership::levels::Level;
use flotilla_local::membership::peers::PeerBook;
use flotilla_local::membership::roster::Roster;

/// Lists the members as applied state and `PEERS` have them.
pub(super) struct MemberDirectory {
    pub(super) cluster: u64,
    pub(super) creation: u64,
    pub(super) store: Arc<Store>,
    pub(super) peers: Arc<PeerBook>,
}

impl Directory for MemberDirectory {
    fn view(&self) -> ClusterView {
        let mut roster = Roster::of(&self.store, &self.peers);
        let index = roster.table.index;
        if self.peers.is_ahead_of(index) {
            roster.members.clear();
        }
        let members = roster.members.into_iter().map(|member| ListedMember {
            id: member.id,
            name: member.name,
            peer_urls: member.peer_urls,
            votes: member.votes,
            store: member.store,
            log_incarnation: member.incarnation,
        });
        ClusterView {
            cluster: self.cluster,
            creation: self.creation,
            index,
            members: members.collect(),
        }
    }
}

/// The disk that a member published counts for everybody, also for who never met it before.
pub(super) struct MemberGate {
    pub(super) store: Arc<Store>,
    pub(super) peers: Arc<PeerBook>,
    pub(super) access: PeerAccess,
    pub(super) is_protected: IsProtected,
    pub(super) events: Sender<Event>,
}

impl MemberGate {
    fn check_published(&self, member: NodeId, store: StoreId) -> Result<(), String> {
        let published = self.store.member(member).map_or(0, |row| row.store);
        match published != 0 && published != store.0 {
            true => Err(other_disk(member, store, StoreId(published))),
            false => Ok(()),
        }
    }
}

impl StoreGate for MemberGate {
    fn admit(
        &self,
        member: NodeId,
        store: StoreId,
        incarnation: Option<u64>,
    ) -> Result<(), String> {
        self.check_published(member, store)?;
        self.peers.admit(member, store, incarnation)
    }

    fn access(&self) -> PeerAccess {
        self.access.clone()
    }

    fn private_key(&self) -> Option<Key> {
        self.peers.private_key()
    }

    fn authenticate(&self, member: NodeId, evidence: &Evidence) -> Result<(), Denial> {
        if let Some(store) = evidence.store {
            (self.check_published(member, store)).map_err(Denial::Refused)?;
        }
        (self.peers).authenticate(member, evidence, (self.is_protected)())
    }

    fn report_stranger(&self, member: NodeId, evidence: &Evidence) {
        // Otherwise anybody could stop a protected server.
        if !evidence.lacks_secret && (evidence.has_credential || !(self.is_protected)()) {
            // A node that stops serves nobody.
            let _ = self.events.send(Event::Stranger(member));
        }
    }

    fn level(&self) -> u32 {
        Level::NEWEST.0
    }

    fn admit_level(&self, member: NodeId, level: u32) -> Result<(), String> {
        self.peers.admit_level(member, level)
    }

    fn settled_level(&self) -> u32 {
        self.peers.level().0
    }

    fn settle_level(&self, level: u32) -> Result<(), String> {
        let level = Level(level);
        if level > Level::NEWEST {
            return Err(format!(
                "this member runs a version that is too old for this cluster: it has protocol version {}, and the cluster requires {}; \
                 start it with a newer version",
                Level::NEWEST.0,
                level.0
            ));
        }
        let noted = self.peers.adopt_level(level);
        noted.map_err(|error| format!("cannot record the cluster's protocol version: {error}"))
    }

    fn name(&self, member: NodeId) -> Option<String> {
        let published = self.store.member(member).map(|row| row.name);
        let known = || self.peers.get(member).map(|known| known.name);
        let named = |name: &String| !name.is_empty();
        published.filter(named).or_else(known).filter(named)
    }
}
