//! The context of a session: its connection, its transaction, and the statement that is running.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use flotilla_sql_store::{
    Connection, DatabaseId, Mode, Moment, Name, Notification, Store, StoreErrorKind, Timestamp,
};
use flotilla_sql_types::calendar::UNIX_EPOCH_US;
use flotilla_sql_types::{self as types, Error, Result, Value, budget, code};

use super::account::{Account, Charge, Ledger, Shareable};
use super::authority::Authority;
use super::cancel::Cancel;
use super::catalog::Schema;
use super::checks::Checks;
use super::constraints::Queue;
use super::held::Held;
use super::limits::Reservation;
use super::pins::Pins;
use super::role_changes::RoleChanges;
use super::routines::Routines;
use super::settings::Settings;
use super::shared::{Shared, store_error};
use super::spill::{Buffer, Spill};
use super::writes::Writes;
pub use crate::schema::roles::Access;
use crate::schema::roles::Actor;
use crate::schema::{Catalog, Table, arena, is_temporary};

/// The databases that exist, empty, before anything has been stored.
pub(crate) const IMPLICIT_DATABASES: [&str; 2] = ["postgres", "template1"];
/// It stays empty, because it accepts no connections.
pub(crate) const EMPTY_TEMPLATE: &str = "template0";
/// The start of the name that a database has until it is complete.
pub(crate) const UNFINISHED_PREFIX: &str = "pg_unfinished_";
/// The most notices that one statement sends; one more says that there were others.
const NOTICES_MAX: usize = 1000;
/// The most bytes of the notices that the routines of one statement raise.
const RAISED_BYTES_MAX: usize = 8 << 20;
/// The levels of `RAISE` that [`Severity`] lacks. The field `routine` of a notice carries them.
const MINOR_LEVELS: [&str; 3] = ["INFO", "LOG", "DEBUG"];

/// The severity of a [`Notice`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Severity {
    /// `NOTICE`.
    Notice,
    /// `WARNING`.
    Warning,
}

/// A message for the client that does not fail the statement.
#[derive(Debug)]
pub struct Notice {
    /// The severity.
    pub severity: Severity,
    /// The code and the texts.
    pub fields: Error,
}

