//! Three members: they agree whatever crashes and whatever the network does, and no acknowledged write is lost.
//!
//! All members apply the same entries and answer alike. No member leads without the entries that were committed before. An old leader that
//! is cut off serves no linearizable read. In the end all state hashes are equal, and no caller waits for an answer.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use flotilla_effort::pick;
use flotilla_etcd::ApiError;
use flotilla_etcd::api::{ApiOptions, EtcdApi, LocalKeyspace, ScanPool};
use flotilla_node::NodeView;
use flotilla_proto::etcdserverpb as pb;
use flotilla_sim::forwarding::Replica;
use flotilla_sim::run::{each_point, each_seed, is_complete, is_narrowed, total_of_seeds};
use flotilla_sim::world::World;
use flotilla_sim::world::fault::{CutOff, Fault, Net, SECOND};
use raft_log::vfs::sim::Rng;

const NODES: usize = 3;

/// Cuts a member off from the others.
fn isolate(world: &mut World, at: usize, ticks: u64) {
    let cut = CutOff::Alone.links(at, NODES);
    world.inject(Fault::Partition { cut, ticks });
}

/// Makes the network lose `loss` percent of the messages, and delay the others by up to `delay` ticks.
fn degrade_network(world: &mut World, loss: u64, delay: u64, ticks: u64) {
    let net = Net {
        loss,
        delay,
        ..Net::default()
    };
    world.inject(Fault::Network { net, ticks });
}

fn slow_disks(world: &mut World, sync_ticks: u64, ticks: u64) {
    for node in 0..NODES {
        world.inject(Fault::SlowDisk {
            node,
            ticks,
            sync_ticks,
        });
    }
}

/// Runs for `seconds` with partitions, crashes of single members, and power losses of all.
fn havoc(world: &mut World, seed: u64, seconds: u64) {
    let mut rng = Rng::new(seed).split();
    for _ in 0..seconds {
        let node = rng.below(NODES as u64) as usize;
        let (keep, down) = (rng.below(17), 1 + rng.below(2 * SECOND));
        match rng.below(12) {
            0..3 => isolate(world, node, 1 + rng.below(3 * SECOND)),
            3..6 => world.inject(Fault::Crash {
                node,
                power: rng.chance(2, 3),
                ops: rng.below(40),
                keep,
                down,
            }),
            6 => world.inject(Fault::PowerLossOfAll { keep, down }),
            _ => {}
        }
        world.run_for(SECOND);
    }
}

#[test]
fn three_members_elect_replicate_and_agree() {
    each_seed(1, pick(1, 2, 4), |seed| {
        let mut world = World::without_faults(seed, NODES);
        world.run_for(6 * world.settings().election_ticks);
        assert!(
            world.leader().is_some(),
            "no leader after six election timeouts"
        );
        world.run_for(10 * SECOND);
        world.finish();
        assert!(world.oracle().get().acks() > 100, "clients are served");
    });
}

#[test]
fn bad_network_and_slow_disks_lose_nothing_acknowledged() {
    each_seed(1_001, pick(1, 10, 30), |seed| {
        let mut world = World::without_faults(seed, NODES);
        let rounds = pick(2, 4, 4);
        degrade_network(&mut world, seed % 4 * 5, seed % 5, rounds * 7 * SECOND);
        slow_disks(&mut world, seed % 3 * 2, rounds * 7 * SECOND);
        for _ in 0..rounds {
            world.run_for(3 * SECOND);
            isolate(&mut world, seed as usize % NODES, 4 * SECOND);
            world.run_for(4 * SECOND);
        }
        world.finish();
        assert!(world.oracle().get().acks() > 0, "clients are served");
    });
}

#[test]
fn crashes_of_any_member_lose_nothing_acknowledged() {
    let seconds = pick(20, 50, 50);
    let total = total_of_seeds(2_000, pick(1, 12, 36), |seed| {
        let mut world = World::without_faults(seed, NODES);
        degrade_network(&mut world, seed % 3 * 2, seed % 3, seconds * SECOND);
        slow_disks(&mut world, seed % 2 * 2, seconds * SECOND);
        havoc(&mut world, seed, seconds);
        world.finish();
        assert!(world.oracle().get().acks() > 50, "clients are served");
        world.coverage().clone()
    });
    eprintln!("{total:?}");
    for what in [
        "crashes",
        "power losses",
        "partitions",
        "power losses of all",
    ] {
        assert!(!is_complete() || total.contains_key(what), "never: {what}");
    }
}

#[test]
fn crash_of_one_member_at_every_operation_loses_nothing_acknowledged() {
    let runs = each_point(3_000, pick(1, 3, 9), |seed, point| {
        let mut world = World::without_faults(seed, NODES);
        // Long enough for the first start, an election and some writes.
        let ticks = 2 * world.settings().election_ticks + SECOND;
        let mut rng = Rng::new(seed ^ point.rotate_left(32));
        let (power, keep, down) = (rng.chance(2, 3), rng.below(17), 1 + rng.below(SECOND));
        slow_disks(&mut world, 1, ticks);
        world.crash_after(seed as usize % NODES, point, power, keep, down);
        world.run_for(ticks);
        let finished = !world.coverage().contains_key("stops of cut-off disks");
        world.finish();
        finished
    });
    assert!(
        is_narrowed() || runs > pick(1, 30, 100),
        "the run has many crash points"
    );
}

