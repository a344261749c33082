//! Bugs that tests put into the lock service and into SQL sessions, to check that the simulations find them.
//!
//! Only this crate's unit tests, and builds with the feature `seeded-bugs`, can turn one on. The switch is like that of `raft_log::testing`,
//! on which the SQL crates do not depend.

/// A bug that a simulation must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// The oracle applies a repeated command again.
    CommandAppliedTwice,
    /// A new oracle grants locks before all members have declared theirs.
    GrantBeforeDeclarations,
    /// A session commits although it has lost its locks.
    CommitIgnoresEpoch,
    /// A commit makes another attempt after its session has released its locks.
    CommitAfterRelease,
    /// A cancelled request keeps the locks that it was just granted.
    CancelKeepsGrant,
    /// The oracle grants advisory locks right after a revocation.
    AdvisoryGrantAtOnce,
    /// A member without contact keeps its advisory locks.
    AdvisoryLockWithoutLease,
    /// A new oracle starts with a schema stamp that an earlier one has used.
    StampOfOldTerm,
    /// A timestamp comes with the stamp of a later change of schema.
    StampAfterBatch,
    /// The oracle accepts a block of numbers that was reserved in an earlier term.
    BlockOfOldTerm,
    /// Listeners stay connected when the oracle changes.
    ListenerSurvivesTerm,
    /// A member sends its notifications to a new oracle again.
    NotificationSentAgain,
    /// Listeners are not told that a lost member may have committed.
    SilentCommitOfLostMember,
    /// A call completes before a quorum has confirmed the oracle.
    CallWithoutRound,
    /// A round confirms calls that started after it.
    RoundCoversLaterCalls,
    /// A response without a round renews the member's advisory locks.
    LeaseWithoutRound,
    /// A round of a new oracle confirms the timestamps of the former one.
    TimestampSurvivesTerm,
    /// The oracle applies a command that has overtaken another.
    CommandOvertakes,
    /// A counter advances by one number for a whole batch.
    BatchTakesOneNumber,
    /// A session gets an advisory lock before its bucket is durable.
    BucketNotAnnounced,
    /// The request of a member that does not vote confirms the oracle, and so does that of one voter among five.
    AnyRequestConfirms,
    /// A commit takes the timestamp of a grant in an earlier statement.
    GrantOutlivesStatement,
    /// A statement relies on the round of an earlier one.
    RoundOutlivesStatement,
    /// Any lookup by key in a transaction that has written skips its round.
    LookupWithoutRound,
    /// A statement keeps the rows that it has computed for an older schema.
    EarlyRowsSurviveSchema,
    /// A batch of rows relies on parents that it has not locked.
    EarlyParentNotLocked,
    /// An interval lock does not conflict with the keys that were locked before it.
    IntervalIgnoresEarlierKeys,
    /// The lock of a key does not conflict with intervals.
    KeyIgnoresIntervals,
    /// A member declares its locks to a new oracle without their keys.
    ExtentsNotDeclared,
    /// An interval that replaces others ends with the newest savepoint.
    WiderIntervalHasNewMark,
    /// A merge of the write buffer's runs drops deletions of stored keys.
    MergeDropsDeletions,
    /// The write buffer's runs lack the versions that only a savepoint or a cursor reads.
    SpillDropsSavepointVersions,
    /// `ROLLBACK TO` leaves later writes in the write buffer's runs.
    RollbackKeepsSpilledWrites,
    /// A SERIALIZABLE transaction forgets the reads beyond its limit.
    SpilledReadsDropped,
    /// A SERIALIZABLE transaction verifies its reads ahead of the commit, and lets writers in.
    ReadsVerifiedWithoutLock,
    /// A statement asks for newer versions of its rows as of its view, not as of their locks.
    NewerVersionsAsOfView,
    /// The fill of a unique index keeps the last of several equal keys.
    FillOverwritesDuplicates,
    /// A statement does not read a row again after its lock.
    NoSecondRead,
    /// A row that the transaction has written counts as locked in every mode.
    OwnWriteNotLocked,
    /// `FOR KEY SHARE` takes no lock.
    KeyShareNotLocked,
    /// A writer's lock on a unique key does not keep other writers out.
    UniqueKeyNotLocked,
    /// A writer's lock on its table does not keep changes of schema out.
    WriterWithoutTableLock,
    /// An index is filled without a lock that keeps writers out.
    FillWithoutLock,
    /// A commit that changes the schema does not move the stamp.
    SchemaChangeWithoutStamp,
    /// A transaction releases its locks when its commit starts.
    ReleaseBeforeCommit,
    /// A SERIALIZABLE commit does not check its reads.
    ReadsNotChecked,
    /// A sequence hands out a block that it has not reserved durably.
    BlockNotReserved,
    /// Later statements also read at the timestamp of a `Parse`.
    ParseOutlivesExecute,
    /// A constant query takes no snapshot, even as the first of a transaction that keeps one.
    ConstantSkipsSnapshot,
    /// A transaction that finds the lock table full fails, and does not lock intervals instead.
    FullTableNoEscalation,
}

#[cfg(any(test, feature = "seeded-bugs"))]
thread_local! {
    static ACTIVE: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) };
    /// Replaces the capacity of the lock services that start on this thread.
    pub static LOCK_CAPACITY: std::cell::Cell<Option<usize>> = const { std::cell::Cell::new(None) };
}

/// Runs `work` with a bug in all lock services and sessions that run on this thread meanwhile.
#[cfg(any(test, feature = "seeded-bugs"))]
pub fn with_bug<T>(bug: Bug, work: impl FnOnce() -> T) -> T {
    /// Removes the bug even if `work` panics.
    struct Guard(Option<Bug>);
    impl Drop for Guard {
        fn drop(&mut self) {
            ACTIVE.set(self.0);
        }
    }
    let _guard = Guard(ACTIVE.replace(Some(bug)));
    work()
}

/// Whether the caller must behave wrongly in this way.
#[cfg(any(test, feature = "seeded-bugs"))]
#[must_use]
pub fn bug(bug: Bug) -> bool {
    ACTIVE.get() == Some(bug)
}

/// Always false in a production build.
#[cfg(not(any(test, feature = "seeded-bugs")))]
#[inline]
#[must_use]
pub const fn bug(_: Bug) -> bool {
    false
}

pub(crate) fn lock_capacity() -> Option<usize> {
    #[cfg(any(test, feature = "seeded-bugs"))]
    return LOCK_CAPACITY.get();
    #[cfg(not(any(test, feature = "seeded-bugs")))]
    None
}
