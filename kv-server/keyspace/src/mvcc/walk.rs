//! Walks over the keys of a range in one direction, in the newest state or as of a revision.
//!
//! The newest state needs only the live rows. At an older revision a live row counts if it is not newer. For all other keys the version table
//! has the version that counts.

use std::cmp::Ordering;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;

use super::long_values::LongValues;
use super::read::{
    Pairs, Read, View, history_since, live_bounds, live_pair, stored_value, with_value,
};
use crate::state::codec::{self, Keys, VERSION};
use crate::state::expiry::is_conclusive;
use crate::state::live::Live;
use flotilla_engine::{EngineError, Pair, PairIter, Snapshot};
use flotilla_proto::mvccpb::KeyValue;

/// Versions of one key that a walk steps over before it seeks past them.
const STEPS_MAX: usize = 8;

/// Where a walk gets its rows.
pub(super) trait Source {
    type Rows;
    fn read(&self) -> &dyn Read;
    fn is_backward(&self) -> bool;
    fn rows(&self, from: &[u8], to: &[u8]) -> Self::Rows;
    fn rows_of(pairs: PairIter<'static>) -> Self::Rows;
    fn next(&self, rows: &mut Self::Rows) -> Option<Result<Pair, EngineError>>;
}

impl<'a> Source for &'a dyn Read {
    type Rows = Pairs<'a>;

    fn read(&self) -> &dyn Read {
        *self
    }

    fn is_backward(&self) -> bool {
        false
    }

    fn rows(&self, from: &[u8], to: &[u8]) -> Pairs<'a> {
        (*self).scan(from, to)
    }

    fn rows_of(pairs: PairIter<'static>) -> Pairs<'a> {
        pairs
    }

    #[inline]
    fn next(&self, rows: &mut Pairs<'a>) -> Option<Result<Pair, EngineError>> {
        rows.next()
    }
}

/// A source that borrows nothing, and can go backward.
pub(super) struct Owned {
    pub(super) snapshot: Arc<dyn Snapshot>,
    pub(super) is_backward: bool,
}

impl Source for Owned {
    type Rows = PairIter<'static>;

    fn read(&self) -> &dyn Read {
        &self.snapshot
    }

    fn is_backward(&self) -> bool {
        self.is_backward
    }

    fn rows(&self, from: &[u8], to: &[u8]) -> Self::Rows {
        (self.snapshot).range(Bound::Included(from), Bound::Excluded(to))
    }

    fn rows_of(pairs: PairIter<'static>) -> Self::Rows {
        pairs
    }

    #[inline]
    fn next(&self, rows: &mut Self::Rows) -> Option<Result<Pair, EngineError>> {
        match self.is_backward {
            true => rows.next_back(),
            false => rows.next(),
        }
    }
}

fn view(read: &dyn Read, keys: Keys) -> View<'_> {
    let blocks = None;
    View { read, keys, blocks }
}

/// Rows of the version table, from `recent` if there is such a view.
fn versions<S: Source>(
    source: &S,
    recent: Option<&dyn Snapshot>,
    from: &[u8],
    to: &[u8],
) -> S::Rows {
    match recent {
        Some(recent) => S::rows_of(recent.range(Bound::Included(from), Bound::Excluded(to))),
        None => source.rows(from, to),
    }
}

/// A row of the version table.
struct Stored {
    at: Bytes,
    key: Bytes,
    modified: i64,
    record: Bytes,
}

impl Stored {
    fn of(pair: Result<Pair, EngineError>) -> Result<Self, EngineError> {
        let (at, record) = pair?;
        let (key, modified) = codec::split_version(&at)?;
        Ok(Self {
            at,
            key,
            modified,
            record,
        })
    }
}

/// After an error a walk must not be used again.
pub(super) struct Walk<S: Source> {
    source: S,
    keys: Keys,
    live: S::Rows,
    long_values: LongValues,
    past: Option<Box<Past<S>>>,
}

/// The part of a walk that only an older revision needs.
struct Past<S: Source> {
    revision: i64,
    /// Rows of the version table between the two bounds.
    rows: S::Rows,
    /// The view without older history, until the walk meets a version whose deletion that view may lack.
    recent: Option<Arc<dyn Snapshot>>,
    from: Bytes,
    to: Bytes,
    /// The next row of each table, once it was read.
    live: Option<(Bytes, Live)>,
    stored: Option<Stored>,
}

