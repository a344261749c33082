//! The way out of a full disk, for each way to delete and each kind of keyspace. No test here frees space from outside.
#![expect(
    clippy::unwrap_used,
    reason = "a failed expectation of a test harness is a failed test"
)]

use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use flotilla::{Batch, Db, ErrorKind};
use flotilla_etcd::pb::etcdserverpb::{self as pb, kv_client::KvClient};
use flotilla_tests::cluster::Client;
use flotilla_tests::process::{PATIENCE, Server, Setup, SmallDisk};

use crate::consul::{served, until};
use crate::ranged::fleet::Ended;
use crate::server::take_all;
use crate::sql::uploads::free_mib;
use crate::{auth, binary};

/// The first refusals end when the log has dropped its old entries. After this long, the disk stays full.
const STAYS_FULL: Duration = Duration::from_millis(2_500);

/// Calls `write` with ascending numbers until it keeps failing, and returns how often it succeeded.
fn fill(mut write: impl FnMut(u64) -> bool) -> u64 {
    let (mut written, mut last) = (0, Instant::now());
    while last.elapsed() < STAYS_FULL {
        if write(written) {
            (written, last) = (written + 1, Instant::now());
        } else {
            thread::park_timeout(Duration::from_millis(200));
        }
    }
    written
}

/// Scattered, so that each table of the engine covers all keys.
fn key(number: u64) -> String {
    format!("{:016x}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15))
}

fn is_accepted<T>(result: flotilla::Result<T>) -> bool {
    let check = |error: &flotilla::Error| assert_eq!(error.kind(), ErrorKind::NoSpace, "{error}");
    result.inspect_err(check).is_ok()
}

fn put_hundred(db: &Db, number: u64, value_bytes: usize) -> bool {
    let mut batch = Batch::new();
    for number in number * 100..(number + 1) * 100 {
        batch.put(key(number), vec![b'x'; value_bytes]);
    }
    is_accepted(db.write(batch))
}

/// Follows the advice of the refusals until no key is left.
fn delete_in_parts(db: &Db) {
    loop {
        let refused = db.delete_range(..).err();
        if let Some(refused) = &refused {
            assert_eq!(refused.kind(), ErrorKind::NoSpace, "{refused}");
            let text = refused.to_string();
            let (_, advice) = text.split_once("in parts of at most ").expect(&text);
            let fitting: usize = advice.split(' ').next().unwrap().parse().unwrap();
            let end = db.range(..).nth(fitting - 1).unwrap().unwrap().key;
            db.delete_range(..&end[..]).unwrap();
        }
        db.compact(db.snapshot().unwrap().revision()).unwrap();
        if refused.is_none() {
            return;
        }
    }
}

#[test]
fn write_is_accepted_right_after_a_shrink_has_freed_the_log() {
    for round in 0..flotilla_effort::pick(2, 2, 80) {
        let Some(disk) = SmallDisk::mount(32) else {
            return;
        };
        let db = Db::open(disk.path().join("data")).unwrap();
        (0..).find(|number| !put_hundred(&db, *number, 3_000));
        db.shrink().unwrap();
        let mut batch = Batch::new();
        batch.put("a", "b");
        match round % 2 {
            0 => db.write(batch).unwrap(),
            _ => db.submit(batch).wait().unwrap(),
        };
    }
}

#[test]
fn put_after_a_shrink_does_not_wait_for_the_reserve() {
    let Some(disk) = SmallDisk::mount(128) else {
        return;
    };
    let options = Db::options().history(flotilla::Keep::None);
    let db = options.open(disk.path().join("data")).unwrap();
    (0..).find(|number| !put_hundred(&db, *number, 4_000));
    db.shrink().unwrap();
    db.put("a", "b").unwrap();
}

#[test]
fn keyspace_is_dropped_on_a_full_disk() {
    // The values, and whether another program takes the rest of the disk before a restart.
    for (value_bytes, is_taken) in [(1_000, false), (5_000, false), (1_000, true)] {
        let Some(disk) = SmallDisk::mount(32) else {
            return;
        };
        let dir = disk.path().join("data");
        let mut db = Db::open(&dir).unwrap();
        let full = db.keyspace("full").unwrap();
        (0..).find(|number| !put_hundred(&full, *number, value_bytes));
        if is_taken {
            db.close().unwrap();
            take_all(&disk.path().join("other"));
            db = Db::open(&dir).unwrap();
        }
        assert!(db.drop_keyspace("full").unwrap());
        assert_eq!(db.keyspaces().unwrap().len(), 1);
        if is_taken {
            // The deletions wait in memory until there is space to flush them.
            std::fs::remove_file(disk.path().join("other")).unwrap();
        }
        eprintln!("dropped values of {value_bytes} bytes");
        until("accepted write", || put_hundred(&db, 0, value_bytes));
    }
}

/// A snapshot makes btrfs copy on write again, although the log has turned that off.
#[test]
fn library_deletes_on_btrfs_that_another_program_has_filled() {
    for (has_snapshot, is_reopened) in [(false, false), (true, false), (true, true)] {
        let Some(disk) = SmallDisk::mount_btrfs(256) else {
            return;
        };
        let dir = disk.path().join("data");
        let mut db = Db::open(&dir).unwrap();
        assert!((0..20).all(|number| put_hundred(&db, number, 5_000)));
        db.shrink().unwrap();
        assert!(put_hundred(&db, 0, 5_000));
        if is_reopened {
            db.clone().close().unwrap();
        }
        if has_snapshot {
            let mut snapshot = Command::new("btrfs");
            snapshot.args(["subvolume", "snapshot"]).arg(disk.path());
            let made = snapshot.arg(disk.path().join("copy")).output().unwrap();
            assert!(made.status.success(), "{made:?}");
            // The snapshot would keep the blocks of the reserve.
            std::fs::remove_file(disk.path().join("copy/data/engine/reserve")).unwrap();
        }
        for round in 0..3 {
            take_all(&disk.path().join(format!("other-{round}")));
            let synced = Command::new("sync").arg("-f").arg(disk.path()).status();
            assert!(synced.unwrap().success());
        }
        if is_reopened {
            db = Db::open(&dir).unwrap();
        }
        let (done, deleted) = std::sync::mpsc::channel();
        let deleting = thread::spawn(move || {
            is_accepted(db.put("a", "1"));
            done.send((0..20).all(|number| db.delete(key(number)).unwrap()))
        });
        assert_eq!(
            deleted.recv_timeout(PATIENCE),
            Ok(true),
            "{has_snapshot} {is_reopened}"
        );
        deleting.join().unwrap().unwrap();
    }
}

#[test]
fn closed_library_opens_on_a_disk_that_another_program_has_filled() {
    let Some(disk) = SmallDisk::mount(32) else {
        return;
    };
    let dir = disk.path().join("data");
    let db = Db::open(&dir).unwrap();
    assert!(put_hundred(&db, 0, 100));
    db.close().unwrap();
    // Each round takes the space that the one before has left.
    let refusal = (0..20).find_map(|round| {
        take_all(&disk.path().join(format!("other-{round}")));
        let db = match Db::open(&dir) {
            Err(error) if round > 0 => return Some(error),
            opened => opened.unwrap(),
        };
        assert_eq!(db.count(..).unwrap(), 100 - u64::from(round > 0));
        if round == 0 {
            assert!(db.delete(key(0)).unwrap());
        }
        is_accepted(db.close());
        None
    });
    let refusal = refusal.unwrap();
    assert_eq!(refusal.kind(), ErrorKind::NoSpace, "{refusal}");
    std::fs::remove_file(disk.path().join("other-0")).unwrap();
    assert_eq!(Db::open(&dir).unwrap().count(..).unwrap(), 99);
}

#[test]
fn library_deletes_its_way_out_of_a_full_disk() {
    // The disk, the values, and after how many batches another program takes the rest of the disk.
    let cases = [
        (16, 1_000, None),
        (128, 5_000, Some(30)),
        (64, 1_000, None),
        (192, 5_000, None),
        (64, 20, None),
        (640, 1_000, None),
        (640, 1_000, Some(2_000)),
    ];
    for &(megabytes, value_bytes, taken_at) in &cases[..flotilla_effort::pick(3, 3, cases.len())] {
        let Some(disk) = SmallDisk::mount(megabytes) else {
            return;
        };
        let dir = disk.path().join("data");
        let mut db = Db::open(&dir).unwrap();
        let batches = fill(|number| {
            let other = disk.path().join("other");
            if taken_at == Some(number) && !other.exists() {
                take_all(&other);
            }
            put_hundred(&db, number, value_bytes)
        });
        eprintln!("{megabytes} MiB took {batches}00 values of {value_bytes} bytes");
        assert!(db.delete(key(0)).unwrap());
        if megabytes > 64 {
            db.close().unwrap();
            db = Db::open(&dir).unwrap();
        }
        assert_eq!(db.count(..).unwrap(), batches * 100 - 1);
        delete_in_parts(&db);
        for number in 0..batches / 3 {
            until("accepted write", || put_hundred(&db, number, value_bytes));
        }
        db.close().unwrap();
        assert_eq!(
            Db::open(&dir).unwrap().count(..).unwrap(),
            batches / 3 * 100
        );
    }
}

#[test]
fn command_whose_effect_does_not_fit_is_refused_and_changes_nothing() {
    let Some(disk) = SmallDisk::mount(32) else {
        return;
    };
    // Without history, these deletions would fit.
    let options = Db::options().history(flotilla::Keep::All);
    let db = options.open(disk.path().join("data")).unwrap();
    assert!(!is_accepted(db.put("large", vec![0; (16 << 20) - 4_096])));
    let lease = db.lease(Duration::from_secs(3_600)).unwrap();
    let keys = 100
        * fill(|number| {
            let mut batch = Batch::new();
            for number in number * 100..(number + 1) * 100 {
                batch.put_leased(key(number), [b'x'; 1_000], &lease);
            }
            is_accepted(db.write(batch))
        });
    lease.renew().unwrap();
    let (mut range, mut singles) = (Batch::new(), Batch::new());
    range.delete_range(..);
    for number in 0..keys {
        singles.delete(key(number));
    }
    for result in [
        db.delete_range(..).map(drop),
        db.write(range.clone()).map(drop),
        db.submit(range).wait().map(drop),
        db.write(singles).map(drop),
        lease.revoke(),
    ] {
        let refused = result.unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::NoSpace, "{refused}");
        let text = refused.to_string();
        assert!(
            text.contains("in parts") && !text.contains("etcdctl"),
            "{text}"
        );
    }
    assert_eq!(db.count(..).unwrap(), keys);
}

