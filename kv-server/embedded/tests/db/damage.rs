//! A damaged table in a database whose log cannot rebuild it, for each kind of keyspace and each command that touches the damage.

use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use flotilla::{Batch, Bytes, Db, ErrorKind, Result, Spread, prefix};
use flotilla_node::{DATA_GROUP, Identity, KeyspaceKind};
use flotilla_proto::command::{Command, RegisterKeyspace, command::Op};
use flotilla_proto::etcdserverpb::{DeleteRangeRequest, PutRequest};
use prost::Message;
use raft_log::vfs::RealFs;
use raft_log::{Base, Entry, EntryKind, Log, LogOptions, Record, WriteBatch};

use crate::files;

const KEYS: usize = 40;
/// The key whose value gets damaged, and those that may share its page.
const HIT: usize = 24;
const NEAR: Range<usize> = HIT - 4..HIT + 5;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Etcd,
    Consul,
    Ranged,
    #[cfg(feature = "sql")]
    Sql,
}

const KINDS: &[Kind] = &[
    Kind::Etcd,
    Kind::Consul,
    Kind::Ranged,
    #[cfg(feature = "sql")]
    Kind::Sql,
];

fn key(number: usize) -> String {
    format!("key-{number:02}")
}

fn value(number: usize, version: &str) -> String {
    format!("{:.<900}", format!("{version}-{number:02}"))
}

fn ranged(db: &Db) -> Result<flotilla::Ranged> {
    db.ranged("ranged", Spread::Ordered(vec![key(10).into()]))
}

impl Kind {
    fn get(self, db: &Db, number: usize) -> Result<Option<Bytes>> {
        let key = key(number);
        match self {
            Self::Etcd => db.get(key),
            Self::Consul => Ok(db
                .datacenter("dc1")?
                .get(key.into())?
                .map(|entry| entry.value)),
            Self::Ranged => ranged(db)?.begin()?.get(key),
            #[cfg(feature = "sql")]
            Self::Sql => {
                let rows = db
                    .sql("app")?
                    .query("SELECT v FROM t WHERE k = $1", &[&key])?;
                Ok(rows
                    .first()
                    .map(|row| row.get::<String>("v").unwrap().into()))
            }
        }
    }

    /// Writes the keys in one transaction.
    fn put(self, db: &Db, numbers: &[usize], version: &str) -> Result<()> {
        let pairs = numbers
            .iter()
            .map(|number| (key(*number), value(*number, version)));
        match self {
            Self::Etcd => {
                let mut batch = Batch::new();
                for (key, value) in pairs {
                    batch.put(key, value);
                }
                db.write(batch).map(drop)
            }
            Self::Consul => db.datacenter("dc1")?.put(
                pairs
                    .map(|(key, value)| (key.into(), value.into(), 0))
                    .collect(),
            ),
            Self::Ranged => {
                let mut txn = ranged(db)?.begin()?;
                for (key, value) in pairs {
                    txn.put(key, value);
                }
                txn.commit().map(drop)
            }
            #[cfg(feature = "sql")]
            Self::Sql => {
                let rows: Vec<_> = pairs
                    .map(|(key, value)| format!("('{key}', '{value}')"))
                    .collect();
                db.sql("app")?.execute_script(&format!(
                    "CREATE TABLE IF NOT EXISTS t (k text PRIMARY KEY, v text);
                     INSERT INTO t VALUES {} ON CONFLICT (k) DO UPDATE SET v = excluded.v",
                    rows.join(",")
                ))
            }
        }
    }

    fn delete_prefix(self, db: &Db, start: &str) -> Result<()> {
        match self {
            Self::Etcd => db.delete_range(prefix(start)).map(drop),
            Self::Consul => db.datacenter("dc1")?.delete(start.to_owned().into(), true),
            Self::Ranged => ranged(db)?.transact(|txn| {
                for (key, _) in txn.range(prefix(start))? {
                    txn.delete(key);
                }
                Ok(())
            }),
            #[cfg(feature = "sql")]
            Self::Sql => db
                .sql("app")?
                .execute_script(&format!("DELETE FROM t WHERE k LIKE '{start}%'")),
        }
    }

