//! Tells the engine where the marks of all kinds of group have their floors.

use flotilla_engine::expiry::Interval;
use flotilla_engine::{Engine, Mark};

use super::expiry;
use super::groups::is_range;
use crate::ranged::RangeMeta;

pub(crate) fn of(mark: &Mark) -> Vec<Interval> {
    if !is_range(mark.group) {
        return expiry::floor_of(mark);
    }
    let meta = RangeMeta::decode(mark.record.clone()).ok();
    Vec::from_iter(meta.and_then(|meta| meta.floor()))
}

/// False if rows never expire in this engine.
pub(crate) fn register(engine: &dyn Engine) -> bool {
    engine.expire_intervals_by(Box::new(of))
}
