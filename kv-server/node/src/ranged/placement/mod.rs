//! Where replicas and leaders should be: decisions alone, from the map and from what is known of the stores.

pub(super) mod balance;
mod changes;
pub(super) mod growth;
pub(super) mod holding;
pub(super) mod moves;
pub(super) mod reshaping;
pub(super) mod split;
pub(super) mod sweeping;
pub(super) mod zones;

use std::collections::BTreeMap;
use std::time::Duration;

use raft_log::{GroupId, NodeId};

use super::map::Map;
use super::seam::Store;
use flotilla_proto::range::{Move, Range};

/// A member that was not heard for longer gets no replica and no lead.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(3);
/// A move to a member that is silent for longer is called off.
const TARGET_SILENCE_MAX: Duration = Duration::from_secs(10);
/// Learners hold ranges only beside so many voters: in a smaller cluster they are on their way to a vote, and nothing should wait for them.
const VOTERS_BESIDE_LEARNERS: usize = 3;
/// Replicas are evened out when a store is so many percent off the mean.
const REPLICAS_OFF_PERCENT: usize = 10;
/// Leaders are, when the requests of a store are so many percent above the mean, and at least so many a second.
const LOAD_ABOVE_PERCENT: u64 = 20;
const LOAD_MIN: u64 = 200;
/// Moves that one look begins at most.
const MOVES_MAX: usize = 256;
/// Small ranges that a store sends or receives at a time. Their moves mostly wait for syncs and round trips, which they can share.
pub(super) const SMALL_MOVES_MAX: usize = 16;

/// How much of each store's capacity the moves in progress use. A small range takes one unit, and any other move takes all of them.
#[derive(Default)]
struct Busy(BTreeMap<NodeId, usize>);

impl Busy {
    fn units(is_small: bool) -> usize {
        if is_small { 1 } else { SMALL_MOVES_MAX }
    }

    fn add(&mut self, stores: [NodeId; 2], is_small: bool) {
        for store in stores {
            *self.0.entry(store).or_default() += Self::units(is_small);
        }
    }

    fn has_room(&self, store: NodeId, is_small: bool) -> bool {
        self.0.get(&store).copied().unwrap_or(0) + Self::units(is_small) <= SMALL_MOVES_MAX
    }
}

#[derive(Clone, Copy, Debug)]
struct Standing {
    silent: Duration,
    /// It may hold ranges.
    is_open: bool,
    /// A move to it took too long.
    is_shunned: bool,
    /// The member with the lowest id in its zone. A store without a zone is alone in its own.
    zone: NodeId,
    /// Its replicas, once the moves under way have ended.
    replicas: usize,
}

/// The members of the cluster, as places for replicas.
#[derive(Clone, Debug)]
pub(super) struct Places(BTreeMap<NodeId, Standing>);

fn holders(range: &Range) -> impl Iterator<Item = NodeId> + Clone {
    range.replicas.iter().map(|replica| NodeId(replica.member))
}

impl Places {
    pub(super) fn new(map: &Map, stores: &[Store], silent: impl Fn(NodeId) -> Duration) -> Self {
        let has_learners = stores.iter().filter(|one| one.votes).count() >= VOTERS_BESIDE_LEARNERS;
        let zone_of = |id: NodeId| {
            let zone = map.zones.get(&id);
            let first = map.zones.iter().find(|(_, other)| Some(*other) == zone);
            first.map_or(id, |(first, _)| *first)
        };
        let standing = |store: &Store| Standing {
            zone: zone_of(store.id),
            silent: silent(store.id),
            is_open: (store.votes || has_learners) && !map.drained.contains(&store.id),
            is_shunned: false,
            replicas: 0,
        };
        let mut places = Self(stores.iter().map(|one| (one.id, standing(one))).collect());
        for (_, range) in map.placed() {
            let wish = range.r#move.filter(|wish| !wish.called_off);
            let Move { from, to, .. } = wish.unwrap_or_default();
            let stays = holders(range).filter(|id| id.0 != from && id.0 != to);
            stays.chain([NodeId(to)]).for_each(|id| places.count(id, 1));
        }
        places
    }

    fn count(&mut self, id: NodeId, more: isize) {
        if let Some(store) = self.0.get_mut(&id) {
            store.replicas = store.replicas.saturating_add_signed(more);
        }
    }

