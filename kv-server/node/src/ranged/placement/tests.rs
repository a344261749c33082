//! The decisions, carried out at once until there are none.

use std::collections::BTreeSet;

use super::leaders::Leaders;
use super::replicas::{Replicas, UNITS_MAX};
use super::*;
use crate::ranged::map::{Cursor, Touched, first_replicas};
use flotilla_proto::peer::{DiskReport, RangeReport, StoreReport};
use flotilla_proto::range::Move;

const DEAD_AFTER: Duration = Duration::from_secs(300);

#[derive(Default)]
struct Cluster {
    ranges: Vec<Range>,
    stores: Vec<Store>,
    silent: BTreeMap<u64, u64>,
    drained: BTreeSet<NodeId>,
    /// One letter for each store.
    zones: &'static str,
    has_default_replicas: bool,
}

impl Cluster {
    /// So many ranges of three replicas, created on so many voters.
    fn new(voters: u64, ranges: u64) -> Self {
        Self::in_zones(voters, ranges, "")
    }

    fn in_zones(voters: u64, ranges: u64, zones: &'static str) -> Self {
        let mut cluster = Self {
            zones,
            ..Self::default()
        };
        (1..=voters).for_each(|id| cluster.add(id, true));
        let mut places = cluster.places();
        let range = |number| Range {
            number,
            replicas: first_replicas(&places.choose(3)),
            ..Range::default()
        };
        cluster.ranges = (0..ranges).map(range).collect();
        cluster
    }

    fn add(&mut self, id: u64, votes: bool) {
        let id = NodeId(id);
        self.stores.push(Store { id, votes });
    }

    fn map(&self) -> Map {
        let mut map = Map::of_ranges(3, &self.ranges, &self.drained);
        for row in map.keyspaces.values_mut() {
            row.keyspace.has_fixed_replicas = !self.has_default_replicas;
        }
        map.zones = (1..)
            .map(NodeId)
            .zip(self.zones.chars().map(String::from))
            .collect();
        map
    }

    /// The fewest zones that a range is in.
    fn spread(&self) -> usize {
        let zones = |range| {
            holders(range)
                .map(|id| self.zones.as_bytes()[id.0 as usize - 1])
                .collect::<BTreeSet<_>>()
        };
        self.ranges
            .iter()
            .map(|range| zones(range).len())
            .min()
            .unwrap()
    }

    fn places(&self) -> Places {
        let silent = |id: NodeId| Duration::from_secs(self.silent.get(&id.0).map_or(0, |s| *s));
        Places::new(&self.map(), &self.stores, silent)
    }

    fn moves(&self) -> Vec<(GroupId, Move)> {
        self.decide(self.places(), &Census::default(), false)
    }

    fn decide(&self, places: Places, census: &Census, is_overdue: bool) -> Vec<(GroupId, Move)> {
        let map = self.map();
        let window = map.window(&mut Cursor::default(), WINDOW);
        Replicas::new(places.with_census(census), census, DEAD_AFTER)
            .moves(&map, &window, &|_| is_overdue)
    }

    /// `of` gives the leader, the bytes and the load of each range.
    fn census(&self, of: impl Fn(u64) -> (u64, Option<u64>, u64)) -> Census {
        let mut census = Census::default();
        census.follow(&self.map(), Touched::ALL);
        for store in self.stores.iter().map(|store| store.id.0) {
            let led = self
                .ranges
                .iter()
                .map(|range| range.number)
                .filter(|range| of(*range).0 == store);
            let ranges = led.map(|range| RangeReport {
                range,
                term: 1,
                bytes: of(range).1,
                load: Some(of(range).2),
            });
            census.receive(&StoreReport {
                store,
                ranges: ranges.collect(),
                ..StoreReport::default()
            });
        }
        census
    }

    /// The ranges that change their leaders because of load, each with the next one. Store 3 has the oracle.
    fn transfers(&self, map: &Map, loads: &[(u64, u64)]) -> Vec<(u64, u64)> {
        let census = self.census(|range| (loads[range as usize].0, None, loads[range as usize].1));
        let mut leaders = Leaders::new(map, &self.places(), &census);
        if leaders.has_overloaded_store() {
            leaders.spread_load(NodeId(3));
        }
        leaders
            .transfers
            .values()
            .flatten()
            .map(|(range, to)| (range.0, to.0))
            .collect()
    }

