//! Decides which runs to merge, and divides a merge into steps.
//!
//! A *merge* moves the rows of neighbouring runs into the oldest of them, interval by interval. Each step commits by itself, so a merge needs
//! room for a few tables only, several merges can take turns, and a crash loses one step at most.
//!
//! | cause | what is merged |
//! |---|---|
//! | four runs of similar size | those runs |
//! | the newer runs have half the bytes of the oldest, or tombstones for a quarter of its rows | all runs |
//! | reads or deletions have paid for an extent | the newer runs into that extent |
//! | half of a table is unused, has expired, or is tombstones that hide nothing | its extents, each by itself |
//! | a read has corrected a block of a table | the same |
//! | a request to reclaim space | all runs, and every extent with garbage |
//!
//! During a burst of writes the first two rules wait for twice as much, unless disk space is short. History has a planner of its own, since
//! its rows go without a merge: in place of those two rules it merges only small runs, and others when there are too many.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::cursor::Cursor;
use super::files::Files;
use super::history;
use super::tree::{Extent, Run, Runs, Size, extents, overlaps};
use crate::EngineError;

/// So many runs of similar size are merged.
const FAN_IN: usize = 4;
/// With so many runs, the smallest neighbours are merged although their sizes differ.
const RUNS_UNEVEN: usize = 12;
/// The same two during a burst, and the least runs that it merges into one.
const BURST_FAN_IN: usize = 8;
const BURST_RUNS_UNEVEN: usize = 20;
const BURST_RUNS_MIN: usize = 6;
/// History with more runs is merged, at least a quarter of this number at a time.
pub(super) const HISTORY_RUNS_MAX: usize = if cfg!(test) { 12 } else { 64 };

/// A merge in progress.
pub(super) struct Merge {
    /// The ids of the oldest and the newest run. Other merges may remove runs in between.
    oldest: u64,
    newest: u64,
    /// The keys that are left.
    from: Bytes,
    to: Bytes,
    /// It also rewrites extents with garbage that no newer row touches.
    cleans: bool,
}

/// What one step does.
pub(super) struct Step {
    /// The runs of the merge. The last one is the target.
    pub(super) runs: Vec<Arc<Run>>,
    /// The step removes the other runs' extents from here to its end. They have no row before `from`.
    pub(super) trim_from: Bytes,
    /// The interval that the step replaces in the target.
    pub(super) from: Bytes,
    pub(super) to: Bytes,
    pub(super) action: Action,
}

pub(super) enum Action {
    /// With the first key that needs it. The step must pass that key, or the merge would not advance.
    Rewrite(Bytes),
    /// The extent overlaps nothing, and goes into the target as it is.
    Move(Arc<Extent>),
    /// The other runs have extents without rows left, and the target does not change.
    Trim,
}

impl Merge {
    fn of(runs: &Runs, cleans: bool) -> Option<Self> {
        let ends = runs.iter().filter_map(|run| run.extents.last());
        Some(Self {
            oldest: runs.last()?.id,
            newest: runs.first()?.id,
            from: Bytes::new(),
            to: ends.map(|extent| extent.to.clone()).max()?,
            cleans,
        })
    }

    /// Merges `runs` into an extent of the last one.
    fn into_extent(runs: &Runs, extent: &Extent) -> Option<Self> {
        Some(Self {
            from: extent.from.clone(),
            to: extent.to.clone(),
            ..Self::of(runs, true)?
        })
    }

