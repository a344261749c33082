//! The two parts of a section that the cache holds: its index of pages, and its filter.
//!
//! They are stored in one block, and cached separately. Inserts need only filters, and gets that find their keys need only indexes. So a
//! budget that is too small for both still serves either.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering::Relaxed};

use arc_swap::ArcSwapOption;

use super::cache::{Cache, Misses, PageSlots};
use super::codec::Reader;
use super::filter::Filter;
use super::keys::Fences;
use super::table::Block;

/// After so many gets in a row have found their keys in a section, the next one skips the filter, which would cost it a load from main
/// memory. So at most one get in 17 reads a page that a cached filter would have saved.
const HITS_WITHOUT_FILTER: u8 = 16;

/// Reads `count` blocks in ascending order, of which there is at least one, and the fences between them.
pub(super) fn decode_blocks(
    reader: &mut Reader<'_>,
    mut start: u64,
    limit: u64,
) -> Option<(Vec<Block>, Fences)> {
    let count = reader.count()?;
    let mut blocks = Vec::with_capacity(count);
    for _ in 0..count {
        let block = Block::decode(reader, start, limit)?;
        start = block.end();
        blocks.push(block);
    }
    let mut fences = Vec::with_capacity(count);
    for _ in 0..count.checked_sub(1)? {
        fences.push(reader.bytes()?);
    }
    Some((blocks, Fences::new(&fences)))
}

/// Sets a flag. A store at every read would move the cache line between the readers' cores.
#[inline]
pub(super) fn touch(is_used: &AtomicBool) {
    if !is_used.load(Relaxed) {
        is_used.store(true, Relaxed);
    }
}

/// The decoded index of a section.
pub(super) struct Section {
    pub(super) fences: Fences,
    pub(super) pages: Box<[Block]>,
    pub(super) slots: PageSlots,
    pub(super) is_used: AtomicBool,
    cache: Arc<Cache>,
}

impl Section {
    /// `limit` is the offset of the block.
    pub(super) fn decode(bytes: &[u8], limit: u64, cache: &Arc<Cache>) -> Option<Self> {
        let mut reader = Reader(bytes);
        let start = reader.number()?;
        let (blocks, fences) = decode_blocks(&mut reader, start, limit)?;
        let section = Self {
            fences,
            slots: PageSlots::new(&blocks),
            pages: blocks.into(),
            is_used: AtomicBool::new(true),
            cache: Arc::clone(cache),
        };
        cache.count_section(section.memory_bytes());
        Some(section)
    }

    fn memory_bytes(&self) -> u64 {
        let pages = self.pages.len() * (size_of::<Block>() + size_of::<Misses>());
        // The allocator rounds each of the parts up to a size class.
        (size_of::<Self>() + pages + self.fences.memory_bytes()) as u64 * 9 / 8
    }
}

impl Drop for Section {
    fn drop(&mut self) {
        self.cache.forget(self.memory_bytes(), self.slots.bytes());
    }
}

/// The decoded filter of a section.
pub(super) struct SectionFilter {
    pub(super) bits: Filter,
    /// It has excluded a key since the clock's hand passed.
    pub(super) is_used: AtomicBool,
    cache: Arc<Cache>,
}

impl SectionFilter {
    /// It skips the index at the start of the block.
    pub(super) fn decode(bytes: &[u8], cache: &Arc<Cache>) -> Option<Self> {
        let mut reader = Reader(bytes);
        let count = reader.number().and_then(|_| reader.count())?;
        (0..count).try_for_each(|_| Block::decode(&mut reader, 0, u64::MAX).map(drop))?;
        (0..count.checked_sub(1)?).try_for_each(|_| reader.bytes().map(drop))?;
        let filter = Self {
            bits: Filter::decode(reader.0)?,
            is_used: AtomicBool::new(true),
            cache: Arc::clone(cache),
        };
        cache.count_section(filter.memory_bytes());
        Some(filter)
    }

    fn memory_bytes(&self) -> u64 {
        (size_of::<Self>() + self.bits.memory_bytes()) as u64 * 9 / 8
    }
}

impl Drop for SectionFilter {
    fn drop(&mut self) {
        self.cache.forget(self.memory_bytes(), 0);
    }
}

/// What a filter says about some keys.
#[derive(Clone, Copy)]
pub(super) struct Probed {
    pub(super) passes_any: bool,
    pub(super) excludes_any: bool,
}

/// A section in its table's directory.
pub(super) struct SectionSlot {
    pub(super) block: Block,
    pub(super) index: ArcSwapOption<Section>,
    pub(super) filter: ArcSwapOption<SectionFilter>,
    /// The gets in a row that have found a row here, up to [`HITS_WITHOUT_FILTER`].
    hits: AtomicU8,
}

impl SectionSlot {
    pub(super) fn new(block: Block) -> Self {
        Self {
            block,
            index: ArcSwapOption::empty(),
            filter: ArcSwapOption::empty(),
            hits: AtomicU8::new(0),
        }
    }

    /// Whether the next get is likely to find its key. One hit is enough to spare the read of a filter.
    #[inline]
    pub(super) fn skips_filter(&self) -> bool {
        match self.hits.load(Relaxed) {
            0 => false,
            HITS_WITHOUT_FILTER.. => true,
            _ => self.filter.load().is_none() && self.index.load().is_some(),
        }
    }

    /// Counts the outcome of a get, and returns it. While all gets hit or all miss, this writes nothing.
    #[inline]
    pub(super) fn count(&self, row: Option<bool>) -> Option<bool> {
        let hits = self.hits.load(Relaxed);
        let next = row.map_or(0, |_| HITS_WITHOUT_FILTER.min(hits + 1));
        if next != hits {
            self.hits.store(next, Relaxed);
        }
        row
    }

    /// For the cache's clock: evicts the filter or the index, unless it was used since the last call.
    pub(super) fn keeps(&self, is_filter: bool) -> bool {
        fn keeps<T>(slot: &ArcSwapOption<T>, is_used: fn(&T) -> &AtomicBool) -> bool {
            let is_used = (slot.load().as_ref()).is_some_and(|it| is_used(it).swap(false, Relaxed));
            if !is_used {
                slot.store(None);
            }
            is_used
        }
        match is_filter {
            true => keeps(&self.filter, |filter| &filter.is_used),
            false => keeps(&self.index, |index| &index.is_used),
        }
    }
}
