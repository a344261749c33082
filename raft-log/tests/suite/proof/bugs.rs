//! Bugs put in on purpose: the checks of this suite must find each one.
//!
//! Bugs below the log are lies of the file system, which need no change to the product; the others sit behind
//! `raft_log::testing`, which only exists with the feature `seeded-bugs`. A bug that is not found means that a check, a
//! workload or an outcome of a crash is missing, not that the log is right.
//!
//! Each test names the check that is known to find its bug, and tries the others only if that one finds nothing. With `--nocapture`
//! it prints the check that found the bug.

use std::mem::discriminant;
use std::panic::{AssertUnwindSafe, catch_unwind};

use raft_log::testing::{Bug, with_bug};
use raft_log::vfs::sim::{Lie, SimFs};

use super::enumerate::{Counts, Depth, one_by_one, together, workloads};
use super::model::State;
use super::random::{self, Trouble};
use super::world::World;
use super::{flips, hostile, stride};

/// Runs one check; what it found, or how it panicked.
fn attempt(check: impl FnOnce() -> Result<(), String>) -> Option<String> {
    match catch_unwind(AssertUnwindSafe(check)) {
        Ok(outcome) => outcome.err(),
        Err(panic) => Some(match panic.downcast_ref::<String>() {
            Some(text) => format!("panic: {text}"),
            None => "panic".to_owned(),
        }),
    }
}

/// One check that may find a bug.
#[derive(Clone, Copy, Debug)]
enum Check {
    /// The workload with this number, among those of one or two steps.
    Workload(u64),
    /// The random run with this seed.
    Random(u64, Trouble),
    Flips,
    ForeignBatches,
    Lengths,
}

/// All checks, with every `step`-th workload and random run.
fn checks(step: usize) -> Vec<Check> {
    let workloads = (0..).zip((1..=2).flat_map(workloads));
    let workloads = workloads.map(|(number, _)| Check::Workload(number));
    let troubles = [Trouble::None, Trouble::Disk, Trouble::Full];
    let random = (0..60).step_by(step);
    let random = random.flat_map(|seed| troubles.map(|trouble| Check::Random(seed, trouble)));
    let sweeps = [Check::Flips, Check::ForeignBatches, Check::Lengths];
    let checks = workloads.step_by(step).chain(random);
    checks.chain(sweeps).collect()
}

fn run(check: Check, start: &(SimFs, State), lie: Option<Lie>) -> Result<(), String> {
    match check {
        Check::Workload(number) => {
            let depth = Depth {
                outcomes: 2,
                recovery_every: 31,
            };
            let ops = (1..=2).flat_map(workloads).nth(number as usize).unwrap();
            let (numbered, counts) = ((number, ops), Counts::default());
            one_by_one(start, &numbered, lie, depth, &counts)
                .and_then(|()| together(start, &numbered, lie, depth, &counts))
                .map_err(|text| format!("{:?}: {text}", numbered.1))
        }
        Check::Random(seed, trouble) => random::run(seed, trouble, lie),
        Check::Flips => flips::flip_all(false, 5 * stride()).map(drop),
        Check::ForeignBatches => flips::foreign_batches().map(drop),
        Check::Lengths => hostile::files_of_another_length(7 * stride()),
    }
}

/// The first thing that one of `checks` finds wrong.
fn hunt(checks: &[Check], lie: Option<Lie>) -> Option<String> {
    let start = match World::prepared(lie) {
        Ok(start) => start,
        Err(text) => return Some(format!("preparation: {text}")),
    };
    checks.iter().find_map(|check| {
        let text = attempt(|| run(*check, &start, lie))?;
        Some(format!("{check:?}: {text}"))
    })
}

/// The check that is known to find a bug, then the others of its kind, then the rest.
fn starting_with(known: Check) -> Vec<Check> {
    let mut checks = checks(1);
    checks.sort_by_key(|check| discriminant(check) != discriminant(&known));
    checks.insert(0, known);
    checks
}

fn found(name: &str, text: Option<String>) {
    let text = text.unwrap_or_else(|| panic!("{name} was not found"));
    // The first line says which check it was.
    let line: String = text
        .lines()
        .next()
        .unwrap_or_default()
        .chars()
        .take(300)
        .collect();
    eprintln!("{name}: {line}");
}

fn finds_bug(bug: Bug, known: Check) {
    let text = with_bug(bug, || hunt(&starting_with(known), None));
    found(&format!("{bug:?}"), text);
}

fn finds_lie(lie: Lie, known: Check) {
    found(&format!("{lie:?}"), hunt(&starting_with(known), Some(lie)));
}

#[test]
fn log_without_a_bug_passes_every_check() {
    assert_eq!(hunt(&checks(stride()), None), None);
}

#[test]
fn skipped_sync_of_a_batch_is_found() {
    finds_lie(Lie::SkipSync(".seg"), Check::Workload(0));
}

#[test]
fn skipped_sync_of_a_new_segment_is_found() {
    finds_lie(Lie::SkipSync("next.tmp"), Check::Workload(0));
}

#[test]
fn skipped_sync_of_a_new_vote_file_is_found() {
    finds_lie(Lie::SkipSync("votes.tmp"), Check::Workload(2));
}

#[test]
fn skipped_sync_of_a_snapshot_is_found() {
    finds_lie(Lie::SkipSync(".snap.tmp"), Check::Workload(11));
}

#[test]
fn skipped_sync_of_directories_is_found() {
    finds_lie(Lie::SkipSyncDir, Check::Workload(0));
}

#[test]
fn sync_that_returns_early_is_found() {
    finds_lie(Lie::LateSync(".seg"), Check::Workload(0));
}

#[test]
fn sync_that_is_tried_again_is_found() {
    finds_lie(Lie::RetrySync(".seg"), Check::Random(0, Trouble::Disk));
}

#[test]
fn write_that_stops_early_is_found() {
    finds_lie(Lie::ShortWrite(".seg", 512), Check::Workload(2));
}

#[test]
fn trusted_unsynced_tail_is_found() {
    finds_bug(Bug::TrustUnsyncedTail, Check::Workload(15));
}

#[test]
fn forgotten_checkpoint_is_found() {
    finds_bug(Bug::ForgetCheckpoint, Check::Workload(15));
}

#[test]
fn ignored_crc_of_a_batch_is_found() {
    finds_bug(Bug::IgnoreBatchCrc, Check::Workload(2));
}

#[test]
fn rewritten_unverified_record_is_found() {
    finds_bug(Bug::RewriteUnverified, Check::Random(2, Trouble::None));
}

#[test]
fn reused_salt_is_found() {
    finds_bug(Bug::ReuseSalt, Check::ForeignBatches);
}

#[test]
fn segment_removed_too_early_is_found() {
    finds_bug(Bug::PurgeBeforeSync, Check::Random(0, Trouble::None));
}

#[test]
fn forgotten_vote_slot_is_found() {
    finds_bug(Bug::ForgetVoteSlot, Check::Random(23, Trouble::Full));
}

#[test]
fn vote_slots_kept_of_a_destroyed_group_are_found() {
    finds_bug(Bug::KeepDeadVotes, Check::Workload(30));
}

#[test]
fn acknowledgement_before_the_sync_is_found() {
    finds_bug(Bug::AckBeforeSync, Check::Workload(0));
}

#[test]
fn log_that_goes_on_after_a_failed_sync_is_found() {
    finds_bug(Bug::GoOnAfterFailedSync, Check::Random(0, Trouble::Disk));
}

#[test]
fn forgotten_truncation_is_found() {
    finds_bug(Bug::ForgetTruncation, Check::Workload(4));
}
