//! The versions that a dense write leaves to the engine.

use std::time::Duration;

use flotilla_engine::lsm::LsmEngine;

use super::*;
use crate::ranged::codec::decode_value;

fn changes(keys: u16, value: Option<&'static str>) -> Vec<Change> {
    let change = |number: u16| Change {
        key: number.to_be_bytes().to_vec().into(),
        value: value.map(stretch).map(Bytes::from),
    };
    (0..keys).map(change).collect()
}

/// Its keys have a long value at 1 and a short one at 2. A dense write has deleted them at 3.
fn deleted(keys: u16) -> (Arc<LsmEngine>, Range) {
    let engine = small_engine(&SimFs::new(0));
    let mut range = begun(engine.clone());
    for (at, value) in [(1, Some("long")), (2, Some("v")), (3, None)] {
        assert!(range.bulk(packed_write(Timestamp(at), &changes(keys, value)).unwrap()));
    }
    (engine, range)
}

fn trim(range: &mut Range) {
    let floor = Timestamp(3);
    assert!(range.apply(
        TERM,
        Command::Trim {
            floor,
            forgotten: floor
        }
    ));
}

/// Returns the right half.
fn split(left: &mut Range, key: u8) -> Range {
    let range = GroupId(FIRST_RANGE.0 + 1);
    let split = Split {
        key: vec![0, key].into(),
        range,
        voters: Vec::new(),
        learners: Vec::new(),
    };
    assert!(left.apply(TERM, Command::Split(split)));
    left.apply(TERM, Command::EndSplit(range));
    Range::open_as(Arc::clone(&left.engine), range)
}

fn settle(engine: &LsmEngine) {
    while engine.step(Duration::ZERO).unwrap() {}
}

fn deleted_keys_stay_deleted(seed: u64) {
    let (_, mut range) = deleted(4);
    let write = |value| Change {
        key: changes(1, None)[0].key.clone(),
        value,
    };
    trim(&mut range);
    if seed % 2 == 1 {
        range.rest();
    }
    range.drop_expired(&mut |record| seed % 4 > 1 || decode_value(record).unwrap().is_none());
    assert_eq!(copied(&range).scan(&Span::default(), Timestamp::MAX), []);

    let (at, change) = (Timestamp(5), write(Some("x".into())));
    let stage = Command::Stage {
        attempt: Attempt {
            anchor: change.key.clone(),
            at,
        },
        changes: vec![change],
        record: None,
    };
    assert!(range.apply(TERM, stage));
    assert_eq!(range.scan(&Span::default(), Timestamp(4)), []);
    range.apply(
        TERM,
        Command::Settle {
            at,
            is_committed: false,
        },
    );
    assert_eq!(range.scan(&Span::default(), Timestamp::MAX), []);
}

#[test]
fn deleted_keys_stay_deleted_whatever_the_engine_has_dropped() {
    (0..4).for_each(deleted_keys_stay_deleted);
}

#[test]
fn engine_drops_the_versions_without_tombstones() {
    let (engine, mut range) = deleted(50);
    engine.persist().unwrap();
    trim(&mut range);
    range.rest();
    assert_eq!(range.rows(), 2 * 50);
    settle(&engine);
    assert_eq!(range.rows(), 0);
}

#[test]
fn each_half_of_a_split_keeps_the_history_above_its_own_floor() {
    for trimmed in 0..2 {
        let (engine, mut left) = deleted(4);
        engine.persist().unwrap();
        let right = split(&mut left, 2);
        let mut halves = [left, right];
        trim(&mut halves[trimmed]);
        halves[trimmed].rest();
        settle(&engine);
        let other = &mut halves[1 - trimmed];
        assert_eq!(other.scan(&other.bounds(), Timestamp(3)).len(), 2);
        trim(other);
        other.rest();
        settle(&engine);
        assert_eq!(other.rows(), 0);
    }
}

#[test]
fn history_of_a_replaced_state_leaves_the_disk() {
    let (engine, mut range) = deleted(500);
    engine.persist().unwrap();
    let mut other = copied(&range);
    trim(&mut other);
    other.rest();
    install(&other, &mut range, 8);
    engine.persist().unwrap();
    range.rest();
    engine.persist().unwrap();
    settle(&engine);
    // Tombstones stay while they hide history.
    assert!(engine.tombstones(&[], &[255]) < 50);
}

#[test]
fn salvage_keeps_deletions_whose_dense_write_is_lost() {
    let (engine, range) = deleted(4);
    let (from, to) = (
        Bytes::from(vec![RANGE_EXTENT]),
        Bytes::from(vec![RANGE_EXTENT + 1]),
    );
    let snapshot = engine.snapshot();
    Sweep::remove(
        engine.as_ref(),
        snapshot.scan(&from, &to).map(|pair| pair.unwrap().0),
    )
    .unwrap();
    let holes = [Hole { from, to }];
    salvage::repair(
        &mut Repair::new(engine.as_ref(), &holes),
        engine.marks().remove(0),
    )
    .unwrap();
    let mut range = Range::open(range.engine);
    range.rest();
    range.drop_expired(&mut |_| true);
    assert_eq!(copied(&range).scan(&Span::default(), Timestamp::MAX), []);
}

#[test]
fn versions_expire_although_the_floor_rises_during_each_walk() {
    let (_, mut range) = deleted(50);
    for tick in 3..200 {
        let floor = Timestamp(tick);
        assert!(range.apply(
            TERM,
            Command::Trim {
                floor,
                forgotten: floor
            }
        ));
        range.machine.tick(
            TickContext {
                tick,
                leading: None,
            },
            &mut Vec::new(),
        );
    }
    range.drop_expired(&mut |_| true);
    assert_eq!(range.rows(), 0);
}

#[test]
fn history_expires_after_the_left_half_of_its_range_has_gone() {
    let (engine, mut left) = deleted(50);
    engine.persist().unwrap();
    let mut right = split(&mut left, 1);
    let mut other = copied(&left);
    for range in [&mut other, &mut right] {
        trim(range);
    }
    install(&other, &mut left, 8);
    left.rest();
    right.rest();
    settle(&engine);
    assert_eq!(right.rows(), 0);
}
