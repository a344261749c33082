//! The one decoder of the calls that other members make about ranges.

use bytes::Bytes;
use multiraft::forward::{CallReply, Calls};
use multiraft::ranged::Timestamp;
use prost::Message;
use raft_log::GroupId;

use super::Ranges;
use super::locks::LockCall;
use super::routing::batches;
use super::routing::uploads::UploadCall;
use super::size::Count;
use flotilla_proto::peer::range_call::{self, BackupOp, CheckOp, DatabaseOp, PlacementOp};
use flotilla_proto::peer::{ChangesRead, RangeCall};

/// A request of another member.
#[derive(PartialEq)]
enum PeerRequest {
    /// A step of the transaction protocol, or a report on replicas. `creation` limits a report to one keyspace.
    Range {
        op: range_call::Op,
        creation: u64,
    },
    /// Several reads of SQL.
    Batch(batches::Request),
    Database(DatabaseOp),
    Lock(LockCall),
    Changes(ChangesRead),
    Check(CheckOp),
    Upload(UploadCall),
    Backup(BackupOp),
    /// Moves the timestamp oracle past a timestamp.
    Advance(Timestamp),
    Placement(PlacementOp),
    Measure(GroupId, Count),
}

impl PeerRequest {
    /// None for a call of a later version. A batch may also have a database call; of several, the earliest variant counts.
    #[rustfmt::skip]
    fn of(call: RangeCall) -> Option<Self> {
        Some(match call {
            RangeCall { op: Some(op), creation, .. } => Self::Range { op, creation },
            RangeCall { batch: Some(request), .. } => Self::Batch(batches::Request::decode(request).ok()?),
            RangeCall { database_op: Some(op), .. } => Self::Database(op),
            RangeCall { lock_op: Some(op), lock_extents: extents, lock_options: options, .. } => {
                Self::Lock(LockCall { op, extents, options })
            }
            RangeCall { changes: Some(read), .. } => Self::Changes(read),
            RangeCall { check_op: Some(op), .. } => Self::Check(op),
            RangeCall { upload_op: Some(op), upload_id: id @ 1.., upload_number, .. } => {
                Self::Upload(UploadCall::new(Timestamp(id), upload_number, op))
            }
            RangeCall { backup_op: Some(op), .. } => Self::Backup(op),
            RangeCall { advance: past @ 1.., .. } => Self::Advance(Timestamp(past)),
            RangeCall { placement_op: Some(op), .. } => Self::Placement(op),
            RangeCall { measured_range: range @ 1.., measured_bytes_max, is_estimate, .. } => {
                Self::Measure(GroupId(range), if is_estimate { Count::UpperBound } else { Count::UpTo(measured_bytes_max) })
            }
            _ => return None,
        })
    }
}

impl Calls for Ranges {
    fn call(&self, group: GroupId, payload: Bytes, reply: CallReply) {
        let call = RangeCall::decode(payload).unwrap_or_default();
        self.shared.draws.hear(call.mark);
        let range = call.range;
        let Some(request) = PeerRequest::of(call) else {
            return reply(None);
        };
        match request {
            PeerRequest::Range { op, creation } => {
                self.answer_range_call(group, range, op, creation, reply);
            }
            PeerRequest::Batch(request) => self.answer_batch(group, range, request, reply),
            PeerRequest::Database(op) => self.answer_database_call(group, range, op, reply),
            PeerRequest::Lock(call) => self.shared.answer_lock_call(call, reply),
            PeerRequest::Changes(read) => self.feeds.answer(group, range, read, reply),
            PeerRequest::Check(op) => self.checks.answer(GroupId(range), op, reply),
            PeerRequest::Upload(call) => self.shared.answer_upload(group, range, call, reply),
            PeerRequest::Backup(op) => self.answer_backup(group, op, reply),
            PeerRequest::Advance(past) => self.answer_advance(past, reply),
            PeerRequest::Placement(op) => self.placement.answer(group, op, reply),
            PeerRequest::Measure(range, count) => self.shared.answer_measure(range, count, reply),
        }
    }
}

#[cfg(test)]
mod tests {
    use flotilla_proto::peer::range_call::{LockOp, UploadOp};
    use prost::encoding::{WireType, encode_key};

    use super::*;
    use crate::membership::calls::PeerCall;

    /// The field numbers that a message reads. A field of another wire type fails to decode, and an unknown one is skipped.
    fn numbers<M: Message + Default>() -> Vec<u32> {
        let is_known = |number: &u32| {
            let mut field = Vec::new();
            encode_key(*number, WireType::ThirtyTwoBit, &mut field);
            field.extend([0; 4]);
            M::decode(&field[..]).is_err()
        };
        (1..1_000).filter(is_known).collect()
    }

    #[test]
    fn no_field_has_a_number_of_the_nodes_calls() {
        let (all, of_node) = (numbers::<RangeCall>(), numbers::<PeerCall>());
        assert!(!of_node.is_empty() && of_node.iter().all(|number| !all.contains(number)));
    }

    /// The payloads are those of `c788dfb1`, and a batch without its database call.
    #[test]
    #[rustfmt::skip]
    fn released_calls_keep_their_meaning() {
        use PeerRequest::{Advance, Backup, Batch, Changes, Check, Database, Lock, Measure, Placement, Range, Upload};
        let lock = LockCall { op: LockOp::Request("r".into()), extents: "e".into(), options: None };
        let golden: [(&[u8], _); 17] = [
            (b"\xa8\x01\x05\xe2\x02\x00", Some(Range { op: range_call::Op::Draw(5), creation: 0 })),
            (b"\xe0\x01\x00\xa8\x08\x05", Some(Range { op: range_call::Op::Report(0), creation: 5 })),
            (b"\xc2\x02\x00\xda\x02\x00", Some(Batch(batches::Request::default()))),
            (b"\xda\x02\x00", Some(Batch(batches::Request::default()))),
            (b"\xc2\x02\x00", Some(Database(DatabaseOp::Page(Default::default())))),
            (b"\x8a\x02\x01r\xba\x02\x01e", Some(Lock(lock))),
            (b"\x92\x03\x00", Some(Changes(ChangesRead::default()))),
            (b"\x98\x03\x05", Some(Check(CheckOp::Hash(5)))),
            (b"\xf0\x06\x05\xf8\x06\x02\x98\x07\x01", Some(Upload(UploadCall::new(Timestamp(5), 2, UploadOp::IsActive(true))))),
            (b"\xe0\x03\x01", Some(Backup(BackupOp::Pause(true)))),
            (b"\xf0\x03\x05", Some(Advance(Timestamp(5)))),
            (b"\x9a\x08\x00", Some(Placement(PlacementOp::Transfer(Default::default())))),
            (b"\xf0\x01\x05\xf8\x01\x02\xb0\x03\x01", Some(Measure(GroupId(5), Count::UpperBound))),
            // Two calls, a range alone, an unknown field, and nothing.
            (b"\xf0\x03\x05\x98\x03\x05", Some(Check(CheckOp::Hash(5)))),
            (b"\xe8\x01\x05", None),
            (b"\xa0\x06\x01", None),
            (b"", None),
        ];
        for (payload, request) in golden {
            assert!(PeerRequest::of(RangeCall::decode(payload).unwrap()) == request, "{payload:x?}");
        }
    }
}
