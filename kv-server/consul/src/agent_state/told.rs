//! News of checks on their way from the runner to the catalog: the newest of each check.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::{Notify, watch};

use crate::probe::{Outcome, Results};

/// Results that one log entry holds at most.
pub(crate) const BATCH_MAX: usize = 256;

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Told {
    waiting: Mutex<Waiting>,
    /// There is more.
    pub(crate) more: Notify,
    /// All news up to this number are in the catalog.
    done: watch::Sender<u64>,
}

#[derive(Debug, Default)]
struct Waiting {
    /// Counts the news.
    count: u64,
    changed: BTreeMap<Arc<str>, Outcome>,
    /// Checks whose services are to go.
    overdue: BTreeSet<Arc<str>>,
}

/// News that were taken together.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    pub(crate) changed: BTreeMap<Arc<str>, Outcome>,
    pub(crate) overdue: BTreeSet<Arc<str>>,
    count: u64,
    /// Whether there were more than fit.
    pub(crate) is_part: bool,
}

impl Told {
    /// No call leaves it half changed.
    fn lock(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// How many news there were until now.
    pub(crate) fn count(&self) -> u64 {
        self.lock().count
    }

    /// Takes news, at most so many.
    pub(crate) fn take(&self, max: usize) -> Batch {
        let mut waiting = self.lock();
        let rest = match waiting.changed.keys().nth(max).cloned() {
            Some(key) => waiting.changed.split_off(&key),
            None => BTreeMap::new(),
        };
        let is_part = !rest.is_empty();
        Batch {
            changed: std::mem::replace(&mut waiting.changed, rest),
            overdue: std::mem::take(&mut waiting.overdue),
            count: waiting.count,
            is_part,
        }
    }

    /// Takes a batch back that has not reached the catalog.
    pub(crate) fn give_back(&self, batch: Batch) {
        let mut waiting = self.lock();
        for (check, outcome) in batch.changed {
            // There may be newer ones.
            waiting.changed.entry(check).or_insert(outcome);
        }
        waiting.overdue.extend(batch.overdue);
    }

    /// A batch is in the catalog.
    pub(crate) fn finish(&self, batch: &Batch) {
        if !batch.is_part {
            self.done.send_replace(batch.count);
        }
    }

    /// Waits until all news up to a number are in the catalog.
    pub(crate) async fn reached(&self, count: u64) {
        let mut done = self.done.subscribe();
        // It lasts as long as this.
        let _ = done.wait_for(|done| *done >= count).await;
    }
}

impl Results for Told {
    fn changed(&self, check: &str, outcome: &Outcome) {
        let mut waiting = self.lock();
        waiting.count += 1;
        waiting.changed.insert(check.into(), outcome.clone());
        drop(waiting);
        self.more.notify_one();
    }

    fn overdue(&self, check: &str) {
        self.lock().overdue.insert(check.into());
        self.more.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;
    use crate::probe::Status;

    #[test]
    fn batch_that_comes_back_does_not_replace_newer_news() {
        let told = Told::default();
        let old = Outcome::new(Status::Passing, "old");
        let new = Outcome::new(Status::Critical, "new");
        told.changed("a", &old);
        told.changed("b", &old);
        let batch = told.take(9);
        told.changed("a", &new);
        told.give_back(batch);
        let batch = told.take(9);
        let outcomes: Vec<_> = batch.changed.values().collect();
        assert_eq!(outcomes, [&new, &old]);
    }

    #[test]
    fn news_have_arrived_when_the_last_part_of_them_has() {
        let told = Told::default();
        for check in ["a", "b", "c"] {
            told.changed(check, &Outcome::new(Status::Passing, ""));
        }
        let mut reached = pin!(told.reached(told.count()));
        let mut context = Context::from_waker(Waker::noop());
        let first = told.take(2);
        assert!(first.is_part && first.changed.len() == 2);
        told.finish(&first);
        assert!(reached.as_mut().poll(&mut context).is_pending());
        told.finish(&told.take(2));
        assert!(reached.as_mut().poll(&mut context).is_ready());
    }
}
