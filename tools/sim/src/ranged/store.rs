//! One store on a simulated disk: started in the product's order, stepped and crashed on command.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use flotilla_keyspace::mvcc::Nobody;
use flotilla_keyspace::mvcc::range::{MAP_GROUP, RangeMachine, is_range};
use flotilla_keyspace::mvcc::{CommandOutput, KvOptions, KvStateMachine, stamp};
use flotilla_node::ranged::{self, Beginning, Disk, Member, Ranges};
use flotilla_node::{Level, LevelError, NodeError};
use multiraft::forward::{ForwardLimits, Forwarding, Outcomes};
use multiraft::liveness::{Liveness, LivenessConfig};
use multiraft::ranged::Timestamp;
use multiraft::{HostCore, HostHandle, HostOptions, SnapshotSetup, TICK_MS, Tasks};
use raft_log::snapshot::{RestorePoint, SnapshotOptions, SnapshotStore};
use raft_log::vfs::SimFs;
use raft_log::vfs::sim::{CrashKind, Rng};
use raft_log::{GroupId, Index, IoMode, Log, LogOptions, NodeId, StoreId};
use raft_node::core::{Config, Membership};
use raft_node::driver::{Group, GroupConfig, bootstrap};

use super::post::Wire;
use super::runtime::{Clock, Executor};
use super::settings::{ELECTION_TICKS, HEARTBEAT_TICKS, Settings, id_of};
use crate::engine::SimEngine;
use crate::node::{LOG_DIR, SNAP_DIR, Stopped};
use crate::oracle::Shared;

/// Ticks without news of a snapshot after which its transfer has failed.
const SNAPSHOT_TICKS_MAX: u64 = 200;

/// A store, running or not.
pub(super) struct Store {
    pub(super) id: NodeId,
    pub(super) fs: SimFs,
    pub(super) engine: SimEngine,
    /// An entry with more keys is large, and pauses its range.
    pub(super) large_keys: Option<usize>,
    pub(super) up: Option<Process>,
    /// The number of its newest start.
    pub(super) boot: u64,
    /// The next start finds the engine damaged, if log and snapshots can rebuild it.
    pub(super) loses_engine: bool,
    /// The next start refuses writes, like a database that is opened read-only.
    pub(super) is_read_only: bool,
    /// The sync time that it reports.
    pub(super) sync_time: Shared<Option<Duration>>,
    /// Stands for the file `AGES`.
    ages: Shared<Vec<(Duration, Timestamp)>>,
    settings: Settings,
    rng: Rng,
}

/// The parts that end with the process.
pub(super) struct Process {
    core: HostCore<KvStateMachine>,
    pub(super) handle: HostHandle<KvStateMachine>,
    pub(super) ranges: Ranges,
    pub(super) disk: Disk,
    pub(super) engine: Arc<SimEngine>,
    pub(super) wire: Wire,
    /// The reason that the product gave for stopping.
    pub(super) failure: Shared<Option<String>>,
    started: u64,
    /// Since when the host and its clock stand still.
    frozen_at: Option<u64>,
    is_woken: Arc<AtomicBool>,
    /// When the host's next turn is due, unless it is woken before.
    pub(super) turn_at: u64,
    /// The host has no turn before, and tasks do not go on before.
    pub(super) host_paused_until: u64,
    pub(super) tasks_paused_until: u64,
    pub(super) is_syncing: bool,
    /// Last, so that it drops the tasks which the others spawn while they are dropped.
    pub(super) executor: Executor,
}

/// The cluster as a store knows it.
struct Cluster {
    id: NodeId,
    boot: u64,
    is_read_only: bool,
    sync_time: Shared<Option<Duration>>,
    seed: u64,
    settings: Settings,
    failure: Shared<Option<String>>,
    ages: Shared<Vec<(Duration, Timestamp)>>,
    /// Where entries with more than so many keys run.
    large: Option<(Arc<dyn Tasks>, usize)>,
}

