//! A member that applies commands where they are proposed, on a store in memory; and the faults that a test may have of it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use multiraft::{GroupStatus, HostError, Reply};
use prost::Message;
use raft_log::{Index, NodeId};
use raft_node::core::Membership;
use raft_node::{EntryKind, TickContext};

use super::{ApiOptions, EtcdApi, LocalKeyspace, LocalState, Replica, ScanPool};
use crate::pb::command::{MemberChange, PublishMember, SetAlarm, command::Op};
use crate::pb::etcdserverpb as pb;
use crate::watch::testing::{Keyspace, TERM};
use flotilla_keyspace::mvcc::CommandOutput;
use flotilla_keyspace::testing::FakeCluster;
use flotilla_keyspace::watch::WatchHub;

/// Member 7 of a group that knows member 8, too.
pub(crate) struct Member {
    pub(crate) keyspace: Keyspace,
    state: LocalState,
    /// Proposals of the lessor; applied before the next one of a client.
    queue: Mutex<Vec<Bytes>>,
    pub(crate) no_leader: AtomicBool,
    pub(crate) cluster: Arc<FakeCluster>,
    /// It does not vote.
    pub(crate) learns: AtomicBool,
    /// Member 8 leads.
    pub(crate) follows: AtomicBool,
    /// The calls to that one, and its answer.
    pub(crate) calls: Mutex<Vec<Bytes>>,
    pub(crate) leader_answers: Mutex<Option<Bytes>>,
    /// Answers each proposal with this instead of applying it.
    pub(crate) refuse: Mutex<Option<HostError>>,
    /// Swallows proposals: they are never answered.
    pub(crate) mute: AtomicBool,
    pub(crate) swallowed: Mutex<Vec<Reply<CommandOutput>>>,
}

impl Member {
    /// It leads, and counts leases.
    pub(crate) fn new(hub: WatchHub) -> Arc<Self> {
        let keyspace = Keyspace::new(hub);
        let state = LocalState {
            store: Arc::clone(&keyspace.store),
            members: Arc::clone(&keyspace.store),
            lessor: Arc::clone(&keyspace.lessor),
            events: Arc::clone(&keyspace.hub),
        };
        let cluster = Arc::new(FakeCluster {
            member: Some(pb::Member {
                id: 7,
                name: "default".to_owned(),
                ..Default::default()
            }),
            store: Some(Arc::clone(&keyspace.store)),
            ..FakeCluster::default()
        });
        (keyspace.store).limit_space(Arc::<FakeCluster>::downgrade(&cluster));
        let member = Self {
            keyspace,
            state,
            queue: Mutex::default(),
            no_leader: AtomicBool::default(),
            cluster,
            learns: AtomicBool::default(),
            follows: AtomicBool::default(),
            calls: Mutex::default(),
            leader_answers: Mutex::default(),
            refuse: Mutex::default(),
            mute: AtomicBool::default(),
            swallowed: Mutex::default(),
        };
        // With the first entry of its term.
        (member.keyspace).apply_entry(EntryKind::Normal, Bytes::new(), None);
        member.tick(1);
        Arc::new(member)
    }

    /// Lets a tick pass.
    pub(crate) fn tick(&self, tick: u64) {
        let follows = self.follows.load(Ordering::SeqCst);
        let leads = !self.no_leader.load(Ordering::SeqCst) && !follows;
        let leading = leads.then_some(TERM);
        let mut queue = self.queue.lock().unwrap();
        self.keyspace
            .tick(TickContext { tick, leading }, &mut queue);
    }

    /// Lets ticks pass as the host makes them, with what the lessor proposes still under way.
    pub(crate) fn ticks(&self, range: std::ops::Range<u64>) {
        range.step_by(10).for_each(|tick| self.tick(tick));
    }

    /// Raises or clears the alarm about its data.
    pub(crate) fn set_corrupt(&self, is_raised: bool) {
        use pb::alarm_request::AlarmAction::{Activate, Deactivate};
        let action = if is_raised { Activate } else { Deactivate };
        let request = pb::AlarmRequest {
            action: action.into(),
            member_id: 7,
            alarm: pb::AlarmType::Corrupt.into(),
        };
        self.keyspace.apply([Op::SetAlarm(SetAlarm {
            request: Some(request),
            automatic: false,
        })]);
    }

