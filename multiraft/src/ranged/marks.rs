//! Up to which moment keys were read: nothing may be written there below it any more. And which parts of attempts were said to be absent: they
//! may not come any more.
//!
//! Marks are exact or too high, never too low. Single keys share slots by their hash; of intervals the newest are kept. What there is no room
//! for is covered by one mark for all keys.
//!
//! Shared marks would starve a large write, because some read of another key always comes before it. So a *watched* interval has a mark of
//! its own. That starts at the newest read of any key, and only reads within the interval raise it.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;

use super::{Keys, Span, Timestamp};
use crate::testing::{Bug, bug};

/// Slots for single keys: 64 KiB.
const SLOTS: usize = 8_192;
/// Intervals that are kept.
const SPANS_MAX: usize = 64;
/// Watched intervals; past that the oldest goes, whose end may have been lost.
const WATCHED_MAX: usize = 256;
/// Absent parts that are kept.
const ABSENT_MAX: usize = 1_024;
/// The oldest of them that go at once: each commit over several ranges adds one, and to find the oldest takes a look at all.
const ABSENT_DROPPED: usize = ABSENT_MAX / 8;

/// How many ranges of a store may have marks of single keys at a time; the others go by one mark for all.
#[derive(Clone, Debug)]
pub struct MarkBudget(Arc<AtomicUsize>);

impl MarkBudget {
    /// For so many ranges, at 64 KiB each.
    #[must_use]
    pub fn new(ranges: usize) -> Self {
        Self(Arc::new(AtomicUsize::new(ranges)))
    }

    fn take(&self) -> Option<Slots> {
        let less = |left: usize| left.checked_sub(1);
        let taken = (self.0).fetch_update(Ordering::Relaxed, Ordering::Relaxed, less);
        taken.ok().map(|_| Slots {
            marks: vec![Timestamp::ZERO; SLOTS],
            budget: self.clone(),
        })
    }
}

#[derive(Debug)]
struct Slots {
    marks: Vec<Timestamp>,
    budget: MarkBudget,
}

impl Slots {
    fn of(&mut self, key: &[u8]) -> &mut Timestamp {
        let mut hasher = DefaultHasher::new();
        key.hash(&mut hasher);
        let at = hasher.finish() % self.marks.len() as u64;
        &mut self.marks[usize::try_from(at).expect("it is less than a length")]
    }
}

impl Drop for Slots {
    fn drop(&mut self) {
        self.budget.0.fetch_add(1, Ordering::Relaxed);
    }
}

/// Whether an interval may have one of some keys.
pub(super) fn meets(interval: &Span, keys: &Keys) -> bool {
    match keys {
        Keys::One(key) => interval.contains(key),
        Keys::Span(span) => interval.contains(&span.start) || span.contains(&interval.start),
    }
}

#[derive(Debug)]
pub(super) struct Marks {
    /// Nothing is written up to here.
    low: Timestamp,
    /// The part of `low` that also applies to watched intervals: the start of the term, and absent parts that are not kept.
    firm: Timestamp,
    /// The newest read of any key.
    newest: Timestamp,
    /// Intervals with their own marks, by the names of their holds.
    watched: BTreeMap<Timestamp, (Span, Timestamp)>,
    slots: Option<Slots>,
    /// The oldest first.
    spans: VecDeque<(Span, Timestamp)>,
    /// By the first keys of parts. They are no read marks: a reader may still write at its own timestamp, and an absent part may not come.
    absent: BTreeMap<Bytes, Timestamp>,
    budget: MarkBudget,
}

impl Marks {
    pub(super) fn new(low: Timestamp, budget: &MarkBudget) -> Self {
        Self {
            low,
            firm: low,
            newest: Timestamp::ZERO,
            watched: BTreeMap::new(),
            slots: None,
            spans: VecDeque::new(),
            absent: BTreeMap::new(),
            budget: budget.clone(),
        }
    }

