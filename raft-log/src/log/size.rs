//! How long segments are: a trade between files to keep open, time to fill them, and space on the disk.

use super::LogOptions;
use super::format::{BATCH_HEADER, SEGMENT_BYTES_MAX, SEGMENT_DATA};

/// Bytes at the end of a segment that only batches without entries may take: truncations, votes and compactions go
/// through while a full disk keeps the next segment from being made. Smaller segments keep an eighth.
const RESERVE_MAX: u64 = 64 << 10;

/// A log of fewer segments than this makes shorter ones while somebody waits for them, one of more makes longer ones.
const FILES_FEW: u64 = 16;
/// The longest segment that is made so on purpose: filling it takes some 10 ms.
const UNREADY_BYTES_MAX: u64 = 4 << 20;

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
