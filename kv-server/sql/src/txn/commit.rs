//! The start and the end of a transaction, savepoints, and notifications, which take effect with the commit.

use std::collections::BTreeSet;

use flotilla_sql_store::{Committed, Notification};
use flotilla_sql_types::{Error, Result, code};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128_with_seed};

use super::account::{Charge, Shareable};
use super::checks::Checks;
use super::constraints::Queue;
use super::context::{Access, Context, Isolation, Severity, State, View};
use super::shared::store_error;
use super::spill::Snapshot;
use super::writes::PERMANENT;

/// Each list of sessions carries the snapshots that their transactions have exported.
const EXPORTED_MAX: usize = 1000;

const CHANNEL_BYTES_MAX: usize = 63;
const CHANNELS_MAX: usize = 10_000;
const PAYLOAD_BYTES_MAX: usize = 7999;
/// The most bytes of notifications that one transaction sends.
const NOTIFICATION_BYTES_MAX: usize = 1 << 20;

/// A point to which a transaction can roll back.
pub(crate) struct Savepoint {
    state: State,
    mark: u32,
    notifications: usize,
    notices: usize,
    /// The number of the next portal.
    pub(crate) portals: u64,
    /// For the parts of the state that it alone may keep.
    _memory: Option<Charge>,
}

fn identity(notification: &Notification) -> u128 {
    let seed = xxh3_64(notification.channel.as_bytes());
    xxh3_128_with_seed(notification.payload.as_bytes(), seed)
}

fn size(notification: &Notification) -> usize {
    notification.channel.len() + notification.payload.len() + 16
}

impl Context {
    /// Starts a transaction with the session's default characteristics.
    pub(crate) fn begin(&mut self) {
        let state = &mut self.txn.state;
        state.isolation = state.settings.default_isolation;
        state.is_read_only = state.settings.is_default_read_only;
        state.is_deferrable = state.settings.is_default_deferrable;
        state.is_uncommitted = state.settings.is_default_uncommitted;
        self.start = state.clone();
        self.types.transaction_us = self.types.statement_us;
    }

    /// Starts a transaction with the characteristics that another had. They remain after an error.
    pub(crate) fn begin_chained(&mut self, previous: &Savepoint) {
        self.begin();
        for state in [&mut self.txn.state, &mut self.start] {
            state.isolation = previous.state.isolation;
            state.is_read_only = previous.state.is_read_only;
            state.is_deferrable = previous.state.is_deferrable;
            state.is_uncommitted = previous.state.is_uncommitted;
        }
    }

    /// Whether a new transaction would be READ COMMITTED.
    pub(crate) fn reads_committed(&self) -> bool {
        self.settings().default_isolation == Isolation::ReadCommitted
    }

    pub(crate) fn is_read_only(&self) -> bool {
        self.txn.state.is_read_only
    }

    pub(crate) fn set_isolation(&mut self, isolation: Isolation) -> Result<()> {
        let problem = match (self.txn.snapshot, self.has_savepoints) {
            _ if isolation == self.isolation() => return Ok(()),
            (Some(_), _) => "must be called before any query",
            (None, true) => "must not be called in a subtransaction",
            (None, false) => {
                self.txn.state.isolation = isolation;
                return Ok(());
            }
        };
        let text = format!("SET TRANSACTION ISOLATION LEVEL {problem}");
        Err(Error::new(code::ACTIVE_SQL_TRANSACTION, text))
    }

    pub(crate) fn set_read_only(&mut self, is_read_only: bool) -> Result<()> {
        if !is_read_only
            && self.is_read_only()
            && (self.has_savepoints || self.txn.snapshot.is_some())
        {
            let text = match self.has_savepoints {
                true => "cannot set transaction read-write mode inside a read-only transaction",
                false => "transaction read-write mode must be set before any query",
            };
            return Err(Error::new(code::ACTIVE_SQL_TRANSACTION, text));
        }
        self.txn.state.is_read_only = is_read_only;
        Ok(())
    }

