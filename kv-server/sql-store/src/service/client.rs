//! A member's side of the lock service: its epoch, the calls of its sessions, and a copy of their grants for the next oracle.

mod exchange;
mod flights;
mod session;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::task::{Poll, Waker};

use super::protocol::{
    Command, Delivery, NOTIFICATION_BYTES_MAX, NUMBERS_MAX, Request, granted_locks,
};
use crate::error::{StoreError, StoreErrorKind as Kind};
use crate::extents::PlacedRequest;
use crate::messages::{Block, DatabaseId, Event, Mode, Moment, Name, Notification, Scope};
use crate::testing::{Bug, bug};
use session::Session;

/// With so many unacknowledged commands, new calls fail. Releases are still queued: there are no more of them than grants.
const COMMANDS_MAX: usize = 100_000;

/// The result of a call. Each kind of call fills its own fields.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Completion {
    /// Of a timestamp or a grant.
    pub moment: Moment,
    /// As [`Grant::granted`](crate::Grant::granted). For several numbers of a counter, their count.
    pub granted: Vec<u32>,
    /// Of a counter.
    pub number: Option<i64>,
}

/// Work for the driver of a [`Client`].
#[derive(Debug)]
pub enum Action {
    /// Send it to the oracle, then call [`Client::receive`] once.
    Send(Request),
    /// Write this member's row with a new epoch, then call [`Client::row_written`].
    WriteRow,
    /// Delete this member's row, then call [`Client::row_deleted`] whatever the outcome.
    DeleteRow,
    /// A call has ended.
    Complete(u64, Result<Completion, StoreError>),
    /// A session has an event.
    Wake(Waker),
}

/// The locks of a session at the start of a commit.
#[derive(Clone, Copy, Debug)]
pub struct Fence {
    session: u64,
    releases: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Epoch {
    None,
    /// The driver is writing or deleting the row.
    Changing,
    Held(u64),
}

/// A call that waits for a message. A new oracle, or a new epoch, gets its command again.
struct Call {
    session: u64,
    command: Command,
    since: u64,
    /// It completes once [`Rounds::covered`] has reached this.
    needs: u64,
    /// False for a `Finish` whose caller has stopped waiting, while its notifications are still owed.
    is_awaited: bool,
}

/// A call that waits for a timestamp.
struct Draw {
    /// `None` once it has failed.
    call: Option<u64>,
    since: u64,
    /// As [`Call::needs`].
    needs: u64,
    fence: Option<Fence>,
    changes_schema: bool,
    moment: Moment,
}

/// A request that waits for its response, or for its round.
struct Flight {
    delivery: Delivery,
    sent: u64,
    epoch: u64,
    term: u64,
    /// The newest call that had started before it.
    last_call: u64,
    /// The number of commands up to its last one.
    end: u64,
    has_response: bool,
    draws: Vec<Draw>,
}

/// The progress of quorum rounds, in ids of calls.
#[derive(Default)]
struct Rounds {
    /// The newest call that needs a round.
    wanted: u64,
    /// A round has started after this call.
    started: u64,
    /// Such a round has succeeded.
    covered: u64,
}

/// The buckets of advisory locks in this epoch, as bits.
#[derive(Default)]
struct Buckets {
    wanted: u64,
    /// Every oracle assumes that the member may hold these.
    announced: u64,
    is_announcing: bool,
}

/// The lock service as one member uses it. The driver chooses the ids of sessions. After each call it takes all [`Self::pop_action`]s.
/// A method that returns a number starts a call, which ends with one [`Action::Complete`] unless it is cancelled or its session closes.
pub struct Client {
    member: u64,
    patience_ticks: u64,
    now: u64,
    epoch: Epoch,
    term: u64,
    /// The member may have a row, although it has no epoch.
    has_row: bool,
    /// A write of the row has failed since the last tick or call.
    is_paused: bool,
    is_stopped: bool,
    /// When the newest request that confirmed the epoch was sent.
    confirmed: u64,
    /// When the epoch was last needed.
    used: u64,
    last_call: u64,
    calls: BTreeMap<u64, Call>,
    draws: Vec<Draw>,
    /// Oldest first.
    flights: Vec<Flight>,
    flights_max: usize,
    last_flight: u64,
    /// The requests up to this one left before the client last went back to the unacknowledged commands.
    rewound: u64,
    /// A message is missing.
    has_gap: bool,
    rounds: Rounds,
    /// The call that is starting needs no round.
    is_waived: bool,
    /// Timestamps of this term that wait for their round.
    drawn: Vec<Draw>,
    /// The results of calls in this term and epoch that cannot complete yet.
    replies: Vec<(u64, Result<Completion, Kind>)>,
    buckets: Buckets,
    /// A request is due even without commands.
    is_due: bool,
    /// The number of commands that the oracle has acknowledged; `commands` has the others.
    acknowledged: u64,
    commands: VecDeque<(u64, Command)>,
    /// How many of those are in flight.
    sent: usize,
    received: u64,
    is_subscribed: bool,
    sessions: BTreeMap<u64, Session>,
    listeners: BTreeSet<u64>,
    actions: VecDeque<Action>,
}

fn error(kind: Kind) -> StoreError {
    let text = match kind {
        Kind::LocksLost => {
            "the transaction lost its locks, because this member was out of contact with the cluster"
        }
        Kind::Deadlock => "deadlock detected",
        Kind::LockTaken => "another session holds the lock",
        Kind::TooManyLocks => "the lock table is full",
        Kind::Unavailable => "the timestamp oracle has no leader, or does not respond",
        Kind::Closed => "the server is stopping",
        _ => "the session made another call while it waited for a lock",
    };
    StoreError::new(kind, text)
}

impl Client {
    /// Allocates a timestamp.
    pub fn now(&mut self) -> u64 {
        self.start_draw(None, false)
    }

