//! Rewrites that remove what the result does not depend on.

use flotilla_sql_types::Value;

use super::Rewriter;
use crate::query::logical::{Group, Item, Query, Select};
use crate::query::plan::{Expr, JoinKind, Key, key_family};

/// A subquery in `FROM` returns null for the columns that nothing reads.
pub(super) fn columns(select: &mut Select, _: &mut Rewriter<'_>) {
    fn prune(query: &mut Query, uses: &[usize]) {
        match query {
            Query::Select(select) => {
                for (output, uses) in select.outputs.iter_mut().zip(uses) {
                    if *uses == 0 && !output.is_volatile() {
                        *output = Expr::Constant(Value::Null);
                    }
                }
            }
            Query::Append(parts) => parts.iter_mut().for_each(|part| prune(part, uses)),
            Query::With(_, query) => prune(query, uses),
            _ => {}
        }
    }
    let uses = select.uses();
    select.group.for_each_item(&mut |item| {
        if let Item::Derived(derived) = item {
            prune(&mut derived.query, &uses[derived.slots.clone()]);
        }
    });
}

/// Removes the calls of aggregates and window functions whose results nothing reads.
pub(super) fn calls(select: &mut Select, _: &mut Rewriter<'_>) {
    if select.aggregates.is_empty() && select.windows.is_empty() {
        return;
    }
    let uses = select.uses();
    select
        .aggregates
        .retain(|call| uses[call.slot] > 0 || call.exprs().any(Expr::is_volatile));
    select.windows.retain_mut(|window| {
        if !window.exprs().any(Expr::is_volatile) {
            window.calls.retain(|call| uses[call.slot] > 0);
        }
        !window.calls.is_empty()
    });
}

/// Removes the keys of `GROUP BY` and `DISTINCT` that a primary key determines, and those of `ORDER BY` that have one value.
pub(super) fn keys(select: &mut Select, _: &mut Rewriter<'_>) {
    let group = &select.group;
    remove_dependent(&mut select.grouping, group);
    let identifies_rows = remove_dependent(&mut select.distinct, group);
    if identifies_rows && select.before_grouping.is_empty() && select.before_sorting.is_empty() {
        select.distinct.clear();
    }
    if !select.has_ties {
        select.order.retain(|key| {
            let mut equalities = group
                .conditions
                .iter()
                .filter_map(|it| it.equates(&|_| true));
            !matches!(key.expr, Expr::Constant(_))
                && !equalities.any(|(fixed, _, ty)| *fixed == key.expr && ty == key_family(key.ty))
        });
    }
}

/// Returns whether no two rows of the group have the same keys.
fn remove_dependent(keys: &mut Vec<Key>, group: &Group) -> bool {
    if keys.is_empty() {
        return false;
    }
    let mut identified = Vec::new();
    for leaf in group.leaves() {
        if let Item::Table(item) = leaf
            && let Some(primary) = &item.table.primary_key
            && item.is_identified_by(keys)
        {
            keys.retain(|key| {
                item.column(&key.expr)
                    .is_none_or(|it| primary.columns().any(|at| at == it.0))
            });
            identified.push(item.base);
        }
    }
    group.items.iter().all(|item| match item {
        Item::Table(table) => identified.contains(&table.base),
        _ => matches!(item, Item::Join(JoinKind::Semi | JoinKind::Anti, _)),
    })
}
