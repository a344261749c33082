//! Rewrites that bring conditions into the forms that indexes and joins can use.

use std::cmp::Ordering;

use flotilla_sql_types::calendar::{DAY_US, timestamp_to_date};
use flotilla_sql_types::{Type, Value, budget};

use super::Rewriter;
use crate::query::estimate::Facts;
use crate::query::logical::{Group, Item, Select};
use crate::query::plan::{Comparison, Expr, JoinKind, Key, Op, Subquery};

/// In a larger set of equal columns, only the first ones get a condition with each other.
const EQUAL_COLUMNS_MAX: usize = 8;

pub(super) fn is_plain_comparison(condition: &Expr) -> bool {
    matches!(condition, Expr::Apply(Op::Compare(_, ty), sides)
        if *ty != Type::BOOL && matches!(sides[..], [Expr::Column(..), Expr::Constant(_) | Expr::Parameter(_)]))
}

/// Moves `NOT` inwards, flattens `AND` and `OR`, and removes the branches that constants, parameters and `NOT NULL` decide.
pub(super) fn simplify(select: &mut Select, rewriter: &mut Rewriter<'_>) {
    select.group.for_each_group(&mut |group| {
        for mut condition in std::mem::take(&mut group.conditions) {
            choose_branches(&mut condition, rewriter.facts);
            let decide = |expr: &Expr| match is_impossible(expr, group) {
                true => Some(Value::Bool(false)),
                false => rewriter.facts.pin(expr),
            };
            normalize(condition, false, &decide).split_into(&mut group.conditions);
        }
        if let Some(at) = group
            .conditions
            .iter()
            .position(|it| is_impossible(it, group))
        {
            group.conditions[at] = Expr::bool(false);
        }
        let is_false = |group: &Group| {
            group
                .conditions
                .iter()
                .any(|it| it.is_never_true() || is_impossible(it, group))
        };
        if !is_false(group)
            && group
                .items
                .iter()
                .any(|item| matches!(item, Item::Join(JoinKind::Semi, inner) if is_false(inner)))
        {
            group.conditions.push(Expr::bool(false));
        }
    });
}

/// Takes or removes the first branches of `CASE` and `COALESCE` while parameters decide them, as in `a = COALESCE($1, a)`.
fn choose_branches(expr: &mut Expr, facts: &Facts<'_>) {
    while let Expr::Apply(op @ (Op::Case | Op::Coalesce), operands) = expr
        && let [first, rest @ ..] = &operands[..]
        && first.has_parameters()
        && !first.any(&mut |part| *part == Expr::Held)
        && rest.iter().any(Expr::has_columns)
    {
        let (test, result) = match op {
            Op::Case => (first.copy(), 1),
            _ => (first.copy().not_null(), 0),
        };
        match facts.pin(&test) {
            None => break,
            Some(Value::Bool(true)) => *expr = operands.swap_remove(result),
            Some(_) if operands.len() == result + 2 => *expr = operands.swap_remove(result + 1),
            Some(_) => drop(operands.drain(..=result)),
        }
    }
    if let Expr::Apply(_, operands) = expr {
        operands
            .iter_mut()
            .for_each(|it| choose_branches(it, facts));
    }
}

fn is_impossible(condition: &Expr, group: &Group) -> bool {
    let Expr::Apply(op, operands) = condition else {
        return false;
    };
    match (op, &operands[..]) {
        (Op::IsNull, [value]) => group.is_never_null(value),
        // `a NOT IN (1, NULL)`.
        (Op::Quantified(test, true), [Expr::Column(..), Expr::Constant(Value::Array(all))]) => {
            matches!(**test, Op::Compare(..)) && all.iter().any(Value::is_null)
        }
        _ => false,
    }
}

