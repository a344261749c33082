//! Threads for reads that may take long, so that an RPC thread never waits for the engine to walk a range.
//!
//! The queue has a bound; a read that finds it full is refused, and the client may try again, or it runs on the thread that asks.
//! Each thread is a [`Worker`], so an idle pool has none.

use std::collections::VecDeque;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use raft_log::worker::Worker;

use crate::Error;
use crate::reply;

type Job = Box<dyn FnOnce() + Send>;

/// A few threads and a bounded queue. Dropping it finishes what is queued.
pub struct ScanPool(Arc<Shared>);

struct Shared {
    name: &'static str,
    workers: Vec<Worker>,
    queued_max: usize,
    state: Mutex<State>,
}

struct State {
    queue: VecDeque<Job>,
    /// The positions of the workers without a job. The last one had one most recently, so its thread is the most likely to exist.
    idle: Vec<usize>,
    is_closed: bool,
}

impl ScanPool {
    /// A pool of up to `threads` threads with this name, behind a queue of `queued_max` reads.
    ///
    /// # Errors
    /// None today: no thread is started yet.
    pub fn start(name: &'static str, threads: usize, queued_max: usize) -> io::Result<Self> {
        assert!(
            threads > 0 && queued_max > 0,
            "a pool without threads or queue serves nobody"
        );
        Ok(Self(Arc::new(Shared {
            name,
            workers: (0..threads).map(|_| Worker::new(name)).collect(),
            queued_max,
            state: Mutex::new(State {
                queue: VecDeque::new(),
                idle: (0..threads).collect(),
                is_closed: false,
            }),
        })))
    }

    /// Runs a read on a thread of the pool, or on this one when none can be started.
    pub async fn run<T: Send + 'static, E: From<Error> + Send + 'static>(
        &self,
        read: impl FnOnce() -> Result<T, E> + Send + 'static,
    ) -> Result<T, E> {
        answered(self.begin(read)?).await
    }

    /// The same, and the read begins before its answer is waited for: see [`answered`].
    pub(crate) fn begin<T: Send + 'static, E: From<Error> + Send + 'static>(
        &self,
        read: impl FnOnce() -> Result<T, E> + Send + 'static,
    ) -> Result<reply::Receiver<Result<T, E>>, E> {
        let (job, answer) = job(read);
        match self.0.push(job) {
            Ok(()) => {}
            Err(Refused::Full(_)) => return Err(Error::TooManyRequests.into()),
            Err(Refused::NoThread(job)) => job(),
        }
        Ok(answer)
    }

    /// As [`Self::run`], but on the thread that asks when the queue is full.
    pub(crate) async fn run_or_help<T: Send + 'static, E: From<Error> + Send + 'static>(
        &self,
        read: impl FnOnce() -> Result<T, E> + Send + 'static,
    ) -> Result<T, E> {
        let (job, answer) = job(read);
        if let Err(Refused::Full(job) | Refused::NoThread(job)) = self.0.push(job) {
            job();
        }
        answered(answer).await
    }

    /// Begins work that answers by itself; false when the queue is full, and then it is not done.
    pub fn try_begin(&self, work: impl FnOnce() + Send + 'static) -> bool {
        self.0.push(Box::new(work)).is_ok()
    }

    /// Finishes what is queued, and takes nothing more.
    pub fn close(&self) {
        self.0.lock().is_closed = true;
        self.0.workers.iter().for_each(Worker::stop);
        // A worker may have stopped before its first job.
        drop(self.0.run_queued());
    }
}

/// Waits for a read that has begun.
pub(crate) async fn answered<T, E: From<Error>>(
    answer: reply::Receiver<Result<T, E>>,
) -> Result<T, E> {
    answer.await.map_err(|_| lost())?
}

/// Gives a job back that was not queued.
enum Refused {
    Full(Job),
    /// None runs, and the system starts none.
    NoThread(Job),
}

