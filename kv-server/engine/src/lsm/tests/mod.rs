//! The conformance suite, and what the engine's other tests share.

mod behaviour;
mod bugs;
mod crash;
mod damage;
mod expiry;
mod faults;
mod held;
mod history;
mod idle;
mod migration;
mod model;
mod queues;
mod staged;

use std::collections::BTreeMap;
use std::ops::Bound;

use raft_log::vfs::{ClosingFs, SimFs, Vfs};

use super::super::conformance::{self, Setup};
use super::*;

const DIR: &str = "/data/engine";

fn open(fs: &SimFs, options: LsmOptions) -> Result<LsmEngine, EngineError> {
    LsmEngine::open_stepped(as_real(fs), Path::new(DIR), options)
}

/// The file system as `RealFs` presents it on the system whose rules it has.
fn as_real(fs: &SimFs) -> SharedVfs {
    match fs.removes_open_files() {
        true => fs.shared(),
        false => Arc::new(ClosingFs::new(fs.shared())),
    }
}

/// Does all background work that is due.
fn settle(engine: &LsmEngine, now: Duration) {
    let is_settled = (0..1_000_000).any(|_| !engine.step(now).unwrap());
    assert!(is_settled, "the background work does not end");
}

fn contents(snapshot: &dyn Snapshot) -> Result<BTreeMap<Bytes, Bytes>, EngineError> {
    snapshot.range(Bound::Unbounded, Bound::Unbounded).collect()
}

/// The names of the tables, the manifests and `ROOT`.
fn names(fs: &SimFs) -> Vec<String> {
    fs.list(&Path::new(DIR).join(FORMAT.to_string())).unwrap()
}

struct OnDisk(tempfile::TempDir, LsmOptions);

impl Setup for OnDisk {
    type Engine = LsmEngine;

    fn open(&self) -> LsmEngine {
        LsmEngine::open(self.0.path(), self.1.clone()).unwrap()
    }

    fn reopen(&self, engine: LsmEngine) -> LsmEngine {
        drop(engine);
        self.open()
    }
}

/// Memtables and tables so small that a few hundred batches are flushed and merged many times.
fn small() -> LsmOptions {
    LsmOptions {
        memtable_bytes: 4096,
        unpersisted_bytes_max: 16 * 1024,
        full_disk_bytes_max: 64 * 1024,
        table_bytes: 2048,
        block_bytes: 512,
        ..LsmOptions::default()
    }
}

mod with_defaults {
    use super::*;
    conformance::suite!(OnDisk(tempfile::tempdir().unwrap(), LsmOptions::default()));
}

mod with_small_tables {
    use super::*;
    conformance::suite!(OnDisk(tempfile::tempdir().unwrap(), small()));
}
