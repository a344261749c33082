//! Executes the planner's merge steps, and the requests to reclaim space.

use std::sync::Arc;
use std::sync::atomic::Ordering::{AcqRel, Relaxed};
use std::time::Duration;

use bytes::Bytes;

use super::{Clock, RUNS_CROWDED, Worker};
use crate::lsm::copy::{Copier, Progress, Purpose};
use crate::lsm::cursor::Cursor;
use crate::lsm::history;
use crate::lsm::options::LsmOptions;
use crate::lsm::planner::{Action, Planner, Step, Turn};
use crate::lsm::sample::Sample;
use crate::lsm::shared::disk_full;
use crate::lsm::tree::{Extent, Run, Size};
use crate::trouble::TableDamage;
use crate::{EngineError, Trouble};

/// A merge step in progress.
pub(super) struct Merging {
    copier: Copier,
    pub(super) turn: Turn,
    step: Step,
}

impl Merging {
    pub(super) fn file_bytes(&self) -> u64 {
        self.copier.file_bytes()
    }
}

/// One pass over all runs for a request to reclaim space.
pub(super) struct Reclaim {
    requests: u64,
    bytes_before: u64,
    /// A step found no room, and the pass went on after it.
    has_skipped: bool,
}

impl Worker {
    /// Does a part of a merge; false if there is none to do.
    pub(super) fn step_merge(&mut self, clock: Clock<'_>) -> Result<bool, EngineError> {
        let Some(merging) = &mut self.merging else {
            return self.start_merge_step(clock);
        };
        match merging.copier.step(&mut self.next_id)? {
            Progress::Unfinished => {
                self.copied = merging.copier.step_bytes;
                // A step may free nothing yet, so it must not take the space that the next deletions need.
                let kept = self.shared.lock().space.floor / 2;
                if merging.turn == Turn::Reclaim
                    && merging.file_bytes() > kept
                    && self.files.lacks(kept)
                {
                    return Err(disk_full("merge tables", "the disk is almost full"));
                }
                return Ok(true);
            }
            Progress::StoppedAt(key) => merging.step.to = key,
            Progress::Done => {}
        }
        let new = [
            merging.copier.main.finish()?,
            merging.copier.history.finish()?,
        ]
        .concat();
        let runs = merged(&self.runs, &merging.step, &new)?;
        let (turn, to) = (merging.turn, merging.step.to.clone());
        self.commit_merge_step(runs, turn, to, clock)
    }

    fn start_merge_step(&mut self, clock: Clock<'_>) -> Result<bool, EngineError> {
        if self.manage_reclaim() {
            return Ok(true);
        }
        if self.may_expire {
            if let Some(runs) = history::without_expired(&self.runs, &self.files.floors.load_full())
            {
                self.stage(runs, Default::default(), None)?;
                return self.publish(clock).map(|()| true);
            }
            self.may_expire = false;
        }
        let Some((turn, step)) = self.plan()? else {
            // The next step completes the reclaim.
            return Ok(self.reclaim.is_some() || self.sample()?);
        };
        let runs = match &step.action {
            Action::Trim => merged(&self.runs, &step, &[])?,
            Action::Move(extent) => merged(&self.runs, &step, std::slice::from_ref(extent))?,
            Action::Rewrite(start) => {
                let target = step.runs.last().expect("a step has a target");
                let older = self.runs.rsplit(|run| run.id == target.id).next();
                let older = older.unwrap_or_default();
                let purpose = match target.is_history() {
                    true => Purpose::HistoryMerge(history::split(&self.runs).0.to_vec()),
                    false => Purpose::MainMerge,
                };
                let cursor = Cursor::background(None, &step.runs, &step.from, Some(&step.to));
                let limit = match turn == Turn::Reclaim && self.files.is_cramped() {
                    // The step ends with its first table.
                    true => self.files.options.table_bytes / 2,
                    false => self.files.options.table_bytes.saturating_mul(2),
                };
                let mut copier = Copier::new(&self.files, cursor, purpose, older, limit);
                copier.limited_after = start.clone();
                let lacks_room = self
                    .files
                    .lacks(room_needed(&step, turn, &self.files.options));
                self.merging = Some(Merging { copier, turn, step });
                if lacks_room {
                    return Err(disk_full("merge tables", "the disk is almost full"));
                }
                return Ok(true);
            }
        };
        self.commit_merge_step(runs, turn, step.to, clock)
    }

