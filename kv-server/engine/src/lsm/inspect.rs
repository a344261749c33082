//! Describes and verifies an engine's directory without changing it.
//!
//! The caller must hold the lock of the data directory. A running engine removes tables, which would look like damage.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use raft_log::vfs::SharedVfs;
use xxhash_rust::xxh3::xxh3_64;

use super::directory::{FORMAT, VERSION, has_version, refuse_used};
use super::files::{
    Buffer, Files, MANIFEST_SUFFIX, SUSPECT_SUFFIX, TABLE_SUFFIX, damaged, failed, id_of,
};
use super::manifest::{self, ROOT, Root};
use super::options::LsmOptions;
use super::page::Page;
use super::table::Table;
use super::tree::{file_bytes, tables};
use crate::legacy::Source;
use crate::{EngineError, Mark};

/// What an engine's directory holds. Fields that damage has made unreadable are empty.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Report {
    /// The format that the file `version` names.
    pub format: Option<u64>,
    /// The files are of an earlier format, and the next open migrates them.
    pub needs_migration: bool,
    /// The generation in each block of `ROOT`, or none if the block is damaged. The greater one counts.
    pub root_generations: [Option<u64>; 2],
    /// The size of the table files.
    pub table_bytes: u64,
    /// The main runs, then those of history, each with the newest first.
    pub runs: Vec<RunStats>,
    /// The durable mark of each group. In an earlier format, only [`verify`] reads them.
    pub marks: Vec<Mark>,
    /// Files beside the tables that the committed state does not name.
    pub unnamed: Vec<PathBuf>,
    /// The first error of each file. Reading an earlier format stops at its first error.
    pub findings: Vec<Finding>,
}

/// The size of a sorted run. The numbers are estimates if the run uses only a part of a table.
#[derive(Debug)]
#[non_exhaustive]
pub struct RunStats {
    /// A newer run has a greater id.
    pub id: u64,
    /// The number of key intervals, each of one table.
    pub extents: usize,
    /// Rows, including tombstones.
    pub rows: u64,
    /// Rows that delete a key.
    pub tombstones: u64,
    /// Bytes in tables.
    pub bytes: u64,
}

/// A file that is damaged, missing or unreadable.
#[derive(Debug)]
#[non_exhaustive]
pub struct Finding {
    /// The file. For an earlier format it is the engine's directory, and `error` names the file and the offset.
    pub path: PathBuf,
    /// Where the page, index or directory of a table starts.
    pub offset: Option<u64>,
    /// [`EngineError::trouble`] says whether it is damage.
    pub error: EngineError,
}

/// Reads `ROOT` and the manifest, checks that the tables exist, and verifies those in which a read has found damage. Returns `None` if
/// the directory holds no engine.
///
/// # Errors
///
/// The directory cannot be listed. All other errors are in [`Report::findings`].
pub fn stats(vfs: &SharedVfs, dir: &Path) -> Result<Option<Report>, EngineError> {
    inspect(vfs, dir, false)
}

/// As [`stats`], and verifies every page of every table: checksums, key order, fences, filters and parity.
///
/// # Errors
///
/// As [`stats`].
pub fn verify(vfs: &SharedVfs, dir: &Path) -> Result<Option<Report>, EngineError> {
    inspect(vfs, dir, true)
}

fn inspect(vfs: &SharedVfs, dir: &Path, reads_tables: bool) -> Result<Option<Report>, EngineError> {
    let names = vfs.list(dir).map_err(failed("list", dir))?;
    let subdirectory = FORMAT.to_string();
    let files = Files::new(
        Arc::clone(vfs),
        dir.join(&subdirectory),
        LsmOptions::default(),
    );
    let mut report = Report::default();
    let read = match has_version(&**vfs, dir) {
        Err(error) => Err(in_file(&dir.join(VERSION))(error)),
        Ok(true) => read_current(&files, reads_tables, &mut report),
        Ok(false) => match Source::open(vfs, dir) {
            Err(error) => Err(in_file(dir)(error)),
            Ok(Some(source)) => {
                read_legacy(&source, reads_tables, &mut report).map_err(in_file(dir))
            }
            Ok(None) if !names.contains(&subdirectory) => return Ok(None),
            Ok(None) => match refuse_used(&files, dir, false) {
                Ok(()) => return Ok(None),
                Err(error) => Err(in_file(&dir.join(VERSION))(error)),
            },
        },
    };
    report.findings.extend(read.err());
    Ok(Some(report))
}

fn in_file(path: &Path) -> impl FnOnce(EngineError) -> Finding {
    move |error| Finding {
        path: path.to_owned(),
        offset: None,
        error,
    }
}

