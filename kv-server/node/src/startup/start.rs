//! Starts a node on a data directory that `flotilla_local` has opened: its Raft groups, their host, and the threads around it.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use crate::recovery::unfinished;
use flotilla_keyspace::is_range;
use flotilla_keyspace::key_readers::KeyReaders;
use flotilla_keyspace::mvcc::{self, KvStateMachine};
use flotilla_local::config::{DATA_GROUP, LOG_BYTES, Observers};
use flotilla_local::error::NodeError;
use flotilla_local::files::identity::Identity;
use flotilla_local::files::owner::Member;
use flotilla_local::health::Monitor;
use flotilla_local::membership::initial::InitialState;
use flotilla_local::membership::peers::PeerBook;
use flotilla_local::{DataDir, Local, Undriven};
use multiraft::forward::{ForwardLimits, Forwarding, Outcomes};
use multiraft::{Host, HostCore, HostHandle, HostOptions, Pace, SnapshotSetup};
use raft_log::GroupId;
use raft_log::vfs::SharedVfs;
use tracing::warn;

use crate::Node;
use crate::health::{Known, Sources};
use crate::keyspaces::checks::Hasher;
use crate::keyspaces::keyspace::{NodeContext, Opened};
use crate::keyspaces::reconciler::{self, Hosted, other_groups};
use crate::membership::calls::NodeCalls;
use crate::net::{self, Network};
use crate::recovery::recover;
use crate::sharding::Opening;
use crate::startup::config::{NodeConfig, election_ticks, liveness};
use crate::startup::pacer::{Pacer, SNAPSHOT_MADE_BYTES_PER_SECOND};
use crate::startup::running::Running;
use crate::upkeep::Upkeep;
use crate::upkeep::schedules::Schedules;

impl Node {
    /// Brings a data directory up. `on_failure` is called once when the node cannot go on; `observers` see how long its disk takes.
    pub fn start(
        config: &NodeConfig,
        on_failure: Box<dyn FnOnce(&str) + Send>,
        observers: Observers,
    ) -> Result<Self, NodeError> {
        let mut config = config.clone();
        config.alone |= cfg!(not(feature = "net"));
        let on_failure = Arc::new(Mutex::new(Some(on_failure)));
        DataDir::open(&config, Some(&config), &observers, &|dir| {
            let on_failure = Arc::clone(&on_failure);
            let report = move |cause: &str| {
                if let Some(report) = on_failure.lock().ok().and_then(|mut once| once.take()) {
                    report(cause);
                }
            };
            let config = NodeConfig {
                local: dir.config.clone(),
                ..config.clone()
            };
            let boot = dir.next_boot();
            let context = NodeContext::new(dir, config, boot)?;
            // Later, ranges are opened beside the thread that writes.
            Opening::convert(&context)?;
            let node = run_groups(context, BTreeMap::new(), Box::new(report))?;
            node.context.events.note_start();
            node.context.events.write();
            Ok(node)
        })
    }

    /// Moves the keyspaces of a lone database into a host. `local` forwards its commands from then on, and this node closes the directory.
    ///
    /// # Errors
    /// `local` still runs if the new run could not be recorded. After any later error it has failed.
    pub fn take_over(
        local: &Local,
        on_failure: Box<dyn FnOnce(&str) + Send>,
    ) -> Result<Self, NodeError> {
        let (dir, boot) = (local.dir(), local.dir().next_boot());
        dir.record_boot(boot)
            .or_else(|error| match error.is_full_disk() {
                // This releases the engine's reserve.
                true => dir
                    .engine
                    .room_for_deletes()
                    .map_or(Err(error), |_| dir.record_boot(boot)),
                false => Err(error),
            })?;
        let context = NodeContext::new(Arc::clone(dir), dir.config.clone().into(), boot)?;
        let keyspaces = local.release()?;
        let start = || {
            let node = run_groups(context, keyspaces, on_failure)?;
            for group in node.handle.groups() {
                node.wait_for_group(group, &mut || false)?;
            }
            Ok::<_, NodeError>(node)
        };
        let node = start().inspect_err(|error| local.fail(&error.to_string()))?;
        let handle = node.handle.clone();
        local.forward_to(Box::new(move |group, payload, reply| {
            handle.propose(group, payload, reply)
        }));
        Ok(node)
    }
}

impl Member for NodeConfig {
    fn finish_recovery(&self, vfs: &SharedVfs, dir: &Path) -> Result<(), NodeError> {
        if let Some(finished) = recover::finish(vfs, dir)? {
            warn!(
                from = format!("{:x}", finished.from),
                to = format!("{:x}", finished.to),
                "finished an interrupted recovery: this member is the only member of a new cluster"
            );
        }
        Ok(())
    }

    fn has_join_url(&self) -> bool {
        self.join.is_some()
    }

    fn join(
        &self,
        vfs: &SharedVfs,
        config: &flotilla_local::config::Config,
    ) -> Option<Result<(Identity, PeerBook), NodeError>> {
        let joins = self.has_join_url() || self.initial_state == InitialState::Existing;
        let resolved = || Self {
            local: config.clone(),
            ..self.clone()
        };
        joins.then(|| net::join(vfs, &resolved()))
    }
}

