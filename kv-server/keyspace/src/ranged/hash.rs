//! The hash by which the replicas of a range are compared.
//!
//! It covers only what all replicas have at the same entry, however far each has trimmed and wherever its rows lie: the bounds and
//! thresholds, all versions above the floor, each key's newest version up to the floor unless that is a deletion, the requests that are not
//! forgotten, the write intents, the transaction records and the uploads. Members of different versions compare it, so a change
//! needs a protocol level.

use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::codec::{self, RangeMeta};
use super::extents::Extent;
use super::versions::{self, Live};
use crate::mvcc::read::Read as _;
use crate::state::codec::{
    PREFIX, RANGE_ATTEMPT, RANGE_EXTENT, RANGE_LIVE, RANGE_PIECE, RANGE_REQUEST, RANGE_UNDECIDED,
    RANGE_VERSION, are_of_one_key,
};
use flotilla_engine::lsm::BulkRead;
use flotilla_engine::{EngineError, Snapshot};

/// Stands for the meta record, which is in no table.
const META: u8 = 0;

/// The sum of the hashes of rows.
struct Sum(u64);

impl Sum {
    fn add(&mut self, table: u8, key: &[u8], record: &[u8]) {
        let row = xxh3_64_with_seed(record, xxh3_64_with_seed(key, table.into()));
        self.0 = self.0.wrapping_add(row);
    }
}

pub(super) fn of(snapshot: &Arc<dyn Snapshot>, meta: &RangeMeta) -> Result<u64, EngineError> {
    let _bulk = BulkRead::start();
    let (mut sum, rows, standing) = (Sum(0), meta.rows(), &meta.standing);
    sum.add(META, b"start", &standing.bounds.start);
    sum.add(META, b"end", &standing.bounds.end);
    sum.add(META, b"floor", &standing.floor.0.to_le_bytes());
    sum.add(META, b"forgotten", &standing.forgotten.0.to_le_bytes());
    sum.add(META, b"edge", &meta.edge.0.to_le_bytes());
    if !meta.uploads.is_empty() {
        sum.add(META, b"uploads", &meta.uploads);
    }
    // The versions of a key come newest first.
    let mut at_floor = bytes::Bytes::new();
    for pair in versions::canonical(snapshot, rows, standing.floor) {
        let (row, record) = pair?;
        if codec::read_version(&row)?.1 <= standing.floor {
            let is_hidden = are_of_one_key(&row, &std::mem::replace(&mut at_floor, row.clone()));
            if is_hidden || codec::decode_value(&record)?.is_none() {
                continue;
            }
        }
        sum.add(RANGE_VERSION, &row[PREFIX..], &record);
    }
    for table in [
        RANGE_REQUEST,
        RANGE_UNDECIDED,
        RANGE_ATTEMPT,
        RANGE_LIVE,
        RANGE_PIECE,
        RANGE_EXTENT,
    ] {
        let (from, to) = rows.of(table);
        for pair in snapshot.scan(&from, &to) {
            let (row, record) = pair?;
            let key = &row[PREFIX..];
            match table {
                RANGE_REQUEST
                    if codec::decode_request(record.clone())?.at <= standing.forgotten => {}
                RANGE_EXTENT if !Extent::decode(&(row.clone(), record.clone()))?.is_piece() => {}
                // Reads find a long value through its live row, which the versions above do not cover.
                RANGE_LIVE => sum.add(table, key, &Live::decode(&record)?.at.0.to_le_bytes()),
                _ => sum.add(table, key, &record),
            }
        }
    }
    Ok(sum.0)
}