    /// Plans the next step; none when the merge is complete. It reads one page of each newer run.
    fn step(&self, all: &Runs, files: &Files) -> Result<Option<Step>, EngineError> {
        let is_input = |run: &&Arc<Run>| (self.oldest..=self.newest).contains(&run.id);
        let runs: Vec<_> = all.iter().filter(is_input).cloned().collect();
        let Some((target, newer)) = runs.split_last().filter(|_| self.from < self.to) else {
            return Ok(None);
        };
        let mut firsts = Vec::new();
        for run in newer {
            let mut cursor =
                Cursor::background(None, std::slice::from_ref(run), &self.from, Some(&self.to));
            firsts.extend(
                cursor
                    .next_row()?
                    .map(|(key, _)| (Bytes::copy_from_slice(key), run)),
            );
        }
        firsts.sort_by(|a, b| a.0.cmp(&b.0));
        let targets = target.overlapping(&self.from, &self.to);
        let garbage = targets
            .iter()
            .find(|extent| self.cleans && extent.has_garbage());
        let starts = [
            firsts.first().map(|(key, _)| key),
            garbage.map(|extent| (&extent.from).max(&self.from)),
        ];
        let (from, to, action) = match starts.into_iter().flatten().min() {
            None if newer
                .iter()
                .all(|run| run.overlapping(&self.from, &self.to).is_empty()) =>
            {
                return Ok(None);
            }
            None => (self.from.clone(), self.to.clone(), Action::Trim),
            Some(start) => match self.movable(start, &firsts, target, files) {
                Some(extent) => (extent.from.clone(), extent.to.clone(), Action::Move(extent)),
                None => {
                    let (from, to) = self.interval_at(start, target, files);
                    // Otherwise the step could stop inside such an extent, and leave a rest that is too small to move.
                    let later = newer.iter().flat_map(|run| run.overlapping(start, &to));
                    let movable = later.filter(|extent| {
                        let overlaps =
                            |run: &&Arc<Run>| !run.overlapping(&extent.from, &extent.to).is_empty();
                        extent.from > start
                            && self.is_worth_moving(extent, files)
                            && runs.iter().filter(overlaps).count() == 1
                    });
                    let to = movable
                        .map(|extent| &extent.from)
                        .min()
                        .unwrap_or(&to)
                        .clone();
                    (from, to, Action::Rewrite(start.clone()))
                }
            },
        };
        Ok(Some(Step {
            trim_from: (&from).min(&self.from).clone(),
            from,
            to,
            action,
            runs,
        }))
    }

    /// The extent of a newer run that has the key `start`, if it is worth keeping and overlaps no other row.
    fn movable(
        &self,
        start: &Bytes,
        firsts: &[(Bytes, &Arc<Run>)],
        target: &Run,
        files: &Files,
    ) -> Option<Arc<Extent>> {
        let (_, run) = firsts.first().filter(|(key, _)| key == start)?;
        let extent = run.find(start)?;
        let limit = firsts.get(1).map_or(&self.to, |(key, _)| key);
        let is_alone = extent.from >= self.from
            && extent.to <= limit
            && target.overlapping(&extent.from, &extent.to).is_empty();
        (is_alone && self.is_worth_moving(extent, files)).then(|| Arc::clone(extent))
    }

    fn is_worth_moving(&self, extent: &Extent, files: &Files) -> bool {
        let has_garbage = extent.size.tombstones > 0 || (self.cleans && extent.has_garbage());
        !has_garbage && extent.size.bytes >= files.small_bytes()
    }

    /// The interval to rewrite for the key `start`: the target's extent or gap there, with small neighbours.
    fn interval_at(&self, start: &Bytes, target: &Run, files: &Files) -> (Bytes, Bytes) {
        let is_small = |extent: &Extent| extent.size.bytes < files.small_bytes();
        let span = target.span(start, Some(&self.to));
        let (before, after) = (&target.extents[..span.start], &target.extents[span]);
        let from = match (before.last(), after.first()) {
            (_, Some(holder)) if holder.from <= start => &holder.from,
            (Some(before), _) if is_small(before) => &before.from,
            _ => start,
        };
        let mut bytes = 0;
        let next = after.iter().find(|extent| {
            let is_full = bytes >= files.options.table_bytes;
            bytes += extent.size.bytes;
            extent.from > start && (is_full || !is_small(extent))
        });
        (
            from.clone(),
            next.map_or(&self.to, |next| &next.from).clone(),
        )
    }
}

