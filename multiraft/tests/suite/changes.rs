//! Membership changes through a host's handle: what its caller hears, and what becomes of the members.
#![expect(
    clippy::unwrap_used,
    reason = "a failed expectation of a test harness is a failed test"
)]

use std::sync::mpsc::Receiver;

use bytes::Bytes;
use multiraft::testing::{Cluster, capture, open_group};
use multiraft::{HostError, HostOptions};
use raft_log::vfs::sim::CrashKind;
use raft_log::{GroupId, Incarnation, NodeId, Record, Space, WriteBatch};
use raft_node::core::{Change, ChangeError, ChangeStep, Config, Membership};
use raft_node::driver::bootstrap;
use raft_node::{Applied, ApplyError, Entry, EntryKind, Index, StateMachine, TickContext};

const GROUP: GroupId = GroupId(1);
const ONE: NodeId = NodeId(1);
const TWO: NodeId = NodeId(2);
const THREE: NodeId = NodeId(3);

/// Remembers the contexts of changes.
#[derive(Default)]
struct Contexts {
    applied: Applied,
    seen: Vec<Bytes>,
}

impl StateMachine for Contexts {
    /// The index of the entry, and how many contexts there are.
    type Output = (Index, usize);

    fn applied(&self) -> Applied {
        self.applied.clone()
    }

    fn durable_index(&self) -> Index {
        self.applied.index
    }

    fn request_persist(&mut self) {}

    fn apply(
        &mut self,
        entries: &[Entry],
        membership: Option<&Membership>,
        outputs: &mut Vec<(Index, usize)>,
    ) -> Result<(), ApplyError> {
        for entry in entries {
            (self.applied.index, self.applied.term) = (entry.index, entry.term);
            if entry.kind == EntryKind::Config {
                let context = Membership::context(&entry.payload).unwrap();
                self.seen.extend((!context.is_empty()).then_some(context));
                let membership = membership.unwrap().clone();
                self.applied.membership = Some((entry.index, membership));
            }
            outputs.push((entry.index, self.seen.len()));
        }
        Ok(())
    }

    fn tick(&mut self, _: TickContext, _: &mut Vec<Bytes>) {}

    fn next_deadline(&self) -> Option<u64> {
        None
    }
}

type World = Cluster<Contexts>;
type Heard = Receiver<Result<(Index, usize), HostError>>;

/// The initial voters, and other members that know of them and wait to be added.
fn cluster(voters: &[NodeId], waiting: &[NodeId]) -> World {
    let mut world = World::default();
    let membership = Membership::of_voters(voters.iter().copied());
    for id in voters.iter().chain(waiting) {
        bootstrap(&world.open_log(*id), GROUP, 1, &membership).unwrap();
        start(&mut world, *id);
    }
    world
}

/// Starts a member whose log already has the group.
fn start(world: &mut World, id: NodeId) {
    let log = world.open_log(id);
    let config = Config {
        id,
        group: GROUP,
        seed: id.0,
        ..Config::default()
    };
    let group = open_group(&log, &[id], config, 1_000, Contexts::default());
    world.start(id, log, vec![group], HostOptions::default());
}

fn lose_power(world: &mut World, id: NodeId) {
    world.disk(id).crash(CrashKind::Power);
    start(world, id);
}

fn is_guarded(world: &World, id: NodeId) -> bool {
    world[id].handle.status(GROUP).unwrap().guarded
}

fn elect(world: &mut World) -> NodeId {
    let leader = (0..1_000).find_map(|_| {
        world.run(1);
        world.leader(GROUP)
    });
    leader.expect("a member leads")
}

fn change(world: &World, at: NodeId, steps: &[ChangeStep], context: &'static str) -> Heard {
    let (reply, heard) = capture();
    let change = Change {
        steps: steps.to_vec(),
        context: context.into(),
    };
    world[at].handle.change(GROUP, change, reply);
    heard
}

