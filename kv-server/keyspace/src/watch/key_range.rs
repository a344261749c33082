//! The keys that a watcher asks for.

use bytes::Bytes;

/// Why a watcher is not created, in etcd's words.
pub type Refused = String;

/// Where a range of keys ends.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum End {
    /// Before this key.
    Before(Bytes),
    /// Nowhere.
    Open,
}

impl End {
    /// True when a key lies before the end.
    #[must_use]
    pub(crate) fn is_after(&self, key: &[u8]) -> bool {
        match self {
            Self::Before(end) => key < end.as_ref(),
            Self::Open => true,
        }
    }
}

/// A key, or keys in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyRange {
    /// One key.
    Point(Bytes),
    /// All keys from the first one on.
    Range(Bytes, End),
}

impl KeyRange {
    /// As etcd reads it: no key means the smallest one, no end the key alone, a zero byte no end.
    ///
    /// # Errors
    /// The range is empty; in etcd's words.
    pub fn of(key: Bytes, end: Bytes) -> Result<Self, Refused> {
        let key = if key.is_empty() {
            Bytes::from_static(&[0])
        } else {
            key
        };
        match end.as_ref() {
            [] => Ok(Self::Point(key)),
            [0] => Ok(Self::Range(key, End::Open)),
            _ if key >= end => Err("mvcc: watcher range is empty".to_owned()),
            _ => Ok(Self::Range(key, End::Before(end))),
        }
    }

    /// As a request would name it.
    #[must_use]
    pub fn named(&self) -> (&[u8], &[u8]) {
        match self {
            Self::Point(point) => (point, b""),
            Self::Range(start, End::Before(end)) => (start, end),
            Self::Range(start, End::Open) => (start, b"\0"),
        }
    }

    /// True for a key that is meant.
    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        match self {
            Self::Point(point) => point == key,
            Self::Range(start, end) => start.as_ref() <= key && end.is_after(key),
        }
    }
}
