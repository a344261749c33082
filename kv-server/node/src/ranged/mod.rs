//! Ranged keyspaces on a member: the ranges that it holds, the map of all of them, and the way to their leaders.
//!
//! The protocol is [`multiraft::ranged`]; this gives it real groups, members and time. Any member takes any request, and asks the leaders
//! of the ranges. There is nothing of it, and no thread, before the first ranged keyspace.
//!
//! Changes flow one way. The leader of the map decides where replicas should be (`balance`), the leader of each range changes its members
//! (`moves`), and each store follows the map (`holding`). All of it reaches time and threads through [`Runtime`], and the cluster through
//! [`Member`], so a simulator runs this very code.

mod admin;
mod ahead;
mod answers;
mod backup;
mod balance;
mod changes;
mod checks;
mod chore;
mod cleaning;
mod client;
mod condition;
mod counts;
mod create;
mod cut;
mod databases;
mod disk;
mod executor;
mod feed;
mod feed_merge;
mod feed_page;
mod feed_recent;
mod ground;
mod growth;
mod hashed;
mod hashes;
mod history;
mod holding;
mod keyspaces;
mod lock_session;
mod locks;
mod map;
mod moves;
mod names;
mod notes;
mod pages;
mod pins;
mod placement;
mod quorums;
mod quota;
mod repair;
mod seam;
mod size;
mod split;
mod sql;
mod survivor;
mod sweeping;
mod turns;
mod upgrade;
mod way;
mod wire;
mod zones;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock};
use std::time::Duration;

use bytes::Bytes;
use multiraft::ranged::{Layout, Leader, MarkBudget, Numbers, Oracle, StateError, Timestamp};
use multiraft::{HostHandle, Reply, reply};
use raft_log::{GroupId, NodeId};

use chore::Chore;
use flotilla_engine::Engine;
use flotilla_keyspace::mvcc::KvStateMachine;
use flotilla_keyspace::mvcc::range::{MAP_GROUP, RangeStore, RangeView};
use flotilla_proto::peer::range_call::Op;
use flotilla_proto::range::Range;
use ground::{Draws, MapPlace, Place, RangePlace};
use map::Map;
use placement::{Places, SILENCE_MAX};

#[doc(hidden)]
pub use cut::{Cut, CutError};
pub use disk::Disk;
pub(crate) use executor::Executor;
pub(crate) use locks::LockOp;
pub use seam::{Beginning, Member, Runtime, Store, Task, Timing};
pub(crate) use survivor::missing_ranges;

/// Ranges that have marks of single keys at a time, at 64 KiB each.
const MARKED_RANGES: usize = 512;

/// A range on this store. It serves while the store leads it.
type Held = Arc<Leader<RangePlace>>;

/// All ranged keyspaces, as this member reaches them. Cheap to clone.
#[derive(Clone)]
pub struct Ranges(Arc<Inner>);

struct Inner {
    me: NodeId,
    disk: Disk,
    handle: HostHandle<KvStateMachine>,
    runtime: Arc<dyn Runtime>,
    timing: Timing,
    counts: counts::Counts,
    draws: Draws,
    locks: locks::Locks,
    turns: turns::Turns,
    budget: MarkBudget,
    cleaning: Arc<cleaning::Cleaning>,
    held: RwLock<BTreeMap<GroupId, Held>>,
    leaders: way::Leaders,
    ahead: ahead::Ahead,
    pins: pins::Pins,
    backup_pins: pins::BackupPins,
    feeds: feed::Feeds,
    /// Set once this member runs SQL.
    decode_filter: std::sync::OnceLock<flotilla_sql_store::DecodeFilter>,
    /// Ranges that may have an open split, for each of which a task runs.
    splitting: Mutex<BTreeSet<GroupId>>,
    reshaping: moves::Reshaping,
    map: RwLock<Option<Arc<Map>>>,
    /// The one range of the map.
    of_map: Arc<Layout>,
    /// The map was written after it was read.
    is_map_old: AtomicBool,
    is_trimming: AtomicBool,
    /// A client has asked something since the last round of `history`.
    is_used: AtomicBool,
    /// A store has drawn timestamps here since the last look at the load.
    has_drawn: AtomicBool,
    holding: Chore,
    sweeping: Chore,
    moving: Chore,
    balancing: Chore,
    metering: Chore,
    hashes: hashes::Hashes,
    checks: checks::Checks,
    repairing: Chore,
    zoning: Chore,
}

