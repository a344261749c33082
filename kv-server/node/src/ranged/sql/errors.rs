//! Translates the errors of ranges into those of a SQL store.

use multiraft::ranged::{Full, Refusal};

use flotilla_keyspace::ranged::RangedError;
use flotilla_sql_store::{StoreError, StoreErrorKind as Kind};

pub(super) fn no_database() -> StoreError {
    StoreError::new(Kind::NoDatabase, "the database has been dropped")
}

pub(super) fn stalled() -> StoreError {
    let text = "the server has run out of disk space or file descriptors; the commit may take effect once it can write again; free some, and read the data before you retry";
    StoreError::new(Kind::OutcomeUnknown, text)
}

pub(super) fn of_refusal(refusal: Refusal) -> StoreError {
    let (kind, text) = match refusal {
        Refusal::Conflict(_) => (
            Kind::Conflict,
            "another transaction changed data that this one read",
        ),
        Refusal::Unknown | Refusal::Expired | Refusal::Reused => (
            Kind::OutcomeUnknown,
            "a range stopped responding during the commit, which may have taken effect",
        ),
        Refusal::History(_) => (
            Kind::History,
            "the snapshot is older than the retained history of the database",
        ),
        Refusal::Future => (Kind::Invalid, "the timestamp is in the future"),
        Refusal::Beyond(_) => (Kind::TooLarge, "the response would be too long"),
        Refusal::Full(Full::Disk) => (
            Kind::NoSpace,
            "the disk is full, or too small for this transaction; free disk space, drop a table or a database, or use smaller transactions",
        ),
        Refusal::Full(Full::Queue) => (Kind::Unavailable, "the server is overloaded"),
        Refusal::NoLeader => (
            Kind::Unavailable,
            "a range or the timestamp oracle has no leader",
        ),
    };
    StoreError::new(kind, text)
}

pub(super) fn of_error(error: RangedError) -> StoreError {
    let kind = match error {
        RangedError::Refused(_, refusal) => return of_refusal(refusal),
        RangedError::NoKeyspace(_) => return no_database(),
        RangedError::Exists(_) => Kind::Exists,
        RangedError::Invalid(_) | RangedError::Denied(_) => Kind::Invalid,
        RangedError::OverQuota => Kind::NoSpace,
        RangedError::Beyond(_) => Kind::TooLarge,
        RangedError::Damaged(_) => Kind::Damaged,
        RangedError::NotReady(_) | RangedError::Corrupt => Kind::NotReady,
    };
    StoreError::new(kind, error.to_string())
}
