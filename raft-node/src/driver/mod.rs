//! Joins the core of one group to the log and to a state machine.
//!
//! A [`Group`] owns no thread and reads no clock: whoever runs it (the host loop of `multiraft`, or a simulator with one
//! thread) calls it in turns:
//!
//! 1. `propose`, `read`, `receive`, `tick`: inputs, which only move the core;
//! 2. [`Group::collect`]: what must become durable goes into a batch of the log, shared with other groups;
//! 3. [`Group::persisted`]: that batch is on disk; acknowledgements may leave;
//! 4. [`Group::apply`]: committed and locally durable entries reach the state machine, in slices;
//! 5. [`Group::take_messages`] and [`Group::take_events`]: what goes to peers and to waiting callers.
//!
//! A member that lags further than the log reaches gets a snapshot. [`Group::take_snapshots_needed`] names it, and who sends
//! one says so by [`Group::snapshot_report`]. Who receives one calls [`Group::receive_snapshot`] when its file is durable;
//! the log's new base goes into the next batch, and once that is on disk [`Group::restoring`] names the snapshot, until
//! the state machine was replaced and [`Group::restored`] says so. Nothing is applied meanwhile. A member whose state is
//! wrong while its log is right gets a snapshot too: [`Group::hold`] and [`Group::replace_state`].
//!
//! The group never applies an entry that its own log could lose: it stays at or below both the commit index and the
//! index that this log has on disk.

mod open;
mod pause;
mod preview;
mod reject;
mod restore;
mod retention;

use std::collections::VecDeque;
use std::error::Error;
use std::fmt;

use bytes::Bytes;
use raft_log::snapshot::SnapshotError;
use raft_log::{Base, ErrorKind, Incarnation, Log, LogError, Record, WriteBatch};

use crate::core::{
    Change, Core, DropReason, Effects, Fetch, Input, Membership, Message, PersistId, Role, Status,
};
use crate::testing::{Bug, bug};
use crate::{
    ApplyError, EntryKind, GroupId, Index, NodeId, Pause, StateMachine, Term, TickContext,
};

use preview::Previews;
use reject::Rejections;
use restore::Restore;

pub use flotilla_machine::group::{OpenError, bootstrap, bootstrap_after, newest_membership};
pub use open::GroupConfig;
pub use pause::Obstacle;

/// Entries of one apply slice at most, so that ticks and other groups get their turn.
const APPLY_ENTRIES_MAX: u64 = 512;
/// Bytes of one apply slice at most, plus one entry.
const APPLY_BYTES_MAX: usize = 1 << 20;

/// An error after which the group's member must stop.
#[derive(Debug)]
#[non_exhaustive]
pub enum GroupError {
    /// The log failed, or holds damage.
    Log(LogError),
    /// The state machine cannot go on.
    Apply(ApplyError),
    /// A sync of the snapshot store has failed: it makes and takes no snapshot any more.
    Snapshots(SnapshotError),
    /// A membership entry that cannot be read, at this index.
    Membership(Index),
}

impl fmt::Display for GroupError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Log(error) => error.fmt(f),
            Self::Apply(error) => error.fmt(f),
            Self::Snapshots(error) => error.fmt(f),
            Self::Membership(index) => write!(
                f,
                "the membership change at index {index} cannot be decoded; it was written by a newer version or the \
                 log is damaged"
            ),
        }
    }
}

impl Error for GroupError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        match self {
            Self::Log(error) => Some(error),
            Self::Apply(error) => Some(error),
            Self::Snapshots(error) => Some(error),
            Self::Membership(_) => None,
        }
    }
}

impl From<LogError> for GroupError {
    fn from(error: LogError) -> Self {
        Self::Log(error)
    }
}

