//! Finds one key in one table, by the tree's own filters, blocks and checksums.
//!
//! The tree's get puts each block that it reads into the cache. Among many keys most blocks are read once: they push the indexes out,
//! and each is copied into memory that the processor has not seen for long. Here a block of data enters the cache only when it is missed
//! twice within a short while.

use std::fs::File;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

use lsm_tree::table::block::BlockType;
use lsm_tree::table::{Block, BlockHandle, DataBlock, IndexBlock};
use lsm_tree::{DescriptorTable, Error, GlobalTableId, InternalValue, Table, Tree};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Bytes of the cache for each block that is remembered as missed: about as many are remembered as it holds.
const BYTES_FOR_EACH_MISS: u64 = 8 << 10;

/// The way to the blocks of a tree's tables.
pub(super) struct Lookup {
    /// Files of tables that are open, and the tree under whose id they are kept.
    files: Option<Arc<DescriptorTable>>,
    tree_id: u64,
    /// Parts of the hashes of blocks that were missed lately, each in the place that another part gives.
    missed: Box<[AtomicU16]>,
}

/// A key, the sequence number below which it is read, and its hash for filters.
#[derive(Clone, Copy)]
pub(super) struct Wanted<'a> {
    pub(super) key: &'a [u8],
    pub(super) at: u64,
    pub(super) hash: u64,
}

impl Lookup {
    pub(super) fn new(tree: &Tree) -> Self {
        let places = tree.config.cache.capacity() / BYTES_FOR_EACH_MISS + 1;
        Self {
            files: tree.config.descriptor_table.clone(),
            tree_id: tree.id,
            missed: (0..places).map(|_| AtomicU16::new(0)).collect(),
        }
    }

    /// The newest version of a key in a table.
    pub(super) fn get(
        &self,
        table: &Table,
        wanted: Wanted<'_>,
    ) -> Result<Option<InternalValue>, Error> {
        if let Some(filter) = &table.pinned_filter_block
            && !filter.maybe_contains_hash(wanted.hash)?
        {
            return Ok(None);
        }
        let wanted = Wanted {
            at: wanted.at.saturating_sub(table.global_seqno()),
            ..wanted
        };
        // An index in pages has one above them.
        let indexes = 1 + u8::from(table.regions.index.is_some());
        self.find(table, table.regions.tli, indexes, wanted)
    }

    /// Looks into a block that lies so many indexes above the data.
    fn find(
        &self,
        table: &Table,
        handle: BlockHandle,
        indexes: u8,
        wanted: Wanted<'_>,
    ) -> Result<Option<InternalValue>, Error> {
        let Wanted { key, at, .. } = wanted;
        if indexes == 0 {
            let block = self.block(table, handle, BlockType::Data)?;
            return Ok(DataBlock::new(block).point_read(key, at));
        }
        let index = IndexBlock::new(self.block(table, handle, BlockType::Index)?);
        let mut below = index.iter();
        // An entry has the last key of its block and that key's sequence number, so it names the one block that can have the version.
        let Some(first) = below.seek(key, at).then(|| below.next()).flatten() else {
            return Ok(None);
        };
        let first = BlockHandle::new(first.offset, first.size);
        self.find(table, first, indexes - 1, wanted)
    }

    fn block(&self, table: &Table, handle: BlockHandle, kind: BlockType) -> Result<Block, Error> {
        let id = self.id(table);
        if let Some(block) = table.cache.get_block(id, handle.offset()) {
            return Ok(block);
        }
        let compression = match kind {
            BlockType::Data => table.metadata.data_block_compression,
            _ => table.metadata.index_block_compression,
        };
        let block = Block::from_file(&*self.file(table)?, handle, compression)?;
        if block.header.block_type != kind {
            let found = block.header.block_type.into();
            return Err(Error::InvalidTag(("BlockType", found)));
        }
        if kind != BlockType::Data || self.is_missed_again(table, handle) {
            table.cache.insert_block(id, handle.offset(), block.clone());
        }
        Ok(block)
    }

    fn is_missed_again(&self, table: &Table, handle: BlockHandle) -> bool {
        let hash = xxh3_64_with_seed(&handle.offset().to_le_bytes(), table.id());
        let (place, part) = ((hash >> 32) as usize % self.missed.len(), hash as u16);
        self.missed[place].swap(part, Ordering::Relaxed) == part
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "the tree's files are not behind the log's vfs"
    )]
    fn file(&self, table: &Table) -> Result<Arc<File>, Error> {
        let (id, files) = (self.id(table), self.files.as_ref());
        if let Some(open) = files.and_then(|files| files.access_for_table(&id)) {
            return Ok(open);
        }
        let file = Arc::new(File::open(&*table.path)?);
        files.inspect(|files| files.insert_for_table(id, Arc::clone(&file)));
        Ok(file)
    }

    /// Closes the file of a table until it is read again.
    pub(super) fn close(&self, table: &Table) {
        if let Some(files) = &self.files {
            files.remove_for_table(&self.id(table));
        }
    }

    fn id(&self, table: &Table) -> GlobalTableId {
        (self.tree_id, table.id()).into()
    }
}
