//! Versions that the engine drops by itself.
//!
//! A dense write is committed, so it knows when its deletions and the versions that it supersedes become useless: once the floor reaches
//! its timestamp. It gives them the engine's expiry header with that timestamp. They then go into runs of history, which expire as whole
//! files. The engine may drop such rows in any order, and three rules keep a deleted key deleted:
//!
//! - The engine's floor rises only when a walk has removed all useless versions without a header.
//! - A read ignores a version whose header lies below the read's timestamp, and an abort restores no version with a header.
//! - A copy of the range omits an expired version together with all older ones of its key. It has no headers, so replicas stay equal.

use bytes::Bytes;
use flotilla_engine::expiry::{split_short_header, until};
use multiraft::ranged::Timestamp;

use crate::mvcc::read::Pairs;
use crate::state::codec::are_of_one_key;

/// Whether the header of a version says that no read above a timestamp sees it.
#[inline]
pub(super) fn has_expired(record: &[u8], floor: Timestamp) -> bool {
    until(record).is_some_and(|until| until <= floor.0)
}

pub(super) fn without_header(record: Bytes) -> Bytes {
    match split_short_header(&record) {
        Some((_, rest)) => record.slice_ref(rest),
        None => record,
    }
}

/// The rows of the table of the past that a copy has.
pub(super) fn copied(past: Pairs<'_>, floor: Timestamp) -> Pairs<'_> {
    let mut expired = Bytes::new();
    Box::new(past.filter_map(move |pair| match pair {
        Ok((row, record)) if has_expired(&record, floor) => {
            expired = row;
            None
        }
        Ok((row, _)) if are_of_one_key(&row, &expired) => None,
        pair => Some(pair.map(|(row, record)| (row, without_header(record)))),
    }))
}
