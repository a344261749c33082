//! The write-ahead rule for deferred syncs: the log becomes durable before any other file does.
//!
//! The engine's manifest, `PEERS` and snapshots describe applied entries. A start would refuse them if the log had lost those entries.

use std::io;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use raft_log::Log;
use raft_log::vfs::{Hooks, SharedVfs, Vfs, VfsFile};

/// Wraps the file systems of a node. By default it leaves them as they are.
#[derive(Clone, Debug, Default)]
pub(crate) struct WriteAhead(Option<Arc<OnceLock<Log>>>);

impl WriteAhead {
    pub(crate) fn new(defers_syncs: bool) -> Self {
        Self(defers_syncs.then(Arc::default))
    }

    /// The log itself must not use the result.
    pub(crate) fn wrap(&self, inner: SharedVfs) -> SharedVfs {
        match self.0.clone() {
            Some(log) => Arc::new(AfterLog { inner, log }),
            None => inner,
        }
    }

    /// Names the log, before it defers its first sync.
    pub(crate) fn follow(&self, log: &Log) {
        if let Some(followed) = &self.0 {
            followed.get_or_init(|| log.clone());
        }
    }
}

#[derive(Clone, Debug)]
struct AfterLog {
    inner: SharedVfs,
    log: Arc<OnceLock<Log>>,
}

impl Hooks for AfterLog {
    fn inner(&self) -> &dyn Vfs {
        &*self.inner
    }

    fn on_sync(&self, file: &dyn VfsFile, path: &Path) -> io::Result<()> {
        // A table counts only once the manifest names it.
        let is_table = path.extension().is_some_and(|suffix| suffix == "tab");
        if let Some(log) = self.log.get().filter(|_| !is_table) {
            // Only the text, so that no caller takes the error for one that passes.
            log.sync()
                .map_err(|error| io::Error::other(error.to_string()))?;
        }
        file.sync_data()
    }
}
