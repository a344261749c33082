//! The driver of a database without peers. It needs no election, no host thread and no second copy of a command.
//!
//! | file | job |
//! |---|---|
//! | `commit.rs` | the path of a write |
//! | `queue.rs` | the commands that wait for the commit lock |
//! | `group.rs` | one keyspace: its replay and its timers |
//! | `maintain.rs` | the work that time causes, and the compaction of the log |
//! | `life.rs` | the open, new keyspaces, the hand-over to a node, and the close |
//! | `replica.rs` | one keyspace as its readers see it |
//!
//! All decisions are made under the commit lock, from a tick that the caller passes in.

mod commit;
mod group;
mod life;
mod maintain;
mod queue;
#[cfg(test)]
mod reopen_tests;
mod replica;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, TryLockError, Weak};
use std::time::Duration;

use flotilla_machine::{Gather, TICK_MS, panic_text};
use raft_log::GroupId;
use raft_log::worker::Worker;

use crate::directory::DataDir;
use commit::{Blocked, Buffers};
use group::{Group, Published};
use maintain::LogKeeper;
use queue::{Command, Queue};
pub use replica::LocalReplica;

/// An error after which the database stops.
type Failure = Box<dyn std::error::Error + Send + Sync>;

type OnFailure = Arc<dyn Fn(&str) + Send + Sync>;

/// The tick of no deadline.
const NEVER: u64 = u64::MAX;

/// Runs the keyspaces of a directory that has no peers. End it with [`Local::close`].
pub struct Local {
    this: Weak<Self>,
    /// The commit lock. A caller that finds it taken sleeps until the holder calls it, so each holder must release it through
    /// [`Local::turn`], or queue a command of its own, or stop the database.
    state: Mutex<State>,
    queue: Queue,
    /// Commits for callers that do not wait, and maintains the database when nobody writes.
    worker: Worker,
    /// For readers, which do not take the commit lock.
    published: Mutex<BTreeMap<GroupId, Arc<Published>>>,
    defers_syncs: bool,
    failure: OnceLock<String>,
    /// It may own this driver, so the driver drops it when it stops.
    on_failure: Mutex<Option<OnFailure>>,
    dir: Arc<DataDir>,
}

/// What the commit lock guards.
#[derive(Default)]
struct State {
    /// False after a failure, the close or the hand-over.
    is_running: bool,
    groups: BTreeMap<GroupId, Group>,
    /// The commands of this turn. They are answered when it has released the lock.
    commands: Vec<Command>,
    buffers: Buffers,
    blocked: Option<Blocked>,
    gather: Gather,
    log: LogKeeper,
    /// The tick of the last maintenance.
    tick: u64,
    /// The tick at which maintenance has work.
    due: u64,
    /// The tick at which the worker looks by itself.
    alarm: u64,
    probe_at: u64,
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // A turn catches its panics, and stops the database.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Local {
    /// Its data directory.
    #[must_use]
    pub fn dir(&self) -> &Arc<DataDir> {
        &self.dir
    }

    fn elapsed(&self) -> Duration {
        self.dir.opened.elapsed()
    }

    fn now(&self) -> u64 {
        let elapsed = self.elapsed();
        elapsed.as_secs() * (1_000 / TICK_MS) + u64::from(elapsed.subsec_millis()) / TICK_MS
    }

    /// Waits for one tick with the commit lock, and returns the time.
    #[expect(
        clippy::disallowed_methods,
        reason = "only a command that lacks disk space waits, for a bounded time"
    )]
    fn pause(&self) -> u64 {
        std::thread::sleep(Duration::from_millis(TICK_MS));
        self.now()
    }

    fn try_lock(&self) -> Option<MutexGuard<'_, State>> {
        match self.state.try_lock() {
            Ok(state) => Some(state),
            Err(TryLockError::Poisoned(state)) => Some(state.into_inner()),
            Err(TryLockError::WouldBlock) => None,
        }
    }

    /// Does some work with the commit lock, passes the lock on, and answers the commands of that work. `None` if the database has stopped.
    #[inline]
    fn turn<T>(
        &self,
        mut state: MutexGuard<'_, State>,
        work: impl FnOnce(&mut State) -> Result<T, Failure>,
    ) -> Option<T> {
        if !state.is_running {
            return None;
        }
        let done = catch_unwind(AssertUnwindSafe(|| work(&mut state)));
        let done = done.unwrap_or_else(|panic| {
            Err(format!("a commit panicked: {}", panic_text(&*panic)).into())
        });
        let done = match done {
            Ok(done) => done,
            Err(failure) => {
                self.stop_after(state, &failure.to_string());
                return None;
            }
        };
        let is_earlier = state.due < state.alarm;
        state.alarm = state.alarm.min(state.due);
        let answered = (!state.commands.is_empty()).then(|| std::mem::take(&mut state.commands));
        drop(state);
        if !self.queue.call_next() || is_earlier {
            self.wake();
        }
        // An answer calls the program's waker.
        let answer = || answered.into_iter().flatten().for_each(Command::answer);
        if let Err(panic) = catch_unwind(AssertUnwindSafe(answer)) {
            self.fail(&format!("a waker panicked: {}", panic_text(&*panic)));
        }
        Some(done)
    }

    /// Stops the database after an error.
    pub fn fail(&self, cause: &str) {
        self.stop_after(locked(&self.state), cause);
    }

    #[cold]
    fn stop_after(&self, mut state: MutexGuard<'_, State>, cause: &str) {
        state.is_running = false;
        let blocked = state
            .blocked
            .take()
            .into_iter()
            .flat_map(Blocked::into_commands);
        let unanswered = std::mem::take(&mut state.commands)
            .into_iter()
            .chain(blocked);
        let is_first = self.failure.set(cause.to_owned()).is_ok();
        drop(state);
        // Callers learn the cause before their outcome.
        if is_first {
            tracing::error!(cause, "the database stopped");
            let on_failure = locked(&self.on_failure).take();
            on_failure.inspect(|report| report(cause));
        }
        unanswered.for_each(Command::answer);
        self.queue.close();
    }

    /// Lets the worker take a turn.
    fn wake(&self) {
        let woken = self.worker.wake(|| {
            let this = self.this.clone();
            move || this.upgrade()?.work()
        });
        if let Err(error) = woken {
            tracing::warn!(%error, "cannot start the maintenance thread; later writes do its work");
            self.queue.refuse_unattended();
        }
    }

    /// One turn of the worker. Returns the time until the next one.
    fn work(&self) -> Option<Duration> {
        let due = self.turn(locked(&self.state), |state| {
            self.maintain(state, self.now())?;
            self.commit_queued(state)?;
            state.alarm = state.due;
            Ok(state.due)
        });
        let due = Duration::from_millis(due.filter(|due| *due != NEVER)?.saturating_mul(TICK_MS));
        Some(due.saturating_sub(self.elapsed()))
    }
}
