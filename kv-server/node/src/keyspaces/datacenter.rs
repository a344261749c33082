//! The members of the cluster as nodes of a datacenter.
//!
//! A member that serves Consul's clients claims the name of its node, and its front end registers the rest. The health of the node, the check
//! `serfHealth`, is the decision of the leader of the datacenter's group: the store of the member was silent for too long, or is there again.
//! A node whose member left the cluster goes with it. All of it is in applied state, so a new leader finds what the one before wrote.
//!
//! Nothing here proposes: the callers do, and ask again until nothing is left to be done.

mod rename;

use std::time::Duration;

use multiraft::GroupStatus;
use raft_log::{Index, NodeId, Term};

use flotilla_keyspace::consul::liveness::set_health;
use flotilla_keyspace::consul::{
    CRITICAL, Catalog, CheckOperation, Document, DocumentOperation, Kind, Node, NodeOperation, Op,
    PASSING, RestoreOperation, RestoreStep, SERF_HEALTH, Verb,
};

/// A store that was silent for so long has its node critical, which ends the sessions on it. A restart takes less.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// How long something has to be found: longer than it takes to read what came during a pause.
const LASTING: Duration = Duration::from_millis(400);
/// How long a restore of an archive may rest between two steps. Its client has the whole archive before it begins.
const RESTORE_PATIENCE: Duration = Duration::from_secs(300);

/// The node's name is another member's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NameTaken(pub NodeId);

/// The operations that make a node this member's; none when that is so. Together they take effect or none does.
///
/// If the member had another node name, its services and checks move to the new one, and the old node is removed with its sessions. A large
/// node takes several commands, so call this again until it returns nothing. The catalog must be current: the removal also deletes rows
/// that it lacks.
///
/// # Errors
/// Another member has the name. One that leaves the cluster loses it.
pub fn claim(catalog: &Catalog, node: &str, member: NodeId) -> Result<Vec<Op>, NameTaken> {
    let former = members(catalog).find(|(name, id)| *id == member && name != node);
    let mut ops = Vec::new();
    if let Some((former, _)) = former {
        ops = rename::step(catalog, &former, node, removal(&former, member));
    }
    match catalog
        .document(Kind::Member, node.as_bytes())
        .and_then(|known| id_in(known))
    {
        Some(other) if other != member => return Err(NameTaken(other)),
        Some(_) => {}
        // Of two that come at a time one finds the other's.
        None => ops.push(Op::Document(DocumentOperation {
            verb: Verb::Cas as i32,
            document: Some(document(node, member)),
        })),
    }
    Ok(ops)
}

/// The changes that the leader of a datacenter's group makes to the nodes of members. `silent_for` says how long ago the store of another
/// member was heard.
pub(crate) fn judge(
    catalog: &Catalog,
    group: &GroupStatus,
    silent_for: impl Fn(NodeId) -> Option<Duration>,
) -> Vec<Op> {
    let mut ops = Vec::new();
    for (node, member) in members(catalog) {
        if !group.voters.contains(&member) && !group.learners.contains(&member) {
            ops.extend(removal(&node, member));
            continue;
        }
        // Without one its member has it registered again.
        let Some(known) = catalog.check(&node, SERF_HEALTH) else {
            continue;
        };
        let silence = silent_for(member).filter(|_| member != group.node);
        let status = match silence {
            Some(silence) if silence >= SILENCE_MAX => CRITICAL,
            _ => PASSING,
        };
        if known.status != status {
            ops.push(set_health(&node, status));
        }
    }
    ops
}

/// Findings of a leader, each with the time at which it was there first.
///
/// Only one that lasts is acted on. After a pause of this process all others seem silent until their messages are read, and a group's
/// status may be a moment older than the catalog: to call a member silent ends the sessions on its node.
#[derive(Default)]
pub(crate) struct Findings {
    term: Term,
    known: Vec<(Op, Duration)>,
}

