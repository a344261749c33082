//! Changes as they happen, and as they happened.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flotilla_keyspace::Error as Refusal;
use flotilla_keyspace::mvcc::{Event, EventKind, Store};
use flotilla_keyspace::txn::descriptor_key_of;
use flotilla_keyspace::watch::{Signal, Subscription, Tail, WatchHub};
use flotilla_local::support::testing::{Bug, is_on};

use crate::entry::{Change, Changes};
use crate::handle::{Handle, name_of};
use crate::keys::{KeyRange, Keys};
use crate::plain::map_around;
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
/// That needs [`Options::history`](crate::Options::history). A very large write arrives in several [`Changes`].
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
    filter: Filter,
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
            .field("keys", &self.filter.keys)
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
        self.start_watch(Filter::new(self, keys), None)
    }

    /// Changes from a revision on, those that have happened first. These need [`Options::history`](crate::Options::history).
    ///
    /// ```
    /// let db = flotilla::Db::options().history(flotilla::Keep::Bytes(1 << 20)).open_temporary()?;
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
        self.start_watch(Filter::new(self, keys), Some(revision))
    }

    fn start_watch(&self, filter: Filter, revision: Option<i64>) -> Result<Watch> {
        let hub = Arc::clone(self.hub());
        // From here on, commands and compactions leave history for the watch. So the revision is read afterwards.
        let signal = hub.subscribe();
        if self.keeps_no_history() {
            self.keyspace_parts().driver().await_forgetting()?;
        }
        self.fresh()?;
        let revision = revision.unwrap_or_else(|| self.store().revision() + 1);
        Ok(Watch {
            member: self.keyspace_parts().source.member,
            store: Arc::clone(self.store()),
            signal,
            hub,
            filter,
            next: revision.max(1),
            skip: 0,
            pending: VecDeque::new(),
            barrier: SyncBarrier::new(&self.shared().log),
            is_over: false,
        })
    }

    /// All changes since a revision, until now. It needs [`Options::history`](crate::Options::history).
    ///
    /// ```
    /// let db = flotilla::Db::options().history(flotilla::Keep::All).open_temporary()?;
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
            filter: Filter::new(self, keys),
            next: from.max(1),
            skip: 0,
            last,
            pending: VecDeque::new(),
            refused,
            shared: Arc::clone(self.shared()),
        }
    }
}

/// Selects the changes of a range.
struct Filter {
    keys: Keys,
    /// The map whose rows these are, as the program will decode them.
    map: Option<Arc<Handle>>,
    /// The last descriptor key and revision that it has looked up, and whether they were those of a map.
    last: (Vec<u8>, i64, bool),
}

impl Filter {
    fn new(db: &Db, keys: impl KeyRange) -> Self {
        let (declared, keys) = (keys.declared().filter(|_| !db.is_raw()), keys.keys());
        let map = declared.zip(descriptor_key_of(&keys.from));
        let map = map.map(|((types, layout), key)| Handle::new(0, &name_of(key), types, layout));
        Self {
            map,
            keys: keys.with_maps_if(db.is_raw()),
            last: Default::default(),
        }
    }

    fn wants(&mut self, store: &Store, key: &[u8], revision: i64) -> Result<bool> {
        let descriptor = descriptor_key_of(key).filter(|_| !self.keys.reaches_maps);
        let Some(descriptor) = descriptor.filter(|_| self.keys.contains(key)) else {
            return Ok(self.keys.contains(key));
        };
        if (descriptor, revision) != (&self.last.0[..], self.last.1) {
            // Without the history, the key counts as a map's, since the library writes no others there.
            let was_map = |at| match store.get_at(descriptor, at) {
                Err(Refusal::Compacted) if at == revision => Ok(true),
                Err(Refusal::Compacted) => may_delete(store, descriptor, revision),
                found => map_around(key, |_| found).map(|map| map.is_some()),
            };
            // The write may have created or dropped the map.
            let is_map = was_map(revision)? || was_map(revision - 1)?;
            self.last = (descriptor.to_vec(), revision, is_map);
        }
        Ok(!self.last.2)
    }

