//! A large transaction that stays in its log entry's encoding.
//!
//! A decoded operation takes ten to twenty times the bytes of a short encoded one. So a large transaction of the shape that the library
//! writes is decoded in parts, each time somebody walks it. That shape is compares, followed by plain puts and deletes in any order. All
//! other transactions come from etcd's clients, whose requests have a limited number of operations.
//!
//! The log has the same bytes either way, and both forms lead to the same state and the same errors.

use bytes::Bytes;
use prost::Message;
use prost::encoding::decode_varint;

use crate::Error;
use crate::mvcc::check::{KEY_BYTES_MAX, deletes_key};
use flotilla_proto::etcdserverpb::request_op::Request;
use flotilla_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest,
};

/// A transaction stays encoded if it has more compares and operations than a batch of the host thread may have.
pub(crate) const DECODED_ITEMS_MAX: usize = if cfg!(test) { 200 } else { 32_000 };
/// It also does with more bytes, because a batch in memory holds several copies of each value.
pub(crate) const DECODED_BYTES_MAX: usize = 8 << 20;
/// No item is shorter, so a short entry needs no look.
const ITEM_BYTES_MIN: usize = 5;
pub(super) const BYTES_MIN: usize = DECODED_ITEMS_MAX * ITEM_BYTES_MIN;
/// The compares or operations of one part.
const PART_ITEMS: usize = if cfg!(test) { 7 } else { 2_048 };

/// Field numbers of `TxnRequest` and `RequestOp`, and the tag of a put's lease.
const COMPARE: u8 = 1;
const SUCCESS: u8 = 2;
const PUT: u8 = 2;
const DELETE: u8 = 3;
const LEASE_TAG: u8 = 3 << 3;

/// Splits a length-delimited field with this number off the start of a message.
#[inline]
pub(super) fn split_field(message: &[u8], number: u8) -> Option<(&[u8], &[u8])> {
    let mut rest = message.strip_prefix(&[number << 3 | 2])?;
    let len = decode_varint(&mut rest).ok()?;
    rest.split_at_checked(len.try_into().ok()?)
}

/// A put or a delete without options.
#[derive(Clone, Copy)]
struct Write<'a> {
    key: &'a [u8],
    /// The value of a put, or the end of a deleted range.
    operand: &'a [u8],
    /// The lease of a put, 0 for none. A delete has `None`.
    lease: Option<i64>,
}

impl<'a> Write<'a> {
    /// Takes the first operation off a list. None for any other operation, and for an invalid key.
    fn take(list: &mut &'a [u8]) -> Option<Self> {
        let (op, after) = split_field(list, SUCCESS)?;
        let put = split_field(op, PUT);
        let (request, after_request) = put.or_else(|| split_field(op, DELETE))?;
        let (key, rest) = split_field(request, 1)?;
        let (operand, mut rest) = split_field(rest, 2).unwrap_or((&[], rest));
        let mut lease = put.map(|_| 0);
        if let (Some(lease), Some(number)) = (&mut lease, rest.strip_prefix(&[LEASE_TAG])) {
            rest = number;
            *lease = decode_varint(&mut rest).ok()?.cast_signed();
        }
        let is_valid = !key.is_empty() && (lease.is_none() || key.len() <= KEY_BYTES_MAX);
        (is_valid && rest.is_empty() && after_request.is_empty()).then(|| {
            *list = after;
            Self {
                key,
                operand,
                lease,
            }
        })
    }

    fn decode(self, list: &Bytes) -> RequestOp {
        let (key, operand) = (list.slice_ref(self.key), list.slice_ref(self.operand));
        let request = match self.lease {
            Some(lease) => Request::RequestPut(PutRequest {
                key,
                value: operand,
                lease,
                ..PutRequest::default()
            }),
            None => Request::RequestDeleteRange(DeleteRangeRequest {
                key,
                range_end: operand,
                prev_kv: false,
            }),
        };
        RequestOp {
            request: Some(request),
        }
    }
}

/// Takes the first compare off a list within `whole`.
fn take_compare(whole: &Bytes, list: &mut &[u8]) -> Option<Compare> {
    let (compare, after) = split_field(list, COMPARE)?;
    let compare = Compare::decode(whole.slice_ref(compare)).ok()?;
    (!compare.key.is_empty()).then(|| {
        *list = after;
        compare
    })
}

