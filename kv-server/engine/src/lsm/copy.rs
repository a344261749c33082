//! Copies rows from a cursor into new tables, a bounded amount at a time. Flushes, checkpoints and merge steps all do this.

use std::sync::Arc;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::bugs::{Bug, bug};
use super::cursor::Cursor;
use super::files::Files;
use super::output::Output;
use super::tree::{Run, Runs};
use crate::EngineError;
use crate::expiry::{self, Floors};

/// A copier reads at most so many times the limit of its output.
const INPUT_PER_OUTPUT_MAX: u64 = 8;
/// The most that one call reads, apart from its last row.
const STEP_BYTES_MAX: u64 = 256 << 10;
/// What a row counts beside its key and value.
const ROW_BYTES: u64 = 16;
/// A flushed tombstone pays for so many rows of the extent in which it hides one. The extent is then merged when a third of it is dead.
const ROWS_PER_TOMBSTONE: u64 = 6;

/// What becomes of tombstones.
pub(super) enum Tombstones {
    /// A checkpoint keeps all of them, since they may hide rows of earlier checkpoints.
    Keep,
    /// A flush keeps those that may hide a row in these runs, and charges the extent of that row.
    Charge(Vec<Arc<Run>>),
    /// A merge step keeps those that may hide a row in these older runs.
    Filter(Vec<Arc<Run>>),
}

impl Tombstones {
    fn keeps(&self, key: &[u8]) -> Result<bool, EngineError> {
        let (older, charges): (&Runs, _) = match self {
            Self::Keep => return Ok(true),
            Self::Charge(runs) => (runs, true),
            Self::Filter(runs) => (runs, false),
        };
        let (hash, mut hides) = (xxh3_64(key), false);
        for extent in older.iter().filter_map(|run| run.find(key)) {
            let may_contain = match extent.table.may_contain(key, hash) {
                Err(error) if error.is_table_damage() => true,
                known => known?,
            };
            if may_contain {
                hides = true;
                if !charges {
                    break;
                }
                extent.charge(ROWS_PER_TOMBSTONE * (extent.size.bytes / extent.size.rows.max(1)));
            }
        }
        Ok(hides)
    }
}

pub(super) enum Progress {
    Unfinished,
    /// All rows are copied.
    Done,
    /// The output or the input has reached its limit. The rows from this key on are not copied.
    StoppedAt(Bytes),
}

pub(super) struct Copier {
    cursor: Cursor,
    pub(super) output: Output,
    tombstones: Tombstones,
    /// An expired row becomes a tombstone, since an older run may have its key too.
    pub(super) floors: Arc<Floors>,
    /// The rows that it has read, including hidden ones.
    input_bytes: u64,
    pub(super) step_bytes: u64,
    output_bytes_max: u64,
}

impl Copier {
    pub(super) fn new(
        files: &Arc<Files>,
        cursor: Cursor,
        tombstones: Tombstones,
        output_bytes_max: u64,
    ) -> Self {
        Self {
            cursor,
            output: Output::new(files),
            tombstones,
            floors: files.floors.load_full(),
            input_bytes: 0,
            step_bytes: STEP_BYTES_MAX.min(files.options.table_bytes / 2),
            output_bytes_max,
        }
    }

    pub(super) fn step(&mut self, next_id: &mut u64) -> Result<Progress, EngineError> {
        let end = self.input_bytes + self.step_bytes;
        while self.input_bytes < end {
            self.input_bytes += self.cursor.take_dead_cost();
            let Some((key, value)) = self.cursor.next_row()? else {
                return Ok(Progress::Done);
            };
            // Even if it writes nothing, a merge step must commit at some point in order to free its inputs.
            if self.input_bytes / INPUT_PER_OUTPUT_MAX >= self.output_bytes_max {
                return Ok(Progress::StoppedAt(Bytes::copy_from_slice(key)));
            }
            self.input_bytes += ROW_BYTES + (key.len() + value.map_or(0, <[u8]>::len)) as u64;
            let has_expired = |until| self.floors.has_expired(key, until);
            let is_expired = |value: &&[u8]| expiry::until(value).is_some_and(has_expired);
            if bug(Bug::ExpiredRowHidesNothing) && value.as_ref().is_some_and(is_expired) {
                continue;
            }
            let value = value.filter(|value| !is_expired(value));
            if value.is_none() && !self.tombstones.keeps(key)? {
                continue;
            }
            self.output.split_before(key)?;
            if self.output.finished_bytes() >= self.output_bytes_max {
                return Ok(Progress::StoppedAt(Bytes::copy_from_slice(key)));
            }
            self.output.push(key, value, next_id)?;
        }
        Ok(Progress::Unfinished)
    }
}
