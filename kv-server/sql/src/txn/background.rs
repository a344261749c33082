//! A call of the store that continues while its session does other work.

use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use flotilla_sql_store::{Pending, Store};

/// The output of the call; `None` if the store has stopped. Dropping it does not cancel the call.
pub(crate) struct Background<T>(Arc<Mutex<Slot<T>>>);

struct Slot<T> {
    output: Option<T>,
    has_ended: bool,
    waker: Option<Waker>,
}

/// Ends the wait when the task completes or is dropped.
struct End<T>(Background<T>);

impl<T> Drop for End<T> {
    fn drop(&mut self) {
        let waker = {
            let mut slot = self.0.slot();
            slot.has_ended = true;
            slot.waker.take()
        };
        waker.into_iter().for_each(Waker::wake);
    }
}

impl<T> Background<T> {
    fn slot(&self) -> MutexGuard<'_, Slot<T>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T: Send + 'static> Background<T> {
    /// Runs the call on this thread until it first waits, so that calls start in their order.
    pub(super) fn start(store: &dyn Store, mut call: Pending<'static, T>) -> Self {
        let slot = Arc::new(Mutex::new(Slot {
            output: None,
            has_ended: false,
            waker: None,
        }));
        let end = End(Self(slot.clone()));
        match call.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(output) => end.0.slot().output = Some(output),
            Poll::Pending => store.spawn(Box::pin(async move {
                let (end, output) = (end, call.await);
                end.0.slot().output = Some(output);
            })),
        }
        Self(slot)
    }
}

impl<T> Future for Background<T> {
    type Output = Option<T>;

    fn poll(self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<Option<T>> {
        let mut slot = self.slot();
        if slot.has_ended {
            return Poll::Ready(slot.output.take());
        }
        slot.waker = Some(task.waker().clone());
        Poll::Pending
    }
}