    /// Checks that the keys have their second values, and returns those that are missing or damaged.
    fn missing(self, db: &Db) -> Vec<usize> {
        let is_missing = |number: &usize| match self.get(db, *number) {
            Ok(found) => found
                .inspect(|found| assert_eq!(*found, value(*number, "second")))
                .is_none(),
            Err(error) => {
                assert_damaged(Err::<(), _>(error), &format!("{self:?}: get"));
                true
            }
        };
        (0..KEYS).filter(is_missing).collect()
    }
}

type Run = fn(Kind, &Db) -> Result<()>;

const COMMANDS: [(&str, Run); 4] = [
    ("put", |kind, db| kind.put(db, &[HIT], "third")),
    ("transaction", |kind, db| kind.put(db, &[0, HIT], "third")),
    ("delete", |kind, db| kind.delete_prefix(db, &key(HIT))),
    ("range delete", |kind, db| kind.delete_prefix(db, "key")),
];

fn assert_damaged<T>(result: Result<T>, case: &str) {
    let error = result.map(drop).expect_err(case);
    assert!(
        error.kind() == ErrorKind::Damaged && error.to_string().contains(".tab"),
        "{case}: {error:?}"
    );
}

fn read_only(dir: &Path) -> Result<Db> {
    Db::options().read_only(true).open(dir)
}

pub(super) fn identity(dir: &Path) -> Identity {
    Identity::read(&RealFs::new(), dir).unwrap().unwrap()
}

fn change_log(dir: &Path, change: impl FnOnce(&Log, &mut WriteBatch)) {
    let options = LogOptions::new(dir.join("log"), identity(dir).store);
    let (log, _) = Log::open(Arc::new(RealFs::new()), options).unwrap();
    let mut batch = WriteBatch::new();
    change(&log, &mut batch);
    log.write(batch).unwrap();
    log.close().unwrap();
}

/// Leaves a command that the engine lacks, as a crash does.
pub(super) fn append(dir: &Path, op: Op) {
    append_encoded(dir, Command::from(op).encode_to_vec().into());
}

pub(super) fn append_encoded(dir: &Path, payload: flotilla::Bytes) {
    change_log(dir, |log, batch| {
        let info = log.group(DATA_GROUP).unwrap();
        let entry = Entry {
            index: info.last_index.next(),
            term: info.last_term,
            kind: EntryKind::Normal,
            payload,
        };
        batch.push(DATA_GROUP, Record::Entries(vec![entry]));
    });
}

/// Removes the applied entries, as a database does once its log is long.
fn purge_log(dir: &Path) {
    let survey = flotilla_node::survey(&dir.join("engine")).unwrap();
    change_log(dir, |log, batch| {
        for (group, applied) in survey.applied {
            let (index, term, base) = (applied.index, applied.term, log.group(group).unwrap().base);
            batch.push(
                group,
                Record::Compact(Base {
                    index,
                    term,
                    ..base
                }),
            );
        }
    });
}

/// A closed database in which each key was written twice.
fn filled(kind: Kind, more: impl FnOnce(&Db)) -> (tempfile::TempDir, PathBuf) {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("db");
    if kind == Kind::Consul {
        Db::open(&dir).unwrap().close().unwrap();
        let datacenter = RegisterKeyspace {
            name: "dc1".to_owned(),
            creation: 7,
            first_voters: vec![identity(&dir).member.0],
            kind: KeyspaceKind::Consul.into(),
        };
        append(&dir, Op::RegisterKeyspace(datacenter));
    }
    let db = Db::open(&dir).unwrap();
    // A close would leave a shorter run to the log.
    db.put("padding", vec![0; 130 << 10]).unwrap();
    db.delete("padding").unwrap();
    for version in ["first", "second"] {
        kind.put(&db, &Vec::from_iter(0..KEYS), version).unwrap();
    }
    more(&db);
    db.close().unwrap();
    (root, dir)
}

