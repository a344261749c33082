//! The facts from the range directory that the health rules need, apart from the voters of ranges.

use crate::quorum::RangedCondition;
use crate::ranged::Ranges;
use crate::ranged::keyspaces::names::backup_name;
use flotilla_keyspace::mvcc::range::MAP_GROUP;

impl Ranges {
    /// As this member has applied the directory.
    pub(crate) fn condition(&self) -> RangedCondition {
        if self.shared.held(MAP_GROUP).is_none() {
            return RangedCondition::default();
        }
        let map = self.shared.map();
        let full = map.keyspaces.iter().filter(|(_, row)| row.is_full());
        let mismatches = map.mismatches.iter().map(|(range, corrupt)| {
            let name = match map.name_around(*range) {
                Some(keyspace) => format!("range {} of the keyspace {keyspace}", range.0),
                None => "the range directory".to_owned(),
            };
            (name, corrupt.clone())
        });
        RangedCondition {
            mismatches: mismatches.collect(),
            fold_bytes: self.shared.fold_bytes(),
            zones: map.zones.clone(),
            full: full
                .map(|(name, row)| backup_name(name, row.database.as_deref()))
                .collect(),
        }
    }
}