    /// Keys are read as of just before a timestamp, at which the reader itself may still write them.
    pub(super) fn raise(&mut self, keys: &Keys, at: Timestamp) {
        self.newest = self.newest.max(at);
        for (span, mark) in self.watched.values_mut() {
            if at > *mark && meets(span, keys) {
                *mark = at;
            }
        }
        if at.before() <= self.low {
            return;
        }
        match keys {
            Keys::One(key) => {
                if self.slots.is_none() {
                    self.slots = self.budget.take();
                }
                match &mut self.slots {
                    Some(slots) => {
                        let mark = slots.of(key);
                        *mark = at.max(*mark);
                    }
                    None => self.low = at.before(),
                }
            }
            Keys::Span(span) => {
                if let Some(known) = self.spans.iter_mut().find(|(known, _)| known == span) {
                    known.1 = at.max(known.1);
                    return;
                }
                self.spans.push_back((span.clone(), at));
                if self.spans.len() > SPANS_MAX
                    && let Some((_, oldest)) = self.spans.pop_front()
                {
                    self.low = self.low.max(oldest.before());
                }
            }
        }
    }

    /// Gives an interval a mark of its own, unless the name has one.
    pub(super) fn watch(&mut self, name: Timestamp, span: Span) {
        self.watched.entry(name).or_insert((span, self.newest));
        if self.watched.len() > WATCHED_MAX {
            self.watched.pop_first();
        }
    }

    pub(super) fn unwatch(&mut self, name: Timestamp) {
        self.watched.remove(&name);
    }

    /// Whether a watched interval shows that all keys from `first` to `last` may be written at a timestamp.
    pub(super) fn spare(&self, first: &[u8], last: &[u8], at: Timestamp) -> bool {
        let is_unread = |(span, mark): &(Span, Timestamp)| {
            *mark <= at && span.contains(first) && span.contains(last)
        };
        at > self.firm && self.watched.values().any(is_unread)
    }

    /// Whether any key may be written at a timestamp.
    pub(super) fn allow_all(&self, at: Timestamp) -> bool {
        at > self.low && at >= self.newest
    }

    /// Whether a key may be written at a timestamp.
    pub(super) fn allow(&mut self, key: &[u8], at: Timestamp) -> bool {
        at > self.low
            && self.slots.as_mut().is_none_or(|slots| *slots.of(key) <= at)
            && !self.is_scanned(key, at)
    }

    /// Whether an interval with a key was read as of later.
    pub(super) fn is_scanned(&self, key: &[u8], at: Timestamp) -> bool {
        (self.spans.iter()).any(|(span, read)| *read > at && span.contains(key))
    }

    /// A part that begins with a key is absent at a timestamp, and will be.
    pub(super) fn bar(&mut self, first: &Bytes, at: Timestamp) {
        let mark = self.absent.entry(first.clone()).or_default();
        *mark = at.max(*mark);
        if self.absent.len() > ABSENT_MAX {
            let mut marks: Vec<_> = self.absent.values().copied().collect();
            let newest_gone = *marks.select_nth_unstable(ABSENT_DROPPED - 1).1;
            self.absent.retain(|_, at| *at > newest_gone);
            self.low = self.low.max(newest_gone);
            self.firm = self.firm.max(newest_gone);
        }
    }

    /// Whether a part that begins with a key may come.
    pub(super) fn may_come(&self, first: &[u8], at: Timestamp) -> bool {
        self.absent.get(first).is_none_or(|absent| *absent < at)
    }