    /// The planners take turns. A reclaim starts with history, so that the main runs can drop the tombstones of its rows.
    fn plan(&mut self) -> Result<Option<(Turn, Step)>, EngineError> {
        if self.files.has_paid.swap(false, AcqRel) {
            self.runs_changed();
        }
        let [main, history] = &self.planners;
        if history.is_reclaiming() && main.backlog(&self.runs) < RUNS_CROWDED / 2 {
            self.planner = 0;
        }
        for _ in 0..self.planners.len() {
            self.planner = 1 - self.planner;
            let next =
                self.planners[self.planner].next(&self.runs, &self.files, self.save.is_some())?;
            if next.is_some() {
                return Ok(next);
            }
        }
        Ok(None)
    }

    /// Samples one extent whose rows may have expired; false if there is none left.
    fn sample(&mut self) -> Result<bool, EngineError> {
        let floors = self.files.floors.load_full();
        let mut extents = floors.iter().flat_map(|floor| {
            (self.runs.iter()).flat_map(|run| run.overlapping(&floor.from, &floor.to))
        });
        let Some(extent) =
            extents.find(|extent| extent.sample.get().is_none() && extent.may_have_expired())
        else {
            return Ok(false);
        };
        let sample = match Sample::of(extent, &floors) {
            // Nobody needs these rows yet, so the engine continues.
            Err(error) if matches!(error.trouble(), Trouble::Damage | Trouble::Final) => {
                tracing::warn!(%error, "cannot tell how much of a table has expired");
                Sample::default()
            }
            sample => sample?,
        };
        if extent
            .sample
            .get_or_init(|| sample)
            .is_half_expired(&floors)
        {
            self.planners.iter_mut().for_each(Planner::runs_changed);
        }
        Ok(true)
    }

    fn commit_merge_step(
        &mut self,
        runs: Vec<Arc<Run>>,
        turn: Turn,
        to: Bytes,
        clock: Clock<'_>,
    ) -> Result<bool, EngineError> {
        self.stage(runs, Default::default(), None)?;
        self.merging = None;
        self.planners[self.planner].advance(turn, to);
        self.merge_retry.succeed();
        self.publish(clock).map(|()| true)
    }

    /// Starts, repeats or completes a pass that reclaims space. Returns whether it did. No merge step is running.
    fn manage_reclaim(&mut self) -> bool {
        if self.planners.iter().any(Planner::is_reclaiming) {
            return false;
        }
        let mut state = self.shared.lock();
        let (bytes, is_flushed) = (
            state.table_bytes,
            state.flushed_count >= state.reclaims.after_flushes,
        );
        let reclaims = &mut state.reclaims;
        let requests = match self.reclaim.take() {
            // What the pass has freed may be enough for the steps that it skipped.
            Some(pass) if pass.has_skipped && bytes < pass.bytes_before => pass.requests,
            Some(pass) => {
                reclaims.completed = pass.requests;
                if !reclaims.is_wanted() {
                    reclaims.failure = match self
                        .planners
                        .iter()
                        .any(|planner| planner.avoids_any(&self.runs))
                    {
                        true => {
                            Some("a damaged table cannot be rewritten; see `flotilla log salvage`")
                        }
                        false => pass
                            .has_skipped
                            .then_some("not enough disk space to rewrite the tables"),
                    };
                }
                drop(state);
                self.hurry();
                self.keep_reserve();
                return true;
            }
            None if reclaims.is_wanted() && is_flushed => reclaims.requested,
            None => return false,
        };
        drop(state);
        for planner in &mut self.planners {
            planner.start_reclaim(&self.runs);
        }
        self.reclaim = Some(Reclaim {
            requests,
            bytes_before: bytes,
            has_skipped: false,
        });
        true
    }

