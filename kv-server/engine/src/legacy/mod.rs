//! Read-only decoder for the engine directories of formats 1 to 3, which `lsm-tree` 3.1.10 wrote. The migration copies from it.
//!
//! | file | content | module |
//! |---|---|---|
//! | `current` | id and checksum of the version that counts | `version` |
//! | `v<id>` | the tables of each sorted run | `version` |
//! | `tables/<id>` | data blocks, index, filter, metadata | `table`, `block` |
//!
//! The decoder reads each table from front to back, so it needs neither indexes nor filters. It opens a file for one read and closes
//! it again, so one file descriptor serves any number of runs. It does not retry a failed call.

mod archive;
mod block;
mod input;
mod merge;
mod table;
#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;
mod version;

use std::io::{self, ErrorKind};
use std::path::Path;

use bytes::Bytes;
use raft_log::vfs::{SharedVfs, Vfs};
use raft_log::{GroupId, Index};

use self::merge::Merge;
use self::table::{Run, Table};
use self::version::CURRENT;
use crate::{EngineError, Mark, Pair};

const TABLES: &str = "tables";
/// User keys start here. The keys below belong to the engine.
const FIRST_USER_KEY: &[u8] = &[1];
/// The key of a mark is this prefix and the group (u64 BE).
const MARK_PREFIX: [u8; 2] = [0, 1];
/// The value of a mark is this version, the index (u64 LE) and the record. Every release wrote this version.
const MARK_FORMAT: u8 = 2;

/// An old engine directory.
#[derive(Debug)]
pub(crate) struct Source {
    vfs: SharedVfs,
    /// Newest first. The tables of a run are in key order and do not overlap.
    runs: Vec<Vec<Table>>,
}

impl Source {
    /// Verifies `current`, the version file and the metadata of each table. Changes nothing, and ignores all other files.
    ///
    /// Returns `None` if `dir` has no old engine, or one whose creation did not finish.
    pub(crate) fn open(vfs: &SharedVfs, dir: &Path) -> Result<Option<Self>, EngineError> {
        let names = vfs.list(dir).map_err(|error| list_failed(dir, error))?;
        if !names.iter().any(|name| name == CURRENT) {
            check_unfinished(vfs.as_ref(), dir, &names)?;
            return Ok(None);
        }
        let tables = dir.join(TABLES);
        let mut runs: Vec<Vec<Table>> = Vec::new();
        for ids in version::load(vfs.as_ref(), dir)? {
            let open = |id: u64| Table::open(vfs.as_ref(), tables.join(id.to_string()), id);
            runs.push(ids.into_iter().map(open).collect::<Result<_, _>>()?);
        }
        let vfs = vfs.clone();
        Ok(Some(Self { vfs, runs }))
    }

    /// The total size of the tables.
    pub(crate) fn bytes(&self) -> u64 {
        self.runs.iter().flatten().map(|table| table.bytes).sum()
    }

    /// The newest mark of each group, ordered by group.
    ///
    /// Reads the tables that hold marks to their end, because a missing block shows only there.
    pub(crate) fn marks(&self) -> Result<Vec<Mark>, EngineError> {
        let runs = self.runs.iter().map(|run| {
            let has_marks = |table: &&Table| table.metadata.first_key.as_slice() < FIRST_USER_KEY;
            let count = run.iter().take_while(has_marks).count();
            Run::new(self.vfs.as_ref(), &run[..count])
        });
        let mut marks = Vec::new();
        for pair in Merge::new(runs.collect()) {
            let (key, value) = pair?;
            if is_user_key(&key) {
                continue;
            }
            marks.push(decode_mark(&key, &value).ok_or_else(|| {
                let text = format!(
                    "expected a group's applied position in format version {MARK_FORMAT}, found {key:?}: {value:?}; if the value \
                     starts with a different version number, a different version of the program wrote it"
                );
                EngineError::new("read the engine's own records", text)
            })?);
        }
        Ok(marks)
    }

    /// All live user rows in key order. The iterator ends after the first error.
    ///
    /// A missing block shows only at the end of its table, so the rows count only if the iterator ends without an error. Keys and
    /// values share the read buffers: copy those that are kept for long.
    pub(crate) fn rows(&self) -> impl Iterator<Item = Result<Pair, EngineError>> + '_ {
        let runs = self.runs.iter().map(|run| Run::new(self.vfs.as_ref(), run));
        Merge::new(runs.collect()).filter(|pair| !matches!(pair, Ok((key, _)) if !is_user_key(key)))
    }
}

