//! Damaged and unusual files. `mvcc/tests/import.rs` compares imported histories with the keyspaces that wrote them.

use std::io::ErrorKind;

use prost::Message;
use raft_log::vfs::SimFs;
use raft_log::vfs::sim::Fault;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::testing::{self, Database, PAGE_BYTES, content, revision, with_hash};
use super::*;
use flotilla_proto::authpb::User;
use flotilla_proto::etcdserverpb::{AlarmMember, AlarmType};
use flotilla_proto::mvccpb::KeyValue;

fn read(file: &[u8]) -> io::Result<Import> {
    testing::read(file, &tempfile::tempfile)
}

/// Imports the sample after a change.
fn changed(change: impl FnOnce(&mut Database)) -> io::Result<Report> {
    let mut database = Database::sample();
    change(&mut database);
    let import = read(&with_hash(database.file()))?;
    content(&import)?;
    Ok(import.report)
}

fn put(key: impl Into<bytes::Bytes>, revision: i64) -> KeyValue {
    KeyValue {
        key: key.into(),
        create_revision: revision,
        mod_revision: revision,
        version: 1,
        ..KeyValue::default()
    }
}

#[track_caller]
fn assert_refused<T>(result: io::Result<T>, kind: ErrorKind, expected: &str) {
    let error = result.err().expect("an error");
    assert!(
        error.kind() == kind && error.to_string().contains(expected),
        "{error:?}"
    );
}

#[track_caller]
fn assert_only(texts: &[String], expected: &str) {
    assert!(
        matches!(texts, [text] if text.contains(expected)),
        "{texts:?}"
    );
}

#[test]
fn intact_snapshot_is_counted_without_doubts_or_warnings() {
    let report = changed(|_| ()).unwrap();
    let info = &report.info;
    assert_eq!(
        (info.revision, info.compact_revision, info.index.0),
        (13, 4, 20)
    );
    assert_eq!((info.keys, info.versions, info.leases), (3, 12, 1));
    assert_eq!(
        (report.users, report.roles, report.is_auth_enabled),
        (1, 1, true)
    );
    assert_eq!((report.doubts, report.warnings), (vec![], vec![]));
}

/// As in etcd's issues 13189 and 14668, where a copy was incomplete or changed.
#[test]
fn snapshot_that_is_truncated_or_has_a_flipped_bit_is_refused_or_doubted() {
    let file = with_hash(Database::sample().file());
    for at in (0..file.len()).step_by(flotilla_effort::pick(7, 3, 1)) {
        let mut flipped = file.clone();
        flipped[at] ^= 1 << (at % 8);
        for bad in [&flipped[..], &file[..at]] {
            match read(bad) {
                Ok(import) => {
                    assert!(!import.report.doubts.is_empty(), "{at}");
                    content(&import).unwrap();
                }
                Err(error) => assert_eq!(error.kind(), ErrorKind::InvalidData, "{at}: {error}"),
            }
        }
    }
    assert_refused(
        read(&file[..2048]),
        ErrorKind::InvalidData,
        "offset 2048: the file is truncated",
    );
}

#[test]
fn mutated_file_with_valid_checksums_is_refused_or_can_be_installed() {
    for seed in 0..flotilla_effort::pick(500, 3_000, 100_000) {
        let mut rng = StdRng::seed_from_u64(seed);
        let patches: Vec<u8> = (0..rng.random_range(4..12)).map(|_| rng.random()).collect();
        testing::fuzz(&patches, &tempfile::tempfile);
    }
}

/// As in bbolt's issues 701 and 778, where a power loss left cycles and stale pages.
#[test]
fn branch_that_refers_to_any_other_page_is_damage() {
    let file = Database::sample().file();
    let pages = file.len() / PAGE_BYTES;
    let is_branch =
        |page: &usize| file[page * PAGE_BYTES..][..9] == [*page as u8, 0, 0, 0, 0, 0, 0, 0, 1];
    let branches: Vec<_> = (2..pages).filter(is_branch).collect();
    assert!(branches.len() > 2);
    for at in branches.iter().map(|page| page * PAGE_BYTES + 24) {
        for page in (0..=pages as u8).filter(|page| *page != file[at]) {
            let mut bad = file.clone();
            bad[at] = page;
            match read(&with_hash(bad)) {
                Ok(import) => assert_only(&import.report.doubts, "are missing"),
                Err(error) => assert_eq!(error.kind(), ErrorKind::InvalidData, "{error}"),
            }
        }
    }
}

#[test]
fn tree_that_is_too_deep_is_damage() {
    let mut file = Database::sample().file();
    let root = PAGE_BYTES + 32;
    let mut child = file[root..root + 8].to_vec();
    for _ in 0..40 {
        let id = ((file.len() / PAGE_BYTES) as u64).to_le_bytes();
        let mut page = testing::node(bolt::BRANCH, 0, &[(b"a".to_vec(), child)]);
        page.resize(PAGE_BYTES, 0);
        page[..8].copy_from_slice(&id);
        file.extend(page);
        child = id.to_vec();
    }
    file[root..root + 8].copy_from_slice(&child);
    file[PAGE_BYTES + 56] = child[0] + 1;
    testing::seal(&mut file);
    assert_refused(read(&file), ErrorKind::InvalidData, "deeper than 32");
}

