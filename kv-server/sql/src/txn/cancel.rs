//! Cancellation and timeouts of statements, and fairness between the sessions of a thread.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::task::{Poll, Waker};
use std::time::Duration;

use flotilla_sql_store::Store;
use flotilla_sql_types::{Error, Result};

use super::context::Context;

/// A statement lets other tasks of its thread run after this time.
const SLICE_US: i64 = 200;

/// Interrupts the statements of one session, from any thread. A commit in flight is never interrupted.
pub struct Cancel {
    pub(super) store: Arc<dyn Store>,
    is_cancelled: AtomicBool,
    is_terminated: AtomicBool,
    /// The end of `statement_timeout`; 0 if there is none.
    deadline_us: AtomicI64,
    waker: Mutex<Option<Waker>>,
    on_end: OnceLock<Box<dyn Fn(Error) + Send + Sync>>,
}

impl Cancel {
    pub(super) fn new(store: Arc<dyn Store>) -> Self {
        Self {
            store,
            is_cancelled: AtomicBool::new(false),
            is_terminated: AtomicBool::new(false),
            deadline_us: AtomicI64::new(0),
            waker: Mutex::new(None),
            on_end: OnceLock::new(),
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

    pub(super) fn start_statement(&self, deadline_us: i64) {
        self.is_cancelled.store(false, SeqCst);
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
    pub(super) async fn interruptible<T>(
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
        if self.shared.store.clock_us() - self.slice_start_us > SLICE_US {
            let mut has_yielded = false;
            poll_fn(|task| {
                if std::mem::replace(&mut has_yielded, true) {
                    return Poll::Ready(());
                }
                task.waker().wake_by_ref();
                Poll::Pending
            })
            .await;
            self.slice_start_us = self.shared.store.clock_us();
        }
        Ok(())
    }
}
