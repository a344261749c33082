//! Makes the keyspaces of a salvaged engine consistent, and lists what they have lost.
//!
//! The result is no longer the state that the log describes, so it is only for a member without peers.

use bytes::Bytes;
use raft_log::Entry;

use crate::consul::{self, KeyVerb};
use crate::mvcc::read::Read as _;
use crate::state::codec::{
    ALARM, AUTH, Fields, KEYSPACE, Keys, LEASE, MEMBER, Meta, REMOVED, ROLE, USER, damaged,
};
use crate::state::kinds;
use crate::state::log_entry::{Action, Content, Decoded};
use crate::state::repair::Repair;
use crate::state::size;
use crate::state::tables::keyspaces::record_of;
use crate::state::txn_entry::commit_parts;
use flotilla_engine::lsm::salvage::Hole;
use flotilla_engine::{Change, Engine, EngineError, Mark};
use flotilla_proto::command::command::TxnOp;
use flotilla_proto::command::{Keyspace, command::Op};
use flotilla_proto::etcdserverpb::{TxnRequest, request_op::Request};
use prost::Message;

pub use crate::state::repair::Loss;

const UNCERTAIN: &str =
    "may be wrong, because a conditional write in the log is replayed without the lost data";

/// The most writes of a transaction that are listed one by one.
const LISTED_WRITES_MAX: usize = 128;

/// Repairs the group of a mark. It registers each of `hosted` whose own registration is lost.
///
/// # Errors
/// The engine's, and a row that cannot be decoded.
pub fn repair(
    engine: &dyn Engine,
    holes: &[Hole],
    mark: Mark,
    hosted: &[Keyspace],
) -> Result<Vec<Loss>, EngineError> {
    let mut repair = Repair::new(engine, holes);
    let Some(mark) = kinds::repair_range(&mut repair, mark)? else {
        return Ok(repair.lost);
    };
    let mut meta = Meta::decode(mark.record)?;
    let (group, generation) = (mark.group, meta.generation);
    let keys = Keys { group, generation };
    match meta.consul {
        Some(consul) => consul::apply::salvage::repair(&mut repair, keys, consul.epoch)?,
        None => crate::mvcc::salvage::repair(&mut repair, keys, &mut meta)?,
    }
    for (tables, what) in [
        (&[LEASE][..], "leases without keys may be lost"),
        (
            &[MEMBER, ALARM, REMOVED],
            "alarms, and the names and URLs of members, may be lost",
        ),
        (
            &[AUTH, USER, ROLE],
            "users and roles may be lost, and AUTHENTICATION MAY BE DISABLED; check that before you serve it",
        ),
    ] {
        if repair.lacks_rows(keys, tables) {
            repair.lost.push(Loss::of(what));
        }
    }
    if repair.lacks_rows(keys, &[KEYSPACE]) {
        register(&mut repair, keys, hosted)?;
    }
    repair.flush(None)?;
    if !repair.lost.is_empty() {
        meta.bytes = Some(size::walk(&engine.snapshot(), keys, meta.expired())?);
        repair.flush(Some(meta.mark(group)))?;
    }
    Ok(repair.lost)
}

fn register(repair: &mut Repair<'_>, keys: Keys, hosted: &[Keyspace]) -> Result<(), EngineError> {
    let (snapshot, mut known) = (repair.engine.snapshot(), Vec::new());
    for pair in snapshot.scan(&keys.first(KEYSPACE), &keys.end(KEYSPACE)) {
        let keyspace = Keyspace::decode(Fields::of(pair?.1)?.rest());
        known.push(
            keyspace
                .map_err(|_| damaged("a keyspace record cannot be decoded"))?
                .group,
        );
    }
    for keyspace in hosted.iter().filter(|one| !known.contains(&one.group)) {
        let name = &keyspace.name;
        if name != crate::mvcc::MAP_NAME {
            repair.lost.push(Loss::of(format!(
                "the name of another keyspace is lost, and is now {name}"
            )));
        }
        repair.set(
            &keys.with_rest(KEYSPACE, name.as_bytes()),
            Change::Put(record_of(keyspace)),
        )?;
    }
    Ok(())
}

