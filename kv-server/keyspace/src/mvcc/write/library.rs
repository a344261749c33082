//! Executes the commands that only the library proposes: large encoded transactions, and the entries of [`TxnOp`].

use std::ops::ControlFlow;

use bytes::Bytes;
use raft_log::Index;

use super::Writer;
use crate::Error;
use crate::auth::Identity;
use crate::mvcc::check::KEY_BYTES_MAX;
use crate::mvcc::read::{Fail, Read, behind, continue_if, header, live_bounds};
use crate::state::draft::{self, DRAFT_PREFIX, DraftKeys, Lock};
use crate::state::flat_txn::FlatTxn;
use crate::state::live::{self, Live, may_be_map_row};
use crate::state::lookups::Stored;
use crate::state::tables::deadlines::{self, id_of_deadline};
use crate::state::tally::Seen;
use crate::state::txn_entry::{
    Life, PART_WRITES, Span, Summary, deletion, is_undone, keys_hold, put_write, spans, take_write,
    writes,
};
use crate::state::types::CommandResult;
use flotilla_engine::EngineError;
use flotilla_proto::command::command::TxnOp;
use flotilla_proto::command::{Caller, command::Op};
use flotilla_proto::command::{Commit, Expire, Piece, Rests};
use flotilla_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, TxnResponse};

/// A part of a draft ends when it has this many bytes.
const PART_BYTES: usize = 1 << 20;
/// More than the numbers in a draft's row take, with the row of the lock that follows it.
const ROW_ROOM: usize = 256;

/// An encoded list of writes, and their number.
type Part<'a> = (&'a Bytes, usize);

/// A command that the alarms treat alike. They only ask whether it has a put.
fn like(has_puts: bool) -> Op {
    match has_puts {
        true => Op::Put(PutRequest::default()),
        false => Op::DeleteRange(DeleteRangeRequest::default()),
    }
}

