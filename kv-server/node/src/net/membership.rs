//! Follows the membership, on a thread of its own: `PEERS` and the links to other members are as applied state says, a member
//! that was added as a voter becomes one when it holds the log, this member stops once it was removed; and the leader's does
//! the changes that clients of any member ask for, one at a time.
//!
//! A change is one proposal of the group's ([`raft_node::core::Change`]) whose context has the rest, so it happens as a whole
//! or not at all. Requests may come twice, because a question without an answer is asked again, also of the next leader:
//! each has a number, which is part of applied state, so that the second copy is told from another request.

mod departure;

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bytes::Bytes;
use multiraft::forward::CallReply;
use multiraft::store_members::is_store;
use multiraft::transport::{Links, Members, TransportWatcher};
use multiraft::{Fatal, HostError, HostHandle};
use prost::Message;
use raft_log::{Index, NodeId};
use raft_node::core::{Change, ChangeError, ChangeStep};
use tracing::{info, warn};

use super::moved::Addresses;
use super::news::{LOOK_EVERY, Look, News, changes};
use super::rules::Picture;
use super::{refused, superseded};
use crate::health::Events;
use crate::membership::refusals::refusal;
use crate::net::book::MemberBook;
use crate::sharding::Sharding;
use crate::startup::config::ChangeRules;
use departure::Departure;
use flotilla_keyspace::Error;
use flotilla_keyspace::mvcc::{KvStateMachine, Store};
use flotilla_local::config::DATA_GROUP;
use flotilla_local::membership::levels::{Level, LevelError};
use flotilla_local::membership::peers::PeerBook;
use flotilla_local::membership::roster::{Member, Roster};
use flotilla_local::support::clock::now;
use flotilla_proto::command::{MemberChange, PublishMember};
use flotilla_proto::peer::{LevelAnswer, LevelCall, MemberAnswer, MemberCall, member_call::Op};

/// Requests that wait for the one that is done; more are asked again.
const CALLS_MAX: usize = 64;
/// How often it is tried again what cannot be done at this moment.
const RETRY: Duration = Duration::from_millis(50);
/// Pause before `PEERS` is written again after a failure.
const NOTE_AGAIN: Duration = Duration::from_secs(1);
/// How often it is looked whether a member can vote.
const PROMOTE_EVERY: Duration = Duration::from_millis(200);
/// Entries that a member may lack when it becomes a voter: what it gets in a moment.
const PROMOTE_LAG_MAX: u64 = 500;
/// How long a member that left keeps its links, so that it hears of it.
const FAREWELL: Duration = Duration::from_secs(2);
/// The longest wait of the answer to a removal for the other groups to follow; etcdctl gives up after five seconds.
const FOLLOWED_MAX: Duration = Duration::from_secs(3);
/// How long this member goes on after it was removed, so that others and its clients hear what they wait for.
const LAST_MOMENTS: Duration = Duration::from_secs(1);
/// How long it goes on at most while a keyspace's group still counts on it.
const LAST_MOMENTS_MAX: Duration = Duration::from_secs(60);
/// A wait without an end, nearly.
const LONG: Duration = Duration::from_secs(3600);

/// Says whether any access control is on.
pub(super) type IsProtected = Arc<dyn Fn() -> bool + Send + Sync>;

/// News for the thread.
pub(super) enum Event {
    /// The members may have changed.
    Changed,
    /// Somebody asks the leader for a change.
    Call(MemberCall, CallReply),
    /// Somebody asks this member to note that all have a level.
    Settle(Level, CallReply),
    /// The outcome of the change that was proposed.
    Done(Result<(), HostError>),
    /// A caller has this cluster's id, but this member has no link to it.
    Stranger(NodeId),
    /// This member must not go on.
    Failed(String),
    Stop,
}

