//! Watches miss nothing.

use std::thread;
use std::time::Duration;

use flotilla::{Batch, Change, Db, ErrorKind, prefix};

#[test]
fn watch_resumes_without_a_gap() {
    const KEYS: i64 = 3_000;
    let dir = tempfile::tempdir().unwrap();
    let (mut seen, mut next) = (0, 1);
    let mut db = super::with_history().open(dir.path()).unwrap();
    while seen < KEYS {
        // It sees a part, slowly, while others write; then the database is closed and opened.
        let mut watch = db.watch_from(prefix("n/"), next).unwrap();
        thread::scope(|scope| {
            scope.spawn(|| {
                let begun = i64::try_from(db.count(prefix("n/")).unwrap()).unwrap();
                let under_way = (begun..KEYS.min(begun + 1_000)).map(|n| {
                    let mut batch = Batch::new();
                    batch.put(format!("n/{n:06}"), "").put("ignored", "");
                    db.submit(batch)
                });
                let under_way: Vec<_> = under_way.collect();
                for write in under_way {
                    write.wait().unwrap();
                }
            });
            for _ in 0..700 {
                let Some(changes) = watch.next_within(Duration::from_secs(20)) else {
                    break;
                };
                let changes = changes.unwrap();
                assert_eq!(changes.changes.len(), 1);
                assert_eq!(*changes.changes[0].key(), format!("n/{seen:06}"));
                (seen, next) = (seen + 1, changes.revision + 1);
                if seen == KEYS {
                    break;
                }
            }
        });
        drop(db);
        assert!(
            watch
                .next_within(Duration::from_secs(20))
                .is_none_or(|last| last.is_ok())
        );
        db = Db::open(dir.path()).unwrap();
    }
}

#[test]
fn watch_tells_of_what_is_gone() {
    let dir = tempfile::tempdir().unwrap();
    let db = Db::open(dir.path()).unwrap();
    let mut watch = db.watch("a"..="a").unwrap();
    assert!(watch.next_within(Duration::from_millis(1)).is_none());
    let first = db.put("a", "1").unwrap();
    db.put("b", "1").unwrap();
    db.delete("a").unwrap();
    let changes = watch.next().unwrap().unwrap();
    assert!(matches!(&changes.changes[..], [Change::Put(entry)] if entry.value == "1"));
    assert_eq!(
        watch.next().unwrap().unwrap().changes,
        [Change::Delete("a".into())]
    );

    db.compact(db.stats().unwrap().revision).unwrap();
    drop(db);
    let db = Db::open(dir.path()).unwrap();
    let mut late = db.watch_from(.., first).unwrap();
    assert_eq!(
        late.next().unwrap().unwrap_err().kind(),
        ErrorKind::Compacted
    );
    assert!(late.next().is_none());
}

#[test]
fn leased_keys_end_by_themselves_and_not_while_they_are_renewed() {
    let dir = tempfile::tempdir().unwrap();
    let db = Db::open(dir.path()).unwrap();
    // Without renewals, the lease that is granted first would also expire first.
    let renewed = db.lease(Duration::from_secs(3)).unwrap();
    let short = db.lease(Duration::from_secs(3)).unwrap();
    let mut batch = Batch::new();
    batch
        .put_leased("short", "", &short)
        .put_leased("renewed", "", &renewed);
    let revision = db.write(batch).unwrap();
    let mut watch = db.watch_from(.., revision + 1).unwrap();
    let ended = loop {
        renewed.renew().unwrap();
        if let Some(changes) = watch.next_within(Duration::from_millis(100)) {
            break changes.unwrap();
        }
    };
    assert_eq!(ended.changes, [Change::Delete("short".into())]);
    assert_eq!(short.renew().unwrap_err().kind(), ErrorKind::LeaseGone);
    assert_eq!(short.left().unwrap(), None);
    assert!(renewed.left().unwrap().is_some());
    renewed.revoke().unwrap();
    assert_eq!(db.count(..).unwrap(), 0);
}

