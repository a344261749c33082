//! Random operations on a stepped engine, compared with a `BTreeMap`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::ops::RangeBounds;

use raft_log::vfs::SimFs;
use raft_log::vfs::sim::{CrashKind, Rng};

use super::crash::crashed;
use super::*;
use crate::conformance::{GROUP, lent, mark, visit};
use crate::lsm::manifest::{self, ROOT};
use crate::lsm::tree::tables;
use crate::{Change, Cursor, Pair, PairIter};

type Model = BTreeMap<Bytes, Bytes>;

/// Far more than the merges of a few hundred KiB take.
const SETTLE_STEPS_MAX: usize = 100_000;
/// Of snapshots, and of half-read iterators.
const HELD_MAX: usize = 3;

/// Whether the runs have reached each mechanism.
#[derive(Debug, Default)]
struct Coverage {
    moves: bool,
    partial_extents: bool,
    flushes: bool,
    evictions: bool,
}

/// Prints the seed if the run panics.
struct Reproduce(u64);

impl Drop for Reproduce {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let seed = self.0;
            eprintln!("reproduce: FLOTILLA_SEED={seed} cargo test -p flotilla-engine tests::model");
        }
    }
}

fn choose<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.below(choices.len() as u64) as usize]
}

/// Any four consecutive seeds cover all sizes of memtable and cache.
fn random_options(seed: u64, rng: &mut Rng) -> LsmOptions {
    let sizes = [(1024, 0), (4096, 8 << 10), (16 << 10, 1 << 20), (2048, 512)];
    let (memtable_bytes, cache_bytes) = sizes[(seed % 4) as usize];
    LsmOptions {
        memtable_bytes,
        unpersisted_bytes_max: (2 + seed % 3) * memtable_bytes,
        full_disk_bytes_max: 8 * memtable_bytes,
        cache_bytes,
        block_bytes: choose(rng, &[512, 512, 700, 4096]),
        table_bytes: choose(rng, &[1024, 2048, 4096, 8192]),
        open_files_max: choose(rng, &[8, 8, 512]),
        ..LsmOptions::default()
    }
}

/// An iterator, and the pairs that it has yet to return.
struct Scan {
    pairs: PairIter<'static>,
    expected: VecDeque<Pair>,
}

impl Scan {
    fn new(snapshot: &dyn Snapshot, model: &Model, bounds: (Bound<Bytes>, Bound<Bytes>)) -> Self {
        let inside = model.iter().filter(|(key, _)| bounds.contains(*key));
        let from = bounds.0.as_ref().map(|key| &key[..]);
        let to = bounds.1.as_ref().map(|key| &key[..]);
        Self {
            pairs: snapshot.range(from, to),
            expected: inside.map(|(k, v)| (k.clone(), v.clone())).collect(),
        }
    }

    /// Reads from the front, from the back, from both in turn, or from random ends.
    fn read(&mut self, count: usize, rng: &mut Rng) {
        let order = rng.below(4);
        for nth in 0..count {
            let is_backward = match order {
                0 => false,
                1 => true,
                2 => nth.is_multiple_of(2),
                _ => rng.chance(1, 2),
            };
            let (found, expected) = match is_backward {
                true => (self.pairs.next_back(), self.expected.pop_back()),
                false => (self.pairs.next(), self.expected.pop_front()),
            };
            assert_eq!(found.transpose().unwrap(), expected);
        }
    }

    fn finish(mut self, rng: &mut Rng) {
        self.read(self.expected.len() + 2, rng);
    }
}

/// Reads present keys, absent keys and intervals of all lengths, at all distances.
fn check_seeker(snapshot: &dyn Snapshot, [from, to]: [&Bytes; 2], mut rest: &[Pair]) {
    let mut seeker = snapshot.seeker(from, to);
    while let [(key, value), after @ ..] = rest {
        let choice = xxhash_rust::xxh3::xxh3_64_with_seed(key, rest.len() as u64);
        let [count, skipped] =
            [choice, choice >> 8].map(|bits| [0, 0, 1, 2, 9, 40][(bits % 6) as usize]);
        assert!(
            seeker
                .get(key, &mut |found| assert_eq!(found, value))
                .unwrap()
        );
        let (inside, after) = after.split_at(after.len().min(count));
        let (start, end) = (
            [key, &[0][..]].concat(),
            after.first().map_or(to, |pair| &pair.0),
        );
        if start < *end && inside.is_empty() && skipped == 0 {
            assert!(!seeker.get(&start, &mut |_| ()).unwrap());
        } else if start < *end {
            let mut found = Vec::new();
            let mut see = |key: &[u8], value: &[u8]| {
                found.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
                true
            };
            assert!(!seeker.visit(&start, end, &mut see).unwrap());
            assert_eq!(found, inside);
        }
        rest = &after[after.len().min(skipped)..];
    }
}

