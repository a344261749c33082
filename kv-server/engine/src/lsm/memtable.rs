//! The rows that were written since the last flush.
//!
//! Each batch is copied into one buffer, which never changes. Sorted lists point at the newest row of each key. A batch adds a list, which is
//! merged with the lists before it unless they are several times as long. Lists never change either, so a clone of a [`Memtable`] is a
//! snapshot, and rows need no sequence numbers. Small batches share a list: until then they are in the `tail`.

use std::cmp::Ordering;
use std::ops::{Deref, Range};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use bytes::{Bytes, BytesMut};
use xxhash_rust::xxh3::xxh3_64;

use super::digest::{Digest, Lesson, Spaces, space_of};
use super::files::Files;
use super::filter::GrowingFilter;
use super::keys::compare;
use super::tail::{Place, TAIL_ROWS, Tail};
use super::tree::Run;
use crate::encoded::{Encoded, HEADER_BYTES, decode_row};

/// What a row costs beside its bytes: a slot in a list, and half of one in the list that a merge of lists replaces.
const ROW_OVERHEAD: u64 = 48;
const BATCH_OVERHEAD: u64 = 32;
/// Small batches share allocations of this size. Freeing them one by one after a flush would hold up the writer's allocator.
const CHUNK_BYTES: usize = 16 << 10;
/// After a scan so many batches get lists at once, because more scans are likely.
const BATCHES_WITHOUT_TAIL: u8 = if cfg!(test) { 1 } else { 64 };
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
pub(super) struct Sorted {
    slots: Vec<Slot>,
    /// A copy of its rows on disk, for readers that hold the list long after its flush.
    pub(super) spilled: OnceLock<Arc<Run>>,
}

pub(super) type List = Arc<Sorted>;

impl Sorted {
    fn new(slots: Vec<Slot>) -> List {
        let spilled = OnceLock::new();
        Arc::new(Self { slots, spilled })
    }
}

impl Deref for Sorted {
    type Target = [Slot];

    #[inline]
    fn deref(&self) -> &[Slot] {
        &self.slots
    }
}

/// What all clones of a memtable share.
pub(super) struct Rows {
    batches: boxcar::Vec<Bytes>,
    filter: GrowingFilter,
    /// What scans have lost here, as in an extent.
    debt: AtomicU64,
    pub(super) files: Arc<Files>,
    /// The number of memtables before it since the open. None for one that stays empty.
    pub(super) number: Option<u64>,
    /// The bytes that the cache counts for it, because readers hold it after its flush.
    pinned_bytes: AtomicU64,
}

impl Drop for Rows {
    fn drop(&mut self) {
        self.files.cache.unpin(*self.pinned_bytes.get_mut());
    }
}

impl Rows {
    #[inline]
    pub(super) fn row(&self, slot: Slot) -> (&[u8], Option<&[u8]>) {
        self.row_at((slot.batch, slot.start))
    }

    #[inline]
    fn row_at(&self, (batch, start): Place) -> (&[u8], Option<&[u8]>) {
        decode_row(&self.batches[batch as usize][start as usize..])
    }

