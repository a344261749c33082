//! Keys and records of a range in the engine.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use flotilla_machine::Applied;
use flotilla_machine::Membership;
use multiraft::ranged::upload::{Bug, is_on};
use multiraft::ranged::{
    Attempt, RequestName, RequestRow, RequestState, Span, Standing, Timestamp,
};
use prost::Message;
use raft_log::{GroupId, Index, Term};

use super::entry::{split, to_split};
use super::home::Rows;
use crate::mvcc::read::Read as _;
use crate::state::codec::{
    FORMAT, Fields, Keys, PREFIX, RANGE_ATTEMPT, RANGE_PAST, RANGE_REQUEST, RANGE_UNDECIDED,
    RANGE_WRITTEN, damaged, escape, put_membership, read_numbered, record, split_numbered,
};
use flotilla_engine::expiry::{Interval, NumberIn, split_short_header};
use flotilla_engine::{EngineError, Mark, Snapshot};
use flotilla_proto::range::{Record, Split, Undecided};

/// Bytes of an escaped key and a number beside the key itself. Zeros in the key take more.
const NUMBERED_BYTES: usize = PREFIX + 10;
const TOMBSTONE: u8 = 1;
/// The flags of a meta record.
const HAS_BEGUN: u8 = 1;
const HAS_SEAL: u8 = 2;
const IS_SEALED: u8 = 4;
const HAS_UPLOADS: u8 = 8;
const HAS_HEADERS: u8 = 16;
/// By its place: what became of a request.
const REQUEST_STATES: [RequestState; 3] =
    [RequestState::Done, RequestState::Failed, RequestState::Open];

/// Where a range stands; written with every batch, as the record of the group's mark.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct RangeMeta {
    pub(super) index: Index,
    pub(super) term: Term,
    /// Group number and generation of its rows.
    pub(super) home: (GroupId, u32),
    pub(super) standing: Standing,
    /// The newest timestamp of a version.
    pub(super) newest: Timestamp,
    /// Of the map alone: timestamps below it may have been given out.
    pub(super) edge: Timestamp,
    /// Bytes of keys and values that were ever written, those before a split included: the range has no more than that.
    pub(super) written: u64,
    /// The entry of the newest split.
    pub(super) split_at: Index,
    /// The newest merge that has sealed the range, or 0, and whether that seal still holds.
    pub(super) seal: u64,
    pub(super) is_sealed: bool,
    pub(super) membership: Option<(Index, Membership)>,
    /// The encoded states of its uploads; empty if all are open.
    pub(super) uploads: Bytes,
    /// None if this replica has written no [expiring version](super::expiring). It is no part of a snapshot or a hash.
    pub(super) headers: Option<Headers>,
}

/// The numbers in the headers of a replica's expiring versions.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Headers {
    /// The engine may drop the versions up to this number.
    pub(super) expired: Timestamp,
    pub(super) greatest: Timestamp,
}

impl RangeMeta {
    /// Of a range that has applied nothing.
    pub(super) fn new(group: GroupId) -> Self {
        Self {
            home: (group, 0),
            ..Self::default()
        }
    }

    /// Whether all of its rows, if any, come from an unfinished merge.
    pub(super) fn is_loading(&self) -> bool {
        !self.standing.has_begun && self.newest == Timestamp::ZERO
    }

    pub(super) fn keys(&self) -> Keys {
        let (group, generation) = self.home;
        Keys { group, generation }
    }

