//! Divides a batched read among the ranges of its database.
//!
//! The session's own thread reads a range that this member leads, straight into the session's buffer. Other leaders are asked in parallel.

use std::ops::Bound;

use bytes::Bytes;
use multiraft::ranged::{Refusal, Surroundings as _, Timestamp, Told, together};
use raft_log::GroupId;

use super::data::Data;
use super::errors::{no_database, of_refusal};
use crate::ranged::map::Row;
use crate::ranged::routing::batches::{Piece, Progress};
use crate::ranged::routing::client::Client;
use flotilla_sql_store::batch::{PAGE_BYTES, Position, Read, Rows, Spans, Target};
use flotilla_sql_store::{DatabaseId, Direction, Span, StoreError};

/// A call takes as many targets as it may return keys, within these bounds.
const TARGETS_MIN: usize = 16;
const TARGETS_MAX: usize = 2048;
/// The most ranges that one call asks.
const RANGES_MAX: usize = 8;

/// The range of the first target after the skipped ones, and its piece. None if the call has no room for another target.
fn next_piece(
    row: &Row,
    read: Read<'_>,
    spans: &Spans,
    skipped: usize,
) -> Option<(GroupId, Piece)> {
    let end = spans
        .remaining()
        .min(read.keys_max.clamp(TARGETS_MIN, TARGETS_MAX));
    let first = spans.peek(skipped).filter(|_| skipped < end)?;
    let is_backward = spans.direction == Direction::Backward;
    let upper = match is_backward && !first.is_key() {
        true => Bound::Excluded(first.end),
        false => Bound::Included(first.start),
    };
    let holder = row
        .ranges
        .range::<[u8], _>((Bound::Unbounded, upper))
        .next_back();
    let (start, range) = holder.expect("the first range starts at the empty key");
    let bound = if is_backward { start } else { &range.end };
    let is_split = |target: Target<'_>| target.start < &bound[..] && &bound[..] < target.end;
    let is_met = |target: Target<'_>| match is_backward {
        true => target.start >= &bound[..] || is_split(target),
        false => bound.is_empty() || target.start < &bound[..],
    };
    let count = match is_met(spans.peek(end - 1)?) {
        true => end - skipped,
        false => (skipped..end)
            .take_while(|at| spans.peek(*at).is_some_and(is_met))
            .count(),
    };
    let piece = Piece {
        at: Timestamp(read.at),
        skipped,
        count,
        cut: is_split(spans.peek(skipped + count - 1)?).then(|| bound.clone()),
        keys_max: read.keys_max.max(1),
        is_checked: read.is_checked,
    };
    Some((GroupId(range.number), piece))
}

/// Moves past the keys that a range has read, and records their checks. Returns whether the next piece continues from there.
fn advance(spans: &mut Spans, piece: &Piece, progress: Progress, rows: &mut Rows) -> bool {
    let Position {
        mut passed,
        mut bound,
    } = progress.position;
    if passed == piece.count && piece.cut.is_some() {
        (passed, bound) = (passed - 1, piece.cut.clone());
    }
    for (at, (target, digest)) in spans.unread().zip(progress.digests).enumerate() {
        let read = target.before(bound.as_deref().filter(|_| at == passed), spans.direction);
        rows.checks.push(read.check(digest));
    }
    (0..passed).for_each(|_| spans.advance(None));
    if bound.is_some() {
        spans.advance(bound);
    }
    passed == piece.count
}

