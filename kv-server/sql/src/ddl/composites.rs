//! Keeps stored composite values and definitions in step with their types.
//!
//! A stored value has the names and types of its fields. So a change of the fields rewrites the tables that store the type.

use std::collections::BTreeSet;
use std::sync::Arc;

use flotilla_sql_store::{Mode, Pending};
use flotilla_sql_types::{Error, Result, Type, Value, code};

use super::change::Change;
use super::names::{self, LOOKUPS_MAX};
use crate::query::stored::TableRules;
use crate::query::{Binder, Expr, TypeOp};
use crate::schema::{Catalog, Table, type_object};
use crate::txn::Context;

/// The deepest nesting of domains and composite types.
const NESTING_MAX: usize = 16;

/// Tables, each with the positions of some columns.
type Columns = Vec<(Arc<Table>, Vec<usize>)>;

/// The descriptors that repeated steps reach from one, and the length of the longest way, up to just above the limit.
fn reach(start: u32, step: &dyn Fn(u32) -> Vec<u32>) -> (BTreeSet<u32>, usize) {
    let (mut all, mut level, mut length) = (BTreeSet::new(), step(start), 0);
    while !level.is_empty() && length <= NESTING_MAX {
        all.extend(&level);
        level = BTreeSet::from_iter(level)
            .into_iter()
            .flat_map(step)
            .collect();
        length += 1;
    }
    (all, length)
}

/// The relations and types that contain values of a type, at any depth.
fn containers(catalog: &Catalog, oid: u32) -> (BTreeSet<u32>, usize) {
    reach(oid, &|oid| {
        let users = catalog
            .users(oid)
            .filter_map(|user| catalog.table_by_oid(user.oid()));
        users
            .filter(|user| user.column_types().any(|used| used == oid))
            .map(|user| user.oid)
            .collect()
    })
}

fn stored_columns(catalog: &Catalog, oid: u32) -> Columns {
    let all = containers(catalog, oid).0;
    let tables = all
        .iter()
        .filter_map(|oid| catalog.table_by_oid(*oid))
        .filter(|table| table.has_storage());
    tables
        .map(|table| {
            let columns = table.live_columns().filter(|(_, it)| {
                type_object(it.ty, it.modifier)
                    .is_some_and(|used| used == oid || all.contains(&used))
            });
            (table.clone(), columns.map(|it| it.0).collect())
        })
        .collect()
}

/// Locks all that contains a type, and returns the columns that store it. `mode` is for tables. Only the strongest one also locks views.
pub(super) async fn lock_stored_columns(cx: &mut Context, oid: u32, mode: Mode) -> Result<Columns> {
    let mut locked = BTreeSet::new();
    for _ in 0..LOOKUPS_MAX {
        let all = containers(cx.catalog(), oid).0;
        if all == locked {
            return Ok(stored_columns(cx.catalog(), oid));
        }
        for &container in &all {
            let mode = match cx.catalog().table_by_oid(container) {
                Some(table) if table.has_storage() => mode,
                Some(view) if !view.is_type() && mode != Mode::AccessExclusive => continue,
                _ => Mode::AccessExclusive,
            };
            names::lock_oid(cx, container, mode).await?;
        }
        locked = all;
    }
    Err(cx.restart())
}

pub(super) fn in_use(changed: &Table, table: &Table, position: usize) -> Error {
    let (noun, name, column) = (changed.noun(), &changed.name, &table.columns[position].name);
    let used = if changed.is_type() {
        "it"
    } else {
        "its row type"
    };
    Error::new(
        code::FEATURE_NOT_SUPPORTED,
        format!(
            "cannot alter {noun} \"{name}\" because column \"{}.{column}\" uses {used}",
            table.name
        ),
    )
}

/// Fails if a column stores the row type of a relation.
pub(super) fn check_not_stored(catalog: &Catalog, changed: &Table) -> Result<()> {
    stored_columns(catalog, changed.oid)
        .first()
        .map_or(Ok(()), |(table, positions)| {
            Err(in_use(changed, table, positions[0]))
        })
}

fn check_nesting(catalog: &Catalog, table: &Table) -> Result<()> {
    let (parts, below) = reach(table.oid, &|oid| {
        catalog
            .table_by_oid(oid)
            .map_or(Vec::new(), |it| it.column_types().collect())
    });
    if parts.contains(&table.oid) {
        return Err(Error::new(
            code::INVALID_TABLE_DEFINITION,
            format!(
                "composite type {} cannot be made a member of itself",
                table.name
            ),
        ));
    } else if below + containers(catalog, table.oid).1 > NESTING_MAX {
        return Err(Error::new(
            code::PROGRAM_LIMIT_EXCEEDED,
            format!("types can be nested at most {NESTING_MAX} levels deep"),
        ));
    }
    Ok(())
}

/// Fails if a definition relies on the former fields or labels of a type. `parts` is the word for those.
pub(super) fn check_users(cx: &Context, changed: u32, parts: &str) -> Result<()> {
    let catalog = cx.catalog();
    let mut types = containers(catalog, changed).0;
    if types.is_empty() && !catalog.table_by_oid(changed).is_some_and(|it| it.is_type()) {
        return Ok(());
    }
    types.insert(changed);
    for user in types
        .iter()
        .flat_map(|oid| catalog.users(*oid))
        .filter_map(|it| catalog.table_by_oid(it.oid()))
    {
        let bound = match user.view {
            Some(_) => Binder::new(catalog, &cx.types, Vec::new())
                .with_notes()
                .query(&*user.query()?, &[])
                .map(drop),
            None => TableRules::new(catalog, user, &cx.types).map(drop),
        };
        match bound {
            Err(error) if !error.code.starts_with('5') => {
                let feature = format!(
                    "changing the {parts} of \"{}\" on which {} \"{}\" relies",
                    catalog.object(changed).map_or("", |it| it.name()),
                    user.noun(),
                    user.name
                );
                return Err(Error::unsupported(feature)
                    .detail(error.message.clone())
                    .hint("Drop that definition first, and create it again afterwards."));
            }
            other => other?,
        }
    }
    Ok(())
}

/// Follows each write of a relation's descriptor.
pub(super) fn after_save<'a>(
    cx: &'a mut Context,
    old: Option<&'a Table>,
    new: &'a Table,
) -> Pending<'a, Result<()>> {
    Box::pin(async move {
        check_nesting(cx.catalog(), new)?;
        let Some(old) = old.filter(|old| old.shape() != new.shape()) else {
            return Ok(());
        };
        check_users(cx, new.oid, "fields")?;
        for (table, positions) in lock_stored_columns(cx, new.oid, Mode::AccessExclusive).await? {
            let sources: Vec<_> = new
                .live_columns()
                .map(|(at, _)| old.live_columns().position(|it| it.0 == at))
                .collect();
            let mut change = Change::new(table);
            change.keeps_snapshot = true;
            for at in positions {
                let column = &mut change.table.columns[at];
                column.missing = Value::Null;
                let reshape = TypeOp::Reshape {
                    outer: column.ty,
                    changed: Type::row_of(new.oid),
                    shape: new.shape(),
                    sources: sources.clone(),
                };
                change
                    .computed
                    .push((at, reshape.on(vec![Expr::column(at)])));
            }
            change.apply(cx).await?;
        }
        Ok(())
    })
}
