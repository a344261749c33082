//! What the engine promises beyond the conformance suite, and what its design costs. Costs are counted, never timed.

mod long_values;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, BufReader, Write};
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::ops::Range;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use raft_log::vfs::sim::Rng;
use raft_log::vfs::{Hooks, OpenMode, SimFs, Vfs, VfsFile};

use super::*;
use crate::Change;
use crate::conformance::{GROUP, batch, delete, mark, put};
use crate::lsm::tree::{Run, tables};
use crate::lsm::worker::RUNS_CROWDED;

const START: Duration = Duration::ZERO;

fn fresh(options: LsmOptions) -> (SimFs, LsmEngine) {
    let fs = SimFs::new(1);
    let engine = open(&fs, options).unwrap();
    (fs, engine)
}

/// Small tables, and a memtable that no test fills: each flush makes one run.
fn small_tables() -> LsmOptions {
    LsmOptions {
        table_bytes: 2048,
        block_bytes: 512,
        ..LsmOptions::default()
    }
}

fn key(n: u64) -> Bytes {
    format!("k{n:06}").into()
}

/// Values of 100 bytes that name their round.
fn puts(keys: impl Iterator<Item = u64>, round: u64) -> impl Iterator<Item = (Bytes, Change)> {
    let value = Bytes::from(format!("{round:0100}"));
    keys.map(move |n| (key(n), Change::Put(value.clone())))
}

fn deletes(keys: impl Iterator<Item = u64>) -> impl Iterator<Item = (Bytes, Change)> {
    keys.map(|n| (key(n), Change::Delete))
}

/// Writes a batch without a mark and without further keys.
fn write(engine: &LsmEngine, changes: impl Iterator<Item = (Bytes, Change)>) {
    let (changes, mark) = (changes.collect(), None);
    engine.write(EngineBatch { changes, mark }).unwrap();
}

fn flush(engine: &LsmEngine, changes: impl Iterator<Item = (Bytes, Change)>) {
    write(engine, changes);
    engine.persist().unwrap();
    settle(engine, START);
}

fn reclaim(engine: &LsmEngine) {
    engine.request_reclaim().unwrap();
    settle(engine, START);
    assert!(!engine.is_reclaiming().unwrap());
}

fn all(engine: &LsmEngine) -> BTreeMap<Bytes, Bytes> {
    contents(&*engine.snapshot()).unwrap()
}

fn runs(engine: &LsmEngine) -> Vec<Arc<Run>> {
    engine.shared.view.load().base.runs.clone()
}

fn table_names(fs: &SimFs) -> BTreeSet<String> {
    let names = names(fs).into_iter();
    names.filter(|name| name.ends_with(".tab")).collect()
}

/// What has happened to table files.
#[derive(Debug, Default)]
struct Counts {
    created: AtomicU64,
    opened: AtomicU64,
    closed: AtomicU64,
    written_bytes: AtomicU64,
}

#[derive(Clone, Debug)]
struct CountingFs(SharedVfs, Arc<Counts>);

fn open_counted(fs: &SimFs, options: LsmOptions) -> (LsmEngine, Arc<Counts>) {
    let counts = Arc::new(Counts::default());
    let vfs = Arc::new(CountingFs(fs.shared(), Arc::clone(&counts)));
    let engine = LsmEngine::open_stepped(vfs, Path::new(DIR), options).unwrap();
    (engine, counts)
}

fn is_table(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "tab")
}

impl Hooks for CountingFs {
    fn inner(&self) -> &dyn Vfs {
        &*self.0
    }

    fn on_open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn VfsFile>> {
        let is_new = matches!(mode, OpenMode::CreateNew);
        let file = self.0.open(path, mode)?;
        if is_table(path) {
            self.1.opened.fetch_add(1, Relaxed);
            self.1.created.fetch_add(u64::from(is_new), Relaxed);
        }
        Ok(file)
    }

    fn on_write(&self, file: &dyn VfsFile, path: &Path, buf: &[u8], offset: u64) -> io::Result<()> {
        if is_table(path) {
            self.1.written_bytes.fetch_add(buf.len() as u64, Relaxed);
        }
        file.write_all_at(buf, offset)
    }

    fn on_close(&self, path: &Path) {
        self.1.closed.fetch_add(u64::from(is_table(path)), Relaxed);
    }
}

