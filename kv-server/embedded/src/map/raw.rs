//! The calls of a map in terms of bytes, for the three places that it can be opened in.

use std::cell::Cell;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

use bytes::Bytes;
use flotilla_keyspace::txn::Put;

use crate::db::revision;
use crate::handle::{Handle, commit, rows_of};
use crate::keys::{Keys, prefix};
use crate::known::{Declared, Known};
use crate::proposal::Write;
use crate::{Db, Entries, Entry, Error, ErrorKind, Result, Snapshot, Txn, TxnEntries};

/// A thread keeps a buffer of at most this size for the next key.
const SCRATCH_BYTES_MAX: usize = 64 << 10;

/// Below every epoch.
const NEVER: i64 = -1;

thread_local! {
    static SCRATCH: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// A buffer for one key and its value, which spares each call an allocation.
pub(super) struct Scratch(pub(super) Vec<u8>);

impl Drop for Scratch {
    #[inline]
    fn drop(&mut self) {
        if self.0.capacity() <= SCRATCH_BYTES_MAX {
            // The thread may be ending.
            let _ = SCRATCH.try_with(|kept| kept.set(std::mem::take(&mut self.0)));
        }
    }
}

#[derive(Clone, Debug)]
pub(super) enum Source<'t> {
    Db(Db),
    Snapshot(Snapshot),
    Txn(&'t Txn),
}

impl Source<'_> {
    pub(super) fn entry(&self, key: &[u8]) -> Result<Option<Entry>> {
        match self {
            Self::Db(db) => db.stored_entry(key),
            Self::Snapshot(snapshot) => snapshot.stored_entry(key),
            Self::Txn(txn) => txn.stored_entry(key),
        }
    }

    pub(super) fn walk(&self, keys: Keys) -> Result<Walker> {
        let keys = keys.with_maps();
        let snapshot = match self {
            Self::Db(db) => db.snapshot_of(&keys)?,
            Self::Snapshot(snapshot) => snapshot.clone(),
            Self::Txn(txn) => return Ok(Walker::Txn(Box::new(txn.range(keys)))),
        };
        Ok(Walker::Plain(snapshot.range(keys), snapshot))
    }

    /// Rises whenever a map may have been dropped or replaced. That of a database is a revision.
    #[inline]
    fn epoch(&self) -> i64 {
        match self {
            Self::Db(db) => db.store().descriptors_changed(),
            Self::Snapshot(_) => 0,
            Self::Txn(txn) => txn.rollbacks(),
        }
    }
}

/// Iterates over stored keys.
#[derive(Debug)]
#[expect(
    clippy::large_enum_variant,
    reason = "a box would cost each short scan an allocation"
)]
pub(super) enum Walker {
    /// Returns the error, if there is one, and ends.
    Over(Option<Error>),
    Plain(Entries, Snapshot),
    Txn(Box<TxnEntries>),
}

impl Walker {
    #[inline(always)]
    pub(super) fn step(&mut self, is_back: bool) -> Option<Result<Entry>> {
        match self {
            Self::Plain(entries, _) => entries.step(is_back),
            Self::Txn(entries) => entries.step(is_back),
            Self::Over(error) => error.take().map(Err),
        }
    }

    #[inline(always)]
    pub(super) fn lend(&mut self, is_back: bool) -> Result<Option<(&[u8], &[u8])>> {
        match self {
            Self::Plain(entries, _) => entries.lend(is_back),
            Self::Txn(entries) => entries.lend(is_back),
            Self::Over(error) => error.take().map_or(Ok(None), Err),
        }
    }

    pub(super) fn restart(&mut self, keys: Keys, wants_values: bool) {
        match self {
            Self::Plain(entries, snapshot) => *entries = snapshot.range(keys.with_maps()),
            Self::Txn(entries) => entries.restart(keys),
            Self::Over(_) => {}
        }
        if !wants_values {
            self.skip_values();
        }
    }

    pub(super) fn skip_values(&mut self) {
        match self {
            Self::Plain(entries, _) => entries.skip_values(),
            Self::Txn(entries) => entries.skip_values(),
            Self::Over(_) => {}
        }
    }
}

/// An open map.
#[derive(Debug)]
pub(super) struct Raw<'t> {
    pub(super) source: Source<'t>,
    pub(super) handle: Arc<Handle>,
    /// The keys of its rows. Each is `rows.from`, followed by the encoded key.
    pub(super) rows: Keys,
    /// The source's epoch at which the map existed with the declared types.
    checked: AtomicI64,
}

impl Clone for Raw<'_> {
    fn clone(&self) -> Self {
        let clone = self.on(self.source.clone());
        clone.checked.store(self.checked.load(Relaxed), Relaxed);
        clone
    }
}