fn is_user_key(key: &[u8]) -> bool {
    key >= FIRST_USER_KEY
}

fn decode_mark(key: &[u8], value: &[u8]) -> Option<Mark> {
    let group = key.strip_prefix(&MARK_PREFIX)?;
    let (index, record) = value
        .strip_prefix(&[MARK_FORMAT])?
        .split_first_chunk::<8>()?;
    Some(Mark {
        group: GroupId(u64::from_be_bytes(group.try_into().ok()?)),
        index: Index(u64::from_le_bytes(*index)),
        record: Bytes::copy_from_slice(record),
    })
}

fn list_failed(dir: &Path, error: io::Error) -> EngineError {
    EngineError::new(format!("list {}", dir.display()), error)
}

/// Checks a directory without `current`. A crash during creation leaves at most `v0`; any other file means that `current` was lost.
fn check_unfinished(vfs: &dyn Vfs, dir: &Path, names: &[String]) -> Result<(), EngineError> {
    let tables = dir.join(TABLES);
    let later = names.iter().find(|name| is_version(name) && *name != "v0");
    let mut witness = later.map(|name| dir.join(name));
    if witness.is_none() && names.iter().any(|name| name == TABLES) {
        let names = table_names(vfs, &tables).map_err(|error| list_failed(&tables, error))?;
        witness = names.first().map(|name| tables.join(name));
    }
    match witness {
        Some(path) => Err(EngineError::new(
            format!("check {}", dir.join(CURRENT).display()),
            format!("the file is missing, but {} exists", path.display()),
        )),
        None => Ok(()),
    }
}

fn is_id(name: &str) -> bool {
    name.parse().is_ok_and(|id: u64| id.to_string() == name)
}

fn is_version(name: &str) -> bool {
    name.strip_prefix('v').is_some_and(is_id)
}

fn table_names(vfs: &dyn Vfs, tables: &Path) -> io::Result<Vec<String>> {
    match vfs.list(tables) {
        Ok(names) => Ok(names.into_iter().filter(|name| is_id(name)).collect()),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(Vec::new())
        }
        Err(error) => Err(error),
    }
}

/// Removes the old engine's files from `dir`, and no others. Idempotent.
///
/// Syncs nothing: the next call removes whatever a crash brings back.
pub(crate) fn remove(vfs: &dyn Vfs, dir: &Path) -> io::Result<()> {
    let names = vfs.list(dir)?;
    for name in &names {
        if name == CURRENT || is_version(name) || name.starts_with(".tmp") {
            remove_file(vfs, &dir.join(name))?;
        }
    }
    if names.iter().any(|name| name == TABLES) {
        let tables = dir.join(TABLES);
        for name in table_names(vfs, &tables)? {
            remove_file(vfs, &tables.join(name))?;
        }
        // This fails if a foreign file is left, and the directory does no harm.
        let _ = vfs.remove_dir(&tables);
    }
    Ok(())
}

/// Leaves a directory alone: the old engine made none with such a name.
fn remove_file(vfs: &dyn Vfs, path: &Path) -> io::Result<()> {
    match vfs.remove(path) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::IsADirectory) => {
            Ok(())
        }
        result => result,
    }
}

/// Decodes `data` as a version file, a mark, a block and the payload of a block, without verifying checksums. Must not panic.
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) fn fuzz(data: &[u8]) {
    let _ = version::decode(Path::new("v0"), data);
    if let Some((group, value)) = data.split_at_checked(8) {
        let _ = decode_mark(&[&MARK_PREFIX, group].concat(), value);
    }
    let data = Bytes::copy_from_slice(data);
    let blocks = [
        block::decode(&data, block::DATA, false),
        block::decode(&data, block::DATA, true),
        block::decode(&data, block::METADATA, false),
        block::Entries::new(&data),
    ];
    for entries in blocks.into_iter().flatten() {
        // This reads all entries, whatever their keys are.
        let _ = table::Metadata::decode(entries);
    }
}