fn read_legacy(
    source: &Source,
    reads_tables: bool,
    report: &mut Report,
) -> Result<(), EngineError> {
    report.needs_migration = true;
    report.table_bytes = source.bytes();
    if reads_tables {
        report.marks = source.marks()?;
        source.rows().try_for_each(|pair| pair.map(drop))?;
    }
    Ok(())
}

/// Returns the finding that hides the list of tables, if there is one. It adds those of tables to the report.
fn read_current(
    files: &Arc<Files>,
    reads_tables: bool,
    report: &mut Report,
) -> Result<(), Finding> {
    report.format = Some(FORMAT);
    let root_path = files.dir.join(ROOT);
    let roots = Root::read(&*files.vfs, &files.dir).map_err(in_file(&root_path))?;
    report.root_generations = roots.map(|root| root.map(|root| root.generation));
    let newest = roots.iter().flatten().max_by_key(|root| root.generation);
    let path = newest.map_or(root_path, |root| files.path(root.manifest, MANIFEST_SUFFIX));
    let found = manifest::read(files).map_err(in_file(&path))?;

    let runs = &found.contents.runs;
    report.table_bytes = file_bytes(runs);
    report.marks = found.contents.marks.values().cloned().collect();
    report.runs.extend(runs.iter().map(|run| RunStats {
        id: run.id,
        extents: run.extents.len(),
        rows: run.size.rows,
        tombstones: run.size.tombstones,
        bytes: run.size.bytes,
    }));

    let names = files
        .vfs
        .list(&files.dir)
        .map_err(failed("list", &files.dir));
    let names = names.map_err(in_file(&files.dir))?;
    let named = tables(runs);
    let (mut missing, mut suspects) = (named.clone(), Vec::new());
    for name in names {
        if let Some(id) = id_of(&name, SUSPECT_SUFFIX).filter(|id| named.contains_key(id)) {
            suspects.push(id);
            continue;
        }
        let is_table = id_of(&name, TABLE_SUFFIX).is_some_and(|id| missing.remove(&id).is_some());
        if !is_table && name != ROOT && id_of(&name, MANIFEST_SUFFIX) != Some(found.root.manifest) {
            report.unnamed.push(files.dir.join(name));
        }
    }
    for (id, table) in &named {
        let path = table.path();
        if missing.contains_key(id) {
            let error = damaged(
                &path,
                "the manifest names this table, but the file is missing",
            );
            report.findings.push(in_file(&path)(error));
        } else if reads_tables || suspects.contains(id) {
            let mut offset = 0;
            let mut verified = verify_table(table, &mut offset);
            if reads_tables {
                verified = verified.and_then(|()| verify_parity(table, &mut offset));
            }
            if let Err(error) = verified {
                let offset = Some(offset);
                report.findings.push(Finding {
                    path,
                    offset,
                    error,
                });
            }
            table.close();
        }
    }
    Ok(())
}

/// Finds damage outside of the blocks. It costs no row, but prevents corrections.
fn verify_parity(table: &Arc<Table>, offset: &mut u64) -> Result<(), EngineError> {
    let last_index = table.directory()?.sections.last();
    *offset = last_index.expect("a table has a section").block.end();
    let (path, has_parity) = (table.path(), *offset < table.directory_block.offset);
    if !has_parity || (table.read_parity().map_err(failed("read", &path))?).is_zero() {
        return Ok(());
    }
    let text = format!("the parity at offset {offset} does not match; all rows are intact");
    Err(damaged(&path, text))
}

/// Checks that a lookup finds each row where it lies. After an error, `offset` is that of the block that was being read.
pub(super) fn verify_table(table: &Arc<Table>, offset: &mut u64) -> Result<(), EngineError> {
    *offset = table.directory_block.offset;
    let directory = table.directory()?;
    let mut buffer = Buffer::default();
    let mut last: Option<Vec<u8>> = None;
    for (section_at, slot) in directory.sections.iter().enumerate() {
        *offset = slot.block.offset;
        let filter = table.read_filter(section_at)?;
        let section = Arc::clone(table.section(section_at)?.get());
        for (page_at, block) in section.pages.iter().enumerate() {
            *offset = block.offset;
            let page = Page::new(table.read_page(*block, &mut buffer)?);
            for row in 0..page.rows {
                let key = [page.prefix(), page.row(row).0].concat();
                let fault = if last.as_ref().is_some_and(|last| *last >= key) {
                    "is out of order"
                } else if directory.fences.interval(&key) != section_at
                    || section.fences.interval(&key) != page_at
                {
                    "lies outside its fences"
                } else if !filter.bits.may_contain(xxh3_64(&key)) {
                    "is missing from its filter"
                } else if page.search(&key) != Ok(row) {
                    "is not found by a search of the page"
                } else {
                    last = Some(key);
                    continue;
                };
                let text = format!("row {row} of the page at offset {offset} {fault}");
                return Err(damaged(&table.path(), text));
            }
        }
    }
    Ok(())
}
