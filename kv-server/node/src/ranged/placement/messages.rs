//! The calls between members about placement.

use bytes::Bytes;
use prost::{Message, Oneof};

use flotilla_proto::range::{Bounds, Page, Summary};

#[derive(Clone, PartialEq, Message)]
pub(in crate::ranged) struct PlacementCall {
    #[prost(oneof = "PlacementOp", tags = "130, 131, 132")]
    pub(in crate::ranged) op: Option<PlacementOp>,
}

#[derive(Clone, PartialEq, Oneof)]
pub(crate) enum PlacementOp {
    /// To the leader of the directory.
    #[prost(message, tag = "130")]
    Report(StoreReport),
    /// To the store that leads the ranges.
    #[prost(message, tag = "131")]
    Transfer(Transfers),
    /// To the leader of a merge's source.
    #[prost(message, boxed, tag = "132")]
    Source(Box<SourceCall>),
}

impl PlacementOp {
    pub(super) fn into_call(self) -> Bytes {
        PlacementCall { op: Some(self) }.encode_to_vec().into()
    }
}

/// The changes on a store since its last accepted report in this term of the directory.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct StoreReport {
    #[prost(uint64, tag = "1")]
    pub(super) store: u64,
    #[prost(uint64, tag = "2")]
    pub(super) term: u64,
    #[prost(message, required, tag = "3")]
    pub(super) disk: DiskReport,
    #[prost(message, repeated, tag = "4")]
    pub(super) ranges: Vec<RangeReport>,
    /// A random number for each run of the reporter, and a counter within it. The leader ignores a report that arrives late.
    #[prost(fixed64, tag = "5")]
    pub(super) run: u64,
    #[prost(uint64, tag = "6")]
    pub(super) sequence: u64,
}

/// Both figures are rounded down to a power of two, so that they change rarely.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct DiskReport {
    #[prost(uint64, optional, tag = "1")]
    pub(super) free_bytes: Option<u64>,
    #[prost(uint64, optional, tag = "2")]
    pub(super) sync_ms: Option<u64>,
}

/// A range that the store leads.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct RangeReport {
    #[prost(uint64, tag = "1")]
    pub(super) range: u64,
    #[prost(uint64, tag = "2")]
    pub(super) term: u64,
    /// Its keys and current values. None until this leader has measured them.
    #[prost(uint64, optional, tag = "3")]
    pub(super) bytes: Option<u64>,
    /// Requests per second. None in a leader's first report.
    #[prost(uint64, optional, tag = "4")]
    pub(super) load: Option<u64>,
}

/// Each range, and at the same position its next leader.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Transfers {
    #[prost(uint64, repeated, tag = "1")]
    pub(super) ranges: Vec<u64>,
    #[prost(uint64, repeated, tag = "2")]
    pub(super) targets: Vec<u64>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct SourceCall {
    #[prost(message, required, tag = "1")]
    pub(super) source: Bounds,
    /// The source first seals itself for the merge into this range, unless it is 0.
    #[prost(uint64, tag = "2")]
    pub(super) merge: u64,
    /// Asks for the page from this key on. Without it the response has a summary, which is exact up to `bytes_max`.
    #[prost(bytes = "bytes", optional, tag = "3")]
    pub(super) from: Option<Bytes>,
    #[prost(uint64, tag = "4")]
    pub(super) bytes_max: u64,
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
