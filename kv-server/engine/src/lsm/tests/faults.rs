//! Calls that fail, a disk that is full for a while, a lack of file descriptors, and a thread that panics.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};

use flotilla_effort::pick;
use raft_log::vfs::sim::{CrashKind, Fault};
use raft_log::vfs::{Hooks, OpenMode, VfsFile};
use rustix::io::Errno;

use super::crash::{
    KINDS, Promise, Runner, Stored, assert_no_leftovers, calls, crashed, last_state, placement,
    sampled,
};
use super::*;
use crate::conformance::{GROUP, batch, delete, put};

pub(super) const FAULTS: [Fault; 4] = [Fault::Read, Fault::Write, Fault::Sync, Fault::SyncDir];
/// A final error, a full disk, and a temporary error.
pub(super) const ERRORS: [Errno; 3] = [Errno::IO, Errno::NOSPC, Errno::INTR];
/// Work resumes within this time after its obstacle is gone.
const RESUME: Duration = Duration::from_secs(2);

/// Leaves so many free bytes on a disk that reports a lack of space at the write. Returns the bytes in use.
pub(super) fn leave_room(fs: &SimFs, bytes: u64) -> u64 {
    fs.set_capacity(Some(u64::MAX));
    let used = u64::MAX - fs.available(Path::new(DIR)).unwrap();
    fs.set_capacity(Some(used + bytes));
    used
}

fn fresh() -> (SimFs, LsmEngine) {
    let fs = SimFs::new(1);
    let engine = open(&fs, small()).unwrap();
    (fs, engine)
}

fn write(engine: &LsmEngine, index: u64) -> Result<(), EngineError> {
    engine.write(batch(index, [put("a", &"x".repeat(500))]))
}

fn write_rows(engine: &LsmEngine, index: u64, count: usize) {
    let rows = (0..count).map(|n| put(&format!("k{n:03}"), &format!("{index:040}")));
    engine.write(batch(index, rows)).unwrap();
    engine.persist().unwrap();
}

/// Four runs with the same keys, whose merge is due and takes several steps.
fn unmerged() -> (SimFs, LsmEngine) {
    let (fs, engine) = fresh();
    (1..=4).for_each(|index| write_rows(&engine, index, 60));
    assert_eq!(runs(&engine), 4);
    (fs, engine)
}

fn runs(engine: &LsmEngine) -> usize {
    engine.shared.lock().base.runs.len()
}

fn step(engine: &LsmEngine, times: usize) {
    (0..times).for_each(|_| assert!(engine.step(Duration::ZERO).unwrap()));
}

/// Does the background work of half a minute, so that the pauses after failures reach their limit. Returns the time.
fn keep_failing(engine: &LsmEngine) -> Duration {
    (0..=30).for_each(|seconds| settle(engine, Duration::from_secs(seconds)));
    Duration::from_secs(30)
}

fn after_power_loss(fs: &SimFs) -> LsmEngine {
    open(&crashed(fs, CrashKind::Power, 1), small()).unwrap()
}

fn assert_stopped(engine: &LsmEngine) {
    assert!(write(engine, 1000).is_err());
    assert!(engine.request_persist().is_err());
    assert!(engine.persist().is_err());
    assert!(engine.drop_range(b"a", b"b").is_err());
    assert!(engine.request_reclaim().is_err());
    assert!(engine.close().is_err());
}

fn assert_completed(fs: &SimFs, engine: &LsmEngine, case: &str) {
    settle(engine, Duration::from_secs(60));
    assert!(!engine.out_of_space(), "{case}");
    assert_eq!(&Stored::of(engine).expect(case), last_state(), "{case}");
    assert_no_leftovers(fs, engine, case);
    assert_eq!(
        &Stored::of(&after_power_loss(fs)).expect(case),
        last_state(),
        "{case}"
    );
}

