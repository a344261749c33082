//! `CREATE TABLE`, `CREATE TABLE AS` and `CREATE INDEX`.

use std::sync::Arc;

use flotilla_sql_store::Mode;
use flotilla_sql_store::testing::{Bug, bug};
use flotilla_sql_syntax::ast::{
    Constraint, ConstraintKind, CreateIndex, CreateTable, CreateTableAs, NamedOption, OnCommit,
    QualifiedName,
};
use flotilla_sql_types::{Error, Result, Type, code, names_to_numbers};

use super::change::Change;
use super::fill::{Filler, Task};
use super::{columns, indexes, like, names, options, storages, views};
use crate::query::Plan;
use crate::schema::{Kind, Space, Table, is_temporary};
use crate::txn::Context;

/// A table without columns, unless `IF NOT EXISTS` applies.
async fn new_table(
    cx: &mut Context,
    name: &QualifiedName,
    if_not_exists: bool,
    parameters: &[NamedOption],
    on_commit: Option<OnCommit>,
) -> Result<Option<Table>> {
    let schema = names::creation_schema(cx, name).map_err(|error| error.at(name.offset))?;
    let options = options::parameters(parameters)?;
    if let Some(option) = parameters
        .iter()
        .find(|option| option.name.text == "buckets")
    {
        let error = Error::new(
            code::INVALID_PARAMETER_VALUE,
            "buckets is a parameter of a primary key or an index",
        );
        return Err(error
            .hint("Write PRIMARY KEY (id) WITH (buckets = 16).")
            .at(option.name.offset));
    }
    if on_commit.is_some() && !is_temporary(schema) {
        return Err(Error::new(
            code::INVALID_TABLE_DEFINITION,
            "ON COMMIT can only be used on temporary tables",
        ));
    }
    if !names::reserve(
        cx,
        (Space::Relations, schema),
        None,
        &name.name,
        if_not_exists,
    )
    .await?
    {
        return Ok(None);
    }
    let (oid, storage) = (
        storages::new_id(cx, schema).await?,
        storages::allocate(cx, schema).await?,
    );
    Ok(Some(Table {
        oid,
        schema,
        name: name.name.clone(),
        storage,
        options,
        on_commit,
        ..Table::default()
    }))
}

pub(super) async fn table(cx: &mut Context, create: &CreateTable) -> Result<()> {
    let table = new_table(
        cx,
        &create.name,
        create.if_not_exists,
        &create.options,
        create.on_commit,
    )
    .await?;
    let Some(mut table) = table else {
        return Ok(());
    };
    let mut positions = Vec::new();
    for at in 0..=create.columns.len() {
        for source in create.likes.iter().filter(|like| like.position == at) {
            Box::pin(like::copy(cx, &mut table, source)).await?;
        }
        positions.extend(
            create
                .columns
                .get(at)
                .map(|definition| columns::declare(cx, &mut table, definition))
                .transpose()?,
        );
    }
    for (position, definition) in positions.into_iter().zip(&create.columns) {
        columns::define(cx, &mut table, position, definition).await?;
    }
    columns::check_generated(&table)?;
    for constraint in merged(cx, &create.constraints)? {
        indexes::add_constraint(cx, &mut table, &constraint).await?;
    }
    table
        .checks
        .iter_mut()
        .for_each(|check| check.is_valid = true);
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
    // A foreign key may refer to a key of its own table.
    merged.sort_by_key(|constraint| matches!(constraint.kind, ConstraintKind::ForeignKey(_)));
    Ok(merged)
}

/// Returns the command tag.
pub(super) async fn table_as(
    cx: &mut Context,
    create: &CreateTableAs,
    parameters: &[Type],
) -> Result<String> {
    let tag = if create.is_view {
        "CREATE MATERIALIZED VIEW"
    } else {
        "CREATE TABLE AS"
    };
    cx.check_writable(tag)?;
    let (view, catalog) = (cx.view.clone(), cx.catalog().clone());
    let kind = match (create.is_view, create.with_data) {
        (false, _) => Kind::Table,
        (true, true) => Kind::MaterializedView,
        (true, false) => Kind::Unpopulated,
    };
    let mut defined = Table {
        kind,
        ..Table::default()
    };
    crate::query::load_samples(cx, &create.query, parameters).await?;
    let plan = views::define(
        cx,
        &mut defined,
        &create.query,
        &create.columns,
        parameters,
        create.with_data,
    )?;
    for (ty, value) in parameters.iter().zip(&mut cx.parameters) {
        names_to_numbers(*ty, value, &cx.types)?;
    }
    let Some(table) = new_table(
        cx,
        &create.name,
        create.if_not_exists,
        &create.options,
        create.on_commit,
    )
    .await?
    else {
        return Ok(tag.to_owned());
    };
    if defined
        .view
        .iter()
        .flat_map(|view| &view.uses)
        .any(|used| catalog.version(used.0) != cx.catalog().version(used.0))
    {
        return Err(cx.restart());
    }
    let table = storages::save(
        cx,
        &Table {
            kind,
            columns: defined.columns,
            view: defined.view,
            ..table
        },
    )
    .await?;
    if !create.with_data {
        return Ok(tag.to_owned());
    }
    // The query reads the statement's own view, not that of the locks.
    cx.view = view;
    Ok(format!("SELECT {}", fill(cx, &table, &plan).await?))
}

/// Fills the new storages of a table with the rows of a query, and returns their number.
pub(super) async fn fill(cx: &mut Context, table: &Table, plan: &Plan) -> Result<usize> {
    cx.scratch = None;
    let filler = Filler::new(cx, Arc::new(table.clone()), Task::Load)?;
    let (mut cursor, mut count) = (plan.start(), 0);
    while let Some(rows) = cursor.next(cx).await? {
        count += rows.len();
        for row in &rows {
            filler.add(cx, row, None).await?;
        }
    }
    Ok(count)
}

pub(super) async fn index(cx: &mut Context, create: &CreateIndex) -> Result<()> {
    let mode = match bug(Bug::FillWithoutLock) {
        true => Mode::ShareUpdateExclusive,
        false => Mode::Share,
    };
    let table = names::lock_stored(cx, &create.table, mode).await?;
    let mut change = Change::new(table);
    if indexes::add_index(cx, &mut change.table, create).await? {
        change.apply(cx).await?;
    }
    Ok(())
}
