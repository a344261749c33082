//! The memory of large writes, measured in a process of its own.

use std::time::{Duration, Instant};

use flotilla::{Batch, Bytes, Db, ErrorKind, Keep, prefix};
use flotilla_effort::{number, pick};
use flotilla_keyspace::txn::{Begin, Commit, Life, Piece, TxnOp, put_write};
use flotilla_proto::command::command::Op;
use flotilla_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest, request_op::Request,
};

use super::{child_dir, run_limited};

const MIB: u64 = 1 << 20;

fn status_bytes(name: &str) -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let mut words = status.split_whitespace().skip_while(|word| *word != name);
    words.nth(1).unwrap().parse::<u64>().unwrap() << 10
}

/// The most memory that the process has had, without its code.
fn peak() -> u64 {
    status_bytes("VmHWM:") - status_bytes("RssFile:")
}

fn in_child(test: &str) {
    let dir = tempfile::tempdir().unwrap();
    eprint!("{}", run_limited("true", test, dir.path()));
}

/// `FLOTILLA_LARGE_KEYS` overrides the number of keys.
#[test]
fn deleting_many_keys_stays_within_twice_the_budget_and_others_continue() {
    let Some(dir) = child_dir() else {
        return in_child(
            "large::deleting_many_keys_stays_within_twice_the_budget_and_others_continue",
        );
    };
    let keys = number("FLOTILLA_LARGE_KEYS").unwrap_or(pick(50_000, 50_000, 10_000_000));
    let budget = if keys > 100_000 { 64 } else { 20 } * MIB;
    let open = || {
        Db::options()
            .memory(budget)
            .history(Keep::All)
            .open(&dir)
            .unwrap()
    };
    let check = |after: &str| {
        println!("after the {after}: {} MiB", peak() / MIB);
        assert!(peak() < 2 * budget, "after the {after}");
    };
    let db = open();
    let (other, lease) = (
        db.keyspace("other").unwrap(),
        db.lease(Duration::from_secs(9_000)).unwrap(),
    );
    for first in (0..keys).step_by(1_000) {
        let mut batch = Batch::new();
        for n in first..first + 1_000 {
            match n < keys / 5 {
                true => batch.put_leased(format!("leased/{n:09}"), [7; 16], &lease),
                false => batch.put(format!("ranged/{n:09}"), [7; 16]),
            };
        }
        db.write(batch).unwrap();
    }
    check("load");
    let mut watch = db.watch(..).unwrap();
    let mut batch = Batch::new();
    batch.delete_range(prefix("ranged/"));
    let (deleting, last) = (db.submit(batch), format!("ranged/{:09}", keys - 1));
    // Without Raft one lock orders all commits, so only reads continue.
    match std::env::var_os("FLOTILLA_TEST_HOSTED") {
        Some(_) => _ = other.put("a", "1").unwrap(),
        None => std::thread::park_timeout(Duration::from_millis(100)),
    }
    let was_served = db.get(&last).unwrap().is_some();
    // A smaller deletion may end before a slow sync does.
    assert!(was_served || keys <= 100_000, "the deletion held others up");
    let revision = deleting.wait().unwrap();
    lease.revoke().unwrap();
    assert_eq!(db.count(..).unwrap(), 0);
    assert!(db.at(revision - 1).unwrap().get(&last).unwrap().is_some());
    check("deletion");
    let (mut seen, mut pieces) = (0, 0);
    while seen < keys {
        pieces += 1;
        seen += watch.next().unwrap().unwrap().changes.len() as u64;
    }
    assert_eq!(seen, keys);
    assert!(pieces <= keys / 50_000 + 2, "{pieces} pieces");
    check("watch");
    db.compact(db.put("end", "1").unwrap()).unwrap();
    let deadline = Instant::now() + Duration::from_secs(600);
    while db.stats().unwrap().bytes > 1_000 {
        assert!(Instant::now() < deadline, "the compaction does not end");
        std::thread::park_timeout(Duration::from_millis(20));
    }
    check("compaction");
    drop((watch, other));
    db.close().unwrap();
    let identity = std::fs::read_to_string(dir.join("IDENTITY")).unwrap();
    assert!(identity.starts_with("flotilla-identity 12\n"));
    assert_eq!(open().count(..).unwrap(), 1);
}

