//! What an open, a close and an engine without work cost: syncs, changes of files, descriptors and threads.

use std::io;
use std::sync::atomic::AtomicUsize;

use raft_log::vfs::sim::CrashKind;
use raft_log::vfs::{Hooks, OpenMode, VfsFile};

use super::crash::{KINDS, Stored, crashed};
use super::damage::path_of;
use super::*;
use crate::conformance::{GROUP, batch, delete, mark, put};

#[derive(Debug, Default)]
struct Counts {
    /// Calls that change the disk or sync it, and files that were opened for that.
    changes: AtomicUsize,
    syncs: AtomicUsize,
    descriptors: AtomicUsize,
}

#[derive(Clone, Debug)]
struct Counting(SharedVfs, Arc<Counts>);

impl Counting {
    fn change(&self, is_sync: bool) {
        self.1.changes.fetch_add(1, Relaxed);
        self.1.syncs.fetch_add(is_sync.into(), Relaxed);
    }
}

impl Hooks for Counting {
    fn inner(&self) -> &dyn Vfs {
        &*self.0
    }

    fn on_open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn VfsFile>> {
        if mode != OpenMode::Read {
            self.change(false);
        }
        let file = self.0.open(path, mode)?;
        self.1.descriptors.fetch_add(1, Relaxed);
        Ok(file)
    }

    fn on_close(&self, _: &Path) {
        self.1.descriptors.fetch_sub(1, Relaxed);
    }

    fn on_remove(&self, _: &Path) {
        self.change(false);
    }

    fn on_create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.change(true);
        self.0.create_dir_all(path)
    }

    fn on_sync_dir(&self, path: &Path) -> io::Result<()> {
        self.change(true);
        self.0.sync_dir(path)
    }

    fn on_sync(&self, file: &dyn VfsFile, _: &Path) -> io::Result<()> {
        self.change(true);
        file.sync_data()
    }
}

fn durable() -> LsmOptions {
    LsmOptions {
        is_durable: true,
        ..LsmOptions::default()
    }
}

fn open_counted(fs: &SimFs) -> (LsmEngine, Arc<Counts>) {
    let counts = Arc::new(Counts::default());
    let vfs = Arc::new(Counting(fs.shared(), Arc::clone(&counts)));
    let engine = LsmEngine::open_in(vfs, Path::new(DIR), durable(), &mut || Ok(()));
    (engine.unwrap(), counts)
}

/// A closed engine whose key `a` has a value of this length.
fn closed(bytes: usize) -> SimFs {
    let fs = SimFs::new(1);
    let engine = open(&fs, LsmOptions::default()).unwrap();
    (engine.write(batch(1, [put("a", &"x".repeat(bytes))]))).unwrap();
    engine.close().unwrap();
    fs
}

/// The thread's function holds a reference from before the thread starts until it ends.
fn has_thread(engine: &LsmEngine) -> bool {
    matches!(&engine.driver, Driver::Thread(thread) if Arc::strong_count(thread) > 1)
}

#[expect(clippy::disallowed_methods, reason = "the test polls another thread")]
fn wait_until(condition: impl Fn() -> bool) {
    let poll = |_| {
        std::thread::sleep(Duration::from_millis(5));
        condition()
    };
    assert!((0..12_000).any(poll));
}

#[test]
fn creation_syncs_each_file_and_directory_once() {
    let fs = SimFs::new(1);
    let (engine, counts) = open_counted(&fs);
    // The new directories, the edits, `ROOT`, `version`, and the two directories of these files.
    assert_eq!(counts.syncs.load(Relaxed), 6);
    assert!(!has_thread(&engine));
    assert_eq!(counts.descriptors.load(Relaxed), 0);
    let (_, counts) = open_counted(&crashed(&fs, CrashKind::Power, 1));
    assert_eq!(counts.changes.load(Relaxed), 0);
}

#[test]
fn durable_open_with_reads_and_few_writes_changes_no_file_and_starts_no_thread() {
    let fs = closed(2 << 20);
    for writes in [0, 100, 0] {
        let (engine, counts) = open_counted(&fs);
        engine.verify_suspects().unwrap();
        assert_eq!(counts.descriptors.load(Relaxed), 0);
        assert_eq!(engine.durable_index(GROUP), Index(1));
        assert!(engine.get(b"a").unwrap().is_some() && engine.get(b"b").unwrap().is_none());
        for index in 0..writes {
            engine.write(batch(2 + index, [put("b", "1")])).unwrap();
        }
        assert!(!has_thread(&engine));
        match writes {
            0 => engine.close().unwrap(),
            _ => engine.close_without_flush().unwrap(),
        }
        assert!(engine.write(batch(200, [])).is_err());
        assert_eq!(counts.changes.load(Relaxed), 0);
    }
}

