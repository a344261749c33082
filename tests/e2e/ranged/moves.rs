//! One range on three of five members, which no balance moves: it is reached from everywhere, and moved by hand while members die.

use std::thread;

use flotilla_ranges::pb;

use super::fleet::{Ended, Fleet, flotilla};

/// Values that make a snapshot take a while.
const BULK: [&str; 6] = ["bulk0", "bulk1", "bulk2", "bulk3", "bulk4", "bulk5"];
const BULK_BYTES: usize = 500_000;

fn range(fleet: &Fleet, at: usize) -> pb::Range {
    let three = |ranges: &[pb::Range]| ranges[0].replicas.len() == 3;
    fleet.settled(at, "three replicas", three).remove(0)
}

/// Lets a member lead, so that the keys come from its own disk.
fn check_keys_of(fleet: &Fleet, member: usize, latest: &str) {
    let line = format!(
        "lead bank {} {:x}",
        range(fleet, member).number,
        fleet.ids[member]
    );
    fleet
        .cluster
        .wait("a lead", || fleet.ranges(member, &line).0 == 0);
    assert_eq!(fleet.get(member, "latest"), latest);
    for key in BULK {
        assert!(
            fleet.get(member, key) == key.repeat(BULK_BYTES / key.len()),
            "{key}"
        );
    }
}

fn member_without_the_range_serves_it_and_finds_its_next_leader(fleet: &mut Fleet) {
    let before = range(fleet, 0);
    let (leader, others) = (fleet.member(before.leader), fleet.holders(&before).1);
    fleet.put(others[0], "latest", "before");
    assert_eq!(fleet.get(others[1], "latest"), "before");
    assert_eq!(fleet.on_disk(others[0]), Some(Vec::new()));
    fleet.cluster.kill(leader);
    fleet.put(others[0], "latest", "after");
    assert_eq!(fleet.get(others[1], "latest"), "after");
    fleet.settled(others[1], "the next leader", |ranges| {
        ranges[0].leader != before.leader
    });
    fleet.cluster.start_all();
}

fn wrong_moves_are_refused(fleet: &Fleet) {
    let before = range(fleet, 0);
    let (holders, others) = fleet.holders(&before);
    let [holder, second, other, last] =
        [holders[0], holders[1], others[0], others[1]].map(|member| fleet.ids[member]);
    let number = before.number;
    for (range, from, to) in [
        (number, holder, second),
        (number, holder, holder),
        (number, other, last),
        (number, holder, 5),
        (number, 5, other),
        (number + 1, holder, other),
        (0, holder, other),
        (1, holder, other),
    ] {
        let body = format!(
            r#"{{"keyspace": "bank", "move": {{"range": "{range}", "from": "{from}", "to": "{to}"}}}}"#
        );
        let (_, told) =
            crate::gateway::http::post(fleet.cluster.server(0), "/v1/ranged/change", &body);
        assert_eq!(told["reason"], "INVALID", "{body}: {told}");
    }
    fleet
        .ranges(0, &format!("move bank {number} {holder:x} 5"))
        .with(1, "is not a member");
    fleet
        .ranges(0, &format!("move bank {number} {holder:x} nobody"))
        .with(2, "hexadecimal id");
    fleet
        .ranges(0, &format!("move other {number} {holder:x} {other:x}"))
        .with(1, "no ranged keyspace");
    assert_eq!(range(fleet, 0).replicas, before.replicas);
}

fn leader_gives_its_replica_away_and_gets_it_back(fleet: &Fleet) {
    let before = range(fleet, 0);
    let (home, away) = (fleet.member(before.leader), fleet.holders(&before).1[0]);
    for (from, to, latest) in [(home, away, "at home"), (away, home, "away")] {
        fleet.put(from, "latest", latest);
        let told = fleet
            .ranges(from, &fleet.move_line(&before, from, to))
            .with(0, "bank: range");
        let (_, replicas) = told.split_once(", on ").unwrap();
        let is_named = |member: usize| replicas.contains(&format!("m{member}"));
        assert!(is_named(to) && !is_named(from), "{told}");
        check_keys_of(fleet, to, latest);
        fleet.wait_for_files(from, &[]);
    }
}

/// Kills a member as soon as the target has begun the range.
fn move_outlives(fleet: &mut Fleet, victim: &str) {
    let before = range(fleet, 0);
    let (leader, (holders, others)) = (fleet.member(before.leader), fleet.holders(&before));
    let source = holders
        .into_iter()
        .find(|member| *member != leader)
        .unwrap();
    let (target, asked) = (others[0], others[1]);
    fleet.put(asked, "latest", victim);
    let line = fleet.move_line(&before, source, target);
    let (command, url) = (
        format!("ranges {line} --endpoint"),
        fleet.cluster.urls().remove(asked),
    );
    let begun = |fleet: &Fleet| {
        fleet
            .cluster
            .server(target)
            .log()
            .matches("started a replica")
            .count()
    };
    let earlier = begun(fleet);
    let Ended(code, told) = thread::scope(|scope| {
        let moving = scope.spawn(|| flotilla(&command, url));
        fleet.cluster.wait("a target that begins", || {
            begun(fleet) > earlier || moving.is_finished()
        });
        fleet.cluster.kill(match victim {
            "source" => source,
            "target" => target,
            _ => leader,
        });
        // Three members are left to the range, and writes go on.
        fleet.put(asked, "meanwhile", victim);
        fleet.cluster.start_all();
        moving.join().unwrap()
    });
    assert_eq!(code, 0, "without the {victim}: {told}");
    let after = range(fleet, asked);
    let holders = fleet.holders(&after).0;
    assert!(
        holders.contains(&target) && !holders.contains(&source),
        "{after:?}"
    );
    check_keys_of(fleet, target, victim);
    assert_eq!(fleet.get(target, "meanwhile"), victim);
    fleet.wait_for_files(source, &[]);
}

#[test]
fn range_is_served_everywhere_and_moves_with_its_keys_over_kill_9() {
    let fleet = &mut Fleet::start(5);
    fleet
        .ranges(0, "create bank --replicas 3")
        .with(0, "bank: range");
    for key in BULK {
        fleet.put(0, key, &key.repeat(BULK_BYTES / key.len()));
    }
    member_without_the_range_serves_it_and_finds_its_next_leader(fleet);
    wrong_moves_are_refused(fleet);
    leader_gives_its_replica_away_and_gets_it_back(fleet);
    for victim in ["source", "target", "leader"] {
        move_outlives(fleet, victim);
    }
}
