//! The cache of pages and sections.
//!
//! It has no hash table: a page hangs in its entry of the section's index, and a section in its entry of the table's directory. The cache
//! only counts their bytes, and evicts with two CLOCK rings. It shares one budget with the memtables, which have priority.
//!
//! A get that hits writes to no memory that other readers use, so gets scale with the cores. For that reason a slot has no lock and is
//! never emptied. The hand evicts all unused pages of a section at once, by replacing the section's slots.

use std::cell::Cell;
use std::collections::VecDeque;
use std::marker::PhantomData;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock, Weak};

use arc_swap::{ArcSwap, Guard};

use super::files::lock;
use super::section::Section;
use super::table::{Block, Table};

/// Once the cache is full, a page enters at this miss. A scan or a uniform load then evicts little.
const MISSES: u8 = 32;
/// A get also adds its page if nearly all gets miss pages that they have missed lately: their working set has changed, and fits in the
/// cache. Such a miss adds one point, and any other subtracts this many. An evicted page counts as new, so gets that displace each
/// other's pages stop doing so.
const NEW_MISS_POINTS: u8 = 15;
const ADMITTING_POINTS: u8 = 128;
/// A working set that has changed will change again. So each page that enters that way lets this many others enter at their first miss,
/// up to a quarter of the budget. A uniform load earns no such credit.
const CREDIT_PER_PAGE: u64 = 8;
/// An epoch lasts until gets have missed an eighth of the budget.
const RECENT_EPOCHS: u8 = 5;
/// One page in this many advances the epoch, for all of them.
const EPOCH_SAMPLE: u64 = 16;
/// What a cached page costs beside its bytes: its reference counts, and what the allocator adds.
const PAGE_OVERHEAD: u64 = 48;

thread_local! {
    static IS_BULK: Cell<bool> = const { Cell::new(false) };
}

/// While it lives, the reads of its thread add no page to the cache. It is for one pass over much data that nobody reads again.
#[derive(Debug)]
pub struct BulkRead {
    was_bulk: bool,
    not_send: PhantomData<*const ()>,
}

impl BulkRead {
    /// Starts one. They may be nested.
    #[must_use]
    pub fn start() -> Self {
        Self {
            was_bulk: IS_BULK.replace(true),
            not_send: PhantomData,
        }
    }
}

impl Drop for BulkRead {
    fn drop(&mut self) {
        IS_BULK.set(self.was_bulk);
    }
}

/// The place of one page in the cache.
#[derive(Default)]
struct PageSlot {
    /// The page was read since the clock's hand passed.
    is_used: AtomicBool,
    page: OnceLock<Arc<[u8]>>,
}

/// One slot for each page of a section, or none while no page is cached. Empty slots would be a third of the index of a large store.
#[derive(Default)]
pub(super) struct Slots(Box<[PageSlot]>);

impl Slots {
    /// The page if it is cached. That counts as a use.
    #[inline]
    pub(super) fn read(&self, at: usize) -> Option<&Arc<[u8]>> {
        let slot = self.0.get(at)?;
        let page = slot.page.get()?;
        if !slot.is_used.load(Relaxed) {
            slot.is_used.store(true, Relaxed);
        }
        Some(page)
    }

    fn bytes(&self) -> u64 {
        let pages = self.0.iter().filter_map(|slot| slot.page.get());
        size_of_val(&*self.0) as u64
            + pages
                .map(|page| page.len() as u64 + PAGE_OVERHEAD)
                .sum::<u64>()
    }
}

/// The misses of a page since it was last cached.
pub(super) struct Misses {
    count: AtomicU8,
    /// Twice the epoch of the last miss by a get, plus one; or zero.
    stamp: AtomicU8,
}

/// The slots of a section's pages. They are filled and replaced only under the lock on the rings. A section with slots is in the ring of pages.
pub(super) struct PageSlots {
    slots: ArcSwap<Slots>,
    misses: Box<[Misses]>,
}

impl PageSlots {
    /// Pages start with different counts, so that a repeated scan does not admit all of them at once.
    pub(super) fn new(pages: &[Block]) -> Self {
        let misses = |page: &Block| Misses {
            count: AtomicU8::new(page.checksum as u8 % MISSES),
            stamp: AtomicU8::new(0),
        };
        Self {
            slots: ArcSwap::default(),
            misses: pages.iter().map(misses).collect(),
        }
    }

    #[inline]
    pub(super) fn load(&self) -> Guard<Arc<Slots>> {
        self.slots.load()
    }

    /// The bytes of the slots and their pages.
    pub(super) fn bytes(&self) -> u64 {
        self.load().bytes()
    }

