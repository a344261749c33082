//! Bugs that can be put into a run on purpose, to check that the simulator finds them.
//!
//! Only a build with the feature `seeded-bugs` has any. `TABLE` lists them; each is described where it is declared, in the module
//! `testing` of its crate. `tests/sim_bugs.rs` looks for them.
//!
//! # What is not in the table, and why
//!
//! - A follower that commits an entry which it has not matched: not found in 3,000 seeds. An append that a follower takes begins
//!   exactly where the logs part, because the core's hints lead there, and it cuts what contradicts it. Only an answer from beside
//!   a snapshot could make a leader begin lower. The heartbeat's half of this mistake is `HeartbeatCommitUnbounded`.
//! - A membership that stays in force although its entry was cut: not found in 200 seeds.
//! - A truncation that the log or the core does not write: it has no effect in a group. The core cuts only what it writes anew in
//!   the same batch, and the log cuts for that by itself. The log's own tests find its half.
//! - A learner that is promoted although it lags: no danger, only one more voter to wait for. It counts by what it acknowledges.
//! - A batch's CRC that the log ignores: not found in 60 seeds. The start of a cluster's member reads every entry, and each has a
//!   checksum of its own. The log's own tests find it.
//! - A member that counts what it acknowledged with a log that it lost: `raft-node/tests/suite/adversarial.rs` finds it.
//! - Mistakes of leaders' leases, beside the two in the table: the golden scripts `lease_*` and `raft-node/tests/suite/lease.rs` show each.
//!   A read that is confirmed by a look at the clock from before a pause is not found in 400 seeds: the next leader writes to the paused
//!   one too, which takes that message before it reads. Promises that a start forgets are not found in 400 seeds either, and promises
//!   that end with a term or count from an earlier look not in 40. Two rules show nowhere: that a promise not to vote keeps a member from
//!   campaigning, because only a leader that hands over orders a campaign; and that it refuses pre-votes, because the votes that follow
//!   are refused.

#[cfg(feature = "seeded-bugs")]
mod table {
    use flotilla_keyspace::ranged::merge::{self, MergeBug};
    use flotilla_keyspace::testing as kv;
    use multiraft::ranged::upload;
    use multiraft::testing as host;
    use raft_log::testing as log;
    use raft_node::testing as node;

    /// A bug, by the crate that has it.
    #[derive(Clone, Copy, Debug)]
    enum Bug {
        Log(log::Bug),
        Node(node::Bug),
        Host(host::Bug),
        Kv(kv::Bug),
        Merge(MergeBug),
        Upload(upload::Bug),
    }

