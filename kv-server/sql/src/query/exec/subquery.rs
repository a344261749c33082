//! Runs subqueries within expressions. It keeps the rows of the uncorrelated ones, and the answers of the others by their arguments.

use std::collections::HashMap;
use std::sync::Arc;

use flotilla_sql_types::{Error, Result, Value, budget, code};

use super::columns::{Column, KeyColumn, KeySet, Spool, write_value};
use super::eval::{combine, test};
use super::input::Input;
use super::kernels::membership;
use super::scratch_mut;
use crate::query::plan::{Comparison, Op, Subquery, SubqueryKind};
use crate::txn::{Charge, Context, Reservation};

/// Larger arguments and answers are not kept.
const ANSWER_BYTES_MAX: usize = 1 << 10;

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
    all: Spool,
    /// For an uncorrelated `IN`.
    keys: Option<KeySet>,
    has_nulls: bool,
}

/// The columns as keys, if all tests are for equality.
fn keys(tests: &[Op], column: &dyn Fn(usize) -> Arc<Column>) -> Option<Vec<KeyColumn>> {
    let key = |(at, test): (usize, &Op)| match test {
        Op::Compare(Comparison::Equal, ty) => Some(KeyColumn::new(column(at), *ty)),
        _ => None,
    };
    tests.iter().enumerate().map(key).collect()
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

    /// Compares with one row after the other.
    fn compare(&self, tests: &[Op], is_all: bool, left: &[Value], cx: &Context) -> Result<Value> {
        let mut position = 0;
        let mut batches =
            std::iter::from_fn(|| self.all.read(&mut position).transpose()).map(|batch| {
                let batch = batch?;
                budget::spend(batch.len * budget::STEP)?;
                let column =
                    |row, at: usize| test(&tests[at], &left[at], &batch.value(at, row), &cx.types);
                combine(
                    is_all,
                    &mut (0..batch.len)
                        .map(|row| combine(true, &mut (0..tests.len()).map(|at| column(row, at)))),
                )
            });
        combine(is_all, &mut batches)
    }
}

impl Outcome {
    /// The value of the expression `op` for the values of its operands.
    pub(super) fn answer(
        &self,
        op: &Op,
        query: &Subquery,
        left: &[Value],
        cx: &Context,
    ) -> Result<Value> {
        let left: Vec<_> = left
            .iter()
            .map(|value| Column::constant(value.clone(), 1).into())
            .collect();
        Ok(self.answers(op, query, &left, 1, cx)?.value(0))
    }

    /// Like [`Self::answer`], for `len` rows.
    pub(super) fn answers(
        &self,
        op: &Op,
        query: &Subquery,
        left: &[Arc<Column>],
        len: usize,
        cx: &Context,
    ) -> Result<Column> {
        let (rows, tests, is_all) = match (self, op, &query.kind) {
            (Self::Value { value, .. }, ..) => return Ok(Column::constant(value.clone(), len)),
            (Self::Rows(rows), Op::Subquery(_), SubqueryKind::Quantified { tests, is_all }) => {
                (rows, tests, *is_all)
            }
            (Self::Rows(rows), ..) => return Ok(Column::constant(rows.values()?, len)),
        };
        let mut found = None;
        if let Some((set, keys)) = rows.keys.as_ref().zip(keys(tests, &|at| left[at].clone())) {
            let results = membership(&left[0], &set.missing(&keys, len)?, rows.has_nulls, false);
            if tests.len() == 1 {
                return Ok(results);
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
        }
        Ok(results)
    }
}

/// Runs the subquery of the expression `op`, given the values of its operands.
pub(super) async fn run(
    op: &Op,
    query: &Subquery,
    mut operands: Vec<Value>,
    cx: &mut Context,
) -> Result<Value> {
    let is_kept = query.is_correlated
        && !query.is_volatile
        && operands.iter().map(Value::memory_size).sum::<usize>() <= ANSWER_BYTES_MAX;
    let mut key = Vec::new();
    if is_kept {
        key.reserve(32);
        key.extend(query.node.id().to_le_bytes());
        key.extend((query.id as u32).to_le_bytes());
        operands
            .iter()
            .for_each(|value| write_value(value, &mut key));
    }
    let scratch = scratch_mut(cx);
    if let Some(answer) = scratch
        .answers
        .as_ref()
        .and_then(|answers| answers.values.get(&key))
    {
        return Ok(answer.clone());
    }
    let captured = operands.split_off(operands.len() - query.captures.len());
    scratch
        .outer
        .extend(query.captures.iter().copied().zip(captured));
    let outcome = match &query.kind {
        SubqueryKind::Quantified { tests, is_all } => {
            Box::pin(collect_rows(query, tests, *is_all, cx)).await?
        }
        _ => collect_value(query, cx).await?,
    };
    let answer = outcome.answer(op, query, &operands, cx)?;
    if !query.is_correlated {
        scratch_mut(cx).outcomes.insert(query.id, outcome);
    } else if is_kept && answer.memory_size() <= ANSWER_BYTES_MAX {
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
    }
    Ok(answer)
}

async fn collect_rows(
    query: &Subquery,
    tests: &[Op],
    is_all: bool,
    cx: &mut Context,
) -> Result<Outcome> {
    let mut rows = Box::new(Rows {
        all: Spool::new(cx),
        keys: None,
        has_nulls: false,
    });
    let mut input = Input::query(&query.node);
    while let Some(batch) = input.next(cx, usize::MAX).await? {
        if !is_all
            && !query.is_correlated
            && let Some(keys) = keys(tests, &|at| batch.column(at))
        {
            rows.has_nulls |= keys
                .iter()
                .any(|key| Column::nulls_of(&[&key.column]).contains(&true));
            rows.keys
                .get_or_insert_default()
                .insert(&keys, batch.len, cx)?;
        }
        rows.all.push(batch, cx)?;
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
    let value = match query.kind {
        SubqueryKind::Exists => Value::Bool(count > 0),
        SubqueryKind::Scalar if count > 1 => {
            let text = "more than one row returned by a subquery used as an expression";
            return Err(Error::new(code::CARDINALITY_VIOLATION, text));
        }
        SubqueryKind::Scalar if values.len() < 2 => values.pop().unwrap_or_default(),
        _ => Value::Array(values.into()),
    };
    Ok(Outcome::Value {
        value,
        _memory: memory,
    })
}
