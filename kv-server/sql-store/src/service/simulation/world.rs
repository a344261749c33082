//! The cluster of the simulation: three members, oracles that change, a network, and ranges with write intents.

use std::collections::{BTreeMap, BTreeSet};
use std::task::{Poll, Waker};

use crate::error::{StoreError, StoreErrorKind};
use crate::messages::{Event, Timestamp};
use crate::service::{
    Action, Client, Completion, Delivery, EpochRow, Request, Response, RowChange, Server,
    TICKS_PER_ELECTION,
};

pub(super) const MEMBERS: u64 = 3;
pub(super) const STEPS_PER_TICK: u64 = 12;
const PATIENCE_TICKS: u64 = 7 * TICKS_PER_ELECTION as u64;

/// A member, and the number of its process.
pub(super) type Process = (u64, u64);

/// What may go wrong. Each level includes the earlier ones.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub(super) enum Faults {
    None,
    /// Messages are lost, duplicated and delayed, and the oracle changes. No transaction may lose its locks.
    Network,
    /// Members are cut off, suspended and restarted.
    Members,
}

#[derive(Clone)]
struct Flight {
    delivery: Delivery,
    request: Vec<u8>,
    /// The newest term when it was made. A quorum can confirm that oracle, even after the next election.
    term: usize,
}

#[derive(Clone)]
enum Packet {
    Request(Process, Flight),
    /// A response, and whether a round has confirmed it.
    Response(Process, Delivery, Vec<u8>, bool),
    /// The end of a round at the oracle's own member, and whether it has succeeded.
    Round(Process, u64, bool),
    /// An epoch and its buckets.
    Buckets(Process, u64, u64),
    Prompt(u64),
    WriteRow(Process),
    DeleteRow(Process),
    Swap(RowChange),
    /// The part of an attempt for one key.
    Part(usize, u64, i64),
}

pub(super) struct Member {
    pub(super) client: Client,
    pub(super) process: u64,
    pub(super) results: BTreeMap<u64, Result<Completion, StoreError>>,
    /// The stamp and the schema that it has cached.
    pub(super) cache: Option<(Timestamp, i64)>,
    flights: BTreeMap<u64, Flight>,
    /// The term in which it takes itself for the oracle.
    leads: Option<usize>,
    cut_off_until: u64,
    suspended_until: u64,
    missed_ticks: u64,
}

/// An attempt to commit. It has taken effect once all its parts have arrived.
pub(super) struct Attempt {
    pub(super) at: Timestamp,
    pub(super) keys: Vec<u64>,
    pub(super) missing: usize,
    pub(super) is_aborted: bool,
}

struct Oracle {
    server: Server,
    next: Timestamp,
}

pub(super) struct World {
    random: u64,
    pub(super) step: u64,
    pub(super) faults: Faults,
    /// Sessions take no locks, so the loss of a member disconnects no listener elsewhere.
    pub(super) only_notifies: bool,
    /// Lost messages have made a member keep others waiting for so long that the oracle revokes its locks.
    pub(super) was_obstructed: bool,
    pub(super) members: Vec<Member>,
    pub(super) rows: BTreeMap<u64, EpochRow>,
    /// By epoch.
    buckets: BTreeMap<u64, u64>,
    /// By term, from 1.
    oracles: Vec<Oracle>,
    packets: BTreeMap<(u64, u64), Packet>,
    last_number: u64,
    pub(super) attempts: Vec<Attempt>,
    /// Values and their attempts, by key and timestamp. Each key is in a range of its own.
    versions: BTreeMap<(u64, Timestamp), (i64, usize)>,
    /// The latest read of each key.
    marks: BTreeMap<u64, Timestamp>,
    pub(super) timestamps: BTreeSet<Timestamp>,
}

impl Member {
    fn new(id: u64, process: u64) -> Self {
        Self {
            client: Client::new(id, PATIENCE_TICKS),
            process,
            results: BTreeMap::new(),
            cache: None,
            flights: BTreeMap::new(),
            leads: None,
            cut_off_until: 0,
            suspended_until: 0,
            missed_ticks: 0,
        }
    }
}

