//! What is checked and synced in the engine's directory before the tree may open it, and afterwards.
//!
//! The tree deletes at open what its version file does not name. That is safe only once the version file itself
//! is sure to survive: a crash right after the rename of `current` may leave the rename in the page cache only. So
//! this comes first. It also checks the version file against the checksum that `current` holds, which the tree
//! writes but does not read.
//!
//! A file that is not the tree's is named, and ends the open: the tree would call its whole directory damaged, or delete the file.
#![expect(
    clippy::disallowed_methods,
    reason = "the tree does its own file access, so its files are not behind the log's vfs"
)]

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use lsm_tree::checksum::ChecksummedWriter;
use lsm_tree::file::rewrite_atomic;
use lsm_tree::{AbstractTree, SeqNo, Table, Tree};

use super::view::Tables;
use crate::EngineError;

const CURRENT: &str = "current";
const TABLES: &str = "tables";
/// Id of the version (u64 LE), its checksum (u128 LE), the kind of checksum.
const CURRENT_BYTES: usize = 25;

fn at(what: &str, path: &Path) -> String {
    format!("{what} {}", path.display())
}

fn sync(path: &Path) -> Result<(), EngineError> {
    File::open(path)
        .and_then(|file| file.sync_all())
        .map_err(|error| EngineError::new(at("sync", path), error))
}

fn damaged(path: &Path, what: String) -> EngineError {
    EngineError::new(at("check", path), what)
}

/// What `current` says.
struct Current {
    version: u64,
    checksum: u128,
}

impl Current {
    fn read(dir: &Path) -> Result<Option<Self>, EngineError> {
        let path = dir.join(CURRENT);
        let bytes = match fs::read(&path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(EngineError::new(at("read", &path), error)),
        };
        if bytes.len() != CURRENT_BYTES || bytes[CURRENT_BYTES - 1] != 0 {
            let found = bytes.len();
            return Err(damaged(
                &path,
                format!("expected {CURRENT_BYTES} bytes that end in 0, found {found} bytes"),
            ));
        }
        let (version, rest) = bytes.split_at(8);
        Ok(Some(Self {
            version: u64::from_le_bytes(version.try_into().expect("split at 8")),
            checksum: u128::from_le_bytes(rest[..16].try_into().expect("16 of 17 bytes")),
        }))
    }

    fn write(&self, dir: &Path) -> Result<(), EngineError> {
        let mut bytes = Vec::with_capacity(CURRENT_BYTES);
        bytes.extend(self.version.to_le_bytes());
        bytes.extend(self.checksum.to_le_bytes());
        bytes.push(0);
        let path = dir.join(CURRENT);
        rewrite_atomic(&path, &bytes).map_err(|error| EngineError::new(at("write", &path), error))
    }
}

/// Where the tree keeps a version.
fn version(dir: &Path, id: u64) -> PathBuf {
    dir.join(format!("v{id}"))
}

fn checksum(path: &Path) -> Result<u128, EngineError> {
    let bytes = fs::read(path).map_err(|error| EngineError::new(at("read", path), error))?;
    let mut hasher = ChecksummedWriter::new(io::sink());
    hasher
        .write_all(&bytes)
        .map_err(|error| EngineError::new(at("check", path), error))?;
    Ok(hasher.checksum().into_u128())
}

fn names(dir: &Path) -> Result<Vec<(String, PathBuf)>, EngineError> {
    let failed = |error| EngineError::new(at("list", dir), error);
    let mut names = Vec::new();
    for entry in fs::read_dir(dir).map_err(failed)? {
        let entry = entry.map_err(failed)?;
        names.push((
            entry.file_name().to_string_lossy().into_owned(),
            entry.path(),
        ));
    }
    names.sort();
    Ok(names)
}

fn is_id(name: &str) -> bool {
    name.parse().is_ok_and(|id: u64| id.to_string() == name)
}

/// Refuses the directory if it has a file that the tree did not write, and names that file. The files that NFS and FUSE keep while a
/// removed one is open are removed: nobody has them open after a crash.
fn refuse_strays(dir: &Path) -> Result<(), EngineError> {
    let among_versions = names(dir)?.into_iter().filter(|(name, _)| {
        let version = name.strip_prefix('v');
        version.is_some_and(|id| !is_id(id)) || name == "blobs"
    });
    let among_tables = names(&dir.join(TABLES))?
        .into_iter()
        .filter(|(name, path)| {
            let is_ignored = name == ".DS_Store" || name.starts_with("._");
            !is_ignored && (!is_id(name) || path.is_dir())
        });
    for (name, path) in among_versions.chain(among_tables) {
        if name.starts_with(".nfs") || name.starts_with(".fuse_hidden") {
            remove(&path)?;
            continue;
        }
        let text = format!(
            "{} does not belong to the storage engine: move it away and start again",
            path.display()
        );
        return Err(EngineError::new(at("open", dir), io::Error::other(text)));
    }
    Ok(())
}