/// Runs the workload with one failing call. Returns false if it has fewer calls of that kind.
pub(super) fn fail_once(fault: Fault, errno: Errno, nth: u64) -> bool {
    let (fs, case) = (
        SimFs::new(nth),
        format!("{fault:?} {nth} fails with {errno:?}"),
    );
    fs.fail_with(errno.raw_os_error());
    fs.fail_nth(fault, nth);
    let mut runner = match Runner::open(fs.shared()) {
        Ok(runner) => runner,
        Err(error) => {
            assert_ne!(error.trouble(), Trouble::Damage, "{case}: {error}");
            Promise::default().check(&fs, CrashKind::Power, nth, &case);
            // No later sync saves a new directory whose name a failed sync has dropped.
            if fault != Fault::SyncDir {
                Promise::default().check(&fs, CrashKind::Process, nth, &case);
            }
            return true;
        }
    };
    let result = runner.run_to(calls());
    if fs.take_struck().is_empty() {
        result.expect(&case);
        return false;
    }
    if errno == Errno::IO || fault == Fault::SyncDir {
        let error = result.expect_err(&case);
        assert_eq!(error.trouble(), Trouble::Final, "{case}: {error}");
        assert_stopped(&runner.engine);
        for kind in KINDS {
            runner.promise().check(&fs, kind, nth, &case);
        }
    } else {
        result.expect(&case);
        assert_completed(&fs, &runner.engine, &case);
    }
    true
}

#[test]
fn call_that_fails_once_stops_the_engine_or_is_repeated_and_loses_nothing() {
    let stride: u64 = pick(149, 11, 1);
    for fault in FAULTS {
        for (errno, first) in ERRORS.into_iter().zip([9_u64, 13, 16]) {
            let numbers = (first % stride..).step_by(stride as usize);
            let failed = numbers
                .take_while(|nth: &u64| fail_once(fault, errno, *nth))
                .count();
            assert!(failed > 0, "{fault:?}");
        }
    }
}

#[test]
fn disk_that_fills_at_any_moment_loses_nothing_and_the_engine_goes_on() {
    // The room decides which write of a step is the first to fail.
    let rooms: &[u64] = pick(
        &[0, 1500][..],
        &[0, 1500, 6000][..],
        &[0, 300, 1500, 2500, 4000, 6000, 12_000, 22_000][..],
    );
    for at in sampled(calls(), 2, 16) {
        for (room, is_late) in rooms
            .iter()
            .flat_map(|room| [(*room, false), (*room, true)])
        {
            let case = format!("{room} bytes left at call {at}, reported at the sync: {is_late}");
            let fs = SimFs::new(1);
            let mut runner = Runner::open(fs.shared()).unwrap();
            runner.run_to(at).unwrap();
            leave_room(&fs, room);
            fs.set_full_at_sync(is_late);
            if let Err(error) = runner.run_to(at + 40) {
                assert_eq!(error.trouble(), Trouble::Full, "{case}: {error}");
            }
            runner
                .promise()
                .recover(&crashed(&fs, CrashKind::Power, at as u64))
                .expect(&case);
            fs.set_capacity(None);
            runner.run_to(calls()).expect(&case);
            assert_completed(&fs, &runner.engine, &case);
        }
    }
}

#[test]
fn flush_without_space_or_descriptors_resumes_within_two_seconds() {
    let obstacles: [fn(&SimFs, bool); 2] = [
        |fs, is_on| fs.set_capacity(is_on.then_some(0)),
        SimFs::set_out_of_files,
    ];
    for obstruct in obstacles {
        let (fs, engine) = fresh();
        obstruct(&fs, true);
        write(&engine, 1).unwrap();
        engine.request_persist().unwrap();
        let now = keep_failing(&engine);
        assert!(engine.out_of_space());
        assert_eq!(engine.durable_index(GROUP), Index(0));
        assert!(engine.get(b"a").unwrap().is_some());
        obstruct(&fs, false);
        settle(&engine, now + RESUME);
        assert!(!engine.out_of_space());
        assert_eq!(engine.durable_index(GROUP), Index(1));
        assert_no_leftovers(&fs, &engine, "after the failed attempts");
        assert_eq!(after_power_loss(&fs).durable_index(GROUP), Index(1));
    }
}

