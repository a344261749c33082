//! The handle on the one log of a store: open, submit, wait, ask, close. `read.rs` reads entries back.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Deref;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use super::closed::Ending;
use super::deferral::Deferral;
use super::options::{GroupInfo, IoMode, LogOptions, LogStats};
use super::recovery::{self, Recovered, RecoveryReport};
use super::renewal;
use super::segment::first_zeros;
use super::size::{segment_bytes_min, smallest_size};
use super::state::{Disk, Thread};
use super::syncs::Syncs;
use super::upkeep::KEPT_BYTES;
use super::waiters::Waiters;
use super::writer::{Next, Writer};
use super::{Core, Entries, Shared, Ticket};
use crate::testing::{Bug, bug};
use crate::vfs::{SharedVfs, VfsLock};
use crate::worker::Worker;
use crate::{ErrorKind, GroupId, Index, LogError, Term, WriteBatch};

/// What a run that may be brief writes before the log prepares its next segment. A closed log keeps the space for four times as much.
const UNPREPARED_BYTES: u64 = KEPT_BYTES / 4;

/// A cheap handle on the one log of a store.
#[derive(Clone)]
pub struct Log(pub(super) Arc<Handles>);

/// All handles together, which the log's own thread is not one of: with the last one the log ends.
pub(super) struct Handles(pub(super) Arc<Shared>);

impl fmt::Debug for Log {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Log({})", self.0.options.dir.display())
    }
}

impl Log {
    /// Opens or creates the log of a store, and says what it found.
    ///
    /// Each call makes a segment of at least [`LogOptions::segment_bytes_min`]. If less than half of that is in the newest
    /// one, the new one takes its place; so a log that is opened often grows by what is written only.
    ///
    /// # Errors
    /// Damage, a suspect tail, a foreign or newer log, a directory in use, and failures of the file system;
    /// [`ErrorKind::Full`] where there is no space for what must be written again, with how much is missing. Where
    /// nothing must be, a log on a full disk opens for reading, and says [`Space::Full`](super::Space::Full).
    pub fn open(
        vfs: SharedVfs,
        mut options: LogOptions,
    ) -> Result<(Self, RecoveryReport), LogError> {
        options.dir = vfs.absolute(&options.dir).map_err(|error| {
            LogError::io("cannot find the log's directory", &options.dir, error)
        })?;
        let dir = &options.dir;
        let lock = Self::lock(&vfs, dir)?;
        let vfs = pin(vfs, dir)?;
        vfs.overwrite_in_place(dir);
        let mut found = recovery::recover(&vfs, &options)?;
        let (waits, report) = (found.waits, std::mem::take(&mut found.report));
        let is_brief = !waits && is_brief(&options) && has_ample_space(&vfs, &options);
        let log = Self::start(vfs, options, lock, found, is_brief);
        let shared = &log.0.0;
        if shared.options.io == IoMode::Inline {
            // A log with a thread leaves this to it: filling a segment takes longer than many a recovery.
            shared.prepare_next();
        }
        shared.purge()?.clear();
        if waits {
            let mut core = shared.core();
            shared.plan(&mut core, None, |checkpoint| smallest_size(checkpoint, 0));
            drop(core);
            // What was purged may have made room.
            match shared.flush() {
                Err(error) if error.kind() != ErrorKind::Full => return Err(error),
                _ => {}
            }
        }
        if !is_brief {
            shared.wake(&mut shared.core());
        }
        Ok((log, report))
    }

