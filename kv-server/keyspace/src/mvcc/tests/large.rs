//! Commands that touch many keys, on the real engine with tiny limits. The reference applies each in one batch in memory.

use std::path::Path;
use std::time::Duration;

use flotilla_effort::pick;
use flotilla_machine::Pause;
use flotilla_machine::SnapshotState;
use raft_log::SnapshotRef;
use raft_log::vfs::Vfs;
use raft_log::vfs::sim::{CrashKind, SimFs};

use super::*;
use crate::state::rig::{Queue, small_engine};
use crate::state::snapshot::Content;
use crate::state::spill::{KEY_COST, Limits};
use crate::watch::KeyRange;
use flotilla_engine::lsm::LsmEngine;

pub(super) const KEYS: usize = 40;
pub(super) const TINY: Limits = Limits {
    batch: 8 * KEY_COST,
    spill: 3 * KEY_COST,
    spill_on_full_disk: 4 * KEY_COST,
    record_bytes: 400,
    response_bytes: 16 << 20,
};

pub(super) struct Case {
    pub(super) name: &'static str,
    pub(super) kind: KeyspaceKind,
    pub(super) setup: Vec<Op>,
    pub(super) command: Op,
    /// It changes many keys, and does not only read them.
    pub(super) spills: bool,
}

pub(super) struct Member {
    pub(super) fs: SimFs,
    pub(super) engine: Arc<LsmEngine>,
    pub(super) rig: Rig,
    queue: Arc<Queue>,
    tick: u64,
}

impl Member {
    pub(super) fn open(kind: KeyspaceKind, fs: SimFs, limits: Limits) -> Self {
        let (engine, queue) = (small_engine(&fs), Arc::<Queue>::default());
        let mut rig = Rig::through(kind, Arc::default(), engine.clone(), KvOptions::default());
        let KvStateMachine::Linear(machine) = &mut rig.machine else {
            unreachable!()
        };
        machine.set_limits(limits);
        machine.run_large_on(queue.clone());
        Self {
            fs,
            engine,
            rig,
            queue,
            tick: 0,
        }
    }

    pub(super) fn install(kind: KeyspaceKind, from: &Rig) -> Self {
        let (mut to, applied) = (
            Self::open(kind, SimFs::new(2), TINY),
            from.machine.applied(),
        );
        let snapshot = SnapshotRef {
            index: applied.index,
            term: applied.term,
            number: 1,
            content_len: 0,
            content_crc: 0,
            membership: Bytes::new(),
        };
        let content = Box::new(std::io::Cursor::new(content(from)));
        to.rig.machine.begin_install(&snapshot, content).unwrap();
        while !to.rig.machine.install_step().unwrap() {}
        to
    }

    /// Runs the waiting jobs, and lets time pass.
    pub(super) fn pass(&mut self) {
        self.queue.run_all();
        self.tick += 50;
        let (tick, leading) = (self.tick, None);
        (self.rig.machine).tick(TickContext { tick, leading }, &mut Vec::new());
        assert!(self.rig.machine.take_failure().is_none());
    }

    /// Does what the host does in one turn.
    pub(super) fn turn(&mut self, entries: &[Entry]) -> Vec<CommandOutput> {
        let (machine, mut outputs) = (&mut self.rig.machine, Vec::new());
        let done = entries.partition_point(|entry| entry.index <= machine.applied().index);
        if machine.pause().is_none() && done < entries.len() {
            (machine.apply_some(&entries[done..], None, &mut outputs, &|| false)).unwrap();
        }
        outputs
    }

    fn drive(&mut self, entries: &[Entry]) -> Vec<CommandOutput> {
        let mut outputs = Vec::new();
        for _ in 0..12 {
            outputs.extend(self.turn(entries));
            self.pass();
        }
        outputs
    }

    fn settle(&mut self) {
        while self.rig.machine.next_deadline().is_some() {
            assert!(self.tick < 100_000, "the upkeep does not end");
            self.pass();
        }
        self.engine.persist().unwrap();
    }

    fn tables(&self) -> usize {
        let names = self.fs.list(Path::new("engine/4")).unwrap();
        names.iter().filter(|name| name.ends_with(".tab")).count()
    }
}

pub(super) fn hash(rig: &Rig) -> u64 {
    let (counted, walked) = rig.store.count_bytes().unwrap();
    assert_eq!(counted, walked);
    rig.store.state_hash().unwrap()
}

