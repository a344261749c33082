//! Decides which leaderships to transfer: first to even out requests, then to even out their number.

use std::collections::BTreeMap;

use raft_log::{GroupId, NodeId};

use super::census::{Census, StoreFigures};
use super::{OFF_PERCENT, Places, holders};
use crate::ranged::map::Map;

/// A store is overloaded with at least so many requests per second, if that is so many percent above the mean.
const LOAD_MIN: u64 = 200;
const LOAD_ABOVE_PERCENT: u64 = 20;
/// With fewer ranges only load counts, so that a small database stays beside the oracle.
const COUNTED_RANGES_MIN: u64 = 10;
/// The leaderships that a store gives away in one round.
const TRANSFERS_MAX: usize = 256;

/// One round of decisions.
pub(super) struct Leaders<'a> {
    map: &'a Map,
    census: &'a Census,
    /// The stores that may lead, after the transfers so far.
    stores: BTreeMap<NodeId, StoreFigures>,
    leads: u64,
    load: u64,
    /// By the present leader: its ranges, each with the next leader.
    pub(super) transfers: BTreeMap<NodeId, BTreeMap<GroupId, NodeId>>,
}

impl<'a> Leaders<'a> {
    pub(super) fn new(map: &'a Map, places: &Places, census: &'a Census) -> Self {
        let mut stores = census.stores.clone();
        stores.retain(|id, store| store.disk.is_some() && places.may_lead(*id));
        Self {
            map,
            census,
            leads: stores.values().map(|store| store.leads).sum(),
            load: stores.values().map(|store| store.load).sum(),
            stores,
            transfers: BTreeMap::new(),
        }
    }

    fn is_above_mean(&self, load: u64, percent: u64) -> bool {
        load >= LOAD_MIN && load * self.stores.len() as u64 * 100 > self.load * (100 + percent)
    }

    pub(super) fn has_overloaded_store(&self) -> bool {
        self.stores
            .values()
            .any(|store| self.is_above_mean(store.load, LOAD_ABOVE_PERCENT))
    }

    fn is_off(&self, store: &StoreFigures) -> bool {
        let (stores, all) = (self.stores.len() as u64, self.leads);
        let distance = (store.leads * stores).abs_diff(all);
        all >= COUNTED_RANGES_MIN && distance >= stores && distance * 100 > all * OFF_PERCENT
    }

    pub(super) fn has_uneven_counts(&self) -> bool {
        self.stores.values().any(|store| self.is_off(store))
    }

    /// Moves the busiest ranges off the overloaded stores.
    pub(super) fn spread_load(&mut self, oracle: NodeId) {
        for &(load, group) in self.census.loaded.iter().rev() {
            // Each statement calls the oracle anyway, so the one busy range of a database is fastest beside it.
            let is_database = self.map.of(group).is_some_and(|row| row.database.is_some());
            if is_database && load >= LOAD_MIN && load * 20 >= self.load * 19 {
                self.transfer(group, &|_, _, (id, _)| (id == oracle).then_some(0));
                return;
            }
            self.transfer(group, &|all, from, (_, to)| {
                // A leadership that only takes the overload elsewhere would come back.
                let helps =
                    (to.load + load) * 20 < from.load * 19 && load * from.leads * 20 >= from.load;
                (helps && all.is_above_mean(from.load, LOAD_ABOVE_PERCENT / 2)).then_some(to.load)
            });
        }
    }

    /// Moves a range to a store that leads fewer, unless that would overload it.
    pub(super) fn spread_count(&mut self, group: GroupId) {
        let load = self.census.ranges.get(&group).map_or(0, |range| range.load);
        self.transfer(group, &|all, from, (_, to)| {
            let fits = load == 0 || !all.is_above_mean(to.load + load, LOAD_ABOVE_PERCENT / 2);
            (fits && from.leads > to.leads + 1).then_some(to.leads)
        });
    }

    fn transfer(&mut self, group: GroupId, cost: &Cost<'_>) -> Option<()> {
        let figures = self.census.ranges.get(&group)?;
        let (from, range) = (figures.leader?, self.map.range(group)?);
        let source = self.stores.get(&from)?;
        let is_done = self
            .transfers
            .get(&from)
            .is_some_and(|all| all.len() == TRANSFERS_MAX || all.contains_key(&group));
        if is_done || !self.map.is_at_rest(group) {
            return None;
        }
        let targets = holders(range).filter(|id| *id != from);
        let (_, to) = targets
            .filter_map(|id| Some((cost(self, source, (id, self.stores.get(&id)?))?, id)))
            .min()?;
        self.transfers.entry(from).or_default().insert(group, to);
        let source = self.stores.get_mut(&from)?;
        (source.leads, source.load) = (source.leads - 1, source.load - figures.load);
        let target = self.stores.get_mut(&to)?;
        (target.leads, target.load) = (target.leads + 1, target.load + figures.load);
        Some(())
    }
}

/// Ranks a target, given the present leader. The lowest wins, and none rules the target out.
type Cost<'a> = dyn Fn(&Leaders<'_>, &StoreFigures, (NodeId, &StoreFigures)) -> Option<u64> + 'a;
