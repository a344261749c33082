//! Transactions. `flotilla_keyspace::txn` has their state and their log entries; this module proposes those.
//!
//! A transaction with puts and deletions commits as a command of etcd's API if that can express it, so that watchers get the puts first.

mod begin;
mod exclusive;

use std::fmt;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};
use std::time::SystemTime;

use bytes::Bytes;
use flotilla_keyspace::txn::{Cursor, Life, Put, Savepoint, Transaction, TxnOp, View, lock};
use flotilla_proto::mvccpb::KeyValue;

pub(crate) use self::begin::conflict;
#[cfg(feature = "sharding")]
pub(crate) use self::begin::until_committed;
use self::exclusive::{BUFFER_BYTES, Exclusive, Slot, locked};
use crate::commands::{check_memory, too_large};
use crate::db::committed;
use crate::entry::Entry;
use crate::handle::{Handle, MAGIC, descriptor_key, rows_of};
use crate::holder::{Held, Holder};
use crate::keys::{KeyRange, Keys};
use crate::lease::{Lease, clock_ms, until};
use crate::options::BATCH_BYTES_MAX;
use crate::plain::{is_reserved, map_around};
use crate::proposal::{Proposal, Totals, Write};
use crate::snapshot::Snapshot;
use crate::{Db, Error, ErrorKind, Result};

/// If the ranges that a transaction has read have more keys, it commits with one condition for each range instead of each key.
const COMPARED_KEYS: usize = 128;
/// Beyond so many deleted ranges, which stay in memory, a transaction that can spill deletes key by key.
const DELETED_RANGES_MAX: usize = 4_096;
/// The memory for the buffers that the savepoints of a transaction keep alive. Beyond it, each further savepoint spills the buffer first.
const SAVEPOINT_BYTES: usize = 16 << 20;
/// The same for a transaction that cannot spill, and fails instead.
const OPTIMISTIC_SAVEPOINT_BYTES: usize = 128 << 20;

/// A transaction: sees the database as it was at its beginning, and its own writes. When it is dropped nothing was written.
///
/// [`Db::update`] and [`Db::transact`] run one, and [`Txn::map`] opens a map in it. Its other calls are for plain keys.
#[doc(alias = "WriteTransaction")]
pub struct Txn {
    /// Set by `begin_exclusive`. It is dropped before `lock`.
    held: Option<Held>,
    state: Arc<Mutex<Transaction>>,
    lock: Option<Arc<Slot>>,
    may_spill: bool,
    /// A write that could not report its error. All later calls fail with it.
    failure: OnceLock<Error>,
    rollbacks: AtomicI64,
    snapshot: Snapshot,
    db: Db,
}

impl fmt::Debug for Txn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Txn")
            .field("revision", &self.snapshot.revision())
            .finish_non_exhaustive()
    }
}

/// A state that a transaction can return to: see [`Txn::savepoint`]. Dropping it frees the old values that it keeps.
#[derive(Clone, Debug)]
pub struct TxnSavepoint {
    state: Savepoint,
    txn: Weak<Mutex<Transaction>>,
}

