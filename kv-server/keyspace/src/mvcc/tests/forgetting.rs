//! Commands that forget, among others. A lone member computes them, and writes blindly. Its log must lead to the same state in members
//! that read each former row, that compact at other times, and that crash or install snapshots.

use flotilla_proto::command::command::TxnOp;
use flotilla_proto::command::{Begin, Commit, Expire, Piece};
use flotilla_proto::etcdserverpb::{AlarmType, alarm_request::AlarmAction};
use raft_log::SnapshotRef;
use raft_log::vfs::sim::{CrashKind, SimFs};

use super::expiry::merge;
use super::large::TINY;
use super::maintenance::set;
use super::rows::{canonical_rows, content, engine_with, install_in, stored};
use super::*;
use crate::mvcc::check::KEY_BYTES_MAX;
use crate::state::live::is_map_row;
use crate::state::log_entry::Proposed;
use crate::state::rig::small_engine;
use crate::txn::{Life, Span, put_span, put_write};
use flotilla_machine::SnapshotState;

const KEYS: [&str; 9] = [
    ".m/a", ".m/a/", ".m/a/\0", ".m/a/1", ".m/a/2", ".m/b/1", ".m0/1", "a", "b",
];

/// Opens a member that may write blindly.
fn blind(map: Arc<MapEngine>, engine: Arc<dyn Engine>) -> Rig {
    let heard = Arc::<Heard>::default();
    let sinks = Sinks {
        events: heard.clone(),
        leases: Arc::new(NoLessor),
    };
    let options = KvOptions {
        compaction_step: 2,
        ..KvOptions::default()
    };
    let (machine, store) = LinearMachine::open(KeyspaceKind::Etcd, engine, options, sinks).unwrap();
    store.allow_forgetting(true);
    let machine = KvStateMachine::Linear(Box::new(machine));
    Rig {
        engine: map,
        machine,
        store,
        heard,
    }
}

fn lone(map: Arc<MapEngine>) -> Rig {
    blind(map.clone(), map)
}

fn on_disk(fs: &SimFs) -> Rig {
    let mut rig = blind(Arc::default(), small_engine(fs));
    rig.machine.linear().unwrap().set_limits(TINY);
    rig
}

/// Commits the first commands as the lone driver does. Returns their entries and outputs.
fn commit_some(rig: &mut Rig, commands: &[Bytes]) -> (Vec<Entry>, Vec<CommandOutput>) {
    let (machine, mut entries, mut outputs) =
        (rig.machine.linear().unwrap(), Vec::new(), Vec::new());
    if let Some(commit) = machine.compute_blind(&commands[0]) {
        let (index, term, kind, payload) = (
            commit.index,
            Term(1),
            EntryKind::Normal,
            commands[0].clone(),
        );
        outputs.push(Ok(commit.result()));
        machine.publish_blind(term, commit).unwrap();
        return (
            vec![Entry {
                index,
                term,
                kind,
                payload,
            }],
            outputs,
        );
    }
    if machine
        .compute(Term(1), commands, &mut entries, &mut outputs)
        .is_err()
    {
        machine.discard(commands).unwrap();
        (entries, outputs) = Default::default();
    }
    if outputs.is_empty() {
        let output = machine.compute_large((Term(1), &commands[0]), &mut entries, &|| 0);
        outputs.push(output.unwrap());
    }
    machine.publish().unwrap();
    (entries, outputs)
}

fn commit_one(rig: &mut Rig, command: Bytes) -> CommandOutput {
    commit_some(rig, &[command]).1.remove(0)
}

fn encode(op: Op) -> Bytes {
    Command::from(op).encode_to_vec().into()
}

fn commit(writes: &[(&str, Option<&str>)]) -> Bytes {
    let mut list = Vec::new();
    for (key, value) in writes {
        put_write(
            &mut list,
            key.as_bytes(),
            value.map(|value| (value.as_bytes(), Life::Unlimited)),
        );
    }
    let writes = list.into();
    TxnOp::Commit(Commit {
        writes,
        ..Commit::default()
    })
    .to_bytes()
}

fn random_value(rng: &mut StdRng) -> String {
    stretch(&rng.random_range(0..10_u32).pow(3).to_string())
        .repeat(1 + 4 * usize::from(rng.random_bool(0.1)))
}

