//! The oracle's side of the lock service: the lock table, the counters, the schema stamp, and the members that use them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::protocol::{
    Command, EpochRow, LEASE_TICKS, Message, NOTIFICATION_BYTES_MAX, Request, Response,
    TICKS_PER_ELECTION, advisory_buckets, granted_locks, size_of_notification,
};
use crate::extents::PlacedRequest;
use crate::locks::{CAPACITY, Outcome, Table};
use crate::messages::{Block, Name, Notification, Timestamp};
use crate::testing::{Bug, bug};

/// A member that sends no request for so long loses its epoch.
const SILENCE_TICKS: u32 = 4 * TICKS_PER_ELECTION;
/// A member asks in each tick. One that has missed so many counts as stalling, for twice an election timeout.
const LATE_TICKS: u32 = 3;
const STALLING_TICKS: u32 = 2 * TICKS_PER_ELECTION;
/// A stalling member loses its epoch once it has kept the sessions of others waiting for so long. Each of its transactions holds its locks for
/// several round trips, and all of them that are in a queue come before a later waiter.
const OBSTRUCTION_TICKS: u32 = 3 * TICKS_PER_ELECTION;
/// The same as `SILENCE_TICKS`, for an unreachable member whose declaration all others wait for.
const DECLARATION_TICKS: u32 = TICKS_PER_ELECTION;
/// A revoked row stays for so long: longer than the member keeps its advisory locks.
const REVOKED_TICKS: u32 = LEASE_TICKS + TICKS_PER_ELECTION;
/// Beyond this, a counter is emptied, which only leaves a gap in its sequence.
const COUNTERS_MAX: usize = 100_000;

/// A member and one of its sessions.
type Owner = (u64, u64);

/// A compare-and-swap of an epoch row. The server repeats it until it sees that the row has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RowChange {
    /// The member whose row it is.
    pub member: u64,
    /// The row before; `None` is no row.
    pub old: Option<EpochRow>,
    /// The row afterwards.
    pub new: Option<EpochRow>,
}

/// A member with a row.
struct Peer {
    row: EpochRow,
    /// It may hold locks of an earlier term that it has not declared.
    is_awaited: bool,
    /// Since its last request, or since its row was revoked if it had declared its locks.
    ticks: u32,
    /// Since its declaration last advanced. Its requests may arrive while all responses are lost.
    stalled_ticks: u32,
    /// The ticks for which it still counts as stalling.
    stalling_ticks: u32,
    /// Rises in each tick in which it stalls and blocks another member, and falls in the others.
    obstruction: u32,
    /// The buckets of the advisory locks that it may hold.
    buckets: u64,
    applied: u64,
    /// The number of messages that it has acknowledged; `outbox` has the others.
    acknowledged: u64,
    /// The number of messages that responses have carried.
    sent: u64,
    outbox: VecDeque<Message>,
    notification_bytes: usize,
    is_listening: bool,
    /// It was prompted, or is being served, so a new message needs no prompt.
    is_prompted: bool,
    /// The newest lock request of each session.
    sessions: BTreeMap<u64, Newest>,
}

#[derive(Default)]
struct Newest {
    call: u64,
    request: Option<Arc<PlacedRequest>>,
    /// The positions of its grant, which a cancel undoes.
    granted: Option<Vec<u32>>,
}

/// The lock service of one term.
pub struct Server {
    term: u64,
    /// `None` until the first timestamp of the term.
    stamp: Option<Timestamp>,
    table: Table<Owner>,
    peers: BTreeMap<u64, Peer>,
    /// Requests that wait for declarations, one for each session at most.
    deferred: Vec<(Owner, Arc<PlacedRequest>)>,
    /// Advisory grants that wait for the end of revoked rows, with their buckets; one for each session at most.
    withheld: Vec<(Owner, u64, Message)>,
    counters: BTreeMap<Name, Block>,
    prompts: Vec<u64>,
}

impl Peer {
    fn new(row: EpochRow, is_awaited: bool) -> Self {
        Self {
            row,
            is_awaited: is_awaited && !row.is_revoked,
            ticks: 0,
            stalled_ticks: 0,
            stalling_ticks: 0,
            obstruction: 0,
            buckets: u64::MAX,
            sent: 0,
            applied: 0,
            acknowledged: 0,
            outbox: VecDeque::new(),
            notification_bytes: 0,
            is_listening: false,
            is_prompted: false,
            sessions: BTreeMap::new(),
        }
    }

