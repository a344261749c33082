//! Decides at a range's leader whether a write fits on the disk. A full disk still accepts the writes that lead to free space.

use std::sync::atomic::Ordering::Relaxed;

use flotilla_keyspace::mvcc::{SpaceClaim, is_short_of_space, range::MAP_GROUP};
use flotilla_keyspace::ranged::Piece;
use flotilla_sql_store::FIRST_STORAGE;
use multiraft::ranged::{Change, Full};
use raft_log::{GroupId, Space};

use super::replica::Place;
use super::{Shared, map};
use flotilla_local::quota::fits_disk;

/// A deletion becomes three rows: the former version, the deletion, and the tombstone of the live row.
const ROWS_PER_DELETE: u64 = 3;
/// The most that pieces take on a follower's disk, in its log and its tables, before its report of free space shows them.
const UNREPORTED_BYTES_MAX: u64 = 1 << 30;
/// Shorter writes need not leave room for folds, so that an upload that is too large does not make them fail.
const BULK_BYTES: u64 = 64 << 10;

impl Shared {
    /// Whether the disks of all voters have room to store a piece, and then to fold all uploads: nobody can refuse that after a commit.
    pub(super) fn piece_fits(&self, range: GroupId, piece: &Piece) -> bool {
        let (engine, needed) = (
            &self.disk.engine,
            2 * piece.fold_bytes() + self.fold_bytes(),
        );
        let space = self.disk.member.space();
        let fits_followers = |bytes: u64| {
            bytes <= space.peer_room()
                || (self.handle.status(range)).is_none_or(|status| {
                    status
                        .voters
                        .iter()
                        .all(|voter| space.peer_has_room(*voter, bytes))
                })
        };
        let first_row = FIRST_STORAGE.to_be_bytes();
        if !piece
            .writes()
            .any(|(key, value)| value.is_some() && *key >= first_row[..])
        {
            return engine
                .room_for_deletes()
                .is_none_or(|room| ROWS_PER_DELETE * needed <= room)
                && fits_followers(ROWS_PER_DELETE * needed);
        }
        engine.room_for_writes().is_none_or(|room| needed <= room)
            && !engine.out_of_space()
            && self.disk.log.space() == Space::Available
            && fits_followers(needed + UNREPORTED_BYTES_MAX.min(3 * needed))
    }

    fn leaves_room_for_folds(&self, bytes: u64) -> bool {
        let promised = self.uploading.promised.load(Relaxed);
        bytes < BULK_BYTES
            || promised == 0
            || (self.disk.engine.room_for_writes()).is_none_or(|room| bytes + promised <= room)
    }

    /// Whether the disk of this member, or of another, is full or nearly.
    pub(super) fn is_short_of_space(&self) -> bool {
        is_short_of_space(self.disk.engine.as_ref())
            || self
                .disk
                .log
                .shortage()
                .is_some_and(|why| !why.is_out_of_files())
            || self.disk.member.space().is_peer_short()
    }

    /// The caller keeps the claim until the write has its outcome.
    pub(super) fn admit(
        &self,
        place: &Place,
        changes: &[Change],
    ) -> Result<Option<SpaceClaim>, Full> {
        let puts = || {
            changes
                .iter()
                .filter_map(|change| Some((&change.key, change.value.as_ref()?)))
        };
        let bytes = puts().map(|(key, value)| key.len() + value.len()).sum();
        let fits = fits_disk(&self.disk.log, self.disk.engine.as_ref(), bytes)
            && self.leaves_room_for_folds(bytes as u64);
        if place.group == MAP_GROUP {
            let passes = fits
                || puts().all(|(key, _)| {
                    map::is_needed_on_full_disk(key) || key.starts_with(super::locks::BUCKETS)
                });
            return passes.then_some(None).ok_or(Full::Disk);
        }
        // `DROP TABLE` and `TRUNCATE` put rows into the schema and the janitor's list.
        let puts_only_schema = || {
            let is_sql = self
                .map()
                .of(place.group)
                .is_some_and(|row| row.database.is_some());
            puts().all(|(key, _)| is_sql && key[..] < FIRST_STORAGE.to_be_bytes()[..])
        };
        if !fits && !puts_only_schema() {
            return Err(Full::Disk);
        }
        place
            .store
            .claim_deletes(changes, &|| self.disk.member.space())
    }
}
