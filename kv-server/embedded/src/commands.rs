//! The write path of a [`Db`]: it admits a command, proposes it, and retries it where that is safe.

use std::borrow::Cow;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use flotilla_keyspace::mvcc::{CommandOutput, CommandResult, SpaceClaim, set_forgets};
use flotilla_keyspace::txn::{Claim, Guard, WriteLock};
use flotilla_keyspace::{Error as Refusal, reply};
use flotilla_local::membership::levels::Level;
use flotilla_local::support::memory_limit::hard_memory_limit;
use flotilla_machine::HostError;
use flotilla_proto::command::command::Op;

use crate::db::{Db, committed};
use crate::driver::{Driven, Route};
use crate::gate::{Gate, Pass, Touched};
use crate::health::timed;
use crate::options::BATCH_BYTES_MAX;
use crate::pending::Pending;
use crate::proposal::Proposal;
use crate::room::{PAUSE, PAUSES_MAX};
use crate::wait::block_on;
use crate::{Batch, Error, ErrorKind, Result};

/// How often a command is made again because users or roles were changed meanwhile.
const ROLE_CHANGES_MAX: usize = 16;
/// The pause between two attempts to settle a level that writes can do without. Each attempt waits for the leader.
const LEVEL_PAUSE: Duration = Duration::from_secs(5);

/// Logging and applying a write takes four copies of it, while the engine may still flush and merge earlier ones of the same size. So one
/// write may have only this share of the memory.
const WRITES_PER_MEMORY: u64 = 16;
/// A write of this size is allowed under any limit on memory.
const SMALL_WRITE_BYTES: usize = 8 << 20;

/// Refuses a write for which the process may lack the memory.
#[inline]
pub(crate) fn check_memory(bytes: usize) -> Result<()> {
    match (bytes > SMALL_WRITE_BYTES)
        .then(hard_memory_limit)
        .flatten()
    {
        Some(limit) if bytes as u64 > limit / WRITES_PER_MEMORY => {
            let text = format!(
                "a write of {bytes} bytes needs more than the {} MiB of memory that the process may use; use `Db::update` for many \
                 keys, and a `BlobMap` for a long value",
                limit >> 20
            );
            Err(Error::new(ErrorKind::TooLarge, text))
        }
        _ => Ok(()),
    }
}

pub(crate) fn too_large(most: usize) -> Error {
    let remedy = match most {
        BATCH_BYTES_MAX => "use `Db::update` for many keys, and a `BlobMap` for a long value",
        _ => "use `Db::update`, which has no limit, or raise `Options::batch_bytes_max`",
    };
    let text = format!("the write has more than the {most} bytes that are allowed: {remedy}");
    Error::new(ErrorKind::TooLarge, text)
}

impl Db {
    /// Refuses a write of at least so many bytes if it is too large. Callers ask before they copy the program's data.
    #[inline]
    pub(crate) fn check_size(&self, bytes: usize) -> Result<()> {
        match self.shared().batch_bytes_max {
            most if bytes > most => Err(too_large(most)),
            _ => check_memory(bytes),
        }
    }

