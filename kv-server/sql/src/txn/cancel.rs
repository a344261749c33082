//! Cancellation and timeouts of statements, and fairness between the sessions of a thread.
//!
//! A server polls a session on a *shared* thread, which serves other clients too. A call that needs much time or memory there declares itself
//! *long* and yields, and the server polls the rest of it elsewhere. A computation without effects, such as a function or the binder, cannot
//! yield. It runs as an *attempt*: the next check fails it, and it starts again on the other thread.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::atomic::{
    AtomicBool, AtomicI64, AtomicU64,
    Ordering::{Relaxed, SeqCst},
};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::{Poll, Waker};
use std::time::Duration;

use flotilla_sql_store::{Pending, Store};
use flotilla_sql_types::{Error, Result, budget, search};

use super::account::{Account, Charge};
use super::context::Context;

/// A statement lets other tasks of its thread run after this time.
const SLICE_US: i64 = 200;
/// A call is long once it has used a shared thread for this time. Its waits do not count.
const SHARED_US_MAX: i64 = 2_000;

/// Interrupts the statements of one session, from any thread. A commit in flight is never interrupted.
pub struct Cancel {
    pub(super) store: Arc<dyn Store>,
    is_cancelled: AtomicBool,
    is_terminated: AtomicBool,
    blocks_others: AtomicBool,
    /// The end of `statement_timeout`; 0 if there is none.
    deadline_us: AtomicI64,
    waker: Mutex<Option<Waker>>,
    on_end: OnceLock<Box<dyn Fn(Error) + Send + Sync>>,
    on_long_work: OnceLock<fn()>,
    /// The setting `bytea_output`, which values read through `Host`.
    pub(super) escapes_bytes: AtomicBool,
    /// The setting `row_security` is off.
    pub(super) needs_all_rows: AtomicBool,
    search: Mutex<search::Settings>,
    /// The seed of `random()`, and the number of its calls.
    pub(super) draws: (OnceLock<u64>, AtomicU64),
    account: Arc<Account>,
    /// The memory that [`budget`] has asked for.
    working: Mutex<Charge>,
    /// Only the thread that polls the session uses this field and the following ones.
    is_on_shared_thread: AtomicBool,
    is_long: AtomicBool,
    is_in_attempt: AtomicBool,
    /// The time at which the call becomes long if the current poll lasts.
    long_from_us: AtomicI64,
}

impl Cancel {
    pub(super) fn new(store: Arc<dyn Store>, account: Arc<Account>) -> Self {
        Self {
            store,
            is_cancelled: AtomicBool::new(false),
            is_terminated: AtomicBool::new(false),
            blocks_others: AtomicBool::new(false),
            deadline_us: AtomicI64::new(0),
            waker: Mutex::new(None),
            on_end: OnceLock::new(),
            on_long_work: OnceLock::new(),
            escapes_bytes: AtomicBool::new(false),
            needs_all_rows: AtomicBool::new(false),
            search: Mutex::new(search::Settings::DEFAULT),
            draws: Default::default(),
            working: Mutex::new(Charge::new(account.clone())),
            account,
            is_on_shared_thread: AtomicBool::new(false),
            is_long: AtomicBool::new(false),
            is_in_attempt: AtomicBool::new(false),
            long_from_us: AtomicI64::new(0),
        }
    }

    /// Fails the running statement with 57014. It has no effect on later statements.
    pub fn cancel(&self) {
        self.is_cancelled.store(true, SeqCst);
        self.wake();
    }

    /// Fails the running statement and all later ones with 57P01.
    pub fn terminate(&self) {
        self.is_terminated.store(true, SeqCst);
        self.wake();
    }

    /// Sets the function that closes the connection when another session terminates this one.
    pub fn on_end(&self, close: Box<dyn Fn(Error) + Send + Sync>) {
        self.on_end.get_or_init(|| close);
    }

    /// Whether the session may hold a lock that is stronger than `ACCESS SHARE`.
    pub fn blocks_others(&self) -> bool {
        self.blocks_others.load(Relaxed)
    }

    pub(super) fn set_blocks_others(&self, blocks: bool) {
        self.blocks_others.store(blocks, Relaxed);
    }

    /// Suspends `bytea_output = escape` until the result is dropped.
    pub(crate) fn print_hex(self: &Arc<Self>) -> Option<HexOutput> {
        self.escapes_bytes.load(Relaxed).then(|| {
            self.escapes_bytes.store(false, Relaxed);
            HexOutput(self.clone())
        })
    }

    pub(super) fn search(&self) -> MutexGuard<'_, search::Settings> {
        self.search.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn end_session(&self) {
        self.terminate();
        if let (Some(close), Err(reason)) = (self.on_end.get(), self.check()) {
            close(reason);
        }
    }

