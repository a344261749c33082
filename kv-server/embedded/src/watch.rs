//! Changes as they happen, and as they happened.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flotilla_keyspace::mvcc::Store;
use flotilla_keyspace::watch::{Signal, Subscription, Tail, WatchHub};
use flotilla_node::testing::{Bug, is_on};

use crate::entry::{Change, Changes};
use crate::keys::{KeyRange, Keys};
use crate::shared::Shared;
use crate::sync::SyncBarrier;
use crate::wait::{block_on, block_within};
use crate::{Db, Result};

/// The most that is taken from memory, or read from disk, at a time.
const CHUNK_BYTES: usize = 256 << 10;
const CHUNK_REVISIONS: usize = 1_000;
/// The memory for one part of a large write.
const PART_BYTES: usize = 8 << 20;
/// It is read in this many steps, which bounds the temporary copies.
const PART_STEPS: usize = 8;
/// glibc maps an allocation of this size instead of growing its heap, and unmaps it when it is freed. Only written pages take memory.
const MAPPED_BYTES: usize = 33 << 20;

/// Changes of keys as they happen, each once and in order: an iterator that waits for the next one, and ends when the database is
/// closed, or has failed.
///
/// One that is slow holds nobody up: what has left memory meanwhile is read from the history on disk. After an error it ends.
/// Nothing is kept of a watch: store the last revision that you handled, and go on with [`Db::watch_from`] and the one after it.
/// A very large write arrives in several [`Changes`].
///
/// ```
/// # let dir = tempfile::tempdir().unwrap();
/// let db = flotilla::Db::open(dir.path())?;
/// let mut changes = db.watch(flotilla::prefix("todo/"))?;
/// db.put("todo/1", "sail")?;
/// let change = changes.next().expect("the database is open")?;
/// assert_eq!(change.changes[0].key(), "todo/1");
/// # Ok::<(), flotilla::Error>(())
/// ```
pub struct Watch {
    store: Arc<Store>,
    /// The id of this member, for the CORRUPT alarm.
    member: u64,
    hub: Arc<WatchHub>,
    signal: Subscription<Signal>,
    keys: Keys,
    next: i64,
    /// The changes of that revision that were read already.
    skip: u32,
    pending: VecDeque<Changes>,
    barrier: SyncBarrier,
    is_over: bool,
}

impl fmt::Debug for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watch")
            .field("keys", &self.keys)
            .field("next", &self.next)
            .finish_non_exhaustive()
    }
}

impl Db {
    /// Changes from now on.
    ///
    /// ```
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let db = flotilla::Db::open(dir.path())?;
    /// let mut watch = db.watch(flotilla::prefix("todo/"))?;
    /// let revision = db.put("todo/1", "sail")?;
    /// assert_eq!(watch.next().expect("the database is open")?.revision, revision);
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// When the database is closed.
    pub fn watch(&self, keys: impl KeyRange) -> Result<Watch> {
        self.watch_from(keys, self.store().revision() + 1)
    }

    /// Changes from a revision on, those that have happened first.
    ///
    /// ```
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let db = flotilla::Db::open(dir.path())?;
    /// let handled = db.put("a", "1")?;
    /// db.put("b", "2")?;
    /// let next = db.watch_from(.., handled + 1)?.next().expect("the database is open")?;
    /// assert_eq!(next.changes[0].key(), "b");
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// When the database is closed. That the history of the revision was removed is the first item of the watch.
    pub fn watch_from(&self, keys: impl KeyRange, revision: i64) -> Result<Watch> {
        self.fresh()?;
        let hub = Arc::clone(self.hub());
        Ok(Watch {
            member: self.keyspace_parts().source.member,
            store: Arc::clone(self.store()),
            signal: hub.subscribe(),
            hub,
            keys: keys.keys(),
            next: revision.max(1),
            skip: 0,
            pending: VecDeque::new(),
            barrier: SyncBarrier::new(&self.shared().log),
            is_over: false,
        })
    }

    /// All changes since a revision, until now.
    ///
    /// ```
    /// # let dir = tempfile::tempdir().unwrap();
    /// let db = flotilla::Db::open(dir.path())?;
    /// let first = db.put("a", "1")?;
    /// db.delete("a")?;
    /// assert_eq!(db.history(.., first).count(), 2);
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    pub fn history(&self, keys: impl KeyRange, from: i64) -> History {
        let (fresh, last) = (self.fresh(), self.store().revision());
        let refused = match is_on(Bug::HistoryBeforeSync) {
            true => fresh.err(),
            false => fresh.and_then(|()| self.sync()).err(),
        };
        History {
            store: Arc::clone(self.store()),
            keys: keys.keys(),
            next: from.max(1),
            skip: 0,
            last,
            pending: VecDeque::new(),
            refused,
            shared: Arc::clone(self.shared()),
        }
    }
}