/// The parts that the thread works with.
pub(super) struct Parts {
    pub(super) me: NodeId,
    pub(super) handle: HostHandle<KvStateMachine>,
    pub(super) store: Arc<Store>,
    pub(super) peers: Arc<PeerBook>,
    pub(super) links: Links,
    pub(super) watcher: TransportWatcher,
    pub(super) events: Arc<Events>,
    pub(super) sharding: Sharding,
    pub(super) moved: Addresses,
    /// This run has created the data directory.
    pub(super) is_first_run: bool,
    pub(super) is_protected: IsProtected,
    pub(super) rules: ChangeRules,
    /// How long a request is tried.
    pub(super) patience: Duration,
}

/// The thread.
pub(super) struct MembershipReconciler {
    events: Sender<Event>,
    thread: JoinHandle<()>,
}

impl MembershipReconciler {
    /// Starts it. `on_failure` is called once when this member cannot, or may not, go on.
    pub(super) fn start(
        parts: Parts,
        (events, received): (Sender<Event>, Receiver<Event>),
        on_failure: Box<dyn FnOnce(Fatal) + Send>,
    ) -> io::Result<Self> {
        let for_thread = events.clone();
        let thread = std::thread::Builder::new()
            .name("flotilla-members".to_owned())
            .spawn(move || {
                let mut work = Work::new(parts, for_thread);
                if let Err(reason) = work.run(&received) {
                    on_failure(reason);
                }
            })?;
        Ok(Self { events, thread })
    }

    /// Ends it; call it after the host was stopped.
    pub(super) fn stop(self) {
        // A thread that has ended hears nothing.
        let _ = self.events.send(Event::Stop);
        if self.thread.join().is_err() {
            tracing::error!("the membership thread panicked");
        }
    }
}

/// A request that waits, or that is done.
struct Request {
    call: MemberCall,
    reply: CallReply,
    until: Instant,
}

/// The last proposal, until it has an outcome.
enum Proposed {
    /// For a request.
    Asked(Request),
    /// A member is to vote that was added for that.
    Promotion(NodeId),
}

struct Work {
    parts: Parts,
    events: Sender<Event>,
    /// As last looked at.
    roster: Roster,
    /// When that is to be written down, unless it is.
    note_at: Option<Instant>,
    /// The log already has the warning that `PEERS` cannot be written.
    is_full: bool,
    told: Members,
    waiting: VecDeque<Request>,
    proposed: Option<Proposed>,
    /// Removals that are done, and answered once no group needs the member: its operator may switch it off then.
    removals: Vec<(NodeId, Request)>,
    /// The member that leaves the other groups before the default one.
    departure: Option<Departure>,
    /// Nothing is proposed before.
    pause_until: Option<Instant>,
    promote_at: Option<Instant>,
    /// Members that left, with their URLs, and until when each keeps its links.
    leaving: BTreeMap<NodeId, (Vec<String>, Instant)>,
    stop_at: Option<Instant>,
    /// When it stops whatever counts on it.
    stop_last: Option<Instant>,
    begun: Instant,
    news: News,
    /// This run need not record the newest level any more.
    has_settled: bool,
}

impl Work {
    fn new(parts: Parts, events: Sender<Event>) -> Self {
        Self {
            parts,
            events,
            roster: Roster::default(),
            note_at: None,
            is_full: false,
            told: Members::default(),
            waiting: VecDeque::new(),
            proposed: None,
            removals: Vec::new(),
            departure: None,
            pause_until: None,
            promote_at: None,
            leaving: BTreeMap::new(),
            stop_at: None,
            stop_last: None,
            begun: now(),
            news: News::default(),
            has_settled: false,
        }
    }

    fn run(&mut self, received: &Receiver<Event>) -> Result<(), Fatal> {
        loop {
            self.follow()?;
            self.answer_removals();
            self.drive_departure();
            self.serve();
            self.promote();
            self.settle_new_cluster();
            self.tell();
            self.check_refused()?;
            match received.recv_timeout(self.rest()) {
                Ok(Event::Changed) | Err(RecvTimeoutError::Timeout) => {}
                Ok(Event::Call(call, reply)) => self.take(call, reply),
                Ok(Event::Settle(level, reply)) => self.settle(level, reply),
                Ok(Event::Done(outcome)) => self.done(outcome)?,
                Ok(Event::Stranger(id)) => self.check_stranger(id)?,
                Ok(Event::Failed(reason)) => return Err(Fatal::Other(reason)),
                Ok(Event::Stop) | Err(RecvTimeoutError::Disconnected) => return Ok(()),
            }
        }
    }

