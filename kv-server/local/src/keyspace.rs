//! Opens the state machine of a keyspace, for either driver.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use flotilla_keyspace::lease::Lessor;
use flotilla_keyspace::mvcc::{KvOptions, LinearMachine, Nobody, Sinks, Store};
use flotilla_keyspace::txn::{Claim, Guard, Rests, TxnOp};
use flotilla_keyspace::upkeep::AutoCompaction;
use flotilla_keyspace::watch::WatchHub;
use flotilla_machine::group::bootstrap;
use flotilla_machine::restore;
use flotilla_proto::command::KeyspaceKind;
use raft_log::GroupId;
use tracing::info;

use crate::config::DATA_GROUP;
use crate::directory::DataDir;
use crate::error::NodeError;
use crate::membership::bootstrap::GroupBootstrap;
use crate::membership::roster::{Roster, check_members};
use crate::quota::Quota;
use crate::support::clock::now;

const RESTS_PER_ENTRY: usize = 10_000;

/// The parts of a keyspace that readers use. They stay valid when another driver takes its state machine. Cheap to clone.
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
    /// Its limits on space.
    pub quota: Arc<Quota>,
    /// When its lessor noted the remaining times of the leases.
    opened: Instant,
}

/// A keyspace that no driver runs.
pub type Undriven = (LinearMachine, Keyspace);

impl DataDir {
    /// Opens a keyspace at what the engine has of it, or at its snapshot. With a `beginning`, a group that the log lacks is created durably.
    pub fn open_keyspace(
        &self,
        group: GroupId,
        kind: KeyspaceKind,
        beginning: Option<GroupBootstrap>,
    ) -> Result<Undriven, NodeError> {
        let (hub, lessor) = (Arc::new(self.memory.hub()), Arc::new(Lessor::new()));
        let sinks = Sinks {
            events: hub.clone(),
            leases: match self.is_frozen() {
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
            LinearMachine::open(kind, Arc::clone(&self.engine), options, sinks)?;
        if let Some(GroupBootstrap {
            creation, first, ..
        }) = beginning
        {
            bootstrap(&self.log, group, creation, &first)?;
        }
        machine.run_tasks_on(Arc::clone(&self.tasks));
        store.share_space(&self.space);
        store.limit_responses();
        store.save_retention(self.saved_retention);
        // A Consul keyspace keeps no history.
        if let Some(retention) = self.retention.filter(|_| kind == KeyspaceKind::Etcd) {
            store.retain(retention);
            if let AutoCompaction::Bounded(_) = self.config.upkeep.auto_compaction {
                machine.trim_backlog();
            }
        }
        hub.share(&self.event_budget);
        store.changes().share(&self.event_budget);
        if let Some(snapshot) = restore(&mut machine, &self.log, &self.snapshots, group)? {
            info!(%group, index = %snapshot.index, "restored the state from a snapshot");
        }
        machine.read_keys_with(Arc::clone(&self.ahead));
        let limit = self.config.upkeep.quota_bytes;
        if limit > 0 {
            machine.count_bytes()?;
        }
        let quota = Quota::new(
            Arc::clone(&store),
            self.directory.clone(),
            self.log.clone(),
            limit,
        );
        lessor.start();
        Ok((
            machine,
            Keyspace {
                group,
                kind,
                store,
                hub,
                lessor,
                quota,
                opened: now(),
            },
        ))
    }

    /// Opens the default keyspace, and checks that its members include this one.
    pub fn open_default(&self) -> Result<Undriven, NodeError> {
        let (peers, dir) = (&self.peers, &self.config.data_dir);
        let beginning = GroupBootstrap {
            // The same on every member that began with the cluster, down to the id of its creation.
            creation: peers.creation().unwrap_or(self.identity.cluster),
            first: peers.first(),
            kind: KeyspaceKind::Etcd,
        };
        let opened = self.open_keyspace(DATA_GROUP, KeyspaceKind::Etcd, Some(beginning))?;
        let roster = Roster::of(&opened.1.store, peers);
        check_members(&roster, peers, self.member, dir)?;
        if self.config.stays_alone()
            && !peers.is_ahead_of(roster.table.index)
            && roster.has_others()
        {
            return Err(NodeError::NotAlone { dir: dir.clone() });
        }
        Ok(opened)
    }
}

impl Keyspace {
    /// Ends all waits for changes, and for the write lock.
    pub fn close_watches(&self) {
        self.hub.close();
        self.store.write_lock().close();
        self.store.request_upkeep();
        self.store.changes().close();
    }

    /// Stops the clock of leases, for the only member, which closes. Returns the commands that record their remaining times to the
    /// millisecond, and a lock to hold until those are applied. A program may run so briefly that whole seconds never add up.
    #[must_use]
    pub fn stop_leases(&self) -> (Vec<Bytes>, Option<Guard>) {
        if self.kind != KeyspaceKind::Etcd || self.store.leases().is_empty() {
            return (Vec::new(), None);
        }
        let mut rests = self.lessor.stop(self.opened.elapsed());
        // An expiry must not change the keys under an exclusive transaction. It follows in the next run.
        let guard = self.store.write_lock().try_lock(Claim::Shared(0));
        (rests.iter_mut()).for_each(|rest| rest.ms = rest.ms.max(guard.is_none().into()));
        let command = |items: &[_]| {
            TxnOp::Rests(Rests {
                items: items.to_vec(),
            })
            .to_bytes()
        };
        (rests.chunks(RESTS_PER_ENTRY).map(command).collect(), guard)
    }
}
