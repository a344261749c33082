//! The size of segments, and when the log writes zeros into them.
#![expect(clippy::unwrap_used, reason = "a failed expectation is a failed test")]

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use raft_log::vfs::sim::CrashKind;
use raft_log::vfs::{Hooks, SimFs, Vfs, VfsFile};
use raft_log::{Base, GroupId, IoMode, Log, LogOptions, Record, Space, StoreId, WriteBatch};

use super::deferred::{GROUP, append, compaction};

const SEGMENT: u64 = 256 << 10;

/// Counts the bytes that are written ahead into segments.
#[derive(Clone, Debug)]
struct Counting(SimFs, Arc<AtomicUsize>);

impl Hooks for Counting {
    fn inner(&self) -> &dyn Vfs {
        &self.0
    }

    fn on_write(&self, file: &dyn VfsFile, path: &Path, buf: &[u8], offset: u64) -> io::Result<()> {
        if path.ends_with("next.tmp") {
            self.1.fetch_add(buf.len(), Ordering::Relaxed);
        }
        file.write_all_at(buf, offset)
    }
}

fn create(allocates: bool) -> (Counting, Log) {
    let fs = Counting(SimFs::new(1), Arc::default());
    fs.0.set_allocates(allocates);
    let log = open(&fs);
    log.write(compaction(&log, GROUP)).unwrap();
    (fs, log)
}

fn open(fs: &Counting) -> Log {
    let mut options = LogOptions::new("/log", StoreId(1));
    (options.io, options.segment_bytes_min) = (IoMode::Inline, SEGMENT);
    Log::open(Arc::new(fs.clone()), options).unwrap().0
}

fn write(log: &Log, total: usize, len: usize) {
    for _ in 0..total / len {
        append(log, GROUP, len);
        log.drive().unwrap();
    }
}

fn bytes(fs: &SimFs) -> u64 {
    let names = fs.list(Path::new("/log")).unwrap();
    names
        .iter()
        .map(|name| fs.file_len(format!("/log/{name}")).unwrap())
        .sum()
}

#[test]
fn zeros_are_written_only_for_small_syncs_or_without_allocation() {
    let zeros = |allocates, total, len| {
        let (fs, log) = create(allocates);
        write(&log, total, len);
        fs.1.load(Ordering::Relaxed) as u64 / (SEGMENT / 4)
    };
    assert_eq!(
        zeros(true, 4_000, 4_000),
        1,
        "a short run fills only the start of its first segment"
    );
    assert_eq!(zeros(true, 600_000, 4_000), 1 + 8 + 16);
    assert_eq!(zeros(true, 600_000, 100_000), 1);
    assert_eq!(zeros(false, 600_000, 100_000), 4 + 8 + 16);
}

#[test]
fn small_syncs_get_zeros_ahead_of_them_in_a_short_first_segment() {
    let writes = |total| {
        let (fs, log) = create(true);
        let before = fs.0.op_count();
        write(&log, total, 2_000);
        let last = log.group(GROUP).unwrap().last_index;
        let calls = fs.0.op_count() - before - 2 * total as u64 / 2_000;
        fs.0.crash(CrashKind::Power);
        drop(log);
        assert_eq!(open(&fs).group(GROUP).unwrap().last_index, last);
        calls
    };
    assert_eq!(writes(80_000) - writes(40_000), 16);
}

#[test]
fn allocated_segment_takes_entries_on_a_full_disk() {
    let (fs, log) = create(true);
    fs.0.set_capacity(Some(0));
    write(&log, 600_000, 100_000);
    assert_eq!(log.space(), Space::Full);
    log.write(compaction(&log, GROUP)).unwrap();
    log.shrink().unwrap();
    assert_eq!(log.stats().segments, 1);
}

#[test]
fn shrink_on_a_full_disk_starts_a_small_segment_in_the_space_that_it_frees() {
    let (fs, log) = create(true);
    write(&log, 600_000, 100_000);
    fs.0.set_capacity(Some(bytes(&fs.0)));
    write(&log, 300_000, 100_000);
    assert_eq!((log.space(), log.stats().segments), (Space::Full, 3));
    log.enqueue(compaction(&log, GROUP)).unwrap();
    log.shrink().unwrap();
    assert!(bytes(&fs.0) < 4 * SEGMENT, "{}", bytes(&fs.0));
}

/// Calls `check` with a log whose checkpoint is about as large as its first segment, on disks with little space. The file that the
/// log prepared at its start is long enough for 2,000 groups, unless the disk was small then. 3,000 groups have used it already.
fn with_many_groups(mut check: impl FnMut(&Counting, &Log)) {
    let small = Some(3 * SEGMENT);
    for (allocates, capacity, groups) in [
        (true, None, 2_000),
        (true, small, 2_000),
        (true, None, 3_000),
        (false, None, 3_000),
    ] {
        for free in [0, 1, 2, 3, 5, 9].map(|segments| segments * SEGMENT) {
            let fs = Counting(SimFs::new(1), Arc::default());
            fs.0.set_allocates(allocates);
            fs.0.set_capacity(capacity);
            let log = open(&fs);
            for group in 100..100 + groups {
                log.enqueue(compaction(&log, GroupId(group))).unwrap();
            }
            log.write(compaction(&log, GROUP)).unwrap();
            fs.0.set_capacity(Some(bytes(&fs.0) + free));
            check(&fs, &log);
            log.write(compaction(&log, GROUP)).unwrap();
            log.close().unwrap();
            fs.0.set_capacity(None);
            assert_eq!(open(&fs).groups().len() as u64, groups + 1);
        }
    }
}