#[test]
fn writes_on_a_full_disk_go_on_up_to_the_bound_without_waiting() {
    let (fs, engine) = fresh();
    leave_room(&fs, 0);
    write(&engine, 1).unwrap();
    assert_eq!(engine.persist().unwrap_err().trouble(), Trouble::Full);
    assert!(engine.out_of_space());
    let accepted = (2..1000)
        .take_while(|index| write(&engine, *index).is_ok())
        .count() as u64;
    let bounds = small().unpersisted_bytes_max..small().full_disk_bytes_max;
    assert!(bounds.contains(&(accepted * 500)), "{accepted} batches");
    assert_eq!(write(&engine, 1000).unwrap_err().trouble(), Trouble::Full);
    fs.set_capacity(None);
    engine.persist().unwrap();
    write(&engine, 1000).unwrap();
    assert_eq!(engine.durable_index(GROUP), Index(accepted + 1));
}

#[test]
fn close_on_a_full_disk_leaves_the_rest_to_the_log() {
    let (fs, engine) = fresh();
    leave_room(&fs, 0);
    write(&engine, 1).unwrap();
    engine.close().unwrap();
    assert_no_leftovers(&fs, &engine, "after the close");
    assert_eq!(
        Stored::of(&open(&fs, small()).unwrap()).unwrap(),
        Stored::default()
    );
}

#[test]
fn persist_that_waits_for_space_ends_when_the_close_begins() {
    let fs = SimFs::new(1);
    let engine = LsmEngine::open_in(fs.shared(), Path::new(DIR), small(), &mut || Ok(())).unwrap();
    leave_room(&fs, 0);
    write(&engine, 1).unwrap();
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| engine.persist());
        engine.begin_close();
        assert_eq!(
            waiting.join().unwrap().unwrap_err().trouble(),
            Trouble::Full
        );
    });
    engine.close().unwrap();
}

#[test]
fn reclaim_on_a_full_disk_without_a_reserve_fails_at_once_and_is_done_later() {
    let (fs, engine) = fresh();
    leave_room(&fs, 0);
    write(&engine, 1).unwrap();
    engine.request_reclaim().unwrap();
    settle(&engine, Duration::ZERO);
    let error = engine.is_reclaiming().unwrap_err();
    assert!(error.to_string().contains("not enough disk"), "{error}");
    fs.set_capacity(None);
    settle(&engine, RESUME);
    assert!(!engine.is_reclaiming().unwrap());
}

#[test]
fn reclaim_on_a_full_disk_releases_the_reserve() {
    let (fs, _) = fresh();
    let reserve = Path::new(DIR).join(RESERVE);
    fs.write_file(&reserve, &vec![0; 64 << 10]).unwrap();
    let engine = open(&fs, small()).unwrap();
    leave_room(&fs, 0);
    write(&engine, 1).unwrap();
    assert!(engine.persist().is_err());
    assert_eq!(
        fs.file_len(&reserve).unwrap(),
        64 << 10,
        "a flush alone does not get it"
    );
    engine.request_reclaim().unwrap();
    settle(&engine, Duration::ZERO);
    assert!(!engine.is_reclaiming().unwrap() && !engine.out_of_space());
    assert_eq!(engine.durable_index(GROUP), Index(1));
}

