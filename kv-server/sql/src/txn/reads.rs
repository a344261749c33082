//! Reads that merge the store's keys with the transaction's own writes.

use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use flotilla_sql_store::batch::{Read, Rows, Spans, Target};
use flotilla_sql_store::upload::UPLOAD_KEYS;
use flotilla_sql_store::{Check, Direction, Found, Pending, Span, Timestamp};
use flotilla_sql_types::Result;
use xxhash_rust::xxh3::Xxh3;

use super::context::{Context, Isolation};
use super::locks::concurrent_update;
use super::shared::store_error;
use super::spill::storage_of;
use crate::schema::{storage_span, system};

/// More keys than this are read in key order, with one cursor.
pub(super) const UNSORTED_KEYS_MAX: usize = 8;
/// A read of many keys stops after this many bytes.
const READ_BYTES: usize = 1 << 20;
/// Decoding a longer row can take too long for a thread that serves other clients.
pub(super) const SHORT_ROW_BYTES_MAX: usize = 64 << 10;

/// A page of the comparison of two versions of a table.
const COMPARED_KEYS: usize = 2048;

/// The storages that one read of many keys asks side by side.
const STORAGES_AT_ONCE: usize = 8;

/// Runs tasks side by side, up to the first error.
pub(super) async fn try_join(mut tasks: Vec<Pending<'_, Result<()>>>) -> Result<()> {
    std::future::poll_fn(|context| {
        for at in (0..tasks.len()).rev() {
            if tasks[at].as_mut().poll(context)?.is_ready() {
                drop(tasks.remove(at));
            }
        }
        if tasks.is_empty() {
            Poll::Ready(Ok(()))
        } else {
            Poll::Pending
        }
    })
    .await
}

fn is_long(row: &Bytes) -> bool {
    row.len() > SHORT_ROW_BYTES_MAX
}

/// One page of a scan. It may be empty although more follows.
pub(crate) struct Page {
    pub(crate) pairs: Vec<(Bytes, Bytes)>,
    /// The part of the span that is left.
    pub(crate) rest: Option<Span>,
}