/// What a waiting caller learns. Each token that was given to [`Group::propose`] or [`Group::read`] occurs exactly once.
#[derive(Debug)]
pub enum Event<T> {
    /// The proposal was applied; a change of the membership also ended. The output is that of its first entry.
    Applied(u64, T),
    /// The state machine has reached the index of the read.
    ReadReady(u64),
    /// Nothing was proposed, or the read was given up.
    Dropped(u64, DropReason),
    /// The proposal was overwritten or the leader changed before it was applied here: its outcome is unknown.
    Unknown(u64),
}

/// One group: core, log and state machine.
pub struct Group<S: StateMachine> {
    id: GroupId,
    core: Core,
    log: Log,
    machine: S,
    effects: Effects,
    /// Messages that wait for a persist batch, in the order of the batches.
    after_persist: VecDeque<(PersistId, NodeId, Message)>,
    messages: Vec<(NodeId, Message)>,
    /// Proposals in the log and not applied yet; indexes ascend.
    proposals: VecDeque<(Index, Term, u64)>,
    /// Reads whose index is known and not applied yet.
    reads: Vec<(Index, u64)>,
    /// Changes of the membership that are applied and whose joint configuration is not left yet.
    changes: Vec<(u64, S::Output)>,
    /// A membership entry of a leader's that cannot be read.
    unreadable: Option<Index>,
    /// Why the state machine cannot go on.
    failure: Option<ApplyError>,
    /// Why it applies nothing at the moment.
    pause: Option<Pause>,
    /// An earlier run of this member, or a former member, may have applied the entries up to here.
    exposed: Index,
    previews: Previews,
    rejections: Rejections<S::Output>,
    /// The guard of this incarnation has ended, which the log does not say yet.
    repaired: Option<u64>,
    events: Vec<Event<S::Output>>,
    outputs: Vec<S::Output>,
    commands: Vec<Bytes>,
    commit: Index,
    applied: Index,
    /// Memberships that entries above the base led to, ascending; the base's own is in front.
    memberships: VecDeque<(Index, Membership)>,
    /// After a restart only the newest applied membership is known: the base does not move to below this index, where
    /// another one may have been in force.
    unknown_memberships_below: Index,
    base: Base,
    /// Entries kept in the log below the applied index, for members that lag.
    catch_up_entries: u64,
    /// Size in bytes up to which the log is kept; `None` for a bound on the number of entries alone.
    log_bytes: Option<u64>,
    /// A reader needs the entries after this index, as far as the newest so many bytes of the log have them.
    reader: Option<(Index, u64)>,
    /// The log begins anew after a snapshot, or is going to, that the state machine has not taken up; or the state is
    /// being replaced by one.
    restore: Option<Restore>,
    /// A follower applies nothing: its state is to be replaced.
    held: bool,
    /// Members that need a snapshot, and the term in which this member leads.
    snapshots_needed: Vec<(NodeId, Term)>,
}

impl<S: StateMachine> Group<S> {
    /// The group's id.
    #[must_use]
    pub fn id(&self) -> GroupId {
        self.id
    }

    /// The core's view: term, role, leader, indexes, membership.
    #[must_use]
    pub fn status(&self) -> Status {
        self.core.status()
    }

    /// The membership in force.
    #[must_use]
    pub fn membership(&self) -> &Membership {
        self.core.membership()
    }

    /// The members that elected this one, if it leads.
    #[must_use]
    pub fn elected_by(&self) -> Vec<NodeId> {
        self.core.elected_by()
    }

    /// What this member, if it leads, knows the log of each member to hold.
    #[must_use]
    pub fn matched(&self) -> Vec<(NodeId, Index)> {
        self.core.matched()
    }

    /// As [`Core::patience`].
    #[must_use]
    pub fn patience(&self) -> Option<(u64, u64)> {
        self.core.patience()
    }

    /// The last index that the state machine has applied.
    #[must_use]
    pub fn applied(&self) -> Index {
        self.applied
    }

    /// The newest commit index known here.
    #[must_use]
    pub fn commit(&self) -> Index {
        self.commit
    }

    /// The state machine.
    #[must_use]
    pub fn machine(&self) -> &S {
        &self.machine
    }

