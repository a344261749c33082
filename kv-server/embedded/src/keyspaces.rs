//! The databases of a directory: the default one, and those that are asked for by name.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use flotilla_keyspace::auth::Access;
use flotilla_keyspace::mvcc::{self, Cause, Demand, FORGETS, KEYSPACES_MAX, Store};
use flotilla_keyspace::watch::WatchHub;
use flotilla_keyspace::{LocalKeyspace, LocalState, Replica};
use flotilla_local::membership::bootstrap::cluster_of;
use flotilla_local::quota::Quota;
use flotilla_local::{Local, LocalReplica};
use flotilla_proto::command::KeyspaceKind;
use raft_log::GroupId;

use crate::commands::SubmitOrder;
use crate::driver::{Driven, Driver, Lone, Route};
use crate::room::Room;
use crate::shared::{Backend, Shared};
use crate::{Error, ErrorKind, Result};

/// The name of the database that [`crate::Db::open`] gives.
pub(crate) const DEFAULT: &str = "default";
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
    pub(crate) quota: Arc<Quota>,
    pub(crate) route: Arc<Route>,
    pub(crate) group: GroupId,
    /// The member that a backup names.
    pub(crate) source: mvcc::BackupSource,
    has_written: AtomicBool,
    pub(crate) room: Room,
    pub(crate) waiting: crate::stuck::Waiting,
    pub(crate) submitted: Arc<SubmitOrder>,
    pub(crate) streak: Mutex<Streak>,
    pub(crate) turns: crate::turns::Turns,
    pub(crate) holder: Arc<crate::holder::Holder>,
    pub(crate) known_maps: crate::known::KnownMaps,
    /// The keys whose deadline passed while the database was closed are deleted.
    pub(crate) has_expired: AtomicBool,
}

impl Keyspace {
    pub(crate) fn new(
        parts: &flotilla_local::Keyspace,
        driven: Driven,
        (cluster, member): (u64, u64),
    ) -> Self {
        let (store, hub, route) = (
            Arc::clone(&parts.store),
            Arc::clone(&parts.hub),
            Route::new(driven),
        );
        Self {
            id: OPENED.fetch_add(1, Ordering::Relaxed),
            submitted: SubmitOrder::new(Arc::clone(&route), Arc::clone(store.write_lock())),
            streak: Mutex::default(),
            turns: Default::default(),
            holder: Arc::default(),
            known_maps: Default::default(),
            has_expired: AtomicBool::new(false),
            store,
            hub,
            quota: Arc::clone(&parts.quota),
            route,
            group: parts.group,
            source: mvcc::BackupSource { cluster, member },
            has_written: AtomicBool::new(false),
            room: Room::default(),
            waiting: Default::default(),
        }
    }

    /// A keyspace of a lone database.
    pub(crate) fn lone(local: &Arc<Local>, name: &str, replica: LocalReplica) -> Self {
        let (parts, dir) = (replica.keyspace().clone(), local.dir());
        let state = LocalState {
            store: Arc::clone(&parts.store),
            members: Arc::clone(&local.default_keyspace().keyspace().store),
            lessor: Arc::clone(&parts.lessor),
            events: Arc::clone(&parts.hub),
        };
        let driver = Box::new(Lone(Arc::clone(local), replica.clone()));
        let cluster = match name {
            DEFAULT => dir.identity.cluster,
            name => cluster_of(dir.identity.cluster, name),
        };
        Self::new(
            &parts,
            Driven::new(driver, Arc::new(replica), dir.member, state),
            (cluster, dir.member.0),
        )
    }

    #[inline]
    pub(crate) fn driver(&self) -> &dyn Driver {
        &*self.route.current().driver
    }

    pub(crate) fn replica(&self) -> &dyn Replica {
        &*self.route.current().replica
    }

    /// The program opens the files, so it may do everything, also where clients need users.
    fn root(&self) -> Option<Access> {
        let root = || Access::again(Some(self.store.auth()), Some(&Arc::from("root")));
        self.store.auth_enabled().then(root)
    }

    /// As front ends have it, for a caller who may do everything.
    pub(crate) fn as_root(&self) -> LocalKeyspace {
        match self.root() {
            Some(root) => self.route.current().front_end.as_user(root),
            None => self.route.current().front_end.clone(),
        }
    }

    /// As [`LocalKeyspace::admit`].
    pub(crate) fn admit(&self, demand: Demand) -> Result<bool> {
        Ok(self.route.current().front_end.admit(demand)?)
    }

