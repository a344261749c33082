//! The one log of a store. [`Log`] is the handle on it; here is what all handles share: the queue, and the role of writing it.
//!
//! State sits behind one short lock; writing is a role that one thread holds at a time, outside that lock. A waiter
//! on an idle log takes the role itself, so that no thread hop is paid. It knows nothing of Raft's rules.

mod append;
#[doc(hidden)]
pub mod check;
mod closed;
mod deferral;
mod footer;
mod format;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
mod growth;
mod handle;
mod index;
#[doc(hidden)]
pub mod inspect;
mod lazy_file;
mod manifest;
mod options;
mod read;
mod recovery;
#[doc(hidden)]
pub mod renewal;
#[cfg(all(test, feature = "fuzzing"))]
mod round_trips;
#[doc(hidden)]
pub mod salvage;
mod segment;
mod size;
mod space;
mod state;
mod syncs;
mod unsynced;
mod upkeep;
mod votes;
mod waiters;
mod writer;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

#[doc(hidden)]
pub use closed::Barrier;
#[doc(hidden)]
pub use deferral::EagerSyncs;
pub use format::FORMAT_VERSION;
pub use handle::Log;
pub use options::{GroupInfo, IoMode, LogOptions, LogStats, Space};
pub use recovery::RecoveryReport;

use crate::testing::{Bug, bug};
use crate::vfs::{SharedVfs, VfsFile, VfsLock};
use crate::worker::Worker;
use crate::{ErrorKind, GroupId, LogError, Record, WriteBatch};
use closed::Ending;
use deferral::Deferral;
use footer::{FOOTER, FOOTER_GAP};
use format::{BATCH_HEADER, BodyEncoder, CHECKPOINT_MAX, SEGMENT_DATA, SEGMENT_ID_MAX};
use index::{Groups, Position};
use size::{segment_size, smallest_size, unready_size};
use state::{Disk, Thread};
use syncs::Syncs;
use votes::Slot;
use waiters::{Role, Waiters, Woken};
use writer::{Item, Meanwhile, Next, Seal, Writer};

/// Names a submitted batch. Tickets complete in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket(u64);

/// What becomes of a batch with entries that would have to wait for space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Entries {
    Refused,
    Queued,
    /// Queued, and its sync may be deferred if it only appends entries.
    Deferrable,
}

type Progress = Arc<dyn Fn() + Send + Sync>;

struct Shared {
    this: Weak<Self>,
    options: LogOptions,
    vfs: SharedVfs,
    core: Mutex<Core>,
    writer: Mutex<Writer>,
    next: Next,
    /// The log's own thread.
    worker: Worker,
    synced: Arc<Syncs>,
    /// Syncs deferred batches.
    syncer: Worker,
    /// Removed segments that still take space. The lock also makes purges reach the manifest in order.
    purging: Mutex<Vec<Arc<dyn VfsFile>>>,
    /// A close waits for [`Log::shrink`].
    shrinking: Mutex<()>,
}

struct Core {
    groups: Groups,
    files: BTreeMap<u64, Arc<dyn VfsFile>>,
    /// Segments seen without live entries, and the batch that must be synced before they may go.
    emptied: BTreeMap<u64, u64>,
    /// Needless segments that must stay whole, because the manifest had no space to strike them off.
    unstruck: BTreeMap<u64, Arc<dyn VfsFile>>,
    queue: Vec<Item>,
    next_seq: u64,
    /// The newest batch whose ticket is complete. It is synced, unless it is deferred.
    durable: u64,
    deferral: Deferral,
    /// A buffer for the next body.
    spare: Vec<u8>,
    /// The newest batch that something on disk proves to be synced, and the newest one for which that matters.
    proven: u64,
    worth_proving: u64,
    segment: u64,
    offset: u64,
    size: u64,
    /// The length of the file that waits to become the next segment, until a segment is planned in it.
    ready: Option<u64>,
    /// That file has zeros up to here, and is only allocated after that.
    ready_filled: u64,
    /// No such file is prepared before the segment is used beyond this offset. Most runs of a short program never need one.
    unprepared_until: Option<u64>,
    ending: Ending,
    /// The offset up to which the current segment had large syncs.
    large_until: u64,
    segment_limit: u64,
    syncs_before_segment: u64,
    error: Option<LogError>,
    /// A thread has the writer's role.
    busy: bool,
    disk: Disk,
    /// Bytes that entries of the next batch may take, on a full disk.
    claimed: u64,
    /// Threads that wait for a sync of somebody else.
    waiters: Waiters,
    own: Thread,
    progress: Option<Progress>,
    stats: LogStats,
    lock: Option<Box<dyn VfsLock>>,
}

