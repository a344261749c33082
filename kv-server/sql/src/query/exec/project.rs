//! Conditions and computed columns for a batch: by [`vector`] where that succeeds, and otherwise row by row.
//!
//! Both may handle only the first rows. In particular they stop before a row that fails, if nothing prevents trying it again. So reading ahead
//! raises no error for a row that nobody asks for.

use std::sync::Arc;

use flotilla_sql_types::{Result, Value, budget};

use super::columns::{Batch, Column, Columns, all_rows, capture_in, capture_slot};
use super::vector::{self, is_supported};
use super::{scratch, scratch_mut, subquery};
use crate::query::plan::{Expr, Op};
use crate::txn::Context;

/// An expression to compute.
#[derive(Clone, Copy)]
pub(super) struct Item<'a> {
    pub(super) expr: &'a Expr,
    /// The position of an earlier item. Unless that is true, this one is null.
    pub(super) guard: Option<usize>,
}

impl<'a> From<&'a Expr> for Item<'a> {
    fn from(expr: &'a Expr) -> Self {
        Self { expr, guard: None }
    }
}

/// Makes the captured values of a row's run the current ones.
pub(super) fn load_captures(batch: &Batch, row: usize, cx: &mut Context) {
    for (slot, column) in &batch.columns {
        if let Some(id) = capture_in(*slot) {
            scratch_mut(cx).outer.insert(id, column.value(row));
        }
    }
}

/// Puts the slots that some expressions read into a row.
struct Loader {
    columns: Batch,
    row: Vec<Value>,
}

impl Loader {
    fn new(
        exprs: &mut dyn Iterator<Item = &Expr>,
        source: &dyn Columns,
        rows: &[u32],
        seed: &Batch,
    ) -> Result<Self> {
        let (mut columns, mut row) = (Batch::new(rows.len()), Vec::new());
        let mut slots = Vec::new();
        for expr in exprs {
            expr.any(&mut |part| {
                slots.extend(if let Expr::Outer(id) = part {
                    Some(capture_slot(*id))
                } else {
                    part.as_column()
                });
                false
            });
        }
        for slot in slots {
            let is_column = capture_in(slot).is_none();
            if is_column {
                row.resize(row.len().max(slot + 1), Value::Null);
            }
            if columns.get(slot).is_none() {
                match source.read(slot, rows)? {
                    Some(column) => columns.set(slot, column),
                    None if is_column => row[slot] = seed.value(slot, 0),
                    None => {}
                }
            }
        }
        Ok(Self { columns, row })
    }

    fn load(&mut self, at: usize, cx: &mut Context) -> &[Value] {
        load_captures(&self.columns, at, cx);
        for (slot, column) in &self.columns.columns {
            if let Some(value) = self.row.get_mut(*slot) {
                *value = column.value(at);
            }
        }
        &self.row
    }
}

/// The results of uncorrelated subqueries, and the hashed lists. A new one may be all that [`vector`] has lacked.
fn shared_results(cx: &Context) -> usize {
    scratch(cx).map_or(0, |it| it.outcomes.len() + it.lists.len())
}

pub(super) fn can_retry(expr: &Expr) -> bool {
    !expr.is_volatile() && !expr.may_wait()
}

pub(super) fn conjuncts(condition: Option<&Expr>) -> &[Expr] {
    match condition {
        Some(Expr::Apply(Op::And, all)) => all,
        other => other.map_or(&[], std::slice::from_ref),
    }
}

/// Returns the rows for which all conditions hold, and the number of rows that it has tested. It causes no effects once `want` rows have passed.
pub(super) async fn filter(
    mut conditions: &[Expr],
    source: &dyn Columns,
    seed: &Batch,
    want: usize,
    cx: &mut Context,
) -> Result<(Vec<u32>, usize)> {
    let mut rows = all_rows(source.len());
    let (first, rest) =
        conditions.split_at(conditions.iter().take_while(|it| is_supported(it)).count());
    if !first.is_empty()
        && let Some(selected) =
            vector::attempt(source, seed, cx, |it| it.select(first, rows.clone())).await?
    {
        (rows, conditions) = (selected, rest);
    }
    if conditions.is_empty() || rows.is_empty() {
        return Ok((rows, source.len()));
    }
    Box::pin(filter_rows(conditions, source, rows, seed, want, cx)).await
}

async fn filter_rows(
    mut conditions: &[Expr],
    source: &dyn Columns,
    mut rows: Vec<u32>,
    seed: &Batch,
    want: usize,
    cx: &mut Context,
) -> Result<(Vec<u32>, usize)> {
    while let [first, rest @ ..] = conditions
        && let Some(results) = subquery::evaluate(first, source, &rows, seed, cx).await?
    {
        (rows, conditions) = (results.select(&rows), rest);
    }
    if conditions.is_empty() {
        return Ok((rows, source.len()));
    }
    let (mut loader, mut passed) = (
        Loader::new(&mut conditions.iter(), source, &rows, seed)?,
        Vec::new(),
    );
    loader.columns.count(cx)?;
    let shared = shared_results(cx);
    'rows: for (at, number) in rows.into_iter().enumerate() {
        if passed.len() >= want || shared_results(cx) > shared {
            return Ok((passed, number as usize));
        }
        let row = loader.load(at, cx);
        for condition in conditions {
            match condition.is_true(row, cx).await {
                Ok(true) => {}
                Ok(false) => continue 'rows,
                Err(_) if !passed.is_empty() && conditions.iter().all(can_retry) => {
                    budget::release();
                    return Ok((passed, number as usize));
                }
                Err(error) => return Err(error),
            }
        }
        passed.push(number);
    }
    Ok((passed, source.len()))
}

