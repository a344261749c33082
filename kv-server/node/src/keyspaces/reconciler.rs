//! The thread that keeps the keyspaces beside the default one.
//!
//! The default keyspace's applied state says which there are, and every member but a store holds the groups of all of them, whether or
//! not it serves them. The thread registers those that this member is to serve, begins the groups of those that are
//! registered, says where they are served, and lets the members of the groups that are led here follow those of the
//! default one: one step at a time, learners first, and only after a look at the default keyspace that a majority
//! confirmed, since an older state names members that have gone and lacks those that came. The map of ranges is one of these groups;
//! the ranges themselves are kept by `ranged`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use multiraft::store_members::is_store;
use multiraft::{GroupStatus, HostError, HostHandle};
use prost::Message;
use raft_log::{GroupId, Log, NodeId};
use raft_node::core::{Change, ChangeStep};
use raft_node::driver::Group;
use tracing::{debug, info, warn};

use crate::keyspaces::keyspace::{Keyspace, NodeContext, Opened};
use crate::keyspaces::replica::GroupReplica;
use crate::keyspaces::rests;
use crate::keyspaces::view::NodeView;
use crate::membership::calls::NodeCalls;
use crate::sharding::Sharding;
use flotilla_keyspace::is_range;
use flotilla_keyspace::mvcc::{
    CommandOutput, KvStateMachine, MAP_NAME, Store, check_kind, group_of,
};
use flotilla_keyspace::{LocalKeyspace, ScanPool};
use flotilla_local::config::DATA_GROUP;
use flotilla_local::error::NodeError;
use flotilla_local::files::identity::IdentityError;
use flotilla_local::membership::bootstrap::GroupBootstrap;
use flotilla_local::membership::bootstrap::{cluster_of, registration};
use flotilla_local::membership::peers::PeerBook;
use flotilla_local::membership::roster::Roster;
use flotilla_proto::command::{Command, KeyspaceKind, PublishMember, command::Op};

/// The pause between two looks while something is to be tried again, or other members may change what is to be done.
const PAUSE: Duration = Duration::from_millis(500);

/// A keyspace that this member is to serve.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WantedKeyspace {
    /// Its name.
    pub name: String,
    /// Where clients are told that this member serves it.
    pub client_urls: Vec<String>,
}

/// A keyspace as a front end serves it. Cheap to clone.
#[derive(Clone)]
pub struct Front {
    /// Whether it is the default one, whose the members are.
    pub is_default: bool,
    /// The id of the cluster that clients see.
    pub cluster: u64,
    /// This member.
    pub member: u64,
    /// Watches, tokens and the read side.
    pub keyspace: Keyspace,
    /// Proposals and reads.
    pub replica: GroupReplica,
    /// The applied state.
    pub view: NodeView,
}

impl Front {
    /// The keyspace for a front end. `scans` runs its long reads.
    #[must_use]
    pub fn local(&self, scans: Arc<ScanPool>) -> LocalKeyspace {
        let (replica, state) = (Arc::new(self.replica.clone()), self.view.state.clone());
        let mut local = LocalKeyspace::new(replica, NodeId(self.member), state, scans);
        local.read_keys_with(Arc::clone(&self.keyspace.readers));
        local
    }
}

impl NodeContext {
    /// A keyspace beside the default one, whose state is `registry`.
    pub(crate) fn named_front(
        &self,
        name: &str,
        keyspace: Keyspace,
        registry: &Arc<Store>,
        handle: &HostHandle<KvStateMachine>,
    ) -> Front {
        Front {
            is_default: false,
            cluster: cluster_of(self.identity.cluster, name),
            member: self.member.0,
            replica: keyspace.replica(handle),
            view: self.view(&keyspace, registry, &self.peers),
            keyspace,
        }
    }
}

/// Begins to serve a keyspace, or says why it cannot.
pub type Serve = Box<dyn FnMut(&str, Front) -> Result<(), String> + Send>;

/// The groups beside the default one that run here.
#[derive(Clone, Default)]
pub(crate) struct Hosted(Arc<Mutex<BTreeMap<GroupId, Keyspace>>>);

impl Hosted {
    pub(crate) fn insert(&self, keyspace: Keyspace) {
        self.lock().insert(keyspace.group, keyspace);
    }

