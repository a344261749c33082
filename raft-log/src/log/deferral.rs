//! Deferred syncs, for an owner that accepts the loss of its newest entries when the power fails.
//!
//! The ticket of a *deferred* batch completes after its write. Only plain appends are deferred, and only on request. Any other batch is
//! synced with all before it, so no vote, footer or purge depends on an unsynced batch. A thread syncs the others beside the writer.

use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use super::segment::segment_path;
use super::state::Thread;
use super::syncs::Syncs;
use super::{Core, Entries, IoMode, Log, Shared, Ticket};
use crate::testing::{Bug, bug};
use crate::{ErrorKind, GroupId, LogError, WriteBatch};

/// A sync starts this far before the end of a large segment, because writers wait for the one at its end.
const EARLY_SYNC_BYTES: u64 = 2 << 20;

/// The state under the log's lock.
pub(super) struct Deferral {
    synced: Arc<Syncs>,
    /// The group whose entries are always synced. None until [`Log::defer_syncs`].
    exempt: Option<GroupId>,
    /// The number of [`EagerSyncs`].
    suspensions: usize,
    /// The thread, if there is one, waits for the next deferred batch.
    is_idle: bool,
    /// The thread must not wait for the end of its interval.
    is_urgent: bool,
    /// The newest segment that had its early sync.
    early_segment: u64,
    /// One for each task that waits for the next sync.
    wakers: Vec<Waker>,
    /// Syncs apart from the writer's.
    pub(super) syncs: u64,
    /// The longest delay of a sync. None if the log has no thread for them.
    interval: Option<Duration>,
}

impl Deferral {
    pub(super) fn new(synced: Arc<Syncs>) -> Self {
        Self {
            synced,
            exempt: None,
            suspensions: 0,
            is_idle: true,
            is_urgent: false,
            early_segment: 0,
            wakers: Vec::new(),
            syncs: 0,
            interval: None,
        }
    }

    pub(super) fn is_on(&self) -> bool {
        self.exempt.is_some() && self.suspensions == 0
    }

    pub(super) fn covers(&self, group: GroupId) -> bool {
        self.is_on() && (self.exempt != Some(group) || bug(Bug::DeferExemptGroup))
    }
}

impl Core {
    /// Whether a completed ticket still lacks its sync.
    pub(super) fn has_deferred(&self) -> bool {
        self.durable > self.deferral.synced.seq()
    }
}

/// No sync is deferred while this exists.
#[derive(Debug)]
#[must_use]
pub struct EagerSyncs(Log);

impl EagerSyncs {
    /// Keeps it in force until the log closes.
    pub fn keep(self) {
        self.0.0.core().deferral.suspensions += 1;
    }
}

impl Drop for EagerSyncs {
    fn drop(&mut self) {
        self.0.0.core().deferral.suspensions -= 1;
    }
}

impl Log {
    /// Lets the tickets of deferrable batches complete before their sync, which starts within `interval`. In [`IoMode::Inline`] the caller
    /// has to call [`Log::sync`] instead. Entries of `exempt` are never deferred. Only the first call counts.
    #[doc(hidden)]
    pub fn defer_syncs(&self, interval: Duration, exempt: GroupId) -> Result<(), LogError> {
        let mut core = self.0.core();
        if core.deferral.exempt.is_none() && self.0.options.io == IoMode::Thread {
            core.deferral.interval = Some(interval);
        }
        core.deferral.exempt.get_or_insert(exempt);
        Ok(())
    }

    /// As [`Log::enqueue_accepted`]. After [`Log::defer_syncs`], a batch that only appends entries counts as durable once it is written.
    #[doc(hidden)]
    pub fn enqueue_deferrable(&self, batch: WriteBatch) -> Result<Ticket, LogError> {
        let queued = self.0.enqueue(batch, Entries::Deferrable);
        queued.map(|(_, ticket)| ticket)
    }

    /// Syncs the batches of all completed tickets, without blocking writers. A failure stops the log.
    #[doc(hidden)]
    pub fn sync(&self) -> Result<(), LogError> {
        self.0.sync()
    }

    /// The error of a failed sync, also if no ticket waited for it.
    #[doc(hidden)]
    pub fn check_syncs(&self) -> Result<(), LogError> {
        self.0.synced.check()
    }

    /// Whether [`Log::defer_syncs`] was called.
    #[doc(hidden)]
    #[must_use]
    pub fn may_defer(&self) -> bool {
        self.0.core().deferral.exempt.is_some()
    }

    /// The newest completed ticket, if it lacks its sync.
    #[doc(hidden)]
    #[must_use]
    pub fn deferred(&self) -> Option<Ticket> {
        let core = self.0.core();
        core.has_deferred().then_some(Ticket(core.durable))
    }

