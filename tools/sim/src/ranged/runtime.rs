//! The tasks, timers and long work of one simulated process.
//!
//! Tasks that are ready go on in a random order. Some stall first, as on a thread that does not get its turn.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Wake, Waker};
use std::time::{Duration, Instant};

use flotilla_node::ranged::{Runtime, Task};
use multiraft::reply;
use raft_log::vfs::sim::Rng;

use super::settings::pick;
use crate::oracle::Shared;

/// The longest that long work takes, unless it stalls.
const WORK_MS_MAX: u64 = 5;
/// Polls in one millisecond, past which the tasks are taken to spin.
const POLLS_MAX: u32 = 100_000;
/// The time of day at which a run begins.
const DATE: Duration = Duration::from_secs(1_800_000_000);

/// The time of the world, in milliseconds. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct Clock(Arc<AtomicU64>);

impl Clock {
    pub(super) fn now(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    pub(super) fn set(&self, now: u64) {
        self.0.store(now, Ordering::Relaxed);
    }
}

enum Wish {
    Spawn(Task),
    Sleep(u64, reply::Sender<()>),
    Work(multiraft::Task),
}

/// The way into an [`Executor`]. Cheap to clone.
#[derive(Clone)]
pub(super) struct Spawner {
    clock: Clock,
    /// Only differences to it are used.
    origin: Instant,
    /// The wall clock of the store is ahead by so much.
    skew_ms: u64,
    wishes: Shared<Vec<Wish>>,
    rng: Shared<Rng>,
}

impl Spawner {
    pub(super) fn run(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn(Box::pin(task));
    }

    pub(super) async fn sleep(&self, ms: u64) {
        let (sender, receiver) = reply::channel();
        self.wake_after(Duration::from_millis(ms), sender);
        // A process that has ended polls nothing.
        let _ = receiver.await;
    }
}

impl Runtime for Spawner {
    fn now(&self) -> Instant {
        self.origin + Duration::from_millis(self.clock.now())
    }

    fn today(&self) -> Duration {
        DATE + Duration::from_millis(self.clock.now() + self.skew_ms)
    }

    fn random(&self) -> u64 {
        self.rng.get().next_u64()
    }

    fn spawn(&self, task: Task) {
        self.wishes.get().push(Wish::Spawn(task));
    }

    fn wake_after(&self, time: Duration, sleeper: reply::Sender<()>) {
        let ms = u64::try_from(time.as_micros().div_ceil(1_000)).unwrap_or(u64::MAX);
        let at = self.clock.now().saturating_add(ms);
        self.wishes.get().push(Wish::Sleep(at, sleeper));
    }

    fn work(&self, job: Box<dyn FnOnce() + Send>) {
        self.wishes.get().push(Wish::Work(job));
    }
}

impl multiraft::Tasks for Spawner {
    fn run(&self, task: multiraft::Task) -> Result<(), multiraft::Task> {
        self.work(task);
        Ok(())
    }
}

struct TaskWaker {
    task: u64,
    woken: Shared<Vec<u64>>,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.woken.get().push(self.task);
    }
}

enum Timer {
    Sleeper(reply::Sender<()>),
    Work(multiraft::Task),
    Stalled(u64),
}

struct Running {
    task: Task,
    waker: Waker,
    is_stalled: bool,
}

/// Owns all tasks of a process.
pub(super) struct Executor {
    pub(super) spawner: Spawner,
    rng: Rng,
    tasks: BTreeMap<u64, Running>,
    timers: BTreeMap<(u64, u64), Timer>,
    woken: Shared<Vec<u64>>,
    count: u64,
}

impl Executor {
    pub(super) fn new(clock: &Clock, mut rng: Rng) -> Self {
        Self {
            spawner: Spawner {
                clock: clock.clone(),
                origin: Instant::now(),
                skew_ms: pick(&mut rng, &[0, 0, 700, 60_000]),
                wishes: Shared::default(),
                rng: Shared::new(rng.clone().split()),
            },
            rng,
            tasks: BTreeMap::new(),
            timers: BTreeMap::new(),
            woken: Shared::default(),
            count: 0,
        }
    }

