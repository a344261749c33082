//! Settings of a start beside [`NodeConfig`](crate::NodeConfig), whose fields stay as they are for programs that name them all.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

#[cfg(feature = "net")]
use multiraft::transport::{Between, PeerAccess};
use raft_log::vfs::SharedVfs;
use raft_log::vfs::real::SyncObserver;

use crate::files::history::{Wish, of_revisions};
use flotilla_engine::lsm::LsmOptions;
use flotilla_keyspace::mvcc::Retention;
use flotilla_keyspace::watch::{EventBudget, WatchHub};

const MIB: u64 = 1 << 20;
/// With less the engine flushes all the time.
const MEMORY_MIN: u64 = 4 * MIB;
/// Memtables take no more than this, since a restart replays them, and the log's cache no more than members that lag read.
const MEMTABLES_MAX: u64 = 64 * MIB;
const LOG_CACHE_MAX: u64 = 32 * MIB;
const EVENTS_MAX: u64 = 16 * MIB;
/// Holds what any crash leaves to replay, with room to spare.
const OVERLAY_MIN: u64 = 256 * MIB;
/// The default interval between corruption checks of a range.
const RANGE_CHECK_INTERVAL: Duration = Duration::from_secs(24 * 3_600);

/// Settings of [`Node::start_with`](crate::Node::start_with).
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct NodeOptions {
    memory: Option<u64>,
    alone: bool,
    range_check_interval: Option<Duration>,
    sync_interval: Duration,
    pub(crate) zone: Option<String>,
    pub(crate) read_only: bool,
    pub(crate) in_memory: bool,
    pub(crate) frozen: bool,
    pub(crate) compresses: bool,
    /// An earlier attempt to start has met damage.
    pub(crate) corrects_pages: bool,
    /// An earlier attempt to start has found the disk full.
    pub(crate) releases_reserve: bool,
    /// A read-only start takes this file for `IDENTITY`.
    pub(crate) identity_file: Option<&'static str>,
    pub(crate) joins: Option<String>,
    pub(crate) history: Option<Wish>,
    pub(crate) disk: Option<Disk>,
    #[cfg(feature = "net")]
    pub(crate) network: Option<Network>,
    #[cfg(feature = "net")]
    pub(crate) peer_access: PeerAccess,
}

/// Makes the file system of a node.
#[derive(Clone)]
pub(crate) struct Disk(pub(crate) Arc<dyn Fn(SyncObserver) -> SharedVfs + Send + Sync>);

impl fmt::Debug for Disk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Disk")
    }
}

/// Stands between a node and its network.
#[cfg(feature = "net")]
#[derive(Clone)]
pub(crate) struct Network(pub(crate) Arc<dyn Between>);

#[cfg(feature = "net")]
impl fmt::Debug for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Network")
    }
}

impl NodeOptions {
    /// Bytes that caches and memtables take together when they are full, at least 4 MiB; default 144 MiB. Requests in flight come on
    /// top.
    #[must_use]
    pub fn memory(mut self, bytes: u64) -> Self {
        self.memory = Some(bytes);
        self
    }

    /// Compress all new tables, and not only those with history. Default no.
    #[doc(hidden)]
    #[must_use]
    pub fn compression(mut self, compresses: bool) -> Self {
        self.compresses = compresses;
        self
    }

    /// The bytes that [`Self::memory`] has set.
    #[doc(hidden)]
    #[must_use]
    pub fn memory_bytes(&self) -> Option<u64> {
        self.memory
    }

    /// No lease expires and no history is compacted: for a restore that runs the node only to fill it.
    #[doc(hidden)]
    #[must_use]
    pub fn frozen(mut self) -> Self {
        self.frozen = true;
        self
    }

    /// Refuse a data directory whose member belongs to a cluster of several. For programs that never call `Node::connect`: such a
    /// member would wait for the others for ever. Without the feature `net` it is always refused.
    #[must_use]
    pub fn alone(mut self) -> Self {
        self.alone = true;
        self
    }

    /// Change no file: recovery and migration happen in memory, and other read-only starts may share the directory. Leases do not expire,
    /// and ranged transactions cannot write. The caller must propose no other writes, because they would be lost. Implies [`Self::alone`].
    #[must_use]
    pub fn read_only(mut self) -> Self {
        self.read_only = true;
        self.alone()
    }

    /// Keep all files in memory, starting with none. Implies [`Self::alone`].
    #[doc(hidden)]
    #[must_use]
    pub fn in_memory(mut self) -> Self {
        self.in_memory = true;
        self.alone()
    }

