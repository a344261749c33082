//! The lessor: when leases end, counted in the leader's ticks.
//!
//! The state machine tells it of each applied grant, revocation and checkpoint, and drives it with ticks; it answers
//! with commands to propose. The front end asks it to renew a lease, and what a lease has left. It reads no clock, does
//! no IO, knows no keys, and changes no lease by itself: what ends one is an applied command.
//!
//! # Time
//! Deadlines exist at the leader only, and from the tick on that finds an entry of its own term *applied*: then all
//! that earlier leaders did is known here. At that tick each lease gets what its checkpoint says is left, or its full
//! TTL.
//!
//! Deadlines lie on a clock that goes on by at most a quarter of a second per tick call (`deadlines.rs` has the
//! constants), and a lease that is granted or renewed gets two such steps on top. So it cannot end early, however stale
//! the ticks are: the host may have read its tick before the renewal but called afterwards, yet the tick of the call
//! after that is newer than the renewal; up to there the clock goes on by two steps at most, and from there on the
//! whole TTL has to pass. A lease ends late by that half second and by what the host's next tick takes (it is asked for
//! one every 100 ms while there are leases), as in etcd, which looks every half second. Answers about the time left do
//! not contain the half second.
//!
//! When the process is suspended or a disk hangs, the excess over a step does not count: time stands still for the
//! leases. Clients whose keepalives waited meanwhile can then still renew, rather than all of them losing their leases
//! at once.
//!
//! # Checkpoints
//! So that a restart or a new leader does not give every lease its full TTL again, the time left is recorded: the first
//! time when two fifths of the TTL have passed since the grant or the last renewal, at least two seconds; from then on, as
//! the client did not renew when it should have, whenever an eighth of what is left has passed, at least one second. Both
//! waits end after five minutes, and at a whole second, so that leases share entries. A restart gives back what has passed
//! since the last record, and less than two seconds more, since records are whole seconds, rounded up. A client that renews every third of the TTL causes no record, up to a
//! TTL of a quarter of an hour; above that its next keepalive, five minutes later or more, costs an entry.
//!
//! A new leader records a lease that it inherited after two to three seconds, unless the client has renewed it by then. Each further
//! wait is at most as long as the term has lasted. So a lease also ends when no leader lasts two fifths of its TTL. The price is
//! one entry for the next keepalive of each recorded lease.
//!
//! Before a planned hand-over, or a stop, all leases are recorded whose record is more than a second old:
//! [`Lessor::record_rests`]. A program with an embedded database may run for less than a second at a time, so its stop records
//! milliseconds.
//!
//! # Renewals against what was proposed
//! A renewal is not replicated; that is safe only while no log entry says that less than the full TTL is left, and
//! none that ends the lease is under way. So the lessor numbers its rounds of proposals, and remembers for each lease
//! the last one that names it. [`Lessor::renew`] of such a lease answers [`Renewal::Unsettled`] with the newest number:
//! the caller commits an entry that clears the checkpoint, and asks again with that number. The log is in order, so
//! whatever had been proposed up to that number has taken effect by then, or never will. A keepalive that races with
//! an expiry thus learns what became of it: not found, or renewed.
//!
//! While a large command is applied, that entry only has to be committed, and the leader renews by the `Backlog`.

#[cfg(feature = "full")]
mod calls;
mod deadlines;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use flotilla_machine::TickContext;
use raft_log::Term;

#[cfg(feature = "full")]
use crate::consul::liveness::Liveness;
use crate::mvcc::{Backlog, LeaseInfo, LeaseSink};
#[cfg(feature = "full")]
pub use calls::{LeaseCalls, StateReports, StateSent, decode_answer, encode_call};
use deadlines::Deadlines;
pub use deadlines::Renewal;
use flotilla_proto::command::{LeaseCheckpoint, Rest, command::Op, lease_checkpoint};

/// How long a hand-over waits at most until what leases have left is recorded.
pub const RECORD_RESTS_MAX: Duration = Duration::from_millis(500);

/// The command that clears the checkpoint of a lease, so that it has its full time again.
#[must_use]
pub(crate) fn clear_checkpoint(id: i64, granted_index: u64) -> Op {
    let clear = lease_checkpoint::Item {
        id,
        granted_index,
        remaining_ttl: 0,
    };
    Op::LeaseCheckpoint(LeaseCheckpoint { items: vec![clear] })
}

/// Keeps the deadlines of one keyspace's leases. Ticked by the host thread, asked by any thread.
#[derive(Default)]
pub struct Lessor {
    deadlines: Mutex<Deadlines>,
    #[cfg(feature = "full")]
    agents: Liveness,
    pub(crate) backlog: Backlog,
}

impl fmt::Debug for Lessor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lessor").finish_non_exhaustive()
    }
}

