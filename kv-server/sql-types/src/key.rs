//! Values in keys. The bytes sort as [`compare`](crate::compare) does, equal values have equal
//! bytes, and no encoding is a prefix of another. `docs/internals/format.md` describes them.
//!
//! Arrays are the exception: in a stored key, those with several dimensions or another lower bound follow all others.
//! [`write_sorted`] has the right order, for keys that are not stored.

use crate::calendar::DAY_US;
use crate::case::folded;
use crate::error::{Error, Result};
use crate::interval::Interval;
use crate::jsonb::Jsonb;
use crate::numeric::Numeric;
use crate::search::query::sort_key;
use crate::types::Type;
use crate::value::Value;
use crate::{binary, json, shape};

const NULL_FIRST: u8 = 0;
const PRESENT: u8 = 1;
const NULL_LAST: u8 = 2;
const ARRAY_END: u8 = 0;
/// Precedes an array with several dimensions or another lower bound, whose dimensions follow its end.
const NESTED: u8 = 3;
const SIGN: u64 = 1 << 63;

const NEG_INFINITY: u8 = 1;
const NEGATIVE: u8 = 2;
const ZERO: u8 = 3;
const POSITIVE: u8 = 4;
const INFINITY: u8 = 5;
const NAN: u8 = 6;
const EXPONENT_BIAS: i32 = 1 << 23;

/// How a column sorts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Order {
    /// Whether greater values come first.
    pub is_descending: bool,
    /// Whether null comes first, in either direction.
    pub nulls_first: bool,
    /// Whether the value can be null, which costs one byte.
    pub is_nullable: bool,
}

impl Order {
    /// Ascending, with null last.
    pub const ASCENDING: Self = Self {
        is_descending: false,
        nulls_first: false,
        is_nullable: true,
    };
    /// Ascending, for a value that cannot be null.
    pub const NOT_NULL: Self = Self {
        is_nullable: false,
        ..Self::ASCENDING
    };
}

/// Appends a value. Null needs an order that is nullable.
pub fn write(ty: Type, value: &Value, order: Order, out: &mut Vec<u8>) {
    write_as(Form::Stored, ty, value, order, out);
}

/// Like [`write()`], but the bytes of every type sort as its values do. [`read`] cannot read them.
pub fn write_sorted(ty: Type, value: &Value, order: Order, out: &mut Vec<u8>) {
    write_as(Form::Sorted, ty, value, order, out);
}

/// Whether the bytes from [`write()`] sort as all values of a type do. A record may hold an array.
pub fn keeps_order(ty: Type) -> bool {
    ty.is_vector() || !(ty.element().is_some() || ty.is_record())
}

#[derive(Clone, Copy, PartialEq)]
enum Form {
    Stored,
    Sorted,
}

fn write_as(form: Form, ty: Type, value: &Value, order: Order, out: &mut Vec<u8>) {
    if value.is_null() {
        debug_assert!(
            order.is_nullable,
            "null in a key column that is not nullable"
        );
        return out.push(if order.nulls_first {
            NULL_FIRST
        } else {
            NULL_LAST
        });
    }
    if order.is_nullable {
        out.push(PRESENT);
    }
    let start = out.len();
    write_value(form, ty, value, out);
    if order.is_descending {
        invert(&mut out[start..]);
    }
}

/// [`write()`] for an integer, a time or a timestamp.
#[inline]
pub fn write_int(value: i64, order: Order, out: &mut Vec<u8>) {
    if order.is_nullable {
        out.push(PRESENT);
    }
    let mask = if order.is_descending {
        i64::MAX
    } else {
        i64::MIN
    };
    out.extend_from_slice(&(value ^ mask).to_be_bytes());
}

/// Undoes [`write_int`]. At a null or at damage it returns `None`, and does not advance.
#[inline]
pub fn read_int(order: Order, input: &mut &[u8]) -> Option<i64> {
    let rest = if order.is_nullable {
        input.strip_prefix(&[PRESENT])?
    } else {
        *input
    };
    let (bytes, rest) = rest.split_first_chunk()?;
    *input = rest;
    Some(
        i64::from_be_bytes(*bytes)
            ^ if order.is_descending {
                i64::MAX
            } else {
                i64::MIN
            },
    )
}

