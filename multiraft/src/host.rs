//! The decisions of the host: which group steps, what goes to the log in one batch, when entries are applied.
//!
//! It owns no thread and reads no clock. Each [`HostCore::turn`] takes what is in the inbox, hands one batch with the
//! work of all groups to the log, applies one slice per group, and answers whom it can. Natural batching needs no
//! timer: what arrives while the log syncs is stepped together in the next turn. Only groups with something to do are
//! looked at.

mod applying;
mod backups;
mod forwarding;
mod guard;
mod pacing;
mod paused;
mod probe;
mod retention;
mod roll;
mod sending;
mod slots;
mod snapshotting;
mod stores;

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use raft_log::{GroupId, Log, NodeId, Ticket, WriteBatch};
use raft_node::StateMachine;
use raft_node::core::{DropReason, Membership, Message, PersistId, Role};
use raft_node::driver::{Event, Group, GroupError};
use tracing::info;

use crate::GroupStatus;
use crate::forward::ForwardMessage;
use crate::handle::{Directory, HostHandle, Newcomers};
use crate::inbox::{Inbox, InboxLimits, Request};
use crate::liveness::Beat;
use crate::silence::Silences;
use crate::snapshots::{HOLD_TICKS, Keeper};
use crate::transfer::SnapshotTransfer;
use crate::{HostError, Promise};
use backups::{Pauses, Readers};
use forwarding::Forwarder;
use guard::Guard;
use slots::{Slot, Slots};
use stores::Stores;

/// Ticks between two looks at what could be compacted: one second.
const HOUSEKEEPING_TICKS: u64 = 100;
/// Callers wait this long for a log that has accepted a batch, and finds no space for it.
const BLOCKED_TICKS_MAX: u64 = 10_000 / crate::TICK_MS;
/// Write batches that the log has not synced yet; the host collects no more until one completes.
const INFLIGHT_BATCHES_MAX: usize = 4;

/// Settings of a host.
#[derive(Clone, Copy, Debug)]
pub struct HostOptions {
    /// Bounds of each group's inbox.
    pub inbox: InboxLimits,
    /// Applied entries after which a group's state machine is asked to become durable, so that the log can be purged.
    /// Default 10,000, as etcd's `--snapshot-count`.
    pub snapshot_entries: u64,
    /// Ticks for which a log stays held after a snapshot was made, or after its holder last said so. Default
    /// [`HOLD_TICKS`].
    pub hold_ticks: u64,
}

impl Default for HostOptions {
    fn default() -> Self {
        Self {
            inbox: InboxLimits::default(),
            snapshot_entries: 10_000,
            hold_ticks: HOLD_TICKS,
        }
    }
}

/// Takes messages for peers. It may lose them, and must not block.
pub trait Outbox: Send + 'static {
    /// Sends one message.
    fn send(&mut self, group: GroupId, to: NodeId, message: Message);

    /// Sends one message about clients' work. Without an implementation it is lost.
    fn forward(&mut self, group: GroupId, to: NodeId, message: ForwardMessage) {
        let _ = (group, to, message);
    }

    /// Sends a beat of this store to a member's. Without an implementation it is lost.
    fn beat(&mut self, to: NodeId, beat: Beat) {
        let _ = (to, beat);
    }

    /// Begins to carry a snapshot to a member; never waits for it. Without an implementation the transfer fails.
    fn send_snapshot(&mut self, transfer: SnapshotTransfer) {
        drop(transfer);
    }

    /// Whether a member should lead instead of this one, whose links to the majority are lossy.
    fn is_better_connected(&self, _member: NodeId) -> bool {
        false
    }
}

/// For hosts without peers.
impl Outbox for () {
    fn send(&mut self, _: GroupId, _: NodeId, _: Message) {}
}

/// The work that is left after a turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Turn {
    /// Another turn has work to do without any new input.
    pub busy: bool,
    /// The newest batch that the log has not synced yet. Whoever runs the turns waits for it, or wakes the log for it.
    pub unsynced: Option<Ticket>,
    /// Every group's only voter is this member, so that nobody waits for its ticks while it syncs.
    pub sole_voter: bool,
    /// The tick at which the next turn is due when nothing arrives.
    pub deadline: Option<u64>,
}