#[test]
fn write_of_a_key_beyond_the_limit_changes_nothing() {
    let (fs, engine) = fresh(small());
    let too_long = [put("a", "1"), put(&"k".repeat(65_536), "1")];
    assert!(engine.write(batch(1, too_long)).is_err());
    assert!(all(&engine).is_empty() && engine.marks().is_empty());
    let keys = ["", "\0", "\0a", &"k".repeat(65_535)];
    flush(&engine, keys.iter().map(|key| put(key, "1")));
    drop(engine);
    let engine = open(&fs, small()).unwrap();
    assert_eq!(all(&engine).len(), keys.len());
    for key in keys {
        assert_eq!(engine.get(key.as_bytes()).unwrap().unwrap(), "1");
    }
}

#[test]
fn open_with_options_out_of_bounds_is_refused() {
    let broken = LsmOptions {
        unpersisted_bytes_max: 1,
        ..LsmOptions::default()
    };
    assert!(open(&SimFs::new(1), broken).is_err());
}

#[test]
fn marks_without_changes_are_persisted_and_hidden_from_reads() {
    let (fs, mut engine) = fresh(LsmOptions::default());
    let marks = [1, 2, 3].map(|group| mark(GroupId(group), group * 10));
    for mark in &marks {
        let (changes, mark) = (BTreeMap::new(), Some(mark.clone()));
        engine.write(EngineBatch { changes, mark }).unwrap();
        engine.persist().unwrap();
    }
    for _ in 0..3 {
        drop(engine);
        engine = open(&fs, LsmOptions::default()).unwrap();
        assert_eq!(engine.marks(), marks);
        assert!(
            marks
                .iter()
                .all(|mark| engine.durable_index(mark.group) == mark.index)
        );
        assert!(all(&engine).is_empty());
    }
}

#[test]
fn use_after_close_is_refused_but_reads_work() {
    let (fs, engine) = fresh(small());
    engine.write(batch(1, [put("a", "1")])).unwrap();
    engine.close().unwrap();
    assert!(engine.write(batch(2, [put("a", "2")])).is_err());
    assert!(engine.persist().is_err());
    assert_eq!(engine.get(b"a").unwrap().unwrap(), "1");
    drop(engine);
    assert_eq!(open(&fs, small()).unwrap().durable_index(GROUP), Index(1));
}

#[test]
fn superseded_values_leave_the_disk() {
    let (_fs, engine) = fresh(small());
    for round in 0..200 {
        write(&engine, puts(0..10, round));
    }
    flush(&engine, deletes(1..10));
    let bytes = engine.disk_bytes();
    assert!(bytes < 10_000, "{bytes} of 200,000 bytes are left");
    assert_eq!(all(&engine).len(), 1);
}

#[test]
fn size_without_some_keys_counts_only_tables_that_cannot_hold_them() {
    let (_fs, engine) = fresh(small_tables());
    write(&engine, puts(0..100, 1));
    assert_eq!(engine.data_bytes_without(b'k'..=b'l'), 0);
    engine.persist().unwrap();
    let bytes = engine.disk_bytes();
    assert!(bytes > 10_000);
    assert_eq!(engine.data_bytes_without(b'k'..=b'l'), 0);
    assert_eq!(engine.data_bytes_without(b'j'..=b'k'), 0);
    assert_eq!(engine.data_bytes_without(0..=b'j'), bytes);
    assert_eq!(engine.data_bytes_without(b'l'..=0xff), bytes);
    flush(&engine, [put("z", "1")].into_iter());
    assert_eq!(
        engine.data_bytes_without(b'k'..=b'l'),
        engine.disk_bytes() - bytes
    );
}

/// So few deletions start no merge by themselves.
#[test]
fn reclaim_frees_the_space_of_few_deletions() {
    let (fs, engine) = fresh(LsmOptions::default());
    reclaim(&engine);
    flush(&engine, puts(0..300, 1));
    let (before, bytes) = (engine.snapshot(), engine.disk_bytes());
    flush(&engine, deletes(0..30));
    assert!(engine.data_bytes() > bytes);
    reclaim(&engine);
    assert!(engine.data_bytes() <= bytes - 30 * 100);
    assert_eq!(contents(&*before).unwrap().len(), 300);
    drop((before, engine));
    assert_eq!(all(&open(&fs, LsmOptions::default()).unwrap()).len(), 270);
}

