//! A group's handle as a [`Replica`], for front ends and background maintenance.

use std::time::Duration;

use bytes::Bytes;
use multiraft::{GroupStatus, HostHandle, Reply};
use raft_log::{GroupId, NodeId};

use flotilla_keyspace::Replica;
use flotilla_keyspace::mvcc::{CommandOutput, KvStateMachine};

/// One group of a host.
#[derive(Clone)]
pub struct GroupReplica {
    /// The host.
    pub handle: HostHandle<KvStateMachine>,
    /// The group.
    pub group: GroupId,
}

impl Replica for GroupReplica {
    fn propose(&self, payload: Bytes, reply: Reply<CommandOutput>) {
        self.handle.propose(self.group, payload, reply);
    }

    fn read_barrier(&self, done: Reply<()>) {
        self.handle.read_barrier(self.group, done);
    }

    fn read_now(&self) -> bool {
        self.handle.read_now(self.group)
    }

    fn preview_barrier(&self, covers_proposals: bool, done: Reply<()>) {
        self.handle
            .preview_barrier(self.group, covers_proposals, done);
    }

    fn call_leader(&self, payload: Bytes, reply: Reply<Bytes>) {
        self.handle.call_leader(self.group, payload, reply);
    }

    fn hand_over(&self, to: NodeId) {
        self.handle.transfer(self.group, to);
    }

    fn learns(&self) -> bool {
        self.handle.learns(self.group)
    }

    fn last_contact(&self) -> Duration {
        let status = self.status();
        let silence = |id: &NodeId| self.handle.silent_for(*id).unwrap_or_default();
        match status.leader {
            Some(leader) if leader == status.node => Duration::ZERO,
            Some(leader) => silence(&leader),
            // The one that led is among those that are silent.
            None => status.voters.iter().map(silence).max().unwrap_or_default(),
        }
    }

    fn status(&self) -> GroupStatus {
        self.handle.status(self.group).unwrap_or_default()
    }

    fn term(&self) -> u64 {
        self.handle.term(self.group).unwrap_or_default().0
    }
}
