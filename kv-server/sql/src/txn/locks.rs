//! Locks on tables, rows and keys, and the second read of a row after its lock.

use bytes::Bytes;
use flotilla_sql_store::testing::{Bug, bug};
use flotilla_sql_store::{Grant, LockRequest, Mode, Name, Scope, StoreErrorKind, Wait};
use flotilla_sql_types::{Error, Result, code};
use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::context::{Access, Context, Isolation};
use super::listed_locks::Target;
use super::shared::store_error;
use crate::schema::Table;
use crate::schema::keys::is_temporary_key;

/// The code of the error that makes the session run a statement again. It never reaches a client.
const RESTART: &str = "FL001";

/// The object of a lock.
#[derive(Clone, Copy)]
pub(crate) enum LockName<'a> {
    /// An object with a descriptor, by its oid.
    Relation(u32),
    /// The same lock on a table, for the sake of an index that its descriptor holds. `pg_locks` lists it as an object.
    Descriptor(u32),
    /// A row, an entry of a unique index, or any other key.
    Key(&'a [u8]),
    /// A name within the schema with this oid.
    Name(u32, &'a str),
    /// A storage that a session fills or erases.
    Storage(u32),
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
            Self::Name(..) | Self::Storage(_) => Target::Name,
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

pub(crate) fn is_restart(error: &Error) -> bool {
    error.code == RESTART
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
            LockName::Descriptor(oid) | LockName::Relation(oid) => hash(0, &oid.to_be_bytes()),
            LockName::Key(key) => hash(1, key),
            LockName::Name(schema, name) => {
                hash(2, &[&schema.to_be_bytes(), name.as_bytes()].concat())
            }
            LockName::Storage(storage) => hash(3, &storage.to_be_bytes()),
            LockName::Advisory(key, is_pair) => hash(4 + u128::from(is_pair), &key.to_be_bytes()),
        }
    }

    pub(super) async fn request(&mut self, request: LockRequest) -> Result<Option<Grant>> {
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
        self.ensure_database().await?;
        let mut has = Vec::with_capacity(locks.len());
        let (mut missing, mut positions) = (Vec::new(), Vec::new());
        for (position, (name, mode)) in locks.iter().enumerate() {
            let lock = (self.hash(*name), *mode);
            // The oracle must see every candidate, to stop at the right one.
            let is_counted = matches!(wait, Wait::Skip(wanted) if wanted < locks.len());
            let is_held = !is_counted
                && (self.txn.held.contains_key(&lock)
                    || matches!(name, LockName::Key(key) if is_temporary_key(key)))
                || bug(Bug::OwnWriteNotLocked)
                    && matches!(name, LockName::Key(key) if self.txn.state.writes.map.contains_key(*key))
                || bug(Bug::KeyShareNotLocked)
                    && matches!((name, mode), (LockName::Key(_), Mode::AccessShare));
            has.push(is_held);
            if !is_held {
                missing.push(lock);
                positions.push(position);
            }
        }
        if missing.is_empty() {
            return Ok(has);
        }
        let mark = self.txn.mark;
        self.txn.needs_finish = true;
        let request = LockRequest {
            locks: missing.clone(),
            scope: Scope::Transaction(mark),
            wait,
            is_advisory: matches!(locks[0].0, LockName::Advisory(..)),
        };
        if wait == Wait::Queue {
            let (name, mode) = locks[positions[0]];
            self.listed_locks.lists().awaited = Some((name.target(), mode));
        }
        let reply = self.request(request).await;
        let mut listed = self.listed_locks.lists();
        listed.awaited = None;
        let Some(grant) = reply? else {
            return Ok(has);
        };
        let mut granted = grant.granted.iter().peekable();
        for ((lock, position), i) in missing.into_iter().zip(positions).zip(0..) {
            if !matches!(wait, Wait::Skip(_)) || granted.next_if_eq(&&i).is_some() {
                has[position] = true;
                if let target @ (Target::Relation(_)
                | Target::Descriptor(_)
                | Target::Advisory(..)) = locks[position].0.target()
                {
                    listed.transaction.push(((target, lock.1), mark));
                }
                let held = self.txn.held.entry(lock);
                held.or_insert((mark, self.txn.statement));
            }
        }
        Ok(has)
    }

    /// Like [`Self::open_view`]. At READ COMMITTED it asks for locks instead of a timestamp, and uses the grant's if all are free.
    pub(crate) async fn open_view_with(&mut self, locks: &[(LockName<'_>, Mode)]) -> Result<()> {
        let before = self.txn.latest;
        if self.isolation() == Isolation::ReadCommitted
            && self.database.is_some()
            && self.access >= Access::Write
            && !self.is_read_only()
        {
            self.lock(locks, Wait::Never).await?;
        }
        match self.txn.latest {
            moment if moment == before => self.open_view().await,
            moment => self.open_view_at(moment).await,
        }
    }

    /// Whether the transaction has taken a lock in exactly this mode.
    pub(crate) fn holds(&self, name: LockName<'_>, mode: Mode) -> bool {
        self.txn.held.contains_key(&(self.hash(name), mode))
    }

    /// Releases locks that turned out to be needless. It keeps those that an earlier statement took. The caller must not have written the
    /// keys.
    pub(crate) fn unlock(&mut self, locks: &[(LockName<'_>, Mode)]) {
        let mut needless = Vec::new();
        for (name, mode) in locks {
            let lock = (self.hash(*name), *mode);
            let is_written =
                matches!(name, LockName::Key(key) if self.txn.state.writes.map.contains_key(*key));
            let statement = self.txn.held.get(&lock).map(|(_, statement)| *statement);
            if !is_written && statement == Some(self.txn.statement) {
                self.txn.held.remove(&lock);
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
        self.check_table(table).await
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
        self.check_relation_writable(table.oid, "SELECT FOR UPDATE")?;
        let writer = (self.hash(LockName::Relation(table.oid)), Mode::RowExclusive);
        if self.txn.held.contains_key(&writer) {
            self.check_table(table).await?;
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
        let (mut unsure, mut positions) = (Vec::new(), Vec::new());
        for (key, has) in keys.iter().zip(has) {
            if has && !self.view.writes.map.contains_key(key) && !bug(Bug::NoSecondRead) {
                unsure.push(key.clone());
                positions.push(states.len());
            }
            states.push(match (has, wanted) {
                (true, _) => Locked::Same,
                (false, 0) => Locked::NotTried,
                (false, _) => Locked::Skipped,
            });
            wanted = wanted.saturating_sub(has.into());
        }
        let changes = self.changes(&unsure).await?;
        let mut gone = Vec::new();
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
        if !gone.is_empty() {
            self.unlock(&gone);
            // The row may live on under another primary key.
            if self.changes(&[table.moved_key()]).await?[0].is_some() {
                return Err(self.restart());
            }
        }
        Ok(states)
    }

    /// Whether a row's new version equals that of the view in all columns to which a foreign key could refer.
    async fn keeps_keys(&mut self, table: &Table, key: &Bytes, new: Option<Bytes>) -> Result<bool> {
        let old = self.get(std::slice::from_ref(key)).await?.pop().flatten();
        let (Some(old), Some(new)) = (old, new) else {
            return Ok(false);
        };
        let (old, new) = (table.read_row(&old)?, table.read_row(&new)?);
        let keys = table.all_indexes().filter(|index| {
            (index.is_unique || index.is_constraint) && index.expressions().next().is_none()
        });
        Ok(keys
            .flat_map(|index| index.columns())
            .all(|at| table.columns[at].is_identical(&old[at], &new[at])))
    }

    /// For each key of one storage that another transaction has written between the statement's view and the newest grant, its new value.
    pub(crate) async fn changes(&self, keys: &[Bytes]) -> Result<Vec<Option<Option<Bytes>>>> {
        let latest = self.txn.latest.timestamp;
        let at = keys
            .first()
            .map_or(latest, |key| self.read_timestamp(key).0);
        if at == latest {
            return Ok(vec![None; keys.len()]);
        }
        let before = self.get_stored(keys, at).await?;
        let after = self.get_stored(keys, latest).await?;
        let pairs = before.into_iter().zip(after);
        Ok(pairs.map(|(a, b)| (a != b).then_some(b.value)).collect())
    }
}
