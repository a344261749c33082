//! The state machine of a linear keyspace: the only writer.
//!
//! Raft logs a command and then applies it, through [`StateMachine`]. A lone database computes it first, and logs it only if it succeeds: see
//! `compute.rs`. Both run the same [`Writer`], except for the simplest commits of a lone database: see `blind.rs`.

mod blind;
mod compute;
mod large;
mod maps;
mod snapshots;

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use flotilla_machine::Membership;
use flotilla_machine::{Applied, ApplyError, Pause, StateMachine, TickContext};
use flotilla_machine::{InlineTasks, Tasks};
use flotilla_machine::{Origin, Outcomes};
use raft_log::{Entry, Index};

pub use self::blind::BlindCommit;
use self::compute::Computed;
use self::large::Large;
use self::maps::Inlining;
use super::admission::reclaim_if_short;
use super::batch::Batch;
use super::canonical;
use super::codec::{Keys, Meta, Past, damaged};
use super::damage;
use super::expiry::Expiry;
use super::install::{Install, Sweep};
use super::job::Ready;
use super::kinds;
use super::log_entry::{Content, Decoded, Proposed};
use super::options::KvOptions;
use super::prepared::{Prepared, is_plain};
use super::retention::{SaveSchedule, Scheduled, Trimmer, skips_events};
use super::size;
use super::snapshot::Generation;
use super::spill::KEY_COST;
use super::state_check::{CheckSink, StateCut};
use super::store::Store;
use super::tables::Tables;
use super::types::{CommandOutput, CommandResult, Sinks};
use crate::auth::TokenSink;
use crate::key_readers::KeyReaders;
use crate::mvcc::cache::ahead::read_ahead;
use crate::mvcc::compact::Compactor;
use crate::mvcc::read::Fail;
use crate::mvcc::write::{Spare, Writer, Written, recycle};
use crate::state::tables::table::Audience;
use crate::testing::{Bug, bug};
use crate::upkeep::AutoCompaction;
use flotilla_engine::lsm::BulkRead;
use flotilla_engine::{Engine, EngineError};
use flotilla_proto::command::KeyspaceKind;

/// Bytes of a snapshot that one step of an install writes, about: a few milliseconds.
pub(crate) const INSTALL_STEP_BYTES: usize = 1 << 20;

/// The buffer of a batch starts with at most this size.
const ROOM_BYTES_MAX: usize = 1 << 20;
/// What a small put makes beside what it brings.
const ROOM_BYTES_EACH: usize = 192;
/// After a forgetting deletion of this cost, the free space is measured.
const MEASURED_DELETION_COST: usize = 64 * KEY_COST;
/// The most removals of a compaction step that has to keep up with writes.
const COMPACTION_STEP_MAX: usize = 8_192;

/// Applies commands to one linear keyspace.
pub struct LinearMachine {
    engine: Arc<dyn Engine>,
    options: KvOptions,
    keys: Keys,
    audience: Audience,
    meta: Meta,
    tables: Tables,
    outcomes: Option<Arc<Outcomes<CommandOutput>>>,
    checks: Option<Arc<dyn CheckSink>>,
    readers: Arc<KeyReaders>,
    /// The batch of the next entries, while they are not durable yet.
    prepared: Option<Prepared>,
    /// The batch between [`Self::compute`] and [`Self::publish`].
    computed: Option<Computed>,
    /// The ticks that an earlier driver has counted.
    tick_base: u64,
    trimmer: Trimmer,
    /// The keys that have changed since the last step of a running compaction. The next step is at least as large.
    compaction_debt: usize,
    compactor: Option<Compactor>,
    /// See [`Self::count_bytes`].
    counts_bytes: bool,
    inlining: Inlining,
    install: Option<Install>,
    install_step_bytes: usize,
    sweep: Option<Sweep>,
    /// Generations that were replaced and that somebody may still read.
    replaced: Vec<Generation>,
    tasks: Arc<dyn Tasks>,
    large: Large,
    last_tick: u64,
    spare: Spare,
    /// The write lock kept the lessor from proposing in the last tick.
    is_expiry_refused: bool,
    /// The tick from which on history is compacted and replaced states are removed.
    upkeep_from: u64,
    failure: Option<EngineError>,
}

