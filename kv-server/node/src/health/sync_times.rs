//! The durations of the last syncs, by which the cluster recognises a slow disk.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

const KEPT: usize = 9;

#[derive(Default)]
pub(crate) struct SyncTimes(Mutex<VecDeque<Duration>>);

impl SyncTimes {
    pub(crate) fn observe(&self, took: Duration) {
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        last.truncate(KEPT - 1);
        last.push_front(took);
    }

    /// The median, so that a few slow syncs do not count.
    pub(crate) fn typical(&self) -> Option<Duration> {
        let last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_upper_half =
            |time: &Duration| last.iter().filter(|other| *other <= time).count() > KEPT / 2;
        last.iter()
            .copied()
            .filter(is_upper_half)
            .min()
            .filter(|_| last.len() == KEPT)
    }
}
