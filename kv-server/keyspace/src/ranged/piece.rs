//! A *piece*: sorted writes in one buffer. Calls, log entries and the engine all have it in this form.
//!
//! Each write is 2 bytes (twice the key's length, plus 1 for a put), the key and the value. The offset of each write follows, then the
//! offset of the writes' end, in 4 bytes each. All numbers are little-endian.

use std::ops::Range;

use bytes::Bytes;
use multiraft::ranged::Span;

use crate::state::codec::damaged;
use flotilla_engine::EngineError;

/// A builder copies a piece up to this size, and reuses its buffer. It gives a larger buffer away.
const KEPT_BYTES_MAX: usize = 1 << 20;
pub(super) const KEY_BYTES_MAX: usize = i16::MAX as usize;
/// About the bytes that a version takes in a table beside its key and value.
const VERSION_BYTES: u64 = 32;

/// The smallest key above a key.
#[must_use]
pub(crate) fn key_after(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

/// About the disk space that pieces take when they become versions.
pub(super) fn fold_bytes(keys: u64, bytes: u64) -> u64 {
    bytes + keys * VERSION_BYTES
}

/// Collects the writes of a piece.
#[derive(Debug, Default)]
pub struct PieceBuilder {
    bytes: Vec<u8>,
    offsets: Vec<[u8; 4]>,
}

impl PieceBuilder {
    /// Appends a write; `None` deletes. Keys must ascend.
    ///
    /// # Panics
    /// If the key has 32 KiB or more.
    #[inline]
    pub fn push(&mut self, key: &[u8], value: Option<&[u8]>) {
        let head = u16::try_from(2 * key.len() + usize::from(value.is_some()));
        self.mark();
        if let Some(value) = value.filter(|value| value.len() > KEPT_BYTES_MAX) {
            // It ends the piece of an upload, so only the offsets follow.
            let offsets = 4 * (self.offsets.len() + 1);
            (self.bytes).reserve_exact(2 + key.len() + value.len() + offsets);
        }
        (self.bytes).extend_from_slice(&head.expect("keys are short").to_le_bytes());
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(value.unwrap_or_default());
    }

    #[inline]
    fn mark(&mut self) {
        let offset = u32::try_from(self.bytes.len()).expect("a piece is shorter than 4 GiB");
        self.offsets.push(offset.to_le_bytes());
    }

    /// The number of writes, and their bytes.
    #[must_use]
    pub fn size(&self) -> (usize, usize) {
        (self.offsets.len(), self.bytes.len())
    }

    /// Removes the writes as a piece; none if there are none.
    pub fn take(&mut self) -> Option<Piece> {
        let (keys @ 1.., end) = self.size() else {
            return None;
        };
        self.mark();
        let bytes = if end > KEPT_BYTES_MAX {
            self.bytes.extend_from_slice(self.offsets.as_flattened());
            std::mem::take(&mut self.bytes).into()
        } else {
            [&self.bytes, self.offsets.as_flattened()].concat().into()
        };
        self.bytes.clear();
        self.offsets.clear();
        Some(Piece { bytes, end, keys })
    }
}

/// At least one write, in ascending order of keys.
#[derive(Clone, Debug)]
pub struct Piece {
    bytes: Bytes,
    /// Where the offsets start.
    end: usize,
    keys: usize,
}

impl Piece {
    /// Opens a piece that was validated before it was stored.
    pub(super) fn open(bytes: Bytes) -> Result<Self, EngineError> {
        let end = bytes
            .last_chunk()
            .map_or(0, |end| u32::from_le_bytes(*end) as usize);
        match (bytes.len().saturating_sub(end) / 4).saturating_sub(1) {
            0 => Err(damaged("a piece of an upload has no keys")),
            keys => Ok(Self { bytes, end, keys }),
        }
    }

    /// Validates a piece.
    ///
    /// # Errors
    /// It is malformed, or its keys do not ascend.
    pub fn decode(bytes: Bytes) -> Result<Self, EngineError> {
        let piece = Self::open(bytes)?;
        let mut last = None;
        for nth in 0..piece.keys {
            let key = piece.try_write(nth).map(|(key, _)| key);
            if key <= std::mem::replace(&mut last, key) {
                return Err(damaged("a piece of an upload is malformed"));
            }
        }
        Ok(piece)
    }

    /// Its encoding.
    #[must_use]
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// About the disk space that its versions will take.
    #[must_use]
    pub fn fold_bytes(&self) -> u64 {
        fold_bytes(self.keys as u64, self.bytes.len() as u64)
    }

    pub(super) fn keys(&self) -> usize {
        self.keys
    }

    #[inline]
    fn try_write(&self, nth: usize) -> Option<(&[u8], Option<&[u8]>)> {
        let (start, rest) = self.bytes.get(self.end + 4 * nth..)?.split_first_chunk()?;
        let (start, end) = (
            u32::from_le_bytes(*start),
            u32::from_le_bytes(*rest.first_chunk()?),
        );
        let (head, rest) = self
            .bytes
            .get(start as usize..end as usize)?
            .split_first_chunk()?;
        let head = usize::from(u16::from_le_bytes(*head));
        let (key, value) = rest.split_at_checked(head / 2)?;
        Some((key, (head % 2 == 1).then_some(value)))
    }

    #[inline]
    pub(super) fn write(&self, nth: usize) -> (&[u8], Option<&[u8]>) {
        self.try_write(nth).expect("the piece was validated")
    }

    /// The keys with their values; `None` deletes.
    pub fn writes(&self) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        (0..self.keys).map(|nth| self.write(nth))
    }

    #[inline]
    pub(super) fn key(&self, nth: usize) -> &[u8] {
        self.write(nth).0
    }

    /// The smallest interval with all its keys. It shares no memory with the piece.
    #[must_use]
    pub fn span(&self) -> Span {
        self.span_of(0..self.keys)
    }

    pub(super) fn span_of(&self, writes: Range<usize>) -> Span {
        Span {
            start: Bytes::copy_from_slice(self.key(writes.start)),
            end: key_after(self.key(writes.end - 1)),
        }
    }

    fn count_below(&self, key: &[u8]) -> usize {
        let (mut low, mut high) = (0, self.keys);
        while low < high {
            let middle = low.midpoint(high);
            match self.key(middle) < key {
                true => low = middle + 1,
                false => high = middle,
            }
        }
        low
    }

    /// The positions of the writes in an interval.
    pub(super) fn within(&self, span: &Span) -> Range<usize> {
        self.count_below(&span.start)..match span.end.is_empty() {
            true => self.keys,
            false => self.count_below(&span.end),
        }
    }

    /// A copy of the value that it writes to a key, if it has the key.
    pub(super) fn get(&self, key: &[u8]) -> Option<Option<Bytes>> {
        let (found, value) = self.try_write(self.count_below(key))?;
        (found == key).then(|| value.map(Bytes::copy_from_slice))
    }

    /// The writes in an interval, if there are any.
    #[must_use]
    pub fn cut(&self, span: &Span) -> Option<Self> {
        let mut part = PieceBuilder::default();
        for (key, value) in self.within(span).map(|nth| self.write(nth)) {
            part.push(key, value);
        }
        part.take()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_piece_is_refused_or_still_has_ascending_keys() {
        let writes: [(&[u8], Option<&[u8]>); 3] =
            [(b"a", Some(b"")), (b"b", None), (b"c", Some(b"value"))];
        let mut builder = PieceBuilder::default();
        writes
            .iter()
            .for_each(|(key, value)| builder.push(key, *value));
        let bytes = builder.take().unwrap().bytes;
        assert!(builder.take().is_none());
        assert!(Piece::decode(bytes.clone()).unwrap().writes().eq(writes));
        for bit in 0..8 * bytes.len() {
            let mut flipped = bytes.to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            for piece in [flipped.into(), bytes.slice(..bit / 8)]
                .into_iter()
                .flat_map(Piece::decode)
            {
                assert!(piece.writes().is_sorted_by(|one, next| one.0 < next.0));
            }
        }
    }
}
