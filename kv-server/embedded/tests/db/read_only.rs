//! Read-only opens.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use flotilla::traits::{RequestId, Transaction, Transactions};
use flotilla::{Batch, Db, ErrorKind, Result, Spread};
use futures_lite::future::block_on;

use super::{all, child_dir, run_child};

fn open(dir: &Path) -> Result<Db> {
    Db::options().read_only(true).open(dir)
}

fn kind<T>(result: Result<T>) -> Option<ErrorKind> {
    result.err().map(|error| error.kind())
}

/// Every file and directory, with its modification time and content.
fn tree(path: &Path) -> BTreeMap<PathBuf, (SystemTime, Vec<u8>)> {
    let (mut found, mut content) = (BTreeMap::new(), Vec::new());
    if path.is_dir() {
        for child in fs::read_dir(path).unwrap() {
            found.append(&mut tree(&child.unwrap().path()));
        }
    } else {
        content = fs::read(path).unwrap();
    }
    let modified = fs::metadata(path).unwrap().modified().unwrap();
    found.insert(path.to_owned(), (modified, content));
    found
}

#[test]
fn crashed_directory_shows_all_writes_to_two_readers_and_stays_unchanged() {
    if let Some(dir) = child_dir() {
        let db = Db::open(dir).unwrap();
        db.keyspace("other").unwrap().put("b", "2").unwrap();
        let bank = db.ranged("bank", Spread::Hashed(1)).unwrap();
        let mut txn = bank.begin().unwrap();
        txn.put("c", "3");
        txn.commit().unwrap();
        db.put("a", "1").unwrap();
        std::process::exit(0);
    }
    let dir = tempfile::tempdir().unwrap();
    let test = "read_only::crashed_directory_shows_all_writes_to_two_readers_and_stays_unchanged";
    let child = run_child(test, dir.path()).wait_with_output().unwrap();
    assert!(child.status.success());
    let before = tree(dir.path());
    let protect = |is_read_only| {
        for path in before.keys() {
            let mut permissions = fs::metadata(path).unwrap().permissions();
            permissions.set_readonly(is_read_only);
            fs::set_permissions(path, permissions).unwrap();
        }
    };
    protect(true);

    let (db, second) = (open(dir.path()).unwrap(), open(dir.path()).unwrap());
    assert_eq!(second.get("a").unwrap().unwrap(), "1");
    assert_eq!(db.keyspaces().unwrap().len(), 3);
    let other = db.keyspace("other").unwrap();
    assert_eq!(other.get("b").unwrap().unwrap(), "2");
    let bank = db.ranged("bank", Spread::Hashed(1)).unwrap();
    let mut txn = bank.begin().unwrap();
    assert_eq!(txn.get("c").unwrap().unwrap(), "3");

    txn.put("c", "4");
    let mut batch = Batch::new();
    batch.put("a", "2");
    let refusals = [
        kind(txn.commit()),
        kind(db.put("a", "2")),
        kind(other.delete("b")),
        kind(db.submit(batch).wait()),
        kind(db.load([("a", "2")])),
        kind(db.lease(Duration::from_secs(1))),
        kind(db.compact(1)),
        kind(db.drop_keyspace("other")),
        kind(db.drop_ranged("bank")),
    ];
    assert_eq!(refusals, [Some(ErrorKind::ReadOnly); 9]);
    let mut session = block_on(Transactions::begin(&db, "bank", None)).unwrap();
    session.put("c".into(), "4".into());
    let error = block_on(session.commit(RequestId([1; 16]))).err().unwrap();
    assert!(error.to_string().contains("read-only"), "{error}");
    #[cfg(feature = "serve")]
    assert_eq!(kind(db.serve("127.0.0.1:0")), Some(ErrorKind::ReadOnly));
    #[cfg(feature = "cluster")]
    assert_eq!(
        kind(db.cluster().listen("http://127.0.0.1:0")),
        Some(ErrorKind::ReadOnly)
    );
    assert_eq!(kind(db.keyspace("new")), Some(ErrorKind::Missing));
    let missing = db.ranged("new", Spread::Hashed(1));
    assert_eq!(kind(missing), Some(ErrorKind::Missing));
    db.close().unwrap();
    second.close().unwrap();
    assert!(tree(dir.path()) == before);
    protect(false);
}

#[test]
fn readers_and_a_writer_exclude_each_other() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("data");
    assert_eq!(kind(open(&dir)), Some(ErrorKind::Missing));
    assert!(!dir.exists());
    let writer = Db::open(&dir).unwrap();
    assert_eq!(kind(open(&dir)), Some(ErrorKind::InUse));
    writer.close().unwrap();
    let _reader = open(&dir).unwrap();
    assert_eq!(kind(Db::open(&dir)), Some(ErrorKind::InUse));
}

#[test]
fn damaged_engine_is_reported_and_not_moved_aside() {
    let dir = tempfile::tempdir().unwrap();
    Db::open(dir.path()).unwrap().close().unwrap();
    fs::write(dir.path().join("engine/version"), "garbage").unwrap();
    let before = tree(dir.path());
    assert_eq!(kind(open(dir.path())), Some(ErrorKind::Damaged));
    assert!(tree(dir.path()) == before);
}

#[cfg(unix)] // It needs `tar`.
#[test]
fn older_format_is_read_without_a_migration_on_disk() {
    let root = tempfile::tempdir().unwrap();
    let archive = "../../tests/data/releases/format-3/one.stopped.tar.gz";
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join(archive);
    let mut tar = std::process::Command::new("tar");
    tar.arg("-xzf").arg(archive).current_dir(root.path());
    assert!(tar.status().unwrap().success());
    let dir = root.path().join("one");
    let read = |db: Db| {
        (
            db.keyspaces().unwrap(),
            db.snapshot().unwrap().revision(),
            all(&db),
        )
    };
    let before = tree(&dir);
    let found = read(open(&dir).unwrap());
    assert!(tree(&dir) == before);
    assert!(found.2.contains(&("plain".to_owned(), "kept".to_owned())));
    assert_eq!(found, read(Db::open(&dir).unwrap()));
}

#[test]
fn leased_key_outlives_its_ttl_in_a_reader() {
    let put_leased = |db: &Db| {
        let mut batch = Batch::new();
        batch.put_leased("a", "1", &db.lease(Duration::from_secs(1)).unwrap());
        db.write(batch)
    };
    let dir = tempfile::tempdir().unwrap();
    // On a very slow machine the lease may expire first. The test then proves nothing, but must not fail.
    let _ = put_leased(&Db::open(dir.path()).unwrap());
    let reader = open(dir.path()).unwrap();
    let before = all(&reader);

    // A lease that starts later serves as the clock.
    let clock = super::with_history().open_temporary().unwrap();
    if let Ok(revision) = put_leased(&clock) {
        let mut watch = clock.watch_from(.., revision + 1).unwrap();
        watch.next_within(Duration::from_secs(60)).unwrap().unwrap();
    }
    assert_eq!(all(&reader), before);
}
