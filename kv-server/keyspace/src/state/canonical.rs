//! The canonical rows of a keyspace, and their translation to and from the stored ones.
//!
//! Snapshots, backups, hashes and the quota use the rows of formats 1 to 3: all versions in table 1, and the metadata of each live key in
//! table 3. The engine has the newest version in table 27 instead, see `live.rs`. Members of all releases therefore hash alike, and exchange
//! snapshots.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::{Bytes, BytesMut};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::codec::{
    self, DRAFT, Keys, LATEST, LIVE, Latest, PREFIX, REVISION, VERSION, Version, damaged,
};
use super::draft::{DraftKeys, Lock};
use super::expiry;
use super::live::{self, Live, is_inline, is_short};
use crate::mvcc::read::{Pairs, Read};
use flotilla_engine::{Change, Engine, EngineBatch, EngineError, Pair, Trouble};

/// Keys that one batch of a conversion takes.
const CONVERTED_KEYS: usize = if cfg!(test) { 3 } else { 1_024 };
/// A conversion logs its progress after so many batches.
const PROGRESS_BATCHES: usize = 1_024;
/// Translated rows share buffers of this size.
const ROOM_BYTES: usize = 16 << 10;

type Changes = BTreeMap<Bytes, Change>;

/// The canonical rows of a table, in order. `expired` is the floor of the state that `read` shows.
pub(crate) fn rows(read: &dyn Read, keys: Keys, expired: u64, table: u8) -> Pairs<'_> {
    let stored = |table| read.scan(&keys.first(table), &keys.end(table));
    if table == REVISION {
        return read.scan(
            &keys.revision(expiry::first_record(expired)),
            &keys.end(table),
        );
    }
    if table == DRAFT {
        return match Lock::read(read, keys) {
            Ok(Some(lock)) => read.scan(&DraftKeys(keys, lock.index).of(&[]), &keys.end(DRAFT)),
            none => Box::new(none.err().map(Err).into_iter()),
        };
    }
    if table != VERSION && table != LATEST {
        return stored(table);
    }
    let mut room = BytesMut::with_capacity(ROOM_BYTES);
    let mut translate = move |(at, record): Pair| {
        let (key, live) = (&at[PREFIX..], Live::decode(record)?);
        Ok(match table {
            LATEST => Some((
                keys.latest_in(&mut room, key),
                live.latest.encode(&mut room),
            )),
            _ => (live.version_record(&mut room)).map(|record| {
                (
                    keys.version_in(&mut room, key, live.latest.modified),
                    record,
                )
            }),
        })
    };
    let newest = stored(LIVE).filter_map(move |pair| pair.and_then(&mut translate).transpose());
    if table == LATEST {
        return Box::new(newest);
    }
    let mut room = BytesMut::with_capacity(ROOM_BYTES);
    let others = stored(VERSION).filter_map(move |pair| match pair {
        Ok((_, record)) if expiry::has_expired(&record, expired) => None,
        pair => Some(pair.and_then(|(at, record)| Ok((at, expiry::canonical(record, &mut room)?)))),
    });
    merge(Box::new(newest), Box::new(others))
}

/// Merges the versions of live rows with the others.
pub(crate) fn merge<'a>(newest: Pairs<'a>, others: Pairs<'a>) -> Pairs<'a> {
    let (mut newest, mut others) = (newest.peekable(), others.peekable());
    Box::new(std::iter::from_fn(move || {
        match (newest.peek(), others.peek()) {
            (Some(Ok((new, _))), Some(Ok((other, _)))) if other < new => others.next(),
            // See `Batch::retire`.
            (Some(Ok((new, _))), Some(Ok((other, _)))) if other == new => {
                others.next().and(newest.next())
            }
            (None, _) | (_, Some(Err(_))) => others.next(),
            _ => newest.next(),
        }
    }))
}

/// Translates the canonical rows of a snapshot, which arrive in order.
#[derive(Default)]
pub(crate) struct Installer {
    /// The engine key of the last version.
    last: Bytes,
    /// Over the rows of table 3 that the versions imply, minus those of the snapshot.
    checksum: u64,
}

