//! Counts the large writes that a member works on, so that their callers do not time out meanwhile.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

#[derive(Default)]
pub(crate) struct Activity {
    started: AtomicU64,
    ended: AtomicU64,
}

/// The work ends when this is dropped.
pub(crate) struct Active(Arc<Activity>);

impl Activity {
    pub(crate) fn start(self: &Arc<Self>) -> Active {
        self.started.fetch_add(1, SeqCst);
        Active(Arc::clone(self))
    }

    /// See [`LocalKeyspace::large_writes`](crate::LocalKeyspace::large_writes).
    pub(crate) fn counts(&self) -> Range<u64> {
        self.ended.load(SeqCst)..self.started.load(SeqCst)
    }
}

impl Drop for Active {
    fn drop(&mut self) {
        self.0.ended.fetch_add(1, SeqCst);
    }
}
