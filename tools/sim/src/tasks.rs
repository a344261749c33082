//! Long work of a simulated member: it waits until the world lets it be done, as on a thread that is slow.

use std::collections::VecDeque;
use std::fmt;

use multiraft::{Task, Tasks};

use super::oracle::Shared;

/// Tasks that wait; more are refused.
const WAITING_MAX: usize = 4;

/// Tasks in the order in which they were given.
#[derive(Clone, Default)]
pub(crate) struct TaskQueue(Shared<VecDeque<Task>>);

impl TaskQueue {
    /// True when nothing waits.
    #[must_use]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.get().is_empty()
    }

    /// The oldest task.
    #[must_use]
    pub(crate) fn take(&self) -> Option<Task> {
        self.0.get().pop_front()
    }
}

/// Drops the waiting tasks with their process. A task can own the store that owns the queue, so nothing else would free either.
pub(crate) struct ProcessTasks(pub(crate) TaskQueue);

impl Drop for ProcessTasks {
    fn drop(&mut self) {
        while self.0.take().is_some() {}
    }
}

impl Tasks for TaskQueue {
    fn run(&self, task: Task) -> Result<(), Task> {
        let mut waiting = self.0.get();
        if waiting.len() >= WAITING_MAX {
            return Err(task);
        }
        waiting.push_back(task);
        Ok(())
    }
}

impl fmt::Debug for TaskQueue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TaskQueue").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn task_that_owns_its_queue_ends_with_the_process() {
        let process = ProcessTasks(TaskQueue::default());
        let store = Arc::new(process.0.clone());
        let weak = Arc::downgrade(&store);
        assert!(process.0.run(Box::new(move || drop(store))).is_ok());
        drop(process);
        assert!(weak.upgrade().is_none());
    }
}
