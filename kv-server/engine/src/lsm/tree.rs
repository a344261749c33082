//! The tables as readers see them. A tree is a list of runs, the newest first. A run is a sorted list of extents that do not overlap. An
//! extent is a key interval of one table. All three are immutable, so a reader that holds a tree holds a snapshot.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use raft_log::sort::ColdSort;

use super::keys::{Fences, compare};
use super::parity::without_parity;
use super::sample::Sample;
use super::table::Table;
use crate::EngineError;

/// What an extent or a run holds. For a part of a table these are estimates, but `tombstones` is zero only if there are none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Size {
    pub(super) bytes: u64,
    pub(super) rows: u64,
    pub(super) tombstones: u64,
}

impl Size {
    pub(super) fn sum(sizes: impl Iterator<Item = Self>) -> Self {
        sizes.fold(Self::default(), |sum, size| Self {
            bytes: sum.bytes.saturating_add(size.bytes),
            rows: sum.rows.saturating_add(size.rows),
            tombstones: sum.tombstones.saturating_add(size.tombstones),
        })
    }
}

/// The rows of a table from `from` up to, but not including, `to`.
pub(super) struct Extent {
    pub(super) table: Arc<Table>,
    pub(super) from: Bytes,
    pub(super) to: Bytes,
    pub(super) size: Size,
    /// In history: bounds of the least and the greatest number of its rows.
    pub(super) numbers: Option<(u64, u64)>,
    /// What reads have lost here to newer runs and dead rows, in bytes that a merge handles in the same time.
    debt: Debt,
    pub(super) sample: OnceLock<Sample>,
}

/// Readers write to it, so it has a cache line of its own.
#[repr(align(64))]
struct Debt(AtomicU64);

impl Extent {
    pub(super) fn new(
        table: Arc<Table>,
        from: Bytes,
        to: Bytes,
        size: Size,
        numbers: Option<(u64, u64)>,
    ) -> Arc<Self> {
        Arc::new(Self {
            table,
            from,
            to,
            size,
            numbers,
            debt: Debt(AtomicU64::new(0)),
            sample: OnceLock::new(),
        })
    }

    /// The cost of merging the newer runs into this extent: its rows, as many newer ones, and a commit.
    fn price(&self) -> u64 {
        let commit = self.table.files.small_bytes();
        self.size.bytes.saturating_mul(2).saturating_add(commit)
    }

    pub(super) fn charge(&self, cost: u64) {
        let (before, price) = (self.debt.0.fetch_add(cost, Relaxed), self.price());
        if before < price && before.saturating_add(cost) >= price {
            self.table.files.report_paid();
        }
    }

    /// Whether reads have paid for a merge. If so, the debt starts again at zero.
    pub(super) fn take_paid(&self) -> bool {
        let is_paid = self.debt.0.load(Relaxed) >= self.price();
        if is_paid {
            self.debt.0.store(0, Relaxed);
        }
        is_paid
    }

    /// Whether rewriting it may free space.
    pub(super) fn has_garbage(&self) -> bool {
        self.size.bytes < self.table.file_bytes() || self.may_have_dead_rows()
    }

    /// As [`Extent::has_garbage`], apart from the rest of its table. History without a floor goes only by tombstones in main runs.
    pub(super) fn may_have_dead_rows(&self) -> bool {
        self.size.tombstones > 0
            || self.may_have_expired()
            || self.table.is_corrected.load(Relaxed)
            || (self.numbers.is_some() && self.table.files.floors.load().find(&self.from).is_none())
    }

    pub(super) fn may_have_expired(&self) -> bool {
        let floors = self.table.files.floors.load();
        match self.numbers {
            Some((least, _)) => {
                (floors.overlapping(&self.from, &self.to).iter()).any(|floor| least <= floor.floor)
            }
            None => floors.reach(&self.from, &self.to, self.table.least_until.load(Relaxed)),
        }
    }

