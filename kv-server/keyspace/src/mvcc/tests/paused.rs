//! Reads and renewals on real hosts while a large deletion is not applied.

use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use multiraft::forward::{ForwardLimits, Forwarding, Outcomes};
use multiraft::testing::{Cluster, capture, open_group};
use multiraft::{GroupStatus, HostError, HostHandle, HostOptions, Reply};
use raft_log::vfs::sim::{CrashKind, SimFs};
use raft_node::core::Config;

use super::large::{KEYS, TINY};
use super::*;
use crate::lease::{LeaseCalls, Lessor};
use crate::state::rig::{Queue, small_engine};
use crate::{LocalKeyspace, LocalState, Replica, ScanPool};

const GROUP: GroupId = GroupId(1);
const SECOND: u64 = 100;

#[derive(Clone)]
struct Handle(HostHandle<KvStateMachine>);

impl Replica for Handle {
    fn propose(&self, payload: Bytes, reply: Reply<CommandOutput>) {
        self.0.propose(GROUP, payload, reply);
    }

    fn read_barrier(&self, done: Reply<()>) {
        self.0.read_barrier(GROUP, done);
    }

    fn preview_barrier(&self, covers_proposals: bool, done: Reply<()>) {
        self.0.preview_barrier(GROUP, covers_proposals, done);
    }

    fn read_now(&self) -> bool {
        self.0.read_now(GROUP)
    }

    fn call_leader(&self, payload: Bytes, reply: Reply<Bytes>) {
        self.0.call_leader(GROUP, payload, reply);
    }

    fn hand_over(&self, to: NodeId) {
        self.0.transfer(GROUP, to);
    }

    fn learns(&self) -> bool {
        self.0.learns(GROUP)
    }

    fn last_contact(&self) -> Duration {
        Duration::ZERO
    }

    fn status(&self) -> GroupStatus {
        self.0.status(GROUP).unwrap()
    }
}

struct Member {
    keyspace: LocalKeyspace,
    store: Arc<Store>,
    /// The engine's disk.
    fs: SimFs,
    queue: Arc<Queue>,
    /// Its large commands make progress.
    works: bool,
}

#[derive(Default)]
struct World {
    cluster: Cluster<KvStateMachine>,
    members: BTreeMap<NodeId, Member>,
    /// The first leader is first.
    ids: Vec<NodeId>,
    boot: u64,
}

impl World {
    fn new(count: u64) -> Self {
        let mut world = Self {
            ids: (1..=count).map(NodeId).collect(),
            ..Self::default()
        };
        (0..world.ids.len()).for_each(|at| world.restart(at));
        world.run(3 * SECOND);
        let leader = world.cluster.leader(GROUP).unwrap();
        world.ids.sort_by_key(|id| *id != leader);
        (0..KEYS).for_each(|n| drop(world.propose(0, put(&format!("k{n}"), "v"))));
        world
            .members
            .values()
            .for_each(|one| one.store.engine().persist().unwrap());
        world
    }

    fn restart(&mut self, at: usize) {
        let id = self.ids[at];
        self.cluster.nodes.remove(&id);
        let fs = self
            .members
            .remove(&id)
            .map_or_else(|| SimFs::new(1), |old| old.fs);
        fs.crash(CrashKind::Process);
        self.boot += 1;
        let (lessor, queue) = (Arc::new(Lessor::new()), Arc::<Queue>::default());
        let sinks = Sinks {
            events: Arc::<Heard>::default(),
            leases: lessor.clone(),
        };
        let (mut machine, store) = LinearMachine::open(
            KeyspaceKind::Etcd,
            small_engine(&fs),
            KvOptions::default(),
            sinks,
        )
        .unwrap();
        let outcomes = Arc::new(Outcomes::new(id, self.boot));
        machine.report_forwarded(Arc::clone(&outcomes));
        machine.set_limits(TINY);
        machine.run_large_on(queue.clone());
        let config = Config {
            id,
            group: GROUP,
            seed: id.0,
            ..Config::default()
        };
        let (log, machine) = (
            self.cluster.open_log(id),
            KvStateMachine::Linear(Box::new(machine)),
        );
        let group = open_group(&log, &self.ids, config, 1_000, machine);
        let node = self
            .cluster
            .start(id, log, vec![group], HostOptions::default());
        let handle = Handle(node.handle.clone());
        node.core.forward(Forwarding {
            outcomes,
            stamp,
            calls: Arc::new(LeaseCalls::new(GROUP, handle.clone(), lessor.clone())),
            limits: ForwardLimits::new(SECOND),
        });
        let state = LocalState::unwatched(Arc::clone(&store), lessor);
        let keyspace = LocalKeyspace::new(
            Arc::new(handle),
            id,
            state,
            Arc::new(ScanPool::start("flotilla-scan", 1, 1).unwrap()),
        );
        self.members.insert(
            id,
            Member {
                keyspace,
                store,
                fs,
                queue,
                works: false,
            },
        );
    }

