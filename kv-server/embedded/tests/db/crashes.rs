//! The data that a killed process leaves.

use std::io::{BufRead, BufReader, Write};
use std::path::PathBuf;

use flotilla::{Batch, Db};
use raft_log::vfs::sim::Rng;

use super::{all, child_dir, run_child};

/// `FLOTILLA_KILL_ROUNDS` overrides the number of kills.
fn rounds() -> u64 {
    flotilla_effort::number("FLOTILLA_KILL_ROUNDS").unwrap_or(flotilla_effort::pick(2, 4, 200))
}

/// Each call writes the next number under keys that go together, and says so once it returned.
fn write(dir: PathBuf) {
    let db = Db::open(dir).unwrap();
    let other = db.keyspace("other").unwrap();
    let last = db.get("last").unwrap();
    let last = last.map_or(0, |last| {
        std::str::from_utf8(&last).unwrap().parse().unwrap()
    });
    let mut rng = Rng::new(last);
    let mut out = std::io::stdout();
    for n in last + 1.. {
        let text = n.to_string();
        let mut batch = Batch::new();
        batch.put("last", &text).put("same", &text);
        match rng.below(6) {
            0 => {
                db.write(batch).unwrap();
            }
            1 => {
                db.submit(batch).wait().unwrap();
            }
            2 => db
                .transact(|txn| {
                    txn.get("last")?;
                    txn.put("last", &text).put("same", &text);
                    Ok(())
                })
                .unwrap(),
            3 => {
                db.write(batch).unwrap();
                let before = other.get("last").unwrap();
                assert!(
                    other
                        .compare_and_swap("last", before.as_deref(), Some(text.as_bytes()))
                        .unwrap()
                );
                writeln!(out, "other {n}").unwrap();
            }
            4 => {
                let unread = (0..8).map(|at| {
                    let mut batch = Batch::new();
                    batch.put(format!("queue/{at}"), &text);
                    db.submit(batch)
                });
                let unread: Vec<_> = unread.collect();
                db.write(batch).unwrap();
                // All that was submitted before is there as well, without having been waited for.
                drop(unread);
                writeln!(out, "queue {n}").unwrap();
            }
            _ => {
                writeln!(out, "deleting {n}").unwrap();
                db.delete_range("queue/".."queue0").unwrap();
                // The process before may have been killed right behind this call.
                let stats = db.stats().unwrap();
                if stats.compacted < stats.revision {
                    db.compact(stats.revision).unwrap();
                }
                db.write(batch).unwrap();
            }
        }
        writeln!(out, "last {n}").unwrap();
    }
}

#[test]
fn kill_9_between_any_two_calls_keeps_what_returned() {
    if let Some(dir) = child_dir() {
        return write(dir);
    }
    let dir = tempfile::tempdir().unwrap();
    let mut rng = Rng::new(7);
    let number = |value: Option<flotilla::Bytes>| {
        value.map_or(0, |value| {
            std::str::from_utf8(&value).unwrap().parse().unwrap()
        })
    };
    for round in 0..rounds() {
        let mut child = run_child(
            "crashes::kill_9_between_any_two_calls_keeps_what_returned",
            dir.path(),
        );
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        // The harness prints three lines of its own.
        let told = usize::try_from(rng.below(200)).unwrap() + 6;
        let mut said: Vec<_> = lines.by_ref().take(told).collect();
        child.kill().unwrap();
        // A killed process has no exit code, or 1 on Windows.
        assert_eq!(
            child.wait().unwrap().code(),
            cfg!(windows).then_some(1),
            "round {round}"
        );
        said.extend(lines);
        let (mut last, mut other, mut queue) = (0, 0, None);
        for line in said.into_iter().map(Result::unwrap) {
            let Some((what, n)) = line.split_once(' ') else {
                continue;
            };
            match (what, n.parse::<u64>()) {
                ("last", Ok(n)) => last = n,
                ("other", Ok(n)) => other = n,
                ("queue", Ok(n)) => queue = Some(n),
                ("deleting", _) => queue = None,
                _ => {}
            }
        }
        assert!(last > 0, "round {round}: nothing returned");

        let db = Db::open(dir.path()).unwrap();
        let found = number(db.get("last").unwrap());
        assert!(
            found >= last,
            "round {round}: {last} returned, {found} was found"
        );
        assert_eq!(
            found,
            number(db.get("same").unwrap()),
            "round {round}: one write is whole"
        );
        let in_other = number(db.keyspace("other").unwrap().get("last").unwrap());
        assert!(
            in_other >= other,
            "round {round}: {other} returned, {in_other} was found"
        );
        if let Some(queue) = queue {
            let found = db.range("queue/".."queue0").map(Result::unwrap);
            let found: Vec<u64> = found.map(|entry| number(Some(entry.value))).collect();
            assert!(
                found.len() == 8 && found.iter().all(|n| *n >= queue),
                "round {round}: {queue} was submitted before a write that returned, {found:?} was found"
            );
        }
    }
}

