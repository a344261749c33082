//! Keys of hashed keyspaces. A key lies behind the first two bytes of its hash: that is its place, and ranges divide the places.
//!
//! Places have no order that means anything, so intervals are read as a whole, from where an earlier answer ended.

use std::sync::Arc;

use bytes::Bytes;
use multiraft::ranged::{Done, Keys, Operation, Outcome, Refusal, Span};
use xxhash_rust::xxh3::xxh3_64;

use flotilla_keyspace::ranged::RangedError;

/// Before all places.
pub(in crate::ranged) const FIRST: &[u8] = &[0];
const BUCKET_BYTES: usize = 2;
/// What ranges can divide.
pub(in crate::ranged) const BUCKETS: u32 = 1 << 16;

fn bucket(key: &[u8]) -> [u8; BUCKET_BYTES] {
    let [first, second, ..] = xxh3_64(key).to_be_bytes();
    [first, second]
}

pub(in crate::ranged) fn place(key: &Bytes) -> Bytes {
    [&bucket(key)[..], key].concat().into()
}

pub(in crate::ranged) fn key_of(place: &[u8]) -> &[u8] {
    &place[BUCKET_BYTES.min(place.len())..]
}

/// Where so many ranges begin.
pub(in crate::ranged) fn starts(ranges: u32) -> Vec<Bytes> {
    let bucket = |range: u32| {
        let at = u64::from(range) * u64::from(BUCKETS) / u64::from(ranges);
        Bytes::copy_from_slice(&at.to_be_bytes()[8 - BUCKET_BYTES..])
    };
    let further = (1..ranges).map(bucket);
    std::iter::once(Bytes::new()).chain(further).collect()
}

fn check_span(span: &Span) -> Result<Span, RangedError> {
    let is_place = |place: &Bytes| {
        let parts = place.split_first_chunk();
        parts.is_some_and(|(found, key)| *found == bucket(key))
    };
    if (span.start == FIRST || is_place(&span.start))
        && (span.end.is_empty() || is_place(&span.end))
    {
        return Ok(span.clone());
    }
    Err(RangedError::Invalid(
        "the keys of a hashed keyspace are unordered: omit start and end, or continue from the `next` of a response"
            .to_owned(),
    ))
}

/// The same operations on places.
pub(in crate::ranged) fn to_places(
    operations: &[Operation],
) -> Result<Arc<[Operation]>, RangedError> {
    let operation = |operation: &Operation| {
        Ok(match operation {
            Operation::Get(key) => Operation::Get(place(key)),
            Operation::Put(key, value) => Operation::Put(place(key), value.clone()),
            Operation::Delete(key) => Operation::Delete(place(key)),
            Operation::Check(Keys::One(key), expected) => {
                Operation::Check(Keys::One(place(key)), expected.clone())
            }
            Operation::Check(Keys::Span(span), expected) => {
                Operation::Check(Keys::Span(check_span(span)?), expected.clone())
            }
            Operation::Scan { span, keys_max } => Operation::Scan {
                span: check_span(span)?,
                keys_max: *keys_max,
            },
            Operation::Digest(span) => Operation::Digest(check_span(span)?),
            Operation::DeleteSpan(span) => Operation::DeleteSpan(check_span(span)?),
        })
    };
    operations.iter().map(operation).collect()
}

/// Gives keys back as their client knows them.
pub(in crate::ranged) fn to_keys(done: Result<Done, Refusal>) -> Result<Done, Refusal> {
    let mut done = done.map_err(|refusal| match refusal {
        Refusal::Conflict(place) => Refusal::Conflict(place.slice_ref(key_of(&place))),
        refusal => refusal,
    })?;
    for outcome in &mut done.outcomes {
        if let Outcome::Found(found) = outcome {
            let pairs = found.pairs.iter();
            found.pairs = pairs.map(|(place, value)| (key_of(place), value)).collect();
        }
    }
    Ok(done)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_found_at_their_places_and_intervals_go_on_from_there() {
        let key = Bytes::from("account-7");
        let place = place(&key);
        assert_eq!(key_of(&place), key);
        let span = |start: &[u8], end: &[u8]| Span {
            start: Bytes::copy_from_slice(start),
            end: Bytes::copy_from_slice(end),
        };
        assert!(check_span(&span(FIRST, b"")).is_ok() && check_span(&span(&place, b"")).is_ok());
        assert!(check_span(&span(FIRST, &place)).is_ok());
        assert!(check_span(&span(b"account-", b"")).is_err());
        assert!(check_span(&span(FIRST, b"b")).is_err());
    }

    #[test]
    fn ranges_have_equal_shares() {
        assert_eq!(starts(1), [Bytes::new()]);
        let four = [&[][..], &[0x40, 0], &[0x80, 0], &[0xc0, 0]];
        assert_eq!(starts(4), four.map(Bytes::copy_from_slice));
        assert_eq!(starts(BUCKETS).last().unwrap()[..], [0xff, 0xff]);
    }
}
