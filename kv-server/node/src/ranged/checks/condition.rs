//! The condition of ranges, for the health rules and for a salvage. `quorums` has their voters.

use crate::health::quorum::RangedCondition;
use crate::ranged::Ranges;
use crate::ranged::keyspaces::names::backup_name;
use flotilla_engine::EngineError;
use flotilla_keyspace::MAP_GROUP;
use raft_log::GroupId;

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
                Some(keyspace) => {
                    let database = map.of(*range).and_then(|row| row.database.as_deref());
                    format!(
                        "range {} of the keyspace {}",
                        range.0,
                        backup_name(keyspace, database)
                    )
                }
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

    /// For a salvaged copy: reads a whole range, and returns the name of its keyspace and whether that is a SQL database.
    pub(crate) fn verify(&self, range: GroupId) -> Result<Option<(String, bool)>, EngineError> {
        self.shared
            .view(range)
            .map(|view| view.hash())
            .transpose()?;
        let map = self.shared.map();
        let is_sql = map.of(range).is_some_and(|row| row.database.is_some());
        Ok(map.name_around(range).map(|name| (name.to_owned(), is_sql)))
    }
}
