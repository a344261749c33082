//! Reads that merge the store's keys with the transaction's own writes.

use bytes::Bytes;
use flotilla_sql_store::batch::{Rows, Spans, Target};
use flotilla_sql_store::{Check, Direction, Found, Span, Timestamp};
use flotilla_sql_types::{Error, Result};

use super::context::{Context, Isolation};
use super::shared::store_error;
use crate::schema::system;

/// The most keys and pages that a SERIALIZABLE transaction can read if it also writes.
pub(super) const CHECKS_MAX: usize = 100_000;
/// A read of many keys stops after this many bytes.
const READ_BYTES: usize = 1 << 20;
/// Decoding a longer row can take too long for a thread that serves other clients.
pub(super) const SHORT_ROW_BYTES_MAX: usize = 64 << 10;

fn is_long(row: &Bytes) -> bool {
    row.len() > SHORT_ROW_BYTES_MAX
}

/// One page of a scan. It may be empty although more follows.
pub(crate) struct Page {
    pub(crate) pairs: Vec<(Bytes, Bytes)>,
    /// The part of the span that is left.
    pub(crate) rest: Option<Span>,
}

/// The storage of a key: its first four bytes.
pub(super) fn storage_of(key: &[u8]) -> u32 {
    key.first_chunk().map_or(0, |b| u32::from_be_bytes(*b))
}

impl Context {
    /// The values of keys of one storage, in the statement's view.
    pub(crate) fn get(
        &mut self,
        keys: &[Bytes],
    ) -> impl Future<Output = Result<Vec<Option<Bytes>>>> {
        self.get_at_least(keys, keys.len())
    }

    /// Like [`Self::get`]. If the values are large, it reads only the first keys, but at least `count` of them.
    pub(crate) async fn get_at_least(
        &mut self,
        keys: &[Bytes],
        count: usize,
    ) -> Result<Vec<Option<Bytes>>> {
        let Some(first) = keys.first() else {
            return Ok(Vec::new());
        };
        if system::has_storage(storage_of(first)) {
            return Box::pin(self.get_system(keys)).await;
        }
        let (at, is_checked) = self.read_timestamp(first);
        let found = self.get_stored_at_least(keys, at, count).await?;
        let mut values = Vec::with_capacity(keys.len());
        for (key, found) in keys.iter().zip(found) {
            values.push(match self.view.writes.map.get(key) {
                Some(own) => own.clone(),
                None => {
                    if is_checked {
                        self.record(Check::Key(key.clone(), found.digest));
                    }
                    found.value
                }
            });
        }
        if values.iter().flatten().any(is_long) {
            self.cancel.leave_shared_thread().await?;
        }
        Ok(values)
    }

    /// The values of keys as of the newest grant or timestamp, with all writes of the transaction, this statement's too. They cannot change
    /// while the transaction holds their locks.
    pub(crate) async fn get_latest(&mut self, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>> {
        let own = &self.txn.state.writes.map;
        if let Some(values) = keys.iter().map(|key| own.get(key).cloned()).collect() {
            return Ok(values);
        }
        let found = self.get_stored(keys, self.txn.latest.timestamp).await?;
        let merge = |(key, found): (&Bytes, Found)| own.get(key).cloned().unwrap_or(found.value);
        Ok(keys.iter().zip(found).map(merge).collect())
    }

    pub(crate) fn get_stored(
        &self,
        keys: &[Bytes],
        at: Timestamp,
    ) -> impl Future<Output = Result<Vec<Found>>> {
        self.get_stored_at_least(keys, at, keys.len())
    }

    async fn get_stored_at_least(
        &self,
        keys: &[Bytes],
        at: Timestamp,
        count: usize,
    ) -> Result<Vec<Found>> {
        let Some(database) = self.database else {
            let (value, digest) = (None, 0);
            return Ok(vec![Found { value, digest }; keys.len()]);
        };
        let (mut found, mut charges) = (Vec::new(), Vec::new());
        loop {
            let reply = self
                .connection
                .get_some(database, &keys[found.len()..], at, READ_BYTES);
            let part = self
                .cancel
                .interruptible(reply, 0)
                .await?
                .map_err(store_error)?;
            if found.is_empty() && part.len() >= count {
                return Ok(part);
            }
            charges.push(self.hold(part.iter().flat_map(|one| &one.value).map(Bytes::len).sum())?);
            found.extend(part);
            if found.len() >= count {
                return Ok(found);
            }
            self.cancel.leave_shared_thread().await?;
            self.cancel.check()?;
        }
    }

    /// The newest committed value of a key, for a READ COMMITTED statement outside a transaction that reads nothing else. `None` if the store
    /// would have to wait, or the session's catalog is old.
    pub(crate) fn get_now(&self, key: &Bytes) -> Option<Option<Bytes>> {
        let value = self.connection.get_now(self.database?, key)?;
        self.has_current_schema().then_some(value)
    }

    /// The first page of a span within one storage, in the statement's view: at most `keys_max` keys, which is not 0.
    pub(crate) async fn scan(
        &mut self,
        span: Span,
        direction: Direction,
        keys_max: usize,
    ) -> Result<Page> {
        let (mut spans, mut rows) = (Spans::new(direction), Rows::default());
        spans.push(&span.start, &span.end);
        (self.read_spans(&mut spans, keys_max, &Bytes::new(), &mut rows)).await?;
        Ok(Page {
            pairs: rows.into_shared(),
            rest: spans.peek(0).map(Target::to_span),
        })
    }

    /// Makes the transaction read a storage as of now at every isolation level. This is for storages that it has filled in chunks, and for
    /// all storages of the table from which it filled them. It must hold a lock that keeps other writers out.
    pub(crate) fn read_as_of_now(&mut self, storage: u32) {
        self.txn.state.current_storages.insert(storage);
    }

    /// The timestamp at which to read a key, and whether the commit must check the read.
    pub(super) fn read_timestamp(&self, key: &[u8]) -> (Timestamp, bool) {
        if self.txn.state.current_storages.contains(&storage_of(key)) {
            return (self.txn.latest.timestamp, false);
        }
        let is_checked = self.txn.state.isolation == Isolation::Serializable
            && self
                .txn
                .snapshot
                .is_some_and(|m| m.timestamp == self.view.at);
        (self.view.at, is_checked)
    }

    /// Past the limit the checks are incomplete, and only a transaction without writes can commit.
    pub(super) fn record(&mut self, check: Check) {
        if self.txn.checks.len() <= CHECKS_MAX {
            self.txn.checks.insert(check);
        }
    }
}

pub(super) fn too_many_reads() -> Error {
    Error::new("54000", "serializable transaction has read too much")
        .detail(format!(
            "A SERIALIZABLE transaction that writes can read {CHECKS_MAX} single keys and pages."
        ))
        .hint("Divide the work into several transactions, or use LOCK TABLE at READ COMMITTED.")
}
