//! One attempt to start a node, in the five phases that the crate's header lists.

use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use multiraft::forward::{ForwardLimits, Forwarding, Outcomes};
use multiraft::{Host, HostCore, HostHandle, HostOptions, Pace, SnapshotSetup, TaskThread, Tasks};
use raft_log::log::renewal;
use raft_log::snapshot::SnapshotStore;
use raft_log::vfs::real::{SyncObserver, is_open_to_others};
use raft_log::vfs::{RealFs, SharedVfs, VfsLock};
use raft_log::{Log, LogOptions};
use tracing::warn;

use crate::Node;
use crate::error::NodeError;
use crate::files::directory::{Disks, check_attached, is_needed, pin_contents, reserve};
use crate::files::history;
use crate::files::identity::Identity;
use crate::files::overlay::Overlay;
use crate::files::owner::identify;
use crate::files::snapshots::open_snapshots;
use crate::files::write_ahead::WriteAhead;
use crate::files::{engine, unfinished, vacancy};
use crate::health::{Counters, Events, Monitor, Sources};
use crate::keyspaces::checks::Hasher;
use crate::keyspaces::keyspace::{NodeContext, Opened};
use crate::keyspaces::quota::SharedDirectory;
use crate::keyspaces::reconciler::{self, Hosted, other_groups};
use crate::membership::bootstrap::GroupBootstrap;
use crate::membership::calls::NodeCalls;
use crate::membership::peers::{PeerBook, known_members};
use crate::membership::roster::{Roster, check_members};
use crate::net::Network;
use crate::recovery::{recover, repair};
use crate::sharding::Opening;
use crate::startup::config::{
    DATA_GROUP, LOG_BYTES, NodeConfig, Observers, election_ticks, liveness, log_budget, log_options,
};
use crate::startup::pacer::{Pacer, SNAPSHOT_MADE_BYTES_PER_SECOND};
use crate::startup::running::Running;
use crate::upkeep::Upkeep;
use crate::upkeep::schedules::Schedules;
use flotilla_engine::Engine;
use flotilla_engine::lsm::{FlushObserver, LsmOptions};
use flotilla_keyspace::key_readers::KeyReaders;
use flotilla_keyspace::mvcc::{self, KvStateMachine, RangeCache, Retention, Survey};
use flotilla_keyspace::upkeep::AutoCompaction;
use flotilla_keyspace::{MAP_GROUP, is_range};
use flotilla_proto::command::KeyspaceKind;

/// What an earlier attempt of this start has found.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Attempt {
    First,
    /// This one corrects damaged pages.
    AfterDamage,
    /// This one releases the reserved space.
    AfterFullDisk,
}