/// The first revision has no change.
#[test]
fn watch_of_a_new_database_from_its_beginning_waits() {
    let dir = tempfile::tempdir().unwrap();
    let db = Db::open(dir.path()).unwrap();
    let mut watch = db.watch_from(.., 1).unwrap();
    assert!(watch.next_within(Duration::from_millis(10)).is_none());
    let revision = db.put("a", "1").unwrap();
    assert_eq!(watch.next().unwrap().unwrap().revision, revision);
}

/// The library reads such a deletion in several steps.
#[test]
fn deletion_of_20_000_keys_arrives_whole_and_in_order() {
    let db = super::with_history().open_temporary().unwrap();
    let keys: Vec<_> = (0..20_000).map(|n| format!("n/{n:06}")).collect();
    let mut batch = Batch::new();
    for key in &keys {
        batch.put(key, "");
    }
    batch.put("other", "");
    db.write(batch).unwrap();
    let mut watch = db.watch(prefix("n/")).unwrap();
    let mut batch = Batch::new();
    batch.delete_range(..);
    let deleted = db.write(batch).unwrap();
    let last = db.put("n/last", "").unwrap();
    let expected: Vec<_> = (keys.into_iter())
        .map(|key| Change::Delete(key.into()))
        .collect();
    let history: Vec<_> = db.history(prefix("n/"), deleted).collect();
    for found in [history, watch.by_ref().take(2).collect()] {
        let found: Vec<_> = found.into_iter().map(Result::unwrap).collect();
        let revisions: Vec<_> = found.iter().map(|one| one.revision).collect();
        assert_eq!(revisions, [deleted, last]);
        assert!(found[0].changes == expected);
    }
}

/// Long keys make a few thousand deletions exceed one part.
#[test]
fn watch_that_resumes_after_any_part_of_a_large_write_misses_nothing() {
    const KEYS: usize = 2_500;
    let db = super::with_history().open_in_memory().unwrap();
    db.load((0..KEYS).map(|n| (format!("{n:08000}"), "")))
        .unwrap();
    let watch = db.watch(..).unwrap();
    db.delete_range(..).unwrap();
    let last = db.put("last", "").unwrap();
    let until_last = |items: &mut dyn Iterator<Item = flotilla::Result<flotilla::Changes>>| {
        let items = items.map(Result::unwrap);
        let items = items.take_while(|item| item.revision < last);
        Vec::from_iter(items.map(|item| (item.revision, item.changes.len())))
    };
    let parts = until_last(&mut { watch });
    assert!(parts.len() > 2, "{parts:?}");
    assert_eq!(parts, until_last(&mut db.history(.., last - 1)));
    let mut left = KEYS;
    for (handled, changes) in parts {
        left -= changes;
        let resumed = until_last(&mut db.watch_from(.., handled + 1).unwrap());
        let resumed: usize = resumed.iter().map(|part| part.1).sum();
        assert_eq!(resumed, if left > 0 { KEYS } else { 0 });
    }
}

#[test]
fn puts_of_a_batch_or_transaction_arrive_before_its_deletions() {
    let db = Db::in_memory().unwrap();
    let rename = || {
        let mut batch = Batch::new();
        batch.delete("a").put("b", "");
        batch
    };
    let transact = |txn: &mut flotilla::Txn| {
        txn.delete("a").put("b", "");
        Ok(())
    };
    let ways: [&dyn Fn(); 3] = [
        &|| _ = db.write(rename()).unwrap(),
        &|| _ = db.submit(rename()).wait().unwrap(),
        &|| db.transact(transact).unwrap(),
    ];
    for way in ways {
        let mut both = Batch::new();
        both.put("a", "").put("b", "");
        db.write(both).unwrap();
        let mut watch = db.watch(..).unwrap();
        way();
        let changes = watch.next().unwrap().unwrap().changes;
        assert!(matches!(changes[..], [Change::Put(_), Change::Delete(_)]));
    }
}
