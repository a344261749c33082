//! The definition of foreign keys. `write::constraints` enforces them.

use flotilla_sql_store::Mode;
use flotilla_sql_syntax::ast::{self, Constraint, Name, ReferentialAction};
use flotilla_sql_types::cast::{self, Coercion};
use flotilla_sql_types::{Error, Result, Type, code};

use super::{indexes, names, storages};
use crate::schema::{ForeignKey, Index, Privileges, Table, Timing, is_temporary};
use crate::txn::Context;

fn positions(table: &Table, names: &[Name]) -> Result<Vec<usize>> {
    let missing = |name: &str| {
        Error::new(
            code::UNDEFINED_COLUMN,
            format!("column \"{name}\" referenced in foreign key constraint does not exist"),
        )
    };
    names
        .iter()
        .map(|name| {
            table
                .position(&name.text)
                .ok_or_else(|| missing(&name.text))
        })
        .collect()
}

/// The oid of the unique index on the referenced columns, and their positions.
fn referenced(parent: &Table, names: &[Name]) -> Result<(u32, Vec<usize>)> {
    let name = &parent.name;
    if names.is_empty() {
        let missing = || {
            Error::new(
                code::UNDEFINED_OBJECT,
                format!("there is no primary key for referenced table \"{name}\""),
            )
        };
        return parent
            .primary_key
            .as_ref()
            .map(|key| (key.oid, key.columns().collect()))
            .ok_or_else(missing);
    }
    let columns = positions(parent, names)?;
    let fits = |index: &&Index| {
        let is_whole = index.is_unique && !index.is_filling && index.expressions().next().is_none();
        is_whole
            && index.parts.len() == columns.len()
            && index.columns().all(|position| columns.contains(&position))
    };
    let missing = || {
        Error::new(
            code::INVALID_FOREIGN_KEY,
            format!(
                "there is no unique constraint matching given keys for referenced table \"{name}\""
            ),
        )
    };
    Ok((
        parent.all_indexes().find(fits).ok_or_else(missing)?.oid,
        columns,
    ))
}

/// Fails unless the child's values can be looked up in the parent's index.
pub(super) fn check_types(child: &Table, parent: &Table, key: &ForeignKey) -> Result<()> {
    for (ours, theirs) in key.columns.iter().zip(&key.referenced) {
        let (ours, theirs) = (&child.columns[*ours], &parent.columns[*theirs]);
        if ours.ty.is_integer() && theirs.ty.is_integer() {
            continue;
        }
        let cast = cast::find(ours.ty, theirs.ty, Coercion::Implicit);
        // PostgreSQL compares these without a cast.
        let is_wider = matches!(
            (ours.ty, theirs.ty),
            (Type::FLOAT8, Type::FLOAT4)
                | (Type::TEXT, Type::NAME)
                | (Type::TIMESTAMP | Type::TIMESTAMPTZ, Type::DATE)
                | (Type::TIMESTAMPTZ, Type::TIMESTAMP)
        );
        if is_wider || cast.as_ref().is_some_and(|cast| !cast.is_immutable()) {
            return Err(Error::unsupported(format_args!(
                "a foreign key from {} to {}",
                ours.ty, theirs.ty
            )));
        }
        if cast.is_none() {
            let detail = format!(
                "Key columns \"{}\" and \"{}\" are of incompatible types: {} and {}.",
                ours.name, theirs.name, ours.ty, theirs.ty
            );
            let text = format!(
                "foreign key constraint \"{}\" cannot be implemented",
                key.name
            );
            return Err(Error::new(code::DATATYPE_MISMATCH, text).detail(detail));
        }
    }
    Ok(())
}

pub(super) async fn add(
    cx: &mut Context,
    table: &mut Table,
    constraint: &Constraint,
    key: &ast::ForeignKey,
) -> Result<()> {
    for name in key.columns.iter().chain(&key.referenced) {
        crate::schema::refuse_system_column(&name.text)?;
    }
    let is_new = cx.catalog().object(table.oid).is_none();
    let is_in_schema = key
        .table
        .schema
        .as_ref()
        .is_none_or(|schema| cx.catalog().schema(schema) == Ok(table.schema));
    let mut other = None;
    if !(is_new && is_in_schema && key.table.name == table.name) {
        other = Some(
            names::lock_table_with(
                cx,
                Privileges::REFERENCES,
                &key.table,
                Mode::ShareRowExclusive,
            )
            .await?,
        )
        .filter(|parent| parent.oid != table.oid);
    }
    let parent = other.as_deref().unwrap_or(table);
    if is_temporary(parent.oid) != is_temporary(table.oid) {
        let kind = if is_temporary(table.oid) {
            "temporary"
        } else {
            "permanent"
        };
        return Err(Error::new(
            code::INVALID_TABLE_DEFINITION,
            format!("constraints on {kind} tables may reference only {kind} tables"),
        ));
    }
    let (columns, (index, referenced)) = (
        positions(table, &key.columns)?,
        referenced(parent, &key.referenced)?,
    );
    if other.is_some() {
        cx.catalog().require_columns(
            &cx.catalog().actor,
            parent.oid,
            Privileges::REFERENCES,
            &referenced,
        )?;
    }
    if columns.len() != referenced.len() {
        return Err(Error::new(
            code::INVALID_FOREIGN_KEY,
            "number of referencing and referenced columns for foreign key disagree",
        ));
    }
    let assigns = key.on_update as u8 >= ReferentialAction::Cascade as u8
        || key.on_delete as u8 > ReferentialAction::Cascade as u8;
    if assigns
        && columns
            .iter()
            .any(|position| table.columns[*position].generated.is_some())
    {
        return Err(Error::new(
            code::SYNTAX_ERROR,
            "invalid action for foreign key constraint containing generated column",
        ));
    }
    let labels: Vec<&str> = key.columns.iter().map(|name| &*name.text).collect();
    let name = match &constraint.name {
        Some(name) => name.text.clone(),
        None => names::generate_for_constraint(cx.catalog(), table, &labels.join("_"), "fkey"),
    };
    indexes::check_constraint_name(table, &name)?;
    let key = ForeignKey {
        oid: storages::new_id(cx, table.schema).await?,
        name,
        columns,
        parent: parent.oid,
        index,
        referenced,
        is_match_full: key.is_match_full,
        on_delete: key.on_delete,
        on_update: key.on_update,
        timing: Timing::new(constraint.is_deferrable, constraint.is_initially_deferred),
        is_valid: is_new || !constraint.is_not_valid,
    };
    check_types(table, parent, &key)?;
    if let Some(parent) = other {
        storages::save(
            cx,
            &Table {
                references: parent.references.wrapping_add(1),
                ..Table::clone(&parent)
            },
        )
        .await?;
    }
    if key.is_valid && !is_new {
        cx.queue_validation(key.oid);
    }
    table.foreign_keys.push(key);
    Ok(())
}