/// A cursor, and the pairs that it has yet to show.
struct Visit {
    cursor: Box<dyn Cursor>,
    expected: VecDeque<Pair>,
}

impl Visit {
    fn new(
        snapshot: &dyn Snapshot,
        model: &Model,
        [from, to]: &[Bytes; 2],
        is_backward: bool,
    ) -> Self {
        let inside = model.range(from.clone()..).take_while(|(key, _)| *key < to);
        let inside = inside.map(|(key, value)| (key.clone(), value.clone()));
        let mut expected: VecDeque<_> = inside.collect();
        check_seeker(snapshot, [from, to], expected.make_contiguous());
        if is_backward {
            expected.make_contiguous().reverse();
        }
        let cursor = snapshot.cursor(from, to, is_backward);
        Self { cursor, expected }
    }

    fn read(&mut self, count: usize) {
        let expected = self.expected.drain(..count.min(self.expected.len()));
        assert_eq!(visit(&mut *self.cursor, count), Vec::from_iter(expected));
    }

    fn finish(mut self, rng: &mut Rng) {
        while !self.expected.is_empty() {
            self.read(choose(rng, &[1, 2, 7, 100]));
        }
        self.read(1);
    }
}

struct Simulation<'a> {
    rng: Rng,
    fs: SimFs,
    options: LsmOptions,
    engine: LsmEngine,
    now: Duration,
    model: Model,
    /// The index of the newest batch.
    index: u64,
    /// For each batch that a restart may lose, the values that it replaced.
    undo: Vec<Vec<(Bytes, Option<Bytes>)>>,
    sequence: u64,
    snapshots: VecDeque<(Arc<dyn Snapshot>, Model)>,
    scans: VecDeque<Scan>,
    visits: VecDeque<Visit>,
    /// The run in which each table was last seen.
    homes: BTreeMap<u64, u64>,
    coverage: &'a mut Coverage,
}

impl<'a> Simulation<'a> {
    fn new(seed: u64, coverage: &'a mut Coverage) -> Self {
        let (mut rng, fs) = (Rng::new(seed), SimFs::new(seed));
        let options = random_options(seed, &mut rng);
        Self {
            engine: open(&fs, options.clone()).unwrap(),
            rng,
            fs,
            options,
            now: Duration::ZERO,
            model: Model::new(),
            index: 0,
            undo: Vec::new(),
            sequence: 0,
            snapshots: VecDeque::new(),
            scans: VecDeque::new(),
            visits: VecDeque::new(),
            homes: BTreeMap::new(),
            coverage,
        }
    }

    fn shaped_key(&mut self, shape: u64) -> Bytes {
        let rng = &mut self.rng;
        let key: Vec<u8> = match shape {
            0 | 1 => {
                self.sequence += 1;
                format!("s{:06}", self.sequence).into_bytes()
            }
            2 => format!("r{:03}", rng.below(300)).into_bytes(),
            3 => format!("{}/{}", "long/prefix/".repeat(8), rng.below(100)).into_bytes(),
            4 => vec![b'p'; rng.below(40) as usize],
            5 => (0..rng.below(6))
                .map(|_| choose(rng, &[0, 0, 1, 0xff]))
                .collect(),
            // The memtable's digests need 13 common bytes, and hold 21 more.
            6 => {
                let mut key = vec![choose(rng, &[0, b'd', 0xff]); 13];
                key.resize(13 + choose(rng, &[0_usize, 1, 20, 21, 22]), 0);
                key.extend((0..rng.below(3)).map(|_| choose(rng, &[0_u8, 1, 0xff])));
                key
            }
            _ => vec![choose(rng, &[0, 1, b'r', b's', 0xff]), rng.below(40) as u8],
        };
        key.into()
    }

