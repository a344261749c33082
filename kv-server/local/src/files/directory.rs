//! Binds a node to the data directory that it opened, whatever happens to the directory's name.

use std::io;
use std::path::Path;
use std::sync::Arc;

use flotilla_engine::lsm::RESERVE;
use raft_log::vfs::{OpenMode, RealFs, SharedVfs, Vfs, VfsFile};

use crate::error::NodeError;

/// The file systems of a data directory.
pub struct Disks {
    /// For all but the engine's files. It reports its syncs as the log's, and may be slowed down on purpose.
    pub(crate) vfs: SharedVfs,
    pub(crate) engine: SharedVfs,
    pub(crate) write_ahead: crate::files::write_ahead::WriteAhead,
}

impl Disks {
    /// For a command that ends soon, and so resolves paths by name.
    pub fn unpinned(vfs: &SharedVfs) -> Self {
        let (vfs, engine) = (Arc::clone(vfs), Arc::new(RealFs::new()));
        Self {
            vfs,
            engine,
            write_ahead: Default::default(),
        }
    }
}

/// Removes a file, if it exists.
pub fn remove(vfs: &SharedVfs, file: &Path) -> Result<(), NodeError> {
    match vfs.remove(file) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(NodeError::io("cannot remove", file, error))
        }
        _ => Ok(()),
    }
}

/// Makes the names in a directory durable.
pub fn sync_dir(vfs: &SharedVfs, dir: &Path) -> Result<(), NodeError> {
    vfs.sync_dir(dir)
        .map_err(|error| NodeError::io("cannot sync", dir, error))
}

/// Whether the store needs a file or directory, given by its path in the data directory. Evidence, events and the files of other programs
/// may be deleted at any time.
pub(crate) fn is_needed(path: &Path) -> bool {
    let parts = path.iter().map(|part| part.to_str().unwrap_or_default());
    let is_numbered = |name: &str, suffix| {
        let number = name.strip_suffix(suffix);
        number.is_some_and(|number| u64::from_str_radix(number, 16).is_ok())
    };
    match parts.collect::<Vec<_>>()[..] {
        ["IDENTITY" | "PEERS" | "HISTORY" | "UNFINISHED" | "LOCK"]
        | ["log" | "engine" | "snap" | "ranges"]
        | ["log", "LOCK" | "MANIFEST" | "votes" | "next.tmp"]
        | ["engine", "version" | "4" | RESERVE]
        | ["engine", "4", "ROOT"]
        | ["snap", "NUMBERS"] => true,
        ["log", name] => is_numbered(name, ".seg"),
        ["engine", "4", name] => is_numbered(name, ".tab") || is_numbered(name, ".edits"),
        ["ranges", name] => is_numbered(name, ""),
        ["snap", group] => group.starts_with("group-"),
        ["snap", _, name] => name.contains(".snap") && !name.starts_with('.'),
        _ => false,
    }
}

/// Binds the node to its subdirectories and files too. A start may replace them until it has opened the log, the snapshots and the engine.
pub(crate) fn pin_contents(disk: &RealFs, dir: &Path) -> Result<(), NodeError> {
    let all = ["log", "engine/4", "engine", "snap"].map(|name| dir.join(name));
    (disk.pin_subdirectories(&all))
        .and_then(|()| disk.track_existing())
        .map_err(|error| NodeError::io("cannot open a subdirectory of", dir, error))
}

/// Fails if the next start would not find what this node writes.
pub(crate) fn check_attached(disk: &RealFs) -> Result<(), String> {
    match disk.foreign_change() {
        None => Ok(()),
        Some((path, what)) => Err(format!(
            "{} was {what} while the database was open; put it back or restore a backup if the next start refuses the directory, and \
             stop the database before you change its files",
            path.display()
        )),
    }
}

/// The engine's reserve, if it holds space.
pub(crate) fn reserve(vfs: &dyn Vfs, dir: &Path) -> Option<Box<dyn VfsFile>> {
    let file = vfs.open(&dir.join("engine").join(RESERVE), OpenMode::ReadWrite);
    file.ok().filter(|file| file.len().is_ok_and(|len| len > 0))
}
