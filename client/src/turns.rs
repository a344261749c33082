//! Hot keys: the transactions of [`Client::run`](crate::Client::run) take turns on keys that have conflicted, instead of failing again.
//!
//! A read of such a key asks the member to lock it first, and the commit releases the lock. The commit still checks all reads, so a member
//! that ignores the request, or a lock that expires, only costs a try.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use crate::pb::{self, operation::Op};

/// A key stays hot for so long after a conflict.
const HOT_FOR: Duration = Duration::from_secs(10);
/// The hot keys that a client remembers.
const REMEMBERED_MAX: usize = 1_024;
/// The keys that one read locks, and that one conflict makes hot.
const KEYS_MAX: usize = 16;
/// A transaction with more reads keeps its timestamp, and takes no further lock.
const CHECKS_MAX: usize = 64;
/// The longest wait for a lock.
const WAIT_MAX: Duration = Duration::from_secs(3);

/// The hot keys of a client by keyspace and key, each with the time at which it cools.
#[derive(Default)]
pub(crate) struct HotKeys(Mutex<BTreeMap<(String, Bytes), Instant>>);

impl HotKeys {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<(String, Bytes), Instant>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The positions of the gets of hot keys.
    pub(crate) fn among(&self, keyspace: &str, reads: &[pb::Operation]) -> Vec<(usize, Bytes)> {
        let mut hot = self.lock();
        if hot.is_empty() {
            return Vec::new();
        }
        let (now, mut name, mut found) = (
            Instant::now(),
            (keyspace.to_owned(), Bytes::new()),
            Vec::new(),
        );
        for (position, read) in reads.iter().enumerate() {
            let Some(Op::Get(pb::Get { key })) = &read.op else {
                continue;
            };
            name.1 = key.clone();
            match hot.get(&name) {
                Some(cools) if *cools <= now => drop(hot.remove(&name)),
                Some(_) if found.len() < KEYS_MAX => found.push((position, key.clone())),
                _ => {}
            }
        }
        found
    }

    /// Remembers keys of a commit that had a conflict.
    pub(crate) fn heat(&self, keyspace: &str, keys: Vec<Bytes>) {
        let (mut hot, now) = (self.lock(), Instant::now());
        if hot.len() + keys.len() > REMEMBERED_MAX {
            // The keys that are still hot conflict again.
            hot.clear();
        }
        hot.extend((keys.into_iter()).map(|key| ((keyspace.to_owned(), key), now + HOT_FOR)));
    }

    /// Forgets keys that a transaction locked but only read, so that readers do not queue.
    pub(crate) fn cool(&self, keyspace: &str, keys: impl Iterator<Item = Bytes>) {
        for key in keys {
            self.lock().remove(&(keyspace.to_owned(), key));
        }
    }
}

/// The first keys that a commit both checks and writes.
pub(crate) fn updated_keys(operations: &[pb::Operation]) -> Vec<Bytes> {
    let (mut checked, mut updated) = (BTreeSet::new(), Vec::new());
    // The checks come first.
    for operation in operations.iter().flat_map(|operation| &operation.op) {
        match operation {
            Op::Check(check) if check.end.is_empty() => drop(checked.insert(&check.key)),
            Op::Put(pb::Put { key, .. }) | Op::Delete(pb::Delete { key })
                if checked.contains(key) =>
            {
                updated.push(key.clone());
            }
            _ => {}
        }
    }
    updated.truncate(KEYS_MAX);
    updated
}

/// The locks of one transaction, and what it needs to move to a later timestamp.
#[derive(Default)]
pub(crate) struct Turn {
    /// Names the transaction at the member, once it has asked for a lock.
    holder: Option<u128>,
    locked: BTreeSet<Bytes>,
    /// The timestamp to which it has moved.
    pub(crate) moved_to: Option<u64>,
    /// Whether it may take locks and change its timestamp.
    pub(crate) may_move: bool,
    /// The number of reads that it has started.
    pub(crate) started: u64,
    /// The number of reads that have returned. The results of all of them are in `checks`.
    pub(crate) returned: u64,
    pub(crate) checks: Vec<pb::Operation>,
}

impl Turn {
    /// The metadata that locks those of the hot keys which the transaction has not locked yet. None if there are none.
    pub(crate) fn lock(
        &mut self,
        mut hot: Vec<(usize, Bytes)>,
        timeout: Duration,
    ) -> Option<String> {
        hot.retain(|(_, key)| !self.locked.contains(key));
        if hot.is_empty() {
            return None;
        }
        let mut random = [0; 16];
        getrandom::fill(&mut random).ok()?;
        let holder = self.holder.get_or_insert(u128::from_be_bytes(random));
        let mut text = format!("{holder:x} {}", WAIT_MAX.min(timeout / 3).as_millis());
        for (position, key) in hot {
            write!(text, " {position}").ok()?;
            self.locked.insert(key);
        }
        Some(text)
    }

    /// The metadata that releases its locks, unless it has none, and the locked keys.
    pub(crate) fn unlock(&mut self) -> (Option<String>, BTreeSet<Bytes>) {
        let unlock = self.holder.take().map(|holder| format!("{holder:x}"));
        (unlock, std::mem::take(&mut self.locked))
    }

    /// Records the results of reads, so that a later read can check that they still hold.
    pub(crate) fn record(&mut self, reads: &[pb::Operation], found: &[pb::Found]) {
        self.returned += 1;
        self.may_move &= self.checks.len() + reads.len() <= CHECKS_MAX;
        if !self.may_move {
            return;
        }
        for (read, found) in reads.iter().zip(found) {
            let (key, end) = match &read.op {
                Some(Op::Get(get)) => (&get.key, &[][..]),
                Some(Op::Scan(scan)) if !found.next.is_empty() => (&scan.start, &found.next[..]),
                Some(Op::Scan(scan)) if !scan.end.is_empty() => (&scan.start, &scan.end[..]),
                // A zero byte stands for no end.
                Some(Op::Scan(scan)) => (&scan.start, &[0][..]),
                _ => {
                    self.may_move = false;
                    return;
                }
            };
            // Copies, since a slice would keep its whole response in memory.
            let [end, digest] = [end, &found.digest].map(Bytes::copy_from_slice);
            let (key, is) = (key.clone(), Some(pb::check::Is::Digest(digest)));
            let op = Some(Op::Check(pb::Check { key, end, is }));
            self.checks.push(pb::Operation { op });
        }
    }
}
