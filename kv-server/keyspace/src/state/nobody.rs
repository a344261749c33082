//! Sinks that drop all that they receive.

use std::sync::Arc;

use bytes::Bytes;
use flotilla_machine::TickContext;

use super::types::{EventSink, LeaseInfo, LeaseSink, RevisionEvents, Sinks};

/// Takes the place of the watch hub and the lessor: nobody watches, and no lease expires.
#[derive(Debug)]
pub struct Nobody;

impl Nobody {
    /// Both sinks.
    #[must_use]
    pub fn sinks() -> Sinks {
        Sinks {
            events: Arc::new(Self),
            leases: Arc::new(Self),
        }
    }
}

impl EventSink for Nobody {
    fn publish(&self, _: &[Arc<RevisionEvents>]) {}

    fn compacted(&self, _: i64) {}

    fn reads_history(&self) -> bool {
        true
    }
}

impl LeaseSink for Nobody {
    fn granted(&self, _: LeaseInfo) {}

    fn revoked(&self, _: i64) {}

    fn checkpointed(&self, _: i64, _: Option<i64>) {}

    fn tick(&self, _: TickContext, _: &mut Vec<Bytes>) {}

    fn next_deadline(&self) -> Option<u64> {
        None
    }
}
