//! Counts the requests that this member coordinates, and the ranges that it holds, for metrics.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use multiraft::ranged::{Done, No, Refusal, Taken, View as _};

use super::Shared;
use flotilla_keyspace::mvcc::range::MAP_GROUP;
use flotilla_keyspace::ranged::RangedCounts;
use flotilla_keyspace::series::{Series, SeriesSource, Value};

const OUTCOMES: [&str; 5] = [
    "committed",
    "check_failed",
    "conflict",
    "unknown",
    "refused",
];
const ANSWERS: [&str; 3] = ["taken", "overtaken", "other"];

#[derive(Default)]
pub(super) struct Counts {
    transactions: [AtomicU64; OUTCOMES.len()],
    parts: [AtomicU64; ANSWERS.len()],
}

impl Counts {
    pub(super) fn ended(&self, done: &Result<Done, Refusal>) {
        let [committed, check_failed, conflict, unknown, refused] = &self.transactions;
        let count = match done {
            Ok(done) if done.is_committed => committed,
            Ok(_) => check_failed,
            Err(Refusal::Conflict(_)) => conflict,
            Err(Refusal::Unknown) => unknown,
            Err(_) => refused,
        };
        count.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn sent(&self, answer: &Taken) {
        let [taken, overtaken, other] = &self.parts;
        let count = match answer {
            Taken::Yes(_) => taken,
            Taken::No(No::Late) => overtaken,
            _ => other,
        };
        count.fetch_add(1, Ordering::Relaxed);
    }
}

impl Shared {
    pub(super) fn counter(self: &Arc<Self>) -> impl Fn() -> RangedCounts + Send + Sync + use<> {
        let weak = Arc::downgrade(self);
        move || {
            weak.upgrade()
                .map(|ranges| ranges.counts())
                .unwrap_or_default()
        }
    }

    pub(super) fn oracle_series(self: &Arc<Self>) -> SeriesSource {
        let weak = Arc::downgrade(self);
        Box::new(move || {
            let directory = weak.upgrade().and_then(|ranges| ranges.held(MAP_GROUP));
            let series = directory.map(|held| Series { name: "flotilla_ranged_is_oracle", help: "1 if this member leads the range directory, and so allocates timestamps and holds the SQL locks.", value: Value::Gauge(held.ground().place.leads().into()) });
            let uploads = weak
                .upgrade()
                .filter(|_| series.is_some())
                .map(|ranges| ranges.upload_series());
            series
                .into_iter()
                .chain(uploads.into_iter().flatten())
                .collect()
        })
    }

    fn counts(&self) -> RangedCounts {
        let named = |names: &[&'static str], counts: &[AtomicU64]| {
            let counts = counts.iter().map(|count| count.load(Ordering::Relaxed));
            names.iter().copied().zip(counts).collect()
        };
        let mut counts = RangedCounts {
            transactions: named(&OUTCOMES, &self.counts.transactions),
            parts: named(&ANSWERS, &self.counts.parts),
            ..RangedCounts::default()
        };
        let members = self.all_held();
        let places = members.iter().map(|leader| &leader.ground().place);
        for place in places.filter(|place| place.group != MAP_GROUP) {
            counts.ranges += 1;
            counts.led += u32::from(place.leads());
            if let Ok(view) = place.store.view() {
                counts.undecided += view.standing().undecided;
                counts.open_splits += u32::from(view.standing().split.is_some());
            }
        }
        counts
    }
}
