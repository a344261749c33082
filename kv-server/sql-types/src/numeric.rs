//! The type `numeric`: exact decimal numbers with PostgreSQL's rules for the scale of results.
//!
//! A number is a coefficient divided by 10^scale. Coefficients of 64 bits need no allocation, and
//! their arithmetic runs in 128 bits.

use std::cmp::Ordering;
use std::fmt;
use std::sync::Arc;

use crate::code;
use crate::error::{Error, Result};
use crate::natural::Natural;
use crate::reader::{Reader, trim_space};

/// The most digits after the decimal point.
const SCALE_MAX: i64 = 16_383;
/// The most digits before the decimal point.
const INTEGER_DIGITS_MAX: i64 = 131_072;

/// A `numeric`. It compares by value, with NaN above all numbers and equal to itself.
#[derive(Clone, Debug)]
pub struct Numeric(Repr);

#[derive(Clone, Debug)]
enum Repr {
    /// A coefficient other than `i64::MIN`, and a scale.
    Small(i64, u16),
    /// A number that does not fit `Small`.
    Big(Arc<Wide>),
    /// An infinity with its sign, or NaN with the sign 0.
    Special(i8),
}

#[derive(Clone, Debug)]
struct Wide {
    is_negative: bool,
    coefficient: Natural,
    scale: usize,
}

impl Wide {
    /// Returns the coefficient for a scale that is not smaller.
    fn at_scale(&self, scale: usize) -> Natural {
        self.coefficient.shift_left(scale - self.scale)
    }
}

fn overflow() -> Error {
    Error::new(
        code::NUMERIC_VALUE_OUT_OF_RANGE,
        "value overflows numeric format",
    )
}

fn division_by_zero() -> Error {
    Error::new(code::DIVISION_BY_ZERO, "division by zero")
}

/// Multiplies by 10^`digits`, if the product leaves room for one addition.
fn shifted(coefficient: i64, digits: u32) -> Option<i128> {
    let product = 10i128
        .checked_pow(digits)?
        .checked_mul(coefficient.into())?;
    (product.unsigned_abs() < 1 << 126).then_some(product)
}

/// Divides, rounding half away from zero or else toward zero.
fn divide(dividend: i128, divisor: i128, is_rounded: bool) -> i128 {
    let is_up = is_rounded && (dividend % divisor).unsigned_abs() * 2 >= divisor.unsigned_abs();
    dividend / divisor
        + if is_up {
            dividend.signum() * divisor.signum()
        } else {
            0
        }
}

impl Numeric {
    /// Zero with the scale 0.
    pub const ZERO: Self = Self(Repr::Small(0, 0));
    /// Not a number.
    pub const NAN: Self = Self(Repr::Special(0));
    /// Positive infinity.
    pub const INFINITY: Self = Self(Repr::Special(1));
    /// Negative infinity.
    pub const NEG_INFINITY: Self = Self(Repr::Special(-1));

    /// Returns `coefficient` divided by 10^`scale`. The scale must be at most 16,383.
    pub fn from_scaled(coefficient: i128, scale: u16) -> Self {
        match i64::try_from(coefficient) {
            Ok(small) if small != i64::MIN => Self(Repr::Small(small, scale)),
            _ => Self(Repr::Big(Arc::new(Wide {
                is_negative: coefficient < 0,
                coefficient: Natural::from_u128(coefficient.unsigned_abs()),
                scale: scale.into(),
            }))),
        }
    }

    /// Converts an integer.
    pub(crate) fn from_i128(value: i128) -> Self {
        Self::from_scaled(value, 0)
    }

    /// Converts a `double precision`, rounded to 15 significant digits.
    pub(crate) fn from_f64(value: f64) -> Self {
        Self::from_float_text(&format!("{value:.14e}"))
    }

    /// Converts a `real`, rounded to 6 significant digits.
    pub(crate) fn from_f32(value: f32) -> Self {
        Self::from_float_text(&format!("{value:.5e}"))
    }

    fn from_float_text(text: &str) -> Self {
        Self::parse(text)
            .expect("every float is in the range of numeric")
            .trim_scale()
    }

