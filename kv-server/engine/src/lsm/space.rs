//! Accounts for free disk space, so that the engine reports a full disk while it still has room to empty it.
//!
//! Freeing space needs space: the memtables are flushed first, then the deletions, and a merge writes a new table before it removes the old
//! one. The *spare* bytes are those that stay free once the memtables are flushed. Writes leave a *headroom* of them for that work.
//! Deletions may use the headroom down to a *floor*, which stays for the log and for compaction.
//!
//! The headroom protects the engine from its own writes; the `reserve` file protects it from other programs.

use super::options::LsmOptions;

/// On a disk with less spare space, even a small store keeps a reserve.
const TIGHT_BYTES: u64 = 1 << 30;
/// How often the engine measures the disk while it fills one memtable.
const MEASUREMENTS: u64 = 64;

/// The bytes that the engine holds.
#[derive(Clone, Copy, Default)]
pub(super) struct Usage {
    pub(super) tables: u64,
    pub(super) memtables: u64,
    /// All batches since the open.
    pub(super) written: u64,
}

#[derive(Default)]
pub(super) struct Space {
    /// The size of the reserve file.
    pub(super) reserved: u64,
    /// The output of the flush and the merge step in progress. It replaces memtables or tables, so it counts as free.
    pub(super) unfinished: u64,
    /// The worker cannot flush.
    pub(super) is_blocked: bool,
    /// The free bytes that the worker waits for, to restore its reserve.
    pub(super) awaited: Option<u64>,
    /// The last measurement has found them, so writes need not wait for the worker's next attempt.
    pub(super) has_awaited: bool,
    /// Less than the headroom is spare.
    pub(super) is_low: bool,
    /// A deletion needs the reserve.
    pub(super) wants_release: bool,
    /// [`Space::small_reserve`] may have changed.
    pub(super) wants_resize: bool,
    /// The value of [`Usage::written`] at which the next measurement is due.
    pub(super) measure_at: u64,
    /// The engine keeps no headroom, as if the file system reported no sizes.
    pub(super) is_unmeasured: bool,
    /// See [`Engine::set_quota`](crate::Engine::set_quota).
    pub(super) quota: Option<u64>,
    pub(super) floor: u64,
    headroom: u64,
    /// Negative if the memtables do not fit. None if the file system reports no sizes.
    spare: Option<i64>,
    usage: Usage,
    /// The value of [`Usage::written`] since which deletions have had no room above the floor.
    overdrawn_at: Option<u64>,
    /// The value of [`Usage::written`] at the last measurement that left room for a small reserve.
    roomy_at: u64,
}

impl Space {
    /// Takes a measurement of the disk's free bytes.
    pub(super) fn update(&mut self, free: Option<u64>, usage: Usage, options: &LsmOptions) {
        let table = options.table_bytes.min(TIGHT_BYTES);
        self.usage = usage;
        self.measure_at = usage.written + options.small_memtable_bytes() / MEASUREMENTS;
        self.floor = table / 4;
        let for_merges = ((usage.tables + usage.memtables) / 2).min(table + self.floor * 2);
        self.headroom = for_merges.saturating_sub(self.reserved).max(self.floor);
        self.spare = free.filter(|_| !self.is_unmeasured).map(|free| {
            let free = i64::try_from(free.saturating_add(self.unfinished)).unwrap_or(i64::MAX);
            free.saturating_sub_unsigned(usage.memtables)
        });
        // The margin keeps the state from changing with every write.
        let margin = if self.is_low { self.floor / 2 } else { 0 };
        self.is_low = self.spare_above(self.headroom + margin) == Some(0);
        if self.spare_above(self.floor + self.floor / 2) != Some(0) {
            self.overdrawn_at = None;
        }
        if self.spare_above(self.floor * 8) != Some(0) {
            self.roomy_at = usage.written;
        }
    }

    fn spare_above(&self, bytes: u64) -> Option<u64> {
        let left = self.spare?.saturating_sub_unsigned(bytes);
        Some(u64::try_from(left).unwrap_or(0))
    }

    pub(super) fn is_full(&self) -> bool {
        self.is_blocked || self.is_low || (self.awaited.is_some() && !self.has_awaited)
    }

    pub(super) fn is_tight(&self) -> bool {
        self.spare_above(TIGHT_BYTES) == Some(0)
    }

    /// Whether the tables may grow to twice their size without making the disk tight or coming near the quota.
    pub(super) fn has_room_to_double(&self) -> bool {
        self.spare_above(TIGHT_BYTES.saturating_add(self.usage.tables)) != Some(0)
            && self.below_quota() / 3 > self.usage.tables
    }