    pub(super) fn set_deferrable(&mut self, is_deferrable: bool) -> Result<()> {
        if self.txn.snapshot.is_some() {
            let text = "SET TRANSACTION [NOT] DEFERRABLE must be called before any query";
            return Err(Error::new(code::ACTIVE_SQL_TRANSACTION, text));
        }
        self.txn.state.is_deferrable = is_deferrable;
        Ok(())
    }

    /// The timestamp of the statement's view, which [`Self::import_snapshot`] accepts.
    pub(super) fn export_snapshot(&mut self) -> Result<String> {
        let mut lists = self.listed_locks.lists();
        if lists.exported.len() == EXPORTED_MAX && !lists.exported.contains(&self.view.at) {
            let text = format!("a transaction can export at most {EXPORTED_MAX} snapshots");
            return Err(Error::new(code::PROGRAM_LIMIT_EXCEEDED, text));
        }
        lists.exported.insert(self.view.at);
        self.txn.has_exported = true;
        Ok(format!("{:016X}", self.view.at))
    }

    /// Makes the transaction read the past, and read-only. That past may have values which were erased before the role got its
    /// privileges, so only a superuser may import a snapshot whose transaction has ended.
    pub(crate) async fn import_snapshot(&mut self, name: &str) -> Result<()> {
        if self.txn.snapshot.is_some() || self.txn.mark > 0 {
            let text = "SET TRANSACTION SNAPSHOT must be called before any query";
            return Err(Error::new(code::ACTIVE_SQL_TRANSACTION, text));
        }
        if self.isolation() == Isolation::ReadCommitted {
            let text = "a snapshot-importing transaction must have isolation level SERIALIZABLE or REPEATABLE READ";
            return Err(Error::new(code::FEATURE_NOT_SUPPORTED, text));
        }
        self.find_database().await?;
        let mut moment = match self.database {
            Some(_) => self.now().await?,
            None => self.txn.latest,
        };
        let mut timestamp = u64::from_str_radix(name, 16).ok();
        if let Some(at) = timestamp.filter(|_| !self.catalog.actor.is_superuser()) {
            timestamp = self.is_exported(at).await?.then_some(at);
        }
        let Some(timestamp) = timestamp.filter(|t| (1..=moment.timestamp).contains(t)) else {
            let text = format!("invalid snapshot identifier: \"{name}\"");
            return Err(Error::new(code::INVALID_PARAMETER_VALUE, text));
        };
        // The stamp of that time is unknown, so this one must equal no other.
        (moment.timestamp, moment.stamp) = (timestamp, !timestamp);
        self.set_snapshot(Some(moment));
        (self.txn.state.is_read_only, self.txn.is_imported) = (true, true);
        Ok(())
    }

    pub(crate) fn savepoint(&mut self) -> Savepoint {
        self.txn.mark = self.txn.mark.saturating_add(1);
        let (pinned, state) = (self.pin_catalog(), &self.txn.state);
        let oids = state.newer_storages.len() + state.written_tables.len();
        let bytes = pinned + state.constraints.copied_bytes() + oids * size_of::<u64>();
        Savepoint {
            // Beyond the limits, the session's next charge fails.
            _memory: (bytes > 0).then(|| self.cancel.force_charge(bytes)),
            ..self.mark_statement()
        }
    }

    /// Counts the memory of open savepoints and their names, or fails with 53200.
    pub(crate) fn count_savepoints(&mut self, count: usize) -> Result<()> {
        self.cancel.charge(size_of::<Savepoint>())?;
        let memory = self
            .txn
            .savepoint_memory
            .get_or_insert_with(|| self.spill.reservation());
        memory.grow_to(count * (size_of::<Savepoint>() + 96))
    }

    /// `READ ONLY` ends with the savepoint under which it was set.
    pub(crate) fn release(&mut self, savepoint: &Savepoint) {
        self.txn.state.is_read_only = savepoint.state.is_read_only;
    }

    /// Undoes the writes, settings and notifications since a savepoint, and releases the locks. Its reads still count.
    pub(crate) fn roll_back_to(&mut self, savepoint: &Savepoint) {
        self.txn.state = savepoint.state.clone();
        self.free_undone_writes();
        self.keep_sequence_states();
        self.apply_settings();
        self.undo_notifications(savepoint.notifications);
        self.txn.held.release_since(savepoint.mark);
        if self.txn.needs_finish {
            self.listed_locks
                .lists()
                .transaction
                .retain(|lock| lock.1 < savepoint.mark);
            self.connection.release_since(savepoint.mark);
        }
    }

