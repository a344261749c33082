//! New names for relations, columns and constraints. Stored expressions follow them.

use flotilla_sql_store::Mode;
use flotilla_sql_syntax::ast::{ObjectKind, Rename};
use flotilla_sql_syntax::rename_column;
use flotilla_sql_types::{Error, Result, code};

use super::names::{self, Found};
use super::{columns, expressions, indexes, sequences, storages};
use crate::schema::{Expression, Sequence, Table};
use crate::txn::Context;

/// All expressions of a table.
fn expressions_of(table: &mut Table) -> impl Iterator<Item = &mut Expression> {
    let columns = table.columns.iter_mut();
    let columns = columns.flat_map(|c| c.default.iter_mut().chain(&mut c.generated));
    let checks = table.checks.iter_mut().map(|check| &mut check.expression);
    let indexes = table.indexes.iter_mut().flat_map(indexes::expressions_of);
    columns.chain(checks).chain(indexes)
}

pub(super) async fn relation(cx: &mut Context, rename: &Rename) -> Result<()> {
    let (old, new) = (&rename.name.name, &rename.to.text);
    let found = names::lock_existing(cx, &rename.name, Mode::AccessExclusive, rename.if_exists);
    let Some(found) = found.await? else {
        return Ok(());
    };
    if rename.kind == ObjectKind::Sequence {
        cx.catalog().sequence(None, old)?;
    }
    names::reserve(cx, None, new, false).await?;
    match found {
        Found::Table(table) => {
            let mut table = Table::clone(&table);
            table.name.clone_from(new);
            storages::save(cx, &table).await.map(drop)
        }
        Found::Index(table) => {
            let mut table = Table::clone(&table);
            if names::has_constraint(&table, old) {
                indexes::check_constraint_name(&table, new)?;
            }
            rename_index(&mut table, old, new);
            storages::save(cx, &table).await.map(drop)
        }
        Found::Sequence(sequence) => {
            for mut table in sequences::lock_users(cx, old).await? {
                for expression in expressions_of(&mut table) {
                    expressions::rename_sequence(expression, old, new)?;
                }
                storages::save(cx, &table).await?;
            }
            let mut sequence = Sequence::clone(&sequence);
            sequence.name.clone_from(new);
            sequences::save(cx, &sequence).await
        }
    }
}

fn rename_index(table: &mut Table, old: &str, new: &str) {
    let mut all = table.primary_key.iter_mut().chain(&mut table.indexes);
    if let Some(index) = all.find(|index| index.name == old) {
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
        *expression = Expression::parse(&text.map_err(|e| Error::new(e.code, e.message))?)?;
    }
    Ok(())
}

pub(super) async fn constraint(
    cx: &mut Context,
    table: &mut Table,
    old: &str,
    new: &str,
) -> Result<()> {
    if !names::has_constraint(table, old) {
        let table = &table.name;
        let text = format!("constraint \"{old}\" for table \"{table}\" does not exist");
        return Err(Error::new(code::UNDEFINED_OBJECT, text));
    }
    if let Some(position) = table.checks.iter().position(|check| check.name == old) {
        indexes::check_constraint_name(table, new)?;
        new.clone_into(&mut table.checks[position].name);
        table.checks.sort_by(|a, b| a.name.cmp(&b.name));
    } else {
        names::reserve(cx, Some(table), new, false).await?;
        indexes::check_constraint_name(table, new)?;
        rename_index(table, old, new);
    }
    Ok(())
}