    /// Starts a call that needs no round if `is_waived`. Its result may come from a deposed oracle, but from none before the newest confirmed one.
    pub fn waiving(&mut self, is_waived: bool, start: impl FnOnce(&mut Self) -> u64) -> u64 {
        self.is_waived = is_waived;
        let call = start(self);
        self.is_waived = false;
        call
    }

    /// Starts a commit.
    pub fn fence(&self, session: u64) -> Fence {
        let releases = self.sessions.get(&session).map_or(0, |one| one.releases);
        Fence { session, releases }
    }

    /// Whether the session has lost or released a lock that the commit relies on.
    pub fn is_broken(&self, fence: Fence) -> bool {
        self.sessions.get(&fence.session).is_some_and(|session| {
            let has_released = session.releases != fence.releases && !bug(Bug::CommitAfterRelease);
            (session.is_lost || has_released) && !bug(Bug::CommitIgnoresEpoch)
        })
    }

    /// Allocates the timestamp of an attempt to commit, at which the session held its locks.
    pub fn draw(&mut self, fence: Fence, changes_schema: bool) -> u64 {
        match self.is_broken(fence) {
            true => self.complete_at_once(Err(error(Kind::LocksLost))),
            false => self.start_draw(Some(fence), changes_schema),
        }
    }

    /// As [`Connection::lock`](crate::Connection::lock).
    pub fn lock(&mut self, session: u64, request: Arc<PlacedRequest>) -> u64 {
        self.interrupt(session);
        if self.session(session).is_lost {
            return self.complete_at_once(Err(error(Kind::LocksLost)));
        }
        let call = self.start(session, |call| Command::Lock { call, request });
        let session = self.session(session);
        (session.newest, session.is_known) = (call, true);
        call
    }

    /// Undoes the session's newest [`Self::lock`], even if it has completed.
    pub fn cancel(&mut self, id: u64, call: u64) {
        let Some(session) = self.sessions.get_mut(&id).filter(|one| one.newest == call) else {
            return;
        };
        session.newest = 0;
        if self.calls.remove(&call).is_some() {
            self.send(id, Command::Cancel);
        } else if let Some((request, positions)) = session.newest_grant.take() {
            self.unlock(id, granted_locks(&request, &positions), request.scope);
        }
    }

    /// As [`Connection::unlock`](crate::Connection::unlock).
    pub fn unlock(&mut self, id: u64, locks: Vec<(Name, Mode)>, scope: Scope) {
        if self.release(id, |session| session.unlock(&locks, scope)) {
            self.send(id, Command::Unlock(locks, scope));
        }
    }

    /// As [`Connection::release_since`](crate::Connection::release_since).
    pub fn release_since(&mut self, id: u64, mark: u32) {
        if self.release(id, |session| session.release_since(mark)) {
            self.send(id, Command::ReleaseSince(mark));
        }
    }

    /// As [`Connection::finish`](crate::Connection::finish). The call never fails.
    pub fn finish(&mut self, id: u64, notifications: Option<Vec<Notification>>) -> u64 {
        let has_released = self.release(id, |session| session.release_since(0));
        let is_silent = notifications.as_ref().is_some_and(Vec::is_empty);
        if self.is_stopped || (is_silent && !has_released && self.commands.is_empty()) {
            return self.complete_at_once(Ok(Completion::default()));
        }
        let call = self.next_call();
        let mut command = Command::Finish {
            call,
            notifications,
        };
        if command.size() > NOTIFICATION_BYTES_MAX || self.calls.len() >= COMMANDS_MAX {
            command.lose_notifications();
        }
        // The member declares no released lock to a successor, so a deposed oracle's word is enough.
        self.waiving(is_silent, |client| {
            client.queue(id, call, command);
            call
        })
    }

    /// As [`Connection::next_numbers`](crate::Connection::next_numbers).
    pub fn next_numbers(&mut self, session: u64, counter: Name, count: u32) -> u64 {
        // The count travels as one byte, whose greatest value stands for the limit.
        let count = if count < NUMBERS_MAX {
            count.min(u32::from(u8::MAX) - 1)
        } else {
            NUMBERS_MAX
        };
        self.start(session, |call| Command::NextNumber {
            call,
            counter,
            count,
        })
    }

