//! Scenarios with checks of their own, on the simulated stores.

use std::sync::Arc;

use bytes::Bytes;
use flotilla_effort::pick;
use flotilla_keyspace::ranged::{MAP_GROUP, RangedError, RangedKeyspaces as _, Transaction};
use flotilla_keyspace::testing::{Bug, with_bug};
use flotilla_node::ranged::Ranges;
use flotilla_proto::v1::{CreateRequest, WatchResponse};
use multiraft::ranged::{Done, Operation, Outcome, Refusal, Span, Timestamp};
use raft_log::vfs::sim::{CrashKind, Rng};

use super::SECOND;
use super::faults::Crash;
use super::script::{ask_at, cluster, execute, lead, spawn, value_in, wait};
use super::settings::Settings;
use super::workload::BANK;
use super::world::{Event, World};
use crate::oracle::Shared;

const COPY: &str = "copy";
/// One in each range of `COPY`.
const KEYS: [&str; 3] = ["a", "m", "x"];
const OF_CLIENT: &str = "client";

fn started(seed: u64, history_ms: u64) -> World {
    let mut rng = Rng::new(seed);
    let mut settings = Settings::draw(&mut rng);
    settings.history_ms = history_ms;
    let mut world = World::with_settings(settings, rng, false);
    (0..world.stores.len()).for_each(|store| world.start(store));
    world.create_keyspaces();
    world
}

impl World {
    /// Starts a task on any store that runs.
    fn spawn<F: Future<Output = ()> + Send + 'static>(&mut self, task: impl FnOnce(Ranges) -> F) {
        if let Some(process) = self.any_process() {
            process.executor.spawner.run(task(process.ranges.clone()));
        }
    }

    /// Executes a transaction on a cluster without faults.
    fn execute(&mut self, transaction: Transaction) -> Result<Done, RangedError> {
        let outcome = Shared::default();
        let for_task: Shared<Option<_>> = outcome.clone();
        self.spawn(|ranges| async move {
            let done = ranges.execute(transaction).await;
            *for_task.get() = Some(done.map(|(done, _)| done));
        });
        self.wait_for(|_| outcome.get().take().ok_or("no response".to_owned()))
    }

    /// The first response of a keyspace's feed, on a cluster without faults.
    fn watch(
        &mut self,
        keyspace: &'static str,
        from: Timestamp,
    ) -> Result<WatchResponse, RangedError> {
        let outcome = Shared::default();
        let for_task: Shared<Option<_>> = outcome.clone();
        self.spawn(|ranges| async move {
            let first = ranges.watch(keyspace, Span::default(), from).next().await;
            *for_task.get() = first.transpose();
        });
        self.wait_for(|_| outcome.get().take().ok_or("no response".to_owned()))
    }
}

pub(super) fn transaction(keyspace: &str, operations: &[Operation], at: Timestamp) -> Transaction {
    Transaction {
        keyspace: keyspace.to_owned(),
        operations: Arc::from(operations),
        id: None,
        at,
        may_use_all: true,
    }
}

#[test]
fn history_expires_on_idle_stores_that_restart_more_often_than_it_lasts() {
    // The history lasts 9 s.
    const RUN_MS: u64 = 3 * SECOND;
    for seed in 1..=pick(2, 6, 40) {
        let mut world = started(seed, 50);
        let put = [Operation::Put("a".into(), "1".into())];
        let written = world.execute(transaction(BANK, &put, Timestamp::ZERO));
        let read = transaction(BANK, &[Operation::Get("a".into())], written.unwrap().at);
        let restart = |world: &mut World, times: u32| {
            for _ in 0..times {
                for store in 0..world.stores.len() {
                    let crash = Crash {
                        kind: CrashKind::Process,
                        keep: 16,
                        loses_engine: false,
                        down_ms: 10,
                    };
                    world.crash(store, crash);
                }
                world.run_until(world.now + RUN_MS);
            }
        };
        restart(&mut world, 2);
        assert!(
            world.execute(read.clone()).is_ok(),
            "seed {seed}: it expired early"
        );
        restart(&mut world, 5);
        let late = world.execute(read);
        let has_expired = matches!(late, Err(RangedError::Refused(_, Refusal::History(_))));
        assert!(has_expired, "seed {seed}: {late:?}");
        world.end();
    }
}