impl Member for Cluster {
    fn place_large_entries(&self, machine: &mut RangeMachine) {
        if let Some((tasks, keys)) = &self.large {
            machine.run_large_on(Arc::clone(tasks), Some(*keys));
        }
    }

    fn upload_pace(&self) -> ranged::UploadPace {
        self.settings.upload_pace
    }

    fn id(&self) -> NodeId {
        self.id
    }

    fn registry(&self) -> Option<GroupId> {
        None
    }

    fn stores(&self) -> Vec<ranged::Store> {
        let store = |(place, id)| ranged::Store {
            id,
            votes: place < self.settings.voters,
        };
        self.settings.ids().enumerate().map(store).collect()
    }

    fn is_map_registered(&self) -> bool {
        true
    }

    fn want_map(&self) {}

    fn is_read_only(&self) -> bool {
        self.is_read_only
    }

    fn is_restored_in_part(&self) -> bool {
        false
    }

    fn is_corrupt(&self) -> bool {
        false
    }

    fn users(&self) -> Option<&flotilla_keyspace::mvcc::Store> {
        None
    }

    fn zone(&self) -> Option<&str> {
        None
    }

    fn readers(&self) -> Arc<flotilla_keyspace::key_readers::KeyReaders> {
        Arc::default()
    }

    fn space(&self) -> Arc<flotilla_keyspace::mvcc::SpaceClaims> {
        Arc::default()
    }

    fn backup_read(&self, _: &str) {}

    fn note_level(&self, _: Level) -> Result<(), LevelError> {
        Ok(())
    }

    fn has_level(&self, _: Level) -> bool {
        true
    }

    fn sync_time(&self) -> Option<Duration> {
        *self.sync_time.get()
    }

    fn merge_page_rows(&self) -> usize {
        64
    }

    fn check_interval(&self) -> Option<Duration> {
        self.settings.check_ms.map(Duration::from_millis)
    }

    fn group_config(&self, group: GroupId) -> Result<GroupConfig, NodeError> {
        let core = Config {
            id: self.id,
            group,
            election_ticks: ELECTION_TICKS,
            heartbeat_ticks: HEARTBEAT_TICKS,
            boot: self.boot,
            seed: self.seed ^ group.0,
            snapshot_ticks_max: SNAPSHOT_TICKS_MAX,
            ..Config::default()
        };
        Ok(GroupConfig {
            core: core.validate().expect("the settings are valid"),
            catch_up_entries: self.settings.catch_up_entries,
        })
    }

    fn note(&self, _: &[(GroupId, Option<&Beginning>)]) -> Result<(), NodeError> {
        Ok(())
    }

    fn save_ages(&self, ages: &[(Duration, Timestamp)]) {
        *self.ages.get() = ages.to_vec();
    }

    fn load_ages(&self) -> Vec<(Duration, Timestamp)> {
        self.ages.get().clone()
    }

    fn fail(&self, reason: String) {
        self.failure.get().get_or_insert(reason);
    }
}

impl Store {
    /// With an empty disk.
    pub(super) fn new(place: usize, settings: &Settings, mut rng: Rng) -> Self {
        Self {
            id: id_of(place),
            fs: SimFs::new(rng.next_u64()),
            engine: SimEngine::memory(),
            large_keys: None,
            up: None,
            boot: 0,
            loses_engine: false,
            is_read_only: false,
            ages: Shared::default(),
            sync_time: Shared::default(),
            settings: settings.clone(),
            rng,
        }
    }

