//! What a request must satisfy before it is proposed. Called by the front end; transactions are checked again when they
//! are applied, because the layout relies on a key changing once per revision.
//!
//! Source: etcd v3's documented request rules. One is stricter here: a delete in a nested transaction that overlaps a
//! put of an earlier nested one is refused as well, as if both stood at one level.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::Error;
use flotilla_proto::etcdserverpb::request_op::Request;
use flotilla_proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
    range_request::{SortOrder, SortTarget},
};

/// Checks a range.
///
/// # Errors
/// A missing key, an unknown sort order or target.
pub fn check_range(request: &RangeRequest) -> Result<(), Error> {
    if request.key.is_empty() {
        return Err(Error::EmptyKey);
    }
    if SortOrder::try_from(request.sort_order).is_err()
        || SortTarget::try_from(request.sort_target).is_err()
    {
        return Err(Error::InvalidSortOption);
    }
    Ok(())
}

/// The longest key in bytes. etcd bounds the request only; the engine takes keys of at most 65,535 bytes, in which a zero
/// byte of a user's key takes two, next to what names table and revision.
pub const KEY_BYTES_MAX: usize = 32_000;

/// Checks a put.
///
/// # Errors
/// A missing key, one above [`KEY_BYTES_MAX`], a value beside `ignore_value`, a lease beside `ignore_lease`.
pub fn check_put(request: &PutRequest) -> Result<(), Error> {
    if request.key.is_empty() {
        Err(Error::EmptyKey)
    } else if request.key.len() > KEY_BYTES_MAX {
        let found = request.key.len();
        let text = format!("the key has {found} bytes, at most {KEY_BYTES_MAX} are allowed");
        Err(Error::Invalid(text))
    } else if request.ignore_value && !request.value.is_empty() {
        Err(Error::ValueProvided)
    } else if request.ignore_lease && request.lease != 0 {
        Err(Error::LeaseProvided)
    } else {
        Ok(())
    }
}

/// Checks a delete.
///
/// # Errors
/// A missing key.
pub fn check_delete(request: &DeleteRangeRequest) -> Result<(), Error> {
    if request.key.is_empty() {
        Err(Error::EmptyKey)
    } else {
        Ok(())
    }
}

/// Levels of transactions inside a transaction. prost decodes messages nested up to 100 deep, two per level, and an
/// entry wraps the request once more than the RPC did: one that arrived at the edge could not be read back from the log.
pub(crate) const TXN_DEPTH_MAX: usize = 32;

/// Checks a transaction with everything in it. `max_txn_ops` bounds the longest of its three lists; a nested
/// transaction gets what that leaves, and nests at most `TXN_DEPTH_MAX` deep.
///
/// # Errors
/// Those of its parts, too many operations, a key that one path would change twice.
pub fn check_txn(request: &TxnRequest, max_txn_ops: usize) -> Result<(), Error> {
    check_shape(request, max_txn_ops, TXN_DEPTH_MAX)?;
    for branch in [&request.success, &request.failure] {
        if !has_ascending_keys(branch) && !is_flat_and_disjoint(branch) {
            changes(branch)?;
        }
    }
    Ok(())
}

/// Whether a branch only changes single keys, each above the one before, as large batches often do. It then changes no key twice.
fn has_ascending_keys(ops: &[RequestOp]) -> bool {
    let mut last: &[u8] = &[];
    ops.iter().all(|op| {
        let key = match &op.request {
            Some(Request::RequestPut(put)) => &put.key[..],
            Some(Request::RequestDeleteRange(one)) if one.range_end.is_empty() => &one.key,
            _ => return false,
        };
        std::mem::replace(&mut last, key) < key
    })
}

