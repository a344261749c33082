//! The settings of the engine on disk.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::EngineError;

/// Settings of an [`LsmEngine`](super::LsmEngine).
#[derive(Clone, Debug)]
pub struct LsmOptions {
    /// Bytes in memory after which a memtable is sealed and flushed; default 16 MiB, at least 1 KiB. With a smaller one the engine merges
    /// more often. The engine seals earlier if the disk is nearly full, or if the indexes of its tables need the memory.
    pub memtable_bytes: u64,
    /// Bytes in memory that are not on disk at which a write waits for a flush; default 64 MiB, at least twice
    /// `memtable_bytes`. Rows of more than 128 KiB lower both in proportion.
    pub unpersisted_bytes_max: u64,
    /// The same while the disk is full, where waiting helps nobody: past it a write fails and the store stops. Default
    /// 128 MiB, at least `unpersisted_bytes_max`. What the front end had accepted before it saw
    /// [`out_of_space`](crate::Engine::out_of_space) must fit between the two.
    pub full_disk_bytes_max: u64,
    /// Bytes of pages, indexes and filters kept in memory; default 32 MiB. The cache also uses the part of `unpersisted_bytes_max` that the
    /// memtables do not need at the moment. All other pages are left to the kernel's page cache.
    pub cache_bytes: u64,
    /// Bytes of a page; default 4 KiB, 512 bytes to 1 MiB, of which at most 16 KiB are used. Larger pages make uncached gets slower.
    pub block_bytes: u32,
    /// Bytes of a table; default 8 MiB, at least 1 KiB. A merge step needs disk space for two or three.
    pub table_bytes: u64,
    /// Table files kept open; default 512, or an eighth of the files that the process may have open if that is less; at least 8.
    pub open_files_max: usize,
    /// Tables stay open when the worker's thread ends. A server needs that, because its clients can take every free descriptor. Default false.
    pub keeps_tables_open: bool,
    /// The caller knows that all files of the engine are synced, also their names. The open then changes no file, unless it finds one
    /// missing or damaged. Default false. If it is wrongly true, a power loss may undo a state that the engine has reported as durable.
    pub is_durable: bool,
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
            block_bytes: 4096,
            table_bytes: 8 * MIB,
            open_files_max: open_files_max(),
            keeps_tables_open: false,
            is_durable: false,
            observe_flush: FlushObserver::default(),
        }
    }
}

/// Connections leave a quarter of the limit to files; a half of that is for what else is opened.
fn open_files_max() -> usize {
    let files = raft_log::vfs::os::open_files_max();
    files.map_or(512, |files| (files / 8).clamp(8, 512) as usize)
}

impl LsmOptions {
    /// The size of a memtable while disk space or memory is short. The smallest reserve has room for two of them and a merge step.
    pub(super) fn small_memtable_bytes(&self) -> u64 {
        self.memtable_bytes.min(self.table_bytes.max(8 << 20))
    }

    /// Checks the bounds.
    pub(super) fn validate(&self) -> Result<(), EngineError> {
        let rules = [
            (self.memtable_bytes >= 1024, "memtable_bytes is under 1 KiB"),
            (
                self.unpersisted_bytes_max >= self.memtable_bytes.saturating_mul(2),
                "unpersisted_bytes_max is under twice memtable_bytes",
            ),
            (
                self.full_disk_bytes_max >= self.unpersisted_bytes_max,
                "full_disk_bytes_max is under unpersisted_bytes_max",
            ),
            (
                (512..=1 << 20).contains(&self.block_bytes),
                "block_bytes is not between 512 bytes and 1 MiB",
            ),
            (self.table_bytes >= 1024, "table_bytes is under 1 KiB"),
            (self.open_files_max >= 8, "open_files_max is under 8"),
        ];
        match rules.iter().find(|(holds, _)| !holds) {
            Some((_, broken)) => Err(EngineError::other("check the engine's options", *broken)),
            None => Ok(()),
        }
    }
}
