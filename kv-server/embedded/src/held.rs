//! The snapshots that a program holds, and since when: each keeps tables on disk.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// By numbers that grow, so the first is the oldest.
#[derive(Debug, Default)]
pub(crate) struct Held(Mutex<VecDeque<(u64, Instant)>>);

#[expect(
    clippy::disallowed_methods,
    reason = "for people; nothing that is stored depends on it"
)]
impl Held {
    fn lock(&self) -> MutexGuard<'_, VecDeque<(u64, Instant)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Gives the number for [`Self::end`].
    pub(crate) fn begin(&self) -> u64 {
        let mut all = self.lock();
        let number = all.back().map_or(0, |last| last.0 + 1);
        all.push_back((number, Instant::now()));
        number
    }

    pub(crate) fn end(&self, number: u64) {
        let mut all = self.lock();
        let at = all.partition_point(|held| held.0 < number);
        all.remove(at);
    }

    /// The age of the oldest.
    pub(crate) fn longest(&self) -> Option<Duration> {
        self.lock().front().map(|held| held.1.elapsed())
    }
}
