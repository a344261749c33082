//! The part of `PEERS` that only a member with others needs: it follows the members, and knows the disk behind each.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::PoisonError;

use multiraft::transport::ListedMember;
use raft_log::vfs::SharedVfs;
use raft_log::{NodeId, StoreId};

use super::join::Joining;
use flotilla_local::files::identity::IdentityError;
use flotilla_local::membership::levels::Level;
use flotilla_local::membership::peers::{Content, FailureObserver, Joined, Peer, PeerBook, Peers};
use flotilla_local::membership::roster::Roster;

/// The part of the book that follows the members.
pub(crate) trait MemberBook: Sized {
    /// Begins the book of a new member of the cluster that it was told of, durably.
    fn join(vfs: &SharedVfs, dir: &Path, joining: &Joining) -> Result<Self, IdentityError>;

    /// Lets `observer` know when a sync of the book fails, whoever it was written for: what is on the disk is not known then.
    /// Any other failure leaves the book as it was, and the change can be tried again.
    fn on_failed_sync(&self, observer: FailureObserver);

    /// Where everybody in the book is.
    fn urls(&self) -> BTreeMap<NodeId, Vec<String>>;

    /// Makes the book follow the members, durably; a disk and a log that were met stay.
    ///
    /// # Panics
    /// When the members are as of an index that the book is ahead of.
    fn keep(&self, roster: &Roster) -> Result<(), IdentityError>;

    /// As [`StoreGate::admit_level`](multiraft::transport::StoreGate::admit_level).
    fn admit_level(&self, member: NodeId, level: u32) -> Result<(), String>;

    /// Records durably which member is departing.
    fn note_departing(&self, departing: Option<NodeId>) -> Result<(), IdentityError>;

    /// As [`StoreGate::admit`](multiraft::transport::StoreGate::admit).
    fn admit(&self, member: NodeId, store: StoreId, incarnation: Option<u64>)
    -> Result<(), String>;
}

impl MemberBook for PeerBook {
    fn join(vfs: &SharedVfs, dir: &Path, joining: &Joining) -> Result<Self, IdentityError> {
        let view = &joining.view;
        let voters = view.members.iter().filter(|member| member.votes);
        let voters = voters.map(|member| member.id);
        let joined = Joined {
            creation: view.creation,
            voters: voters.filter(|id| *id != joining.me).collect(),
        };
        let peer = |member: &ListedMember| {
            let peer = Peer {
                name: member.name.clone(),
                peer_urls: member.peer_urls.clone(),
                store: member.store,
                incarnation: member.log_incarnation,
            };
            (member.id, peer)
        };
        let content = Content {
            joined: Some(joined),
            index: view.index,
            peers: view.members.iter().map(peer).collect(),
            ..Content::default()
        };
        Self::begin(vfs, dir, content)
    }

    fn on_failed_sync(&self, observer: FailureObserver) {
        // A node that is connected has the first one.
        drop(self.on_failed_sync.set(observer));
    }

    fn urls(&self) -> BTreeMap<NodeId, Vec<String>> {
        let content = self.lock();
        let peers = content.peers.iter();
        peers
            .map(|(id, peer)| (*id, peer.peer_urls.clone()))
            .collect()
    }

    fn keep(&self, roster: &Roster) -> Result<(), IdentityError> {
        let mut content = self.lock();
        let index = roster.table.index;
        assert!(content.index <= index, "what is known does not go back");
        let mut peers = Peers::new();
        for member in &roster.members {
            let met = content.peers.get(&member.id).cloned().unwrap_or_default();
            let peer = Peer {
                name: member.name.clone(),
                peer_urls: member.peer_urls.clone(),
                store: met.store.or(member.store),
                incarnation: met.incarnation,
            };
            peers.insert(member.id, peer);
        }
        for id in &roster.leaving {
            if let Some(peer) = content.peers.get(id) {
                peers.insert(*id, peer.clone());
            }
        }
        if peers != content.peers {
            let mut changed = Content {
                index,
                peers,
                ..content.clone()
            };
            changed.keys.retain(|id, _| changed.peers.contains_key(id));
            self.change(&mut content, changed)?;
        }
        Ok(())
    }

    fn admit_level(&self, member: NodeId, level: u32) -> Result<(), String> {
        let (content, level) = (self.lock(), Level(level));
        let required = content.effective_level();
        if level < required {
            return Err(format!(
                "member {:x} runs a version that is too old for this cluster: it has protocol version {}, and the cluster requires {}; \
                 start it with the version that it last ran, or a newer one",
                member.0, level.0, required.0
            ));
        }
        let mut told = self.told.lock().unwrap_or_else(PoisonError::into_inner);
        told.insert(member, level);
        Ok(())
    }

    fn note_departing(&self, departing: Option<NodeId>) -> Result<(), IdentityError> {
        let mut content = self.lock();
        let changed = Content {
            departing,
            ..content.clone()
        };
        self.change(&mut content, changed)
    }

    fn admit(
        &self,
        member: NodeId,
        store: StoreId,
        incarnation: Option<u64>,
    ) -> Result<(), String> {
        let mut content = self.lock();
        let known = content.peers.get(&member).cloned().unwrap_or_default();
        if let Some(known) = known.store.filter(|known| *known != store) {
            return Err(other_disk(member, store, known));
        }
        if let Some(number) = incarnation.filter(|number| *number < known.incarnation) {
            return Err(older_log(member, number, known.incarnation));
        }
        let met = Peer {
            store: Some(store),
            incarnation: incarnation.unwrap_or(known.incarnation),
            ..known.clone()
        };
        if met == known {
            return Ok(());
        }
        let mut changed = content.clone();
        changed.peers.insert(member, met);
        self.change(&mut content, changed).map_err(|error| {
            format!(
                "cannot record the data directory id of member {:x}: {error}",
                member.0
            )
        })
    }
}

/// Why a member is refused that has another data directory than before.
pub(crate) fn other_disk(member: NodeId, store: StoreId, known: StoreId) -> String {
    format!(
        "member {:x} connected with data directory {store}, but previously had {known}: it has lost its votes and the entries that it \
         acknowledged; remove the member and add it again",
        member.0
    )
}

/// Why a member is refused whose log is older than one that it had before.
fn older_log(member: NodeId, incarnation: u64, known: u64) -> String {
    format!(
        "member {:x} connected with log incarnation {incarnation}, but previously had {known}: an old copy of its data directory was \
         restored, which lacks its later votes and acknowledged entries; restore the newest copy, or remove the member and add it \
         again with an empty directory",
        member.0
    )
}

#[cfg(test)]
mod tests;
