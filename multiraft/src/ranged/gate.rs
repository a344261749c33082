//! The order in which a range takes what is written: the memory of its leader, for one term.
//!
//! Entries are queued in the order in which they are admitted, so what the gate knows is what the log will have. It begins at a timestamp above
//! all that was read in earlier terms.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use raft_log::Term;

use super::holds::Holds;
use super::latch::Latch;
use super::lateness::Lateness;
pub use super::marks::MarkBudget;
use super::marks::Marks;
use super::upload;
use super::{
    Change, Hold, Keys, Operation, OracleMark, RequestName, Sample, Span, Standing, Timestamp,
};
use crate::testing::{Bug, bug};

/// An attempt with more keys stays out of [`State::written`]. Readers search its own list.
const INDEXED_KEYS_MAX: usize = if cfg!(feature = "seeded-bugs") { 2 } else { 64 };

pub(super) struct Gate {
    pub(super) term: Term,
    /// Held from the decision until the entry is queued.
    order: Mutex<()>,
    state: Mutex<State>,
    holds: Mutex<Holds>,
}

struct State {
    standing: Standing,
    /// The left half of a split whose entry is queued.
    kept: Option<Span>,
    marks: Marks,
    /// Attempts whose entry is queued and not applied.
    pending: BTreeMap<Timestamp, Pending>,
    /// Their keys.
    written: BTreeSet<(Bytes, Timestamp)>,
    /// Those of them whose keys are not in `written`.
    large: BTreeSet<Timestamp>,
    claims: BTreeMap<Claimed, Latch>,
    /// Something was asked since the last look.
    is_used: bool,
    /// The requests since the last look at the load, by their first keys.
    load: Sample,
    lateness: Lateness,
    round: Round,
}

/// Whether a read has to confirm the leadership by a round of the group.
#[derive(Clone, Copy, PartialEq)]
enum Round {
    Due,
    /// A round that began at this mark has succeeded.
    ConfirmedAt(OracleMark),
    /// An entry has an unknown outcome, so the applied state may lack it.
    Always,
}

struct Pending {
    /// What it writes.
    keys: Vec<Bytes>,
    /// It may write any key between those too.
    is_interval: bool,
    done: Latch,
}

impl State {
    /// Refuses keys that the range does not hold, or is handing over.
    fn check_bounds(&self, are_within: impl Fn(&Span) -> bool) -> Result<(), Barred> {
        match &self.kept {
            _ if !are_within(&self.standing.bounds) => Err(Barred::Moved),
            Some(kept) if !are_within(kept) && !bug(Bug::ServedWhileSplit) => {
                Err(Barred::Splitting)
            }
            _ => Ok(()),
        }
    }

    /// Attempts below a timestamp that are on their way to some keys.
    fn on_their_way(&self, keys: &Keys, below: Timestamp) -> impl Iterator<Item = Timestamp> {
        let first = match keys {
            Keys::One(key) => key,
            Keys::Span(span) => &span.start,
        };
        let written = self.written.range((first.clone(), Timestamp::ZERO)..);
        let written = written.take_while(|(key, _)| keys.contain(key));
        let large = self.large.iter().copied().filter(move |at| {
            let pending = &self.pending[at];
            let next = pending.keys.partition_point(|key| key < first);
            let is_within = pending.is_interval && next > 0;
            (pending.keys.get(next)).is_some_and(|key| is_within || keys.contain(key))
        });
        written
            .map(|(_, at)| *at)
            .chain(large)
            .filter(move |at| *at < below)
    }
}

/// Something of which one copy at a time is looked at.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Claimed {
    Attempt(Timestamp),
    Request(RequestName),
    /// The values of an attempt that nobody has settled.
    Values(Timestamp),
}

/// Ends when it is dropped.
pub(super) struct Claim {
    gate: Arc<Gate>,
    claimed: Claimed,
}

impl Drop for Claim {
    fn drop(&mut self) {
        let ended = self.gate.state().claims.remove(&self.claimed);
        ended.iter().for_each(Latch::open);
    }
}

/// Why something is not taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Barred {
    /// The past is not kept: what is missing there may have been written, and removed.
    BelowFloor,
    /// The range does not hold all of the keys.
    Moved,
    /// A split that is on its way takes some of them, unless it comes to nothing.
    Splitting,
    /// Somebody has read as of later.
    Late,
    /// The request may have been forgotten.
    Expired,
}

