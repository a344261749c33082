//! Mathematical functions.

use std::f64::consts::PI;

use super::arithmetic::{float, integer};
use super::call::{Builtin, Call, out_of_range, scalar};
use super::transcendental::{self, check_logarithm, check_power, negative_root};
use crate::{Error, Numeric, Result, Value, code};

/// The factorial of a larger number has more digits than a `numeric`.
const FACTORIAL_MAX: i64 = 32_177;

pub(super) static BUILTINS: &[Builtin] = &[
    scalar("ceil ceiling(float8) float8", |c| {
        Ok(Value::Float(c.float(0)?.ceil()))
    }),
    scalar("floor(float8) float8", |c| {
        Ok(Value::Float(c.float(0)?.floor()))
    }),
    scalar("round(float8) float8", |c| {
        Ok(Value::Float(c.float(0)?.round_ties_even()))
    }),
    scalar("trunc(float8) float8", |c| {
        Ok(Value::Float(c.float(0)?.trunc()))
    }),
    scalar("sign(float8) float8", |c| {
        let x = c.float(0)?;
        Ok(Value::Float(f64::from(
            i8::from(x > 0.0) - i8::from(x < 0.0),
        )))
    }),
    scalar("sqrt |/(float8) float8", |c| match c.float(0)? {
        x if x < 0.0 => Err(negative_root()),
        x => Ok(Value::Float(x.sqrt())),
    }),
    scalar("cbrt ||/(float8) float8", |c| {
        Ok(Value::Float(c.float(0)?.cbrt()))
    }),
    scalar("exp(float8) float8", |c| {
        float(c, c.float(0)?.exp(), c.float(0)?.is_infinite())
    }),
    scalar("ln log log10(float8) float8", |c| {
        let x = c.float(0)?;
        check_logarithm(x == 0.0, x < 0.0)?;
        Ok(Value::Float(if c.name == "ln" {
            x.ln()
        } else {
            x.log10()
        }))
    }),
    scalar("^ pow power(float8, float8) float8", |c| {
        let (x, y) = (c.float(0)?, c.float(1)?);
        check_power(x == 0.0 && y < 0.0, x < 0.0 && y.floor() < y)?;
        float(c, x.powf(y), x == 0.0 || x.is_infinite() || y.is_infinite())
    }),
    scalar("pi() float8", |_| Ok(Value::Float(PI))),
    scalar("degrees(float8) float8", |c| {
        float(c, c.float(0)? / (PI / 180.0), c.float(0)? == 0.0)
    }),
    scalar("radians(float8) float8", |c| {
        float(c, c.float(0)? * (PI / 180.0), c.float(0)? == 0.0)
    }),
    scalar(
        "sin cos tan cot asin acos atan sinh cosh tanh asinh acosh atanh(float8) float8",
        angle,
    ),
    scalar("atan2(float8, float8) float8", |c| {
        Ok(Value::Float(c.float(0)?.atan2(c.float(1)?)))
    }),
    scalar("random() float8", |c| {
        Ok(Value::Float(
            (c.context.host.pseudo_random() >> 12) as f64 / (1u64 << 52) as f64,
        ))
    })
    .volatile(),
    scalar("ceil ceiling(numeric) numeric", |c| {
        c.numeric(0)?.ceil().map(Value::Numeric)
    }),
    scalar("floor(numeric) numeric", |c| {
        c.numeric(0)?.floor().map(Value::Numeric)
    }),
    scalar(
        "round(numeric) numeric; round(numeric, int4) numeric",
        |c| c.numeric(0)?.round(digits(c)?).map(Value::Numeric),
    ),
    scalar(
        "trunc(numeric) numeric; trunc(numeric, int4) numeric",
        |c| c.numeric(0)?.trunc(digits(c)?).map(Value::Numeric),
    ),
    scalar("sign(numeric) numeric", |c| {
        let x = c.numeric(0)?;
        Ok(Value::Numeric(if x.is_nan() {
            Numeric::NAN
        } else {
            i64::from(x.signum()).into()
        }))
    }),
    scalar("scale min_scale(numeric) int4", |c| {
        let x = c.numeric(0)?;
        let scale = if c.name == "scale" {
            x.scale()
        } else {
            x.trim_scale().scale()
        };
        Ok(if x.is_finite() {
            Value::Int(scale.into())
        } else {
            Value::Null
        })
    }),
    scalar("trim_scale(numeric) numeric", |c| {
        Ok(Value::Numeric(c.numeric(0)?.trim_scale()))
    }),
    scalar("div(numeric, numeric) numeric", |c| {
        c.numeric(0)?.div_trunc(c.numeric(1)?).map(Value::Numeric)
    }),
    scalar("sqrt(numeric) numeric", |c| {
        transcendental::sqrt(c.numeric(0)?).map(Value::Numeric)
    }),
    scalar("exp(numeric) numeric", |c| {
        transcendental::exp(c.numeric(0)?).map(Value::Numeric)
    }),
    scalar("ln(numeric) numeric", |c| {
        transcendental::ln(c.numeric(0)?).map(Value::Numeric)
    }),
    scalar("log log10(numeric) numeric", |c| {
        transcendental::log(&10.into(), c.numeric(0)?).map(Value::Numeric)
    }),
    scalar("log(numeric, numeric) numeric", |c| {
        transcendental::log(c.numeric(0)?, c.numeric(1)?).map(Value::Numeric)
    }),
    scalar("^ pow power(numeric, numeric) numeric", |c| {
        transcendental::power(c.numeric(0)?, c.numeric(1)?).map(Value::Numeric)
    }),
    scalar("gcd lcm(int4|int8, int4|int8) int", |c| {
        let (x, y) = (i128::from(c.int(0)?).abs(), i128::from(c.int(1)?).abs());
        let (mut divisor, mut rest) = (x, y);
        while rest != 0 {
            (divisor, rest) = (rest, divisor % rest);
        }
        let result = if c.name == "gcd" {
            divisor
        } else {
            x * y / divisor.max(1)
        };
        integer(c, result.try_into().ok())
    }),
    scalar(
        "gcd lcm(numeric, numeric) numeric",
        common_multiple_or_divisor,
    ),
    scalar("factorial(int8) numeric", factorial),
    scalar(
        "width_bucket(float8|numeric, float8|numeric, float8|numeric, int4) int4",
        width_bucket,
    ),
];

