//! The engine of one member, which opens sessions and starts the janitor and the automatic `ANALYZE`.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use flotilla_sql_store::{DatabaseId, Pending, Store, StoreErrorKind};
use flotilla_sql_types::{Result, code};

use super::Session;
use super::block::Block;
use crate::ddl::{analyze, janitor, recovery};
use crate::query::decode_filter;
use crate::txn::{Access, Context, Limits, OpenSpill, Shared, serve_members};

/// The janitor's pauses before its retries. After the last one it waits for the next change of schema, or the next new session.
const JANITOR_PAUSES: [Duration; 3] = [
    Duration::from_secs(1),
    Duration::from_secs(10),
    Duration::from_secs(60),
];

/// The pause between the janitor's runs while a storage waits for the history to pass.
const HISTORY_PAUSE: Duration = Duration::from_secs(60);
/// That pause ends after a multiple of this if disk space is short.
const SPACE_POLL: Duration = Duration::from_secs(2);

/// The attempts to list the databases after a start.
const LISTINGS_MAX: usize = 60;

/// The pause before an automatic `ANALYZE`, which bounds their rate.
const ANALYZE_PAUSE: Duration = Duration::from_secs(5);

/// SQL on one store. Its clones share caches and memory limits.
#[derive(Clone)]
pub struct Engine(Arc<Shared>);

/// The parameters of a new session.
#[derive(Clone, Copy, Debug)]
pub struct Startup<'a> {
    /// The value of `current_user`.
    pub user: &'a str,
    /// The name of the database. `postgres` always exists.
    pub database: &'a str,
    /// The value of `pg_backend_pid()`.
    pub process_id: i32,
    /// The user's permissions.
    pub access: Access,
    /// The settings with which the session starts, and to which `RESET` returns.
    pub settings: &'a [(String, String)],
}

impl Engine {
    /// This reads and writes nothing.
    pub fn new(store: Arc<dyn Store>, limits: Limits) -> Self {
        store.decode_filters_with(decode_filter);
        Self(serve_members(new_shared(store, limits)))
    }

    /// Like [`Self::new`], for an engine whose large sorts and hash tables spill to the files that `open` creates.
    pub fn spilling(store: Arc<dyn Store>, limits: Limits, open: OpenSpill) -> Self {
        store.decode_filters_with(decode_filter);
        let mut shared = new_shared(store, limits);
        shared.open_spill = Some(Arc::new(open));
        Self(serve_members(shared))
    }

    /// Sets the value of `max_connections`. The caller enforces it.
    pub fn show_sessions_max(&self, count: usize) {
        self.0.sessions_max.store(count, Relaxed);
    }

    /// The store.
    pub fn store(&self) -> &Arc<dyn Store> {
        &self.0.store
    }

    /// Opens a session. It fails with 3D000 if the database does not exist.
    pub async fn connect(&self, startup: Startup<'_>) -> Result<Session> {
        self.connect_boxed(startup, false).await
    }

    /// Like [`Self::connect`], for a client whose role must be allowed to log in to the database.
    pub async fn log_in(&self, startup: Startup<'_>) -> Result<Session> {
        self.connect_boxed(startup, true).await
    }

    #[inline(never)]
    fn connect_boxed<'a>(
        &'a self,
        startup: Startup<'a>,
        is_login: bool,
    ) -> Pending<'a, Result<Session>> {
        Box::pin(async move {
            let mut cx = Context::new(
                self.0.clone(),
                startup.user,
                startup.database,
                startup.process_id,
            );
            cx.start_as(startup.access)?;
            if is_login {
                cx.check_login()?;
            }
            cx.apply_stored_settings();
            for (name, value) in startup.settings {
                cx.set(name, Some(value), false)?;
            }
            cx.keep_settings();
            cx.find_database().await?;
            Ok(Session {
                activity: cx.publish(),
                cx,
                block: Block::None,
                savepoints: Vec::new(),
                statements: BTreeMap::new(),
                statement_bytes: 0,

                reported: Vec::new(),
                reported_state: None,
                has_swept: false,
                lookups: super::lookups::Lookups::default(),
                recent: super::Recent::default(),
            })
        })
    }

    /// Runs the janitor in all databases after a pause, so that it resumes its work also where no client connects.
    pub fn start_janitors(&self) {
        if !self.0.store.may_have_databases() {
            return;
        }
        let shared = self.0.clone();
        self.0.store.spawn(Box::pin(async move {
            for _ in 0..LISTINGS_MAX {
                shared.store.sleep(HISTORY_PAUSE).await;
                match shared.store.databases().await {
                    Ok(all) => {
                        return all.iter().for_each(|(name, id)| {
                            request_sweep(&shared, *id, name);
                            recover(&shared, *id, name);
                        });
                    }
                    Err(error) if error.kind == StoreErrorKind::Closed => return,
                    Err(_) => {}
                }
            }
            tracing::warn!("cannot list the SQL databases to erase their dropped tables");
        }));
    }

    /// Creates a database unless it exists.
    pub async fn ensure_database(&self, name: &str) -> Result<()> {
        self.ensure_database_boxed(name).await
    }

    #[inline(never)]
    fn ensure_database_boxed<'a>(&'a self, name: &'a str) -> Pending<'a, Result<()>> {
        Box::pin(async move {
            let mut cx = Context::new(self.0.clone(), "root", name, 0);
            match cx.find_database().await {
                Err(error) if error.code != code::INVALID_CATALOG_NAME => Err(error),
                _ => cx.ensure_database().await.map(drop),
            }
        })
    }
}