    fn from_wide(is_negative: bool, coefficient: Natural, scale: usize) -> Result<Self> {
        let integer_digits = coefficient.digit_count() as i64 - scale as i64;
        if scale as i64 > SCALE_MAX || integer_digits > INTEGER_DIGITS_MAX {
            return Err(overflow());
        }
        Ok(Self(
            match coefficient
                .to_u128()
                .and_then(|value| i64::try_from(value).ok())
            {
                Some(small) => Repr::Small(if is_negative { -small } else { small }, scale as u16),
                None => Repr::Big(Arc::new(Wide {
                    is_negative,
                    coefficient,
                    scale,
                })),
            },
        ))
    }

    /// Returns the number whose ASCII `digits` are multiplied by 10^`exponent`.
    pub(crate) fn from_digits(is_negative: bool, digits: &[u8], exponent: i64) -> Result<Self> {
        let mut coefficient = Natural::from_digits(digits);
        if exponent > 0 && coefficient.digit_count() > 0 {
            if exponent > INTEGER_DIGITS_MAX {
                return Err(overflow());
            }
            coefficient = coefficient.shift_left(exponent as usize);
        }
        Self::from_wide(
            is_negative,
            coefficient,
            (-exponent).clamp(0, SCALE_MAX + 1) as usize,
        )
    }

