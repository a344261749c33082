//! Frees the flushed memtables that old snapshots and cursors hold, once these take more than half of the memtables' budget.
//!
//! The flush cannot serve such a reader, because it has kept only the newest row of each key. So the worker copies each list of the reader
//! into a run of its own, and gives the reader a view of those runs. Readers that share a list share its run. No state names these tables:
//! they need no sync, and go with their last reader, or as leftovers after a restart.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

use super::{Stepped, Worker};
use crate::EngineError;
use crate::lsm::copy::{ROW_BYTES, STEP_BYTES_MAX};
use crate::lsm::cursor::Cursor;
use crate::lsm::files::TABLE_SUFFIX;
use crate::lsm::held::Holder;
use crate::lsm::memtable::List;
use crate::lsm::output::Output;
use crate::lsm::retries::Retry;
use crate::lsm::tree::Run;

/// Readers of the last flushed memtable get this time to end by themselves.
const GRACE: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Spill {
    /// The oldest first.
    holders: VecDeque<Weak<dyn Holder>>,
    /// They were taken from the registry up to this number of a memtable.
    taken_before: u64,
    pub(super) flushed_at: Duration,
    copying: Option<Copying>,
    retry: Retry,
}

struct Copying {
    list: List,
    cursor: Cursor,
    output: Output,
}

impl Copying {
    /// True when the list has its run.
    fn step(&mut self, next_id: &mut u64) -> Result<bool, EngineError> {
        let mut bytes = 0;
        while let Some((key, value)) = self.cursor.next_row()? {
            self.output.split_before(key)?;
            self.output.push(key, value, next_id)?;
            bytes += ROW_BYTES + (key.len() + value.map_or(0, <[u8]>::len)) as u64;
            if bytes >= STEP_BYTES_MAX {
                return Ok(false);
            }
        }
        let run = Run::new(0, self.output.finish()?).expect("no list is empty");
        for extent in &run.extents {
            extent.table.is_unnamed.store(true, Relaxed);
            // Its rows may be newer than the last flush, so no note of an empty gap may skip them.
            extent.table.written.store(u64::MAX, Relaxed);
        }
        self.list.spilled.get_or_init(|| run);
        Ok(true)
    }
}

impl Worker {
    /// Copies a part of a list, or moves one reader. A failure leaves the rows in memory, and does not stop the engine.
    pub(super) fn step_spill(&mut self, now: Duration) -> Stepped {
        if let Some(copying) = &mut self.spill.copying {
            match copying.step(&mut self.next_id) {
                Ok(false) => {}
                Ok(true) => self.spill.copying = None,
                Err(error) => {
                    if !self.spill.retry.has_failed() {
                        tracing::warn!(%error, "cannot move the rows of an old snapshot from memory to disk; retrying later");
                    }
                    self.discard_spill();
                    self.spill.retry.fail(now);
                }
            }
            return Stepped::Worked;
        }
        let budget = self.files.options.unpersisted_bytes_max;
        if self.files.cache.pinned_bytes() <= budget / 2 {
            return Stepped::Idle(None);
        }
        let (flushes, is_closing_soon) = {
            let state = self.shared.lock();
            (state.flushed_count, state.is_closing_soon)
        };
        let grace_end = Some(self.spill.flushed_at + GRACE).filter(|end| now < *end);
        let before = flushes - u64::from(grace_end.is_some());
        if std::mem::replace(&mut self.spill.taken_before, before) < before {
            (self.spill.holders).extend(self.shared.holders.take_before(before));
            self.spill.retry.hurry();
        }
        if self.spill.holders.is_empty()
            || is_closing_soon
            || self.shared.is_out_of_space()
            || self.files.lacks(budget.saturating_mul(2))
        {
            return Stepped::Idle(grace_end);
        }
        if self.spill.retry.pause_end(now).is_none() {
            if self.move_holder() {
                return Stepped::Worked;
            }
            self.spill.retry.fail(now);
        }
        Stepped::Idle(self.spill.retry.pause_end(now))
    }

    /// Moves the oldest reader to the disk, or starts a copy for it. False if all readers are busy.
    fn move_holder(&mut self) -> bool {
        let spill = &mut self.spill;
        for _ in 0..spill.holders.len() {
            let mut missing = None;
            let is_free = spill.holders[0].upgrade().is_none_or(|holder| {
                holder.exchange(&mut |view| {
                    let spilled = view.spilled().map_err(|list| missing = Some(list));
                    spilled.ok().map(Arc::new)
                })
            });
            if !is_free {
                spill.holders.rotate_left(1);
                continue;
            }
            let Some((list, memtable)) = missing else {
                spill.holders.pop_front();
                spill.retry.succeed();
                return true;
            };
            let mut output = Output::new(&self.files);
            output.syncs = false;
            let cursor = Cursor::background(Some(&memtable), &[], &[], None);
            spill.copying = Some(Copying {
                list,
                cursor,
                output,
            });
            return true;
        }
        false
    }

    pub(super) fn discard_spill(&mut self) {
        let created = (self.spill.copying.take().into_iter()).flat_map(|it| it.output.created);
        (self.reaper.paths).extend(created.map(|id| self.files.path(id, TABLE_SUFFIX)));
    }
}
