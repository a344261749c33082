//! An open data directory, and the order in which it is opened so that a crash at any point leaves one that opens.
//!
//! 1. The directory is locked. Its identity and what it knows of other members are read, or written if it is new.
//! 2. The log is opened. A member of a cluster whose log is damaged rebuilds it, to be repaired by its peers.
//! 3. The snapshots are compared with the log.
//! 4. The engine is opened. One of an older format is migrated. A damaged one is rebuilt if the log and the snapshots have everything.
//!
//! A lone database has two shorter ways. After a clean close its log proves that all files are synced, so the open only reads them. A new
//! directory has nothing to lose, so it is synced once, at the end.
//!
//! A driver then opens the keyspaces, and replays the entries that the engine lacks.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use flotilla_engine::Engine;
use flotilla_engine::lsm::{FlushObserver, LsmOptions};
use flotilla_keyspace::key_readers::KeyReaders;
use flotilla_keyspace::mvcc::{RangeCache, Retention, SpaceClaims, Survey};
use flotilla_keyspace::upkeep::AutoCompaction;
use flotilla_keyspace::watch::EventBudget;
use flotilla_keyspace::{MAP_GROUP, is_range};
use flotilla_machine::{InlineTasks, TaskThread, Tasks};
use raft_log::log::renewal;
use raft_log::snapshot::SnapshotStore;
use raft_log::vfs::real::{SyncObserver, is_open_to_others};
use raft_log::vfs::{OpenMode, RealFs, SharedVfs, VfsLock};
use raft_log::{Log, LogError, LogOptions, NodeId, StoreId};
use tracing::warn;

use crate::config::{Config, DATA_GROUP, Observers, log_budget, log_options};
use crate::error::NodeError;
use crate::files::creation::{self, Creation};
use crate::files::directory::{
    Disks, check_attached, is_needed, pin_contents, reserve, sync_contents,
};
use crate::files::identity::Identity;
use crate::files::overlay::Overlay;
use crate::files::owner::{Member, check_lone, draw, identify};
use crate::files::snapshots::open_snapshots;
use crate::files::write_ahead::WriteAhead;
use crate::files::{engine, history, vacancy};
use crate::health::events::Events;
use crate::health::sync_times::Counters;
use crate::membership::levels::Level;
use crate::membership::peers::{PeerBook, known_members};
use crate::quota::SharedDirectory;
use crate::recovery::repair;
use crate::shares::Shares;
use crate::support::clock::now;

/// A log with more bytes of compacted entries, and no others, starts a new segment before it closes.
const COMPACTED_BYTES_MAX: u64 = 4 << 20;

/// The files of a locked data directory, and what all its keyspaces share. Either driver runs on it.
pub struct DataDir {
    /// With the directory's path resolved.
    pub config: Config,
    /// As it was when the directory was opened.
    pub identity: Identity,
    /// The id in that identity.
    pub member: NodeId,
    /// The members of its cluster.
    pub peers: Arc<PeerBook>,
    /// The write-ahead log of all keyspaces.
    pub log: Log,
    /// Their applied state.
    pub engine: Arc<dyn Engine>,
    /// Those of a restore, and those that members exchange.
    pub snapshots: SnapshotStore,
    /// For all other files.
    pub vfs: SharedVfs,
    /// The limit on history that a program has asked for. It replaces the server's schedule.
    pub retention: Option<Retention>,
    /// The limit on history that backups carry.
    pub saved_retention: Retention,
    /// Keys of all keyspaces that ranges find in memory.
    pub ranges: Arc<RangeCache>,
    /// The keyspaces' shares of the disk.
    pub directory: SharedDirectory,
    /// Runs background work.
    pub tasks: Arc<dyn Tasks>,
    /// The disk space that admitted deletions will take.
    pub space: Arc<SpaceClaims>,
    /// The threads that read keys for the state machines.
    pub ahead: Arc<KeyReaders>,
    /// What has happened.
    pub events: Arc<Events>,
    /// How long the disk takes.
    pub counters: Arc<Counters>,
    pub(crate) memory: Shares,
    pub(crate) event_budget: Arc<EventBudget>,
    pub(crate) opened: Instant,
    pub(crate) opening: Opening,
    /// The newest run that `IDENTITY` has recorded.
    boot: AtomicU64,
    write_ahead: WriteAhead,
    /// The file system, if it tracks the directory's files.
    tracked: Option<RealFs>,
    /// The last field, so that a failed open unlocks the directory after it has closed the files.
    lock: Mutex<Option<Box<dyn VfsLock>>>,
}

