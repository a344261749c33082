//! The driver's side of a [`Client`]: requests and responses, the member's row, and time.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::{Action, Call, Client, Completion, Epoch, Flight, error};
use crate::error::{StoreError, StoreErrorKind as Kind};
use crate::messages::Moment;
use crate::service::protocol::{
    Command, LEASE_TICKS, Message, Request, Response, TICKS_PER_ELECTION,
};
use crate::testing::{Bug, bug};

/// A member that has used no lock, counter or channel for so long gives up its epoch, and sends nothing more.
const IDLE_TICKS: u64 = 60 * TICKS_PER_ELECTION as u64;
/// A request takes no further command beyond this size.
const REQUEST_BYTES: usize = 1 << 20;
/// The grants in one `Declare`.
const DECLARED_MAX: usize = 10_000;

const OUT_OF_CONTACT: &str = "this member lost contact with the cluster, so advisory locks and notifications may have been lost";
const NOTIFICATION_LOST: &str = "a notification may have been lost";

impl Client {
    /// For a member that has just started. Its calls fail after `patience_ticks` without a response.
    pub fn new(member: u64, patience_ticks: u64) -> Self {
        Self {
            member,
            patience_ticks,
            now: 0,
            epoch: Epoch::None,
            term: 0,
            has_row: false,
            is_paused: false,
            is_stopped: false,
            confirmed: 0,
            used: 0,
            last_call: 0,
            calls: BTreeMap::new(),
            draws: Vec::new(),
            flight: None,
            is_due: false,
            acknowledged: 0,
            commands: VecDeque::new(),
            received: 0,
            is_subscribed: false,
            sessions: BTreeMap::new(),
            listeners: BTreeSet::new(),
            actions: VecDeque::new(),
        }
    }

    /// Whether it needs no ticks.
    pub fn is_idle(&self) -> bool {
        let has_calls = !self.calls.is_empty() || !self.draws.is_empty();
        self.is_stopped || (self.epoch == Epoch::None && !has_calls && self.flight.is_none())
    }

    /// The next thing to do.
    pub fn pop_action(&mut self) -> Option<Action> {
        if !self.actions.is_empty() || self.is_stopped {
            return self.actions.pop_front();
        }
        if self.epoch == Epoch::None && !self.is_paused && (self.has_row || !self.calls.is_empty())
        {
            (self.epoch, self.has_row) = (Epoch::Changing, false);
            return Some(match self.calls.is_empty() {
                true => Action::DeleteRow,
                false => Action::WriteRow,
            });
        }
        let is_due = self.is_due || !self.commands.is_empty() || !self.draws.is_empty();
        (is_due && self.flight.is_none()).then(|| Action::Send(self.request()))
    }

    /// Ends the request in flight; `None` if it got no response. The next one may follow at once, so the driver pauses before a `None`.
    pub fn receive(&mut self, response: Option<Response>) {
        let Some(flight) = self.flight.take() else {
            return;
        };
        // An advisory grant in a late response might have been revoked already.
        let is_late = flight.epoch != 0 && self.has_expired(flight.sent);
        let Some(response) = response.filter(|one| one.term >= self.term && !is_late) else {
            let waiting = flight.draws.into_iter().filter(|draw| draw.call.is_some());
            self.draws.splice(..0, waiting);
            self.is_due |= self.epoch == Epoch::Held(flight.epoch);
            return;
        };
        if self.epoch == Epoch::Held(flight.epoch) {
            match response.has_epoch {
                true => self.confirmed = flight.sent,
                false => self.lose_epoch(),
            }
        }
        let (stamp, term) = (response.stamp, response.term);
        let moment = |offset| Moment {
            timestamp: response.first + offset,
            stamp,
            term,
        };
        let plain = flight.draws.iter().filter(|draw| !draw.changes_schema);
        let plain = plain.count() as u64;
        let (mut next_plain, mut next_schema) = (0, plain + response.messages.len() as u64);
        for draw in flight.draws {
            let next = match draw.changes_schema {
                true => &mut next_schema,
                false => &mut next_plain,
            };
            let completion = Completion {
                moment: moment(*next),
                ..Completion::default()
            };
            *next += 1;
            let result = match draw.fence.is_some_and(|fence| self.is_broken(fence)) {
                true => Err(error(Kind::LocksLost)),
                false => Ok(completion),
            };
            if let Some(call) = draw.call {
                self.complete(call, result);
            }
        }
        if term > self.term {
            self.term = term;
            if !bug(Bug::ListenerSurvivesTerm) {
                self.end_listeners(NOTIFICATION_LOST);
            }
            self.restart();
        } else if flight.term == term && self.epoch == Epoch::Held(flight.epoch) {
            while self.acknowledged < response.applied && self.commands.pop_front().is_some() {
                self.acknowledged += 1;
            }
            for (offset, message) in (0..).zip(response.messages) {
                if response.skipped + offset == self.received {
                    self.received += 1;
                    self.apply(message, moment(plain + offset));
                }
            }
        }
    }

