//! How a keyspace is kept: the choices of the program that opens it.

use std::sync::Arc;

use raft_log::GroupId;

/// Holds nothing: the engine's cache serves ranges and keys. Programs of earlier releases name it in [`KvOptions`].
#[derive(Debug, Default)]
pub struct RangeCache(());

impl RangeCache {
    /// Ignores the size.
    #[must_use]
    pub fn new(_bytes_max: usize) -> Self {
        Self(())
    }

    /// Always zero.
    #[must_use]
    pub fn bytes(&self) -> usize {
        0
    }

    /// Always zero.
    #[must_use]
    pub fn key_bytes(&self) -> usize {
        0
    }
}

/// How a keyspace is kept.
#[derive(Clone, Debug)]
pub struct KvOptions {
    /// The group that replicates it.
    pub group: GroupId,
    /// Has no effect: the engine's cache holds the keys.
    pub cache_entries: usize,
    /// Engine keys that one tick's step of history compaction removes, about, and up to four times as many where many are left; at
    /// least 1. Default 256: about a millisecond.
    pub compaction_step: usize,
    /// Keys that ranges found one by one until all are counted, so that from then on ranges are counted in blocks. Default 20,000.
    pub count_worth_keys: u64,
    /// Has no effect.
    pub ranges: Arc<RangeCache>,
}

impl Default for KvOptions {
    fn default() -> Self {
        Self {
            group: GroupId(1),
            cache_entries: 65_536,
            compaction_step: 256,
            count_worth_keys: 20_000,
            ranges: Arc::default(),
        }
    }
}
