//! The requests of a [`Client`] that are in flight, and the quorum rounds that confirm their responses.
//!
//! Each request carries the commands that no earlier one has. The oracle ignores commands after a gap; the client sees that in the response,
//! and goes back to the first unacknowledged one. After a gap in the messages it asks for all of them again.
//!
//! A response may arrive before its round, or have none. The client reads it at once, but completes a call only after a round that started
//! later than the call. So a grant needs no second round after a wait: the session cannot tell it from one that was delayed on the network.

use super::{Client, Completion, Draw, Epoch, Flight, error};
use crate::error::StoreErrorKind as Kind;
use crate::messages::Moment;
use crate::service::protocol::{Delivery, Request, Response};
use crate::testing::{Bug, bug};

/// A request takes no further command beyond this size.
const REQUEST_BYTES: usize = 1 << 20;

impl Client {
    /// Ends the oldest request in flight with its confirmed response; `None` if it got none. The next request may follow at once, so the
    /// driver pauses before a `None`.
    pub fn receive(&mut self, response: Option<Response>) {
        let number = self
            .flights
            .first()
            .map_or(0, |flight| flight.delivery.number);
        match response {
            Some(response) => self.respond(number, response, true),
            None => self.fail(number),
        }
    }

    /// Sets how many requests may be in flight. The default is one.
    pub fn set_flights_max(&mut self, count: usize) {
        self.flights_max = count.max(1);
    }

    /// Describes the request that [`Self::pop_action`] has just returned.
    pub fn delivery(&self) -> Delivery {
        self.flights
            .last()
            .map(|flight| flight.delivery)
            .unwrap_or_default()
    }

    /// Accepts a response. If it is not confirmed although the request needs that, [`Self::confirm`] or [`Self::fail`] must follow.
    pub fn respond(&mut self, number: u64, response: Response, is_confirmed: bool) {
        let Some(at) = self.position(number) else {
            return;
        };
        if response.term < self.term {
            return self.fail(number);
        }
        let mut flight = self.flights.remove(at);
        if !response.has_epoch && self.epoch == Epoch::Held(flight.epoch) {
            self.lose_epoch();
        }
        if response.term > self.term {
            self.enter_term(response.term);
        }
        if is_confirmed {
            self.cover(&flight);
        } else if bug(Bug::LeaseWithoutRound) {
            self.confirmed = self.now;
        }
        self.read(&mut flight, response);
        if flight.delivery.needs_round && !is_confirmed {
            flight.has_response = true;
            self.flights.insert(at, flight);
        }
    }

    /// Ends a request whose response has arrived before its round.
    pub fn confirm(&mut self, number: u64) {
        if let Some(at) = self.position(number) {
            let flight = self.flights.remove(at);
            self.cover(&flight);
        }
    }

    /// Ends a request that got no response, or whose round has failed.
    pub fn fail(&mut self, number: u64) {
        let Some(at) = self.position(number) else {
            return;
        };
        let flight = self.flights.remove(at);
        self.draws
            .extend(flight.draws.into_iter().filter(|draw| draw.call.is_some()));
        self.rewind(number);
        let has_calls = !self.calls.is_empty() || !self.draws.is_empty() || !self.drawn.is_empty();
        if has_calls || !self.flights.is_empty() || self.epoch == Epoch::Held(flight.epoch) {
            self.rounds.wanted = self.next_call();
        }
    }

    fn position(&self, number: u64) -> Option<usize> {
        self.flights
            .iter()
            .position(|flight| flight.delivery.number == number)
    }

    /// Sends the unacknowledged commands again, unless that has happened since a request left.
    fn rewind(&mut self, number: u64) {
        if number > self.rewound {
            (self.sent, self.rewound) = (0, self.last_flight);
        }
    }

