//! The runs of history, which hold only [expiring](crate::expiry) rows. Merges of the other runs, the *main* ones, never copy them.
//!
//! History lies below all main runs in the one list of runs, so reads, tombstones, dropped ranges and commits need no second path. Three
//! rules keep the newest row of each key on top:
//!
//! - A flush puts a row into history only if no main run may have its key.
//! - An expired extent is removed only when no older extent overlaps it.
//! - A reader skips a run only together with all older ones.
//!
//! Each extent lies in the interval of one floor, and knows the bounds of its rows' numbers. So it expires as a whole without being read,
//! whatever other keyspaces share its table. If that interval is divided, the extent waits for all its parts.

use std::sync::Arc;

use super::tree::{Extent, Run, Runs, overlaps};
use crate::expiry::Floors;

/// The main runs, and those of history.
pub(super) fn split(runs: &Runs) -> (&Runs, &Runs) {
    runs.split_at(runs.partition_point(|run| !run.is_history()))
}

/// The runs without the extents that have expired as a whole; none if there is no such extent.
pub(super) fn without_expired(runs: &Runs, floors: &Floors) -> Option<Vec<Arc<Run>>> {
    let (main, history) = split(runs);
    let (mut kept, mut has_changed) = (Vec::new(), false);
    for run in history.iter().rev() {
        let stays = |extent: &&Arc<Extent>| {
            let has_expired = extent.numbers.is_some_and(|(_, greatest)| {
                let floors = floors.overlapping(&extent.from, &extent.to);
                !floors.is_empty() && floors.iter().all(|floor| greatest <= floor.floor)
            });
            !has_expired || overlaps(&kept, extent)
        };
        if run.extents.iter().all(|extent| stays(&extent)) {
            kept.push(Arc::clone(run));
        } else {
            let left = run.extents.iter().filter(stays).cloned().collect();
            kept.extend(Run::new(run.id, left));
            has_changed = true;
        }
    }
    has_changed.then(|| main.iter().cloned().chain(kept.into_iter().rev()).collect())
}

/// How many of the newest runs a reader of an interval needs if it ignores the numbers up to `until`; none if that spares it no extent.
pub(super) fn needed(runs: &Runs, from: &[u8], to: &[u8], until: u64) -> Option<usize> {
    let is_needed =
        |extent: &Arc<Extent>| extent.numbers.is_none_or(|(_, greatest)| until < greatest);
    let mut count = None;
    for at in (split(runs).0.len()..runs.len()).rev() {
        match runs[at].overlapping(from, to) {
            [] => {}
            extents if extents.iter().any(is_needed) => break,
            _ => count = Some(at),
        }
    }
    count
}
