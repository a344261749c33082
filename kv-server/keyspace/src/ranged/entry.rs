//! Log entries of a range: `range.proto`.

use bytes::Bytes;
use multiraft::ranged::upload::Adoption;
use multiraft::ranged::{Attempt, Change, Command, Record, Span, Split, Timestamp};
use prost::Message;
use raft_log::{GroupId, NodeId, Term};

use super::piece::{KEY_BYTES_MAX, Piece, PieceBuilder};
use flotilla_proto::range::{
    self as pb, Adopt, Packed,
    command::{BulkOp, Op},
};

fn request((id, hash): ([u8; 16], u64)) -> pb::Request {
    let id = Bytes::copy_from_slice(&id);
    pb::Request { id, hash }
}

fn changes(changes: Vec<Change>) -> Vec<pb::Change> {
    let change = |Change { key, value }| pb::Change { key, value };
    changes.into_iter().map(change).collect()
}

fn attempt(Attempt { anchor, at }: Attempt) -> pb::Attempt {
    let timestamp = at.0;
    pb::Attempt { anchor, timestamp }
}

fn span(Span { start, end }: Span) -> pb::Span {
    pb::Span { start, end }
}

fn record(record: Record) -> pb::Record {
    pb::Record {
        parts: record.parts.iter().cloned().map(span).collect(),
        request: record.request.map(request),
        committed: record.is_committed,
    }
}

pub(super) fn split(split: Split) -> pb::Split {
    let ids = |ids: Vec<NodeId>| ids.into_iter().map(|id| id.0).collect();
    pb::Split {
        key: split.key,
        range: split.range.0,
        voters: ids(split.voters),
        learners: ids(split.learners),
    }
}

pub(super) fn to_split(split: pb::Split) -> Split {
    let ids = |ids: Vec<u64>| ids.into_iter().map(NodeId).collect();
    Split {
        key: split.key,
        range: GroupId(split.range),
        voters: ids(split.voters),
        learners: ids(split.learners),
    }
}

/// An entry as the log has it.
#[must_use]
pub fn encode(term: Term, command: Command) -> Bytes {
    let op = match command {
        Command::Begin(bounds) => Op::Begin(span(bounds)),
        Command::Write {
            at,
            changes: written,
            request: named,
        } => Op::Write(pb::Write {
            timestamp: at.0,
            changes: changes(written),
            request: named.map(request),
        }),
        Command::Stage {
            attempt: staged,
            changes: written,
            record: kept,
        } => Op::Stage(pb::Stage {
            attempt: Some(attempt(staged)),
            changes: changes(written),
            record: kept.map(record),
        }),
        Command::Decide {
            attempt: decided,
            is_committed,
        } => Op::Decide(pb::Decide {
            attempt: Some(attempt(decided)),
            committed: is_committed,
        }),
        Command::Settle { at, is_committed } => Op::Settle(pb::Settle {
            timestamp: at.0,
            committed: is_committed,
        }),
        Command::Forget(forgotten) => Op::Forget(attempt(forgotten)),
        Command::Fail { at, name, hash } => Op::Fail(pb::Fail {
            timestamp: at.0,
            anchor: name.anchor,
            request: Some(request((name.id, hash))),
        }),
        Command::Trim { floor, forgotten } => Op::Trim(pb::Trim {
            floor: floor.0,
            forgotten: forgotten.0,
        }),
        Command::Split(made) => Op::Split(split(made)),
        Command::EndSplit(right) => Op::EndSplit(right.0),
    };
    whole(term, op)
}

/// An entry of the map that moves the end of the reservations of timestamps.
#[must_use]
pub fn encode_reservation(term: Term, edge: Timestamp) -> Bytes {
    whole(term, Op::Reserve(edge.0))
}

/// An entry that removes the keys of an interval with their versions, once the history is given up to `floor`.
#[must_use]
pub fn encode_erase(term: Term, erased: Span, floor: Timestamp) -> Bytes {
    let erase = pb::Command {
        term: term.0,
        erased: Some(span(erased)),
        floor: floor.0,
        ..Default::default()
    };
    erase.encode_to_vec().into()
}

/// An entry at which each replica hashes its state.
#[must_use]
pub fn encode_check(term: Term) -> Bytes {
    let (term, compare) = (term.0, true);
    pb::Command {
        term,
        compare,
        ..Default::default()
    }
    .encode_to_vec()
    .into()
}

fn whole(term: Term, op: Op) -> Bytes {
    let (term, op) = (term.0, Some(op));
    pb::Command {
        term,
        op,
        ..Default::default()
    }
    .encode_to_vec()
    .into()
}

/// A write with so many keys is cheaper as a piece. The host thread applies a piece, so it must not be a large entry.
const PACKED_KEYS: std::ops::RangeInclusive<usize> = 128..=4_000;

/// The entry for a piece that the member `owner` has sent.
#[must_use]
pub fn upload_op(id: Timestamp, owner: NodeId, piece: &Piece) -> BulkOp {
    BulkOp::Upload(Packed {
        number: id.0,
        piece: piece.bytes().clone(),
        owner: owner.0,
    })
}

/// The entry for a part that commits an upload.
#[must_use]
pub fn adopt_op(Adoption { id, keys }: Adoption, command: Command) -> BulkOp {
    BulkOp::Adopt(Adopt {
        id: id.0,
        keys,
        command: encode(Term::ZERO, command),
    })
}

/// Whether [`packed_write`] pays off for so many keys.
#[inline]
#[must_use]
pub fn is_worth_packing(keys: usize) -> bool {
    PACKED_KEYS.contains(&keys)
}

/// The entry that has the effect of a `Write` without a request id. None if a piece cannot hold the changes.
#[must_use]
pub fn packed_write(at: Timestamp, changes: &[Change]) -> Option<BulkOp> {
    let mut piece = PieceBuilder::default();
    for Change { key, value } in changes {
        (key.len() <= KEY_BYTES_MAX).then(|| piece.push(key, value.as_deref()))?;
    }
    Some(BulkOp::WritePiece(Packed {
        number: at.0,
        piece: piece.take()?.bytes().clone(),
        owner: 0,
    }))
}

/// The entry as the log has it.
#[must_use]
pub fn encode_bulk(term: Term, op: BulkOp) -> Bytes {
    pb::Command {
        term: term.0,
        bulk_op: Some(op),
        ..Default::default()
    }
    .encode_to_vec()
    .into()
}