/// Identifies a merge while one of its steps runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Turn {
    Tier(usize),
    Extent,
    Reclaim,
}

#[derive(Default)]
pub(super) struct Planner {
    /// Which of the two kinds of runs it merges.
    is_history: bool,
    /// Merges of whole runs. Each has newer runs than the one before it.
    tiers: Vec<Merge>,
    /// A merge into one extent.
    extent: Option<Merge>,
    reclaim: Option<Merge>,
    turns: usize,
    /// Nothing was to do at the last look, and the runs have not changed since.
    is_settled: bool,
    /// Runs with lower ids are not merged, because a merge cannot pass the damage in the newest of them.
    first_mergeable: u64,
    keeps_partial_tables: bool,
}

impl Planner {
    pub(super) fn new(is_history: bool) -> Self {
        Self {
            is_history,
            ..Self::default()
        }
    }

    pub(super) fn runs_changed(&mut self) {
        self.is_settled = false;
    }

    /// Starts a merge that frees all space that can be freed. No step may be running.
    pub(super) fn start_reclaim(&mut self, runs: &Runs) {
        self.abandon_merges();
        let (used, mut runs) = (used_bytes(runs), self.mergeable(runs));
        if self.is_history {
            let has_garbage = |extent: &Arc<Extent>| {
                extent.may_have_dead_rows() || used[&extent.table.id] < extent.table.file_bytes()
            };
            let clean = runs
                .iter()
                .take_while(|run| !run.extents.iter().any(has_garbage));
            runs = &runs[clean.count()..];
        }
        self.reclaim = Merge::of(runs, true);
    }

    /// Lets a reclaim continue without rewriting partly used tables, for which the disk has no room.
    pub(super) fn abandon_extent(&mut self) {
        (self.extent, self.keeps_partial_tables) = (None, true);
    }

    pub(super) fn abandon_merges(&mut self) {
        *self = Self {
            first_mergeable: self.first_mergeable,
            ..Self::new(self.is_history)
        };
    }

    /// Merges only runs that are newer than a damaged table from now on. False if that changes nothing.
    pub(super) fn avoid(&mut self, table: u64, runs: &Runs) -> bool {
        let has_it = |run: &&Arc<Run>| run.extents.iter().any(|extent| extent.table.id == table);
        let Some(run) = self.mergeable(runs).iter().find(has_it) else {
            return false;
        };
        self.first_mergeable = run.id + 1;
        self.abandon_merges();
        true
    }

    pub(super) fn avoids_any(&self, runs: &Runs) -> bool {
        self.mergeable(runs).len() < self.own(runs).len()
    }