/// Makes `dir` ready to be opened by the tree; creates it where it is missing.
pub(super) fn prepare(dir: &Path) -> Result<(), EngineError> {
    let tables = dir.join(TABLES);
    fs::create_dir_all(&tables).map_err(|error| EngineError::new(at("create", &tables), error))?;
    if let Some(parent) = dir.parent().filter(|parent| !parent.as_os_str().is_empty()) {
        sync(parent)?;
    }
    refuse_strays(dir)?;
    match Current::read(dir)? {
        Some(current) => {
            let path = version(dir, current.version);
            let found = checksum(&path)?;
            if found != current.checksum {
                let expected = current.checksum;
                let text = format!("expected checksum {expected:032x}, found {found:032x}");
                return Err(damaged(&path, text));
            }
            sync(&path)?;
            sync(&dir.join(CURRENT))?;
        }
        None => {
            // A crash while the first version was written leaves `v0` at most. Anything else had a `current`.
            let stray = names(&tables)?
                .into_iter()
                .filter(|(name, _)| is_id(name))
                .chain(
                    names(dir)?
                        .into_iter()
                        .filter(|(name, _)| name.starts_with('v') && name != "v0"),
                )
                .next();
            if let Some((_, stray)) = stray {
                let missing = dir.join(CURRENT);
                return Err(damaged(
                    &missing,
                    format!("the file is missing, but {} exists", stray.display()),
                ));
            }
        }
    }
    sync(&tables)?;
    sync(dir)?;
    for (name, path) in names(dir)? {
        if name.starts_with(".tmp") {
            remove(&path)?;
        }
    }
    Ok(())
}

/// Syncs the tables that a freshly opened tree names, so that what was found counts as durable.
pub(super) fn sync_tables(tables: &Tables) -> Result<(), EngineError> {
    tables.iter().try_for_each(|table| sync(&table.path))
}

/// Lets the tree of an engine that stops go of older versions, which it holds after their files could not be removed. They hold replaced
/// tables, whose files have to go while the directory is still this engine's. The files of the versions are left to the next open.
pub(super) fn forget_versions(dir: &Path, tree: &Tree) {
    // No version has a file there.
    let elsewhere = dir.join(TABLES);
    let mut versions = tree.get_version_history_lock();
    if let Err(error) = versions.maintenance(&elsewhere, SeqNo::MAX) {
        tracing::warn!(%error, dir = %dir.display(), "cannot close replaced tables");
    }
}

/// Where the tree keeps a table.
pub(super) fn table(dir: &Path, id: u64) -> PathBuf {
    dir.join(TABLES).join(id.to_string())
}

fn remove(path: &Path) -> Result<(), EngineError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(EngineError::new(at("remove", path), error))
        }
        _ => Ok(()),
    }
}

/// Makes the directory after a failed change of the tree what it was before, so that the change can be tried anew.
///
/// The tree writes its next version into a file, and renames `current` to name it; then come two more syncs. Where one of
/// the last steps failed, a crash would find the new version, and the next change would write that very file in its place. So
/// `current` names the version that the tree holds before the other one goes.
///
/// # Errors
/// One that passes, or a full disk: then this is to be called again before the tree changes anything. After a failed sync
/// (`sync_failed`) the new version has to stay, and the engine has to stop.
pub(super) fn take_back(dir: &Path, tree: &Tree, sync_failed: bool) -> Result<(), EngineError> {
    let held = tree.current_version().id();
    if Current::read(dir)?.is_none_or(|current| current.version != held) {
        if sync_failed {
            let text = "the disk was full; free some space and start again";
            let full = io::Error::other(text);
            return Err(EngineError::new(at("sync", &dir.join(CURRENT)), full));
        }
        let checksum = checksum(&version(dir, held))?;
        let version = held;
        Current { version, checksum }.write(dir)?;
    }
    // An attempt before this one may have renamed `current` back and failed to sync that.
    sync(dir)?;
    remove(&version(dir, held + 1))
}

/// Removes the tables of failed attempts: those with ids from `first` up that neither the tree nor `kept` names.
pub(super) fn remove_tables(
    dir: &Path,
    tree: &Tree,
    first: u64,
    kept: &[Table],
) -> Result<(), EngineError> {
    let held = tree.current_version();
    for id in first..tree.next_table_id() {
        if held.iter_tables().chain(kept).all(|one| one.id() != id) {
            remove(&table(dir, id))?;
        }
    }
    Ok(())
}

/// Leaves the directory as after a change whose last sync failed: `current` names a version that the tree does not hold.
#[cfg(test)]
pub(super) fn name_next_version(dir: &Path, tree: &Tree) {
    let held = tree.current_version().id();
    let next = version(dir, held + 1);
    fs::copy(version(dir, held), &next).expect("the version is there");
    let (version, checksum) = (held + 1, checksum(&next).expect("it was written"));
    Current { version, checksum }.write(dir).expect("a disk");
}
