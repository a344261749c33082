//! The record `Closed`: an open after it writes nothing, and it never vouches for anything that is not on the disk.
#![expect(clippy::unwrap_used, reason = "a failed expectation is a failed test")]

use std::path::Path;
use std::time::Duration;

use raft_log::log::check::{Verdict, check};
use raft_log::log::{inspect, segment_path};
use raft_log::vfs::sim::{CrashKind, Fault};
use raft_log::vfs::{OpenMode, SimFs, Vfs};
use raft_log::{
    Entry, EntryKind, ErrorKind, GroupId, HardState, Index, IoMode, Log, LogError, LogOptions,
    NodeId, Record, StoreId, Term, WriteBatch,
};

use crate::deferred::{GROUP, batch, compaction};

const DIR: &str = "/log";

fn options() -> LogOptions {
    let mut options = LogOptions::new(DIR, StoreId(1));
    options.io = IoMode::Inline;
    (options.segment_bytes_min, options.segment_bytes_max) = (16 << 10, 64 << 10);
    options
}

fn resume(fs: &SimFs) -> Option<Log> {
    Log::resume(fs.shared(), options())
}

fn open(fs: &SimFs) -> Result<Log, LogError> {
    resume(fs).map_or_else(|| Ok(Log::open(fs.shared(), options())?.0), Ok)
}

fn last(log: &Log) -> u64 {
    log.group(GROUP).unwrap().last_index.0
}

fn payload(index: u64) -> Vec<u8> {
    vec![index as u8 | 1; 700]
}

fn next_entry(log: &Log) -> WriteBatch {
    let index = last(log) + 1;
    let entry = Entry {
        index: Index(index),
        term: Term(0),
        kind: EntryKind::Normal,
        payload: payload(index).into(),
    };
    batch(GROUP, Record::Entries(vec![entry]))
}

fn vote(term: u64) -> WriteBatch {
    let (term, vote, commit) = (Term(term), Some(NodeId(1)), Index::ZERO);
    batch(GROUP, Record::HardState(HardState { term, vote, commit }))
}

fn fill_and_close(log: &Log, entries: u64) {
    log.write(compaction(log, GROUP)).unwrap();
    log.write(vote(1)).unwrap();
    (0..entries).for_each(|_| log.write(next_entry(log)).unwrap());
    log.close_cleanly().unwrap();
}

fn closed(entries: u64) -> SimFs {
    let fs = SimFs::new(1);
    fill_and_close(&open(&fs).unwrap(), entries);
    fs
}

/// The file of the last segment, and the offset of its `Closed`.
fn record(fs: &SimFs) -> (std::path::PathBuf, u64) {
    let dir = Path::new(DIR);
    let (id, mut found) = (
        *inspect::segment_ids(fs, dir).unwrap().last().unwrap(),
        None,
    );
    inspect::segment(fs, dir, id, &mut |batch| {
        found = batch.is_closed.then_some(batch.offset)
    })
    .unwrap();
    (segment_path(dir, id), found.unwrap())
}

/// The index of the last entry and the term that were acknowledged.
type Acked = (u64, u64);

/// One run of a program. It stops at its first error.
fn run(
    fs: &SimFs,
    votes: bool,
    entries: u64,
    acked: &mut Acked,
    after_ack: &mut dyn FnMut(Acked),
) -> Result<(), LogError> {
    let log = open(fs)?;
    let mut work = || {
        if votes {
            let term = log.group(GROUP).unwrap().hard_state.term.0 + 1;
            log.write(vote(term))?;
            after_ack(*acked);
            acked.1 = term;
        }
        for _ in 0..entries {
            log.write(next_entry(&log))?;
            after_ack(*acked);
            acked.0 = last(&log);
        }
        Ok(())
    };
    let worked = work();
    log.close_cleanly().and(worked)
}

fn survives_power_loss(fs: &SimFs, acked: Acked) {
    for seed in 0..6 {
        let fs = fs.fork(seed);
        fs.crash(CrashKind::Power);
        let log = open(&fs).unwrap();
        assert!(last(&log) >= acked.0 && log.group(GROUP).unwrap().hard_state.term.0 >= acked.1);
        for index in 1..=last(&log) {
            let found = log.entries(GROUP, Index(index)..Index(index + 1), usize::MAX);
            assert_eq!(found.unwrap()[0].payload, payload(index));
        }
    }
}