#[test]
fn deletion_of_most_keys_frees_their_space_without_a_command() {
    let (fs, engine) = fresh(small_tables());
    flush(&engine, puts(0..600, 1));
    let before = engine.disk_bytes();
    write(
        &engine,
        deletes((0..600_u64).filter(|n| !n.is_multiple_of(20))),
    );
    settle(&engine, START);
    settle(&engine, Duration::from_secs(19));
    assert!(engine.disk_bytes() >= before);
    settle(&engine, Duration::from_secs(21));
    let len = |name: &String| fs.file_len(engine.shared.files.dir.join(name)).unwrap();
    let after: u64 = table_names(&fs).iter().map(len).sum();
    assert_eq!(engine.disk_bytes(), after);
    assert!(after < before / 8, "{after} of {before} bytes are left");
    assert_eq!(all(&engine).len(), 30);
}

/// The worker gets a step only when a write waits for it.
#[test]
fn flushes_that_outpace_merges_keep_the_runs_few() {
    let (_fs, engine) = fresh(small());
    let mut most = 0;
    for index in 1..=1_000 {
        let ends = [put("a", "1"), put("z", &"v".repeat(200))];
        engine.write(batch(index, ends)).unwrap();
        most = most.max(runs(&engine).len());
    }
    assert!((2..=4 * RUNS_CROWDED).contains(&most), "{most} runs");
    assert!(engine.durable_index(GROUP) > Index(900));
}

#[test]
fn replaced_tables_stay_whole_until_their_last_reader_ends() {
    let (fs, engine) = fresh(small_tables());
    flush(&engine, puts(0..100, 1));
    let (first, early, expected) = (table_names(&fs), engine.snapshot(), all(&engine));
    let mut walk = early.range(Unbounded, Unbounded);
    assert_eq!(walk.next().unwrap().unwrap().0, key(0));
    flush(&engine, puts(0..100, 2));
    reclaim(&engine);
    settle(&engine, Duration::from_secs(60));
    engine.shared.files.close_all();
    assert_eq!(contents(&*early).unwrap(), expected);
    drop(early);
    settle(&engine, Duration::from_secs(120));
    assert!(first.is_subset(&table_names(&fs)));
    assert!(walk.map(Result::unwrap).eq(expected.into_iter().skip(1)));
    settle(&engine, Duration::from_secs(180));
    assert!(first.is_disjoint(&table_names(&fs)));
    assert!(all(&engine).values().all(|value| value.ends_with(b"2")));
}

/// A new engine in the same place, as after a restore, gives its tables the same names.
#[test]
fn handles_that_outlive_their_engine_remove_no_file_of_the_next() {
    for (is_dropped, is_read) in [(false, false), (false, true), (true, false), (true, true)] {
        let (fs, old) = fresh(small_tables());
        flush(&old, puts(0..60, 1));
        let reader = is_read.then(|| old.snapshot());
        match is_dropped {
            true => old.drop_range(b"k", b"l").unwrap(),
            false => flush(&old, puts(0..60, 2)),
        }
        old.close().unwrap();
        for name in names(&fs) {
            fs.remove(&old.shared.files.dir.join(name)).unwrap();
        }
        fs.remove(&Path::new(DIR).join("version")).unwrap();

        let new = open(&fs, small_tables()).unwrap();
        flush(&new, puts(0..60, 3));
        let expected = all(&new);
        drop((new, reader, old));
        assert_eq!(all(&open(&fs, small_tables()).unwrap()), expected);
    }
}

#[test]
fn drop_range_removes_exactly_its_keys_and_spares_later_writes() {
    let fs = SimFs::new(1);
    let (engine, counts) = open_counted(&fs, small_tables());
    flush(&engine, puts(0..600, 1));
    flush(&engine, puts((0..600).step_by(10), 2));
    write(&engine, puts([199, 200, 300, 399, 400].into_iter(), 3));
    let (older, mut expected) = (engine.snapshot(), all(&engine));
    let (bytes, created) = (engine.disk_bytes(), counts.created.load(Relaxed));
    engine.drop_range(&key(200), &key(400)).unwrap();
    assert_eq!(
        counts.created.load(Relaxed),
        created + 1,
        "only the memtable is written"
    );
    assert!(engine.disk_bytes() < bytes * 4 / 5, "a third was removed");
    assert_eq!(contents(&*older).unwrap(), expected);
    expected.retain(|found, _| !(key(200)..key(400)).contains(found));
    assert_eq!(all(&engine), expected);

    flush(&engine, [put("k000300", "later")].into_iter());
    expected.insert(key(300), "later".into());
    reclaim(&engine);
    assert_eq!(all(&engine), expected);
    drop((older, engine));
    assert_eq!(all(&open(&fs, small_tables()).unwrap()), expected);
}

