//! Grouping sets: `ROLLUP`, `CUBE`, `GROUPING SETS`, and the function `GROUPING`.
//!
//! A key that all sets have stays an ordinary key. Each other key gets a slot, which is null in the sets that lack it. The number of the set
//! is one more key.

use std::collections::BTreeSet;
use std::mem::{replace, take};

use flotilla_sql_syntax::ast::{self, ExprKind, GroupItem};
use flotilla_sql_types::{Result, Type, Value, budget, code};

use super::call::place;
use super::clauses::Clauses;
use super::select::Targets;
use super::{Binder, Typed, fail};
use crate::query::logical::Select;
use crate::query::plan::{Expr, GroupingSets, Key, Op, Position};

/// These limits are PostgreSQL's.
const SETS_MAX: usize = 4096;
const CUBE_ELEMENTS_MAX: usize = 12;
const ARGUMENTS_MAX: usize = 31;

/// For each set, the positions of its keys among the targets.
pub(super) type Sets = Vec<BTreeSet<usize>>;

/// A call of `GROUPING`. Its slot is only a placeholder.
pub(super) struct GroupingCall {
    pub(super) slot: usize,
    arguments: Vec<Typed>,
}

fn check_count(sets: usize, offset: usize) -> Result<()> {
    if sets <= SETS_MAX {
        return Ok(());
    }
    fail(
        code::STATEMENT_TOO_COMPLEX,
        format!("too many grouping sets present (maximum {SETS_MAX})"),
        offset,
    )
}

/// The union of each set on the left with each on the right.
fn product(left: &[BTreeSet<usize>], right: &[BTreeSet<usize>], offset: usize) -> Result<Sets> {
    check_count(left.len() * right.len(), offset)?;
    let (mut sets, _frame) = (Vec::new(), budget::frame());
    for a in left {
        for b in right {
            budget::spend(1 + a.len() + b.len())?;
            budget::allocate(2 * size_of::<usize>() * (a.len() + b.len()))?;
            sets.push(a | b);
        }
    }
    Ok(sets)
}

fn append(sets: &mut Sets, mut more: Sets, offset: usize) -> Result<()> {
    budget::allocate(2 * size_of::<usize>() * more.iter().map(BTreeSet::len).sum::<usize>())?;
    sets.append(&mut more);
    check_count(sets.len(), offset)
}

impl Binder<'_> {
    /// The sets of `GROUP BY`. This also adds their keys to `plan.grouping`.
    pub(super) fn grouping_sets(
        &mut self,
        select: &ast::Select,
        targets: &mut Targets,
        plan: &mut Clauses,
    ) -> Result<Sets> {
        let mut sets = vec![BTreeSet::new()];
        for item in &select.group_by {
            sets = product(&sets, &self.sets_of(item, targets, plan)?, item.offset())?;
        }
        if select.has_distinct_sets {
            let mut seen = BTreeSet::new();
            sets.retain(|set| seen.insert(set.clone()));
        }
        Ok(sets)
    }

    fn sets_of(
        &mut self,
        item: &GroupItem,
        targets: &mut Targets,
        plan: &mut Clauses,
    ) -> Result<Sets> {
        let (mut sets, offset) = (Vec::new(), item.offset());
        match item {
            GroupItem::Key(key) => sets.push(self.set_of(key, targets, plan)?),
            GroupItem::Cube { keys, .. } if keys.len() > CUBE_ELEMENTS_MAX => {
                return fail(
                    code::TOO_MANY_COLUMNS,
                    format!("CUBE is limited to {CUBE_ELEMENTS_MAX} elements"),
                    offset,
                );
            }
            GroupItem::Rollup { keys, .. } | GroupItem::Cube { keys, .. } => {
                sets.push(BTreeSet::new());
                for key in keys {
                    let extended = match item {
                        GroupItem::Rollup { .. } => &sets[sets.len() - 1..],
                        _ => &sets[..],
                    };
                    let more = product(extended, &[self.set_of(key, targets, plan)?], offset)?;
                    append(&mut sets, more, offset)?;
                }
                // Totals follow their details.
                sets.reverse();
            }
            GroupItem::Sets { items, .. } => {
                for inner in items {
                    append(&mut sets, self.sets_of(inner, targets, plan)?, offset)?;
                }
            }
        }
        Ok(sets)
    }

    /// The set of one key, or of the fields of a row.
    fn set_of(
        &mut self,
        key: &ast::Expr,
        targets: &mut Targets,
        plan: &mut Clauses,
    ) -> Result<BTreeSet<usize>> {
        match &key.kind {
            ExprKind::Row(fields)
                if self.has_legacy_rules
                    || !fields.iter().any(|it| matches!(it.kind, ExprKind::Star(_))) =>
            {
                let mut set = BTreeSet::new();
                for field in fields {
                    set.extend(self.set_of(field, targets, plan)?);
                }
                Ok(set)
            }
            _ => Ok([self.grouping_key(key, targets, plan)?].into()),
        }
    }

    /// Adds a call of `GROUPING` to the innermost level whose columns it reads.
    pub(super) fn grouping_call(&mut self, keys: &[ast::Expr], offset: usize) -> Result<Typed> {
        if keys.len() > ARGUMENTS_MAX {
            return fail(
                code::TOO_MANY_ARGUMENTS,
                "GROUPING must have fewer than 32 arguments",
                offset,
            );
        }
        let before: Vec<_> = self
            .levels
            .iter()
            .map(|level| (level.reads, level.captures.len()))
            .collect();
        let (mut arguments, current) = (self.bind_all(keys)?, self.levels.len() - 1);
        let depth = (0..=current)
            .rfind(|depth| self.levels[*depth].reads > before[*depth].0)
            .unwrap_or(current);
        for at in (depth..current).rev() {
            let captures = &mut self.levels[at].captures;
            for argument in &mut arguments {
                argument.expr.replace(&mut |part| {
                    Some(
                        captures
                            .iter()
                            .find(|it| *part == Expr::Outer(it.0))?
                            .1
                            .copy(),
                    )
                });
            }
            captures.truncate(before[at].1);
        }
        let level = &mut self.levels[depth];
        if !level.is_in_output() && !matches!(level.clause, "HAVING" | "window definitions") {
            return fail(
                code::GROUPING_ERROR,
                format!(
                    "grouping operations are not allowed in {}",
                    place(level.clause)
                ),
                offset,
            );
        }
        let is_same = |known: &&GroupingCall| {
            known
                .arguments
                .iter()
                .map(|it| &it.expr)
                .eq(arguments.iter().map(|it| &it.expr))
        };
        let slot = match level.groupings.iter().find(is_same) {
            Some(known) => known.slot,
            None => {
                let slot = level.allocate_call()?;
                level.groupings.push(GroupingCall { slot, arguments });
                slot
            }
        };
        Ok(Typed::new(
            self.capture(depth, Expr::Column(slot, Position(offset))),
            Type::INT4,
            offset,
        ))
    }
}