impl Inner {
    fn held(&self, range: GroupId) -> Option<Held> {
        let held = self.held.read().unwrap_or_else(PoisonError::into_inner);
        held.get(&range).cloned()
    }

    fn all_held(&self) -> Vec<Held> {
        let held = self.held.read().unwrap_or_else(PoisonError::into_inner);
        held.values().cloned().collect()
    }

    /// The applied state of a range that this store holds.
    fn view(&self, range: GroupId) -> Option<RangeView> {
        self.held(range)?.ground().place.store.view().ok()
    }

    /// The leader of a range, if that is this store.
    fn led(&self, range: GroupId) -> Option<Held> {
        self.held(range).filter(|held| held.ground().place.leads())
    }

    /// The same for a request that counts as load.
    fn serving(&self, range: GroupId) -> Option<Held> {
        let leader = self.led(range)?;
        leader.ground().requests.fetch_add(1, Ordering::Relaxed);
        Some(leader)
    }

    /// The map for routing: an older one while the applied one cannot be read.
    fn map(&self) -> Arc<Map> {
        self.applied_map().unwrap_or_else(|error| {
            tracing::error!(%error, "cannot read the range directory");
            let known = self.map.read().unwrap_or_else(PoisonError::into_inner);
            known.clone().unwrap_or_default()
        })
    }

    fn applied_map(&self) -> Result<Arc<Map>, StateError> {
        let known = self.map.read().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = &*known
            && !self.is_map_old.load(Ordering::Acquire)
        {
            return Ok(Arc::clone(known));
        }
        drop(known);
        // One reads it at a time, so that an older state never takes the place of a newer one.
        let mut known = self.map.write().unwrap_or_else(PoisonError::into_inner);
        let is_old = self.is_map_old.swap(false, Ordering::AcqRel);
        if let Some(known) = known.as_ref().filter(|_| !is_old) {
            return Ok(Arc::clone(known));
        }
        let Some(held) = self.held(MAP_GROUP) else {
            return Ok(Arc::default());
        };
        let map = Map::read(&held.ground().place.store);
        let map = map.inspect_err(|_| self.is_map_old.store(true, Ordering::Release))?;
        self.leaders.retain(|range| map.of(range).is_some());
        Ok(Arc::clone(known.insert(Arc::new(map))))
    }

    /// Whether the map names the members of a range. Otherwise all members of the cluster hold it.
    fn is_placed(&self, range: GroupId) -> bool {
        // A right half that the map does not have yet keeps its members, too.
        let has_replicas = |row: &map::Row| row.keyspace.replicas != 0;
        range != MAP_GROUP && self.map().of(range).is_none_or(has_replicas)
    }

    fn holders(&self, range: &Range) -> Vec<NodeId> {
        if !range.replicas.is_empty() {
            return (range.replicas.iter().map(|one| NodeId(one.member))).collect();
        }
        let status = self.handle.status(GroupId(range.number));
        status.map_or_else(Vec::new, |status| [status.voters, status.learners].concat())
    }

    fn silent_for(&self, member: NodeId) -> Duration {
        self.handle.silent_for(member).unwrap_or_default()
    }

    /// Whether the store of a member has given a sign of life lately.
    fn is_heard(&self, member: NodeId) -> bool {
        self.silent_for(member) < SILENCE_MAX
    }

    /// None while the members are not known.
    fn places(&self, map: &Map) -> Option<Places> {
        let stores = self.disk.member.stores();
        (!stores.is_empty()).then(|| Places::new(map, &stores, |id| self.silent_for(id)))
    }

