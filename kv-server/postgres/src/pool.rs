//! The threads that run long statements, so that the RPC threads stay free for other clients.
//!
//! A connection's task stays on its RPC thread. While its statement is long, the task lends the session's future to a thread of the pool,
//! one turn at a time, and keeps watching the client. A turn needs one of a few permits. A function call cannot yield, so when it
//! outlasts its turn, it keeps its thread but passes the permit on, and queues for another.

use std::cell::Cell;
use std::future::poll_fn;
use std::panic::resume_unwind;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use flotilla_sql::Cancel;
use flotilla_sql_store::Pending;
use rustix::process::{Resource, getrlimit};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};

const PERMITS_PER_CORE: usize = 4;
const PERMITS_MIN: usize = 16;
/// As that of an RPC thread.
const STACK_BYTES: usize = 16 << 20;
/// A `ulimit` on memory counts whole stacks, so those of the pool may take only this part of it.
const STACKS_DIVISOR: u64 = 6;
const THREADS_MIN: usize = 2;
/// After this time a statement gives its thread back as soon as it yields.
const TURN: Duration = Duration::from_millis(10);
/// How often a statement that waits for a thread is polled in place, so that it notices a timeout or a cancel.
const QUEUED_POLL: Duration = Duration::from_millis(100);
/// The longest wait within a function call, which notices no cancel meanwhile.
const BLOCKED_MAX: Duration = Duration::from_millis(250);
/// The longest time for which a statement keeps its core from other threads.
const BURST: Duration = Duration::from_millis(1);

pub(crate) struct Pool {
    /// Only its blocking threads are used, which start on demand and exit when they are idle. `None` during the drop.
    threads: Option<Runtime>,
    /// A statement waits for a thread here, where it still notices a cancel, and not in the runtime's queue.
    free_threads: Arc<Semaphore>,
    /// Each session waits for at most one permit.
    turns: Arc<Semaphore>,
}

/// The right of this thread to run a statement.
struct Turn {
    turns: Arc<Semaphore>,
    permit: Option<OwnedSemaphorePermit>,
    end: Instant,
}

thread_local! {
    static CURRENT: Cell<Option<Turn>> = const { Cell::new(None) };
    static END_OF_BURST: Cell<Option<Instant>> = const { Cell::new(None) };
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// When statements occupy all cores, the kernel would make each thread that a request wakes wait for several of its ticks.
fn share_core(now: Instant) {
    if END_OF_BURST.get().is_none_or(|end| now > end) {
        thread::yield_now();
        END_OF_BURST.set(Some(Instant::now() + BURST));
    }
}

/// Lets the waiting statements run if this thread's turn is over. After [`BLOCKED_MAX`] it takes a turn without a permit.
fn pass_turn() {
    let Some(mut turn) = CURRENT.take() else {
        return;
    };
    let now = Instant::now();
    share_core(now);
    if now > turn.end {
        turn.permit = None;
        let waker = Waker::from(Arc::new(Unpark(thread::current())));
        let mut next = pin!(turn.turns.clone().acquire_owned());
        while let Some(left) = (now + BLOCKED_MAX).checked_duration_since(Instant::now()) {
            if let Poll::Ready(permit) = next.as_mut().poll(&mut Context::from_waker(&waker)) {
                turn.permit = permit.ok();
                break;
            }
            thread::park_timeout(left);
        }
        turn.end = Instant::now() + TURN;
    }
    CURRENT.set(Some(turn));
}

/// Returns this thread's permit, also after a panic.
struct EndOfTurn;

impl Drop for EndOfTurn {
    fn drop(&mut self) {
        CURRENT.set(None);
    }
}

/// The waker of one turn. It wakes the pool's thread during the turn, and the connection's task afterwards.
struct Signal {
    is_raised: AtomicBool,
    is_over: AtomicBool,
    thread: OnceLock<Thread>,
    task: Waker,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.is_raised.store(true, SeqCst);
        if self.is_over.load(SeqCst) {
            self.task.wake_by_ref();
        } else if let Some(thread) = self.thread.get() {
            thread.unpark();
        }
    }
}

/// Polls a session on this thread for one turn.
fn take_turn<T>(
    session: &mut Pending<'static, T>,
    cancel: &Cancel,
    signal: &Arc<Signal>,
) -> Option<T> {
    signal.thread.get_or_init(thread::current);
    let (waker, end) = (Waker::from(signal.clone()), Instant::now() + TURN);
    cancel.set_thread(false);
    while cancel.is_long()
        && let Some(left) = end.checked_duration_since(Instant::now())
    {
        if !signal.is_raised.swap(false, SeqCst) {
            thread::park_timeout(left);
        } else if let Poll::Ready(output) = session.as_mut().poll(&mut Context::from_waker(&waker))
        {
            return Some(output);
        } else {
            share_core(Instant::now());
        }
    }
    cancel.set_thread(true);
    signal.is_over.store(true, SeqCst);
    None
}