#[test]
fn idle_feed_outlasts_the_history_and_a_split_and_can_be_resumed() {
    for seed in 1..=pick(1, 1, 10) {
        // The history lasts 1.8 s.
        let mut world = started(seed, 10);
        let put = [Operation::Put("a".into(), "1".into())];
        let written = world.execute(transaction(BANK, &put, Timestamp::ZERO));
        let (written, position) = (written.unwrap().at, Shared::<Timestamp>::default());
        let for_task = position.clone();
        world.spawn(|ranges| async move {
            let mut feed = ranges.watch(BANK, Span::default(), written);
            while let Some(response) = feed.next().await.unwrap() {
                *for_task.get() = Timestamp(response.next);
            }
        });
        world.run_until(world.now + 4 * SECOND);
        world.spawn(|ranges| async move { ranges.split(BANK, "a0".into()).await.unwrap() });
        world.run_until(world.now + 2 * SECOND);
        let position = *position.get();
        assert_eq!(world.watch(BANK, position).unwrap().transactions, []);
        let stale = world.watch(BANK, written);
        let has_expired = matches!(stale, Err(RangedError::Refused(_, Refusal::History(_))));
        assert!(has_expired, "seed {seed}: {stale:?}");
        world.end();
    }
}

/// Writes its own number into all keys, one range at a time.
async fn restore(ranges: Ranges, number: u64) -> Result<(), RangedError> {
    let settings = CreateRequest {
        name: COPY.to_owned(),
        split_keys: KEYS[1..].iter().map(|key| Bytes::from(*key)).collect(),
        ..CreateRequest::default()
    };
    let restore = ranges.begin_restore(settings).await?.restore;
    if restore == 0 {
        return Ok(());
    }
    for key in KEYS {
        let put = [Operation::Put(key.into(), number.to_string().into())];
        let fill = || ranges.fill(restore, transaction(COPY, &put, Timestamp::ZERO));
        if fill().await.is_err() {
            fill().await?;
        }
    }
    ranges.finish_restore(COPY, restore, None).await
}

/// Reads all keys and overwrites them. `served` counts the responses.
async fn use_copy(ranges: Ranges, served: Shared<u32>, seed: u64) {
    let was_overwritten = *served.get() > 0;
    let reads = KEYS.map(|key| Operation::Get(key.into()));
    let writes = KEYS.map(|key| Operation::Put(key.into(), OF_CLIENT.into()));
    let request = transaction(COPY, &[reads, writes].concat(), Timestamp::ZERO);
    let Ok((done, _)) = ranges.execute(request).await else {
        return;
    };
    let value = |outcome: &Outcome| match outcome {
        Outcome::Found(found) => Some(found.pairs.first().map(|(_, value)| value.to_vec())),
        _ => None,
    };
    let values: Vec<_> = done.outcomes.iter().filter_map(value).collect();
    for value in &values {
        assert!(
            value.is_some() && *value == values[0],
            "seed {seed}: {values:?}"
        );
        let is_of_client = value.as_deref() == Some(OF_CLIENT.as_bytes());
        assert!(
            is_of_client || !was_overwritten,
            "seed {seed}: a restore undid a write"
        );
    }
    *served.get() += 1;
}

#[test]
fn competing_restores_under_faults_never_serve_a_part_of_the_keys() {
    for seed in 1..=pick(2, 14, 200) {
        let mut world = started(seed, SECOND);
        let before = world.execute(transaction(BANK, &[], Timestamp::ZERO));
        let served = Shared::<u32>::default();
        world.has_trouble = true;
        world.at(world.now, Event::Trouble);
        let mut number = 0;
        while number < 60 || *served.get() == 0 {
            assert!(number < 600, "seed {seed}: no restore finishes");
            if number == 40 {
                world.make_peace();
            }
            // In peace a restore gets the time to finish before the next one replaces it.
            if (number < 40 && world.rng.chance(1, 3)) || number % 50 == 0 {
                world.spawn(|ranges| async move { drop(restore(ranges, number).await) });
            }
            world.spawn(|ranges| use_copy(ranges, served.clone(), seed));
            world.run_until(world.now + 100);
            number += 1;
        }
        let read = [Operation::Get("a".into())];
        let before = before.unwrap().at;
        let past = world.execute(transaction(COPY, &read, before));
        let is_refused = matches!(past, Err(RangedError::Refused(_, Refusal::History(_))));
        assert!(is_refused, "seed {seed}: {past:?}");
        // The oldest feed starts after the restore's own writes.
        let Err(RangedError::Refused(_, Refusal::History(oldest))) = world.watch(COPY, before)
        else {
            panic!("seed {seed}: a feed starts before the restore");
        };
        let transactions = world.watch(COPY, oldest).unwrap().transactions;
        let mut changes = transactions.iter().flat_map(|one| &one.changes);
        assert!(
            changes.all(|change| change.value == OF_CLIENT),
            "seed {seed}"
        );
        world.end();
    }
}

