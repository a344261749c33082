//! Opens the engine's directory: creates it, or migrates the files of an earlier format, and reads the committed state.
//!
//! The file `version` names the format, and tables and manifest lie in the subdirectory of that name. Until `version` is durable, the
//! subdirectory does not count. An older binary may have run in between, so an interrupted migration starts again from the old files.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use raft_log::vfs::{OpenMode, Vfs};
use tracing::{info, warn};

use super::cursor::Cursor;
use super::files::{
    Files, MANIFEST_SUFFIX, SUSPECT_SUFFIX, TABLE_SUFFIX, damaged, failed, id_of, remove, sync_dir,
};
use super::inspect::verify_table;
use super::manifest::{self, Contents, Found, Manifest, ROOT, Root};
use super::output::Output;
use super::shared::disk_full;
use super::tree::{Run, Runs, extents, tables};
use crate::legacy::{self, Source};
use crate::{EngineError, Trouble};

/// The format of the data directory that introduced these files.
pub(super) const FORMAT: u64 = 4;
/// Earlier engines refuse a directory with a file of this name.
pub(super) const VERSION: &str = "version";
const VERSION_PREFIX: &str = "flotilla-engine ";
/// Not a name that earlier engines refuse: they must still open the directory after an interrupted migration.
const VERSION_TEMPORARY: &str = "next-version";
/// A migration logs its progress after so many rows.
const PROGRESS_ROWS: u64 = 5_000_000;
/// A start reads the last block of so many tables. So it notices a truncated table in a small store, which the log can still rebuild.
const PROBED_TABLES: usize = 4;

/// Called before a new or migrated engine starts to count.
pub(super) type Claim<'a> = &'a mut dyn FnMut() -> Result<(), EngineError>;

pub(super) struct Opened {
    pub(super) manifest: Manifest,
    /// Above the ids of all files and runs.
    pub(super) next_id: u64,
    /// Tables and manifests that the state does not name, and the suspect files of such tables.
    pub(super) leftovers: Vec<PathBuf>,
    /// The open has not called [`remove_legacy`] for this directory.
    pub(super) uncleaned: Option<PathBuf>,
}

/// Opens `dir`, whose subdirectory is that of `files`.
pub(super) fn open(
    files: &Arc<Files>,
    dir: &Path,
    claim: Claim<'_>,
) -> Result<Opened, EngineError> {
    let vfs = &*files.vfs;
    let is_new = !has_version(vfs, dir)?;
    if is_new {
        create(files, dir, claim)?;
    }
    let found = manifest::read(files)?;
    let is_durable = files.options.is_durable && !is_new && found.are_blocks_equal;
    let is_in_doubt = !is_durable && !is_new;
    if is_in_doubt {
        // This syncs the name of the directory.
        vfs.create_dir_all(dir).map_err(failed("create", dir))?;
    }
    if is_in_doubt && found.root.generation == 1 {
        // The start that wrote it may have ended in a failed sync, which drops the name for good. A full disk must not prevent this start.
        match write_version(vfs, dir) {
            Err(error) if error.trouble() == Trouble::Full => {
                warn!(%error, "cannot write the file again")
            }
            written => written?,
        }
    }
    if !is_durable {
        sync_dir(vfs, dir)?;
    }
    let (next_id, leftovers) = survey(files, &found)?;
    let manifest = Manifest::open(files, found, !is_in_doubt)?;
    if !is_durable {
        remove_legacy(vfs, dir);
    }
    Ok(Opened {
        manifest,
        next_id,
        leftovers,
        uncleaned: is_durable.then(|| dir.to_owned()),
    })
}

/// Removes what a migration has left of the earlier format.
pub(super) fn remove_legacy(vfs: &dyn Vfs, dir: &Path) {
    if let Err(error) = legacy::remove(vfs, dir) {
        warn!(%error, dir = %dir.display(), "cannot remove the files of the former storage engine; the next start tries again");
    }
}

/// Whether `version` exists and names our format.
pub(super) fn has_version(vfs: &dyn Vfs, dir: &Path) -> Result<bool, EngineError> {
    let path = dir.join(VERSION);
    let file = match vfs.open(&path, OpenMode::Read) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        file => file.map_err(failed("open", &path))?,
    };
    let mut bytes = vec![0; file.len().map_err(failed("read", &path))?.min(64) as usize];
    file.read_exact_at(&mut bytes, 0)
        .map_err(failed("read", &path))?;
    let text = String::from_utf8_lossy(&bytes);
    match text
        .strip_prefix(VERSION_PREFIX)
        .and_then(|rest| id_of(rest, "\n"))
    {
        Some(FORMAT) => Ok(true),
        Some(newer) if newer > FORMAT => {
            let text = format!(
                "engine file format {newer}, but this version of flotilla reads up to {FORMAT}: start the version that wrote it, or a newer one"
            );
            Err(failed("open", &path)(io::Error::other(text)))
        }
        _ => Err(damaged(
            &path,
            format!("expected \"{VERSION_PREFIX}{FORMAT}\", found {text:?}"),
        )),
    }
}

