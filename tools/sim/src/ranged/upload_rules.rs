//! The rules of uploads whose situations random faults do not reach. Each scenario must fail with the rule's seeded bug.

use std::time::Duration;

use bytes::Bytes;
use flotilla_keyspace::ranged::{RangedError, RangedKeyspaces as _};
use multiraft::ranged::upload::{Bug, with_bug};
use multiraft::ranged::{Change, Done, Operation, Span, Timestamp};
use raft_log::GroupId;

use super::faults::Fault;
use super::post::Letter;
use super::rest::view;
use super::scenarios::transaction;
use super::script::{cluster, cluster_with, execute, spawn, value_in, wait};
use super::workload::BANK;
use super::world::World;
use super::{Plan, SECOND, run};
use crate::oracle::Shared;

/// The scenario returns whether it has seen the rule broken.
#[track_caller]
pub(super) fn fails_only_with(bug: Bug, fails: fn() -> bool) {
    assert_eq!(
        [fails(), with_bug(bug, fails)],
        [false, true],
        "without and with {bug:?}"
    );
}

/// A key of the first range.
fn key(nth: u64) -> Bytes {
    format!("a{nth:03}").into()
}

fn start_upload(
    world: &World,
    store: usize,
    keys: impl Iterator<Item = Bytes>,
    value: u8,
) -> Shared<Option<Result<Done, RangedError>>> {
    let value = Some(Bytes::from(vec![value]));
    let writes: Vec<_> = keys
        .map(|key| Change {
            key,
            value: value.clone(),
        })
        .collect();
    spawn(world, store, |ranges| async move {
        ranges.upload(BANK, &writes, &[]).await
    })
}

fn upload(world: &mut World, store: usize, keys: u64) {
    let outcome = start_upload(world, store, (0..keys).map(key), 1);
    wait(world, &outcome).unwrap();
}

fn has(world: &mut World, key: Bytes) -> bool {
    value_in(&execute(world, Operation::Get(key), Timestamp::ZERO)).is_some()
}

fn with_slow_folds(stores: usize, ranges: usize, pause_ms: u64) -> World {
    cluster_with(stores, ranges, 3, &|settings| {
        settings.upload_pace.fold_pause = Duration::from_millis(pause_ms)
    })
}

fn range_groups(world: &World) -> Vec<GroupId> {
    world.stores[0].up.as_ref().unwrap().handle.groups()[1..].to_vec()
}

/// A store that does not lead the first range.
fn follower(world: &World) -> usize {
    let handle = &world.stores[0].up.as_ref().unwrap().handle;
    let (_, is_here) = handle.leader(range_groups(world)[0]).unwrap();
    usize::from(is_here)
}

#[test]
fn deletion_outlives_the_history_while_an_earlier_upload_is_not_folded() {
    fails_only_with(Bug::FloorAboveUpload, || {
        let mut world = with_slow_folds(1, 1, 4 * SECOND);
        upload(&mut world, 0, 6);
        execute(&mut world, Operation::Delete(key(3)), Timestamp::ZERO);
        for _ in 0..20 {
            execute(
                &mut world,
                Operation::Put(key(9), "later".into()),
                Timestamp::ZERO,
            );
            world.run_until(world.now + SECOND / 2);
        }
        has(&mut world, key(3))
    });
}

/// Only the real engine drops versions by itself. `.ci/long optimised` runs this seed without the bug.
#[test]
fn random_faults_reach_the_expiry_of_folded_versions() {
    let plan = Plan {
        lsm: true,
        ..Plan::new(2)
    };
    let failure = with_bug(Bug::VersionsExpireEarly, || run(&plan, false));
    assert!(failure.is_err());
}

#[test]
fn merge_waits_for_the_fold() {
    fails_only_with(Bug::RemovalIgnoresUpload, || {
        let mut world = with_slow_folds(1, 2, SECOND);
        upload(&mut world, 0, 6);
        let merged = spawn(&world, 0, |ranges| async move {
            ranges.merge(BANK, Span::default()).await
        });
        wait(&mut world, &merged).unwrap();
        !has(&mut world, key(3))
    });
}

