//! Writes sorted rows into new tables; `table` has the format.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use raft_log::vfs::{OpenMode, VfsFile};
use xxhash_rust::xxh3::{Xxh3Default, xxh3_64};

use super::bugs::{Bug, bug};
use super::codec::{put_bytes, put_checksum, put_number};
use super::compression::Compressor;
use super::files::{Files, TABLE_SUFFIX, failed, sync_dir};
use super::filter::Filter;
use super::keys::{common, successor};
use super::page::{PAGE_BYTES_MAX, PageBuilder};
use super::parity::{self, Parity};
use super::table::{Block, MAGIC, Table};
use super::tree::{Extent, Size};
use crate::{EngineError, expiry};

/// A section ends with this many pages, or with the bytes of twice as many.
const SECTION_PAGES: usize = if cfg!(test) { 4 } else { 128 };
/// The unit of the kernel's cache. A page that ends just before a boundary is padded, so that the next page lies in one unit.
const ALIGNMENT: u64 = 4096;
const PADDING_MAX: u64 = 256;
/// What the disk gets at once. A whole table at its sync would delay each sync of the log by 15 ms.
const WRITE_BYTES: usize = 256 << 10;

/// A longer value goes to the file without a copy.
const LONG_VALUE_BYTES: usize = if cfg!(test) { PAGE_BYTES_MAX } else { 2 << 20 };
// A table that is written in several calls has parity of the full width.
const _: () = assert!(WRITE_BYTES >= parity::WIDTH_MAX && LONG_VALUE_BYTES >= parity::WIDTH_MAX);

/// The blocks of an index or a directory, and the fences between them.
#[derive(Default)]
struct BlockList {
    blocks: Vec<Block>,
    fences: Vec<u8>,
}

impl BlockList {
    /// Appends the list, and empties it. The first offset counts from `start`.
    fn encode(&mut self, mut start: u64, out: &mut Vec<u8>) {
        put_number(out, self.blocks.len() as u64);
        for block in self.blocks.drain(..) {
            put_number(out, block.offset - start);
            put_number(out, block.len.into());
            put_checksum(out, block.checksum);
            start = block.end();
        }
        out.append(&mut self.fences);
    }
}

/// The rows of a table of history that have the same floor. They become one extent.
struct Part {
    floor: Option<usize>,
    from: Bytes,
    /// Set when the next part starts.
    to: Option<Bytes>,
    /// Its bytes are those of keys and values.
    size: Size,
    numbers: (u64, u64),
}

/// One table that is being written.
struct TableWriter {
    id: u64,
    path: PathBuf,
    file: Box<dyn VfsFile>,
    /// Bytes in the file; `buffer` follows them.
    written: u64,
    buffer: Vec<u8>,
    /// Of the bytes in the file, if there are any.
    parity: Option<Parity>,
    page_bytes: usize,
    page: PageBuilder,
    /// The page is in the file already, and `page` has only its key.
    long_page: Option<Block>,
    pages: BlockList,
    hashes: Vec<u64>,
    sections: BlockList,
    first: Bytes,
    size: Size,
    least_until: u64,
    compressor: Option<Compressor>,
    /// Empty outside of history.
    parts: Vec<Part>,
}

impl TableWriter {
    fn create(files: &Files, id: u64, first: &[u8]) -> Result<Self, EngineError> {
        let path = files.path(id, TABLE_SUFFIX);
        let file = files.vfs.open(&path, OpenMode::CreateNew);
        Ok(Self {
            id,
            file: file.map_err(failed("create", &path))?,
            path,
            written: 0,
            buffer: Vec::new(),
            parity: None,
            page_bytes: PAGE_BYTES_MAX.min(files.options.block_bytes as usize),
            page: PageBuilder::default(),
            long_page: None,
            pages: BlockList::default(),
            hashes: Vec::new(),
            sections: BlockList::default(),
            first: Bytes::copy_from_slice(first),
            size: Size::default(),
            least_until: u64::MAX,
            compressor: files.compresses.load(Relaxed).then(Compressor::default),
            parts: Vec::new(),
        })
    }

    /// The bytes of all finished pages and sections.
    fn len(&self) -> u64 {
        self.written + self.buffer.len() as u64
    }

    #[inline]
    fn push(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), EngineError> {
        if let Some(value) = value.filter(|value| value.len() >= LONG_VALUE_BYTES) {
            self.push_long(key, value)?;
        } else if self.long_page.is_some() || !self.page.push(key, value, self.page_bytes) {
            self.start_page(key)?;
            self.page.push(key, value, self.page_bytes);
        }
        self.hashes.push(xxh3_64(key));
        if let Some(until) = value.and_then(expiry::until) {
            self.least_until = self.least_until.min(until);
        }
        self.size.rows += 1;
        self.size.tombstones += u64::from(value.is_none());
        Ok(())
    }