    /// Makes a store no target of further moves.
    pub(super) fn shun(&mut self, id: NodeId) {
        if let Some(store) = self.0.get_mut(&id) {
            store.is_shunned = true;
        }
    }

    pub(super) fn has(&self, id: NodeId) -> bool {
        self.0.contains_key(&id)
    }

    pub(super) fn is_open(&self, id: NodeId) -> bool {
        self.0.get(&id).is_some_and(|store| store.is_open)
    }

    pub(super) fn is_heard(&self, id: NodeId) -> bool {
        (self.0.get(&id)).is_some_and(|store| store.silent < SILENCE_MAX)
    }

    fn open(&self) -> impl Iterator<Item = (NodeId, Standing)> {
        let open = self.0.iter().filter(|(_, store)| store.is_open);
        open.map(|(id, store)| (*id, *store))
    }

    /// The number of stores that may hold ranges.
    pub(super) fn open_count(&self) -> usize {
        self.open().count()
    }

    /// Whether a store that does not hold a range may hold it, now or once it is back.
    pub(super) fn has_other_for(&self, range: &Range) -> bool {
        (self.open()).any(|(id, _)| holders(range).all(|holder| holder != id))
    }

    /// Whether a range can do without a member. During a move its row names both stores, and one of them is free afterwards.
    pub(super) fn can_spare(&self, member: NodeId, range: &Range) -> bool {
        let source = range.r#move.map(|wish| NodeId(wish.from));
        holders(range).all(|holder| holder != member)
            || source.is_some_and(|source| source == member || self.is_open(source))
            || self.has_other_for(range)
    }

    /// How many other stores among some are in the zone of a store.
    fn crowding(&self, id: NodeId, among: impl Iterator<Item = NodeId>) -> usize {
        let zone = |id| self.0.get(&id).map_or(id, |store| store.zone);
        among
            .filter(|other| *other != id && zone(*other) == zone(id))
            .count()
    }

    /// The first members of a new range, ascending: stores that answer before others, then those in the least used zone, then the emptiest.
    pub(super) fn choose(&mut self, count: usize) -> Vec<NodeId> {
        let mut chosen = Vec::new();
        for _ in 0..count {
            let others = self.open().filter(|(id, _)| !chosen.contains(id));
            let best = others.min_by_key(|(id, store)| {
                (
                    !self.is_heard(*id),
                    self.crowding(*id, chosen.iter().copied()),
                    store.replicas,
                )
            });
            chosen.extend(best.map(|(id, _)| id));
        }
        chosen.sort_unstable();
        chosen.iter().for_each(|id| self.count(*id, 1));
        chosen
    }

    /// Whether a range can decide. Members that were removed do not count: after a recovery its group does not have them either.
    pub(super) fn has_majority(&self, range: &Range) -> bool {
        let target = range.r#move.map(|wish| NodeId(wish.to));
        let known = holders(range).filter(|id| self.has(*id) && Some(*id) != target);
        let heard = known.clone().filter(|id| self.is_heard(*id)).count();
        2 * heard > known.count()
    }

    /// The targets of moves that take too long, and are to be called off now. A range without a majority moves to no store, however good.
    pub(super) fn slow_targets(
        &self,
        map: &Map,
        is_overdue: impl Fn(GroupId) -> bool,
    ) -> Vec<NodeId> {
        let slow = map.placed().filter_map(|(_, range)| {
            let wish = range.r#move.filter(|wish| !wish.called_off)?;
            let is_slow = is_overdue(GroupId(range.number)) && self.has_majority(range);
            is_slow.then_some(NodeId(wish.to))
        });
        slow.collect()
    }

    /// Whether a member has to stay in the cluster for a range: another store could take its replica, or the rest could not decide.
    pub(super) fn is_needed(&self, member: NodeId, range: &Range) -> bool {
        let is_target = range.r#move.is_some_and(|wish| wish.to == member.0);
        let others = holders(range).filter(|id| *id != member && self.has(*id));
        let heard = others.clone().filter(|id| self.is_heard(*id)).count();
        let is_needed = match is_target {
            // It may be the only voter at any moment.
            true => range.replicas.len() <= 2,
            false => range.r#move.is_some() || self.has_other_for(range),
        };
        holders(range).any(|id| id == member) && (is_needed || 2 * heard <= others.count())
    }

