//! The parity of a table, which restores one damaged stretch anywhere in the file: a sector of 4 KiB, unless the file is tiny.
//!
//! The *column* of a byte is its offset modulo the width. The writer puts one byte of each column before the directory, such that all
//! bytes of a column XOR to zero. After damage that spans at most the width, each column XORs to the wrong bits of its damaged byte.
//!
//! Tables of earlier releases have no parity. A correction counts only if the checksum of the block matches afterwards.

use std::io;

use raft_log::vfs::VfsFile;
use xxhash_rust::xxh3::xxh3_64;

use super::table::Block;

/// Twice a sector, so that a window that starts at a multiple of the sector's size contains any damage of that length.
pub(super) const WIDTH_MAX: usize = 8 << 10;
/// The longest block that parity corrects. The search hashes the block once for each of its sectors, which makes 4 GiB.
const BLOCK_BYTES_MAX: usize = 4 << 20;
const SMALL_SECTOR_BYTES: u64 = 512;
const READ_BYTES: usize = 256 << 10;

/// The XOR of each column.
pub(super) struct Parity(Vec<u8>);

fn xor(target: &mut [u8], source: &[u8]) {
    // By words, because an unoptimised build takes long for each step.
    let ((words, rest), (others, other_rest)) = (target.as_chunks_mut(), source.as_chunks());
    for (word, other) in words.iter_mut().zip(others) {
        *word = (u128::from_le_bytes(*word) ^ u128::from_le_bytes(*other)).to_le_bytes();
    }
    for (byte, other) in rest.iter_mut().zip(other_rest) {
        *byte ^= other;
    }
}

impl Parity {
    /// For a table that has this many other bytes.
    pub(super) fn new(bytes: u64) -> Self {
        Self(vec![0; bytes.clamp(2, WIDTH_MAX as u64) as usize])
    }

    /// Adds the bytes at an offset of the file.
    pub(super) fn add(&mut self, mut bytes: &[u8], offset: u64) {
        let mut column = self.column(offset);
        while !bytes.is_empty() {
            let (part, rest) = bytes.split_at(bytes.len().min(self.0.len() - column));
            xor(&mut self.0[column..column + part.len()], part);
            (bytes, column) = (rest, 0);
        }
    }

    fn column(&self, offset: u64) -> usize {
        (offset % self.0.len() as u64) as usize
    }

    /// The bytes to insert at an offset. Those behind it keep their columns.
    pub(super) fn into_bytes(mut self, offset: u64) -> Vec<u8> {
        let column = self.column(offset);
        self.0.rotate_left(column);
        self.0
    }

    /// Reads a whole table of this length.
    pub(super) fn of_file(file: &dyn VfsFile, len: u64) -> io::Result<Self> {
        let mut parity = Self::new(len / 2);
        let mut buffer = vec![0; READ_BYTES];
        for offset in (0..len).step_by(READ_BYTES) {
            let bytes = &mut buffer[..(len - offset).min(READ_BYTES as u64) as usize];
            file.read_exact_at(bytes, offset)?;
            parity.add(bytes, offset);
        }
        Ok(parity)
    }

    pub(super) fn is_zero(&self) -> bool {
        self.0.iter().all(|column| *column == 0)
    }

    /// The wrong bits of a block, by their position in it. It tries each window of the width, and leaves the bytes as they are.
    pub(super) fn locate(&self, block: Block, bytes: &mut [u8]) -> Option<Flips> {
        let width = self.0.len() as u64;
        let step = match self.0.len() {
            _ if bytes.len() > BLOCK_BYTES_MAX => return None,
            1024..WIDTH_MAX => SMALL_SECTOR_BYTES,
            _ => width / 2,
        };
        let first = block.offset.saturating_sub(width) / step * step;
        let windows = (first..block.end()).step_by(step as usize);
        let candidates = windows.map(|window| -> Flips {
            let offsets = window.max(block.offset)..block.end().min(window + width);
            let flips = offsets.map(|at| ((at - block.offset) as usize, self.0[self.column(at)]));
            flips.filter(|(_, bits)| *bits != 0).collect()
        });
        candidates.filter(|flips| !flips.is_empty()).find(|flips| {
            flip(bytes, flips);
            let matches = xxh3_64(bytes) == block.checksum;
            flip(bytes, flips);
            matches
        })
    }
}

/// Positions in a block, each with its wrong bits.
pub(super) type Flips = Vec<(usize, u8)>;

pub(super) fn flip(bytes: &mut [u8], flips: &Flips) {
    flips.iter().for_each(|(at, bits)| bytes[*at] ^= bits);
}

/// The bytes of a table of this length without its parity.
pub(super) fn without_parity(bytes: u64) -> u64 {
    bytes - (bytes / 2).min(WIDTH_MAX as u64)
}