    /// As [`Log::sync`], up to a ticket of [`Log::deferred`], on the log's thread.
    #[doc(hidden)]
    pub fn poll_sync(&self, ticket: Ticket, waker: &Waker) -> Poll<Result<(), LogError>> {
        let mut core = self.0.core();
        if self.0.synced.seq() >= ticket.0 {
            return Poll::Ready(Ok(()));
        }
        core.healthy()?;
        let deferral = &mut core.deferral;
        if !deferral.wakers.iter().any(|known| known.will_wake(waker)) {
            deferral.wakers.push(waker.clone());
        }
        deferral.is_urgent = true;
        if !self.0.wake_syncer(&mut core) {
            return Poll::Ready(self.0.synced.check());
        }
        Poll::Pending
    }

    /// Syncs the deferred batches, and defers none until the result is dropped.
    #[doc(hidden)]
    pub fn sync_eagerly(&self) -> Result<EagerSyncs, LogError> {
        self.0.core().deferral.suspensions += 1;
        let eager = EagerSyncs(self.clone());
        // A running write may still defer its sync. One that waits for space will not.
        match self.0.drain() {
            Err(error) if error.kind() != ErrorKind::Full => Err(error),
            _ => self.sync().map(|()| eager),
        }
    }
}

impl Shared {
    /// Schedules the sync of the tickets that have just completed, and the first preparation of a segment.
    #[inline]
    pub(super) fn note_written(&self, core: &mut Core) {
        if core
            .unprepared_until
            .is_some_and(|until| core.offset > until)
        {
            core.unprepared_until = None;
            self.wake(core);
        }
        if !core.has_deferred() {
            return;
        }
        let deferral = &mut core.deferral;
        let is_early = core.offset > EARLY_SYNC_BYTES
            && core.offset + EARLY_SYNC_BYTES > core.size
            && deferral.early_segment < core.segment;
        if is_early {
            (deferral.early_segment, deferral.is_urgent) = (core.segment, true);
        }
        if std::mem::take(&mut deferral.is_idle) || is_early {
            self.wake_syncer(core);
        }
    }

    /// Wakes the thread that syncs, or starts it. If the system refuses a thread, this one syncs at once, and returns false.
    fn wake_syncer(&self, core: &mut Core) -> bool {
        let Some(interval) = core.deferral.interval else {
            return true;
        };
        let woken = self.syncer.wake(|| {
            let (this, mut since) = (self.this.clone(), None);
            move || this.upgrade()?.run_syncs(interval, &mut since)
        });
        if woken.is_err() {
            core.deferral.is_idle = true;
            let (segment, file) = core.files.last_key_value().expect("a log has a segment");
            match self.synced.sync(&**file, core.durable, &|| {
                segment_path(&self.options.dir, *segment)
            }) {
                Ok(has_synced) => core.deferral.syncs += u64::from(has_synced),
                Err(error) => _ = core.error.get_or_insert(error),
            }
        }
        woken.is_ok()
    }

    /// Ends that thread, and does its last sync.
    pub(super) fn stop_syncer(&self) {
        self.syncer.stop();
        if self.core().deferral.interval.take().is_some() {
            self.sync_for_tasks();
        }
    }

    /// Syncs, and wakes the tasks that wait. After a failure it returns false, and the log keeps the error for its callers.
    fn sync_for_tasks(&self) -> bool {
        let is_synced = self.sync().is_ok();
        let wakers = std::mem::take(&mut self.core().deferral.wakers);
        wakers.into_iter().for_each(Waker::wake);
        is_synced
    }

    pub(super) fn sync(&self) -> Result<(), LogError> {
        let core = self.core();
        if !core.has_deferred() {
            return Ok(());
        }
        // The writer syncs a segment before it starts the next one.
        let (segment, file) = core.files.last_key_value().expect("a log has a segment");
        let (segment, file, seq) = (*segment, Arc::clone(file), core.durable);
        drop(core);
        let synced = self
            .synced
            .sync(&*file, seq, &|| segment_path(&self.options.dir, segment));
        let has_synced = synced.inspect_err(|error| self.fail(error.clone()))?;
        let mut core = self.core();
        core.deferral.syncs += u64::from(has_synced);
        if bug(Bug::SyncCoversLaterWrites) {
            self.synced.advance(core.durable);
        }
        if core.own == Thread::Dozing && core.unproven() {
            self.wake(&mut core);
        }
        Ok(())
    }

    /// Syncs when that is due, and returns the time until the next sync. No unsynced batch is older than `since`.
    #[expect(clippy::disallowed_methods, reason = "this thread is the timer")]
    fn run_syncs(&self, interval: Duration, since: &mut Option<Instant>) -> Option<Duration> {
        loop {
            let mut core = self.core();
            if !std::mem::take(&mut core.deferral.is_urgent) {
                if !core.has_deferred() {
                    (core.deferral.is_idle, *since) = (true, None);
                    return None;
                }
                let left =
                    interval.saturating_sub(since.get_or_insert_with(Instant::now).elapsed());
                if !left.is_zero() {
                    return Some(left);
                }
            }
            drop(core);
            *since = Some(Instant::now());
            if !self.sync_for_tasks() {
                return None;
            }
        }
    }
}
