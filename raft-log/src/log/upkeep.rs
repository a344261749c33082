//! What keeps a log going between writes: the log's own thread, the next segment, idle marks, and the removal of
//! segments that nobody needs any more.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::footer::{FOOTER, FOOTER_GAP};
use super::format::BATCH_HEADER;
use super::segment::Prepared;
use super::size::{segment_bytes_min, segment_size, smallest_size};
use super::state::Thread;
use super::writer::Writer;
use super::{Core, Shared, segment};
use crate::testing::{Bug, bug};
use crate::vfs::{SHORTEN_PAUSE, VfsFile, shorten};
use crate::{ErrorKind, IoMode, LogError};

/// How often the log's thread looks whether a full disk has space again.
const FULL_RETRY: Duration = Duration::from_secs(1);
/// How long nothing must have been submitted before the newest batch is marked as synced.
const IDLE: Duration = Duration::from_millis(50);
/// The space that a closed log keeps, so that the next start can make a segment on a full disk. A log of shorter segments keeps none.
pub(super) const KEPT_BYTES: u64 = 256 << 10;
/// The same in checkpoints, if that is more. A start writes one, and about as much again when every group holds an election.
const KEPT_CHECKPOINTS: u64 = 16;

/// What the log's thread remembers from one call to the next.
#[derive(Default)]
struct Timers {
    /// When it next checks whether a full disk has space.
    look_at: Option<Instant>,
    /// Removed segments still take space.
    has_removed: bool,
    /// The next sequence when it began to count idle time.
    idle_since: Option<u64>,
}

impl Core {
    /// The oldest segment, if it holds no live entry and that fact is synced.
    pub(super) fn removable(&mut self) -> Option<u64> {
        let oldest = *self.files.keys().next()?;
        let is_needed = self
            .groups
            .live
            .get(&oldest)
            .is_some_and(|live| live.entries > 0);
        if oldest == self.segment || self.files.len() < 2 || is_needed {
            return None;
        }
        let submitted = self.next_seq - 1;
        let after = *self.emptied.entry(oldest).or_insert(submitted);
        (self.durable >= after || bug(Bug::PurgeBeforeSync)).then_some(oldest)
    }

    /// Whether a segment is planned that the writer has not reported yet. It may still take the prepared file, or have taken an earlier one.
    fn is_rotating(&self) -> bool {
        !self.files.contains_key(&self.segment)
    }

    /// Offers the prepared file to the next segment that is planned. The log's thread repeats this after a rotation.
    fn offer(&mut self, prepared: &Prepared) {
        self.ready = (!self.is_rotating()).then_some(prepared.size);
        self.disk.has_next();
    }
}

impl Shared {
    /// Wakes the log's thread, or starts it, unless it is awake.
    pub(super) fn try_wake(&self, core: &mut Core) -> Result<(), LogError> {
        if matches!(core.own, Thread::Asleep | Thread::Dozing) {
            let woken = self.worker.wake(|| {
                let (this, mut timers) = (self.this.clone(), Timers::default());
                move || this.upgrade()?.run(&mut timers)
            });
            woken.map_err(|error| {
                LogError::io("cannot start the log's thread", &self.options.dir, error).latched()
            })?;
            core.own = Thread::Awake;
        }
        Ok(())
    }

    /// The same for work that can wait. If the system refuses a thread, the next call tries again.
    pub(super) fn wake(&self, core: &mut Core) {
        drop(self.try_wake(core));
    }

    /// The same for queued batches that nobody else writes. Without a thread their tickets would never complete, so the log stops.
    pub(super) fn wake_for_queue(&self, mut core: MutexGuard<'_, Core>) {
        if !core.busy
            && !core.queue.is_empty()
            && let Err(error) = self.try_wake(&mut core)
        {
            drop(core);
            self.fail(error);
        }
    }

