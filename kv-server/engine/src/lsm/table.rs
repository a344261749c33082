//! Reads a table: an immutable file of sorted rows.
//!
//! ```text
//! table:     section ... | parity | directory
//! section:   page ... | index
//! index:     start | page count | (gap, length, checksum) x pages | fence x (pages - 1) | filter
//! directory: magic | table id | section count | (offset, length, checksum) x sections | fence x (sections - 1)
//! ```
//!
//! A fence is a short key above all rows before it, and at or below all rows after it. Each checksum is stored in the parent: a page's in the
//! index, an index's in the directory, the directory's in the manifest. A lost or misdirected write therefore fails like a flipped bit.

use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use arc_swap::{ArcSwapOption, Guard};
use bytes::Bytes;
use raft_log::vfs::{OpenMode, VfsFile, is_out_of_files};
use xxhash_rust::xxh3::xxh3_64;

use super::codec::Reader;
use super::compression::{decompress, decompressed_len};
use super::correction::Corrections;
use super::files::{Buffer, Files, SUSPECT_SUFFIX, TABLE_SUFFIX, damaged, lock};
use super::filter::Filter;
use super::keys::Fences;
use super::page::Page;
use super::parity::Parity;
use super::section::{Probed, Section, SectionFilter, SectionSlot, decode_blocks, touch};
use crate::trouble::TableDamage;
use crate::{EngineError, Patience, Trouble};

pub(super) const MAGIC: &[u8; 8] = b"FLOTTAB4";
const PAGE: &str = "page";

/// A range of a file, and its checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(C, packed(4))]
pub(super) struct Block {
    pub(super) offset: u64,
    pub(super) len: u32,
    pub(super) checksum: u64,
}

impl Block {
    pub(super) fn end(self) -> u64 {
        self.offset + u64::from(self.len)
    }

    /// Reads a block that must lie between `start` and `limit`. Its offset counts from `start`.
    pub(super) fn decode(reader: &mut Reader<'_>, start: u64, limit: u64) -> Option<Self> {
        let block = Self {
            offset: start.checked_add(reader.number()?)?,
            len: reader.number()?.try_into().ok()?,
            checksum: reader.fixed()?,
        };
        (block.offset.checked_add(block.len.into())? <= limit).then_some(block)
    }
}

/// The decoded directory of a table. It has 16 entries for 8 MiB, and is never evicted.
pub(super) struct Directory {
    pub(super) fences: Fences,
    pub(super) sections: Box<[SectionSlot]>,
}

impl Directory {
    /// `limit` is the offset of the directory.
    pub(super) fn decode(bytes: &[u8], id: u64, limit: u64) -> Option<Self> {
        let mut reader = Reader(bytes.strip_prefix(MAGIC)?);
        reader.number().filter(|found| *found == id)?;
        let (blocks, fences) = decode_blocks(&mut reader, 0, limit)?;
        reader.end()?;
        let sections = blocks.into_iter().map(SectionSlot::new).collect();
        Some(Self { fences, sections })
    }
}

/// A section that a reader has borrowed from the cache.
pub(super) struct SectionGuard(Guard<Option<Arc<Section>>>);

impl SectionGuard {
    #[inline]
    pub(super) fn get(&self) -> &Arc<Section> {
        self.0.as_ref().expect("made from a loaded section")
    }
}

/// A table. It reads nothing until it is first used.
pub(super) struct Table {
    pub(super) id: u64,
    /// The last block of the file.
    pub(super) directory_block: Block,
    pub(super) files: Arc<Files>,
    /// All of its rows were written by the view with this number.
    pub(super) written: AtomicU64,
    /// No row expires before the floor reaches this. Zero for a table from before the open.
    pub(super) least_until: AtomicU64,
    directory: OnceLock<Directory>,
    file: ArcSwapOption<Box<dyn VfsFile>>,
    /// The first damage that a read has found.
    pub(super) damage: OnceLock<String>,
    corrections: Corrections,
    /// A block had to be corrected, so the table should be rewritten.
    pub(super) is_corrected: AtomicBool,
    has_failed: AtomicBool,
    /// No state names it, so its file may go with its last reader.
    pub(super) is_unnamed: AtomicBool,
}

impl Drop for Table {
    fn drop(&mut self) {
        if *self.is_unnamed.get_mut() {
            self.close();
            lock(&self.files.unread).push(self.id);
            self.files.signal.notify();
        }
    }
}