    fn acknowledge(&mut self, received: u64) {
        while self.acknowledged < received
            && let Some(message) = self.outbox.pop_front()
        {
            self.acknowledged += 1;
            if let Message::Notification(notification) = &message {
                self.notification_bytes -= size_of_notification(notification);
            }
        }
    }
}

impl Server {
    /// The server of a term. `rows` must include every change that was committed in an earlier term.
    pub fn new(term: u64, rows: &BTreeMap<u64, EpochRow>) -> Self {
        let peer = |(member, row): (&u64, &EpochRow)| (*member, Peer::new(*row, true));
        Self {
            term,
            stamp: bug(Bug::StampOfOldTerm).then_some(0),
            table: Table::new(crate::testing::lock_capacity().unwrap_or(CAPACITY)),
            peers: rows.iter().map(peer).collect(),
            deferred: Vec::new(),
            withheld: Vec::new(),
            counters: BTreeMap::new(),
            prompts: Vec::new(),
        }
    }

    /// Its term.
    pub fn term(&self) -> u64 {
        self.term
    }

    /// The schema stamp that the next timestamp would have; `None` before the first one.
    pub fn stamp(&self) -> Option<Timestamp> {
        self.stamp
    }

    /// Whether it needs no ticks.
    pub fn is_idle(&self) -> bool {
        self.peers.is_empty()
    }

    /// Follows the applied rows, which never go back: it frees the locks of each epoch that has ended.
    pub fn set_rows(&mut self, rows: &BTreeMap<u64, EpochRow>) {
        let known = self.peers.iter().map(|(member, peer)| (member, &peer.row));
        if known.eq(rows) {
            return;
        }
        let mut ended = std::mem::take(&mut self.peers);
        for (member, row) in rows {
            let is_same = ended.get(member).is_some_and(|peer| peer.row == *row);
            let kept = if is_same { ended.remove(member) } else { None };
            let mut peer = kept.unwrap_or_else(|| Peer::new(*row, false));
            // A lease counts from the member's last request, so the wait for its declaration has used some of it.
            let is_awaited = |old: &&Peer| old.is_awaited && old.row.epoch == row.epoch;
            if let Some(old) = ended.get(member).filter(is_awaited) {
                peer.ticks = old.ticks;
            }
            self.peers.insert(*member, peer);
        }
        let mut may_have_committed = false;
        for (member, peer) in ended {
            may_have_committed |= peer.is_awaited;
            for session in peer.sessions.into_keys() {
                may_have_committed |= self.table.holds_any((member, session));
                self.close((member, session));
            }
        }
        // Its commit may have taken effect without its `Finish`.
        if may_have_committed && !bug(Bug::SilentCommitOfLostMember) {
            self.publish(None);
        }
        self.resume();
    }

    /// Narrows the advisory locks that revoked rows keep from others. `announced` returns the durable buckets of a member and an epoch.
    pub fn set_buckets(&mut self, announced: &dyn Fn(u64, u64) -> Option<u64>) {
        for (member, peer) in self
            .peers
            .iter_mut()
            .filter(|(_, peer)| peer.row.is_revoked)
        {
            peer.buckets = announced(*member, peer.row.epoch).unwrap_or(u64::MAX);
        }
        self.resume();
    }

    /// The sessions for which a session waits, each with its member.
    pub fn blockers(&self, owner: (u64, u64)) -> Vec<(u64, u64)> {
        self.table.blockers(owner)
    }