    /// A command as the log has it, if it may have so many bytes, and there is room for what it adds. With `may_block` it waits while
    /// room is being made.
    #[inline]
    pub(crate) fn payload<'a>(
        &self,
        proposal: &'a Proposal,
        may_block: bool,
    ) -> Result<(Cow<'a, Bytes>, Option<SpaceClaim>)> {
        self.shared().check_writable()?;
        let payload = self.keyspace_parts().with_caller(&proposal.command);
        match proposal.is_unlimited {
            true if payload.len() > BATCH_BYTES_MAX => return Err(too_large(BATCH_BYTES_MAX)),
            true => check_memory(payload.len())?,
            false => self.check_size(payload.len())?,
        }
        self.keyspace_parts().trim_once();
        if let adds @ 1.. = proposal.demand.adds {
            self.keyspace_parts().prepare_room(adds);
            if may_block {
                self.keyspace_parts()
                    .wait_for_room(adds, &|| self.shared().check())?;
            }
        }
        let (mut demand, forgets) = (proposal.demand, || self.store().forgets(&**self.hub()));
        // The history of one row fits where that row did.
        demand.deletes_many |= demand.map_rows > 1 && !forgets();
        let claim = match self.keyspace_parts().admit(demand)? {
            true => Some(self.store().claim_space_for(&proposal.command, forgets())?),
            false => None,
        };
        Ok((payload, claim))
    }

    /// Runs a command other than a put or a delete.
    pub(crate) fn run(&self, op: Op) -> Result<CommandResult> {
        self.execute(&Proposal::of(op))
    }

    /// Runs a command, on this thread as far as it can be.
    ///
    /// It waits for an exclusive transaction, while other writes fill the queue, and while the space that it lacks is being freed.
    pub(crate) fn execute(&self, proposal: &Proposal) -> Result<CommandResult> {
        loop {
            let guard = (!proposal.passes_lock).then(|| self.lock(Claim::Shared(0)));
            let _guard = guard.transpose()?;
            match self.execute_locked(proposal) {
                Err(error) if error.is_locked() => {}
                result => return result,
            }
        }
    }

    /// The same for a caller that has the write lock.
    pub(crate) fn execute_locked(&self, proposal: &Proposal) -> Result<CommandResult> {
        let mut pauses = 0..PAUSES_MAX;
        let mut pause = || pauses.next().map(|_| crate::room::sleep(PAUSE)).is_some();
        // A deletion is the way out of a full disk, so it also frees what a refused transaction has left in the log and the tables.
        let only_deletes = proposal.demand.deletes > 0 && proposal.demand.adds == 0;
        let mut waits = 0..if only_deletes { 2 } else { 1 };
        loop {
            match self.try_run(proposal) {
                Err(error) if error.kind() == ErrorKind::Busy && !error.is_locked() && pause() => {}
                Err(error) if error.kind() == ErrorKind::NoSpace && !waits.is_empty() => {
                    if waits.next() == Some(1) {
                        let reclaim = || self.request_reclaim();
                        (self.release_log().and_then(|()| reclaim())).map_err(|_| error)?;
                    }
                    let keyspace = self.keyspace_parts();
                    while (keyspace.store.is_freeing_space() || keyspace.is_alarm_clearing())
                        && pause()
                    {
                        self.shared().check()?;
                    }
                }
                result => return result,
            }
        }
    }

    fn try_run(&self, proposal: &Proposal) -> Result<CommandResult> {
        self.shared().check()?;
        let keyspace = self.keyspace_parts();
        let mut may_retry_for_room = keyspace.makes_room();
        for _ in 0..ROLE_CHANGES_MAX {
            let (payload, _claim) = self.payload(proposal, true)?;
            let (output, took) = timed(|| keyspace.driver().commit(&payload));
            self.shared().data.counters.puts.observe(took);
            let explain = |error| match error {
                // The host notices freed space only in its next turn.
                HostError::NoSpace if !keyspace.quota.is_disk_full() => HostError::Busy.into(),
                error => self.shared().explain(error),
            };
            match output.map_err(explain)? {
                // Authentication was enabled, or users were changed, between the look at them and the command. Nothing was done.
                Err(Refusal::AuthOldRevision | Refusal::UserEmpty) => {}
                // The NOSPACE alarm was raised after the check of the quota. Nothing was done.
                Err(Refusal::NoSpace) if may_retry_for_room => may_retry_for_room = false,
                output => return Ok(output?),
            }
        }
        Err(Refusal::AuthOldRevision.into())
    }

    /// Runs a transaction. Its revision, or none when a compare did not hold.
    pub(crate) fn commit(&self, txn: &Proposal) -> Result<Option<i64>> {
        self.execute(txn).map(committed)
    }

    /// Proposes a write of keys without blocking. With its `batch`, it keeps its place among the other submitted writes.
    pub(crate) fn propose<T>(
        &self,
        (proposal, batch): (&Proposal, Option<&Batch>),
        finish: fn(CommandResult) -> T,
    ) -> Result<Pending<T>> {
        self.shared().check()?;
        let (payload, claim) = self.payload(proposal, false)?;
        let (lock, order) = (self.store().write_lock(), &self.keyspace_parts().submitted);
        let (sender, answer) = reply::channel();
        let write = Submitted {
            number: order.next.fetch_add(1, Relaxed),
            order: Arc::clone(order),
            is_ordered: batch.is_some(),
            gated: (batch.filter(|_| order.needs_gate()))
                .map(|batch| (Arc::clone(&order.gate), batch.touched())),
            payload: set_forgets(&payload, false),
            _claim: claim,
            sender,
        };
        let mut queued = None;
        match lock.try_lock(Claim::Shared(0)) {
            Some(guard) => write.send(Ok(guard)),
            None => {
                self.prevent_deadlock()?;
                let claim = Claim::Shared(write.payload.len());
                let (holder, waiter) = (&self.keyspace_parts().holder, |guard| write.send(guard));
                queued = Some(holder.enqueue(lock, claim, Box::new(waiter)));
            }
        }
        let shared = Arc::clone(self.shared());
        Ok(Pending::waiting(shared, answer, queued, finish))
    }

    /// Whether a map's descriptor may have a layout. The program on an older member could not open such a map.
    #[expect(
        clippy::disallowed_methods,
        reason = "the time only limits how often this member asks the others"
    )]
    pub(crate) fn knows_layouts(&self) -> bool {
        let shared = self.shared();
        let refused = || (shared.level_refused.lock()).unwrap_or_else(PoisonError::into_inner);
        let may_ask = || refused().is_none_or(|at| at.elapsed() >= LEVEL_PAUSE);
        if !shared.knows_layouts.load(Relaxed) && may_ask() && shared.check_writable().is_ok() {
            let settled =
                shared.with_backend(|backend| Ok(backend.require_level(Level::SAFE_DEFAULTS)));
            if settled.is_ok_and(block_on) {
                shared.knows_layouts.store(true, Relaxed);
            } else if !self.keyspace_parts().is_alone() {
                *refused() = Some(Instant::now());
            }
        }
        shared.knows_layouts.load(Relaxed)
    }
}

