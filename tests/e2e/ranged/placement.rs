//! Ten ranges on a cluster that grows, shrinks and loses members: where they lie, and their remains after a drop.

use std::ops::Bound::Unbounded;
use std::time::Instant;

use flotilla_engine::Engine;
use flotilla_engine::lsm::{LsmEngine, LsmOptions};
use flotilla_ranges::pb;
use flotilla_tests::process::{PATIENCE, READY};

use super::fleet::{Fleet, flotilla};
use super::{asked, execute, get, reason};
use crate::cluster::members::when_healthy;
use crate::cluster::repair::lose_all_segments;

/// One for each range, in their order.
const KEYS: [&str; 10] = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j"];

/// Creates the bank, which is empty, and gives each key a value.
fn fill(fleet: &Fleet, at: usize, value: &str) {
    let line = format!(
        "create bank --replicas 3 --split {}",
        KEYS[1..].join(" --split ")
    );
    fleet.ranges(at, &line).with(0, "bank: range");
    for key in KEYS {
        assert_eq!(fleet.get(at, key), "");
        fleet.put(at, key, value);
    }
}

fn check_keys(fleet: &Fleet, at: usize, value: &str) {
    assert_eq!(KEYS.map(|key| fleet.get(at, key)), [value; KEYS.len()]);
}

/// Reads the keys of the ranges that are served. The first of the others has no leader.
fn check_served(
    fleet: &Fleet,
    at: usize,
    value: &str,
    ranges: &[pb::Range],
    is_served: impl Fn(&pb::Range) -> bool,
) {
    let (served, stopped): (Vec<_>, Vec<_>) = KEYS
        .iter()
        .zip(ranges)
        .partition(|(_, range)| is_served(range));
    assert!(!served.is_empty() && !stopped.is_empty(), "{ranges:?}");
    let refused = execute(&fleet.cluster.client(at), asked([get(stopped[0].0)])).unwrap_err();
    assert_eq!(reason(&refused), "NO_LEADER", "{refused}");
    for (key, _) in served {
        assert_eq!(fleet.get(at, key), value);
        fleet.put(at, key, value);
    }
}

/// Stops a member to look into its engine, and starts it again.
fn has_rows(fleet: &mut Fleet, member: usize, value: &str) -> bool {
    fleet.cluster.stop(member);
    let dir = fleet.cluster.data_dir(member).join("engine");
    let engine = LsmEngine::open(&dir, LsmOptions::default()).unwrap();
    let mut rows = engine.snapshot().range(Unbounded, Unbounded);
    let has_rows = rows.any(|row| row.unwrap().1.ends_with(value.as_bytes()));
    drop(rows);
    engine.close().unwrap();
    drop(engine);
    fleet.cluster.start_all();
    has_rows
}

/// Two members die that hold the first range, and the keyspace is dropped without them.
fn range_without_a_majority_stops_alone_and_a_drop_reaches_all(fleet: &mut Fleet) {
    let ranges = fleet.even(0);
    let (holders, others) = fleet.holders(&ranges[0]);
    let (down, up) = (&holders[..2], others[0]);
    assert!(has_rows(fleet, up, "doomed"));
    for member in 0..5 {
        fleet.wait_for_files(member, &ranges);
    }
    down.iter().for_each(|member| fleet.cluster.kill(*member));
    check_served(fleet, up, "doomed", &ranges, |range| {
        down.iter()
            .any(|member| !range.replicas.contains(&fleet.ids[*member]))
    });

    fleet.ranges(up, "drop bank").with(2, "add --yes");
    fleet.ranges(up, "drop bank --yes").with(0, "dropped bank");
    fleet
        .ranges(up, "drop bank --yes")
        .with(1, "no ranged keyspace");
    let refused = execute(&fleet.cluster.client(up), asked([get("a")])).unwrap_err();
    assert_eq!(reason(&refused), "NO_KEYSPACE", "{refused}");
    // The members that were down come back to a new keyspace of that name.
    fill(fleet, up, "second");
    fleet.cluster.start_all();
    let ranges = fleet.even(up);
    for member in 0..5 {
        fleet.wait_for_files(member, &ranges);
        check_keys(fleet, member, "second");
    }
    // Rows go in the background.
    let begun = Instant::now();
    for member in [up, down[0]] {
        while has_rows(fleet, member, "doomed") {
            assert!(begun.elapsed() < PATIENCE, "member {member} keeps its rows");
            check_keys(fleet, member, "second");
        }
    }
}

