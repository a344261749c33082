//! Iterators over the rows of a map, and the ranges that select them.

use std::fmt;
use std::marker::PhantomData;
use std::ops::{Bound, Range, RangeFrom, RangeFull, RangeInclusive, RangeTo, RangeToInclusive};
use std::sync::Arc;

use bytes::{Buf, Bytes};

use super::codec::{Codec, Encode};
use super::raw::{Raw, Walker};
use crate::handle::Handle;
use crate::keys::{Keys, after};
use crate::{Entry, Error, Result};

type Bounds = (Bound<Vec<u8>>, Bound<Vec<u8>>);

/// A range of a map's keys: `..`, `1..5`, `"a"..="b"`, `("Anna", 0)..` and so on, or a pair of [`Bound`]s.
pub trait MapRange<K> {
    /// The encoded bounds, each after `prefix`.
    #[doc(hidden)]
    fn bounds(self, prefix: &[u8]) -> Result<Bounds>;
}

fn encoded<K>(prefix: &[u8], key: &impl Encode<K>) -> Result<Vec<u8>> {
    let mut out = prefix.to_vec();
    key.encode_into(&mut out).map(|()| out)
}

impl<K, Q: Encode<K>> MapRange<K> for (Bound<Q>, Bound<Q>) {
    fn bounds(self, prefix: &[u8]) -> Result<Bounds> {
        let encode = |bound| match bound {
            Bound::Included(key) => encoded(prefix, &key).map(Bound::Included),
            Bound::Excluded(key) => encoded(prefix, &key).map(Bound::Excluded),
            Bound::Unbounded => Ok(Bound::Unbounded),
        };
        Ok((encode(self.0)?, encode(self.1)?))
    }
}

impl<K> MapRange<K> for RangeFull {
    fn bounds(self, _: &[u8]) -> Result<Bounds> {
        Ok((Bound::Unbounded, Bound::Unbounded))
    }
}

macro_rules! ranges {
    ($($type:ident: |$range:ident| $bounds:expr;)*) => {$(
        impl<K, Q: Encode<K>> MapRange<K> for $type<Q> {
            fn bounds(self, prefix: &[u8]) -> Result<Bounds> {
                use Bound::*;
                let $range = self;
                <(Bound<Q>, Bound<Q>) as MapRange<K>>::bounds($bounds, prefix)
            }
        }
    )*};
}

ranges! {
    Range: |range| (Included(range.start), Excluded(range.end));
    RangeFrom: |range| (Included(range.start), Unbounded);
    RangeTo: |range| (Unbounded, Excluded(range.end));
    RangeToInclusive: |range| (Unbounded, Included(range.end));
    RangeInclusive: |range| {
        let (start, end) = range.into_inner();
        (Included(start), Included(end))
    };
}

/// The stored keys of a range of rows.
pub(super) fn keys_of<K>(raw: &Raw<'_>, range: impl MapRange<K>) -> Result<Keys> {
    Ok(within(&raw.rows, range.bounds(&raw.rows.from)?))
}

fn within(rows: &Keys, (from, to): Bounds) -> Keys {
    Keys {
        from: match from {
            Bound::Included(key) => key.into(),
            Bound::Excluded(key) => after(&key),
            Bound::Unbounded => rows.from.clone(),
        },
        to: match to {
            Bound::Included(key) => Some(after(&key)),
            Bound::Excluded(key) => Some(key.into()),
            Bound::Unbounded => rows.to.clone(),
        },
        reaches_maps: true,
    }
}

/// Decodes a stored key or value, and names the map in an error.
#[inline(always)]
pub(super) fn decode<C: Codec>(map: &Handle, bytes: Bytes) -> Result<C::Item> {
    C::decode(bytes).map_err(|error| in_map(map, "has a row that cannot be decoded", error))
}

#[cold]
pub(super) fn in_map(map: &Handle, what: &str, error: Error) -> Error {
    let text = map
        .error(error.kind(), format!("{what}: {error}"))
        .to_string();
    error.saying(&text)
}

#[inline(always)]
pub(super) fn decode_row<K: Codec, V: Codec>(
    map: &Handle,
    prefix_len: usize,
    mut entry: Entry,
) -> Result<(K::Item, V::Item)> {
    entry.key.advance(prefix_len);
    Ok((decode::<K>(map, entry.key)?, decode::<V>(map, entry.value)?))
}

/// The rows of a map in the order of their keys, or backwards with [`Iterator::rev`].
///
/// It shows the map as it was when it was made, and borrows nothing, so the program may write meanwhile. A row that cannot be decoded is an
/// error, after which it continues.
#[must_use = "an iterator reads nothing until it is consumed"]
pub struct Iter<K, V> {
    walker: Walker,
    map: Arc<Handle>,
    prefix: Bytes,
    range: Keys,
    wants_values: bool,
    types: PhantomData<fn() -> (K, V)>,
}

impl<K, V> fmt::Debug for Iter<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Iter")
            .field("range", &self.range)
            .finish_non_exhaustive()
    }
}