fn random_writes(rng: &mut StdRng, has_lives: bool) -> Bytes {
    let (mut list, only_rows) = (Vec::new(), rng.random_bool(0.5));
    for key in KEYS
        .into_iter()
        .filter(|key| !only_rows || is_map_row(key.as_bytes()))
    {
        let (value, life) = match rng.random_range(0..if has_lives { 12 } else { 10 }) {
            0..2 => (Some(random_value(rng)), Life::Unlimited),
            2 => (None, Life::Unlimited),
            3..10 => continue,
            10 => (Some(random_value(rng)), Life::Until(5)),
            _ => (Some(random_value(rng)), Life::Lease(1)),
        };
        put_write(
            &mut list,
            key.as_bytes(),
            value.as_ref().map(|value| (value.as_bytes(), life)),
        );
    }
    list.into()
}

fn random_commands(rng: &mut StdRng, store: &Store) -> Vec<Bytes> {
    let (key, revision) = (KEYS[rng.random_range(0..KEYS.len())], store.revision());
    let mut commit = Commit::default();
    let op = match rng.random_range(0..30) {
        0..2 => put(key, &random_value(rng)),
        2 => delete(key, ""),
        3 => delete(key, ".m/b0"),
        4 => grant(1),
        5..8 => Op::LeaseRevoke(LeaseRevokeRequest { id: 1 }),
        8 => compact(revision - rng.random_range(0..3)),
        9..11 => {
            return vec![
                TxnOp::Expire(Expire {
                    now_ms: 9,
                    keys_max: 2,
                })
                .to_bytes(),
            ];
        }
        11..13 => {
            let old = RangeRequest { revision, ..all() };
            let mut success = vec![op(Request::RequestPut(put_request(key, "txn")))];
            success.extend(rng.random_bool(0.5).then(|| op(Request::RequestRange(old))));
            Op::Txn(TxnRequest {
                success,
                ..TxnRequest::default()
            })
        }
        13..16 => {
            let (nonce, writes) = (7, random_writes(rng, false));
            (commit.nonce, commit.pieces) = (nonce, 1);
            let piece = Piece {
                nonce,
                writes,
                ..Piece::default()
            };
            let all = [
                TxnOp::Begin(Begin { nonce, member: 1 }),
                TxnOp::Piece(piece),
                TxnOp::Commit(commit),
            ];
            return all.iter().map(TxnOp::to_bytes).collect();
        }
        choice => {
            let (mut keys, mut deleted) = (Vec::new(), Vec::new());
            let seen = store.get(b".m/a").unwrap().map_or(0, |kv| kv.mod_revision);
            put_span(&mut keys, seen.cast_unsigned(), b".m/a", b"");
            if choice == 16 {
                Span {
                    from: bytes(".m/a/"),
                    to: Some(bytes(".m/a0")),
                    number: 0,
                }
                .encode(&mut deleted);
            }
            (commit.revision, commit.keys, commit.deleted) =
                (revision, keys.into(), deleted.into());
            commit.writes = random_writes(rng, choice == 17);
            return vec![TxnOp::Commit(commit).to_bytes()];
        }
    };
    vec![encode(op)]
}

fn apply(rig: &mut Rig, entries: &[Entry]) {
    let done = entries.partition_point(|entry| entry.index <= rig.machine.applied().index);
    rig.machine
        .apply(&entries[done..], None, &mut Vec::new())
        .unwrap();
}

fn install_on_disk(fs: &SimFs, from: &Rig) -> Rig {
    let (mut to, applied) = (on_disk(fs), from.machine.applied());
    let snapshot = SnapshotRef {
        index: applied.index,
        term: applied.term,
        number: 1,
        content_len: 0,
        content_crc: 0,
        membership: Bytes::new(),
    };
    let content = Box::new(std::io::Cursor::new(content(from)));
    to.machine.begin_install(&snapshot, content).unwrap();
    while !to.machine.install_step().unwrap() {}
    to.store.engine().persist().unwrap();
    to
}

