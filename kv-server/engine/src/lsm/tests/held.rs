//! Snapshots, iterators and cursors that are held through many flushes.

use std::ops::Bound::Unbounded;
use std::sync::Weak;

use raft_log::vfs::sim::{Fault, Rng};
use rustix::io::Errno;

use super::crash::assert_no_leftovers;
use super::*;
use crate::conformance::{delete, put, visit};
use crate::lsm::memtable::Rows;
use crate::{Change, Pair};

const MEMTABLE_BYTES: u64 = 16 << 10;
const BUDGET: u64 = 4 * MEMTABLE_BYTES;

/// Reads what is left of a reader, and compares it.
type Check = Box<dyn FnOnce()>;

struct Store {
    fs: SimFs,
    engine: LsmEngine,
    rng: Rng,
    model: BTreeMap<Bytes, Bytes>,
    /// Every memtable so far, with its bytes.
    memtables: BTreeMap<Option<u64>, (Weak<Rows>, u64)>,
}

impl Store {
    fn new() -> Self {
        let options = LsmOptions {
            memtable_bytes: MEMTABLE_BYTES,
            unpersisted_bytes_max: BUDGET,
            cache_bytes: 0,
            table_bytes: 8 << 10,
            ..LsmOptions::default()
        };
        let fs = SimFs::new(1);
        Self {
            engine: open(&fs, options).unwrap(),
            fs,
            rng: Rng::new(1),
            model: BTreeMap::new(),
            memtables: BTreeMap::new(),
        }
    }

    /// Overwrites and deletes few keys, so that no flush keeps what a reader sees. It does no more background work than the writes force.
    fn write(&mut self, rows: usize) {
        for _ in 0..rows {
            let key = format!("k{:02}", self.rng.below(40));
            let (key, change) = match self.rng.chance(1, 5) {
                true => delete(&key),
                false => put(&key, &format!("{:0500}", self.rng.below(1 << 30))),
            };
            match &change {
                Change::Put(value) => self.model.insert(key.clone(), value.clone()),
                Change::Delete => self.model.remove(&key),
            };
            let (changes, mark) = ([(key, change)].into(), None);
            self.engine.write(EngineBatch { changes, mark }).unwrap();
            let view = self.engine.shared.view.load();
            for memtable in view.base.sealed.iter().chain([&view.active]) {
                let rows = Arc::downgrade(&memtable.rows);
                (self.memtables).insert(memtable.rows.number, (rows, memtable.bytes));
            }
        }
    }

    /// The bytes of the memtables that are still allocated.
    fn allocated(&self) -> u64 {
        let alive = self.memtables.values().filter(|it| it.0.strong_count() > 0);
        alive.map(|(_, bytes)| bytes).sum()
    }

    /// Starts a reader of one of five kinds, and reads a few pairs.
    fn hold(&mut self, kind: usize) -> Check {
        let snapshot = self.engine.snapshot();
        let mut rest: Vec<Pair> = self.model.clone().into_iter().collect();
        let count = (self.rng.below(6) as usize).min(rest.len());
        if kind == 2 || kind == 4 {
            rest.reverse();
        }
        match kind {
            0 => Box::new(move || {
                for (key, value) in &rest {
                    assert_eq!(snapshot.get(key).unwrap().as_ref(), Some(value));
                }
                assert_eq!(contents(&*snapshot).unwrap(), BTreeMap::from_iter(rest));
            }),
            1 | 2 => {
                let mut pairs = snapshot.range(Unbounded, Unbounded);
                if kind == 2 {
                    pairs = Box::new(pairs.rev());
                }
                assert!(
                    (&mut pairs)
                        .take(count)
                        .map(Result::unwrap)
                        .eq(rest.drain(..count))
                );
                Box::new(move || assert!(pairs.map(Result::unwrap).eq(rest)))
            }
            _ => {
                let mut cursor = snapshot.cursor(b"k", b"l", kind == 4);
                if count > 0 {
                    assert_eq!(
                        visit(&mut *cursor, count),
                        Vec::from_iter(rest.drain(..count))
                    );
                }
                Box::new(move || assert_eq!(visit(&mut *cursor, 100), rest))
            }
        }
    }

    fn finish(&self, checks: Vec<Check>) {
        checks.into_iter().for_each(|check| check());
        settle(&self.engine, Duration::from_secs(100));
        assert_eq!(self.engine.shared.files.cache.pinned_bytes(), 0);
        assert_no_leftovers(&self.fs, &self.engine, "after the last reader");
    }
}

