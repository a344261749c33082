//! `DROP` of tables, indexes and sequences, and `TRUNCATE`. The janitor erases the rows later.

use flotilla_sql_store::Mode;
use flotilla_sql_syntax::ast::{DropObjects, ObjectKind, QualifiedName, SequenceOption, Truncate};
use flotilla_sql_syntax::quote_identifier;
use flotilla_sql_types::{Error, Result, code};

use super::names::{self, Found};
use super::{alter, sequences, storages};
use crate::schema::Table;
use crate::txn::{Context, Severity};

/// Fails if objects depend on `base`, which goes with `subject`. With `CASCADE` it announces their end instead.
pub(super) fn cascade(
    cx: &mut Context,
    subject: &str,
    base: &str,
    dependents: &[String],
    is_cascade: bool,
) -> Result<()> {
    let lines = |line: &dyn Fn(&String) -> String| {
        let lines: Vec<_> = dependents.iter().map(line).collect();
        lines.join("\n")
    };
    let drops = lines(&|dependent| format!("drop cascades to {dependent}"));
    match dependents.len() {
        0 => {}
        _ if !is_cascade => {
            let text = format!("cannot drop {subject} because other objects depend on it");
            return Err(Error::new(code::DEPENDENT_OBJECTS_STILL_EXIST, text)
                .detail(lines(&|dependent| format!("{dependent} depends on {base}")))
                .hint("Use DROP ... CASCADE to drop the dependent objects too."));
        }
        1 => cx.notice(Severity::Notice, code::SUCCESSFUL_COMPLETION, drops),
        count => {
            let (text, before) = (
                format!("drop cascades to {count} other objects"),
                cx.notices.len(),
            );
            cx.notice(Severity::Notice, code::SUCCESSFUL_COMPLETION, text);
            if let Some(notice) = cx.notices.get_mut(before) {
                notice.fields.detail = Some(drops);
            }
        }
    }
    Ok(())
}

/// The error for a part of another object.
fn required(part: &str, whole: &str) -> Error {
    let text = format!("cannot drop {part} because {whole} requires it");
    Error::new(code::DEPENDENT_OBJECTS_STILL_EXIST, text)
        .hint(format!("You can drop {whole} instead."))
}

/// The noun for a kind of relation, without and with its article.
fn nouns(kind: ObjectKind) -> (&'static str, &'static str) {
    match kind {
        ObjectKind::Table => ("table", "a table"),
        ObjectKind::Index => ("index", "an index"),
        ObjectKind::Sequence => ("sequence", "a sequence"),
    }
}

/// Locks a relation of a kind, or fails.
async fn lock(cx: &mut Context, name: &QualifiedName, kind: ObjectKind) -> Result<Found> {
    let (noun, wanted) = nouns(kind);
    let Some(found) = names::lock(cx, name, Mode::AccessExclusive).await? else {
        let code = match kind {
            ObjectKind::Index => code::UNDEFINED_OBJECT,
            _ => code::UNDEFINED_TABLE,
        };
        let text = format!("{noun} \"{}\" does not exist", name.name);
        return Err(Error::new(code, text));
    };
    let actual = match found {
        Found::Table(_) => ObjectKind::Table,
        Found::Index(_) => ObjectKind::Index,
        Found::Sequence(_) => ObjectKind::Sequence,
    };
    if actual != kind {
        let (noun, actual) = nouns(actual);
        let hint = format!("Use DROP {} to remove {actual}.", noun.to_uppercase());
        let text = format!("\"{}\" is not {wanted}", name.name);
        return Err(Error::new(code::WRONG_OBJECT_TYPE, text).hint(hint));
    }
    Ok(found)
}

pub(super) async fn objects(cx: &mut Context, objects: &DropObjects) -> Result<()> {
    use code::{INVALID_SCHEMA_NAME, UNDEFINED_OBJECT, UNDEFINED_TABLE};
    if objects.is_concurrent {
        return Err(Error::unsupported("DROP INDEX CONCURRENTLY"));
    }
    // Sequences go last, because the other tables of the statement may use them.
    let (mut orphans, mut dropped) = (Vec::new(), Vec::new());
    for name in &objects.names {
        if dropped.contains(&&name.name) {
            continue;
        }
        let found = match lock(cx, name, objects.kind).await {
            Err(e)
                if matches!(
                    e.code,
                    INVALID_SCHEMA_NAME | UNDEFINED_OBJECT | UNDEFINED_TABLE
                ) =>
            {
                names::skip_missing(cx, objects.if_exists, e)?;
                continue;
            }
            found => found?,
        };
        dropped.push(&name.name);
        let quoted = quote_identifier(&name.name);
        let subject = format!("{} {quoted}", nouns(objects.kind).0);
        match found {
            Found::Table(table) => {
                let owned = sequences::lock_owned(cx, &table).await?;
                orphans.extend(owned.into_iter().map(|oid| (oid, subject.clone())));
                for storage in table.storages() {
                    storages::retire(cx, storage)?;
                }
                cx.delete(table.moved_key())?;
                cx.delete(table.descriptor_key())?;
                cx.reload_catalog().await?;
            }
            Found::Index(table) => {
                if (table.all_indexes()).any(|i| i.is_constraint && i.name == name.name) {
                    let table = quote_identifier(&table.name);
                    let constraint = format!("constraint {} on table {table}", name.name);
                    return Err(required(&subject, &constraint));
                }
                let mut table = Table::clone(&table);
                table.indexes.retain(|index| index.name != name.name);
                storages::save(cx, &table).await?;
            }
            Found::Sequence(sequence) => {
                if let Some((table, position)) = sequences::identity_of(cx.catalog(), &sequence) {
                    return Err(required(&subject, &alter::describe(table, position)));
                }
                orphans.push((sequence.oid, subject));
            }
        }
    }
    for (oid, subject) in orphans {
        sequences::remove(cx, oid, &subject, objects.is_cascade).await?;
    }
    Ok(())
}

pub(super) async fn truncate(cx: &mut Context, truncate: &Truncate) -> Result<()> {
    for name in &truncate.tables {
        let table = names::lock_table(cx, name, Mode::AccessExclusive).await?;
        let mut table = Table::clone(&table);
        storages::renew(cx, &mut table).await?;
        storages::save(cx, &table).await?;
        if truncate.restarts_identity {
            for oid in sequences::lock_owned(cx, &table).await? {
                sequences::alter_by_oid(cx, oid, &[SequenceOption::Restart(None)]).await?;
            }
        }
    }
    Ok(())
}
