//! Commands that touch too many keys for the host thread, and the compaction of their revisions.
//!
//! A [`Job`] executes such a command with the ordinary [`Writer`], on a copy of the tables in memory. The keyspace's later entries and its
//! upkeep wait meanwhile, so the state that the job reads does not change. Reads, heartbeats and other groups continue.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use flotilla_machine::Origin;
use flotilla_machine::Tasks;
use flotilla_machine::{ApplyError, Pause};
use raft_log::Entry;

use super::{LinearMachine, ROOM_BYTES_MAX, apply_entry};
use crate::Error;
use crate::mvcc::compact::{Compactor, Step};
use crate::mvcc::write::{Writer, Written};
use crate::state::admission::space_to_flush;
use crate::state::batch::Batch;
use crate::state::damage::UPKEEP_PAUSE;
use crate::state::expiry::Expiry;
use crate::state::job::{self, Job, Ready, Work};
use crate::state::log_entry::Decoded;
use crate::state::spill::{KEY_COST, Limits};
use crate::state::store::Store;
use crate::state::tables::Tables;
use crate::state::types::CommandOutput;
use flotilla_engine::{EngineError, Trouble};

/// Ticks after a failure at which callers stop waiting. Until then, the engine's reserve may provide the space.
pub(super) const STARVED_TICKS: u64 = 300;
/// Members of earlier releases make renewals wait behind a large command, so the clock of leases stops once it has taken this many ticks.
const LEASE_GRACE_TICKS: u64 = 20;

/// The result of a large command.
pub(super) struct Executed {
    pub(super) written: Written,
    tables: Tables,
    pub(super) output: CommandOutput,
    origin: Option<Origin>,
}

pub(super) struct Large {
    pub(super) limits: Limits,
    tasks: Arc<dyn Tasks>,
    /// For the entry after the applied one.
    pub(super) command: Option<Box<Job<Executed>>>,
    pub(super) compaction: Option<Box<Job<(Compactor, Step)>>>,
    /// Ticks by which the clock of leases lags.
    pub(super) lease_lag: u64,
    /// The payload of `command`, until its need of disk space is measured.
    unmeasured: Option<Bytes>,
    needed: Arc<OnceLock<u64>>,
    /// The lessor has a backlog.
    has_previewed: AtomicBool,
}

impl Large {
    pub(super) fn new() -> Self {
        Self {
            limits: Limits::default(),
            tasks: Arc::new(flotilla_machine::InlineTasks),
            command: None,
            compaction: None,
            lease_lag: 0,
            unmeasured: None,
            needed: Arc::default(),
            has_previewed: AtomicBool::new(false),
        }
    }

    /// Until the command is measured, this takes it for a deletion of all keys.
    pub(super) fn space_needed(&self, store: &Store) -> u64 {
        let needed = self.needed.get().copied().unwrap_or(3 * store.bytes());
        space_to_flush(store.engine()) + self.command.as_ref().map_or(0, |_| needed)
    }

    /// Drops the job of a command that does not fit, and returns the error for its caller.
    pub(super) fn abandon(&mut self, store: &Store) -> Error {
        let megabytes = self.space_needed(store).div_ceil(1 << 20);
        (self.command, self.unmeasured) = (None, None);
        tracing::warn!(megabytes, "rejected a large command for lack of disk space");
        Error::Full(format!(
            "not enough disk space for this command, so nothing was changed; free about {megabytes} MiB, or write and delete in parts"
        ))
    }

    /// Notes that time has passed. False while the state must not change.
    pub(super) fn tick(&mut self, before: u64, now: u64) -> bool {
        let Some(job) = &self.command else {
            return true;
        };
        self.lease_lag += now.saturating_sub(before.max(job.started_at + LEASE_GRACE_TICKS));
        job.is_waiting()
    }
}

fn engine_error(ApplyError(error): ApplyError) -> EngineError {
    error.downcast().map_or_else(
        |source| EngineError {
            context: "apply a large command".to_owned(),
            source,
        },
        |error| *error,
    )
}

impl LinearMachine {
    /// Sets where large commands run; inline unless this is called.
    pub fn run_large_on(&mut self, tasks: Arc<dyn Tasks>) {
        self.large.tasks = tasks;
    }