    /// How long nothing is to be done unless something happens.
    fn rest(&self) -> Duration {
        let farewells = self.leaving.values().map(|(_, until)| *until);
        let times = farewells
            .chain(self.pause_until)
            .chain(self.promote_at)
            .chain(self.note_at)
            .chain(self.stop_at);
        let next = times.min().map(|at| at.saturating_duration_since(now()));
        let look = if !self.removals.is_empty() || self.departure.is_some() {
            RETRY
        } else if self.told.urls.is_empty() {
            LONG
        } else {
            LOOK_EVERY
        };
        next.unwrap_or(LONG).min(look)
    }

    /// Says in the log who leads, and who is lost. A member alone has nothing to tell.
    fn tell(&mut self) {
        if self.told.urls.is_empty() {
            self.news.skip();
            return;
        }
        let name = |id: NodeId| {
            let known = self.roster.get(id).map(|member| member.name.clone());
            known
                .filter(|name| !name.is_empty())
                .unwrap_or_else(|| format!("{:x}", id.0))
        };
        let lines = self.news.look(&Look {
            now: self.begun.elapsed(),
            status: &self.parts.handle.status(DATA_GROUP).unwrap_or_default(),
            elected_by: &self.parts.handle.elected_by(DATA_GROUP),
            links: &self.parts.watcher.status(),
            name: &name,
        });
        for (kind, line) in lines {
            info!("{line}");
            self.parts.events.note(kind, line);
        }
    }

    /// Fails once the other members refuse this one permanently.
    fn check_refused(&self) -> Result<(), Fatal> {
        let status = self.parts.handle.status(DATA_GROUP).unwrap_or_default();
        let Parts { me, peers, .. } = &self.parts;
        let mut links = self.parts.watcher.status();
        // New directories can be a majority of the founders, so for them one founder that knows better is enough.
        let outcome = refused::check(*me, &status.voters, &links);
        if self.parts.is_first_run && peers.creation().is_none() {
            let rows = &self.roster.table.rows;
            links.retain(|link| rows.get(&link.id).is_none_or(|row| row.store == 0));
            refused::check_disk(*me, &links, |text| superseded::record(peers, text))?;
        }
        outcome
    }

    /// Fails if the caller proves that this cluster id has another history. A sole voter has decided every addition, so it cannot lag.
    fn check_stranger(&self, id: NodeId) -> Result<(), Fatal> {
        let Parts { me, peers, .. } = &self.parts;
        let status = self.parts.handle.status(DATA_GROUP).unwrap_or_default();
        let roster = Roster::of(&self.parts.store, peers);
        let is_known = status.learners.contains(&id)
            || roster.get(id).is_some()
            || roster.leaving.contains(&id)
            || roster.table.removed.contains_key(&id)
            || peers.get(id).is_some();
        if is_known || status.voters != [*me] || peers.is_ahead_of(roster.table.index) {
            return Ok(());
        }
        let reason = format!(
            "member {:x} has this cluster's id and expects this member, which has never added it",
            id.0
        );
        Err(Fatal::Other(superseded::record(peers, &reason)))
    }

    fn leads(&self) -> bool {
        let status = self.parts.handle.status(DATA_GROUP).unwrap_or_default();
        status.leader == Some(self.parts.me)
    }

    /// Whether the group of a keyspace may need a member's vote.
    fn is_counted_on(&self, id: NodeId) -> bool {
        let handle = &self.parts.handle;
        let mut groups = handle.groups().into_iter();
        groups.any(|group| group != DATA_GROUP && handle.counts_on(group, id))
    }

