//! The rows that were written since the last flush.
//!
//! Each batch is copied into one buffer, which never changes. Sorted lists point at the newest row of each key. A batch adds a list, which is
//! merged with the lists before it unless they are several times as long. Lists never change either, so a clone of a [`Memtable`] is a
//! snapshot, and rows need no sequence numbers.

use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use xxhash_rust::xxh3::xxh3_64;

use super::digest::{Digest, Lesson, Spaces, space_of};
use super::files::Files;
use super::filter::GrowingFilter;
use super::keys::compare;
use crate::encoded::{Encoded, HEADER_BYTES, decode_row};

/// What a row costs beside its bytes: a slot in a list, and half of one in the list that a merge of lists replaces.
const ROW_OVERHEAD: u64 = 48;
const BATCH_OVERHEAD: u64 = 32;
/// The filter is sized for rows of this size.
const TYPICAL_ROW_BYTES: u64 = 128;
/// How many times longer a list is than the next one, at least. With four, a row is merged about ten times, and there are three lists.
const LIST_RATIO: usize = 4;
/// A shorter list is merged with whatever comes.
const SHORT_LIST: usize = 16;
/// A merge halves two lists while both are longer than this.
const HALVED_LIST: usize = if cfg!(test) { 2 } else { 128 };

/// Where a row is. Most comparisons need only the digest.
#[derive(Clone, Copy)]
pub(super) struct Slot {
    digest: Digest,
    batch: u32,
    start: u32,
}

/// Sorted by key, with one slot for each key.
pub(super) type List = Arc<Vec<Slot>>;

/// What all clones of a memtable share.
pub(super) struct Rows {
    batches: boxcar::Vec<Box<[u8]>>,
    filter: GrowingFilter,
    /// What scans have lost here, as in an extent.
    debt: AtomicU64,
    pub(super) files: Arc<Files>,
}

impl Rows {
    #[inline]
    pub(super) fn row(&self, slot: Slot) -> (&[u8], Option<&[u8]>) {
        decode_row(&self.batches[slot.batch as usize][slot.start as usize..])
    }

    /// A flush costs its rows, a commit, and the merge of a further run.
    fn price(&self) -> u64 {
        self.files.options.small_memtable_bytes()
    }

    pub(super) fn charge(&self, cost: u64) {
        let before = self.debt.fetch_add(cost, Relaxed);
        if before < self.price() && before + cost >= self.price() {
            self.files.report_paid();
        }
    }

    #[inline]
    fn order(&self, slot: Slot, digest: Digest, key: &[u8]) -> Ordering {
        (slot.digest.order(digest)).unwrap_or_else(|| compare(self.row(slot).0, key))
    }

    fn below(&self, slots: &[Slot], (digest, key): (Digest, &[u8])) -> usize {
        slots.partition_point(|slot| self.order(*slot, digest, key).is_lt())
    }

    /// Of two rows with the same key, the newer one stays.
    fn merge(&self, older: &[Slot], newer: &[Slot]) -> Vec<Slot> {
        let mut merged = Vec::with_capacity(older.len() + newer.len());
        self.merge_into(&mut merged, older, newer);
        merged
    }

    /// Sorted writes make lists that alternate in long stretches. Halving finds those, so they are copied without comparisons.
    fn merge_into(&self, merged: &mut Vec<Slot>, older: &[Slot], newer: &[Slot]) {
        if older.is_empty() {
            return merged.extend_from_slice(newer);
        }
        if older.len().min(newer.len()) > HALVED_LIST {
            let (low, high) = newer.split_at(newer.len() / 2);
            let at = self.below(older, (high[0].digest, self.row(high[0]).0));
            self.merge_into(merged, &older[..at], low);
            return self.merge_into(merged, &older[at..], high);
        }
        let mut old = 0;
        if let Some(first) = newer.first().filter(|_| older.len() > HALVED_LIST) {
            old = self.below(older, (first.digest, self.row(*first).0));
            merged.extend_from_slice(&older[..old]);
        }
        for new in newer {
            while let Some(slot) = older.get(old) {
                if !slot.digest.is_clearly_below(new.digest) {
                    let order = (slot.digest.order(new.digest))
                        .unwrap_or_else(|| compare(self.row(*slot).0, self.row(*new).0));
                    if order.is_ge() {
                        old += usize::from(order.is_eq());
                        break;
                    }
                }
                merged.push(*slot);
                old += 1;
            }
            merged.push(*new);
        }
        merged.extend_from_slice(&older[old..]);
    }
}

/// A memtable as of one batch.
#[derive(Clone)]
pub(super) struct Memtable {
    pub(super) rows: Arc<Rows>,
    /// What the digests in the lists were made with.
    spaces: Arc<Spaces>,
    /// The oldest first. None is empty. Each has the number of the first view that showed it.
    lists: Vec<(List, u64)>,
    /// The number of batches with rows.
    pub(super) batches: u32,
    /// About how much memory it takes.
    pub(super) bytes: u64,
}

impl Memtable {
    /// Whether scans have lost as much time here as a flush costs.
    pub(super) fn is_paid(&self) -> bool {
        self.rows.debt.load(Relaxed) >= self.rows.price()
    }

    #[inline]
    pub(super) fn may_contain(&self, hash: u64) -> bool {
        self.rows.filter.may_contain(hash)
    }

    /// The newest row of a key: its value, or `None` for a tombstone.
    #[inline]
    pub(super) fn get(&self, key: &[u8], hash: u64) -> Option<Option<&[u8]>> {
        if self.lists.is_empty() || !self.rows.filter.may_contain(hash) {
            return None;
        }
        let digest = self.spaces.digest(key);
        self.lists.iter().rev().find_map(|(list, _)| {
            let at = list.binary_search_by(|slot| self.rows.order(*slot, digest, key));
            Some(self.rows.row(list[at.ok()?]).1)
        })
    }

