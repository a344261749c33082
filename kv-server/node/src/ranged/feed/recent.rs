//! An index of the keys that a leader has proposed lately, by timestamp. It saves feeds that keep up a search of the range's history.
//!
//! The first call of a feed starts the index, and it ends when the calls do. Without it a write pays for one atomic load. The index is valid
//! for one term. It may list writes that were aborted, because readers look each key up in the state.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use multiraft::ranged::upload::{Bug, is_on};
use multiraft::ranged::{Attempt, Command, Timestamp};
use raft_log::Term;

use super::candidates::{Candidates, Position, size};

/// While a store's indexes exceed this size together, each one shrinks to an equal share of it.
const STORE_BYTES: usize = 8 << 20;
/// A call drops the writes that are this many milliseconds older than its page.
const KEPT_MS: u64 = 5_000;

/// The indexes of a store, and their bytes.
#[derive(Default)]
pub(super) struct Budget {
    indexes: AtomicUsize,
    bytes: AtomicUsize,
}

/// The index of one range, while it has one.
#[derive(Default)]
pub(in crate::ranged) struct RecentWrites {
    is_on: AtomicBool,
    /// Counts the indexes that have started.
    started: AtomicUsize,
    index: Mutex<Option<Index>>,
}

struct Index {
    term: Term,
    /// The index has all writes after this timestamp; none until the oracle has responded.
    start: Option<Timestamp>,
    /// The newest timestamp of a write that it has dropped.
    dropped: Timestamp,
    writes: BTreeSet<Position>,
    bytes: usize,
    /// A feed has called since the last check.
    is_used: bool,
    budget: Arc<Budget>,
}

impl Index {
    fn new(term: Term, budget: Arc<Budget>) -> Self {
        budget.indexes.fetch_add(1, Ordering::Relaxed);
        Self {
            term,
            start: None,
            dropped: Timestamp::ZERO,
            writes: BTreeSet::new(),
            bytes: 0,
            is_used: true,
            budget,
        }
    }

    fn add(&mut self, at: Timestamp, key: &[u8]) {
        if self.writes.insert((at, Bytes::copy_from_slice(key))) {
            self.bytes += size(key, None);
            (self.budget.bytes).fetch_add(size(key, None), Ordering::Relaxed);
        }
        self.shrink(Timestamp::ZERO);
    }

    /// Drops the writes before a timestamp, and the oldest ones beyond its share.
    fn shrink(&mut self, before: Timestamp) {
        let Budget { indexes, bytes } = &*self.budget;
        while let Some((at, key)) = self.writes.first() {
            let is_full = bytes.load(Ordering::Relaxed) > STORE_BYTES
                && self.bytes > STORE_BYTES / indexes.load(Ordering::Relaxed);
            if !is_full && *at >= before {
                return;
            }
            self.dropped = self.dropped.max(*at);
            self.bytes -= size(key, None);
            bytes.fetch_sub(size(key, None), Ordering::Relaxed);
            self.writes.pop_first();
        }
    }

    fn has_all_from(&self, from: Timestamp) -> bool {
        self.start
            .is_some_and(|start| from > start.max(self.dropped))
    }
}

impl Drop for Index {
    fn drop(&mut self) {
        self.budget.indexes.fetch_sub(1, Ordering::Relaxed);
        self.budget.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl RecentWrites {
    fn lock(&self) -> MutexGuard<'_, Option<Index>> {
        self.index.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records the keys of an entry that the leader is about to propose.
    pub(in crate::ranged) fn record(&self, command: &Command) {
        if !self.is_on.load(Ordering::SeqCst) {
            return;
        }
        let (at, changes) = match command {
            Command::Write { at, changes, .. } => (*at, changes),
            Command::Stage {
                attempt, changes, ..
            } => (attempt.at, changes),
            _ => return,
        };
        if let Some(index) = &mut *self.lock() {
            changes.iter().for_each(|change| index.add(at, &change.key));
        }
    }

    /// The same for an entry that commits an upload, whose keys the index does not list.
    pub(in crate::ranged) fn record_upload(&self, command: &Command) {
        if let Command::Write { at, .. }
        | Command::Stage {
            attempt: Attempt { at, .. },
            ..
        } = command
            && let Some(index) = &mut *self.lock()
            && !is_on(Bug::FeedIndexMissesUpload)
        {
            index.dropped = index.dropped.max(*at);
        }
    }

    /// Starts the index of a term in which this store has led, or keeps it alive. Returns the number of a new index, for `renew`.
    pub(super) fn keep(&self, budget: &Arc<Budget>, term: Term) -> Option<usize> {
        let mut index = self.lock();
        if let Some(index) = index.as_mut().filter(|index| index.term >= term) {
            index.is_used = true;
            index.shrink(Timestamp::ZERO);
            return None;
        }
        *index = Some(Index::new(term, Arc::clone(budget)));
        let number = self.started.fetch_add(1, Ordering::Relaxed) + 1;
        self.is_on.store(true, Ordering::SeqCst);
        Some(number)
    }

    /// Sets the start of an index, or ends it if it has no start or was not used. False if it has ended.
    pub(super) fn renew(&self, number: usize, start: Option<Timestamp>) -> bool {
        let mut current = self.lock();
        let is_current = self.started.load(Ordering::Relaxed) == number;
        let Some(index) = current.as_mut().filter(|_| is_current) else {
            return false;
        };
        index.start = start;
        if start.is_none() || !std::mem::take(&mut index.is_used) {
            self.is_on.store(false, Ordering::SeqCst);
            *current = None;
        }
        current.is_some()
    }

    /// Offers the writes of a page. False if the index may lack some. The caller has frozen the page's interval in this term.
    pub(super) fn list(&self, term: Term, candidates: &mut Candidates) -> bool {
        let from = candidates.from.clone();
        let mut index = self.lock();
        let is_complete = |index: &&mut Index| index.term == term && index.has_all_from(from.0);
        let Some(index) = index.as_mut().filter(is_complete) else {
            return false;
        };
        index.shrink(Timestamp::at_ms(from.0.ms().saturating_sub(KEPT_MS)));
        for (at, key) in index.writes.range(from..) {
            if candidates.span.contains(key) && !candidates.offer(*at, key) {
                break;
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_index_drops_its_oldest_writes_and_leaves_a_share_to_another() {
        let budget = Arc::new(Budget::default());
        let [mut busy, mut calm] = [(); 2].map(|()| Index::new(Term(1), Arc::clone(&budget)));
        (busy.start, calm.start) = (Some(Timestamp(1)), Some(Timestamp(1)));
        let key = [7; 4_096];
        (2..5_000).for_each(|at| busy.add(Timestamp(at), &key));
        (2..100).for_each(|at| calm.add(Timestamp(at), &key));
        busy.shrink(Timestamp::ZERO);
        assert!(budget.bytes.load(Ordering::Relaxed) <= STORE_BYTES);
        let oldest = busy.writes.first().unwrap().0;
        assert!(busy.has_all_from(oldest) && !busy.has_all_from(oldest.before()));
        assert!(calm.has_all_from(Timestamp(2)) && !calm.has_all_from(Timestamp(1)));
        drop((busy, calm));
        assert_eq!(budget.bytes.load(Ordering::Relaxed), 0);
    }
}
