//! The state of a datacenter that is in memory, as the state machine publishes it to readers.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock};

use raft_log::Index;

use crate::consul::{Catalog, Changes};

/// What a keyspace of Consul's kind has in memory.
#[derive(Default)]
pub(crate) struct Published {
    catalog: RwLock<Arc<Catalog>>,
    pub(crate) changes: Arc<Changes>,
    pub(crate) restores: Restores,
}

impl Published {
    pub(crate) fn catalog(&self) -> Arc<Catalog> {
        Arc::clone(&self.catalog.read().unwrap_or_else(PoisonError::into_inner))
    }

    pub(super) fn set_catalog(&self, catalog: Arc<Catalog>) {
        let mut published = self.catalog.write().unwrap_or_else(PoisonError::into_inner);
        let former = std::mem::replace(&mut *published, catalog);
        drop(published);
        // It may be the last one that has some rows: nobody waits until they are gone.
        drop(former);
    }
}

/// Leftovers of restored archives, for the leader, which removes them.
#[derive(Debug, Default)]
pub(crate) struct Restores {
    pub(super) filled: AtomicU64,
    pub(super) has_leftovers: AtomicBool,
}

impl Restores {
    pub(super) fn tell(&self, filled: Index, has_leftovers: bool) {
        self.filled.store(filled.0, Ordering::Relaxed);
        self.has_leftovers.store(has_leftovers, Ordering::Relaxed);
    }
}
