//! The trouble of a run, drawn as it goes: by the theme of the seed, and aimed at the ranges that an operator is changing.

use flotilla_keyspace::mvcc::range::MAP_GROUP;
use raft_log::vfs::sim::{CrashKind, Rng};
use raft_log::{GroupId, NodeId};

use super::SECOND;
use super::operator::Order;
use super::post::Jams;
use super::settings::{Theme, pick, place_of};
use super::world::{Event, World};
use crate::world::fault::Net;

/// The end of a process.
#[derive(Clone, Copy, Debug)]
pub(super) struct Crash {
    pub(super) kind: CrashKind,
    /// Sixteenths that the engine keeps of the batches that it has not persisted.
    pub(super) keep: usize,
    pub(super) loses_engine: bool,
    pub(super) down_ms: u64,
}

/// Stores are named by their places, and times are in milliseconds.
#[derive(Clone, Debug)]
pub(super) enum Fault {
    Crash(usize, Crash),
    /// The crash comes in the middle of a call to the disk, after so many others.
    Fuse(usize, Crash, u64),
    /// The host of a store stands still, and its tasks too if that is set.
    Pause(usize, u64, bool),
    Cut(Vec<(usize, usize)>, u64),
    Join(Vec<(usize, usize)>),
    /// Messages on these links all arrive at the end.
    Hold(Vec<(usize, usize)>, u64),
    Deaf(usize, GroupId, u64),
    /// A store's directory stays as it is.
    Stale(usize, u64),
    /// A group is parted into these stores and the others, in the place of its former rift.
    Rift(GroupId, Vec<NodeId>, u64),
    /// Groups that do not exist yet get no messages.
    MuteNewGroups(u64),
    /// The host of a store and its clock stand still, for so long at most.
    Freeze(usize, u64),
    Thaw(usize),
    Weather(Net),
}

#[derive(Clone, Copy)]
enum Kind {
    /// A fault of one store.
    Store,
    Blackout,
    Weather,
    Order(Order),
}

/// How often each kind is drawn, by theme: mixed, splits, moves, leads.
const WEIGHTS: [(Kind, [u64; 4]); 12] = [
    (Kind::Store, [30, 15, 15, 10]),
    (Kind::Blackout, [2, 3, 2, 0]),
    (Kind::Weather, [10, 5, 5, 5]),
    (Kind::Order(Order::Split), [12, 40, 8, 4]),
    (Kind::Order(Order::SlowSplit), [2, 15, 0, 0]),
    (Kind::Order(Order::ReturnToLaggard), [2, 0, 25, 0]),
    (Kind::Order(Order::Move), [12, 10, 20, 2]),
    (Kind::Order(Order::MoveAndReturn), [6, 2, 20, 0]),
    (Kind::Order(Order::Lead), [6, 2, 4, 10]),
    (Kind::Order(Order::LeadAndReturn), [4, 0, 2, 60]),
    (Kind::Order(Order::Drain), [3, 1, 4, 0]),
    (Kind::Order(Order::Drop), [4, 4, 4, 1]),
];

fn kind(rng: &mut Rng, theme: Theme) -> Kind {
    let weights = WEIGHTS.map(|(kind, weights)| (kind, weights[theme as usize]));
    let mut left = rng.below(weights.iter().map(|(_, weight)| weight).sum());
    for (kind, weight) in weights {
        match left.checked_sub(weight) {
            Some(less) => left = less,
            None => return kind,
        }
    }
    unreachable!("the number is below the sum of the weights")
}

/// From a moment to several elections.
fn lasting(rng: &mut Rng) -> u64 {
    let most = pick(rng, &[50, 500, 2 * SECOND]);
    1 + rng.below(most)
}

fn crash(rng: &mut Rng) -> Crash {
    let some = rng.below(16) as usize;
    Crash {
        kind: pick(rng, &[CrashKind::Process, CrashKind::Power]),
        keep: pick(rng, &[0, 16, some, some]),
        loses_engine: rng.chance(1, 4),
        down_ms: lasting(rng),
    }
}

fn weather(rng: &mut Rng) -> Net {
    Net {
        loss: pick(rng, &[0, 0, 1, 10]),
        duplicates: pick(rng, &[0, 2, 20]),
        strays: pick(rng, &[0, 1, 5]),
        delay: pick(rng, &[0, 2, 10]),
    }
}