/// The rows of an earlier release, whose maps have their long values apart.
fn old_maps() -> Rig {
    let mut rig = Rig::new();
    let puts = KEYS.map(|key| put(key, &stretch("long")));
    rig.apply(&[&puts[..], &puts[2..4]].concat());
    Rig::on(engine_with(canonical_rows(&rig), stored(&rig).1))
}

fn copy(rig: &Rig, expires: bool) -> Arc<MapEngine> {
    let (tree, mark) = stored(rig);
    let engine = engine_with((*tree).clone(), mark);
    engine.2.store(expires, Ordering::Relaxed);
    engine
}

fn assert_reads_alike(one: &Rig, other: &Rig) {
    assert_eq!(one.store.state_hash(), other.store.state_hash());
    assert_eq!(one.store.hash_kv(0), other.store.hash_kv(0));
    let floor = one.store.compact_revision().max(1);
    let history = |rig: &Rig| rig.store.history(floor + 1, 1 << 20).unwrap().revisions;
    assert_eq!(history(one), history(other));
    for revision in floor..=one.store.revision() {
        let request = RangeRequest { revision, ..all() };
        assert_eq!(one.store.range(&request), other.store.range(&request));
    }
    let (counted, walked) = other.store.count_bytes().unwrap();
    assert_eq!(counted, walked);
}

/// Returns whether the lone member has written blindly.
fn check(seed: u64) -> bool {
    println!("seed {seed}");
    let rng = &mut StdRng::seed_from_u64(seed);
    let (first, expires) = (
        if seed.is_multiple_of(2) {
            Rig::new()
        } else {
            old_maps()
        },
        seed % 4 < 3,
    );
    // The reader compacts in step with the lone member, and the laggard seldom.
    let (mut lone_one, mut reader) = (lone(copy(&first, expires)), Rig::on(copy(&first, expires)));
    let (mut laggard, mut fs) = (Rig::on(copy(&first, true)), SimFs::new(seed));
    let mut crasher = if seed.is_multiple_of(2) {
        on_disk(&fs)
    } else {
        install_on_disk(&fs, &first)
    };
    let (mut log, mut was_blind) = (Vec::new(), false);
    for _ in 0..80 {
        let is_watched = lone_one.heard.has_watchers();
        (lone_one.heard.1).store(
            rng.random_bool(if is_watched { 0.5 } else { 0.1 }),
            Ordering::Relaxed,
        );
        let lists = (0..rng.random_range(1..4)).map(|_| random_commands(rng, &lone_one.store));
        let lists = lists.collect::<Vec<_>>().concat().into_iter();
        let lists = lists.map(|command| set_forgets(&command, rng.random()));
        let mut commands = &lists.collect::<Vec<_>>()[..];
        while !commands.is_empty() {
            let (entries, outputs) = commit_some(&mut lone_one, commands);
            commands = &commands[outputs.len()..];
            let mut replayed = Vec::new();
            reader.machine.apply(&entries, None, &mut replayed).unwrap();
            let mut computed = outputs.iter();
            assert!(
                replayed
                    .iter()
                    .all(|output| computed.any(|it| it == output))
            );
            log.extend(entries);
        }
        was_blind |= lone_one.store.counted_bytes().is_none();
        match rng.random_range(0..12) {
            0 => (lone_one, reader) = (lone(lone_one.engine), Rig::on(reader.engine)),
            1..4 => [&mut lone_one, &mut reader].into_iter().for_each(Rig::tick),
            4..9 => [&mut lone_one, &mut reader]
                .into_iter()
                .for_each(Rig::tick_until_compacted),
            _ => {}
        }
        merge(&lone_one, || rng.random_bool(0.5));
        assert!(content(&lone_one) == content(&reader));
        assert_reads_alike(&lone_one, &reader);
        if log.is_empty() || rng.random_bool(0.5) {
            continue;
        }
        let restored = install_in(Rig::new(), &lone_one, content(&lone_one));
        assert_reads_alike(&lone_one, &restored.unwrap());
        apply(&mut laggard, &log);
        apply(&mut crasher, &log);
        match rng.random_range(0..12) {
            0 => laggard.tick(),
            1 => {
                fs = fs.fork(seed);
                fs.crash(CrashKind::Power);
                crasher = on_disk(&fs);
                apply(&mut crasher, &log);
            }
            2 => {
                fs = SimFs::new(seed);
                crasher = install_on_disk(&fs, &laggard);
            }
            3..5 => crasher.store.engine().persist().unwrap(),
            _ => crasher.tick_until_compacted(),
        }
        assert_reads_alike(&lone_one, &laggard);
        assert_reads_alike(&lone_one, &crasher);
    }
    lone_one.machine.linear().unwrap().count_bytes().unwrap();
    assert_eq!(lone_one.store.counted_bytes(), reader.store.counted_bytes());
    was_blind
}

