//! This member and its cluster, as ranges see them.

use std::sync::Arc;
use std::time::Duration;

use multiraft::ranged::Timestamp;
use raft_log::{GroupId, NodeId};
use raft_node::driver::GroupConfig;
use tracing::warn;

use super::ages;
use crate::health::Counters;
use crate::health::backups::ranged_label;
use crate::keyspaces::keyspace::NodeContext;
use crate::keyspaces::requests::Requests;
use crate::ranged::{Beginning, Member, Store, UploadPace};
use crate::startup::config::core_config;
use flotilla_keyspace::key_readers::KeyReaders;
use flotilla_keyspace::mvcc::range::{FIRST_RANGE, RangeMachine};
use flotilla_keyspace::mvcc::{self, MAP_NAME};
use flotilla_local::config::{CATCH_UP_ENTRIES, DATA_GROUP};
use flotilla_local::error::NodeError;
use flotilla_local::membership::bootstrap::GroupBootstrap;
use flotilla_local::membership::levels::{Level, LevelError};
use flotilla_local::membership::peers::PeerBook;
use flotilla_local::membership::roster::Roster;
use flotilla_proto::command::KeyspaceKind;

pub(super) struct RangedMember {
    pub(super) context: Arc<NodeContext>,
    /// The default keyspace, which has the members, and in which the map is registered.
    pub(super) registry: Arc<mvcc::Store>,
    pub(super) peers: Arc<PeerBook>,
    pub(super) check_interval: Option<Duration>,
    pub(super) zone: Option<String>,
    pub(super) counters: Arc<Counters>,
    /// Sends fail only while the node stops.
    pub(super) events: Box<dyn Requests>,
}

impl Member for RangedMember {
    fn id(&self) -> NodeId {
        self.context.member
    }

    fn readers(&self) -> Arc<KeyReaders> {
        Arc::clone(&self.context.ahead)
    }

    fn place_large_entries(&self, machine: &mut RangeMachine) {
        machine.run_large_on(self.context.large_of_ranges.clone(), None);
    }

    fn space(&self) -> Arc<mvcc::SpaceClaims> {
        Arc::clone(&self.context.space)
    }

    fn upload_pace(&self) -> UploadPace {
        UploadPace {
            piece_keys: flotilla_sql_store::upload::UPLOAD_KEYS,
            fold_pause: Duration::ZERO,
            patience: Duration::from_secs(30),
        }
    }

    fn merge_page_rows(&self) -> usize {
        4_000
    }

    fn registry(&self) -> Option<GroupId> {
        Some(DATA_GROUP)
    }

    fn users(&self) -> Option<&mvcc::Store> {
        Some(&self.registry)
    }

    fn stores(&self) -> Vec<Store> {
        let roster = Roster::staying(&self.registry, &self.peers);
        if self.peers.is_ahead_of(roster.table.index) || !roster.leaving.is_empty() {
            return Vec::new();
        }
        let all = roster.members.iter();
        let started = all.filter(|member| member.votes || !member.name.is_empty());
        let store = |id, votes| Store { id, votes };
        started.map(|one| store(one.id, one.votes)).collect()
    }

    fn is_map_registered(&self) -> bool {
        self.registry.keyspaces().contains_key(MAP_NAME)
    }

    fn want_map(&self) {
        self.events.want_map();
    }

    fn note_level(&self, level: Level) -> Result<(), LevelError> {
        let roster = Roster::of(&self.registry, &self.peers);
        self.peers.settle_level(level, &roster, self.id())
    }

    fn has_level(&self, level: Level) -> bool {
        self.peers.level() >= level
    }

    fn sync_time(&self) -> Option<Duration> {
        self.counters.last_syncs.typical()
    }

    fn zone(&self) -> Option<&str> {
        self.zone.as_deref()
    }

    fn check_interval(&self) -> Option<Duration> {
        self.check_interval
    }

    fn group_config(&self, group: GroupId) -> Result<GroupConfig, NodeError> {
        let context = &self.context;
        Ok(GroupConfig {
            core: core_config(&context.config, group, context.member, context.boot)?,
            catch_up_entries: CATCH_UP_ENTRIES,
        })
    }

    fn note(&self, groups: &[(GroupId, Option<&Beginning>)]) -> Result<(), NodeError> {
        let line = |beginning: &Beginning| GroupBootstrap {
            creation: beginning.creation,
            first: beginning.first.clone(),
            kind: KeyspaceKind::Map,
        };
        let lines = groups.iter().map(|(group, how)| (*group, how.map(line)));
        // A crash or a full disk may have left the line of a range whose log is gone.
        let mut left: Vec<GroupId> = self.peers.lock().groups.keys().copied().collect();
        left.retain(|group| *group >= FIRST_RANGE && self.context.log.group(*group).is_none());
        let left = left.into_iter().map(|group| (group, None));
        Ok(self.peers.note_groups(left.chain(lines))?)
    }

    fn is_read_only(&self) -> bool {
        self.context.config.read_only
    }

    fn is_restored_in_part(&self) -> bool {
        self.context.unfinished.is_some()
    }

    fn is_corrupt(&self) -> bool {
        self.registry.is_corrupt(self.context.member.0)
    }

    fn backup_read(&self, keyspace: &str) {
        self.context.events.backup_read(&ranged_label(keyspace));
    }

    fn save_ages(&self, ages: &[(Duration, Timestamp)]) {
        if let Err(error) = ages::write(
            self.context.vfs.as_ref(),
            &self.context.config.data_dir,
            ages,
        ) {
            warn!(%error, "cannot save the age of the ranges' history; after a restart it is kept longer");
        }
    }

    fn load_ages(&self) -> Vec<(Duration, Timestamp)> {
        ages::read(self.context.vfs.as_ref(), &self.context.config.data_dir).unwrap_or_else(
            |error| {
                warn!(%error, "ignoring the saved age of the ranges' history; it is kept longer");
                Vec::new()
            },
        )
    }

    fn fail(&self, reason: String) {
        self.events.fail(reason);
    }
}
