//! The settings of the engine on disk, and how they become the tree's.

use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use lsm_tree::compaction::{Factory, Leveled};
use lsm_tree::config::{
    BlockSizePolicy, BloomConstructionPolicy, CompressionPolicy, FilterPolicy, FilterPolicyEntry,
    PinningPolicy, RestartIntervalPolicy,
};
use lsm_tree::{Cache, Config, DescriptorTable, SequenceNumberCounter};
use rustix::process::{Resource, getrlimit};

use crate::EngineError;

/// Settings of an [`LsmEngine`](super::LsmEngine).
#[derive(Clone, Debug)]
pub struct LsmOptions {
    /// Bytes in memory after which a memtable is sealed and flushed; default 16 MiB, at least 1 KiB. A restart replays
    /// up to three times as much from the log. With 8 MiB the engine writes a quarter more for the same puts.
    pub memtable_bytes: u64,
    /// Bytes in memory that are not on disk at which a write waits for a flush; default 64 MiB, at least four times
    /// `memtable_bytes`.
    pub unpersisted_bytes_max: u64,
    /// The same while the disk is full, where waiting helps nobody: past it a write fails and the store stops. Default
    /// 128 MiB, at least `unpersisted_bytes_max`. What the front end had accepted before it saw
    /// [`out_of_space`](crate::Engine::out_of_space) must fit between the two.
    pub full_disk_bytes_max: u64,
    /// Bytes of blocks and indexes kept in memory; default 32 MiB. All filters, the indexes of the newest tables, and the
    /// upper level of all others, are in memory beside it: two to three bytes for each key. All other blocks are left to the kernel's
    /// page cache: where that drops pages early, gets read the disk unless this is as large as the store.
    pub cache_bytes: u64,
    /// Bytes of a data block; default 8 KiB, 512 bytes to 1 MiB. Larger ones make scans faster and point gets slower: a long list
    /// takes a sixth less time than with 4 KiB, and 16 KiB gain little more.
    pub block_bytes: u32,
    /// Entries of a data block after which a key is written in full; default 8, at least 1.
    pub restart_interval: u8,
    /// Bytes of a table; default 8 MiB, at least 1 KiB. Larger ones make each compaction longer, and the first level larger: with
    /// 16 MiB the engine writes an eighth more.
    pub table_bytes: u64,
    /// Flushed tables that start a compaction; default 8, 2 to 12. As many full tables are the size of the first level, which
    /// is rewritten with them: with more, less is written in all, and reads look into more tables. With 8 the engine writes a
    /// seventh less than with 4, and reads of a million keys are as fast; with 12 it saves a twentieth more.
    pub flushed_tables_max: u8,
    /// Bits per key of the filters that answer most gets of missing keys; default 10.
    pub filter_bits: f32,
    /// Table files kept open; default 512, or an eighth of the files that the process may have open if that is less; at least 8.
    pub open_files_max: usize,
    /// Hears how long each flush took. Default nobody.
    pub observe_flush: FlushObserver,
}

/// Told of each flush.
#[derive(Clone, Default)]
pub struct FlushObserver(pub Option<Arc<dyn Fn(Duration) + Send + Sync>>);

impl fmt::Debug for FlushObserver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FlushObserver").finish_non_exhaustive()
    }
}

impl Default for LsmOptions {
    fn default() -> Self {
        const MIB: u64 = 1 << 20;
        Self {
            memtable_bytes: 16 * MIB,
            unpersisted_bytes_max: 64 * MIB,
            full_disk_bytes_max: 128 * MIB,
            cache_bytes: 32 * MIB,
            block_bytes: 8192,
            restart_interval: 8,
            table_bytes: 8 * MIB,
            flushed_tables_max: 8,
            filter_bits: 10.0,
            open_files_max: open_files_max(),
            observe_flush: FlushObserver::default(),
        }
    }
}

