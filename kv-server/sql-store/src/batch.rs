//! Batched reads: many sorted keys and intervals in one call, without an allocation for each key.

use std::ops::Range;

use bytes::Bytes;

use crate::error::StoreError;
use crate::messages::{Check, DatabaseId, Direction, Span, Timestamp};
use crate::traits::Connection;

/// A page that crosses no network ends after this many bytes, so that its reader finds it in the processor's cache.
pub const PAGE_BYTES: usize = 256 << 10;

/// The parameters of a batched read.
#[derive(Clone, Copy, Debug)]
pub struct Read<'a> {
    /// The database.
    pub database: DatabaseId,
    /// The read sees the commits below this timestamp.
    pub at: Timestamp,
    /// The most keys to read, including those that the filter rejects; at least 1.
    pub keys_max: usize,
    /// As in [`Connection::scan`].
    pub filter: &'a Bytes,
    /// Whether to fill [`Rows::checks`].
    pub is_checked: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Entry {
    key: u32,
    value: u32,
    end: u32,
    span: u32,
}

/// Keys with their values, in one buffer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rows {
    bytes: Vec<u8>,
    entries: Vec<Entry>,
    /// They cover all that a checked read has passed, including absent keys.
    pub checks: Vec<Check>,
}

impl Rows {
    /// Appends a row that belongs to the span with this number.
    #[inline(always)]
    pub fn push(&mut self, span: usize, key: &[u8], value: &[u8]) {
        let start = self.bytes.len();
        // Even a copy of nothing costs a call.
        if !key.is_empty() {
            self.bytes.extend_from_slice(key);
        }
        if !value.is_empty() {
            self.bytes.extend_from_slice(value);
        }
        self.entries.push(Entry {
            key: start as u32,
            value: (start + key.len()) as u32,
            end: u32::try_from(self.bytes.len()).expect("a page is far below 4 GiB"),
            span: span as u32,
        });
    }

    /// Removes the rows and checks, and keeps their memory.
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.entries.clear();
        self.checks.clear();
    }

    /// The number of rows.
    #[inline]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether there is no row.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Each key, followed by its value.
    #[inline]
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// The place of a row's key in [`Self::bytes`].
    #[inline]
    pub fn key_range(&self, row: usize) -> Range<usize> {
        self.entries[row].key as usize..self.entries[row].value as usize
    }

    /// The place of a row's value in [`Self::bytes`].
    #[inline]
    pub fn value_range(&self, row: usize) -> Range<usize> {
        self.entries[row].value as usize..self.entries[row].end as usize
    }

    /// The key of a row.
    #[inline]
    pub fn key(&self, row: usize) -> &[u8] {
        &self.bytes[self.key_range(row)]
    }

    /// The value of a row.
    #[inline]
    pub fn value(&self, row: usize) -> &[u8] {
        &self.bytes[self.value_range(row)]
    }

    /// The number of a row's span.
    #[inline]
    pub fn span(&self, row: usize) -> usize {
        self.entries[row].span as usize
    }

    /// Each key with its value, as slices of one shared buffer.
    pub fn into_shared(mut self) -> Vec<(Bytes, Bytes)> {
        let bytes = Bytes::from(std::mem::take(&mut self.bytes));
        let pair = |row| {
            (
                bytes.slice(self.key_range(row)),
                bytes.slice(self.value_range(row)),
            )
        };
        (0..self.len()).map(pair).collect()
    }

    /// The allocated bytes.
    pub fn memory_size(&self) -> usize {
        self.bytes.capacity() + self.entries.capacity() * size_of::<Entry>()
    }
}

/// A single key or an interval of [`Spans`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Target<'a> {
    /// The number of spans that were pushed before it.
    pub number: usize,
    /// The first key.
    pub start: &'a [u8],
    /// The first key after an interval. It is empty for a single key.
    pub end: &'a [u8],
}

impl<'a> Target<'a> {
    /// Whether it is a single key.
    #[inline]
    pub fn is_key(self) -> bool {
        self.end.is_empty()
    }