    /// A key that exists, a neighbour of one, or any key.
    fn key(&mut self) -> Bytes {
        let nth = self.rng.below(self.model.len() as u64 + 1) as usize;
        match (self.model.keys().nth(nth).cloned(), self.rng.below(6)) {
            (Some(key), 0..=2) => key,
            (Some(key), 3) if !key.is_empty() => key.slice(..key.len() - 1),
            (Some(key), 4) if key.len() < 65_535 => [&key[..], &[0]].concat().into(),
            _ => {
                let shape = 2 + self.rng.below(6);
                self.shaped_key(shape)
            }
        }
    }

    fn value(&mut self) -> Bytes {
        let len = match self.rng.below(200) {
            0 => self.rng.below(4 * self.options.table_bytes),
            1..=5 => self.rng.below(1200),
            6..=25 => 0,
            _ => self.rng.below(120),
        };
        let mut value = vec![self.index as u8; len as usize];
        let random = value.len().min(8);
        self.rng.fill(&mut value[..random]);
        value.into()
    }

    fn bound(&mut self) -> Bound<Bytes> {
        match self.rng.below(5) {
            0 => Unbounded,
            1 | 2 => Included(self.key()),
            _ => Excluded(self.key()),
        }
    }

    /// The bounds may be in the wrong order, or equal.
    fn bounds(&mut self) -> (Bound<Bytes>, Bound<Bytes>) {
        match (self.bound(), self.bound()) {
            (from, _) if self.rng.chance(1, 10) => (from.clone(), from),
            bounds => bounds,
        }
    }

    fn write(&mut self, changes: BTreeMap<Bytes, Change>) {
        let replaced = changes.iter().map(|(key, change)| {
            let old = match change {
                Change::Put(value) => self.model.insert(key.clone(), value.clone()),
                Change::Delete => self.model.remove(key),
            };
            (key.clone(), old)
        });
        let replaced = replaced.collect();
        self.undo.push(replaced);
        self.index += 1;
        let mark = Some(mark(GROUP, self.index));
        self.engine.write(EngineBatch { changes, mark }).unwrap();
    }

    fn write_random(&mut self) {
        let (shape, is_mixed) = (self.rng.below(8), self.rng.chance(1, 4));
        let rows_max = choose(&mut self.rng, &[3, 10, 40]);
        let mut changes = BTreeMap::new();
        for _ in 0..self.rng.below(rows_max) {
            let key = match is_mixed {
                true => self.key(),
                false => self.shaped_key(shape),
            };
            let change = match shape > 1 && self.rng.chance(1, 5) {
                true => Change::Delete,
                false => Change::Put(self.value()),
            };
            changes.insert(key, change);
        }
        if self.rng.chance(1, 150) {
            let longest = vec![choose(&mut self.rng, &[0_u8, b'p', 0xff]); 65_535];
            changes.insert(longest.into(), Change::Put(self.value()));
        }
        self.write(changes);
    }

    /// Deletes all keys of an interval, or most of them.
    fn delete_many(&mut self) {
        let (bounds, share) = (self.bounds(), choose(&mut self.rng, &[5, 9, 10]));
        let keys = self.model.keys();
        let keys = keys.filter(|key| bounds.contains(*key) && self.rng.chance(share, 10));
        let changes = keys.map(|key| (key.clone(), Change::Delete)).collect();
        self.write(changes);
    }

    fn drop_range(&mut self) {
        let (from, to) = (self.key(), self.key());
        self.engine.drop_range(&from, &to).unwrap();
        self.model.retain(|key, _| *key < from || *key >= to);
        self.check_durable();
    }

    fn check_durable(&mut self) {
        assert_eq!(self.engine.durable_index(GROUP), Index(self.index));
        self.undo.clear();
    }

    /// Opens a copy of the disk after a power loss.
    fn check_flush(&self) {
        let copy = crashed(&self.fs, CrashKind::Power, self.index);
        let engine = open(&copy, self.options.clone()).unwrap();
        let durable = self.engine.durable_index(GROUP);
        assert_eq!(engine.durable_index(GROUP), durable);
        let mut model = self.model.clone();
        let lost = self
            .undo
            .iter()
            .rev()
            .take((self.index - durable.0) as usize);
        for (key, old) in lost.flatten() {
            match old {
                Some(value) => model.insert(key.clone(), value.clone()),
                None => model.remove(key),
            };
        }
        assert_eq!(contents(&*engine.snapshot()).unwrap(), model);
    }

