//! What clients see: writes that were saved, reads, and how long nothing was saved.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::accounts::Accounts;

/// One bar of the strip.
pub(super) const BAR: Duration = Duration::from_millis(250);
/// Bars that are kept: a minute.
pub(super) const BARS_MAX: usize = 240;
/// A shorter time without a saved write is no gap.
const GAP: Duration = Duration::from_millis(700);
/// The demo looks at the time more often than this, unless it was stopped itself: by Ctrl-Z, or with its computer.
pub(super) const STOPPED: Duration = Duration::from_secs(1);

/// What happened within one bar.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Bar {
    pub(super) saved: u32,
    pub(super) read: u32,
    /// Writes were due, and none was saved.
    pub(super) waits: bool,
    /// A gap of so many milliseconds ended.
    pub(super) gap_ms: u32,
}

/// See the module.
#[derive(Clone, Debug)]
pub(super) struct Seen {
    /// Writes in a second.
    pub(super) rate: u32,
    pub(super) saved: u64,
    /// Writes without an answer: nobody was told that they are saved.
    pub(super) unanswered: u64,
    pub(super) lost: u64,
    pub(super) stale: u64,
    /// The longest time in which writes were due and none was saved.
    pub(super) longest: Duration,
    /// The last such time that was a gap, and when it ended.
    pub(super) gap: Option<(Duration, Instant)>,
    /// The newest read of the accounts, once there is a bank.
    pub(super) accounts: Option<Accounts>,
    /// Transfers that the user asked for.
    pub(super) transfers: usize,
    /// The last sum of the accounts that differed from the first.
    pub(super) wrong_sum: Option<i64>,
    pub(super) bars: VecDeque<Bar>,
    /// When the newest bar began.
    bar_from: Instant,
    /// The first write that was due since the last one was saved.
    waits_since: Option<Instant>,
    /// When the demo looked at the time last.
    awake: Instant,
}

impl Seen {
    pub(super) fn new() -> Self {
        Self {
            rate: 0,
            saved: 0,
            unanswered: 0,
            lost: 0,
            stale: 0,
            longest: Duration::ZERO,
            gap: None,
            accounts: None,
            transfers: 0,
            wrong_sum: None,
            bars: VecDeque::from([Bar::default()]),
            bar_from: Instant::now(),
            waits_since: None,
            awake: Instant::now(),
        }
    }

    /// Notes that the demo runs. Nobody waited while it did not.
    pub(super) fn wake(&mut self, now: Instant) {
        if now.saturating_duration_since(self.awake) > STOPPED {
            self.waits_since = None;
        }
        self.awake = now;
    }

    /// The bar of this moment.
    pub(super) fn bar(&mut self, now: Instant) -> &mut Bar {
        self.wake(now);
        while now.saturating_duration_since(self.bar_from) >= BAR {
            self.bar_from += BAR;
            if self.bars.len() == BARS_MAX {
                self.bars.pop_front();
            }
            let waits = self
                .waits_since
                .is_some_and(|since| since + GAP < self.bar_from);
            self.bars.push_back(Bar {
                waits,
                ..Bar::default()
            });
        }
        self.bars.back_mut().expect("there is always one")
    }

    /// A write is due.
    pub(super) fn due(&mut self, at: Instant) {
        self.waits_since.get_or_insert(at);
    }

    /// A write was saved. Returns the time without one, if that was a gap.
    pub(super) fn saved(&mut self, now: Instant) -> Option<Duration> {
        self.saved += 1;
        self.bar(now).saved += 1;
        let waited = now.saturating_duration_since(self.waits_since.take()?);
        self.longest = self.longest.max(waited);
        let gap = Some(waited).filter(|waited| *waited >= GAP);
        if let Some(gap) = gap {
            self.gap = Some((gap, now));
            self.bar(now).gap_ms = u32::try_from(gap.as_millis()).unwrap_or(u32::MAX);
        }
        gap
    }

    /// No more writes are due: nobody waits.
    pub(super) fn pause(&mut self) {
        self.waits_since = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_in_which_writes_were_due_and_none_was_saved_is_a_gap() {
        let mut seen = Seen::new();
        let begun = seen.bar_from;
        let at = |ms| begun + Duration::from_millis(ms);
        for ms in [0, 500, 1_000] {
            seen.due(at(ms));
            assert_eq!(seen.saved(at(ms + 2)), None);
        }
        seen.due(at(1_500));
        seen.due(at(2_000));
        seen.wake(at(2_000));
        assert_eq!(seen.saved(at(2_800)), Some(Duration::from_millis(1_300)));
        assert_eq!(seen.saved(at(2_801)), None);
        assert_eq!((seen.saved, seen.longest.as_millis()), (5, 1_300));
        let waits: Vec<_> = seen.bars.iter().map(|bar| u8::from(bar.waits)).collect();
        assert_eq!(waits, [0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 1, 1]);
        seen.due(at(3_000));
        seen.pause();
        assert_eq!(seen.saved(at(3_700)), None);
        // The demo was stopped, so nobody waited.
        seen.due(at(3_800));
        assert_eq!(seen.saved(at(9_000)), None);
    }
}