#[test]
fn large_put_is_copied_at_most_four_times() {
    let Some(dir) = child_dir() else {
        return in_child("large::large_put_is_copied_at_most_four_times");
    };
    let value = vec![7; 40 << 20];
    let open = || Db::options().batch_bytes_max(64 << 20).open(&dir).unwrap();
    let db = open();
    let before = peak();
    db.put("key", &value).unwrap();
    db.close().unwrap();
    let grown = (peak() - before) / MIB;
    assert!(grown < 4 * 40 + 20, "{grown} MiB");
    assert!(open().get("key").unwrap().unwrap() == value);
}

/// The shapes of the library's large commands, as every release logs them: many short keys, or many bytes.
fn large_transactions(keys: u64) -> [TxnRequest; 2] {
    let key = |n: u64| Bytes::from(n.to_be_bytes().to_vec());
    let op = |request| RequestOp {
        request: Some(request),
    };
    let put = |key, value| {
        op(Request::RequestPut(PutRequest {
            key,
            value,
            ..PutRequest::default()
        }))
    };
    let delete = |key, range_end| {
        op(Request::RequestDeleteRange(DeleteRangeRequest {
            key,
            range_end,
            prev_kv: false,
        }))
    };
    let absent = |n| Compare {
        key: key(n),
        ..Compare::default()
    };
    let puts = (0..keys).map(|n| put(key(2 * n), Bytes::new()));
    let deletes = (0..keys / 2).map(|n| delete(key(2 * n + 1), Bytes::new()));
    let ranges = (0..keys / 100).map(|n| delete(key(2 * n + 1), key(2 * n + 2)));
    let value = Bytes::from(vec![7; 16_000]);
    let long = (0..1_000).map(|n| put(format!("long/{n:03}").into(), value.clone()));
    [
        TxnRequest {
            compare: (0..keys / 2).map(absent).collect(),
            success: puts.chain(deletes).chain(ranges).collect(),
            failure: Vec::new(),
        },
        TxnRequest {
            success: long.collect(),
            ..TxnRequest::default()
        },
    ]
}

/// `FLOTILLA_LARGE_KEYS` overrides the number of keys.
#[test]
fn logged_transactions_are_applied_within_the_budget_by_every_kind_of_open() {
    const NAME: &str =
        "large::logged_transactions_are_applied_within_the_budget_by_every_kind_of_open";
    let keys = number("FLOTILLA_LARGE_KEYS").unwrap_or(pick(60_000, 100_000, 2_000_000));
    let Some(dir) = child_dir() else {
        let dir = tempfile::tempdir().unwrap();
        let at = |name| dir.path().join(name);
        let db = Db::open(at("data")).unwrap();
        db.backup_all(at("archive")).unwrap();
        db.close().unwrap();
        for txn in large_transactions(keys) {
            super::damage::append(&at("data"), Op::Txn(txn));
        }
        for step in ["read-only", "open", "restore"] {
            // Otherwise glibc keeps the large buffers that each thread has freed.
            let setting = "export MALLOC_MMAP_THRESHOLD_=131072";
            eprint!("{}", run_limited(setting, NAME, &at(step)));
        }
        return;
    };
    let (step, at) = (dir.file_name().unwrap(), |name| dir.with_file_name(name));
    // The budget, and two copies of the longest entry while the log recovers.
    let allowed = 20 * MIB + 2 * (16 * MIB).max(32 * keys);
    let check = || {
        println!("{step:?}: {} MiB", peak() / MIB);
        assert!(peak() < allowed, "{step:?}");
    };
    let options = Db::options().memory(16 * MIB).history(Keep::All);
    let db = if step == "restore" {
        Db::restore_all(at("archive"), &dir).unwrap();
        check();
        options.open(&dir)
    } else {
        options.read_only(step == "read-only").open(at("data"))
    };
    let db = db.unwrap();
    assert_eq!(db.get("long/999").unwrap().unwrap().len(), 16_000);
    if step != "restore" {
        check();
    }
    assert_eq!(db.count(..).unwrap(), keys + 1_000);
    if step == "open" {
        db.backup_all(at("archive")).unwrap();
    }
}