    /// When it has something to do next.
    pub(super) fn due(&self) -> u64 {
        if !self.woken.get().is_empty() || !self.spawner.wishes.get().is_empty() {
            return 0;
        }
        self.timers.keys().next().map_or(u64::MAX, |(at, _)| *at)
    }

    /// Does all that is due. Of a thousand tasks that are woken, `stalls` wait first; of long work, five times as much.
    pub(super) fn run(&mut self, now: u64, stalls: u64) {
        for _ in 0..POLLS_MAX {
            self.take_wishes(now, stalls);
            if let Some(task) = self.any_woken() {
                match self.stall(stalls) {
                    Some(ms) => self.hold(task, now + ms),
                    None => self.poll(task),
                }
                continue;
            }
            let first = self.timers.first_entry();
            let Some(first) = first.filter(|first| first.key().0 <= now) else {
                return;
            };
            match first.remove() {
                Timer::Sleeper(sleeper) => sleeper.send(()),
                Timer::Work(job) => job(),
                Timer::Stalled(task) => {
                    if let Some(running) = self.tasks.get_mut(&task) {
                        running.is_stalled = false;
                    }
                    self.poll(task);
                }
            }
        }
        panic!("the tasks of a store do not come to rest");
    }

    fn take_wishes(&mut self, now: u64, stalls: u64) {
        let wishes = std::mem::take(&mut *self.spawner.wishes.get());
        for wish in wishes {
            match wish {
                Wish::Spawn(task) => self.add(task),
                Wish::Sleep(at, sleeper) => self.at(at, Timer::Sleeper(sleeper)),
                Wish::Work(job) => {
                    let stall = self.stall(5 * stalls);
                    let ms = stall.unwrap_or_else(|| self.rng.below(WORK_MS_MAX + 1));
                    self.at(now + ms, Timer::Work(job));
                }
            }
        }
    }

    fn add(&mut self, task: Task) {
        self.count += 1;
        let waker = Waker::from(Arc::new(TaskWaker {
            task: self.count,
            woken: self.woken.clone(),
        }));
        waker.wake_by_ref();
        let running = Running {
            task,
            waker,
            is_stalled: false,
        };
        self.tasks.insert(self.count, running);
    }

    fn at(&mut self, time: u64, timer: Timer) {
        self.count += 1;
        self.timers.insert((time, self.count), timer);
    }

    fn any_woken(&mut self) -> Option<u64> {
        let mut woken = self.woken.get();
        let count = woken.len() as u64;
        (count > 0).then(|| woken.swap_remove(self.rng.below(count) as usize))
    }

    fn stall(&mut self, of_thousand: u64) -> Option<u64> {
        self.rng.chance(of_thousand, 1_000).then(|| {
            let most = pick(&mut self.rng, &[20, 200, 800]);
            1 + self.rng.below(most)
        })
    }

    fn hold(&mut self, task: u64, until: u64) {
        if let Some(running) = self.tasks.get_mut(&task)
            && !std::mem::replace(&mut running.is_stalled, true)
        {
            self.at(until, Timer::Stalled(task));
        }
    }

    fn poll(&mut self, task: u64) {
        let running = self.tasks.get_mut(&task);
        let Some(running) = running.filter(|running| !running.is_stalled) else {
            return;
        };
        let mut context = Context::from_waker(&running.waker);
        if running.task.as_mut().poll(&mut context).is_ready() {
            self.tasks.remove(&task);
        }
    }
}

impl Drop for Executor {
    /// Tasks hold the spawner, which holds the tasks that were not begun: without this they would keep each other for ever.
    fn drop(&mut self) {
        self.tasks.clear();
        self.timers.clear();
        loop {
            let wishes = std::mem::take(&mut *self.spawner.wishes.get());
            if wishes.is_empty() {
                return;
            }
        }
    }
}
