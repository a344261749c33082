//! Exclusive and large transactions beside other writers, and their ends.

use std::io::{BufRead, BufReader, Read, repeat};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::mpsc::channel;
use std::thread;
use std::time::Duration;

use flotilla::{Batch, BlobMap, Db, Error, ErrorKind, Keep, Map, Result, Txn};

use super::{child_dir, run_child, until};

pub(super) const ROWS: Map<'_, u32> = Map::new("rows");
const COUNTS: Map<'_, (), u32> = Map::new("counts");

/// Writes rows of 64 KiB, of which a piece has 63.
pub(super) fn fill(txn: &Txn, rows: u32, byte: u8) -> Result<()> {
    let map = txn.map(ROWS)?;
    (0..rows).try_for_each(|row| map.put(row, vec![byte; 64 << 10]))
}

/// The first byte of each row.
fn bytes(db: &Db) -> Vec<u8> {
    let rows = db.map(ROWS).unwrap().iter();
    rows.map(|row| row.unwrap().1[0]).collect()
}

fn count(txn: &mut Txn) -> Result<()> {
    let counts = txn.map(COUNTS)?;
    counts.put((), counts.get(())?.unwrap_or(0) + 1)
}

/// Each member counts with `update` and with `transact`, and submits writes that must keep their order.
fn contend(members: &[Db], rounds: u32) {
    thread::scope(|scope| {
        for (number, db) in members.iter().enumerate() {
            scope.spawn(move || (0..rounds).for_each(|_| db.update(count).unwrap()));
            scope.spawn(move || (0..rounds).for_each(|_| db.transact(count).unwrap()));
            scope.spawn(move || {
                let submit = |round: u32| {
                    let mut batch = Batch::new();
                    batch.put([1, number as u8], round.to_be_bytes());
                    db.submit(batch)
                };
                for _ in 0..rounds {
                    let pending = (0..5).map(submit).collect::<Vec<_>>().into_iter();
                    let is_overtaken =
                        |error: &Error| members.len() > 1 && error.kind() == ErrorKind::Busy;
                    let done = pending.map(|write| write.wait());
                    let done = done.filter(|done| !done.as_ref().is_err_and(is_overtaken));
                    assert!(done.map(Result::unwrap).is_sorted());
                }
            });
        }
    });
    let total = members[0].map(COUNTS).unwrap().get(()).unwrap();
    assert_eq!(total, Some(2 * rounds * members.len() as u32));
}

#[test]
fn update_and_transact_lose_no_count_and_never_give_up() {
    contend(&[Db::temporary().unwrap()], 100);
}

#[test]
fn thread_that_updates_without_a_pause_starves_no_other_writer() {
    let db = Db::options()
        .sync_every(Duration::MAX)
        .open_in_memory()
        .unwrap();
    let is_done = AtomicBool::new(false);
    thread::scope(|threads| {
        threads.spawn(|| {
            while !is_done.load(Relaxed) {
                db.update(count).unwrap();
            }
        });
        for round in 0..50_u8 {
            let mut batch = Batch::new();
            batch.put("round", [round]);
            let submitted = (round % 2 == 0).then(|| db.submit(batch));
            let seen = db.update(|txn| count(txn).and_then(|()| txn.get("round")));
            let is_ordered = seen.is_ok_and(|seen| seen.is_some_and(|seen| seen[0] == round & !1));
            is_done.store(!is_ordered || round == 49, Relaxed);
            assert!(
                is_ordered && submitted.is_none_or(|write| write.wait().is_ok()),
                "round {round}"
            );
        }
    });
}

#[cfg(feature = "cluster")]
#[test]
fn members_of_a_cluster_take_turns_and_share_large_transactions() {
    let dir = tempfile::tempdir().unwrap();
    let members = super::clusters::members(dir.path(), 3).into_iter();
    let members: Vec<_> = members.map(|member| member.0).collect();
    contend(&members, 15);
    thread::scope(|scope| {
        let mut txn = members[1].begin_exclusive().unwrap();
        let waiting = scope.spawn(|| members[2].map(ROWS).unwrap().put(0, [2]).unwrap());
        fill(&txn, 150, 1).unwrap();
        assert!(!waiting.is_finished() && bytes(&members[0]).is_empty());
        txn.put("plain", "");
        txn.commit().unwrap();
    });
    for db in &members {
        assert_eq!(bytes(db), [&[2][..], &[1; 149]].concat());
    }
}