impl Core {
    /// What the footer says if the segment at hand ends now.
    fn end(&self) -> Seal {
        Seal {
            index: footer::index_of(&self.groups, self.segment),
            end: self.offset,
            frees_rest: false,
        }
    }

    /// Queues an empty batch, which the caller has found room for.
    fn push_mark(&mut self) {
        let mark = Item::plain(self.next_seq, self.offset, BodyEncoder::default(), false);
        self.queue.push(mark);
        self.next_seq += 1;
        self.offset += BATCH_HEADER as u64;
    }

    /// True when the newest batch is synced and nothing on disk says so.
    fn unproven(&self) -> bool {
        !self.has_deferred()
            && self.durable >= self.worth_proving
            && self.worth_proving > self.proven
    }

    /// Refuses records that contradict the state of their groups.
    fn check(&self, records: &[(GroupId, Record)]) -> Result<(), LogError> {
        self.groups
            .check(records, true)
            .map_err(|(unknown, text)| match unknown {
                true => LogError::new(ErrorKind::UnknownGroup, text),
                false => LogError::new(ErrorKind::InvalidBatch, text),
            })?;
        if self.groups.checkpoint_bytes(records) > CHECKPOINT_MAX {
            let text = format!(
                "the groups' bases and memberships would take more than {CHECKPOINT_MAX} bytes; destroy groups"
            );
            return Err(LogError::new(ErrorKind::TooLarge, text));
        }
        Ok(())
    }

    fn healthy(&self) -> Result<(), LogError> {
        match &self.error {
            Some(error) => Err(error.clone()),
            None if self.own == Thread::Closed => {
                Err(LogError::new(ErrorKind::Failed, "the log is closed"))
            }
            None => Ok(()),
        }
    }
}

impl Shared {
    fn core(&self) -> MutexGuard<'_, Core> {
        self.core.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues a batch; still holds the lock, for what the caller does next.
    fn enqueue(
        &self,
        batch: WriteBatch,
        waiting: Entries,
    ) -> Result<(MutexGuard<'_, Core>, Ticket), LogError> {
        let (total, longest) =
            batch
                .records()
                .iter()
                .fold((0, 0), |(sum, longest), (_, record)| {
                    let (len, payload) = format::encoded_len(record);
                    (sum + len, longest.max(payload))
                });
        if longest > format::RECORD_PAYLOAD_MAX || total > format::BATCH_BODY_MAX {
            return Err(LogError::new(
                ErrorKind::TooLarge,
                format!(
                    "a batch of {total} bytes with a payload of {longest} is too large, the limits are {} and {}; split it",
                    format::BATCH_BODY_MAX,
                    format::RECORD_PAYLOAD_MAX
                ),
            ));
        }
        let mut body = BodyEncoder::compressing(self.options.lz4_bytes_min);
        body.bytes.reserve_exact(total);
        let mut places = Vec::with_capacity(4);
        for (group, record) in batch.records() {
            body.push(*group, record, &mut places);
        }
        let mut core = self.core();
        core.healthy()?;
        let is_append = core.is_append(batch.records());
        if !is_append {
            core.check(batch.records())?;
        }
        core.supersede_closed();
        let is_deferrable = waiting == Entries::Deferrable
            && (is_append || bug(Bug::DeferEveryRecord))
            && batch
                .records()
                .iter()
                .all(|(id, _)| core.deferral.covers(*id));
        let len = (BATCH_HEADER + body.bytes.len()) as u64;
        let growth = Groups::footer_growth(batch.records());
        let fits = core.fits(len, growth, space::beside_entries(batch.records()));
        if waiting != Entries::Refused {
            core.claimed = 0;
        }
        if growth > 0
            && waiting == Entries::Refused
            && let Some(why) = core
                .disk
                .shortage()
                .filter(|_| core.disk.is_full() || !fits)
        {
            let text =
                format!("{why}; compact groups or free disk space, then submit the entries again");
            return Err(LogError::new(ErrorKind::Full, text));
        }
        if !fits {
            self.plan_segment(&mut core, len + growth);
        }
        let (seq, offset, segment) = (core.next_seq, core.offset, core.segment);
        let (mut votes, mut created, mut ended) = (Vec::new(), Vec::new(), Vec::new());
        let (mut places, mut voters) = (places.into_iter(), BTreeSet::new());
        for (id, record) in batch.into_records() {
            // What its slot says: the term and vote of its log, and which log that is.
            let slot_of = |groups: &Groups| groups.map.get(&id).map(|group| group.slot(id));
            let before = slot_of(&core.groups);
            if before.is_none() {
                created.push(id);
            }
            if matches!(record, Record::Destroy) {
                ended.push(id);
            }
            let promises = matches!(record, Record::HardState(_) | Record::Incarnation(_));
            core.groups.apply(seq, id, record, || {
                let (at, len) = places.next().expect("one place per entry");
                Position::new(segment, offset + BATCH_HEADER as u64 + u64::from(at), len)
            });
            let after = promises.then(|| slot_of(&core.groups)).flatten();
            if let Some(slot) = after.filter(|_| after != before) {
                if !voters.insert(id) {
                    votes.retain(|slot: &Slot| slot.group != id);
                }
                votes.push(slot);
            }
        }
        core.queue.push(Item::Batch {
            seq,
            offset,
            body: body.bytes,
            records: body.records,
            votes,
            created,
            ended,
            is_deferrable,
            closed: None,
        });
        core.offset += len;
        core.next_seq += 1;
        core.stats.batches += 1;
        if body.records > 0 {
            core.worth_proving = seq;
        }
        Ok((core, Ticket(seq)))
    }