#[test]
fn request_persist_flushes_in_the_background() {
    let (fs, engine) = fresh(LsmOptions::default());
    for (index, change) in (1..).zip([put("a", "1"), put("b", "2"), delete("a")]) {
        engine.write(batch(index, [change])).unwrap();
        settle(&engine, START);
        assert_eq!(engine.durable_index(GROUP), Index(index - 1));
        engine.request_persist().unwrap();
        settle(&engine, START);
        assert_eq!(engine.durable_index(GROUP), Index(index));
        assert_eq!(engine.shared.lock().memtable_bytes(), 0);
        let restarted = open(&fs.fork(index), LsmOptions::default()).unwrap();
        assert_eq!(restarted.durable_index(GROUP), Index(index));
        assert_eq!(all(&restarted), all(&engine));
    }
}

/// Writes 80 batches that each fill a memtable and become one table. Returns the greatest number of runs as well.
fn fill(mut next_key: impl FnMut(u64) -> u64) -> (LsmEngine, Arc<Counts>, usize) {
    let options = LsmOptions {
        table_bytes: 8192,
        ..small()
    };
    let (engine, counts) = open_counted(&SimFs::new(1), options);
    let mut most = 0;
    for round in 0..80 {
        flush(
            &engine,
            puts((30 * round..30 * (round + 1)).map(&mut next_key), round),
        );
        most = most.max(runs(&engine).len());
    }
    (engine, counts, most)
}

#[test]
fn sequential_fill_moves_tables_and_rewrites_none() {
    let (engine, counts, most) = fill(|n| n);
    assert_eq!(counts.created.load(Relaxed), 80);
    assert_eq!(counts.written_bytes.load(Relaxed), engine.disk_bytes());
    assert!(most < 12, "{most} runs");
    assert_eq!(all(&engine).len(), 2400);
}

#[test]
fn random_fill_has_bounded_write_amplification_and_few_runs() {
    let mut rng = Rng::new(1);
    let (engine, counts, most) = fill(|_| rng.below(1_000_000));
    let (written, kept) = (counts.written_bytes.load(Relaxed), engine.disk_bytes());
    assert!(
        written < 7 * kept,
        "{written} bytes were written for {kept}"
    );
    assert!(most < 12, "{most} runs");
}

#[test]
fn burst_postpones_merges_until_writes_pause_unless_space_is_short() {
    for (capacity, quota, expected) in [
        (None, 1 << 30, 5),
        (Some(100 << 20), 1 << 30, 1),
        (None, 200_000, 1),
    ] {
        let (fs, engine) = fresh(LsmOptions {
            memtable_bytes: 1 << 20,
            ..small_tables()
        });
        fs.set_capacity(capacity);
        engine.set_quota(quota);
        for round in 0..5 {
            // A writer's lookups would have paid for a merge by now.
            for n in (0..400).step_by(4) {
                engine.get(&[&key(n)[..], &[round as u8]].concat()).unwrap();
            }
            flush(&engine, puts(0..400, round));
        }
        assert_eq!(runs(&engine).len(), expected);
        settle(&engine, Duration::from_secs(2));
        assert_eq!(runs(&engine).len(), 1);
    }
}

#[test]
fn memtables_fit_the_smallest_reserve_on_a_tight_disk() {
    for (capacity, limit) in [(None, 24 << 20), (Some(500 << 20), 8 << 20)] {
        let fs = SimFs::new(1);
        fs.set_capacity(capacity);
        let engine = open(
            &fs,
            LsmOptions {
                memtable_bytes: 24 << 20,
                ..LsmOptions::default()
            },
        )
        .unwrap();
        assert_eq!(engine.shared.lock().memtable_limit, limit);
    }
}

