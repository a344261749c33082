//! An engine batch in progress: the rows that entries change, and where the keyspace stands after them.
//!
//! The batch is its own overlay: reads look into its rows first, then into the engine. So an entry sees the ones before it, and
//! an operation of a transaction the ones before it.

use std::cell::OnceCell;
use std::collections::{BTreeMap, btree_map};
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;

use super::codec::{Keys, Meta};
use crate::key_readers::KeyReaders;
use crate::mvcc::read::{Pairs, Read};
use flotilla_engine::{Change, Engine, EngineError, Pair, Snapshot};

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
}

impl<'a> Batch<'a> {
    /// An empty one; `meta` is where the keyspace stands.
    pub(crate) fn new(
        engine: &'a dyn Engine,
        readers: &'a KeyReaders,
        keys: Keys,
        meta: Meta,
    ) -> Self {
        Self {
            engine,
            readers,
            snapshot: OnceCell::new(),
            rows: Rows::new(keys),
            meta,
            is_cut: false,
        }
    }

    /// Writes a new row that counts towards the quota.
    pub(crate) fn add(&mut self, key: Bytes, record: Bytes) {
        self.meta.grow(key.len() + record.len());
        self.rows.put(key, record);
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
            None => self.readers.here(|| self.engine.get(key)),
        }
    }

    fn scan(&self, from: &[u8], to: &[u8]) -> Pairs<'_> {
        if from >= to {
            return Box::new(std::iter::empty());
        }
        let bounds = (Bound::Included(from), Bound::Excluded(to));
        let snapshot = self.snapshot.get_or_init(|| self.engine.snapshot());
        let over = self.rows.changes.range::<[u8], _>(bounds);
        overlay(over, snapshot.range(bounds.0, bounds.1))
    }
}

/// The pairs of a range with changes of it on top of them.
pub(crate) fn overlay<'a>(
    over: btree_map::Range<'a, Bytes, Change>,
    under: impl Iterator<Item = Result<Pair, EngineError>> + 'a,
) -> Pairs<'a> {
    let (mut over, mut under) = (over.peekable(), under.peekable());
    Box::new(std::iter::from_fn(move || {
        loop {
            let change = match (over.peek(), under.peek()) {
                (None, _) | (_, Some(Err(_))) => return under.next(),
                (Some(_), None) => over.next(),
                (Some((key, _)), Some(Ok((below, _)))) => {
                    if below < *key {
                        return under.next();
                    }
                    if below == *key {
                        under.next();
                    }
                    over.next()
                }
            };
            if let Some((key, Change::Put(value))) = change {
                return Some(Ok((key.clone(), value.clone())));
            }
        }
    }))
}
