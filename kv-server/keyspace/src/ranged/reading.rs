//! Reads the versions of a range as of just before a timestamp.

mod overlay;
mod sorted;

use std::ops::{Bound, ControlFlow};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use multiraft::ranged::{Span, Timestamp, Version};
use raft_log::Index;
use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::codec;
use super::deletions::Deletions;
use super::expiring::has_expired;
use super::gaps::Gaps;
use super::home::Rows;
use super::versions::Live;
use crate::mvcc::read::{Pairs, Read as _};
use crate::state::codec::{
    Keys, PREFIX, RANGE_LIVE, RANGE_PAST, RANGE_WRITTEN, are_of_one_key, damaged, read_numbered,
};
use flotilla_engine::{EngineError, Snapshot};

pub(super) use overlay::Overlay;
pub use sorted::SortedReader;

/// Versions of one key that a search passes one by one before it seeks the next key.
const PASSED_MAX: usize = 8;

/// Receives the key, the timestamp and the value of a version. It returns false to stop the scan.
type See<'a> = dyn FnMut(&[u8], Timestamp, &[u8]) -> bool + 'a;

pub(super) struct Reading<'a> {
    pub(super) snapshot: &'a Arc<dyn Snapshot>,
    pub(super) keys: Keys,
    /// None if the snapshot has no version at or after the timestamp.
    pub(super) deletions: Option<&'a Mutex<Deletions>>,
    pub(super) gaps: &'a Mutex<Gaps>,
    /// The applied index of the snapshot.
    pub(super) applied: Index,
    pub(super) at: Timestamp,
    /// None if the range has no uploads.
    pub(super) overlay: Option<&'a Overlay>,
}

/// The share of one version in a digest.
#[must_use]
pub fn version_hash(key: &[u8], at: Timestamp) -> u128 {
    xxh3_128_with_seed(key, at.0)
}

fn version<B: AsRef<[u8]>>(key: B, at: Timestamp, value: B) -> Version<B> {
    let hash = version_hash(key.as_ref(), at);
    Version { key, value, hash }
}