/// A condition that is true exactly if this one is, or with `is_negated` if this one is false. `decide` evaluates branches of `OR`.
pub(crate) fn normalize(
    condition: Expr,
    is_negated: bool,
    decide: &dyn Fn(&Expr) -> Option<Value>,
) -> Expr {
    let signed = |expr: Expr| if is_negated { expr.negated() } else { expr };
    let Expr::Apply(op, mut operands) = condition else {
        return signed(condition);
    };
    match (&op, &operands[..]) {
        (Op::Coalesce, [_, Expr::Constant(Value::Bool(false))]) if !is_negated => {
            normalize(operands.swap_remove(0), false, decide)
        }
        (Op::Not, _) => normalize(operands.swap_remove(0), !is_negated, decide),
        (
            Op::Compare(test @ (Comparison::Equal | Comparison::NotEqual), _),
            [_, Expr::Constant(Value::Bool(value))],
        ) => {
            let flips = *value != (*test == Comparison::Equal);
            normalize(operands.swap_remove(0), is_negated != flips, decide)
        }
        // A date plus an interval is a timestamp, for which each row's date would be converted.
        (
            Op::Compare(test, Type::TIMESTAMP),
            [
                Expr::Apply(Op::Cast(cast), date),
                Expr::Constant(Value::Timestamp(time)),
            ],
        ) if cast.from == Type::DATE && time % DAY_US == 0 => {
            let sides = vec![
                date[0].clone(),
                Expr::Constant(Value::Date(timestamp_to_date(*time))),
            ];
            normalize(
                Expr::Apply(Op::Compare(*test, Type::DATE), sides),
                is_negated,
                decide,
            )
        }
        (Op::Compare(test, ty), _) if is_negated => {
            Expr::Apply(Op::Compare(test.negated(), *ty), operands)
        }
        (Op::Quantified(test, is_all), _) if is_negated => match **test {
            Op::Compare(test, ty) => Expr::Apply(
                Op::Quantified(Op::Compare(test.negated(), ty).into(), !is_all),
                operands,
            ),
            _ => signed(Expr::Apply(op, operands)),
        },
        (Op::Subquery(query), [_, _, ..]) if !is_negated && !query.is_correlated => {
            let query = Subquery {
                is_condition: true,
                ..Subquery::clone(query)
            };
            Expr::Apply(Op::Subquery(query.into()), operands)
        }
        (Op::And | Op::Or, _) => {
            let is_or = (op == Op::Or) != is_negated;
            let (op, mut kept) = (if is_or { Op::Or } else { Op::And }, Vec::new());
            for operand in operands {
                let operand = normalize(operand, is_negated, decide);
                let value = is_or.then(|| decide(&operand)).flatten();
                match value.map_or(operand, Expr::Constant) {
                    Expr::Constant(value) if (value == Value::Bool(true)) == is_or => {
                        return Expr::bool(is_or);
                    }
                    Expr::Constant(_) => {}
                    Expr::Apply(inner, mut parts) if inner == op => kept.append(&mut parts),
                    other => kept.push(other),
                }
            }
            match kept.len() {
                0 | 1 => kept.pop().unwrap_or(Expr::bool(!is_or)),
                _ => Expr::Apply(op, kept),
            }
        }
        _ => signed(Expr::Apply(op, operands)),
    }
}

/// `(a AND b) OR (a AND c)` becomes `a AND (b OR c)`.
pub(super) fn factor_or(select: &mut Select, _: &mut Rewriter<'_>) {
    select.group.for_each_group(&mut |group| {
        for condition in std::mem::take(&mut group.conditions) {
            factored(&condition)
                .unwrap_or(condition)
                .split_into(&mut group.conditions);
        }
    });
}

fn factored(condition: &Expr) -> Option<Expr> {
    let Expr::Apply(Op::Or, branches) = condition else {
        return None;
    };
    let has = |all: &[Expr], part: &Expr| budget::spend(all.len()).is_ok() && all.contains(part);
    let is_common =
        |part: &&Expr| !part.is_volatile() && branches.iter().all(|it| has(it.conjuncts(), part));
    let mut common: Vec<Expr> = branches
        .first()?
        .conjuncts()
        .iter()
        .filter(is_common)
        .cloned()
        .collect();
    if common.is_empty() {
        return None;
    }
    let rest = |branch: &Expr| {
        Expr::all(
            branch
                .conjuncts()
                .iter()
                .filter(|it| !has(&common, it))
                .cloned()
                .collect(),
        )
    };
    // A branch that has nothing else makes the others irrelevant.
    let rests: Option<Vec<Expr>> = branches.iter().map(rest).collect();
    common.extend(rests.map(|rests| Expr::Apply(Op::Or, rests)));
    Expr::all(common)
}

