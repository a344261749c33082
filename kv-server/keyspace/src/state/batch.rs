//! An engine batch in progress: the rows that entries change, and where the keyspace stands after them.
//!
//! The batch is its own overlay: reads look into its rows first, then into the engine. So an entry sees the ones before it, and
//! an operation of a transaction the ones before it.

use std::cell::{Cell, OnceCell};
use std::collections::{BTreeMap, btree_map};
use std::ops::Bound;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use super::codec::{Keys, Meta, version_key_bytes};
use super::expiry::superseded_at;
use super::live::Live;
use super::spill::{Limits, Spill};
use crate::key_readers::KeyReaders;
use crate::mvcc::read::{Pairs, Read};
use flotilla_engine::expiry::{HEADER_BYTES, header};
use flotilla_engine::{Change, Engine, EngineBatch, EngineError, Pair, Snapshot};

/// Bytes of superseded versions that a batch holds before it writes them ahead.
pub(crate) const RETIRED_BYTES_MAX: usize = if cfg!(test) { 200 } else { 4 << 20 };

/// Rows to be written together.
pub(crate) struct Rows {
    pub(crate) keys: Keys,
    pub(crate) changes: BTreeMap<Bytes, Change>,
}

impl Rows {
    pub(crate) fn new(keys: Keys) -> Self {
        let changes = BTreeMap::new();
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
    /// Set for a large command, which has the batch to itself.
    pub(crate) spill: Option<&'a Spill>,
    pub(crate) limits: &'a Limits,
    /// The cost of its commands, and of the one that did not fit.
    pub(crate) spent: Cell<usize>,
    /// The last command did not fit, and has changed nothing.
    pub(crate) is_exceeded: Cell<bool>,
    /// The revision before the batch.
    base: i64,
    /// The keys in `rows` of superseded versions from before the batch, their bytes, and the buffer for both.
    retired: Vec<Bytes>,
    retired_bytes: usize,
    room: BytesMut,
}

impl<'a> Batch<'a> {
    /// An empty one; `meta` is where the keyspace stands.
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
            spill: None,
            limits,
            spent: Cell::new(0),
            is_exceeded: Cell::new(false),
            retired: Vec::new(),
            retired_bytes: 0,
            room: BytesMut::new(),
        }
    }

    /// Charges work that the next command is about to do. False if that exceeds the budget.
    #[inline]
    pub(crate) fn spend(&self, cost: usize) -> bool {
        self.spent.set(self.spent.get() + cost);
        self.is_exceeded.set(self.spent.get() > self.limits.batch);
        !self.is_exceeded.get()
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
        if former.inline.is_none() {
            return Ok(());
        }
        let (modified, bytes) = (
            former.latest.modified,
            version_key_bytes(key) + former.latest.bytes as usize,
        );
        self.room.reserve(bytes + HEADER_BYTES);
        let at = self.rows.keys.version_in(&mut self.room, key, modified);
        if modified <= self.base && self.spill.is_none() {
            self.retired.push(at.clone());
            self.retired_bytes += bytes;
        }
        if self.meta.expiry.is_some() {
            let until = superseded_at(self.meta.revision + 1);
            self.room.extend_from_slice(&header(until));
        }
        let record = former.version_record(&mut self.room);
        self.rows.put(at, record.expect("its value is inline"));
        if self.retired_bytes < RETIRED_BYTES_MAX {
            return Ok(());
        }
        if self.is_prepared {
            let (context, source) = ("prepare a batch".to_owned(), "it is too large".into());
            return Err(EngineError { context, source });
        }
        let retired = self.retired.drain(..);
        let changes = retired.filter_map(|at| self.rows.changes.remove_entry(&at));
        let (changes, mark) = (changes.collect(), None);
        (self.retired_bytes, self.snapshot) = (0, OnceCell::new());
        self.engine.write(EngineBatch { changes, mark })
    }

    /// Removes a row that counts towards the quota, with so many bytes of a record.
    pub(crate) fn remove(&mut self, key: Bytes, record_bytes: usize) {
        self.meta.shrink(key.len() + record_bytes);
        self.rows.delete(key);
    }
}

impl Read for Batch<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        match self.rows.changes.get(key) {
            Some(Change::Put(value)) => Ok(Some(value.clone())),
            Some(Change::Delete) => Ok(None),
            None => match self.spill.map_or(Ok(None), |spill| spill.get(key))? {
                Some(Change::Put(value)) => Ok(Some(value)),
                Some(Change::Delete) => Ok(None),
                None => self.readers.here(|| self.engine.get(key)),
            },
        }
    }

    fn scan(&self, from: &[u8], to: &[u8]) -> Pairs<'_> {
        if from >= to {
            return Box::new(std::iter::empty());
        }
        let bounds = (Bound::Included(from), Bound::Excluded(to));
        let over = self.rows.changes.range::<[u8], _>(bounds);
        if let Some(spilled) = self.spill.and_then(|spill| spill.range(from, to)) {
            // One snapshot for the whole command would keep memtables and replaced tables alive.
            let stored = self.engine.snapshot().range(bounds.0, bounds.1);
            return overlay(over, merge(spilled, stored));
        }
        let snapshot = self.snapshot.get_or_init(|| self.engine.snapshot());
        overlay(over, snapshot.range(bounds.0, bounds.1))
    }
}

/// The pairs of a range with changes of it on top of them.
pub(crate) fn overlay<'a>(
    over: btree_map::Range<'a, Bytes, Change>,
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