#[test]
fn memtable_of_large_rows_is_sealed_early() {
    for (row_bytes, sealed) in [(64 << 10, 0), (256 << 10, 1)] {
        let (_fs, engine) = fresh(LsmOptions::default());
        let row = |n| (key(n), Change::Put(vec![7; row_bytes].into()));
        write(&engine, (0..(9 << 20) / row_bytes as u64).map(row));
        assert_eq!(engine.shared.lock().sealed_count, sealed);
    }
}

#[test]
fn compression_shrinks_text_and_leaves_random_values_and_both_read_without_the_option() {
    for is_random in [false, true] {
        let [plain, compressed] = [false, true].map(|compresses| {
            let ((fs, engine), mut rng) = (fresh(LsmOptions::default()), Rng::new(1));
            if compresses {
                engine.compress_tables();
            }
            write(
                &engine,
                (0..200).map(|n| {
                    let mut value = vec![b'x'; if n % 50 == 0 { 9_000 } else { 200 }];
                    let random = if is_random { value.len() } else { 20 };
                    rng.fill(&mut value[..random]);
                    (key(n), Change::Put(value.into()))
                }),
            );
            let expected = all(&engine);
            engine.close().unwrap();
            let report = inspect::verify(&fs.shared(), Path::new(DIR))
                .unwrap()
                .unwrap();
            assert!(report.findings.is_empty());
            let engine = open(&fs, LsmOptions::default()).unwrap();
            assert_eq!(engine.get(&key(50)).unwrap().unwrap(), expected[&key(50)]);
            assert_eq!(all(&engine), expected);
            report.table_bytes
        });
        assert!(if is_random {
            compressed == plain
        } else {
            compressed < plain / 3
        });
    }
}

#[test]
fn merges_end_however_well_their_rows_compress() {
    for seed in 0..12 {
        let (_fs, engine) = fresh(LsmOptions {
            table_bytes: 64 << 10,
            ..LsmOptions::default()
        });
        engine.compress_tables();
        let (mut rng, mut model) = (Rng::new(seed), BTreeMap::new());
        for round in 0..12 {
            let value = Bytes::from(vec![round as u8; 64 << 10]);
            let keys = (0..8).map(|n| match seed % 3 {
                0 => round * 8 + n,
                1 => n * 12 + round,
                _ => rng.below(96),
            });
            let rows: Vec<_> = keys.map(|n| (key(n), value.clone())).collect();
            model.extend(rows.clone());
            write(&engine, rows.into_iter().map(|(k, v)| (k, Change::Put(v))));
            engine.persist().unwrap();
            if round % (1 + seed / 3 * 3) == 0 || round == 11 {
                let ends = (0..2_000).any(|_| !engine.step(START).unwrap());
                assert!(ends, "seed {seed}: the merge of round {round} does not end");
            }
        }
        assert!(all(&engine) == model, "seed {seed}");
    }
}

#[test]
fn cached_long_value_is_shared_until_a_newer_row_hides_it() {
    let (_fs, engine) = fresh(LsmOptions::default());
    flush(&engine, [put("a", &"v".repeat(5_000))].into_iter());
    let [read, cached, again] = [(); 3].map(|()| engine.get_long(b"a").unwrap().unwrap());
    assert!(read == cached && cached.as_ptr() == again.as_ptr());
    write(&engine, [delete("a")].into_iter());
    assert_eq!(engine.get_long(b"a").unwrap(), None);
    engine.persist().unwrap();
    assert_eq!(engine.get_long(b"a").unwrap(), None);
}

/// Repeats a read of some keys over two runs, and checks which tables of the older run are replaced.
fn assert_read_merges_only(keys: Range<u64>, read: impl Fn(&LsmEngine, Range<u64>)) {
    let (_fs, engine) = fresh(small_tables());
    flush(&engine, puts(0..600, 1));
    flush(&engine, puts((0..600).step_by(10), 2));
    settle(&engine, Duration::from_secs(60));
    let before = runs(&engine);
    assert_eq!(before.len(), 2, "nothing is merged without reads");
    for _ in 0..8 {
        read(&engine, keys.clone());
        settle(&engine, Duration::from_secs(60));
    }
    let after = runs(&engine);
    assert_eq!(after.len(), 2);
    let kept = tables(&after);
    let is_replaced = |extent: &&Arc<Extent>| !kept.contains_key(&extent.table.id);
    let replaced: Vec<_> = before[1].extents.iter().filter(is_replaced).collect();
    assert!(!replaced.is_empty(), "the reads have paid for no merge");
    for extent in replaced {
        assert!(extent.from < key(keys.end) && extent.to > key(keys.start));
        assert!(after[0].overlapping(&extent.from, &extent.to).is_empty());
    }
}