impl Findings {
    /// Takes what was found now. Gives what is to be done of it.
    pub(crate) fn take(&mut self, now: Duration, term: Term, found: Vec<Op>) -> Vec<Op> {
        let before = std::mem::take(&mut self.known);
        let is_same_leader = std::mem::replace(&mut self.term, term) == term;
        let begun = |op: &Op| {
            let mut known = before.iter().filter(|_| is_same_leader);
            known
                .find(|(known, _)| known == op)
                .map_or(now, |(_, at)| *at)
        };
        self.known = found
            .into_iter()
            .map(|op| {
                let at = begun(&op);
                (op, at)
            })
            .collect();
        let lasts =
            |(op, at): &&(Op, Duration)| brings_back(op) || now.saturating_sub(*at) >= LASTING;
        self.known
            .iter()
            .filter(lasts)
            .map(|(op, _)| op.clone())
            .collect()
    }
}

/// A member is there again: nobody loses anything by that.
fn brings_back(op: &Op) -> bool {
    let Op::Check(CheckOperation { check, .. }) = op else {
        return false;
    };
    check.as_ref().is_some_and(|check| check.status == PASSING)
}

/// Leftovers of restored archives, and since when they are there.
#[derive(Default)]
pub(crate) struct Restores {
    filled: Option<Index>,
    since: Duration,
}

impl Restores {
    /// The next step of cleaning up. Rows that were replaced are removed, because the client that restored may have stopped. A restore that nobody
    /// goes on with is given up: another one begins in its place, of nothing, and ends there.
    pub(crate) fn clean(
        &mut self,
        now: Duration,
        filled: Option<Index>,
        has_leftovers: bool,
    ) -> Option<Op> {
        if self.filled != filled {
            (self.filled, self.since) = (filled, now);
        }
        let is_given_up = filled.is_some() && now.saturating_sub(self.since) >= RESTORE_PATIENCE;
        let step = match (is_given_up, has_leftovers) {
            (true, _) => RestoreStep::Begin(0),
            (false, true) => RestoreStep::Sweep(true),
            (false, false) => return None,
        };
        Some(Op::Restore(RestoreOperation {
            id: String::new(),
            step: Some(step),
        }))
    }
}

/// The nodes that are members, by name.
fn members(catalog: &Catalog) -> impl Iterator<Item = (String, NodeId)> {
    let documents = catalog.documents(Kind::Member);
    documents.filter_map(|document| {
        let id = id_in(document)?;
        Some((String::from_utf8(document.name.to_vec()).ok()?, id))
    })
}

fn id_in(document: &Document) -> Option<NodeId> {
    let id = document.body.as_ref().try_into().ok()?;
    Some(NodeId(u64::from_be_bytes(id)))
}

fn document(node: &str, member: NodeId) -> Document {
    Document {
        kind: Kind::Member as i32,
        name: node.to_owned().into(),
        body: member.0.to_be_bytes().to_vec().into(),
        ..Document::default()
    }
}

/// A node goes with all that is on it.
fn removal(node: &str, member: NodeId) -> [Op; 2] {
    let gone = Node {
        name: node.to_owned(),
        ..Node::default()
    };
    [
        Op::Node(NodeOperation {
            verb: Verb::Delete as i32,
            node: Some(gone),
        }),
        Op::Document(DocumentOperation {
            verb: Verb::Delete as i32,
            document: Some(document(node, member)),
        }),
    ]
}

#[cfg(test)]
mod tests {
    use flotilla_keyspace::consul::{Check, Row};

    use super::*;

    const A: NodeId = NodeId(1);
    const B: NodeId = NodeId(2);

    fn row(node: &str, member: NodeId, status: &str) -> [Row; 3] {
        let known = Node {
            name: node.to_owned(),
            ..Node::default()
        };
        let Op::Check(CheckOperation { check, .. }) = set_health(node, status) else {
            panic!("it is a check");
        };
        [
            Row::Node(known.into()),
            Row::Check(check.unwrap().into()),
            Row::Document(document(node, member).into()),
        ]
    }

    fn group() -> GroupStatus {
        GroupStatus {
            node: A,
            leader: Some(A),
            voters: vec![A],
            learners: vec![B],
            ..GroupStatus::default()
        }
    }

