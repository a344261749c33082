//! Ranged keyspaces under random schedules: elections, leaders that do not know that they are deposed, requests that come twice, answers that
//! are lost, coordinators that end half way, splits, and a past that is given up.
#![expect(
    clippy::unwrap_used,
    reason = "a failed expectation of a test harness is a failed test"
)]

mod again;
mod bounds;
mod check;
mod group;
mod progress;
mod ranges;
mod rounds;
mod schedule;
mod state;
mod store;
mod workload;
mod world;

use flotilla_effort::{number, pick};

/// Seeds of the long tier, and of the search for a seeded bug.
const SEEDS: u64 = 400;

fn run(seed: u64) {
    world::run(seed);
    progress::run(seed);
    again::run(seed);
}

#[test]
fn requests_take_effect_once_and_in_one_order_under_any_schedule() {
    let seeds = match std::env::var("RANGED_SEEDS") {
        Ok(seeds) => {
            let (from, to) = seeds.split_once("..").expect("RANGED_SEEDS=FROM..TO");
            from.parse().unwrap()..to.parse().unwrap()
        }
        Err(_) => {
            number("FLOTILLA_SEED").map_or(0..pick(8, SEEDS / 3, SEEDS), |seed| seed..seed + 1)
        }
    };
    for seed in seeds {
        println!(
            "reproduce: FLOTILLA_SEED={seed} cargo test --workspace --test suite ranged::requests_take_effect_once"
        );
        run(seed);
    }
}

#[test]
fn reads_that_skip_their_round_are_in_the_same_order() {
    store::ALLOCATES.set(true);
    for seed in 0..pick(4, SEEDS / 10, SEEDS) {
        println!("seed {seed}");
        world::run(seed);
    }
}

/// Each of these is found within the first seeds, of which the known one is tried first, or the checks are worth nothing.
#[cfg(feature = "seeded-bugs")]
#[test]
fn seeded_bugs_are_found() {
    use multiraft::testing::{Bug, with_bug};
    let mut missed = Vec::new();
    let bugs = [
        (Bug::LowNotRaised, 11),
        (Bug::ReadSkipsPending, 2),
        (Bug::ReadWithoutRound, 73),
        (Bug::NoWithoutRound, 7),
        (Bug::OracleWithoutRound, 6),
        (Bug::RequestNotKept, 1),
        (Bug::RequestLookedUpEarly, 21),
        (Bug::FloorAfterNo, 12),
        (Bug::UndecidedIsRead, 2),
        (Bug::AbsentLeavesNoMark, 4),
        (Bug::AbsentWithoutRound, 755),
        (Bug::CommitAfterAbort, 1),
        (Bug::RecordGoneFirst, 0),
        (Bug::WritesDespiteCheck, 6),
        (Bug::ServedWhileSplit, 287),
        (Bug::AnsweredOutsideBounds, 72),
        (Bug::BoundsBeforeFirstKey, 80),
        (Bug::CleanedByFirstKey, 85),
        (Bug::NoHolds, 0),
        (Bug::UndecidedIsAborted, 0),
        (Bug::ListChanged, 154),
        (Bug::SplitLosesRequests, 0),
        (Bug::FloorAboveUndecided, 15),
        (Bug::AskedMarkLessOne, 1),
        (Bug::IdAfterChecks, 16),
        (Bug::RecordGoneIsAbort, 8),
        (Bug::AbortLeavesNoMark, 0),
    ];
    for (bug, known) in bugs.into_iter().take(pick(3, usize::MAX, usize::MAX)) {
        let is_found = |seed: &u64| {
            let run = std::panic::AssertUnwindSafe(|| with_bug(bug, || run(*seed)));
            std::panic::catch_unwind(run).is_err()
        };
        match std::iter::once(known).chain(0..SEEDS).find(is_found) {
            Some(seed) => println!("{bug:?}: seed {seed}"),
            None => missed.push(bug),
        }
    }
    assert!(missed.is_empty(), "not found: {missed:?}");
}
