//! One keyspace on this member: the state machine of its group, who hears of what it applies, and what looks after it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use multiraft::forward::Outcomes;
use multiraft::{HostHandle, Tasks, restore};
use raft_log::snapshot::SnapshotStore;
use raft_log::vfs::SharedVfs;
use raft_log::{GroupId, Log, NodeId};
use raft_node::driver::{Group, GroupConfig, bootstrap};
use tracing::info;

use crate::error::NodeError;
use crate::health::Events;
use crate::keyspaces::checks::{self, Cuts, Hasher, Reporter, Reports};
use crate::keyspaces::large::LargeCommands;
use crate::keyspaces::quota::{Quota, SharedDirectory};
use crate::keyspaces::replica::GroupReplica;
use crate::keyspaces::view::NodeView;
use crate::membership::bootstrap::GroupBootstrap;
use crate::membership::peers::PeerBook;
use crate::startup::config::{CATCH_UP_ENTRIES, LOG_BYTES, NodeConfig, core_config};
use crate::upkeep::{self, Upkeep};
use flotilla_engine::Engine;
use flotilla_keyspace::LocalState;
use flotilla_keyspace::auth::TokenTable;
use flotilla_keyspace::key_readers::KeyReaders;
use flotilla_keyspace::lease::{LeaseCalls, Lessor, StateReports};
use flotilla_keyspace::mvcc::{
    CommandOutput, KvOptions, KvStateMachine, RangeCache, Retention, Sinks, SpaceClaims, Store,
};
use flotilla_keyspace::replay::Nobody;
use flotilla_keyspace::upkeep::AutoCompaction;
use flotilla_keyspace::upkeep::StateChecks;
use flotilla_keyspace::watch::{EventBudget, WatchHub};
use flotilla_proto::backup::Unfinished;
use flotilla_proto::command::KeyspaceKind;

/// The parts of a keyspace for front ends. Cheap to clone.
#[derive(Clone)]
pub struct Keyspace {
    /// Its group.
    pub group: GroupId,
    /// Its kind.
    pub kind: KeyspaceKind,
    /// The read side of its state.
    pub store: Arc<Store>,
    /// Watches.
    pub hub: Arc<WatchHub>,
    /// Lease deadlines.
    pub lessor: Arc<Lessor>,
    /// The threads that read keys for clients.
    pub readers: Arc<KeyReaders>,
    /// The tokens that this member knows.
    pub tokens: Arc<TokenTable>,
    reports: Arc<Reports>,
    quota: Arc<Quota>,
    /// When its lessor noted the remaining times of the leases.
    pub(crate) opened: Instant,
}

/// The parts that all keyspaces of a member share.
pub(crate) struct NodeContext {
    pub(crate) config: NodeConfig,
    pub(crate) member: NodeId,
    /// The number of this run.
    pub(crate) boot: u64,
    pub(crate) memory: crate::startup::shares::Shares,
    pub(crate) is_read_only: bool,
    /// A program writes to the directory, and has started without peers.
    pub(crate) is_embedded: bool,
    /// The member changes no keyspace by itself.
    pub(crate) is_frozen: bool,
    /// The directory was restored from this moment, without its ranged keyspaces.
    pub(crate) unfinished: Option<Unfinished>,
    /// The limit on history that a program has asked for. It replaces the server's schedule.
    pub(crate) retention: Option<Retention>,
    /// The limit on history that backups carry.
    pub(crate) saved_retention: Retention,
    /// The compaction schedules of the last run.
    pub(crate) schedules: BTreeMap<GroupId, String>,
    pub(crate) vfs: SharedVfs,
    /// Keys of all keyspaces that ranges find in memory.
    pub(crate) ranges: Arc<RangeCache>,
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) directory: SharedDirectory,
    pub(crate) log: Log,
    pub(crate) snapshots: SnapshotStore,
    pub(crate) tasks: Arc<dyn Tasks>,
    pub(crate) large: Arc<LargeCommands>,
    pub(crate) large_of_ranges: Arc<LargeCommands>,
    pub(crate) space: Arc<SpaceClaims>,
    pub(crate) event_budget: Arc<EventBudget>,
    pub(crate) outcomes: Arc<Outcomes<CommandOutput>>,
    /// The threads that read keys for clients.
    pub(crate) gets: Arc<KeyReaders>,
    /// The threads that read them for the state machines.
    pub(crate) ahead: Arc<KeyReaders>,
    /// The threads that look after all keyspaces.
    pub(crate) upkeep: Arc<Upkeep>,
    pub(crate) hasher: Arc<Hasher>,
    pub(crate) events: Arc<Events>,
}