pub(super) fn content(rig: &Rig) -> Vec<u8> {
    let mut content = Vec::new();
    rig.machine.cut().write(&mut content).unwrap();
    content
}

/// The rows of a snapshot, with one for each revision: members differ in how they batch them.
fn snapshot_rows(rig: &Rig) -> Vec<String> {
    let (content, mut rows) = (content(rig), Vec::new());
    let (mut content, meta) = Content::open(&content[..]).unwrap();
    while let Some((table, key, record)) = content.next().unwrap() {
        if table == codec::REVISION {
            assert_eq!(key.len(), 8, "earlier releases know no parts");
            let all = crate::state::revisions::decode_revisions(record).unwrap();
            let kept = all.iter().filter(|one| one.0 >= meta.compact);
            rows.extend(kept.map(|one| format!("{one:?}")));
        } else {
            rows.push(format!("{table} {key:?} {record:?}"));
        }
    }
    rows
}

impl Case {
    /// A member and the reference after the setup, and the command, forwarded twice, between two small ones.
    fn start(&self, limits: Limits) -> (Member, Rig, Vec<Entry>) {
        let mut member = Member::open(self.kind, SimFs::new(1), limits);
        let mut reference = Rig::of(self.kind, Arc::default(), KvOptions::default());
        assert_eq!(member.rig.apply(&self.setup), reference.apply(&self.setup));
        let command = || self.command.clone();
        let mut entries = reference.entries(&[grant(901), command(), command(), grant(902)]);
        let origin = Origin {
            member: NodeId(2),
            boot: 1,
            sequence: 1,
            lowest_open: 1,
        };
        for entry in &mut entries[1..3] {
            entry.payload = stamp(&origin, &entry.payload);
        }
        (member, reference, entries)
    }

    pub(super) fn check_result(&self) {
        let (name, (mut member, mut reference, entries)) = (self.name, self.start(TINY));
        let (backlog, leases) = (Backlog::default(), reference.store.leases());
        backlog.add(&entries, &reference.store);
        let mut outputs = member.turn(&entries);
        let before = hash(&member.rig);
        member.engine.persist().unwrap();
        let tables = member.tables();
        assert_eq!(member.turn(&entries), [], "{name}");
        assert_eq!(member.rig.machine.pause(), Some(Pause::Working), "{name}");
        member.pass();
        assert_eq!(member.tables() > tables, self.spills, "{name}");
        assert_eq!(hash(&member.rig), before, "{name}: visible too early");
        outputs.extend(member.drive(&entries));
        assert_eq!(outputs, applied(&mut reference, &entries), "{name}");
        assert_eq!(hash(&member.rig), hash(&reference), "{name}");
        for LeaseInfo { id, .. } in leases {
            let may_end = backlog.lock().as_ref().unwrap().may_end(id);
            assert_eq!(may_end, reference.store.lease(id).is_none(), "{name}");
        }
        let heard = |rig: &Rig| rig.heard.0.lock().unwrap().clone();
        assert_eq!(heard(&member.rig), heard(&reference), "{name}");

        let mut members = vec![member];
        let revision = reference.store.revision();
        for ops in [
            vec![],
            vec![compact(revision)],
            vec![put("z", ""), compact(revision + 1)],
        ] {
            members.push(Member::install(self.kind, &members[0].rig));
            reference.apply(&ops);
            reference.tick_until_compacted();
            let expected = (hash(&reference), snapshot_rows(&reference));
            for member in &mut members {
                member.rig.apply(&ops);
                member.settle();
                assert_eq!(
                    (hash(&member.rig), snapshot_rows(&member.rig)),
                    expected,
                    "{name}"
                );
            }
            if self.kind == KeyspaceKind::Consul {
                break;
            }
        }
    }

