//! The history of etcd's keys expires: compaction raises a floor, and the engine drops what lies below it.
//!
//! A version that a change supersedes gets the engine's expiry header, and so does a deletion. Its number says when compaction would remove
//! it. The engine may keep any of the expired versions, so reads and the canonical rows ignore them. Versions without a header are removed
//! one by one: long values, and those from a snapshot or an earlier format.
//!
//! ```text
//! superseded version: short header | the record that its live row had
//! deletion:           short header | 0 | its place in the revision, as a varint
//! formats 5 to 8:     fixed header | the canonical record
//! ```
//!
//! Revision records expire by their keys, once the compaction's walk has passed them. No reader may start below [`first_record`].

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::encoding::{decode_varint, encode_varint};

use super::codec::{self, Keys, Meta, REVISION, VERSION, Version, damaged};
use super::live;
use flotilla_engine::expiry::{
    HEADER_BYTES, Interval, NumberIn, put_short_header, split_short_header, until,
};
use flotilla_engine::{EngineError, Mark};

/// No live row starts with this byte.
const DELETION: u8 = 0;

/// Where the expiry of a keyspace stands on this member. It is no part of a snapshot or a hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Expiry {
    /// The changes after this revision have written headers.
    pub(crate) since: i64,
    /// Versions up to this number have expired.
    pub(crate) floor: u64,
}

impl Expiry {
    /// For a keyspace that has written no header yet.
    pub(crate) fn after(since: i64) -> Self {
        Self { since, floor: 0 }
    }
}

/// The number of a version that a change at this revision supersedes. It is also the floor of a finished compaction to that revision.
pub(crate) fn superseded_at(revision: i64) -> u64 {
    2 * revision.max(0).unsigned_abs()
}

/// The number of a deletion, which a compaction to its own revision keeps. No change of that revision has a greater one.
pub(crate) fn deleted_at(revision: i64) -> u64 {
    superseded_at(revision) + 1
}

/// Revision records that end before this revision have expired at the floor.
pub(crate) fn first_record(floor: u64) -> i64 {
    floor.div_ceil(2).cast_signed()
}

/// Appends the header of a version that a change at this revision supersedes. The record of its live row follows.
#[inline]
pub(crate) fn put_superseded(out: &mut BytesMut, revision: i64) {
    put_short_header(out, superseded_at(revision));
}

/// Appends the record of a deletion.
#[inline]
pub(crate) fn put_deletion(out: &mut BytesMut, revision: i64, sub: u32) {
    put_short_header(out, deleted_at(revision));
    out.put_u8(DELETION);
    encode_varint(sub.into(), out);
}

/// The fields after a short header.
enum Short<'a> {
    Deletion(u32),
    Put(codec::Latest, u32, &'a [u8]),
}

impl<'a> Short<'a> {
    #[inline]
    fn decode(record: &'a [u8]) -> Result<Self, EngineError> {
        let decoded = match record.strip_prefix(&[DELETION]) {
            Some(mut rest) => {
                let sub = decode_varint(&mut rest).ok().filter(|_| rest.is_empty());
                sub.and_then(|sub| sub.try_into().ok()).map(Self::Deletion)
            }
            None => {
                let (latest, sub) = live::numbers(record)?;
                sub.zip(live::inline_value(record)?)
                    .map(|(sub, value)| Self::Put(latest, sub, value))
            }
        };
        decoded.ok_or_else(|| damaged("an expiring version is malformed"))
    }
}

/// Removes a fixed header.
fn without_header(mut record: Bytes) -> Bytes {
    if until(&record).is_some() {
        record.advance(HEADER_BYTES);
    }
    record
}

/// Whether a stored version has expired at this floor.
#[inline]
pub(crate) fn has_expired(record: &[u8], floor: u64) -> bool {
    until(record).is_some_and(|until| until <= floor)
}

/// The canonical record of a stored version, perhaps in a piece of `room`.
pub(crate) fn canonical(record: Bytes, room: &mut BytesMut) -> Result<Bytes, EngineError> {
    let Some((_, rest)) = split_short_header(&record) else {
        return Ok(without_header(record));
    };
    Ok(match Short::decode(rest)? {
        Short::Deletion(sub) => codec::encode_tombstone(room, sub),
        Short::Put(latest, sub, value) => codec::encode_version(room, latest, sub, value),
    })
}

/// Decodes a stored version; none for a deletion.
pub(crate) fn decode(record: Bytes) -> Result<Option<Version>, EngineError> {
    let Some((_, rest)) = split_short_header(&record) else {
        return Ok(
            Some(Version::decode(without_header(record))?).filter(|version| !version.tombstone)
        );
    };
    Ok(match Short::decode(rest)? {
        Short::Deletion(_) => None,
        Short::Put(latest, sub, value) => Some(Version {
            tombstone: false,
            created: latest.created,
            version: latest.version,
            lease: latest.lease,
            sub,
            value: record.slice_ref(value),
        }),
    })
}

/// Whether a version says by itself until when it counts. If not, a read that has skipped history may have missed its deletion.
pub(crate) fn is_conclusive(record: &[u8]) -> bool {
    until(record).is_some()
}

/// For the engine. The mark is not that of a range.
pub(crate) fn floor_of(mark: &Mark) -> Vec<Interval> {
    let Ok(Meta {
        generation,
        expiry: Some(Expiry { floor, .. }),
        ..
    }) = Meta::decode(mark.record.clone())
    else {
        return Vec::new();
    };
    let keys = Keys {
        group: mark.group,
        generation,
    };
    let first = first_record(floor);
    let of = |table, floor, number_in| Interval {
        from: keys.first(table),
        to: keys.end(table),
        floor,
        number_in,
    };
    vec![
        of(VERSION, floor, NumberIn::Value),
        of(REVISION, (first - 1).max(0).unsigned_abs(), NumberIn::Key),
    ]
}
