//! Takes a keyspace's write lock for a transaction, and spills that transaction's writes into the log.

use std::cell::RefCell;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::Poll;
use std::time::{Duration, Instant};

use flotilla_keyspace::mvcc::{CommandResult, Demand};
use flotilla_keyspace::txn::{Begin, Claim, Guard, Patience, Transaction, TxnOp, WriteLock};
use flotilla_keyspace::{Error as Refusal, reply};
use flotilla_machine::HostError;
use flotilla_proto::command::{LeaseCheckpoint, command::Op};

use crate::db::committed;
use crate::holder::{TICK, Waits};
use crate::keyspaces::Streak;
use crate::proposal::{Proposal, Totals};
use crate::room::sleep;
use crate::wait::{block_on, block_within};
use crate::{Db, Error, ErrorKind, Result};

/// The memory for the writes of an exclusive transaction. The host thread applies each such piece at once. Later pieces have half the
/// size, because the next one fills meanwhile.
pub(super) const BUFFER_BYTES: usize = 4 << 20;
/// A thread that holds one lock waits this long for another. Two threads may take them in opposite order.
const NESTED_WAIT: Duration = Duration::from_secs(60);
/// The next transaction in the queue keeps its core busy for this long. Waking it would take a third of a sync.
const SPIN: Duration = Duration::from_micros(200);
/// The next transaction lets running threads take the lock first for this long.
const PATIENCE: Duration = Duration::from_millis(1);
/// It looks at the lock this often meanwhile. Each look slows the holder.
const LOOK_INTERVAL: Duration = Duration::from_micros(3);
/// After it has held the lock for this long, a member of a cluster leaves it free for two round trips, and for a tick of the lessor.
const STREAK: Duration = Duration::from_millis(100);
const STREAK_PAUSE_MIN: Duration = Duration::from_millis(12);
/// Retries of an entry while the cluster has no leader.
const LEADER_RETRIES: usize = 10;
const LEADER_PAUSE: Duration = Duration::from_millis(300);
/// A revision counts its changes in 32 bits.
const WRITES_MAX: usize = 1 << 31;

#[expect(
    clippy::disallowed_methods,
    reason = "the clock only paces transactions"
)]
pub(super) fn now() -> Instant {
    Instant::now()
}

/// Lets short transactions pass. Returns false if the one that holds the lock is long.
fn let_others_pass(mut patience: Patience<'_>) -> bool {
    let began = now();
    let (mut looked, mut taken) = (began, began);
    while looked < began + PATIENCE {
        let next = looked + LOOK_INTERVAL;
        while looked < next {
            std::thread::yield_now();
            looked = now();
        }
        match patience.was_taken() {
            Some(true) => taken = looked,
            Some(false) if looked > taken + SPIN => return false,
            Some(false) => {}
            None => break,
        }
    }
    true
}

/// Waits for the lock. When its turn is next, it polls for a while before it lets the thread sleep.
fn spinning(
    lock: &Arc<WriteLock>,
    claim: Claim,
) -> impl Future<Output = std::result::Result<Guard, HostError>> + Unpin {
    let (mut future, mut is_woken, mut may_be_patient) =
        (Box::pin(lock.lock(claim)), false, claim == Claim::Exclusive);
    std::future::poll_fn(move |context| {
        let mut spins = std::mem::replace(&mut is_woken, true);
        if may_be_patient && let Some(patience) = lock.be_patient() {
            (spins, may_be_patient) = (let_others_pass(patience), false);
        }
        let until = spins.then(|| now() + SPIN);
        loop {
            match future.as_mut().poll(context) {
                Poll::Pending if until.is_some_and(|until| now() < until) => {
                    std::thread::yield_now()
                }
                polled => return polled,
            }
        }
    })
}

/// The write lock of one transaction. Dropping it discards what the transaction has logged.
pub(super) struct Exclusive {
    db: Db,
    guard: Guard,
    /// The nonce of the replicated lock; 0 while there is none.
    nonce: u64,
    /// When it had the replicated lock, and how long that took.
    begun: Option<(Instant, Duration)>,
    spilled: Totals,
    /// Whether all members know the pieces that keep replaced writes in rows of their own. The first piece that needs that asks.
    may_link: Option<bool>,
    /// The piece that the host applies while the program fills the next one.
    in_flight: Option<(Proposal, Option<reply::Receiver<bool>>)>,
}

/// Empty once the lock has yielded to other writers.
pub(super) type Slot = Mutex<Option<Exclusive>>;

pub(super) fn locked(slot: &Slot) -> MutexGuard<'_, Option<Exclusive>> {
    slot.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A lock whose transaction runs its closure on this thread, with its slot if it may yield.
type Running = (Arc<WriteLock>, Option<Weak<Slot>>);

thread_local! {
    static RUNNING: RefCell<Vec<Running>> = const { RefCell::new(Vec::new()) };
}

/// Marks this thread as that of a closure which holds a lock, until it is dropped.
pub(super) struct Scope(());

