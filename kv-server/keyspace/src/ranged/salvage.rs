//! Makes a range consistent after it has lost rows, so that no older version takes the place of a lost one.

use bytes::Bytes;

use super::codec::{self, RangeMeta};
use super::versions::Live;
use crate::mvcc::read::Read as _;
use crate::state::codec::{
    PREFIX, RANGE_ATTEMPT, RANGE_LIVE, RANGE_PAST, RANGE_REQUEST, RANGE_UNDECIDED, RANGE_WRITTEN,
    are_of_one_key,
};
use crate::state::repair::{Loss, Repair};
use flotilla_engine::{Change, EngineError, Mark};

pub(crate) fn repair(repair: &mut Repair<'_>, mark: Mark) -> Result<(), EngineError> {
    let mut meta = RangeMeta::decode(mark.record)?;
    let (keys, rows) = (meta.keys(), meta.rows());
    let lacks = |tables: &[u8]| tables.iter().any(|table| repair.has_hole(&rows.of(*table)));
    let lacks_versions = lacks(&[RANGE_LIVE, RANGE_PAST, RANGE_WRITTEN]);
    let lacks_records = lacks(&[RANGE_REQUEST, RANGE_UNDECIDED, RANGE_ATTEMPT]);
    if !meta.standing.has_begun || !(lacks_versions || lacks_records) {
        return Ok(());
    }
    if lacks_records {
        let what = "transaction records may be lost: one that was in flight may be applied in part, and a retried one twice";
        repair.lost.push(Loss::of(what));
    }
    let (engine, snapshot) = (repair.engine, repair.engine.snapshot());
    let scan = |table| snapshot.scan(&rows.of(table).0, &rows.of(table).1);
    repair.list_holes(&keys.first(RANGE_LIVE), &rows.of(RANGE_LIVE));
    for pair in scan(RANGE_LIVE) {
        let (row, record) = pair?;
        let (key, live) = (&row[PREFIX..], Live::decode(&record)?);
        if live.value.is_none() && engine.get(&codec::version(keys, key, live.at))?.is_none() {
            repair.lost.push(Loss::of_key(key, "lost"));
            repair.set(&row, Change::Delete)?;
        }
    }
    repair.flush(None)?;
    // Without a live row, a key's newest version has to be a deletion.
    let (mut newest, mut is_orphan) = (Bytes::new(), false);
    for pair in scan(RANGE_PAST) {
        let (row, record) = pair?;
        if !are_of_one_key(&row, &newest) {
            let live = keys.with_rest(RANGE_LIVE, &codec::read_version(&row)?.0);
            is_orphan = codec::decode_value(&record)?.is_some() && engine.get(&live)?.is_none();
            newest = row.clone();
        }
        if is_orphan {
            repair.set(&row, Change::Delete)?;
        }
    }
    // The floor stays below all transactions in flight.
    let (mut floor, mut undecided) = (meta.newest, 0);
    for part in codec::all_undecided(&snapshot, rows) {
        let ((at, _), part) = part?;
        (floor, undecided) = (floor.min(at.before()), undecided + 1);
        for key in &part.keys {
            if repair.has_hole(&(codec::version(keys, key, at), codec::version_end(keys, key))) {
                repair.lost.push(Loss::of_key(
                    key,
                    "lost or outdated if the transaction in flight aborts",
                ));
            }
        }
    }
    for record in codec::all_records(&snapshot, rows) {
        floor = floor.min(record?.0.at.before());
    }
    meta.standing.undecided = undecided;
    if lacks_versions {
        meta.standing.floor = meta.standing.floor.max(floor);
        repair.lost.push(Loss::of(format!(
            "the history up to timestamp {} is compacted",
            floor.0
        )));
    }
    repair.flush(Some(meta.mark(mark.group)))
}