    /// Continues from what was found, without a write or a thread. If `is_brief`, the next segment is prepared only after some writes.
    pub(super) fn start(
        vfs: SharedVfs,
        options: LogOptions,
        lock: Box<dyn VfsLock>,
        found: Recovered,
        is_brief: bool,
    ) -> Self {
        let synced = Arc::new(Syncs::new(found.seq));
        let writer = Writer {
            vfs: Arc::clone(&vfs),
            dir: options.dir.clone(),
            store: options.store_id,
            votes: found.votes,
            manifest: found.manifest,
            segment: found.segment,
            first_seq: found.first_seq,
            size: found.size,
            filled: first_zeros(&options),
            file: found.file,
            chain: found.chain,
            written_seq: found.seq,
            synced: Arc::clone(&synced),
            defers: false,
            has_announced: false,
            unnamed: None,
            proven_seq: found.seq,
            unremoved: Vec::new(),
            backlog: Default::default(),
            buffer: Vec::new(),
            syncs: 0,
            bytes: 0,
        };
        let core = Core {
            groups: found.groups,
            files: found.files,
            emptied: BTreeMap::new(),
            unstruck: BTreeMap::new(),
            queue: Vec::new(),
            next_seq: found.seq + 1,
            durable: found.seq,
            deferral: Deferral::new(Arc::clone(&synced)),
            spare: Vec::new(),
            proven: found.seq,
            worth_proving: 0,
            segment: found.segment,
            offset: found.offset,
            size: found.size,
            ready: None,
            ready_filled: u64::MAX,
            unprepared_until: is_brief.then(|| found.offset + UNPREPARED_BYTES.min(found.size / 8)),
            ending: Ending::default(),
            large_until: 0,
            segment_limit: u64::MAX,
            syncs_before_segment: 0,
            error: None,
            busy: false,
            disk: match found.waits {
                true => Disk::Full(LogError::of(
                    ErrorKind::Full,
                    &options.dir,
                    "no space for the next segment",
                )),
                false => Disk::Available,
            },
            claimed: 0,
            waiters: Waiters::default(),
            own: match options.io {
                IoMode::Thread => Thread::Dozing,
                IoMode::Inline => Thread::Awake,
            },
            progress: None,
            stats: LogStats::default(),
            lock: Some(lock),
        };
        let shared = Arc::new_cyclic(|this| Shared {
            this: this.clone(),
            vfs,
            options,
            core: Mutex::new(core),
            writer: Mutex::new(writer),
            next: Next {
                ready: Mutex::new(None),
            },
            worker: Worker::new("flotilla-log"),
            synced,
            syncer: Worker::new("flotilla-sync"),
            purging: Mutex::default(),
            shrinking: Mutex::default(),
        });
        Self(Arc::new(Handles(shared)))
    }

    /// Makes the directory if needed, and keeps others out of it.
    pub(super) fn lock(vfs: &SharedVfs, dir: &Path) -> Result<Box<dyn VfsLock>, LogError> {
        renewal::finish(&**vfs, dir)?;
        vfs.create_dir_all(dir)
            .map_err(|error| LogError::io("cannot create the log's directory", dir, error))?;
        let path = dir.join("LOCK");
        let lock = vfs.lock(&path).map_err(|error| match error.kind() {
            std::io::ErrorKind::WouldBlock => LogError::of(
                ErrorKind::Locked,
                &path,
                "another process uses this data directory; stop it first",
            ),
            _ => LogError::io("cannot lock the log's directory", dir, error),
        })?;
        renewal::set_aside(&**vfs, dir)?;
        Ok(lock)
    }

    /// Queues a batch; reads see it at once. It is durable when its ticket completes.
    ///
    /// # Errors
    /// A batch that is too large or contradicts a group's state, of which nothing is taken; the latched failure.
    /// [`ErrorKind::Full`] for a batch with entries that would have to wait for space: nothing of it is taken either, so
    /// it does not stand before the batches without entries, which are still taken. A compaction is one of them, and
    /// gives space back. [`Log::space`] says so before it comes to this.
    pub fn submit(&self, batch: WriteBatch) -> Result<Ticket, LogError> {
        let (core, ticket) = self.0.enqueue(batch, Entries::Refused)?;
        self.0.wake_for_queue(core);
        Ok(ticket)
    }

    /// As [`Log::submit`], but lets the log's thread sleep: for callers who then [`Log::wait`] or [`Log::drive`]
    /// themselves, or [`Log::wake`] it once they know that they will not.
    ///
    /// # Errors
    /// As [`Log::submit`].
    pub fn enqueue(&self, batch: WriteBatch) -> Result<Ticket, LogError> {
        let queued = self.0.enqueue(batch, Entries::Refused);
        queued.map(|(_, ticket)| ticket)
    }

    /// As [`Log::enqueue`], but takes entries on a full disk as well: for an owner that was told too late, and cannot take
    /// back what it has accepted.
    ///
    /// Danger: until there is space, everything that is queued later waits behind them, also what would give space back.
    /// [`Log::claim`] says before whether an entry fits.
    ///
    /// # Errors
    /// As [`Log::submit`], without [`ErrorKind::Full`].
    pub fn enqueue_accepted(&self, batch: WriteBatch) -> Result<Ticket, LogError> {
        let queued = self.0.enqueue(batch, Entries::Queued);
        queued.map(|(_, ticket)| ticket)
    }

