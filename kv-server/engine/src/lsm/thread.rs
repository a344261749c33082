//! The thread that steps the worker. It exists only while the worker has work or a deadline, and an engine without it holds no descriptor
//! but those of the tables that it has read since.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use super::files::lock;
use super::pacing::Pacer;
use super::shared::Shared;
use super::worker::{Stepped, Worker};
use crate::EngineError;

pub(super) struct Thread {
    shared: Arc<Shared>,
    runner: raft_log::worker::Worker,
    /// None once the engine has stopped.
    worker: Mutex<Option<(Worker, Pacer)>>,
    opened: Instant,
    /// The system has refused to start the thread at the last wake-up.
    is_refused: AtomicBool,
}

impl Thread {
    /// Connects the engine's signal. It starts the thread only if the disk lacks space.
    #[expect(
        clippy::disallowed_methods,
        reason = "this is the driver that gives the worker its time"
    )]
    pub(super) fn new(shared: &Arc<Shared>, worker: Worker) -> Arc<Self> {
        let thread = Arc::new(Self {
            shared: Arc::clone(shared),
            runner: raft_log::worker::Worker::new("flotilla-engine"),
            worker: Mutex::new(Some((worker, Pacer::default()))),
            opened: Instant::now(),
            is_refused: AtomicBool::new(false),
        });
        let weak = Arc::downgrade(&thread);
        (shared.files.signal).connect(move || drop(weak.upgrade().inspect(Self::wake)));
        let space = &shared.lock().space;
        let wants_resize = space.wants_resize && !shared.files.options.is_durable;
        if space.is_low || space.awaited.is_some() || wants_resize {
            thread.wake();
        }
        thread
    }

    fn wake(self: &Arc<Self>) {
        let started = self.runner.wake(|| {
            let (thread, mut closer) = (Arc::clone(self), None);
            move || {
                closer.get_or_insert_with(|| TableCloser(Arc::clone(&thread.shared)));
                thread.work()
            }
        });
        if !self.is_refused.swap(started.is_err(), Relaxed)
            && let Err(error) = started
        {
            tracing::warn!(%error, "cannot start the storage engine's thread: callers that wait for it do its work");
        }
    }

    /// False if the worker has work, and the system still refuses its thread.
    pub(super) fn is_served(self: &Arc<Self>) -> bool {
        if self.is_refused.load(Relaxed) {
            self.wake();
        }
        !self.is_refused.load(Relaxed)
    }

    /// Does all work that is due, and returns the pause before the next. A panic stops the engine.
    pub(super) fn work(&self) -> Option<Duration> {
        let mut slot = lock(&self.worker);
        let (worker, pacer) = slot.as_mut()?;
        let clock = || self.opened.elapsed();
        let run = || {
            // An error has stopped the engine, and every caller gets it from there.
            while let Ok(stepped) = worker.step(&clock) {
                if let Stepped::Idle(until) = stepped {
                    return Some(until);
                } else if let copied @ 1.. = std::mem::take(&mut worker.copied) {
                    pacer.pause(&self.shared, copied);
                }
            }
            worker.clean_up();
            None
        };
        match catch_unwind(AssertUnwindSafe(run)) {
            Ok(Some(until)) => return until.map(|until| until.saturating_sub(clock())),
            Ok(None) => {}
            Err(_) => (self.shared).fail(&EngineError::other(
                "background work",
                "the thread panicked",
            )),
        }
        *slot = None;
        None
    }

    /// Ends the thread of an engine that has stopped, and removes the files of its unfinished work.
    pub(super) fn stop(&self) {
        self.runner.stop();
        self.work();
    }
}

/// Closes the files of all tables when the thread ends.
struct TableCloser(Arc<Shared>);

impl Drop for TableCloser {
    fn drop(&mut self) {
        if !self.0.files.options.keeps_tables_open {
            self.0.files.close_all();
        }
    }
}