    /// Makes the disk and the links follow applied state, in this order: nobody is linked to whom a restart would not know.
    fn follow(&mut self) -> Result<(), Fatal> {
        let now = now();
        // Last moments and farewells begin once no group needs the member, since the answer to its removal comes only then.
        if self.stop_last.is_some_and(|at| at > now) && self.is_counted_on(self.parts.me) {
            self.stop_at = Some(now + LAST_MOMENTS);
        }
        if self.stop_at.is_some_and(|at| at <= now) {
            return Err(Fatal::Removed);
        }
        let roster = Roster::of(&self.parts.store, &self.parts.peers);
        if roster != self.roster {
            let is_removed = roster.table.removed.contains_key(&self.parts.me);
            if is_removed && self.stop_at.is_none() {
                warn!("this member was removed from the cluster; stopping");
                self.stop_at = Some(now + LAST_MOMENTS);
                self.stop_last = Some(now + LAST_MOMENTS_MAX);
            }
            // A log that is being replayed names old changes.
            if !self.roster.members.is_empty() && !self.parts.peers.is_ahead_of(roster.table.index)
            {
                for line in changes(&self.roster, &roster) {
                    self.parts.events.note("member", line);
                }
            }
            self.roster = roster;
            self.note_at = Some(now);
        }
        self.note(now);
        let mut members = others(
            &self.roster,
            &self.parts.peers,
            self.parts.me,
            &self.parts.moved,
        );
        // A member that left hears of it on the links that it has.
        for (id, urls) in &self.told.urls {
            if !members.urls.contains_key(id) {
                let farewell = || (urls.clone(), now + FAREWELL);
                self.leaving.entry(*id).or_insert_with(farewell);
            }
        }
        // The members of keyspaces follow: without its vote they may not be able to.
        for (id, (urls, mut until)) in std::mem::take(&mut self.leaving) {
            if self.is_counted_on(id) {
                until = now + FAREWELL;
            }
            self.leaving.insert(id, (urls, until));
        }
        for (id, (urls, until)) in &self.leaving {
            if *until > now {
                members.removed.remove(id);
                members.urls.entry(*id).or_insert_with(|| urls.clone());
            }
        }
        if members != self.told {
            info!(
                members = members.urls.len() + 1,
                "the membership has changed"
            );
            self.parts.links.update(&members);
            self.told = members;
        }
        let told = &self.told;
        self.leaving
            .retain(|id, (_, until)| *until > now && told.urls.contains_key(id));
        Ok(())
    }

    /// Writes the members to `PEERS`. On a full disk it is tried again, and a new member gets no link before it is in the file.
    fn note(&mut self, now: Instant) {
        if self.note_at.is_none_or(|at| at > now) {
            return;
        }
        self.note_at = None;
        if self.parts.peers.is_ahead_of(self.roster.table.index) {
            return;
        }
        match self.parts.peers.keep(&self.roster) {
            Ok(()) => self.is_full = false,
            Err(error) => {
                if !std::mem::replace(&mut self.is_full, true) {
                    warn!(%error, "cannot save the member list; retrying, and new members must wait until it is saved");
                }
                self.note_at = Some(now + NOTE_AGAIN);
            }
        }
    }

    fn take(&mut self, call: MemberCall, reply: CallReply) {
        if self.waiting.len() + self.removals.len() >= CALLS_MAX || !self.leads() {
            return reply(None);
        }
        let until = now() + self.parts.patience;
        self.waiting.push_back(Request { call, reply, until });
    }

    fn settle(&self, level: Level, reply: CallReply) {
        let Parts {
            store, peers, me, ..
        } = &self.parts;
        let settled = match level <= Level::NEWEST {
            true => peers.settle_level(level, &Roster::of(store, peers), *me),
            false => Err(LevelError::OlderMember(format!("it {}", LevelError::OLDER))),
        };
        let refusal = settled.map_or_else(|error| error.to_string(), |()| String::new());
        reply(Some(LevelAnswer { refusal }.encode_to_vec().into()));
    }

