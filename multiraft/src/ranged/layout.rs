//! Which range holds which keys, and what each of them gets of a request.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use raft_log::GroupId;

use super::{Keys, Operation, SharedMap, Span};

/// The ranges of a keyspace: each holds the keys from its first one up to that of the next range. Correctness does not rest on it: a range that
/// does not hold a key says so.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Layout(SharedMap<Bytes, GroupId>);

impl FromIterator<(Bytes, GroupId)> for Layout {
    fn from_iter<T: IntoIterator<Item = (Bytes, GroupId)>>(ranges: T) -> Self {
        let mut layout = Self::default();
        for (start, range) in ranges {
            layout.0.insert(start, range);
        }
        layout
    }
}

/// What one range has of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Piece {
    /// The range.
    pub range: GroupId,
    /// The operation, on the keys of that range.
    pub operation: Operation,
}

impl Layout {
    /// The range that holds a key; none while nothing is known of ranges.
    #[must_use]
    pub fn holder(&self, key: &[u8]) -> Option<GroupId> {
        self.0.floor(key).map(|(_, range)| *range)
    }

    /// Sets or removes the range that starts at a key.
    pub fn set(&mut self, start: Bytes, range: Option<GroupId>) {
        if let Some(range) = range {
            self.0.insert(start, range);
        } else {
            self.0.remove(&start);
        }
    }

    /// The ranges that hold keys of an interval, each with its part of that, in order.
    #[must_use]
    pub fn cut(&self, span: &Span) -> Vec<(GroupId, Span)> {
        let first = self.0.floor(&span.start[..]);
        let first = first.map_or(&span.start, |(start, _)| start).clone();
        let mut pieces: Vec<(GroupId, Span)> = Vec::new();
        for (start, range) in self.0.range(first..) {
            // An interval without keys has one piece too.
            if !pieces.is_empty() && !span.end.is_empty() && *start >= span.end {
                break;
            }
            if let Some((_, before)) = pieces.last_mut() {
                before.end = start.clone();
            }
            let start = start.max(&span.start).clone();
            let end = span.end.clone();
            pieces.push((*range, Span { start, end }));
        }
        pieces
    }

    /// What each range has of an operation, in the order of their keys.
    #[must_use]
    pub fn pieces(&self, operation: &Operation) -> Vec<Piece> {
        let whole = |key: &Bytes| {
            let range = self.holder(key);
            let operation = operation.clone();
            range.map(|range| Piece { range, operation })
        };
        let of_span = |span: &Span, make: &dyn Fn(Span) -> Operation| {
            let cut = self.cut(span).into_iter();
            let piece = |(range, span)| Piece {
                range,
                operation: make(span),
            };
            cut.map(piece).collect()
        };
        match operation {
            Operation::Get(key)
            | Operation::Put(key, _)
            | Operation::Delete(key)
            | Operation::Check(Keys::One(key), _) => whole(key).into_iter().collect(),
            Operation::Scan { span, keys_max } => {
                let keys_max = *keys_max;
                of_span(span, &|span| Operation::Scan { span, keys_max })
            }
            Operation::Digest(span) => of_span(span, &Operation::Digest),
            Operation::DeleteSpan(span) => of_span(span, &Operation::DeleteSpan),
            Operation::Check(Keys::Span(span), expected) => of_span(span, &|span| {
                Operation::Check(Keys::Span(span), expected.clone())
            }),
        }
    }
}

/// What a range gets of a request that writes there.
#[derive(Clone, Debug)]
pub(super) struct Planned {
    pub(super) range: GroupId,
    /// From the first key that it writes there on.
    pub(super) span: Span,
    /// Of each operation: its place in the request.
    pub(super) places: Vec<usize>,
    pub(super) operations: Arc<[Operation]>,
}

/// How a request is carried out.
#[derive(Clone, Debug, Default)]
pub(super) struct Plan {
    /// The places of operations that read where nothing is written, or in several ranges.
    pub(super) early: Vec<usize>,
    /// In the order of their keys.
    pub(super) parts: Vec<Planned>,
}

/// The interval in which operations write.
fn written(operations: &[Operation]) -> Span {
    let start = operations.iter().filter_map(Operation::writes_from).min();
    let keys = operations.iter().filter(|one| !one.is_about_many());
    let last = keys.filter_map(Operation::writes_from).max();
    let ends = operations.iter().filter_map(|operation| match operation {
        Operation::DeleteSpan(span) => Some(span.end.clone()),
        _ => None,
    });
    let ends = ends.chain(last.map(|key| [key, &[0][..]].concat().into()));
    // An empty one lies behind all others.
    let end = ends.max_by(|a, b| (a.is_empty(), a).cmp(&(b.is_empty(), b)));
    Span {
        start: start.cloned().unwrap_or_default(),
        end: end.unwrap_or_default(),
    }
}

impl Plan {
    /// The range that now holds the part with this first key. None if a merge has given it a second part: a range accepts only one part of
    /// an attempt, so the coordinator has to abort and plan again.
    pub(super) fn holder_of_part(&self, layout: &Layout, first: &Bytes) -> Option<GroupId> {
        let range = layout.holder(first)?;
        let at = self
            .parts
            .partition_point(|part| part.span.start <= *first)
            .saturating_sub(1);
        let mut neighbours = [at.wrapping_sub(1), at + 1]
            .into_iter()
            .filter_map(|at| self.parts.get(at));
        let is_alone = self.parts[at].range == range
            || neighbours.all(|part| layout.holder(&part.span.start) != Some(range));
        is_alone.then_some(range)
    }

