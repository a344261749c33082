//! Puts the steps of one `SELECT` in order, above the plan of its `FROM` and `WHERE`.

use std::sync::Arc;

use flotilla_sql_types::Type;
use flotilla_sql_types::key::Order;

use super::{Group, Planner, Wanted};
use crate::query::plan::{
    Aggregate, AggregateCall, Expr, Key, Limit, Lock, LockTarget, Node, SetCall, Window,
};

/// A key of `ORDER BY`, by its position in [`Select::targets`].
pub(crate) struct Ordinal {
    pub(crate) target: usize,
    pub(crate) order: Order,
}

impl Ordinal {
    pub(crate) fn ascending(target: usize) -> Self {
        Self {
            target,
            order: Order::ASCENDING,
        }
    }
}

/// A bound `SELECT`.
#[derive(Default)]
pub(crate) struct Select {
    pub(crate) group: Group,
    /// The number of slots.
    pub(crate) width: usize,
    /// Its columns, then the values that only its clauses need.
    pub(crate) targets: Vec<(Expr, Type)>,
    /// The targets of `GROUP BY`.
    pub(crate) grouping: Vec<usize>,
    pub(crate) aggregates: Vec<AggregateCall>,
    pub(crate) having: Option<Expr>,
    pub(crate) windows: Vec<Window>,
    /// Set-returning functions with their slots, each after those in its arguments.
    pub(crate) sets: Vec<(usize, SetCall)>,
    pub(crate) order: Vec<Ordinal>,
    /// The targets of `DISTINCT`.
    pub(crate) distinct: Vec<usize>,
    pub(crate) locks: Vec<LockTarget>,
    /// Whether a row of the first locked table is returned only once.
    pub(crate) locks_once: bool,
    pub(crate) count: Option<Expr>,
    pub(crate) has_ties: bool,
    pub(crate) offset: Option<Expr>,
}

impl Select {
    /// The plan that returns the first `columns` targets.
    pub(crate) fn plan(mut self, columns: usize) -> Node {
        let planner = Planner {
            needed: self.needed(),
        };
        let group = std::mem::take(&mut self.group);
        let recheck =
            (!self.locks.is_empty() && group.is_plain()).then(|| group.conditions.clone());
        let is_grouped =
            !self.grouping.is_empty() || !self.aggregates.is_empty() || self.having.is_some();
        let (mut node, is_ordered) = if is_grouped {
            (self.aggregate(&planner, group), false)
        } else if self.sets.is_empty() && self.windows.is_empty() {
            let keys = &self.keys(&self.order);
            planner.group(
                group,
                Wanted {
                    keys,
                    is_limited: self.count.is_some(),
                },
            )
        } else {
            (planner.group(group, Wanted::default()).0, false)
        };
        for window in std::mem::take(&mut self.windows) {
            let keys = [&window.partition[..], &window.order].concat();
            if !keys.is_empty() {
                node = Node::Sort(Arc::new((node, keys)));
            }
            node = Node::Window(Arc::new((node, window)));
        }
        node = project_sets(node, std::mem::take(&mut self.sets));
        let sorted = self
            .order
            .iter()
            .map(|key| key.target)
            .filter(|_| !is_ordered || self.has_ties);
        node = self.compute(node, sorted.chain(self.distinct.iter().copied()).collect());
        if !is_ordered && !self.order.is_empty() {
            node = Node::Sort(Arc::new((node, self.keys(&self.order))));
        }
        if !self.distinct.is_empty() {
            node = Node::Unique(Arc::new((node, self.hash_keys(&self.distinct))));
        }
        let ties = if self.has_ties {
            self.keys(&self.order)
        } else {
            Vec::new()
        };
        if !self.locks.is_empty() {
            let (targets, is_distinct) = (self.locks, self.locks_once);
            node = Node::Lock(Arc::new(Lock {
                input: node,
                targets,
                recheck,
                is_distinct,
            }));
        }
        if self.count.is_some() || self.offset.is_some() {
            node = Node::Limit(Arc::new(Limit {
                input: node,
                count: self.count,
                ties,
                offset: self.offset,
            }));
        }
        node.project(
            self.width,
            self.targets
                .into_iter()
                .take(columns)
                .map(|t| t.0)
                .collect(),
        )
    }

