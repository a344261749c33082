//! Roots, logarithms and powers of `numeric`, with the scales that PostgreSQL 15 gives them.
//!
//! Each is computed with [`GUARD_DIGITS`] more digits than it returns, and then rounded.

use std::f64::consts::{LN_10, LOG10_E};
use std::sync::OnceLock;

use super::call::out_of_range;
use crate::{Error, Numeric, Result, code};

const SIGNIFICANT_DIGITS: i32 = 16;
const GUARD_DIGITS: i32 = 12;
const SCALE_MAX: i32 = 1000;
/// The natural logarithm of the largest result of `exp` and `power`.
const EXPONENT_MAX: f64 = 6000.0;
const KNOWN_SCALE: i32 = 80;

/// The logarithms of 1.0, 1.1 and so on up to 10, to [`KNOWN_SCALE`] digits.
static KNOWN_LOGARITHMS: [OnceLock<Numeric>; 91] = [const { OnceLock::new() }; 91];

pub(super) fn negative_root() -> Error {
    let message = "cannot take square root of a negative number";
    Error::new(code::INVALID_ARGUMENT_FOR_POWER_FUNCTION, message)
}

pub(super) fn check_logarithm(is_zero: bool, is_negative: bool) -> Result<()> {
    let message = match (is_zero, is_negative) {
        (true, _) => "cannot take logarithm of zero",
        (_, true) => "cannot take logarithm of a negative number",
        _ => return Ok(()),
    };
    Err(Error::new(code::INVALID_ARGUMENT_FOR_LOGARITHM, message))
}

pub(super) fn check_power(divides_by_zero: bool, is_complex: bool) -> Result<()> {
    let message = match (divides_by_zero, is_complex) {
        (true, _) => "zero raised to a negative power is undefined",
        (_, true) => "a negative number raised to a non-integer power yields a complex result",
        _ => return Ok(()),
    };
    Err(Error::new(
        code::INVALID_ARGUMENT_FOR_POWER_FUNCTION,
        message,
    ))
}

/// Returns the scale of a result of about this decimal magnitude.
fn result_scale(magnitude: i32, input_scale: u16) -> i32 {
    SIGNIFICANT_DIGITS
        .saturating_sub(magnitude)
        .max(input_scale.into())
        .min(SCALE_MAX)
}

fn divide(x: &Numeric, y: &Numeric, scale: i32) -> Result<Numeric> {
    x.div_to_scale(y, scale.clamp(0, u16::MAX.into()) as u16)
}

fn power_of_ten(exponent: i32) -> Result<Numeric> {
    Numeric::parse(&format!("1e{exponent}"))
}

pub(super) fn sqrt(x: &Numeric) -> Result<Numeric> {
    if x.is_negative() {
        return Err(negative_root());
    }
    // PostgreSQL estimates the magnitude from digits in base 10,000.
    let scale = result_scale(x.magnitude().div_euclid(4) * 2 + 1, x.scale());
    // A root that is no tie of the rounding differs from one within twice as many digits.
    small_sqrt(x, scale).map_or_else(|| newton(x, 2 * scale)?.round(scale), Ok)
}

pub(super) fn sqrt_to_scale(x: &Numeric, scale: i32) -> Result<Numeric> {
    small_sqrt(x, scale).map_or_else(|| newton(x, scale)?.round(scale), Ok)
}

/// The rounded root, if 128 bits hold its square.
fn small_sqrt(x: &Numeric, scale: i32) -> Option<Numeric> {
    let ((coefficient, own_scale), scale) = (x.as_small()?, u16::try_from(scale).ok()?);
    let shift = (2 * u32::from(scale)).checked_sub(own_scale.into())?;
    // Twice the root has the bit that decides the rounding.
    let square = 10u128
        .checked_pow(shift)?
        .checked_mul(4 * u128::try_from(coefficient).ok()?)?;
    Some(Numeric::from_scaled(
        square.isqrt().div_ceil(2) as i128,
        scale,
    ))
}

