//! The part of the transaction protocol that is specific to *uploads*: writes that a range stores before their transaction has a timestamp.
//!
//! An ordinary attempt commits an upload. Each of its parts deletes the first and the last uploaded key of one range, as placeholders, and
//! comes with an [`Adoption`]. The leader treats it as a write of that whole interval, and its entry gives the upload the attempt's timestamp.

use super::Timestamp;

/// Makes a part commit the keys that an upload has in its range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Adoption {
    /// The upload.
    pub id: Timestamp,
    /// The range refuses the part unless it has exactly this many keys of the upload.
    pub keys: u64,
}

/// A violation of the rules of uploads that the simulator must find. Only builds with the feature `seeded-bugs` can have one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Bug {
    /// The coordinator commits although the ranges lack some of its keys.
    UploadNotCounted,
    /// A range adopts an upload that has lost keys since the coordinator counted them.
    AdoptionNotCounted,
    /// An adoption checks the read marks of its first and last key only.
    AdoptionSkipsMarks,
    /// A reader waits for a queued adoption only at its first and last key.
    AdoptionPendsAtEnds,
    /// A late copy of a refused adoption may succeed.
    AdoptionRefusedForNow,
    /// An adoption does not raise the range's newest timestamp.
    AdoptionKeepsNewest,
    /// A piece is stored although the range has it already.
    PieceStoredTwice,
    /// A late piece joins an adopted upload.
    PieceJoinsAdopted,
    /// The decision of one attempt settles the uploads of all.
    SettlesAnyUpload,
    /// A discard removes an adopted upload.
    DiscardsAdopted,
    /// Readers do not wait for the decision about an upload.
    ReadSkipsAdopted,
    /// An upload is folded before its decision.
    FoldsUndecided,
    /// An uploaded value hides a later version from readers.
    UploadHidesLater,
    /// An uploaded value revives a key that was deleted later.
    UploadRevivesDeleted,
    /// A write intent makes its predecessor expire, although it may abort.
    IntentExpiresPredecessor,
    /// The engine drops the versions that a fold has superseded before the GC threshold reaches them.
    VersionsExpireEarly,
    /// Recovery does not find a part that is an upload.
    PartMissesUpload,
    /// The GC threshold passes an upload that is not folded.
    FloorAboveUpload,
    /// Feeds omit the uploads that are not folded.
    FeedSkipsUpload,
    /// The index of recent writes counts as complete after an adoption.
    FeedIndexMissesUpload,
    /// A split leaves a piece whole that has keys of both halves.
    SplitKeepsPiece,
    /// A snapshot omits the states of uploads.
    SnapshotReopensUploads,
    /// An erase or a merge does not wait for an upload.
    RemovalIgnoresUpload,
    /// A range does not count an adopted upload as undecided.
    AdoptionNotUndecided,
    /// Open uploads count against the limit of a range's unfolded ones.
    OpenUploadsFillSlots,
    /// An open upload counts against the quota.
    QuotaCountsUpload,
    /// Each piece checks the quota again.
    QuotaCheckedAgain,
    /// A full keyspace refuses an upload of deletions.
    QuotaRefusesDeletions,
}

raft_log::bug_switch!(Bug);

/// Whether this thread has a seeded bug.
#[inline]
#[must_use]
pub fn is_on(asked: Bug) -> bool {
    cfg!(feature = "seeded-bugs") && bug(asked)
}
