//! The memory of large writes, measured in a process of its own.

use std::time::{Duration, Instant};

use flotilla::{Batch, Bytes, Db, Keep, prefix};
use flotilla_effort::{number, pick};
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
    other.put("a", "1").unwrap();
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