/// How a directory was opened.
pub(crate) enum Opening {
    /// Its files were written again, or one by one if it is new.
    Recovered,
    /// It was closed cleanly, and the open has changed nothing. This run continues the last one.
    Resumed,
    /// It is new, and counts from [`DataDir::record_boot`] on.
    Created(Creation),
}

/// What an earlier attempt of this start has found.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Attempt {
    First,
    /// This one corrects damaged pages.
    AfterDamage,
    /// This one releases the reserved space.
    AfterFullDisk,
}

impl DataDir {
    /// Opens a directory, and starts a driver on it. If either finds damage or a full disk, it tries once more with a remedy. Without a
    /// `member` it refuses a directory that needs a node, and changes nothing in it.
    pub fn open<T>(
        config: &Config,
        member: Option<&dyn Member>,
        observers: &Observers,
        drive: &dyn Fn(Arc<Self>) -> Result<T, NodeError>,
    ) -> Result<T, NodeError> {
        let attempt = |attempt| drive(Self::open_once(config, member, attempt, observers.clone())?);
        match attempt(Attempt::First) {
            // The failed read has marked its table as suspect, so the next attempt rebuilds the engine, or corrects the page.
            Err(error) if error.engine_damage().is_some() => {
                attempt(Attempt::AfterDamage).map_err(engine::not_rebuilt)
            }
            Err(error)
                if error.is_full_disk()
                    && config.writes_real_files()
                    && reserve(&RealFs::new(), &config.data_dir).is_some() =>
            {
                attempt(Attempt::AfterFullDisk)
            }
            started => started,
        }
    }

    fn open_once(
        config: &Config,
        member: Option<&dyn Member>,
        attempt: Attempt,
        observers: Observers,
    ) -> Result<Arc<Self>, NodeError> {
        let counters = Arc::<Counters>::default();
        let observers = observed(observers, &counters);
        let (start, resumed) = Start::lock_directory(config, member, attempt, observers.sync)?;
        let log = resumed.map_or_else(|| start.open_log(), Ok)?;
        if member.is_none() && log.groups().into_iter().any(is_range) {
            return Err(NodeError::NeedsNode {
                dir: start.config.data_dir.clone(),
            });
        }
        let snapshots = start.compare_snapshots(&log)?;
        let engine = start.open_engine(&log, &snapshots, FlushObserver(Some(observers.flush)))?;
        if attempt == Attempt::AfterDamage || engine.damage().is_some() {
            engine.correct_pages();
        }
        if config.compresses {
            engine.compress_tables();
        }
        let log = start.reach_engine(log, &Survey::of(engine.as_ref())?)?;
        start.write_ahead.follow(&log);
        let (vfs, dir, memory) = (&start.vfs, &start.config.data_dir, config.shares());
        if !config.in_memory && config.simulated.is_none() {
            pin_contents(&start.disk, dir, member.is_none())?;
        }
        let stored = match config.history {
            Some(_) => Some(start.retention),
            None => history::of_server(vfs.as_ref(), dir),
        };
        let no_thread = |error| NodeError::io("cannot start the reader threads for", dir, error);
        Ok(Arc::new(Self {
            ahead: Arc::new(KeyReaders::start("flotilla-ahead").map_err(no_thread)?),
            retention: match (config.history, config.upkeep.auto_compaction) {
                (Some(_), _) => stored,
                (None, AutoCompaction::Bounded(bound)) => stored.or(Some(history::within(bound))),
                (None, _) => None,
            },
            saved_retention: stored.unwrap_or(Retention::All),
            ranges: Arc::new(RangeCache::new(memory.ranges as usize)),
            directory: SharedDirectory::new(Arc::clone(&engine), vfs, dir),
            tasks: match config.simulated {
                Some(_) => Arc::new(InlineTasks),
                None => Arc::new(TaskThread::default()),
            },
            space: Arc::default(),
            // Nothing depends on them, so they need not follow the log.
            events: Arc::new(Events::open(&start.log_vfs, dir)),
            event_budget: memory.event_budget(),
            opened: now(),
            member: start.identity.member,
            boot: start.identity.boot.into(),
            tracked: config.writes_real_files().then_some(start.disk),
            opening: start.opening,
            config: start.config,
            identity: start.identity,
            peers: start.peers,
            vfs: start.vfs,
            write_ahead: start.write_ahead,
            lock: Mutex::new(Some(start.lock)),
            log,
            engine,
            snapshots,
            counters,
            memory,
        }))
    }

