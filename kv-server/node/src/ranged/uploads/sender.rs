//! The coordinator of an upload. It keeps a few pieces in flight, and one interval for each range that it has written to.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use flotilla_keyspace::ranged::{Piece, PieceBuilder, RangedError};
use flotilla_proto::peer::range_answer::Kind;
use flotilla_proto::range as pb;
use multiraft::ranged::upload::{Bug, is_on};
use multiraft::ranged::{
    Done, Full, Layout, Operation, Refusal, Request, Span, Surroundings as _, Timestamp,
    execute_once, together,
};
use multiraft::reply;
use prost::Message as _;
use raft_log::GroupId;

use super::state::Stock;
use crate::ranged::routing::Fence;
use crate::ranged::routing::client::{Client, pause_after};
use crate::ranged::routing::uploads::UploadCall;
use crate::ranged::{MAP_GROUP, Ranges, Shared};
use flotilla_proto::peer::range_call::UploadOp as Op;

/// A piece ends with the write that reaches this size. A point read of an upload reads a whole piece.
const PIECE_BYTES: usize = 128 << 10;
/// The pieces that await their acknowledgement, and their bytes.
const WINDOW: usize = 8;
const WINDOW_BYTES: usize = WINDOW * PIECE_BYTES;
/// The ranges that are counted at a time.
const CALLS_MAX: usize = 64;
/// Each step waits so many more election timeouts than other requests, because a failure wastes all the work before it.
const PATIENCE_ELECTIONS: u32 = 30;
/// The longest wait of a piece at a leader that is busy with earlier writes.
const BUSY_MAX: Duration = Duration::from_secs(600);
/// The pauses that readers make for the first attempt: about half a second. Each retry adds as many.
const HOLD_PAUSES: u32 = 25;

/// Where the pieces of an upload go.
#[derive(Clone)]
struct Target {
    ranges: Arc<Shared>,
    keyspace: u64,
    /// Zero before the first piece.
    id: Timestamp,
}

/// Once it is dropped, the ranges discard the upload unless an attempt has adopted it.
pub(in crate::ranged) struct Sender {
    target: Target,
    piece: PieceBuilder,
    piece_keys: usize,
    /// The size and the outcome of each piece in flight.
    in_flight: VecDeque<(usize, reply::Receiver<Result<(), Refusal>>)>,
    /// Ascending intervals that cover all keys, each with the range that held it.
    sent: Vec<(GroupId, Span)>,
    keys: u64,
}

impl Drop for Sender {
    fn drop(&mut self) {
        self.target
            .ranges
            .uploading
            .state()
            .active
            .remove(&self.target.id);
    }
}

/// Appends an interval, or extends the last one if the same range holds it.
fn extend(spans: &mut Vec<(GroupId, Span)>, range: GroupId, span: Span) {
    match spans.last_mut() {
        Some((last, known)) if *last == range => known.end = span.end,
        _ => spans.push((range, span)),
    }
}

/// The parts of a piece, each with its range. There are none if the keyspace is gone.
fn divide(layout: &Layout, piece: &Piece) -> Vec<(GroupId, Piece)> {
    match &layout.cut(&piece.span())[..] {
        [(range, _)] => vec![(*range, piece.clone())],
        spans => spans
            .iter()
            .filter_map(|(range, span)| Some((*range, piece.cut(span)?)))
            .collect(),
    }
}

impl Target {
    fn client<'a>(&self) -> Client<'a> {
        let mut client = self.ranges.client(Some(self.keyspace));
        client.terms.patience = PATIENCE_ELECTIONS * self.ranges.timing.election;
        client
    }

    async fn draw(&self) -> Result<Timestamp, Refusal> {
        let client = self.client();
        loop {
            match client.draw().await {
                Some(drawn) => return Ok(drawn),
                None if client.pause().await => {}
                None => return Err(Refusal::NoLeader),
            }
        }
    }