impl Data {
    /// Reads a page into `rows`, which is empty. False if the first range's leader is too old for that.
    pub(super) async fn read_spans(
        &self,
        read: Read<'_>,
        spans: &mut Spans,
        rows: &mut Rows,
    ) -> Result<bool, StoreError> {
        let mut map = self.begin_read(read.database, Timestamp(read.at)).await?;
        let mut client = None;
        loop {
            let row = map.created(read.database.0).ok_or_else(no_database)?;
            let Some((range, piece)) = next_piece(row, read, spans, 0) else {
                return Ok(true);
            };
            let result = match self.ranges.shared.serving(range) {
                Some(leader) => piece.view(spans, &leader).await.and_then(|view| {
                    let progress = piece.read(spans, &view, None, PAGE_BYTES, rows)?;
                    advance(spans, &piece, progress, rows);
                    Ok(true)
                }),
                None => Box::pin(self.read_remotely(row, read, spans, rows)).await,
            };
            let told = match result {
                Ok(is_served) => return Ok(is_served),
                Err(told) => told,
            };
            rows.clear();
            let client = client.get_or_insert_with(|| self.client(read.database));
            Box::pin(self.before_retry(client, range, told)).await?;
            map = self.ranges.shared.map();
        }
    }

    async fn read_remotely(
        &self,
        row: &Row,
        read: Read<'_>,
        spans: &mut Spans,
        rows: &mut Rows,
    ) -> Result<bool, Told> {
        let (mut pieces, mut skipped) = (Vec::new(), 0);
        while let Some((range, piece)) = next_piece(row, read, spans, skipped) {
            // A long interval is likely to fill the page, and then the later responses would be wasted.
            let is_long = piece.cut.is_some() || spans.position.bound.is_some();
            skipped += piece.count;
            pieces.push((range, piece));
            if is_long || pieces.len() == RANGES_MAX {
                break;
            }
        }
        let mut calls = Vec::new();
        for (range, piece) in &pieces {
            calls.push(
                self.ranges
                    .shared
                    .ask_batch(*range, piece.request(spans, read.filter)),
            );
        }
        let responses = together(calls).await;
        for ((_, piece), response) in pieces.iter().zip(responses) {
            let response = match response {
                Ok(Some(response)) if rows.len() + response.rows.iter().len() <= piece.keys_max => {
                    response
                }
                unusable if piece.skipped == 0 => return unusable.map(|_| false),
                _ => break,
            };
            for (number, key, value) in response.rows.iter() {
                rows.push(number, key, value);
            }
            if !advance(spans, piece, response.progress(), rows)
                || rows.bytes().len() > 4 * PAGE_BYTES
            {
                break;
            }
        }
        Ok(true)
    }

    /// Waits after a range has not served a read, or fails if the read must not be retried.
    pub(super) async fn before_retry(
        &self,
        client: &Client<'_>,
        range: GroupId,
        told: Told,
    ) -> Result<(), StoreError> {
        match told {
            Told::History(floor) => return Err(of_refusal(Refusal::History(floor))),
            Told::Beyond(limit) => return Err(of_refusal(Refusal::Beyond(limit))),
            _ => client.damage.check(&self.ranges.shared, range),
        }
        match client.pause().await {
            true => Ok(()),
            false => Err(self.refused(client, Refusal::NoLeader)),
        }
    }

    /// None unless every range of the span responds at once, and remembers its writes.
    pub(super) async fn schema_writes(
        &self,
        database: DatabaseId,
        span: Span,
        [since, at]: [u64; 2],
    ) -> Option<Vec<Bytes>> {
        let map = self.begin_read(database, Timestamp(at)).await.ok()?;
        let (mut spans, mut keys) = (Spans::new(Direction::Forward), Vec::new());
        spans.push(&span.start, &span.end);
        let read = Read {
            database,
            at,
            keys_max: 1,
            filter: &Bytes::new(),
            is_checked: false,
        };
        while let Some((range, piece)) = next_piece(map.created(database.0)?, read, &spans, 0) {
            let mut request = piece.request(&spans, read.filter);
            request.written_since = Some(since);
            let response = self.ranges.shared.ask_batch(range, request).await.ok()??;
            keys.extend(
                response
                    .rows
                    .iter()
                    .map(|(_, key, _)| Bytes::copy_from_slice(key)),
            );
            spans.advance(piece.cut);
        }
        Some(keys)
    }
}
