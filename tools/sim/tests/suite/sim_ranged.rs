//! Ranged keyspaces on simulated stores: `flotilla_sim::ranged`.
//!
//! `FLOTILLA_SEED` runs one seed and prints its trace, `FLOTILLA_SIM_RUNS` multiplies the seeds, and `FLOTILLA_SIM_BUG` looks for one
//! bug alone.

use flotilla_effort::pick;
use flotilla_sim::bugs;
use flotilla_sim::ranged::{Failure, Plan, Report, has_uploads, run};
use flotilla_sim::run::{each_seed, is_complete, is_narrowed, total_of_seeds};

/// Seeds within which each bug must be found.
const BUG_SEEDS: usize = 400;

fn passed(seed: u64) -> Report {
    run(&Plan::new(seed), is_narrowed()).unwrap_or_else(|failure| panic!("{failure}"))
}

#[test]
fn runs_under_faults_pass_all_checkers_and_reach_splits_moves_and_snapshots() {
    let total = total_of_seeds(1, pick(2, 14, 40), |seed| passed(seed).coverage);
    assert!(!total.is_empty(), "nothing ran");
    eprintln!("{total:#?}");
    for thing in [
        "splits",
        "merges",
        "moves",
        "returns",
        "leads",
        "drains",
        "keyspaces dropped",
        "snapshots taken",
        "engines rebuilt",
        "power losses",
        "crashes within a call to the disk",
        "requests replayed",
        "requests in conflict",
        "requests below the floor",
        "requests that lost their coordinator",
        "uploads",
        "uploads refused",
        "changes in feeds",
        "fragments in feeds",
        "feeds below the floor",
        "checks that found equal replicas",
        "checks that found a difference",
    ] {
        let count = total.get(thing).copied().unwrap_or_default();
        assert!(count > 0 || !is_complete(), "no run has any {thing}");
    }
}

/// A split took a record along while it was being cleaned, and the lead of the right half went to a store that no request reached any more.
#[test]
fn record_is_cleaned_by_a_leader_that_nobody_uses() {
    passed(928);
    // The same after a move.
    passed(1763);
}

/// A replica left a store before the task had run that ends the install of its snapshot.
#[test]
fn snapshot_goes_with_a_replica_that_leaves_right_after_its_install() {
    passed(2413);
}

/// The only replica of a range moved, and the message by which its leader hands over was lost.
#[test]
fn follower_that_is_left_as_the_only_voter_campaigns_by_itself() {
    passed(4352);
}

/// A leader sent a snapshot from before its crash while it had replayed its log only up to a split.
#[test]
fn snapshot_behind_a_replayed_split_is_sent() {
    passed(7365);
}

/// The only replica of a range moved. The target was promoted, and lost power before the end of its guard was synced.
#[test]
fn target_of_a_move_stays_a_voter_through_a_power_loss() {
    passed(2_000_113_024);
    passed(2_000_136_640);
}

#[test]
fn one_seed_twice_gives_the_same_trace() {
    let mut before = None;
    each_seed(1, pick(1, 2, 2), |seed| {
        let report = passed(seed);
        assert_eq!(report, passed(seed));
        let hash = Some(report.trace_hash);
        assert_ne!(std::mem::replace(&mut before, hash), hash);
    });
}

/// A seed that fails with a bug: the known one if it still does, or else the first.
fn find(bug: &str, known: u64) -> Option<Failure> {
    let is_alike = |seed: &u64| has_uploads(*seed) || !has_uploads(known);
    let mut seeds = std::iter::once(known).chain((1..).filter(is_alike).take(BUG_SEEDS));
    seeds.find_map(|seed| {
        let bug = Some(bug.to_owned());
        let lsm = false;
        run(&Plan { seed, bug, lsm }, false).err()
    })
}

#[test]
fn each_seeded_bug_is_found_within_its_seeds() {
    let one = std::env::var("FLOTILLA_SIM_BUG").ok();
    let mut all = bugs::of_ranges();
    all.retain(|(bug, _)| one.as_ref().is_none_or(|one| one == bug));
    assert!(!all.is_empty(), "there is no bug {one:?}");
    // Random faults reach it too rarely. A scripted test in `ranged::scenarios` finds it.
    all.retain(|(bug, _)| one.is_some() || bug != "OtherTermApplies");
    // The bugs of uploads and merges come last, and need an optimised build.
    all.truncate(pick(1, 8, usize::MAX));
    all.retain(|(bug, known)| {
        let Some(failure) = find(bug, *known) else {
            return true;
        };
        let (seed, line) = (failure.plan.seed, failure.to_string());
        eprintln!("{bug}: {line}");
        assert!(line.ends_with(&format!("sim --ranged --seed {seed} --bug {bug}")));
        // Otherwise the bug is not the reason.
        passed(seed);
        false
    });
    assert!(all.is_empty(), "not found: {all:?}");
}