    /// Adds it to the members as one that will vote.
    pub(crate) fn join(&self) {
        let membership = Membership {
            voters: vec![NodeId(8)],
            learners: vec![NodeId(7)],
            ..Membership::default()
        };
        let added = PublishMember {
            id: 7,
            joins_as_voter: true,
            ..PublishMember::default()
        };
        let context = MemberChange {
            added: vec![added],
            ..MemberChange::default()
        };
        // As a group has it whose members change: the next version of the record, and the context behind it.
        let mut payload = membership.encode().to_vec();
        payload[0] += 1;
        payload.extend(context.encode_to_vec());
        let kind = EntryKind::Config;
        (self.keyspace).apply_entry(kind, payload.into(), Some(&membership));
    }
}

impl Replica for Member {
    fn propose(&self, payload: Bytes, reply: Reply<CommandOutput>) {
        if self.mute.load(Ordering::SeqCst) {
            return self.swallowed.lock().unwrap().push(reply);
        }
        if let Some(error) = self.refuse.lock().unwrap().clone() {
            return reply(Err(error));
        }
        for earlier in self.queue.lock().unwrap().drain(..) {
            let done = self.keyspace.run(earlier);
            done.expect("the lessor's commands succeed");
        }
        reply(Ok(self.keyspace.run(payload)));
    }

    fn read_barrier(&self, done: Reply<()>) {
        let lost = self.no_leader.load(Ordering::SeqCst);
        done(if lost {
            Err(HostError::NotLeader(None))
        } else {
            Ok(())
        });
    }

    fn read_now(&self) -> bool {
        false
    }

    fn call_leader(&self, payload: Bytes, reply: Reply<Bytes>) {
        let answer = self.leader_answers.lock().unwrap().clone();
        self.calls.lock().unwrap().push(payload);
        reply(answer.ok_or(HostError::Timeout));
    }

    fn learns(&self) -> bool {
        self.learns.load(Ordering::SeqCst)
    }

    fn preview_barrier(&self, _: bool, done: Reply<()>) {
        self.read_barrier(done);
    }

    fn hand_over(&self, _: NodeId) {}

    fn last_contact(&self) -> Duration {
        Duration::ZERO
    }

    /// With an entry that is committed and not applied, and one that is neither.
    fn status(&self) -> GroupStatus {
        let lost = self.no_leader.load(Ordering::SeqCst);
        let leader = match self.follows.load(Ordering::SeqCst) {
            true => NodeId(8),
            false => NodeId(7),
        };
        let applied = self.keyspace.applied();
        GroupStatus {
            node: NodeId(7),
            term: TERM,
            leader: (!lost).then_some(leader),
            voters: vec![NodeId(7)],
            leader_changes: 3,
            last_index: Index(applied.0 + 2),
            commit: Index(applied.0 + 1),
            applied,
            ..Default::default()
        }
    }
}

/// An api whose first write is revision 2, and the member behind it.
pub(crate) fn api() -> (Arc<EtcdApi>, Arc<Member>) {
    api_with(1_000)
}

/// The same, with an election timeout of the test's.
pub(crate) fn api_with(election_ms: u64) -> (Arc<EtcdApi>, Arc<Member>) {
    let member = Member::new(WatchHub::new());
    let api = api_of(&member, election_ms);
    (Arc::new(api), member)
}

/// The api of a member.
pub(crate) fn api_of(member: &Arc<Member>, election_ms: u64) -> EtcdApi {
    let mut options = ApiOptions::new(5, 7);
    options.election_ms = election_ms;
    let scans = Arc::new(ScanPool::start("flotilla-scan", 1, 4).expect("threads can be started"));
    let keyspace = LocalKeyspace::new(member.clone(), NodeId(7), member.state.clone(), scans);
    EtcdApi::new(keyspace, member.cluster.clone(), options)
}
