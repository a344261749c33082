//! Scenarios of placement with real groups: balance, silence, slow disks and automatic merges.

use std::time::Duration;

use bytes::Bytes;
use flotilla_effort::pick;
use flotilla_keyspace::ranged::{MAP_GROUP, RangedKeyspaces as _};
use flotilla_proto::v1::CreateRequest;
use multiraft::ranged::{Operation, Span, Timestamp};
use raft_log::vfs::sim::CrashKind;
use raft_log::{GroupId, NodeId};

use super::SECOND;
use super::faults::Crash;
use super::scenarios::transaction;
use super::script::{ask, ask_at, cluster, execute, spawn, value_in, wait};
use super::settings::id_of;
use super::workload::BANK;
use super::world::World;
use crate::oracle::Shared;

/// The replicas and the leaderships of ranges on each store that runs.
fn shares(world: &World) -> Vec<[usize; 2]> {
    let handles = world
        .stores
        .iter()
        .filter_map(|store| Some(&store.up.as_ref()?.handle));
    handles
        .map(|handle| {
            let ranges = &handle.groups()[1..];
            [
                ranges.len(),
                ranges
                    .iter()
                    .filter(|id| handle.leader(**id).is_some_and(|(_, is_here)| is_here))
                    .count(),
            ]
        })
        .collect()
}

fn wait_until_even(world: &mut World, ranges: usize) {
    world.wait_for(|world| {
        let shares = shares(world);
        let is_even = |count: usize, total: usize| {
            (count * shares.len()).abs_diff(total) * 100 <= (total * 15).max(100 * shares.len())
        };
        let is_done = shares
            .iter()
            .all(|share| is_even(share[0], 3 * ranges) && is_even(share[1], ranges));
        let total: usize = shares.iter().map(|share| share[0]).sum();
        (is_done && total == 3 * ranges)
            .then_some(())
            .ok_or(format!("uneven: {shares:?}"))
    });
}

fn assert_falls_silent(world: &mut World) {
    let sent = |world: &World| {
        ["messages of ranges", "calls and responses"].map(|kind| world.report().coverage[kind])
    };
    let is_silent = |_| {
        let before = sent(world);
        world.run_until(world.now + 2 * SECOND);
        before == sent(world)
    };
    assert!((0..8).any(is_silent), "an idle cluster keeps sending");
}

#[test]
fn grown_cluster_evens_out_sleeps_beside_a_dead_store_and_replaces_it() {
    let (stores, ranges) = pick((5, 20), (5, 30), (30, 600));
    let mut world = cluster(stores, ranges, 3);
    (3..stores).for_each(|store| world.start(store));
    wait_until_even(&mut world, ranges);
    assert_falls_silent(&mut world);
    world.crash(
        1,
        Crash {
            kind: CrashKind::Power,
            keep: 0,
            loses_engine: false,
            down_ms: 1_000 * SECOND,
        },
    );
    assert_falls_silent(&mut world);
    assert_eq!(
        shares(&world).iter().map(|share| share[1]).sum::<usize>(),
        ranges
    );
    wait_until_even(&mut world, ranges);
    world.end();
}

#[test]
fn overlapping_drains_leave_each_range_its_replicas() {
    for pause_ms in [0, 100] {
        let mut world = cluster(4, 12, 3);
        world.start(3);
        wait_until_even(&mut world, 12);
        let drains = [0, 1, 2, 3].map(|store| {
            world.run_until(world.now + pause_ms);
            spawn(&world, store, |ranges| async move {
                ranges.drain(id_of(store), true).await
            })
        });
        let accepted = drains.iter().flat_map(|drain| wait(&mut world, drain));
        assert_eq!(accepted.count(), 1, "{pause_ms} ms apart");
    }
}

/// The ranges with one replica can always move.
#[test]
fn keyspace_with_one_replica_does_not_let_drains_strip_another() {
    let mut world = cluster(4, 12, 3);
    world.start(3);
    wait_until_even(&mut world, 12);
    let request = CreateRequest {
        name: "scratch".to_owned(),
        split_keys: (1..8).map(|nth| format!("k{nth}").into()).collect(),
        replicas: 1,
        ..CreateRequest::default()
    };
    ask(
        &mut world,
        |ranges| async move { ranges.create(request).await },
    );
    let accepted = [0, 1, 2].map(|store| {
        let drain = spawn(&world, 3, |ranges| async move {
            ranges.drain(id_of(store), true).await
        });
        wait(&mut world, &drain).is_ok()
    });
    assert_eq!(accepted, [true, true, false]);
}

#[test]
fn store_with_a_slow_disk_leads_nothing_until_all_are_equally_slow() {
    let mut world = cluster(3, 12, 3);
    let leads = |world: &World, store: usize, group: GroupId| {
        world.stores[store]
            .up
            .as_ref()
            .unwrap()
            .handle
            .leader(group)
            .is_some_and(|(_, is_here)| is_here)
    };
    let oracle = (0..3)
        .find(|store| leads(&world, *store, MAP_GROUP))
        .unwrap();
    for (place, store) in world.stores.iter().enumerate() {
        *store.sync_time.get() = Some(Duration::from_millis(if place == oracle { 500 } else { 2 }));
    }
    world.run_until(world.now + 8 * SECOND);
    assert!(!leads(&world, oracle, MAP_GROUP) && shares(&world)[oracle] == [12, 0]);
    for store in &world.stores {
        *store.sync_time.get() = Some(Duration::from_millis(500));
    }
    wait_until_even(&mut world, 12);
    world.end();
}