    /// A new member records the newest level as soon as all others have announced it, and asks them to do the same. A majority can then use
    /// every feature, even if the others have been unreachable since its last restart. So does every member of a protected cluster, because
    /// the level makes its peers prove their keys.
    fn settle_new_cluster(&mut self) {
        let Parts {
            handle, peers, me, ..
        } = &self.parts;
        let others = || self.told.urls.keys();
        let has_it = |id: &NodeId| peers.has_told(*id, Level::NEWEST);
        let is_urgent = || peers.level() < Level::SAFE_DEFAULTS && (self.parts.is_protected)();
        let is_wanted = (self.parts.is_first_run && !self.has_settled) || is_urgent();
        let is_due = is_wanted && self.roster.has_others() && others().all(has_it);
        if !is_due
            || handle.leader(DATA_GROUP).is_none()
            || peers.is_ahead_of(self.roster.table.index)
        {
            return;
        }
        // After a failure, such as a full disk, the first use of a feature tries again.
        if peers.settle_level(Level::NEWEST, &self.roster, *me).is_ok() {
            let call = LevelCall {
                settle: Level::NEWEST.0,
            };
            for id in others() {
                handle.call_member(DATA_GROUP, *id, call.encode_to_vec().into(), Box::new(drop));
            }
        }
        self.has_settled = true;
    }

    /// Proposes what was asked for, when nothing else is proposed.
    fn serve(&mut self) {
        let now = now();
        self.pause_until = self.pause_until.filter(|until| *until > now);
        while self.proposed.is_none() && self.pause_until.is_none() {
            let Some(request) = self.waiting.pop_front() else {
                return;
            };
            let is_behind = self.parts.peers.is_ahead_of(self.roster.table.index);
            if is_behind || !self.leads() || request.until <= now {
                (request.reply)(None);
                continue;
            }
            match self.check(&request.call) {
                Ok(Some(change)) => {
                    if let Some(Op::Remove(id)) = request.call.op
                        && self.waits_for_departure(NodeId(id))
                    {
                        self.pause_until = Some(now + RETRY);
                        self.waiting.push_front(request);
                        return;
                    }
                    self.propose(change);
                    self.proposed = Some(Proposed::Asked(request));
                }
                Ok(None) => self.succeed(request),
                Err(error) => self.answer(request, Err(error)),
            }
        }
    }

    fn propose(&self, change: Change) {
        let events = self.events.clone();
        let reply = Box::new(move |outcome: Result<_, HostError>| {
            // Only a thread that has ended does not hear it.
            let _ = events.send(Event::Done(outcome.map(drop)));
        });
        self.parts.handle.change(DATA_GROUP, change, reply);
    }

    fn done(&mut self, outcome: Result<(), HostError>) -> Result<(), Fatal> {
        // The change may be applied already.
        self.follow()?;
        let request = match self.proposed.take() {
            Some(Proposed::Asked(request)) => request,
            Some(Proposed::Promotion(id)) => {
                match outcome {
                    Ok(()) => info!(member = %id, "promoted a new member to voter"),
                    Err(error) => {
                        tracing::debug!(member = %id, %error, "cannot promote the new member yet")
                    }
                }
                return Ok(());
            }
            None => return Ok(()),
        };
        match outcome {
            Ok(()) => self.succeed(request),
            Err(
                HostError::Busy
                | HostError::Change(ChangeError::InProgress(_) | ChangeError::NothingCommittedInTerm),
            ) => {
                self.pause_until = Some(now() + RETRY);
                self.waiting.push_front(request);
            }
            Err(HostError::Change(error)) => self.answer(request, Err(refused(error))),
            Err(HostError::NoSpace) => self.answer(request, Err(Error::NoSpace)),
            // The next leader is asked again, and knows whether it happened.
            Err(_) => (request.reply)(None),
        }
        Ok(())
    }