    /// The replicas of each store at the end, and how many moves it took.
    fn settle(&mut self) -> (Vec<usize>, usize) {
        let mut count = 0;
        while let moves @ [_, ..] = &self.moves()[..] {
            let targets = moves.iter().map(|(_, wish)| wish.to).filter(|to| *to != 0);
            assert_eq!(targets.clone().count(), BTreeSet::from_iter(targets).len());
            for (group, wish) in moves {
                let replicas = &mut self.ranges[group.0 as usize].replicas;
                replicas.retain(|replica| replica.member != wish.from);
                replicas.extend(first_replicas(&[NodeId(wish.to)]));
                replicas.retain(|replica| replica.member != 0);
            }
            count += moves.len();
            assert!(count < 1_000, "replicas keep moving");
        }
        let places = self.places().0.into_values();
        (places.map(|store| store.replicas).collect(), count)
    }
}

#[test]
fn new_ranges_are_spread_evenly_and_stay() {
    assert_eq!(Cluster::new(5, 15).settle(), (vec![9; 5], 0));
    assert_eq!(Cluster::new(1, 4).settle(), (vec![4], 0));
}

#[test]
fn default_replicas_follow_the_voters_up_to_five_and_allow_a_drain() {
    let mut cluster = Cluster::new(3, 6);
    cluster.has_default_replicas = true;
    let replicas = |cluster: &mut Cluster| {
        cluster.settle();
        Vec::from_iter(BTreeSet::from_iter(
            cluster.ranges.iter().map(|range| range.replicas.len()),
        ))
    };
    for (id, votes, expected) in [(4, false, 3), (5, true, 4), (6, true, 5), (7, true, 5)] {
        cluster.add(id, votes);
        assert_eq!(replicas(&mut cluster), [expected], "{id}");
    }
    for (id, expected) in [(4, 5), (7, 5), (6, 4), (5, 3)] {
        let map = cluster.map();
        assert!(
            cluster
                .places()
                .obstacle_to_drain(NodeId(id), &map)
                .is_none(),
            "{id}"
        );
        cluster.drained.insert(NodeId(id));
        assert_eq!(replicas(&mut cluster), [expected], "{id}");
    }
}

#[test]
fn any_of_four_members_can_be_drained_during_a_move_unless_its_source_is() {
    let spared = |cluster: &Cluster| {
        let (places, map) = (cluster.places(), cluster.map());
        [1, 2, 3, 4].map(|id| places.obstacle_to_drain(NodeId(id), &map).is_none())
    };
    let mut cluster = Cluster::new(3, 1);
    assert_eq!(spared(&cluster), [false, false, false, true]);
    cluster.add(4, true);
    cluster.drained.insert(NodeId(1));
    assert_eq!(
        spared(&cluster),
        [true, false, false, false],
        "before the move"
    );
    cluster.drained.clear();
    let range = &mut cluster.ranges[0];
    range.replicas.extend(first_replicas(&[NodeId(4)]));
    range.r#move = Some(Move {
        from: 1,
        to: 4,
        called_off: false,
    });
    assert_eq!(spared(&cluster), [true; 4]);
    cluster.drained.insert(NodeId(1));
    assert_eq!(spared(&cluster), [true, false, false, false]);
}

#[test]
fn ranges_grow_with_the_voters_and_spread_to_further_members() {
    let mut cluster = Cluster::new(1, 8);
    cluster.add(2, false);
    assert_eq!(cluster.settle(), (vec![8, 0], 0));
    cluster.stores[1].votes = true;
    cluster.add(3, true);
    assert_eq!(cluster.settle(), (vec![8; 3], 16));
    cluster.add(4, false);
    assert_eq!(cluster.settle(), (vec![6; 4], 6));
}

