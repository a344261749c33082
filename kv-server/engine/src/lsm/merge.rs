//! Several ordered sources of versions as one ordered walk over the newest version of each key.
//!
//! There are few sources, one for each memtable and each run of tables, and most keys come from the largest. So they stand in a list by
//! their next keys, where the first one mostly stays the first: a key costs two or three comparisons.

use bytes::Bytes;

use crate::{EngineError, Pair};

/// One version of a key; a missing value is a removal.
pub(super) struct Version {
    pub(super) user: Bytes,
    pub(super) sequence: u64,
    pub(super) value: Option<Bytes>,
}

/// The newest versions of one memtable or one run of tables, by key.
pub(super) type Source = Box<dyn DoubleEndedIterator<Item = Result<Version, EngineError>> + Send>;

/// An end of a walk.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    Front,
    Back,
}

impl End {
    /// The next item at this end.
    pub(super) fn next<T>(self, items: &mut impl DoubleEndedIterator<Item = T>) -> Option<T> {
        match self {
            Self::Front => items.next(),
            Self::Back => items.next_back(),
        }
    }
}

/// A source, and the version that was read last at each end and is not given out yet.
struct Head {
    front: Option<Version>,
    back: Option<Version>,
    rest: Source,
}

impl Head {
    /// The next version at an end, which stays.
    fn peek(&mut self, end: End) -> Result<Option<&Version>, EngineError> {
        let (near, far) = match end {
            End::Front => (&mut self.front, &mut self.back),
            End::Back => (&mut self.back, &mut self.front),
        };
        if near.is_none() {
            let next = end.next(&mut self.rest).transpose()?;
            *near = next.or_else(|| far.take());
        }
        Ok(near.as_ref())
    }

    /// The key of what was peeked at.
    fn user(&self, end: End) -> Option<&Bytes> {
        let version = match end {
            End::Front => self.front.as_ref(),
            End::Back => self.back.as_ref(),
        };
        version.map(|version| &version.user)
    }

    fn take(&mut self, end: End) -> Option<Version> {
        match end {
            End::Front => self.front.take(),
            End::Back => self.back.take(),
        }
    }
}

/// The newest pairs of all sources, in key order. Opening a source may read the disk, so it is left to the first step.
pub(super) struct Merge {
    heads: Vec<Head>,
    /// The heads that may have versions left, by their next key at `end`.
    order: Vec<usize>,
    /// The end of the last step.
    end: Option<End>,
}

impl Merge {
    pub(super) fn new(sources: Vec<Source>) -> Self {
        let head = |rest| Head {
            front: None,
            back: None,
            rest,
        };
        Self {
            order: (0..sources.len()).collect(),
            end: None,
            heads: sources.into_iter().map(head).collect(),
        }
    }

    /// Puts the heads in order for an end.
    fn turn_to(&mut self, end: End) -> Result<(), EngineError> {
        for place in (0..self.order.len()).rev() {
            self.settle(place, end)?;
        }
        self.end = Some(end);
        Ok(())
    }

    /// Moves a head to its place among those behind it, which are in order, or takes it out if it has nothing left.
    fn settle(&mut self, mut place: usize, end: End) -> Result<(), EngineError> {
        let head = self.order[place];
        if self.heads[head].peek(end)?.is_none() {
            self.order.remove(place);
            return Ok(());
        }
        let user = self.heads[head].user(end);
        let is_before = |other: &usize| match end {
            End::Front => self.heads[*other].user(end) < user,
            End::Back => self.heads[*other].user(end) > user,
        };
        while self.order.get(place + 1).is_some_and(is_before) {
            self.order.swap(place, place + 1);
            place += 1;
        }
        Ok(())
    }

