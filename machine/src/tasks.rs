//! Where long work goes, so that the host's thread does not do it: snapshots are encoded and written, and space is given
//! back, by tasks.
//!
//! In a server a thread of its own runs them, one at a time; a simulator runs each inline, where it was asked for.

use std::collections::VecDeque;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, PoisonError};

use raft_log::worker::Worker;

/// Tasks that wait for the thread; more are refused.
const WAITING_MAX: usize = 64;

/// A piece of work. It reports by what it captured.
pub type Task = Box<dyn FnOnce() + Send>;

/// Runs tasks.
pub trait Tasks: Send + Sync + 'static {
    /// Runs a task, now or later; gives it back when too many wait, or when nobody runs tasks any more.
    ///
    /// # Errors
    /// The task itself.
    fn run(&self, task: Task) -> Result<(), Task>;
}

/// Runs each task where it was asked for.
#[derive(Clone, Copy, Debug, Default)]
pub struct InlineTasks;

impl Tasks for InlineTasks {
    fn run(&self, task: Task) -> Result<(), Task> {
        task();
        Ok(())
    }
}

/// Runs tasks one after the other on a thread that exists while there are some. Dropped, it finishes those that wait.
pub struct TaskThread {
    worker: Worker,
    waiting: Arc<Mutex<VecDeque<Task>>>,
}

impl Default for TaskThread {
    fn default() -> Self {
        Self {
            worker: Worker::new("flotilla-tasks"),
            waiting: Arc::default(),
        }
    }
}

impl fmt::Debug for TaskThread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TaskThread").finish_non_exhaustive()
    }
}

/// The message of a panic that was caught.
#[must_use]
pub fn panic_text(panic: &(dyn std::any::Any + Send)) -> &str {
    let formatted = panic.downcast_ref::<String>().map(String::as_str);
    (formatted.or_else(|| panic.downcast_ref().copied())).unwrap_or("unknown")
}

fn run_all(waiting: &Mutex<VecDeque<Task>>) {
    let next = || {
        waiting
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .pop_front()
    };
    while let Some(task) = next() {
        // What a task captured tells its owner that it did not end well.
        if catch_unwind(AssertUnwindSafe(task)).is_err() {
            tracing::error!("a background task panicked");
        }
    }
}

impl Tasks for TaskThread {
    fn run(&self, task: Task) -> Result<(), Task> {
        let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        if waiting.len() >= WAITING_MAX {
            return Err(task);
        }
        waiting.push_back(task);
        drop(waiting);
        let woken = self.worker.wake(|| {
            let waiting = Arc::clone(&self.waiting);
            move || {
                run_all(&waiting);
                None
            }
        });
        if let Err(error) = woken {
            // A refusal would make the caller offer it again without end.
            tracing::warn!(%error, "cannot start the thread for background tasks; writes wait for this one");
            run_all(&self.waiting);
        }
        Ok(())
    }
}

impl Drop for TaskThread {
    fn drop(&mut self) {
        self.worker.stop();
        run_all(&self.waiting);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;

    #[test]
    fn thread_runs_tasks_in_order_also_after_one_that_panics() {
        let tasks = TaskThread::default();
        let (sender, receiver) = channel();
        for number in 0..3 {
            let sender = sender.clone();
            let task = Box::new(move || {
                assert_ne!(number, 1, "this one panics");
                sender.send(number).unwrap();
            });
            assert!(tasks.run(task).is_ok());
        }
        drop(tasks);
        drop(sender);
        assert_eq!(receiver.iter().collect::<Vec<_>>(), [0, 2]);
    }

    #[test]
    fn thread_with_too_much_to_do_gives_tasks_back() {
        let tasks = TaskThread::default();
        let (sender, receiver) = channel::<()>();
        let wait = Box::new(move || assert!(receiver.recv().is_err()));
        assert!(tasks.run(wait).is_ok());
        let refused = (0..2 * WAITING_MAX).filter(|_| tasks.run(Box::new(|| {})).is_err());
        assert!(refused.count() >= WAITING_MAX - 1);
        drop(sender);
    }
}