    /// Counts time, and returns the changes of rows that are due. `is_unreachable` says whether nothing at all has been heard from a
    /// member for an election timeout.
    pub fn tick(&mut self, is_unreachable: impl Fn(u64) -> bool) -> Vec<RowChange> {
        let mut changes = Vec::new();
        let stalling = self
            .peers
            .iter()
            .filter(|(_, peer)| peer.stalling_ticks > 0);
        let obstructing: Vec<u64> = stalling
            .map(|(id, _)| *id)
            .filter(|id| self.blocks_others(*id))
            .collect();
        for (&member, peer) in &mut self.peers {
            peer.ticks = peer.ticks.saturating_add(1);
            peer.stalling_ticks = match peer.ticks >= LATE_TICKS {
                true => STALLING_TICKS,
                false => peer.stalling_ticks.saturating_sub(1),
            };
            peer.obstruction = match obstructing.contains(&member) {
                true => peer.obstruction.saturating_add(1),
                false => peer.obstruction.saturating_sub(1),
            };
            peer.stalled_ticks = peer.stalled_ticks.saturating_add(1);
            let is_revoked = true;
            let revoked = EpochRow {
                is_revoked,
                ..peer.row
            };
            let (limit, new) = match peer.row.is_revoked {
                true => (REVOKED_TICKS, None),
                false if peer.is_awaited && is_unreachable(member) => {
                    (DECLARATION_TICKS, Some(revoked))
                }
                false => (SILENCE_TICKS, Some(revoked)),
            };
            let is_obstructing = !peer.row.is_revoked && peer.obstruction > OBSTRUCTION_TICKS;
            if peer.ticks > limit
                || (peer.is_awaited && peer.stalled_ticks > limit)
                || is_obstructing
            {
                let old = Some(peer.row);
                changes.push(RowChange { member, old, new });
            }
        }
        changes
    }

    /// Whether a member has stalled for long enough to lose its epoch.
    #[cfg(test)]
    pub(super) fn is_obstructed(&self) -> bool {
        (self.peers.values()).any(|peer| peer.obstruction > OBSTRUCTION_TICKS)
    }

    /// Whether a session of another member waits for one of this member. Waiting for an advisory lock is normal, and does not count.
    fn blocks_others(&self, member: u64) -> bool {
        let mut others = self.peers.iter().filter(|(id, _)| **id != member);
        others.any(|(id, peer)| {
            peer.sessions.iter().any(|(session, newest)| {
                newest.request.as_ref().is_some_and(|one| !one.is_advisory)
                    && (self.table.blockers((*id, *session)).iter()).any(|owner| owner.0 == member)
            })
        })
    }

    /// Applies a request. `allocate` returns the first of so many new timestamps of this term; without them there is no response, and
    /// the request may be served again. `follows` is [`Delivery::follows`](super::Delivery::follows).
    pub fn serve(
        &mut self,
        request: &Request,
        follows: bool,
        allocate: impl FnOnce(u32) -> Option<Timestamp>,
    ) -> Option<Response> {
        let row = EpochRow {
            epoch: request.epoch,
            is_revoked: false,
        };
        let peer = self.peers.get_mut(&request.member);
        let mut peer = peer.filter(|peer| peer.row == row);
        let mut response = Response {
            term: self.term,
            has_epoch: peer.is_some(),
            first: 0,
            stamp: 0,
            applied: 0,
            skipped: 0,
            messages: Vec::new(),
        };
        if let Some(peer) = &mut peer {
            peer.ticks = 0;
        }
        if let Some(peer) = peer.filter(|_| request.term == self.term) {
            peer.acknowledge(request.received);
            peer.is_prompted = true;
            let mut applied = peer.applied;
            for (number, (session, command)) in (request.skipped..).zip(&request.commands) {
                if number == applied
                    || bug(if number < applied {
                        Bug::CommandAppliedTwice
                    } else {
                        Bug::CommandOvertakes
                    })
                {
                    applied = applied.max(number + 1);
                    self.apply((request.member, *session), command);
                }
            }
            let peer = self.peer(request.member);
            if applied > peer.applied {
                peer.stalled_ticks = 0;
            }
            (peer.applied, peer.is_prompted) = (applied, false);
            let omitted = if follows {
                peer.sent.saturating_sub(peer.acknowledged)
            } else {
                0
            };
            (response.applied, response.skipped) = (applied, peer.acknowledged + omitted);
            response.messages = peer.outbox.range(omitted as usize..).cloned().collect();
            peer.sent = peer.acknowledged + peer.outbox.len() as u64;
        }
        let count = u32::try_from(response.messages.len()).ok()?;
        let count = count.checked_add(request.timestamps)?;
        let count = count.checked_add(request.schema_timestamps)?.max(1);
        response.first = allocate(count)?;
        response.stamp = *self.stamp.get_or_insert(response.first);
        if request.schema_timestamps > 0 {
            self.stamp = Some(response.first + u64::from(count) - 1);
        }
        if bug(Bug::StampAfterBatch) {
            response.stamp = self.stamp?;
        }
        Some(response)
    }

