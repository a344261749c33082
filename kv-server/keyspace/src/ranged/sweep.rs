//! Finds rows that no range of this store claims: a state that a snapshot replaced, an install that was cut short, a range that has left.
//!
//! Other ranges may live in the same home, so rows go key by key, and only outside of the bounds that the marks of the engine have. Views
//! that were taken before keep them. No row is ever claimed again, since each new state gets a new home.

use std::collections::BTreeMap;

use bytes::Bytes;
use raft_log::{GroupId, Index};

use super::codec::RangeMeta;
use super::home::{Interval, STORED};
use super::is_range;
use crate::mvcc::read::Read as _;
use crate::state::codec::Keys;
use crate::testing::{Bug, bug};
use flotilla_engine::{Change, Engine, EngineBatch, EngineError};

/// A snapshot that a range has accepted. Until the range's mark has its index it is being installed, and its rows have no claim.
#[derive(Clone, Copy, Debug)]
pub struct Incoming {
    /// The range.
    pub group: GroupId,
    /// The index of the snapshot.
    pub index: Index,
    /// Its number.
    pub number: u64,
}

/// One walk over the rows of all ranges.
#[derive(Clone, Debug, Default)]
pub struct Sweep {
    from: Bytes,
}

impl Sweep {
    /// The next keys to remove, at most so many; none at the end of the walk. Any thread may call it while ranges apply.
    ///
    /// # Errors
    /// The engine's. The step can be made again.
    pub fn step(
        &mut self,
        engine: &dyn Engine,
        incoming: impl FnOnce() -> Vec<Incoming>,
        keys_max: usize,
    ) -> Result<Vec<Bytes>, EngineError> {
        // In this order: a row of the view belongs to an install that is named then, or has its mark after that.
        let snapshot = engine.snapshot();
        let claimed = claims(&incoming(), engine)?;
        let tables = STORED.map(|table| (vec![table].into(), vec![table + 1].into()));
        let mut free = without(tables.into(), &claimed);
        free.sort_unstable();
        let mut found = Vec::new();
        for (from, to) in free.into_iter().filter(|(_, to)| *to > self.from) {
            let from = from.max(self.from.clone());
            for pair in snapshot.scan(&from, &to).take(keys_max - found.len()) {
                found.push(pair?.0);
            }
            if found.len() == keys_max {
                break;
            }
        }
        if let Some(first) = found.first() {
            // The next step passes these once more, in case their removal fails.
            self.from = first.clone();
        }
        Ok(found)
    }

    /// Removes keys that a step has found. For the thread that applies.
    ///
    /// # Errors
    /// The engine's.
    pub fn remove(
        engine: &dyn Engine,
        keys: impl IntoIterator<Item = Bytes>,
    ) -> Result<(), EngineError> {
        let changes: BTreeMap<_, _> = keys.into_iter().map(|key| (key, Change::Delete)).collect();
        if changes.is_empty() {
            return Ok(());
        }
        let mark = None;
        engine.write(EngineBatch { changes, mark })
    }
}

/// The rows that have to stay, ascending by their beginnings.
fn claims(incoming: &[Incoming], engine: &dyn Engine) -> Result<Vec<Interval>, EngineError> {
    let (mut claimed, mut applied) = (Vec::new(), BTreeMap::new());
    let marks = engine.marks().into_iter();
    for mark in marks.filter(|mark| is_range(mark.group)) {
        applied.insert(mark.group, mark.index);
        let meta = RangeMeta::decode(mark.record)?;
        let is_overlooked = bug(Bug::SweepTakesSibling) && meta.home.0 != mark.group;
        if meta.index > Index::ZERO && !is_overlooked {
            claimed.extend(meta.rows().of_all_tables());
        }
    }
    for Incoming {
        group,
        index,
        number,
    } in incoming.iter().copied()
    {
        let generation = u32::try_from(number).ok().filter(|one| *one < u32::MAX);
        if let Some(generation) = generation
            && applied.get(&group).is_none_or(|applied| *applied < index)
        {
            let home = Keys { group, generation };
            claimed.extend(STORED.map(|table| (home.first(table), home.end(table))));
        }
    }
    claimed.sort_unstable();
    Ok(claimed)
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