/// A proposal that somebody waits for.
struct Proposal<O> {
    group: GroupId,
    reply: Promise<O>,
    /// Kept while another member may have to be asked.
    payload: Option<Bytes>,
}

/// All groups of a process on one log.
pub struct HostCore<S: StateMachine> {
    log: Log,
    options: HostOptions,
    slots: Slots<S>,
    inbox: Arc<Inbox<S::Output>>,
    directory: Arc<Directory>,
    newcomers: Arc<Newcomers<S>>,
    /// Groups that leave at the end of this turn.
    leaving: Vec<(GroupId, Promise<()>)>,
    taken: Vec<Request<S::Output>>,
    pauses: Pauses<S::Output>,
    readers: Readers,
    proposals: HashMap<u64, Proposal<S::Output>>,
    reads: HashMap<u64, Vec<Promise<()>>>,
    next_token: u64,
    inflight: VecDeque<(Ticket, Vec<(GroupId, PersistId)>)>,
    outbox: Box<dyn Outbox>,
    forwarder: Option<Forwarder<S::Output>>,
    keeper: Option<Keeper<S>>,
    stores: Option<Stores>,
    silences: Arc<Silences>,
    housekeeping_at: u64,
    /// Whether the disk is full, as the inbox was last told.
    full: bool,
    /// The part of that which is the log's.
    log_is_full: bool,
    /// The tick since which a batch of the log waits for space.
    blocked_since: Option<u64>,
    /// True while something else that writes to the log's disk finds no space.
    also_full: Box<dyn Fn() -> bool + Send>,
    /// When it is next tried to lead nothing on a full disk.
    leave_at: u64,
    pacing: pacing::Pacing,
    probe: probe::Probe,
    retention: retention::Retention,
    /// The position of the awake group that applies first in the next turn.
    apply_from: usize,
}

impl<S: StateMachine> HostCore<S> {
    /// Joins opened groups of one log. `wake` is called from any thread when the inbox is no longer empty.
    pub fn new(
        log: Log,
        groups: Vec<Group<S>>,
        options: HostOptions,
        outbox: Box<dyn Outbox>,
        wake: Box<dyn Fn() + Send + Sync>,
    ) -> (Self, HostHandle<S>) {
        let inbox = Arc::new(Inbox::new(options.inbox, wake));
        let slots = Slots::new(groups);
        let directory = Arc::<Directory>::default();
        for slot in slots.all() {
            directory.insert(slot.group.id(), Arc::clone(&slot.published));
        }
        let handle = HostHandle {
            inbox: Arc::clone(&inbox),
            groups: Arc::clone(&directory),
            newcomers: Arc::default(),
            silences: Arc::default(),
        };
        let mut host = Self {
            log,
            options,
            slots,
            inbox,
            directory,
            newcomers: Arc::clone(&handle.newcomers),
            leaving: Vec::new(),
            taken: Vec::new(),
            pauses: Pauses::default(),
            readers: Readers::default(),
            proposals: HashMap::new(),
            reads: HashMap::new(),
            next_token: 1,
            inflight: VecDeque::new(),
            outbox,
            forwarder: None,
            keeper: None,
            stores: None,
            silences: Arc::clone(&handle.silences),
            housekeeping_at: HOUSEKEEPING_TICKS,
            full: false,
            log_is_full: false,
            blocked_since: None,
            also_full: Box::new(|| false),
            leave_at: 0,
            pacing: pacing::Pacing::default(),
            probe: probe::Probe::default(),
            retention: retention::Retention::default(),
            apply_from: 0,
        };
        host.publish();
        (host, handle)
    }