impl Gate {
    /// For a term in which an entry was applied before `low` was drawn.
    pub(super) fn new(term: Term, low: Timestamp, standing: Standing, budget: &MarkBudget) -> Self {
        let low = match bug(Bug::LowNotRaised) {
            true => Timestamp::ZERO,
            false => low,
        };
        Self {
            term,
            order: Mutex::default(),
            holds: Mutex::default(),
            state: Mutex::new(State {
                standing,
                kept: None,
                marks: Marks::new(low, budget),
                pending: BTreeMap::new(),
                written: BTreeSet::new(),
                large: BTreeSet::new(),
                round: Round::Due,
                claims: BTreeMap::new(),
                is_used: true,
                load: Sample::default(),
                lateness: Lateness::default(),
            }),
        }
    }

    /// No call panics half way.
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until no other copy is looked at.
    pub(super) async fn claim(self: &Arc<Self>, claimed: Claimed) -> Claim {
        loop {
            let other = match self.state().claims.entry(claimed.clone()) {
                Entry::Occupied(other) => other.get().clone(),
                Entry::Vacant(free) => {
                    free.insert(Latch::default());
                    let gate = Arc::clone(self);
                    return Claim { gate, claimed };
                }
            };
            other.await;
        }
    }

    /// Lets nothing be written below a timestamp any more where operations read. Gives what was taken before: it is to be waited for.
    pub(super) fn read(
        &self,
        operations: &[Operation],
        at: Timestamp,
    ) -> Result<Vec<Latch>, Barred> {
        let mut state = self.state();
        state.is_used = true;
        state.check_bounds(|bounds| operations.iter().all(|one| one.is_within(bounds)))?;
        if let Some(first) = operations.first() {
            state.load.add(first.key(), 1);
        }
        let mut before = BTreeSet::new();
        for keys in operations.iter().filter_map(Operation::reads) {
            state.marks.raise(&keys, at);
            before.extend(state.on_their_way(&keys, at));
        }
        if bug(Bug::ReadSkipsPending) {
            return Ok(Vec::new());
        }
        let before = before.iter().filter_map(|at| state.pending.get(at));
        Ok(before.map(|pending| pending.done.clone()).collect())
    }

    /// Admits what an attempt writes, the first key of its part first, and lets `queue` put its entry into the log. The attempt has to be
    /// claimed, and to be absent from the state. With `is_interval`, it writes all keys from the first change to the last.
    pub(super) fn admit(
        &self,
        at: Timestamp,
        first: &Bytes,
        since: Option<Timestamp>,
        changes: Vec<Change>,
        is_interval: bool,
        queue: impl FnOnce(Vec<Change>),
    ) -> Result<(), Barred> {
        self.holds().note_part(at, changes.len());
        let _order = self.order();
        let mut state = self.state();
        state.is_used = true;
        let is_past = at <= state.standing.floor;
        if is_past && !bug(Bug::FloorAfterNo) {
            return Err(Barred::BelowFloor);
        }
        state.check_bounds(|bounds| changes.iter().all(|one| bounds.contains(&one.key)))?;
        let ends = changes.first().zip(changes.last());
        let is_allowed = ends.is_some_and(|(low, high)| state.marks.spare(&low.key, &high.key, at))
            || match is_interval && !upload::is_on(upload::Bug::AdoptionSkipsMarks) {
                true => state.marks.allow_all(at),
                false => (changes.iter()).all(|change| state.marks.allow(&change.key, at)),
            };
        if !is_allowed || !state.marks.may_come(first, at) {
            if (changes.iter()).any(|change| state.marks.is_scanned(&change.key, at)) {
                state.lateness.refused();
            }
            return Err(Barred::Late);
        }
        if since.is_some_and(|since| since <= state.standing.forgotten) {
            return Err(Barred::Expired);
        }
        if is_past {
            return Err(Barred::BelowFloor);
        }
        state.lateness.admitted();
        let keys: Vec<_> = changes.iter().map(|change| change.key.clone()).collect();
        let is_interval = is_interval && !upload::is_on(upload::Bug::AdoptionPendsAtEnds);
        if is_interval || keys.len() > INDEXED_KEYS_MAX {
            state.large.insert(at);
        } else {
            (state.written).extend(keys.iter().map(|key| (key.clone(), at)));
        }
        let done = Latch::default();
        let before = state.pending.insert(
            at,
            Pending {
                keys,
                is_interval,
                done,
            },
        );
        assert!(before.is_none(), "an attempt is claimed, and admitted once");
        drop(state);
        self.holds().end(at);
        queue(changes);
        Ok(())
    }

