//! Comparison of keys, and binary search among sorted keys.

use std::cmp::Ordering;

use bytes::Bytes;

/// Up to this size, loading all fences with equal heads at once is faster than the loads of a binary search.
const PREFETCHED_BYTES_MAX: usize = 1024;

/// Reads a byte of each cache line. The loads do not depend on each other, so the processor waits for memory once instead of for each row.
#[inline]
pub(super) fn prefetch(bytes: &[u8]) {
    let lines = bytes.as_chunks::<64>().0.iter();
    std::hint::black_box(lines.fold(0, |all, line| all | line[0]));
}

/// Compares eight bytes at a time. Keys are short, so a call of `memcmp` would cost more than the comparison.
#[inline]
pub(super) fn compare(a: &[u8], b: &[u8]) -> Ordering {
    let shared = a.len().min(b.len());
    let lengths = a.len().cmp(&b.len());
    let (a, b) = (&a[..shared], &b[..shared]);
    let (Some(a_last), Some(b_last)) = (a.last_chunk(), b.last_chunk()) else {
        let differing = a.iter().zip(b).find(|(a, b)| a != b);
        return differing.map_or(lengths, |(a, b)| a.cmp(b));
    };
    for (a, b) in a.as_chunks().0.iter().zip(b.as_chunks().0) {
        if a != b {
            return u64::from_be_bytes(*a).cmp(&u64::from_be_bytes(*b));
        }
    }
    // The last word may overlap those before it, which are equal.
    (u64::from_be_bytes(*a_last).cmp(&u64::from_be_bytes(*b_last))).then(lengths)
}

/// The length of the common prefix.
#[inline]
pub(super) fn common(a: &[u8], b: &[u8]) -> usize {
    let words = a.as_chunks::<8>().0.iter().zip(b.as_chunks::<8>().0);
    let whole = 8 * words.take_while(|(a, b)| a == b).count();
    let rest = a[whole..].iter().zip(&b[whole..]);
    whole + rest.take_while(|(a, b)| a == b).count()
}

/// The rest of a key that starts with `prefix`. Otherwise, how the key compares with all keys that do.
#[inline]
pub(super) fn strip<'a>(key: &'a [u8], prefix: &[u8]) -> Result<&'a [u8], Ordering> {
    let (start, rest) = key.split_at(prefix.len().min(key.len()));
    match compare(start, prefix) {
        Ordering::Equal => Ok(rest),
        order => Err(order),
    }
}

/// The first eight bytes, padded with zeros. A smaller head means a smaller key.
#[inline]
pub(super) fn head(key: &[u8]) -> u64 {
    match key.first_chunk() {
        Some(word) => u64::from_be_bytes(*word),
        None => (key.iter().zip((0..8).rev())).fold(0, |word, (byte, place)| {
            word | u64::from(*byte) << (8 * place)
        }),
    }
}

/// The smallest key that is greater than `key`.
pub(super) fn successor(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

/// The number of sorted heads at or below `wanted`.
///
/// The heads of a section are seldom in the processor's cache, and a binary search would wait for one cache line after another. So this
/// counts one head of each line, with loads that do not depend on each other, and then the heads of one line.
#[inline]
fn count_up_to(heads: &[u64], wanted: u64) -> usize {
    if heads.len() > 128 {
        return heads.partition_point(|head| *head <= wanted);
    }
    let lines = heads.as_chunks::<8>().0.iter();
    let start = 8 * lines.filter(|line| line[7] <= wanted).count();
    // A window of fixed length needs no loop. The heads that it has before `start` are all counted.
    let start = start.min(heads.len().saturating_sub(8));
    let count = |heads: &[u64]| heads.iter().filter(|head| **head <= wanted).count();
    match heads[start..].first_chunk::<8>() {
        Some(line) => start + count(line),
        None => count(heads),
    }
}

/// Sorted keys that divide the key space into intervals. They are stored without their common prefix.
#[derive(Default)]
pub(super) struct Fences {
    prefix: Box<[u8]>,
    heads: Box<[u64]>,
    /// Where each key starts in `rests`, and where the last one ends.
    starts: Box<[u32]>,
    rests: Box<[u8]>,
}

impl Fences {
    pub(super) fn new(keys: &[&[u8]]) -> Self {
        let Some(first) = keys.first() else {
            return Self::default();
        };
        let prefix = keys
            .iter()
            .fold(*first, |all, key| &all[..common(all, key)]);
        let mut rests = Vec::with_capacity(keys.iter().map(|key| key.len() - prefix.len()).sum());
        let mut starts = Vec::with_capacity(keys.len() + 1);
        starts.push(0);
        for key in keys {
            rests.extend_from_slice(&key[prefix.len()..]);
            starts.push(u32::try_from(rests.len()).expect("a block is shorter than 4 GiB"));
        }
        Self {
            prefix: prefix.into(),
            heads: keys.iter().map(|key| head(&key[prefix.len()..])).collect(),
            starts: starts.into(),
            rests: rests.into(),
        }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.prefix.len() + 12 * self.heads.len() + self.rests.len()
    }

    /// The fence between the intervals `at` and `at + 1`.
    pub(super) fn get(&self, at: usize) -> Option<Bytes> {
        (at < self.heads.len()).then(|| [&self.prefix[..], self.rests(at, at + 1)].concat().into())
    }

    /// The rests of the keys from `first` up to, but not including, `end`.
    #[inline]
    fn rests(&self, first: usize, end: usize) -> &[u8] {
        &self.rests[self.starts[first] as usize..self.starts[end] as usize]
    }

    /// The interval of a key: the number of fences at or below it.
    #[inline]
    pub(super) fn interval(&self, key: &[u8]) -> usize {
        let rest = match strip(key, &self.prefix) {
            Ok(rest) => rest,
            Err(Ordering::Less) => return 0,
            Err(_) => return self.heads.len(),
        };
        let wanted = head(rest);
        let mut high = count_up_to(&self.heads, wanted);
        if high == 0 || self.heads[high - 1] != wanted {
            return high;
        }
        let mut low = wanted
            .checked_sub(1)
            .map_or(0, |below| count_up_to(&self.heads, below));
        let ties = self.rests(low, high);
        if ties.len() <= PREFETCHED_BYTES_MAX {
            prefetch(ties);
        }
        while low < high {
            let middle = low.midpoint(high);
            let fence = self.rests(middle, middle + 1);
            if compare(fence, rest).is_le() {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn key() -> impl Strategy<Value = Vec<u8>> {
        let tail = prop::collection::vec(prop::sample::select(vec![0, 1, 255]), 0..12);
        (0..3_usize, tail).prop_map(|(words, tail)| [vec![1; 7 * words], tail].concat())
    }

    proptest! {
        #[test]
        fn fences_and_comparisons_agree_with_the_order_of_slices(
            fences in prop::collection::btree_set(key(), 0..40),
            key in key(),
        ) {
            let fences: Vec<&[u8]> = fences.iter().map(Vec::as_slice).collect();
            let below = fences.iter().filter(|fence| **fence <= &key[..]).count();
            prop_assert_eq!(Fences::new(&fences).interval(&key), below);
            for fence in fences {
                prop_assert_eq!(compare(fence, &key), fence.cmp(&key));
                let same = fence.iter().zip(&key).take_while(|(a, b)| a == b);
                prop_assert_eq!(common(fence, &key), same.count());
            }
        }
    }
}
