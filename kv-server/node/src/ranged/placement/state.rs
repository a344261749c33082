//! The placement service: its state, and the events that wake its tasks.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use flotilla_sql_store::Pending;
use multiraft::ranged::{Leader, MarkBudget};
use raft_log::GroupId;

use super::census::Census;
use super::growth::Growth;
use super::reshaping::Reshaping;
use super::{balance, merging, moves, reconciler};
use crate::ranged::checks::{Checks, hashes};
use crate::ranged::chore::Chore;
use crate::ranged::map::Touched;
use crate::ranged::shared::{Listener, Shared};
use crate::ranged::uploads::upkeep;
use crate::ranged::{locks, oracle, replica};
use flotilla_keyspace::mvcc::range::{MAP_GROUP, RangeStore};

/// Ranges whose timestamp cache has single keys at a time, at 64 KiB each.
const MARKED_RANGES: usize = 512;

/// Starts, moves, splits, merges and removes replicas. Each [`Chore`] is one background task.
pub(in crate::ranged) struct Placement {
    pub(super) shared: Arc<Shared>,
    pub(super) checks: Arc<Checks>,
    budget: MarkBudget,
    /// The ranges that the reconciler has to compare with the directory.
    pub(super) unreconciled: Mutex<Touched>,
    /// The ranges whose rows the census has not seen.
    pub(super) uncounted: Mutex<Touched>,
    /// Empty unless this store leads the directory.
    pub(super) census: Mutex<Census>,
    /// The ranges that are led here and need a new size.
    pub(super) unmeasured: Mutex<BTreeSet<GroupId>>,
    /// The replicas that may be sealed.
    pub(super) sealed: Mutex<BTreeSet<GroupId>>,
    /// The ranges that may have an open split, for each of which a task runs.
    splitting: Mutex<BTreeSet<GroupId>>,
    pub(super) reshaping: Reshaping,
    growth: Mutex<Growth>,
    /// The balancer has found small neighbours that have not been quiet for long enough.
    pub(super) awaits_merge: AtomicBool,
    pub(super) tasks: Tasks,
}

#[derive(Default)]
pub(super) struct Tasks {
    pub(super) reconciling: Chore,
    pub(super) sweeping: Chore,
    pub(super) moving: Chore,
    pub(super) balancing: Chore,
    pub(super) zoning: Chore,
    pub(super) reporting: Chore,
    pub(super) measuring: Chore,
    pub(super) merging: Chore,
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Placement {
    pub(in crate::ranged) fn new(shared: &Arc<Shared>, checks: &Arc<Checks>) -> Self {
        Self {
            shared: Arc::clone(shared),
            checks: Arc::clone(checks),
            budget: MarkBudget::new(MARKED_RANGES),
            unreconciled: Mutex::default(),
            uncounted: Mutex::default(),
            census: Mutex::default(),
            unmeasured: Mutex::default(),
            sealed: Mutex::default(),
            splitting: Mutex::default(),
            reshaping: Reshaping::default(),
            growth: Mutex::default(),
            awaits_merge: AtomicBool::new(false),
            tasks: Tasks::default(),
        }
    }

    /// Asks for another round of a chore, and spawns its task unless that is running.
    pub(super) fn wish<F>(self: &Arc<Self>, chore: &Chore, task: fn(Arc<Self>) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        if chore.wish() {
            self.shared.runtime.spawn(Box::pin(task(Arc::clone(self))));
        }
    }

    pub(super) fn splitting(&self) -> MutexGuard<'_, BTreeSet<GroupId>> {
        lock(&self.splitting)
    }

    /// Whether the members of a group are to be those of the cluster now. They stay during a split, since the right half needs their votes.
    pub(in crate::ranged) fn follows_cluster(&self, range: GroupId) -> bool {
        !self.shared.is_placed(range) && !self.splitting().contains(&range)
    }

    /// Records that this store has a new log or state of a range.
    pub(super) fn touch_replica(&self, group: GroupId) {
        (self.shared.highest_group).fetch_max(group.0, Ordering::Relaxed);
        lock(&self.unreconciled).ranges.insert(group);
    }

    /// Serves a range, or the directory, whose group has joined the host.
    pub(in crate::ranged) fn add(self: &Arc<Self>, group: GroupId, store: &Arc<RangeStore>) {
        let replica = replica::RangePlace::new(&self.shared, group, store);
        self.touch_replica(group);
        hashes::follow(&self.checks, group, store);
        if group == MAP_GROUP {
            let weak = Arc::downgrade(self);
            store.on_change(Box::new(move || {
                if let Some(placement) = weak.upgrade() {
                    placement.shared.directory.invalidate();
                    placement.wake();
                }
            }));
            oracle::start(&self.shared, replica.place.clone());
        }
        let leader = Leader::new(replica, self.budget.clone());
        self.shared.set_held(group, Some(Arc::new(leader)));
        if group != MAP_GROUP {
            self.follow_splits(group, store);
            upkeep::follow(&self.shared, group, store);
        }
        if self.shared.held(MAP_GROUP).is_some() {
            self.wake();
        }
    }

    /// A range has left the host.
    pub(super) fn forget(&self, group: GroupId) {
        self.shared.set_held(group, None);
        self.checks.forget(group);
    }

    /// Wakes the tasks that follow the directory and this store's replicas. Does not block.
    fn wake(self: &Arc<Self>) {
        reconciler::wish(self);
        merging::wish(self);
        moves::wish(self);
        balance::wish(self);
        locks::wish(&self.shared);
    }

    pub(in crate::ranged) fn members_changed(self: &Arc<Self>) {
        if self.shared.held(MAP_GROUP).is_some() {
            balance::wish(self);
        }
    }
}

impl Listener for Placement {
    fn directory_changed(&self, touched: &Touched) {
        lock(&self.unreconciled).add(touched);
        lock(&self.uncounted).add(touched);
    }

    fn history_round(self: Arc<Self>, is_first: bool) -> Pending<'static, ()> {
        Box::pin(async move {
            let earlier = std::mem::take(&mut *lock(&self.growth));
            let mut growth = if is_first { Growth::default() } else { earlier };
            growth.look(&self).await;
            *lock(&self.growth) = growth;
        })
    }
}