    pub(super) fn rows(&self) -> Rows<'_> {
        Rows {
            home: self.keys(),
            bounds: &self.standing.bounds,
        }
    }

    /// The floor of its expiring versions, for the engine.
    pub(crate) fn floor(&self) -> Option<Interval> {
        let floor = match is_on(Bug::VersionsExpireEarly) {
            true => self.headers?.greatest.0,
            false => self.headers?.expired.0,
        };
        let (from, to) = self.rows().of(RANGE_PAST);
        Some(Interval {
            from,
            to,
            floor,
            number_in: NumberIn::Value,
        })
    }

    pub(crate) fn applied(self) -> Applied {
        Applied {
            index: self.index,
            term: self.term,
            membership: self.membership,
        }
    }

    pub(super) fn mark(&self, group: GroupId) -> Mark {
        Mark {
            group,
            index: self.index,
            record: self.encode(),
        }
    }

    pub(super) fn encode(&self) -> Bytes {
        let Standing {
            bounds,
            has_begun,
            floor,
            forgotten,
            undecided,
            split: open,
        } = &self.standing;
        let open = open.clone().map(|open| split(open).encode_to_vec().into());
        let mut out = record(128 + bounds.start.len() + bounds.end.len());
        out.put_u64_le(self.index.0);
        out.put_u64_le(self.term.0);
        out.put_u64_le(self.home.0.0);
        out.put_u32_le(self.home.1);
        out.put_u64_le(self.written);
        out.put_u64_le(self.split_at.0);
        for timestamp in [*floor, *forgotten, self.newest, self.edge] {
            out.put_u64_le(timestamp.0);
        }
        for field in [&bounds.start, &bounds.end, &open.unwrap_or_default()] {
            out.put_u32_le(u32::try_from(field.len()).expect("keys are short"));
            out.put_slice(field);
        }
        let flag = |flag, is_set| if is_set { flag } else { 0 };
        out.put_u8(
            flag(HAS_BEGUN, *has_begun)
                | flag(HAS_SEAL, self.seal != 0)
                | flag(IS_SEALED, self.is_sealed)
                | flag(HAS_UPLOADS, !self.uploads.is_empty())
                | flag(HAS_HEADERS, self.headers.is_some()),
        );
        out.put_u32_le(*undecided);
        if self.seal != 0 {
            out.put_u64_le(self.seal);
        }
        if !self.uploads.is_empty() {
            out.put_u32_le(u32::try_from(self.uploads.len()).expect("a range has few uploads"));
            out.put_slice(&self.uploads);
        }
        if let Some(Headers { expired, greatest }) = self.headers {
            out.put_u64_le(expired.0);
            out.put_u64_le(greatest.0);
        }
        put_membership(&mut out, self.membership.as_ref());
        out.freeze()
    }

    pub(crate) fn decode(record: Bytes) -> Result<Self, EngineError> {
        let mut fields = Fields::of(record)?;
        let mut meta = Self::decode_standing(&mut fields)?;
        meta.membership = fields.membership()?;
        Ok(meta)
    }

    /// The same without the members, which reads do not need.
    pub(super) fn decode_standing(fields: &mut Fields) -> Result<Self, EngineError> {
        let (index, term) = (Index(fields.u64()?), Term(fields.u64()?));
        let home = (GroupId(fields.u64()?), fields.u32()?);
        let (written, split_at) = (fields.u64()?, Index(fields.u64()?));
        let mut timestamp = || fields.u64().map(Timestamp);
        let (floor, forgotten) = (timestamp()?, timestamp()?);
        let (newest, edge) = (timestamp()?, timestamp()?);
        let (start, end) = (fields.bytes()?, fields.bytes()?);
        let open = Some(fields.bytes()?).filter(|open| !open.is_empty());
        let open = open.map(Split::decode).transpose();
        let open = open.map_err(|_| damaged("a split cannot be decoded"))?;
        let (flags, undecided) = (fields.u8()?, fields.u32()?);
        let has_begun = flags & HAS_BEGUN != 0;
        Ok(Self {
            seal: if flags & HAS_SEAL == 0 {
                0
            } else {
                fields.u64()?
            },
            is_sealed: flags & IS_SEALED != 0,
            index,
            term,
            home,
            written,
            split_at,
            standing: Standing {
                bounds: Span { start, end },
                has_begun,
                floor,
                forgotten,
                undecided,
                split: open.map(to_split),
            },
            newest,
            edge,
            membership: None,
            uploads: match flags & HAS_UPLOADS {
                0 => Bytes::new(),
                _ => fields.bytes()?,
            },
            headers: match flags & HAS_HEADERS {
                0 => None,
                _ => Some(Headers {
                    expired: Timestamp(fields.u64()?),
                    greatest: Timestamp(fields.u64()?),
                }),
            },
        })
    }
}

pub(super) fn numbered(keys: Keys, table: u8, key: &[u8], number: u64) -> Bytes {
    let zeros = key.iter().filter(|byte| **byte == 0).count();
    let mut out = BytesMut::with_capacity(NUMBERED_BYTES + key.len() + zeros);
    put_numbered(&mut out, keys, table, key, number);
    out.freeze()
}

fn put_numbered(out: &mut BytesMut, keys: Keys, table: u8, key: &[u8], number: u64) {
    keys.put_prefix(out, table, keys.generation);
    escape(key, out);
    out.extend_from_slice(&number.to_be_bytes());
}

/// Appends [`version`].
pub(super) fn put_version(out: &mut BytesMut, keys: Keys, key: &[u8], at: Timestamp) {
    put_numbered(out, keys, RANGE_PAST, key, !at.0);
}

/// Appends [`written`].
pub(super) fn put_written(out: &mut BytesMut, keys: Keys, key: &[u8], at: Timestamp) {
    put_numbered(out, keys, RANGE_WRITTEN, key, at.0);
}

/// In the table of the past, the newest version of a key at or below a timestamp sorts first from here on.
pub(super) fn version(keys: Keys, key: &[u8], at: Timestamp) -> Bytes {
    numbered(keys, RANGE_PAST, key, !at.0)
}

/// The last bytes of the rows of all versions at a timestamp.
pub(super) fn version_suffix(at: Timestamp) -> [u8; 8] {
    (!at.0).to_be_bytes()
}

/// The first one below a timestamp.
pub(super) fn version_below(keys: Keys, key: &[u8], below: Timestamp) -> Bytes {
    version(keys, key, below.before())
}

