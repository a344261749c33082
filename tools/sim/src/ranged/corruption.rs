//! Corruption checks under faults. In some runs all replicas stay sound, and no check may find a difference. In others one replica gets a
//! row that no client reads; the checker *rest* then requires that the replicas have become equal again.

use std::ops::Bound::Unbounded;

use bytes::Bytes;
use flotilla_engine::{Change, Engine as _, EngineBatch};
use flotilla_keyspace::series::Value;

use super::world::World;

/// The table of request ids.
const REQUESTS: u8 = 17;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Corruption {
    Never,
    Due,
    Done,
}

/// None for a run without corruption checks.
pub(super) fn in_run(seed: u64) -> Option<Corruption> {
    match seed % 10 {
        6 => Some(Corruption::Due),
        9 => Some(Corruption::Never),
        _ => None,
    }
}

impl World {
    pub(super) fn corrupt_if_due(&mut self) {
        if self.corruption != Corruption::Due {
            return;
        }
        let store = self.rng.below(self.stores.len() as u64) as usize;
        let Some((key, mut record)) = self.find_row(store, |key, _| key[0] == REQUESTS) else {
            return;
        };
        // Another request id, with a timestamp that is never forgotten.
        record[1..9].fill(0x7f);
        let key = [&key[..key.len() - 16], &[0xee; 16]].concat();
        self.corrupt(store, key.into(), record);
    }

    /// The first row of a running store's engine that fits.
    pub(super) fn find_row(
        &self,
        store: usize,
        fits: impl Fn(&[u8], &[u8]) -> bool,
    ) -> Option<(Bytes, Vec<u8>)> {
        let snapshot = self.stores[store].up.as_ref()?.engine.snapshot();
        let mut rows = snapshot
            .range(Unbounded, Unbounded)
            .map(|row| row.expect("the engine can be read"));
        rows.find(|(key, record)| fits(key, record))
            .map(|(key, record)| (key, record.to_vec()))
    }

    /// Writes a row into one store's engine, as a bug or faulty memory could.
    pub(super) fn corrupt(&mut self, store: usize, key: Bytes, record: Vec<u8>) {
        self.say(|| format!("n{}: corrupts {key:?}", store + 1));
        let (changes, mark) = ([(key, Change::Put(record.into()))].into(), None);
        let written = self.stores[store]
            .engine
            .write(EngineBatch { changes, mark });
        written.expect("the engine takes writes");
        self.corruption = Corruption::Done;
    }

    /// The checks with an outcome that a store's process has led.
    pub(super) fn checks(&self, store: usize, outcome: &str) -> u64 {
        let process = self.stores[store].up.iter();
        let counters = process.flat_map(|process| process.ranges.check_series()());
        let counters = counters.flat_map(|series| match series.value {
            Value::Counters(_, counters) => counters,
            Value::Gauge(_) => Vec::new(),
        });
        counters
            .filter(|(name, _)| *name == outcome)
            .map(|(_, count)| count)
            .sum()
    }

    /// Called when a process ends.
    pub(super) fn count_checks(&self, store: usize) {
        if self.settings.check_ms.is_none() {
            return;
        }
        let different = self.checks(store, "different");
        assert!(
            different == 0 || self.corruption == Corruption::Done,
            "corruption: store n{} has raised a false alarm",
            store + 1
        );
        self.tally.add("checks that found a difference", different);
        self.tally.add(
            "checks that found equal replicas",
            self.checks(store, "equal"),
        );
    }
}
