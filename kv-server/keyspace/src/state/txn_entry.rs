//! The log entries of the library's transactions. `command.proto` declares them as [`TxnOp`].
//!
//! Lists stay encoded, because a decoded item takes many times the bytes of a short key. Their numbers are varints:
//!
//! ```text
//! write:  key length | key | change
//! change: value length * 4 + kind | the lease or the deadline, for kinds 2 and 3 | value
//! kind:   0 delete, 1 put, 2 put with a lease, 3 put with a deadline
//! span:   number | length | first key | length | exclusive end, which is empty if there is no end
//! ```

use bytes::{BufMut, Bytes};
use flotilla_engine::EngineError;
use prost::encoding::encoded_len_varint;

use super::live::{is_descriptor, put_varint, varint};
use crate::mvcc::check::KEY_BYTES_MAX;
use flotilla_proto::command::command::{Op, TxnOp};
use flotilla_proto::command::{Begin, Commit, Piece};
use flotilla_proto::etcdserverpb::request_op::Request;
use flotilla_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};

/// The writes that are decoded at a time.
pub(crate) const PART_WRITES: usize = if cfg!(test) { 3 } else { 2_048 };

/// The end of a key that nobody deletes or overwrites.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Life {
    /// It has none.
    Unlimited,
    /// That of this lease.
    Lease(i64),
    /// This time, in milliseconds since 1970.
    Until(u64),
}

/// The value and the life of a put; `None` for a deletion.
pub type Put<V> = Option<(V, Life)>;

/// Appends a change.
#[inline]
pub(crate) fn put_change(out: &mut impl BufMut, put: Put<&[u8]>) {
    let (value, kind, number) = match put {
        None => (&[][..], 0, None),
        Some((value, Life::Unlimited)) => (value, 1, None),
        Some((value, Life::Lease(id))) => (value, 2, Some(id.cast_unsigned())),
        Some((value, Life::Until(ms))) => (value, 3, Some(ms)),
    };
    put_varint(out, (value.len() as u64) << 2 | kind);
    if let Some(number) = number {
        put_varint(out, number);
    }
    out.put_slice(value);
}

/// Takes a change off the front. The outer `None` means that it is malformed.
#[inline(always)]
pub(crate) fn take_change<'a>(bytes: &mut &'a [u8]) -> Option<Put<&'a [u8]>> {
    let head = varint(bytes)?;
    let life = match head & 3 {
        0 => return Some(None),
        1 => Life::Unlimited,
        2 => Life::Lease(varint(bytes)?.cast_signed()),
        _ => Life::Until(varint(bytes)?),
    };
    Some(Some((
        bytes.split_off(..usize::try_from(head >> 2).ok()?)?,
        life,
    )))
}

#[inline]
pub(crate) fn put_key(out: &mut Vec<u8>, key: &[u8]) {
    put_varint(out, key.len() as u64);
    out.extend_from_slice(key);
}

#[inline]
fn take_key<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = usize::try_from(varint(bytes)?).ok()?;
    bytes.split_off(..len)
}

fn key_len(key: &[u8]) -> usize {
    encoded_len_varint(key.len() as u64) + key.len()
}

/// The bytes that [`put_write`] appends.
#[inline]
#[must_use]
pub fn write_len(key: &[u8], put: Put<&[u8]>) -> usize {
    let (value, life) = put.unwrap_or((&[], Life::Unlimited));
    let number = match life {
        Life::Unlimited => 0,
        Life::Lease(id) => encoded_len_varint(id.cast_unsigned()),
        Life::Until(ms) => encoded_len_varint(ms),
    };
    key_len(key) + encoded_len_varint((value.len() as u64) << 2) + number + value.len()
}

/// Appends a write.
#[inline(always)]
pub fn put_write(out: &mut Vec<u8>, key: &[u8], put: Put<&[u8]>) {
    out.reserve(write_len(key, put));
    put_key(out, key);
    put_change(out, put);
}

#[inline(always)]
pub(crate) fn take_write<'a>(bytes: &mut &'a [u8]) -> Option<(&'a [u8], Put<&'a [u8]>)> {
    Some((take_key(bytes)?, take_change(bytes)?))
}

