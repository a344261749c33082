//! Copies rows from a cursor into new tables, a bounded amount at a time. Flushes and merge steps both do this.

use std::sync::Arc;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::cursor::Cursor;
use super::files::Files;
use super::older::{Charged, Older};
use super::output::Output;
use super::tree::{Run, Runs};
use crate::EngineError;
use crate::expiry::Floors;

/// A copier reads at most so many times the limit of its output.
const INPUT_PER_OUTPUT_MAX: u64 = 8;
/// The most that one call reads, apart from its last row.
pub(super) const STEP_BYTES_MAX: u64 = 256 << 10;
/// What a row counts beside its key and value.
pub(super) const ROW_BYTES: u64 = 16;

/// The purpose of a copier.
pub(super) enum Purpose {
    /// It separates history from the other rows, and charges the extents in which its tombstones hide rows.
    Flush,
    MainMerge,
    /// With the main runs.
    HistoryMerge(Vec<Arc<Run>>),
}

/// Whether one of the runs is known to have a row or a tombstone with this key.
fn has(runs: &Runs, key: &[u8]) -> Result<bool, EngineError> {
    for extent in runs.iter().filter_map(|run| run.find(key)) {
        match extent.table.get(key, xxh3_64(key), &mut |_| ()) {
            Ok(Some(_)) => return Ok(true),
            Err(error) if !error.is_table_damage() => return Err(error),
            _ => {}
        }
    }
    Ok(false)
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
    pub(super) main: Output,
    pub(super) history: Output,
    purpose: Purpose,
    older: Older,
    pub(super) floors: Arc<Floors>,
    passed_floors: usize,
    /// The rows that it has read, including hidden ones.
    input_bytes: u64,
    /// The limit of the input counts only the rows after this key. A merge step may first copy old rows, which can compress so well that
    /// the next step would take its output for a small neighbour, and stop at the same key.
    pub(super) limited_after: Bytes,
    unlimited_bytes: u64,
    pub(super) step_bytes: u64,
    output_bytes_max: u64,
}

impl Copier {
    pub(super) fn new(
        files: &Arc<Files>,
        cursor: Cursor,
        purpose: Purpose,
        older: &Runs,
        output_bytes_max: u64,
    ) -> Self {
        Self {
            cursor,
            main: Output::new(files),
            history: Output::new(files),
            purpose,
            older: Older::new(older),
            passed_floors: 0,
            floors: files.floors.load_full(),
            input_bytes: 0,
            limited_after: Bytes::new(),
            unlimited_bytes: 0,
            step_bytes: STEP_BYTES_MAX.min(files.options.table_bytes / 2),
            output_bytes_max,
        }
    }

    pub(super) fn file_bytes(&self) -> u64 {
        self.main.file_bytes() + self.history.file_bytes()
    }

    pub(super) fn step(&mut self, next_id: &mut u64) -> Result<Progress, EngineError> {
        let end = self.input_bytes + self.step_bytes;
        while self.input_bytes < end {
            self.input_bytes += self.cursor.take_dead_cost();
            let Some((key, value)) = self.cursor.next_row()? else {
                return Ok(Progress::Done);
            };
            if !self.limited_after.is_empty() {
                self.unlimited_bytes = self.input_bytes;
                if *key > self.limited_after {
                    self.limited_after.clear();
                }
            }
            // Even if it writes nothing, a merge step must commit at some point in order to free its inputs.
            let limited_bytes = self.input_bytes - self.unlimited_bytes;
            if limited_bytes / INPUT_PER_OUTPUT_MAX >= self.output_bytes_max {
                return Ok(Progress::StoppedAt(Bytes::copy_from_slice(key)));
            }
            self.input_bytes += ROW_BYTES + (key.len() + value.map_or(0, <[u8]>::len)) as u64;
            let floor = self.floors.advance(&mut self.passed_floors, key);
            let number = floor
                .zip(value)
                .and_then(|(floor, value)| floor.number(key, value));
            let has_expired = floor
                .zip(number)
                .is_some_and(|(floor, number)| number <= floor.floor);
            if has_expired || value.is_none() {
                let charged = match (&self.purpose, floor) {
                    (Purpose::Flush, Some(_)) => Charged::Main,
                    (Purpose::Flush, None) => Charged::All,
                    _ => Charged::None,
                };
                if !self.older.may_have(key, true, charged)? {
                    continue;
                }
            }
            let is_history = match &self.purpose {
                Purpose::Flush if number.is_some() => {
                    !self.older.may_have(key, false, Charged::None)?
                }
                Purpose::Flush | Purpose::MainMerge => false,
                Purpose::HistoryMerge(main) if floor.is_none() && has(main, key)? => continue,
                Purpose::HistoryMerge(_) => true,
            };
            let output = if is_history {
                &mut self.history
            } else {
                &mut self.main
            };
            output.split_before(key)?;
            if output.finished_bytes() >= self.output_bytes_max {
                return Ok(Progress::StoppedAt(Bytes::copy_from_slice(key)));
            }
            // An expired row that may hide an older one stays in history, and becomes a tombstone in a main run.
            if is_history {
                let row = (key, value.expect("history has no tombstones"));
                let number = (
                    floor.map(|_| self.passed_floors),
                    number.unwrap_or(u64::MAX),
                );
                output.push_history(row, number, next_id)?;
            } else {
                output.push(key, value.filter(|_| !has_expired), next_id)?;
            }
        }
        Ok(Progress::Unfinished)
    }
}
