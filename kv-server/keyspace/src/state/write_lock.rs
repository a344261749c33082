//! A member's side of a keyspace's write lock. Ordinary writes share it until they have their outcome, and an exclusive transaction has
//! it alone. Waiters get it in the order of their arrival.
//!
//! Passing the lock to another thread costs more than a short transaction. So the first waiter may show [`Patience`] for a while, during
//! which running threads take the lock past the queue.
//!
//! It also counts as taken while the replicated [`Lock`] exists, which is how a transaction stops the writes of other members.
//!
//! The lock only provides progress. Every commit carries a condition, so a write that bypasses the lock causes a conflict and no loss.

use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::Thread;

use flotilla_machine::{HostError, reply};

use super::draft::Lock;

/// The limits of the queue are those of a group's inbox.
const WAITERS_MAX: usize = 16_384;
const WAITING_BYTES_MAX: usize = 16 << 20;

/// The most transactions that pass one waiter, whose thread the system may have suspended.
const PASSES_MAX: usize = 512;

/// Gets the lock on any thread, and must not block. The errors are `Busy` for a full queue, `Timeout` and `Stopped`.
pub type Waiter = Box<dyn FnOnce(Result<Guard, HostError>) + Send>;

/// How a waiter asks for the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Claim {
    /// A write that holds this many bytes while it waits.
    Shared(usize),
    /// A write that the state machine has refused with `Locked`. Such writes go first, in the order of their numbers, and only after all
    /// writes in flight have their outcome.
    Again(u64),
    /// An exclusive transaction.
    Exclusive,
}

#[derive(Default)]
struct State {
    shared: usize,
    is_exclusive: bool,
    /// The nonce that the exclusive holder has logged, or is about to.
    nonce: Option<u64>,
    logged: Option<Lock>,
    /// With the thread to unpark when its turn is next.
    waiters: VecDeque<(Claim, Waiter, Option<Thread>)>,
    waiting_bytes: usize,
    /// A thread is calling a waiter, whose write must be proposed before any later one.
    is_granting: bool,
    /// While there is [`Patience`], how many more transactions may pass the queue.
    passes: usize,
    /// A write was refused since the last time that none was in flight.
    must_drain: bool,
    is_closed: bool,
    /// The lessor has expiries that it could not propose. The next exclusive transaction waits for its next tick.
    is_expiry_waiting: bool,
    /// It has proposed some since the last exclusive transaction began.
    has_expired: bool,
}

impl State {
    fn admits(&self, claim: Claim) -> bool {
        let needs_drain = claim == Claim::Exclusive || self.must_drain;
        let yields = claim == Claim::Exclusive && self.is_expiry_waiting;
        !self.is_exclusive && self.logged.is_none() && (self.shared == 0 || !needs_drain) && !yields
    }

    fn is_idle(&self) -> bool {
        self.waiters.is_empty() && !self.is_granting
    }
}

/// See the module.
#[derive(Default)]
pub struct WriteLock(Mutex<State>);

impl fmt::Debug for WriteLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WriteLock").finish_non_exhaustive()
    }
}

/// Releases the lock when it is dropped.
#[derive(Debug)]
pub struct Guard {
    lock: Arc<WriteLock>,
    is_exclusive: bool,
}

impl WriteLock {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn take(self: &Arc<Self>, state: &mut State, claim: Claim) -> Guard {
        let (lock, is_exclusive) = (Arc::clone(self), claim == Claim::Exclusive);
        state.shared += usize::from(!is_exclusive);
        (state.is_exclusive, state.must_drain) = (is_exclusive, false);
        Guard { lock, is_exclusive }
    }

    /// Takes the lock if that needs no wait.
    #[inline]
    pub fn try_lock(self: &Arc<Self>, claim: Claim) -> Option<Guard> {
        let mut state = self.state();
        let is_next = state.is_idle() || (state.passes > 0 && claim == Claim::Exclusive);
        (is_next && state.admits(claim)).then(|| {
            state.passes = state.passes.saturating_sub(1);
            self.take(&mut state, claim)
        })
    }

