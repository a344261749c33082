//! A network of ordered links with the product's routers, for the runs of `partitions`.
//!
//! A cut link loses its frames. A lossy link behaves like TCP: a lost frame is retransmitted with backoff, and holds up those behind it.

use std::collections::BTreeMap;

use multiraft::TICK_MS;
use multiraft::routes::{Advert, Router};
use raft_log::NodeId;
use raft_log::vfs::sim::Rng;

use super::post::Letter;
use super::settings::{HEARTBEAT_TICKS, id_of, place_of};
use super::world::World;

const ROUND_MS: u64 = HEARTBEAT_TICKS * TICK_MS;
/// The loss of a cut link, in percent.
pub(super) const CUT: u64 = 100;
const RETRANSMISSIONS_MAX: u32 = 4;

/// From one store to another.
pub(super) type Direction = (usize, usize);

struct Frame {
    sender: usize,
    /// The stores that it has yet to reach.
    hops: Vec<NodeId>,
    letter: Letter,
    adverts: Vec<Advert>,
}

pub(super) struct Mesh {
    pub(super) routers: Vec<Router>,
    /// Without it, all messages stay on their direct links.
    relays: bool,
    /// In percent.
    loss: BTreeMap<Direction, u64>,
    /// When the last frame of each direction arrives.
    busy_until: BTreeMap<Direction, u64>,
    /// By the time of arrival and the order of sending.
    in_flight: BTreeMap<(u64, u64), (Direction, Frame)>,
    sent: u64,
    rng: Rng,
}

impl Mesh {
    pub(super) fn new(stores: usize, relays: bool, rng: Rng) -> Self {
        let router = |me| {
            let mut router = Router::new(id_of(me));
            let peers = (0..stores).filter(|peer| *peer != me);
            router.set_peers(&peers.map(id_of).collect::<Vec<_>>());
            router
        };
        Self {
            routers: (0..stores).map(router).collect(),
            relays,
            loss: BTreeMap::new(),
            busy_until: BTreeMap::new(),
            in_flight: BTreeMap::new(),
            sent: 0,
            rng,
        }
    }

    /// Replaces all faults. The links that had one reconnect.
    pub(super) fn set_loss(&mut self, loss: BTreeMap<Direction, u64>) {
        for (from, to) in std::mem::replace(&mut self.loss, loss).into_keys() {
            self.routers[from].resend(id_of(to));
        }
    }

    fn route(&self, from: usize, to: usize) -> Vec<NodeId> {
        let detour = self.routers[from].confirmed_detour(id_of(to));
        (detour.filter(|_| self.relays)).map_or_else(|| vec![id_of(to)], <[_]>::to_vec)
    }

    /// Whether a snapshot's route has a link that is cut in either direction.
    pub(super) fn blocks(&self, from: usize, to: usize) -> bool {
        let hops = self.route(from, to).into_iter().map(place_of);
        let links = std::iter::once(from).chain(hops.clone()).zip(hops);
        (links.flat_map(|(a, b)| [(a, b), (b, a)])).any(|way| self.loss.get(&way) == Some(&CUT))
    }

    pub(super) fn send(&mut self, now: u64, sender: usize, to: usize, letter: &Letter) {
        let mut copies = Vec::new();
        if let Letter::Beat(_) = letter {
            let (router, to) = (&mut self.routers[sender], id_of(to));
            copies.push((vec![to], router.take_adverts(to)));
            let detour = router.detour(to).filter(|_| self.relays);
            copies.extend(detour.map(|hops| (hops.to_vec(), Vec::new())));
        } else {
            copies.push((self.route(sender, to), Vec::new()));
        }
        for (hops, adverts) in copies {
            let letter = letter.clone();
            self.pass_on(
                now,
                sender,
                Frame {
                    sender,
                    hops,
                    letter,
                    adverts,
                },
            );
        }
    }

    fn pass_on(&mut self, now: u64, at: usize, mut frame: Frame) {
        let way = (at, place_of(frame.hops.remove(0)));
        let loss = self.loss.get(&way).copied().unwrap_or(0);
        if loss == CUT {
            return;
        }
        let arrival = self.busy_until.entry(way).or_default();
        if *arrival <= now {
            *arrival = now + 1 + self.rng.below(3);
            let lost = (0..RETRANSMISSIONS_MAX).take_while(|_| self.rng.chance(loss, 100));
            *arrival += lost.map(|attempt| (2 * ROUND_MS) << attempt).sum::<u64>();
        }
        self.sent += 1;
        self.in_flight.insert((*arrival, self.sent), (way, frame));
    }

    /// The next letter that has reached its receiver.
    fn arrival(&mut self, now: u64) -> Option<(Direction, Letter)> {
        loop {
            let first = self.in_flight.first_entry();
            let ((from, at), mut frame) = first.filter(|first| first.key().0 <= now)?.remove();
            let router = &mut self.routers[at];
            let epoch = match &frame.letter {
                Letter::Beat(beat) if from == frame.sender && frame.hops.is_empty() => {
                    Some(beat.epoch)
                }
                _ => None,
            };
            router.received(id_of(from), 0, epoch);
            frame
                .adverts
                .drain(..)
                .for_each(|advert| router.learn(advert));
            if frame.hops.is_empty() {
                if from != frame.sender {
                    router.received_relayed(id_of(frame.sender));
                }
                return Some(((frame.sender, at), frame.letter));
            }
            self.pass_on(now, at, frame);
        }
    }
}

impl World {
    pub(super) fn mesh(&mut self) -> &mut Mesh {
        self.mesh.as_mut().expect("this run has a mesh")
    }

    /// Lets time pass in a run with a mesh.
    pub(super) fn run_mesh(&mut self, ms: u64) {
        for now in self.now + 1..=self.now + ms {
            self.run_until(now);
            while let Some(((from, to), letter)) = self.mesh().arrival(now) {
                self.deliver(from, to, letter);
            }
            let routers = self.mesh.iter_mut().flat_map(|mesh| &mut mesh.routers);
            for (router, store) in routers.zip(&self.stores) {
                // Each store's rounds have their own phase.
                if let Some(process) = &store.up
                    && (now + 17 * store.id.0).is_multiple_of(ROUND_MS)
                {
                    router.tick();
                    let better = self
                        .settings
                        .ids()
                        .filter(|id| router.is_better_connected(*id));
                    *process.wire.better_connected.get() = better.collect();
                }
            }
        }
    }
}
