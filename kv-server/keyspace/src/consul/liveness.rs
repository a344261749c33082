//! Liveness of client agents, as the leader of a datacenter sees it.
//!
//! A client agent holds its node by a [`Kind::Member`] document whose body is the agent's UUID. Its heartbeats reach the leader, which keeps
//! their times in memory only, so a heartbeat costs no log entry and a new leader gives every agent the full [`AGENT_TTL`]. The log sees only
//! the consequences, as ordinary operations that members of every version apply alike: a critical `serfHealth`, and later a removal.
//!
//! Once the leader has decided that an agent has expired, it refuses the agent's heartbeats until that decision is applied. So no
//! heartbeat is acknowledged ahead of an entry that ends the node's sessions.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use prost::Message;
use raft_log::Term;

use super::{
    CRITICAL, Catalog, Check, CheckOperation, Document, DocumentOperation, Kind, Node,
    NodeOperation, Op, PASSING, SERF_HEALTH, Subject, Verb,
};
use crate::Replica;

/// An agent that sends no heartbeat for this long becomes critical.
pub const AGENT_TTL: Duration = Duration::from_secs(10);
/// The leader removes the node of an agent that has been silent for this long.
const REMOVE_AFTER: Duration = Duration::from_secs(72 * 3_600);
/// The most time that one poll counts. If the leader's process was suspended, heartbeats are still waiting in its sockets.
const STEP_MAX: Duration = Duration::from_secs(1);
/// Agents that one log entry expires at most.
const EXPIRED_MAX: usize = 256;
/// The length of a UUID. A member's document has 8 bytes.
const ID_BYTES: usize = 36;

/// Node names between members: in a request those whose agents sent heartbeats, in the response those that the leader refuses.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct AgentNodes {
    #[prost(string, repeated, tag = "55")]
    pub(crate) nodes: Vec<String>,
}

/// The id of the client agent that holds a node by this [`Kind::Member`] document; none if a member holds it.
#[must_use]
pub fn agent_id(claim: &Document) -> Option<&str> {
    let id = std::str::from_utf8(&claim.body).ok();
    id.filter(|id| id.len() == ID_BYTES)
}

/// Whether a node's `serfHealth` is passing.
#[must_use]
pub fn is_alive(catalog: &Catalog, node: &str) -> bool {
    let health = catalog.check(node, SERF_HEALTH);
    health.is_some_and(|check| check.status == PASSING)
}

/// Writes a node's `serfHealth` in the words of Consul, which clients show.
#[must_use]
pub fn set_health(node: &str, status: &str) -> Op {
    let output = match status {
        PASSING => "Agent alive and reachable",
        _ => "Agent not live or unreachable",
    };
    Op::Check(CheckOperation {
        verb: Verb::Set as i32,
        check: Some(Check {
            node: node.to_owned(),
            id: SERF_HEALTH.to_owned(),
            name: "Serf Health Status".to_owned(),
            status: status.to_owned(),
            output: output.to_owned(),
            ..Check::default()
        }),
    })
}

/// Removes a node with everything on it, and the claim to its name. Both are refused if the claim has changed.
#[must_use]
pub fn release(node: &str, claim: &Document) -> [Op; 2] {
    let node = Node {
        name: node.to_owned(),
        ..Node::default()
    };
    [
        Op::Document(DocumentOperation {
            verb: Verb::DeleteCas as i32,
            document: Some(claim.clone()),
        }),
        Op::Node(NodeOperation {
            verb: Verb::Delete as i32,
            node: Some(node),
        }),
    ]
}

/// The time of each agent's last heartbeat.
#[derive(Debug, Default)]
pub struct Liveness(Mutex<Table>);

#[derive(Debug, Default)]
struct Table {
    /// The term in which this member leads.
    term: Option<Term>,
    /// The caller's time at the last poll.
    polled: Duration,
    /// Advances with the caller's time, by at most [`STEP_MAX`] per poll.
    clock: Duration,
    /// The index of the claims that `agents` was built from.
    index: u64,
    agents: BTreeMap<String, Agent>,
    /// The applied index at the last check, if committed entries were waiting then.
    waiting_at: Option<u64>,
}

