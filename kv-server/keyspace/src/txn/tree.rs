//! A copy-on-write B+ tree. A clone costs nothing, which makes savepoints and iterators cheap.
//!
//! A removal drops empty nodes and does not rebalance. The height still grows only with the logarithm of the insertions.

use std::sync::Arc;

use bytes::Bytes;

const FAN_OUT: usize = if cfg!(test) { 4 } else { 48 };

/// An item that contains its key.
pub(super) trait Keyed: Clone {
    fn key(&self) -> &[u8];
}

/// Each child but the first has a lower bound of its keys.
type Child<T> = (Bytes, Arc<Node<T>>);

#[derive(Clone, Debug)]
enum Node<T> {
    Leaf(Vec<T>),
    Inner(Vec<Child<T>>),
}

/// No node is empty.
#[derive(Clone, Debug)]
pub(super) struct Tree<T>(Option<Arc<Node<T>>>);

impl<T> Default for Tree<T> {
    fn default() -> Self {
        Self(None)
    }
}

/// The number of items that precede a position. It needs one comparison for ascending keys.
#[inline]
fn count<T>(items: &[T], precedes: impl Fn(&T) -> bool) -> usize {
    match items.last() {
        Some(last) if precedes(last) => items.len(),
        _ => items.partition_point(precedes),
    }
}

fn child_of<T>(children: &[Child<T>], precedes: impl Fn(&[u8]) -> bool) -> usize {
    count(&children[1..], |(bound, _)| precedes(bound))
}

/// Inserts an item, and returns the upper part if that fills the node. Ascending keys leave full nodes behind.
fn insert_at<T>(items: &mut Vec<T>, at: usize, item: T) -> Option<Vec<T>> {
    items.insert(at, item);
    (items.len() >= FAN_OUT).then(|| {
        let mut upper = Vec::with_capacity(FAN_OUT);
        upper.extend(items.drain(if at == FAN_OUT - 1 { at } else { FAN_OUT / 2 }..));
        upper
    })
}

impl<T: Keyed> Node<T> {
    /// Returns the replaced item, and a new sibling.
    fn insert(&mut self, item: T) -> (Option<T>, Option<Child<T>>) {
        match self {
            Self::Leaf(items) => {
                let at = count(items, |other| other.key() < item.key());
                if let Some(same) = items.get_mut(at).filter(|same| same.key() == item.key()) {
                    return (Some(std::mem::replace(same, item)), None);
                }
                let upper = insert_at(items, at, item);
                let bound = |upper: &[T]| Bytes::copy_from_slice(upper[0].key());
                (
                    None,
                    upper.map(|upper| (bound(&upper), Arc::new(Self::Leaf(upper)))),
                )
            }
            Self::Inner(children) => {
                let at = child_of(children, |bound| bound <= item.key());
                let (replaced, sibling) = Arc::make_mut(&mut children[at].1).insert(item);
                let upper = sibling.and_then(|sibling| insert_at(children, at + 1, sibling));
                (
                    replaced,
                    upper.map(|upper| (upper[0].0.clone(), Arc::new(Self::Inner(upper)))),
                )
            }
        }
    }

    /// Returns whether the node is empty afterwards.
    fn remove(&mut self, key: &[u8]) -> bool {
        match self {
            Self::Leaf(items) => {
                if let Ok(at) = items.binary_search_by(|item| item.key().cmp(key)) {
                    items.remove(at);
                }
                items.is_empty()
            }
            Self::Inner(children) => {
                let at = child_of(children, |bound| bound <= key);
                if Arc::make_mut(&mut children[at].1).remove(key) {
                    children.remove(at);
                }
                children.is_empty()
            }
        }
    }

    fn seek(&self, precedes: &impl Fn(&[u8]) -> bool, is_back: bool) -> Option<&T> {
        match self {
            Self::Leaf(items) => {
                let at = count(items, |item| precedes(item.key()));
                items.get(at.checked_sub(is_back.into())?)
            }
            Self::Inner(children) => {
                let at = child_of(children, precedes);
                let neighbour = if is_back { at.wrapping_sub(1) } else { at + 1 };
                (children[at].1.seek(precedes, is_back))
                    .or_else(|| children.get(neighbour)?.1.seek(precedes, is_back))
            }
        }
    }

