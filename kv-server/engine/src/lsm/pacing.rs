//! Spreads background work over the writes that cause it.
//!
//! At full speed a flush or merge takes the disk and a core, and durable writes wait behind it. So while writes arrive, the worker copies
//! bytes in proportion to theirs. The proportion grows with the number of runs, and there is no pause when somebody waits for the worker.

use std::time::Duration;

use super::shared::{SEALED_MAX, Shared, State};

const PAUSE: Duration = Duration::from_millis(1);
/// The most pauses after one step. They bound how slow the work gets under a trickle of writes.
const PAUSES_MAX: usize = 8;
/// The same for a merge while there are fewer runs than this. Small durable writes would otherwise share the disk with a hundred times
/// their bytes.
const MERGE_PAUSES_MAX: usize = 32;
const FEW_RUNS: usize = 12;
/// Bytes that the worker copies for each byte of writes, beside one for every two main runs.
const PACE_MIN: u64 = 2;

#[derive(Default)]
pub(super) struct Pacer {
    /// [`State::written_bytes`] at the last look, and at the end of the last pause.
    seen: u64,
    resumed_at: u64,
}

impl Pacer {
    /// Pauses after a step that has copied so many bytes.
    #[expect(
        clippy::disallowed_methods,
        reason = "only the engine's own thread is paced"
    )]
    pub(super) fn pause(&mut self, shared: &Shared, copied: u64) {
        for pauses in 0..MERGE_PAUSES_MAX {
            let state = shared.lock();
            let can_wait = state.sealed.is_empty()
                && state.base.main().len() < FEW_RUNS
                && !state.space.is_tight();
            if (pauses >= PAUSES_MAX && !can_wait) || !self.is_ahead(&state, copied) {
                break;
            }
            drop(state);
            std::thread::sleep(PAUSE);
        }
        self.resumed_at = self.seen;
    }

    fn is_ahead(&mut self, state: &State, copied: u64) -> bool {
        let is_written = std::mem::replace(&mut self.seen, state.written_bytes) < self.seen;
        let is_awaited = state.sealed.len() >= SEALED_MAX
            || (!state.sealed.is_empty()
                && state.active.memtable.bytes >= state.memtable_limit / 2)
            || state.flushed_count < state.awaited_flushes
            || state.reclaims.is_wanted()
            || state.is_closing_soon;
        let pace = PACE_MIN + state.base.main().len() as u64 / 2;
        is_written && !is_awaited && (self.seen - self.resumed_at).saturating_mul(pace) < copied
    }
}

/// The rate of writes is measured over this time.
const BURST_WINDOW: Duration = Duration::from_secs(1);
/// A burst writes this part of a memtable within the window, and at least so many bytes.
const BURST_SHARE: u64 = 64;
const BURST_BYTES_MIN: u64 = 32 << 10;

/// Detects bursts of writes, during which the planner postpones merges.
#[derive(Default)]
pub(super) struct Burst {
    pub(super) is_on: bool,
    /// When the window started, and [`State::written_bytes`] then.
    since: Duration,
    written: u64,
}

impl Burst {
    /// Returns when to call again.
    pub(super) fn update(&mut self, state: &State, now: Duration) -> Option<Duration> {
        let bytes = BURST_BYTES_MIN.max(state.memtable_limit / BURST_SHARE);
        // A writer that waits for a flush has not paused.
        let is_fast =
            state.written_bytes - self.written >= bytes || (self.is_on && !state.sealed.is_empty());
        let is_ended = state.reclaims.is_wanted();
        if is_fast || is_ended || now >= self.since + BURST_WINDOW {
            (self.is_on, self.since, self.written) =
                (is_fast && !is_ended, now, state.written_bytes);
        }
        (self.is_on || state.is_dirty()).then_some(self.since + BURST_WINDOW)
    }
}
