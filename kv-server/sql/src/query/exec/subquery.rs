//! Runs subqueries within expressions. It keeps the rows of the uncorrelated ones, and the answers of the others by their arguments.

use std::collections::HashMap;
use std::sync::Arc;

use flotilla_sql_types::{Error, Result, Value, budget, code};

use super::columns::{
    Batch, Column, Columns, KeyColumn, KeySet, Slots, Spool, all_rows, capture_slot, write_value,
};
use super::eval::{combine, test};
use super::input::{Input, Setup};
use super::kernels::membership;
use super::{Row, runs, scratch, scratch_mut, vector};
use crate::query::plan::{Comparison, Expr, Op, Subquery, SubqueryKind};
use crate::txn::{Charge, Context, Reservation};

/// Larger arguments and answers are not kept.
const ANSWER_BYTES_MAX: usize = 1 << 10;
/// An expression is evaluated again after each subquery that has run for many rows.
const QUESTIONS_MAX: usize = 16;
/// A comparison with `ANY` or `ALL` first reads this many rows.
const COMPARED_ROWS_MIN: usize = 4;

/// The answers of correlated subqueries, by their ids and operands.
#[derive(Default)]
pub(super) struct Answers {
    values: HashMap<Vec<u8>, Value>,
    bytes: usize,
    memory: Option<Charge>,
}

/// The result of one run of a subquery.
pub(super) enum Outcome {
    Value {
        value: Value,
        _memory: Reservation,
    },
    /// For a quantified comparison.
    Rows(Box<Rows>),
}

pub(super) struct Rows {
    /// For an ordering comparison that is asked many times, only the rows that can decide it.
    all: Spool,
    /// The further rows, which no comparison has needed yet.
    rest: Option<Input>,
    /// For an `IN` that is asked many times: its keys, and the rows that have a null.
    keys: Option<KeySet>,
    with_nulls: Spool,
}

/// The columns as keys, if all tests are for equality.
fn keys(tests: &[Op], column: &dyn Fn(usize) -> Arc<Column>) -> Option<Vec<KeyColumn>> {
    let key = |(at, test): (usize, &Op)| match test {
        Op::Compare(Comparison::Equal, ty) => Some(KeyColumn::new(column(at), *ty)),
        _ => None,
    };
    tests.iter().enumerate().map(key).collect()
}

/// Compares values with some rows of a batch.
fn compare(
    tests: &[Op],
    is_all: bool,
    left: &[Value],
    batch: &Batch,
    rows: &mut dyn Iterator<Item = u32>,
    cx: &Context,
) -> Result<Value> {
    let column = |row, at: usize| {
        test(
            &tests[at],
            &left[at],
            &batch.value(at, row as usize),
            &cx.types,
        )
    };
    combine(
        is_all,
        &mut rows.map(|row| {
            budget::spend(budget::STEP)?;
            combine(true, &mut (0..tests.len()).map(|at| column(row, at)))
        }),
    )
}

impl Rows {
    fn values(&self) -> Result<Value> {
        let (mut values, mut position, _frame) = (Vec::new(), 0, budget::frame());
        while let Some(batch) = self.all.read(&mut position)? {
            budget::allocate(batch.size() + 3 * batch.len * size_of::<Value>())?;
            values.extend((0..batch.len).map(|row| batch.value(0, row)));
        }
        Ok(Value::Array(values.into()))
    }

    /// Adds a batch, but keeps only the greatest or the least value of all, and one null.
    fn keep_extreme(&mut self, mut batch: Batch, beats: &Op, cx: &Context) -> Result<()> {
        let mut position = 0;
        while let Some(earlier) = self.all.read(&mut position)? {
            batch.append(&earlier);
        }
        let (mut best, mut null) = (None::<(u32, Value)>, None);
        for row in 0..batch.len as u32 {
            let value = batch.value(0, row as usize);
            match &best {
                _ if value.is_null() => null = Some(row),
                Some(best) if test(beats, &value, &best.1, &cx.types)? != Value::Bool(true) => {}
                _ => best = Some((row, value)),
            }
        }
        let kept: Vec<u32> = best.map(|it| it.0).into_iter().chain(null).collect();
        self.all = Spool::new(cx);
        self.all.push(batch.gather(&kept), cx)
    }