#[test]
fn reader_waits_for_an_adoption_that_a_slow_disk_delays() {
    fails_only_with(Bug::AdoptionPendsAtEnds, || {
        let mut world = cluster(1, 1, 1);
        world.settings.sync_ms_max = 3 * SECOND;
        (0..4).any(|value| {
            let (outcome, mut reads) =
                (start_upload(&world, 0, (0..3).map(key), value), Vec::new());
            while outcome.get().is_none() {
                let read = transaction(BANK, &[Operation::Get(key(1))], Timestamp::ZERO);
                reads.push(spawn(&world, 0, |ranges| async move {
                    ranges.execute(read).await
                }));
                world.run_until(world.now + SECOND / 4);
            }
            let at = wait(&mut world, &outcome).unwrap().at;
            let mut reads = reads.iter().flat_map(|read| wait(&mut world, read));
            reads.any(|(read, _)| (read.at > at) != (value_in(&read) == Some(&[value])))
        })
    });
}

#[test]
fn late_copies_of_pieces_do_not_set_a_fold_back() {
    fails_only_with(Bug::PieceJoinsAdopted, || {
        let mut world = with_slow_folds(3, 1, SECOND / 2);
        let range = range_groups(&world)[0];
        let unfolded = |world: &World| {
            let view = view(&world.stores[0], range);
            view.uploads().map_or(0, |all| {
                all.committed().map(|(_, upload)| upload.keys).sum()
            })
        };
        let coordinator = follower(&world);
        world.jams.recorded = Some(Vec::new());
        upload(&mut world, coordinator, 36);
        let calls = world.jams.recorded.take().unwrap();
        let before = world.wait_for(|world| {
            Some(unfolded(world))
                .filter(|keys| (1..36).contains(keys))
                .ok_or("no fold".to_owned())
        });
        for (from, to, letter) in calls {
            world.deliver(from, to, letter);
        }
        world.run_until(world.now + SECOND / 10);
        unfolded(&world) > before
    });
}

/// The leader discards an upload after some time, which may be between its count and its adoption. The world records calls.
fn discarding_after(ms: u64) -> World {
    let mut world = cluster_with(3, 1, 3, &|settings| {
        settings.upload_pace.patience = Duration::ZERO;
        settings.upload_pace.fold_pause = Duration::from_millis(ms);
    });
    has(&mut world, key(9));
    (world.jams.delay_ms, world.jams.recorded) = (10, Some(Vec::new()));
    world
}

#[test]
fn late_copy_of_one_piece_does_not_pass_for_a_discarded_upload() {
    fails_only_with(Bug::AdoptionNotCounted, || {
        (40..200).step_by(10).any(|ms| {
            let mut world = discarding_after(ms);
            let outcome = start_upload(&world, follower(&world), (0..6).map(key), 1);
            while outcome.get().is_none() {
                let mut calls = world.jams.recorded.iter().flatten();
                let first_piece = calls.find(|(.., letter)| matches!(letter, Letter::Forward(_, call) if format!("{call:?}").contains("a001")));
                if let Some((from, to, letter)) = first_piece.cloned() {
                    world.deliver(from, to, letter);
                }
                world.run_until(world.now + 5);
            }
            wait(&mut world, &outcome).is_ok() != has(&mut world, key(4))
        })
    });
}

#[test]
fn late_copy_of_a_refused_adoption_commits_nothing() {
    fails_only_with(Bug::AdoptionRefusedForNow, || {
        (60..200).step_by(20).any(|ms| {
            let mut world = discarding_after(ms);
            let outcome = start_upload(&world, follower(&world), (0..3).map(key), 1);
            let outcome = wait(&mut world, &outcome);
            let calls = world.jams.recorded.take().unwrap();
            world.jams.delay_ms = 0;
            for _ in 0..10 {
                for (from, to, letter) in calls.clone() {
                    world.deliver(from, to, letter);
                }
                world.run_until(world.now + 20);
            }
            outcome.is_ok() != has(&mut world, key(1))
        })
    });
}

#[test]
fn uploads_that_wait_for_another_range_keep_nobody_out() {
    fails_only_with(Bug::OpenUploadsFillSlots, || {
        let mut world = cluster(3, 2, 3);
        has(&mut world, key(0));
        let last = range_groups(&world)[1];
        (0..3).for_each(|store| world.strike(Fault::Deaf(store, last, 100 * SECOND)));
        for nth in 0..8 {
            start_upload(
                &world,
                0,
                [key(nth), format!("z{nth}").into()].into_iter(),
                1,
            );
        }
        world.run_until(world.now + SECOND);
        let outcome = start_upload(&world, 0, (10..16).map(key), 1);
        world.run_until(world.now + 2 * SECOND);
        !matches!(outcome.get().take(), Some(Ok(_)))
    });
}
