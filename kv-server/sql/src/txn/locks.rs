//! Locks on tables, rows and keys, and the second read of a row after its lock.

use std::sync::Arc;

use bytes::Bytes;
use flotilla_sql_store::batch::Spans;
use flotilla_sql_store::extents::{Extent, Place, PlacedRequest};
use flotilla_sql_store::testing::{Bug, bug};
use flotilla_sql_store::{
    DatabaseId, Direction, Grant, LockRequest, Mode, Name, Pending, Scope, StoreErrorKind, Wait,
};
use flotilla_sql_types::{Error, Result, Value, code};
use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::context::{Context, Isolation};
use super::listed_locks::Target;
use super::reads::{UNSORTED_KEYS_MAX, try_join};
use super::shared::store_error;
use crate::schema::Table;

/// The code of the error that makes the session run a statement again. It never reaches a client.
const RESTART: &str = "FL001";

/// The object of a lock.
#[derive(Clone, Copy)]
pub(crate) enum LockName<'a> {
    /// An object with a descriptor, by its oid.
    Relation(u32),
    /// The right to write the descriptor with this oid. `pg_locks` lists it as an object, while a session waits for it.
    Descriptor(u32),
    /// A row, an entry of a unique index, or any other key.
    Key(&'a [u8]),
    /// A name within the schema with this oid.
    Name(u32, &'a str),
    /// A storage that a session fills or erases.
    Storage(u32),
    /// A role, in all databases. A descriptor that starts to refer to it takes a shared lock, and `DROP ROLE` an exclusive one.
    Role(u32),
    /// An advisory lock; the flag is set for a key of two 32-bit halves.
    Advisory(i64, bool),
}

impl LockName<'_> {
    pub(super) fn target(self) -> Target {
        match self {
            Self::Relation(oid) => Target::Relation(oid),
            Self::Advisory(key, is_pair) => Target::Advisory(key, is_pair),
            Self::Key(_) => Target::Row,
            Self::Descriptor(oid) => Target::Descriptor(oid),
            Self::Name(..) | Self::Storage(_) | Self::Role(_) => Target::Name,
        }
    }
}

/// The state of a row after [`Context::lock_rows`].
pub(crate) enum Locked {
    /// It is locked, and as the statement's view has it.
    Same,
    /// It is locked, and another transaction has changed it to this value. The caller must check its conditions again.
    Changed(Bytes),
    /// Another transaction has deleted it.
    Gone,
    /// Another transaction holds its lock.
    Skipped,
    /// The request had enough locks before it reached this row.
    NotTried,
}

/// Stands for the key of a [`Locked::Changed`] row while the caller tests it again. In PostgreSQL each version has a `ctid` of its own, so a
/// condition on the old `ctid` rejects the new version. This one equals no key, and follows all.
pub(crate) fn address_of_new_version(key: &[u8]) -> Value {
    Value::bytes(&[&u32::MAX.to_be_bytes(), key].concat())
}

pub(crate) fn is_restart(error: &Error) -> bool {
    // A routine can raise any code.
    error.code == RESTART && error.routine.is_none()
}

/// For a query that cannot start again, because the client may have some of its rows.
pub(crate) fn without_restart(error: Error) -> Error {
    if is_restart(&error) {
        concurrent_update()
    } else {
        error
    }
}

pub(super) fn concurrent_update() -> Error {
    let text = "could not serialize access due to concurrent update";
    Error::new(code::SERIALIZATION_FAILURE, text)
}

impl Context {
    /// The error that starts the statement again with a new view; it keeps its locks. Above READ COMMITTED it is 40001.
    pub(crate) fn restart(&self) -> Error {
        match self.isolation() {
            Isolation::ReadCommitted => Error::new(RESTART, "the statement must start again"),
            _ => concurrent_update(),
        }
    }

