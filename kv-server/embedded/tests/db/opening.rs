//! The one owner of a directory, and the files after an open that was refused.

use std::fs;
use std::io::{BufRead, BufReader};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::thread;
use std::time::Duration;

use flotilla::{Db, ErrorKind};

use super::{all, child_dir, run_child};

#[test]
fn open_while_open_says_who() {
    if let Some(dir) = child_dir() {
        let _db = Db::open(dir).unwrap();
        println!("open");
        // Until this process is killed, or its starter has gone.
        let _ = std::io::stdin().read_line(&mut String::new());
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let db = Db::open(dir.path()).unwrap();
    db.put("a", "1").unwrap();
    let refused = Db::open(dir.path()).unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::InUse);
    assert!(refused.to_string().contains("already open"), "{refused}");
    assert!(!refused.to_string().contains("--"), "{refused}");
    drop(db);

    let mut other = run_child("opening::open_while_open_says_who", dir.path());
    let mut lines = BufReader::new(other.stdout.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().ends_with("open")));
    assert_eq!(Db::open(dir.path()).unwrap_err().kind(), ErrorKind::InUse);
    let waiting = {
        let dir = dir.path().to_owned();
        let options = Db::options().wait_for_lock(Duration::from_secs(60));
        thread::spawn(move || options.open(dir).unwrap())
    };
    other.kill().unwrap();
    other.wait().unwrap();
    let db = waiting.join().unwrap();
    assert_eq!(all(&db), [("a".to_owned(), "1".to_owned())]);
}

#[test]
fn open_after_drop_succeeds() {
    let dir = tempfile::tempdir().unwrap();
    for n in 0..5 {
        let db = Db::open(dir.path()).unwrap();
        assert_eq!(db.count(..).unwrap(), n);
        let (clone, mut watch) = (db.clone(), db.watch(..).unwrap());
        db.put(n.to_string(), "").unwrap();
        drop(db);
        assert_eq!(Db::open(dir.path()).unwrap_err().kind(), ErrorKind::InUse);
        let snapshot = clone.snapshot().unwrap();
        drop(clone);
        assert_eq!(
            snapshot.count(..).unwrap(),
            n + 1,
            "a snapshot keeps it open"
        );
        drop(snapshot);
        assert!(
            watch.next().is_some() && watch.next().is_none(),
            "a watch does not"
        );
    }
}

#[test]
fn open_after_a_panic_succeeds() {
    let dir = tempfile::tempdir().unwrap();
    let panicked = catch_unwind(AssertUnwindSafe(|| {
        let db = Db::open(dir.path()).unwrap();
        db.put("a", "1").unwrap();
        db.transact(|txn| -> flotilla::Result<()> {
            txn.put("b", "2");
            panic!("in the program")
        })
        .unwrap();
    }));
    assert!(panicked.is_err());
    let db = Db::open(dir.path()).unwrap();
    assert_eq!(all(&db), [("a".to_owned(), "1".to_owned())]);
}

#[test]
fn closed_database_says_so_to_all_handles() {
    let dir = tempfile::tempdir().unwrap();
    let db = Db::open(dir.path()).unwrap();
    db.put("a", "0").unwrap();
    let (clone, snapshot) = (db.clone(), db.snapshot().unwrap());
    let (mut range, mut history) = (db.range(..), db.history(.., 1));
    db.close().unwrap();
    for error in [
        range.next().unwrap().unwrap_err(),
        history.next().unwrap().unwrap_err(),
        clone.get("a").unwrap_err(),
        clone.put("a", "1").unwrap_err(),
        clone.submit(flotilla::Batch::new()).wait().unwrap_err(),
        clone.keyspace("other").unwrap_err(),
        clone.range(..).next().unwrap().unwrap_err(),
        snapshot.get("a").unwrap_err(),
    ] {
        assert_eq!(error.kind(), ErrorKind::Closed, "{error}");
    }
    assert!(range.next().is_none() && history.next().is_none());
    Db::open(dir.path()).unwrap().put("a", "1").unwrap();
}

/// Names and contents of all files below a directory.
fn files(dir: &Path) -> Vec<(std::path::PathBuf, Vec<u8>)> {
    let mut found = Vec::new();
    let mut dirs = vec![dir.to_owned()];
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            match path.is_dir() {
                true => dirs.push(path),
                false => found.push((path.clone(), fs::read(path).unwrap())),
            }
        }
    }
    found.sort();
    found
}

#[test]
fn open_that_is_refused_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let missing = dir.path().join("missing");
    let refused = Db::options().create(false).open(&missing).unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Missing, "{refused}");
    assert!(!missing.exists());

    let damaged = dir.path().join("damaged");
    Db::open(&damaged).unwrap().put("a", "1").unwrap();
    let identity = damaged.join("IDENTITY");
    let mut content = fs::read(&identity).unwrap();
    content[30] ^= 1;
    fs::write(&identity, content).unwrap();
    let before = files(&damaged);
    assert_eq!(Db::open(&damaged).unwrap_err().kind(), ErrorKind::Damaged);
    assert!(files(&damaged) == before);

    // Without its identity it is no new database, and keeps what it was told to keep.
    fs::remove_file(&identity).unwrap();
    let before = files(&damaged);
    assert_eq!(Db::open(&damaged).unwrap_err().kind(), ErrorKind::Damaged);
    assert!(files(&damaged) == before);
}