/// The bound behind the oldest version of a key: none has the timestamp zero.
pub(super) fn version_end(keys: Keys, key: &[u8]) -> Bytes {
    version(keys, key, Timestamp::ZERO)
}

/// The key and the timestamp of a version.
pub(super) fn read_version(row: &[u8]) -> Result<(Cow<'_, [u8]>, Timestamp), EngineError> {
    let (key, number) = read_numbered(row)?;
    Ok((key, Timestamp(!number)))
}

pub(super) fn written(keys: Keys, key: &[u8], at: Timestamp) -> Bytes {
    numbered(keys, RANGE_WRITTEN, key, at.0)
}

pub(super) fn split_written(key: &Bytes) -> Result<(Bytes, Timestamp), EngineError> {
    let (key, number) = split_numbered(key)?;
    Ok((key, Timestamp(number)))
}

/// A version's record.
pub(super) fn encode_value(value: Option<&[u8]>) -> Bytes {
    let mut out = BytesMut::with_capacity(2 + value.map_or(0, <[u8]>::len));
    put_value(&mut out, value);
    out.freeze()
}

/// Appends that record.
pub(super) fn put_value(out: &mut BytesMut, value: Option<&[u8]>) {
    out.extend_from_slice(&[FORMAT, if value.is_some() { 0 } else { TOMBSTONE }]);
    out.extend_from_slice(value.unwrap_or_default());
}

/// The value; none for a tombstone. It skips the header of an expiring version.
pub(super) fn decode_value(record: &[u8]) -> Result<Option<&[u8]>, EngineError> {
    match split_short_header(record).map_or(record, |(_, rest)| rest) {
        [FORMAT, TOMBSTONE] => Ok(None),
        [FORMAT, 0, value @ ..] => Ok(Some(value)),
        _ => Err(damaged("the version of a ranged key is malformed")),
    }
}

pub(super) fn request(keys: Keys, name: &RequestName) -> Bytes {
    let mut out = BytesMut::with_capacity(NUMBERED_BYTES + name.anchor.len() + name.id.len());
    keys.put_prefix(&mut out, RANGE_REQUEST, keys.generation);
    escape(&name.anchor, &mut out);
    out.put_slice(&name.id);
    out.freeze()
}

pub(super) fn encode_request(row: RequestRow) -> Bytes {
    let mut out = record(17);
    out.put_u64_le(row.at.0);
    out.put_u64_le(row.hash);
    let state = (0..)
        .zip(REQUEST_STATES)
        .find(|(_, state)| *state == row.state);
    out.put_u8(state.map_or(0, |(place, _)| place));
    out.freeze()
}

pub(super) fn decode_request(record: Bytes) -> Result<RequestRow, EngineError> {
    let mut fields = Fields::of(record)?;
    let (at, hash) = (Timestamp(fields.u64()?), fields.u64()?);
    let state = REQUEST_STATES.get(usize::from(fields.u8()?)).copied();
    let state = state.ok_or_else(|| damaged("a request has an unknown state"))?;
    Ok(RequestRow { at, hash, state })
}

/// The values of an attempt that have no decision, by the first of their keys.
pub(super) fn undecided(keys: Keys, first: &[u8], at: Timestamp) -> Bytes {
    numbered(keys, RANGE_UNDECIDED, first, at.0)
}

/// An attempt that has its anchor here.
pub(super) fn attempt(keys: Keys, attempt: &Attempt) -> Bytes {
    numbered(keys, RANGE_ATTEMPT, &attempt.anchor, attempt.at.0)
}

pub(super) fn encode_message(message: &impl Message) -> Bytes {
    let mut out = record(message.encoded_len());
    message
        .encode(&mut out)
        .expect("a buffer that grows takes all");
    out.freeze()
}

pub(super) fn decode_message<T: Message + Default>(record: Bytes) -> Result<T, EngineError> {
    let decoded = T::decode(Fields::of(record)?.rest());
    decoded.map_err(|_| damaged("an attempt cannot be decoded"))
}

pub(super) fn all_undecided(
    snapshot: &Arc<dyn Snapshot>,
    rows: Rows<'_>,
) -> impl Iterator<Item = Result<((Timestamp, Bytes), Undecided), EngineError>> {
    let (from, to) = rows.of(RANGE_UNDECIDED);
    snapshot.scan(&from, &to).map(|row| {
        let (key, record) = row?;
        let (first, at) = split_numbered(&key)?;
        Ok(((Timestamp(at), first), decode_message(record)?))
    })
}

pub(super) fn all_records(
    snapshot: &Arc<dyn Snapshot>,
    rows: Rows<'_>,
) -> impl Iterator<Item = Result<(Attempt, Record), EngineError>> {
    let (from, to) = rows.of(RANGE_ATTEMPT);
    let rows = snapshot.scan(&from, &to);
    rows.map(|row| {
        let (key, record) = row?;
        let (anchor, at) = split_numbered(&key)?;
        let at = Timestamp(at);
        Ok((Attempt { anchor, at }, decode_message(record)?))
    })
}
