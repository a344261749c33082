//! The keys of etcd's clients: how commands change them, with their leases and their history. Used by the state machine only.

mod library;
mod rows;

use std::cell::OnceCell;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use raft_log::Index;

use super::check::check_txn;
use super::cost::Cost;
use super::read::{Fail, View, behind, check_txn_revision, header, lease_keys};
use super::response::{self, kv_bytes};
use crate::Error;
use crate::auth::{Identity, check_op};
use crate::mvcc::cache::cached::Blocks;
use crate::mvcc::cache::counting::Found;
use crate::mvcc::cache::counts::{Counts, Note};
use crate::state::batch::Batch;
use crate::state::buffer::RowBuffer;
use crate::state::codec::{Meta, Superseded};
use crate::state::live::Live;
use crate::state::log_entry::Action;
use crate::state::log_entry::changes_keys;
use crate::state::lookups::Stored;
use crate::state::store::Store;
use crate::state::tables::Tables;
use crate::state::tables::deadlines::deadline_of_id;
use crate::state::tally::{Counted, Seen};
use crate::state::types::{CommandResult, Event, RevisionEvents};
use flotilla_engine::EngineError;
use flotilla_proto::command::{Caller, LeaseExpire, LeaseGrant, command::Op};
use flotilla_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse,
    LeaseGrantResponse, LeaseRevokeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
    RequestOp, ResponseOp, TxnRequest, TxnResponse, request_op::Request, response_op::Response,
};
use flotilla_proto::mvccpb::KeyValue;

/// Keys that a deletion reads at a time.
const DELETED_AT_ONCE: usize = if cfg!(test) { 3 } else { 256 };
/// It reads fewer if their values have this many bytes.
const DELETED_BYTES_AT_ONCE: usize = 1 << 20;

/// A batch that is ready for the engine, and what it did to keys.
pub(crate) struct Written {
    pub(crate) meta: Meta,
    pub(crate) changes: RowBuffer,
    /// Its last command asked for a cut of the state.
    pub(crate) is_cut: bool,
    /// The keys that came into being, or went.
    pub(crate) notes: Vec<Note>,
    pub(crate) revisions: Vec<Arc<RevisionEvents>>,
    pub(crate) superseded: Vec<Option<Superseded>>,
    pub(crate) history_bytes: u64,
    /// A revision record is in parts. `notes` and `revisions` then lack events.
    pub(crate) has_parts: bool,
    /// Set if a revision has forgotten, with the same effect. It is the cost of the keys that such revisions have deleted.
    pub(crate) forgot: Option<usize>,
    pub(crate) cost: usize,
    /// The new compaction floor, if it moved.
    pub(crate) compacted: Option<i64>,
    pub(crate) counted: Counted,
}

/// The empty buffers of a small batch, for the next one.
#[derive(Default)]
pub(crate) struct Spare {
    pub(crate) changes: RowBuffer,
    pub(crate) notes: Vec<Note>,
    pub(crate) revisions: Vec<Arc<RevisionEvents>>,
    pub(crate) superseded: Vec<Option<Superseded>>,
}

/// An empty list, with this one's memory unless that is much.
pub(crate) fn recycle<T>(mut list: Vec<T>) -> Vec<T> {
    list.clear();
    if list.capacity() <= 32 {
        list
    } else {
        Vec::new()
    }
}

/// Writes the keys of one batch.
pub(crate) struct Writer<'a> {
    pub(crate) batch: Batch<'a>,
    pub(crate) tables: &'a mut Tables,
    history_bytes: u64,
    /// Space for the keys of deletions.
    deleted_keys: BytesMut,
    notes: Vec<Note>,
    /// Of the revision in progress.
    events: Vec<Event>,
    revisions: Vec<Arc<RevisionEvents>>,
    /// What the events made old, of all revisions and then of the one in progress.
    superseded: Vec<Option<Superseded>>,
    /// The events of the revision in progress that are in parts already.
    parted: u32,
    has_parts: bool,
    /// The changes of the revision in progress.
    changes: u32,
    /// The command in progress keeps no history.
    forgets: bool,
    forgot: Option<usize>,
    /// The cost of the rows that a large command has in memory.
    held: usize,
    /// Of the response in progress.
    response_bytes: usize,
    compacted: Option<i64>,
    counters: Counted,
    store: &'a Store,
    /// The index before the batch.
    applied: Index,
    /// How many keys there were before the batch, if somebody asked and it is known.
    counts: OnceCell<Option<Arc<Counts>>>,
}

