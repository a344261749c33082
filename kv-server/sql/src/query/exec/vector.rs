//! The evaluation of an expression for many rows at once.
//!
//! This is only an attempt. It gives up at an error, at an operation with effects or waits, and when its results grow large. The caller then
//! evaluates row by row, so errors and effects come in the order of SQL. Like that evaluator, it computes a branch only for the rows that take it.

use std::sync::Arc;

use flotilla_sql_types::functions::Volatility;
use flotilla_sql_types::{Result, Value, budget};

use super::columns::{Batch, Column, Columns, NO_ROW, Unit, all_rows, capture_slot, pick};
use super::eval::{self, compute};
use super::lists::{self, HASHED_ELEMENTS_MIN};
use super::{json, kernels, scratch};
use crate::query::plan::{Expr, Op, Subquery};
use crate::txn::Context;

/// Whether an attempt can succeed.
pub(super) fn is_supported(expr: &Expr) -> bool {
    is_supported_with(expr, &|_| false)
}

/// Whether it can succeed if the caller answers the correlated subqueries that pass a test.
pub(super) fn is_supported_with(expr: &Expr, is_answered: &dyn Fn(&Subquery) -> bool) -> bool {
    !expr.any(&mut |part| match part {
        Expr::Apply(Op::Session(..) | Op::Catalog(_) | Op::Routine(_), _) => true,
        Expr::Apply(Op::Subquery(query), _) => query.is_correlated && !is_answered(query),
        Expr::Apply(op, _) => op.volatility() == Volatility::Volatile,
        _ => false,
    })
}

pub(super) struct Evaluator<'a> {
    source: &'a dyn Columns,
    seed: &'a Batch,
    cx: &'a Context,
    /// The values of [`Expr::Held`], and their rows.
    held: Option<(Arc<Column>, Vec<u32>)>,
    /// The bytes that the columns which it holds may still take.
    room: usize,
    /// The results of correlated subqueries, the next one last. Without one it gives up, and leaves the subquery with its operands.
    pub(super) answers: Vec<Arc<Column>>,
    pub(super) question: Option<(Arc<Subquery>, Batch)>,
}

