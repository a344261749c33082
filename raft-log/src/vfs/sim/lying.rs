//! A file system that breaks one promise, to see whether a test suite notices.
//!
//! Each [`Lie`] is a bug that stores have had, put in below the store, so that its code stays as it
//! is: a crash test that stays green on a lying file system tests nothing.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use crate::vfs::{Hooks, OpenMode, SharedVfs, Vfs, VfsFile};

/// The promise that is broken. Files are chosen by the end of the name under which they were opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lie {
    /// Syncs of these files do nothing and report success.
    SkipSync(&'static str),
    /// A sync of these files returns before it is done: it happens at the next sync of any file.
    LateSync(&'static str),
    /// Syncs of directories do nothing and report success.
    SkipSyncDir,
    /// A failed sync of these files is tried again, and the second answer is the one reported.
    RetrySync(&'static str),
    /// A write to these files stops after so many bytes, and reports success.
    ShortWrite(&'static str, usize),
}

/// Wraps a file system and tells one [`Lie`].
#[derive(Clone, Debug)]
pub struct LyingFs {
    inner: SharedVfs,
    lie: Lie,
    /// Files whose sync was reported and has not happened.
    owed: Arc<Mutex<Vec<PathBuf>>>,
}

impl LyingFs {
    /// Passes everything on to `inner` but what the lie is about.
    #[must_use]
    pub fn new(inner: SharedVfs, lie: Lie) -> Self {
        Self {
            inner,
            lie,
            owed: Arc::default(),
        }
    }

    fn settle(&self) -> io::Result<()> {
        let owed = std::mem::take(&mut *self.owed.lock().unwrap_or_else(PoisonError::into_inner));
        for path in owed {
            match self.inner.open(&path, OpenMode::ReadWrite) {
                Ok(file) => file.sync_data()?,
                // Renamed or removed meanwhile: then nobody gets what is owed.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

fn concerns(path: &Path, suffix: &str) -> bool {
    path.to_str().is_some_and(|path| path.ends_with(suffix))
}

impl Hooks for LyingFs {
    fn inner(&self) -> &dyn Vfs {
        &*self.inner
    }

    fn on_sync_dir(&self, path: &Path) -> io::Result<()> {
        match self.lie {
            Lie::SkipSyncDir => Ok(()),
            _ => self.inner.sync_dir(path),
        }
    }

    fn on_write(&self, file: &dyn VfsFile, path: &Path, buf: &[u8], offset: u64) -> io::Result<()> {
        let buf = match self.lie {
            Lie::ShortWrite(suffix, most) if concerns(path, suffix) => &buf[..buf.len().min(most)],
            _ => buf,
        };
        file.write_all_at(buf, offset)
    }

    fn on_sync(&self, file: &dyn VfsFile, path: &Path) -> io::Result<()> {
        self.settle()?;
        match self.lie {
            Lie::SkipSync(suffix) if concerns(path, suffix) => Ok(()),
            Lie::LateSync(suffix) if concerns(path, suffix) => {
                let mut owed = self.owed.lock().unwrap_or_else(PoisonError::into_inner);
                owed.push(path.to_owned());
                Ok(())
            }
            Lie::RetrySync(suffix) if concerns(path, suffix) => {
                file.sync_data().or_else(|_| file.sync_data())
            }
            _ => file.sync_data(),
        }
    }
}
