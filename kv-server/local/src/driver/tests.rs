//! The lone driver on a simulated disk, with an engine in memory.

use std::sync::Arc;
use std::sync::mpsc::channel;

use bytes::Bytes;
use flotilla_engine::memory::MemoryEngine;
use flotilla_keyspace::mvcc::{CommandOutput, Retention, set_forgets};
use flotilla_keyspace::txn::{Commit, Life, TxnOp, put_write};
use flotilla_keyspace::{Error, Replica};
use flotilla_machine::HostError;
use flotilla_proto::command::{Command, LeaseGrant, command::Op};
use flotilla_proto::etcdserverpb::{DeleteRangeRequest, PutRequest};
use prost::Message;
use raft_log::GroupId;
use raft_log::vfs::SimFs;
use raft_log::vfs::sim::{CrashKind, Fault};

use super::{Local, LocalReplica, locked};
use crate::config::{Config, DATA_GROUP, Observers};
use crate::error::NodeError;
use crate::files::history::HistoryConfig;

const OTHER: GroupId = GroupId(2);

fn open(fs: &SimFs, engine: &MemoryEngine) -> Result<Arc<Local>, NodeError> {
    let simulated = Some((fs.shared(), Arc::new(engine.clone()) as _));
    let config = Config {
        simulated,
        alone: true,
        history: Some(HistoryConfig {
            retention: None,
            of_new: Retention::Bytes(0),
        }),
        ..Config::new("/data")
    };
    Local::open(&config, Box::new(|_| ()), &Observers::default())
}

fn other(local: &Local) -> Option<LocalReplica> {
    local
        .commit(DATA_GROUP, &local.registration("other"))
        .ok()?
        .ok()?;
    let registered = local.default_keyspace().keyspace().store.keyspaces();
    local.start_keyspace(&registered["other"]).ok()
}

fn encode(op: Op) -> Bytes {
    Command::from(op).encode_to_vec().into()
}

fn put(key: impl ToString, bytes: usize, lease: i64) -> Bytes {
    let (key, value) = (key.to_string().into(), vec![7; bytes].into());
    encode(Op::Put(PutRequest {
        key,
        value,
        lease,
        ..PutRequest::default()
    }))
}

fn row_key(key: usize) -> String {
    format!(".m/rows/{key}")
}

/// The commit of a map's row, which is blind if it comes alone.
fn row(key: usize, bytes: usize) -> Bytes {
    let mut writes = Vec::new();
    put_write(
        &mut writes,
        row_key(key).as_bytes(),
        Some((&vec![7; bytes], Life::Unlimited)),
    );
    let writes = writes.into();
    set_forgets(
        &TxnOp::Commit(Commit {
            writes,
            ..Commit::default()
        })
        .to_bytes(),
        true,
    )
}

fn has(local: &Local, group: GroupId, key: impl ToString) -> bool {
    let get = |it: LocalReplica| it.keyspace().store.get(key.to_string().as_bytes()).unwrap();
    local.replica(group).and_then(get).is_some()
}

fn hashes(local: &Local) -> [Option<u64>; 2] {
    [DATA_GROUP, OTHER]
        .map(|group| Some(local.replica(group)?.keyspace().store.state_hash().unwrap()))
}

/// Queues commands without the worker, and commits them in one turn.
fn together(
    local: &Local,
    commands: Vec<(GroupId, Bytes)>,
) -> Vec<Result<CommandOutput, HostError>> {
    let (sender, outcomes) = channel();
    for (group, payload) in commands {
        let sender = sender.clone();
        let reply = Box::new(move |outcome| sender.send(outcome).unwrap());
        local
            .queue
            .push(super::Command::new(group, payload, Some(reply)));
    }
    local.turn(locked(&local.state), |state| local.commit_queued(state));
    drop(sender);
    outcomes.iter().collect()
}

fn group_of(key: usize) -> GroupId {
    [DATA_GROUP, OTHER][key % 3 % 2]
}

/// Writes the keys from 0 on, singly and in batches, over several segments. Returns how many were acknowledged.
fn run(fs: &SimFs, engine: &MemoryEngine) -> usize {
    let Ok(local) = open(fs, engine) else {
        return 0;
    };
    let mut acknowledged = 0;
    for count in [1, 1, 1, 3, 1, 4, 1]
        .into_iter()
        .filter(|_| other(&local).is_some())
    {
        let commands =
            (acknowledged..acknowledged + count).map(|key| (group_of(key), row(key, 3_000)));
        let outcomes = match count {
            1 => Vec::from_iter(commands.map(|(group, command)| local.commit(group, &command))),
            _ => together(&local, commands.collect()),
        };
        if !outcomes.iter().all(|it| matches!(it, Ok(Ok(_)))) {
            break;
        }
        acknowledged += count;
    }
    drop(local.close());
    acknowledged
}

