//! A keyspace whose versions expire, and whose batches are prepared, against one that removes each version and prepares nothing.

use std::path::Path;
use std::time::Duration;

use flotilla_engine::expiry::{header, until};
use flotilla_engine::lsm::{LsmEngine, LsmOptions};
use raft_log::vfs::SimFs;

use super::rows::{content, install_in};
use super::*;
use crate::state::expiry::{canonical, floor_of, has_expired};
use crate::state::snapshot::Content;

/// A snapshot without the versions up to a number.
pub(super) struct Skipping(pub(super) Arc<dyn Snapshot>, pub(super) u64);

impl Snapshot for Skipping {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.0.as_ref().get(key)
    }
    fn range(&self, from: Bound<&[u8]>, to: Bound<&[u8]>) -> PairIter<'static> {
        let skipped = self.1;
        Box::new(self.0.range(from, to).filter(move |pair| {
            !pair
                .as_ref()
                .is_ok_and(|(_, record)| has_expired(record, skipped))
        }))
    }
    fn without_history(&self, _: &[u8], _: &[u8], until: u64) -> Option<Arc<dyn Snapshot>> {
        Some(Arc::new(Self(Arc::clone(&self.0), until)))
    }
}

fn expiring(map: Arc<MapEngine>) -> Rig {
    map.2.store(true, Ordering::Relaxed);
    // A walk takes several steps, so restarts and snapshots interrupt it.
    let options = KvOptions {
        compaction_step: 1,
        ..KvOptions::default()
    };
    Rig::with(map, options)
}

/// Drops the expired rows that `goes` selects, and returns their number.
pub(super) fn merge(rig: &Rig, mut goes: impl FnMut() -> bool) -> usize {
    let (tree, mark) = &mut *rig.engine.0.lock().unwrap();
    let floors = mark.as_ref().map(floor_of).unwrap_or_default();
    let before = tree.len();
    Arc::make_mut(tree).retain(|key, value| {
        let floor = floors
            .iter()
            .find(|floor| (&floor.from..&floor.to).contains(&key));
        let has_expired = floor.is_some_and(|floor| {
            floor
                .number(key, value)
                .is_some_and(|number| number <= floor.floor)
        });
        !(has_expired && goes())
    });
    before - tree.len()
}

fn assert_reads_alike(one: &Rig, other: &Rig) {
    assert_eq!(one.store.state_hash(), other.store.state_hash());
    let floor = one.store.compact_revision().max(1);
    let history = |rig: &Rig| rig.store.history(floor, 1 << 20).unwrap().revisions;
    assert_eq!(history(one), history(other));
    for revision in floor..=one.store.revision() {
        for request in [all(), point("a"), point("b"), point("c")] {
            let request = RangeRequest {
                revision,
                ..request
            };
            assert_eq!(one.store.range(&request), other.store.range(&request));
        }
        let backward = |rig: &Rig| {
            let snapshot = rig.store.snapshot(Some(revision)).unwrap();
            snapshot.range(b"", None).rev().collect::<Vec<_>>()
        };
        assert_eq!(backward(one), backward(other));
    }
    let (counted, walked) = one.store.count_bytes().unwrap();
    assert_eq!(counted, walked);
}

fn check(seed: u64) {
    println!("seed {seed}");
    let mut rng = StdRng::seed_from_u64(seed);
    // It starts with the rows of a format without expiry.
    let (mut plain, mut rig, mut is_installed) = (Rig::new(), Rig::new(), false);
    for round in 0..50 {
        let revision = plain.store.revision();
        let ops: Vec<_> = (0..rng.random_range(1..5))
            .map(|_| random_op(&mut rng, revision))
            .collect();
        let mut entries = rig.entries(&ops);
        if rng.random_range(0..4) == 0 {
            entries = rig.entries(&[put("lost", "1"), delete("a", "c")]);
            entries.iter_mut().for_each(|entry| entry.term = Term(2));
        }
        entries.truncate(rng.random_range(1..5));
        let before = rig.engine.0.lock().unwrap().clone();
        rig.machine.prepare(&entries);
        assert_eq!(*rig.engine.0.lock().unwrap(), before);
        assert_eq!(rig.store.revision(), revision);
        assert_eq!(rig.store.range(&all()), plain.store.range(&all()));
        assert_eq!(rig.apply(&ops), plain.apply(&ops));
        match rng.random_range(0..12) {
            _ if round == 5 => rig = expiring(rig.engine),
            0 if round > 5 => rig = expiring(rig.engine),
            1 if round > 20 && !std::mem::replace(&mut is_installed, true) => {
                rig = install_in(expiring(Arc::default()), &rig, content(&rig)).unwrap();
            }
            2..5 => rig.tick_until_compacted(),
            5..9 => rig.tick(),
            _ => {}
        }
        merge(&rig, || rng.random_range(0..3) == 0);
        assert_reads_alike(&rig, &plain);
    }
    for one in [&mut rig, &mut plain] {
        one.tick_until_compacted();
    }
    // The revision records differ, since a prepared batch may be only a part of its slice.
    let versions = |rig: &Rig| {
        let bytes = content(rig);
        let (mut rows, _) = Content::open(&bytes[..]).unwrap();
        let rows = std::iter::from_fn(|| rows.next().unwrap());
        rows.filter(|(table, ..)| *table == codec::VERSION)
            .collect::<Vec<_>>()
    };
    assert_eq!(versions(&rig), versions(&plain));
    merge(&rig, || true);
    let stored = |rig: &Rig| {
        rig.engine
            .0
            .lock()
            .unwrap()
            .0
            .keys()
            .filter(|key| key[0] == codec::VERSION)
            .count()
    };
    assert_eq!(stored(&rig), stored(&plain));
}

