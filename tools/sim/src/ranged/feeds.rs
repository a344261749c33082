//! Readers of the bank's change feed, and the checker *feeds*: between its first and its last position, each reader has received exactly the
//! committed changes of its interval.
//!
//! Readers have small buffers, stall, and resume at any store. Only a fifth of the seeds have them, because feeds resolve the intents that
//! other checkers need to meet.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use flotilla_keyspace::ranged::RangedError;
use flotilla_node::ranged::Ranges;
use flotilla_proto::txn::Fragments;
use flotilla_proto::v1::WatchResponse;
use multiraft::ranged::{Refusal, Span, Timestamp};
use raft_log::vfs::sim::Rng;

use super::SECOND;
use super::history::History;
use super::runtime::Spawner;
use super::settings::pick;
use super::workload::{BANK, split_key};
use super::world::{Tally, World};
use crate::oracle::Shared;

/// The new values of keys, by timestamp and key. A deletion has none.
pub(super) type Changes = BTreeMap<(Timestamp, Bytes), Option<Bytes>>;

/// A feed without a gap, over any number of streams.
#[derive(Default)]
struct Received {
    span: Span,
    /// Both are zero until the first response of a feed that starts now.
    from: Timestamp,
    next: Timestamp,
    changes: Changes,
    /// The history at `next` has expired.
    is_over: bool,
    /// The task of its stream holds a clone.
    streams: Arc<()>,
}

/// All feeds of a run.
#[derive(Default)]
pub(super) struct Feeds(Vec<Shared<Received>>);

pub(super) fn is_in_run(seed: u64) -> bool {
    seed % 5 == 1
}

impl Received {
    /// `told` is the newest timestamp that any client knew when the stream was opened.
    fn add(&mut self, response: WatchResponse, told: Timestamp) {
        if self.from == Timestamp::ZERO {
            let first = response.transactions.first();
            self.from = Timestamp(first.map_or(response.next, |first| first.timestamp));
            self.next = self.from;
            assert!(
                self.from > told,
                "feeds: now is {}, before {told}",
                self.from
            );
        }
        for transaction in response.transactions {
            let at = Timestamp(transaction.timestamp);
            assert!(
                at >= self.next,
                "feeds: {at} comes again, or late, at {}",
                self.next
            );
            assert!(!transaction.changes.is_empty(), "feeds: {at} is empty");
            let is_sorted = (transaction.changes).is_sorted_by(|one, other| one.key < other.key);
            assert!(is_sorted, "feeds: the keys of {at} are not in order");
            for change in transaction.changes {
                let value = (!change.deleted).then_some(change.value);
                self.changes.insert((at, change.key), value);
            }
            self.next = at.plus(1);
        }
        assert!(
            response.next >= self.next.0,
            "feeds: the position goes back"
        );
        self.next = Timestamp(response.next);
    }
}

impl Feeds {
    /// # Panics
    /// At the first feed that differs from the committed changes.
    pub(super) fn check(&self, committed: &Changes, tally: &Tally) {
        for feed in &self.0 {
            let Received {
                span,
                from,
                next,
                changes,
                ..
            } = &*feed.get();
            let mut expected = committed.clone();
            expected.retain(|(at, key), _| (from..next).contains(&at) && span.contains(key));
            let lacking = expected
                .iter()
                .find(|(place, value)| changes.get(place) != Some(value));
            let extra = changes.keys().find(|place| !expected.contains_key(place));
            assert!(
                lacking.is_none() && extra.is_none(),
                "feeds: {span:?} from {from} to {next} lacks {lacking:?}, and has {extra:?} too many"
            );
            tally.add("changes in feeds", changes.len() as u64);
        }
    }
}

/// One stream of a feed.
struct Stream {
    feed: Shared<Received>,
    ranges: Ranges,
    spawner: Spawner,
    history: Shared<History>,
    rng: Rng,
    tally: Tally,
    has_trouble: bool,
    may_expire: bool,
    _running: Arc<()>,
}

