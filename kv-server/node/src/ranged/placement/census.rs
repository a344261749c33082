//! The sizes, loads and leaders of all ranges, and their sums per store, as the leader of the directory knows them.
//!
//! Stores report only changes, so an idle cluster sends nothing, and an update costs nothing for the other ranges. The figures are hints:
//! no guarantee depends on them.

use std::collections::{BTreeMap, BTreeSet};

use raft_log::{GroupId, NodeId};

use crate::ranged::map::{Map, Touched, future_holders};
use flotilla_proto::peer::{DiskReport, RangeReport, StoreReport};

/// A disk is slow if its syncs take at least this long, and this many times as long as is usual on the other stores.
pub(super) const SLOW_SYNC_MS: u64 = 64;
const SLOW_FACTOR: u64 = 8;
/// The ranges in one report.
const REPORTED_MAX: usize = 8_192;

#[derive(Clone, Default)]
pub(super) struct RangeFigures {
    holders: Vec<NodeId>,
    term: u64,
    pub(super) leader: Option<NodeId>,
    pub(super) bytes: Option<u64>,
    pub(super) load: u64,
}

#[derive(Clone, Copy, Default)]
pub(super) struct StoreFigures {
    /// Of its replicas, once the moves in progress have ended.
    pub(super) bytes: u64,
    pub(super) leads: u64,
    pub(super) load: u64,
    /// None until the store has reported.
    pub(super) disk: Option<DiskReport>,
    /// The run and the sequence number of its last report.
    last: (u64, u64),
}

#[derive(Default)]
pub(super) struct Census {
    /// The term of the directory in which it was taken.
    pub(super) term: u64,
    pub(super) ranges: BTreeMap<GroupId, RangeFigures>,
    pub(super) stores: BTreeMap<NodeId, StoreFigures>,
    /// The ranges that have any load, by that load.
    pub(super) loaded: BTreeSet<(u64, GroupId)>,
    measured: u64,
}

impl Census {
    /// Applies changes of the directory.
    pub(super) fn follow(&mut self, map: &Map, mut touched: Touched) {
        if touched.all {
            touched
                .ranges
                .extend(map.numbers().chain(self.ranges.keys().copied()));
        }
        for group in touched.ranges {
            let known = self.remove(group).unwrap_or_default();
            if let Some(range) = map.range(group) {
                let holders = future_holders(range).collect();
                self.insert(group, RangeFigures { holders, ..known });
            }
        }
    }

    pub(super) fn receive(&mut self, report: &StoreReport) {
        let store = self.stores.entry(NodeId(report.store)).or_default();
        if store.last.0 == report.run && store.last.1 > report.sequence {
            return;
        }
        (store.disk, store.last) = (
            Some(report.disk.unwrap_or_default()),
            (report.run, report.sequence),
        );
        for new in &report.ranges {
            let Some(mut known) = self.remove(GroupId(new.range)) else {
                continue;
            };
            if new.term >= known.term {
                (known.term, known.leader) = (new.term, Some(NodeId(report.store)));
                (known.bytes, known.load) =
                    (new.bytes.or(known.bytes), new.load.unwrap_or(known.load));
            }
            self.insert(GroupId(new.range), known);
        }
    }

    fn insert(&mut self, group: GroupId, range: RangeFigures) {
        self.sum(&range, |sum, part| *sum += part);
        self.loaded
            .extend((range.load > 0).then_some((range.load, group)));
        self.ranges.insert(group, range);
    }

    fn remove(&mut self, group: GroupId) -> Option<RangeFigures> {
        let range = self.ranges.remove(&group)?;
        self.sum(&range, |sum, part| *sum -= part);
        self.loaded.remove(&(range.load, group));
        Some(range)
    }

    fn sum(&mut self, range: &RangeFigures, change: fn(&mut u64, u64)) {
        change(&mut self.measured, range.bytes.is_some().into());
        for id in &range.holders {
            change(
                &mut self.stores.entry(*id).or_default().bytes,
                range.bytes.unwrap_or(0),
            );
        }
        if let Some(leader) = range.leader {
            let store = self.stores.entry(leader).or_default();
            change(&mut store.leads, 1);
            change(&mut store.load, range.load);
        }
    }

    pub(super) fn bytes(&self, range: GroupId) -> Option<u64> {
        self.ranges.get(&range)?.bytes
    }

    /// Whether enough sizes are known to compare the bytes of stores.
    pub(super) fn knows_sizes(&self) -> bool {
        20 * self.measured >= 19 * self.ranges.len() as u64
    }

    /// The stores whose disks are much slower than at least half of all disks.
    pub(super) fn slow_stores(&self) -> Vec<NodeId> {
        let times = self
            .stores
            .iter()
            .filter_map(|(id, store)| Some((*id, store.disk?.sync_ms?)));
        let is_slow = |ms: u64| {
            let faster = times.clone().filter(|(_, other)| other * SLOW_FACTOR <= ms);
            ms >= SLOW_SYNC_MS && 2 * faster.count() >= times.clone().count()
        };
        times
            .clone()
            .filter(|(_, ms)| is_slow(*ms))
            .map(|(id, _)| id)
            .collect()
    }
}

/// The figures that the census has accepted from one store.
#[derive(Default)]
pub(super) struct Reported {
    term: u64,
    disk: Option<DiskReport>,
    ranges: BTreeMap<u64, RangeReport>,
}

impl Reported {
    /// Reduces a report of all led ranges, in ascending order, to its news. None if there is none.
    pub(super) fn news(&mut self, mut report: StoreReport) -> Option<StoreReport> {
        if self.term != report.term {
            *self = Self {
                term: report.term,
                ..Self::default()
            };
        }
        self.ranges.retain(|range, _| {
            report
                .ranges
                .binary_search_by_key(range, |led| led.range)
                .is_ok()
        });
        let differs = |old: Option<u64>, new: Option<u64>| {
            new.is_some_and(|new| old.is_none_or(|old| old.abs_diff(new) > old / 8))
        };
        report.ranges.retain(|new| {
            let old = self.ranges.get(&new.range);
            old.is_none_or(|old| {
                old.term != new.term || differs(old.bytes, new.bytes) || differs(old.load, new.load)
            })
        });
        report.ranges.truncate(REPORTED_MAX);
        (!report.ranges.is_empty() || self.disk != Some(report.disk.unwrap_or_default()))
            .then_some(report)
    }

    pub(super) fn accepted(&mut self, report: &StoreReport) {
        self.disk = Some(report.disk.unwrap_or_default());
        self.ranges
            .extend(report.ranges.iter().map(|range| (range.range, *range)));
    }
}
