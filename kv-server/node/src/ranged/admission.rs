//! Decides at a range's leader whether a write fits on the disk. A full disk still accepts the writes that lead to free space.

use flotilla_keyspace::mvcc::{range::MAP_GROUP, write_fits};
use flotilla_sql_store::FIRST_STORAGE;
use multiraft::ranged::Change;
use raft_log::Space;

use super::ground::Place;
use super::{Inner, map};

impl Inner {
    pub(super) fn has_space_for(&self, place: &Place, changes: &[Change]) -> bool {
        let puts = || {
            changes
                .iter()
                .filter_map(|change| Some((&change.key, change.value.as_ref()?)))
        };
        let bytes = puts().map(|(key, value)| key.len() + value.len()).sum();
        let fits = write_fits(self.disk.engine.as_ref(), bytes)
            && self.disk.log.space() == Space::Available;
        if place.group == MAP_GROUP {
            return fits || puts().all(|(key, _)| map::is_needed_on_full_disk(key));
        }
        // `DROP TABLE` and `TRUNCATE` put rows into the schema and the janitor's list.
        let puts_only_schema = || {
            let is_sql = self
                .map()
                .of(place.group)
                .is_some_and(|row| row.database.is_some());
            puts().all(|(key, _)| is_sql && key[..] < FIRST_STORAGE.to_be_bytes()[..])
        };
        (fits || puts_only_schema()) && place.store.deletes_fit(changes)
    }
}
