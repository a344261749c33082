//! Starts the ranges of a store, and connects each replica to the tasks that follow it.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock};

use bytes::Bytes;
use multiraft::HostHandle;
use multiraft::ranged::{Leader, MarkBudget, Numbers, Oracle, Timestamp};
use raft_log::GroupId;
use raft_log::sort::ColdSort;

use super::checks::hashes;
use super::checks::state::{Checks, Hashes};
use super::chore::Chore;
use super::feed::recent::Feeds;
use super::ground::{Draws, MapPlace, Place, RangePlace};
use super::history::pins::{BackupPins, Pins};
use super::map::Map;
use super::placement::reshaping::Reshaping;
use super::placement::state::Placement;
use super::placement::{balance, holding, merging, moves, zones};
use super::routing::ahead::Ahead;
use super::routing::leaders::Leaders;
use super::routing::wire;
use super::uploads::{state::Uploading, upkeep};
use super::{Disk, Inner, Ranges, Runtime, Timing, counts, history, locks, turns};
use flotilla_keyspace::mvcc::KvStateMachine;
use flotilla_keyspace::mvcc::range::{MAP_GROUP, RangeStore};
use flotilla_proto::peer::range_call::Op;

/// Ranges that have marks of single keys at a time, at 64 KiB each.
const MARKED_RANGES: usize = 512;

impl Inner {
    /// Serves a range, or the map, whose group has joined the host.
    pub(super) fn add(self: &Arc<Self>, group: GroupId, store: Arc<RangeStore>) {
        let place = Place {
            handle: self.handle.clone(),
            group,
            store,
        };
        let ground = RangePlace {
            place: place.clone(),
            draws: self.draws.clone(),
            runtime: Arc::clone(&self.runtime),
            cleaning: Arc::clone(&self.cleaning),
            requests: AtomicU64::new(0),
            recent: Arc::default(),
            measured: Mutex::default(),
            ranges: Arc::downgrade(self),
        };
        self.placement.touch_replica(group);
        hashes::follow(self, group, &place.store);
        let leader = Arc::new(Leader::new(ground, self.budget.clone()));
        if group == MAP_GROUP {
            self.follow_map(place.clone());
        }
        let mut held = self.held.write().unwrap_or_else(PoisonError::into_inner);
        held.insert(group, leader);
        drop(held);
        if group != MAP_GROUP {
            Ranges(Arc::clone(self)).follow_splits(group, &place.store);
            upkeep::follow(self, group, &place.store);
        }
        if self.held(MAP_GROUP).is_some() {
            self.look_at_map();
        }
    }

    /// A range has left the host.
    pub(super) fn forget(&self, group: GroupId) {
        let mut held = self.held.write().unwrap_or_else(PoisonError::into_inner);
        held.remove(&group);
        drop(held);
        self.hashes.forget(group);
    }

    fn follow_map(self: &Arc<Self>, place: Place) {
        let weak = Arc::downgrade(self);
        let newest = move || {
            let held = weak.upgrade().map(|ranges| ranges.all_held());
            let views = held.iter().flatten();
            let views = views.flat_map(|held| held.ground().place.store.view());
            views.map(|view| view.newest()).max().unwrap_or_default()
        };
        let weak = Arc::downgrade(self);
        place.store.on_change(Box::new(move || {
            if let Some(ranges) = weak.upgrade() {
                ranges.is_map_old.store(true, Ordering::Release);
                ranges.look_at_map();
            }
        }));
        let oracle = Oracle::new(MapPlace {
            place,
            newest: Box::new(newest),
            has_caught_up: AtomicBool::new(false),
            runtime: Arc::clone(&self.runtime),
            began: (self.runtime.today(), self.runtime.now()),
        });
        // The map joins the host once.
        let _ = self.draws.oracle.set(Arc::new(oracle));
    }

    /// Wakes the tasks that go by the map and by the ranges of this store. Does not block.
    fn look_at_map(self: &Arc<Self>) {
        holding::wish(self);
        merging::wish(self);
        moves::wish(self);
        balance::wish(self);
        locks::wish(self);
    }
}

impl Ranges {
    /// For a host that runs, with the ranges that it has.
    #[must_use]
    pub fn start(
        handle: &HostHandle<KvStateMachine>,
        disk: Disk,
        runtime: Arc<dyn Runtime>,
        timing: Timing,
        mut opened: Vec<(GroupId, Arc<RangeStore>)>,
    ) -> Self {
        let drops = Arc::new(AtomicU64::new(0));
        let (for_numbers, heard_drops) = (handle.clone(), Arc::clone(&drops));
        let ask = move |count, reply: Box<dyn FnOnce(Option<Timestamp>) + Send>| {
            let drops = Arc::clone(&heard_drops);
            let answered = move |answer: Result<Bytes, _>| {
                let first = answer.ok().and_then(wire::hear).map(|heard| {
                    drops.fetch_max(heard.drops, Ordering::AcqRel);
                    heard.at
                });
                reply(first.filter(|first| *first > Timestamp::ZERO));
            };
            for_numbers.call_leader(MAP_GROUP, wire::call(Op::Draw(count)), Box::new(answered));
        };
        let ranges = Arc::new(Inner {
            me: disk.member.id(),
            placement: Placement::new(&disk),
            locks: locks::Locks::new(disk.member.id(), &timing),
            disk,
            turns: turns::Turns::default(),
            handle: handle.clone(),
            runtime,
            timing,
            counts: counts::Counts::default(),
            draws: Draws {
                numbers: Arc::new(Numbers::new(Box::new(ask))),
                oracle: Arc::new(OnceLock::new()),
                heard: Arc::default(),
                drops,
            },
            budget: MarkBudget::new(MARKED_RANGES),
            cleaning: Arc::default(),
            held: RwLock::default(),
            leaders: Leaders::default(),
            ahead: Ahead::default(),
            pins: Pins::default(),
            backup_pins: BackupPins::default(),
            feeds: Feeds::default(),
            uploading: Uploading::default(),
            decode_filter: std::sync::OnceLock::new(),
            splitting: Mutex::default(),
            reshaping: Reshaping::default(),
            map: RwLock::default(),
            of_map: Arc::new([(Bytes::new(), MAP_GROUP)].into_iter().collect()),
            is_map_old: AtomicBool::new(true),
            is_trimming: AtomicBool::new(false),
            is_used: AtomicBool::new(false),

            holding: Chore::default(),
            sweeping: Chore::default(),
            moving: Chore::default(),
            balancing: Chore::default(),
            metering: Chore::default(),
            hashes: Hashes::default(),
            checks: Checks::default(),
            repairing: Chore::default(),
            zoning: Chore::default(),
        });
        // The map comes last: its tasks, and its oracle, expect all ranges that the host has.
        opened.cold_sort_by_key(|(group, _)| *group == MAP_GROUP);
        let has_ranges = !opened.is_empty();
        for (group, store) in opened {
            ranges.add(group, store);
        }
        if has_ranges {
            // Their history has to expire even if no client uses them.
            history::begin(&ranges);
        }
        // There may be no directory yet.
        zones::wish(&ranges, &Map::default());
        Self(ranges)
    }

    /// Serves the map, whose group has begun while the host runs.
    pub(crate) fn add_map(&self, store: Arc<RangeStore>) {
        self.0.add(MAP_GROUP, store);
    }
}
