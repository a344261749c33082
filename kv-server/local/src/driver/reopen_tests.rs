//! The creation, the clean close and the open after it, under failed calls and power losses.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use flotilla_engine::lsm::{LsmEngine, LsmOptions};
use flotilla_proto::command::{Command, command::Op};
use flotilla_proto::etcdserverpb::PutRequest;
use prost::Message;
use raft_log::vfs::sim::{CrashKind, Fault};
use raft_log::vfs::{Hooks, OpenMode, SimFs, Vfs, VfsFile};

use super::Local;
use crate::config::{Config, DATA_GROUP, Observers};
use crate::directory::Opening;
use crate::membership::levels::Level;

type Outcome<T> = Result<T, Box<dyn std::error::Error>>;

fn config(dir: impl AsRef<Path>) -> Config {
    Config {
        alone: true,
        ..Config::new(dir.as_ref())
    }
}

fn open_with(config: &Config) -> Outcome<Arc<Local>> {
    Ok(Local::open(
        config,
        Box::new(|_| ()),
        &Observers::default(),
    )?)
}

/// The engine is new each time, on a disk of its own, so the state shows what the log has.
fn open(fs: &SimFs, dir: &str) -> Outcome<Arc<Local>> {
    let engine = LsmEngine::open_stepped(
        SimFs::new(1).shared(),
        Path::new("/engine"),
        LsmOptions::default(),
    )?;
    open_with(&Config {
        simulated: Some((fs.shared(), Arc::new(engine))),
        ..config(dir)
    })
}

fn put(local: &Local, bytes: usize) -> Outcome<i64> {
    let put = PutRequest {
        key: "key".into(),
        value: vec![7; bytes].into(),
        ..PutRequest::default()
    };
    local.commit(
        DATA_GROUP,
        &Command::from(Op::Put(put)).encode_to_vec().into(),
    )??;
    Ok(revision(local))
}

fn revision(local: &Local) -> i64 {
    local.default_keyspace().keyspace().store.revision()
}

fn is_resumed(local: &Local) -> bool {
    matches!(local.dir().opening, Opening::Resumed)
}

/// Opens, writes and closes, and notes the last revision that was acknowledged.
fn run(fs: &SimFs, dir: &str, puts: usize, acked: &mut i64) -> Outcome<()> {
    let local = open(fs, dir)?;
    let written = (0..puts).try_for_each(|_| put(&local, 1_000).map(|revision| *acked = revision));
    local.close()?;
    written
}

fn survives_power_loss(fs: &SimFs, dir: &str, acked: i64) {
    for seed in 0..5 {
        let fs = fs.fork(seed);
        fs.crash(CrashKind::Power);
        let local = open(&fs, dir).unwrap();
        assert!(revision(&local) >= acked);
        local.close().unwrap();
    }
}

/// As `cp -r`, which syncs nothing.
fn copy(fs: &SimFs, from: &Path, to: &Path) {
    let Ok(names) = fs.list(from) else {
        let file = fs.open(to, OpenMode::CreateNew).unwrap();
        return file.write_all_at(&fs.read_file(from).unwrap(), 0).unwrap();
    };
    fs.create_dir(to).unwrap();
    (names.iter()).for_each(|name| copy(fs, &from.join(name), &to.join(name)));
}

#[test]
fn open_after_a_clean_close_changes_nothing_and_continues_the_term() {
    let (fs, mut acked) = (SimFs::new(1), 0);
    for puts in [0, 1, 20, 1] {
        run(&fs, "/db", puts, &mut acked).unwrap();
        let before = fs.op_count();
        let local = open(&fs, "/db").unwrap();
        assert!(is_resumed(&local) && revision(&local) >= acked);
        let (dir, info) = (local.dir(), local.dir().log.group(DATA_GROUP).unwrap());
        assert_eq!(
            (dir.identity.boot, info.last_term.0, dir.peers.level()),
            (1, 1, Level::NEWEST)
        );
        local.close().unwrap();
        assert_eq!(fs.op_count(), before);
    }
}

