//! The computed rows of system tables, which are kept beside the descriptors that they describe.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use flotilla_sql_types::Result;

/// Keys and their values.
pub(crate) type Pairs = Arc<[(Bytes, Bytes)]>;

/// The contents of system storages, by number.
#[derive(Default)]
pub(super) struct Cache(Mutex<BTreeMap<u32, Pairs>>);

impl Cache {
    pub(super) fn get(&self, storage: u32, compute: &dyn Fn() -> Result<Pairs>) -> Result<Pairs> {
        let mut cache = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(pairs) = cache.get(&storage) {
            return Ok(pairs.clone());
        }
        Ok(cache.entry(storage).or_insert(compute()?).clone())
    }
}