    /// Resends a piece until its ranges have it. Parts are never joined again, so a range has either all of a part or nothing.
    async fn deliver(&self, range: GroupId, piece: Piece) -> Result<(), Refusal> {
        let (Self { ranges, id, .. }, mut client) = (self, self.client());
        let (began, mut parts) = (ranges.runtime.now(), vec![(range, piece)]);
        while let Some((range, piece)) = parts.pop() {
            let call = UploadCall::new(*id, ranges.me.0, Op::Piece(piece.bytes().clone()));
            let response = ranges.call_upload(range, call).await;
            let waited = ranges.runtime.since(began);
            let retries = match response.map(|heard| heard.kind) {
                Some(Kind::Yes) => continue,
                Some(Kind::FullDisk) => return Err(Refusal::Full(Full::Disk)),
                Some(Kind::Lags) if waited > BUSY_MAX => return Err(Refusal::Full(Full::Queue)),
                Some(Kind::Lags) => {
                    client = self.client();
                    ranges.runtime.sleep(pause_after(waited)).await
                }
                _ => client.pause().await,
            };
            let divided = divide(&client.layout(), &piece);
            if !retries || divided.is_empty() || !ranges.uploading.state().active.contains(id) {
                return Err(Refusal::NoLeader);
            }
            parts.extend(divided);
        }
        Ok(())
    }
}

impl Sender {
    /// This sends nothing.
    pub(in crate::ranged) fn new(ranges: &Arc<Shared>, keyspace: u64) -> Self {
        Self {
            target: Target {
                ranges: Arc::clone(ranges),
                keyspace,
                id: Timestamp::ZERO,
            },
            piece: PieceBuilder::default(),
            piece_keys: ranges.disk.member.upload_pace().piece_keys,
            in_flight: VecDeque::new(),
            sent: Vec::new(),
            keys: 0,
        }
    }

    /// Adds a write above all earlier ones. True if the piece is full.
    #[inline]
    pub(in crate::ranged) fn push(&mut self, key: &[u8], value: Option<&[u8]>) -> bool {
        self.piece.push(key, value);
        self.keys += 1;
        let (keys, bytes) = self.piece.size();
        keys >= self.piece_keys || bytes >= PIECE_BYTES
    }

    /// Sends the piece, and waits for room in the window. After the last piece it waits for all.
    pub(in crate::ranged) async fn flush(&mut self, is_last: bool) -> Result<(), Refusal> {
        if self.target.id == Timestamp::ZERO {
            self.target.id = self.target.draw().await?;
            self.target
                .ranges
                .uploading
                .state()
                .active
                .insert(self.target.id);
        }
        let parts = (self.piece.take()).map(|piece| divide(&self.target.client().layout(), &piece));
        if parts.as_ref().is_some_and(Vec::is_empty) {
            return Err(Refusal::NoLeader);
        }
        for (range, piece) in parts.unwrap_or_default() {
            self.drain_to(WINDOW - 1).await?;
            extend(&mut self.sent, range, piece.span());
            let ((sender, outcome), target) = (reply::channel(), self.target.clone());
            self.in_flight.push_back((piece.bytes().len(), outcome));
            let task = async move { sender.send(target.deliver(range, piece).await) };
            self.target.ranges.runtime.spawn(Box::pin(task));
        }
        self.drain_to(if is_last { 0 } else { WINDOW }).await
    }

    async fn drain_to(&mut self, pieces: usize) -> Result<(), Refusal> {
        while (self.in_flight.len() > pieces
            || self.in_flight.iter().map(|(bytes, _)| bytes).sum::<usize>() > WINDOW_BYTES)
            && let Some((_, outcome)) = self.in_flight.pop_front()
        {
            outcome.await.unwrap_or(Err(Refusal::NoLeader))?;
        }
        Ok(())
    }