impl Txn {
    /// The value of a key.
    ///
    /// # Errors
    /// As for [`Db::get`].
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        Ok(self.entry(key)?.map(|entry| entry.value))
    }

    /// A key with its value, and where both come from: revisions are 0 for a key that this transaction wrote.
    ///
    /// # Errors
    /// As for [`Db::get`].
    pub fn entry(&self, key: impl AsRef<[u8]>) -> Result<Option<Entry>> {
        match self.is_of_map(key.as_ref())? {
            true => Ok(None),
            false => self.stored_entry(key.as_ref()),
        }
    }

    /// The same for any key, also of a map.
    pub(crate) fn stored_entry(&self, key: &[u8]) -> Result<Option<Entry>> {
        Ok(self.state()?.get(key)?.map(Entry::from))
    }

    /// Whether calls on plain keys must skip this one.
    #[inline]
    fn is_of_map(&self, key: &[u8]) -> Result<bool> {
        let get = |key: &[u8]| Ok::<_, Error>(self.state()?.get(key)?);
        Ok(self.db.guards(key) && map_around(key, get)?.is_some())
    }

    /// The keys of a range in their order, or backwards. The iterator does not see later writes. The transaction depends on the range as
    /// far as it is read.
    pub fn range(&self, keys: impl KeyRange) -> TxnEntries {
        let keys = keys.keys().with_maps_if(self.db.is_raw());
        let (state, settled) = self.settled();
        TxnEntries {
            refused: settled.err(),
            lent: None,
            skips_maps: keys.skips_maps(),
            cursor: Some(Cursor::new(&self.state, &state, keys.into_span())),
            holder: self.held.as_ref().map(|held| Arc::clone(&held.0)),
            snapshot: self.snapshot.clone(),
        }
    }

    /// How many keys a range has.
    ///
    /// # Errors
    /// As for [`Db::get`].
    pub fn count(&self, keys: impl KeyRange) -> Result<u64> {
        drop(self.state()?);
        let count = |keys: Keys| Ok(self.state()?.count(keys.into_span(), false)?);
        (keys.keys().with_maps_if(self.db.is_raw())).count(&count, |keys| self.range(keys))
    }

    /// Writes a key. If that fails, the next read or the commit returns the error.
    pub fn put(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> &mut Self {
        self.set(key.as_ref(), Some((value.as_ref(), Life::Unlimited)))
    }

    /// Writes a key that is deleted when the lease ends.
    pub fn put_leased(
        &mut self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        lease: &Lease,
    ) -> &mut Self {
        self.set(
            key.as_ref(),
            Some((value.as_ref(), Life::Lease(lease.id()))),
        )
    }

    /// Writes a key that expires, as [`Db::put_until`] does.
    ///
    /// ```
    /// use std::time::{Duration, SystemTime};
    /// flotilla::Db::in_memory()?.update(|txn| {
    ///     txn.put_until("session/7", "anna", SystemTime::now() + Duration::from_secs(60));
    ///     Ok(())
    /// })?;
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    pub fn put_until(
        &mut self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        end: SystemTime,
    ) -> &mut Self {
        self.set(key.as_ref(), Some((value.as_ref(), until(end))))
    }

    /// Deletes a key; one that does not exist is fine.
    pub fn delete(&mut self, key: impl AsRef<[u8]>) -> &mut Self {
        self.set(key.as_ref(), None)
    }

    /// Deletes all keys of a range, also those that the transaction has written so far. It deletes no map.
    ///
    /// ```
    /// let db = flotilla::Db::in_memory()?;
    /// db.put("crew/anna", "")?;
    /// db.update(|txn| {
    ///     txn.delete_range(flotilla::prefix("crew/")).put("crew/bert", "");
    ///     Ok(())
    /// })?;
    /// assert_eq!(db.count(..)?, 1);
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    pub fn delete_range(&mut self, keys: impl KeyRange) -> &mut Self {
        let keys = keys.keys().with_maps_if(self.db.is_raw());
        let deleted = if keys.skips_maps() {
            let (mut outside, inside) = keys.split_at_maps();
            (outside.try_for_each(|part| self.delete_keys(part)))
                .and_then(|()| self.delete_each(inside))
        } else {
            self.delete_keys(keys)
        };
        drop(deleted.map_err(|error| self.fail(error)));
        self
    }

    /// Deletes a map or a [`BlobMap`](crate::BlobMap) with all its rows, whatever its types are, or if it has lost them. Returns
    /// whether it existed.
    ///
    /// ```
    /// let db = flotilla::Db::in_memory()?;
    /// db.map(<flotilla::Map>::new("old"))?.put("a", "1")?;
    /// assert!(db.update(|txn| txn.drop_map("old"))?);
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// As for [`Db::update`].
    #[doc(alias = "delete_table", alias = "drop_tree")]
    pub fn drop_map(&mut self, name: &str) -> Result<bool> {
        let key = descriptor_key(name);
        let rows = rows_of(key.as_bytes());
        let exists = match self.stored_entry(key.as_bytes())? {
            Some(descriptor) => descriptor.value.starts_with(MAGIC.as_bytes()),
            None => self.range(rows.clone()).next().transpose()?.is_some(),
        };
        if !exists {
            return Ok(false);
        }
        self.delete_keys(rows)?;
        self.write(key.as_bytes(), None).map(|()| true)
    }

    /// Marks the current state, so that [`Txn::roll_back_to`] can undo later writes.
    ///
    /// A savepoint keeps the buffered writes of its time in memory. Once those of all savepoints exceed 16 MiB, each further one of an
    /// [`update`](Db::update) waits for a disk sync. An optimistic transaction fails with [`ErrorKind::TooLarge`] beyond 128 MiB.
    ///
    /// ```
    /// let db = flotilla::Db::in_memory()?;
    /// db.update(|txn| {
    ///     let before = txn.put("a", "1").savepoint();
    ///     txn.put("a", "2").put("b", "2");
    ///     txn.roll_back_to(&before)
    /// })?;
    /// assert_eq!((db.get("a")?, db.get("b")?), (Some("1".into()), None));
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    #[must_use]
    pub fn savepoint(&self) -> TxnSavepoint {
        let (mut state, settled) = self.settled();
        // Rollbacks could otherwise raise the buffer's limit again and again.
        let is_full = state.buffered_bytes() > buffer_bytes(&state);
        if !self.may_spill {
            if state.has_costly_savepoints(OPTIMISTIC_SAVEPOINT_BYTES) {
                let text = "the savepoints of the transaction keep more than 128 MiB in memory; drop some, or use `Db::update`";
                self.fail(Error::new(ErrorKind::TooLarge, text));
            }
        } else if settled.is_ok() && (is_full || state.has_costly_savepoints(SAVEPOINT_BYTES)) {
            drop(self.with_lock(|lock| {
                lock.spill(&mut state)
                    .and_then(|()| lock.settle(&mut state))
            }));
        }
        TxnSavepoint {
            state: state.savepoint(),
            txn: Arc::downgrade(&self.state),
        }
    }

    /// Undoes all writes since a savepoint. That savepoint stays usable, and later ones do not. [`Txn::savepoint`] has an example.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`] for such a later savepoint, and for one of another transaction.
    #[doc(alias = "restore_savepoint")]
    pub fn roll_back_to(&self, savepoint: &TxnSavepoint) -> Result<()> {
        let mut state = self.state()?;
        if savepoint.txn.as_ptr() != Arc::as_ptr(&self.state) || !state.roll_back(&savepoint.state)
        {
            let text = "the savepoint belongs to another transaction, or a rollback to an earlier one has ended it";
            return Err(Error::new(ErrorKind::Invalid, text));
        }
        self.rollbacks.fetch_add(1, Relaxed);
        Ok(())
    }

    /// Ends it without a change, as dropping it does.
    #[doc(alias = "abort")]
    pub fn cancel(self) {}

    /// Writes all of it, if nothing that was read was changed since the beginning. Gives the revision that this made; for a
    /// transaction that wrote nothing that of its beginning.
    ///
    /// # Errors
    /// [`ErrorKind::Conflict`] when something was changed; and as for [`Db::write`].
    pub fn commit(mut self) -> Result<i64> {
        // However long the commit takes, it waits for no other writer.
        self.held = None;
        drop(self.checked_state()?);
        let mut lock = self.lock.as_deref().and_then(|lock| locked(lock).take());
        let Some(proposal) = self.proposal(lock.as_mut())? else {
            return Ok(self.snapshot.revision());
        };
        let revision = match lock {
            Some(lock) => {
                // Its snapshot keeps the tables that merges have replaced, and the commit may need their space.
                let _kept = Some(self).filter(|txn| !txn.may_spill);
                lock.commit(&proposal)
            }
            None => self.db.commit(&proposal),
        };
        revision?.ok_or_else(conflict)
    }

    /// As [`Txn::commit`], without blocking. The commit of [`Db::begin_exclusive`] blocks all the same.
    ///
    /// # Errors
    /// [`ErrorKind::Conflict`] when something was changed; and as for [`Db::submit`].
    pub async fn commit_async(self) -> Result<i64> {
        if self.lock.is_some() {
            return self.commit();
        }
        let Some(proposal) = self.proposal(None)? else {
            return Ok(self.snapshot.revision());
        };
        (self.db.propose((&proposal, None), committed)?.await?).ok_or_else(conflict)
    }
}

