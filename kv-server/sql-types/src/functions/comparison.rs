//! The six comparisons, for each pair of types that PostgreSQL compares without a cast.

use std::cmp::Ordering;

use super::call::{Builtin, Call, count, scalar};
use crate::{Result, Value, compare};

macro_rules! comparison {
    ($name:literal, $holds:ident) => {
        scalar(
            concat!(
                $name,
                "(int, int) bool;",
                $name,
                "(text|bpchar|name|name|text|float4|float4|float8|float8|numeric|bool|oid|char, \
                  text|bpchar|name|text|name|float4|float8|float4|float8|numeric|bool|oid|char) bool;",
                $name,
                "(bytea|uuid|date|time|timestamp|timestamptz|interval|jsonb|anyarray, \
                  bytea|uuid|date|time|timestamp|timestamptz|interval|jsonb|anyarray) bool;",
$name, "(anyenum|inet|record|timetz|bit|varbit|tid, anyenum|inet|record|timetz|bit|varbit|tid) bool;",
                $name,
                "(tsvector|tsquery|citext, tsvector|tsquery|citext) bool"
            ),
            |c| Ok(Value::Bool(order(c)?.$holds())),
        )
    };
}

pub(super) static BUILTINS: &[Builtin] = &[
    comparison!("=", is_eq),
    comparison!("<>", is_ne),
    comparison!("<", is_lt),
    comparison!("<=", is_le),
    comparison!(">", is_gt),
    comparison!(">=", is_ge),
    scalar("num_nulls(any...) int4", |c| count(nulls(c))).with_nulls(),
    scalar("num_nonnulls(any...) int4", |c| {
        count(c.values.len() - nulls(c))
    })
    .with_nulls(),
];

fn order(c: &Call<'_>) -> Result<Ordering> {
    let [left, right] = c.values else {
        return Err(c.mismatch());
    };
    Ok(compare(c.types[0], left, right))
}

fn nulls(c: &Call<'_>) -> usize {
    c.values.iter().filter(|value| value.is_null()).count()
}
