//! Merges memtables and runs into one sequence with the newest row of each key, and charges them for the time that this costs.

mod seek;

use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::keys::{common, compare, head, successor};
use super::memtable::{List, Memtable, Rows, Slot};
use super::notes::{DEAD_ROWS_NOTED, Note};
use super::run_cursor::{RunCursor, Scope};
use super::tree::Runs;
use crate::EngineError;

/// What a scan loses to a further run, to a memtable's list and to a dead row, in bytes that a merge handles in the same time.
const RUN_COST: u64 = 2048;
const LIST_COST: u64 = 256;
const DEAD_ROW_COST: u64 = 64;
/// Dead rows are charged when they have cost so much together. One in a table also costs the bytes of its value.
const DEAD_COST_CHARGED: u64 = 1024;
/// Among more sources, a binary search finds the place of one faster.
const LINEAR_SOURCES_MAX: usize = if cfg!(test) { 3 } else { 6 };

/// The sources that wait for their turn hold at most so many bytes of long values together. Others read theirs a second time.
const WAITING_BYTES_MAX: usize = 4 << 20;

/// The rows of a list of this length are unlikely to be in the processor's cache. A scan loads several at once, and loses so much to each.
const COLD_LIST_ROWS: usize = if cfg!(test) { 64 } else { 8_192 };
const PREFETCHED_ROWS: usize = 16;
const COLD_ROW_COST: u64 = 128;

/// Loads the next rows of a list. The loads do not depend on each other, so the processor waits for memory once.
#[inline(never)]
fn prefetch_rows(rows: &Rows, left: &[Slot], scope: &Scope) {
    let count = left.len().min(PREFETCHED_ROWS);
    let start = if scope.is_backward {
        left.len() - count
    } else {
        0
    };
    for slot in &left[start..][..count] {
        let (key, value) = rows.row(*slot);
        std::hint::black_box(value.unwrap_or(key).last().copied());
    }
    if !scope.is_background() {
        rows.charge(COLD_ROW_COST * count as u64);
    }
}

enum Origin {
    List {
        rows: Arc<Rows>,
        list: List,
        left: Range<usize>,
        current: Slot,
    },
    Run(RunCursor),
}

struct Source {
    key: Vec<u8>,
    /// The eight bytes of the key after the scope's common prefix, inverted in a backward scan. [`Cursor::sort`] sets them.
    head: u64,
    origin: Origin,
}

impl Source {
    /// Which of two sources the scan reaches first.
    #[inline]
    fn compare(&self, other: &Self, scope: &Scope) -> Ordering {
        let by_keys = || match scope.is_backward {
            true => compare(&other.key, &self.key),
            false => compare(&self.key, &other.key),
        };
        let order = self.head.cmp(&other.head).then_with(by_keys);
        debug_assert_eq!(order, by_keys());
        order
    }

    #[inline]
    fn is_parked(&self) -> bool {
        matches!(&self.origin, Origin::Run(run) if run.is_parked())
    }

    #[inline]
    fn value(&self) -> Option<&[u8]> {
        match &self.origin {
            Origin::List { rows, current, .. } => rows.row(*current).1,
            Origin::Run(run) => run.value(),
        }
    }

    /// False at the end.
    #[inline]
    fn advance(&mut self, scope: &Scope) -> Result<bool, EngineError> {
        match &mut self.origin {
            Origin::List {
                rows,
                list,
                left,
                current,
            } => {
                let Some(at) = scope.next(left) else {
                    return Ok(false);
                };
                *current = list[at];
                if at.is_multiple_of(PREFETCHED_ROWS) && list.len() >= COLD_LIST_ROWS {
                    prefetch_rows(rows, &list[left.clone()], scope);
                }
                self.key.clear();
                self.key.extend_from_slice(rows.row(*current).0);
                Ok(true)
            }
            Origin::Run(run) => run.advance(scope, &mut self.key),
        }
    }
}

/// A key, and its value unless the row is a tombstone.
pub(super) type Row<'a> = (&'a [u8], Option<&'a [u8]>);

