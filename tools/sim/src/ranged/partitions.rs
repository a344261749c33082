//! Liveness under partial partitions, on three and five stores.
//!
//! Links are cut in one or both directions, or lose packets, and stay that way. Each store that sound links connect with a majority must
//! keep serving every kind of request, must count the other such stores as alive, and must report the cut links between them.

use std::collections::BTreeMap;

use flotilla_keyspace::mvcc::KvStateMachine;
use flotilla_keyspace::ranged::RangedKeyspaces as _;
use flotilla_node::ranged::Ranges;
use flotilla_sql::{Engine, Limits};
use multiraft::ranged::{Operation, Span, Timestamp};
use multiraft::{HostHandle, reply};
use raft_log::GroupId;
use raft_log::vfs::sim::Rng;

use super::SECOND;
use super::cuts::{LINEAR, put};
use super::mesh::{CUT, Direction, Mesh};
use super::scenarios::transaction;
use super::settings::{Settings, id_of, pick};
use super::sql::run_script;
use super::workload::{BANK, LETTERS, key};
use super::world::World;
use crate::oracle::Shared;
use crate::run::{each_seed, is_complete, is_narrowed};

/// The longest time between two successes of one kind of request at one store.
const GAP_MS_MAX: u64 = 10 * SECOND;
/// The shortest partition. All routers report its links by then.
const PARTITION_MS_MIN: u64 = 4 * SECOND;
const SCHEMA: [&str; 3] = [
    "CREATE TABLE t (id int PRIMARY KEY, n int)",
    "INSERT INTO t SELECT i, 0 FROM generate_series(0, 29) i",
    "ALTER TABLE t SPLIT AT VALUES (10), (20)",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    /// A write and a read of a single-group keyspace, as etcd's and Consul's are.
    Linear,
    /// A write to all ranges, and its arrival in a feed.
    Ranged,
    Sql,
    Backup,
}

#[derive(Clone)]
struct Client {
    store: usize,
    host: HostHandle<KvStateMachine>,
    ranges: Ranges,
    engine: Engine,
}

impl Client {
    async fn request(&self, kind: Kind) -> Option<()> {
        let store = self.store;
        match kind {
            Kind::Linear => {
                put(&self.host, LINEAR[0], "key".into())
                    .await
                    .then_some(())?;
                let (sender, response) = reply::channel();
                (self.host).read_barrier(LINEAR[1], Box::new(|done| sender.send(done)));
                response.await.ok()?.ok()
            }
            Kind::Ranged => {
                let puts = LETTERS
                    .map(|letter| Operation::Put(key(letter, &format!("/{store}")), "x".into()));
                let request = transaction(BANK, &puts, Timestamp::ZERO);
                let (done, _) = self.ranges.execute(request).await.ok()?;
                let mut feed = self.ranges.watch(BANK, Span::default(), done.at);
                while feed.next().await.ok()??.transactions.is_empty() {}
                Some(())
            }
            Kind::Sql => {
                let text = format!(
                    "SELECT pg_advisory_xact_lock({store}); UPDATE t SET n = n + 1 WHERE id % 10 = {store}"
                );
                run_script(&self.engine, &text).await.ok()
            }
            Kind::Backup => self.ranges.cut(&LINEAR).await.ok().map(drop),
        }
    }

    /// Creates the table, and spreads the leaders of all ranges.
    async fn prepare(self) {
        for text in SCHEMA {
            run_script(&self.engine, text).await.unwrap();
        }
        for keyspace in [BANK, "sql-1"] {
            let listed = self.ranges.list(keyspace).await.unwrap();
            for (place, range) in listed[0].ranges.iter().enumerate() {
                let to = raft_log::NodeId(range.replicas[place % range.replicas.len()]);
                // The balancer may be moving this replica.
                drop(self.ranges.lead(keyspace, GroupId(range.number), to).await);
            }
        }
    }
}

/// When the last successful request of each store and kind began and ended.
type Successes = Shared<BTreeMap<(usize, Kind), (u64, u64)>>;

