//! Statements that change the schema, and the maintenance commands.
//!
//! A statement locks the relations that it changes, and writes their descriptors like any other
//! keys, so the change commits or rolls back with its transaction. Readers never wait: they keep
//! the descriptors and the storages of their timestamp.
//!
//! No statement changes stored rows in place. It fills new storages, which no committed descriptor
//! names yet, in chunks that commit on their own. The [`janitor`] erases the storages that a
//! commit has replaced or a rollback has abandoned.

mod alter;
pub(crate) mod analyze;
mod change;
mod columns;
mod composites;
mod concurrent;
mod create;
mod databases;
mod dependencies;
mod domains;
mod drop;
mod expressions;
mod fill;
mod foreign_keys;
mod gin;
mod grants;
mod indexes;
pub(crate) mod janitor;
mod like;
mod maintenance;
mod names;
mod objects;
pub(crate) mod options;
mod other_objects;
mod owners;
mod properties;
pub(crate) mod recovery;
mod reindex;
mod rename;
mod roles;
pub(crate) mod routines;
mod sequences;
mod storages;
mod templates;
mod triggers;
mod views;

use flotilla_sql_store::Pending;
use flotilla_sql_syntax::ast::{ObjectKind, Statement, StatementKind};
use flotilla_sql_types::{Error, Result, Type};

pub(crate) use drop::{before_commit, discard_temporary, lock_truncated, truncate};
pub(crate) use storages::Pages;

use crate::txn::Context;

/// The name of a statement that cannot run in a transaction block.
pub(crate) fn forbids_block(statement: &Statement) -> Option<&'static str> {
    match statement.kind {
        StatementKind::CreateDatabase { .. } => Some("CREATE DATABASE"),
        StatementKind::DropDatabase { .. } => Some("DROP DATABASE"),
        StatementKind::SetHistory { .. } => Some("ALTER DATABASE SET flotilla.history"),
        StatementKind::RenameDatabase { .. } => Some("ALTER DATABASE RENAME"),
        StatementKind::Reindex {
            target,
            ref options,
            ..
        } => reindex::forbids_block(target, options),
        StatementKind::Vacuum { .. } => Some("VACUUM"),
        StatementKind::CreateIndex(ref create) if create.is_concurrent => {
            Some("CREATE INDEX CONCURRENTLY")
        }
        StatementKind::Drop(ref drop) if drop.is_concurrent => Some("DROP INDEX CONCURRENTLY"),
        _ => None,
    }
}

/// Runs a statement, and returns its command tag.
pub(crate) async fn run(
    cx: &mut Context,
    statement: &Statement,
    parameters: &[Type],
) -> Result<String> {
    use StatementKind as Kind;
    let about =
        |verb: &str, kind: ObjectKind| format!("{verb} {}", kind.words().to_ascii_uppercase());
    let tag = match &statement.kind {
        Kind::CreateTableAs(create) => {
            return Box::pin(create::table_as(cx, create, parameters)).await;
        }
        Kind::Role(command) => return Box::pin(roles::run(cx, command)).await,
        Kind::Type(command) => return Box::pin(domains::run(cx, command)).await,
        Kind::Routine(command) => return Box::pin(routines::run(cx, command)).await,
        Kind::CreateTable(_) => "CREATE TABLE",
        Kind::CreateIndex(_) => "CREATE INDEX",
        Kind::CreateSequence(_) => "CREATE SEQUENCE",
        Kind::CreateDatabase { .. } => "CREATE DATABASE",
        Kind::AlterSequence(_) => "ALTER SEQUENCE",
        Kind::AlterTable(alter) => &about("ALTER", alter.kind),
        Kind::AlterObject(alter) => &about("ALTER", alter.kind),
        Kind::Drop(drop) => &about("DROP", drop.kind),
        Kind::CreateView(_) => "CREATE VIEW",
        Kind::Refresh { .. } => "REFRESH MATERIALIZED VIEW",
        Kind::CreateSchema { .. } => "CREATE SCHEMA",
        Kind::CreateEnum { .. } => "CREATE TYPE",
        Kind::CreateExtension { .. } => "CREATE EXTENSION",
        Kind::Comment { .. } => "COMMENT",
        Kind::DropDatabase { .. } => "DROP DATABASE",
        Kind::SetHistory { .. } | Kind::RenameDatabase { .. } | Kind::SetDatabaseOwner { .. } => {
            "ALTER DATABASE"
        }
        Kind::DropOther { kind, .. } => &format!("DROP {}", kind.to_ascii_uppercase()),
        Kind::Reindex { .. } => "REINDEX",
        other => return maintenance::run(cx, other).await.map(str::to_owned),
    };
    cx.check_writable(tag)?;
    start(cx, &statement.kind)?.await?;
    Ok(tag.to_owned())
}

fn start<'a>(cx: &'a mut Context, kind: &'a StatementKind) -> Result<Pending<'a, Result<()>>> {
    use StatementKind as Kind;
    Ok(match kind {
        Kind::CreateTable(create) => Box::pin(create::table(cx, create)),
        Kind::CreateIndex(create) if create.is_concurrent => {
            Box::pin(concurrent::index(cx, create))
        }
        Kind::CreateIndex(create) => Box::pin(create::index(cx, create)),
        Kind::CreateSequence(create) => Box::pin(sequences::create(cx, create)),
        Kind::AlterSequence(alter) => Box::pin(sequences::alter(cx, alter)),
        Kind::AlterTable(alter) if alter.properties.is_empty() => Box::pin(alter::table(cx, alter)),
        Kind::AlterTable(alter) => Box::pin(properties::alter(cx, alter)),
        Kind::AlterObject(alter) => Box::pin(objects::alter(cx, alter)),
        Kind::CreateView(create) => Box::pin(views::create(cx, create)),
        Kind::Refresh { view, with_data } => Box::pin(views::refresh(cx, view, *with_data)),
        Kind::CreateSchema {
            name,
            if_not_exists,
            owner,
        } => Box::pin(objects::create_schema(
            cx,
            &name.text,
            *if_not_exists,
            owner,
        )),
        Kind::CreateEnum { name, labels } => Box::pin(objects::create_enum(cx, name, labels)),
        Kind::CreateExtension {
            name,
            if_not_exists,
            schema,
        } => Box::pin(objects::create_extension(
            cx,
            &name.text,
            *if_not_exists,
            schema.as_ref(),
        )),
        Kind::Comment { object, text } => Box::pin(objects::comment(
            cx,
            object,
            text.clone().filter(|text| !text.is_empty()),
        )),
        Kind::Drop(objects) => Box::pin(drop::objects(cx, objects)),
        Kind::DropOther {
            kind,
            if_exists,
            objects,
        } => Box::pin(other_objects::drop(cx, kind, objects, *if_exists)),
        Kind::Reindex {
            target,
            name,
            options,
        } => Box::pin(reindex::run(cx, *target, name, options)),
        Kind::RenameDatabase { name, to } => Box::pin(databases::rename(cx, &name.text, &to.text)),
        Kind::SetDatabaseOwner { name, owner } => {
            Box::pin(owners::set_of_database(cx, &name.text, owner))
        }
        Kind::SetHistory { database, value } => {
            Box::pin(databases::set_history(cx, &database.text, value.as_deref()))
        }
        Kind::CreateDatabase { name, options } => {
            Box::pin(databases::create(cx, &name.text, options))
        }
        Kind::DropDatabase {
            name,
            if_exists,
            is_forced,
        } => Box::pin(databases::drop(cx, &name.text, *if_exists, *is_forced)),
        _ => return Err(Error::internal("the statement does not change the schema")),
    })
}
