//! The janitor, which erases the storages of dropped, truncated, rewritten and abandoned tables and indexes.
//!
//! A storage is *listed* by the commit that retires it, or by the first chunk that fills it. The
//! commit that gives a filled storage to a descriptor removes it from the list. A filler holds the
//! storage's lock until its transaction has ended, and the janitor takes the same lock. So a listed
//! storage that no descriptor names as of the grant will never be used again.
//!
//! Erasing writes deletions, so older snapshots still read the rows. The list entry goes last: the
//! next run completes one that failed.

use flotilla_sql_store::{Mode, Wait};
use flotilla_sql_types::{Result, code};

use super::storages::Pages;
use crate::schema::keys;
use crate::txn::{Context, LockName};

/// The wait for a storage that is locked. The locks of a session that was just dropped are free sooner.
const LOCK_TIMEOUT: &str = "10s";
/// The least deletions in a commit, except in the last.
const CHUNK_KEYS: usize = 8192;
/// The same in bytes, for long keys.
const CHUNK_BYTES: usize = 1 << 20;

/// Erases the listed storages that are not in use. The context must have no open transaction.
pub(crate) async fn run(cx: &mut Context) -> Result<()> {
    cx.begin();
    let listed = list(cx).await;
    cx.roll_back().await;
    let mut left = listed?;
    for wait in [Wait::Never, Wait::Queue] {
        for storage in std::mem::take(&mut left) {
            cx.begin();
            let result = erase(cx, storage, wait).await;
            cx.roll_back().await;
            match result {
                Ok(true) => {}
                Ok(false) => left.push(storage),
                // The holders start a janitor when their transactions end.
                Err(error) if error.code == code::LOCK_NOT_AVAILABLE => return Ok(()),
                Err(error) => return Err(error),
            }
        }
    }
    Ok(())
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

/// Returns false if another session has the storage's lock.
async fn erase(cx: &mut Context, storage: u32, wait: Wait) -> Result<bool> {
    cx.set("lock_timeout", Some(LOCK_TIMEOUT), true)?;
    let lock = [(LockName::Storage(storage), Mode::Exclusive)];
    if !cx.lock(&lock, wait).await?[0] {
        return Ok(false);
    }
    cx.advance().await?;
    let is_used = (cx.catalog().tables()).any(|table| table.storages().any(|s| s == storage));
    let entry = keys::garbage(storage);
    if is_used || cx.get_latest(std::slice::from_ref(&entry)).await?[0].is_none() {
        return Ok(true);
    }
    let (mut pages, mut chunk, mut bytes) = (Pages::new(storage), Vec::new(), 0);
    while let Some(pairs) = pages.next(cx).await? {
        for (key, _) in pairs {
            bytes += key.len();
            // A copy, so that the page with its values is freed.
            chunk.push((key.to_vec().into(), None));
        }
        if chunk.len() >= CHUNK_KEYS || bytes >= CHUNK_BYTES {
            bytes = 0;
            cx.commit_apart(std::mem::take(&mut chunk)).await?;
            cx.advance().await?;
        }
    }
    chunk.insert(0, (entry, None));
    cx.commit_apart(chunk).await?;
    Ok(true)
}