    pub(crate) fn get(&self, group: GroupId) -> Option<Keyspace> {
        self.lock().get(&group).cloned()
    }

    /// The state and the group of each Consul datacenter.
    pub(crate) fn datacenters(
        &self,
        handle: &HostHandle<KvStateMachine>,
    ) -> Vec<(Arc<Store>, GroupReplica)> {
        let all = self.lock();
        let datacenters = all.values().filter(|one| one.kind == KeyspaceKind::Consul);
        let parts = |one: &Keyspace| (Arc::clone(&one.store), one.replica(handle));
        datacenters.map(parts).collect()
    }

    /// The state of each keyspace.
    pub(crate) fn stores(&self) -> Vec<Arc<Store>> {
        let all = self.lock();
        all.values().map(|one| Arc::clone(&one.store)).collect()
    }

    /// The replica of each etcd or Consul keyspace in the `registry` that belongs on this member; `None` until it has started.
    pub(crate) fn replicas(
        &self,
        registry: &Store,
        member: NodeId,
        handle: &HostHandle<KvStateMachine>,
    ) -> Vec<Option<GroupReplica>> {
        let known = registry.keyspaces();
        let groups = known.values().map(group_of);
        let linear = groups.filter(|group| !is_range(*group) && belongs(member, *group));
        linear
            .map(|group| Some(self.get(group)?.replica(handle)))
            .collect()
    }

    /// Watches end.
    pub(crate) fn close(&self) {
        self.lock()
            .values()
            .for_each(|keyspace| keyspace.close_watches());
    }

    /// Nothing more is begun for them.
    pub(crate) fn stop(&self) {
        self.lock()
            .values()
            .for_each(|keyspace| keyspace.store.close());
    }

    /// No call leaves it half changed.
    fn lock(&self) -> MutexGuard<'_, BTreeMap<GroupId, Keyspace>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether a member is to be in a group beside the default one.
pub(crate) fn belongs(member: NodeId, group: GroupId) -> bool {
    is_range(group) || !is_store(member)
}

/// The groups beside the default one: those of the log, and those that are registered and not begun yet, which begin as the
/// record says.
pub(crate) fn other_groups(log: &Log, store: &Store) -> Vec<(GroupId, Option<GroupBootstrap>)> {
    let known = store.keyspaces();
    let there = log.groups();
    let new = known
        .values()
        .filter(|known| !there.contains(&group_of(known)));
    let new = new.map(|known| (group_of(known), Some(GroupBootstrap::of(known))));
    let others = there.iter().filter(|group| **group != DATA_GROUP);
    others.map(|group| (*group, None)).chain(new).collect()
}

/// The parts that the thread works with.
pub(crate) struct Parts {
    /// The cluster of the default keyspace.
    pub(crate) cluster: u64,
    pub(crate) context: Arc<NodeContext>,
    pub(crate) handle: HostHandle<KvStateMachine>,
    /// Of the default keyspace.
    pub(crate) store: Arc<Store>,
    pub(crate) peers: Arc<PeerBook>,
    pub(crate) calls: Arc<NodeCalls>,
    pub(crate) hosted: Hosted,
    pub(crate) sharding: Sharding,
}

/// News for the thread.
pub(crate) enum Event {
    /// This member is to serve another one.
    Wanted(KeyspaceKind, WantedKeyspace),
    /// Keyspaces or members have changed.
    Changed,
    /// Something that was asked for is done, or why it is not.
    Done(Task, Result<(), String>),
    /// The default keyspace's state is as new as a majority's.
    Confirmed(bool),
    /// This member is about to be removed, and that one stays.
    HandOver(NodeId),
    /// The ranges of this member cannot go on.
    Failed(String),
    Stop,
}

// A node that stops hears nothing.
impl super::requests::Requests for Sender<Event> {
    fn want_map(&self) {
        drop(self.send(Event::wanted_map()));
    }

    fn fail(&self, reason: String) {
        drop(self.send(Event::Failed(reason)));
    }
}

impl Event {
    /// The group of the map of ranges is to begin.
    pub(crate) fn wanted_map() -> Self {
        let wanted = WantedKeyspace {
            name: MAP_NAME.to_owned(),
            client_urls: Vec::new(),
        };
        Self::Wanted(KeyspaceKind::Map, wanted)
    }
}

/// A request that is made once at a time, and again while it is wanted.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Task {
    Register(String),
    Begin(GroupId),
    /// A read barrier, before clients may connect.
    CatchUp(GroupId),
    Publish(GroupId),
    Follow(GroupId),
}

