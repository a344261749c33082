//! Rewrites that turn subqueries in expressions into joins. The executor caches the results of the others by their captured values.

use flotilla_sql_types::Value;

use super::{ITEMS_MAX, Rewriter};
use crate::query::estimate::{Estimator, Facts, restrictions, table_rows};
use crate::query::logical::{Derived, Group, Item, Query, Select, TableItem};
use crate::query::plan::{Comparison, Expr, JoinKind, Key, Op, SubqueryKind};

/// Starting a subquery costs about as much as reading and grouping this many rows.
pub(crate) const ROWS_PER_RUN: f64 = 30.0;
/// Fetching a row through an index costs about as much as scanning this many.
const ROWS_PER_FETCH: f64 = 8.0;
/// Each join is a copy of its subquery, so nested subqueries with several references would grow exponentially.
const JOINS_PER_SUBQUERY_MAX: usize = 16;

/// `EXISTS` and `IN` become semi joins. `NOT EXISTS` becomes an anti join, and so does `NOT IN` where nulls allow it.
pub(super) fn unnest(select: &mut Select, rewriter: &mut Rewriter<'_>) {
    if rewriter.statement.subqueries.is_empty() {
        return;
    }
    let mut items = select.group.leaves().len();
    select.group.for_each_group(&mut |group| {
        lift_from_semi_joins(group);
        for condition in std::mem::take(&mut group.conditions) {
            if items < ITEMS_MAX
                && let Some((join, rest)) = as_join(&condition, group, &mut select.width, rewriter)
            {
                group.items.push(join);
                group.conditions.extend(rest);
                items += 1;
                rewriter.has_progressed = true;
            } else {
                group.conditions.push(condition);
            }
        }
    });
}

/// Moves a nested `EXISTS` out of a semi join whose rows it does not read, so that it can become a join itself.
fn lift_from_semi_joins(group: &mut Group) {
    for item in &mut group.items {
        let Item::Join(JoinKind::Semi, Group { items, conditions }) = item else {
            continue;
        };
        group.conditions.extend(conditions.extract_if(.., |condition| {
            let test = if let Expr::Apply(Op::Not, negated) = &*condition { &negated[0] } else { &*condition };
            matches!(test, Expr::Apply(Op::Subquery(query), _) if matches!(query.kind, SubqueryKind::Exists) && !query.is_volatile)
                && test.reads_only(&|slot| !items.iter().any(|item| item.fills(slot)))
        }));
    }
}

/// The join that replaces a condition, and what the join leaves to test.
fn as_join(
    condition: &Expr,
    group: &Group,
    width: &mut usize,
    rewriter: &mut Rewriter<'_>,
) -> Option<(Item, Option<Expr>)> {
    let (kind, test) = match condition {
        Expr::Apply(Op::Not, negated) => (JoinKind::Anti, &negated[0]),
        _ => (JoinKind::Semi, condition),
    };
    let Expr::Apply(Op::Subquery(subquery), operands) = test else {
        return None;
    };
    let tests = match &subquery.kind {
        SubqueryKind::Exists => &[][..],
        SubqueryKind::Quantified {
            tests,
            is_all: false,
        } => tests,
        _ => return None,
    };
    if subquery.is_volatile
        || !operands.iter().all(Expr::is_movable)
        || !test.reads_only(&|slot| group.fills(slot))
    {
        return None;
    }
    let (values, captured) = operands.split_at(tests.len());
    let mut query = rewriter.statement.subqueries[&subquery.id].copy();
    let is_correlated = captured.iter().any(Expr::has_columns);
    let (mut is_simple, mut is_two_valued, mut rest) = (false, tests.is_empty(), None);
    if let Query::Select(inner) = &mut query {
        reduce_to_set(inner, rewriter.facts);
        is_simple = inner.is_simple() && !inner.group.items.is_empty();
        // A loop would repeat the subquery's joins for each row. The executor reads them once, and only as far as it must.
        if is_simple
            && inner.group.leaves().len() > 1
            && !subquery.is_correlated
            && subquery.deciding_extreme().is_some()
            && !values[0].can_fail()
            && !inner.group.conditions.iter().any(Expr::is_never_true)
        {
            return None;
        }
        is_two_valued = tests.iter().all(|test| matches!(test, Op::Compare(..)))
            && values.iter().all(|value| group.is_never_null(value))
            && inner
                .outputs
                .iter()
                .all(|output| inner.group.is_never_null(output));
        if let ([Op::Compare(Comparison::Equal, _)], [value]) = (tests, values)
            && kind == JoinKind::Anti
            && !is_two_valued
            && is_correlated
            && value.has_columns()
            && returns_selective_key(inner, rewriter.facts)
        {
            // A null finds no match, but passes only if the subquery has no rows.
            let branches = vec![value.copy().not_null(), condition.copy()];
            rest = Some(Expr::Apply(Op::Or, branches));
        }
    }
    if (kind == JoinKind::Anti && !is_two_valued && rest.is_none()) || (!is_simple && is_correlated)
    {
        return None;
    }
    let joins = rewriter.statement.unnested.entry(subquery.id).or_default();
    if *joins == JOINS_PER_SUBQUERY_MAX {
        return None;
    }
    *joins += 1;
    let mut derived = Derived::new(query, "ANY_subquery", *width..*width + tests.len());
    derived.captures = subquery
        .captures
        .iter()
        .copied()
        .zip(captured.iter().cloned())
        .collect();
    let compare = |at: usize| {
        Expr::Apply(
            tests[at].clone(),
            vec![values[at].clone(), Expr::column(*width + at)],
        )
    };
    let conditions = (0..tests.len()).map(compare).collect();
    *width = derived.slots.end;
    Some((Item::Join(kind, Group::of(derived, conditions)), rest))
}