impl<'a> Writer<'a> {
    /// Begins with an empty batch; its keys and records will take about `room` bytes.
    #[inline(always)]
    pub(crate) fn new(
        mut batch: Batch<'a>,
        tables: &'a mut Tables,
        store: &'a Store,
        (room, spare): (usize, &mut Spare),
    ) -> Self {
        std::mem::swap(&mut batch.rows.changes, &mut spare.changes);
        batch.rows.changes.reserve(room);
        Self {
            applied: batch.meta.index,
            batch,
            tables,
            history_bytes: 0,
            deleted_keys: BytesMut::new(),
            notes: std::mem::take(&mut spare.notes),
            events: Vec::new(),
            revisions: std::mem::take(&mut spare.revisions),
            superseded: std::mem::take(&mut spare.superseded),
            compacted: None,
            parted: 0,
            has_parts: false,
            changes: 0,
            forgets: false,
            forgot: None,
            held: 0,
            response_bytes: 0,
            counters: Counted::default(),
            store,
            counts: OnceCell::new(),
        }
    }

    /// Ends the batch: adds the rows that it has once.
    #[inline(always)]
    pub(crate) fn finish(mut self) -> Written {
        self.record_revisions();
        self.tables.flush(&mut self.batch.rows);
        Written {
            meta: self.batch.meta,
            changes: self.batch.rows.changes,
            is_cut: self.batch.is_cut,
            notes: self.notes,
            revisions: self.revisions,
            superseded: self.superseded,
            history_bytes: self.history_bytes,
            compacted: self.compacted,
            has_parts: self.has_parts,
            forgot: self.forgot,
            cost: self.batch.spent.get(),
            counted: self.counters,
        }
    }
}

