//! The databases of a directory: the default one, and those that are asked for by name.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use flotilla_keyspace::auth::Access;
use flotilla_keyspace::mvcc::{self, Cause, Demand, KEYSPACES_MAX, KvStateMachine, Store};
use flotilla_keyspace::watch::WatchHub;
use flotilla_keyspace::{LocalKeyspace, LocalState, ScanPool};
use flotilla_node::{Front, KeyspaceKind, Node, NodeView, WantedKeyspace};
use multiraft::{HostHandle, Proposer};
use raft_log::{GroupId, NodeId};

use crate::commands::SubmitOrder;
use crate::room::Room;
use crate::{Error, ErrorKind, Result};

/// The name of the database that [`crate::Db::open`] gives.
pub(crate) const DEFAULT: &str = "default";
/// How often a thread that waits for a new database looks whether there still is somebody to make it.
const LOOK: Duration = Duration::from_millis(50);
/// A minute of such looks.
const LOOKS_MAX: usize = 1_200;
/// Reads that wait for a thread.
const SCANS_QUEUED_MAX: usize = 64;
/// More than a name and its registration take.
const NAME_BYTES: usize = 1 << 10;

static OPENED: AtomicU64 = AtomicU64::new(1);

/// The recent use of a cluster's write lock by this member.
#[derive(Default)]
pub(crate) struct Streak {
    pub(crate) held: Duration,
    /// The end of the pause that follows the last transaction.
    pub(crate) pause_until: Option<Instant>,
}

/// One database of the directory.
pub(crate) struct Keyspace {
    /// Unique in this process, and not 0.
    pub(crate) id: u64,
    pub(crate) store: Arc<Store>,
    pub(crate) hub: Arc<WatchHub>,
    /// The same as front ends have it.
    local: LocalKeyspace,
    pub(crate) view: NodeView,
    pub(crate) handle: HostHandle<KvStateMachine>,
    pub(crate) proposer: Proposer<KvStateMachine>,
    pub(crate) group: GroupId,
    read_now: Box<dyn Fn() -> bool + Send + Sync>,
    /// The member that a backup names.
    pub(crate) source: mvcc::BackupSource,
    /// For who serves it.
    #[cfg(feature = "serve")]
    pub(crate) front: Front,
    has_written: AtomicBool,
    pub(crate) room: Room,
    pub(crate) waiting: crate::stuck::Waiting,
    pub(crate) submitted: Arc<SubmitOrder>,
    pub(crate) streak: Mutex<Streak>,
    pub(crate) turns: crate::turns::Turns,
    pub(crate) holder: Arc<crate::holder::Holder>,
    /// The keys whose deadline passed while the database was closed are deleted.
    pub(crate) has_expired: AtomicBool,
}

impl Keyspace {
    pub(crate) fn of(front: Front, proposer: Proposer<KvStateMachine>) -> Self {
        #[cfg(feature = "serve")]
        let served = front.clone();
        let (store, hub) = (front.keyspace.store, front.keyspace.hub);
        hub.start(store.revision());
        // Threads start with the first long read that is asked for in this way.
        let scans =
            ScanPool::start("flotilla-scan", 1, SCANS_QUEUED_MAX).expect("no thread is started");
        let state: &LocalState = front.view.as_ref();
        let local = LocalKeyspace::new(
            Arc::new(front.replica.clone()),
            NodeId(front.member),
            state.clone(),
            Arc::new(scans),
        );
        Self {
            id: OPENED.fetch_add(1, Ordering::Relaxed),
            submitted: SubmitOrder::new(front.replica.clone(), Arc::clone(store.write_lock())),
            streak: Mutex::default(),
            turns: Default::default(),
            holder: Arc::default(),
            has_expired: AtomicBool::new(false),
            store,
            hub,
            local,
            view: front.view,
            read_now: front.replica.handle.read_now_of(front.keyspace.group),
            handle: front.replica.handle,
            proposer,
            group: front.keyspace.group,
            source: mvcc::BackupSource {
                cluster: front.cluster,
                member: front.member,
            },
            has_written: AtomicBool::new(false),
            room: Room::default(),
            waiting: Default::default(),
            #[cfg(feature = "serve")]
            front: served,
        }
    }