/// Runs an attempt, on another thread if it turns out to be long.
pub(super) async fn attempt<T>(
    source: &dyn Columns,
    seed: &Batch,
    cx: &Context,
    work: impl Fn(&mut Evaluator<'_>) -> Option<T>,
) -> Result<Option<T>> {
    let run = || {
        let _frame = budget::frame();
        let result = work(&mut Evaluator {
            source,
            seed,
            cx,
            held: None,
            answers: Vec::new(),
            question: None,
            room: 4 * cx.batch_bytes(),
        });
        // The evaluation by rows meets the same failure, unless it stops earlier.
        Ok(budget::take_failure().ok().and(result))
    };
    cx.cancel.compute(run).await
}

/// The results of branches, each for some positions.
struct Merged {
    values: Column,
    places: Vec<u32>,
}

impl Merged {
    fn new(len: usize) -> Self {
        Self {
            values: Column::default(),
            places: vec![NO_ROW; len],
        }
    }

    fn add(&mut self, positions: &[u32], values: &Column) {
        let (first, step) = (
            self.values.len(),
            usize::from(values.as_constant().is_none()),
        );
        positions.iter().enumerate().for_each(|(at, position)| {
            self.places[*position as usize] = (first + at * step) as u32
        });
        self.values.extend(
            values,
            0..if step == 0 {
                values.len().min(1)
            } else {
                values.len()
            },
        );
    }

    fn finish(self) -> Arc<Column> {
        self.values.gather(&self.places).into()
    }
}

impl Evaluator<'_> {
    /// The rows for which all conditions hold.
    pub(super) fn select(&mut self, conditions: &[Expr], mut rows: Vec<u32>) -> Option<Vec<u32>> {
        let room = self.room;
        for condition in conditions {
            rows = self.value(condition, &rows)?.select(&rows);
            self.room = room;
        }
        Some(rows)
    }

    /// The values where `guard` is true, and null in the other rows.
    pub(super) fn guarded(
        &mut self,
        expr: &Expr,
        guard: &Column,
        all: &[u32],
    ) -> Option<Arc<Column>> {
        let (rows, mut merged) = (guard.select(all), Merged::new(all.len()));
        merged.add(&rows, &*self.value(expr, &rows)?);
        Some(merged.finish())
    }

    pub(super) fn value(&mut self, expr: &Expr, rows: &[u32]) -> Option<Arc<Column>> {
        let (room, len) = (self.room, rows.len());
        let constant = |value: &Value| Some(Column::constant(value.clone(), len).into());
        let column = match expr {
            _ if rows.is_empty() => return constant(&Value::Null),
            Expr::Constant(value) => return constant(value),
            Expr::Parameter(number) => return constant(self.cx.parameters.get(*number)?),
            Expr::Outer(id) => match self.source.read(capture_slot(*id), rows).ok()? {
                Some(column) => column,
                None => return constant(scratch(self.cx)?.outer.get(id)?),
            },
            Expr::Column(slot, _) => match self.source.read(*slot, rows).ok()? {
                Some(column) => column,
                None => return constant(&self.seed.value(*slot, 0)),
            },
            Expr::Held => {
                let (column, all) = self.held.as_ref()?;
                let mut all = all.iter().zip(0..);
                let positions = rows.iter().map(|row| Some(all.find(|it| it.0 == row)?.1));
                column
                    .gather(&positions.collect::<Option<Vec<u32>>>()?)
                    .into()
            }
            Expr::Apply(op, operands) => self.apply(op, operands, rows)?,
        };
        let bytes = match column.as_constant() {
            _ if Arc::strong_count(&column) > 1 => 0,
            Some(value) => value.owned_size(),
            None => column.size(0..len),
        };
        self.room = room.checked_sub(bytes)?;
        budget::spend(budget::STEP + bytes / 4)
            .ok()
            .map(|()| column)
    }

    fn values(&mut self, exprs: &[Expr], rows: &[u32]) -> Option<Vec<Arc<Column>>> {
        self.room = self.room.checked_sub(exprs.len() * size_of::<Column>())?;
        exprs.iter().map(|expr| self.value(expr, rows)).collect()
    }

    fn apply(&mut self, op: &Op, operands: &[Expr], rows: &[u32]) -> Option<Arc<Column>> {
        match op {
            Op::And | Op::Or => self.logic(matches!(op, Op::And), operands, rows),
            Op::Case | Op::Coalesce => self.branches(matches!(op, Op::Case), operands, rows),
            Op::Let => {
                let (room, mut value) = (self.room, self.value(&operands[0], rows)?);
                let outer = self.held.take();
                for step in &operands[1..] {
                    self.room = room.checked_sub(value.size(0..rows.len()))?;
                    self.held = Some((value, rows.to_vec()));
                    value = self.value(step, rows)?;
                }
                self.held = outer;
                Some(value)
            }
            Op::Quantified(test, is_all) => {
                self.quantified(test, *is_all, operands, rows).map(Arc::new)
            }
            Op::Subquery(query) if query.is_correlated => {
                let operands = Batch::of_columns(rows.len(), self.values(operands, rows)?);
                self.question = self.answers.is_empty().then(|| (query.clone(), operands));
                self.answers.pop()
            }
            Op::Subquery(query) | Op::SubqueryValues(query) => {
                let outcome = scratch(self.cx)?.outcomes.get(&query.id)?;
                let left = self.values(operands, rows)?;
                outcome
                    .answers(op, query, &left, rows.len(), self.cx)
                    .ok()?
                    .map(Arc::new)
            }
            Op::Cast(cast) if cast.is_noop() => self.value(&operands[0], rows),
            _ => {
                let search = json::Search {
                    source: self.source,
                    rows,
                    parameters: &self.cx.parameters,
                    types: &self.cx.types,
                };
                if let Some(results) = search.apply(op, operands) {
                    return Some(results.into());
                }
                let operands = self.values(operands, rows)?;
                self.call(op, &operands, rows.len()).map(Arc::new)
            }
        }
    }

    fn call(&self, op: &Op, operands: &[Arc<Column>], len: usize) -> Option<Column> {
        let is_constant = operands
            .iter()
            .all(|operand| operand.as_constant().is_some());
        if !is_constant
            && let Some(results) = kernels::apply(op, operands, &self.cx.types.time_zone)
        {
            return Some(results);
        }
        let mut values: Vec<Value> = operands.iter().map(|operand| operand.value(0)).collect();
        let first = compute(op, &values, &self.cx.types).ok()?;
        if is_constant {
            return Some(Column::constant(first, len));
        }
        let (mut bytes, mut results) = (first.memory_size(), Column::constant(first, 1));
        for row in 1..len {
            self.room.checked_sub(bytes)?;
            for (value, operand) in values.iter_mut().zip(operands) {
                if operand.as_constant().is_none() {
                    *value = operand.value(row);
                }
            }
            results.push(compute(op, &values, &self.cx.types).ok()?);
            let before = std::mem::replace(&mut bytes, results.size(0..row + 1));
            budget::spend(budget::STEP + bytes.saturating_sub(before)).ok()?;
        }
        Some(results)
    }

    fn logic(&mut self, is_and: bool, operands: &[Expr], rows: &[u32]) -> Option<Arc<Column>> {
        let (room, mut open, mut unknown) = (self.room, all_rows(rows.len()), Vec::new());
        for operand in operands {
            let (values, mut count) = (self.value(operand, &pick(rows, &open))?, 0);
            for at in 0..open.len() {
                if values.is_null(at) {
                    unknown.resize(rows.len(), false);
                    unknown[open[at] as usize] = true;
                }
                open[count] = open[at];
                count += usize::from(values.is_null(at) | (values.int(at) == i64::from(is_and)));
            }
            open.truncate(count);
            self.room = room;
        }
        let (mut results, mut nulls) = (
            vec![i64::from(!is_and); rows.len()],
            vec![false; unknown.len()],
        );
        for at in open.into_iter().map(|at| at as usize) {
            results[at] = is_and.into();
            if let Some(is_null) = nulls.get_mut(at) {
                *is_null = unknown[at];
            }
        }
        Some(Column::of_ints(Unit::Bool, results, nulls).into())
    }

    /// `CASE` or `COALESCE`.
    fn branches(&mut self, is_case: bool, operands: &[Expr], rows: &[u32]) -> Option<Arc<Column>> {
        let (mut open, mut merged) = (all_rows(rows.len()), Merged::new(rows.len()));
        for branch in operands.chunks(1 + usize::from(is_case)) {
            let values = self.value(&branch[0], &pick(rows, &open))?;
            if let [_, result] = branch {
                let taken = values.select(&open);
                merged.add(&taken, &*self.value(result, &pick(rows, &taken))?);
                open.retain(|at| merged.places[*at as usize] == NO_ROW);
            } else {
                merged.add(&open, &values);
                open.retain(|at| merged.values.is_null(merged.places[*at as usize] as usize));
            }
            if open.is_empty() {
                break;
            }
        }
        Some(merged.finish())
    }

    fn quantified(
        &mut self,
        test: &Arc<Op>,
        is_all: bool,
        operands: &[Expr],
        rows: &[u32],
    ) -> Option<Column> {
        let values = self.value(&operands[0], rows)?;
        let list =
            scratch(self.cx).and_then(|scratch| scratch.lists.get(&lists::id(test, &operands[1])));
        if let Some(set) = list.and_then(|list| list.set.as_ref()) {
            return set.search(values, is_all).ok();
        }
        let array = self.value(&operands[1], rows)?;
        if let Some(elements) = array.as_constant().and_then(Value::as_array) {
            if list.is_none() && elements.len() >= HASHED_ELEMENTS_MIN {
                return None;
            } else if rows.len() > 1
                && let Some(results) =
                    kernels::quantified(test, is_all, &values, elements, &self.cx.types.time_zone)
            {
                return Some(results);
            }
        }
        let mut results = Column::default();
        for row in 0..rows.len() {
            results.push(
                eval::test_each(
                    test,
                    is_all,
                    &values.value(row),
                    &array.value(row),
                    &self.cx.types,
                )
                .ok()?,
            );
        }
        Some(results)
    }
}
