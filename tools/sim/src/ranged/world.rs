//! The queue of events, and the steps of the stores. Time jumps to the next thing that is due.

use std::collections::BTreeMap;

use raft_log::vfs::sim::{CrashKind, Rng};

use super::corruption::{self, Corruption};
use super::faults::{Crash, Fault};
use super::feeds::{self, Feeds};
use super::history::History;
use super::operator::Operator;
use super::post::{Jams, Letter};
use super::runtime::Clock;
use super::settings::{Settings, TROUBLE_MS};
use super::store::{Process, Store};
use super::transfers::Transfer;
use super::votes::Votes;
use super::{Plan, Report, SECOND};
use crate::engine::SimEngine;
use crate::node::Stopped;
use crate::oracle::Shared;
use crate::solo::Coverage;
use crate::world::network::Network;
use crate::world::trace::Trace;

/// Steps of one store in one millisecond, past which it is taken to spin.
const STEPS_MAX: u32 = 4_000;
/// The time that a cluster without faults has for anything that is waited for.
const PATIENCE_MS: u64 = 40 * SECOND;

pub(super) enum Event {
    /// From a store, to a store.
    Deliver(usize, usize, Box<Letter>),
    /// The log of a store is synced, if the process of that boot still runs.
    Synced(usize, u64),
    /// Its engine is flushed, on the same condition.
    Flushed(usize, u64),
    Start(usize),
    Transfer(u64),
    /// Clients send the next requests.
    Clients,
    /// Another copy of a request is sent.
    Copy(usize),
    /// The next faults are drawn.
    Trouble,
    /// The operator merges or splits.
    Reshape,
    /// One client sends a request.
    Request,
    Fault(Fault),
}

/// Counts the things that happened. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct Tally(Shared<Coverage>);

impl Tally {
    pub(super) fn add(&self, thing: &'static str, count: u64) {
        *self.0.get().entry(thing).or_default() += count;
    }

    pub(super) fn count(&self, thing: &'static str) {
        self.add(thing, 1);
    }
}

pub(super) struct World {
    pub(super) settings: Settings,
    pub(super) rng: Rng,
    pub(super) now: u64,
    pub(super) clock: Clock,
    events: BTreeMap<(u64, u64), Event>,
    pub(super) next_event: u64,
    pub(super) stores: Vec<Store>,
    /// By store: how it ends when the fuse of its disk blows.
    pub(super) fuses: BTreeMap<usize, Crash>,
    pub(super) network: Network,
    /// Replaces `network` for messages.
    #[cfg(test)]
    pub(super) mesh: Option<super::mesh::Mesh>,
    pub(super) jams: Jams,
    pub(super) transfers: BTreeMap<u64, Transfer>,
    /// Clients and faults are at work.
    pub(super) has_trouble: bool,
    pub(super) operator: Operator,
    pub(super) history: Shared<History>,
    /// None in a run without them.
    pub(super) feeds: Option<Feeds>,
    pub(super) corruption: Corruption,
    pub(super) votes: Votes,
    pub(super) tally: Tally,
    pub(super) trace: Trace,
}

impl World {
    #[cfg(test)]
    pub(super) fn new(plan: &Plan, tell: bool) -> Self {
        Self::with_uploads(plan, tell, false)
    }

    pub(super) fn with_uploads(plan: &Plan, tell: bool, has_uploads: bool) -> Self {
        let mut rng = Rng::new(plan.seed);
        let (mut settings, corruption) = (Settings::draw(&mut rng), corruption::in_run(plan.seed));
        if corruption.is_some() {
            settings = settings.checked();
        }
        settings.merges = plan.seed % 5 < 2;
        if plan.seed.is_multiple_of(5) {
            // Frequent faults would cancel nearly every merge.
            (settings.fault_ms_max, settings.stalls) = (4 * SECOND, 0);
        }
        if has_uploads {
            settings = settings.uploading(&mut rng);
        }
        let mut world = Self::with_settings(settings, rng, tell);
        world.corruption = corruption.unwrap_or(Corruption::Never);
        world.feeds = feeds::is_in_run(plan.seed).then(Feeds::default);
        if plan.lsm {
            let mut seeds = Rng::new(!plan.seed);
            for store in &mut world.stores {
                store.engine = SimEngine::lsm(seeds.next_u64());
                store.large_keys = crate::engine::large_keys(plan.seed, store.id.0);
            }
        }
        world
    }