    fn for_each<'a>(&'a self, see: &mut impl FnMut(&'a T)) {
        match self {
            Self::Leaf(items) => items.iter().for_each(see),
            Self::Inner(children) => children.iter().for_each(|(_, child)| child.for_each(see)),
        }
    }
}

impl<T: Keyed> Tree<T> {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Returns the item that it replaces.
    pub(super) fn insert(&mut self, item: T) -> Option<T> {
        let root = self
            .0
            .get_or_insert_with(|| Arc::new(Node::Leaf(Vec::new())));
        let (replaced, sibling) = Arc::make_mut(root).insert(item);
        if let Some(sibling) = sibling {
            *root = Arc::new(Node::Inner(vec![(Bytes::new(), Arc::clone(root)), sibling]));
        }
        replaced
    }

    pub(super) fn remove(&mut self, key: &[u8]) {
        self.0.take_if(|root| Arc::make_mut(root).remove(key));
    }

    /// Finds the position that the keys for which `precedes` holds lie before. Returns the item after it, or with `is_back` before it.
    #[inline]
    pub(super) fn seek(&self, precedes: impl Fn(&[u8]) -> bool, is_back: bool) -> Option<&T> {
        self.0.as_ref()?.seek(&precedes, is_back)
    }

    #[inline]
    pub(super) fn get(&self, key: &[u8]) -> Option<&T> {
        (self.seek(|other| other <= key, true)).filter(|item| item.key() == key)
    }

    /// About the memory of the nodes that a change of this key would copy, because a clone shares them.
    pub(super) fn shared_bytes(&self, key: &[u8]) -> usize {
        let (mut next, mut is_shared, mut bytes) = (self.0.as_ref(), false, 0);
        while let Some(node) = next {
            is_shared |= Arc::strong_count(node) > 1;
            let size;
            (size, next) = match &**node {
                Node::Leaf(items) => (size_of_val(&items[..]), None),
                Node::Inner(children) => {
                    let at = child_of(children, |bound| bound <= key);
                    (size_of_val(&children[..]), Some(&children[at].1))
                }
            };
            // An insertion doubles the capacity of the copy.
            bytes += 2 * size * usize::from(is_shared);
        }
        bytes
    }

    pub(super) fn for_each<'a>(&'a self, mut see: impl FnMut(&'a T)) {
        self.0.iter().for_each(|root| root.for_each(&mut see));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    impl Keyed for ([u8; 1], u32) {
        fn key(&self) -> &[u8] {
            &self.0
        }
    }

    #[test]
    fn tree_and_its_clones_behave_like_ordered_maps() {
        for seed in 0..20 {
            let mut rng = StdRng::seed_from_u64(seed);
            let mut all = vec![(Tree::default(), BTreeMap::new())];
            for step in 0..1_000 {
                let (at, key) = (rng.random_range(0..all.len()), [rng.random_range(0..80)]);
                let (tree, model) = &mut all[at];
                if rng.random_ratio(1 + step / 200 % 2 * 8, 10) {
                    tree.remove(&key);
                    model.remove(&key);
                } else {
                    let replaced = tree.insert((key, step)).map(|item| item.1);
                    assert_eq!(replaced, model.insert(key, step), "seed {seed}");
                }
                let (key, pair) = ([rng.random_range(0..80)], |(k, v): (&_, &_)| (*k, *v));
                let found = [false, true].map(|back| tree.seek(|k| *k < key[..], back).copied());
                let wanted = [model.range(key..).next(), model.range(..key).next_back()];
                assert_eq!(found, wanted.map(|one| one.map(pair)), "seed {seed}");
                assert_eq!(tree.is_empty(), model.is_empty());
                if step % 300 == 299 {
                    all.push(all[at].clone());
                }
            }
        }
    }
}
