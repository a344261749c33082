//! Answers the tests of one column from its sorted sample, by binary search.

use std::ops::Range;
use std::sync::Arc;

use flotilla_sql_types::Value;

use super::restriction::Test;
use crate::query::plan::{Comparison, Expr, Op};
use crate::schema::Distribution;

/// The elements of a longer list are assumed to have the average frequency.
const SEARCHED_ELEMENTS_MAX: usize = 64;
/// The shares that pass one unknown bound, and each further one.
pub(super) const BOUND_SHARES: [f64; 2] = [0.1, 0.05];

/// The length of an array, as far as its expression shows it.
pub(super) fn assumed_length(array: &Expr) -> f64 {
    match array {
        Expr::Apply(Op::Array, elements) => elements.len() as f64,
        Expr::Apply(Op::SubqueryValues(query), _) => query.node.estimate.rows,
        _ => 10.0,
    }
}

pub(super) struct Selection {
    pub(super) column: Arc<Distribution>,
    /// The rows that pass the tests whose values are known. The ranges are disjoint.
    ranks: Vec<Range<usize>>,
    /// The share of those rows that is assumed to pass the other tests.
    pub(super) guess: f64,
    /// The share of the table that passes all tests.
    pub(super) share: f64,
}

impl Selection {
    pub(super) fn new(
        column: Arc<Distribution>,
        tests: &mut dyn Iterator<Item = &Test>,
        peek: &dyn Fn(&Expr) -> Option<Value>,
    ) -> Self {
        let (mut bounds, mut points) = (0..column.len(), None);
        let (mut guess, mut listed, mut unknown_bounds) = (1.0, column.distinct, 0);
        let mut excluded = Vec::new();
        for test in tests {
            let mut passing = 0..column.present;
            match (test, test.operand().and_then(peek)) {
                (Test::Null, _) => passing = column.present..column.len(),
                (Test::NotNull, _) => {}
                (_, Some(Value::Null)) => passing = 0..0,
                (Test::Compare(comparison, _), Some(value)) => {
                    let equal = column.ranks_of(&value);
                    match comparison {
                        Comparison::Equal => points = Some(Vec::from([equal])),
                        Comparison::NotEqual => excluded.push(equal),
                        Comparison::Less => passing.end = equal.start,
                        Comparison::LessOrEqual => passing.end = equal.end,
                        Comparison::Greater => passing.start = equal.end,
                        Comparison::GreaterOrEqual => passing.start = equal.start,
                    }
                }
                (Test::Compare(Comparison::Equal, _), None) => listed = 1.0,
                (Test::Compare(Comparison::NotEqual, _), None) => {}
                (Test::Compare(..), None) => {
                    guess *= BOUND_SHARES[unknown_bounds.min(1)];
                    unknown_bounds += 1;
                }
                (Test::AnyOf(_), Some(Value::Array(all))) if all.len() <= SEARCHED_ELEMENTS_MAX => {
                    let mut found = Vec::with_capacity(all.len());
                    for equal in all.iter().map(|value| column.ranks_of(value)) {
                        if equal.is_empty() || !found.contains(&equal) {
                            found.push(equal);
                        }
                    }
                    points.get_or_insert(found);
                }
                (Test::AnyOf(_), Some(Value::Array(all))) => listed = listed.min(all.len() as f64),
                (Test::AnyOf(array), _) => listed = listed.min(assumed_length(array)),
            }
            bounds = bounds.start.max(passing.start)..bounds.end.min(passing.end);
        }
        let (ranks, share) = match points {
            Some(mut points) => {
                points.retain(|it| bounds.start <= it.start && it.end <= bounds.end);
                let share: f64 = points
                    .iter()
                    .map(|it| column.share_of_value(it.len()))
                    .sum();
                (points, share.min(1.0))
            }
            None => {
                guess *= listed / column.distinct;
                let ranks = without(bounds, &excluded);
                let count = ranks.iter().map(Range::len).sum::<usize>() as f64;
                (ranks, count.max(0.5) / column.len() as f64)
            }
        };
        Self {
            column,
            ranks,
            guess,
            share: share * guess,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.ranks.iter().map(Range::len).sum()
    }

    /// One of its rows. `at` is below [`Self::len`].
    pub(super) fn row(&self, at: usize) -> usize {
        let rank = self.ranks.iter().cloned().flatten().nth(at);
        self.column.rows_by_rank[rank.expect("the selection has that many rows")].into()
    }

    pub(super) fn contains(&self, row: usize) -> bool {
        let rank = self.column.ranks_by_row[row].into();
        self.ranks.iter().any(|range| range.contains(&rank))
    }
}

fn without(range: Range<usize>, holes: &[Range<usize>]) -> Vec<Range<usize>> {
    let mut parts = Vec::from([range]);
    for hole in holes.iter().take(SEARCHED_ELEMENTS_MAX) {
        if let Some(part) = parts.iter_mut().find(|part| part.contains(&hole.start)) {
            let rest = hole.end..std::mem::replace(&mut part.end, hole.start);
            parts.push(rest);
        }
    }
    parts
}
