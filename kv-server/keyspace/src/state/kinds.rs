//! The questions whose answers differ between a range and a single-group keyspace. Outside `machine`, only this file knows `ranged`.

use bytes::Bytes;
use flotilla_engine::expiry::Interval;
use flotilla_engine::{Engine, EngineError, Mark};
use flotilla_proto::command::{Command, command::Op};
use prost::Message;
use raft_node::Applied;

use super::codec::Meta;
use super::groups::is_range;
use super::log_entry::{Action, Proposed};
use super::repair::Repair;
use super::{expiry, txn_entry};
use crate::ranged::{self, RangeCommand, RangeMeta};

/// The position of a group's state.
pub(crate) fn applied(mark: Mark) -> Result<Applied, EngineError> {
    if is_range(mark.group) {
        return Ok(RangeMeta::decode(mark.record)?.applied());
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
    let meta = RangeMeta::decode(mark.record.clone()).ok();
    Vec::from_iter(meta.and_then(|meta| meta.floor()))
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
        true => ranged::salvage::repair(repair, mark).map(|()| None),
        false => Ok(Some(mark)),
    }
}

/// Decodes an entry of a range. It starts with a number where the entries of other groups have a message, so none is both.
pub(crate) fn range_command(payload: &Bytes) -> Option<RangeCommand> {
    RangeCommand::decode(payload)
        .ok()
        .map(|(_, command)| command)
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
        return Some(range_command(payload)?.describe(shown));
    };
    Some(match command.action {
        Action::Op(op) => of_op(&op),
        Action::FlatTxn(_) => of_op(&Command::decode(payload.clone()).ok()?.op?),
        Action::Txn(op, summary) => txn_entry::describe(op, summary, shown),
        Action::Roles(_) => "change SQL roles".to_owned(),
    })
}
