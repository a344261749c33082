//! A store's state of corruption checks: the ranges that are due, and the last hash of each replica.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use raft_log::{GroupId, Index};

use crate::ranged::Shared;
use crate::ranged::chore::Chore;
use flotilla_keyspace::mvcc::range::RangeView;
use flotilla_proto::peer::CheckAnswer;

/// The corruption checks and repairs of this member's replicas.
pub(in crate::ranged) struct Checks {
    pub(super) shared: Arc<Shared>,
    pub(super) hashes: Hashes,
    pub(super) running: Chore,
    pub(super) repairing: Chore,
    /// The ranges to compare while this store leads them, each with the time since which it has been due.
    due: Mutex<BTreeMap<GroupId, Instant>>,
    /// By `Outcome`.
    pub(super) outcomes: [AtomicU64; 3],
}

impl Checks {
    pub(in crate::ranged) fn new(shared: &Arc<Shared>) -> Self {
        Self {
            shared: Arc::clone(shared),
            hashes: Hashes::default(),
            running: Chore::default(),
            repairing: Chore::default(),
            due: Mutex::default(),
            outcomes: Default::default(),
        }
    }

    /// Drops the hash of a replica that has left this member.
    pub(in crate::ranged) fn forget(&self, range: GroupId) {
        self.hashes.lock().remove(&range);
    }

    pub(super) fn due(&self) -> MutexGuard<'_, BTreeMap<GroupId, Instant>> {
        self.due.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The last check of each replica.
#[derive(Default)]
pub(super) struct Hashes {
    last: Mutex<BTreeMap<GroupId, Checked>>,
    pub(super) hashing: Chore,
}

pub(super) struct Checked {
    pub(super) index: Index,
    pub(super) at: Instant,
    /// The state as of the entry, until its turn comes.
    pub(super) view: Option<RangeView>,
    pub(super) answer: CheckAnswer,
}

impl Hashes {
    pub(super) fn lock(&self) -> MutexGuard<'_, BTreeMap<GroupId, Checked>> {
        self.last.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The index of the last `Check` that a replica has applied in this process, and when it did.
    pub(super) fn last(&self, range: GroupId) -> Option<(Index, Instant)> {
        self.lock().get(&range).map(|last| (last.index, last.at))
    }

    /// The state that has waited longest.
    pub(super) fn next(&self) -> Option<(GroupId, RangeView)> {
        let mut all = self.lock();
        let waiting = all.iter_mut().filter(|(_, last)| last.view.is_some());
        let (range, last) = waiting.min_by_key(|(_, last)| last.at)?;
        Some((*range, last.view.take()?))
    }
}