/// Receives the position of a key, and its value.
type See<'a> = dyn FnMut(usize, &[u8]) -> Result<()> + Send + 'a;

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
        self.check_not_newer(storage_of(first))?;
        let (at, is_checked) = (self.view.at, self.checks_reads());
        let is_own = keys.len() == 1 && self.find_write(first, &self.view.writes)?.is_some();
        let mut stored = match is_own || self.is_private(first) {
            true => None,
            false => Some(self.get_stored_at_least(keys, at, count).await?.into_iter()),
        };
        let keys = &keys[..stored.as_ref().map_or(keys.len(), ExactSizeIterator::len)];
        let (mut values, mut own_bytes) = (Vec::with_capacity(keys.len()), 0);
        for key in keys {
            let own = self
                .find_write(key, &self.view.writes)?
                .map(|own| own.value().map(Bytes::copy_from_slice));
            values.push(match (own, stored.as_mut().and_then(Iterator::next)) {
                (None, Some(found)) => {
                    if is_checked {
                        self.txn.checks.record(
                            Check::Key(key.clone(), found.digest),
                            1,
                            &self.spill,
                        );
                    }
                    found.value
                }
                (own, _) => own.flatten().inspect(|value| own_bytes += value.len()),
            });
            if own_bytes > READ_BYTES && values.len() >= count {
                break;
            }
        }
        if values.iter().flatten().any(is_long) {
            self.cancel.leave_shared_thread().await?;
        }
        Ok(values)
    }

    /// The values of keys as of the newest grant or timestamp, with all writes of the transaction, this statement's too. They cannot change
    /// while the transaction holds their locks.
    pub(crate) fn get_latest(
        &mut self,
        keys: &[Bytes],
    ) -> impl Future<Output = Result<Vec<Option<Bytes>>>> {
        self.read_latest(keys, usize::MAX)
    }

    /// Like [`Self::get_latest`]. A value with more than `bytes_max` bytes may come back empty.
    pub(crate) async fn read_latest(
        &self,
        keys: &[Bytes],
        bytes_max: usize,
    ) -> Result<Vec<Option<Bytes>>> {
        let (mut values, mut unknown, mut memory) =
            (Vec::with_capacity(keys.len()), Vec::new(), None);
        let mut copy = |value: &[u8]| match value.len() <= bytes_max {
            true => memory
                .get_or_insert_with(|| self.reservation())
                .grow(value.len())
                .map(|()| Bytes::copy_from_slice(value)),
            false => Ok(Bytes::new()),
        };
        for key in keys {
            let own = self.find_write(key, &self.txn.state.writes)?;
            if own.is_none() && !self.is_private(key) {
                unknown.push(values.len());
            }
            values.push(
                own.as_ref()
                    .and_then(|own| own.value())
                    .map(&mut copy)
                    .transpose()?,
            );
        }
        let at = self.txn.latest.timestamp;
        // A sorted read marks all keys between its ends, so small transactions with random keys would make each other retry.
        let [old, new] = [self.txn.state.writes.size, self.txn.state.writes.new_size];
        let is_large =
            old.keys + new.keys > self.spill.count(UPLOAD_KEYS) || unknown.len() > UPLOAD_KEYS / 2;
        if unknown.len() > self.spill.count(UNSORTED_KEYS_MAX) && (is_large || keys.is_sorted()) {
            let mut spans = Spans::new(Direction::Forward);
            spans.needs_values = bytes_max > 0;
            let mut see = |position: usize, value: &[u8]| {
                copy(value).map(|value| values[position] = Some(value))
            };
            Box::pin(self.read_sorted(keys, unknown, spans, at, &mut see)).await?;
        } else if !unknown.is_empty() {
            let some: Option<Vec<_>> = (unknown.len() < keys.len())
                .then(|| unknown.iter().map(|at| keys[*at].clone()).collect());
            let (wanted, mut done) = (some.as_deref().unwrap_or(keys), 0);
            while done < wanted.len() {
                let least = if bytes_max == usize::MAX {
                    wanted.len()
                } else {
                    1
                };
                let found = self.get_stored_at_least(&wanted[done..], at, least).await?;
                let is_whole = found.len() == wanted.len();
                for Found { value, .. } in found {
                    values[unknown[done]] = match value {
                        Some(value) if !is_whole => Some(copy(&value)?),
                        value => value,
                    };
                    done += 1;
                }
            }
        }
        Ok(values)
    }

    /// Shows those of the keys at some positions that the store has. `spans` is empty, and says what the caller needs of them.
    pub(super) async fn read_sorted(
        &self,
        keys: &[Bytes],
        mut positions: Vec<usize>,
        mut spans: Spans,
        at: Timestamp,
        see: &mut See<'_>,
    ) -> Result<()> {
        let Some(database) = self.database else {
            return Ok(());
        };
        positions.sort_unstable_by_key(|position| &keys[*position][..]);
        spans.needs_keys = false;
        let (mut parts, filter) = (Vec::new(), &Bytes::new());
        // One read of several storages would delay the writers of all keys between them.
        for part in positions.chunk_by(|a, b| storage_of(&keys[*a]) == storage_of(&keys[*b])) {
            let (equal, mut spans): (Vec<&[usize]>, _) = (
                part.chunk_by(|a, b| keys[*a] == keys[*b]).collect(),
                spans.clone(),
            );
            equal
                .iter()
                .for_each(|equal| spans.push_key(&keys[equal[0]]));
            parts.push((equal, spans, Rows::default()));
        }
        while !parts.is_empty() {
            let mut reads: Vec<Pending<'_, _>> = Vec::new();
            for (equal, spans, rows) in parts.iter_mut().take(STORAGES_AT_ONCE) {
                let read = Read {
                    database,
                    at,
                    keys_max: equal.len(),
                    filter,
                    is_checked: false,
                };
                rows.clear();
                reads.push(Box::pin(self.read_stored(read, spans, rows)));
            }
            try_join(reads).await?;
            for (equal, _, rows) in &parts {
                for row in 0..rows.len() {
                    equal[rows.span(row)]
                        .iter()
                        .try_for_each(|position| see(*position, rows.value(row)))?;
                }
            }
            parts.retain(|(_, spans, _)| !spans.is_done());
            self.cancel.pause_if_long().await?;
        }
        Ok(())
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
                .get(database, &keys[found.len()..], at, READ_BYTES);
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

    /// Whether the transaction reads at a snapshot, and other transactions have written to a storage since.
    pub(crate) async fn has_changed_since_snapshot(&mut self, storage: u32) -> Result<bool> {
        let (Some(database), Some(snapshot)) = (self.database, self.txn.snapshot) else {
            return Ok(false);
        };
        if self.isolation() == Isolation::ReadCommitted || self.is_private(&storage.to_be_bytes()) {
            return Ok(self.txn.state.newer_storages.contains(&storage));
        }
        let mut digests = Vec::new();
        for at in [snapshot.timestamp, self.txn.latest.timestamp] {
            let (mut digest, mut rest) = (Box::new(Xxh3::new()), Some(storage_span(storage)));
            while let Some(span) = rest {
                self.checkpoint().await?;
                let reply = (self.connection).scan(
                    database,
                    span,
                    Direction::Forward,
                    COMPARED_KEYS,
                    at,
                    Bytes::new(),
                );
                let page = (self.cancel.interruptible(reply, 0).await?).map_err(store_error)?;
                for bytes in page.pairs.iter().flat_map(|(key, value)| [key, value]) {
                    digest.update(&bytes.len().to_be_bytes());
                    digest.update(bytes);
                }
                rest = page.rest;
            }
            digests.push(digest.digest128());
        }
        Ok(digests[0] != digests[1])
    }

    /// Notes a storage that the transaction has filled from rows which its snapshot does not have. The planner avoids such an index, and
    /// a read at the snapshot fails with 40001.
    pub(crate) fn note_newer_storage(&mut self, storage: u32) {
        let state = &mut self.txn.state;
        state.newer_storages.insert(storage);
        let planner = &mut Arc::make_mut(&mut state.settings).planner;
        planner.avoided_storages.push(storage);
    }

    #[inline]
    pub(super) fn check_not_newer(&self, storage: u32) -> Result<()> {
        if self.txn.state.newer_storages.contains(&storage) && self.reads_snapshot() {
            return Err(concurrent_update().hint(
                "This transaction has rebuilt a table that had changed since its snapshot. Start it with LOCK TABLE, or use READ COMMITTED.",
            ));
        }
        Ok(())
    }

    fn reads_snapshot(&self) -> bool {
        (self.txn.snapshot).is_some_and(|moment| moment.timestamp == self.view.at)
    }

    /// Whether the commit must check the reads in the statement's view.
    pub(super) fn checks_reads(&self) -> bool {
        self.txn.state.isolation == Isolation::Serializable && self.reads_snapshot()
    }
}
