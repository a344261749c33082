//! Decides which replicas to move.
//!
//! A move for balance has to lower the sum of the squares of all stores' shares, of replicas and of bytes. So the balancer comes to rest:
//! large ranges even out the bytes, and small ones the counts.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_log::{GroupId, NodeId};

use super::census::Census;
use super::{OFF_PERCENT, Places, SILENCE_MAX, Standing, holders, shuffled};
use crate::ranged::map::wanted_replicas;
use crate::ranged::map::{Map, Row};
use flotilla_proto::range::{Move, Range};

/// A move to a member that is silent for longer is called off.
const TARGET_SILENCE_MAX: Duration = Duration::from_secs(10);
/// The moves that one round starts.
const MOVES_MAX: usize = 256;
/// A store takes part in moves of so many units at a time. Small moves mostly wait for syncs and round trips, which they can share.
pub(super) const UNITS_MAX: u64 = 16;
const UNIT_BYTES: u64 = 32 << 20;
/// Stores that differ by fewer bytes count as even.
const BYTES_MIN: u64 = 2 << 20;

/// Why a replica moves.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reason {
    /// Its member was removed from the cluster.
    Removed,
    /// The range has fewer than its keyspace asks for.
    Few,
    /// It has more, because the keyspace's setting was lowered.
    Many,
    /// Its member has been silent for long.
    Dead,
    /// Its member is drained. If all other stores hold the range, it has one replica less.
    Closed,
    /// The range has more replicas in its member's zone than it would have in another one.
    Crowded,
    /// Its member has many more replicas or bytes than another one.
    Uneven,
}

/// A range that may move.
struct Candidate<'a> {
    range: &'a Range,
    wanted: usize,
    /// 0 while they are not known.
    bytes: u64,
    units: u64,
}

/// One round of decisions.
pub(super) struct Replicas<'a> {
    places: Places,
    census: &'a Census,
    dead_after: Duration,
    /// The units that each store's moves use.
    busy: BTreeMap<NodeId, u64>,
    /// Zones may keep stores away from the means.
    has_zones: bool,
    mean_replicas: f64,
    /// Infinite while too few sizes are known, so that bytes have no weight.
    mean_bytes: f64,
    /// The true mean as a share of `mean_bytes`, which is at least [`BYTES_MIN`].
    filled: f64,
}

impl<'a> Replicas<'a> {
    pub(super) fn new(places: Places, census: &'a Census, dead_after: Duration) -> Self {
        let mean = |of: fn(Standing) -> u64| {
            let fit = || places.open().filter(|(id, _)| places.may_lead(*id));
            fit().map(|(_, store)| of(store)).sum::<u64>().max(1) as f64
                / fit().count().max(1) as f64
        };
        Self {
            has_zones: places.0.iter().any(|(id, store)| store.zone != *id),
            filled: (mean(|store| store.bytes) / BYTES_MIN as f64).min(1.0),
            mean_replicas: mean(|store| store.replicas as u64),
            mean_bytes: match census.knows_sizes() {
                true => mean(|store| store.bytes).max(BYTES_MIN as f64),
                false => f64::INFINITY,
            },
            places,
            census,
            dead_after,
            busy: BTreeMap::new(),
        }
    }

    fn units(&self, range: GroupId) -> u64 {
        let bytes = self.census.bytes(range).unwrap_or(u64::MAX);
        bytes.div_ceil(UNIT_BYTES).clamp(1, UNITS_MAX)
    }

    fn occupy(&mut self, wish: Move, units: u64) {
        for store in [wish.from, wish.to] {
            *self.busy.entry(NodeId(store)).or_default() += units;
        }
    }

    fn has_capacity(&self, store: NodeId, units: u64) -> bool {
        self.busy.get(&store).copied().unwrap_or(0) + units <= UNITS_MAX
    }

