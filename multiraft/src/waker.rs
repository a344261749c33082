//! Wakes the host's thread for what arrives, unless another thread runs turns and will see it.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU8, Ordering};
use std::thread::Thread;

/// A turn follows in any case.
const WOKEN: u8 = 0;
/// A thread runs turns, and nothing has arrived since its last one began.
const WATCHED: u8 = 1;
/// A thread runs turns, and something has arrived that its last one may not have seen.
const MISSED: u8 = 2;
/// Nobody runs turns: the host's thread is to be woken.
const ASLEEP: u8 = 3;

#[derive(Default)]
pub(crate) struct Waker {
    state: AtomicU8,
    thread: OnceLock<Thread>,
}

impl Waker {
    /// The calling thread is the one to wake.
    pub(crate) fn set_thread(&self) {
        let own = std::thread::current();
        self.thread.set(own).expect("one thread runs a host");
    }

    /// A turn begins: it sees everything that has arrived before.
    pub(crate) fn watch(&self) {
        self.state.store(WATCHED, Ordering::SeqCst);
    }

    /// Nobody runs turns from now on. False when something has arrived since the last one began, so that another one is due.
    pub(crate) fn rest(&self) -> bool {
        let (from, to) = (WATCHED, ASLEEP);
        let changed = (self.state).compare_exchange(from, to, Ordering::SeqCst, Ordering::SeqCst);
        changed.is_ok()
    }

    /// Something has arrived.
    pub(crate) fn wake(&self) {
        let next = |state| match state {
            WATCHED => Some(MISSED),
            ASLEEP => Some(WOKEN),
            _ => None,
        };
        let before = (self.state).fetch_update(Ordering::SeqCst, Ordering::SeqCst, next);
        if before == Ok(ASLEEP) {
            self.unpark();
        }
    }

    /// Something is left to do for the host's thread.
    pub(crate) fn call(&self) {
        self.state.store(WOKEN, Ordering::SeqCst);
        self.unpark();
    }

    pub(crate) fn is_woken(&self) -> bool {
        self.state.load(Ordering::SeqCst) == WOKEN
    }

    fn unpark(&self) {
        if let Some(thread) = self.thread.get() {
            thread.unpark();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arrival_during_a_turn_asks_for_another_one_and_wakes_nobody() {
        let waker = Waker::default();
        waker.watch();
        waker.wake();
        assert!(!waker.rest() && !waker.is_woken());
        waker.watch();
        assert!(waker.rest());
        waker.wake();
        assert!(waker.is_woken());
    }
}
