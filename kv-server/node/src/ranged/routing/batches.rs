//! Batched reads at the leader of a range: one pass of its gate, one snapshot and one cursor for many sorted keys and intervals.

use std::sync::Arc;

use bytes::Bytes;
use multiraft::forward::CallReply;
use multiraft::ranged::{Operation, Span, Timestamp, Told};
use prost::Message;
use raft_log::GroupId;

use super::wire;
use crate::ranged::{Held, Ranges, Shared, history};
use flotilla_engine::EngineError;
use flotilla_keyspace::ranged::{RangeView, version_hash};
use flotilla_proto::peer::range_answer::Kind;
use flotilla_proto::peer::{PageRead, RangeCall, range_call::DatabaseOp};
use flotilla_sql_store::batch::{Position, Rows, Spans, Target, bound_after};
use flotilla_sql_store::{Direction, Filter};

/// A response ends after this many bytes.
const RESPONSE_BYTES: usize = 1 << 20;
/// Up to this many keys get read marks of their own, so that the read neither delays nor awaits writers between them. An interval counts as
/// [`INTERVAL_MARKS`] keys. A larger batch marks everything from its first key to its last.
const EXACT_MARKS_MAX: usize = 32;
const INTERVAL_MARKS: usize = 8;
/// Fewer targets are searched one by one.
const SEEKS_MIN: usize = 8;
/// A worker serves a call for more keys.
const IN_PLACE_KEYS: usize = 512;

/// The part of a batched read that one range serves.
#[derive(Clone)]
pub(in crate::ranged) struct Piece {
    pub(in crate::ranged) at: Timestamp,
    /// It has this many of the remaining targets, after skipping some.
    pub(in crate::ranged) skipped: usize,
    pub(in crate::ranged) count: usize,
    /// The bound of the range, if the last target continues beyond it.
    pub(in crate::ranged) cut: Option<Bytes>,
    pub(in crate::ranged) keys_max: usize,
    pub(in crate::ranged) is_checked: bool,
}

/// How far a range has read its piece.
#[derive(Default)]
pub(in crate::ranged) struct Progress {
    pub(in crate::ranged) position: Position,
    /// For a checked read, the digest of each target that it has started.
    pub(in crate::ranged) digests: Vec<u128>,
}

impl Piece {
    #[inline]
    fn target<'a>(&'a self, spans: &'a Spans, at: usize) -> Target<'a> {
        let target = spans
            .peek(self.skipped + at)
            .expect("a piece is part of its spans");
        target.before(
            self.cut.as_deref().filter(|_| at + 1 == self.count),
            spans.direction,
        )
    }

    fn targets<'a>(&'a self, spans: &'a Spans) -> impl Iterator<Item = Target<'a>> {
        (0..self.count).map(|at| self.target(spans, at))
    }

    /// The least interval with all targets.
    fn hull(&self, spans: &Spans) -> Span {
        let [first, last] = [0, self.count - 1].map(|at| self.target(spans, at).to_span());
        Span {
            start: first.start.min(last.start),
            end: first.end.max(last.end),
        }
    }

