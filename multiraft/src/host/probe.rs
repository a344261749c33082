//! A periodic check of the host's owner that can stop the host, and the cause of a stop for callers.

use raft_node::driver::GroupError;
use raft_node::{ApplyError, StateMachine};

use super::HostCore;
use crate::handle::HostHandle;

/// A quarter of a second.
const INTERVAL_TICKS: u64 = 25;

type Check = Box<dyn Fn() -> Result<(), String> + Send>;

#[derive(Default)]
pub(super) struct Probe {
    check: Option<Check>,
    due: u64,
}

impl Probe {
    #[inline]
    pub(super) fn run_if_due(&mut self, now: u64) -> Result<(), GroupError> {
        let Some(check) = self.check.as_ref().filter(|_| now >= self.due) else {
            return Ok(());
        };
        self.due = now + INTERVAL_TICKS;
        check().map_err(|cause| GroupError::Apply(ApplyError(cause.into())))
    }
}

impl<S: StateMachine> HostCore<S> {
    /// Runs a quick check at the start of a turn, at most four times a second. The host fails with its error.
    pub fn probe_with(&mut self, check: Check) {
        self.probe.check = Some(check);
    }
}

impl<S: StateMachine> HostHandle<S> {
    /// Why the host's thread has failed, if it has.
    #[must_use]
    pub fn failure(&self) -> Option<&str> {
        self.inbox.failure.get().map(String::as_str)
    }
}