impl Clauses {
    pub(super) fn is_in_all_sets(&self, target: usize) -> bool {
        self.sets.iter().all(|set| set.contains(&target))
    }

    /// The result of a call for each set: one bit for each argument that the set lacks.
    fn masks(&self, call: &GroupingCall, targets: &[(Expr, Type)]) -> Result<Vec<Value>> {
        budget::allocate(self.sets.len() * size_of::<Value>())?;
        let mut masks = vec![0; self.sets.len().max(1)];
        for argument in &call.arguments {
            budget::spend(self.sets.len() + self.grouping.len())?;
            let Some(key) = self
                .grouping
                .iter()
                .find(|at| targets[**at].0 == argument.expr)
            else {
                let text = "arguments to GROUPING must be grouping expressions of the associated query level";
                return fail(code::GROUPING_ERROR, text, argument.offset);
            };
            for (mask, set) in masks.iter_mut().zip(&self.sets) {
                *mask = 2 * *mask + i64::from(!set.contains(key));
            }
        }
        Ok(masks.into_iter().map(Value::Int).collect())
    }

    /// Gives slots to the keys that some sets lack, and makes the clauses after `GROUP BY` read those.
    pub(super) fn apply_sets(
        &mut self,
        calls: &[GroupingCall],
        targets: &mut [(Expr, Type)],
    ) -> Result<()> {
        let (number_slot, mut substitutes) = (self.select.width, Vec::new());
        for call in calls {
            let masks = self.masks(call, targets)?;
            let value = match &masks[..] {
                [only] => Expr::Constant(only.clone()),
                _ => Expr::Apply(
                    Op::Subscript,
                    vec![
                        Expr::Constant(Value::Array(masks.into())),
                        Expr::column(number_slot),
                    ],
                ),
            };
            substitutes.push((Expr::column(call.slot), value));
        }
        let mut absent = vec![Vec::new(); self.sets.len()];
        self.select.width += 1;
        for &at in &self.grouping {
            budget::allocate(self.sets.len() * size_of::<usize>())?;
            budget::spend(self.sets.len())?;
            let (key, slot) = (targets[at].0.copy(), self.select.width);
            if !self.is_in_all_sets(at) {
                self.select.width += 1;
                self.select
                    .before_grouping
                    .values
                    .push((slot, replace(&mut targets[at].0, Expr::column(slot))));
                for (absent, set) in absent.iter_mut().zip(&self.sets) {
                    absent.extend((!set.contains(&at)).then_some(slot));
                }
            }
            // An equal constant elsewhere is not the key.
            if !matches!(key, Expr::Constant(_)) {
                substitutes.push((key, targets[at].0.copy()));
            }
        }
        let mut substitute = |expr: &mut Expr| {
            expr.replace(&mut |part| {
                budget::spend(substitutes.len()).ok()?;
                Some(substitutes.iter().find(|it| it.0 == *part)?.1.copy())
            });
        };
        for (at, target) in targets.iter_mut().enumerate() {
            if !self.grouping.contains(&at) {
                substitute(&mut target.0);
            }
        }
        self.having.iter_mut().for_each(&mut substitute);
        let select = &mut *self.select;
        let mut later = Select {
            windows: take(&mut select.windows),
            before_sorting: take(&mut select.before_sorting),
            ..Select::default()
        };
        later.for_each_expr(&mut substitute);
        (select.windows, select.before_sorting) = (later.windows, later.before_sorting);
        if self.sets.len() > 1 {
            select
                .grouping
                .push(Key::new(Expr::column(number_slot), Type::INT4));
            select
                .before_grouping
                .values
                .push((number_slot, Expr::Constant(Value::Null)));
            let empty = (1..)
                .zip(&self.sets)
                .filter(|it| it.1.is_empty())
                .map(|it| it.0)
                .collect();
            select.sets = Some(
                GroupingSets {
                    number_slot,
                    absent,
                    empty,
                }
                .into(),
            );
        }
        budget::take_failure()
    }
}