/// The thread.
pub(crate) struct KeyspaceReconciler {
    events: Sender<Event>,
    thread: JoinHandle<()>,
}

impl KeyspaceReconciler {
    /// Keeps the keyspaces; those that are wanted are served by `serve` once they are there.
    pub(crate) fn start(
        parts: Parts,
        (events, received): (Sender<Event>, Receiver<Event>),
        (wanted, serve): (Vec<WantedKeyspace>, Serve),
        on_failure: Box<dyn FnOnce(&str) + Send>,
    ) -> std::io::Result<Self> {
        let for_thread = events.clone();
        let thread = std::thread::Builder::new()
            .name("flotilla-keyspaces".to_owned())
            .spawn(move || {
                let mut work = Work {
                    parts,
                    events: for_thread,
                    wanted: wanted
                        .into_iter()
                        .map(|one| (KeyspaceKind::Etcd, one))
                        .collect(),
                    serve,
                    served: BTreeSet::new(),
                    caught_up: BTreeSet::new(),
                    under_way: BTreeSet::new(),
                    failed: BTreeSet::new(),
                    told: BTreeSet::new(),
                    confirming: Confirming::No,
                };
                if let Err(reason) = work.run(&received) {
                    on_failure(&reason);
                }
            })?;
        Ok(Self { events, thread })
    }

    /// Ends it; call it before the host is stopped.
    pub(crate) fn stop(self) {
        // A thread that has ended hears nothing.
        let _ = self.events.send(Event::Stop);
        if self.thread.join().is_err() {
            tracing::error!("the keyspace reconciler thread panicked");
        }
    }
}

struct Work {
    parts: Parts,
    events: Sender<Event>,
    wanted: Vec<(KeyspaceKind, WantedKeyspace)>,
    serve: Serve,
    served: BTreeSet<String>,
    caught_up: BTreeSet<GroupId>,
    under_way: BTreeSet<Task>,
    /// Those of them that failed: they are tried again after a pause.
    failed: BTreeSet<Task>,
    /// Those that somebody was told of when they failed first.
    told: BTreeSet<Task>,
    confirming: Confirming,
}

/// Whether a majority is asked for how new the default keyspace's state is.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Confirming {
    No,
    Yes,
    /// After a pause.
    Again,
}

impl Work {
    fn run(&mut self, received: &Receiver<Event>) -> Result<(), String> {
        loop {
            self.begin()?;
            self.register()?;
            self.serve()?;
            self.publish();
            self.leave();
            self.confirm();
            let next = if self.is_settled() {
                received.recv().map_err(RecvTimeoutError::from)
            } else {
                received.recv_timeout(PAUSE)
            };
            match next {
                Ok(Event::Changed) => self.parts.sharding.members_changed(),
                Ok(Event::HandOver(to)) => self.hand_over(to),
                Ok(Event::Failed(reason)) => return Err(reason),
                Ok(Event::Wanted(kind, one)) => {
                    let wanted = (kind, one);
                    if !self.wanted.contains(&wanted) {
                        self.wanted.push(wanted);
                    }
                }
                Err(RecvTimeoutError::Timeout) => {
                    for task in std::mem::take(&mut self.failed) {
                        self.under_way.remove(&task);
                    }
                    if self.confirming == Confirming::Again {
                        self.confirming = Confirming::No;
                    }
                }
                Ok(Event::Done(task, outcome)) => self.done(task, outcome),
                Ok(Event::Confirmed(true)) => {
                    self.confirming = Confirming::No;
                    self.follow();
                }
                Ok(Event::Confirmed(false)) => self.confirming = Confirming::Again,
                Ok(Event::Stop) | Err(RecvTimeoutError::Disconnected) => return Ok(()),
            }
        }
    }

    /// True for a member alone with nothing to do: only an event changes that.
    fn is_settled(&self) -> bool {
        let Parts { store, peers, .. } = &self.parts;
        let handle = &self.parts.handle;
        let is_led = |group| {
            let status = handle.status(group).unwrap_or_default();
            status.leader == Some(status.node) && status.voters == [status.node]
        };
        self.failed.is_empty()
            && self.told.is_empty()
            && self.confirming == Confirming::No
            && !Roster::of(store, peers).has_others()
            && handle.groups().into_iter().all(is_led)
    }

