//! Corrects a damaged block by the table's parity. If that fails, it tries each change of one byte until the checksum matches.
//!
//! A search has fewer than 2^21 candidates and the checksum has 64 bits, so it accepts wrong bytes less than once in 2^43 searches. It
//! changes only the copy in memory. A merge then rewrites the table.

use std::collections::BTreeMap;
use std::io;
use std::sync::Mutex;

use xxhash_rust::xxh3::xxh3_64;

use super::files::lock;
use super::parity::{Flips, Parity, flip};
use super::table::Block;

/// The longest block that is searched for a flipped bit, and for any wrong byte. Either search hashes at most about 8 GiB.
const BIT_SEARCH_BYTES_MAX: usize = 32 << 10;
const BYTE_SEARCH_BYTES_MAX: usize = 6 << 10;
/// A table in which so many searches have failed has a different kind of damage.
const FAILURES_MAX: usize = 4;

/// The results of the searches in one table, by the offset of the block.
#[derive(Default)]
pub(super) struct Corrections(Mutex<BTreeMap<u64, Option<Flips>>>);

impl Corrections {
    /// Returns whether the bytes now have the block's checksum. It searches each block once.
    pub(super) fn apply(
        &self,
        block: Block,
        bytes: &mut [u8],
        read_parity: &dyn Fn() -> io::Result<Parity>,
    ) -> bool {
        let mut known = lock(&self.0);
        if known.values().filter(|flips| flips.is_none()).count() < FAILURES_MAX {
            known.entry(block.offset).or_insert_with(|| {
                let by_parity = read_parity().ok().and_then(|it| it.locate(block, bytes));
                by_parity.or_else(|| search(bytes, block.checksum))
            });
        }
        let flips = known.get(&{ block.offset }).and_then(Option::as_ref);
        flips.is_some_and(|flips| {
            flip(bytes, flips);
            xxh3_64(bytes) == block.checksum
        })
    }
}

fn search(bytes: &mut [u8], checksum: u64) -> Option<Flips> {
    let len = bytes.len();
    let bits = (0..8).map(|bit| 1_u8 << bit);
    let others = (1..=u8::MAX).filter(|mask| !mask.is_power_of_two());
    let masks = (bits.filter(|_| len <= BIT_SEARCH_BYTES_MAX))
        .chain(others.filter(|_| len <= BYTE_SEARCH_BYTES_MAX));
    for mask in masks {
        for at in 0..len {
            bytes[at] ^= mask;
            let matches = xxh3_64(bytes) == checksum;
            bytes[at] ^= mask;
            if matches {
                return Some(vec![(at, mask)]);
            }
        }
    }
    None
}
