//! A cluster without random faults, whose requests a test runs step by step.

use flotilla_keyspace::ranged::{RangedError, RangedKeyspaces as _};
use flotilla_node::ranged::Ranges;
use flotilla_proto::v1::CreateRequest;
use multiraft::ranged::{Done, Operation, Outcome, Timestamp};
use raft_log::GroupId;
use raft_log::vfs::sim::Rng;

use super::SECOND;
use super::scenarios::transaction;
use super::settings::{Settings, id_of, place_of};
use super::workload::BANK;
use super::world::World;
use crate::oracle::Shared;

/// Runs a request on the first store.
pub(super) fn ask<T: Send + 'static, F>(world: &mut World, request: impl FnOnce(Ranges) -> F) -> T
where
    F: Future<Output = Result<T, RangedError>> + Send + 'static,
{
    ask_at(world, 0, request)
}

pub(super) fn ask_at<T: Send + 'static, F>(
    world: &mut World,
    store: usize,
    request: impl FnOnce(Ranges) -> F,
) -> T
where
    F: Future<Output = Result<T, RangedError>> + Send + 'static,
{
    let outcome = spawn(world, store, request);
    wait(world, &outcome).unwrap()
}

/// Starts a task on a store.
pub(super) fn spawn<T: Send + 'static, F>(
    world: &World,
    store: usize,
    task: impl FnOnce(Ranges) -> F,
) -> Shared<Option<T>>
where
    F: Future<Output = T> + Send + 'static,
{
    let (process, outcome) = (world.stores[store].up.as_ref().unwrap(), Shared::new(None));
    let (task, for_task) = (task(process.ranges.clone()), outcome.clone());
    process.executor.spawner.run(async move {
        let done = task.await;
        *for_task.get() = Some(done);
    });
    outcome
}

pub(super) fn wait<T>(world: &mut World, outcome: &Shared<Option<T>>) -> T {
    world.wait_for(|_| outcome.get().take().ok_or("no response".to_owned()))
}

/// A keyspace on the first three stores. The others do not run yet.
pub(super) fn cluster(stores: usize, ranges: usize, replicas: u32) -> World {
    cluster_with(stores, ranges, replicas, &|_| {})
}

pub(super) fn cluster_with(
    stores: usize,
    ranges: usize,
    replicas: u32,
    change: &dyn Fn(&mut Settings),
) -> World {
    let mut rng = Rng::new(1);
    let mut settings = Settings {
        stores,
        voters: stores.min(3),
        history_ms: 10,
        balance_ms: 300,
        note_ms: SECOND,
        dead_ms: 20 * SECOND,
        sync_ms_max: 2,
        flush_ms_max: 2,
        catch_up_entries: 5_000,
        ..Settings::draw(&mut rng)
    };
    change(&mut settings);
    let mut world = World::with_settings(settings, rng, false);
    (0..stores.min(3)).for_each(|store| world.start(store));
    world.run_until(4 * SECOND);
    let request = CreateRequest {
        name: BANK.to_owned(),
        split_keys: (1..ranges).map(|nth| format!("k{nth:05}").into()).collect(),
        split_bytes: 1 << 20,
        replicas,
        history_seconds: 180,
        ..CreateRequest::default()
    };
    ask(
        &mut world,
        |ranges| async move { ranges.create(request).await },
    );
    world
}

pub(super) fn execute(world: &mut World, operation: Operation, at: Timestamp) -> Done {
    ask(world, |ranges| async move {
        ranges.execute(transaction(BANK, &[operation], at)).await
    })
    .0
}

pub(super) fn value_in(done: &Done) -> Option<&[u8]> {
    match &done.outcomes[0] {
        Outcome::Found(found) => found.pairs.first().map(|(_, value)| value),
        _ => None,
    }
}

/// Transfers the leadership of a group, without any task.
pub(super) fn lead(world: &mut World, group: GroupId, store: usize) {
    world.wait_for(|world| {
        let handle = |store: usize| &world.stores[store].up.as_ref().unwrap().handle;
        match handle(store).leader(group) {
            Some((_, true)) => return Ok(()),
            Some((leader, false)) => handle(place_of(leader)).transfer(group, id_of(store)),
            None => {}
        }
        Err(format!("store {store} does not lead {group}"))
    });
}