/// The commit.
impl Txn {
    /// `None` if it has written nothing.
    fn proposal(&self, mut lock: Option<&mut Exclusive>) -> Result<Option<Proposal>> {
        let mut state = self.checked_state()?;
        if state.is_empty() {
            return Ok(None);
        }
        let is_logged = lock.as_ref().is_some_and(|lock| lock.nonce() != 0);
        // One long value may leave no room for the deleted ranges in its entry.
        let is_long = state.buffered_bytes() > BUFFER_BYTES && state.deleted_ranges() > 0;
        if let Some(lock) = lock
            .as_mut()
            .filter(|_| self.may_spill && state.buffered_bytes() > 0)
            && (state.has_spilled() || is_long)
        {
            lock.spill(&mut state)?;
            lock.settle(&mut state)?;
        }
        let mut totals = Totals::default();
        totals.add_buffer(&state)?;
        let is_mixed = totals.puts > 0 && totals.deletes > 0;
        if !is_logged
            && is_mixed
            && let Some(plain) = plain(&state, totals)?
            && plain.command.len() <= self.db.shared().batch_bytes_max
        {
            return Ok(Some(plain));
        }
        let lock = lock.as_deref();
        let mut commit = state.commit(lock.map_or(0, Exclusive::nonce))?;
        if prost::Message::encoded_len(&commit) > self.db.shared().batch_bytes_max {
            (commit.keys, commit.ranges, commit.reads_all) = (Bytes::new(), Bytes::new(), true);
        }
        let mut demand = totals.demand(&commit);
        if let Some(lock) = lock.filter(|_| state.has_spilled()) {
            (demand.adds, demand.deletes, demand.deletes_many) = (lock.demand()?.adds, 1, true);
        }
        let mut proposal = Proposal::of_txn(&TxnOp::Commit(commit), demand);
        proposal.is_unlimited = self.may_spill;
        Ok(Some(proposal))
    }
}

