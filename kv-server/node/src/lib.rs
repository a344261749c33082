//! One node: a data directory, brought up in the order that a crash at any point allows.
//!
//! 1. The directory is locked, its identity and what it knows of other members read, or drawn and written when the
//!    directory is new.
//! 2. The log is opened: it is the truth. A member of a cluster whose log is damaged begins it anew, to be repaired from its
//!    peers.
//! 3. Snapshots are compared with the log.
//! 4. The engine is opened: it holds some earlier batch. One of an older format is migrated. One that cannot be opened is moved
//!    aside and rebuilt when the log still has everything, or begins with a snapshot.
//! 5. Group 1 is created in the log when it is not there, as are those of other keyspaces that are registered; then log and
//!    state machines are joined, and the host replays what the engine lacks.
//!
//! The links to other members come last: `Node::connect`, with the default feature `net`. It opens no socket itself; the binary
//! does. Without the feature a node runs a member that is alone, and brings neither tokio nor TLS.

mod ages;
mod asking;
#[doc(hidden)]
pub mod backup;
mod calls;
mod checks;
mod clock;
mod config;
mod datacenter;
mod engine;
mod error;
#[cfg(feature = "net")]
#[doc(hidden)]
pub mod forming;
pub mod health;
mod history;
mod identity;
mod initial;
mod initial_check;
mod keeping;
mod keyspace;
#[cfg(test)]
#[cfg(feature = "net")]
mod keyspace_crashes;
mod keyspaces;
mod leadership;
#[cfg(feature = "net")]
mod leaving;
mod levels;
#[cfg(feature = "net")]
mod net;
#[cfg(not(feature = "net"))]
#[path = "alone.rs"]
mod net;
mod options;
mod overlay;
mod owner;
mod pacer;
mod peers;
mod publish;
mod quorum;
mod quota;
pub mod ranged;
mod ranged_member;
mod recover;
mod refusals;
mod repair;
mod replica;
#[cfg(test)]
#[cfg(feature = "net")]
mod restarts;
mod restore;
mod rests;
mod roster;
mod running;
mod snapshots;
mod text;
mod unfinished;
mod upkeep;
mod uploads;
mod vacancy;
mod view;
#[doc(hidden)]
pub mod wait;
pub mod words;

use std::sync::{Arc, Mutex, mpsc};
use std::time::{Duration, SystemTime};

use multiraft::forward::{ForwardLimits, Forwarding, Outcomes};
use multiraft::{Host, HostHandle, HostOptions, Pace, Proposer, SnapshotSetup, TaskThread, Tasks};
use raft_log::Log;
use raft_log::log::renewal;
use raft_log::snapshot::SnapshotStore;
use raft_log::vfs::real::is_open_to_others;
use raft_log::vfs::{RealFs, SharedVfs, VfsLock};
use tracing::{debug, warn};

use calls::NodeCalls;
use checks::Hasher;
use config::{election_ticks, liveness, log_options};
use flotilla_engine::Engine;
use flotilla_engine::lsm::{FlushObserver, LsmOptions};
use flotilla_keyspace::key_readers::KeyReaders;
use flotilla_keyspace::mvcc::range::is_range;
use flotilla_keyspace::mvcc::{self, KvStateMachine, RangeCache, Survey};
use flotilla_keyspace::upkeep::AutoCompaction;
use health::{Counters, Events, Health, Monitor, Sources};
use keyspace::{GroupBootstrap, NodeContext, Opened};
use keyspaces::{Hosted, other_groups};
use net::Network;
use overlay::Overlay;
use owner::identify;
use pacer::{Pacer, SNAPSHOT_MADE_BYTES_PER_SECOND};
use quota::SharedDirectory;
use ranged::{Disk, Executor, Timing};
use ranged_member::RangedMember;
use roster::{Roster, check_members};
use running::Running;
use snapshots::open_snapshots;
use upkeep::Upkeep;

pub use datacenter::{NameTaken, claim};
pub use flotilla_proto::command::KeyspaceKind;