fn check_after_crash(fs: &SimFs, engine: &MemoryEngine, acknowledged: usize, case: u64) {
    let engine = match fs.file_len("/data/IDENTITY") {
        Ok(_) => engine.crash(case as usize % (engine.unpersisted() + 1)),
        // The open removes the files of an interrupted creation, and this engine has none.
        Err(_) => MemoryEngine::new(),
    };
    let local = open(fs, &engine).unwrap_or_else(|error| panic!("case {case}: {error}"));
    let found: Vec<_> = (0..13)
        .map(|key| has(&local, group_of(key), row_key(key)))
        .collect();
    let count = found.iter().take_while(|found| **found).count();
    assert!(
        count >= acknowledged && !found[count..].contains(&true),
        "case {case}: {acknowledged} acknowledged, {found:?}"
    );
    local
        .commit(DATA_GROUP, &put("after", 1, 0))
        .unwrap()
        .unwrap();
    local.close().unwrap();
}

#[test]
fn crash_at_any_file_call_keeps_the_first_writes_and_all_acknowledged_ones() {
    for kind in [CrashKind::Power, CrashKind::Process] {
        for calls in 0.. {
            let (fs, engine) = (SimFs::new(calls), MemoryEngine::new());
            fs.fail_after(calls);
            let (acknowledged, is_cut) = (run(&fs, &engine), fs.is_down());
            fs.crash(kind);
            check_after_crash(&fs, &engine, acknowledged, calls);
            if !is_cut {
                assert_eq!(acknowledged, 12);
                break;
            }
        }
    }
}

#[test]
fn any_failed_write_or_sync_and_then_a_power_loss_lose_nothing_acknowledged() {
    for fault in [Fault::Write, Fault::Sync] {
        for pass in 0.. {
            let (fs, engine) = (SimFs::new(pass), MemoryEngine::new());
            fs.fail_nth(fault, pass);
            let acknowledged = run(&fs, &engine);
            if fs.planned(fault) > 0 {
                assert!(pass > 5);
                break;
            }
            fs.crash(CrashKind::Power);
            check_after_crash(&fs, &engine, acknowledged, pass);
        }
    }
}

#[test]
fn command_that_fails_or_changes_nothing_is_not_logged() {
    let (fs, engine) = (SimFs::new(1), MemoryEngine::new());
    let local = open(&fs, &engine).unwrap();
    let position = || {
        (
            local.default_keyspace().status().last_index.0,
            local.dir.log.stats().syncs,
        )
    };
    let absent = encode(Op::DeleteRange(DeleteRangeRequest {
        key: "absent".into(),
        ..DeleteRangeRequest::default()
    }));
    let before = position();
    assert_eq!(
        local
            .commit(DATA_GROUP, &put("a", 1, 9))
            .unwrap()
            .unwrap_err(),
        Error::LeaseNotFound
    );
    local.commit(DATA_GROUP, &absent).unwrap().unwrap();
    assert_eq!(position(), before);

    let grant = encode(Op::LeaseGrant(LeaseGrant { id: 9, ttl: 1_000 }));
    let commands = [put("a", 1, 9), grant.clone(), absent, grant, put("b", 1, 9)];
    let outcomes = together(&local, commands.map(|it| (DATA_GROUP, it)).into());
    let succeeded: Vec<_> = outcomes.iter().map(|it| matches!(it, Ok(Ok(_)))).collect();
    assert_eq!(succeeded, [false, true, true, false, true]);
    assert_eq!(position(), (before.0 + 2, before.1 + 1));

    // An empty engine replays the log as Raft would. The other one has the computed rows.
    let reopen = |engine: MemoryEngine| {
        let copy = fs.fork(2);
        copy.crash(CrashKind::Power);
        open(&copy, &engine).unwrap()
    };
    let (computed, replayed) = (reopen(engine.reopen()), reopen(MemoryEngine::new()));
    assert!(has(&replayed, DATA_GROUP, "b"));
    assert_eq!(hashes(&replayed), hashes(&computed));
    computed.close().and(replayed.close()).unwrap();
    drop(local.close());
}

#[test]
fn batch_that_waits_for_space_is_invisible_until_the_log_has_it() {
    let (fs, engine) = (SimFs::new(1), MemoryEngine::new());
    let local = open(&fs, &engine).unwrap();
    local.worker.stop();
    fs.set_capacity(Some(0));
    let (sender, outcome) = channel();
    let reply = Box::new(move |outcome| sender.send(outcome).unwrap());
    // It needs a longer segment than the prepared one.
    local
        .default_keyspace()
        .propose(put("long", 100_000, 0), reply);
    local.work();
    assert!(outcome.try_recv().is_err() && !has(&local, DATA_GROUP, "long"));
    assert_eq!(
        local.commit(DATA_GROUP, &put("short", 1, 0)).unwrap_err(),
        HostError::NoSpace
    );
    assert!(local.release().is_err() && local.await_commit().is_err());

    fs.set_capacity(None);
    local.dir.log.drive().unwrap();
    local.work();
    outcome.try_recv().unwrap().unwrap().unwrap();
    assert!(has(&local, DATA_GROUP, "long"));
    local
        .commit(DATA_GROUP, &put("short", 1, 0))
        .unwrap()
        .unwrap();
    local.close().unwrap();
}