#[test]
fn expiry_and_prepared_batches_change_no_response_read_hash_or_snapshot() {
    seeds(150).for_each(check);
}

#[test]
fn keyspace_on_tables_reads_like_one_in_memory_and_compaction_frees_its_history() {
    let options = LsmOptions {
        table_bytes: 1024,
        block_bytes: 512,
        ..LsmOptions::default()
    };
    let engine = Arc::new(
        LsmEngine::open_stepped(SimFs::new(1).shared(), Path::new("engine"), options).unwrap(),
    );
    let mut rig = Rig::through(
        KeyspaceKind::Etcd,
        Arc::default(),
        engine.clone(),
        KvOptions::default(),
    );
    let (mut plain, mut rng) = (Rig::new(), StdRng::seed_from_u64(1));
    for round in 0..flotilla_effort::pick(40, 100, 1_000) {
        let ops = [(); 4].map(|()| random_op(&mut rng, plain.store.revision()));
        assert_eq!(rig.apply(&ops), plain.apply(&ops));
        rig.tick();
        engine.persist().unwrap();
        if round % 5 == 4 {
            assert_reads_alike(&rig, &plain);
            while engine.step(Duration::ZERO).unwrap() {}
        }
    }
    rig.one(delete("\0", "\0")).unwrap();
    rig.one(put("a", "1")).unwrap();
    rig.one(compact(rig.store.revision())).unwrap();
    rig.tick_until_compacted();
    engine.request_reclaim().unwrap();
    while engine.step(Duration::ZERO).unwrap() {}
    let history = engine
        .snapshot()
        .range(Bound::Unbounded, Bound::Excluded(&[codec::LATEST]));
    assert_eq!(history.count(), 1, "the record of the last revision");
}

#[test]
fn versions_with_the_fixed_headers_of_earlier_formats_read_and_hash_alike() {
    let (mut rig, mut plain) = (expiring(Arc::default()), Rig::new());
    let ops = [
        put("a", "1"),
        put("b", &stretch("long")),
        put("a", "2"),
        delete("a", "c"),
    ];
    assert_eq!(rig.apply(&ops), plain.apply(&ops));
    for (key, record) in Arc::make_mut(&mut rig.engine.0.lock().unwrap().0) {
        if let Some(until) = until(record).filter(|_| key[0] == codec::VERSION) {
            let long = canonical(record.clone(), &mut bytes::BytesMut::new()).unwrap();
            assert!(record.len() < 12);
            *record = [&header(until)[..], &long].concat().into();
        }
    }
    for ops in [&ops[..], &[compact(5)]] {
        assert_eq!(rig.apply(ops), plain.apply(ops));
        rig.tick_until_compacted();
        assert_reads_alike(&rig, &plain);
    }
}

#[test]
fn scan_finds_long_values_among_any_number_of_other_versions() {
    let (mut rig, mut expected) = (expiring(Arc::default()), Vec::new());
    for n in 0..40 {
        let (key, value) = (
            format!("k\0{n:02}"),
            stretch(&"v".repeat([5, 1, 7, 3, 9_000][n % 5])),
        );
        rig.apply(&vec![put(&key, &stretch("older")); 1 + n % 7]);
        rig.one(put(&key, &value)).unwrap();
        assert_eq!(
            rig.store.value(key.as_bytes(), &|| 0).unwrap().unwrap(),
            value
        );
        expected.push((Bytes::from(key), Bytes::from(value)));
    }
    let (snapshot, mut lent) = (rig.store.snapshot(None).unwrap(), Vec::new());
    let see = |key: &[u8], value: &[u8]| {
        lent.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
        std::ops::ControlFlow::Continue(())
    };
    snapshot.scan(b"", None, see).unwrap();
    assert_eq!(lent, expected);
    let listed = rig.store.range(&all()).unwrap().kvs.into_iter();
    assert!(listed.map(|kv| (kv.key, kv.value)).eq(lent));
    let backward = snapshot.range(b"", None).rev().map(Result::unwrap);
    assert!(
        backward
            .map(|kv| (kv.key, kv.value))
            .eq(expected.into_iter().rev())
    );
}

#[test]
fn compaction_deletes_no_short_version_and_they_all_expire() {
    let mut rig = expiring(Arc::default());
    let ops: Vec<_> = (0..20)
        .flat_map(|_| [put("a", "1"), put("b", "1"), delete("b", "")])
        .collect();
    rig.apply(&ops);
    rig.one(put("c", "1")).unwrap();
    rig.one(compact(rig.store.revision())).unwrap();
    rig.tick_until_compacted();
    // The versions, and the record of the first batch.
    assert_eq!(merge(&rig, || true), 19 + 20 + 20 + 1);
    // Two live rows and the last revision.
    assert_eq!(rig.engine.0.lock().unwrap().0.len(), 3);
}

#[test]
fn prepared_batch_is_applied_without_a_read_and_counted_once() {
    let mut rig = Rig::new();
    let ops = [put("a", "1"), put("b", "1")];
    rig.machine.prepare(&rig.entries(&vec![put("x", "1"); 3]));
    rig.apply(&ops);
    rig.machine.prepare(&rig.entries(&ops));
    assert_eq!(rig.store.tally().puts, 2);
    rig.engine.0.lock().unwrap().0 = Arc::default();
    rig.apply(&ops);
    assert_eq!(rig.store.get(b"a").unwrap().unwrap().version, 2);
    assert_eq!(rig.store.tally().puts, 4);
}