impl Writer<'_> {
    /// Charges a command to the batch before it is executed. False if it does not fit.
    #[inline]
    pub(crate) fn charge(&self, action: &Action, caller: Option<&Caller>) -> bool {
        let (batch, auth) = (&self.batch, self.tables.auth.state());
        let op = match action {
            Action::Op(op) => op,
            Action::FlatTxn(_) => return batch.spend(batch.limits.batch + 1),
            Action::Roles(_) => return batch.spend(0),
            Action::Txn(op, summary) => {
                let checks_leases = false;
                return Cost {
                    batch,
                    checks_leases,
                }
                .charge_txn(op, *summary, &self.tables.lock);
            }
        };
        let checks_leases = auth.is_enabled()
            && auth
                .check_root(caller.and_then(Identity::of).as_ref())
                .is_err();
        batch.spend(0)
            && Cost {
                batch,
                checks_leases,
            }
            .charge(op)
    }

    /// Counts keys of the response. False once it exceeds its limit, and is going to be dropped.
    fn respond(&mut self, kvs: &[KeyValue]) -> bool {
        self.response_bytes += kvs.iter().map(kv_bytes).sum::<usize>();
        self.response_bytes <= self.batch.limits.response_bytes
    }

    fn range(&mut self, request: &RangeRequest) -> Result<RangeResponse, EngineError> {
        let (view, limit) = (self.counted_view(), self.batch.limits.response_bytes);
        let found = match (limit.checked_sub(self.response_bytes), self.batch.spill) {
            (None, _) => None,
            (Some(left), Some(_)) => view.range_within(request, self.newest(), left)?,
            (Some(_), None) => Some(view.range(request, self.newest())?),
        };
        let found = found.filter(|found| self.respond(&found.kvs));
        Ok(found.unwrap_or_else(|| {
            self.response_bytes = limit + 1;
            RangeResponse::default()
        }))
    }

    fn view(&self) -> View<'_> {
        View {
            read: &self.batch,
            keys: self.batch.rows.keys,
            blocks: None,
        }
    }

    /// The same for a range, whose keys may have to be counted.
    fn counted_view(&self) -> View<'_> {
        let counts = self.counts.get_or_init(|| {
            let before = self.applied;
            match self.store.counting().at(before) {
                Found::These(counts) => Some(counts),
                Found::Nothing | Found::Other => None,
            }
        });
        let blocks = counts.as_deref().map(|counts| Blocks {
            counts,
            index: self.applied,
            cache: self.store.ranges(),
            pending: Some(&self.notes),
        });
        View {
            blocks,
            ..self.view()
        }
    }

    /// The revision that the next change belongs to.
    fn next(&self) -> i64 {
        self.batch.meta.revision + 1
    }

    /// The newest revision, the one in progress included.
    fn newest(&self) -> i64 {
        self.batch.meta.revision + i64::from(self.changes > 0)
    }

    #[inline]
    fn check_caller(&self, op: &Op, caller: Option<&Caller>) -> Result<(), Fail> {
        check_op(self.tables.auth.state(), caller, op, |id, check| {
            let mut keys = lease_keys(&self.batch, self.batch.rows.keys, id, b"");
            keys.try_for_each(|key| Ok::<_, Fail>(check(&key?)?))
        })
    }

    /// Executes one command. An error of the client has changed nothing.
    pub(crate) fn execute(
        &mut self,
        action: Action,
        caller: Option<&Caller>,
        index: Index,
    ) -> Result<CommandResult, Fail> {
        let op = match action {
            Action::Op(op) => op,
            Action::FlatTxn(txn) => return self.flat_txn(&txn, caller, index),
            Action::Txn(op, summary) => return self.txn_op((op, summary), caller, index),
            Action::Roles(change) => {
                (self.tables.auth).change_roles(&change, caller, &mut self.batch.rows)?;
                return Ok(CommandResult::None);
            }
        };
        if changes_keys(&op) {
            self.tables.lock.check_free()?;
        }
        self.tables.alarms.check(&op)?;
        self.check_caller(&op, caller)?;
        if self.tables.consul.is_kept() && !is_shared(&op) {
            return (self.tables).execute_consul(op, index, &mut self.batch);
        }
        let result = match op {
            Op::Put(request) => self.put(request).map(CommandResult::Put),
            Op::DeleteRange(request) => self
                .delete_range(request, Stored::Unknown)
                .map(CommandResult::DeleteRange),
            Op::Txn(request) => self.txn(request).map(CommandResult::Txn),
            Op::Compact(request) => self.compact(&request).map(CommandResult::Compact),
            Op::LeaseGrant(grant) => self.grant(&grant, index).map(CommandResult::LeaseGrant),
            Op::LeaseRevoke(request) => {
                if !self.tables.leases.contains(request.id) {
                    return Err(Error::LeaseNotFound.into());
                }
                self.revoke(request.id)?;
                self.counters.add(Seen::LeaseRevocation, 1);
                let header = header(self.batch.meta.revision);
                Ok(CommandResult::LeaseRevoke(LeaseRevokeResponse { header }))
            }
            Op::LeaseExpire(expire) => self.expire(&expire).map(|()| CommandResult::None),
            Op::LeaseCheckpoint(request) => {
                let rows = &mut self.batch.rows;
                self.tables.leases.checkpoint(&request, rows);
                Ok(CommandResult::None)
            }
            op => self.tables.execute(op, index, &mut self.batch),
        };
        self.end_revision();
        let (bytes, limit) = (
            std::mem::take(&mut self.response_bytes),
            self.batch.limits.response_bytes,
        );
        *self.batch.spent.get_mut() += bytes;
        if bytes > limit && result.is_ok() {
            return Err(response::dropped(limit).into());
        }
        result
    }

    fn check_previous(&self, request: &PutRequest) -> Result<(), Fail> {
        let needed = request.ignore_value || request.ignore_lease;
        if needed && self.view().latest(&request.key)?.is_none() {
            return Err(Error::KeyNotFound.into());
        }
        Ok(())
    }

    fn check_lease(&self, request: &PutRequest) -> Result<(), Fail> {
        if request.lease != 0 && !self.tables.leases.contains(request.lease) {
            return Err(Error::LeaseNotFound.into());
        }
        Ok(())
    }

    /// Which of two mistakes is told is etcd's choice: here the lease's, in a transaction the key's.
    fn put(&mut self, request: PutRequest) -> Result<PutResponse, Fail> {
        super::check::check_put(&request)?;
        self.check_lease(&request)?;
        self.check_previous(&request)?;
        let former = self.batch.live(&request.key, Stored::Unknown)?;
        self.put_checked(request, former)
    }

    fn put_checked(
        &mut self,
        request: PutRequest,
        former: Option<Live>,
    ) -> Result<PutResponse, Fail> {
        let PutRequest {
            key,
            mut value,
            mut lease,
            prev_kv,
            ignore_value,
            ignore_lease,
        } = request;
        let mut previous: Option<KeyValue> = None;
        if let Some(former) = &former {
            if prev_kv || ignore_value {
                previous = Some(self.view().current(key.clone(), former.clone())?);
            }
            if ignore_lease {
                lease = former.latest.lease;
            }
            if let (true, Some(previous)) = (ignore_value, &previous) {
                value = previous.value.clone();
            }
        }
        let latest = self.put_row((&key, &value), lease, former.as_ref())?;
        self.record_put(latest, former.as_ref(), key.len(), || (key, value))?;
        Ok(PutResponse {
            header: header(latest.modified),
            prev_kv: previous.filter(|kv| prev_kv && self.respond(std::slice::from_ref(kv))),
        })
    }

    fn delete_range(
        &mut self,
        request: DeleteRangeRequest,
        stored: Stored,
    ) -> Result<DeleteRangeResponse, Fail> {
        super::check::check_delete(&request)?;
        self.counters.add(Seen::Delete, 1);
        if request.range_end.is_empty() && !request.prev_kv {
            let former = self.batch.live(&request.key, stored)?;
            if let Some(former) = &former {
                self.delete(&request.key, Some(former))?;
            }
            return Ok(DeleteRangeResponse {
                header: header(self.newest()),
                deleted: former.is_some().into(),
                prev_kvs: Vec::new(),
            });
        }
        self.delete_each(request, false)
    }

    /// Deletes a range key by key. With `spares_own` it keeps the keys that the revision in progress has written.
    fn delete_each(
        &mut self,
        request: DeleteRangeRequest,
        spares_own: bool,
    ) -> Result<DeleteRangeResponse, Fail> {
        let (mut from, mut deleted, mut prev_kvs) = (request.key.clone(), 0, Vec::new());
        loop {
            let (mut rows, mut bytes, mut next) = (Vec::new(), 0, None);
            for row in self.view().live_rows(&from, &request.range_end) {
                let (key, former) = row?;
                bytes += former.inline_bytes();
                let is_last = rows.len() + 1 == DELETED_AT_ONCE || bytes > DELETED_BYTES_AT_ONCE;
                next = (is_last && !request.range_end.is_empty()).then(|| behind(&key));
                rows.push((key, former));
                if is_last {
                    break;
                }
            }
            for (key, former) in rows {
                if spares_own && former.latest.modified == self.next() {
                    continue;
                }
                if request.prev_kv && self.respond(&[]) {
                    let previous = self
                        .view()
                        .current(Bytes::copy_from_slice(&key), former.clone())?;
                    match self.respond(std::slice::from_ref(&previous)) {
                        true => prev_kvs.push(previous),
                        false => prev_kvs = Vec::new(),
                    }
                }
                self.delete(&key, Some(&former))?;
                deleted += 1;
            }
            let Some(next) = next else { break };
            from = next;
        }
        Ok(DeleteRangeResponse {
            header: header(self.newest()),
            deleted,
            prev_kvs,
        })
    }

    fn txn(&mut self, request: TxnRequest) -> Result<TxnResponse, Fail> {
        check_txn(&request, usize::MAX)?;
        let mut path = Vec::new();
        plan_txn(&self.view(), &request, &mut path)?;
        // As etcd: all puts first, then all ranges.
        self.check_puts(&request, &mut path.iter().copied())?;
        self.check_ranges(&request, &mut path.iter().copied())?;
        self.counters.add(Seen::Txn, 1);
        let mut response = self.run(request, &mut path.iter().copied())?;
        response.header = header(self.newest());
        Ok(response)
    }

    /// Everything that can fail is checked before anything changes.
    fn check_puts(
        &mut self,
        txn: &TxnRequest,
        path: &mut impl Iterator<Item = bool>,
    ) -> Result<(), Fail> {
        for op in branch(txn, path.next().expect("one decision per transaction")) {
            match op.request.as_ref() {
                Some(Request::RequestPut(put)) => {
                    super::check::check_put(put)?;
                    self.check_previous(put)?;
                    self.check_lease(put)?;
                }
                Some(Request::RequestTxn(inner)) => self.check_puts(inner, path)?,
                Some(Request::RequestRange(_) | Request::RequestDeleteRange(_)) | None => {}
            }
        }
        Ok(())
    }

    fn check_ranges(
        &self,
        txn: &TxnRequest,
        path: &mut impl Iterator<Item = bool>,
    ) -> Result<(), Fail> {
        for op in branch(txn, path.next().expect("one decision per transaction")) {
            match op.request.as_ref() {
                Some(Request::RequestRange(range)) => {
                    let meta = &self.batch.meta;
                    check_txn_revision(range.revision, meta.revision, meta.compact)?;
                }
                Some(Request::RequestTxn(inner)) => self.check_ranges(inner, path)?,
                Some(Request::RequestPut(_) | Request::RequestDeleteRange(_)) | None => {}
            }
        }
        Ok(())
    }

    /// As etcd's: each answer has the revision as it is after its operation, and an inner transaction none.
    fn run(
        &mut self,
        txn: TxnRequest,
        path: &mut impl Iterator<Item = bool>,
    ) -> Result<TxnResponse, Fail> {
        let succeeded = path.next().expect("one decision per transaction");
        let mut ops = if succeeded { txn.success } else { txn.failure }.into_iter();
        let (mut responses, mut lookups) = (Vec::with_capacity(ops.len()), self.batch.lookups());
        self.expect_changes(ops.len());
        while !ops.as_slice().is_empty() {
            let stored = lookups.next(&mut ops.as_slice().iter().map(changed_key));
            let request = ops.next().and_then(|op| op.request);
            let response = match request.expect("checked with the transaction") {
                Request::RequestRange(range) => {
                    self.counters.add(Seen::Range, 1);
                    Response::ResponseRange(self.range(&range)?)
                }
                Request::RequestPut(put) => {
                    let former = self.batch.live(&put.key, stored)?;
                    Response::ResponsePut(self.put_checked(put, former)?)
                }
                Request::RequestDeleteRange(delete) => {
                    Response::ResponseDeleteRange(self.delete_range(delete, stored)?)
                }
                Request::RequestTxn(inner) => Response::ResponseTxn(self.run(inner, path)?),
            };
            responses.push(ResponseOp {
                response: Some(response),
            });
        }
        Ok(TxnResponse {
            header: header(0),
            succeeded,
            responses,
        })
    }

    fn compact(&mut self, request: &CompactionRequest) -> Result<CompactionResponse, Fail> {
        if request.revision <= self.batch.meta.compact {
            return Err(Error::Compacted.into());
        }
        if request.revision > self.batch.meta.revision {
            return Err(Error::FutureRevision.into());
        }
        self.batch.meta.compact = request.revision;
        self.compacted = Some(request.revision);
        Ok(CompactionResponse {
            header: header(self.batch.meta.revision),
        })
    }

    fn grant(&mut self, grant: &LeaseGrant, index: Index) -> Result<LeaseGrantResponse, Fail> {
        if deadline_of_id(grant.id).is_some() && self.tables.deadlines.first.is_some() {
            let first = lease_keys(&self.batch, self.batch.rows.keys, grant.id, b"").next();
            if first.transpose()?.is_some() {
                return Err(Error::LeaseExists.into());
            }
        }
        self.tables.leases.grant(grant, index, &mut self.batch)?;
        self.counters.add(Seen::LeaseGrant, 1);
        Ok(LeaseGrantResponse {
            header: header(self.batch.meta.revision),
            id: grant.id,
            ttl: grant.ttl,
            error: String::new(),
        })
    }

    /// Ends a lease: its keys go in order, in one revision.
    fn revoke(&mut self, id: i64) -> Result<(), EngineError> {
        let mut next = Some(Bytes::new());
        while let Some(from) = next {
            let keys = lease_keys(&self.batch, self.batch.rows.keys, id, &from);
            let keys = keys.take(DELETED_AT_ONCE).collect::<Result<Vec<_>, _>>()?;
            next = keys.get(DELETED_AT_ONCE - 1).map(|key| behind(key));
            for key in keys {
                if let Some(former) = self.view().live(&key)? {
                    self.counters.add(Seen::Delete, 1);
                    self.delete(&key, Some(&former))?;
                }
            }
        }
        self.end_revision();
        self.tables.leases.remove(id, &mut self.batch);
        Ok(())
    }

    fn expire(&mut self, expire: &LeaseExpire) -> Result<(), Fail> {
        for item in &expire.items {
            if self.tables.leases.is_granted(item.id, item.granted_index) {
                self.revoke(item.id)?;
                self.counters.add(Seen::LeaseExpiry, 1);
            }
        }
        Ok(())
    }
}