#[cfg(feature = "cluster")]
#[test]
fn lock_of_a_member_that_has_stopped_is_discarded() {
    // This test waits for timeouts of the product in real time.
    if flotilla_effort::effort() < flotilla_effort::Effort::Ci {
        return;
    }
    for stopped in [0, 2] {
        let dir = tempfile::tempdir().unwrap();
        let members = super::clusters::members(dir.path(), 3);
        let txn = members[stopped].0.begin_exclusive().unwrap();
        fill(&txn, 70, 1).unwrap();
        members[stopped].0.clone().close().unwrap();
        assert!(txn.commit().is_err());
        until("the others write", || members[1].0.put("after", "").is_ok());
        assert_eq!(members[1].0.raw().count(..).unwrap(), 2);
    }
}

#[cfg(feature = "cluster")]
#[test]
fn writes_do_not_wait_for_a_lock_without_a_majority() {
    // This test waits for timeouts of the product in real time.
    if flotilla_effort::effort() < flotilla_effort::Effort::Ci {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let members = super::clusters::members(dir.path(), 4);
    let (_txn, db) = (members[0].0.begin_exclusive().unwrap(), &members[1].0);
    // The read waits until this member has the lock.
    db.get("a").unwrap();
    (members[2..].iter()).for_each(|member| member.0.clone().close().unwrap());
    let pending = db.submit(Batch::new().put("a", "").clone());
    for failed in [
        db.put("a", "").map(drop),
        db.update(count),
        pending.wait().map(drop),
    ] {
        assert_eq!(failed.unwrap_err().kind(), ErrorKind::NoLeader);
    }
}

#[test]
fn long_transact_finishes_beside_a_steady_writer() {
    let (db, is_done) = (Db::temporary().unwrap(), AtomicBool::new(false));
    thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Relaxed) {
                db.put("hot", "").unwrap();
            }
        });
        let result = db.transact(|txn| {
            txn.range(..).for_each(drop);
            thread::park_timeout(Duration::from_millis(100));
            txn.put("sum", "");
            Ok(())
        });
        is_done.store(true, Relaxed);
        result.unwrap();
    });
}

#[test]
fn transact_that_awaits_another_writer_does_not_hang() {
    let (db, mut tries) = (Db::temporary().unwrap(), 0);
    db.transact(|txn| {
        tries += 1;
        txn.get("hot")?;
        txn.put("mine", "");
        let key = if tries < 7 { "hot" } else { "cold" };
        thread::scope(|scope| scope.spawn(|| db.put(key, "")).join().unwrap()).map(drop)
    })
    .unwrap();
    assert_eq!(tries, 7);
}

#[test]
fn inside_update_only_writes_of_its_own_keyspace_are_refused() {
    let db = Db::temporary().unwrap();
    db.update(|_| {
        let mut batch = Batch::new();
        batch.put("a", "");
        for refused in [
            db.put("a", "").map(drop),
            db.submit(batch).wait().map(drop),
            db.map(ROWS)?.put(1, ""),
            db.update(count),
            db.transact(count),
        ] {
            assert_eq!(refused.unwrap_err().kind(), ErrorKind::Invalid);
        }
        db.lease(Duration::from_secs(60))?.renew()?;
        db.keyspace("other")?.update(count)
    })
    .unwrap();
}

#[test]
fn leases_and_deadlines_end_between_updates_and_never_during_one() {
    let db = Db::temporary().unwrap();
    let mut batch = Batch::new();
    batch.put_leased("leased", "", &db.lease(Duration::from_secs(1)).unwrap());
    batch.put_until(
        "timed",
        "",
        std::time::SystemTime::now() + Duration::from_secs(1),
    );
    db.write(batch).unwrap();
    let slow = |txn: &mut Txn| {
        thread::park_timeout(Duration::from_millis(300));
        count(txn).and_then(|()| txn.count("a"..))
    };
    // Some transaction always waits for the lock.
    thread::scope(|scope| {
        for _ in 0..3 {
            scope.spawn(|| until("both end", || db.update(slow).unwrap() == 0));
        }
    });
}

#[test]
fn close_ends_the_wait_for_the_lock() {
    let db = Db::temporary().unwrap();
    let txn = db.begin_exclusive().unwrap();
    fill(&txn, 70, 1).unwrap();
    thread::scope(|scope| {
        let waiting = [
            scope.spawn(|| db.update(count)),
            scope.spawn(|| db.transact(count)),
        ];
        db.clone().close().unwrap();
        assert!(waiting.into_iter().all(|it| it.join().unwrap().is_err()));
    });
    assert!(txn.commit().is_err());
}

