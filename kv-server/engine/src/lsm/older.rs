//! Tells a copier whether the runs below its output may have a key. The keys must ascend.
//!
//! Filters answer most questions. But a small table can span a wide gap, and a mass deletion would ask its filter about every key there. So
//! after some misses the copier reads where the run's next row is.

use std::sync::Arc;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::cursor::Cursor;
use super::keys::compare;
use super::tree::{Extent, Run, Runs};
use crate::EngineError;

/// A flushed tombstone pays for so many rows of the extent in which it hides one. The extent is then merged when a third of it is dead.
const ROWS_PER_TOMBSTONE: u64 = 6;
/// Reading a page costs about as much as asking a filter so many times.
const MISSES_PER_READ: u64 = if cfg!(test) { 2 } else { 256 };

/// The extents that pay for a tombstone.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Charged {
    None,
    Main,
    /// History too, since no floor will remove it.
    All,
}

pub(super) struct Older {
    all: Vec<Arc<Run>>,
    /// Those that have extents among the keys with this first byte. Most rows need to look at few runs or none.
    near: Vec<Probe>,
    first_byte: Option<u8>,
    /// The positions of those that are in no gap, ascending.
    active: Vec<usize>,
    /// No gap of the others ends before this key.
    first_gap_end: Option<Bytes>,
    /// The number of keys so far.
    keys: u64,
}

struct Probe {
    run: Arc<Run>,
    is_history: bool,
    /// The extents before this one end at or below the last key.
    at: usize,
    /// The run has no row from the last key up to this one.
    gap_end: Option<Bytes>,
    /// The number of keys before that gap.
    gap_start: u64,
    /// The keys that a filter has denied since the last gap that a read has found.
    misses: u64,
    /// The misses before the next read. It doubles while the gaps are short.
    patience: u64,
}

impl Older {
    pub(super) fn new(runs: &Runs) -> Self {
        Self {
            all: runs.to_vec(),
            near: runs.iter().map(Probe::new).collect(),
            first_byte: None,
            active: (0..runs.len()).collect(),
            first_gap_end: None,
            keys: 0,
        }
    }

    /// It also charges the extents that may have the key.
    pub(super) fn may_have(
        &mut self,
        key: &[u8],
        includes_history: bool,
        charged: Charged,
    ) -> Result<bool, EngineError> {
        self.keys += 1;
        if let Some(&byte) = key.first()
            && self.first_byte.replace(byte) != Some(byte)
        {
            let end = byte.checked_add(1);
            let is_near = |run: &&Arc<Run>| {
                !run.span(&[byte], end.as_ref().map(std::slice::from_ref))
                    .is_empty()
            };
            self.near = self.all.iter().filter(is_near).map(Probe::new).collect();
            self.list_active();
        } else if (self.first_gap_end.as_ref()).is_some_and(|end| compare(key, end).is_ge()) {
            (self.near.iter_mut()).for_each(|probe| probe.leave_gap(key, self.keys));
            self.list_active();
        }
        let (mut hash, mut found, mut has_new_gap) = (None, false, false);
        for &nth in &self.active {
            let probe = &mut self.near[nth];
            if probe.is_history && !includes_history {
                break;
            }
            if let Some(extent) = probe.find(key, &mut hash)? {
                found = true;
                if charged == Charged::None
                    || (charged == Charged::Main && extent.numbers.is_some())
                {
                    break;
                }
                extent.charge(ROWS_PER_TOMBSTONE * (extent.size.bytes / extent.size.rows.max(1)));
            } else if !probe.is_active() {
                (probe.gap_start, has_new_gap) = (self.keys, true);
            }
        }
        if has_new_gap {
            self.list_active();
        }
        Ok(found)
    }

    #[cold]
    fn list_active(&mut self) {
        self.active.clear();
        (self.active).extend((0..self.near.len()).filter(|nth| self.near[*nth].is_active()));
        let ends = self.near.iter().filter_map(|probe| probe.gap_end.as_ref());
        self.first_gap_end = ends.min().cloned();
    }
}

impl Probe {
    fn new(run: &Arc<Run>) -> Self {
        Self {
            run: Arc::clone(run),
            is_history: run.is_history(),
            at: 0,
            gap_end: None,
            gap_start: 0,
            misses: 0,
            patience: MISSES_PER_READ,
        }
    }

    fn is_active(&self) -> bool {
        self.gap_end.is_none() && self.at < self.run.extents.len()
    }

    fn leave_gap(&mut self, key: &[u8], keys: u64) {
        let ended = self.gap_end.take_if(|end| compare(key, end).is_ge());
        if ended.is_some() && self.misses >= self.patience {
            self.patience = if keys - self.gap_start <= MISSES_PER_READ {
                2 * self.patience
            } else {
                MISSES_PER_READ
            };
            self.misses = 0;
        }
    }

    /// The extent that may have the key. If there is none, it may start a gap.
    #[inline]
    fn find(
        &mut self,
        key: &[u8],
        hash: &mut Option<u64>,
    ) -> Result<Option<&Arc<Extent>>, EngineError> {
        let extents = &self.run.extents;
        if (extents.get(self.at)).is_some_and(|extent| compare(key, &extent.to).is_ge()) {
            self.at = self.run.first_after(key);
        }
        let Some(extent) = extents.get(self.at) else {
            return Ok(None);
        };
        if compare(key, &extent.from).is_lt() {
            self.gap_end = Some(extent.from.clone());
            return Ok(None);
        }
        match extent
            .table
            .may_contain(key, *hash.get_or_insert_with(|| xxh3_64(key)))
        {
            Ok(false) => self.misses += 1,
            Err(error) if !error.is_table_damage() => return Err(error),
            _ => return Ok(Some(extent)),
        }
        if self.misses >= self.patience {
            self.gap_end = Some(gap_end(&self.run, key, extent)?);
        }
        Ok(None)
    }
}

/// The next key in an extent, or the extent's end. Damage leaves the gap empty.
#[cold]
fn gap_end(run: &Arc<Run>, key: &[u8], extent: &Extent) -> Result<Bytes, EngineError> {
    let mut cursor = Cursor::background(None, std::slice::from_ref(run), key, Some(&extent.to));
    match cursor.next_row() {
        Ok(row) => Ok(row.map_or_else(
            || extent.to.clone(),
            |(next, _)| Bytes::copy_from_slice(next),
        )),
        Err(error) if error.is_table_damage() => Ok(Bytes::new()),
        Err(error) => Err(error),
    }
}