    /// Compares with one row after the other. Values without nulls that `keys` lacks can match only a row with a null.
    fn compare(&self, tests: &[Op], is_all: bool, left: &[Value], cx: &Context) -> Result<Value> {
        let is_absent = self.keys.is_some() && !left.iter().any(Value::is_null);
        let (rows, mut position) = (
            if is_absent {
                &self.with_nulls
            } else {
                &self.all
            },
            0,
        );
        let mut batches =
            std::iter::from_fn(|| rows.read(&mut position).transpose()).map(|batch| {
                let batch = batch?;
                compare(tests, is_all, left, &batch, &mut (0..batch.len as u32), cx)
            });
        combine(is_all, &mut batches)
    }
}

impl Outcome {
    /// The value of the expression `op` for the values of its operands; `None` if that takes further rows.
    pub(super) fn answer(
        &self,
        op: &Op,
        query: &Subquery,
        left: &[Value],
        cx: &Context,
    ) -> Result<Option<Value>> {
        let left: Vec<_> = left
            .iter()
            .map(|value| Column::constant(value.clone(), 1).into())
            .collect();
        Ok(self
            .answers(op, query, &left, 1, cx)?
            .map(|column| column.value(0)))
    }

    /// Like [`Self::answer`], for `len` rows.
    pub(super) fn answers(
        &self,
        op: &Op,
        query: &Subquery,
        left: &[Arc<Column>],
        len: usize,
        cx: &Context,
    ) -> Result<Option<Column>> {
        let (rows, tests, is_all) = match (self, op, &query.kind) {
            (Self::Value { value, .. }, ..) => {
                return Ok(Some(Column::constant(value.clone(), len)));
            }
            (Self::Rows(rows), Op::Subquery(_), SubqueryKind::Quantified { tests, is_all }) => {
                (rows, tests, *is_all)
            }
            (Self::Rows(rows), ..) => return Ok(Some(Column::constant(rows.values()?, len))),
        };
        let mut found = None;
        if let Some((set, keys)) = rows.keys.as_ref().zip(keys(tests, &|at| left[at].clone())) {
            let results = membership(
                &left[0],
                &set.missing(&keys, len)?,
                rows.with_nulls.len() > 0,
                false,
            );
            if tests.len() == 1 {
                return Ok(Some(results));
            }
            found = Some(results);
        }
        let mut results = Column::default();
        for row in 0..len {
            results.push(match &found {
                Some(found)
                    if !found.is_null(row) && !left.iter().any(|column| column.is_null(row)) =>
                {
                    found.value(row)
                }
                Some(_) if query.is_condition => Value::Null,
                _ => rows.compare(
                    tests,
                    is_all,
                    &left
                        .iter()
                        .map(|column| column.value(row))
                        .collect::<Vec<_>>(),
                    cx,
                )?,
            });
            if rows.rest.is_some() && results.value(row) != Value::Bool(!is_all) {
                return Ok(None);
            }
        }
        Ok(Some(results))
    }
}

/// The key under which an answer is kept, if it is.
fn answer_key(query: &Subquery, operands: &[Value]) -> Option<Vec<u8>> {
    if !query.is_correlated
        || query.is_volatile
        || operands.iter().map(Value::memory_size).sum::<usize>() > ANSWER_BYTES_MAX
    {
        return None;
    }
    let mut key = Vec::with_capacity(32);
    key.extend(query.node.id().to_le_bytes());
    key.extend((query.id as u32).to_le_bytes());
    operands
        .iter()
        .for_each(|value| write_value(value, &mut key));
    Some(key)
}

fn kept(key: Option<&[u8]>, cx: &Context) -> Option<Value> {
    scratch(cx)?.answers.as_ref()?.values.get(key?).cloned()
}