    /// Evicts the pages that nobody has read since the last sweep. Returns their bytes, and whether a page is left.
    fn sweep(&self) -> (u64, bool) {
        let slots = self.slots.load_full();
        let kept = slots.0.iter().map(|slot| {
            let page = slot
                .page
                .get()
                .filter(|_| slot.is_used.swap(false, Relaxed));
            PageSlot {
                page: page.cloned().map_or_else(OnceLock::new, OnceLock::from),
                ..PageSlot::default()
            }
        });
        let kept = Slots(kept.collect());
        let has_page = kept.0.iter().any(|slot| slot.page.get().is_some());
        let kept = if has_page { kept } else { Slots::default() };
        let freed = slots.bytes() - kept.bytes();
        if freed > 0 {
            self.slots.store(Arc::new(kept));
        }
        (freed, has_page)
    }
}

/// Owners of cached items, each with the item's position.
struct Ring<T> {
    entries: VecDeque<(Weak<T>, usize)>,
    /// The length at which entries of dropped owners are removed.
    sweep_at: usize,
}

impl<T> Ring<T> {
    fn new() -> Self {
        Self {
            entries: VecDeque::new(),
            sweep_at: 0,
        }
    }

    fn push(&mut self, owner: &Arc<T>, at: usize) {
        if self.entries.len() >= self.sweep_at {
            self.entries.retain(|(owner, _)| owner.strong_count() > 0);
            self.sweep_at = 2 * self.entries.len() + 256;
        }
        self.entries.push_back((Arc::downgrade(owner), at));
    }

    /// Advances the hand by one entry, which stays if `keeps` says so. False if the ring is empty.
    fn advance(&mut self, keeps: impl FnOnce(&T, usize) -> bool) -> bool {
        let Some((owner, at)) = self.entries.pop_front() else {
            return false;
        };
        if owner.upgrade().is_some_and(|owner| keeps(&owner, at)) {
            self.entries.push_back((owner, at));
        }
        true
    }
}

pub(super) struct Cache {
    /// For the cache and the memtables together.
    budget: u64,
    memtable_bytes: AtomicU64,
    /// Of flushed memtables that readers still hold.
    pinned_bytes: AtomicU64,
    page_bytes: AtomicU64,
    section_bytes: AtomicU64,
    /// The bytes that gets have missed while the cache was full, and their points.
    missed_bytes: AtomicU64,
    points: AtomicU8,
    credit_bytes: AtomicU64,
    rings: Mutex<(Ring<Section>, Ring<Table>)>,
}

