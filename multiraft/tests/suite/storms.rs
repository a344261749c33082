//! Hosts with many ranges pace their elections and wake-ups after restarts and the loss of a store.
#![expect(
    clippy::unwrap_used,
    reason = "a failed expectation of a test harness is a failed test"
)]

use multiraft::HostOptions;
use multiraft::liveness::{Liveness, LivenessConfig};
use multiraft::testing::{Cluster, Stateless, open_group};
use raft_log::vfs::sim::CrashKind;
use raft_log::{GroupId, NodeId, StoreId};
use raft_node::core::{Config, Role};

const RANGES: usize = 300;
const STORES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

type World = Cluster<Stateless>;

fn ranges() -> impl Iterator<Item = GroupId> {
    (1 << 32..).take(RANGES).map(GroupId)
}

fn start(world: &mut World, id: NodeId, boot: u64) {
    let log = world.open_log(id);
    let groups = ranges().map(|group| {
        let config = Config {
            id,
            group,
            // All elections of a store are due at the same tick.
            seed: group.0,
            ..Config::default()
        };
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

fn count(world: &World, id: NodeId, role: Role) -> usize {
    let has_role = |group: &GroupId| world[id].core.core_status(*group).unwrap().role == role;
    ranges().filter(has_role).count()
}

/// Runs until all ranges have leaders and sleep. Returns the most replicas that were awake on a store.
fn settle(world: &mut World) -> usize {
    let mut most = 0;
    for tick in 0..2_000 {
        world.run(1);
        let (mut leaders, mut awake) = (0, 0);
        for (id, node) in &world.nodes {
            let elections =
                count(world, *id, Role::PreCandidate) + count(world, *id, Role::Candidate);
            assert!(elections <= 64, "{id} runs {elections} elections");
            leaders += count(world, *id, Role::Leader);
            awake = awake.max(
                ranges()
                    .filter(|group| !node.core.is_asleep(*group))
                    .count(),
            );
        }
        most = most.max(awake);
        if tick > 400 && (leaders, awake) == (RANGES, 0) {
            return most;
        }
    }
    panic!("the ranges do not come to rest");
}

#[test]
fn ranges_elect_in_batches_and_followers_of_a_living_leader_sleep_on() {
    let mut world = World::default();
    start(&mut world, STORES[0], 1);
    world.run(400);
    assert_eq!(count(&world, STORES[0], Role::PreCandidate), 8);
    STORES[1..].iter().for_each(|id| start(&mut world, *id, 1));
    settle(&mut world);

    let by_leaderships = |world: &World| {
        let mut stores = STORES;
        stores.sort_by_key(|id| count(world, *id, Role::Leader));
        stores
    };
    let [least, ..] = by_leaderships(&world);
    stop(&mut world, least);
    assert!(settle(&mut world) < RANGES);
    start(&mut world, least, 2);
    settle(&mut world);
    let [.., most] = by_leaderships(&world);
    stop(&mut world, most);
    settle(&mut world);
}