    pub(super) fn check_crashes(&self) {
        let (mut member, mut reference, mut entries) = self.start(TINY);
        let first = entries[0].index.0 - 1;
        let mut hashes = vec![hash(&reference)];
        for at in 0..=entries.len() {
            if at == entries.len() {
                entries.extend(reference.entries(&[compact(reference.store.revision())]));
            }
            applied(&mut reference, &entries[at..=at]);
            hashes.push(hash(&reference));
        }
        member.settle();
        member.fs.keep_images();
        member.drive(&entries);
        member.settle();
        let images = member.fs.take_images();
        let stride = (images.len() / pick(3, 10, usize::MAX)) | 1;
        for (at, image) in images.iter().enumerate().rev().step_by(stride) {
            for kind in [CrashKind::Process, CrashKind::Power] {
                let (fs, case) = (image.fork(at as u64), (self.name, at, kind));
                fs.crash(kind);
                let mut member = Member::open(self.kind, fs, TINY);
                let done = member.rig.machine.applied().index.0 - first;
                assert_eq!(hash(&member.rig), hashes[done as usize], "{case:?}");
                member.drive(&entries);
                member.settle();
                assert_eq!(Some(&hash(&member.rig)), hashes.last(), "{case:?}");
            }
        }
    }

    pub(super) fn check_full_disk(&self) {
        let (name, (mut member, mut reference, entries)) = (self.name, self.start(TINY));
        let mut outputs = member.turn(&entries);
        member.settle();
        let (before, tables) = (hash(&member.rig), member.tables());
        member.fs.set_capacity(Some(1));
        assert_eq!(member.drive(&entries), [], "{name}");
        member.turn(&entries);
        assert_eq!(member.rig.machine.pause(), Some(Pause::Starved), "{name}");
        assert!(member.engine.out_of_space(), "{name}");
        assert_eq!(
            (hash(&member.rig), member.tables()),
            (before, tables),
            "{name}"
        );
        let large = member.rig.machine.applied().index.next();
        member.fs.set_capacity(None);
        outputs.extend(member.drive(&entries));
        assert_eq!(outputs, applied(&mut reference, &entries), "{name}");
        assert_eq!(hash(&member.rig), hash(&reference), "{name}");
        assert!(!member.engine.out_of_space(), "{name}");

        // A replay could lack space, so the command is durable before it has an output.
        let (mut member, _, _) = self.start(TINY);
        applied(&mut member.rig, &entries);
        assert!(member.rig.machine.durable_index() >= large, "{name}");
    }
}

fn applied(rig: &mut Rig, entries: &[Entry]) -> Vec<CommandOutput> {
    let mut outputs = Vec::new();
    rig.machine.apply(entries, None, &mut outputs).unwrap();
    outputs
}

fn removal(key: &str, end: &str) -> DeleteRangeRequest {
    DeleteRangeRequest {
        key: bytes(key),
        range_end: bytes(end),
        prev_kv: true,
    }
}

fn txn(requests: impl IntoIterator<Item = Request>) -> Op {
    Op::Txn(TxnRequest {
        success: requests.into_iter().map(op).collect(),
        ..TxnRequest::default()
    })
}

/// The keys have two interleaved leases, and both short and long values.
fn case(name: &'static str, spills: bool, command: Op) -> Case {
    let key = |n: usize| {
        Op::Put(PutRequest {
            lease: (n % 3) as i64,
            ..put_request(
                &format!("k{:02}", n * 7 % KEYS),
                &stretch(&"v".repeat(n % 5)),
            )
        })
    };
    let setup = [grant(1), grant(2)]
        .into_iter()
        .chain((0..KEYS + 9).map(key));
    Case {
        name,
        kind: KeyspaceKind::Etcd,
        setup: setup.collect(),
        command,
        spills,
    }
}

