//! Errors of a store.

use std::fmt;

/// The kind of a [`StoreError`]. Nothing was written, unless it is `OutcomeUnknown`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum StoreErrorKind {
    /// A check of the commit failed.
    Conflict,
    /// The member's epoch was raised, so the transaction's locks are gone.
    LocksLost,
    /// Waiting for the lock would close a cycle.
    Deadlock,
    /// A request with [`Wait::Never`](crate::Wait::Never) found a lock taken.
    LockTaken,
    /// The lock table is full.
    TooManyLocks,
    /// A range or the oracle has no leader, or the member is overloaded.
    Unavailable,
    /// The commit may have taken effect.
    OutcomeUnknown,
    /// The timestamp is older than the retained history.
    History,
    /// A disk is full.
    NoSpace,
    /// The database does not exist.
    NoDatabase,
    /// A database has that name already.
    Exists,
    /// A member runs a version without SQL, or the database is being restored.
    NotReady,
    /// A key or the commit exceeds a limit, which the message names.
    TooLarge,
    /// The request is invalid; the message says what to change.
    Invalid,
    /// The store has stopped.
    Closed,
    /// The request needs rows of a damaged file, which the message names.
    Damaged,
}

/// The reason why a call of a store failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreError {
    /// The kind, for programs.
    pub kind: StoreErrorKind,
    /// The text, for people.
    pub message: String,
}

impl StoreError {
    /// An error with a text for people.
    pub fn new(kind: StoreErrorKind, message: impl Into<String>) -> Self {
        let message = message.into();
        Self { kind, message }
    }
}

impl fmt::Display for StoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for StoreError {}