    fn done(&mut self, task: Task, outcome: Result<(), String>) {
        let Err(error) = outcome else {
            if let Task::CatchUp(group) = task {
                self.caught_up.insert(group);
            }
            self.told.remove(&task);
            self.under_way.remove(&task);
            return;
        };
        // A learner that lags, or no leader, is nothing that anybody has to know of.
        if matches!(task, Task::Register(_)) && self.told.insert(task.clone()) {
            warn!(?task, error, "cannot create a keyspace yet; retrying");
        } else {
            debug!(?task, error, "a keyspace task failed; retrying");
        }
        self.failed.insert(task);
    }

    /// Begins the groups of the keyspaces that are registered and not here yet.
    fn begin(&mut self) -> Result<(), String> {
        for (name, known) in self.parts.store.keyspaces().iter() {
            let group = group_of(known);
            if self.parts.handle.has(group) || !belongs(self.parts.context.member, group) {
                continue;
            }
            let beginning = GroupBootstrap::of(known);
            if is_range(group) {
                self.begin_map(group, beginning)?;
                continue;
            }
            let (peers, context) = (&self.parts.peers, &self.parts.context);
            let opened =
                context.open_noted(peers, group, Some(beginning), Some(&self.parts.handle));
            let Some(Opened {
                keyspace,
                group: opened,
                cuts,
            }) = self.opened(name, group, opened)?
            else {
                continue;
            };
            let handle = &self.parts.handle;
            self.parts.calls.add(
                group,
                keyspace.lease_calls(self.parts.context.member, handle),
            );
            if !self.join(opened) {
                return Ok(());
            }
            info!(name, %group, "started a keyspace");
            let handle = &self.parts.handle;
            self.parts.context.look_after(&keyspace, &cuts, handle);
            self.parts.hosted.insert(keyspace);
        }
        Ok(())
    }

    /// Begins the map of all ranges.
    fn begin_map(&mut self, group: GroupId, beginning: GroupBootstrap) -> Result<(), String> {
        self.parts.context.directory.share_with_ranges();
        let opened = self.parts.sharding.open_directory(group, beginning);
        let Some((opened, serve)) = self.opened("of ranges", group, opened)? else {
            return Ok(());
        };
        if self.join(opened) {
            info!(%group, "started the range directory");
            serve();
        }
        Ok(())
    }

    /// A group that was to be begun; none when it is to be tried again.
    fn opened<T>(
        &mut self,
        name: &str,
        group: GroupId,
        opened: Result<T, NodeError>,
    ) -> Result<Option<T>, String> {
        let may_pass = |error: &NodeError| match error {
            // `PEERS` cannot be written, most often for want of room.
            NodeError::Identity(error) => !matches!(error, IdentityError::Unsynced { .. }),
            error => error.is_shortage(),
        };
        if let Err(error) = &opened
            && may_pass(error)
        {
            if self.told.insert(Task::Begin(group)) {
                warn!(name, %error, "cannot start a keyspace yet; retrying");
            }
            return Ok(None);
        }
        self.told.remove(&Task::Begin(group));
        let failed = |error: NodeError| format!("the keyspace {name}: {error}");
        opened.map(Some).map_err(failed)
    }

    /// Lets a group join the host. False when that has stopped, and says why itself.
    fn join(&self, group: Group<KvStateMachine>) -> bool {
        let (sender, receiver) = channel();
        // The receiver lives until the answer is there.
        let joined = Box::new(move |joined| drop(sender.send(joined)));
        self.parts.handle.join(group, joined);
        matches!(receiver.recv(), Ok(Ok(())))
    }

    /// Asks for the keyspaces that are to be served and that nobody has registered.
    fn register(&mut self) -> Result<(), String> {
        let known = self.parts.store.keyspaces();
        let mut missing = Vec::new();
        for (kind, one) in &self.wanted {
            if *kind != KeyspaceKind::Map && is_store(self.parts.context.member) {
                return Err(format!(
                    "this member is a store, and cannot serve the keyspace {}; serve it on the voters",
                    one.name
                ));
            }
            match known.get(&one.name) {
                Some(known) => check_kind(known, *kind)?,
                None => missing.push((*kind, one.name.clone())),
            }
        }
        for (kind, name) in missing {
            let op = registration(self.parts.cluster, &self.parts.peers.first(), &name, kind);
            self.propose(DATA_GROUP, op, Task::Register(name));
        }
        Ok(())
    }