    /// The part of an interval that a scan reads before it reaches a bound.
    #[must_use]
    pub fn before(mut self, bound: Option<&'a [u8]>, direction: Direction) -> Self {
        match (bound, direction) {
            (Some(bound), Direction::Forward) => self.end = bound,
            (Some(bound), Direction::Backward) => self.start = bound,
            (None, _) => {}
        }
        self
    }

    /// An interval with exactly its keys.
    pub fn to_span(self) -> Span {
        Span {
            start: Bytes::copy_from_slice(self.start),
            end: match self.is_key() {
                true => bound_after(self.start, Direction::Forward),
                false => Bytes::copy_from_slice(self.end),
            },
        }
    }

    /// The condition that its keys still have a digest.
    pub fn check(self, digest: u128) -> Check {
        match self.is_key() {
            true => Check::Key(Bytes::copy_from_slice(self.start), digest),
            false => Check::Span(self.to_span(), digest),
        }
    }
}

/// The bound between a key and those that a scan reads after it.
pub fn bound_after(key: &[u8], direction: Direction) -> Bytes {
    match direction {
        Direction::Forward => [key, &[0]].concat().into(),
        Direction::Backward => Bytes::copy_from_slice(key),
    }
}

/// The progress of a read through [`Spans`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// The targets that were read completely.
    pub passed: usize,
    /// The bound between the read and the unread keys of the next one.
    pub bound: Option<Bytes>,
}

/// Disjoint keys and intervals in the order of a scan. Each read continues where the previous one has stopped.
#[derive(Clone, Debug)]
pub struct Spans {
    /// The start and the end of each span that is not empty.
    targets: Rows,
    count: usize,
    /// The next read starts here.
    pub position: Position,
    /// The order of the spans, and of the keys within each.
    pub direction: Direction,
    /// If false, rows may have empty keys.
    pub needs_keys: bool,
    /// If false, rows may have empty values.
    pub needs_values: bool,
    /// A read may skip the keys of an interval that follow this many; at least 1. It must not have a filter then.
    pub each_max: usize,
    /// Unless it is 0, all targets are keys that exist at this timestamp. One without a version since then may have an empty value.
    pub known_at: Timestamp,
}

impl Spans {
    /// An empty list.
    pub fn new(direction: Direction) -> Self {
        Self {
            targets: Rows::default(),
            count: 0,
            position: Position::default(),
            direction,
            needs_keys: true,
            needs_values: true,
            each_max: usize::MAX,
            known_at: 0,
        }
    }

    /// Appends a target with its number, which must be above all earlier ones.
    #[inline]
    pub fn push_target(&mut self, target: Target<'_>) {
        debug_assert!(self.may_follow(target), "spans are sorted and disjoint");
        self.targets.push(target.number, target.start, target.end);
        self.count = target.number + 1;
    }

    /// Whether a target is not empty, and comes after all others.
    pub fn may_follow(&self, target: Target<'_>) -> bool {
        let is_below = |a: Target<'_>, b: Target<'_>| a.start < b.start && a.end <= b.start;
        let last = self.targets.len().checked_sub(1).map(|at| self.target(at));
        (target.is_key() || target.start < target.end)
            && last.is_none_or(|last| match self.direction {
                Direction::Forward => is_below(last, target),
                Direction::Backward => is_below(target, last),
            })
    }

    /// Appends a single key.
    #[inline]
    pub fn push_key(&mut self, key: &[u8]) {
        self.push_target(Target {
            number: self.count,
            start: key,
            end: &[],
        });
    }

    /// Appends an interval, which may be empty.
    pub fn push(&mut self, start: &[u8], end: &[u8]) {
        let number = self.count;
        self.count += 1;
        if start < end {
            self.push_target(Target { number, start, end });
        }
    }

    /// Appends the keys that start with a prefix.
    pub fn push_prefix(&mut self, prefix: &[u8]) {
        let last = prefix.iter().rposition(|byte| *byte < u8::MAX);
        let last = last.expect("a key starts with a storage number below the greatest");
        self.targets.push(self.count, prefix, &prefix[..=last]);
        *self.targets.bytes.last_mut().expect("just pushed") += 1;
        self.count += 1;
    }

