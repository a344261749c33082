//! The state machine of a range: the only writer of its state. Driven by the host thread.

mod bulk;
mod dispatch;
mod expiry;
mod large;
mod merging;
mod snapshots;

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use flotilla_machine::Membership;
use flotilla_machine::{Applied, ApplyError, Pause, StateMachine, TickContext};
use multiraft::ranged::upload;
use multiraft::ranged::{
    Keys, RequestName, RequestRow, RequestState, Span, Split, Standing, Timestamp,
};
use raft_log::GroupId;
use raft_log::{Entry, EntryKind, Index};

use self::dispatch::{Batch, Progress};
use self::expiry::Expiry;
use self::large::Large;
use self::snapshots::Install;
use super::attempts::{self, Attempts, to_attempt};
use super::codec::{self, RangeMeta};
use super::command::RangeCommand;
use super::entry::to_split;
use super::home::Rows;
use super::store::RangeStore;
use super::versions::{self, Live, Versions};
use super::{AFTER_SPLIT, MAP_GROUP};
use crate::key_readers::KeyReaders;
use crate::mvcc::read::Read as _;
use crate::state::buffer::RowBuffer as Changes;
use crate::state::codec::{FORMAT, RANGE_LIVE, RANGE_PAST, RANGE_WRITTEN, damaged};
use crate::state::linear::INSTALL_STEP_BYTES;
use crate::state::lookups::{Lookups, Stored};
use crate::state::types::{CommandOutput, CommandResult};
use crate::state::{damage, kinds};
use crate::testing::{Bug, bug};
use flotilla_engine::{Change, Encoded, Engine, EngineError};
use flotilla_proto::range::{self as pb, Request, command::Op};

/// A write with fewer keys looks each of them up. A search of its interval may have to pass many tombstones.
const BULK_KEYS_MIN: usize = if cfg!(test) { 2 } else { 1_024 };
/// About what the rows of a new key take beside the key and its value.
const ROW_BYTES: usize = 80;

/// Rows that one step of an erase removes.
const ERASED_ROWS: usize = if cfg!(test) { 3 } else { 4_000 };

/// Applies the entries of one range.
pub struct RangeMachine {
    engine: Arc<dyn Engine>,
    group: GroupId,
    meta: RangeMeta,
    attempts: Attempts,
    store: Arc<RangeStore>,
    readers: Arc<KeyReaders>,
    /// Whether the engine drops expired rows.
    can_expire: bool,
    trimming: Option<Expiry>,
    /// The engine key at which the erase of the next entry continues.
    erase_from: Option<Bytes>,
    install: Option<Install>,
    install_step_bytes: usize,
    last_tick: u64,
    upkeep_from: u64,
    /// Rows were removed, and the engine has not been asked for their space yet.
    has_removed: bool,
    failure: Option<EngineError>,
    large: Large,
}

impl fmt::Debug for RangeMachine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RangeMachine")
            .field("group", &self.group)
            .field("meta", &self.meta)
            .finish_non_exhaustive()
    }
}

fn id_of(request: &Request) -> Result<[u8; 16], ApplyError> {
    let id = <[u8; 16]>::try_from(&request.id[..]);
    id.map_err(|_| ApplyError("a request id has the wrong length".into()))
}

fn failed(error: EngineError) -> ApplyError {
    ApplyError(Box::new(error))
}

impl RangeMachine {
    /// Opens a range at what the engine holds of it.
    ///
    /// # Errors
    /// The engine's, and a record that cannot be decoded.
    pub fn open(
        engine: Arc<dyn Engine>,
        group: GroupId,
    ) -> Result<(Self, Arc<RangeStore>), EngineError> {
        versions::convert(engine.as_ref())?;
        let (snapshot, found) = engine.snapshot_of(group);
        let meta = found
            .map(RangeMeta::decode)
            .transpose()?
            .unwrap_or_else(|| RangeMeta::new(group));
        let attempts = Attempts::read(&snapshot, &meta)?;
        let store = Arc::new(RangeStore::new(Arc::clone(&engine), group, &attempts));
        store.deletions().forget(meta.newest);
        store.schema_writes().forget(meta.newest);
        let machine = Self {
            attempts,
            can_expire: kinds::register_floors(engine.as_ref()),
            engine,
            group,
            // A crash may have cut a walk short.
            trimming: (meta.standing.floor > Timestamp::ZERO).then(Expiry::default),
            meta,
            store: Arc::clone(&store),
            readers: Arc::default(),
            erase_from: None,
            install: None,
            install_step_bytes: INSTALL_STEP_BYTES,
            last_tick: 0,
            upkeep_from: 0,
            has_removed: false,
            failure: None,
            large: Large::new(),
        };
        Ok((machine, store))
    }