    /// The bytes by which the tables may grow within the quota.
    pub(super) fn below_quota(&self) -> u64 {
        self.quota
            .unwrap_or(u64::MAX)
            .saturating_sub(self.usage.tables)
    }

    /// One write may take a part of the headroom, so that a series of writes ends with the disk reported as full.
    pub(super) fn room_for_writes(&self) -> Option<u64> {
        self.spare_above(self.headroom / 2)
    }

    /// Half of the floor is always granted, once for each request to reclaim space. So a few keys can be deleted even where another
    /// program has taken every byte; those deletions wait in memory.
    pub(super) fn room_for_deletes(&mut self) -> Option<u64> {
        self.wants_release |= self.is_full() && self.reserved > 0;
        let released = if self.wants_release { self.reserved } else { 0 };
        let spare = self.spare?.saturating_add_unsigned(released);
        let room = u64::try_from(spare.saturating_sub_unsigned(self.floor)).unwrap_or(0);
        let overdraft = self.floor / 2;
        if room >= overdraft {
            self.overdrawn_at = None;
            return Some(room);
        }
        let since = *self.overdrawn_at.get_or_insert(self.usage.written);
        Some(room.max(overdraft.saturating_sub(self.usage.written - since)))
    }

    /// Grants the overdraft of [`Self::room_for_deletes`] again, unless the memtables are at their limit.
    pub(super) fn renew_overdraft(&mut self, options: &LsmOptions) {
        if self.usage.memtables < options.unpersisted_bytes_max {
            self.overdrawn_at = None;
        }
    }

    /// The reserve of a store that is too small for the regular one: as large as its data, on a tight disk only. It yields to writes
    /// before they would be refused, but not to another program that fills the disk.
    pub(super) fn small_reserve(&self) -> u64 {
        match self.spare_above(self.floor * 8) {
            Some(room @ 1..) if self.is_tight() => {
                (self.usage.tables + self.usage.memtables).min(self.reserved + room / 2)
            }
            Some(0) if self.usage.written < self.roomy_at + self.floor / 2 => self.reserved,
            _ => 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn measure(space: &mut Space, [free, tables, memtables, written]: [u64; 4]) {
        let usage = Usage {
            tables: tables * MIB,
            memtables: memtables * MIB,
            written: written * MIB,
        };
        space.update(Some(free * MIB), usage, &LsmOptions::default());
    }

    #[test]
    fn disk_is_full_while_memtables_and_a_merge_step_still_fit() {
        for (free, tables, memtables, reserved, is_full, for_deletes) in [
            (3, 0, 0, 0, false, 1),
            (23, 100, 10, 0, false, 11),
            (22, 100, 10, 0, true, 10),
            (13, 100, 10, 24, false, 1),
            (0, 100, 10, 24, true, 12),
            (0, 1, 10, 0, true, 1),
        ] {
            let mut space = Space {
                reserved: reserved * MIB,
                ..Space::default()
            };
            measure(&mut space, [free, tables, memtables, 0]);
            let found = (space.is_full(), space.room_for_deletes());
            assert_eq!(found, (is_full, Some(for_deletes * MIB)), "{free} MiB free");
        }
    }

    #[test]
    fn small_reserve_yields_only_to_own_writes() {
        let mut space = Space {
            reserved: 8 * MIB,
            ..Space::default()
        };
        for (free, written, kept) in [(100, 8, 8), (10, 8, 8), (0, 8, 8), (10, 9, 0)] {
            measure(&mut space, [free, 8, 0, written]);
            assert_eq!(space.small_reserve(), kept * MIB, "{free} MiB free");
        }
    }

    #[test]
    fn disk_that_fills_a_second_time_accepts_deletions_again() {
        let mut space = Space::default();
        for written in [1, 50] {
            measure(&mut space, [100, 1, 1, written]);
            measure(&mut space, [0, 1, 1, written]);
            assert_eq!(space.room_for_deletes(), Some(MIB));
        }
    }

    #[test]
    fn deletions_without_room_cannot_fill_the_memory() {
        let mut space = Space::default();
        for (memtables, renewed) in [(10, MIB), (64, 0)] {
            measure(&mut space, [0, 1, memtables - 1, memtables - 1]);
            space.room_for_deletes();
            measure(&mut space, [0, 1, memtables, memtables]);
            assert_eq!(space.room_for_deletes(), Some(0));
            space.renew_overdraft(&LsmOptions::default());
            assert_eq!(space.room_for_deletes(), Some(renewed));
        }
    }
}
