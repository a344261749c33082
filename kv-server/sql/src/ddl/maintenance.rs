//! `LOCK TABLE`, `VACUUM`, `ANALYZE` and `CHECKPOINT`.
//!
//! The store reclaims old versions by itself, and each commit is durable. So `VACUUM` only starts the janitor, and `CHECKPOINT` does nothing.

use flotilla_sql_store::{Mode, Wait};
use flotilla_sql_syntax::ast::{NamedOption, QualifiedName, StatementKind, TableLockMode};
use flotilla_sql_types::{Error, Result, code};

use super::analyze;
use super::names::{self, LOOKUPS_MAX};
use crate::schema::{Privileges, Relation, wrong_kind};
use crate::txn::{Access, Context, LockName, Severity};

const ANALYZE_OPTIONS: &str = "skip_locked verbose";
const VACUUM_OPTIONS: &str = "analyze disable_page_skipping freeze full index_cleanup parallel \
    process_toast skip_locked truncate verbose";

/// Runs a statement, and returns its command tag.
pub(super) async fn run(cx: &mut Context, statement: &StatementKind) -> Result<&'static str> {
    cx.check_access(match statement {
        StatementKind::Lock {
            mode: TableLockMode::AccessShare,
            ..
        } => Access::Read,
        _ => Access::Write,
    })?;
    match statement {
        StatementKind::Lock {
            tables,
            mode,
            is_nowait,
        } => {
            if !cx.is_in_block {
                let text = "LOCK TABLE can only be used in transaction blocks";
                return Err(Error::new(code::NO_ACTIVE_SQL_TRANSACTION, text));
            }
            let wait = if *is_nowait { Wait::Never } else { Wait::Queue };
            for name in tables {
                Box::pin(lock(cx, name, lock_mode(*mode), wait)).await?;
            }
            Ok("LOCK TABLE")
        }
        StatementKind::Vacuum { options, tables } => {
            cx.request_janitor();
            maintain(cx, "VACUUM", VACUUM_OPTIONS, options, tables).await
        }
        StatementKind::Analyze { options, tables } => {
            maintain(cx, "ANALYZE", ANALYZE_OPTIONS, options, tables).await
        }
        StatementKind::Checkpoint => Ok("CHECKPOINT"),
        _ => Err(Error::internal("the statement is no maintenance command")),
    }
}

fn lock_mode(mode: TableLockMode) -> Mode {
    match mode {
        TableLockMode::AccessShare => Mode::AccessShare,
        TableLockMode::RowShare => Mode::RowShare,
        TableLockMode::RowExclusive => Mode::RowExclusive,
        TableLockMode::ShareUpdateExclusive => Mode::ShareUpdateExclusive,
        TableLockMode::Share => Mode::Share,
        TableLockMode::ShareRowExclusive => Mode::ShareRowExclusive,
        TableLockMode::Exclusive => Mode::Exclusive,
        TableLockMode::AccessExclusive => Mode::AccessExclusive,
    }
}

/// Locks a table without taking the transaction's snapshot, so that its first query sees what the last holder wrote.
async fn lock(cx: &mut Context, name: &QualifiedName, mode: Mode, wait: Wait) -> Result<()> {
    let mut locked = None;
    for _ in 0..LOOKUPS_MAX {
        let catalog = cx.catalog_for_parse().await?;
        names::check(cx, name)?;
        let Relation::Table(table) = catalog.relation(name.schema.as_deref(), &name.name)? else {
            return Err(wrong_kind(&name.name, "a table"));
        };
        let oid = table.oid;
        let weak = match mode {
            Mode::AccessShare => Privileges::SELECT,
            Mode::RowExclusive => Privileges::INSERT,
            _ => Privileges::NONE,
        };
        let strong = (Privileges::UPDATE | Privileges::DELETE | Privileges::TRUNCATE)
            .only_if(mode != Mode::AccessShare);
        catalog.require(oid, weak | strong)?;
        if locked.replace(oid) == Some(oid) {
            return Ok(());
        }
        if !cx.lock(&[(LockName::Relation(oid), mode)], wait).await?[0] {
            let text = format!("could not obtain lock on relation \"{}\"", name.name);
            return Err(Error::new(code::LOCK_NOT_AVAILABLE, text));
        }
    }
    Err(cx.restart())
}

/// Runs `VACUUM` or `ANALYZE`, and returns that name.
async fn maintain(
    cx: &mut Context,
    command: &'static str,
    known: &str,
    options: &[NamedOption],
    tables: &[QualifiedName],
) -> Result<&'static str> {
    for NamedOption { name, .. } in options {
        if !known.split(' ').any(|known| known == name.text) {
            let text = format!("unrecognized {command} option \"{}\"", name.text);
            return Err(Error::new(code::SYNTAX_ERROR, text).at(name.offset));
        }
    }
    let mut chosen = Vec::new();
    if tables.is_empty() {
        chosen.extend(cx.catalog().tables().cloned());
    }
    for name in tables {
        names::check(cx, name)?;
        let relation = cx.catalog().relation(name.schema.as_deref(), &name.name)?;
        if let Relation::Table(table) = relation {
            chosen.push(table.clone());
        } else {
            let (name, verb) = (&name.name, command.to_lowercase());
            let text = format!(
                "skipping \"{name}\" --- cannot {verb} non-tables or special system tables"
            );
            cx.notice(Severity::Warning, code::WARNING, text);
        }
    }
    for table in std::mem::take(&mut chosen) {
        if cx
            .catalog()
            .check_owner(table.oid)
            .or_else(|_| super::owners::check_of_database(cx, &cx.database_name))
            .is_ok()
        {
            chosen.push(table);
        } else {
            let text = format!(
                "skipping \"{}\" --- only table or database owner can {} it",
                table.name,
                command.to_lowercase()
            );
            cx.notice(Severity::Warning, code::WARNING, text);
        }
    }
    let asked = options.iter().rfind(|option| option.name.text == "analyze");
    if asked.map_or(Ok(command == "ANALYZE"), super::options::flag)? {
        let skips_locked = super::reindex::is_set(options, "skip_locked")?;
        for table in chosen.iter().filter(|table| analyze::has_rows(table)) {
            let lock = [(LockName::Relation(table.oid), Mode::ShareUpdateExclusive)];
            if skips_locked && !cx.lock(&lock, Wait::Never).await?[0] {
                let text = format!(
                    "skipping analyze of \"{}\" --- lock not available",
                    table.name
                );
                cx.notice(Severity::Warning, code::LOCK_NOT_AVAILABLE, text);
                continue;
            }
            Box::pin(analyze::run(cx, table)).await?;
        }
    }
    Ok(command)
}