pub use config::{ChangeRules, DATA_GROUP, NodeConfig, Observers};
pub use engine::survey;
pub use error::NodeError;
pub use identity::{FORMAT_VERSION, Identity, IdentityError, random_id};
pub use initial::{InitialCluster, InitialState};
pub use keyspace::Keyspace;
#[doc(hidden)]
pub use keyspaces::cluster_of;
pub use keyspaces::{Front, Serve, WantedKeyspace};
pub use levels::Level;
pub use options::NodeOptions;
pub use peers::{PeerBook, known_members};
pub use ranged::Ranges;
pub use recover::{
    RecoverOptions, RecoveredGroup, Recovery, pending as pending_recovery, recover, recover_with,
};
pub use refusals::refusal;
pub use replica::GroupReplica;
pub use restore::{OpenBackup, RestoreOptions, restore_backup};
#[doc(hidden)]
pub use restore::{
    RestoredKeyspace, WriteKeyspace, WriteRestored, check_restore, restore_from, restore_keyspaces,
};
#[doc(hidden)]
pub use unfinished::{read as unfinished_restore, remove as end_restore};
pub use upkeep::UpkeepConfig;
pub use view::NodeView;

/// A node that runs. Front ends use the parts; [`Node::stop`] ends it. So does dropping it, which tells nobody of failures: either
/// way its threads have ended then, and the data directory can be opened again, also by this process.
pub struct Node {
    /// The member, and its cluster.
    pub identity: Identity,
    /// Proposals and reads.
    pub handle: HostHandle<KvStateMachine>,
    /// The default keyspace.
    pub keyspace: Keyspace,
    /// The engine, for its size and its space.
    pub engine: Arc<dyn Engine>,
    /// The log, for its statistics.
    pub log: Log,
    /// The snapshots that members get and give.
    pub snapshots: SnapshotStore,
    /// The other members, as far as they are known.
    pub peers: Arc<PeerBook>,
    config: NodeConfig,
    kept_revisions: i64,
    running: Running,
    context: Arc<NodeContext>,
    monitor: Arc<Monitor>,
    #[cfg_attr(
        not(feature = "net"),
        expect(dead_code, reason = "only members with others need it")
    )]
    events: Arc<Events>,
    calls: Arc<NodeCalls>,
    /// The way to the thread that keeps the other keyspaces, until that runs.
    others: (
        mpsc::Sender<keyspaces::Event>,
        Option<mpsc::Receiver<keyspaces::Event>>,
    ),
    /// The last to go.
    _lock: Box<dyn VfsLock>,
}

impl Node {
    /// Brings a data directory up. `on_failure` is called once when the node cannot go on; `observers` see how
    /// long its disk takes.
    pub fn start(
        config: &NodeConfig,
        on_failure: Box<dyn FnOnce(&str) + Send>,
        observers: Observers,
    ) -> Result<Self, NodeError> {
        Self::start_with(config, NodeOptions::default(), on_failure, observers)
    }

    /// As [`Node::start`], with further settings.
    pub fn start_with(
        config: &NodeConfig,
        options: NodeOptions,
        on_failure: Box<dyn FnOnce(&str) + Send>,
        observers: Observers,
    ) -> Result<Self, NodeError> {
        let on_failure = Arc::new(Mutex::new(Some(on_failure)));
        let attempt = || {
            let on_failure = Arc::clone(&on_failure);
            let report = move |cause: &str| {
                if let Some(report) = on_failure.lock().ok().and_then(|mut once| once.take()) {
                    report(cause);
                }
            };
            Self::start_once(config, options.clone(), Box::new(report), observers.clone())
        };
        match attempt() {
            // The failed read has marked its table as suspect, so the next attempt rebuilds the engine if it can.
            Err(error) if !options.read_only && error.engine_damage().is_some() => {
                attempt().map_err(engine::not_rebuilt)
            }
            started => started,
        }
    }

