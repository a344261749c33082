//! How long the past of ranges is kept, and what coordinators left there. All ages go by notes: every ten seconds this store draws a timestamp and notes when it came. So a wrong
//! clock removes nothing early, and a store that begins to lead keeps things longer.
//!
//! It does so while ranges are in use or one that it leads has a past to give up, and rests otherwise. Each round also looks at their growth.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use multiraft::ranged::{Leader, Timestamp, View as _};
use raft_log::{GroupId, Index};

use super::ground::RangePlace;
use super::growth::Growth;
use super::{Inner, Ranges};

/// The floor moves in steps, so that a range that is written all the time has few entries about it.
const STEP_NOTES: usize = 6;

/// How long the past can be read unless a keyspace says otherwise, and at least.
pub(super) const HISTORY_SECONDS: u32 = 600;
pub(super) const HISTORY_SECONDS_MIN: u32 = 180;

/// A range that is led here is in use.
pub(super) fn begin(ranges: &Arc<Inner>) {
    ranges.is_used.store(true, Ordering::Relaxed);
    if !ranges.is_trimming.load(Ordering::Relaxed)
        && !ranges.is_trimming.swap(true, Ordering::AcqRel)
    {
        let for_task = Arc::clone(ranges);
        (ranges.runtime).spawn(Box::pin(async move { run(&for_task).await }));
    }
}

/// Begins the rounds if a range that is led here has records or undecided values: the lead may come to a store that nobody uses. `seen` has the
/// applied index of each range at its last look, so that idle ranges are not read again.
pub(super) fn resume(ranges: &Arc<Inner>, seen: &mut BTreeMap<GroupId, Index>) {
    let before = std::mem::take(seen);
    if ranges.is_trimming.load(Ordering::Relaxed) {
        return;
    }
    for leader in ranges.all_held() {
        let place = &leader.ground().place;
        let status = place.leads().then(|| ranges.handle.status(place.group));
        let Some(status) = status.flatten() else {
            continue;
        };
        seen.insert(place.group, status.applied);
        if before.get(&place.group) != Some(&status.applied)
            && let Ok(view) = place.store.view()
            && (view.standing().undecided > 0 || view.attempts().is_ok_and(|all| !all.is_empty()))
        {
            return begin(ranges);
        }
    }
}

async fn run(ranges: &Arc<Inner>) {
    let mut notes = VecDeque::new();
    let mut round = 0;
    let mut growth = Growth::default();
    while ranges.runtime.sleep(ranges.timing.note_every).await {
        round += 1;
        if let Some(drawn) = ranges.draws.draw().await {
            notes.push_back((ranges.runtime.now(), drawn));
        }
        let left_since = notes.iter().rev().nth(1).map(|(_, drawn)| *drawn);
        growth.look(&Ranges(Arc::clone(ranges))).await;
        let mut is_over = !ranges.is_used.swap(false, Ordering::Relaxed);
        let mut longest = Duration::ZERO;
        for leader in ranges.all_held() {
            let Some((history, newest, floor)) = past_of(ranges, &leader) else {
                continue;
            };
            is_over = false;
            longest = longest.max(history);
            if let Some(before) = left_since {
                let leader = Arc::clone(&leader);
                (ranges.runtime).spawn(Box::pin(async move { leader.tidy(before).await }));
            }
            let Some(old) = older_than(&notes, ranges.runtime.now(), history) else {
                continue;
            };
            if old > floor && (old >= newest || round % STEP_NOTES == 0) {
                leader.trim(old, old).await;
            }
        }
        let is_needed = |(at, _): &(Instant, _)| ranges.runtime.since(*at) < longest;
        while notes.len() > 1 && !is_needed(&notes[1]) {
            notes.pop_front();
        }
        if is_over {
            ranges.is_trimming.store(false, Ordering::Release);
            return;
        }
    }
}

/// How long a range that is led here keeps its past, the end of that, and its beginning. None when there is nothing to give up.
fn past_of(
    ranges: &Inner,
    leader: &Leader<RangePlace>,
) -> Option<(Duration, Timestamp, Timestamp)> {
    let place = &leader.ground().place;
    leader.rest();
    if !place.leads() {
        return None;
    }
    let view = place.store.view().ok()?;
    let (newest, floor) = (view.newest(), view.standing().floor);
    if newest <= floor {
        return None;
    }
    let seconds = ranges.history_of(place.group);
    Some((ranges.timing.history_second * seconds, newest, floor))
}

/// The newest note of at least an age.
fn older_than(
    notes: &VecDeque<(Instant, Timestamp)>,
    now: Instant,
    age: Duration,
) -> Option<Timestamp> {
    let is_old = |(at, _): &&(Instant, _)| now.saturating_duration_since(*at) >= age;
    let old = notes.iter().rev().find(is_old);
    old.map(|(_, drawn)| *drawn)
}