    /// As of a linear keyspace.
    pub(crate) fn install_in_steps_of(&mut self, bytes: usize) {
        self.install_step_bytes = bytes;
    }

    /// As of a linear keyspace.
    pub(crate) fn read_keys_with(&mut self, readers: Arc<KeyReaders>) {
        self.readers = readers;
    }

    /// Brings the live rows that entries will change into the caches, several at a time, while reads wait for the disk.
    fn read_ahead(&self, entries: &[Entry], keys_max: usize) {
        if !self.readers.are_slow() {
            return;
        }
        let commands = entries
            .iter()
            .flat_map(|entry| RangeCommand::decode(&entry.payload));
        let changes = commands.flat_map(|(_, command)| match command {
            RangeCommand::Transaction(Op::Write(write)) => write.changes,
            RangeCommand::Transaction(Op::Stage(stage)) => stage.changes,
            _ => Vec::new(),
        });
        let (engine, keys) = (Arc::clone(&self.engine), self.meta.keys());
        let rows = changes
            .take(keys_max)
            .map(|change| keys.with_rest(RANGE_LIVE, &change.key));
        (self.readers).read_all(rows.collect(), move |row: Bytes| drop(engine.get(&row)));
    }

    fn write(&mut self, changes: Changes) -> Result<(), EngineError> {
        self.publish(self.encode(changes)?)
    }

    /// The part of a write that may run on another thread.
    fn encode(&self, changes: Changes) -> Result<Encoded, EngineError> {
        self.store.gaps().apply(&changes, self.meta.index);
        if self.group == MAP_GROUP {
            self.store.journal().add(&changes, self.meta.index);
        }
        changes.encode()
    }

    fn publish(&mut self, rows: Encoded) -> Result<(), EngineError> {
        self.meta.standing.undecided = self.attempts.undecided();
        self.meta.uploads = self.attempts.uploads.encode_states();
        let mark = Some(self.meta.mark(self.group));
        let write = || self.engine.write_encoded(rows, mark);
        self.store.publish(&self.attempts, write)
    }

    /// Gives the right half a mark of its own. A batch has one mark, so it takes three, and a crash may come after each:
    ///
    /// 1. all entries before the split, and rows of parts that fit both halves;
    /// 2. the mark of the right half, which a replay finds and leaves alone;
    /// 3. the mark of the left half, with the caller's batch. The right half begins only once that is durable.
    fn split(&mut self, split: &Split, changes: &mut Changes) -> Result<(), EngineError> {
        self.attempts.cut_at(self.meta.keys(), &split.key, changes);
        self.cut_extents_at(&split.key, changes)?;
        self.write(std::mem::take(changes))?;
        self.attempts.keep_below(&split.key);
        let mut standing = self.meta.standing.divide(split);
        standing.undecided -= self.attempts.undecided();
        let uploads = self.attempts.uploads.split_off(&split.key);
        standing.undecided += uploads.undecided();
        self.meta.split_at = self.meta.index.next();
        self.store.journal().halves.push(split.range);
        let (index, term) = AFTER_SPLIT;
        let right = RangeMeta {
            index,
            term,
            standing,
            split_at: Index::ZERO,
            membership: None,
            uploads: uploads.encode_states(),
            ..self.meta
        };
        if let (_, Some(known)) = self.engine.snapshot_of(split.range) {
            let known = RangeMeta::decode(known)?;
            if known.index > Index::ZERO && known.standing.bounds.start != split.key {
                return Err(damaged(
                    "the right half of a split has the number of another range",
                ));
            }
            // It has this state already, gets another one from a snapshot, or has left this store.
            return Ok(());
        }
        let (changes, mark) = (Changes::new(), Some(right.mark(split.range)));
        changes.write(self.engine.as_ref(), mark)
    }

