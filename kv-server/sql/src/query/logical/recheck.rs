//! Derives the tests for a row that changes before the statement gets its lock. Rewrites move conditions, so the binder calls this first.

use super::{Query, Select, Statement};
use crate::query::plan::{Comparison, Expr, Key, LockTarget, Op, Recheck, Subquery, SubqueryKind};

impl Select {
    /// Locks the rows of tables.
    pub(crate) fn lock(&mut self, targets: Vec<LockTarget>, statement: &Statement) {
        let is_locked = |slot| (targets.iter()).any(|it| (it.base..=it.key_slot()).contains(&slot));
        let mut recheck = Recheck::default();
        for item in &self.group.items {
            item.visit_columns(&mut |slot| {
                if is_locked(slot) {
                    recheck.joined.push(Expr::column(slot));
                }
            });
        }
        for condition in &self.group.conditions {
            if !condition.reads(&is_locked) && !condition.is_volatile() {
                continue;
            }
            if let Expr::Apply(Op::Subquery(query), operands) = condition
                && operands.iter().all(Expr::is_movable)
            {
                if let Some(keys) = keys_of_in(query, operands) {
                    recheck.matched.extend(keys);
                    continue;
                }
                (recheck.matched).extend(keys_of_exists(query, operands, statement));
            }
            recheck.conditions.push(condition.clone());
        }
        (self.recheck, self.locks) = (recheck, targets);
    }
}

/// The left side of an `IN` whose subquery does not read the row.
fn keys_of_in(query: &Subquery, operands: &[Expr]) -> Option<Vec<Key>> {
    let SubqueryKind::Quantified {
        tests,
        is_all: false,
    } = &query.kind
    else {
        return None;
    };
    let (values, captured) = operands.split_at(tests.len());
    if captured.iter().any(Expr::has_columns) {
        return None;
    }
    let key = |(test, value): (&Op, &Expr)| match test {
        Op::Compare(Comparison::Equal, ty) => Some(Key::new(value.clone(), *ty)),
        _ => None,
    };
    tests.iter().zip(values).map(key).collect()
}

/// The values of the row that the `WHERE` of an `EXISTS` equates with its own.
fn keys_of_exists(query: &Subquery, captured: &[Expr], statement: &Statement) -> Vec<Key> {
    let select = match (&query.kind, statement.subqueries.get(&query.id)) {
        (SubqueryKind::Exists, Some(Query::Select(select)))
            if !query.is_volatile && !select.is_grouped && select.offset.is_none() =>
        {
            select
        }
        _ => return Vec::new(),
    };
    let key = |condition: &Expr| {
        let Expr::Apply(Op::Compare(Comparison::Equal, ty), sides) = condition else {
            return None;
        };
        let (outer, _) = [(&sides[0], &sides[1]), (&sides[1], &sides[0])]
            .into_iter()
            .find(|(outer, own)| {
                !outer.has_columns() && !outer.may_wait() && !own.has_captures()
            })?;
        let mut value = outer.clone();
        value.replace(&mut |part| {
            let at = (query.captures.iter()).position(|id| *part == Expr::Outer(*id))?;
            Some(captured[at].clone())
        });
        Some(Key::new(value, *ty))
    };
    select.group.conditions.iter().filter_map(key).collect()
}
