//! The contents of a backup file, and its failures.

use std::io::{self, Write};
use std::path::Path;

use flotilla::{Db, ErrorKind, Spread};

fn restored(backup: &[u8], dir: &Path) -> Db {
    Db::restore(backup, dir).unwrap();
    Db::open(dir).unwrap()
}

fn names(db: &Db) -> Vec<String> {
    let all = db.keyspaces().unwrap();
    all.into_iter().map(|one| one.name).collect()
}

#[test]
fn file_holds_every_kind_of_keyspace() {
    let (db, dir) = (Db::temporary().unwrap(), tempfile::tempdir().unwrap());
    let revision = db.put("version", "1").unwrap();
    db.keyspace("orders").unwrap().put("1", "paid").unwrap();
    let bank = |db: &Db| db.ranged("bank", Spread::Hashed(2)).unwrap();
    let mut txn = bank(&db).begin().unwrap();
    txn.put("ann", "5");
    txn.commit().unwrap();
    #[cfg(feature = "sql")]
    (db.sql("app").unwrap())
        .execute_script("CREATE TABLE t AS SELECT generate_series(1, 100) AS id")
        .unwrap();
    let mut backup = Vec::new();
    assert_eq!(db.backup(&mut backup).unwrap(), revision);

    let copy = restored(&backup, dir.path());
    assert_eq!(copy.entry("version").unwrap(), db.entry("version").unwrap());
    let orders = copy.keyspace("orders").unwrap();
    assert_eq!(orders.get("1").unwrap().unwrap(), "paid");
    let balance = bank(&copy).begin().unwrap().get("ann").unwrap();
    assert_eq!(balance.unwrap(), "5");
    #[cfg(feature = "sql")]
    {
        let rows = copy.sql("app").unwrap().query("SELECT id FROM t", &[]);
        assert_eq!(rows.unwrap().len(), 100);
    }
}

#[cfg(unix)]
#[test]
fn file_and_archive_of_several_keyspaces_are_saved_and_restored_under_a_memory_limit() {
    const NAME: &str = "backups::file_and_archive_of_several_keyspaces_are_saved_and_restored_under_a_memory_limit";
    let Some(dir) = super::child_dir() else {
        let dir = tempfile::tempdir().unwrap();
        return eprint!(
            "{}",
            super::run_limited("ulimit -d 196608", NAME, dir.path())
        );
    };
    let (mut rng, rows) = (
        raft_log::vfs::sim::Rng::new(1),
        flotilla_effort::pick(150_u32, 150, 1_500),
    );
    let noise: Vec<_> = (0..1 << 19).map(|_| rng.below(256) as u8).collect();
    let db = Db::options().memory(16 << 20).open(dir.join("db")).unwrap();
    let other = db.keyspace("other").unwrap();
    other
        .load((0..rows).map(|row| (row.to_be_bytes(), &noise)))
        .unwrap();
    db.backup(std::fs::File::create(dir.join("file")).unwrap())
        .unwrap();
    db.backup_all(dir.join("archive")).unwrap();
    drop((other, db));
    Db::restore(
        std::fs::File::open(dir.join("file")).unwrap(),
        dir.join("a"),
    )
    .unwrap();
    Db::restore_all(dir.join("archive"), dir.join("b")).unwrap();
    for copy in ["a", "b"] {
        let copy = Db::options().memory(16 << 20).open(dir.join(copy)).unwrap();
        let other = copy.keyspace("other").unwrap();
        assert_eq!(other.count(..).unwrap(), u64::from(rows));
        assert!(other.get((rows - 1).to_be_bytes()).unwrap().unwrap() == noise);
    }
}

#[test]
fn file_holds_one_keyspace_only_if_the_caller_names_it() {
    let dir = tempfile::tempdir().unwrap();
    let at = |name| dir.path().join(name);
    let db = Db::open(at("own")).unwrap();
    db.put("a", "default").unwrap();
    db.keyspace("orders").unwrap().put("a", "orders").unwrap();
    db.close().unwrap();
    let db = Db::options().read_only(true).open(at("own")).unwrap();
    let [mut all, mut default, mut orders] = [(); 3].map(|()| Vec::new());
    db.backup(&mut all).unwrap();
    db.backup_keyspace(&mut default).unwrap();
    db.keyspace("orders").unwrap().backup(&mut orders).unwrap();
    assert_eq!(names(&restored(&all, &at("all"))), ["default", "orders"]);
    for (backup, name) in [(default, "default"), (orders, "orders")] {
        let copy = restored(&backup, &at(name));
        assert_eq!(names(&copy), ["default"]);
        assert_eq!(copy.get("a").unwrap().unwrap(), name);
    }
    let cut = Db::restore(&all[..all.len() - 1], at("cut")).unwrap_err();
    assert_eq!(cut.kind(), ErrorKind::Damaged, "{cut}");
    assert!(!at("cut").exists());
    let taken = Db::restore(&all[..], at("all")).unwrap_err();
    assert_eq!(taken.kind(), ErrorKind::Invalid, "{taken}");
}

/// Fails after this many bytes.
struct Failing(usize, io::ErrorKind);

impl Write for Failing {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 = self.0.checked_sub(bytes.len()).ok_or(self.1)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn failed_writer_gives_its_kind_and_does_not_count_as_a_backup() {
    for name in ["default", "other"] {
        let db = Db::temporary().unwrap();
        db.keyspace(name).unwrap().put("a", "1").unwrap();
        for (cause, kind) in [
            (io::ErrorKind::StorageFull, ErrorKind::NoSpace),
            (io::ErrorKind::BrokenPipe, ErrorKind::Other),
        ] {
            for room in [0, 100, 511] {
                let error = db.backup(Failing(room, cause)).unwrap_err();
                assert_eq!(error.kind(), kind, "{name}, {room}: {error}");
            }
        }
        let events = db.events(std::time::UNIX_EPOCH).unwrap();
        assert!(events.iter().all(|event| event.kind != "backup"));
    }
}
