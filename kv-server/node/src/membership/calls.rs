//! Calls of members to the leader, beside proposing: about leases and states, and to change the members.
//!
//! [`PeerCall`] has the fields of all these calls. A call with none of them is about ranges, and `Sharding` takes it.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{OnceLock, PoisonError, RwLock};

use bytes::Bytes;
use multiraft::forward::{CallReply, Calls};
use prost::Message;
use raft_log::{GroupId, NodeId};

use crate::keyspaces::replica::GroupReplica;
use crate::sharding::Sharding;
use flotilla_keyspace::lease::LeaseCalls;
use flotilla_local::membership::levels::Level;
use flotilla_proto::peer::{MemberCall, lease_call, member_call};

/// A call as it is read: about a lease or a state, a change of the members, or about a level.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct PeerCall {
    #[prost(oneof = "lease_call::Op", tags = "1, 2, 3, 4, 5")]
    lease: Option<lease_call::Op>,
    #[prost(uint64, tag = "16")]
    request: u64,
    #[prost(oneof = "member_call::Op", tags = "17, 18, 19")]
    change: Option<member_call::Op>,
    #[prost(uint32, tag = "20")]
    settle: u32,
    #[prost(uint64, tag = "32")]
    hand_over: u64,
    /// The nodes of Consul's client agents that have sent heartbeats.
    #[prost(string, repeated, tag = "55")]
    agents: Vec<String>,
}

#[cfg_attr(
    not(feature = "net"),
    expect(dead_code, reason = "only members with others need it")
)]
/// A call that the thread answers which follows the members.
pub(crate) enum MemberRequest {
    /// Change them.
    Change(MemberCall),
    /// Note that all of them have a level.
    Settle(Level),
}

/// Takes such calls.
pub(crate) type MemberCalls = Box<dyn Fn(MemberRequest, CallReply) + Send + Sync>;

/// Starts to transfer all leaderships of this member to another one.
pub(crate) type HandOver = Box<dyn Fn(NodeId) + Send + Sync>;

/// Answers calls.
pub(crate) struct NodeCalls {
    /// Of each keyspace.
    leases: RwLock<BTreeMap<GroupId, LeaseCalls<GroupReplica>>>,
    members: MemberCalls,
    hand_over: HandOver,
    /// There once the host runs.
    sharding: OnceLock<Sharding>,
}

impl NodeCalls {
    pub(crate) fn new(members: MemberCalls, hand_over: HandOver) -> Self {
        Self {
            leases: RwLock::default(),
            members,
            hand_over,
            sharding: OnceLock::new(),
        }
    }

    /// Lets the leaders of ranges be asked.
    pub(crate) fn serve(&self, sharding: Sharding) {
        // A host is started once.
        let _ = self.sharding.set(sharding);
    }

    /// Lets the leases of a keyspace be renewed here.
    pub(crate) fn add(&self, group: GroupId, leases: LeaseCalls<GroupReplica>) {
        let mut all = self.leases.write().unwrap_or_else(PoisonError::into_inner);
        all.insert(group, leases);
    }
}

impl fmt::Debug for NodeCalls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeCalls").finish_non_exhaustive()
    }
}

impl Calls for NodeCalls {
    fn call(&self, group: GroupId, payload: Bytes, reply: CallReply) {
        let Ok(call) = PeerCall::decode(payload.clone()) else {
            return reply(None);
        };
        if let op @ Some(_) = call.change {
            let request = call.request;
            let call = MemberCall { request, op };
            return (self.members)(MemberRequest::Change(call), reply);
        }
        if call.settle > 0 {
            return (self.members)(MemberRequest::Settle(Level(call.settle)), reply);
        }
        if call.hand_over != 0 {
            (self.hand_over)(NodeId(call.hand_over));
            return reply(Some(Bytes::new()));
        }
        if call.lease.is_none() && call.agents.is_empty() {
            return match self.sharding.get() {
                Some(sharding) => sharding.call(group, payload, reply),
                None => reply(None),
            };
        }
        let leases = self.leases.read().unwrap_or_else(PoisonError::into_inner);
        match (leases.get(&group), call.lease) {
            (Some(leases), Some(op)) => leases.answer(op, reply),
            (Some(leases), None) => leases.renew_agents(call.agents, reply),
            (None, _) => reply(None),
        }
    }
}

#[cfg(test)]
mod tests {
    use flotilla_proto::peer::{
        AddMember, LeaseCall, LevelCall, SendState, StateHash, StateVerdict,
        lease_call::Op as LeaseOp, member_call::Op as MemberOp,
    };

    use super::*;

    /// Each call as its asker writes it. One that is added to the protocol has to be added here, and to [`PeerCall`].
    #[test]
    fn all_calls_are_read() {
        let lease_calls = [
            LeaseOp::KeepAlive(1),
            LeaseOp::TimeToLive(2),
            LeaseOp::StateHash(StateHash::default()),
            LeaseOp::SendState(SendState::default()),
            LeaseOp::StateVerdict(StateVerdict::default()),
        ];
        for (at, op) in lease_calls.into_iter().enumerate() {
            let expected = match op {
                LeaseOp::KeepAlive(_) => 0,
                LeaseOp::TimeToLive(_) => 1,
                LeaseOp::StateHash(_) => 2,
                LeaseOp::SendState(_) => 3,
                LeaseOp::StateVerdict(_) => 4,
            };
            assert_eq!(at, expected);
            let lease = Some(op);
            let sent = LeaseCall { op: lease }.encode_to_vec();
            let read = PeerCall::decode(&sent[..]).unwrap();
            assert_eq!((read.lease, read.change), (lease, None));
        }
        let changes = [
            MemberOp::Add(AddMember::default()),
            MemberOp::Remove(1),
            MemberOp::Promote(2),
        ];
        for (at, op) in changes.into_iter().enumerate() {
            let expected = match op {
                MemberOp::Add(_) => 0,
                MemberOp::Remove(_) => 1,
                MemberOp::Promote(_) => 2,
            };
            assert_eq!(at, expected);
            let (request, op) = (7, Some(op));
            let sent = MemberCall {
                request,
                op: op.clone(),
            };
            let read = PeerCall::decode(&sent.encode_to_vec()[..]).unwrap();
            assert_eq!((read.request, read.change, read.lease), (7, op, None));
            assert_eq!(read.settle, 0);
        }
        let read = PeerCall::decode(&LevelCall { settle: 2 }.encode_to_vec()[..]).unwrap();
        assert_eq!((read.settle, read.change, read.lease), (2, None, None));
    }
}
