//! An engine batch in progress: the rows that entries change, and where the keyspace stands after them.
//!
//! The batch is its own overlay: reads look into its rows first, then into the engine. So an entry sees the ones before it, and
//! an operation of a transaction the ones before it.

use std::cell::{Cell, OnceCell};
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;

use super::buffer::{RowBuffer, Slot};
use super::codec::{Keys, LIVE, Meta, put_version_record, version_key_bytes};
use super::expiry::put_superseded;
use super::live::{self, Live};
use super::lookups::{Lookups, Stored};
use super::spill::{Limits, Spill};
use crate::key_readers::KeyReaders;
use crate::mvcc::read::{Pairs, Read};
use flotilla_engine::{Change, Engine, EngineError, Pair, Snapshot};

/// Bytes of superseded versions that a batch holds before it writes them ahead.
pub(crate) const RETIRED_BYTES_MAX: usize = if cfg!(test) { 200 } else { 4 << 20 };

/// Rows to be written together.
pub(crate) struct Rows {
    pub(crate) keys: Keys,
    pub(crate) changes: RowBuffer,
}

impl Rows {
    pub(crate) fn new(keys: Keys) -> Self {
        let changes = RowBuffer::new();
        Self { keys, changes }
    }

    /// Writes a row that does not count towards the quota, or has as many bytes as the one before.
    pub(crate) fn put(&mut self, key: Bytes, record: Bytes) {
        self.changes.insert(key, Change::Put(record));
    }

    /// Removes a row that does not count towards the quota.
    pub(crate) fn delete(&mut self, key: Bytes) {
        self.changes.insert(key, Change::Delete);
    }
}

/// One engine batch.
pub(crate) struct Batch<'a> {
    engine: &'a dyn Engine,
    readers: &'a KeyReaders,
    /// The engine before the batch, once something was scanned.
    snapshot: OnceCell<Arc<dyn Snapshot>>,
    pub(crate) rows: Rows,
    pub(crate) meta: Meta,
    /// The last command asked for a cut of the state: nothing may follow it in this batch.
    pub(crate) is_cut: bool,
    /// Its entries are not durable yet, so it fails instead of writing ahead.
    pub(crate) is_prepared: bool,
    /// Somebody needs [`Meta::bytes`], so it must not write blindly.
    pub(crate) counts_bytes: bool,
    /// Set for a large command, which has the batch to itself.
    pub(crate) spill: Option<&'a Spill>,
    pub(crate) limits: &'a Limits,
    /// The cost of its commands, and of the one that did not fit.
    pub(crate) spent: Cell<usize>,
    /// The last command did not fit, and has changed nothing.
    pub(crate) is_exceeded: Cell<bool>,
    /// The revision before the batch.
    base: i64,
    /// The superseded versions in `rows` from before the batch, and their bytes.
    retired: Vec<Slot>,
    retired_bytes: usize,
}

impl<'a> Batch<'a> {
    /// An empty one; `meta` is where the keyspace stands.
    #[inline(always)]
    pub(crate) fn new(
        engine: &'a dyn Engine,
        readers: &'a KeyReaders,
        keys: Keys,
        meta: Meta,
        limits: &'a Limits,
    ) -> Self {
        Self {
            engine,
            readers,
            snapshot: OnceCell::new(),
            rows: Rows::new(keys),
            base: meta.revision,
            meta,
            is_cut: false,
            is_prepared: false,
            counts_bytes: true,
            spill: None,
            limits,
            spent: Cell::new(0),
            is_exceeded: Cell::new(false),
            retired: Vec::new(),
            retired_bytes: 0,
        }
    }

    /// Charges work that the next command is about to do. False if that exceeds the budget.
    #[inline]
    pub(crate) fn spend(&self, cost: usize) -> bool {
        self.spent.set(self.spent.get() + cost);
        self.is_exceeded.set(self.spent.get() > self.limits.batch);
        !self.is_exceeded.get()
    }

    /// The engine as it is now, without the batch.
    pub(crate) fn stored(&self) -> Arc<dyn Snapshot> {
        self.engine.snapshot()
    }

    pub(crate) fn tombstones(&self, from: &[u8], to: &[u8]) -> usize {
        self.engine.tombstones(from, to) as usize
    }

    /// Writes a new row that counts towards the quota.
    pub(crate) fn add(&mut self, key: Bytes, record: Bytes) {
        self.meta.grow(key.len() + record.len());
        self.rows.put(key, record);
    }

    /// Moves the version of a live row into the version table. The quota has counted it as a row of that table from the start.
    ///
    /// Short commands may supersede more values than fit into memory, so versions from before the batch may reach the engine ahead of it. Such a
    /// copy changes no read and no hash while its live row exists.
    pub(crate) fn retire(&mut self, key: &[u8], former: &Live) -> Result<(), EngineError> {
        let Some((sub, value)) = &former.inline else {
            return Ok(());
        };
        let (keys, meta, latest) = (self.rows.keys, &self.meta, former.latest);
        let slot = self.rows.changes.put_with(
            |out| keys.put_version(out, key, latest.modified),
            |out| {
                if meta.expiry.is_some() {
                    put_superseded(out, meta.revision + 1);
                    live::put(out, latest, Some((*sub, value)));
                } else {
                    put_version_record(out, latest, *sub, value);
                }
            },
        );
        if latest.modified <= self.base && self.spill.is_none() {
            self.retired.push(slot);
            self.retired_bytes += version_key_bytes(key) + latest.bytes as usize;
        }
        if self.retired_bytes < RETIRED_BYTES_MAX {
            return Ok(());
        }
        if self.is_prepared {
            let (context, source) = ("prepare a batch".to_owned(), "it is too large".into());
            return Err(EngineError { context, source });
        }
        let ahead = self
            .rows
            .changes
            .extract(&std::mem::take(&mut self.retired));
        (self.retired_bytes, self.snapshot) = (0, OnceCell::new());
        ahead.write(self.engine, None)
    }