/// As in etcd's issue 17780, and after `etcdutl snapshot restore --bump-revision`.
#[test]
fn compaction_above_the_last_change_sets_the_revision() {
    for marker in [None, Some(revision(99, 0))] {
        let report = changed(|database| {
            database.set("meta", "scheduledCompactRev", revision(99, 0));
            database.set("meta", "finishedCompactRev", revision(3, 0));
            marker.inspect(|at| database.set("key", at, ""));
        });
        let Report { info, doubts, .. } = report.unwrap();
        assert_eq!((info.revision, info.compact_revision), (99, 99));
        assert_eq!((info.keys, info.versions, doubts), (3, 3, vec![]));
    }
}

#[test]
fn data_that_is_left_out_or_changed_is_reported() {
    let alarm = |alarm: AlarmType| {
        AlarmMember {
            member_id: 7,
            alarm: alarm.into(),
        }
        .encode_to_vec()
    };
    let warnings = |change: &dyn Fn(&mut Database)| changed(change).unwrap().warnings;
    assert_only(
        &warnings(&|db| db.set("alarm", alarm(AlarmType::Nospace), "")),
        "NOSPACE",
    );
    assert_only(&warnings(&|db| db.set("extra", "a", "1")), "bucket `extra`");
    assert_only(
        &warnings(&|db| db.set("cluster", "clusterVersion", "3.4.0")),
        "v2 API",
    );
    let orphan = KeyValue {
        lease: 9,
        ..put("a", 14)
    };
    assert_only(
        &warnings(&|db| db.change(0, &orphan)),
        "found 1, the first is \"a\"",
    );
    let twice = |db: &mut Database| (0..2).for_each(|sub| db.change(sub, &put("a", 14)));
    assert_only(&warnings(&twice), "only the last change");

    let doubts = |change: &dyn Fn(&mut Database)| changed(change).unwrap().doubts;
    assert_only(
        &doubts(&|db| db.set("alarm", alarm(AlarmType::Corrupt), "")),
        "CORRUPT",
    );
    assert_only(
        &doubts(&|db| db.set("cluster", "clusterVersion", "3.8.0")),
        "etcd 3.8",
    );
    assert_only(
        &doubts(&|db| db.change(0, &put("a", 15))),
        "between revisions 13 and 15",
    );
    assert_only(&doubts(&|db| db.change(1, &put("a", 14))), "are missing");
}

/// As in etcd's issues 10010 and 13456, where etcd panics on such rows.
#[test]
fn row_that_etcd_cannot_have_written_is_damage() {
    let kv = put("a", 9).encode_to_vec();
    let rows: [(&str, &[u8], &[u8]); 7] = [
        ("key", b"\0\0\0", &kv),
        ("key", &revision(14, 0), &[0; 20]),
        ("key", &revision(14, 0), &kv),
        ("key", &revision(14, 0), b""),
        ("lease", &2_i64.to_be_bytes(), &[8, 3]),
        ("auth", b"authEnablec", &[1]),
        ("meta", b"consistent_index", &[0xff; 8]),
    ];
    for (bucket, key, value) in rows {
        assert_refused(
            changed(|db| db.set(bucket, key, value)),
            ErrorKind::InvalidData,
            "offset ",
        );
    }
    let without = changed(|db| drop(db.0.remove("auth")));
    assert_refused(without, ErrorKind::InvalidData, "no bucket `auth`");
}

#[test]
fn data_beyond_the_limits_is_named_unless_it_is_compacted() {
    let long = vec![0; 32_001];
    assert!(changed(|db| db.change(0, &put(long[1..].to_vec(), 14))).is_ok());
    let key = put(long, 14);
    assert_refused(
        changed(|db| db.change(0, &key)),
        ErrorKind::Other,
        "has 32001 bytes",
    );
    let value = vec![0; (16 << 20) + 1].into();
    let large = KeyValue {
        value,
        ..put("a", 14)
    };
    assert_refused(
        changed(|db| db.change(0, &large)),
        ErrorKind::Other,
        "the value of \"a\"",
    );
    let user = User {
        name: vec![0xff].into(),
        ..User::default()
    };
    let named = changed(|db| db.set("authUsers", [0xff], user.encode_to_vec()));
    assert_refused(named, ErrorKind::Other, "user \"\\xff\"");
    let compacted = changed(|db| {
        db.change(0, &key);
        db.change(
            0,
            &KeyValue {
                version: 0,
                mod_revision: 15,
                ..key
            },
        );
        db.set("meta", "scheduledCompactRev", revision(16, 0));
    });
    assert_eq!(compacted.unwrap().info.keys, 3);
}

