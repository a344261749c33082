//! Directories and files that are removed, moved or replaced while they are open.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use flotilla::{Db, ErrorKind};

use super::files;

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

/// A database with a table of an earlier run, whose log has prepared its next segment.
fn reopened(dir: &Path, options: flotilla::Options) -> Db {
    Db::open(dir)
        .unwrap()
        .put("count", vec![0; 150_000])
        .unwrap();
    let db = options.open(dir).unwrap();
    db.put("count", vec![0; 70_000]).unwrap();
    let deadline = Instant::now() + Duration::from_secs(30);
    while !fs::metadata(dir.join("log/next.tmp")).is_ok_and(|file| file.len() > 0) {
        assert!(Instant::now() < deadline, "no segment is prepared");
        std::thread::yield_now();
    }
    db
}

#[test]
fn next_write_stops_the_database_when_any_file_that_it_needs_is_deleted_or_replaced() {
    let root = tempfile::tempdir().unwrap();
    let names = |dir: &Path| {
        let all = files(dir).into_keys();
        Vec::from_iter(all.filter(|path| !path.ends_with("EVENTS")))
    };
    let model = root.path().join("model");
    let db = reopened(&model, Db::options());
    let count = names(&model).len();
    assert!(count >= 12, "{:?}", names(&model));
    drop(db);
    let cases = (0..2 * count).map(|case| {
        let (dir, (failed, failure)) = (root.path().join(case.to_string()), mpsc::channel());
        let report = move |cause: &str| failed.send(cause.to_owned()).unwrap();
        let db = reopened(&dir, Db::options().on_failure(report));
        let file = names(&dir).swap_remove(case / 2);
        if case % 2 == 0 {
            fs::remove_file(&file).unwrap();
        } else {
            fs::copy(&file, dir.join("copy")).unwrap();
            fs::rename(dir.join("copy"), &file).unwrap();
        }
        (db, file, failure)
    });
    let cases = Vec::from_iter(cases);
    std::thread::sleep(Duration::from_secs(1));
    for (db, file, failure) in cases {
        assert_eq!(db.put("a", "").unwrap_err().kind(), ErrorKind::Failed);
        let cause = failure.recv_timeout(Duration::from_secs(30));
        let name = file.strip_prefix(root.path()).unwrap().to_str().unwrap();
        assert!(
            cause.as_ref().is_ok_and(|it| it.contains(name)),
            "{name}: {cause:?}"
        );
    }
}

#[test]
fn close_reports_a_segment_that_was_just_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let db = reopened(dir.path(), Db::options());
    let is_segment = |path: &PathBuf| path.extension().is_some_and(|kind| kind == "seg");
    let newest = files(dir.path()).into_keys().rfind(is_segment);
    fs::remove_file(newest.unwrap()).unwrap();
    let error = db.close().unwrap_err().to_string();
    assert!(error.contains(".seg was deleted"), "{error}");
}

#[test]
fn database_outlives_the_path_that_led_to_it_and_its_optional_files() {
    let root = tempfile::tempdir().unwrap();
    let [data, release] = ["data", "release"].map(|name| root.path().join(name));
    for way in ["link", "../data"] {
        fs::create_dir_all(&data).unwrap();
        fs::create_dir(&release).unwrap();
        std::os::unix::fs::symlink(&data, release.join("link")).unwrap();
        Db::open(&data).unwrap().put("first", "").unwrap();
        let db = Db::open(release.join(way)).unwrap();
        fs::remove_dir_all(&release).unwrap();
        fs::remove_file(data.join("EVENTS")).unwrap();
        db.put(way, "1").unwrap();
        db.shrink().unwrap();
        // A close checks the files too.
        db.close().unwrap();
        assert!(Db::open(&data).unwrap().get(way).unwrap().is_some());
    }
}

/// systemd-tmpfiles skips a directory on which it cannot get an exclusive lock.
#[test]
fn directory_is_locked_while_it_is_open() {
    let dir = tempfile::tempdir().unwrap();
    let db = Db::open(dir.path()).unwrap();
    let locked = fs::File::open(dir.path()).unwrap().try_lock();
    assert!(matches!(locked, Err(fs::TryLockError::WouldBlock)));
    db.close().unwrap();
}