    /// One round at tick `now` (never less than before): inputs, persistence, applying, answers.
    // Crates share the instances of a generic function only if it is never inlined.
    #[inline(never)]
    pub fn turn(&mut self, now: u64) -> Result<Turn, GroupError> {
        self.probe.run_if_due(now)?;
        self.complete()?;
        self.log.check_syncs()?;
        if let Some(keeper) = &self.keeper {
            // A leader that can make no snapshot would never bring a member that lags back.
            let healthy = keeper.setup.store.healthy();
            healthy.map_err(GroupError::Snapshots)?;
        }
        let shortage = self.log.shortage();
        match (&shortage, self.log_is_full) {
            (Some(error), false) => {
                tracing::warn!(%error, "writes are suspended until the log has free space");
            }
            (None, true) => tracing::info!("the log has free space again"),
            _ => {}
        }
        self.log_is_full = shortage.is_some();
        self.full = self.log_is_full || (self.also_full)();
        self.inbox.set_full(self.full);
        self.start_pacing_if_needed();
        self.slots.tick(now);
        self.take_inbox(now);
        self.take_arrived();
        if let Some(stores) = &mut self.stores {
            stores.set_full(self.full);
        }
        self.watch(now);
        self.pace(now);
        if self.full && now >= self.leave_at {
            self.leave_at = now + HOUSEKEEPING_TICKS;
            self.leave_full_disk(now);
        }
        self.forward_due(now);
        self.collect(now)?;
        self.answer_shrinks();
        self.serve_lagging(now);
        let mut busy = self.restore_step()? | self.apply()?;
        self.publish();
        self.send();
        self.serve_paused(now)?;
        self.answer(now);
        self.give_up(now);
        self.give_up_if_blocked(now);
        self.forward_answers(now);
        self.let_go(now);
        self.send_forward();
        busy |= self.forward_deadline().is_some_and(|at| at <= now)
            || !self.inbox.is_empty()
            || self.pauses.deadline().is_some_and(|at| at <= now)
            || self.inflight.front().is_some_and(|(ticket, _)| {
                // An error is reported by the next turn.
                self.log.is_durable(*ticket).unwrap_or(true)
            });
        self.slots.rest();
        Ok(Turn {
            busy,
            unsynced: self.inflight.back().map(|(ticket, _)| *ticket),
            sole_voter: self.slots.is_alone(),
            deadline: self.deadline(now),
        })
    }

    /// Lets the groups whose entries the log is writing [prepare](Group::prepare) them.
    pub fn prepare(&mut self) {
        for (group, _) in self.inflight.iter().flat_map(|(_, groups)| groups) {
            if let Some(at) = self.slots.place(*group) {
                self.slots.at(at).group.prepare();
            }
        }
    }

    /// Asks at each turn whether there is space for what the state machines write as well. While there is none, the host does
    /// as when its log finds none: it refuses proposals, gives back what it can, and leads nothing that others can lead.
    pub fn share_disk(&mut self, is_full: Box<dyn Fn() -> bool + Send>) {
        self.also_full = is_full;
    }

    /// Takes commands that give space back, such as a compaction of history, while the disk is full as well: clients' of
    /// this member and of those that pass them on. `gives_space` knows them by their payload. Any thread calls it, for each
    /// command while the disk is full: it must be quick.
    pub fn take_on_full_disk(&self, gives_space: fn(&Bytes) -> bool) {
        self.inbox.take_on_full_disk(gives_space);
    }

    /// True once [`HostHandle::stop`] was called.
    #[must_use]
    pub(crate) fn is_stopping(&self) -> bool {
        self.inbox.is_stopping()
    }

    /// True when everything that was proposed has been answered.
    #[must_use]
    pub(crate) fn is_drained(&self) -> bool {
        let forwarder = self.forwarder.as_ref();
        self.proposals.is_empty()
            && self.reads.is_empty()
            && self.pauses.deadline().is_none()
            && self.inbox.is_empty()
            && forwarder.is_none_or(Forwarder::is_empty)
            && self.keeper.as_ref().is_none_or(Keeper::is_empty)
    }

    /// A group's state machine, for checks.
    #[must_use]
    pub fn machine(&self, group: GroupId) -> Option<&S> {
        self.slots.get(group).map(|slot| slot.group.machine())
    }

    /// A group's core as it is now, for checks.
    #[must_use]
    pub fn core_status(&self, group: GroupId) -> Option<raft_node::core::Status> {
        self.slots.get(group).map(|slot| slot.group.status())
    }

