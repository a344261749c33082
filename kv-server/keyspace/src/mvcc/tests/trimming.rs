//! What is left of history below the floor: exactly what reads at the floor and above may find, however the walk that
//! removes the rest is cut.

use std::cmp::Reverse;
use std::io::ErrorKind;

use super::*;
use crate::mvcc::read::Read;
use crate::state::codec::{self, Keys, REVISION, VERSION};

const KEYS: Keys = Keys {
    group: GroupId(1),
    generation: 0,
};

/// Key and revision, newest first within a key, with whether it is a tombstone.
type Versions = BTreeMap<(Bytes, Reverse<i64>), bool>;

/// Those that are there.
fn versions(rig: &Rig) -> Versions {
    let snapshot = rig.engine.snapshot();
    let pairs = crate::state::canonical::rows(&snapshot, KEYS, 0, VERSION);
    pairs
        .map(|pair| {
            let (at, record) = pair.unwrap();
            let (key, revision) = codec::split_version(&at).unwrap();
            let is_tombstone = codec::is_tombstone(&record).unwrap();
            ((key, Reverse(revision)), is_tombstone)
        })
        .collect()
}

/// What compaction to this floor leaves of these versions.
fn left(mut all: Versions, floor: i64) -> Versions {
    let mut covered = None;
    all.retain(|(key, Reverse(revision)), is_tombstone| {
        if *revision > floor {
            return true;
        }
        let is_newest = covered.replace(key.clone()).as_ref() != Some(key);
        is_newest && (!*is_tombstone || *revision == floor)
    });
    all
}

/// The last revisions of the revision table's records.
fn records(rig: &Rig) -> Vec<i64> {
    let snapshot = rig.engine.snapshot();
    let pairs = snapshot.scan(&KEYS.first(REVISION), &KEYS.end(REVISION));
    pairs
        .map(|pair| {
            let revisions = crate::state::revisions::decode_revisions(pair.unwrap().1).unwrap();
            revisions.last().unwrap().0
        })
        .collect()
}

#[test]
fn exactly_what_may_be_read_is_left_however_the_walk_is_cut() {
    for seed in seeds(60) {
        let mut rng = StdRng::seed_from_u64(seed);
        let (mut rig, mut full) = (Rig::new(), BTreeMap::new());
        for round in 0..150 {
            let ops: Vec<_> = (0..rng.random_range(1..6))
                .map(|_| match random_op(&mut rng, rig.store.revision()) {
                    Op::Compact(_) => put("c", "instead"),
                    op => op,
                })
                .collect();
            rig.apply(&ops);
            full.extend(versions(&rig));
            if rng.random_range(0..6) == 0 {
                let newest = rig.store.revision();
                drop(rig.one(compact(newest - rng.random_range(0..6))));
            }
            for _ in 0..rng.random_range(0..3) {
                rig.tick();
            }
            if rng.random_range(0..8) == 0 {
                rig = Rig::on(Arc::clone(&rig.engine));
            }
            if rng.random_range(0..5) > 0 {
                continue;
            }
            rig.tick_until_compacted();
            let floor = rig.store.compact_revision();
            assert_eq!(rig.store.finished_compact_revision(), floor);
            assert_eq!(
                versions(&rig),
                left(full.clone(), floor),
                "seed {seed}, {round}"
            );
            let oldest = records(&rig).first().copied();
            assert!(oldest.is_none_or(|last| last >= floor), "seed {seed}");
        }
    }
}

#[test]
fn record_of_another_version_is_refused_at_the_start() {
    let mut rig = Rig::new();
    rig.one(put("a", "1")).unwrap();
    {
        let mut state = rig.engine.0.lock().unwrap();
        let meta = &mut state.1.as_mut().unwrap().record;
        *meta = [&[1], &meta[1..]].concat().into();
    }
    let sinks = Sinks {
        events: Arc::<Heard>::default(),
        leases: Arc::new(NoLessor),
    };
    let opened = KvStateMachine::open(KeyspaceKind::Etcd, rig.engine, KvOptions::default(), sinks);
    let error = opened.map(drop).unwrap_err().to_string();
    assert!(error.contains("different version"), "{error}");
}

/// The walk was given up, and whoever waited for the compaction waited for ever.
#[test]
fn walk_that_fails_goes_on_after_a_while_or_ends_the_member() {
    for (kind, passes) in [(ErrorKind::StorageFull, true), (ErrorKind::Other, false)] {
        let mut rig = Rig::new();
        rig.apply(&[put("a", "1"), put("a", "2"), put("b", "1"), delete("b", "")]);
        rig.one(compact(5)).unwrap();
        let expected = left(versions(&rig), 5);
        *rig.engine.1.lock().unwrap() = Some(kind);
        rig.tick();
        assert_eq!(rig.machine.take_failure().is_none(), passes);
        assert!(rig.store.finished_compact_revision() < 5);
        while let Some(tick) = rig.machine.next_deadline() {
            assert!(tick < 1_000);
            let leading = None;
            rig.machine
                .tick(TickContext { tick, leading }, &mut Vec::new());
        }
        assert_eq!(rig.store.finished_compact_revision(), 5);
        assert_eq!(versions(&rig), expected);
    }
}
