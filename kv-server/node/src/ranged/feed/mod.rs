//! Change feeds: the committed transactions of an interval, in timestamp order.
//!
//! A feed works in rounds. It allocates a timestamp, and asks the leader of each range for the changes between the previous timestamp and
//! this one (`page`). The leader treats that as a read at the new timestamp: it waits for pending writes, resolves intents, and rejects
//! older writes afterwards. So its response is final, and splits, moves and elections need only a retry. The feed merges the pages
//! (`merge`), and sends the changes that no unread page can precede.
//!
//! Leaders keep only a cache for feeds (`recent`), and a feed's position is one timestamp, so it can resume at any member. Feeds do
//! not hold back the expiry of history, and do not share their rounds.

mod candidates;
mod merge;
mod page;
pub(super) mod recent;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use multiraft::ranged::{Layout, Operation, Refusal, Span, Surroundings as _, Timestamp, together};
use raft_log::GroupId;

use super::map::being_restored;
use super::routing::client::Client;
use super::routing::hashed;
use super::{MAP_GROUP, Shared};
use candidates::Position;
use flotilla_keyspace::ranged::{Feed, RangedError};
use flotilla_proto::peer::ChangesRead;
use flotilla_proto::peer::range_answer::Kind;
use flotilla_proto::v1::WatchResponse;
use merge::Merge;

/// The changes that a feed holds while it merges pages. The other bounds of a feed are shares of it.
pub(super) const BUFFER_BYTES: usize = 8 << 20;
/// A round's timestamp is this old when the leaders read at it, so that writes in flight arrive first and need no retry.
const LAG: Duration = Duration::from_millis(50);
/// A round takes [`LAG`] for each such number of ranges, and [`PROGRESS_EVERY`] at most.
const RANGES_PER_LAG: usize = 16;
const PROGRESS_EVERY: Duration = Duration::from_secs(1);
/// Pages that a feed requests at a time.
const CALLS_MAX: usize = 64;

/// The change feeds of this member: those that its clients read, and the pages that it serves to other members.
pub(super) struct Feeds {
    shared: Arc<Shared>,
    is_closed: AtomicBool,
    budget: Arc<recent::Budget>,
}

impl Feeds {
    pub(super) fn new(shared: &Arc<Shared>) -> Self {
        Self {
            shared: Arc::clone(shared),
            is_closed: AtomicBool::new(false),
            budget: Arc::default(),
        }
    }

    /// Starts a feed whose buffer has about this many bytes.
    pub(super) fn watch(
        self: &Arc<Self>,
        name: &str,
        span: Span,
        from: Timestamp,
        buffer_bytes: usize,
    ) -> Feed {
        let (feeds, name) = (Arc::clone(self), name.to_owned());
        Feed::new(async move {
            let reader = Reader::open(feeds, name, span, from, buffer_bytes).await?;
            reader.into_step().await
        })
    }

    /// Ends all feeds, because the member is stopping.
    pub(super) fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
    }
}

/// The error for a feed that starts at or below a floor. It names the first timestamp at which one can start.
fn history_error(range: GroupId, floor: Timestamp) -> RangedError {
    RangedError::Refused(range, Refusal::History(floor.plus(1)))
}

/// The ranges of an interval, each with its part of it.
fn cut(layout: &Layout, span: &Span) -> impl Iterator<Item = (GroupId, Span)> + use<> {
    let pieces = layout.pieces(&Operation::Digest(span.clone()));
    pieces
        .into_iter()
        .filter_map(|piece| match piece.operation {
            Operation::Digest(span) => Some((piece.range, span)),
            _ => None,
        })
}

struct Reader {
    feeds: Arc<Feeds>,
    name: String,
    /// Identifies the keyspace, whose name may go to another one.
    creation: u64,
    is_hashed: bool,
    span: Span,
    buffer_bytes: usize,
    merge: Merge,
    /// The start of the feed, until its first response.
    from: Option<Timestamp>,
}

impl Reader {
    async fn open(
        feeds: Arc<Feeds>,
        name: String,
        span: Span,
        from: Timestamp,
        buffer_bytes: usize,
    ) -> Result<Self, RangedError> {
        feeds.shared.check_usable(false)?;
        let map = feeds.shared.fresh().await?;
        let Some(row) = map.keyspaces.get(&name) else {
            return Err(RangedError::NoKeyspace(name));
        };
        let invalid = |text: &str| Err(RangedError::Invalid(text.to_owned()));
        if row.is_closed() {
            return Err(being_restored(&name));
        }
        if span.is_empty() {
            return invalid("the interval to watch has no keys: its end is not after its start");
        }
        if row.keyspace.hashed && (&span.start[..] > hashed::FIRST || !span.end.is_empty()) {
            return invalid(
                "the keys of a hashed keyspace are unordered: omit start and end to watch it",
            );
        }
        if from != Timestamp::ZERO && from <= row.history_start() {
            return Err(history_error(MAP_GROUP, row.history_start()));
        }
        let mut reader = Self {
            feeds,
            name,
            creation: row.keyspace.creation,
            is_hashed: row.keyspace.hashed,
            span,
            buffer_bytes,
            merge: Merge::new(from),
            from: Some(from),
        };
        let now = reader.draw().await?;
        if from > now {
            return invalid("`from` is in the future");
        }
        if from == Timestamp::ZERO {
            (reader.merge, reader.from) = (Merge::new(now), Some(now));
        }
        Ok(reader)
    }