    /// `None` unless this thread is the first in the queue, and only exclusive transactions wait. Other writes must keep their order.
    pub fn be_patient(self: &Arc<Self>) -> Option<Patience<'_>> {
        let mut state = self.state();
        let first = state.waiters.front()?.2.as_ref()?;
        if first.id() != std::thread::current().id()
            || state
                .waiters
                .iter()
                .any(|(claim, ..)| *claim != Claim::Exclusive)
        {
            return None;
        }
        state.passes = PASSES_MAX;
        Some(Patience {
            lock: self,
            passes: PASSES_MAX,
        })
    }

    /// Calls `waiter` with the lock, perhaps before it returns.
    pub fn lock_with(self: &Arc<Self>, claim: Claim, waiter: Waiter) {
        self.enqueue(claim, waiter, None);
    }

    fn enqueue(self: &Arc<Self>, claim: Claim, waiter: Waiter, thread: Option<Thread>) {
        let (mut state, mut at) = (self.state(), None);
        let refusal = match claim {
            _ if state.is_closed => Some(HostError::Stopped),
            Claim::Again(number) => {
                let is_earlier =
                    |(other, ..): &(Claim, _, _)| matches!(other, Claim::Again(n) if *n <= number);
                (at, state.must_drain) = (Some(state.waiters.partition_point(is_earlier)), true);
                None
            }
            _ if state.waiters.len() >= WAITERS_MAX => Some(HostError::Busy),
            Claim::Shared(1..) if state.waiting_bytes >= WAITING_BYTES_MAX => Some(HostError::Busy),
            Claim::Shared(bytes) => {
                state.waiting_bytes += bytes;
                None
            }
            Claim::Exclusive => None,
        };
        if let Some(refusal) = refusal {
            drop(state);
            return waiter(Err(refusal));
        }
        let at = at.unwrap_or(state.waiters.len());
        state.waiters.insert(at, (claim, waiter, thread));
        if claim != Claim::Exclusive {
            state.passes = 0;
        }
        self.grant(state);
    }

    /// Waits for the lock. A future that is dropped releases the lock as soon as it gets it. The thread of an exclusive claim is also
    /// unparked when the transaction before it starts, so that it can be awake for its turn.
    pub fn lock(
        self: &Arc<Self>,
        claim: Claim,
    ) -> impl Future<Output = Result<Guard, HostError>> + use<> {
        let (sender, receiver) = reply::channel();
        let thread = (claim == Claim::Exclusive).then(std::thread::current);
        self.enqueue(claim, Box::new(move |guard| sender.send(guard)), thread);
        async move { receiver.await.unwrap_or(Err(HostError::Stopped)) }
    }

    /// Passes the lock to the waiters that can have it now.
    fn grant<'a>(self: &'a Arc<Self>, mut state: MutexGuard<'a, State>) {
        while !state.is_granting
            && state.passes == 0
            && (state.waiters.front()).is_some_and(|(claim, ..)| state.admits(*claim))
            && let Some((claim, waiter, _)) = state.waiters.pop_front()
        {
            if let Claim::Shared(bytes) = claim {
                state.waiting_bytes -= bytes;
            }
            let guard = self.take(&mut state, claim);
            state.is_granting = true;
            let next = state.waiters.front().and_then(|next| next.2.clone());
            drop(state);
            waiter(Ok(guard));
            next.iter().for_each(Thread::unpark);
            state = self.state();
            state.is_granting = false;
        }
    }

    /// Fails all waiters, now and later. The replicated lock of an open transaction counts as abandoned from now on.
    pub fn close(&self) {
        let mut state = self.state();
        (state.is_closed, state.nonce) = (true, None);
        drop(state);
        self.refuse_waiters(&HostError::Stopped);
    }

    /// Fails those that wait now.
    pub fn refuse_waiters(&self, error: &HostError) {
        let mut state = self.state();
        (state.waiting_bytes, state.passes) = (0, 0);
        let waiters = std::mem::take(&mut state.waiters);
        drop(state);
        for (_, waiter, _) in waiters {
            waiter(Err(error.clone()));
        }
    }

    /// Called by the state machine.
    pub(crate) fn publish(self: &Arc<Self>, logged: Option<Lock>) {
        let mut state = self.state();
        state.logged = logged;
        self.grant(state);
    }

    /// The replicated lock, unless a transaction of this process holds it.
    #[must_use]
    pub fn foreign(&self) -> Option<Lock> {
        let state = self.state();
        state.logged.filter(|lock| Some(lock.nonce) != state.nonce)
    }

    /// Whether the lessor may propose expiries. They cannot wait in the queue, because a renewal could overtake them there.
    /// After a refusal it must ask again in its next tick, or call [`Self::forget_expiry`].
    pub(crate) fn allow_expiry(self: &Arc<Self>) -> bool {
        let mut state = self.state();
        let is_allowed = !state.is_exclusive && state.logged.is_none();
        state.is_expiry_waiting = !is_allowed;
        state.has_expired |= is_allowed;
        self.grant(state);
        is_allowed
    }

    pub(crate) fn forget_expiry(self: &Arc<Self>) {
        let mut state = self.state();
        state.is_expiry_waiting = false;
        self.grant(state);
    }
}

