//! SQL sessions on the simulated stores. They exist only in this package's unit tests, so the binary does not contain them.
//!
//! Each process has the product's SQL engine on the product's store: the lock service and the transactions run over the simulated network.
//! Only the wire protocol is left out. The faults and the operator are those of the other runs, with more faults of the oracle.
//!
//! - `run`: the phases of a run. - `client`: one session. - `ledger`: what the clients were told.
//! - `workloads`, `lists`, `large`: transactions and invariants.
//! - `round_trips`, `shortcuts`, `large_rules`, `views`: scripted tests, on a `stage`.
//!
//! `FLOTILLA_SEED` runs one seed and prints its trace, `FLOTILLA_SIM_RUNS` multiplies the seeds, and `FLOTILLA_SIM_FIRST` is the first one.
//! `FLOTILLA_SIM_BUG` looks for one bug alone.

mod client;
mod large;
mod large_rules;
mod ledger;
mod lists;
mod round_trips;
mod run;
mod shortcuts;
mod stage;
mod views;
mod workloads;

use flotilla_effort::{number, pick};
use flotilla_sql_store::testing::Bug;

use super::Report;
use crate::run::{each_seed, is_complete, is_narrowed, total_of_seeds};
pub(super) use client::run_script;
use run::run;
use workloads::LARGE;

/// Each bug, a seed that finds it, and a part of the violation. If that seed no longer does, the test tries others of the same workload;
/// `--nocapture` shows the new one. The lock service's own simulation finds its other bugs.
const BUGS: &[(Bug, u64, &str)] = &[
    (Bug::NoSecondRead, 0, "an update is lost"),
    (Bug::ReleaseBeforeCommit, 21, "the sum has changed"),
    (Bug::NoSecondRead, 12, "a job is done twice"),
    (Bug::UniqueKeyNotLocked, 3, "index"),
    (Bug::KeyShareNotLocked, 4, "a child has no parent"),
    (Bug::OwnWriteNotLocked, 4, "a child has no parent"),
    (Bug::BlockNotReserved, 5, "a value of the sequence repeats"),
    (Bug::WriterWithoutTableLock, 6, "index"),
    (Bug::FillWithoutLock, 6, "index"),
    (Bug::SchemaChangeWithoutStamp, 46, "index"),
    (Bug::ReadsNotChecked, 19, "is not strict-serializable"),
    (Bug::GrantBeforeDeclarations, 10, "an update is lost"),
    (Bug::CommitIgnoresEpoch, 10, "an update is lost"),
    (
        Bug::IntervalIgnoresEarlierKeys,
        LARGE + 10,
        "an update is lost",
    ),
    (Bug::KeyIgnoresIntervals, LARGE + 10, "an update is lost"),
    (Bug::ExtentsNotDeclared, LARGE, "an update is lost"),
    (
        Bug::WiderIntervalHasNewMark,
        LARGE + 90,
        "an update is lost",
    ),
    (Bug::NewerVersionsAsOfView, LARGE + 10, "an update is lost"),
    (Bug::MergeDropsDeletions, LARGE + 10, "its own writes"),
    (
        Bug::SpillDropsSavepointVersions,
        LARGE + 10,
        "its own writes",
    ),
    (
        Bug::RollbackKeepsSpilledWrites,
        LARGE + 60,
        "its own writes",
    ),
    (Bug::SpilledReadsDropped, LARGE + 11, "write skew"),
    (Bug::ReadsVerifiedWithoutLock, LARGE + 11, "write skew"),
    (Bug::FillOverwritesDuplicates, LARGE + 32, "index"),
];
/// The seeds of its workload within which each bug must be found.
const BUG_SEEDS: u64 = 100;

fn passed(seed: u64) -> Report {
    run(seed, None, is_narrowed()).unwrap_or_else(|violation| panic!("seed {seed}: {violation}"))
}

#[test]
fn workloads_under_faults_keep_their_invariants() {
    let first = number("FLOTILLA_SIM_FIRST").unwrap_or(0);
    let total = total_of_seeds(first, pick(3, 30, 400), |seed| passed(seed).coverage);
    eprintln!("{total:#?}");
    let has = |thing| total.get(thing).is_some_and(|count| *count > 0);
    assert!(has("commits") || is_narrowed(), "nothing committed");
    for thing in [
        "splits",
        "moves",
        "partitions",
        "crashes",
        "power losses",
        "terms of the oracle",
        "transactions that lost their locks",
        "clients that left",
        "deadlocks",
        "timeouts",
        "duplicate keys rejected",
        "histories with anomalies of READ COMMITTED",
        "histories with anomalies of REPEATABLE READ",
    ] {
        assert!(has(thing) || !is_complete(), "no run has any {thing}");
    }
}

#[test]
fn large_transactions_under_faults_keep_their_invariants() {
    let first = LARGE + number("FLOTILLA_SIM_FIRST").unwrap_or(0);
    let total = total_of_seeds(first, pick(1, 3, 1000), |seed| passed(seed).coverage);
    eprintln!("{total:#?}");
    assert!(
        total.get("commits").is_some_and(|count| *count > 0) || is_narrowed(),
        "nothing committed"
    );
}

#[test]
fn one_seed_twice_gives_the_same_trace() {
    each_seed(4, pick(1, 3, 20), |seed| {
        assert_eq!(passed(seed), passed(seed));
    });
}

#[test]
fn each_seeded_bug_is_found() {
    let one = std::env::var("FLOTILLA_SIM_BUG").ok();
    let mut bugs = BUGS.to_vec();
    bugs.retain(|(bug, ..)| one.as_ref().is_none_or(|one| *one == format!("{bug:?}")));
    assert!(!bugs.is_empty(), "there is no bug {one:?}");
    // Without optimisation each takes seconds.
    bugs.truncate(pick(2, usize::MAX, usize::MAX));
    bugs.retain(|&(bug, known, violation)| {
        let others = (0..BUG_SEEDS).map(|tens| known / LARGE * LARGE + tens * 10 + known % 10);
        let finds =
            |seed: &u64| run(*seed, Some(bug), false).is_err_and(|text| text.contains(violation));
        let found = std::iter::once(known).chain(others).find(finds);
        eprintln!("{bug:?}, {violation}: seed {found:?}");
        // Otherwise the bug is not the reason. The quick tier has no time for this run.
        if let Some(seed) = found.filter(|_| pick(false, true, true)) {
            passed(seed);
        }
        found.is_none()
    });
    assert!(bugs.is_empty(), "not found: {bugs:?}");
}