    /// For simulators: a command with more keys is large, and spills.
    pub fn limit_batches(&mut self, keys: usize) {
        (self.large.limits.batch, self.large.limits.spill) = (keys * KEY_COST, keys * KEY_COST);
    }

    /// Shows entries that wait to the lessor; false if it keeps no backlog.
    pub(super) fn note_backlog(&self, entries: &[Entry]) -> bool {
        let backlog = self.audience.sinks.leases.backlog();
        self.large.has_previewed.store(backlog.is_some(), Relaxed);
        (backlog.inspect(|backlog| backlog.add(entries, &self.audience.store))).is_some()
    }

    /// Follows each change of the applied index.
    #[inline]
    pub(super) fn forget_backlog(&self) {
        if self.large.has_previewed.load(Relaxed)
            && let Some(backlog) = self.audience.sinks.leases.backlog()
        {
            self.large.has_previewed.store(false, Relaxed);
            backlog.clear();
        }
    }

    #[cfg(test)]
    pub(crate) fn set_limits(&mut self, limits: Limits) {
        self.large.limits = limits;
    }

    /// Why the entry after the applied one has to wait, if it is large.
    pub(super) fn poll_large(&mut self) -> Option<Pause> {
        let (job, now) = (self.large.command.as_mut()?, self.last_tick);
        job.poll(now, self.engine.as_ref());
        if job.is_done() {
            // The host is about to read the entry again.
            self.large.unmeasured = None;
        }
        if let Some(payload) = self.large.unmeasured.take_if(|_| job.lacks_space) {
            let (store, needed) = (
                Arc::clone(&self.audience.store),
                Arc::clone(&self.large.needed),
            );
            let measure = move || {
                if let Some(bytes) = store.space_for(payload) {
                    needed.get_or_init(|| bytes);
                }
            };
            // Without a measurement the error names an upper bound.
            drop(self.large.tasks.run(Box::new(measure)));
        }
        match job.failed_at {
            _ if job.is_due() || job.is_done() => None,
            Some(at) if job.lacks_space && now >= at + STARVED_TICKS => Some(Pause::Starved),
            _ => Some(Pause::Working),
        }
    }

    fn work(&self, entry: &Entry, is_first_try: bool) -> Box<Work<Executed>> {
        let (engine, readers) = (Arc::clone(&self.engine), Arc::clone(&self.readers));
        let (store, tables) = (Arc::clone(&self.audience.store), self.tables.clone());
        let (entry, keys, limits) = (entry.clone(), self.keys, self.large.limits);
        let (meta, counts_bytes) = (self.meta.clone(), self.counts_bytes);
        // Retries have no limit, so callers do not wait for them.
        let active = is_first_try.then(|| store.large_writes.start());
        Box::new(move |spill| {
            let _until_dropped = &active;
            let mut tables = tables.clone();
            let mut batch = Batch::new(engine.as_ref(), &readers, keys, meta.clone(), &limits);
            (batch.spill, batch.counts_bytes) = (Some(spill), counts_bytes);
            let mut writer = Writer::new(
                batch,
                &mut tables,
                &store,
                (ROOM_BYTES_MAX, &mut Default::default()),
            );
            (writer.batch.meta.index, writer.batch.meta.term) = (entry.index, entry.term);
            let applied = Decoded::of(&entry).and_then(|one| apply_entry(&mut writer, one, None));
            let (output, origin) = applied.map_err(engine_error)?;
            let mut written = writer.finish();
            let changes = std::mem::take(&mut written.changes).into_map();
            let executed = Executed {
                written,
                tables,
                output,
                origin,
            };
            Ok((executed, changes))
        })
    }

    /// Applies a large entry on this thread.
    pub(super) fn apply_large_now(&mut self, entry: &Entry) -> Result<CommandOutput, EngineError> {
        let (work, limits) = (self.work(entry, true), self.large.limits);
        let done = job::run(self.engine.as_ref(), limits, None, Arc::default(), &*work);
        let (executed, rows) = done.map_err(|(error, _)| error)?;
        self.commit_large(executed, rows, true)
    }

