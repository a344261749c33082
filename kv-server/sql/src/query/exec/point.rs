//! Queries for one row by its primary key, which need neither operators nor batches.

use bytes::Bytes;
use flotilla_sql_store::KEY_BYTES_MAX;
use flotilla_sql_types::{Result, Value, budget, row};

use super::Row;
use crate::query::plan::{self, Probe};
use crate::txn::Context;

/// Fills the slots of a table from a stored row, and passes each value to `count`.
fn decode(
    plan: &plan::Scan,
    key: &[u8],
    bytes: &[u8],
    row: &mut [Value],
    count: &mut impl FnMut(&Value) -> Result<()>,
) -> Result<()> {
    if !plan.columns.is_empty() {
        let stored = row::Row::new(bytes)?;
        for &position in &plan.columns {
            row[plan.base + position] = plan.table.read_column(&stored, position)?;
            count(&row[plan.base + position])?;
        }
    }
    if plan.needs_key {
        row[plan.base + plan.table.columns.len()] = Value::bytes(key);
    }
    Ok(())
}

/// The key that a scan of one row reads; `None` if no row can have it.
async fn point_key(plan: &plan::Scan, cx: &mut Context) -> Result<Option<Bytes>> {
    let mut key = Vec::with_capacity(32);
    key.extend(plan.table.storage.to_be_bytes());
    for (at, probe) in plan.access.equal.iter().enumerate() {
        let value = match probe {
            Probe::Value(expr) => expr.eval(&[], cx).await?,
            _ => Value::Null,
        };
        if value.is_null() {
            return Ok(None);
        }
        plan.index()
            .inspect(|index| index.write_part(at, &value, &mut key));
    }
    Ok((key.len() <= KEY_BYTES_MAX).then(|| key.into()))
}

/// Like [`point_key`], for expressions that do not wait. `None` also after an error.
#[inline]
pub(super) fn key_now(plan: &plan::Scan, cx: &Context) -> Option<Bytes> {
    let (index, mut key) = (plan.index()?, Vec::with_capacity(32));
    key.extend(index.storage.to_be_bytes());
    for (at, probe) in plan.access.equal.iter().enumerate() {
        let Probe::Value(expr) = probe else {
            return None;
        };
        index.write_part(
            at,
            &expr
                .eval_now(&[], cx)
                .ok()
                .filter(|value| !value.is_null())?,
            &mut key,
        );
    }
    Some(key.into())
}

/// Runs a query for one row outside any transaction. `None` if the store cannot do that now. No expression may wait.
pub(super) fn read_now(
    project: &plan::Project,
    plan: &plan::Scan,
    cx: &Context,
) -> Option<Result<Option<Row>>> {
    let key = key_now(plan, cx)?;
    let Some(bytes) = cx.get_now(&key)? else {
        return Some(Ok(None));
    };
    let compute = || {
        let _frame = budget::frame();
        let mut row = vec![Value::Null; plan.key_slot() + 1];
        decode(plan, &key, &bytes, &mut row, &mut |value| {
            budget::allocate(value.owned_size())
        })?;
        if let Some(filter) = &plan.filter
            && filter.eval_now(&row, cx)?.as_bool() != Some(true)
        {
            return Ok(None);
        }
        project
            .outputs
            .iter()
            .map(|output| output.eval_now(&row, cx))
            .collect::<Result<_>>()
            .map(Some)
    };
    Some(compute())
}

/// Runs a scan of one row without an operator.
pub(super) async fn read_point(plan: &plan::Scan, cx: &mut Context) -> Result<Option<Row>> {
    let Some(key) = point_key(plan, cx).await? else {
        return Ok(None);
    };
    let Some(bytes) = cx.get(std::slice::from_ref(&key)).await?.pop().flatten() else {
        return Ok(None);
    };
    let mut row = vec![Value::Null; plan.key_slot() + 1];
    decode(plan, &key, &bytes, &mut row, &mut |value| {
        cx.ledger.count(value)
    })?;
    match &plan.filter {
        Some(filter) => Ok(filter.is_true(&row, cx).await?.then_some(row)),
        None => Ok(Some(row)),
    }
}