impl Writer<'_> {
    /// Makes the checks of [`Self::execute`] and [`Self::txn`] in the same order, and then runs one part at a time.
    #[cold]
    pub(super) fn flat_txn(
        &mut self,
        txn: &FlatTxn,
        caller: Option<&Caller>,
        index: Index,
    ) -> Result<CommandResult, Fail> {
        self.tables.lock.check_free()?;
        let like = like(txn.puts > 0);
        self.tables.alarms.check(&like)?;
        if self.tables.auth.state().is_enabled() {
            (txn.parts()).try_for_each(|part| self.check_caller(&Op::Txn(part), caller))?;
        }
        if self.tables.consul.is_kept() {
            return self.tables.execute_consul(like, index, &mut self.batch);
        }
        txn.check_duplicates()?;
        let (view, mut responses) = (self.view(), Vec::new());
        let mut holding = (txn.compares().flatten()).map(|compare| view.holds(&compare));
        let failed = holding.find(|holds| !matches!(holds, Ok(true)));
        let succeeded = failed.transpose()?.is_none();
        drop(holding);
        if succeeded && !txn.leases().all(|id| self.tables.leases.contains(id)) {
            return Err(Error::LeaseNotFound.into());
        }
        self.counters.add(Seen::Txn, 1);
        let is_awaited = self.store.awaits_responses(txn.puts + txn.deletes);
        for part in txn.writes().take_while(|_| succeeded) {
            let done = self.run(part, &mut [true].iter().copied())?;
            if is_awaited {
                responses.extend(done.responses);
            }
        }
        let header = header(self.newest());
        self.end_revision();
        Ok(CommandResult::Txn(TxnResponse {
            header,
            succeeded,
            responses,
        }))
    }

    /// Executes one entry. An error of the client has changed nothing.
    pub(super) fn txn_op(
        &mut self,
        (op, summary): (TxnOp, Summary),
        caller: Option<&Caller>,
        index: Index,
    ) -> Result<CommandResult, Fail> {
        if self.tables.consul.is_kept() {
            let text = "a Consul datacenter does not support the command".to_owned();
            return Err(Error::Invalid(text).into());
        }
        match op {
            TxnOp::Commit(commit) => return self.commit(&commit, summary, caller),
            TxnOp::Begin(begin) => {
                self.admit(false, caller)?;
                (self.tables.lock).begin(begin, index, &mut self.batch.rows)?;
            }
            TxnOp::Piece(piece) => {
                self.admit(summary.has_puts, caller)?;
                self.add_piece(&piece, summary)?;
            }
            // A member proposes these by itself, and no alarm may keep a keyspace locked.
            TxnOp::Discard(nonce) => self.tables.lock.end(nonce, &mut self.batch.rows),
            TxnOp::Rests(rests) => self.record_rests(&rests)?,
            TxnOp::Expire(expire) => self.expire_keys(expire)?,
        }
        Ok(CommandResult::None)
    }

    /// Checks the alarms and the caller. The library is always root.
    fn admit(&self, has_puts: bool, caller: Option<&Caller>) -> Result<(), Error> {
        if !self.tables.alarms.is_empty() {
            self.tables.alarms.check(&like(has_puts))?;
        }
        match self.tables.auth.state() {
            auth if auth.is_enabled() => auth.check_root(caller.and_then(Identity::of).as_ref()),
            _ => Ok(()),
        }
    }

    fn add_piece(&mut self, piece: &Piece, summary: Summary) -> Result<(), Fail> {
        let mut lock = self.tables.lock.held_by(piece.nonce)?;
        // The proposer repeats a piece whose outcome it does not know.
        if piece.number < lock.pieces {
            return Ok(());
        }
        if piece.number > lock.pieces {
            return Err(Error::Conflict.into());
        }
        let keys = DraftKeys(self.batch.rows.keys, lock.index);
        let may_roll_back = piece.keeps_versions();
        self.batch
            .rows
            .changes
            .reserve(piece.writes.len() + summary.items * (DRAFT_PREFIX + 4));
        for (key, put) in writes(&piece.writes) {
            // Only a deletion can have such a key, and it has nothing to delete. Release `f57ce735` logged them.
            if DRAFT_PREFIX + key.len() > flotilla_engine::KEY_BYTES_MAX {
                continue;
            }
            let former = may_roll_back.then(|| self.batch.get(&keys.of(key)));
            let former = former.transpose()?.flatten();
            let (kept, link) = match &former {
                None => (Vec::new(), None),
                Some(former) if piece.keeps_below == 0 => (draft::kept(former, piece)?, None),
                Some(former) => (Vec::new(), self.link(keys, (key, former), piece)?),
            };
            // A row with many versions must not double the buffer.
            let kept_bytes = former
                .as_ref()
                .filter(|_| !kept.is_empty())
                .map_or(0, Bytes::len);
            let value_bytes = put.map_or(0, |put| put.0.len());
            (self.batch.rows.changes).reserve(kept_bytes + value_bytes + key.len() + ROW_ROOM);
            let slot = self.batch.rows.changes.put_with(
                |out| keys.put(out, key),
                |out| draft::put_record(out, (piece.number, put), &kept, link),
            );
            if let Some(spill) = self.batch.spill {
                self.held += slot.bytes() + former.map_or(0, |former| former.len());
                if spill.is_due(self.held) {
                    self.held = 0;
                    spill.take_rows(&mut self.batch.rows.changes)?;
                }
            }
        }
        lock.pieces += 1;
        lock.has_puts |= summary.has_puts;
        lock.has_leases |= summary.has_leases;
        self.tables.lock.set(lock, &mut self.batch.rows);
        Ok(())
    }

    /// The piece of the newest write of a key that a rollback may restore. If the key's row has that write, it moves to a row of its own.
    fn link(
        &mut self,
        keys: DraftKeys,
        (key, former): (&[u8], &[u8]),
        piece: &Piece,
    ) -> Result<Option<u32>, EngineError> {
        let older = keys.follow(&self.batch, (key, former), &piece.undone)?;
        let (number, link) = draft::head(older.as_deref().unwrap_or(former))?;
        let is_seen = number < piece.keeps_below && !is_undone(&piece.undone, number);
        if !is_seen || key.len() > KEY_BYTES_MAX {
            return Ok(link);
        }
        if older.is_none() {
            (self.batch.rows.changes).set((&keys.older(key, number), Some(former)));
        }
        Ok(Some(number))
    }

    fn commit(
        &mut self,
        commit: &Commit,
        summary: Summary,
        caller: Option<&Caller>,
    ) -> Result<CommandResult, Fail> {
        let lock = match commit.nonce {
            0 => self.tables.lock.check_free().map(|()| None)?,
            nonce => Some(self.tables.lock.held_by(nonce)?),
        };
        let draft = lock.filter(|lock| lock.pieces > 0);
        self.admit(
            summary.has_puts || draft.is_some_and(|draft| draft.has_puts),
            caller,
        )?;
        let is_whole = commit.pieces == draft.map_or(0, |draft| draft.pieces);
        if !is_whole || !self.holds(commit)? {
            return Err(Error::Conflict.into());
        }
        if summary.has_leases || draft.is_some_and(|draft| draft.has_leases) {
            self.for_each_part((commit, summary), draft, &mut |writer, (list, _)| {
                let is_gone = |id| !writer.tables.leases.contains(id);
                match writes(list)
                    .any(|(_, put)| matches!(put, Some((_, Life::Lease(id))) if is_gone(id)))
                {
                    true => Err(Error::LeaseNotFound.into()),
                    false => Ok(()),
                }
            })?;
        }
        self.counters.add(Seen::Txn, 1);
        let is_first = self.batch.rows.changes.is_empty();
        self.for_each_part((commit, summary), draft, &mut |writer, part| {
            writer.write_part(part, is_first)
        })?;
        for span in spans(&commit.deleted) {
            let (key, end) = span.on_wire();
            self.counters.add(Seen::Delete, 1);
            self.delete_each(deletion(key, end), true)?;
        }
        if lock.is_some() {
            self.tables.lock.end(commit.nonce, &mut self.batch.rows);
        }
        let header = header(self.newest());
        self.end_revision();
        Ok(CommandResult::Txn(TxnResponse {
            header,
            succeeded: true,
            responses: Vec::new(),
        }))
    }

    /// Whether the reads of a transaction are still current. It needs no history, which members compact at different times.
    fn holds(&self, commit: &Commit) -> Result<bool, EngineError> {
        let (view, newest) = (self.view(), self.batch.meta.revision);
        if commit.reads_all || newest == commit.revision {
            // A salvage may replay the log with fewer revisions, which must not fail all later transactions.
            return Ok(newest <= commit.revision);
        }
        // Only a lone database logs commits that forget, and only those whose conditions held.
        let has_same_maps = self.forgets && self.store.descriptors_changed() <= commit.revision;
        let changed_at = |key: &[u8]| Ok(view.latest(key)?.map_or(0, |latest| latest.modified));
        if !keys_hold(&commit.keys, has_same_maps, changed_at)? {
            return Ok(false);
        }
        for read in spans(&commit.ranges) {
            let (from, to) = live_bounds(view.keys, &read.from, read.to.as_deref());
            let (mut count, mut is_old) = (0, true);
            self.batch.visit(&from, &to, &mut |_, record| {
                is_old = live::numbers(record)?.0.modified <= commit.revision;
                count += 1;
                Ok(continue_if(is_old))
            })?;
            if !is_old || count != read.number {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Passes the writes of a commit to `each`, in the order of their keys.
    fn for_each_part(
        &mut self,
        (commit, summary): (&Commit, Summary),
        draft: Option<Lock>,
        each: &mut dyn FnMut(&mut Self, Part<'_>) -> Result<(), Fail>,
    ) -> Result<(), Fail> {
        let Some(draft) = draft else {
            return each(self, (&commit.writes, summary.writes));
        };
        let deleted: Vec<_> = spans(&commit.deleted).collect();
        let mut next = Some(Bytes::new());
        while let Some(from) = next {
            let (list, count);
            (list, count, next) = self.read_part(draft, &from, (&commit.undone, &deleted))?;
            each(self, (&list, count))?;
        }
        Ok(())
    }

    /// The next writes of a draft that count, their number, and the key to continue from. Each part has its own snapshot of the engine, because one for
    /// the whole commit would keep memtables and replaced tables alive.
    fn read_part(
        &self,
        draft: Lock,
        from: &[u8],
        (undone, deleted): (&[u32], &[Span]),
    ) -> Result<(Bytes, usize, Option<Bytes>), EngineError> {
        let keys = DraftKeys(self.batch.rows.keys, draft.index);
        let ((from, to), stored) = (keys.bounds(from, None), self.batch.stored());
        let (mut list, mut count, mut next) = (Vec::new(), 0, None);
        stored.visit(&from, &to, &mut |row, record| {
            let key = &row[DRAFT_PREFIX..];
            let older = keys.follow(&stored, (key, record), undone)?;
            let record = older.as_deref().unwrap_or(record);
            let covering = deleted.get(deleted.partition_point(|span| !span.reaches(key)));
            let first_piece = covering
                .filter(|span| span.from <= key)
                .map_or(0, |span| span.number);
            if let Some((piece, put)) = draft::newest(record, undone)?
                && u64::from(piece) >= first_piece
            {
                put_write(&mut list, key, put);
                count += 1;
            }
            if count < PART_WRITES && list.len() < PART_BYTES {
                return Ok(ControlFlow::Continue(()));
            }
            next = Some(behind(key));
            Ok(ControlFlow::Break(()))
        })?;
        Ok((list.into(), count, next))
    }

    /// A commit writes each key once. So if it `is_first` in its batch, the engine has the former rows.
    fn write_part(&mut self, (list, count): Part<'_>, is_first: bool) -> Result<(), Fail> {
        self.expect_changes(count);
        let may_be_blind = self.may_write_blindly();
        let is_blind = |key: &[u8]| may_be_blind && may_be_map_row(key);
        let (mut rest, mut lookups) = (&list[..], self.batch.lookups());
        for left in (1..=count).rev() {
            let mut ahead = writes(rest).map(|(key, _)| Some(key).filter(|key| !is_blind(key)));
            let stored = lookups.next(&mut (0..left).map(|_| ahead.next().flatten()));
            let (key, put) = take_write(&mut rest).expect("the writes were counted");
            let former = match stored {
                _ if is_blind(key) => {
                    self.batch.meta.bytes = None;
                    None
                }
                Stored::Known(record) if is_first => record.map(Live::decode).transpose()?,
                stored => self.batch.live(key, stored)?,
            };
            let Some((value, life)) = put else {
                self.counters.add(Seen::Delete, 1);
                // A member that writes blindly cannot tell whether the row exists.
                if former.is_some() || (self.forgets && may_be_map_row(key)) {
                    self.delete(key, former.as_ref())?;
                }
                continue;
            };
            let lease = match life {
                Life::Unlimited => 0,
                Life::Lease(id) => id,
                Life::Until(ms) => {
                    let is_taken = |id: &i64| self.tables.leases.contains(*id);
                    let free = (id_of_deadline(ms)..).find(|id| !is_taken(id));
                    let id = free.expect("leases are fewer than ids");
                    self.store.note_deadline();
                    self.tables.deadlines.cover(id, &mut self.batch);
                    id
                }
            };
            let latest = self.put_row((key, value), lease, former.as_ref())?;
            let pair = || (list.slice_ref(key), list.slice_ref(value));
            self.record_put(latest, former.as_ref(), key.len(), pair)?;
        }
        Ok(())
    }

    fn record_rests(&mut self, rests: &Rests) -> Result<(), Fail> {
        for rest in &rests.items {
            if !self.tables.leases.is_granted(rest.id, rest.granted_index) {
                continue;
            }
            match rest.ms {
                0 if self.tables.lock.check_free().is_ok() => {
                    self.revoke(rest.id)?;
                    self.counters.add(Seen::LeaseExpiry, 1);
                }
                ms => (self.tables.leases).checkpoint_exactly(
                    rest.id,
                    ms.max(1),
                    &mut self.batch.rows,
                ),
            }
        }
        Ok(())
    }

    fn expire_keys(&mut self, expire: Expire) -> Result<(), Fail> {
        self.tables.lock.check_free()?;
        let Some(first) = &self.tables.deadlines.first else {
            return Ok(());
        };
        let last = id_of_deadline(expire.now_ms);
        let (mut due, mut next) = (Vec::new(), None);
        for row in deadlines::from(&self.batch, self.batch.rows.keys, first) {
            let (id, key) = row?;
            if id > last || due.len() >= expire.keys_max as usize {
                next = Some((id, Bytes::copy_from_slice(&key)));
                break;
            }
            due.push((id, key));
        }
        for (id, key) in due {
            if !self.tables.leases.contains(id)
                && let Some(former) = self.view().live(&key)?
            {
                self.counters.add(Seen::Delete, 1);
                self.delete(&key, Some(&former))?;
            }
        }
        self.tables.deadlines.set(next, &mut self.batch);
        self.end_revision();
        Ok(())
    }
}
