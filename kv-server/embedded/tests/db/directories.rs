//! Directories that are removed, moved or replaced while they are open.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use flotilla::{Db, ErrorKind};

/// The content of all files below a directory.
pub(crate) fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut all = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        match path.is_dir() {
            true => all.append(&mut files(&path)),
            false => drop(all.insert(path.clone(), fs::read(path).unwrap())),
        }
    }
    all
}

/// Puts until the database stops, and returns the last value that it acknowledged.
fn put_until_stopped(db: &Db, case: &str) -> u64 {
    let deadline = Instant::now() + Duration::from_secs(30);
    let mut count = 0_u64;
    while db.put("count", (count + 1).to_string()).is_ok() {
        assert!(Instant::now() < deadline, "{case}: writes still succeed");
        count += 1;
        std::thread::park_timeout(Duration::from_millis(10));
    }
    while db.health().is_ok() {
        assert!(Instant::now() < deadline, "{case}: health shows nothing");
        std::thread::yield_now();
    }
    count
}

#[test]
fn handle_of_a_replaced_directory_leaves_the_new_one_unchanged_and_loses_no_write() {
    for keeps_writing in [false, true] {
        let root = tempfile::tempdir().unwrap();
        let [dir, new, old] = ["db", "new", "old"].map(|name| root.path().join(name));
        Db::open(&new).unwrap().put("other", "1").unwrap();
        let db = Db::open(&dir).unwrap();
        db.put("count", "0").unwrap();
        fs::rename(&dir, &old).unwrap();
        fs::rename(&new, &dir).unwrap();
        let before = files(&dir);
        let acknowledged = match keeps_writing {
            true => put_until_stopped(&db, "replaced"),
            false => 0,
        };
        drop(db);
        assert!(files(&dir) == before);
        let found = crate::all(&Db::open(&old).unwrap());
        assert!(found[0].1.parse::<u64>().unwrap() >= acknowledged);
    }
}

#[test]
fn writes_into_a_removed_directory_fail_and_health_names_it() {
    for part in ["", "log", "engine"] {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("db");
        let db = Db::open(&dir).unwrap();
        // The log may be creating its next segment.
        assert!((0..100).any(|_| fs::remove_dir_all(dir.join(part)).is_ok()));
        put_until_stopped(&db, part);
        let error = db.health().unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Failed);
        assert!(error.to_string().contains(dir.to_str().unwrap()), "{error}");
        drop(db);
        assert!(!dir.join(part).exists(), "{part}");
    }
}

#[test]
fn handle_leaves_a_directory_unchanged_that_replaces_one_of_its_subdirectories() {
    for part in ["log", "snap", "engine", "engine/4"] {
        let root = tempfile::tempdir().unwrap();
        let [dir, new, old] = ["db", "new", "old"].map(|name| root.path().join(name));
        Db::open(&new).unwrap().put("other", "1").unwrap();
        let db = Db::open(&dir).unwrap();
        db.put("count", "0").unwrap();
        let before: Vec<_> = files(&new.join(part)).into_values().collect();
        fs::rename(dir.join(part), old).unwrap();
        fs::rename(new.join(part), dir.join(part)).unwrap();
        put_until_stopped(&db, part);
        drop(db);
        assert!(files(&dir.join(part)).into_values().eq(before), "{part}");
    }
}
