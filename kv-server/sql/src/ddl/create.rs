//! `CREATE TABLE`, `CREATE TABLE AS` and `CREATE INDEX`.

use flotilla_sql_store::Mode;
use flotilla_sql_store::testing::{Bug, bug};
use flotilla_sql_syntax::ast::{
    Constraint, ConstraintKind, CreateIndex, CreateTable, CreateTableAs, NamedOption, QualifiedName,
};
use flotilla_sql_types::{Error, Result, code};

use super::change::Change;
use super::fill::{Filler, Task};
use super::{columns, indexes, names, options, storages};
use crate::query::Binder;
use crate::schema::{Column, Table};
use crate::txn::Context;

/// A table without columns, unless `IF NOT EXISTS` applies.
async fn new_table(
    cx: &mut Context,
    name: &QualifiedName,
    if_not_exists: bool,
    parameters: &[NamedOption],
) -> Result<Option<Table>> {
    names::check(cx, name).map_err(|error| error.at(name.offset))?;
    options::check_parameters(parameters)?;
    if !names::reserve(cx, None, &name.name, if_not_exists).await? {
        return Ok(None);
    }
    Ok(Some(Table {
        oid: storages::new_id(cx).await?,
        name: name.name.clone(),
        version: 0,
        storage: storages::allocate(cx).await?,
        columns: Vec::new(),
        primary_key: None,
        indexes: Vec::new(),
        checks: Vec::new(),
    }))
}

pub(super) async fn table(cx: &mut Context, create: &CreateTable) -> Result<()> {
    let table = new_table(cx, &create.name, create.if_not_exists, &create.options).await?;
    let Some(mut table) = table else {
        return Ok(());
    };
    for definition in &create.columns {
        columns::declare(&mut table, definition)?;
    }
    for (position, definition) in create.columns.iter().enumerate() {
        columns::define(cx, &mut table, position, definition).await?;
    }
    columns::check_generated(&table)?;
    for constraint in merged(cx, &create.constraints)? {
        indexes::add_constraint(cx, &mut table, &constraint).await?;
    }
    storages::save(cx, &table).await.map(drop)
}

/// The columns of a primary key or a unique constraint, and whether its nulls are equal.
fn key(constraint: &Constraint) -> Option<(Vec<&str>, bool)> {
    let (columns, nulls_are_equal) = match &constraint.kind {
        _ if constraint.is_deferrable => return None,
        ConstraintKind::PrimaryKey { columns, .. } => (columns, false),
        ConstraintKind::Unique {
            columns,
            nulls_not_distinct,
            ..
        } => (columns, *nulls_not_distinct),
        _ => return None,
    };
    Some((columns.iter().map(|c| &*c.text).collect(), nulls_are_equal))
}

/// The constraints in the order in which PostgreSQL names them, without unique constraints that repeat a key.
pub(super) fn merged(cx: &Context, constraints: &[Constraint]) -> Result<Vec<Constraint>> {
    let mut merged: Vec<Constraint> = Vec::new();
    let (unique, others): (Vec<_>, Vec<_>) =
        (constraints.iter()).partition(|c| matches!(c.kind, ConstraintKind::Unique { .. }));
    merged.extend(others.into_iter().cloned());
    for constraint in unique {
        cx.cancel.check()?;
        let own = key(constraint);
        match merged.iter_mut().find(|c| own.is_some() && key(c) == own) {
            Some(first) => first.name = first.name.take().or(constraint.name.clone()),
            None => merged.push(constraint.clone()),
        }
    }
    Ok(merged)
}

/// Returns the command tag.
pub(super) async fn table_as(cx: &mut Context, create: &CreateTableAs) -> Result<String> {
    const TAG: &str = "CREATE TABLE AS";
    cx.check_writable(TAG)?;
    let query = {
        let mut binder = Binder::new(cx.catalog(), &cx.types, Vec::new());
        let query = binder.query(&create.query, &[])?;
        if binder.has_parameters() {
            return Err(Error::unsupported("a parameter in CREATE TABLE AS"));
        }
        query
    };
    let view = cx.view.clone();
    let table = new_table(cx, &create.name, create.if_not_exists, &create.options).await?;
    let Some(mut table) = table else {
        return Ok(TAG.to_owned());
    };
    if create.columns.len() > query.columns.len() {
        let text = "too many column names were specified";
        return Err(Error::new(code::SYNTAX_ERROR, text));
    }
    for (position, output) in query.columns.iter().enumerate() {
        let name = create.columns.get(position);
        let name = name.map_or(&output.name, |name| &name.text);
        columns::push(&mut table, Column::new(name, output.ty, output.modifier))?;
    }
    let table = storages::save(cx, &table).await?;
    if !create.with_data {
        return Ok(TAG.to_owned());
    }
    // The query reads the statement's own view, not that of the locks.
    (cx.view, cx.scratch) = (view, None);
    let mut filler = Filler::new(cx, table, Task::Load)?;
    let (mut cursor, mut count) = (query.plan.start(), 0);
    while let Some(rows) = cursor.next(cx).await? {
        count += rows.len();
        for row in &rows {
            filler.add(cx, row, 0).await?;
        }
    }
    filler.finish(cx).await?;
    Ok(format!("SELECT {count}"))
}

pub(super) async fn index(cx: &mut Context, create: &CreateIndex) -> Result<()> {
    if create.is_concurrent {
        let hint = "Without CONCURRENTLY, writers of the table wait, and readers do not.";
        return Err(Error::unsupported("CREATE INDEX CONCURRENTLY").hint(hint));
    }
    // PostgreSQL's mode, SHARE, would let two statements change the one descriptor.
    let mode = match bug(Bug::FillWithoutLock) {
        true => Mode::ShareUpdateExclusive,
        false => Mode::ShareRowExclusive,
    };
    let table = names::lock_table(cx, &create.table, mode).await?;
    let mut change = Change::new(table);
    if indexes::add_index(cx, &mut change.table, create).await? {
        change.apply(cx).await?;
    }
    Ok(())
}