    async fn into_step(mut self) -> Result<Option<(WatchResponse, Feed)>, RangedError> {
        let response = self.next().await?;
        Ok(response.map(|response| (response, self.into_feed())))
    }

    fn into_feed(self) -> Feed {
        Feed::new(self.into_step())
    }

    async fn next(&mut self) -> Result<Option<WatchResponse>, RangedError> {
        let began = self.feeds.shared.runtime.now();
        while !self.feeds.is_closed.load(Ordering::Acquire) {
            self.feeds.shared.check_usable(false)?;
            let mut response = self.merge.take(self.buffer_bytes / 8);
            // The first response waits for all ranges, so that it confirms that their history is there.
            let has_started = self.from.is_some_and(|from| response.next > from.0);
            let is_due = self.feeds.shared.runtime.since(began) >= PROGRESS_EVERY;
            if has_started || is_due || !response.transactions.is_empty() {
                self.from = None;
                let transactions = response.transactions.iter_mut().filter(|_| self.is_hashed);
                for change in transactions.flat_map(|one| &mut one.changes) {
                    change.key = change.key.slice_ref(hashed::key_of(&change.key));
                }
                return Ok(Some(response));
            }
            match self.merge.take_unread() {
                Some((from, spans)) => self.fetch(from, spans).await?,
                None => self.begin_round().await?,
            }
        }
        Ok(None)
    }

    fn client(&self) -> Client<'static> {
        self.feeds.shared.client(Some(self.creation))
    }

    /// Waits before a retry. Fails once the keyspace is gone, or the client's time is over.
    async fn pause(&self, client: &Client<'_>, range: GroupId) -> Result<(), RangedError> {
        if client.pause().await {
            return Ok(());
        }
        Err(match client.row(&self.feeds.shared.map()) {
            Some(_) => RangedError::Refused(range, Refusal::NoLeader),
            None => RangedError::NoKeyspace(self.name.clone()),
        })
    }

    async fn draw(&self) -> Result<Timestamp, RangedError> {
        let client = self.client();
        loop {
            match client.draw().await {
                Some(drawn) => return Ok(drawn),
                None => self.pause(&client, MAP_GROUP).await?,
            }
        }
    }

    async fn begin_round(&mut self) -> Result<(), RangedError> {
        let runtime = &self.feeds.shared.runtime;
        let lags = cut(&self.client().layout(), &self.span)
            .count()
            .div_ceil(RANGES_PER_LAG);
        let period = LAG.saturating_mul(u32::try_from(lags).unwrap_or(u32::MAX));
        // If the runtime has stopped, the draw or the next call fails.
        if period > LAG && self.from.is_none() {
            runtime.sleep(period.min(PROGRESS_EVERY) - LAG).await;
        }
        let to = self.draw().await?;
        runtime.sleep(LAG).await;
        self.merge.extend(self.span.clone(), to);
        Ok(())
    }

    /// Reads at least one page of the intervals that are unread from a position on, and gives the others back.
    async fn fetch(&mut self, from: Position, spans: Vec<Span>) -> Result<(), RangedError> {
        let client = self.client();
        loop {
            let layout = client.layout();
            let pieces: Vec<_> = spans.iter().flat_map(|span| cut(&layout, span)).collect();
            // Each interval has an equal share. Otherwise those that are ahead would leave nothing for the one that holds the feed back.
            let free = self.buffer_bytes.saturating_sub(self.merge.bytes());
            let share = self.buffer_bytes / (pieces.len() + self.merge.unread_count()).max(1);
            let bytes_max = share.min(free / pieces.len().max(1)) / 2;
            let calls = pieces.iter().take(CALLS_MAX).map(|(range, span)| {
                let read = ChangesRead {
                    start: span.start.clone(),
                    end: span.end.clone(),
                    from: from.0.0,
                    from_key: from.1.clone(),
                    to: self.merge.end().0,
                    bytes_max: bytes_max as u64,
                    versions_max: self.buffer_bytes as u64 / 8,
                };
                self.feeds.ask_changes(*range, read)
            });
            let pages = together(calls).await;
            let expired = pieces
                .iter()
                .zip(&pages)
                .filter(|(_, page)| page.kind() == Kind::BelowFloor);
            if let Some((floor, range)) =
                expired.map(|(piece, page)| (page.timestamp, piece.0)).max()
            {
                return Err(history_error(range, Timestamp(floor)));
            }
            if pages.iter().any(|page| page.kind() == Kind::Yes) {
                let mut pages = pages.into_iter();
                for (_, span) in pieces {
                    match pages.next().filter(|page| page.kind() == Kind::Yes) {
                        Some(page) => self.merge.add(&from, span, page),
                        None => self.merge.leave_unread(from.clone(), span),
                    }
                }
                return Ok(());
            }
            let range = pieces.first().map_or(MAP_GROUP, |(range, _)| *range);
            self.pause(&client, range).await?;
        }
    }
}
