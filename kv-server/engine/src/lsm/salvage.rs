//! Copies the rows of a damaged engine that a lookup can still return into a new engine.
//!
//! A block that cannot be read or corrected leaves a *hole*. It may have overwritten or deleted a row of an older run, so such a row is
//! copied only if the hole's filter excludes its key. The copy therefore lacks rows, but has no stale ones.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use raft_log::vfs::SharedVfs;
use xxhash_rust::xxh3::xxh3_64;

use super::directory::{FORMAT, write_version};
use super::files::{Buffer, Files, failed, sync_dir};
use super::keys::Fences;
use super::manifest::{self, Contents, Manifest};
use super::options::LsmOptions;
use super::output::Output;
use super::page::Page;
use super::section::{Section, SectionFilter};
use super::table::Table;
use super::tree::Run;
use crate::{EngineError, Trouble};

/// An interval in which the copy may lack rows.
#[derive(Clone, Debug)]
pub struct Hole {
    /// The first key.
    pub from: Bytes,
    /// The exclusive end.
    pub to: Bytes,
}

/// Creates an engine in `to` with the intact rows and the marks of the stopped engine in `from`, which it only reads.
///
/// # Errors
/// The manifest cannot be read, a read fails for a temporary reason, or the copy cannot be written.
pub fn copy(vfs: &SharedVfs, from: &Path, to: &Path) -> Result<Vec<Hole>, EngineError> {
    let [old, new] = [from, to].map(|dir| {
        Files::new(
            Arc::clone(vfs),
            dir.join(FORMAT.to_string()),
            LsmOptions::default(),
        )
    });
    old.corrects_pages.store(true, Relaxed);
    let Contents { runs, marks } = manifest::read(&old)?.contents;
    vfs.create_dir_all(&new.dir)
        .map_err(failed("create", &new.dir))?;
    let mut readers: Vec<_> = runs.iter().map(|run| Reader::new(run)).collect();
    let (mut output, mut next_id) = (Output::new(&new), 1);
    loop {
        readers.iter_mut().try_for_each(Reader::fill)?;
        let next = readers.iter().enumerate();
        let next = next.filter_map(|(at, reader)| Some((&reader.rows.last()?.0, at)));
        let Some((_, newest)) = next.min() else {
            break;
        };
        let (key, value) = readers[newest].rows.pop().expect("it has the least key");
        for older in &mut readers[newest + 1..] {
            older.rows.pop_if(|(other, _)| *other == key);
        }
        if value.is_some() && !readers[..newest].iter().any(|newer| newer.may_hide(&key)) {
            output.split_before(&key)?;
            output.push(&key, value.as_deref(), &mut next_id)?;
        }
    }
    let runs = Vec::from_iter(Run::new(0, output.finish()?));
    Manifest::create(&new, Contents { runs, marks }, &mut next_id)?;
    write_version(&**vfs, to)?;
    sync_dir(&**vfs, to)?;
    let lost = readers.into_iter().flat_map(|reader| reader.lost);
    Ok(lost
        .map(|Part { from, to, .. }| Hole { from, to })
        .collect())
}

/// A block of a table, with the keys that its run takes from it.
struct Part {
    table: Arc<Table>,
    from: Bytes,
    to: Bytes,
    block: Kind,
}

enum Kind {
    Directory,
    Index(usize),
    Page(Arc<Section>, Arc<SectionFilter>, usize),
}

/// Reads one run. It knows all holes before its next row.
struct Reader {
    /// The next part and the next row are last.
    parts: Vec<Part>,
    rows: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    /// In key order.
    lost: Vec<Part>,
}

impl Reader {
    fn new(run: &Run) -> Self {
        let parts = run.extents.iter().rev().map(|extent| Part {
            table: Arc::clone(&extent.table),
            from: extent.from.clone(),
            to: extent.to.clone(),
            block: Kind::Directory,
        });
        Self {
            parts: parts.collect(),
            rows: Vec::new(),
            lost: Vec::new(),
        }
    }

    fn fill(&mut self) -> Result<(), EngineError> {
        while self.rows.is_empty()
            && let Some(part) = self.parts.pop()
        {
            match self.read(&part) {
                // An unreadable sector is as lost as a wrong one.
                Err(error) if matches!(error.trouble(), Trouble::Damage | Trouble::Final) => {
                    self.lost.push(part)
                }
                read => read?,
            }
        }
        Ok(())
    }

    fn read(&mut self, part: &Part) -> Result<(), EngineError> {
        let table = &part.table;
        match &part.block {
            Kind::Directory => {
                let directory = table.directory()?;
                self.divide(
                    part,
                    &directory.fences,
                    directory.sections.len(),
                    &Kind::Index,
                );
            }
            Kind::Index(at) => {
                let section = Arc::clone(table.section(*at)?.get());
                let filter = Arc::new(table.read_filter(*at)?);
                let page = |at| Kind::Page(Arc::clone(&section), Arc::clone(&filter), at);
                self.divide(part, &section.fences, section.pages.len(), &page);
            }
            Kind::Page(section, _, at) => {
                let mut buffer = Buffer::default();
                let bytes = table.read_page(section.pages[*at], &mut buffer)?;
                let page = Page::new(bytes);
                for row in (page.rows_below(&part.from)..page.rows_below(&part.to)).rev() {
                    let (suffix, value) = page.row(row);
                    let value = value.map(|value| bytes[value].to_vec());
                    self.rows.push(([page.prefix(), suffix].concat(), value));
                }
            }
        }
        Ok(())
    }

    /// Queues the blocks that a directory or an index names.
    fn divide(&mut self, part: &Part, fences: &Fences, count: usize, kind: &dyn Fn(usize) -> Kind) {
        for at in (0..count).rev() {
            let before = at.checked_sub(1).and_then(|before| fences.get(before));
            let from = before.into_iter().fold(part.from.clone(), Ord::max);
            let to = fences.get(at).into_iter().fold(part.to.clone(), Ord::min);
            if from < to {
                let (table, block) = (Arc::clone(&part.table), kind(at));
                self.parts.push(Part {
                    table,
                    from,
                    to,
                    block,
                });
            }
        }
    }

    fn may_hide(&self, key: &[u8]) -> bool {
        let part = self
            .lost
            .get(self.lost.partition_point(|part| part.to <= key));
        part.filter(|part| part.from <= key)
            .is_some_and(|part| match &part.block {
                Kind::Page(_, filter, _) => filter.bits.may_contain(xxh3_64(key)),
                Kind::Directory | Kind::Index(_) => true,
            })
    }
}