    /// The membership that a group goes by, for checks.
    #[must_use]
    pub fn membership(&self, group: GroupId) -> Option<&Membership> {
        self.slots.get(group).map(|slot| slot.group.membership())
    }

    /// How many groups have something to do, or had in the last turn; the others cost nothing.
    #[must_use]
    pub fn groups_awake(&self) -> usize {
        self.slots.awake_len()
    }

    /// True while a group does nothing by itself.
    #[must_use]
    pub fn is_asleep(&self, group: GroupId) -> bool {
        self.slots
            .get(group)
            .is_some_and(|slot| slot.group.is_asleep())
    }

    /// Refuses what comes from now on, and answers everybody who still waits.
    pub fn fail(&mut self) {
        self.inbox.stop();
        self.inbox.take(&mut self.taken);
        self.taken.clear();
        self.pauses = Pauses::default();
        self.leaving.clear();
        self.retention.shrinks.clear();
        drop(self.newcomers.take());
        self.forwarder = None;
        if let Some(keeper) = &mut self.keeper {
            keeper.stop();
        }
        for slot in self.slots.all_mut() {
            slot.replaced = None;
            slot.reads.clear();
            slot.paused = Default::default();
            slot.published.stop();
        }
        // In their order, as everywhere.
        let mut proposals: Vec<_> = std::mem::take(&mut self.proposals).into_iter().collect();
        proposals.sort_unstable_by_key(|(token, _)| *token);
        drop(proposals);
        let mut reads: Vec<_> = std::mem::take(&mut self.reads).into_iter().collect();
        reads.sort_unstable_by_key(|(token, _)| *token);
    }

    /// Tells the groups which of their batches are on disk, in order.
    fn complete(&mut self) -> Result<(), GroupError> {
        while let Some((ticket, _)) = self.inflight.front() {
            if !self.log.is_durable(*ticket)? {
                break;
            }
            let (_, ids) = self.inflight.pop_front().expect("the front was just seen");
            for (group, id) in ids {
                self.slot(group).group.persisted(id);
            }
        }
        Ok(())
    }

