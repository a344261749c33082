//! The background work: flushes, merges and their commits.
//!
//! The worker has no thread and no clock. Each [`Worker::step`] copies at most 256 KiB or commits one change, so a flush never waits long for
//! a merge. At most one flush and one merge step are in progress.
//!
//! Work that fails for lack of space or for a temporary reason is discarded and starts again with new files, so no sync is repeated over
//! the same pages. A merge corrects a damaged table or avoids it. Every other error stops the engine.

mod merge;
mod save;
mod spill;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use self::merge::{Merging, Reclaim};
use self::save::Save;
use self::spill::Spill;
use super::copy::Copier;
use super::directory::{Opened, remove_legacy};
use super::files::{Files, MANIFEST_SUFFIX, TABLE_SUFFIX};
use super::manifest::{Contents, Manifest, Marks};
use super::pacing::Burst;
use super::planner::{HISTORY_RUNS_MAX, Planner, Turn};
use super::reaper::Reaper;
use super::reserve::Reserve;
use super::retries::Retry;
use super::shared::{Sealed, Shared};
use super::table::Table;
use super::tree::{NamedTables, Run};
use crate::expiry::Floors;
use crate::{EngineError, Trouble};

/// With a backlog of so many runs, a flush gets only every fourth step; with twice as many it waits for merges. That slows the writer down.
pub(super) const RUNS_CROWDED: usize = if cfg!(test) { 16 } else { 24 };

/// The time since the open.
pub(super) type Clock<'a> = &'a dyn Fn() -> Duration;

/// What a step has done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stepped {
    Worked,
    /// Nothing is to do before this time, unless the signal is notified.
    Idle(Option<Duration>),
}

/// A change that the manifest has staged.
struct Commit {
    /// The memtable that it flushes, and when the flush began.
    saved: Option<(Arc<Sealed>, Duration)>,
    /// The manifest file before the change.
    manifest: u64,
    /// The tables that the change no longer names.
    replaced: Vec<Arc<Table>>,
}

pub(super) struct Worker {
    shared: Arc<Shared>,
    files: Arc<Files>,
    manifest: Manifest,
    /// The tables of the staged state.
    named: NamedTables,
    /// The committed runs.
    runs: Vec<Arc<Run>>,
    burst: Burst,
    /// The number of the active memtable, and when the worker first saw something in it.
    dirty_since: Option<(u64, Duration)>,
    /// For files and runs.
    next_id: u64,
    save: Option<Save>,
    merging: Option<Merging>,
    spill: Spill,
    commit: Option<Commit>,
    reclaim: Option<Reclaim>,
    /// The number of reclaim requests that have ended a pause.
    hurried: u64,
    /// For the main runs and for history, and the one whose step came last.
    planners: [Planner; 2],
    planner: usize,
    /// The runs or the floors have changed since the worker looked for expired history.
    may_expire: bool,
    reaper: Reaper,
    reserve: Reserve,
    /// Files that the open found and no state names. They stay until the first write: by then the caller has checked its log against the marks.
    leftovers: Vec<PathBuf>,
    /// See [`Opened::uncleaned`].
    uncleaned: Option<PathBuf>,
    /// Merges wait for the first write too, or for reads that pay for one. So a store that is only opened stays as it is.
    may_merge: bool,
    save_retry: Retry,
    merge_retry: Retry,
    reserve_retry: Retry,
    /// The last flush or commit failed for lack of space, or has kept failing.
    is_blocked: bool,
    /// The committed marks that [`Files::floors`] lack.
    new_marks: Option<Marks>,
    /// A merge has met a damaged table, and has been retried with correction.
    has_met_damage: bool,
    steps: u64,
    /// The bytes that the last step has copied into an unfinished table.
    pub(super) copied: u64,
}

impl Worker {
    /// `dir` is the engine's directory, which has the reserve.
    pub(super) fn new(shared: &Arc<Shared>, dir: &Path, opened: Opened) -> Self {
        let Opened {
            manifest,
            next_id,
            leftovers,
            uncleaned,
        } = opened;
        shared.lock().has_leftovers = !leftovers.is_empty();
        let worker = Self {
            shared: Arc::clone(shared),
            files: Arc::clone(&shared.files),
            runs: manifest.contents.runs.clone(),
            named: NamedTables::of(&manifest.contents.runs),
            new_marks: Some(manifest.contents.marks.clone()),
            manifest,
            burst: Burst::default(),
            dirty_since: None,
            next_id,
            save: None,
            merging: None,
            spill: Spill::default(),
            commit: None,
            reclaim: None,
            hurried: 0,
            planners: [false, true].map(Planner::new),
            planner: 0,
            may_expire: false,
            reaper: Reaper::default(),
            reserve: Reserve::of(dir, &shared.files),
            leftovers,
            uncleaned,
            may_merge: false,
            save_retry: Retry::default(),
            merge_retry: Retry::default(),
            reserve_retry: Retry::default(),
            is_blocked: false,
            has_met_damage: false,
            steps: 0,
            copied: 0,
        };
        worker.report_space();
        worker
    }