/// After an error a cursor must not be used again.
pub(super) struct Cursor {
    scope: Scope,
    /// The length of the prefix that all keys of the scope share.
    shared: usize,
    /// The oldest first.
    sources: Vec<Source>,
    /// The sources that have rows left, in the order of their keys, then the newest first.
    order: Vec<usize>,
    /// The first source in `order` is at the row that was returned last.
    is_started: bool,
    /// [`Cursor::visit`] has reached neither a pair nor the end, and may leave a note.
    pub(super) is_leading: bool,
    /// The tombstones and hidden rows that it has passed.
    pub(super) dead_rows: u64,
    dead_cost: u64,
    /// A source may have unloaded its page.
    has_long_values: bool,
}

impl Cursor {
    /// Memtables come oldest first, and runs newest first. This reads no file.
    pub(super) fn new<'a>(
        memtables: impl Iterator<Item = &'a Memtable>,
        runs: &Runs,
        scope: Scope,
        note: Option<&Note>,
    ) -> Self {
        let mut sources = Vec::new();
        let (from, to) = (scope.from(), scope.to());
        // A source skips only what all older ones skip. Otherwise a skipped tombstone would uncover the row that it hides.
        let mut written = 0;
        let mut skip = |own: u64| {
            written = own.max(written);
            note?.skip(written, scope.view?)
        };
        if to.is_none_or(|to| from < to) {
            sources.reserve(runs.len() + 2);
            for run in runs.iter().rev() {
                let start = note.and_then(|note| {
                    let (from, to) = note.interval();
                    let tables = run.overlapping(from, to).iter().map(|extent| &extent.table);
                    skip(
                        tables
                            .map(|table| table.written.load(Relaxed))
                            .max()
                            .unwrap_or(0),
                    )
                });
                let mut key = Vec::new();
                if let Some(run) = RunCursor::new(run, &scope, start, &mut key) {
                    let (head, origin) = (0, Origin::Run(run));
                    sources.push(Source { key, head, origin });
                }
            }
            for memtable in memtables {
                let before = sources.len();
                memtable.parts(from, to, |list, mut left, written| {
                    if let Some(start) = skip(written) {
                        let at = left.start + memtable.below(&list[left.clone()], start);
                        left = if scope.is_backward {
                            left.start..at
                        } else {
                            at..left.end
                        };
                    }
                    let Some(current) = scope.next(&mut left).map(|at| list[at]) else {
                        return;
                    };
                    let (rows, list) = (Arc::clone(&memtable.rows), Arc::clone(list));
                    sources.push(Source {
                        key: rows.row(current).0.to_vec(),
                        head: 0,
                        origin: Origin::List {
                            rows,
                            list,
                            left,
                            current,
                        },
                    });
                });
                if sources.len() > before && !scope.is_background() {
                    (memtable.rows).charge(LIST_COST * (sources.len() - before) as u64);
                }
            }
        }
        let mut cursor = Self {
            shared: to.map_or(0, |to| common(from, to)),
            scope,
            order: (0..sources.len()).collect(),
            sources,
            is_started: false,
            is_leading: true,
            dead_rows: 0,
            dead_cost: 0,
            has_long_values: false,
        };
        (0..cursor.order.len()).rev().for_each(|at| cursor.sort(at));
        cursor
    }

    /// A cursor of the worker over an interval.
    pub(super) fn background(
        memtable: Option<&Memtable>,
        runs: &Runs,
        from: &[u8],
        to: Option<&[u8]>,
    ) -> Self {
        let scope = Scope::new(from, to, false, None);
        Self::new(memtable.into_iter(), runs, scope, None)
    }

    /// Moves the source at this position of `order` back to where its key belongs.
    #[inline]
    fn sort(&mut self, mut at: usize) {
        let moved = self.order[at];
        let source = &mut self.sources[moved];
        let head = head(&source.key[self.shared..]);
        source.head = if self.scope.is_backward { !head } else { head };
        let source = &self.sources[moved];
        while let Some(&next) = self.order.get(at + 1) {
            let order = source.compare(&self.sources[next], &self.scope);
            if order.then(next.cmp(&moved)) == Ordering::Less {
                break;
            }
            self.order[at] = next;
            at += 1;
            if self.order.len() - at > LINEAR_SOURCES_MAX {
                return self.insert_far(at, moved);
            }
        }
        self.order[at] = moved;
    }

    /// Completes [`Cursor::sort`] by a binary search. The position `at` is vacant.
    #[inline(never)]
    fn insert_far(&mut self, at: usize, moved: usize) {
        let before = self.order[at + 1..].partition_point(|&other| {
            let order = self.sources[other].compare(&self.sources[moved], &self.scope);
            order.then(moved.cmp(&other)).is_lt()
        });
        self.order.copy_within(at + 1..at + 1 + before, at);
        self.order[at + before] = moved;
    }

    #[inline]
    fn advance(&mut self, at: usize) -> Result<(), EngineError> {
        let source = &mut self.sources[self.order[at]];
        let has_row = source.advance(&self.scope)?;
        let is_long = matches!(&source.origin, Origin::Run(run) if run.long_value_bytes() > 0);
        if has_row {
            self.sort(at);
        } else {
            self.order.remove(at);
        }
        if is_long {
            self.unload_waiting();
        }
        Ok(())
    }

    /// Frees the long values that are needed last, or never. Otherwise a merge of many runs would hold one of each.
    #[cold]
    fn unload_waiting(&mut self) {
        self.has_long_values = true;
        let (mut is_kept, mut bytes) = (vec![false; self.sources.len()], 0);
        for (at, &source) in self.order.iter().enumerate() {
            if let (1.., Origin::Run(run)) = (at, &self.sources[source].origin) {
                bytes += run.long_value_bytes();
            }
            is_kept[source] = bytes <= WAITING_BYTES_MAX;
        }
        for (source, is_kept) in self.sources.iter_mut().zip(is_kept) {
            if let (Origin::Run(run), false) = (&mut source.origin, is_kept) {
                run.unload();
            }
        }
    }

    /// Precedes a look at the value of a source.
    #[inline]
    fn load(&mut self, source: usize) -> Result<(), EngineError> {
        if self.has_long_values
            && let Origin::Run(run) = &mut self.sources[source].origin
            && run.reload(&self.scope)?
        {
            self.unload_waiting();
        }
        Ok(())
    }

    #[cfg(test)]
    pub(super) fn long_value_bytes(&self) -> usize {
        let bytes = |source: &Source| match &source.origin {
            Origin::Run(run) => run.long_value_bytes(),
            Origin::List { .. } => 0,
        };
        self.sources.iter().map(bytes).sum()
    }

    /// Starts to read the extent before which a source is parked. Its first extent is charged for the newer runs that the scan has read.
    #[inline(never)]
    fn unpark(&mut self, at: usize) -> Result<(), EngineError> {
        if let [source, newer @ ..] = &self.sources[self.order[at]..]
            && let Origin::Run(run) = &source.origin
            && !run.has_read
            && !self.scope.is_background()
        {
            let is_history = run.extent().numbers.is_some();
            let has_read = |source: &&Source| match &source.origin {
                Origin::Run(run) => run.has_read && run.extent().numbers.is_some() == is_history,
                Origin::List { .. } => false,
            };
            let newer = newer.iter().filter(has_read).count() as u64;
            if newer > 0 {
                run.extent().charge(RUN_COST * newer);
            }
        }
        self.advance(at)
    }

    /// Counts a tombstone or a hidden row. For one in a table the oldest open extent is charged, since only a merge down to that one removes
    /// tombstones.
    #[inline(never)]
    fn count_dead(&mut self, source: usize) {
        let dead = &self.sources[source];
        self.dead_rows += 1;
        self.dead_cost += DEAD_ROW_COST;
        if let Origin::Run(run) = &dead.origin {
            self.dead_cost += run.value_len() as u64;
        }
        if self.scope.is_background() || self.dead_cost < DEAD_COST_CHARGED {
            return;
        }
        let cost = self.take_dead_cost();
        if let Origin::List { rows, .. } = &self.sources[source].origin {
            return rows.charge(cost);
        }
        // Merges of history remove no tombstone.
        let is_main = |source: &Source| matches!(&source.origin, Origin::Run(run) if run.extent().numbers.is_none());
        let oldest = self
            .sources
            .iter()
            .find(|source| !source.is_parked() && is_main(source));
        if let Some(Origin::Run(run)) = oldest.map(|source| &source.origin) {
            run.extent().charge(cost);
        }
    }

    /// Moves to the next key, and returns the source with its newest row.
    #[inline]
    fn step(&mut self) -> Result<Option<usize>, EngineError> {
        if std::mem::replace(&mut self.is_started, true) && !self.order.is_empty() {
            self.advance(0)?;
        }
        while let Some(&first) = self.order.first() {
            let source = &self.sources[first];
            if source.is_parked() {
                self.unpark(0)?;
                continue;
            }
            match self.order.get(1) {
                Some(&second) if self.sources[second].compare(source, &self.scope).is_eq() => {
                    if self.sources[second].is_parked() {
                        self.unpark(1)?;
                    } else {
                        self.count_dead(second);
                        self.advance(1)?;
                    }
                }
                _ => return self.load(first).map(|()| Some(first)),
            }
        }
        Ok(None)
    }

    /// The newest row of the next key.
    #[inline]
    pub(super) fn next_row(&mut self) -> Result<Option<Row<'_>>, EngineError> {
        let source = self.step()?.map(|source| &self.sources[source]);
        Ok(source.map(|source| (&source.key[..], source.value())))
    }

    /// Shows the following keys that have a value to `see`, until it returns false. Returns whether it did.
    #[inline]
    pub(super) fn visit(
        &mut self,
        mut see: impl FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<bool, EngineError> {
        while let Some(at) = self.step()? {
            let source = &self.sources[at];
            let Some(value) = source.value() else {
                self.count_dead(at);
                continue;
            };
            if std::mem::take(&mut self.is_leading) && self.dead_rows >= DEAD_ROWS_NOTED {
                match self.scope.is_backward {
                    true => self.note(Some(&successor(&source.key))),
                    false => self.note(Some(&source.key)),
                }
            }
            if !see(&source.key, value) || self.visit_page(at, None, &mut see) {
                return Ok(true);
            }
        }
        if std::mem::take(&mut self.is_leading) && self.dead_rows >= DEAD_ROWS_NOTED {
            self.note(self.scope.end());
        }
        Ok(false)
    }

    /// Shows the following pairs of the first source's page while no other source interferes. Returns whether `see` has returned false.
    /// A forward cursor also stops before `to`.
    #[inline]
    fn visit_page(
        &mut self,
        first: usize,
        to: Option<&[u8]>,
        see: &mut impl FnMut(&[u8], &[u8]) -> bool,
    ) -> bool {
        let (source, rival) = match self.order.get(1) {
            Some(&second) => {
                let both = self.sources.get_disjoint_mut([first, second]);
                let [source, rival] = both.expect("the order names each source once");
                (
                    source,
                    to.filter(|to| compare(to, &rival.key).is_lt())
                        .or(Some(&rival.key)),
                )
            }
            None => (&mut self.sources[first], to),
        };
        match &mut source.origin {
            Origin::Run(run) => run.visit_page(&self.scope, &mut source.key, rival, see),
            Origin::List { .. } => false,
        }
    }

    /// Notes that the view has no key between the start of the scan and `end`. The scan has passed dead rows, so it has a source.
    #[cold]
    fn note(&self, end: Option<&[u8]>) {
        let files = match &self.sources[0].origin {
            Origin::List { rows, .. } => &rows.files,
            Origin::Run(run) => &run.extent().table.files,
        };
        if let (Some(start), Some(end), Some(view)) = (self.scope.start(), end, self.scope.view) {
            files.notes.add(start, end, self.scope.is_backward, view);
        }
    }

    pub(super) fn reads_memtables(&self) -> bool {
        (self.sources.iter()).any(|source| matches!(source.origin, Origin::List { .. }))
    }

    /// A cursor that continues the visits of this one, which `open` makes from its bounds and direction.
    pub(super) fn continued(&self, open: impl FnOnce(&[u8], Option<&[u8]>, bool) -> Self) -> Self {
        let (from, to) = (self.scope.from(), self.scope.to());
        let is_backward = self.scope.is_backward;
        match self.order.first().map(|first| &self.sources[*first].key) {
            None => open(from, Some(from), is_backward),
            Some(_) if !self.is_started => open(from, to, is_backward),
            Some(last) if is_backward => open(from, Some(last), true),
            Some(last) => open(&successor(last), to, false),
        }
    }

    /// What the dead rows have cost that were skipped since the last call.
    pub(super) fn take_dead_cost(&mut self) -> u64 {
        std::mem::take(&mut self.dead_cost)
    }
}
