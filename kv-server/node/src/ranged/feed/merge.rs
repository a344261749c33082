//! Merges the pages of several ranges into responses with whole transactions.

use std::collections::BTreeMap;

use bytes::Bytes;
use multiraft::ranged::{Span, Timestamp};

use super::candidates::{Position, size};
use flotilla_proto::peer::ChangesAnswer;
use flotilla_proto::v1::{CommittedTransaction, KeyChange, WatchResponse};

/// Invariant: each change before `end` is sent, is in `changes`, or lies in an unread interval at or after its position.
pub(super) struct Merge {
    changes: BTreeMap<Position, Option<Bytes>>,
    bytes: usize,
    unread: BTreeMap<Position, Vec<Span>>,
    /// The timestamp of the current round.
    end: Timestamp,
}

impl Merge {
    pub(super) fn new(from: Timestamp) -> Self {
        Self {
            changes: BTreeMap::new(),
            bytes: 0,
            unread: BTreeMap::new(),
            end: from,
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn unread_count(&self) -> usize {
        self.unread.values().map(Vec::len).sum()
    }

    pub(super) fn end(&self) -> Timestamp {
        self.end
    }

    /// Begins the next round, which ends before `to`.
    pub(super) fn extend(&mut self, span: Span, to: Timestamp) {
        assert!(self.unread.is_empty(), "the previous round is complete");
        if to > self.end {
            self.leave_unread((self.end, Bytes::new()), span);
            self.end = to;
        }
    }

    /// Removes the intervals that hold back the feed. The caller adds a page for each, or leaves it unread.
    pub(super) fn take_unread(&mut self) -> Option<(Position, Vec<Span>)> {
        self.unread.pop_first()
    }

    pub(super) fn leave_unread(&mut self, from: Position, span: Span) {
        self.unread.entry(from).or_default().push(span);
    }

    /// Adds the page of an interval. It copies the changes, so that a single one does not keep its whole page in memory.
    pub(super) fn add(&mut self, from: &Position, mut span: Span, page: ChangesAnswer) {
        let copy = |bytes: Bytes| Bytes::copy_from_slice(&bytes);
        if !page.unread.is_empty() {
            let start = copy(page.unread);
            let end = std::mem::replace(&mut span.end, start.clone());
            self.leave_unread(from.clone(), Span { start, end });
        }
        if page.next != 0 {
            self.leave_unread((Timestamp(page.next), copy(page.next_key)), span);
        }
        for change in page.changes {
            self.bytes += size(&change.key, change.value.as_ref());
            let position = (Timestamp(change.timestamp), copy(change.key));
            self.changes.insert(position, change.value.map(copy));
        }
    }

    /// Removes the next response, which may be empty. It ends with the change that reaches `bytes_max`, or before that change's transaction.
    pub(super) fn take(&mut self, bytes_max: usize) -> WatchResponse {
        let end = (self.end, Bytes::new());
        let resolved = self.unread.keys().next().unwrap_or(&end);
        let (mut bytes, mut bound) = (0, resolved);
        for (position, value) in self.changes.range(..resolved) {
            if bytes >= bytes_max {
                bound = position;
                break;
            }
            bytes += size(&position.1, value.as_ref());
        }
        // A fragment leaves a change of its transaction behind, so the last part is never empty.
        let first = self.changes.keys().next();
        let fragment = bound < resolved && first.is_some_and(|first| first.0 == bound.0);
        let bound = match fragment {
            true => bound.clone(),
            false => (bound.0, Bytes::new()),
        };
        let rest = self.changes.split_off(&bound);
        let mut transactions = Vec::<CommittedTransaction>::new();
        for ((at, key), value) in std::mem::replace(&mut self.changes, rest) {
            self.bytes -= size(&key, value.as_ref());
            let change = KeyChange {
                key,
                deleted: value.is_none(),
                value: value.unwrap_or_default(),
            };
            match transactions
                .last_mut()
                .filter(|last| last.timestamp == at.0)
            {
                Some(last) => last.changes.push(change),
                None => transactions.push(CommittedTransaction {
                    timestamp: at.0,
                    changes: vec![change],
                }),
            }
        }
        WatchResponse {
            transactions,
            next: bound.0.0,
            fragment,
        }
    }
}