fn tables(dir: &Path) -> impl Iterator<Item = (PathBuf, Vec<u8>)> {
    let files = files(&dir.join("engine/4")).into_iter();
    files.filter(|(path, _)| path.extension() == Some("tab".as_ref()))
}

/// Where a table has its parity, which its directory follows.
fn parity(table: &[u8]) -> Range<usize> {
    let directory = table.windows(8).rposition(|part| part == b"FLOTTAB4");
    directory.unwrap() - (table.len() / 2).min(8192)..directory.unwrap()
}

/// Flips a bit in so many bytes, where each table has a text for the last time. It erases the parity, so two wrong bytes lose their block.
fn damage(dir: &Path, text: &str, wrong_bytes: usize) {
    let flipped = tables(dir).filter_map(|(path, mut bytes)| {
        let place = parity(&bytes);
        bytes[place].fill(0);
        let at = bytes
            .windows(text.len())
            .rposition(|part| part == text.as_bytes())?;
        bytes[at..][..wrong_bytes]
            .iter_mut()
            .for_each(|byte| *byte ^= 4);
        fs::write(path, bytes).ok()
    });
    assert!(flipped.count() > 0, "no table has {text}");
}

fn damaged(kind: Kind, wrong_bytes: usize) -> (tempfile::TempDir, PathBuf) {
    let (root, dir) = filled(kind, |_| ());
    purge_log(&dir);
    damage(&dir, &value(HIT, "second"), wrong_bytes);
    (root, dir)
}

fn wait_until(what: &str, is_true: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !is_true() {
        assert!(Instant::now() < deadline, "{what}");
        std::thread::park_timeout(Duration::from_millis(20));
    }
}

/// Salvages a directory, checks that the copy can be backed up, restored and written, and returns the losses and the missing keys.
fn salvage(kind: Kind, dir: &Path) -> (Vec<flotilla::Loss>, Vec<usize>) {
    let [copy, archive, restored] =
        ["copy", "archive", "restored"].map(|name| dir.with_file_name(name));
    let before = files(dir);
    let lost = Db::salvage(dir, &copy).unwrap();
    assert!(files(dir) == before);
    let db = Db::open(copy).unwrap();
    let missing = kind.missing(&db);
    db.backup_all(&archive).unwrap();
    // A restore of ranges waits until the clock has passed their timestamps, which each open advances by ten seconds.
    if matches!(kind, Kind::Etcd | Kind::Consul) || flotilla_effort::pick(false, false, true) {
        Db::restore_all(&archive, &restored).unwrap();
        assert_eq!(
            kind.missing(&Db::open(restored).unwrap()),
            missing,
            "{kind:?}"
        );
    }
    for (name, run) in COMMANDS {
        run(kind, &db).expect(name);
    }
    db.close().unwrap();
    (lost, missing)
}

#[test]
fn command_on_a_page_with_a_flipped_bit_succeeds() {
    for (at, &kind) in KINDS.iter().enumerate() {
        let commands = COMMANDS.iter().cycle().skip(at);
        for (name, run) in commands.take(flotilla_effort::pick(1, 4, 4)) {
            let (_root, dir) = damaged(kind, 1);
            let db = Db::open(&dir).unwrap();
            run(kind, &db).unwrap_or_else(|error| panic!("{kind:?}: {name}: {error}"));
            db.close().unwrap();
            let db = read_only(&dir).unwrap();
            let written = (!name.ends_with("delete")).then(|| value(HIT, "third").into());
            assert_eq!(kind.get(&db, HIT).unwrap(), written, "{kind:?}: {name}");
            for number in NEAR.filter(|number| *number != HIT) {
                let kept = (*name != "range delete").then(|| value(number, "second").into());
                assert_eq!(kind.get(&db, number).unwrap(), kept, "{kind:?}: {name}");
            }
        }
    }
}

