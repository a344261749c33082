//! The row of a live key: the numbers of its newest version, and the value unless that is long.
//!
//! A get is one lookup, and a range passes live keys only. A change moves the version that it supersedes into the version table. A long value
//! is stored there from the start, so that overwrites do not copy it and counts do not read it. The row of a map is the exception: it has a
//! value of any length, so that a write can replace it without reading it.
//!
//! ```text
//! length of the numbers, plus 128 if the value is apart | varints | value
//! varints: mod revision, its distance from the create revision, version, lease, and the place in the revision or the length of a value apart
//! ```

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::codec::{self, Latest, VERSION_BYTES, damaged};
use crate::mvcc::check::KEY_BYTES_MAX;
use flotilla_engine::EngineError;

/// A longer value is stored apart, unless it belongs to a map. This is part of the format: compaction removes longer versions one by one.
pub(crate) const INLINE_BYTES_MAX: usize = 1 << 10;
const APART: u8 = 128;
pub(crate) const HEADER_BYTES_MAX: usize = 1 + 5 * 10;

/// The newest version of a live key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Live {
    pub(crate) latest: Latest,
    /// Its place among the changes of its revision, and its value. None if both are in the version table.
    pub(crate) inline: Option<(u32, Bytes)>,
}

/// Whether the value of a version whose record has so many bytes is stored with any key.
pub(crate) fn is_short(record_bytes: u32) -> bool {
    record_bytes as usize <= VERSION_BYTES + INLINE_BYTES_MAX
}

/// Whether a write stores that value with this key.
#[inline]
pub(crate) fn is_inline(key: &[u8], record_bytes: u32) -> bool {
    is_short(record_bytes) || is_map_row(key)
}

/// The keys of the library's maps start with this. A map's descriptor has no further `/`.
pub const MAP_ROOT: &str = ".m/";

/// Whether a key lies below the descriptor of a map, which need not exist.
#[inline]
pub(crate) fn is_map_row(key: &[u8]) -> bool {
    (key.strip_prefix(MAP_ROOT.as_bytes())).is_some_and(|rest| rest.contains(&b'/'))
}

/// Whether a write may replace or delete a key without reading it. Only a deletion can have a longer key, whose tombstone the engine
/// could not store.
#[inline]
pub(crate) fn may_be_map_row(key: &[u8]) -> bool {
    is_map_row(key) && key.len() <= KEY_BYTES_MAX
}

/// Whether a key has the form of a map's descriptor.
#[inline]
pub(crate) fn is_descriptor(key: &[u8]) -> bool {
    key.starts_with(MAP_ROOT.as_bytes()) && !is_map_row(key)
}

/// A value for tests. A text of two bytes grows to the longest inline value, and a longer one to a value that is stored apart.
#[cfg(test)]
pub(crate) fn stretch(text: &str) -> String {
    let padding = if text.len() < 2 {
        0
    } else {
        INLINE_BYTES_MAX - 2
    };
    text.to_owned() + &" ".repeat(padding)
}

fn malformed() -> EngineError {
    damaged("the row of a live key is malformed")
}

/// The numbers of a record, and its value unless that is apart.
#[inline]
fn split(record: &[u8]) -> Option<(&[u8], Option<&[u8]>)> {
    let (first, rest) = record.split_first()?;
    let (numbers, value) = rest.split_at_checked(usize::from(first & !APART))?;
    Some((numbers, (first & APART == 0).then_some(value)))
}

/// Faster than prost's decoder, which takes its slow path near the end of a slice.
#[inline(always)]
pub(super) fn varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let byte = *bytes.split_off_first()?;
        number |= u64::from(byte & 127) << shift;
        if byte < 128 {
            return Some(number);
        }
    }
    None
}

/// Appends a varint, faster than prost's encoder does.
#[inline(always)]
pub fn put_varint(out: &mut impl BufMut, mut number: u64) {
    while number >= 128 {
        out.put_slice(&[number as u8 | 128]);
        number >>= 7;
    }
    out.put_slice(&[number as u8]);
}

/// The value in a record; none if it is apart.
#[inline]
pub(crate) fn inline_value(record: &[u8]) -> Result<Option<&[u8]>, EngineError> {
    Ok(split(record).ok_or_else(malformed)?.1)
}

