//! The lock table: PostgreSQL's modes and conflicts, ordered queues, and deadlock detection. It has no IO and no clock.
//!
//! A request waits behind the holders and the earlier waiters that conflict with it. An owner that holds the lock already passes the
//! queue. Every cycle of waits closes when some request starts to wait, so the table searches for one at that instant. If the cycle
//! consists of holders alone, that request fails. If it leads through a queue, a waiter passes that queue instead, as in PostgreSQL.
//!
//! The lock of an interval also conflicts with the holders and waiters of the keys and intervals that it overlaps.
//!
//! A *barrier* waits for the owners that hold a lock when it starts. It is in no queue, so later requests pass it.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::hash::{BuildHasherDefault, Hasher};
use std::sync::Arc;

use crate::error::StoreErrorKind;
use crate::extents::{Extent, PlacedRequest};
use crate::messages::{Mode, Name, Scope, Wait};
use overlaps::Overlaps;

mod overlaps;
#[cfg(test)]
mod tests;

/// The number of grants that the table of a cluster holds.
pub(crate) const CAPACITY: usize = 1_000_000;

/// The state of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The owner holds the locks. With [`Wait::Skip`] these are their positions; otherwise the list is empty.
    Granted(Vec<u32>),
    /// `Table::pop_resolved` returns the result later.
    Waiting,
    /// The owner keeps none of the request's locks.
    Failed(StoreErrorKind),
}

/// For each mode, the modes that conflict with it, as bits (PostgreSQL's manual, "Conflicting Lock Modes").
const CONFLICTS: [u8; 8] = [
    0b1000_0000,
    0b1100_0000,
    0b1111_0000,
    0b1111_1000,
    0b1110_1100,
    0b1111_1100,
    0b1111_1110,
    0b1111_1111,
];

fn bit(mode: Mode) -> u8 {
    1 << mode as u8
}

pub(crate) fn conflicts(one: Mode, other: Mode) -> bool {
    CONFLICTS[one as usize] & bit(other) != 0
}

/// Names are hashes already, so one multiplication spreads them well enough.
#[derive(Default)]
pub struct NameHasher(u64);

type ByName<T> = HashMap<Name, T, BuildHasherDefault<NameHasher>>;

impl Hasher for NameHasher {
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.write_u128(u128::from(*byte));
        }
    }

    fn write_u128(&mut self, name: u128) {
        let folded = self.0 ^ name as u64 ^ (name >> 64) as u64;
        let product = u128::from(folded) * 0x9e37_79b9_7f4a_7c15;
        self.0 = product as u64 ^ (product >> 64) as u64;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// The grants of one owner, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Grants {
    /// Sorted by their marks. Intervals are apart, because the transaction replaces old ones.
    transaction: Vec<(Name, Mode, u32, Extent)>,
    intervals: Vec<(Name, Mode, u32, Extent)>,
    session: Vec<(Name, Mode)>,
}

impl Grants {
    pub(crate) fn push(&mut self, name: Name, mode: Mode, scope: Scope, extent: &Extent) {
        match scope {
            Scope::Transaction(mark) if matches!(extent, Extent::Interval(_)) => {
                let at = self.intervals.partition_point(|grant| grant.2 <= mark);
                self.intervals
                    .insert(at, (name, mode, mark, extent.clone()));
            }
            Scope::Transaction(mark) => self.transaction.push((name, mode, mark, extent.clone())),
            Scope::Session => self.session.push((name, mode)),
        }
    }

    /// Removes the newest such grant, and returns whether there was one.
    pub(crate) fn take(&mut self, name: Name, mode: Mode, scope: Scope) -> bool {
        match scope {
            Scope::Transaction(_) => [&mut self.intervals, &mut self.transaction]
                .into_iter()
                .any(|grants| {
                    let position = grants
                        .iter()
                        .rposition(|grant| (grant.0, grant.1) == (name, mode));
                    position.map(|at| grants.remove(at)).is_some()
                }),
            Scope::Session => {
                let position = self.session.iter().rposition(|g| *g == (name, mode));
                position.map(|at| self.session.remove(at)).is_some()
            }
        }
    }