    /// Parses the text form. Fails with 22P02 or 22003.
    pub fn parse(text: &str) -> Result<Self> {
        let invalid = || Error::invalid_text("numeric", text);
        let trimmed = trim_space(text);
        let is_negative = trimmed.starts_with('-');
        let body = trimmed.strip_prefix(['+', '-']).unwrap_or(trimmed);
        if trimmed.eq_ignore_ascii_case("nan") {
            return Ok(Self::NAN);
        }
        if body.eq_ignore_ascii_case("inf") || body.eq_ignore_ascii_case("infinity") {
            return Ok(if is_negative {
                Self::NEG_INFINITY
            } else {
                Self::INFINITY
            });
        }
        let (mantissa, exponent) = body.split_once(['e', 'E']).unwrap_or((body, "0"));
        let (integer, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let digits = integer.bytes().chain(fraction.bytes());
        let count = integer.len() + fraction.len();
        let unsigned = exponent.strip_prefix(['+', '-']).unwrap_or(exponent);
        let are_digits = digits
            .clone()
            .chain(unsigned.bytes())
            .all(|byte| byte.is_ascii_digit());
        if count == 0 || unsigned.is_empty() || !are_digits {
            return Err(invalid());
        }
        let exponent = exponent.parse::<i32>().map_err(|_| overflow())?;
        if exponent.unsigned_abs() >= i32::MAX.unsigned_abs() / 2 {
            return Err(overflow());
        }
        if exponent == 0 && count <= 18 {
            let value = digits.fold(0, |sum, digit| sum * 10 + i64::from(digit - b'0'));
            let value = if is_negative { -value } else { value };
            return Ok(Self(Repr::Small(value, fraction.len() as u16)));
        }
        let exponent = i64::from(exponent) - fraction.len() as i64;
        Self::from_digits(is_negative, &digits.collect::<Vec<_>>(), exponent)
    }

    /// Returns the general form of a finite number.
    fn wide(&self) -> Arc<Wide> {
        let small = match &self.0 {
            Repr::Big(wide) => return Arc::clone(wide),
            Repr::Small(coefficient, _) => *coefficient,
            Repr::Special(_) => 0,
        };
        let coefficient = Natural::from_u128(small.unsigned_abs().into());
        Arc::new(Wide {
            is_negative: small < 0,
            coefficient,
            scale: self.scale().into(),
        })
    }

    /// Returns both coefficients at the greater scale, and that scale, if they are small.
    fn aligned(&self, other: &Self) -> Option<(i128, i128, u16)> {
        let (&Repr::Small(a, a_scale), &Repr::Small(b, b_scale)) = (&self.0, &other.0) else {
            return None;
        };
        let scale = a_scale.max(b_scale);
        Some((
            shifted(a, (scale - a_scale).into())?,
            shifted(b, (scale - b_scale).into())?,
            scale,
        ))
    }

    /// Returns the digits of the coefficient, without leading zeros. Zero has none.
    pub(crate) fn digits(&self) -> String {
        match &self.0 {
            Repr::Small(0, _) | Repr::Special(_) => String::new(),
            Repr::Small(coefficient, _) => coefficient.unsigned_abs().to_string(),
            Repr::Big(wide) => wide.coefficient.to_digits(),
        }
    }

    /// Returns the coefficient and the scale, if the coefficient has at most 64 bits.
    #[inline]
    pub fn as_small(&self) -> Option<(i64, u16)> {
        if let Repr::Small(coefficient, scale) = self.0 {
            Some((coefficient, scale))
        } else {
            None
        }
    }

    /// A long scale counts as digits, because the text of the number has them.
    pub(crate) fn heap_size(&self) -> usize {
        match &self.0 {
            Repr::Big(wide) => 64 + wide.coefficient.digit_count().max(wide.scale) / 2,
            Repr::Small(_, scale @ 32..) => usize::from(*scale) / 2,
            _ => 0,
        }
    }

    pub(crate) fn is_sole_owner(&self) -> bool {
        matches!(&self.0, Repr::Big(wide) if Arc::strong_count(wide) == 1)
    }

    /// Returns the number of digits that are shown after the decimal point.
    pub fn scale(&self) -> u16 {
        match &self.0 {
            Repr::Small(_, scale) => *scale,
            Repr::Big(wide) => wide.scale as u16,
            Repr::Special(_) => 0,
        }
    }

    /// Returns floor(log10 |x|), or 0 for zero, NaN and the infinities.
    pub(crate) fn magnitude(&self) -> i32 {
        let top = match &self.0 {
            Repr::Small(0, _) | Repr::Special(_) => return 0,
            Repr::Small(coefficient, _) => coefficient.unsigned_abs().ilog10() as i32,
            Repr::Big(wide) => wide.coefficient.digit_count() as i32 - 1,
        };
        top - i32::from(self.scale())
    }

    /// Returns -1, 0 or 1. NaN gives 0.
    pub fn signum(&self) -> i32 {
        match &self.0 {
            Repr::Small(coefficient, _) => coefficient.signum() as i32,
            Repr::Big(wide) => 1 - 2 * i32::from(wide.is_negative),
            Repr::Special(sign) => (*sign).into(),
        }
    }

    /// Returns whether this is NaN.
    pub(crate) fn is_nan(&self) -> bool {
        matches!(self.0, Repr::Special(0))
    }

    /// Returns whether this is one of the infinities.
    pub(crate) fn is_infinite(&self) -> bool {
        matches!(self.0, Repr::Special(1 | -1))
    }

    /// Returns whether this is neither NaN nor an infinity.
    pub fn is_finite(&self) -> bool {
        !matches!(self.0, Repr::Special(_))
    }

    /// Returns whether this is zero, at any scale.
    pub fn is_zero(&self) -> bool {
        matches!(self.0, Repr::Small(0, _))
    }

    /// Returns whether this is less than zero.
    pub(crate) fn is_negative(&self) -> bool {
        self.signum() < 0
    }

    /// Returns whether this is finite and has no fraction.
    pub(crate) fn is_integer(&self) -> bool {
        self.is_finite() && self.trim_scale().scale() == 0
    }

    /// Returns the nearest float, which may be zero or infinite.
    pub(crate) fn to_f64(&self) -> f64 {
        // Both operands are exact, so the quotient is the nearest float.
        if let Repr::Small(coefficient, scale @ ..=18) = self.0
            && coefficient.unsigned_abs() < 1 << 53
        {
            return coefficient as f64 / 10_i64.pow(scale.into()) as f64;
        }
        self.to_string()
            .parse()
            .expect("the text of a numeric is the text of a float")
    }

    /// Rounds to an integer. Returns `None` if that is out of range, or not finite.
    pub(crate) fn to_i128(&self) -> Option<i128> {
        match self.round(0).ok()?.0 {
            Repr::Small(value, _) => Some(value.into()),
            Repr::Big(wide) => {
                let value = i128::try_from(wide.coefficient.to_u128()?).ok()?;
                Some(if wide.is_negative { -value } else { value })
            }
            Repr::Special(_) => None,
        }
    }

    /// Rounds to an integer. Returns `None` if that is out of range, or not finite.
    pub fn to_i64(&self) -> Option<i64> {
        self.to_i128()?.try_into().ok()
    }

    /// Changes the sign.
    pub(crate) fn neg(&self) -> Self {
        Self(match &self.0 {
            Repr::Small(coefficient, scale) => Repr::Small(-coefficient, *scale),
            Repr::Big(wide) => Repr::Big(Arc::new(Wide {
                is_negative: !wide.is_negative,
                ..Wide::clone(wide)
            })),
            Repr::Special(sign) => Repr::Special(-sign),
        })
    }

    /// Returns the absolute value.
    pub fn abs(&self) -> Self {
        if self.is_negative() {
            self.neg()
        } else {
            self.clone()
        }
    }

    /// Adds. The result has the greater of both scales.
    pub fn add(&self, other: &Self) -> Result<Self> {
        if let Some((a, b, scale)) = self.aligned(other) {
            return Ok(Self::from_scaled(a + b, scale));
        }
        match (&self.0, &other.0) {
            (Repr::Special(a), Repr::Special(b)) if a != b => return Ok(Self::NAN),
            (Repr::Special(sign), _) | (_, Repr::Special(sign)) => {
                return Ok(Self(Repr::Special(*sign)));
            }
            _ => {}
        }
        let (a, b) = (self.wide(), other.wide());
        let scale = a.scale.max(b.scale);
        let (x, y) = (a.at_scale(scale), b.at_scale(scale));
        if a.is_negative == b.is_negative {
            Self::from_wide(a.is_negative, x.add(&y), scale)
        } else if x.compare(&y).is_ge() {
            Self::from_wide(a.is_negative, x.sub(&y), scale)
        } else {
            Self::from_wide(b.is_negative, y.sub(&x), scale)
        }
    }

    /// Subtracts. The result has the greater of both scales.
    pub fn sub(&self, other: &Self) -> Result<Self> {
        self.add(&other.neg())
    }

    /// Multiplies. The result has the sum of both scales.
    pub fn mul(&self, other: &Self) -> Result<Self> {
        let sign = self.signum() * other.signum();
        let exact = usize::from(self.scale()) + usize::from(other.scale());
        let scale = exact.min(SCALE_MAX as usize);
        match (&self.0, &other.0) {
            (Repr::Special(_), _) | (_, Repr::Special(_)) => Ok(Self(Repr::Special(sign as i8))),
            (&Repr::Small(a, _), &Repr::Small(b, _)) if scale == exact => Ok(Self::from_scaled(
                i128::from(a) * i128::from(b),
                scale as u16,
            )),
            _ if i64::from(self.magnitude() + other.magnitude()) >= INTEGER_DIGITS_MAX => {
                Err(overflow())
            }
            _ => {
                let product = self.wide().coefficient.mul(&other.wide().coefficient)?;
                Self::from_wide(sign < 0, product.shift_right(exact - scale, true), scale)
            }
        }
    }

    /// Divides. The result has at least 16 significant digits, and at least both scales.
    pub fn div(&self, other: &Self) -> Result<Self> {
        // PostgreSQL estimates the size of the quotient from the first digits in base 10,000.
        let ((a_weight, a), (b_weight, b)) = (self.first_group(), other.first_group());
        let weight = a_weight - b_weight - i32::from(a <= b);
        let scale = (16 - 4 * weight)
            .max(self.scale().max(other.scale()).into())
            .min(1000);
        self.quotient(other, scale as u16, true)
    }

    /// Divides, and truncates the result to an integer.
    pub fn div_trunc(&self, other: &Self) -> Result<Self> {
        self.quotient(other, 0, false)
    }

    /// Divides, and rounds the result to `scale`.
    pub(crate) fn div_to_scale(&self, other: &Self, scale: u16) -> Result<Self> {
        self.quotient(other, scale.min(SCALE_MAX as u16), true)
    }

    /// Returns the position and the value of the first digit in base 10,000.
    fn first_group(&self) -> (i32, u32) {
        let magnitude = self.magnitude();
        let digits = self.digits();
        let first = digits
            .bytes()
            .chain([b'0'; 4])
            .take(magnitude.rem_euclid(4) as usize + 1);
        (
            magnitude.div_euclid(4),
            first.fold(0, |sum, digit| sum * 10 + u32::from(digit - b'0')),
        )
    }

    fn quotient(&self, other: &Self, scale: u16, is_rounded: bool) -> Result<Self> {
        let sign = self.signum() * other.signum();
        let shift = i32::from(scale) + i32::from(other.scale()) - i32::from(self.scale());
        match (&self.0, &other.0) {
            (Repr::Special(0), _) | (_, Repr::Special(0)) => return Ok(Self::NAN),
            (Repr::Special(_), Repr::Special(_)) => return Ok(Self::NAN),
            (_, Repr::Small(0, _)) => return Err(division_by_zero()),
            (Repr::Special(_), _) => return Ok(Self(Repr::Special(sign as i8))),
            (_, Repr::Special(_)) => return Ok(Self::ZERO),
            (&Repr::Small(a, _), &Repr::Small(b, _)) if shift >= 0 => {
                if let Some(a) = shifted(a, shift as u32) {
                    return Ok(Self::from_scaled(divide(a, b.into(), is_rounded), scale));
                }
            }
            _ => {}
        }
        // One further digit decides the rounding.
        let shift = shift + 1;
        let dividend = self.wide().coefficient.shift_left(shift.max(0) as usize);
        let divisor = other
            .wide()
            .coefficient
            .shift_left((-shift).max(0) as usize);
        Self::from_wide(
            sign < 0,
            dividend.div(&divisor)?.shift_right(1, is_rounded),
            scale.into(),
        )
    }

    /// Returns the remainder of the truncating division.
    pub fn rem(&self, other: &Self) -> Result<Self> {
        if other.is_zero() && !self.is_nan() {
            Err(division_by_zero())
        } else if !self.is_finite() || other.is_nan() {
            Ok(Self::NAN)
        } else if other.is_infinite() {
            Ok(self.clone())
        } else if let Some((a, b, scale)) = self.aligned(other) {
            Ok(Self::from_scaled(a % b, scale))
        } else {
            let scale = self.scale().max(other.scale()).into();
            let (a, b) = (self.wide().at_scale(scale), other.wide().at_scale(scale));
            Self::from_wide(self.is_negative(), a.sub(&a.div(&b)?.mul(&b)?), scale)
        }
    }

    /// Rounds half away from zero to `scale` digits after the point, or before it if negative.
    pub fn round(&self, scale: i32) -> Result<Self> {
        self.rescale(scale, true)
    }

    /// Like [`Numeric::round`], but toward zero.
    pub(crate) fn trunc(&self, scale: i32) -> Result<Self> {
        self.rescale(scale, false)
    }

    fn rescale(&self, scale: i32, is_rounded: bool) -> Result<Self> {
        let scale = i64::from(scale).clamp(-INTEGER_DIGITS_MAX - 1, SCALE_MAX);
        let dropped = i64::from(self.scale()) - scale;
        match self.0 {
            _ if dropped == 0 => return Ok(self.clone()),
            Repr::Special(_) => return Ok(self.clone()),
            Repr::Small(coefficient, _) if scale >= 0 && dropped.abs() <= 18 => {
                let power = 10i128.pow(dropped.unsigned_abs() as u32);
                let old = i128::from(coefficient);
                let new = if dropped > 0 {
                    divide(old, power, is_rounded)
                } else {
                    old * power
                };
                return Ok(Self::from_scaled(new, scale as u16));
            }
            _ => {}
        }
        let kept = self
            .wide()
            .coefficient
            .shift_right(dropped.max(0) as usize, is_rounded);
        let zeros = (-dropped).max(0) + (-scale).max(0);
        Self::from_wide(
            self.is_negative(),
            kept.shift_left(zeros as usize),
            scale.max(0) as usize,
        )
    }

    /// Returns the least integer that is not less.
    pub fn ceil(&self) -> Result<Self> {
        let integer = self.trunc(0)?;
        if integer < *self {
            integer.add(&Self::from(1))
        } else {
            Ok(integer)
        }
    }

    /// Returns the greatest integer that is not greater.
    pub fn floor(&self) -> Result<Self> {
        Ok(self.neg().ceil()?.neg())
    }

    /// Removes the zeros at the end of the fraction.
    pub(crate) fn trim_scale(&self) -> Self {
        let digits = self.digits();
        let zeros = (digits.len() - digits.trim_end_matches('0').len()) as i32;
        let scale = if self.is_zero() {
            0
        } else {
            (i32::from(self.scale()) - zeros).max(0)
        };
        self.trunc(scale).expect("a shorter number is in range")
    }

    /// Appends the binary form: a header of four words, then digits in base 10,000.
    pub(crate) fn write_binary(&self, out: &mut Vec<u8>) {
        let digits = self.digits();
        let magnitude = self.magnitude();
        let mut padded = vec![b'0'; 3 - magnitude.rem_euclid(4) as usize];
        padded.extend_from_slice(digits.trim_end_matches('0').as_bytes());
        let count = if digits.is_empty() {
            0
        } else {
            padded.len().div_ceil(4)
        };
        padded.resize(count * 4, b'0');
        let (sign, scale) = match self.0 {
            Repr::Special(0) => (0xC000, 0),
            // PostgreSQL sends bits of its own header as the scale of an infinity.
            Repr::Special(1) => (0xD000, 32),
            Repr::Special(_) => (0xF000, 32),
            _ => (if self.is_negative() { 0x4000 } else { 0 }, self.scale()),
        };
        let header = [count as u16, magnitude.div_euclid(4) as u16, sign, scale];
        let group = |chunk: &[u8]| {
            chunk
                .iter()
                .fold(0, |sum, digit| sum * 10 + u16::from(digit - b'0'))
        };
        out.extend(
            header
                .into_iter()
                .chain(padded.chunks(4).map(group))
                .flat_map(u16::to_be_bytes),
        );
    }

    /// Reads the binary form.
    pub(crate) fn read_binary(reader: &mut Reader<'_>) -> Result<Self> {
        let invalid = |what: &str| {
            let message = format!("invalid {what} in external \"numeric\" value");
            Err(Error::new(code::INVALID_BINARY_REPRESENTATION, message))
        };
        let mut word = || reader.array().map(u16::from_be_bytes);
        let (count, weight, sign, scale) = (word()?, word()? as i16, word()?, word()?);
        let special = match sign {
            0 | 0x4000 => None,
            0xC000 => Some(Self::NAN),
            0xD000 => Some(Self::INFINITY),
            0xF000 => Some(Self::NEG_INFINITY),
            _ => return invalid("sign"),
        };
        if i64::from(scale) > SCALE_MAX {
            return invalid("scale");
        }
        let mut digits = Vec::new();
        for _ in 0..count {
            let group @ ..10_000 = word()? else {
                return invalid("digit");
            };
            digits.extend([1000, 100, 10, 1].map(|unit| b'0' + (group / unit % 10) as u8));
        }
        // The coefficient has the digits before the point and `scale` more. Others are cut off.
        let length = (i64::from(weight) + 1) * 4 + i64::from(scale);
        digits.resize(length.max(0) as usize, b'0');
        special.map_or_else(
            || Self::from_digits(sign != 0, &digits, -i64::from(scale)),
            Ok,
        )
    }
}

impl From<i64> for Numeric {
    fn from(value: i64) -> Self {
        Self::from_scaled(value.into(), 0)
    }
}

impl Ord for Numeric {
    fn cmp(&self, other: &Self) -> Ordering {
        if let Some((a, b, _)) = self.aligned(other) {
            return a.cmp(&b);
        }
        let class = |number: &Self| match number.0 {
            Repr::Special(0) => 3,
            Repr::Special(sign) => 2 * i32::from(sign),
            _ => number.signum(),
        };
        if class(self) != class(other) || class(self).abs() != 1 {
            return class(self).cmp(&class(other));
        }
        let order = self.magnitude().cmp(&other.magnitude()).then_with(|| {
            let scale = self.scale().max(other.scale()).into();
            self.wide()
                .at_scale(scale)
                .compare(&other.wide().at_scale(scale))
        });
        if self.is_negative() {
            order.reverse()
        } else {
            order
        }
    }
}

impl PartialOrd for Numeric {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Numeric {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Numeric {}

impl fmt::Display for Numeric {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_negative() {
            f.write_str("-")?;
        }
        if !self.is_finite() {
            return f.write_str(if self.is_nan() { "NaN" } else { "Infinity" });
        }
        let digits = self.digits();
        let scale = usize::from(self.scale());
        let (integer, fraction) = digits.split_at(digits.len().saturating_sub(scale));
        f.write_str(if integer.is_empty() { "0" } else { integer })?;
        if scale > 0 {
            write!(f, ".{fraction:0>scale$}")
        } else {
            Ok(())
        }
    }
}
