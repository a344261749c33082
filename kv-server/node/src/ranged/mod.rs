//! Ranged keyspaces on a member: the ranges that it holds, the map of all of them, and the way to their leaders.
//!
//! The protocol is [`multiraft::ranged`]; this gives it real groups, members and time. Any member takes any request, and asks the leaders
//! of the ranges. There is nothing of it, and no thread, before the first ranged keyspace.
//!
//! Changes flow one way. The leader of the map decides where replicas should be (`balance`), the leader of each range changes its members
//! (`moves`), and each store follows the map (`holding`). All of it reaches time and threads through [`Runtime`], and the cluster through
//! [`Member`], so a simulator runs this very code.
//!
//! `Inner` holds the state of all folders, and their tasks use `Inner`. To avoid import cycles, each folder keeps its state in files that do
//! not import `Inner`, and `start` connects the tasks. The lock service is beside `Inner`, because `Inner` holds sessions that point back to it.

mod admission;
mod advance;
mod checks;
mod chore;
mod cleaning;
mod counts;
mod disk;
mod executor;
mod feed;
mod ground;
mod history;
mod keyspaces;
mod lock_session;
mod locks;
mod map;
mod oracle_calls;
mod placement;
mod requests;
mod routing;
mod seam;
mod session_calls;
mod size;
mod sql;
mod start;
mod survivor;
mod turns;
mod upgrade;
mod uploads;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use multiraft::ranged::{Layout, Leader, MarkBudget, StateError};
use multiraft::{HostHandle, Reply, reply};
use raft_log::{GroupId, NodeId};

use checks::state::{Checks, Hashes};
use chore::Chore;
use feed::recent::Feeds;
use flotilla_engine::Engine;
use flotilla_keyspace::mvcc::KvStateMachine;
use flotilla_keyspace::mvcc::range::{MAP_GROUP, RangeView};
use flotilla_proto::range::Range;
use ground::{Draws, RangePlace};
use history::pins::{BackupPins, Pins};
use map::{Map, Touched};
use placement::reshaping::Reshaping;
use placement::state::Placement;
use placement::{Places, SILENCE_MAX};
use routing::ahead::Ahead;
use routing::leaders::Leaders;

pub use disk::Disk;
pub(crate) use executor::Executor;
#[doc(hidden)]
pub use keyspaces::cut::{Cut, CutError};
pub use seam::{Beginning, Member, Runtime, Store, Task, Timing, UploadPace};
pub(crate) use survivor::missing_ranges;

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
    leaders: Leaders,
    ahead: Ahead,
    pins: Pins,
    backup_pins: BackupPins,
    feeds: Feeds,
    uploading: uploads::state::Uploading,
    /// Set once this member runs SQL.
    decode_filter: std::sync::OnceLock<flotilla_sql_store::DecodeFilter>,
    /// Ranges that may have an open split, for each of which a task runs.
    splitting: Mutex<BTreeSet<GroupId>>,
    reshaping: Reshaping,
    placement: Placement,
    map: RwLock<Option<Arc<Map>>>,
    /// The one range of the map.
    of_map: Arc<Layout>,
    /// The map was written after it was read.
    is_map_old: AtomicBool,
    is_trimming: AtomicBool,
    /// A client has asked something since the last round of `history`.
    is_used: AtomicBool,

    holding: Chore,
    sweeping: Chore,
    moving: Chore,
    balancing: Chore,
    metering: Chore,
    hashes: Hashes,
    checks: Checks,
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
        let store = &held.ground().place.store;
        let read = |known: Option<&Map>| {
            let view = store.view()?;
            match known.zip(store.take_changed_keys(&view)) {
                Some((known, keys)) => known.updated(&view, keys),
                None => Ok((Map::read(&view)?, Touched::ALL)),
            }
        };
        // A failed read has consumed its changed keys, so only a whole read may follow it.
        let has_failed = &self.placement.has_read_failed;
        let base = known
            .as_deref()
            .filter(|_| !has_failed.load(Ordering::Relaxed));
        // A read that meets a damaged page turns its correction on.
        let read = read(base).or_else(|_| read(None));
        has_failed.store(read.is_err(), Ordering::Relaxed);
        let (map, touched) =
            read.inspect_err(|_| self.is_map_old.store(true, Ordering::Release))?;
        if touched.all {
            self.leaders.retain(|range| map.of(range).is_some());
        }
        let gone = touched
            .ranges
            .iter()
            .filter(|range| map.of(**range).is_none());
        gone.for_each(|range| self.doubt_leader(*range));
        self.placement.touch(&touched);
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
        let mut places = Places::new(map, &stores, |id| self.silent_for(id));
        let is_full =
            |id| self.handle.is_full(id) || (id == self.me && self.disk.engine.out_of_space());
        stores
            .iter()
            .filter(|one| is_full(one.id))
            .for_each(|one| places.set_full(one.id));
        (!stores.is_empty()).then_some(places)
    }

    /// A number above those of all groups here. After a lost majority the map may not know that some are taken.
    fn unused_number(&self) -> GroupId {
        GroupId(self.placement.highest_group.load(Ordering::Relaxed) + 1)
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
}

impl Ranges {
    pub(crate) fn disk(&self) -> &Disk {
        &self.0.disk
    }

    /// Whether the members of a group are to be those of the cluster now. They stay during a split, since the right half needs their votes.
    pub(crate) fn follows_cluster(&self, range: GroupId) -> bool {
        !self.0.is_placed(range) && !self.0.splitting().contains(&range)
    }
}