fn matched(world: &mut World, at: NodeId) -> Vec<(NodeId, Index)> {
    let (reply, heard) = capture();
    world[at].handle.matched(GROUP, reply);
    world.run(1);
    heard.try_recv().unwrap().unwrap()
}

fn members(world: &World, at: NodeId) -> (Vec<NodeId>, Vec<NodeId>) {
    let status = world[at].handle.status(GROUP).unwrap();
    (status.voters, status.learners)
}

fn take(heard: &Heard) -> Option<Result<(Index, usize), HostError>> {
    let first = heard.try_recv().ok();
    assert!(heard.try_recv().is_err(), "a caller hears once");
    first
}

#[test]
fn one_member_grows_to_three_in_one_joint_change() {
    let mut world = cluster(&[ONE], &[TWO, THREE]);
    assert_eq!(elect(&mut world), ONE);
    let steps = [ChangeStep::AddVoter(TWO), ChangeStep::AddVoter(THREE)];
    let heard = change(&world, ONE, &steps, "where they are");
    let second = change(&world, ONE, &[ChangeStep::Remove(TWO)], "");
    world.run(20);
    let (entered, contexts) = take(&heard).unwrap().unwrap();
    assert_eq!(contexts, 1, "applied when its caller hears");
    assert_eq!(
        take(&second),
        Some(Err(HostError::Change(ChangeError::InProgress(entered))))
    );
    for id in [ONE, TWO, THREE] {
        assert_eq!(members(&world, id), (vec![ONE, TWO, THREE], vec![]));
    }
    // The former sole voter needs the others from now on.
    assert!(!world[ONE].handle.read_now(GROUP));
}

#[test]
fn learner_is_added_promoted_and_removed() {
    let mut world = cluster(&[ONE], &[TWO]);
    elect(&mut world);
    let promote = [ChangeStep::Promote(TWO)];
    let early = change(&world, ONE, &promote, "");
    let added = change(&world, ONE, &[ChangeStep::AddLearner(TWO)], "");
    world.run(20);
    let not_member = HostError::Change(ChangeError::NotMember(TWO));
    assert_eq!(take(&early), Some(Err(not_member)));
    assert!(take(&added).unwrap().is_ok());
    assert_eq!(members(&world, TWO), (vec![ONE], vec![TWO]));
    assert!(world[TWO].handle.learns(GROUP));
    assert_eq!(matched(&mut world, ONE).len(), 2);
    assert_eq!(matched(&mut world, TWO), []);
    let promoted = change(&world, ONE, &promote, "");
    world.run(20);
    assert!(!world[TWO].handle.learns(GROUP));
    assert!(take(&promoted).unwrap().is_ok());
    assert_eq!(members(&world, TWO), (vec![ONE, TWO], vec![]));
    let removed = change(&world, ONE, &[ChangeStep::Remove(TWO)], "");
    world.run(20);
    assert!(take(&removed).unwrap().is_ok());
    assert_eq!(members(&world, ONE), (vec![ONE], vec![]));
    assert!(world[ONE].handle.read_now(GROUP));
}

#[test]
fn leader_removes_itself_and_its_caller_hears_of_it() {
    let all = [ONE, TWO, THREE];
    let mut world = cluster(&all, &[]);
    let leader = elect(&mut world);
    let heard = change(&world, leader, &[ChangeStep::Remove(leader)], "");
    world.run(20);
    assert!(take(&heard).unwrap().is_ok());
    let heir = elect(&mut world);
    assert_ne!(heir, leader);
    assert_eq!(members(&world, heir).0.len(), 2);
}

#[test]
fn follower_refuses_and_names_the_leader() {
    let mut world = cluster(&[ONE, TWO, THREE], &[]);
    let leader = elect(&mut world);
    world.run(5);
    let follower = [ONE, TWO].into_iter().find(|id| *id != leader).unwrap();
    let heard = change(&world, follower, &[ChangeStep::Remove(THREE)], "");
    world.run(1);
    let expected = HostError::NotLeader(Some(leader));
    assert_eq!(take(&heard), Some(Err(expected)));
}

