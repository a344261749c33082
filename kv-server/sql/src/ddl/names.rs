//! The names of objects: finding and locking an existing one, and reserving or generating a new one.

use std::sync::Arc;

use flotilla_sql_store::{Mode, Wait};
use flotilla_sql_syntax::ast::{ObjectKind, QualifiedName};
use flotilla_sql_types::{Error, Result, code};

use crate::schema::keys::{FIRST_OID, TEMPORARY};
use crate::schema::{Catalog, Object, Privileges, Space, Table, system, wrong_kind};
use crate::txn::{Context, LockName, Severity};

const NAME_BYTES_MAX: usize = 63;
/// How often a name may pass to another object while a statement waits for its lock.
pub(super) const LOOKUPS_MAX: usize = 100;

/// An object that a statement has named.
pub(super) struct Found {
    /// For an index, its table.
    pub(super) object: Object,
    pub(super) index: Option<u32>,
}

impl Found {
    pub(super) fn kind(&self) -> ObjectKind {
        self.index.map_or(self.object.kind(), |_| ObjectKind::Index)
    }

    /// Fails unless it is of a kind.
    pub(super) fn expect(&self, kind: ObjectKind, name: &str) -> Result<()> {
        if self.kind() == kind {
            Ok(())
        } else {
            Err(wrong_kind(name, &with_article(kind)))
        }
    }
}

pub(super) fn with_article(kind: ObjectKind) -> String {
    format!(
        "{} {}",
        if kind == ObjectKind::Index { "an" } else { "a" },
        kind.words()
    )
}

/// Fails unless the qualifiers of a name are the session's database and one of its schemas.
pub(super) fn check(cx: &Context, name: &QualifiedName) -> Result<()> {
    cx.catalog().check_qualifier(name.schema.as_deref())?;
    cx.catalog().check_database(name)?;
    name.schema
        .iter()
        .try_for_each(|schema| cx.catalog().schema(schema).map(drop))
}

pub(super) fn creation_schema(cx: &Context, name: &QualifiedName) -> Result<u32> {
    cx.catalog().check_database(name)?;
    cx.catalog().creation_schema(name.schema.as_deref())
}

/// Locks an object until the transaction ends, and advances the statement to the grant. From `ShareUpdateExclusive` on, the statement may
/// write the object's descriptor.
pub(super) async fn lock_oid(cx: &mut Context, oid: u32, mode: Mode) -> Result<()> {
    lock_all(cx, &[oid], mode).await
}

/// Like [`lock_oid`], for several objects.
pub(super) async fn lock_all(cx: &mut Context, oids: &[u32], mode: Mode) -> Result<()> {
    if mode >= Mode::ShareUpdateExclusive {
        let pairs = oids
            .iter()
            .map(|oid| [(LockName::Relation(*oid), mode), descriptor(*oid)]);
        return lock_pairs(cx, &pairs.collect::<Vec<_>>()).await;
    }
    let locks = oids.iter().map(|oid| (LockName::Relation(*oid), mode));
    cx.lock(&locks.collect::<Vec<_>>(), Wait::Queue).await?;
    cx.advance().await
}

/// Locks only the descriptor of an object, for a change that does not concern the readers and writers of its rows.
pub(super) async fn lock_descriptor(cx: &mut Context, oid: u32) -> Result<()> {
    cx.lock(&[descriptor(oid)], Wait::Queue).await?;
    cx.advance().await
}