#[test]
fn readers_of_each_kind_keep_their_rows_within_the_memory_budget() {
    for kind in 0..5 {
        let (mut store, mut checks) = (Store::new(), Vec::new());
        for round in 0..120 {
            store.write(1 + round % 23);
            checks.push(store.hold(kind));
            let allocated = store.allocated();
            // The writer has the budget. Readers have the last two flushed memtables, which grow beyond their size while flushes lag.
            assert!(
                allocated <= 2 * BUDGET + MEMTABLE_BYTES,
                "kind {kind}: {allocated}"
            );
        }
        assert!(store.memtables.len() > 16);
        store.engine.persist().unwrap();
        settle(&store.engine, Duration::ZERO);
        settle(&store.engine, Duration::from_secs(2));
        let (allocated, reported) = (store.allocated(), store.engine.memory_bytes());
        assert!(
            allocated <= reported && reported <= BUDGET,
            "kind {kind}: {allocated}, {reported}"
        );
        store.finish(checks);
    }
}

#[test]
fn spill_that_fails_is_repeated_and_stops_nothing() {
    for nth in 0..2 {
        let (mut store, mut checks) = (Store::new(), Vec::new());
        for kind in 0..5 {
            // Flushes fit, but spills leave this much space to them.
            super::faults::leave_room(&store.fs, 2 * BUDGET - (32 << 10));
            store.write(25);
            checks.push(store.hold(kind));
            store.engine.persist().unwrap();
            settle(&store.engine, Duration::ZERO);
        }
        assert!(store.allocated() > BUDGET / 2);
        store.fs.set_capacity(None);
        store.fs.fail_with(Errno::IO.raw_os_error());
        store.fs.fail_nth(Fault::Write, nth);
        settle(&store.engine, Duration::ZERO);
        assert_eq!(store.fs.take_struck(), [Fault::Write]);
        settle(&store.engine, Duration::from_secs(2));
        assert!(store.allocated() <= BUDGET / 2);
        store.finish(checks);
    }
}

#[test]
fn reader_inside_a_callback_delays_neither_flushes_nor_other_spills() {
    let mut store = Store::new();
    store.write(20);
    let (snapshot, mut checks) = (store.engine.snapshot(), Vec::new());
    let (key, value) = store.model.clone().pop_first().unwrap();
    let see = &mut |_: &[u8]| {
        for _ in 0..20 {
            store.write(25);
            checks.push(store.hold(0));
        }
        let allocated = store.allocated();
        assert!(
            allocated <= 3 * BUDGET && store.memtables.len() > 12,
            "{allocated}"
        );
        assert_eq!(snapshot.get(&key).unwrap().as_ref(), Some(&value));
    };
    assert!(snapshot.get_with(&key, see).unwrap());
    drop(snapshot);
    store.finish(checks);
}

#[test]
fn note_of_a_gap_hides_no_later_row_of_a_snapshot_on_disk() {
    for steps in 0..8 {
        let store = Store::new();
        let write = |changes: Vec<(Bytes, Change)>| {
            let (changes, mark) = (changes.into_iter().collect(), None);
            store.engine.write(EngineBatch { changes, mark }).unwrap();
        };
        let keys = || (0..40).map(|n| format!("a{n:02}"));
        write(keys().map(|key| put(&key, "")).collect());
        store.engine.persist().unwrap();
        write(keys().map(|key| delete(&key)).collect());
        // This row makes the memtable too large to keep.
        write(vec![put("z", &"v".repeat(BUDGET as usize * 3 / 4))]);
        store.engine.request_persist().unwrap();
        // The scan and the put fall before, into and behind the flush.
        (0..steps).for_each(|_| _ = store.engine.step(Duration::ZERO).unwrap());
        let scan =
            |snapshot: &dyn Snapshot| visit(&mut *snapshot.cursor(b"a", b"b", false), 1).len();
        assert_eq!(scan(&*store.engine.snapshot()), 0);
        write(vec![put("a20", "")]);
        let snapshot = store.engine.snapshot();
        settle(&store.engine, Duration::ZERO);
        settle(&store.engine, Duration::from_secs(2));
        assert_eq!(scan(&*snapshot), 1, "{steps} steps");
    }
}
