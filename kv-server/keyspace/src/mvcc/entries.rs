//! Reads without requests, for programs that hold a store in their own process: the newest version of a key, and a snapshot of
//! all keys as of one revision.
//!
//! The leader deletes a key some time after its deadline. Until then the key is *overdue*, and a snapshot that has a time hides it.

use std::fmt;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;

use super::copies::Copies;
use super::long_values::LongValues;
use super::read::{Fail, View, behind, check_revision, live_bounds, with_value};
use super::walk::{Owned, Walk};
use crate::Error;
use crate::state::codec::{PREFIX, version_value};
use crate::state::live::{self, Live};
use crate::state::opened::Opened;
use crate::state::store::Store;
use crate::state::tables::deadlines::{self, deadline_of_id};
use crate::state::txn_entry::Span;
use flotilla_engine::EngineError;
use flotilla_proto::etcdserverpb::RangeRequest;
use flotilla_proto::mvccpb::KeyValue;

/// A value of this size has a page of its own, which the engine's cache can share with the caller.
const SHARED_BYTES_MIN: u32 = 4 << 10;

/// Returns the milliseconds since 1970.
type Clock<'a> = &'a dyn Fn() -> u64;

impl Store {
    /// The newest version of a key, or `None` when there is no such key.
    ///
    /// # Errors
    /// An internal error when the engine fails.
    pub fn get(&self, key: &[u8]) -> Result<Option<KeyValue>, Error> {
        let copy = || Bytes::copy_from_slice(key);
        let found = self.read_newest(|keys| {
            let record = keys.with_live(key, |at| self.engine().get(at))?;
            match record.map(Live::decode).transpose()? {
                None => Ok(None),
                Some(Live {
                    latest,
                    inline: Some((_, value)),
                }) => Ok(Some(with_value(copy(), latest, value))),
                // Row and value must come from one snapshot, or a compaction could remove the value in between.
                Some(_) => {
                    let (read, blocks) = (&self.engine().snapshot(), None);
                    View { read, keys, blocks }.get(key)
                }
            }
        });
        Ok(found.map_err(Fail::Engine)?)
    }

    /// As [`Store::get_at_time`], for the value alone.
    pub fn value(&self, key: &[u8], clock: Clock<'_>) -> Result<Option<Bytes>, Error> {
        let found = self.read_newest(|keys| {
            let (mut value, mut apart, mut lease) = (None, None, 0);
            let mut copy = |record: &[u8]| {
                if self.has_had_deadlines() {
                    let Ok((latest, _)) = live::numbers(record) else {
                        return;
                    };
                    lease = latest.lease;
                }
                match live::inline_value(record) {
                    Ok(Some(inline)) => value = Some(Bytes::copy_from_slice(inline)),
                    _ => apart = live::numbers(record).ok().map(|(latest, _)| latest),
                }
            };
            let is_found = keys.with_live(key, |at| self.engine().get_with(at, &mut copy))?;
            if self.is_due(lease, clock) {
                return Ok(Some(None));
            }
            if let Some(latest) = apart {
                // If a compaction has removed the version meanwhile, the read is repeated on a snapshot.
                let at = keys.version(key, latest.modified);
                if latest.bytes < SHARED_BYTES_MIN {
                    let copy = &mut |record: &[u8]| {
                        value = version_value(record).map(Bytes::copy_from_slice)
                    };
                    self.engine().get_with(&at, copy)?;
                } else if let Some(record) = self.engine().get_long(&at)? {
                    value = version_value(&record).map(|lent| record.slice_ref(lent));
                }
            }
            Ok::<_, EngineError>(is_found.then_some(value))
        });
        match found.map_err(Fail::Engine)? {
            None => Ok(None),
            Some(None) => Ok(self.get_at_time(key, clock)?.map(|kv| kv.value)),
            Some(value) => Ok(value),
        }
    }

    /// A key as of a revision, or `None` when there was no such key.
    ///
    /// # Errors
    /// A compacted or future revision; an internal error when the engine fails.
    pub fn get_at(&self, key: &[u8], revision: i64) -> Result<Option<KeyValue>, Error> {
        self.snapshot(Some(revision))?.get(key)
    }

    /// All keys as of a revision, or as of the newest. It stays readable for as long as it is held, and keeps the files on disk that
    /// it reads.
    ///
    /// # Errors
    /// A compacted or future revision; an internal error when the engine fails.
    pub fn snapshot(&self, revision: Option<i64>) -> Result<StoreSnapshot, Error> {
        let opened = self.open_counted().map_err(Fail::Engine)?;
        let newest = opened.meta.revision;
        // The first one has no keys.
        let revision = revision.unwrap_or(newest).max(1);
        check_revision(revision, newest, opened.meta.compact)?;
        Ok(StoreSnapshot {
            opened: Arc::new(opened),
            revision,
            now_ms: None,
            may_hide: false,
        })
    }