/// `(a.x = 1 AND b.y = 2) OR (a.x = 3 AND b.y = 4)` also gives `a.x = 1 OR a.x = 3`, which applies before the join.
pub(super) fn project_or(select: &mut Select, _: &mut Rewriter<'_>) {
    select.group.for_each_group(&mut |group| {
        let mut implied = Vec::new();
        for condition in group
            .conditions
            .iter()
            .filter(|it| matches!(it, Expr::Apply(Op::Or, _)))
        {
            for slots in group.items.iter().map(Item::own_slots) {
                if condition.reads(&|slot| !slots.contains(&slot)) {
                    implied.extend(condition.projected(&|slot| slots.contains(&slot)));
                }
            }
        }
        group.conditions.append(&mut implied);
    });
}

/// `a = b AND b = c` also gives `a = c`, where `c` is a column or a value. `a = b AND a < b` gives `false`, as does `a = 1 AND a > 1`.
pub(super) fn derive_equalities(select: &mut Select, rewriter: &mut Rewriter<'_>) {
    select.group.for_each_group(&mut |group| {
        let owner = |slot| {
            group
                .items
                .iter()
                .position(|item| item.own_slots().contains(&slot))
        };
        let mut derived = Vec::new();
        for (ty, slots) in equal_columns(&group.conditions, &|slot| owner(slot).is_some()) {
            if budget::spend(group.conditions.len()).is_ok() {
                for condition in &mut group.conditions {
                    confine_to_one_item(condition, ty, &slots, &group.items);
                }
            }
            let value = group.conditions.iter().find_map(|condition| {
                let (column, value, compared) = condition.equates(&|slot| slots.contains(&slot))?;
                let is_value = !value.has_columns() && value.is_movable();
                (compared == ty && column.as_column().is_some() && is_value).then_some(value)
            });
            let is_member = |side: &Expr| side.as_column().is_some_and(|it| slots.contains(&it));
            let contradicts = |condition: &Expr| {
                matches!(condition, Expr::Apply(Op::Compare(test, compared), sides)
                    if *compared == ty && !test.holds(Ordering::Equal) && sides.iter().all(is_member))
            };
            if group.conditions.iter().any(contradicts) {
                derived.push(Expr::bool(false));
            }
            for (at, slot) in slots.iter().enumerate() {
                let earlier = if at < EQUAL_COLUMNS_MAX {
                    &slots[..at]
                } else {
                    &[]
                };
                for other in earlier
                    .iter()
                    .map(|it| Expr::column(*it))
                    .chain(value.map(Expr::copy))
                {
                    let column = Expr::column(*slot);
                    let says_it = |known: &Expr| {
                        known.equates(&|it| it == *slot) == Some((&column, &other, ty))
                    };
                    if budget::spend(group.conditions.len()).is_ok()
                        && !group.conditions.iter().any(says_it)
                    {
                        derived.push(Expr::equal(ty, column, other));
                    }
                }
            }
        }
        group.conditions.append(&mut derived);
        if contradicts_value(&group.conditions, rewriter.facts) {
            group.conditions.push(Expr::bool(false));
        }
        pass_values_into_joins(group);
    });
}

