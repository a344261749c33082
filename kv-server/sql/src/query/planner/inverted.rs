//! Plans a scan through GIN indexes. It combines all conditions that any of them answers; the executor finds out which are selective.

use std::sync::Arc;

use flotilla_sql_store::Direction;
use flotilla_sql_types::inverted::Class;

use super::access::Reader;
use super::cost;
use super::group::{Candidate, Goal, conjunction};
use super::index::Intervals;
use crate::query::estimate::{restrictions, table_rows, term_test};
use crate::query::plan::{Expr, Inverted, Lookup, Op, Step};

const DEPTH_MAX: usize = 4;
const BRANCHES_MAX: usize = 256;
/// The first page of a list of postings.
const OPEN: f64 = 4.0;
/// Reading the postings that lead to one row.
const POSTINGS: f64 = 2.0 * cost::NEXT_KEY;
/// From this share of the table on, fetches in the order of the rows find their blocks in the processor's caches.
const DENSE_SHARE: f64 = 0.05;

impl Reader<'_> {
    /// A lookup for the rows of a condition, and their share of the table.
    fn lookup(&self, condition: &Expr, usable: &[usize], depth: usize) -> Option<(Lookup, f64)> {
        if let Some(test) = usable
            .iter()
            .find_map(|index| term_test(self.item, *index, condition))
        {
            let share = match self.item.table.indexes[test.index].parts[test.part].class() {
                Class::Scalar => self
                    .estimator
                    .share_of_all(self.item, std::slice::from_ref(condition)),
                _ => self.estimator.term_share(self.item, &test)?,
            };
            return Some((Lookup::Terms(test), share));
        }
        let Expr::Apply(op @ (Op::And | Op::Or), operands) = condition else {
            return None;
        };
        if depth == DEPTH_MAX || operands.len() > BRANCHES_MAX {
            return None;
        }
        let found: Vec<_> = operands
            .iter()
            .map(|it| self.lookup(it, usable, depth + 1))
            .collect();
        found.iter().flatten().next()?;
        let (mut parts, mut shares) = (Vec::new(), Vec::new());
        for (found, operand) in found.into_iter().zip(operands) {
            let (part, share) = match op {
                Op::And => found.unwrap_or((Lookup::Unknown, 1.0)),
                _ => found.or_else(|| self.ordinary_lookup(operand))?,
            };
            parts.push(part);
            shares.push(share);
        }
        Some(match op {
            Op::And => (Lookup::All(parts), shares.iter().product()),
            _ => (Lookup::Any(parts), shares.iter().sum::<f64>().min(1.0)),
        })
    }

    fn ordinary_lookup(&self, branch: &Expr) -> Option<(Lookup, f64)> {
        let conditions = Vec::from_iter(branch.conjuncts());
        let found = restrictions(self.item, &conditions, self.estimator.facts);
        let all = self.intervals(&found, &conditions);
        let sizes = all
            .iter()
            .filter(|it| !it.used.is_empty())
            .map(|it| (it, self.size(it).1));
        let (best, keys) = sizes.min_by(|a, b| a.1.total_cmp(&b.1))?;
        Some((
            Lookup::Intervals(best.access(Direction::Forward)),
            keys / table_rows(&self.item.table),
        ))
    }

    pub(super) fn inverted(&self, goal: Goal<'_>) -> Option<Candidate> {
        let indexes = &self.item.table.indexes;
        let is_usable = |at: &usize| {
            indexes[*at].is_inverted() && self.has_rows_for(Some(*at), self.conditions)
        };
        let usable: Vec<usize> = (0..indexes.len()).filter(is_usable).collect();
        if usable.is_empty()
            || self.conditions.len() > BRANCHES_MAX
            || self.estimator.facts.settings().avoids_inverted
        {
            return None;
        }
        let found: Vec<_> = self
            .conditions
            .iter()
            .map(|it| self.lookup(it, &usable, 0))
            .collect();
        let least = found.iter().flatten().map(|it| it.1).reduce(f64::min)?;
        let (mut parts, mut answered, mut others, mut share) =
            (Vec::new(), Vec::new(), Vec::new(), 1.0);
        for (found, condition) in found.into_iter().zip(self.conditions) {
            // A range of terms is read as a whole, however few rows the other conditions leave.
            let is_range = |it: &Lookup| matches!(it, Lookup::Terms(test) if matches!(test.operator, "<" | "<=" | ">" | ">="));
            match found.filter(|it| it.1 <= least || !is_range(&it.0)) {
                Some((part, own)) => {
                    share *= own;
                    parts.push(part);
                    answered.push(*condition);
                }
                None => others.push(*condition),
            }
        }
        let (whole, rows) = (
            Intervals::new(self.item, None, &[], 0, self.estimator.facts),
            table_rows(&self.item.table),
        );
        let scan = |filter, ensured| {
            self.scan(
                whole.access(Direction::Forward),
                filter,
                self.columns(ensured),
            )
        };
        let (mut scan, exact) = (scan(self.conditions, &[]), scan(&others, &answered));
        let fetch = match share {
            _ if exact.columns.is_empty() => 0.0,
            DENSE_SHARE.. => 2.0 * cost::NEAR_FETCH,
            _ => cost::FAR_FETCH,
        };
        let opening = OPEN * parts.len() as f64;
        let estimate = self.estimate(
            cost::SEEK + rows * (least * POSTINGS + share * fetch),
            (rows * share).max(1.0),
            &others,
            &exact.columns,
        );
        scan.inverted = Some(Arc::new(Inverted {
            lookup: Lookup::All(parts),
            condition: conjunction(&answered),
            exact: Arc::new(exact),
            is_recheck_cheap: cost::evaluations(&answered) < cost::FAR_FETCH,
        }));
        let sorted = match whole.order(goal.keys) {
            (sorted, Direction::Forward)
                if whole.index().is_some_and(|key| key.buckets().is_none()) =>
            {
                sorted
            }
            _ => 0,
        };
        Some(Candidate {
            node: Step::Scan(Arc::new(scan)).costing(estimate.delayed(opening)),
            sorted,
        })
    }
}