    /// A number that no run of this member has had.
    #[must_use]
    pub fn next_boot(&self) -> u64 {
        self.boot.load(Relaxed) + 1
    }

    /// Records a run, and the history that it keeps. A refused start does not count as a run, so this follows all checks of the files.
    pub fn record_boot(&self, boot: u64) -> Result<(), NodeError> {
        if boot < self.next_boot() {
            return Ok(());
        }
        let (dir, identity) = (&self.config.data_dir, self.identity.clone());
        let identity = Identity { boot, ..identity };
        match &self.opening {
            Opening::Created(creation) if creation.is_unfinished() => {
                creation.finish(&self.vfs, dir, &identity)?
            }
            _ => identity.write(self.vfs.as_ref(), dir)?,
        }
        self.boot.store(boot, Relaxed);
        self.record_history()
    }

    /// Records the history that the program has asked for, if that has changed.
    pub(crate) fn record_history(&self) -> Result<(), NodeError> {
        (self.config.history).map_or(Ok(()), |wish| {
            wish.note(&self.vfs, &self.config.data_dir, self.saved_retention)
        })
    }

    /// Defers the log's syncs from now on, if the settings say so.
    pub fn defer_syncs(&self) -> Result<(), LogError> {
        let Some(interval) = self.config.deferred_syncs() else {
            return Ok(());
        };
        // The range directory reserves timestamps, which must never be used twice.
        self.log.defer_syncs(interval, MAP_GROUP)
    }

    /// Whether the member changes no keyspace by itself.
    #[must_use]
    pub fn is_frozen(&self) -> bool {
        self.config.read_only || self.config.frozen
    }

    /// The bytes of entries that the log may hold while there are no peers.
    #[must_use]
    pub fn log_budget(&self) -> u64 {
        log_budget(self.directory.data_bytes(), self.config.upkeep.quota_bytes)
    }

    /// Bytes in the caches of the log, the engine and the keyspaces, and in memory on their way to the engine's tables.
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        self.log.stats().cache_bytes + self.engine.memory_bytes() + self.ranges.bytes() as u64
    }

    /// Fails if the next open would not find what this run writes.
    pub fn check_attached(&self) -> Result<(), String> {
        self.tracked.as_ref().map_or(Ok(()), check_attached)
    }

    /// The same, and lets the engine react to programs that fill the disk. A driver calls it a few times a second while it has work.
    pub fn probe(&self) -> Result<(), String> {
        if self.tracked.is_some() {
            self.engine.watch_space(self.log.is_blocked_by_disk());
        }
        self.check_attached()
    }

    /// Follows the last compaction of a run. The log never removes its newest segment, and the next open would read all of it.
    pub fn drop_compacted_entries(&self) -> Result<(), LogError> {
        let log = &self.log;
        let is_compacted =
            |id| (log.group(id)).is_none_or(|group| group.base.index == group.last_index);
        let is_due = log.entry_bytes() > COMPACTED_BYTES_MAX
            && log.shortage().is_none()
            && log.groups().into_iter().all(is_compacted);
        if is_due {
            log.shrink()?;
        }
        Ok(())
    }

    /// Closes the log and unlocks the directory, after the driver has stopped and closed the engine with this result. Returns the first error.
    pub fn close(&self, stopped: Result<(), NodeError>) -> Result<(), NodeError> {
        self.unlock(stopped, self.log.close())
    }

    /// The same for a lone database. After a run without any failure, the next open need not write.
    pub(crate) fn close_cleanly(&self, stopped: Result<(), NodeError>) -> Result<(), NodeError> {
        // No change of `PEERS` is in flight.
        let peers = self.peers.lock();
        let log = match stopped.is_ok() && self.write_ahead.is_clean() {
            true => self.log.close_cleanly(),
            false => self.log.close(),
        };
        drop(peers);
        self.unlock(stopped, log)
    }

    fn unlock(
        &self,
        stopped: Result<(), NodeError>,
        log: Result<(), LogError>,
    ) -> Result<(), NodeError> {
        let ended = stopped
            .and(log.map_err(NodeError::Log))
            .and(self.peers.check_synced().map_err(NodeError::Identity));
        match &ended {
            Ok(()) => self.events.note("stop", "stopped"),
            Err(error) => self
                .events
                .note("stop", format!("stopped after an error: {error}")),
        }
        if ended.is_err() || !self.log.is_untouched() {
            self.events.write();
        }
        *self.lock.lock().unwrap_or_else(PoisonError::into_inner) = None;
        ended
    }
}

