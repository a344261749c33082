//! `REINDEX`. It fills a new storage for each index, and gives its expressions the current rules. An index keeps its oid.
//!
//! A primary key is the order of the rows themselves, and the indexes of system tables are computed, so neither has entries to rebuild.

use std::mem::swap;

use flotilla_sql_store::Mode;
use flotilla_sql_syntax::ast::{NamedOption, ObjectKind, QualifiedName, Reindexed};
use flotilla_sql_types::{Error, Result, code};

use super::change::Change;
use super::expressions::{self, Usage};
use super::{concurrent, names, options, storages};
use crate::schema::{Index, Kind, Relation, Source, Table, Timing, is_temporary, wrong_kind};
use crate::txn::{Access, Context, Severity};

pub(super) fn is_set(options: &[NamedOption], name: &str) -> Result<bool> {
    options
        .iter()
        .rfind(|option| option.name.text == name)
        .map_or(Ok(false), options::flag)
}

pub(super) async fn run(
    cx: &mut Context,
    target: Reindexed,
    name: &QualifiedName,
    options: &[NamedOption],
) -> Result<()> {
    for option in options {
        match &*option.name.text {
            "concurrently" | "verbose" => {}
            "tablespace" if options::text(option)? == "pg_default" => {}
            "tablespace" => return Err(Error::unsupported("a tablespace")),
            other => {
                return Err(Error::new(
                    code::SYNTAX_ERROR,
                    format!("unrecognized REINDEX option \"{other}\""),
                )
                .at(option.name.offset));
            }
        }
    }
    let (is_concurrent, is_verbose) = (
        is_set(options, "concurrently")?,
        is_set(options, "verbose")?,
    );
    let is_system = matches!(cx.catalog().relation(name.schema.as_deref(), &name.name), Ok(Relation::Table(table)) if table.is_system());
    if is_concurrent && (target == Reindexed::System || (target == Reindexed::Table && is_system)) {
        return Err(Error::new(
            code::FEATURE_NOT_SUPPORTED,
            "cannot reindex system catalogs concurrently",
        ));
    }
    let mode = match is_concurrent {
        true => concurrent::LOCK_MODE,
        false => Mode::Share,
    };
    for oid in select(cx, target, name)? {
        let Some((table, position)) = concurrent::lock(cx, oid, mode).await? else {
            continue;
        };
        let (name, is_invalid) = (
            table.indexes[position].name.clone(),
            table.indexes[position].is_filling,
        );
        if !is_concurrent || is_temporary(oid) {
            let mut change = Change::new(table.into());
            change.table.indexes[position] = successor(cx, &change.old, position).await?;
            Box::pin(change.apply(cx)).await?;
        } else if is_invalid && target != Reindexed::Index {
            let text = format!("cannot reindex invalid index \"{name}\" concurrently, skipping");
            cx.notice(Severity::Warning, code::FEATURE_NOT_SUPPORTED, text);
        } else {
            let label = names::generate(cx, &table, "", "ccnew").await?;
            Box::pin(concurrently(cx, table, position, label)).await?;
        }
        if is_verbose {
            cx.notice(
                Severity::Notice,
                code::SUCCESSFUL_COMPLETION,
                format!("index \"{name}\" was reindexed"),
            );
        }
        if is_concurrent || !matches!(target, Reindexed::Index | Reindexed::Table) {
            cx.commit().await?;
            concurrent::begin(cx)?;
            cx.open_view().await?;
        }
    }
    Ok(())
}

/// The name of the statement, if it cannot run in a transaction block.
pub(super) fn forbids_block(target: Reindexed, options: &[NamedOption]) -> Option<&'static str> {
    match target {
        _ if matches!(is_set(options, "concurrently"), Ok(true)) => Some("REINDEX CONCURRENTLY"),
        Reindexed::Index | Reindexed::Table => None,
        Reindexed::Schema => Some("REINDEX SCHEMA"),
        Reindexed::Database => Some("REINDEX DATABASE"),
        Reindexed::System => Some("REINDEX SYSTEM"),
    }
}

