//! Ends the commits that wait for the log while it has no space.
//!
//! The log keeps an entry that it has accepted until it can write it, however long that takes. Other clients have a timeout of their own,
//! but a SQL session would wait in silence, and not even a disconnect would end it. One task watches all commits, because a timer for each
//! would cost a change of thread.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Poll;
use std::time::{Duration, Instant};

use multiraft::reply;

use crate::ranged::Shared;
use crate::ranged::routing::PATIENCE;

const LOOK_EVERY: Duration = Duration::from_secs(1);

/// The commits of this member that are in flight.
#[derive(Default)]
pub(super) struct Stalls(Mutex<State>);

#[derive(Default)]
struct State {
    last: u64,
    /// The start of each commit, and the means to end it.
    commits: BTreeMap<u64, (Instant, reply::Sender<()>)>,
    is_watched: bool,
}

/// Removes a commit when it is dropped.
struct Entry<'a>(&'a Stalls, u64);

impl Drop for Entry<'_> {
    fn drop(&mut self) {
        self.0.state().commits.remove(&self.1);
    }
}

impl Stalls {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs a commit. None if it has stalled; it may still take effect.
    pub(super) async fn guard<T>(
        self: &Arc<Self>,
        ranges: &Arc<Shared>,
        mut commit: Pin<&mut impl Future<Output = T>>,
    ) -> Option<T> {
        let (sender, stalled) = reply::channel();
        let (_entry, was_watched) = {
            let mut state = self.state();
            state.last += 1;
            let number = state.last;
            state.commits.insert(number, (ranges.runtime.now(), sender));
            let was_watched = std::mem::replace(&mut state.is_watched, true);
            (Entry(self, number), was_watched)
        };
        if !was_watched {
            let task = Arc::clone(self).watch(Arc::clone(ranges));
            ranges.runtime.spawn(Box::pin(task));
        }
        let mut stalled = pin!(stalled);
        poll_fn(|task| match commit.as_mut().poll(task) {
            Poll::Ready(outcome) => Poll::Ready(Some(outcome)),
            Poll::Pending => stalled.as_mut().poll(task).map(|_| None),
        })
        .await
    }

    async fn watch(self: Arc<Self>, ranges: Arc<Shared>) {
        let mut is_watched = true;
        while is_watched && ranges.runtime.sleep(LOOK_EVERY).await {
            let is_full = ranges.disk.log.shortage().is_some()
                || ranges.disk.member.space().are_most_peers_full();
            let (mut state, mut stalled) = (self.state(), Vec::new());
            while let Some(oldest) = state.commits.first_entry()
                && is_full
                && ranges.runtime.since(oldest.get().0) >= PATIENCE
            {
                stalled.push(oldest.remove().1);
            }
            is_watched = !state.commits.is_empty();
            state.is_watched = is_watched;
            drop(state);
            stalled.into_iter().for_each(|commit| commit.send(()));
        }
    }
}
