//! The cluster around a keyspace as a [`Cluster`], for front ends.

use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use multiraft::{HostError, reply};
use prost::Message;
use raft_log::{GroupId, Log, Space};

use crate::health::{Events, backups};
use crate::keyspaces::keyspace::NodeContext;
use crate::keyspaces::replica::GroupReplica;
#[cfg(feature = "net")]
use crate::membership::leaving::Leaving;
use flotilla_engine::{Engine, EngineError};
use flotilla_keyspace::auth::AuthState;
use flotilla_keyspace::auth::protection::{Configured, Protections};
use flotilla_keyspace::lease::Lessor;
use flotilla_keyspace::mvcc::{CommandOutput, SpaceLimits, Store};
use flotilla_keyspace::{Cluster, DataSize, Error, LocalState, Replica};
use flotilla_local::membership::peers::PeerBook;
use flotilla_local::membership::roster::Roster;
use flotilla_local::quota::{Quota, fits_disk};
use flotilla_proto::command::{Command, SetAlarm, command::Op};
use flotilla_proto::etcdserverpb as pb;

/// Lists the state and the group of each Consul datacenter on this member.
pub(crate) type Datacenters = Arc<dyn Fn() -> Vec<(Arc<Store>, GroupReplica)> + Send + Sync>;

/// Lists the states of the etcd and Consul keyspaces beside the default one.
type Stores = Arc<dyn Fn() -> Vec<Arc<Store>> + Send + Sync>;

/// Lists the replicas that this member should have of those keyspaces; `None` for one that it has not started.
type Replicas = Arc<dyn Fn() -> Vec<Option<GroupReplica>> + Send + Sync>;

/// The CORRUPT alarm of the whole cluster.
const ALL_CORRUPT: pb::AlarmMember = pb::AlarmMember {
    member_id: 0,
    alarm: pb::AlarmType::Corrupt as i32,
};

/// A keyspace on this member, and the members and the disk around it. Cheap to clone.
#[derive(Clone)]
pub struct NodeView {
    pub(super) state: LocalState,
    engine: Arc<dyn Engine>,
    log: Log,
    /// Knows members that have not told anything of themselves yet.
    peers: Option<Arc<PeerBook>>,
    member: u64,
    quota: Option<Arc<Quota>>,
    /// The events of the member, and the group of this keyspace.
    events: Option<(Arc<Events>, GroupId)>,
    /// Set only for the front end of the default keyspace.
    datacenters: Option<Datacenters>,
    /// The cluster id and the other keyspaces. Also set only for that front end.
    cluster: Option<(u64, Stores, Replicas)>,
    configured: Configured,
}

impl NodeView {
    /// Joins the parts of a node that answers depend on.
    #[must_use]
    pub fn new(store: Arc<Store>, lessor: Arc<Lessor>, engine: Arc<dyn Engine>, log: Log) -> Self {
        Self {
            state: LocalState::unwatched(store, lessor),
            engine,
            log,
            peers: None,
            member: 0,
            quota: None,
            events: None,
            datacenters: None,
            cluster: None,
            configured: Configured::default(),
        }
    }

    /// That of a keyspace, whose `state` names the store of the members too.
    pub(crate) fn of(
        context: &NodeContext,
        state: LocalState,
        group: GroupId,
        peers: &Arc<PeerBook>,
        quota: &Arc<Quota>,
    ) -> Self {
        Self {
            state,
            engine: Arc::clone(&context.engine),
            log: context.log.clone(),
            peers: Some(Arc::clone(peers)),
            member: context.member.0,
            quota: Some(Arc::clone(quota)),
            events: Some((Arc::clone(&context.events), group)),
            datacenters: None,
            cluster: None,
            configured: Configured::default(),
        }
    }

    /// The same view, which also manages the CORRUPT alarms of datacenters.
    pub(crate) fn with_datacenters(mut self, datacenters: Datacenters) -> Self {
        self.datacenters = Some(datacenters);
        self
    }

