//! Reads without requests: they find what requests found when the snapshot was taken, from both ends, whatever happened since.

use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, Ordering};

use super::*;
use flotilla_engine::lsm::{LsmEngine, LsmOptions};
use flotilla_engine::memory::MemoryEngine;
use flotilla_machine::SnapshotState;
use flotilla_proto::mvccpb::KeyValue;
use raft_log::SnapshotRef;

const KEYS: u32 = 60;

/// With zeros in some, which are escaped.
fn key(number: u32) -> String {
    format!("{:02}{}", number / 2, ["", "\0"][number as usize % 2])
}

struct Plain {
    machine: KvStateMachine,
    store: Arc<Store>,
}

impl Plain {
    fn on(engine: Arc<dyn Engine>) -> Self {
        let options = KvOptions {
            count_worth_keys: 200,
            ..KvOptions::default()
        };
        Self::with(engine, options)
    }

    fn with(engine: Arc<dyn Engine>, options: KvOptions) -> Self {
        let sinks = Sinks {
            events: Arc::<Heard>::default(),
            leases: Arc::new(NoLessor),
        };
        let (mut machine, store) =
            KvStateMachine::open(KeyspaceKind::Etcd, engine, options, sinks).unwrap();
        machine.run_tasks_on(Arc::new(flotilla_machine::InlineTasks));
        Self { machine, store }
    }

    fn apply(&mut self, ops: Vec<Op>) {
        let first = self.machine.applied().index.0 + 1;
        let entries = (first..).zip(ops).map(|(index, op)| Entry {
            index: Index(index),
            term: Term(1),
            kind: EntryKind::Normal,
            payload: Command::from(op).encode_to_vec().into(),
        });
        let entries: Vec<_> = entries.collect();
        let mut outputs = Vec::new();
        self.machine.apply(&entries, None, &mut outputs).unwrap();
    }

    /// Some keys are written far more often than others.
    fn change(&mut self, rng: &mut StdRng) {
        let often = rng.random_range(0..KEYS);
        let ops = (0..rng.random_range(1..40)).map(|at| {
            let number = match rng.random_range(0..3) {
                0 => often,
                _ => rng.random_range(0..KEYS),
            };
            match rng.random_range(0..4) {
                0 => delete(&key(number), ""),
                _ => put(&key(number), &stretch(&(5 * at).to_string())),
            }
        });
        self.apply(ops.collect());
        if rng.random_bool(0.2) {
            let floor = self.store.compact_revision().max(1);
            let revision = rng.random_range(floor..=self.store.revision());
            self.apply(vec![compact(revision)]);
        }
        let context = TickContext {
            tick: 1,
            leading: None,
        };
        self.machine.tick(context, &mut Vec::new());
    }

    fn requested(&self, revision: i64) -> Vec<KeyValue> {
        let request = RangeRequest { revision, ..all() };
        self.store.range(&request).unwrap().kvs
    }
}

fn check(snapshot: &StoreSnapshot, all: &[KeyValue], rng: &mut StdRng) {
    for _ in 0..4 {
        let from = [String::new(), key(rng.random_range(0..KEYS))][rng.random_range(0..2)].clone();
        let to = rng
            .random_bool(0.7)
            .then(|| key(rng.random_range(0..KEYS + 2)));
        let (from, to) = (from.as_bytes(), to.as_deref().map(str::as_bytes));
        let is_inside = |kv: &&KeyValue| *kv.key >= *from && to.is_none_or(|to| *kv.key < *to);
        let wanted: Vec<_> = all.iter().filter(is_inside).cloned().collect();
        assert_eq!(snapshot.count(from, to).unwrap(), wanted.len() as u64);
        let (most, mut lent) = (rng.random_range(1..KEYS as usize), Vec::new());
        let scanned = snapshot.scan(from, to, |key, value| {
            lent.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            match lent.len() < most {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(()),
            }
        });
        let pairs = wanted.iter().map(|kv| (kv.key.clone(), kv.value.clone()));
        assert_eq!((scanned, lent), (Ok(()), pairs.take(most).collect()));
        let (mut front, mut back) = (Vec::new(), Vec::new());
        let mut walk = snapshot.range(from, to).map(Result::unwrap);
        let share = [0.0, 0.5, 0.9, 1.0][rng.random_range(0..4)];
        loop {
            let (next, end) = match rng.random_bool(share) {
                true => (walk.next(), &mut front),
                false => (walk.next_back(), &mut back),
            };
            let Some(next) = next else { break };
            end.push(next);
        }
        assert!(walk.next().is_none() && walk.next_back().is_none());
        front.extend(back.into_iter().rev());
        assert_eq!(front, wanted, "{from:?} {to:?} at {}", snapshot.revision());
    }
    let one = key(rng.random_range(0..KEYS));
    let wanted = all.iter().find(|kv| *kv.key == *one.as_bytes());
    assert_eq!(snapshot.get(one.as_bytes()).unwrap().as_ref(), wanted);
}

