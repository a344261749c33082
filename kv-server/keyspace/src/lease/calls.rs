//! Renewals, and what leases have left, for clients of other members: the leader's answers to their calls. Members report
//! the hashes of their state the same way, and ask for another one.
//!
//! It does what the front end does for a client of its own, without a runtime: each step is the callback of the one
//! before. A member that does not lead answers nothing, and is not asked again.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use flotilla_machine::Reply;
use flotilla_machine::{CallReply, Calls};
use prost::Message;
use raft_log::{GroupId, Index, NodeId, Term};

use super::{Lessor, Renewal, clear_checkpoint};
use crate::consul::liveness::AgentNodes;
use crate::replica::Replica;
use crate::upkeep::Verdict;
use flotilla_proto::command::Command;
use flotilla_proto::peer::{LeaseAnswer, LeaseCall, lease_call};

/// Hears what members report of their state to this one, which leads, and sends it to those who have lost theirs.
pub trait StateReports: Send + Sync {
    /// A member's state has this hash at this applied index.
    fn report(&self, member: NodeId, index: Index, hash: u64);

    /// A member waits for a snapshot from above an index. `done` is called once: with whether one begins to be sent, or is
    /// under way; with nothing when this member has none to send.
    fn send_state(&self, member: NodeId, above: Index, done: StateSent);

    /// The verdict of the newest comparison above an index on a member's state.
    fn verdict(&self, member: NodeId, above: Index) -> Verdict;
}

/// Told whether a snapshot that was asked for is sent.
pub type StateSent = Box<dyn FnOnce(Option<bool>) + Send>;

/// Answers the calls of one keyspace's members.
pub struct LeaseCalls<R>(Arc<Parts<R>>);

struct Parts<R> {
    group: GroupId,
    replica: R,
    lessor: Arc<Lessor>,
    reports: Option<Arc<dyn StateReports>>,
}

impl<R> fmt::Debug for LeaseCalls<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LeaseCalls")
            .field("group", &self.0.group)
            .finish_non_exhaustive()
    }
}

/// A call, encoded.
#[must_use]
pub fn encode_call(op: lease_call::Op) -> Bytes {
    LeaseCall { op: Some(op) }.encode_to_vec().into()
}

/// The seconds in an answer; none from bytes that are not one.
#[must_use]
pub fn decode_answer(payload: Bytes) -> Option<i64> {
    LeaseAnswer::decode(payload).ok().map(|answer| answer.ttl)
}

impl<R: Replica> LeaseCalls<R> {
    /// For the group behind `replica`, whose deadlines `lessor` keeps.
    pub fn new(group: GroupId, replica: R, lessor: Arc<Lessor>) -> Self {
        Self::with_reports(group, replica, lessor, None)
    }

    /// The same, and says who hears of the state of members.
    pub fn with_reports(
        group: GroupId,
        replica: R,
        lessor: Arc<Lessor>,
        reports: Option<Arc<dyn StateReports>>,
    ) -> Self {
        Self(Arc::new(Parts {
            group,
            replica,
            lessor,
            reports,
        }))
    }

    /// Records heartbeats of client agents that another member has received, if this member leads.
    pub fn renew_agents(&self, nodes: Vec<String>, reply: CallReply) {
        let parts = Arc::clone(&self.0);
        self.0.replica.read_barrier(Box::new(move |done| {
            let renew = |()| parts.lessor.agents().renew_at(&parts.replica, nodes);
            let refused = done.ok().and_then(renew);
            reply(refused.map(|nodes| AgentNodes { nodes }.encode_to_vec().into()));
        }));
    }