fn keep(key: Option<Vec<u8>>, answer: &Value, cx: &mut Context) -> Result<()> {
    let Some(key) = key.filter(|_| answer.memory_size() <= ANSWER_BYTES_MAX) else {
        return Ok(());
    };
    let answers = scratch_mut(cx).answers.take();
    let mut answers = answers
        .filter(|it| it.bytes < 8 * cx.batch_bytes())
        .unwrap_or_default();
    answers.bytes += key.capacity() + answer.memory_size() + size_of::<(Vec<u8>, Value)>();
    answers.values.insert(key, answer.clone());
    if answers.bytes > answers.memory.as_ref().map_or(0, Charge::bytes) {
        answers.memory = cx.hold(answers.bytes + answers.bytes / 4)?;
    }
    scratch_mut(cx).answers = Some(answers);
    Ok(())
}

/// Runs the subquery of the expression `op`, given the values of its operands.
pub(super) async fn run(
    op: &Op,
    query: &Subquery,
    mut operands: Vec<Value>,
    cx: &mut Context,
) -> Result<Value> {
    let key = answer_key(query, &operands);
    if let Some(answer) = kept(key.as_deref(), cx) {
        return Ok(answer);
    }
    let captured = operands.split_off(operands.len() - query.captures.len());
    let captured_key = if operands.is_empty() {
        None
    } else {
        answer_key(query, &captured)
    };
    let scratch = scratch_mut(cx);
    scratch
        .outer
        .extend(query.captures.iter().copied().zip(captured));
    let repeated = scratch
        .repeated
        .remove(&query.id)
        .filter(|last| Some(&last.0) == captured_key.as_ref());
    if query.hashed.is_some()
        && let Some(answer) = Box::pin(look_up(query, cx)).await?
    {
        return Ok(answer);
    }
    let is_reused = !query.is_correlated || repeated.is_some();
    let outcome = match (&query.kind, repeated) {
        (_, Some((_, Some(outcome)))) => outcome,
        (SubqueryKind::Quantified { tests, is_all }, _) => {
            Box::pin(collect_rows(
                query, tests, *is_all, &operands, is_reused, cx,
            ))
            .await?
        }
        _ => collect_value(query, cx).await?,
    };
    let answer = outcome
        .answer(op, query, &operands, cx)?
        .ok_or_else(|| Error::internal("a subquery has stopped before its answer"))?;
    let scratch = scratch_mut(cx);
    if !query.is_correlated {
        scratch.outcomes.insert(query.id, outcome);
    } else if let Some(key) = captured_key
        && matches!(&outcome, Outcome::Rows(rows) if rows.rest.is_none())
    {
        scratch
            .repeated
            .insert(query.id, (key, is_reused.then_some(outcome)));
    } else if query.hashed.is_some() && answer == Value::Bool(false) {
        // This run has read all rows, as the hashed form will.
        scratch.unhashed_runs.insert(query.id, 0);
    }
    keep(key, &answer, cx).map(|()| answer)
}

/// The answer of [`Subquery::hashed`], once single runs have cost as much as that.
async fn look_up(query: &Subquery, cx: &mut Context) -> Result<Option<Value>> {
    let scratch = scratch_mut(cx);
    let Some((hashed, runs)) = query
        .hashed
        .as_deref()
        .filter(|_| !scratch.unbatched.contains(&query.id))
    else {
        return Ok(None);
    };
    if let left @ 1.. = scratch.unhashed_runs.entry(query.id).or_insert(*runs) {
        *left -= 1;
        return Ok(None);
    }
    match hashed.eval(&[], cx).await {
        Err(error) if runs::may_be_needless(&error) => {
            budget::release();
            scratch_mut(cx).unbatched.push(query.id);
            Ok(None)
        }
        answer => answer.map(Some),
    }
}

