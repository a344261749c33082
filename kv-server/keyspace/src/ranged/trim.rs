//! Removes what nobody can ask for any more: versions that newer ones hide at the floor, deletions there, and requests that are forgotten.
//!
//! Each member does it at its own pace, in a walk over what was written lately: the oldest of a key first.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use multiraft::ranged::{Standing, Timestamp};

use super::codec;
use super::expiring::has_expired;
use super::extents::Extent;
use super::home::Rows;
use super::versions::Live;
use crate::mvcc::read::Read as _;
use crate::state::buffer::RowBuffer as Changes;
use crate::state::codec::{
    Keys, RANGE_EXTENT, RANGE_LIVE, RANGE_PAST, RANGE_REQUEST, RANGE_WRITTEN, are_of_one_key,
};
use flotilla_engine::lsm::BulkRead;
use flotilla_engine::{Encoded, EngineError, Snapshot};

/// The tables of a walk, in its order.
const TABLES: [u8; 3] = [RANGE_WRITTEN, RANGE_EXTENT, RANGE_REQUEST];

/// A walk at one floor, and where it is.
#[derive(Clone, Debug, Default)]
pub(super) struct Trimming {
    /// A position in [`TABLES`].
    table: usize,
    /// The next key; none for the first of the table.
    next: Option<Bytes>,
    /// The scans of dense writes have passed the table of the past up to here, so overlapping ones cost no more than one.
    scanned_to: Bytes,
}

/// The rows that one step found. They stay useless whatever the range applies later.
pub(super) struct Step {
    pub(super) deletes: Option<Encoded>,
    /// The rest of the walk; none at its end.
    pub(super) next: Option<Trimming>,
}

impl Trimming {
    /// Looks at about so many rows. Any thread may call it.
    pub(super) fn step(
        mut self,
        snapshot: &Arc<dyn Snapshot>,
        home: Keys,
        standing: &Standing,
        mut left: usize,
    ) -> Result<Step, EngineError> {
        let (_uncached, mut deletes) = (BulkRead::start(), Changes::new());
        while let Some(&table) = TABLES.get(self.table).filter(|_| left > 0) {
            let (first, end) = Rows {
                home,
                bounds: &standing.bounds,
            }
            .of(table);
            for pair in snapshot.scan(&self.next.take().unwrap_or(first), &end) {
                let pair = pair?;
                let is_expired = left > 0
                    && match table {
                        RANGE_REQUEST => {
                            codec::decode_request(pair.1.clone())?.at <= standing.forgotten
                        }
                        RANGE_WRITTEN => {
                            let (key, at) = codec::split_written(&pair.0)?;
                            if at <= standing.floor {
                                hidden_by(snapshot, home, &key, at, &mut deletes)?;
                            }
                            at <= standing.floor
                        }
                        _ => {
                            let extent = Extent::decode(&pair)?;
                            let rows = Rows {
                                home,
                                bounds: &extent.span(),
                            };
                            !extent.is_piece()
                                && extent.number <= standing.floor
                                && self.scan(
                                    snapshot,
                                    rows,
                                    standing.floor,
                                    &mut left,
                                    &mut deletes,
                                )?
                        }
                    };
                if is_expired {
                    deletes.set((&pair.0, None));
                } else if left == 0 {
                    self.next = Some(Bytes::copy_from_slice(&pair.0));
                    break;
                }
                left = left.saturating_sub(1);
            }
            self.table += usize::from(self.next.is_none());
        }
        Ok(Step {
            deletes: (!deletes.is_empty())
                .then(|| deletes.encode())
                .transpose()?,
            next: (self.table < TABLES.len()).then_some(self),
        })
    }

    /// Finds the useless versions of an interval. False if it has stopped early. It stops only between two keys, so that no deletion goes
    /// before the versions that it hides.
    fn scan(
        &mut self,
        snapshot: &Arc<dyn Snapshot>,
        rows: Rows<'_>,
        floor: Timestamp,
        left: &mut usize,
        deletes: &mut Changes,
    ) -> Result<bool, EngineError> {
        let ((from, to), live) = (rows.of(RANGE_PAST), rows.of(RANGE_LIVE));
        if to <= self.scanned_to {
            return Ok(true);
        }
        let from = from.max(std::mem::replace(&mut self.scanned_to, to.clone()));
        let (mut live, mut last, mut are_hidden) =
            (snapshot.seeker(&live.0, &live.1), Vec::new(), false);
        snapshot.visit(&from, &to, &mut |row, record| {
            if !are_of_one_key(row, &last) {
                if *left == 0 {
                    self.scanned_to = Bytes::copy_from_slice(&row[..row.len() - 8]);
                    return Ok(ControlFlow::Break(()));
                }
                row.clone_into(&mut last);
                are_hidden = false;
            }
            *left = left.saturating_sub(1);
            if has_expired(record, floor) {
                // The engine drops it after the walk.
                are_hidden = true;
                return Ok(ControlFlow::Continue(()));
            }
            let mut is_useless = are_hidden;
            if !are_hidden
                && let (key, at) = codec::read_version(row)?
                && at <= floor
            {
                (are_hidden, is_useless) = (true, codec::decode_value(record)?.is_none());
                if !is_useless {
                    let mut newest = Ok(at);
                    let see =
                        &mut |record: &[u8]| newest = Live::decode(record).map(|live| live.at);
                    rows.home
                        .with_key(RANGE_LIVE, &key, |row| live.get(row, see))?;
                    is_useless = (at.plus(1)..=floor).contains(&newest?);
                }
            }
            if is_useless {
                deletes.set((row, None));
            }
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(self.scanned_to == to)
    }
}

/// The versions that one at or below the floor makes useless, itself among them if it is a deletion.
fn hidden_by(
    snapshot: &Arc<dyn Snapshot>,
    keys: Keys,
    key: &[u8],
    at: Timestamp,
    deletes: &mut Changes,
) -> Result<(), EngineError> {
    let (from, to) = (codec::version(keys, key, at), codec::version_end(keys, key));
    for pair in snapshot.scan(&from, &to) {
        let (version, record) = pair?;
        let is_hidden = version != from || codec::decode_value(&record)?.is_none();
        if is_hidden && deletes.get(&version).is_some() {
            // So are all older ones.
            break;
        }
        if is_hidden {
            deletes.set((&version, None));
        }
    }
    Ok(())
}