    /// The state at the start of a statement, for [`Self::undo_statement`].
    pub(crate) fn mark_statement(&self) -> Savepoint {
        Savepoint {
            state: self.txn.state.clone(),
            mark: self.txn.mark,
            notifications: self.txn.notifications.len(),
            notices: self.notices.len(),
            portals: self.routines.portals,
            _memory: None,
        }
    }

    /// Undoes a statement that starts again. It keeps its locks.
    pub(crate) fn undo_statement(&mut self, start: &Savepoint) {
        self.txn.state = start.state.clone();
        self.apply_settings();
        self.undo_notifications(start.notifications);
        self.notices.truncate(start.notices);
        self.routines.due = None;
    }

    fn undo_notifications(&mut self, kept: usize) {
        let txn = &mut self.txn;
        for notification in txn.notifications.drain(kept..) {
            txn.notified.remove(&identity(&notification));
            txn.notification_bytes -= size(&notification);
        }
    }

    /// Commits the transaction, or rolls it back and fails. Its locks are free when this returns.
    pub(crate) async fn commit(&mut self) -> Result<()> {
        let result = match self.txn.state.role_changes.take() {
            None => self.try_commit().await,
            Some(changes) => self.commit_with_roles(changes).await,
        };
        let is_unknown = matches!(&result, Err(e) if e.code == code::STATEMENT_COMPLETION_UNKNOWN);
        let notifications = match result {
            Ok(()) => Some(std::mem::take(&mut self.txn.notifications)),
            Err(_) if is_unknown && !self.txn.notifications.is_empty() => None,
            Err(_) => Some(Vec::new()),
        };
        if result.is_err() {
            if self.changes_channels() {
                // A failure leaves the session with channels too many or too few. The store then reports the loss as an event.
                let _ = self.register(&self.start.channels).await;
            }
            self.txn.state = self.start.clone();
        }
        self.end(notifications).await;
        result
    }

    pub(super) async fn try_commit(&mut self) -> Result<()> {
        if self.changes_channels() {
            self.register(&self.txn.state.channels).await?;
        }
        if !self.has_writes() {
            return Ok(());
        }
        Box::pin(self.commit_writes()).await.inspect_err(|error| {
            if error.code == code::DISK_FULL
                && self.txn.needs_janitor
                && self.store().is_short_of_space()
                && let Some(database) = self.database
            {
                let mut caches = self.shared.caches();
                (caches.failed_loads.entry(database).or_default()).extend(&self.txn.new_storages);
            }
        })
    }

    pub(super) fn trace(&mut self, committed: &Committed) {
        if self.settings().is_tracing {
            let range = |(id, leader): &(u64, u64)| format!("{id} (leader {leader:x})");
            let ranges: Vec<_> = committed.ranges.iter().map(range).collect();
            let (at, ranges) = (committed.timestamp, ranges.join(", "));
            let text = format!("committed at {at}, ranges: {ranges}");
            self.notice(Severity::Notice, code::SUCCESSFUL_COMPLETION, text);
        }
    }

    pub(crate) async fn roll_back(&mut self) {
        let undone = std::mem::replace(&mut self.txn.state, self.start.clone());
        if !undone.changes_schema {
            // Otherwise a session that never commits would plan each statement again.
            self.txn.state.schema = undone.schema;
        }
        self.keep_sequence_states();
        self.end(Some(Vec::new())).await;
    }