/// The square root to more than `scale` digits, by Newton's method. It starts above the root, and ends when it stops descending.
fn newton(x: &Numeric, scale: i32) -> Result<Numeric> {
    if !x.is_finite() || x.is_zero() {
        return Ok(x.clone());
    }
    // The larger the root, the closer it can lie to a tie of the rounding.
    let working = scale + GUARD_DIGITS + (x.magnitude() / 2).clamp(0, SCALE_MAX);
    let two = Numeric::from(2);
    let mut root = match x.magnitude() {
        -300..300 => Numeric::from_f64(x.to_f64().sqrt() * (1.0 + 1e-12)),
        magnitude => power_of_ten(magnitude.div_euclid(2) + 1)?,
    };
    loop {
        let next = divide(&root.add(&divide(x, &root, working)?)?, &two, working)?;
        if next >= root || next.is_zero() {
            return Ok(root);
        }
        root = next;
    }
}

pub(super) fn exp(x: &Numeric) -> Result<Numeric> {
    if !x.is_finite() {
        return Ok(if x.is_negative() {
            Numeric::ZERO
        } else {
            x.clone()
        });
    }
    exp_to_scale(x, result_scale((x.to_f64() * LOG10_E) as i32, x.scale()))
}

/// Halves the argument until Taylor's series converges quickly, and squares the sum as often.
fn exp_to_scale(x: &Numeric, scale: i32) -> Result<Numeric> {
    let estimate = x.to_f64();
    if estimate >= EXPONENT_MAX {
        return Err(out_of_range("value overflows numeric format"));
    } else if estimate <= -EXPONENT_MAX {
        return Numeric::ZERO.round(scale);
    }
    let halvings = (estimate.abs() * 256.0).max(1.0).log2() as i32;
    let working = scale + (estimate * LOG10_E).max(0.0) as i32 + halvings + GUARD_DIGITS;
    let small = divide(x, &(1i64 << halvings).into(), working)?;
    let (mut sum, mut term, mut index) = (Numeric::from(1), small.clone(), 1);
    while !term.is_zero() {
        sum = sum.add(&term)?;
        index += 1;
        term = divide(&term.mul(&small)?, &index.into(), working)?;
    }
    for _ in 0..halvings {
        sum = sum.mul(&sum)?.round(working)?;
    }
    sum.round(scale)
}

/// Estimates the natural logarithm of a positive number of any size.
fn rough_ln(x: &Numeric) -> Result<f64> {
    let magnitude = x.magnitude();
    let leading = divide(x, &power_of_ten(magnitude)?, SIGNIFICANT_DIGITS)?;
    Ok(leading.to_f64().ln() + f64::from(magnitude) * LN_10)
}

/// Estimates the decimal magnitude of the natural logarithm.
fn ln_magnitude(x: &Numeric) -> Result<i32> {
    let distance = x.sub(&1.into())?;
    if distance.abs() <= Numeric::from_scaled(1, 1) {
        return Ok(distance.magnitude());
    }
    Ok(rough_ln(x)?.abs().log10() as i32)
}

pub(super) fn ln(x: &Numeric) -> Result<Numeric> {
    check_logarithm(x.is_zero(), x.is_negative())?;
    if !x.is_finite() {
        return Ok(x.clone());
    }
    ln_to_scale(x, result_scale(ln_magnitude(x)?, x.scale()))
}

fn ln_to_scale(x: &Numeric, scale: i32) -> Result<Numeric> {
    let (magnitude, working) = (x.magnitude(), scale.min(4 * SCALE_MAX) + GUARD_DIGITS);
    let leading = ln_of_small(divide(x, &power_of_ten(magnitude)?, working)?, working)?;
    let tens = ln_of_small(10.into(), working)?.mul(&i64::from(magnitude).into())?;
    leading.add(&tens)?.round(scale)
}

/// For 1 to 10: starts from the nearest known logarithm, if that has enough digits.
fn ln_of_small(x: Numeric, scale: i32) -> Result<Numeric> {
    if scale > KNOWN_SCALE {
        return ln_by_roots(x, scale);
    }
    let tenths = ((10.0 * x.to_f64()).round() as usize).clamp(10, 100);
    let (near, known) = (
        Numeric::from_scaled(tenths as i128, 1),
        &KNOWN_LOGARITHMS[tenths - 10],
    );
    let start = match known.get() {
        Some(start) => start,
        None => {
            let start = ln_by_roots(near.clone(), KNOWN_SCALE + GUARD_DIGITS)?;
            known.get_or_init(|| start)
        }
    };
    start.round(scale)?.add(&ln_of_ratio(&x, &near, scale)?)
}

/// Takes five square roots, so that the series converges quickly.
fn ln_by_roots(mut x: Numeric, scale: i32) -> Result<Numeric> {
    for _ in 0..5 {
        x = sqrt_to_scale(&x, scale)?;
    }
    ln_of_ratio(&x, &1.into(), scale)?.mul(&32.into())
}

