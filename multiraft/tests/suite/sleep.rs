//! Hosts that share many groups: those without work cost no message and no turn, and a store that dies or starts again
//! wakes them.
#![expect(
    clippy::unwrap_used,
    reason = "a failed expectation of a test harness is a failed test"
)]

use bytes::Bytes;
use multiraft::liveness::{Health, Liveness, LivenessConfig};
use multiraft::testing::{Cluster, Node, Stateless, capture, open_group};
use multiraft::{HostError, HostOptions};
use raft_log::vfs::sim::CrashKind;
use raft_log::{GroupId, NodeId, Space, StoreId};
use raft_node::core::{Config, Role};

const GROUPS: u64 = 40;
const STORES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
const ELECTION_TICKS: u64 = 100;

type World = Cluster<Stateless>;

fn cluster(settings: &Config) -> World {
    let mut world = World::default();
    for id in STORES {
        start(&mut world, id, 1, settings);
    }
    world
}

/// `boot` counts the starts of the store.
fn start(world: &mut World, id: NodeId, boot: u64, settings: &Config) {
    let log = world.open_log(id);
    let groups = (1..=GROUPS).map(|group| {
        let config = Config {
            id,
            group: GroupId(group),
            seed: group * 31 + id.0,
            election_ticks: ELECTION_TICKS,
            ..settings.clone()
        };
        // What was applied before is applied again: the log is never compacted here.
        open_group(&log, &STORES, config, 1_000, Stateless::default())
    });
    let groups = groups.collect();
    let node = world.start(id, log, groups, HostOptions::default());
    let liveness = Liveness::new(StoreId(id.0), boot, LivenessConfig::default());
    node.core.watch_stores(liveness);
}

fn stop(world: &mut World, id: NodeId) {
    world.nodes.remove(&id);
    world.disk(id).crash(CrashKind::Process);
}

/// The number of replicas that sleep, over all running stores.
fn sleeping(world: &World) -> usize {
    let of = |node: &Node<_>| {
        let groups = (1..=GROUPS).map(GroupId);
        groups.filter(|group| node.core.is_asleep(*group)).count()
    };
    world.nodes.values().map(of).sum()
}

fn led_by(world: &World, id: NodeId) -> Vec<GroupId> {
    let leads = |group: &GroupId| world[id].core.core_status(*group).unwrap().role == Role::Leader;
    (1..=GROUPS).map(GroupId).filter(leads).collect()
}

fn asleep() -> World {
    let mut world = cluster(&Config::default());
    world.run(5 * ELECTION_TICKS);
    assert_eq!(sleeping(&world), 3 * GROUPS as usize);
    world
}

#[test]
fn idle_groups_send_nothing_and_are_not_looked_at() {
    let mut world = asleep();
    world.messages = 0;
    world.run(6_000);
    assert_eq!(
        world.messages, 0,
        "a minute without work, and there was a message"
    );
    assert_eq!(sleeping(&world), 3 * GROUPS as usize);
    for id in STORES {
        assert_eq!(world[id].core.groups_awake(), 0);
    }
    // What is left is one beat each way in a tenth of a second.
    let now = world.now;
    let turn = world[STORES[0]].core.turn(now).unwrap();
    assert!(turn.deadline.is_some_and(|at| at <= world.now + 10));
}

#[test]
fn proposal_in_a_sleeping_group_is_applied_everywhere_and_others_sleep_on() {
    let mut world = asleep();
    let (leader, group) = STORES
        .into_iter()
        .find_map(|id| Some((id, *led_by(&world, id).first()?)))
        .unwrap();
    let (reply, applied) = capture();
    let handle = &world[leader].handle;
    handle.propose(group, Bytes::from_static(b"x"), reply);
    world.run(20);
    let index = applied.try_recv().unwrap().unwrap();
    for id in STORES {
        assert_eq!(world[id].core.core_status(group).unwrap().applied, index);
    }
    assert_eq!(sleeping(&world), 3 * (GROUPS as usize - 1));
    world.run(3 * ELECTION_TICKS);
    assert_eq!(sleeping(&world), 3 * GROUPS as usize);
}

#[test]
fn groups_whose_leader_s_store_died_elect_another_and_those_without_it_stay_as_they_are() {
    let mut world = asleep();
    let orphans = led_by(&world, STORES[0]);
    assert!(!orphans.is_empty(), "it leads some");
    let stay = led_by(&world, STORES[1]).len() + led_by(&world, STORES[2]).len();
    stop(&mut world, STORES[0]);
    world.run(5 * ELECTION_TICKS);
    assert_eq!(
        world[STORES[1]].core.store_health(world.now, STORES[0]),
        Some(Health::Dead)
    );
    let (two, three) = (led_by(&world, STORES[1]), led_by(&world, STORES[2]));
    assert_eq!(two.len() + three.len(), GROUPS as usize);
    assert_eq!(stay + orphans.len(), GROUPS as usize);
    for group in orphans {
        assert!(two.contains(&group) || three.contains(&group));
    }
    assert_eq!(sleeping(&world), 0, "nobody relies on a store that is dead");

    // It starts again: its groups follow, and all of them sleep.
    start(&mut world, STORES[0], 2, &Config::default());
    world.run(5 * ELECTION_TICKS);
    assert_eq!(led_by(&world, STORES[0]), []);
    assert_eq!(sleeping(&world), 3 * GROUPS as usize);
}