    async fn end(&mut self, notifications: Option<Vec<Notification>>) {
        if self.buffers[PERMANENT].has_files() {
            // Closing large files takes a while.
            let buffer = &mut self.buffers[PERMANENT];
            self.cancel
                .clean_up(|| buffer.roll_back(&Snapshot::default()))
                .await;
        }
        self.end_writes();
        let txn = &mut self.txn;
        let needs_finish = std::mem::take(&mut txn.needs_finish);
        let state = &mut txn.state;
        if std::mem::take(&mut state.changes_schema) {
            (state.schema.stamp, state.schema_growth) = (None, 0);
        }
        state.constraints = Queue::default();
        self.routines.due = None;
        state.newer_storages.clear();
        state.written_tables.clear();
        state.settings = state.lasting_settings.clone();
        self.view = View {
            at: 0,
            writes: state.writes.clone(),
        };
        self.start = state.clone();
        (txn.mark, txn.notification_bytes) = (0, 0);
        if !txn.checks.is_empty() {
            txn.checks = Checks::default();
        }
        txn.is_imported = false;
        if std::mem::take(&mut txn.has_exported) {
            self.listed_locks.lists().exported.clear();
        }
        (txn.savepoint_memory, self.pins.last) = (None, None);
        txn.held.clear();
        (txn.id, txn.outdated) = (None, None);
        txn.sequence_states.clear();
        txn.notifications = Vec::new();
        txn.notified.clear();
        self.set_snapshot(None);
        self.forget_present();
        self.expect_execute(false);
        self.listed_sessions = None;
        self.count_schema();
        self.cancel.set_blocks_others(!self.advisory.is_empty());
        self.apply_settings();
        if needs_finish {
            self.listed_locks.lists().transaction.clear();
            self.connection.finish(notifications).await;
        }
    }

    fn changes_channels(&self) -> bool {
        !self.start.channels.is_same(&self.txn.state.channels)
    }

    async fn register(&self, channels: &BTreeSet<String>) -> Result<()> {
        let Some(database) = self.database else {
            return Ok(());
        };
        let channels = channels.iter().cloned().collect();
        let reply = self.connection.listen(database, channels).await;
        reply.map_err(store_error)
    }

    pub(crate) fn takes_events(&self) -> bool {
        // Advisory locks of a transaction are among those that need a finish.
        !self.start.channels.is_empty() || !self.advisory.is_empty() || self.txn.needs_finish
    }

    pub(crate) async fn listen(&mut self, channel: &str) -> Result<()> {
        self.ensure_database().await?;
        if self.txn.state.channels.len() >= CHANNELS_MAX {
            let text = format!("a session can listen on at most {CHANNELS_MAX} channels");
            return Err(Error::new(code::PROGRAM_LIMIT_EXCEEDED, text));
        }
        self.change_channels()?.insert(channel.to_owned());
        Ok(())
    }

    pub(crate) fn unlisten(&mut self, channel: &str) -> Result<()> {
        if !self.txn.state.channels.is_empty() {
            self.change_channels()?.remove(channel);
        }
        Ok(())
    }

    pub(crate) fn unlisten_all(&mut self) {
        if !self.txn.state.channels.is_empty() {
            self.txn.state.channels = Shareable::default();
        }
    }

    fn change_channels(&mut self) -> Result<&mut BTreeSet<String>> {
        let channels = &mut self.txn.state.channels;
        let bytes = (channels.len() + 1) * (CHANNEL_BYTES_MAX + size_of::<String>());
        Ok(channels.change(self.cancel.charge(bytes)?))
    }

    pub(crate) async fn notify(&mut self, channel: &str, payload: &str) -> Result<()> {
        self.check_access(Access::Write)?;
        let invalid = |text: &str| Err(Error::new(code::INVALID_PARAMETER_VALUE, text));
        match (channel.len(), payload.len()) {
            (0, _) => return invalid("channel name cannot be empty"),
            (n, _) if n > CHANNEL_BYTES_MAX => return invalid("channel name too long"),
            (_, n) if n > PAYLOAD_BYTES_MAX => return invalid("payload string too long"),
            _ => {}
        }
        let notification = Notification {
            database: self.ensure_database().await?,
            channel: channel.to_owned(),
            payload: payload.to_owned(),
            sender: self.process_id,
        };
        let txn = &mut self.txn;
        if txn.notification_bytes + size(&notification) > NOTIFICATION_BYTES_MAX {
            let text = "a transaction can send at most 1 MiB of notifications";
            return Err(Error::new(code::PROGRAM_LIMIT_EXCEEDED, text));
        }
        if txn.notified.insert(identity(&notification)) {
            txn.notification_bytes += size(&notification);
            txn.notifications.push(notification);
            txn.needs_finish = true;
        }
        Ok(())
    }
}
