//! The effects on leases and users of the committed entries that a paused state machine has not applied.
//!
//! Another member may have applied those entries already. The leader may still renew a lease that none of them can end, if the lease has
//! no checkpoint after them: whoever counts it next starts from its full TTL. A backlog describes one applied state, so the state machine
//! clears it whenever it applies an entry.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Names only leases that exist in the applied state.
#[derive(Debug, Default)]
pub(crate) struct Effects {
    pub(crate) may_end: BTreeSet<i64>,
    pub(crate) may_end_all: bool,
    /// Whether a lease may have a checkpoint afterwards, if an entry says anything about that.
    pub(crate) has_checkpoint: BTreeMap<i64, bool>,
    pub(super) changes_users: bool,
}

/// See the module. Read it in the callback of a preview barrier, which runs between two applies.
#[derive(Debug, Default)]
pub struct Backlog(Mutex<Option<Effects>>);

impl Backlog {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Option<Effects>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn clear(&self) {
        *self.lock() = None;
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.lock().is_none()
    }

    pub(crate) fn changes_users(&self) -> bool {
        self.lock().as_ref().is_some_and(|all| all.changes_users)
    }
}

#[cfg(feature = "full")]
impl Effects {
    pub(crate) fn may_end(&self, id: i64) -> bool {
        self.may_end_all || self.may_end.contains(&id)
    }
}