    fn take_inbox(&mut self, now: u64) {
        let mut taken = std::mem::take(&mut self.taken);
        self.inbox.take(&mut taken);
        self.pauses.release(now, &mut taken);
        for request in taken.drain(..) {
            let Some(request) = self.pauses.defer(request) else {
                continue;
            };
            if (request.group()).is_some_and(|group| self.slots.place(group).is_none()) {
                // The group has left since the request was queued.
                request.refuse(HostError::NoGroup);
                continue;
            }
            match request {
                Request::Propose {
                    group,
                    payload,
                    reply,
                    stays,
                } => {
                    let found = &self.slot(group).group;
                    let (status, is_paused) = (found.status(), found.pause().is_some());
                    let leads = status.role == Role::Leader;
                    if stays && !leads {
                        reply.answer(Err(HostError::NotLeader(status.leader)));
                        continue;
                    }
                    if let Some(forwarder) = self.forwarder.as_mut().filter(|_| !leads) {
                        forwarder.propose(now, group, payload, reply);
                        continue;
                    }
                    if is_paused && let Some(error) = self.refusal(group) {
                        reply.answer(Err(error));
                        continue;
                    }
                    if !self.has_room(&payload) {
                        reply.answer(Err(HostError::NoSpace));
                        continue;
                    }
                    let kept = self.forwarder.as_ref().filter(|_| !stays);
                    let kept = kept.map(|_| payload.clone());
                    let token = self.expect_outcome(group, reply, kept);
                    self.slot(group).group.propose(token, payload);
                }
                Request::Change {
                    group,
                    change,
                    term,
                    reply,
                } => self.change_members(group, term, *change, reply),
                Request::Settled { group, reply } => reply.answer(self.settled_members(group)),
                Request::Read { group, done } => self.slot(group).reads.push(done),
                Request::Preview {
                    group,
                    covers_proposals,
                    done,
                } => self.slot(group).paused.add_preview(done, covers_proposals),
                Request::Deliver {
                    group,
                    from,
                    message,
                } => {
                    self.slot(group).group.receive(from, message);
                }
                Request::Forward {
                    group,
                    from,
                    message,
                } => self.take_forward(now, group, from, message),
                Request::Refused {
                    group,
                    from,
                    attempt,
                } => self.refuse_forward(now, group, from, attempt),
                Request::Call {
                    group,
                    to,
                    payload,
                    reply,
                } => self.take_call(now, (group, to), payload, reply),
                Request::Called {
                    group,
                    from,
                    boot,
                    id,
                    answer,
                } => self.take_called(now, group, from, (boot, id), answer),
                Request::HandOver { group, to } => self.slot(group).group.transfer(to),
                Request::Hasten { group } => self.slot(group).group.hasten_election(),
                Request::Matched { group, reply } => {
                    // Nobody wakes for it: what is known does not change meanwhile.
                    let matched = self.slots.get(group).map(|slot| slot.group.matched());
                    reply.answer(Ok(matched.unwrap_or_default()));
                }
                Request::Pause {
                    group,
                    pause,
                    reply,
                } => reply.answer(self.pause(now, group, pause)),
                Request::Retain { group, after } => self.readers.add(now, group, after),
                Request::Shrink(reply) => self.retention.shrinks.push(reply),
                Request::Join => self.take_newcomers(),
                Request::Leave { group, reply } => self.leaving.push((group, reply)),
                Request::Work(work) => work(),
                Request::Make { group, reply } => self.make_snapshot(group, reply),
                Request::Made { group, result } => self.snapshot_made(now, group, &result),
                Request::Beat { from, beat } => self.take_beat(now, from, beat),
                Request::Transfer { group, news } => self.transfer_news(now, group, news),
                Request::Arrived { group, arrived } => self.snapshot_arrived(group, *arrived),
                Request::Replace { group, reply } => self.replace_state(group, reply),
                Request::Keep { group } => self.keep_state(group),
                Request::Send {
                    group,
                    to,
                    above,
                    reply,
                } => self.send_state(now, group, to, above, reply),
                Request::Hold { group, hold } => match &mut self.keeper {
                    Some(keeper) if hold => keeper.hold(now, group),
                    Some(keeper) => keeper.release(group),
                    None => {}
                },
            }
        }
        self.taken = taken;
        for n in 0..self.slots.awake_len() {
            let slot = self.slots.awake(n);
            if !slot.reads.is_empty() {
                let token = self.next_token;
                self.next_token += 1;
                self.reads.insert(token, std::mem::take(&mut slot.reads));
                slot.group.read(token);
            }
            if slot.paused.has_arrivals() {
                self.start_previews(n);
            }
        }
    }

    /// Gathers what all groups must persist into one batch of the log.
    fn collect(&mut self, now: u64) -> Result<(), GroupError> {
        if self.inflight.len() >= INFLIGHT_BATCHES_MAX {
            // No group may rest with the records of this turn.
            for n in 0..self.slots.awake_len() {
                self.slots.awake(n).is_collected = false;
            }
            return Ok(());
        }
        let mut batch = WriteBatch::new();
        let (mut ids, mut repaired) = (Vec::new(), Vec::new());
        for n in 0..self.slots.awake_len() {
            let slot = self.slots.awake(n);
            slot.is_collected = true;
            if let Some(persist) = slot.group.collect(&mut batch) {
                ids.push((slot.group.id(), persist));
            }
            if matches!(slot.guard, Guard::On) && !slot.group.status().guarded {
                repaired.push(slot.group.id());
            }
        }
        self.keep_house(now, &mut batch);
        if batch.is_empty() {
            assert!(
                ids.is_empty(),
                "a persist id without a record would never complete"
            );
            if self.full {
                // Groups that hand over drop what was claimed for them.
                self.log.unclaim();
            }
            return Ok(());
        }
        // Proposals are refused as soon as the log is full; what was accepted before that is kept.
        let ticket = match self.slots.is_alone() {
            true => self.log.enqueue_deferrable(batch)?,
            false => self.log.enqueue_accepted(batch)?,
        };
        self.inflight.push_back((ticket, ids));
        for group in repaired {
            self.slot(group).guard = Guard::Ending(ticket);
        }
        Ok(())
    }

