//! Keys with a deadline, and leases across restarts.

use std::ops::ControlFlow;
use std::time::{Duration, Instant, SystemTime};

use flotilla::{Batch, Change, Db, Map};

use super::all;

const HOUR: Duration = Duration::from_secs(3_600);

#[test]
fn key_expires_after_its_deadline_unless_it_is_overwritten() {
    let db = super::with_history().open_temporary().unwrap();
    let end = SystemTime::now() + Duration::from_millis(600);
    db.put_until("late", "", end + HOUR).unwrap();
    let mut batch = Batch::new();
    for key in ["due", "kept", "moved"] {
        batch.put_until(key, "", end);
    }
    db.write(batch).unwrap();
    db.put("kept", "").unwrap();
    let revision = db.put_until("moved", "", end + HOUR).unwrap();
    let changes = db.watch_from(.., revision + 1).unwrap().next();
    assert!(SystemTime::now() >= end);
    assert_eq!(
        changes.unwrap().unwrap().changes,
        [Change::Delete("due".into())]
    );
    assert_eq!(db.count(..).unwrap(), 3);
    assert!(db.leases().unwrap().is_empty());
}

#[test]
fn keys_that_were_due_while_it_was_closed_are_gone_from_the_database_and_its_copies() {
    let dir = tempfile::tempdir().unwrap();
    let at = |name| dir.path().join(name);
    let (db, mut backup) = (Db::open(at("data")).unwrap(), Vec::new());
    let (end, mut batch) = (SystemTime::now() + Duration::from_secs(2), Batch::new());
    for key in 0..2_500_u32 {
        batch.put_until(key.to_be_bytes(), "", end);
    }
    batch.put_until(
        "late",
        "",
        SystemTime::UNIX_EPOCH
            + if cfg!(windows) {
                200_000_000
            } else {
                1_000_000_000
            } * HOUR,
    );
    db.write(batch).unwrap();
    db.backup(&mut backup).unwrap();
    db.backup_all(at("archive")).unwrap();
    db.close().unwrap();
    Db::restore(&backup[..], at("one")).unwrap();
    Db::restore_all(at("archive"), at("all")).unwrap();
    Db::salvage(at("data"), at("copy")).unwrap();
    super::until("the deadline passes", || {
        SystemTime::now() > end + Duration::from_millis(2)
    });
    for name in ["data", "one", "all", "copy"] {
        let found = all(&Db::open(at(name)).unwrap());
        assert_eq!(found, [("late".into(), String::new())], "{name}");
    }
}

#[test]
fn lease_counts_short_runs_and_can_be_found_again() {
    let dir = tempfile::tempdir().unwrap();
    let (started, db) = (Instant::now(), Db::open(&dir).unwrap());
    let mut batch = Batch::new();
    for (key, ttl) in [("short", Duration::from_secs(1)), ("long", HOUR)] {
        batch.put_leased(key, "", &db.lease(ttl).unwrap());
    }
    db.write(batch).unwrap();
    db.close().unwrap();
    let has_ended = |_| {
        let db = Db::open(&dir).unwrap();
        std::thread::park_timeout(Duration::from_millis(100));
        db.get("short").unwrap().is_none()
    };
    assert!((0..25).any(has_ended));
    assert!(started.elapsed() >= Duration::from_secs(1));
    let db = Db::open(&dir).unwrap();
    let id = db.entry("long").unwrap().unwrap().lease;
    db.find_lease(id).unwrap().unwrap().revoke().unwrap();
    assert!(db.find_lease(id).unwrap().is_none() && all(&db).is_empty());
}

#[test]
fn one_turn_between_two_updates_expires_all_keys_that_are_due() {
    let (db, mut batch) = (Db::temporary().unwrap(), Batch::new());
    (0..7_000_u32)
        .for_each(|key| _ = batch.put_until(key.to_be_bytes(), "", SystemTime::UNIX_EPOCH));
    db.write(batch).unwrap();
    super::until("the keys expire", || {
        let stored = |_: &mut _| db.at(db.snapshot()?.revision())?.count(..);
        let left = db.update(stored).unwrap();
        assert!([0, 7_000].contains(&left), "{left} keys are left");
        left == 0
    });
}

const ROWS: Map<'_, String, u8> = Map::new("rows");