    /// Starts the process. True when it rebuilds its engine.
    pub(super) fn start(&mut self, clock: &Clock) -> Result<bool, Stopped> {
        self.boot += 1;
        let (log, snapshots) = self.open_files()?;
        let rebuilds = std::mem::take(&mut self.loses_engine) && can_rebuild(&log, &snapshots)?;
        if rebuilds {
            self.engine = self.engine.emptied();
        }
        let engine = Arc::new(self.engine.deferring());
        let failure = Shared::default();
        let seed = self.rng.next_u64();
        let executor = Executor::new(clock, self.rng.split());
        let tasks = self.engine.counting(Arc::new(executor.spawner.clone()));
        let member = Arc::new(Cluster {
            id: self.id,
            boot: self.boot,
            is_read_only: self.is_read_only,
            seed,
            large: self.large_keys.map(|keys| (tasks, keys)),
            settings: self.settings.clone(),
            failure: failure.clone(),
            ages: self.ages.clone(),
            sync_time: self.sync_time.clone(),
        });
        let disk = Disk {
            log,
            engine: engine.clone(),
            snapshots,
            member,
        };
        disk.begin(&[(MAP_GROUP, self.beginning_of_map())])?;
        let (mut groups, mut opened) = (Vec::new(), Vec::new());
        let outcomes = Arc::new(Outcomes::new(self.id, self.boot));
        for group in &self.settings.linear {
            groups.push(self.open_linear(&disk, *group, &outcomes)?);
        }
        for group in disk
            .log
            .groups()
            .into_iter()
            .filter(|group| is_range(*group))
        {
            let (joined, store) = disk.open_at_start(group)?;
            groups.push(joined);
            opened.push((group, store));
        }
        let options = HostOptions {
            snapshot_entries: self.settings.snapshot_entries,
            hold_ticks: self.settings.hold_ticks,
            ..HostOptions::default()
        };
        let (wire, is_woken) = (Wire::default(), Arc::new(AtomicBool::new(true)));
        let for_inbox = Arc::clone(&is_woken);
        let wake = Box::new(move || for_inbox.store(true, Ordering::Relaxed));
        let outbox = Box::new(wire.clone());
        let (core, handle) = HostCore::new(disk.log.clone(), groups, options, outbox, wake);
        let (runtime, timing) = (Arc::new(executor.spawner.clone()), self.settings.timing());
        let process = Process {
            ranges: Ranges::start(&handle, disk.clone(), runtime, timing, opened),
            core,
            handle,
            disk,
            engine,
            wire,
            failure,
            started: clock.now(),
            frozen_at: None,
            is_woken,
            turn_at: 0,
            host_paused_until: 0,
            tasks_paused_until: 0,
            is_syncing: false,
            executor,
        };
        self.up
            .insert(process)
            .equip_host(self.id, self.boot, outcomes);
        Ok(rebuilds)
    }

    /// Its log stays whole, so that a test can look up the index of a write.
    fn open_linear(
        &self,
        disk: &Disk,
        group: GroupId,
        outcomes: &Arc<Outcomes<CommandOutput>>,
    ) -> Result<Group<KvStateMachine>, Stopped> {
        let options = KvOptions {
            group,
            ..KvOptions::default()
        };
        let (mut machine, _) = KvStateMachine::open(
            flotilla_proto::command::KeyspaceKind::Etcd,
            Arc::clone(&disk.engine),
            options,
            Nobody::sinks(),
        )?;
        machine.report_forwarded(Arc::clone(outcomes));
        bootstrap(&disk.log, group, 1, &self.beginning_of_map().first)?;
        let config = GroupConfig {
            catch_up_entries: u64::MAX,
            ..disk.member.group_config(group)?
        };
        Ok(Group::open(group, config, disk.log.clone(), machine)?)
    }

    fn open_files(&self) -> Result<(Log, SnapshotStore), Stopped> {
        let mut options = LogOptions::new(LOG_DIR, StoreId(self.id.0));
        options.io = IoMode::Inline;
        options.segment_bytes_min = 16 << 10;
        options.segment_bytes_max = 16 << 10;
        let log = Log::open(self.fs.shared(), options)?.0;
        let mut options = SnapshotOptions::new(SNAP_DIR, StoreId(self.id.0));
        options.io = IoMode::Inline;
        options.chunk_bytes = self.settings.chunk_bytes;
        let snapshots = SnapshotStore::open_with(self.fs.shared(), options)?;
        snapshots.recover(&log)?;
        Ok((log, snapshots))
    }