    /// The moves to begin or to call off. A store takes part in one at a time, unless it only loses its vote, or the moves rebuild
    /// replicas of small ranges.
    pub(super) fn moves(
        mut self,
        map: &Map,
        dead_after: Duration,
        is_overdue: impl Fn(GroupId) -> bool,
        is_small: impl Fn(GroupId) -> bool,
    ) -> Vec<(GroupId, Move)> {
        let (mut moves, mut busy, mut at_rest) = (Vec::new(), Busy::default(), Vec::new());
        for (wanted, range) in map.placed() {
            let group = GroupId(range.number);
            let Some(wish) = range.r#move else {
                at_rest.extend(self.has_majority(range).then_some((wanted, range)));
                continue;
            };
            if wish.called_off || wish.to == 0 {
                continue;
            }
            let target = self.0.get(&NodeId(wish.to));
            if !target.is_some_and(|to| to.is_open && to.silent < TARGET_SILENCE_MAX)
                || is_overdue(group)
            {
                let called_off = true;
                moves.push((group, Move { called_off, ..wish }));
            } else if self.has_majority(range) {
                busy.add([wish.from, wish.to].map(NodeId), is_small(group));
            }
        }
        // The most urgent first: the source that a range has to lose for each reason, or none for one replica more.
        for reason in [
            Reason::Removed,
            Reason::Few,
            Reason::Many,
            Reason::Dead,
            Reason::Closed,
            Reason::Crowded,
            Reason::Uneven,
        ] {
            at_rest.retain(|(wanted, range)| {
                let is_small = reason != Reason::Uneven && is_small(GroupId(range.number));
                let has_room = |store| busy.has_room(store, is_small);
                let found = self.move_for(reason, (*wanted, range), dead_after, &has_room);
                let Some((from, to)) = found else {
                    return true;
                };
                busy.add([from, to], is_small);
                self.count(from, -1);
                self.count(to, 1);
                let (from, to, called_off) = (from.0, to.0, false);
                let wish = Move {
                    from,
                    to,
                    called_off,
                };
                moves.push((GroupId(range.number), wish));
                false
            });
        }
        moves.truncate(MOVES_MAX);
        moves
    }

    /// Source and target; zero for none.
    fn move_for(
        &self,
        reason: Reason,
        (wanted, range): (usize, &Range),
        dead_after: Duration,
        has_room: &dyn Fn(NodeId) -> bool,
    ) -> Option<(NodeId, NodeId)> {
        let is_free = |id: &NodeId| has_room(*id) || !self.is_heard(*id);
        let of = |id: &NodeId| self.0.get(id).copied();
        let crowding = |id: &NodeId| self.crowding(*id, holders(range));
        let mut sources = holders(range).filter(is_free);
        let from = match reason {
            Reason::Removed => return Some((sources.find(|id| !self.has(*id))?, NodeId::ZERO)),
            Reason::Few => (range.replicas.len() < wanted).then_some(NodeId::ZERO)?,
            Reason::Many if range.replicas.len() <= wanted => return None,
            Reason::Many => {
                let rank = |id: &NodeId| {
                    let replicas = of(id).map(|one| one.replicas);
                    (
                        !self.is_heard(*id),
                        !self.is_open(*id),
                        crowding(id),
                        replicas,
                    )
                };
                let from = holders(range).max_by_key(rank).filter(is_free)?;
                let is_safe = holders(range).all(|id| id == from || self.is_heard(id));
                return is_safe.then_some((from, NodeId::ZERO));
            }
            Reason::Dead => {
                sources.find(|id| of(id).is_some_and(|one| one.silent >= dead_after))?
            }
            Reason::Closed => sources.find(|id| !self.is_open(*id))?,
            Reason::Crowded | Reason::Uneven if !holders(range).all(|id| self.is_heard(id)) => {
                return None;
            }
            Reason::Crowded | Reason::Uneven => {
                let sources = sources.filter(|id| reason == Reason::Uneven || crowding(id) > 0);
                let moves = sources.filter_map(|from| {
                    let (to, crowding_after) = self.target(range, from, has_room)?;
                    let is_worth = match reason {
                        Reason::Crowded => crowding_after < crowding(&from),
                        _ => {
                            crowding_after <= crowding(&from)
                                && self.is_uneven(of(&from)?, of(&to)?)
                        }
                    };
                    is_worth.then_some((from, to))
                });
                return moves.max_by_key(|(from, _)| of(from).map(|one| one.replicas));
            }
        };
        if reason == Reason::Closed && !self.has_other_for(range) {
            let mut others = holders(range).filter(|id| *id != from).peekable();
            let can_go = others.peek().is_some() && others.all(|id| self.is_heard(id));
            return can_go.then_some((from, NodeId::ZERO));
        }
        Some((from, self.target(range, from, has_room)?.0))
    }

    /// The emptiest store in the zones that a range uses least once `from` has left, and the replicas that the range has in that zone. The
    /// range waits while those stores are busy, because it would have to move again from any other.
    fn target(
        &self,
        range: &Range,
        from: NodeId,
        has_room: &dyn Fn(NodeId) -> bool,
    ) -> Option<(NodeId, usize)> {
        let targets = self.open().filter(|(id, store)| {
            !store.is_shunned && self.is_heard(*id) && holders(range).all(|holder| holder != *id)
        });
        let ranked = targets.map(|(id, store)| {
            let crowding = self.crowding(id, holders(range).filter(|holder| *holder != from));
            (crowding, !has_room(id), store.replicas, id)
        });
        let (crowding, is_busy, _, to) = ranked.min()?;
        (!is_busy).then_some((to, crowding))
    }

    fn is_uneven(&self, fuller: Standing, emptier: Standing) -> bool {
        let heard = self.open().filter(|(id, _)| self.is_heard(*id));
        let (stores, all) = heard.fold((0, 0), |sum, (_, one)| (sum.0 + 1, sum.1 + one.replicas));
        let is_off = |store: Standing| {
            (store.replicas * stores).abs_diff(all) * 100 > all * REPLICAS_OFF_PERCENT
        };
        fuller.replicas > emptier.replicas + 1 && (is_off(fuller) || is_off(emptier))
    }

    /// The range whose lead should go to another store, and that store. `loads` has each range's leader and its requests a second.
    pub(super) fn handover(
        &self,
        map: &Map,
        loads: &BTreeMap<GroupId, (NodeId, u64)>,
    ) -> Option<(GroupId, NodeId)> {
        let heard = self.open().filter(|(id, _)| self.is_heard(*id));
        let mut sums: BTreeMap<_, u64> = heard.map(|(id, _)| (id, 0)).collect();
        for (leader, load) in loads.values() {
            sums.entry(*leader).and_modify(|sum| *sum += load);
        }
        let (busiest, most) = sums.iter().max_by_key(|(_, sum)| **sum)?;
        let mean = sums.values().sum::<u64>() / sums.len() as u64;
        if *most < LOAD_MIN || most * 100 <= mean * (100 + LOAD_ABOVE_PERCENT) {
            return None;
        }
        let led = loads.iter().filter(|(_, (leader, _))| leader == busiest);
        let at_rest = led.filter_map(|(group, (_, load))| {
            let (_, range) = map.of(*group)?.range(*group)?;
            range.r#move.is_none().then_some((*group, range, *load))
        });
        let choices = at_rest.flat_map(|(group, range, load)| {
            let sums = &sums;
            let after = move |to| Some(((sums.get(&to)? + load).max(most - load), group, to));
            let sound = holders(range).filter(move |id| !map.is_corrupt(group, *id));
            sound.filter_map(after)
        });
        // A lead that only takes the load elsewhere would come back at the next look.
        let (_, group, to) = choices.min().filter(|(after, ..)| after * 20 < most * 19)?;
        Some((group, to))
    }
}

/// The range of a SQL database that has nearly all of the cluster's load, if the oracle's member could lead it and does not. Each of its
/// statements calls the oracle anyway. [`Places::handover`] never moves such a range.
pub(super) fn belongs_beside_oracle(
    map: &Map,
    loads: &BTreeMap<GroupId, (NodeId, u64)>,
    oracle: NodeId,
) -> Option<GroupId> {
    let (&group, &(leader, load)) = loads.iter().max_by_key(|(_, (_, load))| *load)?;
    let total: u64 = loads.values().map(|(_, load)| load).sum();
    let (_, range) = map
        .of(group)
        .filter(|row| row.database.is_some())?
        .range(group)?;
    let can_lead = range.r#move.is_none()
        && holders(range).any(|member| member == oracle)
        && !map.drained.contains(&oracle)
        && !map.is_corrupt(group, oracle);
    (can_lead && leader != oracle && load >= LOAD_MIN && load * 20 >= total * 19).then_some(group)
}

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
    /// Its member has many more than another one.
    Uneven,
}

#[cfg(test)]
mod tests;