    /// The same view, which also knows the cluster id and the access control of the other keyspaces.
    pub(crate) fn with_cluster(mut self, id: u64, others: Stores, replicas: Replicas) -> Self {
        self.cluster = Some((id, others, replicas));
        self
    }

    /// The same view, which also knows the access control in the server's configuration.
    #[must_use]
    pub fn protected_by(mut self, configured: Configured) -> Self {
        self.configured = configured;
        self
    }

    /// The groups of the datacenters that are under [`ALL_CORRUPT`].
    fn corrupt_datacenters(&self) -> Vec<GroupReplica> {
        let all = self.datacenters.iter().flat_map(|list| list());
        let corrupt = all.filter(|(store, _)| store.alarm(ALL_CORRUPT).is_some());
        corrupt.map(|(_, replica)| replica).collect()
    }

    /// The number of completed syncs, while the log is waiting for another one and the disk has free space.
    #[must_use]
    pub fn awaited_sync(&self) -> Option<u64> {
        let stats = self.log.stats();
        (stats.queued > 0 && !self.is_disk_full()).then_some(stats.syncs)
    }

    /// Checks that the disk and the quota have room for about `bytes` more.
    ///
    /// # Errors
    /// [`Error::NoSpace`].
    pub fn check_space(&self, bytes: usize) -> Result<(), Error> {
        let fits = fits_disk(&self.log, self.engine.as_ref(), bytes)
            && (self.quota.as_ref()).is_none_or(|quota| quota.fits_quota(bytes));
        fits.then_some(()).ok_or(Error::NoSpace)
    }

    /// True while nothing can be written to this member's disk.
    #[must_use]
    pub fn is_disk_full(&self) -> bool {
        self.engine.out_of_space() || self.log.space() == Space::Full
    }
}

impl AsRef<LocalState> for NodeView {
    fn as_ref(&self) -> &LocalState {
        &self.state
    }
}

fn no_reclaim(error: EngineError) -> Error {
    Error::Full(error.to_string())
}

impl Cluster for NodeView {
    #[cfg(feature = "net")]
    fn note_leaving(&self, is_leaving: bool) -> Result<(), Error> {
        let Some(peers) = &self.peers else {
            return Ok(());
        };
        let (vfs, dir) = peers.directory();
        let noted = match is_leaving {
            true => Leaving::begin(vfs, dir, raft_log::NodeId(self.member)),
            false => Leaving::remove(vfs, dir),
        };
        noted.map_err(|error| Error::Internal(error.to_string()))
    }

    /// Without the network a member has no cluster to leave.
    #[cfg(not(feature = "net"))]
    fn note_leaving(&self, _: bool) -> Result<(), Error> {
        Ok(())
    }

    fn cluster_id(&self) -> Option<u64> {
        self.cluster.as_ref().map(|(id, ..)| *id)
    }

    fn protections(&self) -> Protections {
        let others = self.cluster.as_ref().map(|(_, list, _)| list());
        Protections::of(
            &self.state.members,
            &others.unwrap_or_default(),
            self.configured,
        )
    }

    fn catch_up_others(&self) -> Pin<Box<dyn Future<Output = Result<(), Error>> + Send>> {
        let mut barriers = Vec::new();
        for replica in self.cluster.iter().flat_map(|(.., list)| list()) {
            let (sender, receiver) = reply::channel::<Result<(), HostError>>();
            match replica {
                Some(replica) => replica.read_barrier(Box::new(move |done| sender.send(done))),
                None => sender.send(Err(HostError::Timeout)),
            }
            barriers.push(receiver);
        }
        Box::pin(async move {
            for barrier in barriers {
                barrier.await.unwrap_or(Err(HostError::Timeout))?;
            }
            Ok(())
        })
    }

    fn other_users(&self) -> Vec<Arc<AuthState>> {
        let others = self.cluster.iter().flat_map(|(_, list, _)| list());
        let users = others.map(|store| store.auth());
        users.filter(|users| users.is_enabled()).collect()
    }