/// While it exists, a release leaves the lock free for the next exclusive transaction that tries it. Its owner must stay awake, and drop it
/// after a bounded time. It ends early when any other write has to wait.
#[derive(Debug)]
pub struct Patience<'a> {
    lock: &'a Arc<WriteLock>,
    passes: usize,
}

impl Patience<'_> {
    /// Whether a transaction has begun since the last call. `None` if the lock was left unused, or the patience has ended.
    pub fn was_taken(&mut self) -> Option<bool> {
        let state = self.lock.state();
        let was_taken = std::mem::replace(&mut self.passes, state.passes) != state.passes;
        (state.passes > 0 && (was_taken || state.is_exclusive)).then_some(was_taken)
    }
}

impl Drop for Patience<'_> {
    fn drop(&mut self) {
        let mut state = self.lock.state();
        state.passes = 0;
        self.lock.grant(state);
    }
}

impl Guard {
    /// Precedes the proposal of `Begin`, so that the member does not take the lock for an abandoned one.
    pub fn register(&self, nonce: u64) {
        self.lock.state().nonce = Some(nonce);
    }

    /// Whether expiries may be in flight. They have no reply, so the holder must wait for an entry of its own.
    #[must_use]
    pub fn take_expiries(&self) -> bool {
        std::mem::take(&mut self.lock.state().has_expired)
    }
}