    /// Starts the job of a large entry, or commits its result. None while there is no result.
    pub(super) fn apply_large(
        &mut self,
        entry: &Entry,
        is_alone: bool,
    ) -> Result<Option<CommandOutput>, EngineError> {
        let done = self.advance_large(entry)?;
        (done.map(|(executed, rows)| self.commit_large(executed, rows, is_alone))).transpose()
    }

    /// Starts or repeats the job of a large entry if that is due, and takes its result.
    pub(super) fn advance_large(
        &mut self,
        entry: &Entry,
    ) -> Result<Option<(Executed, Ready)>, EngineError> {
        let now = self.last_tick;
        if self.large.command.is_none() {
            (self.large.unmeasured, self.large.needed) =
                (Some(entry.payload.clone()), Arc::default());
        }
        let mut job = self.large.command.take().unwrap_or_else(|| Job::new(now));
        if job.is_due() {
            let on = (self.large.tasks.as_ref(), &self.engine);
            let work = self.work(entry, job.failed_at.is_none());
            job.start(now, on, self.large.limits, work);
        }
        let done = job.take()?;
        self.large.command = done.is_none().then_some(job);
        Ok(done)
    }

    pub(super) fn commit_large(
        &mut self,
        executed: Executed,
        rows: Ready,
        is_alone: bool,
    ) -> Result<CommandOutput, EngineError> {
        let is_staged = matches!(rows, Ready::Staged(_));
        let mark = executed.written.meta.mark(self.options.group);
        rows.write(self.engine.as_ref(), mark)?;
        if is_staged && is_alone {
            // A replay could lack the space, and no other member would serve meanwhile. The job has just flushed the memtables, so this
            // costs little more than a commit of the manifest.
            match self.engine.try_persist() {
                // The log keeps the entry until the engine has it durably, and reads after a restart wait for it.
                Err(error) if error.trouble() == Trouble::Full => {
                    tracing::warn!(%error, "a large command is durable only in the log; a restart would apply it again");
                }
                persisted => persisted?,
            }
        }
        (self.tables, self.large.unmeasured) = (executed.tables, None);
        let forwarded = executed.origin.map(|origin| (origin, 0));
        let outputs = std::slice::from_ref(&executed.output);
        self.commit(executed.written, forwarded.as_slice(), outputs)?;
        Ok(executed.output)
    }

    /// Announces the revisions from `from` on, whose events are only on disk.
    pub(super) fn publish_spilled(&self, from: i64) -> Result<(), EngineError> {
        let events = &self.audience.sinks.events;
        if events.reads_history() {
            events.jumped(self.meta.revision);
        } else {
            let history = self.audience.store.history(from, usize::MAX);
            let history = history.map_err(|error| engine_error(ApplyError(error.into())))?;
            events.publish(&history.revisions);
        }
        Ok(())
    }

    /// Takes the compaction past a large revision, in one atomic batch. None while there is no result.
    ///
    /// Entries are applied meanwhile: they write none of the rows that it reads or removes.
    pub(super) fn compact_large(
        &mut self,
        compactor: &mut Compactor,
        expiring: Option<Expiry>,
    ) -> Result<Option<(Step, Ready)>, EngineError> {
        let now = self.last_tick;
        let mut job = (self.large.compaction.take()).unwrap_or_else(|| Job::new(now));
        job.poll(now, self.engine.as_ref());
        if job.is_due() {
            let (engine, keys, start) = (Arc::clone(&self.engine), self.keys, *compactor);
            let work: Box<Work<_>> = Box::new(move |spill| {
                let mut compactor = start;
                let mut step =
                    compactor.step(&engine.snapshot(), keys, 1, expiring, Some(spill))?;
                let changes = std::mem::take(&mut step.changes);
                Ok(((compactor, step), changes))
            });
            let on = (self.large.tasks.as_ref(), &self.engine);
            job.start(now, on, self.large.limits, work);
        }
        if let Some(((after, step), rows)) = job.take()? {
            *compactor = after;
            return Ok(Some((step, rows)));
        }
        if job.is_waiting() {
            self.upkeep_from = now + UPKEEP_PAUSE;
        }
        self.large.compaction = Some(job);
        Ok(None)
    }
}
