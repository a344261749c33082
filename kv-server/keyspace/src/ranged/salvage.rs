//! Makes a range consistent after it has lost rows, so that no older version takes the place of a lost one.

use bytes::Bytes;
use multiraft::ranged::Timestamp;

use super::codec::{self, RangeMeta};
use super::expiring::{has_expired, without_header};
use super::extents;
use super::piece::Piece;
use super::uploads::Uploads;
use super::versions::Live;
use crate::mvcc::read::Read as _;
use crate::state::buffer::RowBuffer;
use crate::state::codec::{
    PREFIX, RANGE_ATTEMPT, RANGE_EXTENT, RANGE_LIVE, RANGE_PAST, RANGE_PIECE, RANGE_REQUEST,
    RANGE_UNDECIDED, RANGE_WRITTEN, are_of_one_key, read_numbered,
};
use crate::state::repair::{Loss, Repair};
use flotilla_engine::{Change, EngineError, Mark};

pub(crate) fn repair(repair: &mut Repair<'_>, mark: Mark) -> Result<(), EngineError> {
    let mut meta = RangeMeta::decode(mark.record)?;
    let (keys, rows) = (meta.keys(), meta.rows());
    let lacks = |tables: &[u8]| tables.iter().any(|table| repair.has_hole(&rows.of(*table)));
    let lacks_versions = lacks(&[
        RANGE_LIVE,
        RANGE_PAST,
        RANGE_WRITTEN,
        RANGE_EXTENT,
        RANGE_PIECE,
    ]);
    let lacks_records = lacks(&[RANGE_REQUEST, RANGE_UNDECIDED, RANGE_ATTEMPT]);
    if !meta.standing.has_begun || !(lacks_versions || lacks_records) {
        return Ok(());
    }
    if lacks_records {
        let what = "transaction records may be lost: one that was in flight may be applied in part, and a retried one twice";
        repair.lost.push(Loss::of(what));
    }
    let uploads = repair_uploads(repair, &meta)?;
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
        // The walk may have lost the rows that lead it here. Then a deletion must not expire before the versions that it hides.
        is_orphan |= has_expired(&record, meta.standing.floor);
        if is_orphan {
            repair.set(&row, Change::Delete)?;
        } else if has_expired(&record, Timestamp::MAX) {
            repair.set(&row, Change::Put(without_header(record)))?;
        }
    }
    // The floor stays below all transactions in flight.
    let (mut floor, mut undecided) = (meta.newest.min(uploads.floor_max()), uploads.undecided());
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
    (meta.standing.undecided, meta.uploads) = (undecided, uploads.encode_states());
    if lacks_versions {
        meta.standing.floor = meta.standing.floor.max(floor);
        repair.lost.push(Loss::of(format!(
            "the history up to timestamp {} is compacted",
            floor.0
        )));
    }
    repair.flush(Some(meta.mark(mark.group)))
}

/// Rebuilds the lost headers of pieces, and removes the headers of lost pieces.
fn repair_uploads(repair: &mut Repair<'_>, meta: &RangeMeta) -> Result<Uploads, EngineError> {
    let (engine, keys, rows) = (repair.engine, meta.keys(), meta.rows());
    let (snapshot, pieces) = (engine.snapshot(), rows.of(RANGE_PIECE));
    let known = Uploads::read(&snapshot, meta)?;
    if !meta.uploads.is_empty()
        && repair.has_hole(&pieces)
        && repair.has_hole(&rows.of(RANGE_EXTENT))
    {
        repair.lost.push(Loss::of(
            "a large transaction may be applied in part, so any of its keys may be outdated",
        ));
    }
    for header in extents::all(&snapshot, rows) {
        let header = header?;
        if header.is_piece() && !engine.get_with(&header.row(keys, RANGE_PIECE), &mut |_| ())? {
            repair.set(&header.row(keys, RANGE_EXTENT), Change::Delete)?;
            if known
                .get(header.number)
                .is_some_and(|upload| upload.at().is_some())
            {
                let what = "the writes of a large transaction are lost, so these may be outdated";
                repair
                    .lost
                    .push(Loss::of_keys(&header.start, &header.record.end, what));
            }
        }
    }
    for pair in snapshot.scan(&pieces.0, &pieces.1) {
        let (row, record) = pair?;
        let (first, id) = read_numbered(&row)?;
        let header = codec::numbered(keys, RANGE_EXTENT, &first, id);
        if engine.get(&header)?.is_none() {
            let mut rebuilt = RowBuffer::new();
            Uploads::default().add(
                (Timestamp(id), 0),
                &Piece::decode(record)?,
                keys,
                &mut rebuilt,
            );
            let record = rebuilt.get(&header).flatten();
            repair.set(&header, record.map_or(Change::Delete, Change::Put))?;
        }
    }
    repair.flush(None)?;
    Uploads::read(&engine.snapshot(), meta)
}
