//! Data blocks and metadata blocks of a table.
//!
//! ```text
//! header   "LSM" 03  type u8  XXH3-128 of the stored payload  stored length u32  uncompressed length u32
//!          low 32 bits of the XXH3-128 of the preceding 29 bytes
//! payload  entries  ff  search indexes  trailer
//! entry    type u8  sequence  [shared length]  key length  key  [value length  value]
//! trailer  restart interval u8  5 bytes  offset of the search indexes u32  17 bytes  entry count u32
//! ```
//!
//! The numbers in an entry are varints. The first entry of each restart interval has a whole key and no shared length. The others
//! share a prefix with that entry, not with their predecessor. A tombstone has no value.

use std::cmp::Ordering;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_128;

use super::input::{Cursor, Decoded, verify};

pub(super) const HEADER_BYTES: u64 = 33;
/// The type of a block of rows.
pub(super) const DATA: u8 = 0;
/// The type of the block that describes its table.
pub(super) const METADATA: u8 = 3;

const TRAILER_BYTES: usize = 31;
const END_OF_ENTRIES: u8 = 0xff;
const VALUE: u8 = 0;
const TOMBSTONE: u8 = 1;
/// One byte of LZ4 input yields at most this many bytes of output.
const LZ4_RATIO_MAX: u64 = 255;

struct Header {
    kind: u8,
    payload_checksum: u128,
    stored_bytes: u32,
    uncompressed_bytes: u32,
    checksum: u32,
}

impl Header {
    fn decode(block: &[u8]) -> Decoded<Self> {
        let mut input = Cursor::new(block);
        input.constant("the block's magic", b"LSM\x03")?;
        Ok(Self {
            kind: input.u8()?,
            payload_checksum: input.u128()?,
            stored_bytes: input.u32()?,
            uncompressed_bytes: input.u32()?,
            checksum: input.u32()?,
        })
    }

    fn verified(block: &[u8]) -> Decoded<Self> {
        let header = Self::decode(block)?;
        let expected = header.checksum;
        let found = xxh3_128(&block[..HEADER_BYTES as usize - 4]) as u32;
        if found != expected {
            return Err(format!(
                "expected header checksum {expected:08x}, found {found:08x}"
            ));
        }
        Ok(header)
    }
}

/// Verifies the header at the start of `bytes`, and returns the length of its block, header included.
pub(super) fn length(bytes: &[u8]) -> Decoded<u64> {
    Ok(HEADER_BYTES + u64::from(Header::verified(bytes)?.stored_bytes))
}

/// Verifies and decodes a block.
pub(super) fn open(block: &Bytes, kind: u8, is_compressed: bool) -> Decoded<Entries> {
    let header = Header::verified(block)?;
    verify(&block[HEADER_BYTES as usize..], header.payload_checksum)?;
    decode(block, kind, is_compressed)
}

/// Decodes a block without verifying its checksums.
pub(super) fn decode(block: &Bytes, kind: u8, is_compressed: bool) -> Decoded<Entries> {
    let header = Header::decode(block)?;
    if header.kind != kind {
        return Err(format!("expected block type {kind}, found {}", header.kind));
    }
    let payload = block.slice(HEADER_BYTES as usize..);
    let (stored, declared) = (payload.len() as u64, u64::from(header.uncompressed_bytes));
    if !is_compressed {
        if declared != stored {
            return Err(format!(
                "expected a payload of {declared} bytes, found {stored}"
            ));
        }
        return Entries::new(&payload);
    }
    if declared > stored * LZ4_RATIO_MAX {
        return Err(format!("{stored} bytes of LZ4 cannot expand to {declared}"));
    }
    let mut output = vec![0; header.uncompressed_bytes as usize];
    match lz4_flex::block::decompress_into(&payload, &mut output) {
        Ok(found) if found == output.len() => Entries::new(&Bytes::from(output)),
        Ok(found) => Err(format!(
            "expected {declared} bytes after decompression, found {found}"
        )),
        Err(error) => Err(format!("invalid LZ4 data: {error}")),
    }
}

/// One version of a key.
pub(super) struct Entry {
    pub(super) key: Bytes,
    pub(super) sequence: u64,
    /// `None` for a tombstone.
    pub(super) value: Option<Bytes>,
}

impl Entry {
    /// The order within a run: by key, then newest first.
    pub(super) fn order(&self, other: &Self) -> Ordering {
        self.key
            .cmp(&other.key)
            .then(other.sequence.cmp(&self.sequence))
    }
}

/// The unread entries of a block. The default has none.
#[derive(Default)]
pub(super) struct Entries {
    /// The payload up to the end of the last entry.
    data: Bytes,
    position: usize,
    index: u32,
    count: u32,
    restart_interval: u32,
    restart_key: Bytes,
}

impl Entries {
    /// Decodes the trailer of an uncompressed payload.
    pub(super) fn new(payload: &Bytes) -> Decoded<Self> {
        let (body, trailer) = payload.split_at(payload.len().saturating_sub(TRAILER_BYTES));
        let mut input = Cursor::new(trailer);
        let restart_interval = u32::from(input.u8()?);
        input.take(5)?;
        let indexes = input.u32()? as usize;
        input.take(17)?;
        let count = input.u32()?;
        if restart_interval == 0 {
            return Err("the restart interval is zero".into());
        }
        let Some([entries @ .., END_OF_ENTRIES]) = body.get(..indexes) else {
            return Err("the marker after the last entry is missing".into());
        };
        Ok(Self {
            data: payload.slice(..entries.len()),
            count,
            restart_interval,
            ..Self::default()
        })
    }

    /// The next entry, or `None` after the last.
    pub(super) fn read(&mut self) -> Decoded<Option<Entry>> {
        let mut input = Cursor::new(&self.data[self.position..]);
        if self.index == self.count {
            return match input.remaining() {
                0 => Ok(None),
                extra => Err(format!("{extra} bytes follow the last entry")),
            };
        }
        let (kind, sequence) = (input.u8()?, input.varint()?);
        let key = if self.index.is_multiple_of(self.restart_interval) {
            self.restart_key = self.data.slice_ref(input.prefixed()?);
            self.restart_key.clone()
        } else {
            let shared = Cursor::new(&self.restart_key).take(input.varint()?)?;
            Bytes::from([shared, input.prefixed()?].concat())
        };
        let value = match kind {
            VALUE => Some(self.data.slice_ref(input.prefixed()?)),
            TOMBSTONE => None,
            _ => return Err(format!("entry {} has the unknown type {kind}", self.index)),
        };
        self.position = self.data.len() - input.remaining();
        self.index += 1;
        Ok(Some(Entry {
            key,
            sequence,
            value,
        }))
    }
}