#[test]
fn failed_call_then_a_put_in_the_directory_or_its_copy_survives_a_power_loss() {
    // A creation, a run that stays in its segment, and one that leaves it.
    for (runs_before, puts) in [(0, 1), (1, 1), (1, 9)] {
        for fault in [Fault::Sync, Fault::SyncDir, Fault::Write] {
            for pass in 0.. {
                let (fs, mut acked) = (SimFs::new(1), 0);
                (0..runs_before).for_each(|_| run(&fs, "/db", 1, &mut acked).unwrap());
                // A name whose sync has failed cannot be written again.
                fs.create_dir_all(Path::new("/db")).unwrap();
                fs.fail_nth(fault, pass);
                drop(run(&fs, "/db", puts, &mut acked));
                if fs.planned(fault) > 0 {
                    break;
                }
                survives_power_loss(&fs, "/db", acked);
                copy(&fs, Path::new("/db"), Path::new("/copy"));
                for dir in ["/copy", "/db"] {
                    let mut acked = acked;
                    run(&fs, dir, 1, &mut acked).unwrap();
                    survives_power_loss(&fs, dir, acked);
                }
            }
        }
    }
}

#[test]
fn crash_at_any_call_of_a_creation_leaves_a_directory_that_opens() {
    let fs = SimFs::new(1);
    fs.keep_images();
    run(&fs, "/db", 1, &mut 0).unwrap();
    for image in fs.take_images() {
        survives_power_loss(&image, "/db", 0);
        image.crash(CrashKind::Process);
        let mut acked = 0;
        run(&image, "/db", 1, &mut acked).unwrap();
        survives_power_loss(&image, "/db", acked);
    }
}

#[test]
fn copy_of_a_closed_directory_starts_a_new_term_and_is_synced() {
    let (fs, mut acked) = (SimFs::new(1), 0);
    run(&fs, "/db", 40, &mut acked).unwrap();
    copy(&fs, Path::new("/db"), Path::new("/copy"));
    let local = open(&fs, "/copy").unwrap();
    assert_eq!(local.dir().log.group(DATA_GROUP).unwrap().last_term.0, 2);
    survives_power_loss(&fs, "/copy", put(&local, 1).unwrap());
    local.close().unwrap();
}

#[test]
fn change_of_another_file_supersedes_the_clean_close_and_its_failure_prevents_the_next() {
    for fault in [Fault::Sync, Fault::SyncDir] {
        let fs = SimFs::new(1);
        run(&fs, "/db", 1, &mut 0).unwrap();
        let local = open(&fs, "/db").unwrap();
        // The first sync of a file is the log's.
        fs.fail_nth(fault, u64::from(fault == Fault::Sync));
        local.dir().record_boot(2).unwrap_err();
        let killed = fs.fork(1);
        killed.crash(CrashKind::Process);
        local.close().unwrap();
        for fs in [killed, fs] {
            let local = open(&fs, "/db").unwrap();
            assert!(!is_resumed(&local));
            local.close().unwrap();
        }
    }
}

#[derive(Clone, Debug)]
struct Counting(SimFs, Arc<AtomicU64>);

impl Hooks for Counting {
    fn inner(&self) -> &dyn Vfs {
        &self.0
    }

    fn on_sync(&self, file: &dyn VfsFile, _: &Path) -> std::io::Result<()> {
        self.1.fetch_add(1, Relaxed);
        file.sync_data()
    }
}

#[test]
fn creation_syncs_each_file_once_and_a_later_run_with_a_put_syncs_once() {
    let fs = Counting(SimFs::new(1), Arc::default());
    // PEERS, the segment, MANIFEST, the votes, IDENTITY, and the put.
    for syncs in [6, 1] {
        let engine = LsmEngine::open_stepped(
            SimFs::new(1).shared(),
            Path::new("/engine"),
            LsmOptions::default(),
        );
        let simulated = Some((Arc::new(fs.clone()) as _, Arc::new(engine.unwrap()) as _));
        let local = open_with(&Config {
            simulated,
            ..config("/db")
        })
        .unwrap();
        put(&local, 1).unwrap();
        local.close().unwrap();
        assert_eq!(fs.1.swap(0, Relaxed), syncs);
    }
}

