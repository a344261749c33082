//! The write-ahead rule: the log becomes durable before any other file changes.
//!
//! - The engine's manifest, `PEERS` and snapshots describe applied entries. With deferred syncs, a start would refuse them if the log had
//!   lost those entries.
//! - The log's record `Closed` says that all files are synced. So none may change while it is the last one, and none needs a sync. The record
//!   is not written after a run in which a change has failed.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use raft_log::log::Barrier;
use raft_log::vfs::{Hooks, OpenMode, SharedVfs, Vfs, VfsFile};
use raft_log::{ErrorKind, Log, LogError};

/// Wraps the file systems of a data directory, or leaves them as they are.
#[derive(Clone, Debug)]
pub(crate) struct WriteAhead(Option<Arc<State>>);

#[derive(Debug, Default)]
struct State {
    log: OnceLock<Barrier>,
    has_failed: AtomicBool,
}

impl WriteAhead {
    /// It is needed if syncs are deferred, or if the log may end with `Closed`.
    pub(crate) fn new(is_needed: bool) -> Self {
        Self(is_needed.then(Arc::default))
    }

    /// The log itself must not use the result.
    pub(crate) fn wrap(&self, inner: SharedVfs) -> SharedVfs {
        match self.0.clone() {
            Some(state) => Arc::new(AfterLog { inner, state }),
            None => inner,
        }
    }

    /// Names the log: as soon as it is resumed, and before it defers its first sync.
    pub(crate) fn follow(&self, log: &Log) {
        if let Some(state) = &self.0 {
            state.log.get_or_init(|| log.barrier());
        }
    }

    /// Whether it has seen all changes of this run succeed.
    pub(crate) fn is_clean(&self) -> bool {
        (self.0.as_ref()).is_some_and(|state| !state.has_failed.load(Ordering::Acquire))
    }
}

#[derive(Clone, Debug)]
struct AfterLog {
    inner: SharedVfs,
    state: Arc<State>,
}

impl AfterLog {
    /// Whether all files are as the last run has synced them.
    fn is_untouched(&self) -> bool {
        self.state.log.get().is_some_and(Barrier::is_untouched)
    }

    /// Runs a call that changes a file or a directory.
    fn change<T>(&self, call: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let log = self.state.log.get();
        let superseded = log.map_or(Ok(()), Barrier::before_change).map_err(to_io);
        self.noted(superseded.and_then(|()| call()))
    }

    fn noted<T>(&self, result: io::Result<T>) -> io::Result<T> {
        result.inspect_err(|_| self.state.has_failed.store(true, Ordering::Release))
    }
}

/// Only a lack of space passes. Of other errors only the text remains, so that no caller retries.
fn to_io(error: LogError) -> io::Error {
    let kind = match error.kind() {
        ErrorKind::Full => io::ErrorKind::StorageFull,
        _ => io::ErrorKind::Other,
    };
    io::Error::new(kind, error.to_string())
}

impl Hooks for AfterLog {
    fn inner(&self) -> &dyn Vfs {
        &*self.inner
    }

    fn on_open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn VfsFile>> {
        match mode {
            OpenMode::CreateNew => self.change(|| self.inner.open(path, mode)),
            OpenMode::Read | OpenMode::ReadWrite => self.inner.open(path, mode),
        }
    }

    fn on_rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.change(|| self.inner.rename(from, to))
    }

    fn on_remove(&self, path: &Path) {
        // Only files that nothing names are removed, so the removal may also happen after a failure of the log.
        if self.is_untouched() && self.inner.open(path, OpenMode::Read).is_ok() {
            drop(self.change(|| Ok(())));
        }
    }

    fn on_create_dir_all(&self, path: &Path) -> io::Result<()> {
        match self.is_untouched() && self.inner.list(path).is_ok() {
            true => Ok(()),
            false => self.change(|| self.inner.create_dir_all(path)),
        }
    }

    fn on_sync_dir(&self, path: &Path) -> io::Result<()> {
        match self.is_untouched() {
            true => Ok(()),
            false => self.noted(self.inner.sync_dir(path)),
        }
    }

    fn on_write(&self, file: &dyn VfsFile, _: &Path, buf: &[u8], offset: u64) -> io::Result<()> {
        self.change(|| file.write_all_at(buf, offset))
    }

    fn on_sync(&self, file: &dyn VfsFile, path: &Path) -> io::Result<()> {
        // A table counts only once the manifest names it.
        let is_table = path.extension().is_some_and(|suffix| suffix == "tab");
        let log = self.state.log.get().filter(|_| !is_table);
        let synced = log.map_or(Ok(()), Barrier::sync).map_err(to_io);
        self.noted(synced.and_then(|()| file.sync_data()))
    }
}
