//! Three members with real state machines: whichever a client asks, the leader does it, and once.
#![expect(
    clippy::unwrap_used,
    reason = "a failed expectation of a test harness is a failed test"
)]

use std::sync::Arc;

use flotilla_engine::memory::MemoryEngine;
use flotilla_etcd::api::Replica;
use flotilla_etcd::pb::command::{Command, LeaseGrant, command::Op};
use flotilla_etcd::pb::etcdserverpb::PutRequest;
use flotilla_etcd::pb::peer::lease_call;
use flotilla_keyspace::lease::{LeaseCalls, Lessor, decode_answer, encode_call};
use flotilla_keyspace::mvcc::{
    self, CommandOutput, CommandResult, EventSink, KvOptions, KvStateMachine, RevisionEvents,
    Sinks, Store,
};
use flotilla_node::GroupReplica;
use multiraft::forward::{ForwardLimits, Forwarding, Outcomes};
use multiraft::testing::{Cluster, Packet, capture, open_group};
use multiraft::{HostError, HostOptions};
use prost::Message as _;
use raft_log::{GroupId, NodeId};
use raft_node::core::Config;

const GROUP: GroupId = GroupId(1);
const MEMBERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
const SECOND: u64 = 100;

struct NoWatchers;

impl EventSink for NoWatchers {
    fn publish(&self, _: &[Arc<RevisionEvents>]) {}
    fn compacted(&self, _: i64) {}
}

struct Node {
    member: GroupReplica,
    lessor: Arc<Lessor>,
    store: Arc<Store>,
}

fn start(cluster: &mut Cluster<KvStateMachine>, id: NodeId) -> Node {
    let config = Config {
        id,
        group: GROUP,
        seed: id.0,
        ..Config::default()
    };
    let lessor = Arc::new(Lessor::new());
    let sinks = Sinks {
        events: Arc::new(NoWatchers),
        leases: lessor.clone(),
    };
    let engine = Arc::new(MemoryEngine::new());
    let (mut machine, store) = KvStateMachine::open(
        flotilla_etcd::pb::command::KeyspaceKind::Etcd,
        engine,
        KvOptions::default(),
        sinks,
    )
    .unwrap();
    let outcomes = Arc::new(Outcomes::new(id, 1));
    machine.report_forwarded(Arc::clone(&outcomes));
    let log = cluster.open_log(id);
    let group = open_group(&log, &MEMBERS, config, 100, machine);
    let node = cluster.start(id, log, vec![group], HostOptions::default());
    let member = GroupReplica {
        handle: node.handle.clone(),
        group: GROUP,
    };
    node.core.forward(Forwarding {
        outcomes,
        stamp: mvcc::stamp,
        calls: Arc::new(LeaseCalls::new(GROUP, member.clone(), lessor.clone())),
        limits: ForwardLimits::new(100),
    });
    Node {
        member,
        lessor,
        store,
    }
}

struct World {
    nodes: [Node; 3],
    cluster: Cluster<KvStateMachine>,
}

impl World {
    /// Three members, one of which leads, and whose place in the list comes with it.
    fn new() -> (Self, usize) {
        let mut cluster = Cluster::default();
        let nodes = MEMBERS.map(|id| start(&mut cluster, id));
        let mut world = Self { nodes, cluster };
        world.run(10 * SECOND, 1);
        let leader = world.nodes[0].member.status().leader.unwrap();
        let at = MEMBERS.iter().position(|id| *id == leader).unwrap();
        (world, at)
    }

    /// Lets time pass, with so many copies of each forwarded command on the wire.
    fn run(&mut self, ticks: u64, copies: usize) {
        self.cluster.run_with(ticks, |_, _, packet| match packet {
            Packet::Forward(..) => copies,
            _ => 1,
        });
    }

    fn propose(&mut self, at: usize, op: Op, copies: usize) -> CommandOutput {
        let (reply, heard) = capture();
        let payload = Command::from(op).encode_to_vec().into();
        self.nodes[at].member.propose(payload, reply);
        self.run(20, copies);
        heard.try_recv().expect("it is answered in time").unwrap()
    }

    fn call(&mut self, at: usize, op: lease_call::Op) -> Result<i64, HostError> {
        let (reply, heard) = capture();
        self.nodes[at].member.call_leader(encode_call(op), reply);
        self.run(60, 1);
        let answer = heard.try_recv().expect("it is answered in time")?;
        Ok(decode_answer(answer).expect("the leader encodes it"))
    }
}

fn put(key: &'static str, lease: i64) -> Op {
    Op::Put(PutRequest {
        key: key.into(),
        value: "v".into(),
        lease,
        ..PutRequest::default()
    })
}

#[test]
fn put_at_any_member_is_answered_there_and_applied_once_everywhere() {
    let (mut world, leader) = World::new();
    for at in 0..3 {
        let output = world.propose(at, put("a", 0), 3);
        let Ok(CommandResult::Put(answer)) = output else {
            panic!("{output:?}");
        };
        assert_eq!(answer.header.unwrap().revision, 2 + at as i64);
    }
    let hash = world.nodes[leader].store.state_hash().unwrap();
    for node in &world.nodes {
        assert_eq!(node.store.revision(), 4);
        assert_eq!(node.store.state_hash().unwrap(), hash);
    }
}

#[test]
fn error_of_the_state_machine_reaches_the_client_of_a_follower() {
    let (mut world, leader) = World::new();
    let output = world.propose((leader + 1) % 3, put("a", 9), 1);
    assert_eq!(output, Err(flotilla_keyspace::Error::LeaseNotFound));
}

#[test]
fn lease_calls_at_any_member_are_answered_by_the_lessor_that_counts() {
    let (mut world, leader) = World::new();
    let follower = (leader + 1) % 3;
    let (id, ttl) = (7, 60);
    let grant = Op::LeaseGrant(LeaseGrant { id, ttl });
    world.propose(follower, grant, 1).unwrap();
    world.run(2 * SECOND, 1);
    for at in 0..3 {
        let left = world.call(at, lease_call::Op::TimeToLive(id)).unwrap();
        assert!((50..60).contains(&left), "{left}");
        assert_eq!(world.call(at, lease_call::Op::TimeToLive(8)), Ok(-1));
        assert_eq!(world.call(at, lease_call::Op::KeepAlive(8)), Ok(0));
    }
    // Half of its time is over, and a checkpoint says so: the renewal commits that it is not.
    world.run(33 * SECOND, 1);
    assert!(
        world.nodes[follower]
            .store
            .lease(id)
            .unwrap()
            .remaining_ttl
            .is_some()
    );
    assert_eq!(world.call(follower, lease_call::Op::KeepAlive(id)), Ok(ttl));
    assert_eq!(
        world.nodes[follower].store.lease(id).unwrap().remaining_ttl,
        None
    );
    let (_, left) = world.nodes[leader].lessor.time_to_live(id).unwrap();
    assert!(left >= 58, "{left}");
    assert_eq!(world.nodes[follower].lessor.time_to_live(id), None);
}

#[test]
fn call_that_finds_no_leader_in_time_says_so() {
    let (mut world, leader) = World::new();
    let (reply, heard) = capture();
    let call = encode_call(lease_call::Op::KeepAlive(1));
    let member = world.nodes[(leader + 1) % 3].member.clone();
    member.call_leader(call, reply);
    world.run(8 * SECOND, 0);
    assert_eq!(heard.try_recv(), Ok(Err(HostError::Timeout)));
}