#[test]
fn command_on_a_lost_page_is_rejected_and_salvage_keeps_all_other_keys() {
    for &kind in KINDS {
        let (_root, dir) = damaged(kind, 2);
        let db = Db::open(&dir).unwrap();
        for (name, run) in COMMANDS {
            assert_damaged(run(kind, &db), &format!("{kind:?}: {name}"));
        }
        kind.put(&db, &[1], "second").unwrap();
        let missing = kind.missing(&db);
        assert!(
            missing.contains(&HIT) && missing.len() <= 4,
            "{kind:?}: {missing:?}"
        );
        let alerts = db.health().unwrap().active_alerts;
        assert!(
            alerts.iter().any(|alert| alert.what.contains(".tab")),
            "{alerts:?}"
        );
        db.close().unwrap();
        assert_eq!(kind.missing(&read_only(&dir).unwrap()), missing, "{kind:?}");
        kind.put(&Db::open(&dir).unwrap(), &[2], "second").unwrap();

        let (lost, not_copied) = salvage(kind, &dir);
        assert_eq!(not_copied, missing, "{kind:?}");
        let listed = lost[0].to_string();
        assert!(
            listed.contains(&key(missing[0])[..5]) && !listed.contains("group"),
            "{listed}"
        );
    }
}

#[test]
fn rejected_command_stays_without_effect_when_the_log_rebuilds_the_engine() {
    let (_root, dir) = filled(Kind::Etcd, |_| ());
    damage(&dir, &value(HIT, "second"), 2);
    let db = Db::open(&dir).unwrap();
    let submit = |number: usize| {
        let mut batch = Batch::new();
        batch.put(format!("other-{number}"), "");
        if number % 3 == 1 {
            batch.delete(key(HIT));
        }
        db.submit(batch)
    };
    let pending: Vec<_> = (0..30).map(submit).collect();
    let revisions: Vec<_> = pending.into_iter().map(|one| one.wait().ok()).collect();
    assert_eq!(revisions.iter().flatten().count(), 20);
    db.close().unwrap();
    let db = Db::open(&dir).unwrap();
    assert!(Kind::Etcd.missing(&db).is_empty());
    for (number, revision) in revisions.into_iter().enumerate() {
        let entry = db.entry(format!("other-{number}")).unwrap();
        assert_eq!(entry.map(|entry| entry.changed), revision);
    }
}

#[test]
fn logged_command_on_a_damaged_page_is_never_dropped() {
    let hit = Bytes::from(key(HIT));
    let put = PutRequest {
        key: hit.clone(),
        value: value(HIT, "second").into(),
        ..PutRequest::default()
    };
    let delete = DeleteRangeRequest {
        key: hit,
        ..DeleteRangeRequest::default()
    };
    for (op, missing) in [
        (Op::Put(put.clone()), vec![]),
        (Op::DeleteRange(delete), vec![HIT]),
    ] {
        let (_root, dir) = damaged(Kind::Etcd, 1);
        append(&dir, op);
        assert_eq!(Kind::Etcd.missing(&read_only(&dir).unwrap()), missing);
        assert_eq!(Kind::Etcd.missing(&Db::open(&dir).unwrap()), missing);
    }
    let (_root, dir) = damaged(Kind::Etcd, 2);
    append(&dir, Op::Put(put.clone()));
    append(
        &dir,
        Op::Put(PutRequest {
            ignore_lease: true,
            ..put
        }),
    );
    let later = DeleteRangeRequest {
        key: key(2).into(),
        range_end: key(4).into(),
        prev_kv: false,
    };
    append(&dir, Op::DeleteRange(later));
    for is_read_only in [true, false] {
        let db = Db::options().read_only(is_read_only).open(&dir).unwrap();
        let mut unreadable = Kind::Etcd.missing(&db);
        unreadable.retain(|number| !NEAR.contains(number));
        assert_eq!(unreadable, [2, 3]);
        assert_eq!(db.count(key(4)..key(10)).unwrap(), 6);
        assert_damaged(db.count(..key(10)), "count");
        let error = db.get(key(2)).unwrap_err().to_string();
        assert!(error.contains("flotilla log salvage"), "{error}");
        assert_damaged(db.backup(Vec::new()), "backup");
        // It retries for some seconds.
        if flotilla_effort::pick(false, false, true) {
            assert!(db.backup_all(dir.with_file_name("stale")).is_err());
        }
        if !is_read_only {
            assert_damaged(db.put("other", ""), "put");
        }
        db.close().unwrap();
    }
    let (lost, missing) = salvage(Kind::Etcd, &dir);
    assert!(!missing.contains(&HIT));
    assert!(
        lost.iter()
            .any(|loss| loss.what.contains("conditional write")),
        "{lost:?}"
    );
}

