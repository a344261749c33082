//! The state of a range for any thread: each view is one snapshot of the engine, and says where the range stood in it.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Arc, OnceLock, PoisonError, RwLock};

use bytes::Bytes;
use multiraft::ranged::{
    Attempt, Record, RequestName, RequestRow, Span, Standing, StateError, Timestamp, Undecided,
    Version, View,
};
use raft_log::{GroupId, Index};
use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::attempts::Parts;
use super::codec::RangeMeta;
use super::{attempts, codec};
use crate::mvcc::read::Read as _;
use crate::state::codec::{Fields, Keys, RANGE_VERSION, are_of_one_key};
use flotilla_engine::{Engine, EngineError, Snapshot};

/// Versions of one key that a scan passes one by one before it looks for the next key.
const PASSED_MAX: usize = 8;

/// The read side of a range.
pub struct RangeStore {
    engine: Arc<dyn Engine>,
    group: GroupId,
    /// Those of the newest batch of the engine.
    parts: RwLock<Parts>,
    changed: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

impl fmt::Debug for RangeStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RangeStore")
            .field("group", &self.group)
            .finish_non_exhaustive()
    }
}

fn unreadable(error: EngineError) -> StateError {
    StateError(error.to_string())
}

impl RangeStore {
    pub(super) fn new(engine: Arc<dyn Engine>, group: GroupId, parts: Parts) -> Self {
        Self {
            engine,
            group,
            parts: RwLock::new(parts),
            changed: OnceLock::new(),
        }
    }

    /// Lets `changed` be called when the map was written, or this range has other bounds or another home. The applying
    /// thread calls it, so it must not block. Only the first one counts.
    pub fn on_change(&self, changed: Box<dyn Fn() + Send + Sync>) {
        // A second one would have nobody to tell that it is not called.
        drop(self.changed.set(changed));
    }

    pub(super) fn tell(&self) {
        if let Some(changed) = self.changed.get() {
            changed();
        }
    }

    /// Lets `write` make a batch visible, together with the parts that have no decision after it.
    pub(super) fn publish(
        &self,
        parts: &Parts,
        write: impl FnOnce() -> Result<(), EngineError>,
    ) -> Result<(), EngineError> {
        let is_same = |known: &Parts| known.ptr_eq(parts);
        if is_same(&self.parts.read().unwrap_or_else(PoisonError::into_inner)) {
            return write();
        }
        let mut known = self.parts.write().unwrap_or_else(PoisonError::into_inner);
        write()?;
        *known = parts.clone();
        Ok(())
    }

    /// All that is applied now.
    ///
    /// # Errors
    /// The engine's.
    pub fn view(&self) -> Result<RangeView, StateError> {
        let current = self.parts.read();
        let current = current.unwrap_or_else(PoisonError::into_inner);
        let (snapshot, record) = self.engine.snapshot_of(self.group);
        let parts = current.clone();
        drop(current);
        let decode = |record| RangeMeta::decode_standing(&mut Fields::of(record)?);
        let meta = record.map(decode).transpose().map_err(unreadable)?;
        let meta = meta.unwrap_or_else(|| RangeMeta::new(self.group));
        Ok(RangeView {
            snapshot,
            keys: meta.keys(),
            meta,
            parts,
        })
    }
}

/// A range as of one moment.
pub struct RangeView {
    snapshot: Arc<dyn Snapshot>,
    keys: Keys,
    meta: RangeMeta,
    parts: Parts,
}

impl fmt::Debug for RangeView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("RangeView").field(&self.meta).finish()
    }
}

impl RangeView {
    /// The last entry that is applied.
    #[must_use]
    pub fn applied(&self) -> Index {
        self.meta.index
    }

    /// The entry of the newest split.
    #[must_use]
    pub fn split_at(&self) -> Index {
        self.meta.split_at
    }

    /// Bytes of keys and values that were ever written. It only grows, and at least as fast as the range.
    #[must_use]
    pub fn written(&self) -> u64 {
        self.meta.written
    }

    /// The newest timestamp at which something is written.
    #[must_use]
    pub fn newest(&self) -> Timestamp {
        self.meta.newest
    }

    /// Of the map: where the reservations of timestamps end.
    #[must_use]
    pub fn edge(&self) -> Timestamp {
        self.meta.edge
    }

