//! Clusters whose keyspace is of Consul's kind, under mixed faults: see `flotilla_sim::consul`.

use flotilla_effort::pick;
use flotilla_sim::run::{is_complete, total_of_seeds};
use flotilla_sim::world::Plan;
use flotilla_sim::world::run::run;

#[test]
fn locks_indexes_and_waits_keep_their_rules_under_mixed_faults() {
    let total = total_of_seeds(1, pick(2, 2, 4), |seed| {
        let nodes = if seed % 4 == 0 { 5 } else { 3 };
        let plan = Plan::new(seed, nodes, pick(15, 60, 60)).of_consul();
        let report = run(&plan, false).unwrap_or_else(|failure| panic!("{failure}"));
        report.coverage
    });
    eprintln!("{total:?}");
    assert!(total["locks taken"] > 0);
    for what in [
        "archives restored",
        "crashes",
        "elections won",
        "full disks",
        "linearizable reads",
        "locks lost",
        "locks taken",
        "power losses",
        "renewals",
        "snapshots compared",
        "state hashes compared",
        "waits answered",
    ] {
        let count = total.get(what).copied().unwrap_or(0);
        assert!(!is_complete() || count > 0, "never: {what}");
    }
}
