//! Operators on numbers. A result that its type cannot hold is 22003.

use super::call::{Builtin, Call, division_by_zero, out_of_range, scalar};
use crate::{Result, Type, Value, check_int};

macro_rules! on_floats {
    ($name:literal) => {
        concat!(
            $name,
            "(float4|float4|float8|float8, float4|float8|float4|float8) float4|float8|float8|float8"
        )
    };
}

pub(super) static BUILTINS: &[Builtin] = &[
    scalar("+(int, int) int", |c| {
        integer(c, c.int(0)?.checked_add(c.int(1)?))
    }),
    scalar("-(int, int) int", |c| {
        integer(c, c.int(0)?.checked_sub(c.int(1)?))
    }),
    scalar("*(int, int) int", |c| {
        integer(c, c.int(0)?.checked_mul(c.int(1)?))
    }),
    scalar("/(int, int) int", |c| {
        integer(c, c.int(0)?.checked_div(divisor(c)?))
    }),
    scalar("% mod(int2|int4|int8, int2|int4|int8) int", |c| {
        Ok(Value::Int(c.int(0)?.wrapping_rem(divisor(c)?)))
    }),
    scalar("-(int) int", |c| integer(c, c.int(0)?.checked_neg())),
    scalar("@ abs(int) int", |c| integer(c, c.int(0)?.checked_abs())),
    scalar(
        "+(int) int; +(float4|float8|numeric) float4|float8|numeric",
        |c| Ok(c.values[0].clone()),
    ),
    scalar("&(int2|int4|int8, int2|int4|int8) int", |c| {
        Ok(Value::Int(c.int(0)? & c.int(1)?))
    }),
    scalar("|(int2|int4|int8, int2|int4|int8) int", |c| {
        Ok(Value::Int(c.int(0)? | c.int(1)?))
    }),
    scalar("#(int2|int4|int8, int2|int4|int8) int", |c| {
        Ok(Value::Int(c.int(0)? ^ c.int(1)?))
    }),
    scalar("~(int) int", |c| Ok(Value::Int(!c.int(0)?))),
    scalar("<< >>(int2|int4|int8, int4) int2|int4|int8", shift),
    scalar(on_floats!("+"), |c| {
        float(c, c.float(0)? + c.float(1)?, true)
    }),
    scalar(on_floats!("-"), |c| {
        float(c, c.float(0)? - c.float(1)?, true)
    }),
    scalar(on_floats!("*"), |c| {
        let (left, right) = (c.float(0)?, c.float(1)?);
        float(c, left * right, left == 0.0 || right == 0.0)
    }),
    scalar(on_floats!("/"), |c| {
        let (left, right) = (c.float(0)?, c.float(1)?);
        if right == 0.0 && !left.is_nan() {
            return Err(division_by_zero());
        }
        float(c, left / right, left == 0.0 || right.is_infinite())
    }),
    scalar("-(float4|float8) float4|float8", |c| {
        Ok(Value::Float(-c.float(0)?))
    }),
    scalar("@ abs(float4|float8) float4|float8", |c| {
        Ok(Value::Float(c.float(0)?.abs()))
    }),
    scalar("+(numeric, numeric) numeric", |c| {
        c.numeric(0)?.add(c.numeric(1)?).map(Value::Numeric)
    }),
    scalar("-(numeric, numeric) numeric", |c| {
        c.numeric(0)?.sub(c.numeric(1)?).map(Value::Numeric)
    }),
    scalar("*(numeric, numeric) numeric", |c| {
        c.numeric(0)?.mul(c.numeric(1)?).map(Value::Numeric)
    }),
    scalar("/(numeric, numeric) numeric", |c| {
        c.numeric(0)?.div(c.numeric(1)?).map(Value::Numeric)
    }),
    scalar("% mod(numeric, numeric) numeric", |c| {
        c.numeric(0)?.rem(c.numeric(1)?).map(Value::Numeric)
    }),
    scalar("-(numeric) numeric", |c| {
        Ok(Value::Numeric(c.numeric(0)?.neg()))
    }),
    scalar("@ abs(numeric) numeric", |c| {
        Ok(Value::Numeric(c.numeric(0)?.abs()))
    }),
];

/// Checks an integer result, which is `None` if it overflowed 64 bits.
pub(super) fn integer(c: &Call<'_>, result: Option<i64>) -> Result<Value> {
    check_int(
        c.result,
        result.ok_or_else(|| out_of_range("bigint out of range"))?,
    )
}

/// Rounds a float result to its type. It may be infinite only if an argument is.
pub(super) fn float(c: &Call<'_>, result: f64, may_be_zero: bool) -> Result<Value> {
    let result = if c.result == Type::FLOAT4 {
        f64::from(result as f32)
    } else {
        result
    };
    let is_infinite = |value: &Value| value.as_float().is_some_and(f64::is_infinite);
    if result.is_infinite() && !c.values.iter().any(is_infinite) {
        return Err(out_of_range("value out of range: overflow"));
    }
    if result == 0.0 && !may_be_zero {
        return Err(out_of_range("value out of range: underflow"));
    }
    Ok(Value::Float(result))
}

fn divisor(c: &Call<'_>) -> Result<i64> {
    Some(c.int(1)?)
        .filter(|&divisor| divisor != 0)
        .ok_or_else(division_by_zero)
}

/// Shifts as C does on common processors: the distance wraps, and `smallint` has 32 bits meanwhile.
fn shift(c: &Call<'_>) -> Result<Value> {
    let distance = c.int(1)? & if c.result == Type::INT8 { 63 } else { 31 };
    let shifted = if c.name == "<<" {
        c.int(0)? << distance
    } else {
        c.int(0)? >> distance
    };
    Ok(Value::Int(match c.result {
        Type::INT2 => i64::from(shifted as i16),
        Type::INT4 => i64::from(shifted as i32),
        _ => shifted,
    }))
}