    /// The secret that peers must prove, and their networks. Default none.
    #[cfg(feature = "net")]
    #[must_use]
    pub fn peer_access(mut self, access: PeerAccess) -> Self {
        self.peer_access = access;
        self
    }

    /// Join the cluster that a member belongs to, by the URL where others reach it, if the directory is new. The new member was added
    /// to the cluster before, with the peer URLs that [`NodeConfig`](crate::NodeConfig) has; its first configuration is not looked at.
    #[cfg(feature = "net")]
    #[must_use]
    pub fn join(mut self, member_url: impl Into<String>) -> Self {
        self.joins = Some(member_url.into());
        self
    }

    /// Remove old history as the directory says, and not as [`UpkeepConfig`](crate::UpkeepConfig) does: at least so many of the newest
    /// revisions stay, 0 for all. `revisions` is noted in the directory, or else it keeps what it is known to keep; `of_new` is for one
    /// that is created.
    #[must_use]
    pub fn history(self, revisions: Option<i64>, of_new: i64) -> Self {
        self.retain(revisions.map(of_revisions), of_revisions(of_new))
    }

    /// The same with any kind of limit. One in bytes applies to the stores that the caller passes it to.
    #[doc(hidden)]
    #[must_use]
    pub fn retain(mut self, retention: Option<Retention>, of_new: Retention) -> Self {
        self.history = Some(Wish { retention, of_new });
        self
    }

    /// Compare the replicas of each range that this member leads at this interval; never if it is zero. Default one day.
    #[doc(hidden)]
    #[must_use]
    pub fn check_ranges_every(mut self, interval: Duration) -> Self {
        self.range_check_interval = Some(interval);
        self
    }

    /// Acknowledge writes before their sync, which starts within this time. It has an effect only with [`Self::alone`], and above zero.
    #[doc(hidden)]
    #[must_use]
    pub fn sync_every(mut self, interval: Duration) -> Self {
        self.sync_interval = interval;
        self
    }

    /// The failure domain of this member, over which the replicas of ranges are spread.
    #[doc(hidden)]
    #[must_use]
    pub fn zone(mut self, zone: Option<String>) -> Self {
        self.zone = zone;
        self
    }

    /// Use another file system for all but the files of the engine, such as one with faults. It tells the observer how long its syncs
    /// take.
    #[doc(hidden)]
    #[must_use]
    pub fn on_disk(
        mut self,
        disk: impl Fn(SyncObserver) -> SharedVfs + Send + Sync + 'static,
    ) -> Self {
        self.disk = Some(Disk(Arc::new(disk)));
        self
    }

    /// Put something between the node and its network, such as one with faults.
    #[cfg(feature = "net")]
    #[doc(hidden)]
    #[must_use]
    pub fn on_network(mut self, between: impl Between) -> Self {
        self.network = Some(Network(Arc::new(between)));
        self
    }

    pub(crate) fn range_check_interval(&self) -> Option<Duration> {
        let interval = self.range_check_interval.unwrap_or(RANGE_CHECK_INTERVAL);
        Some(interval).filter(|interval| !interval.is_zero() && !self.is_alone())
    }

    pub(crate) fn sync_interval(&self) -> Option<Duration> {
        Some(self.sync_interval).filter(|interval| !interval.is_zero() && self.is_embedded())
    }

    /// Whether a program writes to the directory without peers.
    pub(crate) fn is_embedded(&self) -> bool {
        self.alone && !self.read_only
    }

    /// Whether all writes reach the directory through the node's own file system.
    pub(crate) fn writes_real_files(&self) -> bool {
        !self.read_only && !self.in_memory && self.disk.is_none()
    }

    pub(crate) fn is_alone(&self) -> bool {
        self.alone || cfg!(not(feature = "net"))
    }

    /// The memory that a read-only start may use for changes of the engine's files, and again of all others: at most, and while it has a
    /// temporary file.
    pub(crate) fn overlay_bytes(&self) -> (u64, u64) {
        let share = self.shares().memtables / 2;
        (self.memory.unwrap_or(0).max(OVERLAY_MIN), share)
    }

    pub(crate) fn shares(&self) -> Shares {
        let shares = Shares::of(self.memory.unwrap_or(144 * MIB), self.alone);
        match self.is_embedded() {
            true => shares.with_large_memtables(),
            false => shares,
        }
    }
}

