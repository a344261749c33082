//! Calls of members to the leader, beside proposing: about leases and states, and to change the members.
//!
//! On the wire a call is one message, [`PeerCall`]. `peer.proto` has its two halves as messages of their own, since an asker knows which
//! half it needs. Each call has a field number that the other half does not have: a number that is given twice does not compile here.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{OnceLock, PoisonError, RwLock};

use bytes::Bytes;
use multiraft::forward::{CallReply, Calls};
use prost::Message;
use raft_log::{GroupId, NodeId};

use super::levels::Level;
use super::ranged::{LockOp, PlacementOp, Ranges};
use super::replica::GroupReplica;
use flotilla_keyspace::lease::LeaseCalls;
use flotilla_proto::peer::{
    ChangesRead, MemberCall, check_call, lease_call, member_call, range_call,
};

/// A call as it is read: about a lease or a state, a change of the members, or about a level.
#[derive(Clone, PartialEq, Message)]
struct PeerCall {
    #[prost(oneof = "lease_call::Op", tags = "1, 2, 3, 4, 5")]
    lease: Option<lease_call::Op>,
    #[prost(uint64, tag = "16")]
    request: u64,
    #[prost(oneof = "member_call::Op", tags = "17, 18, 19")]
    change: Option<member_call::Op>,
    #[prost(uint32, tag = "20")]
    settle: u32,
    #[prost(oneof = "range_call::Op", tags = "21, 22, 23, 24, 25, 26, 27, 28")]
    range: Option<range_call::Op>,
    #[prost(uint64, tag = "30")]
    measure: u64,
    #[prost(uint64, tag = "32")]
    hand_over: u64,
    #[prost(oneof = "LockOp", tags = "33, 34, 35, 37, 38")]
    lock: Option<LockOp>,
    #[prost(oneof = "flotilla_proto::peer::database_call::Op", tags = "40, 41, 42")]
    database: Option<flotilla_proto::peer::database_call::Op>,
    #[prost(message, optional, tag = "50")]
    changes: Option<ChangesRead>,
    #[prost(oneof = "flotilla_proto::backup::peer_call::Op", tags = "60, 61")]
    backup: Option<flotilla_proto::backup::peer_call::Op>,
    #[prost(uint64, tag = "62")]
    advance: u64,
    /// The id of an upload; its calls also have the fields 111 to 115.
    #[prost(uint64, tag = "110")]
    upload: u64,
    #[prost(oneof = "PlacementOp", tags = "130, 131, 132")]
    placement: Option<PlacementOp>,
    #[prost(oneof = "check_call::Op", tags = "51, 52, 53")]
    check: Option<check_call::Op>,
    /// The nodes of Consul's client agents that have sent heartbeats.
    #[prost(string, repeated, tag = "55")]
    agents: Vec<String>,
}

#[cfg_attr(
    not(feature = "net"),
    expect(dead_code, reason = "only members with others need it")
)]
/// A call that the thread answers which follows the members.
pub(super) enum MemberRequest {
    /// Change them.
    Change(MemberCall),
    /// Note that all of them have a level.
    Settle(Level),
}

/// Takes such calls.
pub(super) type MemberCalls = Box<dyn Fn(MemberRequest, CallReply) + Send + Sync>;

/// Starts to transfer all leaderships of this member to another one.
pub(super) type HandOver = Box<dyn Fn(NodeId) + Send + Sync>;

/// Answers calls.
pub(super) struct NodeCalls {
    /// Of each keyspace.
    leases: RwLock<BTreeMap<GroupId, LeaseCalls<GroupReplica>>>,
    members: MemberCalls,
    hand_over: HandOver,
    /// There once the host runs.
    ranges: OnceLock<Ranges>,
}

impl NodeCalls {
    pub(super) fn new(members: MemberCalls, hand_over: HandOver) -> Self {
        Self {
            leases: RwLock::default(),
            members,
            hand_over,
            ranges: OnceLock::new(),
        }
    }

    /// Lets the leaders of ranges be asked.
    pub(super) fn serve(&self, ranges: Ranges) {
        // A host is started once.
        let _ = self.ranges.set(ranges);
    }

    /// Lets the leases of a keyspace be renewed here.
    pub(super) fn add(&self, group: GroupId, leases: LeaseCalls<GroupReplica>) {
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
        if call.range.is_some()
            || call.backup.is_some()
            || call.advance != 0
            || call.upload != 0
            || call.placement.is_some()
            || call.database.is_some()
            || call.changes.is_some()
            || call.check.is_some()
            || call.lock.is_some()
            || call.measure != 0
        {
            return match self.ranges.get() {
                Some(ranges) => ranges.call(group, payload, reply),
                None => reply(None),
            };
        }
        let leases = self.leases.read().unwrap_or_else(PoisonError::into_inner);
        match (leases.get(&group), call.lease) {
            (Some(leases), Some(op)) => leases.answer(op, reply),
            (Some(leases), None) if !call.agents.is_empty() => {
                leases.renew_agents(call.agents, reply)
            }
            _ => reply(None),
        }
    }
}

#[cfg(test)]
mod tests {
    use flotilla_proto::peer::{
        AddMember, ChangesCall, CheckCall, LeaseCall, LevelCall, RangeCall, RangePart,
        RangeQuestion, RangeRead, SendState, StateHash, StateVerdict, lease_call::Op as LeaseOp,
        member_call::Op as MemberOp, range_call::Op as RangeOp,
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
        let read = Some(ChangesRead::default());
        let sent = ChangesCall { read, range: 9 }.encode_to_vec();
        assert!(PeerCall::decode(&sent[..]).unwrap().changes.is_some());
        for op in [
            check_call::Op::Hash(1),
            check_call::Op::SendState(SendState::default()),
            check_call::Op::Compare(true),
        ] {
            let op = Some(op);
            let sent = CheckCall { op, range: 9 }.encode_to_vec();
            assert_eq!(PeerCall::decode(&sent[..]).unwrap().check, op);
        }
        let part = RangePart::default;
        let range_calls = [
            RangeOp::Draw(1),
            RangeOp::Read(RangeRead::default()),
            RangeOp::Take(part()),
            RangeOp::Close(part()),
            RangeOp::Ask(RangeQuestion::default()),
            RangeOp::Split("k".into()),
            RangeOp::Lead(1),
            RangeOp::Report(0),
        ];
        for (at, op) in range_calls.into_iter().enumerate() {
            let expected = match op {
                RangeOp::Draw(_) => 0,
                RangeOp::Read(_) => 1,
                RangeOp::Take(_) => 2,
                RangeOp::Close(_) => 3,
                RangeOp::Ask(_) => 4,
                RangeOp::Split(_) => 5,
                RangeOp::Lead(_) => 6,
                RangeOp::Report(_) => 7,
            };
            assert_eq!(at, expected);
            let range = Some(op);
            let sent = RangeCall {
                op: range.clone(),
                range: 9,
            }
            .encode_to_vec();
            let read = PeerCall::decode(&sent[..]).unwrap();
            assert_eq!((read.range, read.change, read.lease), (range, None, None));
        }
    }
}
