//! Pauses between tries. They are random, so that clients that met once do not meet again.

use std::time::Duration;

/// The bound of the first pause, which doubles up to the second.
const PAUSE: Duration = Duration::from_millis(4);
const PAUSE_MAX: Duration = Duration::from_millis(500);

pub(crate) struct Backoff(Duration);

impl Backoff {
    pub(crate) fn new() -> Self {
        Self(PAUSE)
    }

    pub(crate) async fn pause(&mut self) {
        let share = getrandom::u32().unwrap_or(u32::MAX);
        tokio::time::sleep(self.0 * share / u32::MAX).await;
        self.0 = PAUSE_MAX.min(self.0 * 2);
    }
}
