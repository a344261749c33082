//! When failed background work is tried again.

use std::time::Duration;

const PAUSE_MIN: Duration = Duration::from_millis(100);
/// Short, so that writes resume soon after a full disk has room again.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// After so many failures in a row, about five seconds, an error counts as lasting.
const FAILURES_LASTING: u32 = 8;

/// The state of one kind of work. Each kind has its own, so that a merge without room does not delay a flush that has room.
#[derive(Default)]
pub(super) struct Retry {
    failures: u32,
    due: Duration,
}

impl Retry {
    pub(super) fn has_failed(&self) -> bool {
        self.failures > 0
    }

    pub(super) fn is_lasting(&self) -> bool {
        self.failures >= FAILURES_LASTING
    }

    /// The end of the pause, unless it is over.
    pub(super) fn pause_end(&self, now: Duration) -> Option<Duration> {
        (self.due > now).then_some(self.due)
    }

    pub(super) fn fail(&mut self, now: Duration) {
        self.due = now + PAUSE_MAX.min(PAUSE_MIN * (1 << self.failures.min(4)));
        self.failures = self.failures.saturating_add(1);
    }

    /// Ends the pause, because there may be room now.
    pub(super) fn hurry(&mut self) {
        self.due = Duration::ZERO;
    }

    pub(super) fn succeed(&mut self) {
        *self = Self::default();
    }
}
