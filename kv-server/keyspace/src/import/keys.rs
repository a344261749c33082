//! Turns etcd's sorted changes into the rows of the tables for versions, revisions, live keys and the keys of leases.
//!
//! The rows are those that a keyspace has after a finished compaction to etcd's floor.

use std::io;

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use raft_log::vfs::VfsFile;

use super::buckets::{Change, Scan, shown};
use super::sorter::{Sorted, Spill};
use super::{Report, damaged};
use crate::mvcc::KEY_BYTES_MAX;
use crate::state::codec::{
    self, FORMAT, LATEST, LEASE_KEY, Latest, REVISION, VERSION, VERSION_BYTES,
};
use crate::state::snapshot::Pairs;
use crate::state::types::EventKind;
use flotilla_proto::mvccpb::KeyValue;

/// The largest request that a server can be configured to accept.
const VALUE_BYTES_MAX: u64 = 16 << 20;
/// A record of the revision table ends with the revision that takes it past this size.
const RECORD_BYTES: usize = if cfg!(test) { 60 } else { 4 << 10 };
/// Bytes of the sub-revision that ends a sorted change's key.
const SUB_BYTES: usize = 4;
/// Bytes of the revision and the sub-revision there.
const NUMBERS_BYTES: usize = 8 + SUB_BYTES;

impl Change {
    fn latest(&self) -> Latest {
        Latest {
            modified: self.revision,
            created: self.created,
            version: self.version,
            lease: self.lease,
            bytes: u32::try_from(VERSION_BYTES as u64 + self.value_len).expect("it fits a page"),
        }
    }
}

/// Visits the changes that the import keeps, with their keys in the version table. Returns the number of changes above the floor that a
/// later change in the same revision hides.
fn each_kept(
    versions: &Sorted,
    floor: i64,
    visit: &mut dyn FnMut(&[u8], Change) -> io::Result<()>,
) -> io::Result<u64> {
    let (mut key, mut newer, mut hidden) = (Vec::new(), i64::MAX, 0);
    versions.each(&mut |at, record| {
        let change = Change::decode(record)?;
        let escaped = &at[..at.len() - NUMBERS_BYTES];
        if key != escaped {
            escaped.clone_into(&mut key);
            newer = i64::MAX;
        }
        let newer = std::mem::replace(&mut newer, change.revision);
        if newer <= floor || (change.is_deletion && change.revision < floor) {
            return Ok(());
        }
        if newer == change.revision {
            hidden += 1;
            return Ok(());
        }
        visit(&at[..at.len() - SUB_BYTES], change)
    })?;
    Ok(hidden)
}

/// Checks the limits, counts the keys, and adds the rows that follow from the versions to `scan`.
pub(super) fn derive_rows(
    versions: &Sorted,
    scan: &mut Scan,
    report: &mut Report,
    spill: Spill<'_>,
) -> io::Result<()> {
    let (info, room) = (&mut report.info, &mut BytesMut::new());
    let floor = info.compact_revision;
    let (mut orphans, mut first_orphan) = (0, None);
    // A change's row names the version that it supersedes, which comes next.
    let mut newer: Option<(Vec<u8>, Change)> = None;
    let hidden = each_kept(versions, floor, &mut |at, change| {
        let key = codec::unescape(&at[..at.len() - 10]).map_err(io::Error::other)?;
        check_limits(&key, &change)?;
        info.versions += 1;
        let is_newest = newer.as_ref().is_none_or(|(other, _)| **other != *key);
        if let Some((key, newer)) = &newer {
            let older = (!is_newest && !change.is_deletion).then(|| change.latest());
            add_change(scan, (key, newer), older, floor, spill)?;
        }
        if is_newest && !change.is_deletion {
            info.keys += 1;
            scan.add(LATEST, &key, &change.latest().encode(room), spill)?;
            if change.lease != 0 {
                let attached = [&change.lease.to_be_bytes(), &*key].concat();
                scan.add(LEASE_KEY, &attached, b"", spill)?;
                if scan
                    .leases
                    .binary_search(&change.lease.cast_unsigned())
                    .is_err()
                {
                    orphans += 1;
                    first_orphan.get_or_insert_with(|| shown(&key));
                }
            }
        }
        newer = Some((key.into_owned(), change));
        Ok(())
    })?;
    if let Some((key, last)) = &newer {
        add_change(scan, (key, last), None, floor, spill)?;
    }
    if let Some(key) = first_orphan {
        report.warnings.push(format!(
            "keys whose lease no longer exists never expire, as in etcd: found {orphans}, the first is {key}"
        ));
    }
    if hidden > 0 {
        report.warnings.push(format!(
            "watches of past revisions show only the last change of a key within a transaction: earlier ones left out: {hidden}"
        ));
    }
    Ok(())
}

