//! Refuses a command before it is logged if its effect does not fit on this member's disk.
//!
//! A delete is small in the log, but it writes a tombstone and a history record for each key, and copies each short value into the
//! history. Only the member that proposes it may refuse: applying a logged command must not depend on the disk. Lease expiry is never
//! refused.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use flotilla_engine::{Engine, EngineError};
use flotilla_proto::command::command::Op;
use flotilla_proto::etcdserverpb::{DeleteRangeRequest, TxnRequest, request_op::Request};

use super::opened::Opened;
use super::store::Store;
use crate::Error;
use crate::consul::{KeyVerb, Op as ConsulOp};
use crate::mvcc::read::{Fail, Read};

/// A smaller write needs no measurement of the disk: it fits into the engine's headroom.
pub(crate) const SMALL_BYTES: u64 = 256 << 10;
/// A transaction with more operations is measured even if it deletes only single keys.
const FEW_KEYS: usize = 128;
/// More than the headers of the rows that the deletion of one key writes.
const ROW_BYTES: u64 = 160;
/// With less room, the engine may be unable to start its ordinary merges.
const SHORT_BYTES: u64 = 32 << 20;

/// The disk space that the deletion of a key takes until its history is compacted.
pub(crate) fn delete_cost(key_bytes: usize, inline_value_bytes: usize) -> u64 {
    ROW_BYTES + (4 * key_bytes + inline_value_bytes) as u64
}

/// Whether the disk has room for a write of this size, in the log and in the tables.
#[doc(hidden)]
pub fn write_fits(engine: &dyn Engine, bytes: usize) -> bool {
    let bytes = bytes as u64;
    !engine.out_of_space()
        && (bytes < SMALL_BYTES
            || engine
                .room_for_writes()
                .is_none_or(|room| bytes <= room / 2))
}

/// Called after a step that has removed rows. If the disk is nearly full, the engine frees their space at once. A long removal must not
/// wait for its last step, because its tombstones would fill the disk.
#[doc(hidden)]
pub fn reclaim_if_short(engine: &dyn Engine, is_last: bool) {
    let is_due = match is_last {
        true => {
            engine
                .room_for_writes()
                .is_some_and(|room| room < SHORT_BYTES)
                || engine.out_of_space()
        }
        false => engine.out_of_space() && !matches!(engine.is_reclaiming(), Ok(true)),
    };
    if is_due {
        // If the request fails, the next write returns the same error.
        let _ = engine.request_reclaim();
    }
}

/// Disk space that is promised to a delete in flight. Drop it once the command has its outcome.
#[doc(hidden)]
#[derive(Debug)]
pub struct SpaceClaim {
    claimed: Arc<AtomicU64>,
    bytes: u64,
}

impl Drop for SpaceClaim {
    fn drop(&mut self) {
        self.claimed.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// Keys that a command deletes.
#[derive(Clone, Copy)]
enum Target<'a> {
    Range(&'a DeleteRangeRequest),
    Lease(i64),
    Tree(&'a Bytes),
}

/// Both branches of a transaction count, because its conditions may change before it is applied.
fn visit_targets<'a>(op: &'a Op, see: &mut dyn FnMut(Target<'a>)) {
    fn of_txn<'a>(txn: &'a TxnRequest, see: &mut dyn FnMut(Target<'a>)) {
        for op in txn.success.iter().chain(&txn.failure) {
            match &op.request {
                Some(Request::RequestDeleteRange(delete)) => see(Target::Range(delete)),
                Some(Request::RequestTxn(txn)) => of_txn(txn, see),
                _ => {}
            }
        }
    }
    match op {
        Op::DeleteRange(delete) => see(Target::Range(delete)),
        Op::Txn(txn) => of_txn(txn, see),
        Op::LeaseRevoke(revoke) => see(Target::Lease(revoke.id)),
        Op::Consul(list) => {
            for operation in &list.operations {
                if let Some(ConsulOp::Key(op)) = &operation.op
                    && op.verb() == KeyVerb::DeleteTree
                {
                    see(Target::Tree(&op.key));
                }
            }
        }
        _ => {}
    }
}

/// The cost of each key of a target.
fn costs<'a>(
    opened: &'a Opened,
    target: Target<'_>,
) -> Box<dyn Iterator<Item = Result<u64, EngineError>> + 'a> {
    let (view, keys) = (opened.view(), opened.keys);
    let cost = |key: &[u8], inline: Option<(u32, Bytes)>| {
        delete_cost(key.len(), inline.map_or(0, |(_, value)| value.len()))
    };
    match target {
        Target::Range(delete) => {
            let rows = view.live_rows(&delete.key, &delete.range_end);
            Box::new(rows.map(move |row| row.map(|(key, live)| cost(&key, live.inline))))
        }
        Target::Lease(id) => {
            let from = keys.lease_key(id, b"");
            let rows = opened.snapshot.scan(&from, &keys.lease_keys_end(id));
            Box::new(rows.map(move |row| {
                let key = row?.0.slice(from.len()..);
                Ok(cost(&key, view.live(&key)?.and_then(|live| live.inline)))
            }))
        }
        Target::Tree(prefix) => {
            let epoch = opened.meta.consul.map_or(0, |consul| consul.epoch);
            let (from, to) = keys.tree(epoch, prefix);
            // Consul keeps no history, so a key costs only its tombstone.
            Box::new(
                opened
                    .snapshot
                    .scan(&from, &to)
                    .map(|row| Ok(row?.0.len() as u64)),
            )
        }
    }
}

#[doc(hidden)]
impl Store {
    /// Whether a command deletes keys and might not fit, so that it needs [`Self::claim_space`]. It reads no keys.
    #[must_use]
    pub fn may_lack_space(&self, op: &Op) -> bool {
        let (mut count, mut has_many) = (0, false);
        visit_targets(op, &mut |target| {
            count += 1;
            has_many |= !matches!(target, Target::Range(delete) if delete.range_end.is_empty());
        });
        self.deletes_may_lack_space(count, has_many)
    }

