//! Flushes and checkpoints.
//!
//! A *checkpoint* makes the active memtable durable without sealing it. It is a run with the rows since the last checkpoint, which the
//! manifest names but readers do not see. The memtable's flush replaces its checkpoints; after a crash they are ordinary runs.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::{Clock, Worker, earliest};
use crate::EngineError;
use crate::lsm::bugs::{Bug, bug};
use crate::lsm::copy::{Copier, Progress, Tombstones};
use crate::lsm::cursor::Cursor;
use crate::lsm::manifest::Marks;
use crate::lsm::shared::{CHECKPOINT_CHANGES, Sealed, State};
use crate::lsm::tree::Run;

/// A memtable is flushed at this age. Otherwise an idle store would keep deleted data, and checkpoints would pile up.
const FLUSH_AGE: Duration = Duration::from_secs(20);
/// The least time between a checkpoint or flush and a checkpoint that nobody has requested.
const CHECKPOINT_PAUSE: Duration = Duration::from_millis(100);
/// A memtable with so many checkpoints is flushed instead.
const CHECKPOINTS_MAX: usize = 16;

/// A flush or checkpoint in progress.
pub(super) struct Save {
    copier: Copier,
    pub(super) what: Saved,
    begun: Duration,
}

impl Save {
    pub(super) fn file_bytes(&self) -> u64 {
        self.copier.output.file_bytes()
    }
}

#[derive(Clone)]
pub(super) enum Saved {
    Flush {
        sealed: Arc<Sealed>,
        /// The disk is full, so the checkpoints become ordinary runs, and the flush writes only what they lack.
        keeps_checkpoints: bool,
    },
    /// The active memtable up to this batch, with its marks.
    Checkpoint(u32, Marks),
}

impl Worker {
    /// Starts a flush or checkpoint if one is due. Otherwise returns when one will be.
    pub(super) fn start_save(&mut self, now: Duration) -> Option<Duration> {
        let shared = Arc::clone(&self.shared);
        let mut state = shared.lock();
        if state.sealed.is_empty() && state.is_dirty() {
            let since = self
                .dirty_since
                .filter(|(number, _)| *number == state.sealed_count);
            let (_, since) = *self
                .dirty_since
                .insert(since.unwrap_or((state.sealed_count, now)));
            let checkpoint_at = self.checkpoint_at(&state);
            let is_due = checkpoint_at.is_some_and(|at| at <= now);
            let must_flush = now >= since + FLUSH_AGE
                || state.active.memtable.is_paid()
                || (is_due && self.checkpoints.len() >= CHECKPOINTS_MAX);
            if must_flush {
                shared.seal(&mut state, None);
            } else if !is_due {
                return earliest([Some(since + FLUSH_AGE), checkpoint_at]);
            }
        }
        let skips_sealed = bug(Bug::CheckpointSkipsSealed) && state.wants_checkpoint;
        let oldest = state.sealed.front().filter(|_| !skips_sealed);
        let (memtable, since, tombstones, what) = match oldest {
            Some(sealed)
                if !self.checkpoints.is_empty()
                    && (self.is_blocked
                        || self.files.lacks(sealed.memtable.bytes + state.space.floor)) =>
            {
                let what = Saved::Flush {
                    sealed: Arc::clone(sealed),
                    keeps_checkpoints: true,
                };
                (
                    sealed.memtable.clone(),
                    self.saved_batches,
                    Tombstones::Keep,
                    what,
                )
            }
            Some(sealed) => {
                let tombstones = Tombstones::Charge(self.runs.clone());
                (
                    sealed.memtable.clone(),
                    0,
                    tombstones,
                    Saved::Flush {
                        sealed: Arc::clone(sealed),
                        keeps_checkpoints: false,
                    },
                )
            }
            None if state.is_dirty() => {
                (state.unsaved, state.wants_checkpoint) = (0, false);
                let memtable = state.active.memtable.clone();
                let what = Saved::Checkpoint(memtable.batches, state.marks.clone());
                let tombstones = match bug(Bug::CheckpointLosesTombstones) {
                    true => Tombstones::Filter(self.runs.clone()),
                    false => Tombstones::Keep,
                };
                (memtable, self.saved_batches, tombstones, what)
            }
            None => return None,
        };
        self.files.saved_view.store(state.view_number, Relaxed);
        drop(state);
        let cursor = Cursor::background(Some(&memtable.since(since)), &[], &[], None);
        let mut copier = Copier::new(&self.files, cursor, tombstones, u64::MAX);
        if let Saved::Flush { sealed, .. } = &what {
            let mut marks = self.manifest.contents.marks.clone();
            marks.extend(sealed.marks.clone());
            if bug(Bug::FloorNotDurable) {
                marks.extend(self.shared.lock().marks.clone());
            }
            copier.floors = self.floors_of(&marks);
        }
        self.save = Some(Save {
            copier,
            what,
            begun: now,
        });
        None
    }

    /// When the active memtable needs a checkpoint. Under a load that fills it quickly, flushes keep the replay short instead.
    fn checkpoint_at(&self, state: &State) -> Option<Duration> {
        if state.wants_checkpoint {
            return Some(Duration::ZERO);
        }
        (state.unsaved >= CHECKPOINT_CHANGES).then_some(self.saved_at + CHECKPOINT_PAUSE)
    }

    pub(super) fn step_save(&mut self, clock: Clock<'_>) -> Result<(), EngineError> {
        let save = self.save.as_mut().expect("the caller has checked");
        if matches!(save.copier.step(&mut self.next_id)?, Progress::Unfinished) {
            self.copied = save.copier.step_bytes;
            return Ok(());
        }
        let run = Run::new(self.next_id, save.copier.output.finish()?);
        self.next_id += 1;
        let (what, begun) = (save.what.clone(), save.begun);
        let mut marks = self.manifest.contents.marks.clone();
        let (mut checkpoints, mut runs) = (Vec::new(), self.runs.clone());
        match &what {
            Saved::Checkpoint(_, new) => {
                checkpoints.extend(run.into_iter().chain(self.checkpoints.iter().cloned()));
                marks.extend(new.clone());
            }
            Saved::Flush {
                sealed,
                keeps_checkpoints,
            } => {
                if *keeps_checkpoints {
                    runs.splice(..0, self.checkpoints.iter().cloned());
                }
                runs.splice(..0, run);
                for staged in sealed.staged.iter().rev() {
                    runs.splice(..0, Run::new(self.next_id, staged.extents.clone()));
                    self.next_id += 1;
                }
                marks.extend(sealed.marks.clone());
                if let Some((from, to)) = &sealed.dropped {
                    // The merge step may have copied rows of the interval.
                    if !bug(Bug::MergeOutlivesDrop) {
                        self.discard_merging();
                    }
                    let left = runs
                        .iter()
                        .filter_map(|run| run.replace((from, to), &[]).transpose());
                    runs = left.collect::<Result<_, _>>()?;
                }
            }
        }
        self.stage(checkpoints, runs, marks, Some((what, begun)))?;
        // The dropped interval may cover a new table, which no state then names.
        let save = self.save.as_mut().expect("the caller has checked");
        save.copier
            .output
            .created
            .retain(|id| !self.named.contains(*id));
        self.discard_save();
        self.publish(clock)
    }

    pub(super) fn discard_save(&mut self) {
        let copier = self.save.take().map(|save| save.copier);
        self.discard(copier);
    }
}
