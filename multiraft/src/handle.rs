//! How other threads reach the host.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use bytes::Bytes;
use raft_log::snapshot::PendingSnapshot;
use raft_log::{GroupId, Index, NodeId, SnapshotRef, Term};
use raft_node::StateMachine;
use raft_node::core::{Change, Membership, Message};
use raft_node::driver::Group;

use crate::forward::ForwardMessage;
use crate::inbox::{Inbox, Request};
use crate::liveness::Beat;
use crate::silence::Silences;
use crate::status::Published;
use crate::transfer::Arrived;
use crate::{GroupStatus, HostError, Promise, Reply};

/// Reaches the groups of one host from any thread. Cheap to clone.
pub struct HostHandle<S: StateMachine> {
    pub(crate) inbox: Arc<Inbox<S::Output>>,
    pub(crate) groups: Arc<Directory>,
    pub(crate) newcomers: Arc<Newcomers<S>>,
    pub(crate) silences: Arc<Silences>,
}

/// The groups of a host; they come and go while it runs.
#[derive(Default)]
pub(crate) struct Directory(RwLock<BTreeMap<GroupId, Arc<Published>>>);

impl Directory {
    pub(crate) fn insert(&self, group: GroupId, published: Arc<Published>) {
        let mut groups = self.0.write().unwrap_or_else(PoisonError::into_inner);
        groups.insert(group, published);
    }

    pub(crate) fn remove(&self, group: GroupId) {
        let mut groups = self.0.write().unwrap_or_else(PoisonError::into_inner);
        groups.remove(&group);
    }

    fn get(&self, group: &GroupId) -> Option<Arc<Published>> {
        let groups = self.0.read().unwrap_or_else(PoisonError::into_inner);
        groups.get(group).cloned()
    }

    /// For a short look, which need not count a reference.
    fn with<T>(&self, group: GroupId, look: impl FnOnce(&Published) -> T) -> Option<T> {
        let groups = self.0.read().unwrap_or_else(PoisonError::into_inner);
        groups.get(&group).map(|published| look(published))
    }

    fn keys(&self) -> Vec<GroupId> {
        let groups = self.0.read().unwrap_or_else(PoisonError::into_inner);
        groups.keys().copied().collect()
    }

    fn contains_key(&self, group: &GroupId) -> bool {
        let groups = self.0.read().unwrap_or_else(PoisonError::into_inner);
        groups.contains_key(group)
    }
}

/// Groups that are to join a host that runs. Who opens them bounds their number.
pub(crate) struct Newcomers<S: StateMachine>(Mutex<Vec<(Group<S>, Promise<()>)>>);