impl fmt::Debug for LinearMachine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LinearMachine")
            .field("group", &self.options.group)
            .field("meta", &self.meta)
            .finish_non_exhaustive()
    }
}

impl LinearMachine {
    /// Compacts history on a schedule. `saved` is the last line that `save` has received in an earlier run.
    pub fn compact_on_schedule(
        &mut self,
        what: AutoCompaction,
        saved: Option<&str>,
        save: SaveSchedule,
    ) {
        let is_on = what != AutoCompaction::Off;
        self.trimmer.scheduled = is_on.then(|| Box::new(Scheduled::new(what, saved, save)));
    }

    /// Applies the retention after the first write, for a caller that never names a [`Cause`](super::retention::Cause).
    pub fn trim_backlog(&mut self) {
        self.trimmer.has_backlog = true;
    }

    /// Opens the keyspace of a group at what the engine holds of it, and tells the lessor of each lease.
    ///
    /// # Errors
    /// The engine's, a record that cannot be decoded, and a keyspace of another kind.
    pub fn open(
        kind: KeyspaceKind,
        engine: Arc<dyn Engine>,
        options: KvOptions,
        sinks: Sinks,
    ) -> Result<(Self, Arc<Store>), EngineError> {
        let mut keys = Keys {
            group: options.group,
            generation: 0,
        };
        let (_, record) = engine.snapshot_of(options.group);
        let meta = record.map(Meta::decode).transpose()?;
        let mut meta = meta.unwrap_or_else(|| Meta::new(kind));
        keys.generation = meta.generation;
        if meta.kind() != kind {
            return Err(damaged("the keyspace is of a different kind"));
        }
        canonical::convert(engine.as_ref(), keys)?;
        let snapshot = engine.snapshot();
        // Otherwise a blind write may have dropped the count.
        if meta.bytes.is_none() && !meta.has_inline_maps {
            meta.bytes = Some(size::walk(&snapshot, keys, meta.expired())?);
        }
        if kind == KeyspaceKind::Etcd && kinds::register_floors(engine.as_ref()) {
            meta.expiry.get_or_insert(Expiry::after(meta.revision));
        }
        let mut tables = Tables::default();
        tables.load(&snapshot, keys, &meta)?;
        let sweep = Sweep::if_needed(&engine, keys)?;
        let store = Arc::new(Store::new(Arc::clone(&engine), &options, keys, &meta));
        let audience = Audience {
            store: Arc::clone(&store),
            sinks,
            tokens: None,
        };
        tables.publish(&audience, meta.index);
        let mut machine = Self {
            engine,
            options,
            keys,
            audience,
            meta,
            tables,
            outcomes: None,
            checks: None,
            readers: Arc::default(),
            prepared: None,
            computed: None,
            tick_base: 0,
            trimmer: Trimmer::default(),
            compaction_debt: 0,
            compactor: None,
            counts_bytes: false,
            inlining: Inlining::Unasked,
            install: None,
            install_step_bytes: INSTALL_STEP_BYTES,
            sweep,
            replaced: Vec::new(),
            tasks: Arc::new(InlineTasks),
            large: Large::new(),
            last_tick: 0,
            spare: Spare::default(),
            is_expiry_refused: false,
            upkeep_from: 0,
            failure: None,
        };
        machine.schedule();
        Ok((machine, store))
    }

    /// Makes [`Store::bytes`] exact from now on, for a quota or a server: no write is blind any more. If one was, this reads all rows.
    ///
    /// # Errors
    /// The engine's. After damage in a table the size only stays unknown.
    pub fn count_bytes(&mut self) -> Result<(), EngineError> {
        self.counts_bytes = true;
        if self.meta.bytes.is_none() {
            let _bulk = BulkRead::start();
            match size::walk(&self.engine.snapshot(), self.keys, self.meta.expired()) {
                Err(error) if error.is_table_damage() => {
                    tracing::warn!(%error, "cannot count the bytes of a keyspace; the size of the engine's files counts instead");
                }
                bytes => self.meta.bytes = Some(bytes?),
            }
            self.audience.store.publish(&self.meta);
        }
        Ok(())
    }

