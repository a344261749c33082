//! How long segments are: a trade between files to keep open, time to fill them, and space on the disk.

use std::sync::PoisonError;

use super::format::{BATCH_HEADER, SEGMENT_BYTES_MAX, SEGMENT_DATA};
use super::{Core, Log, LogOptions};
use crate::{LogError, WriteBatch};

/// Bytes at the end of a segment that only batches without entries may take: truncations, votes and compactions go
/// through while a full disk keeps the next segment from being made. Smaller segments keep an eighth.
const RESERVE_MAX: u64 = 64 << 10;

/// A log of fewer segments than this makes shorter ones while somebody waits for them, one of more makes longer ones.
const FILES_FEW: u64 = 16;
/// The longest segment that is made so on purpose: filling it takes some 10 ms.
const UNREADY_BYTES_MAX: u64 = 4 << 20;

/// Above this many bytes per sync, writing zeros ahead costs more than it saves.
const SMALL_SYNC_BYTES: u64 = 32 << 10;

impl Core {
    /// Whether zeros would speed up syncs like those of the current segment.
    pub(super) fn wants_zeros(&self) -> bool {
        let syncs = self.stats.syncs - self.syncs_before_segment;
        !self.deferral.is_on() && self.offset < syncs.max(1) * SMALL_SYNC_BYTES
    }

    /// Whether to write zeros into the next segment now. A short run never needs it.
    pub(super) fn is_fill_due(&self) -> bool {
        self.is_ready_unfilled
            && self.ready.is_some()
            && self.offset >= self.size / 4
            && self.wants_zeros()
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
    #[doc(hidden)]
    pub fn shrink(&self) -> Result<(), LogError> {
        // The directory may belong to another process after a close.
        let _open = self
            .0
            .shrinking
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        self.0.core().healthy()?;
        self.0.prepare_next();
        let mut ready = self
            .0
            .next
            .ready
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let mut core = self.0.core();
        if let Some(prepared) = ready.as_mut().filter(|_| core.ready.is_some()) {
            core.ready = Some(0);
            self.0.plan_segment(&mut core, 0);
            let size = core.size.min(prepared.size);
            drop(core);
            prepared
                .file
                .set_len(size)
                .map_err(|error| LogError::io("cannot shorten a segment", &prepared.path, error))?;
            prepared.size = size;
        } else {
            drop(core);
        }
        drop(ready);
        self.write(WriteBatch::new())?;
        self.0.purge().map(drop)
    }
}

/// The least length of a segment that is made with room on the disk.
pub(super) fn segment_bytes_min(options: &LogOptions) -> u64 {
    options.segment_bytes_min.clamp(16 << 10, SEGMENT_BYTES_MAX)
}

/// How large a segment becomes that must hold a checkpoint and `needed` bytes.
pub(super) fn segment_size(options: &LogOptions, wanted: u64, checkpoint: u64, needed: u64) -> u64 {
    let floor = segment_bytes_min(options);
    let grown = wanted.clamp(
        floor,
        options.segment_bytes_max.clamp(floor, SEGMENT_BYTES_MAX),
    );
    let whole = SEGMENT_DATA + checkpoint + BATCH_HEADER as u64 + needed;
    let size = grown
        .max(checkpoint * 8)
        .max(whole + (whole / 7 + 8).min(RESERVE_MAX))
        .next_multiple_of(4096);
    assert!(
        size <= SEGMENT_BYTES_MAX,
        "checkpoints and batches are bounded"
    );
    size
}

/// The length of the shortest segment that holds a checkpoint and `needed` bytes, and a few batches without entries.
pub(super) fn smallest_size(checkpoint: u64, needed: u64) -> u64 {
    let whole = SEGMENT_DATA + checkpoint + BATCH_HEADER as u64 + needed;
    let size = whole + (whole / 7 + 8).min(RESERVE_MAX);
    size.max(16 << 10).next_multiple_of(4096)
}

/// Bytes that entries leave free at the end of a segment of `size` bytes.
pub(super) fn reserve(size: u64) -> u64 {
    (size / 8).min(RESERVE_MAX)
}

/// How long the next segment should be that is filled while somebody waits, behind `files` segments of which the last has `size`
/// bytes. It is kept short; but each takes a descriptor, so many of them grow.
pub(super) fn unready_size(size: u64, files: u64) -> u64 {
    let grown = size * files / FILES_FEW;
    grown.clamp(size / 2, UNREADY_BYTES_MAX.max(size / 2))
}