    /// Proposes a command. The token comes back in one [`Event`].
    pub fn propose(&mut self, token: u64, payload: Bytes) {
        self.step(Input::Propose {
            token: Some(token),
            kind: EntryKind::Normal,
            payload,
        });
    }

    /// Proposes a change of the membership. The token comes back in one [`Event`]: when the change is applied and no joint
    /// configuration is in force any more, or with the reason why nothing was proposed.
    pub fn propose_change(&mut self, token: u64, change: Change) {
        self.step(Input::Change { token, change });
    }

    /// Asks for a linearizable read. The token comes back when the state machine is recent enough.
    pub fn read(&mut self, token: u64) {
        self.step(Input::Read { token });
    }

    /// Hands leadership over to another voter; [`Status::transferring`] tells whether that is under way.
    pub fn transfer(&mut self, to: NodeId) {
        self.step(Input::Transfer { to });
    }

    /// As `Core::hasten_election`.
    pub fn hasten_election(&mut self) {
        self.core.hasten_election(&mut self.effects);
        self.absorb();
    }

    /// Leaves it to the owner to start elections, with [`Self::hasten_election`]. Returns whether one is due.
    pub fn defer_elections(&mut self) -> bool {
        self.core.defer_elections()
    }

    /// As `Core::change_in_progress`.
    #[must_use]
    pub fn change_in_progress(&self) -> bool {
        self.core.change_in_progress()
    }

    /// While a change is in progress, the voters of the membership that was applied last: a majority may still need them.
    #[must_use]
    pub fn former_voters(&self) -> Vec<NodeId> {
        let applied = self
            .memberships
            .back()
            .filter(|_| self.change_in_progress());
        applied.map_or_else(Vec::new, |(_, applied)| {
            [&applied.voters[..], &applied.voters_outgoing].concat()
        })
    }

    /// Gives each token that is still out its [`Event`], for a group that is about to be dropped.
    pub fn give_up(&mut self) {
        self.core.resign(&mut self.effects);
        self.absorb();
        self.forget_from(Index::ZERO);
        let changes = self.changes.drain(..);
        (self.events).extend(changes.map(|(token, _)| Event::Unknown(token)));
        let dropped = |(_, token)| Event::Dropped(token, DropReason::LeaderChanged);
        self.events.extend(self.reads.drain(..).map(dropped));
    }

    /// Sends read rounds to no learner, and frequent ones only to the fastest majority.
    pub fn use_thrifty_rounds(&mut self) {
        self.core.use_thrifty_rounds();
    }

    /// Says whether the group may sleep: while the stores of all other members are alive. Returns true when that woke it.
    pub fn allow_sleep(&mut self, allowed: bool) -> bool {
        self.core.allow_sleep(allowed)
    }

    /// As `Core::sleep_without`.
    pub fn sleep_without(&mut self, absent: Vec<NodeId>) {
        self.core.sleep_without(absent);
    }

    /// True while the group does nothing by itself.
    #[must_use]
    pub fn is_asleep(&self) -> bool {
        self.core.is_asleep()
    }

    /// A message of a peer.
    pub fn receive(&mut self, from: NodeId, message: Message) {
        self.step(Input::Message { from, message });
    }

    /// Lets time pass: `elapsed` ticks since the last call, `now` of them since the group was opened.
    pub fn tick(&mut self, now: u64, elapsed: u64) {
        self.step(Input::Tick { ticks: elapsed });
        let status = self.core.status();
        let leading = status.committed_in_term.then_some(status.term);
        let mut commands = std::mem::take(&mut self.commands);
        self.machine
            .tick(TickContext { tick: now, leading }, &mut commands);
        self.failure = self.failure.take().or_else(|| self.machine.take_failure());
        for payload in commands.drain(..) {
            if leading.is_some() && self.log.claim(payload.len()) {
                self.step(Input::Propose {
                    token: None,
                    kind: EntryKind::Normal,
                    payload,
                });
            }
        }
        self.commands = commands;
    }

