//! Sends the write buffer to the store.
//!
//! A small commit is one request, and a large one is an upload. Before either, many keys of storages that the transaction has created go
//! out as commits of their own. Those storages are on the janitor's list until the last commit.

use std::collections::VecDeque;

use bytes::Bytes;
use flotilla_sql_store::testing::{Bug, bug};
use flotilla_sql_store::upload::{UPLOAD_BYTES, UPLOAD_KEYS, Upload};
use flotilla_sql_store::{
    COMMIT_BYTES_MAX, COMMIT_KEYS_MAX, Commit, Committed, DatabaseId, Direction, StoreError,
    StoreErrorKind, Wait,
};
use flotilla_sql_types::{Error, Result};

use super::background::Background;
use super::context::Context;
use super::shared::store_error;
use super::spill::{Buffer, Entry, Scan, storage_of};
use super::writes::{PERMANENT, Size, Writes};
use crate::schema::{arena, keys};

/// The store applies these while the session prepares the next chunk.
const CHUNKS_IN_FLIGHT_MAX: usize = 2;
/// The store writes an upload twice and a chunk once, but a chunk costs more for each key. So shorter writes of new storages are uploads.
const SHORT_WRITE_BYTES: usize = 128;
/// The size of each such upload. Between them, ranges split and the store checks the quota.
const PART_BYTES: usize = 4 << 20;
/// A long row ends its piece or chunk. The readers of the buffer, the store's queue and the log hold about this many copies of it.
const LONG_ROW_COPIES: usize = 7;
const LONG_ROW_BYTES_MIN: usize = 256 << 10;
const REQUEST_MAX: Size = Size {
    keys: COMMIT_KEYS_MAX,
    bytes: COMMIT_BYTES_MAX,
};

type Pairs = Vec<(Bytes, Option<Bytes>)>;

/// Reads the writes of a commit in key order, from a sorted buffer.
struct Reader<'a> {
    buffer: &'a Buffer,
    writes: &'a Writes,
    /// If present, the sorted storages that it reads.
    only: Option<&'a [u32]>,
    scan: Scan<'a>,
    next_storage: u32,
}

impl<'a> Reader<'a> {
    fn new(buffer: &'a Buffer, writes: &'a Writes, only: Option<&'a [u32]>) -> Self {
        let scan = writes.snapshots[PERMANENT].scan(Direction::Forward);
        Self {
            buffer,
            writes,
            only,
            scan,
            next_storage: 0,
        }
    }

    /// Shows writes to `see` until it returns false. Returns whether it has stopped for that reason.
    fn read(&mut self, see: &mut dyn FnMut(Entry<'_>) -> Result<bool>) -> Result<bool> {
        loop {
            while let Some(entry) = self.scan.entry() {
                let wants_more = see(entry)?;
                self.scan.advance()?;
                if !wants_more {
                    return Ok(true);
                }
            }
            let Some(storage) = self
                .buffer
                .next_storage(self.next_storage, &self.writes.snapshots[PERMANENT])
            else {
                return Ok(false);
            };
            self.next_storage = storage + 1;
            if !self.writes.discarded.contains(&storage)
                && self
                    .only
                    .is_none_or(|only| only.binary_search(&storage).is_ok())
            {
                self.buffer.open(
                    &mut self.scan,
                    &storage.to_be_bytes(),
                    &self.next_storage.to_be_bytes(),
                )?;
            }
        }
    }

    /// Copies writes until they exceed a size, and tells whether they do.
    fn take(&mut self, limit: Size) -> Result<(Pairs, bool)> {
        let [old, new] = [self.writes.size, self.writes.new_size];
        let mut pairs = Vec::with_capacity((old.keys + new.keys).min(limit.keys + 1));
        let mut bytes = 0;
        let exceeds = self.read(&mut |Entry { key, value, .. }| {
            bytes += key.len() + value.map_or(0, <[u8]>::len);
            pairs.push((arena::copy(key), value.map(arena::copy)));
            Ok(!Size {
                keys: pairs.len(),
                bytes,
            }
            .exceeds(limit))
        })?;
        Ok((pairs, exceeds))
    }
}

/// The error of a commit that is only a part of the client's transaction, which has not committed whatever became of the part.
pub(super) fn part_error(mut error: StoreError) -> Error {
    if error.kind == StoreErrorKind::OutcomeUnknown {
        error.kind = StoreErrorKind::Unavailable;
    }
    store_error(error)
}

impl Context {
    fn sorted_writes(&mut self) -> Writes {
        self.buffers[PERMANENT].sort(&self.txn.state.writes.snapshots[PERMANENT]);
        self.save_writes()
    }

