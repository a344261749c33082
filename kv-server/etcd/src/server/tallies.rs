//! Counts for the rules of health, beside the metrics: what failed, what was slow, and how far watchers are.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicI64, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use prometheus::IntCounter;
use tonic::Code;

use super::methods::Call;
use flotilla_keyspace::durations::{Durations, Spread};
use flotilla_keyspace::watch::{Tail, WatchHub};

/// Calls that take longer are slow.
const SLOW: Duration = Duration::from_millis(150);

/// What became of the calls of a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MethodCounts {
    /// Its name.
    pub method: &'static str,
    /// Calls that ended.
    pub all: u64,
    /// Those that failed by no fault of the client.
    pub failed: u64,
    /// Those that took more than 150 ms.
    pub slow: u64,
}

#[derive(Default)]
struct Method {
    refused: AtomicU64,
    failed: AtomicU64,
    slow: AtomicU64,
    /// The messages of streams. Those of unary RPCs follow from other counts.
    received: AtomicU64,
    sent: AtomicU64,
}

pub(super) struct Tallies {
    /// The metrics' own; both lists are in the order of [`Call::ALL`].
    ok: Vec<IntCounter>,
    methods: Vec<Method>,
    puts: Durations,
    pub(super) watchers: Positions,
}

/// Codes that are no fault of the client; those that etcd's own alerts count.
fn is_failure(code: Code) -> bool {
    matches!(
        code,
        Code::Unknown
            | Code::FailedPrecondition
            | Code::ResourceExhausted
            | Code::Internal
            | Code::Unavailable
            | Code::DataLoss
            | Code::DeadlineExceeded
    )
}

impl Tallies {
    pub(super) fn new(ok: Vec<IntCounter>) -> Self {
        Self {
            methods: ok.iter().map(|_| Method::default()).collect(),
            ok,
            puts: Durations::default(),
            watchers: Positions::default(),
        }
    }

