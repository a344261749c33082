//! Bounds the memory of replaced catalogs. Savepoints and cursors need theirs, so they count them. Cached plans are dropped.

use std::sync::{Arc, Mutex, PoisonError, Weak};

use super::context::Context;
use crate::schema::roles::Roles;
use crate::schema::{Catalog, Objects};

/// The memory of a changed role, in a copy of the roles or of the transaction's changes.
const ROLE_BYTES: usize = 512;

/// The plans of a statement.
pub(crate) trait PlanCache: Send + Sync {
    fn clear(&self);
}

#[derive(Default)]
pub(super) struct Pins {
    /// The catalog of the transaction's newest savepoint or cursor.
    pub(super) last: Option<Arc<Catalog>>,
    plans: Mutex<Plans>,
}

/// The caches that have plans for one version of the objects and the roles.
#[derive(Default)]
struct Plans {
    objects: Weak<Objects>,
    roles: Weak<Roles>,
    caches: Vec<Weak<dyn PlanCache>>,
}

impl Context {
    /// For a new savepoint or cursor: about the memory of the catalog that it does not share with the previous one.
    pub(crate) fn pin_catalog(&mut self) -> usize {
        let new = &self.catalog;
        let Some(old) = self.pins.last.replace(new.clone()) else {
            return 0;
        };
        let changes = self.txn.state.role_changes.as_ref();
        let roles = match Arc::ptr_eq(&old.roles, &new.roles) {
            true => 0,
            false => changes.map_or(1, |changes| changes.count()),
        };
        roles * ROLE_BYTES + old.objects.bytes_beyond(&new.objects)
    }

    /// Notes a cache that gets a plan for the current catalog, and clears those with plans for earlier objects or roles.
    pub(crate) fn note_plan(&self, cache: Weak<dyn PlanCache>) {
        let mut plans = (self.pins.plans.lock()).unwrap_or_else(PoisonError::into_inner);
        let (objects, roles) = (&self.catalog.objects, &self.catalog.roles);
        if plans.objects.as_ptr() != Arc::as_ptr(objects)
            || plans.roles.as_ptr() != Arc::as_ptr(roles)
        {
            (plans.objects, plans.roles) = (Arc::downgrade(objects), Arc::downgrade(roles));
            let stale = plans.caches.drain(..).filter_map(|cache| cache.upgrade());
            stale.for_each(|cache| cache.clear());
        }
        let caches = &mut plans.caches;
        if caches.len() == caches.capacity() {
            caches.retain(|cache| cache.strong_count() > 0);
            caches.sort_unstable_by_key(|cache| cache.as_ptr().addr());
            caches.dedup_by_key(|cache| cache.as_ptr().addr());
            caches.reserve(caches.len());
        }
        caches.push(cache);
    }
}