/// A start that has locked its data directory. It outlives the log and the engine, so a failed start unlocks the directory last.
struct Start {
    config: Config,
    retention: Retention,
    for_log: LogOptions,
    identity: Identity,
    peers: Arc<PeerBook>,
    opening: Opening,
    lock: Box<dyn VfsLock>,
    vfs: SharedVfs,
    /// The same without `write_ahead`.
    log_vfs: SharedVfs,
    write_ahead: WriteAhead,
    /// Pinned to the directory.
    disk: RealFs,
}

impl Start {
    /// Phase 1: locks the directory, and reads or creates its identity. It also returns the log if that could be resumed.
    fn lock_directory(
        config: &Config,
        member: Option<&dyn Member>,
        attempt: Attempt,
        observe_sync: SyncObserver,
    ) -> Result<(Self, Option<Log>), NodeError> {
        let custom = config.disk.as_ref().filter(|_| !config.read_only);
        let custom = custom.map(|disk| disk(Arc::clone(&observe_sync)));
        let in_memory = config
            .in_memory
            .then(|| Arc::new(Overlay::without_disk()) as SharedVfs);
        let simulated = (config.simulated.as_ref()).map(|(vfs, _)| Arc::clone(vfs));
        let custom = simulated.or(in_memory).or(custom);
        let on = |disk: &RealFs| -> SharedVfs {
            match &custom {
                Some(custom) => Arc::clone(custom),
                None if config.read_only => {
                    Arc::new(Overlay::sharing(config.overlay_bytes(), u64::MAX).on(disk))
                }
                None => Arc::new(disk.observed(Arc::clone(&observe_sync))),
            }
        };
        let mut disk = RealFs::new();
        let mut vfs = on(&disk);
        // The working directory, and the symbolic links on the way, may be gone while the node runs.
        let given = &config.data_dir;
        let not_found = |error| NodeError::io("cannot find", given, error);
        let named = vfs.absolute(given).map_err(not_found)?;
        let may_resume =
            member.is_none() && vfs.open(&named.join("IDENTITY"), OpenMode::Read).is_ok();
        if !may_resume {
            vacancy::create(&vfs, &named)?;
        }
        let dir = &match vfs.canonical(&named) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => named.clone(),
            resolved => resolved.map_err(not_found)?,
        };
        match disk.pinned(dir) {
            _ if config.in_memory || config.simulated.is_some() => {}
            Ok(pinned) if config.writes_real_files() => {
                disk = pinned.tracking(is_needed);
                vfs = on(&disk);
            }
            Ok(pinned) => (vfs, disk) = (on(&pinned), pinned),
            // An overlay or a simulated file system has created it only in memory.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(NodeError::io("cannot open", dir, error)),
        }
        if let Some(name) = config.identity_file.filter(|_| config.read_only) {
            (vfs.rename(&dir.join(name), &dir.join("IDENTITY")))
                .map_err(|error| NodeError::io("cannot read", &dir.join(name), error))?;
        }
        vacancy::refuse_other_programs(&vfs, dir)?;
        let lock_path = dir.join("LOCK");
        let lock = vfs
            .lock(&lock_path)
            .map_err(|error| NodeError::lock(dir, error))?;
        if attempt == Attempt::AfterFullDisk
            && let Some(file) = reserve(vfs.as_ref(), dir)
        {
            warn!("the disk is full: releasing the reserved space so that the start can proceed");
            (file.set_len(0))
                .map_err(|error| NodeError::io("cannot release the reserve in", dir, error))?;
        }
        if !config.read_only && !config.in_memory && is_open_to_others(dir).unwrap_or(false) {
            warn!(
                "other users of this machine may be able to read the data: restrict access with `chmod -R go= '{}'`",
                dir.display()
            );
        }
        if !config.read_only {
            creation::recover(&vfs, dir)?;
        }
        match member {
            Some(member) => member.finish_recovery(&vfs, dir)?,
            None => check_lone(&vfs, dir)?,
        }
        if member.is_some() && config.stays_alone() && known_members(&vfs, dir)? > 1 {
            return Err(NodeError::NotAlone { dir: dir.clone() });
        }
        let is_lone_writer = member.is_none() && !config.read_only && !config.in_memory;
        let creation = (is_lone_writer && !may_resume).then(|| Creation::begin(&vfs, dir));
        let creation = creation.transpose()?.flatten();
        let log_vfs = creation.iter().fold(vfs, |vfs, it| it.wrap(vfs));
        let retention =
            (config.history).map_or(Ok(Retention::All), |wish| wish.settle(&log_vfs, dir))?;
        let write_ahead = WriteAhead::new(is_lone_writer || config.deferred_syncs().is_some());
        let vfs = write_ahead.wrap(Arc::clone(&log_vfs));
        let config = Config {
            data_dir: dir.clone(),
            ..config.clone()
        };
        let resumed = may_resume
            .then(|| resume(&config, &vfs, &log_vfs))
            .flatten();
        let (opening, (identity, peers), log) = match (resumed, creation) {
            (Some((owner, log)), _) => {
                write_ahead.follow(&log);
                (Opening::Resumed, owner, Some(log))
            }
            (None, Some(creation)) => {
                vacancy::check_free(&vfs, dir)?;
                (
                    Opening::Created(creation),
                    draw(&vfs, &config, Level::NEWEST)?,
                    None,
                )
            }
            (None, None) => {
                if is_lone_writer {
                    // It may be a copy, or have been moved.
                    vacancy::create(&vfs, &named)?;
                    sync_contents(&vfs, dir)?;
                }
                let owner = identify(&vfs, &config, member)?;
                vacancy::finish_forming(&vfs, dir)?;
                (Opening::Recovered, owner, None)
            }
        };
        let peers = Arc::new(peers);
        if peers.ids().len() > 1 {
            crate::files::salvaged::refuse_member(vfs.as_ref(), dir)?;
        }
        if config.accept_suspect_tail && peers.ids().len() > 1 {
            return Err(NodeError::Initial(
                "--accept-suspect-tail is only for a single-node server: the other members rely on the entries that this member \
                 acknowledged, so they must not be dropped; keep this member stopped until you can remove it and add it again"
                    .to_owned(),
            ));
        }
        let start = Self {
            for_log: options_of_log(&config, identity.store),
            config,
            retention,
            identity,
            peers,
            opening,
            lock,
            vfs,
            log_vfs,
            write_ahead,
            disk,
        };
        Ok((start, log))
    }

    fn disks(&self) -> Disks {
        let engine: SharedVfs = match &self.opening {
            _ if self.config.in_memory => Arc::clone(&self.log_vfs),
            Opening::Created(creation) => creation.wrap(Arc::new(self.disk.clone())),
            Opening::Recovered | Opening::Resumed => Arc::new(self.disk.clone()),
        };
        Disks {
            vfs: Arc::clone(&self.vfs),
            engine: self.write_ahead.wrap(engine),
        }
    }

    /// Phase 2: opens the log, or rebuilds a damaged one.
    fn open_log(&self) -> Result<Log, NodeError> {
        let (vfs, identity, dir) = (&self.vfs, &self.identity, &self.config.data_dir);
        // Looked at before the log is opened: a new one in the place of the old would pass for it from then on.
        if identity.boot > 0 && !renewal::exists(vfs.as_ref(), &dir.join("log"))? {
            return Err(NodeError::LogLost { dir: dir.clone() });
        }
        repair::open_log(
            &Disks {
                vfs: Arc::clone(&self.log_vfs),
                ..self.disks()
            },
            (&self.config, &self.for_log),
            identity,
            &self.peers,
        )
    }

    /// Phase 3: opens the snapshots, and compares them with the log.
    fn compare_snapshots(&self, log: &Log) -> Result<SnapshotStore, NodeError> {
        open_snapshots(&self.vfs, &self.config, log, self.identity.store)
    }

    /// Phase 4: opens, migrates or rebuilds the engine.
    fn open_engine(
        &self,
        log: &Log,
        snapshots: &SnapshotStore,
        observe_flush: FlushObserver,
    ) -> Result<Arc<dyn Engine>, NodeError> {
        let config = &self.config;
        // Before the engine is opened, so that a start that is refused does not migrate it.
        self.check_log(log)?;
        if let Some((_, engine)) = &config.simulated {
            return Ok(Arc::clone(engine));
        }
        let for_engine = LsmOptions {
            observe_flush,
            keeps_tables_open: !config.stays_alone(),
            is_durable: matches!(self.opening, Opening::Resumed),
            ..config.shares().engine()
        };
        match config.read_only {
            true => engine::open_read_only(
                &self.disk,
                &config.data_dir,
                config.overlay_bytes(),
                for_engine,
            ),
            false => engine::open(&self.disks(), config, log, snapshots, for_engine),
        }
    }

    /// Ends phase 4: compares the log with the engine, which may replace the log.
    fn reach_engine(&self, log: Log, survey: &Survey) -> Result<Log, NodeError> {
        let settings = (&self.config, &self.for_log);
        let log = repair::reach(
            &self.log_vfs,
            settings,
            &self.identity,
            &self.peers,
            log,
            survey,
        )?;
        self.check_log(&log)?;
        Ok(log)
    }

    fn check_log(&self, log: &Log) -> Result<(), NodeError> {
        let dir = &self.config.data_dir;
        match self.identity.boot > 0 && log.group(DATA_GROUP).is_none() {
            true => Err(NodeError::LogLost { dir: dir.clone() }),
            false => Ok(()),
        }
    }
}

