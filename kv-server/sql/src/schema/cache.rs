//! The computed rows of system tables, which are kept beside the descriptors that they describe.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use flotilla_sql_types::Result;
use rpds::{ListSync, RedBlackTreeMapSync};

/// Keys and their values.
pub(crate) type Pairs = Arc<[(Bytes, Bytes)]>;
/// The same for a whole storage. A changed copy shares the rest with its original.
pub(crate) type Contents = RedBlackTreeMapSync<Bytes, Bytes>;

/// A value for each system storage, by number.
pub(super) struct Cache<T>(Mutex<BTreeMap<u32, T>>);

impl<T> Default for Cache<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T: Clone> Cache<T> {
    pub(super) fn get(&self, storage: u32, compute: &dyn Fn() -> Result<T>) -> Result<T> {
        self.update(storage, &|known| known.map_or_else(compute, Ok))
    }

    /// Computes a value from the previous one. After an error there is none.
    pub(super) fn update(
        &self,
        storage: u32,
        compute: &dyn Fn(Option<T>) -> Result<T>,
    ) -> Result<T> {
        let mut cache = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let value = compute(cache.remove(&storage))?;
        cache.insert(storage, value.clone());
        Ok(value)
    }
}

/// The oids that have changed on the way to a snapshot, newest first. Snapshots with a common ancestor share its part of the list.
pub(super) type Journal = ListSync<u32>;

/// The oids in which two snapshots may differ: those that either has changed since their common ancestor.
pub(super) fn differences(a: &Journal, b: &Journal) -> BTreeSet<u32> {
    let (long, short) = if a.len() < b.len() { (b, a) } else { (a, b) };
    let mut rest = long.iter();
    let mut oids: BTreeSet<u32> = rest
        .by_ref()
        .take(long.len() - short.len())
        .copied()
        .collect();
    for (a, b) in rest.zip(short).take_while(|(a, b)| !std::ptr::eq(*a, *b)) {
        oids.extend([a, b]);
    }
    oids
}