    pub(super) fn is_half_expired(&self) -> bool {
        let floors = &self.table.files.floors;
        (self.sample.get()).is_some_and(|sample| sample.is_half_expired(&floors.load()))
    }

    fn part(&self, from: &Bytes, to: &Bytes) -> Result<Arc<Self>, EngineError> {
        let bytes = match (self.table.page_of(from), self.table.page_of(to)) {
            (Ok(first), Ok(last)) => last.end().saturating_sub(first.offset).min(self.size.bytes),
            (Err(error), _) | (_, Err(error)) if !error.is_table_damage() => return Err(error),
            _ => self.size.bytes,
        };
        let whole = without_parity(self.table.file_bytes()).min(self.size.bytes);
        let share = |all: u64| {
            let scaled = u128::from(all) * u128::from(bytes.min(whole).max(1));
            scaled.div_ceil(whole.max(1).into()) as u64
        };
        let size = Size {
            bytes,
            rows: share(self.size.rows),
            tombstones: share(self.size.tombstones),
        };
        let table = Arc::clone(&self.table);
        Ok(Self::new(
            table,
            from.clone(),
            to.clone(),
            size,
            self.numbers,
        ))
    }
}

pub(super) struct Run {
    /// Among the main runs, and among those of history, a newer run has a greater id.
    pub(super) id: u64,
    /// At least one.
    pub(super) extents: Vec<Arc<Extent>>,
    pub(super) size: Size,
    /// The `from` of each extent.
    fences: Fences,
}

impl Run {
    /// None if there are no extents.
    pub(super) fn new(id: u64, extents: Vec<Arc<Extent>>) -> Option<Arc<Self>> {
        assert!(
            extents.is_sorted_by(|a, b| a.to <= b.from),
            "the extents of a run do not overlap"
        );
        let starts: Vec<&[u8]> = extents.iter().map(|extent| &extent.from[..]).collect();
        let fences = Fences::new(&starts);
        let size = Size::sum(extents.iter().map(|extent| extent.size));
        (!extents.is_empty()).then(|| {
            Arc::new(Self {
                id,
                extents,
                size,
                fences,
            })
        })
    }

    pub(super) fn is_history(&self) -> bool {
        self.extents[0].numbers.is_some()
    }

    /// The position of the first extent that ends after the key.
    #[inline]
    pub(super) fn first_after(&self, key: &[u8]) -> usize {
        let started = self.fences.interval(key);
        match started.checked_sub(1) {
            Some(last) if compare(key, &self.extents[last].to).is_lt() => last,
            _ => started,
        }
    }

    /// The extent whose interval contains the key.
    #[inline]
    pub(super) fn find(&self, key: &[u8]) -> Option<&Arc<Extent>> {
        let extent = &self.extents[self.fences.interval(key).checked_sub(1)?];
        compare(key, &extent.to).is_lt().then_some(extent)
    }

    /// The positions of the extents that overlap an interval, which must not be empty. Without `to` it has no end.
    #[inline]
    pub(super) fn span(&self, from: &[u8], to: Option<&[u8]>) -> std::ops::Range<usize> {
        let end = to.map_or(self.extents.len(), |to| {
            let started = self.fences.interval(to);
            started - usize::from(started > 0 && self.extents[started - 1].from == to)
        });
        self.first_after(from).min(end)..end
    }

    pub(super) fn overlapping(&self, from: &[u8], to: &[u8]) -> &[Arc<Extent>] {
        &self.extents[self.span(from, Some(to))]
    }

    /// This run with `new` in place of everything in an interval; none if nothing is left.
    pub(super) fn replace(
        self: &Arc<Self>,
        (from, to): (&Bytes, &Bytes),
        new: &[Arc<Extent>],
    ) -> Result<Option<Arc<Self>>, EngineError> {
        let span = self.span(from, Some(to));
        let old = &self.extents[span.clone()];
        if old.is_empty() && new.is_empty() {
            return Ok(Some(Arc::clone(self)));
        }
        let mut extents = self.extents[..span.start].to_vec();
        if let Some(first) = old.first().filter(|first| first.from < from) {
            extents.push(first.part(&first.from, from)?);
        }
        extents.extend_from_slice(new);
        if let Some(last) = old.last().filter(|last| last.to > to) {
            extents.push(last.part(to, &last.to)?);
        }
        extents.extend_from_slice(&self.extents[span.end..]);
        Ok(Self::new(self.id, extents))
    }
}

