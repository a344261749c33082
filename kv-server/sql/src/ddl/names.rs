//! The names of relations: finding and locking an existing one, and reserving or generating a new one.

use std::sync::Arc;

use flotilla_sql_store::{Mode, Wait};
use flotilla_sql_syntax::ast::QualifiedName;
use flotilla_sql_types::{Error, Result, code};

use crate::schema::{Catalog, Relation, Sequence, Table, check_schema};
use crate::txn::{Context, LockName, Severity};

const NAME_BYTES_MAX: usize = 63;
/// How often a name may pass to another relation while a statement waits for its lock.
pub(super) const LOOKUPS_MAX: usize = 100;

/// A [`Relation`] that does not borrow the catalog.
pub(super) enum Found {
    Table(Arc<Table>),
    /// The table of the index.
    Index(Arc<Table>),
    Sequence(Arc<Sequence>),
}

impl Found {
    fn in_catalog(catalog: &Catalog, name: &str) -> Option<Self> {
        Some(match catalog.get(name)? {
            Relation::Table(table) => Self::Table(table.clone()),
            Relation::Index(table) => Self::Index(table.clone()),
            Relation::Sequence(sequence) => Self::Sequence(sequence.clone()),
        })
    }

    /// The oid of the descriptor, which is also the name of the lock.
    fn oid(&self) -> u32 {
        match self {
            Self::Table(table) | Self::Index(table) => table.oid,
            Self::Sequence(sequence) => sequence.oid,
        }
    }
}

/// Fails if a name is qualified with another database.
pub(crate) fn check_database(cx: &Context, name: &QualifiedName) -> Result<()> {
    match (&name.database, &name.schema) {
        (Some(database), Some(schema)) if *database != cx.database_name => {
            let name = &name.name;
            let text = format!(
                "cross-database references are not implemented: \"{database}.{schema}.{name}\""
            );
            Err(Error::new(code::FEATURE_NOT_SUPPORTED, text))
        }
        _ => Ok(()),
    }
}

/// Fails unless the qualifiers of a name are those of the session's schema.
pub(super) fn check(cx: &Context, name: &QualifiedName) -> Result<()> {
    check_database(cx, name)?;
    check_schema(name.schema.as_deref())
}

/// Locks a relation until the transaction ends, and advances the statement to the grant.
pub(super) async fn lock_oid(cx: &mut Context, oid: u32, mode: Mode) -> Result<()> {
    let lock = [(LockName::Relation(oid), mode)];
    cx.lock(&lock, Wait::Queue).await?;
    cx.advance().await
}

/// Locks the relation that has a name once the lock is granted. The lock of an index is that of its table.
pub(super) async fn lock(
    cx: &mut Context,
    name: &QualifiedName,
    mode: Mode,
) -> Result<Option<Found>> {
    check(cx, name)?;
    let mut locked = None;
    for _ in 0..LOOKUPS_MAX {
        match Found::in_catalog(cx.catalog(), &name.name) {
            Some(found) if locked != Some(found.oid()) => {
                locked = Some(found.oid());
                lock_oid(cx, found.oid(), mode).await?;
            }
            found => return Ok(found),
        }
    }
    Err(cx.restart())
}

/// Like [`lock`], but a missing relation is an error, or a notice with `IF EXISTS`.
pub(super) async fn lock_existing(
    cx: &mut Context,
    name: &QualifiedName,
    mode: Mode,
    if_exists: bool,
) -> Result<Option<Found>> {
    let found = lock(cx, name, mode).await?;
    if found.is_none()
        && let Err(error) = cx.catalog().relation(name.schema.as_deref(), &name.name)
    {
        skip_missing(cx, if_exists, error)?;
    }
    Ok(found)
}

/// Like [`lock`], for a table that must exist.
pub(super) async fn lock_table(
    cx: &mut Context,
    name: &QualifiedName,
    mode: Mode,
) -> Result<Arc<Table>> {
    lock(cx, name, mode).await?;
    let table = cx.catalog().table(name.schema.as_deref(), &name.name);
    table.cloned()
}

/// Fails with an error about a missing object, or with `IF EXISTS` sends it as a notice.
pub(super) fn skip_missing(cx: &mut Context, if_exists: bool, error: Error) -> Result<()> {
    skip(cx, if_exists, code::SUCCESSFUL_COMPLETION, error)
}

