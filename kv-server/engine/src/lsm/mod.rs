//! The engine on disk: one LSM tree for all groups, without a journal of its own. All its IO goes through [`Vfs`](raft_log::vfs::Vfs).
//!
//! Batches go into a memtable. A worker flushes full memtables as sorted runs of tables, and merges runs. The log is the journal: after a
//! crash the engine is at the end of some earlier batch, at or after [`Engine::durable_index`], and the log is replayed from there.
//!
//! Under writes the engine keeps several runs, and so rewrites little. Reads count the time that they lose to those runs, and an interval is
//! merged once they have lost as much as the merge costs. Until then, scans note the dead rows at their start, and later scans skip them.
//!
//! | modules | job |
//! |---|---|
//! | `page`, `compression`, `filter`, `section`, `table`, `output` | the format of tables; reading and writing them |
//! | `tree`, `history`, `manifest`, `directory` | runs and extents; their commit; the open and the migration |
//! | `memtable`, `tail`, `view`, `held`, `lookups`, `cursor`, `notes`, `cache` | reads |
//! | `staged` | batches that do not fit into memory |
//! | `worker`, `thread`, `planner`, `sample`, `pacing`, `copy`, `reaper`, `space`, `reserve` | background work |
//!
//! `docs/internals/format.md` describes the files, and `docs/internals/durability.md` what a crash or a failed call leaves.
//!
//! # Who waits for whom
//!
//! Readers wait only for the disk. A write waits when memtables fill faster than they are flushed: for at most 5 ms while they hold less than
//! [`LsmOptions::unpersisted_bytes_max`], and beyond that until a flush ends.
//!
//! While free space is short, [`Engine::out_of_space`] is true, and the front ends refuse proposals. Writes go on into memory, without
//! waiting, up to [`LsmOptions::full_disk_bytes_max`]; beyond that they fail. [`Engine::persist`] waits for space, and [`Engine::close`] leaves
//! the rest to the log. [`Engine::request_reclaim`] then releases the reserve, so that deletions can be flushed and tables merged.
//!
//! # What it does not do
//!
//! It verifies a page when it reads it, not at the open. It does not bound how long a snapshot is held, or the disk space that it keeps.
//! A snapshot that outlives its engine removes no file, and fails once the next engine has removed its tables.

mod bugs;
mod cache;
mod codec;
mod compression;
mod copy;
mod correction;
mod cursor;
mod digest;
mod directory;
mod files;
mod filter;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod held;
mod history;
pub mod inspect;
mod keys;
mod lookups;
mod manifest;
mod memtable;
mod notes;
mod older;
mod options;
mod output;
mod pacing;
mod page;
mod pairs;
mod parity;
mod planner;
mod reaper;
mod reserve;
mod retries;
mod run_cursor;
pub mod salvage;
mod sample;
mod section;
mod shared;
mod space;
mod staged;
mod table;
mod tail;
#[cfg(test)]
mod tests;
mod thread;
mod tree;
mod view;
mod worker;

use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use raft_log::vfs::{RealFs, SharedVfs};
use raft_log::{GroupId, Index};

pub use self::cache::BulkRead;
pub use self::options::{FlushObserver, LsmOptions};
pub use self::reserve::RESERVE;

use self::directory::{Claim, FORMAT};
use self::files::{Files, lock};
use self::held::HeldSnapshot;
use self::shared::{Phase, SEALED_MAX, Shared, State, disk_full};
use self::thread::Thread;
use self::tree::{Extent, extents};
use self::worker::{Stepped, Worker};
use super::expiry::IntervalsOf;
use super::{Encoded, Engine, EngineBatch, EngineError, Mark, Patience, Snapshot, Staged, Trouble};

/// How long a write is held back at most while the active memtable grows beyond its size.
const SLOW_WRITE: Duration = Duration::from_millis(5);
/// A wait without a deadline looks at the state again after this time.
const LONG_WAIT: Duration = Duration::from_secs(3600);

/// The engine; see the module.
///
/// Dropping it without [`Engine::close`] is a crash: what is not durable is lost, to be replayed from the log.
pub struct LsmEngine {
    shared: Arc<Shared>,
    driver: Driver,
}

/// Who calls [`Worker::step`].
enum Driver {
    Thread(Arc<Thread>),
    /// The owner does, with the time that it gave last. A call that has to wait for the worker steps it itself.
    Owner(Box<Mutex<(Worker, Duration)>>),
}