    /// The entry of an attempt is applied, or will never be.
    pub(super) fn end(&self, at: Timestamp) {
        let mut state = self.state();
        let Some(ended) = state.pending.remove(&at) else {
            return;
        };
        if !state.large.remove(&at) {
            for key in ended.keys {
                state.written.remove(&(key, at));
            }
        }
        drop(state);
        ended.done.open();
    }

    /// Whether a round has succeeded that began at this mark.
    pub(super) fn is_confirmed_at(&self, mark: OracleMark) -> bool {
        self.state().round == Round::ConfirmedAt(mark)
    }

    pub(super) fn confirmed_at(&self, mark: OracleMark) {
        let mut state = self.state();
        if state.round != Round::Always {
            state.round = Round::ConfirmedAt(mark);
        }
    }

    /// Makes all further reads confirm the leadership.
    pub(super) fn require_rounds(&self) {
        self.state().round = Round::Always;
    }

    /// Never takes a part of an attempt any more that begins with a key. Gives the one that is on its way: it is to be waited for.
    pub(super) fn bar(&self, first: &Bytes, at: Timestamp) -> Result<Option<Latch>, Barred> {
        let mut state = self.state();
        // Also while a split is on its way, which may come to nothing.
        if !bug(Bug::AbsentLeavesNoMark) {
            state.marks.bar(first, at);
        }
        state.check_bounds(|bounds| bounds.contains(first))?;
        let pending = state.pending.get(&at);
        Ok(pending.map(|pending| pending.done.clone()))
    }

    /// Refuses a request that may have been forgotten, and lets `queue` put its end into the log.
    pub(super) fn close(
        &self,
        anchor: &Bytes,
        since: Timestamp,
        queue: impl FnOnce(),
    ) -> Result<(), Barred> {
        let _order = self.order();
        let state = self.state();
        state.check_bounds(|bounds| bounds.contains(anchor))?;
        if since <= state.standing.forgotten {
            return Err(Barred::Expired);
        }
        drop(state);
        queue();
        Ok(())
    }

    /// Whether the range holds a key, and is not handing it over.
    pub(super) fn keeps(&self, key: &[u8]) -> bool {
        let checked = self.state().check_bounds(|bounds| bounds.contains(key));
        checked.is_ok()
    }

    /// Closes the keys from one on, and lets `queue` put their split into the log. False while another split is on its way.
    pub(super) fn begin_split(&self, key: Bytes, queue: impl FnOnce()) -> bool {
        let _order = self.order();
        let mut state = self.state();
        if state.kept.is_some() || !state.standing.bounds.contains(&key) {
            return false;
        }
        let start = state.standing.bounds.start.clone();
        state.kept = Some(Span { start, end: key });
        drop(state);
        queue();
        true
    }

    /// The entry of the split is applied, or will never be.
    pub(super) fn end_split(&self, is_applied: bool) {
        let mut state = self.state();
        if let Some(kept) = state.kept.take().filter(|_| is_applied) {
            state.standing.bounds = kept;
        }
    }

    /// Takes nothing any more in a part of the past. Gives the oldest attempt that is on its way.
    pub(super) fn give_up(&self, floor: Timestamp, forgotten: Timestamp) -> Option<Timestamp> {
        let _order = self.order();
        let mut state = self.state();
        let standing = &mut state.standing;
        standing.floor = floor.max(standing.floor);
        standing.forgotten = forgotten.max(standing.forgotten);
        state.pending.keys().next().copied()
    }

    /// Gives memory back if nothing was asked since the last call.
    pub(super) fn rest(&self) {
        let mut state = self.state();
        state.lateness.rest();
        if !std::mem::take(&mut state.is_used) {
            state.marks.rest();
            *self.holds() = Holds::default();
        }
    }

    /// The pauses that a scan makes for writers on their way.
    pub(super) fn pauses_of_scans(&self) -> u32 {
        self.state().lateness.pauses()
    }

    pub(super) fn take_load(&self) -> Sample {
        std::mem::take(&mut self.state().load)
    }

    /// Begins, changes or ends a hold, and the read mark of a long one.
    pub(super) fn hold(&self, hold: Hold, pauses: u32) {
        // The hold comes first, so no read with a timestamp that is drawn later can slip in between.
        let is_long = self.holds().note(hold.clone(), pauses);
        match hold.passes {
            Timestamp::ZERO if is_long => self.state().marks.watch(hold.after, hold.span),
            Timestamp::MAX => self.state().marks.unwatch(hold.after),
            _ => {}
        }
    }

    pub(super) fn holds(&self) -> MutexGuard<'_, Holds> {
        self.holds.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn order(&self) -> MutexGuard<'_, ()> {
        self.order.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
