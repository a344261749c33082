//! The state that requests and all services use: this store's replicas, the range directory, routing and timestamps.
//!
//! It names no service. Other files add the methods of their subjects, such as `routing`.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock, RwLockReadGuard, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use flotilla_sql_store::{DecodeFilter, Pending};
use multiraft::ranged::{Layout, Leader, StateError};
use multiraft::{HostHandle, Reply, reply};
use raft_log::{GroupId, NodeId};

use super::chore::Chore;
use super::cleaning::Cleaning;
use super::counts::Counts;
use super::disk::Disk;
use super::history::pins::{BackupPins, Pins};
use super::locks::Locks;
use super::map::{self, Map, Touched};
use super::replica::RangePlace;
use super::routing::ahead::Ahead;
use super::routing::leaders::Leaders;
use super::seam::{Runtime, Timing};
use super::timestamps::Draws;
use super::turns::Turns;
use super::uploads::state::Uploading;
use flotilla_engine::Engine;
use flotilla_keyspace::mvcc::KvStateMachine;
use flotilla_keyspace::mvcc::range::{MAP_GROUP, RangeView};
use flotilla_proto::range::Range;

/// A member that was not heard for longer gets no replica and no lead.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(3);

/// A range on this store. It serves while the store leads it.
pub(super) type Held = Arc<Leader<RangePlace>>;

/// Receives the events of the shared state.
pub(super) trait Listener: Send + Sync {
    /// A read of the directory has found these changes. The call must not read the directory.
    fn directory_changed(&self, touched: &Touched);
    /// Runs in each round of `history`, so only while ranges are in use.
    fn history_round(self: Arc<Self>, is_first: bool) -> Pending<'static, ()>;
}

pub(super) struct Shared {
    pub(super) me: NodeId,
    pub(super) disk: Disk,
    pub(super) handle: HostHandle<KvStateMachine>,
    pub(super) runtime: Arc<dyn Runtime>,
    pub(super) timing: Timing,
    pub(super) counts: Counts,
    pub(super) draws: Draws,
    pub(super) locks: Locks,
    pub(super) turns: Turns,
    pub(super) cleaning: Arc<Cleaning>,
    held: RwLock<BTreeMap<GroupId, Held>>,
    pub(super) highest_group: AtomicU64,
    pub(super) directory: Directory,
    /// The one range of the directory.
    pub(super) of_map: Arc<Layout>,
    pub(super) listener: OnceLock<Weak<dyn Listener>>,
    pub(super) leaders: Leaders,
    pub(super) ahead: Ahead,
    pub(super) pins: Pins,
    pub(super) backup_pins: BackupPins,
    pub(super) uploading: Uploading,
    /// Set once this member runs SQL.
    pub(super) decode_filter: OnceLock<DecodeFilter>,
    pub(super) is_trimming: AtomicBool,
    /// A client has asked something since the last round of `history`.
    pub(super) is_used: AtomicBool,
    pub(super) metering: Chore,
}

/// A read of the range directory can take seconds to fail, and holds up all who need the map. Routing waits this long before the next one.
const FAILED_READ_PAUSE: Duration = Duration::from_secs(1);

/// The last read of the range directory.
#[derive(Default)]
pub(super) struct Directory {
    map: RwLock<Option<Arc<Map>>>,
    is_stale: AtomicBool,
    /// The end of the last read, if that failed.
    failed_at: Mutex<Option<Instant>>,
}

impl Directory {
    fn last_read(&self) -> RwLockReadGuard<'_, Option<Arc<Map>>> {
        self.map.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn invalidate(&self) {
        self.is_stale.store(true, Ordering::Release);
    }
}

impl Shared {
    pub(super) fn new(
        handle: &HostHandle<KvStateMachine>,
        disk: Disk,
        runtime: Arc<dyn Runtime>,
        timing: Timing,
    ) -> Self {
        let marked = disk.engine.marks().into_iter().map(|mark| mark.group.0);
        Self {
            me: disk.member.id(),
            highest_group: marked.max().unwrap_or(0).into(),
            locks: Locks::new(disk.member.id(), &timing),
            disk,
            handle: handle.clone(),
            runtime,
            timing,
            draws: Draws::new(handle),
            of_map: Arc::new([(Bytes::new(), MAP_GROUP)].into_iter().collect()),
            turns: Turns::default(),
            counts: Counts::default(),
            cleaning: Arc::default(),
            held: RwLock::default(),
            directory: Directory::default(),
            listener: OnceLock::new(),
            leaders: Leaders::default(),
            ahead: Ahead::default(),
            pins: Pins::default(),
            backup_pins: BackupPins::default(),
            uploading: Uploading::default(),
            decode_filter: OnceLock::new(),
            is_trimming: AtomicBool::new(false),
            is_used: AtomicBool::new(false),
            metering: Chore::default(),
        }
    }

    pub(super) fn listener(&self) -> Option<Arc<dyn Listener>> {
        self.listener.get()?.upgrade()
    }

    pub(super) fn set_held(&self, range: GroupId, replica: Option<Held>) {
        let mut held = self.held.write().unwrap_or_else(PoisonError::into_inner);
        match replica {
            Some(replica) => held.insert(range, replica),
            None => held.remove(&range),
        };
    }

    pub(super) fn held(&self, range: GroupId) -> Option<Held> {
        let held = self.held.read().unwrap_or_else(PoisonError::into_inner);
        held.get(&range).cloned()
    }

