//! Semi and anti joins by one inequality. The least or the greatest inner value decides `<` and `>`, and any two different values decide `<>`.

use std::sync::Arc;

use flotilla_sql_types::Result;
use flotilla_sql_types::key::Order;

use super::group::{ALTERNATIVES_MAX, Block, Goal};
use super::select::first_rows;
use super::{append, cost};
use crate::query::logical::{Group, Item};
use crate::query::plan::{Comparison, Expr, JoinKind, Key, Node, Op, Step};

impl Block<'_, '_> {
    /// If `item` is the right side of such a join, a plan for the one or two rows that match every outer row with any match.
    pub(super) fn deciding_rows(
        &mut self,
        item: &Item,
        local: &[&Expr],
        on: &[&Expr],
    ) -> Result<Option<Node>> {
        let (Item::Join(JoinKind::Semi | JoinKind::Anti, group), [condition]) = (item, on) else {
            return Ok(None);
        };
        let Some((comparison, key)) = inequality(condition, item) else {
            return Ok(None);
        };
        // The plan may read rows that satisfy the inequality for no outer row.
        if local.iter().any(|it| it.can_fail())
            || group.items.iter().any(can_fail)
            || self.planner.memo.alternatives >= ALTERNATIVES_MAX
        {
            return Ok(None);
        }
        self.planner.memo.alternatives += 1;
        let is_present = key.expr.copy().not_null();
        is_present.visit_columns(&mut |slot| self.uses[slot] += 1);
        let (items, conditions) = (&group.items[..], [local, &[&is_present]].concat());
        let mut extreme = |is_descending: bool| -> Result<Node> {
            let order = Order {
                is_descending,
                ..Order::ASCENDING
            };
            let keys = [Key {
                order,
                ..key.clone()
            }];
            let plan = self.items(items, conditions.clone(), Goal::new(&keys, 1.0))?;
            Ok(first_rows(
                self.sorted(plan.node, &keys, plan.sorted, 1.0),
                1,
            ))
        };
        Ok(Some(match (comparison, items, local) {
            (Comparison::Less | Comparison::LessOrEqual, ..) => extreme(false)?,
            (Comparison::Greater | Comparison::GreaterOrEqual, ..) => extreme(true)?,
            // An index has all entries of its first value before the second.
            (_, [Item::Table(table)], []) if table.is_indexed(&key.expr) => {
                append(vec![extreme(false)?, extreme(true)?])
            }
            _ => self.two_values(items, conditions, vec![key])?,
        }))
    }

    fn two_values(
        &mut self,
        items: &[Item],
        conditions: Vec<&Expr>,
        keys: Vec<Key>,
    ) -> Result<Node> {
        let goal = Goal {
            counted: &keys,
            ..Goal::new(&[], 2.0)
        };
        let input = self.items(items, conditions, goal)?.node;
        let values = self.estimator.groups(&keys, input.estimate.rows);
        let estimate = cost::grouping(input.estimate, values);
        Ok(first_rows(
            Step::Unique(Arc::new((input, keys))).costing(estimate),
            2,
        ))
    }
}

fn can_fail(item: &Item) -> bool {
    let in_group = |group: &Group| {
        group.conditions.iter().any(Expr::can_fail) || group.items.iter().any(can_fail)
    };
    match item {
        Item::Derived(_) => true,
        Item::Full(_, on) if on.iter().any(Expr::can_fail) => true,
        _ => item.groups().iter().any(in_group),
    }
}

/// For an inequality between an item and something else: the comparison with the item on its left, and that side.
fn inequality(condition: &Expr, item: &Item) -> Option<(Comparison, Key)> {
    let Expr::Apply(Op::Compare(comparison, ty), sides) = condition else {
        return None;
    };
    let is_own = |slot| item.fills(slot);
    let at = (0..2).find(|at| sides[*at].reads_only(&is_own) && !sides[1 - at].reads(&is_own))?;
    let fits = *comparison != Comparison::Equal
        && ty.is_ordered()
        && !condition.is_volatile()
        && !sides[at].can_fail();
    fits.then(|| {
        (
            [*comparison, comparison.mirrored()][at],
            Key::new(sides[at].copy(), *ty),
        )
    })
}
