//! The samples of tables that a member keeps in memory. A statement loads one when its plan depends on it.

use std::collections::BTreeMap;
use std::sync::Arc;

use flotilla_sql_types::Result;
use xxhash_rust::xxh3::xxh3_64;

use super::context::Context;
use crate::schema::{Sample, Table, keys};

/// The cache may take this part of the member's memory limit, in addition to it.
const MEMORY_DIVISOR: usize = 8;

/// By the version of the table's descriptor and the hash of the content, each with the number of its last use.
#[derive(Default)]
pub(super) struct Samples {
    loaded: BTreeMap<(u128, u64), (Arc<Sample>, u64)>,
    uses: u64,
}

impl Samples {
    fn insert(&mut self, key: (u128, u64), sample: Sample, bytes_max: usize) {
        // A transaction with an older snapshot may still need the previous sample, but hardly an earlier one.
        let versions = self.loaded.range((key.0, 0)..=(key.0, u64::MAX));
        let last_use = versions.map(|(_, entry)| entry.1).max();
        self.loaded
            .retain(|other, entry| other.0 != key.0 || Some(entry.1) == last_use);
        let mut bytes = sample.memory_size()
            + self
                .loaded
                .values()
                .map(|it| it.0.memory_size())
                .sum::<usize>();
        while bytes > bytes_max
            && let Some((&oldest, entry)) = self.loaded.iter().min_by_key(|(_, entry)| entry.1)
        {
            bytes = bytes.saturating_sub(entry.0.memory_size());
            self.loaded.remove(&oldest);
        }
        self.uses += 1;
        self.loaded.insert(key, (Arc::new(sample), self.uses));
    }
}

impl Context {
    /// The sample of a table, if it is in memory.
    pub(crate) fn sample(&self, table: &Table) -> Option<Arc<Sample>> {
        let samples = &mut self.shared.caches().samples;
        let entry = samples
            .loaded
            .get_mut(&(table.version, table.sample_hash()?))?;
        samples.uses += 1;
        entry.1 = samples.uses;
        Some(entry.0.clone())
    }

    /// Reads samples in the statement's view. They affect no result, so SERIALIZABLE does not check them.
    pub(crate) async fn load_samples(&self, tables: &[Arc<Table>]) -> Result<()> {
        for table in tables {
            let Some(hash) = table.sample_hash().filter(|_| self.sample(table).is_none()) else {
                continue;
            };
            let key = keys::sample(table.oid);
            let stored = match self.written(&key)? {
                Some(own) => own,
                None => self.get_stored(&[key], self.view.at).await?.remove(0).value,
            };
            // The transaction's own `ANALYZE` may have replaced the sample that its catalog names.
            if let Some(bytes) = stored.filter(|bytes| xxh3_64(bytes) == hash) {
                let (sample, bytes_max) = (
                    Sample::decode(bytes)?,
                    self.shared.limits.member_bytes / MEMORY_DIVISOR,
                );
                self.shared
                    .caches()
                    .samples
                    .insert((table.version, hash), sample, bytes_max);
            }
        }
        Ok(())
    }
}
