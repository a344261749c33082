//! Runs the directory, the reports and the balancer's decisions for a cluster that is too large for real Raft groups.
//!
//! Those three are the product's code. Groups are modelled: a copy takes time by its bytes, and a random holder wins an election.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use multiraft::ranged::Operation;
use raft_log::vfs::sim::Rng;
use raft_log::{GroupId, NodeId};

use super::census::{Census, Reported};
use super::leaders::Leaders;
use super::replicas::Replicas;
use super::{LEADER_WINDOW, Places, WINDOW};
use crate::ranged::map::{Cursor, Map, Touched, first_replicas, future_holders};
use crate::ranged::seam::Store;
use flotilla_proto::peer::{RangeReport, StoreReport};
use flotilla_proto::range::Range;

const DEAD_AFTER: Duration = Duration::from_secs(300);
/// A round of the balancer takes 100 ms, in which a copy advances by so many bytes.
const BYTES_PER_ROUND: u64 = 10 << 20;
const ROUNDS_PER_REPORT: u64 = 30;

struct Cluster {
    rng: Rng,
    round: u64,
    map: Map,
    census: Census,
    stores: Vec<Store>,
    dead: Option<NodeId>,
    /// The leader and the true figures of each range.
    groups: Vec<(NodeId, RangeReport)>,
    reported: BTreeMap<NodeId, Reported>,
    /// The moves in progress, by the round in which they end.
    copies: BTreeSet<(u64, GroupId)>,
    cursors: [Cursor; 2],
    /// The replicas that each store has received.
    received: BTreeMap<u64, u64>,
}

fn stores(count: u64) -> Vec<Store> {
    (1..=count)
        .map(|id| Store {
            id: NodeId(id),
            votes: id <= 5,
        })
        .collect()
}

impl Cluster {
    /// The holder with the lowest id leads each range, and the ranges of store 1 are the largest.
    fn new(count: u64, ranges: u64) -> Self {
        let (mut rng, stores) = (Rng::new(ranges), stores(count));
        let mut places = Places::new(&Map::default(), &stores, |_| Duration::ZERO);
        let (rows, groups): (Vec<_>, Vec<_>) = (0..ranges)
            .map(|number| {
                let holders = places.choose(3);
                let bytes = Some(rng.below(if holders[0].0 == 1 {
                    128 << 20
                } else {
                    32 << 20
                }));
                let load = Some(if rng.chance(1, 5) { rng.below(200) } else { 0 });
                let range = Range {
                    number,
                    replicas: first_replicas(&holders),
                    ..Range::default()
                };
                (
                    range,
                    (
                        holders[0],
                        RangeReport {
                            range: number,
                            term: 1,
                            bytes,
                            load,
                        },
                    ),
                )
            })
            .unzip();
        let (map, mut census) = (
            Map::of_ranges(3, &rows, &BTreeSet::new()),
            Census::default(),
        );
        census.follow(&map, Touched::ALL);
        Self {
            rng,
            round: 0,
            map,
            census,
            stores,
            dead: None,
            groups,
            reported: BTreeMap::new(),
            copies: BTreeSet::new(),
            cursors: Default::default(),
            received: BTreeMap::new(),
        }
    }

    fn alive(&self) -> Vec<NodeId> {
        self.stores
            .iter()
            .map(|store| store.id)
            .filter(|id| Some(*id) != self.dead)
            .collect()
    }

    fn places(&self) -> Places {
        Places::new(&self.map, &self.stores, |id| {
            DEAD_AFTER * u32::from(Some(id) == self.dead)
        })
        .with_census(&self.census)
    }

    fn commit(&mut self, operations: Option<Vec<Operation>>) {
        let Some(Operation::Put(key, value)) = operations.unwrap().pop() else {
            panic!("a move puts one row");
        };
        self.map.remove_of_range(&key);
        let ranges = [self.map.add_of_range(&key, value).unwrap()].into();
        self.census
            .follow(&self.map, Touched { all: false, ranges });
    }

    fn elect(&mut self, group: GroupId, leader: NodeId) {
        let known = &mut self.groups[group.0 as usize];
        (known.0, known.1.term) = (leader, known.1.term + 1);
    }

    /// Returns the number of reports and orders.
    fn step(&mut self) -> usize {
        let messages = if self.round.is_multiple_of(ROUNDS_PER_REPORT) {
            self.report() + self.spread_leaders()
        } else {
            0
        };
        self.round += 1;
        let later = self.copies.split_off(&(self.round, GroupId(0)));
        for (_, group) in std::mem::replace(&mut self.copies, later) {
            let holders: Vec<_> = future_holders(self.map.range(group).unwrap()).collect();
            let range = Range {
                number: group.0,
                replicas: first_replicas(&holders),
                ..Range::default()
            };
            self.commit(self.map.replace(group, &range));
            if !holders.contains(&self.groups[group.0 as usize].0) {
                let winner = holders[self.rng.below(3) as usize];
                self.elect(group, winner);
            }
        }
        let window = self.map.window(&mut self.cursors[0], WINDOW);
        for (group, wish) in Replicas::new(self.places(), &self.census, DEAD_AFTER).moves(
            &self.map,
            &window,
            &|_| false,
        ) {
            self.commit(self.map.set_move(group, wish));
            self.copies.insert((
                self.round + self.groups[group.0 as usize].1.bytes.unwrap() / BYTES_PER_ROUND,
                group,
            ));
            *self.received.entry(wish.to).or_default() += 1;
        }
        messages + self.copies.len()
    }