fn buffer_bytes(state: &Transaction) -> usize {
    BUFFER_BYTES >> u8::from(state.has_spilled())
}

/// The transaction as a command of etcd's API. `None` if that cannot express it, or if its ranges have more than [`COMPARED_KEYS`] keys.
fn plain(state: &Transaction, totals: Totals) -> Result<Option<Proposal>> {
    if totals.has_deadlines || state.deleted_ranges() > 0 {
        return Ok(None);
    }
    let Some(compares) = state.compares(COMPARED_KEYS)? else {
        return Ok(None);
    };
    let mut writes = Vec::with_capacity(totals.puts + totals.deletes);
    state.for_each_write(|key, put| writes.push(Write::of(key, put)));
    Proposal::txn(&compares, &writes).map(Some)
}

/// The ground for maps and tables.
impl Txn {
    fn new(db: &Db, snapshot: Snapshot, lock: Option<Arc<Slot>>, is_exclusive: bool) -> Self {
        let state = Transaction::new(snapshot.view().clone(), !is_exclusive);
        Self {
            held: None,
            state: Arc::new(Mutex::new(state)),
            lock,
            may_spill: is_exclusive,
            failure: OnceLock::new(),
            rollbacks: AtomicI64::new(0),
            snapshot,
            db: db.clone(),
        }
    }

    pub(crate) fn db(&self) -> &Db {
        &self.db
    }

    /// That of its snapshot.
    pub(crate) fn revision(&self) -> i64 {
        self.snapshot.revision()
    }

    /// Changes whenever a descriptor that it has written may be gone.
    pub(crate) fn rollbacks(&self) -> i64 {
        self.rollbacks.load(Relaxed)
    }

    /// Precedes each call.
    fn check(&self) -> Result<()> {
        if let Some(held) = &self.held {
            held.0.note_call();
        }
        (self.failure.get()).map_or(Ok(()), |failure| Err(failure.copy()))
    }

    /// Runs a step of its lock. An error fails the transaction.
    #[cold]
    fn with_lock(&self, step: impl FnOnce(&mut Exclusive) -> Result<()>) -> Result<()> {
        let mut lock = self.lock.as_deref().map(locked);
        let lock = lock.as_deref_mut().and_then(Option::as_mut);
        lock.map_or(Ok(()), step).map_err(|error| self.fail(error))
    }