    /// The wanted changes of a revision, if there are any.
    fn select(
        &mut self,
        store: &Store,
        revision: i64,
        events: &[Event],
    ) -> Result<Option<Changes>> {
        let mut changes = Vec::new();
        for event in events {
            if self.wants(store, &event.kv.key, revision)? {
                changes.push(match event.kind {
                    EventKind::Put => Change::Put(event.kv.clone().into()),
                    EventKind::Delete => Change::Delete(event.kv.key.clone()),
                });
            }
        }
        if changes.is_empty() {
            return Ok(None);
        }
        self.check_types(store, revision)?;
        Ok(Some(Changes { revision, changes }))
    }

    /// Fails if the map had other types at this revision.
    fn check_types(&self, store: &Store, revision: i64) -> Result<()> {
        let Some(map) = &self.map else {
            return Ok(());
        };
        let stored = match store.get_at(&map.key, revision) {
            Err(Refusal::Compacted) => store.get(&map.key),
            stored => stored,
        };
        let checked = map.is_stored_as(stored?.map(Into::into).as_ref());
        checked.map(drop).map_err(|error| {
            let text = format!(
                "at revision {revision}, {error}; a watch through `Db::raw` checks no types"
            );
            error.saying(&text)
        })
    }
}

/// Whether a revision has deleted a key, or has been compacted.
fn may_delete(store: &Store, key: &[u8], revision: i64) -> Result<bool> {
    let (limits, mut skip) = ((CHUNK_BYTES, CHUNK_BYTES), 0);
    loop {
        let read = match store.excerpt((revision, skip), limits, &mut |it| it == key) {
            Err(Refusal::Compacted) => return Ok(true),
            read => read?,
        };
        let is_deleted = (read.history.revisions.iter())
            .filter(|one| one.revision == revision)
            .flat_map(|one| one.events.iter())
            .any(|event| matches!(event.kind, EventKind::Delete) && event.kv.key == key);
        if is_deleted || read.rest == 0 {
            return Ok(is_deleted);
        }
        skip = read.rest;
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
                        let changes =
                            (self.filter).select(&self.store, logged.revision(), logged.events());
                        match changes {
                            Ok(changes) => self.pending.extend(changes),
                            // The earlier changes come first. The next read meets the error again.
                            Err(_) if !self.pending.is_empty() => break,
                            Err(error) => {
                                self.is_over = true;
                                return Err(error);
                            }
                        }
                        self.next = logged.revision() + 1;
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
        let read = read(&self.store, &mut self.filter, (self.next, self.skip));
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

    /// Whether the write of the last [`Changes`] continues in the next one.
    ///
    /// ```
    /// let db = flotilla::Db::in_memory()?;
    /// let mut watch = db.watch(..)?;
    /// db.put("a", "1")?;
    /// watch.next().expect("the database is open")?;
    /// assert!(!watch.is_partial());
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
    filter: Filter,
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
            let mut read = || read(&self.store, &mut self.filter, (self.next, self.skip));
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
fn read(store: &Store, filter: &mut Filter, from: Position) -> Result<(Vec<Changes>, Position)> {
    let (mut found, mut next) = read_step(store, filter, from)?;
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
        (found, next) = read_step(store, filter, next)?;
    }
    changes.shrink_to_fit();
    // A program that resumes after the revision of an unfinished part must get the rest.
    let revision = from.0 - i64::from(next.1 > 0);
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

fn read_step(
    store: &Store,
    filter: &mut Filter,
    from: Position,
) -> Result<(Vec<Changes>, Position)> {
    let limits = (CHUNK_BYTES, PART_BYTES / PART_STEPS);
    // `select` reports an error of the filter.
    let wanted = &mut |key: &Bytes| filter.wants(store, key, from.0).unwrap_or(true);
    let read = store.excerpt(from, limits, wanted)?;
    let mut found = Vec::new();
    for one in &read.history.revisions {
        match filter.select(store, one.revision, &one.events) {
            Err(_) if !found.is_empty() => return Ok((found, (one.revision, 0))),
            changes => found.extend(changes?),
        }
    }
    Ok((found, (read.history.next, read.rest)))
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
