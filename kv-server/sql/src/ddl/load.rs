//! Large loads into an empty table during a rolling upgrade, while the store has no uploads.
//!
//! When `COPY` or `INSERT ... SELECT` outgrows a single request and the table has no committed rows, the statement locks out other writers
//! and moves its rows to new storages. Those take any number of keys at every protocol level.

use flotilla_sql_store::Mode;
use flotilla_sql_types::{Result, Value};

use super::fill::{Filler, Task};
use super::names;
use super::storages::{self, Pages};
use crate::query::stored::TableRules;
use crate::schema::{Table, is_temporary};
use crate::txn::Context;

/// The keys and bytes that a load leaves to the rest of its transaction.
const RESERVED_KEYS: usize = 256;
const RESERVED_BYTES: usize = 256 << 10;

/// The state of one statement that inserts into a table. The caller holds the table's lock for writers.
pub(crate) struct Load<'a> {
    planned: &'a TableRules,
    renewed: Option<Box<TableRules>>,
    has_stored_rows: Option<bool>,
}

impl<'a> Load<'a> {
    pub(crate) fn new(planned: &'a TableRules) -> Self {
        Self {
            planned,
            renewed: None,
            has_stored_rows: None,
        }
    }

    /// The rules by which to insert the next rows.
    pub(crate) fn rules(&self) -> &TableRules {
        self.renewed.as_deref().unwrap_or(self.planned)
    }

    /// Whether the commit is likely to need no more than a single request for them, too.
    pub(crate) fn has_room(&self, cx: &Context, rows: &[Vec<Value>]) -> bool {
        let (table, (keys, bytes)) = (&self.rules().table, cx.room());
        let copies = 1 + table.indexes.len();
        let size = || rows.iter().flatten().map(Value::memory_size).sum::<usize>();
        is_temporary(table.storage)
            || cx.is_new_storage(table.storage)
            || (rows.len() * copies + RESERVED_KEYS <= keys
                && size() * copies + RESERVED_BYTES <= bytes)
    }

    /// Prepares for a batch of rows.
    pub(crate) async fn make_room(&mut self, cx: &mut Context, rows: &[Vec<Value>]) -> Result<()> {
        if self.has_room(cx, rows) || cx.accepts_any_size().await? {
            return Ok(());
        }
        // The first look spares a table with rows the lock.
        if !self.has_stored_rows(cx).await? {
            let (table, view) = (&self.planned.table, cx.view.clone());
            names::lock_oid(cx, table.oid, Mode::ShareRowExclusive).await?;
            cx.view = view;
            if cx.catalog().version(table.oid) != Some(table.version) {
                return Err(cx.restart());
            }
            self.has_stored_rows = None;
            if !self.has_stored_rows(cx).await? {
                // The statement may still be reading its source.
                let view = cx.view.clone();
                self.renewed = Some(Box::new(renew(cx, &self.planned.table).await?));
                cx.view = view;
            }
        }
        cx.check_size()
    }

    /// Whether the store has a row of the table that the transaction has not deleted.
    pub(crate) async fn has_stored_rows(&mut self, cx: &mut Context) -> Result<bool> {
        if let Some(known) = self.has_stored_rows {
            return Ok(known);
        }
        let (view, mut pages, mut found) = (
            cx.view.clone(),
            Pages::new(self.planned.table.storage),
            false,
        );
        cx.advance().await?;
        cx.view.hide_own_writes();
        while !found && let Some(pairs) = pages.next(cx).await? {
            for (key, _) in pairs {
                found |= cx.written(&key)? != Some(None);
            }
        }
        cx.view = view;
        Ok(*self.has_stored_rows.insert(found))
    }
}

async fn renew(cx: &mut Context, old: &Table) -> Result<TableRules> {
    let mut table = old.clone();
    storages::renew(cx, &mut table).await?;
    let table = storages::save(cx, &table).await?;
    let (filler, mut pages) = (Filler::new(cx, table, Task::Load)?, Pages::new(old.storage));
    while let Some(pairs) = pages.next(cx).await? {
        for (_, stored) in pairs {
            filler
                .add(cx, &old.read_row(&stored)?, Some(&stored))
                .await?;
        }
    }
    cx.fits_one_request()?;
    Ok(filler.rules)
}
