//! The questions whose answers differ between a range and a single-group keyspace. Outside `machine`, only this file knows `ranged`.

use bytes::Bytes;
use flotilla_engine::expiry::Interval;
use flotilla_engine::{Engine, EngineError, Mark};
use flotilla_machine::Applied;
use flotilla_proto::command::{Command, command::Op};
use prost::Message;

use super::codec::Meta;
use super::groups::is_range;
use super::log_entry::{Action, Proposed};
use super::repair::Repair;
use super::{expiry, txn_entry};

#[cfg(feature = "full")]
pub(super) mod range {
    use super::*;
    use crate::ranged::{RangeCommand, RangeMeta};

    pub(super) use crate::ranged::salvage::repair;

    pub(super) fn applied(mark: Mark) -> Result<Applied, EngineError> {
        Ok(RangeMeta::decode(mark.record)?.applied())
    }

    pub(super) fn floor(mark: &Mark) -> Option<Interval> {
        RangeMeta::decode(mark.record.clone()).ok()?.floor()
    }

    /// An entry of a range starts with a number where those of other groups have a message, so none is both.
    fn command(payload: &Bytes) -> Option<RangeCommand> {
        Some(RangeCommand::decode(payload).ok()?.1)
    }

    pub(crate) fn gives_space(payload: &Bytes) -> bool {
        command(payload).is_some_and(|command| command.gives_space())
    }

    pub(crate) fn passes_full_disk(payload: &Bytes) -> bool {
        command(payload).is_some_and(|command| command.passes_full_disk())
    }

    pub(super) fn describe(payload: &Bytes, shown: fn(&[u8]) -> String) -> Option<String> {
        Some(command(payload)?.describe(shown))
    }
}

#[cfg(not(feature = "full"))]
pub(super) mod range {
    use super::*;

    pub(super) fn repair(_: &mut Repair<'_>, mark: Mark) -> Result<(), EngineError> {
        applied(mark).map(drop)
    }

    pub(super) fn applied(_: Mark) -> Result<Applied, EngineError> {
        Err(EngineError {
            context: "read a range".to_owned(),
            source: "this build lacks the feature `sharding`".into(),
        })
    }

    pub(super) fn floor(_: &Mark) -> Option<Interval> {
        None
    }

    pub(crate) fn gives_space(_: &Bytes) -> bool {
        false
    }

    pub(crate) use gives_space as passes_full_disk;

    pub(super) fn describe(_: &Bytes, _: fn(&[u8]) -> String) -> Option<String> {
        None
    }
}

/// The position of a group's state.
pub(crate) fn applied(mark: Mark) -> Result<Applied, EngineError> {
    if is_range(mark.group) {
        return range::applied(mark);
    }
    let meta = Meta::decode(mark.record)?;
    Ok(Applied {
        index: meta.index,
        term: meta.term,
        membership: meta.membership,
    })
}

/// The intervals in which a group's history has expired.
pub(crate) fn floors(mark: &Mark) -> Vec<Interval> {
    if !is_range(mark.group) {
        return expiry::floor_of(mark);
    }
    Vec::from_iter(range::floor(mark))
}

/// Tells the engine how to find the [`floors`]. False if rows never expire in this engine.
pub(crate) fn register_floors(engine: &dyn Engine) -> bool {
    engine.expire_intervals_by(Box::new(floors))
}

/// Repairs a salvaged range. Returns the mark of any other group.
pub(crate) fn repair_range(
    repair: &mut Repair<'_>,
    mark: Mark,
) -> Result<Option<Mark>, EngineError> {
    match is_range(mark.group) {
        true => range::repair(repair, mark).map(|()| None),
        false => Ok(Some(mark)),
    }
}

/// Describes the payload of an entry of any group for people; none if this version has no such entry. `shown` formats a key, and `of_op`
/// one of etcd's or Consul's commands.
#[must_use]
pub fn describe_entry(
    payload: &Bytes,
    shown: fn(&[u8]) -> String,
    of_op: fn(&Op) -> String,
) -> Option<String> {
    let Ok(command) = Proposed::decode(payload.clone()) else {
        return range::describe(payload, shown);
    };
    Some(match command.action {
        Action::Op(op) => of_op(&op),
        Action::FlatTxn(_) => of_op(&Command::decode(payload.clone()).ok()?.op?),
        Action::Txn(op, summary) => txn_entry::describe(op, summary, shown),
        Action::Roles(_) => "change SQL roles".to_owned(),
    })
}