    /// The moves to call off, and those to start among the ranges of a window.
    pub(super) fn moves(
        mut self,
        map: &Map,
        window: &[(&Row, &Range)],
        is_overdue: &dyn Fn(GroupId) -> bool,
    ) -> Vec<(GroupId, Move)> {
        let mut moves = self.review(map, is_overdue);
        let default = self.places.default_replicas();
        let candidate = |&(row, range): &(&Row, _)| {
            let range: &Range = range;
            let group = GroupId(range.number);
            let may_move =
                range.r#move.is_none() && !map.is_merging(group) && self.places.has_majority(range);
            may_move.then(|| Candidate {
                range,
                wanted: wanted_replicas(&row.keyspace, default),
                bytes: self.census.bytes(group).unwrap_or(0),
                units: self.units(group),
            })
        };
        let mut candidates: Vec<_> = window.iter().filter_map(candidate).collect();
        // The most urgent first.
        for reason in [
            Reason::Removed,
            Reason::Few,
            Reason::Many,
            Reason::Dead,
            Reason::Closed,
            Reason::Crowded,
            Reason::Uneven,
        ] {
            if (reason == Reason::Crowded && map.zones.is_empty())
                || (reason == Reason::Uneven && self.is_even())
            {
                continue;
            }
            candidates.retain(|one| {
                let found = (moves.len() < MOVES_MAX).then(|| self.move_for(reason, one));
                let Some((from, to)) = found.flatten() else {
                    return true;
                };
                moves.push((GroupId(one.range.number), self.start(one, from, to)));
                false
            });
        }
        moves
    }

