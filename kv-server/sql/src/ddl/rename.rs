//! New names for columns, indexes and constraints. Stored expressions follow them.

use flotilla_sql_syntax::rename_column;
use flotilla_sql_types::{Error, Result, code};

use super::{columns, indexes, names};
use crate::schema::{Expression, Table};
use crate::txn::Context;

/// All expressions of a table.
fn expressions_of(table: &mut Table) -> impl Iterator<Item = &mut Expression> {
    let columns = table.columns.iter_mut();
    let columns = columns.flat_map(|c| c.default.iter_mut().chain(&mut c.generated));
    let checks = table.checks.iter_mut().map(|check| &mut check.expression);
    let indexes = table.indexes.iter_mut().flat_map(indexes::expressions_of);
    columns
        .chain(checks)
        .chain(indexes)
        .chain(table.triggers.iter_mut().flat_map(|it| &mut it.condition))
}

pub(super) fn index(table: &mut Table, oid: u32, new: &str) {
    for index in table
        .primary_key
        .iter_mut()
        .chain(&mut table.indexes)
        .filter(|index| index.oid == oid)
    {
        new.clone_into(&mut index.name);
    }
}

/// Fails if a table has a column with a name.
pub(super) fn check_column_is_free(table: &Table, name: &str) -> Result<()> {
    if table.position(name).is_some() {
        let table = &table.name;
        let text = format!("column \"{name}\" of relation \"{table}\" already exists");
        return Err(Error::new(code::DUPLICATE_COLUMN, text));
    }
    Ok(())
}

pub(super) fn column(table: &mut Table, old: &str, new: &str) -> Result<()> {
    let Some(position) = table.position(old) else {
        let text = format!("column \"{old}\" does not exist");
        return Err(Error::new(code::UNDEFINED_COLUMN, text));
    };
    check_column_is_free(table, new)?;
    columns::check_name(new)?;
    new.clone_into(&mut table.columns[position].name);
    for expression in expressions_of(table) {
        let text = rename_column(&expression.text, old, new);
        *expression = Expression::parse(
            &text.map_err(|e| Error::new(e.code, e.message))?,
            expression.uses.clone(),
        )?;
    }
    Ok(())
}

pub(super) async fn constraint(
    cx: &mut Context,
    table: &mut Table,
    old: &str,
    new: &str,
) -> Result<()> {
    let oid = find_constraint(table, old)?;
    if table.index_by_oid(oid).is_some() {
        names::reserve_beside(cx, table, new, false).await?;
    }
    indexes::check_constraint_name(table, new)?;
    index(table, oid, new);
    let checks = table
        .checks
        .iter_mut()
        .map(|check| (check.oid, &mut check.name));
    for (_, name) in checks
        .chain(
            table
                .foreign_keys
                .iter_mut()
                .map(|key| (key.oid, &mut key.name)),
        )
        .filter(|found| found.0 == oid)
    {
        new.clone_into(name);
    }
    table.checks.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(())
}

pub(super) fn find_constraint(table: &Table, name: &str) -> Result<u32> {
    table.constraint(name).ok_or_else(|| {
        Error::new(
            code::UNDEFINED_OBJECT,
            format!(
                "constraint \"{name}\" for table \"{}\" does not exist",
                table.name
            ),
        )
    })
}