    /// Names who hears what became of forwarded commands.
    pub fn report_forwarded(&mut self, outcomes: Arc<Outcomes<CommandOutput>>) {
        self.outcomes = Some(outcomes);
    }

    /// Names who remembers tokens; nobody does unless this is called.
    pub fn tell_tokens(&mut self, tokens: Arc<dyn TokenSink>) {
        self.audience.tokens = Some(tokens);
    }

    /// Names who gets a cut of the state when an entry asks for one; nobody does unless this is called.
    pub fn check_state(&mut self, checks: Arc<dyn CheckSink>) {
        self.checks = Some(checks);
    }

    /// Names who reads keys of several entries at a time while that waits for the disk; unless this is called, they are read one
    /// by one.
    pub fn read_keys_with(&mut self, readers: Arc<KeyReaders>) {
        self.readers = readers;
    }

    /// Lets a step of an install write about so many bytes; 1 MiB unless this is called.
    pub fn install_in_steps_of(&mut self, bytes: usize) {
        self.install_step_bytes = bytes;
    }

    /// Names who gives space back after a snapshot was installed, inline if nobody is named; and who makes counts of keys, of
    /// which there are none if nobody is.
    pub fn run_tasks_on(&mut self, tasks: Arc<dyn Tasks>) {
        self.audience.store.count_on(Arc::clone(&tasks));
        self.tasks = tasks;
    }

    /// Precedes the move to a driver whose ticks start at zero.
    pub fn restart_ticks(&mut self) {
        self.tick_base = self.last_tick;
    }

    /// Starts the walk to the floor, if it was not finished.
    fn schedule(&mut self) {
        // A job finishes the walk that it belongs to first.
        if self.meta.compact > self.meta.compact_finished && self.large.compaction.is_none() {
            self.compactor = Some(Compactor::new(&self.meta, self.compactor.as_ref()));
        }
    }

    /// One bounded step of history compaction. One that fails has removed nothing, and can be repeated.
    fn compact_step(&mut self) -> Result<(), EngineError> {
        let Some(mut compactor) = self.compactor.take() else {
            return Ok(());
        };
        let (next, meta) = (compactor.next, self.meta.clone());
        let removed = self.remove_history(&mut compactor);
        if removed.is_err() {
            compactor.next = next;
            self.meta = meta;
        } else if let Some(prepared) = &mut self.prepared {
            prepared.follow_compaction(&meta, &self.meta);
        }
        match removed {
            Ok(true) => self.schedule(),
            _ => self.compactor = Some(compactor),
        }
        removed.map(drop)
    }

    /// True at the end of the walk.
    fn remove_history(&mut self, compactor: &mut Compactor) -> Result<bool, EngineError> {
        let expiring = self.meta.expiry;
        let (step, rows) = if compactor.is_at_large {
            match self.compact_large(compactor, expiring)? {
                Some(done) => done,
                None => return Ok(false),
            }
        } else {
            let debt = std::mem::take(&mut self.compaction_debt).clamp(1, COMPACTION_STEP_MAX);
            let (snapshot, least) = (
                self.engine.snapshot(),
                self.options.compaction_step.max(debt),
            );
            let mut step = compactor.step(&snapshot, self.keys, least, expiring, None)?;
            let rows = Ready::Memory(std::mem::take(&mut step.changes));
            (step, rows)
        };
        if let Some(expiry) = &mut self.meta.expiry {
            expiry.floor = expiry.floor.max(step.expired);
        }
        if step.finished {
            self.meta.compact_finished = self.meta.compact_finished.max(compactor.floor);
            if compactor.drops_floor && compactor.floor == self.meta.revision {
                self.meta.past = Past::Gone;
            }
        }
        self.meta.shrink(step.bytes);
        rows.write(self.engine.as_ref(), self.meta.mark(self.options.group))?;
        reclaim_if_short(self.engine.as_ref(), step.finished);
        self.audience.store.publish(&self.meta);
        Ok(step.finished)
    }