    /// Answers one call, if this member leads.
    pub fn answer(&self, op: lease_call::Op, reply: CallReply) {
        let parts = Arc::clone(&self.0);
        let is_renewal = matches!(op, lease_call::Op::KeepAlive(_));
        // Nobody but the leader may answer, and whether this is one takes a quorum to say.
        let confirmed: Reply<()> = Box::new(move |done| {
            if let (Ok(()), lease_call::Op::KeepAlive(id)) = (&done, op)
                && !parts.lessor.backlog.is_empty()
            {
                return renew_ahead(parts, id, None, reply);
            }
            if done.is_err() || !parts.leads() {
                return reply(None);
            }
            match op {
                lease_call::Op::KeepAlive(id) => renew(parts, id, 0, reply),
                lease_call::Op::TimeToLive(id) => {
                    let left = parts.lessor.time_to_live(id);
                    answer(reply, left.map_or(-1, |(_, left)| left));
                }
                lease_call::Op::StateHash(report) => {
                    if let Some(reports) = &parts.reports {
                        let (member, index) = (NodeId(report.member), Index(report.index));
                        reports.report(member, index, report.hash);
                    }
                    answer(reply, 0);
                }
                lease_call::Op::StateVerdict(wanted) => {
                    let (member, above) = (NodeId(wanted.member), Index(wanted.above));
                    let verdict = parts
                        .reports
                        .as_ref()
                        .map(|reports| reports.verdict(member, above));
                    answer(reply, verdict.unwrap_or(Verdict::Unknown).number());
                }
                lease_call::Op::SendState(wanted) => {
                    let Some(reports) = &parts.reports else {
                        return reply(None);
                    };
                    let done: StateSent = Box::new(move |sent| match sent {
                        Some(begins) => answer(reply, i64::from(begins)),
                        None => reply(None),
                    });
                    reports.send_state(NodeId(wanted.member), Index(wanted.above), done);
                }
            }
        });
        match is_renewal {
            true => self.0.replica.preview_barrier(false, confirmed),
            false => self.0.replica.read_barrier(confirmed),
        }
    }
}

impl<R: Replica> Calls for LeaseCalls<R> {
    fn call(&self, group: GroupId, payload: Bytes, reply: CallReply) {
        let op = LeaseCall::decode(payload).ok().and_then(|call| call.op);
        match op.filter(|_| group == self.0.group) {
            Some(op) => self.answer(op, reply),
            None => reply(None),
        }
    }
}

impl<R: Replica> Parts<R> {
    fn leads(&self) -> bool {
        self.lessor.leads_in(Term(self.replica.term()))
    }
}

fn answer(reply: CallReply, ttl: i64) {
    reply(Some(LeaseAnswer { ttl }.encode_to_vec().into()));
}

/// Renews while committed entries wait to be applied. Where it gives no response, the caller asks again.
fn renew_ahead<R: Replica>(parts: Arc<Parts<R>>, id: i64, settled: Option<u64>, reply: CallReply) {
    match parts.lessor.renew_ahead(id, settled.unwrap_or(0)) {
        Some(Renewal::Renewed { ttl }) => answer(reply, ttl),
        Some(Renewal::Unsettled { granted, seen }) if settled.is_none() => {
            let op = clear_checkpoint(id, granted.0);
            // The backlog shows whether it was committed.
            (parts.replica).propose(Command::from(op).encode_to_vec().into(), Box::new(drop));
            let again = Arc::clone(&parts);
            let committed: Reply<()> = Box::new(move |done| match done {
                Ok(()) => renew_ahead(again, id, Some(seen), reply),
                Err(_) => reply(None),
            });
            parts.replica.preview_barrier(true, committed);
        }
        _ => reply(None),
    }
}

/// As [`Lessor::renew`] says: where an entry may be under way that ends the lease, one that clears its checkpoint is
/// committed first.
fn renew<R: Replica>(parts: Arc<Parts<R>>, id: i64, settled: u64, reply: CallReply) {
    match parts.lessor.renew(id, settled) {
        Renewal::Renewed { ttl } => answer(reply, ttl),
        Renewal::NotFound => answer(reply, 0),
        Renewal::NotLeading => reply(None),
        Renewal::Unsettled { granted, seen } => {
            let op = clear_checkpoint(id, granted.0);
            let payload = Command::from(op).encode_to_vec().into();
            let again = Arc::clone(&parts);
            parts.replica.propose(
                payload,
                Box::new(move |done| match done {
                    Ok(_) if again.leads() => renew(again, id, seen, reply),
                    _ => reply(None),
                }),
            );
        }
    }
}