impl Session {
    /// Counts the writes of the transaction that has ended, and schedules an `ANALYZE` after enough of them.
    pub(super) fn schedule_analyze(&mut self) {
        let cx = &mut self.cx;
        let Some(database) = cx.database.filter(|_| !cx.written.is_empty()) else {
            return;
        };
        let mut caches = cx.shared.caches();
        let changes = caches.changes.entry(database).or_default();
        for (storage, keys) in cx.written.drain(..) {
            *changes.keys.entry(storage).or_default() += keys;
            changes.recent += keys;
        }
        if changes.recent >= analyze::CHANGED_ROWS_MIN
            && !std::mem::replace(&mut changes.is_scheduled, true)
        {
            drop(caches);
            cx.store().spawn(Box::pin(analyze_later(
                cx.shared.clone(),
                database,
                cx.database_name.clone(),
            )));
        }
    }

    /// Starts the janitor if the transaction that has ended left work for it, or if it has not run since the member started.
    pub(super) fn start_janitor(&mut self) {
        let is_requested = self.cx.take_janitor_request();
        let Some(database) = self.cx.database.filter(|_| is_requested || !self.has_swept) else {
            return;
        };
        self.has_swept = true;
        let is_first = self.cx.shared.caches().swept.insert(database);
        if is_first {
            recover(&self.cx.shared, database, &self.cx.database_name);
        }
        if is_first || is_requested {
            request_sweep(&self.cx.shared, database, &self.cx.database_name);
        }
    }
}

impl Drop for Session {
    /// A client that vanishes during a load leaves a storage behind.
    fn drop(&mut self) {
        self.has_swept = true;
        self.start_janitor();
    }
}

fn new_shared(store: Arc<dyn Store>, limits: Limits) -> Shared {
    let mut shared = Shared::new(store, limits);
    shared.interpreter = Some(super::routine::invoke);
    shared
}

fn recover(shared: &Arc<Shared>, database: DatabaseId, name: &str) {
    let (for_task, name) = (shared.clone(), name.to_owned());
    shared.store.spawn(Box::pin(async move {
        match recovery::run(&for_task, database, &name).await {
            Ok(true) => request_sweep(&for_task, database, &name),
            Err(error)
                if ![code::INVALID_CATALOG_NAME, code::ADMIN_SHUTDOWN].contains(&error.code) =>
            {
                tracing::warn!(database = ?name, %error, "cannot check for unfinished SQL work")
            }
            _ => {}
        }
    }));
}

fn request_sweep(shared: &Arc<Shared>, database: DatabaseId, name: &str) {
    let mut caches = shared.caches();
    match caches.janitors.entry(database) {
        Entry::Occupied(mut running) => *running.get_mut() = true,
        Entry::Vacant(idle) => {
            idle.insert(false);
            drop(caches);
            shared
                .store
                .spawn(Box::pin(sweep(shared.clone(), database, name.to_owned())));
        }
    }
}

fn sweep_later(shared: &Arc<Shared>, database: DatabaseId, name: String) {
    if !shared.caches().postponed.insert(database) {
        return;
    }
    let for_task = shared.clone();
    shared.store.spawn(Box::pin(async move {
        let (store, mut left) = (&for_task.store, HISTORY_PAUSE);
        while !left.is_zero() {
            store.sleep(SPACE_POLL).await;
            let has_failed_load = for_task.caches().failed_loads.contains_key(&database);
            left = left.saturating_sub(if has_failed_load || store.is_short_of_space() {
                left
            } else {
                SPACE_POLL
            });
        }
        for_task.caches().postponed.remove(&database);
        request_sweep(&for_task, database, &name);
    }));
}

async fn sweep(shared: Arc<Shared>, database: DatabaseId, name: String) {
    let mut pauses = JANITOR_PAUSES.iter();
    loop {
        let mut cx = Context::new(shared.clone(), "root", &name, 0);
        cx.database = Some(database);
        let result = janitor::run(&mut cx).await;
        drop(cx);
        match result {
            Err(error)
                if ![code::INVALID_CATALOG_NAME, code::ADMIN_SHUTDOWN].contains(&error.code) =>
            {
                if let Some(pause) = pauses.next() {
                    shared.store.sleep(*pause).await;
                    continue;
                }
                tracing::warn!(database = ?name, %error, "cannot erase the data of dropped SQL tables");
                shared.caches().swept.remove(&database);
            }
            Ok(true) => sweep_later(&shared, database, name.clone()),
            _ => drop(shared.caches().failed_loads.remove(&database)),
        }
        let mut caches = shared.caches();
        if caches.janitors.remove(&database) != Some(true) {
            return;
        }
        caches.janitors.insert(database, false);
    }
}

async fn analyze_later(shared: Arc<Shared>, database: DatabaseId, name: String) {
    loop {
        shared.store.sleep(ANALYZE_PAUSE).await;
        shared
            .caches()
            .changes
            .entry(database)
            .and_modify(|changes| changes.recent = 0);
        let mut cx = Context::new(shared.clone(), "root", &name, 0);
        cx.database = Some(database);
        match analyze::run_where_due(&mut cx).await {
            Err(error)
                if ![code::INVALID_CATALOG_NAME, code::ADMIN_SHUTDOWN].contains(&error.code) =>
            {
                tracing::warn!(database = ?name, %error, "cannot update the statistics of SQL tables")
            }
            _ => {}
        }
        let mut caches = shared.caches();
        let Some(changes) = caches.changes.get_mut(&database) else {
            return;
        };
        changes.is_scheduled = changes.recent >= analyze::CHANGED_ROWS_MIN;
        if !changes.is_scheduled {
            return;
        }
    }
}
