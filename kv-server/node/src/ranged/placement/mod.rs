//! Decides where replicas and leaders should be, and takes them there. [`Placement`] owns the tasks.
//!
//! Changes flow one way. The leader of the directory decides (`balance`), the leader of each range changes its members (`moves`), and each
//! store follows the directory (`reconciler`). This file has the view of the stores on which the decisions rest.

mod balance;
mod census;
mod changes;
mod growth;
mod leaders;
mod merge_orders;
mod merging;
pub(super) mod messages;
mod moves;
mod reconciler;
mod replicas;
mod reporting;
mod reshaping;
pub(super) mod split;
mod state;
mod sweeping;
pub(super) mod zones;

use std::collections::BTreeMap;
use std::time::Duration;

use multiraft::store_members::is_store;
use raft_log::{GroupId, NodeId};

use super::map::{DEFAULT_REPLICAS, Map, wanted_replicas};
use super::seam::Store;
use super::shared::{SILENCE_MAX, Shared};
use census::Census;
use flotilla_proto::range::Range;
pub(super) use state::Placement;

/// Learners hold ranges only beside so many voters: in a smaller cluster they are on their way to a vote, and nothing should wait for them.
const VOTERS_BESIDE_LEARNERS: usize = 3;
/// Replicas, bytes and leaderships are evened out when a store is so many percent off the mean.
const OFF_PERCENT: u64 = 5;
/// The ranges that a round examines for moves or merges, and for leadership transfers.
const WINDOW: usize = 512;
const LEADER_WINDOW: usize = 16_384;

/// Breaks ties between stores differently for each salt. Otherwise the same stores would always share their ranges, and two of them would
/// inherit all work of a third.
fn shuffled(id: NodeId, salt: u64) -> u64 {
    xxhash_rust::xxh3::xxh3_64(&id.0.wrapping_mul(salt).to_le_bytes())
}

#[derive(Clone, Copy, Debug)]
struct Standing {
    silent: Duration,
    votes: bool,
    /// It may hold ranges.
    is_open: bool,
    /// A move to it took too long.
    is_shunned: bool,
    /// The member with the lowest id in its zone. A store without a zone is alone in its own.
    zone: NodeId,
    /// Its replicas, once the moves under way have ended.
    replicas: usize,
    bytes: u64,
    free_bytes: u64,
    is_slow: bool,
}

/// The members of the cluster, as places for replicas.
#[derive(Clone, Debug)]
pub(super) struct Places(BTreeMap<NodeId, Standing>);

fn holders(range: &Range) -> impl Iterator<Item = NodeId> + Clone {
    range.replicas.iter().map(|replica| NodeId(replica.member))
}

