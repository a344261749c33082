//! Plans the subqueries that remain in expressions after the rewrites.

use std::sync::Arc;

use flotilla_sql_types::key::Order;
use flotilla_sql_types::{Result, budget};

use super::{ALL, Planner};
use crate::query::estimate::table_rows;
use crate::query::logical::{Item, Query};
use crate::query::plan::{Comparison, Expr, Key, Node, Op, Subquery, SubqueryKind};
use crate::query::rewrite::{ROWS_PER_RUN, reduce_to_set};

/// `ANY` and `ALL` over more rows gain more by stopping at the deciding row than by sharing their calls.
const COMPARED_ROWS_MAX: f64 = 16.0;

impl Planner<'_> {
    /// Gives the subqueries of an expression their plans.
    pub(crate) fn plan_subqueries(&mut self, expr: &mut Expr) -> Result<()> {
        let (Expr::Apply(op, operands), false) = (expr, self.statement.subqueries.is_empty())
        else {
            return Ok(());
        };
        if let Op::Subquery(subquery) = op {
            if !self.memo.subqueries.contains_key(&subquery.id) {
                let planned = self.subquery(subquery)?;
                self.memo.subqueries.insert(subquery.id, planned);
            }
            let is_condition = subquery.is_condition;
            *subquery = self.memo.subqueries[&subquery.id].clone();
            if subquery.is_condition != is_condition {
                Arc::make_mut(subquery).is_condition = is_condition;
            }
        }
        self.plan_all(operands)
    }

    pub(super) fn plan_all(&mut self, exprs: &mut [Expr]) -> Result<()> {
        exprs
            .iter_mut()
            .try_for_each(|expr| self.plan_subqueries(expr))
    }

    fn subquery(&mut self, subquery: &Subquery) -> Result<Arc<Subquery>> {
        let is_exists = matches!(subquery.kind, SubqueryKind::Exists);
        let outer = std::mem::replace(&mut self.memo.is_repeated, subquery.is_correlated);
        let mut query = self.statement.subqueries[&subquery.id].copy();
        if let (Query::Select(select), true) = (&mut query, is_exists && !subquery.is_volatile) {
            reduce_to_set(select, self.facts);
        }
        let node = self
            .query(query, if is_exists { 1.0 } else { ALL }, false)?
            .node;
        let node = self.extreme_first(subquery, node)?;
        budget::take_failure()?;
        self.memo.is_repeated = outer;
        let may_hash = is_exists && subquery.is_correlated && !subquery.is_volatile;
        let mut hashed = may_hash.then(|| self.hashed(subquery)).flatten();
        if let Some((expr, _)) = &mut hashed {
            self.plan_subqueries(expr)?;
        }
        let stops_early = subquery.is_correlated
            && matches!(subquery.kind, SubqueryKind::Quantified { .. })
            && node.estimate.rows > COMPARED_ROWS_MAX;
        Ok(Arc::new(Subquery {
            is_batched: !subquery.is_volatile
                && !stops_early
                && hashed.is_none()
                && node.is_batched(is_exists),
            node,
            hashed: hashed.map(Arc::new),
            ..subquery.clone()
        }))
    }

    /// For `<` or `>` with `ANY` or `ALL`, prefers a plan that starts at the deciding end of an index, unless it costs more.
    #[inline(never)]
    fn extreme_first(&mut self, subquery: &Subquery, node: Node) -> Result<Node> {
        let query = &self.statement.subqueries[&subquery.id];
        let (Some((beats, ty)), Query::Select(select)) = (subquery.deciding_extreme(), query)
        else {
            return Ok(node);
        };
        let ([Item::Table(table)], [output]) = (&select.group.items[..], &select.outputs[..])
        else {
            return Ok(node);
        };
        if !select.is_simple()
            || !table.is_indexed(output)
            || select.group.conditions.iter().any(Expr::can_fail)
        {
            return Ok(node);
        }
        let is_descending = beats == Comparison::Greater;
        let order = Order {
            is_descending,
            nulls_first: is_descending,
            ..Order::ASCENDING
        };
        let mut sorted = select.clone();
        sorted.order = vec![Key {
            expr: output.copy(),
            ty,
            order,
        }];
        let other = self.select(sorted, ALL, false)?.node;
        Ok(if other.estimate.total <= node.estimate.total {
            other
        } else {
            node
        })
    }

    /// [`Subquery::hashed`], if only equalities correlate the query, and no index serves them.
    #[inline(never)]
    fn hashed(&mut self, subquery: &Subquery) -> Option<(Expr, usize)> {
        let Query::Select(mut inner) = self.statement.subqueries[&subquery.id].copy() else {
            return None;
        };
        reduce_to_set(&mut inner, self.facts);
        if !inner.is_simple() || !inner.outputs.is_empty() {
            return None;
        }
        let (mut tests, mut values) = (Vec::new(), Vec::new());
        for condition in std::mem::take(&mut inner.group.conditions) {
            match condition.equates(&|_| true) {
                Some((own, outer, ty)) if outer.has_captures() => {
                    tests.push(Op::Compare(Comparison::Equal, ty));
                    values.push(outer.clone());
                    inner.outputs.push(own.clone());
                }
                _ => inner.group.conditions.push(condition),
            }
        }
        // A nested subquery can depend on the outer row through a `WITH` query, without a capture.
        let (mut is_possible, mut rows) = (!tests.is_empty(), 0.0);
        inner.for_each_expr(&mut |expr| {
            is_possible &= !expr.has_captures()
                && (self.statement.commons.is_empty() || !expr.has_correlated_subquery())
        });
        for leaf in inner.group.leaves() {
            let Item::Table(item) = leaf else { return None };
            is_possible &= !inner.outputs.iter().any(|key| item.is_indexed(key));
            rows += table_rows(&item.table);
        }
        let id = is_possible.then(|| self.statement.new_id())?;
        self.statement.subqueries.insert(id, Query::Select(inner));
        let all = Subquery {
            id,
            kind: SubqueryKind::Quantified {
                tests,
                is_all: false,
            },
            captures: Vec::new(),
            is_correlated: false,
            is_condition: true,
            ..subquery.clone()
        };
        let test = Expr::Apply(Op::Subquery(all.into()), values);
        Some((
            Expr::Apply(Op::Coalesce, vec![test, Expr::bool(false)]),
            1 + (rows / ROWS_PER_RUN) as usize,
        ))
    }
}