    fn start_once(
        config: &NodeConfig,
        options: NodeOptions,
        on_failure: Box<dyn FnOnce(&str) + Send>,
        observers: Observers,
    ) -> Result<Self, NodeError> {
        let counters = Arc::<Counters>::default();
        let observers = observed(observers, &counters);
        let vfs: SharedVfs = match &options.disk {
            _ if options.read_only => Arc::new(Overlay::new(options.overlay_bytes(), u64::MAX)),
            Some(disk) => (disk.0)(observers.sync),
            None => Arc::new(RealFs::with_observer(observers.sync)),
        };
        let data_dir = vfs.absolute(&config.data_dir);
        // The process may change its working directory while the node runs.
        let mut config = NodeConfig {
            data_dir: data_dir
                .map_err(|error| NodeError::io("cannot find", &config.data_dir, error))?,
            ..config.clone()
        };
        let dir = &config.data_dir.clone();
        vfs.create_dir_all(dir)
            .map_err(|error| NodeError::io("cannot create", dir, error))?;
        vacancy::refuse_other_programs(&vfs, dir)?;
        let lock_path = dir.join("LOCK");
        let lock = vfs
            .lock(&lock_path)
            .map_err(|error| NodeError::lock(dir, error))?;
        if !options.read_only && is_open_to_others(dir).unwrap_or(false) {
            warn!(
                "other users of this machine may be able to read the data: restrict access with `chmod -R go= '{}'`",
                dir.display()
            );
        }
        if let Some(finished) = recover::finish(&vfs, dir)? {
            warn!(
                from = format!("{:x}", finished.from),
                to = format!("{:x}", finished.to),
                "finished an interrupted recovery: this member is the only member of a new cluster"
            );
        }
        let not_alone = || NodeError::NotAlone { dir: dir.clone() };
        if options.is_alone() && known_members(&vfs, dir)? > 1 {
            return Err(not_alone());
        }
        let mut kept_revisions = 0;
        if let Some(wish) = options.history {
            kept_revisions = wish.settle(&vfs, dir)?;
            config.upkeep.auto_compaction = match kept_revisions {
                0 => AutoCompaction::Off,
                kept => AutoCompaction::Revision(kept),
            };
        }
        let config = &config;
        let (mut identity, peers) = identify(&vfs, config, options.joins.as_deref())?;
        vacancy::finish_forming(&vfs, dir)?;
        let peers = Arc::new(peers);
        if config.accept_suspect_tail && peers.ids().len() > 1 {
            return Err(NodeError::Initial(
                "--accept-suspect-tail is only for a single-node server: the other members rely on the entries that this member \
                 acknowledged, so they must not be dropped; keep this member stopped until you can remove it and add it again"
                    .to_owned(),
            ));
        }
        // Looked at before the log is opened: a new one in the place of the old would pass for it from then on.
        if identity.boot > 0 && !renewal::exists(vfs.as_ref(), &dir.join("log"))? {
            return Err(NodeError::LogLost { dir: dir.clone() });
        }
        let memory = options.shares();
        let for_log = log_options(config, identity.store, memory.log);
        let log = repair::open_log(&vfs, (config, &for_log), &identity, &peers)?;
        let snapshots = open_snapshots(&vfs, config, &log, identity.store)?;
        let check_log = |log: &Log| match identity.boot > 0 && log.group(DATA_GROUP).is_none() {
            true => Err(NodeError::LogLost { dir: dir.clone() }),
            false => Ok(()),
        };
        // Before the engine is opened, so that a start that is refused does not migrate it.
        check_log(&log)?;
        let for_engine = LsmOptions {
            observe_flush: FlushObserver(Some(observers.flush)),
            ..memory.engine()
        };
        let engine = match options.read_only {
            true => engine::open_read_only(dir, options.overlay_bytes(), for_engine)?,
            false => engine::open(&vfs, config, &log, &snapshots, for_engine)?,
        };
        let survey = Survey::of(engine.as_ref())?;
        let log = repair::reach(&vfs, (config, &for_log), &identity, &peers, log, &survey)?;
        check_log(&log)?;
        let events = Arc::new(Events::open(&vfs, dir));
        let tasks = TaskThread::start()
            .map_err(|error| NodeError::io("cannot start the task thread for", dir, error))?;
        let tasks: Arc<dyn Tasks> = Arc::new(tasks);
        let no_thread =
            |error| NodeError::io("cannot start the maintenance threads for", dir, error);
        // The number of the run that begins.
        let boot = identity.boot + 1;
        let outcomes = Arc::new(Outcomes::new(identity.member, boot));
        let context = Arc::new(NodeContext {
            memory,
            is_read_only: options.read_only,
            is_frozen: options.read_only || options.frozen,
            unfinished: unfinished::read(vfs.as_ref(), dir)?,
            vfs: SharedVfs::clone(&vfs),
            ranges: Arc::new(RangeCache::new(memory.ranges as usize)),
            config: config.clone(),
            member: identity.member,
            boot,
            engine: Arc::clone(&engine),
            directory: SharedDirectory::new(Arc::clone(&engine), &vfs, dir),
            log: log.clone(),
            snapshots: snapshots.clone(),
            tasks: Arc::clone(&tasks),
            outcomes: Arc::clone(&outcomes),
            gets: Arc::new(KeyReaders::start("flotilla-get").map_err(no_thread)?),
            ahead: Arc::new(KeyReaders::start("flotilla-ahead").map_err(no_thread)?),
            upkeep: Arc::new(Upkeep::start().map_err(no_thread)?),
            hasher: Arc::new(Hasher::new().map_err(no_thread)?),
            events: Arc::clone(&events),
        });
        // Later, ranges are opened beside the thread that writes.
        flotilla_keyspace::ranged::convert(engine.as_ref())?;
        let beginning = GroupBootstrap {
            // The same on every member that began with the cluster, down to the id of its creation.
            creation: peers.creation().unwrap_or(identity.cluster),
            first: peers.first(),
            kind: KeyspaceKind::Etcd,
        };
        let Opened {
            keyspace,
            group,
            cuts,
        } = context.open(DATA_GROUP, KeyspaceKind::Etcd, Some(beginning))?;
        let roster = Roster::of(&keyspace.store, &peers);
        check_members(&roster, &peers, identity.member, dir)?;
        if options.is_alone() && !peers.is_ahead_of(roster.table.index) && roster.has_others() {
            return Err(not_alone());
        }
        let (for_others, others_received) = mpsc::channel();
        let (to_map, to_fail) = (for_others.clone(), for_others.clone());
        let disk = Disk {
            log: log.clone(),
            engine: Arc::clone(&engine),
            snapshots: snapshots.clone(),
            member: Arc::new(RangedMember {
                context: Arc::clone(&context),
                registry: Arc::clone(&keyspace.store),
                peers: Arc::clone(&peers),
                zone: options.zone.clone(),
                check_interval: options.range_check_interval(),
                // A node that stops begins nothing more, and cannot fail any more.
                want_map: Box::new(move || drop(to_map.send(keyspaces::Event::wanted_map()))),
                fail: Box::new(move |why| drop(to_fail.send(keyspaces::Event::Failed(why)))),
            }),
        };
        let executor = Arc::new(Executor::new().map_err(no_thread)?);
        let mut groups = vec![group];
        let (mut others, mut of_ranges) = (Vec::new(), Vec::new());
        for (group, beginning) in other_groups(&log, &keyspace.store) {
            if is_range(group) {
                context.directory.share_with_ranges();
                disk.begin(beginning.map(|how| (group, how.of_range())).as_slice())?;
                let (opened, store) = disk.open_at_start(group)?;
                groups.push(opened);
                of_ranges.push((group, store));
                continue;
            }
            let opened = context.open_noted(&peers, group, beginning, None)?;
            groups.push(opened.group);
            others.push((opened.keyspace, opened.cuts));
        }
        let network = Network::new(&options);
        let changed = [network.changed(), context.upkeep.changed(DATA_GROUP)];
        let to_others = for_others.clone();
        keyspace.store.on_members_changed(Box::new(move || {
            changed.iter().for_each(|changed| changed());
            // A node that stops follows nobody.
            let _ = to_others.send(keyspaces::Event::Changed);
        }));
        // Nothing can refuse the start for what is on disk any more: a refused one does not count as a run.
        identity.boot = boot;
        identity.write(vfs.as_ref(), dir)?;
        if let Some(wish) = options.history {
            wish.note(&vfs, dir, kept_revisions)?;
        }
        let for_host = HostOptions {
            snapshot_entries: config.snapshot_entries,
            ..HostOptions::default()
        };
        let to_hand_over = for_others.clone();
        // A node that stops leads nothing.
        let hand_over = Box::new(move |to| drop(to_hand_over.send(keyspaces::Event::HandOver(to))));
        let calls = Arc::new(NodeCalls::new(network.member_calls(), hand_over));
        let pacer = Arc::new(Pacer::new(SNAPSHOT_MADE_BYTES_PER_SECOND));
        let host = Host::start_with(
            log.clone(),
            groups,
            for_host,
            network.outbox(),
            |core, handle| {
                for one in others.iter().map(|(one, _)| one).chain([&keyspace]) {
                    calls.add(one.group, one.lease_calls(identity.member, handle));
                }
                core.forward(Forwarding {
                    outcomes,
                    stamp: mvcc::stamp,
                    calls: Arc::<NodeCalls>::clone(&calls),
                    limits: ForwardLimits::new(election_ticks(config)),
                });
                core.watch_stores(liveness(config, &identity));
                let on_same_disk = Arc::clone(&engine);
                core.share_disk(Box::new(move || on_same_disk.out_of_space()));
                core.take_on_full_disk(mvcc::gives_space);
                let files = snapshots.clone();
                let pacer = Arc::clone(&pacer);
                let pace: Option<Pace> = Some(Arc::new(move |bytes| pacer.pass(bytes)));
                core.keep_snapshots(SnapshotSetup {
                    store: files,
                    tasks,
                    pace,
                });
            },
            on_failure,
        )
        .map_err(|error| NodeError::io("cannot start the host thread for", dir, error))?;
        let handle = host.handle();
        events.note(
            "start",
            format!("started version {}", env!("CARGO_PKG_VERSION")),
        );
        let timing = Timing::new(Duration::from_millis(config.election_ms));
        let ranges = Ranges::start(&handle, disk, executor.clone(), timing, of_ranges);
        events.backups.list_ranged_by(ranges.names());
        calls.serve(ranges.clone());
        // From here on whatever fails ends what runs.
        let running = Running {
            peers: Arc::clone(&peers),
            host: Some(host),
            log: log.clone(),
            engine: Arc::clone(&engine),
            store: Arc::clone(&keyspace.store),
            context: Arc::clone(&context),
            hosted: Hosted::default(),
            ranges,
            executor,
            pacer,
            network,
            publisher: None,
            reconciler: None,
            keeper: None,
            events: Arc::clone(&events),
        };
        context.look_after(&keyspace, &cuts, &handle);
        for (one, cuts) in others {
            context.look_after(&one, &cuts, &handle);
            running.hosted.insert(one);
        }
        events.write();
        let sources = Sources {
            context: Arc::clone(&context),
            handle: handle.clone(),
            keyspace: keyspace.clone(),
            hosted: running.hosted.clone(),
            ranges: running.ranges.clone(),
            peers: Arc::clone(&peers),
        };
        Ok(Self {
            monitor: Arc::new(Monitor::new(sources, counters, Arc::clone(&events))),
            events,
            identity,
            handle,
            keyspace,
            engine,
            log,
            snapshots,
            peers,
            config: config.clone(),
            kept_revisions,
            running,
            context,
            calls,
            others: (for_others, Some(others_received)),
            _lock: lock,
        })
    }