    /// Removes the newest grant of the transaction if its mark is at least `mark`. Marks ascend.
    pub(crate) fn pop_since(&mut self, mark: u32) -> Option<(Name, Mode)> {
        let grant = self.transaction.pop_if(|grant| grant.2 >= mark);
        let grant = grant.or_else(|| self.intervals.pop_if(|grant| grant.2 >= mark))?;
        Some((grant.0, grant.1))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.transaction.is_empty() && self.intervals.is_empty() && self.session.is_empty()
    }

    /// Returns the memory of a large transaction.
    pub(crate) fn shrink(&mut self) {
        self.transaction.shrink_to(self.transaction.len() * 2 + 64);
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (Name, Mode, Scope, &Extent)> {
        let (transaction, session) = (
            self.transaction.iter().chain(&self.intervals),
            self.session.iter(),
        );
        let transaction = transaction.map(|g| (g.0, g.1, Scope::Transaction(g.2), &g.3));
        transaction.chain(session.map(|g| (g.0, g.1, Scope::Session, &Extent::None)))
    }
}

struct Holder<O> {
    owner: O,
    mode: Mode,
    count: u32,
}

/// The holders of one lock. The first is inline, so an uncontended lock allocates nothing.
struct Holders<O> {
    first: Holder<O>,
    rest: Vec<Holder<O>>,
}

/// A request that holds its locks before `next`, and waits for that one.
struct Waiter {
    request: Arc<PlacedRequest>,
    next: usize,
    /// Its place in the queue.
    ticket: u64,
    /// Whether it waits for holders only.
    passes_queue: bool,
}

struct Barrier<O> {
    name: Name,
    mode: Mode,
    /// The owners for which it still waits.
    holders: BTreeSet<O>,
}

/// All locks, by owner `O`. An owner has one request at a time.
pub struct Table<O> {
    capacity: usize,
    /// The number of grants, including those of waiting requests.
    len: usize,
    holders: ByName<Holders<O>>,
    overlaps: Overlaps,
    grants: BTreeMap<O, Grants>,
    waiters: BTreeMap<O, Waiter>,
    barriers: BTreeMap<O, Barrier<O>>,
    /// The queues of all locks, by name and ticket.
    queues: BTreeMap<(Name, u64), (O, Mode)>,
    next_ticket: u64,
    /// Locks whose waiters may be able to continue. Empty between calls.
    changed: Vec<Name>,
    resolved: VecDeque<(O, Outcome)>,
}

impl<O: Ord + Copy> Table<O> {
    /// An empty table for `capacity` grants. Beyond that, requests fail with `TooManyLocks`.
    pub fn new(capacity: usize) -> Self {
        Self {
            capacity,
            len: 0,
            holders: HashMap::default(),
            overlaps: Overlaps::default(),
            grants: BTreeMap::new(),
            waiters: BTreeMap::new(),
            barriers: BTreeMap::new(),
            queues: BTreeMap::new(),
            next_ticket: 0,
            changed: Vec::new(),
            resolved: VecDeque::new(),
        }
    }

    /// Takes locks in their order. Fails with `Invalid` if the owner is waiting already.
    pub(crate) fn request(&mut self, owner: O, request: Arc<PlacedRequest>) -> Outcome {
        if self.waiters.contains_key(&owner) || self.barriers.contains_key(&owner) {
            return Outcome::Failed(StoreErrorKind::Invalid);
        }
        request.extents.iter().for_each(|extent| self.cover(extent));
        let outcome = match (request.barrier, request.wait) {
            (Some((name, mode)), _) => self.start_barrier(owner, name, mode),
            (None, Wait::Skip(count)) => self.take_free(owner, &request, count),
            (None, Wait::Queue | Wait::Never) => self.advance(owner, request, 0),
        };
        let earlier = self.resolved.len();
        self.wake();
        // The request itself may have passed a queue.
        let own = (earlier..self.resolved.len()).find(|at| self.resolved[*at].0 == owner);
        let own = own.and_then(|at| self.resolved.remove(at));
        own.map_or(outcome, |(_, outcome)| outcome)
    }

