//! Tables, and the sequential scan of a sorted run of them.
//!
//! A table starts with the section `data`, which consists of data blocks. The section `meta` is one block of named properties.
//! Checksums protect each block but not its position. The scan therefore also checks the order of the entries, their sequence
//! numbers and their count, which reveals a lost, repeated or reordered block.

use std::ops::RangeInclusive;
use std::path::PathBuf;

use bytes::Bytes;
use raft_log::vfs::Vfs;

use super::archive::{FOOTER_BYTES, Footer};
use super::block::{self, Entries, Entry};
use super::input::{Cursor, Decoded, File, damaged, verify};
use crate::EngineError;

/// The read buffer of one run, unless a block is larger. The old engine allowed about 200 runs.
pub(super) const READ_AHEAD_BYTES: u64 = 128 << 10;

/// The properties of a table that the scan needs.
#[derive(Debug)]
pub(super) struct Metadata {
    id: u64,
    entries: u64,
    sequences: RangeInclusive<u64>,
    is_compressed: bool,
    pub(super) first_key: Vec<u8>,
}

impl Metadata {
    pub(super) fn decode(mut block: Entries) -> Decoded<Self> {
        const NAMES: [&str; 6] = [
            "table_id",
            "item_count",
            "seqno#min",
            "seqno#max",
            "compression#data",
            "key#min",
        ];
        let mut values: [Option<Bytes>; 6] = Default::default();
        while let Some(entry) = block.read()? {
            if let Some(index) = NAMES.iter().position(|name| entry.key == name.as_bytes()) {
                values[index] = entry.value;
            }
        }
        if let Some(index) = values.iter().position(Option::is_none) {
            return Err(format!("property {} is missing", NAMES[index]));
        }
        let [id, entries, oldest, newest, compression, first_key] =
            values.map(Option::unwrap_or_default);
        let number = |bytes: Bytes| Cursor::new(&bytes).u64();
        let is_compressed = match Cursor::new(&compression).u8()? {
            0 => false,
            1 => true,
            other => return Err(format!("unknown compression type {other}")),
        };
        Ok(Self {
            id: number(id)?,
            entries: number(entries)?,
            sequences: number(oldest)?..=number(newest)?,
            is_compressed,
            first_key: first_key.to_vec(),
        })
    }
}

/// A table whose metadata is verified. It keeps no file open.
#[derive(Debug)]
pub(super) struct Table {
    pub(super) path: PathBuf,
    /// The size of the file.
    pub(super) bytes: u64,
    /// The end of the last data block.
    data_end: u64,
    pub(super) metadata: Metadata,
}

impl Table {
    pub(super) fn open(vfs: &dyn Vfs, path: PathBuf, id: u64) -> Result<Self, EngineError> {
        let file = File::open(vfs, &path)?;
        let bytes = file.size()?;
        let offset = bytes.saturating_sub(FOOTER_BYTES);
        let footer = Footer::decode(&file.read(offset, bytes)?, offset)
            .map_err(|what| damaged(&path, offset, what))?;

        let contents = file.read(footer.contents.start, footer.contents.end)?;
        let in_contents = |what: String| damaged(&path, footer.contents.start, what);
        verify(&contents, footer.checksum).map_err(in_contents)?;
        let data = footer.section(&contents, "data").map_err(in_contents)?;
        let meta = footer.section(&contents, "meta").map_err(in_contents)?;

        let stored = Bytes::from(file.read(meta.start, meta.end)?);
        let metadata = block::open(&stored, block::METADATA, false)
            .and_then(Metadata::decode)
            .map_err(|what| damaged(&path, meta.start, what))?;
        if metadata.id != id {
            let what = format!("expected table {id}, found table {}", metadata.id);
            return Err(damaged(&path, meta.start, what));
        }
        Ok(Self {
            path,
            bytes,
            data_end: data.end,
            metadata,
        })
    }
}

/// The state of the scan within one table.
#[derive(Default)]
struct Position {
    /// The offset of the block that `entries` reads.
    block: u64,
    entries: Entries,
    /// The offset of the next block.
    next: u64,
    /// The bytes from `next` on that are already read.
    buffer: Bytes,
    /// The entries that the table has returned.
    count: u64,
}

impl Position {
    /// Makes the buffer hold at least `length` bytes.
    fn fill(&mut self, vfs: &dyn Vfs, table: &Table, length: u64) -> Result<(), EngineError> {
        let left = table.data_end - self.next;
        if length > left {
            let what =
                format!("expected {length} bytes of a block, but the data ends after {left}");
            return Err(damaged(&table.path, self.next, what));
        }
        if length > self.buffer.len() as u64 {
            let end = self.next + length.max(READ_AHEAD_BYTES).min(left);
            self.buffer = Bytes::from(File::open(vfs, &table.path)?.read(self.next, end)?);
        }
        Ok(())
    }

    fn next_block(&mut self, vfs: &dyn Vfs, table: &Table) -> Result<(), EngineError> {
        let offset = self.next;
        let in_block = |what: String| damaged(&table.path, offset, what);
        self.fill(vfs, table, block::HEADER_BYTES)?;
        let length = block::length(&self.buffer).map_err(in_block)?;
        self.fill(vfs, table, length)?;
        let stored = self.buffer.split_to(length as usize);
        self.entries =
            block::open(&stored, block::DATA, table.metadata.is_compressed).map_err(in_block)?;
        self.block = offset;
        self.next = offset + length;
        Ok(())
    }
}

/// A scan of the entries of a run: by key, and newest first within a key.
pub(super) struct Run<'a> {
    vfs: &'a dyn Vfs,
    /// The table that is being read, and those after it.
    tables: &'a [Table],
    position: Position,
}

impl<'a> Run<'a> {
    pub(super) fn new(vfs: &'a dyn Vfs, tables: &'a [Table]) -> Self {
        Self {
            vfs,
            tables,
            position: Position::default(),
        }
    }

    /// The next entry, or `None` after the last. `previous` is the entry that the last call returned.
    pub(super) fn read(&mut self, previous: Option<&Entry>) -> Result<Option<Entry>, EngineError> {
        while let Some((table, rest)) = self.tables.split_first() {
            let position = &mut self.position;
            let offset = position.block;
            let in_block = |what: String| damaged(&table.path, offset, what);
            if let Some(entry) = position.entries.read().map_err(in_block)? {
                check(&entry, previous, &table.metadata).map_err(in_block)?;
                position.count += 1;
                return Ok(Some(entry));
            }
            if position.next < table.data_end {
                position.next_block(self.vfs, table)?;
                continue;
            }
            let (expected, found) = (table.metadata.entries, position.count);
            if found != expected {
                let what = format!("expected {expected} entries in the table, found {found}");
                return Err(damaged(&table.path, table.data_end, what));
            }
            *position = Position::default();
            self.tables = rest;
        }
        Ok(None)
    }
}

fn check(entry: &Entry, previous: Option<&Entry>, metadata: &Metadata) -> Decoded<()> {
    if !metadata.sequences.contains(&entry.sequence) {
        let (expected, found) = (&metadata.sequences, entry.sequence);
        return Err(format!(
            "expected a sequence number in {expected:?}, found {found}"
        ));
    }
    if previous.is_some_and(|previous| previous.order(entry).is_ge()) {
        return Err("the entries are out of order".into());
    }
    Ok(())
}
