//! Each seeded bug makes one of the engine's crash checks fail.

use std::panic::catch_unwind;

use raft_log::vfs::sim::Fault;
use rustix::io::Errno;

use super::{crash, faults};
use crate::lsm::bugs::{Bug, SEEDED};

/// If the known seed no longer finds a bug, the test tries so many others, and prints the first that does.
const SEEDS_MAX: u64 = 100;

/// Panics if the engine is wrong. The number is a seed, or selects a call.
type Check = fn(u64);

const CRASH: Check = crash::check_call;
const FAILED_SYNC: Check = |nth| _ = faults::fail_once(Fault::Sync, Errno::IO, nth);

/// Each bug, with its check and the first seed that finds it.
const BUGS: [(Bug, Check, u64); 4] = [
    (Bug::TableNotSynced, CRASH, 1),
    (Bug::DirectoryNotSynced, CRASH, 1),
    (Bug::ManifestNotSynced, CRASH, 1),
    (Bug::OpenTrustsRoot, FAILED_SYNC, 6),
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