impl Table {
    pub(super) fn new(files: &Arc<Files>, id: u64, directory_block: Block) -> Arc<Self> {
        Arc::new(Self {
            id,
            directory_block,
            files: Arc::clone(files),
            written: AtomicU64::new(files.saved_view.load(Relaxed)),
            least_until: AtomicU64::new(0),
            directory: OnceLock::new(),
            file: ArcSwapOption::empty(),
            damage: OnceLock::new(),
            corrections: Corrections::default(),
            is_corrected: AtomicBool::new(false),
            has_failed: AtomicBool::new(false),
            is_unnamed: AtomicBool::new(false),
        })
    }

    pub(super) fn file_bytes(&self) -> u64 {
        self.directory_block.end()
    }

    pub(super) fn path(&self) -> PathBuf {
        self.files.path(self.id, TABLE_SUFFIX)
    }

    /// Closes the file; the next read opens it again.
    pub(super) fn close(&self) {
        self.file.store(None);
    }

    fn try_read(self: &Arc<Self>, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        if let Some(file) = &*self.file.load() {
            return file.read_exact_at(buffer, offset);
        }
        let file = Arc::new(self.files.vfs.open(&self.path(), OpenMode::Read)?);
        if self.file.swap(Some(Arc::clone(&file))).is_none() {
            self.files.opened(self);
        }
        file.read_exact_at(buffer, offset)
    }

    /// Fills the buffer. A temporary error is retried for up to a second.
    pub(super) fn read(
        self: &Arc<Self>,
        buffer: &mut [u8],
        offset: u64,
    ) -> Result<(), EngineError> {
        let mut patience = Patience::default();
        while let Err(error) = self.try_read(buffer, offset) {
            if is_out_of_files(&error) {
                self.files.close_all();
            }
            if !patience.allows(Trouble::of(&error)) {
                let context = format!("read {} at offset {offset}", self.path().display());
                return Err(self.report(EngineError::new(context, error)));
            }
        }
        Ok(())
    }

    /// Logs the first failed read and the first damage of each table, since only a client may see the error. Damage also leaves a suspect
    /// file for the next start.
    ///
    /// The file is not synced: a failed sync of the directory here would hide that failure from the worker. If a power loss takes the file,
    /// a later read finds the damage again.
    #[cold]
    fn report(&self, error: EngineError) -> EngineError {
        if error.trouble() != Trouble::Damage {
            if !self.has_failed.swap(true, Relaxed) {
                tracing::error!(%error, "cannot read a table: check the disk and the kernel's log");
            }
            return error;
        }
        if self.files.is_running.load(Relaxed) {
            self.files.has_suspects.store(true, Relaxed);
            let path = self.files.path(self.id, SUSPECT_SUFFIX);
            // The file may exist already. After any other failure, the next read of the damage tries again.
            let _ = self.files.vfs.open(&path, OpenMode::CreateNew);
        }
        let (table, text) = (self.id, error.source.to_string());
        if self
            .damage
            .set(format!("{}: {text}", self.path().display()))
            .is_ok()
        {
            tracing::error!(%error, "a table is damaged: restart the member, which rebuilds the storage engine if it can");
        }
        EngineError::new(error.context, TableDamage { table, text })
    }

    #[cold]
    fn damaged(&self, text: String) -> EngineError {
        self.report(damaged(&self.path(), text))
    }

    #[cold]
    fn malformed(&self, what: &str, block: Block) -> EngineError {
        let text = format!("the {what} at offset {} is malformed", { block.offset });
        self.damaged(text)
    }

    #[inline]
    fn verify(&self, what: &str, block: Block, bytes: &mut [u8]) -> Result<(), EngineError> {
        match xxh3_64(bytes) == block.checksum {
            true => Ok(()),
            false => self.correct(what, block, bytes),
        }
    }

    /// Reports a wrong checksum, and tries to correct the block. A running engine always tries that for an index or a directory, because
    /// they hide many undamaged pages.
    #[cold]
    fn correct(&self, what: &str, block: Block, bytes: &mut [u8]) -> Result<(), EngineError> {
        let (offset, expected, found) = (block.offset, block.checksum, xxh3_64(bytes));
        let text = format!(
            "the {what} at offset {offset} is damaged: expected checksum {expected:016x}, found {found:016x}"
        );
        let error = self.damaged(text);
        let may_correct = self.files.corrects_pages.load(Relaxed)
            || (what != PAGE && self.files.is_running.load(Relaxed));
        if !may_correct || !self.corrections.apply(block, bytes, &|| self.read_parity()) {
            return Err(error);
        }
        if !self.is_corrected.swap(true, Relaxed) {
            tracing::warn!(%error, "corrected a damaged block: check the disk and the memory");
            self.files.report_paid();
        }
        Ok(())
    }

