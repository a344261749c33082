//! The share of a table's rows that satisfies conditions.
//!
//! Sorted columns answer the restrictions. The estimator then tries all conditions together on the sampled rows that pass the narrowest
//! restriction, which reveals correlations. If too few rows pass, it assumes that the conditions are independent.
//!
//! The cost of a function can depend on its arguments, so each evaluation on the sample has a limit on its work.

use std::sync::Arc;

use flotilla_sql_types::row::Row;
use flotilla_sql_types::{Error, Result, Value, budget, code};

use super::facts::is_computable;
use super::restriction::{Restriction, Test, identify, restrictions};
use super::selection::{BOUND_SHARES, Selection, assumed_length};
use super::{Estimator, NULL_SHARE, stored_distinct, table_rows};
use crate::query::logical::TableItem;
use crate::query::plan::{Comparison, Expr, Op, key_family};
use crate::schema::{Distribution, Sample};
use crate::txn::Context;

/// A trial ends after this many passing rows, and is trusted from this many on.
const HITS_MAX: usize = 24;
const HITS_MIN: usize = 3;
/// A trial takes one row for this many that the statement may read, within these limits.
const ROWS_PER_TRIAL: f64 = 50.0;
const TRIALS: (usize, usize) = (32, 1000);
/// The work, in the unit of [`budget`], after which a trial ends: a few milliseconds. Then the same for an index's expression on one row.
const TRIAL_WORK_MAX: usize = 1 << 20;
const ROW_WORK_MAX: usize = 256 << 10;
/// A prime above the size of any sample. Its multiples visit each row once, in scattered order.
const STRIDE: usize = 104_729;
/// The further branches of `OR` are assumed to be like the first ones.
const BRANCHES_MAX: usize = 8;
/// If common values enlarge a join by this factor, a trial on this many rows shows whether they pass their table's conditions.
const SKEW_MIN: f64 = 4.0;
const SKEW_TRIALS: usize = 256;

/// Copies the given slots from a sampled row.
pub(super) fn fill(
    item: &TableItem,
    stored: &Row<'_>,
    slots: &[usize],
    row: &mut Vec<Value>,
) -> Result<()> {
    row.resize(item.slots().end, Value::Null);
    for slot in slots {
        row[*slot] = item.table.read_column(stored, slot - item.base)?;
    }
    Ok(())
}

/// The value of a column or of an index's expression for a sampled row. Fails if that is costly.
pub(super) fn sampled_value(subject: &Expr, row: &[Value], cx: &Context) -> Result<Value> {
    if let Some(slot) = subject.as_column() {
        return Ok(row[slot].clone());
    }
    let (value, is_costly) = budget::within(ROW_WORK_MAX, || subject.eval_now(row, cx));
    budget::spend(0)?;
    match is_costly {
        true => Err(Error::internal("the expression is too costly for a sample")),
        // An expression may fail for a value that was cut, or for a row outside of its partial index.
        false => Ok(value.unwrap_or_default()),
    }
}

/// Whether a sampled row satisfies all tests; `None` if the trial has used up its work.
fn passes(tests: &[(&Expr, &Context)], row: &[Value]) -> Option<bool> {
    budget::spend(budget::STEP * tests.len()).ok()?;
    for (test, cx) in tests {
        match test.eval_now(row, cx) {
            Ok(Value::Bool(true)) => {}
            Err(error) if error.code == code::QUERY_CANCELED => return None,
            _ => return Some(false),
        }
    }
    Some(true)
}