    /// Each bug, the seeds within which it must be found, of 60 simulated seconds with three members, and the first that did when this was
    /// last written. That one is tried before all others; `sim_bugs` prints today's with `-- --nocapture`.
    const TABLE: &[(Bug, u64, u64)] = &[
        (Bug::Log(log::Bug::GoOnAfterFailedSync), 40, 2),
        (Bug::Log(log::Bug::ForgetCheckpoint), 40, 1),
        (Bug::Log(log::Bug::TrustUnsyncedTail), 40, 21),
        (Bug::Log(log::Bug::RewriteUnverified), 40, 8),
        (Bug::Log(log::Bug::AckBeforeSync), 40, 5),
        (Bug::Log(log::Bug::SnapshotNotSynced), 40, 21),
        (Bug::Log(log::Bug::SnapshotNameNotSynced), 40, 17),
        (Bug::Log(log::Bug::RenewWithoutGuard), 40, 28),
        (Bug::Node(node::Bug::VoteNotPersisted), 200, 2),
        (Bug::Node(node::Bug::AttestBeforeSync), 40, 1),
        (Bug::Node(node::Bug::VoteTwice), 40, 4),
        (Bug::Node(node::Bug::VoteForOlderLog), 40, 1),
        (Bug::Node(node::Bug::CommitOlderTerm), 40, 1),
        (Bug::Node(node::Bug::CommitWithoutQuorum), 40, 1),
        (Bug::Node(node::Bug::ReadWithoutRound), 40, 18),
        (Bug::Node(node::Bug::ReadBeforeOwnTerm), 40, 1),
        (Bug::Node(node::Bug::StaleReadContext), 400, 18),
        (Bug::Node(node::Bug::SkipTruncation), 40, 1),
        (Bug::Node(node::Bug::CountOverwritten), 40, 34),
        (Bug::Node(node::Bug::ApplyBeforeSync), 40, 5),
        (Bug::Node(node::Bug::TermNotPersisted), 40, 1),
        (Bug::Node(node::Bug::HeartbeatCommitUnbounded), 40, 1),
        (Bug::Node(node::Bug::JointByOneMajority), 100, 19),
        (Bug::Node(node::Bug::LearnersCount), 40, 5),
        (Bug::Node(node::Bug::NewMemberMatched), 40, 3),
        (Bug::Node(node::Bug::LeaveJointEarly), 100, 19),
        (Bug::Node(node::Bug::LeaseFromAnswer), 400, 300),
        (Bug::Node(node::Bug::LeaseOverTransfer), 200, 18),
        (Bug::Node(node::Bug::PurgeApplied), 40, 7),
        (Bug::Node(node::Bug::RestoreBeforeSync), 400, 46),
        (Bug::Node(node::Bug::RestartWithoutReference), 40, 6),
        (Bug::Node(node::Bug::ForgetGuard), 40, 28),
        (Bug::Host(host::Bug::ReadBeforeApplied), 40, 1),
        (Bug::Host(host::Bug::ReadJoinsQuestion), 40, 3),
        (Bug::Host(host::Bug::AnswerOfEarlierBoot), 200, 43),
        (Bug::Host(host::Bug::TimeoutAsRefusal), 40, 1),
        (Bug::Kv(kv::Bug::ApplyTwice), 40, 1),
        (Bug::Kv(kv::Bug::ForgetDuplicates), 40, 3),
        (Bug::Kv(kv::Bug::KeepDeadlines), 40, 3),
        (Bug::Kv(kv::Bug::ExpireEarly), 40, 3),
        (Bug::Kv(kv::Bug::RenewOverCheckpoint), 200, 64),
        (Bug::Kv(kv::Bug::SkipCompacted), 40, 4),
        (Bug::Kv(kv::Bug::InstallKeepsDuplicates), 40, 3),
        (Bug::Kv(kv::Bug::RangesKeepStale), 40, 5),
        (Bug::Kv(kv::Bug::LeaderForgetsDelays), 40, 1),
        (Bug::Kv(kv::Bug::RestoreLowersIndex), 40, 1),
        (Bug::Kv(kv::Bug::WaitMissesChange), 40, 1),
        (Bug::Kv(kv::Bug::SessionKeepsKeys), 40, 1),
        (Bug::Kv(kv::Bug::ArchiveLowersIndex), 40, 1),
    ];

    /// The bugs of [ranges on stores](crate::ranged), each with a seed that finds it. `sim_ranged` prints today's with `-- --nocapture`.
    const OF_RANGES: &[(kv::Bug, u64)] = &[
        (kv::Bug::SweepTakesSibling, 1),
        (kv::Bug::OtherTermApplies, 67),
        (kv::Bug::RangeBeginsBeforePersist, 16),
        (kv::Bug::SnapshotOverOpenSplit, 5),
        (kv::Bug::ReturnedForgetsTerm, 72),
        (kv::Bug::ReturnedUnguarded, 29),
        (kv::Bug::BeginsByStaleMap, 24),
        (kv::Bug::FeedIgnoresFloor, 66),
        (kv::Bug::FeedIndexStartsEarly, 1),
    ];

    /// The same for merges. The tests of `ranged::growth` find the other variants.
    const OF_MERGES: &[(MergeBug, u64)] = &[(MergeBug::MergeRetiresNothing, 1)];

    /// The same for uploads, with the seed to try first. The scenarios in `ranged::upload_rules` and `ranged::sql` find the others.
    const OF_UPLOADS: &[(upload::Bug, u64)] = &[
        (upload::Bug::UploadNotCounted, 3),
        (upload::Bug::AdoptionSkipsMarks, 157),
        (upload::Bug::AdoptionKeepsNewest, 23),
        (upload::Bug::PieceStoredTwice, 31),
        (upload::Bug::SettlesAnyUpload, 16),
        (upload::Bug::DiscardsAdopted, 16),
        (upload::Bug::ReadSkipsAdopted, 17),
        (upload::Bug::FoldsUndecided, 2),
        (upload::Bug::UploadHidesLater, 2),
        (upload::Bug::UploadRevivesDeleted, 16),
        (upload::Bug::IntentExpiresPredecessor, 2),
        (upload::Bug::PartMissesUpload, 17),
        (upload::Bug::FeedSkipsUpload, 16),
        (upload::Bug::FeedIndexMissesUpload, 16),
        (upload::Bug::SplitKeepsPiece, 17),
        (upload::Bug::SnapshotReopensUploads, 9),
    ];