/// A cluster with corruption checks, in which every range has three replicas.
fn started_with_checks(seed: u64) -> World {
    let mut rng = Rng::new(seed);
    let mut settings = Settings::draw(&mut rng).checked();
    (settings.replicas, settings.history_ms) = (3, SECOND);
    let mut world = World::with_settings(settings, rng, false);
    (0..world.stores.len()).for_each(|store| world.start(store));
    world.create_keyspaces();
    world
}

/// The first store from `first` on whose engine has a live row that ends in `value`, and that row.
fn holder_of(world: &World, first: usize, value: &[u8]) -> Option<(usize, Bytes, Vec<u8>)> {
    let stores = (0..world.stores.len()).map(|place| (first + place) % world.stores.len());
    let mut rows = stores.filter_map(|store| {
        let (key, record) =
            world.find_row(store, |key, record| key[0] == 21 && record.ends_with(value))?;
        Some((store, key, record))
    });
    rows.next()
}

/// The corrupt replica is a follower or the leader.
#[test]
fn changed_value_is_found_and_repaired_on_any_replica() {
    for seed in 1..=pick(3, 9, 90) {
        let mut world = started_with_checks(seed);
        let put = [Operation::Put("a".into(), "sound".into())];
        world
            .execute(transaction(BANK, &put, Timestamp::ZERO))
            .unwrap();
        world.run_until(world.now + SECOND);
        let (store, key, mut record) = holder_of(&world, seed as usize, b"sound").unwrap();
        *record.last_mut().unwrap() = b'?';
        world.corrupt(store, key, record);
        world.wait_for(|world| {
            let is_repaired = holder_of(world, 0, b"soun?").is_none()
                && world
                    .find_row(store, |_, record| record.ends_with(b"sound"))
                    .is_some();
            let is_cleared = world
                .find_row(store, |key, _| key[0] == 21 && key[13..].starts_with(b"c/"))
                .is_none();
            (is_repaired && is_cleared)
                .then_some(())
                .ok_or(format!("seed {seed}: the replica is not repaired"))
        });
        assert!((0..world.stores.len()).any(|store| world.checks(store, "different") > 0));
        world.end();
    }
}

#[test]
fn corrupt_range_directory_is_repaired() {
    for seed in 1..=pick(2, 6, 60) {
        let mut world = started_with_checks(seed);
        world.run_until(world.now + SECOND);
        let store = seed as usize % world.stores.len();
        let is_next = |key: &[u8]| key[0] == 21 && &key[13..] == b"next";
        let (key, sound) = world.find_row(store, |key, _| is_next(key)).unwrap();
        let mut record = sound.clone();
        *record.last_mut().unwrap() ^= 0x80;
        world.corrupt(store, key, record);
        world.wait_for(|world| {
            let wrong = world.find_row(store, |key, record| {
                (is_next(key) && record != sound) || (key[0] == 21 && key[13..].starts_with(b"c/"))
            });
            wrong.map_or(Ok(()), |(key, _)| {
                Err(format!("seed {seed}: {key:?} remains"))
            })
        });
        assert!(world.find_row(store, |key, _| is_next(key)).is_some());
        world.end();
    }
}

/// A leader's tasks stand still in the middle of a deletion, until it leads again. The leader in between has served a later read.
#[test]
fn write_that_was_evaluated_in_an_earlier_term_changes_no_snapshot() {
    let changes_snapshot = || {
        let mut world = cluster(3, 1, 3);
        let range = world.stores[0].up.as_ref().unwrap().handle.groups()[1];
        lead(&mut world, MAP_GROUP, 1);
        lead(&mut world, range, 0);
        (0..20).any(|ms| {
            execute(
                &mut world,
                Operation::Put("k".into(), "v".into()),
                Timestamp::ZERO,
            );
            let deletion = transaction(
                BANK,
                &[Operation::DeleteSpan(Span::default())],
                Timestamp::ZERO,
            );
            let deleted = spawn(
                &world,
                0,
                |ranges| async move { ranges.execute(deletion).await },
            );
            world.run_until(world.now + ms);
            world.stores[0].up.as_mut().unwrap().tasks_paused_until = world.now + SECOND;
            lead(&mut world, range, 1);
            let read = transaction(BANK, &[Operation::Get("k".into())], Timestamp::ZERO);
            let (before, _) = ask_at(
                &mut world,
                1,
                |ranges| async move { ranges.execute(read).await },
            );
            lead(&mut world, range, 0);
            wait(&mut world, &deleted).unwrap();
            let after = execute(&mut world, Operation::Get("k".into()), before.at);
            value_in(&before) != value_in(&after)
        })
    };
    let with_bug = with_bug(Bug::OtherTermApplies, changes_snapshot);
    assert_eq!([changes_snapshot(), with_bug], [false, true]);
}
