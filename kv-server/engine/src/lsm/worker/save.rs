//! Flushes. A memtable becomes a main run and a run of history, which one edit commits together with its marks.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::{Clock, Worker};
use crate::EngineError;
use crate::lsm::copy::{Copier, Progress, Purpose};
use crate::lsm::cursor::Cursor;
use crate::lsm::history;
use crate::lsm::shared::Sealed;
use crate::lsm::tree::Run;

/// A memtable is flushed at this age. Otherwise an idle store would keep deleted data.
const FLUSH_AGE: Duration = Duration::from_secs(20);

/// A flush in progress.
pub(super) struct Save {
    copier: Copier,
    sealed: Arc<Sealed>,
    begun: Duration,
}

impl Save {
    pub(super) fn file_bytes(&self) -> u64 {
        self.copier.file_bytes()
    }
}

impl Worker {
    /// Starts a flush if one is due. Otherwise returns when one will be.
    pub(super) fn start_save(&mut self, now: Duration) -> Option<Duration> {
        let mut state = self.shared.lock();
        if state.sealed.is_empty() && state.is_dirty() {
            let since = self
                .dirty_since
                .filter(|(number, _)| *number == state.sealed_count);
            let (_, since) = *self
                .dirty_since
                .insert(since.unwrap_or((state.sealed_count, now)));
            if now < since + FLUSH_AGE && !state.wants_flush && !state.active.memtable.is_paid() {
                return Some(since + FLUSH_AGE);
            }
            self.shared.seal(&mut state, None);
        }
        let sealed = Arc::clone(state.sealed.front()?);
        self.files.saved_view.store(state.view_number, Relaxed);
        drop(state);
        let cursor = Cursor::background(Some(&sealed.memtable.merged()), &[], &[], None);
        let mut copier = Copier::new(&self.files, cursor, Purpose::Flush, &self.runs, u64::MAX);
        copier.floors = self.floors_with(&sealed.marks);
        self.save = Some(Save {
            copier,
            sealed,
            begun: now,
        });
        None
    }

    pub(super) fn step_save(&mut self, clock: Clock<'_>) -> Result<(), EngineError> {
        let save = self.save.as_mut().expect("the caller has checked");
        if matches!(save.copier.step(&mut self.next_id)?, Progress::Unfinished) {
            self.copied = save.copier.step_bytes;
            return Ok(());
        }
        let (sealed, begun, mut runs) = (Arc::clone(&save.sealed), save.begun, self.runs.clone());
        let mut add = |at, extents| {
            runs.splice(at..at, Run::new(self.next_id, extents));
            self.next_id += 1;
        };
        let expiring = save.copier.history.finish()?;
        if !expiring.is_empty() {
            add(history::split(&self.runs).0.len(), expiring);
        }
        add(0, save.copier.main.finish()?);
        for staged in sealed.staged.iter().rev() {
            add(0, staged.extents.clone());
        }
        let marks = sealed.marks.clone();
        if let Some((from, to)) = &sealed.dropped {
            // The merge step may have copied rows of the interval.
            self.discard_merging();
            let left = runs
                .iter()
                .filter_map(|run| run.replace((from, to), &[]).transpose());
            runs = left.collect::<Result<_, _>>()?;
        }
        self.stage(runs, marks, Some((sealed, begun)))?;
        // The dropped interval may cover a new table, which no state then names.
        self.discard_save();
        self.publish(clock)
    }

    pub(super) fn discard_save(&mut self) {
        let copier = self.save.take().map(|save| save.copier);
        self.discard(copier);
    }
}
