//! The seat at the core of a host that runs: the thread that has it runs the turns.
//!
//! Mostly that is the host's own thread. While this member is the only voter, a thread that waits for its write takes the seat
//! too, and with it the write to the disk: to wake another thread and to be woken by it takes half as long as a sync.
//!
//! A thread that finds the seat taken leaves its request in the inbox, and stands in a list; a thread that leaves the seat calls
//! the first of that list who still has no answer, or else the host's thread if anything is left to do.
//!
//! A thread keeps the seat during its sync. Applying one batch while the next is synced halves the writes per sync, which costs as much as
//! the overlap saves.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, TryLockError};
use std::thread::Thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use raft_log::{ErrorKind, GroupId, Log, Ticket};
use raft_node::StateMachine;
use raft_node::driver::GroupError;

use crate::handle::HostHandle;
use crate::host::{HostCore, Turn};
use crate::inbox::Request;
use crate::waker::Waker;
use crate::{HostError, Promise, Reply, TICK_MS};
use flotilla_machine::{Gather, panic_text};

/// Turns that a caller runs at most for one write: two, unless much waits to be applied. The host's thread does the rest.
const TURNS_MAX: usize = 16;

/// The things that the thread on the seat has.
pub(crate) struct Held<S: StateMachine> {
    /// None once the host has ended.
    pub(crate) core: Option<HostCore<S>>,
    /// Why the host cannot go on: its thread ends it.
    pub(crate) failure: Option<String>,
    /// The tick at which the host's thread looks by itself.
    due: u64,
    gather: Gather,
}

pub(crate) struct Seat<S: StateMachine> {
    pub(crate) handle: HostHandle<S>,
    pub(crate) waker: Arc<Waker>,
    pub(crate) log: Log,
    start: Instant,
    held: Mutex<Held<S>>,
    /// Callers may take the seat. Only the thread that has it changes this.
    is_open: AtomicBool,
    /// Counts the calls of [`Self::queue`].
    queued: AtomicU64,
    callers: Mutex<VecDeque<Arc<Caller<S::Output>>>>,
}

impl<S: StateMachine> Seat<S> {
    pub(crate) fn new(
        core: HostCore<S>,
        handle: HostHandle<S>,
        log: Log,
        waker: Arc<Waker>,
        start: Instant,
    ) -> Self {
        let held = Held {
            core: Some(core),
            failure: None,
            due: 0,
            gather: Gather::default(),
        };
        Self {
            handle,
            waker,
            log,
            start,
            held: Mutex::new(held),
            is_open: AtomicBool::new(false),

            queued: AtomicU64::new(0),
            callers: Mutex::default(),
        }
    }