    /// Undoes a waiting request, with the locks that it has so far. Returns false if the owner is not waiting: its request may be
    /// resolved already, and then it stays so.
    pub fn cancel(&mut self, owner: O) -> bool {
        let Some(waiter) = self.dequeue(owner) else {
            return self.barriers.remove(&owner).is_some();
        };
        self.leave(waiter.request.locks[waiter.next].0);
        self.undo(owner, &waiter.request.locks[..waiter.next]);
        self.wake();
        true
    }

    /// Undoes the newest grant of each lock in a scope, whatever its mark. It ignores locks that the owner does not hold.
    pub fn unlock(&mut self, owner: O, locks: &[(Name, Mode)], scope: Scope) {
        for &(name, mode) in locks.iter().rev() {
            let grants = self.grants.get_mut(&owner);
            if grants.is_some_and(|grants| grants.take(name, mode, scope)) {
                self.release(owner, name, mode);
            }
        }
        self.wake();
    }

    /// Releases the transaction's locks with this mark or a greater one. Mark 0 releases all of them.
    pub(crate) fn release_since(&mut self, owner: O, mark: u32) {
        let Some(mut grants) = self.grants.get_mut(&owner).map(std::mem::take) else {
            return;
        };
        while let Some((name, mode)) = grants.pop_since(mark) {
            self.release(owner, name, mode);
        }
        grants.shrink();
        self.grants.insert(owner, grants);
        self.wake();
    }

    /// Forgets an owner, with its request and all its locks.
    pub fn remove(&mut self, owner: O) {
        self.cancel(owner);
        self.resolved.retain(|(resolved, _)| *resolved != owner);
        for (name, mode, ..) in self.grants.remove(&owner).unwrap_or_default().iter() {
            self.release(owner, name, mode);
        }
        self.wake();
    }

    /// The next waiting request that has been granted or has failed. Any call that takes `&mut self` can resolve some.
    pub(crate) fn pop_resolved(&mut self) -> Option<(O, Outcome)> {
        self.resolved.pop_front()
    }

    /// The owners that hold the lock for which one waits, or are ahead of it in the queue, in a conflicting mode.
    pub(crate) fn blockers(&self, owner: O) -> Vec<O> {
        let Some(waiter) = self.waiters.get(&owner) else {
            return self.awaited_by_barrier(owner).collect();
        };
        let ((name, mode), mut found) = (waiter.request.locks[waiter.next], BTreeSet::new());
        let ticket = if waiter.passes_queue {
            0
        } else {
            waiter.ticket
        };
        for name in self.overlapping(name) {
            let holders = self
                .holders_of(name)
                .map(|holder| (holder.owner, holder.mode));
            let all = holders.chain(
                self.queues
                    .range((name, 0)..(name, ticket))
                    .map(|(_, ahead)| *ahead),
            );
            found.extend(
                all.filter(|other| other.0 != owner && conflicts(mode, other.1))
                    .map(|other| other.0),
            );
        }
        found.into_iter().collect()
    }

    pub(crate) fn holds_any(&self, owner: O) -> bool {
        self.grants.get(&owner).is_some_and(|all| !all.is_empty())
    }

    /// Records a grant without looking for conflicts.
    pub(crate) fn restore(
        &mut self,
        owner: O,
        name: Name,
        mode: Mode,
        scope: Scope,
        extent: &Extent,
    ) {
        self.cover(extent);
        self.overlaps.insert(name, extent);
        self.hold(owner, name, mode);
        let grants = self.grants.entry(owner).or_default();
        grants.push(name, mode, scope, extent);
    }

    /// For an interval, indexes the locks in its storage.
    fn cover(&mut self, extent: &Extent) {
        if !matches!(extent, Extent::Interval(_)) || !self.overlaps.cover(extent) {
            return;
        }
        for (name, _, _, extent) in self.grants.values().flat_map(Grants::iter) {
            self.overlaps.insert(name, extent);
        }
        for Waiter { request, next, .. } in self.waiters.values() {
            for (lock, extent) in request.locks[..=*next].iter().zip(&request.extents) {
                self.overlaps.insert(lock.0, extent);
            }
        }
    }

