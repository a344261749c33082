//! The text form of values, as in literals, `COPY` and the protocol.

use std::io::Write;
use std::num::IntErrorKind;

use crate::context::Context;
use crate::error::{Error, Result};
use crate::interval::Interval;
use crate::jsonb::Jsonb;
use crate::network::{self, Network};
use crate::numeric::Numeric;
use crate::reader::trim_space;
use crate::search::query::{self, Query};
use crate::search::{syntax, vector};
use crate::timetz::TimeTz;
use crate::types::{NO_MODIFIER, Type};
use crate::value::Value;
use crate::{
    array, bits, budget, calendar, code, datetime, digits, fit, float, json, jsonpath, tid,
};

/// The longest `name`.
pub(crate) const NAME_BYTES_MAX: usize = 63;
/// The longest input for a parser that splits all of it into words first.
const PHRASE_BYTES_MAX: usize = 32 << 10;
/// The longest text form that a function or a cast computes.
const PRINTED_BYTES_MAX: usize = 256 << 20;

fn is_phrase(ty: Type) -> bool {
    ty.is_oid_alias()
        || matches!(
            ty,
            Type::DATE
                | Type::TIME
                | Type::TIMETZ
                | Type::TIMESTAMP
                | Type::TIMESTAMPTZ
                | Type::INTERVAL
                | Type::INET
                | Type::CIDR
        )
}

/// It has no early exit, so that the compiler vectorises it.
#[inline]
fn has_nul(bytes: &[u8]) -> bool {
    bytes.iter().fold(false, |found, byte| found | (*byte == 0))
}

/// Checks text from a client. Invalid UTF-8 and NUL are the error 22021.
pub fn utf8(bytes: &[u8]) -> Result<&str> {
    let position = match str::from_utf8(bytes) {
        Ok(text) if !has_nul(bytes) => return Ok(text),
        Ok(_) => bytes.iter().take_while(|byte| **byte != 0).count(),
        Err(error) => error.valid_up_to(),
    };
    let length = match bytes[position].leading_ones() {
        length @ 2..=4 => length as usize,
        _ => 1,
    };
    let shown: String = bytes[position..]
        .iter()
        .take(length)
        .map(|b| format!(" {b:#04x}"))
        .collect();
    let message = format!("invalid byte sequence for encoding \"UTF8\":{shown}");
    Err(Error::new(code::CHARACTER_NOT_IN_REPERTOIRE, message))
}

/// Parses the text form. A modifier is applied afterwards, by [`fit`](crate::fit()).
pub fn from_text(ty: Type, text: &str, cx: &Context) -> Result<Value> {
    if has_nul(text.as_bytes()) {
        utf8(text.as_bytes())?;
    }
    if text.len() > PHRASE_BYTES_MAX && is_phrase(ty) {
        let message = format!("input of type {ty} can have at most {PHRASE_BYTES_MAX} bytes");
        return Err(Error::new(code::PROGRAM_LIMIT_EXCEEDED, message));
    }
    Ok(match ty {
        Type::TEXT | Type::VARCHAR | Type::BPCHAR | Type::UNKNOWN | Type::CITEXT => {
            Value::text(text)
        }
        Type::INT2 | Type::INT4 | Type::INT8 | Type::OID => parse_int(ty, text)?,
        Type::BOOL => Value::Bool(parse_bool(text)?),
        Type::FLOAT4 | Type::FLOAT8 => Value::Float(float::parse(ty, text)?),
        Type::NUMERIC => Value::Numeric(Numeric::parse(text)?),
        Type::NAME => Value::text(&text[..text.floor_char_boundary(NAME_BYTES_MAX)]),
        Type::CHAR => char_value(char_byte(text)),
        Type::BYTEA => Value::Bytes(parse_bytes(text)?.into()),
        Type::UUID => {
            Value::Uuid(parse_uuid(text).ok_or_else(|| Error::invalid_text("uuid", text))?)
        }
        Type::DATE | Type::TIME | Type::TIMETZ | Type::TIMESTAMP | Type::TIMESTAMPTZ => {
            datetime::parse(ty, text, cx)?
        }
        Type::INTERVAL => Value::Interval(Interval::parse(text, NO_MODIFIER)?),
        Type::JSON => json::validate(text).map(|()| Value::text(text))?,
        Type::JSONB => Value::Jsonb(Jsonb::parse(text)?),
        Type::TID => tid::parse(text)?,
        Type::TSVECTOR => Value::Bytes(syntax::parse_vector(text)?),
        Type::TSQUERY => Value::Bytes(syntax::parse_query(text, None)?),
        Type::VOID => Value::void(),
        Type::REFCURSOR => Value::text(text),
        Type::BIT | Type::VARBIT => bits::parse(text)?,
        Type::JSONPATH => Value::Text(jsonpath::normalized(text)?),
        Type::INET | Type::CIDR => network::parse(ty, text)?,
        Type::ACLITEM => crate::acl::Item::parse(text, cx)?.value(cx),
        Type::RECORD | Type::NODE_TREE => {
            return Err(Error::unsupported(format_args!("input of type {ty}")));
        }
        _ if ty.is_named() => cx.number(ty, text)?,
        _ if ty.is_composite() => crate::composite::from_text(ty, text, cx)?,
        Type::INT2VECTOR | Type::OIDVECTOR => {
            let element = array::element_type(ty)?;
            array::collect(&mut text.split_whitespace().map(|word| parse_int(element, word)))?
        }
        _ => array::from_text(array::element_type(ty)?, text, cx)?,
    })
}

