//! Transactions that read before they write, and happen as if they were alone.
//!
//! A transaction reads one snapshot, remembers what it read, and keeps its writes to itself. Its commit is one command that compares:
//! each key that was read has the revision that was seen, and no key of a range that was read is newer than the snapshot. So nothing
//! is locked, and what others changed meanwhile is found where all writes are put in their order.

use std::cmp::Ordering;
use std::collections::{BTreeMap, btree_map};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use flotilla_proto::etcdserverpb::Compare;
use flotilla_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};

use crate::entry::Entry;
use crate::keys::{KeyRange, Keys};
use crate::lease::Lease;
use crate::proposal::{Proposal, Write};
use crate::shared::Turns;
use crate::snapshot::{Entries, Snapshot};
use crate::{Db, Error, ErrorKind, Result};

/// How often a transaction is tried.
const TRIES: usize = 16;
/// The same for async transactions. They do not take turns, because without a timer one that awaits another could wait for ever. So of N
/// that conflict with each other, the last one needs N attempts.
const ASYNC_TRIES: usize = 1_024;

impl Db {
    /// Runs a transaction, and again when something that it read was changed meanwhile. What `run` does beside it may thus happen
    /// more than once. An error that `run` returns ends the transaction, and nothing is written.
    ///
    /// ```
    /// # let dir = tempfile::tempdir().unwrap();
    /// let db = flotilla::Db::open(dir.path())?;
    /// db.put("todo/1", "sail")?;
    /// db.transact(|txn| {
    ///     if let Some(job) = txn.get("todo/1")? {
    ///         txn.put("done/1", job);
    ///         txn.delete("todo/1");
    ///     }
    ///     Ok(())
    /// })?;
    /// assert_eq!(db.get("done/1")?.as_deref(), Some(&b"sail"[..]));
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// Those of `run`, and as for [`Txn::commit`]; [`ErrorKind::Conflict`] after 16 tries.
    pub fn transact<T>(&self, mut run: impl FnMut(&mut Txn) -> Result<T>) -> Result<T> {
        until_committed(&self.shared().turns, || {
            let mut txn = self.begin()?;
            let value = run(&mut txn)?;
            Ok(txn.commit().map(|_| value))
        })
    }

    /// Begins a transaction that the caller commits. [`Db::transact`] tries again by itself.
    ///
    /// ```
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let db = flotilla::Db::open(dir.path())?;
    /// let mut txn = db.begin()?;
    /// assert_eq!(txn.get("owner")?, None);
    /// txn.put("owner", "me");
    /// db.put("owner", "you")?;
    /// assert_eq!(txn.commit().unwrap_err().kind(), flotilla::ErrorKind::Conflict);
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// As for [`Db::get`].
    pub fn begin(&self) -> Result<Txn> {
        Ok(Txn::new(self, self.snapshot()?))
    }

    /// As [`Db::transact`], for async code on any runtime. No thread blocks for a disk sync or for another member, and `run` may await.
    /// The transaction's reads are ordinary local reads, which can block on a disk read.
    ///
    /// In a task that is spawned, write `async move |txn|` and give the closure clones. The compiler cannot prove that the future is `Send`
    /// if the closure borrows its surroundings.
    ///
    /// If the future is dropped during its commit, the transaction is applied completely or not at all.
    ///
    /// ```
    /// # futures_lite::future::block_on(async {
    /// let db = flotilla::Db::temporary()?;
    /// let is_mine = db.transact_async(async |txn| {
    ///     let is_free = txn.get("owner")?.is_none();
    ///     if is_free {
    ///         txn.put("owner", "me");
    ///     }
    ///     Ok(is_free)
    /// });
    /// assert!(is_mine.await?);
    /// # Ok::<(), flotilla::Error>(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// Those of `run`, and as for [`Txn::commit_async`]; [`ErrorKind::Conflict`] after 1,024 attempts.
    pub async fn transact_async<T>(
        &self,
        mut run: impl AsyncFnMut(&mut Txn) -> Result<T>,
    ) -> Result<T> {
        for _ in 0..ASYNC_TRIES {
            let mut txn = self.begin_async().await?;
            let value = run(&mut txn).await?;
            match txn.commit_async().await {
                Err(error) if error.kind() == ErrorKind::Conflict => {}
                ended => return ended.map(|_| value),
            }
        }
        Err(conflict())
    }