impl Lessor {
    /// A lessor that knows no lease and does not lead.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// The heartbeats of Consul's client agents. Like deadlines, they exist only at the leader.
    #[must_use]
    #[cfg(feature = "full")]
    pub fn agents(&self) -> &Liveness {
        &self.agents
    }

    /// True when the deadlines count in `term`. A quorum contact says that nobody led in a later term; it may have been
    /// another member's, so that what this one still believes to be is to be compared with the term after it.
    #[must_use]
    pub fn leads_in(&self, term: Term) -> bool {
        self.lock().leading() == Some(term)
    }

    /// Gives a lease its full time again. Ask only after a quorum contact in the current term and where
    /// [`Lessor::leads_in`] it, or a newer leader may count already. `settled` is 0 at first, then the number of [`Renewal::Unsettled`].
    #[must_use]
    pub fn renew(&self, id: i64, settled: u64) -> Renewal {
        self.lock().renew(id, settled)
    }

    /// The same after a preview barrier that has left a backlog. The deadlines need not count yet. None if the outcome depends on an
    /// entry that waits.
    #[cfg(feature = "full")]
    pub(crate) fn renew_ahead(&self, id: i64, settled: u64) -> Option<Renewal> {
        let backlog = self.backlog.lock();
        let effects = backlog.as_ref().filter(|effects| !effects.may_end(id))?;
        let has_checkpoint = effects.has_checkpoint.get(&id).copied();
        self.lock().restart(id, settled, has_checkpoint)
    }

    /// The granted time of a lease and what is left of it, in whole seconds, rounded down as in etcd, so that the whole time is
    /// never left; 0 is left of one whose end is under way. None for one that does not exist, and when this member does not lead.
    #[must_use]
    pub fn time_to_live(&self, id: i64) -> Option<(i64, i64)> {
        self.lock().time_to_live(id)
    }

    /// Puts leases in the order in which they end, soonest first, and those that end at the same time in the order of their
    /// grants. A member that does not lead is not told of renewals, and goes by grants and records.
    #[must_use]
    #[cfg(feature = "full")]
    pub(crate) fn by_end(&self, leases: Vec<LeaseInfo>) -> Vec<LeaseInfo> {
        let mut ends: Vec<_> = {
            let deadlines = self.lock();
            let end = |lease: LeaseInfo| (deadlines.end(lease.id), lease.granted, lease);
            leases.into_iter().map(end).collect()
        };
        ends.sort_by_key(|(end, granted, lease)| (*end, *granted, lease.id));
        ends.into_iter().map(|(_, _, lease)| lease).collect()
    }

    /// Asks for a record of what each lease has left at the next ticks, unless the one that there is gives it at most a second
    /// more. For a leader that is to hand over; one that does not lead does nothing. [`Lessor::are_rests_recorded`] says
    /// when it is done. It looks at all leases.
    pub fn record_rests(&self) {
        self.lock().record_rests();
    }

    /// True once each record that [`Lessor::record_rests`] asked for is applied, or its lease was renewed or ends; and
    /// when this member does not lead.
    #[must_use]
    pub fn are_rests_recorded(&self) -> bool {
        self.lock().are_recorded()
    }

    /// Notes the remaining time of each lease at the start of a run, for [`Lessor::stop`].
    pub fn start(&self) {
        self.lock().start();
    }

    /// Precedes the move of the only member to another driver.
    pub fn hand_over(&self) {
        self.lock().hand_over();
    }

    /// Stops counting for good, and returns the exact remaining time of each lease. `ran` is the time since [`Lessor::start`]. The caller
    /// must be the only member.
    #[must_use]
    pub fn stop(&self, ran: Duration) -> Vec<Rest> {
        self.lock()
            .stop(ran.as_millis().try_into().unwrap_or(u64::MAX))
    }

    /// No call leaves the table half changed, so that of a panicked thread can be used.
    fn lock(&self) -> MutexGuard<'_, Deadlines> {
        self.deadlines
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

impl LeaseSink for Lessor {
    fn granted(&self, lease: LeaseInfo) {
        self.lock().granted(lease);
    }

    fn revoked(&self, id: i64) {
        self.lock().revoked(id);
    }

    fn checkpointed(&self, id: i64, remaining_ttl: Option<i64>) {
        self.lock().checkpointed(id, remaining_ttl);
    }

    fn tick(&self, context: TickContext, proposals: &mut Vec<Bytes>) {
        self.tick_if(context, proposals, &mut || true);
    }

    fn tick_if(
        &self,
        context: TickContext,
        proposals: &mut Vec<Bytes>,
        may_expire: &mut dyn FnMut() -> bool,
    ) {
        self.lock().tick(context, proposals, may_expire);
    }

    fn spent(&self, id: i64, ms: u32) {
        self.lock().spent(id, ms);
    }

    fn next_deadline(&self) -> Option<u64> {
        self.lock().next_tick()
    }

    fn backlog(&self) -> Option<&Backlog> {
        Some(&self.backlog)
    }
}
