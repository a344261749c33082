//! A batch that is too large for memory. Its rows go into tables that no state names, and become visible together with a mark.
//!
//! Any thread fills it. [`Staged::commit`] does no IO: readers see the tables at once, and the next flush names them in the manifest. After
//! a crash before that they are leftovers, which the next start removes.
//!
//! The first byte of a key selects a *lane*. A lane appends to one run while its keys ascend, and merges its runs when they do not.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::cursor::{Cursor, Row};
use super::files::{TABLE_SUFFIX, lock, remove};
use super::output::Output;
use super::shared::{Phase, Shared, disk_full};
use super::tree::{Extent, Run, extents};
use crate::{Change, EngineError, Mark, Staged, StagedRows};

/// The ids of staged tables start this far above the worker's, so the two never meet.
pub(super) const ID_DISTANCE: u64 = 1 << 40;
/// A lane merges this many runs of one level.
const FAN_IN: usize = 4;
/// Rows that a merge copies between two checks of the engine and the disk.
const ROWS_PER_CHECK: usize = 4_096;

struct Lane {
    /// The newest first. The id of a run is its level: the number of merges that its rows have passed.
    runs: Vec<Arc<Run>>,
    output: Output,
    /// The first and the last key in `output`.
    open: Option<(Bytes, Bytes)>,
}

/// The files of a batch.
struct Tables {
    shared: Arc<Shared>,
    created: BTreeSet<u64>,
}

impl Tables {
    /// The free space that a batch leaves to the log. It is below the floor of `space`, so an admitted deletion fits.
    fn headroom(&self) -> u64 {
        self.shared.lock().space.floor / 2
    }

    /// Runs `write` with the next free id. The engine does not stop meanwhile, so no file is created after its directory is unlocked.
    fn write<T>(
        &mut self,
        output: &mut Output,
        write: impl FnOnce(&mut Output, &mut u64) -> Result<T, EngineError>,
    ) -> Result<T, EngineError> {
        let mut next_id = lock(&self.shared.staged_id);
        self.shared.lock().check()?;
        if self.shared.files.lacks(self.headroom()) {
            return Err(disk_full("write a large batch", "the disk is almost full"));
        }
        let written = write(output, &mut next_id);
        self.created.extend(output.created.drain(..));
        written
    }

    fn remove(&mut self, id: u64) {
        self.created.remove(&id);
        let (files, _running) = (&self.shared.files, lock(&self.shared.staged_id));
        if files.is_running.load(Relaxed)
            && let Err(error) = remove(&*files.vfs, &files.path(id, TABLE_SUFFIX))
        {
            tracing::warn!(%error, "cannot remove an unused file; the next start removes it");
        }
    }
}

fn push(output: &mut Output, (key, value): Row<'_>, id: &mut u64) -> Result<(), EngineError> {
    output.split_before(key)?;
    output.push(key, value, id)
}

impl Lane {
    /// Turns the open tables into a run, which can be read.
    fn close(&mut self, tables: &mut Tables) -> Result<(), EngineError> {
        if self.open.take().is_none() {
            return Ok(());
        }
        let mut level = 0;
        loop {
            let new = tables.write(&mut self.output, |output, _| output.finish())?;
            self.runs.splice(..0, Run::new(level, new));
            if self.runs.get(FAN_IN - 1).is_none_or(|run| run.id > level) {
                return Ok(());
            }
            let merged: Vec<_> = self.runs.drain(..FAN_IN).collect();
            let mut cursor = Cursor::background(None, &merged, &[], None);
            let mut copy = |output: &mut Output, id: &mut u64| {
                for _ in 0..ROWS_PER_CHECK {
                    match cursor.next_row()? {
                        Some(row) => push(output, row, id)?,
                        None => return Ok(false),
                    }
                }
                Ok(true)
            };
            while tables.write(&mut self.output, &mut copy)? {}
            extents(&merged).for_each(|extent| tables.remove(extent.table.id));
            level += 1;
        }
    }
}

/// See the module.
pub(super) struct StagedTables {
    tables: Tables,
    lanes: BTreeMap<Option<u8>, Lane>,
    /// The free space with which an attempt has failed.
    too_little: Option<u64>,
}

impl StagedTables {
    pub(super) fn new(shared: &Arc<Shared>) -> Self {
        let mut state = shared.lock();
        if state.sealed_count == 0 && !state.is_dirty() {
            // The worker removes leftovers after the first write. They may be the tables of this very batch, from before a crash.
            shared.seal(&mut state, None);
        }
        Self {
            tables: Tables {
                shared: Arc::clone(shared),
                created: BTreeSet::new(),
            },
            lanes: BTreeMap::new(),
            too_little: None,
        }
    }