    /// A view in which its keys can no longer change below its timestamp.
    pub(in crate::ranged) async fn view(
        &self,
        spans: &Spans,
        leader: &Held,
    ) -> Result<RangeView, Told> {
        let marks = |target: Target<'_>| if target.is_key() { 1 } else { INTERVAL_MARKS };
        let exact = |target: Target<'_>| {
            let [start, end] = [target.start, target.end].map(Bytes::copy_from_slice);
            match target.is_key() {
                true => Operation::Get(start),
                false => Operation::Digest(Span { start, end }),
            }
        };
        let is_small = self.count <= EXACT_MARKS_MAX
            && self.targets(spans).map(marks).sum::<usize>() <= EXACT_MARKS_MAX;
        let reads = match is_small {
            true => self.targets(spans).map(exact).collect(),
            false => vec![Operation::Digest(self.hull(spans))],
        };
        leader.view_for(&reads, self.at).await
    }

    /// Appends rows until it has read `keys_max` keys or `bytes_max` bytes. A filter applies to intervals.
    pub(in crate::ranged) fn read(
        &self,
        spans: &Spans,
        view: &RangeView,
        filter: Option<&Filter>,
        bytes_max: usize,
        rows: &mut Rows,
    ) -> Result<Progress, Told> {
        let mut progress = Progress::default();
        if view.newest().0 < spans.known_at {
            self.targets(spans)
                .for_each(|target| Sink::push(rows, spans, target.number, target.start, &[]));
            progress.position.passed = self.count;
            return Ok(progress);
        }
        let is_backward = spans.direction == Direction::Backward;
        let mut reader = view.sorted(self.at);
        if self.count >= SEEKS_MIN && !is_backward {
            reader.ascend_within(&self.hull(spans));
        }
        let mut sink = Sink {
            rows,
            spans,
            filter: None,
            filtered: Vec::new(),
            number: 0,
            digest: None,
            keys_left: self.keys_max,
            bytes_left: bytes_max,
            bound: None,
        };
        let failed = |error: EngineError| {
            view.failed(error);
            Told::Nothing
        };
        for target in self.targets(spans) {
            (sink.number, sink.digest) = (target.number, self.is_checked.then_some(0));
            sink.filter = filter.filter(|_| !target.is_key());
            // The digest of a checked read must cover its whole target.
            let spare = match self.is_checked {
                true => 0,
                false => sink.keys_left.saturating_sub(spans.each_max),
            };
            sink.keys_left -= spare;
            let mut see = |key: &[u8], at, value: &[u8]| sink.add(key, at, value);
            match target.is_key() {
                true => reader.get(target.start, &mut |key, at, value| {
                    see(key, at, if at.0 < spans.known_at { &[] } else { value })
                }),
                false => reader.scan((target.start, target.end), is_backward, &mut see),
            }
            .map_err(failed)?;
            progress.digests.extend(sink.digest);
            if spare > 0 && sink.bytes_left > 0 {
                sink.bound = None;
            }
            sink.keys_left += spare;
            if sink.bound.is_some() && !target.is_key() {
                progress.position.bound = sink.bound;
                break;
            }
            progress.position.passed += 1;
            if sink.bound.is_some() {
                break;
            }
        }
        Ok(progress)
    }

    pub(in crate::ranged) fn request(&self, spans: &Spans, filter: &Bytes) -> Request {
        let mut targets = Packed::default();
        for target in self.targets(spans) {
            targets.push(target.number, target.start, target.end);
        }
        Request {
            timestamp: self.at.0,
            targets,
            keys_max: self.keys_max as u64,
            is_backward: spans.direction == Direction::Backward,
            needs_keys: spans.needs_keys,
            needs_values: spans.needs_values,
            each_max: spans.each_max.try_into().unwrap_or(0),
            known_at: spans.known_at,
            is_checked: self.is_checked,
            filter: filter.clone(),
            written_since: None,
        }
    }
}

/// Receives the versions of a page.
struct Sink<'a> {
    rows: &'a mut Rows,
    spans: &'a Spans,
    filter: Option<&'a Filter>,
    filtered: Vec<u8>,
    /// The number and the digest of the current target.
    number: usize,
    digest: Option<u128>,
    keys_left: usize,
    bytes_left: usize,
    /// Set once the page is full.
    bound: Option<Bytes>,
}

impl Sink<'_> {
    /// False once the page is full.
    #[inline(always)]
    fn add(&mut self, key: &[u8], at: Timestamp, value: &[u8]) -> bool {
        if self.digest.is_some() || self.filter.is_some() {
            self.add_slowly(key, at, value);
        } else {
            Self::push(self.rows, self.spans, self.number, key, value);
        }
        self.keys_left -= 1;
        self.bytes_left = self.bytes_left.saturating_sub(key.len() + value.len());
        (self.keys_left > 0 && self.bytes_left > 0) || self.stop_after(key)
    }

    #[inline(always)]
    fn push(rows: &mut Rows, spans: &Spans, number: usize, key: &[u8], value: &[u8]) {
        let key = if spans.needs_keys { key } else { &[] };
        rows.push(number, key, if spans.needs_values { value } else { &[] });
    }

    #[inline(never)]
    fn add_slowly(&mut self, key: &[u8], at: Timestamp, value: &[u8]) {
        if let Some(digest) = &mut self.digest {
            *digest = digest.wrapping_add(version_hash(key, at));
        }
        self.filtered.clear();
        let value = match self.filter {
            None => value,
            Some(keeps) if keeps(value, &mut self.filtered) => &self.filtered,
            Some(_) => return,
        };
        Self::push(self.rows, self.spans, self.number, key, value);
    }

    #[cold]
    fn stop_after(&mut self, key: &[u8]) -> bool {
        self.bound = Some(bound_after(key, self.spans.direction));
        false
    }
}

/// Numbered pairs of byte strings: targets, or rows.
#[derive(Clone, PartialEq, Message)]
pub(in crate::ranged) struct Packed {
    #[prost(bytes = "vec", tag = "1")]
    bytes: Vec<u8>,
    /// The number and the two lengths of each pair.
    #[prost(uint32, repeated, tag = "2")]
    heads: Vec<u32>,
}

impl Packed {
    fn push(&mut self, number: usize, first: &[u8], second: &[u8]) {
        self.bytes.extend_from_slice(first);
        self.bytes.extend_from_slice(second);
        self.heads
            .extend([number, first.len(), second.len()].map(|n| n as u32));
    }

