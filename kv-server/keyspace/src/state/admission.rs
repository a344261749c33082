//! The admission of etcd and Consul keyspaces: it refuses a command before it is logged if its effect does not fit into the quota, or on
//! the disk of this member or of another that reports to it. The library and all front ends reach it through
//! [`LocalKeyspace::admit`](crate::LocalKeyspace::admit). The NOSPACE alarm is replicated state, so the state machine enforces it.
//!
//! A delete is small in the log, but it writes a tombstone and a history record for each key, and copies each short value into the
//! history. Only the member that proposes it may refuse: applying a logged command must not depend on the disk. Lease expiry is never
//! refused.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use flotilla_engine::{Engine, EngineError};
use flotilla_proto::command::command::Op;
use flotilla_proto::etcdserverpb::{DeleteRangeRequest, TxnRequest, request_op::Request};
use prost::Message;

use super::canonical;
use super::claims::{FLOOR_BYTES, SHORT_BYTES, SpaceClaim, SpaceClaims};
use super::codec::DRAFT;
use super::draft::DRAFT_PREFIX;
use super::live::is_map_row;
use super::log_entry::{Action, Proposed};
use super::opened::Opened;
use super::store::Store;
use super::txn_entry::{commit_parts, deletion};
use crate::Error;
use crate::consul::{KeyVerb, Op as ConsulOp, RestoreStep, Verb};
use crate::mvcc::read::{Fail, Read};
use flotilla_proto::command::command::TxnOp;

/// A smaller write needs no measurement of the disk: it fits into the engine's headroom.
pub(crate) const SMALL_BYTES: u64 = 256 << 10;
/// A transaction with more operations is measured even if it deletes only single keys.
const FEW_KEYS: usize = 128;
/// More than the headers of the rows that the deletion of one key writes.
const ROW_BYTES: u64 = 160;
/// The bytes of a row beside its key and value, and those of a lease, as etcd estimates them.
const PAIR_BYTES: usize = 256;
const LEASE_BYTES: usize = 64;
/// The release of a Consul lock also writes a value. Up to this length it counts as a way out.
const RELEASE_BYTES_MAX: usize = 4 << 10;

/// The part of a refusal to which a front end appends its own command.
pub const COMPACT_ADVICE: &str = "compact the history up to the newest revision";

/// The limits that a member sets for one keyspace.
pub trait SpaceLimits: Send + Sync {
    /// Whether the disk has room for a write of this size.
    fn fits_disk(&self, bytes: usize) -> bool;

    /// Whether the keyspace may grow by this much. A refusal may lead to the NOSPACE alarm.
    fn fits_quota(&self, bytes: usize) -> bool;
}

/// The possible effect of a command on the stored data.
#[derive(Clone, Copy, Debug, Default)]
pub struct Demand {
    /// About the bytes that it adds. With 0, neither the quota nor a full disk refuses it.
    pub adds: usize,
    /// The number of its deletes.
    pub deletes: usize,
    /// One of them may remove many keys.
    pub deletes_many: bool,
    /// The rows of maps that it names. With history it copies their former values, of any length.
    pub map_rows: usize,
}

impl Demand {
    /// Reads no keys.
    #[must_use]
    pub fn of(op: &Op) -> Self {
        let mut demand = Self::adding(added_bytes(op));
        visit_targets(op, &mut |target| {
            demand.deletes += 1;
            demand.deletes_many |=
                !matches!(target, Target::Range(delete) if delete.range_end.is_empty());
        });
        demand
    }

    /// Of a command that deletes nothing.
    #[must_use]
    pub fn adding(adds: usize) -> Self {
        Self {
            adds,
            ..Self::default()
        }
    }
}

fn added_bytes(op: &Op) -> usize {
    /// Of the more expensive branch.
    fn of_txn(txn: &TxnRequest) -> usize {
        let branches = [&txn.success, &txn.failure].map(|ops| {
            let bytes = ops.iter().map(|op| match &op.request {
                Some(Request::RequestPut(put)) => PAIR_BYTES + put.key.len() + put.value.len(),
                Some(Request::RequestTxn(txn)) => of_txn(txn),
                _ => 0,
            });
            bytes.sum::<usize>()
        });
        branches[0].max(branches[1])
    }
    match op {
        Op::Put(put) => PAIR_BYTES + put.key.len() + put.value.len(),
        Op::Txn(txn) => of_txn(txn),
        Op::LeaseGrant(_) => LEASE_BYTES,
        Op::Consul(list) => (list.operations.iter())
            .filter(|one| one.op.as_ref().is_some_and(may_add))
            .map(|one| PAIR_BYTES + one.encoded_len())
            .sum(),
        Op::DeleteRange(_) | Op::Compact(_) | Op::LeaseRevoke(_) => 0,
        // The server proposes these itself, or an operator needs them on the way out.
        Op::LeaseExpire(_)
        | Op::LeaseCheckpoint(_)
        | Op::PublishMember(_)
        | Op::UpdateMember(_)
        | Op::SetAlarm(_)
        | Op::CheckState(_)
        | Op::Auth(_)
        | Op::RegisterKeyspace(_) => 0,
    }
}