/// The engine of a crash lacks the last write, whose replay then meets a lost page.
#[test]
fn keyspace_that_cannot_replay_its_log_leaves_all_others_working() {
    for &kind in KINDS {
        let other = if kind == Kind::Etcd {
            Kind::Ranged
        } else {
            Kind::Etcd
        };
        let (_root, dir) = filled(kind, |db| other.put(db, &[0], "second").unwrap());
        purge_log(&dir);
        let engine = files(&dir.join("engine"));
        let db = Db::open(&dir).unwrap();
        kind.put(&db, &[HIT], "third").unwrap();
        let log = files(&dir.join("log"));
        db.close().unwrap();
        for (name, saved) in [("engine", engine), ("log", log)] {
            files(&dir.join(name))
                .keys()
                .for_each(|path| fs::remove_file(path).unwrap());
            saved
                .iter()
                .for_each(|(path, bytes)| fs::write(path, bytes).unwrap());
        }
        damage(&dir, &value(HIT, "second"), 2);
        let db = Db::open(&dir).unwrap();
        assert_damaged(kind.get(&db, HIT), &format!("{kind:?}"));
        other.put(&db, &[1], "second").unwrap();
        assert!(other.get(&db, 0).unwrap().is_some(), "{kind:?}");
        db.close().unwrap();
    }
}

#[test]
fn copy_that_fails_its_last_check_never_has_an_identity() {
    let (_root, dir) = damaged(Kind::Etcd, 2);
    change_log(&dir, |log, batch| {
        let info = log.group(DATA_GROUP).unwrap();
        let (index, term, kind) = (info.last_index.next(), info.last_term, EntryKind::Normal);
        let payload = "no command".into();
        batch.push(
            DATA_GROUP,
            Record::Entries(vec![Entry {
                index,
                term,
                kind,
                payload,
            }]),
        );
    });
    let copy = dir.with_file_name("copy");
    Db::salvage(&dir, &copy).unwrap_err();
    assert!(copy.join("IDENTITY.unverified").exists() && !copy.join("IDENTITY").exists());
    assert_eq!(Db::open(copy).unwrap_err().kind(), ErrorKind::Damaged);
}

#[test]
fn flipped_bit_in_a_footer_filter_or_system_page_costs_no_key() {
    for place in ["footer", "filter", "system page"] {
        let (_root, dir) = filled(Kind::Etcd, |db| drop(db.keyspace("registered").unwrap()));
        purge_log(&dir);
        match place {
            "footer" => damage(&dir, "FLOTTAB4", 1),
            "system page" => damage(&dir, "registered", 1),
            _ => tables(&dir).for_each(|(path, mut bytes)| {
                let filter_end = parity(&bytes).start;
                bytes[filter_end - 1] ^= 1;
                fs::write(path, bytes).unwrap();
            }),
        }
        assert!(
            Kind::Etcd.missing(&read_only(&dir).unwrap()).is_empty(),
            "{place}"
        );
        assert_eq!(salvage(Kind::Etcd, &dir), (vec![], vec![]), "{place}");
        assert!(
            Kind::Etcd.missing(&Db::open(&dir).unwrap()).is_empty(),
            "{place}"
        );
    }
}

