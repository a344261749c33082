//! Bugs that can be put into the keyspace on purpose, to see that its tests notice them; and a keyspace in memory for other tests.
//!
//! The latter needs the feature `testing`. There are bugs only in builds with the feature `seeded-bugs`, and only on the thread that asks for one; without the feature every
//! question is answered `false` at compile time.

#[cfg(feature = "testing")]
mod cluster;
#[cfg(feature = "testing")]
mod consul;
#[cfg(feature = "testing")]
pub use cluster::FakeCluster;
#[cfg(feature = "testing")]
pub use consul::{Member, consul};

/// A bug that the simulator must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// A command is carried out twice.
    ApplyTwice,
    /// A second copy of a forwarded command is applied as the first was.
    ForgetDuplicates,
    /// A leader goes on with the deadlines of leases that it had when it led before.
    KeepDeadlines,
    /// A lease ends when three quarters of its time are over.
    ExpireEarly,
    /// A lease is renewed although what was left of it is recorded, or its end is under way.
    RenewOverCheckpoint,
    /// A watch that fell behind the compaction goes on after it, and says nothing.
    SkipCompacted,
    /// A snapshot leaves the table of duplicates as it was.
    InstallKeepsDuplicates,
    /// What ranges find in memory stays when it changes.
    RangesKeepStale,
    /// With a new leader keys can be taken whose lock-delay is not over.
    LeaderForgetsDelays,
    /// A snapshot forgets the index of the last removal.
    RestoreLowersIndex,
    /// A client that waits does not hear of a change between its last answer and its wait.
    WaitMissesChange,
    /// A session is gone before its keys are released.
    SessionKeepsKeys,
    /// Restored keys are told with the indexes that they had in their archive.
    ArchiveLowersIndex,
    /// An entry of a range takes effect in another term than that in which it was judged.
    OtherTermApplies,
    /// The log of a range begins before the engine has its mark durably.
    RangeBeginsBeforePersist,
    /// A range gives up its log, and gives a snapshot, while a split is open.
    SnapshotOverOpenSplit,
    /// A replica that comes to a store later begins in term 0.
    ReturnedForgetsTerm,
    /// It votes before it has caught up.
    ReturnedUnguarded,
    /// Rows go that lie in the home of another range.
    SweepTakesSibling,
    /// Replicas begin and go by a map that no majority has confirmed.
    BeginsByStaleMap,
    /// A change feed reads from a range whose floor has passed it.
    FeedIgnoresFloor,
    /// A leader's index of recent writes counts as complete from before it began.
    FeedIndexStartsEarly,
}

raft_log::bug_switch!(Bug);

/// Whether a front end is to be wrong in this way.
#[must_use]
pub fn is_on(asked: Bug) -> bool {
    bug(asked)
}
