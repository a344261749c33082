//! The thread that applies large commands. All keyspaces share it, so the memory of one such command is the most that a member needs.

use std::sync::{Mutex, PoisonError};

use multiraft::{Task, TaskThread, Tasks};

/// It starts with the first task. The member's other task thread may spend minutes on one snapshot.
#[derive(Default)]
pub(super) struct LargeCommands(Mutex<Option<TaskThread>>);

impl Tasks for LargeCommands {
    fn run(&self, task: Task) -> Result<(), Task> {
        let mut thread = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match thread.take().map_or_else(TaskThread::start, Ok) {
            Ok(started) => thread.insert(started).run(task),
            Err(error) => {
                tracing::warn!(%error, "cannot start a thread for a large command; the host thread applies it");
                task();
                Ok(())
            }
        }
    }
}