    fn read_ahead(&self, entries: &[Decoded]) {
        read_ahead(
            entries,
            &self.readers,
            &self.engine,
            self.keys,
            self.meta.consul,
        );
    }

    /// Computes the batch of entries that change nothing but keys. An error is left for [`StateMachine::apply`] to meet again.
    fn try_prepare(&mut self, entries: &[Entry]) -> Option<Prepared> {
        // The log has a copy of each while it writes them.
        if entries.last()?.payload.len() > self.large.limits.batch {
            return None;
        }
        let decoded = decode(entries).ok()?;
        // Such a batch could not follow a step of the compaction, whose floor it moves.
        let forgets = |entry: &Decoded| matches!(&entry.content, Content::Command(command) if command.forgets);
        if !decoded.iter().all(is_plain) || decoded.iter().any(forgets) {
            return None;
        }
        self.read_ahead(&decoded);
        let mut outputs = Vec::with_capacity(entries.len());
        let (written, _) = self
            .execute(&mut decoded.into_iter(), None, &mut outputs, true)
            .ok()?;
        Prepared::new(&self.meta, written, outputs, self.options.group)
    }

    /// Starts a batch whose keys and records will take about `room` bytes.
    #[inline(always)]
    fn writer(&mut self, room: usize, is_prepared: bool) -> Writer<'_> {
        let (engine, meta) = (self.engine.as_ref(), self.meta.clone());
        let mut batch = Batch::new(engine, &self.readers, self.keys, meta, &self.large.limits);
        (batch.is_prepared, batch.counts_bytes) = (is_prepared, self.counts_bytes);
        Writer::new(
            batch,
            &mut self.tables,
            &self.audience.store,
            (room, &mut self.spare),
        )
    }

    /// Executes entries in one engine batch, up to the first that asks for a cut of the state, or as many as its budget allows. It also
    /// returns the places of outputs that other members asked for.
    fn execute(
        &mut self,
        entries: &mut std::vec::IntoIter<Decoded>,
        membership: Option<&Membership>,
        outputs: &mut Vec<CommandOutput>,
        is_prepared: bool,
    ) -> Result<(Written, Vec<(Origin, usize)>), ApplyError> {
        let bytes = entries.as_slice().iter().map(|entry| entry.bytes);
        let mut writer = self.writer(room_bytes(bytes), is_prepared);
        let mut forwarded = Vec::new();
        for entry in entries {
            let Some((output, origin)) = apply_if_fits(&mut writer, entry, membership)? else {
                break;
            };
            forwarded.extend(origin.map(|origin| (origin, outputs.len())));
            outputs.push(output);
            if writer.batch.is_cut {
                break;
            }
        }
        Ok((writer.finish(), forwarded))
    }

    /// Applies entries until one does not fit into its batch. Returns their cost. If it applies none, the first is large.
    fn apply_small(
        &mut self,
        mut entries: &[Entry],
        membership: Option<&Membership>,
        outputs: &mut Vec<CommandOutput>,
    ) -> Result<usize, ApplyError> {
        assert!(
            self.install.is_none(),
            "nothing is applied while a snapshot is installed"
        );
        let mut cost = 0;
        if let Some(prepared) = self.prepared.take()
            && let Some(rest) = prepared.entries_after(&self.meta, entries)
        {
            let written = prepared
                .write(self.engine.as_ref(), outputs)
                .map_err(failed)?;
            cost = written.cost;
            self.commit(written, &[], outputs).map_err(failed)?;
            entries = rest;
        }
        if entries.is_empty() {
            return Ok(cost);
        }
        let mut rest = decode(entries)?.into_iter();
        self.read_ahead(rest.as_slice());
        while !rest.as_slice().is_empty() && cost <= self.large.limits.batch {
            let (written, forwarded) = self.execute(&mut rest, membership, outputs, false)?;
            cost += written.cost;
            if written.meta.index == self.meta.index {
                break;
            }
            let mark = Some(written.meta.mark(self.options.group));
            (written.changes.write(self.engine.as_ref(), mark)).map_err(failed)?;
            self.commit(written, &forwarded, outputs).map_err(failed)?;
        }
        Ok(cost)
    }

    /// Follows deletions of this cost that keep no history. If the disk is short of space, the engine frees theirs at once.
    fn reclaim_after_deletions(&self, cost: usize) {
        if self.engine.out_of_space() {
            // As at the end of a compaction.
            let _ = self.engine.request_reclaim();
        } else if cost >= MEASURED_DELETION_COST {
            reclaim_if_short(self.engine.as_ref(), true);
        }
    }

    /// Tells everybody of a batch that is visible.
    fn commit(
        &mut self,
        written: Written,
        forwarded: &[(Origin, usize)],
        outputs: &[CommandOutput],
    ) -> Result<(), EngineError> {
        let Written {
            meta,
            changes,
            is_cut,
            notes,
            revisions,
            superseded,
            history_bytes,
            has_parts,
            forgot,
            cost: _,
            compacted,
            counted,
        } = written;
        self.trimmer.added += history_bytes;
        if self.compactor.is_some() {
            self.compaction_debt += revisions.iter().map(|one| one.events.len()).sum::<usize>();
        }
        self.audience.store.counters().add_all(&counted);
        // Where history is kept, compaction gives the space back.
        let dropped = forgot.unwrap_or(0);
        let shrinks = dropped > 0 || (meta.consul.is_some() && meta.bytes < self.meta.bytes);
        let first = self.meta.revision + 1;
        self.meta = meta;
        let (store, engine) = (&self.audience.store, &self.engine);
        if shrinks {
            self.reclaim_after_deletions(dropped);
        }
        let (index, counting) = (self.meta.index, store.counting());
        match has_parts || forgot.is_some() {
            true => counting.forget(),
            false => counting.applied(index, &revisions, &notes, self.keys, || engine.snapshot()),
        }
        if let Some(outcomes) = &self.outcomes {
            for (origin, output) in forwarded {
                outcomes.applied(self.options.group, origin, &outputs[*output]);
            }
        }
        if self.tables.lock.has_garbage {
            self.sweep_drafts();
        }
        let store = &self.audience.store;
        // Before the events, so that nobody is sent one that came after the permission was lost.
        self.tables.publish(&self.audience, index);
        self.forget_backlog();
        store.publish(&self.meta);
        let events = &self.audience.sinks.events;
        if forgot.is_some() || skips_events(store, &**events) {
            events.jumped(self.meta.revision);
        } else if has_parts {
            self.publish_spilled(first)?;
        } else if !revisions.is_empty() {
            events.publish(&revisions);
        }
        if let Some(floor) = compacted {
            events.compacted(floor);
            self.schedule();
        }
        if let (true, Some(checks)) = (is_cut, &self.checks) {
            checks.cut(StateCut::open(&self.audience.store)?);
        }
        // A computed batch has returned its buffer already.
        if !changes.is_empty() {
            self.spare.changes = changes.recycle();
        }
        self.spare.notes = recycle(notes);
        self.spare.revisions = recycle(revisions);
        self.spare.superseded = recycle(superseded);
        Ok(())
    }
}

