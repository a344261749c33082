//! One keyspace of a lone database, for those who read it and propose to it.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use flotilla_keyspace::Replica;
use flotilla_keyspace::mvcc::CommandOutput;
use flotilla_machine::{GroupStatus, HostError, Reply};
use raft_log::{GroupId, NodeId};

use super::group::Published;
use super::queue::Command;
use super::{Local, locked};
use crate::config::{ELECTION_MS, HEARTBEAT_MS};
use crate::health::{MemberSample, Monitor, Sample, Source};
use crate::keyspace::Keyspace;
use crate::membership::roster::Roster;

/// A keyspace of a [`Local`], which it does not keep open. Cheap to clone.
#[derive(Clone)]
pub struct LocalReplica {
    local: Weak<Local>,
    published: Arc<Published>,
    /// It proposes the commands of the database itself.
    is_own: bool,
}

impl LocalReplica {
    pub(super) fn new(local: &Local, published: &Arc<Published>) -> Self {
        Self {
            local: local.this.clone(),
            published: Arc::clone(published),
            is_own: false,
        }
    }

    pub(super) fn own(self) -> Self {
        Self {
            is_own: true,
            ..self
        }
    }

    /// Its parts.
    #[must_use]
    pub fn keyspace(&self) -> &Keyspace {
        &self.published.keyspace
    }

    /// Fails if the log has writes that may have been acknowledged, and cannot be applied.
    pub fn check_current(&self) -> Result<(), HostError> {
        (locked(&self.published.stuck).clone()).map_or(Ok(()), |(error, _)| Err(error))
    }
}

impl Replica for LocalReplica {
    fn propose(&self, payload: Bytes, reply: Reply<CommandOutput>) {
        match self.local.upgrade() {
            Some(local) => local.submit(Command {
                is_own: self.is_own,
                ..Command::new(self.keyspace().group, payload, Some(reply))
            }),
            None => reply(Err(HostError::Stopped)),
        }
    }

    fn read_barrier(&self, done: Reply<()>) {
        done(self.check_current());
    }

    #[inline]
    fn read_now(&self) -> bool {
        self.published.is_current()
    }

    fn preview_barrier(&self, _: bool, done: Reply<()>) {
        done(self.check_current());
    }

    fn call_leader(&self, _: Bytes, reply: Reply<Bytes>) {
        reply(Err(HostError::NotLeader(None)));
    }

    fn hand_over(&self, _: NodeId) {}

    fn learns(&self) -> bool {
        false
    }

    fn last_contact(&self) -> Duration {
        Duration::ZERO
    }

    fn status(&self) -> GroupStatus {
        let Some(local) = self.local.upgrade() else {
            return GroupStatus::default();
        };
        let (node, info) = (local.dir.member, local.dir.log.group(self.keyspace().group));
        let (last_index, commit) = info
            .map(|info| (info.last_index, info.durable_index))
            .unwrap_or_default();
        GroupStatus {
            node,
            term: self.published.term,
            leader: Some(node),
            leader_changes: 1,
            last_index,
            commit,
            applied: (locked(&self.published.stuck).as_ref())
                .map_or(commit, |(_, applied)| *applied),
            voters: vec![node],
            ..GroupStatus::default()
        }
    }

    fn term(&self) -> u64 {
        self.published.term.0
    }
}

impl Local {
    /// Evaluates its health when asked.
    #[must_use]
    pub fn monitor(self: &Arc<Self>) -> Monitor {
        let store = Arc::clone(&self.default_keyspace().keyspace().store);
        Monitor::new(Arc::clone(&self.dir), store, self.clone())
    }
}

impl Source for Local {
    fn sample(&self) -> Sample {
        let default = self.default_keyspace();
        let store = &default.keyspace().store;
        let sample =
            |name: &str, replica: &LocalReplica| replica.keyspace().sample(name, replica.status());
        let mut keyspaces = vec![sample("default", &default)];
        for (name, row) in &*store.keyspaces() {
            keyspaces.extend(self.replica(GroupId(row.group)).map(|it| sample(name, &it)));
        }
        let members = Roster::of(store, &self.dir.peers).members.into_iter();
        let members = members.map(|member| MemberSample {
            id: member.id,
            name: member.name,
            votes: true,
            client_urls: member.client_urls,
            behind: Some(0),
            ..MemberSample::default()
        });
        Sample {
            members: members.collect(),
            keyspaces,
            ..self.dir.sample(HEARTBEAT_MS, ELECTION_MS)
        }
    }

    fn tell(&self, _: Vec<u8>) {}
}
