//! The thread `flotilla-ranges`: it carries on what members ask of the ranges that are led here, and keeps time for all requests.
//!
//! Each task is there because somebody asked, and who asks has a bound: the calls of members have one in the host, the requests of clients in
//! their front end. The thread sleeps while nothing is to be done. A task that panics ends alone, and its caller hears that there is no answer.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use multiraft::reply;

use super::seam::{Runtime, Task};
use flotilla_keyspace::ScanPool;
use flotilla_local::support::clock::{now, today};

/// Threads for long reads and for waits on the disk, and the jobs that wait for them.
const WORK_THREADS: usize = 3;
const JOBS_QUEUED_MAX: usize = 1_024;

enum Event {
    Begin(Task),
    Wake(u64),
    Sleep(Instant, reply::Sender<()>),
    Stop,
}

/// Its threads begin with the first task, and the first job.
pub(crate) struct Executor {
    events: Sender<Event>,
    thread: Mutex<Thread>,
    jobs: ScanPool,
}

enum Thread {
    Waits(Receiver<Event>),
    Runs(JoinHandle<()>),
    Ended,
}

struct TaskWaker {
    task: u64,
    events: Sender<Event>,
    /// So that at most one event of a task is on its way.
    is_woken: AtomicBool,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        if !self.is_woken.swap(true, Ordering::AcqRel) {
            // A thread that has ended carries nothing on.
            let _ = self.events.send(Event::Wake(self.task));
        }
    }
}

impl Executor {
    pub(crate) fn new() -> std::io::Result<Self> {
        let (events, received) = channel();
        Ok(Self {
            events,
            thread: Mutex::new(Thread::Waits(received)),
            jobs: ScanPool::start("flotilla-range", WORK_THREADS, JOBS_QUEUED_MAX)?,
        })
    }

    /// A node that stops, or can start no thread, carries nothing on: who waits hears that.
    fn send(&self, event: Event) {
        let _ = self.events.send(event);
        let mut thread = self.thread.lock().unwrap_or_else(PoisonError::into_inner);
        if !matches!(*thread, Thread::Waits(_)) {
            return;
        }
        let Thread::Waits(received) = std::mem::replace(&mut *thread, Thread::Ended) else {
            return;
        };
        let events = self.events.clone();
        let started = std::thread::Builder::new()
            .name("flotilla-ranges".to_owned())
            .spawn(move || run(&received, &events));
        match started {
            Ok(started) => *thread = Thread::Runs(started),
            Err(error) => {
                tracing::error!(%error, "the thread that serves ranges cannot be started")
            }
        }
    }

    /// Ends the threads; requests that are under way have no answer then.
    pub(crate) fn stop(&self) {
        let _ = self.events.send(Event::Stop);
        let mut thread = self.thread.lock().unwrap_or_else(PoisonError::into_inner);
        let ended = std::mem::replace(&mut *thread, Thread::Ended);
        drop(thread);
        if let Thread::Runs(thread) = ended
            && thread.join().is_err()
        {
            tracing::error!("the thread that serves ranges panicked");
        }
        self.jobs.close();
    }
}

impl Runtime for Executor {
    fn now(&self) -> Instant {
        now()
    }

    fn today(&self) -> Duration {
        today()
    }

    fn spawn(&self, task: Task) {
        self.send(Event::Begin(task));
    }

    fn wake_after(&self, time: Duration, sleeper: reply::Sender<()>) {
        self.send(Event::Sleep(now() + time, sleeper));
    }

    fn work(&self, job: Box<dyn FnOnce() + Send>) {
        self.jobs.try_begin(job);
    }
}

fn run(received: &Receiver<Event>, events: &Sender<Event>) {
    let mut tasks = BTreeMap::<u64, (Task, Arc<TaskWaker>)>::new();
    let mut sleeping = BTreeMap::<(Instant, u64), reply::Sender<()>>::new();
    let mut count = 0;
    let mut ready = BTreeSet::new();
    loop {
        while let Some(id) = ready.pop_first() {
            let Some((task, waker)) = tasks.get_mut(&id) else {
                continue;
            };
            waker.is_woken.store(false, Ordering::Release);
            let waker = Waker::from(Arc::clone(waker));
            let mut context = Context::from_waker(&waker);
            match catch_unwind(AssertUnwindSafe(|| task.as_mut().poll(&mut context))) {
                Ok(Poll::Pending) => continue,
                Ok(Poll::Ready(())) => {}
                Err(_) => tracing::error!("a request to a range panicked and gets no response"),
            }
            tasks.remove(&id);
        }
        let next = match sleeping.first_key_value() {
            Some((&(at, _), _)) => received.recv_timeout(at.saturating_duration_since(now())),
            None => received.recv().map_err(RecvTimeoutError::from),
        };
        count += 1;
        match next {
            Ok(Event::Begin(task)) => {
                let (task_id, events) = (count, events.clone());
                let waker = TaskWaker {
                    task: task_id,
                    events,
                    is_woken: AtomicBool::new(true),
                };
                tasks.insert(count, (task, Arc::new(waker)));
                ready.insert(count);
            }
            Ok(Event::Wake(task)) => {
                ready.insert(task);
            }
            Ok(Event::Sleep(at, sender)) => {
                sleeping.insert((at, count), sender);
            }
            Err(RecvTimeoutError::Timeout) => {}
            Ok(Event::Stop) | Err(RecvTimeoutError::Disconnected) => return,
        }
        let now = now();
        while let Some(first) = sleeping.first_entry()
            && first.key().0 <= now
        {
            first.remove().send(());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_go_on_when_they_are_woken_and_in_time() {
        let executor = Arc::new(Executor::new().unwrap());
        let (done, heard) = channel();
        let (sender, receiver) = reply::channel();
        let (of_first, of_second) = (done.clone(), executor.clone() as Arc<dyn Runtime>);
        executor.spawn(Box::pin(async move {
            let answer = receiver.await;
            of_first
                .send(answer.map(|()| 1).unwrap_or_default())
                .unwrap();
        }));
        executor.spawn(Box::pin(async move {
            assert!(of_second.sleep(Duration::from_millis(5)).await);
            sender.send(());
            assert!(of_second.sleep(Duration::ZERO).await);
            done.send(2).unwrap();
        }));
        let mut all = [heard.recv().unwrap(), heard.recv().unwrap()];
        all.sort_unstable();
        assert_eq!(all, [1, 2]);
        executor.stop();
    }
}