/// Whether a branch nests no transaction, and changes no key that it puts a second time. It allocates nothing for each key.
fn is_flat_and_disjoint(ops: &[RequestOp]) -> bool {
    let mut puts: Vec<&[u8]> = Vec::new();
    for op in ops {
        match &op.request {
            Some(Request::RequestPut(put)) => puts.push(&put.key),
            Some(Request::RequestTxn(_)) => return false,
            _ => {}
        }
    }
    puts.sort_unstable();
    let deletes_a_put = |op: &RequestOp| {
        let Some(Request::RequestDeleteRange(delete)) = &op.request else {
            return false;
        };
        let first = puts.get(puts.partition_point(|key| **key < delete.key[..]));
        first.is_some_and(|key| deletes_key(&delete.key, &delete.range_end, key))
    };
    puts.is_sorted_by(|a, b| a < b) && !ops.iter().any(deletes_a_put)
}

/// Whether the deletion of a range takes a key that is not below its start.
pub(crate) fn deletes_key(start: &[u8], range_end: &[u8], key: &[u8]) -> bool {
    match range_end {
        [] => key == start,
        [0] => true,
        end => key < end,
    }
}

fn check_shape(request: &TxnRequest, budget: usize, depth: usize) -> Result<(), Error> {
    let ops = request
        .compare
        .len()
        .max(request.success.len())
        .max(request.failure.len());
    let rest = budget.checked_sub(ops).ok_or(Error::TooManyOps)?;
    if request.compare.iter().any(|compare| compare.key.is_empty()) {
        return Err(Error::EmptyKey);
    }
    for op in request.success.iter().chain(&request.failure) {
        match op.request.as_ref().ok_or(Error::KeyNotFound)? {
            Request::RequestRange(range) => check_range(range)?,
            Request::RequestPut(put) => check_put(put)?,
            Request::RequestDeleteRange(delete) => check_delete(delete)?,
            Request::RequestTxn(txn) => {
                let depth = depth.checked_sub(1).ok_or(Error::TooManyOps)?;
                check_shape(txn, rest, depth)?;
            }
        }
    }
    Ok(())
}

/// Whether either branch of a transaction, at any depth, may write a key.
#[must_use]
pub(crate) fn may_put(request: &TxnRequest) -> bool {
    let mut ops = request.success.iter().chain(&request.failure);
    ops.any(|op| match &op.request {
        Some(Request::RequestPut(_)) => true,
        Some(Request::RequestTxn(txn)) => may_put(txn),
        _ => false,
    })
}

/// What a branch may change: the keys it puts and the ranges it deletes.
#[derive(Default)]
struct Changes {
    puts: BTreeSet<Bytes>,
    deletes: Vec<(Bytes, Bytes)>,
}

impl Changes {
    /// Adds what happens beside the rest, not instead of it.
    fn add(&mut self, other: Self) -> Result<(), Error> {
        let twice = other.puts.iter().any(|key| self.puts.contains(key))
            || crosses(&other.puts, &self.deletes)
            || crosses(&self.puts, &other.deletes);
        if twice {
            return Err(Error::DuplicateKey);
        }
        self.puts.extend(other.puts);
        self.deletes.extend(other.deletes);
        Ok(())
    }
}

fn crosses(puts: &BTreeSet<Bytes>, deletes: &[(Bytes, Bytes)]) -> bool {
    deletes.iter().any(|(from, end)| match end.as_ref() {
        [] => puts.contains(from),
        [0] => puts.range::<Bytes, _>(from..).next().is_some(),
        _ => from < end && puts.range::<Bytes, _>(from..end).next().is_some(),
    })
}

fn changes(ops: &[RequestOp]) -> Result<Changes, Error> {
    let mut all = Changes::default();
    for op in ops {
        let mut one = Changes::default();
        match op.request.as_ref() {
            Some(Request::RequestPut(put)) => {
                one.puts.insert(put.key.clone());
            }
            Some(Request::RequestDeleteRange(delete)) => {
                one.deletes
                    .push((delete.key.clone(), delete.range_end.clone()));
            }
            Some(Request::RequestTxn(txn)) => {
                one = changes(&txn.success)?;
                // The branches exclude each other, so what they share is no conflict.
                let other = changes(&txn.failure)?;
                one.puts.extend(other.puts);
                one.deletes.extend(other.deletes);
            }
            Some(Request::RequestRange(_)) | None => {}
        }
        all.add(one)?;
    }
    Ok(all)
}