    fn wake(&self) {
        if let Some(waker) = self.replace_waker(None) {
            waker.wake();
        }
    }

    fn replace_waker(&self, waker: Option<Waker>) -> Option<Waker> {
        let mut slot = self.waker.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::replace(&mut slot, waker)
    }

    pub(super) fn forget_requests(&self) {
        self.is_cancelled.store(false, SeqCst);
    }

    /// A timeout of 0 is none.
    pub(super) fn start_timeout(&self, timeout_ms: u32) {
        let deadline_us = match timeout_ms {
            0 => 0,
            _ => self.store.clock_us() + i64::from(timeout_ms) * 1000,
        };
        self.deadline_us.store(deadline_us, SeqCst);
    }

    pub(crate) fn check(&self) -> Result<()> {
        if self.is_terminated.load(SeqCst) {
            let text = "terminating connection due to administrator command";
            return Err(Error::new("57P01", text));
        }
        if self.is_cancelled.load(SeqCst) {
            let text = "canceling statement due to user request";
            return Err(Error::new("57014", text));
        }
        match self.deadline_us.load(SeqCst) {
            0 => Ok(()),
            deadline if self.store.clock_us() < deadline => Ok(()),
            _ => Err(statement_timeout()),
        }
    }

    /// Waits for a future, unless the statement is cancelled or a timeout expires first. A `lock_timeout_ms` of 0 is none.
    pub(crate) async fn interruptible<T>(
        &self,
        future: impl Future<Output = T>,
        lock_timeout_ms: u32,
    ) -> Result<T> {
        let mut future = pin!(future);
        let mut timer = None;
        poll_fn(|task| {
            if let Poll::Ready(output) = future.as_mut().poll(task) {
                return Poll::Ready(Ok(output));
            }
            self.replace_waker(Some(task.waker().clone()));
            self.check()?;
            let timer = timer.get_or_insert_with(|| {
                let (wait_us, error) = self.first_timeout(lock_timeout_ms)?;
                let wait = Duration::from_micros(wait_us.max(0).unsigned_abs());
                Some((self.store.sleep(wait), error))
            });
            match timer {
                Some((sleep, error)) => sleep.as_mut().poll(task).map(|()| Err(error())),
                None => Poll::Pending,
            }
        })
        .await
    }

    fn first_timeout(&self, lock_timeout_ms: u32) -> Option<(i64, fn() -> Error)> {
        let deadline = self.deadline_us.load(SeqCst);
        let statement_us = (deadline != 0).then(|| deadline - self.store.clock_us());
        let lock_us = i64::from(lock_timeout_ms) * 1000;
        if lock_us > 0 && statement_us.is_none_or(|left| lock_us < left) {
            return Some((lock_us, lock_timeout));
        }
        Some((statement_us?, statement_timeout))
    }
}

impl Cancel {
    /// Says whether the following polls of the session delay other clients. At first they do not.
    pub fn set_thread(&self, is_shared: bool) {
        self.is_on_shared_thread.store(is_shared, Relaxed);
    }

    /// Sets a function that computations call regularly while they run on a thread that is not shared. It may block.
    pub fn on_long_work(&self, pause: fn()) {
        self.on_long_work.get_or_init(|| pause);
    }

    /// Whether the running call should be polled on a thread that is not shared.
    pub fn is_long(&self) -> bool {
        self.is_long.load(Relaxed)
    }

    /// Counts memory for the session, or fails with 53200.
    pub fn charge(&self, bytes: usize) -> Result<Charge> {
        let mut charge = Charge::new(self.account.clone());
        charge.resize(bytes).map(|()| charge)
    }

    /// Counts memory that exists already, even beyond the limits.
    pub(super) fn force_charge(&self, bytes: usize) -> Charge {
        let mut charge = Charge::new(self.account.clone());
        charge.force(bytes).expect("a forced charge has no limit");
        charge
    }

    /// Runs one call of the session within its budget.
    pub(crate) async fn run<T>(
        self: Arc<Self>,
        mut call: Pin<&mut (dyn Future<Output = T> + Send + '_)>,
    ) -> T {
        if self.account.has_large_charge() {
            self.is_long.store(true, Relaxed);
            if self.must_move() {
                yield_now().await;
            }
        }
        let mut left_us = SHARED_US_MAX;
        let output = poll_fn(|task| {
            let _budget = budget::enter(self.clone());
            if !self.is_on_shared_thread.load(Relaxed) {
                return call.as_mut().poll(task);
            }
            let end_us = self.store.clock_us() + left_us;
            self.long_from_us.store(end_us, Relaxed);
            let polled = call.as_mut().poll(task);
            if polled.is_pending() {
                left_us = end_us - self.store.clock_us();
                self.is_long.store(self.is_long() || left_us < 0, Relaxed);
            }
            polled
        })
        .await;
        self.is_long.store(false, Relaxed);
        output
    }

    pub(crate) fn run_boxed(
        self: Arc<Self>,
        mut call: Pending<'_, Result<()>>,
    ) -> Pending<'_, Result<()>> {
        Box::pin(async move { self.run(call.as_mut()).await })
    }