    /// Does the most urgent piece of work.
    ///
    /// # Errors
    /// The engine has stopped, now or earlier.
    pub(super) fn step(&mut self, clock: Clock<'_>) -> Result<Stepped, EngineError> {
        self.shared.lock().check()?;
        let stepped = (self.try_step(clock)).inspect_err(|error| self.shared.fail(error))?;
        if stepped == Stepped::Idle(None) {
            self.manifest.close();
        }
        Ok(stepped)
    }

    /// Ends all pauses after failures.
    pub(super) fn hurry(&mut self) {
        self.save_retry.hurry();
        self.merge_retry.hurry();
        self.reserve_retry.hurry();
    }

    /// Removes the files of unfinished work, and those that no snapshot holds. The next start removes the rest.
    pub(super) fn clean_up(&mut self) {
        self.discard_save();
        self.discard_merging();
        self.discard_spill();
        self.reaper.step(&self.files, Duration::MAX / 2, true);
        if self.burst.is_on && self.shared.lock().memtable_bytes() == 0 {
            self.reserve.fit(self.named.file_bytes, false);
        }
    }

    fn runs_changed(&mut self) {
        self.planners.iter_mut().for_each(Planner::runs_changed);
        self.may_expire = true;
    }

    /// Follows the start and the end of a burst of writes. Returns when to look again.
    fn follow_writes(&mut self, now: Duration) -> Option<Duration> {
        let (mut state, was_on) = (self.shared.lock(), self.burst.is_on);
        let next = self.burst.update(&state, now);
        if was_on != self.burst.is_on {
            state.space.wants_resize = true;
            // A flush in the pause shortens the replay after a crash, and returns the memory to the cache.
            state.wants_flush |= was_on && state.active.memtable.bytes >= state.memtable_limit / 4;
        }
        let is_lazy = self.burst.is_on && state.space.has_room_to_double();
        drop(state);
        if self.files.is_lazy.swap(is_lazy, Ordering::Relaxed) != is_lazy {
            self.runs_changed();
        }
        next
    }

    fn try_step(&mut self, clock: Clock<'_>) -> Result<Stepped, EngineError> {
        let now = clock();
        self.steps += 1;
        let space_at = earliest([self.follow_writes(now), self.manage_space(now)]);
        let mut save_at = self.save_retry.pause_end(now);
        if self.commit.is_some() {
            if save_at.is_none() {
                self.publish(clock)?;
                return Ok(Stepped::Worked);
            }
            return Ok(Stepped::Idle(earliest([save_at, space_at])));
        }
        // This comes before the next flush, so writers cannot add memtables faster than readers give them up.
        let Stepped::Idle(spill_at) = self.step_spill(now) else {
            return Ok(Stepped::Worked);
        };
        let is_registered = self.files.floor_of.get().is_some();
        if let Some(marks) = self.new_marks.take_if(|_| is_registered) {
            self.files.floors.store(self.floors_with(&marks));
            self.runs_changed();
        }
        if self.save.is_none() && save_at.is_none() {
            save_at = self.start_save(now);
        }
        let [main, history] = self
            .planners
            .each_ref()
            .map(|planner| planner.backlog(&self.runs));
        let backlog = main.max(history.saturating_sub(2 * HISTORY_RUNS_MAX));
        let save_yields = match backlog / RUNS_CROWDED {
            0 => false,
            1 if self.steps.is_multiple_of(4) => false,
            _ => !self.shared.lock().is_closing_soon,
        };
        let merge_at = self.merge_retry.pause_end(now);
        self.may_merge |= self.files.has_paid.load(Ordering::Acquire);
        if self.may_merge && merge_at.is_none() && (self.save.is_none() || save_yields) {
            match self.step_merge(clock) {
                Ok(false) => {}
                Ok(true) => return Ok(Stepped::Worked),
                Err(error) => return self.merge_failed(error, now).map(|()| Stepped::Worked),
            }
        }
        if self.save.is_some() {
            if let Err(error) = self.step_save(clock) {
                self.discard_save();
                self.save_failed(error, now)?;
            }
            return Ok(Stepped::Worked);
        }
        Ok(Stepped::Idle(earliest([
            save_at, merge_at, space_at, spill_at,
        ])))
    }