    /// The last quarter of the table is not for single keys of large transactions, which can lock intervals instead.
    fn is_full(&self, owner: O, extent: &Extent) -> bool {
        let is_large = |all: &Grants| all.transaction.len() > self.capacity / 1000;
        self.len >= self.capacity / 4 * 3
            && (self.len >= self.capacity
                || matches!(extent, Extent::Key(_))
                    && self.grants.get(&owner).is_some_and(is_large))
    }

    fn take_free(&mut self, owner: O, request: &PlacedRequest, count: usize) -> Outcome {
        let mut granted = Vec::new();
        for (position, &(name, mode)) in (0..).zip(&request.locks) {
            if granted.len() == count {
                break;
            }
            let extent = request.extent(position as usize);
            if !self.is_free(owner, name, mode, extent) {
                continue;
            }
            if self.is_full(owner, extent) {
                let taken = granted.iter().map(|at| request.locks[*at as usize]);
                self.unlock(owner, &taken.collect::<Vec<_>>(), request.scope);
                return Outcome::Failed(StoreErrorKind::TooManyLocks);
            }
            self.restore(owner, name, mode, request.scope, extent);
            granted.push(position);
        }
        Outcome::Granted(granted)
    }

    /// Continues a request that holds its locks before `first`.
    fn advance(&mut self, owner: O, request: Arc<PlacedRequest>, first: usize) -> Outcome {
        for next in first..request.locks.len() {
            let (name, mode) = request.locks[next];
            let extent = request.extent(next);
            let failure = if self.is_full(owner, extent) {
                StoreErrorKind::TooManyLocks
            } else if self.is_free(owner, name, mode, extent) {
                self.overlaps.insert(name, extent);
                self.hold(owner, name, mode);
                continue;
            } else if request.wait == Wait::Queue {
                return self.enqueue(owner, request, next);
            } else {
                StoreErrorKind::LockTaken
            };
            self.undo(owner, &request.locks[..next]);
            return Outcome::Failed(failure);
        }
        let grants = self.grants.entry(owner).or_default();
        for (at, &(name, mode)) in request.locks.iter().enumerate() {
            grants.push(name, mode, request.scope, request.extent(at));
        }
        Outcome::Granted(Vec::new())
    }

    fn enqueue(&mut self, owner: O, request: Arc<PlacedRequest>, next: usize) -> Outcome {
        let (name, mode) = request.locks[next];
        let ticket = self.next_ticket;
        self.next_ticket += 1;
        self.overlaps.insert(name, request.extent(next));
        let passes_queue = self.overlapping(name).any(|name| self.holds(owner, name));
        let waiter = Waiter {
            request,
            next,
            ticket,
            passes_queue,
        };
        self.queues.insert((name, ticket), (owner, mode));
        self.waiters.insert(owner, waiter);
        if self.find_cycle(owner, false).is_some() {
            let waiter = self.dequeue(owner).expect("it was just queued");
            self.leave(name);
            self.undo(owner, &waiter.request.locks[..next]);
            return Outcome::Failed(StoreErrorKind::Deadlock);
        }
        self.reorder_queues(owner);
        Outcome::Waiting
    }

    /// Breaks the cycles that a new waiter has closed through queues.
    fn reorder_queues(&mut self, owner: O) {
        // Each round takes one waiter out of the order of its queue, so there are no more rounds than waiters.
        while let Some(Some(queued)) = self.find_cycle(owner, true) {
            let waiter = self.waiters.get_mut(&queued).expect("it is in a cycle");
            waiter.passes_queue = true;
            self.changed.push(waiter.request.locks[waiter.next].0);
        }
    }

    #[cold]
    fn start_barrier(&mut self, owner: O, name: Name, mode: Mode) -> Outcome {
        let holders: BTreeSet<O> = (self.holders_of(name))
            .filter(|holder| holder.owner != owner && conflicts(mode, holder.mode))
            .map(|holder| holder.owner)
            .collect();
        if holders.is_empty() {
            return Outcome::Granted(Vec::new());
        }
        let barrier = Barrier {
            name,
            mode,
            holders,
        };
        self.barriers.insert(owner, barrier);
        if self.find_cycle(owner, false).is_some() {
            self.barriers.remove(&owner);
            return Outcome::Failed(StoreErrorKind::Deadlock);
        }
        self.reorder_queues(owner);
        Outcome::Waiting
    }