fn cases() -> Vec<Case> {
    use Request::{RequestDeleteRange as Delete, RequestPut as Put, RequestRange as Range};
    let items = [1, 2].map(|id| lease_expire::Item {
        id,
        granted_index: id.unsigned_abs(),
    });
    let mixed = [
        Put(put_request("m", &stretch("long"))),
        Delete(removal("k20", "l")),
        Range(all()),
        Delete(removal("k05", "k30")),
        Range(RangeRequest {
            revision: 30,
            ..all()
        }),
        Range(point("m")),
        Put(put_request("k00", "1")),
    ];
    let reads = (0..240).map(|n| {
        Range(RangeRequest {
            sort_order: n % 3,
            sort_target: n % 5,
            limit: if n / 15 % 2 == 0 { 0 } else { 3 },
            keys_only: n / 30 % 2 == 0,
            min_mod_revision: i64::from(n / 60 % 2) * 20,
            revision: i64::from(n / 120) * 45,
            ..all()
        })
    });
    let compare = TxnRequest {
        compare: vec![Compare {
            range_end: bytes("l"),
            ..value_compare("k", CompareResult::Less, "w")
        }],
        success: vec![op(Put(put_request("m", "1")))],
        failure: Vec::new(),
    };
    let puts = (0..70)
        .rev()
        .map(|n| Put(put_request(&format!("k{n:02}"), "new")));
    let flat = (0..=crate::state::flat_txn::DECODED_ITEMS_MAX).map(|n| match n % 8 {
        0 => Put(put_request(&format!("k{n:02}"), "new")),
        _ => Delete(DeleteRangeRequest {
            prev_kv: false,
            ..removal(&format!("k{n:02}"), "")
        }),
    });
    vec![
        case("delete", true, delete("k", "l")),
        case(
            "previous values",
            true,
            Op::DeleteRange(removal("k03", "\0")),
        ),
        case("transaction", true, txn(mixed)),
        case("many puts", true, txn(puts)),
        case("encoded", true, txn(flat)),
        case(
            "revoke",
            true,
            Op::LeaseRevoke(LeaseRevokeRequest { id: 2 }),
        ),
        case(
            "expiry",
            true,
            Op::LeaseExpire(LeaseExpire {
                items: items.into(),
            }),
        ),
        case("reads", false, txn(reads)),
        case("nested compare", false, txn([Request::RequestTxn(compare)])),
    ]
}

#[test]
fn large_command_runs_off_the_host_thread_with_the_result_of_one_batch() {
    cases().iter().for_each(Case::check_result);
}

#[test]
fn crash_during_a_large_command_or_its_compaction_leaves_all_or_nothing() {
    (cases().iter().filter(|case| case.spills)).for_each(Case::check_crashes);
}

#[test]
fn large_command_without_disk_space_waits_and_then_applies() {
    (cases().iter().filter(|case| case.spills)).for_each(Case::check_full_disk);
}

#[test]
fn large_command_whose_manifest_finds_no_space_stays_in_the_log() {
    let (mut member, mut reference, entries) = cases()[0].start(TINY);
    member.turn(&entries);
    member.turn(&entries);
    member.pass();
    // Another group's row has to be flushed with it.
    let changes = BTreeMap::from([(bytes("other"), Change::Put(bytes("row")))]);
    member
        .engine
        .write(EngineBatch {
            changes,
            mark: None,
        })
        .unwrap();
    member.fs.set_capacity(Some(1));
    let (machine, mut outputs) = (&mut member.rig.machine, Vec::new());
    assert_eq!(machine.pause(), None);
    machine
        .apply_some(&entries[1..], None, &mut outputs, &|| true)
        .unwrap();
    assert_eq!(
        (outputs.len(), machine.durable_index()),
        (1, entries[0].index)
    );
    let fs = member.fs.fork(1);
    fs.crash(CrashKind::Power);
    fs.set_capacity(None);
    let mut member = Member::open(KeyspaceKind::Etcd, fs, TINY);
    member.drive(&entries);
    applied(&mut reference, &entries);
    assert_eq!(hash(&member.rig), hash(&reference));
}

/// Damages each page of the history in turn. A snapshot is right or fails, and succeeds where only compacted rows are lost.
#[test]
fn damage_in_compacted_history_does_not_block_a_snapshot() {
    let case = &cases()[0];
    for is_finished in [true, false] {
        let (mut member, mut reference, _) = case.start(Limits::default());
        let value = |n: usize| stretch(&"v".repeat(n % 5));
        let mut apply = |member: &mut Member, op: Op| {
            assert_eq!(member.rig.one(op.clone()), reference.one(op));
        };
        (0..80).for_each(|n| apply(&mut member, put(&format!("k{:02}", n % 2 * 20), &value(n))));
        member.settle();
        let floor = member.rig.store.revision();
        for op in [
            put("k20", "new"),
            delete("k19", "k23"),
            put("k21", "again"),
            compact(floor + 1),
        ] {
            apply(&mut member, op);
        }
        if is_finished {
            member.settle();
        }
        member.engine.persist().unwrap();
        reference.tick_until_compacted();
        let (expected, mut passed) = ((hash(&reference), snapshot_rows(&reference)), 0);
        let names = member.fs.list(Path::new("engine/4")).unwrap();
        for name in names.iter().filter(|name| name.ends_with(".tab")) {
            let (fs, path) = (member.fs.fork(1), Path::new("engine/4").join(name));
            fs.crash(CrashKind::Process);
            let damaged = Member::open(case.kind, fs, TINY);
            (40..44).for_each(|at| damaged.fs.corrupt(&path, at, 0x55).unwrap());
            let is_written = damaged.rig.machine.cut().write(&mut Vec::new()).is_ok();
            if is_written && damaged.rig.store.count_bytes().is_err() {
                let mut copy = Member::install(case.kind, &damaged.rig);
                copy.settle();
                assert_eq!(
                    (hash(&copy.rig), snapshot_rows(&copy.rig)),
                    expected,
                    "{name}"
                );
                passed += 1;
            }
        }
        assert!(passed >= 2, "{is_finished}: {passed} of {}", names.len());
    }
}