fn failed(error: EngineError) -> ApplyError {
    ApplyError(Box::new(error))
}

fn decode(entries: &[Entry]) -> Result<Vec<Decoded>, ApplyError> {
    let mut decoded = Vec::with_capacity(entries.len());
    for entry in entries {
        decoded.push(Decoded::of(entry)?);
    }
    Ok(decoded)
}

/// About what entries of these lengths take for the keys and records of their changes.
fn room_bytes(payloads: impl Iterator<Item = usize>) -> usize {
    let bytes = payloads.map(|bytes| 3 * bytes + ROOM_BYTES_EACH);
    bytes.sum::<usize>().min(ROOM_BYTES_MAX)
}

/// Adds the next entry to a batch. `None` if it exceeds the budget, and has changed nothing.
#[inline(always)]
fn apply_if_fits(
    writer: &mut Writer<'_>,
    entry: Decoded,
    membership: Option<&Membership>,
) -> Result<Option<(CommandOutput, Option<Origin>)>, ApplyError> {
    let before = (writer.batch.meta.index, writer.batch.meta.term);
    assert_eq!(entry.index, before.0.next(), "entries are applied in order");
    let mut duplicates = None;
    if let Content::Command(command) = &entry.content {
        if !writer.charge(&command.action, command.caller.as_ref()) {
            return Ok(None);
        }
        // Consul's commands may exceed the budget while they run.
        if command.origin.is_some() && writer.tables.consul.is_kept() {
            duplicates = Some(writer.tables.duplicates.clone());
        }
    }
    (writer.batch.meta.index, writer.batch.meta.term) = (entry.index, entry.term);
    let applied = apply_entry(writer, entry, membership);
    if writer.batch.is_exceeded.get() {
        (writer.batch.meta.index, writer.batch.meta.term) = before;
        if let Some(duplicates) = duplicates {
            writer.tables.duplicates = duplicates;
        }
        return Ok(None);
    }
    applied.map(Some)
}