#[test]
fn same_seed_gives_the_same_run() {
    let seconds = pick(6, 20, 20);
    each_seed(4_000, pick(1, 1, 2), |seed| {
        let run = || {
            let mut world = World::without_faults(seed, NODES);
            degrade_network(&mut world, 5, 0, seconds * SECOND);
            havoc(&mut world, seed, seconds);
            let digest = world.oracle().get().digest();
            (digest, world.trace_hash(), world.coverage().clone())
        };
        assert_eq!(run(), run());
    });
}

fn api(world: &World, at: usize) -> EtcdApi {
    let node = world.node(at);
    let up = node.up();
    let replica = Replica::new(node.id, up.handle.clone(), world.oracle().clone());
    let engine = Arc::new(node.engine.clone());
    let view = NodeView::new(
        Arc::clone(&up.store),
        Arc::default(),
        engine,
        up.log.clone(),
    );
    let scans = Arc::new(ScanPool::start("flotilla-scan", 1, 1).expect("a thread starts"));
    let keyspace = LocalKeyspace::new(Arc::new(replica), node.id, view.as_ref().clone(), scans);
    EtcdApi::new(keyspace, Arc::new(view), ApiOptions::new(1, node.id.0))
}

fn get(serializable: bool) -> pb::RangeRequest {
    pb::RangeRequest {
        key: Bytes::from_static(b"k/a"),
        serializable,
        ..pb::RangeRequest::default()
    }
}

/// Polls a call once; nothing here waits for real time.
fn poll<F: Future + ?Sized>(call: std::pin::Pin<&mut F>) -> Poll<F::Output> {
    call.poll(&mut Context::from_waker(Waker::noop()))
}

/// Three members with a leader, and what the timeouts of the API need; the runtime is never run, so none of them ends.
/// Its members neither forward reads nor serve them by lease, so each linearizable read needs a quorum at the member that is asked.
fn led() -> (World, usize, tokio::runtime::Runtime) {
    let mut worlds = (1..).map(|seed| World::without_faults(seed, NODES));
    let is_plain =
        |world: &World| !world.settings().forwards && world.settings().read_lease_ticks == 0;
    let mut world = worlds
        .find(is_plain)
        .expect("some seed draws these settings");
    world.run_for(4 * SECOND);
    let leader = world.leader().expect("a member leads after four seconds");
    let timers = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()
        .expect("a runtime can be made");
    (world, leader, timers)
}

#[test]
fn quorum_lost_serializable_read_answers_and_linearizable_read_does_not() {
    let (mut world, leader, timers) = led();
    let _timers = timers.enter();
    world.finish();
    let expected = world.node(leader).up().store.revision();
    for at in (0..NODES).filter(|at| *at != leader) {
        world.power_off(at, 4 * SECOND);
    }
    let api = api(&world, leader);
    let mut linearizable = pin!(api.range(get(false)));
    // The leader steps down within an election timeout, and says so to who waits.
    let mut ended = None;
    for _ in 0..3 * SECOND {
        if ended.is_none()
            && let Poll::Ready(result) = poll(linearizable.as_mut())
        {
            ended = Some(result.expect_err("without a quorum nothing is read"));
        }
        world.run_for(1);
    }
    assert_eq!(ended, Some(ApiError::LeaderChanged));
    let mut serializable = pin!(api.range(get(true)));
    let Poll::Ready(Ok(response)) = poll(serializable.as_mut()) else {
        panic!("a serializable read needs no quorum");
    };
    assert_eq!(response.header.unwrap().revision, expected);

    // This waits for the other members to restart.
    world.finish();
    let leader = world.leader().expect("somebody leads again");
    let leading = self::api(&world, leader);
    let mut again = pin!(leading.range(get(false)));
    let mut answer = poll(again.as_mut());
    for _ in 0..20 {
        if answer.is_pending() {
            world.run_for(1);
            answer = poll(again.as_mut());
        }
    }
    let Poll::Ready(Ok(response)) = answer else {
        panic!("with a quorum it is answered: {answer:?}");
    };
    assert!(response.header.unwrap().revision >= expected);
}

#[test]
fn leader_cut_off_serializable_read_is_stale_and_linearizable_read_fails() {
    let (mut world, old, timers) = led();
    let _timers = timers.enter();
    isolate(&mut world, old, 60 * SECOND);
    // The old leader applies what it knows to be committed.
    world.run_for(1);
    let before = world.node(old).up().store.revision();
    world.run_for(6 * SECOND);
    let new = world.leader().expect("the others elect one of them");
    assert_ne!(new, old, "the old leader has an older term");
    let acked = world.oracle().get().acked();
    let acked = world.oracle().get().mark(acked).revision;
    assert!(acked > before, "the others go on");

    let api = api(&world, old);
    let mut serializable = pin!(api.range(get(true)));
    let Poll::Ready(Ok(response)) = poll(serializable.as_mut()) else {
        panic!("a serializable read needs no quorum");
    };
    assert_eq!(response.header.unwrap().revision, before);

    // It has stepped down by now: a read that needs the leader ends with an error, never with the old value.
    let mut linearizable = pin!(api.range(get(false)));
    let mut ended = None;
    for _ in 0..3 * SECOND {
        if ended.is_none()
            && let Poll::Ready(result) = poll(linearizable.as_mut())
        {
            ended = Some(result.expect_err("it may not answer"));
        }
        world.run_for(1);
    }
    assert_eq!(ended, Some(ApiError::NoLeader));
    world.finish();
}
