//! Spreads background work over the writes that cause it.
//!
//! At full speed a flush or merge takes the disk and a core, and durable writes wait behind it. So while writes arrive, the worker copies
//! bytes in proportion to theirs. The proportion grows with the number of runs, and there is no pause when somebody waits for the worker.

use std::time::Duration;

use super::shared::{SEALED_MAX, Shared, State};

const PAUSE: Duration = Duration::from_millis(1);
/// The most pauses after one step. They bound how slow the work gets under a trickle of writes.
const PAUSES_MAX: usize = 8;
/// Bytes that the worker copies for each byte of writes, beside one for each run.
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
        for _ in 0..PAUSES_MAX {
            if !self.is_ahead(&shared.lock(), copied) {
                break;
            }
            std::thread::sleep(PAUSE);
        }
        self.resumed_at = self.seen;
    }

    fn is_ahead(&mut self, state: &State, copied: u64) -> bool {
        let is_written = std::mem::replace(&mut self.seen, state.written_bytes) < self.seen;
        let is_awaited = state.sealed.len() >= SEALED_MAX
            || state.flushed_count < state.awaited_flushes
            || state.reclaims.is_wanted()
            || state.is_closing_soon;
        let pace = PACE_MIN + state.base.runs.len() as u64;
        is_written && !is_awaited && (self.seen - self.resumed_at).saturating_mul(pace) < copied
    }
}
