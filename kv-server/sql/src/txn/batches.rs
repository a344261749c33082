//! Batched reads in a statement's view: the store's rows, merged with the transaction's own writes.

use std::ops::Bound;

use bytes::Bytes;
use flotilla_sql_store::Direction;
use flotilla_sql_store::batch::{self, PAGE_BYTES, Position, Read, Rows, Spans, Target};
use flotilla_sql_types::Result;

use super::context::Context;
use super::reads::SHORT_ROW_BYTES_MAX;
use super::shared::store_error;
use super::spill::{Buffer, Snapshot, storage_of};
use super::writes::buffer_of;
use crate::schema::system;

/// The least page of the store beside many own writes, since it may hold nothing but keys that the transaction has deleted.
const MERGED_KEYS_MIN: usize = 64;

/// The keys of a target, for a search in a map.
pub(super) fn bounds(target: Target<'_>) -> (Bound<&[u8]>, Bound<&[u8]>) {
    let end = match target.is_key() {
        true => Bound::Included(target.start),
        false => Bound::Excluded(target.end),
    };
    (Bound::Included(target.start), end)
}

/// Takes the next item from the end at which a scan starts.
pub(super) fn next_in<I: DoubleEndedIterator>(
    items: &mut I,
    direction: Direction,
) -> Option<I::Item> {
    match direction {
        Direction::Forward => items.next(),
        Direction::Backward => items.next_back(),
    }
}

impl Context {
    /// Reads a page of the store alone.
    pub(super) async fn read_stored(
        &self,
        read: Read<'_>,
        spans: &mut Spans,
        rows: &mut Rows,
    ) -> Result<()> {
        let reply = self.connection.read_spans(read, spans, rows);
        if self
            .cancel
            .interruptible(reply, 0)
            .await?
            .map_err(store_error)?
        {
            return Ok(());
        }
        let reply = Box::pin(batch::read_singly(&*self.connection, read, spans, rows));
        self.cancel
            .interruptible(reply, 0)
            .await?
            .map_err(store_error)
    }

    /// Replaces `rows` with the next page of `spans`, which lie in one storage. The page may be empty although more follows. It has at most
    /// `keys_max` rows, except that an interval of a system table is never divided. The filter may or may not have been applied to each row.
    pub(crate) async fn read_spans(
        &mut self,
        spans: &mut Spans,
        keys_max: usize,
        filter: &Bytes,
        rows: &mut Rows,
    ) -> Result<()> {
        rows.clear();
        let Some(storage) = spans.peek(0).map(|first| storage_of(first.start)) else {
            return Ok(());
        };
        if system::has_storage(storage) {
            return Box::pin(self.read_system(storage, spans, keys_max, rows)).await;
        }
        self.check_not_newer(storage)?;
        let prefix = storage.to_be_bytes();
        let (buffer, own) = (
            &mut self.buffers[buffer_of(&prefix)],
            &self.view.writes.snapshots[buffer_of(&prefix)],
        );
        let has_own = !own.is_empty() && {
            buffer.sort(own);
            buffer.next_storage(storage, own) == Some(storage)
        };
        let start = has_own.then(|| spans.position.clone());
        spans.needs_keys |= has_own;
        if has_own {
            // The first keys of the store may be deleted ones.
            spans.each_max = usize::MAX;
        }
        if let Some(database) = self.database.filter(|_| !self.is_private(&prefix)) {
            let (at, is_checked) = (self.view.at, self.checks_reads());
            let least = if has_own && self.view.writes.size.keys >= 16 {
                MERGED_KEYS_MIN
            } else {
                1
            };
            let read = Read {
                database,
                at,
                keys_max: keys_max.max(least),
                filter,
                is_checked,
            };
            self.read_stored(read, spans, rows).await?;
            if is_checked {
                let keys = if spans.is_done() {
                    rows.len()
                } else {
                    read.keys_max
                } / rows.checks.len().max(1);
                rows.checks
                    .drain(..)
                    .for_each(|check| self.txn.checks.record(check, keys, &self.spill));
            }
        } else {
            let passed = spans.position.passed + spans.remaining();
            spans.position = Position {
                passed,
                bound: None,
            };
        }
        if let Some(start) = start {
            let end = std::mem::replace(&mut spans.position, start);
            let at = buffer_of(&prefix);
            *rows = merge(
                rows,
                (&self.buffers[at], &self.view.writes.snapshots[at]),
                spans,
                &end,
                keys_max,
            )?;
        }
        let is_long = |row| rows.value_range(row).len() > SHORT_ROW_BYTES_MAX;
        if rows.bytes().len() > SHORT_ROW_BYTES_MAX
            && self.cancel.is_on_shared_thread()
            && (0..rows.len()).any(is_long)
        {
            self.cancel.leave_shared_thread().await?;
        }
        Ok(())
    }
}

/// Applies the writes to a page of the store that reaches up to `end`, and advances `spans` past the result.
fn merge(
    stored: &Rows,
    (buffer, snapshot): (&Buffer, &Snapshot),
    spans: &mut Spans,
    end: &Position,
    keys_max: usize,
) -> Result<Rows> {
    let (direction, mut rows, mut next) = (spans.direction, Rows::default(), 0);
    let mut own = snapshot.scan(direction);
    let is_full = |rows: &Rows| rows.len() >= keys_max || rows.bytes().len() >= 4 * PAGE_BYTES;
    while let Some(target) = spans
        .peek(0)
        .filter(|_| spans.position != *end && !is_full(&rows))
    {
        let limit = end
            .bound
            .as_ref()
            .filter(|_| spans.position.passed == end.passed);
        let target = target.before(limit.map(|limit| &limit[..]), direction);
        if target.is_key() {
            let theirs = (next < stored.len() && stored.span(next) == target.number)
                .then(|| stored.value(next));
            next += usize::from(theirs.is_some());
            let written = buffer.get(target.start, snapshot, &Snapshot::default())?;
            if let Some(value) = written.as_ref().map_or(theirs, |own| own.value()) {
                rows.push(target.number, target.start, value);
            }
            spans.advance(None);
            continue;
        }
        buffer.open(&mut own, target.start, target.end)?;
        let bound = loop {
            let theirs = (next < stored.len() && stored.span(next) == target.number)
                .then(|| stored.key(next));
            let is_first = |key: &[u8]| {
                theirs.is_none_or(|other| {
                    key == other || (key < other) == (direction == Direction::Forward)
                })
            };
            match (
                own.entry()
                    .map(|own| (own.key, own.value))
                    .filter(|own| is_first(own.0)),
                theirs,
            ) {
                (None, None) => break limit.cloned(),
                _ if is_full(&rows) => {
                    break Some(batch::bound_after(rows.key(rows.len() - 1), direction));
                }
                (Some((key, value)), _) => {
                    next += usize::from(theirs == Some(key));
                    value
                        .iter()
                        .for_each(|value| rows.push(target.number, key, value));
                    own.advance()?;
                }
                (None, Some(key)) => {
                    rows.push(target.number, key, stored.value(next));
                    next += 1;
                }
            }
        };
        spans.advance(bound);
    }
    Ok(rows)
}
