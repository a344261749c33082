//! An index of the locks that are held or awaited, by their keys.
//!
//! It covers a storage from the first request for an interval there until the storage has no locks. Locks elsewhere cost nothing.

use std::collections::{BTreeMap, BTreeSet};

use super::ByName;
use crate::extents::{Extent, Place};
use crate::messages::Name;
use crate::testing::{Bug, bug};

#[derive(Default)]
struct Storage {
    keys: BTreeSet<(Place, Name)>,
    /// Sessions merge their intervals, so the list is short.
    intervals: Vec<([Place; 2], Name)>,
}

#[derive(Default)]
pub(super) struct Overlaps {
    storages: BTreeMap<(u64, u32), Storage>,
    extents: ByName<Extent>,
}

/// The database and the storage.
fn home(extent: &Extent) -> (u64, u32) {
    match extent {
        Extent::None => (0, 0),
        Extent::Key(place) => (place.0[0], place.storage()),
        Extent::Interval(bounds) => (bounds[0].0[0], bounds[0].storage()),
    }
}

impl Overlaps {
    pub(super) fn is_empty(&self) -> bool {
        self.storages.is_empty()
    }

    /// Starts to cover the storage of an interval. If it returns true, the caller inserts all existing locks.
    pub(super) fn cover(&mut self, interval: &Extent) -> bool {
        let before = self.storages.len();
        self.storages.entry(home(interval)).or_default();
        self.storages.len() > before && !bug(Bug::IntervalIgnoresEarlierKeys)
    }

    /// Stops covering the storages without locks.
    pub(super) fn shrink(&mut self) {
        (self.storages).retain(|_, all| !all.keys.is_empty() || !all.intervals.is_empty());
        self.extents.shrink_to(4 * self.extents.len());
    }

    pub(super) fn insert(&mut self, name: Name, extent: &Extent) {
        if let Some(storage) = self.storages.get_mut(&home(extent))
            && self.extents.insert(name, extent.clone()).is_none()
        {
            match extent {
                Extent::None => {}
                Extent::Key(place) => _ = storage.keys.insert((*place, name)),
                Extent::Interval(bounds) => storage.intervals.push((**bounds, name)),
            }
        }
    }

    pub(super) fn remove(&mut self, name: Name) {
        if let Some(extent) = self.extents.remove(&name)
            && let Some(storage) = self.storages.get_mut(&home(&extent))
        {
            match extent {
                Extent::Key(place) => _ = storage.keys.remove(&(place, name)),
                _ => storage.intervals.retain(|interval| interval.1 != name),
            }
        }
    }

    /// Like [`Self::find`], for a lock that is held or awaited.
    pub(super) fn find_by_name(&self, name: Name) -> Vec<Name> {
        (self.extents.get(&name)).map_or_else(Vec::new, |extent| self.find(extent))
    }

    /// The intervals that overlap an extent, and the keys within it if it is an interval.
    pub(super) fn find(&self, extent: &Extent) -> Vec<Name> {
        let mut names = Vec::new();
        let Some(storage) = self.storages.get(&home(extent)) else {
            return names;
        };
        let [first, last] = match extent {
            Extent::Key(place) if !bug(Bug::KeyIgnoresIntervals) => [*place; 2],
            Extent::Interval(bounds) => {
                let keys = storage.keys.range((bounds[0], 0)..=(bounds[1], Name::MAX));
                names.extend(keys.map(|key| key.1));
                **bounds
            }
            _ => return names,
        };
        let intervals = storage.intervals.iter();
        let overlapping = intervals.filter(|([start, end], _)| *start <= last && first <= *end);
        names.extend(overlapping.map(|interval| interval.1));
        names
    }
}
