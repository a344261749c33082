//! Copies the pairs of an interval out of a snapshot, from either end.
//!
//! Neighbouring pairs are copied together into one buffer, which each of them keeps alive. The first buffers hold few pairs, so that a reader
//! of one pair reads no further.

use std::ops::{Bound, Range};
use std::sync::Arc;

use bytes::Bytes;

use super::held::{HeldCursor, HeldSnapshot};
use crate::{EngineError, Pair};

/// The limits of one buffer.
const BUFFER_PAIRS: usize = 32;
const BUFFER_BYTES: usize = 4096;
/// A longer pair gets one buffer for its key and one for its value.
const SHARED_BYTES_MAX: usize = BUFFER_BYTES / 4;

/// It ends after an error.
pub(super) struct Pairs {
    snapshot: Arc<HeldSnapshot>,
    /// Inclusive, and exclusive.
    from: Vec<u8>,
    to: Option<Vec<u8>>,
    /// From the front and from the back, each from its first use.
    ends: [Option<Box<End>>; 2],
    is_over: bool,
}

struct End {
    cursor: HeldCursor,
    buffer: Bytes,
    /// Where each key and each value in the buffer ends, and which of these pairs are left.
    ends: [(u16, u16); BUFFER_PAIRS],
    left: Range<usize>,
    /// Where the next pair starts, and the key that was returned last.
    start: usize,
    last: Range<usize>,
    /// What follows the buffer: a long pair or an error.
    behind: Option<Result<Pair, EngineError>>,
    /// The number of pairs that the next buffer takes; zero at the end.
    wanted: usize,
}

impl End {
    #[inline(never)]
    fn fill(&mut self) {
        let (mut buffer, mut count, mut long) = (Vec::new(), 0, None);
        let (wanted, ends) = (self.wanted, &mut self.ends);
        let visited = self.cursor.visit(|key, value| {
            let bytes = key.len() + value.len();
            if bytes > SHARED_BYTES_MAX {
                long = Some((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
                return false;
            }
            if count == 0 {
                buffer.reserve_exact((bytes * wanted).min(BUFFER_BYTES));
            }
            buffer.extend_from_slice(key);
            let key_end = buffer.len() as u16;
            buffer.extend_from_slice(value);
            ends[count] = (key_end, buffer.len() as u16);
            count += 1;
            count < wanted && buffer.len() + bytes <= BUFFER_BYTES
        });
        (self.buffer, self.left, self.start) = (buffer.into(), 0..count, 0);
        self.wanted = match visited {
            Ok(true) => BUFFER_PAIRS.min(3 * wanted),
            _ => 0,
        };
        self.behind = visited.map(|_| long).transpose();
    }

    #[inline(always)]
    fn next(&mut self) -> Option<Result<Pair, EngineError>> {
        if self.left.is_empty() && self.behind.is_none() && self.wanted > 0 {
            self.fill();
        }
        let Some(at) = self.left.next() else {
            let behind = self.behind.take()?;
            if let Ok((key, _)) = &behind {
                (self.buffer, self.last) = (key.clone(), 0..key.len());
            }
            return Some(behind);
        };
        let (key_end, end) = self.ends[at];
        self.last = std::mem::replace(&mut self.start, end.into())..key_end.into();
        let key = self.buffer.slice(self.last.clone());
        Some(Ok((key, self.buffer.slice(self.last.end..self.start))))
    }
}

impl Pairs {
    pub(super) fn new(snapshot: Arc<HeldSnapshot>, from: Bound<&[u8]>, to: Bound<&[u8]>) -> Self {
        let after = |key: &[u8]| [key, &[0]].concat();
        Self {
            snapshot,
            from: match from {
                Bound::Included(key) => key.to_vec(),
                Bound::Excluded(key) => after(key),
                Bound::Unbounded => Vec::new(),
            },
            to: match to {
                Bound::Included(key) => Some(after(key)),
                Bound::Excluded(key) => Some(key.to_vec()),
                Bound::Unbounded => None,
            },
            ends: [None, None],
            is_over: false,
        }
    }

    #[inline(always)]
    fn next_from(&mut self, is_backward: bool) -> Option<Result<Pair, EngineError>> {
        if self.is_over {
            return None;
        }
        let [front, back] = &mut self.ends;
        let (own, other) = match is_backward {
            true => (back, front),
            false => (front, back),
        };
        let own = own.get_or_insert_with(|| {
            Box::new(End {
                cursor: (self.snapshot).held_cursor(&self.from, self.to.as_deref(), is_backward),
                buffer: Bytes::new(),
                ends: [(0, 0); BUFFER_PAIRS],
                left: 0..0,
                start: 0,
                last: 0..0,
                behind: None,
                wanted: 1,
            })
        });
        let next = own.next();
        let has_met =
            |key: &[u8]| (other.as_ref()).is_some_and(|end| end.buffer[end.last.clone()] == *key);
        match &next {
            Some(Ok((key, _))) if !has_met(key) => next,
            _ => {
                self.is_over = true;
                next.filter(Result::is_err)
            }
        }
    }
}

impl Iterator for Pairs {
    type Item = Result<Pair, EngineError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.next_from(false)
    }
}

impl DoubleEndedIterator for Pairs {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.next_from(true)
    }
}
