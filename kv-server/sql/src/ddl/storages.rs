//! The life of a storage: its number, the descriptor that names it, and its hand-over to the janitor.

use std::sync::Arc;

use bytes::Bytes;
use flotilla_sql_store::{Direction, Mode, Span, Wait};
use flotilla_sql_types::{Error, Result};

use crate::schema::{Sequence, Table, keys, storage_span};
use crate::txn::{Context, LockName};

const PAGE_KEYS: usize = 2048;

/// An oid or a storage number that the database has never used.
pub(super) async fn new_id(cx: &mut Context) -> Result<u32> {
    let id = cx.next_value(&Sequence::of_ids()).await?;
    u32::try_from(id).map_err(|_| Error::corrupt("the counter of object ids is out of range"))
}

/// A new storage. Its lock keeps the janitor out until the transaction ends.
pub(super) async fn allocate(cx: &mut Context) -> Result<u32> {
    let storage = new_id(cx).await?;
    let lock = [(LockName::Storage(storage), Mode::Exclusive)];
    cx.lock(&lock, Wait::Queue).await?;
    Ok(storage)
}

/// Whether the transaction has created, truncated or rewritten a table, so that nobody else sees its rows.
pub(crate) fn is_new(cx: &Context, table: &Table) -> bool {
    cx.holds(LockName::Storage(table.storage), Mode::Exclusive)
}

/// Gives a table and its indexes new, empty storages.
pub(super) async fn renew(cx: &mut Context, table: &mut Table) -> Result<()> {
    table.storage = allocate(cx).await?;
    if let Some(key) = &mut table.primary_key {
        key.storage = table.storage;
    }
    for index in &mut table.indexes {
        index.storage = allocate(cx).await?;
    }
    Ok(())
}

/// Discards the transaction's writes to a storage, and lists it for the janitor as of the commit.
pub(super) fn retire(cx: &mut Context, storage: u32) -> Result<()> {
    cx.take_writes(&storage_span(storage));
    cx.request_janitor();
    cx.put(keys::garbage(storage), Bytes::new())
}

/// Writes the descriptor of a locked table, and retires the storages that it no longer names.
pub(super) async fn save(cx: &mut Context, table: &Table) -> Result<Arc<Table>> {
    if let Some(old) = cx.catalog().table_by_oid(table.oid).cloned() {
        for storage in old.storages() {
            if table.storages().all(|kept| kept != storage) {
                retire(cx, storage)?;
            }
        }
    }
    cx.put(table.descriptor_key(), table.encode())?;
    cx.reload_catalog().await?;
    let saved = cx.catalog().table_by_oid(table.oid).cloned();
    saved.ok_or_else(|| Error::internal("the catalog lacks a table that was just written"))
}

/// Reads a storage in the statement's view, page by page.
pub(super) struct Pages(Option<Span>);

impl Pages {
    pub(super) fn new(storage: u32) -> Self {
        Self(Some(storage_span(storage)))
    }

    /// The next page that is not empty.
    pub(super) async fn next(&mut self, cx: &mut Context) -> Result<Option<Vec<(Bytes, Bytes)>>> {
        while let Some(span) = self.0.take() {
            cx.checkpoint().await?;
            let page = cx.scan(span, Direction::Forward, PAGE_KEYS).await?;
            self.0 = page.rest;
            if !page.pairs.is_empty() {
                return Ok(Some(page.pairs));
            }
        }
        Ok(None)
    }
}
