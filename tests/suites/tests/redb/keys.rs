//! The types of keys. redb compares them in its own way, so it also checks the order of their encodings.

use std::fmt::Debug;

use fastrand::Rng;
use flotilla::{Bytes, Iter, Ordered, Rows};

/// A key as redb takes and returns it.
pub type Theirs<'a, K> = <<K as Key>::Redb as redb::Value>::SelfType<'a>;

pub trait Key: Ordered<Item = Self> + Clone + Debug + Ord + 'static {
    type Redb: redb::Key + 'static;

    /// Most keys are from a small set, so that calls meet each other's rows.
    fn draw(rng: &mut Rng) -> Self;
    fn to_redb(&self) -> Theirs<'_, Self>;
    fn from_redb(key: Theirs<'_, Self>) -> Self;

    fn has_prefix(&self, start: &Self) -> bool {
        self == start
    }

    /// The rows that have the first part of this tuple.
    fn under(&self, _: &Rows<'_, Self>) -> Option<Iter<Self, Bytes>> {
        None
    }

    fn is_under(&self, _: &Self) -> bool {
        false
    }
}

macro_rules! integers {
    ($($type:ident),*) => {$(
        impl Key for $type {
            type Redb = Self;

            fn draw(rng: &mut Rng) -> Self {
                let base = [0, 0, 0, 256, Self::MAX, rng.$type(..)][rng.usize(..6)];
                base.wrapping_add(rng.$type(0..12)).wrapping_sub(6)
            }

            fn to_redb(&self) -> Self {
                *self
            }

            fn from_redb(key: Self) -> Self {
                key
            }
        }
    )*};
}

integers!(u64, i32);

fn word<T: Copy, W: FromIterator<T>>(rng: &mut Rng, letters: &[T]) -> W {
    let len_max = [1, 2, 2, 3, 12][rng.usize(..5)];
    let len = rng.usize(..=len_max);
    (0..len).map(|_| *rng.choice(letters).unwrap()).collect()
}

impl Key for String {
    type Redb = &'static str;

    fn draw(rng: &mut Rng) -> Self {
        word(rng, &['\0', '\u{1}', '/', 'a', 'é', char::MAX])
    }

    fn to_redb(&self) -> &str {
        self
    }

    fn from_redb(key: &str) -> Self {
        key.to_owned()
    }

    fn has_prefix(&self, start: &Self) -> bool {
        self.starts_with(start)
    }
}

impl Key for Vec<u8> {
    type Redb = &'static [u8];

    fn draw(rng: &mut Rng) -> Self {
        word(rng, &[0, 1, b'/', 0xfe, 0xff])
    }

    fn to_redb(&self) -> &[u8] {
        self
    }

    fn from_redb(key: &[u8]) -> Self {
        key.to_vec()
    }

    fn has_prefix(&self, start: &Self) -> bool {
        self.starts_with(start)
    }
}

impl<K: Key> Key for Option<K> {
    type Redb = Option<K::Redb>;

    fn draw(rng: &mut Rng) -> Self {
        (rng.u8(..8) > 0).then(|| K::draw(rng))
    }

    fn to_redb(&self) -> Theirs<'_, Self> {
        self.as_ref().map(K::to_redb)
    }

    fn from_redb(key: Theirs<'_, Self>) -> Self {
        key.map(K::from_redb)
    }

    fn has_prefix(&self, start: &Self) -> bool {
        match (self, start) {
            (Some(key), Some(start)) => key.has_prefix(start),
            _ => self == start,
        }
    }
}

impl<A: Key, B: Key> Key for (A, B) {
    type Redb = (A::Redb, B::Redb);

    fn draw(rng: &mut Rng) -> Self {
        (A::draw(rng), B::draw(rng))
    }

    fn to_redb(&self) -> Theirs<'_, Self> {
        (self.0.to_redb(), self.1.to_redb())
    }

    fn from_redb(key: Theirs<'_, Self>) -> Self {
        (A::from_redb(key.0), B::from_redb(key.1))
    }

    fn has_prefix(&self, start: &Self) -> bool {
        self.0 == start.0 && self.1.has_prefix(&start.1)
    }

    fn under(&self, rows: &Rows<'_, Self>) -> Option<Iter<Self, Bytes>> {
        Some(rows.under(&self.0))
    }

    fn is_under(&self, other: &Self) -> bool {
        self.0 == other.0
    }
}