impl<S: StateMachine> Newcomers<S> {
    pub(crate) fn take(&self) -> Vec<(Group<S>, Promise<()>)> {
        std::mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl<S: StateMachine> Default for Newcomers<S> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<S: StateMachine> Clone for HostHandle<S> {
    fn clone(&self) -> Self {
        Self {
            inbox: Arc::clone(&self.inbox),
            groups: Arc::clone(&self.groups),
            newcomers: Arc::clone(&self.newcomers),
            silences: Arc::clone(&self.silences),
        }
    }
}

impl<S: StateMachine> HostHandle<S> {
    /// Lets an opened group of the host's log join it. `reply` is called once: when the group takes requests; with
    /// [`HostError::Stopped`] when the host ended before.
    ///
    /// # Panics
    /// On the host's thread, if a group of that number is there already.
    pub fn join(&self, group: Group<S>, reply: Reply<()>) {
        let mut newcomers = (self.newcomers.0.lock()).unwrap_or_else(PoisonError::into_inner);
        newcomers.push((group, Promise::new(reply)));
        drop(newcomers);
        self.inbox.push(Request::Join);
        if self.inbox.is_stopping() {
            // The host may have looked for the last time.
            drop(self.newcomers.take());
        }
    }

    /// Takes a group off the host; its log and its state stay as they are. Callers that wait for it hear an error, and its messages are
    /// dropped from then on. `reply` is called once: when the host writes nothing more for the group; with [`HostError::Busy`] while a
    /// snapshot of it is being made or taken up.
    pub fn leave(&self, group: GroupId, reply: Reply<()>) {
        self.ask(group, reply, |reply| Request::Leave { group, reply });
    }

    /// Runs short work on the thread that applies entries, between two applies: for writes to a storage that takes one writer. A host that
    /// has stopped drops the work. The caller bounds how much of it waits.
    pub fn between_applies(&self, work: Box<dyn FnOnce() + Send>) {
        self.inbox.push(Request::Work(work));
    }

    /// Wakes an idle host only after all that `work` asks of it, so that proposals to several groups share a sync. The work must not wait for
    /// this host, nor ask another one.
    pub fn at_once<T>(&self, work: impl FnOnce() -> T) -> T {
        self.inbox.gather(work)
    }

    /// Queues a request that its caller waits for.
    fn ask<T>(
        &self,
        group: GroupId,
        reply: Reply<T>,
        request: impl FnOnce(Promise<T>) -> Request<S::Output>,
    ) {
        let reply = Promise::new(reply);
        if self.groups.contains_key(&group) {
            self.inbox.push(request(reply));
        } else {
            reply.answer(Err(HostError::NoGroup));
        }
    }

    /// Queues a request that nobody waits for.
    fn tell(&self, group: GroupId, request: Request<S::Output>) {
        if self.groups.contains_key(&group) {
            self.inbox.push(request);
        }
    }

    /// All groups of the host, ascending.
    #[must_use]
    pub fn groups(&self) -> Vec<GroupId> {
        self.groups.keys()
    }

    /// Whether the host has the group.
    #[must_use]
    pub fn has(&self, group: GroupId) -> bool {
        self.groups.contains_key(&group)
    }

    /// Proposes a command. `reply` is called once: with the state machine's output after it was applied here, or with
    /// the reason why there is none.
    pub fn propose(&self, group: GroupId, payload: Bytes, reply: Reply<S::Output>) {
        self.ask(group, reply, |reply| Request::Propose {
            group,
            payload,
            reply,
            stays: false,
        });
    }

    /// As [`Self::propose`], but only the leader takes it: another member answers [`HostError::NotLeader`], and nothing was proposed.
    pub fn propose_here(&self, group: GroupId, payload: Bytes, reply: Reply<S::Output>) {
        self.ask(group, reply, |reply| Request::Propose {
            group,
            payload,
            reply,
            stays: true,
        });
    }

    /// Proposes a change of a group's membership; several steps at once are one change, through a joint configuration.
    ///
    /// Only the leader takes it, and nobody passes it on: another member answers [`HostError::NotLeader`]. `reply` is called
    /// once: with the state machine's output for the first entry of the change when all of it is in force and applied here;
    /// with [`HostError::Change`] when it is not allowed, now or at all, and nothing was proposed; with
    /// [`HostError::OutcomeUnknown`] when it may still take effect. A member that leaves may be cut off before it hears.
    pub fn change(&self, group: GroupId, change: Change, reply: Reply<S::Output>) {
        self.ask(group, reply, |reply| Request::Change {
            group,
            change: Box::new(change),
            term: None,
            reply,
        });
    }

    /// As [`Self::change`], for a change that was decided in a term: in another one the answer is [`HostError::NotLeader`].
    pub fn change_in(&self, group: GroupId, term: Term, change: Change, reply: Reply<S::Output>) {
        self.ask(group, reply, |reply| Request::Change {
            group,
            change: Box::new(change),
            term: Some(term),
            reply,
        });
    }

    /// Asks a leader for its term and its members. `reply` is called once: with [`HostError::Busy`] until the leader has committed an entry of
    /// its term, and while a change of the members is under way.
    pub fn settled_members(&self, group: GroupId, reply: Reply<(Term, Membership)>) {
        self.ask(group, reply, |reply| Request::Settled { group, reply });
    }

    /// Calls `done` once local state holds everything that was acknowledged before this call.
    pub fn read_barrier(&self, group: GroupId, done: Reply<()>) {
        let done = Promise::new(done);
        let Some(published) = self.groups.get(&group) else {
            return done.answer(Err(HostError::NoGroup));
        };
        if let Some(done) = published.read(done) {
            self.inbox.push(Request::Read { group, done });
        }
    }

    /// As [`Self::read_barrier`], but a paused state machine only has to [preview](StateMachine::preview) the entries. With
    /// `covers_proposals` those include all earlier proposals. Only the leader passes it; others fail with [`HostError::NotLeader`].
    pub fn preview_barrier(&self, group: GroupId, covers_proposals: bool, done: Reply<()>) {
        self.ask(group, done, |done| Request::Preview {
            group,
            covers_proposals,
            done,
        });
    }

    /// True when local state holds everything that was acknowledged before this call: [`Self::read_barrier`] without
    /// a wait, for a group whose only voter is this member.
    #[must_use]
    pub fn read_now(&self, group: GroupId) -> bool {
        self.groups.with(group, Published::read_now) == Some(true)
    }

    /// [`Self::read_now`] for one group, without the lock that concurrent readers would contend for. It stays false once the group has
    /// left the host, or if it is not there now.
    pub fn read_now_of(&self, group: GroupId) -> Box<dyn Fn() -> bool + Send + Sync> {
        let published = self.groups.get(&group);
        Box::new(move || published.as_deref().is_some_and(Published::read_now))
    }

    /// Hands over a message of a peer. It may be lost, as on a network.
    pub fn deliver(&self, group: GroupId, from: NodeId, message: Message) {
        // A stopped host loses it, as a network would.
        self.tell(
            group,
            Request::Deliver {
                group,
                from,
                message,
            },
        );
    }

    /// Hands over a message of a peer about its clients' work, or ours. It may be lost, as on a network.
    pub fn deliver_forward(&self, group: GroupId, from: NodeId, message: ForwardMessage) {
        self.tell(
            group,
            Request::Forward {
                group,
                from,
                message,
            },
        );
    }

    /// Hands over a beat of a member's store. It may be lost, as on a network.
    pub fn deliver_beat(&self, from: NodeId, beat: Beat) {
        self.inbox.push(Request::Beat { from, beat });
    }

    /// Lets the leader of a group do what [`crate::forward::Calls`] understands; possibly twice. `reply` is called once.
    pub fn call_leader(&self, group: GroupId, payload: Bytes, reply: Reply<Bytes>) {
        self.ask(group, reply, |reply| Request::Call {
            group,
            to: None,
            payload,
            reply,
        });
    }

    /// As [`Self::call_leader`], but asks this one member, which need not lead. The group has to have a leader all the same.
    pub fn call_member(&self, group: GroupId, to: NodeId, payload: Bytes, reply: Reply<Bytes>) {
        self.ask(group, reply, |reply| Request::Call {
            group,
            to: Some(to),
            payload,
            reply,
        });
    }

    /// Makes a snapshot of what a group has applied, unless the newest one is of that index. Its log is then held for
    /// [`crate::HostOptions::hold_ticks`]. `reply` is called once.
    pub fn make_snapshot(&self, group: GroupId, reply: Reply<SnapshotRef>) {
        self.ask(group, reply, |reply| Request::Make { group, reply });
    }

    /// Keeps a group's log from being compacted for [`crate::HostOptions::hold_ticks`] from now on, or lets it go: for who sends a
    /// snapshot, again and again until the member has it.
    pub fn hold_log(&self, group: GroupId, hold: bool) {
        // A stopped host compacts nothing.
        self.tell(group, Request::Hold { group, hold });
    }

    /// Makes a leader defer proposals for 50 ms at most, or resume them. `reply` gets its term and last index. The leader may still append
    /// entries of its own, so the caller has to compare both responses.
    pub fn pause(&self, group: GroupId, pause: bool, reply: Reply<(Term, Index)>) {
        self.ask(group, reply, |reply| Request::Pause {
            group,
            pause,
            reply,
        });
    }

    /// Keeps a group's entries after an index for a minute, while they are within the newest GiB of the log and the disk has space.
    pub fn retain_log(&self, group: GroupId, after: Index) {
        self.tell(group, Request::Retain { group, after });
    }

    /// Hands over a snapshot that was received, its file durable, from a member that led in the term `sent_in`.
    ///
    /// `reply` is called once: without an error when the log begins after it durably, or has what it covers; then its
    /// sender may call it taken. After an error the sender may try again.
    pub fn deliver_snapshot(
        &self,
        from: NodeId,
        sent_in: Term,
        pending: PendingSnapshot,
        reply: Reply<()>,
    ) {
        let group = pending.group();
        self.ask(group, reply, |reply| Request::Arrived {
            group,
            arrived: Box::new(Arrived {
                from,
                sent_in,
                pending,
                reply,
            }),
        });
    }

    /// Lets a snapshot of another member replace this one's state, which is wrong: from now on nothing is applied here, and a
    /// snapshot from above what is applied is taken though the log has what it covers. The leader sends one when it is told
    /// to ([`Self::send_state`]). `reply` is called once: without an error when the new state is in force, with
    /// [`HostError::Stopped`] when it was [called off](Self::keep_state) or another one asks.
    ///
    /// While this member leads it applies all the same.
    pub fn replace_state(&self, group: GroupId, reply: Reply<()>) {
        self.ask(group, reply, |reply| Request::Replace { group, reply });
    }

    /// Lets a group apply again after [`Self::replace_state`]. A snapshot that is being taken up replaces its state all the
    /// same.
    pub fn keep_state(&self, group: GroupId) {
        // A stopped host applies nothing more.
        self.tell(group, Request::Keep { group });
    }

    /// Sends a member that waits for another state a snapshot from above what it has applied, if this one leads the group.
    /// `reply` is called once: with true when that begins, with false when it is under way or has to wait for a moment, so
    /// that it is to be asked again.
    pub fn send_state(&self, group: GroupId, to: NodeId, above: Index, reply: Reply<bool>) {
        self.ask(group, reply, |reply| Request::Send {
            group,
            to,
            above,
            reply,
        });
    }

    /// Asks what a group's leader, if this member is that, knows each member's log to hold; empty where it does not lead.
    /// `reply` is called once.
    pub fn matched(&self, group: GroupId, reply: Reply<Vec<(NodeId, Index)>>) {
        self.ask(group, reply, |reply| Request::Matched { group, reply });
    }

    /// True when this member gets the group's log and does not vote; cheaper than the whole status.
    #[must_use]
    pub fn learns(&self, group: GroupId) -> bool {
        self.groups
            .get(&group)
            .is_some_and(|published| published.learns())
    }

    /// Asks this member to hand a group's leadership over to another voter. Nothing happens when it does not lead, or is
    /// handing over already; who leads then shows in [`Self::status`].
    pub fn transfer(&self, group: GroupId, to: NodeId) {
        // A stopped host hands over nothing any more, and a full inbox has its caller ask again.
        self.tell(group, Request::HandOver { group, to });
    }

    /// Asks this member to stand for the lead of a group now, if it knows no leader: for a new group that clients wait for.
    pub fn hasten_election(&self, group: GroupId) {
        self.tell(group, Request::Hasten { group });
    }

    /// The group's leader as last published, and whether that is this member; cheaper than the whole status.
    #[must_use]
    pub fn leader(&self, group: GroupId) -> Option<(NodeId, bool)> {
        self.groups.with(group, Published::leader)?
    }

    /// How long ago the store of another member was heard last; one that was never heard counts from when it was first watched. None for
    /// one that shares no group with this member, and where stores are not watched.
    #[must_use]
    pub fn silent_for(&self, member: NodeId) -> Option<Duration> {
        self.silences.of(member)
    }

    /// Whether the heartbeats of another member report a full disk.
    #[must_use]
    pub fn is_full(&self, member: NodeId) -> bool {
        self.silences.is_full(member)
    }

    /// The group's term as last published; cheaper than the whole status.
    #[must_use]
    pub fn term(&self, group: GroupId) -> Option<Term> {
        self.groups.with(group, Published::term)
    }

    /// A term after which this member has neither voted nor campaigned: the host publishes a term before it sends anything in it. None
    /// while the member may have forgotten a vote.
    #[must_use]
    pub fn voting_term(&self, group: GroupId) -> Option<Term> {
        self.groups.with(group, Published::voting_term)?
    }

    /// Whether this member leads in a term, and forms a majority with one other. If that is the other's [`Self::voting_term`], no later
    /// leader existed when the other read it.
    #[must_use]
    pub fn leads_with(&self, group: GroupId, member: NodeId, term: Term) -> bool {
        self.groups
            .with(group, |published| published.leads_with(member, term))
            == Some(true)
    }

    /// The group as last published.
    #[must_use]
    pub fn status(&self, group: GroupId) -> Option<GroupStatus> {
        self.groups.get(&group).map(|published| published.status())
    }

    /// Whether the group may need a member's vote: also after it has left the voters, until that change is applied here to its end.
    #[must_use]
    pub fn counts_on(&self, group: GroupId, member: NodeId) -> bool {
        self.groups
            .with(group, |published| published.counts_on(member))
            == Some(true)
    }

    /// The members that elected this one, the last time that it began to lead the group; empty if it never did.
    #[must_use]
    pub fn elected_by(&self, group: GroupId) -> Vec<NodeId> {
        let published = self.groups.get(&group);
        published.map_or_else(Vec::new, |published| published.elected_by())
    }

    /// When this member campaigns for the lead of a group unless it hears from a leader before, as a tick of the host, and how many ticks
    /// it waits in all. Each sign of life moves the tick. None for a member that does not wait for a leader.
    #[must_use]
    pub fn campaign(&self, group: GroupId) -> Option<(u64, u64)> {
        self.groups.get(&group)?.campaign()
    }

    /// Asks the host to finish what it has and stop. Calls from now on are answered with [`HostError::Stopped`].
    pub fn stop(&self) {
        self.inbox.stop();
    }
}