    /// None while no range is known for some key.
    pub(super) fn new(layout: &Layout, operations: &Arc<[Operation]>) -> Option<Self> {
        let sole_range = |operation: &Operation| match operation.is_about_many() {
            false => layout.holder(operation.key()),
            true => match &layout.pieces(operation)[..] {
                [piece] => Some(piece.range),
                _ => None,
            },
        };
        let mut ranges = operations.iter().map(sole_range);
        if let Some(range) = ranges.next().flatten()
            && ranges.all(|other| other == Some(range))
        {
            let part = Planned {
                range,
                span: written(operations),
                places: (0..operations.len()).collect(),
                operations: Arc::clone(operations),
            };
            let (early, parts) = (Vec::new(), vec![part]);
            return Some(Self { early, parts });
        }
        let pieces: Vec<_> = (operations.iter())
            .map(|operation| layout.pieces(operation))
            .collect();
        if pieces.iter().any(Vec::is_empty) {
            return None;
        }
        let mut written_in = BTreeMap::<Bytes, GroupId>::new();
        for piece in pieces.iter().flatten() {
            if let Some(key) = piece.operation.writes_from() {
                written_in.insert(key.clone(), piece.range);
            }
        }
        let mut parts = Vec::<(GroupId, Vec<usize>, Vec<Operation>)>::new();
        for range in written_in.into_values() {
            if parts.last().is_none_or(|(last, ..)| *last != range) {
                parts.push((range, Vec::new(), Vec::new()));
            }
        }
        let mut early = Vec::new();
        for (place, pieces) in pieces.into_iter().enumerate() {
            let writes = operations[place].writes_from().is_some();
            let is_in_part = |piece: &Piece| parts.iter().any(|(range, ..)| *range == piece.range);
            if !writes && (pieces.len() > 1 || !pieces.iter().all(is_in_part)) {
                early.push(place);
                continue;
            }
            for Piece { range, operation } in pieces {
                let mut holders = parts.iter_mut();
                if let Some((_, places, operations)) = holders.find(|(known, ..)| *known == range) {
                    places.push(place);
                    operations.push(operation);
                }
            }
        }
        let planned = |(range, places, operations): (_, _, Vec<Operation>)| Planned {
            range,
            span: written(&operations),
            places,
            operations: operations.into(),
        };
        let parts = parts.into_iter().map(planned).collect();
        Some(Self { early, parts })
    }
}

#[cfg(test)]
mod tests {
    use super::super::Expected;
    use super::*;

    fn layout() -> Layout {
        let ranges = [("", 1), ("c", 2), ("f", 3)];
        let ranges = ranges.map(|(start, range)| (Bytes::from(start), GroupId(range)));
        ranges.into_iter().collect()
    }

    fn span(start: &'static str, end: &'static str) -> Span {
        let (start, end) = (start.into(), end.into());
        Span { start, end }
    }

    #[test]
    fn interval_is_cut_where_ranges_begin() {
        let cut = |start, end| {
            let pieces = layout().cut(&span(start, end)).into_iter();
            pieces
                .map(|(range, span)| (range.0, span))
                .collect::<Vec<_>>()
        };
        assert_eq!(cut("a", "b"), [(1, span("a", "b"))]);
        assert_eq!(cut("a", "c"), [(1, span("a", "c"))]);
        let three = [(1, span("b", "c")), (2, span("c", "f")), (3, span("f", ""))];
        assert_eq!(cut("b", ""), three);
        assert_eq!(cut("d", "g"), [(2, span("d", "f")), (3, span("f", "g"))]);
        assert_eq!(cut("x", "y"), [(3, span("x", "y"))]);
        assert_eq!(cut("c", "c"), [(2, span("c", "c"))]);
        assert_eq!(cut("x", "a"), [(3, span("x", "a"))]);
        assert_eq!(Layout::default().cut(&span("a", "b")), []);
    }

    #[test]
    fn parts_that_a_merge_brings_together_have_no_holder() {
        let keys = ["a", "d", "g"].map(Bytes::from);
        let mut layout = layout();
        let plan = Plan::new(&layout, &keys.clone().map(Operation::Delete).into()).unwrap();
        layout.set("f".into(), None);
        layout.set("c".into(), Some(GroupId(4)));
        assert_eq!(
            keys.map(|key| plan.holder_of_part(&layout, &key)),
            [Some(GroupId(1)), None, None]
        );
    }

    #[test]
    fn each_range_gets_what_it_writes_and_reads_alone() {
        let check = Operation::Check(Keys::One("d".into()), Expected::Present(true));
        let operations: Arc<[_]> = vec![
            Operation::Get("a".into()),
            Operation::Put("g".into(), "1".into()),
            Operation::Get("g".into()),
            check.clone(),
            Operation::DeleteSpan(span("e", "h")),
            Operation::Digest(span("d", "g")),
        ]
        .into();
        let plan = Plan::new(&layout(), &operations).unwrap();
        assert_eq!(plan.early, [0, 5]);
        let parts = plan
            .parts
            .iter()
            .map(|part| (part.range.0, part.span.clone()));
        let parts: Vec<_> = parts.collect();
        assert_eq!(parts, [(2, span("e", "f")), (3, span("f", "h"))]);
        assert_eq!(plan.parts[0].places, [3, 4]);
        let deleted = Operation::DeleteSpan(span("e", "f"));
        assert_eq!(plan.parts[0].operations[..], [check, deleted]);
        assert_eq!(plan.parts[1].places, [1, 2, 4]);
        assert!(Plan::new(&Layout::default(), &operations).is_none());
    }
}