    /// The oracle has a message for this member.
    pub fn prompt(&mut self) {
        self.is_due |= matches!(self.epoch, Epoch::Held(_));
    }

    /// Says whether the applied rows have one of this member. One of an earlier process is deleted, which frees its locks at once.
    pub fn see_row(&mut self, has_row: bool) {
        self.has_row = has_row;
    }

    /// Ends [`Action::WriteRow`] with the new epoch, or with the error for the calls that needed it.
    pub fn row_written(&mut self, epoch: Result<u64, StoreError>) {
        match epoch {
            Ok(epoch) => {
                (self.epoch, self.confirmed, self.used) = (Epoch::Held(epoch), self.now, self.now);
                self.restart();
            }
            Err(error) => {
                (self.epoch, self.is_paused) = (Epoch::None, true);
                self.fail_calls(&error, |_| true);
            }
        }
    }

    /// Ends [`Action::DeleteRow`]. If the row is still there, the oracle removes it.
    pub fn row_deleted(&mut self) {
        (self.epoch, self.has_row) = (Epoch::None, false);
    }

    /// Counts the ticks that have passed since the last call, including those that the driver has missed.
    pub fn tick(&mut self, ticks: u64) {
        self.now += ticks;
        self.is_paused = false;
        let (now, patience, confirmed) = (self.now, self.patience_ticks, self.confirmed);
        let unavailable = error(Kind::Unavailable);
        self.fail_draws(&unavailable, |since| now - since > patience);
        self.fail_calls(&unavailable, |call| {
            now - call.since.max(confirmed) > patience
        });
        if !matches!(self.epoch, Epoch::Held(_)) {
            return;
        }
        if self.has_expired(confirmed) && !bug(Bug::AdvisoryLockWithoutLease) {
            self.end_advisory_holders(OUT_OF_CONTACT);
            self.end_listeners(OUT_OF_CONTACT);
        }
        let listens = |call: &Call| matches!(call.command, Command::Listen { .. });
        if self.is_subscribed && self.listeners.is_empty() && !self.calls.values().any(listens) {
            self.is_subscribed = false;
            self.send(0, Command::Unlisten);
        }
        let holds = (self.sessions.values()).any(|one| one.holds_any() && !one.is_lost);
        if holds || self.is_subscribed || !self.calls.is_empty() || !self.commands.is_empty() {
            self.used = now;
        }
        self.is_due = now - self.used <= IDLE_TICKS;
        if !self.is_due {
            (self.epoch, self.has_row) = (Epoch::None, true);
        }
    }

    /// Fails all calls, now and from now on.
    pub fn stop(&mut self) {
        self.is_stopped = true;
        let closed = error(Kind::Closed);
        self.fail_draws(&closed, |_| true);
        self.fail_calls(&closed, |_| true);
        self.end_advisory_holders("the server is stopping");
        self.end_listeners("the server is stopping");
        (self.epoch, self.flight) = (Epoch::None, None);
    }

    fn has_expired(&self, sent: u64) -> bool {
        self.now - sent >= u64::from(LEASE_TICKS)
    }

    fn request(&mut self) -> Request {
        let epoch = match self.epoch {
            Epoch::Held(epoch) => epoch,
            Epoch::None | Epoch::Changing => 0,
        };
        let mut bytes = 0;
        let commands = self.commands.iter().take_while(|(_, command)| {
            let before = bytes;
            bytes += command.size();
            before < REQUEST_BYTES
        });
        let draws = std::mem::take(&mut self.draws);
        let for_schema = draws.iter().filter(|draw| draw.changes_schema).count();
        let count = |count| u32::try_from(count).expect("each draw has a task that waits");
        let request = Request {
            member: self.member,
            epoch,
            term: self.term,
            received: self.received,
            skipped: self.acknowledged,
            commands: commands.cloned().collect(),
            timestamps: count(draws.len() - for_schema),
            schema_timestamps: count(for_schema),
        };
        self.is_due = false;
        self.flight = Some(Flight {
            sent: self.now,
            epoch,
            term: self.term,
            draws,
        });
        request
    }

