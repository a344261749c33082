//! The names of the ranged keyspaces, for the parts of a node that track backups.

use std::sync::Arc;

use super::Ranges;

impl Ranges {
    /// Returns a function that lists the names as this member has applied them. It does not keep the ranges alive, because they refer to
    /// its owner.
    pub(crate) fn names(&self) -> Box<dyn Fn() -> Vec<String> + Send + Sync> {
        let ranges = Arc::downgrade(&self.0);
        Box::new(move || match ranges.upgrade() {
            Some(ranges) => ranges.map().keyspaces.keys().cloned().collect(),
            None => Vec::new(),
        })
    }
}
