//! The traces of restores, as the state machine publishes them to readers.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use raft_log::Index;

/// Leftovers of restored archives, for the leader, which removes them.
#[derive(Debug, Default)]
pub(crate) struct Restores {
    pub(super) filled: AtomicU64,
    pub(super) has_leftovers: AtomicBool,
}

impl Restores {
    pub(super) fn tell(&self, filled: Index, has_leftovers: bool) {
        self.filled.store(filled.0, Ordering::Relaxed);
        self.has_leftovers.store(has_leftovers, Ordering::Relaxed);
    }
}