    /// As [`Db::begin`], without blocking while this member catches up with its leader.
    ///
    /// # Errors
    /// As for [`Db::get`].
    pub async fn begin_async(&self) -> Result<Txn> {
        self.shared().check()?;
        let keyspace = self.keyspace_parts();
        if !keyspace.is_fresh() {
            self.read_barrier(keyspace.group).await?;
        }
        keyspace.check_sound()?;
        let view = self.store().snapshot(None)?;
        let snapshot = Snapshot::new(Arc::clone(self.shared()), view);
        Ok(Txn::new(self, snapshot))
    }
}

/// Tries a transaction until its commit, the inner result of `attempt`, meets no conflict.
pub(crate) fn until_committed<T>(
    turns: &Turns,
    mut attempt: impl FnMut() -> Result<Result<T>>,
) -> Result<T> {
    let mut turn = None;
    for _ in 0..TRIES {
        match attempt()? {
            Err(error) if error.kind() == ErrorKind::Conflict => {}
            ended => return ended,
        }
        // Transactions that met a conflict take turns, so that they do not meet each other again.
        turn = turn.or_else(|| turns.take());
    }
    Err(conflict())
}

pub(crate) fn conflict() -> Error {
    let text = "data that the transaction read has changed since; retry the transaction";
    Error::new(ErrorKind::Conflict, text)
}

/// The reads that a transaction depends on.
#[derive(Debug, Default)]
struct Reads {
    /// The revision of each key that was read; 0 for one that did not exist.
    keys: BTreeMap<Bytes, i64>,
    /// Ranges, as far as they were read.
    ranges: Vec<Keys>,
}

type SharedReads = Arc<Mutex<Reads>>;

fn locked(reads: &SharedReads) -> MutexGuard<'_, Reads> {
    reads.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A transaction: sees the database as it was at its beginning, and its own writes. When it is dropped nothing was written.
pub struct Txn {
    db: Db,
    snapshot: Snapshot,
    reads: SharedReads,
    /// Value and lease; none for a key that is deleted.
    writes: BTreeMap<Bytes, Option<(Bytes, i64)>>,
}

impl fmt::Debug for Txn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Txn")
            .field("revision", &self.snapshot.revision())
            .finish_non_exhaustive()
    }
}

/// An entry that the transaction itself wrote: its revisions are not known yet.
fn own(key: &Bytes, value: &(Bytes, i64)) -> Entry {
    Entry {
        key: key.clone(),
        value: value.0.clone(),
        created: 0,
        changed: 0,
        version: 0,
        lease: value.1,
    }
}

impl Txn {
    fn new(db: &Db, snapshot: Snapshot) -> Self {
        Self {
            db: db.clone(),
            snapshot,
            reads: Arc::default(),
            writes: BTreeMap::new(),
        }
    }

    /// Whether `db` is a handle of this transaction's keyspace.
    #[cfg(feature = "json")]
    pub(crate) fn belongs_to(&self, db: &Db) -> bool {
        Arc::ptr_eq(self.db.store(), db.store())
    }