    /// As [`Connection::set_counter`](crate::Connection::set_counter).
    pub fn set_counter(&mut self, session: u64, counter: Name, block: Option<Block>) -> u64 {
        if self.session(session).is_lost {
            return self.complete_at_once(Err(error(Kind::LocksLost)));
        }
        self.start(session, |call| Command::SetCounter {
            call,
            counter,
            block,
        })
    }

    /// As [`Connection::listen`](crate::Connection::listen).
    pub fn listen(&mut self, id: u64, database: DatabaseId, channels: Vec<String>) -> u64 {
        let session = self.session(id);
        let adds = session.want_channels(database, channels);
        if !session.is_listening() {
            self.listeners.remove(&id);
        }
        match adds {
            true => self.start(id, |call| Command::Listen { call }),
            false => self.complete_at_once(Ok(Completion::default())),
        }
    }

    /// As [`Connection::poll_event`](crate::Connection::poll_event).
    pub fn poll_event(&mut self, session: u64, waker: &Waker) -> Poll<Event> {
        self.session(session).poll_event(waker)
    }

    /// Ends a session and releases its locks. No draw of its commits may follow.
    pub fn close(&mut self, id: u64) {
        self.listeners.remove(&id);
        let Some(session) = self.sessions.remove(&id) else {
            return;
        };
        self.calls.remove(&session.newest);
        if session.is_known {
            self.send(id, Command::Close);
        }
        let flight = self.flights.iter_mut().flat_map(|flight| &mut flight.draws);
        for draw in flight.chain(&mut self.draws).chain(&mut self.drawn) {
            if draw.fence.is_some_and(|fence| fence.session == id) {
                draw.call = None;
            }
        }
    }

    fn session(&mut self, id: u64) -> &mut Session {
        self.sessions.entry(id).or_default()
    }

    fn next_call(&mut self) -> u64 {
        self.last_call += 1;
        self.last_call
    }

    /// Asks for a round after a new call, unless that is waived. Returns [`Call::needs`].
    fn need_round(&mut self, call: u64) -> u64 {
        if self.is_waived {
            return 0;
        }
        self.rounds.wanted = call;
        if bug(Bug::CallWithoutRound) { 0 } else { call }
    }

    fn complete(&mut self, call: u64, result: Result<Completion, StoreError>) {
        self.actions.push_back(Action::Complete(call, result));
    }

    fn complete_at_once(&mut self, result: Result<Completion, StoreError>) -> u64 {
        let call = self.next_call();
        self.complete(call, result);
        call
    }

    fn start_draw(&mut self, fence: Option<Fence>, changes_schema: bool) -> u64 {
        if self.is_stopped {
            return self.complete_at_once(Err(error(Kind::Closed)));
        }
        let call = self.next_call();
        let needs = self.need_round(call);
        self.draws.push(Draw {
            needs,
            moment: Moment::default(),
            call: Some(call),
            since: self.now,
            fence,
            changes_schema,
        });
        call
    }

    fn start(&mut self, session: u64, command: impl FnOnce(u64) -> Command) -> u64 {
        let call = self.next_call();
        if self.is_stopped {
            self.complete(call, Err(error(Kind::Closed)));
        } else if self.commands.len() >= COMMANDS_MAX {
            self.complete(call, Err(error(Kind::Unavailable)));
        } else {
            self.queue(session, call, command(call));
        }
        call
    }

    fn queue(&mut self, session: u64, call: u64, command: Command) {
        (self.used, self.is_paused) = (self.now, false);
        self.send(session, command.clone());
        let new = Call {
            session,
            command,
            since: self.now,
            needs: self.need_round(call),
            is_awaited: true,
        };
        self.calls.insert(call, new);
    }

    /// Without an epoch the oracle knows nothing of this member, and `restart` sends the calls later.
    fn send(&mut self, session: u64, command: Command) {
        if let Epoch::Held(_) = self.epoch {
            self.is_subscribed |= matches!(command, Command::Listen { .. });
            self.buckets.wanted |= command.buckets();
            self.commands.push_back((session, command));
        }
    }

    /// Fails a lock request that still waits, so that the oracle and the copy see the session's changes in one order.
    fn interrupt(&mut self, id: u64) {
        let Some(session) = self.sessions.get_mut(&id) else {
            return;
        };
        session.newest_grant = None;
        let call = std::mem::take(&mut session.newest);
        if self.calls.remove(&call).is_some() {
            self.send(id, Command::Cancel);
            self.complete(call, Err(error(Kind::Invalid)));
        }
    }

    /// Returns whether the oracle has to release something too.
    fn release(&mut self, id: u64, release: impl FnOnce(&mut Session) -> bool) -> bool {
        self.interrupt(id);
        self.sessions.get_mut(&id).is_some_and(|session| {
            let was_lost = session.is_lost;
            let has_released = release(session);
            session.releases += u64::from(has_released);
            session.is_lost &= session.holds_any();
            has_released && !was_lost
        })
    }
}