    fn ranged() -> impl Iterator<Item = (Bug, u64)> {
        let of_uploads = OF_UPLOADS
            .iter()
            .map(|(bug, seed)| (Bug::Upload(*bug), *seed));
        OF_RANGES
            .iter()
            .map(|(bug, seed)| (Bug::Kv(*bug), *seed))
            .chain(of_uploads)
            .chain(
                OF_MERGES
                    .iter()
                    .map(|(bug, seed)| (Bug::Merge(*bug), *seed)),
            )
    }

    pub(super) fn of_ranges() -> Vec<(String, u64)> {
        ranged().map(|(bug, seed)| (name(bug), seed)).collect()
    }

    /// The bugs that only a keyspace of Consul's kind can have.
    const OF_CONSUL: [kv::Bug; 5] = [
        kv::Bug::LeaderForgetsDelays,
        kv::Bug::RestoreLowersIndex,
        kv::Bug::WaitMissesChange,
        kv::Bug::SessionKeepsKeys,
        kv::Bug::ArchiveLowersIndex,
    ];

    pub(super) fn is_of_consul(wanted: &str) -> bool {
        let mut bugs = OF_CONSUL.into_iter();
        bugs.any(|bug| name(Bug::Kv(bug)) == wanted)
    }

    fn name(bug: Bug) -> String {
        match bug {
            Bug::Log(bug) => format!("{bug:?}"),
            Bug::Node(bug) => format!("{bug:?}"),
            Bug::Host(bug) => format!("{bug:?}"),
            Bug::Upload(bug) => format!("{bug:?}"),
            Bug::Kv(bug) => format!("{bug:?}"),
            Bug::Merge(bug) => format!("{bug:?}"),
        }
    }

    pub(super) fn all() -> Vec<(String, u64)> {
        TABLE
            .iter()
            .map(|(bug, seeds, _)| (name(*bug), *seeds))
            .collect()
    }

    pub(super) fn first_seed(wanted: &str) -> u64 {
        let found = TABLE.iter().find(|(bug, ..)| name(*bug) == wanted);
        found.map_or(1, |(.., first)| *first)
    }

    pub(super) fn with<T>(wanted: &str, work: impl FnOnce() -> T) -> T {
        let of_ranges = ranged().map(|(bug, _)| bug);
        let mut all = TABLE.iter().map(|(bug, ..)| *bug).chain(of_ranges);
        match all.find(|bug| name(*bug) == wanted) {
            Some(Bug::Log(bug)) => log::with_bug(bug, work),
            Some(Bug::Node(bug)) => node::with_bug(bug, work),
            Some(Bug::Host(bug)) => host::with_bug(bug, work),
            Some(Bug::Merge(bug)) => merge::with_bug(bug, work),
            Some(Bug::Kv(bug)) => kv::with_bug(bug, work),
            Some(Bug::Upload(bug)) => upload::with_bug(bug, work),
            None => panic!("there is no bug of the name {wanted}"),
        }
    }
}

#[cfg(not(feature = "seeded-bugs"))]
mod table {
    pub(super) fn all() -> Vec<(String, u64)> {
        Vec::new()
    }

    pub(super) fn of_ranges() -> Vec<(String, u64)> {
        Vec::new()
    }

    pub(super) fn first_seed(_: &str) -> u64 {
        1
    }

    pub(super) fn is_of_consul(_: &str) -> bool {
        false
    }

    pub(super) fn with<T>(wanted: &str, _: impl FnOnce() -> T) -> T {
        panic!("this build has no seeded bugs, so none of the name {wanted}")
    }
}

/// The name of each bug, and the seeds within which it must be found. Empty in a build without them.
#[must_use]
pub fn all() -> Vec<(String, u64)> {
    table::all()
}

/// The name of each bug that [ranges on stores](super::ranged) can have, and a seed that found it when the table was last written.
#[must_use]
pub fn of_ranges() -> Vec<(String, u64)> {
    table::of_ranges()
}

/// The first seed that found a bug when the table was last written. A change of what is simulated can make it another one.
#[must_use]
pub fn first_seed(name: &str) -> u64 {
    table::first_seed(name)
}

/// Whether only a keyspace of Consul's kind can have a bug.
#[must_use]
pub(crate) fn is_of_consul(name: &str) -> bool {
    table::is_of_consul(name)
}

/// Does something with a bug in the product.
///
/// # Panics
/// When there is no bug of that name.
pub fn with<T>(name: &str, work: impl FnOnce() -> T) -> T {
    table::with(name, work)
}