    /// The value of a key.
    ///
    /// # Errors
    /// As for [`Db::get`].
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        Ok(self.entry(key)?.map(|entry| entry.value))
    }

    /// A key with its value, and where both come from: revisions are 0 for a key that this transaction wrote.
    ///
    /// # Errors
    /// As for [`Db::get`].
    pub fn entry(&self, key: impl AsRef<[u8]>) -> Result<Option<Entry>> {
        let key = key.as_ref();
        if let Some((key, value)) = self.writes.get_key_value(key) {
            return Ok(value.as_ref().map(|value| own(key, value)));
        }
        let found = self.snapshot.entry(key)?;
        let changed = found.as_ref().map_or(0, |entry| entry.changed);
        // Nobody can write a key that is empty.
        if !key.is_empty() {
            let key = Bytes::copy_from_slice(key);
            locked(&self.reads).keys.insert(key, changed);
        }
        Ok(found)
    }

    /// The keys of a range in their order, or backwards. The transaction depends on the range as far as it is read.
    pub fn range(&self, keys: impl KeyRange) -> TxnEntries {
        let keys = keys.keys();
        let own = match keys.is_empty() {
            true => BTreeMap::new(),
            false => {
                let all = self.writes.range(keys.from.clone()..);
                let within = all.take_while(|(key, _)| keys.contains(key));
                within
                    .map(|(key, value)| (key.clone(), value.clone()))
                    .collect()
            }
        };
        let unread = Keys {
            from: keys.from.clone(),
            to: Some(keys.from.clone()),
        };
        let mut reads = locked(&self.reads);
        // Both ends begin with nothing that was read.
        let (first, last) = (reads.ranges.len(), reads.ranges.len() + 1);
        reads.ranges.push(unread.clone());
        reads.ranges.push(unread);
        drop(reads);
        TxnEntries {
            found: Ends::new(self.snapshot.range(keys.clone())),
            own: Ends::new(own.into_iter()),
            extent: Extent {
                reads: Arc::clone(&self.reads),
                read: [first, last],
                keys,
            },
        }
    }

    /// How many keys a range has.
    ///
    /// # Errors
    /// As for [`Db::get`].
    pub fn count(&self, keys: impl KeyRange) -> Result<u64> {
        let mut count = 0;
        for entry in self.range(keys) {
            entry?;
            count += 1;
        }
        Ok(count)
    }

    /// Writes a key.
    pub fn put(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> &mut Self {
        self.set(key.as_ref(), Some((value.as_ref(), 0)))
    }

    /// Writes a key that is deleted when the lease ends.
    pub fn put_leased(
        &mut self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        lease: &Lease,
    ) -> &mut Self {
        self.set(key.as_ref(), Some((value.as_ref(), lease.id())))
    }

    /// Deletes a key; one that does not exist is fine.
    pub fn delete(&mut self, key: impl AsRef<[u8]>) -> &mut Self {
        self.set(key.as_ref(), None)
    }

    fn set(&mut self, key: &[u8], put: Option<(&[u8], i64)>) -> &mut Self {
        let put = put.map(|(value, lease)| (Bytes::copy_from_slice(value), lease));
        self.writes.insert(Bytes::copy_from_slice(key), put);
        self
    }

    /// Ends it without a change, as dropping it does.
    pub fn cancel(self) {}

    /// Writes all of it, if nothing that was read was changed since the beginning. Gives the revision that this made; for a
    /// transaction that wrote nothing that of its beginning.
    ///
    /// # Errors
    /// [`ErrorKind::Conflict`] when something was changed; and as for [`Db::write`].
    pub fn commit(mut self) -> Result<i64> {
        match self.take_request()? {
            Some(txn) => self.db.commit(&txn)?.ok_or_else(conflict),
            None => Ok(self.snapshot.revision()),
        }
    }

    /// As [`Txn::commit`], without blocking.
    ///
    /// # Errors
    /// [`ErrorKind::Conflict`] when something was changed; and as for [`Db::submit`].
    pub async fn commit_async(mut self) -> Result<i64> {
        match self.take_request()? {
            Some(txn) => self.db.submit_txn(&txn)?.await?.ok_or_else(conflict),
            None => Ok(self.snapshot.revision()),
        }
    }

    /// The request that commits the writes; none if there are no writes.
    fn take_request(&mut self) -> Result<Option<Proposal>> {
        let own = std::mem::take(&mut self.writes);
        if own.is_empty() {
            return Ok(None);
        }
        let writes = own.iter().map(|(key, put)| {
            Write::new(key, put.as_ref().map(|(value, lease)| (&value[..], *lease)))
        });
        let compares = compares(&locked(&self.reads), self.snapshot.revision());
        Proposal::txn(&compares, &writes.collect::<Vec<_>>()).map(Some)
    }
}

