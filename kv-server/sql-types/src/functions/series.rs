//! Table functions that count, or that take an array apart.

use std::cmp::Ordering;

use super::call::{Body, Builtin, Call, Rows, invalid};
use super::datetime::add_interval;
use crate::{Result, Type, Value, compare};

pub(super) static BUILTINS: &[Builtin] = &[
    Builtin::new(
        "generate_series(int4|int8, int4|int8) int; \
         generate_series(int4|int8, int4|int8, int4|int8) int",
        Body::Table(|c| {
            let step = c.int_or(2, 1)?;
            let next =
                move |value: &Value| value.as_int()?.checked_add(step).map(Value::Int).map(Ok);
            series(c, step.cmp(&0), Box::new(next))
        }),
    ),
    Builtin::new(
        "generate_series(numeric, numeric) numeric; \
         generate_series(numeric, numeric, numeric) numeric",
        Body::Table(|c| {
            let step = if c.has(2) {
                c.numeric(2)?.clone()
            } else {
                1.into()
            };
            if !(c.numeric(0)?.is_finite() && c.numeric(1)?.is_finite() && step.is_finite()) {
                return Err(invalid(
                    "start value, stop value and step size must be finite",
                ));
            }
            let direction = step.signum().cmp(&0);
            let next = move |value: &Value| match value {
                // A sum that overflows is beyond the last value.
                Value::Numeric(number) => number.add(&step).ok().map(Value::Numeric).map(Ok),
                _ => None,
            };
            series(c, direction, Box::new(next))
        }),
    ),
    Builtin::new(
        "generate_series(timestamp|timestamptz, timestamp|timestamptz, interval) \
         timestamp|timestamptz",
        Body::Table(|c| {
            let step = c.interval(2)?;
            let zone = (c.result == Type::TIMESTAMPTZ).then(|| c.context.time_zone.clone());
            let next = move |value: &Value| match value {
                Value::Timestamp(at) => {
                    Some(add_interval(*at, step, zone.as_ref()).map(Value::Timestamp))
                }
                _ => None,
            };
            series(c, step.span().cmp(&0), Box::new(next))
        }),
    ),
    Builtin::new(
        "unnest(anyarray) anyelement",
        Body::Table(|c| Ok(rows_of(c.values[0].clone()))),
    ),
    Builtin::new(
        "generate_subscripts(anyarray, int4) int4; generate_subscripts(anyarray, int4, bool) int4",
        Body::Table(|c| {
            let (first, length) = (
                c.first_index(c.int(1)?),
                super::arrays::length(c)?.unwrap_or(0) as i64,
            );
            let is_reversed = c.values.get(2) == Some(&Value::Bool(true));
            let subscript = move |at| first + if is_reversed { length - 1 - at } else { at };
            Ok(Box::new(
                (0..length).map(move |at| Ok(vec![Value::Int(subscript(at))])),
            ))
        }),
    ),
    Builtin::new(
        "_pg_expandarray(anyarray) x:anyelement, n:int4",
        Body::Table(|c| {
            let rows = rows_of(c.values[0].clone()).zip(1..);
            Ok(Box::new(
                rows.map(|(row, n)| Ok([row?, vec![Value::Int(n)]].concat())),
            ))
        }),
    ),
    Builtin::new(
        "pg_options_to_table(_text) option_name:text, option_value:text",
        Body::Table(|c| {
            let split =
                |row: Vec<Value>| match row[0].as_str().and_then(|option| option.split_once('=')) {
                    Some((name, value)) => vec![Value::text(name), Value::text(value)],
                    None => vec![row[0].clone(), Value::Null],
                };
            Ok(Box::new(
                rows_of(c.values[0].clone()).map(move |row| row.map(split)),
            ))
        }),
    ),
    // No table is partitioned.
    Builtin::new(
        "pg_partition_ancestors(regclass) relid:regclass",
        Body::Table(|_| Ok(Box::new(std::iter::empty()))),
    ),
];

/// Returns a row for each element of an array.
pub(super) fn rows_of(array: Value) -> Rows {
    Box::new((0..).map_while(move |at: usize| Some(Ok(vec![array.as_array()?.get(at)?.clone()]))))
}

type Step = Box<dyn Fn(&Value) -> Option<Result<Value>> + Send + Sync>;

/// Steps from the first argument until a value is beyond the second, in `direction`.
fn series(c: &Call<'_>, direction: Ordering, step: Step) -> Result<Rows> {
    if direction.is_eq() {
        return Err(invalid("step size cannot equal zero"));
    }
    let (ty, last, mut next) = (c.result, c.values[1].clone(), Some(Ok(c.values[0].clone())));
    Ok(Box::new(std::iter::from_fn(move || match next.take()? {
        Ok(value) if compare(ty, &value, &last) == direction => None,
        Ok(value) => {
            next = step(&value);
            Some(Ok(vec![value]))
        }
        Err(error) => Some(Err(error)),
    })))
}

/// `unnest` of several arrays, side by side. Shorter ones continue with nulls.
pub(super) fn zipped(c: &Call<'_>) -> Result<Rows> {
    let arrays = c.values.to_vec();
    Ok(Box::new((0..).map_while(move |at: usize| {
        let elements = || arrays.iter().map(|array| array.as_array()?.get(at));
        elements().any(|element| element.is_some()).then(|| {
            Ok(elements()
                .map(|element| element.cloned().unwrap_or_default())
                .collect())
        })
    })))
}