/// Appends the text form of a value. Null has none.
pub fn write_text(ty: Type, value: &Value, cx: &Context, out: &mut Vec<u8>) {
    // Writing to a vector cannot fail.
    let _ = match value {
        Value::Null => Ok(()),
        Value::Bool(value) => out.write_all(if *value { b"t" } else { b"f" }),
        Value::Int(value) if ty.is_named() => out.write_all(cx.name(ty, *value).as_bytes()),
        Value::Int(value) => return digits::write_scaled(*value, 0, out),
        Value::Float(value) => {
            out.write_all(float::format(ty, *value, cx.extra_float_digits).as_bytes())
        }
        Value::Numeric(number) => match number.as_small() {
            Some((coefficient, scale @ ..20)) => {
                return digits::write_scaled(coefficient, scale.into(), out);
            }
            _ => write!(out, "{number}"),
        },
        Value::Text(text) => out.write_all(text.as_bytes()),
        Value::Bytes(key) if ty == Type::TID => out.write_all(tid::format(key).as_bytes()),
        Value::Bytes(bytes) if ty == Type::TSVECTOR => vector::write_text(bytes, out),
        Value::Bytes(bytes) if ty == Type::TSQUERY => {
            query::write_text(&Query::read(bytes).unwrap_or_default().nodes, out)
        }
        Value::Bytes(bytes) if ty == Type::TIMETZ => write!(out, "{}", TimeTz::of(bytes)),
        Value::Bytes(bytes) if ty != Type::BYTEA => {
            out.write_all(Network::of(bytes).format(ty == Type::CIDR).as_bytes())
        }
        Value::Bytes(bytes) if cx.host.escapes_bytes() => {
            bytes.iter().try_for_each(|&byte| match byte {
                b'\\' => out.write_all(br"\\"),
                b' '..=b'~' => out.write_all(&[byte]),
                _ => out.write_all(&[
                    b'\\',
                    b'0' + (byte >> 6),
                    b'0' + (byte >> 3 & 7),
                    b'0' + (byte & 7),
                ]),
            })
        }
        Value::Bytes(bytes) => {
            out.extend_from_slice(b"\\x");
            out.extend(bytes.iter().flat_map(|byte| hex(*byte)));
            Ok(())
        }
        Value::Uuid(bytes) => {
            for (index, byte) in bytes.iter().enumerate() {
                out.extend(matches!(index, 4 | 6 | 8 | 10).then_some(b'-'));
                out.extend(hex(*byte));
            }
            Ok(())
        }
        Value::Date(date) => return datetime::write_date(*date, out),
        Value::Time(micros) => return calendar::write_clock(micros.unsigned_abs(), out),
        Value::Timestamp(micros) => {
            let zone = (ty == Type::TIMESTAMPTZ).then_some(&cx.time_zone);
            return datetime::write_timestamp(*micros, zone, out);
        }
        Value::Interval(interval) if cx.has_iso_intervals => {
            out.write_all(interval.iso_8601().as_bytes())
        }
        Value::Interval(interval) => write!(out, "{interval}"),
        Value::Jsonb(json) => write!(out, "{json}"),
        Value::Record(record) => out.write_all(record.to_text(cx).as_bytes()),
        Value::Array(elements) if ty.is_vector() => {
            let words: Vec<_> = elements
                .iter()
                .map(|e| to_text(Type::INT8, e, cx))
                .collect();
            out.write_all(words.join(" ").as_bytes())
        }
        Value::Array(_) => {
            let (elements, lengths) = (
                value.as_array().unwrap_or_default(),
                crate::shape::lengths(value),
            );
            if crate::shape::is_shaped(value)
                && crate::shape::lower_bounds(value).iter().any(|it| *it != 1)
            {
                out.extend(crate::shape::bounds_text(value, 0).bytes().chain([b'=']));
            }
            array::write_text(ty.element().unwrap_or(ty), elements, &lengths, cx, out);
            Ok(())
        }
    };
}

/// Returns the text form of a value.
pub fn to_text(ty: Type, value: &Value, cx: &Context) -> String {
    let mut out = Vec::new();
    write_text(ty, value, cx, &mut out);
    String::from_utf8(out).expect("text forms are UTF-8")
}

/// Like [`to_text`], within the statement's budget. The text of a nested value can be far larger than the value.
pub(crate) fn printed(ty: Type, value: &Value, cx: &Context) -> Result<String> {
    let bytes = value.text_size();
    if bytes > PRINTED_BYTES_MAX {
        let message = format!("the text of a value can have at most {PRINTED_BYTES_MAX} bytes");
        return Err(Error::new(code::PROGRAM_LIMIT_EXCEEDED, message));
    }
    budget::spend(bytes)?;
    budget::reserve(
        if ty.element().unwrap_or(ty) == Type::TSQUERY {
            32
        } else {
            4
        } * bytes,
    )?;
    Ok(to_text(ty, value, cx))
}

