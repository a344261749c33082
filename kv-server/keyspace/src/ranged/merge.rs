//! The log entries of a range merge, and the rows that it copies. The node's `placement::merging` has the protocol.
//!
//! A merge copies only the rows that trimming would keep. All replicas of a sealed range therefore return the same pages, however far each
//! has trimmed, and loading a page twice changes nothing.

use std::sync::Arc;

use bytes::Bytes;
use multiraft::ranged::Span;
use prost::{Message, Oneof};
use raft_log::Term;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::codec::{self, RangeMeta};
use super::command::{Fields, RangeCommand};
use super::expiring::{has_expired, without_header};
use super::extents::Extent;
use super::versions::Live;
use crate::mvcc::read::Read as _;
use crate::state::codec::{
    PREFIX, RANGE_EXTENT, RANGE_LIVE, RANGE_PAST, RANGE_REQUEST, RANGE_WRITTEN,
};
use flotilla_engine::{EngineError, Snapshot};

/// The tables in which a sealed range has rows, ascending.
const TABLES: [u8; 5] = [
    RANGE_REQUEST,
    RANGE_WRITTEN,
    RANGE_LIVE,
    RANGE_PAST,
    RANGE_EXTENT,
];
const PAGE_BYTES: usize = 1 << 20;

/// A range number with an interval of keys.
#[derive(Clone, PartialEq, Message)]
pub struct Bounds {
    #[prost(uint64, tag = "1")]
    pub range: u64,
    #[prost(bytes = "bytes", tag = "2")]
    pub start: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    pub end: Bytes,
}

impl Bounds {
    #[must_use]
    pub fn span(&self) -> Span {
        Span {
            start: self.start.clone(),
            end: self.end.clone(),
        }
    }
}

#[derive(Clone, PartialEq, Message)]
pub struct Row {
    /// The table, then the engine key without its home.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    pub record: Bytes,
}

#[derive(Clone, PartialEq, Message)]
pub struct Page {
    #[prost(message, repeated, tag = "1")]
    pub rows: Vec<Row>,
    /// The key of the next row; empty on the last page.
    #[prost(bytes = "bytes", tag = "2")]
    pub next: Bytes,
}

/// The size, hash and thresholds of one range, or of several together.
#[derive(Clone, PartialEq, Message)]
pub struct Summary {
    #[prost(uint64, tag = "1")]
    pub bytes: u64,
    #[prost(fixed64, tag = "2")]
    pub hash: u64,
    #[prost(uint64, tag = "3")]
    pub floor: u64,
    #[prost(uint64, tag = "4")]
    pub forgotten: u64,
    #[prost(uint64, tag = "5")]
    pub newest: u64,
    /// Set only in [`Step::Loaded`].
    #[prost(message, required, tag = "6")]
    pub bounds: Bounds,
}

impl Summary {
    pub fn include(&mut self, other: &Self) {
        self.bytes += other.bytes;
        self.hash = self.hash.wrapping_add(other.hash);
        self.floor = self.floor.max(other.floor);
        self.forgotten = self.forgotten.max(other.forgotten);
        self.newest = self.newest.max(other.newest);
    }
}

#[derive(Clone, PartialEq, Oneof)]
pub enum Step {
    /// Freezes a source with these bounds for the merge into this range.
    #[prost(message, tag = "130")]
    Seal(Bounds),
    /// Ends the seal of a cancelled merge.
    #[prost(uint64, tag = "131")]
    Unseal(u64),
    /// Adds rows to the new range.
    #[prost(message, tag = "132")]
    Load(Page),
    /// Completes the new range.
    #[prost(message, tag = "133")]
    Loaded(Summary),
}

impl Step {
    /// The step that a log entry holds.
    #[must_use]
    pub fn of(payload: &Bytes) -> Option<Box<Self>> {
        match RangeCommand::decode(payload) {
            Ok((_, RangeCommand::Merge(step))) => Some(Box::new(step)),
            _ => None,
        }
    }

    /// The payload of its log entry, which does nothing in another term.
    #[must_use]
    pub fn into_payload(self, term: Term) -> Bytes {
        Fields {
            term: term.0,
            merge: Some(self),
            ..Fields::default()
        }
        .encode_to_vec()
        .into()
    }