    /// All writes, unless they exceed a size.
    fn collect_writes(&mut self, limit: Size) -> Result<Option<Pairs>> {
        let writes = self.sorted_writes();
        let (pairs, exceeds) = Reader::new(&self.buffers[PERMANENT], &writes, None).take(limit)?;
        Ok((!exceeds).then_some(pairs))
    }

    fn count_written(&mut self, key: &[u8]) {
        match self.written.last_mut() {
            Some((storage, count)) if *storage == storage_of(key) => *count += 1,
            _ => self.written.push((storage_of(key), 1)),
        }
    }

    fn changes_schema(&self) -> bool {
        self.txn.state.changes_schema && !bug(Bug::SchemaChangeWithoutStamp)
    }

    /// Commits the writes so far, without checking reads. The caller then rolls back to a savepoint without writes.
    pub(crate) async fn commit_part(&mut self) -> Result<()> {
        let checks = std::mem::take(&mut self.txn.checks);
        let committed = self.commit_writes().await;
        self.txn.checks = checks;
        committed?;
        self.now().await.map(drop)
    }

    pub(super) async fn commit_writes(&mut self) -> Result<()> {
        let Some(database) = self.database.filter(|_| self.has_writes()) else {
            return Ok(());
        };
        let _copies = match self.txn.state.writes.longest {
            ..LONG_ROW_BYTES_MIN => None,
            bytes => self.hold(LONG_ROW_COPIES * bytes)?,
        };
        let small = Size {
            keys: self.spill.count(UPLOAD_KEYS),
            bytes: UPLOAD_BYTES,
        };
        if self.txn.state.writes.new_size.exceeds(small) {
            Box::pin(self.send_new_storages(database, small)).await?;
        } else if self.txn.state.writes.size.exceeds(small) {
            self.cancel.leave_shared_thread().await?;
        }
        let writes = match self.collect_writes(small)? {
            Some(writes) => writes,
            None => match Box::pin(self.upload(database)).await? {
                Some(writes) => writes,
                None => return Ok(()),
            },
        };
        writes.iter().for_each(|write| self.count_written(&write.0));
        let checks = match self.txn.checks.is_empty() {
            true => Vec::new(),
            false => Box::pin(self.take_checks(database)).await?,
        };
        if bug(Bug::ReleaseBeforeCommit) {
            self.connection.release_since(0);
        }
        let changes_schema = self.changes_schema();
        let committed = self
            .connection
            .commit(
                database,
                Commit {
                    writes,
                    checks,
                    changes_schema,
                },
            )
            .await;
        self.trace(&committed.map_err(store_error)?);
        Ok(())
    }

    /// Commits the writes as an upload, or returns them if a single request is better.
    async fn upload(&mut self, database: DatabaseId) -> Result<Option<Pairs>> {
        let connection = self.connection.clone();
        let mut upload = connection.upload(database);
        let (writes, buffer) = (
            self.sorted_writes(),
            std::mem::take(&mut self.buffers[PERMANENT]),
        );
        let mut reader = Reader::new(&buffer, &writes, None);
        let sent = self.push(&mut reader, upload.as_mut(), None).await;
        drop(reader);
        self.buffers[PERMANENT] = buffer;
        sent?;
        // Readers wait while the store checks reads, so an upload takes only a few. A single request is better than a wait for other writers.
        if self.txn.checks.keys() > self.spill.count(UPLOAD_KEYS)
            && !self.verify_reads(database, Wait::Never).await?
        {
            if !self.txn.checks.has_spilled()
                && let Some(writes) = self.collect_writes(REQUEST_MAX)?
            {
                return Ok(Some(writes));
            }
            self.verify_reads(database, Wait::Queue).await?;
        }
        let checks = self.take_checks(database).await?;
        let committed = upload.commit(checks, self.changes_schema()).await;
        self.trace(&committed.map_err(store_error)?);
        Ok(None)
    }

    /// Passes writes to an upload until they exceed a size, and tells whether they do.
    async fn push(
        &mut self,
        reader: &mut Reader<'_>,
        upload: &mut dyn Upload,
        limit: Option<Size>,
    ) -> Result<bool> {
        let (mut size, mut exceeds) = (Size::default(), false);
        while reader.read(&mut |Entry { key, value, .. }| {
            if value.is_none() && self.is_new_storage(storage_of(key)) {
                return Ok(true);
            }
            self.count_written(key);
            size.keys += 1;
            size.bytes += key.len() + value.map_or(0, <[u8]>::len);
            exceeds = limit.is_some_and(|limit| size.exceeds(limit));
            Ok(!upload.push(key, value).map_err(store_error)? && !exceeds)
        })? {
            if exceeds {
                return Ok(true);
            }
            self.cancel
                .interruptible(upload.flush(), 0)
                .await?
                .map_err(store_error)?;
            self.checkpoint().await?;
        }
        Ok(false)
    }

