//! The facts from the range directory that the health rules need, apart from the voters of ranges.

use super::Ranges;
use crate::quorum::RangedCondition;
use flotilla_keyspace::mvcc::range::MAP_GROUP;

impl Ranges {
    /// As this member has applied the directory.
    pub(crate) fn condition(&self) -> RangedCondition {
        if self.0.held(MAP_GROUP).is_none() {
            return RangedCondition::default();
        }
        let map = self.0.map();
        let full = map.keyspaces.iter().filter(|(_, row)| row.is_full());
        RangedCondition {
            full: full.map(|(name, _)| name.clone()).collect(),
        }
    }
}