/// A server with users on a small disk.
struct Small {
    server: Server,
    setup: Setup,
    disk: SmallDisk,
}

impl Small {
    fn start() -> Option<Self> {
        let disk = SmallDisk::mount(32)?;
        let mut setup = Setup::new(binary(), &disk.path().join("data"));
        setup.flags = served().1.into();
        setup.flags.push("--bcrypt-cost=4".to_owned());
        let server = setup.start();
        auth::enable(&Client::new(server.url(), PATIENCE));
        Some(Self {
            server,
            setup,
            disk,
        })
    }

    /// Runs a client command, which logs in as root.
    fn run(&self, words: &str, last: &str) -> Ended {
        let mut command = Command::new(binary());
        command.args(words.split(' ')).arg(last);
        command.args(["--user=root:top", "--endpoints", self.server.url()]);
        let output = command.output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat());
        Ended(output.status.code().unwrap(), text.unwrap())
    }

    fn put(&self, keyspace: &str, number: u64) -> bool {
        let Ended(code, text) = match keyspace {
            "sql" => self.run(
                "sql -d shop -c",
                &format!("INSERT INTO t VALUES ({number}, repeat('x', 240000))"),
            ),
            _ => self.run(
                &format!("put -k {keyspace} k{number}"),
                &"x".repeat(120_000),
            ),
        };
        assert!(
            code == 0 || text.contains("space") || text.contains("full"),
            "{text}"
        );
        code == 0
    }

    /// Fills the disk, restarts the server after a kill, and takes a backup.
    fn filled(mut self, keyspace: &str) -> Self {
        assert!(fill(|number| self.put(keyspace, number)) > 20);
        self.server.kill_9();
        self.server = self.setup.start();
        fill(|number| self.put(keyspace, 10_000 + number));
        let archive = tempfile::tempdir().unwrap();
        self.run("backup save", archive.path().to_str().unwrap())
            .with(0, "");
        self
    }

    fn compact(&self) {
        let client = Client::new(self.server.url(), PATIENCE);
        let token = auth::log_in(&client, "root", "top").unwrap();
        let compact = async |channel| {
            let mut kv = KvClient::new(channel);
            let get = pb::RangeRequest {
                key: "k".into(),
                ..Default::default()
            };
            let revision = kv
                .range(auth::by(&token, get))
                .await?
                .into_inner()
                .header
                .unwrap()
                .revision;
            let request = pb::CompactionRequest {
                revision,
                physical: true,
            };
            kv.compact(auth::by(&token, request)).await
        };
        client.run(compact).unwrap();
    }

    fn assert_writes_resume(&self) {
        for number in 0..20 {
            until("accepted write", || self.put("default", number));
        }
    }
}