    fn serve(&mut self) -> Result<(), String> {
        let known = self.parts.store.keyspaces();
        for (_, wanted) in &self.wanted {
            let group = known.get(&wanted.name).map(group_of);
            let keyspace = group.and_then(|group| self.parts.hosted.get(group));
            let Some(keyspace) = keyspace.filter(|_| !self.served.contains(&wanted.name)) else {
                continue;
            };
            // A server's status and serializable reads do not wait for the log. The library has no URLs, and its reads wait.
            if !wanted.client_urls.is_empty() && !self.caught_up.contains(&keyspace.group) {
                if self.under_way.insert(Task::CatchUp(keyspace.group)) {
                    self.catch_up(keyspace.group);
                }
                continue;
            }
            let Parts {
                context,
                store,
                handle,
                ..
            } = &self.parts;
            let front = context.named_front(&wanted.name, keyspace, store, handle);
            (self.serve)(&wanted.name, front)
                .map_err(|error| format!("the keyspace {}: {error}", wanted.name))?;
            self.served.insert(wanted.name.clone());
        }
        Ok(())
    }

    /// Reports when the group has applied all acknowledged writes. Like the default keyspace, it is also served if it finds no leader
    /// in time, or cannot apply its log.
    fn catch_up(&self, group: GroupId) {
        let events = self.events.clone();
        let done = Box::new(move |outcome| {
            let outcome = match outcome {
                Err(error @ (HostError::NotLeader(_) | HostError::LeaderChanged)) => {
                    Err(error.to_string())
                }
                _ => Ok(()),
            };
            drop(events.send(Event::Done(Task::CatchUp(group), outcome)));
        });
        self.parts.handle.read_barrier(group, done);
    }

    /// Tells the members of each keyspace where this one serves it.
    fn publish(&mut self) {
        let known = self.parts.store.keyspaces();
        let me = self.parts.context.member;
        let roster = Roster::of(&self.parts.store, &self.parts.peers);
        let own = roster.get(me).cloned().unwrap_or_default();
        for (_, wanted) in self.wanted.clone() {
            let group = known.get(&wanted.name).map(group_of);
            let Some(keyspace) = group.and_then(|group| self.parts.hosted.get(group)) else {
                continue;
            };
            let row = keyspace.store.member(me).unwrap_or_default();
            let is_known = row.client_urls == wanted.client_urls && row.name == own.name;
            if is_known || own.name.is_empty() {
                continue;
            }
            let row = PublishMember {
                id: me.0,
                name: own.name.clone(),
                peer_urls: own.peer_urls.clone(),
                client_urls: wanted.client_urls,
                store: own.store.map_or(0, |store| store.0),
                ..PublishMember::default()
            };
            let group = keyspace.group;
            self.propose(group, Op::PublishMember(row), Task::Publish(group));
        }
    }

    /// A member that was removed leads nothing: it is told nothing any more by which it could let the members follow.
    fn leave(&self) {
        let roster = Roster::of(&self.parts.store, &self.parts.peers);
        let me = self.parts.context.member;
        if !roster.table.removed.contains_key(&me) {
            return;
        }
        self.transfer_leads(|voter| roster.get(voter).is_some());
    }

    /// Transfers all leaderships, that of the default keyspace included.
    fn hand_over(&self, to: NodeId) {
        self.parts.handle.transfer(DATA_GROUP, to);
        self.transfer_leads(|voter| voter == to);
    }

    /// Transfers each group that is led here, except the default one, to its first voter that `may_lead`.
    fn transfer_leads(&self, may_lead: impl Fn(NodeId) -> bool) {
        let led: Vec<_> = self.led().collect();
        let hosted = led.iter();
        let hosted = hosted.filter_map(|(group, _)| self.parts.hosted.get(*group));
        rests::record(hosted.map(|keyspace| keyspace.local.lessor).collect());
        for (group, status) in led {
            if let Some(to) = status.voters.iter().find(|voter| may_lead(**voter)) {
                self.parts.handle.transfer(group, *to);
            }
        }
    }

