//! Proof that the log keeps what it acknowledged. A start must find exactly the acknowledged batches, then possibly a prefix of
//! those that were on their way, and nothing else.
//!
//! `model` says what must be there, and shares no code with the log. After each crash, `world` opens the log, compares it with the
//! model, writes to it, cuts the power, and opens it twice more. This shows that a batch that was cut never comes back, that a
//! start finds what the start before it found, and that a start after a killed process trusts nothing that only the page cache had.
//!
//! | module | what it covers | with `FLOTILLA_EFFORT=long`, about |
//! |---|---|---|
//! | `enumerate` | all workloads of up to three steps, each step durable before the next: append, overwrite, truncate, compact, hard state, snapshot and its reference, destroy or create again, each on two groups; another incarnation or the end of its guard, on one; roll; clean close | 5,219 workloads, 33,000 moments, 99,000 crashes, 33,000 more within a start |
//! | `enumerate` | the same steps queued together and written at once | 18,000 moments, 55,000 crashes, 19,000 more within a start |
//! | `random` | long runs on three groups with random crashes, also within starts; the same with EIO on write and sync, and with a full disk | 600, 400 and 400 seeds, 12 crashes each |
//! | `flips` | every bit of every written byte of a small store and of the 80 bytes behind each, and one bit of every other byte; the store is closed, killed or open; and its snapshot | 260,000 bits |
//! | `hostile` | mutated segments, vote files and snapshots, most with repaired checksums; files that were cut or grown, at every fifth length and every block; whatever can be written reads back | 4,000 logs, 3,000 snapshots, 20,000 lengths, 60 cases |
//! | `bytewise` | the log and the snapshot store on a file system that moves one byte per call and stores none as it is | 2 runs |
//! | `verify` | a check agrees with the start that follows it, in verdict, place, groups and unreadable entries, and changes no byte | 3,900 crashes, 115,000 bits |
//! | `salvage` | a store with one flipped bit in each written byte, or without one of its segments: the copy opens, and each group is as it was at some moment, or the beginning of that | 3,200 bits |
//! | `renewal` | a damaged log that is begun anew: six kinds of damage, cut short at each operation and again within the next start; one flipped bit in every seventh byte; nothing readable, the engine ahead, damage again and again, unknown vote slots, a copy that was not used | 24,000 crashes, 16,000 bits |
//! | `bugs` | bugs that are put in on purpose: the checks above find each, and find nothing without one | 19 bugs |
//!
//! A *moment* is the state before an operation that changes the disk, or in the middle of a write over several sectors. A *crash*
//! is the end of the process, or a power loss with one outcome for each seed. About every 97th crash is followed by crashes at
//! each operation of the start.
//!
//! The `ci` tier runs a third of these cases, and the quick tier about one in fifty. `FLOTILLA_LOG_RUNS=20` draws twenty times as
//! many outcomes and seeds, and in the long tier flips every bit. A failure prints a line that starts with `reproduce:`. It sets
//! `FLOTILLA_LOG_WORKLOAD` or `FLOTILLA_SEED` (also read as `FLOTILLA_LOG_SEED`), which repeat one workload or one seed in any tier.
//!
//! Not covered: two threads that are interleaved on purpose (`kill.rs` and the server's tests have more than one thread), and a
//! crash with thousands of groups. A segment that was cut short is told from a torn write by the length in its header. A segment
//! whose header has no length is not, if it was cut at a multiple of 4096.
#![expect(clippy::unwrap_used, reason = "a failed expectation is a failed test")]

mod bugs;
mod bytewise;
mod enumerate;
mod flips;
mod hostile;
mod model;
mod random;
mod renewal;
mod salvage;
mod verify;
mod world;

use std::ops::Range;

use flotilla_effort::{number, pick, seed};

/// How many times the normal number of random runs to do.
fn runs() -> u64 {
    number("FLOTILLA_LOG_RUNS").unwrap_or(1)
}

/// The distance between the cases that a sweep runs. It is odd, so that a sweep over bytes meets every offset within a word.
fn stride() -> usize {
    pick(53, 3, 1)
}

/// The lower bound for a count that exceeds `full` in a full sweep. A sample is uneven, so it needs only half of its share.
fn at_least(full: u64) -> u64 {
    match stride() as u64 {
        1 => full,
        stride => full / stride / 2,
    }
}

/// The selected seed, or else this tier's share of `full` seeds.
fn seeds(full: u64) -> Range<u64> {
    let count = full.div_ceil(stride() as u64) * runs();
    seed("FLOTILLA_LOG_SEED").map_or(0..count, |seed| seed..seed + 1)
}
