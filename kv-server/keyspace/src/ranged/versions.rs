//! The stored versions of a range's keys.
//!
//! A key whose newest version is a value has a *live row*, so a get is one lookup and a scan passes no history. All other versions are in the
//! table of the past, and so is a long value, which an overwrite then need not copy. Without a live row a key's newest version is a deletion.
//!
//! Snapshots have the *canonical rows* instead: all versions in table 16, as formats 2 to 4 stored them.

use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use multiraft::ranged::Timestamp;

use super::home::Rows;
use super::{codec, expiring};
use crate::mvcc::read::{Pairs, Read};
use crate::state::buffer::RowBuffer as Changes;
use crate::state::canonical::write_converted;
use crate::state::codec::{
    Keys, PREFIX, RANGE_LIVE, RANGE_PAST, RANGE_VERSION, are_of_one_key, damaged,
};
use crate::state::live::INLINE_BYTES_MAX;
use crate::state::lookups::Stored;
use flotilla_engine::expiry::put_short_header;
use flotilla_engine::{Engine, EngineError, Pair, Snapshot};

const INLINE: u8 = 0;
const APART: u8 = 1;
/// Bytes that one batch of a conversion moves.
const CONVERTED_BYTES: usize = if cfg!(test) { 100 } else { 1 << 20 };
/// Batches between two log lines about the progress of a conversion.
const PROGRESS_BATCHES: usize = 128;

/// The newest version of a key.
#[derive(Clone, Copy)]
pub(super) struct Live<'a> {
    pub(super) at: Timestamp,
    /// None if it is in the table of the past.
    pub(super) value: Option<&'a [u8]>,
}

impl<'a> Live<'a> {
    fn of(at: Timestamp, value: &'a [u8]) -> Self {
        let value = (value.len() <= INLINE_BYTES_MAX).then_some(value);
        Self { at, value }
    }

    /// The timestamp and value of a live row that holds its value. Unlike the result of [`Self::decode`], they stay in registers.
    #[inline(always)]
    pub(super) fn inline_version(record: &[u8]) -> Option<(Timestamp, &[u8])> {
        let ([kind, at @ ..], value) = record.split_first_chunk::<9>()?;
        (*kind == INLINE).then_some((Timestamp(u64::from_le_bytes(*at)), value))
    }

    #[inline]
    pub(super) fn decode(record: &'a [u8]) -> Result<Self, EngineError> {
        let (value, at) = match record.split_first_chunk::<9>() {
            Some(([INLINE, at @ ..], value)) => (Some(value), at),
            Some(([APART, at @ ..], [])) => (None, at),
            _ => return Err(damaged("the live row of a range is malformed")),
        };
        let at = Timestamp(u64::from_le_bytes(*at));
        Ok(Self { at, value })
    }

    fn put(self, out: &mut BytesMut) {
        out.extend_from_slice(&[if self.value.is_some() { INLINE } else { APART }]);
        out.extend_from_slice(&self.at.0.to_le_bytes());
        out.extend_from_slice(self.value.unwrap_or_default());
    }
}

/// Changes versions in a batch. It reads the batch first, and then the engine.
pub(super) struct Versions<'a> {
    pub(super) engine: &'a dyn Engine,
    pub(super) keys: Keys,
    pub(super) changes: &'a mut Changes,
}