/// If `x.a` and `y.a` are among the `equal` slots, `x.b < y.a` becomes `x.b < x.a`, which applies before the join.
fn confine_to_one_item(condition: &mut Expr, ty: Type, equal: &[usize], items: &[Item]) {
    let equal = &equal[..equal.len().min(EQUAL_COLUMNS_MAX)];
    if let Expr::Apply(Op::Compare(test, compared), sides) = condition
        && *test != Comparison::Equal
        && *compared == ty
        && let [Expr::Column(a, _), Expr::Column(b, _)] = sides[..]
        && let Some(at) = [a, b].iter().position(|slot| equal.contains(slot))
        && let Some(item) = items.iter().find(|it| it.own_slots().contains(&[b, a][at]))
        && !item.fills([a, b][at])
        && let Some(own) = equal.iter().find(|it| item.fills(**it))
        && let own = Expr::column(*own)
        // The condition may be the only way to look the table's rows up.
        && !matches!(item, Item::Table(it) if it.is_indexed(&sides[1 - at]) && !it.is_indexed(&own))
    {
        sides[at] = own;
    }
}

/// Whether one condition equates a column with a constant that fails another. Equal values of other types can differ, as 1.0 and 1.00 do.
fn contradicts_value(conditions: &[Expr], facts: &Facts<'_>) -> bool {
    conditions.iter().any(|known| {
        let Some((column @ Expr::Column(slot, _), value @ Expr::Constant(_), ty)) =
            known.equates(&|_| true)
        else {
            return false;
        };
        let rejects = |other: &Expr| {
            // The functions that cannot fail are also cheap.
            if other == known
                || !other.reads_only(&|it| it == *slot)
                || other.has_parameters()
                || other.can_fail()
            {
                return false;
            }
            let mut test = other.clone();
            test.replace(&mut |part| (part == column).then(|| value.clone()));
            facts.pin(&test).is_some_and(|it| it != Value::Bool(true))
        };
        (ty.is_integer() || ty == Type::TEXT)
            && budget::spend(budget::STEP * conditions.len()).is_ok()
            && conditions.iter().any(rejects)
    })
}

/// With `a = 1` outside of a left join, its condition `a = b` gains `b = 1`.
fn pass_values_into_joins(group: &mut Group) {
    for at in 0..group.items.len() {
        let (earlier, [Item::Join(JoinKind::Left, inner), ..]) = group.items.split_at_mut(at)
        else {
            continue;
        };
        let derive = |condition: &Expr| {
            let (own @ Expr::Column(..), outer @ Expr::Column(slot, _), ty) =
                condition.equates(&|slot| inner.fills(slot))?
            else {
                return None;
            };
            let key = [Key::new(outer.clone(), ty)];
            // The one row of a primary key needs just one lookup.
            if earlier
                .iter()
                .any(|item| matches!(item, Item::Table(table) if table.is_identified_by(&key)))
            {
                return None;
            }
            budget::spend(group.conditions.len()).ok()?;
            group.conditions.iter().find_map(|known| {
                let (column, value, compared) = known.equates(&|it| it == *slot)?;
                let is_value = matches!(value, Expr::Constant(_) | Expr::Parameter(_));
                (is_value && column == outer && compared == ty)
                    .then(|| Expr::equal(ty, own.clone(), value.copy()))
            })
        };
        let derived: Vec<_> = inner.conditions.iter().filter_map(derive).collect();
        inner.conditions.extend(derived);
    }
}

/// The sets of slots that the conditions make equal, each with the type as which they are compared.
fn equal_columns(
    conditions: &[Expr],
    is_eligible: &dyn Fn(usize) -> bool,
) -> Vec<(Type, Vec<usize>)> {
    let mut classes: Vec<(Type, Vec<usize>)> = Vec::new();
    for condition in conditions {
        if let Expr::Apply(Op::Compare(Comparison::Equal, ty), sides) = condition
            && let [Expr::Column(a, _), Expr::Column(b, _)] = sides[..]
            && is_eligible(a)
            && is_eligible(b)
            && budget::spend(budget::STEP * classes.len()).is_ok()
        {
            let mut merged = vec![a, b];
            classes.retain(|(other, slots)| {
                let is_linked = other == ty && (slots.contains(&a) || slots.contains(&b));
                if is_linked {
                    merged.extend(slots);
                }
                !is_linked
            });
            merged.sort_unstable();
            merged.dedup();
            classes.push((*ty, merged));
        }
    }
    classes
}
