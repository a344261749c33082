//! The work that a member does in each database after it starts: it drops the database if a crash interrupted its creation, and rebuilds
//! the indexes that have the legacy rules.
//!
//! Such an index stays correct and enforces its uniqueness, but answers no query. So a failure here costs only speed.

use std::sync::Arc;

use flotilla_sql_store::{DatabaseId, Mode, Wait};
use flotilla_sql_types::Result;

use super::{concurrent, expressions, reindex, templates};
use crate::schema::Expression;
use crate::txn::{Context, LockName, Shared, UNFINISHED_PREFIX};

/// Returns whether it may have left storages for the janitor.
pub(crate) async fn run(shared: &Arc<Shared>, database: DatabaseId, name: &str) -> Result<bool> {
    if name.starts_with(UNFINISHED_PREFIX) {
        return templates::drop_if_abandoned(shared, database, name)
            .await
            .map(|()| false);
    }
    rebuild_all(shared, database, name).await
}

fn is_outdated(cx: &Context, oid: u32) -> bool {
    concurrent::find(cx, oid).is_ok_and(|(table, position)| {
        let differs = |it: &Expression| {
            !it.has_current_rules
                && expressions::depends_on_rules(cx.catalog(), &cx.types, &table, &it.ast)
        };
        let index = &table.indexes[position];
        !index.is_filling
            && index.expressions().any(differs)
            && reindex::with_current_rules(cx, &table, position)
                .is_ok_and(|new| !new.expressions().any(differs))
    })
}

async fn rebuild_all(shared: &Arc<Shared>, database: DatabaseId, name: &str) -> Result<bool> {
    let mut guard = templates::enter(shared, database, name).await?;
    let catalog = guard.catalog().clone();
    let indexes = catalog.tables().flat_map(|table| &table.indexes);
    let outdated: Vec<_> = indexes
        .filter(|index| is_outdated(&guard, index.oid))
        .collect();
    // One member does the work.
    if outdated.is_empty()
        || !guard
            .lock(
                &[(LockName::Name(0, "pg_rebuild"), Mode::Exclusive)],
                Wait::Never,
            )
            .await?[0]
    {
        return Ok(false);
    }
    for index in outdated {
        let mut cx = templates::enter(shared, database, name).await?;
        match Box::pin(rebuild(&mut cx, index.oid)).await {
            Ok(()) => {
                tracing::info!(database = ?name, index = ?index.name, "rebuilt a SQL index of an earlier version")
            }
            Err(error) => {
                tracing::warn!(database = ?name, index = ?index.name, %error, "queries cannot use a SQL index of an earlier version; the next start or REINDEX rebuilds it");
                cx.roll_back().await;
                let mut cx = templates::enter(shared, database, name).await?;
                drop_copy(&mut cx, index.oid).await?;
                cx.commit().await?;
            }
        }
    }
    Ok(true)
}

fn copy_name(oid: u32) -> String {
    format!("pg_rebuild_{oid}")
}

/// Drops the second index that a failed rebuild has left.
async fn drop_copy(cx: &mut Context, oid: u32) -> Result<()> {
    let mut indexes = cx
        .catalog()
        .owner(oid)
        .map_or(&[][..], |table| &table.indexes)
        .iter();
    let copy = indexes
        .find(|index| index.is_filling && index.name == copy_name(oid))
        .map(|index| index.oid);
    if let Some(copy) = copy
        && concurrent::lock(cx, copy, concurrent::LOCK_MODE)
            .await?
            .is_some()
    {
        concurrent::remove(cx, copy).await?;
    }
    Ok(())
}

async fn rebuild(cx: &mut Context, oid: u32) -> Result<()> {
    drop_copy(cx, oid).await?;
    if let Some((table, position)) = concurrent::lock(cx, oid, concurrent::LOCK_MODE).await?
        && is_outdated(cx, oid)
    {
        reindex::concurrently(cx, table, position, copy_name(oid)).await?;
    }
    cx.commit().await
}