/// The writes of a list that [`Summary::of`] has accepted.
pub(crate) fn writes(mut list: &[u8]) -> impl Iterator<Item = (&[u8], Put<&[u8]>)> {
    std::iter::from_fn(move || take_write(&mut list))
}

/// The keys from `from` up to, but not including, `to`, with a number whose meaning depends on the list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Span {
    /// The first key.
    pub from: Bytes,
    /// `None` if there is no end.
    pub to: Option<Bytes>,
    /// See the list.
    pub number: u64,
}

impl Span {
    /// Appends it to a list.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let to = self.to.as_deref().unwrap_or_default();
        put_span(out, self.number, &self.from, to);
    }

    /// Whether it ends after this key.
    #[inline]
    pub(crate) fn reaches(&self, key: &[u8]) -> bool {
        self.to.as_deref().is_none_or(|to| key < to)
    }

    /// Whether no key can lie in it.
    pub(crate) fn is_empty(&self) -> bool {
        is_empty_span(&self.from, self.to.as_deref())
    }

    /// Its first key and its end as etcd's requests have them. It must not be empty.
    pub(crate) fn on_wire(&self) -> (Bytes, Bytes) {
        let zero = Bytes::from_static(&[0]);
        let from = (&self.from).max(&zero).clone();
        (from, self.to.clone().unwrap_or(zero))
    }

    fn take(list: &Bytes, rest: &mut &[u8]) -> Option<Self> {
        let (number, from, to) = take_span(rest)?;
        Some(Self {
            from: list.slice_ref(from),
            to: (!to.is_empty()).then(|| list.slice_ref(to)),
            number,
        })
    }
}

/// Whether no key can lie in a span. Keys are not empty, so none is below a zero byte.
#[inline]
fn is_empty_span(from: &[u8], to: Option<&[u8]>) -> bool {
    to.is_some_and(|to| to <= from || matches!(to, [] | [0]))
}

/// Reverses [`put_span`].
#[inline(always)]
pub(crate) fn take_span<'a>(bytes: &mut &'a [u8]) -> Option<(u64, &'a [u8], &'a [u8])> {
    Some((varint(bytes)?, take_key(bytes)?, take_key(bytes)?))
}

/// The bytes that [`put_span`] appends.
#[inline]
#[must_use]
pub fn span_len(number: u64, from: &[u8], to: &[u8]) -> usize {
    encoded_len_varint(number) + key_len(from) + key_len(to)
}

/// Appends a span. An empty `to` means that it has no end.
#[inline]
pub fn put_span(out: &mut Vec<u8>, number: u64, from: &[u8], to: &[u8]) {
    put_varint(out, number);
    put_key(out, from);
    put_key(out, to);
}

/// The spans of a list that [`Summary::of`] has accepted.
#[inline]
pub(crate) fn spans(list: &Bytes) -> impl Iterator<Item = Span> {
    let mut rest = &list[..];
    std::iter::from_fn(move || (!rest.is_empty()).then(|| Span::take(list, &mut rest))?)
}

