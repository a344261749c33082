//! The first failed sync of a store, of whatever file or directory, is the last that it makes.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use raft_log::snapshot::{Compression, SnapshotError, SnapshotStore};
use raft_log::vfs::sim::Fault;
use raft_log::vfs::{Hooks, SharedVfs, SimFs, Vfs, VfsFile};
use raft_log::{GroupId, IoMode, Log, SnapshotRef};

use super::common::*;

/// Counts syncs, and fails one of them.
#[derive(Debug)]
struct Syncs {
    inner: SimFs,
    fails: u64,
    count: AtomicU64,
    /// What was synced when it failed.
    failed: Mutex<Option<String>>,
}

impl Syncs {
    fn note(&self, what: &Path) -> io::Result<()> {
        if self.count.fetch_add(1, Relaxed) != self.fails {
            return Ok(());
        }
        *self.failed.lock().unwrap() = Some(what.display().to_string());
        Err(io::Error::other("the disk is broken"))
    }

    fn failed(&self) -> Option<String> {
        self.failed.lock().unwrap().clone()
    }
}

#[derive(Clone, Debug)]
struct Watched(Arc<Syncs>);

impl Hooks for Watched {
    fn inner(&self) -> &dyn Vfs {
        &self.0.inner
    }

    fn on_create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.0.note(path)?;
        self.0.inner.create_dir_all(path)
    }

    fn on_sync_dir(&self, path: &Path) -> io::Result<()> {
        self.0.note(path)?;
        self.0.inner.sync_dir(path)
    }

    fn on_sync(&self, file: &dyn VfsFile, path: &Path) -> io::Result<()> {
        self.0.note(path)?;
        file.sync_data()
    }
}

/// The oldest snapshot, if an earlier failure has left one.
fn oldest(store: &SnapshotStore) -> Result<Option<SnapshotRef>, SnapshotError> {
    store
        .list()?
        .into_iter()
        .next()
        .map(|file| file.state)
        .transpose()
}

fn snapshot_of_nobody() -> SnapshotRef {
    let fs = SimFs::new(1);
    write(&open(&fs).unwrap(), 77, b"nobody").unwrap()
}

type Step = fn(&SnapshotStore, &Log) -> Result<(), SnapshotError>;

/// Everything that changes a store. The numbers of snapshots follow from the order: 1, 2, 3 and so on.
const STEPS: [(&str, Step); 9] = [
    ("first install", |store, log| {
        install(store, log, 1, b"x").map(drop)
    }),
    ("install of several syncs", |store, log| {
        install(store, log, 2, &content(10_000)).map(drop)
    }),
    ("install that removes the oldest", |store, log| {
        install(store, log, 3, b"z").map(drop)
    }),
    ("receive that is given up", |store, _| {
        let (manifest, chunks) = offer(&peer(64, Compression::None), 6, b"given up");
        let mut receiver = store.receive(manifest, CREATION)?;
        receiver.push(0, &chunks[0])?;
        receiver.abort()
    }),
    ("receive", |store, log| {
        let (manifest, chunks) = offer(&peer(1000, Compression::Lz4), 5, &content(9_000));
        let mut receiver = store.receive(manifest, CREATION)?;
        push_rest(&mut receiver, &chunks)?;
        let installed = store.install(log, receiver.finish()?)?;
        installed.retention
    }),
    ("install while the oldest is read", |store, log| {
        let Some(oldest) = oldest(store)? else {
            return install(store, log, 7, b"y").map(drop);
        };
        let reader = store.open_snapshot(GROUP, &oldest)?;
        install(store, log, 7, b"y")?;
        drop(reader);
        Ok(())
    }),
    ("removal", |store, _| {
        let any = oldest(store)?.unwrap_or_else(snapshot_of_nobody);
        store.remove(GROUP, &any)
    }),
    ("start", |store, log| {
        let _orphan = make(store, meta(8), b"orphan")?.keep();
        store.recover(log).map(drop)
    }),
    ("removal of a group", |store, _| {
        let mut other = meta(1);
        other.group = GroupId(8);
        let _kept = make(store, other, b"other")?.keep();
        store.remove_group(GroupId(8))
    }),
];

