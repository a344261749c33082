//! One limit for the recent changes that all keyspaces of a process keep in memory.

use std::panic::RefUnwindSafe;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError, Weak};

/// The recent changes of one keyspace.
pub(crate) trait Recent: Send + Sync + RefUnwindSafe {
    fn held_bytes(&self) -> usize;

    /// Evicts the oldest changes.
    fn shrink_to(&self, bytes: usize);
}

/// When the keyspaces exceed it together, the one with the most bytes loses its oldest changes.
#[derive(Debug)]
pub struct EventBudget {
    bytes_max: usize,
    /// At least the bytes that all keyspaces hold.
    bytes: AtomicUsize,
    users: Mutex<Vec<Weak<dyn Recent>>>,
}

impl EventBudget {
    /// A budget that nobody uses yet.
    #[must_use]
    pub fn new(bytes_max: usize) -> Arc<Self> {
        Arc::new(Self {
            bytes_max,
            bytes: AtomicUsize::new(0),
            users: Mutex::default(),
        })
    }

    pub(crate) fn join(&self, user: Weak<dyn Recent>) {
        let mut users = self.users.lock().unwrap_or_else(PoisonError::into_inner);
        users.retain(|user| user.strong_count() > 0);
        users.push(user);
    }

    /// Counts new changes. The caller must not hold the lock of its ring.
    #[inline]
    pub(crate) fn grow(&self, bytes: usize) {
        // The slack spreads the cost of a recount over many changes.
        if self.bytes.fetch_add(bytes, Relaxed) + bytes > self.bytes_max + self.bytes_max / 16 {
            self.enforce();
        }
    }

    #[cold]
    fn enforce(&self) {
        let users = self.users.lock().unwrap_or_else(PoisonError::into_inner);
        self.bytes.store(0, Relaxed);
        let users = users.iter().filter_map(Weak::upgrade);
        let mut held: Vec<_> = users.map(|user| (user.held_bytes(), user)).collect();
        let mut total: usize = held.iter().map(|(bytes, _)| bytes).sum();
        while total > self.bytes_max {
            let largest = held.iter_mut().max_by_key(|(bytes, _)| *bytes);
            let (bytes, user) = largest.expect("somebody holds the bytes");
            let cut = (total - self.bytes_max).min(bytes.div_ceil(2));
            (*bytes, total) = (*bytes - cut, total - cut);
            user.shrink_to(*bytes);
        }
        self.bytes.fetch_add(total, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consul::{Change, Changes};
    use crate::mvcc::{Event, EventKind, EventSink, RevisionEvents};
    use crate::watch::WatchHub;

    #[test]
    fn keyspaces_of_both_kinds_stay_within_one_budget_and_all_keep_changes() {
        let (budget, mut all) = (EventBudget::new(160_000), Vec::<Arc<dyn Recent>>::new());
        for _ in 0..10 {
            let (hub, changes) = (Arc::new(WatchHub::new()), Arc::new(Changes::default()));
            hub.share(&budget);
            changes.share(&budget);
            all.extend([hub.clone() as Arc<dyn Recent>, changes.clone()]);
            for revision in 1..1_000_i64 {
                let (kind, kv) = (EventKind::Put, Default::default());
                let events = vec![Event { kind, kv }];
                hub.publish(&[Arc::new(RevisionEvents { revision, events })]);
                let (index, topics) = (revision.unsigned_abs(), None);
                changes.publish([Change { index, topics }]);
                assert!(all.iter().map(|one| one.held_bytes()).sum::<usize>() <= 170_000);
            }
        }
        assert!(all.iter().all(|one| one.held_bytes() > 2_000));
    }
}