impl<'a> Reading<'a> {
    fn deletions(&self) -> Option<MutexGuard<'_, Deletions>> {
        let deletions = self.deletions?.lock();
        Some(deletions.unwrap_or_else(PoisonError::into_inner))
    }

    fn gaps(&self) -> MutexGuard<'_, Gaps> {
        self.gaps.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn live(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        (self.keys).with_key(RANGE_LIVE, key, |row| self.snapshot.as_ref().get(row))
    }

    /// Whether a key has a version at exactly the timestamp.
    pub(super) fn has(&self, key: &[u8]) -> Result<bool, EngineError> {
        if self
            .overlay
            .is_some_and(|overlay| overlay.uploads.has(key, self.at))
        {
            return Ok(true);
        }
        let live = self.live(key)?;
        let newest = live.as_deref().map(Live::decode).transpose()?;
        if let Some(newest) = newest.filter(|newest| newest.at <= self.at) {
            return Ok(newest.at == self.at);
        }
        let row = codec::version(self.keys, key, self.at);
        self.snapshot.get_with(&row, &mut |_| ())
    }

    /// The version of a key at exactly the timestamp, if there is one. A deletion has no value.
    pub(super) fn exact(&self, key: &[u8]) -> Result<Option<Option<Bytes>>, EngineError> {
        if let Some((_, value)) = self.uploaded(key, self.at..self.at.plus(1))? {
            return Ok(Some(value));
        }
        if let Some(record) = self.live(key)?
            && let Live {
                at,
                value: Some(value),
            } = Live::decode(&record)?
            && at <= self.at
        {
            return Ok((at == self.at).then(|| Some(record.slice_ref(value))));
        }
        let Some(record) = self
            .snapshot
            .get(&codec::version(self.keys, key, self.at))?
        else {
            return Ok(None);
        };
        let value = codec::decode_value(&record)?;
        Ok(Some(value.map(|value| record.slice_ref(value))))
    }

    /// Visits the key and timestamp of each version above the floor, and of some older ones, in key order.
    pub(super) fn written(
        &self,
        span: &Span,
        see: &mut dyn FnMut(&[u8], Timestamp) -> ControlFlow<()>,
    ) -> Result<(), EngineError> {
        let (home, bounds) = (self.keys, span);
        let (from, to) = Rows { home, bounds }.of(RANGE_WRITTEN);
        self.snapshot.visit(&from, &to, &mut |row, _| {
            let (key, at) = read_numbered(row)?;
            Ok(see(&key, Timestamp(at)))
        })
    }

    pub(super) fn get(&self, key: &Bytes) -> Result<Option<Version>, EngineError> {
        Ok(self
            .find(key)?
            .map(|(at, value)| version(key.clone(), at, value)))
    }

    #[inline]
    fn find(&self, key: &[u8]) -> Result<Option<(Timestamp, Bytes)>, EngineError> {
        let found = match self.live(key)? {
            Some(record) => match Live::decode(&record)? {
                Live {
                    at,
                    value: Some(value),
                } if at < self.at => Some((at, record.slice_ref(value))),
                live => self.behind(key, live)?,
            },
            None => self.deleted_version(key)?,
        };
        match self.overlay {
            Some(_) => self.get_overlaid(key, found),
            None => Ok(found),
        }
    }

    /// The version of a key that has no live row.
    fn deleted_version(&self, key: &[u8]) -> Result<Option<(Timestamp, Bytes)>, EngineError> {
        let may_exist = (self.deletions()).is_some_and(|all| all.may_have(key, self.at));
        if may_exist { self.past(key) } else { Ok(None) }
    }

    /// Shows the version of a key with this live row, if it has one. False if `see` has stopped the scan.
    #[inline(always)]
    fn show(
        &self,
        key: &[u8],
        record: &[u8],
        see: &mut impl FnMut(&[u8], Timestamp, &[u8]) -> bool,
    ) -> Result<bool, EngineError> {
        match Live::inline_version(record) {
            Some((at, value)) if at < self.at => Ok(see(key, at, value)),
            _ => self.show_behind(key, record, see),
        }
    }

    #[inline(never)]
    fn show_behind(
        &self,
        key: &[u8],
        record: &[u8],
        see: &mut See<'_>,
    ) -> Result<bool, EngineError> {
        let live = Live::decode(record)?;
        Ok((self.behind(key, live)?).is_none_or(|(at, value)| see(key, at, &value)))
    }

    /// The version of a key whose live row is too new, or has its value apart.
    fn behind(
        &self,
        key: &[u8],
        live: Live<'_>,
    ) -> Result<Option<(Timestamp, Bytes)>, EngineError> {
        if live.at >= self.at {
            return self.past(key);
        }
        let missing = || damaged("a live key of a range has no value");
        let record = self
            .snapshot
            .get(&codec::version(self.keys, key, live.at))?;
        let record = record.ok_or_else(missing)?;
        let value = codec::decode_value(&record)?.ok_or_else(missing)?;
        Ok(Some((live.at, record.slice_ref(value))))
    }

    /// The version of a key in the table of the past; none for a deletion.
    fn past(&self, key: &[u8]) -> Result<Option<(Timestamp, Bytes)>, EngineError> {
        let from = codec::version_below(self.keys, key, self.at);
        let to = codec::version_end(self.keys, key);
        let Some((row, record)) = self.snapshot.scan(&from, &to).next().transpose()? else {
            return Ok(None);
        };
        if has_expired(&record, self.at.before()) {
            return Ok(None);
        }
        let (_, at) = codec::read_version(&row)?;
        Ok(codec::decode_value(&record)?.map(|value| (at, record.slice_ref(value))))
    }

    pub(super) fn scan(
        &self,
        span: &Span,
        is_backward: bool,
        see: &mut dyn FnMut(Version<&[u8]>) -> bool,
    ) -> Result<(), EngineError> {
        self.visit(span, is_backward, &mut |key, at, value| {
            see(version(key, at, value))
        })
    }

    #[inline]
    fn visit(
        &self,
        span: &Span,
        is_backward: bool,
        see: &mut impl FnMut(&[u8], Timestamp, &[u8]) -> bool,
    ) -> Result<(), EngineError> {
        match self.overlay.is_some() && self.meets_upload(&span.start, &span.end) {
            true => self.visit_overlaid(span, is_backward, see),
            false => self.visit_stored(span, is_backward, see),
        }
    }

    fn visit_stored(
        &self,
        span: &Span,
        is_backward: bool,
        see: &mut impl FnMut(&[u8], Timestamp, &[u8]) -> bool,
    ) -> Result<(), EngineError> {
        let (home, bounds) = (self.keys, span);
        let (from, to) = Rows { home, bounds }.of(RANGE_LIVE);
        if from >= to {
            return Ok(());
        }
        let mut deleted = self.deleted(span, is_backward)?;
        let mut show = |key: &[u8], record: &[u8]| {
            if deleted.next.is_some() && !deleted.show_before(self, Some(key), see)? {
                return Ok(false);
            }
            self.show(key, record, see)
        };
        let mut failure = None;
        let start = self.gaps().skip(&from, self.applied);
        let mut is_in_gap = !is_backward;
        let mut visit = |row: &[u8], record: &[u8]| {
            if is_in_gap {
                is_in_gap = false;
                self.gaps().found(&from, row, self.applied);
            }
            let goes_on = show(&row[PREFIX..], record);
            goes_on.map_err(|error| failure = Some(error)) == Ok(true)
        };
        let is_stopped =
            start < to && (self.snapshot.cursor(&start, &to, is_backward)).visit(&mut visit)?;
        if is_in_gap {
            self.gaps().found(&from, &to, self.applied);
        }
        if !is_stopped {
            deleted.show_before(self, None, see)?;
        }
        failure.map_or(Ok(()), Err)
    }

    fn rows(&self, from: &[u8], to: &[u8], is_backward: bool) -> Pairs<'a> {
        if !is_backward || from >= to {
            return self.snapshot.scan(from, to);
        }
        let (from, to) = (Bound::Included(from), Bound::Excluded(to));
        Box::new(self.snapshot.as_ref().range(from, to).rev())
    }

    /// The sorted keys of an interval that may have been deleted since the timestamp. None if they are not known.
    fn recently_deleted(&self, span: &Span) -> Option<Vec<Bytes>> {
        (self.deletions()).map_or(Some(Vec::new()), |all| all.within(span, self.at))
    }

    fn deleted(&self, span: &Span, is_backward: bool) -> Result<Deleted<'_>, EngineError> {
        let source = match self.recently_deleted(span) {
            Some(mut keys) => {
                if !is_backward {
                    keys.reverse();
                }
                Source::Recent(keys)
            }
            None => {
                let (home, bounds) = (self.keys, span);
                let (from, to) = Rows { home, bounds }.of(RANGE_PAST);
                let (rows, last) = (self.rows(&from, &to, is_backward), Bytes::new());
                let bound = if is_backward { from } else { to };
                Source::Past { rows, last, bound }
            }
        };
        let mut deleted = Deleted {
            source,
            is_backward,
            next: None,
        };
        deleted.advance(self)?;
        Ok(deleted)
    }
}

