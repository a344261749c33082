//! For how long the stores of other members were silent, for threads that do not run the host.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use raft_log::NodeId;

use crate::TICK_MS;

/// Written by the host at each tick that it sees, which is at least as often as it exchanges beats.
#[derive(Debug, Default)]
pub(crate) struct Silences(Mutex<BTreeMap<NodeId, (u64, bool)>>);

impl Silences {
    /// The ticks since each store was heard, and whether its disk is full.
    pub(crate) fn publish(&self, silences: impl Iterator<Item = (NodeId, (u64, bool))>) {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        known.clear();
        known.extend(silences);
    }

    pub(crate) fn is_full(&self, id: NodeId) -> bool {
        let known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        known.get(&id).is_some_and(|(_, is_full)| *is_full)
    }

    pub(crate) fn of(&self, id: NodeId) -> Option<Duration> {
        let known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (ticks, _) = known.get(&id)?;
        Some(Duration::from_millis(ticks.saturating_mul(TICK_MS)))
    }
}