    /// Members of different versions share the oracle, so these hashes must never change.
    pub(super) fn hash(&self, name: LockName<'_>) -> Name {
        let database = self.database.map_or(0, |id| id.0);
        let hash = |kind: u128, bytes: &[u8]| xxh3_128_with_seed(bytes, database) << 3 | kind;
        match name {
            LockName::Relation(oid) => hash(0, &oid.to_be_bytes()),
            LockName::Descriptor(oid) => hash(7, &oid.to_be_bytes()),
            LockName::Key(key) => hash(1, key),
            LockName::Name(schema, name) => {
                hash(2, &[&schema.to_be_bytes(), name.as_bytes()].concat())
            }
            LockName::Storage(storage) => hash(3, &storage.to_be_bytes()),
            LockName::Role(oid) => u128::from(oid) << 3 | 6,
            LockName::Advisory(key, is_pair) => hash(4 + u128::from(is_pair), &key.to_be_bytes()),
        }
    }

    pub(super) async fn request(&mut self, request: LockRequest) -> Result<Option<Grant>> {
        self.request_placed(Arc::new(request.into())).await
    }

    pub(super) async fn request_placed(
        &mut self,
        request: Arc<PlacedRequest>,
    ) -> Result<Option<Grant>> {
        if request.locks.iter().any(|lock| lock.1 != Mode::AccessShare) {
            self.cancel.set_blocks_others(true);
        }
        let reply = self.connection.lock(request);
        let timeout_ms = self.settings().lock_timeout_ms;
        match self.cancel.interruptible(reply, timeout_ms).await? {
            Ok(grant) => {
                self.txn.latest = grant.moment;
                Ok(Some(grant))
            }
            Err(error) if error.kind == StoreErrorKind::LockTaken => Ok(None),
            Err(error) => Err(store_error(error)),
        }
    }