impl Drop for Guard {
    #[inline]
    fn drop(&mut self) {
        let mut state = self.lock.state();
        match self.is_exclusive {
            true => (state.is_exclusive, state.nonce) = (false, None),
            false => state.shared -= 1,
        }
        if !state.waiters.is_empty() {
            self.lock.grant(state);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Granted = Arc<Mutex<Vec<(&'static str, Result<Guard, HostError>)>>>;

    fn ask(lock: &Arc<WriteLock>, granted: &Granted, name: &'static str, claim: Claim) {
        let granted = Arc::clone(granted);
        let waiter = move |guard| granted.lock().unwrap().push((name, guard));
        lock.lock_with(claim, Box::new(waiter));
    }

    /// The names of those that have the lock, which they then release.
    fn release(granted: &Granted) -> Vec<&'static str> {
        let all = std::mem::take(&mut *granted.lock().unwrap());
        let names = all
            .iter()
            .map(|(name, guard)| guard.as_ref().map(|_| *name));
        names.map(Result::unwrap).collect()
    }

    #[test]
    fn waiters_get_the_lock_in_order_and_refused_writes_first() {
        let (lock, granted) = (Arc::<WriteLock>::default(), Granted::default());
        let in_flight = lock.try_lock(Claim::Shared(0)).unwrap();
        ask(&lock, &granted, "update", Claim::Exclusive);
        assert!(lock.try_lock(Claim::Shared(0)).is_none());
        ask(&lock, &granted, "a", Claim::Shared(1));
        ask(&lock, &granted, "b", Claim::Shared(1));
        ask(&lock, &granted, "second", Claim::Again(2));
        ask(&lock, &granted, "first", Claim::Again(1));
        assert!(release(&granted).is_empty());
        drop(in_flight);
        assert_eq!(release(&granted), ["first", "second"]);
        assert!(!lock.allow_expiry());
        ask(&lock, &granted, "next", Claim::Exclusive);
        assert_eq!(release(&granted), ["update"]);
        assert_eq!(release(&granted), ["a", "b"]);
        assert!(release(&granted).is_empty());
        assert!(lock.allow_expiry());
        assert_eq!(release(&granted), ["next"]);
        assert!(lock.try_lock(Claim::Exclusive).unwrap().take_expiries());
    }

    #[test]
    fn only_transactions_pass_a_patient_waiter_and_only_while_no_other_write_waits() {
        let (lock, granted) = (Arc::<WriteLock>::default(), Granted::default());
        for is_interrupted in [false, true] {
            let held = lock.try_lock(Claim::Exclusive).unwrap();
            assert!(lock.be_patient().is_none());
            let waiting = lock.lock(Claim::Exclusive);
            std::thread::scope(|threads| {
                drop(threads.spawn(|| assert!(lock.be_patient().is_none())))
            });
            let mut patience = lock.be_patient().unwrap();
            assert_eq!(patience.was_taken(), Some(false));
            drop(held);
            assert!(lock.try_lock(Claim::Shared(0)).is_none());
            drop(lock.try_lock(Claim::Exclusive).unwrap());
            assert_eq!(
                [patience.was_taken(), patience.was_taken()],
                [Some(true), None]
            );
            if is_interrupted {
                let held = lock.try_lock(Claim::Exclusive).unwrap();
                ask(&lock, &granted, "write", Claim::Shared(1));
                assert!(patience.was_taken().is_none() && lock.be_patient().is_none());
                drop(held);
                assert!(lock.try_lock(Claim::Exclusive).is_none());
            }
            drop(patience);
            assert!(lock.try_lock(Claim::Exclusive).is_none() && release(&granted).is_empty());
            drop(flotilla_machine::wait::block_on(waiting).unwrap());
            assert_eq!(release(&granted).len(), usize::from(is_interrupted));
        }
    }

    #[test]
    fn patience_of_a_suspended_thread_ends_by_itself() {
        let lock = Arc::<WriteLock>::default();
        let held = lock.try_lock(Claim::Exclusive).unwrap();
        let (_waiting, _patience) = (lock.lock(Claim::Exclusive), lock.be_patient().unwrap());
        drop(held);
        let passing = (0..2 * PASSES_MAX).map_while(|_| lock.try_lock(Claim::Exclusive));
        assert_eq!(passing.count(), PASSES_MAX);
        assert!(lock.state().waiters.is_empty());
    }

    #[test]
    fn full_queue_refuses_and_close_ends_all_waits() {
        let (lock, granted) = (Arc::<WriteLock>::default(), Granted::default());
        let _held = lock.try_lock(Claim::Exclusive).unwrap();
        ask(&lock, &granted, "large", Claim::Shared(WAITING_BYTES_MAX));
        ask(&lock, &granted, "refused", Claim::Shared(1));
        lock.close();
        ask(&lock, &granted, "late", Claim::Exclusive);
        let granted = granted.lock().unwrap();
        let errors = granted.iter().map(|(_, guard)| guard.as_ref().unwrap_err());
        assert!(errors.eq([&HostError::Busy, &HostError::Stopped, &HostError::Stopped]));
    }
}
