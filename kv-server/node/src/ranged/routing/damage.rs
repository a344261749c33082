//! Ends the retries of a request that needs damaged rows of a range's only replica, and names the file.
//!
//! A leader that cannot read responds like one that has lost its leadership, and the coordinator retries. So a request looks at the replica
//! itself. It gives up once several of its attempts have each coincided with a new failure there.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use multiraft::ranged::Refusal;
use raft_log::GroupId;

use crate::ranged::Shared;
use flotilla_keyspace::ranged::RangedError;

/// The first failure turns correction on, and some may be those of other requests.
const FAILURES_MAX: u32 = 4;

/// The failures that one request has seen.
#[derive(Default)]
pub(in crate::ranged) struct Damage {
    /// Their number, and the last one.
    seen: Mutex<(u32, Option<Arc<RangedError>>)>,
    /// A range has accepted a part of the request.
    pub(super) has_written: AtomicBool,
}

impl Damage {
    fn seen(&self) -> MutexGuard<'_, (u32, Option<Arc<RangedError>>)> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Called after a range has given no result.
    #[cold]
    pub(in crate::ranged) fn check(&self, ranges: &Shared, range: GroupId) {
        let is_only_voter =
            || (ranges.handle.status(range)).is_some_and(|one| one.voters == [one.node]);
        let held = ranges.held(range).filter(|_| is_only_voter());
        let Some(new) = held.and_then(|held| held.ground().place.store.damage()) else {
            return;
        };
        let mut seen = self.seen();
        if !seen.1.as_ref().is_some_and(|last| Arc::ptr_eq(last, &new)) {
            *seen = (seen.0 + 1, Some(new));
        }
    }

    pub(super) fn is_lasting(&self) -> bool {
        self.seen().0 >= FAILURES_MAX
    }

    /// The error that replaces a refusal, if damage has caused it and nothing was written.
    pub(in crate::ranged) fn explain(&self, refusal: &Refusal) -> Option<RangedError> {
        let is_cause = match refusal {
            Refusal::NoLeader => true,
            Refusal::Unknown => self.is_lasting() && !self.has_written.load(Relaxed),
            _ => false,
        };
        self.seen().1.as_deref().filter(|_| is_cause).cloned()
    }
}