#[test]
fn reclaim_of_many_runs_needs_the_room_of_a_few_tables_and_takes_the_reserve_for_it() {
    const TABLE: u64 = 512 << 10;
    for (runs, reserved) in [(4, 0), (7, 0), (12, 0), (7, 2 * TABLE)] {
        let fs = SimFs::new(1);
        let options = LsmOptions {
            memtable_bytes: 2 * TABLE,
            unpersisted_bytes_max: 4 * TABLE,
            full_disk_bytes_max: 8 * TABLE,
            table_bytes: TABLE,
            ..small()
        };
        let engine = open(&fs, options.clone()).unwrap();
        for run in 1..=runs {
            let rows = (0..60).map(|n| put(&format!("k{n:02}-{run:02}"), &"x".repeat(8000)));
            engine.write(batch(run, rows)).unwrap();
            engine.persist().unwrap();
        }
        let before = contents(&*engine.snapshot()).unwrap();
        drop(engine);
        let reserve = Path::new(DIR).join(RESERVE);
        (fs.write_file(&reserve, &vec![0; reserved as usize])).unwrap();
        let engine = open(&fs, options).unwrap();
        let used = leave_room(&fs, 3 * TABLE - reserved);
        engine.request_reclaim().unwrap();
        settle(&engine, Duration::ZERO);
        assert!(!engine.is_reclaiming().unwrap(), "{runs} runs");
        assert_eq!(contents(&*engine.snapshot()).unwrap(), before);
        assert!(leave_room(&fs, 0) < used + TABLE);
    }
}

#[test]
fn reserve_holds_both_memtables_when_the_disk_fills_during_a_burst() {
    let fs = SimFs::new(1);
    fs.set_allocates(true);
    let engine = open(&fs, LsmOptions::default()).unwrap();
    let mebibyte = "x".repeat(1 << 20);
    for index in 1..=78 {
        let row = put(&format!("k{index:02}"), &mebibyte);
        engine.write(batch(index, [row])).unwrap();
        // No time passes, so the burst continues. The last 30 MiB stay in the memtables.
        if index <= 48 {
            settle(&engine, Duration::ZERO);
        }
    }
    assert_eq!(engine.durable_index(GROUP), Index(48));
    leave_room(&fs, 0);
    engine.request_reclaim().unwrap();
    settle(&engine, Duration::ZERO);
    assert_eq!(engine.durable_index(GROUP), Index(78));
}

#[test]
fn start_on_a_full_disk_reports_it_until_a_flush_works_or_there_is_room() {
    let (fs, _) = fresh();
    leave_room(&fs, 2000);
    let engine = open(&fs, small()).unwrap();
    settle(&engine, Duration::ZERO);
    assert!(engine.out_of_space());
    write(&engine, 1).unwrap();
    engine.persist().unwrap();
    assert!(!engine.out_of_space());
    drop(engine);
    let engine = open(&fs, small()).unwrap();
    let now = keep_failing(&engine);
    assert!(engine.out_of_space());
    fs.set_capacity(None);
    settle(&engine, now + RESUME);
    assert!(!engine.out_of_space());
}

#[test]
fn start_after_a_release_looks_for_room_again() {
    let (fs, _) = fresh();
    let reserve = Path::new(DIR).join(RESERVE);
    fs.write_file(&reserve, b"").unwrap();
    let engine = open(&fs, small()).unwrap();
    settle(&engine, Duration::ZERO);
    assert!(!engine.out_of_space());
    assert!(fs.file_len(&reserve).is_err());
}

#[test]
fn request_to_persist_that_finds_no_room_is_served_later() {
    let (fs, engine) = fresh();
    fs.fail_with(Errno::DQUOT.raw_os_error());
    fs.fail_next(Fault::Write);
    for index in 1..=4 {
        write(&engine, index).unwrap();
        engine.request_persist().unwrap();
        settle(&engine, Duration::ZERO);
    }
    settle(&engine, RESUME);
    assert_eq!(engine.durable_index(GROUP), Index(4));
    assert!(!engine.out_of_space());
}

#[test]
fn requested_flush_that_fails_before_a_merge_commits_is_still_repeated() {
    let (fs, engine) = unmerged();
    fs.fail_with(Errno::NOSPC.raw_os_error());
    fs.fail_next(Fault::Write);
    write(&engine, 5).unwrap();
    engine.request_persist().unwrap();
    settle(&engine, Duration::ZERO);
    settle(&engine, RESUME);
    assert_eq!(engine.durable_index(GROUP), Index(5));
}

