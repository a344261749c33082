//! Tasks that go on in a random order, from one seed and on one thread.

use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

use multiraft::reply::{self, Receiver};
use raft_log::vfs::sim::Rng;

type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The order in which everything happens. Cheap to clone.
#[derive(Clone)]
pub(super) struct Schedule(Arc<Mutex<State>>);

struct State {
    rng: Rng,
    begun: Vec<Task>,
    steps: u64,
    has_faults: bool,
}

impl Schedule {
    pub(super) fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(State {
            rng: Rng::new(seed),
            begun: Vec::new(),
            steps: 0,
            has_faults: true,
        })))
    }

    pub(super) fn below(&self, bound: u64) -> u64 {
        self.0.lock().unwrap().rng.below(bound)
    }

    /// In so many of 100 cases.
    pub(super) fn chance(&self, percent: u64) -> bool {
        self.below(100) < percent
    }

    /// The same while there are faults.
    pub(super) fn fault(&self, percent: u64) -> bool {
        self.chance(percent) && self.has_faults()
    }

    pub(super) fn has_faults(&self) -> bool {
        self.0.lock().unwrap().has_faults
    }

    pub(super) fn end_faults(&self) {
        self.0.lock().unwrap().has_faults = false;
    }

    /// How many steps there were.
    pub(super) fn now(&self) -> u64 {
        self.0.lock().unwrap().steps
    }

    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.0.lock().unwrap().begun.push(Box::pin(task));
    }

    /// Lets others go on, up to so many times.
    pub(super) fn others(&self, steps_max: u64) -> Others {
        Others(self.below(steps_max + 1))
    }

    /// Does something elsewhere. Its answer may be lost, and a second copy of it may come much later.
    pub(super) async fn call<T, F>(&self, work: impl Fn() -> F + Send + Sync + 'static) -> Option<T>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let (sender, receiver) = reply::channel();
        let (work, schedule) = (Arc::new(work), self.clone());
        if self.fault(20) {
            let (again, schedule) = (Arc::clone(&work), self.clone());
            self.spawn(async move {
                let delay = [20, 200, 2_000][schedule.below(3) as usize];
                schedule.others(delay).await;
                again().await;
            });
        }
        self.spawn(async move {
            schedule.others(5).await;
            let answer = work().await;
            schedule.others(5).await;
            sender.send(answer);
        });
        let patience = match self.fault(30) {
            true => self.below(400),
            false => u64::MAX,
        };
        let left = patience;
        Patient { receiver, left }.await
    }

    /// Lets all tasks go on in a random order, with `between` after each step, until none is left and it says so.
    pub(super) fn run(&self, steps_max: u64, mut between: impl FnMut() -> bool) {
        let mut tasks: Vec<Task> = Vec::new();
        let mut context = Context::from_waker(Waker::noop());
        loop {
            let mut state = self.0.lock().unwrap();
            tasks.append(&mut state.begun);
            state.steps += 1;
            let steps = state.steps;
            drop(state);
            assert!(steps < steps_max, "{} tasks do not end", tasks.len());
            if between() && tasks.is_empty() && self.0.lock().unwrap().begun.is_empty() {
                return;
            }
            if tasks.is_empty() {
                continue;
            }
            let place = self.below(tasks.len() as u64) as usize;
            if tasks[place].as_mut().poll(&mut context).is_ready() {
                drop(tasks.swap_remove(place));
            }
        }
    }
}

/// See [`Schedule::others`].
pub(super) struct Others(u64);

impl Future for Others {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<()> {
        if self.0 == 0 {
            return Poll::Ready(());
        }
        self.0 -= 1;
        Poll::Pending
    }
}

/// Carries a task on for so many steps at most. None when it had to end before its time.
pub(super) async fn mortal<F: Future>(task: F, steps: u64) -> Option<F::Output> {
    let (mut task, mut left) = (pin!(task), steps);
    poll_fn(|context| {
        if left == 0 {
            return Poll::Ready(None);
        }
        left -= 1;
        task.as_mut().poll(context).map(Some)
    })
    .await
}

/// Waits for an answer a number of times.
struct Patient<T> {
    receiver: Receiver<T>,
    left: u64,
}

impl<T> Future for Patient<T> {
    type Output = Option<T>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<T>> {
        if let Poll::Ready(answer) = Pin::new(&mut self.receiver).poll(context) {
            return Poll::Ready(answer.ok());
        }
        if self.left == 0 {
            return Poll::Ready(None);
        }
        self.left -= 1;
        Poll::Pending
    }
}
