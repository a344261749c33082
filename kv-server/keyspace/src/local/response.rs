//! Refuses a command before it is logged if its response would be too large.

use bytes::Bytes;

use super::LocalKeyspace;
use crate::Error;
use crate::auth::check_op;
use crate::mvcc::read::Fail;
use crate::mvcc::write::{branch, plan_txn};
use crate::state::spill::RESPONSE_BYTES_MAX;
use crate::state::store::Store;
use flotilla_proto::command::command::Op;
use flotilla_proto::etcdserverpb::request_op::Request;
use flotilla_proto::etcdserverpb::{DeleteRangeRequest, RangeRequest, TxnRequest};

/// A command that returns at most this many keys is not checked. With etcd's limit on values they always fit.
const UNCHECKED_KEYS: u64 = 32;
/// A key takes at most this many times more bytes in a response than in the quota.
const GROWTH: u64 = 4;

fn previous(key: &Bytes, end: &Bytes) -> RangeRequest {
    RangeRequest {
        key: key.clone(),
        range_end: end.clone(),
        ..RangeRequest::default()
    }
}

/// Shows the reads whose results are in the response. Without a path it takes all branches.
fn reads(op: &Op, path: &[bool], see: &mut dyn FnMut(&RangeRequest)) {
    fn of_delete(delete: &DeleteRangeRequest, see: &mut dyn FnMut(&RangeRequest)) {
        if delete.prev_kv {
            see(&previous(&delete.key, &delete.range_end));
        }
    }
    fn of_txn(txn: &TxnRequest, path: &mut &[bool], see: &mut dyn FnMut(&RangeRequest)) {
        let branches = (path.split_off_first()).map_or(&[true, false][..], std::slice::from_ref);
        for op in branches.iter().flat_map(|taken| branch(txn, *taken)) {
            match &op.request {
                Some(Request::RequestRange(range)) if !range.count_only => see(range),
                Some(Request::RequestPut(put)) if put.prev_kv => {
                    see(&previous(&put.key, &Bytes::new()));
                }
                Some(Request::RequestDeleteRange(delete)) => of_delete(delete, see),
                Some(Request::RequestTxn(inner)) => of_txn(inner, path, see),
                _ => {}
            }
        }
    }
    match op {
        Op::DeleteRange(delete) => of_delete(delete, see),
        Op::Txn(txn) => of_txn(txn, &mut { path }, see),
        _ => {}
    }
}

impl Store {
    /// Whether [`Store::check_response`] may refuse a command. It reads nothing.
    pub(crate) fn may_exceed_response(&self, op: &Op, bytes_max: usize) -> bool {
        let (mut keys, mut count) = (0_u64, 0_u64);
        reads(op, &[], &mut |read| {
            count += 1;
            keys = keys.saturating_add(match read.limit {
                _ if read.range_end.is_empty() => 1,
                1.. => read.limit.unsigned_abs(),
                _ => u64::MAX,
            });
        });
        keys > UNCHECKED_KEYS && self.bytes().saturating_mul(GROWTH * count) > bytes_max as u64
    }

    pub(crate) fn check_response(&self, op: &Op, bytes_max: usize) -> Result<(), Fail> {
        let (opened, mut path, mut all) = (self.open()?, Vec::new(), Vec::new());
        if let Op::Txn(txn) = op {
            plan_txn(&opened.view(), txn, &mut path)?;
        }
        reads(op, &path, &mut |read| all.push(read.clone()));
        let mut left = bytes_max;
        for read in &all {
            let bytes = (opened.view()).response_bytes(read, opened.meta.revision, left)?;
            left = left.checked_sub(bytes).ok_or_else(|| {
                Error::Invalid(format!(
                    "the response to this write would exceed {bytes_max} bytes, so nothing was changed; omit prev_kv, set a \
                     limit, or read the keys in a separate request"
                ))
            })?;
        }
        Ok(())
    }
}

impl LocalKeyspace {
    pub(super) fn may_exceed_response(&self, op: &Op) -> bool {
        self.store().may_exceed_response(op, RESPONSE_BYTES_MAX)
    }

    pub(super) async fn check_response(&self, op: Op) -> Result<(), Error> {
        let caller = self.access.caller();
        self.read(move |store| {
            // A caller without permission must learn nothing about the keys. The state machine refuses it.
            match check_op::<Error>(&store.auth(), caller.as_ref(), &op, |_, _| Ok(())) {
                Ok(()) => Ok(store.check_response(&op, RESPONSE_BYTES_MAX)?),
                Err(_) => Ok(()),
            }
        })
        .await
    }
}
