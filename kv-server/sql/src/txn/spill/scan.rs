//! Merges the memtable and the runs of one storage.

use flotilla_sql_store::Direction;
use flotilla_sql_types::{Result, budget};

use super::memtable::{Entry, Memtable};
use super::run::{Cursor, Run};

pub(super) enum Source<'a> {
    Memory(Entry<'a>),
    Run(Cursor<'a>),
}

impl Source<'_> {
    #[inline]
    pub(super) fn entry(&self) -> Entry<'_> {
        match self {
            Self::Memory(entry) => *entry,
            Self::Run(cursor) => cursor.entry(),
        }
    }
}

/// The entries that a reader of a version sees, deletions included.
pub(in crate::txn) struct Scan<'a> {
    /// Each with its age. They are sorted by their current keys, and then by age.
    sources: Vec<(Source<'a>, usize)>,
    /// The memtable, and its keys that the scan has not reached.
    memory: Option<(&'a Memtable, &'a [u32])>,
    /// The key at which runs stop, if any.
    limit: Vec<u8>,
    version: u64,
    direction: Direction,
    shows_all_versions: bool,
}

impl<'a> Scan<'a> {
    /// A scan without entries.
    pub(super) fn new(version: u64, direction: Direction) -> Self {
        Self {
            sources: Vec::new(),
            memory: None,
            limit: Vec::new(),
            version,
            direction,
            shows_all_versions: false,
        }
    }

    /// All versions in some runs.
    pub(super) fn of_runs(runs: &'a [Run]) -> Result<Self> {
        let mut scan = Self::new(u64::MAX, Direction::Forward);
        scan.shows_all_versions = true;
        for (age, run) in runs.iter().rev().enumerate() {
            scan.add_run(run, age, &[])?;
        }
        Ok(scan)
    }

    /// Starts again, on an interval. The runs are oldest first, and the memtable is sorted.
    pub(super) fn open(
        &mut self,
        memtable: &'a Memtable,
        runs: &'a [Run],
        start: &[u8],
        end: &[u8],
    ) -> Result<()> {
        self.sources.clear();
        self.memory = (memtable.is_visible(self.version)).then(|| {
            (
                memtable,
                &memtable.order()[memtable.position(start)..memtable.position(end)],
            )
        });
        if let Some(entry) = self.next_in_memory()? {
            self.sources.push((Source::Memory(entry), 0));
        }
        let (first, limit) = match self.direction {
            Direction::Forward => (start, end),
            Direction::Backward => (end, start),
        };
        for (run, age) in runs.iter().rev().zip(1..) {
            if run.oldest <= self.version && run.overlaps(start, end) {
                limit.clone_into(&mut self.limit);
                self.add_run(run, age, first)?;
            }
        }
        Ok(())
    }

    fn add_run(&mut self, run: &'a Run, age: usize, first: &[u8]) -> Result<()> {
        self.sources
            .insert(0, (Source::Run(Cursor::new(run, first)?), age));
        self.settle(0)
    }

    fn next_in_memory(&mut self) -> Result<Option<Entry<'a>>> {
        while let Some((memtable, ids)) = &mut self.memory
            && let Some(id) = match self.direction {
                Direction::Forward => ids.split_off_first(),
                Direction::Backward => ids.split_off_last(),
            }
        {
            budget::spend(8)?;
            if let Some(entry) = memtable
                .versions(*id)
                .find(|entry| entry.version <= self.version)
            {
                return Ok(Some(entry));
            }
        }
        Ok(None)
    }

    /// The current entry; `None` at the end.
    #[inline]
    pub(in crate::txn) fn entry(&self) -> Option<Entry<'_>> {
        self.sources.first().map(|source| source.0.entry())
    }

    /// Moves past the current entry, which must exist.
    pub(in crate::txn) fn advance(&mut self) -> Result<()> {
        while !self.shows_all_versions
            && let [(newest, _), (older, _), ..] = &self.sources[..]
            && newest.entry().key == older.entry().key
        {
            self.pass(1)?;
        }
        self.pass(0)
    }

    fn pass(&mut self, at: usize) -> Result<()> {
        match (&mut self.sources[at].0, self.direction) {
            (Source::Memory(_), _) => {}
            (Source::Run(cursor), Direction::Forward) => cursor.pass(!self.shows_all_versions)?,
            (Source::Run(cursor), Direction::Backward) => cursor.seek_version(u64::MAX)?,
        }
        self.settle(at)
    }

    /// Brings a source to its next visible entry, and to its place among the later sources.
    fn settle(&mut self, at: usize) -> Result<()> {
        let has_entry = match (&mut self.sources[at].0, self.direction) {
            (Source::Memory(_), _) => self
                .next_in_memory()?
                .inspect(|entry| self.sources[at].0 = Source::Memory(*entry))
                .is_some(),
            (Source::Run(cursor), Direction::Forward) => cursor.settle(
                self.version,
                (!self.limit.is_empty()).then_some(&self.limit),
            )?,
            (Source::Run(cursor), Direction::Backward) => {
                cursor.retreat(self.version, &self.limit)?
            }
        };
        if !has_entry {
            self.sources.remove(at);
        } else if at + 1 < self.sources.len() {
            let (key, age) = (self.sources[at].0.entry().key, self.sources[at].1);
            let passed =
                self.sources[at + 1..].partition_point(|(other, other_age)| match self.direction {
                    Direction::Forward => (other.entry().key, *other_age) < (key, age),
                    Direction::Backward => (key, *other_age) < (other.entry().key, age),
                });
            self.sources[at..=at + passed].rotate_left(1);
        }
        Ok(())
    }
}
