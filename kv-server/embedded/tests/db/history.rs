//! The past, and how much of it is kept.

use std::time::{Duration, Instant};

use flotilla::{Batch, Change, Db, ErrorKind, Keep};

/// Writes so many revisions, most of them together.
pub(super) fn fill(db: &Db, revisions: usize) {
    let submit = |n: usize| {
        let mut batch = Batch::new();
        batch.put(format!("{}", n % 10), n.to_string());
        db.submit(batch)
    };
    for begin in (0..revisions).step_by(500) {
        let under_way: Vec<_> = (begin..revisions.min(begin + 500)).map(submit).collect();
        for write in under_way {
            write.wait().unwrap();
        }
    }
}

fn compacted_past(db: &Db, revision: i64) -> bool {
    let deadline = Instant::now() + Duration::from_secs(60);
    while Instant::now() < deadline {
        if db.stats().unwrap().compacted >= revision {
            return true;
        }
        std::thread::park_timeout(Duration::from_millis(10));
    }
    false
}

#[test]
fn new_database_keeps_no_history_and_accepts_any_compaction() {
    let dir = tempfile::tempdir().unwrap();
    drop(Db::open(dir.path()).unwrap());
    let all = [Db::open(dir.path()), Db::temporary(), Db::in_memory()].map(Result::unwrap);
    for db in all
        .iter()
        .cloned()
        .chain([all[0].keyspace("other").unwrap()])
    {
        let first = db.put("secret", vec![1; 1 << 20]).unwrap();
        db.delete("secret").unwrap();
        super::until("the value goes", || db.stats().unwrap().bytes < 1_000);
        let error = db.at(first).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Compacted);
        assert!(error.to_string().contains("Options::history"), "{error}");
        db.compact(first).unwrap();
        db.compact(db.put("a", "1").unwrap()).unwrap();
        assert_eq!(super::kind(db.compact(first + 9)), ErrorKind::Invalid);
    }
}

#[test]
fn backup_of_a_new_database_has_no_value_that_was_just_deleted_or_replaced() {
    for name in ["default", "other"] {
        let db = Db::in_memory().unwrap().keyspace(name).unwrap();
        for secret in ["secret".to_owned(), "secret".repeat(1_000)] {
            db.load([("a", &secret), ("b", &secret)]).unwrap();
            db.delete("a").unwrap();
            db.put("b", "public").unwrap();
            let (dir, mut backup) = (tempfile::tempdir().unwrap(), Vec::new());
            let revision = db.backup(&mut backup).unwrap();
            assert!(!backup.windows(6).any(|bytes| bytes == b"secret"));
            Db::restore(&backup[..], dir.path()).unwrap();
            let copy = Db::open(dir.path()).unwrap();
            assert_eq!(super::kind(copy.at(revision - 1)), ErrorKind::Compacted);
        }
    }
}

#[test]
fn backup_leaves_a_watch_its_history_until_the_program_compacts() {
    let db = Db::in_memory().unwrap();
    let _watch = db.watch(..).unwrap();
    let first = db.put("a", "secret").unwrap();
    let last = db.put("a", "public").unwrap();
    db.backup(Vec::new()).unwrap();
    assert_eq!(db.at(first).unwrap().get("a").unwrap().unwrap(), "secret");
    db.compact(last).unwrap();
    let mut backup = Vec::new();
    db.backup(&mut backup).unwrap();
    assert!(!backup.windows(6).any(|bytes| bytes == b"secret"));
}

#[test]
fn directory_without_a_setting_keeps_all_history() {
    let dir = tempfile::tempdir().unwrap();
    drop(Db::open(dir.path()).unwrap());
    std::fs::remove_file(dir.path().join("HISTORY")).unwrap();
    let db = Db::open(dir.path()).unwrap();
    fill(&db, 10);
    db.shrink().unwrap();
    assert_eq!(db.stats().unwrap().compacted, 0);
}

#[test]
fn limit_in_revisions_is_remembered_until_it_is_changed() {
    let dir = tempfile::tempdir().unwrap();
    let options = Db::options().history(Keep::Revisions(10_000));
    drop(options.open(dir.path()).unwrap());
    let db = Db::open(dir.path()).unwrap();
    fill(&db, 21_000);
    assert!(compacted_past(&db, 1), "{:?}", db.stats());
    let stats = db.stats().unwrap();
    assert!(stats.revision - stats.compacted >= 10_000, "{stats:?}");
    assert_eq!(db.at(1).unwrap_err().kind(), ErrorKind::Compacted);
    assert_eq!(stats.keys, 10);
    drop(db);

    // The directory remembers it, and what it is told.
    let db = Db::options().history(Keep::All).open(dir.path()).unwrap();
    let floor = db.stats().unwrap().compacted;
    fill(&db, 21_000);
    drop(db);
    let db = Db::open(dir.path()).unwrap();
    fill(&db, 10);
    assert_eq!(db.stats().unwrap().compacted, floor);
}

