//! The marks of ranges that do not run on this store.
//!
//! A mark is never removed. A range that has left keeps an *empty* one, at index 0, which claims no rows. A split gives its right half a mark
//! only if there is none at all: so a split that is applied late, or again, brings no range back.

use raft_log::{GroupId, Index};

use super::codec::RangeMeta;
use super::{MAP_GROUP, is_range};
use flotilla_engine::{Engine, EngineBatch, EngineError};

/// The ranges of which the engine has a state, each with the group number of its home. The map is left out.
///
/// # Errors
/// A mark cannot be decoded.
pub fn states(engine: &dyn Engine) -> Result<Vec<(GroupId, GroupId)>, EngineError> {
    let marks = engine.marks().into_iter();
    let ranges = marks.filter(|mark| is_range(mark.group) && mark.group != MAP_GROUP);
    let begun = ranges.filter(|mark| mark.index > Index::ZERO);
    begun
        .map(|mark| Ok((mark.group, RangeMeta::decode(mark.record)?.home.0)))
        .collect()
}

/// The home of one range, as [`states`] has it.
pub fn home(engine: &dyn Engine, group: GroupId) -> Result<Option<GroupId>, EngineError> {
    let meta = engine
        .snapshot_of(group)
        .1
        .map(RangeMeta::decode)
        .transpose()?;
    Ok(meta
        .filter(|meta| meta.index > Index::ZERO)
        .map(|meta| meta.home.0))
}

/// Gives a range an empty mark, and with it gives up its rows. If it applies its log from the first entry on, it does so in `home`. For the
/// thread that applies.
///
/// # Errors
/// The engine's.
pub fn clear(engine: &dyn Engine, group: GroupId, home: GroupId) -> Result<(), EngineError> {
    engine.write(EngineBatch {
        mark: Some(RangeMeta::new(home).mark(group)),
        ..EngineBatch::default()
    })
}

/// Gives a range an empty mark unless it has one, so that no split writes one while it runs. For the thread that applies.
///
/// # Errors
/// The engine's.
pub fn reserve(engine: &dyn Engine, group: GroupId) -> Result<(), EngineError> {
    match engine.snapshot_of(group) {
        (_, Some(_)) => Ok(()),
        (_, None) => clear(engine, group, group),
    }
}
