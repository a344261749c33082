//! The text forms of `real` and `double precision`.

use crate::code;
use crate::error::{Error, Result};
use crate::reader::trim_space;
use crate::types::Type;

/// Parses a float. A number that would become infinite or zero is out of range.
pub(crate) fn parse(ty: Type, text: &str) -> Result<f64> {
    let whole = trim_space(text);
    let number = numeric_prefix(whole);
    let parsed = if ty == Type::FLOAT4 {
        number.parse::<f32>().map(f64::from)
    } else {
        number.parse()
    };
    let invalid = || Error::invalid_text(&ty.to_string(), text);
    let value = parsed.map_err(|_| invalid())?;
    let mut mantissa = number
        .bytes()
        .take_while(|byte| !byte.eq_ignore_ascii_case(&b'e'));
    if (value == 0.0 || value.is_infinite()) && mantissa.any(|byte| matches!(byte, b'1'..=b'9')) {
        let message = format!("\"{text}\" is out of range for type {ty}");
        return Err(Error::new(code::NUMERIC_VALUE_OUT_OF_RANGE, message));
    }
    // As in PostgreSQL, the range is checked before the text that follows the number.
    (number == whole).then_some(value).ok_or_else(invalid)
}

/// The decimal number at the start of a text, or the whole text if it starts with none, as `NaN` does.
fn numeric_prefix(text: &str) -> &str {
    let sign = |at: usize| at + usize::from(text[at..].starts_with(['+', '-']));
    let digits = |at: usize| at + text[at..].bytes().take_while(u8::is_ascii_digit).count();
    let mut end = digits(sign(0));
    if text[end..].starts_with('.') {
        end = digits(end + 1);
    }
    if end == sign(0) {
        return text;
    }
    if text[end..].starts_with(['e', 'E']) && digits(sign(end + 1)) > sign(end + 1) {
        end = digits(sign(end + 1));
    }
    &text[..end]
}

/// Returns the significant digits of a positive number, and the exponent of the first one.
fn split(text: &str) -> (String, i32) {
    let (mantissa, exponent) = text.split_once('e').unwrap_or((text, "0"));
    let (integer, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let all = [integer, fraction].concat();
    let digits = all.trim_start_matches('0');
    let exponent: i32 = exponent.parse().expect("a printed exponent is a number");
    let exponent = exponent + digits.len() as i32 - fraction.len() as i32 - 1;
    (digits.trim_end_matches('0').to_owned(), exponent)
}

/// Returns the fewest digits that are nearer to a positive float than to its neighbors.
fn shortest(value: f64, is_single: bool) -> (String, i32) {
    let mut buffer = ryu::Buffer::new();
    let mut best = split(if is_single {
        buffer.format(value as f32)
    } else {
        buffer.format(value)
    });
    // `ryu` accepts a number halfway between two floats, and PostgreSQL does not. That can only be
    // an integer, and one more or less then reads as another float.
    let reads_back = |integer: u128| {
        if is_single {
            f64::from(integer as f32) == value
        } else {
            integer as f64 == value
        }
    };
    let is_halfway = |(digits, exponent): &(String, i32)| {
        let power = 10u128.checked_pow(u32::try_from(exponent + 1 - digits.len() as i32).ok()?)?;
        let integer = digits.parse::<u128>().ok()?.checked_mul(power)?;
        Some(integer != value as u128 && !(reads_back(integer - 1) && reads_back(integer + 1)))
    };
    let mut precision = best.0.len();
    while precision < 17 && is_halfway(&best) == Some(true) {
        best = split(&format!("{value:.precision$e}"));
        precision += 1;
    }
    best
}

/// Formats a float. With `extra_digits` above zero, the text reads back exactly.
pub(crate) fn format(ty: Type, value: f64, extra_digits: i32) -> String {
    let sign = if value.is_sign_negative() { "-" } else { "" };
    if value.is_nan() {
        return "NaN".to_owned();
    } else if value.is_infinite() {
        return format!("{sign}Infinity");
    } else if value == 0.0 {
        return format!("{sign}0");
    }
    let is_single = ty == Type::FLOAT4;
    let precision = (if is_single { 6 } else { 15 } + extra_digits.min(0)).max(1);
    let (digits, exponent) = if extra_digits > 0 {
        shortest(value.abs(), is_single)
    } else {
        split(&format!("{:.*e}", precision as usize - 1, value.abs()))
    };
    let point = |rest: &str| if rest.is_empty() { "" } else { "." };
    if exponent < -4 || exponent >= precision {
        let (first, rest) = digits.split_at(1);
        format!("{sign}{first}{}{rest}e{exponent:+03}", point(rest))
    } else if exponent < 0 {
        format!("{sign}0.{}{digits}", "0".repeat((-exponent - 1) as usize))
    } else {
        let width = exponent as usize + 1;
        let (integer, rest) = digits.split_at(width.min(digits.len()));
        format!("{sign}{integer:0<width$}{}{rest}", point(rest))
    }
}
