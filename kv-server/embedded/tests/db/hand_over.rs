//! The move of an open database from the lone driver into a Raft host.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use flotilla::{Batch, Db, Map, Spread};

const ROWS: Map<'_, u64, u64> = Map::new("rows");

/// Any call that needs a node.
fn hand_over(db: &Db) {
    assert!(!db.drop_ranged("absent").unwrap());
}

#[test]
fn writers_of_all_kinds_lose_nothing_and_keep_their_order() {
    for round in 0..flotilla_effort::pick(4, 20, 200) {
        let dir = tempfile::tempdir().unwrap();
        let options = Db::options().sync_every(Duration::from_millis(round % 2 * 50));
        let db = options.open(dir.path()).unwrap();
        let (other, is_done) = (db.keyspace("other").unwrap(), AtomicBool::new(false));
        let (mut watch, before) = (
            db.watch("submitted"..="submitted").unwrap(),
            db.snapshot().unwrap(),
        );
        let repeat = |write: &dyn Fn(u64)| {
            (0..)
                .take_while(|n| *n < 20 || !is_done.load(Relaxed))
                .inspect(|n| write(*n))
                .count() as u64
        };
        let submit = |n: u64| {
            let pending = [2 * n, 2 * n + 1].map(|value| {
                let mut batch = Batch::new();
                batch.put("submitted", value.to_string());
                db.submit(batch)
            });
            assert!(pending.map(|pending| pending.wait().unwrap()).is_sorted());
        };
        let count = |_| {
            db.update(|txn| {
                let rows = txn.map(ROWS)?;
                rows.put(0, rows.get(0)?.unwrap_or(0) + 1)
            })
            .unwrap()
        };
        let [puts, submits, updates] = std::thread::scope(|threads| {
            let writers = [
                threads.spawn(|| repeat(&|n| other.map(ROWS).unwrap().put(n, n).unwrap())),
                threads.spawn(|| repeat(&submit)),
                threads.spawn(|| repeat(&count)),
            ];
            std::thread::sleep(Duration::from_millis(round * 7 % 30));
            hand_over(&db);
            is_done.store(true, Relaxed);
            writers.map(|writer| writer.join().unwrap())
        });
        assert_eq!(before.get("submitted").unwrap(), None);
        for value in 0..2 * submits {
            let changes = watch.next().unwrap().unwrap().changes;
            assert!(
                matches!(&changes[..], [flotilla::Change::Put(entry)] if entry.value == value.to_string())
            );
        }
        db.close().unwrap();
        let db = Db::open(dir.path()).unwrap();
        assert_eq!(
            db.keyspace("other")
                .unwrap()
                .map(ROWS)
                .unwrap()
                .len()
                .unwrap(),
            puts
        );
        assert_eq!(db.map(ROWS).unwrap().get(0).unwrap(), Some(updates));
    }
}

#[test]
fn open_transaction_and_lease_continue_on_the_host() {
    let db = Db::temporary().unwrap();
    let (lease, mut batch) = (db.lease(Duration::from_secs(2)).unwrap(), Batch::new());
    batch.put_leased("leased", "", &lease);
    db.write(batch).unwrap();
    let mut txn = db.begin_exclusive().unwrap();
    // Enough for pieces in the log, before and after.
    let value = vec![7; 1 << 20];
    for key in 0..12 {
        if key == 7 {
            hand_over(&db);
            lease.renew().unwrap();
        }
        txn.put([b'k', key], &value);
    }
    txn.commit().unwrap();
    assert_eq!(db.count(flotilla::prefix("k")).unwrap(), 12);
    crate::until("the lease ends", || db.get("leased").unwrap().is_none());
}

#[test]
fn raft_rebuilds_the_state_from_a_lone_log() {
    let dir = tempfile::tempdir().unwrap();
    let db = Db::open(dir.path()).unwrap();
    for n in 0..300 {
        let rows = db.map(ROWS).unwrap();
        rows.put(n % 7, n).unwrap();
        rows.delete(n % 11).unwrap();
        db.compare_and_swap(
            "plain",
            (n % 2 == 0).then_some(b"a"),
            (n % 3 > 0).then_some(b"a"),
        )
        .unwrap();
    }
    let entries = |db: &Db| db.raw().range(..).map(Result::unwrap).collect::<Vec<_>>();
    let expected = entries(&db);
    // From now on the directory opens on a node.
    db.ranged("ranged", Spread::Hashed(1)).unwrap();
    db.close().unwrap();
    std::fs::remove_dir_all(dir.path().join("engine")).unwrap();
    assert_eq!(entries(&Db::open(dir.path()).unwrap()), expected);
}
