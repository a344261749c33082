//! Iterates over a range of a transaction, from both ends.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use super::transaction::Transaction;
use super::view::{Step, View, Walk, is_ahead};
use crate::Error;
use crate::mvcc::read::behind;
use crate::state::txn_entry::Span;
use flotilla_proto::mvccpb::KeyValue;

/// After so many deleted keys in a row, a cursor uses and extends the transaction's empty spans.
const SKIPS: usize = if cfg!(test) { 2 } else { 4 };

/// Locks a transaction. No call leaves it half changed, so a panic does not matter.
pub fn lock(txn: &Mutex<Transaction>) -> MutexGuard<'_, Transaction> {
    txn.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The part of a range beyond a key, in the direction of a walk.
fn beyond(range: &Span, key: &[u8], is_back: bool) -> Span {
    let mut rest = range.clone();
    match is_back {
        true => rest.to = Some(Bytes::copy_from_slice(key)),
        false => rest.from = behind(key),
    }
    rest
}

/// One end of a cursor.
#[derive(Default)]
struct End {
    walk: Option<Walk>,
    /// The key that it has returned last.
    last: Option<Bytes>,
    /// Its place among the transaction's open reads.
    read: Option<usize>,
}

/// The keys of a range as of the cursor's creation. It borrows nothing, and ends after an error.
pub struct Cursor {
    txn: Arc<Mutex<Transaction>>,
    view: View,
    /// The transaction's count of changes for this view.
    changes: u64,
    tracks_reads: bool,
    range: Span,
    wants_values: bool,
    ends: [End; 2],
    is_over: bool,
}

impl std::fmt::Debug for Cursor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Cursor").finish_non_exhaustive()
    }
}

impl Cursor {
    /// Starts at both ends of a range. `state` is the content of `txn`.
    #[must_use]
    pub fn new(txn: &Arc<Mutex<Transaction>>, state: &Transaction, range: Span) -> Self {
        Self {
            txn: Arc::clone(txn),
            view: state.view.clone(),
            changes: state.changes,
            tracks_reads: state.reads.is_some(),
            is_over: range.is_empty(),
            range,
            wants_values: true,
            ends: Default::default(),
        }
    }

    /// A new cursor over another range of the same view.
    #[must_use]
    pub fn over(&self, range: Span) -> Self {
        Self {
            txn: Arc::clone(&self.txn),
            view: self.view.clone(),
            is_over: range.is_empty(),
            range,
            ends: Default::default(),
            ..*self
        }
    }

    /// The state that it reads.
    #[must_use]
    pub fn view(&self) -> &View {
        &self.view
    }

    /// Moves one end past the rest of a span, which contains the key that this end has just returned. The transaction does not depend on
    /// that key.
    pub fn pass(&mut self, span: &Span, is_back: bool) {
        let (own, mut rest) = (usize::from(is_back), self.range.clone());
        let end = span.to.clone().expect("the span has an end");
        let reached = if is_back { &end } else { &span.from };
        if let Some(reads) = &mut lock(&self.txn).reads {
            let last = Some(reached.clone());
            reads.extend(&mut self.ends[own].read, (&self.range, is_back), last);
        }
        if let Some(other) = &self.ends[1 - own].last {
            rest = beyond(&rest, other, !is_back);
        }
        match is_back {
            true => rest.to = Some(span.from.clone()),
            false => rest.from = end,
        }
        *self = self.over(rest);
    }

    /// From now on it may return empty values.
    pub fn skip_values(&mut self) {
        self.wants_values = false;
    }

    /// The next key from the front, or from the back.
    pub fn step(&mut self, is_back: bool) -> Option<Result<KeyValue, Error>> {
        if self.is_over {
            return None;
        }
        let (own, next) = (usize::from(is_back), self.find(is_back));
        let other = self.ends[1 - own].last.as_ref();
        let is_left = |kv: &KeyValue| other.is_none_or(|other| is_ahead(&kv.key, other, is_back));
        let next = next.map(|next| next.filter(is_left));
        self.is_over = !matches!(next, Ok(Some(_)));
        if let Ok(next) = &next {
            let end = &mut self.ends[own];
            end.last = next.as_ref().map(|kv| kv.key.clone());
            if self.tracks_reads
                && let Some(reads) = &mut lock(&self.txn).reads
            {
                reads.extend(&mut end.read, (&self.range, is_back), end.last.clone());
            }
        }
        next.transpose()
    }

    /// The transaction, unless it has changed since the cursor's creation.
    fn current(&self) -> Option<MutexGuard<'_, Transaction>> {
        Some(lock(&self.txn)).filter(|txn| txn.is_at(self.changes))
    }

    /// Starts a walk at the first key of `rest` that is not known to be absent. With `if_skips` it does so only if that skips some.
    fn start(&mut self, mut rest: Span, is_back: bool, if_skips: bool) {
        let skips = (self.current()).is_some_and(|txn| txn.empty.skip(&mut rest, is_back));
        if skips || !if_skips {
            let walk = Walk::new(&self.view, rest, is_back, self.wants_values);
            self.ends[usize::from(is_back)].walk = Some(walk);
        }
    }

    fn find(&mut self, is_back: bool) -> Result<Option<KeyValue>, Error> {
        let (own, mut skipped) = (usize::from(is_back), 0);
        if self.ends[own].walk.is_none() {
            let last = self.ends[own].last.as_ref();
            if last.is_none()
                && let Some(mut txn) = self.current()
                && let Some(kv) = txn.buffered_end(&self.range, is_back)?
            {
                return Ok(Some(kv));
            }
            let rest = last.map_or(self.range.clone(), |key| beyond(&self.range, key, is_back));
            self.start(rest, is_back, false);
        }
        let found = loop {
            let walk = self.ends[own].walk.as_mut().expect("it was started");
            match walk.step(&self.view)? {
                Step::Found(kv) => break Some(kv),
                Step::End => break None,
                Step::Skipped(key) => {
                    skipped += 1;
                    if skipped % SKIPS == 0 {
                        self.start(beyond(&self.range, &key, is_back), is_back, true);
                    }
                }
            }
        };
        // Without this, removing the first key again and again would take quadratic time.
        if skipped >= SKIPS
            && let Some(mut txn) = self.current()
        {
            let last = self.ends[own].last.as_ref();
            let rest = last.map_or(self.range.clone(), |key| beyond(&self.range, key, is_back));
            let before = |kv: &KeyValue| beyond(&rest, &kv.key, !is_back);
            let empty = found.as_ref().map_or(rest.clone(), before);
            txn.empty.insert(Span { number: 0, ..empty });
        }
        Ok(found)
    }
}

impl Drop for Cursor {
    fn drop(&mut self) {
        for read in self.ends.iter().filter_map(|end| end.read) {
            lock(&self.txn).track(|reads| reads.close(read));
        }
    }
}