    /// Removes the version of a live row, for a change that keeps no history.
    pub(crate) fn drop_version(&mut self, key: &[u8], former: &Live) {
        let (keys, latest) = (self.rows.keys, former.latest);
        if former.inline.is_none() {
            (self.rows.changes).delete_with(|out| keys.put_version(out, key, latest.modified));
        }
        (self.meta).shrink(version_key_bytes(key) + latest.bytes as usize);
    }

    /// Starts the lookups of many live rows. Those in the engine do not change before the batch ends.
    pub(crate) fn lookups(&self) -> Lookups<'a> {
        Lookups::new(self.engine, self.readers, self.rows.keys, LIVE)
    }

    /// The live row of a user key.
    pub(crate) fn live(&self, key: &[u8], stored: Stored) -> Result<Option<Live>, EngineError> {
        let record = (self.rows.keys).with_live(key, |row| self.get_over(row, stored))?;
        record.map(Live::decode).transpose()
    }

    fn get_over(&self, key: &[u8], stored: Stored) -> Result<Option<Bytes>, EngineError> {
        if let Some(record) = self.rows.changes.get(key) {
            return Ok(record);
        }
        match (self.spill.map_or(Ok(None), |spill| spill.get(key))?, stored) {
            (Some(Change::Put(record)), _) => Ok(Some(record)),
            (Some(Change::Delete), _) => Ok(None),
            (None, Stored::Known(record)) => Ok(record),
            (None, Stored::Unknown) => self.readers.here(|| self.engine.get(key)),
        }
    }

    /// Removes a row that counts towards the quota, with so many bytes of a record.
    pub(crate) fn remove(&mut self, key: Bytes, record_bytes: usize) {
        self.meta.shrink(key.len() + record_bytes);
        self.rows.delete(key);
    }
}

impl Read for Batch<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.get_over(key, Stored::Unknown)
    }

    fn scan(&self, from: &[u8], to: &[u8]) -> Pairs<'_> {
        if from >= to {
            return Box::new(std::iter::empty());
        }
        let bounds = (Bound::Included(from), Bound::Excluded(to));
        let over = &self.rows.changes;
        if let Some(spilled) = self.spill.and_then(|spill| spill.range(from, to)) {
            // One snapshot for the whole command would keep memtables and replaced tables alive.
            let stored = self.engine.snapshot().range(bounds.0, bounds.1);
            return over.overlay(from, to, merge(spilled, stored));
        }
        let snapshot = self.snapshot.get_or_init(|| self.engine.snapshot());
        over.overlay(from, to, snapshot.range(bounds.0, bounds.1))
    }
}

impl RowBuffer {
    /// The pairs of an interval with these rows on top of them.
    pub(crate) fn overlay<'a>(
        &'a self,
        from: &[u8],
        to: &[u8],
        under: impl Iterator<Item = Result<Pair, EngineError>> + 'a,
    ) -> Pairs<'a> {
        let over = self.range(from, to).map(|(key, record)| {
            let put = record.map(Bytes::copy_from_slice).map(Change::Put);
            Ok((Bytes::copy_from_slice(key), put.unwrap_or(Change::Delete)))
        });
        merge(over, under)
    }
}

/// The pairs of a range with changes of it on top of them.
#[cfg(feature = "full")]
pub(crate) fn overlay<'a>(
    over: std::collections::btree_map::Range<'a, Bytes, Change>,
    under: impl Iterator<Item = Result<Pair, EngineError>> + 'a,
) -> Pairs<'a> {
    merge(
        over.map(|(key, change)| Ok((key.clone(), change.clone()))),
        under,
    )
}

fn merge<'a>(
    over: impl Iterator<Item = Result<(Bytes, Change), EngineError>> + 'a,
    under: impl Iterator<Item = Result<Pair, EngineError>> + 'a,
) -> Pairs<'a> {
    let (mut over, mut under) = (over.peekable(), under.peekable());
    Box::new(std::iter::from_fn(move || {
        loop {
            let change = match (over.peek(), under.peek()) {
                (None, _) | (_, Some(Err(_))) => return under.next(),
                (Some(_), None) | (Some(Err(_)), _) => over.next(),
                (Some(Ok((key, _))), Some(Ok((below, _)))) => {
                    if below < key {
                        return under.next();
                    }
                    if below == key {
                        under.next();
                    }
                    over.next()
                }
            };
            match change? {
                Ok((key, Change::Put(value))) => return Some(Ok((key, value))),
                Ok((_, Change::Delete)) => {}
                Err(error) => return Some(Err(error)),
            }
        }
    }))
}
