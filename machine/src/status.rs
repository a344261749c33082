//! A group as other threads see it.

use raft_log::{Index, NodeId, Term};

/// What a group looks like from outside.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupStatus {
    /// This member.
    pub node: NodeId,
    /// The current term.
    pub term: Term,
    /// The leader of that term, if known.
    pub leader: Option<NodeId>,
    /// How often a leader was seen to begin since this member started.
    pub leader_changes: u64,
    /// The last index in the log.
    pub last_index: Index,
    /// The commit index.
    pub commit: Index,
    /// The applied index.
    pub applied: Index,
    /// The voters.
    pub voters: Vec<NodeId>,
    /// The learners.
    pub learners: Vec<NodeId>,
    /// The log was begun anew after damage, and this member does not vote before it has caught up. It stays true until no crash can
    /// bring the guard back.
    pub guarded: bool,
    /// This member's state is to be replaced: it applies nothing after this index, and waits for a snapshot from above it.
    pub wants_state_above: Option<Index>,
    /// Whom this member hands its leadership over to at this moment.
    pub transferring: Option<NodeId>,
}