    fn at(&mut self, at: usize) -> &mut Member {
        self.members.get_mut(&self.ids[at]).unwrap()
    }

    fn run(&mut self, ticks: u64) {
        for _ in 0..ticks {
            self.cluster.run_with(1, |_, _, _| 1);
            let working = self.members.values().filter(|one| one.works);
            working.for_each(|one| one.queue.run_all());
        }
    }

    /// None if it takes more than a fifth of a second.
    fn soon<T>(&mut self, future: impl Future<Output = T>) -> Option<T> {
        let mut future = pin!(future);
        (0..SECOND / 5).find_map(|_| {
            self.run(1);
            match future
                .as_mut()
                .poll(&mut Context::from_waker(Waker::noop()))
            {
                Poll::Ready(output) => Some(output),
                Poll::Pending => None,
            }
        })
    }

    fn propose(
        &mut self,
        at: usize,
        op: Op,
    ) -> std::sync::mpsc::Receiver<Result<CommandOutput, HostError>> {
        let ((reply, output), payload) = (capture(), Command::from(op).encode_to_vec());
        self.cluster[self.ids[at]]
            .handle
            .propose(GROUP, payload.into(), reply);
        self.run(3);
        output
    }

    /// The number of keys, by a linearizable read.
    fn count(&mut self, at: usize) -> Option<Result<usize, Error>> {
        let keyspace = self.at(at).keyspace.clone();
        let fresh = self.soon(keyspace.fresh())?;
        Some(fresh.map(|()| self.at(at).store.range(&all()).unwrap().kvs.len()))
    }

    fn renew(&mut self, at: usize, id: i64) -> Option<i64> {
        let keyspace = self.at(at).keyspace.clone();
        self.soon(keyspace.renew_lease(id))?.unwrap()
    }

    fn grant(&mut self, id: i64, ttl: i64) {
        self.propose(0, Op::LeaseGrant(LeaseGrant { id, ttl }));
    }
}

#[test]
fn reads_skip_a_deletion_only_while_no_member_can_have_applied_it() {
    for case in ["applied", "applied and restarted", "applied and cut off"] {
        let mut world = World::new(3);
        let deleted = world.propose(1, delete("k", "l"));
        for at in [0, 1, 2, 0] {
            assert_eq!(world.count(at), Some(Ok(KEYS)), "{case}");
        }
        world.at(1).works = true;
        world.run(5);
        assert!(matches!(deleted.try_recv(), Ok(Ok(Ok(_)))));
        match case {
            "applied and restarted" => {
                world.restart(1);
                assert_eq!(world.at(1).store.range(&all()).unwrap().kvs.len(), KEYS);
            }
            "applied and cut off" => world.cluster.cut.extend([world.ids[1]]),
            _ => {}
        }
        assert_eq!([world.count(0), world.count(2)], [None, None], "{case}");
        world.at(0).works = true;
        assert_eq!(
            [world.count(0), world.count(2)],
            [Some(Ok(0)), None],
            "{case}"
        );
    }
}

#[test]
fn callers_wait_for_a_deletion_that_outlasts_their_timeout() {
    for at in 0..2 {
        let mut world = World::new(3);
        let outputs = [delete("k", "l"), put("later", "v")].map(|op| world.propose(at, op));
        world.run(15 * SECOND);
        assert_eq!(world.at(at).keyspace.large_writes(), 0..1);
        world.at(at).works = true;
        world.run(5);
        assert_eq!(world.at(at).keyspace.large_writes(), 1..1);
        for output in outputs {
            assert!(matches!(output.try_recv(), Ok(Ok(Ok(_)))));
        }
    }
}