fn delete_keys(keyspace: &str, then: impl FnOnce(&Small)) {
    let Some(small) = Small::start() else { return };
    small.run("ranges create --split k5", "bank").with(0, "");
    let small = small.filled(keyspace);
    small
        .run(&format!("get -k {keyspace}"), "k1")
        .with(0, "xxx");
    small.run(&format!("del -k {keyspace}"), "k1").with(0, "");
    small
        .run(&format!("del -k {keyspace} --prefix"), "k")
        .with(0, "");
    then(&small);
    small.assert_writes_resume();
}

#[test]
fn root_empties_a_full_etcd_keyspace() {
    delete_keys("default", Small::compact);
}

#[test]
fn root_empties_a_full_consul_keyspace() {
    delete_keys("dc1", |_| ());
}

#[test]
fn root_empties_a_full_ranged_keyspace() {
    delete_keys("bank", |small| {
        drop(small.run("ranges drop --yes", "bank").with(0, "dropped"))
    });
}

#[test]
fn root_empties_a_full_sql_database() {
    let Some(small) = Small::start() else { return };
    small.run("sql -c", "CREATE DATABASE shop").with(0, "");
    let create = "CREATE TABLE t (id serial PRIMARY KEY, v text); CREATE INDEX i ON t (length(v))";
    small.run("sql -d shop -c", create).with(0, "");
    let small = small.filled("sql");
    for (statement, output) in [
        ("SELECT length(v) FROM t WHERE id = 1", "240000"),
        ("DELETE FROM t WHERE id < 5", "DELETE 5"),
        ("DROP INDEX i", "DROP INDEX"),
        ("TRUNCATE t", "TRUNCATE"),
        ("DROP TABLE t", "DROP TABLE"),
    ] {
        small.run("sql -d shop -c", statement).with(0, output);
    }
    small.run("sql -c", "DROP DATABASE shop").with(0, "");
    small.assert_writes_resume();
}

