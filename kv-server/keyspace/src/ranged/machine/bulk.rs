//! Applies the entries about pieces: the steps of an upload, and sorted writes of many keys.

use std::ops::Range;

use bytes::{Bytes, BytesMut};
use multiraft::ranged::upload::{Adoption, Bug, is_on};
use multiraft::ranged::{Span, Timestamp};

use super::{Changes, ROW_BYTES, RangeMachine};
use crate::ranged::attempts::to_attempt;
use crate::ranged::codec;
use crate::ranged::command::RangeCommand;
use crate::ranged::extents::{self, Extent, Record};
use crate::ranged::home::Rows;
use crate::ranged::piece::Piece;
use crate::ranged::uploads::{UploadState, read_piece};
use crate::ranged::versions::{Live, Versions};
use crate::state::codec::{FORMAT, PREFIX, RANGE_LIVE, RANGE_PAST, damaged};
use crate::state::lookups::Lookups;
use flotilla_engine::lsm::BulkRead;
use flotilla_engine::{EngineError, Seeker, Snapshot};
use flotilla_proto::range::command::BulkOp;
use flotilla_proto::range::command::Op;
use flotilla_proto::range::{Adopt, Packed};

/// The pieces that one entry discards. All replicas must agree on it.
const DISCARDED_PIECES: usize = 1_000;
/// A dense write passes at most so many other live keys for each of its own, and saves up at most so many. All replicas must agree on
/// these and the next two, because a merge copies the rows that they decide.
const PASSED_PER_KEY: usize = 3;
const PASSED_MAX: usize = 64;
/// A dense write has at least so many keys, or a whole piece.
const DENSE_KEYS_MIN: usize = 64;
/// The keys that are looked up one by one before the next search for a dense write.
const SPARSE_KEYS: usize = 240;

impl RangeMachine {
    /// False if the entry does nothing. The engine must have all earlier entries.
    #[inline(never)]
    pub(super) fn apply_bulk(
        &mut self,
        op: BulkOp,
        changes: &mut Changes,
    ) -> Result<bool, EngineError> {
        let (home, uploads) = (self.meta.keys(), &mut self.attempts.uploads);
        match op {
            BulkOp::Upload(packed) => return self.add_piece(packed, changes),
            BulkOp::Adopt(adopt) => return self.adopt(adopt, changes),
            BulkOp::Fold(id) => {
                let upload = uploads.get(Timestamp(id));
                let Some((at, header)) =
                    upload.and_then(|one| Some((one.folds_at()?, one.first().clone())))
                else {
                    return Ok(false);
                };
                let _uncached = BulkRead::start();
                let piece = read_piece(self.engine.snapshot().as_ref(), home, &header)?;
                uploads.remove(&header, home, changes);
                self.write_piece(at, &piece, changes)?;
            }
            BulkOp::Discard(id) => {
                for count in 0..DISCARDED_PIECES {
                    let upload = uploads.get(Timestamp(id));
                    let open =
                        upload.filter(|one| one.at().is_none() || is_on(Bug::DiscardsAdopted));
                    let Some(header) = open.map(|one| one.first().clone()) else {
                        return Ok(count > 0);
                    };
                    uploads.remove(&header, home, changes);
                }
            }
            BulkOp::WritePiece(Packed { number, piece, .. }) => {
                let (at, piece) = (Timestamp(number), Piece::decode(piece)?);
                self.store.schema_writes().add_from(piece.key(0), at);
                self.write_piece(at, &piece, changes)?;
            }
        }
        Ok(true)
    }

    /// True also if an earlier copy of the piece is there.
    fn add_piece(&mut self, packed: Packed, changes: &mut Changes) -> Result<bool, EngineError> {
        let (id, piece) = (Timestamp(packed.number), Piece::decode(packed.piece)?);
        let (span, standing) = (piece.span(), &self.meta.standing);
        if !standing.has_begun || !standing.bounds.covers(&span) {
            return Ok(false);
        }
        if let Some(upload) = self.attempts.uploads.get(id) {
            if let Some(known) = upload.first_within(&span.start, &span.end)
                && !is_on(Bug::PieceStoredTwice)
            {
                return Ok(known.span().covers(&span));
            }
            if upload.state != UploadState::Open && !is_on(Bug::PieceJoinsAdopted) {
                return Ok(false);
            }
        }
        (self.attempts.uploads).add((id, packed.owner), &piece, self.meta.keys(), changes);
        Ok(true)
    }