    /// The newest keys, without those that are overdue. It reads the clock only if a key has had a deadline.
    pub fn snapshot_at_time(&self, clock: Clock<'_>) -> Result<StoreSnapshot, Error> {
        if !self.has_had_deadlines() {
            let snapshot = self.snapshot(None)?;
            // The first key with a deadline may have been written meanwhile.
            if !self.has_had_deadlines() {
                return Ok(snapshot);
            }
        }
        // A time after the snapshot could hide a key whose deadline was extended in between.
        let now_ms = self.read_time(clock());
        let mut snapshot = self.snapshot(None)?;
        let Opened {
            snapshot: read,
            keys,
            ..
        } = &*snapshot.opened;
        // If this row is damaged, each key still has its own deadline.
        snapshot.may_hide = deadlines::read_first(read, *keys).map_or(true, |first| {
            first.is_some_and(|(id, _)| is_due(id, now_ms))
        });
        snapshot.now_ms = Some(now_ms);
        Ok(snapshot)
    }

    /// As [`Store::get`], unless the key is overdue. It reads the clock only if the key has a deadline.
    pub fn get_at_time(&self, key: &[u8], clock: Clock<'_>) -> Result<Option<KeyValue>, Error> {
        match self.get(key)? {
            // Only a snapshot can tell whether the id is that of a lease.
            Some(kv) if self.is_due(kv.lease, clock) => self.snapshot_at_time(clock)?.get(key),
            found => Ok(found),
        }
    }

    /// As [`is_due`], at the time of a read that starts now.
    #[inline]
    fn is_due(&self, id: i64, clock: Clock<'_>) -> bool {
        deadline_of_id(id).is_some_and(|ms| ms <= self.read_time(clock()))
    }
}

/// Whether an id stands for a deadline that has passed, provided that no lease has it.
fn is_due(id: i64, now_ms: u64) -> bool {
    deadline_of_id(id).is_some_and(|ms| ms <= now_ms)
}

/// The keys of a store as of one revision. A clone reads the same.
#[derive(Clone)]
pub struct StoreSnapshot {
    opened: Arc<Opened>,
    revision: i64,
    /// Its time, in milliseconds since 1970.
    now_ms: Option<u64>,
    /// Some key may be overdue.
    may_hide: bool,
}

impl fmt::Debug for StoreSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StoreSnapshot")
            .field("revision", &self.revision)
            .finish_non_exhaustive()
    }
}

impl StoreSnapshot {
    /// The revision that it is of.
    #[must_use]
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// A key, or `None` when there is no such key.
    ///
    /// # Errors
    /// An internal error when the engine fails.
    pub fn get(&self, key: &[u8]) -> Result<Option<KeyValue>, Error> {
        self.unless_overdue(self.get_stored(key)?)
    }

    /// The same keys with the overdue ones, as the conditions of a commit see them.
    pub(crate) fn with_overdue(&self) -> Self {
        Self {
            now_ms: None,
            may_hide: false,
            ..self.clone()
        }
    }

    /// As [`is_due`], at the snapshot's time.
    fn is_due(&self, id: i64) -> bool {
        self.now_ms.is_some_and(|now| is_due(id, now))
    }

    /// Whether it hides the keys that have this lease id.
    fn hides(&self, id: i64) -> Result<bool, Error> {
        if !self.may_hide || !self.is_due(id) {
            return Ok(false);
        }
        let lease = self.opened.snapshot.get(&self.opened.keys.lease(id));
        Ok(lease.map_err(Fail::Engine)?.is_none())
    }

    pub(crate) fn unless_overdue(
        &self,
        found: Option<KeyValue>,
    ) -> Result<Option<KeyValue>, Error> {
        match &found {
            Some(kv) if self.hides(kv.lease)? => Ok(None),
            _ => Ok(found),
        }
    }