/// The output of an entry, and who forwarded it, when somebody did and it took effect.
fn apply_entry(
    writer: &mut Writer<'_>,
    entry: Decoded,
    membership: Option<&Membership>,
) -> Result<(CommandOutput, Option<Origin>), ApplyError> {
    let nothing = (Ok(CommandResult::None), None);
    let Proposed {
        origin,
        caller,
        forgets,
        action,
    } = match entry.content {
        Content::Nothing => {
            if bug(Bug::LeaderForgetsDelays) {
                let ended = (writer.tables).end_delays(entry.index, &mut writer.batch);
                ended.map_err(|error| ApplyError(format!("{error:?}").into()))?;
            }
            return Ok(nothing);
        }
        Content::Members(change) => {
            let membership = membership.expect("a membership comes with each change of it");
            let batch = &mut writer.batch;
            (writer.tables).change_members(&change, membership, entry.index, batch);
            return Ok(nothing);
        }
        Content::Command(command) => command,
    };
    if let Some(origin) = origin {
        let members = writer.batch.meta.membership.as_ref();
        let members = members.map(|(_, members)| members);
        let admitted = writer.tables.duplicates.admit(&origin, members);
        if !admitted && !bug(Bug::ForgetDuplicates) {
            return Ok(nothing);
        }
    }
    writer.start_command(forgets && action.can_forget());
    if bug(Bug::ApplyTwice) {
        drop(writer.execute(action.clone(), caller.as_ref(), entry.index));
    }
    match writer.execute(action, caller.as_ref(), entry.index) {
        Ok(result) => Ok((Ok(result), origin)),
        Err(Fail::Api(error)) => Ok((Err(error), origin)),
        Err(Fail::Engine(error)) => Err(ApplyError(Box::new(error))),
    }
}

impl StateMachine for LinearMachine {
    type Output = CommandOutput;

    fn applied(&self) -> Applied {
        Applied {
            index: self.meta.index,
            term: self.meta.term,
            membership: self.meta.membership.clone(),
        }
    }

    fn durable_index(&self) -> Index {
        self.engine.durable_index(self.options.group)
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
        self.large.command = None;
        let mut entries = entries;
        while let Some(first) = entries.first() {
            let before = outputs.len();
            self.apply_small(entries, membership, outputs)?;
            if outputs.len() == before {
                outputs.push(self.apply_large_now(first).map_err(failed)?);
            }
            entries = &entries[outputs.len() - before..];
        }
        Ok(())
    }

    fn apply_some(
        &mut self,
        entries: &[Entry],
        membership: Option<&Membership>,
        outputs: &mut Vec<Self::Output>,
        is_alone: &dyn Fn() -> bool,
    ) -> Result<usize, ApplyError> {
        let (before, mut cost) = (outputs.len(), 0);
        if self.large.command.is_none() {
            cost = self.apply_small(entries, membership, outputs)?;
        }
        if let Some(first) = entries.first().filter(|_| outputs.len() == before) {
            outputs.extend(self.apply_large(first, is_alone()).map_err(failed)?);
        }
        Ok(cost / KEY_COST + outputs.len() - before)
    }