#[test]
fn few_large_overwrites_are_compacted_down_to_the_retained_revisions() {
    let db = Db::options()
        .history(Keep::Revisions(3))
        .open_temporary()
        .unwrap();
    let value = vec![1; 1 << 20];
    let last = (0..20).map(|_| db.put("a", &value).unwrap()).max().unwrap();
    assert!(compacted_past(&db, 10), "{:?}", db.stats());
    assert_eq!(db.at(last - 3).unwrap().get("a").unwrap().unwrap(), value);
}

#[test]
fn byte_limit_is_remembered_and_holds_across_short_runs() {
    let dir = tempfile::tempdir().unwrap();
    drop(
        Db::options()
            .history(Keep::Bytes(55_000))
            .open(dir.path())
            .unwrap(),
    );
    for _ in 0..10 {
        let db = Db::open(dir.path()).unwrap();
        let revision = db.put("a", [1; 10_000]).unwrap();
        let retained = revision - db.stats().unwrap().compacted;
        assert!(
            revision < 10 || (5..=6).contains(&retained),
            "{:?}",
            db.stats()
        );
    }
}

#[test]
fn without_history_snapshots_transactions_and_open_watches_still_work() {
    let db = Db::options().history(Keep::None).open_temporary().unwrap();
    // Longer than the hub keeps.
    let value = vec![1; 3 << 20];
    let first = db.put("a", &value).unwrap();
    let (snapshot, mut txn) = (db.snapshot().unwrap(), db.begin().unwrap());
    assert!(compacted_past(&db, db.put("a", "2").unwrap()));
    assert_eq!(db.at(first).unwrap_err().kind(), ErrorKind::Compacted);
    assert_eq!(snapshot.get("a").unwrap().unwrap(), value);
    assert_eq!(txn.get("a").unwrap().unwrap(), value);
    txn.put("b", "1");
    assert_eq!(txn.commit().unwrap_err().kind(), ErrorKind::Conflict);

    let mut watch = db.watch(..).unwrap();
    let revisions = [(); 4].map(|()| db.put("a", &value).unwrap());
    db.shrink().unwrap();
    for revision in revisions {
        assert_eq!(watch.next().unwrap().unwrap().revision, revision);
    }
    drop(watch);
    assert!(compacted_past(&db, db.put("a", "3").unwrap()));
}

#[test]
fn open_watch_keeps_its_history_until_the_quota_is_reached() {
    let options = Db::options().history(Keep::None).quota(40 << 20);
    let db = options.open_temporary().unwrap();
    let mut watch = db.watch(..).unwrap();
    let value = vec![1; 3 << 20];
    for revision in [(); 10].map(|()| db.put("a", &value).unwrap()) {
        assert_eq!(watch.next().unwrap().unwrap().revision, revision);
    }
    for _ in 0..20 {
        db.put("a", &value).unwrap();
    }
}

#[test]
fn past_is_read_as_it_was() {
    let db = super::with_history().open_temporary().unwrap();
    let first = db.put("a", "1").unwrap();
    let mut batch = Batch::new();
    batch.put("a", "2").put("b", "3");
    let second = db.write(batch).unwrap();
    assert!(db.delete("a").unwrap());
    assert!(!db.delete("a").unwrap());

    let then = db.at(second).unwrap();
    assert_eq!(then.get("a").unwrap().as_deref(), Some(&b"2"[..]));
    let entry = then.entry("a").unwrap().unwrap();
    assert_eq!(
        (entry.created, entry.changed, entry.version),
        (first, second, 2)
    );
    assert_eq!((db.count(..).unwrap(), then.count(..).unwrap()), (1, 2));
    assert_eq!(db.at(first).unwrap().range(..).rev().count(), 1);

    let history: Vec<_> = db.history("a"..="a", first).map(Result::unwrap).collect();
    assert_eq!(history.len(), 3);
    assert_eq!(history[2].changes, [Change::Delete("a".into())]);
    db.compact(second).unwrap();
    assert_eq!(
        then.get("a").unwrap().as_deref(),
        Some(&b"2"[..]),
        "it is held"
    );
    assert_eq!(db.at(first).unwrap_err().kind(), ErrorKind::Compacted);
    let lost = db.history(.., first).next().unwrap().unwrap_err();
    assert_eq!(lost.kind(), ErrorKind::Compacted);
}

