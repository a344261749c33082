//! The changes of a batch in one buffer, as a memtable keeps them.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::{Change, EngineError};

/// The longest key that an engine stores.
pub const KEY_BYTES_MAX: usize = u16::MAX as usize;
/// Offsets in a batch and lengths of pages have 32 bits.
const BATCH_BYTES_MAX: usize = 3 << 30;
/// A row starts with the lengths of its key (u16) and its value (u32).
pub(crate) const HEADER_BYTES: usize = 6;
/// In place of the value's length.
const TOMBSTONE: u32 = u32::MAX;

/// A batch in the memtable's encoding.
#[derive(Debug)]
pub struct Encoded {
    pub(crate) bytes: Vec<u8>,
    pub(crate) rows: usize,
}

impl Encoded {
    /// # Errors
    /// A key or the batch is too long.
    pub fn new(changes: &BTreeMap<Bytes, Change>) -> Result<Self, EngineError> {
        Self::from_rows(
            changes
                .iter()
                .map(|(key, change)| (&key[..], change.value())),
        )
    }

    /// The keys must ascend strictly. A row without a value is a tombstone.
    ///
    /// # Errors
    /// As for [`Self::new`].
    pub fn from_rows<'a>(
        sorted: impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)> + Clone,
    ) -> Result<Self, EngineError> {
        debug_assert!(sorted.clone().is_sorted_by(|a, b| a.0 < b.0));
        let (mut len, mut rows) = (0, 0);
        for (key, value) in sorted.clone() {
            if key.len() > KEY_BYTES_MAX {
                let text = format!(
                    "a key has {} bytes; the limit is {KEY_BYTES_MAX}",
                    key.len()
                );
                return Err(EngineError::other("write a batch", text));
            }
            len += HEADER_BYTES + key.len() + value.map_or(0, <[u8]>::len);
            rows += 1;
        }
        if len > BATCH_BYTES_MAX {
            let text = format!("it has {len} bytes; the limit is {BATCH_BYTES_MAX}");
            return Err(EngineError::other("write a batch", text));
        }
        let mut encoded = Self::with_capacity(rows, len - rows * HEADER_BYTES);
        sorted.for_each(|(key, value)| encoded.push([key], value.map(|value| [value])));
        Ok(encoded)
    }

    /// An empty batch with room for rows whose keys and values have so many bytes together.
    #[inline]
    #[must_use]
    pub fn with_capacity(rows: usize, bytes: usize) -> Self {
        let bytes = Vec::with_capacity(rows * HEADER_BYTES + bytes);
        Self { bytes, rows: 0 }
    }

    /// Appends a row whose key and value are given in parts. The keys must ascend strictly.
    ///
    /// # Panics
    /// If the key or the batch is too long.
    #[inline(always)]
    pub fn push<const N: usize>(&mut self, key: [&[u8]; N], value: Option<[&[u8]; N]>) {
        let len = |parts: [&[u8]; N]| parts.iter().map(|part| part.len()).sum::<usize>();
        let [k0, k1] = u16::try_from(len(key))
            .expect("the key is not too long")
            .to_le_bytes();
        let [v0, v1, v2, v3] = value
            .map_or(TOMBSTONE, |value| len(value) as u32)
            .to_le_bytes();
        self.bytes.extend_from_slice(&[k0, k1, v0, v1, v2, v3]);
        for part in key {
            self.bytes.extend_from_slice(part);
        }
        if let Some(value) = value {
            value
                .iter()
                .for_each(|part| self.bytes.extend_from_slice(part));
        }
        assert!(self.bytes.len() <= BATCH_BYTES_MAX);
        self.rows += 1;
    }

    pub(crate) fn decode(&self) -> BTreeMap<Bytes, Change> {
        let (mut changes, mut rest) = (BTreeMap::new(), &self.bytes[..]);
        while !rest.is_empty() {
            let (key, value) = decode_row(rest);
            rest = &rest[HEADER_BYTES + key.len() + value.map_or(0, <[u8]>::len)..];
            changes.insert(Bytes::copy_from_slice(key), Change::of(value));
        }
        changes
    }
}

/// The key and the value of the row at the start of `bytes`.
#[inline]
pub(crate) fn decode_row(bytes: &[u8]) -> (&[u8], Option<&[u8]>) {
    let ([k0, k1, value @ ..], rest) =
        (bytes.split_first_chunk::<HEADER_BYTES>()).expect("a row has a header");
    let (key, rest) = rest.split_at(usize::from(u16::from_le_bytes([*k0, *k1])));
    let value = u32::from_le_bytes(*value);
    (key, (value != TOMBSTONE).then(|| &rest[..value as usize]))
}
