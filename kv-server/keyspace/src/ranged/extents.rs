//! Rows that describe an interval of keys: the header of an upload's piece, or a *dense write*.
//!
//! A write is dense where it changes a large share of the live keys. One row then replaces the row that each version otherwise has in the
//! table of written keys. Feeds and the expiry of history scan the interval instead.

use std::sync::Arc;

use bytes::Bytes;
use multiraft::ranged::{Span, Timestamp};
use prost::Message;

use super::codec;
use super::home::Rows;
use crate::mvcc::read::Read as _;
use crate::state::buffer::RowBuffer as Changes;
use crate::state::codec::{Keys, RANGE_EXTENT, read_numbered};
use flotilla_engine::{EngineError, Pair, Snapshot};

#[derive(Clone, PartialEq, Message)]
pub(super) struct Record {
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) end: Bytes,
    /// Of a piece; zero for a dense write.
    #[prost(uint64, tag = "2")]
    pub(super) keys: u64,
    /// Of a piece.
    #[prost(uint64, tag = "3")]
    pub(super) bytes: u64,
    /// The member that has sent the piece.
    #[prost(uint64, tag = "4")]
    pub(super) owner: u64,
}

#[derive(Clone)]
pub(super) struct Extent {
    pub(super) start: Bytes,
    /// The id of the upload, or the timestamp of the dense write.
    pub(super) number: Timestamp,
    pub(super) record: Record,
}

/// The keys that two intervals share. The first one has an end.
pub(super) fn clip(span: &Span, bounds: &Span) -> Span {
    let end = Some(&bounds.end).filter(|end| !end.is_empty() && **end < span.end);
    Span {
        start: (&span.start).max(&bounds.start).clone(),
        end: end.unwrap_or(&span.end).clone(),
    }
}

impl Extent {
    /// The result shares no memory with the row.
    pub(super) fn decode((row, record): &Pair) -> Result<Self, EngineError> {
        let (start, number) = read_numbered(row)?;
        Ok(Self {
            start: Bytes::copy_from_slice(&start),
            number: Timestamp(number),
            record: codec::decode_message(Bytes::copy_from_slice(record))?,
        })
    }

    pub(super) fn is_piece(&self) -> bool {
        self.record.keys > 0
    }

    pub(super) fn span(&self) -> Span {
        let (start, end) = (self.start.clone(), self.record.end.clone());
        Span { start, end }
    }

    /// Its engine key in this table, or in that of the pieces.
    pub(super) fn row(&self, keys: Keys, table: u8) -> Bytes {
        codec::numbered(keys, table, &self.start, self.number.0)
    }

    pub(super) fn put(&self, keys: Keys, changes: &mut Changes) {
        changes.set((
            &self.row(keys, RANGE_EXTENT),
            Some(&codec::encode_message(&self.record)),
        ));
    }
}

/// All of a range, by their first keys.
pub(super) fn all(
    snapshot: &Arc<dyn Snapshot>,
    rows: Rows<'_>,
) -> impl Iterator<Item = Result<Extent, EngineError>> {
    let (from, to) = rows.of(RANGE_EXTENT);
    snapshot.scan(&from, &to).map(|pair| Extent::decode(&pair?))
}