    /// Writes a page with one row, whose value ends with the page.
    #[cold]
    fn push_long(&mut self, key: &[u8], value: &[u8]) -> Result<(), EngineError> {
        if self.page.last_key().is_some() {
            self.start_page(key)?;
        }
        let (start, offset, mut checksum) = (self.buffer.len(), self.len(), Xxh3Default::new());
        self.page.push(key, Some(&[]), self.page_bytes);
        self.page.finish(&mut self.buffer);
        self.page.push(key, None, self.page_bytes);
        checksum.update(&self.buffer[start..]);
        checksum.update(value);
        self.write(value)?;
        self.file
            .start_writeback(offset, self.written - self.written % ALIGNMENT);
        self.long_page = Some(Block {
            offset,
            len: (self.written - offset)
                .try_into()
                .expect("a batch limits its values"),
            checksum: checksum.digest(),
        });
        Ok(())
    }

    /// Finishes the page, and perhaps the section, before the row with this key.
    fn start_page(&mut self, key: &[u8]) -> Result<(), EngineError> {
        let last = self.page.last_key().expect("an empty page takes any row");
        assert!(last < key, "rows come in order");
        let fence = &key[..=common(last, key)];
        self.finish_page();
        let section_bytes = self.len() - self.pages.blocks[0].offset;
        if self.pages.blocks.len() < SECTION_PAGES
            && section_bytes < (2 * SECTION_PAGES * self.page_bytes) as u64
        {
            put_bytes(&mut self.pages.fences, fence);
            self.pad(PADDING_MAX);
        } else {
            self.finish_section();
            put_bytes(&mut self.sections.fences, fence);
            self.pad(section_bytes / 64);
        }
        if self.buffer.len() >= WRITE_BYTES {
            let from = self.written;
            self.write(&[])?;
            // Whole units only: the kernel would write the last one twice.
            (self.file).start_writeback(
                from - from % ALIGNMENT,
                self.written - self.written % ALIGNMENT,
            );
        }
        Ok(())
    }

    fn pad(&mut self, bytes_max: u64) {
        let missing = self.len().next_multiple_of(ALIGNMENT) - self.len();
        if missing <= bytes_max {
            self.buffer.resize(self.buffer.len() + missing as usize, 0);
        }
    }

    /// The block from a position in the buffer to its end.
    fn block_from(&self, start: usize) -> Block {
        let bytes = &self.buffer[start..];
        Block {
            offset: self.written + start as u64,
            len: bytes.len().try_into().expect("a batch limits its values"),
            checksum: xxh3_64(bytes),
        }
    }

    fn finish_page(&mut self) {
        if let Some(block) = self.long_page.take() {
            self.page = PageBuilder::default();
            return self.pages.blocks.push(block);
        }
        let start = self.buffer.len();
        self.page.finish(&mut self.buffer);
        if let Some(compressor) = &mut self.compressor {
            compressor.compress(&mut self.buffer, start);
        }
        self.pages.blocks.push(self.block_from(start));
    }

    fn finish_section(&mut self) {
        let (start, first_page) = (self.buffer.len(), self.pages.blocks[0].offset);
        put_number(&mut self.buffer, first_page);
        self.pages.encode(first_page, &mut self.buffer);
        Filter::encode(&self.hashes, &mut self.buffer);
        self.hashes.clear();
        self.sections.blocks.push(self.block_from(start));
    }

    /// Writes the buffer, and more bytes after it.
    fn write(&mut self, more: &[u8]) -> Result<(), EngineError> {
        let parity = self.parity.get_or_insert_with(|| Parity::new(u64::MAX));
        for bytes in [&self.buffer, more].into_iter().filter(|it| !it.is_empty()) {
            parity.add(bytes, self.written);
            let written = self.file.write_all_at(bytes, self.written);
            written.map_err(failed("write", &self.path))?;
            self.written += bytes.len() as u64;
        }
        self.buffer.clear();
        Ok(())
    }

    /// Completes the file.
    fn finish(mut self, files: &Arc<Files>, syncs: bool) -> Result<Vec<Arc<Extent>>, EngineError> {
        let to = successor(self.page.last_key().expect("a table starts with a row"));
        self.finish_page();
        self.finish_section();
        let start = self.buffer.len();
        self.buffer.extend_from_slice(MAGIC);
        put_number(&mut self.buffer, self.id);
        self.sections.encode(0, &mut self.buffer);
        let mut parity = (self.parity.take()).unwrap_or_else(|| Parity::new(self.len()));
        parity.add(&self.buffer, self.written);
        let parity = parity.into_bytes(self.written + start as u64);
        let directory = start + parity.len();
        self.buffer.splice(start..start, parity);
        let table = Table::new(files, self.id, self.block_from(directory));
        table.least_until.store(self.least_until, Relaxed);
        let written = self.file.write_all_at(&self.buffer, self.written);
        written.map_err(failed("write", &self.path))?;
        self.written = self.len();
        if syncs && !bug(Bug::TableNotSynced) {
            self.file.sync_data().map_err(failed("sync", &self.path))?;
        }
        self.size.bytes = self.written;
        if self.parts.is_empty() {
            return Ok(vec![Extent::new(table, self.first, to, self.size, None)]);
        }
        // The parts divide the bytes of the file among them, without a remainder.
        let (mut stored, mut raw) = (
            self.written,
            Size::sum(self.parts.iter().map(|part| part.size)).bytes,
        );
        let extents = self.parts.into_iter().map(|part| {
            let bytes =
                (u128::from(stored) * u128::from(part.size.bytes) / u128::from(raw.max(1))) as u64;
            (stored, raw) = (stored - bytes, raw - part.size.bytes);
            let (to, size) = (
                part.to.unwrap_or_else(|| to.clone()),
                Size { bytes, ..part.size },
            );
            Extent::new(Arc::clone(&table), part.from, to, size, Some(part.numbers))
        });
        Ok(extents.collect())
    }
}