    fn own<'a>(&self, runs: &'a Runs) -> &'a Runs {
        let (main, history) = history::split(runs);
        if self.is_history { history } else { main }
    }

    fn mergeable<'a>(&self, runs: &'a Runs) -> &'a Runs {
        let runs = self.own(runs);
        &runs[..runs.partition_point(|run| run.id >= self.first_mergeable)]
    }

    pub(super) fn is_reclaiming(&self) -> bool {
        self.reclaim.is_some()
    }

    /// The runs that the largest merge does not cover. Its own runs stay until its last step, so a flush must not wait for them.
    pub(super) fn backlog(&self, runs: &Runs) -> usize {
        let largest = self.reclaim.as_ref().or(self.tiers.first());
        self.mergeable(runs)
            .partition_point(|run| largest.is_none_or(|merge| run.id > merge.newest))
    }

    fn merge(&mut self, turn: Turn) -> Option<&mut Merge> {
        match turn {
            Turn::Tier(at) => self.tiers.get_mut(at),
            Turn::Extent => self.extent.as_mut(),
            Turn::Reclaim => self.reclaim.as_mut(),
        }
    }

    /// Continues a merge at this key.
    pub(super) fn advance(&mut self, turn: Turn, to: Bytes) {
        self.merge(turn).expect("its step was running").from = to;
    }

    /// The next step of any merge. The smallest merge gets every second turn, and the largest is never starved.
    pub(super) fn next(
        &mut self,
        runs: &Runs,
        files: &Files,
        is_flushing: bool,
    ) -> Result<Option<(Turn, Step)>, EngineError> {
        let (all, runs) = (runs, self.mergeable(runs));
        while !self.is_settled {
            self.start_merges(runs, files);
            // A flush pays with tombstones that no merge can see before its commit.
            if self.extent.is_none() && self.reclaim.is_none() && !is_flushing {
                // A merge of whole runs leaves partly used tables behind it until it is complete.
                let is_quiet = self.tiers.is_empty();
                self.extent = paid(runs).or_else(|| is_quiet.then(|| self.wasteful(all, files))?);
            }
            // A merge frees a table only behind its last key, so it can take the space of one table for each run. On a cramped disk
            // a reclaim first frees what it has passed.
            let may_rewrite = self.extent.is_none() && !self.keeps_partial_tables;
            if self.reclaim.is_some() && may_rewrite && files.is_cramped() {
                self.extent = least_used(runs, &used_bytes(all), files);
            }
            let smallest = Turn::Tier(self.tiers.len().saturating_sub(1));
            let turns = [
                smallest,
                Turn::Reclaim,
                smallest,
                Turn::Extent,
                smallest,
                Turn::Tier(0),
            ];
            let waits = self.extent.is_some();
            let turn = (0..turns.len()).find_map(|_| {
                self.turns += 1;
                let turn = turns[self.turns % turns.len()];
                (self.merge(turn).is_some() && !(waits && turn == Turn::Reclaim)).then_some(turn)
            });
            let Some(turn) = turn else {
                self.is_settled = true;
                break;
            };
            if let Some(step) = self.merge(turn).expect("just found").step(runs, files)? {
                return Ok(Some((turn, step)));
            }
            match turn {
                Turn::Tier(at) => drop(self.tiers.remove(at)),
                Turn::Extent => self.extent = None,
                Turn::Reclaim => self.reclaim = None,
            }
        }
        Ok(None)
    }

    fn start_merges(&mut self, runs: &Runs, files: &Files) {
        let Some((oldest, newer)) = runs.split_last() else {
            return;
        };
        let newer = Size::sum(newer.iter().map(|run| run.size));
        let is_lazy = files.is_lazy.load(Ordering::Relaxed);
        let (runs_min, share) = if is_lazy { (BURST_RUNS_MIN, 1) } else { (2, 2) };
        let is_due = !self.is_history
            && runs.len() >= runs_min
            && (newer.bytes >= oldest.size.bytes / share
                || newer.tombstones > oldest.size.rows / (2 * share));
        let largest = self.reclaim.as_ref().or(self.tiers.first());
        if is_due && largest.is_none_or(|merge| merge.oldest > oldest.id) {
            self.tiers = Vec::from_iter(Merge::of(runs, false));
        }
        let busy = self.tiers.last().or(self.reclaim.as_ref());
        let free = runs.partition_point(|run| busy.is_none_or(|merge| run.id > merge.newest));
        let (free, floor) = (&runs[..free], files.small_bytes());
        let tier = if self.is_history {
            history_tier(free, floor)
        } else if !is_lazy {
            similar(free, floor, FAN_IN, RUNS_UNEVEN)
        } else if busy.is_none()
            && newer.bytes >= oldest.size.bytes / 4 * 3
            && free.len() < RUNS_UNEVEN
        {
            // All runs will be merged soon.
            None
        } else {
            similar(free, floor, BURST_FAN_IN, BURST_RUNS_UNEVEN)
        };
        self.tiers
            .extend(tier.and_then(|runs| Merge::of(runs, false)));
    }

    /// A rewrite of an extent whose table is mostly garbage or was corrected.
    fn wasteful(&self, all: &Runs, files: &Files) -> Option<Merge> {
        let runs = if self.is_history { self.own(all) } else { all };
        let (used, bytes) = (
            used_bytes(runs),
            Size::sum(runs.iter().map(|run| run.size)).bytes,
        );
        (0..self.mergeable(all).len()).find_map(|at| {
            // During a burst the rest of a short run of history expires soon.
            let waits = self.is_history
                && files.is_lazy.load(Ordering::Relaxed)
                && runs[at].size.bytes <= files.options.memtable_bytes.max(bytes / 3);
            let extent = runs[at].extents.iter().find(|extent| {
                let (all, used) = (extent.table.file_bytes(), used[&extent.table.id]);
                let is_unused = all.saturating_sub(used) > used.max(files.small_bytes() / 2);
                let hides_nothing = || !overlaps(&runs[at + 1..], extent);
                is_unused
                    || (!waits && extent.is_half_expired() && (!self.is_history || hides_nothing()))
                    || extent.table.is_corrected.load(Ordering::Relaxed)
                    || (extent.size.tombstones > extent.size.rows / 2 && hides_nothing())
            })?;
            Merge::into_extent(&runs[at..=at], extent)
        })
    }
}

