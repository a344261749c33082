//! The slowest calls of the last hour, and how long the log's syncs took meanwhile.
//!
//! A call that is quick costs one comparison. The hour goes by in slots, each with a few calls, so that one bad minute does not hide the
//! rest of the hour.
#![expect(
    clippy::disallowed_methods,
    reason = "the time of day is for people who look at the list; nothing depends on it"
)]

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use raft_log::sort::ColdSort;
use serde::Serialize;
use tokio::time::Instant;

use crate::pb::etcdserverpb::RangeResponse;
use crate::server::methods::Call;

/// Shorter calls are not slow.
const LEAST: Duration = Duration::from_millis(10);
/// Shorter syncs explain nothing.
const SYNC_LEAST: Duration = Duration::from_millis(3);
/// Syncs that are remembered for calls that are still under way.
const SYNCS_MAX: usize = 256;
/// What is told covers the last 50 to 60 minutes.
const SLOT: Duration = Duration::from_secs(600);
const SLOTS: usize = 6;
/// Calls that are kept of each slot.
const CALLS_MAX: usize = 20;

/// See the module.
pub(in crate::server) struct SlowCalls {
    started: Instant,
    kept: Mutex<Kept>,
}

#[derive(Default)]
struct Kept {
    /// When each sync ended, and how long it took.
    syncs: VecDeque<(Instant, Duration)>,
    /// The number of each slot with its calls; the oldest first.
    slots: VecDeque<(u64, Vec<SlowCall>)>,
}

/// A call that took long.
#[derive(Clone, Debug, PartialEq)]
struct SlowCall {
    call: Call,
    ended: Instant,
    took: Duration,
    sync: Duration,
    read: Option<Read>,
}

/// What a range has read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::server) struct Read {
    pub(in crate::server) keys: u64,
    pub(in crate::server) bytes: u64,
}

impl Read {
    /// What the answer to a range has, `written` bytes of which are not in itself.
    pub(in crate::server) fn of(listed: &RangeResponse, limit: i64, written: usize) -> Self {
        let (count, limit) = (
            listed.count.max(0),
            if limit > 0 { limit } else { i64::MAX },
        );
        let values = listed.kvs.iter().map(|kv| kv.key.len() + kv.value.len());
        Self {
            keys: count.min(limit).cast_unsigned(),
            bytes: (written + values.sum::<usize>()) as u64,
        }
    }
}

/// A call as it is told: times since 1970 in seconds, durations in milliseconds.
#[derive(Debug, Serialize)]
pub(super) struct Told {
    at: f64,
    took_ms: f64,
    call: &'static str,
    /// The longest sync of the log while it ran; 0 where all were short.
    sync_ms: f64,
    keys: Option<u64>,
    bytes: Option<u64>,
}

impl SlowCalls {
    pub(in crate::server) fn new() -> Self {
        Self {
            started: Instant::now(),
            kept: Mutex::default(),
        }
    }

    /// A sync of the log ended now.
    pub(in crate::server) fn synced(&self, took: Duration) {
        if took < SYNC_LEAST {
            return;
        }
        let mut kept = self.kept.lock().unwrap_or_else(PoisonError::into_inner);
        if kept.syncs.len() == SYNCS_MAX {
            kept.syncs.pop_front();
        }
        kept.syncs.push_back((Instant::now(), took));
    }

    /// A call ended now; `read` is asked if it was slow.
    pub(in crate::server) fn took(
        &self,
        call: Call,
        took: Duration,
        read: impl FnOnce() -> Option<Read>,
    ) {
        if took >= LEAST {
            self.note(call, took, read(), Instant::now());
        }
    }

    fn note(&self, call: Call, took: Duration, read: Option<Read>, ended: Instant) {
        let mut kept = self.kept.lock().unwrap_or_else(PoisonError::into_inner);
        let Kept { syncs, slots } = &mut *kept;
        let number = self.slot(ended);
        if slots.back().is_none_or(|(newest, _)| *newest < number) {
            slots.push_back((number, Vec::with_capacity(CALLS_MAX)));
            while slots.len() > SLOTS {
                slots.pop_front();
            }
        }
        let Some((_, calls)) = slots.back_mut() else {
            return;
        };
        let place = match calls.len() < CALLS_MAX {
            true => None,
            false => {
                let quickest = calls.iter().enumerate().min_by_key(|(_, one)| one.took);
                let Some((place, _)) = quickest.filter(|(_, one)| one.took < took) else {
                    return;
                };
                Some(place)
            }
        };
        let begun = ended.checked_sub(took).unwrap_or(ended);
        let during = syncs.iter().filter(|(ended, _)| *ended >= begun);
        let sync = during.map(|(_, took)| *took).max().unwrap_or_default();
        let slow = SlowCall {
            call,
            ended,
            took,
            sync,
            read,
        };
        match place {
            Some(place) => calls[place] = slow,
            None => calls.push(slow),
        }
    }