    /// Removes all spans, and keeps their memory.
    pub fn clear(&mut self) {
        self.targets.clear();
        (self.count, self.position) = (0, Position::default());
    }

    /// The number of spans that were pushed.
    pub fn len(&self) -> usize {
        self.count
    }

    /// Whether no span was pushed.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The number of targets that are not read completely.
    #[inline]
    pub fn remaining(&self) -> usize {
        self.targets.len() - self.position.passed
    }

    /// Whether all spans were read.
    #[inline]
    pub fn is_done(&self) -> bool {
        self.remaining() == 0
    }

    /// The number of spans that were read completely.
    pub fn finished(&self) -> usize {
        self.peek(0).map_or(self.count, |next| next.number)
    }

    /// The allocated bytes.
    pub fn memory_size(&self) -> usize {
        self.targets.memory_size()
    }

    #[inline]
    fn target(&self, at: usize) -> Target<'_> {
        Target {
            number: self.targets.span(at),
            start: self.targets.key(at),
            end: self.targets.value(at),
        }
    }

    /// The unread part of one of the remaining targets.
    #[inline]
    pub fn peek(&self, ahead: usize) -> Option<Target<'_>> {
        let mut target =
            (ahead < self.remaining()).then(|| self.target(self.position.passed + ahead))?;
        match (&self.position.bound, ahead, self.direction) {
            (Some(bound), 0, Direction::Forward) => target.start = bound,
            (Some(bound), 0, Direction::Backward) => target.end = bound,
            _ => {}
        }
        Some(target)
    }

    /// The unread parts of all remaining targets.
    pub fn unread(&self) -> impl Iterator<Item = Target<'_>> {
        (0..).map_while(|ahead| self.peek(ahead))
    }

    /// Records that the next target was read up to a bound, or completely.
    #[inline]
    pub fn advance(&mut self, bound: Option<Bytes>) {
        let has_rest = |bound: &Bytes| {
            let next = self.target(self.position.passed);
            next.start < &bound[..] && &bound[..] < next.end
        };
        self.position.bound = bound.filter(has_rest);
        self.position.passed += usize::from(self.position.bound.is_none());
    }
}

/// Does the work of [`Connection::read_spans`] with one call for each interval, and one for each series of keys.
pub async fn read_singly(
    connection: &dyn Connection,
    read: Read<'_>,
    spans: &mut Spans,
    rows: &mut Rows,
) -> Result<(), StoreError> {
    /// The caller regains control after this many calls.
    const CALLS_MAX: usize = 1024;
    let Read { database, at, .. } = read;
    for _ in 0..CALLS_MAX {
        let room = read.keys_max.saturating_sub(rows.len());
        let has_room = room > 0 && rows.bytes.len() < PAGE_BYTES;
        let Some(next) = spans.peek(0).filter(|_| has_room) else {
            break;
        };
        if next.is_key() {
            let keys = spans.unread().take(room).take_while(|next| next.is_key());
            let keys: Vec<_> = keys.map(|key| Bytes::copy_from_slice(key.start)).collect();
            let found = connection.get(database, &keys, at, PAGE_BYTES).await?;
            for (key, found) in keys.into_iter().zip(found) {
                if rows.bytes.len() >= PAGE_BYTES {
                    break;
                }
                if let Some(value) = &found.value {
                    rows.push(spans.finished(), &key, value);
                }
                rows.checks
                    .extend(read.is_checked.then_some(Check::Key(key, found.digest)));
                spans.advance(None);
            }
            continue;
        }
        let (direction, filter) = (spans.direction, read.filter.clone());
        let room = room.min(spans.each_max);
        let page = connection.scan(database, next.to_span(), direction, room, at, filter);
        let page = page.await?;
        for (key, value) in &page.pairs {
            rows.push(next.number, key, value);
        }
        rows.checks.extend(read.is_checked.then_some(page.check));
        let rest = page.rest.filter(|_| page.pairs.len() < spans.each_max);
        spans.advance(rest.map(|rest| match direction {
            Direction::Forward => rest.start,
            Direction::Backward => rest.end,
        }));
        if spans.position.bound.is_some() {
            break;
        }
    }
    Ok(())
}
