//! The threads that apply large commands: one for all etcd and Consul keyspaces, and one for all ranges. So a member needs the memory of
//! one such command of each kind, and no commit of a range waits for a deletion that takes minutes.

use std::sync::{Arc, OnceLock};

use multiraft::{HostHandle, Task, TaskThread, Tasks};

use flotilla_keyspace::mvcc::KvStateMachine;

/// It starts with the first task. The member's other task thread may spend minutes on one snapshot.
#[derive(Default)]
pub(crate) struct LargeCommands {
    thread: TaskThread,
    host: Arc<OnceLock<HostHandle<KvStateMachine>>>,
}

impl LargeCommands {
    /// Wakes the host after each task, which would otherwise find the result at its next tick.
    pub(crate) fn wake(&self, host: &HostHandle<KvStateMachine>) {
        self.host.get_or_init(|| host.clone());
    }
}

impl Tasks for LargeCommands {
    fn run(&self, task: Task) -> Result<(), Task> {
        let host = Arc::clone(&self.host);
        let task: Task = Box::new(move || {
            task();
            if let Some(host) = host.get() {
                host.between_applies(Box::new(|| ()));
            }
        });
        self.thread.run(task)
    }
}
