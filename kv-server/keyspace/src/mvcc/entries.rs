//! Reads without requests, for programs that hold a store in their own process: the newest version of a key, and a snapshot of
//! all keys as of one revision.

use std::fmt;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;

use super::read::{Fail, STEPS_MAX, View, check_revision, key_value};
use crate::Error;
use crate::state::codec::{self, Keys, VERSION, Version};
use crate::state::opened::Opened;
use crate::state::store::Store;
use flotilla_engine::{EngineError, Pair, PairIter};
use flotilla_proto::etcdserverpb::RangeRequest;
use flotilla_proto::mvccpb::KeyValue;

impl Store {
    /// The newest version of a key, or `None` when there is no such key.
    ///
    /// # Errors
    /// An internal error when the engine fails.
    pub fn get(&self, key: &[u8]) -> Result<Option<KeyValue>, Error> {
        // Held, so that its tables stay.
        let generation = self.generation();
        let keys = self.keys_of(&generation);
        let (latest, held) = (keys.latest(key), &self.ranges().keys);
        if let Some(found) = held.get(&latest) {
            return Ok(Some(found));
        }
        let noted = self.writes().note();
        let snapshot = self.engine().snapshot();
        let view = View {
            read: &snapshot,
            keys,
            blocks: None,
        };
        let found = view.get(key).map_err(Fail::Engine)?;
        if let Some(found) = &found {
            held.insert(&latest, found, self.writes(), noted);
        }
        Ok(found)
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
        })
    }
}

/// The keys of a store as of one revision. A clone reads the same.
#[derive(Clone)]
pub struct StoreSnapshot {
    opened: Arc<Opened>,
    revision: i64,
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
        let view = self.opened.view();
        let found = match self.revision == self.opened.meta.revision {
            true => view.get(key),
            false => view.at(&Bytes::copy_from_slice(key), self.revision),
        };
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
        Ok(u64::try_from(count).unwrap_or(0))
    }

    /// The keys from `from` on, and before `to` if it is given, in order. They can be taken from both ends, and when this snapshot
    /// is gone.
    #[must_use]
    pub fn range(&self, from: &[u8], to: Option<&[u8]>) -> Entries {
        let keys = self.opened.keys;
        let from = keys.version(from, i64::MAX);
        let to = to.map_or_else(|| keys.end(VERSION), |to| keys.version(to, i64::MAX));
        Entries {
            pairs: pairs(&self.opened, &from, &to),
            snapshot: self.clone(),
            from,
            to,
            front: None,
            back: None,
            kept: None,
        }
    }
}

fn pairs(opened: &Opened, from: &Bytes, to: &Bytes) -> PairIter<'static> {
    opened
        .snapshot
        .range(Bound::Included(from), Bound::Excluded(to))
}

/// The keys of a range as of one revision, in order. It ends with the first error.
///
/// The versions are walked over, which is the shortest way while keys have few of them. Past some versions of one key that are not
/// wanted the walk begins anew behind them.
pub struct Entries {
    snapshot: StoreSnapshot,
    /// Versions between the two bounds that are left.
    pairs: PairIter<'static>,
    from: Bytes,
    to: Bytes,
    /// The key that was passed last at the front. Older versions of it may be left.
    front: Option<Bytes>,
    /// The key that was given out last at the back. No version of it is left.
    back: Option<Bytes>,
    /// A pair of the next key at the back, which ended the walk over the versions of the last one.
    kept: Option<Pair>,
}

impl fmt::Debug for Entries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Entries")
            .field("snapshot", &self.snapshot)
            .finish_non_exhaustive()
    }
}

impl Entries {
    fn keys(&self) -> Keys {
        self.snapshot.opened.keys
    }

    /// Begins anew between the two bounds.
    fn seek(&mut self) {
        self.kept = None;
        self.pairs = pairs(&self.snapshot.opened, &self.from, &self.to);
    }

    fn step(&mut self) -> Result<Option<KeyValue>, EngineError> {
        let revision = self.snapshot.revision;
        let mut steps = 0;
        loop {
            let next = self.pairs.next().transpose()?;
            let Some((at, record)) = next.or_else(|| self.kept.take()) else {
                return Ok(None);
            };
            let (key, modified) = codec::split_version(&at)?;
            let is_passed = self.front.as_ref() == Some(&key);
            if !is_passed && modified <= revision {
                steps = 0;
                self.front = Some(key.clone());
                let found = key_value(key, modified, Version::decode(record)?);
                if found.is_some() {
                    return Ok(found);
                }
                continue;
            }
            steps += 1;
            if steps > STEPS_MAX {
                steps = 0;
                self.from = match is_passed {
                    true => self.keys().version_end(&key),
                    false => self.keys().version(&key, revision),
                };
                if let Some(back) = &self.back {
                    self.to = self.keys().version(back, i64::MAX);
                }
                self.seek();
            }
        }
    }

    fn step_back(&mut self) -> Result<Option<KeyValue>, EngineError> {
        let revision = self.snapshot.revision;
        // A key, and what it was at the revision as far as its versions were seen: the oldest come first.
        let mut last: Option<(Bytes, Option<KeyValue>)> = None;
        let mut steps = 0;
        loop {
            let next = match self.kept.take() {
                Some(kept) => Some(kept),
                None => self.pairs.next_back().transpose()?,
            };
            let Some(pair) = next else { break };
            let (key, modified) = codec::split_version(&pair.0)?;
            if self.front.as_ref() == Some(&key) {
                break;
            }
            if last.as_ref().is_some_and(|(last, _)| *last != key) {
                steps = 0;
                if let Some((_, Some(found))) = last.take() {
                    self.kept = Some(pair);
                    return Ok(Some(found));
                }
            }
            steps += 1;
            if steps > STEPS_MAX {
                self.to = self.keys().version(&key, i64::MAX);
                if let Some(front) = &self.front {
                    self.from = self.keys().version_end(front);
                }
                self.seek();
                let found = self.snapshot.opened.view().at(&key, revision)?;
                if found.is_some() {
                    return Ok(found);
                }
                (last, steps) = (None, 0);
                continue;
            }
            let (_, found) = last.get_or_insert_with(|| (key.clone(), None));
            if modified <= revision {
                *found = key_value(key, modified, Version::decode(pair.1)?);
            }
        }
        Ok(last.and_then(|(_, found)| found))
    }

    #[inline(always)]
    fn given(
        &mut self,
        step: Result<Option<KeyValue>, EngineError>,
    ) -> Option<Result<KeyValue, Error>> {
        match step {
            Ok(found) => found.map(Ok),
            Err(error) => {
                self.pairs = Box::new(std::iter::empty());
                self.kept = None;
                Some(Err(Fail::Engine(error).into()))
            }
        }
    }
}

impl Iterator for Entries {
    type Item = Result<KeyValue, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        let step = self.step();
        self.given(step)
    }
}

impl DoubleEndedIterator for Entries {
    fn next_back(&mut self) -> Option<Self::Item> {
        let step = self.step_back();
        if let Ok(Some(found)) = &step {
            self.back = Some(found.key.clone());
        }
        self.given(step)
    }
}