fn start_clients(world: &mut World) -> Successes {
    let (successes, is_ready) = (Successes::default(), Shared::new(false));
    for store in 0..world.stores.len() {
        let process = world.stores[store].up.as_ref().unwrap();
        let spawner = process.executor.spawner.clone();
        let client = Client {
            store,
            host: process.handle.clone(),
            ranges: process.ranges.clone(),
            engine: Engine::new(process.ranges.sql_store(), Limits::default()),
        };
        if store == 0 {
            let (client, for_task) = (client.clone(), is_ready.clone());
            spawner.run(async move {
                client.prepare().await;
                *for_task.get() = true;
            });
            world.wait_for(|_| is_ready.get().then_some(()).ok_or("no table".to_owned()));
        }
        for kind in [Kind::Linear, Kind::Ranged, Kind::Sql, Kind::Backup] {
            successes.get().insert((store, kind), (0, 0));
            let (client, successes, timer) = (client.clone(), successes.clone(), spawner.clone());
            let (clock, mut rng) = (world.clock.clone(), world.rng.split());
            spawner.run(async move {
                let mut pause_ms_max = 2 * SECOND;
                loop {
                    timer.sleep(1 + rng.below(pause_ms_max)).await;
                    let began = clock.now();
                    pause_ms_max = SECOND / 10;
                    if client.request(kind).await.is_some() {
                        successes.get().insert((store, kind), (began, clock.now()));
                        pause_ms_max = 2 * SECOND;
                    }
                }
            });
        }
    }
    successes
}

/// The loss of some directions, and the stores that sound links still connect. At most one store is left out, so that each range of three
/// replicas keeps a majority.
fn draw_partition(rng: &mut Rng, stores: usize) -> (BTreeMap<Direction, u64>, Vec<usize>) {
    loop {
        let (mut loss, mut sides) = (BTreeMap::new(), Vec::from_iter(0..stores));
        let percent = pick(rng, &[20, 40, 60]);
        for (a, b) in (0..stores).flat_map(|a| (0..a).map(move |b| (a, b))) {
            if rng.chance(percent, 100) {
                let ways = pick(rng, &[vec![(a, b)], vec![(b, a)], vec![(a, b), (b, a)]]);
                let percent = pick(rng, &[CUT, CUT, CUT, 10, 30, 60]);
                loss.extend(ways.into_iter().map(|way| (way, percent)));
            } else {
                let join = |side: &usize| if *side == sides[a] { sides[b] } else { *side };
                sides = sides.iter().map(join).collect();
            }
        }
        let size = |store: usize| sides.iter().filter(|side| **side == sides[store]).count();
        let majority: Vec<_> = (0..stores)
            .filter(|store| size(*store) + 1 >= stores)
            .collect();
        if !loss.is_empty() && !majority.is_empty() {
            return (loss, majority);
        }
    }
}

/// Holds a partition until each store of the majority has served each kind of request late in it.
fn check(
    world: &mut World,
    successes: &Successes,
    (loss, majority): (BTreeMap<Direction, u64>, Vec<usize>),
) -> Result<(), String> {
    world.say(|| format!("loss, with stores counted from 0: {loss:?}"));
    world.mesh().set_loss(loss.clone());
    let (start, mut is_served) = (world.now, false);
    let late = start + flotilla_effort::pick(SECOND, SECOND, GAP_MS_MAX);
    while !is_served || world.now < start + PARTITION_MS_MIN {
        world.run_mesh(100);
        is_served = true;
        let successes = successes.get();
        let of_majority = successes
            .iter()
            .filter(|((store, _), _)| majority.contains(store));
        for ((store, kind), (began, ended)) in of_majority {
            if world.now > start.max(*ended) + GAP_MS_MAX {
                return Err(format!(
                    "store {store} does not serve {kind:?} under {loss:?}"
                ));
            }
            is_served &= *began > late;
        }
    }
    let is_inside = |(a, b): &Direction| majority.contains(a) && majority.contains(b);
    for (&(a, b), _) in loss
        .iter()
        .filter(|(way, loss)| is_inside(way) && **loss == CUT)
    {
        let ends = [a.min(b), a.max(b)].map(id_of);
        // Placement and the pins of snapshots go by this silence.
        let silence = world.stores[b]
            .up
            .as_ref()
            .unwrap()
            .handle
            .silent_for(id_of(a));
        if silence.unwrap().as_millis() >= PARTITION_MS_MIN.into() {
            return Err(format!("store {b} does not hear {a} under {loss:?}"));
        }
        for store in &majority {
            while !world.mesh().routers[*store]
                .bad_links()
                .any(|link| link.ends == ends)
            {
                if world.now > start + GAP_MS_MAX {
                    return Err(format!(
                        "store {store} does not report {a} to {b} under {loss:?}"
                    ));
                }
                world.run_mesh(100);
            }
        }
    }
    Ok(())
}

fn started(seed: u64, stores: usize, relays: bool) -> (World, Successes) {
    let mut rng = Rng::new(seed);
    let mut settings = Settings::draw(&mut rng);
    (settings.stores, settings.voters, settings.replicas) = (stores, stores, 3);
    (settings.linear, settings.history_ms) = (LINEAR.to_vec(), SECOND);
    let mut world = World::with_settings(settings, rng, is_narrowed());
    (0..stores).for_each(|store| world.start(store));
    world.create_keyspaces();
    let successes = start_clients(&mut world);
    world.mesh = Some(Mesh::new(stores, relays, world.rng.split()));
    world.run_mesh(SECOND);
    (world, successes)
}