/// A keyspace whose group does not run yet.
pub(crate) struct Opened {
    pub(crate) keyspace: Keyspace,
    pub(crate) group: Group<KvStateMachine>,
    pub(crate) cuts: Arc<Cuts>,
}

impl NodeContext {
    /// Joins log and state machine of a group; one that is not in the log begins there, durably.
    pub(crate) fn open(
        &self,
        group: GroupId,
        kind: KeyspaceKind,
        beginning: Option<GroupBootstrap>,
    ) -> Result<Opened, NodeError> {
        let hub = Arc::new(self.memory.hub());
        let lessor = Arc::new(Lessor::new());
        let sinks = Sinks {
            events: hub.clone(),
            leases: match self.is_frozen {
                true => Arc::new(Nobody),
                false => lessor.clone(),
            },
        };
        let options = KvOptions {
            group,
            ranges: Arc::clone(&self.ranges),
            ..KvOptions::default()
        };
        let (mut machine, store) =
            KvStateMachine::open(kind, Arc::clone(&self.engine), options, sinks)?;
        if let Some(GroupBootstrap {
            creation, first, ..
        }) = beginning
        {
            bootstrap(&self.log, group, creation, &first)?;
        }
        machine.run_tasks_on(Arc::clone(&self.tasks));
        machine.run_large_on(self.large.clone());
        store.share_space(&self.space);
        store.limit_responses();
        store.save_retention(self.saved_retention);
        // A Consul keyspace keeps no history.
        if let Some(machine) = machine.linear().filter(|_| kind == KeyspaceKind::Etcd) {
            match self.retention {
                Some(retention) => {
                    store.retain(retention);
                    if let AutoCompaction::Bounded(_) = self.config.upkeep.auto_compaction {
                        machine.trim_backlog();
                    }
                }
                None if self.is_frozen => {}
                None => machine.compact_on_schedule(
                    self.config.upkeep.auto_compaction,
                    self.schedules.get(&group).map(String::as_str),
                    self.upkeep.save_schedule(group),
                ),
            }
        }
        hub.share(&self.event_budget);
        store.changes().share(&self.event_budget);
        if let Some(snapshot) = restore(&mut machine, &self.log, &self.snapshots, group)? {
            info!(%group, index = %snapshot.index, "restored the state from a snapshot");
        }
        machine.read_keys_with(Arc::clone(&self.ahead));
        machine.report_forwarded(Arc::clone(&self.outcomes));
        let tokens = Arc::<TokenTable>::default();
        let former = self.log.group(group).map_or(0, |info| info.last_index.0);
        tokens.begin_after(former);
        machine.tell_tokens(tokens.clone());
        let cuts = Arc::new(Cuts::new(Arc::clone(&self.hasher)));
        machine.check_state(cuts.clone());
        let config = GroupConfig {
            core: core_config(&self.config, group, self.member, self.boot)?,
            catch_up_entries: CATCH_UP_ENTRIES,
        };
        let reports = StateChecks::new(self.config.upkeep.check_interval, Duration::ZERO);
        let limit = self.config.upkeep.quota_bytes;
        let quota = Quota::new(
            Arc::clone(&store),
            self.directory.clone(),
            self.log.clone(),
            limit,
        );
        let mut joined = Group::open(group, config, self.log.clone(), machine)?;
        joined.keep_log_to(LOG_BYTES);
        lessor.start();
        Ok(Opened {
            group: joined,
            keyspace: Keyspace {
                group,
                kind,
                store,
                hub,
                lessor,
                readers: Arc::clone(&self.gets),
                tokens,
                reports: Arc::new(Reports::new(reports)),
                quota,
                opened: crate::support::clock::now(),
            },
            cuts,
        })
    }