#[test]
fn wrong_calls_say_what_to_change() {
    let dir = tempfile::tempdir().unwrap();
    let db = Db::options()
        .batch_bytes_max(1_000)
        .open(dir.path())
        .unwrap();
    let long = vec![b'a'; 40_000];
    for error in [
        db.put("", "1").unwrap_err(),
        db.delete("").unwrap_err(),
        db.put(&long, "1").unwrap_err(),
        db.at(99).unwrap_err(),
        db.keyspace("No Name").unwrap_err(),
    ] {
        assert_eq!(error.kind(), ErrorKind::Invalid, "{error}");
        assert!(!error.is_retryable());
    }
    assert_eq!(
        db.put("a", vec![0; 1_001]).unwrap_err().kind(),
        ErrorKind::TooLarge
    );
    let mut batch = flotilla::Batch::new();
    batch.put("a", vec![0; 1_001]);
    assert_eq!(db.write(batch).unwrap_err().kind(), ErrorKind::TooLarge);
    assert_eq!(db.count(..).unwrap(), 0);
}

#[test]
fn directory_dropped_on_a_thread_named_like_ours_opens_again() {
    let dir = tempfile::tempdir().unwrap();
    let reopen = move || {
        for round in 0..3 {
            let db = Db::open(dir.path()).unwrap();
            db.put("round", [round]).unwrap();
        }
        Db::open(dir.path()).unwrap().close().unwrap();
    };
    let thread = std::thread::Builder::new().name("flotilla-worker".to_owned());
    thread.spawn(reopen).unwrap().join().unwrap();
}

/// Wherever the damage is, a read-only open or a read reports it as such, and at most the second open for writing has all data again.
#[test]
fn damaged_table_is_reported_as_damage_and_then_rebuilt() {
    let read = |db: Db| {
        db.range(..)
            .try_fold(0, |count, entry| entry.map(|_| count + 1))
    };
    // None truncates the table, which the open notices. Only a read notices a byte in the middle.
    for flipped in [None, Some(100_000)] {
        let dir = tempfile::tempdir().unwrap();
        let db = Db::open(dir.path()).unwrap();
        db.load((0..500).map(|number| (format!("key-{number}"), "v".repeat(500))))
            .unwrap();
        db.close().unwrap();
        let files = fs::read_dir(dir.path().join("engine/4")).unwrap();
        let tables = files
            .map(|file| file.unwrap().path())
            .filter(|path| path.extension() == Some("tab".as_ref()));
        let table = tables
            .max_by_key(|path| fs::metadata(path).unwrap().len())
            .unwrap();
        let mut bytes = fs::read(&table).unwrap();
        match flipped {
            Some(at) => bytes[at] ^= 1,
            None => bytes.truncate(1000),
        }
        fs::write(&table, bytes).unwrap();

        let read_only = Db::options().read_only(true).open(dir.path());
        assert_eq!(
            read_only.and_then(read).unwrap_err().kind(),
            ErrorKind::Damaged
        );
        if flipped.is_some() {
            let error = read(Db::open(dir.path()).unwrap()).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Damaged, "{error}");
        }
        assert_eq!(read(Db::open(dir.path()).unwrap()).unwrap(), 500);
    }
}

#[cfg(target_os = "linux")]
mod permissions {
    use std::os::unix::fs::PermissionsExt;

    use rustix::thread::{CapabilitySet, capabilities, set_capabilities};

    use super::*;

    /// Runs on a thread that the modes of files hold for, also in a process of root. Threads that it starts are like it.
    fn without_privileges<T: Send>(work: impl FnOnce() -> T + Send) -> T {
        let unprivileged = || {
            let mut sets = capabilities(None).unwrap();
            sets.effective = CapabilitySet::empty();
            set_capabilities(None, sets).unwrap();
            work()
        };
        thread::scope(|scope| scope.spawn(unprivileged).join().unwrap())
    }

    /// A path with all that is below it.
    fn tree(path: &Path) -> Vec<std::path::PathBuf> {
        let below = fs::read_dir(path).into_iter().flatten();
        let below = below.flat_map(|entry| tree(&entry.unwrap().path()));
        [path.to_owned()].into_iter().chain(below).collect()
    }

    fn set_modes(paths: &[std::path::PathBuf], mode: u32) {
        for path in paths {
            fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
        }
    }