/// The conditions for the reads to hold still.
fn compares(reads: &Reads, revision: i64) -> Vec<Compare> {
    let compare = |key: Bytes, range_end: Bytes, result: CompareResult, revision| Compare {
        result: result.into(),
        target: CompareTarget::Mod.into(),
        key,
        range_end,
        target_union: Some(TargetUnion::ModRevision(revision)),
    };
    let keys = reads.keys.iter();
    let keys =
        keys.map(|(key, seen)| compare(key.clone(), Bytes::new(), CompareResult::Equal, *seen));
    let ranges = reads.ranges.iter().filter(|keys| !keys.is_empty());
    let ranges = ranges.map(|keys| {
        let (from, to) = keys.on_wire();
        compare(from, to, CompareResult::Less, revision + 1)
    });
    keys.chain(ranges).collect()
}

/// An iterator whose next items of both ends can be looked at.
struct Ends<I: Iterator> {
    items: I,
    first: Option<I::Item>,
    last: Option<I::Item>,
}

impl<I: DoubleEndedIterator> Ends<I> {
    fn new(items: I) -> Self {
        Self {
            items,
            first: None,
            last: None,
        }
    }

    fn first(&mut self) -> &mut Option<I::Item> {
        if self.first.is_none() {
            self.first = self.items.next().or_else(|| self.last.take());
        }
        &mut self.first
    }

    fn last(&mut self) -> &mut Option<I::Item> {
        if self.last.is_none() {
            self.last = self.items.next_back().or_else(|| self.first.take());
        }
        &mut self.last
    }
}

/// The keys of a range as a transaction sees them: see [`Txn::range`].
pub struct TxnEntries {
    found: Ends<Entries>,
    own: Ends<btree_map::IntoIter<Bytes, Option<(Bytes, i64)>>>,
    extent: Extent,
}

impl fmt::Debug for TxnEntries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TxnEntries")
            .field("keys", &self.extent.keys)
            .finish_non_exhaustive()
    }
}

/// Which of two sources has the next key.
enum Next {
    Found,
    Own,
    Both,
}

impl TxnEntries {
    fn step(&mut self, is_back: bool) -> Option<Result<Entry>> {
        let Self {
            found,
            own: written,
            extent,
            ..
        } = self;
        loop {
            let (found, written) = match is_back {
                false => (found.first(), written.first()),
                true => (found.last(), written.last()),
            };
            let next = match (&found, &written) {
                (None, None) => {
                    extent.grow(is_back, None);
                    return None;
                }
                (Some(Err(_)), _) | (Some(_), None) => Next::Found,
                (None, Some(_)) => Next::Own,
                (Some(Ok(entry)), Some((key, _))) => match entry.key.cmp(key) {
                    Ordering::Equal => Next::Both,
                    order if order.is_lt() != is_back => Next::Found,
                    _ => Next::Own,
                },
            };
            if let Next::Found = next {
                let entry = found.take()?;
                if let Ok(entry) = &entry {
                    extent.grow(is_back, Some((&entry.key, entry.changed)));
                }
                return Some(entry);
            }
            if let Next::Both = next {
                *found = None;
            }
            let (key, value) = written.take()?;
            extent.grow(is_back, Some((&key, 0)));
            if let Some(value) = value {
                return Some(Ok(own(&key, &value)));
            }
        }
    }
}

/// How much of a range was read.
struct Extent {
    reads: SharedReads,
    /// Which of the ranges in `reads` were read from the front, and from the back.
    read: [usize; 2],
    keys: Keys,
}

impl Extent {
    /// The transaction depends on all from one end up to this key; without one on the whole range.
    fn grow(&self, is_back: bool, on: Option<(&Bytes, i64)>) {
        let mut reads = locked(&self.reads);
        if let Some((key, changed)) = on.filter(|(_, changed)| *changed > 0) {
            reads.keys.insert(key.clone(), changed);
        }
        let read = &mut reads.ranges[self.read[usize::from(is_back)]];
        *read = match on {
            None => self.keys.clone(),
            Some((key, _)) if is_back => Keys {
                from: key.clone(),
                to: self.keys.to.clone(),
            },
            Some((key, _)) => Keys {
                from: self.keys.from.clone(),
                to: Some([key, &[0][..]].concat().into()),
            },
        };
    }
}

impl Iterator for TxnEntries {
    type Item = Result<Entry>;

    fn next(&mut self) -> Option<Self::Item> {
        self.step(false)
    }
}

impl DoubleEndedIterator for TxnEntries {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.step(true)
    }
}