impl Node {
    /// Brings a data directory up. `on_failure` is called once when the node cannot go on; `observers` see how long its disk takes.
    pub fn start(
        config: &NodeConfig,
        on_failure: Box<dyn FnOnce(&str) + Send>,
        observers: Observers,
    ) -> Result<Self, NodeError> {
        let on_failure = Arc::new(Mutex::new(Some(on_failure)));
        let attempt = |attempt| {
            let on_failure = Arc::clone(&on_failure);
            let report = move |cause: &str| {
                if let Some(report) = on_failure.lock().ok().and_then(|mut once| once.take()) {
                    report(cause);
                }
            };
            Self::start_once(config, attempt, Box::new(report), observers.clone())
        };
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

    fn start_once(
        config: &NodeConfig,
        attempt: Attempt,
        on_failure: Box<dyn FnOnce(&str) + Send>,
        observers: Observers,
    ) -> Result<Self, NodeError> {
        let counters = Arc::<Counters>::default();
        let observers = observed(observers, &counters);
        let start = Start::lock_directory(config, attempt, observers.sync)?;
        let log = start.open_log()?;
        let snapshots = start.compare_snapshots(&log)?;
        let engine = start.open_engine(&log, &snapshots, FlushObserver(Some(observers.flush)))?;
        if attempt == Attempt::AfterDamage || engine.damage().is_some() {
            engine.correct_pages();
        }
        if config.compresses {
            engine.compress_tables();
        }
        let survey = Survey::of(engine.as_ref())?;
        let log = start.reach_engine(log, &survey)?;
        if !config.in_memory {
            pin_contents(&start.disk, &start.config.data_dir)?;
        }
        start.run_groups(snapshots, engine, log, counters, on_failure)
    }
}

/// A start that has locked its data directory. It outlives the log and the engine, so a failed start unlocks the directory last.
struct Start {
    config: NodeConfig,
    retention: Retention,
    for_log: LogOptions,
    identity: Identity,
    peers: Arc<PeerBook>,
    lock: Box<dyn VfsLock>,
    vfs: SharedVfs,
    /// The same without `write_ahead`.
    log_vfs: SharedVfs,
    write_ahead: WriteAhead,
    /// Pinned to the directory.
    disk: RealFs,
}

impl Start {
    /// Phase 1: locks the directory, and reads or creates its identity.
    fn lock_directory(
        config: &NodeConfig,
        attempt: Attempt,
        observe_sync: SyncObserver,
    ) -> Result<Self, NodeError> {
        let custom = config.disk.as_ref().filter(|_| !config.read_only);
        let custom = custom.map(|disk| disk(Arc::clone(&observe_sync)));
        let in_memory = config
            .in_memory
            .then(|| Arc::new(Overlay::without_disk()) as SharedVfs);
        let custom = in_memory.or(custom);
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
        let dir = vfs.absolute(given).map_err(not_found)?;
        vacancy::create(&vfs, &dir)?;
        let dir = &match vfs.canonical(&dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => dir,
            resolved => resolved.map_err(not_found)?,
        };
        match disk.pinned(dir) {
            _ if config.in_memory => {}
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
        if let Some(finished) = recover::finish(&vfs, dir)? {
            warn!(
                from = format!("{:x}", finished.from),
                to = format!("{:x}", finished.to),
                "finished an interrupted recovery: this member is the only member of a new cluster"
            );
        }
        if config.is_alone() && known_members(&vfs, dir)? > 1 {
            return Err(NodeError::NotAlone { dir: dir.clone() });
        }
        let retention = config
            .history
            .map_or(Ok(Retention::All), |wish| wish.settle(&vfs, dir))?;
        let write_ahead = WriteAhead::new(config.deferred_syncs().is_some());
        let (log_vfs, vfs) = (Arc::clone(&vfs), write_ahead.wrap(vfs));
        let config = NodeConfig {
            data_dir: dir.clone(),
            ..config.clone()
        };
        let (identity, peers) = identify(&vfs, &config)?;
        vacancy::finish_forming(&vfs, dir)?;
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
        let mut for_log = log_options(&config, identity.store, config.shares().log);
        if config.is_alone() {
            // Twice what a closed log keeps for a start on a full disk.
            for_log.segment_bytes_min = 512 << 10;
        }
        Ok(Self {
            for_log,
            config,
            retention,
            identity,
            peers,
            lock,
            vfs,
            log_vfs,
            write_ahead,
            disk,
        })
    }

    fn disks(&self) -> Disks {
        Disks {
            vfs: Arc::clone(&self.vfs),
            engine: match self.config.in_memory {
                true => Arc::clone(&self.log_vfs),
                false => Arc::new(self.disk.clone()),
            },
            write_ahead: self.write_ahead.clone(),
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
        let for_engine = LsmOptions {
            observe_flush,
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
            false => Opening::check_log(log),
        }
    }

    /// Phase 5: joins the log and the state machines, and starts the host.
    ///
    /// An error drops the parameters from last to first: log, engine, snapshots, and then the lock.
    fn run_groups(
        self,
        snapshots: SnapshotStore,
        engine: Arc<dyn Engine>,
        log: Log,
        counters: Arc<Counters>,
        on_failure: Box<dyn FnOnce(&str) + Send>,
    ) -> Result<Node, NodeError> {
        let (config, dir) = (&self.config, &self.config.data_dir);
        let (vfs, peers, mut identity) = (&self.vfs, &self.peers, self.identity.clone());
        let events = Arc::new(Events::open(vfs, dir));
        let tasks: Arc<dyn Tasks> = Arc::new(TaskThread::default());
        let context = Arc::new(self.context(&snapshots, &engine, &log, &events, &tasks)?);
        // Later, ranges are opened beside the thread that writes.
        Opening::convert(&context)?;
        let Opened {
            keyspace,
            group,
            cuts,
        } = self.open_default(&context)?;
        let (for_others, others_received) = mpsc::channel();
        let ranges = Opening::new(
            &context,
            &keyspace.store,
            peers,
            &counters,
            Box::new(for_others.clone()),
        );
        let mut ranges = ranges.map_err(no_thread(dir))?;
        let (mut groups, mut others) = (vec![group], Vec::new());
        for (group, beginning) in other_groups(&log, &keyspace.store) {
            if !reconciler::belongs(identity.member, group) {
                continue;
            }
            if is_range(group) {
                context.directory.share_with_ranges();
                groups.push(ranges.open(group, beginning)?);
                continue;
            }
            let opened = context.open_noted(peers, group, beginning, None)?;
            groups.push(opened.group);
            others.push((opened.keyspace, opened.cuts));
        }
        let network = Network::new(config);
        let changed = [network.changed(), context.upkeep.changed(DATA_GROUP)];
        let to_others = for_others.clone();
        keyspace.store.on_members_changed(Box::new(move || {
            changed.iter().for_each(|changed| changed());
            // A node that stops follows nobody.
            let _ = to_others.send(reconciler::Event::Changed);
        }));
        // Nothing can refuse the start for what is on disk any more: a refused one does not count as a run.
        identity.boot = context.boot;
        identity.write(vfs.as_ref(), dir)?;
        if let Some(wish) = config.history {
            wish.note(vfs, dir, self.retention)?;
        }
        let for_host = HostOptions {
            snapshot_entries: config.snapshot_entries,
            ..HostOptions::default()
        };
        let to_hand_over = for_others.clone();
        // A node that stops leads nothing.
        let hand_over =
            Box::new(move |to| drop(to_hand_over.send(reconciler::Event::HandOver(to))));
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
                self.configure_host(core, handle, &context, &calls, &pacer);
            },
            on_failure,
        )
        .map_err(|error| NodeError::io("cannot start the host thread for", dir, error))?;
        let handle = host.handle();
        events.note(
            "start",
            format!("started version {}", env!("CARGO_PKG_VERSION")),
        );
        let sharding = ranges.start(&handle, Duration::from_millis(config.election_ms));
        events.backups.list_ranged_by(sharding.names());
        calls.serve(sharding.clone());
        // From here on whatever fails ends what runs.
        let running = Running {
            peers: Arc::clone(peers),
            host: Some(host),
            log: log.clone(),
            engine: Arc::clone(&engine),
            store: Arc::clone(&keyspace.store),
            context: Arc::clone(&context),
            hosted: Hosted::default(),
            sharding,
            pacer,
            network,
            publisher: None,
            reconciler: None,
            keeper: None,
            tracked: self.tracked(),
            events: Arc::clone(&events),
        };
        if let Some(interval) = config.deferred_syncs() {
            self.write_ahead.follow(&log);
            // The range directory reserves timestamps, which must never be used twice.
            log.defer_syncs(interval, MAP_GROUP)?;
        }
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
            sharding: running.sharding.clone(),
            peers: Arc::clone(peers),
        };
        Ok(Node {
            monitor: Arc::new(Monitor::new(sources, counters, Arc::clone(&events))),
            events,
            identity,
            handle,
            keyspace,
            engine,
            log,
            snapshots,
            peers: self.peers,
            config: self.config,
            running,
            context,
            calls,
            others: (for_others, Some(others_received)),
            _lock: self.lock,
        })
    }