    fn slot(&self, at: Instant) -> u64 {
        at.duration_since(self.started).as_secs() / SLOT.as_secs()
    }

    /// The calls of the last hour, the slowest first.
    pub(super) fn list(&self) -> Vec<Told> {
        self.list_at(Instant::now(), SystemTime::now())
    }

    fn list_at(&self, now: Instant, time: SystemTime) -> Vec<Told> {
        let newest = self.slot(now);
        let kept = self.kept.lock().unwrap_or_else(PoisonError::into_inner);
        let recent = kept
            .slots
            .iter()
            .filter(|(number, _)| number + SLOTS as u64 > newest);
        let mut calls: Vec<_> = recent
            .flat_map(|(_, calls)| calls.iter().cloned())
            .collect();
        drop(kept);
        calls.cold_sort_by_key(|call| std::cmp::Reverse(call.took));
        let millis = |took: Duration| took.as_micros() as f64 / 1e3;
        let time = time
            .duration_since(SystemTime::UNIX_EPOCH)
            .unwrap_or_default();
        let tell = |call: SlowCall| Told {
            at: time
                .saturating_sub(now.duration_since(call.ended))
                .as_secs_f64(),
            took_ms: millis(call.took),
            call: call.call.labels()[2],
            sync_ms: millis(call.sync),
            keys: call.read.map(|read| read.keys),
            bytes: call.read.map(|read| read.bytes),
        };
        calls.into_iter().map(tell).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn told(slow: &SlowCalls, after: Duration) -> Vec<(f64, &'static str)> {
        let told = slow.list_at(slow.started + after, SystemTime::UNIX_EPOCH + after);
        told.iter().map(|one| (one.took_ms, one.call)).collect()
    }

    #[test]
    fn slowest_calls_of_an_hour_are_kept_and_quick_ones_never() {
        let slow = SlowCalls::new();
        slow.took(Call::Put, Duration::from_millis(9), || None);
        assert!(slow.list().is_empty());
        for millis in 1..=1_000 {
            let took = Duration::from_millis(10 + (millis * 7) % 1_000);
            slow.note(Call::Put, took, None, slow.started + Duration::from_secs(5));
        }
        let first = told(&slow, Duration::from_secs(10));
        assert_eq!(first.len(), CALLS_MAX);
        assert_eq!((first[0], first[19]), ((1_009.0, "Put"), (990.0, "Put")));
        let later = Duration::from_secs(3_000);
        slow.note(
            Call::Txn,
            Duration::from_millis(50),
            None,
            slow.started + later,
        );
        assert_eq!(
            told(&slow, later)[CALLS_MAX],
            (50.0, "Txn"),
            "one bad minute leaves room"
        );
        let hour = Duration::from_secs(3_600);
        assert_eq!(told(&slow, hour), [(50.0, "Txn")]);
        assert_eq!(told(&slow, 2 * hour), []);
    }

    #[test]
    fn longest_sync_during_a_call_is_told_with_it() {
        let slow = SlowCalls::new();
        for millis in [1, 40, 20] {
            slow.synced(Duration::from_millis(millis));
        }
        let read = Read { keys: 3, bytes: 4 };
        slow.took(Call::Range, Duration::from_millis(90), || Some(read));
        slow.note(
            Call::Put,
            Duration::from_millis(80),
            None,
            Instant::now() + Duration::from_secs(1),
        );
        let told = slow.list();
        assert_eq!(
            (told[0].sync_ms, told[0].keys, told[0].bytes),
            (40.0, Some(3), Some(4))
        );
        assert_eq!(
            (told[1].sync_ms, told[1].keys),
            (0.0, None),
            "the syncs were before it"
        );
    }

    #[test]
    fn syncs_have_a_bound() {
        let slow = SlowCalls::new();
        for _ in 0..2 * SYNCS_MAX {
            slow.synced(Duration::from_millis(5));
        }
        assert_eq!(slow.kept.lock().unwrap().syncs.len(), SYNCS_MAX);
    }
}