/// The tables of one flush or merge step. After an error it must be dropped, and the files in [`Output::created`] removed.
pub(super) struct Output {
    files: Arc<Files>,
    table: Option<TableWriter>,
    finished: Vec<Arc<Extent>>,
    finished_bytes: u64,
    pub(super) created: Vec<u64>,
    /// False for tables that no state will name.
    pub(super) syncs: bool,
}

impl Output {
    pub(super) fn new(files: &Arc<Files>) -> Self {
        Self {
            files: Arc::clone(files),
            table: None,
            finished: Vec::new(),
            finished_bytes: 0,
            created: Vec::new(),
            syncs: true,
        }
    }

    /// Bytes in all its files.
    pub(super) fn file_bytes(&self) -> u64 {
        self.finished_bytes + self.table.as_ref().map_or(0, |table| table.written)
    }

    /// Bytes in finished tables.
    pub(super) fn finished_bytes(&self) -> u64 {
        self.finished_bytes
    }

    /// Finishes the current table if the row with this key belongs in a new one.
    ///
    /// The first byte of a key names a table of the state machine, and those grow differently. Files that do not span two of them overlap
    /// less, so merges can move them without rewriting them.
    #[inline]
    pub(super) fn split_before(&mut self, key: &[u8]) -> Result<(), EngineError> {
        let is_due = self.table.as_ref().is_some_and(|table| {
            let bytes = table.len();
            bytes >= self.files.small_bytes()
                && (bytes >= self.files.options.table_bytes
                    || table.page.last_key().map(<[u8]>::first) != Some(key.first()))
        });
        if is_due { self.finish_table() } else { Ok(()) }
    }

    /// Adds a row after [`Output::split_before`]. A new table takes its id from `next_id`.
    #[inline]
    pub(super) fn push(
        &mut self,
        key: &[u8],
        value: Option<&[u8]>,
        next_id: &mut u64,
    ) -> Result<(), EngineError> {
        self.table_for(key, next_id)?.push(key, value)
    }

    /// As [`Output::push`], for all rows of an output that becomes history. `floor` identifies the floor that the row's number refers to.
    #[inline]
    pub(super) fn push_history(
        &mut self,
        (key, value): (&[u8], &[u8]),
        (floor, number): (Option<usize>, u64),
        next_id: &mut u64,
    ) -> Result<(), EngineError> {
        let table = self.table_for(key, next_id)?;
        if table.parts.last().is_none_or(|part| part.floor != floor) {
            if let Some(part) = table.parts.last_mut() {
                part.to = table.page.last_key().map(successor);
            }
            table.compressor = Some(Compressor::default());
            table.parts.push(Part {
                floor,
                from: Bytes::copy_from_slice(key),
                to: None,
                size: Size::default(),
                // The floor may become known later. Then a sample or a reclaim finds the expired rows.
                numbers: (floor.map_or(0, |_| number), number),
            });
        }
        let part = table.parts.last_mut().expect("just added");
        part.size.rows += 1;
        part.size.bytes += (key.len() + value.len()) as u64;
        part.numbers = (part.numbers.0.min(number), part.numbers.1.max(number));
        table.push(key, Some(value))
    }

    #[inline]
    fn table_for(
        &mut self,
        key: &[u8],
        next_id: &mut u64,
    ) -> Result<&mut TableWriter, EngineError> {
        match &mut self.table {
            Some(table) => Ok(table),
            none => {
                let id = *next_id;
                *next_id += 1;
                // A file that exists already is somebody else's, and must not be removed.
                let table = TableWriter::create(&self.files, id, key)?;
                self.created.push(id);
                Ok(none.insert(table))
            }
        }
    }

    fn finish_table(&mut self) -> Result<(), EngineError> {
        if let Some(table) = self.table.take() {
            for extent in table.finish(&self.files, self.syncs)? {
                self.finished_bytes += extent.size.bytes;
                self.finished.push(extent);
            }
        }
        Ok(())
    }

    /// Makes all tables and their names durable, and returns them in order.
    pub(super) fn finish(&mut self) -> Result<Vec<Arc<Extent>>, EngineError> {
        self.finish_table()?;
        if self.syncs && !self.finished.is_empty() && !bug(Bug::DirectoryNotSynced) {
            sync_dir(&*self.files.vfs, &self.files.dir)?;
        }
        Ok(std::mem::take(&mut self.finished))
    }
}