    fn report(&mut self) -> usize {
        let mut led: BTreeMap<_, Vec<_>> = self
            .alive()
            .into_iter()
            .map(|id| (id, Vec::new()))
            .collect();
        for (leader, report) in &self.groups {
            led.entry(*leader).and_modify(|all| all.push(*report));
        }
        let mut count = 0;
        for (id, ranges) in led {
            let reported = self.reported.entry(id).or_default();
            if let Some(news) = reported.news(StoreReport {
                store: id.0,
                ranges,
                ..StoreReport::default()
            }) {
                self.census.receive(&news);
                reported.accepted(&news);
                count += 1;
            }
        }
        count
    }

    fn spread_leaders(&mut self) -> usize {
        let mut leaders = Leaders::new(&self.map, &self.places(), &self.census);
        if leaders.has_overloaded_store() {
            leaders.spread_load(NodeId(1));
        }
        if leaders.has_uneven_counts() {
            for (_, range) in self.map.window(&mut self.cursors[1], LEADER_WINDOW) {
                leaders.spread_count(GroupId(range.number));
            }
        }
        let transfers: Vec<_> = leaders.transfers.into_values().flatten().collect();
        transfers
            .iter()
            .for_each(|(group, to)| self.elect(*group, *to));
        transfers.len()
    }

    /// Runs until a whole pass over the ranges sends nothing, checks the shares, and returns the number of moves.
    fn settle(&mut self, event: &str) -> u64 {
        let (began, mut active_at, pass) = (
            self.round,
            self.round,
            (self.groups.len() / WINDOW) as u64 + ROUNDS_PER_REPORT,
        );
        self.received.clear();
        while self.round <= active_at + pass {
            if self.step() > 0 {
                active_at = self.round;
            }
            assert!(
                self.round < began + 100 * pass,
                "{event}: the cluster does not come to rest"
            );
        }
        let mut shares: BTreeMap<_, _> = self.alive().into_iter().map(|id| (id, [0; 4])).collect();
        for (leader, report) in &self.groups {
            for id in future_holders(self.map.range(GroupId(report.range)).unwrap()) {
                let leads = u64::from(id == *leader);
                let own = [
                    1,
                    report.bytes.unwrap(),
                    leads,
                    leads * report.load.unwrap(),
                ];
                shares
                    .get_mut(&id)
                    .expect("no replica stays on a dead store")
                    .iter_mut()
                    .zip(own)
                    .for_each(|(sum, own)| *sum += own);
            }
        }
        let moves = self.received.values().sum();
        eprintln!("{event}: {moves} moves in {} s", (active_at - began) / 10);
        for (nth, (kind, allowed)) in [
            ("replicas", 90..=110),
            ("bytes", 90..=110),
            ("leaders", 90..=110),
            ("load", 0..=120),
        ]
        .into_iter()
        .enumerate()
        {
            let total: u64 = shares.values().map(|share| share[nth]).sum();
            let percents: BTreeSet<_> = shares
                .values()
                .map(|share| share[nth] * 100 * shares.len() as u64 / total)
                .collect();
            eprintln!(
                "  {kind}: {} to {} % of the mean",
                percents.first().unwrap(),
                percents.last().unwrap()
            );
            assert!(
                percents.iter().all(|percent| allowed.contains(percent)),
                "{event}: {kind} {percents:?}"
            );
        }
        moves
    }
}

#[test]
fn large_cluster_converges_after_growth_and_a_loss_and_then_sends_nothing() {
    let (count, ranges) = flotilla_effort::pick((10, 600), (12, 1_200), (100, 100_000));
    let mut cluster = Cluster::new(count * 4 / 5, ranges);
    cluster.stores = stores(count);
    let moves = cluster.settle("a fifth of the stores are new");
    assert!(
        moves < 2 * (3 * ranges / 5),
        "{moves} moves are over twice what the new stores need"
    );
    cluster.dead = Some(NodeId(2));
    let moves = cluster.settle("a store is lost");
    assert!(
        moves < 2 * (3 * ranges / count),
        "{moves} moves are over twice what was lost"
    );
    assert!(
        cluster.received.len() as u64 >= count / 2,
        "few stores took over: {:?}",
        cluster.received
    );
}