/// The one key that an operation changes. None if its response or event has the former value, which would keep other keys' rows in memory.
fn changed_key(op: &RequestOp) -> Option<&[u8]> {
    match op.request.as_ref()? {
        Request::RequestPut(put) if !put.prev_kv && !put.ignore_value => Some(&put.key),
        Request::RequestDeleteRange(one) if !one.prev_kv && one.range_end.is_empty() => {
            Some(&one.key)
        }
        _ => None,
    }
}

/// Whether a command means the same in keyspaces of all kinds.
fn is_shared(op: &Op) -> bool {
    matches!(
        op,
        Op::LeaseGrant(_)
            | Op::LeaseCheckpoint(_)
            | Op::PublishMember(_)
            | Op::UpdateMember(_)
            | Op::SetAlarm(_)
            | Op::CheckState(_)
    )
}

pub(crate) fn branch(txn: &TxnRequest, succeeded: bool) -> &[RequestOp] {
    if succeeded {
        &txn.success
    } else {
        &txn.failure
    }
}

/// Decides all branches against the state before the transaction, in the order in which they are met.
pub(crate) fn plan_txn(
    view: &View<'_>,
    txn: &TxnRequest,
    path: &mut Vec<bool>,
) -> Result<(), EngineError> {
    let mut holds = true;
    for compare in &txn.compare {
        if !view.holds(compare)? {
            holds = false;
            break;
        }
    }
    path.push(holds);
    for op in branch(txn, holds) {
        if let Some(Request::RequestTxn(inner)) = op.request.as_ref() {
            plan_txn(view, inner, path)?;
        }
    }
    Ok(())
}