#[test]
fn root_deletes_many_rows_and_drops_a_database_with_an_owner_on_a_full_disk() {
    let Some(small) = Small::start() else { return };
    small.run("sql -c", "CREATE USER app").with(0, "");
    small
        .run("sql -c", "CREATE DATABASE shop OWNER app")
        .with(0, "");
    let create = "CREATE TABLE t AS SELECT generate_series(1, 500) AS id";
    small.run("sql -d shop -c", create).with(0, "");
    take_all(&small.disk.path().join("other"));
    until("a full disk", || !small.put("default", 0));
    for (statement, output) in [("DELETE FROM t", "DELETE 500"), ("DROP TABLE t", "DROP")] {
        small.run("sql -d shop -c", statement).with(0, output);
    }
    small.run("sql -c", "DROP DATABASE shop").with(0, "DROP");
}

#[test]
fn dropped_table_frees_a_full_disk_without_waiting_for_the_history() {
    let Some(small) = Small::start() else { return };
    small.run("sql -c", "CREATE DATABASE shop").with(0, "");
    let create = "CREATE TABLE t (id int PRIMARY KEY, v text); CREATE TABLE kept AS SELECT 7 AS a";
    small.run("sql -d shop -c", create).with(0, "");
    let small = small.filled("sql");
    small.run("sql -d shop -c", "DROP TABLE t").with(0, "");
    small.assert_writes_resume();
    small
        .run("sql -d shop -c", "SELECT a FROM kept")
        .with(0, "7");
}