enum Look {
    Found,
    Nothing,
    Over,
}

impl Watch {
    /// Reads the next changes, if there are some. What is published after this is seen by the signal.
    fn look(&mut self) -> Result<Look> {
        if !self.is_over && self.store.is_corrupt(self.member) {
            self.is_over = true;
            self.pending.clear();
            return Err(flotilla_keyspace::Error::Corrupt.into());
        }
        loop {
            if !self.pending.is_empty() {
                return Ok(Look::Found);
            }
            if self.is_over {
                return Ok(Look::Over);
            }
            let is_closed = self.signal.look().closed;
            match self.hub.read(self.next, CHUNK_BYTES, CHUNK_REVISIONS) {
                Tail::Nothing | Tail::History if is_closed => self.is_over = true,
                Tail::Nothing => return Ok(Look::Nothing),
                Tail::Ring(revisions) => {
                    for logged in revisions {
                        self.next = logged.revision() + 1;
                        let changes =
                            Changes::among(&self.keys, logged.revision(), logged.events());
                        self.pending.extend(changes);
                    }
                }
                Tail::History => self.read_history()?,
            }
            self.barrier.raise();
        }
    }

    fn read_history(&mut self) -> Result<()> {
        // Revisions that the hub has not published yet come from there.
        let newest = self.hub.newest();
        let read = read(&self.store, &self.keys, (self.next, self.skip));
        let (found, (next, skip)) = read.inspect_err(|_| self.is_over = true)?;
        self.skip = skip;
        let found = found.into_iter();
        self.pending
            .extend(found.take_while(|changes| changes.revision <= newest));
        // Revisions without a change have no record: the first one, and those that a restore has left out.
        self.next = next.min(newest + 1).max(self.next);
        Ok(())
    }

    /// The next changes, in async code of any runtime. None when the database is closed. Can be dropped, and called again.
    pub async fn changed(&mut self) -> Option<Result<Changes>> {
        loop {
            match self.look() {
                Ok(Look::Found) => {
                    if let Err(error) = self.barrier.pass().await {
                        self.is_over = true;
                        self.pending.clear();
                        return Some(Err(error));
                    }
                    return self.pending.pop_front().map(Ok);
                }
                Ok(Look::Over) => return None,
                Err(error) => return Some(Err(error)),
                Ok(Look::Nothing) => {
                    self.signal.changed().await;
                }
            }
        }
    }

    /// Whether the write of the last [`Changes`] continues in the next one. Record a revision as handled only once it does not.
    ///
    /// ```
    /// let db = flotilla::Db::in_memory()?;
    /// let mut watch = db.watch(..)?;
    /// db.put("a", "1")?;
    /// let changes = watch.next().expect("the database is open")?;
    /// let handled = changes.revision - i64::from(watch.is_partial());
    /// assert_eq!(handled, changes.revision);
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    #[must_use]
    pub fn is_partial(&self) -> bool {
        self.skip > 0 && self.pending.is_empty()
    }

    /// The next changes, waited for at most so long. None when there were none, and when the database is closed.
    pub fn next_within(&mut self, at_most: Duration) -> Option<Result<Changes>> {
        block_within(self.changed(), at_most).flatten()
    }
}

impl Iterator for Watch {
    type Item = Result<Changes>;

    fn next(&mut self) -> Option<Self::Item> {
        block_on(self.changed())
    }
}

/// Changes of the past, revision by revision.
pub struct History {
    store: Arc<Store>,
    keys: Keys,
    next: i64,
    /// The changes of that revision that were read already.
    skip: u32,
    last: i64,
    pending: VecDeque<Changes>,
    refused: Option<crate::Error>,
    /// The last to go.
    shared: Arc<Shared>,
}

impl fmt::Debug for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("History")
            .field("next", &self.next)
            .field("last", &self.last)
            .finish_non_exhaustive()
    }
}

impl History {
    /// As [`Watch::is_partial`].
    #[must_use]
    pub fn is_partial(&self) -> bool {
        self.skip > 0 && self.pending.is_empty()
    }
}

impl Iterator for History {
    type Item = Result<Changes>;

