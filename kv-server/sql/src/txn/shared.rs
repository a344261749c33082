//! The state that all sessions of a member share.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use flotilla_sql_store::{DatabaseId, Name, Store, StoreError, StoreErrorKind};
use flotilla_sql_types::{Error, code};

use super::activity::Activity;
use super::catalog::Schema;
use super::limits::{Limits, OpenSpill};
use super::samples::Samples;
use super::spill::Spill;

pub(crate) struct Shared {
    pub(crate) open_spill: Option<Arc<OpenSpill>>,
    pub(crate) interpreter: Option<super::routines::Interpreter>,
    pub(crate) store: Arc<dyn Store>,
    pub(super) limits: Limits,
    /// The limit that the server enforces, for `max_connections`.
    pub(crate) sessions_max: AtomicUsize,
    /// In microseconds since 1970.
    pub(super) start_us: i64,
    pub(super) memory: Arc<AtomicUsize>,
    caches: Mutex<Caches>,
}

#[derive(Default)]
pub(crate) struct Caches {
    /// The newest roles that a session has read.
    pub(super) roles: Option<Arc<crate::schema::roles::Roles>>,
    /// The newest committed schema that a session has read.
    pub(super) schemas: BTreeMap<DatabaseId, Schema>,
    /// The size of each sequence's last block, and the time of its reservation.
    pub(super) blocks: BTreeMap<Name, (u32, i64)>,
    /// The databases whose janitor is running, and whether it must run once more.
    pub(crate) janitors: BTreeMap<DatabaseId, bool>,
    /// The databases whose janitor has run since the member started.
    pub(crate) swept: BTreeSet<DatabaseId>,
    /// The databases whose janitor will run again because a storage waits for the history to pass.
    pub(crate) postponed: BTreeSet<DatabaseId>,
    /// The storages of loads that have filled the disk. The janitor erases them as on a full disk, although their temporary files are gone.
    pub(crate) failed_loads: BTreeMap<DatabaseId, BTreeSet<u32>>,
    /// The writes of this member that no statistics reflect yet.
    pub(crate) changes: BTreeMap<DatabaseId, Changes>,
    pub(super) samples: Samples,
    pub(super) sessions: Vec<Weak<Activity>>,
}

#[derive(Default)]
pub(crate) struct Changes {
    /// The written keys of each storage.
    pub(crate) keys: BTreeMap<u32, u64>,
    /// The written keys since the last automatic `ANALYZE` began.
    pub(crate) recent: u64,
    pub(crate) is_scheduled: bool,
}

impl Shared {
    pub(crate) fn new(store: Arc<dyn Store>, limits: Limits) -> Self {
        Self {
            open_spill: None,
            interpreter: None,
            sessions_max: AtomicUsize::new(i32::MAX as usize),
            start_us: store.clock_us(),
            store,
            limits,
            memory: Arc::default(),
            caches: Mutex::default(),
        }
    }

    /// Whether the janitor erases a storage without waiting for the history.
    pub(crate) fn is_urgent(&self, database: DatabaseId, storage: u32) -> bool {
        self.store.is_short_of_space()
            || (self.caches().failed_loads.get(&database)).is_some_and(|all| all.contains(&storage))
    }

    /// The source of temporary files and memory for a new session.
    pub(super) fn new_spill(&self) -> Spill {
        Spill::new(
            self.store.clone(),
            self.open_spill.clone(),
            self.limits,
            self.memory.clone(),
        )
    }

    /// Frees the caches of a database that was dropped.
    pub(crate) fn forget_database(&self, database: DatabaseId) {
        let mut caches = self.caches();
        caches.schemas.remove(&database);
        caches.swept.remove(&database);
        caches.changes.remove(&database);
    }

    pub(super) fn sessions(&self) -> Vec<Arc<Activity>> {
        self.caches()
            .sessions
            .iter()
            .filter_map(Weak::upgrade)
            .collect()
    }

    pub(crate) fn caches(&self) -> MutexGuard<'_, Caches> {
        self.caches.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The SQL error for an error of the store.
pub(crate) fn store_error(error: StoreError) -> Error {
    let StoreError { kind, message } = error;
    let code = match kind {
        StoreErrorKind::Conflict => {
            let text =
                "could not serialize access due to read/write dependencies among transactions";
            return Error::new(code::SERIALIZATION_FAILURE, text)
                .hint("The transaction might succeed if retried.");
        }
        StoreErrorKind::Deadlock => {
            return Error::new(code::DEADLOCK_DETECTED, "deadlock detected");
        }
        StoreErrorKind::LocksLost | StoreErrorKind::Unavailable => {
            return Error::new(code::SERIALIZATION_FAILURE, message)
                .hint("The transaction was rolled back, and might succeed if retried.");
        }
        StoreErrorKind::OutcomeUnknown => {
            return Error::new("40003", message)
                .hint("The transaction may have committed. Read the data to find out.");
        }
        StoreErrorKind::History => return Error::new("72000", "snapshot too old").detail(message),
        StoreErrorKind::LockTaken => "55P03",
        StoreErrorKind::TooManyLocks => "53200",
        StoreErrorKind::NoSpace => "53100",
        StoreErrorKind::NoDatabase => "3D000",
        StoreErrorKind::Exists => "42P04",
        StoreErrorKind::NotReady => "57P03",
        StoreErrorKind::TooLarge => "54000",
        StoreErrorKind::Invalid => "22023",
        StoreErrorKind::Closed => "57P01",
        StoreErrorKind::Damaged => "XX001",
        _ => "XX000",
    };
    Error::new(code, message)
}