    /// Whether a log entry completes a merged range.
    #[must_use]
    pub fn completes(entry: &raft_node::Entry) -> bool {
        let decoded = RangeCommand::decode(&entry.payload);
        matches!(decoded, Ok((term, RangeCommand::Merge(Self::Loaded(_)))) if term == entry.term.0)
    }
}

/// Reads the rows of one view.
pub struct Reader<'a> {
    pub(super) snapshot: &'a Arc<dyn Snapshot>,
    pub(super) meta: &'a RangeMeta,
}

impl Reader<'_> {
    /// The rows from a key on.
    pub fn page(&self, from: &[u8], rows_max: usize) -> Result<Page, EngineError> {
        let (mut page, mut bytes) = (Page::default(), 0);
        self.visit(from, &mut |row| {
            bytes += row.key.len() + row.record.len();
            if !page.rows.is_empty() && (page.rows.len() >= rows_max || bytes > PAGE_BYTES) {
                page.next = row.key;
                return false;
            }
            page.rows.push(row);
            true
        })?;
        Ok(page)
    }

    /// It stops reading above `bytes_max`.
    pub fn summary(&self, bytes_max: u64) -> Result<Summary, EngineError> {
        let mut summary = Summary {
            floor: self.meta.standing.floor.0,
            forgotten: self.meta.standing.forgotten.0,
            newest: self.meta.newest.0,
            ..Summary::default()
        };
        self.visit(&[], &mut |Row { key, record }| {
            summary.bytes += (key.len() + record.len()) as u64;
            summary.hash = summary
                .hash
                .wrapping_add(xxh3_64_with_seed(&record, xxh3_64(&key)));
            summary.bytes <= bytes_max
        })?;
        Ok(summary)
    }

    fn visit(&self, from: &[u8], see: &mut dyn FnMut(Row) -> bool) -> Result<(), EngineError> {
        let (first_table, rest) = from.split_first().unwrap_or((&0, &[]));
        let from = self.meta.keys().with_rest(*first_table, rest);
        for table in TABLES.into_iter().filter(|table| table >= first_table) {
            let (first, end) = self.meta.rows().of(table);
            for pair in self.snapshot.scan(&first.max(from.clone()), &end) {
                let (row, record) = pair?;
                if self.outlives_trimming(&row, &record)? {
                    let key = [&[table], &row[PREFIX..]].concat().into();
                    let record = match table {
                        RANGE_PAST => without_header(record),
                        _ => record,
                    };
                    if !see(Row { key, record }) {
                        return Ok(());
                    }
                }
            }
        }
        Ok(())
    }

    fn outlives_trimming(&self, row: &Bytes, record: &Bytes) -> Result<bool, EngineError> {
        let (keys, floor) = (self.meta.keys(), self.meta.standing.floor);
        let (key, at) = match row[0] {
            RANGE_REQUEST => {
                return Ok(codec::decode_request(record.clone())?.at > self.meta.standing.forgotten);
            }
            RANGE_WRITTEN => return Ok(codec::split_written(row)?.1 > floor),
            RANGE_EXTENT => {
                return Ok(Extent::decode(&(row.clone(), record.clone()))?.number > floor);
            }
            RANGE_LIVE => return Ok(true),
            _ => codec::read_version(row)?,
        };
        if at > floor || has_expired(record, floor) || codec::decode_value(record)?.is_none() {
            return Ok(at > floor);
        }
        // Of a key's values up to the floor, only the newest stays.
        if let Some(live) = self.snapshot.get(&keys.with_rest(RANGE_LIVE, &key))? {
            let newest = Live::decode(&live)?.at;
            if newest <= floor {
                return Ok(newest == at);
            }
        }
        let newer = self
            .snapshot
            .scan(&codec::version(keys, &key, floor), row)
            .next();
        Ok(newer.transpose()?.is_none())
    }
}

/// A violation of one rule of merges, which the simulator must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MergeBug {
    /// A sealed range responds to clients.
    SealedRangeReads,
    /// A source ends its seal without cancelling the merge in the directory.
    UnsealWithoutCancel,
    /// The new range does not take over the newest timestamp.
    MergeForgetsNewest,
    /// The directory does not keep the numbers of merged ranges.
    MergeRetiresNothing,
}

raft_log::bug_switch!(MergeBug);

impl MergeBug {
    #[must_use]
    #[inline]
    pub fn is_on(self) -> bool {
        bug(self)
    }
}
