//! The time, for threads that drive the node.

use std::time::{Duration, Instant, SystemTime};

/// The monotonic time.
#[expect(
    clippy::disallowed_methods,
    reason = "these threads decide when to propose; what an entry does never depends on it"
)]
pub fn now() -> Instant {
    Instant::now()
}

/// The time of day, as the time since 1970. For people alone: it may jump.
#[expect(
    clippy::disallowed_methods,
    reason = "events and alerts have a date; no entry has it"
)]
pub fn today() -> Duration {
    let now = SystemTime::now();
    now.duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default()
}