    /// What becomes of `b` after a silence, as the status of its check.
    fn judged(catalog: &Catalog, seconds: u64) -> Vec<String> {
        let silent_for = |id| (id == B).then_some(Duration::from_secs(seconds));
        let ops = judge(catalog, &group(), silent_for).into_iter();
        ops.map(|op| match op {
            Op::Check(CheckOperation { check, .. }) => {
                let Check { node, status, .. } = check.unwrap();
                format!("{node} {status}")
            }
            Op::Node(NodeOperation { node, .. }) => format!("without {}", node.unwrap().name),
            _ => "its document".to_owned(),
        })
        .collect()
    }

    #[test]
    fn silent_store_has_its_node_critical_until_it_is_heard_again() {
        let rows = [row("a", A, PASSING), row("b", B, PASSING)].concat();
        let sound = Catalog::with(rows);
        assert!(judged(&sound, 9).is_empty());
        assert_eq!(judged(&sound, 10), ["b critical"]);
        let silent = [row("a", A, CRITICAL), row("b", B, CRITICAL)].concat();
        let silent = Catalog::with(silent);
        // The one that judges is there.
        assert_eq!(judged(&silent, 60), ["a passing"]);
        assert_eq!(judged(&silent, 0), ["a passing", "b passing"]);
    }

    #[test]
    fn member_is_called_silent_only_if_it_stays_so_and_well_at_once() {
        let mut findings = Findings::default();
        let mut take = |millis, term, status: &str| {
            let found = vec![set_health("b", status)];
            findings
                .take(Duration::from_millis(millis), Term(term), found)
                .len()
        };
        assert_eq!(take(0, 1, CRITICAL), 0);
        assert_eq!(take(399, 1, CRITICAL), 0);
        assert_eq!(take(400, 1, CRITICAL), 1);
        // Another leader looks for itself.
        assert_eq!(take(900, 2, CRITICAL), 0);
        assert_eq!(take(901, 2, PASSING), 1);
        assert_eq!(take(1_400, 2, CRITICAL), 0);
        assert!(!findings.known.is_empty());
        findings.take(Duration::from_secs(2), Term(2), Vec::new());
        assert!(findings.known.is_empty());
    }

    #[test]
    fn restore_that_rests_too_long_is_given_up_and_replaced_rows_go() {
        let mut restores = Restores::default();
        let mut clean = |seconds, filled: u64, has_leftovers| {
            let filled = (filled > 0).then_some(Index(filled));
            let op = restores.clean(Duration::from_secs(seconds), filled, has_leftovers);
            op.map(|op| match op {
                Op::Restore(RestoreOperation { step, .. }) => step.unwrap(),
                op => panic!("{op:?} cleans nothing up"),
            })
        };
        assert_eq!(clean(1, 0, false), None);
        assert_eq!(clean(2, 5, true), Some(RestoreStep::Sweep(true)));
        assert_eq!(clean(301, 5, false), None);
        assert_eq!(clean(302, 6, false), None, "it goes on");
        assert_eq!(clean(602, 6, true), Some(RestoreStep::Begin(0)));
        assert_eq!(clean(603, 0, true), Some(RestoreStep::Sweep(true)));
    }

    #[test]
    fn node_of_a_member_that_left_goes_and_others_stay() {
        let client = Node {
            name: "db".to_owned(),
            ..Node::default()
        };
        let mut rows = row("c", NodeId(3), PASSING).to_vec();
        rows.push(Row::Node(client.into()));
        assert_eq!(
            judged(&Catalog::with(rows), 0),
            ["without c", "its document"]
        );
    }

    #[test]
    fn name_of_a_node_is_one_members_and_a_new_name_replaces_the_old_one() {
        let catalog = Catalog::with(row("a", A, PASSING));
        assert_eq!(claim(&catalog, "a", A), Ok(Vec::new()));
        assert_eq!(claim(&catalog, "a", B), Err(NameTaken(A)));
        assert_eq!(claim(&catalog, "b", B).unwrap().len(), 1);
        // It removes the old node and its claim, and writes the new node, its check and its claim.
        assert_eq!(claim(&catalog, "c", A).unwrap().len(), 5);
    }
}
