//! The groups that hold ranges. A store has thousands of them, so the host tunes sleep and snapshots differently for them.

use raft_log::GroupId;

/// Ranges count up from this number.
const FIRST: GroupId = GroupId(1 << 32);
/// Their snapshots pass the rate limits this many times faster. The balancer limits the bytes in flight instead.
const SPEEDUP: u64 = 16;

pub(crate) fn is_shard(group: GroupId) -> bool {
    group >= FIRST
}

/// The bytes that a part of a group's snapshot counts against a rate limit.
pub(crate) fn paced_bytes(group: GroupId, bytes: u64) -> u64 {
    if is_shard(group) {
        bytes / SPEEDUP
    } else {
        bytes
    }
}