impl Notice {
    /// The severity as the protocol names it.
    pub fn level(&self) -> &'static str {
        match self.severity {
            Severity::Notice => self
                .fields
                .routine
                .filter(|it| MINOR_LEVELS.contains(it))
                .unwrap_or("NOTICE"),
            Severity::Warning => "WARNING",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Isolation {
    ReadCommitted,
    RepeatableRead,
    Serializable,
}

/// The data that a statement or a portal reads.
#[derive(Clone, Default)]
pub(crate) struct View {
    pub(super) at: Timestamp,
    pub(super) writes: Writes,
}

impl View {
    pub(crate) fn hide_own_writes(&mut self) {
        self.writes = Writes::default();
    }

    pub(crate) fn timestamp(&self) -> Timestamp {
        self.at
    }
}

/// The part of a transaction that `ROLLBACK TO` restores.
#[derive(Clone)]
pub(super) struct State {
    pub(super) isolation: Isolation,
    pub(super) is_read_only: bool,
    /// It has no effect, since a transaction that only reads never conflicts.
    pub(super) is_deferrable: bool,
    /// Whether the client calls its level READ UNCOMMITTED.
    pub(super) is_uncommitted: bool,
    pub(super) writes: Writes,
    pub(super) changes_schema: bool,
    /// The bytes of memory that the transaction has added to the permanent descriptors.
    pub(super) schema_growth: usize,
    pub(super) role_changes: Option<Arc<RoleChanges>>,
    pub(super) schema: Schema,
    /// See [`Context::note_newer_storage`].
    pub(super) newer_storages: BTreeSet<u32>,
    /// Above READ COMMITTED, the tables that were unchanged since the snapshot when the transaction had locked them for writing.
    pub(super) written_tables: BTreeSet<u32>,
    pub(super) constraints: Queue,
    /// The settings in effect, and those that remain after the commit.
    pub(super) settings: Arc<Settings>,
    pub(super) lasting_settings: Arc<Settings>,
    /// The channels on which the session listens after the commit.
    pub(super) channels: Shareable<BTreeSet<String>>,
}

pub(super) struct Transaction {
    pub(super) state: State,
    /// The moment of the first statement that needed one.
    pub(super) snapshot: Option<Moment>,
    /// The newest timestamp that the session has received.
    pub(super) latest: Moment,
    pub(super) outdated: Option<Box<super::catalog::Outdated>>,
    pub(super) checks: Checks,
    pub(super) held: Held,
    /// The storages that it has created.
    pub(super) new_storages: BTreeSet<u32>,
    pub(super) savepoint_memory: Option<Reservation>,
    pub(super) mark: u32,
    /// The result of `txid_current`.
    pub(super) id: Option<Timestamp>,
    pub(super) statement: u64,
    /// The timestamp of `latest` when the statement started.
    pub(super) before_statement: Timestamp,
    /// The versions of the tables that were current when the statement had locked them for writing.
    pub(super) checked_versions: Vec<u128>,
    pub(super) is_imported: bool,
    pub(super) has_exported: bool,
    /// Whether the oracle may know of the transaction.
    pub(super) needs_finish: bool,
    pub(super) notifications: Vec<Notification>,
    pub(super) notified: BTreeSet<u128>,
    pub(super) notification_bytes: usize,
    pub(super) needs_janitor: bool,
    /// The newest states of the sequences that count in the transaction's writes, by their keys.
    pub(super) sequence_states: BTreeMap<Bytes, Bytes>,
}

pub(crate) struct Context {
    /// Those of the client and of the server. The library has none.
    pub(crate) addresses: [Option<std::net::SocketAddr>; 2],
    pub(crate) is_encrypted: bool,
    /// The named ones.
    pub(crate) statements: BTreeMap<String, super::ListedStatement>,
    pub(super) cursors: Vec<std::sync::Weak<super::ListedCursor>>,
    /// Storages, and how many of their keys the transaction has sent to the store.
    pub(crate) written: Vec<(u32, u64)>,
    /// For the functions of `flotilla_sql_types`.
    pub(crate) types: types::Context,
    /// The values of `$1` and so on.
    pub(crate) parameters: Vec<Value>,
    /// The executor's results of subqueries, for one run of a statement.
    pub(crate) scratch: Option<Box<dyn Any + Send + Sync>>,
    pub(crate) notices: Vec<Notice>,
    pub(crate) routines: Routines,
    /// What the current role may do apart from its privileges on objects.
    pub(crate) access: Access,
    pub(super) authority: Box<Authority>,
    pub(crate) cancel: Arc<Cancel>,
    pub(crate) shared: Arc<Shared>,
    pub(crate) connection: Arc<dyn Connection>,
    pub(crate) view: View,
    pub(crate) process_id: i32,
    /// The name with which the client logged in.
    pub(crate) user: String,
    pub(crate) database_name: String,
    /// `None` while the default database has not been created.
    pub(crate) database: Option<DatabaseId>,
    /// Whether the client has opened a transaction block, or has sent several statements in one message.
    pub(crate) is_in_block: bool,
    pub(crate) has_savepoints: bool,
    pub(super) txn: Transaction,
    pub(super) catalog: Arc<Catalog>,
    /// The writes of the transaction, and the keys of temporary relations.
    pub(super) buffers: Box<[Buffer; 2]>,
    /// The state at the start of the transaction.
    pub(super) start: State,
    /// The settings that `RESET` restores.
    pub(super) initial_settings: Arc<Settings>,
    /// The advisory locks of the session, with the number of their grants.
    pub(super) advisory: BTreeMap<(Name, Mode), u32>,
    pub(super) advisory_memory: Charge,
    /// The last number that the session took from each sequence, and the oid of the last of them.
    pub(super) sequence_values: BTreeMap<u32, i64>,
    pub(super) last_sequence: Option<u32>,
    pub(super) numbers: Vec<super::sequences::Numbers>,
    pub(super) rounds: super::rounds::Rounds,
    /// The sessions of the cluster, with the number and the timestamp of the statement that has asked for them.
    pub(super) listed_sessions: Option<((u64, Timestamp), super::listed_sessions::Sessions)>,
    pub(super) listed_locks: Arc<super::listed_locks::ListedLocks>,
    pub(crate) spill: Spill,
    pub(crate) ledger: Ledger,
    pub(super) schema_memory: Charge,
    pub(super) pins: Pins,
    pub(super) slice_start_us: i64,
    /// The timestamp and the count in the last key that [`Self::new_row_key`] returned.
    row_key: (Timestamp, u64),
}

impl types::Host for Cancel {
    fn now_us(&self) -> i64 {
        self.store.clock_us() + UNIX_EPOCH_US
    }

    fn needs_all_rows(&self) -> bool {
        self.needs_all_rows.load(Relaxed)
    }

    fn escapes_bytes(&self) -> bool {
        self.escapes_bytes.load(Relaxed)
    }

    fn search_settings(&self) -> types::search::Settings {
        *self.search()
    }

    fn random(&self) -> u64 {
        self.store.random()
    }

    fn pseudo_random(&self) -> u64 {
        let (seed, count) = &self.draws;
        let number = count.fetch_add(1, Relaxed).to_le_bytes();
        xxhash_rust::xxh3::xxh3_64_with_seed(&number, *seed.get_or_init(|| self.store.random()))
    }

    fn check_cancel(&self) -> Result<()> {
        budget::Owner::check_time(self)
    }
}

impl Context {
    pub(crate) fn new(shared: Arc<Shared>, user: &str, database: &str, process_id: i32) -> Self {
        let account = Arc::new(Account::new(shared.limits, shared.memory.clone()));
        let cancel = Arc::new(Cancel::new(shared.store.clone(), account.clone()));
        let settings = Arc::new(Settings::default());
        let state = State {
            isolation: Isolation::ReadCommitted,
            is_read_only: false,
            is_deferrable: false,
            is_uncommitted: false,
            writes: Writes::default(),
            changes_schema: false,
            schema_growth: 0,
            role_changes: None,
            schema: Schema::empty(),
            newer_storages: BTreeSet::new(),
            written_tables: BTreeSet::new(),
            constraints: Queue::default(),
            settings: settings.clone(),
            lasting_settings: settings.clone(),
            channels: Shareable::default(),
        };
        let catalog = Arc::new(Catalog::new(
            state.schema.objects.clone(),
            settings.search_path.clone(),
            Arc::default(),
            Actor::bootstrap(),
            None,
            database,
        ));
        Self {
            schema_memory: Charge::new(account.clone()),
            advisory_memory: Charge::new(account.clone()),
            pins: Pins::default(),
            written: Vec::new(),
            cursors: Vec::new(),
            is_encrypted: false,
            statements: BTreeMap::new(),
            addresses: [None; 2],
            types: types::Context {
                names: Some(catalog.clone()),
                ..types::Context::new(cancel.clone())
            },
            catalog,
            buffers: Box::new([Buffer::default(), Buffer::for_temporary_tables()]),
            parameters: Vec::new(),
            scratch: None,
            notices: Vec::new(),
            routines: Routines::default(),
            access: Access::Root,
            authority: Box::default(),
            cancel,
            connection: shared.store.connect().into(),
            spill: shared.new_spill(),
            shared,
            view: View::default(),
            process_id,
            user: user.to_owned(),
            database_name: database.to_owned(),
            database: None,
            is_in_block: false,
            has_savepoints: false,
            txn: Transaction {
                before_statement: 0,
                checked_versions: Vec::new(),
                is_imported: false,
                has_exported: false,
                state: state.clone(),
                snapshot: None,
                latest: Moment::default(),
                outdated: None,
                checks: Checks::default(),
                held: Held::default(),
                new_storages: BTreeSet::new(),
                savepoint_memory: None,
                mark: 0,
                id: None,
                statement: 0,
                needs_finish: false,
                notifications: Vec::new(),
                notified: BTreeSet::new(),
                notification_bytes: 0,
                needs_janitor: false,
                sequence_states: BTreeMap::new(),
            },
            start: state,
            initial_settings: settings,
            advisory: BTreeMap::new(),
            sequence_values: BTreeMap::new(),
            last_sequence: None,
            numbers: Vec::new(),
            rounds: super::rounds::Rounds::default(),
            listed_sessions: None,
            listed_locks: Arc::default(),
            ledger: Ledger::new(Charge::new(account)),
            slice_start_us: 0,
            row_key: (0, 0),
        }
    }

    pub(crate) fn store(&self) -> &dyn Store {
        &*self.shared.store
    }

    pub(crate) fn isolation(&self) -> Isolation {
        self.txn.state.isolation
    }

    pub(crate) fn settings(&self) -> &Arc<Settings> {
        &self.txn.state.settings
    }

    /// Looks the session's database up, unless it is known. Only an implicit one may be missing.
    pub(crate) async fn find_database(&mut self) -> Result<()> {
        if self.database.is_none() {
            let all = self.store().databases().await.map_err(store_error)?;
            let name = &self.database_name;
            self.database = all.iter().find(|(n, _)| n == name).map(|(_, id)| *id);
            if self.database.is_none() && name == EMPTY_TEMPLATE {
                let text = format!("database \"{name}\" is not currently accepting connections");
                return Err(Error::new("55000", text));
            }
            if self.database.is_none() && !IMPLICIT_DATABASES.contains(&&**name) {
                let text = format!("database \"{name}\" does not exist");
                return Err(Error::new("3D000", text));
            }
        }
        Ok(())
    }

    /// The session's database, which this creates at its first write, lock or `LISTEN`.
    pub(crate) async fn ensure_database(&mut self) -> Result<DatabaseId> {
        if let Some(database) = self.database {
            return Ok(database);
        }
        match self.store().create_database(&self.database_name).await {
            Err(error) if error.kind != StoreErrorKind::Exists => return Err(store_error(error)),
            _ => self.find_database().await?,
        }
        let dropped = || Error::new("3D000", "the database was dropped");
        let database = self.database.ok_or_else(dropped)?;
        self.open_view().await?;
        Ok(database)
    }

    /// Forgets earlier cancel requests, and starts the timeout of a call from the client. [`Cancel::run`] follows.
    pub(crate) fn start_call(&self) -> Arc<Cancel> {
        self.cancel.forget_requests();
        self.end_shared_round();
        self.cancel
            .start_timeout(self.settings().statement_timeout_ms);
        self.cancel.clone()
    }

    /// Starts the clock of a statement.
    pub(crate) fn start_statement(&mut self) {
        let now = self.store().clock_us();
        (self.types.statement_us, self.slice_start_us) = (now + UNIX_EPOCH_US, now);
        self.txn.statement += 1;
        self.txn.before_statement = self.txn.latest.timestamp;
        self.txn.checked_versions.clear();
        self.end_shared_round();
        self.numbers.clear();
        self.routines.due = None;
        self.cancel
            .start_timeout(self.settings().statement_timeout_ms);
        budget::release();
    }

    /// Allocates a timestamp.
    pub(super) async fn now(&mut self) -> Result<Moment> {
        let reply = self.cancel.interruptible(self.connection.now(), 0).await?;
        self.txn.latest = reply.map_err(store_error)?;
        Ok(self.txn.latest)
    }

    /// Gives the statement its view and its catalog.
    pub(crate) async fn open_view(&mut self) -> Result<()> {
        if self.database.is_none() {
            self.find_database().await?;
        }
        if self.database.is_some() {
            let moment = match self.txn.snapshot {
                Some(moment) if self.isolation() != Isolation::ReadCommitted => moment,
                _ => self.now().await?,
            };
            return self.open_view_at(moment).await;
        }
        self.view.writes = self.save_writes();
        Ok(())
    }

    /// Sets the moment of the transaction's first read. The store keeps the history from there on.
    pub(super) fn set_snapshot(&mut self, moment: Option<Moment>) {
        self.txn.snapshot = moment;
        let at = moment.map(|moment| moment.timestamp);
        self.connection.pin(self.database.zip(at));
    }

    pub(super) async fn open_view_at(&mut self, moment: Moment) -> Result<()> {
        let is_old = self.txn.snapshot.is_some() && self.isolation() != Isolation::ReadCommitted;
        if self.txn.snapshot.is_none() {
            self.set_snapshot(Some(moment));
        }
        self.view.at = moment.timestamp;
        self.view.writes = self.save_writes();
        if self.buffers.iter().any(Buffer::is_due) {
            Box::pin(self.maintain_buffers()).await?;
        }
        self.use_schema_of(moment).await?;
        if is_old && !self.catalog.actor.is_superuser() {
            Box::pin(self.follow_privileges()).await?;
        }
        Ok(())
    }

    /// Fails unless the user and the transaction may write. `command` is for the message.
    pub(crate) fn check_writable(&self, command: &str) -> Result<()> {
        self.check_access(Access::Write)?;
        self.check_not_read_only(command)
    }

    pub(crate) fn check_not_read_only(&self, command: &str) -> Result<()> {
        if self.txn.state.is_read_only {
            let text = format!("cannot execute {command} in a read-only transaction");
            return Err(Error::new(code::READ_ONLY_SQL_TRANSACTION, text));
        }
        Ok(())
    }

    /// Fails unless the transaction may change the content of a relation. A read-only transaction may change a temporary one.
    pub(crate) fn check_relation_writable(&self, oid: u32, command: &str) -> Result<()> {
        match is_temporary(oid) {
            true => Ok(()),
            false => self.check_not_read_only(command),
        }
    }

    /// Fails with 42501 unless the user has a permission.
    pub(crate) fn check_access(&self, needed: Access) -> Result<()> {
        if self.access >= needed {
            return Ok(());
        }
        let name = &self.database_name;
        let hint = match needed {
            Access::Root => "Only a superuser, who has the role root, can do this.".to_owned(),
            Access::Write => format!("The user needs write permission on the prefix @sql:{name}/."),
            _ => format!("The user needs read permission on the prefix @sql:{name}/."),
        };
        Err(Error::new("42501", format!("permission denied for database {name}")).hint(hint))
    }

    /// Queues a notice for the client.
    pub(crate) fn notice(&mut self, severity: Severity, code: &'static str, text: String) {
        let fields = match self.notices.len() {
            ..NOTICES_MAX => Error::new(code, text),
            NOTICES_MAX => Error::new("00000", "further notices are omitted"),
            _ => return,
        };
        self.notices.push(Notice { severity, fields });
    }

    /// Queues a message of `RAISE`, unless `client_min_messages` hides it.
    pub(crate) fn raise_notice(&mut self, level: &str, mut fields: Error) -> Result<()> {
        let least = self.show("client_min_messages")?;
        let is_shown = match level {
            "warning" => self.settings().shows_warnings,
            "notice" => self.settings().shows_notices,
            _ => level == "info" || level == least || least.starts_with("debug"),
        };
        let bytes = &mut self.routines.raised_bytes;
        *bytes = if self.notices.is_empty() { 0 } else { *bytes };
        if !is_shown || *bytes > RAISED_BYTES_MAX {
            return Ok(());
        }
        *bytes += error_size(&fields);
        let memory = &mut self.routines.raised_memory;
        let memory = memory.get_or_insert_with(|| self.cancel.force_charge(0));
        if *bytes > RAISED_BYTES_MAX || memory.resize(2 * *bytes).is_err() {
            *bytes = RAISED_BYTES_MAX + 1;
            fields = Error::new("00000", "further notices are omitted");
        }
        fields.routine = MINOR_LEVELS
            .into_iter()
            .find(|it| it.eq_ignore_ascii_case(level))
            .or(fields.routine);
        let severity = if level == "warning" {
            Severity::Warning
        } else {
            Severity::Notice
        };
        self.notices.push(Notice { severity, fields });
        Ok(())
    }

    /// A key that no row has had, for a table without a primary key. Nobody else can know it, so it needs no lock.
    pub(crate) fn new_row_key(&mut self, table: &Table) -> Bytes {
        let timestamp = self.txn.latest.timestamp;
        self.row_key = match self.row_key {
            (last, count) if last >= timestamp => (last, count + 1),
            _ => (timestamp, 0),
        };
        arena::encode(&mut |key| {
            key.extend(table.storage.to_be_bytes());
            key.extend(self.row_key.0.to_be_bytes());
            key.extend(self.row_key.1.to_be_bytes());
        })
    }

    /// Runs the janitor in the background after the transaction has ended, whatever its outcome.
    pub(crate) fn request_janitor(&mut self) {
        self.txn.needs_janitor = true;
    }

    pub(crate) fn take_janitor_request(&mut self) -> bool {
        std::mem::take(&mut self.txn.needs_janitor)
    }
}

/// The memory of an error or a notice.
pub(crate) fn error_size(error: &Error) -> usize {
    let texts = [
        &error.detail,
        &error.hint,
        &error.context,
        &error.schema,
        &error.table,
        &error.column,
        &error.constraint,
    ];
    size_of_val(&**error)
        + error.message.len()
        + texts.into_iter().flatten().map(String::len).sum::<usize>()
}
