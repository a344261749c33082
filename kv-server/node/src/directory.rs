//! Binds a node to the data directory that it opened, whatever happens to the directory's name.

use std::path::Path;
use std::sync::Arc;

use raft_log::vfs::{RealFs, SharedVfs};

use crate::error::NodeError;

/// The file systems of a data directory.
pub(super) struct Disks {
    /// For all but the engine's files. It reports its syncs as the log's, and may be slowed down on purpose.
    pub(super) vfs: SharedVfs,
    pub(super) engine: RealFs,
    pub(super) write_ahead: crate::write_ahead::WriteAhead,
}

impl Disks {
    /// For a command that ends soon, and so resolves paths by name.
    pub(super) fn unpinned(vfs: &SharedVfs) -> Self {
        let (vfs, engine) = (Arc::clone(vfs), RealFs::new());
        Self {
            vfs,
            engine,
            write_ahead: Default::default(),
        }
    }
}

/// Binds the node to its subdirectories too. A start may replace them until it has opened the log, the snapshots and the engine.
pub(super) fn pin_subdirectories(disk: &RealFs, dir: &Path) -> Result<(), NodeError> {
    let all = ["log", "engine/4", "engine", "snap"].map(|name| dir.join(name));
    (disk.pin_subdirectories(&all))
        .map_err(|error| NodeError::io("cannot open a subdirectory of", dir, error))
}

/// Fails if the next start would not find what this node writes. Writes and syncs succeed on a file without a name, so nothing else notices.
pub(super) fn check_attached(disk: &RealFs, dir: &Path) -> Result<(), String> {
    let files = ["log/LOCK", "engine/version"].map(|name| dir.join(name));
    let file = files.iter().find(|path| disk.is_detached(path));
    match file.or_else(|| disk.detached_subdirectory()) {
        None => Ok(()),
        Some(path) => Err(format!(
            "the data directory {} was removed, moved or replaced while it was open ({} is gone, or is another file); stop the \
             database before you move its directory",
            dir.display(),
            path.display()
        )),
    }
}