    /// Lets the log's thread write what is queued.
    pub fn wake(&self) {
        self.0.wake_for_queue(self.0.core());
    }

    /// Submits and waits, without waking the log's thread. A full log without one looks for space first.
    ///
    /// # Errors
    /// As [`Log::submit`] and [`Log::wait`].
    pub fn write(&self, batch: WriteBatch) -> Result<(), LogError> {
        if self.0.options.io == IoMode::Inline && self.0.core().disk.shortage().is_some() {
            self.drive()?;
        }
        let (core, ticket) = self.0.enqueue(batch, Entries::Refused)?;
        self.0.wait(core, ticket, None)
    }

    /// Blocks until the batch is synced.
    ///
    /// # Errors
    /// The latched failure; [`ErrorKind::Full`] while there is no space for the batch. It is kept, and written once there
    /// is: wait again, or poll.
    pub fn wait(&self, ticket: Ticket) -> Result<(), LogError> {
        self.0.wait(self.0.core(), ticket, None)
    }

    /// As [`Log::wait`]. If this thread does the write, it calls `meanwhile` once, while the disk writes and before the sync. That may
    /// read and enqueue, but must not wait for the log.
    #[doc(hidden)]
    pub fn wait_while(&self, ticket: Ticket, meanwhile: &mut dyn FnMut()) -> Result<(), LogError> {
        self.0.wait(self.0.core(), ticket, Some(meanwhile))
    }

    /// True when the batch is synced.
    ///
    /// # Errors
    /// The latched failure, if it struck before the batch was synced.
    pub fn is_durable(&self, ticket: Ticket) -> Result<bool, LogError> {
        let core = self.0.core();
        if core.durable >= ticket.0 || bug(Bug::AckBeforeSync) {
            return Ok(true);
        }
        core.healthy().map(|()| false)
    }

    /// Writes and syncs what is queued, on this thread. False when there was nothing to do, or no space.
    ///
    /// # Errors
    /// The latched failure.
    pub fn drive(&self) -> Result<bool, LogError> {
        let worked = match self.0.flush() {
            Err(error) if error.kind() == ErrorKind::Full => false,
            other => other?,
        };
        self.0.prepare_next();
        Ok(worked)
    }

    /// Writes a mark that the newest batch was synced, if nothing follows that proves it: from then on damage to that
    /// batch is told from a torn write. The log's own thread does so when the log has been idle for a moment; with
    /// [`IoMode::Inline`] the caller may. False when there was nothing to prove, or work is queued.
    ///
    /// # Errors
    /// The latched failure.
    pub fn mark_synced(&self) -> Result<bool, LogError> {
        self.0.mark_synced()
    }

    /// Sets what is called after each sync that completed tickets, and on failure.
    pub fn on_progress(&self, call: Box<dyn Fn() + Send + Sync>) {
        self.0.core().progress = Some(Arc::from(call));
    }

    /// The groups, ascending.
    #[must_use]
    pub fn groups(&self) -> Vec<GroupId> {
        self.0.core().groups.map.keys().copied().collect()
    }

    /// What the log holds of a group.
    #[must_use]
    pub fn group(&self, id: GroupId) -> Option<GroupInfo> {
        let core = self.0.core();
        let group = core.groups.map.get(&id)?;
        let last_index = group.last();
        let waiting = group.unsynced.first(core.durable).map(Index::prev);
        Some(GroupInfo {
            base: group.base.clone(),
            last_index,
            last_term: group.term_at(last_index).unwrap_or_default(),
            hard_state: group.hard_state,
            snapshot: group.snapshot.clone(),
            incarnation: group.incarnation,
            durable_index: waiting.map_or(last_index, |index| {
                index.min(last_index).max(group.base.index)
            }),
        })
    }

    /// The term of an entry, or of the base; `None` outside the log.
    #[must_use]
    pub fn term_at(&self, id: GroupId, index: Index) -> Option<Term> {
        self.0.core().groups.map.get(&id)?.term_at(index)
    }