impl<S: Source> Walk<S> {
    /// Without a revision it reads the newest state.
    pub(super) fn new(
        source: S,
        keys: Keys,
        (from, to): (&[u8], Option<&[u8]>),
        revision: Option<i64>,
    ) -> Self {
        let past = revision.map(|revision| {
            let from = keys.version(from, i64::MAX);
            let to = to.map_or_else(|| keys.end(VERSION), |to| keys.version(to, i64::MAX));
            let recent = history_since(source.read(), (&from, &to), revision);
            Box::new(Past {
                revision,
                rows: versions(&source, recent.as_deref(), &from, &to),
                recent,
                from,
                to,
                live: None,
                stored: None,
            })
        });
        let (from, to) = live_bounds(keys, from, to);
        Self {
            live: source.rows(&from, &to),
            long_values: LongValues::new(keys, source.is_backward()),
            source,
            keys,
            past,
        }
    }

    #[inline(always)]
    pub(super) fn next(&mut self) -> Result<Option<KeyValue>, EngineError> {
        if self.past.is_some() {
            return self.next_old();
        }
        let Some(pair) = self.source.next(&mut self.live) else {
            return Ok(None);
        };
        let (key, live) = live_pair(pair?)?;
        if let Some((_, value)) = live.inline {
            return Ok(Some(with_value(key, live.latest, value)));
        }
        self.long_values
            .read(self.source.read(), key, live.latest)
            .map(Some)
    }

    #[inline(never)]
    fn next_old(&mut self) -> Result<Option<KeyValue>, EngineError> {
        let (source, keys) = (&self.source, self.keys);
        let past = self.past.as_mut().expect("the caller checked");
        loop {
            if past.live.is_none() {
                past.live =
                    (source.next(&mut self.live).map(|pair| live_pair(pair?))).transpose()?;
            }
            if past.stored.is_none() {
                past.stored = source.next(&mut past.rows).map(Stored::of).transpose()?;
            }
            let order = match (&past.live, &past.stored) {
                (None, None) => return Ok(None),
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
                (Some((key, _)), Some(stored)) if source.is_backward() => stored.key.cmp(key),
                (Some((key, _)), Some(stored)) => key.cmp(&stored.key),
            };
            let stored = match past.stored.take_if(|_| order.is_ge()) {
                Some(first) => past.pass_key(first, source, keys)?,
                None => None,
            };
            let live = past.live.take_if(|_| order.is_le());
            // The version table has the live version too if its value is stored apart.
            let covered = stored.as_ref().map_or(0, |stored| stored.mod_revision);
            match live
                .filter(|(_, live)| (covered + 1..=past.revision).contains(&live.latest.modified))
            {
                Some((key, live)) => return view(source.read(), keys).current(key, live).map(Some),
                None if stored.is_some() => return Ok(stored),
                None => {}
            }
        }
    }
}

impl<S: Source> Past<S> {
    /// Passes the rows of one key. Returns the newest of them up to the revision, unless that is a deletion.
    fn pass_key(
        &mut self,
        first: Stored,
        source: &S,
        keys: Keys,
    ) -> Result<Option<KeyValue>, EngineError> {
        let Stored {
            at,
            key,
            modified,
            record,
        } = first;
        let mut best = (modified <= self.revision).then_some((modified, record));
        let mut steps = 0;
        while steps < STEPS_MAX {
            self.stored = source.next(&mut self.rows).map(Stored::of).transpose()?;
            let same = self
                .stored
                .take_if(|next| codec::are_of_one_key(&at, &next.at));
            let Some(Stored {
                modified, record, ..
            }) = same
            else {
                break;
            };
            if modified <= self.revision && best.as_ref().is_none_or(|best| best.0 < modified) {
                best = Some((modified, record));
            }
            steps += 1;
        }
        let is_doubtful = self
            .recent
            .take_if(|_| {
                best.as_ref()
                    .is_some_and(|(_, record)| !is_conclusive(record))
            })
            .is_some();
        if steps == STEPS_MAX || is_doubtful {
            match source.is_backward() {
                true => self.to = keys.version(&key, i64::MAX),
                false => self.from = keys.version_end(&key),
            }
            self.rows = versions(source, self.recent.as_deref(), &self.from, &self.to);
            self.stored = None;
            // Forward, the newest version comes first.
            if best.is_none() || is_doubtful || source.is_backward() {
                return view(source.read(), keys).stored_at(&key, self.revision);
            }
        }
        let Some((modified, record)) = best else {
            return Ok(None);
        };
        stored_value(key, modified, record, self.revision)
    }
}
