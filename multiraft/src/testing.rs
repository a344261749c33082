//! Support for tests: bugs that can be put into the host on purpose, and a cluster of hosts in one thread.
//!
//! The bugs show that the tests notice them. They exist only with the feature `seeded-bugs`, and only on the thread that asks
//! for one; without the feature every check for a bug is `false` at compile time.
//!
//! The cluster needs the feature `testing`, which only dev-dependencies enable. Neither is part of the public API.

#[cfg(feature = "testing")]
mod cluster;
#[cfg(feature = "testing")]
pub use cluster::{Cluster, InFlight, Node, Packet, Stateless, capture, open_group};

/// A bug that the simulator must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(
    not(any(feature = "seeded-bugs", feature = "testing")),
    expect(unreachable_pub, reason = "public with these features only")
)]
pub enum Bug {
    /// A read that the leader answered is served before local state is there.
    ReadBeforeApplied,
    /// A read counts for a question that was asked before it came.
    ReadJoinsQuestion,
    /// The answer to a question of an earlier run counts.
    AnswerOfEarlierBoot,
    /// A command without an outcome is said not to have been proposed.
    TimeoutAsRefusal,
    /// The leader of a range takes writes below what was read in an earlier term.
    LowNotRaised,
    /// A read of a range does not wait for writes that are on their way.
    ReadSkipsPending,
    /// A leader that may be deposed answers reads of a range.
    ReadWithoutRound,
    /// It says that something was not written, and never will be.
    NoWithoutRound,
    /// A leader beside the oracle skips its rounds although another leader has drawn a timestamp.
    DrawKeepsOracleMark,
    /// A deposed oracle gives out numbers.
    OracleWithoutRound,
    /// A second copy of a request is not known.
    RequestNotKept,
    /// What is known of a request is looked up before the copy under way has ended.
    RequestLookedUpEarly,
    /// What is not there any more because it is too old is taken for something that never was.
    FloorAfterNo,
    /// Values of an attempt that has no decision are read.
    UndecidedIsRead,
    /// A part that was said to be absent may still come.
    AbsentLeavesNoMark,
    /// A leader that may be deposed says that a part is absent.
    AbsentWithoutRound,
    /// A coordinator that asked for an end says that its attempt took effect.
    CommitAfterAbort,
    /// The record of an attempt goes before its values are settled.
    RecordGoneFirst,
    /// The writes are sent although a check in a range without writes has failed.
    WritesDespiteCheck,
    /// A range serves the keys that a split on its way takes from it.
    ServedWhileSplit,
    /// It answers about keys that a split has taken.
    AnsweredOutsideBounds,
    /// It refuses a part for its bounds, although it took the part before a split.
    BoundsBeforeFirstKey,
    /// A part is settled in the range of its first key alone.
    CleanedByFirstKey,
    /// A writer that readers refuse again and again holds nothing.
    NoHolds,
    /// A reader takes an attempt without a decision for one that never takes effect.
    UndecidedIsAborted,
    /// After a split a coordinator plans other parts under the timestamp of its former attempt.
    ListChanged,
    /// The right half of a split does not know the requests of its keys. The simulated state machine asks for this one.
    #[cfg(feature = "seeded-bugs")]
    SplitLosesRequests,
    /// The floor rises above values without a decision, and above their record.
    FloorAboveUndecided,
    /// The mark of an absent part moves into the low mark less one, as that of a read does.
    AskedMarkLessOne,
    /// A failed check is told before the id of the request is looked up.
    IdAfterChecks,
    /// An attempt whose record is gone is taken for aborted, although its values count.
    RecordGoneIsAbort,
    /// A part may come again after its attempt was aborted.
    AbortLeavesNoMark,
}

raft_log::bug_switch!(Bug);

/// Whether a simulated state machine is to be wrong in this way.
#[cfg(feature = "seeded-bugs")]
#[must_use]
pub fn is_on(asked: Bug) -> bool {
    bug(asked)
}
