//! The recently written keys of a SQL database's schema, in memory. They let a member update its catalog without reading all descriptors.
//!
//! A range does not know whether it belongs to a database, so it lists keys only after the first request for them.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use multiraft::ranged::{Span, Timestamp};

use super::deletions::Deletions;
use flotilla_proto::range::Change;

/// The schema is in the storages 0 and 1, whose keys are below this one.
const END: &[u8] = &[0, 0, 0, 2];

#[derive(Default)]
pub(super) struct SchemaWrites {
    is_wanted: AtomicBool,
    keys: Mutex<Deletions>,
}

impl SchemaWrites {
    fn keys(&self) -> MutexGuard<'_, Deletions> {
        self.keys.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records ascending changes before they are visible. `newest` is the range's newest timestamp, including theirs.
    pub(super) fn add(&self, changes: &[Change], newest: Timestamp) {
        for change in changes.iter().take_while(|change| change.key < END) {
            if !self.is_wanted.load(Relaxed) {
                return self.forget(newest);
            }
            self.keys().add(&change.key, newest);
        }
    }

    /// Records a write of unknown keys from one on.
    pub(super) fn add_from(&self, first: &[u8], at: Timestamp) {
        if first < END {
            self.forget(at);
        }
    }

    /// Declares the writes up to a timestamp unknown.
    pub(super) fn forget(&self, up_to: Timestamp) {
        self.keys().forget(up_to);
    }

    pub(super) fn within(&self, span: &Span, since: Timestamp) -> Option<Vec<Bytes>> {
        self.is_wanted.store(true, Relaxed);
        let is_listed = !span.end.is_empty() && span.end <= END;
        is_listed.then(|| self.keys().within(span, since))?
    }
}
