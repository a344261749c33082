//! Merges the memtable and the runs of one storage.

use std::cmp::Ordering;

use flotilla_sql_store::Direction;
use flotilla_sql_types::{Result, budget};

use super::memtable::{Entry, Memtable, head_of};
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

struct Ranked<'a> {
    source: Source<'a>,
    age: usize,
    /// Of its current key. Most comparisons need no more.
    head: u128,
}

impl<'a> Ranked<'a> {
    fn new(source: Source<'a>, age: usize) -> Self {
        Self {
            source,
            age,
            head: 0,
        }
    }

    #[inline]
    fn key_order(&self, other: &Self) -> Ordering {
        (self.head.cmp(&other.head))
            .then_with(|| self.source.entry().key.cmp(other.source.entry().key))
    }
}

/// The entries that a reader of a version sees, deletions included.
pub(in crate::txn) struct Scan<'a> {
    /// They are sorted by their current keys, and then by age.
    sources: Vec<Ranked<'a>>,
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
            self.sources.push(Ranked::new(Source::Memory(entry), 0));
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
        if let [only] = &mut self.sources[..] {
            only.head = head_of(only.source.entry().key);
        }
        let source = Source::Run(Cursor::new(run, first)?);
        self.sources.insert(0, Ranked::new(source, age));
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
        self.sources.first().map(|first| first.source.entry())
    }

    /// Moves past the current entry, which must exist.
    pub(in crate::txn) fn advance(&mut self) -> Result<()> {
        while !self.shows_all_versions
            && let [newest, older, ..] = &self.sources[..]
            && newest.key_order(older).is_eq()
        {
            self.pass(1)?;
        }
        self.pass(0)
    }

    fn pass(&mut self, at: usize) -> Result<()> {
        match (&mut self.sources[at].source, self.direction) {
            (Source::Memory(_), _) => {}
            (Source::Run(cursor), Direction::Forward) => cursor.pass(!self.shows_all_versions)?,
            (Source::Run(cursor), Direction::Backward) => cursor.seek_version(u64::MAX)?,
        }
        self.settle(at)
    }

    /// Brings a source to its next visible entry, and to its place among the later sources.
    fn settle(&mut self, at: usize) -> Result<()> {
        let has_entry = match (&mut self.sources[at].source, self.direction) {
            (Source::Memory(_), _) => self
                .next_in_memory()?
                .inspect(|entry| self.sources[at].source = Source::Memory(*entry))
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
        } else if self.sources.len() > 1 {
            self.sources[at].head = head_of(self.sources[at].source.entry().key);
            let moved = &self.sources[at];
            let passed = self.sources[at + 1..].partition_point(|other| {
                let order = match self.direction {
                    Direction::Forward => other.key_order(moved),
                    Direction::Backward => moved.key_order(other),
                };
                order.then(other.age.cmp(&moved.age)).is_lt()
            });
            self.sources[at..=at + passed].rotate_left(1);
        }
        Ok(())
    }
}
