//! The memory that a cursor needs for long values does not grow with the number of runs.

use super::*;
use crate::lsm::BulkRead;

const LONG: usize = 1_500 << 10;
/// The current value, and those that fit the bound for waiting runs.
const HELD_MAX: usize = 4 * LONG;

type Model = BTreeMap<Bytes, Bytes>;

/// Makes one run of each list of changes.
fn with_runs(lists: impl Iterator<Item = Vec<(Bytes, Change)>>) -> (LsmEngine, Model) {
    let ((_fs, engine), mut model) = (fresh(LsmOptions::default()), Model::new());
    for changes in lists {
        let batch = EngineBatch {
            changes: changes.into_iter().collect(),
            mark: None,
        };
        apply(&mut model, &batch);
        engine.write(batch).unwrap();
        engine.persist().unwrap();
    }
    assert!(runs(&engine).len() >= 8);
    (engine, model)
}

fn assert_scans(engine: &LsmEngine, model: &Model) {
    for is_backward in [false, true] {
        let view = engine.shared.view.load_full();
        let mut cursor = view.cursor(&key(0), Some(&key(99)), is_backward);
        let mut found = Model::new();
        while let Some((key, value)) = cursor.next_row().unwrap() {
            let copy = Bytes::copy_from_slice;
            found.extend(value.map(|value| (copy(key), copy(value))));
            assert!(cursor.long_value_bytes() < HELD_MAX);
        }
        assert!(found == *model);
    }
}

fn assert_seeks(engine: &LsmEngine, model: &Model) {
    let view = engine.shared.view.load_full();
    let mut cursor = view.cursor(&key(1), Some(&key(99)), false);
    for key in (1..20).map(key) {
        cursor.seek(&key).unwrap();
        assert!(cursor.value_of(&key).unwrap() == model.get(&key).map(|value| &value[..]));
        assert!(cursor.long_value_bytes() < HELD_MAX);
    }
}

/// Reads from the files, then while the cache fills, then from the cache.
fn assert_reads(engine: &LsmEngine, model: &Model) {
    for is_bulk in [true, false, false] {
        let _bulk = is_bulk.then(BulkRead::start);
        assert_seeks(engine, model);
        assert_scans(engine, model);
    }
    assert!(engine.shared.files.cache.bytes() > HELD_MAX as u64);
    reclaim(engine);
    assert!(all(engine) == *model);
}

#[test]
fn runs_that_replace_each_others_values() {
    let mut rng = Rng::new(1);
    let (engine, model) = with_runs((0..10).map(|round| {
        let change = |n| {
            let value = Bytes::from(vec![round; if rng.chance(3, 4) { LONG } else { 20 }]);
            match rng.below(8) {
                0 => Some((key(n), Change::Delete)),
                1..4 => None,
                _ => Some((key(n), Change::Put(value))),
            }
        };
        (1..6).filter_map(change).collect()
    }));
    assert_reads(&engine, &model);
}

/// The first seek opens all runs. Each later one reloads a value, and ends the run before it.
#[test]
fn runs_that_each_end_with_their_own_value() {
    let (engine, model) = with_runs((2..12).map(|round| {
        let long = (key(round), Change::Put(vec![round as u8; LONG].into()));
        puts(0..1, round).chain([long]).collect()
    }));
    assert_reads(&engine, &model);
}
