//! Transactions happen as if they were alone.

use std::thread;

use flotilla::{Db, Error, ErrorKind, prefix};
use raft_log::vfs::sim::Rng;

use super::all;

fn open() -> (tempfile::TempDir, Db) {
    let dir = tempfile::tempdir().unwrap();
    let db = Db::open(dir.path()).unwrap();
    (dir, db)
}

fn number(value: Option<flotilla::Bytes>) -> i64 {
    value.map_or(0, |value| {
        std::str::from_utf8(&value).unwrap().parse().unwrap()
    })
}

#[test]
fn money_moves_and_is_neither_made_nor_lost() {
    const ACCOUNTS: u64 = 5;
    let (_dir, db) = open();
    for account in 0..ACCOUNTS {
        db.put(format!("account/{account}"), "100").unwrap();
    }
    thread::scope(|scope| {
        for seed in 0..4 {
            let db = &db;
            scope.spawn(move || {
                let mut rng = Rng::new(seed);
                for _ in 0..50 {
                    let account = |n: u64| format!("account/{n}");
                    let (from, to) = (account(rng.below(ACCOUNTS)), account(rng.below(ACCOUNTS)));
                    let moved = db.transact(|txn| {
                        let left = number(txn.get(&from)?) - 10;
                        if left < 0 {
                            return Err(Error::other("there is no money left"));
                        }
                        txn.put(&from, left.to_string());
                        let there = number(txn.get(&to)?);
                        txn.put(&to, (there + 10).to_string());
                        Ok(())
                    });
                    match moved {
                        Ok(()) => {}
                        Err(error) => assert_eq!(error.kind(), ErrorKind::Other, "{error}"),
                    }
                }
            });
        }
        for _ in 0..50 {
            let sum: i64 = db
                .range(..)
                .map(|entry| number(Some(entry.unwrap().value)))
                .sum();
            assert_eq!(sum, 500);
        }
    });
}

/// Two doctors are on call, and either may leave while the other stays.
#[test]
fn write_skew_is_refused() {
    let (_dir, db) = open();
    db.put("alice", "on").unwrap();
    db.put("bob", "on").unwrap();
    let (mut first, mut second) = (db.begin().unwrap(), db.begin().unwrap());
    assert_eq!(first.get("bob").unwrap().unwrap(), "on");
    assert_eq!(second.get("alice").unwrap().unwrap(), "on");
    first.put("alice", "off");
    second.put("bob", "off");
    first.commit().unwrap();
    assert_eq!(second.commit().unwrap_err().kind(), ErrorKind::Conflict);
    assert_eq!(db.get("bob").unwrap().unwrap(), "on");
}

#[test]
fn phantoms_are_refused_as_far_as_a_range_was_read() {
    let (_dir, db) = open();
    for key in ["b", "d", "f"] {
        db.put(key, "").unwrap();
    }
    // What is read, from which end how many, and the key that somebody else writes.
    let commits = |take: usize, from_behind: usize, other: &str| {
        let mut txn = db.begin().unwrap();
        let mut range = txn.range(..);
        range
            .by_ref()
            .take(take)
            .for_each(|entry| drop(entry.unwrap()));
        range
            .by_ref()
            .rev()
            .take(from_behind)
            .for_each(|entry| drop(entry.unwrap()));
        drop(range);
        txn.put("result", take.to_string());
        db.put(other, "").unwrap();
        let committed = txn.commit();
        if !["b", "d", "f"].contains(&other) {
            db.delete(other).unwrap();
        }
        db.delete("result").unwrap();
        match committed {
            Ok(_) => true,
            Err(error) => {
                assert_eq!(error.kind(), ErrorKind::Conflict);
                false
            }
        }
    };
    assert!(commits(0, 0, "a"), "nothing was read");
    assert!(!commits(1, 0, "a") && !commits(1, 0, "b"));
    assert!(commits(1, 0, "c") && commits(1, 0, "d"));
    assert!(!commits(2, 0, "c") && commits(2, 0, "e"));
    assert!(commits(0, 1, "e") && !commits(0, 1, "g") && !commits(0, 1, "f"));
    assert!(!commits(9, 0, "g"), "all of it was read");
}

#[test]
fn transaction_sees_its_own_writes_and_nobody_elses() {
    let (_dir, db) = open();
    for key in ["a", "c", "e"] {
        db.put(key, "old").unwrap();
    }
    let mut txn = db.begin().unwrap();
    txn.put("b", "new")
        .put("c", "new")
        .delete("e")
        .put("x", "new");
    db.put("d", "other").unwrap();
    let seen = |entries: Vec<flotilla::Entry>| {
        let seen = entries.into_iter().map(|entry| (entry.key, entry.value));
        seen.map(|(key, value)| format!("{}={}", key.escape_ascii(), value.escape_ascii()))
            .collect::<Vec<_>>()
    };
    let forwards = seen(txn.range(..).map(Result::unwrap).collect());
    assert_eq!(forwards, ["a=old", "b=new", "c=new", "x=new"]);
    let mut backwards = seen(txn.range(..).rev().map(Result::unwrap).collect());
    backwards.reverse();
    assert_eq!(backwards, forwards);
    let mut ends = txn.range(.."x").map(Result::unwrap);
    let ends = [
        ends.next(),
        ends.next_back(),
        ends.next(),
        ends.next_back(),
        ends.next(),
    ];
    let ends: Vec<_> = ends.into_iter().flatten().collect();
    assert_eq!(seen(ends), ["a=old", "c=new", "b=new"]);
    assert_eq!((txn.get("e").unwrap(), txn.get("d").unwrap()), (None, None));
    assert_eq!(txn.count(prefix("b")).unwrap(), 1);
    txn.cancel();
    assert_eq!(all(&db).len(), 4);
}

/// Both meet a conflict: the inner one, while the outer one has the turn.
#[test]
fn transaction_within_a_transaction_waits_for_nobody() {
    let dir = tempfile::tempdir().unwrap();
    let db = Db::open(dir.path()).unwrap();
    let conflict_once = |tries: &mut i32, key: &str, txn: &flotilla::Txn| {
        txn.get(key).unwrap();
        *tries += 1;
        if *tries == 1 {
            db.put(key, "changed").unwrap();
        }
    };
    let (mut outer, mut inner) = (0, 0);
    db.transact(|txn| {
        conflict_once(&mut outer, "a", txn);
        if outer == 2 {
            db.transact(|txn| {
                conflict_once(&mut inner, "b", txn);
                txn.put("inner", "");
                Ok(())
            })?;
        }
        txn.put("outer", "");
        Ok(())
    })
    .unwrap();
    assert_eq!((outer, inner), (2, 2));
    // Nobody can write this key, so it is never in conflict.
    db.transact(|txn| {
        assert_eq!(txn.get("")?, None);
        txn.put("a", "");
        Ok(())
    })
    .unwrap();
}