#[cfg(target_os = "linux")]
#[expect(clippy::disallowed_methods, reason = "the tests inspect real files")]
mod real {
    use std::fs;
    use std::os::unix::fs::MetadataExt;
    use std::path::PathBuf;

    use super::*;

    /// All files and directories, with the times of their last changes.
    fn files(path: &Path) -> Vec<(PathBuf, i64, i64)> {
        let found = fs::metadata(path).unwrap();
        let below = fs::read_dir(path).into_iter().flatten();
        let mut all: Vec<_> = below.flat_map(|it| files(&it.unwrap().path())).collect();
        all.push((path.to_owned(), found.ctime(), found.ctime_nsec()));
        all
    }

    fn descriptors(dir: &Path) -> usize {
        let all = fs::read_dir("/proc/self/fd").unwrap().flatten();
        all.filter(|it| fs::read_link(it.path()).is_ok_and(|to| to.starts_with(dir)))
            .count()
    }

    #[test]
    fn creation_with_an_identity_is_completed_and_one_without_starts_again() {
        let root = tempfile::tempdir().unwrap();
        let (dir, marker) = (root.path(), root.path().join("CREATING"));
        let local = open_with(&config(dir)).unwrap();
        let (empty, written) = (revision(&local), put(&local, 200_000).unwrap());
        local.close().unwrap();
        fs::rename(dir.join("IDENTITY"), dir.join("elsewhere")).unwrap();
        // A lost identity is no interrupted creation.
        assert!(open_with(&config(dir)).is_err());
        fs::rename(dir.join("elsewhere"), dir.join("IDENTITY")).unwrap();
        for expected in [written, empty] {
            fs::rename(dir.join("IDENTITY"), &marker).unwrap();
            if expected == empty {
                fs::write(&marker, "").unwrap();
                // No creation writes a table, so somebody has copied it here.
                let before = files(dir);
                let refusal = open_with(&config(dir)).err().unwrap().to_string();
                assert!(
                    refusal.contains("has not written") && files(dir) == before,
                    "{refusal}"
                );
                let is_later = |path: &Path| {
                    path.extension()
                        .is_some_and(|it| it == "tab" || it == "seg" || it == "edits")
                };
                (before.iter().filter(|it| is_later(&it.0)))
                    .for_each(|it| fs::remove_file(&it.0).unwrap());
            }
            let local = open_with(&config(dir)).unwrap();
            assert!(revision(&local) == expected && !marker.exists());
            local.close().unwrap();
        }
    }

    #[test]
    fn reading_run_changes_no_file_and_only_a_long_tail_is_flushed() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().canonicalize().unwrap().join("db");
        for (puts, bytes, has_tables) in [
            (1, 10, false),
            (100, 10, false),
            (30, 10, true),
            (3, 900_000, true),
        ] {
            let local = open_with(&config(&dir)).unwrap();
            let acked = (0..puts)
                .map(|_| put(&local, bytes).unwrap())
                .max()
                .unwrap();
            local.close().unwrap();
            drop(local);
            let before = files(&dir);
            assert_eq!(
                before
                    .iter()
                    .any(|it| it.0.extension().is_some_and(|it| it == "tab")),
                has_tables
            );
            for read_only in [false, true] {
                let local = open_with(&Config {
                    read_only,
                    ..config(&dir)
                })
                .unwrap();
                assert!(is_resumed(&local) && revision(&local) == acked);
                assert!(
                    has_tables || descriptors(&dir) <= 6,
                    "{}",
                    descriptors(&dir)
                );
                local.close().unwrap();
            }
            assert_eq!(files(&dir), before);
        }
    }
}