    /// Lets the next batch begin a segment, whose checkpoint is the state as of now.
    fn plan_segment(&self, core: &mut Core, needed: u64) {
        let unready = unready_size(core.size, core.files.len() as u64);
        let wanted = core.ready.unwrap_or_else(|| core.limited(unready));
        self.plan_segment_of(core, wanted, needed);
    }

    /// Takes the prepared file as it is if the checkpoint and `needed` bytes fit: the disk may lack the space to extend it, and all
    /// later batches would wait for that. For the same reason, a full disk cuts the eight checkpoints of a segment to two.
    fn plan_segment_of(&self, core: &mut Core, wanted: u64, needed: u64) {
        let ready = core.ready.take();
        let needed = needed + FOOTER_GAP + FOOTER as u64;
        let seal = Some(core.end());
        let shortage = core.disk.shortage();
        let lacks_space = shortage.is_some_and(|why| !why.is_out_of_files());
        self.plan(core, seal, |checkpoint| {
            let size = segment_size(&self.options, wanted, checkpoint, needed);
            let tight = || segment_size(&self.options, 0, 0, checkpoint + needed.max(checkpoint));
            let ready = ready.filter(|ready| *ready >= smallest_size(checkpoint, needed));
            ready
                .or_else(|| (lacks_space && wanted < 8 * checkpoint).then(tight))
                .map_or(size, |limit| size.min(limit))
        });
    }

    /// Ends the segment at hand; the next one has the length that the checkpoint's asks for.
    fn plan(&self, core: &mut Core, seal: Option<Seal>, size: impl FnOnce(u64) -> u64) {
        let mut body = BodyEncoder::default();
        for (group, state) in core.groups.checkpoint() {
            if !bug(Bug::ForgetCheckpoint) {
                body.push_checkpoint(group, &state);
            }
        }
        let size = size(body.bytes.len() as u64);
        assert!(core.segment < SEGMENT_ID_MAX, "no store lives that long");
        // A run that has prepared no file yet gets here by a large batch, which must not wait for zeros.
        let zeros = core.wants_zeros() && core.unprepared_until.is_none();
        core.segment += 1;
        (core.size, core.large_until, core.unprepared_until) = (size, 0, None);
        core.offset = SEGMENT_DATA + (BATCH_HEADER + body.bytes.len()) as u64;
        let seq = core.next_seq - 1;
        core.queue.push(Item::Rotate {
            segment: core.segment,
            size,
            seq,
            body: body.bytes,
            records: body.records,
            zeros,
            seal,
        });
    }

    /// Lets the segment at hand end with a footer, which also proves the batches before it synced.
    fn seal(&self) {
        let mut core = self.core();
        let seal = Item::Seal(core.end());
        core.queue.push(seal);
    }

    /// Takes the writer's role, if it is free, and writes all that is queued.
    fn flush(&self) -> Result<bool, LogError> {
        self.flush_while(self.core(), &mut None)
    }