    /// Its state, which can be read unless there is an error.
    #[inline]
    fn settled(&self) -> (MutexGuard<'_, Transaction>, Result<()>) {
        let (mut state, mut result) = (lock(&self.state), self.check());
        if state.is_sealed() && result.is_ok() {
            result = self.with_lock(|lock| lock.settle(&mut state));
        }
        (state, result)
    }

    fn checked_state(&self) -> Result<MutexGuard<'_, Transaction>> {
        let (state, result) = self.settled();
        result.map(|()| state)
    }

    pub(crate) fn state(&self) -> Result<MutexGuard<'_, Transaction>> {
        self.snapshot.check()?;
        self.checked_state()
    }

    /// Its current state, and what keeps the database open for that.
    pub(crate) fn view(&self) -> Result<(View, Snapshot)> {
        Ok((self.state()?.view().clone(), self.snapshot.clone()))
    }

    fn fail(&self, error: Error) -> Error {
        self.failure.get_or_init(|| error.copy());
        error
    }

    fn set(&mut self, key: &[u8], put: Put<&[u8]>) -> &mut Self {
        let write = || match put {
            Some(_) => self.db.check_put(key).and_then(|()| self.write(key, put)),
            None if self.is_of_map(key)? => Ok(()),
            None => self.write(key, None),
        };
        if let Err(error) = write() {
            self.fail(error);
        }
        self
    }

    pub(crate) fn write(&self, key: &[u8], put: Put<&[u8]>) -> Result<()> {
        let mut state = lock(&self.state);
        self.check()?;
        self.write_to(&mut state, key, put)
    }

    pub(crate) fn write_to(
        &self,
        state: &mut Transaction,
        key: &[u8],
        put: Put<&[u8]>,
    ) -> Result<()> {
        let bytes = key.len() + put.map_or(0, |put| put.0.len());
        self.check_size(state, key, bytes - key.len())?;
        if bytes > BATCH_BYTES_MAX - 1_024 && self.may_spill {
            let text = format!(
                "a key with its value has {bytes} bytes, which is more than 64 MiB; use a `BlobMap`"
            );
            return Err(Error::new(ErrorKind::TooLarge, text));
        }
        check_memory(bytes)?;
        self.make_room(state, bytes)?;
        // A put whose deadline has passed is a deletion. Only the clock decides that: the snapshot's time may be ahead of it.
        let is_overdue = |life: Life| matches!(life, Life::Until(ms) if ms <= clock_ms());
        state.write(key, put.filter(|(_, life)| !is_overdue(*life)));
        Ok(())
    }

    /// Refuses a write that an optimistic transaction could not commit.
    #[inline]
    fn check_size(&self, state: &Transaction, key: &[u8], value_bytes: usize) -> Result<()> {
        let most = self.db.shared().batch_bytes_max;
        match !self.may_spill && state.exceeds(most, key, value_bytes) {
            true => Err(too_large(most)),
            false => Ok(()),
        }
    }

    /// The same after a change, so an error fails the transaction.
    fn check_changed(&self, state: &Transaction) -> Result<()> {
        (self.check_size(state, &[], 0)).map_err(|error| self.fail(error))
    }

    /// Spills the buffer if it has no room for so many bytes.
    #[inline]
    fn make_room(&self, state: &mut Transaction, bytes: usize) -> Result<()> {
        match self.may_spill && state.is_full(bytes, buffer_bytes(state)) {
            true => self.with_lock(|lock| lock.spill(state)),
            false => Ok(()),
        }
    }

    /// Deletes the stored keys of a range, also those of maps.
    pub(crate) fn delete_keys(&self, keys: Keys) -> Result<()> {
        let mut state = self.checked_state()?;
        if !self.may_spill || state.deleted_ranges() < DELETED_RANGES_MAX {
            state.delete_range(keys.into_span(), None);
            return self.check_changed(&state);
        }
        drop(state);
        self.delete_each(keys.with_maps())
    }

    fn delete_each(&self, keys: Keys) -> Result<()> {
        let mut entries = self.range(keys);
        entries.skip_values();
        (entries.try_for_each(|entry| self.write(&entry?.key, None)))
            .map_err(|error| self.fail(error))
    }

    /// Removes the first key of a range, or its last one, and returns it as `decode` reads it. After an error the key is unchanged.
    pub(crate) fn pop<T>(
        &self,
        keys: &Keys,
        is_back: bool,
        decode: impl FnOnce(Entry) -> Result<T>,
    ) -> Result<Option<T>> {
        let (mut state, mut row) = (self.state()?, None);
        let joins = state.deleted_ranges() < DELETED_RANGES_MAX;
        let accept = |kv: KeyValue| decode(kv.into()).map(|decoded| row = Some(decoded));
        state.pop(&keys.clone().into_span(), (is_back, joins), accept)?;
        self.check_changed(&state)?;
        self.make_room(&mut state, 0)?;
        Ok(row)
    }

    /// Writes a map's descriptor, unless it exists and is complete.
    pub(crate) fn create_map(&self, map: &Handle) -> Result<()> {
        if map.is_stored_as(self.stored_entry(&map.key)?.as_ref())? {
            if !map.can_complete(&self.db) {
                return Ok(());
            }
        } else if self.range(rows_of(&map.key)).next().transpose()?.is_some() {
            return Err(map.lacks_descriptor());
        }
        self.write_descriptor(map)
    }

    pub(crate) fn write_descriptor(&self, map: &Handle) -> Result<()> {
        Write::new(&map.key, Some((&[], 0))).check()?;
        let descriptor = map.take_descriptor(&self.db);
        self.write(&map.key, Some((descriptor.as_bytes(), Life::Unlimited)))
    }
}

