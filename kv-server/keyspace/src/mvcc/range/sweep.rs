//! Removes rows that no range of this store claims: a state that a snapshot replaced, or an install that was cut short.
//!
//! Other ranges may live in the same home, so rows go key by key, and only outside of the bounds that the marks of the engine have. Views
//! that were taken before keep them.

use bytes::Bytes;
use raft_log::GroupId;

use super::super::codec::{Keys, RANGE_TABLES};
use super::super::read::Read as _;
use super::codec::RangeMeta;
use super::home::{Interval, Rows};
use super::is_range;
use flotilla_engine::{Engine, EngineError};

/// The intervals that are still to be emptied.
#[derive(Default)]
pub(super) struct Sweep {
    intervals: Vec<Interval>,
    /// The claims of all ranges are taken out of them. Only an install makes a new claim, and then only under the range's own number.
    are_unclaimed: bool,
}

impl Sweep {
    /// For an open: the homes under a range's number, as far as they have rows that are not its own.
    pub(super) fn at_open(
        engine: &dyn Engine,
        group: GroupId,
        own: Rows<'_>,
    ) -> Result<Self, EngineError> {
        let all = RANGE_TABLES.map(|(table, _)| {
            let at = |generation| Keys { group, generation }.first(table);
            (at(0), at(u32::MAX))
        });
        let snapshot = engine.snapshot();
        let mut sweep = Self::default();
        for (from, to) in without(all.into(), &own.of_all_tables()) {
            if snapshot.scan(&from, &to).next().transpose()?.is_some() {
                sweep.intervals.push((from, to));
            }
        }
        Ok(sweep)
    }

    /// Rows that the range has given up.
    pub(super) fn add(&mut self, rows: Rows<'_>) {
        self.intervals.extend(rows.of_all_tables());
        self.are_unclaimed = false;
    }

    pub(super) fn is_over(&self) -> bool {
        self.intervals.is_empty()
    }

    /// The next keys to remove. Not while the range installs a snapshot, whose rows have no mark yet.
    pub(super) fn step(
        &mut self,
        engine: &dyn Engine,
        keys_max: usize,
    ) -> Result<Vec<Bytes>, EngineError> {
        if !self.are_unclaimed {
            let mut claimed = Vec::new();
            for mark in engine
                .marks()
                .into_iter()
                .filter(|mark| is_range(mark.group))
            {
                claimed.extend(RangeMeta::decode(mark.record)?.rows().of_all_tables());
            }
            claimed.sort_unstable();
            self.intervals = without(std::mem::take(&mut self.intervals), &claimed);
            self.are_unclaimed = true;
        }
        let (snapshot, mut found) = (engine.snapshot(), Vec::new());
        while let Some((from, to)) = self.intervals.last_mut() {
            for pair in snapshot.scan(from, to).take(keys_max) {
                found.push(pair?.0);
            }
            if let Some(first) = found.first() {
                // The next step passes these once more, in case their removal fails.
                *from = first.clone();
                break;
            }
            self.intervals.pop();
        }
        Ok(found)
    }
}

/// The parts of intervals that lie outside of others, which ascend by their beginnings.
fn without(intervals: Vec<Interval>, claimed: &[Interval]) -> Vec<Interval> {
    let mut free = Vec::new();
    for (mut from, to) in intervals {
        for (start, end) in claimed.iter().take_while(|(start, _)| *start < to) {
            if from < *start {
                free.push((from.clone(), start.clone()));
            }
            if from < *end {
                from = end.clone();
            }
        }
        if from < to {
            free.push((from, to));
        }
    }
    free
}