    /// The next member that should call [`Client::prompt`](super::Client::prompt). A prompt may be lost.
    pub fn pop_prompt(&mut self) -> Option<u64> {
        self.prompts.pop()
    }

    fn peer(&mut self, member: u64) -> &mut Peer {
        let peer = self.peers.get_mut(&member);
        peer.expect("sessions end with their member's row")
    }

    fn newest(&mut self, (member, session): Owner) -> &mut Newest {
        self.peer(member).sessions.entry(session).or_default()
    }

    fn send(&mut self, member: u64, message: Message) {
        let peer = self.peer(member);
        peer.outbox.push_back(message);
        if !std::mem::replace(&mut peer.is_prompted, true) {
            self.prompts.push(member);
        }
    }

    fn apply(&mut self, owner: Owner, command: &Command) {
        let member = owner.0;
        match command {
            Command::Declare(grants) => {
                self.newest(owner);
                for (name, mode, scope, extent) in grants {
                    self.table.restore(owner, *name, *mode, *scope, extent);
                }
            }
            Command::Declared => {
                self.peer(member).is_awaited = false;
                self.resume();
            }
            Command::Lock { call, request } => {
                *self.newest(owner) = Newest {
                    call: *call,
                    request: Some(Arc::clone(request)),
                    granted: None,
                };
                match self.awaits_declarations() {
                    true => self.deferred.push((owner, Arc::clone(request))),
                    false => self.request(owner, request),
                }
            }
            Command::Cancel => {
                self.forget_request(owner);
                let newest = std::mem::take(self.newest(owner));
                if let Some((request, positions)) = newest.request.zip(newest.granted)
                    && !bug(Bug::CancelKeepsGrant)
                {
                    let locks = granted_locks(&request, &positions);
                    self.table.unlock(owner, &locks, request.scope);
                }
            }
            Command::Unlock(locks, scope) => self.table.unlock(owner, locks, *scope),
            Command::ReleaseSince(mark) => self.table.release_since(owner, *mark),
            Command::Finish {
                call,
                notifications,
            } => {
                self.table.release_since(owner, 0);
                self.publish(notifications.as_deref());
                self.send(member, Message::Done(*call));
            }
            Command::Close => {
                self.peer(member).sessions.remove(&owner.1);
                self.close(owner);
            }
            Command::NextNumber {
                call,
                counter,
                count,
            } => {
                let message = match self.take_numbers(*counter, *count) {
                    Some((first, count @ 2..)) => Message::Numbers(*call, first, count),
                    taken => Message::Number(*call, taken.map(|(first, _)| first)),
                };
                self.send(member, message);
            }
            Command::SetCounter {
                call,
                counter,
                block,
            } => {
                self.set_counter(*counter, *block);
                self.send(member, Message::Done(*call));
            }
            Command::Listen { call } => {
                self.peer(member).is_listening = true;
                self.send(member, Message::Done(*call));
            }
            Command::Unlisten => self.peer(member).is_listening = false,
        }
        self.deliver_resolved();
    }

    fn awaits_declarations(&self) -> bool {
        self.peers.values().any(|peer| peer.is_awaited) && !bug(Bug::GrantBeforeDeclarations)
    }

    /// Sends a grant, unless it has an advisory lock that a revoked member may still believe to hold.
    fn send_grant(&mut self, owner: Owner, buckets: u64, message: Message) {
        let may_hold = |peer: &Peer| peer.row.is_revoked && peer.buckets & buckets != 0;
        match buckets != 0 && self.peers.values().any(may_hold) && !bug(Bug::AdvisoryGrantAtOnce) {
            true => self.withheld.push((owner, buckets, message)),
            false => self.send(owner.0, message),
        }
    }

    /// Continues the requests that waited for other members' rows.
    fn resume(&mut self) {
        if !self.awaits_declarations() {
            for (owner, request) in std::mem::take(&mut self.deferred) {
                self.request(owner, &request);
            }
        }
        self.deliver_resolved();
        for (owner, buckets, message) in std::mem::take(&mut self.withheld) {
            self.send_grant(owner, buckets, message);
        }
    }