impl LsmEngine {
    /// Opens the engine in a directory that this process has locked. It creates the engine where there is none, and migrates the files of
    /// an earlier release.
    ///
    /// # Errors
    ///
    /// An option out of its bounds, an IO error, and damage to what must be read at open.
    pub fn open(dir: &Path, options: LsmOptions) -> Result<Self, EngineError> {
        Self::open_in(Arc::new(RealFs::new()), dir, options, &mut || Ok(()))
    }

    /// As [`LsmEngine::open`], on any file system. It calls `claim` when a new or migrated engine is complete, just before that engine starts
    /// to count and older versions can no longer read the directory.
    ///
    /// # Errors
    ///
    /// Those of [`LsmEngine::open`] and of `claim`.
    pub fn open_in(
        vfs: SharedVfs,
        dir: &Path,
        mut options: LsmOptions,
        claim: &mut dyn FnMut() -> Result<(), EngineError>,
    ) -> Result<Self, EngineError> {
        let mut patience = Patience::default();
        let (shared, worker) = loop {
            match load(Arc::clone(&vfs), dir, options.clone(), claim) {
                // The attempt may have created files.
                Err(error) if patience.allows(error.trouble()) => options.is_durable = false,
                loaded => break loaded?,
            }
        };
        let driver = Driver::Thread(Thread::new(&shared, worker));
        Ok(Self { shared, driver })
    }

    /// Opens the engine without a thread, for simulations: background work happens only in [`LsmEngine::step`] and in calls that wait for
    /// it. Such a call fails instead of waiting for a full disk.
    pub fn open_stepped(
        vfs: SharedVfs,
        dir: &Path,
        options: LsmOptions,
    ) -> Result<Self, EngineError> {
        let (shared, worker) = load(vfs, dir, options, &mut || Ok(()))?;
        let driver = Driver::Owner(Box::new(Mutex::new((worker, Duration::ZERO))));
        Ok(Self { shared, driver })
    }

    /// Does one piece of background work, at `now` on a clock that never goes back. Returns false if there was none, or if the engine has a
    /// thread.
    pub fn step(&self, now: Duration) -> Result<bool, EngineError> {
        let Driver::Owner(driver) = &self.driver else {
            return Ok(false);
        };
        let (worker, last) = &mut *lock(driver);
        *last = now;
        Ok(worker.step(&|| now)? == Stepped::Worked)
    }

    /// Verifies the tables in which reads or merges have found damage, before or after a restart. Call it right after the open.
    ///
    /// The open itself accepts such tables, because a store that cannot be rebuilt can still serve its other keys.
    ///
    /// # Errors
    ///
    /// [`Trouble::Damage`] if such a table is still in use and still damaged, and IO errors. The engine keeps running.
    pub fn verify_suspects(&self) -> Result<(), EngineError> {
        let view = self.shared.view.load_full();
        let verified = directory::verify_suspects(&self.shared.files, &view.base.runs);
        self.shared.files.close_all();
        verified
    }