    fn publish(&mut self) {
        let now = self.slots.now();
        for n in 0..self.slots.awake_len() {
            self.note_members(n);
            let slot = self.slots.awake(n);
            let status = slot.group.status();
            let serving =
                status.is_sole_voter && status.committed_in_term && !slot.group.refuses_reads();
            slot.published.set_commit(serving, slot.group.read_index());
            if slot.guard.ends(&self.log) {
                info!(group = %slot.group.id(), "repaired: the log is complete again, and this member votes");
            }
            let published = GroupStatus {
                node: status.id,
                term: status.term,
                leader: status.leader,
                // Counted where it is published.
                leader_changes: 0,
                last_index: status.last_index,
                commit: slot.group.commit(),
                applied: slot.group.applied(),
                voters: slot.group.membership().voters.clone(),
                learners: slot.group.membership().learners.clone(),
                guarded: !slot.guard.is_off(),
                wants_state_above: slot.wants_state_above(),
                transferring: status.transferring,
            };
            let elected_by = || slot.group.elected_by();
            let former_voters = slot.group.former_voters();
            (slot.published).set_status(published, former_voters, elected_by);
            let campaign = slot.group.patience();
            slot.published
                .set_campaign(campaign.map(|(left, all)| (now + left, all)));
            debug_assert!(!serving || status.role == Role::Leader);
            self.slots.set_shared(n, !status.is_sole_voter);
        }
    }

    fn answer(&mut self, now: u64) {
        let mut slots = std::mem::take(&mut self.slots);
        for n in 0..slots.awake_len() {
            let slot = slots.awake(n);
            let id = slot.group.id();
            let (leader, applied) = (slot.group.status().leader, slot.group.applied());
            for event in slot.group.take_events() {
                let (Event::Applied(token, _)
                | Event::Unknown(token)
                | Event::ReadReady(token)
                | Event::Dropped(token, _)) = event;
                let route = self
                    .forwarder
                    .as_mut()
                    .and_then(|f| f.routes.remove(&token));
                if let (Some(route), Some(forwarder)) = (route, &mut self.forwarder) {
                    match event {
                        // The member that asked sees it when it applies it itself, or does not see it in time.
                        Event::Applied(..) | Event::Unknown(_) => {}
                        Event::ReadReady(_) => forwarder.read_ready(id, route, applied),
                        Event::Dropped(..) => forwarder.dropped(now, id, route),
                    }
                    continue;
                }
                match event {
                    Event::Applied(_, output) => {
                        if let Some(proposal) = self.proposals.remove(&token) {
                            proposal.reply.answer(Ok(output));
                        }
                    }
                    Event::Unknown(_) => {
                        if let Some(proposal) = self.proposals.remove(&token) {
                            proposal.reply.answer(Err(HostError::OutcomeUnknown));
                        }
                    }
                    Event::ReadReady(_) => {
                        for done in self.reads.remove(&token).into_iter().flatten() {
                            done.answer(Ok(()));
                        }
                    }
                    Event::Dropped(_, reason) => self.dropped(now, id, token, reason, leader),
                }
            }
        }
        self.slots = slots;
    }

    /// Answers callers in a group that has had no leader for as long as a command that is passed on may take: there may never be one.
    /// The next leader decides on commands that this member proposed while it led, and brings the state for which reads wait.
    fn give_up(&mut self, now: u64) {
        let Some(forwarder) = &mut self.forwarder else {
            return;
        };
        if self.proposals.is_empty() && !forwarder.waits_for_state() {
            return;
        }
        let patience = forwarder.timeout_ticks();
        for n in 0..self.slots.awake_len() {
            let slot = self.slots.awake(n);
            let status = slot.group.status();
            if status.leader.is_some() || status.is_sole_voter {
                slot.leaderless_since = None;
                continue;
            }
            let since = *slot.leaderless_since.get_or_insert(now);
            if now < since.saturating_add(patience) {
                continue;
            }
            let group = slot.group.id();
            forwarder.give_up_state(group);
            let lost = (self.proposals).extract_if(|_, proposal| proposal.group == group);
            let mut lost: Vec<_> = lost.collect();
            // In their order, as everywhere. Dropped, each answers that its outcome is unknown.
            lost.sort_unstable_by_key(|(token, _)| *token);
        }
    }