#[test]
fn open_read_and_close_after_a_clean_close_change_nothing() {
    for entries in [0, 3, 8, 60] {
        let fs = closed(entries);
        let before = fs.op_count();
        for _ in 0..2 {
            let log = resume(&fs).unwrap();
            assert_eq!(last(&log), entries);
            assert!(!log.drive().unwrap() && !log.mark_synced().unwrap());
            log.close_cleanly().unwrap();
        }
        assert_eq!(fs.op_count(), before);
        assert_eq!(
            check(&fs.shared(), &options(), &mut || ()).unwrap().verdict,
            Verdict::Fine
        );
    }
}

#[test]
fn first_append_after_a_resume_takes_one_sync_and_is_never_deferred() {
    let fs = closed(1);
    let log = resume(&fs).unwrap();
    log.defer_syncs(Duration::MAX, GroupId(0)).unwrap();
    for is_deferred in [false, true] {
        log.wait(log.enqueue_deferrable(next_entry(&log)).unwrap())
            .unwrap();
        assert_eq!(
            (log.deferred().is_some(), log.stats().syncs),
            (is_deferred, 1)
        );
    }
    survives_power_loss(&fs, (2, 1));
    log.close_cleanly().unwrap();
    survives_power_loss(&fs, (3, 1));
    assert_eq!(last(&resume(&fs).unwrap()), 3);
}

#[test]
fn crash_at_any_call_of_short_runs_keeps_what_was_acknowledged() {
    let (fs, mut acked) = (closed(1), (1, 1));
    fs.keep_images();
    for (votes, entries) in [
        (false, 1),
        (true, 0),
        (true, 1),
        (true, 4),
        (false, 12),
        (true, 1),
    ] {
        let mut verify = |acked| {
            for image in fs.take_images() {
                survives_power_loss(&image, acked);
                image.crash(CrashKind::Process);
                let mut acked = acked;
                run(&image, false, 1, &mut acked, &mut drop).unwrap();
                survives_power_loss(&image, acked);
            }
        };
        run(&fs, votes, entries, &mut acked, &mut verify).unwrap();
        verify(acked);
        assert!(resume(&fs).is_some());
    }
}

#[test]
fn failed_call_then_another_run_then_a_power_loss_keeps_what_was_acknowledged() {
    for (votes, entries) in [(false, 1), (true, 1), (false, 14)] {
        for fault in [Fault::Sync, Fault::SyncDir, Fault::Write] {
            for pass in 0.. {
                let (fs, mut acked) = (closed(2), (2, 1));
                fs.fail_nth(fault, pass);
                let _ = run(&fs, votes, entries, &mut acked, &mut drop);
                if fs.planned(fault) > 0 {
                    break;
                }
                survives_power_loss(&fs, acked);
                run(&fs, votes, 1, &mut acked, &mut drop).unwrap();
                survives_power_loss(&fs, acked);
            }
        }
    }
}

#[test]
fn record_whose_writeback_failed_leaves_no_hole_before_later_batches() {
    // Some of these put the record across the end of a sector, which the next batch alone would not write.
    for marks in 0..8 {
        let fs = SimFs::new(1);
        let log = open(&fs).unwrap();
        (0..marks).for_each(|_| log.write(WriteBatch::new()).unwrap());
        fill_and_close(&log, 1);
        let path = record(&fs).0;
        fs.fail_next(Fault::Sync);
        fs.open(&path, OpenMode::ReadWrite)
            .unwrap()
            .sync_data()
            .unwrap_err();
        let log = resume(&fs).unwrap();
        log.write(next_entry(&log)).unwrap();
        survives_power_loss(&fs, (2, 1));
    }
}