#[test]
fn new_member_gets_several_small_ranges_at_a_time_and_a_large_one_alone() {
    let begun = |cluster: &Cluster, is_small: fn(GroupId) -> bool| {
        let census = cluster.census(|range| {
            (
                1,
                Some(if is_small(GroupId(range)) {
                    1 << 20
                } else {
                    1 << 30
                }),
                0,
            )
        });
        cluster.decide(cluster.places(), &census, false)
    };
    let mut cluster = Cluster::new(2, 40);
    cluster.add(3, true);
    assert_eq!(begun(&cluster, |_| true).len(), UNITS_MAX as usize);
    assert_eq!(begun(&cluster, |range| range.0 != 0).len(), 1);
    // The moves in progress count, and the large ranges wait for them.
    cluster.ranges[0].r#move = Some(begun(&cluster, |_| true)[0].1);
    assert_eq!(begun(&cluster, |_| true).len(), UNITS_MAX as usize - 1);
    assert_eq!(begun(&cluster, |range| range.0 == 0), []);

    let mut cluster = Cluster::new(3, 40);
    cluster.add(4, true);
    assert_eq!(begun(&cluster, |_| true).len(), UNITS_MAX as usize);
}

#[test]
fn surplus_replica_is_removed_from_a_silent_member_first() {
    let mut cluster = Cluster::new(4, 1);
    cluster.ranges[0]
        .replicas
        .extend(first_replicas(&[NodeId(4)]));
    cluster.silent.insert(2, 60);
    assert_eq!(cluster.settle(), (vec![1, 0, 1, 1], 1));
}

#[test]
fn silent_member_is_replaced_only_once_it_counts_as_dead() {
    let mut cluster = Cluster::new(4, 8);
    cluster.silent.insert(2, 299);
    assert_eq!(cluster.settle(), (vec![6; 4], 0));
    cluster.silent.insert(2, 300);
    assert_eq!(cluster.settle(), (vec![8, 0, 8, 8], 6));
    cluster.silent.clear();
    assert_eq!(cluster.settle().0, [6; 4]);
}

#[test]
fn drained_and_removed_members_lose_their_replicas() {
    let mut cluster = Cluster::new(5, 10);
    cluster.drained.insert(NodeId(1));
    cluster.stores.pop();
    assert_eq!(cluster.settle().0, [0, 10, 10, 10]);
    cluster.drained.insert(NodeId(2));
    assert_eq!(cluster.settle(), (vec![0, 0, 10, 10], 10));
    cluster.drained.clear();
    assert_eq!(cluster.settle().0.iter().sum::<usize>(), 30);
}

#[test]
fn target_is_slow_only_while_its_move_could_go_on() {
    let mut cluster = Cluster::new(3, 1);
    cluster.add(4, true);
    let slow = |cluster: &mut Cluster, called_off, is_overdue: bool| {
        let (from, to) = (1, 4);
        cluster.ranges[0].r#move = Some(Move {
            from,
            to,
            called_off,
        });
        (cluster.places()).slow_targets(&cluster.map(), |_| is_overdue)
    };
    assert_eq!(slow(&mut cluster, false, true), [NodeId(4)]);
    assert_eq!(slow(&mut cluster, false, false), []);
    assert_eq!(slow(&mut cluster, true, true), []);
    cluster.silent = [(1, 60), (2, 60)].into();
    assert_eq!(slow(&mut cluster, false, true), []);
}

#[test]
fn shunned_store_is_no_target() {
    let mut cluster = Cluster::new(5, 1);
    cluster.drained.insert(NodeId(1));
    let mut places = cluster.places();
    places.shun(NodeId(4));
    let moves = cluster.decide(places, &Census::default(), false);
    assert_eq!((moves[0].1.from, moves[0].1.to), (1, 5));
}

#[test]
fn member_is_needed_unless_all_stores_hold_the_range_and_the_rest_can_decide() {
    let needed = |cluster: &Cluster| {
        [1, 2, 3, 4].map(|id| cluster.places().is_needed(NodeId(id), &cluster.ranges[0]))
    };
    assert_eq!(needed(&Cluster::new(1, 1)), [true, false, false, false]);
    assert_eq!(needed(&Cluster::new(3, 1)), [false; 4]);
    let mut cluster = Cluster::new(4, 1);
    assert_eq!(needed(&cluster), [true, true, true, false]);
    cluster.drained.insert(NodeId(4));
    cluster.silent.insert(2, 60);
    assert_eq!(needed(&cluster), [true, false, true, false]);
}