impl Estimator<'_> {
    /// The rows that satisfy conditions, whose restrictions are `found`.
    pub(crate) fn filtered_rows(
        &self,
        item: &TableItem,
        conditions: &[&Expr],
        found: &[Restriction<'_>],
    ) -> f64 {
        let is_fixed = |slot, _| {
            found
                .iter()
                .any(|it| it.subject.as_column() == Some(slot) && it.test.is_equality())
        };
        if item.has_unique_key(&is_fixed) {
            return 1.0;
        }
        self.facts.note_table(&item.table);
        (table_rows(&item.table) * self.filtered_share(item, conditions, found)).max(1.0)
    }

    fn filtered_share(
        &self,
        item: &TableItem,
        conditions: &[&Expr],
        mut found: &[Restriction<'_>],
    ) -> f64 {
        let (mut share, mut simple, mut others) = (1.0, Vec::new(), Vec::new());
        for &condition in conditions {
            let count = found
                .iter()
                .take_while(|it| std::ptr::eq(it.condition, condition))
                .count();
            if count == 0
                && let Some(indexed) = self.indexed_share(item, condition)
            {
                share *= indexed;
                continue;
            }
            match condition {
                Expr::Apply(Op::Or, branches) => {
                    let first = &branches[..branches.len().min(BRANCHES_MAX)];
                    let fails: f64 = first
                        .iter()
                        .map(|it| 1.0 - self.share_of_all(item, it.conjuncts()))
                        .product();
                    share *= 1.0 - fails.powi(branches.len().div_ceil(BRANCHES_MAX) as i32);
                }
                _ if count > 0 => simple.extend(&found[..count]),
                _ if is_computable(condition)
                    && condition.reads_only(&|slot| item.column(&Expr::column(slot)).is_some()) =>
                {
                    others.push(condition);
                }
                _ => share *= self.share(condition),
            }
            found = &found[count..];
        }
        share * self.joint_share(item, &simple, &others)
    }

    pub(crate) fn share_of_all(&self, item: &TableItem, conditions: &[Expr]) -> f64 {
        let conditions = Vec::from_iter(conditions);
        self.filtered_share(
            item,
            &conditions,
            &restrictions(item, &conditions, self.facts),
        )
    }

    /// The share that passes restrictions, and other conditions that can be evaluated on the sample.
    pub(crate) fn joint_share(
        &self,
        item: &TableItem,
        simple: &[&Restriction<'_>],
        others: &[&Expr],
    ) -> f64 {
        let (mut selections, guess) = self.selections(item, simple);
        let narrowest = (0..selections.len()).min_by_key(|at| selections[*at].len());
        let first = narrowest.map(|at| selections.swap_remove(at));
        let share = guess * first.as_ref().map_or(1.0, |it| it.share);
        if selections.is_empty() && others.is_empty() {
            return share;
        }
        let independent = selections.iter().map(|it| it.share).product::<f64>()
            * others.iter().map(|it| self.share(it)).product::<f64>();
        let trials = (share * table_rows(&item.table) / ROWS_PER_TRIAL) as usize;
        let sample = self.facts.sample(&item.table);
        let outcome = sample.and_then(|sample| {
            self.try_rows(item, &sample, first.as_ref(), &selections, others, trials)
        });
        let guess: f64 = selections.iter().map(|it| it.guess).product();
        share
            * match outcome {
                Some((hits @ HITS_MIN.., tried)) => guess * hits as f64 / tried as f64,
                Some((hits, tried @ 1..)) => {
                    independent.min(guess * (hits + 1) as f64 / tried as f64)
                }
                _ => independent,
            }
    }

    /// Returns how many rows of `first` passed the rest, and how many it tried.
    fn try_rows(
        &self,
        item: &TableItem,
        sample: &Sample,
        first: Option<&Selection>,
        selections: &[Selection],
        others: &[&Expr],
        trials: usize,
    ) -> Option<(usize, usize)> {
        let (mut slots, mut tests, mut row) = (Vec::new(), Vec::new(), Vec::new());
        for condition in others {
            tests.push((*condition, self.facts.session_for(condition)?));
            slots.extend(condition.columns());
            // Another pattern can select a very different share, and only another trial would show that.
            if let Expr::Apply(Op::Call(_) | Op::AsciiCall(_), operands) = condition
                && trials > TRIALS.0
            {
                operands
                    .iter()
                    .for_each(|operand| drop(self.facts.pin(operand)));
            }
        }
        let size = first.map_or(sample.len(), Selection::len);
        let (mut hits, mut tried) = (0, 0);
        let mut trial = || {
            while hits < HITS_MAX && tried < size.min(trials.clamp(TRIALS.0, TRIALS.1)) {
                let at = first.map_or(tried, |first| first.row(tried * STRIDE % size));
                if selections.iter().all(|selection| selection.contains(at)) {
                    fill(item, &sample.row(at).ok()?, &slots, &mut row).ok()?;
                    hits += usize::from(passes(&tests, &row)?);
                }
                tried += 1;
            }
            Some(())
        };
        budget::within(TRIAL_WORK_MAX, &mut trial);
        budget::spend(0).ok()?;
        Some((hits, tried))
    }

    /// The share of pairs that satisfies a join's condition, among the rows that pass the conditions on single tables.
    pub(crate) fn join_share(&self, condition: &Expr, locals: &[&Expr]) -> f64 {
        let share = self.share(condition);
        if let Expr::Apply(Op::Compare(Comparison::Equal, _), sides) = condition
            && let [a, b] = &sides[..]
            && let uniform = 1.0 / self.distinct(a).max(self.distinct(b))
            && share > SKEW_MIN * uniform
        {
            let found = [(a, b), (b, a)].map(|(a, b)| self.partners_of_passing(a, b, locals));
            let least = found.into_iter().flatten().reduce(f64::min);
            return least.map_or(share, |least| least.max(uniform));
        }
        share
    }

    /// For the sampled rows of `ours` that pass their conditions, the mean share of the other table in which `theirs` has the same value.
    fn partners_of_passing(&self, ours: &Expr, theirs: &Expr, locals: &[&Expr]) -> Option<f64> {
        let item = self.table_of(ours)?;
        let (mut slots, mut tests, mut row) = (ours.columns(), Vec::new(), Vec::new());
        for condition in locals {
            if condition.reads_only(&|slot| item.column(&Expr::column(slot)).is_some())
                && is_computable(condition)
                // The plan would not suit another value.
                && !condition.has_parameters()
            {
                tests.push((*condition, self.facts.session_for(condition)?));
                slots.extend(condition.columns());
            }
        }
        let sample = self.facts.sample(&item.table);
        let sample = sample.filter(|_| !tests.is_empty())?;
        let column = self.distribution(self.table_of(theirs)?, theirs)?;
        let (mut hits, mut partners) = (0, 0.0);
        let mut trial = || {
            for at in 0..sample.len().min(SKEW_TRIALS) {
                fill(item, &sample.row(at).ok()?, &slots, &mut row).ok()?;
                if passes(&tests, &row)? {
                    hits += 1;
                    let value = &row[ours.as_column()?];
                    if !value.is_null() {
                        partners += column.share_of_value(column.ranks_of(value).len());
                    }
                }
            }
            Some(())
        };
        budget::within(TRIAL_WORK_MAX, &mut trial);
        budget::spend(0).ok()?;
        (hits >= HITS_MAX).then(|| partners / hits as f64)
    }

    /// A selection for each subject on which the sample has something to say, and the share that passes the other restrictions.
    fn selections(&self, item: &TableItem, simple: &[&Restriction<'_>]) -> (Vec<Selection>, f64) {
        let mut subjects: Vec<(&Expr, Vec<&Test>)> = Vec::new();
        for restriction in simple {
            match subjects.iter_mut().find(|it| it.0 == restriction.subject) {
                Some((_, tests)) => tests.push(&restriction.test),
                None => subjects.push((restriction.subject, vec![&restriction.test])),
            }
        }
        let (mut selections, mut guess) = (Vec::new(), 1.0);
        for (subject, tests) in subjects {
            let names_rows = tests
                .iter()
                .any(|it| it.is_equality() || matches!(it, Test::AnyOf(_)))
                && item.has_unique_key(&|slot, _| subject.as_column() == Some(slot));
            match (!names_rows)
                .then(|| self.distribution(item, subject))
                .flatten()
            {
                Some(column) => selections.push(self.facts.select(column, &tests)),
                None => guess *= self.assumed_share(subject, &tests),
            }
        }
        (selections, guess)
    }

    fn assumed_share(&self, subject: &Expr, tests: &[&Test]) -> f64 {
        let distinct = self.distinct(subject);
        let (mut share, mut listed, mut bounds) = (1.0, distinct, 0);
        for test in tests {
            match test {
                Test::Compare(Comparison::Equal, _) => listed = 1.0,
                Test::AnyOf(array) => listed = listed.min(self.length(array)),
                Test::Null => share *= NULL_SHARE,
                Test::NotNull | Test::Compare(Comparison::NotEqual, _) => {}
                Test::Compare(..) => {
                    share *= BOUND_SHARES[bounds.min(1)];
                    bounds += 1;
                }
            }
        }
        share * listed / distinct
    }

    /// The number of elements of an array.
    pub(crate) fn length(&self, array: &Expr) -> f64 {
        match array {
            Expr::Apply(Op::Array, _) => assumed_length(array),
            _ => self
                .facts
                .size(array)
                .unwrap_or_else(|| assumed_length(array)),
        }
    }

    pub(super) fn distribution(
        &self,
        item: &TableItem,
        subject: &Expr,
    ) -> Option<Arc<Distribution>> {
        let (sample, cx) = (
            self.facts.sample(&item.table)?,
            self.facts.session_for(subject)?,
        );
        let (id, ty) =
            identify(item, subject).filter(|it| it.1.is_ordered() && is_computable(subject))?;
        let (slots, mut row) = (subject.columns(), Vec::new());
        let value_of = &mut |stored: &Row<'_>| {
            fill(item, stored, &slots, &mut row)?;
            sampled_value(subject, &row, cx)
        };
        let counts = (table_rows(&item.table), stored_distinct(item, subject));
        sample
            .distribution(id, key_family(ty), counts, value_of)
            .ok()
    }

    /// Whether rows with neighbouring values of a column are also stored near each other, as with a time of creation.
    pub(crate) fn is_clustered(&self, item: &TableItem, position: usize) -> Option<bool> {
        const PAIRS: usize = 16;
        let sorted = |at: usize| self.distribution(item, &Expr::column(item.base + at));
        let column = sorted(position).filter(|it| it.present > PAIRS)?;
        let stored = sorted(item.table.primary_key.as_ref()?.columns().next()?)?;
        let place =
            |rank: usize| usize::from(stored.ranks_by_row[usize::from(column.rows_by_rank[rank])]);
        let ranks = (0..PAIRS).map(|at| at * (column.present - 1) / PAIRS);
        let near =
            ranks.filter(|rank| place(*rank).abs_diff(place(rank + 1)) <= stored.len() / 100);
        Some(near.count() >= PAIRS * 3 / 4)
    }

    /// The share of the table that a scan in the order of `subject` reads in vain, because the passing rows cluster further on.
    pub(crate) fn barren_share(
        &self,
        item: &TableItem,
        found: &[Restriction<'_>],
        subject: &Expr,
        is_descending: bool,
    ) -> Option<f64> {
        let (selections, _) = self.selections(item, &Vec::from_iter(found));
        selections
            .iter()
            .map(Selection::len)
            .min()
            .filter(|rows| *rows >= HITS_MIN)?;
        let column = self.distribution(item, subject)?;
        let passes = |row: &u16| selections.iter().all(|it| it.contains(usize::from(*row)));
        let skipped = match is_descending {
            true => column.rows_by_rank.iter().rev().position(passes)?,
            false => column.rows_by_rank.iter().position(passes)?,
        };
        let usual_gap: f64 = selections
            .iter()
            .map(|it| column.len() as f64 / it.len() as f64)
            .product();
        Some((skipped as f64 - 3.0 * usual_gap).max(0.0) / column.len() as f64)
    }
}
