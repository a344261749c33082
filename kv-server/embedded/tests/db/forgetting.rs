//! Writes without history, which do not read the rows of maps.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use flotilla::{Db, ErrorKind, Map};

const ROWS: Map<'_, u32> = Map::new("rows");

#[test]
fn row_counts_its_versions_only_while_a_watch_is_open() {
    let db = Db::in_memory().unwrap();
    let rows = db.map(ROWS).unwrap();
    let put = || {
        rows.put(1, "value").unwrap();
        rows.entry(1).unwrap().unwrap()
    };
    let second = [put(), put()][1].clone();
    // A Raft host keeps history.
    if std::env::var_os("FLOTILLA_TEST_HOSTED").is_some() {
        return assert_eq!(second.version, 2);
    }
    assert_eq!((second.version, second.created), (1, second.changed));
    let late = db.watch_from(ROWS, second.changed).unwrap().next().unwrap();
    assert_eq!(super::kind(late), ErrorKind::Compacted);
    let watch = db.watch(ROWS).unwrap();
    assert_eq!((put().version, put().created), (2, second.changed));
    drop(watch);
    assert_eq!(put().version, 1);
}

#[test]
fn watch_that_opens_among_writes_gets_each_later_revision() {
    let db = Db::options()
        .sync_every(Duration::MAX)
        .open_in_memory()
        .unwrap();
    let (rows, is_done) = (db.map(ROWS).unwrap(), AtomicBool::new(false));
    rows.put(1, "value").unwrap();
    let first_changes = std::thread::scope(|threads| {
        threads.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                rows.put(1, "value").unwrap();
            }
        });
        let first = |_| db.watch(ROWS)?.next().transpose();
        let all: flotilla::Result<Vec<_>> = (0..100).map(first).collect();
        is_done.store(true, Ordering::Relaxed);
        all
    });
    assert!(first_changes.unwrap().iter().all(Option::is_some));
}

#[test]
fn size_is_exact_after_blind_writes_and_a_later_quota_counts_it() {
    let dir = tempfile::tempdir().unwrap();
    let db = Db::open(dir.path()).unwrap();
    let rows = db.map(ROWS).unwrap();
    for key in 0..30 {
        rows.put(key % 10, vec![7; 100_000]).unwrap();
    }
    rows.delete(9).unwrap();
    assert_eq!(rows.len().unwrap(), 9);
    super::until("the history goes", || {
        (900_000..1_010_000).contains(&db.stats().unwrap().bytes)
    });
    db.close().unwrap();
    let db = Db::options().quota(1_500_000).open(dir.path()).unwrap();
    let refused = db.map(ROWS).unwrap().put(20, vec![7; 700_000]);
    assert_eq!(super::kind(refused), ErrorKind::NoSpace);
}
