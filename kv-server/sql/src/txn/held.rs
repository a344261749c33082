//! The locks that a transaction holds, and their escalation from keys to intervals.
//!
//! A transaction with many locks asks for the intervals around the keys of each further request. An interval also covers keys that the
//! transaction does not need, so it waits for one only when it can no longer fall back on single keys. Once a storage has too many
//! intervals, the transaction locks the smallest gaps between them too, and releases the intervals that the wider ones replace.

use std::collections::{BTreeMap, HashMap};
use std::hash::BuildHasherDefault;
use std::ops::Range;
use std::sync::Arc;

use flotilla_sql_store::extents::{Extent, Place, PlacedRequest};
use flotilla_sql_store::locks::NameHasher;
use flotilla_sql_store::testing::{Bug, bug};
use flotilla_sql_store::{LockRequest, Mode, Name, Scope, Wait};
use flotilla_sql_types::Result;
use xxhash_rust::xxh3::xxh3_128;

use super::context::Context;
use super::limits::{Reservation, STEP_BYTES};
use super::listed_locks::Target;

/// A transaction with more locks prefers intervals.
const EXACT_LOCKS_MAX: usize = 100_000;
/// With this many times more, it waits for them.
const EXACT_FACTOR: usize = 3;
/// The memory of a single lock in the session, the member's client of the lock service, and the oracle.
pub(super) const EXACT_BYTES: usize = 384;
/// A transaction merges the intervals of one storage and mode when they are more.
const INTERVALS_MAX: usize = 256;
/// With this many times more, it waits for the gaps.
const INTERVALS_FACTOR: usize = 16;
/// A request leaves out this many gaps at most: those that have this many more binary digits than its usual gap.
const WIDE_GAPS_MAX: usize = 3;
const WIDE_GAP_BITS: u32 = 8;

#[derive(Clone, Copy)]
struct Interval {
    bounds: [Place; 2],
    mark: u32,
}

#[derive(Default)]
struct Intervals {
    /// Sorted and disjoint.
    list: Vec<Interval>,
    /// Their number after the last merge.
    merged: usize,
}

impl Intervals {
    /// The position of the interval with a place, or of the next one.
    fn find(&self, place: &Place) -> Result<usize, usize> {
        if self.list.last().is_none_or(|last| last.bounds[1] < *place) {
            return Err(self.list.len());
        }
        let at = self
            .list
            .partition_point(|interval| interval.bounds[1] < *place);
        if self.list[at].bounds[0] <= *place {
            Ok(at)
        } else {
            Err(at)
        }
    }

    /// New intervals around sorted places, which no existing one covers.
    fn around(&self, places: &[Place]) -> Vec<[Place; 2]> {
        let mut gaps: Vec<u32> = places
            .windows(2)
            .map(|pair| pair[0].distance_bits(&pair[1]))
            .collect();
        gaps.sort_unstable();
        let usual = gaps
            .get(gaps.len() / 2)
            .map_or(0, |bits| bits + WIDE_GAP_BITS);
        let widest = gaps
            .iter()
            .nth_back(WIDE_GAPS_MAX)
            .map_or(0, |bits| usual.max(*bits));
        let (mut pieces, mut rest) = (Vec::new(), places);
        while let Some(first) = rest.first() {
            let next = self.find(first).err().and_then(|at| self.list.get(at));
            let (free, later) = rest.split_at(
                rest.partition_point(|place| next.is_none_or(|next| *place < next.bounds[0])),
            );
            let near = free.chunk_by(|a, b| a.distance_bits(b) <= widest);
            pieces.extend(near.map(|near| [near[0], near[near.len() - 1]]));
            rest = later;
        }
        pieces
    }

    /// Series of intervals with small gaps between them. If possible they have one mark, so that `ROLLBACK TO` still frees what it should.
    fn series(&self) -> Vec<Range<usize>> {
        let gap = |a: &Interval, b: &Interval, mark: Option<u32>| {
            mark.is_none_or(|mark| [a.mark, b.mark] == [mark; 2])
                .then(|| a.bounds[1].distance_bits(&b.bounds[0]))
        };
        let gaps = |mark| {
            self.list
                .windows(2)
                .filter_map(move |pair| gap(&pair[0], &pair[1], mark))
        };
        let mut marks: Vec<u32> = self.list.iter().map(|interval| interval.mark).collect();
        marks.sort_unstable();
        let mut common = [marks.len() - 1, marks.len() / 2, 0]
            .into_iter()
            .map(|at| marks[at]);
        let mark = common.find(|mark| gaps(Some(*mark)).count() > marks.len() / 4);
        let mut gaps: Vec<u32> = gaps(mark).collect();
        gaps.sort_unstable();
        let (widest, mut end) = (gaps[gaps.len() / 2], 0);
        let series = self
            .list
            .chunk_by(|a, b| gap(a, b, mark).is_some_and(|bits| bits <= widest));
        let positions = series.map(|series| {
            end += series.len();
            end - series.len()..end
        });
        positions.filter(|series| series.len() > 1).collect()
    }
}