/// Whether an operation of Consul stores something.
pub(crate) fn may_add(op: &ConsulOp) -> bool {
    let writes = |verb: Verb| matches!(verb, Verb::Set | Verb::Cas);
    match op {
        ConsulOp::Key(op) => match op.verb() {
            KeyVerb::Set | KeyVerb::Cas | KeyVerb::Lock => true,
            KeyVerb::Unlock => op.value.len() > RELEASE_BYTES_MAX,
            _ => false,
        },
        ConsulOp::Node(op) => writes(op.verb()),
        ConsulOp::Service(op) => writes(op.verb()),
        ConsulOp::Check(op) => writes(op.verb()),
        ConsulOp::Document(op) => writes(op.verb()),
        ConsulOp::CreateSession(_) => true,
        ConsulOp::DestroySession(_) => false,
        ConsulOp::Restore(op) => matches!(op.step, Some(RestoreStep::Rows(_))),
    }
}

/// The disk space that the deletion of a key takes until its history is compacted.
pub(crate) fn delete_cost(key_bytes: usize, inline_value_bytes: usize) -> u64 {
    ROW_BYTES + (4 * key_bytes + inline_value_bytes) as u64
}

/// Whether the disk has room for a write of this size, in the log and in the tables.
pub fn write_fits(engine: &dyn Engine, bytes: usize) -> bool {
    let bytes = bytes as u64;
    !engine.out_of_space()
        && (bytes < SMALL_BYTES
            || engine
                .room_for_writes()
                .is_none_or(|room| bytes <= room / 2))
}

/// Whether the disk is full, or nearly.
pub fn is_short_of_space(engine: &dyn Engine) -> bool {
    (engine.room_for_writes()).is_some_and(|room| room < SHORT_BYTES) || engine.out_of_space()
}

/// About the free space with which the engine can flush its memtables.
pub(crate) fn space_to_flush(engine: &dyn Engine) -> u64 {
    engine.data_bytes().saturating_sub(engine.disk_bytes()) + 2 * FLOOR_BYTES
}

/// Called after a step that has removed rows. If the disk is nearly full, the engine frees their space at once. A long removal must not
/// wait for its last step, because its tombstones would fill the disk.
pub fn reclaim_if_short(engine: &dyn Engine, is_last: bool) {
    let is_due = match is_last {
        true => is_short_of_space(engine),
        false => engine.out_of_space() && !matches!(engine.is_reclaiming(), Ok(true)),
    };
    if is_due {
        // If the request fails, the next write returns the same error.
        let _ = engine.request_reclaim();
    }
}