pub(super) fn write_version(vfs: &dyn Vfs, dir: &Path) -> Result<(), EngineError> {
    let path = dir.join(VERSION_TEMPORARY);
    remove(vfs, &path)?;
    let written = vfs.open(&path, OpenMode::CreateNew).and_then(|file| {
        file.write_all_at(format!("{VERSION_PREFIX}{FORMAT}\n").as_bytes(), 0)?;
        file.sync_data()?;
        vfs.rename(&path, &dir.join(VERSION))
    });
    written.map_err(failed("write", &path))
}

/// Checks that all named tables exist. Returns the next free id, and the files that nothing names.
pub(super) fn survey(files: &Files, found: &Found) -> Result<(u64, Vec<PathBuf>), EngineError> {
    let named = tables(&found.contents.runs);
    let mut missing = named.clone();
    let mut last_id = found
        .contents
        .runs
        .iter()
        .map(|run| run.id)
        .max()
        .unwrap_or(0);
    let mut leftovers = Vec::new();
    for name in files
        .vfs
        .list(&files.dir)
        .map_err(failed("list", &files.dir))?
    {
        let (id, is_named) = match (id_of(&name, TABLE_SUFFIX), id_of(&name, MANIFEST_SUFFIX)) {
            (Some(id), _) => (id, missing.remove(&id).is_some()),
            (_, Some(id)) => (id, id == found.root.manifest),
            (None, None) => match id_of(&name, SUSPECT_SUFFIX) {
                Some(id) => {
                    files.has_suspects.store(true, Relaxed);
                    (id, named.contains_key(&id))
                }
                None => continue,
            },
        };
        // A foreign file with a huge number must not exhaust the ids.
        if is_named || id < u64::MAX / 2 {
            last_id = last_id.max(id);
        }
        if !is_named {
            leftovers.push(files.dir.join(name));
        }
    }
    match missing.first_key_value() {
        Some((_, table)) => Err(damaged(
            &table.path(),
            "the manifest names this table, but the file is missing",
        )),
        None => Ok((last_id + 1, leftovers)),
    }
}

/// Verifies the tables of these runs that have a suspect file, and removes that file if the table is whole. Damage outranks other errors.
pub(super) fn verify_suspects(files: &Files, runs: &Runs) -> Result<(), EngineError> {
    for extent in extents(runs).take(PROBED_TABLES) {
        // The table logs a failure, and damage makes it a suspect.
        let _ = extent.table.directory();
    }
    if !files.has_suspects.load(Relaxed) {
        return Ok(());
    }
    let names = files.vfs.list(&files.dir);
    let names = names.map_err(failed("list", &files.dir))?;
    let (named, mut result) = (tables(runs), Ok(()));
    let ids = names.iter().filter_map(|name| id_of(name, SUSPECT_SUFFIX));
    for table in ids.filter_map(|id| named.get(&id)) {
        match verify_table(table, &mut 0) {
            Ok(()) if table.is_corrected.load(Relaxed) => {
                return Err(damaged(&table.path(), "a block had to be corrected"));
            }
            Ok(()) => {
                result = result.and(remove(&*files.vfs, &files.path(table.id, SUSPECT_SUFFIX)))
            }
            Err(error) if error.trouble() == Trouble::Damage => return Err(error),
            Err(error) => result = Err(error),
        }
    }
    result
}

