//! Counts the disk space that a member's deletions in flight will take.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// With less room, the engine may be unable to start its ordinary merges.
pub(super) const SHORT_BYTES: u64 = 32 << 20;
/// The free space that a member keeps for its log, and the deletions that it accepts even without any.
pub(super) const FLOOR_BYTES: u64 = 2 << 20;
const OVERDRAFT_BYTES: u64 = 1 << 20;

/// The disk space for deletions, which all keyspaces and ranges of a member share.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct SpaceClaims {
    claimed: AtomicU64,
    /// The least room for deletions at another member; 0 if none is known.
    peer_room: AtomicU64,
}

impl SpaceClaims {
    /// Takes the free bytes of the fullest other member. A member that cannot apply a deletion cannot apply the compaction after it either.
    pub fn set_peers_free(&self, bytes: Option<u64>) {
        let room = bytes.map(|free| free.saturating_sub(FLOOR_BYTES).max(OVERDRAFT_BYTES));
        self.peer_room.store(room.unwrap_or(0), Ordering::Relaxed);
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
#[doc(hidden)]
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
