//! Members that have joined as *stores*. They hold ranges, and are learners of the other groups without those groups' data.
//!
//! The leader sends a store every entry, but only [the part that it needs](crate::SnapshotState::entry_for_stores), and
//! [snapshots of that part](crate::SnapshotState::cut_for_stores). Read barriers and forwarding then work as on any learner.
//!
//! Such a log must never reach a voter, so a store must never be promoted. The role is therefore part of the member id: it cannot
//! change, and every member and tool knows it without a lookup.
#![allow(
    missing_docs,
    reason = "an internal interface, whose plain items need no comment"
)]

use raft_log::NodeId;

/// The upper 40 bits of a store's id. The ids of other members are hashes, of which one in 10^12 would match.
const PREFIX: u64 = 0x57_07e5_707e;
const SUFFIX_BITS: u32 = 24;

/// Among the peer URLs of a `MemberAdd` request, it asks for a store. Versions without stores reject it as an invalid URL.
pub const STORE_URL: &str = "flotilla:store";

#[must_use]
#[inline]
pub fn is_store(member: NodeId) -> bool {
    member.0 >> SUFFIX_BITS == PREFIX
}

/// The id of a new store, from a hash.
#[must_use]
pub fn store_id(hash: u64) -> NodeId {
    NodeId(PREFIX << SUFFIX_BITS | (hash % (1 << SUFFIX_BITS)))
}