    /// Starts the numbering of a new term or epoch: declares the grants, and repeats the calls.
    fn restart(&mut self) {
        self.commands.clear();
        (self.acknowledged, self.received, self.is_subscribed) = (0, 0, false);
        let mut commands = Vec::new();
        for (&id, session) in &mut self.sessions {
            let is_declared = session.holds_any() && !session.is_lost;
            session.is_known = is_declared || self.calls.contains_key(&session.newest);
            if is_declared {
                let grants = session.declaration();
                let chunks = grants.chunks(DECLARED_MAX);
                commands.extend(chunks.map(|chunk| (id, Command::Declare(chunk.to_vec()))));
            }
        }
        commands.push((0, Command::Declared));
        commands.extend((self.calls.values()).map(|call| (call.session, call.command.clone())));
        for (session, command) in commands {
            self.send(session, command);
        }
    }

    fn lose_epoch(&mut self) {
        (self.epoch, self.has_row, self.is_due) = (Epoch::None, true, false);
        self.commands.clear();
        self.end_advisory_holders(OUT_OF_CONTACT);
        self.end_listeners(OUT_OF_CONTACT);
        let mut lost = BTreeSet::new();
        for (&id, session) in &mut self.sessions {
            session.is_lost = session.holds_any();
            lost.extend(session.is_lost.then_some(id));
        }
        self.fail_calls(&error(Kind::LocksLost), |call| match call.command {
            Command::Lock { .. } => lost.contains(&call.session),
            Command::SetCounter { .. } | Command::Finish { .. } => true,
            _ => false,
        });
        // The oracle may have published them, and their listeners are still connected.
        if !bug(Bug::NotificationSentAgain) {
            for call in self.calls.values_mut() {
                call.command.lose_notifications();
            }
        }
    }

    fn fail_draws(&mut self, error: &StoreError, is_over: impl Fn(u64) -> bool) {
        let flight = self.flight.iter_mut().flat_map(|flight| &mut flight.draws);
        for draw in flight.chain(&mut self.draws) {
            if let Some(call) = draw.call.take_if(|_| is_over(draw.since)) {
                let failed = Action::Complete(call, Err(error.clone()));
                self.actions.push_back(failed);
            }
        }
        self.draws.retain(|draw| draw.call.is_some());
    }

    /// A `Finish` completes instead, and stays if listeners must still learn of it.
    fn fail_calls(&mut self, error: &StoreError, is_over: impl Fn(&Call) -> bool) {
        for (id, mut call) in std::mem::take(&mut self.calls) {
            if !call.is_awaited || !is_over(&call) {
                self.calls.insert(id, call);
                continue;
            }
            let result = match call.command {
                Command::Finish { .. } => Ok(Completion::default()),
                _ => Err(error.clone()),
            };
            self.complete(id, result);
            if let Command::Lock { .. } = call.command {
                self.send(call.session, Command::Cancel);
            } else if call.command.notifies() {
                call.is_awaited = false;
                self.calls.insert(id, call);
            }
        }
    }

    fn end_advisory_holders(&mut self, reason: &'static str) {
        let holders = (self.sessions.values_mut()).filter(|one| one.holds_advisory());
        let wakers = holders.filter_map(|session| session.end(reason));
        self.actions.extend(wakers.map(Action::Wake));
    }

    fn end_listeners(&mut self, reason: &'static str) {
        for id in std::mem::take(&mut self.listeners) {
            let waker = self.session(id).end(reason);
            self.actions.extend(waker.map(Action::Wake));
        }
    }

    fn apply(&mut self, message: Message, moment: Moment) {
        let mut completion = Completion {
            moment,
            ..Completion::default()
        };
        let (id, failure) = match message {
            Message::Granted(id, granted) => {
                completion.granted = granted;
                (id, None)
            }
            Message::Number(id, number) => {
                completion.number = number;
                (id, None)
            }
            Message::Done(id) => (id, None),
            Message::Failed(id, kind) => (id, Some(kind)),
            Message::NotificationsLost => return self.end_listeners(NOTIFICATION_LOST),
            Message::Notification(notification) => {
                self.listeners.retain(|id| {
                    let session = self.sessions.get_mut(id).expect("a listener is open");
                    let waker = session.notify(&notification);
                    self.actions.extend(waker.map(Action::Wake));
                    session.is_listening()
                });
                return;
            }
        };
        let Some(call) = self.calls.remove(&id).filter(|call| call.is_awaited) else {
            return;
        };
        if let Some(kind) = failure {
            return self.complete(id, Err(error(kind)));
        }
        match (call.command, self.sessions.get_mut(&call.session)) {
            (Command::Lock { request, .. }, Some(session)) => {
                session.grant(request, completion.granted.clone());
            }
            (Command::Listen { .. }, Some(session)) => {
                session.confirm_channels();
                self.listeners
                    .extend(session.is_listening().then_some(call.session));
            }
            _ => {}
        }
        self.complete(id, Ok(completion));
    }
}