    /// The tick that it is now.
    pub(crate) fn now(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_millis()).unwrap_or(u64::MAX) / TICK_MS
    }

    /// How long it is until a tick, and at least a moment.
    pub(crate) fn time_until(&self, tick: u64) -> Duration {
        let at = Duration::from_millis(tick.saturating_mul(TICK_MS));
        let left = at.saturating_sub(self.start.elapsed());
        left.max(Duration::from_millis(1))
    }

    /// True while callers run turns for their own writes.
    pub(crate) fn is_open(&self) -> bool {
        self.is_open.load(Ordering::SeqCst)
    }

    pub(crate) fn open(&self, is_open: bool) {
        self.is_open.store(is_open, Ordering::SeqCst);
    }

    /// Takes the seat, if it is free.
    pub(crate) fn take(&self) -> Option<MutexGuard<'_, Held<S>>> {
        match self.held.try_lock() {
            Ok(held) => Some(held),
            // A turn that panics is caught before the seat is left, and noted as a failure.
            Err(TryLockError::Poisoned(held)) => Some(held.into_inner()),
            Err(TryLockError::WouldBlock) => None,
        }
    }

    /// Writes and syncs up to a batch on this thread, and prepares its entries meanwhile. False when the log waits for space.
    ///
    /// # Errors
    /// The log's.
    pub(crate) fn sync(&self, core: &mut HostCore<S>, ticket: Ticket) -> Result<bool, GroupError> {
        match self.log.wait_while(ticket, &mut || core.prepare()) {
            Err(error) if error.kind() == ErrorKind::Full => Ok(false),
            result => result.map(|()| true).map_err(Into::into),
        }
    }

    /// The host's thread leaves the seat and will look again at the tick `due`. False when it is to go on instead, for something
    /// has arrived.
    pub(crate) fn rest(&self, mut held: MutexGuard<'_, Held<S>>, turn: &Turn, due: u64) -> bool {
        if !self.waker.rest() {
            return false;
        }
        held.due = due;
        // With one voter, what is not synced now waits for space, which is not the callers' to wait for.
        self.open(turn.sole_voter && turn.unsynced.is_none());
        drop(held);
        self.next_caller().is_none_or(|caller| self.call(&caller))
    }

    /// Runs turns on the thread of a caller whose proposal is in the inbox: until it has its answer, or cannot get it in this way.
    pub(crate) fn serve(&self, mut held: MutexGuard<'_, Held<S>>, caller: &Caller<S::Output>) {
        caller.had_seat.store(true, Ordering::SeqCst);

        let Held {
            core, due, gather, ..
        } = &mut *held;
        let is_left = match core {
            Some(core) if self.is_open() => caught(|| {
                while !gather.is_over(self.queued(), self.start.elapsed()) {
                    std::thread::yield_now();
                }
                let turn = self.turns(core, gather, caller)?;
                gather.responded(self.start.elapsed());
                let is_due = turn.deadline.is_some_and(|at| at < *due);
                // A stop may have come while nobody but this thread listened.
                Ok(core.is_stopping() || turn.busy || turn.unsynced.is_some() || is_due)
            }),
            _ => Ok(true),
        };
        self.leave(held, is_left);
    }

    /// Queues a proposal, or refuses it, without waking the host's thread.
    pub(crate) fn queue(&self, group: GroupId, payload: Bytes, reply: Promise<S::Output>) {
        let request = Request::Propose {
            group,
            payload,
            reply,
            stays: false,
        };
        if !self.handle.has(group) {
            request.refuse(HostError::NoGroup);
        } else if let Err((request, error)) = self.handle.inbox.queue(request) {
            request.refuse(error);
        }
        self.queued.fetch_add(1, Ordering::Release);
    }

    fn queued(&self) -> u64 {
        self.queued.load(Ordering::Acquire)
    }

    /// A caller leaves the seat: with or without work for the host, or after a failure.
    fn leave(&self, mut held: MutexGuard<'_, Held<S>>, is_left: Result<bool, String>) {
        let is_left = is_left.unwrap_or_else(|failure| {
            held.failure = Some(failure);
            self.open(false);
            true
        });
        let is_quiet = self.waker.rest();
        drop(held);
        let is_done = match self.next_caller() {
            Some(next) => self.call(&next),
            None => is_quiet && !is_left,
        };
        if !is_done {
            self.waker.call();
        }
    }

    fn turns(
        &self,
        core: &mut HostCore<S>,
        gather: &mut Gather,
        caller: &Caller<S::Output>,
    ) -> Result<Turn, GroupError> {
        let mut turns = 0;
        loop {
            self.waker.watch();
            let queued = self.queued();
            let turn = core.turn(self.now())?;
            turns += 1;
            if !turn.sole_voter {
                self.open(false);
            }
            if caller.is_answered() || !self.is_open() || turns == TURNS_MAX {
                return Ok(turn);
            }
            match turn.unsynced {
                Some(ticket) => {
                    let began = self.start.elapsed();
                    self.open(self.sync(core, ticket)?);
                    gather.synced(
                        queued,
                        self.queued(),
                        self.start.elapsed().saturating_sub(began),
                    );
                }
                None if turn.busy => {}
                // Only time brings the answer.
                None => return Ok(turn),
            }
        }
    }

    /// Takes the first caller off the list that has no answer and never had the seat.
    fn next_caller(&self) -> Option<Arc<Caller<S::Output>>> {
        let mut callers = lock(&self.callers);
        while let Some(caller) = callers.pop_front() {
            if !caller.had_seat.load(Ordering::SeqCst) && !caller.is_answered() {
                return Some(caller);
            }
        }
        None
    }

    /// Lets a caller take the seat. False when that is for the host's thread to do.
    fn call(&self, caller: &Caller<S::Output>) -> bool {
        let is_open = self.is_open();
        if is_open {
            caller.is_called.store(true, Ordering::SeqCst);
            caller.thread.unpark();
        }
        is_open
    }

    /// Takes the seat, or puts the caller into the list of those that are called when it is free.
    pub(crate) fn take_or_stand(
        &self,
        caller: &Arc<Caller<S::Output>>,
    ) -> Option<MutexGuard<'_, Held<S>>> {
        self.take().or_else(|| {
            lock(&self.callers).push_back(Arc::clone(caller));
            // The thread that had it may have looked at the list before.
            self.take()
        })
    }
}