#[test]
fn failed_large_transaction_changes_nothing_and_frees_its_space() {
    let dir = tempfile::tempdir().unwrap();
    let options = Db::options().history(Keep::None).quota(12 << 20);
    let db = options.open(&dir).unwrap();
    db.update(|txn| fill(txn, 2, 1)).unwrap();
    let failed = db.update(|txn| fill(txn, 400, 2));
    assert_eq!(failed.unwrap_err().kind(), ErrorKind::NoSpace);
    let unchecked = db.update(|txn| {
        (0..400_u32).for_each(|n| _ = txn.put(n.to_be_bytes(), vec![0; 64 << 10]));
        Ok(())
    });
    assert_eq!(unchecked.unwrap_err().kind(), ErrorKind::NoSpace);
    let panics = || db.update(|txn| fill(txn, 70, 3).map(|()| panic!("on purpose")));
    // Each needs the space of the one before, at the same revision.
    for _ in 0..8 {
        assert!(std::panic::catch_unwind(std::panic::AssertUnwindSafe(panics)).is_err());
    }
    assert_eq!((bytes(&db), db.raw().count(..).unwrap()), (vec![1, 1], 3));
    db.update(|txn| fill(txn, 70, 4)).unwrap();
    db.map(ROWS).unwrap().clear().unwrap();
    until("the space is free", || {
        db.shrink().unwrap();
        db.stats().unwrap().disk_bytes < 3 << 20
    });
}

/// With all history no write makes room, so the member has to clear its alarm without a new revision.
#[test]
fn alarm_clears_after_a_discarded_transaction() {
    let dir = tempfile::tempdir().unwrap();
    let options = Db::options().history(Keep::All).quota(48 << 20);
    let db = options.open(&dir).unwrap();
    (0..660_u32).for_each(|n| _ = db.put(n.to_be_bytes(), vec![1; 64 << 10]).unwrap());
    let has_alarm = || {
        let alerts = db.health().unwrap().active_alerts;
        alerts.iter().any(|alert| alert.what.contains("NOSPACE"))
    };
    for _ in 0..2 {
        let txn = db.begin_exclusive().unwrap();
        assert_eq!(fill(&txn, 1200, 2).unwrap_err().kind(), ErrorKind::NoSpace);
        until("the alarm is raised", has_alarm);
        drop(txn);
        until("the alarm is cleared", || !has_alarm());
    }
    db.update(|txn| fill(txn, 2, 4)).unwrap();
}

#[test]
fn killed_transaction_leaves_no_trace_in_any_kind_of_open() {
    if let Some(dir) = child_dir() {
        let db = Db::open(dir).unwrap();
        db.update(|txn| fill(txn, 2, 1)).unwrap();
        let txn = db.begin_exclusive().unwrap();
        fill(&txn, 200, 2).unwrap();
        println!("\nspilled");
        std::io::stdin().lines().for_each(drop);
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let at = |name| dir.path().join(name);
    let test = "updates::killed_transaction_leaves_no_trace_in_any_kind_of_open";
    let mut child = run_child(test, &at("data"));
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap() == "spilled"));
    child.kill().unwrap();
    child.wait().unwrap();
    assert_eq!(
        bytes(&Db::options().read_only(true).open(at("data")).unwrap()),
        [1, 1]
    );
    assert_eq!(Db::salvage(at("data"), at("copy")).unwrap(), []);
    for name in ["data", "copy"] {
        let db = Db::open(at(name)).unwrap();
        db.map(ROWS).unwrap().put(2, [3]).unwrap();
        assert_eq!(bytes(&db), [1, 1, 3]);
        until("the space is free", || {
            db.shrink().unwrap();
            db.stats().unwrap().disk_bytes < 3 << 20
        });
    }
}

#[test]
fn backups_have_all_of_a_large_transaction_or_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let at = |name: &str| dir.path().join(name);
    let db = Db::open(at("data")).unwrap();
    db.update(|txn| fill(txn, 2, 1)).unwrap();
    let restored = |name: &str, wanted: &[u8]| {
        let (mut backup, file, all) = (Vec::new(), at(name), at(&format!("{name}-all")));
        db.backup(&mut backup).unwrap();
        assert!(backup.len() < (wanted.len() + 3) << 16);
        Db::restore(&backup[..], &file).unwrap();
        db.backup_all(at("archive")).unwrap();
        Db::restore_all(at("archive"), &all).unwrap();
        for db in [file, all].map(|dir| Db::open(dir).unwrap()) {
            db.update(count).unwrap();
            assert_eq!(bytes(&db), wanted, "{name}");
        }
    };
    let txn = db.begin_exclusive().unwrap();
    fill(&txn, 100, 2).unwrap();
    restored("during", &[1, 1]);
    txn.commit().unwrap();
    restored("after", &[2; 100]);
}