/// Evaluates an expression with correlated subqueries for many rows. Each subquery runs once, for the rows that reach it. `None` leaves
/// the expression to the evaluation by rows.
pub(super) async fn evaluate(
    expr: &Expr,
    source: &dyn Columns,
    rows: &[u32],
    seed: &Batch,
    cx: &mut Context,
) -> Result<Option<Arc<Column>>> {
    let is_batched = |query: &Subquery| {
        query.is_batched && scratch(cx).is_none_or(|it| !it.unbatched.contains(&query.id))
    };
    if rows.len() < 2
        || !expr.has_correlated_subquery()
        || !vector::is_supported_with(expr, &is_batched)
    {
        return Ok(None);
    }
    let (mut answers, mut bytes) = (Vec::new(), 0);
    while answers.len() <= QUESTIONS_MAX && bytes <= 4 * cx.batch_bytes() {
        let outcome = vector::attempt(source, seed, cx, |it| {
            it.answers.clone_from(&answers);
            Some((it.value(expr, rows), it.question.take()))
        });
        let (query, operands) = match outcome.await?.unwrap_or_default() {
            (None, Some(question)) => question,
            (column, _) => return Ok(column),
        };
        let Some(answer) = Box::pin(run_all(&query, &operands, cx)).await? else {
            scratch_mut(cx).unbatched.push(query.id);
            break;
        };
        bytes += answer.size(0..operands.len);
        answers.insert(0, Arc::new(answer));
    }
    Ok(None)
}

impl Expr {
    /// Runs its correlated subqueries for many rows at once, so that [`Self::eval`] finds their answers.
    pub(crate) async fn prefetch(&self, rows: &[&Row], cx: &mut Context) -> Result<()> {
        let mut batch = Batch::new(rows.len());
        for slot in self.columns() {
            let mut column = Column::default();
            rows.iter().for_each(|row| column.push(row[slot].clone()));
            batch.set(slot, column.into());
        }
        evaluate(self, &batch, &all_rows(batch.len), &Batch::new(1), cx)
            .await
            .map(drop)
    }
}

/// The answers for many values of the operands; `None` if one of them may be an error, or if they are large.
async fn run_all(query: &Subquery, operands: &Batch, cx: &mut Context) -> Result<Option<Column>> {
    let (mut answers, mut missing, mut keys) =
        (Vec::with_capacity(operands.len), Vec::new(), Vec::new());
    for row in 0..operands.len {
        let key = answer_key(query, &operands.row(row));
        answers.push(kept(key.as_deref(), cx).unwrap_or_else(|| {
            missing.push(row as u32);
            keys.push(key);
            Value::Null
        }));
    }
    let mut captured = Batch::new(missing.len());
    for (id, column) in query
        .captures
        .iter()
        .rev()
        .zip(operands.columns.iter().rev())
    {
        captured.set(capture_slot(*id), column.1.gather(&missing).into());
    }
    let setup = Setup {
        node: query.node.clone(),
        seed: Batch::new(1),
        needed: Slots::all(),
        runs: None,
    };
    let count = if let SubqueryKind::Exists = query.kind {
        1
    } else {
        usize::MAX
    };
    let Some((results, runs)) = runs::attempt(&setup, &captured, count, None, cx).await? else {
        return Ok(None);
    };
    let mut bytes = 0;
    for ((row, run), key) in missing
        .into_iter()
        .map(|row| row as usize)
        .zip(runs)
        .zip(keys)
    {
        let own = &results.by_run[run as usize];
        let answer = match &query.kind {
            SubqueryKind::Quantified { tests, is_all } => compare(
                tests,
                *is_all,
                &operands.row(row),
                &results.rows,
                &mut own.iter().copied(),
                cx,
            ),
            kind => value_of(
                kind,
                own.len(),
                own.iter()
                    .flat_map(|at| results.rows.row(*at as usize))
                    .collect(),
            ),
        };
        bytes += answer.as_ref().map_or(0, Value::memory_size);
        let (Ok(answer), true) = (answer, bytes <= 4 * cx.batch_bytes()) else {
            budget::release();
            return Ok(None);
        };
        keep(key, &answer, cx)?;
        answers[row] = answer;
    }
    let mut column = Column::default();
    answers.into_iter().for_each(|answer| column.push(answer));
    Ok(Some(column))
}