impl Pool {
    pub(crate) fn new(sessions_max: usize) -> Self {
        let cores = thread::available_parallelism().map_or(1, usize::from);
        let count = PERMITS_MIN.max(PERMITS_PER_CORE * cores);
        let threads_max = [Resource::Data, Resource::As]
            .into_iter()
            .filter_map(|memory| usize::try_from(getrlimit(memory).current? / STACKS_DIVISOR).ok())
            .map(|bytes| THREADS_MIN.max(bytes / STACK_BYTES))
            .fold(
                sessions_max.clamp(count, Semaphore::MAX_PERMITS / 2),
                usize::min,
            );
        let threads = Builder::new_current_thread()
            .max_blocking_threads(threads_max)
            .thread_name("flotilla-sql")
            .thread_stack_size(STACK_BYTES)
            .build();
        Self {
            threads: Some(threads.expect("a runtime without drivers needs no resources")),
            free_threads: Arc::new(Semaphore::new(threads_max)),
            turns: Arc::new(Semaphore::new(count)),
        }
    }

    /// Runs a session to its end. While the session is elsewhere, the task calls `watch` in its place, which returns whether the session
    /// has something new to see.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        mut session: Pending<'static, T>,
        cancel: &Arc<Cancel>,
        watch: &(dyn Fn() -> bool + Sync),
    ) -> T {
        let threads = self
            .threads
            .as_ref()
            .expect("the pool has not been dropped");
        let waker = poll_fn(|task| Poll::Ready(task.waker().clone())).await;
        cancel.on_long_work(pass_turn);
        cancel.set_thread(true);
        loop {
            if !cancel.is_long() {
                let in_place = poll_fn(|task| match session.as_mut().poll(task) {
                    Poll::Pending if cancel.is_long() => Poll::Ready(None),
                    polled => polled.map(Some),
                });
                if let Some(output) = in_place.await {
                    return output;
                }
            }
            let mut turn = pin!(async {
                let thread = self.free_threads.clone().acquire_owned().await.ok()?;
                Some((thread, self.turns.clone().acquire_owned().await.ok()?))
            });
            let permits = loop {
                if let Ok(permits) = timeout(QUEUED_POLL, &mut turn).await {
                    break permits;
                }
                match session.as_mut().poll(&mut Context::from_waker(&waker)) {
                    Poll::Ready(output) => return output,
                    Poll::Pending if !cancel.is_long() => break None,
                    Poll::Pending => {}
                }
            };
            let Some((thread, permit)) = permits else {
                continue;
            };
            let signal = Arc::new(Signal {
                is_raised: AtomicBool::new(true),
                is_over: AtomicBool::new(false),
                thread: OnceLock::new(),
                task: waker.clone(),
            });
            let (home, lent) = (Handle::current(), (cancel.clone(), signal.clone()));
            let turns = self.turns.clone();
            let mut job = threads.spawn_blocking(move || {
                // The session's timers belong to the runtime of its RPC thread.
                let (_home, _thread) = (home.enter(), thread);
                // A statement that can yield does so before this time.
                let end = Instant::now() + 2 * TURN;
                CURRENT.set(Some(Turn {
                    turns,
                    permit: Some(permit),
                    end,
                }));
                let _end = EndOfTurn;
                take_turn(&mut session, &lent.0, &lent.1).ok_or(session)
            });

            let joined = poll_fn(|task| {
                if watch() {
                    signal.is_raised.store(true, SeqCst);
                    signal.thread.get().inspect(|thread| thread.unpark());
                }
                Pin::new(&mut job).poll(task)
            });
            session = match joined.await {
                Ok(Ok(output)) => return output,
                Ok(Err(unfinished)) => unfinished,
                Err(error) => resume_unwind(error.into_panic()),
            };

            // A long statement that waits, as for a lock, needs no thread.
            poll_fn(
                |_| match !cancel.is_long() || signal.is_raised.load(SeqCst) || watch() {
                    true => Poll::Ready(()),
                    false => Poll::Pending,
                },
            )
            .await;
        }
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        // The last owner may be a task, which must not block.
        if let Some(threads) = self.threads.take() {
            threads.shutdown_background();
        }
    }
}