    /// Opens the default keyspace, and checks that its members include this one.
    fn open_default(&self, context: &NodeContext) -> Result<Opened, NodeError> {
        let (peers, identity, dir) = (&self.peers, &self.identity, &self.config.data_dir);
        let beginning = GroupBootstrap {
            // The same on every member that began with the cluster, down to the id of its creation.
            creation: peers.creation().unwrap_or(identity.cluster),
            first: peers.first(),
            kind: KeyspaceKind::Etcd,
        };
        let opened = context.open(DATA_GROUP, KeyspaceKind::Etcd, Some(beginning))?;
        let roster = Roster::of(&opened.keyspace.store, peers);
        check_members(&roster, peers, identity.member, dir)?;
        if self.config.is_alone() && !peers.is_ahead_of(roster.table.index) && roster.has_others() {
            return Err(NodeError::NotAlone { dir: dir.clone() });
        }
        Ok(opened)
    }

    /// The file system, if it tracks the node's files.
    fn tracked(&self) -> Option<RealFs> {
        self.config.writes_real_files().then(|| self.disk.clone())
    }

    /// Connects the host to the node's other parts, before its first turn.
    fn configure_host(
        &self,
        core: &mut HostCore<KvStateMachine>,
        handle: &HostHandle<KvStateMachine>,
        context: &NodeContext,
        calls: &Arc<NodeCalls>,
        pacer: &Arc<Pacer>,
    ) {
        let (config, engine) = (&self.config, &context.engine);
        core.forward(Forwarding {
            outcomes: Arc::clone(&context.outcomes),
            stamp: mvcc::stamp,
            calls: Arc::<NodeCalls>::clone(calls),
            limits: ForwardLimits::new(election_ticks(config)),
        });
        if let Some(disk) = self.tracked() {
            let (log, engine) = (context.log.clone(), Arc::clone(engine));
            core.probe_with(Box::new(move || {
                engine.watch_space(log.is_blocked_by_disk());
                check_attached(&disk)
            }));
        }
        context.large.wake(handle);
        context.large_of_ranges.wake(handle);
        core.watch_stores(liveness(config, self.identity.store, context.boot));
        let on_same_disk = Arc::clone(engine);
        core.share_disk(Box::new(move || on_same_disk.out_of_space()));
        core.take_on_full_disk(mvcc::passes_full_disk);
        let (directory, quota) = (context.directory.clone(), config.upkeep.quota_bytes);
        let (is_embedded, members) = (self.config.is_embedded(), Arc::clone(&self.peers));
        core.limit_log(Box::new(move || {
            match is_embedded && members.ids().len() <= 1 {
                true => log_budget(directory.data_bytes(), quota),
                false => LOG_BYTES,
            }
        }));
        let pacer = Arc::clone(pacer);
        let pace: Option<Pace> = Some(Arc::new(move |bytes| pacer.pass(bytes)));
        core.keep_snapshots(SnapshotSetup {
            store: context.snapshots.clone(),
            tasks: Arc::clone(&context.tasks),
            pace,
        });
    }