    /// Waits until the worker has made progress, or for the time-out.
    fn wait<'a>(
        &'a self,
        state: MutexGuard<'a, State>,
        timeout: Duration,
    ) -> Result<MutexGuard<'a, State>, EngineError> {
        let sleep = |state, timeout| {
            let waited = self.shared.progress.wait_timeout(state, timeout);
            Ok(waited.unwrap_or_else(PoisonError::into_inner).0)
        };
        let driver = match &self.driver {
            Driver::Thread(thread) if thread.is_served() => return sleep(state, timeout),
            Driver::Thread(thread) => {
                drop(state);
                thread.work();
                return sleep(self.shared.lock(), SLOW_WRITE);
            }
            Driver::Owner(driver) => driver,
        };
        drop(state);
        let (worker, now) = &mut *lock(driver);
        if worker.step(&|| *now)? != Stepped::Worked {
            // The flush is paused after a failure. One more attempt decides.
            worker.hurry();
            let flushed = self.shared.lock().flushed_count;
            while self.shared.lock().flushed_count == flushed {
                if worker.step(&|| *now)? != Stepped::Worked {
                    return Err(no_room_to_flush());
                }
            }
        }
        Ok(self.shared.lock())
    }

    /// Waits until so many memtables are flushed. It gives up if the engine closes while flushes fail.
    fn wait_for_flushes<'a>(
        &'a self,
        mut state: MutexGuard<'a, State>,
        flushes: u64,
    ) -> Result<(), EngineError> {
        state.awaited_flushes = state.awaited_flushes.max(flushes);
        while state.flushed_count < flushes {
            state.check()?;
            if state.is_closing_soon && state.is_stalled {
                return Err(disk_full(
                    "persist",
                    "the engine is closing, and the flush keeps failing",
                ));
            }
            state = self.wait(state, LONG_WAIT)?;
        }
        Ok(())
    }

    /// Waits until a batch may be added: see [`LsmOptions::unpersisted_bytes_max`].
    fn admit(&self) -> Result<MutexGuard<'_, State>, EngineError> {
        let options = &self.shared.files.options;
        let (mut state, mut has_waited) = (self.shared.lock(), false);
        loop {
            state.check()?;
            if state.phase != Phase::Open {
                return Err(EngineError::other("write a batch", "the engine is closing"));
            }
            let limit = self.shared.active_limit(&state);
            // Small memtables for large rows save memory only if no more of them may wait.
            let bytes_max = match limit < state.memtable_limit {
                true => options.unpersisted_bytes_max / options.memtable_bytes * limit,
                false => options.unpersisted_bytes_max,
            };
            if state.active.memtable.bytes >= limit && state.sealed.len() < SEALED_MAX {
                self.shared.seal(&mut state, None);
            }
            // A sealed memtable counts as full at most, so that one large batch does not stall the next.
            let sealed: u64 = state
                .sealed
                .iter()
                .map(|sealed| sealed.memtable.bytes.min(limit))
                .sum();
            let active = state.active.memtable.bytes;
            if active < limit && sealed + active < bytes_max {
                return Ok(state);
            }
            let bytes = state.memtable_bytes();
            if self.shared.is_out_of_space() && state.is_stalled {
                if bytes < options.full_disk_bytes_max {
                    return Ok(state);
                }
                let text = format!("the disk is full, and {bytes} bytes wait in memory");
                return Err(disk_full("write a batch", text));
            }
            if bytes >= bytes_max {
                state = self.wait(state, LONG_WAIT)?;
            } else if std::mem::replace(&mut has_waited, true) {
                return Ok(state);
            } else {
                state = self.wait(state, SLOW_WRITE)?;
            }
        }
    }

    /// Keeps no disk space free for deletions, for an owner that accepts no writes. Merges still respect the free space.
    #[must_use]
    pub fn without_headroom(self) -> Self {
        {
            let mut state = self.shared.lock();
            state.space.is_unmeasured = true;
            self.shared.measure_space(&mut state);
        }
        self
    }

    /// Stops the worker, which leaves its work undone.
    fn stop(&self) {
        self.shared.enter(Phase::Stopped);
        if let Driver::Thread(thread) = &self.driver {
            thread.stop();
        }
        let _staging = lock(&self.shared.staged_id);
        self.shared.files.is_running.store(false, Relaxed);
    }

    /// The end of a close. Returns the failure that has stopped the engine, if there is one.
    fn shut_down(&self) -> Result<(), EngineError> {
        self.stop();
        if let Driver::Owner(driver) = &self.driver {
            lock(driver).0.clean_up();
        }
        let state = self.shared.lock();
        state.failure.as_ref().map_or(Ok(()), |_| state.check())
    }
}

fn load(
    vfs: SharedVfs,
    dir: &Path,
    options: LsmOptions,
    claim: Claim<'_>,
) -> Result<(Arc<Shared>, Worker), EngineError> {
    options.validate()?;
    // The process may change its working directory while the engine runs.
    let dir = &vfs.absolute(dir).map_err(files::failed("find", dir))?;
    let files = Files::new(vfs, dir.join(FORMAT.to_string()), options);
    let opened = directory::open(&files, dir, claim)?;
    files.is_running.store(true, Relaxed);
    let shared = Arc::new(Shared::new(&files, &opened.manifest.contents));
    *lock(&shared.staged_id) = opened.next_id + staged::ID_DISTANCE;
    let worker = Worker::new(&shared, dir, opened);
    Ok((shared, worker))
}

impl Drop for LsmEngine {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Engine for LsmEngine {
    fn write(&self, batch: EngineBatch) -> Result<(), EngineError> {
        self.write_encoded(Encoded::new(&batch.changes)?, batch.mark)
    }

