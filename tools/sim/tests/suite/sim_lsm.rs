//! The three simulators with the real storage engine, as `flotilla sim --lsm` runs them.

use flotilla_effort::pick;
use flotilla_sim::ranged;
use flotilla_sim::run::{each_seed, is_complete, is_narrowed, total_of_seeds};
use flotilla_sim::solo::Coverage;
use flotilla_sim::world::run::{Report, run};
use flotilla_sim::world::{Plan, World};

fn plan(seed: u64) -> Plan {
    let nodes = if seed.is_multiple_of(4) { 5 } else { 3 };
    Plan::new(seed, nodes, pick(5, 15, 60)).with_lsm()
}

fn passed(plan: &Plan) -> Report {
    run(plan, false).unwrap_or_else(|failure| panic!("{failure}"))
}

fn ranged_plan(seed: u64) -> ranged::Plan {
    ranged::Plan {
        lsm: true,
        ..ranged::Plan::new(seed)
    }
}

fn ranged_passed(seed: u64) -> Report {
    ranged::run(&ranged_plan(seed), false).unwrap_or_else(|failure| panic!("{failure}"))
}

/// Every tier must reach the engine, and the long tier must reach each kind of work and crash.
fn assert_covered(total: &Coverage) {
    eprintln!("{total:#?}");
    let has_engine = total.keys().any(|what| what.starts_with("engine "));
    assert!(has_engine || is_narrowed(), "the real engine did nothing");
    let has_paused = total.contains_key("large commands");
    assert!(has_paused || is_narrowed(), "no group paused");
    for what in [
        "engine flushes",
        "engine merges",
        "engine crashes that lost batches",
        "engine crashes within background work",
        "engine crashes within an open",
    ] {
        assert!(total.contains_key(what) || !is_complete(), "never: {what}");
    }
}

#[test]
fn etcd_keyspace_under_faults_passes_all_checkers() {
    let total = total_of_seeds(2, pick(1, 4, 200), |seed| passed(&plan(seed)).coverage);
    assert_covered(&total);
}

#[test]
fn consul_keyspace_under_faults_passes_all_checkers() {
    let total = total_of_seeds(2, pick(1, 3, 100), |seed| {
        passed(&plan(seed).of_consul()).coverage
    });
    assert_covered(&total);
}

#[test]
fn ranged_keyspaces_under_faults_pass_all_checkers() {
    let total = total_of_seeds(2, pick(1, 3, 200), |seed| ranged_passed(seed).coverage);
    assert_covered(&total);
}

#[test]
fn cluster_that_keeps_losing_power_flushes_merges_and_replays_lost_batches() {
    let mut world = World::new(Plan::new(1, 3, 0).only(&[]).with_lsm(), false, None);
    for round in 0..12 {
        world.run_for(100);
        world.power_off(round % 3, 10);
    }
    world.finish();
    let total = world.coverage();
    for what in [
        "engine flushes",
        "engine merges",
        "engine crashes that lost batches",
    ] {
        assert!(total.contains_key(what), "never: {what}, in {total:#?}");
    }
}

#[test]
fn one_seed_run_twice_gives_the_same_report() {
    each_seed(2, pick(1, 1, 10), |seed| {
        assert_eq!(passed(&plan(seed)), passed(&plan(seed)));
    });
}

#[test]
fn one_ranged_seed_run_twice_gives_the_same_report() {
    each_seed(2, pick(0, 1, 10), |seed| {
        assert_eq!(ranged_passed(seed), ranged_passed(seed));
    });
}

#[test]
fn failed_run_is_reproduced_with_the_flag() {
    assert!(plan(1).options().ends_with(" --lsm"));
    let failure = ranged::Failure {
        message: String::new(),
        plan: ranged_plan(1),
    };
    assert!(failure.to_string().ends_with("sim --ranged --seed 1 --lsm"));
}
