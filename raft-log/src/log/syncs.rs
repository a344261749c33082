//! Runs the syncs of batches one at a time. Linux reports a failure to only one of two concurrent syncs.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, OnceLock, PoisonError};

use crate::LogError;
use crate::testing::{Bug, bug};
use crate::vfs::VfsFile;

#[derive(Debug)]
pub(super) struct Syncs {
    seq: AtomicU64,
    running: Mutex<()>,
    failure: OnceLock<LogError>,
}

impl Syncs {
    pub(super) fn new(seq: u64) -> Self {
        Self {
            seq: AtomicU64::new(seq),
            running: Mutex::default(),
            failure: OnceLock::new(),
        }
    }

    /// The newest batch that is synced.
    pub(super) fn seq(&self) -> u64 {
        self.seq.load(Ordering::Acquire)
    }

    pub(super) fn advance(&self, seq: u64) {
        self.seq.store(seq, Ordering::Release);
    }

    pub(super) fn check(&self) -> Result<(), LogError> {
        self.failure.get().cloned().map_or(Ok(()), Err)
    }

    /// Syncs a segment whose batches up to `seq` are written. False if they were synced already.
    pub(super) fn sync(
        &self,
        file: &dyn VfsFile,
        seq: u64,
        path: &dyn Fn() -> PathBuf,
    ) -> Result<bool, LogError> {
        let _running = self.running.lock().unwrap_or_else(PoisonError::into_inner);
        if self.seq() >= seq {
            return Ok(false);
        }
        self.check()?;
        match file.sync_data() {
            Ok(()) => {}
            Err(error) if error.raw_os_error().is_some() && bug(Bug::GoOnAfterFailedSync) => {}
            Err(error) => {
                let error = LogError::io("cannot sync a batch", &path(), error).latched();
                return Err(self.failure.get_or_init(|| error).clone());
            }
        }
        self.advance(seq);
        Ok(true)
    }
}