/// The keys of a range as a transaction sees them: see [`Txn::range`].
pub struct TxnEntries {
    refused: Option<Error>,
    /// `None` after an error.
    cursor: Option<Cursor>,
    lent: Option<(Bytes, Bytes)>,
    skips_maps: bool,
    holder: Option<Arc<Holder>>,
    /// The last to go.
    snapshot: Snapshot,
}

impl fmt::Debug for TxnEntries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TxnEntries").finish_non_exhaustive()
    }
}

impl TxnEntries {
    /// As [`Entries::next_bytes`](crate::Entries::next_bytes).
    pub fn next_bytes(&mut self) -> Result<Option<(&[u8], &[u8])>> {
        self.lend(false)
    }

    /// The same from the other end.
    pub fn next_back_bytes(&mut self) -> Result<Option<(&[u8], &[u8])>> {
        self.lend(true)
    }

    pub(crate) fn lend(&mut self, is_back: bool) -> Result<Option<(&[u8], &[u8])>> {
        let next = self.step(is_back).transpose()?;
        Ok(next.map(|entry| entry.lend_from(&mut self.lent)))
    }

    /// Starts again with another range of the same state.
    pub(crate) fn restart(&mut self, keys: Keys) {
        self.cursor = (self.cursor.take()).map(|cursor| cursor.over(keys.into_span()));
    }

    /// From now on it may return empty values.
    pub(crate) fn skip_values(&mut self) {
        self.cursor.iter_mut().for_each(Cursor::skip_values);
    }

    pub(crate) fn step(&mut self, is_back: bool) -> Option<Result<Entry>> {
        self.lent = None;
        let cursor = self.cursor.as_mut()?;
        self.holder.iter().for_each(|holder| holder.note_progress());
        let mut next = || {
            (self.refused.take()).map_or_else(|| self.snapshot.check(), Err)?;
            while let Some(kv) = cursor.step(is_back).transpose()? {
                if self.skips_maps
                    && is_reserved(&kv.key)
                    && let Some(map) = map_around(&kv.key, |key| cursor.view().get(key))?
                {
                    cursor.pass(&map.into_span(), is_back);
                } else {
                    return Ok(Some(kv.into()));
                }
            }
            Ok(None)
        };
        let next: Result<Option<Entry>> = next();
        self.cursor.take_if(|_| next.is_err());
        next.transpose()
    }
}

impl Iterator for TxnEntries {
    type Item = Result<Entry>;

    fn next(&mut self) -> Option<Self::Item> {
        self.step(false)
    }
}

impl DoubleEndedIterator for TxnEntries {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.step(true)
    }
}
