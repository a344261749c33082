//! Lets a statement commit at the timestamp of its last grant, which saves a call of the oracle.
//!
//! The session held all its locks at that timestamp, has read at no later one, and shares it with nobody. Its age matters only for speed:
//! the range rejects the attempt if a later read has overtaken it.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use flotilla_sql_store::Timestamp;
use flotilla_sql_store::testing::{Bug, bug};

use crate::ranged::Shared;

const AGE_MAX: Duration = Duration::from_millis(400);

#[derive(Default)]
pub(super) struct LastGrant {
    is_kept: AtomicBool,
    grant: Mutex<Option<(Timestamp, Instant)>>,
}

impl LastGrant {
    /// Starts a statement.
    pub(super) fn reset(&self, is_kept: bool) {
        if is_kept || !bug(Bug::GrantOutlivesStatement) {
            self.replace(|| None);
            self.is_kept.store(is_kept, Relaxed);
        }
    }

    pub(super) fn set(&self, ranges: &Shared, timestamp: Timestamp) {
        self.replace(|| Some((timestamp, ranges.runtime.now())));
    }

    pub(super) fn take(&self, ranges: &Shared) -> Option<Timestamp> {
        let (timestamp, received) = self.replace(|| None)?;
        (ranges.runtime.since(received) < AGE_MAX).then_some(timestamp)
    }

    fn replace(
        &self,
        new: impl FnOnce() -> Option<(Timestamp, Instant)>,
    ) -> Option<(Timestamp, Instant)> {
        let grant = self.is_kept.load(Relaxed).then(|| self.grant.lock())?;
        std::mem::replace(&mut *grant.unwrap_or_else(PoisonError::into_inner), new())
    }
}