    fn next(&mut self) -> Option<Self::Item> {
        if let Some(error) = self.refused.take() {
            self.last = 0;
            return Some(Err(error));
        }
        while self.pending.is_empty() && self.next <= self.last {
            let read = || read(&self.store, &self.keys, (self.next, self.skip));
            match self.shared.check().and_then(|()| read()) {
                Ok((found, next)) => {
                    (self.next, self.skip) = next;
                    let found = found.into_iter();
                    self.pending
                        .extend(found.take_while(|changes| changes.revision <= self.last));
                }
                Err(error) => {
                    self.last = 0;
                    return Some(Err(error));
                }
            }
        }
        self.pending.pop_front().map(Ok)
    }
}

/// A revision, and the number of its changes that were read already.
type Position = (i64, u32);

/// Reads some revisions, or a part of a large write. Returns their changes, and the position behind them.
fn read(store: &Store, keys: &Keys, from: Position) -> Result<(Vec<Changes>, Position)> {
    let (mut found, mut next) = read_step(store, keys, from)?;
    if next.1 == 0 {
        return Ok((found, next));
    }
    // On the heap, the vectors of successive pieces leave holes that add up to several times their size.
    let mut changes = Vec::with_capacity(MAPPED_BYTES / size_of::<Change>());
    // The puts of one command arrive together. They come first in its revision.
    let (mut steps, mut splits_puts) = (0, (from.1 > 0).then_some(true));
    loop {
        let start = changes.len();
        changes.extend(found.drain(..).flat_map(|part| part.changes));
        share_buffer(&mut changes[start..]);
        steps += 1;
        let ends_in_put = matches!(changes.last(), Some(Change::Put(_)));
        if next.1 > 0 && steps >= PART_STEPS && ends_in_put && splits_puts.is_none() {
            splits_puts = Some(store.exceeds_command(from.0)?);
        }
        if next.1 == 0 || (steps >= PART_STEPS && (!ends_in_put || splits_puts == Some(true))) {
            break;
        }
        (found, next) = read_step(store, keys, next)?;
    }
    changes.shrink_to_fit();
    let revision = from.0;
    Ok((vec![Changes { revision, changes }], next))
}

/// Moves the keys and the short values into one allocation. Two for each change would take more memory than the changes.
fn share_buffer(changes: &mut [Change]) {
    let parts = changes.iter_mut().flat_map(|change| match change {
        Change::Put(entry) => [Some(&mut entry.key), Some(&mut entry.value)],
        Change::Delete(key) => [Some(key), None],
    });
    let parts: Vec<_> = parts
        .flatten()
        .filter(|part| part.len() < 1 << 10)
        .collect();
    let mut buffer = Bytes::from(
        parts
            .iter()
            .map(|part| &part[..])
            .collect::<Vec<_>>()
            .concat(),
    );
    for part in parts {
        *part = buffer.split_to(part.len());
    }
}

fn read_step(store: &Store, keys: &Keys, from: Position) -> Result<(Vec<Changes>, Position)> {
    let limits = (CHUNK_BYTES, PART_BYTES / PART_STEPS);
    let read = store.excerpt(from, limits, &mut |key| keys.contains(key))?;
    let revisions = read.history.revisions.iter();
    let found = revisions.filter_map(|one| Changes::among(keys, one.revision, &one.events));
    Ok((found.collect(), (read.history.next, read.rest)))
}

#[cfg(feature = "stream")]
mod stream {
    use std::future::Future;
    use std::pin::{Pin, pin};
    use std::task::{Context, Poll};

    use futures_core::Stream;

    use super::{Changes, Result, Watch};

    struct Streamed(Watch);

    impl Stream for Streamed {
        type Item = Result<Changes>;

        fn poll_next(
            mut self: Pin<&mut Self>,
            context: &mut Context<'_>,
        ) -> Poll<Option<Self::Item>> {
            // The subscription waits for a change, not this future.
            pin!(self.0.changed()).poll(context)
        }
    }

    impl Watch {
        /// The same changes as a stream.
        ///
        /// ```
        /// # let dir = tempfile::tempdir().unwrap();
        /// use futures_lite::{StreamExt, future};
        /// let db = flotilla::Db::open(dir.path())?;
        /// let mut changes = db.watch(..)?.into_stream();
        /// let revision = db.put("a", "1")?;
        /// let next = future::block_on(changes.next()).expect("the database is open")?;
        /// assert_eq!(next.revision, revision);
        /// # Ok::<(), flotilla::Error>(())
        /// ```
        pub fn into_stream(self) -> impl Stream<Item = Result<Changes>> + Send + Unpin {
            Streamed(self)
        }
    }
}