    /// Removes unused files, and releases or restores the reserve. Returns when to look again.
    fn manage_space(&mut self, now: Duration) -> Option<Duration> {
        let (is_used, is_reclaim_wanted, requests, is_tight) = {
            let state = self.shared.lock();
            let is_used = state.is_dirty() || state.sealed_count > 0;
            (
                is_used,
                state.reclaims.is_wanted(),
                state.reclaims.requested,
                state.space.is_tight(),
            )
        };
        let is_full = self.shared.is_out_of_space();
        self.may_merge |= is_used || is_reclaim_wanted;
        // The space that leftovers take may be what prevents the first write.
        if is_used || is_reclaim_wanted || is_full {
            self.reaper.paths.append(&mut self.leftovers);
            if let Some(dir) = self.uncleaned.take() {
                remove_legacy(&*self.files.vfs, &dir);
            }
        }
        if std::mem::replace(&mut self.hurried, requests) < requests {
            self.hurry();
        }
        let reaper_at =
            self.reaper
                .step(&self.files, now, is_full || is_reclaim_wanted || is_tight);
        let (wants_release, wants_resize, is_low) = {
            let space = &mut self.shared.lock().space;
            let (save, merging) = (self.save.as_ref(), self.merging.as_ref());
            space.unfinished =
                save.map_or(0, Save::file_bytes) + merging.map_or(0, Merging::file_bytes);
            (
                std::mem::take(&mut space.wants_release),
                std::mem::take(&mut space.wants_resize),
                space.is_low,
            )
        };
        if (wants_release || (is_full && is_reclaim_wanted)) && self.reserve.is_kept() {
            self.release_reserve();
        } else if wants_resize {
            self.keep_reserve();
        }
        if !is_low && (!self.reserve.is_awaited() || is_reclaim_wanted) {
            return reaper_at;
        }
        if self.reserve_retry.pause_end(now).is_none() {
            self.keep_reserve();
            self.reserve_retry.fail(now);
        }
        earliest([reaper_at, self.reserve_retry.pause_end(now)])
    }

    fn release_reserve(&mut self) {
        tracing::warn!(dir = %self.files.dir.display(), "the disk is full: releasing the reserved space so that deletions can proceed");
        self.reserve.release();
        self.report_space();
        self.hurry();
    }

    /// Reserves disk space, unless a reclaim needs it now.
    fn keep_reserve(&mut self) {
        let (is_needed, bytes, small_bytes, is_burst) = {
            let state = self.shared.lock();
            (
                state.reclaims.is_wanted(),
                state.table_bytes,
                state.space.small_reserve(),
                self.burst.is_on && !state.space.is_tight(),
            )
        };
        if !is_needed && self.shared.starved.load(Ordering::Relaxed) == 0 {
            self.reserve.keep(bytes, small_bytes);
        }
        self.reserve.fit(bytes, is_burst);
        self.report_space();
    }

    /// Until there is room for a released reserve, the disk counts as full: more data would take the space that the next deletions need.
    fn report_space(&self) {
        let mut state = self.shared.lock();
        state.space.is_blocked = self.is_blocked;
        state.space.awaited = self.reserve.awaited_bytes(state.table_bytes);
        state.space.reserved = self.reserve.bytes();
        self.shared.measure_space(&mut state);
        state.is_stalled = self.save_retry.has_failed();
        self.shared.progress.notify_all();
    }

    fn stage(
        &mut self,
        runs: Vec<Arc<Run>>,
        marks: Marks,
        saved: Option<(Arc<Sealed>, Duration)>,
    ) -> Result<(), EngineError> {
        let (old, manifest) = (self.manifest.contents.runs.clone(), self.manifest.id());
        self.manifest
            .stage(Contents { runs, marks }, &mut self.next_id)?;
        self.commit = Some(Commit {
            saved,
            manifest,
            replaced: self.named.update(&old, &self.manifest.contents.runs),
        });
        Ok(())
    }

