//! Keeps the splits and moves of a range from overlapping.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};

use raft_log::GroupId;

/// The ranges that a split or a step of a move is being decided for: one at a time.
#[derive(Default)]
pub(super) struct Reshaping(Arc<Mutex<BTreeSet<GroupId>>>);

/// The turn of one range, until it is dropped.
pub(super) struct Turn(Arc<Mutex<BTreeSet<GroupId>>>, GroupId);

impl Reshaping {
    pub(super) fn turn(&self, range: GroupId) -> Option<Turn> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.insert(range).then(|| Turn(Arc::clone(&self.0), range))
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.remove(&self.1);
    }
}