/// Computes the items for the first rows of a batch, at least one, into the slots from 0 on.
pub(super) async fn project(
    items: &[Item<'_>],
    batch: &Batch,
    seed: &Batch,
    cx: &mut Context,
) -> Result<Batch> {
    let copied = |item: &Item<'_>| {
        batch
            .get(item.expr.as_column().filter(|_| item.guard.is_none())?)
            .cloned()
    };
    if let Some(columns) = items.iter().map(copied).collect() {
        return Ok(Batch::of_columns(batch.len, columns));
    }
    // A volatile function can change a setting on which another item depends.
    let (rows, has_effects) = (
        all_rows(batch.len),
        items.iter().any(|item| item.expr.is_volatile()),
    );
    let columns = vector::attempt(batch, seed, cx, |evaluator| {
        let mut columns: Vec<Option<Arc<Column>>> = Vec::with_capacity(items.len());
        for item in items {
            columns.push(match item.guard.map(|guard| &columns[guard]) {
                _ if has_effects || !is_supported(item.expr) => copied(item),
                None => Some(evaluator.value(item.expr, &rows)?),
                Some(Some(guard)) => Some(evaluator.guarded(item.expr, guard, &rows)?),
                Some(None) => None,
            });
        }
        Some(columns)
    });
    let columns = columns
        .await?
        .unwrap_or_else(|| items.iter().map(copied).collect());
    if columns.iter().all(Option::is_some) {
        return Ok(Batch::of_columns(
            batch.len,
            columns.into_iter().flatten().collect(),
        ));
    }
    Box::pin(project_rows(items, columns, batch, seed, cx)).await
}

/// Computes the items whose columns are missing.
async fn project_rows(
    items: &[Item<'_>],
    mut known: Vec<Option<Arc<Column>>>,
    batch: &Batch,
    seed: &Batch,
    cx: &mut Context,
) -> Result<Batch> {
    let has_effects = items.iter().any(|item| item.expr.is_volatile());
    let mut room = 2 * cx.batch_bytes();
    for (item, column) in items.iter().zip(&mut known) {
        if column.is_none() && item.guard.is_none() && room > 0 && !has_effects {
            *column = subquery::evaluate(item.expr, batch, &all_rows(batch.len), seed, cx).await?;
            room = room.saturating_sub(column.as_ref().map_or(0, |it| it.size(0..batch.len)));
        }
    }
    let missing: Vec<usize> = (0..items.len()).filter(|at| known[*at].is_none()).collect();
    let mut loader = Loader::new(
        &mut missing.iter().map(|at| items[*at].expr),
        batch,
        &all_rows(batch.len),
        seed,
    )?;
    let (mut columns, mut done, mut bytes) = (vec![Column::default(); items.len()], 0, 0);
    if has_effects {
        let mut oids = Vec::new();
        items
            .iter()
            .filter(|item| item.guard.is_none())
            .for_each(|item| item.expr.sequences(cx, &mut oids));
        cx.expect_numbers(&oids, batch.len);
    }

    let shared = shared_results(cx);
    'rows: while done < batch.len && shared_results(cx) <= shared && bytes < cx.batch_bytes() {
        let row = loader.load(done, cx);
        for &at in &missing {
            let guard = items[at].guard.map(|guard| {
                known[guard]
                    .as_deref()
                    .unwrap_or(&columns[guard])
                    .value(done)
            });
            let result = match guard {
                None | Some(Value::Bool(true)) => items[at].expr.eval(row, cx).await,
                _ => Ok(Value::Null),
            };
            if result.is_err() && done > 0 && missing.iter().all(|at| can_retry(items[*at].expr)) {
                budget::release();
                break 'rows;
            }
            columns[at].push(result?);
            bytes += columns[at].size(done..done + 1);
        }
        done += 1;
    }
    let columns = known
        .into_iter()
        .zip(columns)
        .map(|(known, computed)| known.unwrap_or_else(|| computed.into()));
    let cut = |column: Arc<Column>| {
        if column.len() == done {
            column
        } else {
            column.gather(&all_rows(done)).into()
        }
    };
    Ok(Batch::of_columns(done, columns.map(cut).collect()))
}

/// The value of an expression that reads only the seed.
pub(super) async fn scalar(expr: &Expr, seed: &Batch, cx: &mut Context) -> Result<Value> {
    let loader = Loader::new(&mut [expr].into_iter(), &Batch::new(1), &[0], seed)?;
    expr.eval(&loader.row, cx).await
}
