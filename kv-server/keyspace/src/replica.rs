//! One replicated group, as the front end and the leases use it: they propose commands, and ask whether local state is fresh.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use multiraft::{GroupStatus, HostError, Reply};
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

    /// As [`multiraft::HostHandle::preview_barrier`]. Without an implementation it waits until the entries are applied.
    #[doc(hidden)]
    fn preview_barrier(&self, _covers_proposals: bool, done: Reply<()>) {
        self.read_barrier(done);
    }

    /// Lets the leader do what leases and changes of the members need, possibly twice. `reply` is called once. Without
    /// an implementation there is no other member.
    fn call_leader(&self, payload: Bytes, reply: Reply<Bytes>) {
        drop(payload);
        reply(Err(HostError::NotLeader(None)));
    }

    /// Asks this member to hand its leadership over; [`Self::status`] shows what came of it. Without an implementation
    /// nothing does.
    fn hand_over(&self, to: NodeId) {
        let _ = to;
    }

    /// True when this member gets the log and does not vote. Without an implementation it votes.
    fn learns(&self) -> bool {
        false
    }

    /// The time since this member heard its leader. Without an implementation there is no other member to hear.
    fn last_contact(&self) -> Duration {
        Duration::ZERO
    }

    /// The group as last published.
    fn status(&self) -> GroupStatus;

    /// The current term; each answer carries it, so an implementation may have a cheaper way than the whole status.
    fn term(&self) -> u64 {
        self.status().term.0
    }
}

impl<R: Replica + ?Sized> Replica for Arc<R> {
    fn propose(&self, payload: Bytes, reply: Reply<CommandOutput>) {
        (**self).propose(payload, reply);
    }

    fn read_barrier(&self, done: Reply<()>) {
        (**self).read_barrier(done);
    }

    fn read_now(&self) -> bool {
        (**self).read_now()
    }

    fn preview_barrier(&self, covers_proposals: bool, done: Reply<()>) {
        (**self).preview_barrier(covers_proposals, done);
    }

    fn call_leader(&self, payload: Bytes, reply: Reply<Bytes>) {
        (**self).call_leader(payload, reply);
    }

    fn hand_over(&self, to: NodeId) {
        (**self).hand_over(to);
    }

    fn learns(&self) -> bool {
        (**self).learns()
    }

    fn last_contact(&self) -> Duration {
        (**self).last_contact()
    }

    fn status(&self) -> GroupStatus {
        (**self).status()
    }

    fn term(&self) -> u64 {
        (**self).term()
    }
}
