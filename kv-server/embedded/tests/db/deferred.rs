//! `Options::sync_every`: which calls wait for a sync. `tests/faults` has the power losses.

use std::time::{Duration, Instant};

use flotilla::{Db, ErrorKind, Spread};

fn open(interval: Duration) -> Db {
    super::with_history()
        .sync_every(interval)
        .open_temporary()
        .unwrap()
}

fn syncs(db: &Db) -> u64 {
    db.stats().unwrap().syncs
}

fn syncs_each_put(db: &Db) -> bool {
    let before = syncs(db);
    for _ in 0..50 {
        db.put("a", "1").unwrap();
    }
    syncs(db) - before >= 50
}

#[test]
fn calls_that_let_a_revision_escape_sync_first() {
    let (db, archive) = (open(Duration::MAX), tempfile::tempdir().unwrap());
    assert!(!syncs_each_put(&db));
    let calls: [&dyn Fn(i64); 5] = [
        &|_| db.sync().unwrap(),
        &|revision| {
            drop(
                db.watch_from(.., revision)
                    .unwrap()
                    .next()
                    .unwrap()
                    .unwrap(),
            )
        },
        &|revision| drop(db.history(.., revision).next().unwrap().unwrap()),
        &|_| _ = db.backup(Vec::new()).unwrap(),
        &|_| db.backup_all(archive.path()).unwrap(),
    ];
    for (number, call) in calls.iter().enumerate() {
        let before = syncs(&db);
        call(db.put("a", "2").unwrap());
        assert!(syncs(&db) > before, "call {number}");
    }
    let jobs = db.ranged("jobs", Spread::Hashed(2)).unwrap();
    let mut watch = jobs.watch(..).unwrap();
    let mut txn = jobs.begin().unwrap();
    txn.put("a", "1");
    let before = syncs(&db);
    assert_eq!(
        txn.commit().unwrap(),
        watch.next().unwrap().unwrap().timestamp
    );
    assert!(syncs(&db) > before);
}

#[test]
fn timer_syncs_after_each_pause() {
    let db = open(Duration::from_millis(5));
    let deadline = Instant::now() + Duration::from_secs(15);
    for _ in 0..10 {
        let before = syncs(&db);
        db.put("a", "1").unwrap();
        while syncs(&db) == before {
            assert!(Instant::now() < deadline);
            std::thread::park_timeout(Duration::from_millis(1));
        }
    }
}

#[test]
fn option_is_not_remembered() {
    let dir = tempfile::tempdir().unwrap();
    let db = Db::options()
        .sync_every(Duration::MAX)
        .open(dir.path())
        .unwrap();
    assert!(!syncs_each_put(&db));
    db.clone().close().unwrap();
    assert_eq!(db.sync().unwrap_err().kind(), ErrorKind::Closed);
    let db = Db::open(dir.path()).unwrap();
    assert_eq!(db.entry("a").unwrap().unwrap().version, 50);
    assert!(syncs_each_put(&db));
    assert!(syncs_each_put(&open(Duration::ZERO)));
}

#[cfg(feature = "serve")]
#[test]
fn served_database_syncs_each_write() {
    let db = open(Duration::MAX);
    let server = db.serve("127.0.0.1:0").unwrap();
    assert!(syncs_each_put(&db));
    server.stop();
    assert!(!syncs_each_put(&db));
}

#[cfg(feature = "cluster")]
#[test]
fn member_of_a_cluster_syncs_each_write() {
    let db = open(Duration::MAX);
    db.cluster().listen("http://127.0.0.1:0").unwrap();
    assert!(syncs_each_put(&db));
    let options = Db::options()
        .sync_every(Duration::MAX)
        .listen("http://127.0.0.1:0");
    let error = options.open_temporary().unwrap_err();
    assert!(
        error.kind() == ErrorKind::Invalid && error.to_string().contains("sync_every"),
        "{error}"
    );
}
