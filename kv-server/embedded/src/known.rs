//! The maps that recent transactions have opened, so that the next one neither describes their types nor reads their descriptors.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::handle::Handle;
use crate::keys::Keys;

/// With more maps, all are forgotten.
const MAPS_MAX: usize = 1_024;

/// A map as the program declares it.
#[derive(Clone, Copy)]
pub(crate) struct Declared<'a> {
    pub(crate) name: &'a str,
    pub(crate) schema: &'a str,
    /// Describes the types and the layout, given the schema. Functions with the same address have the same result.
    pub(crate) types: fn(&str) -> (String, String),
}

/// A map whose descriptor is complete, and agrees with the handle.
#[derive(Clone)]
pub(crate) struct Known {
    pub(crate) handle: Arc<Handle>,
    pub(crate) rows: Keys,
    /// The descriptor's mod revision.
    pub(crate) changed: i64,
    /// The revision at which it was read.
    pub(crate) read_at: i64,
}

struct Slot {
    schema: String,
    types: fn(&str) -> (String, String),
    known: Known,
}

/// By their names.
#[derive(Default)]
pub(crate) struct KnownMaps(Mutex<BTreeMap<String, Slot>>);

impl KnownMaps {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Slot>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The map, if a snapshot of this revision has the same descriptor. `descriptors_changed` must be newer than that snapshot.
    pub(crate) fn get(
        &self,
        map: Declared<'_>,
        revision: i64,
        descriptors_changed: i64,
    ) -> Option<Known> {
        let all = self.lock();
        let Slot {
            schema,
            types,
            known,
        } = all.get(map.name)?;
        let is_alike = schema == map.schema && std::ptr::fn_addr_eq(*types, map.types);
        (is_alike && known.changed <= revision && descriptors_changed <= known.read_at)
            .then(|| known.clone())
    }

    pub(crate) fn insert(&self, map: Declared<'_>, known: Known) {
        let (mut all, schema, types) = (self.lock(), map.schema.to_owned(), map.types);
        if all.len() >= MAPS_MAX {
            all.clear();
        }
        all.insert(
            map.name.to_owned(),
            Slot {
                schema,
                types,
                known,
            },
        );
    }
}
