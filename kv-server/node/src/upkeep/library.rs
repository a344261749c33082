//! Discards the write locks of abandoned transactions.

use std::time::Duration;

use flotilla_local::support::clock::now;
use multiraft::HostError;
use tracing::warn;

use super::{PAUSE_MAX, Rounds};

/// The leader discards the lock of a member that it has not heard for this long.
const OWNER_SILENCE: Duration = Duration::from_secs(10);
/// Only a leader can end the lock of another transaction, so writes wait for it no longer than this without one.
const LEADER_WAIT: Duration = Duration::from_secs(5);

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
        let may_discard = is_own || (self.leads() && is_lost());
        if may_discard && self.chores.discard(lock.nonce) && !is_own {
            warn!(member = %owner, "discarding the transaction of a member that is unreachable or was removed");
        }
        // A member that starts has to wait for its own election.
        Some(if status.leader.is_none() {
            PAUSE_MAX / 10
        } else {
            PAUSE_MAX
        })
    }
}