impl Stream {
    async fn read(mut self) {
        let span = self.feed.get().span.clone();
        let (from, told) = (self.feed.get().next, self.history.get().newest_timestamp());
        let buffer_bytes = pick(&mut self.rng, &[64, 800, 4_000, 1 << 20]);
        let mut feed = self.ranges.watch_within(BANK, span, from, buffer_bytes);
        let mut fragments = Fragments::default();
        self.tally.count("streams of feeds");
        while !self.feed.get().is_over {
            match feed.next().await {
                Ok(response) => {
                    let response = response.expect("feeds: no store closes its feeds");
                    self.tally
                        .add("fragments in feeds", response.fragment.into());
                    self.feed.get().add(fragments.join(response), told);
                }
                Err(RangedError::Refused(_, Refusal::NoLeader)) => return,
                Err(RangedError::Refused(_, Refusal::History(oldest))) => {
                    let mut feed = self.feed.get();
                    let has_expired = self.may_expire && oldest > feed.next;
                    assert!(has_expired, "feeds: {} is refused for {oldest}", feed.next);
                    self.tally.count("feeds below the floor");
                    feed.is_over = true;
                }
                Err(error) => panic!("feeds: a valid feed is refused: {error}"),
            }
            match self.rng.below(12) {
                0 if self.has_trouble => return,
                1 if self.has_trouble => self.spawner.sleep(self.rng.below(SECOND)).await,
                _ => {}
            }
        }
    }
}

impl World {
    fn add_feed(&mut self, span: Span, from: Timestamp) {
        let received = Received {
            span,
            from,
            next: from,
            ..Received::default()
        };
        if let Some(Feeds(feeds)) = &mut self.feeds {
            feeds.push(Shared::new(received));
        }
    }

    /// Keeps three feeds going, and resumes those whose stream has ended.
    pub(super) fn follow_feeds(&mut self) {
        let Some(Feeds(feeds)) = &self.feeds else {
            return;
        };
        let open: Vec<_> = feeds
            .iter()
            .filter(|feed| !feed.get().is_over)
            .cloned()
            .collect();
        if self.has_trouble && open.len() < 3 {
            let (start, end) = (split_key(&mut self.rng), split_key(&mut self.rng));
            let span = Some(Span { start, end }).filter(|span| !span.is_empty());
            let past = self.history.get().any_timestamp(&mut self.rng);
            let from = pick(&mut self.rng, &[Timestamp::ZERO, past]);
            self.add_feed(span.unwrap_or_default(), from);
        }
        for feed in open {
            let running = Arc::clone(&feed.get().streams);
            if Arc::strong_count(&running) > 2 {
                continue;
            }
            let Some(process) = self.any_process() else {
                return;
            };
            let (ranges, spawner) = (process.ranges.clone(), process.executor.spawner.clone());
            let stream = Stream {
                feed,
                ranges,
                spawner: spawner.clone(),
                history: self.history.clone(),
                rng: self.rng.split(),
                tally: self.tally.clone(),
                has_trouble: self.has_trouble,
                may_expire: self.settings.history_ms < SECOND,
                _running: running,
            };
            spawner.run(stream.read());
        }
    }

    /// In peace each feed has to reach the present, and so has a new one from the past. Then their streams end.
    pub(super) fn finish_feeds(&mut self) {
        if self.feeds.is_none() {
            return;
        }
        let past = self.history.get().any_timestamp(&mut self.rng);
        self.add_feed(Span::default(), past);
        let (newest, began) = (self.history.get().newest_timestamp(), self.now);
        loop {
            let mut are_over = true;
            for feed in self.feeds.iter().flat_map(|feeds| &feeds.0) {
                let mut feed = feed.get();
                feed.is_over |= feed.next > newest;
                are_over &= feed.is_over && Arc::strong_count(&feed.streams) == 1;
            }
            if are_over {
                return;
            }
            assert!(
                self.now < began + 60 * SECOND,
                "feeds: one does not reach {newest}"
            );
            self.follow_feeds();
            self.run_until(self.now + 100);
        }
    }
}
