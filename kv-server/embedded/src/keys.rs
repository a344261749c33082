//! Ranges of keys, as Rust writes them.

use std::ops::{Bound, Range, RangeFrom, RangeFull, RangeInclusive, RangeTo, RangeToInclusive};

use bytes::Bytes;
use flotilla_keyspace::txn::Span;

/// The keys from one on, up to another one that is no part of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Keys {
    pub(crate) from: Bytes,
    /// None for all that follow.
    pub(crate) to: Option<Bytes>,
    /// The range includes the keys of maps. Otherwise calls skip them.
    pub(crate) reaches_maps: bool,
}

/// An argument for several keys: `..`, `"a".."b"`, `"a"..="b"`, `"a"..`, and [`prefix`].
///
/// Keys are bytes, and in their order: `"10"` comes before `"9"`. These ranges leave out maps; a [`Map`](crate::Map) selects its own rows.
pub trait KeyRange {
    /// The keys.
    fn keys(self) -> Keys;

    /// For a map, its types and its layout.
    #[doc(hidden)]
    fn declared(&self) -> Option<(String, String)> {
        None
    }
}

/// All keys that begin with these bytes.
///
/// ```
/// # let dir = tempfile::tempdir().unwrap();
/// let db = flotilla::Db::open(dir.path())?;
/// db.put("todo/1", "sail")?;
/// db.put("done/1", "build a boat")?;
/// assert_eq!(db.count(flotilla::prefix("todo/"))?, 1);
/// # Ok::<(), flotilla::Error>(())
/// ```
#[must_use]
pub fn prefix(bytes: impl AsRef<[u8]>) -> Keys {
    let from = Bytes::copy_from_slice(bytes.as_ref());
    let kept = from.iter().rposition(|byte| *byte != u8::MAX);
    let to = kept.map(|last| {
        let mut to = from[..=last].to_vec();
        to[last] += 1;
        to.into()
    });
    Keys::new(from, to)
}

/// The first key behind this one.
pub(crate) fn after(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

fn between<K: AsRef<[u8]>>(from: Bound<K>, to: Bound<K>) -> Keys {
    let from = match from {
        Bound::Included(key) => Bytes::copy_from_slice(key.as_ref()),
        Bound::Excluded(key) => after(key.as_ref()),
        Bound::Unbounded => Bytes::new(),
    };
    let to = match to {
        Bound::Included(key) => Some(after(key.as_ref())),
        Bound::Excluded(key) => Some(Bytes::copy_from_slice(key.as_ref())),
        Bound::Unbounded => None,
    };
    Keys::new(from, to)
}

impl Keys {
    pub(crate) fn new(from: Bytes, to: Option<Bytes>) -> Self {
        Self {
            from,
            to,
            reaches_maps: false,
        }
    }

    pub(crate) fn one(key: &[u8]) -> Self {
        (key..=key).keys()
    }

    /// The same range with the keys of maps.
    pub(crate) fn with_maps(self) -> Self {
        self.with_maps_if(true)
    }

    pub(crate) fn with_maps_if(mut self, is_raw: bool) -> Self {
        self.reaches_maps |= is_raw;
        self
    }

    /// True when no key can be among them. Before a zero byte there is none, since keys are not empty.
    pub(crate) fn is_empty(&self) -> bool {
        let to = self.to.as_deref();
        to.is_some_and(|to| to <= self.from.as_ref() || to == [0])
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        key >= self.from.as_ref() && self.to.as_ref().is_none_or(|to| key < to.as_ref())
    }

    pub(crate) fn into_span(self) -> Span {
        let Self { from, to, .. } = self;
        Span {
            from,
            to,
            number: 0,
        }
    }

    /// As etcd's requests have them: no key is empty, and a zero byte stands for the end of all.
    pub(crate) fn on_wire(&self) -> (Bytes, Bytes) {
        const ZERO: &[u8] = &[0];
        let from = match self.from.is_empty() {
            true => Bytes::from_static(ZERO),
            false => self.from.clone(),
        };
        let to = self.to.clone();
        (from, to.unwrap_or(Bytes::from_static(ZERO)))
    }
}

impl KeyRange for Keys {
    fn keys(self) -> Keys {
        self
    }
}

impl KeyRange for RangeFull {
    fn keys(self) -> Keys {
        between::<&[u8]>(Bound::Unbounded, Bound::Unbounded)
    }
}

impl<K: AsRef<[u8]>> KeyRange for Range<K> {
    fn keys(self) -> Keys {
        between(Bound::Included(self.start), Bound::Excluded(self.end))
    }
}

impl<K: AsRef<[u8]>> KeyRange for RangeInclusive<K> {
    fn keys(self) -> Keys {
        let (from, to) = self.into_inner();
        between(Bound::Included(from), Bound::Included(to))
    }
}

impl<K: AsRef<[u8]>> KeyRange for RangeFrom<K> {
    fn keys(self) -> Keys {
        between(Bound::Included(self.start), Bound::Unbounded)
    }
}

impl<K: AsRef<[u8]>> KeyRange for RangeTo<K> {
    fn keys(self) -> Keys {
        between(Bound::Unbounded, Bound::Excluded(self.end))
    }
}

impl<K: AsRef<[u8]>> KeyRange for RangeToInclusive<K> {
    fn keys(self) -> Keys {
        between(Bound::Unbounded, Bound::Included(self.end))
    }
}

impl<K: AsRef<[u8]>> KeyRange for (Bound<K>, Bound<K>) {
    fn keys(self) -> Keys {
        between(self.0, self.1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_hold_what_they_say() {
        let all = ["", "a", "a\0", "a\u{1}", "b", "b\0", "c"];
        let held = |keys: Keys| {
            let held = all.iter().filter(|key| keys.contains(key.as_bytes()));
            held.copied().collect::<Vec<_>>()
        };
        assert_eq!(held((..).keys()), all);
        assert_eq!(held(("a".."b").keys()), ["a", "a\0", "a\u{1}"]);
        assert_eq!(held(("a"..="b").keys()), ["a", "a\0", "a\u{1}", "b"]);
        assert_eq!(held(("b\0"..).keys()), ["b\0", "c"]);
        assert_eq!(held((.."a").keys()), [""]);
        assert_eq!(held((..="a").keys()), ["", "a"]);
        assert_eq!(held(prefix("b")), ["b", "b\0"]);
        assert_eq!(
            held((Bound::Excluded("b"), Bound::Unbounded).keys()),
            ["b\0", "c"]
        );
        assert!(("b".."a").keys().is_empty() && ("a".."a").keys().is_empty());
        assert!((..="").keys().is_empty() && (.."\0").keys().is_empty());
        assert!(!prefix("").is_empty() && !("\0"..="\0").keys().is_empty());
    }

    #[test]
    fn prefix_of_the_highest_bytes_goes_on_to_the_end() {
        assert_eq!(prefix([1, 255]).to.as_deref(), Some(&[2][..]));
        assert_eq!(prefix([255, 255]).to, None);
        assert!(prefix([255]).contains(&[255, 255, 255]));
    }
}
