//! Makes room under a quota: compacts the history that [`Keep`](crate::Keep) does not ask for, then lets the engine reclaim its space.
//!
//! There is no thread for this. Each write advances the current round by a step that does not block. A round starts early, when half of
//! the space that the last round left free is used. A blocking write that does not fit waits for a round before it is refused.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use flotilla_keyspace::mvcc::{Cause, Retention};

use crate::Result;
use crate::keyspaces::Keyspace;

/// The pause between two steps of a write that waits.
pub(crate) const PAUSE: Duration = Duration::from_millis(5);
/// A minute of such pauses.
pub(crate) const PAUSES_MAX: usize = 12_000;
/// Rounds that a write waits for: one that began before it, and its own.
const ROUNDS_MAX: u64 = 2;
/// The pause before a round is repeated at the same revision.
const REPEAT_AFTER: Duration = Duration::from_secs(10);

/// The progress of one keyspace.
#[derive(Default)]
pub(crate) struct Room(Mutex<State>);

#[derive(Default)]
struct State {
    stage: Stage,
    /// Rounds that have ended.
    rounds: u64,
    /// The revision and the time at the start of the last round.
    started: Option<(i64, Instant)>,
    /// The smallest size since the last round ended.
    floor: u64,
}

#[derive(Default)]
enum Stage {
    #[default]
    Idle,
    /// The flag is set once the proposal has an outcome.
    Compacting(Arc<AtomicBool>),
    Reclaiming,
}

impl Keyspace {
    /// Whether there is a quota, and history that may be compacted for it.
    pub(crate) fn makes_room(&self) -> bool {
        self.store.retention() != Retention::All && self.quota.limit > 0
    }

    /// Starts or advances a round if a write of this size calls for it. Does not block.
    pub(crate) fn prepare_room(&self, bytes: usize) {
        if self.makes_room() {
            self.step(bytes);
        }
    }

    /// Waits until a write of this size fits, or no more room can be made.
    ///
    /// # Errors
    /// The error of `check`, which says whether the database is still open.
    pub(crate) fn wait_for_room(&self, bytes: usize, check: &dyn Fn() -> Result<()>) -> Result<()> {
        let quota = self.quota.limit;
        if !self.makes_room() || bytes as u64 >= quota {
            return Ok(());
        }
        let last_round = self.progress().rounds + ROUNDS_MAX;
        for _ in 0..PAUSES_MAX {
            if !self.is_blocked(bytes) {
                break;
            }
            let is_making_room = self.progress().rounds < last_round && self.step(bytes);
            if !is_making_room && !self.is_alarm_clearing() {
                break;
            }
            check()?;
            sleep(PAUSE);
        }
        Ok(())
    }

    /// Allows the next round at once. A discarded transaction leaves space to reclaim, but no new revision.
    pub(crate) fn note_discard(&self) {
        self.progress().started = None;
    }

    fn progress(&self) -> MutexGuard<'_, State> {
        self.room.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether this member raised the NOSPACE alarm by itself.
    fn has_quota_alarm(&self) -> bool {
        let own = flotilla_local::quota::no_space(raft_log::NodeId(self.source.member));
        self.store.alarm(own) == Some(true)
    }

    /// The member clears its alarm by itself once a tenth of the quota is free, or there is no quota any more. That needs a leader.
    pub(crate) fn is_alarm_clearing(&self) -> bool {
        let quota = self.quota.limit;
        self.has_quota_alarm()
            && (quota == 0 || self.quota.size().bytes < nearly_full(quota))
            && self.driver().leads().is_some()
            && !self.quota.is_disk_full()
    }

    fn is_blocked(&self, bytes: usize) -> bool {
        let needed = self.quota.size().bytes.saturating_add(bytes as u64);
        needed >= self.quota.limit || self.has_quota_alarm()
    }

    /// Returns whether a round is in progress.
    #[expect(clippy::disallowed_methods, reason = "the clock only paces retries")]
    fn step(&self, bytes: usize) -> bool {
        let mut state = self.progress();
        let (size, quota) = (self.quota.size(), self.quota.limit);
        state.floor = state.floor.min(size.bytes);
        let is_over = match &state.stage {
            Stage::Idle => {
                let is_filling =
                    state.floor < nearly_full(quota) && size.bytes >= state.floor.midpoint(quota);
                let revision = self.store.revision();
                if !is_filling && !self.is_blocked(bytes) {
                    return false;
                }
                let last = state.started.filter(|(last, _)| *last == revision);
                if last.is_some_and(|(_, at)| at.elapsed() < REPEAT_AFTER) {
                    return false;
                }
                let cause = match self.is_blocked(bytes) {
                    true => Cause::Refusal,
                    false => Cause::Space,
                };
                let floor = self.compaction_floor(cause).unwrap_or_default();
                // The last round may have failed, or a snapshot may have held on to the space.
                if last.is_some() && floor.is_none() && size.in_use >= nearly_full(quota) {
                    return false;
                }
                let is_answered = Arc::new(AtomicBool::new(false));
                state.started = Some((revision, Instant::now()));
                state.stage = Stage::Compacting(Arc::clone(&is_answered));
                let answered = move || is_answered.store(true, Ordering::Release);
                if let Some(floor) = floor {
                    self.compact_history(floor, Box::new(answered));
                } else {
                    answered();
                }
                false
            }
            Stage::Compacting(is_answered) => {
                if !is_answered.load(Ordering::Acquire) || self.store.is_freeing_space() {
                    return true;
                }
                state.stage = Stage::Reclaiming;
                // A failure of the engine reaches the caller through the write itself.
                let size = self.quota.size();
                size.bytes == size.in_use || self.quota.engine().request_reclaim().is_err()
            }
            Stage::Reclaiming => !self.quota.engine().is_reclaiming().unwrap_or(false),
        };
        if is_over {
            state.stage = Stage::Idle;
            state.rounds += 1;
            state.floor = self.quota.size().bytes;
        }
        // A write that waits takes another step, which may start the next round.
        true
    }
}

fn nearly_full(quota: u64) -> u64 {
    quota - quota / 10
}

/// A pause between two tries. `park_timeout` would return at once after a refused proposal, whose reply unparks the proposing thread.
#[expect(
    clippy::disallowed_methods,
    reason = "retries are limited by the number of their pauses"
)]
pub(crate) fn sleep(time: Duration) {
    std::thread::sleep(time);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "no load can break a lower bound")]
    fn sleep_outlasts_an_earlier_wake_up() {
        let start = Instant::now();
        std::thread::current().unpark();
        sleep(PAUSE);
        assert!(start.elapsed() >= PAUSE);
    }
}