    async fn send_new_storages(&mut self, database: DatabaseId, chunk: Size) -> Result<()> {
        self.cancel.leave_shared_thread().await?;
        let writes = self.sorted_writes();
        let has_keys = |storage: &u32| {
            !writes.discarded.contains(storage)
                && self.buffers[PERMANENT].next_storage(*storage, &writes.snapshots[PERMANENT])
                    == Some(*storage)
        };
        let storages: Vec<u32> = self
            .txn
            .new_storages
            .iter()
            .copied()
            .filter(has_keys)
            .collect();
        self.request_janitor();
        // No key may be written before its storage is listed.
        for storages in storages.chunks(UPLOAD_KEYS) {
            let list = storages
                .iter()
                .map(|storage| (keys::garbage(*storage), Some(Bytes::new())));
            self.commit_apart(list.collect()).await?;
        }
        let buffer = std::mem::take(&mut self.buffers[PERMANENT]);
        let reader = Reader::new(&buffer, &writes, Some(&storages));
        let Size { keys, bytes } = writes.new_size;
        let sent = match keys > 8 * chunk.keys && bytes / keys < SHORT_WRITE_BYTES {
            true => self.send_parts(database, reader).await,
            false => self.send_chunks(database, reader, chunk).await,
        };
        self.buffers[PERMANENT] = buffer;
        sent?;
        for storage in storages {
            self.discard_storage(storage);
            self.buffers[PERMANENT].remove_storage(storage);
            self.delete(keys::garbage(storage))?;
        }
        Ok(())
    }

    /// Like [`Self::send_chunks`], with uploads.
    async fn send_parts(&mut self, database: DatabaseId, mut reader: Reader<'_>) -> Result<()> {
        let (connection, keys) = (self.connection.clone(), self.spill.count(usize::MAX));
        let part = Some(Size {
            keys,
            bytes: PART_BYTES,
        });
        loop {
            let mut upload = connection.upload(database);
            let has_more = self.push(&mut reader, upload.as_mut(), part).await?;
            // Its outcome does not matter after a cancel: the janitor erases the storages.
            let committed = self
                .cancel
                .interruptible(upload.commit(Vec::new(), false), 0)
                .await?;
            committed.map_err(part_error)?;
            if !has_more {
                return Ok(());
            }
        }
    }

    async fn send_chunks(
        &mut self,
        database: DatabaseId,
        mut reader: Reader<'_>,
        chunk: Size,
    ) -> Result<()> {
        let mut in_flight: VecDeque<Background<Result<Committed, StoreError>>> = VecDeque::new();
        let stopped = || {
            Err(StoreError::new(
                StoreErrorKind::Closed,
                "the server is stopping",
            ))
        };
        loop {
            self.checkpoint().await?;
            let (mut writes, has_more) = reader.take(Size {
                keys: chunk.keys - 1,
                ..chunk
            })?;
            writes.retain(|write| write.1.is_some());
            writes.iter().for_each(|write| self.count_written(&write.0));
            if !writes.is_empty() {
                let (connection, commit) = (
                    self.connection.clone(),
                    Commit {
                        writes,
                        ..Commit::default()
                    },
                );
                let committed = async move { connection.commit(database, commit).await };
                in_flight.push_back(Background::start(self.store(), Box::pin(committed)));
            }
            let overlaps = has_more && self.txn.state.writes.longest < LONG_ROW_BYTES_MIN;
            let left = if overlaps { CHUNKS_IN_FLIGHT_MAX } else { 0 };
            while in_flight.len() > left
                && let Some(oldest) = in_flight.pop_front()
            {
                self.cancel
                    .interruptible(oldest, 0)
                    .await?
                    .unwrap_or_else(stopped)
                    .map_err(part_error)?;
            }
            if !has_more {
                return Ok(());
            }
        }
    }

    /// Commits sorted writes on their own, while the transaction stays open and keeps its locks. [`Self::get_latest`], and reads after
    /// [`Self::advance`], see them.
    pub(crate) async fn commit_apart(&mut self, mut writes: Pairs) -> Result<()> {
        for (key, value) in writes.extract_if(.., |(key, _)| keys::is_temporary_key(key)) {
            self.write(key, value)?;
        }
        if writes.is_empty() {
            return Ok(());
        }
        let database = self.ensure_database().await?;
        writes.iter().for_each(|write| self.count_written(&write.0));
        let commit = Commit {
            writes,
            ..Commit::default()
        };
        self.connection
            .commit(database, commit)
            .await
            .map_err(part_error)?;
        self.now().await.map(drop)
    }
}