    /// Removes segments that nobody needs any more, or lets the log's thread do it: whoever has just written has others waiting.
    pub(super) fn clean_up(&self) -> Result<(), LogError> {
        if self.options.io == IoMode::Inline {
            return self.purge().map(|mut files| files.clear());
        }
        let mut core = self.core();
        if core.removable().is_some() {
            self.wake(&mut core);
        }
        Ok(())
    }

    /// Removes the oldest segments that hold no live entry, once that fact is synced. They are struck off the manifest
    /// first: a segment that is missing although it is named was lost. Returns all removed files, whose space is free once they are closed.
    /// If the manifest has no space, the log reports a full disk and the next call retries. Any other failure stops the log.
    pub(super) fn purge(&self) -> Result<MutexGuard<'_, Vec<Arc<dyn VfsFile>>>, LogError> {
        let mut files = self.purging.lock().unwrap_or_else(PoisonError::into_inner);
        let mut core = self.core();
        let mut gone = std::mem::take(&mut core.unstruck);
        while let Some(oldest) = core.removable() {
            gone.extend(core.files.remove_entry(&oldest));
            core.emptied.remove(&oldest);
            core.groups.live.remove(&oldest);
        }
        let oldest = core.files.keys().next().copied();
        drop(core);
        let Some(oldest) = oldest.filter(|_| !gone.is_empty()) else {
            return Ok(files);
        };
        // The system reports a failed sync of a directory once, and it may concern the name of a new segment. So no segment is
        // named meanwhile, nor after a failure.
        let mut writer = self.writer.lock().unwrap_or_else(PoisonError::into_inner);
        match self.remove(&mut writer, oldest, &mut gone) {
            Ok(()) => files.extend(gone.into_values()),
            Err(error) if error.kind() == ErrorKind::Full => {
                let mut core = self.core();
                core.unstruck = gone;
                core.disk.wrote(Some(&error));
                self.wake(&mut core);
            }
            Err(error) => {
                self.core().error.get_or_insert_with(|| error.clone());
                return Err(error);
            }
        }
        Ok(files)
    }

    /// Removes the segments in `gone`, which are those below `oldest`.
    fn remove(
        &self,
        writer: &mut Writer,
        oldest: u64,
        gone: &mut BTreeMap<u64, Arc<dyn VfsFile>>,
    ) -> Result<(), LogError> {
        writer.manifest.strike(oldest)?;
        let (dir, mut ids) = (&self.options.dir, std::mem::take(&mut writer.unremoved));
        if self.vfs.removes_open_files() {
            ids.extend(gone.keys());
        }
        for (id, file) in gone.extract_if(.., |_, _| !self.vfs.removes_open_files()) {
            match Arc::strong_count(&file) {
                1 => ids.push(id),
                _ => writer.unremoved.push(id),
            }
        }
        for id in ids {
            let path = segment::segment_path(dir, id);
            match self.vfs.try_remove(&path) {
                // The next purge or the next start removes it.
                Err(error) if crate::vfs::os::is_held(&error) => writer.unremoved.push(id),
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    let error = LogError::io("cannot remove an old segment", &path, error);
                    return Err(error.latched());
                }
                _ => {}
            }
        }
        self.vfs
            .sync_dir(dir)
            .map_err(|error| LogError::io("cannot sync the log's directory", dir, error).latched())
    }

    /// Gives back at the end what the next run does not need: old segments, the file that waits to become a segment, and the zeros
    /// behind the last batch. It keeps [`KEPT_BYTES`] or more of those zeros or, if there are fewer, of that file. The next start removes what is left.
    pub(super) fn leave(&self) {
        let _ = self.purge().map(|mut files| files.clear());
        let ready = self
            .next
            .ready
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .take();
        let core = self.core();
        let kept = match segment_bytes_min(&self.options) > KEPT_BYTES {
            true => KEPT_BYTES.max(KEPT_CHECKPOINTS * core.groups.weight()),
            false => 0,
        };
        let footer = core.groups.footer_room(core.segment);
        let (from, to) = (core.offset + kept, core.size.saturating_sub(footer));
        let file = core.files.get(&core.segment).cloned();
        let needs_file = kept > 0 && from > to && core.error.is_none();
        drop(core);
        if let Some(Prepared {
            path, file, size, ..
        }) = ready
        {
            let is_kept = needs_file && file.set_len(size.min(kept)).is_ok();
            if !is_kept {
                let _ = self.vfs.remove(&path);
            }
        }
        if let Some(file) = file.filter(|_| from < to) {
            let _ = file.discard_zeros(from, to);
        }
    }

    /// Ends the log's thread and gives the directory up.
    pub(super) fn stop(&self) {
        self.end_thread();
        self.close_removed();
        self.core().lock = None;
    }

    fn close_removed(&self) {
        self.purging
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clear();
    }

    pub(super) fn end_thread(&self) {
        let mut core = self.core();
        core.own = Thread::Closed;
        let waiters = core.waiters.take_all();
        drop(core);
        waiters.wake();
        self.worker.stop();
        self.stop_syncer();
    }

    /// Stops the log after a failure of its thread.
    pub(super) fn fail(&self, error: LogError) {
        let mut core = self.core();
        core.error.get_or_insert(error);
        let waiters = core.waiters.take_all();
        let progress = core.progress.clone();
        drop(core);
        waiters.wake();
        // Who polls is not among those that wait.
        if let Some(call) = progress {
            call();
        }
    }

    /// Allocates the next segment ahead of its use: twice as long as the one at hand unless that is the first, within a quarter of
    /// what the disk has left, which others need as well. A large checkpoint overrides both: the file holds it three to eight times, as
    /// space allows. A full disk shows in `space`. Later calls write zeros into it, if syncs are small.
    pub(super) fn prepare_next(&self) {
        let mut ready = self
            .next
            .ready
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let mut core = self.core();
        if core.unprepared_until.is_some() {
            return;
        }
        let checkpoint = core.groups.weight();
        // New groups can outgrow the file.
        let serves = |file: &&mut Prepared| core.is_rotating() || file.size >= 2 * checkpoint;
        if let Some(prepared) = ready.as_mut().filter(serves) {
            core.offer(prepared);
            if core.is_fill_due() {
                drop(core);
                let filled = prepared.fill_step();
                self.core().ready_filled = filled.as_ref().map_or(u64::MAX, |()| prepared.filled);
                // Without space for the zeros, the file still reads as zeros.
                if let Err(error) = filled
                    && error.kind() != ErrorKind::Full
                {
                    self.fail(error);
                }
            }
            return;
        }
        drop(core);
        let dir = &self.options.dir;
        // Where the disk does not say, the attempt does.
        let available = self.vfs.available(dir).unwrap_or(u64::MAX);
        let least = (available / 4).clamp(3 * checkpoint, 8 * checkpoint);
        let held = ready.as_ref().map_or(0, |file| file.size);
        // An attempt would only take the space of others for a moment. Some file systems report zero for every figure.
        let floor = segment_bytes_min(&self.options);
        let is_hopeless = least > floor.max(available.saturating_add(held))
            && self.vfs.capacity(dir).is_ok_and(|bytes| bytes > 0);
        let mut core = self.core();
        core.ready = None;
        if is_hopeless {
            // An outgrown file has little room, so it only serves a rotation that frees all other segments.
            let smallest = smallest_size(checkpoint, FOOTER_GAP + FOOTER as u64);
            let is_empty = core.groups.live.values().all(|live| live.entries == 0);
            if let Some(file) = ready
                .as_ref()
                .filter(|file| is_empty && file.size >= smallest)
            {
                core.offer(file);
                core.ready_filled = u64::MAX;
            }
            let what = format!("cannot fill a segment of {least} bytes");
            let error = LogError::io(&what, dir, io::ErrorKind::StorageFull.into());
            return core.disk.has_no_next(error);
        }
        // Most runs of a small database never fill their first segment.
        let is_first = core.syncs_before_segment == 0 && floor > KEPT_BYTES;
        let wanted = (core.limited(core.size << u8::from(!is_first))).min(available / 4);
        drop(core);
        *ready = None;
        let size = segment_size(&self.options, wanted, 0, 0).max(least.next_multiple_of(4096));
        let made = segment::prepare(&*self.vfs, &dir.join("next.tmp"), size, 0);
        let mut core = self.core();
        match made {
            Ok(prepared) => {
                core.offer(&prepared);
                core.ready_filled = prepared.filled;
                *ready = Some(prepared);
            }
            Err(error) => match error.or_waits() {
                error if error.kind() == ErrorKind::Full => core.disk.has_no_next(error),
                error => {
                    drop(core);
                    self.fail(error);
                }
            },
        }
    }

    /// Writes an empty batch behind the newest one, if that is synced and nothing says so. An idle log is marked once:
    /// the mark itself needs no proof.
    pub(super) fn mark_synced(&self) -> Result<bool, LogError> {
        let mut core = self.core();
        core.healthy()?;
        let len = BATCH_HEADER as u64;
        if core.busy || !core.queue.is_empty() || !core.unproven() || !core.fits(len, 0, 0) {
            return Ok(false);
        }
        core.push_mark();
        let is_small = core.unprepared_until.is_some() && core.files.len() == 1;
        drop(core);
        if is_small {
            // An idle log does not need these descriptors.
            let mut writer = self.writer.lock().unwrap_or_else(PoisonError::into_inner);
            writer.manifest.file.release();
            writer.votes.file.release();
        }
        self.flush()
    }

    /// The log's own thread: writes what nobody waits for, prepares segments and removes them, marks what is synced when the
    /// log is idle, and tries again when the disk was full. Returns how long it sleeps, if there is a limit.
    #[expect(
        clippy::disallowed_methods,
        reason = "a thread that drives; how often it is woken must not put off what it does by the clock"
    )]
    fn run(&self, timers: &mut Timers) -> Option<Duration> {
        let mut core = self.core();
        // Whoever wakes the thread has changed its state.
        let mut mark =
            timers.idle_since.take() == Some(core.next_seq) && core.own == Thread::Asleep;
        while core.own != Thread::Closed && core.error.is_none() {
            core.own = Thread::Awake;
            let wants_space = core.disk.shortage().is_some();
            drop(core);
            let mut prepare = true;
            if wants_space {
                let now = Instant::now();
                prepare = timers.look_at.is_none_or(|at| now >= at);
                if prepare {
                    timers.look_at = Some(now + FULL_RETRY);
                }
                // All of it at once, whoever waits for the disk.
                self.close_removed();
            }
            // Whoever waits learns of a failure by the state that it leaves.
            let _ = match std::mem::take(&mut mark) {
                true => self.mark_synced(),
                false => self.flush(),
            };
            match self.purge() {
                Ok(mut files) => {
                    // Whoever reads one gives it back when it is done.
                    files.pop_if(|file| Arc::strong_count(file) > 1 || !shorten(&**file));
                    timers.has_removed = !files.is_empty();
                }
                Err(error) => self.fail(error),
            }
            if prepare {
                self.prepare_next();
            }
            core = self.core();
            if let Some((own, pause)) = self.rest(&mut core, timers, Instant::now()) {
                core.own = own;
                return pause;
            }
        }
        None
    }

    /// How the log's thread sleeps, and for how long at most. `None` if it has more work, or has to end.
    fn rest(
        &self,
        core: &mut Core,
        timers: &mut Timers,
        now: Instant,
    ) -> Option<(Thread, Option<Duration>)> {
        if core.own == Thread::Closed || core.error.is_some() || core.removable().is_some() {
            return None;
        }
        let is_offer_due = core.ready.is_none() && !core.is_rotating();
        let rotated = core.unprepared_until.is_none()
            && (self.next.ready.try_lock())
                .is_ok_and(|ready| ready.is_none() || is_offer_due || core.is_fill_due());
        let idle = core.busy || core.queue.is_empty();
        // Space comes back without anybody saying so.
        let retry = timers
            .look_at
            .map_or(Duration::ZERO, |at| at.saturating_duration_since(now));
        if core.disk.is_full() {
            Some((Thread::Awake, Some(retry)))
        } else if idle && core.disk.shortage().is_some() {
            Some((Thread::Asleep, Some(retry)))
        } else if !idle || rotated {
            None
        } else if timers.has_removed {
            Some((Thread::Asleep, Some(SHORTEN_PAUSE)))
        } else if core.worth_proving > core.proven && !core.has_deferred() {
            // While somebody writes, this only looks on, and nobody pays for waking it. A batch on its way counts: without
            // it this thread would sleep without an end between any two writes, and be woken after each.
            timers.idle_since = Some(core.next_seq);
            Some((Thread::Asleep, Some(IDLE)))
        } else {
            Some((Thread::Dozing, None))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vfs::SimFs;
    use crate::vfs::sim::Fault;
    use crate::{
        Base, Entry, EntryKind, GroupId, Index, Log, LogOptions, Record, StoreId, Term, WriteBatch,
    };

    fn open(fs: &SimFs) -> Log {
        let mut options = LogOptions::new("/log", StoreId(1));
        options.io = IoMode::Inline;
        let (log, _) = Log::open(fs.shared(), options).unwrap();
        log
    }

    fn batch() -> WriteBatch {
        let mut batch = WriteBatch::new();
        batch.push(GroupId(1), Record::Compact(Base::default()));
        batch
    }

    /// Each write would pay for a wake-up otherwise.
    #[test]
    fn thread_of_the_log_is_not_woken_after_each_of_many_writes() {
        let fs = SimFs::new(1);
        let options = LogOptions::new("/log", StoreId(1));
        let (log, _) = Log::open(fs.shared(), options).unwrap();
        log.write(batch()).unwrap();
        let shared = &log.0.0;
        let disk = shared.writer.lock().unwrap();
        std::thread::scope(|scope| {
            let writing = scope.spawn(|| log.write(batch()));
            while !shared.core().busy {
                std::thread::yield_now();
            }
            // It looks around, and sees the write that is under way.
            shared.wake(&mut shared.core());
            let is_dozing = loop {
                let core = shared.core();
                if core.own != Thread::Awake {
                    break core.own == Thread::Dozing;
                }
                drop(core);
                std::thread::yield_now();
            };
            drop(disk);
            writing.join().unwrap().unwrap();
            assert!(!is_dozing);
        });
        log.close().unwrap();
    }

    #[test]
    fn threads_end_when_the_log_is_idle_and_start_again_with_work() {
        let (log, _) =
            Log::open(SimFs::new(1).shared(), LogOptions::new("/log", StoreId(1))).unwrap();
        log.defer_syncs(Duration::from_millis(1), GroupId(0))
            .unwrap();
        log.write(batch()).unwrap();
        let shared = &log.0.0;
        for index in 1..=2 {
            let mut entries = WriteBatch::new();
            let entry = Entry {
                index: Index(index),
                term: Term(1),
                kind: EntryKind::Normal,
                payload: "a".into(),
            };
            entries.push(GroupId(1), Record::Entries(vec![entry]));
            log.enqueue_deferrable(entries).unwrap();
            log.wake();
            // Each thread holds a weak reference beside the log's own.
            while Arc::weak_count(shared) > 1 {
                std::thread::park_timeout(Duration::from_millis(10));
            }
            let core = shared.core();
            assert!(core.queue.is_empty() && !core.has_deferred() && !core.unproven());
        }
    }

    /// The failed sync of a purge may be that of the name which the writer gives next.
    #[test]
    fn writer_that_waited_for_a_purge_writes_nothing_after_its_failure() {
        let fs = SimFs::new(1);
        let log = open(&fs);
        let shared = &log.0.0;
        let purging = shared.writer.lock().unwrap();
        std::thread::scope(|scope| {
            let writing = scope.spawn(|| log.write(batch()));
            while !shared.core().busy {
                std::thread::yield_now();
            }
            let before = fs.op_count();
            shared.core().error = Some(LogError::new(ErrorKind::Io, "the purge failed"));
            drop(purging);
            assert_eq!(writing.join().unwrap().unwrap_err().kind(), ErrorKind::Io);
            assert_eq!(fs.op_count(), before);
        });
    }

    /// The log's thread may run between any two steps of a rotation. Each bit of `moments` is one such place.
    #[test]
    fn shrink_starts_a_segment_whenever_the_next_file_was_prepared() {
        for moments in 0..16 {
            let fs = SimFs::new(1);
            let log = open(&fs);
            let shared = &log.0.0;
            let prepare_at = |moment: u8| {
                if moments >> moment & 1 == 1 {
                    shared.prepare_next();
                }
            };
            log.write(batch()).unwrap();
            prepare_at(0);
            shared.plan_segment(&mut shared.core(), 0);
            prepare_at(1);
            let mut writer = shared.writer.lock().unwrap();
            writer.backlog.extend(shared.core().queue.drain(..));
            assert!(writer.step(&shared.next, &mut None).unwrap());
            drop(writer);
            prepare_at(2);
            log.write(batch()).unwrap();
            prepare_at(3);
            let before = shared.core().segment;
            log.shrink().unwrap();
            let segments: Vec<u64> = shared.core().files.keys().copied().collect();
            assert_eq!(segments, [before + 1], "moments {moments:04b}");
        }
    }

    #[test]
    fn shrink_ends_in_a_small_segment_behind_a_planned_one() {
        let log = open(&SimFs::new(1));
        let shared = &log.0.0;
        // The second segment is as small as the first.
        shared.plan_segment(&mut shared.core(), 0);
        log.write(batch()).unwrap();
        shared.prepare_next();
        shared.plan_segment(&mut shared.core(), 0);
        log.enqueue(batch()).unwrap();
        let planned = shared.core().size;
        log.shrink().unwrap();
        assert!(shared.core().size < planned);
        assert_eq!(log.stats().segments, 1);
    }

    #[test]
    fn purge_without_space_keeps_the_segment_and_is_retried_unless_the_sync_failed() {
        for fault in [Fault::Write, Fault::Sync] {
            let fs = SimFs::new(1);
            let log = open(&fs);
            let shared = &log.0.0;
            log.write(batch()).unwrap();
            shared.plan_segment(&mut shared.core(), 0);
            let mut writer = shared.writer.lock().unwrap();
            writer.backlog.extend(shared.core().queue.drain(..));
            assert!(writer.step(&shared.next, &mut None).unwrap());
            shared.core().files.insert(2, Arc::clone(&writer.file));
            shared.core().durable = writer.written_seq;
            drop(writer);
            fs.fail_with(crate::vfs::os::NO_SPACE);
            fs.fail_next(fault);
            let closable = shared.purge().map(|files| files.len());
            if fault == Fault::Sync {
                assert_eq!(closable.unwrap_err().kind(), ErrorKind::Io);
                assert_eq!(log.write(batch()).unwrap_err().kind(), ErrorKind::Io);
                continue;
            }
            // The thread would shorten a returned file, which the manifest still names.
            assert_eq!(closable.unwrap(), 0);
            assert!(shared.core().disk.is_full());
            assert_eq!(shared.purge().unwrap().len(), 1);
        }
    }

    #[test]
    fn old_segment_that_somebody_has_removed_counts_as_removed() {
        let fs = SimFs::new(1);
        let log = open(&fs);
        log.write(batch()).unwrap();
        let shared = &log.0.0;
        let mut writer = shared.writer.lock().unwrap();
        let mut gone = BTreeMap::from([(77, Arc::clone(&writer.file))]);
        shared.remove(&mut writer, 1, &mut gone).unwrap();
    }
}
