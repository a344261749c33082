//! Binds a node to the data directory that it opened, whatever happens to the directory's name.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use flotilla_engine::lsm::RESERVE;
use raft_log::vfs::{OpenMode, RealFs, SharedVfs, Vfs, VfsFile};

use crate::error::NodeError;
use crate::files::vacancy::names;

/// The file systems of a data directory.
pub struct Disks {
    /// For all but the engine's files. It reports its syncs as the log's, and may be slowed down on purpose.
    pub(crate) vfs: SharedVfs,
    pub(crate) engine: SharedVfs,
}

impl Disks {
    /// For a command that ends soon, and so resolves paths by name.
    pub fn unpinned(vfs: &SharedVfs) -> Self {
        let (vfs, engine) = (Arc::clone(vfs), Arc::new(RealFs::new()));
        Self { vfs, engine }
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

/// Syncs the files that the store needs, and their directories. Nobody has synced those of a copy.
pub(crate) fn sync_contents(vfs: &SharedVfs, dir: &Path) -> Result<(), NodeError> {
    sync_below(vfs, dir, Path::new(""))
}

fn sync_below(vfs: &SharedVfs, top: &Path, below: &Path) -> Result<(), NodeError> {
    use io::ErrorKind::{IsADirectory, NotFound, PermissionDenied};
    let dir = top
        .components()
        .chain(below.components())
        .collect::<PathBuf>();
    let names = names(vfs, &dir)?;
    for name in names.iter().filter(|name| is_needed(&below.join(name))) {
        let path = dir.join(name);
        match name.as_str() {
            "LOCK" | "next.tmp" | RESERVE => {}
            _ if ["log", "engine", "4", "snap"].contains(&name.as_str())
                || name.starts_with("group-") =>
            {
                sync_below(vfs, top, &below.join(name))?;
            }
            _ => match vfs.open(&path, OpenMode::ReadWrite) {
                // Whoever needs it reports that.
                Err(error)
                    if matches!(error.kind(), IsADirectory | NotFound | PermissionDenied) => {}
                file => (file.and_then(|file| file.sync_data()))
                    .map_err(|error| NodeError::io("cannot sync", &path, error))?,
            },
        }
    }
    match names.is_empty() {
        true => Ok(()),
        false => sync_dir(vfs, &dir),
    }
}

/// Binds the node to its subdirectories and files too. A start may replace them until it has opened the log, the snapshots and the engine.
/// A lone database keeps no descriptor for the two that get none of its data, but still notices their replacement.
pub(crate) fn pin_contents(disk: &RealFs, dir: &Path, is_lone: bool) -> Result<(), NodeError> {
    let all = ["log", "engine/4", "engine", "snap"].map(|name| dir.join(name));
    let (pinned, tracked) = all.split_at(if is_lone { 2 } else { all.len() });
    tracked.iter().for_each(|dir| disk.track_directory(dir));
    (disk.pin_subdirectories(pinned))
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
