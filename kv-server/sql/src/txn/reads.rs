//! Reads that merge the store's keys with the transaction's own writes.

use std::ops::Bound;

use bytes::Bytes;
use flotilla_sql_store::{Check, Direction, Found, Span, Timestamp};
use flotilla_sql_types::{Error, Result};

use super::context::{Context, Isolation};
use super::shared::store_error;
use super::writes::Writes;
use crate::schema::system;

/// The most keys and pages that a SERIALIZABLE transaction can read if it also writes.
pub(super) const CHECKS_MAX: usize = 100_000;
/// A read of many keys stops after this many bytes.
const READ_BYTES: usize = 1 << 20;
/// Decoding a longer row can take too long for a thread that serves other clients.
const SHORT_ROW_BYTES_MAX: usize = 64 << 10;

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
        self.scan_filtered(span, direction, keys_max, Bytes::new())
            .await
    }

    /// Like [`Self::scan`]. The filter may or may not have been applied to each row.
    pub(crate) async fn scan_filtered(
        &mut self,
        span: Span,
        direction: Direction,
        keys_max: usize,
        filter: Bytes,
    ) -> Result<Page> {
        if system::has_storage(storage_of(&span.start)) {
            return Box::pin(self.scan_system(span, direction)).await;
        }
        let (at, is_checked) = self.read_timestamp(&span.start);
        let writes = &self.view.writes;
        let (page, check) = self
            .scan_at(span, direction, keys_max, at, writes, filter)
            .await?;
        if let Some(check) = check.filter(|_| is_checked) {
            self.record(check);
        }
        if page.pairs.iter().any(|pair| is_long(&pair.1)) {
            self.cancel.leave_shared_thread().await?;
        }
        Ok(page)
    }

    pub(super) async fn scan_at(
        &self,
        span: Span,
        direction: Direction,
        keys_max: usize,
        at: Timestamp,
        writes: &Writes,
        filter: Bytes,
    ) -> Result<(Page, Option<Check>)> {
        let Some(database) = self.database.filter(|_| span.start < span.end) else {
            let (pairs, rest) = (Vec::new(), None);
            return Ok((Page { pairs, rest }, None));
        };
        // A page of the store may hold nothing but keys that the transaction has deleted.
        let stored_max = match writes.map.size() {
            0..16 => keys_max,
            _ => keys_max.max(64),
        };
        let connection = &self.connection;
        let reply =
            connection.scan_filtered(database, span.clone(), direction, stored_max, at, filter);
        let reply = self.cancel.interruptible(reply, 0).await?;
        let stored = reply.map_err(store_error)?;
        let (pairs, rest) = (stored.pairs, stored.rest);
        let page = merge(Page { pairs, rest }, span, direction, keys_max, writes);
        Ok((page, Some(stored.check)))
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

/// Applies the writes within the part of `span` that a page of the store covers.
fn merge(stored: Page, span: Span, direction: Direction, keys_max: usize, writes: &Writes) -> Page {
    let is_forward = direction == Direction::Forward;
    let (start, end) = match &stored.rest {
        None => (&span.start, &span.end),
        Some(rest) if is_forward => (&span.start, &rest.start),
        Some(rest) => (&rest.end, &span.end),
    };
    if writes.map.is_empty() || start >= end {
        return stored;
    }
    let bounds = (Bound::Included(start.clone()), Bound::Excluded(end.clone()));
    let own = writes.map.range(bounds);
    let own: Box<dyn Iterator<Item = _>> = match direction {
        Direction::Forward => Box::new(own),
        Direction::Backward => Box::new(own.rev()),
    };
    let mut own = own.peekable();
    let mut theirs = stored.pairs.into_iter().peekable();
    let mut pairs: Vec<(Bytes, Bytes)> = Vec::new();
    loop {
        let is_own_next = match (own.peek(), theirs.peek()) {
            (None, None) => break,
            (Some((a, _)), Some((b, _))) => *a == b || (*a < b) == is_forward,
            (own, _) => own.is_some(),
        };
        if let Some((last, _)) = pairs.last().filter(|_| pairs.len() >= keys_max) {
            let rest = Some(match direction {
                Direction::Forward => Span {
                    start: [last, &[0][..]].concat().into(),
                    end: span.end,
                },
                Direction::Backward => Span {
                    start: span.start,
                    end: last.clone(),
                },
            });
            return Page { pairs, rest };
        }
        if !is_own_next {
            pairs.extend(theirs.next());
        } else if let Some((key, value)) = own.next() {
            theirs.next_if(|(stored, _)| stored == key);
            pairs.extend(value.clone().map(|value| (key.clone(), value)));
        }
    }
    let rest = stored.rest;
    Page { pairs, rest }
}