    fn awaited_by_barrier(&self, owner: O) -> impl Iterator<Item = O> {
        let barrier = self.barriers.get(&owner).into_iter();
        barrier.flat_map(|barrier| barrier.holders.iter().copied())
    }

    /// Resolves the barriers that waited only for the lock that an owner has released.
    #[cold]
    fn pass_barriers(&mut self, owner: O, name: Name) {
        let mut barriers = std::mem::take(&mut self.barriers);
        barriers.retain(|waiter, barrier| {
            let blocks = |it: &Holder<O>| it.owner == owner && conflicts(barrier.mode, it.mode);
            if barrier.name == name && !self.holders_of(name).any(blocks) {
                barrier.holders.remove(&owner);
            }
            if barrier.holders.is_empty() {
                let granted = Outcome::Granted(Vec::new());
                self.resolved.push_back((*waiter, granted));
            }
            !barrier.holders.is_empty()
        });
        self.barriers = barriers;
    }

    fn dequeue(&mut self, owner: O) -> Option<Waiter> {
        let waiter = self.waiters.remove(&owner)?;
        let name = waiter.request.locks[waiter.next].0;
        self.queues.remove(&(name, waiter.ticket));
        Some(waiter)
    }

    /// Searches for a cycle of waits through `start`. Returns an owner in it that waits for another waiter, if there is one.
    fn find_cycle(&self, start: O, follows_queues: bool) -> Option<Option<O>> {
        let mut visited = BTreeSet::new();
        // The ticket up to which each queue was followed for a mode. Without it a long queue would take quadratic time.
        let mut followed = BTreeMap::new();
        let mut stack = vec![(start, None)];
        while let Some((owner, queued)) = stack.pop() {
            let Some(waiter) = self.waiters.get(&owner) else {
                for other in self.awaited_by_barrier(owner) {
                    if other == start {
                        return Some(queued);
                    }
                    stack.extend(visited.insert(other).then_some((other, queued)));
                }
                continue;
            };
            let (name, mode) = waiter.request.locks[waiter.next];
            for name in self.overlapping(name) {
                let mut tickets = (name, 0)..(name, 0);
                if follows_queues && !waiter.passes_queue {
                    let from = followed.entry((name, mode)).or_insert(0);
                    tickets = (name, *from)..(name, waiter.ticket.max(*from));
                    *from = tickets.end.1;
                }
                let holders = self.holders_of(name).map(|h| (h.owner, h.mode, queued));
                let ahead = self.queues.range(tickets);
                let ahead = ahead.map(|(_, (other, mode))| (*other, *mode, Some(owner)));
                for (other, other_mode, queued) in holders.chain(ahead) {
                    if other == owner || !conflicts(mode, other_mode) {
                        continue;
                    }
                    if other == start {
                        return Some(queued);
                    }
                    if visited.insert(other) {
                        stack.push((other, queued));
                    }
                }
            }
        }
        None
    }

    /// Grants the changed locks to their waiters, which continue their requests.
    fn wake(&mut self) {
        while let Some(name) = self.changed.pop() {
            let mut granted = Vec::new();
            let mut modes_ahead = 0;
            let others = self.overlaps.find_by_name(name);
            for (owner, mode) in self.queue_of(name).collect::<Vec<_>>() {
                let is_behind = |other: &Name| {
                    let mut ahead = self
                        .queues
                        .range((*other, 0)..(*other, self.waiters[&owner].ticket));
                    ahead.any(|(_, waiter)| conflicts(mode, waiter.1))
                };
                let is_next = CONFLICTS[mode as usize] & modes_ahead == 0
                    && !others.iter().any(is_behind)
                    || self.waiters[&owner].passes_queue;
                let mut names = others.iter().chain([&name]);
                if is_next && !names.any(|name| self.is_held_against(owner, *name, mode)) {
                    self.hold(owner, name, mode);
                    granted.extend(self.dequeue(owner).map(|waiter| (owner, waiter)));
                } else {
                    modes_ahead |= bit(mode);
                }
            }
            for (owner, waiter) in granted {
                let outcome = self.advance(owner, waiter.request, waiter.next + 1);
                if outcome != Outcome::Waiting {
                    self.resolved.push_back((owner, outcome));
                }
            }
        }
        let is_interval = |extent: &Extent| matches!(extent, Extent::Interval(_));
        let needs_index = |waiter: &Waiter| waiter.request.extents.iter().any(is_interval);
        if !self.overlaps.is_empty() && !self.waiters.values().any(needs_index) {
            self.overlaps.shrink();
        }
    }