impl Versions<'_> {
    pub(super) fn live(&self, key: &[u8], stored: Stored) -> Result<Option<Bytes>, EngineError> {
        (self.keys).with_key(RANGE_LIVE, key, |row| {
            match (self.changes.get(row), stored) {
                (Some(record), _) | (None, Stored::Known(record)) => Ok(record),
                (None, Stored::Unknown) => self.engine.get(row),
            }
        })
    }

    fn newest_past(&self, key: &[u8]) -> Result<Option<(Timestamp, Bytes)>, EngineError> {
        let from = codec::version(self.keys, key, Timestamp::MAX);
        let to = codec::version_end(self.keys, key);
        let bounds = (Bound::Included(&from[..]), Bound::Excluded(&to[..]));
        let stored = self.engine.snapshot().range(bounds.0, bounds.1);
        let first = self.changes.overlay(&from, &to, stored).next();
        let timed = |(row, record): Pair| Ok((codec::read_version(&row)?.1, record));
        first.transpose()?.map(timed).transpose()
    }

    /// Without a value the version is a deletion. With `until` it expires.
    fn put_past(
        &mut self,
        key: &[u8],
        at: Timestamp,
        value: Option<&[u8]>,
        until: Option<Timestamp>,
    ) {
        self.changes.put_with(
            |out| codec::put_version(out, self.keys, key, at),
            |out| {
                if let Some(until) = until {
                    put_short_header(out, until.0);
                }
                codec::put_value(out, value);
            },
        );
    }

    fn remove_past(&mut self, key: &[u8], at: Timestamp) {
        self.changes
            .delete_with(|out| codec::put_version(out, self.keys, key, at));
    }

    fn set_live(&mut self, key: &[u8], live: Option<Live<'_>>) {
        let row = |out: &mut BytesMut| self.keys.put_key(out, RANGE_LIVE, key);
        if let Some(live) = live {
            self.changes.put_with(row, |out| live.put(out));
        } else {
            self.changes.delete_with(row);
        }
    }

    /// Adds a version; timestamps arrive in any order. `former` is the key's live row. `may_be_deleted` is false if the key is known to have
    /// no deletion at or after this timestamp. With `expires` it writes [expiring versions](expiring), so it must be committed.
    pub(super) fn add(
        &mut self,
        (key, at, value): (&[u8], Timestamp, Option<&[u8]>),
        former: Option<Live<'_>>,
        may_be_deleted: impl FnOnce() -> bool,
        expires: bool,
    ) -> Result<(), EngineError> {
        let newest = match former {
            Some(former) => Some(former.at),
            None if may_be_deleted() => self.newest_past(key)?.map(|(at, _)| at),
            None => None,
        };
        if newest > Some(at) {
            self.put_past(key, at, value, None);
            return Ok(());
        }
        let (live, until) = (
            value.map(|value| Live::of(at, value)),
            expires.then_some(at),
        );
        if live.is_none_or(|live| live.value.is_none()) {
            self.put_past(key, at, value, until.filter(|_| value.is_none()));
        } else if newest == Some(at) {
            self.remove_past(key, at);
        }
        // The older version comes second, so that sorted keys append to the batch.
        if let Some(former) = former.filter(|former| former.at != at && former.value.is_some()) {
            self.put_past(key, former.at, former.value, until);
        }
        if live.is_some() || former.is_some() {
            self.set_live(key, live);
        }
        Ok(())
    }

    /// Removes the version of an aborted attempt. The one before it may become the newest again.
    pub(super) fn remove(&mut self, key: &[u8], at: Timestamp) -> Result<(), EngineError> {
        self.remove_past(key, at);
        if let Some(record) = self.live(key, Stored::Unknown)? {
            if Live::decode(&record)?.at != at {
                return Ok(());
            }
            self.set_live(key, None);
        }
        if let Some((at, record)) = self.newest_past(key)?
            && let Some(value) = codec::decode_value(&record)?
            && !expiring::has_expired(&record, Timestamp::MAX)
        {
            let live = Live::of(at, value);
            self.set_live(key, Some(live));
            if live.value.is_some() {
                self.remove_past(key, at);
            }
        }
        Ok(())
    }
}

/// The canonical rows of a range's versions, in order. Their keys begin with the number of the table of the past.
pub(super) fn canonical<'a>(
    snapshot: &'a Arc<dyn Snapshot>,
    rows: Rows<'_>,
    floor: Timestamp,
) -> Pairs<'a> {
    let keys = rows.home;
    let stored = |table| {
        let (from, to) = rows.of(table);
        snapshot.scan(&from, &to)
    };
    let translate = move |(row, record): Pair| {
        let Live { at, value } = Live::decode(&record)?;
        let row = codec::version(keys, &row[PREFIX..], at);
        Ok(value.map(|value| (row, codec::encode_value(Some(value)))))
    };
    let live = stored(RANGE_LIVE).filter_map(move |pair| pair.and_then(translate).transpose());
    crate::state::canonical::merge(Box::new(live), expiring::copied(stored(RANGE_PAST), floor))
}