#[test]
fn renewals_are_served_during_a_deletion_also_by_a_new_leader() {
    let mut world = World::new(3);
    world.grant(1, 10);
    world.run(7 * SECOND);
    assert!(world.at(0).store.lease(1).unwrap().remaining_ttl.is_some());
    world.grant(2, 4);
    world.propose(0, delete("k", "l"));
    world.run(SECOND);
    for at in 0..3 {
        assert_eq!(
            [world.renew(at, 1), world.renew(at, 2)],
            [Some(10), Some(4)]
        );
    }
    world.cluster.cut.extend([world.ids[0]]);
    assert_eq!(world.renew(0, 2), None, "it has no majority");
    world.run(5 * SECOND);
    for at in 1..3 {
        assert_eq!(
            [world.renew(at, 1), world.renew(at, 2)],
            [Some(10), Some(4)]
        );
    }
    (1..3).for_each(|at| world.at(at).works = true);
    for (seconds, leases) in [(4, 2), (6, 1), (2, 0)] {
        world.run(seconds * SECOND);
        assert_eq!(world.at(1).store.leases().len(), leases);
    }
}

#[test]
fn lease_that_a_faster_member_has_revoked_is_not_renewed() {
    let mut world = World::new(3);
    world.grant(1, 10);
    world.grant(2, 10);
    world.at(1).works = true;
    world.propose(1, delete("k", "l"));
    assert_eq!(world.renew(0, 1), Some(10));
    let revoked = world.propose(1, Op::LeaseRevoke(LeaseRevokeRequest { id: 1 }));
    world.run(SECOND / 5);
    assert!(matches!(revoked.try_recv(), Ok(Ok(Ok(_)))));
    for at in 0..3 {
        assert_eq!([world.renew(at, 1), world.renew(at, 2)], [None, Some(10)]);
    }
    world.at(0).works = true;
    world.run(5);
    assert_eq!(world.renew(2, 1), Some(0));
}

#[test]
fn single_node_without_space_rejects_a_new_deletion_for_good() {
    let mut world = World::new(1);
    world.at(0).works = true;
    world.at(0).fs.set_capacity(Some(1));
    let outputs = [delete("k", "l"), delete("k1", "")].map(|op| world.propose(0, op));
    assert_eq!(world.count(0), Some(Ok(KEYS)));
    world.run(4 * SECOND);
    let [large, small] = outputs.map(|output| output.try_recv().unwrap().unwrap());
    assert!(
        matches!(&large, Err(Error::Full(text)) if text.contains("free about 5 MiB")),
        "{large:?}"
    );
    small.unwrap();
    world.at(0).fs.set_capacity(None);
    world.restart(0);
    world.at(0).works = true;
    assert_eq!(world.count(0), Some(Ok(KEYS - 1)));
}

#[test]
fn single_node_without_space_for_an_earlier_deletion_fails_linearizable_reads() {
    let mut world = World::new(1);
    world.propose(0, delete("k", "l"));
    world.restart(0);
    world.at(0).works = true;
    world.at(0).fs.set_capacity(Some(1));
    assert_eq!(world.count(0), None);
    world.run(4 * SECOND);
    let error = world.count(0).unwrap().unwrap_err().to_string();
    assert!(error.contains("free about 5 MiB"), "{error}");
    let keyspace = world.at(0).keyspace.clone();
    assert_eq!(
        world
            .soon(keyspace.range(point("k1")))
            .unwrap()
            .unwrap()
            .count,
        1
    );
    assert_eq!(world.soon(keyspace.are_users_current()), Some(true));
    world.propose(0, Op::Auth(flotilla_proto::command::AuthCommand::default()));
    assert_eq!(world.soon(keyspace.are_users_current()), Some(false));
    world.at(0).fs.set_capacity(None);
    world.run(5 * SECOND);
    assert_eq!(world.count(0), Some(Ok(0)));
}

#[test]
fn deletions_of_all_keyspaces_together_must_fit_on_the_fullest_member() {
    let claims = Arc::<SpaceClaims>::default();
    let puts: Vec<_> = (0..120).map(|n| put(&format!("k{n:01000}"), "")).collect();
    let stores = [(); 2].map(|()| {
        let mut rig = Rig::of(KeyspaceKind::Etcd, Arc::default(), KvOptions::default());
        rig.store.share_space(&claims);
        rig.apply(&puts);
        rig.store
    });
    let all = delete("k", "l");
    assert!(!stores[0].admit(crate::mvcc::Demand::of(&all)).unwrap());
    claims.set_peers_free([(raft_log::NodeId(2), 0)].into());
    assert!(stores[0].admit(crate::mvcc::Demand::of(&all)).unwrap());
    let first = stores[0].claim_space(&all).unwrap();
    let refusal = stores[1].claim_space(&all).unwrap_err().to_string();
    assert!(
        refusal.contains("at another member") && refusal.contains("in parts"),
        "{refusal}"
    );
    drop(first);
    stores[1].claim_space(&all).unwrap();
}