/// How memory is divided.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Shares {
    /// All memtables, and the size of one.
    memtables: u64,
    memtable: u64,
    /// Recent entries of the log.
    pub(crate) log: u64,
    /// Blocks of the engine's tables.
    blocks: u64,
    /// Stretches of keys that requests list often. The library's own reads do not use them.
    pub(crate) ranges: u64,
    /// Recent events of all keyspaces, for watches. None for the default size, which is outside of the budget.
    events: Option<u64>,
}

impl Shares {
    /// A member that stays alone sends no entries, so its log needs little cache.
    fn of(bytes: u64, is_alone: bool) -> Self {
        let bytes = bytes.max(MEMORY_MIN);
        let memtables = (bytes / 9 * 4).min(MEMTABLES_MAX);
        let (log, events) = match is_alone {
            true => (bytes / 32, Some((bytes / 32).min(EVENTS_MAX))),
            false => (bytes / 9 * 2, None),
        };
        let log = log.min(LOG_CACHE_MAX);
        let rest = bytes - memtables - log - events.unwrap_or(0);
        let ranges = rest / if is_alone { 16 } else { 3 };
        Self {
            memtables,
            memtable: memtables / 4,
            log,
            blocks: rest - ranges,
            ranges,
            events,
        }
    }

    /// Two large memtables in place of four small ones, so that the engine merges less. Its cache uses what they leave. A member of a
    /// cluster has too little memory for that beside the cache of its log.
    fn with_large_memtables(self) -> Self {
        let engine = self.memtables + self.blocks;
        let memtable = (engine / 5 * 2).min(MEMTABLES_MAX / 2);
        Self {
            memtables: 2 * memtable,
            memtable,
            blocks: engine - 2 * memtable,
            ..self
        }
    }

    pub(crate) fn event_budget(self) -> Arc<EventBudget> {
        EventBudget::new(self.events.unwrap_or(EVENTS_MAX) as usize)
    }

    /// The log of a keyspace's recent events.
    pub(crate) fn hub(self) -> WatchHub {
        match self.events {
            Some(bytes) => WatchHub::with_bounds(bytes as usize, usize::MAX),
            None => WatchHub::new(),
        }
    }

    /// The engine's settings. What it takes beyond its share while the disk is full is bounded by what was accepted before that
    /// was seen, whatever the share.
    pub(crate) fn engine(self) -> LsmOptions {
        let usual = LsmOptions::default();
        let accepted = usual.full_disk_bytes_max - usual.unpersisted_bytes_max;
        LsmOptions {
            memtable_bytes: self.memtable,
            unpersisted_bytes_max: self.memtables,
            full_disk_bytes_max: self.memtables + accepted,
            cache_bytes: self.blocks,
            ..usual
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_member_that_stays_alone_has_large_memtables_within_the_same_budget() {
        let member = NodeOptions::default().memory(64 * MIB);
        let [member, reader, writer] = [member.clone(), member.clone().read_only(), member.alone()]
            .map(|options| options.shares().engine());
        let sizes = [&member, &reader, &writer].map(|engine| engine.memtable_bytes / MIB);
        assert_eq!(sizes, [7, 7, 23]);
        let budget = |engine: LsmOptions| engine.cache_bytes + engine.unpersisted_bytes_max;
        assert_eq!(budget(reader), budget(writer));
    }

    #[test]
    fn memory_is_shared_out_and_without_a_number_all_is_as_the_parts_have_it() {
        let usual = LsmOptions::default();
        let shares = NodeOptions::default().shares();
        let engine = shares.engine();
        assert_eq!(engine.memtable_bytes, usual.memtable_bytes);
        assert_eq!(engine.unpersisted_bytes_max, usual.unpersisted_bytes_max);
        assert_eq!(engine.full_disk_bytes_max, usual.full_disk_bytes_max);
        assert_eq!(engine.block_bytes, usual.block_bytes);
        assert_eq!(engine.cache_bytes, usual.cache_bytes);
        assert_eq!((shares.log, shares.ranges), (32 * MIB, 16 * MIB));
        for memory in [0, 4 * MIB, 10 * MIB + 1, 100 * MIB, 8 << 30] {
            for is_alone in [false, true] {
                let shares = Shares::of(memory, is_alone);
                let Shares {
                    memtables,
                    log,
                    blocks,
                    ranges,
                    events,
                    ..
                } = shares;
                assert_eq!(
                    memtables + log + blocks + ranges + events.unwrap_or(0),
                    memory.max(MEMORY_MIN)
                );
                assert!(blocks >= memory / 5 && memtables <= MEMTABLES_MAX);
            }
        }
    }
}