    /// A lock that is held or awaited, and those that overlap it.
    fn overlapping(&self, name: Name) -> impl Iterator<Item = Name> + use<O> {
        self.overlaps.find_by_name(name).into_iter().chain([name])
    }

    /// Notes that a holder or a waiter has left a lock.
    fn leave(&mut self, name: Name) {
        if !self.queues.is_empty() {
            for name in self.overlapping(name) {
                if self.queue_of(name).next().is_some() {
                    self.changed.push(name);
                }
            }
        }
        if !self.overlaps.is_empty()
            && !self.holders.contains_key(&name)
            && self.queue_of(name).next().is_none()
        {
            self.overlaps.remove(name);
        }
    }

    fn holds(&self, owner: O, name: Name) -> bool {
        self.holders_of(name).any(|holder| holder.owner == owner)
    }

    fn holders_of(&self, name: Name) -> impl Iterator<Item = &Holder<O>> {
        let holders = self.holders.get(&name).into_iter();
        holders.flat_map(|holders| std::iter::once(&holders.first).chain(&holders.rest))
    }

    fn queue_of(&self, name: Name) -> impl Iterator<Item = (O, Mode)> {
        let queue = self.queues.range((name, 0)..(name, u64::MAX));
        queue.map(|(_, waiter)| *waiter)
    }

    fn is_held_against(&self, owner: O, name: Name, mode: Mode) -> bool {
        self.holders_of(name)
            .any(|holder| holder.owner != owner && conflicts(mode, holder.mode))
    }

    fn is_free(&self, owner: O, name: Name, mode: Mode, extent: &Extent) -> bool {
        let others = self.overlaps.find(extent);
        let names = || others.iter().copied().chain([name]);
        let is_awaited = |name| self.queue_of(name).any(|ahead| conflicts(mode, ahead.1));
        !names().any(|name| self.is_held_against(owner, name, mode))
            && (self.queues.is_empty()
                || !names().any(is_awaited)
                || names().any(|name| self.holds(owner, name)))
    }

    fn hold(&mut self, owner: O, name: Name, mode: Mode) {
        self.len += 1;
        let count = 1;
        let new = Holder { owner, mode, count };
        match self.holders.entry(name) {
            Entry::Vacant(entry) => {
                let rest = Vec::new();
                entry.insert(Holders { first: new, rest });
            }
            Entry::Occupied(entry) => {
                let Holders { first, rest } = entry.into_mut();
                let mut all = std::iter::once(first).chain(rest.iter_mut());
                match all.find(|holder| holder.owner == owner && holder.mode == mode) {
                    Some(holder) => holder.count += 1,
                    None => rest.push(new),
                }
            }
        }
    }

    fn undo(&mut self, owner: O, locks: &[(Name, Mode)]) {
        for &(name, mode) in locks {
            self.release(owner, name, mode);
        }
    }

    fn release(&mut self, owner: O, name: Name, mode: Mode) {
        self.len -= 1;
        let Holders { first, rest } = self.holders.get_mut(&name).expect("a grant has a holder");
        let is_it = |holder: &Holder<O>| holder.owner == owner && holder.mode == mode;
        if let Some(position) = rest.iter().position(is_it) {
            std::mem::swap(first, &mut rest[position]);
        }
        assert!(is_it(first), "a grant has a holder");
        first.count -= 1;
        if first.count > 0 {
            return;
        }
        match rest.pop() {
            Some(other) => *first = other,
            None => drop(self.holders.remove(&name)),
        }
        self.leave(name);
        if !self.barriers.is_empty() {
            self.pass_barriers(owner, name);
        }
        if self.len == 0 {
            self.holders.shrink_to(4096);
        }
    }
}
