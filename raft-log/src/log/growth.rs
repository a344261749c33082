//! Adapts the next segment to the workload: its size, and whether it gets zeros.

use std::sync::PoisonError;

use super::writer::Item;
use super::{Core, Log};
use crate::{LogError, WriteBatch};

/// Above this many bytes per sync, writing zeros ahead costs more than it saves.
const SMALL_SYNC_BYTES: u64 = 32 << 10;

impl Core {
    /// Whether zeros would speed up syncs like those of the current segment.
    pub(super) fn wants_zeros(&self) -> bool {
        let syncs = self.stats.syncs - self.syncs_before_segment;
        !self.deferral.is_on() && self.offset < syncs.max(1) * SMALL_SYNC_BYTES
    }

    /// Whether to write more zeros into the next segment now. A short run never needs them. They delay syncs, so the log spreads them over
    /// the time in which the current segment goes from an eighth to seven eighths full. It does not catch up after large syncs: the
    /// writer adds the missing zeros when it gets there.
    pub(super) fn is_fill_due(&self) -> bool {
        let progress = u128::from(
            self.offset
                .saturating_sub(self.large_until.max(self.size / 8)),
        );
        self.ready.is_some_and(|size| {
            self.ready_filled < size
                && u128::from(self.ready_filled) * u128::from(self.size / 4 * 3)
                    < progress * u128::from(size)
        }) && self.wants_zeros()
    }

    /// Applies [`Log::limit_segments`]. Each segment takes a file descriptor, so a long log may exceed the limit.
    pub(super) fn limited(&self, size: u64) -> u64 {
        size.min(self.segment_limit.max(self.groups.entry_bytes() / 4))
    }
}

impl Log {
    /// Limits the size to which new segments grow, within the bounds of the options.
    #[doc(hidden)]
    pub fn limit_segments(&self, bytes: u64) {
        self.0.core().segment_limit = bytes;
    }

    /// Continues in a segment of the smallest size, unless the disk is full, and removes the segments without live entries.
    /// Fails if the process has no file descriptor for that segment.
    #[doc(hidden)]
    pub fn shrink(&self) -> Result<(), LogError> {
        // The directory may belong to another process after a close.
        let _open = self
            .0
            .shrinking
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let mut core = self.0.core();
        core.healthy()?;
        core.supersede_closed();
        core.unprepared_until = None;
        drop(core);
        // A planned segment takes the prepared file at its full size, and old segments may hold the space for another.
        self.0.drain()?;
        self.0.purge()?.clear();
        self.0.prepare_next();
        let mut ready = self
            .0
            .next
            .ready
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let mut core = self.0.core();
        if let Some(prepared) = ready.as_mut().filter(|_| core.ready.is_some()) {
            self.0.plan_segment_of(&mut core, 0, 0);
            if let Some(Item::Rotate {
                seal: Some(seal), ..
            }) = core.queue.last_mut()
            {
                seal.frees_rest = true;
            }
            let size = core.size.min(prepared.size);
            drop(core);
            prepared
                .file
                .set_len(size)
                .map_err(|error| LogError::io("cannot shorten a segment", &prepared.path, error))?;
            (prepared.size, prepared.filled) = (size, prepared.filled.min(size));
        } else if let Some(why) = core.disk.shortage().filter(|why| why.is_out_of_files()) {
            return Err(why.clone());
        } else {
            drop(core);
        }
        drop(ready);
        self.write(WriteBatch::new())?;
        self.0.purge()?.clear();
        // The log reports a full disk until it has a next segment.
        if self.shortage().is_some() {
            self.0.prepare_next();
        }
        Ok(())
    }
}