/// Whether the only output is never null, and an index finds the few rows with one value of it.
fn returns_selective_key(select: &Select, facts: &Facts<'_>) -> bool {
    let (group, [output @ Expr::Column(slot, _)]) = (&select.group, &select.outputs[..]) else {
        return false;
    };
    let estimator = Estimator::new(facts, group);
    let rejects_null = |condition: &Expr| condition.rejects_nulls(&|it| it == *slot);
    (group.is_never_null(output) || group.conditions.iter().any(rejects_null))
        && estimator.table_of(output).is_some_and(|item| {
            item.is_indexed(output)
                && table_rows(&item.table) <= ROWS_PER_RUN * estimator.distinct(output)
        })
}

/// Removes the clauses that affect only the order and the repetitions of rows.
pub(crate) fn reduce_to_set(select: &mut Select, facts: &Facts<'_>) {
    if select.outputs.is_empty() && select.offset.is_none() {
        let is_positive = |count: &mut Expr| matches!(facts.pin(count), Some(Value::Int(1..)));
        select.count.take_if(is_positive);
    }
    let is_key = |output: &Expr| select.distinct.iter().any(|key| key.expr == *output);
    if !select.is_limited() && (select.distinct.is_empty() || select.outputs.iter().all(is_key)) {
        (select.order, select.distinct, select.has_ties) = (Vec::new(), Vec::new(), false);
    }
}

/// An aggregate or `EXISTS` subquery that is correlated by equalities becomes a left join with its results for all values.
///
/// It applies if each run would read a whole table, or if all runs together would cost more than that.
pub(super) fn decorrelate(select: &mut Select, rewriter: &mut Rewriter<'_>) {
    if rewriter.statement.subqueries.is_empty() {
        return;
    }
    let mut has_subquery = false;
    select.for_each_expr(&mut |expr| has_subquery |= expr.has_correlated_subquery());
    if !has_subquery {
        return;
    }
    let plain: Vec<Expr> = select
        .group
        .conditions
        .iter()
        .filter(|it| !it.may_wait())
        .cloned()
        .collect();
    let (mut conditions, is_limited) = (
        std::mem::take(&mut select.group.conditions),
        select.is_limited(),
    );
    // A merged subquery leaves a copy of its output at each reference. All copies share one join.
    let mut joined: Vec<(Expr, Expr)> = Vec::new();
    let mut replace = |expr: &mut Expr, runs_for_all_rows: bool| {
        expr.replace(&mut |part| {
            let Expr::Apply(Op::Subquery(_), _) = part else {
                return None;
            };
            if let Some((_, result)) = joined.iter().find(|it| it.0 == *part) {
                return Some(result.copy());
            }
            let runs = runs_for_all_rows
                .then(|| estimate_runs(part, &select.group, &plain, rewriter.facts))
                .flatten();
            let result = join_groups(
                part,
                &mut select.group,
                &mut select.width,
                runs.unwrap_or(0.0),
                rewriter,
            )?;
            joined.push((part.copy(), result.copy()));
            Some(result)
        });
    };
    for expr in conditions.iter_mut().chain(
        select
            .aggregates
            .iter_mut()
            .flat_map(|call| &mut call.arguments),
    ) {
        replace(expr, true);
    }
    // The outputs of a locking query must follow a row that has changed.
    if !select.is_grouped && select.locks.is_empty() {
        for (_, key) in &mut select.before_sorting.values {
            replace(key, true);
        }
        for key in &mut select.distinct {
            replace(&mut key.expr, !is_limited);
        }
        for (at, key) in select.order.iter_mut().enumerate() {
            replace(&mut key.expr, at == 0 || !is_limited);
        }
        for output in &mut select.outputs {
            replace(output, !is_limited);
        }
    }
    select.group.conditions = conditions;
}

/// The different values for which a subquery runs, if it reads one table of the group.
fn estimate_runs(
    subquery: &Expr,
    group: &Group,
    conditions: &[Expr],
    facts: &Facts<'_>,
) -> Option<f64> {
    let estimator = Estimator::new(facts, group);
    let item = estimator.table_of(subquery)?;
    let own: Vec<_> = conditions
        .iter()
        .filter(|it| it.reads_only(&|slot| item.slots().contains(&slot)))
        .collect();
    let rows = estimator.filtered_rows(item, &own, &restrictions(item, &own, facts));
    Some(
        rows.min(
            subquery
                .operands()
                .iter()
                .map(|it| estimator.distinct(it))
                .product(),
        ),
    )
}