    /// Completes the staged commit, and shows it to readers. After a temporary failure the commit stays staged.
    fn publish(&mut self, clock: Clock<'_>) -> Result<(), EngineError> {
        if let Err(error) = self.manifest.publish() {
            return self.save_failed(error, clock());
        }
        let commit = self.commit.take().expect("the caller has staged one");
        let contents = &self.manifest.contents;
        if commit.manifest != self.manifest.id() {
            self.reaper
                .paths
                .push(self.files.path(commit.manifest, MANIFEST_SUFFIX));
        }
        self.runs.clone_from(&contents.runs);

        let mut state = self.shared.lock();
        state.table_bytes = self.named.file_bytes;
        if let Some((sealed, _)) = &commit.saved {
            state.sealed.pop_front();
            state.flushed_count += 1;
            self.spill.flushed_at = clock();
            (self.reaper.memtables).push((sealed.memtable.clone(), self.spill.flushed_at));
            state
                .durable
                .extend(sealed.marks.values().map(|mark| (mark.group, mark.index)));
        }
        let old = Arc::clone(&state.base);
        let staged = state.sealed.iter().rev().flat_map(|sealed| &sealed.staged);
        let visible = staged.chain(&self.runs).cloned().collect();
        self.shared.rebase(&mut state, visible);
        if state.wants_seal {
            self.shared.request_flush(&mut state);
        }
        let is_waiting = !state.sealed.is_empty();
        drop((state, old));

        if !commit.replaced.is_empty() {
            self.hurry();
        }
        if let Some((sealed, _)) = &commit.saved {
            let marks = self.new_marks.get_or_insert_default();
            marks.extend(sealed.marks.clone());
        }
        for table in commit.replaced {
            table.is_unnamed.store(true, Ordering::Relaxed);
        }
        self.runs_changed();
        // The commit of a merge step says nothing about a flush that has found no room.
        if commit.saved.is_some() || !is_waiting {
            self.save_retry.succeed();
            self.is_blocked = false;
        }
        if let Some((_, begun)) = commit.saved {
            self.reserve.end_full();
            if let Some(observe) = &self.files.options.observe_flush.0 {
                observe(clock().saturating_sub(begun));
            }
        }
        self.keep_reserve();
        Ok(())
    }

    /// The floors of the committed marks, after some have changed.
    fn floors_with(&self, changed: &Marks) -> Arc<Floors> {
        let floors = self.files.floors.load_full();
        // Floors that were registered during this step count from the next one.
        match (self.files.floor_of.get(), &self.new_marks) {
            (Some(floor_of), None) => Arc::new(floors.with(changed, floor_of)),
            _ => floors,
        }
    }

    /// Removes the tables of a copier that the staged state does not name.
    fn discard(&mut self, copier: Option<Copier>) {
        let created = copier
            .into_iter()
            .flat_map(|copier| [copier.main.created, copier.history.created])
            .flatten()
            .filter(|id| !self.named.contains(*id));
        let paths = created.map(|id| self.files.path(id, TABLE_SUFFIX));
        self.reaper.paths.extend(paths);
    }

    /// Returns the error unless a retry may succeed.
    fn retryable(&self, error: EngineError, retry: &Retry) -> Result<Trouble, EngineError> {
        let trouble = error.trouble();
        match trouble {
            Trouble::Damage | Trouble::Final => return Err(error),
            // Open tables may hold the descriptors that are missing.
            Trouble::Passing => self.files.close_all(),
            Trouble::Full => {}
        }
        if !retry.has_failed() {
            tracing::warn!(%error, "rolled back the operation; retrying later");
        }
        Ok(trouble)
    }

    /// Schedules the retry of a flush or a staged commit. An error that lasts counts as a full disk, so proposals are refused.
    fn save_failed(&mut self, error: EngineError, now: Duration) -> Result<(), EngineError> {
        let trouble = self.retryable(error, &self.save_retry)?;
        self.save_retry.fail(now);
        self.is_blocked |= trouble == Trouble::Full || self.save_retry.is_lasting();
        // A merge step in progress may hold the space, but it may also be about to free some. Only a reclaim is known to.
        if self
            .merging
            .as_ref()
            .is_some_and(|merging| merging.turn != Turn::Reclaim)
        {
            self.discard_merging();
            self.merge_retry.fail(now);
        }
        let mut state = self.shared.lock();
        let is_held =
            state.reclaims.is_wanted() && state.flushed_count < state.reclaims.after_flushes;
        if is_held && self.is_blocked && !self.reserve.is_kept() {
            state.reclaims.failure = Some("not enough disk space to record the deletions");
        }
        drop(state);
        self.report_space();
        Ok(())
    }
}

fn earliest<const N: usize>(times: [Option<Duration>; N]) -> Option<Duration> {
    times.into_iter().flatten().min()
}
