//! Reads and removes the first or the last key of a range again and again, as programs do with a queue. Neither opens an engine cursor
//! each time.

use bytes::Bytes;

use super::transaction::Transaction;
use super::tree::Keyed;
use super::view::{Step, View, Walk, is_ahead, to_key_value};
use crate::Error;
use crate::mvcc::read::behind;
use crate::state::txn_entry::Span;
use flotilla_proto::mvccpb::KeyValue;

/// The walk of the last removal. The next one continues it, unless the transaction has written to its range since.
pub(super) struct Parked {
    pub(super) range: Span,
    is_back: bool,
    view: View,
    walk: Walk,
}

/// A transaction remembers the ends of so many ranges.
const ENDS_MAX: usize = 8;

/// One end of a range in the snapshot and the draft: they have no key ahead of `key`, or none at all.
pub(super) struct KnownEnd {
    range: Span,
    is_back: bool,
    key: Option<Bytes>,
}

impl Transaction {
    /// The first key of a range, or its last one, if it is in the buffer.
    pub(super) fn buffered_end(
        &mut self,
        range: &Span,
        is_back: bool,
    ) -> Result<Option<KeyValue>, Error> {
        let Some(row) = self.view.first_buffered(range, is_back) else {
            return Ok(None);
        };
        let is_same = |end: &KnownEnd| end.is_back == is_back && end.range == *range;
        let at = self.ends.iter().position(is_same);
        let Some(end) = at.map(|at| &self.ends[at]) else {
            let mut below = self.view.clone();
            below.buffer = Default::default();
            let key = match Walk::new(&below, range.clone(), is_back, false).step(&below)? {
                Step::Found(KeyValue { key, .. }) | Step::Skipped(key) => Some(key),
                Step::End => None,
            };
            self.ends.truncate(ENDS_MAX - 1);
            self.ends.insert(
                0,
                KnownEnd {
                    range: range.clone(),
                    is_back,
                    key,
                },
            );
            return self.buffered_end(range, is_back);
        };
        let is_hidden = (end.key.as_ref()).is_some_and(|key| is_ahead(key, row.key(), is_back));
        Ok((!is_hidden).then(|| to_key_value(row.to_own())).flatten())
    }

    /// Removes the first key of a range, or its last one, unless `accept` fails for it. With `joins`, consecutive removals become one
    /// deleted range; without it, each is a buffered write.
    ///
    /// # Errors
    /// The engine's, and those of `accept`.
    pub fn pop<E: From<Error>>(
        &mut self,
        range: &Span,
        (is_back, joins): (bool, bool),
        accept: impl FnOnce(KeyValue) -> Result<(), E>,
    ) -> Result<(), E> {
        let Some((kv, removed, parked)) = self.find_end(range, is_back)? else {
            return Ok(());
        };
        let key = (!joins).then(|| kv.key.clone());
        accept(kv)?;
        match key {
            Some(key) => self.write(&key, None),
            None => self.delete_range(removed, Some(1)),
        }
        self.parked = Some(parked);
        Ok(())
    }

    /// The key at one end of a range, and the span whose deletion removes it.
    fn find_end(
        &mut self,
        range: &Span,
        is_back: bool,
    ) -> Result<Option<(KeyValue, Span, Box<Parked>)>, Error> {
        let parked = self.parked.take();
        let parked = parked.filter(|it| it.is_back == is_back && it.range == *range);
        let mut parked = parked.unwrap_or_else(|| {
            let mut rest = range.clone();
            self.empty.skip(&mut rest, is_back);
            Box::new(Parked {
                range: range.clone(),
                is_back,
                view: self.view.clone(),
                walk: Walk::new(&self.view, rest, is_back, true),
            })
        });
        let mut has_skipped = false;
        let found = loop {
            match parked.walk.step(&parked.view)? {
                Step::Found(kv) => break Some(kv),
                Step::End => break None,
                Step::Skipped(_) => has_skipped = true,
            }
        };
        // The part of the range that precedes the key, and the same with the key.
        let (mut before, mut passed) = (range.clone(), range.clone());
        if let Some(kv) = &found {
            let after = behind(&kv.key);
            let key = after.slice(..kv.key.len());
            match is_back {
                true => (before.from, passed.from) = (after, key),
                false => (before.to, passed.to) = (Some(key), Some(after)),
            }
        }
        self.track(|reads| reads.ranges.insert(passed.clone()));
        if has_skipped {
            self.empty.insert(before.clone());
        }
        let Some(kv) = found else { return Ok(None) };
        let deleted = &self.view.deleted;
        if is_back {
            let next = deleted.first_in(&before).map(|next| &next.from);
            passed.to = Some(next.unwrap_or(&before.from).max(&before.from).clone());
        } else {
            let last = deleted.last_in(&before).and_then(|last| last.to.as_ref());
            let start = last.into_iter().chain(&before.to).min();
            passed.from = start.cloned().unwrap_or_default();
        }
        Ok(Some((kv, passed, parked)))
    }
}