#[test]
fn iterator_and_savepoint_keep_their_state_across_spills() {
    let db = Db::in_memory().unwrap();
    let (sender, iterators) = channel();
    db.update(|txn| {
        fill(txn, 70, 1)?;
        let before = txn.savepoint();
        fill(txn, 80, 2)?;
        sender.send(txn.map(ROWS)?.iter()).unwrap();
        txn.map(ROWS)?.clear()?;
        fill(txn, 70, 3)?;
        txn.roll_back_to(&before)?;
        txn.map(ROWS)?.delete_range(..5)
    })
    .unwrap();
    assert_eq!(bytes(&db), [1; 65]);
    let older = iterators.recv().unwrap().map(|row| row.unwrap().1[0]);
    assert_eq!(older.collect::<Vec<_>>(), [2; 80]);
}

#[test]
fn transaction_depends_on_a_long_range_with_one_condition() {
    let db = Db::options()
        .batch_bytes_max(8 << 10)
        .open_in_memory()
        .unwrap();
    let rows = db.map(ROWS).unwrap();
    db.update(|txn| (0..2_000).try_for_each(|n| txn.map(ROWS)?.put(n, "")))
        .unwrap();
    let changes: [(&dyn Fn() -> Result<()>, bool); 4] = [
        (&|| db.put("elsewhere", "").map(drop), true),
        (&|| rows.delete(1_000), false),
        (&|| rows.put(1_000, ""), false),
        (&|| rows.put(1_000, "other"), false),
    ];
    for (change, commits) in changes {
        let mut txn = db.begin().unwrap();
        assert!(txn.map(ROWS).unwrap().iter().count() > 1_000);
        txn.put("sum", "");
        change().unwrap();
        let conflict = txn.commit().err().map(|error| error.kind());
        assert_eq!(conflict, (!commits).then_some(ErrorKind::Conflict));
    }
}

#[test]
fn attempts_that_are_rolled_back_do_not_spill_the_same_writes_again() {
    for rows in [30, 48, 63, 90] {
        let db = Db::temporary().unwrap();
        db.update(|txn| {
            fill(txn, rows, 1)?;
            let (first, syncs) = (txn.savepoint(), db.stats()?.syncs);
            for attempt in 0..60 {
                let before = if rows == 48 {
                    first.clone()
                } else {
                    txn.savepoint()
                };
                let rows = if attempt == 0 { 40 } else { 2 };
                (0..rows).try_for_each(|row| txn.map(ROWS)?.put(1_000 + row, vec![2; 64 << 10]))?;
                txn.roll_back_to(&before)?;
            }
            assert!(db.stats()?.syncs < syncs + 30, "{rows} rows");
            Ok(())
        })
        .unwrap();
        assert_eq!(bytes(&db), vec![1; rows as usize]);
    }
}

#[test]
fn deleted_ranges_with_long_keys_have_no_limit() {
    let db = Db::in_memory().unwrap();
    let key = |n: u32| [&n.to_be_bytes()[..], &[0; 9_000]].concat();
    db.put(key(8_000), "").unwrap();
    db.update(|txn| {
        (0..4_100).for_each(|n| _ = txn.delete_range(key(2 * n)..key(2 * n + 1)));
        Ok(())
    })
    .unwrap();
    assert_eq!(db.raw().count(..).unwrap(), 0);
}

