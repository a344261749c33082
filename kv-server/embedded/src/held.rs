//! The snapshots that a program holds, and since when: each keeps tables on disk.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// By numbers that grow, so the first is the oldest.
#[derive(Debug, Default)]
pub(crate) struct Held(Mutex<BTreeMap<u64, Instant>>);

#[expect(
    clippy::disallowed_methods,
    reason = "for people; nothing that is stored depends on it"
)]
impl Held {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Instant>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Gives the number for [`Self::end`].
    pub(crate) fn begin(&self) -> u64 {
        let mut all = self.lock();
        let number = all.keys().next_back().map_or(0, |last| last + 1);
        all.insert(number, Instant::now());
        number
    }

    pub(crate) fn end(&self, number: u64) {
        self.lock().remove(&number);
    }

    /// The age of the oldest.
    pub(crate) fn longest(&self) -> Option<Duration> {
        self.lock().values().next().map(Instant::elapsed)
    }
}