/// Lists the keys that an entry of an etcd or Consul keyspace writes depending on the state. Its replay may have another outcome now.
pub fn list_conditional_writes(entry: &Entry, lost: &mut Vec<Loss>) {
    let Ok(Content::Command(command)) = Decoded::of(entry).map(|entry| entry.content) else {
        return;
    };
    let op = match command.action {
        Action::Op(op) => op,
        Action::FlatTxn(txn) => {
            if txn.parts().any(|part| is_conditional(&part)) {
                txn.writes().for_each(|part| list_briefly(&part, lost));
            }
            return;
        }
        Action::Txn(TxnOp::Commit(commit), _) if commit.pieces > 0 => {
            return lost.push(Loss::of(format!("a large transaction {UNCERTAIN}")));
        }
        Action::Txn(TxnOp::Commit(commit), _) => {
            for part in commit_parts(commit) {
                if let Op::Txn(part) = part {
                    list_briefly(&part, lost);
                }
            }
            return;
        }
        Action::Txn(..) | Action::Roles(_) => return,
    };
    match op {
        Op::Put(put) if put.ignore_value || put.ignore_lease || put.lease != 0 => {
            lost.push(Loss::of_key(&put.key, UNCERTAIN))
        }
        Op::Txn(txn) if is_conditional(&txn) => list_briefly(&txn, lost),
        Op::Consul(list) => {
            let keys = list.operations.iter().filter_map(|one| match &one.op {
                Some(consul::Op::Key(key)) => Some(key),
                _ => None,
            });
            let plain = keys.clone().filter(|key| {
                matches!(
                    key.verb(),
                    KeyVerb::Set | KeyVerb::Delete | KeyVerb::DeleteTree
                )
            });
            if plain.count() < list.operations.len() {
                lost.extend(keys.map(|one| match one.verb() {
                    KeyVerb::DeleteTree => Loss::of_keys(
                        &one.key,
                        &consul::end_of_prefix(&one.key).unwrap_or_default(),
                        UNCERTAIN,
                    ),
                    _ => Loss::of_key(&one.key, UNCERTAIN),
                }));
            }
        }
        _ => {}
    }
}

fn requests(txn: &TxnRequest) -> impl Iterator<Item = &Request> {
    txn.success
        .iter()
        .chain(&txn.failure)
        .filter_map(|op| op.request.as_ref())
}

fn is_conditional(txn: &TxnRequest) -> bool {
    !txn.compare.is_empty()
        || requests(txn).any(|request| match request {
            Request::RequestPut(put) => put.ignore_value || put.ignore_lease || put.lease != 0,
            Request::RequestRange(range) => range.revision != 0,
            Request::RequestTxn(inner) => is_conditional(inner),
            Request::RequestDeleteRange(_) => false,
        })
}

/// Lists many writes as one interval, because a loss takes far more memory than a write in the log.
fn list_briefly(txn: &TxnRequest, lost: &mut Vec<Loss>) {
    let mut all = Vec::new();
    list_writes(txn, &mut all);
    if all.len() > LISTED_WRITES_MAX {
        let keys = all.iter().filter_map(|loss| loss.keys.clone());
        let (from, to) = keys
            .reduce(
                |(from, to), (next, end)| match to.is_empty() || end.is_empty() {
                    true => (from.min(next), Bytes::new()),
                    false => (from.min(next), to.max(end)),
                },
            )
            .unwrap_or_default();
        all = vec![Loss::of_keys(&from, &to, UNCERTAIN)];
    }
    lost.extend(all);
}

fn list_writes(txn: &TxnRequest, lost: &mut Vec<Loss>) {
    for request in requests(txn) {
        match request {
            Request::RequestPut(put) => lost.push(Loss::of_key(&put.key, UNCERTAIN)),
            Request::RequestDeleteRange(delete) => lost.push(match &delete.range_end[..] {
                [] => Loss::of_key(&delete.key, UNCERTAIN),
                [0] => Loss::of_keys(&delete.key, &[], UNCERTAIN),
                end => Loss::of_keys(&delete.key, end, UNCERTAIN),
            }),
            Request::RequestTxn(inner) => list_writes(inner, lost),
            Request::RequestRange(_) => {}
        }
    }
}