#[test]
fn random_logs_hash_and_back_up_alike_when_applied_blindly_and_when_reading() {
    let all = 0..flotilla_effort::pick(4, 40, 400);
    let chosen = flotilla_effort::number("FLOTILLA_SEED").map_or(all, |seed| seed..seed + 1);
    assert!(chosen.filter(|seed| check(*seed)).count() > 0);
}

/// Two members get the same commands, but only one is offered them as blind commits.
#[test]
fn blind_commits_have_the_outcomes_rows_and_marks_of_the_writer() {
    let mut taken = 0;
    for seed in 0..flotilla_effort::pick(20, 100, 1_000) {
        let rng = &mut StdRng::seed_from_u64(seed);
        let [mut short, mut general] = [(); 2].map(|()| lone(copy(&Rig::new(), seed % 2 == 0)));
        for _ in 0..40 {
            let (is_watched, compacts) = (rng.random_bool(0.03), rng.random_bool(0.3));
            for rig in [&mut short, &mut general] {
                rig.heard.1.store(is_watched, Ordering::Relaxed);
                if compacts {
                    rig.tick_until_compacted();
                }
            }
            let (store, mut keys) = (&general.store, Vec::new());
            let revision = (store.revision() - rng.random_range(0..3)).max(1);
            for key in KEYS.into_iter().filter(|_| rng.random_bool(0.2)) {
                let changed = store
                    .get(key.as_bytes())
                    .unwrap()
                    .map_or(0, |kv| kv.mod_revision);
                put_span(
                    &mut keys,
                    if changed <= revision {
                        changed.cast_unsigned()
                    } else {
                        1
                    },
                    key.as_bytes(),
                    b"",
                );
            }
            let (has_lives, reads_all) = (rng.random_bool(0.02), rng.random_bool(0.2));
            let (keys, writes) = (keys.into(), random_writes(rng, has_lives));
            let commands = match rng.random_bool(0.9) {
                true => vec![
                    TxnOp::Commit(Commit {
                        revision,
                        reads_all,
                        keys,
                        writes,
                        ..Commit::default()
                    })
                    .to_bytes(),
                ],
                false => random_commands(rng, store),
            };
            for command in commands {
                let command = set_forgets(&command, true);
                taken += usize::from(
                    short
                        .machine
                        .linear()
                        .unwrap()
                        .compute_blind(&command)
                        .is_some(),
                );
                let expected = commit_some(&mut general, &[set_forgets(&command, false)]);
                assert_eq!(commit_some(&mut short, &[command]), expected, "seed {seed}");
            }
            assert!(stored(&short) == stored(&general), "seed {seed}");
            let shown = |rig: &Rig| {
                (
                    rig.store.tally(),
                    rig.store.revision(),
                    rig.store.compact_revision(),
                    rig.store.counted_bytes(),
                )
            };
            assert_eq!(shown(&short), shown(&general), "seed {seed}");
        }
    }
    assert!(taken > 50, "{taken}");
}

