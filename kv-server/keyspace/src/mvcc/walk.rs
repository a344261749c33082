//! Walks over the keys of a range in one direction, in the newest state or as of a revision.
//!
//! The newest state needs only the live rows. At an older revision a live row counts if it is not newer. For all other keys the version table
//! has the version that counts.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;

use super::read::{Pairs, Read, View, key_value, live_bounds, live_pair, with_value};
use crate::state::codec::{self, Keys, VERSION, Version};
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

/// After an error a walk must not be used again.
pub(super) struct Walk<S: Source> {
    source: S,
    keys: Keys,
    live: S::Rows,
    past: Option<Box<Past<S>>>,
}

/// The part of a walk that only an older revision needs.
struct Past<S: Source> {
    revision: i64,
    /// Rows of the version table between the two bounds.
    rows: S::Rows,
    from: Bytes,
    to: Bytes,
    /// The row that ended the versions of the previous key.
    kept: Option<Pair>,
    /// The next key of each table, once it was read.
    live: Option<(Bytes, Live)>,
    stored: Option<KeyValue>,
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
            Box::new(Past {
                revision,
                rows: source.rows(&from, &to),
                from,
                to,
                kept: None,
                live: None,
                stored: None,
            })
        });
        let (from, to) = live_bounds(keys, from, to);
        Self {
            live: source.rows(&from, &to),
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
        view(self.source.read(), self.keys)
            .current(key, live)
            .map(Some)
    }

    #[inline(never)]
    fn next_old(&mut self) -> Result<Option<KeyValue>, EngineError> {
        let (source, keys) = (&self.source, self.keys);
        let past = self.past.as_mut().expect("the caller checked");
        if past.stored.is_none() {
            past.stored = past.next_stored(source, keys)?;
        }
        loop {
            if past.live.is_none() {
                past.live =
                    (source.next(&mut self.live).map(|pair| live_pair(pair?))).transpose()?;
            }
            let stored = past.stored.as_ref().map(|stored| &stored.key);
            let is_first = |(key, _): &mut (Bytes, Live)| {
                stored.is_none_or(|stored| match source.is_backward() {
                    true => *key >= *stored,
                    false => *key <= *stored,
                })
            };
            let Some((key, live)) = past.live.take_if(is_first) else {
                return Ok(past.stored.take());
            };
            if live.latest.modified > past.revision {
                continue;
            }
            let same = past.stored.take_if(|stored| stored.key == key);
            return match same.filter(|stored| stored.mod_revision == live.latest.modified) {
                Some(apart) => Ok(Some(apart)),
                None => view(source.read(), keys).current(key, live).map(Some),
            };
        }
    }
}

impl<S: Source> Past<S> {
    /// The next key whose newest version in the version table, up to the revision, is not a deletion.
    fn next_stored(&mut self, source: &S, keys: Keys) -> Result<Option<KeyValue>, EngineError> {
        loop {
            let first = self.kept.take().map(Ok);
            let Some((at, record)) = first.or_else(|| source.next(&mut self.rows)).transpose()?
            else {
                return Ok(None);
            };
            let (key, modified) = codec::split_version(&at)?;
            let mut best = (modified <= self.revision).then_some((modified, record));
            let mut steps = 0;
            while steps < STEPS_MAX {
                let next = source.next(&mut self.rows).transpose()?;
                let Some((other, record)) = next else { break };
                if !codec::are_of_one_key(&at, &other) {
                    self.kept = Some((other, record));
                    break;
                }
                let (_, modified) = codec::split_version(&other)?;
                if modified <= self.revision && best.as_ref().is_none_or(|best| best.0 < modified) {
                    best = Some((modified, record));
                }
                steps += 1;
            }
            if steps == STEPS_MAX {
                match source.is_backward() {
                    true => self.to = keys.version(&key, i64::MAX),
                    false => self.from = keys.version_end(&key),
                }
                self.rows = source.rows(&self.from, &self.to);
            }
            // Forward, the newest version comes first.
            let is_known = steps < STEPS_MAX || (best.is_some() && !source.is_backward());
            let found = match best {
                _ if !is_known => view(source.read(), keys).stored_at(&key, self.revision)?,
                Some((modified, record)) => key_value(key, modified, Version::decode(record)?),
                None => None,
            };
            if found.is_some() {
                return Ok(found);
            }
        }
    }
}
