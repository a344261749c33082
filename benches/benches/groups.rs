//! What many idle groups cost: one second of three stores that share them, everything in one thread.
//!
//! `cargo bench -p benches --bench groups`. One percent of a core is 10 ms per store and second, so 30 ms for three.
#![expect(clippy::unwrap_used, reason = "a failed setup is a failed benchmark")]

use std::hint::black_box;

use criterion::{Criterion, criterion_group, criterion_main};
use multiraft::HostOptions;
use multiraft::liveness::{Liveness, LivenessConfig};
use multiraft::testing::{Cluster, Stateless, open_group};
use raft_log::{Base, GroupId, NodeId, Record, StoreId, WriteBatch};
use raft_node::core::{Config, Membership};

const STORES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

struct World {
    cluster: Cluster<Stateless>,
    /// The tick of each store's next turn.
    due: [u64; 3],
}

fn start(cluster: &mut Cluster<Stateless>, id: NodeId, groups: u64, sleep_ticks: u64) {
    let log = cluster.open_log(id);
    // One batch creates all groups, with one sync.
    let mut batch = WriteBatch::new();
    let membership = Membership::of_voters(STORES).encode();
    for group in 1..=groups {
        let base = Base {
            creation: 1,
            membership: membership.clone(),
            ..Base::default()
        };
        batch.push(GroupId(group), Record::Compact(base));
    }
    let ticket = log.submit(batch).unwrap();
    log.wait(ticket).unwrap();
    let groups = (1..=groups).map(|group| {
        let config = Config {
            id,
            group: GroupId(group),
            seed: group * 31 + id.0,
            sleep_ticks,
            ..Config::default()
        };
        open_group(&log, &STORES, config, 1_000, Stateless::default())
    });
    let groups = groups.collect();
    let node = cluster.start(id, log, groups, HostOptions::default());
    let liveness = Liveness::new(StoreId(id.0), 1, LivenessConfig::default());
    node.core.watch_stores(liveness);
}

impl World {
    fn new(groups: u64, sleep_ticks: u64) -> Self {
        let (mut cluster, due) = Default::default();
        for id in STORES {
            start(&mut cluster, id, groups, sleep_ticks);
        }
        let mut world = Self { cluster, due };
        world.run(600);
        world.cluster.messages = 0;
        world
    }

    fn run(&mut self, ticks: u64) {
        for _ in 0..ticks {
            self.cluster.now += 1;
            let now = self.cluster.now;
            self.cluster.deliver(|_, to, _| {
                self.due[to.0 as usize - 1] = now;
                1
            });
            for (node, due) in self.cluster.nodes.values_mut().zip(&mut self.due) {
                // As its thread does: it sleeps until something is due.
                while *due <= now {
                    let turn = node.turn(now).unwrap();
                    if !turn.busy && turn.unsynced.is_none() {
                        *due = turn.deadline.unwrap_or(u64::MAX);
                    }
                }
            }
        }
    }
}

fn bench(c: &mut Criterion) {
    let mut group = c.benchmark_group("idle_groups_second_of_three_stores");
    group.sample_size(20);
    for (name, sleep_ticks) in [("asleep", 100), ("heartbeats", 0)] {
        for groups in [100, 10_000] {
            let mut world = World::new(groups, sleep_ticks);
            group.bench_function(format!("{name}/{groups}"), |b| {
                b.iter(|| {
                    world.run(100);
                    black_box(world.cluster.now)
                });
            });
            assert_eq!(world.cluster.messages == 0, sleep_ticks > 0, "{name}");
        }
    }
    group.finish();
}

criterion_group!(benches, bench);
criterion_main!(benches);
