//! Sorts that precede costly steps, so that a `LIMIT` spares those steps most of the rows.

use flotilla_sql_types::Result;

use super::graph::Graph;
use super::group::{ALTERNATIVES_MAX, Block, Candidate, Goal, runs_last};
use super::{ALL, cost, joins};
use crate::query::estimate::statistics;
use crate::query::logical::{Item, Select};
use crate::query::plan::{Estimate, Expr, Key, Node, Step};

/// Operators read ahead, so a limit spares them little of a smaller input.
const ROWS_MIN: f64 = 50.0;
/// An early sort holds all rows, where the last sort holds only the first ones. It should not need the disk.
const BYTES_MAX: f64 = 8e6;

fn has_suitable_size(input: &Node) -> bool {
    let Estimate { rows, width, .. } = input.estimate;
    rows >= ROWS_MIN && rows * (width + stored_bytes(input)) <= BYTES_MAX
}

/// The bytes of the stored rows behind one row of a plan, whose width only guesses the length of texts. Infinite if they are unknown.
fn stored_bytes(node: &Node) -> f64 {
    let mut sum = None;
    match &node.step {
        Step::Scan(scan) => sum = statistics(&scan.table).map(|it| f64::from(it.row_bytes)),
        step => step.visit_inputs(&mut |input| *sum.get_or_insert(0.0) += stored_bytes(input)),
    }
    sum.filter(|bytes| *bytes > 0.0).unwrap_or(f64::INFINITY)
}

impl Block<'_, '_> {
    /// Sorts the first relation of a join by the goal's first keys, if the reader stops early.
    pub(super) fn sorted_relation(&self, input: &Node, goal: Goal<'_>) -> Option<Candidate> {
        // The sort also sees the rows that a join will reject, for which an expression might fail.
        let sorted = goal
            .keys
            .iter()
            .take_while(|key| key.expr.as_column().is_some())
            .count();
        let may_help = goal.share < 1.0 && has_suitable_size(input);
        (may_help && sorted > 0 && goal.accepts(sorted)).then(|| Candidate {
            node: self.sorted(input.clone(), &goal.keys[..sorted], 0, ALL),
            sorted,
        })
    }

    /// The better of one item's plan, and a plan that sorts its rows before it runs the subqueries of a condition.
    pub(super) fn sort_before_subqueries(
        &mut self,
        plan: Candidate,
        item: &Item,
        conditions: &[&Expr],
        goal: Goal<'_>,
    ) -> Result<Candidate> {
        if plan.sorted > 0
            || goal.length == 0
            || goal.rows >= plan.node.estimate.rows
            // The search would reorder several, although one may guard the next against an error.
|| conditions.iter().filter(|it| runs_last(it)).count() != 1
            || conditions.iter().any(|it| it.is_volatile())
            || self.planner.memo.alternatives >= ALTERNATIVES_MAX
        {
            return Ok(plan);
        }
        self.planner.memo.alternatives += 1;
        let graph = Graph::new(self, std::slice::from_ref(item), conditions)?;
        let other = joins::search(self, &graph, goal)?;
        let goal = goal.among(plan.node.estimate.rows, &self.estimator);
        let cost = |it: &Candidate| goal.cost(it.node.estimate, it.sorted, &self.estimator);
        Ok(if other.sorted > 0 && cost(&other) < cost(&plan) {
            other
        } else {
            plan
        })
    }

    /// The first keys of `ORDER BY`, if sorting all rows by them costs less than computing the other keys for all rows.
    pub(super) fn cheap_keys<'s>(&self, select: &'s Select, node: &Node, wanted: f64) -> &'s [Key] {
        let (stored, input) = (&select.before_sorting.values, node.estimate);
        if input.rows < wanted || !has_suitable_size(node) || !select.before_sorting.sets.is_empty()
        {
            return &[];
        }
        let is_cheap = |key: &&Key| {
            key.expr.is_movable() && !key.expr.reads(&|slot| stored.iter().any(|it| it.0 == slot))
        };
        let (cheap, rest) = select
            .order
            .split_at(select.order.iter().take_while(is_cheap).count());
        let later: Vec<&Expr> = rest
            .iter()
            .map(|key| &key.expr)
            .chain(stored.iter().map(|it| &it.1))
            .collect();
        if cheap.is_empty() || later.is_empty() || later.iter().any(|it| it.is_volatile()) {
            return &[];
        }
        let spared = input.rows - wanted - input.rows / self.estimator.groups(cheap, input.rows);
        let sorting = cost::sort(input, 1.0, ALL).total - input.total;
        if sorting < spared * cost::evaluations(&later) {
            cheap
        } else {
            &[]
        }
    }
}
