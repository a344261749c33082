//! Positions in a feed, and the choice of those that fit in a page.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use bytes::Bytes;
use multiraft::ranged::{Span, StateError, Timestamp};

use flotilla_keyspace::ranged::RangeView;
use flotilla_proto::peer::range_answer::Kind;
use flotilla_proto::peer::{ChangedKey, ChangesAnswer, ChangesRead};

/// The memory that a change takes beside its key and value.
const CHANGE_OVERHEAD_BYTES: usize = 64;

/// The place of a change in a feed: its timestamp and its key. An empty key precedes all changes of its timestamp.
pub(super) type Position = (Timestamp, Bytes);

pub(super) fn size(key: &[u8], value: Option<&Bytes>) -> usize {
    key.len() + value.map_or(0, Bytes::len) + CHANGE_OVERHEAD_BYTES
}

pub(super) fn plain(kind: Kind, timestamp: Timestamp) -> ChangesAnswer {
    ChangesAnswer {
        kind: kind.into(),
        timestamp: timestamp.0,
        ..ChangesAnswer::default()
    }
}

/// The oldest versions that a page may have. Some of them may turn out to be no changes.
pub(super) struct Candidates {
    pub(super) span: Span,
    pub(super) from: Position,
    /// The first position that is left out: the end of the request, or a version that does not fit.
    end: Position,
    positions: BTreeSet<Position>,
    bytes: usize,
    bytes_max: usize,
}

impl Candidates {
    pub(super) fn new(read: ChangesRead) -> Self {
        let (start, end) = (read.start, read.end);
        Self {
            span: Span { start, end },
            from: (Timestamp(read.from), read.from_key),
            end: (Timestamp(read.to), Bytes::new()),
            positions: BTreeSet::new(),
            bytes: 0,
            bytes_max: usize::try_from(read.bytes_max).unwrap_or(usize::MAX),
        }
    }

    /// Offers a version of the interval, in any order. False if it is too new for the page.
    pub(super) fn offer(&mut self, at: Timestamp, key: &[u8]) -> bool {
        if (at, key) >= (self.end.0, &self.end.1[..]) {
            return false;
        }
        if (at, key) >= (self.from.0, &self.from.1[..])
            && self.positions.insert((at, Bytes::copy_from_slice(key)))
        {
            self.bytes += size(key, None);
        }
        while self.bytes > self.bytes_max && self.positions.len() > 1 {
            self.end = self.positions.pop_last().expect("there are two");
            self.bytes -= size(&self.end.1, None);
        }
        true
    }

    /// Searches the history. Returns the key at which it has stopped, or nothing if it has reached the end of the interval.
    pub(super) fn search(
        &mut self,
        view: &RangeView,
        versions_max: u64,
    ) -> Result<Bytes, StateError> {
        let (mut span, from) = (self.span.clone(), self.from.clone());
        view.visit_bulk_versions(&span, &from, self.end.0, &mut |at, key| self.offer(at, key))?;
        // While the page is within one transaction, no other keys matter.
        if self.end.0 == from.0 {
            span.start = span.start.max(from.1);
        }
        let (mut count, mut last, mut unread) = (0, Vec::new(), Bytes::new());
        view.visit_versions(&span, &mut |key, at| {
            if self.end.0 == from.0 && *key >= self.end.1 {
                return ControlFlow::Break(());
            }
            count += 1;
            if count == versions_max {
                last = key.to_vec();
            } else if !last.is_empty() && key != last {
                unread = Bytes::copy_from_slice(key);
                return ControlFlow::Break(());
            }
            self.offer(at, key);
            ControlFlow::Continue(())
        })?;
        self.positions
            .retain(|(_, key)| unread.is_empty() || *key < unread);
        Ok(unread)
    }

    /// Reads the values. `to` is the end of the request.
    pub(super) fn into_page(
        self,
        view: &RangeView,
        to: Timestamp,
    ) -> Result<ChangesAnswer, StateError> {
        let (mut page, mut bytes, mut next) = (plain(Kind::Yes, Timestamp::ZERO), 0, self.end);
        for position in self.positions {
            let Some(value) = view.change(&position.1, position.0)? else {
                continue;
            };
            bytes += size(&position.1, value.as_ref());
            // A large change waits until the feed asks for exactly it, so only one range at a time exceeds its share.
            if bytes > self.bytes_max && position != self.from {
                next = position;
                break;
            }
            page.changes.push(ChangedKey {
                timestamp: position.0.0,
                key: position.1,
                value,
            });
        }
        if next.0 < to {
            (page.next, page.next_key) = (next.0.0, next.1);
        }
        Ok(page)
    }
}
