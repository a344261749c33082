//! Binds a node to the data directory that it opened, whatever happens to the directory's name.

use std::path::Path;
use std::sync::Arc;

use raft_log::vfs::{RealFs, SharedVfs};

/// The file systems of a data directory.
pub(super) struct Disks {
    /// For all but the engine's files. It reports its syncs as the log's, and may be slowed down on purpose.
    pub(super) vfs: SharedVfs,
    pub(super) engine: RealFs,
}

impl Disks {
    /// For a command that ends soon, and so resolves paths by name.
    pub(super) fn unpinned(vfs: &SharedVfs) -> Self {
        let (vfs, engine) = (Arc::clone(vfs), RealFs::new());
        Self { vfs, engine }
    }
}

/// Fails if the next start would not find what this node writes. Writes and syncs succeed on a file without a name, so nothing else notices.
pub(super) fn check_attached(disk: &RealFs, dir: &Path) -> Result<(), String> {
    let files = ["log/LOCK", "engine/version"].map(|name| dir.join(name));
    match files.iter().find(|path| disk.is_detached(path)) {
        None => Ok(()),
        Some(path) => Err(format!(
            "the data directory {} was removed, moved or replaced while it was open ({} is gone, or is another file); stop the \
             database before you move its directory",
            dir.display(),
            path.display()
        )),
    }
}
