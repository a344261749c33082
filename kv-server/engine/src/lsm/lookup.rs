//! Finds one key in one table, by the tree's own filters, blocks and checksums.
//!
//! The tree's get puts each block that it reads into the cache. Among many keys most blocks are read once: they push the indexes out,
//! and each is copied into memory that the processor has not seen for long. Here a block of data enters the cache only when it is missed
//! twice within a short while. The newest tables, which are few, are left to the tree.

use std::fs::File;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

use lsm_tree::table::block::BlockType;
use lsm_tree::table::{Block, BlockHandle, DataBlock, IndexBlock};
use lsm_tree::{DescriptorTable, Error, GlobalTableId, InternalValue, Table, Tree};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Bytes of the cache for each block that is remembered as missed: about as many are remembered as it holds.
const BYTES_FOR_EACH_MISS: u64 = 8 << 10;

/// Above a block of data lie a page of the index, and the index of the pages.
const INDEXES: u8 = 2;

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
        // The tree holds an index without pages in memory, and a part of the cache may be too small for a second copy.
        if table.regions.index.is_none() {
            return table.get(wanted.key, wanted.at, wanted.hash);
        }
        if let Some(filter) = &table.pinned_filter_block
            && !filter.maybe_contains_hash(wanted.hash)?
        {
            return Ok(None);
        }
        let wanted = Wanted {
            at: wanted.at.saturating_sub(table.global_seqno()),
            ..wanted
        };
        self.find(table, table.regions.tli, INDEXES, wanted)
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

#[cfg(test)]
mod tests {
    use lsm_tree::config::{BlockSizePolicy, PinningPolicy};
    use lsm_tree::table::filter::standard_bloom::Builder as Bloom;
    use lsm_tree::{AbstractTree, AnyTree, Config, SequenceNumberCounter};

    use super::*;

    const KEYS: u64 = 600;
    const VERSIONS: u64 = 7;

    fn key(number: u64) -> String {
        format!("key-{number:05}")
    }

    /// One table of the even keys, whose versions lie in several blocks.
    fn table(dir: &tempfile::TempDir, has_pages: bool) -> (Tree, Table) {
        let counter = SequenceNumberCounter::default;
        let config = Config::new(dir.path(), counter(), counter())
            .data_block_size_policy(BlockSizePolicy::all(512))
            .filter_block_pinning_policy(PinningPolicy::all(true))
            .index_block_partitioning_policy(PinningPolicy::all(has_pages));
        let AnyTree::Standard(tree) = config.open().unwrap() else {
            panic!("values are not kept apart");
        };
        for sequence in 1..=VERSIONS {
            for number in (0..KEYS).step_by(2) {
                match (number + sequence) % 5 {
                    0 => tree.remove(key(number), sequence),
                    _ => tree.insert(key(number), format!("{sequence:200}"), sequence),
                };
            }
        }
        tree.flush_active_memtable(0).unwrap();
        let table = tree.current_version().iter_tables().next().unwrap().clone();
        assert_eq!(table.regions.index.is_some(), has_pages);
        (tree, table)
    }

    fn get(lookup: &Lookup, table: &Table, key: &str, at: u64) -> Option<InternalValue> {
        let (key, hash) = (key.as_bytes(), Bloom::get_hash(key.as_bytes()));
        lookup.get(table, Wanted { key, at, hash }).unwrap()
    }

    #[test]
    fn each_version_is_found_as_the_tree_finds_it() {
        for has_pages in [false, true] {
            let dir = tempfile::tempdir().unwrap();
            let (tree, table) = table(&dir, has_pages);
            let (lookup, mut found) = (Lookup::new(&tree), 0);
            for (key, at) in (0..=KEYS).flat_map(|n| (0..VERSIONS + 3).map(move |at| (key(n), at)))
            {
                let told = |one: InternalValue| (one.key.seqno, one.is_tombstone(), one.value);
                let ours = get(&lookup, &table, &key, at).map(told);
                let trees = table.get(key.as_bytes(), at, Bloom::get_hash(key.as_bytes()));
                assert_eq!(ours, trees.unwrap().map(told), "{key} below {at}");
                found += u64::from(ours.is_some());
            }
            assert_eq!(found, KEYS / 2 * (VERSIONS + 1));
        }
    }

    #[test]
    fn block_of_data_enters_the_cache_at_its_second_miss() {
        let dir = tempfile::tempdir().unwrap();
        let (tree, table) = table(&dir, true);
        let lookup = Lookup::new(&tree);
        let cached = [(); 3].map(|()| {
            get(&lookup, &table, &key(100), u64::MAX).unwrap();
            table.cache.size()
        });
        assert!(
            cached[0] < cached[1] && cached[1] == cached[2],
            "{cached:?}"
        );
    }
}