/// `FLOTILLA_LARGE_KEYS` overrides the number of keys.
#[test]
fn update_and_blob_of_any_size_stay_within_twice_the_budget_and_reach_watches_once() {
    let Some(dir) = child_dir() else {
        return in_child(
            "large::update_and_blob_of_any_size_stay_within_twice_the_budget_and_reach_watches_once",
        );
    };
    let keys = number("FLOTILLA_LARGE_KEYS").unwrap_or(pick(8_000, 8_000, 10_000_000));
    let value = vec![7; if keys > 100_000 { 200 } else { 9_000 }];
    let db = Db::options().memory(64 * MIB).history(Keep::All);
    let db = db.open(&dir).unwrap();
    let check = |after: &str| {
        println!("after the {after}: {} MiB", peak() / MIB);
        assert!(peak() < 128 * MIB, "after the {after}");
    };
    let map = flotilla::Map::<u64>::new("rows");
    let mut watch = db.watch(map).unwrap();
    db.update(|txn| {
        let rows = txn.map(map)?;
        (0..keys).try_for_each(|n| rows.put(n * 7_919 % keys, &value))
    })
    .unwrap();
    check("update");
    let (mut next, mut parts) = (0, 0);
    while next < keys {
        for change in watch.next().unwrap().unwrap().changes {
            assert_eq!(map.change(&change).unwrap().unwrap().0, next);
            next += 1;
        }
        assert_eq!(watch.is_partial(), next < keys);
        parts += 1;
    }
    assert!(parts > 1);
    check("watch");
    let files = db.blobs(<flotilla::BlobMap<'_>>::new("files")).unwrap();
    let size = pick(20, 150, 1_024) * MIB;
    (files.put_from("a", std::io::Read::take(std::io::repeat(7), size))).unwrap();
    let mut blob = files.reader("a").unwrap().unwrap();
    assert_eq!(
        std::io::copy(&mut blob, &mut std::io::sink()).unwrap(),
        size
    );
    check("blob");
}

/// `FLOTILLA_LARGE_KEYS` overrides the number of keys.
#[test]
fn watch_of_one_batch_takes_little_more_memory_than_its_changes() {
    const NAME: &str = "large::watch_of_one_batch_takes_little_more_memory_than_its_changes";
    let keys = number("FLOTILLA_LARGE_KEYS").unwrap_or(pick(60_000, 100_000, 1_000_000));
    let Some(dir) = child_dir() else {
        let (dir, mut batch) = (tempfile::tempdir().unwrap(), Batch::new());
        (0..keys).for_each(|n| _ = batch.put(n.to_be_bytes(), ""));
        let db = super::with_history()
            .batch_bytes_max(64 << 20)
            .open(&dir)
            .unwrap();
        db.write(batch).unwrap();
        db.close().unwrap();
        return eprint!("{}", run_limited("true", NAME, dir.path()));
    };
    let db = Db::options().memory(16 * MIB).open(dir).unwrap();
    let before = peak();
    let changes = db.watch_from(.., 2).unwrap().next().unwrap().unwrap();
    assert_eq!(changes.changes.len() as u64, keys);
    let grown = peak() - before;
    assert!(grown < 8 * MIB + 160 * keys, "{grown} bytes");
}

/// Logs a transaction as release `f57ce735` did. It puts `values` values of 1 MiB, and deletes all but the first after a savepoint. That
/// piece also deletes keys that are too long to exist.
fn log_released_draft(dir: &std::path::Path, values: u32, commits: bool) {
    let db = Db::open(dir).unwrap();
    let revision = db.put("earlier", "acknowledged").unwrap();
    db.close().unwrap();
    let (nonce, member) = (7, super::damage::identity(dir).member.0);
    let append = |op: TxnOp| super::damage::append_encoded(dir, op.to_bytes());
    let piece = |number, writes: Vec<u8>, savepoints| {
        let writes = writes.into();
        TxnOp::Piece(Piece {
            nonce,
            number,
            writes,
            savepoints,
            ..Piece::default()
        })
    };
    append(TxnOp::Begin(Begin { nonce, member }));
    let (value, pieces) = (vec![7; 1 << 20], values / 4);
    for number in 0..pieces {
        let mut writes = Vec::new();
        for n in 4 * number..4 * number + 4 {
            put_write(
                &mut writes,
                &n.to_be_bytes(),
                Some((&value, Life::Unlimited)),
            );
        }
        append(piece(number, writes, Vec::new()));
    }
    let mut deletions = Vec::new();
    (1..values).for_each(|n| put_write(&mut deletions, &n.to_be_bytes(), None));
    for len in [32_001].into_iter().chain(65_510..65_520).chain([70_000]) {
        put_write(&mut deletions, &vec![b'x'; len], None);
    }
    append(piece(pieces, deletions, vec![pieces]));
    if commits {
        let pieces = pieces + 1;
        append(TxnOp::Commit(Commit {
            revision,
            reads_all: true,
            nonce,
            pieces,
            ..Commit::default()
        }));
    }
}

#[test]
fn released_drafts_with_long_keys_and_copies_are_applied_within_the_budget_by_every_kind_of_open() {
    const NAME: &str = "large::released_drafts_with_long_keys_and_copies_are_applied_within_the_budget_by_every_kind_of_open";
    let Some(path) = child_dir() else {
        for commits in [false, true] {
            let dir = tempfile::tempdir().unwrap();
            let values = if commits { 8 } else { pick(64, 64, 600) };
            log_released_draft(&dir.path().join("data"), values, commits);
            for step in ["read-only", "salvage", "open"] {
                let setting = "export MALLOC_MMAP_THRESHOLD_=131072";
                let output = run_limited(setting, NAME, &dir.path().join(step));
                assert!(
                    output.contains(&format!("{} keys", 1 + u8::from(commits))),
                    "{output}"
                );
            }
        }
        return;
    };
    let (step, mut dir) = (path.file_name().unwrap(), path.with_file_name("data"));
    if step == "salvage" {
        assert!(Db::salvage(&dir, &path).unwrap().is_empty());
        dir.clone_from(&path);
    }
    let options = Db::options().memory(16 * MIB);
    let db = options.read_only(step == "read-only").open(dir).unwrap();
    assert_eq!(db.get("earlier").unwrap().unwrap(), "acknowledged");
    println!("{} keys", db.count(..).unwrap());
    let allowed = if step == "salvage" { 128 } else { 80 };
    assert!(peak() < allowed * MIB, "{step:?}: {} MiB", peak() / MIB);
}

#[test]
fn savepoints_of_an_update_stay_within_the_budget_and_restore_their_state() {
    const NAME: &str =
        "large::savepoints_of_an_update_stay_within_the_budget_and_restore_their_state";
    let Some(dir) = child_dir() else {
        let (dir, setting) = (
            tempfile::tempdir().unwrap(),
            "export MALLOC_MMAP_THRESHOLD_=131072",
        );
        return eprint!("{}", run_limited(setting, NAME, dir.path()));
    };
    let db = Db::options().memory(16 * MIB).open(dir).unwrap();
    let (rounds, files) = (pick(40, 40, 250), <flotilla::BlobMap<'_>>::new("files"));
    // The first shape fills the buffer after each savepoint, and the others never do.
    for (rows, bytes) in [(1_u32, 3 << 20), (1, 1_900 << 10), (100, 18 << 10)] {
        let fill = |txn: &mut flotilla::Txn, round: u8| {
            (0..rows).for_each(|row| _ = txn.put(row.to_be_bytes(), vec![round; bytes]));
        };
        db.update(|txn| {
            let savepoints = (0..rounds).map(|round| {
                fill(txn, round);
                txn.savepoint()
            });
            let savepoints: Vec<_> = savepoints.collect();
            for round in (3..rounds).rev().step_by(9).chain([2]) {
                fill(txn, u8::MAX);
                txn.roll_back_to(&savepoints[usize::from(round)])?;
                assert!(txn.get([0; 4])?.unwrap() == vec![round; bytes]);
            }
            Ok(())
        })
        .unwrap();
        assert!(db.get((rows - 1).to_be_bytes()).unwrap().unwrap() == vec![2; bytes]);
        assert!(
            peak() < pick(100, 100, 200) * MIB,
            "{rows} rows of {bytes} bytes: {} MiB",
            peak() / MIB
        );
    }
    db.update(|txn| {
        let (files, zeros) = (txn.blobs(files)?, |bytes| {
            std::io::Read::take(std::io::repeat(0), bytes)
        });
        files.put_from("upload", zeros(64 * MIB))?;
        files.delete("upload")?;
        files.put_from("preview", zeros(5 * MIB)).map(drop)
    })
    .unwrap();
    assert!(
        peak() < pick(100, 100, 200) * MIB,
        "blobs: {} MiB",
        peak() / MIB
    );
}

#[test]
fn reads_of_an_optimistic_transaction_take_bounded_memory_and_still_conflict() {
    let Some(dir) = child_dir() else {
        return in_child(
            "large::reads_of_an_optimistic_transaction_take_bounded_memory_and_still_conflict",
        );
    };
    let db = Db::open(dir).unwrap();
    let key = |n: u32| [&n.to_be_bytes()[..], &[0; 20_000]].concat();
    type Read<'a> = &'a dyn Fn(&flotilla::Txn, &[u8]);
    let reads: [Read<'_>; 3] = [
        &|txn, key| drop(txn.get(key).unwrap()),
        &|txn, key| _ = txn.count(prefix(key)).unwrap(),
        &|txn, key| txn.range(prefix(key)).for_each(drop),
    ];
    for read in reads {
        for changed in [None, Some(0)] {
            let mut txn = db.begin().unwrap();
            (0..8_000).for_each(|n| read(&txn, &key(n)));
            txn.put("result", "");
            if let Some(n) = changed {
                db.put(key(n), "").unwrap();
            }
            let failure = txn.commit().err().map(|error| error.kind());
            assert_eq!(failure, changed.map(|_| ErrorKind::Conflict));
            assert!(peak() < 120 * MIB, "{} MiB", peak() / MIB);
        }
    }
}

#[test]
fn databases_in_memory_share_their_limit() {
    if child_dir().is_none() {
        let dir = tempfile::tempdir().unwrap();
        let test = "large::databases_in_memory_share_their_limit";
        return eprint!("{}", run_limited("ulimit -d 393216", test, dir.path()));
    }
    let open = || Db::options().history(Keep::None).open_in_memory().unwrap();
    let fill = |db: &Db| {
        let rows = (0_u64..).map(|n| (n.to_be_bytes(), vec![1; 64 << 10]));
        assert_eq!(db.load(rows).unwrap_err().kind(), ErrorKind::NoSpace);
        db.count(..).unwrap()
    };
    let all = [(); 6].map(|()| open());
    let rows = all.each_ref().map(fill);
    assert!(rows[0] > 200, "{rows:?}");
    drop(all);
    assert!(
        fill(&open()) > rows[0] / 2,
        "closed databases free their share"
    );
}
