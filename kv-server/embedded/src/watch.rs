//! Changes as they happen, and as they happened.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use flotilla_keyspace::mvcc::{Excerpt, RevisionEvents, Store};
use flotilla_keyspace::watch::{Signal, Subscription, Tail, WatchHub};
use flotilla_node::testing::{Bug, is_on};

use crate::entry::Changes;
use crate::keys::{KeyRange, Keys};
use crate::shared::Shared;
use crate::sync::SyncBarrier;
use crate::wait::{block_on, block_within};
use crate::{Db, Result};

/// The most that is taken from memory, or read from disk, at a time.
const CHUNK_BYTES: usize = 256 << 10;
const CHUNK_REVISIONS: usize = 1_000;
/// The memory for the deletions in one [`Changes`].
const DELETED_BYTES: usize = 8 << 20;

/// Changes of keys as they happen, each once and in order: an iterator that waits for the next one, and ends when the database is
/// closed, or has failed.
///
/// One that is slow holds nobody up: what has left memory meanwhile is read from the history on disk. After an error it ends.
/// Nothing is kept of a watch: store the last revision that you handled, and go on with [`Db::watch_from`] and the one after it.
/// A very large deletion arrives in several [`Changes`].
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
        let read = excerpt(&self.store, &self.keys, (self.next, self.skip));
        let read = read.inspect_err(|_| self.is_over = true)?;
        self.skip = read.rest;
        let read = read.history;
        for events in &read.revisions {
            if events.revision > newest {
                break;
            }
            self.pending.extend(of(&self.keys, events));
        }
        // Revisions without a change have no record: the first one, and those that a restore has left out.
        self.next = read.next.min(newest + 1).max(self.next);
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

impl Iterator for History {
    type Item = Result<Changes>;

    fn next(&mut self) -> Option<Self::Item> {
        if let Some(error) = self.refused.take() {
            self.last = 0;
            return Some(Err(error));
        }
        while self.pending.is_empty() && self.next <= self.last {
            let read = || excerpt(&self.store, &self.keys, (self.next, self.skip));
            match self.shared.check().and_then(|()| read()) {
                Ok(Excerpt {
                    history: read,
                    rest,
                    ..
                }) => {
                    self.skip = rest;
                    let wanted = read.revisions.iter();
                    let wanted = wanted.take_while(|events| events.revision <= self.last);
                    let found = wanted.filter_map(|events| of(&self.keys, events));
                    self.pending.extend(found);
                    self.next = read.next;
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

fn excerpt(store: &Store, keys: &Keys, from: (i64, u32)) -> Result<Excerpt> {
    Ok(
        store.excerpt(from, (CHUNK_BYTES, DELETED_BYTES), &mut |key| {
            keys.contains(key)
        })?,
    )
}

fn of(keys: &Keys, events: &RevisionEvents) -> Option<Changes> {
    Changes::among(keys, events.revision, &events.events)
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
