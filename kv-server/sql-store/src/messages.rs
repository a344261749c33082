//! Requests to a store, its responses, and their limits.

use bytes::Bytes;

use crate::testing::{Bug, bug};

/// The longest key.
pub const KEY_BYTES_MAX: usize = 4 << 10;
/// The lowest storage number of a table or an index. Each key starts with a storage number, in four big-endian bytes; the lower ones hold
/// the schema and the janitor's list.
pub const FIRST_STORAGE: u32 = 16384;
/// The most keys that one commit writes.
pub const COMMIT_KEYS_MAX: usize = 100_000;
/// The most bytes of keys and values that one commit writes.
pub const COMMIT_BYTES_MAX: usize = 16 << 20;

/// The keys that list a storage for erasing start with this. Erasing leaves no trace in a change feed, so the
/// restore of a backup has to keep such a key even if the feed deletes it.
pub const GARBAGE_STORAGE: u32 = 3;

/// A position in the order of all transactions. A read at a timestamp sees the commits below it.
pub type Timestamp = u64;

/// Identifies a database. No id is reused, not even after a drop and a restore under the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DatabaseId(pub u64);

/// A new timestamp, with the oracle's state at the instant when it allocated it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Moment {
    /// Greater than that of every commit that was acknowledged before the request. No other request receives it.
    pub timestamp: Timestamp,
    /// The schema stamp. Two moments with equal stamps see the same schema in every database.
    pub stamp: Timestamp,
    /// The oracle's term, for [`Block::term`].
    pub term: u64,
}

/// An interval of keys.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Span {
    /// The first key.
    pub start: Bytes,
    /// The first key after the interval.
    pub end: Bytes,
}

/// The order of a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// Ascending keys.
    Forward,
    /// Descending keys.
    Backward,
}

/// The result of reading one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// The value, if the key exists.
    pub value: Option<Bytes>,
    /// For [`Check::Key`].
    pub digest: u128,
}

/// One page of a scan. It may be empty although more follows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// Keys and values in the scan's order.
    pub pairs: Vec<(Bytes, Bytes)>,
    /// Covers the part of the span that was read.
    pub check: Check,
    /// The part of the span that was not read.
    pub rest: Option<Span>,
}

/// A condition of a commit: keys are unchanged since the read that returned the digest.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Check {
    /// One key.
    Key(Bytes, u128),
    /// An interval, including its absent keys.
    Span(Span, u128),
}

/// The writes of one transaction.
#[derive(Clone, Debug, Default)]
pub struct Commit {
    /// Distinct keys in ascending order; `None` deletes.
    pub writes: Vec<(Bytes, Option<Bytes>)>,
    /// The commit fails with `Conflict` unless all of them hold.
    pub checks: Vec<Check>,
    /// Whether it writes schema, so that its timestamp becomes the stamp.
    pub changes_schema: bool,
}

impl Commit {
    /// Whether it puts a row or an index entry. Only such a commit is subject to a quota, so that tables can still be dropped and erased.
    #[must_use]
    pub fn puts_rows(&self) -> bool {
        let first = FIRST_STORAGE.to_be_bytes();
        (self.writes.iter()).any(|(key, value)| value.is_some() && key[..] >= first[..])
    }
}

/// A commit that took effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committed {
    /// Its timestamp.
    pub timestamp: Timestamp,
    /// The id of each range that took part, and the member id of its leader.
    pub ranges: Vec<(u64, u64)>,
}

/// A range of a database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Range {
    /// Its id.
    pub id: u64,
    /// Its first key; empty for the first range.
    pub start: Bytes,
    /// The first key of the next range.
    pub end: Option<Bytes>,
    /// The member id of its leader; 0 if unknown.
    pub leader: u64,
    /// The member ids of its replicas.
    pub replicas: Vec<u64>,
}

/// The name of a lock or a counter: a hash that includes the database.
pub type Name = u128;

/// PostgreSQL's lock modes, with its conflicts. Rows use four of them, as PostgreSQL's tuple locks do: `AccessShare` is `FOR KEY SHARE`,
/// `RowShare` is `FOR SHARE`, `Exclusive` is `FOR NO KEY UPDATE`, and `AccessExclusive` is `FOR UPDATE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[expect(missing_docs, reason = "the names are PostgreSQL's")]
pub enum Mode {
    AccessShare,
    RowShare,
    RowExclusive,
    ShareUpdateExclusive,
    Share,
    ShareRowExclusive,
    Exclusive,
    AccessExclusive,
}

impl Mode {
    /// By their discriminants, which members exchange.
    pub const ALL: [Self; 8] = [
        Self::AccessShare,
        Self::RowShare,
        Self::RowExclusive,
        Self::ShareUpdateExclusive,
        Self::Share,
        Self::ShareRowExclusive,
        Self::Exclusive,
        Self::AccessExclusive,
    ];
}

/// The lifetime of a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Until `finish`, or a `release_since` with this mark or a smaller one. A session's marks ascend within a transaction.
    Transaction(u32),
    /// Until `unlock`, or the end of the connection.
    Session,
}

/// The behaviour of a request that finds a lock taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// Queue for it.
    Queue,
    /// Fail with `LockTaken`.
    Never,
    /// Skip it, and stop once this many locks are granted.
    Skip(usize),
}

/// A request for locks, which the oracle grants in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockRequest {
    /// The locks. Each grant counts, also if the connection holds the lock already.
    pub locks: Vec<(Name, Mode)>,
    /// Their lifetime.
    pub scope: Scope,
    /// The behaviour at a lock that is taken.
    pub wait: Wait,
    /// Advisory locks guard things outside the database, so their holder receives [`Event::Lost`] before another session can get them.
    pub is_advisory: bool,
}

/// The response to a [`LockRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    /// Allocated after the last lock was granted.
    pub moment: Moment,
    /// With [`Wait::Skip`], the positions of the granted locks, ascending. Otherwise empty: all were granted.
    pub granted: Vec<u32>,
}

/// Numbers of a sequence that a session has reserved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Block {
    /// The first number.
    pub first: i64,
    /// The difference between two numbers.
    pub step: i64,
    /// How many there are.
    pub count: u32,
    /// The term of the grant under which they were reserved. An oracle of another term ignores the block.
    pub term: u64,
}

impl Block {
    /// Takes up to `wanted` numbers. Returns the first, and their count.
    pub(crate) fn take(&mut self, wanted: u32) -> (i64, u32) {
        let (first, count) = (self.first, wanted.min(self.count));
        let steps = if bug(Bug::BatchTakesOneNumber) {
            count.min(1)
        } else {
            count
        };
        self.first = first.wrapping_add(self.step.wrapping_mul(steps.into()));
        self.count -= count;
        (first, count)
    }
}

/// A message of `NOTIFY`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notification {
    /// The database of sender and listeners.
    pub database: DatabaseId,
    /// The channel.
    pub channel: String,
    /// The payload.
    pub payload: String,
    /// The sender's process id.
    pub sender: i32,
}

/// A message that the store sends to a connection on its own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// For a channel on which the connection listens.
    Notification(Notification),
    /// An advisory lock or a notification may have been lost, for the given reason. The session must end.
    Lost(String),
}
