//! Rewrites that dissolve `WITH` queries, views and subqueries in `FROM`, so that their tables take part in the join order.

use std::ops::Range;

use flotilla_sql_types::budget;

use super::{ITEMS_MAX, Rewriter};
use crate::query::logical::{Derived, Group, Item, Query, Select};
use crate::query::plan::{Expr, JoinKind};

/// Each level of `NOT MATERIALIZED` queries can double the size of a plan.
const COPIES_MAX: usize = 32;
/// The most nodes that the copies of one column's expression may add, and the height that expressions may reach.
const COPIED_NODES_MAX: usize = 1000;
const HEIGHT_MAX: usize = 150;

/// A `WITH` query without effects becomes a subquery, if it has one reference or is `NOT MATERIALIZED`.
pub(super) fn inline_with(select: &mut Select, rewriter: &mut Rewriter<'_>) {
    let statement = &mut *rewriter.statement;
    select.group.for_each_item(&mut |item| {
        if let Item::Derived(derived) = item
            && let Query::Common(id) = derived.query
        {
            let common = &statement.commons[&id];
            let is_shared = common.references > 1;
            if !common.is_materialized.unwrap_or(is_shared)
                && (!is_shared || statement.copies < COPIES_MAX)
            {
                statement.copies += usize::from(is_shared);
                derived.query = common.query.copy();
            }
        }
    });
}

/// A subquery that only joins, filters and projects is replaced by its items and conditions.
pub(super) fn derived_tables(select: &mut Select, rewriter: &mut Rewriter<'_>) {
    while select
        .group
        .any_leaf(&mut |leaf| matches!(leaf, Item::Derived(_)))
        && budget::check().is_ok()
    {
        let mut parent = Parent {
            uses: select.uses(),
            height: 0,
            items: select.group.leaves().len(),
            width: select.width,
        };
        select.for_each_expr(&mut |expr| parent.height = parent.height.max(expr.height()));
        let Some((slots, outputs)) = parent.merge_one(&mut select.group, false) else {
            return;
        };
        select.width = parent.width;
        select.for_each_expr(&mut |expr| {
            expr.replace(&mut |part| {
                let slot = part.as_column().filter(|slot| slots.contains(slot))?;
                outputs.get(slot - slots.start).map(Expr::copy)
            });
        });
        rewriter.has_progressed = true;
    }
}

/// The `SELECT` that takes the items.
struct Parent {
    uses: Vec<usize>,
    /// That of its highest expression.
    height: usize,
    items: usize,
    width: usize,
}

impl Parent {
    /// Returns the slots of the subquery that it has merged, and the expressions that replace them.
    fn merge_one(
        &mut self,
        group: &mut Group,
        is_nullable: bool,
    ) -> Option<(Range<usize>, Vec<Expr>)> {
        for (at, item) in group.items.iter_mut().enumerate() {
            if let Item::Derived(derived) = item
                && self.can_merge(derived, at == 0, is_nullable)
                && let Query::Select(inner) = &mut derived.query
            {
                let (mut inner, slots) = (std::mem::take(inner), derived.slots.clone());
                relocate(&mut inner, self.width, derived);
                self.width += inner.width;
                group.items.remove(at);
                group.insert(at, inner.group);
                return Some((slots, inner.outputs));
            }
            let is_nullable = matches!(item, Item::Join(JoinKind::Left, _) | Item::Full(..));
            for inner in item.groups_mut() {
                if let Some(merged) = self.merge_one(inner, is_nullable) {
                    return Some(merged);
                }
            }
        }
        None
    }

    fn can_merge(&self, derived: &Derived, is_first: bool, is_nullable: bool) -> bool {
        let Query::Select(inner) = &derived.query else {
            return false;
        };
        let items = inner.group.leaves().len();
        let can_replace = |(output, slot): (&Expr, usize)| {
            // An outer join turns slots into nulls, but not every expression over them.
            self.uses[slot] == 0
                || ((!is_nullable || passes_nulls(output))
                    && (self.uses[slot] - 1) * (output.nodes() - 1) <= COPIED_NODES_MAX
                    && self.height + output.height() <= HEIGHT_MAX)
        };
        inner.is_simple()
            && !derived.is_volatile
            && !has_guard(&inner.group)
            && !inner.outputs.iter().any(Expr::is_volatile)
            && (!derived.is_numbered || self.uses[derived.slots.end - 1] == 0)
            && (items > 0 || !is_first)
            && (items <= 1 || self.items + items <= ITEMS_MAX)
            && derived
                .captures
                .iter()
                .all(|it| it.1.is_movable() && it.1.nodes() <= HEIGHT_MAX)
            && inner.outputs.iter().zip(derived.columns()).all(can_replace)
    }
}

/// Whether a condition on captured values alone may prevent an error in a join key or a function. A join would compute those first.
fn has_guard(group: &Group) -> bool {
    let is_captured = |expr: &Expr| expr.has_captures() && !expr.has_columns();
    let can_fail = |expr: &Expr| {
        let mut merged = expr.clone();
        merged.replace(&mut |part| matches!(part, Expr::Outer(_)).then(|| Expr::column(0)));
        merged.can_fail()
    };
    let needs_guard = |condition: &Expr| {
        condition.has_columns() && condition.any(&mut |part| is_captured(part) && can_fail(part))
    };
    group.conditions.iter().any(is_captured)
        && (group.conditions.iter().any(needs_guard)
            || group.any_leaf(&mut |leaf| {
                matches!(leaf, Item::Derived(it) if matches!(it.query, Query::Function(_)))
            }))
}

/// Whether an expression is null, and raises no error, if all of its columns are null.
fn passes_nulls(output: &Expr) -> bool {
    let is_strict = |expr: &Expr| expr.is_strict(&|_| true);
    is_strict(output) && !output.any(&mut |part| !is_strict(part) && part.can_fail())
}

/// Moves the slots of a simple `SELECT` up by `offset`, and replaces its captured values by their expressions.
fn relocate(inner: &mut Select, offset: usize, around: &Derived) {
    let captures = &around.captures;
    let mut translate = |expr: &mut Expr| {
        expr.replace(&mut |part| match part {
            Expr::Column(slot, _) => Some(Expr::column(slot + offset)),
            Expr::Outer(id) => captures.iter().find(|it| it.0 == *id).map(|it| it.1.copy()),
            _ => None,
        });
    };
    inner.for_each_expr(&mut translate);
    inner.group.for_each_item(&mut |item| match item {
        Item::Table(table) => {
            table.base += offset;
            for index in &mut table.indexes {
                index
                    .parts
                    .iter_mut()
                    .chain(&mut index.predicate)
                    .for_each(translate);
            }
        }
        Item::Derived(derived) => {
            derived.slots = derived.slots.start + offset..derived.slots.end + offset;
            if derived.is_wrapped {
                derived.captures.extend_from_slice(captures);
                derived.is_wrapped = around.is_wrapped;
            }
        }
        Item::Join(..) | Item::Full(..) => {}
    });
}