    fn find(&self, key: &Bytes, below: Timestamp) -> Result<Option<Version>, EngineError> {
        let from = codec::version_below(self.keys, key, below);
        let to = codec::version_end(self.keys, key);
        let Some(found) = self.snapshot.scan(&from, &to).next() else {
            return Ok(None);
        };
        let (row, record) = found?;
        let (_, at) = codec::read_version(&row)?;
        let value = codec::decode_value(record)?;
        Ok(value.map(|value| version(key.clone(), at, value)))
    }

    fn walk(
        &self,
        span: &Span,
        below: Timestamp,
        see: &mut dyn FnMut(Version<&[u8]>) -> bool,
    ) -> Result<(), EngineError> {
        let end = match span.end.is_empty() {
            true => self.keys.end(RANGE_VERSION),
            false => codec::version(self.keys, &span.end, Timestamp::MAX),
        };
        let mut from = codec::version_below(self.keys, &span.start, below);
        'look: loop {
            // The row of the version that was found last, and how many older ones were passed since.
            let (mut seen, mut passed) = (Bytes::new(), 0);
            for pair in self.snapshot.scan(&from, &end) {
                let (row, record) = pair?;
                let (key, at) = codec::read_version(&row)?;
                let is_seen = are_of_one_key(&row, &seen);
                if is_seen || at >= below {
                    passed += 1;
                    if passed > PASSED_MAX {
                        from = match is_seen {
                            true => codec::version_end(self.keys, &key),
                            false => codec::version_below(self.keys, &key, below),
                        };
                        continue 'look;
                    }
                    continue;
                }
                if let Some(value) = codec::decode_value(record)?
                    && !see(version(&key[..], at, &value[..]))
                {
                    return Ok(());
                }
                (seen, passed) = (row, 0);
            }
            return Ok(());
        }
    }
}

fn version<B: AsRef<[u8]>>(key: B, at: Timestamp, value: B) -> Version<B> {
    let hash = xxh3_128_with_seed(key.as_ref(), at.0);
    Version { key, value, hash }
}

impl View for RangeView {
    fn standing(&self) -> &Standing {
        &self.meta.standing
    }

    fn get(&self, key: &Bytes, below: Timestamp) -> Result<Option<Version>, StateError> {
        self.find(key, below).map_err(unreadable)
    }

    fn scan(
        &self,
        span: &Span,
        below: Timestamp,
        see: &mut dyn FnMut(Version<&[u8]>) -> bool,
    ) -> Result<(), StateError> {
        self.walk(span, below, see).map_err(unreadable)
    }

    fn has(&self, key: &Bytes, at: Timestamp) -> Result<bool, StateError> {
        // So it is for most writes, which have the newest timestamp.
        if at > self.meta.newest {
            return Ok(false);
        }
        let found = self.snapshot.get(&codec::version(self.keys, key, at));
        Ok(found.map_err(unreadable)?.is_some())
    }

    fn request(&self, name: &RequestName) -> Result<Option<RequestRow>, StateError> {
        let found = self.snapshot.get(&codec::request(self.keys, name));
        let row = found.and_then(|record| record.map(codec::decode_request).transpose());
        let row = row.map_err(unreadable)?;
        // Members remove them at their own pace.
        Ok(row.filter(|row| row.at > self.meta.standing.forgotten))
    }

    fn undecided(
        &self,
        keys: &multiraft::ranged::Keys,
        below: Timestamp,
    ) -> Result<BTreeSet<Undecided>, StateError> {
        Ok(attempts::met(&self.parts, keys, below))
    }

    fn record(&self, attempt: &Attempt) -> Result<Option<Record>, StateError> {
        let found = self.snapshot.get(&codec::attempt(self.keys, attempt));
        let found = found.and_then(|record| record.map(codec::decode_message).transpose());
        Ok(found.map_err(unreadable)?.map(to_record))
    }

    fn attempts(&self) -> Result<Vec<(Attempt, Record)>, StateError> {
        let all = codec::all_records(&self.snapshot, self.meta.rows());
        let all = all.map(|found| found.map(|(attempt, record)| (attempt, to_record(record))));
        all.collect::<Result<_, _>>().map_err(unreadable)
    }
}

fn to_record(record: flotilla_proto::range::Record) -> Record {
    let parts = record.parts.into_iter();
    let span = |flotilla_proto::range::Span { start, end }| Span { start, end };
    Record {
        parts: parts.map(span).collect(),
        request: record.request.map(|request| {
            let id = <[u8; 16]>::try_from(&request.id[..]).unwrap_or_default();
            (id, request.hash)
        }),
        is_committed: record.committed,
    }
}
