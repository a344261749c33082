//! The commands that either driver proposes for the library's features: the expiry of keys, and the end of an abandoned transaction.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use flotilla_keyspace::Replica;
use flotilla_keyspace::mvcc::{CommandOutput, Store};
use flotilla_keyspace::txn::{Claim, Expire, Guard, TxnOp};
use flotilla_machine::HostError;

use crate::support::clock::today;

/// Deadlines within such an interval share an entry.
const EXPIRY_INTERVAL_MS: u64 = 250;
/// The longest sleep before a deadline. The clock may jump, and the timer does not run while the machine is suspended.
const SLEEP_MAX: Duration = Duration::from_secs(1);
/// The pause before a command is proposed again, unless its outcome comes first.
const RETRY: Duration = Duration::from_millis(500);

/// Those of one keyspace. At most one command of each kind is in flight.
pub struct Chores {
    replica: Arc<dyn Replica>,
    store: Arc<Store>,
    discard: InFlight,
    expiry: InFlight,
}

impl Chores {
    /// `replica` orders the commands of the keyspace with this state.
    #[must_use]
    pub fn new(replica: Arc<dyn Replica>, store: Arc<Store>) -> Self {
        Self {
            replica,
            store,
            discard: InFlight::default(),
            expiry: InFlight::default(),
        }
    }

    /// Proposes to end the transaction with this nonce. False if that is in flight already.
    pub fn discard(&self, nonce: u64) -> bool {
        let send = || {
            self.send(&self.discard, TxnOp::Discard(nonce))
                .propose(None)
        };
        self.discard.start().then(send).is_some()
    }

    /// Proposes to delete the keys whose deadline has passed, if this member leads. Returns the time until it has to be called again.
    pub fn expire_keys(&self) -> Option<Duration> {
        let due = (self.store.next_deadline_ms()?).next_multiple_of(EXPIRY_INTERVAL_MS);
        let now = today();
        if let Some(left) = Duration::from_millis(due).checked_sub(now) {
            return Some(left.min(SLEEP_MAX));
        }
        let status = self.replica.status();
        if status.leader == Some(status.node) && self.expiry.start() {
            let send = self.send(&self.expiry, TxnOp::Expire(Expire::at(now)));
            let granted = move |guard: Result<Guard, _>| match guard {
                Ok(guard) => send.propose(Some(guard)),
                Err(_) => send.in_flight.end(),
            };
            (self.store.write_lock()).lock_with(Claim::Shared(0), Box::new(granted));
        }
        Some(RETRY)
    }

    fn send(&self, in_flight: &InFlight, op: TxnOp) -> Sending {
        Sending {
            replica: Arc::clone(&self.replica),
            store: Arc::clone(&self.store),
            in_flight: in_flight.clone(),
            op,
        }
    }
}

/// Set while a proposal has no outcome.
#[derive(Clone, Default)]
struct InFlight(Arc<AtomicBool>);

/// An entry that is proposed without waiting. After a failure the next look retries.
struct Sending {
    replica: Arc<dyn Replica>,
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