    /// The same for a number of deletes. `has_many` says that one of them is not of a single key.
    #[must_use]
    pub fn deletes_may_lack_space(&self, count: usize, has_many: bool) -> bool {
        let is_measured =
            has_many || count > FEW_KEYS || (count > 0 && self.engine().out_of_space());
        // No key costs more than three times the bytes that it counts in the store.
        is_measured
            && (self.engine().room_for_deletes()).is_some_and(|room| room / 4 < self.bytes())
    }

    /// Reads the keys that a command deletes, and claims the disk space that this takes.
    ///
    /// # Errors
    /// [`Error::Full`] if the disk lacks that space, and the engine's errors.
    pub fn claim_space(&self, op: &Op) -> Result<SpaceClaim, Error> {
        let opened = self.open().map_err(Fail::Engine)?;
        // The log may take a quarter of the free space for its next segment meanwhile.
        let room = self.engine().room_for_deletes().unwrap_or(u64::MAX) / 4 * 3;
        let mut targets = Vec::new();
        visit_targets(op, &mut |target| targets.push(target));
        let mut claim = SpaceClaim {
            claimed: Arc::clone(&self.claimed),
            bytes: 0,
        };
        let all = targets
            .into_iter()
            .flat_map(|target| costs(&opened, target));
        for (fitting, cost) in all.enumerate() {
            let cost = cost.map_err(Fail::Engine)?;
            claim.bytes += cost;
            if self.claimed.fetch_add(cost, Ordering::Relaxed) + cost > room {
                return Err(Error::Full(self.refusal(op, fitting)));
            }
        }
        Ok(claim)
    }

    /// Whether a compaction or the engine is about to free disk space.
    #[must_use]
    pub fn is_freeing_space(&self) -> bool {
        self.finished_compact_revision() < self.compact_revision()
            || matches!(self.engine().is_reclaiming(), Ok(true))
    }

    fn refusal(&self, op: &Op, fitting: usize) -> String {
        // The free space may be a little less by the time of the next request.
        let part = fitting.div_ceil(2);
        let compact = "compact the history up to the newest revision (`etcdctl compaction`, or `Db::compact`)";
        let advice = match (part, self.is_consul()) {
            // The caller may have no permission for the lease's keys, so it does not learn their number.
            _ if matches!(op, Op::LeaseRevoke(_)) => {
                format!("first delete the lease's keys in parts, and after each part {compact}")
            }
            (0, _) if self.is_freeing_space() => {
                "space is being reclaimed, so retry in a moment, and delete in parts".to_owned()
            }
            (0, true) => "free some disk space, and then delete in parts".to_owned(),
            (0, false) => format!("first {compact}, and then delete in parts"),
            (_, true) => format!("delete in parts of at most {part} keys"),
            (_, false) => {
                format!("delete in parts of at most {part} keys, and after each part {compact}")
            }
        };
        format!("not enough disk space to record this deletion, so nothing was deleted; {advice}")
    }
}
