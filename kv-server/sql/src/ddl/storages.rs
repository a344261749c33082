//! The life of a storage: its number, the descriptor that names it, and its hand-over to the janitor.

use std::sync::Arc;

use bytes::Bytes;
use flotilla_sql_store::{Direction, Mode, Span, Wait};
use flotilla_sql_types::{Error, Result, Type, code};

use super::names;
use crate::schema::{
    CONSTRAINT, Kind, Object, Sequence, Table, is_temporary, keys, properties, storage_span,
};
use crate::txn::{Context, LockName};

const PAGE_KEYS: usize = 2048;

/// An oid or a storage number that the database has never used, for an object in a schema.
pub(super) async fn new_id(cx: &mut Context, schema: u32) -> Result<u32> {
    let id = cx.next_value(&Sequence::of_ids()).await?;
    let id = u32::try_from(id)
        .map_err(|_| Error::corrupt("the counter of object ids is out of range"))?;
    Ok(if is_temporary(schema) {
        id | keys::TEMPORARY
    } else {
        id
    })
}

/// A new storage. Its lock keeps the janitor out until the transaction ends.
pub(super) async fn allocate(cx: &mut Context, schema: u32) -> Result<u32> {
    let storage = new_id(cx, schema).await?;
    let lock = [(LockName::Storage(storage), Mode::Exclusive)];
    cx.lock(&lock, Wait::Queue).await?;
    cx.add_new_storage(storage);
    Ok(storage)
}

/// Gives a table and its indexes new, empty storages.
pub(super) async fn renew(cx: &mut Context, table: &mut Table) -> Result<()> {
    table.storage = allocate(cx, table.schema).await?;
    if let Some(key) = &mut table.primary_key {
        key.storage = table.storage;
    }
    for index in &mut table.indexes {
        index.storage = allocate(cx, table.schema).await?;
    }
    Ok(())
}

/// Discards the transaction's writes to a storage, and lists it for the janitor as of the commit.
pub(super) fn retire(cx: &mut Context, storage: u32) -> Result<()> {
    cx.discard_storage(storage);
    if is_temporary(storage) {
        return Ok(());
    }
    cx.request_janitor();
    cx.put(keys::garbage(storage), Bytes::new())
}

/// Writes the descriptor of a locked table, and retires the storages that it no longer names.
pub(super) async fn save(cx: &mut Context, table: &Table) -> Result<Arc<Table>> {
    if let Some(old) = cx.catalog().table_by_oid(table.oid).cloned() {
        for storage in old.storages() {
            if table.storages().all(|kept| kept != storage) {
                retire(cx, storage)?;
            }
        }
    }
    if table.kind != Kind::View
        && !is_temporary(table.oid)
        && table
            .columns
            .iter()
            .any(|column| column.ty.element().unwrap_or(column.ty) == Type::TID)
    {
        return Err(
            Error::unsupported("a column of type tid in a permanent table").hint(
                "A dump could not restore it. Use a temporary table, or store the primary key.",
            ),
        );
    }
    let mut saved = table.clone();
    for column in &mut saved.columns {
        if column.default_oid == 0 && (column.default.is_some() || column.generated.is_some()) {
            column.default_oid = new_id(cx, table.schema).await?;
        }
    }
    saved.comments.retain(|&(oid, number), _| match number {
        CONSTRAINT => table.constraints().any(|constraint| constraint.0 == oid),
        0 => oid == table.oid || table.index_by_oid(oid).is_some(),
        _ => !table.columns[number as usize - 1].is_dropped,
    });
    saved.options.retain(|entry| {
        let storage = properties::name_of(entry).strip_prefix(properties::DELETE_ONLY);
        storage.is_none_or(|name| table.storages().any(|kept| name.parse() == Ok(kept)))
    });
    let old = cx.catalog().table_by_oid(table.oid).cloned();
    write(cx, Object::Table(Arc::new(saved))).await?;
    super::composites::after_save(cx, old.as_deref(), table).await?;
    let saved = cx.catalog().table_by_oid(table.oid).cloned();
    saved.ok_or_else(|| Error::internal("the catalog lacks a table that was just written"))
}

/// Writes the descriptor of an object that is new or locked. It locks the objects that this one starts to use, so that a statement that
/// drops one of them waits until it can see the use.
pub(super) async fn write(cx: &mut Context, object: Object) -> Result<()> {
    let (before, oid) = (cx.catalog().clone(), object.oid());
    let mut known = before.object(oid).map(Object::uses).unwrap_or_default();
    if let Object::Sequence(sequence) = &object {
        // Its table is locked, or is not written yet.
        known.extend(sequence.owner.map(|owner| owner.0));
    }
    for &used in object.uses().difference(&known) {
        if is_temporary(used) && !is_temporary(oid) {
            if matches!(&object, Object::Named(it) if it.routine().is_some()) {
                return Err(Error::unsupported(
                    "a permanent routine that depends on a temporary object",
                )
                .hint("Create it in the schema pg_temp."));
            }
            return Err(Error::new(
                code::INVALID_TABLE_DEFINITION,
                "a permanent object cannot depend on a temporary one",
            ));
        }
        names::lock_oid(cx, used, Mode::AccessShare).await?;
        if cx.catalog().object(used).is_none() || cx.catalog().version(used) != before.version(used)
        {
            return Err(cx.restart());
        }
    }
    cx.write_descriptor(oid, Some(&object)).await
}

/// Reads a storage in the statement's view, page by page.
pub(crate) struct Pages(Option<Span>);

impl Pages {
    pub(crate) fn new(storage: u32) -> Self {
        Self(Some(storage_span(storage)))
    }

    /// The next page that is not empty.
    pub(crate) async fn next(&mut self, cx: &mut Context) -> Result<Option<Vec<(Bytes, Bytes)>>> {
        while let Some(span) = self.0.take() {
            cx.checkpoint().await?;
            let page = cx.scan(span, Direction::Forward, PAGE_KEYS).await?;
            self.0 = page.rest;
            if !page.pairs.is_empty() {
                return Ok(Some(page.pairs));
            }
        }
        Ok(None)
    }
}