    #[test]
    fn open_without_the_right_to_write_changes_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let (used, empty) = (dir.path().join("used"), dir.path().join("empty"));
        Db::open(&used).unwrap().put("a", "1").unwrap();
        fs::create_dir(&empty).unwrap();
        let content = || (tree(dir.path()), files(dir.path()));
        let before = content();
        for (case, opened, protected) in [
            ("all of it", used.clone(), tree(&used)),
            ("its top alone", used.clone(), vec![used.clone()]),
            ("an empty one", empty.clone(), vec![empty.clone()]),
            ("above a new one", empty.join("new"), vec![empty.clone()]),
        ] {
            set_modes(&protected, 0o555);
            let refused = without_privileges(|| Db::open(&opened).map(drop));
            set_modes(&protected, 0o700);
            let refused = refused.expect_err(case);
            assert_eq!(refused.kind(), ErrorKind::Failed, "{case}: {refused}");
            let text = refused.to_string();
            assert!(text.contains(opened.to_str().unwrap()), "{case}: {text}");
            assert!(text.contains("Permission denied"), "{case}: {text}");
            assert!(content() == before, "{case}: {text}");
        }
        let db = without_privileges(|| Db::open(&used)).unwrap();
        assert_eq!(all(&db), [("a".to_owned(), "1".to_owned())]);
    }
}

#[test]
fn paths_may_have_spaces_other_scripts_and_any_length() {
    let root = tempfile::tempdir().unwrap();
    let long = "a long name with spaces ".repeat(5) + "and an end";
    for name in ["my data", "données/данные/数据", &[&*long; 3].join("/")] {
        let dir = root.path().join(name);
        let db = Db::open(dir.join("first")).unwrap();
        db.put("a", "1").unwrap();
        db.backup_all(dir.join("archive")).unwrap();
        db.close().unwrap();
        Db::restore_all(dir.join("archive"), dir.join("second")).unwrap();
        for name in ["first", "second"] {
            assert_eq!(all(&Db::open(dir.join(name)).unwrap()).len(), 1);
        }
    }
}

#[test]
fn handles_of_a_closed_database_do_not_obstruct_its_next_owner() {
    let root = tempfile::tempdir().unwrap();
    let (dir, moved) = (root.path().join("first"), root.path().join("second"));
    let mut closed = Vec::new();
    for is_read_only in [false, true, false, true] {
        let db = Db::options().read_only(is_read_only).open(&dir).unwrap();
        assert_eq!(db.put("a", "1").is_err(), is_read_only);
        assert_eq!(all(&db).len(), 1);
        closed.push((db.snapshot().unwrap(), db.clone()));
        db.close().unwrap();
    }
    fs::rename(&dir, &moved).unwrap();
    fs::remove_dir_all(&moved).unwrap();
}

#[cfg(windows)]
#[test]
fn old_files_that_another_program_holds_stop_nothing_and_live_ones_cannot_be_deleted() {
    use std::os::windows::fs::OpenOptionsExt;
    let dir = tempfile::tempdir().unwrap();
    let db = Db::options()
        .history(flotilla::Keep::None)
        .open(&dir)
        .unwrap();
    let paths = |extension: &str| {
        let entries = ["log", "engine/4"].map(|name| fs::read_dir(dir.path().join(name)).unwrap());
        let paths = entries
            .into_iter()
            .flatten()
            .map(|entry| entry.unwrap().path());
        Vec::from_iter(paths.filter(|path| path.extension().is_some_and(|own| own == extension)))
    };
    let rewrite = |value| {
        db.put("a", [value; 2_000]).unwrap();
        db.shrink().unwrap();
    };
    rewrite(0);
    let (old, mut options) = (
        [paths("seg"), paths("tab")].concat(),
        fs::OpenOptions::new(),
    );
    assert!(fs::remove_file(&old[0]).is_err());
    options.read(true).share_mode(3);
    let held: Vec<_> = old.iter().map(|path| options.open(path).unwrap()).collect();
    (1..3).for_each(rewrite);
    drop(held);
    (3..5).for_each(rewrite);
    assert!(!old[0].exists());
    assert_eq!(db.get("a").unwrap().unwrap()[0], 4);
}

/// As a virus scanner does, a thread opens each file of the directory for a moment, and shares it only for reading and writing.
#[cfg(windows)]
#[test]
fn files_that_another_program_holds_for_a_moment_are_waited_for() {
    use std::os::windows::fs::OpenOptionsExt;
    let dir = tempfile::tempdir().unwrap();
    Db::open(&dir).unwrap().put("a", "1").unwrap();
    for name in ["IDENTITY", "PEERS", "log/MANIFEST", "log/votes"] {
        for share_mode in [0, 3] {
            let mut options = fs::OpenOptions::new();
            let held = options
                .read(true)
                .share_mode(share_mode)
                .open(dir.path().join(name))
                .unwrap();
            thread::scope(|threads| {
                threads.spawn(|| {
                    thread::sleep(Duration::from_millis(400));
                    drop(held);
                });
                assert_eq!(all(&Db::open(&dir).unwrap()).len(), 1, "{name}");
            });
        }
    }
}