    pub(super) fn discard_merging(&mut self) {
        let copier = self.merging.take().map(|merging| merging.copier);
        self.discard(copier);
    }

    pub(super) fn merge_failed(
        &mut self,
        error: EngineError,
        now: Duration,
    ) -> Result<(), EngineError> {
        let step = (self.merging.as_ref()).map(|merging| (merging.turn, merging.step.to.clone()));
        self.discard_merging();
        if let Some(TableDamage { table, .. }) = error.source.downcast_ref() {
            self.files.corrects_pages.store(true, Relaxed);
            if !std::mem::replace(&mut self.has_met_damage, true) {
                return Ok(());
            }
            if self
                .planners
                .iter_mut()
                .any(|planner| planner.avoid(*table, &self.runs))
            {
                tracing::error!(%error, "merges leave out this table and older ones, so the space of their deleted rows is not freed");
                return Ok(());
            }
        }
        let trouble = self.retryable(error, &self.merge_retry)?;
        let planner = &mut self.planners[self.planner];
        match (&mut self.reclaim, step) {
            (Some(_), Some(_)) if trouble == Trouble::Full && self.reserve.is_kept() => {
                self.release_reserve();
            }
            (Some(pass), Some((Turn::Reclaim, to))) if trouble == Trouble::Full => {
                pass.has_skipped = true;
                planner.advance(Turn::Reclaim, to);
            }
            (Some(_), Some((Turn::Extent, _))) if trouble == Trouble::Full => {
                planner.abandon_extent();
            }
            (Some(pass), None) if trouble == Trouble::Full => {
                // Not even the manifest has room, so the pass ends.
                pass.has_skipped = true;
                self.planners.iter_mut().for_each(Planner::abandon_merges);
            }
            _ => self.merge_retry.fail(now),
        }
        Ok(())
    }
}

/// The free space without which a merge step does not start. A step that fills the disk wastes its writes, and stops the log meanwhile.
fn room_needed(step: &Step, turn: Turn, options: &LsmOptions) -> u64 {
    let size = |runs: &[Arc<Run>]| {
        let extents = runs
            .iter()
            .flat_map(|run| run.overlapping(&step.from, &step.to));
        Size::sum(extents.map(|extent| extent.size))
    };
    let (inputs, output_max) = (size(&step.runs), options.table_bytes.saturating_mul(2));
    let mut extents = (step.runs.iter()).flat_map(|run| run.overlapping(&step.from, &step.to));
    let may_have_expired = extents.any(|extent| extent.may_have_expired());
    match turn {
        // A reclaim may be the only way out of a full disk, so it tries whatever may succeed.
        Turn::Reclaim if inputs.tombstones > 0 || may_have_expired => 0,
        Turn::Reclaim => output_max.min(size(&step.runs[step.runs.len() - 1..]).bytes) / 2,
        _ => output_max.min(inputs.bytes) + options.small_memtable_bytes() / 4,
    }
}

/// The runs after a merge step that has produced `new`.
fn merged(
    runs: &[Arc<Run>],
    step: &Step,
    new: &[Arc<Extent>],
) -> Result<Vec<Arc<Run>>, EngineError> {
    let (target, newer) = step.runs.split_last().expect("a step has a target");
    let edit = |run: &Arc<Run>| {
        if newer.iter().any(|newer| newer.id == run.id) {
            run.replace((&step.trim_from, &step.to), &[])
        } else if run.id == target.id && !matches!(step.action, Action::Trim) {
            run.replace((&step.from, &step.to), new)
        } else {
            Ok(Some(Arc::clone(run)))
        }
    };
    runs.iter()
        .filter_map(|run| edit(run).transpose())
        .collect()
}
