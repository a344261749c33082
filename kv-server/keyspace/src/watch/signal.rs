//! A value that changes, and the tasks that wait for its next change: of any runtime, or of none.

use std::collections::BTreeMap;
use std::fmt;
use std::future::poll_fn;
use std::mem::take;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};

struct State<T> {
    value: T,
    /// Counts changes, from 1.
    version: u64,
    /// Those who wait, by the numbers of their subscriptions.
    waiting: BTreeMap<u64, Waker>,
    subscriptions: u64,
}

/// The end that changes the value.
pub(crate) struct Source<T>(Arc<Mutex<State<T>>>);

fn locked<T>(state: &Mutex<State<T>>) -> MutexGuard<'_, State<T>> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

impl<T: Copy> Source<T> {
    pub(crate) fn new(value: T) -> Self {
        Self(Arc::new(Mutex::new(State {
            value,
            version: 1,
            waiting: BTreeMap::new(),
            subscriptions: 0,
        })))
    }

    pub(crate) fn get(&self) -> T {
        locked(&self.0).value
    }

    pub(crate) fn has_subscribers(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }

    /// Changes the value, and wakes all that wait. Not under the lock: a task may run at once.
    pub(crate) fn change(&self, change: impl FnOnce(&mut T)) {
        let mut state = locked(&self.0);
        change(&mut state.value);
        state.version += 1;
        if state.waiting.is_empty() {
            return;
        }
        let waiting = take(&mut state.waiting);
        drop(state);
        waiting.into_values().for_each(Waker::wake);
    }

    /// Its first change is the next one.
    pub(crate) fn subscribe(&self) -> Subscription<T> {
        let mut state = locked(&self.0);
        state.subscriptions += 1;
        Subscription {
            state: Arc::clone(&self.0),
            number: state.subscriptions,
            seen: state.version,
        }
    }
}

/// The end that waits for changes; several may be seen as one.
pub struct Subscription<T> {
    state: Arc<Mutex<State<T>>>,
    number: u64,
    seen: u64,
}

impl<T> fmt::Debug for Subscription<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subscription")
            .field("seen", &self.seen)
            .finish_non_exhaustive()
    }
}

impl<T: Copy> Subscription<T> {
    /// The value now. Its change is seen with it.
    pub fn look(&mut self) -> T {
        let state = locked(&self.state);
        self.seen = state.version;
        state.value
    }

    /// Waits until the value has changed since the last look, and gives it. Can be dropped at any time.
    pub async fn changed(&mut self) -> T {
        poll_fn(|context| {
            let mut state = locked(&self.state);
            if state.version == self.seen {
                let task = state.waiting.entry(self.number);
                let task = task.or_insert_with(|| context.waker().clone());
                task.clone_from(context.waker());
                return Poll::Pending;
            }
            self.seen = state.version;
            Poll::Ready(state.value)
        })
        .await
    }
}

impl<T> Drop for Subscription<T> {
    fn drop(&mut self) {
        locked(&self.state).waiting.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use std::future::Future;
    use std::pin::pin;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::{Context, Wake};

    use super::*;

    #[derive(Default)]
    struct Count(AtomicUsize);

    impl Wake for Count {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn each_change_is_seen_once_and_wakes_all_that_wait() {
        let source = Source::new(1);
        let (mut first, mut second) = (source.subscribe(), source.subscribe());
        let count = Arc::new(Count::default());
        let waker = Waker::from(Arc::clone(&count));
        let context = &mut Context::from_waker(&waker);
        {
            let (mut one, mut two) = (pin!(first.changed()), pin!(second.changed()));
            assert!(one.as_mut().poll(context).is_pending());
            assert!(two.as_mut().poll(context).is_pending());
            source.change(|value| *value += 1);
            assert_eq!(count.0.load(Ordering::Relaxed), 2);
            assert_eq!(one.poll(context), Poll::Ready(2));
            assert_eq!(two.poll(context), Poll::Ready(2));
        }
        assert!(pin!(first.changed()).poll(context).is_pending());
        source.change(|value| *value += 1);
        assert_eq!(first.look(), 3);
        assert!(
            pin!(first.changed()).poll(context).is_pending(),
            "it was seen"
        );
        drop((first, second));
        assert!(locked(&source.0).waiting.is_empty());
    }
}
