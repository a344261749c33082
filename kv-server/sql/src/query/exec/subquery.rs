//! Runs subqueries within expressions, and keeps the results of the uncorrelated ones.

use std::collections::HashSet;

use flotilla_sql_types::key::{self, Order};
use flotilla_sql_types::{self as types, Error, Result, Value, code};

use super::eval::{combine, test};
use super::{BATCH_ROWS, ENTRY_BYTES, scratch_mut, start};
use crate::query::plan::{Comparison, Op, Subquery, SubqueryKind};
use crate::txn::{Context, Reservation};

/// The result of one run of a subquery.
pub(super) struct Outcome {
    /// For a quantified comparison, an array of all columns of all rows.
    value: Value,
    /// The keys of the rows without nulls, for `IN`.
    keys: Option<HashSet<Vec<u8>>>,
    has_nulls: bool,
    _memory: Reservation,
}

/// The hash key of a row, if it has no null and all tests are for equality.
fn hash_key(tests: &[Op], values: &[Value]) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    for (test, value) in tests.iter().zip(values) {
        match test {
            Op::Compare(Comparison::Equal, ty) if !value.is_null() => {
                key::write(*ty, value, Order::NOT_NULL, &mut bytes);
            }
            _ => return None,
        }
    }
    Some(bytes)
}

impl Outcome {
    /// The value of the expression `op` for the values of its operands.
    pub(super) fn answer(
        &self,
        op: &Op,
        query: &Subquery,
        left: &[Value],
        types: &types::Context,
    ) -> Result<Value> {
        let (Op::Subquery(_), SubqueryKind::Quantified { tests, is_all }, Value::Array(values)) =
            (op, &query.kind, &self.value)
        else {
            return Ok(self.value.clone());
        };
        if let Some(keys) = self.keys.as_ref().filter(|_| !values.is_empty()) {
            Value::reserve_copies(left)?;
            match hash_key(tests, left) {
                Some(key) if keys.contains(&key) => return Ok(Value::Bool(true)),
                Some(_) if !self.has_nulls => return Ok(Value::Bool(false)),
                _ if tests.len() == 1 => return Ok(Value::Null),
                _ => {}
            }
        }
        types.host.check_cancel()?;
        let mut rows = values.chunks_exact(tests.len()).map(|row| {
            let pairs = tests.iter().zip(left).zip(row);
            combine(true, &mut pairs.map(|((op, a), b)| test(op, a, b, types)))
        });
        combine(*is_all, &mut rows)
    }
}

/// Runs the subquery of the expression `op`, given the values of its operands.
pub(super) async fn run(
    op: &Op,
    query: &Subquery,
    mut operands: Vec<Value>,
    cx: &mut Context,
) -> Result<Value> {
    let captured = operands.split_off(operands.len() - query.captures.len());
    scratch_mut(cx)
        .outer
        .extend(query.captures.iter().copied().zip(captured));
    let outcome = collect(query, cx).await?;
    let answer = outcome.answer(op, query, &operands, &cx.types);
    if !query.is_correlated {
        scratch_mut(cx).outcomes.insert(query.id, outcome);
    }
    answer
}

async fn collect(query: &Subquery, cx: &mut Context) -> Result<Outcome> {
    let (needed, tests): (_, &[Op]) = match &query.kind {
        SubqueryKind::Exists => (1, &[]),
        SubqueryKind::Scalar => (2, &[]),
        SubqueryKind::Quantified {
            tests,
            is_all: false,
        } => (usize::MAX, tests),
        _ => (usize::MAX, &[]),
    };
    let is_equality = |test: &Op| matches!(test, Op::Compare(Comparison::Equal, _));
    let is_hashed = !query.is_correlated && !tests.is_empty() && tests.iter().all(is_equality);
    let mut keys = is_hashed.then(HashSet::new);
    let (mut values, mut count, mut has_nulls) = (Vec::new(), 0, false);
    let mut memory = cx.reservation();
    let mut operator = start(&query.node, Vec::new());
    while count < needed
        && let Some(rows) = operator.next(cx, BATCH_ROWS.min(needed - count)).await?
    {
        count += rows.len();
        for row in rows {
            memory.grow_by_row(&row)?;
            if let Some(keys) = &mut keys {
                match hash_key(tests, &row) {
                    Some(key) => {
                        memory.grow(key.len() + ENTRY_BYTES)?;
                        keys.insert(key);
                    }
                    None => has_nulls = true,
                }
            }
            values.extend(row);
        }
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
    Ok(Outcome {
        value,
        keys,
        has_nulls,
        _memory: memory,
    })
}