/// Connections leave a quarter of the limit to files; a half of that is for what else is opened.
fn open_files_max() -> usize {
    let files = getrlimit(Resource::Nofile).current;
    files.map_or(512, |files| (files / 8).clamp(8, 512) as usize)
}

impl LsmOptions {
    /// Checks the bounds.
    pub(super) fn validate(&self) -> Result<(), EngineError> {
        let rules = [
            (self.memtable_bytes >= 1024, "memtable_bytes is under 1 KiB"),
            (
                self.unpersisted_bytes_max >= self.memtable_bytes.saturating_mul(4),
                "unpersisted_bytes_max is under four times memtable_bytes",
            ),
            (
                self.full_disk_bytes_max >= self.unpersisted_bytes_max,
                "full_disk_bytes_max is under unpersisted_bytes_max",
            ),
            (
                (512..=1 << 20).contains(&self.block_bytes),
                "block_bytes is not between 512 bytes and 1 MiB",
            ),
            (self.restart_interval >= 1, "restart_interval is zero"),
            (self.table_bytes >= 1024, "table_bytes is under 1 KiB"),
            (
                (2..=12).contains(&self.flushed_tables_max),
                "flushed_tables_max is not between 2 and 12",
            ),
            (
                (0.0..=64.0).contains(&self.filter_bits),
                "filter_bits is not between 0 and 64",
            ),
            (self.open_files_max >= 8, "open_files_max is under 8"),
        ];
        match rules.iter().find(|(holds, _)| !holds) {
            Some((_, broken)) => Err(EngineError::new("check the engine's options", *broken)),
            None => Ok(()),
        }
    }

    /// The tree's settings. Filters are in memory as a whole, so that a key is looked for where it is, mostly: two records of a key
    /// take two to three bytes of them. So is the index of the newest tables; those of the others are in pages, of which
    /// the cache holds those in use. Tables are read, not mapped, since mapped pages count as memory of the process, also
    /// against the limit of a container.
    pub(super) fn config(
        &self,
        dir: &Path,
        sequence: &SequenceNumberCounter,
        filter: Arc<dyn Factory>,
    ) -> Config {
        let bloom = BloomConstructionPolicy::BitsPerKey(self.filter_bits);
        Config::new(dir, sequence.clone(), SequenceNumberCounter::default())
            .use_cache(Arc::new(Cache::with_capacity_bytes(self.cache_bytes)))
            .use_descriptor_table(Some(Arc::new(DescriptorTable::new(self.open_files_max))))
            .data_block_size_policy(BlockSizePolicy::all(self.block_bytes))
            .data_block_restart_interval_policy(RestartIntervalPolicy::all(self.restart_interval))
            // Said, since the default depends on a feature that any package of a program can turn on: `flotilla server` could not read
            // the tables that this program wrote.
            .data_block_compression_policy(CompressionPolicy::disabled())
            .filter_policy(FilterPolicy::all(FilterPolicyEntry::Bloom(bloom)))
            .filter_block_pinning_policy(PinningPolicy::all(true))
            .index_block_pinning_policy(PinningPolicy::new([true, false]))
            .filter_block_partitioning_policy(PinningPolicy::all(false))
            .index_block_partitioning_policy(PinningPolicy::new([false, true]))
            .with_compaction_filter_factory(Some(filter))
    }

    /// How tables are merged into the levels below. Each level has ten times the size of the one above: with four times the engine
    /// writes a tenth more.
    pub(super) fn strategy(&self) -> Arc<Leveled> {
        Arc::new(
            Leveled::default()
                .with_table_target_size(self.table_bytes)
                .with_l0_threshold(self.flushed_tables_max),
        )
    }

    /// The same, for a disk that has no room for large steps.
    pub(super) fn strategy_in_small_steps(&self) -> Leveled {
        Leveled::default()
            .with_table_target_size(self.table_bytes)
            .with_l0_threshold(1)
    }
}