#[test]
fn emptied_ranges_merge_and_a_manual_split_stays() {
    for stores in [1, 3] {
        let mut world = cluster(stores, 1, 3);
        ask(&mut world, |ranges| async move {
            ranges.split(BANK, "z".into()).await
        });
        let keys = || (0..6).map(|nth| Bytes::from(format!("k{nth}")));
        let puts: Vec<_> = keys()
            .map(|key| Operation::Put(key, vec![7; 200 << 10].into()))
            .collect();
        for (operations, expected) in [
            (puts, 3),
            (keys().skip(1).map(Operation::Delete).collect(), 2),
        ] {
            for operation in operations {
                ask(&mut world, |ranges| async move {
                    ranges
                        .execute(transaction(BANK, &[operation], Timestamp::ZERO))
                        .await
                });
            }
            world.run_until(world.now + 8 * SECOND);
            let listed = ask(&mut world, |ranges| async move { ranges.list(BANK).await });
            assert_eq!(listed[0].ranges.len(), expected, "{stores} stores");
            assert_eq!(listed[0].ranges[expected - 1].start, "z");
        }
        world.wait_for(|world| super::rest::check_ranges(&world.stores));
        world.end();
    }
}

#[test]
fn read_only_start_serves_all_keys_after_a_crash_at_any_step_of_a_merge() {
    let (key, now) = (Bytes::from("k00001"), Timestamp::ZERO);
    for ms in (0..).step_by(2) {
        let mut world = cluster(1, 3, 1);
        execute(&mut world, Operation::Put(key.clone(), "kept".into()), now);
        let process = world.stores[0].up.as_ref().unwrap();
        let (ranges, is_merged) = (process.ranges.clone(), Shared::<bool>::default());
        let for_task = is_merged.clone();
        process.executor.spawner.run(async move {
            let merged = ranges.merge(BANK, Span::default()).await;
            *for_task.get() = merged.is_ok();
        });
        world.run_until(world.now + ms);
        world.stores[0].is_read_only = true;
        let crash = Crash {
            kind: CrashKind::Process,
            keep: 0,
            loses_engine: false,
            down_ms: 1,
        };
        world.crash(0, crash);
        world.start(0);
        let read = execute(&mut world, Operation::Get(key.clone()), now);
        assert_eq!(value_in(&read), Some(&b"kept"[..]), "after {ms} ms");
        if *is_merged.get() {
            return;
        }
        assert!(ms < SECOND, "the merge does not end");
    }
}

/// The only replica of a source is on a store that does not learn of the merge, and that a client then asks.
fn merge_behind_the_back_of_a_source() {
    let mut world = cluster(3, 3, 1);
    let listed = ask(&mut world, |ranges| async move {
        ranges.lead(BANK, MAP_GROUP, NodeId(1)).await?;
        ranges.list(BANK).await
    });
    let source = listed[0].ranges[1..]
        .iter()
        .find(|range| range.leader != 1)
        .unwrap();
    let (key, stale, now) = (
        source.start.clone(),
        source.leader as usize - 1,
        Timestamp::ZERO,
    );
    execute(&mut world, Operation::Put(key.clone(), "old".into()), now);
    let deleted = execute(&mut world, Operation::Delete(key.clone()), now).at;
    world.jams.stale.insert(stale, u64::MAX);
    ask(&mut world, |ranges| async move {
        ranges.merge(BANK, Span::default()).await
    });
    assert_eq!(
        value_in(&execute(&mut world, Operation::Get(key.clone()), deleted)),
        Some(&b"old"[..])
    );
    execute(&mut world, Operation::Put(key.clone(), "new".into()), now);
    world.jams.stale.insert(stale, world.now + SECOND / 2);
    let (read, _) = ask_at(&mut world, stale, |ranges| async move {
        ranges
            .execute(transaction(BANK, &[Operation::Get(key)], now))
            .await
    });
    assert_eq!(value_in(&read), Some(&b"new"[..]));
    world.run_until(world.now + 3 * SECOND);
    super::rest::check_ranges(&world.stores).unwrap();
    world.end();
}

#[test]
fn source_that_misses_its_merge_serves_nothing_stale_unless_a_rule_is_broken() {
    merge_behind_the_back_of_a_source();
    #[cfg(feature = "seeded-bugs")]
    {
        use flotilla_keyspace::ranged::merge::{MergeBug::*, with_bug};
        for bug in [
            SealedRangeReads,
            UnsealWithoutCancel,
            MergeForgetsNewest,
            MergeRetiresNothing,
        ] {
            let outcome =
                std::panic::catch_unwind(|| with_bug(bug, merge_behind_the_back_of_a_source));
            assert!(outcome.is_err(), "{bug:?} is not found");
        }
    }
}