    /// True while reads wait for the clock to be read once more.
    #[must_use]
    pub fn waits_for_clock(&self) -> bool {
        self.core.waits_for_clock()
    }

    /// The clock was read after the last call of anything here, and no tick has passed.
    pub fn clock_read(&mut self) {
        self.step(Input::Tick { ticks: 0 });
    }

    /// Ticks until the core or the state machine has something to do, if nothing else happens.
    #[must_use]
    pub fn next_deadline(&self, now: u64) -> Option<u64> {
        if self.pause.is_some() {
            return Some(1);
        }
        let core = self.core.next_deadline();
        let machine = self
            .machine
            .next_deadline()
            .map(|at| at.saturating_sub(now));
        match (core, machine) {
            (Some(a), Some(b)) => Some(a.min(b)),
            (a, b) => a.or(b),
        }
    }

    /// Adds what must become durable to `batch`. Once that batch is on disk, give the id to [`Group::persisted`];
    /// ids are given back in the order in which they were handed out.
    pub fn collect(&mut self, batch: &mut WriteBatch) -> Option<PersistId> {
        self.core.ready(&mut self.effects);
        self.absorb();
        if let Some(number) = self.repaired.take() {
            // Until it is durable a start is guarded again, and finds soon that it need not be.
            let ended = Incarnation {
                number,
                guarded: false,
            };
            batch.push(self.id, Record::Incarnation(ended));
        }
        let persist = self.effects.persist.take()?;
        if persist.restart.is_some() {
            self.restart_log(batch, persist.id);
        }
        if let Some(from) = persist.truncate_from {
            batch.push(self.id, Record::Truncate(from));
            self.forget_from(from);
        }
        if !persist.entries.is_empty() {
            batch.push(self.id, Record::Entries(persist.entries));
        }
        if let Some(hard_state) = persist.hard_state {
            batch.push(self.id, Record::HardState(hard_state));
        }
        Some(persist.id)
    }

    /// The batch that carried `id` is on disk.
    pub fn persisted(&mut self, id: PersistId) {
        self.step(Input::Persisted(id));
        if let Some(restore) = &mut self.restore {
            restore.persisted(id);
        }
        while self
            .after_persist
            .front()
            .is_some_and(|(at, _, _)| *at <= id)
        {
            let (_, to, message) = self
                .after_persist
                .pop_front()
                .expect("the front was just seen");
            self.core.assert_attested(to, &message);
            self.messages.push((to, message));
        }
    }

    /// True when [`Group::apply`] has something to do.
    #[must_use]
    pub fn can_apply(&self) -> bool {
        let held = self.held && self.core.status().role != Role::Leader;
        self.restore.is_none() && !held && self.pause.is_none() && self.applied < self.apply_limit()
    }

    /// Applies one slice of committed entries. Returns true when more are waiting. Fails also with what went wrong in a tick.
    pub fn apply(&mut self) -> Result<bool, GroupError> {
        self.apply_counting(&mut 0)
    }