#[test]
fn drop_range_on_a_full_disk_works_and_frees_space() {
    // One of these finds the manifest due for a rewrite.
    for flushes in 1..=9 {
        let (fs, engine) = fresh();
        (1..=flushes).for_each(|index| write_rows(&engine, index, 5));
        let used = leave_room(&fs, 0);
        engine.drop_range(b"a", b"\xff").unwrap();
        settle(&engine, Duration::ZERO);
        assert!(leave_room(&fs, 0) < used, "{flushes} flushes");
        let found = Stored::of(&after_power_loss(&fs)).unwrap();
        assert!(found.rows.is_empty());
        assert_eq!(found.marks[0].index, Index(flushes));
    }
}

#[test]
fn drop_range_at_any_step_of_a_merge_removes_its_keys_for_good() {
    for steps in 0..pick(4, 40, 40) {
        let (_fs, engine) = unmerged();
        let mut expected = contents(&*engine.snapshot()).unwrap();
        (0..steps).for_each(|_| _ = engine.step(Duration::ZERO).unwrap());
        engine.drop_range(b"k001", b"k050").unwrap();
        expected.retain(|key, _| !(&b"k001"[..]..b"k050").contains(&&key[..]));
        settle(&engine, Duration::ZERO);
        assert_eq!(contents(&*engine.snapshot()).unwrap(), expected, "{steps}");
    }
}

#[test]
fn merge_on_an_almost_full_disk_waits_and_refuses_no_write() {
    let (fs, engine) = unmerged();
    leave_room(&fs, 500);
    let now = keep_failing(&engine);
    assert_eq!(runs(&engine), 4);
    assert!(!engine.out_of_space());
    assert_eq!(fs.available(Path::new(DIR)).unwrap(), 500);
    fs.set_capacity(None);
    settle(&engine, now + RESUME);
    assert_eq!(runs(&engine), 1);
}

#[test]
fn merge_in_progress_gives_its_space_to_a_flush_that_finds_none() {
    let (fs, engine) = unmerged();
    let tables = names(&fs);
    step(&engine, 2);
    assert_ne!(names(&fs), tables, "the merge has an output");
    leave_room(&fs, 0);
    write(&engine, 5).unwrap();
    engine.request_persist().unwrap();
    step(&engine, 1);
    assert!(!engine.step(Duration::ZERO).unwrap(), "the merge pauses");
    assert_eq!(names(&fs), tables);
}

#[test]
fn reclaim_in_progress_lets_flushes_pass_and_ends_at_the_close() {
    let (fs, engine) = unmerged();
    engine.request_reclaim().unwrap();
    step(&engine, 3);
    write(&engine, 5).unwrap();
    engine.persist().unwrap();
    assert!(engine.is_reclaiming().unwrap());
    engine.begin_close();
    assert!(engine.is_reclaiming().is_err());
    engine.close().unwrap();
    assert_eq!(runs(&engine), 5);
    assert_no_leftovers(&fs, &engine, "after the close");
}

#[test]
fn thread_that_panics_stops_the_engine() {
    let options = LsmOptions {
        observe_flush: FlushObserver(Some(Arc::new(|_: Duration| {
            panic!("the observer panics on purpose")
        }))),
        ..small()
    };
    let fs = SimFs::new(1);
    let engine = LsmEngine::open_in(fs.shared(), Path::new(DIR), options, &mut || Ok(())).unwrap();
    // The observer hears of a flush after its commit, so only the second batch is sure to fail.
    let persist = |index| write(&engine, index).and_then(|()| engine.persist());
    let error = persist(1).and_then(|()| persist(2)).unwrap_err();
    assert!(error.to_string().contains("panicked"), "{error}");
    assert_stopped(&engine);
    assert_eq!(engine.durable_index(GROUP), Index(1));
    assert_eq!(after_power_loss(&fs).durable_index(GROUP), Index(1));
}