    /// The ranges' parts of the upload, in order. None if one does not respond, or they have changed.
    async fn count(&self, layout: &Layout) -> Option<Vec<Stock>> {
        let (Target { ranges, id, .. }, mut spans, mut stocks) =
            (&self.target, Vec::new(), Vec::new());
        for (range, span) in self.sent.iter().flat_map(|(_, span)| layout.cut(span)) {
            extend(&mut spans, range, span);
        }
        for spans in spans.chunks(CALLS_MAX) {
            let mut calls = Vec::new();
            for (range, Span { start, end }) in spans.iter().cloned() {
                calls.push(ranges.call_upload(
                    range,
                    UploadCall::new(*id, 0, Op::Count(pb::Span { start, end })),
                ));
            }
            for heard in together(calls).await {
                let stock =
                    Stock::decode(heard.filter(|heard| heard.kind == Kind::Yes)?.encoded).ok()?;
                stocks.extend((stock.keys > 0).then_some(stock));
            }
        }
        let are_disjoint = stocks.is_sorted_by(|one, next| one.last < next.first);
        (are_disjoint && !spans.is_empty()).then_some(stocks)
    }

    /// Commits after the last flush. Returns the outcomes of `reads`, and the request of the last attempt. [`Refusal::Expired`] says that
    /// a range has discarded the upload.
    pub(in crate::ranged) async fn commit(
        &self,
        reads: &[Operation],
        fence: Option<&dyn Fence>,
    ) -> Result<(Done, Request), Refusal> {
        let (mut overall, mut pauses) = (self.target.client(), 0);
        overall.terms.fence = fence;
        loop {
            if let Some(stocks) = self.count(&overall.layout()).await {
                let is_whole = stocks.iter().map(|stock| stock.keys).sum::<u64>() == self.keys;
                let anchor = stocks
                    .first()
                    .filter(|_| is_whole || is_on(Bug::UploadNotCounted));
                let anchor = &anchor.ok_or(Refusal::Expired)?.first;
                let mut operations = reads.to_vec();
                for Stock { first, last, keys } in &stocks {
                    operations.push(Operation::Delete(first.clone()));
                    operations.extend((*keys > 1).then(|| Operation::Delete(last.clone())));
                }
                let request = Request {
                    operations: operations.into(),
                    id: None,
                    at: Timestamp::ZERO,
                };
                pauses += HOLD_PAUSES;
                let mut client = self.target.client();
                client.terms.fence = fence;
                client.terms.holds = Some((self.target.draw().await?, pauses));
                client.terms.upload = Some((self.target.id, &stocks));
                match execute_once(&client, &request, anchor).await {
                    Ok(mut done) => {
                        done.outcomes.truncate(reads.len());
                        return Ok((done, request));
                    }
                    Err(Refusal::NoLeader | Refusal::Full(Full::Queue)) => {}
                    Err(refusal) => return Err(refusal),
                }
            }
            if !overall.pause().await {
                return Err(Refusal::NoLeader);
            }
        }
    }
}

impl Ranges {
    /// Commits ascending writes to a keyspace as an upload, and returns the outcomes of `reads`. It validates nothing; simulators call it.
    ///
    /// # Errors
    /// As for any transaction.
    pub async fn upload(
        &self,
        keyspace: &str,
        writes: &[multiraft::ranged::Change],
        reads: &[Operation],
    ) -> Result<Done, RangedError> {
        let refused = |refusal| RangedError::Refused(MAP_GROUP, refusal);
        let creation = self
            .shared
            .map()
            .keyspaces
            .get(keyspace)
            .map(|row| row.keyspace.creation);
        let mut sender = Sender::new(&self.shared, creation.ok_or(refused(Refusal::NoLeader))?);
        for write in writes {
            if sender.push(&write.key, write.value.as_deref()) {
                sender.flush(false).await.map_err(refused)?;
            }
        }
        sender.flush(true).await.map_err(refused)?;
        Ok(sender.commit(reads, None).await.map_err(refused)?.0)
    }
}
