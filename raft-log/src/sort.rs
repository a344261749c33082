//! A sort that compiles once. Internal to Flotilla's crates.
//!
//! Each call of the standard library's sorts emits 5 to 10 kB of code. This one allocates and compares through a trait object instead, so
//! use it only where speed does not matter.

use std::cmp::Ordering;

/// Stable sorts with the results of `sort`, `sort_by` and `sort_by_key`.
pub trait ColdSort<T> {
    /// As [`slice::sort_by`].
    fn cold_sort_by(&mut self, compare: impl Fn(&T, &T) -> Ordering);

    /// As [`slice::sort_by_key`].
    fn cold_sort_by_key<K: Ord>(&mut self, key: impl Fn(&T) -> K) {
        self.cold_sort_by(|a, b| key(a).cmp(&key(b)));
    }

    /// As [`slice::sort`].
    fn cold_sort(&mut self)
    where
        T: Ord,
    {
        self.cold_sort_by(T::cmp);
    }
}

impl<T> ColdSort<T> for [T] {
    fn cold_sort_by(&mut self, compare: impl Fn(&T, &T) -> Ordering) {
        for (a, b) in swaps(self.len(), &|a, b| compare(&self[a], &self[b])) {
            self.swap(a, b);
        }
    }
}

/// The swaps that sort `len` elements, which `compare` knows by their positions.
#[inline(never)]
fn swaps(len: usize, compare: &dyn Fn(usize, usize) -> Ordering) -> Vec<(usize, usize)> {
    let mut sources = Vec::from_iter(0..len);
    sources.sort_by(|a, b| compare(*a, *b));
    let mut swaps = Vec::new();
    // Follows each cycle of the permutation once. A position that is its own source is finished.
    for start in 0..len {
        let mut at = start;
        loop {
            let source = std::mem::replace(&mut sources[at], at);
            if source == start {
                break;
            }
            swaps.push((at, source));
            at = source;
        }
    }
    swaps
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn order_is_that_of_the_stable_sort(keys in prop::collection::vec(0..8u8, 0..60)) {
            let mut found = Vec::from_iter(keys.into_iter().enumerate());
            let mut expected = found.clone();
            found.cold_sort_by_key(|(_, key)| *key);
            expected.sort_by_key(|(_, key)| *key);
            prop_assert_eq!(found, expected);
        }
    }
}