    fn pause(&mut self) -> Option<Pause> {
        let is_full = self.engine.is_saturated();
        self.poll_large().or(is_full.then_some(Pause::Full))
    }

    fn space_needed(&self) -> u64 {
        self.large.space_needed(&self.audience.store)
    }

    fn abandon(&mut self) -> Option<CommandOutput> {
        Some(Err(self.large.abandon(&self.audience.store)))
    }

    fn preview(&mut self, entries: &[Entry]) -> bool {
        self.note_backlog(entries)
    }

    fn prepare(&mut self, entries: &[Entry]) {
        // Upkeep changes the state between entries.
        let is_quiet = self.sweep.is_none() && self.install.is_none();
        if is_quiet && self.prepared.is_none() && self.meta.consul.is_none() {
            self.prepared = self.try_prepare(entries);
        }
    }

    fn tick(&mut self, context: TickContext, proposals: &mut Vec<Bytes>) {
        let context = TickContext {
            tick: context.tick + self.tick_base,
            ..context
        };
        let may_write = self.large.tick(self.last_tick, context.tick);
        self.last_tick = context.tick;
        // A commit is known before it is applied: until an entry of its own term is, there may be renewals and
        // expiries of earlier leaders that the lessor has not heard of.
        let leading = context.leading.filter(|term| *term == self.meta.term);
        let for_leases = TickContext {
            leading,
            tick: context.tick - self.large.lease_lag,
        };
        let (lock, mut is_refused) = (self.audience.store.write_lock(), false);
        (self.audience.sinks.leases).tick_if(for_leases, proposals, &mut || {
            is_refused = !lock.allow_expiry();
            !is_refused
        });
        if std::mem::replace(&mut self.is_expiry_refused, is_refused) && !is_refused {
            lock.forget_expiry();
        }
        let (store, events) = (&self.audience.store, &*self.audience.sinks.events);
        proposals.extend(
            self.trimmer
                .tick(context.tick, leading.is_some(), store, events),
        );
        if context.tick < self.upkeep_from || !may_write {
            return;
        }
        if let Err(error) = self
            .compact_step()
            .and_then(|()| self.sweep_step())
            .and_then(|()| self.inlining_step())
        {
            let what = "compacted history or a replaced state";
            match damage::postpone(self.engine.as_ref(), error, what, context.tick) {
                Ok(tick) => self.upkeep_from = tick,
                Err(error) => self.failure = Some(error),
            }
        }
    }

    fn roll_back(&mut self, error: &ApplyError, entries: &[Entry]) -> Option<CommandOutput> {
        let text = damage::rejection(self.engine.as_ref(), error)?;
        (self
            .tables
            .roll_back(&decode(entries).ok()?, &self.audience.store))
        .ok()?;
        Some(Err(crate::Error::Damaged(text)))
    }

    fn take_failure(&mut self) -> Option<ApplyError> {
        let error = self.failure.take()?;
        Some(ApplyError(Box::new(error)))
    }

    fn next_deadline(&self) -> Option<u64> {
        if self.is_expiry_refused {
            return Some(self.last_tick + 1 - self.tick_base);
        }
        let lease = self.audience.sinks.leases.next_deadline();
        let lease = lease.map(|at| at.saturating_add(self.large.lease_lag));
        let works = self.compactor.is_some() || self.sweep.is_some() || self.inlining.is_running();
        let next = works.then_some(self.upkeep_from.max(self.last_tick + 1));
        let trim = self
            .trimmer
            .deadline(&self.audience.store, &*self.audience.sinks.events);
        let trim = trim.map(|due| due.max(self.last_tick + 1));
        let first = lease.into_iter().chain(next).chain(trim).min();
        first.map(|tick| tick.saturating_sub(self.tick_base))
    }
}