    fn adopt(
        &mut self,
        Adopt { id, keys, command }: Adopt,
        changes: &mut Changes,
    ) -> Result<bool, EngineError> {
        let (at, ends, state, stage) = match RangeCommand::decode(&command) {
            Ok((_, RangeCommand::Transaction(Op::Write(write)))) => {
                let at = Timestamp(write.timestamp);
                (at, write.changes, UploadState::Committed(at), None)
            }
            Ok((_, RangeCommand::Transaction(Op::Stage(mut stage)))) => {
                let attempt = to_attempt(stage.attempt.clone().unwrap_or_default());
                (
                    attempt.at,
                    std::mem::take(&mut stage.changes),
                    UploadState::Adopted(attempt),
                    Some(stage),
                )
            }
            _ => return Err(damaged("the adoption of an upload cannot be decoded")),
        };
        let (id, uploads) = (Timestamp(id), &mut self.attempts.uploads);
        let Some(first) =
            (ends.first()).filter(|first| uploads.can_adopt(Adoption { id, keys }, &first.key))
        else {
            return Ok(false);
        };
        uploads.set_state(id, state);
        self.meta.written += uploads.get(id).map_or(0, |upload| upload.bytes);
        if !is_on(Bug::AdoptionKeepsNewest) {
            self.meta.newest = self.meta.newest.max(at);
        }
        self.store.schema_writes().add_from(&first.key, at);
        if let Some(stage) = stage {
            self.attempts.stage(self.meta.keys(), stage, changes);
        }
        Ok(true)
    }

    /// Divides the pieces and the dense writes that have keys on both sides of a key.
    pub(super) fn cut_extents_at(
        &mut self,
        key: &Bytes,
        changes: &mut Changes,
    ) -> Result<(), EngineError> {
        let (snapshot, home) = (self.engine.snapshot(), self.meta.keys());
        for extent in extents::all(&snapshot, self.meta.rows()) {
            let mut extent = extent?;
            if extent.start >= key {
                break;
            }
            if extent.record.end <= key || (extent.is_piece() && is_on(Bug::SplitKeepsPiece)) {
                continue;
            }
            let mut halves = [extent.span(), extent.span()];
            (halves[0].end, halves[1].start) = (key.clone(), key.clone());
            let (id, uploads) = (extent.number, &mut self.attempts.uploads);
            if let Some(upload) = uploads.get(id).filter(|_| extent.is_piece()) {
                let (state, piece) = (
                    upload.state.clone(),
                    read_piece(snapshot.as_ref(), home, &extent)?,
                );
                uploads.remove(&extent, home, changes);
                for half in halves.iter().filter_map(|half| piece.cut(half)) {
                    uploads.add((id, extent.record.owner), &half, home, changes);
                }
                uploads.set_state(id, state);
                continue;
            }
            for Span { start, end } in halves {
                (extent.start, extent.record.end) = (start, end);
                extent.put(home, changes);
            }
        }
        Ok(())
    }

    fn write_piece(
        &mut self,
        at: Timestamp,
        piece: &Piece,
        changes: &mut Changes,
    ) -> Result<(), EngineError> {
        let (engine, keys) = (self.engine.as_ref(), self.meta.keys());
        let snapshot = engine.snapshot();
        let (from, to) = Rows {
            home: keys,
            bounds: &piece.span(),
        }
        .of(RANGE_PAST);
        let may_be_late = at < self.meta.newest
            && snapshot
                .cursor(&from, &to, false)
                .visit(&mut |_, _| false)?;
        self.meta.newest = self.meta.newest.max(at);
        self.meta.written += piece.bytes().len() as u64;
        if piece.writes().any(|(_, value)| value.is_none()) {
            self.store.deletions().forget(at);
        }
        changes.reserve(2 * piece.bytes().len() + ROW_BYTES * piece.keys());
        let mut writer = Writer {
            versions: Versions {
                engine,
                keys,
                changes,
            },
            past: may_be_late.then(|| (snapshot.seeker(&from, &to), BytesMut::new())),
            piece,
            at,
            next: 0,
            can_expire: self.can_expire,
            has_headers: false,
        };
        while writer.next < piece.keys() {
            let first = writer.next;
            writer.write_while_dense(snapshot.as_ref())?;
            if writer.next - first >= DENSE_KEYS_MIN.min(piece.keys()) {
                let Span { start, end } = piece.span_of(first..writer.next);
                let record = Record {
                    end,
                    ..Record::default()
                };
                Extent {
                    start,
                    number: at,
                    record,
                }
                .put(keys, writer.versions.changes);
                continue;
            }
            let end = piece.keys().min(writer.next + SPARSE_KEYS);
            let mut lookups = Lookups::new(engine, &self.readers, keys, RANGE_LIVE);
            for nth in writer.next..end {
                let stored = lookups.next(&mut (nth..end).map(|nth| Some(piece.key(nth))));
                let former = writer.versions.live(piece.key(nth), stored)?;
                writer.write(former.as_deref(), false)?;
            }
            writer.list(first..end);
        }
        if writer.has_headers {
            let headers = self.meta.headers.get_or_insert_default();
            headers.greatest = headers.greatest.max(at);
        }
        Ok(())
    }
}