    /// The proposal for a request; none when it was done before.
    fn check(&self, call: &MemberCall) -> Result<Option<Change>, Error> {
        let linked = self.linked();
        let picture = Picture {
            rules: self.parts.rules,
            roster: &self.roster,
            me: self.parts.me,
            linked: &linked,
        };
        let departing = self.parts.peers.departing();
        let departing = departing.filter(|id| !self.roster.table.removed.contains_key(id));
        if let Some(id) = departing.filter(|id| call.op != Some(Op::Remove(id.0))) {
            return Err(Error::Refused(format!(
                "member {:x} is still being removed; keep it running, and retry",
                id.0
            )));
        }
        let (step, context) = match &call.op {
            Some(Op::Add(add)) => {
                let id = NodeId(add.id);
                if self.was_done(id, call.request) {
                    return Ok(None);
                }
                let is_learner = add.is_learner || is_store(id);
                picture.check_add(id, &add.peer_urls, is_learner)?;
                let row = PublishMember {
                    id: add.id,
                    peer_urls: add.peer_urls.clone(),
                    joins_as_voter: !is_learner,
                    ..PublishMember::default()
                };
                let added = vec![row];
                let context = MemberChange {
                    added,
                    ..MemberChange::default()
                };
                (ChangeStep::AddLearner(id), context)
            }
            Some(Op::Remove(id)) => {
                let id = NodeId(*id);
                if self.roster.table.removed.get(&id) == Some(&call.request) {
                    return Ok(None);
                }
                // A departing member has passed these checks.
                if departing.is_none() {
                    picture.check_remove(id)?;
                    if self.parts.rules.strict {
                        (self.parts.sharding.check_removal(id)).map_err(Error::Refused)?;
                    }
                }
                let removed = vec![id.0];
                let context = MemberChange {
                    removed,
                    ..MemberChange::default()
                };
                (ChangeStep::Remove(id), context)
            }
            Some(Op::Promote(id)) => {
                let id = NodeId(*id);
                if self.was_done(id, call.request) {
                    return Ok(None);
                }
                picture.check_promote(id)?;
                let promoted = vec![id.0];
                let context = MemberChange {
                    promoted,
                    ..MemberChange::default()
                };
                (ChangeStep::Promote(id), context)
            }
            None => {
                return Err(Error::Refused(
                    "the leader does not support this membership change; upgrade it".to_owned(),
                ));
            }
        };
        let request = call.request;
        let context = MemberChange { request, ..context };
        Ok(Some(change(step, &context)))
    }

    fn was_done(&self, id: NodeId, request: u64) -> bool {
        let member = self.roster.get(id);
        member.is_some_and(|member| member.request == request && request != 0)
    }

    fn linked(&self) -> BTreeMap<NodeId, Duration> {
        let links = self.parts.watcher.status().into_iter();
        links
            .filter_map(|link| Some((link.id, link.linked_for?)))
            .collect()
    }

    fn succeed(&mut self, mut request: Request) {
        match request.call.op {
            Some(Op::Remove(id)) if self.is_counted_on(NodeId(id)) => {
                request.until = request.until.min(now() + FOLLOWED_MAX);
                self.removals.push((NodeId(id), request));
            }
            _ => self.answer(request, Ok(())),
        }
    }

    fn answer_removals(&mut self) {
        for (id, request) in std::mem::take(&mut self.removals) {
            match request.until > now() && self.is_counted_on(id) {
                true => self.removals.push((id, request)),
                false => self.answer(request, Ok(())),
            }
        }
    }

    fn answer(&self, request: Request, outcome: Result<(), Error>) {
        let error = outcome.err().as_ref().map(refusal);
        let members = self.roster.describe();
        let answer = MemberAnswer { error, members };
        (request.reply)(Some(Bytes::from(answer.encode_to_vec())));
    }

