//! Merges the committed uploads of a range with its versions. For each key the newest timestamp wins, and so does a newer deletion.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use multiraft::ranged::upload::{Bug, is_on};
use multiraft::ranged::{Span, Timestamp};

use super::{Reading, See};
use crate::mvcc::read::Read as _;
use crate::ranged::codec;
use crate::ranged::extents::{self, Extent};
use crate::ranged::home::Rows;
use crate::ranged::piece::Piece;
use crate::ranged::uploads::{Upload, Uploads, read_piece};
use crate::ranged::versions::Live;
use crate::state::codec::{PREFIX, RANGE_LIVE, RANGE_PAST};
use flotilla_engine::EngineError;

/// The extents that a search for changes keeps in memory.
const EXTENTS_MAX: usize = if cfg!(test) { 2 } else { 1_024 };

/// The versions at other timestamps that a search for changes passes before it seeks.
const PASSED_MAX: usize = if cfg!(test) { 2 } else { 128 };

/// The uploads of one view.
pub(in crate::ranged) struct Overlay {
    pub(in crate::ranged) uploads: Uploads,
    /// The piece that was read last, by upload.
    pieces: Mutex<BTreeMap<Timestamp, Piece>>,
}

impl Overlay {
    #[inline]
    pub(in crate::ranged) fn of(uploads: &Uploads) -> Option<Box<Self>> {
        (!uploads.is_empty()).then(|| {
            Box::new(Self {
                uploads: uploads.clone(),
                pieces: Mutex::default(),
            })
        })
    }
}

/// The writes of one upload that a scan has not passed yet. There is at least one.
struct Cursor<'a> {
    at: Timestamp,
    upload: &'a Upload,
    piece: Piece,
    writes: Range<usize>,
    /// The table of the past has rows in their interval.
    has_past: bool,
    /// The rest of the scan after this piece.
    rest: Span,
}

/// The writes of several uploads in the order of a scan.
struct Merged<'a> {
    reading: &'a Reading<'a>,
    cursors: Vec<Cursor<'a>>,
    is_backward: bool,
}

impl<'a> Merged<'a> {
    fn add(
        &mut self,
        at: Timestamp,
        upload: &'a Upload,
        mut rest: Span,
    ) -> Result<(), EngineError> {
        let next = if self.is_backward {
            Upload::last_within
        } else {
            Upload::first_within
        };
        while let Some(header) = next(upload, &rest.start, &rest.end).filter(|_| !rest.is_empty()) {
            let (piece, bounds) = (
                self.reading.piece(header)?,
                &extents::clip(&header.span(), &rest),
            );
            let writes = piece.within(bounds);
            match self.is_backward {
                true => rest.end = header.start.clone(),
                false => rest.start = header.record.end.clone(),
            }
            if !writes.is_empty() {
                let has_past = self.reading.has_rows(
                    Rows {
                        home: self.reading.keys,
                        bounds,
                    }
                    .of(RANGE_PAST),
                )?;
                self.cursors.push(Cursor {
                    at,
                    upload,
                    piece,
                    writes,
                    has_past,
                    rest,
                });
                break;
            }
        }
        Ok(())
    }

    fn write(&self, nth: usize) -> (&[u8], Option<&[u8]>) {
        let Cursor { piece, writes, .. } = &self.cursors[nth];
        piece.write(if self.is_backward {
            writes.end - 1
        } else {
            writes.start
        })
    }

    fn advance(&mut self, nth: usize) -> Result<(), EngineError> {
        let writes = &mut self.cursors[nth].writes;
        match self.is_backward {
            true => writes.end -= 1,
            false => writes.start += 1,
        }
        if writes.start < writes.end {
            return Ok(());
        }
        let Cursor {
            at, upload, rest, ..
        } = self.cursors.swap_remove(nth);
        self.add(at, upload, rest)
    }

    /// The cursor with the next key. It drops the writes of that key that this one overrides.
    fn next(&mut self) -> Result<Option<usize>, EngineError> {
        let (mut best, mut other) = (0, 1);
        while other < self.cursors.len() {
            let order = self.write(other).0.cmp(self.write(best).0);
            if order.is_eq() {
                self.advance(std::cmp::min_by_key(best, other, |nth| {
                    self.cursors[*nth].at
                }))?;
                (best, other) = (0, 0);
            } else if order.is_lt() != self.is_backward {
                best = other;
            }
            other += 1;
        }
        Ok((!self.cursors.is_empty()).then_some(best))
    }