#[test]
fn commit_that_a_replay_would_refuse_is_not_blind() {
    let mut rig = lone(Arc::default());
    commit_one(&mut rig, commit(&[(".m/a/1", Some("first"))])).unwrap();
    let long = format!(".m/a/{}", "k".repeat(KEY_BYTES_MAX));
    let is_blind = |rig: &mut Rig, keys: [&str; 2]| {
        let command = set_forgets(&commit(&keys.map(|key| (key, Some("")))), true);
        rig.machine
            .linear()
            .unwrap()
            .compute_blind(&command)
            .is_some()
    };
    for keys in [
        [".m/a/2", ".m/a/1"],
        [".m/a/1", ".m/a/1"],
        [".m/a/1", &long],
    ] {
        assert!(!is_blind(&mut rig, keys));
    }
    let (corrupt, begin) = (
        set(AlarmAction::Activate, AlarmType::Corrupt, 1, false),
        TxnOp::Begin(Begin {
            nonce: 7,
            member: 1,
        }),
    );
    let cleared = set(AlarmAction::Deactivate, AlarmType::Corrupt, 1, false);
    for (start, end) in [
        (encode(corrupt), encode(cleared)),
        (begin.to_bytes(), TxnOp::Discard(7).to_bytes()),
    ] {
        assert!(is_blind(&mut rig, [".m/a/1", ".m/a/2"]));
        commit_one(&mut rig, start).unwrap();
        assert!(!is_blind(&mut rig, [".m/a/1", ".m/a/2"]));
        commit_one(&mut rig, end).unwrap();
    }
}

#[test]
fn first_commit_of_a_run_frees_a_draft_that_the_last_one_has_left() {
    let engine: Arc<dyn Engine> = small_engine(&SimFs::new(1));
    let open = || blind(Arc::default(), Arc::clone(&engine));
    let (mut rig, row) = (
        open(),
        set_forgets(&commit(&[(".m/a/1", Some("value"))]), true),
    );
    commit_one(&mut rig, row.clone()).unwrap();
    let left = crate::state::draft::DraftKeys(rig.store.open().unwrap().keys, Index(1)).of(b"key");
    let changes = [(left.clone(), Change::Put(bytes("garbage")))].into();
    engine
        .write(EngineBatch {
            changes,
            mark: None,
        })
        .unwrap();
    commit_one(&mut open(), row).unwrap();
    assert_eq!(engine.get(&left).unwrap(), None);
}

#[test]
fn forgetting_commands_store_only_live_rows_and_restart_the_numbers_of_maps() {
    let mut rig = lone(Arc::default());
    for value in ["1", &stretch("long"), "3"] {
        let writes = [".m/a", ".m/a/1", ".m/a/2", "a"].map(|key| (key, Some(value)));
        commit_one(&mut rig, commit(&writes)).unwrap();
    }
    commit_one(&mut rig, commit(&[(".m/a/2", None)])).unwrap();
    assert_eq!(stored(&rig).0.len(), 3);
    for kv in rig.store.range(&all()).unwrap().kvs {
        let numbers = if is_map_row(&kv.key) { (4, 1) } else { (2, 3) };
        assert_eq!((kv.create_revision, kv.version), numbers);
    }
    assert_eq!(rig.store.finished_compact_revision(), 5);
    assert_eq!(
        (rig.machine.next_deadline(), rig.store.counted_bytes()),
        (None, None)
    );
    assert_eq!(
        lone(rig.engine).store.counted_bytes(),
        None,
        "an open does not count"
    );
}

#[test]
fn forgetting_deletion_after_a_watch_uncovers_no_version_and_all_history_goes() {
    let mut rig = lone(Arc::default());
    rig.heard.1.store(true, Ordering::Relaxed);
    for value in ["1", "2"] {
        let offered = set_forgets(&commit(&[(".m/a/1", Some(value))]), true);
        let (entries, _) = commit_some(&mut rig, &[offered]);
        assert!(
            !Proposed::decode(entries[0].payload.clone())
                .unwrap()
                .forgets
        );
    }
    assert_eq!(rig.store.get(b".m/a/1").unwrap().unwrap().version, 2);
    rig.heard.1.store(false, Ordering::Relaxed);
    commit_one(&mut rig, commit(&[(".m/a/1", None)])).unwrap();
    let restored = install_in(Rig::new(), &rig, content(&rig)).unwrap();
    assert_eq!(restored.read(".m/a/1", 0), Ok(None));
    rig.tick_until_compacted();
    assert_eq!(stored(&rig).0.len(), 0);
}

