//! The planner: turns a logical plan into the physical plan with the least estimated cost.
//!
//! It rewrites each `SELECT`, and then plans it from the tables upwards. `access` chooses among the ways that `index` finds to read a table.
//! `group` plans the other items of `FROM`, `graph` relates the items to each other, and `joins` searches for their order. `select` adds the
//! remaining clauses. All of them compare plans by `cost`.

mod access;
mod addresses;
mod cost;
mod early_sort;
mod graph;
mod group;
mod index;
mod inequality;
mod inverted;
mod joins;
mod point;
mod prefilter;
mod select;
mod subqueries;

use std::collections::BTreeMap;
use std::sync::Arc;

use flotilla_sql_syntax::ast::SetOperator;
use flotilla_sql_types::{Result, budget};

use super::estimate::Facts;
use super::logical::{Query, Statement};
use super::plan::{
    Common, Estimate, Expr, Node, Recursive, SetCall, SetFunction, SetOperation, Step, Subquery,
};

/// As a number of wanted rows.
const ALL: f64 = f64::INFINITY;
/// The assumed rows of a function or a writing `WITH` query, and the assumed steps of a recursion.
const UNKNOWN_ROWS: f64 = 10.0;
const RECURSION_STEPS: f64 = 10.0;

/// The plan of a query.
#[derive(Clone)]
struct Planned {
    node: Node,
    /// The distinct values of each column. If this is empty, all rows are assumed to differ.
    distinct: Vec<f64>,
}

/// The planner's state for one statement, whose plans share their subqueries.
#[derive(Default)]
pub(super) struct Memo {
    subqueries: BTreeMap<usize, Arc<Subquery>>,
    /// The `WITH` queries and the work tables, with their heights.
    commons: BTreeMap<usize, (Planned, usize)>,
    /// The most joins, windows and subqueries that call each other in the plans so far. Rewrites can raise it.
    pub(super) height: usize,
    /// How often a subquery or a nested join has been planned once more, as the inner side of a nested loop.
    alternatives: usize,
    /// Whether the query being planned is part of a correlated subquery, and reads no work table.
    is_repeated: bool,
}

pub(super) struct Planner<'a> {
    pub(super) statement: &'a mut Statement,
    pub(super) memo: &'a mut Memo,
    pub(super) facts: &'a Facts<'a>,
}

/// A step that makes its rows from nothing.
fn generated(step: Step, rows: f64) -> Node {
    let rows = rows.max(1.0);
    step.costing(Estimate {
        rows,
        width: 8.0,
        startup: 0.0,
        total: rows * cost::ROW,
    })
}

/// The estimate for reading nodes in turn.
fn concatenated(nodes: &[Node]) -> Estimate {
    let sum = |a: Estimate, b: Estimate| Estimate {
        rows: a.rows + b.rows,
        total: a.total + b.total,
        ..a
    };
    let all = nodes.iter().map(|node| node.estimate).reduce(sum);
    all.unwrap_or(Estimate {
        rows: UNKNOWN_ROWS,
        ..Estimate::default()
    })
}

fn append(nodes: Vec<Node>) -> Node {
    let estimate = concatenated(&nodes);
    Step::Append(nodes.into()).costing(estimate)
}

/// A query that runs once whatever the plan, so that a reference costs only the reading of its rows.
fn shared(id: usize, name: String, node: Node) -> Node {
    let estimate = Estimate {
        startup: 0.0,
        total: node.estimate.rows * cost::ROW,
        ..node.estimate
    };
    Step::Common(Arc::new(Common {
        id,
        name,
        has_effects: node.has_effects(),
        node,
    }))
    .costing(estimate)
}

impl Step {
    fn costing(self, estimate: Estimate) -> Node {
        Node {
            step: self,
            estimate,
        }
    }
}