    pub(super) fn all_held(&self) -> Vec<Held> {
        let held = self.held.read().unwrap_or_else(PoisonError::into_inner);
        held.values().cloned().collect()
    }

    /// The applied state of a range that this store holds.
    pub(super) fn view(&self, range: GroupId) -> Option<RangeView> {
        self.held(range)?.ground().place.store.view().ok()
    }

    /// The leader of a range, if that is this store.
    pub(super) fn led(&self, range: GroupId) -> Option<Held> {
        self.held(range).filter(|held| held.ground().place.leads())
    }

    /// The same for a request that counts as load.
    pub(super) fn serving(&self, range: GroupId) -> Option<Held> {
        let leader = self.led(range)?;
        leader.ground().requests.fetch_add(1, Ordering::Relaxed);
        Some(leader)
    }

    /// The map for routing: an older one while the applied one cannot be read.
    pub(super) fn map(&self) -> Arc<Map> {
        self.read_map(FAILED_READ_PAUSE).unwrap_or_else(|error| {
            tracing::error!(%error, "cannot read the range directory");
            self.directory.last_read().clone().unwrap_or_default()
        })
    }

    pub(super) fn applied_map(&self) -> Result<Arc<Map>, StateError> {
        self.read_map(Duration::ZERO)
    }

    /// Within `pause` after a failed read it returns the older map.
    fn read_map(&self, pause: Duration) -> Result<Arc<Map>, StateError> {
        let known = self.directory.last_read();
        if let Some(known) = &*known
            && !self.directory.is_stale.load(Ordering::Acquire)
        {
            return Ok(Arc::clone(known));
        }
        drop(known);
        // One reads it at a time, so that an older state never takes the place of a newer one.
        let mut known = self
            .directory
            .map
            .write()
            .unwrap_or_else(PoisonError::into_inner);
        let mut failed_at =
            (self.directory.failed_at.lock()).unwrap_or_else(PoisonError::into_inner);
        if failed_at.is_some_and(|at| self.runtime.since(at) < pause) {
            return Ok(known.clone().unwrap_or_default());
        }
        let is_old = self.directory.is_stale.swap(false, Ordering::AcqRel);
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
        let base = known.as_deref().filter(|_| failed_at.is_none());
        // A read that meets a damaged page turns its correction on.
        let read = read(base).or_else(|_| read(None));
        *failed_at = read.is_err().then(|| self.runtime.now());
        let (map, touched) =
            read.inspect_err(|_| self.directory.is_stale.store(true, Ordering::Release))?;
        if touched.all {
            self.leaders.retain(|range| map.of(range).is_some());
        }
        let gone = touched
            .ranges
            .iter()
            .filter(|range| map.of(**range).is_none());
        gone.for_each(|range| self.doubt_leader(*range));
        if let Some(listener) = self.listener() {
            listener.directory_changed(&touched);
        }
        Ok(Arc::clone(known.insert(Arc::new(map))))
    }

    /// Whether the map names the members of a range. Otherwise all members of the cluster hold it.
    pub(super) fn is_placed(&self, range: GroupId) -> bool {
        // A right half that the map does not have yet keeps its members, too.
        let has_replicas = |row: &map::Row| row.keyspace.replicas != 0;
        range != MAP_GROUP && self.map().of(range).is_none_or(has_replicas)
    }

    pub(super) fn holders(&self, range: &Range) -> Vec<NodeId> {
        if !range.replicas.is_empty() {
            return (range.replicas.iter().map(|one| NodeId(one.member))).collect();
        }
        let status = self.handle.status(GroupId(range.number));
        status.map_or_else(Vec::new, |status| [status.voters, status.learners].concat())
    }

    pub(super) fn silent_for(&self, member: NodeId) -> Duration {
        self.handle.silent_for(member).unwrap_or_default()
    }

    /// Whether the store of a member has given a sign of life lately.
    pub(super) fn is_heard(&self, member: NodeId) -> bool {
        self.silent_for(member) < SILENCE_MAX
    }

    /// A number above those of all groups here. After a lost majority the map may not know that some are taken.
    pub(super) fn unused_number(&self) -> GroupId {
        GroupId(self.highest_group.load(Ordering::Relaxed) + 1)
    }

    /// The answer of the host; none for an error.
    pub(super) async fn asked<T: Send + 'static>(
        &self,
        ask: impl FnOnce(&HostHandle<KvStateMachine>, Reply<T>),
    ) -> Option<T> {
        let (sender, receiver) = reply::channel();
        ask(&self.handle, Box::new(move |answer| sender.send(answer)));
        receiver.await.ok()?.ok()
    }

    /// Waits until this store has applied all that a group has acknowledged.
    pub(super) async fn catch_up(&self, group: GroupId) -> Option<()> {
        (self.asked(|handle, done| handle.read_barrier(group, done))).await
    }

    pub(super) async fn catch_up_with_members(&self) -> Option<()> {
        match self.disk.member.registry() {
            Some(group) => self.catch_up(group).await,
            None => Some(()),
        }
    }

    /// Writes to the engine, which takes one writer. None when the host has stopped.
    pub(super) async fn write_engine<T: Send + 'static>(
        &self,
        write: impl FnOnce(&dyn Engine) -> T + Send + 'static,
    ) -> Option<T> {
        let ((sender, receiver), engine) = (reply::channel(), Arc::clone(&self.disk.engine));
        let work = move || sender.send(write(engine.as_ref()));
        self.handle.between_applies(Box::new(work));
        receiver.await.ok()
    }
}
