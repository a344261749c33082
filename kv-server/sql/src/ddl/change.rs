//! A change of a table's descriptor, and the one pass over its rows that makes them match it.

use std::sync::Arc;

use flotilla_sql_types::row::Row;
use flotilla_sql_types::{Error, Result, Value, code};

use super::fill::{Filler, Task};
use super::storages::{self, Pages};
use crate::query::Expr;
use crate::query::stored::TableRules;
use crate::schema::Table;
use crate::txn::Context;

/// A change of a table whose lock keeps writers out.
pub(super) struct Change {
    pub(super) old: Arc<Table>,
    /// The new descriptor.
    pub(super) table: Table,
    /// New values of columns, by position, as expressions over the old row.
    pub(super) computed: Vec<(usize, Expr)>,
    /// Whether a generated column is new.
    pub(super) regenerates: bool,
    /// Whether the rows must be held against `NOT NULL` and `CHECK` again.
    pub(super) validates: bool,
    /// Whether PostgreSQL would leave the rows as they are, in spite of `computed`.
    pub(super) keeps_snapshot: bool,
}

impl Change {
    pub(super) fn new(old: Arc<Table>) -> Self {
        Self {
            table: Table::clone(&old),
            old,
            computed: Vec::new(),
            regenerates: false,
            validates: false,
            keeps_snapshot: false,
        }
    }

    /// Validates, indexes or rewrites the rows, as far as the change needs it, and saves the descriptor.
    pub(super) async fn apply(mut self, cx: &mut Context) -> Result<()> {
        let key = |table: &Table| table.primary_key.as_ref().map(|index| index.oid);
        let rewrites =
            self.regenerates || !self.computed.is_empty() || key(&self.old) != key(&self.table);
        let mut new = Vec::new();
        for (position, index) in self.table.indexes.iter().enumerate() {
            if self.old.storages().all(|storage| storage != index.storage) {
                new.push(position);
            }
        }
        let task = if rewrites {
            storages::renew(cx, &mut self.table).await?;
            Some(Task::Rewrite)
        } else {
            (!new.is_empty()).then_some(Task::Indexes(new))
        };
        let table = Arc::new(self.table.clone());
        // This also finds a stored expression that a new type has made invalid.
        let mut rules = TableRules::new(cx.catalog(), &table, &cx.types)?;
        rules.skip_invalid_checks();
        let filler = task.map(|task| Filler::new(cx, table, task)).transpose()?;
        if filler.is_some() || self.validates {
            cx.advance().await?;
            let reentries = cx.routines.reentries;
            cx.routines.busy.push(self.old.oid);
            let passed = match &filler {
                Some(filler) if !rewrites && !self.validates => self.index_rows(cx, filler).await,
                _ => self.pass(cx, &rules, filler.as_ref(), rewrites).await,
            };
            cx.routines.busy.pop();
            passed?;
            if cx.routines.reentries != reentries {
                return Err(Error::new(
                    code::OBJECT_IN_USE,
                    format!(
                        "a function wrote to \"{}\" while it was being altered",
                        self.old.name
                    ),
                ));
            }
        }
        // A fill includes the rows that were committed since the snapshot. PostgreSQL too shows them after it has rewritten a table.
        let shows_newer = self.regenerates || (!self.computed.is_empty() && !self.keeps_snapshot);
        if filler.is_some()
            && !shows_newer
            && Box::pin(cx.has_changed_since_snapshot(self.old.storage)).await?
        {
            let is_new = |storage: &u32| self.old.storages().all(|old| old != *storage);
            (self.table.storages().filter(is_new))
                .for_each(|storage| cx.note_newer_storage(storage));
        }
        if self.regenerates || !self.computed.is_empty() {
            // Each row was encoded again, with all columns.
            self.table
                .columns
                .iter_mut()
                .for_each(|column| column.missing = Value::Null);
        }
        storages::save(cx, &self.table).await.map(drop)
    }

    /// Like [`Self::pass`] for new indexes alone. It decodes only their columns.
    async fn index_rows(&self, cx: &mut Context, filler: &Filler) -> Result<()> {
        let mut row: Vec<_> = self
            .table
            .columns
            .iter()
            .map(|column| column.missing.clone())
            .collect();
        let needed: Vec<_> = (0..self.old.columns.len())
            .filter(|at| filler.reads(*at))
            .collect();
        let mut pages = Pages::new(self.old.storage);
        while let Some(pairs) = pages.next(cx).await? {
            for (key, stored) in &pairs {
                let stored = Row::new(stored)?;
                for &at in &needed {
                    row[at] = self.old.read_column(&stored, at)?;
                }
                filler.add_entries(cx, &row, key).await?;
            }
        }
        Ok(())
    }

    async fn pass(
        &self,
        cx: &mut Context,
        rules: &TableRules,
        filler: Option<&Filler>,
        rewrites: bool,
    ) -> Result<()> {
        // Then only the keys of the rows change.
        let keeps_rows = !self.regenerates
            && self.computed.is_empty()
            && self
                .table
                .columns
                .iter()
                .all(|column| !column.is_dropped && column.generated.is_none());
        let mut pages = Pages::new(self.old.storage);
        while let Some(pairs) = pages.next(cx).await? {
            for (key, stored) in pairs {
                let mut row = self.old.read_row(&stored)?;
                self.convert(cx, &mut row).await?;
                if rewrites || self.validates {
                    rules.complete(&mut row, cx).await.map_err(of_some_row)?;
                }
                match filler {
                    Some(filler) if rewrites => {
                        filler.add(cx, &row, keeps_rows.then_some(&stored)).await?
                    }
                    Some(filler) => filler.add_entries(cx, &row, &key).await?,
                    None => {}
                }
            }
        }
        Ok(())
    }

    /// Turns a row of the old descriptor into one of the new.
    async fn convert(&self, cx: &mut Context, row: &mut Vec<Value>) -> Result<()> {
        let mut values = Vec::with_capacity(self.computed.len());
        for (position, expr) in &self.computed {
            values.push((*position, expr.eval(row, cx).await?));
        }
        let added = &self.table.columns[row.len()..];
        row.extend(added.iter().map(|column| column.missing.clone()));
        for (position, value) in values {
            row[position] = value;
        }
        for (value, column) in row.iter_mut().zip(&self.table.columns) {
            if column.is_dropped {
                *value = Value::Null;
            }
        }
        Ok(())
    }
}

/// Rewords the error about a new row for one that exists.
fn of_some_row(mut error: Error) -> Error {
    let table = error.table.clone().unwrap_or_default();
    error.message = match (error.code, &error.column, &error.constraint) {
        (code::NOT_NULL_VIOLATION, Some(column), _) => {
            format!("column \"{column}\" of relation \"{table}\" contains null values")
        }
        (code::CHECK_VIOLATION, _, Some(check)) => {
            format!("check constraint \"{check}\" of relation \"{table}\" is violated by some row")
        }
        _ => return error,
    };
    error.detail = None;
    error
}