/// Decodes a list in parts.
fn in_parts<T>(
    mut list: Bytes,
    take: fn(&Bytes, &mut &[u8]) -> Option<T>,
) -> impl Iterator<Item = Vec<T>> {
    std::iter::from_fn(move || {
        let mut rest = &list[..];
        let items = std::iter::from_fn(|| take(&list, &mut rest));
        let part: Vec<_> = items.take(PART_ITEMS).collect();
        list = list.slice_ref(rest);
        (!part.is_empty()).then_some(part)
    })
}

/// A transaction whose items are all valid, and which has no failure branch.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct FlatTxn {
    compares: Bytes,
    writes: Bytes,
    pub(crate) puts: usize,
    pub(crate) deletes: usize,
}

impl FlatTxn {
    /// None if an encoded `TxnRequest` is small, or has another shape.
    pub(super) fn of(txn: &Bytes) -> Option<Self> {
        let mut rest = &txn[..];
        let compares = std::iter::from_fn(|| take_compare(txn, &mut rest)).count();
        let (writes, mut puts, mut deletes) = (txn.slice_ref(rest), 0, 0);
        while !rest.is_empty() {
            match Write::take(&mut rest)?.lease {
                Some(_) => puts += 1,
                None => deletes += 1,
            }
        }
        let is_large =
            compares + puts + deletes > DECODED_ITEMS_MAX || txn.len() > DECODED_BYTES_MAX;
        // The check of duplicates has offsets of 32 bits.
        (is_large && u32::try_from(txn.len()).is_ok()).then(|| Self {
            compares: txn.slice(..txn.len() - writes.len()),
            writes,
            puts,
            deletes,
        })
    }

    /// The compares in order, in parts.
    pub(crate) fn compares(&self) -> impl Iterator<Item = Vec<Compare>> + use<> {
        in_parts(self.compares.clone(), take_compare)
    }

    /// The operations in order, as transactions without compares.
    pub(crate) fn writes(&self) -> impl Iterator<Item = TxnRequest> + use<> {
        let parts = in_parts(self.writes.clone(), |whole, list| {
            Some(Write::take(list)?.decode(whole))
        });
        parts.map(|success| TxnRequest {
            success,
            ..TxnRequest::default()
        })
    }

    /// The compares and then the operations, each part as a transaction.
    pub(crate) fn parts(&self) -> impl Iterator<Item = TxnRequest> + use<> {
        let compares = self.compares().map(|compare| TxnRequest {
            compare,
            ..TxnRequest::default()
        });
        compares.chain(self.writes())
    }

    /// Each operation with its offset.
    fn each(&self) -> impl Iterator<Item = (u32, Write<'_>)> {
        let mut rest = &self.writes[..];
        std::iter::from_fn(move || {
            let offset = (self.writes.len() - rest.len()) as u32;
            Some((offset, Write::take(&mut rest)?))
        })
    }

    /// The lease of each put that has one.
    pub(crate) fn leases(&self) -> impl Iterator<Item = i64> {
        (self.each()).filter_map(|(_, write)| write.lease.filter(|lease| *lease != 0))
    }

    /// Refuses it if it changes a key that it puts a second time. That takes four bytes of memory for each put.
    pub(crate) fn check_duplicates(&self) -> Result<(), Error> {
        let key = |offset: &u32| {
            let write = Write::take(&mut &self.writes[*offset as usize..]);
            write.expect("an operation starts there").key
        };
        let mut puts = Vec::with_capacity(self.puts);
        puts.extend(self.each().filter_map(|(at, one)| one.lease.map(|_| at)));
        puts.sort_unstable_by_key(key);
        let deletes_a_put = |delete: Write<'_>| {
            let first = puts.get(puts.partition_point(|put| key(put) < delete.key));
            first.is_some_and(|put| deletes_key(delete.key, delete.operand, key(put)))
        };
        let is_disjoint = puts.iter().map(key).is_sorted_by(|a, b| a < b)
            && !(self.each()).any(|(_, one)| one.lease.is_none() && deletes_a_put(one));
        is_disjoint.then_some(()).ok_or(Error::DuplicateKey)
    }
}
