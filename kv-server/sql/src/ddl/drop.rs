//! `DROP`, `TRUNCATE`, and the end of temporary tables. The janitor erases the rows later.

use flotilla_sql_store::Mode;
use flotilla_sql_syntax::ast::{DropObjects, OnCommit, SequenceOption, Truncate};
use flotilla_sql_types::{Error, Result, code};

use super::dependencies::{self, Item};
use super::names::{self, Found};
use super::{alter, concurrent, sequences, storages};
use crate::schema::keys::TEMPORARY;
use crate::schema::{Object, Privileges, Space, Table};
use crate::txn::{Context, Severity};

/// The item to drop, unless it is a part of another object that cannot go alone.
fn item(cx: &Context, found: &Found, name: &str) -> Result<Item> {
    let (part, whole) = match (&found.object, found.index) {
        (Object::Table(table), Some(oid)) if table.constraint(name) == Some(oid) => {
            ("index", Item::Part(table.oid, oid))
        }
        (Object::Sequence(sequence), _) if sequence.is_identity => {
            let (table, position) = sequence.owner.unwrap_or_default();
            ("sequence", Item::Column(table, position))
        }
        (object, index) => {
            return Ok(index.map_or(Item::Object(object.oid()), |oid| {
                Item::Part(object.oid(), oid)
            }));
        }
    };
    let (name, whole) = (
        cx.catalog()
            .shown(Space::Relations, found.object.schema(), name),
        whole.describe(cx.catalog()),
    );
    let text = format!("cannot drop {part} {name} because {whole} requires it");
    Err(Error::new(code::DEPENDENT_OBJECTS_STILL_EXIST, text)
        .hint(format!("You can drop {whole} instead.")))
}

pub(super) async fn objects(cx: &mut Context, objects: &DropObjects) -> Result<()> {
    let mode = match objects.is_concurrent {
        false => Mode::AccessExclusive,
        true if objects.names.len() > 1 || objects.is_cascade => {
            let feature = if objects.names.len() > 1 {
                "dropping multiple objects"
            } else {
                "CASCADE"
            };
            let text = format!("DROP INDEX CONCURRENTLY does not support {feature}");
            return Err(Error::new(code::FEATURE_NOT_SUPPORTED, text));
        }
        true => concurrent::LOCK_MODE,
    };
    let mut roots = Vec::new();
    for name in &objects.names {
        let missing = match names::lock_for(
            cx,
            names::Need::Removal,
            Space::of(objects.kind),
            name,
            mode,
        )
        .await
        {
            Ok(Some(found)) => {
                let hint = format!(
                    "Use DROP {} to remove {}.",
                    found.kind().words().to_uppercase(),
                    names::with_article(found.kind())
                );
                found
                    .expect(objects.kind, &name.name)
                    .map_err(|error| error.hint(hint))?;
                roots.push(item(cx, &found, &name.name)?);
                continue;
            }
            Ok(None) => names::missing(objects.kind, name),
            Err(error) if error.code == code::INVALID_SCHEMA_NAME => error,
            Err(error) => return Err(error),
        };
        names::skip_missing(cx, objects.if_exists, missing)?;
    }
    match roots[..] {
        [item @ Item::Part(_, index)] if objects.is_concurrent => {
            dependencies::check_unused(cx, item)?;
            Box::pin(concurrent::remove(cx, index)).await
        }
        _ => dependencies::remove(cx, &roots, objects.is_cascade).await,
    }
}

/// Locks the tables of `TRUNCATE`, with those to which it cascades.
pub(crate) async fn lock_truncated(
    cx: &mut Context,
    truncate: &Truncate,
) -> Result<Vec<std::sync::Arc<Table>>> {
    let (mut oids, mut tables) = (Vec::new(), Vec::new());
    for name in &truncate.tables {
        let oid = names::lock_table_with(cx, Privileges::TRUNCATE, name, Mode::AccessExclusive)
            .await?
            .oid;
        oids.extend((!oids.contains(&oid)).then_some(oid));
    }
    for at in 0.. {
        let Some(&oid) = oids.get(at) else { break };
        names::lock_oid(cx, oid, Mode::AccessExclusive).await?;
        let catalog = cx.catalog().clone();
        let Some(table) = catalog.table_by_oid(oid) else {
            continue;
        };
        alter::check_no_pending(cx, table, "TRUNCATE")?;
        for (child, _) in catalog.references(oid) {
            if oids.contains(&child.oid) {
                continue;
            } else if !truncate.is_cascade {
                return Err(Error::new(
                    code::FEATURE_NOT_SUPPORTED,
                    "cannot truncate a table referenced in a foreign key constraint",
                )
                .detail(format!(
                    "Table \"{}\" references \"{}\".",
                    child.name, table.name
                ))
                .hint(format!(
                    "Truncate table \"{}\" at the same time, or use TRUNCATE ... CASCADE.",
                    child.name
                )));
            }
            cx.notice(
                Severity::Notice,
                code::SUCCESSFUL_COMPLETION,
                format!("truncate cascades to table \"{}\"", child.name),
            );
            catalog.require(child.oid, Privileges::TRUNCATE)?;
            oids.push(child.oid);
        }
        tables.push(table.clone());
    }
    Ok(tables)
}

/// Empties a table that is locked.
pub(crate) async fn truncate(cx: &mut Context, oid: u32, restarts_identity: bool) -> Result<()> {
    let catalog = cx.catalog().clone();
    let Some(mut table) = catalog.table_by_oid(oid).map(|table| Table::clone(table)) else {
        return Ok(());
    };
    storages::renew(cx, &mut table).await?;
    storages::save(cx, &table).await?;
    for sequence in catalog.owned_sequences(oid).filter(|_| restarts_identity) {
        catalog.check_owner(sequence.oid)?;
        sequences::alter_by_oid(cx, sequence.oid, &[SequenceOption::Restart(None)]).await?;
    }
    Ok(())
}

/// Applies `ON COMMIT` to the session's temporary tables.
pub(crate) async fn before_commit(cx: &mut Context) -> Result<()> {
    let (catalog, mut dropped) = (cx.catalog().clone(), Vec::new());
    for table in catalog
        .users(TEMPORARY)
        .filter_map(|object| catalog.table_by_oid(object.oid()))
    {
        match table.on_commit {
            Some(OnCommit::Drop) => dropped.push(Item::Object(table.oid)),
            Some(OnCommit::DeleteRows)
                if catalog
                    .references(table.oid)
                    .any(|it| it.0.on_commit != table.on_commit) =>
            {
                let text = "unsupported ON COMMIT and foreign key combination";
                return Err(Error::new(code::FEATURE_NOT_SUPPORTED, text).hint(format!(
                    "Give the tables that refer to \"{}\" ON COMMIT DELETE ROWS too.",
                    table.name
                )));
            }
            Some(OnCommit::DeleteRows) => table
                .storages()
                .for_each(|storage| cx.discard_storage(storage)),
            Some(OnCommit::PreserveRows) | None => {}
        }
    }
    remove_quietly(cx, &dropped).await
}

/// `DISCARD TEMP`.
pub(crate) async fn discard_temporary(cx: &mut Context) -> Result<()> {
    cx.catalog_for_parse().await?;
    let all: Vec<_> = cx
        .catalog()
        .users(TEMPORARY)
        .map(|object| Item::Object(object.oid()))
        .collect();
    remove_quietly(cx, &all).await
}

async fn remove_quietly(cx: &mut Context, items: &[Item]) -> Result<()> {
    let notices = cx.notices.len();
    dependencies::remove(cx, items, true).await?;
    cx.notices.truncate(notices);
    Ok(())
}
