//! Disjoint spans of keys, each with a number.

use bytes::Bytes;

use super::tree::{Keyed, Tree};
use crate::state::txn_entry::Span;

impl Keyed for Span {
    fn key(&self) -> &[u8] {
        &self.from
    }
}

/// A clone costs nothing.
#[derive(Clone, Debug, Default)]
pub struct Spans {
    tree: Tree<Span>,
    pub(super) len: usize,
    /// The least that they take in an entry.
    pub(super) bytes: usize,
}

fn bytes(span: &Span) -> usize {
    3 + span.from.len() + span.to.as_ref().map_or(0, Bytes::len)
}

impl Spans {
    /// Whether it has no span.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// One for each span, and one more for each 4 KiB of keys.
    pub(super) fn weight(&self) -> usize {
        self.len + self.bytes / 4_096
    }

    /// The span that contains a key.
    #[inline]
    #[must_use]
    pub fn find(&self, key: &[u8]) -> Option<&Span> {
        (self.tree.seek(|from| from <= key, true)).filter(|span| span.reaches(key))
    }

    /// The first span that overlaps `range`.
    pub(super) fn first_in(&self, range: &Span) -> Option<&Span> {
        let next = || self.tree.seek(|from| *from < range.from, false);
        (self.find(&range.from).or_else(next)).filter(|span| range.reaches(&span.from))
    }

    /// The last one.
    pub(super) fn last_in(&self, range: &Span) -> Option<&Span> {
        (self.tree.seek(|from| range.reaches(from), true)).filter(|span| span.reaches(&range.from))
    }

    /// Replaces the span with the same first key.
    pub(super) fn set(&mut self, span: Span) {
        self.bytes += bytes(&span);
        match self.tree.insert(span) {
            Some(replaced) => self.bytes -= bytes(&replaced),
            None => self.len += 1,
        }
    }

    /// The span must be one of its own.
    pub(super) fn remove(&mut self, span: &Span) {
        self.tree.remove(&span.from);
        (self.len, self.bytes) = (self.len - 1, self.bytes - bytes(span));
    }

    /// Removes the keys of a range from all spans.
    pub(super) fn cut(&mut self, range: &Span) {
        while let Some(span) = self.first_in(range).cloned() {
            self.remove(&span);
            let mut before = span.clone();
            before.to = Some(range.from.clone());
            let after = range.to.clone().map(|from| Span { from, ..span });
            for part in after
                .into_iter()
                .chain([before])
                .filter(|part| !part.is_empty())
            {
                self.set(part);
            }
        }
    }

    /// Gives the keys of a span its number. It joins neighbours with the same number.
    pub fn insert(&mut self, mut span: Span) {
        if span.is_empty() {
            return;
        }
        self.cut(&span);
        let joins = |other: &&Span| other.number == span.number;
        let after = span.to.as_ref().and_then(|to| self.tree.get(to));
        let before = self.tree.seek(|from| *from < span.from, true);
        let before = before.filter(|before| before.to.as_ref() == Some(&span.from));
        let (before, after) = (before.filter(joins).cloned(), after.filter(joins).cloned());
        if let Some(after) = after {
            self.remove(&after);
            span.to = after.to;
        }
        if let Some(before) = before {
            span.from = before.from;
        }
        self.set(span);
    }

    /// Moves the start of `range`, or with `is_back` its end, past the spans that cover it. Returns whether it has moved.
    pub(super) fn skip(&self, range: &mut Span, is_back: bool) -> bool {
        let mut has_moved = false;
        while !self.is_empty() && !range.is_empty() {
            let last = || {
                let last = self.last_in(range)?;
                let end = last.to.as_deref();
                end.is_none_or(|end| !range.reaches(end)).then_some(last)
            };
            let Some(span) = (if is_back {
                last()
            } else {
                self.find(&range.from)
            }) else {
                break;
            };
            match (&span.to, is_back) {
                (_, true) => range.to = Some(span.from.clone()),
                (Some(to), false) => range.from = to.clone(),
                (None, false) => range.to = Some(Bytes::new()),
            }
            has_moved = true;
        }
        has_moved
    }

    /// The spans in order.
    #[must_use]
    pub fn to_vec(&self) -> Vec<&Span> {
        let mut all = Vec::with_capacity(self.len);
        self.tree.for_each(|span| all.push(span));
        all
    }
}
