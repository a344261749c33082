//! The driver's side of a [`Client`]: its actions, the member's row, and time.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::{Action, Buckets, Call, Client, Completion, Epoch, Rounds, error};
use crate::error::{StoreError, StoreErrorKind as Kind};
use crate::messages::Moment;
use crate::service::protocol::{Command, LEASE_TICKS, Message, TICKS_PER_ELECTION};
use crate::testing::{Bug, bug};

/// A member that has used no lock, counter or channel for so long gives up its epoch, and sends nothing more.
const IDLE_TICKS: u64 = 60 * TICKS_PER_ELECTION as u64;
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
            flights: Vec::new(),
            flights_max: 1,
            last_flight: 0,
            rewound: 0,
            has_gap: false,
            rounds: Rounds::default(),
            is_waived: false,
            drawn: Vec::new(),
            replies: Vec::new(),
            buckets: Buckets::default(),
            sent: 0,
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
        self.is_stopped || (self.epoch == Epoch::None && !has_calls && self.flights.is_empty())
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
        self.next_request().map(Action::Send)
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
                self.buckets = Buckets {
                    announced: u64::MAX,
                    ..Buckets::default()
                };
                self.restart();
            }
            Err(error) => {
                (self.epoch, self.is_paused) = (Epoch::None, true);
                self.fail_calls(&error, |_| true);
            }
        }
    }

    /// Says that the row was written with an empty set of buckets. Otherwise the oracle assumes that the member uses all of them.
    pub fn clear_buckets(&mut self) {
        self.buckets.announced = 0;
    }

    /// An epoch and its buckets of advisory locks. The driver stores them, unless the epoch is revoked, and calls [`Self::buckets_written`].
    pub fn pop_buckets(&mut self) -> Option<(u64, u64)> {
        let Buckets {
            wanted,
            announced,
            is_announcing,
        } = &mut self.buckets;
        match self.epoch {
            Epoch::Held(epoch)
                if *wanted & !*announced != 0 && !std::mem::replace(is_announcing, true) =>
            {
                Some((epoch, *wanted))
            }
            _ => None,
        }
    }

    /// Ends [`Self::pop_buckets`] with the buckets, or with the error for the calls that needed them.
    pub fn buckets_written(&mut self, epoch: u64, buckets: Result<u64, StoreError>) {
        if self.epoch != Epoch::Held(epoch) {
            return;
        }
        self.buckets.is_announcing = false;
        let announced = self.buckets.announced;
        match buckets {
            Ok(buckets) => self.buckets.announced = buckets,
            Err(error) => {
                self.buckets.wanted = announced;
                self.fail_calls(&error, |call| call.command.buckets() & !announced != 0);
            }
        }
        self.complete_ready();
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
        if now - self.used <= IDLE_TICKS {
            // The round renews the lease.
            self.rounds.wanted = self.next_call();
        } else {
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
        (self.epoch, self.flights) = (Epoch::None, Vec::new());
    }

    pub(super) fn has_expired(&self, sent: u64) -> bool {
        self.now - sent >= u64::from(LEASE_TICKS)
    }

    /// If the term is new, forgets all that the former oracle has said and no session has received.
    pub fn enter_term(&mut self, term: u64) {
        if term <= self.term {
            return;
        }
        // The former oracle may have published them, and the new one might choose another order.
        if std::mem::replace(&mut self.term, term) != 0 && matches!(self.epoch, Epoch::Held(_)) {
            for call in self.calls.values_mut() {
                call.command.lose_notifications();
            }
        }
        if !bug(Bug::TimestampSurvivesTerm) {
            self.draws.append(&mut self.drawn);
        }
        if !bug(Bug::ListenerSurvivesTerm) {
            self.end_listeners(NOTIFICATION_LOST);
        }
        self.restart();
    }

    fn forget_commands(&mut self) {
        self.commands.clear();
        self.replies.clear();
        self.sent = 0;
    }

    /// Starts the numbering of a new term or epoch: declares the grants, and repeats the calls.
    fn restart(&mut self) {
        self.forget_commands();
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

    pub(super) fn lose_epoch(&mut self) {
        (self.epoch, self.has_row, self.is_due) = (Epoch::None, true, false);
        self.forget_commands();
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
        let flight = self.flights.iter_mut().flat_map(|flight| &mut flight.draws);
        for draw in flight.chain(&mut self.draws).chain(&mut self.drawn) {
            if let Some(call) = draw.call.take_if(|_| is_over(draw.since)) {
                let failed = Action::Complete(call, Err(error.clone()));
                self.actions.push_back(failed);
            }
        }
        self.draws.retain(|draw| draw.call.is_some());
        self.drawn.retain(|draw| draw.call.is_some());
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

    pub(super) fn apply(&mut self, message: Message, moment: Moment) {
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
            Message::Numbers(id, first, count) => {
                (completion.number, completion.granted) = (Some(first), vec![count]);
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

        self.settle(id, failure.map_or(Ok(completion), Err));
    }

    /// Completes a call with the oracle's result, or keeps that for [`Self::complete_ready`].
    pub(super) fn settle(&mut self, id: u64, result: Result<Completion, Kind>) {
        let Some(call) = self.calls.remove(&id) else {
            return;
        };
        let buckets = call.command.buckets();
        let is_announced = buckets & !self.buckets.announced == 0 || bug(Bug::BucketNotAnnounced);
        let is_ready = call.needs <= self.rounds.covered
            && (buckets == 0 || (is_announced && !self.has_expired(self.confirmed)));
        match (&call.command, self.sessions.get_mut(&call.session), &result) {
            (Command::Lock { request, .. }, Some(session), Ok(grant)) if is_ready => {
                session.grant(request.clone(), grant.granted.clone())
            }
            // The next message may concern it already.
            (Command::Listen { .. }, Some(session), Ok(_)) => {
                session.confirm_channels();
                self.listeners
                    .extend(session.is_listening().then_some(call.session));
            }
            _ => {}
        }
        if !is_ready {
            self.calls.insert(id, call);
            self.replies.push((id, result));
        } else if call.is_awaited {
            self.complete(id, result.map_err(error));
        }
    }
}