fn compare(engine: Arc<dyn Engine>, seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut plain = Plain::on(engine);
    let mut held = Vec::new();
    for _ in 0..40 {
        plain.change(&mut rng);
        let newest = plain.store.revision();
        let floor = plain.store.compact_revision().max(1);
        let revision = rng.random_range(floor..=newest);
        for wanted in [None, Some(revision)] {
            let snapshot = plain.store.snapshot(wanted).unwrap();
            assert_eq!(snapshot.revision(), wanted.unwrap_or(newest));
            let all = plain.requested(snapshot.revision());
            check(&snapshot, &all, &mut rng);
            held.push((snapshot, all));
        }
        for (snapshot, all) in &held {
            check(snapshot, all, &mut rng);
        }
        let now = plain.requested(0);
        let then = plain.requested(revision);
        for name in (0..KEYS).step_by(7).map(key) {
            let find = |all: &[KeyValue]| all.iter().find(|kv| kv.key == name).cloned();
            assert_eq!(plain.store.get(name.as_bytes()).unwrap(), find(&now));
            let value = plain.store.value(name.as_bytes(), &|| 0).unwrap();
            assert_eq!(value, find(&now).map(|kv| kv.value));
            let found = plain.store.get_at(name.as_bytes(), revision).unwrap();
            assert_eq!(found, find(&then));
        }
        if held.len() > 4 {
            held.swap_remove(rng.random_range(0..held.len()));
            held.swap_remove(rng.random_range(0..held.len()));
        }
    }
}

#[test]
fn snapshot_reads_what_a_request_read_when_it_was_taken() {
    compare(Arc::new(MemoryEngine::new()), 1);
    let dir = tempfile::tempdir().unwrap();
    let options = LsmOptions {
        memtable_bytes: 16 << 10,
        block_bytes: 512,
        table_bytes: 4 << 10,
        ..LsmOptions::default()
    };
    let engine = Arc::new(LsmEngine::open(dir.path(), options).unwrap());
    compare(Arc::clone(&engine) as Arc<dyn Engine>, 2);
    engine.close().unwrap();
}

#[test]
fn snapshot_of_a_revision_that_is_gone_or_to_come_is_refused() {
    let mut rig = Rig::new();
    rig.apply(&[put("a", "1"), put("a", "2"), put("b", "3"), compact(3)]);
    let refused = |revision| rig.store.snapshot(Some(revision)).unwrap_err();
    assert_eq!(refused(2), Error::Compacted);
    assert_eq!(refused(0), Error::Compacted);
    assert_eq!(refused(5), Error::FutureRevision);
    let snapshot = rig.store.snapshot(Some(3)).unwrap();
    assert_eq!(snapshot.count(b"", None).unwrap(), 1);
    assert_eq!(snapshot.range(b"b", Some(b"a")).count(), 0);
    assert_eq!(snapshot.count(b"b", Some(b"a")).unwrap(), 0);
}

/// Each batch gives all keys the same value. A reader that sees a batch at one key, in memory or not, sees it at all others.
#[test]
fn gets_beside_the_writer_never_go_back() {
    const BATCHES: u32 = 1_500;
    let mut plain = Plain::on(Arc::new(MemoryEngine::new()));
    let batch = |value: u32| (0..6).map(move |number| put(&key(number), &value.to_string()));
    plain.apply(batch(0).collect());
    let store = Arc::clone(&plain.store);
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                let mut newest = 0;
                while !is_over.load(Ordering::Relaxed) || newest < BATCHES {
                    for name in (0..6).map(key) {
                        let found = store.get(name.as_bytes()).unwrap().unwrap().value;
                        let found = std::str::from_utf8(&found).unwrap().parse().unwrap();
                        assert!(found >= newest, "{found} after {newest}");
                        newest = found;
                    }
                }
            });
        }
        for value in 1..=BATCHES {
            plain.apply(batch(value).collect());
        }
        is_over.store(true, Ordering::Relaxed);
    });
}