    /// Lets a member vote that was added for that, once it holds nearly all of the log.
    fn promote(&mut self) {
        let joins = |member: &&Member| member.joins_as_voter && !member.votes;
        let joining: Vec<_> = self.roster.members.iter().filter(joins).collect();
        if joining.is_empty() {
            self.promote_at = None;
            return;
        }
        let now = now();
        if self.promote_at.is_some_and(|at| at > now) {
            return;
        }
        self.promote_at = Some(now + PROMOTE_EVERY);
        if self.proposed.is_some() || self.departure.is_some() || !self.leads() {
            return;
        }
        let linked = self.linked();
        let (matched, last) = self.matched();
        let holds = |id: &NodeId| {
            let matched = matched.iter().find(|(member, _)| member == id);
            matched.is_some_and(|(_, index)| index.0 + PROMOTE_LAG_MAX >= last.0 && index.0 > 0)
        };
        let ready = joining.iter().map(|member| member.id);
        let mut ready = ready.filter(|id| linked.contains_key(id) && holds(id));
        let Some(id) = ready.next() else {
            return;
        };
        let promoted = vec![id.0];
        // Nobody asked: the request that added it stays known.
        let request = self.roster.get(id).map_or(0, |member| member.request);
        let context = MemberChange {
            request,
            promoted,
            ..MemberChange::default()
        };
        self.propose(change(ChangeStep::Promote(id), &context));
        self.proposed = Some(Proposed::Promotion(id));
    }

    /// The last index of each member's log, and of this one's.
    fn matched(&self) -> (Vec<(NodeId, Index)>, Index) {
        let (sender, receiver) = std::sync::mpsc::channel();
        let reply = Box::new(move |matched| drop(sender.send(matched)));
        self.parts.handle.matched(DATA_GROUP, reply);
        let matched = receiver.recv().ok().and_then(Result::ok);
        let status = self.parts.handle.status(DATA_GROUP).unwrap_or_default();
        (matched.unwrap_or_default(), status.last_index)
    }
}

/// The members to link to, and those that were removed.
pub(super) fn others(roster: &Roster, peers: &PeerBook, me: NodeId, moved: &Addresses) -> Members {
    let removed = roster.table.removed.keys().copied().collect();
    let mut members = Members {
        urls: BTreeMap::new(),
        removed,
    };
    members.urls = if peers.is_ahead_of(roster.table.index) {
        peers.urls()
    } else {
        let noted = |member: &&Member| peers.get(member.id).is_some();
        let noted = roster.members.iter().filter(noted);
        let staying = noted.map(|one| (one.id, one.peer_urls.clone()));
        // The joint configuration may need the vote of a member that is being removed.
        let with_urls = |id: &NodeId| Some((*id, peers.get(*id)?.peer_urls));
        staying
            .chain(roster.leaving.iter().filter_map(with_urls))
            .collect()
    };
    for (id, urls) in &mut members.urls {
        let new = peers.get(*id).and_then(|peer| moved.get(&peer.name));
        if let Some(new) = new {
            urls.retain(|url| !new.contains(url));
            urls.splice(..0, new.iter().cloned());
        }
    }
    let others = |id: &NodeId, urls: &mut Vec<String>| *id != me && !urls.is_empty();
    members.urls.retain(others);
    members.urls.retain(|id, _| !members.removed.contains(id));
    members
}

pub(super) fn change(step: ChangeStep, context: &MemberChange) -> Change {
    Change {
        steps: vec![step],
        context: context.encode_to_vec().into(),
    }
}

/// The refusal of a change that the group does not allow: it knows the members a moment before the roster does.
fn refused(error: ChangeError) -> Error {
    match error {
        ChangeError::AlreadyMember(_) => Error::MemberExists,
        ChangeError::NotMember(_) => Error::MemberNotFound,
        ChangeError::NotLearner(_) => Error::NotLearner,
        ChangeError::NotInSync { .. } => Error::LearnerNotReady,
        ChangeError::NoVoters => Error::NotEnoughStarted,
        other => Error::Refused(other.to_string()),
    }
}