impl Scope {
    pub(super) fn enter(db: &Db, yields: Option<&Arc<Slot>>) -> Self {
        let running = (
            Arc::clone(db.store().write_lock()),
            yields.map(Arc::downgrade),
        );
        RUNNING.with_borrow_mut(|all| all.push(running));
        Self(())
    }
}

impl Drop for Scope {
    fn drop(&mut self) {
        RUNNING.with_borrow_mut(Vec::pop);
    }
}

impl Db {
    /// Precedes a wait for the write lock, which must not be this thread's own. Returns whether the thread holds another one.
    pub(crate) fn prevent_deadlock(&self) -> Result<bool> {
        let running = RUNNING
            .try_with(|all| all.borrow().clone())
            .unwrap_or_default();
        for (lock, yields) in &running {
            match yields.as_ref().map(Weak::upgrade) {
                _ if !Arc::ptr_eq(lock, self.store().write_lock()) => {}
                Some(slot) => drop(slot.and_then(|slot| locked(&slot).take())),
                None => {
                    let text = "this thread is inside `Db::update`, so the write would wait for ever; write through the transaction";
                    return Err(Error::new(ErrorKind::Invalid, text));
                }
            }
        }
        Ok(running.iter().any(|(_, yields)| yields.is_none()))
    }

    /// Blocks until it has the keyspace's write lock.
    #[inline]
    pub(crate) fn lock(&self, claim: Claim) -> Result<Guard> {
        let guard = self.store().write_lock().try_lock(claim);
        guard.map_or_else(|| self.wait_for_lock(claim), Ok)
    }

    #[cold]
    fn wait_for_lock(&self, claim: Claim) -> Result<Guard> {
        self.shared().check()?;
        self.shared().check_writable()?;
        let holds_another = self.prevent_deadlock()?;
        let holder = &self.keyspace_parts().holder;
        let mut waiting = spinning(self.store().write_lock(), claim);
        let (mut wait, mut waited) = (holder.start_wait(Waits::Thread), Duration::ZERO);
        while !holds_another || waited < NESTED_WAIT {
            if let Some(guard) = block_within(&mut waiting, TICK) {
                return guard.map_err(|error| self.shared().explain(error));
            }
            holder.tick(&mut wait)?;
            waited += TICK;
        }
        let text = "waited a minute for a keyspace inside `Db::update` of another one; lock keyspaces in the same order on all threads";
        Err(Error::new(ErrorKind::Busy, text))
    }
}

impl Exclusive {
    /// Waits for the lock. Without `logs`, it does not stop the other members of a cluster.
    pub(super) fn take(db: &Db, logs: bool) -> Result<Self> {
        let keyspace = db.keyspace_parts();
        loop {
            let mut own = Self {
                db: db.clone(),
                guard: db.lock(Claim::Exclusive)?,
                nonce: 0,
                begun: None,
                spilled: Totals::default(),
                may_link: None,
                in_flight: None,
            };
            let has_expiries = own.guard.take_expiries();
            if logs && !keyspace.is_alone() {
                own.pause_after_streak();
                match own.begin() {
                    // Another member was faster, or this one does not know who was.
                    Err(error)
                        if error.is_locked() || error.kind() == ErrorKind::OutcomeUnknown =>
                    {
                        continue;
                    }
                    begun => begun?,
                }
            } else if has_expiries {
                db.run(Op::LeaseCheckpoint(LeaseCheckpoint::default()))?;
            }
            return Ok(own);
        }
    }

