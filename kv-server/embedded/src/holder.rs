//! Ends the wait of a write for a transaction of [`Db::begin_exclusive`](crate::Db::begin_exclusive) that the writer itself may hold.
//!
//! A [`Txn`](crate::Txn) can move between threads and tasks, so the library knows only which thread used it last. A write therefore waits
//! for as long as somebody uses the transaction, and fails once nobody has for a while: soon on that thread, and later on any other.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::Duration;

use flotilla_keyspace::txn::{Claim, Waiter, WriteLock};
use flotilla_machine::HostError;

use crate::room::sleep;
use crate::{Error, ErrorKind, Result};

/// The interval at which a wait checks the transaction.
pub(crate) const TICK: Duration = Duration::from_secs(1);
/// The thread that used the transaction last may have just sent it to another one.
const OWN_THREAD_WAIT: Duration = Duration::from_secs(2);
/// Another task on that thread may hold the transaction while it awaits something else.
const OWN_THREAD_AWAIT: Duration = Duration::from_secs(10);
/// Any other thread may have received the transaction without having used it yet.
const IDLE_WAIT: Duration = Duration::from_secs(60);

/// A number for this thread, other than 0.
fn this_thread() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    thread_local!(static OWN: u64 = NEXT.fetch_add(1, Relaxed));
    OWN.with(|own| *own)
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The transaction of `begin_exclusive` that holds a keyspace's write lock, if there is one.
#[derive(Default)]
pub(crate) struct Holder {
    /// The thread that used it last; 0 without a transaction.
    user: AtomicU64,
    /// Changes with each use.
    uses: AtomicU64,
    /// The submitted writes that somebody waits for. A thread checks them unless this is `None`.
    watched: Mutex<Option<Vec<Watched>>>,
}

type Watched = (Weak<Queued>, Wait);

/// Marks a transaction as the holder until it is dropped, which must precede the release of the lock.
pub(crate) struct Held(pub(crate) Arc<Holder>);

impl Drop for Held {
    fn drop(&mut self) {
        self.0.user.store(0, Relaxed);
    }
}

/// The caller that a wait suspends.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Waits {
    Thread,
    Task,
}

/// One wait for the lock.
pub(crate) struct Wait {
    thread: u64,
    waits: Waits,
    uses: u64,
    idle: Duration,
}

impl Holder {
    /// Notes that this thread uses the transaction.
    #[inline]
    pub(crate) fn note_call(&self) {
        self.user.store(this_thread(), Relaxed);
        self.note_progress();
    }

    /// The same for an iterator, which may be on another thread than its transaction.
    #[inline]
    pub(crate) fn note_progress(&self) {
        self.uses.store(self.uses.load(Relaxed) + 1, Relaxed);
    }

    pub(crate) fn start_wait(&self, waits: Waits) -> Wait {
        Wait {
            thread: this_thread(),
            waits,
            uses: self.uses.load(Relaxed),
            idle: Duration::ZERO,
        }
    }

    /// Follows each [`TICK`] of a wait. An error ends it.
    pub(crate) fn tick(&self, wait: &mut Wait) -> Result<()> {
        let (user, uses) = (self.user.load(Relaxed), self.uses.load(Relaxed));
        let is_idle = std::mem::replace(&mut wait.uses, uses) == uses && user != 0;
        wait.idle = if is_idle {
            wait.idle + TICK
        } else {
            Duration::ZERO
        };
        let (most, kind) = match (user == wait.thread, wait.waits) {
            (true, Waits::Thread) => (OWN_THREAD_WAIT, ErrorKind::Invalid),
            (true, Waits::Task) => (OWN_THREAD_AWAIT, ErrorKind::Busy),
            (false, _) => (IDLE_WAIT, ErrorKind::Busy),
        };
        if wait.idle < most {
            return Ok(());
        }
        let text = format!(
            "nothing was written, because a transaction of `Db::begin_exclusive` holds the write lock, and has been idle for {} s; \
             write through that transaction, or end it first",
            most.as_secs()
        );
        Err(Error::new(kind, text))
    }