#[test]
fn scan_repeats_an_interrupted_read_and_reports_a_failed_one() {
    let (fs, engine) = unmerged();
    let expected = contents(&*engine.snapshot()).unwrap();
    for nth in sampled(12, 3, 12) {
        for (errno, is_backward) in [
            (Errno::INTR, false),
            (Errno::INTR, true),
            (Errno::IO, false),
            (Errno::IO, true),
        ] {
            let fs = crashed(&fs, CrashKind::Process, 0);
            let engine = open(&fs, small()).unwrap();
            fs.fail_with(errno.raw_os_error());
            fs.fail_nth(Fault::Read, nth as u64);
            let pairs = engine.snapshot().range(Bound::Unbounded, Bound::Unbounded);
            let found: Result<BTreeMap<_, _>, _> = if is_backward {
                pairs.rev().collect()
            } else {
                pairs.collect()
            };
            assert_eq!(fs.take_struck(), [Fault::Read]);
            assert_eq!(
                found.ok().as_ref(),
                (errno == Errno::INTR).then_some(&expected)
            );
            assert_eq!(contents(&*engine.snapshot()).unwrap(), expected);
        }
    }
}

/// A file system with a limit on open files.
#[derive(Clone, Debug)]
struct LimitedFs {
    inner: SimFs,
    files_max: usize,
    /// Each open file holds a reference.
    open: Arc<()>,
    refusals: Arc<AtomicUsize>,
}

impl Hooks for LimitedFs {
    fn inner(&self) -> &dyn Vfs {
        &self.inner
    }

    fn on_open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn VfsFile>> {
        if Arc::strong_count(&self.open) > self.files_max {
            self.refusals.fetch_add(1, Ordering::Relaxed);
            return Err(Errno::MFILE.into());
        }
        self.inner.open(path, mode)
    }
}

#[test]
fn reads_of_many_tables_keep_the_limit_on_open_files_and_close_tables_when_none_is_left() {
    let (fs, engine) = fresh();
    write_rows(&engine, 1, 600);
    let (expected, tables) = (Stored::of(&engine).unwrap(), placement(&engine).len());
    assert!(tables > 9, "{tables} tables");
    // `ROOT` and the manifest stay open, and a table opens before the oldest one closes.
    for (files_max, refusals) in [(2 + 8 + 1, 0..=0), (2 + 3, 1..=tables / 3)] {
        let vfs = Arc::new(LimitedFs {
            inner: crashed(&fs, CrashKind::Process, 0),
            files_max,
            open: Arc::new(()),
            refusals: Arc::default(),
        });
        let options = LsmOptions {
            open_files_max: 8,
            ..small()
        };
        let engine = LsmEngine::open_stepped(vfs.clone(), Path::new(DIR), options).unwrap();
        assert_eq!(Stored::of(&engine).unwrap(), expected);
        let refused = vfs.refusals.load(Ordering::Relaxed);
        assert!(
            refusals.contains(&refused),
            "{refused} refusals with {files_max} descriptors"
        );
    }
}

#[test]
fn flush_after_a_request_to_persist_needs_room_only_for_later_rows() {
    let fs = SimFs::new(1);
    let engine = open(&fs, LsmOptions::default()).unwrap();
    let rows = (0..100).map(|n| put(&format!("k{n:03}"), &"x".repeat(500)));
    engine.write(batch(1, rows)).unwrap();
    engine.request_persist().unwrap();
    settle(&engine, Duration::ZERO);
    leave_room(&fs, 10_000);
    engine
        .write(batch(2, [delete("k000"), put("k001", "y")]))
        .unwrap();
    let expected = contents(&*engine.snapshot()).unwrap();
    keep_failing(&engine);
    assert!(!engine.shared.lock().space.is_blocked);
    for engine in [&engine, &after_power_loss(&fs)] {
        assert_eq!(engine.durable_index(GROUP), Index(2));
        assert_eq!(contents(&*engine.snapshot()).unwrap(), expected);
    }
}

#[test]
fn merge_without_room_writes_nothing_until_there_is_room() {
    let (fs, engine) = unmerged();
    leave_room(&fs, 3_000);
    let before = fs.op_count();
    let now = keep_failing(&engine);
    assert_eq!((fs.op_count(), runs(&engine)), (before, 4));
    fs.set_capacity(None);
    settle(&engine, now + RESUME);
    assert_eq!(runs(&engine), 1);
}