/// Fills the subdirectory with an empty state, or with a verified copy of the old files, and writes `version`.
fn create(files: &Arc<Files>, dir: &Path, claim: Claim<'_>) -> Result<(), EngineError> {
    let vfs = &*files.vfs;
    let source = match vfs.list(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        _ => Source::open(&files.vfs, dir)?,
    };
    (vfs.create_dir_all(&files.dir)).map_err(failed("create", &files.dir))?;
    refuse_used(files, dir, source.is_some())?;
    clear(files)?;
    let mut switch = || claim().and_then(|()| write_version(vfs, dir));
    let Some(source) = source else {
        Manifest::create(files, Contents::default(), &mut 1)?;
        return switch();
    };
    let bytes = source.bytes();
    info!(dir = %dir.display(), bytes, "migrating the storage engine to its file format {FORMAT}; older versions cannot open it afterwards");
    let copied = copy(files, &source).and_then(|()| compare(files, &source));
    let Err(error) = copied.and_then(|()| switch()) else {
        info!("migrated the storage engine");
        return Ok(());
    };
    if has_version(vfs, dir)? {
        return Err(error);
    }
    // The next attempt removes what is left.
    let _ = clear(files);
    if error.trouble() != Trouble::Full {
        return Err(error);
    }
    // The log takes a few MiB at the start, before the migration.
    let needed = bytes + bytes / 8 + (8 << 20);
    Err(disk_full(
        &format!("migrate {} to engine file format {FORMAT}", dir.display()),
        format!(
            "not enough disk space for a copy of the tables, which takes about {needed} bytes; the old files are unchanged: free that much space and start again"
        ),
    ))
}

/// Refuses a subdirectory with data, whose `version` was lost. Beside old files, only a second commit shows that it was in use.
pub(super) fn refuse_used(files: &Files, dir: &Path, has_source: bool) -> Result<(), EngineError> {
    let names = files
        .vfs
        .list(&files.dir)
        .map_err(failed("list", &files.dir))?;
    let mut is_used = !has_source && names.iter().any(|name| id_of(name, TABLE_SUFFIX).is_some());
    if names.iter().any(|name| name == ROOT) {
        let roots = Root::read(&*files.vfs, &files.dir)?;
        is_used |= roots.iter().flatten().any(|root| root.generation > 1);
    }
    if is_used {
        let text = format!(
            "the file is missing, but {} holds data; if nothing else is lost, create it with the line \"{VERSION_PREFIX}{FORMAT}\"",
            files.dir.display()
        );
        return Err(damaged(&dir.join(VERSION), text));
    }
    Ok(())
}

/// Removes our files from the subdirectory. The next commit syncs it.
fn clear(files: &Files) -> Result<(), EngineError> {
    for name in files
        .vfs
        .list(&files.dir)
        .map_err(failed("list", &files.dir))?
    {
        let has_id = |suffix| id_of(&name, suffix).is_some();
        if name == ROOT || has_id(TABLE_SUFFIX) || has_id(MANIFEST_SUFFIX) {
            remove(&*files.vfs, &files.dir.join(name))?;
        }
    }
    Ok(())
}

fn copy(files: &Arc<Files>, source: &Source) -> Result<(), EngineError> {
    let marks = source.marks()?.into_iter().map(|mark| (mark.group, mark));
    let (mut output, mut next_id) = (Output::new(files), 1);
    for (rows, pair) in (1_u64..).zip(source.rows()) {
        let (key, value) = pair?;
        output.split_before(&key)?;
        output.push(&key, Some(&value), &mut next_id)?;
        if rows.is_multiple_of(PROGRESS_ROWS) {
            info!(
                rows,
                bytes = output.finished_bytes(),
                "migrating the storage engine"
            );
        }
    }
    let contents = Contents {
        runs: Vec::from_iter(Run::new(0, output.finish()?)),
        marks: marks.collect(),
    };
    Manifest::create(files, contents, &mut next_id)
}

/// Reads the copy from the disk, and compares every row and mark with the source.
fn compare(files: &Arc<Files>, source: &Source) -> Result<(), EngineError> {
    // Not damage: the caller would move the directory aside, although the old files are whole.
    let differs = |what: String| {
        let text = format!("{what}; the old files are unchanged: check the disk, and start again");
        failed("verify the migrated copy in", &files.dir)(io::Error::other(text))
    };
    let of_copy = |error: EngineError| match error.trouble() {
        Trouble::Damage => differs(error.to_string()),
        _ => error,
    };
    let Contents { runs, marks } = manifest::read(files).map_err(of_copy)?.contents;
    let expected = source.marks()?;
    if expected.len() != marks.len()
        || expected
            .iter()
            .any(|mark| marks.get(&mark.group) != Some(mark))
    {
        return Err(differs(
            "its applied positions differ from the source".to_owned(),
        ));
    }
    let (mut copy, mut rows) = (Cursor::background(None, &runs, &[], None), source.rows());
    for number in 1_u64.. {
        let expected = rows.next().transpose()?;
        let expected = expected
            .as_ref()
            .map(|(key, value)| (&key[..], Some(&value[..])));
        if copy.next_row().map_err(of_copy)? != expected {
            return Err(differs(format!("row {number} differs from the source")));
        }
        if expected.is_none() {
            break;
        }
    }
    Ok(())
}