    /// The program opens the files, so it may do everything, also where clients need users.
    fn root(&self) -> Option<Access> {
        let root = || Access::again(Some(self.store.auth()), Some(&Arc::from("root")));
        self.store.auth_enabled().then(root)
    }

    /// As front ends have it, for a caller who may do everything.
    pub(crate) fn as_root(&self) -> LocalKeyspace {
        match self.root() {
            Some(root) => self.local.as_user(root),
            None => self.local.clone(),
        }
    }

    /// As [`LocalKeyspace::admit`].
    pub(crate) fn admit(&self, demand: Demand) -> Result<bool> {
        Ok(self.local.admit(demand)?)
    }

    /// Fails while the CORRUPT alarm applies to this member.
    pub(crate) fn check_sound(&self) -> Result<()> {
        Ok(self.local.check_sound()?)
    }

    /// An encoded command as the log has it.
    pub(crate) fn with_caller(&self, command: &Bytes) -> Bytes {
        match self.root().and_then(|root| root.caller()) {
            Some(root) => [&mvcc::call(root, &())[..], command].concat().into(),
            None => command.clone(),
        }
    }

    /// Before the first write, compacts the surplus history of earlier runs. Unreadable history fails no write; the engine logs the cause.
    pub(crate) fn trim_once(&self) {
        if !self.has_written.load(Ordering::Relaxed)
            && !self.has_written.swap(true, Ordering::Relaxed)
            && let Ok(Some(floor)) = self.compaction_floor(Cause::FirstWrite)
        {
            self.compact_history(floor, Box::new(|| ()));
        }
    }

    /// The revision to which this member may compact.
    pub(crate) fn compaction_floor(&self, cause: Cause) -> Result<Option<i64>> {
        let floor = self.store.compaction_floor(cause, &*self.hub)?;
        Ok(floor.filter(|_| self.leads()))
    }

    pub(crate) fn leads(&self) -> bool {
        matches!(self.handle.leader(self.group), Some((_, true)))
    }

    /// Whether no other member has a replica, and so none can write.
    pub(crate) fn is_alone(&self) -> bool {
        let status = self.handle.status(self.group);
        status.is_some_and(|status| status.voters == [status.node] && status.learners.is_empty())
    }

    /// Proposes to compact the history before `floor`. Calls `done` with any outcome.
    pub(crate) fn compact_history(&self, floor: i64, done: Box<dyn FnOnce() + Send>) {
        let done = move |_| done();
        self.handle
            .propose_here(self.group, mvcc::compaction(floor), Box::new(done));
    }

    /// True when local state holds all that was acknowledged, whoever acknowledged it.
    pub(crate) fn is_fresh(&self) -> bool {
        (self.read_now)()
    }
}

/// The error of a read-only database for a keyspace that it does not have.
pub(crate) fn cannot_create(name: &str) -> Error {
    let text = format!("there is no keyspace {name:?}, and a read-only database cannot create it");
    Error::new(ErrorKind::Missing, text)
}

#[derive(Default)]
struct Known {
    /// The node looks after keyspaces.
    is_kept: bool,
    open: BTreeMap<String, Arc<Keyspace>>,
    failure: Option<String>,
}

/// Those that are open.
#[derive(Clone, Default)]
pub(crate) struct Keyspaces(Arc<(Mutex<Known>, Condvar)>);

impl fmt::Debug for Keyspaces {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.lock().open.keys()).finish()
    }
}

impl Keyspaces {
    fn lock(&self) -> MutexGuard<'_, Known> {
        self.0.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn add(&self, name: &str, keyspace: Keyspace) {
        self.lock().open.insert(name.to_owned(), Arc::new(keyspace));
        self.0.1.notify_all();
    }