/// Whether each key in the list [`Commit::keys`] still has its mod revision, which is 0 for an absent one. With `has_same_maps`, the
/// descriptors that existed need no lookup.
#[inline]
pub(crate) fn keys_hold(
    mut list: &[u8],
    has_same_maps: bool,
    changed_at: impl Fn(&[u8]) -> Result<i64, EngineError>,
) -> Result<bool, EngineError> {
    while let Some((seen, key, _)) = take_span(&mut list) {
        if has_same_maps && seen != 0 && is_descriptor(key) {
            continue;
        }
        if changed_at(key)?.cast_unsigned() != seen {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Whether a piece lies in one of the intervals of [`Commit::undone`].
pub(crate) fn is_undone(undone: &[u32], piece: u32) -> bool {
    undone.partition_point(|bound| *bound <= piece) % 2 == 1
}

/// Facts about the lists of an entry.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Summary {
    /// Writes and spans.
    pub(crate) items: usize,
    pub(crate) writes: usize,
    pub(crate) has_puts: bool,
    pub(crate) has_leases: bool,
    pub(crate) has_deadlines: bool,
}

impl Summary {
    /// Validates the lists. `None` if one is malformed, or if the writes have invalid or unsorted keys.
    pub(crate) fn of(op: &TxnOp) -> Option<Self> {
        match op {
            TxnOp::Piece(piece) => Self::of_lists(&[], &piece.writes),
            TxnOp::Commit(commit) if commit.pieces > 0 && !commit.writes.is_empty() => None,
            TxnOp::Commit(commit) => Self::of_lists(
                &[&commit.keys, &commit.ranges, &commit.deleted],
                &commit.writes,
            ),
            TxnOp::Begin(_) | TxnOp::Discard(_) | TxnOp::Rests(_) | TxnOp::Expire(_) => {
                Some(Self::default())
            }
        }
    }

    /// The same for lists of spans, and one of writes.
    #[inline(always)]
    pub(crate) fn of_lists(spans: &[&[u8]], mut rest: &[u8]) -> Option<Self> {
        let mut summary = Self::default();
        for mut list in spans.iter().copied() {
            while !list.is_empty() {
                let (_, from, to) = take_span(&mut list)?;
                if is_empty_span(from, Some(to).filter(|to| !to.is_empty())) {
                    return None;
                }
                summary.items += 1;
            }
        }
        let mut last = &[][..];
        while !rest.is_empty() {
            let (key, put) = take_write(&mut rest)?;
            if key <= last || (put.is_some() && key.len() > KEY_BYTES_MAX) {
                return None;
            }
            last = key;
            summary.items += 1;
            summary.writes += 1;
            summary.has_puts |= put.is_some();
            summary.has_leases |= matches!(put, Some((_, Life::Lease(_))));
            summary.has_deadlines |= matches!(put, Some((_, Life::Until(_))));
        }
        Some(summary)
    }
}

/// The deletion of a key, or of a range as etcd's requests have it.
pub(crate) fn deletion(key: Bytes, range_end: Bytes) -> DeleteRangeRequest {
    DeleteRangeRequest {
        key,
        range_end,
        prev_kv: false,
    }
}

/// Transactions of a bounded size that name the keys that a commit deletes or writes itself. They are for inspection only.
pub(crate) fn commit_parts(commit: Commit) -> impl Iterator<Item = Op> {
    let (mut deleted, mut list) = (commit.deleted, commit.writes);
    let mut requests = std::iter::from_fn(move || {
        let mut rest = &deleted[..];
        if let Some(span) = Span::take(&deleted, &mut rest) {
            deleted = deleted.slice_ref(rest);
            let (key, end) = span.on_wire();
            return Some(Request::RequestDeleteRange(deletion(key, end)));
        }
        let mut rest = &list[..];
        let (key, put) = take_write(&mut rest)?;
        let key = list.slice_ref(key);
        let request = match put {
            None => Request::RequestDeleteRange(deletion(key, Bytes::new())),
            Some(_) => Request::RequestPut(PutRequest {
                key,
                ..PutRequest::default()
            }),
        };
        list = list.slice_ref(rest);
        Some(request)
    });
    std::iter::from_fn(move || {
        let part = requests.by_ref().take(PART_WRITES).map(Some);
        let success: Vec<_> = part.map(|request| RequestOp { request }).collect();
        (!success.is_empty()).then(|| {
            Op::Txn(TxnRequest {
                success,
                ..TxnRequest::default()
            })
        })
    })
}

/// Describes such an entry for people. `shown` formats a key.
pub(super) fn describe(op: TxnOp, summary: Summary, shown: fn(&[u8]) -> String) -> String {
    match op {
        TxnOp::Commit(commit) => {
            let first = writes(&commit.writes).next();
            format!(
                "commit of {} writes{}, {} deleted ranges and {} pieces",
                writes(&commit.writes).count(),
                first.map_or_else(String::new, |(key, _)| format!(" from {}", shown(key))),
                spans(&commit.deleted).count(),
                commit.pieces
            )
        }
        TxnOp::Begin(Begin { nonce, member }) => {
            format!("take write lock {nonce:x} for member {member:x}")
        }
        TxnOp::Piece(Piece { nonce, number, .. }) => format!(
            "piece {number} of write lock {nonce:x}, with {} writes",
            summary.items
        ),
        TxnOp::Discard(nonce) => format!("discard write lock {nonce:x}"),
        TxnOp::Rests(rests) => format!("record the remaining time of {} leases", rests.items.len()),
        TxnOp::Expire(expire) => format!("expire keys up to {} ms after 1970", expire.now_ms),
    }
}