    /// The newest version of the next key at an end.
    fn take(&mut self, end: End) -> Result<Option<Version>, EngineError> {
        if self.end != Some(end) {
            self.turn_to(end)?;
        }
        let first = self.order.first();
        let Some(mut newest) = first.and_then(|first| self.heads[*first].take(end)) else {
            return Ok(None);
        };
        self.settle(0, end)?;
        while let Some(&first) = self.order.first()
            && self.heads[first].user(end) == Some(&newest.user)
            && let Some(version) = self.heads[first].take(end)
        {
            if version.sequence > newest.sequence {
                newest = version;
            }
            self.settle(0, end)?;
        }
        Ok(Some(newest))
    }

    fn step(&mut self, end: End) -> Option<Result<Pair, EngineError>> {
        loop {
            match self.take(end) {
                Ok(Some(Version {
                    user,
                    value: Some(value),
                    ..
                })) => return Some(Ok((user, value))),
                Ok(Some(_)) => {}
                Ok(None) => return None,
                Err(error) => {
                    self.order.clear();
                    return Some(Err(error));
                }
            }
        }
    }
}

impl Iterator for Merge {
    type Item = Result<Pair, EngineError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.step(End::Front)
    }
}

impl DoubleEndedIterator for Merge {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.step(End::Back)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(versions: &[(&str, u64, Option<&str>)]) -> Source {
        let bytes = |text: &str| Bytes::copy_from_slice(text.as_bytes());
        let versions: Vec<_> = versions
            .iter()
            .map(|(user, sequence, value)| {
                Ok(Version {
                    user: bytes(user),
                    sequence: *sequence,
                    value: value.map(bytes),
                })
            })
            .collect();
        Box::new(versions.into_iter())
    }

    #[test]
    fn newest_version_of_each_key_wins_and_removals_hide_older_ones() {
        let sources = || {
            vec![
                source(&[("b", 9, None), ("c", 8, Some("c8")), ("c", 7, Some("c7"))]),
                source(&[("a", 3, Some("a3")), ("b", 4, Some("b4")), ("d", 5, None)]),
                source(&[("a", 1, None), ("c", 2, None), ("d", 1, Some("d1"))]),
                source(&[]),
            ]
        };
        let wanted: [Pair; 2] = [("a".into(), "a3".into()), ("c".into(), "c8".into())];
        for front in 0..=3 {
            let mut merge = Merge::new(sources()).map(Result::unwrap);
            let mut pairs: Vec<Pair> = merge.by_ref().take(front).collect();
            let behind = pairs.len();
            pairs.extend(merge.rev());
            pairs[behind..].reverse();
            assert_eq!(pairs, wanted, "{front} from the front");
        }
    }

    #[test]
    fn steps_at_both_ends_in_any_order_give_each_key_once() {
        let (old, new) = (Some("old"), Some("new"));
        for ends in 0..32 {
            let mut merge = Merge::new(vec![
                source(&[("c", 7, new)]),
                source(&[("a", 1, old), ("c", 1, old), ("d", 1, new), ("f", 1, old)]),
                source(&[("b", 5, new), ("b", 4, old), ("e", 5, new), ("f", 5, None)]),
                source(&[("a", 3, new), ("c", 3, old), ("e", 3, None)]),
            ]);
            let mut keys = ["a", "b", "c", "d", "e"].into_iter();
            for step in 0..6 {
                let end = [End::Front, End::Back][(ends >> step) & 1];
                let wanted: Option<Pair> =
                    end.next(&mut keys).map(|key| (key.into(), "new".into()));
                assert_eq!(merge.step(end).transpose().unwrap(), wanted, "{ends:b}");
            }
        }
    }

    #[test]
    fn failed_source_ends_the_walk() {
        let failing: Source = Box::new(
            source(&[("a", 1, Some("a"))])
                .chain([Err(EngineError::new("read a range", "it is damaged"))]),
        );
        let mut merge = Merge::new(vec![failing, source(&[("b", 1, Some("b"))])]);
        assert!(merge.next().unwrap().is_err());
        assert!(merge.next().is_none());
    }
}