    /// As [`WriteLock::lock_with`], for a write whose wait can be ended.
    pub(crate) fn enqueue(
        self: &Arc<Self>,
        lock: &Arc<WriteLock>,
        claim: Claim,
        waiter: Waiter,
    ) -> Arc<Queued> {
        let queued = Arc::new(Queued {
            holder: Arc::clone(self),
            waiter: Mutex::new(Some(waiter)),
            is_watched: AtomicBool::new(false),
            refusal: OnceLock::new(),
        });
        let own = Arc::clone(&queued);
        let granted = move |guard| own.take().map_or((), |waiter| waiter(guard));
        lock.lock_with(claim, Box::new(granted));
        queued
    }

    /// Checks the watched writes until there is none. A future has no timer of its own.
    fn run_watchdog(&self) {
        loop {
            sleep(TICK);
            let (mut watched, mut ended) = (locked(&self.watched), Vec::new());
            let Some(all) = watched.as_mut().filter(|all| !all.is_empty()) else {
                *watched = None;
                return;
            };
            all.retain_mut(|(queued, wait)| {
                let queued = queued.upgrade().filter(|it| locked(&it.waiter).is_some());
                let refusal = self.tick(wait).err();
                let stays = queued.is_some() && refusal.is_none();
                ended.extend(queued.zip(refusal));
                stays
            });
            drop(watched);
            (ended.into_iter()).for_each(|(queued, error)| queued.refuse(error));
        }
    }
}

/// A submitted write in the queue of the write lock.
pub(crate) struct Queued {
    holder: Arc<Holder>,
    /// `None` once it has the lock, or was refused.
    waiter: Mutex<Option<Waiter>>,
    is_watched: AtomicBool,
    refusal: OnceLock<Error>,
}

impl Queued {
    fn take(&self) -> Option<Waiter> {
        locked(&self.waiter).take()
    }

    fn refuse(&self, error: Error) {
        if let Some(waiter) = self.take() {
            self.refusal.get_or_init(|| error);
            waiter(Err(HostError::Busy));
        }
    }

    /// The error that has ended its wait.
    pub(crate) fn refusal(&self) -> Option<Error> {
        self.refusal.get().map(Error::copy)
    }

    /// Notes that this thread waits for the outcome. A write that nobody waits for stays in the queue until the lock is free.
    pub(crate) fn watch(self: &Arc<Self>, waits: Waits) {
        if self.holder.user.load(Relaxed) == 0 || self.is_watched.swap(true, Relaxed) {
            return;
        }
        let mut watched = locked(&self.holder.watched);
        if watched.is_none() {
            let holder = Arc::clone(&self.holder);
            let thread = std::thread::Builder::new().name("txn-watchdog".to_owned());
            if let Err(error) = thread.spawn(move || holder.run_watchdog()) {
                drop(watched);
                return self.refuse(Error::caused(ErrorKind::Busy, error));
            }
        }
        let wait = self.holder.start_wait(waits);
        (watched.get_or_insert_default()).push((Arc::downgrade(self), wait));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_ends_only_while_the_transaction_is_idle_and_soonest_on_its_thread() {
        for (is_own, waits, seconds, kind) in [
            (true, Waits::Thread, 2, ErrorKind::Invalid),
            (true, Waits::Task, 10, ErrorKind::Busy),
            (false, Waits::Thread, 60, ErrorKind::Busy),
            (false, Waits::Task, 60, ErrorKind::Busy),
        ] {
            let holder = Holder::default();
            let mut wait = holder.start_wait(waits);
            (0..100).for_each(|_| holder.tick(&mut wait).unwrap());
            holder.note_call();
            if !is_own {
                std::thread::scope(|threads| drop(threads.spawn(|| holder.note_call())));
            }
            for _ in 0..100 {
                holder.note_progress();
                holder.tick(&mut wait).unwrap();
            }
            (1..seconds).for_each(|_| holder.tick(&mut wait).unwrap());
            assert_eq!(holder.tick(&mut wait).unwrap_err().kind(), kind);
        }
    }
}