    /// The same, of a keyspace beside the default one: with what its group begins is noted before its log begins. `host` is
    /// present if it runs already.
    pub(crate) fn open_noted(
        &self,
        peers: &PeerBook,
        group: GroupId,
        beginning: Option<GroupBootstrap>,
        host: Option<&HostHandle<KvStateMachine>>,
    ) -> Result<Opened, NodeError> {
        if let Some(beginning) = &beginning {
            peers.note_groups([(group, Some(beginning.clone()))])?;
        }
        // The state of the default keyspace, which knows the kinds too, may be older than the group's log.
        let noted = peers.beginning(group);
        if let Some(noted) = &noted {
            self.adopt_upload(group, noted, host)?;
        }
        let kind = noted.map_or(KeyspaceKind::Etcd, |noted| noted.kind);
        self.open(group, kind, beginning)
    }

    /// Looks after a keyspace from now on: its host runs.
    pub(crate) fn look_after(
        &self,
        keyspace: &Keyspace,
        cuts: &Cuts,
        handle: &HostHandle<KvStateMachine>,
    ) {
        let replica = keyspace.replica(handle);
        cuts.report_by(Reporter {
            member: self.member,
            replica: replica.clone(),
            reports: Arc::clone(&keyspace.reports),
        });
        if self.is_frozen {
            return;
        }
        let parts = upkeep::Parts {
            member: self.member,
            kind: keyspace.kind,
            replica,
            store: Arc::clone(&keyspace.store),
            engine: Arc::clone(&self.engine),
            quota: Arc::clone(&keyspace.quota),
            reports: Arc::clone(&keyspace.reports),
            lessor: Arc::clone(&keyspace.lessor),
        };
        self.upkeep.look_after(parts);
    }

    /// A keyspace for front ends. `members` is the store of the default one.
    pub(crate) fn view(
        &self,
        keyspace: &Keyspace,
        members: &Arc<Store>,
        peers: &Arc<PeerBook>,
    ) -> NodeView {
        let state = LocalState {
            store: Arc::clone(&keyspace.store),
            members: Arc::clone(members),
            lessor: Arc::clone(&keyspace.lessor),
            events: Arc::clone(&keyspace.hub),
        };
        NodeView::of(self, state, keyspace.group, peers, &keyspace.quota)
    }
}

impl Keyspace {
    /// Ends all waits for what changes.
    pub(crate) fn close_watches(&self) {
        self.hub.close();
        self.store.write_lock().close();
        self.store.request_upkeep();
        self.store.changes().close();
    }

    /// Proposals and reads.
    #[must_use]
    pub(crate) fn replica(&self, handle: &HostHandle<KvStateMachine>) -> GroupReplica {
        GroupReplica {
            handle: handle.clone(),
            group: self.group,
        }
    }

    /// Answers what members ask of the group's leader.
    pub(crate) fn lease_calls(
        &self,
        member: NodeId,
        handle: &HostHandle<KvStateMachine>,
    ) -> LeaseCalls<GroupReplica> {
        let answers = checks::Answers {
            member,
            reports: Arc::clone(&self.reports),
            replica: self.replica(handle),
            store: Arc::clone(&self.store),
        };
        let heard = Some(Arc::new(answers) as Arc<dyn StateReports>);
        let lessor = Arc::clone(&self.lessor);
        LeaseCalls::with_reports(self.group, self.replica(handle), lessor, heard)
    }
}
