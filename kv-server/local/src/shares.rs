//! Divides a node's memory among its caches and memtables.

use std::sync::Arc;

use crate::config::Config;
use flotilla_engine::lsm::LsmOptions;
use flotilla_keyspace::watch::{EventBudget, WatchHub};

const MIB: u64 = 1 << 20;
/// With less the engine flushes all the time.
const MEMORY_MIN: u64 = 4 * MIB;
/// Memtables take no more than this, since a restart replays them, and the log's cache no more than members that lag read.
const MEMTABLES_MAX: u64 = 64 * MIB;
const LOG_CACHE_MAX: u64 = 32 * MIB;
const EVENTS_MAX: u64 = 16 * MIB;
/// Holds what any crash leaves to replay, with room to spare.
const OVERLAY_MIN: u64 = 256 * MIB;

impl Config {
    /// The memory that a read-only start may use for changes of the engine's files, and again of all others: at most, and while it has a
    /// temporary file.
    pub(crate) fn overlay_bytes(&self) -> (u64, u64) {
        let share = self.shares().memtables / 2;
        (self.memory.unwrap_or(0).max(OVERLAY_MIN), share)
    }

    pub(crate) fn shares(&self) -> Shares {
        let shares = Shares::of(self.memory.unwrap_or(144 * MIB), self.stays_alone());
        match self.is_embedded() {
            true => shares.with_large_memtables(),
            false => shares,
        }
    }
}

/// How memory is divided.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Shares {
    /// All memtables, and the size of one.
    memtables: u64,
    memtable: u64,
    /// Recent entries of the log.
    pub(crate) log: u64,
    /// Blocks of the engine's tables.
    blocks: u64,
    /// Stretches of keys that requests list often. The library's own reads do not use them.
    pub(crate) ranges: u64,
    /// Recent events of all keyspaces, for watches. None for the default size, which is outside of the budget.
    events: Option<u64>,
}

impl Shares {
    /// A member that stays alone sends no entries, so its log needs little cache.
    fn of(bytes: u64, is_alone: bool) -> Self {
        let bytes = bytes.max(MEMORY_MIN);
        let memtables = (bytes / 9 * 4).min(MEMTABLES_MAX);
        let (log, events) = match is_alone {
            true => (bytes / 32, Some((bytes / 32).min(EVENTS_MAX))),
            false => (bytes / 9 * 2, None),
        };
        let log = log.min(LOG_CACHE_MAX);
        let rest = bytes - memtables - log - events.unwrap_or(0);
        let ranges = rest / if is_alone { 16 } else { 3 };
        Self {
            memtables,
            memtable: memtables / 4,
            log,
            blocks: rest - ranges,
            ranges,
            events,
        }
    }

    /// Two large memtables in place of four small ones, so that the engine merges less. Its cache uses what they leave. A member of a
    /// cluster has too little memory for that beside the cache of its log.
    fn with_large_memtables(self) -> Self {
        let engine = self.memtables + self.blocks;
        let memtable = (engine / 5 * 2).min(MEMTABLES_MAX / 2);
        Self {
            memtables: 2 * memtable,
            memtable,
            blocks: engine - 2 * memtable,
            ..self
        }
    }

    pub(crate) fn event_budget(self) -> Arc<EventBudget> {
        EventBudget::new(self.events.unwrap_or(EVENTS_MAX) as usize)
    }

    /// The log of a keyspace's recent events.
    pub(crate) fn hub(self) -> WatchHub {
        match self.events {
            Some(bytes) => WatchHub::with_bounds(bytes as usize, usize::MAX),
            None => WatchHub::new(),
        }
    }

    /// The engine's settings. What it takes beyond its share while the disk is full is bounded by what was accepted before that
    /// was seen, whatever the share.
    pub(crate) fn engine(self) -> LsmOptions {
        let usual = LsmOptions::default();
        let accepted = usual.full_disk_bytes_max - usual.unpersisted_bytes_max;
        LsmOptions {
            memtable_bytes: self.memtable,
            unpersisted_bytes_max: self.memtables,
            full_disk_bytes_max: self.memtables + accepted,
            cache_bytes: self.blocks,
            ..usual
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_member_that_stays_alone_has_large_memtables_within_the_same_budget() {
        let engine = |alone, read_only| {
            let config = Config {
                memory: Some(64 * MIB),
                alone,
                read_only,
                ..Config::default()
            };
            config.shares().engine()
        };
        let (member, reader, writer) = (
            engine(false, false),
            engine(false, true),
            engine(true, false),
        );
        let sizes = [&member, &reader, &writer].map(|engine| engine.memtable_bytes / MIB);
        assert_eq!(sizes, [7, 7, 23]);
        let budget = |engine: LsmOptions| engine.cache_bytes + engine.unpersisted_bytes_max;
        assert_eq!(budget(reader), budget(writer));
    }

    #[test]
    fn memory_is_shared_out_and_without_a_number_all_is_as_the_parts_have_it() {
        let usual = LsmOptions::default();
        let shares = Config::default().shares();
        let engine = shares.engine();
        assert_eq!(engine.memtable_bytes, usual.memtable_bytes);
        assert_eq!(engine.unpersisted_bytes_max, usual.unpersisted_bytes_max);
        assert_eq!(engine.full_disk_bytes_max, usual.full_disk_bytes_max);
        assert_eq!(engine.block_bytes, usual.block_bytes);
        assert_eq!(engine.cache_bytes, usual.cache_bytes);
        assert_eq!((shares.log, shares.ranges), (32 * MIB, 16 * MIB));
        for memory in [0, 4 * MIB, 10 * MIB + 1, 100 * MIB, 8 << 30] {
            for is_alone in [false, true] {
                let shares = Shares::of(memory, is_alone);
                let Shares {
                    memtables,
                    log,
                    blocks,
                    ranges,
                    events,
                    ..
                } = shares;
                assert_eq!(
                    memtables + log + blocks + ranges + events.unwrap_or(0),
                    memory.max(MEMORY_MIN)
                );
                assert!(blocks >= memory / 5 && memtables <= MEMTABLES_MAX);
            }
        }
    }
}