#[test]
fn store_that_starts_again_at_once_wakes_its_groups() {
    let mut world = asleep();
    let term = |world: &World, id, group| world[id].core.core_status(group).unwrap().term;
    let led = led_by(&world, STORES[1]);
    stop(&mut world, STORES[0]);
    start(&mut world, STORES[0], 2, &Config::default());
    world.run(5 * ELECTION_TICKS);
    assert_eq!(sleeping(&world), 3 * GROUPS as usize);
    for group in (1..=GROUPS).map(GroupId) {
        let leaders = STORES
            .into_iter()
            .filter(|id| led_by(&world, *id).contains(&group));
        assert_eq!(leaders.count(), 1);
        let applied = |id| world[id].core.core_status(group).unwrap().applied;
        assert!(STORES.iter().all(|id| applied(*id) == applied(STORES[0])));
    }
    // Who is led elsewhere keeps its leader.
    for group in led {
        assert!(
            led_by(&world, STORES[1]).contains(&group),
            "{group} was deposed"
        );
        assert_eq!(
            term(&world, STORES[0], group),
            term(&world, STORES[1], group)
        );
    }
}

/// Proposes at a store until it says that its disk is full.
fn fill(world: &mut World, id: NodeId, group: GroupId) {
    for _ in 0..100 {
        let (reply, answer) = capture();
        let handle = &world[id].handle;
        handle.propose(group, vec![7; 60_000].into(), reply);
        world.run(10);
        match answer.try_recv().expect("it was answered") {
            Ok(_) => {}
            Err(HostError::NoSpace) => return,
            Err(error) => panic!("{error}"),
        }
    }
    panic!("the disk does not become full");
}

#[test]
fn leader_whose_disk_is_full_hands_over_while_another_one_has_room() {
    let mut world = asleep();
    let most = STORES
        .into_iter()
        .max_by_key(|id| led_by(&world, *id).len());
    let full = most.unwrap();
    let led = led_by(&world, full);
    world.disk(full).set_capacity(Some(0));
    fill(&mut world, full, led[0]);
    world.run(5 * ELECTION_TICKS);
    assert_eq!(led_by(&world, full), [], "{full} leads on a full disk");
    let others = STORES.into_iter().filter(|id| *id != full);
    let elsewhere: usize = others.map(|id| led_by(&world, id).len()).sum();
    assert_eq!(elsewhere, GROUPS as usize);
}

#[test]
fn leader_whose_state_machines_find_no_space_hands_over_before_its_log_is_full() {
    let mut world = asleep();
    let most = STORES
        .into_iter()
        .max_by_key(|id| led_by(&world, *id).len());
    let full = most.unwrap();
    let led = led_by(&world, full);
    let now = world.now;
    let Node { log, core, handle } = &mut world[full];
    core.share_disk(Box::new(|| true));
    core.turn(now).unwrap();
    assert_eq!(log.space(), Space::Available);
    let (reply, refused) = capture();
    handle.propose(led[0], Bytes::from_static(b"more"), reply);
    assert_eq!(refused.try_recv(), Ok(Err(HostError::NoSpace)));
    world.run(5 * ELECTION_TICKS);
    assert_eq!(led_by(&world, full), [], "{full} leads without space");
}

/// Answers of a read at a leader that hears nobody, after so many ticks.
fn read_alone(lease_ticks: u64, ticks: u64) -> Option<Result<(), HostError>> {
    let settings = Config {
        lease_ticks,
        sleep_ticks: 0,
        ..Config::default()
    };
    let mut world = cluster(&settings);
    world.run(5 * ELECTION_TICKS);
    let leads = |id: &NodeId| led_by(&world, *id).contains(&GroupId(1));
    let leader = STORES.into_iter().find(leads).unwrap();
    let now = world.now + ticks;
    let Node { log, core, handle } = &mut world[leader];
    core.turn(now).unwrap();
    let (reply, heard) = capture();
    handle.read_barrier(GroupId(1), reply);
    let turn = core.turn(now).unwrap();
    if lease_ticks > 0 && ticks == 0 {
        assert!(
            heard.try_recv().is_err(),
            "the clock was read before it came"
        );
        assert!(turn.busy, "so it is read at once");
    }
    core.turn(now).unwrap();
    log.drive().unwrap();
    heard.try_recv().ok()
}

#[test]
fn read_by_lease_needs_nobody_while_it_lasts() {
    assert_eq!(read_alone(90, 0), Some(Ok(())));
    let late = read_alone(90, 95);
    assert_ne!(late, Some(Ok(())), "the lease is over");
    assert_eq!(read_alone(0, 0), None, "off by default");
}