    fn step(&mut self) -> bool {
        let before = self.engine.shared.lock().flushed_count;
        let has_worked = self.engine.step(self.now).unwrap();
        if self.engine.shared.lock().flushed_count > before && before.is_multiple_of(3) {
            self.coverage.flushes = true;
            self.check_flush();
        }
        let view = self.engine.shared.view.load_full();
        assert!(view.base.runs.is_sorted_by(|a, b| a.id > b.id));
        let files = tables(&view.base.runs).into_values();
        let bytes: u64 = files.map(|table| table.file_bytes()).sum();
        assert_eq!(self.engine.shared.lock().table_bytes, bytes);
        if self.coverage.moves && self.coverage.partial_extents {
            return has_worked;
        }
        for run in &view.base.runs {
            for extent in &run.extents {
                let home = self.homes.insert(extent.table.id, run.id);
                self.coverage.moves |= home.is_some_and(|home| home != run.id);
                self.coverage.partial_extents |= extent.size.bytes < extent.table.file_bytes();
            }
        }
        has_worked
    }

    fn settle(&mut self) {
        let is_settled = (0..SETTLE_STEPS_MAX).any(|_| !self.step());
        assert!(is_settled, "the background work does not end");
        assert!(!self.engine.is_reclaiming().unwrap());
    }

    fn check_gets(&mut self) {
        for _ in 0..12 {
            let key = self.key();
            let cached = self.engine.shared.files.cache.bytes();
            assert_eq!(
                self.engine.get(&key).unwrap().as_ref(),
                self.model.get(&key)
            );
            let value = lent(|see| self.engine.get_with(&key, see));
            assert_eq!(value.as_ref(), self.model.get(&key));
            assert_eq!(self.engine.get_long(&key).unwrap(), value);
            // A get drops no table, so only an eviction makes the cache smaller.
            self.coverage.evictions |= self.engine.shared.files.cache.bytes() < cached;
        }
    }

    fn scan(&mut self) -> Scan {
        let bounds = self.bounds();
        Scan::new(&*self.engine.snapshot(), &self.model, bounds)
    }

    fn check_all(&self) {
        assert_eq!(contents(&*self.engine.snapshot()).unwrap(), self.model);
    }

    /// Checks and releases the oldest snapshots and iterators, until `kept` of each are left.
    fn release(&mut self, kept: usize) {
        while self.snapshots.len() > kept {
            let (snapshot, model) = self.snapshots.pop_front().unwrap();
            let drawn = [(); 8].map(|()| self.key());
            let keys = drawn.iter().chain(model.keys().step_by(3));
            let keys: Vec<&[u8]> = keys.map(|key| &key[..]).collect();
            let mut found = vec![None; keys.len()];
            let see =
                &mut |nth: usize, value: &[u8]| found[nth] = Some(Bytes::copy_from_slice(value));
            snapshot.get_many(&keys, see).unwrap();
            assert!(keys.iter().map(|key| model.get(*key).cloned()).eq(found));
            for key in drawn {
                assert_eq!(snapshot.get(&key).unwrap().as_ref(), model.get(&key));
                let value = lent(|see| snapshot.get_with(&key, see));
                assert_eq!(value.as_ref(), model.get(&key));
            }
            Scan::new(&*snapshot, &model, (Unbounded, Unbounded)).finish(&mut self.rng);
        }
        while self.visits.len() > kept {
            self.visits.pop_front().unwrap().finish(&mut self.rng);
        }
        while self.scans.len() > kept {
            self.scans.pop_front().unwrap().finish(&mut self.rng);
        }
    }

