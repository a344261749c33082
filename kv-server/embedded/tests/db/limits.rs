//! Calls at the edge of what is allowed: they are refused or do as they say, and the database goes on.

use std::time::{Duration, Instant};

use flotilla::{Batch, Db, ErrorKind, Keep};

#[cfg(unix)]
use super::{child_dir, run_limited};

#[test]
fn range_up_to_no_key_has_none() {
    let dir = tempfile::tempdir().unwrap();
    let db = Db::open(dir.path()).unwrap();
    db.put("\0", "").unwrap();
    db.put("a", "").unwrap();
    assert_eq!(db.delete_range(..="").unwrap(), 0);
    assert_eq!(db.delete_range(.."\0").unwrap(), 0);
    let mut batch = Batch::new();
    db.write(batch.delete_range(..="").clone()).unwrap();
    assert_eq!(db.count(..).unwrap(), 2);
    assert_eq!(db.delete_range(..="\0").unwrap(), 1);
}

#[test]
fn write_that_is_too_long_is_refused_in_every_way_to_write() {
    let dir = tempfile::tempdir().unwrap();
    let options = Db::options().batch_bytes_max(usize::MAX);
    let db = options.open(dir.path()).unwrap();
    // Above the longest entry of the log.
    let long = vec![0; 64 << 20];
    let mut batch = Batch::new();
    batch.put("a", &long);
    for refused in [
        db.put("a", &long).map(drop),
        db.write(batch.clone()).map(drop),
        db.submit(batch).wait().map(drop),
        db.compare_and_swap("a", None, Some(&long)).map(drop),
        db.compare_and_swap("a", Some(&long), None).map(drop),
        db.transact(|txn| {
            txn.put("a", &long);
            Ok(())
        }),
    ] {
        let refused = refused.unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::TooLarge, "{refused}");
    }
    db.put("a", &long[..63 << 20]).unwrap();
    assert_eq!(db.get("a").unwrap().unwrap().len(), 63 << 20);
}

#[test]
fn full_quota_takes_deletes_however_they_are_written() {
    let dir = tempfile::tempdir().unwrap();
    let db = Db::options().quota(4 << 20).open(dir.path()).unwrap();
    let value = vec![b'x'; 200_000];
    let mut written = 0;
    let refused = loop {
        match db.put(format!("{written:04}"), &value) {
            Ok(_) => written += 1,
            Err(error) => break error,
        }
    };
    assert_eq!(refused.kind(), ErrorKind::NoSpace, "{refused}");
    let mut batch = Batch::new();
    batch.delete("0000").delete("0001");
    db.write(batch).unwrap();
    let mut batch = Batch::new();
    batch.delete("0002");
    db.submit(batch).wait().unwrap();
    assert!(db.compare_and_swap("0003", Some(&value), None).unwrap());
    db.transact(|txn| {
        txn.get("0004")?;
        txn.delete("0004");
        Ok(())
    })
    .unwrap();
    assert_eq!(db.count(..).unwrap(), written - 5);
}

#[test]
fn one_value_rewritten_under_a_quota_is_never_refused_and_keeps_its_revisions() {
    let dir = tempfile::tempdir().unwrap();
    let open = |keep| Db::options().history(keep).quota(2 << 20).open(dir.path());
    let value = vec![7; 100_000];
    let db = open(Keep::Revisions(1_000)).unwrap();
    let refused = (0..30).find_map(|_| db.put("state", &value).err());
    assert_eq!(refused.unwrap().kind(), ErrorKind::NoSpace);
    assert!(db.at(2).unwrap().get("state").unwrap().is_some());
    db.close().unwrap();

    let db = open(Keep::Revisions(5)).unwrap();
    for _ in 0..100 {
        let revision = db.put("state", &value).unwrap();
        assert!(db.at(revision - 4).unwrap().get("state").unwrap().is_some());
    }
}

#[test]
fn submit_under_a_quota_makes_room_for_its_retry() {
    let dir = tempfile::tempdir().unwrap();
    let options = Db::options().history(Keep::Revisions(1)).quota(2 << 20);
    let db = options.open(dir.path()).unwrap();
    let mut batch = Batch::new();
    batch.put("state", vec![7; 100_000]);
    for _ in 0..60 {
        let deadline = Instant::now() + Duration::from_secs(60);
        while let Err(error) = db.submit(batch.clone()).wait() {
            assert_eq!(error.kind(), ErrorKind::NoSpace, "{error}");
            assert!(Instant::now() < deadline, "{error}");
            std::thread::park_timeout(Duration::from_millis(5));
        }
    }
}

#[test]
fn longest_lease_does_not_end() {
    let dir = tempfile::tempdir().unwrap();
    let db = Db::open(dir.path()).unwrap();
    let lease = db.lease(Duration::MAX).unwrap();
    assert!(lease.left().unwrap().unwrap() > Duration::from_secs(1 << 30));
}

/// A limit of the shell stands for a disk that fails: a write gets an error that no waiting mends.
#[cfg(unix)]
#[test]
fn program_is_told_why_its_database_stopped_and_can_open_it_again() {
    if let Some(dir) = child_dir() {
        let (told, causes) = std::sync::mpsc::channel();
        let options = Db::options().on_failure(move |cause| told.send(cause.to_owned()).unwrap());
        let db = options.open(dir).unwrap();
        let value = vec![7; 1 << 20];
        let written = (0..100).take_while(|n| db.put(n.to_string(), &value).is_ok());
        let written = written.count();
        let cause = causes.recv_timeout(Duration::from_secs(60)).unwrap();
        let error = db.get("0").unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Failed, "{error}");
        assert!(error.to_string().contains(&cause), "{error} for {cause}");
        assert_eq!(db.close().unwrap_err().kind(), ErrorKind::Failed);
        assert!(causes.recv().is_err(), "it is told once");
        println!("written {written}");
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let test = "limits::program_is_told_why_its_database_stopped_and_can_open_it_again";
    let output = run_limited("trap '' XFSZ; ulimit -f 16384", test, dir.path());
    let written = output
        .lines()
        .find_map(|line| line.split("written ").nth(1));
    let written: u64 = written.unwrap().parse().unwrap();
    assert!(written > 0, "{output}");
    // Each write that returned is there; the one that failed may be.
    let count = Db::open(dir.path()).unwrap().count(..).unwrap();
    assert!(
        (written..=written + 1).contains(&count),
        "{count} of {written}"
    );
}

#[test]
fn blocking_writes_wait_while_others_fill_the_queue() {
    let db = Db::temporary().unwrap();
    let (value, start) = (vec![7; 6_000_000], std::sync::Barrier::new(8));
    std::thread::scope(|scope| {
        for writer in 0..8_u8 {
            let (db, value, start) = (&db, &value, &start);
            scope.spawn(move || {
                start.wait();
                for round in 0..2 {
                    db.put([1, writer, round], value).unwrap();
                }
            });
        }
    });
    assert_eq!(db.count(..).unwrap(), 16);
}
