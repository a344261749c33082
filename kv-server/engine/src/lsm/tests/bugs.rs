//! Each seeded bug makes one of the engine's checks fail.

use std::panic::catch_unwind;

use raft_log::vfs::sim::Fault;
use rustix::io::Errno;

use super::{crash, damage, expiry, faults, history, migration, model, queues};
use crate::lsm::bugs::{Bug, SEEDED};

/// If the known seed no longer finds a bug, the test tries so many others, and prints the first that does.
const SEEDS_MAX: u64 = 100;

/// Panics if the engine is wrong. The number is a seed, or selects a call.
type Check = fn(u64);

const MODEL: Check = model::check_seed;
const QUEUES: Check = queues::check_seed;
const EXPIRY: Check = expiry::check_seed;
const HISTORY: Check = history::check_seed;
const CRASH: Check = crash::check_call;
const FAILED_SYNC: Check = |nth| _ = faults::fail_once(Fault::Sync, Errno::IO, nth);
const TAIL: Check = |_| queues::snapshot_ignores_what_a_scan_of_the_later_tail_has_found_empty();
const DROP: Check = |_| faults::drop_range_at_any_step_of_a_merge_removes_its_keys_for_good();
const RESERVE: Check =
    |_| faults::reserve_holds_both_memtables_when_the_disk_fills_during_a_burst();
const FLIP: Check = |_| damage::flipped_byte_gives_an_error_or_the_right_answer();
const MIGRATION: Check =
    |_| migration::claim_that_fails_leaves_the_old_files_and_their_later_changes_are_copied();

/// Each bug, with its check and the first seed that finds it.
const BUGS: [(Bug, Check, u64); 28] = [
    (Bug::SealWithoutTail, MODEL, 0),
    (Bug::ScanWithoutTail, MODEL, 0),
    (Bug::TailSharesNumber, TAIL, 0),
    (Bug::TombstoneDroppedAbove, MODEL, 0),
    (Bug::HistoryBelowOlderRow, HISTORY, 0),
    (Bug::HistoryNotCommitted, HISTORY, 0),
    (Bug::HistoryExpiresByLeast, HISTORY, 0),
    (Bug::NewerHistoryExpiresFirst, HISTORY, 1),
    (Bug::HistorySpansFloors, HISTORY, 1),
    (Bug::ReaderSkipsByLeast, HISTORY, 0),
    (Bug::TombstoneIgnoresHistory, HISTORY, 0),
    (Bug::DropSparesHistory, HISTORY, 0),
    (Bug::RequestLostBehindFlush, MODEL, 0),
    (Bug::ReserveIgnoresBurst, RESERVE, 0),
    (Bug::DropWithoutFlush, CRASH, 3),
    (Bug::MergeOutlivesDrop, DROP, 0),
    (Bug::NoteHidesNewer, QUEUES, 0),
    (Bug::NoteFromLaterView, QUEUES, 0),
    (Bug::ExpiredRowHidesNothing, EXPIRY, 0),
    (Bug::FloorNotDurable, EXPIRY, 17),
    (Bug::TableNotSynced, CRASH, 1),
    (Bug::DirectoryNotSynced, CRASH, 1),
    (Bug::ManifestNotSynced, CRASH, 1),
    (Bug::RemovedAfterOneBlock, CRASH, 7),
    (Bug::DurableAfterOneBlock, CRASH, 1),
    (Bug::OpenTrustsRoot, FAILED_SYNC, 6),
    (Bug::PageNotVerified, FLIP, 0),
    (Bug::OldFilesRemovedEarly, MIGRATION, 0),
];

#[test]
fn each_seeded_bug_is_found() {
    let mut missed = Vec::new();
    for (bug, check, known) in BUGS {
        SEEDED.set(Some(bug));
        let mut seeds = std::iter::once(known).chain(0..SEEDS_MAX);
        let found = seeds.find(|seed| catch_unwind(|| check(*seed)).is_err());
        SEEDED.set(None);
        println!("{bug:?}: seed {found:?}");
        match found {
            // The bug must be the reason.
            Some(seed) if flotilla_effort::pick(false, true, true) => check(seed),
            Some(_) => {}
            None => missed.push(bug),
        }
    }
    assert_eq!(missed, []);
}
