//! Rewrites that move conditions and limits towards the tables.

use flotilla_sql_syntax::ast::SetOperator;
use flotilla_sql_types::Value;

use super::Rewriter;
use crate::query::logical::{Derived, Item, Query, Select, Statement};
use crate::query::plan::{Builtin, Comparison, Expr, Key, Op, WindowFunction};

/// A condition grows with each subquery that it enters. It stops at this height, or before it gains this many nodes at once.
const HEIGHT_MAX: usize = 150;
const ADDED_NODES_MAX: usize = 1000;

/// A condition of `HAVING` without aggregates moves to `WHERE`.
pub(super) fn having(select: &mut Select, rewriter: &mut Rewriter<'_>) {
    // Without keys there is a group even if there is no row.
    if select.grouping.is_empty()
        || select
            .sets
            .as_ref()
            .is_some_and(|sets| !sets.empty.is_empty())
    {
        return;
    }
    for condition in std::mem::take(&mut select.having) {
        if condition.is_movable() && !condition.reads(&|slot| !select.group.fills(slot)) {
            select.group.conditions.push(condition);
            rewriter.has_progressed = true;
        } else {
            select.having.push(condition);
        }
    }
}

/// A condition on the columns of one subquery moves into it.
pub(super) fn conditions(select: &mut Select, rewriter: &mut Rewriter<'_>) {
    select.group.for_each_group(&mut |group| {
        for item in &mut group.items {
            let Item::Derived(derived) = item else {
                continue;
            };
            group.conditions.retain(|condition| {
                !(condition.reads_only(&|slot| derived.slots.contains(&slot))
                    && push_condition(derived, condition, rewriter.statement))
            });
        }
    });
}

/// Makes a subquery apply a condition, if it can. The subquery captures the other values that the condition reads.
pub(crate) fn push_condition(
    derived: &mut Derived,
    condition: &Expr,
    statement: &mut Statement,
) -> bool {
    let (columns, mut captures) = (derived.columns(), Vec::new());
    let reads_number = derived.is_numbered && condition.reads(&|slot| slot == columns.end);
    if reads_number || !condition.is_movable() || condition.height() > HEIGHT_MAX {
        return false;
    }
    let mut condition = condition.clone();
    condition.replace(&mut |part| match part {
        Expr::Column(slot, _) if columns.contains(slot) => Some(Expr::column(slot - columns.start)),
        Expr::Column(..) | Expr::Outer(_) => {
            let id = statement.new_id();
            captures.push((id, part.clone()));
            Some(Expr::Outer(id))
        }
        _ => None,
    });
    let is_accepted = match &derived.query {
        Query::Select(select) => accepts(select, &condition),
        query => matches!(query, Query::Append(_) | Query::SetOperation { .. }),
    };
    if is_accepted {
        filter(&mut derived.query, &condition, columns.len());
        derived.captures.append(&mut captures);
    }
    is_accepted
}

/// The expression of an output, even if it is a key of `DISTINCT` or `ORDER BY` that is computed into a slot.
fn definition(select: &Select, at: usize) -> &Expr {
    let (output, mut stored) = (&select.outputs[at], select.before_sorting.values.iter());
    stored
        .find(|(slot, _)| output.as_column() == Some(*slot))
        .map_or(output, |(_, value)| value)
}

/// Whether a condition on the outputs gives the same result in `WHERE` or `HAVING`.
fn accepts(select: &Select, condition: &Expr) -> bool {
    // A condition on an aggregate saves no work, and with captured values it would keep runs from sharing the groups.
    let is_known = |slot| {
        select.group.fills(slot)
            || (select.aggregates.iter().any(|call| call.slot == slot) && !condition.has_captures())
    };
    let (mut is_safe, mut added) = (!select.is_limited(), 0);
    condition.visit_columns(&mut |at| {
        let output = definition(select, at);
        let is_key = |keys: &[Key]| keys.iter().any(|key| key.expr == select.outputs[at]);
        is_safe = is_safe
            && !output.is_volatile()
            && !output.reads(&|slot| !is_known(slot))
            && (select.distinct.is_empty() || is_key(&select.distinct))
            && select
                .windows
                .iter()
                .all(|window| is_key(&window.partition));
        if is_safe {
            added += output.nodes() - 1;
            is_safe = added <= ADDED_NODES_MAX;
        }
    });
    is_safe
}