    /// The default keyspace, for who answers requests.
    #[must_use]
    pub fn front(&self) -> Front {
        let (hosted, handle) = (self.running.hosted.clone(), self.handle.clone());
        let datacenters = Arc::new(move || hosted.datacenters(&handle));
        Front {
            is_default: true,
            cluster: self.identity.cluster,
            member: self.identity.member.0,
            keyspace: self.keyspace.clone(),
            replica: self.keyspace.replica(&self.handle),
            view: self.view().with_datacenters(datacenters),
        }
    }

    /// As [`Self::handle`], for threads that wait for their writes: see [`Proposer`].
    #[must_use]
    pub fn proposer(&self) -> Proposer<KvStateMachine> {
        let host = self.running.host.as_ref();
        host.expect("it runs until the node ends").proposer()
    }

    /// Bytes in the caches of the log, the engine and the keyspaces, and in memory on their way to the engine's tables.
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        self.log.stats().cache_bytes
            + self.engine.memory_bytes()
            + self.context.ranges.bytes() as u64
    }

    /// The revisions that stay readable at least, as [`NodeOptions::history`] asked; 0 for all.
    #[must_use]
    pub fn kept_revisions(&self) -> i64 {
        self.kept_revisions
    }

    /// Whether this member and its cluster are well, as of the last second. A member that is alone and linked to nobody looks when it is
    /// asked: for it, conditions that have to hold for a while count from the first question on.
    #[must_use]
    pub fn health(&self) -> Arc<Health> {
        self.monitor.health()
    }

    /// What happened after a moment, the oldest first.
    #[must_use]
    pub fn events(&self, since: SystemTime) -> Vec<health::Event> {
        self.monitor.events(since)
    }

    /// The same for front ends, which add what they know.
    #[must_use]
    pub fn monitor(&self) -> &Arc<Monitor> {
        &self.monitor
    }

    /// Whether all members have a level, and will have it from now on: this member refuses lower ones once this was true. A member alone
    /// has that of this version. It costs a look at the members, and once a sync.
    #[must_use]
    pub fn all_have(&self, level: Level) -> bool {
        let roster = Roster::of(&self.keyspace.store, &self.peers);
        let me = self.identity.member;
        if level > Level::NEWEST {
            return false;
        }
        let settled = self.peers.settle_level(level, &roster, me);
        settled
            .inspect_err(|missing| {
                debug!(
                    missing,
                    level = level.0,
                    "not all members support the protocol version"
                )
            })
            .is_ok()
    }

    /// The applied state of a keyspace beside the default one; none until this member has started its group.
    #[must_use]
    pub fn store_of(&self, group: raft_log::GroupId) -> Option<Arc<mvcc::Store>> {
        Some(self.running.hosted.get(group)?.store)
    }

    /// All ranged keyspaces of the cluster.
    #[must_use]
    pub fn ranges(&self) -> &Ranges {
        &self.running.ranges
    }

    /// The applied state of the default keyspace.
    #[must_use]
    pub fn view(&self) -> NodeView {
        let store = &self.keyspace.store;
        self.context.view(&self.keyspace, store, &self.peers)
    }

    /// Ends all watches, each with a status of its own, and calls that wait for the engine.
    pub fn close_watches(&self) {
        self.engine.begin_close();
        self.keyspace.close_watches();
        self.ranges().close_feeds();
        self.running.hosted.close();
    }

    /// Finishes what is under way, makes the engine durable, closes the log.
    pub fn stop(mut self) -> Result<(), NodeError> {
        self.running.end()
    }
}

/// Lets the rules of health see how long the disk takes, too.
fn observed(observers: Observers, counters: &Arc<Counters>) -> Observers {
    let Observers { sync, flush } = observers;
    let (syncs, flushes) = (Arc::clone(counters), Arc::clone(counters));
    Observers {
        sync: Arc::new(move |took| {
            syncs.syncs.observe(took);
            sync(took);
        }),
        flush: Arc::new(move |took| {
            flushes.flushes.observe(took);
            flush(took);
        }),
    }
}