    fn request(&mut self, owner: Owner, request: &Arc<PlacedRequest>) {
        let outcome = self.table.request(owner, request.clone());
        self.deliver(owner, outcome);
    }

    fn deliver_resolved(&mut self) {
        while let Some((owner, outcome)) = self.table.pop_resolved() {
            self.deliver(owner, outcome);
        }
    }

    fn deliver(&mut self, owner: Owner, outcome: Outcome) {
        let newest = self.newest(owner);
        let call = newest.call;
        let buckets = newest
            .request
            .as_ref()
            .map_or(0, |one| advisory_buckets(one));
        match outcome {
            Outcome::Waiting => {}
            Outcome::Failed(kind) => self.send(owner.0, Message::Failed(call, kind)),
            Outcome::Granted(positions) => {
                newest.granted = Some(positions.clone());
                self.send_grant(owner, buckets, Message::Granted(call, positions));
            }
        }
    }

    fn forget_request(&mut self, owner: Owner) {
        self.deferred.retain(|(other, _)| *other != owner);
        self.withheld.retain(|(other, ..)| *other != owner);
        self.table.cancel(owner);
    }

    fn close(&mut self, owner: Owner) {
        self.forget_request(owner);
        self.table.remove(owner);
    }

    fn publish(&mut self, notifications: Option<&[Notification]>) {
        if notifications.is_some_and(<[_]>::is_empty) {
            return;
        }
        let sizes = notifications
            .into_iter()
            .flatten()
            .map(size_of_notification);
        let bytes: usize = sizes.sum();
        let listening = self.peers.iter().filter(|(_, peer)| peer.is_listening);
        for member in listening.map(|(member, _)| *member).collect::<Vec<_>>() {
            let peer = self.peer(member);
            let has_room = peer.notification_bytes + bytes <= NOTIFICATION_BYTES_MAX;
            let Some(notifications) = notifications.filter(|_| has_room) else {
                peer.is_listening = false;
                self.send(member, Message::NotificationsLost);
                continue;
            };
            peer.notification_bytes += bytes;
            for notification in notifications {
                self.send(member, Message::Notification(notification.clone()));
            }
        }
    }

    /// The first number, and how many it has taken.
    fn take_numbers(&mut self, counter: Name, wanted: u32) -> Option<(i64, u32)> {
        let block = self.counters.get_mut(&counter)?;
        let taken = block.take(wanted);
        if block.count == 0 {
            self.counters.remove(&counter);
        }
        Some(taken)
    }

    fn set_counter(&mut self, counter: Name, block: Option<Block>) {
        self.counters.remove(&counter);
        let is_valid = |block: &Block| block.term == self.term || bug(Bug::BlockOfOldTerm);
        if let Some(block) = block.filter(|block| is_valid(block) && block.count > 0) {
            if self.counters.len() >= COUNTERS_MAX {
                self.counters.pop_first();
            }
            self.counters.insert(counter, block);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::{Action, Client};

    #[test]
    fn member_that_receives_no_response_cannot_delay_grants_for_ever() {
        let (epoch, is_revoked) = (7, false);
        let mut server = Server::new(2, &BTreeMap::from([(1, EpochRow { epoch, is_revoked })]));
        let mut client = Client::new(1, 100);
        client.row_written(Ok(epoch));
        let Some(Action::Send(request)) = client.pop_action() else {
            panic!("the client does not declare its locks")
        };
        let ticks = (0..100).position(|_| {
            server.serve(&request, false, |_| Some(1)).unwrap();
            !server.tick(|_| false).is_empty()
        });
        assert_eq!(ticks, Some(SILENCE_TICKS as usize));
    }

    #[test]
    fn member_that_never_declares_delays_advisory_locks_by_one_lease() {
        for is_unreachable in [true, false] {
            let (epoch, is_revoked) = (7, false);
            let mut rows = BTreeMap::from([(1, EpochRow { epoch, is_revoked })]);
            let mut server = Server::new(2, &rows);
            let mut ticks = 0;
            while !rows.is_empty() {
                ticks += 1;
                for change in server.tick(|_| is_unreachable) {
                    rows = change.new.iter().map(|row| (1, *row)).collect();
                }
                server.set_rows(&rows);
            }
            assert_eq!(ticks, REVOKED_TICKS + 1);
        }
    }
}