    fn beginning_of_map(&self) -> Beginning {
        let (all, voters) = (|| self.settings.ids(), self.settings.voters);
        let first = Membership {
            learners: all().skip(voters).collect(),
            ..Membership::of_voters(all().take(voters))
        };
        Beginning {
            creation: 1,
            first,
            later: None,
        }
    }

    /// Ends the process. An engine in memory keeps so many sixteenths of the batches that it has not persisted.
    pub(super) fn crash(&mut self, kind: CrashKind, keep: usize) {
        self.up = None;
        self.fs.crash(kind);
        let keep = self.engine.unpersisted() * keep / 16;
        self.engine = self.engine.crash(kind, keep);
    }
}

/// As the product decides it: each log begins with its first entry, or follows a snapshot.
fn can_rebuild(log: &Log, snapshots: &SnapshotStore) -> Result<bool, Stopped> {
    for group in log.groups() {
        let is_whole = (log.group(group)).is_none_or(|info| info.base.index == Index::ZERO);
        if !is_whole
            && !matches!(
                snapshots.restore(log, group)?,
                RestorePoint::Snapshot { .. }
            )
        {
            return Ok(false);
        }
    }
    Ok(true)
}

impl Process {
    fn equip_host(&mut self, id: NodeId, boot: u64, outcomes: Arc<Outcomes<CommandOutput>>) {
        self.core.forward(Forwarding {
            outcomes,
            stamp,
            calls: Arc::new(self.ranges.clone()),
            limits: ForwardLimits::new(ELECTION_TICKS),
        });
        let config = LivenessConfig {
            interval_ticks: HEARTBEAT_TICKS,
            timeout_ticks: ELECTION_TICKS,
        };
        (self.core).watch_stores(Liveness::new(StoreId(id.0), boot, config));
        self.core.keep_snapshots(SnapshotSetup {
            store: self.disk.snapshots.clone(),
            tasks: Arc::new(self.executor.spawner.clone()),
            pace: None,
        });
    }

    /// Stops the host with its clock, as a virtual machine is stopped: a leader goes on later as if no time had passed.
    pub(super) fn freeze(&mut self, now: u64) {
        self.frozen_at.get_or_insert(now);
    }

    pub(super) fn thaw(&mut self, now: u64) {
        if let Some(since) = self.frozen_at.take() {
            (self.started, self.turn_at) = (self.started + now - since, now);
        }
    }

    pub(super) fn host_due(&self) -> u64 {
        match self.is_woken.load(Ordering::Relaxed) {
            _ if self.frozen_at.is_some() => u64::MAX,
            true => self.host_paused_until,
            false => self.turn_at.max(self.host_paused_until),
        }
    }

    pub(super) fn tasks_due(&self) -> u64 {
        self.executor.due().max(self.tasks_paused_until)
    }

    /// One turn of the host. True when the log has something to sync.
    pub(super) fn turn(&mut self, now: u64) -> Result<bool, Stopped> {
        self.is_woken.store(false, Ordering::Relaxed);
        let turn = self.core.turn((now - self.started) / TICK_MS)?;
        let time = |tick: u64| tick.saturating_mul(TICK_MS).saturating_add(self.started);
        let next_tick = time((now - self.started) / TICK_MS + 1);
        self.turn_at = match turn.busy {
            true => now,
            false => turn.deadline.map_or(u64::MAX, time).max(next_tick),
        };
        Ok(turn.unsynced.is_some())
    }
}

impl Drop for Process {
    /// Requests in the inbox hold the handle that holds the inbox.
    fn drop(&mut self) {
        self.core.fail();
    }
}