#[test]
fn range_without_a_majority_is_left_alone() {
    let mut cluster = Cluster::new(3, 2);
    cluster.add(4, true);
    cluster.silent.extend([(1, 400), (2, 400)]);
    assert_eq!(cluster.moves(), []);
}

#[test]
fn move_is_called_off_when_its_target_is_silent_or_it_is_overdue() {
    let mut cluster = Cluster::new(4, 1);
    let wish = |called_off| Move {
        from: 1,
        to: 4,
        called_off,
    };
    cluster.ranges[0].r#move = Some(wish(false));
    assert_eq!(cluster.moves(), []);
    let overdue = cluster.decide(cluster.places(), &Census::default(), true);
    assert_eq!(overdue, [(GroupId(0), wish(true))]);
    cluster.silent.insert(4, 10);
    assert_eq!(cluster.moves(), overdue);
}

#[test]
fn lead_is_handed_over_only_where_that_lowers_the_highest_load() {
    let cluster = Cluster::new(3, 3);
    let handover = |loads: [(u64, u64); 3]| cluster.transfers(&cluster.map(), &loads).pop();
    assert_eq!(handover([(1, 500), (1, 400), (2, 450)]), Some((0, 3)));
    assert_eq!(handover([(1, 50), (1, 40), (2, 45)]), None);
    assert_eq!(handover([(1, 5_000), (2, 10), (3, 10)]), None);
    assert_eq!(handover([(1, 500), (2, 450), (3, 400)]), None);
}

#[test]
fn only_the_one_busy_range_of_a_database_goes_to_the_oracle() {
    let mut map = Cluster::new(3, 2).map();
    let moved = |map: &Map, loads: [(u64, u64); 2]| Cluster::new(3, 2).transfers(map, &loads).pop();
    assert_eq!(moved(&map, [(1, 5_000), (2, 10)]), None);
    map.keyspaces.get_mut("k").unwrap().database = Some("shop".to_owned());
    assert_eq!(moved(&map, [(1, 5_000), (2, 10)]), Some((0, 3)));
    for loads in [
        [(3, 5_000), (2, 10)],
        [(1, 5_000), (2, 500)],
        [(1, 100), (2, 0)],
    ] {
        assert_eq!(moved(&map, loads), None);
    }
}

#[test]
fn new_ranges_use_all_zones_and_even_out_only_within_them() {
    let mut cluster = Cluster::in_zones(6, 12, "aaabbc");
    assert_eq!(cluster.settle(), (vec![4, 4, 4, 6, 6, 12], 0));
    cluster.add(7, true);
    cluster.zones = "aaabbcb";
    assert_eq!(cluster.settle(), (vec![4, 4, 4, 4, 4, 12, 4], 4));
    assert_eq!(cluster.spread(), 3);
}

#[test]
fn ranges_spread_over_new_zones_and_return_to_one_that_was_lost() {
    let mut cluster = Cluster::new(6, 12);
    cluster.zones = "aabbcc";
    assert_eq!(cluster.spread(), 2);
    assert_eq!((cluster.settle().0, cluster.spread()), (vec![6; 6], 3));
    cluster.silent = [(5, 300), (6, 300)].into();
    assert_eq!(
        (cluster.settle().0, cluster.spread()),
        (vec![9, 9, 9, 9, 0, 0], 2)
    );
    cluster.silent.clear();
    assert_eq!((cluster.settle().0, cluster.spread()), (vec![6; 6], 3));
}

#[test]
fn drained_replicas_wait_for_the_busy_store_of_their_zone() {
    let mut cluster = Cluster::in_zones(6, 12, "aabbcc");
    cluster.drained.insert(NodeId(1));
    assert_eq!(cluster.settle(), (vec![0, 12, 6, 6, 6, 6], 6));
}

#[test]
fn surplus_replica_is_removed_from_the_crowded_zone() {
    let mut cluster = Cluster::new(4, 1);
    cluster.zones = "aabc";
    (cluster.ranges[0].replicas).extend(first_replicas(&[NodeId(4)]));
    assert_eq!((cluster.settle().1, cluster.spread()), (1, 3));
}

