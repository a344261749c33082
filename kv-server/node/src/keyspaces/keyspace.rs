//! One keyspace on this member: the state machine of its group, who hears of what it applies, and what looks after it.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use flotilla_keyspace::LocalState;
use flotilla_keyspace::auth::TokenTable;
use flotilla_keyspace::key_readers::KeyReaders;
use flotilla_keyspace::lease::{LeaseCalls, StateReports};
use flotilla_keyspace::mvcc::{CommandOutput, KvStateMachine, Store};
use flotilla_keyspace::upkeep::StateChecks;
use flotilla_local::config::{CATCH_UP_ENTRIES, LOG_BYTES};
use flotilla_local::error::NodeError;
use flotilla_local::membership::bootstrap::GroupBootstrap;
use flotilla_local::membership::peers::PeerBook;
use flotilla_local::{DataDir, Undriven};
use flotilla_proto::backup::Unfinished;
use flotilla_proto::command::KeyspaceKind;
use multiraft::HostHandle;
use multiraft::forward::Outcomes;
use raft_log::{GroupId, NodeId};
use raft_node::driver::{Group, GroupConfig};

use crate::keyspaces::checks::{self, Cuts, Hasher, Reporter, Reports};
use crate::keyspaces::large::LargeCommands;
use crate::keyspaces::replica::GroupReplica;
use crate::keyspaces::view::NodeView;
use crate::startup::config::{NodeConfig, core_config};
use crate::upkeep::{self, Upkeep};

/// The parts of a keyspace for front ends. Cheap to clone.
#[derive(Clone)]
pub struct Keyspace {
    /// Those that a lone database has too.
    pub local: flotilla_local::Keyspace,
    /// The threads that read keys for clients.
    pub readers: Arc<KeyReaders>,
    /// The tokens that this member knows.
    pub tokens: Arc<TokenTable>,
    reports: Arc<Reports>,
}

impl Deref for Keyspace {
    type Target = flotilla_local::Keyspace;

    fn deref(&self) -> &Self::Target {
        &self.local
    }
}

/// The parts that all keyspaces of a member share, beside those of its data directory.
pub(crate) struct NodeContext {
    pub(crate) dir: Arc<DataDir>,
    pub(crate) config: NodeConfig,
    /// The number of this run.
    pub(crate) boot: u64,
    /// The directory was restored from this moment, without its ranged keyspaces.
    pub(crate) unfinished: Option<Unfinished>,
    /// The compaction schedules of the last run.
    pub(crate) schedules: BTreeMap<GroupId, String>,
    pub(crate) large: Arc<LargeCommands>,
    pub(crate) large_of_ranges: Arc<LargeCommands>,
    pub(crate) outcomes: Arc<Outcomes<CommandOutput>>,
    /// The threads that read keys for clients.
    pub(crate) gets: Arc<KeyReaders>,
    /// The threads that look after all keyspaces.
    pub(crate) upkeep: Arc<Upkeep>,
    pub(crate) hasher: Arc<Hasher>,
}

impl Deref for NodeContext {
    type Target = DataDir;

    fn deref(&self) -> &DataDir {
        &self.dir
    }
}

/// A keyspace whose group does not run yet.
pub(crate) struct Opened {
    pub(crate) keyspace: Keyspace,
    pub(crate) group: Group<KvStateMachine>,
    pub(crate) cuts: Arc<Cuts>,
}

impl NodeContext {
    /// Joins the state machine of a keyspace to its Raft group.
    pub(crate) fn join(&self, (mut machine, local): Undriven) -> Result<Opened, NodeError> {
        let group = local.group;
        machine.count_bytes()?;
        if local.kind == KeyspaceKind::Etcd && self.retention.is_none() && !self.is_frozen() {
            machine.compact_on_schedule(
                self.config.upkeep.auto_compaction,
                self.schedules.get(&group).map(String::as_str),
                self.upkeep.save_schedule(group),
            );
        }
        let mut machine = KvStateMachine::Linear(Box::new(machine));
        machine.run_large_on(self.large.clone());
        machine.report_forwarded(Arc::clone(&self.outcomes));
        let tokens = Arc::<TokenTable>::default();
        tokens.begin_after(self.log.group(group).map_or(0, |info| info.last_index.0));
        machine.tell_tokens(tokens.clone());
        let cuts = Arc::new(Cuts::new(Arc::clone(&self.hasher)));
        machine.check_state(cuts.clone());
        let config = GroupConfig {
            core: core_config(&self.config, group, self.member, self.boot)?,
            catch_up_entries: CATCH_UP_ENTRIES,
        };
        let reports = StateChecks::new(self.config.upkeep.check_interval, Duration::ZERO);
        let mut group = Group::open(group, config, self.log.clone(), machine)?;
        group.keep_log_to(LOG_BYTES);
        let (readers, reports) = (Arc::clone(&self.gets), Arc::new(Reports::new(reports)));
        let keyspace = Keyspace {
            local,
            readers,
            tokens,
            reports,
        };
        Ok(Opened {
            keyspace,
            group,
            cuts,
        })
    }

    /// Opens a keyspace beside the default one: with what its group begins is noted before its log begins. `host` is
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
        self.join(self.open_keyspace(group, kind, beginning)?)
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
        if self.is_frozen() {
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