#[derive(Debug, Default)]
struct Agent {
    /// The first poll after the last heartbeat; none until that poll.
    heard: Option<Duration>,
    /// The last poll returned operations on its node.
    is_expiring: bool,
}

impl Liveness {
    /// No call leaves the table half changed.
    fn lock(&self) -> MutexGuard<'_, Table> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records heartbeats after a read barrier, and returns the nodes that it refuses. None if this member does not lead.
    pub(crate) fn renew_at(
        &self,
        replica: &dyn Replica,
        nodes: Vec<String>,
    ) -> Option<Vec<String>> {
        // The published status may be older than the barrier; the term is not.
        let status = replica.status();
        let leads = status.leader == Some(status.node) && status.term.0 == replica.term();
        leads.then(|| self.renew(nodes))
    }

    /// A node that the table lacks gets its full time when a poll finds it.
    fn renew(&self, mut nodes: Vec<String>) -> Vec<String> {
        let mut table = self.lock();
        nodes.retain(|node| match table.agents.get_mut(node) {
            Some(agent) if agent.is_expiring => true,
            Some(agent) => {
                agent.heard = None;
                false
            }
            None => false,
        });
        nodes
    }

    /// Whether committed entries have waited since the last call. Heartbeats may wait behind them, so the leader must not poll.
    #[must_use]
    pub fn is_delayed(&self, status: &flotilla_machine::GroupStatus) -> bool {
        let waiting_at = (status.applied < status.commit).then_some(status.applied.0);
        std::mem::replace(&mut self.lock().waiting_at, waiting_at) == waiting_at
            && waiting_at.is_some()
    }

    /// Whether the last poll found any agent.
    #[must_use]
    pub fn has_agents(&self) -> bool {
        !self.lock().agents.is_empty()
    }

    /// Returns the operations for agents that have expired. `leading` is the term, if this member leads. The caller must know the outcome
    /// of these operations before it polls again.
    #[must_use]
    pub fn poll(&self, now: Duration, leading: Option<Term>, catalog: &Catalog) -> Vec<Op> {
        let mut table = self.lock();
        if table.term != leading {
            *table = Table {
                term: leading,
                ..Table::default()
            };
        }
        if leading.is_none() {
            return Vec::new();
        }
        let step = now.saturating_sub(table.polled).min(STEP_MAX);
        (table.polled, table.clock) = (now, table.clock + step);
        table.follow(catalog);
        let clock = table.clock;
        let mut operations = Vec::new();
        for (node, agent) in &mut table.agents {
            let silence = clock - *agent.heard.get_or_insert(clock);
            let before = operations.len();
            if silence >= AGENT_TTL && before < EXPIRED_MAX {
                operations.extend(expire(catalog, node, silence));
            }
            agent.is_expiring = operations.len() > before;
        }
        operations
    }
}

impl Table {
    fn follow(&mut self, catalog: &Catalog) {
        let index = catalog.index_of(&Subject::Documents(Kind::Member));
        if std::mem::replace(&mut self.index, index) == index {
            return;
        }
        let mut known = std::mem::take(&mut self.agents);
        let claims = catalog.documents(Kind::Member);
        for claim in claims.filter(|claim| agent_id(claim).is_some()) {
            let node = String::from_utf8_lossy(&claim.name).into_owned();
            let agent = known.remove(&node).unwrap_or_default();
            self.agents.insert(node, agent);
        }
    }
}