#[test]
fn range_is_one_moment() {
    let dir = tempfile::tempdir().unwrap();
    let db = Db::open(dir.path()).unwrap();
    let write_all = |n: usize| {
        let mut batch = Batch::new();
        for key in 0..200 {
            batch.put(format!("{key:03}"), n.to_string());
        }
        db.write(batch).unwrap();
    };
    write_all(0);
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for n in 1..60 {
                write_all(n);
                if n % 10 == 0 {
                    db.compact(db.stats().unwrap().revision).unwrap();
                }
            }
        });
        while !writer.is_finished() {
            let mut range = db.range(..).map(Result::unwrap);
            let first = range.next().unwrap();
            // From both ends, and meanwhile there are writes.
            let mut seen = vec![first.clone()];
            while let Some(last) = range.next_back() {
                seen.push(last);
                seen.extend(range.next());
            }
            assert_eq!(seen.len(), 200);
            assert!(seen.iter().all(|entry| entry.value == first.value));
            let mut keys: Vec<_> = seen.iter().map(|entry| entry.key.clone()).collect();
            keys.sort();
            keys.dedup();
            assert_eq!(keys.len(), 200);
        }
    });
}

/// Nobody looks at a database that is alone but those that ask.
#[test]
fn health_is_known_when_it_is_asked_and_events_are_there_after_a_restart() {
    use flotilla::health::Overall;
    let dir = tempfile::tempdir().unwrap();
    let begun = std::time::SystemTime::now() - std::time::Duration::from_secs(1);
    let db = Db::open(dir.path()).unwrap();
    let health = db.health().unwrap();
    assert_eq!(health.voters, 1);
    let leader = &health.performance.current_leader;
    assert_eq!(leader.as_deref(), Some("default"));
    // A machine whose disk is nearly full is told of that.
    assert_ne!(health.overall, Overall::Unavailable, "{health:?}");
    db.backup(Vec::new()).unwrap();
    db.close().unwrap();
    let db = Db::open(dir.path()).unwrap();
    let events = db.events(begun).unwrap();
    let kinds: Vec<_> = events.iter().map(|event| event.kind.as_str()).collect();
    assert_eq!(kinds, ["start", "backup", "stop", "start"], "{events:?}");
    let again = db.clone();
    db.close().unwrap();
    assert!(again.health().is_err());
}

#[test]
fn each_kind_of_restore_keeps_each_retention() {
    let settings = [
        None,
        Some(Keep::All),
        Some(Keep::Revisions(3)),
        Some(Keep::Bytes(5_000)),
        Some(Keep::None),
    ];
    for keep in settings {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        // The archive's first moment has another retention.
        let options = Db::options().history(Keep::Revisions(10_000));
        let db = options.open(at("original")).unwrap();
        db.backup_all(at("archive")).unwrap();
        db.close().unwrap();
        let options = keep.map_or_else(Db::options, |keep| Db::options().history(keep));
        let db = options.open(at("original")).unwrap();
        let (mut default, mut other) = (Vec::new(), Vec::new());
        db.backup(&mut default).unwrap();
        db.keyspace("other").unwrap().backup(&mut other).unwrap();
        db.backup_all(at("archive")).unwrap();
        Db::restore(&default[..], at("default")).unwrap();
        std::fs::create_dir(at("other")).unwrap();
        Db::restore(&other[..], at("other")).unwrap();
        Db::restore_all(at("archive"), at("all")).unwrap();
        let setting = |name| std::fs::read_to_string(at(name).join("HISTORY")).ok();
        let wanted = setting("original").filter(|_| !matches!(keep, Some(Keep::All)));
        for name in ["default", "other", "all"] {
            assert_eq!(setting(name), wanted, "{keep:?} in {name}");
        }
        if let Some(Keep::Revisions(kept)) = keep {
            let db = Db::open(at("all")).unwrap();
            fill(&db, 20);
            db.shrink().unwrap();
            let stats = db.stats().unwrap();
            assert!(stats.revision - stats.compacted <= kept as i64, "{stats:?}");
        }
    }
}