impl NodeContext {
    /// Starts the threads that all keyspaces share.
    pub(crate) fn new(
        dir: Arc<DataDir>,
        config: NodeConfig,
        boot: u64,
    ) -> Result<Arc<Self>, NodeError> {
        let (vfs, path) = (&dir.vfs, &dir.config.data_dir);
        let schedules = Schedules::read(vfs, path);
        Ok(Arc::new(Self {
            schedules: schedules.lines.clone(),
            unfinished: unfinished::read(vfs.as_ref(), path)?,
            large: Arc::default(),
            large_of_ranges: Arc::default(),
            outcomes: Arc::new(Outcomes::new(dir.member, boot)),
            gets: Arc::new(KeyReaders::start("flotilla-get").map_err(no_thread(path))?),
            upkeep: Arc::new(Upkeep::start(schedules).map_err(no_thread(path))?),
            hasher: Arc::new(Hasher::new().map_err(no_thread(path))?),
            dir,
            config,
            boot,
        }))
    }
}

/// Joins the log and the state machines, and starts the host. It opens the keyspaces that are not in `handed`.
fn run_groups(
    context: Arc<NodeContext>,
    mut handed: BTreeMap<GroupId, Undriven>,
    on_failure: Box<dyn FnOnce(&str) + Send>,
) -> Result<Node, NodeError> {
    let (config, dir) = (&context.config, &context.config.data_dir);
    let DataDir {
        peers,
        log,
        engine,
        events,
        counters,
        ..
    } = &*context.dir;
    let identity = Identity {
        boot: context.boot,
        ..context.identity.clone()
    };
    let default = handed
        .remove(&DATA_GROUP)
        .map_or_else(|| context.open_default(), Ok);
    let Opened {
        keyspace,
        group,
        cuts,
    } = context.join(default?)?;
    let (for_others, others_received) = mpsc::channel();
    let ranges = Opening::new(
        &context,
        &keyspace.store,
        peers,
        counters,
        Box::new(for_others.clone()),
    );
    let mut ranges = ranges.map_err(no_thread(dir))?;
    let (mut groups, mut others) = (vec![group], Vec::new());
    for (group, beginning) in other_groups(log, &keyspace.store) {
        if !reconciler::belongs(identity.member, group) {
            continue;
        }
        if is_range(group) {
            context.directory.share_with_ranges();
            groups.push(ranges.open(group, beginning)?);
            continue;
        }
        let opened = match handed.remove(&group) {
            Some(undriven) => context.join(undriven)?,
            None => context.open_noted(peers, group, beginning, None)?,
        };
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
    context.record_boot(context.boot)?;
    let for_host = HostOptions {
        snapshot_entries: config.snapshot_entries,
        ..HostOptions::default()
    };
    let to_hand_over = for_others.clone();
    // A node that stops leads nothing.
    let hand_over = Box::new(move |to| drop(to_hand_over.send(reconciler::Event::HandOver(to))));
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
            configure_host(core, handle, &context, &calls, &pacer);
        },
        on_failure,
    )
    .map_err(|error| NodeError::io("cannot start the host thread for", dir, error))?;
    let handle = host.handle();

    let sharding = ranges.start(&handle, Duration::from_millis(config.election_ms));
    events.backups().list_ranged_by(sharding.names());
    calls.serve(sharding.clone());
    // From here on whatever fails ends what runs.
    let running = Running {
        host: Some(host),
        store: Arc::clone(&keyspace.store),
        context: Arc::clone(&context),
        hosted: Hosted::default(),
        sharding,
        pacer,
        network,
        publisher: None,
        reconciler: None,
        keeper: None,
    };
    context.defer_syncs()?;
    context.look_after(&keyspace, &cuts, &handle);
    for (one, cuts) in others {
        context.look_after(&one, &cuts, &handle);
        running.hosted.insert(one);
    }
    let sources = Sources {
        context: Arc::clone(&context),
        handle: handle.clone(),
        keyspace: keyspace.clone(),
        hosted: running.hosted.clone(),
        sharding: running.sharding.clone(),
        peers: Arc::clone(peers),
    };
    let known = Arc::new(Known::new(sources));
    let monitor = Monitor::new(
        Arc::clone(&context.dir),
        Arc::clone(&keyspace.store),
        known.clone(),
    );
    Ok(Node {
        monitor: Arc::new(monitor),
        known,
        identity,
        handle,
        keyspace,
        engine: Arc::clone(engine),
        log: log.clone(),
        snapshots: context.snapshots.clone(),
        peers: Arc::clone(peers),
        config: config.clone(),
        running,
        context,
        calls,
        others: (for_others, Some(others_received)),
    })
}

/// Connects the host to the node's other parts, before its first turn.
fn configure_host(
    core: &mut HostCore<KvStateMachine>,
    handle: &HostHandle<KvStateMachine>,
    context: &Arc<NodeContext>,
    calls: &Arc<NodeCalls>,
    pacer: &Arc<Pacer>,
) {
    let (config, engine) = (&context.config, &context.engine);
    core.forward(Forwarding {
        outcomes: Arc::clone(&context.outcomes),
        stamp: mvcc::stamp,
        calls: Arc::<NodeCalls>::clone(calls),
        limits: ForwardLimits::new(election_ticks(config)),
    });
    let dir = Arc::clone(&context.dir);
    core.probe_with(Box::new(move || dir.probe()));
    context.large.wake(handle);
    context.large_of_ranges.wake(handle);
    core.watch_stores(liveness(config, context.identity.store, context.boot));
    let on_same_disk = Arc::clone(engine);
    core.share_disk(Box::new(move || on_same_disk.out_of_space()));
    core.take_on_full_disk(mvcc::passes_full_disk);
    let dir = Arc::clone(&context.dir);
    core.limit_log(Box::new(move || {
        match dir.config.is_embedded() && dir.peers.ids().len() <= 1 {
            true => dir.log_budget(),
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

fn no_thread(dir: &Path) -> impl FnOnce(io::Error) -> NodeError {
    move |error| NodeError::io("cannot start the maintenance threads for", dir, error)
}