    /// Counts the visible keys of a range that has `stored` keys. It reads the overdue rows of the index of deadlines, or the range itself
    /// once that is shorter.
    fn count_visible(&self, from: &[u8], to: Option<&[u8]>, stored: u64) -> Result<u64, Error> {
        let Opened { snapshot, keys, .. } = &*self.opened;
        let first = (self.may_hide && stored > 0).then(|| deadlines::read_first(snapshot, *keys));
        let Some(first) = first.transpose().map_err(Fail::Engine)?.flatten() else {
            return Ok(stored);
        };
        let mut hidden = 0;
        for (passed, row) in (0_u64..).zip(deadlines::from(snapshot, *keys, &first)) {
            let (id, key) = row.map_err(Fail::Engine)?;
            if !self.is_due(id) {
                break;
            }
            if passed == stored {
                let visible = self.range(from, to).with_values(false);
                return visible.map(|kv| kv.map(|_| 1_u64)).sum();
            }
            hidden += u64::from(*from <= *key && to.is_none_or(|to| *key < *to) && self.hides(id)?);
        }
        Ok(stored.saturating_sub(hidden))
    }

    /// As [`Self::get`], also if the key is overdue.
    pub(crate) fn get_stored(&self, key: &[u8]) -> Result<Option<KeyValue>, Error> {
        let view = self.opened.view();
        let found = match self.revision == self.opened.meta.revision {
            true => view.get(key),
            false => view.at(&Bytes::copy_from_slice(key), self.revision),
        };
        Ok(found.map_err(Fail::Engine)?)
    }

    /// Whether there is such a key. It does not read a long value.
    pub fn contains(&self, key: &[u8]) -> Result<bool, Error> {
        if self.old_revision().is_some() || self.may_hide {
            return Ok(self.get(key)?.is_some());
        }
        let Opened { snapshot, keys, .. } = &*self.opened;
        let found = keys.with_live(key, |at| snapshot.get_with(at, &mut |_| ()));
        Ok(found.map_err(Fail::Engine)?)
    }

    /// How many keys there are from `from` on, and before `to` if it is given.
    ///
    /// # Errors
    /// An internal error when the engine fails.
    pub fn count(&self, from: &[u8], to: Option<&[u8]>) -> Result<u64, Error> {
        // In a request these two ends mean something else; no key is below them.
        if matches!(to, Some([] | [0])) {
            return Ok(0);
        }
        let request = RangeRequest {
            key: Bytes::copy_from_slice(from),
            range_end: Bytes::copy_from_slice(to.unwrap_or(&[0])),
            revision: self.revision,
            count_only: true,
            ..RangeRequest::default()
        };
        let newest = self.opened.meta.revision;
        let found = self.opened.view().range(&request, newest);
        let count = found.map_err(Fail::Engine)?.count;
        self.count_visible(from, to, u64::try_from(count).unwrap_or(0))
    }

    /// The keys from `from` on, and before `to` if it is given, in order. They can be taken from both ends, and when this snapshot
    /// is gone.
    #[must_use]
    pub fn range(&self, from: &[u8], to: Option<&[u8]>) -> Entries {
        Entries {
            snapshot: self.clone(),
            from: from.to_vec(),
            to: to.map(<[u8]>::to_vec),
            ends: [None, None],
            is_over: false,
            wants_values: true,
        }
    }

    /// Shows the keys of the same range with their values to `see`, in order, until it breaks.
    pub fn scan(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        mut see: impl FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<(), Error> {
        if self.old_revision().is_some() || self.may_hide {
            for kv in self.range(from, to) {
                let kv = kv?;
                if see(&kv.key, &kv.value).is_break() {
                    break;
                }
            }
            return Ok(());
        }
        let (from, to) = live_bounds(self.opened.keys, from, to);
        let (mut failure, mut long_values) = (None, LongValues::new(self.opened.keys, false));
        let mut cursor = self.opened.snapshot.cursor(&from, &to, false);
        let visited = cursor.visit(&mut |at, record| {
            let key = &at[PREFIX..];
            if let Ok(Some(value)) = live::inline_value(record) {
                return see(key, value).is_continue();
            }
            let mut continues = false;
            let shown = live::numbers(record).and_then(|(latest, _)| {
                let see = &mut |value: &[u8]| continues = see(key, value).is_continue();
                long_values.lend(&*self.opened.snapshot, key, latest, see)
            });
            failure = shown.err();
            continues
        });
        Ok(visited
            .and(failure.map_or(Ok(()), Err))
            .map_err(Fail::Engine)?)
    }

    #[inline(never)]
    fn end(&self, bounds: (&[u8], Option<&[u8]>), is_backward: bool, wants_values: bool) -> End {
        if self.old_revision().is_none() {
            let (from, to) = live_bounds(self.opened.keys, bounds.0, bounds.1);
            let cursor = self.opened.snapshot.cursor(&from, &to, is_backward);
            return End::Newest(Box::new(Copies::new(
                cursor,
                wants_values.then(|| LongValues::new(self.opened.keys, is_backward)),
            )));
        }
        let source = Owned {
            snapshot: Arc::clone(&self.opened.snapshot),
            is_backward,
        };
        let walk = Walk::new(source, self.opened.keys, bounds, self.old_revision());
        End::Old(Box::new(walk), Bytes::new())
    }

    /// None if it is of the newest revision.
    fn old_revision(&self) -> Option<i64> {
        (self.revision < self.opened.meta.revision).then_some(self.revision)
    }
}

enum End {
    Newest(Box<Copies>),
    /// With the key that it has returned last.
    Old(Box<Walk<Owned>>, Bytes),
}

impl End {
    fn last(&self) -> &[u8] {
        match self {
            Self::Newest(copies) => copies.last(),
            Self::Old(_, last) => last,
        }
    }
}

/// The keys of a range as of one revision, in order. It ends with the first error.
pub struct Entries {
    snapshot: StoreSnapshot,
    from: Vec<u8>,
    to: Option<Vec<u8>>,
    /// The walks from the front and from the back, each from its first use.
    ends: [Option<End>; 2],
    is_over: bool,
    wants_values: bool,
}

impl fmt::Debug for Entries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Entries")
            .field("snapshot", &self.snapshot)
            .finish_non_exhaustive()
    }
}