/// True while some sync was left to fail.
fn fail_one(fails: u64, io: IoMode) -> bool {
    let fs = SimFs::new(fails);
    let log = log_with_entries(&fs, 20);
    let watched = Watched(Arc::new(Syncs {
        inner: fs.clone(),
        fails,
        count: AtomicU64::new(0),
        failed: Mutex::default(),
    }));
    let shared: SharedVfs = Arc::new(watched.clone());
    let mut options = coarse_options();
    options.io = io;
    let store = match SnapshotStore::open_with(shared, options) {
        Ok(store) => store,
        Err(error) => {
            assert!(error.to_string().contains("the disk is broken"), "{error}");
            assert_eq!(watched.0.count.load(Relaxed), fails + 1);
            return true;
        }
    };
    for (name, step) in STEPS {
        let before = watched.0.failed();
        let outcome = step(&store, &log);
        let place = format!("sync {fails} on {io:?}, step {name:?}: {outcome:?}");
        let Some(culprit) = watched.0.failed() else {
            outcome.expect(name);
            continue;
        };
        match outcome {
            // Whoever lets a file go last has nobody to tell; the store knows.
            Ok(()) => assert!(before.is_none() && name.contains("read"), "{place}"),
            Err(error) => {
                let text = error.to_string();
                assert!(text.contains("the disk is broken"), "{place}");
                assert!(text.contains(&culprit), "{place}, not {culprit}");
                let latched = matches!(error, SnapshotError::Failed { .. });
                assert!(before.is_none() || latched, "{place}");
            }
        }
    }
    let Some(culprit) = watched.0.failed() else {
        return false;
    };
    assert_eq!(watched.0.count.load(Relaxed), fails + 1, "synced {culprit}");
    let refused = store.create(meta(9)).unwrap_err();
    assert!(matches!(refused, SnapshotError::Failed { .. }), "{refused}");
    // What the log refers to is still read.
    if let Some(snapshot) = log.group(GROUP).unwrap().snapshot {
        store.verify(GROUP, &snapshot).unwrap();
        assert!(store.send(GROUP, &snapshot).unwrap().next_chunk().is_ok());
        assert!(!store.list().unwrap().is_empty());
    }
    true
}

#[test]
fn store_after_any_failed_sync_makes_no_other_and_names_the_first_cause() {
    for io in [IoMode::Inline, IoMode::Thread] {
        let mut syncs = 0;
        while fail_one(syncs, io) {
            syncs += 1;
        }
        // Each step syncs a file, a directory or both at least once.
        assert!(syncs > 2 * STEPS.len() as u64, "{syncs}");
    }
}

#[test]
fn store_after_a_failed_write_or_a_full_disk_goes_on() {
    let fs = SimFs::new(1);
    let store = open(&fs).unwrap();
    write(&store, 1, b"x").unwrap();
    fs.fail_next(Fault::Write);
    write(&store, 2, b"x").unwrap_err();
    fs.set_capacity(Some(0));
    write(&store, 2, b"x").unwrap_err();
    fs.set_capacity(None);
    write(&store, 2, b"x").unwrap();
}

/// The next call would find the directory, and hear from its sync that all is well.
#[test]
fn directory_of_a_group_whose_name_finds_no_space_at_its_sync_ends_the_store() {
    let mut made = 0;
    for nth in 0..4 {
        let fs = SimFs::new(1);
        let store = open(&fs).unwrap();
        fs.fail_with(raft_log::vfs::os::NO_SPACE);
        fs.fail_nth(Fault::SyncDir, nth);
        write(&store, 1, b"x").unwrap_err();
        if fs.list(GROUP_DIR.as_ref()).is_ok() {
            made += 1;
            let error = write(&store, 1, b"x").unwrap_err();
            assert!(matches!(error, SnapshotError::Failed { .. }), "{error}");
        }
    }
    assert_eq!(made, 2, "after its own making, and that of the file");
}

#[test]
fn snapshot_whose_name_cannot_be_synced_for_want_of_a_descriptor_is_removed() {
    let fs = SimFs::new(1);
    let store = open(&fs).unwrap();
    let first = write(&store, 1, b"x").unwrap();
    let mut writer = store.create(meta(2)).unwrap();
    io::Write::write_all(&mut writer, b"y").unwrap();
    fs.set_out_of_files(true);
    writer.finish().unwrap_err();
    fs.set_out_of_files(false);
    let files = store.list().unwrap();
    assert_eq!(files.len(), 1, "{files:?}");
    store.verify(GROUP, &first).unwrap();
    write(&store, 2, b"y").unwrap();
}
