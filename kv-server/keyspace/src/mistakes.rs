//! Violations of the storage rules, to show that this crate's own tests notice them. Other builds have none.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mistake {
    /// A late write of a key without a live row does not look for a later deletion.
    AbsentKeyIsNew,
    /// A late write replaces the live row of a later version.
    LateWriteBecomesLive,
    /// An abort does not make the former version live again.
    AbortRestoresNothing,
    /// The list of recent deletions counts as complete after it has dropped some.
    ForgottenDeletionsCount,
    /// Trimming removes a deletion, and keeps the older versions of its key.
    DeletionTrimmedAlone,
    /// The engine's floor of a range rises before the walk has removed the versions without a header.
    RangeExpiresBeforeWalk,
    /// A read of a range trusts a version whose deletion the engine has dropped.
    RangeReadIgnoresHeader,
    /// An abort makes such a version live.
    AbortRestoresSuperseded,
    /// A snapshot of a range omits an expired deletion, and keeps the older versions of its key.
    CopyKeepsOlderThanExpired,
    /// A conversion that resumes within a key takes an old version for the newest.
    ConversionForgetsKey,
    /// A read returns an expired version that the engine still has.
    ReadFindsExpired,
    /// A snapshot includes such a version.
    SnapshotHasExpired,
    /// A deletion expires at its own revision, at which it can still be read.
    DeletionExpiresEarly,
    /// Installed versions count as expiring although they have no header.
    InstalledVersionsExpire,
    /// A key that was looked up ahead misses the earlier entries of its batch.
    LookupIgnoresBatch,
    /// Caches and the hub learn of changed keys only while a watch is open.
    EventsOnlyForWatchers,
    /// A prepared batch overwrites the progress that compaction has made since.
    PreparedUndoesCompaction,
    /// Many bytes of history cause the compaction of revisions that must stay.
    BytesCutIntoRevisions,
    /// A limit in bytes leaves no history for open watches.
    TrimIgnoresWatches,
    /// A read that has skipped history trusts a version without a header.
    SkippedDeletionRevives,
    /// Revision records expire when a compaction is applied, and not when its walk has passed them.
    RecordsExpireBeforeWalk,
    /// After a restart the walk counts expired revision records again.
    WalkRepeatsExpired,
    /// The canonical record of a version with a short header lacks its place in the revision.
    ShortVersionLosesPlace,
    /// Long values count as expiring, as they would with a higher threshold.
    LongValuesExpire,
    /// A batch that was prepared for other entries is applied.
    StaleBatchApplies,
    /// The condition of a range does not count its keys.
    RangeIgnoresCount,
    /// It does not compare their revisions.
    RangeIgnoresRevisions,
    /// An exclusive commit does not compare the keyspace's revision.
    LockReplacesCondition,
    /// A lease expires while the keyspace is locked.
    ExpiryIgnoresLock,
    /// The lock refuses grants and renewals.
    LockStopsLeases,
    /// An entry of a discarded transaction acts on the lock of another one.
    LockIgnoresNonce,
    /// A restart or a snapshot loses the lock.
    LoadForgetsLock,
    /// A range deletion removes a put that follows it.
    RangeDeletesLaterPut,
    /// It spares the earlier writes in the draft.
    RangeSparesDraft,
    /// Pieces that were rolled back are committed.
    UndoneCommits,
    /// A piece overwrites versions that a savepoint needs.
    DraftLosesVersions,
    /// The draft keeps a version that was rolled back in place of an older one.
    UndoneVersionHidesOlder,
    /// A repeated piece counts again.
    PieceAppliesTwice,
    /// A commit does not compare the number of pieces.
    CommitLacksPieces,
    /// It reads former rows from the engine, although earlier entries of its batch may have changed them.
    CommitIgnoresBatch,
    /// It does not check that its leases exist.
    CommitIgnoresLeases,
    /// It passes the NOSPACE alarm with puts.
    CommitIgnoresAlarms,
    /// That alarm refuses a transaction that only deletes.
    FullDiskStopsDeletes,
    /// It refuses a discard.
    AlarmKeepsLock,
    /// The removal of old drafts includes the current one.
    SweepTakesDraft,
    /// Snapshots and hashes include the rows of old drafts.
    GarbageIsState,
    /// A restore keeps the lock and its draft.
    RestoreKeepsDraft,
    /// A transaction continues after its draft was discarded.
    DiscardedDraftReads,
    /// A cursor that is older than a write uses and records empty spans.
    OldCursorMarksEmpty,
    /// A put into an empty span leaves it empty.
    PutStaysEmpty,
    /// The removal of a first key continues its walk after a write to that range.
    PopMissesWrite,
    /// A spill keeps the known ends of ranges.
    SpillKeepsEnds,
    /// A rollback keeps the empty spans and the maintained counts.
    RollbackKeepsNotes,
    /// The footprint of a commit lacks its draft.
    FootprintLacksDraft,
    /// A key expires a millisecond early.
    KeyExpiresEarly,
    /// A new key with the deadline at which the expiry has stopped may lie before its position.
    DeadlineIsPassed,
    /// A deadline takes the id of a client's lease.
    DeadlineSharesLease,
}

#[cfg(not(test))]
pub(crate) const fn is_made(_: Mistake) -> bool {
    false
}

#[cfg(test)]
thread_local! {
    static MADE: std::cell::Cell<Option<Mistake>> = const { std::cell::Cell::new(None) };
}

#[cfg(test)]
pub(crate) fn is_made(mistake: Mistake) -> bool {
    MADE.get() == Some(mistake)
}

/// Asserts that `check` panics with this mistake, for one of the first seeds.
#[cfg(test)]
pub(crate) fn assert_found(mistake: Mistake, check: fn(u64)) {
    MADE.set(Some(mistake));
    let is_found = (0..200).any(|seed| std::panic::catch_unwind(|| check(seed)).is_err());
    MADE.set(None);
    assert!(is_found, "no check finds {mistake:?}");
}
