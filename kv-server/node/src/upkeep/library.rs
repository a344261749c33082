//! Discards the write locks of abandoned transactions, and expires the keys whose deadline has passed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use multiraft::HostError;
use tracing::warn;

use super::{PAUSE_MAX, Rounds};
use crate::clock::today;
use flotilla_keyspace::Replica;
use flotilla_keyspace::mvcc::CommandOutput;
use flotilla_keyspace::txn::{Claim, Expire, Guard, TxnOp};

/// The leader discards the lock of a member that it has not heard for this long.
const OWNER_SILENCE: Duration = Duration::from_secs(10);
/// Deadlines within such an interval share an entry.
const EXPIRY_INTERVAL_MS: u64 = 250;
/// The longest sleep before a deadline. The clock may jump, and the timer does not run while the machine is suspended.
const SLEEP_MAX: Duration = Duration::from_secs(1);

/// Set while a proposal has no outcome.
#[derive(Clone, Default)]
pub(super) struct InFlight(Arc<AtomicBool>);

impl Rounds {
    /// Returns the time until it has to look again.
    pub(super) fn discard_abandoned_lock(&self) -> Option<Duration> {
        let lock = self.parts.store.write_lock().foreign()?;
        let (status, owner) = (self.status(), lock.member);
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
            self.sender(&self.discard, &TxnOp::Discard(lock.nonce))(None);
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
            let send = self.sender(&self.expiry, &TxnOp::Expire(Expire::at(now)));
            let in_flight = self.expiry.clone();
            let granted = move |guard: Result<Guard, _>| match guard {
                Ok(guard) => send(Some(guard)),
                Err(_) => in_flight.end(),
            };
            (self.parts.store.write_lock()).lock_with(Claim::Shared(0), Box::new(granted));
        }
        Some(PAUSE_MAX)
    }

    /// A function that proposes an entry without waiting, and holds a guard until the outcome. After a failure the next look retries.
    fn sender(
        &self,
        in_flight: &InFlight,
        op: &TxnOp,
    ) -> impl FnOnce(Option<Guard>) + Send + use<> {
        let (replica, store) = (self.parts.replica.clone(), Arc::clone(&self.parts.store));
        let (in_flight, payload) = (in_flight.clone(), op.to_bytes());
        move |guard| {
            let reply = move |outcome: Result<CommandOutput, HostError>| {
                drop(guard);
                in_flight.end();
                if let Ok(Ok(_)) = outcome {
                    store.request_upkeep();
                }
            };
            replica.propose(payload, Box::new(reply));
        }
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
