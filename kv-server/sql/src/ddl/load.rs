//! Loads of more rows than one commit holds, for `COPY` and `INSERT ... SELECT`.
//!
//! A statement starts with ordinary inserts. When it outgrows its transaction and the table has no
//! committed rows, it locks out other writers and continues in new storages. Its commit then points
//! the descriptor to them, so the load stays atomic.

use std::sync::Arc;

use flotilla_sql_store::{Mode, Wait};
use flotilla_sql_types::{Result, Value};

use super::fill::{Filler, RowError, Task};
use super::storages::{self, Pages};
use crate::schema::Table;
use crate::schema::keys::PREFIX_BYTES;
use crate::txn::{Context, store_error};

/// A load into a table that only its transaction sees skips the row locks after this many rows.
const NEW_TABLE_ROWS: usize = 2048;
/// The keys and bytes that a load leaves to the rest of its transaction.
const RESERVED_KEYS: usize = 256;
const RESERVED_BYTES: usize = 256 << 10;

/// The state of one statement that inserts into a table. The caller holds the table's lock for writers.
pub(crate) struct Load {
    table: Arc<Table>,
    rows: usize,
    filler: Option<Box<Filler>>,
    has_stored_rows: bool,
}

impl Load {
    pub(crate) fn new(table: Arc<Table>) -> Self {
        Self {
            table,
            rows: 0,
            filler: None,
            has_stored_rows: false,
        }
    }

    /// Whether the transaction is likely to have room for a batch of rows.
    pub(crate) fn has_room(&self, cx: &Context, rows: &[Vec<Value>]) -> bool {
        let (keys, bytes) = cx.room();
        let copies = 1 + self.table.indexes.len();
        let size: usize = rows.iter().flatten().map(Value::memory_size).sum();
        rows.len() * copies + RESERVED_KEYS <= keys && size * copies + RESERVED_BYTES <= bytes
    }

    /// Takes a batch of rows with their defaults, or returns false: then the caller inserts them.
    /// `lines` has their lines in the data of `COPY`, or is empty.
    pub(crate) async fn take(
        &mut self,
        cx: &mut Context,
        rows: &mut [Vec<Value>],
        lines: &[u64],
    ) -> Result<bool, RowError> {
        self.rows += rows.len();
        // A read-only transaction can write to a temporary table, but cannot allocate storages.
        if self.filler.is_none() && !cx.is_read_only() {
            let is_new = storages::is_new(cx, &self.table);
            let is_needed = !self.has_room(cx, rows);
            let is_wanted = is_needed || (is_new && self.rows > NEW_TABLE_ROWS);
            // The rows of a new table can be moved, since no other session waits for it.
            let moves_rows = is_new && is_needed;
            if moves_rows || (is_wanted && !self.has_stored_rows) {
                // The statement may still be reading its source.
                let view = cx.view.clone();
                self.filler = Box::pin(self.start(cx, moves_rows)).await?;
                cx.view = view;
            }
        }
        let Some(filler) = &mut self.filler else {
            return Ok(false);
        };
        for (position, row) in rows.iter_mut().enumerate() {
            let line = lines.get(position).copied().unwrap_or(0);
            let completed = filler.rules.complete(row, cx).await;
            completed.map_err(|error| RowError { line, error })?;
            filler.add(cx, row, None, line).await?;
        }
        Ok(true)
    }

    /// Ends the statement.
    pub(crate) async fn finish(self, cx: &mut Context) -> Result<(), RowError> {
        if let Some(mut filler) = self.filler {
            Box::pin(filler.finish(cx)).await?;
            Box::pin(storages::save(cx, &filler.rules.table)).await?;
            for (oid, _, timing) in self.table.constraints() {
                if (timing.is_deferrable() || self.table.foreign_key(oid).is_some())
                    && cx.fires(&self.table, oid)
                {
                    cx.queue_validation(oid, timing);
                }
            }
        }
        Ok(())
    }

    async fn start(&mut self, cx: &mut Context, moves_rows: bool) -> Result<Option<Box<Filler>>> {
        let old = self.table.clone();
        if !moves_rows {
            // The first look spares a table with rows the lock.
            if self.find_stored_rows(cx).await? {
                return Ok(None);
            }
            let mode = Mode::ShareRowExclusive;
            cx.lock_table(&old, mode, Wait::Queue).await?;
            if self.find_stored_rows(cx).await? {
                return Ok(None);
            }
        }
        let mut table = Table::clone(&old);
        storages::renew(cx, &mut table).await?;
        copy_splits(cx, &old, &table).await?;
        let mut filler = Box::new(Filler::new(cx, Arc::new(table), Task::Load)?);
        cx.advance().await?;
        let mut pages = Pages::new(old.storage);
        while let Some(pairs) = pages.next(cx).await? {
            for (_, stored) in pairs {
                filler
                    .add(cx, &old.read_row(&stored)?, Some(stored), 0)
                    .await?;
            }
        }
        for storage in old.storages() {
            storages::retire(cx, storage)?;
        }
        Ok(Some(filler))
    }

    /// Whether the store has a row of the table that the transaction has not deleted.
    async fn find_stored_rows(&mut self, cx: &mut Context) -> Result<bool> {
        let writes = cx.save_writes();
        for (key, value) in cx.take_writes(&self.table.span()) {
            if value.is_none() {
                cx.delete(key)?;
            }
        }
        cx.advance().await?;
        cx.restore_writes(writes);
        self.has_stored_rows = Pages::new(self.table.storage).next(cx).await?.is_some();
        Ok(self.has_stored_rows)
    }
}

/// Repeats the splits that the user has made ahead of the load.
async fn copy_splits(cx: &mut Context, old: &Table, new: &Table) -> Result<()> {
    if old.primary_key.is_none() {
        return Ok(());
    }
    let (database, span) = (cx.ensure_database().await?, old.span());
    for range in cx.store().ranges(database).await.map_err(store_error)? {
        if span.start < range.start && range.start < span.end {
            let values = range.start.get(PREFIX_BYTES..).unwrap_or_default();
            let key = [&new.storage.to_be_bytes(), values].concat();
            let split = cx.store().split(database, key.into());
            split.await.map_err(store_error)?;
        }
    }
    Ok(())
}
