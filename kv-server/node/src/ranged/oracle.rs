//! The storage of the timestamp oracle: it reserves timestamps in the log of the range directory.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use multiraft::ranged::{Oracle, Settled, Source, Timestamp};
use multiraft::{HostError, reply};
use raft_log::Term;

use super::Shared;
use super::replica::Place;
use super::seam::Runtime;
use flotilla_keyspace::mvcc::range::{MAP_GROUP, encode_reservation, is_range};

/// Starts this store's oracle. The directory joins the host once.
pub(super) fn start(shared: &Arc<Shared>, place: Place) {
    let weak = Arc::downgrade(shared);
    let newest = move || {
        let held = weak.upgrade().map(|ranges| ranges.all_held());
        let views = held.iter().flatten();
        let views = views.flat_map(|held| held.ground().place.store.view());
        views.map(|view| view.newest()).max().unwrap_or_default()
    };
    let oracle = Oracle::new(MapPlace {
        place,
        newest: Box::new(newest),
        has_caught_up: AtomicBool::new(false),
        runtime: Arc::clone(&shared.runtime),
        began: (shared.runtime.today(), shared.runtime.now()),
    });
    shared.draws.oracle.get_or_init(|| Arc::new(oracle));
}

/// The map on this store, where the oracle reserves its numbers.
pub(super) struct MapPlace {
    place: Place,
    /// The newest timestamp in any range of this store.
    newest: Box<dyn Fn() -> Timestamp + Send + Sync>,
    /// Whether all ranges of this store have applied their logs, if it decides alone.
    has_caught_up: AtomicBool,
    runtime: Arc<dyn Runtime>,
    /// The time of day when this process began to count.
    began: (Duration, Instant),
}

impl Source for MapPlace {
    fn term(&self) -> Term {
        self.place.term()
    }

    fn leads(&self) -> bool {
        self.place.leads()
    }

    async fn confirm(&self, term: Term) -> bool {
        self.place.confirm(term).await
    }

    fn confirm_now(&self, term: Term) -> bool {
        self.place.handle.read_now(MAP_GROUP) && self.place.term() == term
    }

    async fn edge(&self, term: Term) -> Option<Timestamp> {
        if !self.place.confirm(term).await {
            return None;
        }
        let edge = self.place.store.view().ok()?.edge();
        let status = self.place.handle.status(MAP_GROUP)?;
        let is_alone = status.voters == [status.node];
        if !is_alone || self.has_caught_up.load(Ordering::Acquire) {
            return Some(edge);
        }
        // After a lost majority the map may be older than the ranges: what is in them counts, applied or not.
        for group in self.place.handle.groups() {
            // One that has begun since under the lost voters, or was still being filled, must not hold up the others.
            if (self.place.handle.status(group))
                .is_none_or(|one| one.voters != status.voters || one.guarded)
            {
                continue;
            }
            let (sender, receiver) = reply::channel();
            let done = Box::new(move |done| sender.send(done));
            self.place.handle.read_barrier(group, done);
            // A damaged group serves nothing in this run, and only ranges have timestamps.
            let is_passed = |error: &HostError| {
                matches!(error, HostError::Damaged(_)) || (error.is_stuck() && !is_range(group))
            };
            if receiver.await.ok()?.is_err_and(|error| !is_passed(&error)) {
                return None;
            }
        }
        self.has_caught_up.store(true, Ordering::Release);
        match (self.newest)() {
            // An edge of zero lets the oracle begin at its clock.
            Timestamp::ZERO => Some(edge),
            newest => Some(edge.max(newest.plus(1))),
        }
    }

    fn reserve(&self, edge: Timestamp, settled: Settled) {
        let payload = encode_reservation(self.place.term(), edge);
        self.place.propose(payload, settled);
    }

    fn now_ms(&self) -> u64 {
        let (date, at) = self.began;
        let now = date + self.runtime.since(at);
        u64::try_from(now.as_millis()).unwrap_or(u64::MAX)
    }
}