    /// A call ended with a code, which is not OK.
    pub(super) fn refused(&self, call: Call, code: Code) {
        let method = &self.methods[call as usize];
        method.refused.fetch_add(1, Ordering::Relaxed);
        if is_failure(code) {
            method.failed.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// A call whose time says something of the server was answered.
    pub(super) fn took(&self, call: Call, took: Duration) {
        if took > SLOW {
            self.methods[call as usize]
                .slow
                .fetch_add(1, Ordering::Relaxed);
        }
        if call == Call::Put {
            self.puts.observe(took);
        }
    }

    /// Counts a request on a bidirectional stream.
    pub(super) fn received(&self, call: Call) {
        let method = &self.methods[call as usize];
        method.received.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a response on a stream.
    pub(super) fn sent(&self, call: Call) {
        let method = &self.methods[call as usize];
        method.sent.fetch_add(1, Ordering::Relaxed);
    }

    /// The messages that a method has received and sent, if it has `started` this many RPCs.
    pub(super) fn messages(&self, call: Call, started: u64) -> [u64; 2] {
        let method = &self.methods[call as usize];
        let sent = method.sent.load(Ordering::Relaxed);
        match call.labels()[0] {
            "unary" => [started, self.ok[call as usize].get()],
            "server_stream" => [started, sent],
            _ => [method.received.load(Ordering::Relaxed), sent],
        }
    }

    pub(super) fn counts(&self) -> Vec<MethodCounts> {
        let all = Call::ALL.iter().zip(&self.ok).zip(&self.methods);
        let counts = all.map(|((call, ok), method)| MethodCounts {
            method: call.labels()[2],
            all: ok.get() + method.refused.load(Ordering::Relaxed),
            failed: method.failed.load(Ordering::Relaxed),
            slow: method.slow.load(Ordering::Relaxed),
        });
        counts.filter(|method| method.all > 0).collect()
    }

    pub(super) fn puts(&self) -> Spread {
        self.puts.read()
    }
}

/// How far each watch stream is.
#[derive(Default)]
pub(super) struct Positions(Mutex<(u64, BTreeMap<u64, Position>)>);

struct Position {
    hub: Arc<WatchHub>,
    next: Arc<AtomicI64>,
    cohorts: Arc<Cohorts>,
}

/// The watchers of a stream.
#[derive(Default)]
struct Cohorts {
    /// Watchers that started at an old revision and have not caught up yet.
    catching_up: AtomicUsize,
    /// The other watchers, and their next revision.
    following: AtomicUsize,
    cursor: AtomicI64,
}

/// The place of one stream, until it is dropped.
pub(super) struct Place {
    positions: Arc<Tallies>,
    number: u64,
    next: Arc<AtomicI64>,
    cohorts: Arc<Cohorts>,
}

impl Place {
    /// The first revision that a watcher has not got yet; none without watchers.
    pub(super) fn set(&self, next: Option<i64>) {
        self.next.store(next.unwrap_or(i64::MAX), Ordering::Relaxed);
    }

    /// Records how many watchers are catching up, how many others there are, and the next revision of those others.
    pub(super) fn set_cohorts(&self, catching_up: usize, following: usize, cursor: i64) {
        let cohorts = &self.cohorts;
        cohorts.cursor.store(cursor, Ordering::Relaxed);
        cohorts.catching_up.store(catching_up, Ordering::Relaxed);
        cohorts.following.store(following, Ordering::Relaxed);
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.positions.watchers.lock().1.remove(&self.number);
    }
}

impl Positions {
    fn lock(&self) -> MutexGuard<'_, (u64, BTreeMap<u64, Position>)> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A stream begins.
    pub(super) fn begin(tallies: &Arc<Tallies>, hub: &Arc<WatchHub>) -> Place {
        let next = Arc::new(AtomicI64::new(i64::MAX));
        let cohorts = Arc::<Cohorts>::default();
        let mut all = tallies.watchers.lock();
        all.0 += 1;
        let position = Position {
            hub: Arc::clone(hub),
            next: Arc::clone(&next),
            cohorts: Arc::clone(&cohorts),
        };
        let number = all.0;
        all.1.insert(number, position);
        Place {
            positions: Arc::clone(tallies),
            number,
            next,
            cohorts,
        }
    }

    /// Counts the watchers that are catching up, or whose next revision is no longer in memory. It is computed on demand, because nobody
    /// polls a stream whose client has stopped reading.
    pub(super) fn slow(&self) -> usize {
        let all = self.lock();
        let slow = all.1.values().map(|Position { hub, cohorts, .. }| {
            let cursor = cohorts.cursor.load(Ordering::Relaxed);
            let fallen_behind = match hub.read(cursor, 1, 1) {
                Tail::History => cohorts.following.load(Ordering::Relaxed),
                Tail::Ring(_) | Tail::Nothing => 0,
            };
            cohorts.catching_up.load(Ordering::Relaxed) + fallen_behind
        });
        slow.sum()
    }

    /// Revisions that the slowest watcher has not got yet.
    pub(super) fn behind(&self) -> u64 {
        let all = self.lock();
        let behind = all.1.values().map(|position| {
            let next = position.next.load(Ordering::Relaxed);
            position.hub.newest().saturating_sub(next).saturating_add(1)
        });
        u64::try_from(behind.max().unwrap_or(0)).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watchers_that_catch_up_or_need_history_count_as_slow() {
        let (tallies, hub) = (
            Arc::new(Tallies::new(Vec::new())),
            Arc::new(WatchHub::new()),
        );
        hub.start(10);
        let place = Positions::begin(&tallies, &hub);
        assert_eq!(tallies.watchers.slow(), 0);
        place.set_cohorts(2, 3, 11);
        assert_eq!(tallies.watchers.slow(), 2);
        place.set_cohorts(2, 3, 5);
        assert_eq!(tallies.watchers.slow(), 5);
        drop(place);
        assert_eq!(tallies.watchers.slow(), 0);
    }
}