#[test]
fn transact_refuses_the_write_that_passes_its_limit() {
    let db = Db::options()
        .batch_bytes_max(1 << 20)
        .open_in_memory()
        .unwrap();
    let files = BlobMap::<u32>::new("files");
    type Write<'a> = &'a dyn Fn(&Txn, u32) -> Result<()>;
    let writes: [Write<'_>; 4] = [
        &|txn, n| txn.map(ROWS)?.put(n, vec![1; 10_000]),
        &|txn, n| txn.blobs(files)?.put_from(n, repeat(1)).map(drop),
        &|txn, n| {
            txn.map(<Map<'_>>::new("long"))?
                .put(format!("{n:010000}"), "")
        },
        &|txn, n| {
            let rows = txn.map(<Map<'_>>::new("long"))?;
            rows.put("a", "")?;
            rows.delete_prefix(format!("{n:05000}."))
        },
    ];
    for write in writes {
        let txn = db.begin().unwrap();
        let refused = (0..110).find_map(|n| write(&txn, n).err());
        assert_eq!(refused.unwrap().kind(), ErrorKind::TooLarge);
    }
    // Only the newest write of a key counts.
    let overwrite =
        |txn: &mut Txn| (0..3).try_for_each(|n| txn.map(ROWS)?.put(0, vec![n; 900_000]));
    db.transact(overwrite).unwrap();
    assert_eq!(bytes(&db), [2]);

    let mut txn = db.begin().unwrap();
    let savepoints = (0..200).map(|_| txn.put("a", vec![1; 900_000]).savepoint());
    drop(savepoints.collect::<Vec<_>>());
    assert_eq!(txn.commit().unwrap_err().kind(), ErrorKind::TooLarge);
}

#[test]
fn blob_stays_whole_when_its_stream_panics_and_the_transaction_commits() {
    struct Panics;
    impl Read for Panics {
        fn read(&mut self, _: &mut [u8]) -> std::io::Result<usize> {
            std::panic::resume_unwind(Box::new(()))
        }
    }
    let (db, files) = (Db::in_memory().unwrap(), BlobMap::<u32>::new("files"));
    db.blobs(files)
        .unwrap()
        .put_from(0, repeat(1).take(1 << 20))
        .unwrap();
    for (is_exclusive, before_panic) in [(false, 600_000), (true, 600_000), (true, 7 << 20)] {
        let txn = if is_exclusive {
            db.begin_exclusive()
        } else {
            db.begin()
        }
        .unwrap();
        for key in [0, 1] {
            let put = || {
                txn.blobs(files)?
                    .put_from(key, repeat(2).take(before_panic).chain(Panics))
            };
            assert!(catch_unwind(AssertUnwindSafe(put)).is_err());
        }
        txn.map(ROWS).unwrap().put(0, "x").unwrap();
        txn.commit().unwrap();
        let (files, mut read) = (db.blobs(files).unwrap(), Vec::new());
        files
            .reader(0)
            .unwrap()
            .unwrap()
            .read_to_end(&mut read)
            .unwrap();
        assert!(read == vec![1; 1 << 20] && files.sizes().len().unwrap() == 1);
    }
}

#[test]
fn no_write_waits_for_an_exclusive_transaction_of_its_own_thread() {
    fn batch() -> Batch {
        Batch::new().put("other", "").clone()
    }
    let writes: [fn(&Db) -> Result<()>; 9] = [
        |db| db.put("other", "").map(drop),
        |db| db.submit(batch()).wait().map(drop),
        |db| db.begin_exclusive().map(drop),
        |db| db.update(count),
        |db| db.transact(count),
        |db| db.map(ROWS)?.put(0, ""),
        |db| {
            db.blobs(<BlobMap<'_>>::new("files"))?
                .put_from("a", &[1][..])
                .map(drop)
        },
        |db| db.lease(Duration::from_secs(600))?.revoke(),
        |db| futures_lite::future::block_on(db.submit(batch())).map(drop),
    ];
    // The last one waits for ten seconds.
    let writes = writes
        .iter()
        .enumerate()
        .take(flotilla_effort::pick(8, 9, 9));
    thread::scope(|scope| {
        for (number, write) in writes {
            scope.spawn(move || {
                let db = Db::in_memory().unwrap();
                // The transaction has begun on another thread.
                let begun = thread::scope(|scope| scope.spawn(|| db.begin_exclusive()).join());
                let mut txn = begun.unwrap().unwrap();
                txn.put("own", "");
                let kind = if number < 8 {
                    ErrorKind::Invalid
                } else {
                    ErrorKind::Busy
                };
                assert_eq!(write(&db).unwrap_err().kind(), kind, "write {number}");
                db.shrink().unwrap();
                txn.commit().unwrap();
                db.put("later", "").unwrap();
                assert_eq!(db.count(..).unwrap(), 2, "write {number}");
                let _open = db.begin_exclusive().unwrap();
                db.close().unwrap();
            });
        }
    });
}

#[test]
fn write_waits_for_an_exclusive_transaction_that_its_thread_has_sent_away() {
    let db = Db::in_memory().unwrap();
    let mut txn = db.begin_exclusive().unwrap();
    let submitted = db.submit(Batch::new().put("a", "submitted").clone());
    thread::scope(|scope| {
        txn.put("a", "first");
        scope.spawn(move || txn.commit().unwrap());
        submitted.wait().unwrap();
        db.put("b", "").unwrap();
    });
    assert_eq!(db.get("a").unwrap().unwrap(), "submitted");
}
