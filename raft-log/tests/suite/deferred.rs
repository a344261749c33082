//! Deferred syncs: a kill takes nothing, a power loss takes a suffix of the unsynced entries, and the log always opens.
#![expect(clippy::unwrap_used, reason = "a failed expectation is a failed test")]

use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use raft_log::log::segment_path;
use raft_log::testing::{Bug, with_bug};
use raft_log::vfs::sim::{CrashKind, Fault, Rng};
use raft_log::vfs::{Hooks, SharedVfs, SimFs, Vfs, VfsFile};
use raft_log::{
    Base, Entry, EntryKind, ErrorKind, GroupId, HardState, Index, IoMode, Log, LogError,
    LogOptions, Record, StoreId, Term, WriteBatch,
};

pub(crate) const GROUP: GroupId = GroupId(1);
const EXEMPT: GroupId = GroupId(0);
const GROUPS: [GroupId; 3] = [EXEMPT, GROUP, GroupId(2)];

fn open(vfs: SharedVfs) -> Result<Log, LogError> {
    let mut options = LogOptions::new("/log", StoreId(1));
    options.io = IoMode::Inline;
    (options.segment_bytes_min, options.segment_bytes_max) = (16 << 10, 32 << 10);
    Ok(Log::open(vfs, options)?.0)
}

pub(crate) fn batch(group: GroupId, record: Record) -> WriteBatch {
    let mut batch = WriteBatch::new();
    batch.push(group, record);
    batch
}

fn last(log: &Log, group: GroupId) -> Index {
    log.group(group).unwrap().last_index
}

/// Creates a group, or drops all its entries.
pub(crate) fn compaction(log: &Log, group: GroupId) -> WriteBatch {
    let index = log.group(group).map_or(Index::ZERO, |info| info.last_index);
    batch(
        group,
        Record::Compact(Base {
            index,
            ..Base::default()
        }),
    )
}

fn create(vfs: SharedVfs) -> Log {
    let log = open(vfs).unwrap();
    log.defer_syncs(Duration::MAX, EXEMPT).unwrap();
    for group in GROUPS {
        log.write(compaction(&log, group)).unwrap();
    }
    log
}

/// Odd lengths take the short path.
pub(crate) fn append(log: &Log, group: GroupId, len: usize) -> Entry {
    let index = last(log, group).next();
    let payload = Bytes::from(vec![index.0 as u8 % 5; len]);
    let entry = Entry {
        index,
        term: Term::ZERO,
        kind: EntryKind::Normal,
        payload,
    };
    let ticket =
        match (len % 2 == 1).then(|| log.try_append(group, (index, entry.term), &entry.payload)) {
            Some(Some((ticket, _))) => ticket,
            _ => log
                .enqueue_deferrable(batch(group, Record::Entries(vec![entry.clone()])))
                .unwrap(),
        };
    log.wait(ticket).unwrap();
    entry
}

/// The length of the prefix of `written` that a start finds.
fn recovered(fs: &SimFs, written: &[(GroupId, Entry)]) -> Result<usize, String> {
    let log = open(fs.shared()).map_err(|error| error.to_string())?;
    let count = GROUPS
        .iter()
        .map(|group| last(&log, *group).0 as usize)
        .sum();
    for (group, entry) in &written[..count] {
        match log.entries(*group, entry.index..entry.index.next(), 0) {
            Ok(found) if found[0] == *entry => {}
            Err(error) if error.kind() == ErrorKind::Compacted => {}
            _ => {
                return Err(format!(
                    "entry {} of group {group} is missing or wrong",
                    entry.index
                ));
            }
        }
    }
    Ok(count)
}

/// Crashes a random workload at each disk operation. Returns how many crashes took a completed entry.
fn sweep(seed: u64) -> Result<usize, String> {
    let (fs, mut rng) = (SimFs::new(seed), Rng::new(seed));
    fs.set_allocates(seed.is_multiple_of(2));
    let log = create(fs.shared());
    fs.keep_images();
    let (mut written, mut synced, mut losses) = (Vec::new(), 0, 0);
    for step in 1..=40 {
        let (completed, group, kind) = (
            written.len(),
            GROUPS[1 + rng.below(2) as usize],
            rng.below(20),
        );
        let write = |batch| log.wait(log.enqueue_deferrable(batch).unwrap()).unwrap();
        match kind {
            0 => log.sync().unwrap(),
            1 => GROUPS
                .iter()
                .for_each(|group| write(compaction(&log, *group))),
            2 => write(batch(
                group,
                Record::HardState(HardState {
                    term: Term(step),
                    ..HardState::default()
                }),
            )),
            3 => written.push((EXEMPT, append(&log, EXEMPT, 9))),
            4 => log.shrink().unwrap(),
            5 => drop(log.sync_eagerly().unwrap()),
            6 => _ = log.drive().unwrap(),
            7 => _ = log.mark_synced().unwrap(),
            _ => written.push((
                group,
                append(&log, group, (rng.below(4_000) >> rng.below(5)) as usize),
            )),
        }
        for image in fs.take_images() {
            for (crash, least) in [(CrashKind::Process, completed), (CrashKind::Power, synced)] {
                let fs = image.fork(rng.below(u64::MAX));
                fs.crash(crash);
                let found = recovered(&fs, &written)?;
                if found < least {
                    return Err(format!(
                        "step {step}, {crash:?}: {found} of {least} entries are left"
                    ));
                }
                losses += usize::from(found < completed);
            }
        }
        if kind <= 5 {
            synced = written.len();
        }
    }
    log.close().unwrap();
    fs.crash(CrashKind::Power);
    match recovered(&fs, &written)? {
        found if found < written.len() => Err(format!("the close kept only {found} entries")),
        _ => Ok(losses),
    }
}