/// Keeps the order of a keyspace's submitted writes when another member leads, or its transaction makes the state machine refuse some.
pub(crate) struct SubmitOrder {
    route: Arc<Route>,
    lock: Arc<WriteLock>,
    /// Each write that has to pass it holds a reference.
    gate: Arc<Gate>,
    next: AtomicU64,
    /// The highest number of a write that was not refused.
    finished: AtomicU64,
}

impl SubmitOrder {
    pub(crate) fn new(route: Arc<Route>, lock: Arc<WriteLock>) -> Arc<Self> {
        Arc::new(Self {
            route,
            lock,
            gate: Arc::default(),
            next: AtomicU64::new(1),
            finished: AtomicU64::new(0),
        })
    }

    fn needs_gate(&self) -> bool {
        self.route.current().driver.leads() != Some(true) || Arc::strong_count(&self.gate) > 1
    }
}

struct Submitted {
    order: Arc<SubmitOrder>,
    is_ordered: bool,
    gated: Option<(Arc<Gate>, Touched)>,
    number: u64,
    payload: Bytes,
    _claim: Option<SpaceClaim>,
    sender: reply::Sender<std::result::Result<CommandOutput, HostError>>,
}

impl Submitted {
    fn send(self, guard: std::result::Result<Guard, HostError>) {
        let guard = match guard {
            Ok(guard) => guard,
            Err(error) => return self.sender.send(Err(error)),
        };
        let Some((gate, touched)) = self.gated.clone() else {
            return self.propose(guard, None);
        };
        let bytes = self.payload.len();
        let start = move |pass| match pass {
            Some(pass) => self.propose(guard, Some(pass)),
            None => self.sender.send(Err(HostError::Busy)),
        };
        gate.enter(touched, bytes, Box::new(start));
    }

    fn propose(self, guard: Guard, pass: Option<Pass>) {
        let (order, payload) = (Arc::clone(&self.order), self.payload.clone());
        // Without a pass only this member's log keeps the order. Passed on to a new leader, the write could follow a later one.
        let stays = self.is_ordered && pass.is_none();
        let reply = move |output| {
            if let Ok(Err(Refusal::Locked)) = output {
                let (lock, claim) = (Arc::clone(&self.order.lock), Claim::Again(self.number));
                return lock.lock_with(claim, Box::new(|guard| self.send_again(guard)));
            }
            self.order.finished.fetch_max(self.number, Relaxed);
            drop((guard, pass, self._claim, self.gated));
            self.sender.send(output);
        };
        let Driven {
            driver, replica, ..
        } = order.route.current();
        match stays {
            true => driver.propose_here(payload, Box::new(reply)),
            false => replica.propose(payload, Box::new(reply)),
        }
    }

    /// A later write may have reached the log after the transaction's end, and this one must not overwrite it.
    fn send_again(self, guard: std::result::Result<Guard, HostError>) {
        let is_overtaken = self.order.finished.load(Relaxed) > self.number;
        self.send(if is_overtaken {
            Err(HostError::Busy)
        } else {
            guard
        });
    }
}