#[test]
fn logins_without_a_free_byte_leave_room_for_a_delete() {
    let Some(mut small) = Small::start() else {
        return;
    };
    small.run("put greeting", "hello").with(0, "");
    small.server.kill_9();
    take_all(&small.disk.path().join("other"));
    small.server = small.setup.start();
    let client = Client::new(small.server.url(), PATIENCE);
    let tokens: Vec<_> = (0..20)
        .map(|_| auth::log_in(&client, "root", "top").unwrap())
        .collect();
    assert!(
        tokens.iter().all(|token| !token.contains('.')),
        "none names a log entry"
    );
    auth::log_in(&client, "root", "wrong").unwrap_err();
    small.run("get", "greeting").with(0, "hello");
    small.run("del", "greeting").with(0, "");
    small.compact();
}

#[test]
fn update_that_does_not_fit_changes_nothing_and_frees_its_space() {
    const ROWS: flotilla::Map<'_, String> = flotilla::Map::new("rows");
    for value_bytes in
        flotilla_effort::pick(&[20_000][..], &[20_000], &[16, 1_000, 20_000, 2_000_000])
    {
        let Some(disk) = SmallDisk::mount(128) else {
            return;
        };
        let options = Db::options().history(flotilla::Keep::None);
        let db = options.open(disk.path().join("data")).unwrap();
        let (rows, value) = (db.map(ROWS).unwrap(), vec![7; *value_bytes]);
        let write = |first: u64, megabytes: u64| {
            let count = (megabytes << 20) / (*value_bytes as u64 + 50);
            let written = db.update(|txn| {
                let rows = txn.map(ROWS)?;
                (first..first + count).try_for_each(|number| rows.put(key(number), &value))
            });
            if is_accepted(written) { count } else { 0 }
        };
        assert_eq!((write(0, 200), db.count(..).unwrap()), (0, 0));
        // A transaction that follows at once must not keep its predecessor's files.
        for _ in 0..5 {
            assert_eq!(write(0, 200), 0);
            let _next = db.begin_exclusive().unwrap();
            until("free space", || free_mib(&disk) > 80);
        }
        let mut count = write(0, 20);
        assert!(count > 0, "values of {value_bytes} bytes");
        for megabytes in [40, 20, 10, 10, 5, 5, 5] {
            count += write(count, megabytes);
            assert_eq!(rows.len().unwrap(), count);
        }
        // The deletion of a short row takes more space than the row, so a tenth of a million rows may not fit.
        let mut part = count.div_ceil(10);
        while count > 0 {
            let deleted = db.update(|txn| {
                let rows = txn.map(ROWS)?;
                (0..part).try_for_each(|_| rows.pop_first().map(drop))
            });
            match is_accepted(deleted) {
                true => count = count.saturating_sub(part),
                false if part > 20_000 => part /= 2,
                false => panic!("no room to delete {part} values of {value_bytes} bytes"),
            }
            assert_eq!(rows.len().unwrap(), count);
        }
        until("room for another transaction", || write(0, 20) > 0);
    }
}
