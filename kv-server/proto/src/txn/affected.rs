//! The message `AffectedRange` of `ranged.proto`. It is written by hand, because [`super::traits`] needs it without the feature `full`.

use bytes::Bytes;

/// A range that had a part in a transaction.
#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct AffectedRange {
    /// Its id.
    #[prost(uint64, tag = "1")]
    pub range: u64,
    /// Its first key.
    #[prost(bytes = "bytes", tag = "2")]
    pub start: Bytes,
    /// The key at which it ends, exclusive.
    #[prost(bytes = "bytes", tag = "3")]
    pub end: Bytes,
    /// Its epoch.
    #[prost(uint64, tag = "4")]
    pub epoch: u64,
    /// The member that leads it, as far as the asked one knows.
    #[prost(uint64, tag = "5")]
    pub leader: u64,
    /// The transaction's reads in it.
    #[prost(uint32, tag = "6")]
    pub reads: u32,
    /// The transaction's writes in it.
    #[prost(uint32, tag = "7")]
    pub writes: u32,
}