    pub(super) fn read_parity(&self) -> io::Result<Parity> {
        let file = match self.file.load_full() {
            Some(file) => file,
            None => Arc::new(self.files.vfs.open(&self.path(), OpenMode::Read)?),
        };
        Parity::of_file(&**file, self.file_bytes())
    }

    /// Verifies the stored page at `start` in the buffer, and returns where the page lies. It decompresses a page to the position `free`.
    #[inline]
    pub(super) fn open_page(
        &self,
        block: Block,
        buffer: &mut Buffer,
        start: usize,
        free: usize,
    ) -> Result<Range<usize>, EngineError> {
        let place = start..start + block.len as usize;
        let stored = &mut buffer.bytes_mut()[place.clone()];
        self.verify(PAGE, block, stored)?;
        let page = match decompressed_len(stored) {
            None => Page::is_valid(stored).then_some(place),
            Some(len) => {
                let (read, page) = buffer.first(free + len).split_at_mut(free);
                (decompress(&read[place], page) && Page::is_valid(page)).then_some(free..free + len)
            }
        };
        page.ok_or_else(|| self.malformed(PAGE, block))
    }

    /// Reads and verifies one page, without the cache.
    pub(super) fn read_page<'a>(
        self: &Arc<Self>,
        block: Block,
        buffer: &'a mut Buffer,
    ) -> Result<&'a [u8], EngineError> {
        self.read(buffer.first(block.len as usize), block.offset)?;
        let place = self.open_page(block, buffer, 0, block.len as usize)?;
        Ok(&buffer.bytes()[place])
    }

    fn read_block<T>(
        self: &Arc<Self>,
        what: &str,
        block: Block,
        decode: impl FnOnce(&[u8]) -> Option<T>,
    ) -> Result<T, EngineError> {
        let mut buffer = Buffer::default();
        let bytes = buffer.first(block.len as usize);
        self.read(bytes, block.offset)?;
        self.verify(what, block, bytes)?;
        decode(bytes).ok_or_else(|| self.malformed(what, block))
    }

    #[inline]
    pub(super) fn directory(self: &Arc<Self>) -> Result<&Directory, EngineError> {
        match self.directory.get() {
            Some(directory) => Ok(directory),
            None => self.load_directory(),
        }
    }

    #[cold]
    fn load_directory(self: &Arc<Self>) -> Result<&Directory, EngineError> {
        let block = self.directory_block;
        let decode = |bytes: &[u8]| Directory::decode(bytes, self.id, block.offset);
        let directory = self.read_block("directory", block, decode)?;
        Ok(self.directory.get_or_init(|| directory))
    }

    #[inline]
    pub(super) fn section(self: &Arc<Self>, at: usize) -> Result<SectionGuard, EngineError> {
        let cached = self.directory()?.sections[at].index.load();
        let Some(section) = &*cached else {
            return self.load_section(at);
        };
        touch(&section.is_used);
        Ok(SectionGuard(cached))
    }

    #[inline(never)]
    fn load_section(self: &Arc<Self>, at: usize) -> Result<SectionGuard, EngineError> {
        let block = self.directory()?.sections[at].block;
        let decode = |bytes: &[u8]| Section::decode(bytes, block.offset, &self.files.cache);
        self.cache_section(at, self.read_block("index", block, decode)?)
    }

    fn cache_section(
        self: &Arc<Self>,
        at: usize,
        section: Section,
    ) -> Result<SectionGuard, EngineError> {
        let section = Some(Arc::new(section));
        if (self.directory()?.sections[at].index.swap(section.clone())).is_none() {
            self.files.cache.add_section(self, 2 * at);
        }
        Ok(SectionGuard(Guard::from_inner(section)))
    }

    /// Reads the filter of a section, without the cache.
    pub(super) fn read_filter(self: &Arc<Self>, at: usize) -> Result<SectionFilter, EngineError> {
        let decode = |bytes: &[u8]| SectionFilter::decode(bytes, &self.files.cache);
        self.read_block("index", self.directory()?.sections[at].block, decode)
    }

    /// The index of a section, unless `probe` finds that its filter excludes all wanted keys.
    #[inline]
    pub(super) fn section_if(
        self: &Arc<Self>,
        at: usize,
        mut probe: impl FnMut(&Filter) -> Probed,
    ) -> Result<Option<SectionGuard>, EngineError> {
        let cached = self.directory()?.sections[at].filter.load();
        let Some(filter) = &*cached else {
            return self.load_for(at, &mut probe);
        };
        let probed = probe(&filter.bits);
        if probed.excludes_any {
            touch(&filter.is_used);
        }
        probed.passes_any.then(|| self.section(at)).transpose()
    }

    /// Reads a section's block once, and caches the parts that were of use. While there is room, the filter stays in any case.
    #[inline(never)]
    fn load_for(
        self: &Arc<Self>,
        at: usize,
        probe: &mut dyn FnMut(&Filter) -> Probed,
    ) -> Result<Option<SectionGuard>, EngineError> {
        let (slot, cache) = (&self.directory()?.sections[at], &self.files.cache);
        let (filter, probed, section) = self.read_block("index", slot.block, |bytes| {
            let filter = SectionFilter::decode(bytes, cache)?;
            let probed = probe(&filter.bits);
            let section = match probed.passes_any && slot.index.load().is_none() {
                true => Some(Section::decode(bytes, slot.block.offset, cache)?),
                false => None,
            };
            Some((filter, probed, section))
        })?;
        let filter = Some(filter).filter(|_| probed.excludes_any || cache.has_room_for_sections());
        if filter.is_some_and(|filter| slot.filter.swap(Some(Arc::new(filter))).is_none()) {
            cache.add_section(self, 2 * at + 1);
        }
        match section {
            Some(section) => self.cache_section(at, section).map(Some),
            None => probed.passes_any.then(|| self.section(at)).transpose(),
        }
    }

    /// For the cache's clock. Each section has two parts: its index, and then its filter.
    pub(super) fn keeps_section(&self, part: usize) -> bool {
        (self.directory.get())
            .is_some_and(|directory| directory.sections[part / 2].keeps(part % 2 == 1))
    }

    /// Looks up a key, and shows its value to `see`. The result is `None` if the table has no row for the key, and `Some(false)` for a
    /// tombstone.
    #[inline]
    pub(super) fn get(
        self: &Arc<Self>,
        key: &[u8],
        hash: u64,
        see: &mut dyn FnMut(&[u8]),
    ) -> Result<Option<bool>, EngineError> {
        let directory = self.directory()?;
        let at = directory.fences.interval(key);
        let slot = &directory.sections[at];
        let probe = |filter: &Filter| {
            let passes_any = filter.may_contain(hash);
            Probed {
                passes_any,
                excludes_any: !passes_any,
            }
        };
        let section = match slot.skips_filter() {
            true => Some(self.section(at)?),
            false => self.section_if(at, probe)?,
        };
        let Some(section) = section.as_ref().map(SectionGuard::get) else {
            return Ok(slot.count(None));
        };
        // An atomic exchange waits for earlier loads, so it comes before those that miss the processor's cache. These then overlap.
        let slots = section.slots.load();
        let at = section.fences.interval(key);
        let block = std::hint::black_box(section.pages[at]);
        let mut find = |bytes: &[u8]| {
            let page = Page::prefetched(bytes);
            let (_, value) = page.row(page.search(key).ok()?);
            Some(value.map(|value| see(&bytes[value])).is_some())
        };
        if let Some(bytes) = slots.read(at) {
            return Ok(slot.count(find(bytes)));
        }
        drop(slots);
        let mut buffer = Buffer::default();
        let bytes = self.read_page(block, &mut buffer)?;
        self.files.cache.offer_page(section, at, bytes, true);
        Ok(slot.count(find(bytes)))
    }

    /// The value of a key, if it is the only row of a cached page.
    pub(super) fn shared_value(self: &Arc<Self>, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let section = self.section(self.directory()?.fences.interval(key))?;
        let section = section.get();
        let slots = section.slots.load();
        let Some(bytes) = slots.read(section.fences.interval(key)) else {
            return Ok(None);
        };
        let page = Page::new(bytes);
        let value = page
            .row(0)
            .1
            .filter(|_| page.rows == 1 && page.search(key).is_ok());
        Ok(value.map(|value| Bytes::from_owner(Arc::clone(bytes)).slice(value)))
    }

    /// False if the filter excludes the key. It does not evict a section to find out.
    pub(super) fn may_contain(
        self: &Arc<Self>,
        key: &[u8],
        hash: u64,
    ) -> Result<bool, EngineError> {
        let directory = self.directory()?;
        let at = directory.fences.interval(key);
        if directory.sections[at].filter.load().is_none()
            && !self.files.cache.has_room_for_sections()
        {
            return Ok(true);
        }
        let mut passes = true;
        self.section_if(at, |filter| {
            passes = filter.may_contain(hash);
            // The caller reads no page.
            Probed {
                passes_any: false,
                excludes_any: true,
            }
        })?;
        Ok(passes)
    }

    /// The page in which a key is, or would be.
    pub(super) fn page_of(self: &Arc<Self>, key: &[u8]) -> Result<Block, EngineError> {
        let section = self.section(self.directory()?.fences.interval(key))?;
        let section = section.get();
        Ok(section.pages[section.fences.interval(key)])
    }
}