#[test]
fn change_of_a_leader_that_is_cut_off_has_an_unknown_outcome() {
    let mut world = cluster(&[ONE, TWO, THREE], &[]);
    let leader = elect(&mut world);
    world.cut = vec![leader];
    let heard = change(&world, leader, &[ChangeStep::Remove(leader)], "");
    world.run(1_000);
    world.cut.clear();
    world.run(1_000);
    assert_eq!(take(&heard), Some(Err(HostError::OutcomeUnknown)));
    let now = elect(&mut world);
    assert_eq!(members(&world, now).0, [ONE, TWO, THREE]);
}

#[test]
fn stopped_host_or_a_full_disk_or_an_unknown_group_refuses() {
    let mut world = cluster(&[ONE], &[]);
    elect(&mut world);
    let steps = vec![ChangeStep::AddLearner(TWO)];
    let add = |world: &World| take(&change(world, ONE, &steps, ""));
    let (reply, heard) = capture();
    let (steps, context) = (steps.clone(), Bytes::new());
    let handle = world[ONE].handle.clone();
    handle.change(GroupId(9), Change { steps, context }, reply);
    assert_eq!(take(&heard), Some(Err(HostError::NoGroup)));

    world.disk(ONE).set_capacity(Some(0));
    handle.propose(GROUP, Bytes::from(vec![1; 2 << 20]), Box::new(|_| {}));
    world.run(300);
    assert_eq!(world[ONE].log.space(), Space::Full);
    assert_eq!(add(&world), Some(Err(HostError::NoSpace)));

    handle.stop();
    assert_eq!(add(&world), Some(Err(HostError::Stopped)));
}

/// Two voters of which one is guarded cannot elect. So the word on which a learner is promoted has to outlast a crash.
#[test]
fn learner_that_calls_itself_unguarded_votes_after_a_power_loss() {
    for sync_every in 0..5 {
        let mut world = cluster(&[ONE], &[TWO]);
        let (number, guarded) = (1, true);
        let mut batch = WriteBatch::new();
        batch.push(GROUP, Record::Incarnation(Incarnation { number, guarded }));
        world[TWO].log.write(batch).unwrap();
        lose_power(&mut world, TWO);
        elect(&mut world);
        world.sync_every = sync_every;
        change(&world, ONE, &[ChangeStep::AddLearner(TWO)], "");
        assert!(is_guarded(&world, TWO));
        while is_guarded(&world, TWO) {
            assert!(world.now < 1_000, "the guard does not end");
            world.run(1);
        }
        lose_power(&mut world, TWO);
        world.cut.push(TWO);
        change(&world, ONE, &[ChangeStep::Promote(TWO)], "");
        world.run(500);
        world.cut.clear();
        elect(&mut world);
        world.run(100);
        assert_eq!(members(&world, TWO), (vec![ONE, TWO], vec![]));
    }
}

/// A member that is let go earlier takes the majority of the old voters along.
#[test]
fn voter_that_leaves_is_counted_on_until_the_others_can_go_on_without_it() {
    let mut world = cluster(&[ONE, TWO], &[]);
    let leader = elect(&mut world);
    let other = if leader == ONE { TWO } else { ONE };
    let counts_on = |world: &World, id| world[leader].handle.counts_on(GROUP, id);
    world.cut.push(other);
    change(&world, leader, &[ChangeStep::Remove(other)], "");
    world.run(5);
    assert_eq!(members(&world, leader).0, [leader]);
    assert!(counts_on(&world, other) && counts_on(&world, leader) && !counts_on(&world, THREE));
    world.cut.clear();
    world.sync_every = 3;
    while counts_on(&world, other) {
        assert!(world.now < 5_000, "the change does not end");
        world.run(1);
    }
    world.nodes.remove(&other);
    world.cut.push(other);
    lose_power(&mut world, leader);
    assert_eq!(elect(&mut world), leader);
}
