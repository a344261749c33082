//! How a keyspace is kept: the choices of the program that opens it.

use std::sync::Arc;

use raft_log::GroupId;

use crate::mvcc::cache::range_cache::RangeCache;

/// How a keyspace is kept.
#[derive(Clone, Debug)]
pub struct KvOptions {
    /// The group that replicates it.
    pub group: GroupId,
    /// Engine keys that one tick's step of history compaction removes, about, and up to four times as many where many are left; at
    /// least 1. Default 256: about a millisecond.
    pub compaction_step: usize,
    /// Keys that ranges found one by one until all are counted, so that from then on ranges are counted in blocks, and those that
    /// are read often are kept in memory. Default 20,000.
    pub count_worth_keys: u64,
    /// Where the latter are kept: one for all keyspaces of a node. Default one of its own.
    pub ranges: Arc<RangeCache>,
}

impl Default for KvOptions {
    fn default() -> Self {
        Self {
            group: GroupId(1),
            compaction_step: 256,
            count_worth_keys: 20_000,
            ranges: Arc::default(),
        }
    }
}