fn two_partitions(seed: u64) -> Result<(), String> {
    let stores = if seed.is_multiple_of(2) { 3 } else { 5 };
    let (mut world, successes) = started(seed, stores, true);
    let outcome = (0..2).try_for_each(|_| {
        let partition = draw_partition(&mut world.rng, stores);
        check(&mut world, &successes, partition)
    });
    world.end();
    outcome
}

#[test]
fn majority_serves_under_partial_partitions() {
    let first = flotilla_effort::number("FLOTILLA_SIM_FIRST").unwrap_or(0);
    each_seed(first, flotilla_effort::pick(1, 2, 200), |seed| {
        assert_eq!(two_partitions(seed), Ok(()));
    });
    // Its only sound path crosses a link that was lossy in the first partition. That needs the times of the long tier.
    if is_complete() {
        assert_eq!(two_partitions(20_270_251), Ok(()));
    }
}

#[test]
fn one_cut_link_stops_requests_only_without_relays() {
    let [with, without] = [true, false].map(|relays| {
        let (mut world, successes) = started(1, 3, relays);
        let loss = BTreeMap::from([((1, 2), CUT), ((2, 1), CUT)]);
        let outcome = check(&mut world, &successes, (loss, vec![0, 1, 2]));
        world.end();
        outcome
    });
    assert_eq!(with, Ok(()));
    assert!(without.unwrap_err().contains("does not serve"));
}

/// The loss in percent, and the longest time in which no store with sound links commits on rows that all stores update, while the third store loses packets.
fn longest_gap_on_contended_rows(seed: u64) -> (u64, u64) {
    let mut rng = Rng::new(seed);
    let mut settings = Settings::draw(&mut rng);
    (
        settings.stores,
        settings.voters,
        settings.replicas,
        settings.stalls,
    ) = (3, 3, 3, 0);
    let mut world = World::with_settings(settings, rng, is_narrowed());
    (0..3).for_each(|store| world.start(store));
    world.create_keyspaces();
    let (lossy, committed_at) = ((seed % 3) as usize, Shared::new(0));
    for store in 0..3 {
        let process = world.stores[store].up.as_ref().unwrap();
        let engine = Engine::new(process.ranges.sql_store(), Limits::default());
        let spawner = process.executor.spawner.clone();
        if store == 0 {
            let (engine, is_ready) = (engine.clone(), Shared::new(false));
            let for_task = is_ready.clone();
            spawner.run(async move {
                for text in SCHEMA {
                    run_script(&engine, text).await.unwrap();
                }
                *for_task.get() = true;
            });
            world.wait_for(|_| is_ready.get().then_some(()).ok_or("no table".to_owned()));
        }
        // Most sessions in the queue of a row are those of the lossy store.
        for _ in 0..if store == lossy { 4 } else { 1 } {
            let (engine, timer, clock) = (engine.clone(), spawner.clone(), world.clock.clone());
            let committed_at = committed_at.clone();
            spawner.run(async move {
                let transfer =
                    "UPDATE t SET n = n - 1 WHERE id = 1; UPDATE t SET n = n + 1 WHERE id = 21";
                loop {
                    timer.sleep(100).await;
                    if run_script(&engine, transfer).await.is_ok() && store != lossy {
                        *committed_at.get() = clock.now();
                    }
                }
            });
        }
    }
    world.mesh = Some(Mesh::new(3, true, world.rng.split()));
    world.run_mesh(SECOND);
    let percent = pick(&mut world.rng, &[10, 20, 30, 50]);
    let others = (0..3).filter(|other| *other != lossy);
    let loss = others.flat_map(|other| [((lossy, other), percent), ((other, lossy), percent)]);
    world.mesh().set_loss(loss.collect());
    let (start, mut longest) = (world.now, 0);
    while world.now < start + 20 * SECOND {
        world.run_mesh(100);
        longest = longest.max(world.now - start.max(*committed_at.get()));
    }
    world.end();
    (percent, longest)
}

#[test]
fn lossy_member_does_not_stop_the_others_on_contended_rows() {
    each_seed(1, flotilla_effort::pick(1, 4, 11), |seed| {
        let (percent, gap) = longest_gap_on_contended_rows(seed);
        // A small loss makes few stalls, so the oracle notices it late.
        let limit = if percent < 20 { GAP_MS_MAX } else { 3 * SECOND };
        assert!(gap <= limit, "{gap} ms at {percent} % loss");
    });
}