impl Installer {
    /// Adds the stored rows for a canonical one to `changes`.
    pub(crate) fn add(
        &mut self,
        keys: Keys,
        (at, record): Pair,
        changes: &mut Changes,
    ) -> Result<(), EngineError> {
        let hash = |key: &[u8], record: &[u8]| xxh3_64_with_seed(record, xxh3_64(key));
        if at[0] == LATEST {
            self.checksum = self.checksum.wrapping_sub(hash(&at[PREFIX..], &record));
            return Ok(());
        }
        if at[0] == VERSION {
            let (key, modified) = codec::split_version(&at)?;
            if at <= self.last {
                return Err(damaged("the versions of a snapshot are not in order"));
            }
            let last = std::mem::replace(&mut self.last, at.clone());
            if !codec::are_of_one_key(&at, &last) && !codec::is_tombstone(&record)? {
                let (latest, row) = live_row(&key, modified, record.clone())?;
                let implied = hash(&key, &latest.encode(&mut BytesMut::new()));
                self.checksum = self.checksum.wrapping_add(implied);
                changes.insert(keys.live(&key), Change::Put(row));
                if is_inline(&key, latest.bytes) {
                    return Ok(());
                }
            }
        }
        match changes.insert(at, Change::Put(record)) {
            Some(_) => Err(damaged("a snapshot contains a duplicate key")),
            None => Ok(()),
        }
    }

    /// Checks, after the last row, that no information was dropped with table 3.
    pub(crate) fn finish(&self) -> Result<(), EngineError> {
        match self.checksum {
            0 => Ok(()),
            _ => Err(damaged(
                "the live keys of a snapshot do not match its versions",
            )),
        }
    }
}

/// The metadata and the live row for the record of a newest version.
pub(super) fn live_row(
    key: &[u8],
    modified: i64,
    record: Bytes,
) -> Result<(Latest, Bytes), EngineError> {
    let version = Version::decode(record)?;
    let latest = Latest {
        modified,
        created: version.created,
        version: version.version,
        lease: version.lease,
        bytes: codec::version_bytes(&version.value),
    };
    let inline = is_inline(key, latest.bytes).then_some((version.sub, &version.value[..]));
    Ok((latest, live::encode(&mut BytesMut::new(), latest, inline)))
}

/// Replaces the canonical rows that an earlier release stored, before the keyspace is used.
///
/// Each batch converts whole keys and removes their rows of table 3. After a crash the next open continues with those that are left.
pub(crate) fn convert(engine: &dyn Engine, keys: Keys) -> Result<(), EngineError> {
    let (mut from, to) = (keys.first(LATEST), keys.end(LATEST));
    for batch in 0.. {
        // A new snapshot for each batch lets merges free the rows that are replaced.
        let (snapshot, mut changes, mut count) = (engine.snapshot(), Changes::new(), 0);
        snapshot.visit(&from.clone(), &to, &mut |at, record| {
            let (key, latest) = (
                &at[PREFIX..],
                Latest::decode(Bytes::copy_from_slice(record))?,
            );
            let row = if is_short(latest.bytes) {
                let version = keys.version(key, latest.modified);
                let record = Read::get(&snapshot, &version)?;
                let found = record.map(|record| live_row(key, latest.modified, record));
                let (_, row) = (found.transpose()?.filter(|found| found.0 == latest))
                    .ok_or_else(|| damaged("a live key has no matching version record"))?;
                changes.insert(version, Change::Delete);
                row
            } else {
                live::encode(&mut BytesMut::new(), latest, None)
            };
            from = Bytes::copy_from_slice(at);
            changes.insert(from.clone(), Change::Delete);
            changes.insert(keys.live(key), Change::Put(row));
            count += 1;
            Ok(match count < CONVERTED_KEYS {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(()),
            })
        })?;
        if changes.is_empty() {
            if batch > 0 {
                // The replaced rows would count towards the quota until a merge happens to remove them.
                engine.request_reclaim()?;
            }
            break;
        }
        if batch % PROGRESS_BATCHES == 0 {
            let (group, done) = (keys.group.0, batch * CONVERTED_KEYS);
            tracing::info!(group, done, "converting the keys of an earlier release");
        }
        write_converted(engine, changes)?;
    }
    Ok(())
}

/// Writes one batch of a conversion. The earlier release refuses the directory by now, so an error says how to go on.
pub(crate) fn write_converted(engine: &dyn Engine, changes: Changes) -> Result<(), EngineError> {
    let mark = None;
    engine
        .write(EngineBatch { changes, mark })
        .map_err(|error| {
            let remedy = match error.trouble() {
                Trouble::Full => "free disk space and start again",
                _ => "the next start continues",
            };
            let context = format!(
                "convert the keys of an earlier release (none is lost; {remedy}): {}",
                error.context
            );
            EngineError { context, ..error }
        })
}