#[test]
fn log_that_was_copied_moved_damaged_or_opened_since_is_not_resumed() {
    fn rewrite(fs: &SimFs, path: &Path) {
        fs.write_file(path, &fs.read_file(path).unwrap()).unwrap();
    }
    let changes: [fn(&SimFs); 7] = [
        |fs| rewrite(fs, Path::new("/log/MANIFEST")),
        |fs| {
            let (path, copy) = (record(fs).0, "/log/copy");
            fs.write_file(copy, &fs.read_file(&path).unwrap()).unwrap();
            fs.rename(Path::new(copy), &path).unwrap();
        },
        |fs| fs.corrupt(record(fs).0, record(fs).1 + 20, 1).unwrap(),
        |fs| fs.corrupt(record(fs).0, record(fs).1 + 5_000, 1).unwrap(),
        |fs| fs.corrupt("/log/votes", 20, 1).unwrap(),
        |fs| fs.remove(Path::new("/log/votes")).unwrap(),
        |fs| drop(Log::open(fs.shared(), options()).unwrap()),
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let fs = closed(2);
        change(&fs);
        assert!(resume(&fs).is_none(), "change {number}");
        assert_eq!(last(&open(&fs).unwrap()), 2);
    }
    let (fs, mut moved) = (closed(2), options());
    moved.dir = "/moved".into();
    fs.rename(Path::new(DIR), &moved.dir).unwrap();
    assert!(Log::resume(fs.shared(), moved).is_none());
}

#[test]
fn barrier_supersedes_the_record_durably_and_refuses_changes_after_a_close() {
    let fs = closed(2);
    let log = resume(&fs).unwrap();
    let barrier = log.barrier();
    barrier.before_change().unwrap();
    for seed in 0..6 {
        let fs = fs.fork(seed);
        fs.crash(CrashKind::Power);
        assert!(resume(&fs).is_none());
    }
    log.close_cleanly().unwrap();
    barrier.before_change().unwrap_err();
    let barrier = resume(&fs).unwrap().barrier();
    barrier.before_change().unwrap_err();
}

#[test]
fn open_without_space_for_a_segment_erases_the_record() {
    let fs = closed(2);
    fs.set_capacity(Some(0));
    let log = open(&fs).unwrap();
    assert_eq!(last(&log), 2);
    drop(log);
    fs.set_capacity(None);
    let dir = Path::new(DIR);
    inspect::segment(&fs, dir, 1, &mut |batch| assert!(!batch.is_closed)).unwrap();
    survives_power_loss(&fs, (2, 1));
}

#[test]
fn damage_to_the_last_batch_before_the_record_is_refused() {
    let fs = closed(2);
    let (path, offset) = record(&fs);
    fs.corrupt(path, offset - 100, 1).unwrap();
    assert_eq!(open(&fs).unwrap_err().kind(), ErrorKind::Corruption);
}

#[test]
fn votes_after_a_resume_go_to_the_older_block() {
    let fs = closed(0);
    for term in 2..8 {
        if term == 5 {
            Log::open(fs.shared(), options())
                .unwrap()
                .0
                .close_cleanly()
                .unwrap();
        }
        let log = resume(&fs).unwrap();
        log.write(vote(term)).unwrap();
        log.close_cleanly().unwrap();
        let file = fs.read_file("/log/votes").unwrap();
        let mut terms: Vec<u8> = file.chunks(4096).map(|block| block[40]).collect();
        terms.sort_unstable();
        assert_eq!(terms, [term as u8 - 1, term as u8]);
    }
}

#[cfg(unix)]
#[test]
#[expect(clippy::disallowed_methods, reason = "the test plays another program")]
fn real_log_resumes_in_a_short_segment_until_its_files_are_copied() {
    use raft_log::vfs::RealFs;
    use std::sync::Arc;

    let dir = tempfile::tempdir().unwrap();
    let mut options = LogOptions::new(dir.path().join("log"), StoreId(1));
    options.segment_bytes_min = 512 << 10;
    let resume = || Log::resume(Arc::new(RealFs::new()), options.clone());
    fill_and_close(
        &Log::open(Arc::new(RealFs::new()), options.clone())
            .unwrap()
            .0,
        1,
    );
    for entries in [1, 400, 1] {
        let log = resume().unwrap();
        assert!(!options.dir.join("next.tmp").exists());
        (0..entries).for_each(|_| log.write(next_entry(&log)).unwrap());
        log.close_cleanly().unwrap();
    }
    let log = resume().unwrap();
    assert_eq!((last(&log), log.stats().segments), (403, 2));
    drop(log);
    let (path, copy) = (segment_path(&options.dir, 2), dir.path().join("copy"));
    std::fs::copy(&path, &copy).unwrap();
    std::fs::rename(&copy, &path).unwrap();
    assert!(resume().is_none());
}