impl Places {
    /// None while the members are not known.
    pub(super) fn current(shared: &Shared, map: &Map) -> Option<Self> {
        let stores = shared.disk.member.stores();
        let mut places = Self::new(map, &stores, |id| shared.silent_for(id));
        let is_full = |id| {
            shared.handle.is_full(id) || (id == shared.me && shared.disk.engine.out_of_space())
        };
        stores
            .iter()
            .filter(|one| is_full(one.id))
            .for_each(|one| places.set_full(one.id));
        (!stores.is_empty()).then_some(places)
    }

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
            votes: store.votes,
            is_open: (store.votes || has_learners || is_store(store.id))
                && !map.drained.contains(&store.id),
            is_shunned: false,
            replicas: map.replicas.get(&store.id).copied().unwrap_or(0),
            bytes: 0,
            free_bytes: u64::MAX,
            is_slow: false,
        };
        Self(stores.iter().map(|one| (one.id, standing(one))).collect())
    }

    /// Adds what the stores have reported.
    fn with_census(mut self, census: &Census) -> Self {
        let slow = census.slow_stores();
        for (id, store) in &mut self.0 {
            let figures = census.stores.get(id).copied().unwrap_or_default();
            let free_bytes = figures.disk.and_then(|disk| disk.free_bytes);
            store.free_bytes = store.free_bytes.min(free_bytes.unwrap_or(u64::MAX));
            (store.bytes, store.is_slow) = (figures.bytes, slow.contains(id));
        }
        self
    }

    pub(super) fn set_full(&mut self, id: NodeId) {
        self.0.entry(id).and_modify(|store| store.free_bytes = 0);
    }

    fn is_full(&self, id: NodeId) -> bool {
        self.0.get(&id).is_some_and(|store| store.free_bytes == 0)
    }

    fn may_lead(&self, id: NodeId) -> bool {
        self.is_open(id) && self.is_heard(id) && !self.is_full(id) && !self.0[&id].is_slow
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

    /// The replicas of each range of a keyspace that has not chosen a number. As many of them as voters may then fail.
    pub(super) fn default_replicas(&self) -> usize {
        self.default_replicas_without(NodeId::ZERO)
    }

    fn default_replicas_without(&self, leaving: NodeId) -> usize {
        let voters = self
            .open()
            .filter(|(id, store)| store.votes && *id != leaving);
        (voters.count()).clamp(*DEFAULT_REPLICAS.start(), *DEFAULT_REPLICAS.end())
    }

    /// The number of stores, including those that are drained and not yet removed.
    pub(super) fn store_count(&self, map: &Map) -> usize {
        self.open().count() + map.drained.iter().filter(|id| self.has(**id)).count()
    }

    /// Whether a store that does not hold a range may hold it, now or once it is back.
    pub(super) fn has_other_for(&self, range: &Range) -> bool {
        (self.open()).any(|(id, _)| holders(range).all(|holder| holder != id))
    }

    /// A store with a full disk, if all stores that could take a range have one.
    fn full_target(&self, range: &Range) -> Option<NodeId> {
        let others = || {
            self.open()
                .map(|(id, _)| id)
                .filter(|id| self.is_heard(*id) && holders(range).all(|holder| holder != *id))
        };
        others()
            .next()
            .filter(|_| others().all(|id| self.is_full(id)))
    }

    /// A range that forbids the drain of a member. It counts the stores that would stay, so moves in progress make no difference.
    ///
    /// If some of the member's ranges can move, the others lose a replica, as they would by its removal. Each keeps at least half.
    /// The result includes the replicas that the range should have.
    pub(super) fn obstacle_to_drain<'a>(
        &self,
        member: NodeId,
        map: &'a Map,
    ) -> Option<(usize, &'a Range)> {
        let staying = self.open().filter(|(id, _)| *id != member).count();
        let is_held = |range| holders(range).any(|id| id == member);
        // The member may be the target of an earlier drain.
        let is_awaited = |range| self.is_open(member) && holders(range).any(|id| !self.is_open(id));
        let default = self.default_replicas_without(member);
        let placed =
            || (map.placed()).map(|(row, range)| (wanted_replicas(&row.keyspace, default), range));
        let can_move = placed().any(|(wanted, range)| wanted <= staying && is_held(range));
        let stores = self.store_count(map);
        let is_short = |wanted: usize| match can_move {
            true => 2 * staying < wanted.min(stores),
            false => staying < wanted,
        };
        placed().find(|(wanted, range)| is_short(*wanted) && (is_held(range) || is_awaited(range)))
    }

    /// How many other stores among some are in the zone of a store.
    fn crowding(&self, id: NodeId, among: impl Iterator<Item = NodeId>) -> usize {
        let zone = |id| self.0.get(&id).map_or(id, |store| store.zone);
        among
            .filter(|other| *other != id && zone(*other) == zone(id))
            .count()
    }

    /// The first members of a new range, ascending: stores that answer and have free space before others, then those in the least used zone, then the emptiest.
    pub(super) fn choose(&mut self, count: usize) -> Vec<NodeId> {
        let mut chosen = Vec::new();
        let salt = self.0.values().map(|store| store.replicas as u64).sum();
        for _ in 0..count {
            let others = self.open().filter(|(id, _)| !chosen.contains(id));
            let best = others.min_by_key(|(id, store)| {
                (
                    !self.is_heard(*id) || self.is_full(*id),
                    self.crowding(*id, chosen.iter().copied()),
                    store.replicas,
                    shuffled(*id, salt),
                )
            });
            chosen.extend(best.map(|(id, _)| id));
        }
        chosen.sort_unstable();
        for id in &chosen {
            self.0.entry(*id).and_modify(|store| store.replicas += 1);
        }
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
        let slow = map.moving.iter().filter_map(|group| {
            let range = map.range(*group)?;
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
}

#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;