    fn streak(&self) -> MutexGuard<'_, Streak> {
        (self.db.keyspace_parts().streak.lock()).unwrap_or_else(PoisonError::into_inner)
    }

    /// The leader would otherwise always have the lock again before a follower's write arrives.
    fn pause_after_streak(&self) {
        let mut streak = self.streak();
        if streak.held >= STREAK {
            let until = std::mem::take(&mut *streak).pause_until;
            sleep(until.map_or(Duration::ZERO, |until| {
                until.saturating_duration_since(now())
            }));
        }
    }

    fn begin(&mut self) -> Result<()> {
        let (member, asked) = (self.db.keyspace_parts().source.member, now());
        self.nonce = flotilla_local::support::random::random_id()?.cast_unsigned();
        self.guard.register(self.nonce);
        let begin = TxnOp::Begin(Begin {
            nonce: self.nonce,
            member,
        });
        let begun = self.log(&Proposal::of_txn(&begin, Demand::default()), false);
        if begun.as_ref().is_err_and(Error::is_locked) {
            self.nonce = 0;
        }
        self.begun = begun.is_ok().then(|| (now(), asked.elapsed()));
        begun.map(drop)
    }

    /// Runs an entry, also across an election.
    fn log(&self, proposal: &Proposal, is_idempotent: bool) -> Result<CommandResult> {
        let mut retries = 0..LEADER_RETRIES;
        loop {
            let result = self.with_room(|| self.db.execute_locked(proposal));
            let may_retry = match result.as_ref().map_err(Error::kind) {
                Err(ErrorKind::NoLeader) => true,
                Err(ErrorKind::OutcomeUnknown) => is_idempotent,
                _ => false,
            };
            if !may_retry || retries.next().is_none() {
                return result.map_err(explain_conflict);
            }
            sleep(LEADER_PAUSE);
        }
    }

    /// Repeats a step that lacks disk space without the log's copy of earlier pieces, which may be those of another transaction.
    fn with_room<T>(&self, step: impl Fn() -> Result<T>) -> Result<T> {
        match step() {
            Err(error) if error.kind() == ErrorKind::NoSpace && self.nonce != 0 => self
                .db
                .release_log()
                .map_err(|_| error)
                .and_then(|()| step()),
            result => result,
        }
    }

    pub(super) fn nonce(&self) -> u64 {
        self.nonce
    }

    /// The admission of the next piece or of the commit: the disks must have room for the commit of all pieces.
    pub(super) fn demand(&self) -> Result<Demand> {
        let (store, spilled) = (self.db.store(), self.spilled);
        // Overwrites of spilled keys count again, although the draft does not grow.
        let held = usize::try_from(2 * store.engine_bytes()).unwrap_or(usize::MAX);
        let bytes = spilled.stored_bytes.min(held.max(BUFFER_BYTES));
        self.with_room(|| Ok(store.check_draft(bytes, spilled.puts > 0)?))?;
        Ok(Demand::adding(if spilled.puts > 0 { bytes } else { 0 }))
    }

    /// Starts to move the buffer into the draft. Only writes may follow before [`Self::settle`].
    pub(super) fn spill(&mut self, txn: &mut Transaction) -> Result<()> {
        self.settle(txn)?;
        self.spilled.add_buffer(txn)?;
        if self.spilled.puts + self.spilled.deletes > WRITES_MAX {
            let text = format!("a transaction can have at most {WRITES_MAX} writes");
            return Err(Error::new(ErrorKind::TooLarge, text));
        }
        let demand = self.demand()?;
        if self.nonce == 0 {
            self.begin()?;
        }
        // Links need the same protocol level as layouts.
        let has_level = || self.db.knows_layouts();
        let piece = txn.seal(self.nonce, || *self.may_link.get_or_insert_with(has_level));
        let piece = Proposal::of_txn(&TxnOp::Piece(piece), demand).unlimited();
        let admitted = self.db.payload(&piece, false).ok();
        let is_applied = admitted
            .filter(|_| !txn.maintains_counts())
            .map(|(payload, _)| {
                let (keyspace, (sender, is_applied)) = (self.db.keyspace_parts(), reply::channel());
                let reply = move |output| sender.send(matches!(output, Ok(Ok(_))));
                keyspace
                    .replica()
                    .propose(payload.into_owned(), Box::new(reply));
                is_applied
            });
        let must_settle = is_applied.is_none();
        self.in_flight = Some((piece, is_applied));
        if must_settle {
            self.settle(txn)
        } else {
            Ok(())
        }
    }

    /// Waits until the transaction can read its last piece. If that was refused or lost, it takes the path that waits and retries.
    pub(super) fn settle(&mut self, txn: &mut Transaction) -> Result<()> {
        let Some((piece, is_applied)) = self.in_flight.take() else {
            return Ok(());
        };
        if is_applied.map(block_on) != Some(Ok(true)) {
            self.log(&piece, true)?;
        }
        (txn.spilled(self.db.store(), self.nonce)).map_err(|error| explain_conflict(error.into()))
    }

    /// Runs the commit, and releases the lock. `None` if a compare did not hold.
    pub(super) fn commit(mut self, proposal: &Proposal) -> Result<Option<i64>> {
        let result = self.log(proposal, false)?;
        self.nonce = 0;
        Ok(committed(result))
    }
}

fn explain_conflict(error: Error) -> Error {
    let text = "the transaction lost its lock, because the other members could not reach this one or the members have changed; nothing \
                was written, so run it again";
    match error.kind() {
        ErrorKind::Conflict => Error::caused(ErrorKind::Conflict, Refusal::Conflict).saying(text),
        _ => error,
    }
}

impl Drop for Exclusive {
    fn drop(&mut self) {
        let keyspace = self.db.keyspace_parts();
        if self.nonce != 0 {
            // If this fails, the member's maintenance finds a lock without a holder.
            let discard = TxnOp::Discard(self.nonce).to_bytes();
            keyspace.replica().propose(discard, Box::new(drop));
            self.guard.register(0);
            keyspace.note_discard();
            keyspace.store.request_upkeep();
        }
        if let Some((begun, round_trip)) = self.begun {
            let mut streak = self.streak();
            streak.held += begun.elapsed() + round_trip;
            streak.pause_until = Some(now() + (2 * round_trip).clamp(STREAK_PAUSE_MIN, STREAK));
        }
    }
}