#[test]
fn shrink_of_many_groups_leaves_the_log_writable_with_any_free_space() {
    let mut outcomes = BTreeSet::new();
    with_many_groups(|fs, log| {
        let newest = || {
            let names = fs.0.list(Path::new("/log")).unwrap();
            names
                .into_iter()
                .filter(|name| name.ends_with(".seg"))
                .max()
        };
        let before = newest();
        log.shrink().unwrap();
        outcomes.insert(newest() > before);
    });
    assert_eq!(outcomes.len(), 2, "only some disks have room for a segment");
}

#[test]
fn log_of_many_groups_refuses_entries_before_a_rotation_would_block_compactions() {
    with_many_groups(|_, log| {
        log.drive().unwrap();
        while log.claim(21_000) {
            append(log, GROUP, 20_000);
            log.drive().unwrap();
        }
    });
}

/// A log that prepared a short file and then got `groups` more groups, on a disk with `free` bytes left.
fn nearly_full(allocates: bool, groups: u64, free: u64) -> (Counting, Log) {
    let fs = Counting(SimFs::new(1), Arc::default());
    fs.0.set_allocates(allocates);
    fs.0.set_capacity(Some(3 * SEGMENT));
    let log = open(&fs);
    fs.0.set_capacity(None);
    for group in 100..100 + groups {
        log.enqueue(compaction(&log, GroupId(group))).unwrap();
    }
    log.write(compaction(&log, GROUP)).unwrap();
    fs.0.set_capacity(Some(bytes(&fs.0) + free));
    (fs, log)
}

#[test]
fn outgrown_file_on_a_full_disk_serves_a_shrink_that_frees_the_segments() {
    let (fs, log) = nearly_full(true, 1_500, 4096);
    append(&log, GROUP, 100);
    log.drive().unwrap();
    assert_eq!(log.space(), Space::Full);
    let before = fs.0.list(Path::new("/log")).unwrap();
    log.shrink().unwrap();
    assert_eq!(fs.0.list(Path::new("/log")).unwrap(), before);
    log.write(compaction(&log, GROUP)).unwrap();
    log.shrink().unwrap();
    let after = fs.0.list(Path::new("/log")).unwrap();
    let mut segments = before.iter().filter(|name| name.ends_with(".seg"));
    assert!(segments.all(|name| !after.contains(name)), "{after:?}");
}

#[test]
fn compaction_of_all_groups_needs_room_for_only_two_checkpoints() {
    let (fs, log) = nearly_full(true, 3_000, 0);
    log.drive().unwrap();
    while log.claim(21_000) {
        append(&log, GROUP, 20_000);
        log.drive().unwrap();
    }
    fs.0.set_capacity(Some(bytes(&fs.0) + 3 * SEGMENT));
    let mut batch = WriteBatch::new();
    for group in 100..3_100 {
        batch.push(GroupId(group), Record::Compact(Base::default()));
    }
    log.write(batch).unwrap();
}

#[test]
fn log_of_many_groups_writes_no_zeros_into_a_file_that_cannot_fit() {
    let (fs, log) = nearly_full(false, 3_000, SEGMENT);
    let before = fs.1.load(Ordering::Relaxed);
    log.drive().unwrap();
    assert_eq!(log.space(), Space::Full);
    assert_eq!(fs.1.load(Ordering::Relaxed), before);
}

#[test]
fn shrink_fails_without_a_descriptor_for_its_segment() {
    let (fs, log) = create(true);
    while log.stats().segments < 3 {
        log.drive().unwrap();
        append(&log, GROUP, 100_000);
    }
    log.write(compaction(&log, GROUP)).unwrap();
    fs.0.set_out_of_files(true);
    assert!(log.shrink().unwrap_err().is_out_of_files());
    fs.0.set_out_of_files(false);
    log.shrink().unwrap();
    assert!(bytes(&fs.0) < 4 * SEGMENT, "{}", bytes(&fs.0));
}

#[test]
fn shrunk_log_stays_within_its_segment_limit() {
    let (fs, log) = create(true);
    let bytes = || bytes(&fs.0);
    write(&log, 900_000, 100_000);
    log.write(compaction(&log, GROUP)).unwrap();
    assert!(bytes() > 12 * SEGMENT);
    log.limit_segments(0);
    log.shrink().unwrap();
    for _ in 0..10 {
        assert!(bytes() < 3 * SEGMENT, "{}", bytes());
        write(&log, 100_000, 100_000);
        log.write(compaction(&log, GROUP)).unwrap();
    }
}