/// Translates canonical rows, which arrive in order, into stored ones.
#[derive(Default)]
pub(super) struct Splitter {
    last: Vec<u8>,
}

impl Splitter {
    pub(super) fn add(
        &mut self,
        row: &[u8],
        record: &[u8],
        changes: &mut Changes,
    ) -> Result<(), EngineError> {
        let (key, at) = codec::read_version(row)?;
        if row <= &self.last[..] {
            return Err(damaged("the versions of a range are not in order"));
        }
        let is_newest = !are_of_one_key(row, &self.last);
        row.clone_into(&mut self.last);
        if is_newest && let Some(value) = codec::decode_value(record)? {
            let live = Live::of(at, value);
            let row = in_table(RANGE_LIVE, row, &key);
            changes.put_with(|out| out.extend_from_slice(&row), |out| live.put(out));
            if live.value.is_some() {
                return Ok(());
            }
        }
        changes.set((&in_table(RANGE_PAST, row, &row[PREFIX..]), Some(record)));
        Ok(())
    }

    /// Resumes at a row. A conversion may have moved newer versions of its key before a crash.
    fn resume(snapshot: &Arc<dyn Snapshot>, row: &[u8]) -> Result<Self, EngineError> {
        let (key, _) = codec::read_version(row)?;
        let past = in_table(RANGE_PAST, row, &row[PREFIX..]);
        let newer = snapshot.scan(&past[..past.len() - 8], &past).next();
        let live = Read::get(snapshot, &in_table(RANGE_LIVE, row, &key))?;
        let is_begun = newer.transpose()?.is_some() || live.is_some();
        let last = match is_begun {
            true => [&row[..row.len() - 8], &[0; 8]].concat(),
            false => Vec::new(),
        };
        Ok(Self { last })
    }
}

/// An engine key in the same home as `row`.
fn in_table(table: u8, row: &[u8], rest: &[u8]) -> Bytes {
    [&[table], &row[1..PREFIX], rest].concat().into()
}

/// Replaces the canonical rows that an earlier format stored, for all ranges of an engine. No other thread may write meanwhile, unless a
/// call has succeeded before.
///
/// Each batch moves some rows out of table 16. After a crash the next call continues with those that are left.
///
/// # Errors
/// The engine's, and a row that cannot be decoded.
pub fn convert(engine: &dyn Engine) -> Result<(), EngineError> {
    let (mut from, mut splitter, mut batch) = (vec![RANGE_VERSION], None, 0);
    loop {
        // A new snapshot for each batch lets merges free the rows that are replaced.
        let (snapshot, mut changes, mut bytes) = (engine.snapshot(), Changes::new(), 0);
        snapshot.visit(&from, &[RANGE_VERSION + 1], &mut |row, record| {
            let splitter = match &mut splitter {
                Some(splitter) => splitter,
                None => splitter.insert(Splitter::resume(&snapshot, row)?),
            };
            splitter.add(row, record, &mut changes)?;
            changes.set((row, None));
            bytes += row.len() + record.len();
            Ok(match bytes < CONVERTED_BYTES {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(()),
            })
        })?;
        let Some(splitter) = &splitter else {
            return Ok(());
        };
        if changes.is_empty() {
            return engine.request_reclaim();
        }
        from.clone_from(&splitter.last);
        if batch % PROGRESS_BATCHES == 0 {
            let done_bytes = batch * CONVERTED_BYTES;
            tracing::info!(
                done_bytes,
                "converting the ranged keys of an earlier release"
            );
        }
        batch += 1;
        write_converted(engine, changes.into_map())?;
    }
}
