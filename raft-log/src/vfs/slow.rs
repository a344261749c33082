//! The real file system on a disk whose syncs take longer than they must.
#![expect(clippy::disallowed_methods, reason = "the disk is slow by waiting")]

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use super::real::SyncObserver;
use super::{Hooks, RealFs, Vfs, VfsFile};

/// How much longer each sync of a file takes. Clones are the same.
#[derive(Clone, Debug, Default)]
pub struct Slowness(Arc<AtomicU64>);

impl Slowness {
    /// From now on so many milliseconds.
    pub fn set(&self, ms: u64) {
        self.0.store(ms, Ordering::Relaxed);
    }
}

/// The file system of the operating system, on such a disk.
#[derive(Clone)]
pub struct SlowFs {
    real: RealFs,
    slowness: Slowness,
    observer: SyncObserver,
}

impl SlowFs {
    /// Tells `observer` how long each sync took, the wait included.
    #[must_use]
    pub fn new(slowness: Slowness, observer: SyncObserver) -> Self {
        Self {
            real: RealFs::new(),
            slowness,
            observer,
        }
    }
}

impl std::fmt::Debug for SlowFs {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("SlowFs").field(&self.slowness).finish()
    }
}

impl Hooks for SlowFs {
    fn inner(&self) -> &dyn Vfs {
        &self.real
    }

    fn on_sync(&self, file: &dyn VfsFile, _: &Path) -> io::Result<()> {
        let begun = Instant::now();
        let slower = Duration::from_millis(self.slowness.0.load(Ordering::Relaxed));
        // Somebody may have woken this thread for another reason.
        while let Some(left) = slower
            .checked_sub(begun.elapsed())
            .filter(|left| !left.is_zero())
        {
            std::thread::park_timeout(left);
        }
        file.sync_data()?;
        (self.observer)(begun.elapsed());
        Ok(())
    }
}
