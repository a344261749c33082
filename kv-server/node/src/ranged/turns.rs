//! Lets the clients of ranged keyspaces take turns on hot keys.
//!
//! A turn is an exclusive lock at the oracle from a transaction's read to its commit. It only saves tries: the commit checks the reads as
//! usual. So every failure here just lets the request continue without the lock.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use flotilla_sql_store::Pending;
use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::Shared;
use super::locks::LockSession;
use flotilla_sql_store::{LockRequest, Mode, Scope, Wait};

/// A transaction that does not commit keeps its locks for so long after its last grant.
const HOLD: Duration = Duration::from_secs(1);
/// The transactions that hold or await a turn through one member.
const HOLDERS_MAX: usize = 4_096;

/// The session of each transaction, and the number of its leases.
#[derive(Default)]
pub(super) struct Turns(Mutex<BTreeMap<u128, (LockSession, usize)>>);

impl Turns {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u128, (LockSession, usize)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Releases the locks of a transaction.
    pub(super) fn end(&self, holder: u128) {
        // Closing the session may call the host, so the map is unlocked first.
        let ended = self.lock().remove(&holder);
        drop(ended);
    }
}

/// Keeps a transaction's locks until it is dropped, unless the transaction ends first or has a further lease.
struct Lease {
    ranges: Arc<Shared>,
    holder: u128,
}

impl Drop for Lease {
    fn drop(&mut self) {
        let mut turns = self.ranges.turns.lock();
        let Some((_, leases)) = turns.get_mut(&self.holder) else {
            return;
        };
        *leases = leases.saturating_sub(1);
        let is_last = *leases == 0;
        drop(turns);
        if is_last {
            self.ranges.turns.end(self.holder);
        }
    }
}

impl Shared {
    /// Locks keys of a keyspace for a transaction, or gives up after `wait`.
    #[inline(never)]
    pub(super) fn take_turn<'a>(
        self: &'a Arc<Self>,
        keyspace: &'a str,
        holder: u128,
        keys: &'a [Bytes],
        wait: Duration,
    ) -> Pending<'a, ()> {
        Box::pin(async move {
            let map = self.map();
            let Some(row) = map
                .keyspaces
                .get(keyspace)
                .filter(|row| row.database.is_none())
            else {
                return;
            };
            let Some((session, lease)) = self.lease(holder) else {
                return;
            };
            let lock = |key: &Bytes| {
                (
                    xxh3_128_with_seed(key, row.keyspace.creation),
                    Mode::Exclusive,
                )
            };
            let mut locks: Vec<_> = keys.iter().map(lock).collect();
            // One order for all transactions avoids deadlocks.
            locks.sort_unstable();
            let request = LockRequest {
                locks,
                scope: Scope::Session,
                wait: Wait::Queue,
                is_advisory: false,
            };
            let mut granted = pin!(session.lock(Arc::new(request.into())));
            let mut timeout = pin!(self.runtime.sleep(wait));
            let is_granted = poll_fn(|context| match granted.as_mut().poll(context) {
                Poll::Ready(grant) => Poll::Ready(grant.is_ok()),
                Poll::Pending => timeout.as_mut().poll(context).map(|_| false),
            });
            if is_granted.await {
                self.runtime.spawn(Box::pin(async move {
                    lease.ranges.runtime.sleep(HOLD).await;
                    drop(lease);
                }));
            }
        })
    }

    fn lease(self: &Arc<Self>, holder: u128) -> Option<(LockSession, Lease)> {
        let mut turns = self.turns.lock();
        if turns.len() >= HOLDERS_MAX {
            return None;
        }
        let (session, leases) = (turns.entry(holder)).or_insert_with(|| (self.lock_session(), 0));
        *leases += 1;
        let ranges = Arc::clone(self);
        Some((session.clone(), Lease { ranges, holder }))
    }
}