/// The cost of reading a table for all runs at once, in scanned rows. An index may serve a condition that all runs share.
fn rows_to_read(item: &TableItem, group: &Group, facts: &Facts<'_>) -> f64 {
    let estimator = Estimator::new(facts, group);
    let own: Vec<_> = group
        .conditions
        .iter()
        .filter(|it| it.reads_only(&|slot| item.slots().contains(&slot)))
        .collect();
    let found = restrictions(item, &own, facts);
    let shares = found
        .iter()
        .filter(|it| item.is_indexed(it.subject))
        .map(|it| ROWS_PER_FETCH * estimator.joint_share(item, &[it], &[]));
    table_rows(&item.table) * shares.fold(1.0, f64::min)
}

/// Adds the join for a subquery to the group, and returns the expression that replaces the subquery.
fn join_groups(
    expr: &Expr,
    group: &mut Group,
    width: &mut usize,
    runs: f64,
    rewriter: &Rewriter<'_>,
) -> Option<Expr> {
    let Expr::Apply(Op::Subquery(subquery), captured) = expr else {
        return None;
    };
    let Query::Select(inner) = &rewriter.statement.subqueries[&subquery.id] else {
        return None;
    };
    if subquery.is_volatile
        || group.items.len() >= ITEMS_MAX
        || !expr.reads_only(&|slot| group.fills(slot))
        || captured.iter().any(|it| it.can_fail() || it.may_wait())
    {
        return None;
    }
    let (mut inner, base) = (inner.clone(), *width);
    reduce_to_set(&mut inner, rewriter.facts);
    let mut result = match subquery.kind {
        SubqueryKind::Exists if inner.is_simple() => Expr::column(base).not_null(),
        SubqueryKind::Scalar => lift_result(&mut inner, base)?,
        _ => return None,
    };
    let mut on = Vec::new();
    for condition in std::mem::take(&mut inner.group.conditions) {
        match condition.equates(&|_| true) {
            Some((own, outer @ Expr::Outer(_), ty)) => {
                on.push(Expr::equal(
                    ty,
                    Expr::column(base + inner.outputs.len()),
                    outer.clone(),
                ));
                inner.outputs.push(own.clone());
                inner.grouping.push(Key::new(own.clone(), ty));
            }
            _ => inner.group.conditions.push(condition),
        }
    }
    // The join also evaluates rows that no run of the subquery would reach.
    let mut is_safe = !on.is_empty();
    inner.for_each_expr(&mut |expr| {
        is_safe &= !expr.has_captures() && !expr.can_fail() && !expr.may_wait()
    });
    let is_obstacle = &mut |leaf: &Item| match leaf {
        Item::Table(table) => {
            inner.grouping.iter().any(|key| table.is_indexed(&key.expr))
                && (runs <= 1.0
                    || (runs - 1.0) * ROWS_PER_RUN
                        < rows_to_read(table, &inner.group, rewriter.facts))
        }
        Item::Derived(derived) => !matches!(derived.query, Query::Common(_)),
        _ => true,
    };
    if !is_safe || inner.group.any_leaf(is_obstacle) {
        return None;
    }
    for expr in on.iter_mut().chain([&mut result]) {
        expr.replace(&mut |part| {
            let at = subquery
                .captures
                .iter()
                .position(|id| *part == Expr::Outer(*id))?;
            Some(captured[at].copy())
        });
    }
    inner.is_grouped = true;
    *width += inner.outputs.len();
    let derived = Derived::new(Query::Select(inner), "grouped_subquery", base..*width);
    group
        .items
        .push(Item::Join(JoinKind::Left, Group::of(derived, on)));
    Some(result)
}

/// Makes a query with one group return its aggregates. Returns its former output, over these values in the slots from `base` on.
fn lift_result(inner: &mut Select, base: usize) -> Option<Expr> {
    let has_one_group = std::mem::take(&mut inner.is_grouped)
        && inner.grouping.is_empty()
        && inner.having.is_empty();
    // These have a small state, and all but `count` are null for no rows.
    let is_known = |name| {
        matches!(
            name,
            "count" | "sum" | "avg" | "min" | "max" | "bool_and" | "bool_or"
        )
    };
    let calls = &inner.aggregates;
    if !has_one_group
        || !inner.is_simple()
        || inner.outputs.len() != 1
        || !calls.iter().all(|it| is_known(it.function.name))
    {
        return None;
    }
    let mut result = inner.outputs.pop()?;
    result.replace(&mut |part| {
        let at = calls
            .iter()
            .position(|call| part.as_column() == Some(call.slot))?;
        let value = Expr::column(base + at);
        Some(match calls[at].function.name {
            "count" => Expr::Apply(Op::Coalesce, vec![value, Expr::Constant(Value::Int(0))]),
            _ => value,
        })
    });
    inner.outputs = calls.iter().map(|call| Expr::column(call.slot)).collect();
    Some(result)
}