/// Reads all rows of an `IN` that `is_reused`. Otherwise it stops once a row has decided the comparison with `left`.
async fn collect_rows(
    query: &Subquery,
    tests: &[Op],
    is_all: bool,
    left: &[Value],
    is_reused: bool,
    cx: &mut Context,
) -> Result<Outcome> {
    let mut rows = match scratch_mut(cx).outcomes.remove(&query.id) {
        Some(Outcome::Rows(rows)) => rows,
        _ => Box::new(Rows {
            all: Spool::new(cx),
            rest: Some(Input::query(&query.node)),
            keys: None,
            with_nulls: Spool::new(cx),
        }),
    };
    let is_hashed = !is_all
        && is_reused
        && tests
            .iter()
            .all(|test| matches!(test, Op::Compare(Comparison::Equal, _)));
    let mut is_decided = false;
    while !is_decided && let Some(input) = &mut rows.rest {
        let want = if is_hashed {
            usize::MAX
        } else {
            input.sparing(COMPARED_ROWS_MIN, cx)
        };
        let want = input.ahead(want, cx);
        let Some(batch) = input.next(cx, want).await? else {
            rows.rest = None;
            break;
        };
        if is_hashed && let Some(keys) = keys(tests, &|at| batch.column(at)) {
            let nulls = Column::nulls_of(&keys.iter().map(|key| &*key.column).collect::<Vec<_>>());
            let with_nulls: Vec<_> = (0..)
                .zip(nulls)
                .filter_map(|(row, is_null)| is_null.then_some(row))
                .collect();
            if !with_nulls.is_empty() {
                rows.with_nulls.push(batch.gather(&with_nulls), cx)?;
            }
            rows.keys
                .get_or_insert_default()
                .insert(&keys, batch.len, cx)?;
        } else {
            is_decided = compare(tests, is_all, left, &batch, &mut (0..batch.len as u32), cx)?
                == Value::Bool(!is_all);
        }
        match query.deciding_extreme().filter(|_| is_reused) {
            Some((beats, ty)) => rows.keep_extreme(batch, &Op::Compare(beats, ty), cx)?,
            None => rows.all.push(batch, cx)?,
        }
    }
    if let Some(keys) = &mut rows.keys {
        keys.finish(cx)?;
    }
    Ok(Outcome::Rows(rows))
}

async fn collect_value(query: &Subquery, cx: &mut Context) -> Result<Outcome> {
    let needed = match query.kind {
        SubqueryKind::Exists => 1,
        SubqueryKind::Scalar => 2,
        _ => usize::MAX,
    };
    let (mut values, mut count, mut memory) = (Vec::new(), 0, cx.reservation());
    let mut input = Input::query(&query.node);
    while count < needed
        && let Some(batch) = input.next(cx, needed - count).await?
    {
        count += batch.len;
        memory.grow(batch.size() + batch.len * batch.columns.len() * size_of::<Value>())?;
        (0..batch.len)
            .for_each(|row| values.extend(batch.columns.iter().map(|column| column.1.value(row))));
    }
    Ok(Outcome::Value {
        value: value_of(&query.kind, count, values)?,
        _memory: memory,
    })
}

/// The value of a subquery that has returned `count` rows with these values.
fn value_of(kind: &SubqueryKind, count: usize, mut values: Vec<Value>) -> Result<Value> {
    Ok(match kind {
        SubqueryKind::Exists => Value::Bool(count > 0),
        SubqueryKind::Scalar if count > 1 => {
            let text = "more than one row returned by a subquery used as an expression";
            return Err(Error::new(code::CARDINALITY_VIOLATION, text));
        }
        SubqueryKind::Scalar if values.len() < 2 => values.pop().unwrap_or_default(),
        _ => Value::Array(values.into()),
    })
}