    /// For each slot, whether something reads it.
    fn needed(&self) -> Vec<bool> {
        let mut needed = vec![false; self.width];
        let mut mark = |slot: usize| needed[slot] = true;
        self.group.visit_columns(&mut mark);
        self.locks.iter().for_each(|target| mark(target.key_slot()));
        let exprs = self
            .targets
            .iter()
            .map(|target| &target.0)
            .chain(&self.having);
        let exprs = exprs.chain(self.aggregates.iter().flat_map(AggregateCall::exprs));
        let exprs = exprs.chain(self.sets.iter().flat_map(|set| &set.1.arguments));
        let exprs = exprs.chain(self.windows.iter().flat_map(Window::exprs));
        exprs.for_each(|expr| expr.visit_columns(&mut mark));
        needed
    }

    fn keys(&self, order: &[Ordinal]) -> Vec<Key> {
        let key = |key: &Ordinal| {
            let (expr, ty) = self.targets[key.target].clone();
            Key {
                expr,
                ty,
                order: key.order,
            }
        };
        order.iter().map(key).collect()
    }

    fn hash_keys(&self, targets: &[usize]) -> Vec<Key> {
        self.keys(
            &targets
                .iter()
                .map(|at| Ordinal::ascending(*at))
                .collect::<Vec<_>>(),
        )
    }

    /// Stores those of the targets in slots that must not be evaluated twice for a row.
    fn compute(&mut self, input: Node, targets: Vec<usize>) -> Node {
        let mut computed = Vec::new();
        for at in targets {
            let expr = &mut self.targets[at].0;
            if expr.is_volatile() || expr.may_wait() {
                computed.push((
                    self.width,
                    std::mem::replace(expr, Expr::column(self.width)),
                ));
                self.width += 1;
            }
        }
        if computed.is_empty() {
            input
        } else {
            Node::Compute(Arc::new((input, computed)))
        }
    }

    /// The plan up to `HAVING`.
    fn aggregate(&mut self, planner: &Planner, group: Group) -> Node {
        let calls = std::mem::take(&mut self.aggregates);
        let extremes = self
            .grouping
            .is_empty()
            .then(|| planner.extremes(&group, &calls))
            .flatten();
        let mut input = extremes.unwrap_or_else(|| planner.group(group, Wanted::default()).0);
        // The set-returning functions within keys run before the rows are grouped.
        let mut read: Vec<usize> = self
            .grouping
            .iter()
            .flat_map(|at| self.targets[*at].0.columns())
            .collect();
        for (slot, set) in self.sets.iter().rev() {
            if read.contains(slot) {
                read.extend(set.arguments.iter().flat_map(Expr::columns));
            }
        }
        input = project_sets(
            input,
            self.sets
                .extract_if(.., |set| read.contains(&set.0))
                .collect(),
        );
        input = self.compute(input, self.grouping.clone());
        let keys = self.hash_keys(&self.grouping);
        let node = Node::Aggregate(Arc::new(Aggregate { input, keys, calls }));
        node.filter(self.having.take().into_iter().collect())
    }
}

/// Runs set-returning functions: first those whose arguments have none, and so on.
fn project_sets(mut node: Node, mut sets: Vec<(usize, SetCall)>) -> Node {
    while !sets.is_empty() {
        let pending: Vec<usize> = sets.iter().map(|set| set.0).collect();
        let waits = |expr: &Expr| expr.reads(&|slot| pending.contains(&slot));
        let ready = sets
            .extract_if(.., |set| !set.1.arguments.iter().any(waits))
            .collect();
        node = Node::ProjectSet(Arc::new((node, ready)));
    }
    node
}
