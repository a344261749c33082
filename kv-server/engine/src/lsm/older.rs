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

pub(super) struct Older {
    all: Vec<Arc<Run>>,
    /// Those that have extents among the keys with this first byte. Most rows need to look at few runs or none.
    near: Vec<Probe>,
    first_byte: Option<u8>,
}

struct Probe {
    run: Arc<Run>,
    /// The extents before this one end at or below the last key.
    at: usize,
    /// The run has no row from the last key up to this one.
    gap_end: Option<Bytes>,
    /// Since the last read: the keys that a filter has denied, and those that lay in the gap.
    misses: u64,
    skipped: u64,
    /// The misses before the next read. It doubles while the gaps are short.
    patience: u64,
}

impl Older {
    pub(super) fn new(runs: &Runs) -> Self {
        Self {
            all: runs.to_vec(),
            near: runs.iter().map(Probe::new).collect(),
            first_byte: None,
        }
    }

    /// With `charges`, each main extent that may have the key is charged for a tombstone.
    pub(super) fn may_have(
        &mut self,
        key: &[u8],
        includes_history: bool,
        charges: bool,
    ) -> Result<bool, EngineError> {
        if let Some(&byte) = key.first()
            && self.first_byte.replace(byte) != Some(byte)
        {
            let end = byte.checked_add(1);
            let is_near = |run: &&Arc<Run>| {
                !run.span(&[byte], end.as_ref().map(std::slice::from_ref))
                    .is_empty()
            };
            self.near = self.all.iter().filter(is_near).map(Probe::new).collect();
        }
        let (mut hash, mut found) = (None, false);
        for probe in self
            .near
            .iter_mut()
            .take_while(|probe| includes_history || !probe.run.is_history())
        {
            if let Some(extent) = probe.find(key, &mut hash)? {
                found = true;
                if !charges || extent.numbers.is_some() {
                    break;
                }
                extent.charge(ROWS_PER_TOMBSTONE * (extent.size.bytes / extent.size.rows.max(1)));
            }
        }
        Ok(found)
    }
}

impl Probe {
    fn new(run: &Arc<Run>) -> Self {
        Self {
            run: Arc::clone(run),
            at: 0,
            gap_end: None,
            misses: 0,
            skipped: 0,
            patience: MISSES_PER_READ,
        }
    }

    /// The extent that may have the key.
    #[inline]
    fn find(
        &mut self,
        key: &[u8],
        hash: &mut Option<u64>,
    ) -> Result<Option<&Arc<Extent>>, EngineError> {
        if let Some(end) = &self.gap_end {
            if compare(key, end).is_lt() {
                self.skipped += 1;
                return Ok(None);
            }
            self.gap_end = None;
            self.patience = if self.skipped < MISSES_PER_READ {
                2 * self.patience
            } else {
                MISSES_PER_READ
            };
        }
        let extents = &self.run.extents;
        if (extents.get(self.at)).is_some_and(|extent| compare(key, &extent.to).is_ge()) {
            self.at = self.run.first_after(key);
        }
        let Some(extent) = (extents.get(self.at)).filter(|next| compare(key, &next.from).is_ge())
        else {
            return Ok(None);
        };
        match extent
            .table
            .may_contain(key, *hash.get_or_insert_with(|| xxh3_64(key)))
        {
            Ok(false) => self.misses += 1,
            Err(error) if !error.is_table_damage() => return Err(error),
            _ => return Ok(Some(extent)),
        }
        if self.misses >= self.patience {
            (self.gap_end, self.misses, self.skipped) =
                (Some(gap_end(&self.run, key, extent)?), 0, 0);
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
