//! Work that one task does for all who wish for it: a wish that comes while it runs gets one more round.

use std::sync::atomic::{AtomicU8, Ordering};

const IDLE: u8 = 0;
const RUNS: u8 = 1;
const RUNS_AGAIN: u8 = 2;

#[derive(Default)]
pub(super) struct Chore(AtomicU8);

impl Chore {
    /// True when the caller has to begin the task.
    pub(super) fn wish(&self) -> bool {
        self.0.swap(RUNS_AGAIN, Ordering::AcqRel) == IDLE
    }

    /// For the task, before each round. False when nobody wishes for one: then the task has to end.
    pub(super) fn next_round(&self) -> bool {
        self.0.fetch_sub(1, Ordering::AcqRel) > RUNS
    }
}