/// Fails with an error about an existing object, or with `IF NOT EXISTS` sends it as a notice.
pub(super) fn skip_existing(cx: &mut Context, if_not_exists: bool, error: Error) -> Result<()> {
    skip(cx, if_not_exists, error.code, error)
}

fn skip(cx: &mut Context, may_skip: bool, code: &'static str, error: Error) -> Result<()> {
    if !may_skip {
        return Err(error);
    }
    let text = format!("{}, skipping", error.message);
    cx.notice(Severity::Notice, code, text);
    Ok(())
}

/// Whether a relation has a name. `changed` is a table whose descriptor the statement has not written yet.
fn is_taken(catalog: &Catalog, changed: Option<&Table>, name: &str) -> bool {
    let stored = Found::in_catalog(catalog, name).map(|found| found.oid());
    let Some(table) = changed else {
        return stored.is_some();
    };
    stored.is_some_and(|oid| oid != table.oid)
        || table.name == name
        || table.all_indexes().any(|index| index.name == name)
}

/// Reserves a name until the transaction ends, unless a relation has it.
async fn try_reserve(cx: &mut Context, changed: Option<&Table>, name: &str) -> Result<bool> {
    if is_taken(cx.catalog(), changed, name) {
        return Ok(false);
    }
    let lock = [(LockName::Name(name), Mode::Exclusive)];
    cx.lock(&lock, Wait::Queue).await?;
    cx.advance().await?;
    Ok(!is_taken(cx.catalog(), changed, name))
}

/// Reserves a name that the user chose. Returns false if `IF NOT EXISTS` applies.
pub(super) async fn reserve(
    cx: &mut Context,
    changed: Option<&Table>,
    name: &str,
    if_not_exists: bool,
) -> Result<bool> {
    let is_free = try_reserve(cx, changed, name).await?;
    if !is_free {
        let text = format!("relation \"{name}\" already exists");
        skip_existing(cx, if_not_exists, Error::new(code::DUPLICATE_TABLE, text))?;
    }
    Ok(is_free)
}

/// Whether a table has a constraint with a name.
pub(super) fn has_constraint(table: &Table, name: &str) -> bool {
    table
        .checks
        .binary_search_by(|check| check.name.as_str().cmp(name))
        .is_ok()
        || (table.all_indexes()).any(|index| index.is_constraint && index.name == name)
}

fn is_constraint(catalog: &Catalog, changed: &Table, name: &str) -> bool {
    let mut others = catalog.tables().filter(|table| table.oid != changed.oid);
    has_constraint(changed, name) || others.any(|table| has_constraint(table, name))
}

/// Generates and reserves the name of an index or a sequence as PostgreSQL does, such as `t_a_key`.
pub(super) async fn generate(
    cx: &mut Context,
    table: &Table,
    columns: &str,
    label: &str,
) -> Result<String> {
    let mut attempt = 0;
    loop {
        let name = compose(&table.name, columns, label, attempt);
        if !is_constraint(cx.catalog(), table, &name) && try_reserve(cx, Some(table), &name).await?
        {
            return Ok(name);
        }
        attempt += 1;
    }
}

/// Generates the name of a `CHECK` constraint.
pub(super) fn generate_for_check(catalog: &Catalog, table: &Table, column: &str) -> String {
    let mut attempt = 0;
    loop {
        let name = compose(&table.name, column, "check", attempt);
        if !is_constraint(catalog, table, &name) {
            return name;
        }
        attempt += 1;
    }
}

/// Joins the parts of a name, and shortens the longer of the first two until it fits.
fn compose(table: &str, columns: &str, label: &str, attempt: usize) -> String {
    let label = match attempt {
        0 => label.to_owned(),
        _ => format!("{label}{attempt}"),
    };
    let separator = if columns.is_empty() { "" } else { "_" };
    let available = NAME_BYTES_MAX - label.len() - separator.len() - 1;
    let (mut first, mut second) = (table.len(), columns.len());
    while first + second > available {
        if first > second {
            first -= 1;
        } else {
            second -= 1;
        }
    }
    let table = &table[..table.floor_char_boundary(first)];
    let columns = &columns[..columns.floor_char_boundary(second)];
    format!("{table}{separator}{columns}_{label}")
}