#[test]
fn writes_that_are_large_or_free_space_start_the_thread() {
    let large = put("b", &"x".repeat(100_000));
    for rows in [vec![large], vec![delete("a")], vec![]] {
        let (engine, _) = open_counted(&closed(2 << 20));
        let (changes, mark) = (rows.into_iter().collect(), Some(mark(GROUP, 2)));
        engine.write(EngineBatch { changes, mark }).unwrap();
        assert!(has_thread(&engine));
    }
}

#[test]
fn durable_open_heals_root_and_leaves_unused_files_to_the_first_write() {
    let fs = closed(1);
    let whole = fs.read_file(path_of("ROOT")).unwrap();
    fs.corrupt(path_of("ROOT"), 10, 1).unwrap();
    open_counted(&fs);
    assert!(fs.read_file(path_of("ROOT")).unwrap() == whole);

    let unused = [path_of("77.tab"), Path::new(DIR).join("current")];
    (unused.iter()).for_each(|path| fs.write_file(path, b"x").unwrap());
    let (engine, counts) = open_counted(&fs);
    assert_eq!(counts.changes.load(Relaxed), 0);
    engine.write(batch(2, [put("b", "1")])).unwrap();
    wait_until(|| unused.iter().all(|path| fs.file_len(path).is_err()));
}

#[test]
fn crash_in_the_first_flush_after_a_durable_open_leaves_a_whole_batch() {
    let fs = closed(1);
    let engine = open(&fs, durable()).unwrap();
    let before = Stored::of(&engine).unwrap();
    fs.keep_images();
    engine.write(batch(2, [put("b", "1")])).unwrap();
    engine.persist().unwrap();
    let after = Stored::of(&engine).unwrap();
    let recover = |fs: &SimFs, kind, seed| {
        Stored::of(&open(&crashed(fs, kind, seed), small()).unwrap()).unwrap()
    };
    for (image, seed) in fs.take_images().iter().zip(0..) {
        for kind in KINDS {
            assert!([&before, &after].contains(&&recover(image, kind, seed)));
        }
    }
    assert_eq!(recover(&fs, CrashKind::Power, 0), after);
}

#[test]
fn manifest_that_was_truncated_while_closed_is_written_again() {
    let fs = closed(1);
    let engine = open(&fs, durable()).unwrap();
    let edits = names(&fs).into_iter().find(|name| name.ends_with(".edits"));
    fs.write_file(path_of(&edits.unwrap()), b"").unwrap();
    engine.write(batch(2, [put("b", "1")])).unwrap();
    engine.persist().unwrap();
    let again = open(&crashed(&fs, CrashKind::Power, 1), small()).unwrap();
    assert_eq!(Stored::of(&again).unwrap(), Stored::of(&engine).unwrap());
}

#[test]
fn thread_ends_beside_a_snapshot_and_returns_to_remove_its_tables() {
    let fs = closed(1);
    let (engine, counts) = open_counted(&fs);
    let tables = || {
        names(&fs)
            .iter()
            .filter(|name| name.ends_with(".tab"))
            .count()
    };
    let snapshot = engine.snapshot();
    assert!(snapshot.get(b"a").unwrap().is_some());
    engine.write(batch(2, [put("b", "1")])).unwrap();
    engine.drop_range(b"a", b"b").unwrap();
    wait_until(|| !has_thread(&engine) && counts.descriptors.load(Relaxed) == 0);
    assert_eq!(tables(), 2);
    drop(snapshot);
    wait_until(|| tables() == 1 && !has_thread(&engine));
}

#[test]
fn engine_of_a_server_keeps_its_tables_open_when_the_thread_ends() {
    let fs = closed(1);
    let options = LsmOptions {
        keeps_tables_open: true,
        ..durable()
    };
    let counts = Arc::new(Counts::default());
    let vfs = Arc::new(Counting(fs.shared(), Arc::clone(&counts)));
    let engine = LsmEngine::open_in(vfs, Path::new(DIR), options, &mut || Ok(())).unwrap();
    assert!(engine.get(b"a").unwrap().is_some());
    engine.shared.files.signal.notify();
    assert!(has_thread(&engine));
    wait_until(|| !has_thread(&engine));
    assert_eq!(counts.descriptors.load(Relaxed), 1);
}