/// [`write()`] for a string without padding.
#[inline]
pub fn write_text(text: &[u8], order: Order, out: &mut Vec<u8>) {
    if order.is_nullable {
        out.push(PRESENT);
    }
    let start = out.len();
    out.extend_from_slice(text);
    out.push(0);
    if order.is_descending {
        invert(&mut out[start..]);
    }
}

/// Like [`read_int`], for an ascending string. It does not check for UTF-8.
#[inline]
pub fn read_text<'a>(order: Order, input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let rest = if order.is_nullable {
        input.strip_prefix(&[PRESENT])?
    } else {
        *input
    };
    let length = memchr::memchr(0, rest).filter(|_| !order.is_descending)?;
    *input = &rest[length + 1..];
    Some(&rest[..length])
}

fn invert(bytes: &mut [u8]) {
    bytes.iter_mut().for_each(|byte| *byte = !*byte);
}

fn write_value(form: Form, ty: Type, value: &Value, out: &mut Vec<u8>) {
    match value {
        Value::Null => {}
        Value::Bool(value) => out.push((*value).into()),
        Value::Int(value) | Value::Time(value) | Value::Timestamp(value) => {
            out.extend_from_slice(&(value ^ i64::MIN).to_be_bytes());
        }
        Value::Date(days) => out.extend_from_slice(&(days ^ i32::MIN).to_be_bytes()),
        Value::Float(value) => {
            let bits = match *value {
                _ if value.is_nan() => u64::MAX,
                ..0.0 => !value.to_bits(),
                _ => value.to_bits() | SIGN,
            };
            out.extend_from_slice(&bits.to_be_bytes());
        }
        Value::Numeric(number) => write_numeric(number, out),
        Value::Text(text) if ty == Type::BPCHAR => write_string(text.trim_end_matches(' '), out),
        Value::Text(text) if ty == Type::CITEXT => write_string(&folded(text), out),
        Value::Text(text) => write_string(text, out),
        Value::Bytes(query) if ty == Type::TSQUERY => {
            write_value(form, Type::BYTEA, &Value::bytes(&sort_key(query)), out)
        }
        Value::Bytes(bytes) => {
            for &byte in bytes.iter() {
                out.extend((byte <= 1).then_some(1));
                out.push(byte + u8::from(byte <= 1));
            }
            out.push(0);
        }
        Value::Uuid(bytes) => out.extend_from_slice(bytes),
        Value::Interval(interval) => out.extend((interval.span() ^ i128::MIN).to_be_bytes()),
        Value::Jsonb(json) if json.is_empty_array() => out.push(0),
        Value::Jsonb(json) => write_json(json, out),
        Value::Record(record) => {
            for (ty, value) in record.fields() {
                write_as(form, ty, value, Order::ASCENDING, out);
            }
        }
        Value::Array(values) => {
            let element = ty.element().unwrap_or(ty);
            out.extend((form == Form::Stored && values.is_shaped()).then_some(NESTED));
            values
                .iter()
                .for_each(|value| write_as(form, element, value, Order::ASCENDING, out));
            out.push(ARRAY_END);
            if form == Form::Sorted || values.is_shaped() {
                shape::write_dimensions(value, out);
            }
        }
    }
}

/// Needs no escapes, because no string contains NUL.
fn write_string(text: &str, out: &mut Vec<u8>) {
    out.extend_from_slice(text.as_bytes());
    out.push(0);
}

