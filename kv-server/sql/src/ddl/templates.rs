//! Creates a database that starts with content: a locale, or a copy of a template.
//!
//! The creator fills the database under a hidden name, while it holds a lock in it, and then renames it. So the database appears complete
//! or not at all. Whoever gets the lock of a hidden database may drop it.

use std::sync::Arc;

use bytes::Bytes;
use flotilla_sql_store::{Commit, DatabaseId, Mode, Store, Wait};
use flotilla_sql_types::Result;

use super::storages::Pages;
use crate::schema::{Locale, keys};
use crate::txn::{Context, LockName, Shared, UNFINISHED_PREFIX, store_error};

const CREATOR: [(LockName<'static>, Mode); 1] =
    [(LockName::Relation(Locale::OID), Mode::AccessExclusive)];

/// Starts a transaction of root in any database.
pub(super) async fn enter(
    shared: &Arc<Shared>,
    database: DatabaseId,
    name: &str,
) -> Result<Box<Context>> {
    let mut cx = Box::new(Context::new(shared.clone(), "root", name, 0));
    cx.database = Some(database);
    cx.begin();
    cx.open_view().await.map(|()| cx)
}

fn hidden_name(store: &dyn Store) -> String {
    format!("{UNFINISHED_PREFIX}{:016x}", store.random())
}

/// The rename fails if the creator's own has taken effect, and otherwise prevents that one.
async fn discard(shared: &Shared, database: DatabaseId, name: &str) -> Result<()> {
    let store = &*shared.store;
    store
        .rename_database(database, name, &hidden_name(store))
        .await
        .map_err(store_error)?;
    shared.forget_database(database);
    store.drop_database(database).await.map_err(store_error)
}

pub(super) async fn drop_if_abandoned(
    shared: &Arc<Shared>,
    database: DatabaseId,
    name: &str,
) -> Result<()> {
    if enter(shared, database, name)
        .await?
        .lock(&CREATOR, Wait::Never)
        .await?[0]
    {
        discard(shared, database, name).await?;
    }
    Ok(())
}

pub(super) async fn create(
    cx: &mut Context,
    name: &str,
    template: Option<DatabaseId>,
    locale: Locale,
) -> Result<()> {
    let shared = cx.shared.clone();
    let store = &*shared.store;
    let hidden = hidden_name(store);
    let database = store.create_database(&hidden).await.map_err(store_error)?;
    let filled: Result<()> = async {
        let mut target = enter(&shared, database, name).await?;
        target.lock(&CREATOR, Wait::Queue).await?;
        if let Some(template) = template {
            let mut source = enter(&shared, template, name).await?;
            source.cancel = cx.cancel.clone();
            copy(&mut source, &mut target).await?;
        }
        let descriptor = (locale != Locale::default()).then(|| locale.into_descriptor().encode());
        let commit = Commit {
            writes: vec![(keys::descriptor(Locale::OID), descriptor)],
            changes_schema: true,
            ..Commit::default()
        };
        target
            .connection
            .commit(database, commit)
            .await
            .map_err(store_error)?;
        store
            .rename_database(database, &hidden, name)
            .await
            .map_err(store_error)
    }
    .await;
    match filled {
        Err(error) if discard(&shared, database, &hidden).await.is_err() => Err(error.hint(
            format!("If \"{name}\" does not exist now, DROP DATABASE {hidden} frees its space."),
        )),
        result => result,
    }
}

/// Copies one snapshot, so the template may be in use.
async fn copy(source: &mut Context, target: &mut Context) -> Result<()> {
    let catalog = source.catalog().clone();
    let mut storages = keys::SCHEMA_STORAGES.to_vec();
    storages.extend(catalog.tables().flat_map(|table| table.storages()));
    let database = target.ensure_database().await?;
    for storage in storages {
        let mut pages = Pages::new(storage);
        while let Some(pairs) = pages.next(source).await? {
            let mut commit = Commit {
                changes_schema: storage < keys::FIRST_OID,
                ..Commit::default()
            };
            for (key, value) in pairs {
                let value = exact_state(source, &key).await?.unwrap_or(value);
                commit.writes.push((key, Some(value)));
            }
            target
                .connection
                .commit(database, commit)
                .await
                .map_err(store_error)?;
        }
    }
    Ok(())
}

/// The stored state of a sequence is the end of its reserved block. The copy continues after the last number that was taken.
async fn exact_state(source: &mut Context, key: &[u8]) -> Result<Option<Bytes>> {
    let found =
        keys::sequence_in(key).and_then(|oid| source.catalog().sequence_by_oid(oid).cloned());
    match found {
        Some(sequence) => Ok(Some(source.sequence_state(&sequence).await?.encode())),
        None => Ok(None),
    }
}