    fn is_valid(&self) -> bool {
        let (heads, rest) = self.heads.as_chunks();
        let lengths = heads.iter().map(|[_, a, b]| u64::from(*a) + u64::from(*b));
        rest.is_empty() && lengths.sum::<u64>() == self.bytes.len() as u64
    }

    /// It must be valid.
    pub(in crate::ranged) fn iter(&self) -> impl ExactSizeIterator<Item = (usize, &[u8], &[u8])> {
        let mut rest = &self.bytes[..];
        self.heads.as_chunks().0.iter().map(move |[number, a, b]| {
            let (first, second);
            (first, rest) = rest.split_at(*a as usize);
            (second, rest) = rest.split_at(*b as usize);
            (*number as usize, first, second)
        })
    }
}

#[derive(Clone, PartialEq, Message)]
pub(in crate::ranged) struct Request {
    #[prost(uint64, tag = "1")]
    timestamp: u64,
    #[prost(message, required, tag = "2")]
    targets: Packed,
    #[prost(uint64, tag = "3")]
    keys_max: u64,
    #[prost(bool, tag = "4")]
    is_backward: bool,
    #[prost(bool, tag = "5")]
    needs_keys: bool,
    #[prost(bool, tag = "6")]
    needs_values: bool,
    #[prost(uint64, tag = "15")]
    known_at: u64,
    #[prost(bool, tag = "7")]
    is_checked: bool,
    #[prost(bytes = "bytes", tag = "8")]
    filter: Bytes,
    /// Asks only for the keys of [`RangeView::schema_writes`].
    #[prost(uint64, optional, tag = "9")]
    pub(in crate::ranged) written_since: Option<u64>,
    /// 0 is no limit.
    #[prost(uint32, tag = "14")]
    each_max: u32,
}

impl Request {
    /// `f57ce735` recognises a batch only beside a page. This version ignores the page, so the next release need not send it.
    fn to_call(&self, for_older_member: Option<PageRead>) -> Bytes {
        let call = RangeCall {
            database_op: for_older_member.map(DatabaseOp::Page),
            batch: Some(self.encode_to_vec().into()),
            ..RangeCall::default()
        };
        call.encode_to_vec().into()
    }

    /// None for a request that no version sends.
    fn parse(&self) -> Option<(Piece, Spans)> {
        let mut spans = Spans::new(match self.is_backward {
            true => Direction::Backward,
            false => Direction::Forward,
        });
        (spans.needs_keys, spans.needs_values) = (self.needs_keys, self.needs_values);
        if self.each_max > 0 {
            spans.each_max = self.each_max as usize;
        }
        spans.known_at = self.known_at;
        for (number, start, end) in self.targets.is_valid().then(|| self.targets.iter())? {
            let target = Target { number, start, end };
            spans
                .may_follow(target)
                .then(|| spans.push_target(target))?;
        }
        let piece = Piece {
            at: Timestamp(self.timestamp),
            skipped: 0,
            count: spans.remaining(),
            cut: None,
            keys_max: usize::try_from(self.keys_max).unwrap_or(usize::MAX),
            is_checked: self.is_checked,
        };
        (piece.count > 0 && piece.keys_max > 0).then_some((piece, spans))
    }
}

#[derive(Clone, PartialEq, Message)]
pub(in crate::ranged) struct Response {
    #[prost(message, required, tag = "1")]
    pub(in crate::ranged) rows: Packed,
    #[prost(uint32, tag = "2")]
    passed: u32,
    #[prost(bytes = "bytes", optional, tag = "3")]
    bound: Option<Bytes>,
    /// Sixteen little-endian bytes each.
    #[prost(bytes = "vec", tag = "4")]
    digests: Vec<u8>,
}

impl Response {
    fn new(rows: &Rows, Progress { position, digests }: Progress) -> Self {
        let mut packed = Packed::default();
        packed.bytes.reserve(rows.bytes().len());
        (0..rows.len()).for_each(|at| packed.push(rows.span(at), rows.key(at), rows.value(at)));
        Self {
            rows: packed,
            passed: position.passed as u32,
            bound: position.bound,
            digests: digests.into_iter().flat_map(u128::to_le_bytes).collect(),
        }
    }

    /// Whether it can be the response to a request.
    fn fits(&self, request: &Request) -> bool {
        let started = self.passed as usize + usize::from(self.bound.is_some());
        self.rows.is_valid()
            && (1..=request.targets.iter().len()).contains(&started)
            && self.digests.len() == usize::from(request.is_checked) * started * size_of::<u128>()
    }

    pub(in crate::ranged) fn progress(&self) -> Progress {
        let digests = self.digests.as_chunks().0.iter().copied();
        Progress {
            position: Position {
                passed: self.passed as usize,
                bound: self.bound.as_deref().map(Bytes::copy_from_slice),
            },
            digests: digests.map(u128::from_le_bytes).collect(),
        }
    }
}