/// The neighbouring runs of history that should become one. Those below `floor` bytes are small.
fn history_tier(runs: &Runs, floor: u64) -> Option<&Runs> {
    if runs.len() > HISTORY_RUNS_MAX {
        return similar(runs, floor, HISTORY_RUNS_MAX / 4, HISTORY_RUNS_MAX / 2 * 3);
    }
    let small = runs.iter().take_while(|run| run.size.bytes < floor).count();
    (small >= FAN_IN).then_some(&runs[..small])
}

/// The newest `fan_in` or more neighbours of similar size; among `uneven` runs, otherwise the smallest. Runs below `floor` bytes count as equal.
fn similar(runs: &Runs, floor: u64, fan_in: usize, uneven: usize) -> Option<&Runs> {
    let bytes = |run: &Arc<Run>| run.size.bytes.max(floor);
    for start in 0..runs.len() {
        let mut largest = bytes(&runs[start]);
        let fits = |run: &&Arc<Run>| {
            let fits = bytes(run) / 2 < largest;
            largest = largest.max(bytes(run));
            fits
        };
        let count = runs[start..].iter().take_while(fits).count();
        if count >= fan_in {
            return Some(&runs[start..start + count]);
        }
    }
    let cost = |runs: &&Runs| Size::sum(runs.iter().map(|run| run.size)).bytes;
    (runs.len() >= uneven).then(|| runs.windows(fan_in).min_by_key(cost))?
}

/// A merge into an extent that reads or deletions have paid for, the oldest run first.
fn paid(runs: &Runs) -> Option<Merge> {
    (0..runs.len()).rev().find_map(|at| {
        let extent = runs[at].extents.iter().find(|extent| extent.take_paid())?;
        Merge::into_extent(&runs[..=at], extent)
    })
}

/// A rewrite of an extent of the table with the most unused bytes.
fn least_used(runs: &Runs, used: &BTreeMap<u64, u64>, files: &Files) -> Option<Merge> {
    let unused =
        |extent: &Extent| (extent.table.file_bytes()).saturating_sub(used[&extent.table.id]);
    let (run, extent) = (runs.chunks(1))
        .flat_map(|run| run[0].extents.iter().map(move |extent| (run, extent)))
        .filter(|(_, extent)| unused(extent) > files.small_bytes() / 2)
        .max_by_key(|(_, extent)| unused(extent))?;
    Merge::into_extent(run, extent)
}

/// The bytes that the runs use of each table.
fn used_bytes(runs: &Runs) -> BTreeMap<u64, u64> {
    let mut used = BTreeMap::<u64, u64>::new();
    for extent in extents(runs) {
        let used = used.entry(extent.table.id).or_default();
        *used = used.saturating_add(extent.size.bytes);
    }
    used
}
