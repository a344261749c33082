//! The log entries of a range merge, and the rows that it copies. The node's `placement::merging` has the protocol.
//!
//! A merge copies only the rows that trimming would keep. All replicas of a sealed range therefore return the same pages, however far each
//! has trimmed, and loading a page twice changes nothing.
#![allow(
    missing_docs,
    reason = "an internal interface, whose plain items need no comment"
)]

use std::sync::Arc;

use bytes::Bytes;
use multiraft::ranged::Span;
use prost::Message;
use raft_log::Term;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::codec::{self, RangeMeta};
use super::command::RangeCommand;
use super::expiring::{has_expired, without_header};
use super::extents::Extent;
use super::versions::Live;
use crate::mvcc::read::Read as _;
use crate::state::codec::{
    PREFIX, RANGE_EXTENT, RANGE_LIVE, RANGE_PAST, RANGE_REQUEST, RANGE_WRITTEN,
};
use flotilla_engine::{EngineError, Snapshot};
use flotilla_proto::range::{self as pb, Bounds, Page, Row, Summary, command::Step};

/// The tables in which a sealed range has rows, ascending.
const TABLES: [u8; 5] = [
    RANGE_REQUEST,
    RANGE_WRITTEN,
    RANGE_LIVE,
    RANGE_PAST,
    RANGE_EXTENT,
];
const PAGE_BYTES: usize = 1 << 20;

/// The interval of keys.
pub(super) fn span(Bounds { start, end, .. }: Bounds) -> Span {
    Span { start, end }
}

/// The payload of a step's log entry, which does nothing in another term.
#[must_use]
pub fn encode(term: Term, step: Step) -> Bytes {
    pb::Command {
        term: term.0,
        step: Some(step),
        ..Default::default()
    }
    .encode_to_vec()
    .into()
}

/// Whether a log entry completes a merged range.
#[must_use]
pub fn completes(entry: &raft_log::Entry) -> bool {
    let decoded = RangeCommand::decode(&entry.payload);
    matches!(decoded, Ok((term, RangeCommand::Merge(Step::Loaded(_)))) if term == entry.term.0)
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
            bounds: Some(Bounds::default()),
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