    pub(super) fn with_settings(settings: Settings, mut rng: Rng, tell: bool) -> Self {
        let store = |place| Store::new(place, &settings, rng.split());
        let stores = (0..settings.stores).map(store).collect();
        let tally = Tally::default();
        Self {
            stores,
            network: Network::new(rng.split()),
            operator: Operator::new(&mut rng, &settings, &tally),
            settings,
            rng,
            now: 0,
            clock: Clock::default(),
            events: BTreeMap::new(),
            next_event: 0,
            fuses: BTreeMap::new(),
            #[cfg(test)]
            mesh: None,
            jams: Jams::default(),
            transfers: BTreeMap::new(),
            has_trouble: false,
            history: Shared::default(),
            feeds: None,
            corruption: Corruption::Never,
            votes: Votes::default(),
            tally,
            trace: Trace::in_milliseconds(tell),
        }
    }

    /// The whole run, and its verdict.
    pub(super) fn play(&mut self) -> Report {
        let settings = self.settings.clone();
        self.say(|| format!("{settings:?}"));
        (0..self.stores.len()).for_each(|store| self.start(store));
        self.create_keyspaces();
        self.has_trouble = true;
        self.at(self.now, Event::Clients);
        self.at(self.now, Event::Trouble);
        if settings.merges {
            self.at(self.now, Event::Reshape);
        }
        self.run_until(self.now + TROUBLE_MS);
        self.make_peace();
        self.ask_everywhere();
        self.finish_feeds();
        let effects = self.come_to_rest();
        (0..self.stores.len()).for_each(|store| self.count_checks(store));
        let history = self.history.clone();
        let committed = history.get().judge(&effects, &self.tally);
        if let Some(feeds) = &self.feeds {
            feeds.check(&committed, &self.tally);
        }
        self.trace
            .event(self.now, &effects, || "the end".to_owned());
        for (thing, count) in self.stores.iter().flat_map(|store| store.engine.counts()) {
            self.tally.add(thing, count);
        }
        self.report()
    }

    pub(super) fn report(&self) -> Report {
        Report {
            trace_hash: self.trace.hash(),
            coverage: self.tally.0.get().clone(),
        }
    }

    /// Transfers go first: their end is news for the hosts.
    pub(super) fn end(mut self) {
        self.transfers.clear();
    }

    pub(super) fn at(&mut self, time: u64, event: Event) {
        self.events.insert((time, self.next_event), event);
        self.next_event += 1;
    }

    /// Tells the reader of a trace something.
    pub(super) fn say(&mut self, story: impl FnOnce() -> String) {
        self.trace.event(self.now, &(), story);
    }

    /// Any store that runs.
    pub(super) fn any_process(&mut self) -> Option<&Process> {
        let up = || self.stores.iter().filter_map(|store| store.up.as_ref());
        up().nth(self.rng.below(up().count().max(1) as u64) as usize)
    }

    /// Lets time pass until `look` finds its result. Its error says why there is none yet.
    pub(super) fn wait_for<T>(&mut self, mut look: impl FnMut(&Self) -> Result<T, String>) -> T {
        let began = self.now;
        loop {
            match look(self) {
                Ok(found) => return found,
                Err(missing) => assert!(self.now < began + PATIENCE_MS, "rest: {missing}"),
            }
            self.run_until(self.now + 20 + (self.now - began) / 4);
        }
    }