fn options_of_log(config: &Config, store: StoreId) -> LogOptions {
    let mut options = log_options(config, store, config.shares().log);
    if config.stays_alone() {
        // Twice what a closed log keeps for a start on a full disk.
        options.segment_bytes_min = 512 << 10;
    }
    if config.simulated.is_some() {
        (options.segment_bytes_min, options.segment_bytes_max) = (16 << 10, 16 << 10);
        options.io = raft_log::IoMode::Inline;
    }
    options
}

/// Reads the owner and the log of a directory that was closed cleanly. In any other case the recovery repairs it, or says what is wrong.
fn resume(
    config: &Config,
    vfs: &SharedVfs,
    log_vfs: &SharedVfs,
) -> Option<((Identity, PeerBook), Log)> {
    let identity = Identity::read(vfs.as_ref(), &config.data_dir).ok()??;
    let peers = PeerBook::resume(vfs, &config.data_dir).ok()??;
    let log = Log::resume(Arc::clone(log_vfs), options_of_log(config, identity.store))?;
    Some(((identity, peers), log))
}

/// Lets the rules of health see how long the disk takes, too.
fn observed(observers: Observers, counters: &Arc<Counters>) -> Observers {
    let Observers { sync, flush } = observers;
    let (syncs, flushes) = (Arc::clone(counters), Arc::clone(counters));
    Observers {
        sync: Arc::new(move |took| {
            syncs.syncs.observe(took);
            syncs.last_syncs.observe(took);
            sync(took);
        }),
        flush: Arc::new(move |took| {
            flushes.flushes.observe(took);
            flush(took);
        }),
    }
}
