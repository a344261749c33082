//! Delays a group commit until the writers of the previous one are back.
//!
//! Threads that write in a loop otherwise split into two groups that take turns, and each write waits for two syncs. The delay is shorter
//! than a sync, and becomes rare if the writers do not return in time.

use std::time::Duration;

/// The thread that waits keeps its core busy.
const DELAY_MAX: Duration = Duration::from_micros(200);
/// A faster sync, or a deferred one, costs less than the wait.
const SYNC_MIN: Duration = Duration::from_micros(30);
/// After repeated waits in vain, only one commit in 2 to this power waits.
const MISSES_MAX: u32 = 7;

/// Its counts are those of all proposals that callers have queued, and its times count from the host's start.
#[derive(Default)]
pub struct Gather {
    /// The count at the start of the last sync.
    covered: u64,
    /// The count once each writer of that sync has proposed again.
    expected: u64,
    delay: Duration,
    until: Duration,
    misses: u32,
    skips: u32,
}

impl Gather {
    /// Records a sync, with the counts before and after it.
    pub fn synced(&mut self, before: u64, after: u64, took: Duration) {
        let writers = before - std::mem::replace(&mut self.covered, before);
        let waits = self.skips == 0 && took >= SYNC_MIN;
        self.expected = if waits { after + writers } else { 0 };
        (self.delay, self.skips) = (took.min(DELAY_MAX), self.skips.saturating_sub(1));
    }

    /// The writers of the last sync have their results.
    pub fn responded(&mut self, now: Duration) {
        self.until = now + std::mem::take(&mut self.delay);
    }

    /// Whether writers of the last sync are still missing at this count.
    #[inline]
    pub fn expects_more_than(&self, count: u64) -> bool {
        count < self.expected
    }

    /// Whether the next commit should start now.
    pub fn is_over(&mut self, count: u64, now: Duration) -> bool {
        if !self.expects_more_than(count) {
            if self.expected > 0 {
                self.misses = 0;
            }
        } else if now < self.until {
            return false;
        } else {
            self.skips = (1 << self.misses) - 1;
            self.misses = MISSES_MAX.min(self.misses + 1);
        }
        self.expected = 0;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many of 1,000 commits wait, when `back` of their writers return in time.
    fn waits(writers: u64, back: u64, sync: Duration) -> usize {
        let mut gather = Gather::default();
        let waits = |round: &u64| {
            let (count, now) = (round * writers, Duration::from_secs(*round));
            gather.synced(count, count, sync);
            gather.responded(now);
            let waits = !gather.is_over(count + 1, now);
            assert!(gather.is_over(count + back, now + sync.min(DELAY_MAX)));
            waits
        };
        (1..=1_000).filter(waits).count()
    }

    #[test]
    fn commit_waits_only_for_writers_that_return() {
        let sync = Duration::from_millis(5);
        assert_eq!(waits(16, 16, sync), 1_000);
        assert!((5..20).contains(&waits(16, 3, sync)));
        assert_eq!(waits(1, 1, sync), 0);
        assert_eq!(waits(16, 16, Duration::from_micros(3)), 0);
    }
}