    /// Counts the moves in progress, and returns those to call off.
    fn review(&mut self, map: &Map, is_overdue: &dyn Fn(GroupId) -> bool) -> Vec<(GroupId, Move)> {
        let mut called_off = Vec::new();
        for range in map.moving.iter().filter_map(|group| map.range(*group)) {
            let Some(wish) = range.r#move.filter(|wish| !wish.called_off && wish.to != 0) else {
                continue;
            };
            let (group, target) = (GroupId(range.number), self.places.0.get(&NodeId(wish.to)));
            let is_usable =
                |to: &Standing| to.is_open && to.silent < TARGET_SILENCE_MAX && to.free_bytes > 0;
            if !target.is_some_and(is_usable) || is_overdue(group) {
                called_off.push((
                    group,
                    Move {
                        called_off: true,
                        ..wish
                    },
                ));
            } else if self.places.has_majority(range) {
                self.occupy(wish, self.units(group));
                self.reserve(NodeId(wish.to), self.census.bytes(group).unwrap_or(0));
            }
        }
        called_off
    }

    /// A copy needs space for its snapshot and for its rows. A reservation alone does not make a disk count as full.
    fn reserve(&mut self, store: NodeId, bytes: u64) {
        self.places.0.entry(store).and_modify(|store| {
            store.free_bytes = store.free_bytes.saturating_sub(2 * bytes).max(1)
        });
    }

    fn start(&mut self, one: &Candidate<'_>, from: NodeId, to: NodeId) -> Move {
        if let Some(store) = self.places.0.get_mut(&from) {
            (store.replicas, store.bytes) =
                (store.replicas - 1, store.bytes.saturating_sub(one.bytes));
        }
        if let Some(store) = self.places.0.get_mut(&to) {
            (store.replicas, store.bytes) = (store.replicas + 1, store.bytes + one.bytes);
        }
        let wish = Move {
            from: from.0,
            to: to.0,
            called_off: false,
        };
        self.occupy(wish, one.units);
        self.reserve(to, one.bytes);
        wish
    }

    /// Source and target; zero for none.
    fn move_for(&self, reason: Reason, one: &Candidate<'_>) -> Option<(NodeId, NodeId)> {
        let (places, range) = (&self.places, one.range);
        let is_free = |id: &NodeId| self.has_capacity(*id, one.units) || !places.is_heard(*id);
        let of = |id: &NodeId| places.0.get(id);
        let crowding = |id: &NodeId| places.crowding(*id, holders(range));
        let source = |is_it: &dyn Fn(&NodeId) -> bool| holders(range).filter(is_it).find(is_free);
        let from = match reason {
            Reason::Removed => return Some((source(&|id| !places.has(*id))?, NodeId::ZERO)),
            Reason::Few => (range.replicas.len() < one.wanted).then_some(NodeId::ZERO)?,
            Reason::Many if range.replicas.len() <= one.wanted => return None,
            Reason::Many => {
                let rank = |id: &NodeId| {
                    (
                        !places.is_heard(*id),
                        !places.is_open(*id),
                        crowding(id),
                        of(id).map(|store| store.replicas),
                    )
                };
                let from = holders(range).max_by_key(rank).filter(is_free)?;
                let is_safe = holders(range).all(|id| id == from || places.is_heard(id));
                return is_safe.then_some((from, NodeId::ZERO));
            }
            Reason::Dead => {
                source(&|id| of(id).is_some_and(|store| store.silent >= self.dead_after))?
            }
            Reason::Closed => source(&|id| !places.is_open(*id))?,
            Reason::Crowded | Reason::Uneven => {
                let sources = holders(range)
                    .filter(is_free)
                    .filter(|id| reason == Reason::Uneven || crowding(id) > 0);
                let moves = sources.filter_map(|from| {
                    let (to, crowding_after) = self.target(one, from)?;
                    let is_worth = match reason {
                        Reason::Crowded => crowding_after < crowding(&from),
                        _ => {
                            self.evens_out(of(&from)?, of(&to)?, one.bytes)
                                && crowding_after <= crowding(&from)
                        }
                    };
                    is_worth.then_some((self.cost(of(&from)?, one.bytes), from, to))
                });
                let (_, from, to) = moves.max()?;
                return holders(range)
                    .all(|id| places.is_heard(id))
                    .then_some((from, to));
            }
        };
        if reason == Reason::Closed && !places.has_other_for(range) {
            let mut others = holders(range).filter(|id| *id != from).peekable();
            let can_go = others.peek().is_some() && others.all(|id| places.is_heard(id));
            return can_go.then_some((from, NodeId::ZERO));
        }
        Some((from, self.target(one, from)?.0))
    }

    /// The emptiest store in the zones that a range uses least once `from` has left, and the replicas that the range has in that zone. The
    /// range waits while those stores are busy, because it would have to move again from any other. Slow disks come last.
    fn target(&self, one: &Candidate<'_>, from: NodeId) -> Option<(NodeId, usize)> {
        let staying = holders(one.range).filter(|id| *id != from);
        let zones: Vec<_> = staying
            .filter_map(|id| Some(self.places.0.get(&id)?.zone))
            .collect();
        let targets = self.places.0.iter().filter(|(id, store)| {
            store.is_open
                && !store.is_shunned
                && store.silent < SILENCE_MAX
                && store.free_bytes > 2 * one.bytes
                && holders(one.range).all(|holder| holder != **id)
        });
        let ranked = targets.map(|(id, store)| {
            let crowding = zones.iter().filter(|zone| **zone == store.zone).count();
            (
                crowding,
                store.is_slow,
                !self.has_capacity(*id, one.units),
                self.cost(store, one.bytes),
                shuffled(*id, one.range.number),
                *id,
            )
        });
        let (crowding, _, is_busy, .., to) = ranked.min()?;
        (!is_busy).then_some((to, crowding))
    }

    /// Orders stores by how much one more range of this size adds to the sum of squares. The bits of positive floats sort as they do.
    fn cost(&self, store: &Standing, bytes: u64) -> u64 {
        let of_count = store.replicas as f64 / (self.mean_replicas * self.mean_replicas);
        (of_count + store.bytes as f64 * bytes as f64 / (self.mean_bytes * self.mean_bytes))
            .to_bits()
    }

    /// Whether two stores differ enough, in replicas or else in bytes.
    fn differ(&self, fuller: &Standing, emptier: &Standing, bytes: u64) -> bool {
        let is_off = |pair: [u64; 2], mean: f64| {
            pair.iter()
                .any(|one| (*one as f64 - mean).abs() * 100.0 > mean * OFF_PERCENT as f64)
        };
        (fuller.replicas > emptier.replicas + 1
            && is_off(
                [fuller.replicas as u64, emptier.replicas as u64],
                self.mean_replicas,
            ))
            || (bytes > 0
                && fuller.bytes > emptier.bytes + BYTES_MIN.max(bytes + bytes / 2)
                && is_off([fuller.bytes, emptier.bytes], self.mean_bytes))
    }

    fn is_even(&self) -> bool {
        let heard = self
            .places
            .0
            .values()
            .filter(|store| store.is_open && store.silent < SILENCE_MAX);
        heard
            .clone()
            .all(|one| heard.clone().all(|other| !self.differ(one, other, 1)))
    }

    fn evens_out(&self, from: &Standing, to: &Standing, bytes: u64) -> bool {
        let after = Standing {
            replicas: to.replicas + 1,
            bytes: to.bytes + bytes,
            ..*to
        };
        // A store on the wrong side of the mean would have to undo the move.
        let mean =
            (1.0 / self.mean_replicas + bytes as f64 * self.filled / self.mean_bytes).to_bits();
        let is_direct =
            self.has_zones || (self.cost(to, bytes)..=self.cost(from, bytes)).contains(&mean);
        is_direct
            && !to.is_slow
            && self.differ(from, to, bytes)
            && self.cost(&after, bytes) < self.cost(from, bytes)
    }
}
