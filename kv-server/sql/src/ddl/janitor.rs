//! The janitor, which erases the storages of dropped, truncated, rewritten and abandoned tables and indexes.
//!
//! A storage is *listed* by the commit that retires it, or ahead of the chunks that fill it. The
//! commit that gives a filled storage to a descriptor removes it from the list. A filler holds the
//! storage's lock until its transaction has ended, and the janitor takes the same lock. So a listed
//! storage that no descriptor names as of the grant will never be used again.
//!
//! Older snapshots must still read the rows. So the janitor deletes a small storage in an ordinary
//! commit. For a large one it writes a timestamp into the list entry. Once the database's history has
//! passed that timestamp, the store erases the keys without logging them. The entry goes last, so the
//! next run completes one that failed.
//!
//! When disk space is short, every storage counts as large, and waits only for open snapshots and backups.

use bytes::Bytes;
use flotilla_sql_store::{Mode, Span, Wait};
use flotilla_sql_types::{Result, code};

use super::storages::Pages;
use crate::schema::{keys, storage_span};
use crate::txn::{Context, LockName, store_error};

/// The wait for a storage that is locked. The locks of a session that was just dropped are free sooner.
const LOCK_TIMEOUT: &str = "10s";
/// A storage with more keys is large.
const SMALL_KEYS_MAX: usize = 4096;
/// The same in bytes, for long keys.
const SMALL_BYTES_MAX: usize = 1 << 20;

enum Progress {
    Done,
    /// Another session has the storage's lock.
    Locked,
    WaitsForHistory,
}

/// Erases the listed storages that are not in use. Returns whether some must wait for the history to pass. The context must have no open
/// transaction.
pub(crate) async fn run(cx: &mut Context) -> Result<bool> {
    cx.begin();
    let listed = list(cx).await;
    cx.roll_back().await;
    let (mut left, mut waits) = (listed?, false);
    for wait in [Wait::Never, Wait::Queue] {
        for storage in std::mem::take(&mut left) {
            cx.begin();
            let result = erase(cx, storage, wait).await;
            cx.roll_back().await;
            match result {
                Ok(Progress::Done) => {}
                Ok(Progress::Locked) => left.push(storage),
                Ok(Progress::WaitsForHistory) => waits = true,
                // The holders start a janitor when their transactions end.
                Err(error) if error.code == code::LOCK_NOT_AVAILABLE => return Ok(waits),
                Err(error) => return Err(error),
            }
        }
    }
    Ok(waits)
}

async fn list(cx: &mut Context) -> Result<Vec<u32>> {
    cx.open_view().await?;
    let (mut pages, mut storages) = (Pages::new(keys::GARBAGE), Vec::new());
    while let Some(pairs) = pages.next(cx).await? {
        for (key, _) in pairs {
            storages.push(keys::number_in(&key)?);
        }
    }
    Ok(storages)
}

async fn erase(cx: &mut Context, storage: u32, wait: Wait) -> Result<Progress> {
    cx.set("lock_timeout", Some(LOCK_TIMEOUT), true)?;
    let lock = [(LockName::Storage(storage), Mode::Exclusive)];
    if !cx.lock(&lock, wait).await?[0] {
        return Ok(Progress::Locked);
    }
    cx.advance().await?;
    let is_used = cx.catalog().table_by_storage(storage).is_some();
    let entry = keys::garbage(storage);
    let listed = cx.get_latest(std::slice::from_ref(&entry)).await?.remove(0);
    let Some(value) = listed.filter(|_| !is_used) else {
        return Ok(Progress::Done);
    };
    let unused_since = value.first_chunk().copied().map(u64::from_be_bytes);
    // A database that was restored from another cluster may have a timestamp of the future.
    let Some(unused_since) = unused_since.filter(|at| *at < cx.view.timestamp()) else {
        return delete_or_postpone(cx, storage, entry).await;
    };
    let database = cx.ensure_database().await?;
    let is_urgent =
        cx.shared.is_urgent(database, storage) && !cx.store().is_pinned(database, unused_since);
    match cx
        .get_stored(std::slice::from_ref(&entry), unused_since)
        .await
    {
        Ok(_) if is_urgent => {}
        Ok(_) => return Ok(Progress::WaitsForHistory),
        Err(error) if error.code == code::SNAPSHOT_TOO_OLD => {}
        Err(error) => return Err(error),
    }
    let (mut span, mut pages) = (storage_span(storage), Pages::new(storage));
    loop {
        cx.catalog_for_parse().await?;
        cx.advance().await?;
        let last = pages.next(cx).await?.and_then(|mut pairs| pairs.pop());
        let end = last
            .as_ref()
            .map_or(span.end.clone(), |(key, _)| [key, &[0][..]].concat().into());
        let start = std::mem::replace(&mut span.start, end.clone());
        cx.store()
            .erase(database, Span { start, end }, unused_since)
            .await
            .map_err(store_error)?;
        if last.is_none() {
            cx.commit_apart(vec![(entry, None)]).await?;
            return Ok(Progress::Done);
        }
    }
}

async fn delete_or_postpone(cx: &mut Context, storage: u32, entry: Bytes) -> Result<Progress> {
    let (mut pages, mut writes, mut bytes) = (Pages::new(storage), vec![(entry.clone(), None)], 0);
    let database = cx.ensure_database().await?;
    let mut is_large = cx.shared.is_urgent(database, storage);
    while !is_large && let Some(pairs) = pages.next(cx).await? {
        for (key, _) in pairs {
            bytes += key.len();
            // A copy, so that the page with its values is freed.
            writes.push((key.to_vec().into(), None));
        }
        is_large = writes.len() > SMALL_KEYS_MAX || bytes > SMALL_BYTES_MAX;
    }
    if is_large {
        let unused_since = Bytes::copy_from_slice(&cx.view.timestamp().to_be_bytes());
        cx.commit_apart(vec![(entry, Some(unused_since))]).await?;
        return Ok(Progress::WaitsForHistory);
    }
    cx.commit_apart(writes).await?;
    Ok(Progress::Done)
}
