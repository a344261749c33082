//! Makes an etcd keyspace consistent after it has lost rows. The live rows count, and all other tables follow them.

use std::collections::BTreeSet;

use bytes::{Bytes, BytesMut};

use super::read::{Read, behind};
use crate::state::canonical;
use crate::state::codec::{
    self, DEADLINE, DRAFT, Keys, LEASE, LEASE_KEY, LIVE, LOCK, Latest, Meta, PREFIX, REVISION,
    VERSION,
};
use crate::state::draft::Lock;
use crate::state::live::{self, Live};
use crate::state::repair::{Loss, Repair};
use crate::state::tables::deadlines::{self, deadline_of_id, id_of_deadline};
use crate::state::types::EventKind;
use crate::txn::{LOST_DESCRIPTOR, descriptor_key_of};
use flotilla_engine::{Change, EngineError};

pub(crate) fn repair(
    repair: &mut Repair<'_>,
    keys: Keys,
    meta: &mut Meta,
) -> Result<(), EngineError> {
    let (engine, snapshot) = (repair.engine, repair.engine.snapshot());
    let lock = Lock::read(&snapshot, keys)?;
    // Without the lock, a commit in the log fails instead of writing a part of its draft.
    if repair.lacks_rows(keys, &[LOCK]) || (lock.is_some() && repair.lacks_rows(keys, &[DRAFT])) {
        repair.set(&keys.first(LOCK), Change::Delete)?;
        repair.lost.push(Loss::of(
            "if a large transaction was the last write, it may be lost as a whole",
        ));
    }
    if !repair.lacks_rows(keys, &[LIVE, VERSION, REVISION, LEASE, LEASE_KEY, DEADLINE]) {
        return Ok(());
    }
    let rows = |table| snapshot.scan(&keys.first(table), &keys.end(table));
    repair.list_holes(&keys.first(LIVE), &(keys.first(LIVE), keys.end(LIVE)));
    for pair in rows(LEASE_KEY) {
        repair.set(&pair?.0, Change::Delete)?;
    }
    for pair in rows(LIVE) {
        let (row, record) = pair?;
        let (key, Live { latest, inline }) = (&row[PREFIX..], Live::decode(record)?);
        if inline.is_none() && engine.get(&keys.version(key, latest.modified))?.is_none() {
            repair.lost.push(Loss::of_key(key, "lost"));
            repair.set(&row, Change::Delete)?;
        } else if latest.lease != 0 {
            if deadline_of_id(latest.lease).is_some() {
                let first = deadlines::record_of(&(id_of_deadline(0), Bytes::new()));
                repair.set(&keys.first(DEADLINE), Change::Put(first))?;
            } else {
                repair.keep_lease(keys, latest.lease)?;
            }
            repair.set(
                &keys.lease_key(latest.lease, key),
                Change::Put(Bytes::new()),
            )?;
        }
    }
    if repair.lacks_rows(keys, &[LIVE, VERSION, REVISION]) {
        drop_history(repair, &snapshot, keys, meta.expired())?;
        (meta.compact, meta.compact_finished) = (meta.revision, meta.revision);
        repair.lost.push(Loss::of(format!(
            "the history up to revision {} is compacted",
            meta.revision
        )));
        replace_lost_descriptors(repair, &snapshot, keys, meta.revision)?;
    }
    Ok(())
}

/// The library cannot open a map whose rows have no descriptor.
fn replace_lost_descriptors(
    repair: &mut Repair<'_>,
    read: &dyn Read,
    keys: Keys,
    revision: i64,
) -> Result<(), EngineError> {
    let (mut from, end) = (keys.live(b".m/"), keys.live(b".m0"));
    while let Some((row, _)) = read.scan(&from, &end).next().transpose()? {
        let key = &row[PREFIX..];
        let descriptor = descriptor_key_of(key).expect("it is in the range of maps");
        if descriptor == key {
            from = behind(&row);
            continue;
        }
        from = keys.live(&[descriptor, b"0"].concat());
        let row = keys.live(descriptor);
        if repair.is_in_hole(&row) && read.get(&row)?.is_none() {
            let value = LOST_DESCRIPTOR.as_bytes();
            let latest = Latest {
                created: revision,
                modified: revision,
                version: 1,
                lease: 0,
                bytes: codec::version_bytes(value),
            };
            let record = live::encode(&mut BytesMut::new(), latest, Some((0, value)));
            repair.set(&row, Change::Put(record))?;
            let what =
                "the map's types are lost; it opens with any types, and its next put records them";
            repair.lost.push(Loss::of_key(descriptor, what));
        }
    }
    Ok(())
}

/// A history with gaps would return an older version in place of a lost one. Before it goes, it names the lost keys that it knows.
fn drop_history(
    repair: &mut Repair<'_>,
    read: &dyn Read,
    keys: Keys,
    expired: u64,
) -> Result<(), EngineError> {
    let mut written = BTreeSet::new();
    for pair in canonical::rows(read, keys, expired, REVISION) {
        let (row, record) = pair?;
        let mut record = crate::state::revisions::Record::of(record)?;
        while let Some((_, change)) = record.next()? {
            if change.kind == EventKind::Delete {
                written.remove(&change.key[..]);
            } else if repair.is_in_hole(&keys.live(&change.key)) {
                written.insert(change.key.to_vec());
            }
        }
        repair.set(&row, Change::Delete)?;
    }
    for key in written {
        if read.get(&keys.live(&key))?.is_none() {
            repair.lost.push(Loss::of_key(&key, "lost"));
        }
    }
    for pair in read.scan(&keys.first(VERSION), &keys.end(VERSION)) {
        let (row, _) = pair?;
        let (key, modified) = codec::split_version(&row)?;
        let live = read.get(&keys.live(&key))?.map(Live::decode).transpose()?;
        if !live.is_some_and(|live| live.inline.is_none() && live.latest.modified == modified) {
            repair.set(&row, Change::Delete)?;
        }
    }
    Ok(())
}
