//! The one decoder of the calls that other members make about ranges.
//!
//! Each sender has a message of its own. All of them share one space of field numbers, also with the node's own calls in `calls`.

use bytes::Bytes;
use multiraft::forward::{CallReply, Calls};
use multiraft::ranged::Timestamp;
use prost::Message;
use raft_log::GroupId;

use super::Ranges;
use super::locks::{LockCall, LockOp};
use super::oracle_calls::CallOptions;
use super::placement::messages::PlacementOp;
use super::routing::batches;
use super::routing::uploads::{self, UploadCall};
use super::timestamps::Mark;
use flotilla_proto::backup::peer_call;
use flotilla_proto::peer::{ChangesRead, MeasureCall, check_call, database_call, range_call};

/// All fields that such a call can have.
#[derive(Clone, PartialEq, Message)]
struct Fields {
    #[prost(oneof = "range_call::Op", tags = "21, 22, 23, 24, 25, 26, 27, 28")]
    op: Option<range_call::Op>,
    /// The range that a call to a store is about. With 0, it is the group through which the call came.
    #[prost(uint64, tag = "29")]
    range: u64,
    #[prost(uint64, tag = "30")]
    measured_range: u64,
    #[prost(uint64, tag = "31")]
    measured_bytes_max: u64,
    #[prost(oneof = "LockOp", tags = "33, 34, 35, 37, 38")]
    lock: Option<LockOp>,
    #[prost(message, optional, tag = "36")]
    lock_options: Option<CallOptions>,
    #[prost(bytes = "bytes", tag = "39")]
    lock_extents: Bytes,
    #[prost(oneof = "database_call::Op", tags = "40, 41, 42")]
    database: Option<database_call::Op>,
    #[prost(message, optional, tag = "43")]
    batch: Option<batches::Request>,
    /// The newest position of the timestamp oracle that the sender knows. Any call may have it.
    #[prost(message, optional, tag = "44")]
    mark: Option<Mark>,
    #[prost(message, optional, tag = "50")]
    changes: Option<ChangesRead>,
    #[prost(oneof = "check_call::Op", tags = "51, 52, 53")]
    check: Option<check_call::Op>,
    #[prost(bool, tag = "54")]
    is_estimate: bool,
    #[prost(oneof = "peer_call::Op", tags = "60, 61")]
    backup: Option<peer_call::Op>,
    #[prost(uint64, tag = "62")]
    advance: u64,
    #[prost(uint64, tag = "110")]
    upload_id: u64,
    #[prost(uint64, tag = "111")]
    upload_number: u64,
    #[prost(oneof = "uploads::Op", tags = "112, 113, 114, 115")]
    upload: Option<uploads::Op>,
    #[prost(oneof = "PlacementOp", tags = "130, 131, 132")]
    placement: Option<PlacementOp>,
    #[prost(uint64, tag = "133")]
    creation: u64,
}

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
    Database(database_call::Op),
    Lock(LockCall),
    Changes(ChangesRead),
    Check(check_call::Op),
    Upload(UploadCall),
    Backup(peer_call::Op),
    /// Moves the timestamp oracle past a timestamp.
    Advance(Timestamp),
    Placement(PlacementOp),
    Measure(MeasureCall),
}

impl Fields {
    /// None for a call of a later version. A batch may also have a database call; of several, the earliest variant counts.
    #[rustfmt::skip]
    fn into_request(self) -> Option<PeerRequest> {
        Some(match self {
            Self { op: Some(op), creation, .. } => PeerRequest::Range { op, creation },
            Self { batch: Some(request), .. } => PeerRequest::Batch(request),
            Self { database: Some(op), .. } => PeerRequest::Database(op),
            Self { lock: op @ Some(_), lock_extents: extents, lock_options: options, .. } => {
                PeerRequest::Lock(LockCall { op, extents, options })
            }
            Self { changes: Some(read), .. } => PeerRequest::Changes(read),
            Self { check: Some(op), .. } => PeerRequest::Check(op),
            Self { upload: Some(op), upload_id: id @ 1.., upload_number, .. } => {
                PeerRequest::Upload(UploadCall::new(Timestamp(id), upload_number, op))
            }
            Self { backup: Some(op), .. } => PeerRequest::Backup(op),
            Self { advance: past @ 1.., .. } => PeerRequest::Advance(Timestamp(past)),
            Self { placement: Some(op), .. } => PeerRequest::Placement(op),
            Self { measured_range: range @ 1.., measured_bytes_max: bytes_max, is_estimate: estimate, .. } => {
                PeerRequest::Measure(MeasureCall { range, bytes_max, estimate })
            }
            _ => return None,
        })
    }
}