fn digits(c: &Call<'_>) -> Result<i32> {
    Ok(c.int_or(1, 0)? as i32)
}

fn angle(c: &Call<'_>) -> Result<Value> {
    let x = c.float(0)?;
    let result = match c.name {
        "sin" => x.sin(),
        "cos" => x.cos(),
        "tan" => x.tan(),
        "cot" => 1.0 / x.tan(),
        "asin" => x.asin(),
        "acos" => x.acos(),
        "atan" => x.atan(),
        "sinh" => x.sinh(),
        "cosh" => x.cosh(),
        "tanh" => x.tanh(),
        // The standard library overflows near the largest float.
        "asinh" if x.abs() > 1e300 => (x.abs().ln() + std::f64::consts::LN_2).copysign(x),
        "acosh" if x > 1e300 => x.ln() + std::f64::consts::LN_2,
        "asinh" => x.asinh(),
        "acosh" => x.acosh(),
        _ => x.atanh(),
    };
    if result.is_nan() && !x.is_nan() {
        return Err(out_of_range("input is out of range"));
    }
    Ok(Value::Float(result))
}

fn common_multiple_or_divisor(c: &Call<'_>) -> Result<Value> {
    let (x, y) = (c.numeric(0)?.abs(), c.numeric(1)?.abs());
    if !x.is_finite() || !y.is_finite() {
        return Ok(Value::Numeric(Numeric::NAN));
    }
    let (mut result, mut rest) = (x.clone(), y.clone());
    while !rest.is_zero() {
        c.context.host.check_cancel()?;
        let next = result.rem(&rest)?;
        result = std::mem::replace(&mut rest, next);
    }
    if c.name == "lcm" && !result.is_zero() {
        result = x.div_trunc(&result)?.mul(&y)?;
    }
    result
        .round(x.scale().max(y.scale()).into())
        .map(Value::Numeric)
}

fn factorial(c: &Call<'_>) -> Result<Value> {
    let last = match c.int(0)? {
        ..0 => return Err(out_of_range("factorial of a negative number is undefined")),
        last @ 0..=FACTORIAL_MAX => last,
        _ => return Err(out_of_range("value overflows numeric format")),
    };
    let mut product = Numeric::from(1);
    for factor in 2..=last {
        c.context.host.check_cancel()?;
        product = product.mul(&factor.into())?;
    }
    Ok(Value::Numeric(product))
}

fn width_bucket(c: &Call<'_>) -> Result<Value> {
    let invalid = |message| {
        Err(Error::new(
            code::INVALID_ARGUMENT_FOR_WIDTH_BUCKET_FUNCTION,
            message,
        ))
    };
    let number = |at| {
        c.float(at)
            .map(Numeric::from_f64)
            .or_else(|_| c.numeric(at).cloned())
    };
    let (x, low, high, count) = (number(0)?, number(1)?, number(2)?, c.int(3)?);
    if count <= 0 {
        return invalid("count must be greater than zero");
    } else if x.is_nan() || low.is_nan() || high.is_nan() {
        return invalid("operand, lower bound, and upper bound cannot be NaN");
    } else if low.is_infinite() || high.is_infinite() {
        return invalid("lower and upper bounds must be finite");
    } else if low == high {
        return invalid("lower bound cannot equal upper bound");
    }
    let (x, low, high) = if low < high {
        (x, low, high)
    } else {
        (x.neg(), low.neg(), high.neg())
    };
    let before = if x < low {
        Some(-1)
    } else if x >= high {
        Some(count)
    } else {
        x.sub(&low)?
            .mul(&count.into())?
            .div_trunc(&high.sub(&low)?)?
            .to_i64()
    };
    integer(c, before.map(|before| before + 1))
}
