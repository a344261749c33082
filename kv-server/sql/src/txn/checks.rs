//! The reads of a SERIALIZABLE transaction, which must be unchanged when it commits.
//!
//! The commit itself checks a moderate number. A transaction with more locks their tables in `SHARE` mode, and verifies them in parts
//! beforehand. No writer can change them between that grant and the commit.

use std::collections::BTreeSet;

use bytes::Bytes;
use flotilla_sql_store::testing::{Bug, bug};
use flotilla_sql_store::{
    Check, Commit, DatabaseId, FIRST_STORAGE, Mode, Span, StoreError, StoreErrorKind, Wait,
};
use flotilla_sql_types::{Error, Result, code};

use super::context::Context;
use super::limits::Reservation;
use super::locks::LockName;
use super::send::part_error;
use super::shared::store_error;
use super::spill::{Records, Spill, damaged, frame, framed, storage_of};
use crate::schema::Table;

/// The most single keys and pages that a commit checks.
const CHECKS_MAX: usize = 100_000;
/// The single keys that one request verifies, and the number of them that a page counts as.
const VERIFIED_KEYS: usize = 2048;
const PAGE_KEYS: usize = 64;

#[derive(Default)]
pub(super) struct Checks {
    recent: BTreeSet<Check>,
    /// For the checks since the last spill.
    memory: Option<Reservation>,
    spilled: Records,
    /// The storages of the checks that have left `recent`.
    storages: BTreeSet<u32>,
    keys: usize,
    /// The reason why some checks are lost. Only a transaction without writes can still commit.
    failure: Option<Error>,
}

/// The first key, the end of an interval, and the digest.
fn parts(check: &Check) -> (&[u8], &[u8], u128) {
    match check {
        Check::Key(key, digest) => (key, &[], *digest),
        Check::Span(span, digest) => (&span.start, &span.end, *digest),
    }
}

fn encode(check: &Check, out: &mut Vec<u8>) {
    let (start, end, digest) = parts(check);
    out.extend(digest.to_le_bytes());
    framed(out, &mut |out| out.extend(start));
    out.extend(end);
}

fn decode(bytes: &[u8]) -> Option<Check> {
    let (digest, mut rest) = bytes.split_first_chunk()?;
    let (digest, start) = (
        u128::from_le_bytes(*digest),
        Bytes::copy_from_slice(frame(&mut rest)?),
    );
    Some(match Bytes::copy_from_slice(rest) {
        end if end.is_empty() => Check::Key(start, digest),
        end => Check::Span(Span { start, end }, digest),
    })
}

impl Checks {
    pub(super) fn is_empty(&self) -> bool {
        self.keys == 0
    }

    pub(super) fn has_spilled(&self) -> bool {
        !self.spilled.is_empty()
    }

    /// About the number of keys that the store reads for them.
    pub(super) fn keys(&self) -> usize {
        self.keys
    }

    /// Adds a read that has returned some rows. A filter may have hidden more.
    pub(super) fn record(&mut self, check: Check, rows: usize, spill: &Spill) {
        let (start, end, _) = parts(&check);
        let bytes = 2 * size_of::<Check>() + start.len() + end.len();
        if self.failure.is_none() && self.recent.insert(check) {
            self.keys += rows.max(1);
            let memory = self.memory.get_or_insert_with(|| spill.reservation());
            let is_large = memory.grow(bytes).is_err() || memory.is_large();
            if is_large || self.recent.len() > spill.count(CHECKS_MAX) {
                self.spill(spill);
            }
        }
    }

    /// Keys outside tables have no lock that keeps writers out, so they stay for the commit.
    fn spill(&mut self, spill: &Spill) {
        self.memory = None;
        for check in std::mem::take(&mut self.recent) {
            let storage = storage_of(parts(&check).0);
            if storage < FIRST_STORAGE {
                self.recent.insert(check);
            } else if self.failure.is_none() && !bug(Bug::SpilledReadsDropped) {
                self.storages.insert(storage);
                self.failure = self.spilled.push(&|out| encode(&check, out), spill).err();
            }
        }
    }
}

impl Context {
    fn tables_read(&self) -> impl Iterator<Item = &Table> {
        let mut storages = self.txn.checks.storages.clone();
        storages.extend(
            self.txn
                .checks
                .recent
                .iter()
                .map(|check| storage_of(parts(check).0)),
        );
        storages
            .into_iter()
            .filter_map(|storage| Some(&**self.catalog().table_by_storage(storage)?))
    }

    /// Verifies the reads of tables under their locks. Returns false if it did not wait for a lock that is taken.
    pub(super) async fn verify_reads(&mut self, database: DatabaseId, wait: Wait) -> Result<bool> {
        self.cancel.leave_shared_thread().await?;
        let mode = if bug(Bug::ReadsVerifiedWithoutLock) {
            Mode::AccessShare
        } else {
            Mode::Share
        };
        let oids: BTreeSet<u32> = self.tables_read().map(|table| table.oid).collect();
        let locks: Vec<_> = oids
            .into_iter()
            .map(|oid| (LockName::Relation(oid), mode))
            .collect();
        let has = self
            .lock(&locks, wait)
            .await
            .map_err(|error| match error.code {
                // The client did not ask for these locks, and is prepared to retry a conflict.
                code::DEADLOCK_DETECTED => {
                    store_error(StoreError::new(StoreErrorKind::Conflict, ""))
                }
                _ => error,
            })?;
        if has.contains(&false) {
            return Ok(false);
        }
        self.txn.checks.spill(&self.spill);
        while self.txn.checks.has_spilled() {
            let (mut commit, mut keys) = (Commit::default(), 0);
            while keys < self.spill.count(VERIFIED_KEYS) && self.txn.checks.has_spilled() {
                self.txn.checks.spilled.pop(&mut |record| {
                    let check = decode(record).ok_or_else(damaged)?;
                    keys += if matches!(check, Check::Key(..)) {
                        1
                    } else {
                        PAGE_KEYS
                    };
                    commit.checks.push(check);
                    Ok(())
                })?;
            }
            self.connection
                .commit(database, commit)
                .await
                .map_err(part_error)?;
            self.checkpoint().await?;
        }
        Ok(true)
    }

    /// The checks for the commit, with the descriptors of all tables that were read: `TRUNCATE` and `DROP` change no key that was read.
    pub(super) async fn take_checks(&mut self, database: DatabaseId) -> Result<Vec<Check>> {
        let Some(snapshot) = self
            .txn
            .snapshot
            .filter(|_| !self.txn.checks.is_empty() && !bug(Bug::ReadsNotChecked))
        else {
            return Ok(Vec::new());
        };
        if self.txn.checks.has_spilled() {
            Box::pin(self.verify_reads(database, Wait::Queue)).await?;
        }
        let keys: BTreeSet<_> = self.tables_read().map(Table::descriptor_key).collect();
        let (keys, checks) = (Vec::from_iter(keys), std::mem::take(&mut self.txn.checks));
        checks.failure.map_or(Ok(()), Err)?;
        let found = self.get_stored(&keys, snapshot.timestamp).await?;
        let descriptors = keys
            .into_iter()
            .zip(found)
            .map(|(key, found)| Check::Key(key, found.digest));
        Ok(checks.recent.into_iter().chain(descriptors).collect())
    }
}