#[test]
fn history_from_a_forgotten_revision_is_compacted_also_after_an_install() {
    let mut rig = lone(Arc::default());
    commit_one(&mut rig, encode(put("a", "1"))).unwrap();
    for is_followed in [false, true] {
        if is_followed {
            rig.one(put("a", "2")).unwrap();
        }
        let restored = install_in(Rig::new(), &rig, content(&rig)).unwrap();
        for store in [&rig.store, &restored.store] {
            assert_eq!(store.history(2, 100).err(), Some(Error::Compacted));
            assert_eq!(
                store.history(3, 100).unwrap().revisions.len(),
                usize::from(is_followed)
            );
            assert_eq!(store.get_at(b"a", 2).unwrap().unwrap().value, "1");
        }
    }
}

#[test]
fn old_maps_are_written_blindly_once_their_long_values_are_inline() {
    let mut rig = lone(copy(&old_maps(), false));
    let is_apart = |key: &Bytes| key[0] == codec::VERSION && is_map_row(&key[codec::PREFIX..]);
    assert!(stored(&rig).0.keys().any(is_apart));
    commit_one(&mut rig, commit(&[(".m/a/1", Some("1"))])).unwrap();
    let hash = rig.store.state_hash();
    rig.tick_until_compacted();
    assert!(rig.store.state_hash() == hash && rig.store.counted_bytes().is_some());
    assert!(!stored(&rig).0.keys().any(is_apart));
    commit_one(&mut rig, commit(&[(".m/a/2", Some("1"))])).unwrap();
    assert_eq!(rig.store.counted_bytes(), None);
}

#[test]
fn overwritten_row_of_a_map_outlives_its_former_lease_and_deadline() {
    for life in [Life::Lease(1), Life::Until(5)] {
        let (mut rig, mut list) = (lone(Arc::default()), Vec::new());
        if life == Life::Lease(1) {
            commit_one(&mut rig, encode(grant(1))).unwrap();
        }
        put_write(&mut list, b".m/a/1", Some((b"1", life)));
        let writes = list.into();
        commit_one(
            &mut rig,
            TxnOp::Commit(Commit {
                writes,
                ..Commit::default()
            })
            .to_bytes(),
        )
        .unwrap();
        commit_one(&mut rig, commit(&[(".m/a/1", Some("2"))])).unwrap();
        drop(commit_one(
            &mut rig,
            encode(Op::LeaseRevoke(LeaseRevokeRequest { id: 1 })),
        ));
        commit_one(
            &mut rig,
            TxnOp::Expire(Expire {
                now_ms: 9,
                keys_max: 9,
            })
            .to_bytes(),
        )
        .unwrap();
        assert_eq!(rig.read(".m/a/1", 0), Ok(Some(bytes("2"))));
    }
}

#[test]
fn overwrites_and_deletions_of_long_rows_claim_the_space_of_their_history() {
    let claims = Arc::<crate::mvcc::SpaceClaims>::default();
    let mut rig = Rig::of(KeyspaceKind::Etcd, Arc::default(), KvOptions::default());
    rig.store.share_space(&claims);
    let (keys, long) = (
        [0, 1, 2].map(|n| format!(".m/rows/{n}")),
        "v".repeat(900_000),
    );
    assert!(is_map_row(keys[0].as_bytes()));
    rig.apply(&keys.each_ref().map(|key| put(key, &long)));
    claims.set_peers_free([(raft_log::NodeId(2), 0)].into());
    for value in [Some("short"), None] {
        let command = commit(&keys.each_ref().map(|key| (key.as_str(), value)));
        let refusal = rig.store.claim_space_for(&command, false).unwrap_err();
        assert!(matches!(refusal, Error::Full(_)), "{refusal}");
        rig.store.claim_space_for(&command, true).unwrap();
    }
}

#[test]
fn deletion_of_a_row_whose_key_is_too_long_to_exist_changes_nothing() {
    let mut rig = on_disk(&SimFs::new(1));
    commit_one(&mut rig, commit(&[(".m/rows/a", Some("1"))])).unwrap();
    for (bytes, revisions) in [(32_000, 1), (32_001, 0), (70_000, 0)] {
        let (key, before) = (
            format!(".m/rows/{}", "\0".repeat(bytes - 8)),
            rig.store.revision(),
        );
        commit_one(&mut rig, commit(&[(&key, None)])).unwrap();
        assert_eq!(rig.store.revision(), before + revisions, "{bytes} bytes");
    }
}
