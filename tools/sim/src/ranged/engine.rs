//! An engine whose flushes take time: the world ends each some milliseconds after it was asked for.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use flotilla_engine::expiry::IntervalsOf;
use flotilla_engine::{Engine, EngineBatch, EngineError, Mark, Snapshot};
use raft_log::{GroupId, Index};

use crate::engine::SimEngine;

pub(super) struct SlowEngine {
    inner: SimEngine,
    is_asked: AtomicBool,
}

impl SlowEngine {
    pub(super) fn new(inner: SimEngine) -> Self {
        let is_asked = AtomicBool::new(false);
        Self { inner, is_asked }
    }

    /// Does what was asked for.
    pub(super) fn complete_request(&self) -> Result<(), EngineError> {
        self.inner.complete_persist()
    }

    /// Whether a flush was asked for since the last call.
    pub(super) fn take_request(&self) -> bool {
        self.is_asked.swap(false, Ordering::Relaxed)
    }
}

impl Engine for SlowEngine {
    fn request_persist(&self) -> Result<(), EngineError> {
        self.is_asked.store(true, Ordering::Relaxed);
        Ok(())
    }

    fn write(&self, batch: EngineBatch) -> Result<(), EngineError> {
        self.inner.write(batch)
    }

    fn expire_intervals_by(&self, floor_of: IntervalsOf) -> bool {
        self.inner.expire_intervals_by(floor_of)
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.inner.get(key)
    }

    fn snapshot(&self) -> Arc<dyn Snapshot> {
        self.inner.snapshot()
    }

    fn snapshot_of(&self, group: GroupId) -> (Arc<dyn Snapshot>, Option<Bytes>) {
        self.inner.snapshot_of(group)
    }

    fn marks(&self) -> Vec<Mark> {
        self.inner.marks()
    }

    fn persist(&self) -> Result<(), EngineError> {
        self.inner.persist()
    }

    fn durable_index(&self, group: GroupId) -> Index {
        self.inner.durable_index(group)
    }

    fn drop_range(&self, from: &[u8], to: &[u8]) -> Result<(), EngineError> {
        self.inner.drop_range(from, to)
    }

    fn disk_bytes(&self) -> u64 {
        self.inner.disk_bytes()
    }

    fn request_reclaim(&self) -> Result<(), EngineError> {
        self.inner.request_reclaim()
    }

    fn is_reclaiming(&self) -> Result<bool, EngineError> {
        self.inner.is_reclaiming()
    }

    fn out_of_space(&self) -> bool {
        self.inner.out_of_space()
    }

    fn close(&self) -> Result<(), EngineError> {
        self.inner.close()
    }
}