fn no_room_for_draft(is_of_peer: bool) -> Error {
    let place = if is_of_peer { " at another member" } else { "" };
    Error::Full(format!(
        "not enough disk space{place} for this transaction, so nothing was changed; free some space, or write and delete in parts"
    ))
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

/// Replaces each put of a map's row by its deletion, which costs as much history. `found` tells whether there was one.
fn as_deletions(mut op: Op, found: &mut bool) -> Op {
    if let Op::Txn(txn) = &mut op {
        for request in (txn.success.iter_mut()).filter_map(|one| one.request.as_mut()) {
            if let Request::RequestPut(put) = request
                && is_map_row(&put.key)
            {
                (*request, *found) = (
                    Request::RequestDeleteRange(deletion(put.key.clone(), Bytes::new())),
                    true,
                );
            }
        }
    }
    op
}

/// The cost of each key of a target.
fn costs<'a>(
    opened: &'a Opened,
    target: Target<'_>,
    forgets: bool,
) -> Box<dyn Iterator<Item = Result<u64, EngineError>> + 'a> {
    let (view, keys) = (opened.view(), opened.keys);
    let cost = move |key: &[u8], inline: Option<(u32, Bytes)>| {
        let copied = inline.filter(|_| !forgets);
        delete_cost(key.len(), copied.map_or(0, |(_, value)| value.len()))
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

impl Store {
    /// Counts this keyspace's deletions together with others. It must precede the first command.
    pub fn share_space(&self, claims: &Arc<SpaceClaims>) {
        self.claims.get_or_init(|| Arc::clone(claims));
    }

    /// Subjects all commands of clients to these limits. It must precede the first command.
    pub fn limit_space(&self, limits: Weak<dyn SpaceLimits>) {
        self.limits.get_or_init(|| limits);
    }

    /// Returns whether the data has to be read before the command is admitted, by [`Self::claim_space`].
    ///
    /// # Errors
    /// [`Error::NoSpace`].
    pub(crate) fn admit(&self, demand: Demand) -> Result<bool, Error> {
        let is_over_quota = self.is_over_quota(demand.adds)?;
        // Consul keeps no history, so a write that replaces as much as it stores needs no quota.
        if is_over_quota && !self.is_consul() {
            return Err(Error::NoSpace);
        }
        Ok(is_over_quota || self.deletes_may_lack_space(demand.deletes, demand.deletes_many))
    }

    /// Fails if the disk has no room for these bytes.
    fn is_over_quota(&self, adds: usize) -> Result<bool, Error> {
        match (self.limits.get().filter(|_| adds > 0)).and_then(Weak::upgrade) {
            None => Ok(false),
            Some(limits) if limits.fits_disk(adds) => Ok(!limits.fits_quota(adds)),
            Some(_) => Err(Error::NoSpace),
        }
    }

    fn claims(&self) -> &Arc<SpaceClaims> {
        self.claims.get_or_init(Arc::default)
    }

    /// The room for deletions on the fullest disk, and whether that is another member's.
    fn room_for_deletes(&self) -> (u64, bool) {
        let own = self.engine().room_for_deletes().unwrap_or(u64::MAX);
        let peer = self.claims().peer_room();
        (own.min(peer), peer < own)
    }

    /// Reads the keys that a logged command deletes, and returns about the disk space that it needs. None if that cannot be told.
    pub(crate) fn space_for(&self, payload: Bytes) -> Option<u64> {
        let (written, opened) = (3 * payload.len() as u64, self.open().ok()?);
        let Proposed {
            action, forgets, ..
        } = Proposed::decode(payload).ok()?;
        let mut deleted = 0;
        for op in action.into_parts() {
            let mut targets = Vec::new();
            visit_targets(&op, &mut |target| targets.push(target));
            if let Op::LeaseExpire(expire) = &op {
                targets.extend(expire.items.iter().map(|item| Target::Lease(item.id)));
            }
            let all = targets
                .into_iter()
                .flat_map(|one| costs(&opened, one, forgets));
            deleted += all.sum::<Result<u64, _>>().ok()?;
        }
        // The keys that the end of a session rewrites are no target.
        (deleted > 0 || !self.is_consul()).then_some(written + deleted / 3 * 4)
    }

    /// Whether so many deletes might not fit. It reads no keys. `has_many` says that one of them is not of a single key.
    #[must_use]
    pub(crate) fn deletes_may_lack_space(&self, count: usize, has_many: bool) -> bool {
        let is_measured =
            has_many || count > FEW_KEYS || (count > 0 && self.engine().out_of_space());
        // No key costs more than three times the bytes that it counts in the store.
        // The member's other keyspaces may be deleted at the same time.
        let bytes = || self.bytes().max(self.engine().data_bytes());
        let claimed = || self.claims().claimed();
        is_measured && self.room_for_deletes().0.saturating_sub(claimed()) / 4 < bytes()
    }

    /// Reads the keys that a command deletes, and claims the disk space that this takes.
    ///
    /// # Errors
    /// [`Error::Full`] if the disk lacks that space, [`Error::NoSpace`] if a datacenter would outgrow its quota, and the engine's errors.
    pub(crate) fn claim_space(&self, op: &Op) -> Result<SpaceClaim, Error> {
        let demand = Demand::of(op);
        if let Op::Consul(list) = op
            && self.is_over_quota(demand.adds)?
            && self.would_grow(list)?
        {
            return Err(Error::NoSpace);
        }
        // Measuring the room for deletes may release the reserve.
        if demand.deletes == 0 {
            return Ok(self.claims().start());
        }
        self.claim_for_deletes(std::iter::once(op), false)
    }

    /// As `Self::claim_space`, for an encoded command of an etcd keyspace. It decodes a large one in parts. One that
    /// `forgets` copies no values.
    ///
    /// # Errors
    /// The same.
    pub fn claim_space_for(&self, command: &Bytes, forgets: bool) -> Result<SpaceClaim, Error> {
        let command = Proposed::decode(command.clone()).map_err(Error::Internal)?;
        let commit = match command.action {
            Action::Txn(TxnOp::Commit(commit), _) if commit.pieces > 0 => commit,
            action if forgets => return self.claim_for_deletes(action.into_parts(), true),
            action => {
                let mut overwrites = false;
                let parts = action
                    .into_parts()
                    .map(|op| as_deletions(op, &mut overwrites));
                return match self.claim_for_deletes(parts, false) {
                    Err(Error::Full(_)) if overwrites => {
                        Err(no_room_for_draft(self.room_for_deletes().1))
                    }
                    claim => claim,
                };
            }
        };
        // An overwrite costs as much history as a deletion. If a row is unreadable, the commit reports it.
        let opened = self.open().map_err(Fail::Engine)?;
        let rows = canonical::rows(&opened.snapshot, opened.keys, 0, DRAFT).map_while(Result::ok);
        let written = rows.map(|(row, _)| deletion(row.slice(DRAFT_PREFIX..), Bytes::new()));
        let claim = self.claim_for_deletes(
            commit_parts(commit).chain(written.map(Op::DeleteRange)),
            forgets,
        );
        claim.map_err(|error| match error {
            Error::Full(_) => no_room_for_draft(self.room_for_deletes().1),
            error => error,
        })
    }

    fn claim_for_deletes(
        &self,
        parts: impl Iterator<Item = impl std::borrow::Borrow<Op>>,
        forgets: bool,
    ) -> Result<SpaceClaim, Error> {
        let opened = self.open().map_err(Fail::Engine)?;
        let (room, is_of_peer) = self.room_for_deletes();
        // The log may take a quarter of the free space for its next segment meanwhile.
        let room = room / 4 * 3;
        let (mut claim, mut fitting) = (self.claims().start(), 0);
        for part in parts {
            let (op, mut targets) = (part.borrow(), Vec::new());
            visit_targets(op, &mut |target| targets.push(target));
            for cost in targets
                .into_iter()
                .flat_map(|target| costs(&opened, target, forgets))
            {
                if !claim.grow(cost.map_err(Fail::Engine)?, room) {
                    return Err(Error::Full(self.refusal(op, fitting, is_of_peer)));
                }
                fitting += 1;
            }
        }
        Ok(claim)
    }

    /// Checks that there is room to commit a draft, which no member could refuse once it is logged. If it has puts, `Self::admit` checks
    /// this member's disk.
    ///
    /// # Errors
    /// [`Error::Full`].
    pub fn check_draft(&self, bytes: usize, has_puts: bool) -> Result<(), Error> {
        let (room, is_of_peer) = match has_puts {
            true => (self.claims().peer_room(), true),
            false => self.room_for_deletes(),
        };
        if bytes as u64 <= room.saturating_sub(self.claims().claimed()) / 2 {
            return Ok(());
        }
        Err(no_room_for_draft(is_of_peer))
    }

    /// The bytes that the engine has for all keyspaces and drafts.
    #[must_use]
    pub fn engine_bytes(&self) -> u64 {
        self.engine().data_bytes()
    }

    /// Whether a compaction, the end of a draft or the engine is about to free disk space.
    #[must_use]
    pub fn is_freeing_space(&self) -> bool {
        self.finished_compact_revision().max(0) < self.compact_revision()
            || self.is_dropping_draft()
            || matches!(self.engine().is_reclaiming(), Ok(true))
    }

    /// Whether a snapshot taken now would keep tables that are about to go, on a disk where their size matters.
    #[must_use]
    pub fn would_pin_garbage(&self) -> bool {
        let engine = self.engine();
        let is_tight = |room: u64| room / 8 < engine.data_bytes();
        (self.is_dropping_draft() && engine.room_for_writes().is_some_and(is_tight))
            || (matches!(engine.is_reclaiming(), Ok(true)) && is_short_of_space(engine))
    }

    fn is_dropping_draft(&self) -> bool {
        (self.write_lock().foreign()).is_some_and(|lock| lock.pieces > 0)
            || !self.sweeps.counts().is_empty()
    }

    fn refusal(&self, op: &Op, fitting: usize, is_of_peer: bool) -> String {
        // The free space may be a little less by the time of the next request.
        let part = fitting.div_ceil(2);
        let compact = COMPACT_ADVICE;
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
        let place = if is_of_peer { " at another member" } else { "" };
        format!(
            "not enough disk space{place} to record this deletion, so nothing was deleted; {advice}"
        )
    }
}

#[cfg(test)]
mod tests {
    use flotilla_proto::etcdserverpb::{PutRequest, RequestOp};

    use super::*;

    #[test]
    fn transaction_adds_what_its_most_expensive_path_puts() {
        let op = |request| RequestOp {
            request: Some(request),
        };
        let put = |bytes: usize| {
            op(Request::RequestPut(PutRequest {
                key: "key".into(),
                value: vec![0; bytes].into(),
                ..PutRequest::default()
            }))
        };
        let delete = || op(Request::RequestDeleteRange(Default::default()));
        let txn = |success, failure| TxnRequest {
            success,
            failure,
            ..TxnRequest::default()
        };
        let adds = |success, failure| added_bytes(&Op::Txn(txn(success, failure)));
        assert_eq!(adds(vec![delete()], vec![]), 0);
        assert_eq!(adds(vec![put(10), put(20)], vec![put(29)]), 548);
        let nested = op(Request::RequestTxn(txn(vec![put(1000)], vec![])));
        assert_eq!(adds(vec![put(10)], vec![nested, delete()]), 1259);
    }
}