/// The keys of a scan that may have lost their live row since its timestamp, in the scan's order.
struct Deleted<'a> {
    source: Source<'a>,
    is_backward: bool,
    /// The next key, and whether it may have been deleted since.
    next: Option<(Bytes, bool)>,
}

enum Source<'a> {
    /// The last key is first.
    Recent(Vec<Bytes>),
    /// Every key of the table of the past, so that the search never runs far ahead of the scan.
    Past {
        rows: Pairs<'a>,
        last: Bytes,
        /// Where the search ends.
        bound: Bytes,
    },
}

impl<'a> Deleted<'a> {
    fn advance(&mut self, reading: &Reading<'a>) -> Result<(), EngineError> {
        let (rows, last, bound) = match &mut self.source {
            Source::Recent(keys) => {
                self.next = keys.pop().map(|key| (key, true));
                return Ok(());
            }
            Source::Past { rows, last, bound } => (rows, last, bound),
        };
        self.next = None;
        let mut passed = 0;
        while let Some((row, record)) = rows.next().transpose()? {
            let (key, at) = codec::read_version(&row)?;
            if !are_of_one_key(&row, last) {
                // A backward search meets the oldest version of a key first, which says nothing about the newest.
                let is_deleted =
                    self.is_backward || at >= reading.at && codec::decode_value(&record)?.is_none();
                self.next = Some((Bytes::copy_from_slice(&key), is_deleted));
                *last = row.clone();
                break;
            }
            passed += 1;
            if passed == PASSED_MAX {
                *rows = match self.is_backward {
                    true => reading.rows(
                        bound,
                        &codec::version(reading.keys, &key, Timestamp::MAX),
                        true,
                    ),
                    false => reading.rows(&codec::version_end(reading.keys, &key), bound, false),
                };
            }
        }
        Ok(())
    }

    /// Shows the deleted keys before a live key, or all that are left. False if `see` has stopped the scan.
    fn show_before(
        &mut self,
        reading: &Reading<'a>,
        live: Option<&[u8]>,
        see: &mut See<'_>,
    ) -> Result<bool, EngineError> {
        while let Some((key, is_deleted)) = &self.next {
            if live.is_some_and(|live| live != key && (live < &key[..]) != self.is_backward) {
                break;
            }
            if *is_deleted
                && live != Some(key)
                && let Some((at, value)) = reading.past(key)?
                && !see(key, at, &value)
            {
                return Ok(false);
            }
            self.advance(reading)?;
        }
        Ok(true)
    }
}
