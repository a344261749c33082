//! Detects a member that has stopped working, for `/livez`: its Raft thread takes no more work, or its log completes no sync.
//!
//! A member that is slow, has no leader or has a full disk still works, and a restart would not help it. So the watchdog looks only for
//! a complete lack of progress.

use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

/// A member that makes no progress for this long has stopped working.
const STALL_MAX: Duration = Duration::from_secs(60);
/// The time between two probes of a member that works.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// The most that the time between two polls counts. After a longer gap the whole process may have been suspended.
const GAP_MAX: Duration = Duration::from_secs(15);

/// The Raft thread's response to a probe: the number of completed syncs, if the log is waiting for another one.
pub(super) type Response = Arc<OnceLock<Option<u64>>>;

/// See the module.
pub(super) struct Watchdog {
    /// Asks the Raft thread to fill in a response.
    probe: Box<dyn Fn(Response) + Send + Sync>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    polled: Option<Instant>,
    /// The latest probe, and its age. There is no new one until it has a response.
    probe: Option<(Response, Duration)>,
    /// The response before it.
    awaited_sync: Option<u64>,
    /// The time since a probe last showed progress.
    stalled: Duration,
}

impl Watchdog {
    pub(super) fn new(probe: Box<dyn Fn(Response) + Send + Sync>) -> Self {
        let state = Mutex::default();
        Self { probe, state }
    }

    /// Probes the member if that is due. Returns the reason if the member has stopped working.
    #[expect(
        clippy::disallowed_methods,
        reason = "nothing that is stored depends on the time"
    )]
    pub(super) fn poll(&self) -> Option<String> {
        self.poll_at(Instant::now())
    }

    fn poll_at(&self, now: Instant) -> Option<String> {
        let mut guard = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let state = &mut *guard;
        let before = state.polled.replace(now).unwrap_or(now);
        let gap = now.saturating_duration_since(before).min(GAP_MAX);
        state.stalled += gap;
        let mut cause = "the log has completed no sync";
        if let Some((response, age)) = &mut state.probe {
            *age += gap;
            match response.get().copied() {
                None => cause = "the Raft thread has not responded",
                Some(awaited) => {
                    if awaited.is_none() || awaited != state.awaited_sync {
                        state.stalled = Duration::ZERO;
                    }
                    state.awaited_sync = awaited;
                    if *age >= PROBE_INTERVAL {
                        state.probe = None;
                    }
                }
            }
        }
        if state.probe.is_none() {
            let response = Response::default();
            state.probe = Some((Arc::clone(&response), Duration::ZERO));
            (self.probe)(response);
        }
        let seconds = state.stalled.as_secs();
        (state.stalled >= STALL_MAX).then(|| format!("{cause} for {seconds} s"))
    }
}

#[cfg(test)]
#[expect(
    clippy::disallowed_methods,
    reason = "the simulated time needs a start"
)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    /// Polls every `step` seconds. After each poll the member responds with `respond(second)`, if that is something. Returns the seconds
    /// at which the member counted as stopped.
    fn failures(step: usize, respond: fn(u64) -> Option<Option<u64>>) -> Vec<u64> {
        let (sender, probes) = mpsc::channel();
        let watchdog = Watchdog::new(Box::new(move |probe| sender.send(probe).unwrap()));
        let start = Instant::now();
        let fails = |second: &u64| {
            let reason = watchdog.poll_at(start + Duration::from_secs(*second));
            if let Some(awaited) = respond(*second) {
                probes
                    .try_iter()
                    .for_each(|probe| probe.set(awaited).unwrap());
            }
            reason.is_some()
        };
        (0..300).step_by(step).filter(fails).collect()
    }

    #[test]
    fn member_without_progress_fails_after_a_minute_and_recovers() {
        let stuck_thread = failures(1, |second| (second >= 100).then_some(None));
        assert_eq!(stuck_thread, Vec::from_iter(60..=100));
        let stuck_sync = failures(1, |second| Some((second < 100).then_some(7)));
        assert_eq!(stuck_sync, Vec::from_iter(61..=100));
    }

    #[test]
    fn idle_slow_or_suspended_member_does_not_fail() {
        assert!(failures(1, |_| Some(None)).is_empty());
        assert!(failures(1, |second| (second % 40 == 0).then_some(None)).is_empty());
        assert!(failures(1, |second| Some(Some(second / 40))).is_empty());
        assert!(failures(100, |_| None).is_empty());
    }
}