    fn write_encoded(&self, changes: Encoded, mark: Option<Mark>) -> Result<(), EngineError> {
        self.shared.add(&mut *self.admit()?, changes, mark);
        Ok(())
    }

    fn stage(&self) -> Option<Box<dyn Staged>> {
        Some(Box::new(staged::StagedTables::new(&self.shared)))
    }

    fn try_persist(&self) -> Result<(), EngineError> {
        let mut state = self.shared.lock();
        let flushes = self.shared.request_flush(&mut state);
        state.awaited_flushes = state.awaited_flushes.max(flushes);
        while state.check().map(|()| state.flushed_count < flushes)? {
            if state.is_stalled && self.shared.is_out_of_space() {
                return Err(no_room_to_flush());
            }
            state = self.wait(state, LONG_WAIT)?;
        }
        Ok(())
    }

    fn is_saturated(&self) -> bool {
        self.shared.is_out_of_space() && {
            let (options, state) = (&self.shared.files.options, self.shared.lock());
            // One slice of entries may take several writes.
            let margin = (options.full_disk_bytes_max - options.unpersisted_bytes_max) / 4;
            state.check().is_ok() && state.memtable_bytes() + margin >= options.full_disk_bytes_max
        }
    }

    fn is_behind(&self) -> bool {
        self.shared.lock().sealed.len() >= SEALED_MAX
    }

    fn tombstones(&self, from: &[u8], to: &[u8]) -> u64 {
        let view = self.shared.view.load();
        let runs = (view.base.main().iter()).filter(|run| run.size.tombstones > 0 && from < to);
        let extents = runs.flat_map(|run| run.overlapping(from, to));
        let within = extents.filter(|extent| extent.from >= from && extent.to <= to);
        within.map(|extent| extent.size.tombstones).sum()
    }

    fn expire_intervals_by(&self, floor_of: IntervalsOf) -> bool {
        self.shared.files.floor_of.get_or_init(|| floor_of);
        true
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let view = self.shared.view.load();
        view.get(view.tail.len(), key)
    }

    fn get_with(&self, key: &[u8], see: &mut dyn FnMut(&[u8])) -> Result<bool, EngineError> {
        let view = self.shared.view.load();
        view.get_with(view.tail.len(), key, see)
    }

    fn get_long(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.shared.view.load().get_long(key)
    }

    fn snapshot(&self) -> Arc<dyn Snapshot> {
        HeldSnapshot::new(&self.shared.holders, self.shared.snapshot(None).0)
    }

    fn snapshot_of(&self, group: GroupId) -> (Arc<dyn Snapshot>, Option<Bytes>) {
        let (snapshot, record) = self.shared.snapshot(Some(group));
        (HeldSnapshot::new(&self.shared.holders, snapshot), record)
    }

    fn marks(&self) -> Vec<Mark> {
        lock(&self.shared.marks).values().cloned().collect()
    }

    fn request_persist(&self) -> Result<(), EngineError> {
        let mut state = self.shared.lock();
        state.check()?;

        if state.is_dirty() && !std::mem::replace(&mut state.wants_flush, true) {
            self.shared.files.signal.notify();
        }
        Ok(())
    }

    fn persist(&self) -> Result<(), EngineError> {
        let mut state = self.shared.lock();
        state.check()?;
        let flushes = self.shared.request_flush(&mut state);
        self.wait_for_flushes(state, flushes)
    }

    fn durable_index(&self, group: GroupId) -> Index {
        let state = self.shared.lock();
        state.durable.get(&group).copied().unwrap_or(Index::ZERO)
    }

    /// Waits for a flush, so it is not for the thread that applies. It writes no tombstones.
    fn drop_range(&self, from: &[u8], to: &[u8]) -> Result<(), EngineError> {
        let mut state = self.shared.lock();
        state.check()?;
        let is_in_tables =
            from < to && (state.base.runs.iter()).any(|run| !run.overlapping(from, to).is_empty());
        if is_in_tables || state.is_dirty() || !state.sealed.is_empty() {
            // This may exceed `SEALED_MAX`, by one for each waiting caller.
            let interval = (Bytes::copy_from_slice(from), Bytes::copy_from_slice(to));
            self.shared
                .seal(&mut state, (from < to).then_some(interval));
        }
        let flushes = state.sealed_count;
        self.wait_for_flushes(state, flushes)
    }

    fn disk_bytes(&self) -> u64 {
        self.shared.lock().table_bytes
    }

