//! Copies live keys out of a cursor, several into one buffer, which each of them keeps alive.
//!
//! The first buffers hold few keys, so that a reader of one key reads no further.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;

use super::long_values::LongValues;
use super::read::with_value;
use crate::state::codec::{Latest, PREFIX};
use crate::state::live;
use crate::state::opened::Opened;
use flotilla_engine::{Cursor, EngineError};
use flotilla_proto::mvccpb::KeyValue;

/// The limits of one buffer.
const KEYS_MAX: usize = 32;
const BYTES_MAX: usize = 4096;

pub(super) struct Copies {
    cursor: Box<dyn Cursor>,
    /// None if the reader wants only keys.
    long_values: Option<LongValues>,
    buffer: Bytes,
    /// Where the next key starts in the buffer.
    start: usize,
    /// The key that it has returned last.
    last: Range<usize>,
    /// The keys that are left in it, each with its end, and that of its value unless the value is stored apart.
    rows: VecDeque<(Latest, usize, Option<usize>)>,
    /// The error that follows them.
    failure: Option<EngineError>,
    /// The number of keys that the next buffer takes; zero at the end.
    wanted: usize,
}

impl Copies {
    pub(super) fn new(cursor: Box<dyn Cursor>, long_values: Option<LongValues>) -> Self {
        Self {
            cursor,
            long_values,
            buffer: Bytes::new(),
            start: 0,
            last: 0..0,
            rows: VecDeque::with_capacity(10),
            failure: None,
            wanted: 1,
        }
    }

    #[inline(never)]
    fn fill(&mut self) {
        let (mut buffer, wanted, rows) = (Vec::new(), self.wanted, &mut self.rows);
        rows.reserve(wanted);
        let visited = self.cursor.visit(&mut |at, record| {
            let (latest, value) = match live::lend(record) {
                Ok(found) => found,
                Err(error) => {
                    self.failure = Some(error);
                    return false;
                }
            };
            let value = if self.long_values.is_some() {
                value
            } else {
                None
            };
            let bytes = at.len() - PREFIX + value.map_or(0, <[u8]>::len);
            if rows.is_empty() {
                // With a spare byte `Bytes` counts its references from the start, and needs no promotion.
                buffer.reserve_exact((bytes * wanted).min(BYTES_MAX) + 1);
            }
            buffer.extend_from_slice(&at[PREFIX..]);
            let key_end = buffer.len();
            buffer.extend_from_slice(value.unwrap_or_default());
            rows.push_back((latest, key_end, value.map(|_| buffer.len())));
            rows.len() < wanted && buffer.len() + bytes <= BYTES_MAX
        });
        (self.buffer, self.start) = (buffer.into(), 0);
        let goes_on = visited.map_err(|error| self.failure = Some(error)) == Ok(true);
        self.wanted = match goes_on && self.failure.is_none() {
            true => KEYS_MAX.min(10 * wanted),
            false => 0,
        };
    }

    /// The key that it has returned last. It must not have reached its end.
    pub(super) fn last(&self) -> &[u8] {
        &self.buffer[self.last.clone()]
    }

    /// The next key, if it and its value are in the buffer.
    #[inline(always)]
    pub(super) fn next_copied(&mut self) -> Option<KeyValue> {
        let (latest, key_end, Some(end)) = *self.rows.front()? else {
            return None;
        };
        self.rows.pop_front();
        self.last = std::mem::replace(&mut self.start, end)..key_end;
        let (key, value) = (
            self.buffer.slice(self.last.clone()),
            self.buffer.slice(key_end..end),
        );
        Some(with_value(key, latest, value))
    }

    pub(super) fn next(&mut self, opened: &Opened) -> Result<Option<KeyValue>, EngineError> {
        if self.rows.is_empty() && self.wanted > 0 {
            self.fill();
        }
        if let Some(kv) = self.next_copied() {
            return Ok(Some(kv));
        }
        let Some((latest, key_end, _)) = self.rows.pop_front() else {
            return self.failure.take().map_or(Ok(None), Err);
        };
        self.last = std::mem::replace(&mut self.start, key_end)..key_end;
        let key = self.buffer.slice(self.last.clone());
        match &mut self.long_values {
            None => Ok(Some(with_value(key, latest, Bytes::new()))),
            Some(long_values) => long_values.read(&opened.snapshot, key, latest).map(Some),
        }
    }
}