    pub(super) fn run_until(&mut self, end: u64) {
        loop {
            let event = self.events.keys().next().map_or(u64::MAX, |(at, _)| *at);
            let up = self.stores.iter().filter_map(|store| store.up.as_ref());
            let due = up.map(|process| process.host_due().min(process.tasks_due()));
            let next = due.fold(event, u64::min);
            self.now = next.clamp(self.now, end);
            self.clock.set(self.now);
            if next > end {
                return;
            }
            while let Some(first) = self.events.first_entry()
                && first.key().0 <= self.now
            {
                let event = first.remove();
                self.handle(event);
            }
            for store in 0..self.stores.len() {
                if let Err(stopped) = self.steps(store) {
                    self.stopped(store, &stopped);
                }
            }
        }
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Deliver(from, to, letter) => self.deliver(from, to, *letter),
            Event::Synced(store, boot) => {
                let Some(process) = self.process_of(store, boot) else {
                    return;
                };
                (process.is_syncing, process.turn_at) = (false, 0);
                if let Err(error) = process.disk.log.drive() {
                    self.stopped(store, &error.into());
                }
            }
            Event::Flushed(store, boot) => {
                if let Some(process) = self.process_of(store, boot) {
                    let completed = process.engine.complete_persist();
                    completed.expect("the engine is in use");
                }
            }
            Event::Start(store) => self.start(store),
            Event::Transfer(number) => self.step_transfer(number),
            Event::Clients
            | Event::Copy(_)
            | Event::Trouble
            | Event::Reshape
            | Event::Request
            | Event::Fault(_)
                if !self.has_trouble => {}
            Event::Clients => {
                self.send_requests();
                self.follow_feeds();
                self.corrupt_if_due();
            }
            Event::Copy(request) => self.send_copy(request),
            Event::Trouble => self.draw_trouble(),
            Event::Request => self.send_request(),
            Event::Reshape => self.reshape(),
            Event::Fault(fault) => self.strike(fault),
        }
    }

    fn process_of(&mut self, store: usize, boot: u64) -> Option<&mut Process> {
        let store = &mut self.stores[store];
        store.up.as_mut().filter(|_| store.boot == boot)
    }

    /// Lets the tasks and the host of a store do all that is due.
    fn steps(&mut self, place: usize) -> Result<(), Stopped> {
        let stalls = self.settings.stalls * u64::from(self.has_trouble);
        for _ in 0..STEPS_MAX {
            let (now, store) = (self.now, &mut self.stores[place]);
            let Some(process) = &mut store.up else {
                return Ok(());
            };
            if self.fuses.contains_key(&place) && store.fs.is_down() {
                return Err(Stopped("its disk is gone".to_owned()));
            }
            let (tasks_are_due, host_is_due) =
                (process.tasks_due() <= now, process.host_due() <= now);
            let mut is_unsynced = false;
            if tasks_are_due && (!host_is_due || self.rng.chance(1, 2)) {
                process.executor.run(now, stalls);
            } else if host_is_due {
                store.engine.work(now);
                is_unsynced = process.turn(now)?;
            } else {
                return Ok(());
            }
            if let Some(reason) = process.failure.get().take() {
                return Err(Stopped(reason));
            }
            let syncs = is_unsynced && !std::mem::replace(&mut process.is_syncing, true);
            let (flushes, boot) = (process.engine.take_request(), store.boot);
            if syncs {
                let ms = self.rng.below(self.settings.sync_ms_max + 1);
                self.at(now + ms, Event::Synced(place, boot));
            }
            if flushes {
                let ms = self.rng.below(self.settings.flush_ms_max + 1);
                self.at(now + ms, Event::Flushed(place, boot));
            }
            self.carry(place);
            self.hear_tasks();
        }
        panic!("store n{} does not come to rest", place + 1);
    }

    pub(super) fn start(&mut self, store: usize) {
        if self.stores[store].up.is_some() {
            return;
        }
        match self.stores[store].start(&self.clock) {
            Ok(rebuilds) => {
                self.tally.add("engines rebuilt", u64::from(rebuilds));
                let how = if rebuilds { " with a new engine" } else { "" };
                self.say(|| format!("n{}: starts{how}", store + 1));
            }
            Err(stopped) => self.stopped(store, &stopped),
        }
    }

    /// A store stopped by itself, or did not start. Only a disk that is gone excuses that.
    fn stopped(&mut self, store: usize, why: &Stopped) {
        let crash = self.fuses.get(&store).copied();
        let crash = crash.filter(|_| self.stores[store].fs.is_down());
        let crash = crash.unwrap_or_else(|| panic!("store n{} stops: {}", store + 1, why.0));
        self.tally.count("crashes within a call to the disk");
        self.crash(store, crash);
    }

    pub(super) fn crash(&mut self, store: usize, crash: Crash) {
        self.say(|| format!("n{}: {crash:?}", store + 1));
        self.tally.count(match crash.kind {
            CrashKind::Process => "crashes",
            CrashKind::Power => "power losses",
        });
        (self.transfers).retain(|_, one| one.from != store && one.to != store);
        self.fuses.remove(&store);
        self.count_checks(store);
        self.stores[store].crash(crash.kind, crash.keep);
        self.stores[store].loses_engine |= crash.loses_engine;
        self.at(self.now + crash.down_ms, Event::Start(store));
    }
}