    /// Carries out the entry behind the applied ones. False when it does nothing.
    fn carry_out(&mut self, op: Op, changes: &mut Changes) -> Result<bool, ApplyError> {
        match op {
            Op::Begin(bounds) if !self.meta.standing.has_begun => {
                let pb::Span { start, end } = bounds;
                self.meta.standing.bounds = Span { start, end };
                self.meta.standing.has_begun = true;
            }
            Op::Begin(_) => {}
            Op::Write(write) => {
                let at = Timestamp(write.timestamp);
                if let (Some(request), Some(first)) = (write.request, write.changes.first()) {
                    let state = RequestState::Done;
                    self.add_request(first.key.clone(), &request, at, state, changes)?;
                }
                self.add_versions(at, &write.changes, changes)
                    .map_err(failed)?;
            }
            Op::Stage(stage) => {
                let request = stage
                    .record
                    .as_ref()
                    .and_then(|record| record.request.as_ref());
                request.map(id_of).transpose()?;
                let at = stage
                    .attempt
                    .as_ref()
                    .map_or(0, |attempt| attempt.timestamp);
                self.add_versions(Timestamp(at), &stage.changes, changes)
                    .map_err(failed)?;
                self.attempts.stage(self.meta.keys(), stage, changes);
            }
            Op::Decide(decide) => {
                let (engine, keys) = (self.engine.as_ref(), self.meta.keys());
                let versions = Versions {
                    engine,
                    keys,
                    changes,
                };
                self.attempts.decide(decide, versions).map_err(failed)?;
            }
            Op::Settle(settle) => {
                let at = Timestamp(settle.timestamp);
                let (engine, keys) = (self.engine.as_ref(), self.meta.keys());
                let versions = Versions {
                    engine,
                    keys,
                    changes,
                };
                (self.attempts.settle(at, settle.committed, versions)).map_err(failed)?;
            }
            Op::Forget(attempt) => {
                self.attempts
                    .forget(self.meta.keys(), &to_attempt(attempt), changes);
            }
            Op::Fail(fail) => {
                let request = fail.request.unwrap_or_default();
                let at = Timestamp(fail.timestamp);
                let state = RequestState::Failed;
                self.add_request(fail.anchor, &request, at, state, changes)?;
            }
            Op::Trim(trim) => {
                let standing = &mut self.meta.standing;
                let floor = Timestamp(trim.floor).min(self.attempts.uploads.floor_max());
                standing.floor = standing.floor.max(floor);
                standing.forgotten = standing.forgotten.max(Timestamp(trim.forgotten));
                self.store.deletions().forget(standing.floor);
                self.trimming.get_or_insert_default();
            }
            Op::Reserve(edge) => self.meta.edge = self.meta.edge.max(Timestamp(edge)),
            Op::Split(split) if !self.meta.standing.may_split(&split.key) => return Ok(false),
            Op::Split(split) => self.split(&to_split(split), changes).map_err(failed)?,
            Op::EndSplit(right) => {
                (self.meta.standing.split).take_if(|open| open.range.0 == right);
            }
        }
        Ok(true)
    }

    /// Removes all rows of an interval's keys. False if the range may still have to serve them.
    ///
    /// It sets `erase_from` if rows are left. The steps need not be atomic: nobody reads these keys, and a replay removes the rest.
    fn erase(
        &mut self,
        span: &Span,
        floor: Timestamp,
        changes: &mut Changes,
    ) -> Result<bool, EngineError> {
        let Standing {
            bounds,
            floor: given_up,
            ..
        } = &self.meta.standing;
        let start = self.erase_from.take().unwrap_or_default();
        let intents = attempts::met(
            &self.attempts.parts,
            &Keys::Span(span.clone()),
            Timestamp::MAX,
        );
        let is_written = !intents.is_empty() || self.attempts.uploads.write_within(span);
        if span.is_empty() || !bounds.covers(span) || *given_up < floor || is_written {
            return Ok(false);
        }
        self.write(std::mem::take(changes))?;
        let (snapshot, mut rows) = (self.engine.snapshot(), Vec::new());
        for table in [RANGE_WRITTEN, RANGE_LIVE, RANGE_PAST] {
            let (from, to) = Rows {
                home: self.meta.keys(),
                bounds: span,
            }
            .of(table);
            let from = from.max(start.clone());
            for pair in snapshot.scan(&from, &to).take(ERASED_ROWS - rows.len()) {
                rows.push((Bytes::copy_from_slice(&pair?.0), Change::Delete));
            }
        }
        self.erase_from = rows.get(ERASED_ROWS - 1).map(|(key, _)| key.clone());
        *changes = rows.into_iter().collect();
        Ok(true)
    }