/// A thread that waits for the answer to its proposal.
pub(crate) struct Caller<O> {
    thread: Thread,
    answer: Mutex<Option<Result<O, HostError>>>,
    /// Stays when the answer is taken: the list may hold the caller for longer.
    is_answered: AtomicBool,
    /// The seat is free for it.
    is_called: AtomicBool,
    /// It has run turns, and is not called again.
    had_seat: AtomicBool,
}

impl<O: Send + 'static> Caller<O> {
    /// The calling thread.
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self {
            thread: std::thread::current(),
            answer: Mutex::new(None),
            is_answered: AtomicBool::new(false),
            is_called: AtomicBool::new(false),
            had_seat: AtomicBool::new(false),
        })
    }

    /// Tells it the answer.
    pub(crate) fn reply(self: &Arc<Self>) -> Reply<O> {
        let caller = Arc::clone(self);
        Box::new(move |answer| {
            *lock(&caller.answer) = Some(answer);
            caller.is_answered.store(true, Ordering::SeqCst);
            caller.thread.unpark();
        })
    }

    /// Sleeps until it has the answer.
    pub(crate) fn wait(&self) -> Result<O, HostError> {
        while !self.is_answered() {
            std::thread::park();
        }
        let answer = lock(&self.answer).take();
        answer.expect("only this thread takes it, once")
    }

    /// Sleeps until it is called, or has the answer.
    pub(crate) fn wait_for_seat(&self) {
        while !self.is_called.swap(false, Ordering::SeqCst) && !self.is_answered() {
            std::thread::park();
        }
    }
}

/// A caller that waits for a future counts its wake-up as the answer.
impl<O> std::task::Wake for Caller<O> {
    fn wake(self: Arc<Self>) {
        self.is_answered.store(true, Ordering::SeqCst);
        self.thread.unpark();
    }
}

impl<O> Caller<O> {
    pub(crate) fn is_answered(&self) -> bool {
        self.is_answered.load(Ordering::SeqCst)
    }
}

/// Runs a piece of the host's work. Its error, or its panic, is why the host cannot go on.
pub(crate) fn caught<T>(run: impl FnOnce() -> Result<T, GroupError>) -> Result<T, String> {
    match catch_unwind(AssertUnwindSafe(run)) {
        Ok(result) => result.map_err(|error| error.to_string()),
        Err(panic) => Err(format!("the host panicked: {}", panic_text(&*panic))),
    }
}

/// Each change is complete when the lock is let go, whatever panicked.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// It would be called, and the others wait for a thread that has left.
    #[test]
    fn caller_that_has_taken_its_answer_counts_as_answered() {
        let caller = Caller::new();
        let reply = caller.reply();
        assert!(!caller.is_answered());
        reply(Ok(7));
        assert_eq!(caller.wait(), Ok(7));
        assert!(caller.is_answered());
    }
}