fn expire(catalog: &Catalog, node: &str, silence: Duration) -> Vec<Op> {
    match catalog.check(node, SERF_HEALTH) {
        Some(check) if silence < REMOVE_AFTER && check.status == CRITICAL => Vec::new(),
        Some(_) if silence < REMOVE_AFTER => vec![set_health(node, CRITICAL)],
        // Also if somebody has removed the check. A full datacenter would refuse a new one, and with it the expiry of all other agents.
        _ => {
            let claim = catalog.document(Kind::Member, node.as_bytes());
            claim
                .into_iter()
                .flat_map(|claim| release(node, claim))
                .collect()
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::Row;
    use super::*;

    const TERM: Option<Term> = Some(Term(1));

    /// The agent `a`, and the member `m`.
    fn catalog(status: &str) -> Catalog {
        let rows = [("a", ID_BYTES), ("m", 8)].map(|(name, bytes)| {
            let Op::Check(CheckOperation { check, .. }) = set_health(name, status) else {
                panic!("it is a check");
            };
            let node = Node {
                name: name.to_owned(),
                ..Node::default()
            };
            let claim = Document {
                kind: Kind::Member as i32,
                name: name.into(),
                body: vec![b'0'; bytes].into(),
                ..Document::default()
            };
            [
                Row::Node(node.into()),
                Row::Check(check.unwrap().into()),
                Row::Document(claim.into()),
            ]
        });
        Catalog::with(rows.concat())
    }

    /// Polls every second, and returns the first second with operations.
    fn first_expiry(
        liveness: &Liveness,
        seconds: std::ops::Range<u64>,
        term: Option<Term>,
        catalog: &Catalog,
    ) -> Option<u64> {
        let poll = |second: &u64| liveness.poll(Duration::from_secs(*second), term, catalog);
        seconds.into_iter().find(|second| !poll(second).is_empty())
    }

    #[test]
    fn leader_does_not_poll_while_the_same_entry_waits() {
        let liveness = Liveness::default();
        let is_delayed = |(applied, commit)| {
            let (applied, commit) = (raft_log::Index(applied), raft_log::Index(commit));
            liveness.is_delayed(&flotilla_machine::GroupStatus {
                applied,
                commit,
                ..Default::default()
            })
        };
        let found = [(1, 1), (1, 1), (1, 2), (1, 5), (4, 9), (9, 9)].map(is_delayed);
        assert_eq!(found, [false, false, false, true, false, false]);
    }

    #[test]
    fn agent_expires_a_full_ttl_after_its_last_heartbeat() {
        let (liveness, alive) = (Liveness::default(), catalog(PASSING));
        assert_eq!(first_expiry(&liveness, 0..10, TERM, &alive), None);
        assert!(liveness.renew(vec!["a".to_owned()]).is_empty());
        assert_eq!(first_expiry(&liveness, 10..99, TERM, &alive), Some(20));
        let operations = liveness.poll(Duration::from_secs(21), TERM, &alive);
        assert_eq!(operations, [set_health("a", CRITICAL)]);
    }

    #[test]
    fn heartbeat_is_refused_until_the_expiry_is_applied() {
        let (liveness, alive) = (Liveness::default(), catalog(PASSING));
        let renew = || liveness.renew(vec!["a".to_owned(), "unknown".to_owned()]);
        assert_eq!(first_expiry(&liveness, 0..99, TERM, &alive), Some(10));
        assert_eq!(renew(), ["a"]);
        assert_eq!(first_expiry(&liveness, 11..12, TERM, &alive), Some(11));
        assert_eq!(
            first_expiry(&liveness, 12..13, TERM, &catalog(CRITICAL)),
            None
        );
        assert!(renew().is_empty());
        assert_eq!(first_expiry(&liveness, 13..99, TERM, &alive), Some(23));
    }

    #[test]
    fn election_and_suspended_leader_expire_nobody() {
        let (liveness, alive) = (Liveness::default(), catalog(PASSING));
        assert_eq!(first_expiry(&liveness, 0..9, TERM, &alive), None);
        assert_eq!(first_expiry(&liveness, 9..50, None, &alive), None);
        assert_eq!(first_expiry(&liveness, 50..55, Some(Term(2)), &alive), None);
        let resumed = first_expiry(&liveness, 900..999, Some(Term(2)), &alive);
        assert_eq!(resumed, Some(905));
    }

    #[test]
    fn node_is_removed_after_three_days() {
        let (liveness, failed) = (Liveness::default(), catalog(CRITICAL));
        let removed = first_expiry(&liveness, 0..300_000, TERM, &failed);
        assert_eq!(removed, Some(REMOVE_AFTER.as_secs()));
    }

    #[test]
    fn silent_node_without_its_health_check_is_removed() {
        let claim = Arc::clone(catalog(PASSING).document(Kind::Member, b"a").unwrap());
        let without = Catalog::with([Row::Document(Arc::clone(&claim))]);
        assert_eq!(expire(&without, "a", AGENT_TTL), release("a", &claim));
    }
}