#[test]
fn scans_pay_for_a_merge_of_their_interval_only() {
    assert_read_merges_only(100..140, |engine, keys| {
        let (from, to) = (key(keys.start), key(keys.end));
        let pairs = engine
            .snapshot()
            .range(Included(&from[..]), Excluded(&to[..]));
        assert_eq!(pairs.map(Result::unwrap).count(), 40);
    });
}

#[test]
fn gets_pay_for_a_merge_of_their_interval_only() {
    assert_read_merges_only(100..250, |engine, mut keys| {
        assert!(keys.all(|n| engine.get(&key(n)).unwrap().is_some()));
    });
}

#[test]
fn cache_and_memtables_stay_within_one_budget() {
    let options = LsmOptions {
        cache_bytes: 8 << 10,
        ..small()
    };
    let budget = options.cache_bytes + options.unpersisted_bytes_max;
    let (_fs, engine) = fresh(options);
    let cache = Arc::clone(&engine.shared.files.cache);
    let (mut rng, mut most) = (Rng::new(1), 0);
    flush(&engine, puts(0..600, 0));
    for round in 1..=40 {
        write(&engine, puts((0..10).map(|_| rng.below(600)), round));
        assert!(engine.memory_bytes() <= budget, "round {round}");
        settle(&engine, START);
        for _ in 0..30 {
            assert!(engine.get(&key(rng.below(600))).unwrap().is_some());
            assert!(engine.memory_bytes() <= budget, "round {round}");
            most = most.max(cache.bytes());
        }
    }
    assert!(
        most > budget * 3 / 4,
        "the cache uses what the memtables leave"
    );
    engine.drop_range(b"k", b"l").unwrap();
    settle(&engine, START);
    assert_eq!((cache.bytes(), engine.memory_bytes()), (0, 0));
}

#[test]
fn full_cache_admits_a_working_set_that_fits_and_resists_one_that_does_not() {
    let (_fs, engine) = fresh(LsmOptions {
        cache_bytes: 560 << 10,
        table_bytes: 1 << 20,
        ..small()
    });
    flush(&engine, puts(0..12_000, 0));
    // Returns how many of the keys had a cached page.
    let read = |keys: std::ops::Range<u64>| {
        let view = engine.shared.view.load();
        let was_cached = |key: &Bytes| {
            let table = &view
                .base
                .runs
                .iter()
                .find_map(|run| run.find(key))
                .unwrap()
                .table;
            let section = table
                .section(table.directory().unwrap().fences.interval(key))
                .unwrap();
            let is_cached = section
                .get()
                .slots
                .load()
                .read(section.get().fences.interval(key))
                .is_some();
            assert!(engine.get(key).unwrap().is_some());
            is_cached
        };
        keys.step_by(5).map(key).filter(was_cached).count()
    };
    let hits = [(); 3].map(|()| read(0..12_000));
    assert!(hits[2] > 350, "{hits:?}");
    let hits = [(); 4].map(|()| read(6_000..7_000));
    assert!(hits[0] < 50 && hits[3] > 180, "{hits:?}");
    let hits = [(); 2].map(|()| read(9_000..9_100));
    assert!(
        hits[0] < 15 && hits[1] == 20,
        "the next set enters at once: {hits:?}"
    );
}