struct Exact {
    /// The statement that may still release it.
    statement: u64,
    /// Tells this grant from earlier ones of the same lock.
    serial: u64,
}

#[derive(Default)]
pub(super) struct Held {
    exact: HashMap<u128, Exact, BuildHasherDefault<NameHasher>>,
    /// The id, the serial number and the mark of each exact lock since the first savepoint. Some may be released.
    log: Vec<(u128, u64, u32)>,
    serial: u64,
    intervals: BTreeMap<(u32, Mode), Intervals>,
    /// The oracle has refused single keys for lack of room.
    pub(super) is_crowded: bool,
    /// For the single locks, once they are many.
    memory: Option<Reservation>,
}

fn id((name, mode): (Name, Mode)) -> u128 {
    name ^ (mode as u128) << 125
}

/// The kind in the lowest bits differs from those of all other names.
fn name_of(bounds: &[Place; 2]) -> Name {
    xxh3_128(
        bounds
            .map(|place| place.0.map(u64::to_be_bytes))
            .as_flattened()
            .as_flattened(),
    ) << 3
        | 7
}

impl Held {
    pub(super) fn contains(&self, lock: (Name, Mode)) -> bool {
        self.exact.contains_key(&id(lock))
    }

    /// Whether an interval covers a key.
    pub(super) fn covers(&self, place: &Place, mode: Mode) -> bool {
        (self.intervals.get(&(place.storage(), mode))).is_some_and(|all| all.find(place).is_ok())
    }

    pub(super) fn insert(&mut self, lock: (Name, Mode), mark: u32, statement: u64) {
        self.serial += 1;
        let serial = self.serial;
        if self
            .exact
            .entry(id(lock))
            .or_insert(Exact { statement, serial })
            .serial
            == serial
            && mark > 0
        {
            self.log.push((id(lock), serial, mark));
        }
    }

    pub(super) fn is_of_statement(&self, lock: (Name, Mode), statement: u64) -> bool {
        self.exact
            .get(&id(lock))
            .is_some_and(|held| held.statement == statement)
    }

    /// Makes a lock count as one of an earlier statement.
    pub(super) fn keep(&mut self, lock: (Name, Mode)) {
        if let Some(held) = self.exact.get_mut(&id(lock)) {
            held.statement = u64::MAX;
        }
    }

    pub(super) fn remove(&mut self, lock: (Name, Mode)) {
        self.exact.remove(&id(lock));
        if self.log.len() > 2 * self.exact.len() {
            self.log.retain(|(id, serial, _)| {
                self.exact
                    .get(id)
                    .is_some_and(|held| held.serial == *serial)
            });
        }
    }

    /// Forgets the locks with this mark or a greater one. The mark is not 0.
    pub(super) fn release_since(&mut self, mark: u32) {
        while let Some((id, ..)) = self.log.pop_if(|grant| grant.2 >= mark) {
            self.exact.remove(&id);
        }
        for intervals in self.intervals.values_mut() {
            intervals.list.retain(|interval| interval.mark < mark);
            intervals.merged = intervals.merged.min(intervals.list.len());
        }
        // Fewer locks need no more memory than they had.
        let _ = self.recount();
    }

    fn recount(&mut self) -> Result<()> {
        let bytes = self.exact.len() * EXACT_BYTES;
        self.memory.as_mut().map_or(Ok(()), |memory| {
            if bytes < memory.used() {
                memory.clear();
            }
            memory.grow_to(bytes)
        })
    }

    pub(super) fn clear(&mut self) {
        if self.serial > 32 || self.is_crowded || !self.intervals.is_empty() {
            *self = Self::default();
        }
        self.exact.clear();
        self.log.clear();
        self.serial = 0;
    }

    fn of(&mut self, storage: u32, mode: Mode) -> &mut Intervals {
        self.intervals.entry((storage, mode)).or_default()
    }
}

impl Context {
    /// Counts the single locks as memory. Fails with 53200.
    pub(super) fn count_locks(&mut self) -> Result<()> {
        let held = &mut self.txn.held;
        if held.memory.is_none() && held.exact.len() * EXACT_BYTES >= STEP_BYTES {
            held.memory = Some(self.spill.reservation());
        }
        held.recount()
    }

    /// Whether the transaction would have too many locks with some more.
    pub(super) fn wants_intervals(&self, more: usize) -> bool {
        let held = &self.txn.held;
        held.is_crowded
            || held.exact.len() + more > self.spill.count(EXACT_LOCKS_MAX)
            || held.memory.as_ref().is_some_and(Reservation::is_large)
    }