type Lock = (LockName<'static>, Mode);

fn descriptor(oid: u32) -> Lock {
    (LockName::Descriptor(oid), Mode::Exclusive)
}

/// Takes both locks of each pair, but does not hold one while it waits for the other. That would stall the writers of a table for the sake
/// of its descriptor, or cause a deadlock that PostgreSQL does not have.
async fn lock_pairs(cx: &mut Context, pairs: &[[Lock; 2]]) -> Result<()> {
    let are_free = !cx
        .lock(pairs.as_flattened(), Wait::Never)
        .await?
        .contains(&false);
    for &[table, descriptor] in pairs.iter().filter(|_| !are_free) {
        let wait = match cx.holds(table.0, table.1) {
            true => Wait::Queue,
            false => Wait::Never,
        };
        cx.lock(&[table], Wait::Queue).await?;
        while !cx.lock(&[descriptor], wait).await?[0] {
            cx.unlock(&[table]);
            // Sessions that queued for each lock and released it again could take turns for ever.
            cx.wait_for_holders(descriptor.0, descriptor.1).await?;
            cx.lock(&[table], Wait::Queue).await?;
        }
    }
    cx.advance().await
}

/// The right that a statement needs in order to lock an object.
#[derive(Clone, Copy)]
pub(super) enum Need {
    Ownership,
    /// The owner of the schema may drop it too.
    Removal,
    /// One of these, on the object or on any column.
    Privilege(Privileges),
}

impl Need {
    pub(super) fn check(self, catalog: &Catalog, object: &Object) -> Result<()> {
        match self {
            Self::Removal
                if object.schema() != 0 && catalog.check_owner(object.schema()).is_ok() =>
            {
                Ok(())
            }
            Self::Ownership | Self::Removal => catalog.check_owner(object.oid()),
            Self::Privilege(wanted) => {
                catalog.require_columns(&catalog.actor, object.oid(), wanted, &[])
            }
        }
    }
}

/// Like [`lock_for`], for the object's owner.
pub(super) async fn lock(
    cx: &mut Context,
    space: Space,
    name: &QualifiedName,
    mode: Mode,
) -> Result<Option<Found>> {
    lock_for(cx, Need::Ownership, space, name, mode).await
}

/// Like [`lock_table`], for a role with a privilege.
pub(super) async fn lock_table_with(
    cx: &mut Context,
    wanted: Privileges,
    name: &QualifiedName,
    mode: Mode,
) -> Result<Arc<Table>> {
    lock_for(cx, Need::Privilege(wanted), Space::Relations, name, mode).await?;
    cx.catalog()
        .table(name.schema.as_deref(), &name.name)
        .cloned()
}

/// Locks the object that has a name once the lock is granted. The lock of an index is that of its table, unless the mode is
/// `ShareUpdateExclusive`: that takes only the table's descriptor.
pub(super) async fn lock_for(
    cx: &mut Context,
    need: Need,
    space: Space,
    name: &QualifiedName,
    mode: Mode,
) -> Result<Option<Found>> {
    check(cx, name)?;
    let mut locked = None;
    for _ in 0..LOOKUPS_MAX {
        let Some(object) = cx
            .catalog()
            .find_to_change(space, name.schema.as_deref(), &name.name)
            .cloned()
        else {
            return Ok(None);
        };
        let oid = object.oid();
        if (oid < FIRST_OID && ![system::PUBLIC, system::PLPGSQL].contains(&oid))
            || oid == TEMPORARY
        {
            return Err(system::is_read_only(&name.name));
        }
        need.check(cx.catalog(), &object)?;
        let index = match &object {
            Object::Table(table) => table
                .all_indexes()
                .find(|index| index.name == name.name)
                .map(|index| index.oid),
            _ => None,
        };
        if locked.replace((oid, index)) == Some((oid, index)) {
            return Ok(Some(Found { object, index }));
        }
        match index.filter(|_| mode == Mode::ShareUpdateExclusive) {
            Some(index) => {
                lock_descriptor(cx, oid).await?;
                cx.lock(&[(LockName::Relation(index), mode)], Wait::Queue)
                    .await?;
            }
            None => lock_oid(cx, oid, mode).await?,
        }
    }
    Err(cx.restart())
}

/// The error for a name that no object of a kind has.
pub(super) fn missing(kind: ObjectKind, name: &QualifiedName) -> Error {
    let code = match kind {
        ObjectKind::Schema => code::INVALID_SCHEMA_NAME,
        ObjectKind::Index | ObjectKind::Type | ObjectKind::Extension => code::UNDEFINED_OBJECT,
        _ => code::UNDEFINED_TABLE,
    };
    Error::new(
        code,
        format!("{} \"{}\" does not exist", kind.words(), name.name),
    )
}

/// Like [`lock`], but a missing object is an error, or a notice with `IF EXISTS`. The object may be of another kind.
pub(super) async fn lock_existing(
    cx: &mut Context,
    kind: ObjectKind,
    name: &QualifiedName,
    mode: Mode,
    if_exists: bool,
) -> Result<Option<Found>> {
    let error = match lock(cx, Space::of(kind), name, mode).await {
        Ok(None) if Space::of(kind) == Space::Relations => cx
            .catalog()
            .relation(name.schema.as_deref(), &name.name)
            .err()
            .unwrap_or_else(|| missing(kind, name)),
        Ok(None) => missing(kind, name),
        Err(error) if error.code == code::INVALID_SCHEMA_NAME => error,
        found => return found,
    };
    skip_missing(cx, if_exists, error).map(|()| None)
}

/// Like [`lock_existing`], for a comment on a part of an object.
pub(super) async fn lock_whole(
    cx: &mut Context,
    kind: ObjectKind,
    name: &QualifiedName,
) -> Result<Option<Found>> {
    let Some(mut found) = lock_existing(cx, kind, name, Mode::AccessShare, false).await? else {
        return Ok(None);
    };
    let oid = found.object.oid();
    lock_descriptor(cx, oid).await?;
    found.object = cx
        .catalog()
        .object(oid)
        .cloned()
        .ok_or_else(|| cx.restart())?;
    Ok(Some(found))
}

/// Like [`lock`], for a table that must exist.
pub(super) async fn lock_table(
    cx: &mut Context,
    name: &QualifiedName,
    mode: Mode,
) -> Result<Arc<Table>> {
    lock(cx, Space::Relations, name, mode).await?;
    cx.catalog()
        .table(name.schema.as_deref(), &name.name)
        .cloned()
}

/// Like [`lock_table`], for a table or a materialized view.
pub(super) async fn lock_stored(
    cx: &mut Context,
    name: &QualifiedName,
    mode: Mode,
) -> Result<Arc<Table>> {
    match lock(cx, Space::Relations, name, mode).await? {
        Some(Found {
            object: Object::Table(table),
            index: None,
        }) if table.has_storage() => Ok(table),
        _ => lock_table(cx, name, mode).await,
    }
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
fn is_taken(
    catalog: &Catalog,
    (space, schema): (Space, u32),
    changed: Option<&Table>,
    name: &str,
) -> bool {
    let stored = catalog.in_schema(space, schema, name).map(Object::oid);
    let Some(table) = changed else {
        return stored.is_some();
    };
    stored.is_some_and(|oid| oid != table.oid)
        || table.name == name
        || table.all_indexes().any(|index| index.name == name)
}

/// Reserves a name until the transaction ends, unless a relation has it.
async fn try_reserve(
    cx: &mut Context,
    place: (Space, u32),
    changed: Option<&Table>,
    name: &str,
) -> Result<bool> {
    if is_taken(cx.catalog(), place, changed, name) {
        return Ok(false);
    }
    cx.lock(
        &[(LockName::Name(place.1, name), Mode::Exclusive)],
        Wait::Queue,
    )
    .await?;
    cx.advance().await?;
    Ok(!is_taken(cx.catalog(), place, changed, name))
}

/// Reserves a name in a schema that the user chose. Returns false if `IF NOT EXISTS` applies.
pub(super) async fn reserve(
    cx: &mut Context,
    place: (Space, u32),
    changed: Option<&Table>,
    name: &str,
    if_not_exists: bool,
) -> Result<bool> {
    // `CREATE EXTENSION IF NOT EXISTS` needs no privilege if it does nothing.
    if place.0 != Space::Extensions {
        cx.catalog().check_create(place.1)?;
    }
    let is_free = try_reserve(cx, place, changed, name).await?;
    // In PostgreSQL each table is also a type.
    let find = |space| cx.catalog().in_schema(space, place.1, name);
    let clashes = match place.0 {
        Space::Relations => changed.is_none() && find(Space::Types).is_some(),
        Space::Types => {
            matches!(find(Space::Relations), Some(Object::Table(table)) if table.name == name)
        }
        _ => false,
    };
    if is_free && clashes {
        return Err(Error::new(
            code::DUPLICATE_OBJECT,
            format!("type \"{name}\" already exists"),
        ));
    }
    if !is_free {
        let (code, noun) = match place.0 {
            Space::Relations => (code::DUPLICATE_TABLE, "relation"),
            Space::Types => (code::DUPLICATE_OBJECT, "type"),
            Space::Schemas => (code::DUPLICATE_SCHEMA, "schema"),
            Space::Extensions => (code::DUPLICATE_OBJECT, "extension"),
            Space::Routines => (code::DUPLICATE_FUNCTION, "function"),
        };
        skip_existing(
            cx,
            if_not_exists,
            Error::new(code, format!("{noun} \"{name}\" already exists")),
        )?;
    }
    Ok(is_free)
}

/// Like [`reserve`], for an index or a sequence of a table.
pub(super) async fn reserve_beside(
    cx: &mut Context,
    table: &Table,
    name: &str,
    if_not_exists: bool,
) -> Result<bool> {
    reserve(
        cx,
        (Space::Relations, table.schema),
        Some(table),
        name,
        if_not_exists,
    )
    .await
}

fn is_constraint(catalog: &Catalog, changed: &Table, name: &str) -> bool {
    let mut tables = catalog.tables_with_constraint(changed.schema, name);
    changed.constraint(name).is_some() || tables.any(|oid| oid != changed.oid)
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
        if !is_constraint(cx.catalog(), table, &name)
            && try_reserve(cx, (Space::Relations, table.schema), Some(table), &name).await?
        {
            return Ok(name);
        }
        attempt += 1;
    }
}

/// Generates the name of a constraint without an index.
pub(super) fn generate_for_constraint(
    catalog: &Catalog,
    table: &Table,
    column: &str,
    label: &str,
) -> String {
    let mut attempt = 0;
    loop {
        let name = compose(&table.name, column, label, attempt);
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
