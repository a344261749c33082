//! The rows of an exclusive transaction: its lock, and the writes that it has spilled, which form its *draft*.
//!
//! A keyspace has at most one lock. A draft's rows have the index of the lock's `Begin` in their keys, so the removal of the lock turns
//! all of them into garbage at once. Garbage is no part of the state, and the engine drops it as one range.
//!
//! A row holds the newest write of its key, with the number of its piece. If a rollback may restore an older write, the row ends with a
//! link to it: that write has moved to a row of its own, which may have a link too. Until all members know links, the older writes
//! follow in the same row.

use bytes::{BufMut, Bytes, BytesMut};
use prost::encoding::{decode_varint, encode_varint};
use raft_log::{Index, NodeId};

use super::codec::{self, DRAFT, FORMAT, Fields, Keys, LOCK, PREFIX, damaged};
use super::txn_entry::{Put, is_undone, put_change, take_change};
use crate::mvcc::read::Read;
use flotilla_engine::EngineError;
use flotilla_proto::command::Piece;

/// The bytes of a draft's engine key before the user's key.
pub(crate) const DRAFT_PREFIX: usize = PREFIX + 8;

/// Follows the piece's number in a link. No change starts with this byte.
const LINK: u8 = 4;

/// The replicated write lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lock {
    /// The number by which entries name it.
    pub nonce: u64,
    /// The member that runs its transaction.
    pub member: NodeId,
    /// The index of its `Begin`.
    pub(crate) index: Index,
    pub(crate) pieces: u32,
    /// Some piece has a put, and a put with a lease.
    pub(crate) has_puts: bool,
    pub(crate) has_leases: bool,
}

impl Lock {
    pub(crate) fn read(read: &dyn Read, keys: Keys) -> Result<Option<Self>, EngineError> {
        let Some(record) = read.get(&keys.first(LOCK))? else {
            return Ok(None);
        };
        let mut fields = Fields::of(record)?;
        Ok(Some(Self {
            nonce: fields.u64()?,
            member: NodeId(fields.u64()?),
            index: Index(fields.u64()?),
            pieces: fields.u32()?,
            has_puts: fields.u8()? != 0,
            has_leases: fields.u8()? != 0,
        }))
    }

    pub(crate) fn encode(self) -> Bytes {
        let mut out = codec::record(30);
        for number in [self.nonce, self.member.0, self.index.0] {
            out.put_u64_le(number);
        }
        out.put_u32_le(self.pieces);
        out.put_slice(&[self.has_puts.into(), self.has_leases.into()]);
        out.freeze()
    }
}

/// Builds the engine keys of the draft that began at an index.
#[derive(Clone, Copy)]
pub(crate) struct DraftKeys(pub(crate) Keys, pub(crate) Index);

impl DraftKeys {
    #[inline]
    pub(crate) fn put(self, out: &mut BytesMut, key: &[u8]) {
        self.0.put_key(out, DRAFT, &self.1.0.to_be_bytes());
        out.extend_from_slice(key);
    }

    pub(crate) fn of(self, key: &[u8]) -> Bytes {
        let mut out = BytesMut::with_capacity(DRAFT_PREFIX + key.len());
        self.put(&mut out, key);
        out.freeze()
    }

    /// The engine keys around the rows of a range.
    pub(crate) fn bounds(self, from: &[u8], to: Option<&[u8]>) -> (Bytes, Bytes) {
        let end = || Self(self.0, self.1.next()).of(&[]);
        (self.of(from), to.map_or_else(end, |to| self.of(to)))
    }

    /// The engine key of a replaced write. It has the next index, at which no other draft can begin.
    pub(crate) fn older(self, key: &[u8], piece: u32) -> Bytes {
        Self(self.0, self.1.next()).of(&[&piece.to_be_bytes(), key].concat())
    }

    /// Follows the links of a key's record past the writes that were rolled back. `None` if it needs no other record.
    pub(crate) fn follow(
        self,
        read: &dyn Read,
        (key, record): (&[u8], &[u8]),
        undone: &[u32],
    ) -> Result<Option<Bytes>, EngineError> {
        let mut older = None;
        while !undone.is_empty()
            && let (piece, Some(link)) = head(older.as_deref().unwrap_or(record))?
            && is_undone(undone, piece)
        {
            let linked = read.get(&self.older(key, link))?.filter(|_| link < piece);
            older = Some(linked.ok_or_else(malformed)?);
        }
        Ok(older)
    }
}

fn malformed() -> EngineError {
    damaged("the row of a draft is malformed")
}

fn take_piece(rest: &mut &[u8]) -> Option<u32> {
    decode_varint(rest).ok()?.try_into().ok()
}

fn take_version<'a>(rest: &mut &'a [u8]) -> Option<Version<'a>> {
    Some((take_piece(rest)?, take_change(rest)?))
}

fn as_link(mut rest: &[u8]) -> Option<u32> {
    take_piece(&mut rest).filter(|_| rest == [LINK])
}

/// The piece of a record's first write, and the piece that the record links to.
pub(crate) fn head(record: &[u8]) -> Result<(u32, Option<u32>), EngineError> {
    let mut rest = record.strip_prefix(&[FORMAT]).ok_or_else(malformed)?;
    let (piece, _) = take_version(&mut rest).ok_or_else(malformed)?;
    Ok((piece, as_link(rest)))
}

/// A write with the number of its piece.
pub(crate) type Version<'a> = (u32, Put<&'a [u8]>);

/// The versions of a row that are not rolled back, newest first.
fn versions<'a>(
    record: &'a [u8],
    undone: &[u32],
) -> impl Iterator<Item = Result<Version<'a>, EngineError>> {
    // An unknown format reads as an incomplete varint.
    let mut rest = record.strip_prefix(&[FORMAT]).unwrap_or(&[u8::MAX]);
    let all = std::iter::from_fn(move || {
        let is_over = rest.is_empty() || as_link(rest).is_some();
        (!is_over).then(|| take_version(&mut rest).ok_or_else(malformed))
    });
    all.filter(move |version| !matches!(version, Ok((piece, _)) if is_undone(undone, *piece)))
}

/// The version that counts in the record at which [`DraftKeys::follow`] ends; `None` if all were rolled back.
pub(crate) fn newest<'a>(
    record: &'a [u8],
    undone: &[u32],
) -> Result<Option<Version<'a>>, EngineError> {
    versions(record, undone).next().transpose()
}

/// Appends the record of a piece's write, with a link or with the versions that [`kept`] has chosen.
#[inline]
pub(crate) fn put_record(
    out: &mut BytesMut,
    new: Version<'_>,
    kept: &[Version<'_>],
    link: Option<u32>,
) {
    out.put_u8(FORMAT);
    for (piece, put) in [new].iter().chain(kept) {
        encode_varint((*piece).into(), out);
        put_change(out, *put);
    }
    if let Some(piece) = link {
        encode_varint(piece.into(), out);
        out.put_u8(LINK);
    }
}

/// The versions of a former row that the savepoints of a piece can see.
pub(crate) fn kept<'a>(former: &'a [u8], piece: &Piece) -> Result<Vec<Version<'a>>, EngineError> {
    let (mut kept, mut newer) = (Vec::new(), piece.number);
    for version in versions(former, &piece.undone) {
        let (number, put) = version?;
        if (piece.savepoints.iter()).any(|before| number < *before && *before <= newer) {
            kept.push((number, put));
        }
        newer = number;
    }
    Ok(kept)
}
