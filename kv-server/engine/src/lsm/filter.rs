//! Bloom filters over the XXH3 hashes of keys.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

const BITS_PER_KEY: usize = 10;
const LINE_BYTES: usize = 64;

/// Maps a hash to `0..len` by its upper half.
#[inline]
fn place(hash: u64, len: usize) -> usize {
    (((hash >> 32) * len as u64) >> 32) as usize
}

/// The filter of a section. All six bits of a key lie in one cache line.
pub(super) struct Filter(Box<[Line]>);

#[repr(align(64))]
struct Line([u8; LINE_BYTES]);

/// The bytes and masks of a key within its line. Part of the format.
#[inline]
fn bits(hash: u64) -> impl Iterator<Item = (usize, u8)> {
    let mixed = hash.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 10;
    (0..6).map(move |nth| {
        let bit = (mixed >> (9 * nth)) as usize % (8 * LINE_BYTES);
        (bit / 8, 1 << (bit % 8))
    })
}

impl Filter {
    /// Appends the filter of these hashes, of which there is at least one.
    pub(super) fn encode(hashes: &[u64], out: &mut Vec<u8>) {
        let lines = (hashes.len() * BITS_PER_KEY).div_ceil(8 * LINE_BYTES);
        let start = out.len();
        out.resize(start + lines * LINE_BYTES, 0);
        let (filter, _) = out[start..].as_chunks_mut::<LINE_BYTES>();
        for hash in hashes {
            let line = &mut filter[place(*hash, lines)];
            bits(*hash).for_each(|(byte, mask)| line[byte] |= mask);
        }
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (lines, rest) = bytes.as_chunks();
        let is_valid = !lines.is_empty() && rest.is_empty();
        is_valid.then(|| Self(lines.iter().map(|line| Line(*line)).collect()))
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.0.len() * LINE_BYTES
    }

    #[inline]
    pub(super) fn may_contain(&self, hash: u64) -> bool {
        let line = &self.0[place(hash, self.0.len())].0;
        // An early exit would be a branch that the processor cannot predict.
        bits(hash).fold(0, |missing, (byte, mask)| missing | (!line[byte] & mask)) == 0
    }
}

/// The filter of a memtable: one thread adds keys while others read. All four bits of a key lie in one word.
pub(super) struct GrowingFilter(Box<[AtomicU64]>);

impl GrowingFilter {
    pub(super) fn new(keys: usize) -> Self {
        let words = (keys * BITS_PER_KEY).div_ceil(64).max(1);
        Self((0..words).map(|_| AtomicU64::new(0)).collect())
    }

    #[inline]
    fn word(&self, hash: u64) -> (&AtomicU64, u64) {
        let mask = (1..5).fold(0, |mask, nth| mask | 1 << (hash >> (6 * nth) & 63));
        (&self.0[place(hash, self.0.len())], mask)
    }

    /// The publication of the batch's view makes the bits visible to its readers.
    #[inline]
    pub(super) fn add(&self, hash: u64) {
        let (word, mask) = self.word(hash);
        word.store(word.load(Relaxed) | mask, Relaxed);
    }

    #[inline]
    pub(super) fn may_contain(&self, hash: u64) -> bool {
        let (word, mask) = self.word(hash);
        word.load(Relaxed) & mask == mask
    }
}

#[cfg(test)]
mod tests {
    use xxhash_rust::xxh3::xxh3_64;

    use super::*;

    #[test]
    fn filters_contain_their_keys_and_few_others() {
        let hash = |n: u32| xxh3_64(&n.to_be_bytes());
        let hashes: Vec<_> = (0..5_000).map(hash).collect();
        let mut bytes = Vec::new();
        Filter::encode(&hashes, &mut bytes);
        let filter = Filter::decode(&bytes).unwrap();
        let growing = GrowingFilter::new(hashes.len());
        hashes.iter().for_each(|hash| growing.add(*hash));
        assert!(hashes.iter().all(|hash| filter.may_contain(*hash)));
        assert!(hashes.iter().all(|hash| growing.may_contain(*hash)));
        let others = || (5_000..15_000).map(hash);
        assert!(others().filter(|hash| filter.may_contain(*hash)).count() < 150);
        assert!(others().filter(|hash| growing.may_contain(*hash)).count() < 300);
    }
}