/// The logarithm of `x / y`, by the series of `2 atanh((x - y) / (x + y))`.
fn ln_of_ratio(x: &Numeric, y: &Numeric, scale: i32) -> Result<Numeric> {
    let mut power = divide(&x.sub(y)?, &x.add(y)?, scale)?;
    let square = power.mul(&power)?.round(scale)?;
    let (mut sum, mut index) = (Numeric::ZERO, 1);
    while !power.is_zero() {
        sum = sum.add(&divide(&power, &index.into(), scale)?)?;
        power = power.mul(&square)?.round(scale)?;
        index += 2;
    }
    sum.mul(&2.into())
}

pub(super) fn log(base: &Numeric, x: &Numeric) -> Result<Numeric> {
    if base.is_nan() || x.is_nan() {
        return Ok(Numeric::NAN);
    }
    check_logarithm(
        base.is_zero() || x.is_zero(),
        base.is_negative() || x.is_negative(),
    )?;
    match (base.is_infinite(), x.is_infinite()) {
        (true, true) => return Ok(Numeric::NAN),
        (true, false) => return Ok(Numeric::ZERO),
        (false, true) => return Ok(Numeric::INFINITY),
        (false, false) => {}
    }
    let (of_base, of_x) = (ln_magnitude(base)?, ln_magnitude(x)?);
    let scale = result_scale(of_x - of_base, base.scale().max(x.scale()));
    let working = scale + 2 * of_base.abs() + of_x.abs() + GUARD_DIGITS;
    divide(
        &ln_to_scale(x, working)?,
        &ln_to_scale(base, working)?,
        scale,
    )
}

pub(super) fn power(base: &Numeric, exponent: &Numeric) -> Result<Numeric> {
    let is_fraction = exponent.is_finite() && !exponent.is_integer();
    check_power(
        base.is_zero() && exponent.is_negative(),
        base.is_negative() && is_fraction,
    )?;
    if !base.is_finite() || !exponent.is_finite() {
        // Each result is 0, 1, infinite or NaN, by the rules of floats. Adding 0 makes -0 positive.
        return Ok(Numeric::from_f64(
            base.to_f64().powf(exponent.to_f64()) + 0.0,
        ));
    }
    let whole = exponent
        .to_i64()
        .filter(|&whole| !is_fraction && i32::try_from(whole).is_ok());
    if base.is_zero() && whole.is_none() {
        return Numeric::ZERO.round(SIGNIFICANT_DIGITS);
    }
    let size = base.abs();
    let estimate = if base.is_zero() {
        0.0
    } else {
        rough_ln(&size)? * exponent.to_f64()
    };
    let magnitude = (estimate * LOG10_E) as i32;
    if let Some(whole) = whole {
        return whole_power(base, whole, magnitude);
    }
    let scale = result_scale(magnitude, base.scale().max(exponent.scale()));
    let working = scale + magnitude.clamp(0, 3 * SCALE_MAX) + exponent.magnitude().max(0);
    let result = exp_to_scale(
        &ln_to_scale(&size, working + GUARD_DIGITS)?.mul(exponent)?,
        scale,
    )?;
    let is_negative = base.is_negative() && !exponent.rem(&2.into())?.is_zero();
    Ok(if is_negative { result.neg() } else { result })
}

/// Squares and multiplies. `magnitude` estimates that of the result.
fn whole_power(base: &Numeric, exponent: i64, magnitude: i32) -> Result<Numeric> {
    let scale = result_scale(0, base.scale());
    if magnitude < -scale - 2 {
        return Numeric::ZERO.round(scale);
    }
    let digits = scale
        .saturating_add(magnitude.max(0))
        .saturating_add(2 * GUARD_DIGITS);
    let multiply = |x: &Numeric, y: &Numeric| {
        let product = x.mul(y)?;
        product.round(
            digits
                .saturating_sub(product.magnitude())
                .min(product.scale().into()),
        )
    };
    let (mut result, mut square, mut bits) = (Numeric::from(1), base.clone(), exponent.abs());
    while bits > 0 {
        if bits & 1 == 1 {
            result = multiply(&result, &square)?;
        }
        bits >>= 1;
        if bits > 0 {
            square = multiply(&square, &square)?;
        }
    }
    if exponent < 0 {
        divide(&1.into(), &result, scale)
    } else {
        result.round(scale)
    }
}
