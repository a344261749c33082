//! The durations of the last syncs, by which the cluster recognises a slow disk.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use flotilla_keyspace::durations::Durations;

const KEPT: usize = 9;

/// How long things take, as those that do them tell.
#[derive(Default)]
pub struct Counters {
    /// The last few syncs of the log.
    pub last_syncs: SyncTimes,
    pub(crate) syncs: Durations,
    pub(crate) flushes: Durations,
    /// The program's own writes.
    pub puts: Arc<Durations>,
}

/// The durations of the last few syncs.
#[derive(Default)]
pub struct SyncTimes(Mutex<VecDeque<Duration>>);

impl SyncTimes {
    pub(crate) fn observe(&self, took: Duration) {
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        last.truncate(KEPT - 1);
        last.push_front(took);
    }

    /// The median, so that a few slow syncs do not count.
    pub fn typical(&self) -> Option<Duration> {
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