    pub(super) fn is_on_shared_thread(&self) -> bool {
        self.is_on_shared_thread.load(Relaxed)
    }

    #[inline]
    fn must_move(&self) -> bool {
        self.is_long() && self.is_on_shared_thread.load(Relaxed)
    }

    /// Declares the call long. On a shared thread that fails the attempt, if there is one.
    fn become_long(&self) -> Result<()> {
        self.is_long.store(true, Relaxed);
        if self.must_move() && self.is_in_attempt.load(Relaxed) {
            return Err(Error::new(
                "57014",
                "the computation moves to another thread",
            ));
        }
        Ok(())
    }

    /// Declares the call long. Returns whether it is still on a shared thread.
    pub(super) fn declare_long(&self) -> bool {
        self.is_long.store(true, Relaxed);
        self.must_move()
    }

    /// Declares the call long, and waits until the server has moved it.
    pub(crate) async fn leave_shared_thread(&self) -> Result<()> {
        self.is_long.store(true, Relaxed);
        while self.must_move() {
            self.check()?;
            yield_now().await;
        }
        Ok(())
    }

    /// Lets the server move the session off a shared thread for a cleanup, even after a cancel or between calls.
    pub(super) async fn clean_up(&self, work: impl FnOnce()) {
        let was_long = self.is_long();
        if self.declare_long() {
            yield_now().await;
        }
        work();
        self.is_long.store(was_long, Relaxed);
    }

    /// Fails if the call was cancelled, and leaves a shared thread if its time there is over.
    pub(crate) async fn pause_if_long(&self) -> Result<()> {
        budget::Owner::check_time(self)?;
        if self.must_move() {
            yield_now().await;
        }
        Ok(())
    }

    /// Runs a computation without effects. `None` means that it is too much for a shared thread.
    #[inline]
    pub(crate) fn attempt<T>(&self, computation: impl FnOnce() -> T) -> Option<T> {
        self.is_in_attempt.store(true, Relaxed);
        let output = computation();
        self.is_in_attempt.store(false, Relaxed);
        if self.must_move() {
            budget::release();
            return None;
        }
        Some(output)
    }

    /// Runs a computation without effects, on another thread if it turns out to be long.
    pub(crate) async fn compute<T>(&self, computation: impl Fn() -> Result<T>) -> Result<T> {
        loop {
            if let Some(result) = self.attempt(&computation) {
                return result;
            }
            self.leave_shared_thread().await?;
        }
    }
}

impl budget::Owner for Cancel {
    fn check_time(&self) -> Result<()> {
        if !self.is_on_shared_thread.load(Relaxed)
            && let Some(pause) = self.on_long_work.get()
        {
            pause();
        }
        self.check()?;
        if self.is_on_shared_thread.load(Relaxed)
            && (self.is_long() || self.store.clock_us() > self.long_from_us.load(Relaxed))
        {
            self.become_long()?;
        }
        Ok(())
    }

    fn reserve(&self, bytes: usize) -> Result<()> {
        if bytes > 0 {
            self.become_long()?;
        }
        self.working
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .resize(bytes)
    }
}

pub(crate) struct HexOutput(Arc<Cancel>);

impl Drop for HexOutput {
    fn drop(&mut self) {
        self.0.escapes_bytes.store(true, Relaxed);
    }
}

fn yield_now() -> impl Future<Output = ()> {
    let mut has_yielded = false;
    poll_fn(move |task| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        task.waker().wake_by_ref();
        Poll::Pending
    })
}

fn statement_timeout() -> Error {
    Error::new("57014", "canceling statement due to statement timeout")
}

fn lock_timeout() -> Error {
    Error::new("55P03", "canceling statement due to lock timeout")
}

impl Context {
    /// Fails if the statement was cancelled or has timed out, and lets other sessions run. Call it once per batch of rows.
    pub(crate) async fn checkpoint(&mut self) -> Result<()> {
        self.cancel.check()?;
        if self.cancel.must_move() || self.shared.store.clock_us() - self.slice_start_us > SLICE_US
        {
            // Commands that free memory have no checkpoints.
            if self.cancel.is_long() {
                self.cancel.account.check_process()?;
            }
            yield_now().await;
            self.slice_start_us = self.shared.store.clock_us();
        }
        Ok(())
    }
}