fn write_numeric(number: &Numeric, out: &mut Vec<u8>) {
    match (number.signum(), number.is_finite()) {
        (0, true) => return out.push(ZERO),
        (0, false) => return out.push(NAN),
        (sign, false) => return out.push(if sign < 0 { NEG_INFINITY } else { INFINITY }),
        (sign, true) => out.push(if sign < 0 { NEGATIVE } else { POSITIVE }),
    }
    let start = out.len();
    out.extend_from_slice(&(number.magnitude() + EXPONENT_BIAS).to_be_bytes()[1..]);
    let (mut short, long) = (
        [0; 20],
        number.as_small().is_none().then(|| number.digits()),
    );
    let (mut rest, mut first) = (
        number.as_small().map_or(0, |it| it.0.unsigned_abs()),
        short.len(),
    );
    while rest > 0 {
        first -= 1;
        (short[first], rest) = (b'0' + (rest % 10) as u8, rest / 10);
    }
    let mut digits = long.as_ref().map_or(&short[first..], String::as_bytes);
    while let [rest @ .., b'0'] = digits {
        digits = rest;
    }
    for pair in digits.chunks(2) {
        out.push(1 + (pair[0] - b'0') * 10 + pair.get(1).map_or(0, |digit| digit - b'0'));
    }
    out.push(0);
    if number.is_negative() {
        invert(&mut out[start..]);
    }
}

fn write_json(json: &Jsonb, out: &mut Vec<u8>) {
    out.push(json.rank() + 1);
    match json {
        Jsonb::Null => {}
        Jsonb::String(text) => write_string(text, out),
        Jsonb::Number(number) => write_numeric(number, out),
        Jsonb::Bool(value) => out.push((*value).into()),
        Jsonb::Array(elements) => {
            out.extend((elements.len() as u32).to_be_bytes());
            elements.iter().for_each(|element| write_json(element, out));
        }
        Jsonb::Object(pairs) => {
            out.extend((pairs.len() as u32).to_be_bytes());
            for (key, value) in pairs.iter() {
                write_string(key, out);
                write_json(value, out);
            }
        }
    }
}

/// Reads a value and advances `input`. The result equals what was written, but lacks what equality
/// ignores, such as padding and the scale of a number. Damaged bytes are the error XX001. A `tsquery` can only be skipped.
pub fn read(ty: Type, order: Order, input: &mut &[u8]) -> Result<Value> {
    let mut decoder = Decoder {
        rest: input,
        mask: 0,
    };
    let marker = if order.is_nullable {
        decoder.byte()
    } else {
        Some(PRESENT)
    };
    decoder.mask = if order.is_descending { 0xFF } else { 0 };
    let value = match marker {
        Some(PRESENT) => decoder.value(ty),
        Some(NULL_FIRST | NULL_LAST) => Some(Value::Null),
        _ => None,
    };
    *input = decoder.rest;
    value.ok_or_else(|| Error::corrupt(format!("a key has no valid value of type {ty}")))
}

struct Decoder<'a> {
    rest: &'a [u8],
    /// All ones while the bytes are inverted.
    mask: u8,
}

