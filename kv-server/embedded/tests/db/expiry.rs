//! Keys with a deadline, and leases across restarts.

use std::time::{Duration, Instant, SystemTime};

use flotilla::{Batch, Change, Db};

use super::all;

const HOUR: Duration = Duration::from_secs(3_600);

#[test]
fn key_expires_after_its_deadline_unless_it_is_overwritten() {
    let db = Db::temporary().unwrap();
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
    let db = Db::temporary().unwrap();
    db.update(|txn| {
        (0..7_000_u32)
            .for_each(|key| _ = txn.put_until(key.to_be_bytes(), "", SystemTime::UNIX_EPOCH));
        Ok(())
    })
    .unwrap();
    super::until("the keys expire", || {
        let left = db.update(|txn| txn.count(..)).unwrap();
        assert!([0, 7_000].contains(&left), "{left} keys are left");
        left == 0
    });
}
