//! The real file system on a disk whose syncs take longer than they must.
#![expect(clippy::disallowed_methods, reason = "the disk is slow by waiting")]

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use super::real::SyncObserver;
use super::{OpenMode, RealFs, Vfs, VfsFile, VfsLock};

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

impl Vfs for SlowFs {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn VfsFile>> {
        Ok(Box::new(SlowFile {
            file: self.real.open(path, mode)?,
            disk: self.clone(),
        }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.real.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.real.remove(path)
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        self.real.remove_dir(path)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.real.create_dir_all(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        self.real.list(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.real.sync_dir(path)
    }

    fn absolute(&self, path: &Path) -> io::Result<PathBuf> {
        self.real.absolute(path)
    }

    fn available(&self, path: &Path) -> io::Result<u64> {
        self.real.available(path)
    }

    fn capacity(&self, path: &Path) -> io::Result<u64> {
        self.real.capacity(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn VfsLock>> {
        self.real.lock(path)
    }
}

#[derive(Debug)]
struct SlowFile {
    file: Box<dyn VfsFile>,
    disk: SlowFs,
}

impl VfsFile for SlowFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        self.file.read_at(buf, offset)
    }

    fn write_all_at(&self, buf: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_all_at(buf, offset)
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        let begun = Instant::now();
        let slower = Duration::from_millis(self.disk.slowness.0.load(Ordering::Relaxed));
        // Somebody may have woken this thread for another reason.
        while let Some(left) = slower
            .checked_sub(begun.elapsed())
            .filter(|left| !left.is_zero())
        {
            std::thread::park_timeout(left);
        }
        self.file.sync_data()?;
        (self.disk.observer)(begun.elapsed());
        Ok(())
    }

    fn discard_zeros(&self, from: u64, to: u64) -> io::Result<()> {
        self.file.discard_zeros(from, to)
    }

    fn start_writeback(&self, from: u64, to: u64) {
        self.file.start_writeback(from, to);
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.file.allocate(len)
    }

    fn has_name(&self) -> io::Result<bool> {
        self.file.has_name()
    }
}
