//! The names of the ranged keyspaces, for the parts of a node that track backups.

use std::sync::Arc;

use crate::ranged::Ranges;

/// The name that `flotilla ranges backup` takes. A database's keyspace has a name that means nothing to people, and that is reused.
pub(in crate::ranged) fn backup_name(keyspace: &str, database: Option<&str>) -> String {
    database.map_or_else(|| keyspace.to_owned(), |name| format!("sql:{name}"))
}

impl Ranges {
    /// Returns a function that lists the names as this member has applied them. It does not keep the ranges alive, because they refer to
    /// its owner.
    pub(crate) fn names(&self) -> Box<dyn Fn() -> Vec<String> + Send + Sync> {
        let ranges = Arc::downgrade(&self.shared);
        Box::new(move || match ranges.upgrade() {
            Some(ranges) => (ranges.map().keyspaces.iter())
                .map(|(name, row)| backup_name(name, row.database.as_deref()))
                .collect(),
            None => Vec::new(),
        })
    }
}