#[test]
fn balancer_comes_to_rest_with_the_widest_spread_for_every_assignment_of_five_stores() {
    for number in 0..3_usize.pow(5) {
        let zones: String = (0..5)
            .map(|place| ['a', 'b', 'c'][number / 3_usize.pow(place) % 3])
            .collect();
        let mut cluster = Cluster::new(5, 7);
        cluster.zones = zones.leak();
        cluster.settle();
        assert_eq!(
            cluster.spread(),
            BTreeSet::from_iter(cluster.zones.chars()).len(),
            "{}",
            cluster.zones
        );
    }
}

#[test]
fn full_disk_gets_no_replica_and_a_slow_one_only_as_a_last_resort() {
    let mut cluster = Cluster::new(5, 1);
    cluster.drained.insert(NodeId(1));
    let disk = |free_mib: u64, ms| DiskReport {
        free_bytes: Some(free_mib << 20),
        sync_ms: Some(ms),
    };
    let (good, full, tight, slow) = (disk(1_024, 8), disk(0, 8), disk(128, 8), disk(1_024, 256));
    let decided = |cluster: &Cluster, fourth, fifth| {
        let mut census = cluster.census(|_| (1, Some(100 << 20), 0));
        for (store, disk) in (1..).zip([good, good, good, fourth, fifth]) {
            census.receive(&StoreReport {
                store,
                disk: Some(disk),
                ..StoreReport::default()
            });
        }
        cluster
            .decide(cluster.places(), &census, false)
            .pop()
            .map(|(_, wish)| wish)
    };
    for (fourth, fifth, target) in [
        (good, good, Some(4)),
        (full, good, Some(5)),
        (tight, good, Some(5)),
        (slow, good, Some(5)),
        (slow, full, Some(4)),
        (full, full, None),
    ] {
        assert_eq!(decided(&cluster, fourth, fifth).map(|wish| wish.to), target);
    }
    cluster.ranges[0].r#move = decided(&cluster, good, good);
    assert_eq!(decided(&cluster, tight, good), None);
    assert!(decided(&cluster, full, good).unwrap().called_off);
}

#[test]
fn many_equally_busy_ranges_spread_in_one_round() {
    let cluster = Cluster::new(3, 300);
    assert_eq!(
        cluster.transfers(&cluster.map(), &[(1, 10); 300]).len(),
        190
    );
}

#[test]
fn each_store_shares_new_ranges_with_all_others() {
    let cluster = Cluster::new(9, 900);
    for other in (2..=9).map(NodeId) {
        let has_both = |range: &&Range| {
            holders(range)
                .filter(|id| [NodeId(1), other].contains(id))
                .count()
                == 2
        };
        let shared = cluster.ranges.iter().filter(has_both).count();
        assert!((50..=100).contains(&shared), "{shared} with {other}");
    }
}

#[test]
fn only_small_quiet_neighbours_of_automatic_splits_merge() {
    let cluster = Cluster::new(3, 9);
    let mut map = cluster.map();
    let settings = &mut map.keyspaces.get_mut("k").unwrap().keyspace;
    (settings.split_bytes, settings.split_requests) = (256 << 20, 10_000);
    for range in [1, 2, 3, 5, 6, 7, 8] {
        map.mergeable.insert(GroupId(range), 0);
    }
    let figures = [
        (4, 0),
        (4, 0),
        (1, 0),
        (0, 0),
        (0, 60),
        (0, 60),
        (0, 0),
        (9, 0),
        (0, 0),
    ];
    let census = cluster.census(|range| {
        (
            1,
            Some(figures[range as usize].0 << 20),
            figures[range as usize].1,
        )
    });
    let runs = merge_orders::runs(&map, &map.window(&mut Cursor::default(), WINDOW), &census);
    assert_eq!(
        runs.iter().map(Vec::len).collect::<Vec<_>>(),
        [2, 2, 1, 2, 1, 1]
    );
}

#[test]
fn merge_waits_while_it_would_leave_keys_with_fewer_replicas() {
    let mut cluster = Cluster::new(3, 3);
    for range in &mut cluster.ranges {
        range.end = (range.number + 1).to_be_bytes().to_vec().into();
    }
    cluster.ranges[1].replicas.truncate(1);
    let starts = |groups: [u64; 2]| cluster.map().start_merge(&groups.map(GroupId), 9, false);
    assert!(starts([0, 1]).is_some() && starts([1, 2]).is_none());
}
