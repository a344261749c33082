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
    pub(crate) bytes: Box<[u8]>,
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
        let mut bytes = Vec::with_capacity(len);
        for (key, value) in sorted {
            bytes.extend_from_slice(&(key.len() as u16).to_le_bytes());
            let value_len = value.map_or(TOMBSTONE, |value| value.len() as u32);
            bytes.extend_from_slice(&value_len.to_le_bytes());
            bytes.extend_from_slice(key);
            bytes.extend_from_slice(value.unwrap_or_default());
        }
        Ok(Self {
            bytes: bytes.into(),
            rows,
        })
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