impl Entries {
    /// Without `wants_values`, the values of the newest revision are neither read nor kept in memory. Call it before the first step.
    #[must_use]
    pub fn with_values(self, wants_values: bool) -> Self {
        Self {
            wants_values,
            ..self
        }
    }

    /// The keys that one end has read ahead, if they need no look at the other end or at a deadline. Otherwise use [`Iterator::next`].
    #[inline(always)]
    pub fn copies(&mut self, is_backward: bool) -> Option<&mut Copies> {
        let is_slow = self.is_over | self.snapshot.may_hide;
        match (&mut self.ends, is_backward, is_slow) {
            ([Some(End::Newest(own)), None], false, false)
            | ([None, Some(End::Newest(own))], true, false) => Some(own),
            _ => None,
        }
    }

    /// The snapshot that it reads.
    #[must_use]
    pub fn snapshot(&self) -> &StoreSnapshot {
        &self.snapshot
    }

    /// Moves one end past the rest of a span, which contains the key that this end has just returned.
    pub fn pass(&mut self, span: &Span, is_backward: bool) {
        let [front, back] = std::mem::take(&mut self.ends);
        if is_backward {
            self.to = Some(span.from.to_vec());
            (front.iter()).for_each(|front| self.from = behind(front.last()).into());
        } else {
            self.is_over |= span.to.is_none();
            self.from = span.to.as_deref().unwrap_or_default().to_vec();
            (back.iter()).for_each(|back| self.to = Some(back.last().to_vec()));
        }
        self.is_over |= self.to.as_ref().is_some_and(|to| *to <= self.from);
    }

    fn step(&mut self, is_backward: bool) -> Option<Result<KeyValue, Error>> {
        loop {
            let next = self.step_stored(is_backward)?;
            let next = next.and_then(|kv| self.snapshot.unless_overdue(Some(kv)));
            self.is_over |= next.is_err();
            if let Some(next) = next.transpose() {
                return Some(next);
            }
        }
    }

    #[inline]
    fn step_stored(&mut self, is_backward: bool) -> Option<Result<KeyValue, Error>> {
        if self.is_over {
            return None;
        }
        let own = usize::from(is_backward);
        let walk = match &mut self.ends[own] {
            Some(walk) => walk,
            end => end.insert(self.snapshot.end(
                (&self.from, self.to.as_deref()),
                is_backward,
                self.wants_values,
            )),
        };
        let next = match walk {
            End::Newest(copies) => copies.next(&self.snapshot.opened),
            End::Old(walk, last) => walk
                .next()
                .inspect(|kv| kv.iter().for_each(|kv| last.clone_from(&kv.key))),
        };
        match next {
            Ok(Some(kv))
                if (self.ends[1 - own].as_ref()).is_none_or(|other| kv.key != other.last()) =>
            {
                Some(Ok(kv))
            }
            ended => {
                self.is_over = true;
                ended.err().map(|error| Err(Fail::Engine(error).into()))
            }
        }
    }
}

impl Iterator for Entries {
    type Item = Result<KeyValue, Error>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        self.step(false)
    }
}

impl DoubleEndedIterator for Entries {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        self.step(true)
    }
}
