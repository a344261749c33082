//! One engine snapshot of a keyspace, with the revision at which it stands. Each read opens one.

use std::sync::Arc;

use super::codec::{Keys, Meta};
use super::snapshot::Generation;
use crate::mvcc::cache::cached::Blocks;
use crate::mvcc::cache::counts::Counts;
use crate::mvcc::cache::range_cache::RangeCache;
use crate::mvcc::read::View;
use flotilla_engine::Snapshot;

/// A consistent view of the store, and where it stands.
pub(crate) struct Opened {
    pub(crate) snapshot: Arc<dyn Snapshot>,
    pub(crate) keys: Keys,
    pub(crate) meta: Meta,
    /// Held, so that its tables stay.
    pub(crate) _generation: Generation,
    /// Of the same applied index, if somebody asked for them and there are some.
    pub(crate) counts: Option<Arc<Counts>>,
    pub(crate) ranges: Arc<RangeCache>,
}

impl Opened {
    pub(crate) fn view(&self) -> View<'_> {
        let blocks = self.counts.as_deref().map(|counts| Blocks {
            counts,
            index: self.meta.index,
            cache: &self.ranges,
            pending: None,
        });
        View {
            read: &self.snapshot,
            keys: self.keys,
            blocks,
        }
    }
}