    /// Takes locks until the end of the transaction, in order, and tells for each whether the transaction has it now. With
    /// [`Wait::Never`] it gets all or none. It creates the database if this is its first use.
    pub(crate) async fn lock(
        &mut self,
        locks: &[(LockName<'_>, Mode)],
        wait: Wait,
    ) -> Result<Vec<bool>> {
        let database = self.ensure_database().await?;
        let mut has = vec![false; locks.len()];
        // The oracle must see every candidate, to stop at the right one.
        let is_counted = matches!(wait, Wait::Skip(wanted) if wanted < locks.len());
        let mut may_escalate = !is_counted;
        while let Some(request) = self.missing_locks(database, locks, wait, is_counted, &mut has)? {
            self.txn.needs_finish = true;
            let has_keys = !request.extents.is_empty();
            if may_escalate && has_keys && self.wants_intervals(request.locks.len()) {
                may_escalate = false;
                if Box::pin(self.escalate(&request)).await? {
                    has.fill(true);
                }
                continue;
            }
            if wait == Wait::Queue {
                let first = locks.iter().zip(&has).find(|(_, has)| !**has);
                self.listed_locks.lists().awaited =
                    first.map(|((name, mode), _)| (name.target(), *mode));
            }
            let reply = self.request_placed(request.clone()).await;
            self.listed_locks.lists().awaited = None;
            let is_crowded = has_keys
                && !is_counted
                && !bug(Bug::FullTableNoEscalation)
                && reply
                    .as_ref()
                    .is_err_and(|error| error.code == code::OUT_OF_MEMORY);
            if is_crowded && !std::mem::replace(&mut self.txn.held.is_crowded, true) {
                may_escalate = true;
                continue;
            }
            // In a crowded table only an interval would do, and another transaction is in its way.
            let is_taken = is_crowded && wait != Wait::Queue;
            if !is_taken && let Some(grant) = reply? {
                self.note_grant(locks, &request, &grant, &mut has);
                self.count_locks()?;
            }
            break;
        }
        Ok(has)
    }

    /// Marks the locks that the transaction has or does not need, and returns the request for the others.
    fn missing_locks(
        &self,
        database: DatabaseId,
        locks: &[(LockName<'_>, Mode)],
        wait: Wait,
        is_counted: bool,
        has: &mut [bool],
    ) -> Result<Option<Arc<PlacedRequest>>> {
        let (mut missing, mut extents) = (Vec::new(), Vec::new());
        for (&(name, mode), has) in locks.iter().zip(has).filter(|(_, has)| !**has) {
            let mut place = None;
            if let LockName::Key(key) = name {
                let place = place.insert(Place::new(database, key));
                *has = !is_counted && (self.is_private(key) || self.txn.held.covers(place, mode))
                    || bug(Bug::OwnWriteNotLocked) && self.is_written(key)?
                    || bug(Bug::KeyShareNotLocked) && mode == Mode::AccessShare;
            }
            if *has {
                continue;
            }
            let lock = (self.hash(name), mode);
            *has = !is_counted && self.txn.held.contains(lock);
            if *has {
                continue;
            }
            if let Some(place) = place {
                extents.resize(missing.len(), Extent::None);
                extents.push(Extent::Key(place));
            }
            missing.push(lock);
        }
        if missing.is_empty() {
            return Ok(None);
        }
        let request = LockRequest {
            locks: missing,
            scope: Scope::Transaction(self.txn.mark),
            wait,
            is_advisory: matches!(locks[0].0, LockName::Advisory(..)),
        };
        Ok(Some(Arc::new(PlacedRequest::new(request, extents))))
    }

    /// Records the grant of a request from [`Self::missing_locks`].
    fn note_grant(
        &mut self,
        locks: &[(LockName<'_>, Mode)],
        request: &LockRequest,
        grant: &Grant,
        has: &mut [bool],
    ) {
        let (mut granted, mark) = (grant.granted.iter().peekable(), self.txn.mark);
        let missing = locks.iter().zip(has).filter(|(_, has)| !**has);
        for ((((name, mode), has), lock), i) in missing.zip(&request.locks).zip(0..) {
            if !matches!(request.wait, Wait::Skip(_)) || granted.next_if_eq(&&i).is_some() {
                *has = true;
                if let target @ (Target::Relation(_) | Target::Advisory(..)) = name.target() {
                    self.listed_locks
                        .lists()
                        .transaction
                        .push(((target, *mode), mark));
                }
                self.txn.held.insert(*lock, mark, self.txn.statement);
            }
        }
    }

    /// Whether the transaction has taken a lock in exactly this mode.
    pub(crate) fn holds(&self, name: LockName<'_>, mode: Mode) -> bool {
        self.txn.held.contains((self.hash(name), mode))
    }

    /// Exempts a lock from [`Self::unlock`].
    pub(crate) fn keep_lock(&mut self, name: LockName<'_>, mode: Mode) {
        self.txn.held.keep((self.hash(name), mode));
    }

    /// Releases locks that turned out to be needless. It keeps intervals, the locks of written keys, and those that an earlier statement took.
    pub(crate) fn unlock(&mut self, locks: &[(LockName<'_>, Mode)]) {
        let mut needless = Vec::new();
        for (name, mode) in locks {
            let lock = (self.hash(*name), *mode);
            let may_be_written =
                || matches!(name, LockName::Key(key) if self.is_written(key).unwrap_or(true));
            if self.txn.held.is_of_statement(lock, self.txn.statement) && !may_be_written() {
                self.txn.held.remove(lock);
                if name.target() != Target::Row {
                    self.listed_locks
                        .lists()
                        .transaction
                        .retain(|listed| listed.0 != (name.target(), *mode));
                }
                needless.push(lock);
            }
        }
        if !needless.is_empty() {
            let scope = Scope::Transaction(self.txn.mark);
            self.connection.unlock(needless, scope);
        }
    }

    /// Locks a table, and restarts the statement if the table has changed since the statement was planned.
    pub(crate) async fn lock_table(&mut self, table: &Table, mode: Mode, wait: Wait) -> Result<()> {
        let lock = [(LockName::Relation(table.oid), mode)];
        if !self.lock(&lock, wait).await?[0] {
            let text = format!("could not obtain lock on relation \"{}\"", table.name);
            return Err(Error::new("55P03", text));
        }
        self.check_table(table).await?;
        if mode == Mode::RowExclusive && self.isolation() != Isolation::ReadCommitted {
            self.txn.state.written_tables.insert(table.oid);
        } else if mode == Mode::RowExclusive && !self.txn.checked_versions.contains(&table.version)
        {
            self.txn.checked_versions.push(table.version);
        }
        Ok(())
    }

    /// Waits for the transactions whose present locks on an object conflict with a mode. Later ones do not wait for this session.
    pub(crate) async fn wait_for_holders(&mut self, name: LockName<'_>, mode: Mode) -> Result<()> {
        let request = PlacedRequest::barrier(self.hash(name), mode);
        self.listed_locks.lists().awaited = Some(match name {
            LockName::Relation(_) => (Target::Transactions, Mode::Share),
            _ => (name.target(), mode),
        });
        let reply = self.request_placed(Arc::new(request)).await;
        self.listed_locks.lists().awaited = None;
        reply.map(drop)
    }

    /// Locks rows that the statement's view has, and their table, and reads them again. With `Wait::Skip(n)` it stops after `n` locks.
    /// Above READ COMMITTED a changed row is 40001; `FOR KEY SHARE` minds only its keys. It checks the permission to write.
    pub(crate) async fn lock_rows(
        &mut self,
        table: &Table,
        keys: &[Bytes],
        mode: Mode,
        wait: Wait,
    ) -> Result<Vec<Locked>> {
        let (states, has_changes) = self.lock_row_keys(table, keys, mode, wait).await?;
        // A row may live on under another primary key, and its old key may belong to another row by now.
        if has_changes
            && table.primary_key.is_some()
            && self.changes(&[table.moved_key()]).await?[0].is_some()
        {
            return Err(self.restart());
        }
        Ok(states)
    }

    /// Like [`Self::lock_rows`], for a caller that accepts whichever row has a key now. The flag says whether any key was written.
    pub(crate) async fn lock_row_keys(
        &mut self,
        table: &Table,
        keys: &[Bytes],
        mode: Mode,
        wait: Wait,
    ) -> Result<(Vec<Locked>, bool)> {
        self.check_relation_writable(table.oid, "SELECT FOR UPDATE")?;
        if self.holds(LockName::Relation(table.oid), Mode::RowExclusive) {
            // A change that does not wait for writers must not restart one that has already called functions.
            if !self.txn.checked_versions.contains(&table.version) {
                self.check_table(table).await?;
            }
        } else {
            self.lock_table(table, Mode::RowShare, Wait::Queue).await?;
        }
        let locks: Vec<_> = keys.iter().map(|key| (LockName::Key(key), mode)).collect();
        let has = self.lock(&locks, wait).await?;
        if wait == Wait::Never && has.contains(&false) {
            let name = &table.name;
            let text = format!("could not obtain lock on row in relation \"{name}\"");
            return Err(Error::new("55P03", text));
        }
        let mut wanted = match wait {
            Wait::Skip(wanted) => wanted,
            Wait::Queue | Wait::Never => usize::MAX,
        };
        let mut states = Vec::with_capacity(keys.len());
        let (at, mut positions) = (self.view.at, Vec::new());
        let may_have_changed = at != self.txn.latest.timestamp && !bug(Bug::NoSecondRead);
        for (key, has) in keys.iter().zip(has) {
            if has
                && may_have_changed
                && !self.is_private(key)
                && self.find_write(key, &self.view.writes)?.is_none()
            {
                positions.push(states.len());
            }
            states.push(match (has, wanted) {
                (true, _) => Locked::Same,
                (false, 0) => Locked::NotTried,
                (false, _) => Locked::Skipped,
            });
            wanted = wanted.saturating_sub(has.into());
        }
        if positions.len() > self.spill.count(UNSORTED_KEYS_MAX) {
            Box::pin(self.keep_newer(keys, &mut positions, at)).await?;
        }
        let unsure: Vec<_> = positions.iter().map(|at| keys[*at].clone()).collect();
        let changes = self.changes(&unsure).await?;
        let (mut gone, has_changes) = (Vec::new(), changes.iter().any(Option::is_some));
        for (position, change) in positions.into_iter().zip(changes) {
            match change {
                None => {}
                Some(row) if self.isolation() != Isolation::ReadCommitted => {
                    let is_harmless = mode == Mode::AccessShare
                        && Box::pin(self.keeps_keys(table, &keys[position], row)).await?;
                    if !is_harmless {
                        return Err(concurrent_update());
                    }
                }
                Some(Some(row)) => states[position] = Locked::Changed(row),
                Some(None) => {
                    states[position] = Locked::Gone;
                    gone.push(locks[position]);
                }
            }
        }
        // Another part of the statement may find the same lock needless for its own purpose.
        for (lock, state) in locks.iter().zip(&states) {
            if matches!(state, Locked::Same | Locked::Changed(_)) {
                self.keep_lock(lock.0, mode);
            }
        }
        self.unlock(&gone);
        Ok((states, has_changes))
    }

    /// Keeps the positions of the rows that may have been written between a timestamp at which they existed and the newest grant.
    async fn keep_newer(
        &self,
        keys: &[Bytes],
        positions: &mut Vec<usize>,
        since: u64,
    ) -> Result<()> {
        let (mut spans, mut is_same) = (Spans::new(Direction::Forward), vec![false; keys.len()]);
        spans.known_at = since;
        let at = if bug(Bug::NewerVersionsAsOfView) {
            since
        } else {
            self.txn.latest.timestamp
        };
        // A stored row is never empty.
        let mut see = |position: usize, row: &[u8]| {
            is_same[position] = row.is_empty();
            Ok(())
        };
        self.read_sorted(keys, positions.clone(), spans, at, &mut see)
            .await?;
        positions.retain(|position| !is_same[*position]);
        Ok(())
    }

    /// Whether the view's timestamp has any of some keys that are absent as of the newest grant.
    pub(crate) async fn any_was_deleted(&self, keys: &[Bytes]) -> Result<bool> {
        let is_unsure =
            |key: &Bytes| !self.is_private(key) && self.view.at != self.txn.latest.timestamp;
        let positions: Vec<usize> = (0..keys.len()).filter(|at| is_unsure(&keys[*at])).collect();
        let (mut spans, mut is_found) = (Spans::new(Direction::Forward), false);
        spans.needs_values = false;
        let mut see = |_, _: &[u8]| {
            is_found = true;
            Ok(())
        };
        self.read_sorted(keys, positions, spans, self.view.at, &mut see)
            .await?;
        Ok(is_found)
    }

    /// Whether a row's new version equals that of the view in all columns to which a foreign key could refer.
    async fn keeps_keys(&mut self, table: &Table, key: &Bytes, new: Option<Bytes>) -> Result<bool> {
        let old = self.get(std::slice::from_ref(key)).await?.pop().flatten();
        let (Some(old), Some(new)) = (old, new) else {
            return Ok(false);
        };
        let (old, new) = (table.read_row(&old)?, table.read_row(&new)?);
        Ok(table
            .key_columns()
            .all(|at| table.columns[at].is_identical(&old[at], &new[at])))
    }

    /// For each key of one storage that another transaction has written between the statement's view and the newest grant, its new value.
    pub(crate) async fn changes(&self, keys: &[Bytes]) -> Result<Vec<Option<Option<Bytes>>>> {
        self.changes_since(self.view.at, keys).await
    }

    /// Fails with 40001 if another transaction has written one of some locked rows since the snapshot.
    pub(crate) async fn check_unchanged_since_snapshot(&self, keys: Vec<Bytes>) -> Result<()> {
        let Some(snapshot) = self.txn.snapshot else {
            return Ok(());
        };
        let mut stored = Vec::with_capacity(keys.len());
        for key in keys {
            if !self.is_private(&key) && !self.is_written(&key)? {
                stored.push(key);
            }
        }
        let changes = self.changes_since(snapshot.timestamp, &stored).await?;
        match changes.iter().any(Option::is_some) {
            true => Err(concurrent_update()),
            false => Ok(()),
        }
    }

    async fn changes_since(&self, at: u64, keys: &[Bytes]) -> Result<Vec<Option<Option<Bytes>>>> {
        let latest = self.txn.latest.timestamp;
        if at == latest || keys.is_empty() {
            return Ok(vec![None; keys.len()]);
        }
        // Both in one round trip, because other sessions may be waiting for the caller's locks.
        let (mut before, mut after) = (Vec::new(), Vec::new());
        let reads =
            [(&mut before, at), (&mut after, latest)].map(|(found, at)| -> Pending<'_, _> {
                Box::pin(async move { self.get_stored(keys, at).await.map(|read| *found = read) })
            });
        try_join(reads.into()).await?;
        let pairs = before.into_iter().zip(after);
        Ok(pairs.map(|(a, b)| (a != b).then_some(b.value)).collect())
    }
}