    /// Whether one scan shows that the engine has no live row for any key of a large write. That is the case in loads.
    fn are_all_new(&self, written: &[pb::Change]) -> Result<bool, EngineError> {
        let [first, .., last] = written else {
            return Ok(false);
        };
        if written.len() < BULK_KEYS_MIN || !written.is_sorted_by(|a, b| a.key < b.key) {
            return Ok(false);
        }
        let (keys, snapshot) = (self.meta.keys(), self.engine.snapshot());
        let from = keys.with_rest(RANGE_LIVE, &first.key);
        let to = keys.with_rest(RANGE_LIVE, &[&last.key, &[0][..]].concat());
        Ok(snapshot.scan(&from, &to).next().transpose()?.is_none())
    }

    fn add_versions(
        &mut self,
        at: Timestamp,
        written: &[pb::Change],
        changes: &mut Changes,
    ) -> Result<(), EngineError> {
        let are_new = self.are_all_new(written)?;
        let bytes = |one: &pb::Change| 2 * one.key.len() + one.value.as_ref().map_or(0, Bytes::len);
        changes.reserve(written.iter().map(bytes).sum::<usize>() + ROW_BYTES * written.len());
        (self.store.schema_writes()).add(written, self.meta.newest.max(at));
        let (engine, keys) = (self.engine.as_ref(), self.meta.keys());
        let mut versions = Versions {
            engine,
            keys,
            changes,
        };
        let is_late = at <= self.meta.newest;
        self.meta.newest = self.meta.newest.max(at);
        let mut lookups = Lookups::new(engine, &self.readers, keys, RANGE_LIVE);
        for (nth, pb::Change { key, value }) in written.iter().enumerate() {
            let value = value.as_deref();
            self.meta.written += (key.len() + 2 + value.map_or(0, <[u8]>::len)) as u64;
            let stored = match are_new {
                true => Stored::Known(None),
                false => lookups.next(&mut written[nth..].iter().map(|one| Some(&one.key[..]))),
            };
            let former = match stored {
                Stored::Unknown => self.readers.here(|| versions.live(key, stored))?,
                Stored::Known(_) => versions.live(key, stored)?,
            };
            let former = former.as_deref().map(Live::decode).transpose()?;
            let may_be_deleted = || is_late && self.store.deletions().may_have(key, at);
            let expires = upload::is_on(upload::Bug::IntentExpiresPredecessor);
            versions.add((key, at, value), former, may_be_deleted, expires)?;
            if value.is_none() {
                self.store.deletions().add(key, self.meta.newest);
            }
            versions.changes.put_with(
                |out| codec::put_written(out, keys, key, at),
                |out| out.extend_from_slice(&[FORMAT]),
            );
        }
        Ok(())
    }

    fn add_request(
        &self,
        anchor: Bytes,
        request: &Request,
        at: Timestamp,
        state: RequestState,
        changes: &mut Changes,
    ) -> Result<(), ApplyError> {
        let (id, hash) = (id_of(request)?, request.hash);
        let row = codec::encode_request(RequestRow { at, hash, state });
        let key = codec::request(self.meta.keys(), &RequestName { anchor, id });
        changes.insert(key, Change::Put(row));
        Ok(())
    }

    fn reclaim(&mut self) {
        if self.has_removed {
            self.has_removed = self.trimming.is_some();
            crate::state::admission::reclaim_if_short(self.engine.as_ref(), !self.has_removed);
        }
    }
}

impl StateMachine for RangeMachine {
    type Output = CommandOutput;

    fn applied(&self) -> Applied {
        self.meta.clone().applied()
    }

    fn durable_index(&self) -> Index {
        let durable = self.engine.durable_index(self.group);
        match self.meta.standing.split {
            // The log keeps an open split, so that members get both halves from it.
            Some(_) if !bug(Bug::SnapshotOverOpenSplit) => {
                durable.min(Index(self.meta.split_at.0 - 1))
            }
            _ => durable,
        }
    }