    /// The groups beside the default one that are led here.
    fn led(&self) -> impl Iterator<Item = (GroupId, GroupStatus)> {
        let handle = &self.parts.handle;
        let groups = handle.groups().into_iter();
        let is_led = |group| handle.leader(group).is_some_and(|(_, is_here)| is_here);
        let groups = groups.filter(move |group| *group != DATA_GROUP && is_led(*group));
        let statuses = groups.filter_map(|group| Some((group, handle.status(group)?)));
        statuses.filter(|(_, status)| status.leader == Some(status.node))
    }

    /// Asks a majority whether the members are as they are known here, if a group that is led here has others.
    fn confirm(&mut self) {
        if self.confirming != Confirming::No || self.steps().is_empty() {
            return;
        }
        self.confirming = Confirming::Yes;
        let events = self.events.clone();
        let done = Box::new(move |done: Result<(), _>| {
            // Only a thread that has ended does not hear it.
            let _ = events.send(Event::Confirmed(done.is_ok()));
        });
        self.parts.handle.read_barrier(DATA_GROUP, done);
    }

    fn follow(&mut self) {
        for (group, step) in self.steps() {
            let task = Task::Follow(group);
            self.under_way.insert(task.clone());
            let events = self.events.clone();
            let reply = Box::new(move |outcome: Result<_, HostError>| {
                let outcome = match outcome {
                    Ok(_) => {
                        info!(%group, ?step, "updated a keyspace's membership to match the cluster");
                        Ok(())
                    }
                    Err(error) => Err(error.to_string()),
                };
                // Only a thread that has ended does not hear it.
                let _ = events.send(Event::Done(task, outcome));
            });
            let change = Change {
                steps: vec![step],
                context: bytes::Bytes::new(),
            };
            self.parts.handle.change(group, change, reply);
        }
    }

    /// The next change for each group that is led here and has other members than the default keyspace.
    fn steps(&self) -> Vec<(GroupId, ChangeStep)> {
        let roster = Roster::staying(&self.parts.store, &self.parts.peers);
        let is_behind = self.parts.peers.is_ahead_of(roster.table.index);
        // While a change is under way nobody knows how it ends.
        if is_behind || !roster.leaving.is_empty() {
            return Vec::new();
        }
        let led = self
            .led()
            .filter(|(group, _)| !is_range(*group) || self.parts.sharding.follows_cluster(*group));
        let free = led.filter(|(group, _)| !self.under_way.contains(&Task::Follow(*group)));
        let next =
            free.filter_map(|(group, status)| Some((group, next_step(&roster, group, &status)?)));
        next.collect()
    }

    fn propose(&mut self, group: GroupId, op: Op, task: Task) {
        if !self.under_way.insert(task.clone()) {
            return;
        }
        let payload = Command::from(op).encode_to_vec();
        let events = self.events.clone();
        let reply = Box::new(move |outcome: Result<CommandOutput, HostError>| {
            let outcome = match outcome {
                Ok(Ok(_)) => Ok(()),
                Ok(Err(error)) => Err(error.to_string()),
                Err(error) => Err(error.to_string()),
            };
            // Only a thread that has ended does not hear it.
            let _ = events.send(Event::Done(task, outcome));
        });
        self.parts.handle.propose(group, payload.into(), reply);
    }
}

/// The step that brings the members of a group nearest to those of the default keyspace: those who left first, for whom
/// nobody should wait.
fn next_step(roster: &Roster, group: GroupId, status: &GroupStatus) -> Option<ChangeStep> {
    let (voters, learners) = (&status.voters, &status.learners);
    let here = voters.iter().chain(learners);
    let gone = here
        .clone()
        .find(|id| roster.get(**id).is_none() || !belongs(**id, group));
    if let Some(gone) = gone {
        return Some(ChangeStep::Remove(*gone));
    }
    let all = roster
        .members
        .iter()
        .filter(|member| belongs(member.id, group));
    let new = all
        .clone()
        .find(|member| !voters.contains(&member.id) && !learners.contains(&member.id));
    if let Some(new) = new {
        return Some(ChangeStep::AddLearner(new.id));
    }
    let ready = all
        .clone()
        .find(|member| member.votes && learners.contains(&member.id));
    ready.map(|ready| ChangeStep::Promote(ready.id))
}