pub(crate) fn hex(byte: u8) -> [u8; 2] {
    [byte >> 4, byte & 15].map(|digit| b"0123456789abcdef"[usize::from(digit)])
}

/// Whether the digits before an invalid character overflow the type. PostgreSQL reports that first.
fn starts_out_of_range(ty: Type, text: &str) -> bool {
    let text = trim_space(text);
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let digits = unsigned.bytes().take_while(u8::is_ascii_digit).count();
    // It counts downwards, whatever the sign is.
    let is_beyond = |value: i64| fit::check_int(ty, -value).is_err();
    ty != Type::OID && unsigned[..digits].parse().is_ok_and(is_beyond)
}

fn parse_int(ty: Type, text: &str) -> Result<Value> {
    let value = match trim_space(text).parse::<i64>() {
        Ok(value @ -0x8000_0000..0) if ty == Type::OID => Some(Value::Int(value + (1 << 32))),
        Ok(value) => fit::check_int(ty, value).ok(),
        Err(e)
            if matches!(
                e.kind(),
                IntErrorKind::PosOverflow | IntErrorKind::NegOverflow
            ) =>
        {
            None
        }
        Err(_) if starts_out_of_range(ty, text) => None,
        Err(_) => return Err(Error::invalid_text(&ty.to_string(), text)),
    };
    value.ok_or_else(|| {
        let message = format!("value \"{text}\" is out of range for type {ty}");
        Error::new(code::NUMERIC_VALUE_OUT_OF_RANGE, message)
    })
}

fn parse_bool(text: &str) -> Result<bool> {
    let word = trim_space(text).to_ascii_lowercase();
    let abbreviates = |names: [&str; 4]| names.iter().any(|name| name.starts_with(&word));
    let is_true = abbreviates(["true", "yes", "on", "1"]);
    if is_true == abbreviates(["false", "no", "off", "0"]) {
        return Err(Error::invalid_text("boolean", text));
    }
    Ok(is_true)
}

/// Reads the `\ooo` at the start of `bytes`.
fn octal_escape(bytes: &[u8]) -> Option<u8> {
    let &[b'\\', a @ b'0'..=b'3', b @ b'0'..=b'7', c @ b'0'..=b'7', ..] = bytes else {
        return None;
    };
    Some((a & 7) << 6 | (b & 7) << 3 | (c & 7))
}

/// Returns the byte of a `"char"`.
pub(crate) fn char_byte(text: &str) -> u8 {
    let escaped = octal_escape(text.as_bytes()).filter(|_| text.len() == 4);
    escaped.or(text.bytes().next()).unwrap_or(0)
}

/// Returns a `"char"`, which is kept in its text form.
pub(crate) fn char_value(byte: u8) -> Value {
    match byte {
        0 => Value::text(""),
        1..128 => Value::text(char::from(byte).encode_utf8(&mut [0])),
        _ => Value::text(&format!("\\{byte:o}")),
    }
}

fn parse_bytes(text: &str) -> Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(text.len() / 2);
    if let Some(digits) = text.strip_prefix("\\x") {
        let invalid = |what: String| {
            Error::new(
                code::INVALID_PARAMETER_VALUE,
                format!("invalid hexadecimal {what}"),
            )
        };
        let digit = |c: char| {
            c.to_digit(16)
                .ok_or_else(|| invalid(format!("digit: \"{c}\"")))
        };
        let mut digits = digits.chars();
        while let Some(first) = digits.find(|c| !matches!(c, ' ' | '\t' | '\n' | '\r')) {
            let high = digit(first)?;
            let second = digits
                .next()
                .ok_or_else(|| invalid("data: odd number of digits".into()))?;
            bytes.push((high << 4 | digit(second)?) as u8);
        }
        return Ok(bytes);
    }
    let mut rest = text.as_bytes();
    loop {
        let (byte, length) = match rest {
            [] => return Ok(bytes),
            [b'\\', b'\\', ..] => (Some(b'\\'), 2),
            [b'\\', ..] => (octal_escape(rest), 4),
            [byte, ..] => (Some(*byte), 1),
        };
        bytes.push(byte.ok_or_else(|| {
            Error::new(
                code::INVALID_TEXT_REPRESENTATION,
                "invalid input syntax for type bytea",
            )
        })?);
        rest = &rest[length..];
    }
}

/// Accepts braces around all, and a hyphen between any groups of four digits.
fn parse_uuid(text: &str) -> Option<[u8; 16]> {
    let inner = text
        .strip_prefix('{')
        .map_or(Some(text), |rest| rest.strip_suffix('}'))?;
    let mut digits = inner.chars().peekable();
    let mut value = 0u128;
    for index in 0..32 {
        if index > 0 && index % 4 == 0 {
            digits.next_if_eq(&'-');
        }
        value = value << 4 | u128::from(digits.next()?.to_digit(16)?);
    }
    digits.next().is_none().then_some(value.to_be_bytes())
}