    fn flush_while(
        &self,
        mut core: MutexGuard<'_, Core>,
        meanwhile: &mut Meanwhile<'_>,
    ) -> Result<bool, LogError> {
        core.healthy()?;
        let idle = core.durable + 1 == core.next_seq && core.queue.is_empty();
        let idle = idle && !core.disk.is_full();
        if core.busy || idle {
            return Ok(false);
        }
        core.busy = true;
        let mut items = std::mem::take(&mut core.queue);
        let newest = core.next_seq - 1;
        core.waiters.queue_taken(newest);
        drop(core);
        let role = Role::new(self);
        if bug(Bug::PurgeBeforeSync) {
            self.clean_up()?;
        }
        let mut writer = self.writer.lock().unwrap_or_else(PoisonError::into_inner);
        let mut core = self.core();
        if let Some(error) = &core.error {
            // A purge failed while this waited for the writer.
            return Err(error.clone());
        }
        writer.defers = core.deferral.is_on();
        writer.backlog.extend(items.drain(..));
        if core.queue.is_empty() {
            // This keeps its buffer.
            core.queue = items;
        }
        drop(core);
        let (outcome, may_purge, progress) = loop {
            let stepped = writer.step(&self.next, meanwhile);
            let more = matches!(stepped, Ok(true));
            let mut core = self.core();
            core.durable = writer.written_seq;
            self.note_written(&mut core);
            core.proven = writer.proven_seq;
            core.stats.syncs = writer.syncs;
            core.stats.bytes_written = writer.bytes;
            let full = stepped.as_ref().err();
            let full = full.filter(|error| error.kind() == ErrorKind::Full);
            core.disk.wrote(full);
            let segment = writer.segment;
            if let Entry::Vacant(place) = core.files.entry(segment) {
                place.insert(Arc::clone(&writer.file));
                core.syncs_before_segment = core.stats.syncs;
                // The thread prepares the one after this.
                self.wake(&mut core);
            } else if !core.wants_zeros() {
                core.large_until = core.offset;
            } else if core.is_fill_due() {
                self.wake(&mut core);
            }
            if let Err(error) = &stepped
                && error.kind() != ErrorKind::Full
            {
                core.error = Some(error.clone());
            }
            let durable = core.durable;
            core.groups.trim_cache(self.options.cache_bytes, durable);
            if !more || writer.backlog.is_empty() {
                // After the last step the role's end tells the waiters.
                break (
                    stepped.map(|_| true),
                    core.removable().is_some() || !core.unstruck.is_empty(),
                    core.progress.clone(),
                );
            }
            let ready = core.waiters.take_written(durable);
            drop(core);
            ready.wake();
        };
        drop(writer);
        let purged = if may_purge { self.clean_up() } else { Ok(()) };
        drop(role);
        if let Some(call) = progress {
            call();
        }
        outcome.and_then(|worked| purged.map(|()| worked))
    }

    fn wait<'a>(
        &'a self,
        mut core: MutexGuard<'a, Core>,
        ticket: Ticket,
        mut meanwhile: Meanwhile<'_>,
    ) -> Result<(), LogError> {
        loop {
            if core.durable >= ticket.0 || bug(Bug::AckBeforeSync) {
                return Ok(());
            }
            core.healthy()?;
            if core.busy {
                let place = core.waiters.join(ticket.0);
                drop(core);
                if place.wait() == Woken::Durable {
                    return Ok(());
                }
                core = self.core();
                continue;
            }
            if core.disk.is_full() && self.options.io == IoMode::Thread {
                // The log's thread tries again; everybody else would only repeat the failure.
                return Err(LogError::new(
                    ErrorKind::Full,
                    "no space for another segment; the log keeps the batch and writes it when space is available",
                ));
            }
            self.flush_while(core, &mut meanwhile)?;
            core = self.core();
        }
    }

    fn drain(&self) -> Result<(), LogError> {
        let target = Ticket(self.core().next_seq - 1);
        let mut core = self.core();
        while core.durable < target.0 {
            core.healthy()?;
            if core.busy {
                let place = core.waiters.join(target.0);
                drop(core);
                place.wait();
                core = self.core();
                continue;
            }
            drop(core);
            self.flush()?;
            core = self.core();
        }
        Ok(())
    }
}

/// The path of a segment in a log's directory.
#[must_use]
pub fn segment_path(dir: &Path, id: u64) -> PathBuf {
    segment::segment_path(dir, id)
}
