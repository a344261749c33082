//! Fits values to the range of an integer type, or to a modifier.

use std::sync::Arc;

use crate::error::{Error, Result};
use crate::numeric::Numeric;
use crate::timetz::TimeTz;
use crate::types::{MODIFIER_BIAS, Modifier, Type, precision_and_scale};
use crate::value::Value;
use crate::{bits, budget, calendar, code};

pub(crate) fn int_out_of_range(ty: Type) -> Error {
    let name = if ty == Type::OID {
        "OID".to_owned()
    } else {
        ty.to_string()
    };
    Error::new(
        code::NUMERIC_VALUE_OUT_OF_RANGE,
        format!("{name} out of range"),
    )
}

/// Returns a value of an integer type or of `oid`, or the error 22003.
pub(crate) fn check_int(ty: Type, value: i64) -> Result<Value> {
    let fits = match ty {
        Type::INT2 => i16::try_from(value).is_ok(),
        Type::INT4 => i32::try_from(value).is_ok(),
        Type::OID => u32::try_from(value).is_ok(),
        _ => true,
    };
    if fits {
        Ok(Value::Int(value))
    } else {
        Err(int_out_of_range(ty))
    }
}

/// Applies a modifier: pads, rounds or refuses the value. An explicit cast cuts a long string,
/// where an assignment fails with 22001.
pub fn fit(ty: Type, modifier: Modifier, value: Value, is_explicit: bool) -> Result<Value> {
    Ok(match value {
        _ if modifier < 0 => value,
        Value::Text(text) if matches!(ty, Type::VARCHAR | Type::BPCHAR) => {
            Value::Text(fit_string(ty, modifier, text, is_explicit)?)
        }
        Value::Text(text) if matches!(ty, Type::BIT | Type::VARBIT) => {
            bits::fit(ty, modifier as usize, text, is_explicit)?
        }
        Value::Bytes(bytes) if ty == Type::TIMETZ => {
            let mut time = TimeTz::of(&bytes);
            time.micros = calendar::round_micros(time.micros, modifier) as i64;
            time.value()
        }
        Value::Numeric(number) => Value::Numeric(fit_numeric(modifier, &number)?),
        Value::Time(micros) => Value::Time(calendar::round_micros(micros, modifier) as i64),
        Value::Timestamp(micros) if !calendar::is_infinite(micros) => Value::Timestamp(
            calendar::check_timestamp(calendar::round_micros(micros, modifier))?,
        ),
        Value::Interval(interval) => Value::Interval(interval.fit(modifier)?),
        Value::Array(values) => {
            let element = ty.element().unwrap_or(ty);
            let _frame = budget::frame();
            let fitted = values.iter().map(|v| {
                let v = fit(element, modifier, v.clone(), is_explicit)?;
                budget::allocate(2 * size_of::<Value>() + v.memory_size()).map(|()| v)
            });
            Value::Array(values.with_elements(fitted.collect::<Result<_>>()?))
        }
        _ => value,
    })
}

fn fit_string(ty: Type, modifier: Modifier, text: Arc<str>, is_explicit: bool) -> Result<Arc<str>> {
    let length = (modifier - MODIFIER_BIAS).max(0) as usize;
    let count = text.chars().count();
    if count < length && ty == Type::BPCHAR {
        budget::reserve(3 * length)?;
        return Ok([&*text, &" ".repeat(length - count)].concat().into());
    }
    if count <= length {
        return Ok(text);
    }
    let (kept, cut) = text.split_at(text.chars().take(length).map(char::len_utf8).sum());
    if is_explicit || cut.bytes().all(|byte| byte == b' ') {
        return Ok(kept.into());
    }
    let message = format!("value too long for type {}", ty.format(modifier));
    Err(Error::new(code::STRING_DATA_RIGHT_TRUNCATION, message))
}

fn fit_numeric(modifier: Modifier, number: &Numeric) -> Result<Numeric> {
    let (precision, scale) = precision_and_scale(modifier);
    let rounded = number.round(scale)?;
    let demand = match precision - scale {
        _ if rounded.is_infinite() => "cannot hold an infinite value".to_owned(),
        digits if rounded.signum() == 0 || rounded.magnitude() < digits => return Ok(rounded),
        0 => "must round to an absolute value less than 1".to_owned(),
        digits => format!("must round to an absolute value less than 10^{digits}"),
    };
    Err(
        Error::new(code::NUMERIC_VALUE_OUT_OF_RANGE, "numeric field overflow").detail(format!(
            "A field with precision {precision}, scale {scale} {demand}."
        )),
    )
}