    fn request_persist(&mut self) {
        if let Err(error) = self.engine.request_persist() {
            // The next write meets the same error and stops the member.
            tracing::error!(%error, "the storage engine cannot persist");
        }
    }

    fn apply(
        &mut self,
        entries: &[Entry],
        membership: Option<&Membership>,
        outputs: &mut Vec<Self::Output>,
    ) -> Result<(), ApplyError> {
        let (before, tasks, mut done) = (outputs.len(), self.large.tasks.take(), Ok(0));
        self.large.job = None;
        while done.is_ok() && outputs.len() - before < entries.len() {
            done = self.apply_some(
                &entries[outputs.len() - before..],
                membership,
                outputs,
                &|| false,
            );
        }
        self.large.tasks = tasks;
        done.map(drop)
    }

    fn pause(&mut self) -> Option<Pause> {
        if self.large.is_working() {
            return Some(Pause::Working);
        }
        self.engine.is_saturated().then_some(Pause::Full)
    }

    fn space_needed(&self) -> u64 {
        crate::state::admission::space_to_flush(self.engine.as_ref())
    }

    fn apply_some(
        &mut self,
        entries: &[Entry],
        membership: Option<&Membership>,
        outputs: &mut Vec<Self::Output>,
        _: &dyn Fn() -> bool,
    ) -> Result<usize, ApplyError> {
        assert!(
            self.install.is_none(),
            "nothing is applied while a snapshot is installed"
        );
        if self.large.job.is_some() {
            let rows = self.finish_large()?;
            outputs.extend(rows.map(|_| Ok(CommandResult::Range(true))));
            return Ok(rows.unwrap_or(0));
        }
        self.read_ahead(entries, self.large.keys_max);
        let (mut batch, shape) = (Batch::default(), (self.meta.split_at, self.meta.seal));
        for entry in entries {
            assert_eq!(
                entry.index,
                self.meta.index.next(),
                "entries are applied in order"
            );
            let mut has_effect = false;
            if entry.kind == EntryKind::Config {
                let membership = membership.expect("a membership comes with each change of it");
                self.meta.membership = Some((entry.index, membership.clone()));
            } else if !entry.payload.is_empty() {
                match self.dispatch(entry, entry.index == entries[0].index, &mut batch)? {
                    Progress::Applied(result) => has_effect = result,
                    Progress::NextCall => break,
                    Progress::InBackground => return Ok(0),
                }
            }
            (self.meta.index, self.meta.term) = (entry.index, entry.term);
            outputs.push(Ok(CommandResult::Range(has_effect)));
        }
        let has_written = batch.has_written || !batch.changes.is_empty();
        let is_told = shape != (self.meta.split_at, self.meta.seal)
            || (self.group == MAP_GROUP && has_written);
        let rows = batch.changes.len() + batch.bulk_rows;
        self.write(batch.changes).map_err(failed)?;
        self.reclaim();
        if is_told {
            self.store.tell();
        }
        Ok(rows)
    }

    fn tick(&mut self, context: TickContext, _: &mut Vec<Bytes>) {
        self.last_tick = context.tick;
        if context.tick < self.upkeep_from {
            return;
        }
        if let Err(error) = self.trim_step() {
            let what = "old versions from a range";
            match damage::postpone(self.engine.as_ref(), error, what, context.tick) {
                Ok(tick) => self.upkeep_from = tick,
                Err(error) => self.failure = Some(error),
            }
        }
    }

    fn roll_back(&mut self, error: &ApplyError, _: &[Entry]) -> Option<CommandOutput> {
        let text = damage::rejection(self.engine.as_ref(), error)?;
        let (written, _) = Self::open(Arc::clone(&self.engine), self.group).ok()?;
        (self.meta, self.attempts) = (written.meta, written.attempts);
        self.store.note_damage(&text);
        // A split may be among the entries that were written.
        self.store.tell();
        Some(Err(crate::Error::Damaged(text)))
    }

    fn take_failure(&mut self) -> Option<ApplyError> {
        self.failure.take().map(failed)
    }

    fn next_deadline(&self) -> Option<u64> {
        let works = self.trimming.is_some();
        works.then_some(self.upkeep_from.max(self.last_tick + 1))
    }
}