#[test]
fn failed_read_full_disk_or_changed_file_fails_the_import() {
    let (file, path) = (with_hash(Database::sample().file()), Path::new("etcd.db"));
    for pass in 0.. {
        let fs = SimFs::new(0);
        fs.write_file(path, &file).unwrap();
        fs.fail_nth(Fault::Read, pass);
        let import = Import::read(&fs, path, &tempfile::tempfile);
        let written = import.and_then(|import| content(&import));
        if fs.planned(Fault::Read) > 0 {
            written.unwrap();
            break;
        }
        assert_ne!(written.unwrap_err().kind(), ErrorKind::InvalidData);
    }
    let fs = SimFs::new(0);
    fs.write_file(path, &file).unwrap();
    let import = Import::read(&fs, path, &tempfile::tempfile).unwrap();
    let at = file.windows(50).position(|bytes| bytes == [11; 50]);
    fs.corrupt(path, at.unwrap() as u64, 1).unwrap();
    assert_refused(
        content(&import),
        ErrorKind::InvalidData,
        "changed during the import",
    );
    let full = || Err(ErrorKind::StorageFull.into());
    assert_refused(
        testing::read(&file, &full),
        ErrorKind::Other,
        "temporary file",
    );
}

/// A record of the WAL in its frame.
fn frame(kind: i64, message: &impl Message) -> Vec<u8> {
    let data = message.encode_to_vec().into();
    let record = wal::Record { kind, data }.encode_to_vec();
    let padding = record.len().next_multiple_of(8) - record.len();
    let mut length = (record.len() as u64).to_le_bytes();
    length[7] = if padding > 0 { 0x80 | padding as u8 } else { 0 };
    [&length[..], &record, &vec![0; padding]].concat()
}

/// Files, each with its first index and its records.
type Wal<'a> = &'a [(u64, &'a [Vec<u8>])];

/// The doubts about the sample, which is at index 20, with these files in its WAL.
fn doubts_with(files: Wal<'_>) -> Vec<String> {
    let (fs, path) = (SimFs::new(0), Path::new("member/snap/db"));
    for dir in ["member/snap", "member/wal"] {
        fs.create_dir_all(Path::new(dir)).unwrap();
    }
    fs.write_file(path, &Database::sample().file()).unwrap();
    for (number, (first, records)) in files.iter().enumerate() {
        let name = format!("member/wal/{number:016x}-{first:016x}.wal");
        fs.write_file(name, &[records.concat(), vec![0; 64]].concat())
            .unwrap();
    }
    Import::read(&fs, path, &tempfile::tempfile)
        .unwrap()
        .report
        .doubts
}

/// As in etcd's issue 7628, where the database is behind a snapshot.
#[test]
fn database_without_a_hash_is_doubted_unless_it_has_all_writes_of_its_wal() {
    let entry = |index: u64, fields: &[u32]| {
        let mut data = Vec::new();
        for field in fields {
            prost::encoding::bytes::encode(*field, &vec![8, 1], &mut data);
        }
        let (kind, data) = (0, data.into());
        frame(wal::ENTRY, &wal::Entry { kind, index, data })
    };
    let write = |index| entry(index, &[4, wal::HEADER]);
    let login = |index| entry(index, &[wal::HEADER, 1012]);
    let revocation = |lease: u8| {
        let data = vec![9 << 3 | 2, 2, 8, lease, 0xa2, 6, 0].into();
        frame(
            wal::ENTRY,
            &wal::Entry {
                kind: 0,
                index: 22,
                data,
            },
        )
    };
    let snapshot = |index| frame(wal::SNAPSHOT, &wal::Snapshot { index });
    let accepted: [Wal<'_>; 5] = [
        // A compaction to revision 1, and a revocation of a lease that is gone.
        &[(21, &[entry(21, &[7, wal::HEADER]), revocation(2)])],
        &[(
            19,
            &[
                write(19),
                write(20),
                login(21),
                entry(22, &[]),
                entry(23, &[2]),
            ],
        )],
        &[(0, &[vec![0xff; 8]]), (21, &[])],
        &[(0, &[write(1), snapshot(20)])],
        &[(20, &[write(20), write(21)]), (22, &[entry(21, &[])])],
    ];
    for files in accepted {
        assert_eq!(doubts_with(files), [""; 0], "{files:?}");
    }
    let doubted: [(Wal<'_>, &str); 8] = [
        (
            &[(21, &[login(21), revocation(1)])],
            "entry 22 may be a write",
        ),
        (
            &[(20, &[write(20), write(21)]), (22, &[login(22)])],
            "entry 21 may be a write",
        ),
        (
            &[(20, &[write(20), snapshot(30)])],
            "entry 21 may be a write",
        ),
        (&[(20, &[write(20), login(22)])], "entry 21 may be a write"),
        (&[(19, &[write(19)])], "ends at index 19"),
        (
            &[(20, &[write(20), write(21)[..12].to_vec()])],
            "expected a complete record",
        ),
        (&[(22, &[login(22)])], "has no file"),
        (&[], "has no file"),
    ];
    for (files, expected) in doubted {
        assert_only(&doubts_with(files), expected);
    }
    let copy = read(&Database::sample().file()).unwrap();
    assert_only(&copy.report.doubts, "does not end with a SHA-256");
}