impl<'t> Raw<'t> {
    /// The rows are at `suffix` below the descriptor's key.
    pub(super) fn new(
        source: Source<'t>,
        name: &str,
        (types, layout): (String, String),
        suffix: &str,
    ) -> Self {
        let keyspace = match &source {
            Source::Db(db) => db.keyspace_parts().id,
            Source::Txn(txn) => txn.db().keyspace_parts().id,
            Source::Snapshot(_) => 0,
        };
        let handle = Handle::new(keyspace, name, types, layout);
        Self {
            source,
            rows: prefix([&handle.key, suffix.as_bytes()].concat()).with_maps(),
            handle,
            checked: NEVER.into(),
        }
    }

    /// Fails if the stored map contradicts the declaration.
    pub(super) fn open(self) -> Result<Self> {
        self.exists().map(|_| self)
    }

    /// Opens a [`Map`](super::Map) in a transaction.
    pub(super) fn open_in(txn: &'t Txn, map: Declared<'_>) -> Result<Self> {
        let (source, keyspace, revision) =
            (Source::Txn(txn), txn.db().keyspace_parts(), txn.revision());
        let epoch = source.epoch();
        if let Some(Known {
            handle,
            rows,
            changed,
            ..
        }) = (keyspace.known_maps).get(map, revision, keyspace.store.descriptors_changed())
            && txn.state()?.assume(&handle.key, changed)?
        {
            return Ok(Self {
                source,
                handle,
                rows,
                checked: epoch.into(),
            });
        }
        let raw = Self::new(source, map.name, (map.types)(map.schema), "/");
        let stored = txn.stored_entry(&raw.handle.key)?;
        raw.note_check(epoch, raw.handle.is_stored_as(stored.as_ref())?)?;
        // The transaction's own write has no revision yet.
        if let Some(Entry {
            changed: changed @ 1..,
            lease: 0,
            ..
        }) = stored.filter(|_| raw.handle.is_complete())
        {
            let (handle, rows) = (Arc::clone(&raw.handle), raw.rows.clone());
            (keyspace.known_maps).insert(
                map,
                Known {
                    handle,
                    rows,
                    changed,
                    read_at: revision,
                },
            );
        }
        Ok(raw)
    }