/// A `RangeAnswer` with a further field.
#[derive(Clone, PartialEq, Message)]
struct BatchAnswer {
    #[prost(enumeration = "Kind", tag = "1")]
    kind: i32,
    #[prost(message, optional, tag = "43")]
    response: Option<Response>,
}

impl Shared {
    /// Asks the leader of a range. None if it has forgotten the writes that the request asks for.
    pub(in crate::ranged) async fn ask_batch(
        self: &Arc<Self>,
        range: GroupId,
        request: Request,
    ) -> Result<Option<Response>, Told> {
        if let Some(leader) = self.serving(range) {
            return self.serve_batch(&leader, request).await;
        }
        let first = request.targets.iter().next().map(|(_, key, _)| PageRead {
            timestamp: request.timestamp,
            start: Bytes::copy_from_slice(key),
            end: bound_after(key, Direction::Forward),
            keys_max: 1,
            ..PageRead::default()
        });
        let heard = self.call_encoded(range, request.to_call(first)).await;
        let heard = heard.ok_or(Told::Nothing)?;
        if heard.kind != Kind::Yes {
            return Err(wire::to_told(heard));
        }
        let answer = BatchAnswer::decode(heard.encoded).map_err(|_| Told::Nothing)?;
        match answer.response {
            Some(response) if response.fits(&request) => Ok(Some(response)),
            Some(_) => Err(Told::Nothing),
            None => Ok(None),
        }
    }

    async fn serve_batch(&self, leader: &Held, request: Request) -> Result<Option<Response>, Told> {
        let (piece, spans) = request.parse().ok_or(Told::Nothing)?;
        let view = piece.view(&spans, leader).await?;
        let mut rows = Rows::default();
        if let Some(since) = request.written_since {
            let keys = view.schema_writes(&piece.hull(&spans), Timestamp(since));
            let mut progress = Progress::default();
            progress.position.passed = piece.count;
            keys.iter().flatten().for_each(|key| rows.push(0, key, &[]));
            return Ok(keys.map(|_| Response::new(&rows, progress)));
        }
        let is_short = piece.keys_max.max(piece.count) <= IN_PLACE_KEYS;
        let filter = self.page_filter(&request.filter);
        let mut work = move || {
            let progress = piece.read(&spans, &view, filter.as_ref(), RESPONSE_BYTES, &mut rows)?;
            Ok(Some(Response::new(&rows, progress)))
        };
        match is_short {
            true => work(),
            false => self.runtime.run(work).await.ok_or(Told::Nothing)?,
        }
    }
}

impl Ranges {
    /// Responds to another member. `range` is 0 if the call came by way of the range's own group.
    pub(in crate::ranged) fn answer_batch(
        &self,
        group: GroupId,
        range: u64,
        request: Request,
        reply: CallReply,
    ) {
        let ranges = Arc::clone(&self.shared);
        self.shared.runtime.spawn(Box::pin(async move {
            history::begin(&ranges);
            let Some(leader) = ranges.serving(if range == 0 { group } else { GroupId(range) })
            else {
                return reply(
                    (range != 0).then(|| wire::plain(Kind::Elsewhere).encode_to_vec().into()),
                );
            };
            let kind = Kind::Yes.into();
            let answer = match ranges.serve_batch(&leader, request).await {
                Ok(response) => BatchAnswer { kind, response }.encode_to_vec(),
                Err(told) => wire::told(told).encode_to_vec(),
            };
            reply(Some(answer.into()));
        }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batch_is_also_a_database_call_and_a_plain_answer_has_no_response() {
        let page = PageRead {
            keys_max: 1,
            ..PageRead::default()
        };
        let call = Request::default().to_call(Some(page));
        assert_eq!(call, b"\xc2\x02\x02\x20\x01\xda\x02\x02\x12\x00"[..]);
        let answer = wire::plain(Kind::Yes).encode_to_vec();
        assert_eq!(BatchAnswer::decode(&answer[..]).unwrap().response, None);
    }

    #[test]
    fn malformed_targets_are_refused() {
        let request = |targets: &[(&str, &str)]| {
            let mut request = Request {
                keys_max: 1,
                ..Request::default()
            };
            for (number, (start, end)) in targets.iter().enumerate() {
                request
                    .targets
                    .push(number, start.as_bytes(), end.as_bytes());
            }
            request
        };
        let mut valid = request(&[("a", "c"), ("c", "")]);
        assert!(valid.parse().is_some());
        valid.targets.bytes.pop();
        assert!(valid.parse().is_none());
        for targets in [
            &[][..],
            &[("b", "a")],
            &[("a", ""), ("a", "")],
            &[("a", "c"), ("b", "")],
        ] {
            assert!(request(targets).parse().is_none(), "{targets:?}");
        }
    }
}