impl Decoder<'_> {
    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (first, rest) = self.rest.split_first_chunk::<N>()?;
        self.rest = rest;
        Some(first.map(|byte| byte ^ self.mask))
    }

    fn byte(&mut self) -> Option<u8> {
        self.array().map(u8::from_be_bytes)
    }

    fn int(&mut self) -> Option<i64> {
        Some(i64::from_be_bytes(self.array()?) ^ i64::MIN)
    }

    fn until_zero(&mut self) -> Option<Vec<u8>> {
        let length = self.rest.iter().position(|byte| *byte == self.mask)?;
        let bytes = self.rest[..length]
            .iter()
            .map(|byte| byte ^ self.mask)
            .collect();
        self.rest = &self.rest[length + 1..];
        Some(bytes)
    }

    fn string(&mut self) -> Option<String> {
        String::from_utf8(self.until_zero()?).ok()
    }

    fn value(&mut self, ty: Type) -> Option<Value> {
        if let Some(element) = ty.element() {
            let (mut values, mut is_nested) = (Vec::new(), false);
            loop {
                values.push(match self.byte()? {
                    NESTED if values.is_empty() && !is_nested => {
                        is_nested = true;
                        continue;
                    }
                    ARRAY_END if is_nested => {
                        return shape::restored(
                            values,
                            &shape::read_dimensions(&mut || self.byte())?,
                        );
                    }
                    ARRAY_END => return Some(Value::Array(values.into())),
                    PRESENT => self.value(element)?,
                    NULL_LAST => Value::Null,
                    _ => return None,
                });
            }
        }
        Some(match ty {
            Type::BOOL => Value::Bool(self.byte()? != 0),
            Type::INT2 | Type::INT4 | Type::INT8 | Type::OID => Value::Int(self.int()?),
            Type::DATE => {
                binary::date((i32::from_be_bytes(self.array()?) ^ i32::MIN).into()).ok()?
            }
            Type::TIME => binary::time(self.int()?).ok()?,
            Type::TIMESTAMP | Type::TIMESTAMPTZ => binary::timestamp(self.int()?).ok()?,
            Type::FLOAT4 | Type::FLOAT8 => {
                let bits = u64::from_be_bytes(self.array()?);
                Value::Float(f64::from_bits(if bits & SIGN == 0 {
                    !bits
                } else {
                    bits ^ SIGN
                }))
            }
            Type::NUMERIC => Value::Numeric(self.numeric()?),
            _ if ty.is_named() => Value::Int(self.int()?),
            _ if ty.is_composite() => return None,
            Type::BYTEA
            | Type::INET
            | Type::CIDR
            | Type::TIMETZ
            | Type::TID
            | Type::TSVECTOR
            | Type::TSQUERY => {
                let mut escaped = self.until_zero()?.into_iter();
                let mut bytes = Vec::new();
                while let Some(byte) = escaped.next() {
                    bytes.push(if byte == 1 { escaped.next()? - 1 } else { byte });
                }
                Value::Bytes(bytes.into())
            }
            Type::UUID => Value::Uuid(self.array()?),
            Type::INTERVAL => {
                let span = i128::from_be_bytes(self.array()?) ^ i128::MIN;
                let clamp = |value: i128| value.clamp(i32::MIN.into(), i32::MAX.into());
                let day = i128::from(DAY_US);
                let months = clamp(span / day / 30);
                let days = clamp(span / day - months * 30);
                let micros = (span - (months * 30 + days) * day).try_into().ok()?;
                Value::Interval(Interval {
                    months: months as i32,
                    days: days as i32,
                    micros,
                })
            }
            Type::JSONB => Value::Jsonb(self.json(0)?),
            _ => Value::text(&self.string()?),
        })
    }

    fn numeric(&mut self) -> Option<Numeric> {
        let is_negative = match self.byte()? {
            NEG_INFINITY => return Some(Numeric::NEG_INFINITY),
            ZERO => return Some(Numeric::ZERO),
            INFINITY => return Some(Numeric::INFINITY),
            NAN => return Some(Numeric::NAN),
            class @ (NEGATIVE | POSITIVE) => class == NEGATIVE,
            _ => return None,
        };
        let inversion = if is_negative { 0xFF } else { 0 };
        self.mask ^= inversion;
        let [a, b, c] = self.array()?;
        let mut digits = Vec::new();
        for pair in self.until_zero()? {
            let pair @ ..100 = pair - 1 else { return None };
            digits.extend([b'0' + pair / 10, b'0' + pair % 10]);
        }
        self.mask ^= inversion;
        digits.pop_if(|digit| *digit == b'0');
        let magnitude = i64::from(i32::from_be_bytes([0, a, b, c]) - EXPONENT_BIAS);
        Numeric::from_digits(is_negative, &digits, magnitude + 1 - digits.len() as i64).ok()
    }

    fn json(&mut self, depth: usize) -> Option<Jsonb> {
        Some(match self.byte()? {
            0 => Jsonb::Array([].into()),
            1 => Jsonb::Null,
            2 => Jsonb::String(self.string()?.into()),
            3 => Jsonb::Number(self.numeric().filter(Numeric::is_finite)?),
            4 => Jsonb::Bool(self.byte()? != 0),
            5 if depth < json::DEPTH_MAX => {
                let count = u32::from_be_bytes(self.array()?);
                Jsonb::Array(
                    (0..count)
                        .map(|_| self.json(depth + 1))
                        .collect::<Option<_>>()?,
                )
            }
            6 if depth < json::DEPTH_MAX => {
                let count = u32::from_be_bytes(self.array()?);
                let pairs =
                    (0..count).map(|_| Some((self.string()?.into(), self.json(depth + 1)?)));
                Jsonb::object(pairs.collect::<Option<_>>()?)
            }
            _ => return None,
        })
    }
}
