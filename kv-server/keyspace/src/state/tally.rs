//! Counts operations for the metrics of a member. None of it is state: members differ, and a start begins at 0.

use std::sync::atomic::{AtomicU64, Ordering};

/// An operation that is counted.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Seen {
    Range,
    Put,
    Delete,
    Txn,
    LeaseGrant,
    LeaseRevocation,
    LeaseExpiry,
}

const KINDS: usize = Seen::LeaseExpiry as usize + 1;

/// How many operations a member has seen since it started, by itself and in transactions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Tally {
    /// Reads of a point or a range, at this member.
    pub ranges: u64,
    /// Keys written.
    pub puts: u64,
    /// Deletions of a point or a range, and keys that went with their lease.
    pub deletes: u64,
    /// Transactions, those that only read at this member.
    pub txns: u64,
    /// Leases granted.
    pub leases_granted: u64,
    /// Leases that a client ended.
    pub leases_revoked: u64,
    /// Leases that nobody renewed.
    pub leases_expired: u64,
}

/// A cache line for each number: those who read count beside the thread that writes.
#[derive(Debug, Default)]
#[repr(align(64))]
struct Line(AtomicU64);

#[derive(Debug, Default)]
pub(crate) struct Counters([Line; KINDS]);

/// The operations of one batch. They count once it is applied.
#[derive(Default)]
pub(crate) struct Counted([u64; KINDS]);

impl Counted {
    pub(crate) fn add(&mut self, seen: Seen, count: u64) {
        self.0[seen as usize] += count;
    }
}

impl Counters {
    #[inline]
    pub(crate) fn add_all(&self, counted: &Counted) {
        for (line, count) in self.0.iter().zip(counted.0).filter(|(_, count)| *count > 0) {
            line.0.fetch_add(count, Ordering::Relaxed);
        }
    }

    #[cfg(feature = "full")]
    pub(crate) fn add(&self, seen: Seen, count: u64) {
        self.0[seen as usize].0.fetch_add(count, Ordering::Relaxed);
    }

    pub(crate) fn read(&self) -> Tally {
        let of = |seen: Seen| self.0[seen as usize].0.load(Ordering::Relaxed);
        Tally {
            ranges: of(Seen::Range),
            puts: of(Seen::Put),
            deletes: of(Seen::Delete),
            txns: of(Seen::Txn),
            leases_granted: of(Seen::LeaseGrant),
            leases_revoked: of(Seen::LeaseRevocation),
            leases_expired: of(Seen::LeaseExpiry),
        }
    }
}
