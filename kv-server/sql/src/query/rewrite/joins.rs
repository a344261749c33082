//! Rewrites that replace outer joins by cheaper ones.

use flotilla_sql_types::Type;

use super::Rewriter;
use crate::query::logical::{Group, Item, Query, Select};
use crate::query::plan::{Expr, JoinKind, Key, Op, key_family};

/// If a condition rejects the nulls that a join adds, a left join becomes an inner join, and a full join a left join.
pub(super) fn reduce_outer(select: &mut Select, rewriter: &mut Rewriter<'_>) {
    select.group.for_each_group(&mut |group| {
        for at in (0..group.items.len()).rev() {
            let item = &group.items[at];
            if !matches!(item, Item::Join(JoinKind::Left, _) | Item::Full(..)) {
                continue;
            }
            let is_required = |side: &Group| {
                let semi_joins = group
                    .items
                    .iter()
                    .filter(|it| matches!(it, Item::Join(JoinKind::Semi, _)))
                    .flat_map(Item::groups);
                let mut conditions = semi_joins
                    .flat_map(|it| &it.conditions)
                    .chain(&group.conditions);
                conditions.any(|it| it.rejects_nulls(&|slot| side.fills(slot)))
            };
            let Some(side) = item.groups().iter().position(is_required) else {
                continue;
            };
            let mut item = group.items.remove(at);
            let mut required = std::mem::take(&mut item.groups_mut()[side]);
            if let Item::Full(mut sides, on) = item {
                required = required.left_join(std::mem::take(&mut sides[1 - side]), on);
            }
            group.insert(at, required);
            rewriter.has_progressed = true;
        }
    });
}

/// `a LEFT JOIN b ON b.x = a.x WHERE b.x IS NULL` becomes an anti join.
pub(super) fn find_anti(select: &mut Select, _: &mut Rewriter<'_>) {
    select.group.for_each_group(&mut |group| {
        for item in &mut group.items {
            let Item::Join(kind @ JoinKind::Left, right) = item else {
                continue;
            };
            let excludes_matches = |condition: &Expr| {
                let (Expr::Apply(Op::IsNull, _), [column @ Expr::Column(slot, _)]) =
                    (condition, condition.operands())
                else {
                    return false;
                };
                right.is_never_null(column)
                    || (right.fills(*slot)
                        && right
                            .conditions
                            .iter()
                            .any(|it| it.rejects_nulls(&|other| other == *slot)))
            };
            if let Some(at) = group.conditions.iter().position(excludes_matches) {
                group.conditions.remove(at);
                *kind = JoinKind::Anti;
            }
        }
    });
}

/// Removes a left join that finds at most one row, if nothing reads that row.
pub(super) fn remove_unused(select: &mut Select, rewriter: &mut Rewriter<'_>) {
    if select.group.items.len() < 2 {
        return;
    }
    let uses = select.uses();
    select.group.for_each_group(&mut |group| {
        group.items.retain(|item| {
            let Item::Join(JoinKind::Left, right) = item else {
                return true;
            };
            let [only] = &right.items[..] else {
                return true;
            };
            let (slots, mut own_uses) = (only.own_slots(), 0);
            right.visit_columns(&mut |slot| own_uses += usize::from(slots.contains(&slot)));
            let is_unused = uses[slots].iter().sum::<usize>() == own_uses
                && !right.conditions.iter().any(Expr::is_volatile)
                && matches_once(only, &right.conditions);
            rewriter.has_progressed |= is_unused;
            !is_unused
        });
    });
}

fn matches_once(item: &Item, conditions: &[Expr]) -> bool {
    let is_fixed = |slot: usize, ty: Type| {
        let mut equalities = conditions
            .iter()
            .filter_map(|it| it.equates(&|slot| item.fills(slot)));
        equalities
            .any(|(own, _, compared)| own.as_column() == Some(slot) && compared == key_family(ty))
    };
    match item {
        Item::Table(table) => table.has_unique_key(&is_fixed),
        Item::Derived(derived) if !derived.is_volatile => {
            let Query::Select(inner) = &derived.query else {
                return false;
            };
            let is_fixed = |key: &Key| {
                let mut outputs = inner.outputs.iter().zip(derived.columns());
                outputs.any(|(output, slot)| *output == key.expr && is_fixed(slot, key.ty))
            };
            (inner.is_grouped
                && inner.before_sorting.is_empty()
                && inner.grouping.iter().all(is_fixed))
                || (!inner.distinct.is_empty() && inner.distinct.iter().all(is_fixed))
        }
        _ => false,
    }
}
