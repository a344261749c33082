//! Which groups are ranges.

use raft_log::GroupId;

/// The group of the map.
pub const MAP_GROUP: GroupId = GroupId(0);
/// The group of the first range; linear keyspaces have those below.
pub const FIRST_RANGE: GroupId = GroupId(1 << 32);

/// Whether a group is a range, or the map of them.
#[must_use]
pub fn is_range(group: GroupId) -> bool {
    group == MAP_GROUP || group >= FIRST_RANGE
}