    /// Lets one mark stand for all, and gives the memory back.
    pub(super) fn rest(&mut self) {
        let slots = self.slots.take();
        let slots = slots.iter().flat_map(|slots| &slots.marks);
        let spans = self.spans.iter().map(|(_, at)| at);
        let newest = slots.chain(spans).max().map(|at| at.before());
        let absent = std::mem::take(&mut self.absent).into_values().max();
        let absent = absent.map(|at| match bug(Bug::AskedMarkLessOne) {
            true => at.before(),
            false => at,
        });
        self.low = self.low.max(newest.max(absent).unwrap_or_default());
        self.firm = self.firm.max(absent.unwrap_or_default());
        self.spans.clear();
        self.watched.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn one(key: &'static str) -> Keys {
        Keys::One(key.into())
    }

    fn span(start: &'static str, end: &'static str) -> Keys {
        let (start, end) = (start.into(), end.into());
        Keys::Span(Span { start, end })
    }

    const T: fn(u64) -> Timestamp = Timestamp;

    #[test]
    fn what_was_read_is_not_written_below_the_read() {
        let budget = MarkBudget::new(1);
        let mut marks = Marks::new(T(5), &budget);
        assert!(!marks.allow(b"a", T(5)) && marks.allow(b"a", T(6)));
        marks.raise(&one("a"), T(9));
        marks.raise(&one("a"), T(7));
        marks.raise(&span("c", "e"), T(12));
        // The reader itself may write what it read.
        assert!(!marks.allow(b"a", T(8)) && marks.allow(b"a", T(9)) && marks.allow(b"b", T(6)));
        assert!(!marks.allow(b"c", T(11)) && marks.allow(b"c", T(12)) && marks.allow(b"e", T(6)));
        marks.rest();
        assert!(!marks.allow(b"x", T(11)) && marks.allow(b"c", T(12)));
    }

    #[test]
    fn watched_interval_is_spared_by_reads_of_other_keys_only() {
        // Without slots each read raises the mark of all keys.
        let mut marks = Marks::new(T(5), &MarkBudget::new(0));
        let (start, end) = ("c".into(), "f".into());
        let watched = Span { start, end };
        marks.watch(T(1), watched.clone());
        assert!(!marks.spare(b"c", b"e", T(5)) && marks.spare(b"c", b"e", T(6)));
        marks.raise(&one("a"), T(30));
        marks.raise(&span("f", "g"), T(30));
        assert!(!marks.allow(b"c", T(10)) && marks.spare(b"c", b"e", T(10)));
        assert!(!marks.spare(b"c", b"f", T(10)) && !marks.spare(b"b", b"e", T(10)));
        // This read is below the mark of all keys, and still counts.
        marks.raise(&span("a", "d"), T(12));
        assert!(!marks.spare(b"c", b"e", T(11)) && marks.spare(b"c", b"e", T(12)));
        // A late copy of a hold's first message knows nothing of the reads before it.
        marks.unwatch(T(1));
        marks.watch(T(1), watched);
        assert!(!marks.spare(b"c", b"e", T(29)) && marks.spare(b"c", b"e", T(30)));
    }

    #[test]
    fn part_that_was_absent_does_not_come_any_more() {
        let mut marks = Marks::new(T(5), &MarkBudget::new(1));
        let first = Bytes::from("a");
        marks.bar(&first, T(9));
        assert!(!marks.may_come(b"a", T(9)) && marks.may_come(b"a", T(10)));
        assert!(marks.may_come(b"b", T(9)) && marks.allow(b"a", T(9)));
        marks.rest();
        assert!(!marks.allow(b"a", T(9)) && marks.allow(b"a", T(10)));
        for n in 0..=ABSENT_MAX as u64 {
            marks.bar(&Bytes::from(n.to_string()), T(20 + n));
        }
        let kept = 20 + ABSENT_DROPPED as u64;
        assert!(!marks.allow(b"x", T(kept - 1)) && marks.allow(b"x", T(kept)));
        assert!(!marks.may_come(ABSENT_DROPPED.to_string().as_bytes(), T(kept)));
    }

    #[test]
    fn marks_that_find_no_room_cover_all_keys() {
        let budget = MarkBudget::new(1);
        let (mut first, mut second) = (Marks::new(T(0), &budget), Marks::new(T(0), &budget));
        first.raise(&one("a"), T(9));
        second.raise(&one("a"), T(9));
        assert!(first.allow(b"b", T(1)) && !second.allow(b"b", T(8)) && second.allow(b"a", T(9)));
        first.rest();
        second.raise(&one("a"), T(20));
        assert!(
            !second.allow(b"a", T(19)) && second.allow(b"b", T(9)),
            "there is room again"
        );
        for n in 0..SPANS_MAX as u64 {
            second.raise(
                &span("k", Box::leak(format!("l{n}").into_boxed_str())),
                T(30 + n),
            );
        }
        assert!(second.allow(b"b", T(9)));
        second.raise(&span("y", "z"), T(200));
        assert!(!second.allow(b"b", T(29)) && second.allow(b"b", T(30)));
    }
}
