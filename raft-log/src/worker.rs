//! A background thread that exists only while it has work, so that an idle store has none.

use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// A thread without a deadline waits this long for more work, because starting one costs as much as ten writes.
const LINGER: Duration = Duration::from_millis(500);

/// Calls a function on a thread of its own: after each [`Worker::wake`], and after the pause that the last call has returned. The thread ends
/// when there is neither. Calls never overlap.
#[derive(Debug)]
pub struct Worker(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    name: &'static str,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    is_woken: bool,
    is_running: bool,
    is_stopped: bool,
    thread: Option<JoinHandle<()>>,
}

impl Worker {
    /// Starts no thread yet.
    #[must_use]
    pub fn new(name: &'static str) -> Self {
        Self(Arc::new(Shared {
            name,
            state: Mutex::default(),
            changed: Condvar::new(),
        }))
    }

    /// Causes a call that starts after this one, unless the worker is stopped. `start` makes the function if a thread has to start. After a
    /// panic of that function there are no more calls.
    ///
    /// # Errors
    /// The system refuses a thread. The next wake-up tries again.
    pub fn wake<F>(&self, start: impl FnOnce() -> F) -> io::Result<()>
    where
        F: FnMut() -> Option<Duration> + Send + 'static,
    {
        let mut state = self.0.state();
        if state.is_running {
            if !std::mem::replace(&mut state.is_woken, true) {
                drop(state);
                self.0.changed.notify_one();
            }
        } else if !state.is_stopped {
            let (shared, work, former) =
                (Arc::clone(&self.0), Box::new(start()), state.thread.take());
            let run = move || {
                // It may still be dropping its function, and `stop` waits only for the newest thread.
                drop(former.map(JoinHandle::join));
                shared.run(work);
            };
            state.thread = Some(
                thread::Builder::new()
                    .name(self.0.name.to_owned())
                    .spawn(run)?,
            );
            state.is_running = true;
        }
        Ok(())
    }

    /// Prevents further calls, and waits for the thread unless it is the calling one.
    pub fn stop(&self) {
        let mut state = self.0.state();
        state.is_stopped = true;
        let thread = state.thread.take();
        drop(state);
        if thread.is_some() {
            self.0.changed.notify_one();
        }
        if let Some(thread) = thread.filter(|it| it.thread().id() != thread::current().id()) {
            // The panic hook has reported a panic.
            drop(thread.join());
        }
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn run(&self, mut work: Box<dyn FnMut() -> Option<Duration> + Send>) {
        while !self.state().is_stopped {
            let pause = work();
            let waits = |state: &mut State| !state.is_woken && !state.is_stopped;
            let waited =
                (self.changed).wait_timeout_while(self.state(), pause.unwrap_or(LINGER), waits);
            let (mut state, _) = waited.unwrap_or_else(PoisonError::into_inner);
            if !std::mem::take(&mut state.is_woken) && pause.is_none() {
                state.is_running = false;
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;

    #[test]
    fn thread_follows_its_deadlines_ends_without_one_and_starts_again() {
        let worker = Worker::new("test");
        for _ in 0..2 {
            let ((sender, calls), mut pauses) = (channel(), 0..3);
            let work = move || {
                sender.send(()).unwrap();
                pauses.next().map(Duration::from_millis)
            };
            worker.wake(|| work).unwrap();
            // The thread drops the sender when it ends.
            assert_eq!(calls.iter().count(), 4);
        }
    }

    #[test]
    fn wake_during_a_call_causes_another_and_none_follows_a_stop() {
        let (worker, (started, starts), (finish, finishes)) =
            (Worker::new("test"), channel(), channel());
        let work = move || {
            started.send(()).unwrap();
            finishes.recv().unwrap()
        };
        let unused = || || panic!("no second thread starts");
        worker.wake(|| work).unwrap();
        starts.recv().unwrap();
        worker.wake(unused).unwrap();
        finish.send(None).unwrap();
        starts.recv().unwrap();
        finish.send(Some(Duration::from_secs(1_000))).unwrap();
        worker.stop();
        worker.wake(unused).unwrap();
        assert!(starts.recv().is_err());
    }
}