/// One thread submits, and is killed: what is there is the beginning of what it submitted.
#[test]
fn submit_keeps_order_and_a_prefix() {
    if let Some(dir) = child_dir() {
        let db = Db::open(dir).unwrap();
        let begun = db.count(..).unwrap();
        let mut under_way = std::collections::VecDeque::new();
        let mut out = std::io::stdout();
        for n in begun.. {
            let mut batch = Batch::new();
            batch.put(format!("{n:08}"), n.to_string());
            under_way.push_back(db.submit(batch));
            if under_way.len() > 64 {
                let done = under_way.pop_front().unwrap().wait();
                done.unwrap();
                writeln!(out, "done {}", n - 64).unwrap();
            }
        }
    }
    let dir = tempfile::tempdir().unwrap();
    for round in 1..4 {
        let mut child = run_child("crashes::submit_keeps_order_and_a_prefix", dir.path());
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let done = lines.map_while(Result::ok);
        let done = done.filter_map(|line| line.strip_prefix("done ")?.parse::<usize>().ok());
        let done = done.take(500 * round).last().unwrap();
        child.kill().unwrap();
        child.wait().unwrap();
        let found = all(&Db::open(dir.path()).unwrap());
        assert!(
            found.len() > done,
            "{done} was done, {} were found",
            found.len()
        );
        for (n, (key, value)) in found.iter().enumerate() {
            assert_eq!((key, value), (&format!("{n:08}"), &n.to_string()));
        }
    }
}

/// A program handles its own changes and tells the revision of each. After a kill it goes on behind the last one that it told.
#[test]
fn watch_resumes_without_a_gap_after_kill_9() {
    if let Some(dir) = child_dir() {
        let mut last = String::new();
        std::io::stdin().read_line(&mut last).unwrap();
        let db = Db::open(dir).unwrap();
        let next = last.trim().parse::<i64>().unwrap() + 1;
        for changes in db.watch_from(.., next).unwrap().take(100_000) {
            println!("\nhandled {}", changes.unwrap().revision);
            // The writes stay ahead, so that each kill leaves changes that were not handled.
            db.put("a", "").unwrap();
        }
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let db = super::with_history().open(dir.path()).unwrap();
    for _ in 0..10 {
        db.put("a", "").unwrap();
    }
    db.close().unwrap();
    let mut last = 1;
    for round in 1..5 {
        let test = "crashes::watch_resumes_without_a_gap_after_kill_9";
        let mut child = run_child(test, dir.path());
        writeln!(child.stdin.take().unwrap(), "{last}").unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let lines = lines.map_while(Result::ok);
        let handled = lines.filter_map(|line| line.strip_prefix("handled ")?.parse().ok());
        let handled: Vec<usize> = handled.take(30 * round).collect();
        child.kill().unwrap();
        child.wait().unwrap();
        assert_eq!(handled, Vec::from_iter(last + 1..=last + 30 * round));
        last += handled.len();
    }
}