    pub(super) fn next_request(&mut self) -> Option<Request> {
        let has_room = self.flights.len() < self.flights_max;
        let needs_round = has_room && self.rounds.wanted > self.rounds.started;
        if !needs_round && !self.is_due && self.sent == self.commands.len() && self.draws.is_empty()
        {
            return None;
        }
        // An oracle in the same process responds at once, so only its rounds are limited.
        let awaits_response = self.flights.iter().any(|flight| !flight.has_response);
        if awaits_response && !has_room {
            return None;
        }
        let epoch = match self.epoch {
            Epoch::Held(epoch) => epoch,
            Epoch::None | Epoch::Changing => 0,
        };
        let mut bytes = 0;
        let commands = self.commands.range(self.sent..).take_while(|(_, command)| {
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
            skipped: self.acknowledged + self.sent as u64,
            commands: commands.cloned().collect(),
            timestamps: count(draws.len() - for_schema),
            schema_timestamps: count(for_schema),
        };
        self.sent += request.commands.len();
        self.last_flight += 1;
        if needs_round {
            self.rounds.started = self.last_call;
        }
        self.flights.push(Flight {
            delivery: Delivery {
                number: self.last_flight,
                needs_round,
                follows: awaits_response && !self.has_gap,
            },
            sent: self.now,
            epoch,
            term: self.term,
            last_call: self.last_call,
            end: self.acknowledged + self.sent as u64,
            has_response: false,
            draws,
        });
        (self.is_due, self.has_gap) = (false, false);
        Some(request)
    }

    /// The oracle had no successor when a request was made.
    fn cover(&mut self, flight: &Flight) {
        if self.epoch == Epoch::Held(flight.epoch) {
            self.confirmed = self.confirmed.max(flight.sent);
        }
        let last_call = if bug(Bug::RoundCoversLaterCalls) {
            self.last_call
        } else {
            flight.last_call
        };
        self.rounds.covered = self.rounds.covered.max(last_call);
        if !self.drawn.is_empty() || !self.replies.is_empty() {
            self.complete_ready();
        }
    }

    /// Completes the calls that have their results and need not wait any longer.
    pub(super) fn complete_ready(&mut self) {
        for draw in std::mem::take(&mut self.drawn) {
            self.settle_draw(draw);
        }
        for (id, result) in std::mem::take(&mut self.replies) {
            self.settle(id, result);
        }
    }

    fn settle_draw(&mut self, draw: Draw) {
        let Some(call) = draw.call else { return };
        if draw.fence.is_some_and(|fence| self.is_broken(fence)) {
            self.complete(call, Err(error(Kind::LocksLost)));
        } else if draw.needs <= self.rounds.covered {
            self.complete(
                call,
                Ok(Completion {
                    moment: draw.moment,
                    ..Completion::default()
                }),
            );
        } else {
            self.drawn.push(draw);
        }
    }

    fn read(&mut self, flight: &mut Flight, response: Response) {
        let Response {
            first, stamp, term, ..
        } = response;
        let moment = |offset| Moment {
            timestamp: first + offset,
            stamp,
            term,
        };
        let plain = flight
            .draws
            .iter()
            .filter(|draw| !draw.changes_schema)
            .count() as u64;
        let mut next = [0, plain + response.messages.len() as u64];
        for mut draw in std::mem::take(&mut flight.draws) {
            let next = &mut next[usize::from(draw.changes_schema)];
            draw.moment = moment(*next);
            *next += 1;
            self.settle_draw(draw);
        }
        if flight.term != term || self.epoch != Epoch::Held(flight.epoch) {
            return;
        }
        while self.acknowledged < response.applied && self.commands.pop_front().is_some() {
            self.acknowledged += 1;
            self.sent = self.sent.saturating_sub(1);
        }
        if self.acknowledged < flight.end {
            self.rewind(flight.delivery.number);
        }
        if response.skipped > self.received {
            (self.has_gap, self.is_due) = (true, true);
        }
        for (offset, message) in (0..).zip(response.messages) {
            if response.skipped + offset == self.received {
                self.received += 1;
                self.apply(message, moment(plain + offset));
            }
        }
    }
}
