//! Copies live keys out of a cursor, several into one buffer, which each of them keeps alive.
//!
//! The first buffers hold few keys, so that a reader of one key reads no further.

use std::ops::Range;

use bytes::Bytes;

use super::long_values::LongValues;
use super::read::with_value;
use crate::state::codec::PREFIX;
use crate::state::live;
use crate::state::opened::Opened;
use flotilla_engine::{Cursor, EngineError};
use flotilla_proto::mvccpb::KeyValue;

/// The limits of one buffer.
const KEYS_MAX: usize = 32;
const BYTES_MAX: usize = 4096;
/// A row of the buffer has the lengths of its key and of its record, and then both. Lending neither decodes nor checks its numbers.
const LENGTHS_BYTES: usize = 8;

/// One end of a range, with the keys that it has read ahead.
pub struct Copies {
    cursor: Box<dyn Cursor>,
    /// None if the reader wants only keys.
    long_values: Option<LongValues>,
    buffer: Bytes,
    /// Where the next row starts in the buffer.
    start: usize,
    /// The key that it has returned last.
    last: Range<usize>,
    /// The error that follows the buffer.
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
            failure: None,
            wanted: 1,
        }
    }

    #[inline(never)]
    fn fill(&mut self) {
        let (mut buffer, mut left) = (Vec::new(), self.wanted);
        let wants_values = self.long_values.is_some();
        let visited = self.cursor.visit(&mut |at, mut record| {
            if !wants_values && let Ok(Some(value)) = live::inline_value(record) {
                record = &record[..record.len() - value.len()];
            }
            let key = &at[PREFIX..];
            let bytes = LENGTHS_BYTES + key.len() + record.len();
            if buffer.is_empty() {
                // The numbers of later records may be longer. With a spare byte `Bytes` counts its references from the start.
                buffer.reserve_exact(BYTES_MAX.min((bytes + 4) * left).max(bytes) + 1);
            }
            let lengths = (key.len() as u64) << 32 | record.len() as u64;
            buffer.extend_from_slice(&lengths.to_le_bytes());
            buffer.extend_from_slice(key);
            buffer.extend_from_slice(record);
            left -= 1;
            left > 0 && buffer.len() + bytes <= BYTES_MAX
        });
        (self.buffer, self.start) = (buffer.into(), 0);
        self.wanted = match visited.map_err(|error| self.failure = Some(error)) {
            Ok(true) => KEYS_MAX.min(10 * self.wanted),
            _ => 0,
        };
    }

    /// The key that it has returned last. It must not have reached its end.
    #[inline]
    pub(super) fn last(&self) -> &[u8] {
        &self.buffer[self.last.clone()]
    }

    /// The place of the next key, and the record that follows it.
    #[inline(always)]
    fn row(&self) -> Option<(Range<usize>, &[u8])> {
        let (lengths, rest) = self.buffer.get(self.start..)?.split_first_chunk()?;
        let (lengths, start) = (u64::from_le_bytes(*lengths), self.start + LENGTHS_BYTES);
        let (key, record) = ((lengths >> 32) as usize, lengths as u32 as usize);
        Some((start..start + key, &rest[key..key + record]))
    }

    /// Moves to the next key, if it and its value are in the buffer, and `accepts` that key and its record. Returns the value's place.
    #[inline(always)]
    pub fn advance(&mut self, accepts: impl FnOnce(&[u8], &[u8]) -> bool) -> Option<Range<usize>> {
        let (key, record) = self.row()?;
        let (end, value) = (key.end + record.len(), live::inline_value(record).ok()??);
        let value = accepts(&self.buffer[key.clone()], record).then(|| end - value.len()..end)?;
        (self.last, self.start) = (key, end);
        Some(value)
    }

    /// The key that [`Self::advance`] has just reached, and its value.
    #[inline(always)]
    #[must_use]
    pub fn lend(&self, value: Range<usize>) -> (&[u8], &[u8]) {
        (self.last(), &self.buffer[value])
    }

    /// As [`Self::advance`], with the key and its value as parts of the buffer.
    #[inline(always)]
    pub fn next_copied(&mut self, accepts: impl FnOnce(&[u8]) -> bool) -> Option<KeyValue> {
        let mut numbers = None;
        let value = self.advance(|key, record| {
            numbers = live::numbers(record).ok();
            numbers.is_some() && accepts(key)
        })?;
        let key = self.buffer.slice(self.last.clone());
        Some(with_value(key, numbers?.0, self.buffer.slice(value)))
    }

    pub(super) fn next(&mut self, opened: &Opened) -> Result<Option<KeyValue>, EngineError> {
        if self.start == self.buffer.len() && self.wanted > 0 {
            self.fill();
        }
        if let Some(kv) = self.next_copied(|_| true) {
            return Ok(Some(kv));
        }
        let Some((key, record)) = self.row() else {
            return self.failure.take().map_or(Ok(None), Err);
        };
        let (latest, _) = live::numbers(record)?;
        (self.last, self.start) = (key.clone(), key.end + record.len());
        let key = self.buffer.slice(key);
        match &mut self.long_values {
            None => Ok(Some(with_value(key, latest, Bytes::new()))),
            Some(long_values) => long_values.read(&opened.snapshot, key, latest).map(Some),
        }
    }
}
