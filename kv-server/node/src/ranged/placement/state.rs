//! The state that the placement tasks of one store share.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use raft_log::GroupId;

use super::census::Census;
use crate::ranged::chore::Chore;
use crate::ranged::disk::Disk;
use crate::ranged::map::Touched;

#[derive(Default)]
pub(in crate::ranged) struct Placement {
    /// The ranges that `holding` has to compare with the directory.
    pub(super) unreconciled: Mutex<Touched>,
    /// The ranges whose rows the census has not seen.
    pub(super) uncounted: Mutex<Touched>,
    /// Empty unless this store leads the directory.
    pub(super) census: Mutex<Census>,
    /// The ranges that are led here and need a new size.
    pub(super) unmeasured: Mutex<BTreeSet<GroupId>>,
    /// The replicas that may be sealed.
    pub(super) sealed: Mutex<BTreeSet<GroupId>>,
    pub(in crate::ranged) highest_group: AtomicU64,
    /// The last read of the directory failed.
    pub(in crate::ranged) has_read_failed: AtomicBool,
    /// The balancer has found small neighbours that have not been quiet for long enough.
    pub(super) awaits_merge: AtomicBool,
    pub(super) reporting: Chore,
    pub(super) measuring: Chore,
    pub(super) merging: Chore,
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Placement {
    pub(in crate::ranged) fn new(disk: &Disk) -> Self {
        let marked = disk.engine.marks().into_iter().map(|mark| mark.group.0);
        Self {
            highest_group: marked.max().unwrap_or(0).into(),
            ..Self::default()
        }
    }

    /// Records changes of the directory.
    pub(in crate::ranged) fn touch(&self, touched: &Touched) {
        lock(&self.unreconciled).add(touched);
        lock(&self.uncounted).add(touched);
    }

    /// Records that this store has a new log or state of a range.
    pub(in crate::ranged) fn touch_replica(&self, group: GroupId) {
        self.highest_group.fetch_max(group.0, Ordering::Relaxed);
        lock(&self.unreconciled).ranges.insert(group);
    }
}