    /// The default one.
    pub(crate) fn begin(&self, node: &Node) -> Arc<Keyspace> {
        self.add(DEFAULT, Keyspace::of(node.front(), node.proposer()));
        let known = self.lock();
        Arc::clone(&known.open[DEFAULT])
    }

    /// The default one of an open database.
    pub(crate) fn first(&self) -> Arc<Keyspace> {
        Arc::clone(&self.lock().open[DEFAULT])
    }

    pub(crate) fn all(&self) -> Vec<Arc<Keyspace>> {
        self.lock().open.values().cloned().collect()
    }

    pub(crate) fn get(&self, name: &str) -> Option<Arc<Keyspace>> {
        self.lock().open.get(name).cloned()
    }

    /// Lets the node hold all databases of the cluster, which a member of several has to, and open those that are asked for.
    pub(crate) fn keep(&self, node: &mut Node) -> Result<()> {
        let mut known = self.lock();
        if known.is_kept {
            return Ok(());
        }
        let (opened, failed, proposer) = (self.clone(), self.clone(), node.proposer());
        let serve = move |name: &str, front| {
            opened.add(name, Keyspace::of(front, proposer.clone()));
            Ok(())
        };
        let fail = move |error: &str| {
            failed.lock().failure = Some(error.to_owned());
            failed.0.1.notify_all();
        };
        known.is_kept = true;
        let kept = node.keep_keyspaces(Vec::new(), Box::new(serve), Box::new(fail));
        Ok(kept.inspect_err(|error| known.failure = Some(error.to_string()))?)
    }

    /// Asks the node for one that is not open.
    pub(crate) fn ask(&self, node: &mut Node, name: &str, may_create: bool) -> Result<()> {
        mvcc::check_keyspace_name(name).map_err(|error| Error::new(ErrorKind::Invalid, error))?;
        let known = self.lock();
        let default = &known.open[DEFAULT];
        default.check_sound()?;
        let registered = default.store.keyspaces();
        match registered.get(name) {
            // The node would stop keeping all keyspaces for a name of another kind.
            Some(found) => mvcc::check_kind(found, KeyspaceKind::Etcd)
                .map_err(|error| Error::new(ErrorKind::Invalid, error))?,
            // A refused registration is tried again for ever, which no caller is to wait for.
            None if may_create => drop(default.admit(Demand::adding(NAME_BYTES))?),
            None => return Err(cannot_create(name)),
        }
        if registered.len() >= KEYSPACES_MAX && !registered.contains_key(name) {
            let text = format!("the limit of {KEYSPACES_MAX} databases has been reached");
            return Err(Error::new(ErrorKind::Invalid, text));
        }
        drop(known);
        self.keep(node)?;
        let wanted = WantedKeyspace {
            name: name.to_owned(),
            client_urls: Vec::new(),
        };
        node.want_keyspace(KeyspaceKind::Etcd, wanted);
        Ok(())
    }

    /// Waits for one that was asked for. `check` says whether there still is somebody to make it.
    pub(crate) fn wait(&self, name: &str, check: impl Fn() -> Result<()>) -> Result<Arc<Keyspace>> {
        let mut known = self.lock();
        for _ in 0..LOOKS_MAX {
            if let Some(keyspace) = known.open.get(name) {
                return Ok(Arc::clone(keyspace));
            }
            if let Some(failure) = &known.failure {
                return Err(Error::new(ErrorKind::Failed, failure));
            }
            check()?;
            let waited = self.0.1.wait_timeout(known, LOOK);
            known = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
        let text = format!("the database {name} is not ready yet; try again");
        Err(Error::new(ErrorKind::Busy, text))
    }

    /// Ends all watches, and all waits for a write lock.
    pub(crate) fn close_watches(&self) {
        for keyspace in self.lock().open.values() {
            keyspace.hub.close();
            keyspace.store.write_lock().close();
            keyspace.store.request_upkeep();
        }
    }
}