    fn compare(&self, a: &Slot, b: &Slot) -> Ordering {
        (a.digest.order(b.digest)).unwrap_or_else(|| compare(self.row(*a).0, self.row(*b).0))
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

    /// Sorts the rows of successive batches, and keeps the newest of each key. A large batch is sorted already, and costs one pass.
    fn sort(&self, list: &mut Vec<Slot>) {
        list.sort_by(|a, b| self.compare(a, b));
        list.dedup_by(|newer, kept| {
            let is_same = self.compare(newer, kept).is_eq();
            if is_same {
                *kept = *newer;
            }
            is_same
        });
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
                    let order = self.compare(slot, new);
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
    fn new(files: &Arc<Files>, spaces: Spaces, number: Option<u64>) -> Self {
        let keys = files.options.memtable_bytes.min(1 << 30) / TYPICAL_ROW_BYTES;
        let rows = Rows {
            batches: boxcar::Vec::new(),
            filter: GrowingFilter::new(number.map_or(0, |_| keys as usize)),
            debt: AtomicU64::new(0),
            files: Arc::clone(files),
            number,
            pinned_bytes: AtomicU64::new(0),
        };
        Self {
            rows: Arc::new(rows),
            spaces: Arc::new(spaces),
            lists: Vec::new(),
            batches: 0,
            bytes: 0,
        }
    }

    /// One that never has rows.
    pub(super) fn empty(files: &Arc<Files>) -> Self {
        Self::new(files, Spaces::default(), None)
    }

    /// Counts a flushed memtable in the cache's budget until its last reader drops it. Idempotent.
    pub(super) fn pin(&self) {
        if self.rows.pinned_bytes.swap(self.bytes, Relaxed) == 0 {
            self.rows.files.cache.pin(self.bytes);
        }
    }

    /// The newest first.
    pub(super) fn lists(&self) -> impl Iterator<Item = &List> {
        self.lists.iter().rev().map(|(list, _)| list)
    }

    /// The rows of one list, for the worker.
    pub(super) fn only(&self, list: Option<List>) -> Self {
        Self {
            lists: Vec::from_iter(list.map(|list| (list, u64::MAX))),
            ..self.clone()
        }
    }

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
        (!self.lists.is_empty() && self.may_contain(hash)).then(|| self.search(key))?
    }

    /// The same with the first rows of a tail on top.
    #[inline]
    pub(super) fn get_below(
        &self,
        (tail, len): (&Tail, usize),
        key: &[u8],
        hash: u64,
    ) -> Option<Option<&[u8]>> {
        if (self.lists.is_empty() && len == 0) || !self.may_contain(hash) {
            return None;
        }
        let mut rows = tail.candidates(len, hash).map(|at| self.rows.row_at(at));
        let newest = rows.find(|row| row.0 == key).map(|row| row.1);
        newest.or_else(|| self.search(key))
    }

    fn search(&self, key: &[u8]) -> Option<Option<&[u8]>> {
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

    /// A copy with the first rows of a tail as a further list, for the view with this number.
    pub(super) fn with_tail(&self, tail: &Tail, len: usize, view: u64) -> Self {
        let slots = (0..len)
            .map(|at| tail.place(at))
            .map(|(batch, start)| Slot {
                digest: self.spaces.digest(self.rows.row_at((batch, start)).0),
                batch,
                start,
            });
        let (mut list, mut copy) = (slots.collect(), self.clone());
        self.rows.sort(&mut list);
        copy.lists.push((Sorted::new(list), view));
        copy
    }

    /// The same rows in one list, for a flush.
    pub(super) fn merged(&self) -> Self {
        let mut all = Vec::new();
        for list in self.lists() {
            all = self.rows.merge(list, &all);
        }
        self.only((!all.is_empty()).then(|| Sorted::new(all)))
    }
}

/// The memtable that takes writes.
pub(super) struct Active {
    pub(super) memtable: Memtable,
    pub(super) tail: Arc<Tail>,
    /// The rows that are in no list yet, and the number of their batches.
    pending: Vec<Slot>,
    pending_batches: usize,
    /// How many more batches bypass the tail.
    without_tail: u8,
    chunk: BytesMut,
    /// What its keys have in common.
    lesson: Lesson,
    pub(super) rows: usize,
    /// It has a tombstone, or a batch without rows, whose mark may move a floor. So its flush may free disk space.
    pub(super) may_free_space: bool,
    /// Rows without a digest.
    undigested: usize,
    /// The number of rows when the digests were last recomputed.
    relearned_at: usize,
}

impl Active {
    pub(super) fn new(files: &Arc<Files>) -> Self {
        Self::with(Memtable::new(files, Spaces::default(), Some(0)))
    }

    fn with(memtable: Memtable) -> Self {
        Self {
            memtable,
            tail: Arc::default(),
            pending: Vec::new(),
            pending_batches: 0,
            without_tail: 0,
            chunk: BytesMut::new(),
            lesson: Lesson::default(),
            rows: 0,
            may_free_space: false,
            undigested: 0,
            relearned_at: 0,
        }
    }

    /// Starts an empty memtable, and returns the former one. `view` is the number of the next view.
    pub(super) fn seal(&mut self, view: u64) -> Memtable {
        self.fold(view);
        let Rows { files, number, .. } = &*self.memtable.rows;
        let next = Memtable::new(files, self.lesson.spaces(), number.map(|it| it + 1));
        std::mem::replace(self, Self::with(next)).memtable
    }

    /// Decides whether the next batch joins the tail.
    pub(super) fn uses_tail(&mut self, batch: &Encoded) -> bool {
        self.notice_scans();
        let bypasses = self.without_tail > 0;
        self.without_tail -= u8::from(bypasses);
        !bypasses && self.pending.len() + batch.rows <= TAIL_ROWS
    }

    pub(super) fn notice_scans(&mut self) {
        if self.tail.is_scanned.load(Relaxed) {
            self.tail.is_scanned.store(false, Relaxed);
            self.without_tail = BATCHES_WITHOUT_TAIL;
        }
    }

    /// Shows readers of the tail the rows that [`Self::add`] has put there.
    pub(super) fn publish_tail(&self) {
        self.tail.publish(self.pending.len());
    }

    /// Adds a batch that no reader sees yet. Unless it is `for_tail`, only [`Self::fold`] can show it.
    pub(super) fn add(&mut self, batch: Encoded, for_tail: bool) {
        if batch.rows == 0 {
            self.may_free_space = true;
            return;
        }
        let (memtable, list) = (&mut self.memtable, &mut self.pending);
        let before = list.len();
        list.reserve_exact(if for_tail {
            TAIL_ROWS - before
        } else {
            batch.rows
        });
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
                self.may_free_space |= value.is_none();
                (last, longest) = (key, key.len().max(longest));
                let nth = (list.len() - before) % hashes.len();
                hashes[nth] = xxh3_64(key);
                if for_tail {
                    (self.tail).set(list.len(), hashes[nth], (memtable.batches, start as u32));
                }
                if nth + 1 == hashes.len() || list.len() + 1 == before + batch.rows {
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
        let bytes = if batch.bytes.len() <= CHUNK_BYTES / 16 {
            if self.chunk.capacity() < batch.bytes.len() {
                self.chunk = BytesMut::with_capacity(CHUNK_BYTES);
            }
            self.chunk.extend_from_slice(&batch.bytes);
            self.chunk.split().freeze()
        } else {
            batch.bytes.into_boxed_slice().into()
        };
        let at = memtable.rows.batches.push(bytes);
        assert_eq!(at, memtable.batches as usize, "one thread adds batches");
        memtable.batches += 1;
        self.pending_batches += 1;
    }

    /// Moves the pending rows into a list. `view` is the number of the view that will show it.
    pub(super) fn fold(&mut self, view: u64) {
        let (memtable, mut list) = (&mut self.memtable, std::mem::take(&mut self.pending));
        if list.is_empty() {
            return;
        }
        if self.tail.len() > 0 {
            self.tail = Arc::default();
        }
        if std::mem::take(&mut self.pending_batches) > 1 {
            memtable.rows.sort(&mut list);
        }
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
        memtable.lists.push((Sorted::new(list), view));
    }
}
