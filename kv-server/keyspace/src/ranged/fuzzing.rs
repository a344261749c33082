//! The decoders of a range's rows and log entries, for [`crate::fuzzing`].

use bytes::Bytes;
use prost::Message;

use super::extents::Extent;
use super::piece::Piece;
use super::versions::Live;
use super::{RangeCommand, codec, expiring, wire};
use flotilla_proto::v1 as pb;
use multiraft::ranged::Timestamp;

pub(crate) fn records(data: &Bytes) {
    let _ = codec::RangeMeta::decode(data.clone()).map(|meta| meta.encode());
    let _ = codec::read_version(data);
    let _ = codec::decode_value(data);
    let _ = codec::decode_request(data.clone());
    let _ = Live::decode(data);
    let _ = Extent::decode(&(data.clone(), Bytes::new())).map(|extent| extent.span());
    let _ = Piece::decode(data.clone()).map(|piece| (piece.writes().count(), piece.span()));
    let _ = expiring::has_expired(data, Timestamp(1));
    let _ = expiring::without_header(data.clone());
    let _ = RangeCommand::decode(data).map(|(_, command)| command.passes_full_disk());
    let _ = pb::Result::decode(data.clone()).map(wire::outcome);
    if let Ok(Ok(operation)) = pb::Operation::decode(data.clone()).map(wire::operation) {
        assert_eq!(wire::operation(wire::send(&operation)), Ok(operation));
    }
}
