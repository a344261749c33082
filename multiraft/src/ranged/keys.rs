//! Keys, and intervals of them.

use bytes::Bytes;

/// The keys from `start` on, up to `end`, which is not one of them. An empty end is none.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Span {
    /// The first key that may be in it.
    pub start: Bytes,
    /// The first one behind it.
    pub end: Bytes,
}

impl Span {
    /// Whether no key can be in it.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        !self.end.is_empty() && self.start >= self.end
    }

    /// Whether a key is in it.
    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        key >= &self.start[..] && (self.end.is_empty() || key < &self.end[..])
    }

    /// Whether it has all keys of another one.
    #[must_use]
    pub fn covers(&self, other: &Self) -> bool {
        let ends_behind = !other.end.is_empty() && other.end <= self.end;
        other.start >= self.start && (self.end.is_empty() || ends_behind)
    }
}

/// What an operation is about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Keys {
    /// One key.
    One(Bytes),
    /// An interval.
    Span(Span),
}

impl Keys {
    /// Whether all of them lie within bounds.
    #[must_use]
    pub(crate) fn are_within(&self, bounds: &Span) -> bool {
        match self {
            Self::One(key) => bounds.contains(key),
            Self::Span(span) => bounds.covers(span),
        }
    }

    /// Whether a key is one of them.
    #[must_use]
    pub fn contain(&self, key: &[u8]) -> bool {
        match self {
            Self::One(one) => one == key,
            Self::Span(span) => span.contains(key),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn span(start: &'static str, end: &'static str) -> Span {
        let (start, end) = (start.into(), end.into());
        Span { start, end }
    }

    #[test]
    fn interval_without_an_end_goes_on_for_ever() {
        let all = Span::default();
        assert!(all.contains(b"") && all.contains(b"\xff\xff") && !all.is_empty());
        assert!(all.covers(&all) && all.covers(&span("a", "b")));
        let some = span("b", "d");
        assert!(!some.contains(b"a") && some.contains(b"b") && some.contains(b"c\0"));
        assert!(!some.contains(b"d") && !some.covers(&span("b", "")));
        assert!(
            some.covers(&some) && !some.covers(&span("a", "c")) && !some.covers(&span("c", "e"))
        );
        assert!(span("b", "b").is_empty() && span("c", "b").is_empty());
    }
}