    /// Tries to cover the keys of a request with intervals. Returns whether nothing is left of the request.
    pub(super) async fn escalate(&mut self, request: &PlacedRequest) -> Result<bool> {
        let mut groups: Vec<((u32, Mode), Vec<Place>)> = Vec::new();
        for ((_, mode), extent) in request.locks.iter().zip(&request.extents) {
            let Extent::Key(place) = extent else { continue };
            let group = (place.storage(), *mode);
            match groups.iter_mut().find(|known| known.0 == group) {
                Some((_, places)) => places.push(*place),
                None => groups.push((group, vec![*place])),
            }
        }
        let mut is_covered =
            groups.iter().map(|group| group.1.len()).sum::<usize>() == request.locks.len();
        let (held, mark, may_wait) = (&self.txn.held, self.txn.mark, request.wait == Wait::Queue);
        let must_wait = may_wait
            && (held.is_crowded
                || held.memory.as_ref().is_some_and(Reservation::is_pressed)
                || held.exact.len() >= EXACT_FACTOR * self.spill.count(EXACT_LOCKS_MAX));
        for ((storage, mode), mut places) in groups {
            places.sort_unstable();
            let pieces = self.txn.held.of(storage, mode).around(&places);
            let granted = self.lock_intervals(&pieces, mode, mark, must_wait).await?;
            is_covered &= granted.len() == pieces.len();
            let intervals = self.txn.held.of(storage, mode);
            for bounds in granted.into_iter().map(|at| pieces[at as usize]) {
                let (Ok(at) | Err(at)) = intervals.find(&bounds[0]);
                intervals.list.insert(at, Interval { bounds, mark });
            }
            let (count, limit) = (intervals.list.len(), self.spill.count(INTERVALS_MAX));
            if count > limit.max(intervals.merged + intervals.merged / 8) {
                self.merge_intervals(storage, mode, may_wait && count > INTERVALS_FACTOR * limit)
                    .await?;
            }
        }
        Ok(is_covered)
    }

    /// Returns the positions of those that were granted.
    async fn lock_intervals(
        &mut self,
        intervals: &[[Place; 2]],
        mode: Mode,
        mark: u32,
        waits: bool,
    ) -> Result<Vec<u32>> {
        let request = LockRequest {
            locks: intervals
                .iter()
                .map(|bounds| (name_of(bounds), mode))
                .collect(),
            scope: Scope::Transaction(mark),
            wait: if waits {
                Wait::Queue
            } else {
                Wait::Skip(intervals.len())
            },
            is_advisory: false,
        };
        let extents = intervals
            .iter()
            .map(|bounds| Extent::Interval(Arc::new(*bounds)))
            .collect();
        self.listed_locks.lists().awaited = waits.then_some((Target::Row, mode));
        let reply = self
            .request_placed(Arc::new(PlacedRequest::new(request, extents)))
            .await;
        self.listed_locks.lists().awaited = None;
        Ok(match reply? {
            Some(_) if waits => (0..intervals.len() as u32).collect(),
            grant => grant.map(|grant| grant.granted).unwrap_or_default(),
        })
    }

    /// Replaces series of intervals by one each. It halves a series in whose gaps others have locks.
    async fn merge_intervals(&mut self, storage: u32, mode: Mode, waits: bool) -> Result<()> {
        let intervals = self.txn.held.of(storage, mode);
        let (old, mut series) = (intervals.list.clone(), intervals.series());
        // A rollback to a later savepoint must not free the keys of an earlier interval.
        while let Some(mut mark) = series
            .iter()
            .cloned()
            .flatten()
            .map(|at| old[at].mark)
            .min()
        {
            if bug(Bug::WiderIntervalHasNewMark) {
                mark = self.txn.mark;
            }
            let wider: Vec<_> = series
                .iter()
                .map(|at| [old[at.start].bounds[0], old[at.end - 1].bounds[1]])
                .collect();
            let granted = self.lock_intervals(&wider, mode, mark, waits).await?;
            let (intervals, mut replaced) = (self.txn.held.of(storage, mode), Vec::new());
            for ((positions, bounds), number) in
                std::mem::take(&mut series).into_iter().zip(wider).zip(0..)
            {
                if granted.binary_search(&number).is_ok() {
                    let (Ok(at) | Err(at)) = intervals.find(&bounds[0]);
                    replaced.extend(
                        intervals
                            .list
                            .drain(at..at + positions.len())
                            .map(|interval| (name_of(&interval.bounds), mode)),
                    );
                    intervals.list.insert(at, Interval { bounds, mark });
                } else {
                    let middle = positions.start.midpoint(positions.end);
                    series.extend(
                        [positions.start..middle, middle..positions.end]
                            .into_iter()
                            .filter(|half| half.len() > 1),
                    );
                }
            }
            intervals.merged = intervals.list.len();
            self.connection.unlock(replaced, Scope::Transaction(mark));
        }
        Ok(())
    }
}
