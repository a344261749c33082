//! Versions of etcd's keys expire: compaction raises a floor, and the engine drops them when it merges.
//!
//! A version that a change supersedes gets the engine's expiry header, and so does a deletion. Its number says when compaction would remove
//! it. The engine may keep any of the expired versions, so reads and the canonical rows ignore them. Versions without a header are removed
//! one by one: long values, and those from a snapshot or an earlier format.

use bytes::{Buf, Bytes};

use super::codec::{Keys, Meta, VERSION};
use super::groups::is_range;
use crate::mistakes::{Mistake, is_made};
use flotilla_engine::Mark;
use flotilla_engine::expiry::{Floor, HEADER_BYTES, until};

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
    superseded_at(revision) + u64::from(!is_made(Mistake::DeletionExpiresEarly))
}

/// The record of a stored version without its header; none if it has expired at this floor.
#[inline]
pub(crate) fn unexpired(mut record: Bytes, floor: u64) -> Option<Bytes> {
    if let Some(until) = until(&record) {
        record.advance(HEADER_BYTES);
        return (until > floor).then_some(record);
    }
    Some(record)
}

/// The same for a read at a revision. The version that counts then is never superseded by then, unless it is a deletion.
pub(crate) fn readable_at(record: Bytes, revision: i64) -> Option<Bytes> {
    match is_made(Mistake::ReadFindsExpired) {
        true => unexpired(record, 0),
        false => unexpired(record, superseded_at(revision)),
    }
}

/// For the engine.
pub(crate) fn floor_of(mark: &Mark) -> Option<Floor> {
    let meta = (!is_range(mark.group)).then(|| Meta::decode(mark.record.clone()).ok())??;
    let (group, generation) = (mark.group, meta.generation);
    let keys = Keys { group, generation };
    Some(Floor {
        from: keys.first(VERSION),
        to: keys.end(VERSION),
        floor: Some(meta.expired()).filter(|floor| *floor > 0)?,
    })
}