    /// Starts the threads that all keyspaces share.
    fn context(
        &self,
        snapshots: &SnapshotStore,
        engine: &Arc<dyn Engine>,
        log: &Log,
        events: &Arc<Events>,
        tasks: &Arc<dyn Tasks>,
    ) -> Result<NodeContext, NodeError> {
        let (config, dir) = (&self.config, &self.config.data_dir);
        let (vfs, identity, memory) = (&self.vfs, &self.identity, config.shares());
        // The number of the run that begins.
        let boot = identity.boot + 1;
        let schedules = Schedules::read(vfs, dir);
        let stored = match config.history {
            Some(_) => Some(self.retention),
            None => history::of_server(vfs.as_ref(), dir),
        };
        Ok(NodeContext {
            retention: match (config.history, config.upkeep.auto_compaction) {
                (Some(_), _) => stored,
                (None, AutoCompaction::Bounded(bound)) => stored.or(Some(history::within(bound))),
                (None, _) => None,
            },
            schedules: schedules.lines.clone(),
            memory,
            is_read_only: config.read_only,
            is_embedded: config.is_embedded() && !config.frozen,
            is_frozen: config.read_only || config.frozen,
            unfinished: unfinished::read(vfs.as_ref(), dir)?,
            saved_retention: stored.unwrap_or(Retention::All),
            vfs: SharedVfs::clone(vfs),
            ranges: Arc::new(RangeCache::new(memory.ranges as usize)),
            config: config.clone(),
            member: identity.member,
            boot,
            engine: Arc::clone(engine),
            directory: SharedDirectory::new(Arc::clone(engine), vfs, dir),
            log: log.clone(),
            snapshots: snapshots.clone(),
            tasks: Arc::clone(tasks),
            large: Arc::default(),
            large_of_ranges: Arc::default(),
            space: Arc::default(),
            event_budget: memory.event_budget(),
            outcomes: Arc::new(Outcomes::new(identity.member, boot)),
            gets: Arc::new(KeyReaders::start("flotilla-get").map_err(no_thread(dir))?),
            ahead: Arc::new(KeyReaders::start("flotilla-ahead").map_err(no_thread(dir))?),
            upkeep: Arc::new(Upkeep::start(schedules).map_err(no_thread(dir))?),
            hasher: Arc::new(Hasher::new().map_err(no_thread(dir))?),
            events: Arc::clone(events),
        })
    }
}

fn no_thread(dir: &Path) -> impl FnOnce(io::Error) -> NodeError {
    move |error| NodeError::io("cannot start the maintenance threads for", dir, error)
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