impl Calls for Ranges {
    fn call(&self, group: GroupId, payload: Bytes, reply: CallReply) {
        let fields = Fields::decode(payload).unwrap_or_default();
        self.shared.draws.hear(fields.mark);
        let range = fields.range;
        let Some(request) = fields.into_request() else {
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
            PeerRequest::Measure(call) => self.shared.answer_measure(call, reply),
        }
    }
}

#[cfg(test)]
mod tests {
    use flotilla_proto::peer::{ChangesCall, CheckCall, DatabaseCall, RangeCall};
    use prost::encoding::{WireType, encode_key};

    use super::super::advance::AdvanceCall;
    use super::super::placement::messages::PlacementCall;
    use super::super::routing::batches::BatchCall;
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
    fn each_field_of_a_sender_is_read_and_none_is_the_nodes() {
        let (all, of_node) = (numbers::<Fields>(), numbers::<PeerCall>());
        assert!(!of_node.is_empty() && of_node.iter().all(|number| !all.contains(number)));
        for sent in [
            numbers::<RangeCall>(),
            numbers::<BatchCall>(),
            numbers::<DatabaseCall>(),
            numbers::<LockCall>(),
            numbers::<ChangesCall>(),
            numbers::<CheckCall>(),
            numbers::<UploadCall>(),
            numbers::<flotilla_proto::backup::PeerCall>(),
            numbers::<AdvanceCall>(),
            numbers::<PlacementCall>(),
            numbers::<MeasureCall>(),
        ] {
            let is_read = sent.iter().all(|number| all.contains(number));
            assert!(!sent.is_empty() && is_read, "{sent:?}");
        }
    }

    /// The payloads are those of `c788dfb1`, and a batch without its database call.
    #[test]
    #[rustfmt::skip]
    fn released_calls_keep_their_meaning() {
        use PeerRequest::{Advance, Backup, Batch, Changes, Check, Database, Lock, Measure, Placement, Range, Upload};
        let lock = LockCall { op: Some(LockOp::Request("r".into())), extents: "e".into(), options: None };
        let golden: [(&[u8], _); 17] = [
            (b"\xa8\x01\x05\xe2\x02\x00", Some(Range { op: range_call::Op::Draw(5), creation: 0 })),
            (b"\xe0\x01\x00\xa8\x08\x05", Some(Range { op: range_call::Op::Report(0), creation: 5 })),
            (b"\xc2\x02\x00\xda\x02\x00", Some(Batch(batches::Request::default()))),
            (b"\xda\x02\x00", Some(Batch(batches::Request::default()))),
            (b"\xc2\x02\x00", Some(Database(database_call::Op::Page(Default::default())))),
            (b"\x8a\x02\x01r\xba\x02\x01e", Some(Lock(lock))),
            (b"\x92\x03\x00", Some(Changes(ChangesRead::default()))),
            (b"\x98\x03\x05", Some(Check(check_call::Op::Hash(5)))),
            (b"\xf0\x06\x05\xf8\x06\x02\x98\x07\x01", Some(Upload(UploadCall::new(Timestamp(5), 2, uploads::Op::IsActive(true))))),
            (b"\xe0\x03\x01", Some(Backup(peer_call::Op::Pause(true)))),
            (b"\xf0\x03\x05", Some(Advance(Timestamp(5)))),
            (b"\x9a\x08\x00", Some(Placement(PlacementOp::Transfer(Default::default())))),
            (b"\xf0\x01\x05\xf8\x01\x02\xb0\x03\x01", Some(Measure(MeasureCall { range: 5, bytes_max: 2, estimate: true }))),
            // Two calls, a range alone, an unknown field, and nothing.
            (b"\xf0\x03\x05\x98\x03\x05", Some(Check(check_call::Op::Hash(5)))),
            (b"\xe8\x01\x05", None),
            (b"\xa0\x06\x01", None),
            (b"", None),
        ];
        for (payload, request) in golden {
            assert!(Fields::decode(payload).unwrap().into_request() == request, "{payload:x?}");
        }
    }
}