impl World {
    pub(super) fn draw_trouble(&mut self) {
        match kind(&mut self.rng, self.settings.theme) {
            Kind::Store => {
                let store = self.rng.below(self.stores.len() as u64) as usize;
                let groups = self.any_process().map(|process| process.handle.groups());
                let group = groups.map_or(MAP_GROUP, |groups| pick(&mut self.rng, &groups));
                let fault = self.fault_of(store, group);
                self.strike(fault);
            }
            Kind::Blackout => {
                for store in 0..self.stores.len() {
                    let (kind, crash) = (CrashKind::Power, crash(&mut self.rng));
                    self.strike(Fault::Crash(store, Crash { kind, ..crash }));
                }
            }
            Kind::Weather => {
                let net = weather(&mut self.rng);
                self.strike(Fault::Weather(net));
            }
            Kind::Order(order) => self.give_order(order),
        }
        let ms = 1 + self.rng.below(self.settings.fault_ms_max);
        self.at(self.now + ms, Event::Trouble);
    }

    /// An operator begins to change a range: some of the stores that take part meet a fault soon.
    pub(super) fn aim_at(&mut self, range: GroupId, stores: &[NodeId]) {
        for _ in 0..pick(&mut self.rng, &[0, 0, 1, 1, 2]) {
            let store = place_of(pick(&mut self.rng, stores));
            let fault = self.fault_of(store, range);
            let most = pick(&mut self.rng, &[10, 60, 300]);
            let ms = self.rng.below(most);
            self.at(self.now + ms, Event::Fault(fault));
        }
    }

    pub(super) fn fault_of(&mut self, store: usize, group: GroupId) -> Fault {
        let rng = &mut self.rng;
        let others = (0..self.stores.len()).filter(|other| *other != store);
        let both_ways = others.flat_map(|other| [(store, other), (other, store)]);
        let is_whole = rng.chance(1, 2);
        let links = both_ways.filter(|_| is_whole || rng.chance(1, 2)).collect();
        match rng.below(10) {
            0 | 1 => Fault::Crash(store, crash(rng)),
            2 | 3 => Fault::Fuse(store, crash(rng), rng.below(30)),
            4 if rng.chance(1, 3) => Fault::Freeze(store, lasting(rng)),
            4 => Fault::Pause(store, lasting(rng), rng.chance(2, 3)),
            5 => Fault::Cut(links, lasting(rng)),
            6 => Fault::Hold(links, lasting(rng)),
            7 => Fault::Deaf(store, MAP_GROUP, lasting(rng)),
            _ => Fault::Deaf(store, group, SECOND / 2 + lasting(rng)),
        }
    }

    pub(super) fn strike(&mut self, fault: Fault) {
        let now = self.now;
        self.say(|| format!("fault, with stores counted from 0: {fault:?}"));
        match fault {
            Fault::Crash(store, crash) if self.stores[store].up.is_some() => {
                self.crash(store, crash)
            }
            Fault::Crash(..) => {}
            Fault::Fuse(store, crash, calls) => {
                if self.fuses.insert(store, crash).is_none() {
                    self.stores[store].fs.fail_after(calls);
                }
            }
            Fault::Pause(store, ms, with_tasks) => {
                if let Some(process) = &mut self.stores[store].up {
                    process.host_paused_until = now + ms;
                    process.tasks_paused_until = now + ms * u64::from(with_tasks);
                    self.tally.count("pauses");
                }
            }
            Fault::Cut(links, ms) => {
                self.network.cut(&links);
                self.at(now + ms, Event::Fault(Fault::Join(links)));
                self.tally.count("partitions");
            }
            Fault::Join(links) => self.network.join(&links),
            Fault::Hold(links, ms) => {
                let held = links.into_iter().map(|link| (link, now + ms));
                self.jams.held.extend(held);
            }
            Fault::Deaf(store, group, ms) => drop(self.jams.deaf.insert((store, group), now + ms)),
            Fault::Rift(group, side, ms) => drop(self.jams.rifts.insert(group, (side, now + ms))),
            Fault::MuteNewGroups(ms) => {
                let up = self.stores.iter().filter_map(|store| store.up.as_ref());
                let last = up.flat_map(|process| process.handle.groups()).max();
                self.jams.mute_above = last.map(|last| (last, now + ms));
            }
            Fault::Freeze(store, ms) => {
                self.stores[store]
                    .up
                    .iter_mut()
                    .for_each(|process| process.freeze(now));
                self.at(now + ms, Event::Fault(Fault::Thaw(store)));
            }
            Fault::Stale(store, ms) => {
                self.jams.stale.insert(store, self.now + ms);
            }
            Fault::Thaw(store) => self.stores[store]
                .up
                .iter_mut()
                .for_each(|process| process.thaw(now)),
            Fault::Weather(net) => self.network.set(net),
        }
    }

    /// Ends all faults. Messages that are under way still come.
    pub(super) fn make_peace(&mut self) {
        self.say(|| "peace".to_owned());
        self.has_trouble = false;
        self.network.heal();
        self.jams = Jams::default();
        // A fuse cannot be taken out.
        for (store, crash) in self.fuses.clone() {
            self.crash(store, crash);
        }
        for store in 0..self.stores.len() {
            self.start(store);
            self.strike(Fault::Thaw(store));
        }
    }
}