/// Turns the writes of a piece into versions, in order.
struct Writer<'a> {
    versions: Versions<'a>,
    /// Finds the deletions that follow the timestamp, with a buffer for its bounds. None if there are none.
    past: Option<(Box<dyn Seeker + 'a>, BytesMut)>,
    piece: &'a Piece,
    at: Timestamp,
    next: usize,
    can_expire: bool,
    /// Whether it may have written an expiring version.
    has_headers: bool,
}

impl Writer<'_> {
    /// Writes the next key, given its live row.
    fn write(&mut self, former: Option<&[u8]>, is_dense: bool) -> Result<(), EngineError> {
        let ((key, value), keys) = (self.piece.write(self.next), self.versions.keys);
        self.next += 1;
        let mut is_deleted = false;
        if let (None, Some((past, bounds))) = (former, &mut self.past) {
            bounds.clear();
            codec::put_version(bounds, keys, key, Timestamp::MAX);
            codec::put_version(bounds, keys, key, self.at);
            let (from, to) = bounds.split_at(bounds.len() / 2);
            is_deleted =
                past.visit(from, to, &mut |_, _| false)? && !is_on(Bug::UploadRevivesDeleted);
        }
        let former = former.map(Live::decode).transpose()?;
        let expires = is_dense && self.can_expire;
        self.has_headers |= expires && (former.is_some() || value.is_none());
        self.versions
            .add((key, self.at, value), former, || is_deleted, expires)
    }

    /// Writes at least one key. It takes the live rows from one scan, until that passes too many others.
    fn write_while_dense(&mut self, snapshot: &dyn Snapshot) -> Result<(), EngineError> {
        let (piece, home) = (self.piece, self.versions.keys);
        let (from, to) = Rows {
            home,
            bounds: &piece.span_of(self.next..piece.keys()),
        }
        .of(RANGE_LIVE);
        let (mut credit, mut failure) = (0, None);
        let mut meet = |live: &[u8], record: &[u8]| {
            // The scan ends at the last key, so one is left.
            loop {
                let order = piece.key(self.next).cmp(live);
                if order.is_gt() {
                    return Ok(usize::checked_sub(credit, 1)
                        .map(|left| credit = left)
                        .is_some());
                }
                self.write(order.is_eq().then_some(record), true)?;
                credit = PASSED_MAX.min(credit + PASSED_PER_KEY);
                if order.is_eq() {
                    return Ok(true);
                }
            }
        };
        let is_stopped = snapshot
            .cursor(&from, &to, false)
            .visit(&mut |row, record| {
                meet(&row[PREFIX..], record).map_err(|error: EngineError| failure = Some(error))
                    == Ok(true)
            })?;
        while !is_stopped && self.next < piece.keys() {
            self.write(None, true)?;
        }
        failure.map_or(Ok(()), Err)
    }

    /// Adds keys to the table of written keys.
    fn list(&mut self, writes: Range<usize>) {
        for nth in writes {
            self.versions.changes.put_with(
                |out| codec::put_written(out, self.versions.keys, self.piece.key(nth), self.at),
                |out| out.extend_from_slice(&[FORMAT]),
            );
        }
    }
}
