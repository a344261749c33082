//! The hash of a replica. `rows` also compares it between replicas that trim differently.

use std::sync::Mutex;

use super::*;
use crate::mvcc::read::Read as _;
use crate::state::codec::RANGE_WRITTEN;
use flotilla_engine::{Change as Row, EngineBatch};

fn write(at: u64, key: &'static str, value: Option<&str>) -> Command {
    let (key, value) = (key.into(), value.map(|text| text.to_owned().into()));
    Command::Write {
        at: Timestamp(at),
        changes: vec![Change { key, value }],
        request: Some(([at as u8; 16], at)),
    }
}

/// It has rows in every table, a deletion, and history on both sides of its floor.
fn sample() -> Range {
    let mut range = Range::open(Arc::new(MemoryEngine::new()));
    let stage = Command::Stage {
        attempt: Attempt {
            anchor: "s".into(),
            at: Timestamp(9),
        },
        changes: vec![Change {
            key: "s".into(),
            value: Some("9".into()),
        }],
        record: Some(Record {
            parts: [Span::default()].into(),
            request: None,
            is_committed: None,
        }),
    };
    let commands = vec![
        Command::Begin(Span::default()),
        write(1, "a", Some("1")),
        write(2, "a", Some("2")),
        write(3, "b", None),
        write(6, "a", None),
        write(7, "c", Some("a value that is stored apart")),
        stage,
        Command::Trim {
            floor: Timestamp(4),
            forgotten: Timestamp(4),
        },
    ];
    range.apply_all(range.term, commands);
    range
}

#[test]
fn hash_is_that_of_level_8_before_and_after_trimming_and_in_a_copy() {
    let mut range = sample();
    let (before, rows) = (range.hash(), range.rows());
    range.rest();
    assert!(range.rows() < rows);
    assert_eq!(
        [before, range.hash(), copied(&range).hash()],
        [13_251_903_183_916_725_085; 3]
    );
}

#[test]
fn any_changed_byte_and_any_lost_row_changes_the_hash() {
    let mut range = sample();
    range.apply(range.term, write(10, "d", Some(&stretch("long"))));
    range.rest();
    let (sound, snapshot) = (range.hash(), range.engine.snapshot());
    let set = |key: &Bytes, row| {
        let (changes, mark) = ([(key.clone(), row)].into(), None);
        range.engine.write(EngineBatch { changes, mark }).unwrap();
        range.store.view().unwrap().hash().ok()
    };
    let rows = snapshot.scan(&[0], &[255]).map(Result::unwrap);
    for (key, record) in rows.filter(|(key, _)| key[0] != RANGE_WRITTEN) {
        assert_ne!(set(&key, Row::Delete), Some(sound), "{key:?}");
        for place in 0..record.len() {
            let mut changed = record.to_vec();
            changed[place] ^= 1;
            assert_ne!(
                set(&key, Row::Put(changed.into())),
                Some(sound),
                "byte {place} of {key:?}"
            );
        }
        assert_eq!(set(&key, Row::Put(record)), Some(sound));
    }
}

#[test]
fn check_within_a_batch_sees_the_entries_before_it_and_none_after_it() {
    let (mut range, mut other) = (sample(), sample());
    let seen = Arc::new(Mutex::new(Vec::new()));
    let for_store = Arc::clone(&seen);
    range
        .store
        .on_check(Box::new(move |view| for_store.lock().unwrap().push(view)));
    let [before, after] = [10, 11].map(|at| encode(range.term, write(at, "k", Some("v"))));
    range.apply_encoded(vec![
        before.clone(),
        encode_check(range.term),
        after,
        encode_check(Term(9)),
    ]);
    other.apply_encoded(vec![before]);
    let seen = seen.lock().unwrap();
    let seen: Vec<_> = seen
        .iter()
        .map(|view| (view.applied(), view.hash().unwrap()))
        .collect();
    assert_eq!(seen, [(other.machine.applied().index.next(), other.hash())]);
}

/// The log does not refer to the snapshot of a repair, so only the store can tell a sweep of it.
#[test]
fn sweep_spares_a_snapshot_that_is_replacing_a_corrupt_state() {
    let (mut sound, mut repaired) = (sample(), sample());
    sound.apply(sound.term, write(10, "k", Some("v")));
    let (applied, mut content) = (sound.machine.applied(), Vec::new());
    sound.machine.cut().write(&mut content).unwrap();
    let snapshot = SnapshotRef {
        index: applied.index,
        term: applied.term,
        number: 1,
        content_len: content.len() as u64,
        content_crc: 0,
        membership: Bytes::new(),
    };
    repaired.machine.install_in_steps_of(1);
    repaired
        .machine
        .begin_install(&snapshot, Box::new(std::io::Cursor::new(content)))
        .unwrap();
    while !repaired.machine.install_step().unwrap() {
        let incoming = || repaired.store.incoming().into_iter().collect();
        let unclaimed = Sweep::default().step(repaired.engine.as_ref(), incoming, 9);
        assert_eq!(unclaimed.unwrap(), [""; 0]);
    }
    repaired.rest();
    assert_eq!(repaired.hash(), sound.hash());
}
