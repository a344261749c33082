//! Counts the disk space that a member's deletions in flight will take.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use raft_log::NodeId;

/// With less room, the engine may be unable to start its ordinary merges.
pub(super) const SHORT_BYTES: u64 = 32 << 20;
/// The free space that a member keeps for its log, and the deletions that it accepts even without any.
pub(super) const FLOOR_BYTES: u64 = 2 << 20;
const OVERDRAFT_BYTES: u64 = 1 << 20;

/// The disk space for deletions, which all keyspaces and ranges of a member share.
#[derive(Debug, Default)]
pub struct SpaceClaims {
    claimed: AtomicU64,
    /// The least room for deletions at another member; 0 if none is known.
    peer_room: AtomicU64,
    /// The room of each other member that is known.
    peers: Mutex<BTreeMap<NodeId, u64>>,
}

impl SpaceClaims {
    fn peers(&self) -> MutexGuard<'_, BTreeMap<NodeId, u64>> {
        self.peers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes the free bytes of the other members. A member that cannot apply a deletion cannot apply the compaction after it either.
    pub fn set_peers_free(&self, mut peers: BTreeMap<NodeId, u64>) {
        peers
            .values_mut()
            .for_each(|free| *free = free.saturating_sub(FLOOR_BYTES).max(OVERDRAFT_BYTES));
        self.peer_room.store(
            peers.values().copied().min().unwrap_or(0),
            Ordering::Relaxed,
        );
        *self.peers() = peers;
    }

    /// Whether another member has this much room, as far as is known.
    #[must_use]
    pub fn peer_has_room(&self, member: NodeId, bytes: u64) -> bool {
        self.peers().get(&member).is_none_or(|room| bytes <= *room)
    }

    /// Whether the other members with a full disk leave no majority.
    #[must_use]
    pub fn are_most_peers_full(&self) -> bool {
        let peers = self.peers();
        2 * peers
            .values()
            .filter(|room| **room == OVERDRAFT_BYTES)
            .count()
            > peers.len()
    }

    /// Whether the disk of another member is full, or nearly.
    #[must_use]
    pub fn is_peer_short(&self) -> bool {
        self.peer_room() < SHORT_BYTES
    }

    pub(super) fn claimed(&self) -> u64 {
        self.claimed.load(Ordering::Relaxed)
    }

    /// The free bytes of the fullest other member.
    #[must_use]
    pub fn peer_room(&self) -> u64 {
        match self.peer_room.load(Ordering::Relaxed) {
            0 => u64::MAX,
            room => room,
        }
    }

    /// An empty claim.
    pub(crate) fn start(self: &Arc<Self>) -> SpaceClaim {
        SpaceClaim {
            all: Arc::clone(self),
            bytes: 0,
        }
    }
}

/// Disk space that is promised to a delete in flight. Drop it once the command has its outcome.
#[derive(Debug)]
pub struct SpaceClaim {
    all: Arc<SpaceClaims>,
    bytes: u64,
}

impl SpaceClaim {
    /// False if all claims together then exceed `room`.
    pub(crate) fn grow(&mut self, bytes: u64, room: u64) -> bool {
        self.bytes += bytes;
        self.all.claimed.fetch_add(bytes, Ordering::Relaxed) + bytes <= room
    }
}

impl Drop for SpaceClaim {
    fn drop(&mut self) {
        self.all.claimed.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
