//! Fills new storages with rows and index entries, through the transaction's write buffer.
//!
//! Nobody else sees these storages. So the filler locks no key, and a key is a duplicate exactly if the buffer has it.

use std::sync::Arc;

use flotilla_sql_store::testing::{Bug, bug};
use flotilla_sql_types::{Error, Result, Value, code};

use crate::query::stored::TableRules;
use crate::schema::Table;
use crate::txn::Context;

/// The keys that a [`Filler`] writes.
#[derive(PartialEq)]
pub(super) enum Task {
    /// New rows and their index entries.
    Load,
    /// The same for existing rows, so that a duplicate is the fault of the index.
    Rewrite,
    /// The entries of the indexes at these positions.
    Indexes(Vec<usize>),
}

pub(super) struct Filler {
    pub(super) rules: TableRules,
    is_load: bool,
    indexes: Vec<usize>,
}

impl Filler {
    /// The storages of the task must be empty, and come from [`super::storages::allocate`].
    pub(super) fn new(cx: &Context, table: Arc<Table>, task: Task) -> Result<Self> {
        Ok(Self {
            rules: TableRules::new(cx.catalog(), &table, &cx.types)?,
            is_load: task == Task::Load,
            indexes: match task {
                Task::Indexes(positions) => positions,
                _ => (0..table.indexes.len()).collect(),
            },
        })
    }

    /// Whether its index entries depend on a column.
    pub(super) fn reads(&self, column: usize) -> bool {
        self.indexes
            .iter()
            .any(|index| self.rules.indexes[*index].reads(&|at| at == column))
    }

    /// Adds a row that satisfies the table's constraints, apart from uniqueness. The caller may know its stored form.
    pub(super) async fn add(
        &self,
        cx: &mut Context,
        row: &[Value],
        stored: Option<&[u8]>,
    ) -> Result<()> {
        let table = &self.rules.table;
        Value::reserve_copies(row)?;
        let key = match table.row_key(row)? {
            Some(key) if cx.is_written(&key)? => return Box::pin(self.refuse(cx, None, row)).await,
            Some(key) => key,
            None => cx.new_row_key(table),
        };
        match stored {
            Some(stored) => cx.write_slice(&key, Some(stored))?,
            None => cx.write_slice(&key, Some(&table.write_row(row)?))?,
        }
        self.add_entries(cx, row, &key).await
    }

    /// Adds only the index entries of a row.
    pub(super) async fn add_entries(
        &self,
        cx: &mut Context,
        row: &[Value],
        row_key: &[u8],
    ) -> Result<()> {
        for &index in &self.indexes {
            if self.rules.table.indexes[index].is_inverted() {
                for (key, value) in self.rules.postings(index, row, row_key, cx).await? {
                    cx.put(key, value)?;
                }
            } else if let Some(entry) = self.rules.entry(index, row, row_key, cx).await? {
                if entry.is_unique
                    && cx.is_written(&entry.key)?
                    && !bug(Bug::FillOverwritesDuplicates)
                {
                    return Box::pin(self.refuse(cx, Some(index), row)).await;
                }
                cx.put(entry.key, entry.value)?;
            }
        }
        Ok(())
    }

    async fn refuse(&self, cx: &mut Context, index: Option<usize>, row: &[Value]) -> Result<()> {
        Err(match self.is_load {
            true => self.rules.duplicate(index, row, cx).await,
            false => duplicate(cx, &self.rules, index, row).await?,
        })
    }
}

/// The error for an existing row that repeats a key of a new index.
pub(super) async fn duplicate(
    cx: &mut Context,
    rules: &TableRules,
    index: Option<usize>,
    row: &[Value],
) -> Result<Error> {
    let (table, key) = (&rules.table, rules.key_text(index, row, cx).await?);
    let index = index.map_or(table.primary_key.as_ref(), |i| table.indexes.get(i));
    let name = index.map_or("", |index| &index.name);
    let text = format!("could not create unique index \"{name}\"");
    Ok(Error::new(code::UNIQUE_VIOLATION, text)
        .detail(format!("Key {key} is duplicated."))
        .schema(&rules.schema)
        .table(&table.name)
        .constraint(name))
}