#[test]
fn keyspaces_of_one_engine_and_a_state_that_was_replaced_have_their_own_values() {
    let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::new());
    let first = KvOptions::default();
    let second = KvOptions {
        group: GroupId(2),
        ..first.clone()
    };
    let mut stores = [first, second].map(|options| Plain::with(Arc::clone(&engine), options));
    let read = |plain: &Plain, name: &str| {
        // The second time from memory.
        let found = [(); 2].map(|()| plain.store.get(name.as_bytes()).unwrap());
        assert_eq!(found[0], found[1]);
        found[0].as_ref().map(|kv| kv.value.clone())
    };
    for (plain, value) in stores.iter_mut().zip(["1", "2"]) {
        plain.apply(vec![put("a", value), put("b", value)]);
    }
    let [one, two] = &mut stores;
    assert_eq!(read(one, "a"), Some("1".into()));
    assert_eq!(read(two, "a"), Some("2".into()));
    one.apply(vec![delete("a", ""), put("b", "3")]);
    assert_eq!((read(one, "a"), read(one, "b")), (None, Some("3".into())));
    assert_eq!(read(two, "a"), Some("2".into()));

    let mut content = Vec::new();
    one.machine.cut().write(&mut content).unwrap();
    let applied = one.machine.applied();
    let snapshot = SnapshotRef {
        index: applied.index,
        term: applied.term,
        number: 1,
        content_len: content.len() as u64,
        content_crc: 0,
        membership: Bytes::new(),
    };
    let content = Box::new(std::io::Cursor::new(content));
    two.machine.begin_install(&snapshot, content).unwrap();
    while !two.machine.install_step().unwrap() {}
    assert_eq!((read(two, "a"), read(two, "b")), (None, Some("3".into())));
}

/// Commits puts with ascending keys.
fn put_all(rig: &mut Rig, puts: &[(&str, crate::txn::Life)]) {
    let mut writes = Vec::new();
    for (key, life) in puts {
        crate::txn::put_write(&mut writes, key.as_bytes(), Some((&b"v"[..], *life)));
    }
    let commit = crate::txn::Commit {
        writes: writes.into(),
        ..Default::default()
    };
    let mut entries = rig.entries(&[put("", "")]);
    entries[0].payload = crate::txn::TxnOp::Commit(commit).to_bytes();
    let mut outputs = Vec::new();
    rig.machine.apply(&entries, None, &mut outputs).unwrap();
    outputs.remove(0).unwrap();
}

#[test]
fn clock_that_was_far_ahead_hides_no_key_after_its_correction() {
    use crate::txn::Life::Until;
    let mut rig = Rig::new();
    put_all(&mut rig, &[("a", Until(10_000)), ("b", Until(600_000))]);
    let visible = |now_ms: u64| {
        let clock = &|| now_ms;
        let count = rig.store.snapshot_at_time(clock).unwrap().count(b"a", None);
        let values = [b"a", b"b"].map(|key| rig.store.value(key, clock).unwrap());
        assert_eq!(count.unwrap(), values.iter().flatten().count() as u64);
        values.map(|value| value.is_some())
    };
    assert_eq!(visible(9_000), [true, true]);
    assert_eq!(visible(3_600_000), [false, false]);
    assert_eq!(visible(9_000), [true, true]);
    // A short step back reveals nothing.
    assert_eq!(visible(10_000), [false, true]);
    assert_eq!(visible(9_000), [false, true]);
}

#[test]
fn reads_without_a_deadline_need_no_clock() {
    use crate::txn::Life::{Unlimited, Until};
    let (mut rig, clock) = (Rig::new(), &|| -> u64 { panic!("it reads the clock") });
    put_all(&mut rig, &[("a", Unlimited)]);
    rig.store.snapshot_at_time(clock).unwrap();
    put_all(&mut rig, &[("b", Until(1))]);
    assert!(rig.store.value(b"a", clock).unwrap().is_some());
    assert!(rig.store.get_at_time(b"a", clock).unwrap().is_some());
}

#[test]
fn count_omits_overdue_keys_in_ranges_of_any_length() {
    use crate::txn::Life::Until;
    let (mut rig, keys) = (Rig::new(), ["a", "b", "c", "d", "e", "f", "g", "h"]);
    let ends = [3, 9, 1, 2, 9, 9, 4, 9];
    let puts = Vec::from_iter(keys.into_iter().zip(ends.map(Until)));
    put_all(&mut rig, &puts);
    let snapshot = rig.store.snapshot_at_time(&|| 5).unwrap();
    for from in 0..keys.len() {
        for to in from + 1..=keys.len() {
            let count = snapshot.count(keys[from].as_bytes(), keys.get(to).map(|to| to.as_bytes()));
            let wanted = ends[from..to].iter().filter(|end| **end > 5).count();
            assert_eq!(count.unwrap(), wanted as u64, "{from}..{to}");
        }
    }
}
