//! Seeded bugs, each of which breaks one rule of the engine. `tests/bugs.rs` shows that a check finds each of them.
//!
//! Only this crate's tests have the switch. It belongs to a thread, so it affects only the stepped engines of one test.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Bug {
    /// A merge drops tombstones although an older run has their keys.
    TombstoneDroppedAbove,
    /// A flush puts a row into history, below a main run with its key.
    HistoryBelowOlderRow,
    /// A flush commits its marks without its history.
    HistoryNotCommitted,
    /// An extent of history goes when its first row has expired.
    HistoryExpiresByLeast,
    /// An extent of history goes although it hides rows of an older one.
    NewerHistoryExpiresFirst,
    /// An extent of history spans the intervals of two floors.
    HistorySpansFloors,
    /// A reader skips an extent of which it needs some rows.
    ReaderSkipsByLeast,
    /// A tombstone is dropped although history has its key.
    TombstoneIgnoresHistory,
    /// `drop_range` leaves history as it is.
    DropSparesHistory,
    /// A request to persist is forgotten while an earlier memtable waits for its flush.
    RequestLostBehindFlush,
    /// The reserve does not grow with the memtables of a burst.
    ReserveIgnoresBurst,
    /// A memtable is sealed without the rows of its tail.
    SealWithoutTail,
    /// A scan lacks the rows of the tail.
    ScanWithoutTail,
    /// A view has the same number with and without the rows of its tail.
    TailSharesNumber,
    /// `drop_range` leaves the active memtable as it is.
    DropWithoutFlush,
    /// A merge step continues after `drop_range` has removed some of its input.
    MergeOutlivesDrop,
    /// A scan skips rows that were written after a note.
    NoteHidesNewer,
    /// A scan uses a note of a later view.
    NoteFromLaterView,
    /// An expired row is dropped, although an older run has its key.
    ExpiredRowHidesNothing,
    /// Rows expire by a floor that is not durable yet.
    FloorNotDurable,
    /// A commit names a table that is not synced.
    TableNotSynced,
    /// A commit names a table whose directory is not synced.
    DirectoryNotSynced,
    /// `ROOT` names an edit that is not synced.
    ManifestNotSynced,
    /// Replaced tables are removed between the two blocks of `ROOT`.
    RemovedAfterOneBlock,
    /// The durable index moves after the first block of `ROOT`.
    DurableAfterOneBlock,
    /// The open does not write `ROOT` again.
    OpenTrustsRoot,
    /// The checksum of a page is not verified.
    PageNotVerified,
    /// A migration removes the old files before it writes `version`.
    OldFilesRemovedEarly,
}

#[cfg(test)]
thread_local! {
    pub(super) static SEEDED: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) };
}

/// Whether this bug is switched on.
#[cfg(test)]
pub(super) fn bug(which: Bug) -> bool {
    SEEDED.get() == Some(which)
}

#[cfg(not(test))]
#[inline(always)]
pub(super) const fn bug(_: Bug) -> bool {
    false
}
