//! Whether a database is well, and what happened to it.
//!
//! The rules are those of a server, and `docs/reference/alerts.md` lists them. A database that is alone looks when it is asked and costs nothing
//! until then: a condition that has to hold for a while, such as a slow disk for ten minutes, counts from the first question on. A member
//! of several looks once a second, and knows of the others.

use std::time::{Duration, Instant, SystemTime};

pub use flotilla_local::health::{
    Alert, Event, Health, Keyspace, Member, Overall, Performance, Role, Severity,
};

use crate::{Db, Result};
use flotilla_keyspace::mvcc::Retention;

/// Less history is not worth an alert.
const HISTORY_ALERT_BYTES: u64 = 64 << 20;
/// One call measures so many further changes, in about 20 ms.
const HISTORY_CHANGES_MAX: u64 = 1 << 20;

impl Db {
    /// The verdict on the database, and on its cluster where it has one.
    ///
    /// The alerts include `history-large` if this keyspace's history exceeds both its data and 64 MiB, unless it is limited in bytes. That
    /// alert leaves the verdict unchanged. Each call measures at most a million further changes, so it may come with a later call.
    ///
    /// ```
    /// # let dir = tempfile::tempdir().unwrap();
    /// use flotilla::{Db, health::Overall};
    /// let db = Db::open(dir.path())?;
    /// let health = db.health()?;
    /// for alert in &health.active_alerts {
    ///     eprintln!("{}; {}: {}", alert.what, alert.effect, alert.advice);
    /// }
    /// println!("healthy: {}", health.overall == Overall::Healthy);
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// When the database is closed or has failed.
    pub fn health(&self) -> Result<Health> {
        let monitor = (self.shared()).with_backend(|backend| Ok(backend.monitor()))?;
        let (mut health, store) = ((*monitor.health()).clone(), self.store());
        if store.bytes() > HISTORY_ALERT_BYTES && !matches!(store.retention(), Retention::Bytes(_))
        {
            let history = store.history_size(HISTORY_CHANGES_MAX);
            let data = store.bytes().saturating_sub(history);
            if history > data.max(HISTORY_ALERT_BYTES) {
                (health.active_alerts).push(Alert::of_history(history, data));
            }
        }
        Ok(health)
    }

    /// What happened after a moment, the oldest first: starts, leaders, alerts, backups. The newest 1,000 events are kept, also over a
    /// restart.
    ///
    /// ```
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let db = flotilla::Db::open(dir.path())?;
    /// let events = db.events(std::time::UNIX_EPOCH)?;
    /// assert_eq!(events[0].kind, "start");
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// As for [`Db::health`].
    pub fn events(&self, since: SystemTime) -> Result<Vec<Event>> {
        self.shared().check()?;
        Ok(self.shared().data.events.since(since))
    }
}

/// Runs `work`, and says how long it took.
#[expect(
    clippy::disallowed_methods,
    reason = "for people; nothing that is stored depends on it"
)]
pub(crate) fn timed<T>(work: impl FnOnce() -> T) -> (T, Duration) {
    let begun = Instant::now();
    let done = work();
    (done, begun.elapsed())
}
