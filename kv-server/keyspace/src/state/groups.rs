//! Which groups are ranges.

use std::ops::RangeInclusive;

use raft_log::GroupId;

use super::codec::{RANGE_EXTENT, RANGE_PIECE};

/// The group of the map.
pub const MAP_GROUP: GroupId = GroupId(0);
/// The group of the first range; linear keyspaces have those below.
pub const FIRST_RANGE: GroupId = GroupId(1 << 32);

/// Whether a group is a range, or the map of them.
#[must_use]
pub fn is_range(group: GroupId) -> bool {
    group == MAP_GROUP || group >= FIRST_RANGE
}

/// The first bytes of the engine keys that belong to ranges.
pub const RANGE_TABLES: RangeInclusive<u8> = RANGE_PIECE..=RANGE_EXTENT;
