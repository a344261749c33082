//! Clients write chains across two etcd keyspaces and a ranged one, under all faults, while stores cut. Each cut must be one instant.

use std::collections::BTreeMap;

use bytes::Bytes;
use flotilla_effort::pick;
use flotilla_keyspace::mvcc::KvStateMachine;
use flotilla_keyspace::ranged::{RangedKeyspaces as _, Transaction};
use flotilla_node::ranged::Cut;
use flotilla_proto::command::{Command, command::Op};
use flotilla_proto::etcdserverpb::PutRequest;
use multiraft::ranged::{Operation, Timestamp};
use multiraft::{HostHandle, reply};
use prost::Message;
use raft_log::vfs::sim::Rng;
use raft_log::{GroupId, Index};

use super::settings::{Settings, TROUBLE_MS};
use super::workload::BANK;
use super::world::{Event, World};
use crate::oracle::Shared;

pub(super) const LINEAR: [GroupId; 2] = [GroupId(2), GroupId(3)];
const CHAIN_WRITES: usize = 8;

/// The place of an acknowledged write.
#[derive(Debug)]
enum Place {
    Linear(usize, Bytes),
    Ranged(Timestamp),
}

/// Each operation with the events at which it began and ended.
#[derive(Default)]
struct History {
    events: u64,
    writes: Vec<(u64, u64, Place)>,
    cuts: Vec<(u64, u64, Cut)>,
}

fn event(history: &Shared<History>) -> u64 {
    history.get().events += 1;
    history.get().events
}

/// Returns whether the write was acknowledged.
pub(super) async fn put(host: &HostHandle<KvStateMachine>, group: GroupId, key: Bytes) -> bool {
    let op = Op::Put(PutRequest {
        key,
        ..PutRequest::default()
    });
    let (sender, response) = reply::channel();
    let command = Command::from(op).encode_to_vec().into();
    host.propose(group, command, Box::new(|done| sender.send(done)));
    matches!(response.await, Ok(Ok(Ok(_))))
}

impl World {
    fn start_chain(&mut self, history: &Shared<History>) {
        let targets = [(); CHAIN_WRITES].map(|()| self.rng.below(3) as usize);
        let Some(process) = self.any_process() else {
            return;
        };
        let (host, ranges, history) = (
            process.handle.clone(),
            process.ranges.clone(),
            history.clone(),
        );
        process.executor.spawner.run(async move {
            for target in targets {
                let began = event(&history);
                let key = Bytes::from(format!("chain-{began}"));
                let place = if let Some(group) = LINEAR.get(target) {
                    put(&host, *group, key.clone())
                        .await
                        .then_some(Place::Linear(target, key))
                } else {
                    let transaction = Transaction {
                        keyspace: BANK.to_owned(),
                        operations: [Operation::Put(key, Bytes::new())].into(),
                        id: None,
                        at: Timestamp::ZERO,
                        may_use_all: true,
                    };
                    ranges
                        .execute(transaction)
                        .await
                        .ok()
                        .map(|(done, _)| Place::Ranged(done.at))
                };
                let ended = event(&history);
                history
                    .get()
                    .writes
                    .extend(place.map(|place| (began, ended, place)));
            }
        });
    }

    fn start_cut(&mut self, history: &Shared<History>) {
        let Some(process) = self.any_process() else {
            return;
        };
        let (ranges, history) = (process.ranges.clone(), history.clone());
        process.executor.spawner.run(async move {
            let began = event(&history);
            let (cut, ended) = (ranges.cut(&LINEAR).await, event(&history));
            history
                .get()
                .cuts
                .extend(cut.ok().map(|cut| (began, ended, cut)));
        });
    }

    /// The term of each entry of a group, and the index at which each key was first written.
    fn log_of(&self, group: GroupId) -> (Vec<u64>, BTreeMap<Bytes, u64>) {
        let processes = self.stores.iter().filter_map(|store| store.up.as_ref());
        let applied = processes.map(|process| {
            (
                process.handle.status(group).unwrap().applied,
                &process.disk.log,
            )
        });
        let (last, log) = applied.max_by_key(|(applied, _)| *applied).unwrap();
        let (mut terms, mut keys) = (vec![0], BTreeMap::new());
        while terms.len() as u64 <= last.0 {
            for entry in log
                .entries(group, Index(terms.len() as u64)..last.next(), usize::MAX)
                .unwrap()
            {
                terms.push(entry.term.0);
                if let Ok(Command {
                    op: Some(Op::Put(put)),
                    ..
                }) = Command::decode(entry.payload)
                {
                    keys.entry(put.key).or_insert(entry.index.0);
                }
            }
        }
        (terms, keys)
    }
}

/// Returns the number of cuts.
fn run(seed: u64) -> usize {
    let mut rng = Rng::new(seed);
    let mut settings = Settings::draw(&mut rng);
    settings.linear = LINEAR.to_vec();
    let (mut world, history) = (
        World::with_settings(settings, rng, false),
        Shared::<History>::default(),
    );
    (0..world.stores.len()).for_each(|store| world.start(store));
    world.create_keyspaces();
    world.has_trouble = true;
    world.at(world.now, Event::Trouble);
    let end = world.now + TROUBLE_MS;
    while world.now < end {
        world.start_chain(&history);
        let pause = world.rng.below(40);
        world.run_until(world.now + pause);
        if world.rng.chance(1, 3) {
            world.start_cut(&history);
        }
    }
    world.make_peace();
    let before = history.get().cuts.len();
    for _ in 0..100 {
        world.run_until(world.now + 200);
        if history.get().cuts.len() > before + 2 {
            break;
        }
        world.start_cut(&history);
    }
    let (logs, history) = (
        LINEAR.map(|group| world.log_of(group)),
        std::mem::take(&mut *history.get()),
    );
    assert!(
        history.cuts.len() > before,
        "seed {seed}: no cut succeeds without faults"
    );
    for (began, ended, cut) in &history.cuts {
        for ((terms, _), position) in logs.iter().zip(&cut.positions) {
            assert_eq!(
                terms.get(position.index as usize),
                Some(&position.term),
                "seed {seed}: {cut:?} is not committed"
            );
        }
        let is_included = |place: &Place| match place {
            Place::Linear(target, key) => logs[*target].1[key] <= cut.positions[*target].index,
            Place::Ranged(at) => *at < cut.timestamp,
        };
        let (included, excluded): (Vec<_>, Vec<_>) = history
            .writes
            .iter()
            .partition(|write| is_included(&write.2));
        let earliest = included.iter().map(|write| write.0).fold(*began, u64::max);
        let latest = excluded.iter().map(|write| write.1).fold(*ended, u64::min);
        assert!(
            earliest < latest,
            "seed {seed}: {cut:?} has a write of event {earliest}, but not one of event {latest}"
        );
    }
    world.end();
    history.cuts.len()
}

#[test]
fn each_cut_is_one_instant_under_all_faults() {
    let first = std::env::var("FLOTILLA_SIM_FIRST").map_or(1, |first| first.parse().unwrap());
    let seeds = pick(1, 4, 400);
    let cuts: usize = (first..first + seeds).map(run).sum();
    eprintln!("{cuts} cuts in {seeds} seeds");
    assert!(cuts as u64 > 5 * seeds, "only {cuts} cuts succeeded");
}
