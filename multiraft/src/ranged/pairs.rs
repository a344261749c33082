//! The keys and values of an answer.

use std::fmt;

use bytes::Bytes;

use super::evaluate::ANSWER_BYTES;

/// Pairs of so many bytes mostly become a whole page, which gets its room at once.
const LONG_BYTES: usize = 64 << 10;

/// Keys with their values, side by side in one piece of memory. An answer holds no blocks of the engine that way, and goes from thread to
/// thread without a counted reference for each key.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Pairs {
    bytes: Vec<u8>,
    /// Of each key, and of its value.
    lengths: Vec<(usize, usize)>,
}

impl Pairs {
    /// Adds one behind the others.
    pub fn push(&mut self, key: &[u8], value: &[u8]) {
        let more = key.len() + value.len();
        if self.bytes.len() + more > self.bytes.capacity() {
            let is_long = (LONG_BYTES..ANSWER_BYTES).contains(&self.bytes.len());
            self.bytes
                .reserve(more + usize::from(is_long) * ANSWER_BYTES);
        }
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(value);
        self.lengths.push((key.len(), value.len()));
    }

    /// Adds all of others.
    pub fn append(&mut self, others: Self) {
        if self.is_empty() {
            *self = others;
        } else {
            self.bytes.extend(others.bytes);
            self.lengths.extend(others.lengths);
        }
    }

    /// How many there are.
    #[must_use]
    pub fn len(&self) -> usize {
        self.lengths.len()
    }

    /// Whether there is none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.lengths.is_empty()
    }

    /// Bytes of all keys and values.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Each key with its value.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let mut rest = &self.bytes[..];
        self.lengths.iter().map(move |(key, value)| {
            let pair;
            (pair, rest) = rest.split_at(key + value);
            pair.split_at(*key)
        })
    }

    /// Each key with its value, as slices of one shared buffer.
    pub fn into_shared(self) -> impl Iterator<Item = (Bytes, Bytes)> {
        let mut rest = Bytes::from(self.bytes);
        let lengths = self.lengths.into_iter();
        lengths.map(move |(key, value)| (rest.split_to(key), rest.split_to(value)))
    }

    /// The first of them.
    #[must_use]
    pub fn first(&self) -> Option<(&[u8], &[u8])> {
        self.iter().next()
    }
}

impl<K: AsRef<[u8]>, V: AsRef<[u8]>> FromIterator<(K, V)> for Pairs {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(all: I) -> Self {
        let mut pairs = Self::default();
        for (key, value) in all {
            pairs.push(key.as_ref(), value.as_ref());
        }
        pairs
    }
}

impl fmt::Debug for Pairs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = |bytes: &[u8]| bytes.escape_ascii().to_string();
        let all = self.iter().map(|(key, value)| (text(key), text(value)));
        f.debug_map().entries(all).finish()
    }
}