    fn data_bytes(&self) -> u64 {
        let state = self.shared.lock();
        state.table_bytes + state.memtable_bytes()
    }

    /// Leaves out the memtables, and the extents whose interval overlaps the excluded keys.
    fn data_bytes_without(&self, excluded: RangeInclusive<u8>) -> u64 {
        let is_outside = |extent: &&Arc<Extent>| {
            extent.to[..] <= [*excluded.start()][..] || extent.from.first() > Some(excluded.end())
        };
        let view = self.shared.view.load();
        let outside = extents(&view.base.runs).filter(is_outside);
        outside.map(|extent| extent.size.bytes).sum()
    }

    fn memory_bytes(&self) -> u64 {
        let cache = &self.shared.files.cache;
        cache.bytes() + cache.pinned_bytes() + self.shared.lock().memtable_bytes()
    }

    fn unflushed_bytes(&self) -> u64 {
        let state = self.shared.lock();
        // A sealed memtable may stand for staged tables of any size.
        match state.sealed.is_empty() {
            true => state.memtable_bytes(),
            false => u64::MAX,
        }
    }

    fn request_reclaim(&self) -> Result<(), EngineError> {
        let mut state = self.shared.lock();
        state.check()?;
        state.reclaims.after_flushes = self.shared.request_flush(&mut state);
        state.reclaims.requested += 1;
        state.reclaims.failure = None;
        state.space.renew_overdraft(&self.shared.files.options);
        self.shared.files.signal.notify();
        Ok(())
    }

    fn is_reclaiming(&self) -> Result<bool, EngineError> {
        let state = self.shared.lock();
        state.check()?;
        match state.reclaims.failure {
            _ if state.reclaims.is_wanted() && state.is_closing_soon => {
                Err(EngineError::other("reclaim space", "the engine is closing"))
            }
            Some(text) => Err(EngineError::other("reclaim space", text)),
            None => Ok(state.reclaims.is_wanted()),
        }
    }

    fn out_of_space(&self) -> bool {
        self.shared.is_out_of_space()
    }

    fn room_for_writes(&self) -> Option<u64> {
        let mut state = self.shared.lock();
        self.shared.measure_space(&mut state);
        state.space.room_for_writes()
    }

    fn room_for_deletes(&self) -> Option<u64> {
        let mut state = self.shared.lock();
        self.shared.measure_space(&mut state);
        let room = state.space.room_for_deletes();
        if state.space.wants_release {
            self.shared.files.signal.notify();
        }
        room
    }

    fn watch_space(&self, is_log_blocked: bool) {
        let mut state = self.shared.lock();
        // With this measurement, writes are refused before they would block in the log.
        self.shared.measure_space(&mut state);
        if is_log_blocked && state.space.reserved > 0 {
            state.space.wants_release = true;
            self.shared.files.signal.notify();
        }
    }

    fn correct_pages(&self) {
        self.shared.files.corrects_pages.store(true, Relaxed);
    }

    fn compress_tables(&self) {
        self.shared.files.compresses.store(true, Relaxed);
    }

    fn set_quota(&self, bytes: u64) {
        let mut state = self.shared.lock();
        state.space.quota = Some(bytes);
        self.shared.measure_space(&mut state);
    }

    fn damage(&self) -> Option<String> {
        let view = self.shared.view.load();
        extents(&view.base.runs).find_map(|extent| extent.table.damage.get().cloned())
    }

    fn begin_close(&self) {
        self.shared.lock().is_closing_soon = true;
        self.shared.progress.notify_all();
    }

    fn close(&self) -> Result<(), EngineError> {
        if !self.shared.enter(Phase::Closing) {
            return Ok(());
        }
        let persisted = self.persist();
        // The worker may have failed after the flush.
        self.shut_down()?;
        match persisted {
            Err(error) if error.trouble() == Trouble::Full => {
                let dir = self.shared.files.dir.display();
                tracing::warn!(%dir, "cannot flush, for lack of disk space or another resource: the next start replays the remaining writes from the log");
                Ok(())
            }
            persisted => persisted,
        }
    }

    fn close_without_flush(&self) -> Result<(), EngineError> {
        match self.shared.enter(Phase::Closing) {
            true => self.shut_down(),
            false => Ok(()),
        }
    }
}

fn no_room_to_flush() -> EngineError {
    let text =
        "the disk has no room for a flush; free some space or delete more keys, then try again";
    disk_full("persist", text)
}