#[test]
fn cache_that_is_too_small_for_both_holds_the_filters_or_the_indexes() {
    let options = |cache_bytes| LsmOptions {
        cache_bytes,
        table_bytes: 1 << 20,
        ..small()
    };
    let (fs, engine) = fresh(options(64 << 20));
    flush(&engine, puts((0..12_000).map(|n| 2 * n), 0));
    let (mut parts, mut both) = (Vec::new(), 0);
    for table in tables(&runs(&engine)).into_values() {
        for at in 0..table.directory().unwrap().sections.len() {
            let before = engine.shared.files.cache.bytes();
            drop(table.section(at).unwrap());
            parts.push(table.read_filter(at).unwrap());
            both += engine.shared.files.cache.bytes() - before;
        }
    }
    drop((parts, engine));
    let engine = open(&fs, options(both - small().unpersisted_bytes_max)).unwrap();
    for is_absent in [false, true, false] {
        let mut rng = Rng::new(1);
        for _ in 0..20_000 {
            let key = key(2 * rng.below(12_000) + u64::from(is_absent));
            assert_eq!(engine.get(&key).unwrap().is_none(), is_absent);
        }
        let tables = tables(&runs(&engine));
        let slots = tables
            .values()
            .flat_map(|table| &table.directory().unwrap().sections);
        let cached: Vec<_> = slots
            .map(|slot| [slot.index.load().is_some(), slot.filter.load().is_some()])
            .collect();
        let share =
            |part: usize| 100 * cached.iter().filter(|slot| slot[part]).count() / cached.len();
        let (wanted, other) = (share(is_absent.into()), share((!is_absent).into()));
        assert!(
            wanted >= 95 && other < 95,
            "{is_absent}: {wanted} and {other} %"
        );
    }
}

/// Long batches get views of their own, and short ones join the tail.
#[test]
fn snapshots_beside_a_writer_have_whole_batches_without_a_gap() {
    let (_fs, engine) = fresh(LsmOptions::default());
    let number = |value: Option<Bytes>| {
        value.map_or(0, |it| str::from_utf8(&it).unwrap().parse::<u64>().unwrap())
    };
    std::thread::scope(|threads| {
        let writer = threads.spawn(|| {
            for round in 1..=flotilla_effort::pick(2_000, 5_000, 5_000) {
                write(&engine, puts(0..10, round));
                write(&engine, puts(10..12, round));
            }
        });
        for nth in (0..).take_while(|_| !writer.is_finished()) {
            let snapshot = engine.snapshot();
            let [long, short, same] = [0, 10, 11].map(|n| number(snapshot.get(&key(n)).unwrap()));
            assert!(
                short == same && (short..=short + 1).contains(&long),
                "{long}, {short}, {same}"
            );
            if nth % 16 == 0 {
                assert_eq!(
                    number(contents(&*snapshot).unwrap().remove(&key(10))),
                    short
                );
            }
        }
    });
}

#[test]
fn open_reads_no_table_and_reads_keep_few_files_open() {
    let (fs, engine) = fresh(small_tables());
    flush(&engine, puts(0..600, 1));
    drop(engine);
    assert!(table_names(&fs).len() > 16);
    let options = LsmOptions {
        open_files_max: 8,
        ..small_tables()
    };
    let (engine, counts) = open_counted(&fs, options);
    settle(&engine, START);
    assert_eq!(counts.opened.load(Relaxed), 0);
    let open_files = || counts.opened.load(Relaxed) - counts.closed.load(Relaxed);
    for n in 0..600 {
        assert!(engine.get(&key(n * 77 % 600)).unwrap().is_some());
        assert!(open_files() <= 8);
    }
    assert_eq!(all(&engine).len(), 600);
    assert_eq!(open_files(), 8);
    drop(engine);
    assert_eq!(open_files(), 0);
}

fn apply(model: &mut BTreeMap<Bytes, Bytes>, batch: &EngineBatch) {
    for (key, change) in &batch.changes {
        match change {
            Change::Put(value) => model.insert(key.clone(), value.clone()),
            Change::Delete => model.remove(key),
        };
    }
}

/// With the engine's own thread, so that writes and reads race with flushes and merges.
#[test]
fn reads_during_reclaims_and_drops_return_the_newest_values() {
    let fs = SimFs::new(1);
    let start =
        || LsmEngine::open_in(fs.shared(), Path::new(DIR), small(), &mut || Ok(())).unwrap();
    let (mut engine, mut rng, mut model) = (start(), Rng::new(7), BTreeMap::new());
    for round in 1..=flotilla_effort::pick(30, 130, 1_000) {
        let from = rng.below(500);
        let keys = from..from + rng.below(100);
        let next = match rng.chance(1, 2) {
            true => batch(round, deletes(keys.clone())),
            false => batch(round, puts(keys.clone(), round)),
        };
        apply(&mut model, &next);
        engine.write(next).unwrap();
        match rng.below(20) {
            0..=4 => engine.request_reclaim().unwrap(),
            5 | 6 => {
                let dropped = key(keys.start / 2)..key(keys.start);
                engine.drop_range(&dropped.start, &dropped.end).unwrap();
                model.retain(|key, _| !dropped.contains(key));
            }
            7 => {
                engine.persist().unwrap();
                drop(engine);
                engine = start();
            }
            _ => {}
        }
        assert_eq!(all(&engine), model, "round {round}");
    }
}