fn filter(query: &mut Query, condition: &Expr, columns: usize) {
    let parts = match query {
        Query::Append(parts) => &mut parts[..],
        Query::SetOperation {
            operator: SetOperator::Except,
            sides,
            ..
        } if condition.can_fail() => &mut sides[..1],
        Query::SetOperation { sides, .. } => &mut sides[..],
        _ => {
            let select = query.as_select(columns, &|select| accepts(select, condition));
            let mut condition = condition.copy();
            condition.replace(&mut |part| Some(definition(select, part.as_column()?).copy()));
            if !select.locks.is_empty() {
                select.recheck.conditions.push(condition.copy());
            }
            return match select.is_grouped {
                true => select.having.push(condition),
                false => select.group.conditions.push(condition),
            };
        }
    };
    for part in parts {
        filter(part, condition, columns);
    }
}

/// `ORDER BY` with `LIMIT` is repeated in a subquery that is all of `FROM`, and in each part of its `UNION ALL`.
pub(super) fn limit(select: &mut Select, rewriter: &mut Rewriter<'_>) {
    if !select.maps_rows()
        || select.has_ties
        || select.order.is_empty()
        || !select.group.conditions.is_empty()
    {
        return;
    }
    let ([Item::Derived(derived)], Some(count)) = (&mut select.group.items[..], &select.count)
    else {
        return;
    };
    let columns = derived.columns();
    if derived.is_volatile
        || !select
            .order
            .iter()
            .all(|key| key.expr.as_column().is_some_and(|it| columns.contains(&it)))
    {
        return;
    }
    let number = |expr: &Expr| rewriter.facts.pin(expr)?.as_int().filter(|it| *it >= 0);
    let offset = select.offset.as_ref().map_or(Some(0), number);
    if let Some(rows) = offset.and_then(|offset| offset.checked_add(number(count)?)) {
        keep_first(&mut derived.query, &select.order, columns.start, rows);
    }
}

/// Makes each part of a subquery, whose columns are in the slots from `base` on, return only its first rows where it can.
pub(crate) fn keep_first(query: &mut Query, order: &[Key], base: usize, rows: i64) {
    match query {
        Query::Append(parts) => parts
            .iter_mut()
            .for_each(|part| keep_first(part, order, base, rows)),
        Query::Select(select)
            if select.order.is_empty()
                && !select.is_limited()
                && select.locks.is_empty()
                && select.outputs.iter().all(Expr::is_movable) =>
        {
            select.order = order.to_vec();
            for key in &mut select.order {
                key.expr
                    .replace(&mut |part| Some(select.outputs[part.as_column()? - base].copy()));
            }
            select.order.retain(|key| key.expr.has_columns());
            select.count = Some(Expr::Constant(Value::Int(rows)));
        }
        _ => {}
    }
}

/// An upper bound on the `row_number` of a subquery's only partition becomes its `LIMIT`.
pub(super) fn row_numbers(select: &mut Select, rewriter: &mut Rewriter<'_>) {
    use Comparison::{Equal, Less, LessOrEqual};
    for item in &mut select.group.items {
        let Item::Derived(derived) = item else {
            continue;
        };
        let (columns, Query::Select(inner)) = (derived.columns(), &mut derived.query) else {
            continue;
        };
        let [window] = &inner.windows[..] else {
            continue;
        };
        let keeps_order = inner.order.is_empty()
            && inner.distinct.is_empty()
            && inner.before_sorting.sets.is_empty();
        if derived.is_volatile || !keeps_order || inner.is_limited() || !window.partition.is_empty()
        {
            continue;
        }
        let bound = |condition: &Expr| {
            let Expr::Apply(Op::Compare(Equal | Less | LessOrEqual, _), sides) = condition else {
                return None;
            };
            let column = sides[0].as_column().filter(|slot| columns.contains(slot))?;
            let slot = inner.outputs[column - columns.start].as_column()?;
            window.calls.iter().find(|call| {
                call.slot == slot
                    && matches!(call.function, WindowFunction::Builtin(Builtin::RowNumber))
            })?;
            rewriter.facts.pin(&sides[1])?.as_int()
        };
        let rows = select.group.conditions.iter().filter_map(bound).min();
        inner.count = rows.map(|rows| Expr::Constant(Value::Int(rows.max(0))));
    }
}
