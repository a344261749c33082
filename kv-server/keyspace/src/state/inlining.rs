//! Moves the long values of maps, which formats up to 11 stored apart, into their live rows. Blind writes wait for that, because they would
//! leave such a value behind.
//!
//! The canonical rows do not change. No write stores a map's value apart any more, so one pass over the version table is enough.

use std::ops::ControlFlow;

use bytes::Bytes;

use super::canonical::live_row;
use super::codec::{self, Keys};
use super::live::{self, MAP_ROOT, is_map_row};
use super::spill::Changes;
use crate::mvcc::read::{Read, behind};
use flotilla_engine::lsm::BulkRead;
use flotilla_engine::{Change, EngineError};

/// One step reads about this much, in a few milliseconds. Each row counts [`ROW_BYTES`] beside its record.
const STEP_BYTES: usize = if cfg!(test) { 2_000 } else { 1 << 20 };
const ROW_BYTES: usize = 512;

/// The engine key at which the pass starts.
pub(super) fn start(keys: Keys) -> Bytes {
    keys.version(MAP_ROOT.as_bytes(), i64::MAX)
}

/// Returns the changes of one step, and the start of the next one if there is any.
pub(super) fn step(
    read: &dyn Read,
    keys: Keys,
    from: &[u8],
) -> Result<(Changes, Option<Bytes>), EngineError> {
    let _bulk = BulkRead::start();
    let (mut changes, mut bytes, mut next) = (Changes::new(), 0, None);
    read.visit(from, &keys.version(b".m0", i64::MAX), &mut |at, record| {
        let at = Bytes::copy_from_slice(at);
        let (key, modified) = codec::split_version(&at)?;
        if is_map_row(&key)
            && let Some(row) = read.get(&keys.live(&key))?
            && matches!(live::numbers(&row)?, (latest, None) if latest.modified == modified)
        {
            let (_, row) = live_row(&key, modified, Bytes::copy_from_slice(record))?;
            changes.insert(keys.live(&key), Change::Put(row));
            changes.insert(at.clone(), Change::Delete);
        }
        bytes += ROW_BYTES + record.len();
        if bytes < STEP_BYTES {
            return Ok(ControlFlow::Continue(()));
        }
        next = Some(behind(&at));
        Ok(ControlFlow::Break(()))
    })?;
    Ok((changes, next))
}
