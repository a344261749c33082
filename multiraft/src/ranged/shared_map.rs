//! An ordered map whose copies share their entries, for tables with a row per range.
//!
//! The entries are in sorted chunks. A copy costs one reference count per chunk, and a change copies one chunk. Unlike in a persistent
//! tree, searches and iterators do not allocate, which matters because every request looks up its range.
#![allow(
    missing_docs,
    reason = "an internal interface, whose plain items need no comment"
)]

use std::borrow::Borrow;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

const CHUNK_MAX: usize = if cfg!(test) { 4 } else { 256 };

/// Its methods are those of `BTreeMap`. No chunk is empty.
#[derive(Clone, Debug)]
pub struct SharedMap<K, V> {
    chunks: Vec<Arc<Vec<(K, V)>>>,
    len: usize,
}

impl<K, V> Default for SharedMap<K, V> {
    fn default() -> Self {
        Self {
            chunks: Vec::new(),
            len: 0,
        }
    }
}

impl<K: Ord + Clone, V: Clone + PartialEq> PartialEq for SharedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl<K: Ord + Clone, V: Clone + Eq> Eq for SharedMap<K, V> {}

impl<K: Ord + Clone, V: Clone> SharedMap<K, V> {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The chunk and the offset after the last key that `is_before`.
    fn position(&self, is_before: impl Fn(&K) -> bool) -> (usize, usize) {
        let Some((_, later)) = self.chunks.split_first() else {
            return (0, 0);
        };
        let chunk = later.partition_point(|chunk| is_before(&chunk[0].0));
        (
            chunk,
            self.chunks[chunk].partition_point(|(key, _)| is_before(key)),
        )
    }

    /// The last entry at or below a key.
    pub fn floor<Q: Ord + ?Sized>(&self, key: &Q) -> Option<(&K, &V)>
    where
        K: Borrow<Q>,
    {
        let (chunk, after) = self.position(|other| other.borrow() <= key);
        let (key, value) = &self.chunks.get(chunk)?[after.checked_sub(1)?];
        Some((key, value))
    }

    pub fn get_key_value(&self, key: &K) -> Option<(&K, &V)> {
        self.floor(key).filter(|(found, _)| *found == key)
    }

    pub fn get(&self, key: &K) -> Option<&V> {
        Some(self.get_key_value(key)?.1)
    }

    pub fn contains_key(&self, key: &K) -> bool {
        self.get(key).is_some()
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&K, &V)> + Clone {
        let entries = self.chunks.iter().flat_map(|chunk| chunk.iter());
        entries.map(|(key, value)| (key, value))
    }

    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &K> + Clone {
        self.iter().map(|(key, _)| key)
    }

    pub fn values(&self) -> impl DoubleEndedIterator<Item = &V> + Clone {
        self.iter().map(|(_, value)| value)
    }

    pub fn range<Q: Ord + ?Sized, R: RangeBounds<Q>>(
        &self,
        bounds: R,
    ) -> impl DoubleEndedIterator<Item = (&K, &V)>
    where
        K: Borrow<Q>,
    {
        let (first, from) = self.position(|key| match bounds.start_bound() {
            Bound::Included(start) => key.borrow() < start,
            Bound::Excluded(start) => key.borrow() <= start,
            Bound::Unbounded => false,
        });
        let (last, to) = self.position(|key| match bounds.end_bound() {
            Bound::Included(end) => key.borrow() <= end,
            Bound::Excluded(end) => key.borrow() < end,
            Bound::Unbounded => true,
        });
        let entries = (first..self.chunks.len().min(last + 1)).flat_map(move |at| {
            let chunk = &self.chunks[at];
            let from = if at == first { from } else { 0 };
            let to = if at == last { to } else { chunk.len() };
            &chunk[from..to.max(from)]
        });
        entries.map(|(key, value)| (key, value))
    }

    pub fn insert(&mut self, key: K, value: V) {
        let (at, after) = self.position(|other| *other <= key);
        if self.chunks.is_empty() {
            self.chunks.push(Arc::default());
        }
        let chunk = Arc::make_mut(&mut self.chunks[at]);
        if let Some(known) = chunk[..after].last_mut().filter(|known| known.0 == key) {
            known.1 = value;
            return;
        }
        chunk.insert(after, (key, value));
        self.len += 1;
        if chunk.len() == CHUNK_MAX {
            let half = chunk.split_off(CHUNK_MAX / 2);
            self.chunks.insert(at + 1, Arc::new(half));
        }
    }

    pub fn remove(&mut self, key: &K) -> Option<V> {
        self.get(key)?;
        let (at, after) = self.position(|other| other <= key);
        let (_, value) = Arc::make_mut(&mut self.chunks[at]).remove(after - 1);
        self.len -= 1;
        if self.chunks[at].is_empty() {
            self.chunks.remove(at);
        }
        Some(value)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use raft_log::vfs::sim::Rng;

    use super::*;

    #[test]
    fn random_changes_match_a_btree_and_leave_copies_unchanged() {
        let (mut rng, mut map, mut model) = (Rng::new(1), SharedMap::default(), BTreeMap::new());
        for step in 0..3_000 {
            let (copy, before, key) = (map.clone(), model.clone(), rng.below(40));
            if rng.chance(step / 300 % 3, 3) {
                map.insert(key, step);
                model.insert(key, step);
            } else {
                assert_eq!(map.remove(&key), model.remove(&key));
            }
            assert!(copy.iter().eq(&before) && map.iter().eq(&model) && map.len() == model.len());
            let from = rng.below(40);
            let to = from + rng.below(20);
            assert_eq!(map.floor(&to), model.range(..=to).next_back());
            assert!(map.range(from..to).eq(model.range(from..to)));
            assert!(map.range(..=to).rev().eq(model.range(..=to).rev()));
            let after = (Bound::Excluded(from), Bound::Unbounded);
            assert!(map.range(after).eq(model.range(after)));
        }
    }
}
