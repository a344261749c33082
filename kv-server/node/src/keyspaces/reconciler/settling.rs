//! All members have to know a kind of keyspaces before the first one of it is registered: `levels.rs` says why.
//!
//! This member notes the level that the kind needs, and asks the others to. It looks at the members again after the last answer, as a
//! majority has them. Once that look finds nobody who has not answered, the keyspace may be registered: a member that was added later hears
//! of the level from all that it could get the log from.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use multiraft::HostError;
use prost::Message;
use raft_log::NodeId;
use tracing::{info, warn};

use super::{Event, Task, Work};
use crate::membership::levels::{Level, understood};
use crate::membership::roster::Roster;
use crate::startup::config::DATA_GROUP;
use flotilla_proto::command::KeyspaceKind;
use flotilla_proto::peer::LevelCall;

/// A member that has been silent for so long is not asked.
const DOWN_AFTER: Duration = Duration::from_secs(3);

/// How far the members are.
#[derive(Default)]
pub(super) struct Settling {
    /// The level in question; it includes lower ones.
    level: Level,
    /// They have noted the level, durably. That holds for ever.
    noted: BTreeSet<NodeId>,
    /// All have, and those to come will.
    is_done: bool,
    /// The newest reason in the log, for each member that keeps the others waiting.
    told: BTreeMap<NodeId, String>,
}

impl Work {
    /// Whether a keyspace of a kind may be registered. The first time it asks for what is missing.
    pub(super) fn may_register(&mut self, kind: KeyspaceKind, name: &str) -> bool {
        let known = self.parts.store.keyspaces();
        let is_there = known.values().any(|known| known.kind() == kind);
        let level = Level::of(kind);
        let is_settled = self.settling.is_done && self.settling.level >= level;
        if kind == KeyspaceKind::Etcd || is_there || is_settled {
            return true;
        }
        let is_step = |task: &Task| matches!(task, Task::Look | Task::Settle(_));
        if !self.under_way.iter().any(is_step) {
            if self.settling.level < level {
                self.settling = Settling {
                    level,
                    ..Settling::default()
                };
            }
            tracing::debug!(
                name,
                "checking that all members support this kind of keyspace"
            );
            self.under_way.insert(Task::Look);
            let events = self.events.clone();
            let done = Box::new(move |done: Result<(), HostError>| {
                let done = done.map_err(|error| error.to_string());
                // Only a thread that has ended does not hear it.
                let _ = events.send(Event::Done(Task::Look, done));
            });
            self.parts.handle.read_barrier(DATA_GROUP, done);
        }
        false
    }

    /// A look, or the answer of a member, is there.
    pub(super) fn step_done(&mut self, task: Task, outcome: Result<(), String>) {
        match (&task, outcome) {
            (Task::Settle(id), Ok(())) => {
                self.settling.noted.insert(*id);
                self.settling.told.remove(id);
            }
            (Task::Settle(id), Err(reason)) => {
                self.warn_of(*id, reason);
                self.failed.insert(task);
                return;
            }
            // Without a leader nothing can be registered, of which the log tells elsewhere.
            (_, Err(_)) => {
                self.failed.insert(task);
                return;
            }
            (_, Ok(())) => {
                self.under_way.remove(&task);
                return self.settle();
            }
        }
        self.under_way.remove(&task);
    }

    /// Asks all members that have not noted the level, after a look that a majority confirmed.
    fn settle(&mut self) {
        let (peers, me) = (&self.parts.peers, self.parts.context.member);
        let roster = Roster::of(&self.parts.store, peers);
        let all = roster.members.iter().map(|member| member.id);
        let all = all.chain(roster.leaving.iter().copied());
        // Once this member has noted the level, all have announced it. A member that is down notes it at its next hello.
        let is_down =
            |id| (self.parts.handle.silent_for(id)).is_some_and(|time| time >= DOWN_AFTER);
        let is_excused = |id| id != me && peers.level() >= self.settling.level && is_down(id);
        let missing = all.filter(|id| !self.settling.noted.contains(id) && !is_excused(*id));
        let missing: Vec<_> = missing.collect();
        if missing.is_empty() {
            info!(
                level = self.settling.level.0,
                "all members support this kind of keyspace; older versions are refused from now on"
            );
            self.settling.is_done = true;
            return;
        }
        // While one of the others does not have the level, nobody refuses members of an older version.
        if missing.contains(&me) {
            let settled = peers.settle_level(self.settling.level, &roster, me);
            self.under_way.insert(Task::Settle(me));
            self.step_done(Task::Settle(me), settled);
            if !self.settling.noted.contains(&me) {
                return;
            }
        }
        for id in missing.into_iter().filter(|id| *id != me) {
            self.ask_to_settle(id);
        }
    }

    fn ask_to_settle(&mut self, id: NodeId) {
        let task = Task::Settle(id);
        self.under_way.insert(task.clone());
        let events = self.events.clone();
        let reply = Box::new(move |answer: Result<Bytes, HostError>| {
            // Only a thread that has ended does not hear it.
            let _ = events.send(Event::Done(task, understood(answer)));
        });
        let call = LevelCall {
            settle: self.settling.level.0,
        };
        let payload = call.encode_to_vec().into();
        self.parts
            .handle
            .call_member(DATA_GROUP, id, payload, reply);
    }

    /// Once for each reason.
    fn warn_of(&mut self, id: NodeId, reason: String) {
        if self.settling.told.get(&id) == Some(&reason) {
            return;
        }
        let roster = Roster::of(&self.parts.store, &self.parts.peers);
        let name = roster.get(id).map(|member| member.name.clone());
        let asked = name.filter(|name| !name.is_empty());
        let asked = asked.unwrap_or_else(|| id.to_string());
        warn!(
            asked,
            reason, "a keyspace is waiting until all members support it"
        );
        self.settling.told.insert(id, reason);
    }
}