fn check_limits(key: &[u8], change: &Change) -> io::Result<()> {
    let (part, len, max) = match (key.len() as u64, change.value_len) {
        (len, _) if len > KEY_BYTES_MAX as u64 => ("the key", len, KEY_BYTES_MAX as u64),
        (_, len) if len > VALUE_BYTES_MAX => ("the value of", len, VALUE_BYTES_MAX),
        _ => return Ok(()),
    };
    Err(io::Error::other(format!(
        "{part} {} at revision {} has {len} bytes, at most {max} are allowed: delete the key in etcd, and compact to a later revision",
        shown(key),
        change.revision
    )))
}

/// Adds a change that watches can still see, as a part of the revision table's record.
fn add_change(
    scan: &mut Scan,
    (key, change): (&[u8], &Change),
    older: Option<Latest>,
    floor: i64,
    spill: Spill<'_>,
) -> io::Result<()> {
    if change.revision < floor {
        return Ok(());
    }
    let kind = match change.is_deletion {
        true => EventKind::Delete,
        false => EventKind::Put,
    };
    let mut row = BytesMut::with_capacity(key.len() + 32);
    row.put_u8(REVISION);
    row.put_i64(change.revision);
    row.put_u32(change.sub);
    codec::put_change(&mut row, kind, key, older.map(Latest::superseded));
    let (at, record) = row.split_at(1 + NUMBERS_BYTES);
    scan.rows.push(at, record, spill)
}

/// Writes the version table, with the values from etcd's file.
pub(super) fn write_versions(
    versions: &Sorted,
    file: &dyn VfsFile,
    floor: i64,
    pairs: &mut Pairs<'_>,
) -> io::Result<()> {
    let room = &mut BytesMut::new();
    let written = each_kept(versions, floor, &mut |at, change| {
        if change.is_deletion {
            return pairs.add(VERSION, at, &codec::encode_tombstone(room, change.sub));
        }
        let mut stored = vec![0; change.len as usize];
        file.read_exact_at(&mut stored, change.at)?;
        if crc32fast::hash(&stored) != change.crc {
            return Err(damaged(change.at, "the file changed during the import"));
        }
        let value = KeyValue::decode(Bytes::from(stored))?.value;
        let record = codec::encode_version(room, change.latest(), change.sub, &value);
        pairs.add(VERSION, at, &record)
    });
    written.map(drop)
}

/// Writes all other tables. It joins the changes of the revision table into records.
pub(super) fn write_rows(rows: &Sorted, pairs: &mut Pairs<'_>) -> io::Result<()> {
    let mut record = Vec::new();
    // The last revision in `record`, the offset of its number of changes, and that number.
    let (mut last, mut count_at, mut count) = (0_i64, 0, 0_u32);
    // The table AUTH follows the revision table and always has a row, so the last record ends within the loop.
    rows.each(&mut |at, row| {
        let (table, key) = (at[0], &at[1..]);
        let revision = key.first_chunk().filter(|_| table == REVISION);
        let revision = revision.map(|bytes| i64::from_be_bytes(*bytes));
        let is_full = revision != Some(last) && record.len() >= RECORD_BYTES;
        if is_full || (revision.is_none() && !record.is_empty()) {
            pairs.add(REVISION, &last.to_be_bytes(), &record)?;
            record.clear();
        }
        let Some(revision) = revision else {
            return pairs.add(table, key, row);
        };
        if record.is_empty() {
            record.put_u8(FORMAT);
        }
        if revision != last {
            record.put_i64_le(revision);
            (last, count_at, count) = (revision, record.len(), 0);
            record.put_u32_le(0);
        }
        count += 1;
        record[count_at..count_at + 4].copy_from_slice(&count.to_le_bytes());
        record.put_slice(row);
        Ok(())
    })?;
    assert!(record.is_empty());
    Ok(())
}