#[test]
fn crash_at_any_operation_takes_at_most_a_suffix_of_the_unsynced_entries() {
    let all = 0..flotilla_effort::pick(2, 6, 400);
    for seed in flotilla_effort::seed("FLOTILLA_LOG_SEED").map_or(all, |seed| seed..seed + 1) {
        let losses = sweep(seed).unwrap_or_else(|wrong| panic!("{wrong}\nreproduce: FLOTILLA_SEED={seed} cargo test -p raft-log --test suite deferred"));
        assert!(losses > 0, "seed {seed} deferred nothing");
    }
}

#[test]
fn sweep_finds_seeded_bugs() {
    for bug in [
        Bug::CloseSkipsSync,
        Bug::DeferredCountsAsSynced,
        Bug::DeferEveryRecord,
        Bug::DeferExemptGroup,
        Bug::SegmentWithoutSpace,
    ] {
        assert!(
            with_bug(bug, || (1..20).any(|seed| sweep(seed).is_err())),
            "{bug:?}"
        );
    }
}

#[test]
fn batch_torn_within_a_sector_is_cut_unless_it_is_proven() {
    let torn = |is_proven| {
        let fs = SimFs::new(1);
        let log = create(fs.shared());
        let written = [101, 101, 101].map(|len| (GROUP, append(&log, GROUP, len)));
        if is_proven {
            log.sync().unwrap();
            assert!(log.mark_synced().unwrap());
        }
        let path = segment_path(Path::new("/log"), 1);
        let at = fs
            .read_file(&path)
            .unwrap()
            .windows(101)
            .position(|bytes| bytes == [2; 101]);
        fs.corrupt(&path, at.unwrap() as u64 + 50, 2).unwrap();
        fs.crash(CrashKind::Process);
        recovered(&fs, &written)
    };
    assert_eq!(torn(false), Ok(1));
    assert!(torn(true).unwrap_err().contains("which was synced"));
    with_bug(Bug::DeferredTailIsSuspect, || torn(false)).unwrap_err();
}

/// Appends to a log once, just before a sync returns.
#[derive(Clone, Debug)]
struct Overlap(SimFs, Arc<Mutex<Option<Log>>>);

impl Hooks for Overlap {
    fn inner(&self) -> &dyn Vfs {
        &self.0
    }

    fn on_sync(&self, file: &dyn VfsFile, _: &Path) -> io::Result<()> {
        file.sync_data()?;
        if let Some(log) = self.1.lock().unwrap().take() {
            append(&log, GROUP, 9);
        }
        Ok(())
    }
}

#[test]
fn write_during_a_sync_completes_and_gets_a_sync_of_its_own() {
    let survives = |seed| {
        let fs = Overlap(SimFs::new(seed), Arc::default());
        let log = create(Arc::new(fs.clone()));
        append(&log, GROUP, 9);
        *fs.1.lock().unwrap() = Some(log.clone());
        log.sync().unwrap();
        log.sync().unwrap();
        fs.0.crash(CrashKind::Power);
        last(&open(fs.0.shared()).unwrap(), GROUP) == Index(2)
    };
    assert!((0..16).all(survives));
    assert!(!with_bug(Bug::SyncCoversLaterWrites, || (0..16).all(survives)));
}

#[test]
fn failed_sync_is_final() {
    let fs = SimFs::new(1);
    let log = create(fs.shared());
    let entry = append(&log, GROUP, 9);
    fs.fail_next(Fault::Sync);
    for _ in 0..2 {
        assert_eq!(log.sync().unwrap_err().kind(), ErrorKind::Io);
    }
    log.check_syncs().unwrap_err();
    assert_eq!(
        log.try_append(GROUP, (Index(2), entry.term), &entry.payload),
        None
    );
    log.write(WriteBatch::new()).unwrap_err();
    log.close().unwrap_err();
}

#[test]
fn ignored_failure_of_a_deferred_sync_is_found() {
    let check = || std::panic::catch_unwind(failed_sync_is_final);
    with_bug(Bug::GoOnAfterFailedSync, check).unwrap_err();
}

#[test]
fn entries_are_readable_whichever_of_them_bypassed_the_cache() {
    for pattern in 0..64 {
        let log = create(SimFs::new(1).shared());
        let written = Vec::from_iter((0..6).map(|at| append(&log, GROUP, 8 + (pattern >> at) % 2)));
        for (at, first) in written.iter().enumerate() {
            assert_eq!(
                log.entries(GROUP, first.index..Index(7), usize::MAX)
                    .unwrap(),
                written[at..],
                "pattern {pattern:b}"
            );
        }
    }
}