impl World {
    pub(super) fn new(seed: u64, faults: Faults) -> Self {
        let mut world = Self {
            random: seed,
            step: 0,
            faults,
            only_notifies: seed % 16 == 15,
            was_obstructed: false,
            members: (0..MEMBERS).map(|id| Member::new(id, 0)).collect(),
            rows: BTreeMap::new(),
            buckets: BTreeMap::new(),
            oracles: Vec::new(),
            packets: BTreeMap::new(),
            last_number: 0,
            attempts: Vec::new(),
            versions: BTreeMap::new(),
            marks: BTreeMap::new(),
            timestamps: BTreeSet::new(),
        };
        world.elect();
        world
    }

    /// SplitMix64.
    pub(super) fn below(&mut self, bound: u64) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.random ^ (self.random >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % bound
    }

    pub(super) fn unique(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    pub(super) fn member(&mut self, id: u64) -> &mut Member {
        &mut self.members[id as usize]
    }

    pub(super) fn is_alive(&self, (id, process): Process) -> bool {
        self.members[id as usize].process == process
    }

    pub(super) fn is_running(&self, id: u64) -> bool {
        let member = &self.members[id as usize];
        member.suspended_until <= self.step && member.missed_ticks == 0
    }

    pub(super) fn event(&mut self, id: u64, session: u64) -> Option<Event> {
        match self.member(id).client.poll_event(session, Waker::noop()) {
            Poll::Ready(event) => Some(event),
            Poll::Pending => None,
        }
    }

    /// Reads as a range does: it rejects later writes below `at`, and aborts an incomplete attempt.
    pub(super) fn read(&mut self, key: u64, at: Timestamp) -> i64 {
        let mark = self.marks.entry(key).or_default();
        *mark = at.max(*mark);
        for (_, (value, attempt)) in self.versions.range((key, 0)..(key, at)).rev() {
            let attempt = &mut self.attempts[*attempt];
            attempt.is_aborted = attempt.missing > 0;
            if !attempt.is_aborted {
                return *value;
            }
        }
        0
    }

    /// Sends the parts of an attempt. They arrive even if their member has crashed.
    pub(super) fn attempt(&mut self, at: Timestamp, writes: &[(u64, i64)]) -> usize {
        let attempt = self.attempts.len();
        self.attempts.push(Attempt {
            at,
            keys: writes.iter().map(|(key, _)| *key).collect(),
            missing: writes.len(),
            is_aborted: false,
        });
        for (key, value) in writes {
            self.schedule(Packet::Part(attempt, *key, *value));
        }
        attempt
    }

    pub(super) fn advance(&mut self) {
        self.step += 1;
        self.inject_faults();
        if self.step.is_multiple_of(STEPS_PER_TICK) {
            self.tick();
        }
        while let Some(first) = self.packets.first_entry()
            && first.key().0 <= self.step
        {
            let packet = first.remove();
            self.deliver(packet);
        }
        for id in 0..MEMBERS {
            self.drive(id);
        }
        while let Some(member) = self.oracle().server.pop_prompt() {
            self.send(member, Packet::Prompt(member));
        }
    }

    fn oracle(&mut self) -> &mut Oracle {
        self.oracles.last_mut().unwrap()
    }

    fn happens(&mut self, level: Faults, once_in: u64) -> bool {
        self.faults >= level && self.below(once_in) == 0
    }

    fn elect(&mut self) {
        let term = self.oracles.len() as u64 + 1;
        let (server, next) = (Server::new(term, &self.rows), term << 32);
        self.oracles.push(Oracle { server, next });
        let id = self.below(MEMBERS);
        if self.is_reachable(id) {
            self.member(id).leads = Some(term as usize);
        }
    }

    fn inject_faults(&mut self) {
        if self.happens(Faults::Network, 500) {
            self.elect();
        }
        if !self.happens(Faults::Members, 250) {
            return;
        }
        let id = self.below(MEMBERS);
        let until = self.step + self.below(14 * u64::from(TICKS_PER_ELECTION) * STEPS_PER_TICK);
        match self.below(4) {
            0 => {
                let process = self.unique();
                *self.member(id) = Member::new(id, process);
                self.announce_rows();
            }
            1 => self.member(id).suspended_until = until,
            _ => self.member(id).cut_off_until = until,
        }
        if Some(self.oracles.len()) == self.member(id).leads && self.below(2) == 0 {
            self.elect();
        }
    }

    fn is_reachable(&self, id: u64) -> bool {
        self.members[id as usize].cut_off_until <= self.step && self.is_running(id)
    }

    fn tick(&mut self) {
        for id in 0..MEMBERS {
            let (step, gives_up) = (self.step, self.happens(Faults::Network, 8));
            let (term, steps_down) = (
                self.oracles.len(),
                self.is_reachable(id) && self.below(2) == 0,
            );
            let flights_max = [1, 2, 16][self.below(3) as usize];
            let member = self.member(id);
            member.missed_ticks += 1;
            if member.suspended_until > step {
                continue;
            }
            member.client.tick(std::mem::take(&mut member.missed_ticks));
            member.client.set_flights_max(flights_max);
            member.leads.take_if(|own| *own < term && steps_down);
            if gives_up && let Some((number, _)) = member.flights.pop_first() {
                member.client.fail(number);
            }
            let process = (id, member.process);
            for flight in member.flights.clone().into_values() {
                self.send(id, Packet::Request(process, flight));
            }
        }
        let reachable: Vec<_> = (0..MEMBERS).map(|id| self.is_reachable(id)).collect();
        for change in self.oracle().server.tick(|id| !reachable[id as usize]) {
            // At times no revocation commits for long, so a member can return before it.
            let is_stuck = (self.step / (40 * STEPS_PER_TICK)) % 2 == 1;
            if !is_stuck || self.faults != Faults::Members {
                self.schedule(Packet::Swap(change));
            }
        }
        self.was_obstructed |= self.oracle().server.is_obstructed();
    }

    fn schedule(&mut self, packet: Packet) {
        let delay = match self.happens(Faults::Network, 20) {
            true => self.below(10 * STEPS_PER_TICK),
            false => self.below(3),
        };
        let key = (self.step + delay, self.unique());
        self.packets.insert(key, packet);
    }

    /// Sends to or from a member.
    fn send(&mut self, member: u64, packet: Packet) {
        if self.happens(Faults::Network, 10) {
            self.schedule(packet.clone());
        }
        if self.is_reachable(member) && !self.happens(Faults::Network, 15) {
            self.schedule(packet);
        }
    }

    fn serve(&mut self, term: usize, flight: &Flight) -> Vec<u8> {
        let Oracle { server, next } = &mut self.oracles[term - 1];
        let allocate = |count| Some(std::mem::replace(next, *next + u64::from(count)));
        let response = server.serve(
            &Request::decode(&flight.request).unwrap(),
            flight.delivery.follows,
            allocate,
        );
        let mut bytes = Vec::new();
        response.as_ref().unwrap().encode(&mut bytes);
        assert_eq!(Response::decode(&bytes), response);
        bytes
    }

    fn start_flight(&mut self, process: Process, request: Vec<u8>) {
        let (id, term) = (process.0, self.oracles.len());
        let delivery = self.member(id).client.delivery();
        let flight = Flight {
            delivery,
            request,
            term,
        };
        let Some(own) = self.member(id).leads else {
            self.member(id)
                .flights
                .insert(delivery.number, flight.clone());
            return self.send(id, Packet::Request(process, flight));
        };
        let response = Response::decode(&self.serve(own, &flight)).unwrap();

        self.member(id)
            .client
            .respond(delivery.number, response, false);
        if delivery.needs_round {
            self.schedule(Packet::Round(process, delivery.number, own == term));
        }
    }

    fn drive(&mut self, id: u64) {
        let process = (id, self.member(id).process);
        if let Some((epoch, buckets)) = self.member(id).client.pop_buckets() {
            self.schedule(Packet::Buckets(process, epoch, buckets));
        }
        while let Some(action) = self.member(id).client.pop_action() {
            match action {
                Action::Send(request) => {
                    let mut bytes = Vec::new();
                    request.encode(&mut bytes);
                    assert_eq!(Request::decode(&bytes), Some(request));
                    assert_eq!(Request::decode(&bytes[..bytes.len() - 1]), None);
                    self.start_flight(process, bytes);
                }
                Action::WriteRow => self.schedule(Packet::WriteRow(process)),
                Action::DeleteRow => self.schedule(Packet::DeleteRow(process)),
                Action::Complete(call, result) => {
                    let earlier = self.member(id).results.insert(call, result);
                    assert!(earlier.is_none(), "a call completes once");
                }
                Action::Wake(waker) => waker.wake(),
            }
        }
    }

    fn set_row(&mut self, member: u64, row: Option<EpochRow>) {
        self.rows.remove(&member);
        self.rows.extend(row.map(|row| (member, row)));
        self.announce_rows();
    }

    fn announce_rows(&mut self) {
        let rows = self.rows.clone();
        self.oracle().server.set_rows(&rows);
        let buckets = self.buckets.clone();
        self.oracle()
            .server
            .set_buckets(&|_, epoch| buckets.get(&epoch).copied());
        for id in 0..MEMBERS {
            if self.is_reachable(id) {
                self.member(id).client.see_row(rows.contains_key(&id));
            }
        }
    }

    fn deliver(&mut self, packet: Packet) {
        match packet {
            Packet::Request(process, flight) => {
                let is_deposed = self.happens(Faults::Network, 5) && self.oracles.len() > 1;
                let term = self.oracles.len() - usize::from(is_deposed);
                let (bytes, needs_round) = (self.serve(term, &flight), flight.delivery.needs_round);
                // The member cannot know whether its notification was published.
                let commands = Request::decode(&flight.request).unwrap().commands;
                if commands.iter().any(|(_, command)| command.notifies())
                    && self.happens(Faults::Members, 30)
                {
                    self.member(process.0).cut_off_until =
                        self.step + 6 * u64::from(TICKS_PER_ELECTION) * STEPS_PER_TICK;
                }
                if !needs_round || term >= flight.term {
                    self.send(
                        process.0,
                        Packet::Response(process, flight.delivery, bytes, needs_round),
                    );
                }
            }
            Packet::Response(process, Delivery { number, .. }, bytes, is_confirmed) => {
                let (is_running, response) = (
                    self.is_alive(process) && self.is_running(process.0),
                    Response::decode(&bytes).unwrap(),
                );
                let member = self.member(process.0);
                if is_running && member.flights.remove(&number).is_some() {
                    member.leads.take_if(|own| response.term > *own as u64);
                    member.client.respond(number, response, is_confirmed);
                }
            }
            Packet::Round(process, number, has_succeeded) if self.is_alive(process) => {
                match has_succeeded {
                    true => self.member(process.0).client.confirm(number),
                    false => self.member(process.0).client.fail(number),
                }
            }
            Packet::Buckets(process, epoch, buckets) if self.is_alive(process) => {
                let (id, is_revoked) = (process.0, false);
                let is_written = self.is_reachable(id)
                    && self.rows.get(&id) == Some(&EpochRow { epoch, is_revoked })
                    && !self.happens(Faults::Members, 3);
                self.buckets.extend(is_written.then_some((epoch, buckets)));
                let silence = StoreError::new(StoreErrorKind::Unavailable, "no response");
                self.member(id)
                    .client
                    .buckets_written(epoch, is_written.then_some(buckets).ok_or(silence));
            }
            Packet::Prompt(id) => self.member(id).client.prompt(),
            Packet::WriteRow(process) if self.is_alive(process) => {
                let (id, epoch, is_revoked) = (process.0, self.unique(), false);
                let is_written = self.is_reachable(id);
                if is_written {
                    self.set_row(id, Some(EpochRow { epoch, is_revoked }));
                }
                let result = match is_written && !self.happens(Faults::Members, 10) {
                    true => Ok(epoch),
                    false => Err(StoreError::new(StoreErrorKind::Unavailable, "no response")),
                };
                self.member(id).client.row_written(result);
                self.buckets.insert(epoch, 0);
                self.member(id).client.clear_buckets();
            }
            Packet::DeleteRow(process) if self.is_alive(process) => {
                if self.is_reachable(process.0) {
                    self.set_row(process.0, None);
                }
                self.member(process.0).client.row_deleted();
            }
            Packet::WriteRow(_)
            | Packet::DeleteRow(_)
            | Packet::Round(..)
            | Packet::Buckets(..) => {}
            Packet::Swap(RowChange { member, old, new }) => {
                if self.rows.get(&member) == old.as_ref() {
                    self.set_row(member, new);
                }
            }
            Packet::Part(number, key, value) => {
                let attempt = &mut self.attempts[number];
                attempt.is_aborted |= self.marks.get(&key).is_some_and(|mark| *mark > attempt.at);
                if !attempt.is_aborted {
                    attempt.missing -= 1;
                    self.versions.insert((key, attempt.at), (value, number));
                }
            }
        }
    }
}