    /// The same map in another source.
    pub(super) fn on<'s>(&self, source: Source<'s>) -> Raw<'s> {
        Raw {
            source,
            handle: Arc::clone(&self.handle),
            rows: self.rows.clone(),
            checked: NEVER.into(),
        }
    }

    /// A buffer that starts with the prefix of the rows.
    #[inline]
    pub(super) fn scratch(&self) -> Scratch {
        let mut buffer = SCRATCH.try_with(Cell::take).unwrap_or_default();
        buffer.clear();
        buffer.extend_from_slice(&self.rows.from);
        Scratch(buffer)
    }

    /// Whether the map exists. It fails if the map has other types, or rows without a descriptor.
    #[inline]
    pub(super) fn exists(&self) -> Result<bool> {
        Ok(self.checked.load(Relaxed) >= self.source.epoch() || self.check()?)
    }

    #[cold]
    fn check(&self) -> Result<bool> {
        let read = || self.source.entry(&self.handle.key);
        let (epoch, exists) = match &self.source {
            Source::Db(db) => (db.store().revision(), self.handle.accept(read()?)?),
            source => (source.epoch(), self.handle.is_stored_as(read()?.as_ref())?),
        };
        self.note_check(epoch, exists)
    }

    fn note_check(&self, epoch: i64, exists: bool) -> Result<bool> {
        (self.checked).store(if exists { epoch } else { NEVER }, Relaxed);
        if !exists {
            self.check_has_no_rows()?;
        }
        Ok(exists)
    }

    /// Follows a read that found no descriptor. Another thread may have created the map since.
    fn check_has_no_rows(&self) -> Result<()> {
        let (key, rows) = (&self.handle.key, rows_of(&self.handle.key));
        let source = match &self.source {
            Source::Db(db) => Source::Snapshot(db.snapshot_of(&rows)?),
            source => source.clone(),
        };
        let mut rows = source.walk(rows)?;
        rows.skip_values();
        match rows.step(false).transpose()?.is_some() && source.entry(key)?.is_none() {
            true => Err(self.handle.lacks_descriptor()),
            false => Ok(()),
        }
    }

    /// Reads rows that have the declared types. `None` if the map does not exist.
    #[inline]
    pub(super) fn read<T>(&self, read: impl Fn(&Source<'_>) -> Result<T>) -> Result<Option<T>> {
        if !self.exists()? {
            return Ok(None);
        }
        let (checked, found) = (self.checked.load(Relaxed), read(&self.source)?);
        match &self.source {
            Source::Db(db) if checked < self.source.epoch() => self.read_in_snapshot(db, &read),
            _ => Ok(Some(found)),
        }
    }

    /// Another thread is dropping some map.
    #[cold]
    fn read_in_snapshot<T>(
        &self,
        db: &Db,
        read: &dyn Fn(&Source<'_>) -> Result<T>,
    ) -> Result<Option<T>> {
        let raw = self.on(Source::Snapshot(db.snapshot()?));
        raw.exists()?.then(|| read(&raw.source)).transpose()
    }

    #[inline]
    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        let value = self.read(|source| match source {
            Source::Db(db) => db.stored_value(key),
            source => Ok(source.entry(key)?.map(|entry| entry.value)),
        });
        value.map(Option::flatten)
    }

    pub(super) fn len(&self) -> Result<u64> {
        let len = self.read(|source| match source {
            Source::Db(db) => db.count(self.rows.clone()),
            Source::Snapshot(snapshot) => snapshot.count(self.rows.clone()),
            Source::Txn(txn) => Ok(txn.state()?.count(self.rows.clone().into_span(), true)?),
        });
        len.map(Option::unwrap_or_default)
    }

    pub(super) fn walk(&self, keys: &Keys) -> Result<Walker> {
        let walker = self.read(|source| source.walk(keys.clone()))?;
        Ok(walker.unwrap_or(Walker::Over(None)))
    }

    pub(super) fn scan(
        &self,
        keys: Keys,
        mut see: impl FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<()> {
        let start = self.rows.from.len();
        let mut walker = self.walk(&keys)?;
        if let Walker::Plain(_, snapshot) = &walker {
            return snapshot.scan(keys.with_maps(), |key, value| see(&key[start..], value));
        }
        while let Some((key, value)) = walker.lend(false)?
            && see(&key[start..], value).is_continue()
        {}
        Ok(())
    }

    /// Runs `write` in the map's transaction, or in a new exclusive one.
    pub(super) fn in_txn<T>(&self, write: impl FnOnce(&Raw<'_>, &Txn) -> Result<T>) -> Result<T> {
        match &self.source {
            Source::Txn(txn) => write(self, txn),
            Source::Db(db) => {
                let written = db.update(|txn| {
                    let raw = self.on(Source::Txn(txn));
                    if !raw.exists()? {
                        self.handle.check_never_seen()?;
                    }
                    write(&raw, txn)
                });
                // The handle must notice a later drop of a map that it has just created. An error here cannot undo the commit.
                written.inspect(|_| drop(self.exists()))
            }
            Source::Snapshot(_) => unreachable!("a snapshot has no writable handle"),
        }
    }

    /// Precedes a write to a transaction. A put creates the map; returns false if a deletion has nothing to do.
    #[inline]
    fn prepare(&self, txn: &Txn, key: &[u8], put: Put<&[u8]>) -> Result<bool> {
        Write::of(key, put).check()?;
        if self.exists()? && !(put.is_some() && self.handle.can_complete(txn.db())) {
            return Ok(true);
        }
        put.map_or(Ok(false), |_| txn.create_map(&self.handle).map(|()| true))
    }

    pub(super) fn write(&self, key: &[u8], put: Put<&[u8]>) -> Result<()> {
        let db = match &self.source {
            Source::Db(db) => db,
            _ => {
                return self.in_txn(|raw, txn| match raw.prepare(txn, key, put)? {
                    true => txn.write(key, put),
                    false => Ok(()),
                });
            }
        };
        if put.is_none() && !self.exists()? {
            return db
                .shared()
                .check_writable()
                .and(self.handle.check_never_seen());
        }
        loop {
            let proposal = commit(
                db,
                std::slice::from_ref(&self.handle),
                &[(key, put)],
                &[],
                true,
            )?;
            match db.execute(&proposal) {
                Err(error) if error.kind() == ErrorKind::Conflict => self.handle.refresh(db)?,
                result => {
                    return result.map(|done| self.handle.valid_at.store(revision(done), Relaxed));
                }
            }
        }
    }

    pub(super) fn delete_keys(&self, keys: Keys) -> Result<()> {
        self.in_txn(|raw, txn| {
            if raw.exists()? {
                txn.delete_keys(keys)
            } else {
                Ok(())
            }
        })
    }

    /// Writes a key in a transaction, and returns its former value as `decode` reads it. After an error the key is unchanged.
    pub(super) fn replace<T>(
        &self,
        key: &[u8],
        put: Put<&[u8]>,
        decode: impl FnOnce(Bytes) -> Result<T>,
    ) -> Result<Option<T>> {
        self.in_txn(|raw, txn| {
            if !raw.prepare(txn, key, put)? {
                return Ok(None);
            }
            let mut state = txn.state()?;
            let former = state.get(key)?.map(|kv| decode(kv.value)).transpose()?;
            if former.is_some() || put.is_some() {
                txn.write_to(&mut state, key, put)?;
            }
            Ok(former)
        })
    }
}
