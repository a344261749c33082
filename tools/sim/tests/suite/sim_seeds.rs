//! Whole clusters under mixed faults, from one seed each: see `flotilla_sim::world`.

use flotilla_effort::pick;
use flotilla_sim::run::{each_seed, is_complete, total_of_seeds};
use flotilla_sim::world::Plan;
use flotilla_sim::world::run::run;

/// Runs one seed, and panics with the line that runs it again.
fn must_run(seed: u64, nodes: usize, seconds: u64) -> flotilla_sim::world::run::Report {
    run(&Plan::new(seed, nodes, seconds), false).unwrap_or_else(|failure| panic!("{failure}"))
}

#[test]
fn mixed_faults_break_no_property_and_peace_brings_agreement() {
    let seconds = pick(30, 120, 120);
    let total = total_of_seeds(1, pick(2, 18, 54), |seed| {
        must_run(seed, if seed % 4 == 0 { 5 } else { 3 }, seconds).coverage
    });
    eprintln!("{total:?}");
    assert!(total["commands acknowledged"] > 0);
    for what in [
        "bad networks",
        "changes made",
        "clock jumps",
        "clock rates",
        "clusters that read by lease",
        "commands acknowledged",
        "commands forwarded",
        "compactions",
        "crashes",
        "disk errors",
        "elections won",
        "full disks",
        "crashes while a snapshot is under way",
        "leaders cut off",
        "leaders with old mail",
        "linearizable reads",
        "logs begun anew",
        "logs lost",
        "members gone",
        "members that flap",
        "members that lag",
        "outcomes unknown",
        "partitions",
        "pauses",
        "power losses",
        "power losses of all",
        "renewals",
        "rotten bits",
        "second copies dropped",
        "receives begun",
        "receives resumed",
        "slow appliers",
        "slow disks",
        "slow watchers",
        "snapshots compared",
        "snapshots taken",
        "state hashes compared",
        "transfers",
    ] {
        let count = total.get(what).copied().unwrap_or(0);
        assert!(!is_complete() || count > 0, "never: {what}");
    }
    assert!(
        !total.contains_key("histories too hard to check"),
        "{total:?}"
    );
}

#[test]
fn same_seed_gives_the_same_trace() {
    let seconds = pick(10, 30, 30);
    each_seed(500, pick(1, 1, 3), |seed| {
        let first = must_run(seed, 3, seconds);
        let second = must_run(seed, 3, seconds);
        assert_eq!(first, second);
    });
}

/// One line per run: seed, members, seconds, optionally `lsm`, and after a `#` what it found.
const SEEDS: &str = include_str!("../../seeds/world.txt");

#[test]
fn seeds_that_found_something_run() {
    let mut runs = 0;
    std::thread::scope(|scope| {
        for line in SEEDS.lines() {
            let fields = line.split('#').next().unwrap_or("").trim_end();
            let numbers = fields.trim_end_matches(" lsm");
            let lsm = numbers != fields;
            let numbers: Vec<u64> = numbers
                .split_whitespace()
                .map(|number| number.parse().expect("three numbers"))
                .collect();
            if let [seed, nodes, seconds] = numbers[..] {
                // Without optimisation each takes ten seconds.
                if runs < flotilla_effort::pick(2, usize::MAX, usize::MAX) {
                    let mut plan = Plan::new(seed, nodes as usize, seconds);
                    plan.lsm = lsm;
                    scope.spawn(move || {
                        run(&plan, false).unwrap_or_else(|failure| panic!("{failure}"))
                    });
                    runs += 1;
                }
            }
        }
    });
    assert!(runs > 0, "the file names no seed");
}