impl Cache {
    pub(super) fn new(budget: u64) -> Self {
        Self {
            budget,
            memtable_bytes: AtomicU64::new(0),
            pinned_bytes: AtomicU64::new(0),
            page_bytes: AtomicU64::new(0),
            section_bytes: AtomicU64::new(0),
            missed_bytes: AtomicU64::new(0),
            points: AtomicU8::new(0),
            credit_bytes: AtomicU64::new(0),
            rings: Mutex::new((Ring::new(), Ring::new())),
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.page_bytes.load(Relaxed) + self.section_bytes.load(Relaxed)
    }

    pub(super) fn limit(&self) -> u64 {
        self.budget
            .saturating_sub(self.memtable_bytes.load(Relaxed) + self.pinned_bytes())
    }

    pub(super) fn pinned_bytes(&self) -> u64 {
        self.pinned_bytes.load(Relaxed)
    }

    /// Counts a flushed memtable until [`Cache::unpin`], and evicts what it displaces.
    pub(super) fn pin(&self, bytes: u64) {
        self.pinned_bytes.fetch_add(bytes, Relaxed);
        self.evict(&mut lock(&self.rings));
    }

    pub(super) fn unpin(&self, bytes: u64) {
        self.pinned_bytes.fetch_sub(bytes, Relaxed);
    }

    /// The bytes that memtables can take before they evict sections, if at most `wanted` bytes of those matter.
    pub(super) fn room_beside_sections(&self, wanted: u64) -> u64 {
        self.budget
            .saturating_sub(self.section_bytes.load(Relaxed).min(wanted) / 7 * 8)
    }

    /// Whether another section fits without evicting one.
    pub(super) fn has_room_for_sections(&self) -> bool {
        self.section_bytes.load(Relaxed) < self.limit() / 4 * 3
    }

    /// Evicts what the memtables have displaced.
    pub(super) fn set_memtable_bytes(&self, bytes: u64) {
        self.memtable_bytes.store(bytes, Relaxed);
        if self.bytes() > self.limit() {
            self.evict(&mut lock(&self.rings));
        }
    }

    /// Counts the miss of a get, and returns whether its page belongs to a new working set. A race only loses a point.
    fn is_in_working_set(&self, misses: &Misses, block: Block, bytes: u64) -> bool {
        let missed = match (block.checksum >> 8).is_multiple_of(EPOCH_SAMPLE) {
            true => self.missed_bytes.fetch_add(EPOCH_SAMPLE * bytes, Relaxed),
            false => self.missed_bytes.load(Relaxed),
        };
        let (now, last) = (
            ((missed / (self.budget / 8).max(1)) as u8) << 1 | 1,
            misses.stamp.load(Relaxed),
        );
        misses.stamp.store(now, Relaxed);
        let (is_recent, points) = (
            last != 0 && now.wrapping_sub(last) <= 2 * RECENT_EPOCHS,
            self.points.load(Relaxed),
        );
        let next = if is_recent {
            points.saturating_add(1)
        } else {
            points.saturating_sub(NEW_MISS_POINTS)
        };
        if next != points {
            self.points.store(next, Relaxed);
        }
        let credit = self.credit_bytes.load(Relaxed);
        let left = match is_recent && next >= ADMITTING_POINTS {
            true => Some((credit + CREDIT_PER_PAGE * bytes).min(self.budget / 4)),
            false => credit.checked_sub(bytes),
        };
        left.map(|left| self.credit_bytes.store(left, Relaxed))
            .is_some()
    }

    /// Offers a verified page that a reader has missed.
    pub(super) fn offer_page(&self, section: &Arc<Section>, at: usize, page: &[u8], is_get: bool) {
        let slots = &section.slots;
        let (bytes, limit) = (page.len() as u64 + PAGE_OVERHEAD, self.limit());
        let is_full = self.bytes() + bytes > limit;
        if bytes > limit / 16
            || IS_BULK.get()
            || (is_full
                && slots.misses[at].count.fetch_add(1, Relaxed) < MISSES - 1
                && !(is_get && self.is_in_working_set(&slots.misses[at], section.pages[at], bytes)))
        {
            return;
        }
        let page = page.into();
        let mut rings = lock(&self.rings);
        if slots.load().0.is_empty() {
            let empty = Slots(slots.misses.iter().map(|_| PageSlot::default()).collect());
            self.page_bytes.fetch_add(empty.bytes(), Relaxed);
            slots.slots.store(Arc::new(empty));
            rings.0.push(section, 0);
        }
        if slots.load().0[at].page.set(page).is_err() {
            // Another reader was faster.
            return;
        }
        // The hand may be just before this section, and the page needs time for its first hit.
        slots.load().0[at].is_used.store(true, Relaxed);
        slots.misses[at].count.store(0, Relaxed);
        slots.misses[at].stamp.store(0, Relaxed);
        self.page_bytes.fetch_add(bytes, Relaxed);
        self.evict(&mut rings);
    }

    /// Counts a decoded section until [`Cache::forget`].
    pub(super) fn count_section(&self, bytes: u64) {
        self.section_bytes.fetch_add(bytes, Relaxed);
    }

    /// Makes the part of a section that a table has cached evictable.
    pub(super) fn add_section(&self, table: &Arc<Table>, at: usize) {
        let mut rings = lock(&self.rings);
        rings.1.push(table, at);
        self.evict(&mut rings);
    }

    /// Subtracts a section that is dropped, and its pages.
    pub(super) fn forget(&self, section_bytes: u64, page_bytes: u64) {
        self.section_bytes.fetch_sub(section_bytes, Relaxed);
        self.page_bytes.fetch_sub(page_bytes, Relaxed);
    }

    /// Evicts pages first. Sections go only when they take seven eighths of the cache.
    fn evict(&self, (pages, sections): &mut (Ring<Section>, Ring<Table>)) {
        let keeps_pages = |section: &Section, _| {
            let (freed, is_listed) = section.slots.sweep();
            self.page_bytes.fetch_sub(freed, Relaxed);
            is_listed
        };
        // Readers may mark entries as fast as the hand clears them, so it makes at most two rounds.
        for _ in 0..2 * (pages.entries.len() + sections.entries.len()) {
            let limit = self.limit();
            if self.bytes() <= limit {
                return;
            }
            let are_sections_large = self.section_bytes.load(Relaxed) > limit / 8 * 7;
            let has_advanced = (are_sections_large && sections.advance(Table::keeps_section))
                || pages.advance(keeps_pages);
            if !has_advanced {
                return;
            }
        }
    }
}