    /// As [`Group::apply`]. It adds the keys that the slice has touched to `keys`.
    pub fn apply_counting(&mut self, keys: &mut usize) -> Result<bool, GroupError> {
        if let Some(error) = self.failure.take() {
            return Err(GroupError::Apply(error));
        }
        let is_resuming = self.pause.is_some();
        if !is_resuming && !self.can_apply() {
            return Ok(false);
        }
        self.poll_pause()?;
        if self.pause.is_some() || (is_resuming && !self.can_apply()) {
            return Ok(false);
        }
        let from = self.applied.next();
        let limit = match from <= self.rejections.suspect {
            true => from,
            false => self.apply_limit(),
        };
        let end = Index(limit.0.min(self.applied.0 + APPLY_ENTRIES_MAX) + 1);
        let mut entries = self.log.entries(self.id, from..end, APPLY_BYTES_MAX)?;
        assert!(
            !entries.is_empty(),
            "the log returns at least one entry of a range that it holds"
        );
        for (entry, index) in entries.iter().zip(from.0..) {
            assert_eq!(
                entry.index,
                Index(index),
                "each entry is applied once, in order"
            );
        }
        // A membership change ends its slice, so that it is in force before the next entry.
        let mut membership = None;
        if let Some(at) = entries
            .iter()
            .position(|entry| entry.kind == EntryKind::Config)
        {
            entries.truncate(at + 1);
            let entry = &entries[at];
            let decoded = Membership::decode(&entry.payload)
                .map_err(|_| GroupError::Membership(entry.index))?;
            membership = Some(decoded);
        }
        self.outputs.clear();
        let is_alone = || pause::is_alone(&self.core);
        match (self.machine).apply_some(&entries, membership.as_ref(), &mut self.outputs, &is_alone)
        {
            Ok(applied) => *keys += applied,
            Err(error) => self.recover(error, &entries)?,
        }
        assert!(
            self.outputs.len() <= entries.len(),
            "a state machine gives one output per entry"
        );
        if self.outputs.len() < entries.len() {
            entries.truncate(self.outputs.len());
            membership = None;
        }
        let Some(last) = entries.last().map(|entry| entry.index) else {
            self.poll_pause()?;
            return Ok(self.can_apply());
        };
        for (entry, output) in entries.iter().zip(self.outputs.drain(..)) {
            while let Some(&(index, term, token)) = self.proposals.front() {
                if index > entry.index {
                    break;
                }
                self.proposals.pop_front();
                if index == entry.index && term == entry.term {
                    if entry.kind == EntryKind::Config {
                        self.changes.push((token, output));
                    } else {
                        self.events.push(Event::Applied(token, output));
                    }
                    break;
                }
                self.events.push(Event::Unknown(token));
            }
        }
        self.effects.recycle(entries);
        self.applied = last;
        self.step(Input::Applied(last));
        if let Some(membership) = membership {
            if !membership.is_joint() {
                self.end_changes();
            }
            self.memberships.push_back((last, membership));
            self.exposed = self.exposed.max(self.core.status().last_index);
        }
        self.release_reads();
        Ok(self.can_apply())
    }

    /// Lets the state machine [prepare](StateMachine::prepare) the entries that the log is writing, if this member is the only voter and
    /// has applied all others.
    pub fn prepare(&mut self) {
        let status = self.core.status();
        let is_next = status.persisted == self.applied && self.applied < status.last_index;
        if !is_next || !status.is_sole_voter || self.restore.is_some() {
            return;
        }
        let end = Index(status.last_index.0.min(self.applied.0 + APPLY_ENTRIES_MAX) + 1);
        // `apply` reads them again, and reports an error.
        if let Ok(entries) = self
            .log
            .entries(self.id, self.applied.next()..end, APPLY_BYTES_MAX)
        {
            self.machine.prepare(&entries);
        }
    }

    /// Entries that the state machine has applied but that would be replayed after a crash now.
    #[must_use]
    pub fn entries_not_durable(&self) -> u64 {
        self.applied
            .0
            .saturating_sub(self.machine.durable_index().0)
    }

    /// Asks the state machine to become durable, so that the log can be purged.
    pub fn request_persist(&mut self) {
        self.machine.request_persist();
    }

