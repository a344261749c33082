//! Test equipment for large commands of any kind of keyspace.

use std::path::Path;
use std::sync::{Arc, Mutex};

use flotilla_machine::{Task, Tasks};
use raft_log::vfs::sim::SimFs;

use flotilla_engine::lsm::{LsmEngine, LsmOptions};

/// Tasks that run when the test says so.
#[derive(Default)]
pub(crate) struct Queue(Mutex<Vec<Task>>);

impl Queue {
    pub(crate) fn run_all(&self) {
        let tasks = std::mem::take(&mut *self.0.lock().unwrap());
        tasks.into_iter().for_each(|task| task());
    }
}

impl Tasks for Queue {
    fn run(&self, task: Task) -> Result<(), Task> {
        self.0.lock().unwrap().push(task);
        Ok(())
    }
}

/// The real engine with tiny tables, and without a thread.
pub(crate) fn small_engine(fs: &SimFs) -> Arc<LsmEngine> {
    let options = LsmOptions {
        memtable_bytes: 64 << 10,
        unpersisted_bytes_max: 256 << 10,
        full_disk_bytes_max: 512 << 10,
        table_bytes: 2 << 10,
        block_bytes: 512,
        ..LsmOptions::default()
    };
    Arc::new(LsmEngine::open_stepped(fs.shared(), Path::new("engine"), options).unwrap())
}