    /// Ends the waits for a log that lacks the space for an accepted batch. The log keeps the batch, and writes it once there is space.
    fn give_up_if_blocked(&mut self, now: u64) {
        let is_blocked = self.log_is_full && self.log.is_blocked_by_disk();
        self.blocked_since = is_blocked.then(|| self.blocked_since.unwrap_or(now));
        if (self.blocked_since).is_some_and(|since| now >= since + BLOCKED_TICKS_MAX) {
            let mut lost: Vec<_> = self.proposals.extract_if(|_, _| true).collect();
            // Dropped, each answers that its outcome is unknown.
            lost.sort_unstable_by_key(|(token, _)| *token);
            (self.retention.shrinks.drain(..))
                .for_each(|done| done.answer(Err(HostError::NoSpace)));
        }
    }

    /// Nothing came of a client's proposal or read here; another member may do it.
    fn dropped(
        &mut self,
        now: u64,
        group: GroupId,
        token: u64,
        reason: DropReason,
        leader: Option<NodeId>,
    ) {
        let error = match reason {
            DropReason::NotLeader(_) => HostError::NotLeader(leader),
            DropReason::Busy => HostError::Busy,
            DropReason::LeaderChanged => HostError::LeaderChanged,
            DropReason::Change(error) => HostError::Change(error),
        };
        let away = self
            .forwarder
            .as_mut()
            .filter(|_| reason != DropReason::Busy);
        if let Some(Proposal { reply, payload, .. }) = self.proposals.remove(&token) {
            match (away, payload) {
                (Some(forwarder), Some(payload)) => forwarder.propose(now, group, payload, reply),
                _ => reply.answer(Err(error)),
            }
        } else if let Some(reads) = self.reads.remove(&token) {
            match away {
                Some(forwarder) => forwarder.read(now, group, reads),
                None => reads
                    .into_iter()
                    .for_each(|done| done.answer(Err(error.clone()))),
            }
        }
    }

    fn deadline(&self, now: u64) -> Option<u64> {
        let groups = self.slots.deadline();
        let beats = self
            .stores
            .as_ref()
            .and_then(|stores| stores.next_deadline(now));
        let beats = beats.map(|at| at.max(now + 1));
        // Something may have become durable that lets the log shrink; an idle and clean store sleeps on. While proposals
        // are refused none of them wakes the host: it must look itself whether there is space again.
        let dirty = self.full || self.slots.is_dirty();
        let housekeeping = dirty.then_some(self.housekeeping_at);
        let leave = self.full.then_some(self.leave_at);
        let forward = self.forward_deadline().map(|at| at.max(now + 1));
        let rests = self.keeper.as_ref().and_then(|k| k.rests.deadline());
        let own = groups.into_iter().chain(housekeeping).chain(rests);
        let own = own.chain(self.pauses.deadline().map(|at| at.max(now + 1)));
        let own = own.chain(self.pacing.deadline(now));
        own.chain(forward).chain(beats).chain(leave).min()
    }

    fn slot(&mut self, group: GroupId) -> &mut Slot<S> {
        self.slots.wake(group)
    }

    /// Whether a command can be proposed. On a full disk those come here that give space back, and would keep the log from doing so
    /// if they had to wait for space themselves.
    fn has_room(&self, payload: &Bytes) -> bool {
        !self.full || self.log.claim(payload.len())
    }

    /// Keeps who waits for a proposal that a group is about to get, by the token for it.
    fn expect_outcome(
        &mut self,
        group: GroupId,
        mut reply: Promise<S::Output>,
        payload: Option<Bytes>,
    ) -> u64 {
        reply.set_under_way(true);
        // It leads, or knows who does.
        self.slot(group).leaderless_since = None;
        let token = self.token();
        let proposal = Proposal {
            group,
            reply,
            payload,
        };
        self.proposals.insert(token, proposal);
        token
    }

    fn token(&mut self) -> u64 {
        let token = self.next_token;
        self.next_token += 1;
        token
    }
}
