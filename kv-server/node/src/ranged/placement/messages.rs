//! The calls between members about placement.

use bytes::Bytes;
use prost::Message;

use flotilla_proto::peer::{RangeCall, range_call::PlacementOp};
use flotilla_proto::range::{Page, Summary};

pub(super) fn call(op: PlacementOp) -> Bytes {
    let call = RangeCall {
        placement_op: Some(op),
        ..RangeCall::default()
    };
    call.encode_to_vec().into()
}

/// Its field numbers differ from those of a `RangeAnswer`, as which routing decodes it.
#[derive(Clone, PartialEq, Message)]
pub(super) struct PlacementAnswer {
    /// The report was for the leader's term.
    #[prost(bool, tag = "130")]
    pub(super) is_accepted: bool,
    #[prost(uint64, repeated, tag = "131")]
    pub(super) slow_stores: Vec<u64>,
    #[prost(message, optional, tag = "132")]
    pub(super) summary: Option<Summary>,
    #[prost(message, optional, tag = "133")]
    pub(super) page: Option<Page>,
}