/// Only the keys and rows `b` and `d` may be visible.
fn check_reads(db: &Db) {
    let (snapshot, txn) = (db.snapshot().unwrap(), db.begin().unwrap());
    macro_rules! check {
        ($($source:expr),*) => {$(
            let rows = $source.map(ROWS).unwrap();
            for (key, is_visible) in [("a", false), ("b", true), ("c", false), ("e", false)] {
                assert_eq!($source.get(key).unwrap().is_some(), is_visible);
                assert_eq!($source.entry(key).unwrap().is_some(), is_visible);
                assert_eq!(rows.contains(key).unwrap(), is_visible);
                assert_eq!(rows.entry(key).unwrap().is_some(), is_visible);
            }
            assert_eq!(Vec::from_iter($source.range(..).map(|it| it.unwrap().key)), ["b", "d"]);
            assert_eq!(Vec::from_iter(rows.iter().keys().rev().map(Result::unwrap)), ["d", "b"]);
            assert_eq!($source.count(..).unwrap(), 2);
            assert_eq!($source.count("c".."e").unwrap(), 1);
            assert_eq!($source.count("c".."d").unwrap(), 0);
            assert_eq!(rows.len().unwrap(), 2);
            let mut scanned = Vec::new();
            let see = |key: &[u8], _: &[u8]| {
                scanned.extend_from_slice(key);
                ControlFlow::Continue(())
            };
            rows.scan_bytes(.., see).unwrap();
            assert_eq!(scanned, b"bd");
            let mut cursor = rows.iter();
            for wanted in [Some(&b"b"[..]), Some(b"d"), None] {
                assert_eq!(cursor.next_bytes().unwrap().map(|row| row.0), wanted);
            }
        )*};
    }
    check!(db, snapshot, txn);
}

#[test]
fn no_read_returns_an_overdue_key_that_is_still_stored() {
    let dir = tempfile::tempdir().unwrap();
    let (db, mut backup) = (Db::open(dir.path().join("data")).unwrap(), Vec::new());
    let mut txn = db.begin_exclusive().unwrap();
    let end = SystemTime::now() + Duration::from_millis(50);
    for (key, end) in ["a", "b", "c", "d", "e"]
        .into_iter()
        .zip([end, end + HOUR].repeat(3))
    {
        let rows = txn.put_until(key, "", end).map(ROWS).unwrap();
        rows.put_until(key, 0, end).unwrap();
    }
    // The leader's deletion waits for the lock. If it is faster than this thread, the keys are written again.
    txn.commit().unwrap();
    let stored = || db.at(db.snapshot()?.revision())?.get("a");
    let lock = loop {
        let lock = db.begin_exclusive().unwrap();
        if stored().unwrap().is_some() {
            break lock;
        }
        drop(lock);
        db.put_until("a", "", end).unwrap();
    };
    super::until("the deadline passes", || {
        SystemTime::now() > end + Duration::from_millis(1)
    });
    check_reads(&db);
    db.backup(&mut backup).unwrap();
    drop(lock);
    Db::restore(&backup[..], dir.path().join("copy")).unwrap();
    let copy = Db::options().read_only(true).open(dir.path().join("copy"));
    check_reads(&copy.unwrap());
}

#[test]
fn writes_treat_an_overdue_key_as_absent() {
    let db = super::with_history().open_in_memory().unwrap();
    let rows = db.map(ROWS).unwrap();
    let calls: [&dyn Fn() -> flotilla::Result<bool>; 8] = [
        &|| db.compare_and_swap("a", None, Some(b"new")),
        &|| Ok(!db.compare_and_swap("a", Some(b"old"), None)?),
        &|| Ok(!db.delete("a")?),
        &|| Ok(db.delete_range(..)? == 0),
        &|| Ok(rows.pop_first()?.is_none()),
        &|| Ok(rows.replace("a", 1)?.is_none()),
        &|| {
            db.transact(|txn| {
                let is_empty = txn.get("a")?.is_none() && txn.count(..)? == 0;
                let own = txn.put_until("b", "", SystemTime::UNIX_EPOCH);
                Ok(is_empty && own.get("b")?.is_none() && own.count(..)? == 0)
            })
        },
        // Only the leader's deletion may make this one conflict.
        &|| {
            let mut txn = db.begin()?;
            let is_empty = txn.get("a")?.is_none() && txn.map(ROWS)?.is_empty()?;
            txn.delete("c");
            let is_committed = txn.commit().is_ok();
            let stored = db.raw().at(db.snapshot()?.revision())?.count(..)?;
            Ok(is_empty && (is_committed || stored < 3))
        },
    ];
    for (number, call) in calls.iter().enumerate().cycle().take(40) {
        // The leader deletes keys four times a second, so this one is nearly always still stored.
        let end = SystemTime::now() - Duration::from_millis(1);
        rows.put_until("a", 0, end).unwrap();
        db.put_until("a", "old", end).unwrap();
        assert!(call().unwrap(), "call {number}");
    }
}

#[test]
fn first_deadline_of_a_database_counts_within_its_transaction() {
    let db = Db::in_memory().unwrap();
    let mut txn = db.begin().unwrap();
    txn.put_until("past", "", SystemTime::UNIX_EPOCH);
    txn.put_until("future", "", SystemTime::now() + HOUR);
    assert_eq!(txn.get("past").unwrap(), None);
    txn.commit().unwrap();
    assert_eq!(all(&db), [("future".into(), String::new())]);
}
