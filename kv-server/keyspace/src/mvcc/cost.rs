//! Charges a command of an etcd keyspace to its batch before it is executed. The count stops at the batch's budget, so it is cheap.
//!
//! It may count too much, such as both branches of a transaction. The command then runs as a large one, with the same result.

use std::ops::ControlFlow;

use super::read::{Read, bound, live_bounds};
use crate::state::batch::Batch;
use crate::state::codec::VERSION;
use crate::state::draft::{DraftKeys, Lock};
use crate::state::flat_txn::DECODED_BYTES_MAX;
use crate::state::live;
use crate::state::spill::KEY_COST;
use crate::state::tables::lock::LockTable;
use crate::state::txn_entry::{Summary, spans, writes};
use flotilla_proto::command::Piece;
use flotilla_proto::command::command::Op;
use flotilla_proto::command::command::TxnOp;
use flotilla_proto::etcdserverpb::compare::CompareTarget;
use flotilla_proto::etcdserverpb::request_op::Request;
use flotilla_proto::etcdserverpb::{PutRequest, TxnRequest};

/// For a key that the command names, or whose permission is checked. The command's size limits the former already.
pub(crate) const LIGHT_COST: usize = KEY_COST / 8;
const TOMBSTONE_COST: usize = KEY_COST / 64;

pub(super) struct Cost<'a> {
    pub(super) batch: &'a Batch<'a>,
    /// A put needs the permission to write all keys of its lease.
    pub(super) checks_leases: bool,
}

impl Cost<'_> {
    /// False if the command exceeds the budget.
    #[inline]
    pub(super) fn charge(&self, op: &Op) -> bool {
        match op {
            Op::Put(put) => self.put(put),
            Op::DeleteRange(delete) => self.range(&delete.key, &delete.range_end, delete.prev_kv),
            Op::Txn(txn) => self.txn(txn),
            Op::LeaseRevoke(revoke) => self.lease(revoke.id, KEY_COST),
            Op::LeaseExpire(expire) => (expire.items.iter()).all(|it| self.lease(it.id, KEY_COST)),
            // Consul's operations are charged while they run. The others touch only rows that are in memory.
            Op::Consul(_)
            | Op::Compact(_)
            | Op::LeaseGrant(_)
            | Op::LeaseCheckpoint(_)
            | Op::PublishMember(_)
            | Op::UpdateMember(_)
            | Op::RegisterKeyspace(_)
            | Op::SetAlarm(_)
            | Op::CheckState(_)
            | Op::Auth(_) => true,
        }
    }

    /// The same for an entry of the library.
    pub(super) fn charge_txn(&self, op: &TxnOp, summary: Summary, lock: &LockTable) -> bool {
        let (batch, budget) = (self.batch, self.batch.limits.batch);
        let commit = match op {
            TxnOp::Commit(commit) => commit,
            TxnOp::Piece(piece) => return self.piece(piece, lock.held_by(piece.nonce).ok()),
            TxnOp::Expire(expire) => {
                return batch.spend((expire.keys_max as usize * KEY_COST).min(budget));
            }
            TxnOp::Begin(_) | TxnOp::Discard(_) => return batch.spend(0),
            TxnOp::Rests(rests) => {
                let mut expired = rests.items.iter().filter(|rest| rest.ms == 0);
                return batch.spend(0) && expired.all(|rest| self.lease(rest.id, KEY_COST));
            }
        };
        let is_large = commit.pieces > 0 || commit.writes.len() > DECODED_BYTES_MAX;
        let checked = spans(&commit.ranges).filter(|_| commit.revision != batch.meta.revision);
        batch.spend(if is_large {
            budget + 1
        } else {
            summary.items * LIGHT_COST
        }) && checked.chain(spans(&commit.deleted)).all(|span| {
            let (key, end) = span.on_wire();
            self.range(&key, &end, false)
        })
    }

    /// The proposer bounds a piece's own writes, so they fit into a batch of their own. The former writes that it copies have no bound.
    fn piece(&self, piece: &Piece, lock: Option<Lock>) -> bool {
        let (batch, budget, mut copied) = (self.batch, self.batch.limits.batch, 0);
        if let Some(lock) = lock.filter(|_| piece.keeps_versions()) {
            for (key, _) in writes(&piece.writes) {
                let former = batch.get(&DraftKeys(batch.rows.keys, lock.index).of(key));
                // If the row is unreadable, the execution reports the error.
                copied += former.ok().flatten().map_or(0, |former| former.len());
                if copied > budget {
                    return batch.spend(copied);
                }
            }
        }
        batch.spend((piece.writes.len() + copied).min(budget))
    }

    #[inline]
    fn put(&self, put: &PutRequest) -> bool {
        (!put.ignore_value || self.range(&put.key, &[&put.key[..], &[0]].concat(), true))
            && (!self.checks_leases || put.lease == 0 || self.lease(put.lease, LIGHT_COST))
    }

    fn txn(&self, txn: &TxnRequest) -> bool {
        let named = txn.compare.len() + txn.success.len() + txn.failure.len();
        self.batch.spend(named * LIGHT_COST)
            && txn.compare.iter().all(|compare| {
                let by_value = compare.target == CompareTarget::Value as i32;
                self.range(&compare.key, &compare.range_end, by_value)
            })
            && (txn.success.iter().chain(&txn.failure)).all(|op| match &op.request {
                Some(Request::RequestPut(put)) => self.put(put),
                Some(Request::RequestDeleteRange(delete)) => {
                    self.range(&delete.key, &delete.range_end, delete.prev_kv)
                }
                Some(Request::RequestRange(range)) => {
                    let (key, end) = (&range.key, &range.range_end);
                    self.range(key, end, !range.count_only)
                        && (range.revision <= 0 || end.is_empty() || self.history(key, end))
                }
                Some(Request::RequestTxn(inner)) => self.txn(inner),
                None => true,
            })
    }

    #[inline]
    fn range(&self, key: &[u8], end: &[u8], reads_values: bool) -> bool {
        end.is_empty() || {
            let (from, to) = live_bounds(self.batch.rows.keys, key, bound(end));
            self.rows(&from, &to, &|record| match live::numbers(record) {
                Ok((latest, _)) if reads_values => KEY_COST + latest.bytes as usize,
                _ => KEY_COST + record.len(),
            })
        }
    }

    fn history(&self, key: &[u8], end: &[u8]) -> bool {
        let keys = self.batch.rows.keys;
        let to = bound(end).map_or_else(|| keys.end(VERSION), |end| keys.version(end, i64::MAX));
        self.rows(&keys.version(key, i64::MAX), &to, &|record| {
            KEY_COST + record.len()
        })
    }

    fn lease(&self, id: i64, cost: usize) -> bool {
        let keys = self.batch.rows.keys;
        self.rows(&keys.lease_key(id, b""), &keys.lease_keys_end(id), &|_| {
            cost
        })
    }

    fn rows(&self, from: &[u8], to: &[u8], cost: &dyn Fn(&[u8]) -> usize) -> bool {
        let mut fits = self
            .batch
            .spend(self.batch.tombstones(from, to) * TOMBSTONE_COST);
        if fits {
            // If the command needs an unreadable row, its execution reports the error.
            let read = self.batch.visit(from, to, &mut |key, record| {
                fits = self.batch.spend(key.len() + cost(record));
                Ok(match fits {
                    true => ControlFlow::Continue(()),
                    false => ControlFlow::Break(()),
                })
            });
            drop(read);
        }
        fits
    }
}