    /// The runs that may have keys from `from` to `to` inclusive. Of two that overlap, the newer one is first.
    fn runs(&mut self, from: &[u8], to: &[u8]) -> Result<Vec<Arc<Run>>, EngineError> {
        let mut runs = Vec::new();
        for (_, lane) in (self.lanes).range_mut(from.first().copied()..=to.first().copied()) {
            let overlaps = |(first, last): &(Bytes, Bytes)| **first <= *to && *from <= **last;
            if lane.open.as_ref().is_some_and(overlaps) {
                lane.close(&mut self.tables)?;
            }
            runs.extend_from_slice(&lane.runs);
        }
        Ok(runs)
    }
}

impl Staged for StagedTables {
    fn is_empty(&self) -> bool {
        self.lanes.is_empty()
    }

    fn add(&mut self, changes: &BTreeMap<Bytes, Change>) -> Result<(), EngineError> {
        self.add_rows(
            &mut changes
                .iter()
                .map(|(key, change)| (&key[..], change.value())),
        )
    }

    fn add_rows<'a>(&mut self, rows: &mut dyn Iterator<Item = Row<'a>>) -> Result<(), EngineError> {
        let mut rows = rows.peekable();
        while let Some(&(first, _)) = rows.peek() {
            let lane = self.lanes.entry(first.first().copied());
            let lane = lane.or_insert_with(|| Lane {
                runs: Vec::new(),
                output: Output::new(&self.tables.shared.files),
                open: None,
            });
            if lane.open.as_ref().is_some_and(|(_, last)| *first <= **last) {
                lane.close(&mut self.tables)?;
            }
            let mut last = first;
            self.tables.write(&mut lane.output, |output, id| {
                while let Some(row) = rows.next_if(|row| row.0.first() == first.first()) {
                    push(output, row, id)?;
                    last = row.0;
                }
                Ok(())
            })?;
            let first = lane.open.as_ref().map_or(first, |(first, _)| &first[..]);
            lane.open = Some((Bytes::copy_from_slice(first), Bytes::copy_from_slice(last)));
        }
        Ok(())
    }

    fn get(&mut self, key: &[u8]) -> Result<Option<Change>, EngineError> {
        for extent in self.runs(key, key)?.iter().filter_map(|run| run.find(key)) {
            let mut change = Change::Delete;
            let see = &mut |value: &[u8]| change = Change::of(Some(value));
            if extent.table.get(key, xxh3_64(key), see)?.is_some() {
                return Ok(Some(change));
            }
        }
        Ok(None)
    }

    fn range(&mut self, from: &[u8], to: &[u8]) -> Result<StagedRows, EngineError> {
        let mut cursor = Cursor::background(None, &self.runs(from, to)?, from, Some(to));
        Ok(Box::new(std::iter::from_fn(move || {
            let row = cursor.next_row().transpose()?;
            Some(row.map(|(key, value)| (Bytes::copy_from_slice(key), Change::of(value))))
        })))
    }

    fn clear(&mut self) {
        self.lanes.clear();
        while let Some(&id) = self.tables.created.first() {
            self.tables.remove(id);
        }
    }

    fn wait_for_space(&mut self) {
        self.clear();
        let Shared { files, starved, .. } = &*self.tables.shared;
        let free = files.vfs.available(&files.dir).unwrap_or(0);
        if self.too_little.replace(free).is_none() {
            starved.fetch_add(1, Relaxed);
        }
        self.tables.shared.lock().space.wants_release = true;
        files.signal.notify();
    }

    fn has_more_space(&self) -> bool {
        let lacks = |free| (self.tables.shared.files).lacks(free + self.tables.headroom());
        !self.too_little.is_some_and(lacks)
    }

    fn finish(&mut self) -> Result<(), EngineError> {
        (self.lanes.values_mut()).try_for_each(|lane| lane.close(&mut self.tables))
    }

    fn commit(mut self: Box<Self>, mark: Mark) -> Result<(), EngineError> {
        let mut layers: Vec<Vec<Arc<Extent>>> = Vec::new();
        for lane in self.lanes.values() {
            assert!(lane.open.is_none(), "the batch is finished");
            layers.resize(layers.len().max(lane.runs.len()), Vec::new());
            for (layer, run) in layers.iter_mut().zip(lane.runs.iter().rev()) {
                layer.extend_from_slice(&run.extents);
            }
        }
        // The flush assigns the ids.
        let runs = layers.into_iter().rev().filter_map(|all| Run::new(0, all));
        let mut state = self.tables.shared.lock();
        state.check()?;
        if state.phase != Phase::Open {
            return Err(EngineError::other("write a batch", "the engine is closing"));
        }
        (self.tables.shared).add_staged(&mut state, runs.collect(), mark);
        self.tables.created.clear();
        Ok(())
    }
}

impl Drop for StagedTables {
    fn drop(&mut self) {
        self.clear();
        if self.too_little.is_some() {
            self.tables.shared.starved.fetch_sub(1, Relaxed);
        }
    }
}
