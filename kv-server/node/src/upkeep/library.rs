//! Discards the write locks of abandoned transactions, and expires the keys whose deadline has passed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use multiraft::HostError;
use tracing::warn;

use super::{PAUSE_MAX, Rounds};
use crate::GroupReplica;
use crate::support::clock::{now, today};
use flotilla_keyspace::Replica;
use flotilla_keyspace::mvcc::{CommandOutput, Store};
use flotilla_keyspace::txn::{Claim, Expire, Guard, TxnOp};

/// The leader discards the lock of a member that it has not heard for this long.
const OWNER_SILENCE: Duration = Duration::from_secs(10);
/// Only a leader can end the lock of another transaction, so writes wait for it no longer than this without one.
const LEADER_WAIT: Duration = Duration::from_secs(5);
/// Deadlines within such an interval share an entry.
const EXPIRY_INTERVAL_MS: u64 = 250;
/// The longest sleep before a deadline. The clock may jump, and the timer does not run while the machine is suspended.
const SLEEP_MAX: Duration = Duration::from_secs(1);

/// Set while a proposal has no outcome.
#[derive(Clone, Default)]
pub(super) struct InFlight(Arc<AtomicBool>);

impl Rounds {
    /// Returns the time until it has to look again.
    pub(super) fn discard_abandoned_lock(&mut self) -> Option<Duration> {
        let since = self.locked_without_leader.take();
        let lock = self.parts.store.write_lock().foreign()?;
        let (status, owner) = (self.status(), lock.member);
        if status.leader.is_none() {
            let since = *self.locked_without_leader.insert(since.unwrap_or_else(now));
            if since.elapsed() >= LEADER_WAIT {
                (self.parts.store.write_lock()).refuse_waiters(&HostError::Timeout);
            }
        }
        let is_lost = || {
            let silence = self.parts.replica.handle.silent_for(owner);
            let is_member = status.voters.contains(&owner) || status.learners.contains(&owner);
            !is_member || silence.is_some_and(|silence| silence >= OWNER_SILENCE)
        };
        let is_own = owner == self.parts.member;
        if (is_own || (self.leads() && is_lost())) && self.discard.start() {
            if !is_own {
                warn!(member = %owner, "discarding the transaction of a member that is unreachable or was removed");
            }
            self.send(&self.discard, TxnOp::Discard(lock.nonce))
                .propose(None);
        }
        // A member that starts has to wait for its own election.
        Some(if status.leader.is_none() {
            PAUSE_MAX / 10
        } else {
            PAUSE_MAX
        })
    }

    /// Returns the time until it has to look again.
    pub(super) fn expire_keys(&self) -> Option<Duration> {
        let due = (self.parts.store.next_deadline_ms()?).next_multiple_of(EXPIRY_INTERVAL_MS);
        let now = today();
        if let Some(left) = Duration::from_millis(due).checked_sub(now) {
            return Some(left.min(SLEEP_MAX));
        }
        if self.leads() && self.expiry.start() {
            let send = self.send(&self.expiry, TxnOp::Expire(Expire::at(now)));
            let granted = move |guard: Result<Guard, _>| match guard {
                Ok(guard) => send.propose(Some(guard)),
                Err(_) => send.in_flight.end(),
            };
            (self.parts.store.write_lock()).lock_with(Claim::Shared(0), Box::new(granted));
        }
        Some(PAUSE_MAX)
    }

    fn send(&self, in_flight: &InFlight, op: TxnOp) -> Sending {
        Sending {
            replica: self.parts.replica.clone(),
            store: Arc::clone(&self.parts.store),
            in_flight: in_flight.clone(),
            op,
        }
    }
}

/// An entry that is proposed without waiting. After a failure the next look retries.
struct Sending {
    replica: GroupReplica,
    store: Arc<Store>,
    in_flight: InFlight,
    op: TxnOp,
}

impl Sending {
    /// Holds the guard until the outcome. An expiry repeats while keys are due, or transactions could add them faster than it gets turns.
    fn propose(self, guard: Option<Guard>) {
        let (replica, payload) = (self.replica.clone(), self.op.to_bytes());
        let reply = move |outcome: Result<CommandOutput, HostError>| {
            let (is_applied, next) = (matches!(outcome, Ok(Ok(_))), self.store.next_deadline_ms());
            match self.op {
                TxnOp::Expire(expire)
                    if is_applied && next.is_some_and(|ms| ms <= expire.now_ms) =>
                {
                    self.propose(guard)
                }
                _ => {
                    drop(guard);
                    self.in_flight.end();
                    if is_applied {
                        self.store.request_upkeep();
                    }
                }
            }
        };
        replica.propose(payload, Box::new(reply));
    }
}

impl InFlight {
    fn start(&self) -> bool {
        !self.0.swap(true, Ordering::AcqRel)
    }

    fn end(&self) {
        self.0.store(false, Ordering::Release);
    }
}
