//! The numbers by which a program finds the cause of its use of memory and disk.

use std::time::Instant;

use flotilla::{Batch, Db};

#[test]
fn oldest_snapshot_counts_while_a_clone_or_a_range_of_it_is_held() {
    let dir = tempfile::tempdir().unwrap();
    let db = Db::open(dir.path()).unwrap();
    let oldest = || db.stats().unwrap().oldest_snapshot;
    assert_eq!(oldest(), None);
    let first = db.snapshot().unwrap();
    let range = first.clone().range(..);
    let after_first = Instant::now();
    drop(first);
    db.put("a", "1").unwrap();
    let before_second = Instant::now();
    let second = db.begin().unwrap();
    let least = after_first.elapsed();
    assert!(oldest().unwrap() >= least);
    drop(range);
    assert!(oldest().unwrap() <= before_second.elapsed());
    drop(second);
    assert_eq!(oldest(), None);
}

#[test]
fn memory_grows_with_use_and_stays_near_its_limit() {
    const LIMIT: u64 = 8 << 20;
    let dir = tempfile::tempdir().unwrap();
    let db = Db::options().memory(LIMIT).open(dir.path()).unwrap();
    let memory = || db.stats().unwrap().memory_bytes;
    assert!(memory() < LIMIT / 100, "{}", memory());
    let key = |number: u32| format!("{number:08}");
    for first in (0..24_000).step_by(100) {
        let mut batch = Batch::new();
        for number in first..first + 100 {
            batch.put(key(number), key(number).repeat(128));
        }
        db.write(batch).unwrap();
    }
    for number in 0..24_000 {
        db.get(key(number)).unwrap().unwrap();
    }
    let used = memory();
    assert!((LIMIT / 8..2 * LIMIT).contains(&used), "{used}");
}

#[test]
fn compression_shrinks_the_tables_and_they_open_without_it() {
    let value = |n: u32| format!(r#"{{"id":{n},"state":"running","zone":"west"}}"#).repeat(5);
    let [plain, compressed] = [false, true].map(|compression| {
        let dir = tempfile::tempdir().unwrap();
        let db = Db::options()
            .compression(compression)
            .open(dir.path())
            .unwrap();
        // A close leaves fewer to the log.
        for n in 0..200 {
            db.put(format!("k{n}"), value(n)).unwrap();
        }
        drop(db);
        let db = Db::open(dir.path()).unwrap();
        assert_eq!(db.get("k77").unwrap(), Some(value(77).into()));
        db.stats().unwrap().disk_bytes
    });
    assert!(compressed < plain / 2, "{compressed} of {plain} bytes");
}

#[test]
fn history_that_exceeds_the_data_is_counted_and_reported() {
    let db = super::with_history().open_in_memory().unwrap();
    let has_alert =
        || (db.health().unwrap().active_alerts.iter()).any(|it| it.name == "history-large");
    let mut revisions = Vec::new();
    for round in 0..10 {
        revisions.push(db.put("large", vec![0; 8 << 20]).unwrap());
        assert_eq!(db.stats().unwrap().history_bytes >> 20, 8 * round);
        assert_eq!(has_alert(), round >= 8);
    }
    db.compact(revisions[7]).unwrap();
    assert_eq!(db.stats().unwrap().history_bytes >> 20, 16);
    assert!(!has_alert());
}