fn recovery_without_all_ranges_needs_consent(fleet: &mut Fleet) {
    let ranges = fleet.even(0);
    fleet.wait_for_files(0, &ranges);
    (0..5).for_each(|member| fleet.cluster.kill(member));
    let recover = |flags: &str| flotilla(&format!("recover {flags}"), fleet.cluster.data_dir(0));
    recover("--accept-missing-ranges").with(2, "--force-new-cluster");
    let told = recover("--force-new-cluster").with(1, "nothing was changed");
    assert!(told.contains("--accept-missing-ranges"), "{told}");
    recover("--force-new-cluster --accept-missing-ranges").with(0, "is the only member");
    fleet.cluster.spawn(0);
    fleet.cluster.server(0).wait_for_line(READY);
    check_served(fleet, 0, "second", &ranges, |range| {
        range.replicas.contains(&fleet.ids[0])
    });
    fleet.ranges(0, "drop bank --yes").with(0, "dropped bank");
    fill(fleet, 0, "third");
    check_keys(fleet, 0, "third");
}

#[test]
fn five_members_share_ranges_lose_some_and_drop_them() {
    let fleet = &mut Fleet::start(5);
    fill(fleet, 0, "doomed");
    range_without_a_majority_stops_alone_and_a_drop_reaches_all(fleet);
    recovery_without_all_ranges_needs_consent(fleet);
}

#[test]
fn five_members_lose_two_and_serve_ranged_keyspaces_and_sql() {
    let fleet = &mut Fleet::start(5);
    let sql = |fleet: &Fleet, at: usize, text: &str| {
        flotilla(
            &format!("sql --endpoints {} -c", fleet.cluster.urls()[at]),
            text,
        )
    };
    sql(fleet, 0, "CREATE TABLE t AS SELECT 4711 AS n").with(0, "");
    fleet.ranges(0, "create bank").with(0, "bank: range");
    fleet.put(0, "a", "kept");
    for name in ["bank", "sql:postgres"] {
        (fleet.ranges(0, &format!("list {name} --json"))).with(0, r#""replicas":5"#);
    }
    (0..2).for_each(|member| fleet.cluster.kill(member));
    fleet.cluster.wait("the table", || {
        sql(fleet, 2, "SELECT n FROM t").1.contains("4711")
    });
    assert_eq!(fleet.get(2, "a"), "kept");
}

#[test]
fn ranges_follow_a_cluster_that_grows_and_leave_a_drained_member() {
    let fleet = &mut Fleet::start(1);
    // The first member, which has led all ranges.
    let (id, drain) = (fleet.ids[0], format!("drain {:x}", fleet.ids[0]));
    fill(fleet, 0, "kept");
    fleet.ranges(0, &drain).with(1, "no other member");
    fleet.ranges(0, "drain 5").with(1, "is not a member");
    for members in [2, 3] {
        fleet.grow();
        fleet.settled(0, "a replica on each member", |ranges| {
            ranges.iter().all(|range| range.replicas.len() == members)
        });
    }
    fleet.ranges(0, &drain).with(1, "no other member");
    fleet.grow();
    fleet.even(3);
    check_keys(fleet, 3, "kept");

    let client = fleet.cluster.client(1);
    let remove = || when_healthy(&fleet.cluster, || client.member_remove(id));
    let refused = remove().unwrap_err();
    assert!(refused.message().contains("drain"), "{refused}");
    let told = fleet.ranges(1, &drain).with(0, "holds no ranges");
    assert!(told.starts_with("ranges left on member"), "{told}");
    fleet.ranges(2, "list").with(0, "member m0 is drained");
    fleet.wait_for_files(0, &[]);
    check_keys(fleet, 0, "kept");
    fleet
        .ranges(1, &fleet.move_line(&fleet.list(1)[0], 1, 0))
        .with(1, "drain");

    fleet
        .ranges(0, &format!("{drain} --undo"))
        .with(0, "may hold ranges again");
    fleet.cluster.wait("a range that comes back", || {
        fleet
            .list(1)
            .iter()
            .any(|range| range.replicas.contains(&id))
    });
    fleet
        .ranges(0, &format!("{drain} --json"))
        .with(0, r#""drained":true"#);
    assert_eq!(remove().unwrap().len(), 3);
    fleet.ids.remove(0);
    fleet.even(1);
    check_keys(fleet, 1, "kept");
}

/// A range that has left keeps its vote slot until the next start, and has nothing else on the member.
#[test]
fn damaged_log_is_repaired_after_ranges_have_left() {
    let mut fleet = Fleet::start(3);
    fleet.ranges(0, "create bank").with(0, "bank");
    fleet.ranges(0, "create old --split m").with(0, "old");
    fleet.put(0, "a", "1");
    let all = fleet.list(0);
    fleet.wait_for_files(2, &all);
    fleet.ranges(0, "drop old --yes").with(0, "");
    let kept = fleet.list(0);
    fleet.wait_for_files(2, &kept);
    fleet.cluster.kill(2);
    lose_all_segments(fleet.cluster.data_dir(2));
    fleet.cluster.spawn(2);
    fleet
        .cluster
        .server(2)
        .wait_for_line("acknowledged and was rebuilt");
    fleet.wait_for_files(2, &kept);
    assert_eq!(fleet.get(2, "a"), "1");
}
