//! `bit` and `bit varying`. A value is its text of zeros and ones, which sorts as the type does.

use std::sync::Arc;

use crate::fit::int_out_of_range;
use crate::reader::Reader;
use crate::{Error, Result, Type, Value, budget, code};

pub(crate) const LENGTH_MISMATCH: &str = "22026";

fn push(out: &mut String, number: u64, count: usize) {
    out.extend(
        (0..count)
            .rev()
            .map(|at| if number >> at & 1 == 1 { '1' } else { '0' }),
    );
}

pub(crate) fn parse(text: &str) -> Result<Value> {
    let (digits, width, kind) = match text.strip_prefix(['x', 'X']) {
        Some(digits) => (digits, 4, "hexadecimal"),
        None => (text.strip_prefix(['b', 'B']).unwrap_or(text), 1, "binary"),
    };
    budget::reserve(2 * width * digits.len())?;
    let mut out = String::with_capacity(width * digits.len());
    for letter in digits.chars() {
        budget::spend(width)?;
        let Some(digit) = letter.to_digit(1 << width) else {
            return Err(Error::new(
                code::INVALID_TEXT_REPRESENTATION,
                format!("\"{letter}\" is not a valid {kind} digit"),
            ));
        };
        push(&mut out, digit.into(), width);
    }
    Ok(Value::text(&out))
}

pub(crate) fn read_binary(reader: &mut Reader<'_>) -> Result<Value> {
    let Ok(length) = usize::try_from(reader.i32()?) else {
        return Err(Error::new(
            code::INVALID_BINARY_REPRESENTATION,
            "invalid length in external bit string",
        ));
    };
    budget::reserve(24 * reader.0.len())?;
    let mut out = String::new();
    while out.len() < length {
        budget::spend(8)?;
        push(&mut out, reader.byte()?.into(), 8);
    }
    Ok(Value::text(&out[..length]))
}

fn number(bits: &[u8]) -> u64 {
    bits.iter()
        .fold(0, |sum, bit| sum << 1 | u64::from(bit & 1))
}

pub(crate) fn write_binary(bits: &str, out: &mut Vec<u8>) {
    out.extend((bits.len() as u32).to_be_bytes());
    out.extend(
        bits.as_bytes()
            .chunks(8)
            .map(|byte| (number(byte) << (8 - byte.len())) as u8),
    );
}

pub(crate) fn to_int(bits: &str, ty: Type) -> Result<Value> {
    match (ty, bits.len()) {
        (Type::INT4, ..=32) => Ok(Value::Int((number(bits.as_bytes()) as i32).into())),
        (Type::INT8, ..=64) => Ok(Value::Int(number(bits.as_bytes()).cast_signed())),
        _ => Err(int_out_of_range(ty)),
    }
}

/// The lowest bits of a number, after as many copies of its sign as it takes.
pub(crate) fn from_int(value: i64, length: usize) -> Result<Value> {
    budget::reserve(3 * length)?;
    let mut out = if value < 0 { "1" } else { "0" }.repeat(length.saturating_sub(64));
    push(&mut out, value.cast_unsigned(), length.min(64));
    Ok(Value::text(&out))
}

pub(crate) fn fit(ty: Type, length: usize, bits: Arc<str>, is_explicit: bool) -> Result<Value> {
    let given = bits.len();
    if given == length || (ty == Type::VARBIT && given < length) {
        Ok(Value::Text(bits))
    } else if is_explicit {
        budget::reserve(3 * length)?;
        Ok(Value::text(
            &[
                &bits[..given.min(length)],
                &"0".repeat(length.saturating_sub(given)),
            ]
            .concat(),
        ))
    } else if ty == Type::BIT {
        Err(Error::new(
            LENGTH_MISMATCH,
            format!("bit string length {given} does not match type bit({length})"),
        ))
    } else {
        Err(Error::new(
            code::STRING_DATA_RIGHT_TRUNCATION,
            format!("bit string too long for type bit varying({length})"),
        ))
    }
}