    /// Calls `found` with the part of each list that lies in an interval, and with the number of the list's first view. The oldest is first.
    pub(super) fn parts(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        mut found: impl FnMut(&List, Range<usize>, u64),
    ) {
        if self.lists.is_empty() {
            return;
        }
        let from = (self.spaces.bound(from), from);
        let to = to.map(|to| (self.spaces.bound(to), to));
        for (list, written) in &self.lists {
            let start = self.rows.below(list, from);
            let end = to.map_or(list.len(), |to| start + self.rows.below(&list[start..], to));
            if start < end {
                found(list, start..end, *written);
            }
        }
    }

    /// The number of slots with smaller keys.
    pub(super) fn below(&self, slots: &[Slot], key: &[u8]) -> usize {
        self.rows.below(slots, (self.spaces.bound(key), key))
    }

    /// The same rows in one list, for a flush.
    pub(super) fn merged(&self) -> Self {
        let mut all = Vec::new();
        for (list, _) in self.lists.iter().rev() {
            all = self.rows.merge(list, &all);
        }
        Self {
            lists: Vec::from_iter((!all.is_empty()).then(|| (Arc::new(all), u64::MAX))),
            ..self.clone()
        }
    }
}

/// The memtable that takes writes.
pub(super) struct Active {
    pub(super) memtable: Memtable,
    /// What its keys have in common.
    lesson: Lesson,
    rows: usize,
    /// Rows without a digest.
    undigested: usize,
    /// The number of rows when the digests were last recomputed.
    relearned_at: usize,
}

impl Active {
    pub(super) fn new(files: &Arc<Files>) -> Self {
        Self::with(files, Spaces::default())
    }

    fn with(files: &Arc<Files>, spaces: Spaces) -> Self {
        let keys = files.options.memtable_bytes.min(1 << 30) / TYPICAL_ROW_BYTES;
        let rows = Rows {
            batches: boxcar::Vec::new(),
            filter: GrowingFilter::new(keys as usize),
            debt: AtomicU64::new(0),
            files: Arc::clone(files),
        };
        Self {
            memtable: Memtable {
                rows: Arc::new(rows),
                spaces: Arc::new(spaces),
                lists: Vec::new(),
                batches: 0,
                bytes: 0,
            },
            lesson: Lesson::default(),
            rows: 0,
            undigested: 0,
            relearned_at: 0,
        }
    }

    /// Starts an empty memtable, and returns the former one.
    pub(super) fn seal(&mut self) -> Memtable {
        let next = Self::with(&self.memtable.rows.files, self.lesson.spaces());
        std::mem::replace(self, next).memtable
    }

    /// `view` is the number of the view that will show the batch.
    pub(super) fn add(&mut self, batch: Encoded, view: u64) {
        if batch.rows == 0 {
            return;
        }
        let memtable = &mut self.memtable;
        let mut list = Vec::with_capacity(batch.rows);
        // Keys enter the filter in groups, so that their loads from main memory overlap.
        let (mut start, mut hashes) = (0, [0; 32]);
        while start < batch.bytes.len() {
            // The rows are sorted, so those of a space follow each other.
            let (first, _) = decode_row(&batch.bytes[start..]);
            let (digest_of, mut last, mut longest) = (memtable.spaces.digester(first), first, 0);
            while start < batch.bytes.len() {
                let (key, value) = decode_row(&batch.bytes[start..]);
                if space_of(key) != space_of(first) {
                    break;
                }
                (last, longest) = (key, key.len().max(longest));
                let nth = list.len() % hashes.len();
                hashes[nth] = xxh3_64(key);
                if nth + 1 == hashes.len() || list.len() + 1 == batch.rows {
                    for hash in &hashes[..=nth] {
                        memtable.rows.filter.add(*hash);
                    }
                }
                let digest = digest_of(key);
                self.undigested += usize::from(digest == Digest::NONE);
                list.push(Slot {
                    digest,
                    batch: memtable.batches,
                    start: start as u32,
                });
                start += HEADER_BYTES + key.len() + value.map_or(0, <[u8]>::len);
            }
            self.lesson.add(first, last, longest);
        }
        self.rows += batch.rows;
        memtable.bytes +=
            batch.bytes.len() as u64 + BATCH_OVERHEAD + ROW_OVERHEAD * batch.rows as u64;
        let at = memtable.rows.batches.push(batch.bytes);
        assert_eq!(at, memtable.batches as usize, "one thread adds batches");
        memtable.batches += 1;

        // The threshold doubles each time, so a row gets a new digest about twice.
        let relearns =
            self.undigested >= SHORT_LIST.max(self.rows / 8) && self.rows >= 2 * self.relearned_at;
        while let Some((older, _)) = (memtable.lists)
            .pop_if(|(older, _)| relearns || older.len() < SHORT_LIST.max(LIST_RATIO * list.len()))
        {
            list = memtable.rows.merge(&older, &list);
        }
        if relearns {
            memtable.spaces = Arc::new(self.lesson.spaces());
            for slot in &mut list {
                slot.digest = memtable.spaces.digest(memtable.rows.row(*slot).0);
            }
            self.undigested = list
                .iter()
                .filter(|slot| slot.digest == Digest::NONE)
                .count();
            self.relearned_at = self.rows;
        }
        memtable.lists.push((Arc::new(list), view));
    }
}