impl Planner<'_> {
    pub(super) fn plan(&mut self, query: Query) -> Result<Node> {
        let planned = self.query(query, ALL, false)?;
        budget::take_failure().map(|()| planned.node)
    }

    /// Plans for a reader that stops after `wanted` rows. Only a query in `FROM` needs [`Planned::distinct`].
    fn query(&mut self, query: Query, wanted: f64, is_in_from: bool) -> Result<Planned> {
        let node = match query {
            Query::Select(select) => return self.select(select, wanted, is_in_from),
            Query::Common(id) | Query::WorkTable(id) => return self.common(id),
            Query::Values(mut rows) => {
                if rows.iter().flatten().any(Expr::may_wait) {
                    Arc::make_mut(&mut rows)
                        .iter_mut()
                        .try_for_each(|row| self.plan_all(row))?;
                }
                let count = rows.len() as f64;
                generated(Step::Values(rows), count)
            }
            Query::Function(mut call) => {
                self.plan_all(&mut call.arguments)?;
                let rows = self.function_rows(&call).unwrap_or(UNKNOWN_ROWS);
                generated(Step::Function(call.into()), rows)
            }
            Query::With(ids, query) => {
                let node = self.query(*query, wanted, false)?.node;
                let estimate = node.estimate;
                Step::With(Arc::new((ids, node))).costing(estimate)
            }
            Query::Append(parts) => {
                let mut nodes = Vec::with_capacity(parts.len());
                for part in parts {
                    nodes.push(self.query(part, wanted, false)?.node);
                }
                append(nodes)
            }
            Query::SetOperation {
                operator,
                is_all,
                sides,
                types,
            } => {
                let [left, right] = *sides;
                let sides = [self.plan(left)?, self.plan(right)?];
                let (both, [left, right]) = (concatenated(&sides), sides);
                let rows = match operator {
                    SetOperator::Union => both.rows,
                    SetOperator::Intersect => left.estimate.rows.min(right.estimate.rows),
                    SetOperator::Except => left.estimate.rows,
                };
                let operation = SetOperation {
                    operator,
                    is_all,
                    left,
                    right,
                    types,
                };
                Step::SetOperation(Arc::new(operation))
                    .costing(cost::grouping(both, rows).blocked(1.0))
            }
            Query::Recursive {
                id,
                terms,
                distinct,
            } => {
                let [first, step] = *terms;
                let first = self.plan(first)?;
                let node = generated(Step::WorkTable(Arc::new(id)), first.estimate.rows);
                self.memo.commons.insert(
                    id,
                    (
                        Planned {
                            node,
                            distinct: Vec::new(),
                        },
                        0,
                    ),
                );
                let outer = std::mem::take(&mut self.memo.is_repeated);
                let (step, mut estimate) = (self.plan(step)?, first.estimate);
                self.memo.is_repeated = outer;
                estimate.rows += RECURSION_STEPS * step.estimate.rows;
                estimate.total += RECURSION_STEPS * step.estimate.total;
                Step::Recursive(Arc::new(Recursive {
                    id,
                    first,
                    step,
                    distinct,
                }))
                .costing(estimate)
            }
        };
        Ok(Planned {
            node,
            distinct: Vec::new(),
        })
    }

    fn common(&mut self, id: usize) -> Result<Planned> {
        let tallest = std::mem::take(&mut self.memo.height);
        if !self.memo.commons.contains_key(&id) {
            let common = &self.statement.commons[&id];
            let (name, query) = (common.name.clone(), common.query.copy());
            let outer = std::mem::take(&mut self.memo.is_repeated);
            let Planned { node, distinct } = self.query(query, ALL, true)?;
            self.memo.is_repeated = outer;
            let node = shared(id, name, node);
            self.memo
                .commons
                .insert(id, (Planned { node, distinct }, self.memo.height));
        }
        let (planned, height) = self.memo.commons[&id].clone();
        self.memo.height = tallest.max(height);
        Ok(planned)
    }

    fn function_rows(&self, call: &SetCall) -> Option<f64> {
        let function = match &call.function {
            SetFunction::Builtin(function) => function,
            SetFunction::Routine(it) => {
                return Some(if it.routine.returns_set {
                    f64::from(it.routine.rows).min(1e12)
                } else {
                    1.0
                });
            }
            _ => return None,
        };
        let size = |expr| self.facts.size(expr);
        match (function.name, &call.arguments[..]) {
            ("unnest", [array, ..]) => size(array),
            ("generate_series", [first, last, step @ ..]) => {
                let step = step
                    .first()
                    .map_or(Some(1.0), size)
                    .filter(|step| *step != 0.0)?;
                Some((size(last)? - size(first)?) / step + 1.0)
            }
            _ => None,
        }
    }
}