#[test]
fn moderate_deletion_on_a_full_disk_applies_in_memory() {
    let limits = Limits {
        spill_on_full_disk: 1 << 20,
        ..TINY
    };
    let (mut member, mut reference, entries) = cases()[0].start(limits);
    member.fs.set_capacity(Some(1));
    assert_eq!(member.drive(&entries), applied(&mut reference, &entries));
}

#[test]
fn small_commands_on_a_full_disk_wait_before_the_engine_refuses_them() {
    let mut member = Member::open(KeyspaceKind::Etcd, SimFs::new(1), TINY);
    member.fs.set_capacity(Some(1));
    let entries = member.rig.entries(&vec![put("k", &"v".repeat(20_000)); 40]);
    let done = entries
        .chunks(1)
        .take_while(|one| member.turn(one).len() == 1)
        .count();
    assert_eq!(member.rig.machine.pause(), Some(Pause::Full));
    member.fs.set_capacity(None);
    while member.engine.step(Duration::from_secs(60)).unwrap() {}
    assert_eq!(done + member.drive(&entries).len(), 40);
}

#[test]
fn oversized_response_is_refused_by_the_proposer_or_else_dropped_with_the_same_state() {
    let limits = Limits {
        response_bytes: 2_000,
        ..TINY
    };
    for case in cases() {
        let returns_keys = ["previous values", "transaction", "reads"].contains(&case.name);
        let (mut member, mut reference, entries) = case.start(limits);
        let (store, command) = (&member.rig.store, &case.command);
        assert_eq!(store.may_exceed_response(command, 2_000), returns_keys);
        assert_eq!(store.check_response(command, 2_000).is_err(), returns_keys);
        assert!(store.check_response(command, 16 << 20).is_ok());
        assert_eq!(
            member.drive(&entries)[1].is_err(),
            returns_keys,
            "{}",
            case.name
        );
        applied(&mut reference, &entries);
        assert_eq!(hash(&member.rig), hash(&reference), "{}", case.name);
    }
}

#[test]
fn large_revision_is_read_in_pieces_or_for_its_watchers() {
    let (mut member, _, entries) = cases()[0].start(TINY);
    member.drive(&entries);
    let (store, revision) = (&member.rig.store, member.rig.store.revision());
    let whole = store.history(revision, 0).unwrap().revisions.remove(0);
    let (mut from, mut events) = ((revision, 0), Vec::new());
    while from.0 == revision {
        let piece = store.excerpt(from, (0, 600), &mut |_| true).unwrap();
        assert_eq!(piece.history.revisions[0].events.len(), 5);
        events.extend_from_slice(&piece.history.revisions[0].events);
        from = (piece.history.next, piece.rest);
    }
    assert_eq!((events.len(), &events), (KEYS, &whole.events));

    let range = |key, end| KeyRange::of(bytes(key), bytes(end)).unwrap();
    let watchers = [(1, range("k07", "")), (2, range("k", "l"))];
    let watched = |from, watchers| store.watched(from, usize::MAX, watchers).unwrap();
    assert!(matches!(watched(2, &watchers), Watched::All(read) if read.next == revision));
    assert!(matches!(watched(revision, &watchers), Watched::TooMany(tokens) if tokens == [2]));
    let selected = watched(revision, &watchers[..1]);
    assert!(
        matches!(selected, Watched::Selected(read) if read.revisions[0].events == events[7..8])
    );
}