    /// Restarts after a close or without one, and undoes the batches that were lost.
    fn reopen(&mut self) {
        self.release(0);
        if self.rng.chance(1, 3) {
            self.engine.close().unwrap();
            self.check_durable();
        }
        let durable = self.engine.durable_index(GROUP);
        // The former engine has no thread, so it does nothing until it is dropped.
        self.engine = open(&self.fs, self.options.clone()).unwrap();
        if self.index.is_multiple_of(2) {
            self.engine.compress_tables();
        }
        self.now = Duration::ZERO;
        self.homes.clear();
        assert_eq!(self.engine.durable_index(GROUP), durable);
        while self.index > durable.0 {
            for (key, old) in self.undo.pop().unwrap() {
                match old {
                    Some(value) => self.model.insert(key, value),
                    None => self.model.remove(&key),
                };
            }
            self.index -= 1;
        }
        self.check_durable();
        self.check_all();
    }

    /// Lets all work end without a command. The directory then has only the files that the manifest names.
    fn check_files(&mut self) {
        self.release(0);
        // Leftovers of a restart stay until the first write.
        self.write(BTreeMap::new());
        self.settle();
        self.now += Duration::from_secs(21);
        self.settle();
        self.check_durable();
        let found = manifest::read(&self.engine.shared.files).unwrap();
        let tables = tables(&found.contents.runs);
        let mut named: BTreeSet<_> = tables.keys().map(|id| format!("{id}.tab")).collect();
        named.extend([ROOT.to_owned(), format!("{}.edits", found.root.manifest)]);
        assert_eq!(BTreeSet::from_iter(names(&self.fs)), named);
        let bytes: u64 = tables
            .values()
            .map(|table| self.fs.file_len(table.path()).unwrap())
            .sum();
        assert_eq!(self.engine.disk_bytes(), bytes);
        self.check_all();
    }

    fn operate(&mut self) {
        match self.rng.below(100) {
            0..=39 => self.write_random(),
            40 => self.delete_many(),
            41..=58 => {
                let steps_max = choose(&mut self.rng, &[3, 12, 60]);
                for _ in 0..self.rng.below(steps_max) {
                    self.step();
                }
            }
            59..=61 => self.settle(),
            62..=65 => {
                let millis = choose(&mut self.rng, &[1, 100, 100, 3_000, 25_000]);
                self.now += Duration::from_millis(millis);
            }
            66..=71 => {
                self.engine.request_persist().unwrap();
                if self.rng.chance(1, 3) {
                    self.settle();
                    assert_eq!(self.engine.durable_index(GROUP), Index(self.index));
                }
            }
            72 => {
                self.engine.persist().unwrap();
                self.check_durable();
            }
            73 => self.engine.request_reclaim().unwrap(),
            74 => self.drop_range(),
            75 | 76 => self.reopen(),
            77 => self.check_files(),
            78 | 79 => {
                self.snapshots
                    .push_back((self.engine.snapshot(), self.model.clone()));
                self.release(HELD_MAX);
            }
            80..=82 => {
                let mut scan = self.scan();
                scan.read(self.rng.below(20) as usize, &mut self.rng);
                self.scans.push_back(scan);
                self.release(HELD_MAX);
            }
            83..=89 => self.scan().finish(&mut self.rng),
            90..=94 => {
                let (ends, is_backward) = ([self.key(), self.key()], self.rng.chance(1, 2));
                let mut visit =
                    Visit::new(&*self.engine.snapshot(), &self.model, &ends, is_backward);
                visit.read(1 + self.rng.below(20) as usize);
                self.visits.push_back(visit);
                self.release(HELD_MAX);
            }
            _ => self.check_gets(),
        }
    }
}

fn run(seed: u64, coverage: &mut Coverage) {
    let _reproduce = Reproduce(seed);
    let mut simulation = Simulation::new(seed, coverage);
    // The length depends on the seed alone, so every tier reproduces a failure.
    for _ in 0..if seed % 8 == 7 { 1000 } else { 250 } {
        simulation.operate();
    }
    simulation.check_files();
    simulation.reopen();
}

#[test]
fn random_operations_match_the_model() {
    let only = flotilla_effort::number("FLOTILLA_SEED");
    let seeds = only.map_or(0..=flotilla_effort::pick(3, 23, 999), |seed| seed..=seed);
    let mut coverage = Coverage::default();
    for seed in seeds {
        run(seed, &mut coverage);
    }
    let Coverage {
        moves,
        partial_extents,
        flushes,
        evictions,
    } = coverage;
    let is_covered = moves && partial_extents && flushes && evictions;
    assert!(is_covered || only.is_some(), "{coverage:?}");
}
