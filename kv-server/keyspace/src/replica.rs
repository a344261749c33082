//! One replicated group, as the front end and the leases use it: they propose commands, and ask whether local state is fresh.

use std::time::Duration;

use bytes::Bytes;
use flotilla_machine::{GroupStatus, Reply};
use raft_log::NodeId;

use crate::mvcc::CommandOutput;

/// One group: it orders commands and says when local state is fresh.
pub trait Replica: Send + Sync + 'static {
    /// Proposes an encoded command. `reply` is called once.
    fn propose(&self, payload: Bytes, reply: Reply<CommandOutput>);

    /// Calls `done` once local state holds all that was acknowledged before this call.
    fn read_barrier(&self, done: Reply<()>);

    /// True when that holds now.
    fn read_now(&self) -> bool;

    /// As `preview_barrier` of the host.
    fn preview_barrier(&self, covers_proposals: bool, done: Reply<()>);

    /// Lets the leader do what leases and changes of the members need, possibly twice. `reply` is called once.
    fn call_leader(&self, payload: Bytes, reply: Reply<Bytes>);

    /// Asks this member to hand its leadership over; [`Self::status`] shows what came of it.
    fn hand_over(&self, to: NodeId);

    /// True when this member gets the log and does not vote.
    fn learns(&self) -> bool;

    /// The time since this member heard its leader.
    fn last_contact(&self) -> Duration;

    /// The group as last published.
    fn status(&self) -> GroupStatus;

    /// The current term; each answer carries it, so an implementation may have a cheaper way than the whole status.
    fn term(&self) -> u64 {
        self.status().term.0
    }
}