/// The oids of the indexes that a statement names.
fn select(cx: &Context, target: Reindexed, name: &QualifiedName) -> Result<Vec<u32>> {
    names::check(cx, name)?;
    let catalog = cx.catalog().clone();
    match target {
        Reindexed::Index | Reindexed::Table => {
            catalog.check_owner(catalog.relation(name.schema.as_deref(), &name.name)?.oid())?
        }
        Reindexed::Schema => catalog.check_owner(catalog.schema(&name.name)?)?,
        _ if catalog.actor.blanket >= Access::Write => {}
        _ => super::owners::check_of_database(cx, &cx.database_name)?,
    }
    let tables: Vec<_> = match target {
        Reindexed::Index | Reindexed::Table => match (
            target,
            catalog.relation(name.schema.as_deref(), &name.name)?,
        ) {
            (Reindexed::Index, Relation::Index(oid)) => return Ok(vec![oid]),
            (Reindexed::Index, _) => {
                return Err(wrong_kind(
                    &name.name,
                    &names::with_article(ObjectKind::Index),
                ));
            }
            (_, Relation::Table(table)) if table.kind != Kind::View => vec![table],
            _ => return Err(wrong_kind(&name.name, "a table or materialized view")),
        },
        Reindexed::Schema => {
            let schema = catalog.schema(&name.name)?;
            catalog
                .tables()
                .filter(|table| table.schema == schema)
                .collect()
        }
        _ if name.name != cx.database_name => {
            return Err(Error::new(
                code::FEATURE_NOT_SUPPORTED,
                "can only reindex the currently open database",
            ));
        }
        Reindexed::Database => catalog.tables().collect(),
        Reindexed::System => Vec::new(),
    };
    Ok(tables
        .iter()
        .flat_map(|table| &table.indexes)
        .map(|index| index.oid)
        .collect())
}

/// An index with the current rules, as far as those accept it.
pub(super) fn with_current_rules(cx: &Context, table: &Table, position: usize) -> Result<Index> {
    let mut index = table.indexes[position].clone();
    for part in &mut index.parts {
        if let Source::Expression(old) = &mut part.source
            && !old.has_current_rules
        {
            (*old, part.ty) = expressions::redefine(cx, table, old, Usage::Index)?;
        }
    }
    if let Some(old) = index
        .predicate
        .as_mut()
        .filter(|old| !old.has_current_rules)
    {
        *old = expressions::redefine(cx, table, old, Usage::Predicate)?.0;
    }
    Ok(index)
}

async fn successor(cx: &mut Context, table: &Table, position: usize) -> Result<Index> {
    let index = with_current_rules(cx, table, position)?;
    Ok(Index {
        storage: storages::allocate(cx, table.schema).await?,
        is_filling: false,
        ..index
    })
}

/// Fills a second index of the given name while writers continue. It then swaps their entries, and drops the second in a
/// transaction that stays open. The table is locked in [`concurrent::LOCK_MODE`].
pub(super) async fn concurrently(
    cx: &mut Context,
    mut table: Table,
    position: usize,
    name: String,
) -> Result<()> {
    let new = successor(cx, &table, position).await?;
    let (original, oid) = (new.oid, storages::new_id(cx, table.schema).await?);
    table.indexes.push(Index {
        oid,
        name,
        is_constraint: false,
        timing: Timing::NotDeferrable,
        ..new
    });
    let (mut table, position) = concurrent::fill_last(cx, table).await?;
    let at = table.indexes.iter().position(|old| old.oid == original);
    if let Some(at) = at
        && let Ok([old, new]) = table.indexes.get_disjoint_mut([at, position])
    {
        swap(&mut old.storage, &mut new.storage);
        swap(&mut old.parts, &mut new.parts);
        swap(&mut old.predicate, &mut new.predicate);
        (old.is_filling, new.is_filling) = (false, true);
        storages::save(cx, &table).await?;
    }
    concurrent::remove(cx, oid).await
}