impl<K: Codec, V: Codec> Iter<K, V> {
    pub(super) fn new(raw: &Raw<'_>, keys: Result<Keys>) -> Self {
        let range = keys.as_ref().unwrap_or(&raw.rows).clone();
        let walker = keys.and_then(|keys| raw.walk(&keys));
        Self {
            walker: walker.unwrap_or_else(|error| Walker::Over(Some(error))),
            map: Arc::clone(&raw.handle),
            prefix: raw.rows.from.clone(),
            range,
            wants_values: true,
            types: PhantomData,
        }
    }

    /// Starts again with the rows of its range whose keys are at or after `key`.
    ///
    /// ```
    /// let squares = flotilla::Db::in_memory()?.map(flotilla::Map::<u32, u32>::new("squares"))?;
    /// (1..9).try_for_each(|n| squares.put(n, n * n))?;
    /// let mut rows = squares.iter();
    /// rows.seek(5);
    /// assert_eq!(rows.next().transpose()?, Some((5, 25)));
    /// rows.seek_back(3);
    /// assert_eq!(rows.next_back().transpose()?, Some((3, 9)));
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    pub fn seek(&mut self, key: impl Encode<K>) {
        self.restart(encoded(&self.prefix, &key), false);
    }

    /// Starts again with the rows of its range whose keys are at or before `key`. [`Iter::seek`] has an example.
    pub fn seek_back(&mut self, key: impl Encode<K>) {
        self.restart(encoded(&self.prefix, &key), true);
    }

    fn restart(&mut self, key: Result<Vec<u8>>, is_back: bool) {
        let mut keys = self.range.clone();
        match key {
            Err(error) => self.walker = Walker::Over(Some(error)),
            Ok(key) if is_back => keys.to = keys.to.min(Some(after(&key))),
            Ok(key) => keys.from = keys.from.max(key.into()),
        }
        self.walker.restart(keys, self.wants_values);
    }

    /// Only the keys. It does not read long values, and keeps none in memory.
    ///
    /// ```
    /// let photos = flotilla::Db::in_memory()?.map(flotilla::Map::<String>::new("photos"))?;
    /// photos.put("harbour", vec![0; 100_000])?;
    /// assert_eq!(photos.iter().keys().collect::<Result<Vec<_>, _>>()?, ["harbour"]);
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    pub fn keys(mut self) -> KeyIter<K> {
        self.walker.skip_values();
        KeyIter(Iter {
            walker: self.walker,
            map: self.map,
            prefix: self.prefix,
            range: self.range,
            wants_values: false,
            types: PhantomData,
        })
    }

    /// Lends the encoded key and value of the next row until the following call, without decoding them. It may be mixed with
    /// [`Iterator::next`].
    ///
    /// ```
    /// let notes = flotilla::Db::in_memory()?.map(flotilla::Map::<String, String>::new("notes"))?;
    /// notes.put("Anna", "sails")?;
    /// assert_eq!(notes.iter().next_bytes()?, Some((&b"Anna"[..], &b"sails"[..])));
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    #[doc(alias = "cursor")]
    #[inline]
    pub fn next_bytes(&mut self) -> Result<Option<(&[u8], &[u8])>> {
        Ok((self.walker.lend(false)?).map(|(key, value)| (&key[self.prefix.len()..], value)))
    }

    /// The same from the other end.
    #[inline]
    pub fn next_back_bytes(&mut self) -> Result<Option<(&[u8], &[u8])>> {
        Ok((self.walker.lend(true)?).map(|(key, value)| (&key[self.prefix.len()..], value)))
    }

    #[inline(always)]
    fn step(&mut self, is_back: bool) -> Option<Result<(K::Item, V::Item)>> {
        let entry = self.walker.step(is_back)?;
        Some(entry.and_then(|entry| decode_row::<K, V>(&self.map, self.prefix.len(), entry)))
    }
}

impl<K: Codec, V: Codec> Iterator for Iter<K, V> {
    type Item = Result<(K::Item, V::Item)>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        self.step(false)
    }
}

impl<K: Codec, V: Codec> DoubleEndedIterator for Iter<K, V> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        self.step(true)
    }
}

/// The keys of a map's rows: see [`Iter::keys`].
#[must_use = "an iterator reads nothing until it is consumed"]
pub struct KeyIter<K>(Iter<K, Bytes>);

impl<K> fmt::Debug for KeyIter<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key{:?}", self.0)
    }
}

impl<K: Codec> KeyIter<K> {
    /// As [`Iter::seek`].
    pub fn seek(&mut self, key: impl Encode<K>) {
        self.0.seek(key);
    }

    /// As [`Iter::seek_back`].
    pub fn seek_back(&mut self, key: impl Encode<K>) {
        self.0.seek_back(key);
    }
}

impl<K: Codec> Iterator for KeyIter<K> {
    type Item = Result<K::Item>;

    fn next(&mut self) -> Option<Self::Item> {
        Some(self.0.next()?.map(|(key, _)| key))
    }
}

impl<K: Codec> DoubleEndedIterator for KeyIter<K> {
    fn next_back(&mut self) -> Option<Self::Item> {
        Some(self.0.next_back()?.map(|(key, _)| key))
    }
}
