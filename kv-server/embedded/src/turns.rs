//! Transactions that met a conflict retry one at a time, in the order of their arrival.

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The longest wait for a turn. A transaction that holds one may itself wait for another transaction.
const TURN_WAIT: Duration = Duration::from_secs(1);

/// The first in the queue has the turn.
#[derive(Debug, Default)]
pub(crate) struct Turns(Mutex<VecDeque<Arc<Condvar>>>);

/// A place in the queue, which it leaves when it is dropped.
pub(crate) struct Turn<'a>(&'a Turns, Arc<Condvar>);

impl Turns {
    /// Waits for the turn; none when that takes too long.
    pub(crate) fn take(&self) -> Option<Turn<'_>> {
        let (turn, mut queue) = (Turn(self, Arc::default()), self.lock());
        queue.push_back(Arc::clone(&turn.1));
        let waits = |queue: &mut VecDeque<_>| !Arc::ptr_eq(&queue[0], &turn.1);
        let waited = turn.1.wait_timeout_while(queue, TURN_WAIT, waits);
        let (queue, waited) = waited.unwrap_or_else(PoisonError::into_inner);
        drop(queue);
        (!waited.timed_out()).then_some(turn)
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<Arc<Condvar>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let mut queue = self.0.lock();
        queue.retain(|place| !Arc::ptr_eq(place, &self.1));
        let next = queue.front().cloned();
        drop(queue);
        next.inspect(|next| next.notify_one());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn turns_follow_the_order_of_arrival() {
        let (turns, order) = (Turns::default(), Mutex::new(Vec::new()));
        std::thread::scope(|threads| {
            let (_first, turns, order) = (turns.take().unwrap(), &turns, &order);
            for number in 0..4 {
                let thread = threads.spawn(move || {
                    let turn = turns.take();
                    order.lock().unwrap().extend(turn.as_ref().map(|_| number));
                });
                while turns.lock().len() < number + 2 && !thread.is_finished() {
                    std::thread::yield_now();
                }
            }
        });
        // On a busy machine some may have given up.
        let order = order.into_inner().unwrap();
        assert!(order.is_sorted() && turns.lock().is_empty(), "{order:?}");
    }
}