    /// Messages for peers that may leave now.
    pub fn take_messages(&mut self) -> impl Iterator<Item = (NodeId, Message)> + '_ {
        self.messages.drain(..)
    }

    /// Outcomes for waiting callers.
    pub fn take_events(&mut self) -> impl Iterator<Item = Event<S::Output>> + '_ {
        self.events.drain(..)
    }

    fn apply_limit(&self) -> Index {
        if bug(Bug::ApplyBeforeSync) {
            return (self.log.group(self.id)).map_or(Index(0), |it| it.last_index.min(self.commit));
        }
        self.commit.min(self.core.status().persisted)
    }

    fn step(&mut self, input: Input) {
        self.core.step(input, &mut self.effects);
        self.absorb();
    }

    /// Moves the effects of the last steps to where they belong; the persist batch stays for `collect`.
    fn absorb(&mut self) {
        if !self.effects.send_now.is_empty() {
            self.messages.append(&mut self.effects.send_now);
        }
        if !self.effects.needs_snapshot.is_empty() {
            let term = self.core.status().term;
            let needed = self.effects.needs_snapshot.drain(..).map(|to| (to, term));
            self.snapshots_needed.extend(needed);
        }
        if !self.effects.send_after.is_empty() {
            self.after_persist.extend(self.effects.send_after.drain(..));
        }
        for (token, index, term) in self.effects.proposed.drain(..) {
            self.proposals.push_back((index, term, token));
        }
        // A cut of entries that no persist batch has carried yet shows in the log's end alone.
        if !self.proposals.is_empty() {
            let last = self.core.status().last_index;
            while let Some(&(_, _, token)) = self.proposals.back().filter(|(i, _, _)| *i > last) {
                self.proposals.pop_back();
                self.events.push(Event::Unknown(token));
            }
        }
        if !self.previews.is_empty() {
            self.absorb_previews();
        }
        for (token, reason) in self.effects.dropped.drain(..) {
            self.events.push(Event::Dropped(token, reason));
        }
        self.unreadable = self.unreadable.or(self.effects.unreadable.take());
        if let Some(number) = self.effects.repaired.take() {
            self.repaired = Some(number);
            self.exposed = self.exposed.max(self.core.status().last_index);
        }
        if let Some(commit) = self.effects.commit.take() {
            assert!(commit >= self.commit, "the commit index went back");
            self.commit = commit;
        }
        self.reads.extend(
            self.effects
                .reads_ready
                .drain(..)
                .map(|(token, index)| (index, token)),
        );
        if !self.reads.is_empty() {
            self.release_reads();
        }
    }

    /// Serves the core's requests for entries that it no longer holds in memory. A peer that needs entries below the
    /// base needs a snapshot instead. Returns true when some were sent on, and more of them may follow at once. Fails
    /// when a leader sent what this member cannot read.
    pub fn fetch(&mut self) -> Result<bool, GroupError> {
        if let Some(index) = self.unreadable {
            return Err(GroupError::Membership(index));
        }
        let mut found = false;
        for Fetch {
            to,
            from,
            end,
            bytes_max,
        } in std::mem::take(&mut self.effects.fetch)
        {
            let entries = match self.log.entries(self.id, from..end, bytes_max) {
                // They left the log since they were asked for. The core, told of none, sees for itself.
                Err(error)
                    if matches!(error.kind(), ErrorKind::Compacted | ErrorKind::OutOfRange) =>
                {
                    Vec::new()
                }
                result => result?,
            };
            found |= !entries.is_empty();
            self.step(Input::EntriesFetched { to, entries });
        }
        Ok(found)
    }

    fn release_reads(&mut self) {
        let applied = self.applied;
        let events = &mut self.events;
        self.reads.retain(|&(index, token)| {
            let ready = index <= applied;
            if ready {
                events.push(Event::ReadReady(token));
            }
            !ready
        });
    }

    /// No joint configuration is in force: who waited for that hears of it.
    fn end_changes(&mut self) {
        let ended = self.changes.drain(..);
        self.events
            .extend(ended.map(|(token, output)| Event::Applied(token, output)));
    }

    /// The log from `from` on was overwritten: proposals there will not be applied under their index.
    fn forget_from(&mut self, from: Index) {
        while self
            .proposals
            .back()
            .is_some_and(|(index, _, _)| *index >= from)
        {
            let (_, _, token) = self.proposals.pop_back().expect("the back was just seen");
            self.events.push(Event::Unknown(token));
        }
    }
}