impl Shared {
    /// Queues a job, and wakes an idle worker for it.
    fn push(self: &Arc<Self>, job: Job) -> Result<(), Refused> {
        let mut state = self.lock();
        if state.is_closed || state.queue.len() >= self.queued_max {
            return Err(Refused::Full(job));
        }
        if let Some(nth) = state.idle.pop() {
            let start = || {
                let shared = Arc::clone(self);
                move || {
                    shared.run_queued().idle.push(nth);
                    None
                }
            };
            if let Err(error) = self.workers[nth].wake(start) {
                state.idle.push(nth);
                // Otherwise the busy ones come to it.
                if state.idle.len() == self.workers.len() {
                    tracing::warn!(%error, name = self.name, "no thread can be started for a read");
                    return Err(Refused::NoThread(job));
                }
            }
        }
        state.queue.push_back(job);
        Ok(())
    }

    /// Runs jobs until the queue is empty, and returns its lock.
    fn run_queued(&self) -> MutexGuard<'_, State> {
        let mut state = self.lock();
        while let Some(job) = state.queue.pop_front() {
            drop(state);
            // A read changes nothing, so its panic costs its own answer only.
            if catch_unwind(AssertUnwindSafe(job)).is_err() {
                tracing::error!("a read panicked");
            }
            state = self.lock();
        }
        state
    }

    /// No job runs under the lock, so nothing panics there.
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A read to be run, and where its answer comes.
fn job<T: Send + 'static, E: Send + 'static>(
    read: impl FnOnce() -> Result<T, E> + Send + 'static,
) -> (Job, reply::Receiver<Result<T, E>>) {
    let (sender, receiver) = reply::channel();
    let job = Box::new(move || {
        // The caller may have gone away while this waited: then nobody needs the answer.
        if !sender.is_closed() {
            sender.send(read());
        }
    });
    (job, receiver)
}

fn lost() -> Error {
    Error::Internal("a read failed; see the log".to_owned())
}

impl Drop for ScanPool {
    fn drop(&mut self) {
        self.close();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;
    use std::thread;

    use super::*;

    #[test]
    fn threads_start_with_work_and_end_without_it() {
        let pool = ScanPool::start("flotilla-scan", 4, 8).unwrap();
        // The function of each thread holds a reference.
        let threads = || Arc::strong_count(&pool.0) - 1;
        assert_eq!(threads(), 0);
        for _ in 0..20 {
            let (done, ended) = channel();
            assert!(pool.try_begin(move || done.send(()).unwrap()));
            ended.recv().unwrap();
            while pool.0.lock().idle.len() < 4 {
                thread::yield_now();
            }
            assert_eq!(pool.0.lock().idle, [0, 1, 2, 3]);
        }
        while threads() > 0 {
            thread::yield_now();
        }
        // All of these end only together.
        let all = Arc::new(std::sync::Barrier::new(5));
        for _ in 0..4 {
            let all = Arc::clone(&all);
            assert!(pool.try_begin(move || {
                all.wait();
            }));
        }
        all.wait();
        pool.close();
        assert_eq!(threads(), 0);
        assert!(!pool.try_begin(|| ()));
    }

    #[test]
    fn full_queue_refuses_and_panic_costs_one_read() {
        let pool = ScanPool::start("flotilla-scan", 1, 1).unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .build()
            .unwrap();
        let (started, running) = channel();
        let (release, held) = channel::<()>();
        runtime.block_on(async {
            let first = pool.run(move || {
                started.send(()).unwrap();
                held.recv().unwrap();
                Ok::<_, Error>(1)
            });
            let rest = async {
                running.recv().unwrap();
                let second = pool.run(|| -> Result<i32, Error> { panic!("in a read") });
                let third = async {
                    assert_eq!(
                        pool.run(|| Ok::<i32, _>(3)).await,
                        Err(Error::TooManyRequests)
                    );
                    let here = || Ok::<_, Error>(thread::current().id());
                    assert_eq!(pool.run_or_help(here).await, here());
                    release.send(()).unwrap();
                };
                tokio::join!(second, third).0
            };
            let (first, second) = tokio::join!(first, rest);
            assert_eq!(first, Ok(1));
            assert!(matches!(second, Err(Error::Internal(_))));
            assert_eq!(pool.run(|| Ok(4)).await, Ok::<_, Error>(4));
        });
    }
}