    /// Fails while the CORRUPT alarm applies to this member.
    pub(crate) fn check_sound(&self) -> Result<()> {
        Ok(self.route.current().front_end.check_sound()?)
    }

    /// An encoded command as the log has it.
    pub(crate) fn with_caller<'a>(&self, command: &'a Bytes) -> Cow<'a, Bytes> {
        match self.root().and_then(|root| root.caller()) {
            Some(root) => {
                let bit = if command.starts_with(&FORGETS) {
                    FORGETS.len()
                } else {
                    0
                };
                let (bit, rest) = command.split_at(bit);
                Cow::Owned([bit, &mvcc::call(root, &()), rest].concat().into())
            }
            None => Cow::Borrowed(command),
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
        self.driver().leads() == Some(true)
    }

    /// Whether no other member has a replica, and so none can write.
    pub(crate) fn is_alone(&self) -> bool {
        self.driver().is_alone()
    }

    /// Proposes to compact the history before `floor`. Calls `done` with any outcome.
    pub(crate) fn compact_history(&self, floor: i64, done: Box<dyn FnOnce() + Send>) {
        let done = move |_| done();
        self.driver()
            .propose_here(mvcc::compaction(floor), Box::new(done));
    }

    /// True when local state holds all that was acknowledged, whoever acknowledged it.
    pub(crate) fn is_fresh(&self) -> bool {
        self.driver().is_fresh()
    }
}

/// The error of a read-only database for a keyspace that it does not have.
pub(crate) fn cannot_create(name: &str) -> Error {
    let text = format!("there is no keyspace {name:?}, and a read-only database cannot create it");
    Error::new(ErrorKind::Missing, text)
}

#[derive(Default)]
pub(crate) struct Known {
    pub(crate) open: BTreeMap<String, Arc<Keyspace>>,
    /// The node looks after keyspaces.
    #[cfg(feature = "sharding")]
    pub(crate) is_kept: bool,
    #[cfg(feature = "sharding")]
    pub(crate) failure: Option<String>,
}

/// Those that are open.
#[derive(Clone, Default)]
pub(crate) struct Keyspaces(pub(crate) Arc<(Mutex<Known>, Condvar)>);

impl fmt::Debug for Keyspaces {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.lock().open.keys()).finish()
    }
}

impl Keyspaces {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Known> {
        self.0.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the keyspace that was open already, or else this one.
    pub(crate) fn add(&self, name: &str, keyspace: Keyspace) -> Arc<Keyspace> {
        let mut known = self.lock();
        let open = known.open.entry(name.to_owned()).or_insert_with(|| {
            keyspace.hub.start(keyspace.store.revision());
            Arc::new(keyspace)
        });
        self.0.1.notify_all();
        Arc::clone(open)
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

    /// Opens one that is not open, and creates it if necessary.
    pub(crate) fn open(&self, shared: &Shared, name: &str) -> Result<Arc<Keyspace>> {
        mvcc::check_keyspace_name(name).map_err(|error| Error::new(ErrorKind::Invalid, error))?;
        let default = self.first();
        default.check_sound()?;
        let registered = default.store.keyspaces();
        match registered.get(name) {
            // The node would stop keeping all keyspaces for a name of another kind.
            Some(found) => mvcc::check_kind(found, KeyspaceKind::Etcd)
                .map_err(|error| Error::new(ErrorKind::Invalid, error))?,
            // A refused registration is tried again for ever, which no caller is to wait for.
            None if !shared.is_read_only => drop(default.admit(Demand::adding(NAME_BYTES))?),
            None => return Err(cannot_create(name)),
        }
        if registered.len() >= KEYSPACES_MAX && !registered.contains_key(name) {
            let text = format!("the limit of {KEYSPACES_MAX} databases has been reached");
            return Err(Error::new(ErrorKind::Invalid, text));
        }
        let opened = shared.with_backend(|backend| match backend {
            Backend::Local(local, _) => {
                if !default.store.keyspaces().contains_key(name) {
                    let registered = local.commit(default.group, &local.registration(name));
                    registered.map_err(|error| shared.explain(error))??;
                }
                let replica = local.start_keyspace(&default.store.keyspaces()[name])?;
                Ok(Some(self.add(name, Keyspace::lone(local, name, replica))))
            }
            #[cfg(feature = "sharding")]
            Backend::Node(node) => self.want(node, name).map(|()| None),
        })?;
        match opened {
            Some(keyspace) => Ok(keyspace),
            #[cfg(feature = "sharding")]
            None => self.wait(name, || shared.check()),
            #[cfg(not(feature = "sharding"))]
            None => unreachable!("only a node opens keyspaces in the background"),
        }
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