    /// Shows all keys up to that of a stored version, or all that are left. False if `see` has stopped the scan.
    fn show_through(
        &mut self,
        mut stored: Option<(&[u8], Timestamp, &[u8])>,
        see: &mut See<'_>,
    ) -> Result<bool, EngineError> {
        while let Some(nth) = self.next()? {
            let ((key, value), Cursor { at, has_past, .. }) = (self.write(nth), &self.cursors[nth]);
            let same = match stored {
                Some((other, ..)) if other == key => stored.take(),
                Some((other, ..)) if (other < key) != self.is_backward => break,
                _ => None,
            };
            let newest = match (same, value) {
                (Some((_, later, value)), _) if later > *at && !is_on(Bug::UploadHidesLater) => {
                    Some((later, value))
                }
                (None, Some(_)) if *has_past && self.reading.is_written_after(key, *at)? => None,
                _ => value.map(|value| (*at, value)),
            };
            if newest.is_some_and(|(at, value)| !see(key, at, value)) {
                return Ok(false);
            }
            self.advance(nth)?;
            if same.is_some() {
                break;
            }
        }
        Ok(stored.is_none_or(|(key, at, value)| see(key, at, value)))
    }
}

impl<'a> Reading<'a> {
    fn committed(&self) -> impl Iterator<Item = (Timestamp, &'a Upload)> + use<'a> {
        self.overlay
            .into_iter()
            .flat_map(|overlay| overlay.uploads.committed())
    }

    fn piece(&self, header: &Extent) -> Result<Piece, EngineError> {
        let pieces = self
            .overlay
            .expect("headers come from the overlay")
            .pieces
            .lock();
        let mut pieces = pieces.unwrap_or_else(PoisonError::into_inner);
        if let Some(piece) = pieces
            .get(&header.number)
            .filter(|piece| piece.key(0) == header.start)
        {
            return Ok(piece.clone());
        }
        let piece = read_piece(self.snapshot.as_ref(), self.keys, header)?;
        pieces.insert(header.number, piece.clone());
        Ok(piece)
    }

    fn has_rows(&self, (from, to): (Bytes, Bytes)) -> Result<bool, EngineError> {
        Ok(from < to
            && self
                .snapshot
                .cursor(&from, &to, false)
                .visit(&mut |_, _| false)?)
    }

    /// Whether the table of the past has a version of a key between `at` and the read.
    fn is_written_after(&self, key: &[u8], at: Timestamp) -> Result<bool, EngineError> {
        self.has_rows((
            codec::version_below(self.keys, key, self.at),
            codec::version(self.keys, key, at),
        ))
    }

    /// The newest uploaded write of a key within some timestamps.
    pub(super) fn uploaded(
        &self,
        key: &[u8],
        within: Range<Timestamp>,
    ) -> Result<Option<(Timestamp, Option<Bytes>)>, EngineError> {
        let mut newest = None;
        for (at, upload) in self.committed().filter(|(at, _)| within.contains(at)) {
            if let Some(header) = upload.piece_around(key) {
                newest = newest.max(self.piece(header)?.get(key).map(|value| (at, value)));
            }
        }
        Ok(newest)
    }

    /// Whether the read may meet uploaded writes from `start` up to `end`.
    #[inline(never)]
    pub(super) fn meets_upload(&self, start: &[u8], end: &[u8]) -> bool {
        self.committed()
            .any(|(at, upload)| at < self.at && upload.first_within(start, end).is_some())
    }

    /// The same for one key.
    #[inline(never)]
    pub(super) fn may_be_uploaded(&self, key: &[u8]) -> bool {
        self.committed()
            .any(|(at, upload)| at < self.at && upload.piece_around(key).is_some())
    }

    /// The version of a key, given its stored one.
    #[inline(never)]
    pub(super) fn get_overlaid(
        &self,
        key: &[u8],
        stored: Option<(Timestamp, Bytes)>,
    ) -> Result<Option<(Timestamp, Bytes)>, EngineError> {
        let since = stored
            .as_ref()
            .filter(|_| !is_on(Bug::UploadHidesLater))
            .map_or(Timestamp::ZERO, |(at, _)| *at);
        Ok(match self.uploaded(key, since..self.at)? {
            None => stored,
            Some((at, Some(_))) if stored.is_none() && self.is_written_after(key, at)? => None,
            Some((at, value)) => value.map(|value| (at, value)),
        })
    }

    #[inline(never)]
    pub(super) fn visit_overlaid(
        &self,
        span: &Span,
        is_backward: bool,
        see: &mut See<'_>,
    ) -> Result<(), EngineError> {
        let mut merged = Merged {
            reading: self,
            cursors: Vec::new(),
            is_backward,
        };
        for (at, upload) in self.committed().filter(|(at, _)| *at < self.at) {
            merged.add(at, upload, span.clone())?;
        }
        let mut continues = Ok(true);
        self.visit_stored(span, is_backward, &mut |key, at, value| {
            continues = merged.show_through(Some((key, at, value)), see);
            matches!(continues, Ok(true))
        })?;
        if continues? {
            merged.show_through(None, see)?;
        }
        Ok(())
    }

    /// Shows the keys that uploads and dense writes have changed in an interval, perhaps with others, from a timestamp and key on and below
    /// the read's timestamp. If `see` returns false, it needs no later timestamp, and no later key of that one.
    pub(in crate::ranged) fn written_in_bulk(
        &self,
        rows: Rows<'_>,
        span: &Span,
        from: &(Timestamp, Bytes),
        see: &mut dyn FnMut(Timestamp, &[u8]) -> bool,
    ) -> Result<(), EngineError> {
        let mut from = from.clone();
        loop {
            let found = self.oldest_extents(rows, span, &from)?;
            let is_complete = found.len() < EXTENTS_MAX;
            for ((at, within), extent) in found {
                if !self.show_extent(&extent, at, &within, see)? {
                    return Ok(());
                }
                from = (at, within.end);
            }
            if is_complete {
                return Ok(());
            }
        }
    }

    /// The first committed extents from a timestamp and key on, by their timestamps and their parts of an interval.
    fn oldest_extents(
        &self,
        rows: Rows<'_>,
        span: &Span,
        from: &(Timestamp, Bytes),
    ) -> Result<BTreeMap<(Timestamp, Span), Extent>, EngineError> {
        let mut found = BTreeMap::new();
        for extent in extents::all(self.snapshot, rows) {
            let extent = extent?;
            let at = match extent.is_piece() {
                true if is_on(Bug::FeedSkipsUpload) => None,
                true => self
                    .overlay
                    .and_then(|all| all.uploads.get(extent.number)?.folds_at()),
                false => Some(extent.number),
            };
            let mut within = extents::clip(&extent.span(), span);
            if at == Some(from.0) {
                within.start = within.start.max(from.1.clone());
            }
            if let Some(at) = at.filter(|at| (from.0..self.at).contains(at) && !within.is_empty()) {
                found.insert((at, within), extent);
            }
            if found.len() > EXTENTS_MAX {
                found.pop_last();
            }
        }
        Ok(found)
    }

    /// False if `see` has refused a key.
    fn show_extent(
        &self,
        extent: &Extent,
        at: Timestamp,
        within: &Span,
        see: &mut dyn FnMut(Timestamp, &[u8]) -> bool,
    ) -> Result<bool, EngineError> {
        if extent.is_piece() {
            let piece = self.piece(extent)?;
            return Ok(piece.within(within).all(|nth| see(at, piece.key(nth))));
        }
        // A read as of `at` would seek once for each key with a history. Passing the other versions costs far less.
        let (from, to) = self.rows_in(within).of(RANGE_LIVE);
        let mut refused = None;
        self.snapshot.visit(&from, &to, &mut |row, record| {
            if Live::decode(record)?.at != at || see(at, &row[PREFIX..]) {
                return Ok(ControlFlow::Continue(()));
            }
            refused = Some(Bytes::copy_from_slice(&row[PREFIX..]));
            Ok(ControlFlow::Break(()))
        })?;
        let wanted = Span {
            start: within.start.clone(),
            end: refused.as_ref().unwrap_or(&within.end).clone(),
        };
        Ok(self.show_past(at, &wanted, see)? && refused.is_none())
    }

    fn rows_in<'s>(&self, bounds: &'s Span) -> Rows<'s> {
        Rows {
            home: self.keys,
            bounds,
        }
    }

    /// Shows the keys that have a past version at a timestamp. False if `see` has refused one.
    fn show_past(
        &self,
        at: Timestamp,
        within: &Span,
        see: &mut dyn FnMut(Timestamp, &[u8]) -> bool,
    ) -> Result<bool, EngineError> {
        let ((from, to), suffix) = (
            self.rows_in(within).of(RANGE_PAST),
            codec::version_suffix(at),
        );
        let (mut next, mut is_wanted) = (Some(from), true);
        while let Some(from) = next.take() {
            let mut passed = 0;
            self.snapshot.visit(&from, &to, &mut |row, _| {
                if row.ends_with(&suffix) {
                    passed = 0;
                    is_wanted = see(at, &codec::read_version(row)?.0);
                } else if passed == PASSED_MAX {
                    let (key, found) = codec::read_version(row)?;
                    next = Some(match found > at {
                        true => codec::version(self.keys, &key, at),
                        false => codec::version_end(self.keys, &key),
                    });
                } else {
                    passed += 1;
                }
                Ok(match is_wanted && next.is_none() {
                    true => ControlFlow::Continue(()),
                    false => ControlFlow::Break(()),
                })
            })?;
        }
        Ok(is_wanted)
    }
}