#[test]
fn lost_sector_with_system_rows_or_an_index_costs_no_key() {
    for &kind in KINDS {
        for is_index in [false, true] {
            let (_root, dir) = filled(kind, |_| ());
            purge_log(&dir);
            for (path, mut bytes) in tables(&dir) {
                let sector = (bytes.len() / 4).min(4096);
                let start = usize::from(is_index) * parity(&bytes).start.saturating_sub(sector);
                bytes[start..][..sector].fill(0);
                fs::write(path, bytes).unwrap();
            }
            let copy = dir.with_file_name("copy");
            assert_eq!(Db::salvage(&dir, &copy).unwrap(), [], "{kind:?}");
            assert_eq!(kind.missing(&Db::open(copy).unwrap()), [0; 0], "{kind:?}");
            let db = Db::open(&dir).unwrap();
            kind.put(&db, &Vec::from_iter(0..KEYS), "second").unwrap();
            assert_eq!(kind.missing(&db), [0; 0], "{kind:?}");
        }
    }
}

#[test]
fn salvage_of_a_lost_system_page_registers_keyspaces_and_leases_again() {
    let (_root, dir) = filled(Kind::Etcd, |db| {
        db.keyspace("registered").unwrap().put("a", "1").unwrap();
        let (lease, mut batch) = (db.lease(Duration::from_secs(600)).unwrap(), Batch::new());
        batch.put_leased("leased", "", &lease);
        db.write(batch).unwrap();
    });
    purge_log(&dir);
    damage(&dir, "registered", 2);
    assert_damaged(read_only(&dir), "open");
    let lost = format!("{:?}", salvage(Kind::Etcd, &dir).0);
    for text in ["salvaged-2", "the TTL of lease", "AUTHENTICATION"] {
        assert!(lost.contains(text), "{lost}");
    }
    let db = Db::open(dir.with_file_name("copy")).unwrap();
    assert!(
        db.keyspace("salvaged-2")
            .unwrap()
            .get("a")
            .unwrap()
            .is_some()
    );
}

#[test]
fn salvage_of_a_lost_long_value_does_not_return_the_older_one() {
    for kind in [Kind::Etcd, Kind::Ranged] {
        let (_root, dir) = filled(kind, |db| {
            kind.put(db, &[HIT], &"long".repeat(2_000)).unwrap()
        });
        purge_log(&dir);
        damage(&dir, "longlong", 2);
        let (lost, missing) = salvage(kind, &dir);
        assert_eq!(missing, [HIT]);
        assert!(
            lost[0].to_string().ends_with("key \"key-24\": lost"),
            "{lost:?}"
        );
    }
}

#[test]
fn lease_expiry_and_compaction_on_lost_pages_stop_nothing_else() {
    let (_root, dir) = filled(Kind::Etcd, |db| {
        // Writes have revision records only while a watch is open.
        let _watch = db.watch(..).unwrap();
        // Its revision record gets a page of its own, with others before the system tables.
        for name in ["compacted", "later"] {
            db.put(name.repeat(1_000), "").unwrap();
        }
        for number in [HIT, 0] {
            let (lease, mut batch) = (db.lease(Duration::from_secs(3)).unwrap(), Batch::new());
            batch.put_leased(key(number), value(number, "leased"), &lease);
            db.write(batch).unwrap();
        }
    });
    purge_log(&dir);
    damage(&dir, &value(HIT, "leased"), 2);
    // In that record, the key follows its length of 9,000.
    damage(&dir, "\x28\x23\0\0compacted", 2);
    let db = Db::open(&dir).unwrap();
    db.compact(db.put("other", "1").unwrap()).unwrap();
    wait_until("the other lease expires", || {
        db.get(key(0)).unwrap().is_none()
    });
    db.put("other", "2").unwrap();
    db.close().unwrap();
}

#[test]
fn backups_of_a_damaged_table_fail_as_damaged() {
    for &kind in KINDS {
        let (root, dir) = damaged(kind, 2);
        let db = Db::open(&dir).unwrap();
        assert_damaged(db.backup(std::io::sink()), &format!("{kind:?}: file"));
        let archive = db.backup_all(root.path().join("archive"));
        assert_damaged(archive, &format!("{kind:?}: archive"));
    }
}