    /// A number above those of all groups here. After a lost majority the map may not know that some are taken.
    fn unused_number(&self) -> GroupId {
        let marked = self.disk.engine.marks().into_iter().map(|mark| mark.group);
        let last = marked.chain(self.disk.log.groups()).max();
        GroupId(last.map_or(0, |last| last.0 + 1))
    }

    fn history_of(&self, range: GroupId) -> u32 {
        let map = self.map();
        let row = map.of(range);
        row.map_or(history::HISTORY_SECONDS, |row| row.keyspace.history_seconds)
    }

    /// The answer of the host; none for an error.
    async fn asked<T: Send + 'static>(
        &self,
        ask: impl FnOnce(&HostHandle<KvStateMachine>, Reply<T>),
    ) -> Option<T> {
        let (sender, receiver) = reply::channel();
        ask(&self.handle, Box::new(move |answer| sender.send(answer)));
        receiver.await.ok()?.ok()
    }

    /// Waits until this store has applied all that a group has acknowledged.
    async fn catch_up(&self, group: GroupId) -> Option<()> {
        (self.asked(|handle, done| handle.read_barrier(group, done))).await
    }

    async fn catch_up_with_members(&self) -> Option<()> {
        match self.disk.member.registry() {
            Some(group) => self.catch_up(group).await,
            None => Some(()),
        }
    }

    /// Writes to the engine, which takes one writer. None when the host has stopped.
    async fn write_engine<T: Send + 'static>(
        &self,
        write: impl FnOnce(&dyn Engine) -> T + Send + 'static,
    ) -> Option<T> {
        let ((sender, receiver), engine) = (reply::channel(), Arc::clone(&self.disk.engine));
        let work = move || sender.send(write(engine.as_ref()));
        self.handle.between_applies(Box::new(work));
        receiver.await.ok()
    }

    /// Serves a range, or the map, whose group has joined the host.
    fn add(self: &Arc<Self>, group: GroupId, store: Arc<RangeStore>) {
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
        }
        if self.held(MAP_GROUP).is_some() {
            self.look_at_map();
        }
    }

    /// A range has left the host.
    fn forget(&self, group: GroupId) {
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
        sweeping::wish(self);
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
                drops,
            },
            budget: MarkBudget::new(MARKED_RANGES),
            cleaning: Arc::default(),
            held: RwLock::default(),
            leaders: way::Leaders::default(),
            ahead: ahead::Ahead::default(),
            pins: pins::Pins::default(),
            backup_pins: pins::BackupPins::default(),
            feeds: feed::Feeds::default(),
            decode_filter: std::sync::OnceLock::new(),
            splitting: Mutex::default(),
            reshaping: moves::Reshaping::default(),
            map: RwLock::default(),
            of_map: Arc::new([(Bytes::new(), MAP_GROUP)].into_iter().collect()),
            is_map_old: AtomicBool::new(true),
            is_trimming: AtomicBool::new(false),
            is_used: AtomicBool::new(false),
            has_drawn: AtomicBool::new(false),
            holding: Chore::default(),
            sweeping: Chore::default(),
            moving: Chore::default(),
            balancing: Chore::default(),
            metering: Chore::default(),
            hashes: hashes::Hashes::default(),
            checks: checks::Checks::default(),
            repairing: Chore::default(),
            zoning: Chore::default(),
        });
        // The map comes last: its tasks, and its oracle, expect all ranges that the host has.
        opened.sort_by_key(|(group, _)| *group == MAP_GROUP);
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

    pub(crate) fn disk(&self) -> &Disk {
        &self.0.disk
    }

    /// Whether the members of a group are to be those of the cluster now. They stay during a split, since the right half needs their votes.
    pub(crate) fn follows_cluster(&self, range: GroupId) -> bool {
        !self.0.is_placed(range) && !self.0.splitting().contains(&range)
    }
}