    /// The groups whose entries keep the oldest segment from being removed; empty while there is only one.
    #[must_use]
    pub fn needs_compaction(&self) -> Vec<GroupId> {
        let core = self.0.core();
        let Some(oldest) = core
            .files
            .keys()
            .next()
            .copied()
            .filter(|oldest| *oldest != core.segment)
        else {
            return Vec::new();
        };
        let pins = core.groups.map.iter().filter(|(_, group)| {
            group
                .entries
                .front()
                .is_some_and(|at| at.segment() == oldest)
        });
        pins.map(|(id, _)| *id).collect()
    }

    /// Bytes of all entries that are on the disk, also of those that are compacted: a segment gives its space back as a whole, and
    /// after those before it.
    #[must_use]
    pub fn entry_bytes(&self) -> u64 {
        self.0.core().groups.entry_bytes()
    }

    /// Up to where a group may be compacted so that the newest `bytes` of the log, of all groups together, stay; zero when all of
    /// it is among them. Whole segments count, as only these give space back.
    #[must_use]
    pub fn last_before(&self, id: GroupId, bytes: u64) -> Index {
        self.0.core().groups.last_before(id, bytes)
    }

    /// A function that returns [`LogStats::bytes_written`], and does not keep the log open.
    #[doc(hidden)]
    pub fn bytes_written_source(&self) -> impl Fn() -> u64 + Send + Sync + use<> {
        let log = Arc::downgrade(&self.0.0);
        move || {
            log.upgrade()
                .map_or(0, |log| log.core().stats.bytes_written)
        }
    }

    /// Counters since the log was opened.
    #[must_use]
    pub fn stats(&self) -> LogStats {
        let core = self.0.core();
        LogStats {
            segments: core.files.len() as u64,
            queued: core.next_seq - 1 - core.durable,
            cache_bytes: core.groups.cached as u64,
            syncs: core.stats.syncs + core.deferral.syncs,
            ..core.stats
        }
    }

    /// Writes what is queued, proves it synced, stops the thread and gives the directory up. What nobody needs any more is
    /// removed.
    ///
    /// # Errors
    /// The latched failure, or a full disk; the log is closed all the same.
    pub fn close(&self) -> Result<(), LogError> {
        let _alone = self
            .0
            .shrinking
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if bug(Bug::CloseSkipsSync) {
            self.0.stop();
            return Ok(());
        }
        // Deferred batches become durable even if queued ones find no space.
        let synced = self.sync();
        let core = self.0.core();
        if core.own == Thread::Closed {
            return Ok(());
        }
        if core.is_untouched() || (core.disk.is_full() && core.durable + 1 == core.next_seq) {
            // It has written nothing, or never had a segment of its own, and what is there needs no proof.
            drop(core);
            self.0.stop();
            return synced;
        }
        drop(core);
        let drained = synced.and_then(|()| self.0.drain()).and_then(|()| {
            self.0.seal();
            // An empty batch: its header says that everything before it is synced.
            drop(self.0.enqueue(WriteBatch::new(), Entries::Refused)?);
            self.0.drain()
        });
        self.0.end_thread();
        if drained.is_ok() {
            self.0.leave();
        }
        self.0.core().lock = None;
        drained
    }
}

/// Binds the paths below a directory to it.
pub(super) fn pin(vfs: SharedVfs, dir: &Path) -> Result<SharedVfs, LogError> {
    let failed = |error| LogError::io("cannot open the log's directory", dir, error);
    Ok(vfs.pin(dir).map_err(failed)?.unwrap_or(vfs))
}

/// Whether the log is that of a program which may run briefly, and its first segment lasts for such a run.
fn is_brief(options: &LogOptions) -> bool {
    (KEPT_BYTES + 1..1 << 20).contains(&options.segment_bytes_min)
}

/// Whether the log may assume that it will find space for its next segment. Otherwise it has to know before it accepts entries.
pub(super) fn has_ample_space(vfs: &SharedVfs, options: &LogOptions) -> bool {
    (vfs.available(&options.dir)).is_ok_and(|bytes| bytes >= 8 * segment_bytes_min(options))
}

impl Deref for Handles {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.0
    }
}

impl Drop for Handles {
    fn drop(&mut self) {
        // What is queued stays unwritten; but when this returns, the directory can be opened again.
        self.stop();
    }
}