/// The metadata in a record, and the place in the revision unless the value is apart.
#[inline(always)]
pub(crate) fn numbers(record: &[u8]) -> Result<(Latest, Option<u32>), EngineError> {
    try_numbers(record).ok_or_else(malformed)
}

#[inline(always)]
fn try_numbers(record: &[u8]) -> Option<(Latest, Option<u32>)> {
    let (mut numbers, value) = split(record)?;
    let mut all = [0; 5];
    for number in &mut all {
        *number = varint(&mut numbers)?.cast_signed();
    }
    let [modified, age, version, lease, last] = all;
    let last = u32::try_from(last).ok()?;
    let bytes = value.map_or(last as usize, <[u8]>::len);
    let latest = Latest {
        modified,
        created: modified.wrapping_sub(age),
        version,
        lease,
        bytes: u32::try_from(VERSION_BYTES + bytes).ok()?,
    };
    numbers.is_empty().then_some((latest, value.map(|_| last)))
}

/// The record of a version, in a piece of `room`. Without `inline` the caller stores the version in the version table.
pub(crate) fn encode(room: &mut BytesMut, latest: Latest, inline: Option<(u32, &[u8])>) -> Bytes {
    put(room, latest, inline);
    room.split().freeze()
}

/// Appends that record.
pub(crate) fn put(room: &mut BytesMut, latest: Latest, inline: Option<(u32, &[u8])>) {
    let (mut header, value) = (
        [0; HEADER_BYTES_MAX],
        inline.map_or(&[][..], |(_, value)| value),
    );
    let header = put_header(&mut header, latest, inline.map(|(sub, _)| sub));
    room.reserve(header.len() + value.len());
    room.put_slice(header);
    room.put_slice(value);
}

/// The part of that record which precedes the value. `sub` is the place of an inline value in its revision.
#[inline(always)]
pub(crate) fn put_header(
    header: &mut [u8; HEADER_BYTES_MAX],
    latest: Latest,
    sub: Option<u32>,
) -> &[u8] {
    let last = sub.unwrap_or(latest.bytes.saturating_sub(VERSION_BYTES as u32));
    let mut rest = &mut header[1..];
    let age = latest.modified.wrapping_sub(latest.created);
    for number in [
        latest.modified,
        age,
        latest.version,
        latest.lease,
        last.into(),
    ] {
        put_varint(&mut rest, number.cast_unsigned());
    }
    let len = HEADER_BYTES_MAX - rest.len();
    header[0] = (len - 1) as u8 | if sub.is_some() { 0 } else { APART };
    &header[..len]
}

impl Live {
    #[inline(always)]
    pub(crate) fn decode(mut record: Bytes) -> Result<Self, EngineError> {
        let (latest, sub) = numbers(&record)?;
        let Some(sub) = sub else {
            let inline = None;
            return Ok(Self { latest, inline });
        };
        record.advance(record.len() - (latest.bytes as usize - VERSION_BYTES));
        let inline = Some((sub, record));
        Ok(Self { latest, inline })
    }

    /// The length of its value, unless that is apart.
    pub(crate) fn inline_bytes(&self) -> usize {
        self.inline.as_ref().map_or(0, |(_, value)| value.len())
    }

    /// Its record for the version table, in a piece of `room`; none if it is there already.
    pub(crate) fn version_record(&self, room: &mut BytesMut) -> Option<Bytes> {
        let (sub, value) = self.inline.as_ref()?;
        Some(codec::encode_version(room, self.latest, *sub, value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_with_extreme_numbers_decodes_to_itself_and_a_cut_header_is_an_error() {
        let value = Bytes::from_static(b"value");
        for number in [0, 1, 127, 128, i64::MAX, -1, i64::MIN] {
            for inline in [None, Some((u32::MAX, value.clone()))] {
                let latest = Latest {
                    modified: number,
                    created: 2,
                    version: number,
                    lease: number,
                    bytes: codec::version_bytes(&value),
                };
                let borrowed = inline.as_ref().map(|(sub, value)| (*sub, &value[..]));
                let record = encode(&mut BytesMut::new(), latest, borrowed);
                assert_eq!(inline_value(&record).unwrap(), borrowed.map(|one| one.1));
                let header = record.len() - borrowed.map_or(0, |one| one.1.len());
                assert!((0..header).all(|len| Live::decode(record.slice(..len)).is_err()));
                assert_eq!(Live::decode(record).unwrap(), Live { latest, inline });
            }
        }
    }
}
