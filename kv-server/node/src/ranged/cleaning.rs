//! Holds back the entries that clean up after a transaction over several ranges, until they can share a sync.
//!
//! There are three of them, one after the other, and no client waits for any. With a sync each they would keep the disk busy, and the next
//! transaction would wait for two. So they go with the next entry that somebody does wait for, when a reader needs them, or after a moment.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::seam::Runtime;

/// The longest that an entry is held back.
const WAIT: Duration = Duration::from_millis(2);

type Proposal = Box<dyn FnOnce() + Send>;

/// The entries that are held back on a store. Each belongs to a task that waits for it.
#[derive(Default)]
pub(super) struct Cleaning(Mutex<State>);

#[derive(Default)]
struct State {
    held: Vec<Proposal>,
    /// Counts the times that entries were let go.
    round: u64,
    has_timer: bool,
}

impl Cleaning {
    pub(super) fn hold(self: &Arc<Self>, runtime: &Arc<dyn Runtime>, proposal: Proposal) {
        let mut state = self.lock();
        state.held.push(proposal);
        if std::mem::replace(&mut state.has_timer, true) {
            return;
        }
        let (own, clock, mut round) = (Arc::clone(self), Arc::clone(runtime), state.round);
        drop(state);
        runtime.spawn(Box::pin(async move {
            while clock.sleep(WAIT / 2).await {
                let mut state = own.lock();
                // While clients write, their entries take these along.
                if std::mem::replace(&mut round, state.round) == state.round {
                    state.has_timer = false;
                    drop(state);
                    return own.let_go();
                }
            }
        }));
    }

    /// Proposes all of them.
    pub(super) fn let_go(&self) {
        let mut state = self.lock();
        state.round += 1;
        let held = std::mem::take(&mut state.held);
        drop(state);
        held.into_iter().for_each(|propose| propose());
    }

    pub(super) fn is_empty(&self) -> bool {
        self.lock().held.is_empty()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