/// The newest run comes first.
pub(super) type Runs = [Arc<Run>];

pub(super) fn extents(runs: &Runs) -> impl Iterator<Item = &Arc<Extent>> {
    runs.iter().flat_map(|run| &run.extents)
}

/// Whether one of the runs has an extent in the interval of this one.
pub(super) fn overlaps(runs: &Runs, extent: &Extent) -> bool {
    runs.iter()
        .any(|run| !run.overlapping(&extent.from, &extent.to).is_empty())
}

/// The tables of these runs, by id.
pub(super) fn tables(runs: &Runs) -> BTreeMap<u64, Arc<Table>> {
    let tables = extents(runs).map(|extent| (extent.table.id, Arc::clone(&extent.table)));
    tables.collect()
}

/// The size of the files of these runs.
pub(super) fn file_bytes(runs: &Runs) -> u64 {
    NamedTables::of(runs).file_bytes
}

/// The extents of `runs` that `others` lacks, each with the id of its run.
pub(super) fn missing<'a>(runs: &'a Runs, others: &Runs) -> Vec<(u64, &'a Extent)> {
    let mut found = Vec::new();
    for run in runs {
        let other = others.iter().find(|other| other.id == run.id);
        if other.is_some_and(|other| Arc::ptr_eq(other, run)) {
            continue;
        }
        // An edit replaces one interval, so only a few extents need a search.
        let theirs = other.map_or(&[][..], |other| &other.extents);
        let is_same = |(a, b): &(&Arc<Extent>, &Arc<Extent>)| Arc::ptr_eq(a, b);
        let head = run.extents.iter().zip(theirs).take_while(is_same).count();
        let rest = &run.extents[head..];
        let from_end = rest.iter().rev().zip(theirs.iter().rev());
        for extent in &rest[..rest.len() - from_end.take_while(is_same).count()] {
            let same = other.and_then(|other| other.find(&extent.from));
            if !same.is_some_and(|same| Arc::ptr_eq(same, extent)) {
                found.push((run.id, &**extent));
            }
        }
    }
    found
}

/// The tables that a list of runs names. An update visits only the runs that have changed.
#[derive(Default)]
pub(super) struct NamedTables {
    /// The number of extents in each table.
    extents: BTreeMap<u64, usize>,
    pub(super) file_bytes: u64,
}

impl NamedTables {
    pub(super) fn of(runs: &Runs) -> Self {
        let mut named = Self::default();
        named.update(&[], runs);
        named
    }

    pub(super) fn contains(&self, id: u64) -> bool {
        self.extents.contains_key(&id)
    }

    /// Follows a change of the runs. Returns the tables that are no longer named, ordered by id.
    pub(super) fn update(&mut self, old: &Runs, new: &Runs) -> Vec<Arc<Table>> {
        for (_, Extent { table, .. }) in missing(new, old) {
            let count = self.extents.entry(table.id).or_default();
            *count += 1;
            if *count == 1 {
                self.file_bytes = self.file_bytes.saturating_add(table.file_bytes());
            }
        }
        let mut unnamed = Vec::new();
        for (_, Extent { table, .. }) in missing(old, new) {
            let count = self.extents.get_mut(&table.id);
            let count = count.expect("the old runs were counted");
            *count -= 1;
            if *count == 0 {
                self.extents.remove(&table.id);
                self.file_bytes = self.file_bytes.saturating_sub(table.file_bytes());
                unnamed.push(Arc::clone(table));
            }
        }
        unnamed.cold_sort_by_key(|table| table.id);
        unnamed
    }
}