#[test]
fn caller_whose_own_command_waits_for_space_gets_its_outcome_once_the_log_has_it() {
    for (command, key) in [
        (row(1, 100_000), row_key(1)),
        (put("long", 100_000, 0), "long".to_owned()),
    ] {
        let (fs, engine) = (SimFs::new(1), MemoryEngine::new());
        let local = open(&fs, &engine).unwrap();
        local.worker.stop();
        local.commit(DATA_GROUP, &row(0, 1)).unwrap().unwrap();
        fs.set_capacity(Some(0));
        std::thread::scope(|threads| {
            let caller = threads.spawn(|| local.commit(DATA_GROUP, &command));
            while local.await_commit().is_ok() {
                assert!(!caller.is_finished());
                std::thread::yield_now();
            }
            assert_eq!(
                local.commit(DATA_GROUP, &row(2, 1)).unwrap_err(),
                HostError::NoSpace
            );
            assert!(!has(&local, DATA_GROUP, &key));
            fs.set_capacity(None);
            local.dir.log.drive().unwrap();
            local.work();
            caller.join().unwrap().unwrap().unwrap();
        });
        local.commit(DATA_GROUP, &row(2, 1)).unwrap().unwrap();
        assert!(has(&local, DATA_GROUP, &key));
        assert_eq!(local.default_keyspace().keyspace().store.revision(), 4);
        local.close().unwrap();
    }
}

#[test]
fn commands_during_a_hand_over_reach_the_successor_in_their_order() {
    let (fs, engine) = (SimFs::new(1), MemoryEngine::new());
    let local = open(&fs, &engine).unwrap();
    let (replica, (sender, forwarded)) = (local.default_keyspace(), channel());
    assert_eq!(local.release().unwrap().len(), 1);
    (0..2).for_each(|key| replica.propose(put(key, 1, 0), Box::new(drop)));
    local.forward_to(Box::new(move |_, payload, reply| {
        sender.send(payload).unwrap();
        reply(Err(HostError::Timeout));
    }));
    let forgetting = flotilla_keyspace::mvcc::set_forgets(&put(2, 1, 0), true);
    assert_eq!(
        local.commit(DATA_GROUP, &forgetting).unwrap_err(),
        HostError::Timeout
    );
    assert!(forwarded.try_iter().eq((0..3).map(|key| put(key, 1, 0))));
}

#[test]
fn commands_of_the_database_pass_a_full_queue() {
    let (fs, engine) = (SimFs::new(1), MemoryEngine::new());
    let local = open(&fs, &engine).unwrap();
    local.worker.stop();
    let replica = local.default_keyspace();
    (0..17).for_each(|key| replica.propose(put(key, 1 << 20, 0), Box::new(drop)));
    let refused = local.commit(DATA_GROUP, &put("late", 1, 0));
    assert_eq!(refused.unwrap_err(), HostError::Busy);
    let own = replica.own();
    ["a", "b"]
        .into_iter()
        .for_each(|key| own.propose(put(key, 1, 0), Box::new(drop)));
    let mut turn = Vec::new();
    local.queue.take(&mut turn);
    assert!(turn[0].payload == put("a", 1, 0) && turn[1].payload == put("b", 1, 0));
    local.close().unwrap();
}

#[test]
fn waker_that_panics_stops_the_database() {
    let (fs, engine) = (SimFs::new(1), MemoryEngine::new());
    let local = open(&fs, &engine).unwrap();
    local.worker.stop();
    (local.default_keyspace()).propose(put("a", 1, 0), Box::new(|_| panic!("of the program")));
    local.work();
    assert!(
        local
            .close()
            .unwrap_err()
            .to_string()
            .contains("of the program")
    );
}

#[test]
fn every_holder_of_the_commit_lock_passes_it_on() {
    let holders: [fn(&Local); 4] = [
        |local| local.await_commit().unwrap(),
        |local| local.shrink_log().unwrap(),
        |local| _ = local.work(),
        |local| _ = other(local).unwrap(),
    ];
    for (at, hold) in holders.into_iter().enumerate() {
        let (fs, engine) = (SimFs::new(1), MemoryEngine::new());
        let local = open(&fs, &engine).unwrap();
        // It has found the lock taken, and has no thread that would look again.
        let (sender, outcome) = channel();
        let reply = Box::new(move |outcome| sender.send(outcome).unwrap());
        local
            .queue
            .push(super::Command::new(DATA_GROUP, put("a", 1, 0), Some(reply)));
        hold(&local);
        let outcome = outcome.recv_timeout(std::time::Duration::from_secs(30));
        assert!(matches!(outcome, Ok(Ok(Ok(_)))), "holder {at}: {outcome:?}");
        local.close().unwrap();
    }
}