    fn members(&self) -> Vec<pb::Member> {
        let (Some(peers), LocalState { store, members, .. }) = (&self.peers, &self.state) else {
            return Vec::new();
        };
        let mut roster = Roster::of(members, peers);
        if !Arc::ptr_eq(members, store) {
            // Each keyspace has URLs of its own; those who serve it have published them in its log.
            let served = store.members();
            for member in &mut roster.members {
                let row = served.rows.get(&member.id);
                member.client_urls = row.map(|row| row.client_urls.clone()).unwrap_or_default();
            }
        }
        roster.describe()
    }

    fn alarms(&self) -> Vec<pb::AlarmMember> {
        match &self.quota {
            Some(quota) => quota.alarms(raft_log::NodeId(self.member)),
            None => self.state.store.alarms(),
        }
    }

    fn has_corrupt_datacenter(&self) -> bool {
        !self.corrupt_datacenters().is_empty()
    }

    fn disarm_datacenters(&self) -> Pin<Box<dyn Future<Output = Result<bool, Error>> + Send>> {
        let request = pb::AlarmRequest {
            action: pb::alarm_request::AlarmAction::Deactivate.into(),
            member_id: ALL_CORRUPT.member_id,
            alarm: ALL_CORRUPT.alarm,
        };
        let op = Op::SetAlarm(SetAlarm {
            request: Some(request),
            automatic: false,
        });
        let payload = Bytes::from(Command::from(op).encode_to_vec());
        // All proposals come first, so that a datacenter without a leader does not hold up the others.
        let mut outcomes = Vec::new();
        for replica in self.corrupt_datacenters() {
            let (sender, receiver) = reply::channel::<Result<CommandOutput, HostError>>();
            replica.propose(payload.clone(), Box::new(move |output| sender.send(output)));
            outcomes.push(receiver);
        }
        Box::pin(async move {
            let was_raised = !outcomes.is_empty();
            for outcome in outcomes {
                outcome.await.unwrap_or(Err(HostError::OutcomeUnknown))??;
            }
            Ok::<bool, Error>(was_raised)
        })
    }

    fn data_size(&self) -> DataSize {
        let in_use = self.state.store.bytes();
        let bytes = in_use.max(self.engine.data_bytes());
        let alone = DataSize { bytes, in_use };
        self.quota.as_ref().map_or(alone, |quota| quota.size())
    }

    fn quota_bytes(&self) -> u64 {
        self.quota.as_ref().map_or(0, |quota| quota.limit)
    }

    fn room_bytes(&self) -> Option<u64> {
        self.quota.as_ref()?.room()
    }

    fn lacks_room_for_logins(&self) -> bool {
        self.log.space() == Space::Full || (self.engine.out_of_space() && self.members().len() <= 1)
    }

    fn backup_read(&self) {
        if let Some((events, group)) = &self.events {
            events.backup_of(&self.state.members, *group);
        }
    }

    fn datacenter_backup_read(&self, name: &str) {
        let keyspaces = self.state.members.keyspaces();
        if let Some((events, _)) = &self.events
            && let Some(label) = keyspaces.get(name).and_then(backups::label)
        {
            events.backup_read(&label);
        }
    }

    fn other_keyspaces(&self) -> Vec<String> {
        let Some((events, group)) = &self.events else {
            return Vec::new();
        };
        let own = backups::label_of_group(&self.state.members, *group);
        let mut labels = events.backups().labels(&self.state.members);
        labels.retain(|label| Some(label) != own.as_ref());
        labels
            .iter()
            .map(|label| crate::health::backups::shown(label))
            .collect()
    }

    fn request_reclaim(&self) -> Result<(), Error> {
        self.engine.request_reclaim().map_err(no_reclaim)
    }

    fn is_reclaiming(&self) -> Result<bool, Error> {
        self.engine.is_reclaiming().map_err(no_reclaim)
    }
}