/// What the killed process writes at this index.
fn batch_at(index: u64) -> EngineBatch {
    let at = |factor: u64| index * factor % 500;
    let removed = deletes(index.is_multiple_of(5).then(|| at(13)).into_iter());
    batch(
        index,
        puts([at(7), at(11)].into_iter(), index).chain(removed),
    )
}

/// The process writes as fast as it can, and prints what is durable.
fn write_until_killed(dir: &Path) {
    let engine = LsmEngine::open(dir, small()).unwrap();
    for index in engine.durable_index(GROUP).0 + 1.. {
        engine.write(batch_at(index)).unwrap();
        if index.is_multiple_of(16) {
            writeln!(io::stdout(), "durable {}", engine.durable_index(GROUP).0).unwrap();
        }
    }
}

#[test]
fn killed_process_leaves_the_state_of_one_batch() {
    const CHILD: &str = "FLOTILLA_TEST_ENGINE_DIR";
    if let Some(dir) = std::env::var_os(CHILD) {
        return write_until_killed(Path::new(&dir));
    }
    let dir = tempfile::tempdir().unwrap();
    let (mut reached, mut model) = (0, BTreeMap::new());
    for round in 0..flotilla_effort::pick(2, 3, 8_usize) {
        let mut process = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "--nocapture", "--test-threads=1"])
            .arg("lsm::tests::behaviour::killed_process_leaves_the_state_of_one_batch")
            .env(CHILD, dir.path())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        // The pipe stays open until the kill, or the process would end in a panic instead.
        let mut output = BufReader::new(process.stdout.take().unwrap());
        let durable = (&mut output)
            .lines()
            .map_while(Result::ok)
            .filter_map(|line| line.strip_prefix("durable ")?.parse::<u64>().ok())
            .nth(17 + round * 7);
        process.kill().unwrap();
        process.wait().unwrap();
        let durable = durable.expect("the process writes until it is killed");

        let engine = LsmEngine::open(dir.path(), small()).unwrap();
        let found = engine.durable_index(GROUP).0;
        assert!(found >= durable, "{durable} was durable, {found} was found");
        assert!(found > reached, "round {round} has flushed nothing");
        (reached + 1..=found).for_each(|index| apply(&mut model, &batch_at(index)));
        reached = found;
        assert_eq!(all(&engine), model, "round {round}");
    }
}

#[test]
fn flush_does_not_wait_for_a_merge_of_many_runs() {
    let (fs, mut engine) = fresh(small_tables());
    // After a crash no merge starts before the next write.
    for round in 0..40 {
        write(&engine, puts((round..2_000).step_by(40), round));
        engine.request_persist().unwrap();
        let bytes = engine.disk_bytes();
        while engine.disk_bytes() <= bytes {
            assert!(engine.step(START).unwrap());
        }
        engine = open(&fs, small_tables()).unwrap();
    }
    engine.request_reclaim().unwrap();
    (0..5).for_each(|_| assert!(engine.step(START).unwrap()));
    assert!(runs(&engine).len() >= 2 * RUNS_CROWDED);
    write(&engine, puts(0..1, 99));
    engine.persist().unwrap();
    assert!(engine.is_reclaiming().unwrap());
}

#[test]
fn merge_of_large_deleted_values_frees_space_as_it_goes() {
    let (_fs, engine) = fresh(small_tables());
    let value = Bytes::from(vec![1; 4_000]);
    let large = (0..100).map(|n| (key(n), Change::Put(value.clone())));
    // The oldest run has none of these keys, so none of its extents ends a step.
    for changes in [
        puts(500..501, 1).collect(),
        large.collect(),
        Vec::from_iter(deletes(0..100)),
    ] {
        write(&engine, changes.into_iter());
        engine.persist().unwrap();
    }
    let mut sizes = BTreeSet::new();
    while engine.step(START).unwrap() {
        sizes.insert(engine.disk_bytes());
    }
    assert!(
        sizes.len() >= 10 && engine.disk_bytes() < 1_000,
        "{sizes:?}"
    );
}
